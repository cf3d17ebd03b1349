//! A node that was away while groups were merged, split and moved: it gets the replicas that it
//! should have, and keeps nothing of the others.

use cluster::{FIRST_GROUP, Request, Response};
use raft::ReplicaId;

use crate::merges::{
    SECOND, THIRD, key, leader_of, put, replica, three_groups, two_groups, until, value,
};
use crate::stage::{ELECTION_TICKS, Group, TICK_MICROS};

const NEW: u64 = THIRD + 1;

pub(crate) fn has(nodes: &Group, at: ReplicaId, group: u64) -> bool {
    replica(nodes, at, group).is_some_and(|it| !it.keys().is_empty())
}

pub(crate) fn leader(nodes: &mut Group, group: u64) -> ReplicaId {
    until(nodes, |nodes| leader_of(nodes, group).is_some());
    leader_of(nodes, group).unwrap()
}

fn done(nodes: &mut Group, group: u64, request: &Request) {
    for _ in 0..20 {
        let at = leader(nodes, group);
        if nodes.call_group(at, group, request) == Some(Response::Done) {
            return;
        }
        nodes.run(20);
    }
    panic!("group {group} refuses {request:?}: {}", nodes.trace.join("\n"));
}

fn lead(nodes: &mut Group, group: u64, to: ReplicaId) {
    let from = leader(nodes, group);
    nodes.call_group(from, group, &Request::Transfer(to));
    until(nodes, |nodes| leader_of(nodes, group) == Some(to));
}

pub(crate) fn change(nodes: &mut Group, group: u64, voters: &[ReplicaId], learners: &[ReplicaId]) {
    done(nodes, group, &Request::Change { voters: voters.to_vec(), learners: learners.to_vec() });
    nodes.run(10);
}

fn split(nodes: &mut Group, from: u64, at: &str) {
    done(nodes, from, &Request::Split { group: NEW, at: key(at) });
    leader(nodes, NEW);
}

/// Has the group that begins with a key be absorbed at the node that leads it.
fn merge(nodes: &mut Group, group: u64, at: &str) {
    let there = leader(nodes, group);
    nodes.ask(there, &Request::Merge { at: key(at) });
    until(nodes, |nodes| replica(nodes, there, group).is_none());
}

/// Writes so much that a replica of the first group which lacks it needs a snapshot.
fn forget_log(nodes: &mut Group) {
    (1000..1100).for_each(|nonce| put(nodes, nonce, "a"));
    nodes.run(5 * ELECTION_TICKS);
    nodes.ids().into_iter().for_each(|id| nodes.flush(id));
}

/// Has one node lead the first group and another the rest. The third one is returned, and hears
/// nothing of the first group.
fn one_misses_the_first(nodes: &mut Group, rest: &[u64]) -> ReplicaId {
    let first = nodes.elect();
    let [other, away] = nodes.others(first)[..] else { unreachable!() };
    rest.iter().for_each(|group| lead(nodes, *group, other));
    put(nodes, 1, "z");
    nodes.run(20);
    nodes.stage.cut(first, away);
    away
}

#[test]
fn a_snapshot_replaces_two_neighbours_that_were_both_absorbed() {
    let (mut nodes, _) = three_groups(1);
    let away = one_misses_the_first(&mut nodes, &[SECOND, THIRD]);
    merge(&mut nodes, SECOND, "m");
    merge(&mut nodes, THIRD, "t");
    split(&mut nodes, FIRST_GROUP, "g");
    put(&mut nodes, 2, "z");
    forget_log(&mut nodes);
    assert!(has(&nodes, away, SECOND) && has(&nodes, away, THIRD));
    nodes.stage.join();
    nodes.run(30 * ELECTION_TICKS);
    assert_eq!([SECOND, THIRD, NEW].map(|group| has(&nodes, away, group)), [false, false, true]);
    assert_eq!(value(&nodes, away, "z"), Some("2".into()));
}

#[test]
fn an_absorbed_replica_is_left_once_its_neighbour_is_past_the_merge() {
    let mut nodes = two_groups(1);
    let away = one_misses_the_first(&mut nodes, &[SECOND]);
    let leave = |nodes: &mut Group| {
        nodes.stage.node_mut(away).unwrap().node_mut().leave_absorbed(SECOND);
        nodes.stage.tick(away);
        nodes.run(ELECTION_TICKS);
        !has(nodes, away, SECOND)
    };
    merge(&mut nodes, SECOND, "m");
    // At the same key, and the new group is on the other nodes.
    split(&mut nodes, FIRST_GROUP, "m");
    let others = nodes.others(away);
    change(&mut nodes, NEW, &others, &[]);
    forget_log(&mut nodes);
    assert!(!leave(&mut nodes), "the log of the first group might bring the merge");
    nodes.stage.join();
    nodes.run(15 * ELECTION_TICKS);
    assert!(has(&nodes, away, SECOND), "a snapshot has brought the first group past it");
    assert!(leave(&mut nodes));
    assert_eq!(value(&nodes, away, "z"), None);
}

#[test]
fn a_snapshot_from_before_a_merge_is_refused_once_the_absorbed_replica_is_gone() {
    let (mut nodes, first) = three_groups(1);
    let [slow, away] = nodes.others(first)[..] else { unreachable!() };
    lead(&mut nodes, SECOND, slow);
    change(&mut nodes, SECOND, &[first, slow], &[]);
    until(&mut nodes, |nodes| replica(nodes, away, SECOND).is_none());
    // It comes back as a learner, and its snapshot is under way for long.
    let delay = 20 * ELECTION_TICKS;
    nodes.stage.delay(slow, away, (delay * TICK_MICROS) as u32);
    change(&mut nodes, SECOND, &[first, slow], &[away]);
    until(&mut nodes, |nodes| {
        replica(nodes, slow, SECOND).unwrap().raft().others().any(|it| it.gets_snapshot)
    });
    nodes.run(10);
    nodes.stage.cut(slow, away);
    merge(&mut nodes, THIRD, "t");
    split(&mut nodes, SECOND, "t");
    lead(&mut nodes, NEW, first);
    until(&mut nodes, |nodes| has(nodes, away, NEW));
    assert!(!has(&nodes, away, SECOND) && !has(&nodes, away, THIRD));
    nodes.run(delay);
    // This leader would send the merge from its log.
    lead(&mut nodes, SECOND, first);
    nodes.run(delay);
    assert!(has(&nodes, away, SECOND), "{}", nodes.trace.join("\n"));
    assert!(nodes.trace.iter().any(|line| line.contains("is from before a merge")));
}

#[test]
fn the_rows_of_a_group_that_went_on_without_the_node_are_erased_whenever_it_stops() {
    for operations in 0..40 {
        let mut nodes = two_groups(operations);
        let first = nodes.elect();
        let [other, away] = nodes.others(first)[..] else { unreachable!() };
        put(&mut nodes, 1, "h");
        nodes.run(20);
        nodes.stage.cut(first, away);
        split(&mut nodes, FIRST_GROUP, "g");
        lead(&mut nodes, NEW, other);
        // The node gets a later replica of it than the split gives, and no snapshot fits.
        change(&mut nodes, NEW, &[first, other], &[]);
        change(&mut nodes, NEW, &[first, other], &[away]);
        until(&mut nodes, |nodes| replica(nodes, away, NEW).is_some());
        nodes.stage.join();
        nodes.stage.cut(other, away);
        assert_eq!(value(&nodes, away, "h"), Some("1".into()));
        nodes.stage.stop_disk_after(away, operations);
        nodes.run(2 * ELECTION_TICKS);
        nodes.stage.heal_disk(away);
        nodes.start(away);
        nodes.run(5 * ELECTION_TICKS);
        assert!(!has(&nodes, away, NEW));
        assert_eq!(value(&nodes, away, "h"), None, "stopped after {operations}");
    }
}
