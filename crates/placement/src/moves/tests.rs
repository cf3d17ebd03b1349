//! Tests of moves, and the nodes with which the tests of their parts begin.

use super::*;
use crate::plan::Room;
use crate::usage::Usage;

/// Returns the first of some nodes, once it has heard of the others.
pub(super) fn first_of(count: u64, set: impl Fn(&mut Placement)) -> Placement {
    let ids = Vec::from_iter(1..=count);
    let mut nodes = ids.iter().map(|id| {
        let mut node = Placement::new(NodeId(*id), "", 3, 1);
        node.set_usage(Usage::default(), Ticks(0));
        set(&mut node);
        node
    });
    let mut first = nodes.next().unwrap();
    nodes.for_each(|other| first.hear(other.own, &other.encode(), Ticks(0)));
    first.look_at_nodes(&Config::new(&ids, &[]), &Addresses::default(), Ticks(0));
    first
}

#[test]
fn a_plan_is_void_once_it_waits_for_a_node_that_is_gone() {
    let ids = |nodes: &[u64]| nodes.iter().copied().map(NodeId).collect::<Vec<_>>();
    let mut placement = Placement::new(NodeId(2), "", 3, 1);
    let up = |node| (NodeId(node), Candidate { is_up: true, ..Candidate::default() });
    placement.layout.nodes = (2..=5).map(up).collect();
    let is_kept = |was: &[u64], nodes: &[u64], voters: &[u64]| {
        let plan = Plan { was: ids(was), nodes: ids(nodes), why: Reason::Load, newest: None };
        placement.still(plan, &ids(voters)).is_some()
    };
    assert!(is_kept(&[1, 2, 3], &[1, 2, 4], &[1, 2, 3]), "it has its vote already");
    assert!(!is_kept(&[2, 3, 4], &[1, 2, 3], &[2, 3, 4]));
    assert!(!is_kept(&[1, 2, 3], &[1, 2, 4], &[2, 3]), "it has lost its vote");
}

/// Nodes 1 to 5, which answer and have room, and shard 7 on the first three.
pub(super) fn five_nodes(change: fn(&mut Layout)) -> Placement {
    let mut placement = Placement::new(NodeId(1), "", 3, 1);
    let up = |node| (NodeId(node), Candidate { is_up: true, ..Candidate::default() });
    placement.layout.nodes = (1..=5).map(up).collect();
    let voters = [1, 2, 3].map(NodeId).to_vec();
    placement.layout.shards.insert(7, Placed { voters, ..Placed::default() });
    change(&mut placement.layout);
    placement
}

fn node(layout: &mut Layout, node: u64) -> &mut Candidate {
    layout.nodes.get_mut(&NodeId(node)).unwrap()
}

/// Returns true if the plan to move a copy from node 3 to node 4 is kept.
fn is_move_kept(why: Reason, change: fn(&mut Layout)) -> bool {
    let [was, nodes] = [[1, 2, 3], [1, 2, 4]].map(|nodes| nodes.map(NodeId).to_vec());
    five_nodes(change).still(Plan { was: was.clone(), nodes, why, newest: None }, &was).is_some()
}

#[test]
fn a_plan_is_void_once_it_waits_for_a_full_node_while_another_has_room() {
    assert!(is_move_kept(Reason::Drained, |it| node(it, 4).room = Room::Scarce));
    assert!(!is_move_kept(Reason::Drained, |it| node(it, 4).room = Room::Little));
    assert!(is_move_kept(Reason::Order, |it| node(it, 4).room = Room::Little));
    let both_are_full: fn(&mut Layout) =
        |it| (4..=5).for_each(|id| node(it, id).room = Room::Little);
    assert!(is_move_kept(Reason::Drained, both_are_full));
    let cannot_commit = |it: &mut Layout| (2..=3).for_each(|id| node(it, id).room = Room::Full);
    assert!(is_move_kept(Reason::Room, cannot_commit));
    assert!(!is_move_kept(Reason::Load, cannot_commit));
    let another_can = |it: &mut Layout| {
        (2..=3).for_each(|id| node(it, id).room = Room::Full);
        let voters = [1, 3, 5].map(NodeId).to_vec();
        it.shards.insert(9, crate::plan::Placed { voters, ..Default::default() });
    };
    assert!(!is_move_kept(Reason::Room, another_can));
}

/// With no fifth node it was kept for good, and the full one gave no shard away.
#[test]
fn a_plan_for_the_balance_is_void_once_its_target_is_full() {
    let is_full: fn(&mut Layout) = |it| {
        it.nodes.remove(&NodeId(5));
        node(it, 4).room = Room::Full;
    };
    assert!(!is_move_kept(Reason::Load, is_full) && is_move_kept(Reason::Missing, is_full));
}

/// Commits waited for the snapshot of one that was kept.
#[test]
fn a_shard_that_drops_copies_keeps_those_that_have_its_data() {
    let (mut layout, voters) = (five_nodes(|_| ()).layout, Vec::from_iter((1..=5).map(NodeId)));
    for group in 3..20 {
        let placed =
            Placed { voters: voters.clone(), missing: voters[3..].to_vec(), ..Placed::default() };
        layout.shards.insert(group, placed);
        let crate::plan::Next::Go(plan) = layout.next(group, &voters, &[]) else { panic!() };
        assert_eq!(plan.nodes, voters[..3]);
    }
}

/// It kept its nodes from other moves, so a shard that had lost a copy got no new one.
#[test]
fn a_plan_is_void_once_it_waits_for_a_disk_that_hangs() {
    let reasons = [Reason::Load, Reason::Zone, Reason::Missing, Reason::Order];
    let one: fn(&mut Layout) = |it| node(it, 4).hangs = true;
    assert_eq!(reasons.map(|why| is_move_kept(why, one)), [false, false, false, true]);
    let both: fn(&mut Layout) = |it| (4..=5).for_each(|id| node(it, id).hangs = true);
    assert_eq!(reasons.map(|why| is_move_kept(why, both)), [false, false, true, true]);
}

#[test]
fn a_node_whose_disk_hangs_gets_a_missing_copy_only_if_no_other_can() {
    let voters = [1, 2].map(NodeId);
    let target = |hanging: &[u64], learners: &[NodeId]| {
        let mut layout = five_nodes(|it| node(it, 3).is_drained = true).layout;
        hanging.iter().for_each(|id| node(&mut layout, *id).hangs = true);
        let Next::Go(plan) = layout.next(7, &voters, learners) else { panic!("it stays") };
        plan.new_nodes().next().unwrap().0
    };
    assert_eq!([target(&[4], &[]), target(&[5], &[]), target(&[4], &[NodeId(4)])], [5, 4, 5]);
    assert!(target(&[4, 5], &[]) >= 4);
}

#[test]
fn a_plan_is_void_once_most_of_its_voters_are_silent() {
    assert!(is_move_kept(Reason::Load, |it| node(it, 2).is_up = false));
    let two_are_silent = |it: &mut Layout| (1..=2).for_each(|id| node(it, id).is_up = false);
    assert!(!is_move_kept(Reason::Load, two_are_silent));
}

/// Shards kept the copy of a node that had just died, and dropped two that lived.
#[test]
fn a_plan_for_fewer_copies_is_void_once_one_that_it_keeps_is_silent() {
    let was = [1, 2, 3, 4, 5].map(NodeId);
    let plan = Plan { was: was.into(), nodes: was[..3].into(), why: Reason::First, newest: None };
    let is_kept = |change| five_nodes(change).still(plan.clone(), &was).is_some();
    assert!(is_kept(|it| node(it, 4).is_up = false));
    assert!(!is_kept(|it| node(it, 3).is_up = false));
    assert!(is_kept(|it| (3..=5).for_each(|id| node(it, id).is_up = false)));
    assert!(!is_kept(|it| it.copies = 5), "a node asks for more again");
}

#[test]
fn a_shard_stays_where_an_operator_has_put_it_if_the_next_order_fails() {
    let [first, here, next] = [[1, 2, 5], [1, 2, 3], [1, 2, 4]].map(|it| it.map(NodeId).to_vec());
    let order = |was: &[NodeId], nodes: &[NodeId]| Plan {
        was: was.to_vec(),
        nodes: nodes.to_vec(),
        why: Reason::Order,
        newest: None,
    };
    let plan = |it: &mut Placement, voters| it.plan_of(7, voters, Vec::new(), true, Ticks(0));
    let mut placement = five_nodes(|_| {});
    placement.order(7, order(&first, &here), Ticks(0));
    assert_eq!(plan(&mut placement, &here), Some(order(&here, &here)));
    placement.order(7, order(&here, &next), Ticks(0));
    assert_eq!(plan(&mut placement, &here), Some(order(&here, &next)));
    node(&mut placement.layout, 4).is_up = false;
    assert_eq!(plan(&mut placement, &here), Some(order(&here, &here)));
    assert_eq!(plan(&mut placement, &first), None, "it had to leave");
}

/// The first shard did not count, so a cluster with no other one always had enough copies.
#[test]
fn the_copies_of_the_first_shard_count_too() {
    let first = [3, 4, 5].map(NodeId);
    let copies = |change| five_nodes(change).fewest_copies(&first, |it| it.0 < 5);
    assert_eq!([copies(|_| {}), copies(|it| node(it, 4).is_damaged = true)], [2, 1]);
}

#[test]
fn a_shard_is_named_that_would_keep_only_damaged_copies() {
    let mut placement = five_nodes(|it| node(it, 1).is_damaged = true);
    let left = |placement: &Placement, node, first: &[u64]| {
        placement.left_damaged(NodeId(node), &Vec::from_iter(first.iter().copied().map(NodeId)))
    };
    assert_eq!(
        [left(&placement, 3, &[1, 4, 5]), left(&placement, 4, &[1, 4])],
        [None, Some(cluster::FIRST_GROUP)]
    );
    assert_eq!(left(&placement, 4, &[1]), None, "it has no copy");
    node(&mut placement.layout, 2).is_damaged = true;
    assert_eq!([2, 3, 4].map(|it| left(&placement, it, &[3, 4, 5])), [None, Some(7), None]);
}

/// A damaged node erased its files, although only one other node could read some rows.
#[test]
fn a_node_that_cannot_read_has_no_whole_copy() {
    let (mut placement, all) = (five_nodes(|_| {}), [1, 2, 3].map(NodeId));
    assert_eq!(placement.fewest_copies(&all, |_| true), 3);
    let complaint = crate::Complaint { what: "a read has failed".into(), is_unfit: true };
    placement.set_complaint(Some(complaint));
    assert_eq!(placement.fewest_copies(&all, |_| true), 2);
    node(&mut placement.layout, 2).is_damaged = true;
    assert!(placement.left_damaged(NodeId(3), &all).is_some(), "nor may the third be removed");
}

/// A damaged node erases its files only if there are two such copies without it.
#[test]
fn only_a_whole_copy_on_a_sound_node_that_answers_keeps_a_shard() {
    // Node 3 has the only copy that may count.
    let is_kept = |change| five_nodes(change).fewest_copies(&[NodeId(4)], |it| it.0 > 2) == 1;
    assert!(is_kept(|_| {}));
    assert!(is_kept(|it| node(it, 3).is_drained = true));
    assert!(!is_kept(|it| node(it, 3).is_up = false));
    assert!(!is_kept(|it| node(it, 3).is_damaged = true));
    assert!(!is_kept(|it| it.shards.get_mut(&7).unwrap().missing = vec![NodeId(3)]));
    assert!(!is_kept(|it| it.has_gap = true));
    assert!(!is_kept(|it| {
        it.shards.insert(8, Placed { voters: vec![NodeId(1)], ..Placed::default() });
    }));
}

/// The shard stayed at two copies, and its leader repaired no other one.
#[test]
fn a_move_by_hand_that_is_stuck_gives_way_to_a_repair() {
    assert!(is_move_kept(Reason::Order, |it| node(it, 4).hangs = true));
    assert!(is_move_kept(Reason::Order, |it| _ = it.nodes.remove(&NodeId(2))));
    assert!(!is_move_kept(Reason::Order, |it| {
        node(it, 4).hangs = true;
        it.nodes.remove(&NodeId(2));
    }));
    assert!(!is_move_kept(Reason::Order, |it| {
        node(it, 4).hangs = true;
        *node(it, 2) = Candidate { is_drained: true, ..Candidate::default() };
    }));
    assert!(!is_move_kept(Reason::Order, |it| {
        node(it, 4).room = Room::Full;
        it.shards.insert(9, Placed { voters: [1, 5].map(NodeId).into(), ..Placed::default() });
    }));
}

/// They were judged while the list of shards was empty.
#[test]
fn plans_are_judged_beside_the_other_shards() {
    let mut placement = five_nodes(|it| (2..=3).for_each(|id| node(it, id).room = Room::Full));
    let view = |group, voters: [u64; 3]| ShardView {
        group,
        keys: base::KeyRange::all(),
        epoch: 2,
        anchored_after: None,
        term: 1,
        leader: Some(NodeId(1)),
        voters: voters.map(|node| (NodeId(node), true)).into(),
        shard: None,
    };
    let [was, nodes] = [[1, 2, 3], [1, 2, 4]].map(|nodes| nodes.map(NodeId).to_vec());
    placement.hold(7, Plan { was, nodes, why: Reason::Room, newest: None }, Ticks(0));
    let mut is_kept = |all: &[ShardView]| {
        (0..2).for_each(|_| placement.look_at_shards(all, |_| true, Ticks(0)));
        placement.facts.plans.contains_key(&7)
    };
    assert!(is_kept(&[view(7, [1, 2, 3])]));
    assert!(!is_kept(&[view(7, [1, 2, 3]), view(9, [1, 3, 5])]));
}
