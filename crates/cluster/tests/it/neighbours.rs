//! The groups of a node share its log, its memory and its disk: what one does must not end others.

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use cluster::{
    Commit, FIRST_GROUP, Input, Node, Refusal, ReplicaOptions, Request, Response, TxnId,
};
use env::{CrashMode, SeededRandom, SimDisk};
use raft::Ticks;

use crate::calm::Nodes;
use crate::crashes::blind;
use crate::several::key;

const SECOND_GROUP: u64 = FIRST_GROUP + 1;

/// Returns a commit of a value that does not compress.
fn put(nodes: &mut Nodes, name: &str, nonce: u64, bytes: usize) -> Request {
    let (start, key, mut random) = (nodes.begin(), key(name), SeededRandom::new(nonce));
    let value: Bytes = (0..bytes).map(|_| random.below(256) as u8).collect();
    Request::Commit(Commit {
        txn: TxnId { start, home: 7, nonce },
        anchor: Some(key.clone()),
        writes: vec![(key, Some(value))],
        ..blind(0, 0, b"")
    })
}

fn commit(nodes: &mut Nodes, group: u64, name: &str, nonce: u64) {
    let put = put(nodes, name, nonce, 2000);
    let answer = nodes.call(group, put);
    assert!(matches!(answer, Some(Response::Committed { .. })), "{nonce}: {answer:?}");
}

fn without_flushes() -> Nodes {
    Nodes::open(3, |mut options| {
        options.replicas.has_inline_background = false;
        options
    })
}

#[test]
fn a_group_without_a_majority_does_not_keep_the_log_of_the_others() {
    let mut nodes = Nodes::open(3, |options| options);
    nodes.split([key("m")]);
    commit(&mut nodes, FIRST_GROUP, "a", 9);
    let at = nodes.leader_of(SECOND_GROUP);
    nodes.deaf = (0..3).filter(|other| *other != at).map(|other| (other, SECOND_GROUP)).collect();
    for nonce in 1..4 {
        let stuck = put(&mut nodes, &format!("z{nonce}"), nonce, 100);
        assert_eq!(nodes.call(SECOND_GROUP, stuck), None);
    }
    let last = |node: &Node| node.replica(SECOND_GROUP).unwrap().raft().last();
    let options = ReplicaOptions::small(nodes.nodes[at].id(), &[1, 2, 3], 1);
    for nonce in 10..400 {
        commit(&mut nodes, FIRST_GROUP, "a", nonce);
        let node = &mut nodes.nodes[at];
        while node.wants_flush() {
            node.background(Ticks(nodes.now), &mut Vec::new());
        }
        let bytes = node.engine().log_bytes();
        assert!(bytes < 4 * options.log_bytes_max, "{nonce}: {bytes} bytes of log");
        if nonce % 10 == 0 {
            node.engine().log_write().run().unwrap();
            let disk = Arc::new(nodes.disks[at].crash(CrashMode::LoseUnsynced));
            let again = Node::open(disk, Path::new("node"), options.clone(), Ticks(0)).unwrap();
            assert_eq!(last(&again), last(node), "{nonce}");
        }
    }
}

#[test]
fn a_node_with_many_groups_survives_a_full_disk() {
    let mut nodes = without_flushes();
    nodes.split((0..150).rev().map(|group| key(&format!("m{group:03}"))));
    let at = (nodes.leader() + 1) % 3;
    nodes.nodes[at].flush(&mut Vec::new()).unwrap();
    nodes.disks[at].set_capacity_bytes(nodes.disks[at].allocated_bytes());
    let applied = |node: &Node| node.replica(FIRST_GROUP).unwrap().applied().index;
    let is_full = (1..2000).any(|nonce| {
        commit(&mut nodes, FIRST_GROUP, &format!("a{nonce}"), nonce);
        applied(&nodes.nodes[at]).0 + 10 < applied(&nodes.nodes[nodes.leader()]).0
    });
    assert!(is_full);
    for _ in 0..3 {
        let flushed = nodes.nodes[at].flush(&mut Vec::new());
        assert!(flushed.err().is_none_or(|error| error.is_disk_full()));
        assert_eq!(nodes.nodes[at].failure(), None);
    }
    nodes.disks[at].set_capacity_bytes(u64::MAX);
    nodes.nodes[at].flush(&mut Vec::new()).unwrap();
}

/// The node ended at the first vote that had no room, and again after each start.
#[test]
fn a_node_with_a_full_disk_survives_any_number_of_elections() {
    let mut nodes = without_flushes();
    let at = (nodes.leader() + 1) % 3;
    nodes.disks[at].set_capacity_bytes(nodes.disks[at].allocated_bytes());
    let first = |nodes: &Nodes, at: usize| {
        let replica = nodes.nodes[at].replica(FIRST_GROUP).unwrap();
        (replica.term().0, replica.applied().index.0)
    };
    let is_full = (1..2000).any(|nonce| {
        commit(&mut nodes, FIRST_GROUP, "a", nonce);
        first(&nodes, at).1 + 10 < first(&nodes, nodes.leader()).1
    });
    assert!(is_full);
    let has_no_room = (0..1000).any(|_| {
        let other = nodes.nodes[3 - at - nodes.leader()].id();
        nodes.call(FIRST_GROUP, Request::Transfer(other));
        nodes.run(100);
        assert_eq!(nodes.nodes[at].failure(), None);
        first(&nodes, at).0 + 10 < first(&nodes, nodes.leader()).0
    });
    assert!(has_no_room);
    nodes.disks[at].set_capacity_bytes(u64::MAX);
    nodes.nodes[at].engine().look_after_disk(&|| ());
    nodes.run(2000);
    assert_eq!(first(&nodes, at).0, first(&nodes, nodes.leader()).0);
}

#[test]
fn a_write_without_space_is_handed_over_again_once_there_is_some() {
    let mut nodes = Nodes::open(1, |options| options);
    let put = put(&mut nodes, "a", 1, 2000);
    let (disk, engine) = (nodes.disks[0].clone(), nodes.nodes[0].engine().clone());
    disk.set_copy_on_write(true);
    // The space of the reserve is not enough.
    disk.set_capacity_bytes(0);
    assert_eq!(nodes.call(FIRST_GROUP, put), None);
    nodes.run(100);
    assert!(engine.log_waits_for_space() && !nodes.replies.contains_key(&1));
    disk.set_capacity_bytes(u64::MAX);
    nodes.run(100);
    assert_matches!(nodes.replies.get(&1), Some(Response::Committed { .. }));
}

/// Where overwriting takes space, the log may only be in the system's cache then. A commit had one
/// durable copy.
#[test]
fn a_node_that_opens_on_a_full_disk_vouches_for_no_entry() {
    let mut nodes = without_flushes();
    let (leader, at) = (nodes.leader(), (nodes.leader() + 1) % 3);
    let put = put(&mut nodes, "a", 1, 100);
    nodes.deaf = vec![(3 - at - leader, FIRST_GROUP)];
    // Its entry is written, and its answer lost.
    nodes.loses = Box::new(move |to, _| to == leader);
    assert_eq!(nodes.call(FIRST_GROUP, put), None);
    let disk = open_full(&mut nodes, at);
    nodes.loses = Box::new(|_, _| false);
    nodes.run(1000);
    assert_eq!(nodes.replies.get(&1), None);
    disk.set_capacity_bytes(u64::MAX);
    nodes.run(1000);
    assert_matches!(nodes.replies.get(&1), Some(Response::Committed { .. }));
}

/// It waited for three times its size, and so did the deletes behind it.
#[test]
fn the_commit_that_finds_the_disk_full_takes_place_if_the_reserve_has_room_for_it() {
    let mut nodes = Nodes::open(1, |options| options);
    let put = put(&mut nodes, "a", 1, 100_000);
    nodes.disks[0].set_capacity_bytes(nodes.disks[0].allocated_bytes());
    let answer = nodes.call(FIRST_GROUP, put);
    assert_matches!(answer, Some(Response::Committed { .. }));
}

/// The leadership went round, and each new leader kept the deleted rows for another minute.
#[test]
fn a_full_leader_stays_as_long_as_the_others_are_full_too() {
    let mut nodes = Nodes::open(3, |options| options);
    let (leader, ids) = (nodes.leader(), Vec::from_iter(nodes.nodes.iter().map(Node::id)));
    let put = put(&mut nodes, "a", 1, 10_000);
    nodes.call(FIRST_GROUP, put);
    nodes.nodes[leader].set_full_nodes(&ids);
    nodes.disks[leader].set_capacity_bytes(nodes.disks[leader].allocated_bytes());
    nodes.nodes[leader].flush(&mut Vec::new()).unwrap();
    nodes.run(2000);
    assert!(nodes.nodes[leader].engine().is_short_of_space());
    assert_eq!(nodes.leader(), leader);
    nodes.nodes[leader].set_full_nodes(&[ids[leader], ids[(leader + 1) % 3]]);
    nodes.run(2000);
    assert_eq!(nodes.leader(), (leader + 2) % 3);
}

/// Deletes were refused for good, although the next leader would have taken them.
#[test]
fn a_full_leader_promises_an_heir_also_while_the_third_node_is_away() {
    let mut nodes = Nodes::open(3, |options| options);
    let leader = nodes.leader();
    let (full, heir) = ([nodes.nodes[leader].id()], (leader + 1) % 3);
    nodes.deaf.push(((leader + 2) % 3, FIRST_GROUP));
    let put = put(&mut nodes, "a", 1, 10_000);
    nodes.call(FIRST_GROUP, put);
    nodes.run(5000);
    nodes.disks[leader].set_capacity_bytes(nodes.disks[leader].allocated_bytes());
    nodes.nodes[leader].flush(&mut Vec::new()).unwrap();
    nodes.nodes.iter_mut().for_each(|node| node.set_full_nodes(&full));
    assert!(nodes.shard(FIRST_GROUP).log().may_move());
    nodes.run(5000);
    assert_eq!(nodes.leader(), heir);
    assert!(!nodes.shard(FIRST_GROUP).log().may_move(), "its refusals are final");
}

/// Its commits used up the reserves of the others. The next one waited for ever, and with it reads
/// and deletes.
#[test]
fn a_leader_with_room_refuses_more_rows_while_no_majority_has_any() {
    let mut nodes = Nodes::open(3, |options| options);
    let leader = nodes.leader();
    let others = [1, 2].map(|next| nodes.nodes[(leader + next) % 3].id());
    nodes.nodes[leader].set_full_nodes(&others[..1]);
    commit(&mut nodes, FIRST_GROUP, "a", 1);
    nodes.nodes[leader].set_full_nodes(&others);
    let refused = put(&mut nodes, "b", 2, 2000);
    assert_matches!(nodes.call(FIRST_GROUP, refused), Some(Response::Busy { .. }));
    let Request::Commit(delete) = put(&mut nodes, "a", 3, 0) else { unreachable!() };
    let delete = Request::Commit(Commit { writes: vec![(key("a"), None)], ..delete });
    assert_matches!(nodes.call(FIRST_GROUP, delete), Some(Response::Committed { .. }));
    nodes.nodes[leader].set_full_nodes(&[]);
    commit(&mut nodes, FIRST_GROUP, "b", 4);
}

/// It was repeated until there was space, and its other part blocked its keys meanwhile.
#[test]
fn a_transaction_is_refused_if_one_of_its_groups_has_no_room() {
    for commit_all in [Request::CommitAtOnce, Request::CommitAll] {
        for (full_key, other_key, group) in [("a", "z", FIRST_GROUP), ("z", "a", SECOND_GROUP)] {
            let mut nodes = Nodes::open(3, |options| options);
            nodes.split([key("m")]);
            let ids = Vec::from_iter(nodes.nodes.iter().map(Node::id));
            nodes.nodes.iter_mut().for_each(|node| node.set_full_nodes(&ids));
            let Request::Commit(whole) = put(&mut nodes, "a", 1, 0) else { unreachable!() };
            let mut writes = [(key(full_key), Some("more".into())), (key(other_key), None)];
            writes.sort();
            let parts = writes.map(|write| Commit { writes: vec![write], ..whole.clone() });
            let answer = nodes.call(FIRST_GROUP, commit_all(parts.to_vec()));
            assert_eq!(answer, Some(Response::Refused(Refusal::DiskFull { group })));
            nodes.nodes.iter_mut().for_each(|node| node.set_full_nodes(&[]));
            commit(&mut nodes, FIRST_GROUP, "a", 2);
            commit(&mut nodes, SECOND_GROUP, "z", 3);
        }
    }
}

/// Opens a node again after a loss of power, on a disk that has no space even to overwrite.
fn open_full(nodes: &mut Nodes, at: usize) -> SimDisk {
    let disk = nodes.disks[at].crash(CrashMode::LoseUnsynced);
    disk.set_copy_on_write(true);
    disk.set_capacity_bytes(0);
    let members: Vec<_> = nodes.nodes.iter().map(|node| node.id().0).collect();
    let options = ReplicaOptions::small(nodes.nodes[at].id(), &members, 7);
    let opened = Node::open(Arc::new(disk.clone()), Path::new("node"), options, Ticks(nodes.now));
    nodes.nodes[at] = opened.unwrap();
    disk
}

/// It ended at its own vote.
#[test]
fn a_lone_node_that_opens_on_a_full_disk_leads_once_there_is_space() {
    let mut nodes = Nodes::open(1, |options| options);
    commit(&mut nodes, FIRST_GROUP, "a", 1);
    let term = |nodes: &Nodes| nodes.nodes[0].replica(FIRST_GROUP).unwrap().term().0;
    let (before, disk) = (term(&nodes), open_full(&mut nodes, 0));
    nodes.run(1000);
    assert_eq!((nodes.nodes[0].failure(), term(&nodes)), (None, before + 1));
    disk.set_capacity_bytes(u64::MAX);
    nodes.run(1000);
    commit(&mut nodes, FIRST_GROUP, "a", 2);
}

/// It did not open: the split and the merge are applied again, and each appends to the log.
#[test]
fn a_node_opens_on_a_full_disk_after_a_split_and_a_merge() {
    let mut nodes = without_flushes();
    nodes.split([key("m"), key("g")]);
    nodes.call(FIRST_GROUP, Request::Merge { at: key("g") });
    nodes.run(1000);
    commit(&mut nodes, FIRST_GROUP, "a", 1);
    let at = (nodes.leader() + 1) % 3;
    let disk = open_full(&mut nodes, at);
    assert_eq!(nodes.nodes[at].groups().collect::<Vec<_>>(), [FIRST_GROUP, SECOND_GROUP]);
    nodes.run(1000);
    commit(&mut nodes, SECOND_GROUP, "z", 2);
    disk.set_capacity_bytes(u64::MAX);
    nodes.run(1000);
    let applied = |at: usize| nodes.nodes[at].replica(SECOND_GROUP).unwrap().applied();
    assert_eq!(applied(at), applied(nodes.leader_of(SECOND_GROUP)));
}

/// It panicked at each start, as if the program had a bug, and the advice was to replace it.
#[test]
fn a_node_whose_commits_the_others_have_forgotten_ends_and_is_not_damaged() {
    let mut nodes = without_flushes();
    let good = nodes.leader();
    let old: Vec<_> = nodes.disks.iter().map(|disk| disk.crash(CrashMode::LoseUnsynced)).collect();
    (1..4).for_each(|nonce| commit(&mut nodes, FIRST_GROUP, "a", nonce));
    nodes.deaf = vec![(good, FIRST_GROUP)];
    nodes.run(1000);
    for at in (0..3).filter(|at| *at != good) {
        let options = ReplicaOptions::small(nodes.nodes[at].id(), &[1, 2, 3], at as u64);
        let (disk, now) = (Arc::new(old[at].clone()), Ticks(nodes.now));
        nodes.nodes[at] = Node::open(disk, Path::new("node"), options, now).unwrap();
    }
    nodes.run(5000);
    nodes.deaf.clear();
    nodes.run(1000);
    let node = &nodes.nodes[good];
    assert!(node.failure().is_some_and(|what| what.contains("Keep this directory")));
    assert!(node.is_contradicted() && !node.is_damaged());
}

/// It never caught up, and counted as a copy.
#[test]
fn a_follower_that_lacks_what_it_has_acknowledged_is_damaged() {
    let mut nodes = without_flushes();
    let at = (nodes.leader() + 1) % 3;
    let old = Arc::new(nodes.disks[at].crash(CrashMode::LoseUnsynced));
    (1..4).for_each(|nonce| commit(&mut nodes, FIRST_GROUP, "a", nonce));
    nodes.run(100);
    let options = ReplicaOptions::small(nodes.nodes[at].id(), &[1, 2, 3], at as u64);
    nodes.nodes[at] = Node::open(old, Path::new("node"), options, Ticks(nodes.now)).unwrap();
    nodes.run(1000);
    let node = &nodes.nodes[at];
    assert!(node.failure().is_some_and(|what| what.contains("an older copy")) && node.is_damaged());
}

/// It ended, and made its reserve again at the next start. So it met the same entry the same way.
#[test]
fn a_follower_survives_an_entry_for_which_its_reserve_is_not_enough() {
    let mut nodes = without_flushes();
    let at = (nodes.leader() + 1) % 3;
    nodes.disks[at].set_capacity_bytes(0);
    assert!(!nodes.nodes[at].engine().is_short_of_space());
    (1..20).for_each(|nonce| commit(&mut nodes, FIRST_GROUP, "a", nonce));
    assert!(nodes.nodes[at].engine().is_short_of_space());
    assert_eq!(nodes.nodes[at].failure(), None);
}

#[test]
fn a_follower_whose_flush_hangs_does_not_fill_its_memory() {
    let mut nodes = without_flushes();
    let at = (nodes.leader() + 1) % 3;
    let memory = nodes.nodes[at].engine().memory();
    let mut hanging = None;
    for nonce in 1..10 * memory.memtable_bytes as u64 / 2000 {
        commit(&mut nodes, FIRST_GROUP, &format!("a{nonce}"), nonce);
        hanging = nodes.nodes[at].begin_flush().or(hanging);
    }
    let bytes = nodes.nodes[at].engine().stats().memtable_bytes;
    assert!(bytes < 6 * memory.memtable_bytes, "{bytes} of {memory:?}");
    // It catches up once the disk answers.
    let mut out = Vec::new();
    nodes.nodes[at].end_flush(Ticks(nodes.now), hanging.unwrap().run(), &mut out);
    for _ in 0..20 {
        nodes.nodes[at].flush(&mut out).unwrap();
        nodes.give([(at, Input::Timer)].into());
        nodes.run(500);
    }
    let applied = |node: &Node| node.replica(FIRST_GROUP).unwrap().applied();
    assert_eq!(applied(&nodes.nodes[at]), applied(&nodes.nodes[nodes.leader()]));
}

/// Returns the promise of a part that writes or deletes a key.
fn promise(nodes: &mut Nodes, name: &str, nonce: u64, bytes: Option<usize>) -> Request {
    let Request::Commit(mut part) = put(nodes, name, nonce, bytes.unwrap_or(0)) else {
        unreachable!()
    };
    part.writes[0].1.take_if(|_| bytes.is_none());
    Request::Promise(part)
}

/// Returns a node alone with two groups, which flushes only when it is told to.
fn alone() -> Nodes {
    let mut nodes = Nodes::open(1, |mut options| {
        options.replicas.has_inline_background = false;
        options
    });
    nodes.split([key("m")]);
    nodes
}

#[test]
fn a_full_disk_takes_deletes_of_long_keys_and_no_promises_of_rows() {
    let mut nodes = alone();
    nodes.disks[0].set_capacity_bytes(nodes.disks[0].allocated_bytes());
    let is_full = (1..2000).any(|nonce| {
        let put = put(&mut nodes, "a", nonce, 2000);
        nodes.call(FIRST_GROUP, put);
        nodes.nodes[0].engine().is_short_of_space()
    });
    assert!(is_full);
    let adds = promise(&mut nodes, "b", 5001, Some(300));
    let refused = Response::Refused(Refusal::DiskFull { group: FIRST_GROUP });
    assert_eq!(nodes.call(FIRST_GROUP, adds), Some(refused));
    let deletes = promise(&mut nodes, "c", 5002, None);
    assert_matches!(nodes.call(FIRST_GROUP, deletes), Some(Response::Promised { .. }));
    // Parts in other groups wait for this record.
    let (txn, anchor) = (TxnId { start: nodes.begin(), home: 7, nonce: 5001 }, Some(key("b")));
    let aborted = nodes.call(FIRST_GROUP, Request::Status { txn, anchor, abort_if_absent: true });
    assert_eq!(aborted, Some(Response::Ended(Some(cluster::Outcome::Aborted))));
    // The record of its outcome has the key once more.
    let Request::Promise(long) = promise(&mut nodes, &"z".repeat(300), 5003, None) else {
        unreachable!()
    };
    let answer = nodes.call(SECOND_GROUP, Request::Commit(long));
    assert_matches!(answer, Some(Response::Committed { .. }));
}

/// The key of its record was refused as too long, so parts in other groups waited for ever.
#[test]
fn a_transaction_whose_anchor_is_the_longest_key_can_be_aborted() {
    let mut nodes = alone();
    for (nonce, letter) in [(1, "a"), (2, "\0")] {
        let txn = TxnId { start: nodes.begin(), home: 7, nonce };
        let anchor = Some(key(&letter.repeat(base::limits::KEY_BYTES_MAX)));
        for abort_if_absent in [true, false] {
            let status = Request::Status { txn, anchor: anchor.clone(), abort_if_absent };
            let answer = nodes.call(FIRST_GROUP, status);
            assert_eq!(answer, Some(Response::Ended(Some(cluster::Outcome::Aborted))));
            nodes.nodes[0].flush(&mut Vec::new()).unwrap();
        }
    }
}

/// Parts of commits in several shards come as such requests, and no client is slowed down for them.
#[test]
fn a_leader_whose_flush_hangs_does_not_fill_its_memory() {
    let mut nodes = alone();
    let memory = nodes.nodes[0].engine().memory();
    let mut hanging = None;
    for nonce in 1..10 * memory.memtable_bytes as u64 / 2000 {
        let put = put(&mut nodes, &format!("a{nonce}"), nonce, 2000);
        nodes.call(FIRST_GROUP, put);
        hanging = nodes.nodes[0].begin_flush().or(hanging);
    }
    let bytes = nodes.nodes[0].engine().stats().memtable_bytes;
    assert!(bytes < 6 * memory.memtable_bytes, "{bytes} of {memory:?}");
    nodes.nodes[0].end_flush(Ticks(nodes.now), hanging.unwrap().run(), &mut Vec::new());
    nodes.nodes[0].flush(&mut Vec::new()).unwrap();
    commit(&mut nodes, FIRST_GROUP, "b", 1 << 20);
}

#[test]
fn a_read_that_fails_in_one_group_does_not_stop_the_node() {
    let mut nodes = alone();
    // Transactions in the new group begin after the split.
    commit(&mut nodes, FIRST_GROUP, "a", 2);
    let Request::Commit(commit) = put(&mut nodes, "z", 1, 10) else { unreachable!() };
    let committed = nodes.call(SECOND_GROUP, Request::Commit(commit.clone()));
    let Some(Response::Committed { ts }) = committed else { panic!("{committed:?}") };
    nodes.nodes[0].flush(&mut Vec::new()).unwrap();
    let status = Request::Status { txn: commit.txn, anchor: commit.anchor, abort_if_absent: false };
    nodes.disks[0].count_reads(true);
    nodes.disks[0].fail_at(nodes.disks[0].operations(), std::io::ErrorKind::Other);
    assert_eq!(nodes.call(SECOND_GROUP, status.clone()), Some(Response::Unknown { hint: None }));
    assert_eq!(nodes.nodes[0].failure(), None);
    let ended = Response::Ended(Some(cluster::Outcome::Committed(ts)));
    assert_eq!(nodes.call(SECOND_GROUP, status), Some(ended));
}

#[test]
fn a_promise_that_is_sent_again_waits_for_the_time_once() {
    let mut nodes = Nodes::open(3, |options| options);
    nodes.split([key("m")]);
    let Request::Promise(part) = promise(&mut nodes, "z", 1, Some(10)) else { unreachable!() };
    let part = Request::Promise(Commit { promised: vec![key("a")], is_at_once: true, ..part });
    // The leader of the first group cannot make sure that it still leads.
    let at = nodes.leader();
    nodes.deaf = (0..3).filter(|other| *other != at).map(|other| (other, FIRST_GROUP)).collect();
    nodes.run(5000);
    assert_eq!(nodes.call(SECOND_GROUP, part.clone()), None);
    assert_matches!(nodes.call(SECOND_GROUP, part), Some(Response::Busy { .. }));
}
