//! Leases of quiet groups, which rest on the support of their followers' nodes.

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;

use cluster::{
    FIRST_GROUP, Input, Node, NodeOptions, ReplicaOptions, Request, Response, TIME, VERSION,
};
use raft::{ReadMode, ReplicaId, Ticks};

use crate::calm::Nodes;
use crate::nodes::key;

const TIMEOUT: u64 = 1000;

/// The groups beside the first.
const READ: u64 = FIRST_GROUP + 1;
const IDLE: u64 = FIRST_GROUP + 2;
const OTHER: u64 = FIRST_GROUP + 3;

fn quiet(mut options: NodeOptions) -> NodeOptions {
    options.replicas.raft.quiet_after_ticks = 1;
    options
}

/// Returns three nodes, and the one that leads all groups. The others support it.
fn supported(set: impl Fn(NodeOptions) -> NodeOptions) -> (Nodes, usize) {
    let mut nodes = Nodes::open(3, |options| set(quiet(options)));
    nodes.split(["t", "m", "g"].map(key));
    nodes.nodes.iter_mut().for_each(|node| node.set_all_members_version(VERSION));
    nodes.run(5 * TIMEOUT);
    for _ in 0..2 {
        for group in [READ, IDLE, OTHER] {
            read(&mut nodes, group);
        }
        nodes.run(2 * TIMEOUT);
    }
    let leader = nodes.leader();
    assert_eq!([READ, IDLE].map(|group| nodes.leader_of(group)), [leader; 2]);
    nodes.count_anew();
    (nodes, leader)
}

fn read(nodes: &mut Nodes, group: u64) {
    let begun = nodes.call(group, Request::Begin);
    assert_matches!(begun, Some(Response::Begun { .. }));
}

fn has_lease(nodes: &Nodes, at: usize, group: u64) -> bool {
    nodes.nodes[at].lease_until(group) > Some(Ticks(nodes.now))
}

/// Returns the number of messages of the quiet groups.
fn sent(nodes: &Nodes) -> usize {
    [READ, IDLE].iter().filter_map(|group| nodes.sent.get(group)).sum()
}

/// Has two nodes elect a leader of one group, and the old one hear nothing of it. That one goes on
/// reading in the other group, so it asks for support.
fn depose(nodes: &mut Nodes, old: usize) {
    nodes.deaf.push((old, IDLE));
    let others = [(old + 1) % 3, (old + 2) % 3];
    nodes.give(others.map(|at| (at, Input::Wake { group: IDLE })).into());
    let leads = |nodes: &Nodes, at: &usize| nodes.nodes[*at].replica(IDLE).unwrap().is_ready();
    let term = |nodes: &Nodes, at: usize| nodes.nodes[at].replica(IDLE).unwrap().term();
    for ticks in (0..10 * TIMEOUT).step_by(50) {
        read(nodes, READ);
        nodes.run(50);
        let is_elected = others.iter().any(|at| leads(nodes, at));
        // A candidate has asked the other one first, so both are free to vote.
        let has_voted = others.iter().any(|at| term(nodes, *at) > term(nodes, old));
        assert!(!(has_voted && has_lease(nodes, old, IDLE)), "after {ticks} ticks");
        assert!(is_elected || ticks < 4 * TIMEOUT, "the election is put off for too long");
    }
    assert!(leads(nodes, &old), "it believes to lead");
}

#[test]
fn quiet_groups_are_read_without_messages_of_their_own() {
    let (mut nodes, _) = supported(|options| options);
    for _ in 0..20 {
        nodes.run(3 * TIMEOUT);
        read(&mut nodes, READ);
    }
    read(&mut nodes, IDLE);
    assert_eq!(sent(&nodes), 0);
}

#[test]
fn one_of_two_supporters_is_enough_and_none_is_not() {
    let (mut nodes, leader) = supported(|options| options);
    for (other, is_enough) in [(1, true), (2, false)] {
        nodes.deaf.push(((leader + other) % 3, TIME));
        nodes.run(TIMEOUT);
        assert_eq!(has_lease(&nodes, leader, IDLE), is_enough);
    }
    read(&mut nodes, IDLE);
    assert!(sent(&nodes) > 0, "it has asked a majority, as with older programs");
}

#[test]
fn a_node_without_reads_stops_asking_and_one_read_renews_all_leases() {
    let (mut nodes, leader) = supported(|options| options);
    nodes.run(25 * TIMEOUT);
    nodes.count_anew();
    nodes.run(25 * TIMEOUT);
    assert_eq!((nodes.sent.get(&TIME), sent(&nodes)), (None, 0));
    assert!(!has_lease(&nodes, leader, IDLE));
    read(&mut nodes, READ);
    assert!(has_lease(&nodes, leader, IDLE));
}

#[test]
fn a_node_that_trusts_no_clock_asks_for_no_support() {
    let (mut nodes, _) = supported(|mut options| {
        options.replicas.read_mode = ReadMode::Quorum;
        options
    });
    read(&mut nodes, IDLE);
    assert_eq!((nodes.sent.get(&TIME), sent(&nodes)), (None, 4));
}

#[test]
fn a_leader_that_is_replaced_has_no_lease_although_it_is_supported() {
    let (mut nodes, old) = supported(|options| options);
    depose(&mut nodes, old);
    nodes.count_anew();
    nodes.run(3 * TIMEOUT);
    read(&mut nodes, READ);
    assert_eq!(nodes.sent.get(&READ), None, "its other group is supported again");
}

#[test]
fn support_of_nodes_that_were_restarted_counts_only_after_a_heartbeat() {
    let (mut nodes, old) = supported(|options| options);
    nodes.deaf.push((old, IDLE));
    for at in [(old + 1) % 3, (old + 2) % 3] {
        let id = ReplicaId(at as u64 + 1);
        let options = quiet(ReplicaOptions::small(id, &[], id.0).into());
        nodes.disks[at] = nodes.disks[at].crash(env::CrashMode::LoseUnsynced);
        let disk = Arc::new(nodes.disks[at].clone());
        nodes.nodes[at] = Node::open(disk, Path::new("node"), options, Ticks(nodes.now)).unwrap();
    }
    nodes.run(TIMEOUT);
    assert!(!has_lease(&nodes, old, IDLE));
    depose(&mut nodes, old);
}

#[test]
fn handing_one_group_over_ends_its_lease_and_no_other() {
    let (mut nodes, old) = supported(|options| options);
    let heir = (old + 1) % 3;
    // It hears nothing of the election.
    nodes.deaf.push((old, IDLE));
    nodes.call(IDLE, Request::Transfer(nodes.nodes[heir].id()));
    assert!(nodes.nodes[heir].replica(IDLE).unwrap().is_ready());
    assert!(!has_lease(&nodes, old, IDLE));
    nodes.run(3 * TIMEOUT);
    read(&mut nodes, READ);
    assert_eq!(nodes.sent.get(&READ), None);
}

#[test]
fn a_node_that_hears_no_answers_stops_asking_soon() {
    let (mut nodes, leader) = supported(|options| options);
    nodes.deaf.push((leader, TIME));
    nodes.run(TIMEOUT);
    nodes.count_anew();
    nodes.run(TIMEOUT);
    assert_eq!(nodes.sent.get(&TIME), None);
}

#[test]
fn a_follower_whose_epoch_has_ended_does_not_end_the_next_one() {
    let (mut nodes, leader) = supported(|options| options);
    nodes.deaf.push((leader, OTHER));
    depose(&mut nodes, leader);
    nodes.count_anew();
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    nodes.give(others.map(|at| (at, Input::Wake { group: OTHER })).into());
    nodes.run(2 * TIMEOUT);
    assert!(others.iter().any(|at| nodes.nodes[*at].replica(OTHER).unwrap().is_ready()));
    nodes.run(TIMEOUT);
    assert!(has_lease(&nodes, leader, READ) && !has_lease(&nodes, leader, OTHER));
}

/// Reads and refused commits are answered on their own threads, and the leader had no step.
#[test]
fn a_quiet_leader_hands_on_when_its_full_disk_refuses_a_commit() {
    let (mut nodes, full) = supported(|options| options);
    nodes.disks[full].set_capacity_bytes(nodes.disks[full].allocated_bytes());
    nodes.disks[full].set_copy_on_write(true);
    let engine = nodes.nodes[full].engine().clone();
    engine.has_log_room(1, 1 << 20);
    assert!(engine.is_short_of_space());
    nodes.run(TIMEOUT);
    assert_eq!(nodes.leader_of(IDLE), full);
    let mut txn = nodes.shard(IDLE).begin(Default::default());
    txn.put(key("n"), "1".into()).unwrap();
    assert!(txn.commit_unless_blocked(0).is_err_and(|error| error.is_disk_full()));
    nodes.run(TIMEOUT);
    assert_ne!(nodes.leader_of(IDLE), full);
}

/// A plan that was made at once could not be carried out.
#[test]
fn a_recovery_waits_until_the_support_for_a_lost_leader_has_ended() {
    let (mut nodes, lost) = supported(|options| options);
    let left = (lost + 1) % 3;
    nodes.loses = Box::new(|_, _| true);
    nodes.give([(left, Input::Wake { group: IDLE })].into());
    for is_led in [true, false] {
        let survey = nodes.nodes[left].survey(Ticks(nodes.now), 0, Vec::new());
        assert_eq!(survey.copies[&IDLE].is_led, is_led);
        nodes.run(TIMEOUT);
    }
}
