//! Nodes that are started from older copies of their disks.

use env::CrashMode;
use raft::Ticks;

use super::*;
use crate::marks::Mark;
use crate::witness::{SEEDS, Witness};

/// Returns another place, with the durable files that a bed has now.
fn copy_of(bed: &Bed) -> Bed {
    let disk = bed.disk.disk.crash(CrashMode::LoseUnsynced);
    Bed { disk: Arc::new(NodeFileDisk { disk, ..NodeFileDisk::default() }), ..Bed::new() }
}

/// Stops three nodes. Returns copies of their disks, and copies from later, when the second has
/// seen more of the first one's log. The third was away in between.
fn earlier_and_later() -> [[Bed; 3]; 2] {
    let beds = [Bed::new(), Bed::new(), Bed::new()];
    drop(three(&beds));
    let (earlier, beds) = (beds.each_ref().map(copy_of), beds.each_ref().map(copy_of));
    let first = beds[0].start();
    let opened = first.engine.log_durable().0;
    let second =
        Bed { seeds: vec![beds[0].address.clone()], disk: beds[1].disk.clone(), ..Bed::new() };
    let second = second.start();
    until(&second, |_| second.shared.witness.of(first.id()).is_some_and(|it| it.position > opened));
    drop((second, first));
    [earlier, beds.each_ref().map(copy_of)]
}

/// Only a leader noticed it, and only one that had had its acknowledgements.
#[test]
fn a_node_stops_if_another_has_seen_more_of_its_log_and_remembers_that() {
    let [[mut old, ..], [_, witness, _]] = earlier_and_later();
    let second = witness.start();
    old.seeds = vec![witness.address.clone()];
    let (tell, told) = channel();
    let first = old.start_with(move |leadership| _ = tell.send(leadership));
    let last = told.iter().last();
    assert_matches!(last, Some(Leadership::Failed { cause: Cause::Damage, what })
        if what.contains("older than node 2 has seen it"));
    drop((first, second));
    let again = copy_of(&old);
    assert_matches!(again.try_start(|_| {}).err(), Some(Error::Forgotten { .. }));
}

/// With a node that was away it has a majority, and writes a log of its own.
#[test]
fn it_also_stops_after_it_has_outgrown_that_and_was_started_again() {
    let [[mut old, _, mut away], [_, witness, _]] = earlier_and_later();
    let seen = witness.start().shared.witness.of(NodeId(1)).unwrap();
    for elections in 0.. {
        assert!(elections < 100, "its log does not grow");
        away.seeds = vec![old.address.clone()];
        let (first, third) = (old.start(), away.start());
        if first.engine.log_durable().0 >= seen.position {
            break;
        }
        until(&first, |status| status.leader.is_some());
        drop((first, third));
        (old, away) = (copy_of(&old), copy_of(&away));
    }
    let (mut old, witness) = (copy_of(&old), copy_of(&witness));
    let _second = witness.start();
    old.seeds = vec![witness.address.clone()];
    let (tell, told) = channel();
    let _first = old.start_with(move |leadership| _ = tell.send(leadership));
    assert_matches!(std::iter::from_fn(|| told.recv_timeout(PATIENCE).ok()).last(),
        Some(Leadership::Failed { what, .. }) if what.contains("older than node 2 has seen it"));
}

#[test]
fn copies_of_different_times_are_a_cluster_without_their_files_seen() {
    let [[first, ..], [_, second, third]] = earlier_and_later();
    let mut beds = [first, second, third];
    let seeds = vec![beds[0].address.clone()];
    for bed in &mut beds {
        let _ = bed.disk.remove(Path::new("db/SEEN"));
        bed.seeds.clone_from(&seeds);
    }
    until_all_are_found(&beds.each_ref().map(Bed::start));
}

#[test]
fn no_message_is_taken_before_each_other_node_was_asked() {
    let (bed, other) = (Bed::new(), Bed::new());
    let node = bed.found();
    let other = other.join(&bed).node;
    let (began, later) = (Ticks(3_600_000), Ticks(7_200_000));
    let witness = Witness::open(&bed.identity(), &node.engine, began).unwrap();
    assert!(witness.may_listen(later), "it does not wait for ever");
    std::thread::scope(|threads| {
        let listens = threads.spawn(|| witness.may_listen(Ticks(0)));
        // A thread that did not wait would have its answer by then.
        SystemClock.pause(Duration::from_millis(100));
        assert!(witness.judge(other, Some(Mark { process: 0, position: u64::MAX })).is_err());
        [other, SEEDS].into_iter().for_each(|asked| witness.has_asked(asked));
        assert!(!listens.join().unwrap());
    });
}

/// The next process would not know this one, and take its marks for those of another copy.
#[test]
fn no_mark_is_told_before_the_start_is_stored() {
    let bed = Bed::new();
    let node = bed.found();
    *bed.disk.unreadable.lock().unwrap() = Some("db/SEEN.tmp".into());
    let witness = Witness::open(&bed.identity(), &node.engine, Ticks(0)).unwrap();
    assert_eq!(witness.message(1), None);
    *bed.disk.unreadable.lock().unwrap() = None;
    witness.save(&node.engine);
    assert!(witness.message(1).is_some());
}

/// It would have erased all commits since the recovery.
#[test]
fn what_a_node_has_seen_does_not_count_once_it_is_given_up() {
    let node = Bed::new().found();
    let (lost, seen) = (NodeId(2), Some(Mark { process: 0, position: u64::MAX }));
    node.shared.set_recovery(Recovery { plan: 1, lost: vec![lost], for_good: vec![] }).unwrap();
    assert!(!node.shared.is_older_than(seen, lost));
    assert!(node.shared.is_older_than(seen, NodeId(3)));
}

#[test]
fn a_damaged_file_seen_keeps_no_node_from_starting() {
    let bed = Bed::new();
    drop(bed.found());
    let bed = copy_of(&bed);
    bed.disk
        .disk
        .write_file("db/SEEN", b"holm seen 1\nnode 1\nbehind 2\ncrc32c 00000000\n")
        .unwrap();
    until(&bed.start(), |status| status.leader.is_some());
}
