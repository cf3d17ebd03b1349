//! Runs the model of the cluster's commit protocol, `commit_model::promises`.
//!
//! ```text
//! cargo run --release -p holm-sim --example promises -- 1000000 all sound
//! cargo run --release -p holm-sim --example promises -- 1000 TrustsLocks trace
//! ```
//!
//! After the number of seeds: `sound`, the names of mutants, or `all` for all mutants. Each is
//! played until a run fails. With `trace`, the steps of that run are printed.

use std::process::ExitCode;

use holm_sim::commit_model::promises::{Mutant, Tally, run, trace};

fn main() -> ExitCode {
    let mut words = std::env::args().skip(1);
    let Some(seeds) = words.next().and_then(|word| word.parse().ok()) else {
        eprintln!("expected a number of seeds; see the head of this example");
        return ExitCode::from(2);
    };
    let (mut protocols, mut traces) = (Vec::new(), false);
    for word in words {
        match (word.as_str(), Mutant::ALL.iter().find(|mutant| format!("{mutant:?}") == word)) {
            ("trace", _) => traces = true,
            ("sound", _) => protocols.push(None),
            ("all", _) => protocols.extend(Mutant::ALL.iter().copied().map(Some)),
            (_, Some(mutant)) => protocols.push(Some(*mutant)),
            (_, None) => {
                eprintln!("unknown word `{word}`; the mutants are {:?}", Mutant::ALL);
                return ExitCode::from(2);
            }
        }
    }
    let mut is_as_expected = true;
    for mutant in protocols {
        is_as_expected &= fails(seeds, mutant, traces) == mutant.is_some();
    }
    if is_as_expected { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn fails(seeds: u64, mutant: Option<Mutant>, traces: bool) -> bool {
    let name = mutant.map_or("sound".to_string(), |mutant| format!("{mutant:?}"));
    let mut total = Tally::new();
    for seed in 0..seeds {
        match run(seed, mutant) {
            Ok(tally) => tally.iter().for_each(|(event, n)| *total.entry(event).or_default() += n),
            Err(violation) => {
                println!("{name:<26} seed {seed:>7}: {}", violation.name);
                if traces {
                    println!("{}", trace(seed, mutant));
                }
                return true;
            }
        }
    }
    match mutant {
        Some(_) => println!("{name:<26} MISSED"),
        None => println!("{seeds} runs without a violation: {total:#?}"),
    }
    false
}
