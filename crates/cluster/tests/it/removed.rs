//! Replicas that their groups have left behind, and that no member that they know can tell so.

use std::sync::Arc;

use cluster::{Input, Replica, Request, Response, VERSION};
use env::CrashMode;
use raft::ReplicaId;

use crate::several::{SECOND, key, leader_of};
use crate::stage::{ELECTION_TICKS, Group, options};

fn ids(nodes: &[u64]) -> Vec<ReplicaId> {
    nodes.iter().copied().map(ReplicaId).collect()
}

/// Returns five nodes, of which the first three have the second group.
fn five() -> Group {
    let mut nodes = Group::new(5, 1, options());
    let leader = nodes.elect();
    while nodes.replica(leader).map(Replica::version) != Some(VERSION) {
        nodes.step();
    }
    let split = Request::Split { group: SECOND, at: key("m") };
    assert_eq!(nodes.call(leader, &split), Some(Response::Done));
    change(&mut nodes, &[1, 2, 3], &[]);
    nodes
}

fn change(nodes: &mut Group, voters: &[u64], learners: &[u64]) {
    nodes.run(5 * ELECTION_TICKS);
    let leader = leader_of(nodes, SECOND);
    let change = Request::Change { voters: ids(voters), learners: ids(learners) };
    assert_eq!(nodes.call_group(leader, SECOND, &change), Some(Response::Done));
    nodes.run(15 * ELECTION_TICKS);
}

fn has(nodes: &Group, node: u64) -> bool {
    nodes.stage.node(ReplicaId(node)).unwrap().node().replica(SECOND).is_some()
}

/// Has a node ask the leader, as its placement does.
fn ask(nodes: &mut Group, node: u64) {
    let leader = leader_of(nodes, SECOND);
    nodes.stage.node_mut(ReplicaId(node)).unwrap().node_mut().ask_if_removed(SECOND, leader);
    nodes.stage.tick(ReplicaId(node));
    nodes.run(ELECTION_TICKS);
}

#[test]
fn a_replica_is_erased_although_all_members_that_it_knows_have_left() {
    let mut nodes = five();
    ask(&mut nodes, 1);
    assert!(has(&nodes, 1), "it is a member");
    nodes.isolate(ReplicaId(1));
    change(&mut nodes, &[2, 3], &[4, 5]);
    change(&mut nodes, &[4, 5], &[]);
    nodes.stage.join();
    nodes.run(15 * ELECTION_TICKS);
    assert_eq!([1, 2, 3].map(|node| has(&nodes, node)), [true, false, false]);
    ask(&mut nodes, 1);
    assert!(!has(&nodes, 1));
}

#[test]
fn a_replica_whose_admission_was_lost_is_erased_and_its_node_can_come_back() {
    let mut nodes = five();
    let (old, new) = (leader_of(&mut nodes, SECOND), ReplicaId(4));
    for other in ids(&[1, 2, 3]).into_iter().filter(|id| *id != old) {
        nodes.stage.cut(old, other);
    }
    let add = Request::Change { voters: ids(&[1, 2, 3]), learners: vec![new] };
    assert_eq!(nodes.call_group(old, SECOND, &add), Some(Response::Done));
    nodes.run(10 * ELECTION_TICKS);
    nodes.stage.join();
    nodes.run(ELECTION_TICKS);
    assert!(has(&nodes, 4));
    // The first question retires its id.
    (0..2).for_each(|_| ask(&mut nodes, 4));
    assert!(!has(&nodes, 4));
    change(&mut nodes, &[1, 2, 3], &[4]);
    assert!(has(&nodes, 4));
}

/// The voters never told a new learner that they were there, so it woke the group for ever.
#[test]
fn a_new_learner_is_news_at_each_voter() {
    let mut nodes = crate::nodes::five();
    nodes.move_to(SECOND, &[1, 2, 3]);
    let news = |nodes: &mut crate::nodes::Nodes| {
        nodes.run(200);
        [1, 2, 3].map(|id| nodes.up.get_mut(&id).unwrap().take_news())
    };
    news(&mut nodes);
    assert_eq!(news(&mut nodes), [false; 3]);
    let change = Request::Change { voters: ids(&[1, 2, 3]), learners: ids(&[4]) };
    assert_eq!(nodes.ask(SECOND, change), Response::Done);
    assert_eq!(news(&mut nodes), [true; 3]);
}

/// Its new members had higher ids than the right replicas, which ended themselves for them.
#[test]
fn a_group_that_an_older_copy_has_brought_back_ends_no_replica_of_the_right_one() {
    let mut nodes = crate::nodes::five();
    nodes.move_to(SECOND, &[1, 2]);
    let stopped = [1, 2].map(|id| {
        let old = Arc::new(nodes.disks[&id].crash(CrashMode::LoseUnsynced));
        nodes.crash(id);
        (id, old)
    });
    nodes.run(1000);
    nodes.move_to(SECOND, &[3, 4]);
    nodes.put(SECOND, "z", "2");
    let right = [3, 4].map(|id| (id, nodes.up.remove(&id).unwrap()));
    for (id, old) in stopped {
        nodes.lose(id);
        nodes.disks.insert(id, old);
        nodes.start(id, &[]);
    }
    // A new leader of the first group knows of no acknowledgements.
    nodes.crash(5);
    nodes.wire.clear();
    let leader = nodes.leader(SECOND);
    nodes.held_for = vec![3, 4];
    for learners in [ids(&[3]), ids(&[]), ids(&[3, 4])] {
        let change = Request::Change { voters: ids(&[1, 2]), learners };
        assert_eq!(nodes.ask(SECOND, change), Response::Done);
        nodes.run(200);
    }
    let sent = nodes.held.iter().filter(|(group, from, ..)| (*group, from.0) == (SECOND, leader));
    let sent: Vec<_> = sent.cloned().collect();
    assert!(!sent.is_empty());
    nodes.up = right.into();
    let applied = |nodes: &crate::nodes::Nodes| {
        [3, 4].map(|id| nodes.up[&id].replica(SECOND).map(|it| it.applied().index))
    };
    let before = applied(&nodes);
    for (group, from, to, bytes) in sent {
        nodes.step(to.0, Input::Message { group, from, bytes });
    }
    nodes.run(100);
    assert_eq!(applied(&nodes), before);
}
