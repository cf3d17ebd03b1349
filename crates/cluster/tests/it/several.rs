//! Transactions that write in several groups.

use std::assert_matches;

use base::{KeyspaceId, Timestamp};
use bytes::Bytes;
use cluster::{
    Commit, FIRST_GROUP, Isolation, Outcome, Replica, Request, Response, TxnId, VERSION,
};
use raft::ReplicaId;

use crate::stage::{ELECTION_TICKS, Group, options};

pub(crate) const SECOND: u64 = FIRST_GROUP + 1;

pub(crate) fn key(name: &str) -> Bytes {
    Bytes::from(KeyspaceId(1).encode(name.as_bytes()))
}

/// Returns three nodes with two groups: that of the keys before "m", and that of the others.
pub(crate) fn two_groups(seed: u64) -> Group {
    let mut nodes = Group::new(3, seed, options());
    let leader = nodes.elect();
    while nodes.replica(leader).map(Replica::version) != Some(VERSION) {
        nodes.step();
    }
    let split = Request::Split { group: SECOND, at: key("m") };
    assert_eq!(nodes.call(leader, &split), Some(Response::Done));
    leader_of(&mut nodes, SECOND);
    nodes
}

/// Runs until a group has a leader that serves.
pub(crate) fn leader_of(nodes: &mut Group, group: u64) -> ReplicaId {
    loop {
        let leads = |id: &ReplicaId| {
            let replica = nodes.stage.node(*id)?.node().replica(group)?;
            replica.shard().map(|_| replica.term())
        };
        let ids = nodes.ids();
        if let Some(leader) = ids.into_iter().filter(|id| leads(id).is_some()).max_by_key(leads) {
            return leader;
        }
        nodes.step();
    }
}

/// Runs until a node leads a group.
pub(crate) fn have_lead(nodes: &mut Group, group: u64, node: ReplicaId) {
    let before = leader_of(nodes, group);
    nodes.run(50);
    nodes.call_group(before, group, &Request::Transfer(node));
    while leader_of(nodes, group) != node {
        nodes.step();
    }
}

/// Returns the newest value of a key at the leader of its group, and the timestamp of its version.
fn newest(nodes: &mut Group, group: u64, name: &str) -> Option<(Timestamp, Bytes)> {
    let leader = leader_of(nodes, group);
    let replica = nodes.stage.node(leader).and_then(|node| node.node().replica(group));
    let snapshot = replica.and_then(Replica::shard).expect("it leads").snapshot();
    snapshot.get_versioned(&key(name)).unwrap()
}

/// Returns a transaction that writes "a" and "z", in both groups.
pub(crate) fn both(nodes: &mut Group, nonce: u64, value: &'static str) -> Vec<Commit> {
    let leader = nodes.elect();
    let Some(Response::Begun { read_ts }) = nodes.call(leader, &Request::Begin) else {
        panic!("it does not begin")
    };
    let part = |name| Commit {
        txn: TxnId { start: read_ts, home: 7, nonce },
        read_ts,
        anchor: Some(key("a")),
        label: None,
        after: Timestamp::ZERO,
        promised: Vec::new(),
        isolation: Isolation::Serializable,
        is_blind: false,
        is_at_once: false,
        points: vec![key(name)],
        ranges: Vec::new(),
        writes: vec![(key(name), Some(Bytes::from(value)))],
    };
    vec![part("a"), part("z")]
}

/// A commit in two rounds, and in one.
pub(crate) const ROUNDS: [fn(Vec<Commit>) -> Request; 2] =
    [Request::CommitAll, Request::CommitAtOnce];

#[test]
fn commits_are_counted_by_their_rounds() {
    let mut nodes = two_groups(8);
    let at = nodes.elect();
    for (nonce, rounds) in (1..).zip([ROUNDS[1], ROUNDS[0], ROUNDS[1]]) {
        let parts = both(&mut nodes, nonce, "1");
        assert_matches!(nodes.call(at, &rounds(parts)), Some(Response::Committed { .. }));
        nodes.run(50);
    }
    assert_eq!(nodes.stage.node(at).unwrap().node().commit_rounds(), [2, 1]);
}

/// Quiet groups gave it a timestamp just after its reads, and so put it into a snapshot that its
/// client had taken before it sent the commit.
#[test]
fn a_commit_is_later_than_what_its_client_has_seen() {
    for (rounds, names) in ROUNDS.into_iter().flat_map(|it| [(it, &["n", "z"][..]), (it, &["n"])]) {
        let mut nodes = two_groups(8);
        let leader = leader_of(&mut nodes, SECOND);
        let split = Request::Split { group: SECOND + 1, at: key("t") };
        assert_eq!(nodes.call_group(leader, SECOND, &split), Some(Response::Done));
        leader_of(&mut nodes, SECOND + 1);
        let (at, early) = (nodes.elect(), both(&mut nodes, 1, "1").remove(0));
        let mut seen = Timestamp::ZERO;
        for nonce in 2..12 {
            let first = Request::Commit(both(&mut nodes, nonce, "2").remove(0));
            let Some(Response::Committed { ts }) = nodes.call(at, &first) else { panic!() };
            seen = ts;
        }
        let part = |name: &&str| Commit {
            after: seen,
            anchor: Some(key("n")),
            points: Vec::new(),
            writes: vec![(key(name), None)],
            ..early.clone()
        };
        let committed = nodes.call(at, &rounds(names.iter().map(part).collect()));
        assert_matches!(committed, Some(Response::Committed { ts }) if ts > seen, "after {seen}");
    }
}

/// A shard with only such commits counted them, and knew no key at which to split.
#[test]
fn each_group_keeps_keys_of_some_of_its_parts() {
    let mut nodes = two_groups(8);
    let at = nodes.elect();
    for nonce in 0..40 {
        let parts = both(&mut nodes, nonce, "1");
        nodes.call(at, &Request::CommitAtOnce(parts));
        nodes.run(50);
    }
    for (group, name) in [(FIRST_GROUP, "a"), (SECOND, "z")] {
        let leader = leader_of(&mut nodes, group);
        let replica = nodes.stage.node(leader).and_then(|node| node.node().replica(group));
        let shard = replica.and_then(Replica::shard).expect("it leads");
        assert_eq!(shard.take_part_keys(), [key(name), key(name)]);
        assert!(shard.take_part_keys().is_empty());
    }
}

#[test]
fn a_first_attempt_is_answered_before_anything_is_written() {
    for (rounds, is_written) in ROUNDS.into_iter().zip([true, false]) {
        let mut nodes = two_groups(8);
        let at = nodes.elect();
        let parts = both(&mut nodes, 1, "1");
        let txn = parts[0].txn;
        let Some(Response::Committed { ts }) = nodes.call(at, &rounds(parts)) else {
            panic!("it does not commit")
        };
        assert_eq!(newest(&mut nodes, FIRST_GROUP, "a").is_some(), is_written);
        let status = Request::Status { txn, anchor: Some(key("a")), abort_if_absent: false };
        let ended = loop {
            match nodes.call(at, &status) {
                Some(Response::Busy { .. }) => nodes.step(),
                ended => break ended,
            }
        };
        assert_eq!(ended, Some(Response::Ended(Some(Outcome::Committed(ts)))));
        // What begins now reads it, so it has to wait.
        let Some(Response::Begun { read_ts }) = nodes.call(at, &Request::Begin) else {
            panic!("it does not begin")
        };
        assert!(read_ts >= ts);
        let read = nodes.call(at, &Request::Get { read_ts, key: key("a") });
        assert_eq!(read, Some(Response::Value(Some((ts, Bytes::from("1"))))));
    }
}

/// The group with the record aborts a transaction if a part is missing. A late message must not
/// make up for that, whatever has become of the group.
#[test]
fn a_part_that_was_missing_is_never_promised() {
    let mut nodes = two_groups(9);
    let mut part = |nonce| Commit { is_at_once: true, ..both(&mut nodes, nonce, "1").remove(1) };
    let (part, other) = (part(1), part(2));
    let txn = part.txn;
    let leader = leader_of(&mut nodes, SECOND);
    let ask = |nodes: &mut Group, group, request| {
        let at = leader_of(nodes, group);
        nodes.call_group(at, group, &request)
    };
    let refused = Some(Response::Ended(Some(Outcome::Aborted)));
    let confirm = |txn, name| Request::Confirm { txn, key: key(name) };
    assert_eq!(ask(&mut nodes, SECOND, confirm(txn, "z")), refused);
    assert_eq!(ask(&mut nodes, SECOND, Request::Promise(part.clone())), refused);
    nodes.crash(leader, None);
    nodes.run(4 * ELECTION_TICKS);
    assert_eq!(ask(&mut nodes, SECOND, Request::Promise(part.clone())), refused);
    nodes.start(leader);
    nodes.run(4 * ELECTION_TICKS);
    let split = Request::Split { group: SECOND + 1, at: key("t") };
    // Its leader asks for the time before it goes on.
    ask(&mut nodes, SECOND, split);
    assert_eq!(ask(&mut nodes, SECOND + 1, Request::Promise(part)), refused);
    // Others are not refused, and are confirmed.
    let promised = ask(&mut nodes, SECOND + 1, Request::Promise(other.clone()));
    assert_matches!(promised, Some(Response::Promised { .. }));
    assert_eq!(ask(&mut nodes, SECOND + 1, confirm(other.txn, "z")), promised);
    // What decides the promise with the record leaves one of another part alone.
    let decide = Request::Decide { txn: other.txn, outcome: Outcome::Aborted };
    assert_eq!(ask(&mut nodes, SECOND + 1, decide), Some(Response::Done));
    assert_eq!(ask(&mut nodes, SECOND + 1, confirm(other.txn, "z")), promised);
    // A merge may have brought another part of the transaction here.
    assert_eq!(ask(&mut nodes, SECOND + 1, confirm(other.txn, "y")), refused);
    // An attempt in two rounds promises nothing to one in one round, and is not refused.
    let mut later = both(&mut nodes, 3, "3").remove(1);
    (later.points, later.writes[0].0) = (Vec::new(), key("n"));
    let promised = ask(&mut nodes, SECOND, Request::Promise(later.clone()));
    assert_matches!(promised, Some(Response::Promised { .. }));
    assert_eq!(ask(&mut nodes, SECOND, confirm(later.txn, "n")), refused);
}

/// The groups may not have heard of the time at which the transaction began.
#[test]
fn a_blind_transaction_commits_after_everything_that_was_acknowledged() {
    let mut nodes = two_groups(11);
    let leader = nodes.elect();
    let third = Request::Split { group: SECOND + 1, at: key("t") };
    let at = leader_of(&mut nodes, SECOND);
    nodes.call_group(at, SECOND, &third);
    leader_of(&mut nodes, SECOND + 1);
    for nonce in 1..9 {
        let commit = both(&mut nodes, nonce, "1").remove(0);
        assert!(nodes.call(leader, &Request::Commit(commit)).is_some());
    }
    let mut parts = both(&mut nodes, 9, "2");
    for (part, name) in parts.iter_mut().zip(["n", "z"]) {
        (part.is_blind, part.points, part.anchor) = (true, Vec::new(), Some(key("n")));
        part.writes[0].0 = key(name);
    }
    let start = parts[0].txn.start;
    let committed = nodes.call(leader, &Request::CommitAtOnce(parts.clone()));
    assert_matches!(committed, Some(Response::Committed { ts }) if ts > start);
    assert_eq!(nodes.call(leader, &Request::CommitAll(parts)), committed);
}

#[test]
fn a_transaction_has_one_timestamp_in_all_groups() {
    let mut nodes = two_groups(3);
    for (nonce, at) in nodes.ids().into_iter().enumerate() {
        let parts = both(&mut nodes, nonce as u64, "1");
        let first = ROUNDS[nonce % 2](parts.clone());
        let Some(Response::Committed { ts }) = nodes.call(at, &first) else {
            panic!("it does not commit")
        };
        // The same once more, after everything has ended, and while another one goes on.
        nodes.run(50);
        let again = nodes.call(at, &Request::CommitAll(parts));
        assert_eq!(again, Some(Response::Committed { ts }));
        nodes.run(50);
        for (group, name) in [(FIRST_GROUP, "a"), (SECOND, "z")] {
            assert_eq!(newest(&mut nodes, group, name), Some((ts, Bytes::from("1"))));
        }
    }
}

#[test]
fn a_group_may_be_far_behind_the_promises_of_others() {
    let mut nodes = two_groups(6);
    let leader = nodes.elect();
    let commit = both(&mut nodes, 1, "1").remove(0);
    let after = Timestamp::from_parts(commit.read_ts.wall_ms() + 600_000, 0);
    let commit = Commit { after, promised: vec![key("z")], ..commit };
    let committed = nodes.call(leader, &Request::Commit(commit));
    assert_eq!(committed, Some(Response::Committed { ts: after.next() }));
}

/// A transaction that has read nothing is not checked again, and is promised again when it arrives
/// late. It must not hide what was written since.
#[test]
fn a_repeated_blind_write_changes_nothing() {
    let mut nodes = two_groups(7);
    let leader = nodes.elect();
    let mut blind = both(&mut nodes, 1, "old");
    for part in &mut blind {
        (part.is_blind, part.points) = (true, Vec::new());
    }
    let committed = nodes.call(leader, &Request::CommitAll(blind.clone()));
    nodes.run(50);
    let newer = both(&mut nodes, 2, "new");
    let newer = nodes.call(leader, &Request::CommitAll(newer));
    assert_matches!(newer, Some(Response::Committed { .. }));
    nodes.run(50);
    nodes.ids().into_iter().for_each(|id| nodes.flush(id));
    assert_eq!(nodes.call(leader, &Request::CommitAll(blind)), committed);
    nodes.run(400);
    for (group, name) in [(FIRST_GROUP, "a"), (SECOND, "z")] {
        assert_eq!(newest(&mut nodes, group, name).map(|(_, value)| value), Some("new".into()));
    }
}

/// Found by seeds 6051863 and 6065527 of the worlds: nothing tells the group of a late promise how
/// the transaction has ended, and each such promise lasted longer than the one before.
#[test]
fn a_repeated_commit_holds_no_key_for_long() {
    let mut nodes = two_groups(7);
    let (leader, second) = (nodes.elect(), leader_of(&mut nodes, SECOND));
    let parts = blind(&mut nodes, "1");
    let committed = nodes.call(leader, &Request::CommitAtOnce(parts.clone()));
    assert_matches!(committed, Some(Response::Committed { .. }));
    for _ in 0..8 {
        nodes.run(ELECTION_TICKS / 4);
        let replica = nodes.stage.node(second).and_then(|node| node.node().replica(SECOND));
        assert!(!replica.and_then(Replica::shard).expect("it leads").has_promises());
        assert_eq!(nodes.call(leader, &Request::CommitAll(parts.clone())), committed);
    }
}

/// With one promise at a time, each late one made the group wait longer, for good.
#[test]
fn a_group_waits_less_for_promises_once_they_end_in_time_again() {
    let mut nodes = two_groups(7);
    let (leader, second) = (nodes.elect(), leader_of(&mut nodes, SECOND));
    let left_for = |nodes: &mut Group, nonce| {
        let part = both(nodes, nonce, "1").remove(1);
        nodes.call_group(second, SECOND, &Request::Promise(part));
        let is_open = |nodes: &Group| {
            let replica = nodes.stage.node(second).and_then(|node| node.node().replica(SECOND));
            replica.and_then(Replica::shard).expect("it leads").has_promises()
        };
        let mut ticks = 0;
        while is_open(nodes) {
            nodes.run(10);
            ticks += 10;
        }
        ticks
    };
    let late = [1, 2, 3].map(|nonce| left_for(&mut nodes, nonce));
    assert!(late[2] > 4 * late[0], "{late:?}");
    for nonce in 10..60 {
        let parts = both(&mut nodes, nonce, "1");
        nodes.call(leader, &Request::CommitAtOnce(parts));
        nodes.run(50);
    }
    assert!(left_for(&mut nodes, 4) < 2 * late[0]);
}

/// Returns a transaction that writes "a" and "z", and has read nothing.
fn blind(nodes: &mut Group, value: &'static str) -> Vec<Commit> {
    let parts = both(nodes, 1, value).into_iter();
    parts.map(|part| Commit { is_blind: true, points: Vec::new(), ..part }).collect()
}

/// A program may run a transaction again under its name, and write other keys then.
#[test]
fn no_part_of_an_attempt_takes_place_if_another_one_has_committed() {
    for (rounds, is_promised_before) in [(ROUNDS[0], false), (ROUNDS[1], false), (ROUNDS[0], true)]
    {
        let mut nodes = two_groups(7);
        let (leader, second) = (nodes.elect(), leader_of(&mut nodes, SECOND));
        let parts = blind(&mut nodes, "1");
        if is_promised_before {
            let promised = nodes.call_group(second, SECOND, &Request::Promise(parts[1].clone()));
            assert_matches!(promised, Some(Response::Promised { .. }));
        }
        let committed = nodes.call(leader, &Request::Commit(parts[0].clone()));
        assert_matches!(committed, Some(Response::Committed { .. }));
        assert_eq!(nodes.call(leader, &rounds(parts)), committed);
        nodes.run(10 * ELECTION_TICKS);
        assert_eq!(newest(&mut nodes, SECOND, "z"), None);
        let next = both(&mut nodes, 2, "2");
        let next = nodes.call(leader, &rounds(next));
        assert_matches!(next, Some(Response::Committed { .. }));
    }
}

/// The part with "n" has ended, and a merge has brought the promise of another attempt to its
/// group. Then the request that has ended it comes again.
#[test]
fn the_end_of_one_part_commits_no_other() {
    for is_apart in [false, true] {
        let mut nodes = two_groups(7);
        let leader = nodes.elect();
        let to = if is_apart { nodes.others(leader)[0] } else { leader };
        let second = leader_of(&mut nodes, SECOND);
        nodes.call_group(second, SECOND, &Request::Transfer(to));
        nodes.run(2 * ELECTION_TICKS);
        assert_eq!(leader_of(&mut nodes, SECOND), to);
        let parts = blind(&mut nodes, "1");
        let promised = nodes.call_group(to, SECOND, &Request::Promise(parts[1].clone()));
        let Some(Response::Promised { since }) = promised else { panic!("{promised:?}") };
        let commit = Commit { after: since, promised: vec![key("n")], ..parts[0].clone() };
        let committed = nodes.call(leader, &Request::Commit(commit));
        assert_matches!(committed, Some(Response::Committed { .. }));
        nodes.run(10 * ELECTION_TICKS);
        assert_eq!(newest(&mut nodes, SECOND, "z"), None);
        let next = both(&mut nodes, 2, "2");
        let next = nodes.call(leader, &Request::CommitAll(next));
        assert_matches!(next, Some(Response::Committed { .. }));
    }
}

#[test]
fn no_attempt_commits_with_the_values_of_another_one() {
    let mut nodes = two_groups(7);
    let (leader, second) = (nodes.elect(), leader_of(&mut nodes, SECOND));
    let parts = blind(&mut nodes, "second");
    let first = Commit { writes: vec![(key("z"), Some("first".into()))], ..parts[1].clone() };
    nodes.call_group(second, SECOND, &Request::Promise(first));
    let answer = nodes.call(leader, &Request::CommitAll(parts));
    assert!(!matches!(answer, Some(Response::Committed { .. })), "{answer:?}");
    nodes.run(10 * ELECTION_TICKS);
    assert_eq!(newest(&mut nodes, SECOND, "z"), None);
}

/// Nothing could end its promise before that time.
#[test]
fn a_name_from_the_future_blocks_no_key() {
    for (rounds, is_blind) in ROUNDS.into_iter().flat_map(|it| [(it, true), (it, false)]) {
        let mut nodes = two_groups(7);
        let leader = nodes.elect();
        let mut parts = if is_blind { blind(&mut nodes, "1") } else { both(&mut nodes, 1, "1") };
        let start = Timestamp::from_parts(parts[0].txn.start.wall_ms() + 3_600_000, 0);
        parts.iter_mut().for_each(|part| part.txn.start = start);
        let refused = nodes.call(leader, &rounds(parts));
        assert_matches!(refused, Some(Response::Refused(_)));
        let next = both(&mut nodes, 2, "2");
        let next = nodes.call(leader, &rounds(next));
        assert_matches!(next, Some(Response::Committed { .. }));
    }
}

#[test]
fn a_conflict_in_one_group_keeps_all_others_from_committing() {
    let mut nodes = two_groups(4);
    let leader = nodes.elect();
    let (lost, won) = (both(&mut nodes, 1, "lost"), both(&mut nodes, 2, "won"));
    let committed = nodes.call(leader, &Request::CommitAll(won));
    assert_matches!(committed, Some(Response::Committed { .. }));
    let refused = nodes.call(leader, &Request::CommitAll(lost.clone()));
    assert_matches!(refused, Some(Response::Conflict { .. }));
    let again = nodes.call(leader, &Request::CommitAll(lost));
    assert!(!matches!(again, Some(Response::Committed { .. })), "{again:?}");
    nodes.run(50);
    for (group, name) in [(FIRST_GROUP, "a"), (SECOND, "z")] {
        assert_eq!(newest(&mut nodes, group, name).map(|(_, value)| value), Some("won".into()));
    }
}

/// Whichever node stops, and whenever: the transaction takes place in both groups or in none, the
/// record says which, and its keys are free again.
#[test]
fn a_transaction_ends_without_those_who_have_driven_it() {
    let mut outcomes = [0, 0];
    for (steps, rounds) in (0..14).flat_map(|steps| ROUNDS.map(|rounds| (steps, rounds))) {
        let mut nodes = two_groups(5);
        let first = nodes.elect();
        // Once the node that drives the transaction leads nothing, once the group with the record.
        let second = leader_of(&mut nodes, SECOND);
        let others = nodes.ids().into_iter().find(|id| *id != first && *id != second);
        let driver = if steps % 2 == 0 { others.unwrap() } else { first };
        let parts = both(&mut nodes, 1, "1");
        let txn = parts[0].txn;
        nodes.ask(driver, &rounds(parts));
        for _ in 0..steps * 3 {
            nodes.step();
        }
        nodes.crash(driver, None);
        nodes.run(400);
        let status = Request::Status { txn, anchor: Some(key("a")), abort_if_absent: true };
        let leader = nodes.elect();
        let ended = nodes.call(leader, &status);
        nodes.run(400);
        let [a, z] = [(FIRST_GROUP, "a"), (SECOND, "z")]
            .map(|(group, name)| newest(&mut nodes, group, name).map(|(ts, _)| ts));
        match ended {
            Some(Response::Ended(Some(Outcome::Committed(ts)))) => {
                assert_eq!([a, z], [Some(ts); 2], "after {steps} steps");
                outcomes[0] += 1;
            }
            Some(Response::Ended(Some(Outcome::Aborted))) => {
                assert_eq!([a, z], [None; 2], "after {steps} steps");
                outcomes[1] += 1;
            }
            other => panic!("after {steps} steps: {other:?}"),
        }
        let next = both(&mut nodes, 2, "2");
        let at = nodes.elect();
        let next = nodes.call(at, &Request::CommitAll(next));
        assert!(matches!(next, Some(Response::Committed { .. })), "after {steps} steps: {next:?}");
    }
    assert!(outcomes.iter().all(|count| *count > 1), "all end the same way: {outcomes:?}");
}

/// The node that asks may not know of the last split yet. "It begins there already" would be wrong.
#[test]
fn a_key_that_has_moved_is_no_reason_to_refuse_a_split() {
    let mut nodes = two_groups(10);
    let leader = nodes.elect();
    let mut split = |at| nodes.call(leader, &Request::Split { group: SECOND + 1, at: key(at) });
    assert_eq!(split("t"), Some(Response::NotLeader { hint: None }));
    assert_eq!(split("h"), Some(Response::Done));
}

#[test]
fn a_split_that_is_asked_for_again_is_done() {
    let mut nodes = two_groups(10);
    let leader = leader_of(&mut nodes, SECOND);
    let mut split =
        |group| nodes.call_group(leader, SECOND, &Request::Split { group, at: key("m") });
    assert_eq!(split(SECOND), Some(Response::Done));
    assert_eq!(split(SECOND + 1), Some(Response::Refused(cluster::Refusal::OtherGroup)));
}

/// Found by seed 7211 of the worlds: a later transaction could get an earlier timestamp.
#[test]
fn a_split_shows_no_commit_that_is_ahead_of_the_time() {
    let (mut nodes, first, second) = (0..50)
        .find_map(|seed| {
            let mut nodes = two_groups(seed);
            // It leads both groups. The others elect new leaders, perhaps different ones.
            let leader = nodes.elect();
            nodes.isolate(leader);
            nodes.run(4 * ELECTION_TICKS);
            nodes.stage.join();
            nodes.run(2 * ELECTION_TICKS);
            let (first, second) = (nodes.elect(), leader_of(&mut nodes, SECOND));
            (first != second).then_some((nodes, first, second))
        })
        .expect("some seed has two leaders");
    let mut commit = both(&mut nodes, 1, "1").remove(1);
    commit.anchor = Some(key("z"));
    for (one, other) in [(first, second), (second, first)] {
        nodes.stage.cut(one, other);
    }
    // The second group applies it, but cannot tell the leader of the first one that time passes.
    ask_second(&mut nodes, second, Request::Commit(commit));
    ask_second(&mut nodes, second, Request::Split { group: SECOND + 1, at: key("t") });
    let replica = |nodes: &Group| {
        let replica = nodes.stage.node(second)?.node().replica(SECOND)?;
        Some((replica.keys().end == Some(key("t")), replica.shard().is_some()))
    };
    assert_eq!(replica(&nodes), Some((true, false)), "it is split, and shows nothing");
    nodes.stage.join();
    nodes.run(ELECTION_TICKS);
    assert_eq!(replica(&nodes), Some((true, true)), "it knows the time again");
}

/// Sends a request to the second group, and waits less than an election timeout.
fn ask_second(nodes: &mut Group, at: ReplicaId, request: Request) {
    let bytes = [&[0], &cluster::codec::encode_request(&request)[..]].concat();
    nodes.stage.ask_group(at, 1, u64::MAX, Bytes::from(bytes));
    nodes.run(ELECTION_TICKS / 4);
}
