//! Groups that have lost most of their replicas for good, and go on with those that are left.

use std::assert_matches;

use base::{KeyspaceId, Timestamp};
use bytes::Bytes;
use cluster::recovery::{Fate, Plan};
use cluster::{Commit, FIRST_GROUP, Node, Refusal, Replica, Request, Response, replica_on};
use env::SeededRandom;
use raft::{ReplicaId, Ticks};

use crate::nodes::{Nodes, SECOND, WALL_MS, five, key};

#[test]
fn groups_go_on_with_the_newest_of_the_replicas_that_are_left() {
    let mut nodes = five();
    // Node 2 has the last commits, and node 1 has not.
    nodes.lose(3);
    let late = nodes.up.remove(&1).unwrap();
    let newest = nodes.put(FIRST_GROUP, "b", "2").max(nodes.put(SECOND, "y", "2"));
    nodes.run(100);
    [4, 5].into_iter().for_each(|id| nodes.lose(id));
    // Long enough for node 2 to stop leading, or it would send them.
    nodes.run(1000);
    nodes.up.insert(1, late);
    nodes.run(1000);
    assert!(nodes.up.values().all(|node| node.replica(SECOND).unwrap().shard().is_none()));

    let plan = nodes.plan(&[3, 4, 5], WALL_MS);
    let fates = plan.decide();
    assert!(fates.iter().all(|it| it.forced().is_some_and(|it| it.node.0 == 2)), "{fates:?}");
    nodes.apply(&plan);
    for (group, name, value) in
        [(FIRST_GROUP, "a", "1"), (FIRST_GROUP, "b", "2"), (SECOND, "z", "1"), (SECOND, "y", "2")]
    {
        assert_eq!(nodes.get(group, name), Some(Bytes::from(value)));
    }
    let next = nodes.put(SECOND, "z", "3").min(nodes.put(FIRST_GROUP, "a", "3"));
    assert!(next > newest && next > Timestamp::from_parts(WALL_MS, 0), "time goes on");
    nodes.run(500);
    nodes.compare();
    // Keyspace 1 has no name here, and its number must not be given to a new one.
    let leader = nodes.leader(FIRST_GROUP);
    let names = nodes.up[&leader].replica(FIRST_GROUP).and_then(Replica::shard).unwrap();
    let name = names.snapshot().get(&KeyspaceId::CATALOGUE.encode(b"lost-1")).unwrap();
    assert_eq!(name.as_deref(), Some(&[0, 0, 0, 1][..]));
    // Repeating it changes nothing, not even the term.
    let term = nodes.up[&2].replica(FIRST_GROUP).unwrap().term();
    nodes.apply(&plan);
    assert_eq!(nodes.up[&2].replica(FIRST_GROUP).unwrap().term(), term);

    // Node 21 is the next one. Three have the data again, and any one of them can be lost.
    let number = nodes.up[&2].replica(FIRST_GROUP).unwrap().config().highest_id.0 + 1;
    assert_eq!(number, 21);
    nodes.start(number, &[2]);
    for group in [FIRST_GROUP, SECOND] {
        let change = |voters: &[u64], learners: &[u64]| {
            let ids = |ids: &[u64]| ids.iter().map(|id| ReplicaId(*id)).collect();
            Request::Change { voters: ids(voters), learners: ids(learners) }
        };
        assert_eq!(nodes.ask(group, change(&[2], &[1, number])), Response::Done);
        nodes.run(1000);
        assert_eq!(nodes.ask(group, change(&[1, 2, number], &[])), Response::Done);
        nodes.run(1000);
        let config = nodes.up[&2].replica(group).unwrap().config();
        assert!(config.voters.len() == 3 && replica_on(ReplicaId(number), config).is_some());
    }
    nodes.compare();
    nodes.lose(2);
    assert_eq!(nodes.get(SECOND, "z"), Some(Bytes::from("3")));
    nodes.put(SECOND, "z", "4");
}

/// It answered reads with no rows, and a plan let the cluster go on empty.
#[test]
fn a_node_that_waits_for_its_first_snapshot_has_no_copy() {
    let mut nodes = five();
    (1..=5).for_each(|id| nodes.lose(id));
    nodes.start(6, &[1, 2, 3]);
    let all = [base::key::all_data()];
    let node = nodes.up.get_mut(&6).unwrap();
    assert!(node.copy_at((FIRST_GROUP, 1), &all, Timestamp::ZERO).is_none());
    for plan in [nodes.plan(&[1, 2, 3], WALL_MS), nodes.replacing(&[1, 2, 3])] {
        let fates: Vec<_> = plan.decide().into_iter().map(|group| group.fate).collect();
        assert_eq!(fates, [Fate::Lost], "{}", plan.explain());
        assert!(!plan.has_work() && plan.explain().contains("backup"), "{}", plan.explain());
    }
}

/// Without its users, such a node let anyone make and apply a plan.
#[test]
fn a_node_that_starts_without_a_majority_has_the_accounts_that_it_had() {
    let mut nodes = five();
    let row = Bytes::from(KeyspaceId::CATALOGUE.encode(&[base::key::ACCOUNTS, b"ada"].concat()));
    let mut commit = nodes.writing(FIRST_GROUP, "a", "2");
    commit.writes.insert(0, (row, Some("admin".into())));
    assert_matches!(nodes.ask(FIRST_GROUP, Request::Commit(commit)), Response::Committed { .. });
    nodes.run(100);
    for id in 1..=5 {
        let applied = nodes.up[&id].replica(FIRST_GROUP).unwrap().applied();
        nodes.crash(id);
        assert_eq!(nodes.up[&id].replica(FIRST_GROUP).unwrap().applied(), applied, "node {id}");
    }
}

/// Returns true if the leader of a group refuses to tell the changes after a timestamp.
fn ends_watch(nodes: &mut Nodes, group: u64, after: Timestamp) -> bool {
    // It has the leader reach that time.
    nodes.ask(group, Request::Begin);
    let leader = nodes.leader(group);
    let shard = nodes.up[&leader].replica(group).and_then(Replica::shard).unwrap();
    let keys = shard.log().keys().cloned().unwrap_or_else(base::key::all_data);
    match shard.watch(keys, Some(after)) {
        Ok(_) => false,
        Err(transaction::Error::TooOld { .. }) => true,
        Err(error) => panic!("{error}"),
    }
}

/// A watch went on without the lost commit, and a transaction that had read it committed.
#[test]
fn those_that_may_have_seen_a_lost_commit_do_not_go_on() {
    for (group, name) in [(FIRST_GROUP, "b"), (SECOND, "y")] {
        let mut nodes = five();
        let kept = nodes.put(group, name, "kept");
        let early = Commit { read_ts: kept, ..nodes.writing(group, name, "early") };
        nodes.run(100);
        let left = nodes.up.remove(&1).unwrap();
        let lost = nodes.put(group, name, "lost");
        let late = Commit { points: vec![key(name)], ..nodes.writing(group, name, "late") };
        (2..=5).for_each(|id| nodes.lose(id));
        nodes.wire.clear();
        nodes.up.insert(1, left);
        // Its clock has passed what the others have issued.
        nodes.up.get_mut(&1).unwrap().set_wall_clock(WALL_MS + 60_000);
        nodes.run(1000);
        let plan = nodes.plan(&[2, 3, 4, 5], WALL_MS);
        nodes.apply(&plan);
        nodes.run(1000);
        nodes.crash(1);

        assert!(ends_watch(&mut nodes, group, lost) && !ends_watch(&mut nodes, group, kept));
        let refused = nodes.ask(group, Request::Commit(late.clone()));
        assert_matches!(refused, Response::Refused(Refusal::TooOld { .. }));
        // Nor with new reads, as a batch is repeated: other groups may have its first writes.
        let again = Commit { txn: late.txn, ..nodes.writing(group, name, "late") };
        let refused = nodes.ask(group, Request::Commit(again.clone()));
        assert_matches!(refused, Response::Refused(Refusal::TooOld { .. }));
        // A client is not told that it was aborted: other groups may have parts of it.
        let shard = nodes.up[&1].replica(group).and_then(Replica::shard).unwrap();
        let settled = shard.give_up(&late.txn, late.anchor.as_deref(), WALL_MS);
        assert_matches!(settled, Err(transaction::Error::TooOld { .. }));
        // Groups that wait for it are, and the past stays.
        let status = Request::Status { txn: late.txn, anchor: late.anchor, abort_if_absent: true };
        assert_eq!(nodes.ask(group, status), Response::Ended(Some(cluster::Outcome::Aborted)));
        let refused = nodes.ask(group, Request::Commit(again));
        assert_matches!(refused, Response::Refused(Refusal::TooOld { .. }), "also with a record");
        let past = nodes.ask(group, Request::Get { read_ts: lost, key: key(name) });
        assert_eq!(past, Response::Value(Some((kept, "kept".into()))));
        let committed = nodes.ask(group, Request::Commit(early));
        assert_matches!(committed, Response::Committed { .. });
        let next = nodes.put(group, name, "next");
        assert!(!ends_watch(&mut nodes, group, next));
    }
}

/// The survivor had a higher ceiling in its log, and took the applied one for the last.
#[test]
fn the_gap_reaches_up_to_a_ceiling_that_the_survivor_has_not_applied() {
    let mut nodes = five();
    let leader = nodes.leader(FIRST_GROUP);
    let left = leader % 5 + 1;
    let last = |nodes: &Nodes| nodes.up[&left].replica(FIRST_GROUP).unwrap().raft().last();
    let before = last(&nodes);
    nodes.up.get_mut(&leader).unwrap().set_wall_clock(WALL_MS + 60_000);
    while last(&nodes) == before {
        nodes.run(5);
    }
    let survivor = nodes.up.remove(&left).unwrap();
    nodes.run(100);
    let lost = nodes.put(FIRST_GROUP, "b", "lost");
    let others: Vec<u64> = nodes.up.keys().copied().collect();
    others.iter().for_each(|id| nodes.lose(*id));
    nodes.wire.clear();
    nodes.up.insert(left, survivor);
    nodes.run(1000);
    let plan = nodes.plan(&others, WALL_MS);
    nodes.apply(&plan);
    nodes.run(1000);
    assert!(ends_watch(&mut nodes, FIRST_GROUP, lost));
}

#[test]
fn a_gap_goes_along_with_its_keys_and_leaves_a_whole_group_alone() {
    let mut nodes = five();
    nodes.move_to(FIRST_GROUP, &[1]);
    nodes.put(SECOND, "y", "2");
    let unsure = nodes.put(FIRST_GROUP, "b", "2");
    nodes.run(100);
    (2..=5).for_each(|id| nodes.lose(id));
    nodes.run(1000);
    let plan = nodes.plan(&[2, 3, 4, 5], WALL_MS);
    nodes.apply(&plan);
    assert!(ends_watch(&mut nodes, SECOND, unsure) && !ends_watch(&mut nodes, FIRST_GROUP, unsure));
    // The time of the whole group has passed the gap.
    let Response::Begun { read_ts } = nodes.ask(FIRST_GROUP, Request::Begin) else { panic!() };
    assert!(!ends_watch(&mut nodes, SECOND, read_ts));

    let split = Request::Split { group: SECOND + 1, at: key("t") };
    assert_eq!(nodes.ask(SECOND, split), Response::Done);
    assert!(ends_watch(&mut nodes, SECOND + 1, unsure));
    nodes.ask(SECOND, Request::Merge { at: key("m") });
    nodes.run(1000);
    assert!(nodes.up[&1].replica(SECOND).is_none() && ends_watch(&mut nodes, FIRST_GROUP, unsure));
}

#[test]
fn a_split_that_no_survivor_has_applied_needs_a_second_plan() {
    let mut nodes = five();
    let before = nodes.put(SECOND, "y", "2");
    nodes.run(100);
    let last = |node: &Node| node.replica(SECOND).unwrap().raft().last();
    let (known, new) = (last(&nodes.up[&1]), SECOND + 1);
    let split = Request::Split { group: new, at: key("t") };
    let left = nodes.lose_others(SECOND, split, |node| last(node) > known);
    let plan = nodes.plan(&[], WALL_MS);
    assert!(plan.explain().contains("may need a second plan"), "{}", plan.explain());
    assert!(plan.survivors[0].copies[&SECOND].complete_until >= before);
    nodes.apply(&plan);
    nodes.run(1000);
    let next = nodes.plan(&[], WALL_MS + 1);
    assert_eq!(plan.waits_for(&next.survivors), None);
    assert_eq!(plan.leaves_over(next.survivors.clone()), Some(new));
    nodes.apply(&next);
    assert_eq!((nodes.get(new, "y"), nodes.leader(new)), (Some("2".into()), left));
    assert_eq!(next.leaves_over(nodes.plan(&[], WALL_MS).survivors), None);
}

/// Has the leader of the second group fail when only its own log has a split or a merge. Returns it
/// and the other nodes.
fn fail_before_sending(nodes: &mut Nodes, group: u64, request: Request) -> (u64, [u64; 4]) {
    let old = nodes.leader(SECOND);
    assert_eq!(nodes.leader(group), old);
    nodes.step(old, cluster::Input::Request { group, id: 0, request });
    let has_it = |nodes: &mut Nodes| {
        let survey = nodes.up.get_mut(&old).unwrap().survey(Ticks(nodes.now), 0, Vec::new());
        survey.copies[&SECOND].reshaping.is_some()
    };
    while !has_it(nodes) {
        nodes.run(5);
    }
    nodes.up.remove(&old);
    nodes.wire.retain(|(_, from, ..)| from.0 != old);
    nodes.run(3000);
    (old, Vec::from_iter(nodes.up.keys().copied()).try_into().unwrap())
}

/// The forced log made a second group for the keys, which had their old rows.
#[test]
fn a_split_that_never_took_place_is_not_made_by_a_plan() {
    for at in ["p", "t", "w"] {
        let mut nodes = five();
        let (never, real) = (9, 10);
        let split = Request::Split { group: never, at: key("t") };
        let (old, [a, b, c, d]) = fail_before_sending(&mut nodes, SECOND, split);
        assert_eq!(nodes.ask(SECOND, Request::Split { group: real, at: key(at) }), Response::Done);
        nodes.put(FIRST_GROUP, "a", "2");
        nodes.put(real, "z", "2");
        nodes.move_to(SECOND, &[a, b]);
        nodes.move_to(real, &[c, d]);
        [a, b].into_iter().for_each(|id| nodes.lose(id));
        nodes.start(old, &[]);
        nodes.run(1000);

        let plan = nodes.replacing(&[a, b]);
        assert_eq!(plan.decide()[1].fate, Fate::Outdated { by: real }, "{}", plan.explain());
        assert_eq!(plan.with_older_copies(), [ReplicaId(old)]);
        nodes.apply(&plan);
        nodes.run(1000);
        assert_eq!(plan.waits_for(&nodes.plan(&[], WALL_MS).survivors), None);
        assert!(nodes.up[&old].replica(never).is_none());
        assert_eq!(nodes.get(real, "z"), Some("2".into()));
    }
}

/// The forced log absorbed an old copy of the next group, whose newer copies were erased.
#[test]
fn a_merge_that_never_took_place_is_not_made_by_a_plan() {
    for (has_commit, is_whole) in [(true, true), (true, false), (false, true)] {
        let mut nodes = five();
        let third = SECOND + 1;
        nodes.put(SECOND, "n", "1");
        assert_eq!(
            nodes.ask(SECOND, Request::Split { group: third, at: key("t") }),
            Response::Done
        );
        nodes.run(500);
        let merge = Request::Merge { at: key("t") };
        let (old, [a, b, c, d]) = fail_before_sending(&mut nodes, third, merge);
        if has_commit {
            nodes.put(FIRST_GROUP, "a", "2");
            nodes.put(third, "z", "2");
        }
        nodes.move_to(SECOND, &[a, b]);
        nodes.move_to(third, &if is_whole { vec![c, d] } else { vec![a, b, c] });
        [a, b].into_iter().for_each(|id| nodes.lose(id));
        nodes.start(old, &[]);
        nodes.run(1000);

        let plan = nodes.plan(&[a, b], WALL_MS);
        assert!(plan.explain().contains("a merge that never took place"), "{}", plan.explain());
        nodes.apply(&plan);
        nodes.run(1000);
        assert_eq!(plan.waits_for(&nodes.plan(&[], WALL_MS).survivors), None);
        nodes.crash(old);
        nodes.apply(&plan);
        assert_eq!(nodes.get(third, "z"), Some(if has_commit { "2" } else { "1" }.into()));
        assert_eq!(nodes.get(SECOND, "n"), Some("1".into()));
        assert_eq!(nodes.up[&old].replica(SECOND).unwrap().keys().end, Some(key("t")));
        nodes.put(SECOND, "n", "2");
        nodes.compare();
    }
}

#[test]
fn a_merge_that_nothing_contradicts_is_made_by_a_plan() {
    let mut nodes = five();
    let third = SECOND + 1;
    assert_eq!(nodes.ask(SECOND, Request::Split { group: third, at: key("t") }), Response::Done);
    nodes.run(500);
    let (old, others) = fail_before_sending(&mut nodes, third, Request::Merge { at: key("t") });
    others.into_iter().for_each(|id| nodes.lose(id));
    nodes.start(old, &[]);
    nodes.run(1000);
    let plan = nodes.plan(&others, WALL_MS);
    nodes.apply(&plan);
    assert_eq!(nodes.get(SECOND, "z"), Some("1".into()));
}

/// Damages a block of each table of a node, with nothing in its caches.
fn damage(nodes: &mut Nodes, id: u64) {
    nodes.up.get_mut(&id).unwrap().flush(&mut Vec::new()).unwrap();
    nodes.crash(id);
    nodes.run(1000);
    let disk = &nodes.disks[&id];
    let mut tables = disk.files();
    tables.retain(|(path, _)| path.starts_with("db/tables"));
    tables.iter().for_each(|(path, bytes)| disk.flip_bit(path, bytes / 4, 0).unwrap());
}

/// The only node that was left could take no part.
#[test]
fn a_node_with_damaged_tables_is_surveyed() {
    let mut nodes = five();
    let mut commit = nodes.writing(SECOND, "y", "2");
    let row = |id| (KeyspaceId(id).encode(b"a").into(), Some(vec![7; 300].into()));
    commit.writes.extend((2..100).map(row));
    assert_matches!(nodes.ask(SECOND, Request::Commit(commit)), Response::Committed { .. });
    nodes.run(100);
    (2..=5).for_each(|id| nodes.lose(id));
    nodes.run(1000);
    damage(&mut nodes, 1);
    let plan = nodes.plan(&[2, 3, 4, 5], WALL_MS);
    let found = &plan.survivors[0].keyspaces;
    assert!((50..99).contains(&found.len()) && found.last() == Some(&99), "{found:?}");
    nodes.apply(&plan);
    assert_eq!(nodes.get(SECOND, "y"), Some("2".into()));
}

/// It failed after the lost nodes were given up, and so did each later plan.
#[test]
fn a_group_is_forced_although_its_names_cannot_be_read() {
    let mut nodes = five();
    let mut commit = nodes.writing(FIRST_GROUP, "a", "2");
    let name = |id| {
        (
            KeyspaceId::CATALOGUE.encode(format!("k{id:04}").as_bytes()).into(),
            Some(KeyspaceId(id).entry().into()),
        )
    };
    commit.writes.splice(..0, (1..1000).map(name));
    assert_matches!(nodes.ask(FIRST_GROUP, Request::Commit(commit)), Response::Committed { .. });
    nodes.run(100);
    (2..=5).for_each(|id| nodes.lose(id));
    nodes.run(1000);
    damage(&mut nodes, 1);
    let plan = nodes.plan(&[2, 3, 4, 5], WALL_MS);
    assert!(plan.survivors[0].names.is_empty());
    nodes.apply(&plan);
    assert_eq!(nodes.get(SECOND, "z"), Some("1".into()));
}

/// The next new keyspace got its number, and began with its rows.
#[test]
fn a_keyspace_gets_a_name_if_its_first_rows_are_only_in_a_log() {
    let mut nodes = five();
    let mut commit = nodes.writing(SECOND, "y", "2");
    commit.writes.push((KeyspaceId(7).encode(b"a").into(), Some("1".into())));
    let last = |node: &Node| node.replica(SECOND).unwrap().raft().last();
    let known = last(&nodes.up[&1]);
    nodes.lose_others(SECOND, Request::Commit(commit), |node| last(node) > known);
    let plan = nodes.plan(&[], WALL_MS);
    nodes.apply(&plan);
    let leader = nodes.leader(FIRST_GROUP);
    let names = nodes.up[&leader].replica(FIRST_GROUP).and_then(Replica::shard).unwrap();
    assert!(names.snapshot().get(&KeyspaceId::CATALOGUE.encode(b"lost-7")).unwrap().is_some());
}

#[test]
fn a_plan_is_carried_out_although_one_of_its_groups_is_absorbed_then() {
    let mut nodes = five();
    let last = |node: &Node| node.replica(SECOND).unwrap().raft().last();
    let known = last(&nodes.up[&1]);
    let merge = Request::Merge { at: key("m") };
    let left = nodes.lose_others(SECOND, merge, |node| last(node) > known);
    let plan = nodes.plan(&[], WALL_MS);
    nodes.apply(&plan);
    nodes.run(2000);
    assert!(nodes.up[&left].replica(SECOND).is_none());
    nodes.apply(&plan);
    assert_eq!(plan.waits_for(&nodes.plan(&[], WALL_MS).survivors), None);
    assert_eq!(nodes.get(FIRST_GROUP, "z"), Some("1".into()));
}

#[test]
fn a_promise_ends_although_the_group_with_its_record_is_lost() {
    let mut nodes = five();
    nodes.move_to(SECOND, &[4, 5]);
    let part = Commit { anchor: Some(key("z")), ..nodes.writing(FIRST_GROUP, "a", "2") };
    [4, 5].into_iter().for_each(|id| nodes.lose(id));
    nodes.run(1000);
    let Response::Promised { since } = nodes.ask(FIRST_GROUP, Request::Promise(part)) else {
        panic!("it is not promised")
    };
    let later = nodes.put(FIRST_GROUP, "b", "2");
    nodes.run(3000);
    let plan = nodes.plan(&[4, 5], WALL_MS);
    let first = |plan: &Plan| plan.survivors[0].copies[&FIRST_GROUP].clone();
    assert_eq!((first(&plan).unfinished, first(&plan).complete_until), (1, since.prev()));
    assert!(plan.has_work() && since < later, "{}", plan.explain());
    nodes.apply(&plan);
    nodes.run(1000);
    assert_eq!(first(&nodes.plan(&[4, 5], WALL_MS)).unfinished, 0);
    assert_eq!(nodes.get(FIRST_GROUP, "a"), Some("1".into()));
    nodes.put(FIRST_GROUP, "a", "3");
}

/// The group that replaces a lost one.
const EMPTY: u64 = WALL_MS / 1000;

#[test]
fn an_empty_group_takes_the_place_of_a_lost_one_and_is_like_any_other() {
    let mut nodes = five();
    nodes.move_to(SECOND, &[4, 5]);
    let past = nodes.put(FIRST_GROUP, "a", "2");
    nodes.put(FIRST_GROUP, "a", "3");
    let has_read = Commit { points: vec![key("z")], ..nodes.writing(SECOND, "y", "1") };
    let part = Commit { anchor: Some(key("z")), ..nodes.writing(FIRST_GROUP, "a", "4") };
    [4, 5].into_iter().for_each(|id| nodes.lose(id));
    nodes.run(1000);
    assert_matches!(nodes.ask(FIRST_GROUP, Request::Promise(part)), Response::Promised { .. });

    let plan = nodes.replacing(&[4, 5]);
    nodes.apply(&plan);
    nodes.run(3000);
    let now = nodes.plan(&[], WALL_MS).survivors;
    assert_eq!((plan.waits_for(&now), now[0].copies[&FIRST_GROUP].unfinished), (None, 0));
    assert_eq!((nodes.get(FIRST_GROUP, "a"), nodes.get(EMPTY, "z")), (Some("3".into()), None));
    let refused = nodes.ask(EMPTY, Request::Commit(has_read));
    assert_matches!(refused, Response::Refused(Refusal::TooOld { .. }));
    assert!(nodes.put(EMPTY, "z", "2") < nodes.put(FIRST_GROUP, "b", "1"));

    // The node that began it does not begin it again once it has left.
    nodes.move_to(EMPTY, &[2, 3]);
    nodes.apply(&plan);
    assert!(nodes.up[&1].replica(EMPTY).is_none());
    for node in nodes.up.values() {
        assert!(node.engine().pin_at(past).is_ok(), "other groups keep their past");
    }
    nodes.move_to(EMPTY, &[1, 2, 3]);
    nodes.move_to(FIRST_GROUP, &[1, 2, 3]);
    nodes.compare();
    assert_eq!(nodes.ask(EMPTY, Request::Merge { at: key("m") }), Response::Done);
    nodes.run(2000);
    assert_eq!(nodes.get(FIRST_GROUP, "z"), Some("2".into()));
}

#[test]
fn an_empty_group_survives_a_crash_at_any_moment_of_its_beginning() {
    for ticks in (0..=300).step_by(30) {
        let mut nodes = five();
        nodes.move_to(SECOND, &[4, 5]);
        [4, 5].into_iter().for_each(|id| nodes.lose(id));
        nodes.run(1000);
        let plan = nodes.replacing(&[4, 5]);
        nodes.apply(&plan);
        nodes.run(ticks);
        nodes.crash(1);
        nodes.put(EMPTY, "y", "1");
        // Its state goes to the tables, and the log is released.
        (0..ticks / 3).for_each(|_| _ = nodes.put(FIRST_GROUP, "a", "1"));
        nodes.crash(1);
        nodes.apply(&plan);
        assert_eq!((nodes.get(EMPTY, "y"), nodes.get(EMPTY, "z")), (Some("1".into()), None));
    }
}

/// Node 1 has missed a split, and node 2 has only the shard that was split off.
#[test]
fn rows_of_an_outdated_copy_do_not_come_back_in_the_empty_group() {
    let mut nodes = five();
    nodes.put(SECOND, "n", "1");
    nodes.move_to(SECOND, &[1, 2, 4, 5]);
    let late = nodes.up.remove(&1).unwrap();
    let third = SECOND + 1;
    assert_eq!(nodes.ask(SECOND, Request::Split { group: third, at: key("t") }), Response::Done);
    nodes.run(1000);
    nodes.move_to(SECOND, &[4, 5]);
    [4, 5].into_iter().for_each(|id| nodes.lose(id));
    nodes.run(1000);
    nodes.up.insert(1, late);
    nodes.run(1000);

    let plan = nodes.replacing(&[4, 5]);
    assert_eq!(plan.replacement().unwrap().outdated, [SECOND], "{}", plan.explain());
    nodes.apply(&plan);
    nodes.run(1000);
    assert_eq!(plan.waits_for(&nodes.plan(&[], WALL_MS).survivors), None);
    nodes.move_to(EMPTY, &[1]);
    assert_eq!((nodes.get(EMPTY, "n"), nodes.get(third, "z")), (None, Some("1".into())));
}

/// A crash at any moment leaves the group without a leader, as before, or with the new one.
#[test]
fn a_crash_in_the_middle_leaves_it_forced_or_not() {
    let mut nodes = Nodes::new(3);
    nodes.put(FIRST_GROUP, "a", "1");
    [2, 3].into_iter().for_each(|id| nodes.lose(id));
    nodes.run(1000);
    let plan = nodes.plan(&[2, 3], WALL_MS);
    let fates = plan.decide();
    let forced = fates[0].forced().unwrap();
    // Nothing of it was written.
    let mut out = Vec::new();
    nodes.up.get_mut(&1).unwrap().force(Ticks(nodes.now), FIRST_GROUP, forced, &mut out).unwrap();
    nodes.crash(1);
    nodes.run(1000);
    assert!(nodes.up[&1].replica(FIRST_GROUP).unwrap().shard().is_none());
    nodes.apply(&plan);
    nodes.crash(1);
    assert_eq!(nodes.get(FIRST_GROUP, "a"), Some(Bytes::from("1")));
    nodes.put(FIRST_GROUP, "a", "2");
}

/// Operators apply different plans at once, in any order of steps.
#[test]
fn two_plans_make_one_leader_at_most() {
    let mut carried_out = 0;
    for seed in 0..40 {
        let mut random = SeededRandom::new(seed);
        let mut nodes = Nodes::new(5);
        nodes.put(FIRST_GROUP, "a", "1");
        nodes.run(100);
        [4, 5].into_iter().for_each(|id| nodes.lose(id));
        let third = nodes.up.remove(&3).unwrap();
        nodes.run(1000);
        // The one operator has reached nodes 1 and 2, the other one nodes 2 and 3.
        let first = nodes.plan(&[3, 4, 5], WALL_MS);
        nodes.up.insert(3, third);
        let second = nodes.plan(&[1, 4, 5], WALL_MS + 1);
        let plans = [first, second];
        let mut left = plans.each_ref().map(|plan| {
            let nodes = plan.survivors.iter().map(|survey| survey.node.0);
            nodes.collect::<Vec<_>>()
        });
        let mut is_over = [false; 2];
        while is_over.contains(&false) {
            let at = random.below(2) as usize;
            if is_over[at] {
                continue;
            }
            match left[at].pop() {
                Some(node) => is_over[at] = nodes.accept(node, &plans[at]).is_err(),
                None => {
                    let groups = plans[at].decide();
                    nodes.force(FIRST_GROUP, groups[0].forced().unwrap());
                    (is_over[at], carried_out) = (true, carried_out + 1);
                }
            }
        }
        nodes.run(500);
        let leads = |node: &&Node| node.replica(FIRST_GROUP).unwrap().shard().is_some();
        assert!(nodes.up.values().filter(leads).count() <= 1, "seed {seed}");
    }
    assert!(carried_out > 10, "{carried_out}");
}
