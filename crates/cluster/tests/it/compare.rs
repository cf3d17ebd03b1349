//! Replicas are compared, and a node with a wrong one is taken out.

use base::KeyspaceId;
use cluster::{DAMAGED, Difference, FIRST_GROUP, Input, NodeOptions, Output, Request, TIME};
use raft::{ReplicaId, Ticks};
use storage::Value;
use transaction::record;

use crate::calm::Nodes;
use crate::crashes::blind;

/// Interval of the comparisons. All nodes together need a part of a second for one.
const EVERY: u64 = 960_000;

impl Nodes {
    fn new(count: u64) -> Nodes {
        let mut nodes =
            Nodes::open(count, |options| NodeOptions { compare_ticks: EVERY, ..options });
        // Two memtables and some tables, in several parts.
        for number in 0..400 {
            nodes.put(number, &[7; 300]);
        }
        nodes
    }

    fn put(&mut self, number: u64, value: &[u8]) {
        let request = Request::Commit(blind(number, number, value));
        let request = Input::Request { group: FIRST_GROUP, id: number, request };
        self.give([(self.leader(), request)].into());
    }

    /// Adds a row at one node only, as a mistake in its memory would.
    fn add_row(&mut self, at: usize, key: &[u8]) {
        let ts = self.nodes[at].replica(FIRST_GROUP).unwrap().last_timestamp();
        let row = (key, Value::Put(&b"was never written"[..]));
        self.nodes[at].engine().put_applied(ts, [row].into_iter());
    }

    fn reported(&self) -> Vec<(u64, Option<ReplicaId>)> {
        self.nodes[self.leader()].differences().collect()
    }

    fn damaged(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|at| self.nodes[*at].is_damaged()).collect()
    }
}

#[test]
fn a_node_with_a_wrong_row_is_named_and_taken_out() {
    let mut nodes = Nodes::new(3);
    nodes.run(3 * EVERY);
    assert_eq!((&nodes.found[..], nodes.damaged()), (&[][..], vec![]), "they are the same");
    let parts = |nodes: &Nodes| nodes.nodes[nodes.leader()].compared_parts();
    assert!(matches!(parts(&nodes), [(3..), 0, 0]), "{:?}", parts(&nodes));

    let wrong = (nodes.leader() + 1) % 3;
    let key = KeyspaceId(1).encode(b"key 0200 is not there");
    nodes.add_row(wrong, &key);
    nodes.run(EVERY);
    assert_eq!(nodes.found.len(), 2, "it is compared again before anything follows");
    for Difference { group, keys, digests, wrong: named } in &nodes.found {
        assert_eq!((*group, digests.len()), (FIRST_GROUP, 3));
        assert!(keys.contains(&key) && !keys.contains(&KeyspaceId(1).encode(b"key 0399")));
        assert_eq!(named, &[ReplicaId(wrong as u64 + 1)]);
    }
    assert_eq!(nodes.damaged(), [wrong]);
    assert_eq!(nodes.reported(), [(FIRST_GROUP, Some(ReplicaId(wrong as u64 + 1)))]);
    let failure = nodes.nodes[wrong].failure().unwrap();
    assert!(failure.contains("its copy of shard 2 differs"), "{failure}");

    nodes.run(EVERY);
    assert!(matches!(parts(&nodes), [_, 2, (1..)]), "{:?}", parts(&nodes));

    // While no node takes its place, no other one is taken out.
    let next = (nodes.leader() + 2) % 3;
    nodes.add_row(next, &key);
    nodes.run(2 * EVERY);
    assert_eq!(nodes.damaged(), [wrong]);
}

#[test]
fn a_node_with_a_wrong_row_stays_while_another_shard_needs_it() {
    let mut nodes = Nodes::new(3);
    let (leader, wrong) = (nodes.leader(), (nodes.leader() + 1) % 3);
    nodes.add_row(wrong, &KeyspaceId(1).encode(b"key 0200 is not there"));
    for (is_needed, damaged) in [(true, vec![]), (false, vec![wrong])] {
        for _ in 0..800 {
            nodes.nodes[leader].weigh_suspect(|_| is_needed);
            nodes.run(EVERY / 400);
        }
        assert!(nodes.found.len() >= 2);
        assert_eq!(nodes.damaged(), damaged);
    }
}

#[test]
fn a_leader_with_a_wrong_outcome_of_a_transaction_is_taken_out_too() {
    let mut nodes = Nodes::new(3);
    let wrong = nodes.leader();
    let record = record::before(nodes.nodes[wrong].replica(FIRST_GROUP).unwrap().last_timestamp());
    nodes.add_row(wrong, &record);
    nodes.run(2 * EVERY);
    assert_eq!(nodes.damaged(), [wrong]);
    assert_ne!(nodes.leader(), wrong);
}

#[test]
fn a_node_with_a_damaged_table_is_taken_out_if_it_can_be_spared() {
    // Nodes, how many of them are damaged, whether another shard needs one, whether one leaves.
    let cases =
        [(3, 1, false, true), (3, 1, true, false), (2, 1, false, false), (3, 2, false, false)];
    for (count, damaged, is_needed, leaves) in cases {
        let mut nodes = Nodes::open(count, |it| NodeOptions { compare_ticks: EVERY / 100, ..it });
        let leader = nodes.leader();
        let damaged: Vec<_> =
            (0..count as usize).filter(|at| *at != leader).take(damaged).collect();
        for round in 0..20 {
            assert!(round > 1 || nodes.damaged().is_empty(), "not at once");
            for at in &damaged {
                let (mut out, from) = (Vec::new(), ReplicaId(*at as u64 + 1));
                nodes.nodes[*at].report_damage(Ticks(nodes.now), "a bad block", &mut out);
                let Some(Output::Send { group, bytes, .. }) = out.pop() else { panic!() };
                nodes.give([(leader, Input::Message { group, from, bytes })].into());
            }
            nodes.nodes[leader].weigh_suspect(|_| is_needed);
            nodes.run(EVERY / 100_000);
        }
        let named = damaged.iter().map(|at| (DAMAGED, Some(ReplicaId(*at as u64 + 1))));
        assert_eq!(nodes.reported(), named.collect::<Vec<_>>());
        assert_eq!(nodes.nodes[damaged[0]].failure(), leaves.then_some("a bad block"));
        assert_eq!(nodes.damaged().len(), usize::from(leaves));
    }
}

#[test]
fn of_two_copies_that_differ_both_stay() {
    let mut nodes = Nodes::new(2);
    nodes.add_row(0, &KeyspaceId(1).encode(b"key"));
    nodes.run(2 * EVERY);
    assert!(nodes.found.len() > 1);
    assert!(nodes.found.iter().all(|found| found.digests.len() == 2 && found.wrong.is_empty()));
    assert_eq!(nodes.damaged(), []);
    assert_eq!(nodes.reported(), [(FIRST_GROUP, None)]);

    // The next leader knew nothing of it until the next comparison, a day later.
    let (leader, next) = (nodes.leader(), 1 - nodes.leader());
    let request = Request::Transfer(ReplicaId(next as u64 + 1));
    nodes.give([(leader, Input::Request { group: FIRST_GROUP, id: 1000, request })].into());
    nodes.run(100);
    assert_eq!((nodes.leader(), nodes.reported()), (next, vec![(FIRST_GROUP, None)]));
}

/// A copy of the wrong leader outvoted the last sound one, which was erased.
#[test]
fn a_copy_that_is_made_after_a_difference_does_not_decide_it() {
    let mut nodes = Nodes::new(3);
    let (wrong, late) = (nodes.leader(), (nodes.leader() + 1) % 3);
    let key = KeyspaceId(1).encode(b"key 0200 is not there");
    nodes.add_row(wrong, &key);
    nodes.deaf = vec![(late, FIRST_GROUP), (late, TIME)];
    nodes.run(EVERY / 4);
    assert_eq!(nodes.reported(), [(FIRST_GROUP, None)]);
    // As a snapshot would bring it.
    nodes.add_row(late, &key);
    nodes.deaf.clear();
    nodes.run(5000);
    // It knows nothing of the first report, and leads.
    nodes.call(FIRST_GROUP, Request::Transfer(ReplicaId(late as u64 + 1)));
    nodes.run(2 * EVERY);
    assert_eq!(nodes.leader(), late);
    assert_eq!(nodes.found.last().unwrap().wrong, [ReplicaId((wrong as u64 + 2) % 3 + 1)]);
    assert_eq!(nodes.damaged(), []);
}

/// The node was taken out at the first comparison.
#[test]
fn a_difference_that_has_gone_away_does_not_count_for_the_next() {
    let mut nodes = Nodes::new(3);
    let wrong = (nodes.leader() + 1) % 3;
    for name in ["key 0100 is not there", "key 0200 is not there"] {
        let (key, found) = (KeyspaceId(1).encode(name.as_bytes()), nodes.found.len());
        nodes.add_row(wrong, &key);
        while nodes.found.len() == found {
            nodes.run(EVERY / 1000);
        }
        assert_eq!(nodes.damaged(), []);
        (0..3).filter(|at| *at != wrong).for_each(|at| nodes.add_row(at, &key));
        nodes.run(EVERY / 10);
    }
}

/// The first of them was compared again and again, and the next one never.
#[test]
fn a_group_that_differs_does_not_hold_up_the_others() {
    let mut nodes = Nodes::open(2, |options| NodeOptions { compare_ticks: EVERY, ..options });
    let key = |name: &str| KeyspaceId(1).encode(name.as_bytes());
    nodes.split(["t", "m"].map(|at| key(at).into()));
    let next = 1 - nodes.leader();
    for (group, name) in [(3, "u"), (4, "n")] {
        nodes.call(group, Request::Transfer(ReplicaId(next as u64 + 1)));
        nodes.run(1000);
        assert_eq!(nodes.leader_of(group), next);
        let ts = nodes.nodes[0].replica(group).unwrap().last_timestamp();
        let row = (&key(name)[..], Value::Put(&b"was never written"[..]));
        nodes.nodes[0].engine().put_applied(ts, [row].into_iter());
    }
    nodes.run(EVERY / 2);
    assert_eq!(Vec::from_iter(nodes.found.iter().map(|it| it.group)), [3, 3, 4, 4]);
}

#[test]
fn an_answer_that_is_missing_once_only_puts_the_end_of_a_wrong_node_off() {
    let mut nodes = Nodes::new(3);
    let (wrong, late) = ((nodes.leader() + 1) % 3, (nodes.leader() + 2) % 3);
    nodes.add_row(wrong, &KeyspaceId(1).encode(b"key 0200 is not there"));
    while nodes.found.is_empty() {
        nodes.run(EVERY / 1000);
    }
    nodes.deaf = vec![(late, FIRST_GROUP)];
    nodes.run(EVERY / 10);
    assert_eq!((&nodes.found[1].wrong[..], nodes.damaged()), (&[][..], vec![]));
    nodes.deaf.clear();
    nodes.run(EVERY);
    assert_eq!(nodes.damaged(), [wrong]);
}

/// The new shard had no verdict yet, and its last sound copy was erased.
#[test]
fn a_difference_stays_undecided_in_the_shard_that_is_split_off() {
    let mut nodes = Nodes::new(3);
    let (wrong, late) = (nodes.leader(), (nodes.leader() + 1) % 3);
    let key = |name: &str| KeyspaceId(1).encode(name.as_bytes());
    nodes.add_row(wrong, &key("u"));
    nodes.deaf = vec![(late, FIRST_GROUP)];
    nodes.run(EVERY / 4);
    assert_eq!(nodes.reported(), [(FIRST_GROUP, None)]);
    // As a snapshot would bring it.
    nodes.add_row(late, &key("u"));
    nodes.deaf.clear();
    nodes.run(5000);
    nodes.split([key("t").into()]);
    nodes.run(3 * EVERY);
    let last = nodes.found.last().unwrap();
    assert_eq!((last.group, last.wrong.len()), (3, 1));
    assert_eq!((nodes.damaged(), nodes.reported()), (vec![], vec![(3, None)]));
}

/// It named the node of the second verdict, which may be the sound one.
#[test]
fn a_node_that_has_missed_the_first_verdict_does_not_take_one_against_it() {
    let mut nodes = Nodes::new(5);
    let [leader, first, other, late] = [0, 1, 2, 3].map(|at| (nodes.leader() + at) % 5);
    let key = KeyspaceId(1).encode(b"key 0200 is not there");
    for (with_row, deaf) in [(&[first][..], vec![(late, TIME)]), (&[leader, other], vec![])] {
        with_row.iter().for_each(|at| nodes.add_row(*at, &key));
        nodes.deaf = deaf;
        let found = nodes.found.len();
        while nodes.found.len() == found {
            nodes.run(EVERY / 1000);
        }
    }
    assert_eq!(Vec::from_iter(nodes.found.iter().map(|it| it.wrong.len())), [1, 2]);
    nodes.call(FIRST_GROUP, Request::Transfer(ReplicaId(late as u64 + 1)));
    nodes.run(100);
    assert_eq!((nodes.leader(), nodes.reported()), (late, vec![(FIRST_GROUP, None)]));
}
