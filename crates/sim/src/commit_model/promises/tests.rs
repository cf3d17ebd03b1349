//! The sound protocol keeps its invariants, each feature occurs, and every mutant is caught.
//!
//! Some thousand runs; `scripts/commit-mutants` and the example `promises` play millions.

use super::*;

const SOUND_RUNS: u64 = 15_000;

/// Runs without events keep every invariant, so each of these has to occur.
const EVENTS: &[&str] = &[
    "commits",
    "commits in one round",
    "commits in two rounds",
    "recoveries that found all promises",
    "promises that came after their refusal",
    // Ranges.
    "phantoms",
    "writes that waited for a promised range",
    // Splits.
    "splits",
    "parts that met a split",
    // Locks.
    "waits for a lock",
    "read timestamps moved by a lock",
    "locks lost with a leader",
    // Time.
    "elections",
    "oracle failovers",
    "questions to a deposed oracle",
    // Garbage collection.
    "outcomes that had expired",
    "promises of expired transactions",
    "unfinished commits below the watermark",
    // Follower reads.
    "follower reads at a closed timestamp",
    "follower reads below the last entry",
    // Repeated commits.
    "commits learned after a lost answer",
    "names settled by their client",
    "new names",
    "late promises",
];

#[test]
fn sound_protocol_keeps_its_invariants_while_each_feature_occurs() {
    let mut total = Tally::new();
    for seed in 0..SOUND_RUNS {
        let tally =
            run(seed, None).unwrap_or_else(|_| panic!("seed {seed}\n{}", trace(seed, None)));
        tally.iter().for_each(|(event, count)| *total.entry(event).or_default() += count);
    }
    for event in EVENTS {
        let count = total.remove(event).unwrap_or(0);
        assert!(count >= SOUND_RUNS / 100, "only {count} {event}");
    }
    assert!(total.is_empty(), "not among the events above: {total:?}");
}

/// Returns where the search for a mutant begins. Three need more runs than a test has time for;
/// after a change to the model, `scripts/commit-mutants` prints their new seeds.
fn first_seed(mutant: Mutant) -> u64 {
    match mutant {
        Mutant::SplitForgetsRefusals => 14_394,
        Mutant::DeposedOracleAnswers => 11_480,
        Mutant::TwoRoundsAreSure => 10_519,
        _ => 0,
    }
}

#[test]
fn every_mutant_is_caught_in_a_run_that_the_sound_protocol_passes() {
    for &mutant in Mutant::ALL {
        let mut seeds = (first_seed(mutant)..).take(20_000);
        let seed = seeds.find(|seed| run(*seed, Some(mutant)).is_err());
        let seed = seed.unwrap_or_else(|| panic!("{mutant:?} is not caught"));
        assert!(run(seed, None).is_ok(), "seed {seed} fails without {mutant:?}, too");
    }
}

#[test]
fn a_seed_gives_the_same_run_with_and_without_a_trace() {
    for seed in 0..20 {
        let text = trace(seed, None);
        assert_eq!(text, trace(seed, None));
        assert!(text.ends_with(&format!("{:?}", run(seed, None))), "{text}");
    }
}
