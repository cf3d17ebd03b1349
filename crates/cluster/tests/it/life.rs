//! The life of a replica: a node stops at each operation of its disk while it gets one by a split,
//! and while it gives one up. In between, groups rest.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use cluster::{FIRST_GROUP, Request, VERSION};
use env::CrashMode;
use raft::ReplicaId;

use crate::away::{change, has, leader};
use crate::calm::Nodes;
use crate::merges::{SECOND, THIRD, key, put, replica, two_groups, value};
use crate::stage::{ELECTION_TICKS, Group};

/// Runs `happen` with a disk that stops after 0, 1, 2, … operations, until it no longer does. Then
/// the node crashes and starts again, and `check` looks at it.
fn at_each_operation(
    leads: bool,
    happen: impl Fn(&mut Group, ReplicaId),
    check: impl Fn(&mut Group, ReplicaId, u64),
) {
    for operations in 0.. {
        let mut nodes = two_groups(operations);
        put(&mut nodes, 1, "n");
        put(&mut nodes, 2, "z");
        nodes.run(20);
        let first = leader(&mut nodes, SECOND);
        let at = if leads { first } else { nodes.others(first)[0] };
        nodes.flush(at);
        let engine = |nodes: &Group| Some(Arc::downgrade(nodes.stage.node(at)?.node().engine()));
        let before = engine(&nodes).unwrap();
        nodes.stage.stop_disk_after(at, operations);
        happen(&mut nodes, at);
        nodes.run(2 * ELECTION_TICKS);
        let has_stopped = engine(&nodes).is_none_or(|now| !now.ptr_eq(&before));
        let modes = [CrashMode::LoseUnsynced, CrashMode::KeepUnsynced, CrashMode::Torn(operations)];
        nodes.crash(at, Some(modes[operations as usize % modes.len()]));
        nodes.stage.heal_disk(at);
        nodes.start(at);
        nodes.run(10 * ELECTION_TICKS);
        check(&mut nodes, at, operations);
        if !has_stopped {
            return assert!(operations > 0, "nothing was written");
        }
    }
}

#[test]
fn a_node_that_stops_during_a_split_has_both_halves() {
    let split = |nodes: &mut Group, at| {
        // The answer is lost if the leader stops.
        while !nodes.ids().into_iter().any(|id| has(nodes, id, THIRD)) {
            let leader = leader(nodes, SECOND);
            nodes.call_group(leader, SECOND, &Request::Split { group: THIRD, at: key("t") });
            nodes.run(2 * ELECTION_TICKS);
        }
        put(nodes, 3, "y");
        // The split goes from the log to the tables, and the node may stop there.
        nodes.flush(at);
    };
    for leads in [false, true] {
        at_each_operation(leads, split, |nodes, at, operations| {
            let keys = |group| replica(nodes, at, group).unwrap().keys().clone();
            assert_eq!((keys(SECOND).end, keys(THIRD).start), (Some(key("t")), key("t")));
            let values = ["n", "z", "y"].map(|name| value(nodes, at, name).unwrap_or_default());
            assert_eq!(values, ["1", "2", "3"], "stopped after {operations}");
        });
    }
}

#[test]
fn a_node_that_stops_while_it_leaves_a_group_keeps_nothing_of_it() {
    let leave = |nodes: &mut Group, at| change(nodes, SECOND, &nodes.others(at), &[]);
    at_each_operation(false, leave, |nodes, at, operations| {
        assert!(!has(nodes, at, SECOND) && has(nodes, at, FIRST_GROUP), "after {operations}");
        assert_eq!(value(nodes, at, "z"), None, "stopped after {operations}");
        assert_eq!(value(nodes, nodes.others(at)[0], "z"), Some("2".into()));
    });
}

#[test]
fn groups_at_rest_send_and_write_no_more_than_one() {
    let spent = |groups: u64| {
        let mut nodes = Nodes::open(3, |mut options| {
            options.replicas.raft.quiet_after_ticks = 1;
            options
        });
        nodes.split((1..groups).rev().map(|n| key(&format!("{n:03}"))));
        nodes.nodes.iter_mut().for_each(|node| node.set_all_members_version(VERSION));
        nodes.run(10_000);
        nodes.count_anew();
        let messages = Rc::new(Cell::new(0));
        let counted = messages.clone();
        nodes.loses = Box::new(move |_, _| {
            counted.set(counted.get() + 1);
            false
        });
        nodes.run(60_000);
        assert!((0..groups).all(|n| nodes.leader_of(FIRST_GROUP + n) < 3));
        (messages.get(), nodes.writes.iter().sum::<usize>())
    };
    let (few, many) = (spent(2), spent(50));
    assert!(many.0 <= few.0 + few.0 / 10 && many.1 <= few.1, "{few:?}, and {many:?}");
}
