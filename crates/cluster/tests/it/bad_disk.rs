//! A leader with a slow disk, or a full one.

use base::{KeyspaceId, Timestamp};
use bytes::Bytes;
use cluster::{Commit, Isolation, Request, TxnId};
use raft::ReplicaId;

use crate::stage::{ELECTION_TICKS, Group, TICK_MICROS, options};

/// Makes commits, four in an election timeout, and returns the nodes that have led meanwhile.
fn leaders(group: &mut Group, names: std::ops::Range<u64>) -> Vec<ReplicaId> {
    let mut leaders = vec![group.elect()];
    for nonce in names {
        let leader = group.elect();
        if leaders.last() != Some(&leader) {
            leaders.push(leader);
        }
        let key = Bytes::from(KeyspaceId(1).encode(b"key"));
        // Does not compress, so that a full disk has no room for it in the end.
        let mut random = env::SeededRandom::new(nonce);
        let value: Bytes = (0..250).flat_map(|_| random.next_u64().to_le_bytes()).collect();
        let commit = Commit {
            txn: TxnId { start: Timestamp::ZERO, home: 1, nonce },
            read_ts: Timestamp::ZERO,
            anchor: None,
            label: None,
            after: Timestamp::ZERO,
            promised: Vec::new(),
            isolation: Isolation::Serializable,
            is_blind: true,
            is_at_once: false,
            points: Vec::new(),
            ranges: Vec::new(),
            // A segment of the log is full after a few.
            writes: vec![(key, Some(value))],
        };
        group.ask(leader, &Request::Commit(commit));
        group.run(ELECTION_TICKS / 4);
    }
    leaders
}

#[test]
fn a_leader_hands_on_if_its_disk_alone_is_slow() {
    // Most of an election timeout.
    let slow = ELECTION_TICKS * TICK_MICROS * 8 / 10;
    let mut group = Group::new(3, 5, options());
    let first = group.elect();
    group.stage.slow_disk(first, slow);
    let led = leaders(&mut group, 0..80);
    assert!(led.len() == 2 && led[0] == first, "{led:?}: another one leads, and goes on leading");

    let mut group = Group::new(3, 5, options());
    let first = group.elect();
    group.ids().into_iter().for_each(|id| group.stage.slow_disk(id, slow));
    assert_eq!(leaders(&mut group, 0..80), [first], "the others are no better");
}

#[test]
fn a_leader_hands_on_if_its_disk_is_full() {
    let mut group = Group::new(3, 5, options());
    let first = group.elect();
    let fill = |group: &Group, id| {
        let disk = group.stage.disk(id);
        disk.set_capacity_bytes(disk.allocated_bytes());
    };
    fill(&group, first);
    let led = leaders(&mut group, 0..80);
    assert!(led.len() == 2 && led[0] == first, "{led:?}: another one leads, and goes on leading");
    // The stage fails if a node ends, also when its reserve is used up.
    let applied = |group: &Group, id| group.replica(id).unwrap().applied().index;
    let is_behind = (1..20).any(|n| {
        assert_eq!(leaders(&mut group, 80 * n..80 * (n + 1)), [led[1]]);
        applied(&group, first) < applied(&group, led[1])
    });
    assert!(is_behind, "it has room for everything");
    group.stage.disk(first).set_capacity_bytes(u64::MAX);
    group.run(20 * ELECTION_TICKS);
    assert_eq!(applied(&group, first), applied(&group, led[1]));

    // If all disks are full, each node has led once, and then the leadership stays.
    let mut group = Group::new(3, 5, options());
    group.ids().into_iter().for_each(|id| fill(&group, id));
    let led = leaders(&mut group, 0..80);
    assert!(led.len() <= 4, "{led:?}");
}

/// The snapshot that it refused kept all old versions at the leader's node, whose disk filled, too.
#[test]
fn a_follower_with_a_full_disk_keeps_no_snapshot_of_its_leader_for_long() {
    let mut group = Group::new(3, 5, options());
    let leader = group.elect();
    let full = group.others(leader)[0];
    let disk = group.stage.disk(full);
    disk.set_capacity_bytes(disk.allocated_bytes());
    let gets_snapshot = |group: &Group| {
        group.replica(leader).unwrap().raft().others().any(|other| other.gets_snapshot)
    };
    let is_begun = (0..40).any(|n| {
        assert_eq!(leaders(&mut group, 80 * n..80 * (n + 1)), [leader]);
        group.flush(leader);
        gets_snapshot(&group)
    });
    assert!(is_begun, "it has room for everything");
    let is_given_up = (0..8 * 1000).any(|_| {
        group.run(ELECTION_TICKS / 8);
        !gets_snapshot(&group)
    });
    assert!(is_given_up);
    group.stage.disk(full).set_capacity_bytes(u64::MAX);
    group.run(100 * ELECTION_TICKS);
    let applied = |id| group.replica(id).unwrap().applied().index;
    assert_eq!(applied(full), applied(leader));
}

#[test]
fn a_full_leader_hands_on_to_a_replica_that_answers() {
    let mut group = Group::new(5, 5, options());
    let first = leaders(&mut group, 0..10)[0];
    group.run(5 * ELECTION_TICKS);
    // Its log is as long as any.
    group.crash(*group.others(first).last().unwrap(), None);
    group.run(3 * ELECTION_TICKS);
    let disk = group.stage.disk(first);
    disk.set_capacity_bytes(disk.allocated_bytes());
    group.flush(first);
    assert!(group.stage.node(first).unwrap().node().engine().is_short_of_space());
    group.run(5 * ELECTION_TICKS);
    assert_ne!(group.elect(), first);
}

/// Makes commits while others take all space, until a write of a node's log finds none.
fn fill_to_the_brim(group: &mut Group, id: ReplicaId) {
    group.stage.disk(id).set_copy_on_write(true);
    let waits = (0..10).any(|nonce| {
        let disk = group.stage.disk(id);
        disk.set_capacity_bytes(disk.allocated_bytes());
        leaders(group, nonce..nonce + 1);
        group.stage.node(id).unwrap().node().engine().log_waits_for_space()
    });
    assert!(waits, "the log has space");
}

/// The node ended, and again after each start. The stage fails if one does.
#[test]
fn a_write_that_finds_no_space_waits_for_some() {
    for is_leader in [true, false] {
        let mut group = Group::new(3, 5, options());
        let first = group.elect();
        let full = if is_leader { first } else { group.others(first)[0] };
        fill_to_the_brim(&mut group, full);
        let last = *leaders(&mut group, 10..50).last().unwrap();
        let applied = |group: &Group, id| group.replica(id).unwrap().applied().index;
        assert!(applied(&group, full) < applied(&group, last), "the others go on");
        group.stage.disk(full).set_capacity_bytes(u64::MAX);
        group.run(20 * ELECTION_TICKS);
        assert_eq!(applied(&group, full), applied(&group, last));
    }
}
