//! Worlds from seeds: each has to keep every invariant and to recover after the faults.
//!
//! `HOLM_SIM_SEEDS=100000` runs more seeds, `HOLM_SIM_SEED=7` one of them with its trace.

use holm_sim::world::workload::{LongForkWorkload, PredicateWorkload};
use holm_sim::world::{
    self, ClusterNode, FaultSet, LEGEND, Node, Outcome, RaftNode, Setup, Totals, WorkloadKind,
};

/// Number of seeds in a normal test run.
const SEEDS: u64 = 200;

/// The same for the node that is the database, which takes ten times as long.
const REPLICA_SEEDS: u64 = 30;

#[test]
fn worlds_keep_the_invariants_and_live() {
    play(SEEDS, world::run::<RaftNode>);
}

#[test]
fn worlds_of_replicas_keep_the_invariants_and_live() {
    play(REPLICA_SEEDS, world::run::<ClusterNode>);
}

#[test]
fn worlds_of_many_shards_have_no_phantoms() {
    play(REPLICA_SEEDS, |setup| world::run_with::<ClusterNode>(setup, &PredicateWorkload));
}

#[test]
fn worlds_of_many_shards_have_no_long_forks() {
    play(REPLICA_SEEDS, |setup| world::run_with::<ClusterNode>(setup, &LongForkWorkload));
}

fn play(usual: u64, run: fn(&Setup) -> Outcome) {
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let one = number("HOLM_SIM_SEED");
    let seeds = match one {
        Some(seed) => seed..seed + 1,
        None => 0..number("HOLM_SIM_SEEDS").unwrap_or(usual),
    };
    let mut totals = Totals::default();
    for seed in seeds {
        let setup = Setup { keeps_trace: one.is_some(), ..Setup::new(seed) };
        let outcome = run(&setup);
        if one.is_some() {
            eprintln!("{LEGEND}\n{}", outcome.trace);
        }
        if let Some(violation) = outcome.violation {
            panic!("seed {seed} failed: {violation}\nHOLM_SIM_SEED={seed} shows how");
        }
        totals.add(&outcome.totals);
    }
    eprintln!("{totals:?}");
}

/// Worlds that failed once, as printed by `holm sim`, with the reason.
const FOUND: [&str; 4] = [
    // A bug of the judge: a request that its client had given up, delayed by a paused node, was
    // taken for the client's current one, and a correct answer was reported as stale.
    "462962521122:workload=bank,ms=29853,faults=loss+power+blackout+pause+drift+bad-write+transfer",
    // A bug of the judge: a node acknowledged an entry and then its disk rotted. When the node was
    // given up, the judge assumed that the entry had never existed.
    "700000013173:nodes=3,workload=bank,ms=5534,faults=pause+rot",
    // The simulator's node dropped a snapshot that it was sending when it made the next one, so a
    // follower that was far behind never got a whole one.
    "598241636331:clients=3,workload=list-append,faults=partition",
    // The simulator's node made a snapshot twice while a write was waiting for a slow disk, and the
    // second one left out the entries that the first had written.
    "100796158153:workload=bank,ms=27694,\
     faults=duplicate+slow-link+kill+drift+slow-disk+membership",
];

/// The same for the database's node.
const FOUND_AT_REPLICAS: [&str; 17] = [
    // The first one in which the mutant `trusts_old_answers` gives a silent node a vote.
    "2128",
    // With each mutant of the support, two nodes have leases once the messages of a group are cut.
    "55:faults=partition",
    // A bug of the judge: it missed that a leader's entries had replaced others, because the power
    // failed in the same step.
    "11001970:workload=register,\
     faults=loss+duplicate+reorder+slow-link+partition+kill+power+blackout+drift+bad-write\
     +full-disk",
    // A node that had all the data got a vote, a while after it had fallen silent.
    "1205",
    // A log failed while it waited for space. Its node took it for full, and never voted again.
    "10093406",
    // A snapshot was refused for ever, because one absorbed group waited for the next one.
    "8076565",
    // A bug of the judge: it held a commit against members that were proposed right after it.
    "8036576",
    // A learner erased its replica of an absorbed group, and needed it after its snapshot.
    "2015444",
    // A group fell quiet without a new member, whose node had got none of its messages.
    "2065714",
    // A flush came late, and released the log that had the vote of a node.
    "7006671:workload=list-append,ms=21338,\
     faults=duplicate+slow-link+partition+kill+pause+slow-disk+bad-write",
    // A chunk of a snapshot ended elsewhere when it was read again, and a version was lost.
    "5002513:workload=bank,calm=2656,\
     faults=loss+duplicate+kill+blackout+wall-jump+slow-disk+bad-write+rot+membership",
    // A snapshot had brought two nodes past a split. They waited for the split before they voted in
    // the new group, which never had a leader.
    "53147:workload=register,ms=19683,faults=loss+partition+kill+power+wall-jump+slow-disk+rot",
    // A snapshot was in the tables when the power failed, and its record not yet in the log. What
    // was written behind it was taken for a hole at the next start.
    "12242:workload=register,ms=23471,faults=kill+power+blackout+pause+slow-disk+transfer",
    // A bug of the judge: a node whose write had failed noticed that only after all faults had
    // ended, and was reported for ending without one.
    "9474:workload=register,ms=27000,\
     faults=duplicate+partition+kill+power+drift+wall-jump+bad-write+transfer",
    // A leader gave up the search for the shard with a record after three nodes of ten, each time
    // the same three. Its promise never ended.
    "23054374:workload=list-append,calm=1639,\
     faults=reorder+slow-link+partition+kill+bad-write+membership+transfer",
    // A bug of the judge: it took a write that waited for space for a durable one.
    "30001246:clients=1,workload=register,ms=5069,faults=loss+power+blackout+full-disk",
    // A leader read an old answer after a pause, took its sender for distant, and led on for
    // seconds without a quorum.
    "387960993892:workload=list-append,ms=29001,\
     faults=loss+reorder+partition+blackout+pause+full-disk+transfer",
];

#[test]
fn worlds_that_failed_once_are_sound() {
    FOUND.iter().for_each(|printed| check::<RaftNode>(printed));
    FOUND_AT_REPLICAS.iter().for_each(|printed| check::<ClusterNode>(printed));
    // A commit met a split and was answered with "nothing was done". It came again, and was
    // acknowledged; then the end of the first attempt arrived, and its writes were lost.
    let lost = world::run_with::<ClusterNode>(&Setup::new(103), &PredicateWorkload).violation;
    assert!(lost.is_none(), "{lost:?}");
    // A bug of the judge: a snapshot brought the write of a promise before the entry that ends the
    // promise, and the replica was taken for a different one.
    let early = world::run_with::<ClusterNode>(&Setup::new(12_270_582), &PredicateWorkload);
    assert!(early.violation.is_none(), "{:?}", early.violation);
    // A follower lost a part of a snapshot, and an answer from before that came late. The leader
    // went on from there for ever, and took all later answers for the late ones.
    let setup = "13016667:faults=duplicate+slow-link+kill+power+drift+full-disk+transfer";
    let stuck = world::run_with::<ClusterNode>(&setup.parse().unwrap(), &PredicateWorkload);
    assert!(stuck.violation.is_none(), "{:?}", stuck.violation);
}

fn check<N: Node>(printed: &str) {
    let setup: Setup = printed.parse().expect("a set-up that was printed");
    let violation = world::run::<N>(&setup).violation;
    assert!(violation.is_none(), "{printed}: {}", violation.expect("there is one"));
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    the_same::<RaftNode>(12);
    the_same::<ClusterNode>(3);
}

fn the_same<N: Node>(seeds: u64) {
    for seed in 0..seeds {
        let setup = Setup { keeps_trace: true, ..Setup::new(seed) };
        let (first, again) = (world::run::<N>(&setup), world::run::<N>(&setup));
        assert_eq!(first.digest, again.digest);
        assert!(first.trace == again.trace, "seed {seed} has two traces");
        assert!(first.trace.lines().count() > 1000, "nothing happened");
        let silent = world::run::<N>(&Setup::new(seed));
        assert_eq!(first.digest, silent.digest, "looking changes nothing");
        assert_eq!(first.history, silent.history);
    }
}

#[test]
fn watchers_are_told_of_commits() {
    let outcome = world::run::<ClusterNode>(&Setup { keeps_trace: true, ..Setup::new(0) });
    let told = outcome.trace.lines().filter(|line| line.contains("of watcher 1 tells"));
    assert!(told.filter(|line| !line.ends_with(" 0 changes")).count() > 0);
}

#[test]
fn a_run_that_fails_is_made_small() {
    let careless = Some(WorkloadKind::Careless);
    let failed = world::run::<RaftNode>(&Setup { workload: careless, ..Setup::new(11) });
    let name = failed.violation.as_ref().expect("careless clients lose writes").name;
    let small = world::shrink::<RaftNode>(&failed);
    assert_eq!(small.violation.as_ref().map(|violation| violation.name), Some(name));
    let Setup { nodes, clients, faults, length_ms, .. } = small.setup;
    assert_eq!((nodes, clients, faults), (Some(3), 2, FaultSet::NONE));
    assert!(length_ms < Setup::new(11).length_ms / 2, "{length_ms} ms");
    // The printed set-up is enough to reproduce it.
    let printed: Setup = small.setup.to_string().parse().expect("a set-up that was printed");
    let again = world::run::<RaftNode>(&Setup { keeps_trace: true, ..printed });
    assert_eq!((again.digest, again.trace), (small.digest, small.trace));
    // A run without a failure is not changed.
    let sound = world::run::<RaftNode>(&Setup::new(1));
    assert_eq!(world::shrink::<RaftNode>(&sound).setup, sound.setup);
}
