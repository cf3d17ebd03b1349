//! Transactions whose parts take long to arrive, or keep a node busy for long.

use std::assert_matches;
use std::collections::VecDeque;

use bytes::Bytes;
use cluster::{CALLS, Commit, FIRST_GROUP, Input, ReplicaOptions, Request, Response};
use raft::{ReplicaId, Role, Ticks};

use crate::nodes::{Nodes, SECOND, five, five_with, key};
use crate::several::ROUNDS;

const VALUE_BYTES: usize = 8 << 20;

type Message = (u64, ReplicaId, ReplicaId, Bytes);

/// Has a node that leads nothing drive a transaction in both groups, with large values in one part.
pub(crate) fn send(
    rounds: fn(Vec<Commit>) -> Request,
    large: usize,
    values: usize,
) -> (Nodes, u64) {
    let mut nodes = five_with(ReplicaOptions::new);
    let first = nodes.writing(FIRST_GROUP, "a", "2");
    let second = Commit { writes: vec![(key("z"), Some("2".into()))], ..first.clone() };
    let (mut parts, value) = (vec![first, second], Bytes::from(vec![0; VALUE_BYTES]));
    let write = |n| (key(&format!("{}{n}", ["a", "z"][large])), Some(value.clone()));
    parts[large].writes.extend((0..values).map(write));
    let leaders = [FIRST_GROUP, SECOND].map(|group| nodes.leader(group));
    let at = (1..=5).find(|node| !leaders.contains(node)).unwrap();
    nodes.held_above = VALUE_BYTES;
    nodes.step(at, Input::Request { group: FIRST_GROUP, id: 0, request: rounds(parts) });
    (nodes, at)
}

/// Lets time pass, and returns the long calls so far, which have not arrived.
pub(crate) fn long_calls_after(nodes: &mut Nodes, ticks: u64) -> Vec<Message> {
    nodes.run(ticks);
    std::mem::take(&mut nodes.held)
}

#[track_caller]
fn assert_commits_within(nodes: &mut Nodes, ticks: u64) {
    nodes.run(ticks);
    let answer = nodes.replies.remove(&0);
    assert_matches!(answer, Some(Response::Committed { .. }));
}

/// The group with the small part aborted it, and the large one was sent again and again.
#[test]
fn a_large_part_may_take_several_election_timeouts() {
    for (rounds, large) in ROUNDS.into_iter().flat_map(|it| [(it, 0), (it, 1)]) {
        let (mut nodes, _) = send(rounds, large, 1);
        let held = long_calls_after(&mut nodes, 400);
        assert_eq!(held.len(), 1, "it is sent once");
        nodes.wire.extend(held);
        assert_commits_within(&mut nodes, 200);
    }
}

/// The other group aborted the transaction just when the part was sent again.
#[test]
fn a_large_part_that_is_lost_gets_its_time_again() {
    for (rounds, large) in ROUNDS.into_iter().flat_map(|it| [(it, 0), (it, 1)]) {
        let (mut nodes, _) = send(rounds, large, 1);
        assert_eq!(long_calls_after(&mut nodes, 400).len(), 1);
        let again = long_calls_after(&mut nodes, 500);
        assert_eq!(again.len(), 1);
        nodes.wire.extend(again);
        assert_commits_within(&mut nodes, 100);
    }
}

/// Each was announced to all groups: 10,000 messages for 200 shards, when a node stopped.
#[test]
fn parts_that_are_repeated_together_share_their_announcement() {
    const ANNOUNCEMENT: u8 = 7;
    let (mut nodes, _) = send(Request::CommitAtOnce, 1, 1);
    nodes.wire.retain(|(group, ..)| *group != CALLS);
    nodes.held_above = 0;
    let sent = (0..100).map(|_| long_calls_after(&mut nodes, 10));
    let counts = sent.map(|sent| sent.iter().filter(|it| it.3[0] == ANNOUNCEMENT).count());
    // To both groups for the first part, and to its own for the second. Later to both, because the
    // other may have had no leader.
    assert_eq!(Vec::from_iter(counts.filter(|count| *count > 0).take(2)), [3, 2]);
}

#[test]
fn a_new_leader_gets_a_large_part_without_the_long_wait() {
    let (mut nodes, at) = send(Request::CommitAtOnce, 1, 1);
    assert_eq!(long_calls_after(&mut nodes, 20).len(), 1);
    let old = nodes.leader(SECOND);
    let new = (1..=5).find(|node| ![at, old].contains(node)).unwrap();
    let request = Request::Transfer(ReplicaId(new));
    nodes.step(old, Input::Request { group: SECOND, id: u64::from(u32::MAX), request });
    let held = long_calls_after(&mut nodes, 200);
    assert_eq!(held.iter().map(|(_, _, to, _)| to.0).collect::<Vec<_>>(), [new]);
}

/// Earlier programs cannot take over a promise that is larger than a transaction may be.
#[test]
fn a_large_part_is_not_promised_with_the_record() {
    let (mut nodes, at) = send(Request::CommitAtOnce, 0, 4);
    nodes.held_above = usize::MAX;
    nodes.wire.extend(nodes.held.drain(..));
    assert_commits_within(&mut nodes, 600);
    assert_eq!(nodes.up[&at].commit_rounds(), [0, 1]);
}

fn soon_quiet(id: ReplicaId, members: &[u64], seed: u64) -> ReplicaOptions {
    let mut options = ReplicaOptions::small(id, members, seed);
    options.raft.quiet_after_ticks = 1;
    options
}

fn tell_of_long_step(nodes: &mut Nodes, slow: u64) {
    for id in nodes.up.keys().copied().collect::<Vec<_>>() {
        let (node, mut out) = (nodes.up.get_mut(&id).unwrap(), Vec::new());
        node.bear_with(Ticks(nodes.now), &[ReplicaId(slow)], &mut out);
        nodes.handle(id, out);
    }
}

/// Each attempt was aborted and sent again, which made the link fuller.
#[test]
fn a_large_part_gets_ten_times_as_long_on_a_full_link_and_no_more() {
    let held_up = |nodes: &mut Nodes, at, ticks: u64| {
        for _ in 0..ticks / 20 {
            nodes.run(20);
            tell_of_long_step(nodes, at);
        }
        std::mem::take(&mut nodes.held)
    };
    for rounds in ROUNDS {
        let (mut nodes, at) = send(rounds, 1, 1);
        assert_eq!(held_up(&mut nodes, at, 4000).len(), 1, "it is sent once");
        let again = held_up(&mut nodes, at, 2500);
        assert_eq!(again.len(), 1, "it may be lost after all");
        nodes.wire.extend(again);
        assert_commits_within(&mut nodes, 200);
    }
}

/// Stops some nodes for five election timeouts, as a long step does. Returns the elections since.
fn elections_in_long_step(group: u64, slow: impl Fn(u64, u64) -> bool, is_told: bool) -> usize {
    let mut nodes = five_with(soon_quiet);
    let (leader, before) = (nodes.leader(group), nodes.leaders.len());
    nodes.step(leader, Input::Wake { group });
    let slow: Vec<u64> = (1..=5).filter(|node| slow(*node, leader)).collect();
    let tell = |nodes: &mut Nodes| {
        slow.iter().filter(|_| is_told).for_each(|slow| tell_of_long_step(nodes, *slow));
    };
    nodes.run(10);
    nodes.held_for.clone_from(&slow);
    // The last heartbeat is made in the long step, and leaves only after it.
    nodes.now += 20;
    nodes.step(leader, Input::Timer);
    let (late, wire) = nodes.wire.drain(..).partition(|(_, from, ..)| slow.contains(&from.0));
    nodes.wire = wire;
    let stopped: Vec<_> = slow.iter().filter_map(|id| nodes.up.remove_entry(id)).collect();
    for _ in 0..25 {
        nodes.run(20);
        tell(&mut nodes);
    }
    nodes.up.extend(stopped);
    nodes.held_for.clear();
    nodes.wire.extend::<VecDeque<_>>(late);
    // A driver takes the messages that have waited before the timer.
    for (group, from, to, bytes) in std::mem::take(&mut nodes.held) {
        match slow.contains(&from.0) {
            true => nodes.wire.push_back((group, from, to, bytes)),
            false => nodes.step(to.0, Input::Message { group, from, bytes }),
        }
    }
    tell(&mut nodes);
    nodes.run(1000);
    nodes.put(SECOND, "z", "3");
    nodes.leaders.len() - before
}

#[test]
fn a_long_step_costs_no_leader_if_the_others_are_told() {
    let cases: [fn(u64, u64) -> bool; 3] =
        [|node, leader| node == leader, |node, leader| node != leader, |_, _| true];
    for group in [FIRST_GROUP, SECOND] {
        for (number, slow) in cases.into_iter().enumerate() {
            assert_eq!(elections_in_long_step(group, slow, true), 0, "{group}: case {number}");
            assert!(elections_in_long_step(group, slow, false) > 0, "{group}: case {number}");
        }
    }
}

/// After its own long step a leader took the others for gone, and stepped down during theirs.
#[test]
fn a_leader_misses_no_replica_for_its_own_long_step() {
    for is_told in [true, false] {
        let mut nodes = five_with(soon_quiet);
        let leader = nodes.leader(SECOND);
        nodes.step(leader, Input::Wake { group: SECOND });
        nodes.now += 2000;
        if is_told {
            tell_of_long_step(&mut nodes, leader);
        }
        nodes.step(leader, Input::Timer);
        let raft = nodes.up[&leader].replica(SECOND).unwrap().raft();
        assert_eq!(raft.role() == Role::Leader && !raft.misses_one(), is_told);
    }
}

#[test]
fn a_leader_that_is_only_ever_at_work_is_replaced() {
    let mut nodes = five();
    let old = nodes.leader(FIRST_GROUP);
    nodes.lose(old);
    let leads = |nodes: &Nodes| {
        nodes.leaders.iter().any(|((group, _), node)| *group == FIRST_GROUP && node.0 != old)
    };
    nodes.leaders.clear();
    let began = nodes.now;
    while !leads(&nodes) {
        nodes.run(20);
        tell_of_long_step(&mut nodes, old);
        assert!(nodes.now < began + 6000);
    }
    assert!(nodes.now > began + 3000);
}

/// Its heartbeats kept the others from electing one, and it committed nothing.
#[test]
fn a_leader_that_hears_no_other_steps_down_though_it_is_at_work() {
    let mut nodes = five();
    let (leader, began) = (nodes.leader(FIRST_GROUP), nodes.now);
    nodes.held_for = vec![leader];
    while nodes.up[&leader].replica(FIRST_GROUP).unwrap().role() == Role::Leader {
        tell_of_long_step(&mut nodes, leader);
        nodes.run(20);
        assert!(nodes.now < began + 6000);
    }
    assert!(nodes.now > began + 3000);
}
