//! Orders that a node must not announce any more. While it was suspended or cut off, the operator
//! may have finished the move through another node, and moved the shard back.
//!
//! The leader of the shard marks an order with the newest replica of the group. A node that gets
//! the shard back has a newer one, so each later leader sees that the order is old.
//!
//! The node that an operator has asked may have no replica, and takes the mark from the leader.
//! Until then its order has none, so it also withdraws that when it was suspended, or stops to lead
//! the cluster during the call. An operator who still waits repeats the order.
//!
//! # Limits
//! Older programs neither set marks nor look at them. Nodes that do not lead the shard show an old
//! order for as long as it is announced: up to [`super::HELD_MS`].

use cluster::node_of;
use raft::{Config, ReplicaId, Ticks};

use super::{PLAN_MS, Placement};
use crate::addresses::NodeId;
use crate::plan::Plan;

/// Time without a look at the shards after which a node counts as suspended. It has a
/// millisecond more for each shard.
const SUSPENDED_MS: u64 = 2 * PLAN_MS;

/// Time in which it then learns what it does not lead any more.
const CATCH_UP_MS: u64 = PLAN_MS;

impl Placement {
    /// Stops to announce an order. The leader of the shard goes on with one that it has heard.
    pub fn withdraw_order(&mut self, shard: u64, now: Ticks) {
        if self.facts.plans.get(&shard).is_some_and(Plan::is_open_order) {
            self.held_until.insert(shard, now);
            self.is_stale = true;
        }
    }

    /// Marks the open orders for the groups that this node leads, of which `led` has the members.
    pub(super) fn mark_orders<'c>(&mut self, led: impl Fn(u64) -> Option<&'c Config>) {
        for (group, plan) in self.facts.plans.iter_mut().filter(|(_, it)| it.is_open_order()) {
            if let Some(config) = led(*group).filter(|_| plan.newest.is_none()) {
                (plan.newest, self.is_new) = (Some(config.highest_id), true);
            }
        }
    }

    /// Returns the mark of the same order at the shard's leader. That of another node may be old,
    /// and the operator wants the move now.
    pub(super) fn mark_at_leader(&self, group: u64, order: &Plan) -> Option<ReplicaId> {
        let begun = self.facts_of(self.layout.shards.get(&group)?.leader?)?.plans.get(&group)?;
        begun.newest.filter(|_| begun.was == order.was && begun.nodes == order.nodes)
    }

    /// Forgets the orders for these groups that would remove a replica newer than themselves.
    pub(super) fn drop_undone_orders<'c>(&mut self, led: impl Fn(u64) -> Option<&'c Config>) {
        let is_undone = |group: u64, plan: &Plan| {
            let Some((newest, config)) = plan.newest.zip(led(group)) else { return false };
            let mut newer = config.voters.iter().filter(|id| **id > newest);
            newer.any(|id| !plan.nodes.contains(&NodeId(node_of(*id).0)))
        };
        let heard = self.heard.values_mut().flat_map(|heard| &mut heard.facts);
        for facts in heard.chain([&mut self.facts]) {
            facts.plans.retain(|group, plan| !is_undone(*group, plan));
        }
    }

    /// Closes the orders of other nodes that are carried out. One that is silent does not say so.
    pub(super) fn close_heard_orders(&mut self) {
        let told = self.heard.values_mut().flat_map(|heard| &mut heard.facts);
        for (group, plan) in told.flat_map(|facts| &mut facts.plans) {
            let is_there = self.layout.shards.get(group).is_some_and(|it| it.voters == plan.nodes);
            if is_there && plan.is_open_order() {
                plan.was.clone_from(&plan.nodes);
            }
        }
    }

    /// Forgets all open orders if this node has just been suspended, and returns true then.
    pub(crate) fn drop_old_orders(&mut self, now: Ticks) -> bool {
        let patience = self.ticks(SUSPENDED_MS + self.layout.shards.len() as u64);
        if self.started_at.is_some() && now >= self.looked_at.after(patience) {
            self.catches_up_until = Some(now.after(self.ticks(CATCH_UP_MS)));
            self.facts.plans.retain(|_, plan| !plan.is_open_order());
            self.is_stale = true;
        }
        self.catches_up_until.take_if(|until| *until <= now);
        self.catches_up_until.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::moves::tests::five_nodes;

    const VOTERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    /// Gives an order, and looks at the shards. Returns what the node announces then.
    fn order(node: &mut Placement, now: u64) -> Option<Plan> {
        assert_eq!(node.move_shard(7, (NodeId(3), NodeId(4)), Ticks(now)), Ok(false));
        (node.started_at, node.looked_at) = (Some(Ticks(0)), Ticks(now));
        node.facts.plans.get(&7).cloned()
    }

    /// The command waited for ever, without a word.
    #[test]
    fn a_move_to_a_full_node_is_refused() {
        let mut node = five_nodes(|_| {});
        let mut facts = node.facts.clone();
        facts.is_full = true;
        node.heard.entry(NodeId(4)).or_default().facts = Some(facts);
        let refused = node.move_shard(7, (NodeId(3), NodeId(4)), Ticks(1000)).unwrap_err();
        assert!(refused.contains("node 4 is full") && node.facts.plans.is_empty(), "{refused}");
    }

    /// A former leader undid a later move.
    #[test]
    fn a_node_that_was_suspended_has_no_orders_until_it_has_caught_up() {
        let mut node = five_nodes(|_| {});
        let plan = order(&mut node, 1000).unwrap();
        assert!(order(&mut node, 3000).is_some());
        assert_eq!(order(&mut node, 5001), None);
        assert_eq!(node.plan_of(7, &VOTERS, vec![plan], true, Ticks(5001)), None);
        assert_eq!([6000, 6001].map(|now| order(&mut node, now).is_some()), [false, true]);
    }

    /// A leader that was cut off for some seconds undid a later move.
    #[test]
    fn an_order_does_not_remove_a_replica_that_is_newer() {
        let [mut old, mut next] = [(); 2].map(|()| five_nodes(|_| {}));
        order(&mut old, 1).unwrap();
        let begun = Config::new(&[1, 2, 3], &[]);
        old.mark_orders(|_| Some(&begun));
        next.heard.entry(NodeId(2)).or_default().facts = Some(old.facts.clone());
        let again = |node: u64| 1 << 32 | node;
        for (voters, count) in [([1, 2, 4], 1), ([1, 3, again(2)], 1), ([1, 2, again(3)], 0)] {
            let config = Config::new(&voters, &[]);
            for node in [&mut old, &mut next] {
                node.drop_undone_orders(|_| Some(&config));
                node.mark_orders(|_| Some(&config));
            }
            let heard = next.facts_of(NodeId(2)).unwrap();
            assert_eq!([old.facts.plans.len(), heard.plans.len()], [count; 2], "{voters:?}");
        }
    }

    #[test]
    fn an_order_that_is_given_again_has_the_mark_of_the_leader() {
        for leader in [1, 2, 3] {
            let (mut node, config) = (five_nodes(|_| {}), Config::new(&[1, 2, 3], &[]));
            order(&mut node, 1).unwrap();
            node.mark_orders(|_| Some(&config));
            node.heard.entry(NodeId(2)).or_default().facts = Some(node.facts.clone());
            let shard = node.layout.shards.get_mut(&7).unwrap();
            (shard.leader, shard.plan) = (Some(NodeId(leader)), node.facts.plans.get(&7).cloned());
            assert_eq!(order(&mut node, 2).unwrap().newest.is_some(), leader < 3);
        }
    }

    #[test]
    fn the_last_order_of_a_silent_node_is_carried_out_once() {
        let [mut silent, mut node] = [(); 2].map(|()| five_nodes(|_| {}));
        let plan = order(&mut silent, 1).unwrap();
        node.hear(NodeId(2), &silent.encode(), Ticks(1));
        let mut counts_with = |voters: &[NodeId]| {
            node.layout.shards.get_mut(&7).unwrap().voters = voters.to_vec();
            node.close_heard_orders();
            let heard = node.facts_of(NodeId(2)).unwrap().plans[&7].clone();
            node.still(heard, voters).is_some_and(|plan| plan.is_open_order())
        };
        assert_eq!([&VOTERS[..], &plan.nodes, &VOTERS].map(&mut counts_with), [true, false, false]);
        // It is back, and its shards come before its facts.
        node.hear(NodeId(2), &[], Ticks(9000));
        assert!(node.facts_of(NodeId(2)).unwrap().plans.is_empty());
    }

    #[test]
    fn only_the_leader_of_a_shard_goes_on_with_an_order_that_is_withdrawn() {
        for leads in [false, true] {
            let mut node = five_nodes(|_| {});
            order(&mut node, 1).unwrap();
            node.withdraw_order(7, Ticks(2));
            assert_eq!(node.plan_of(7, &VOTERS, Vec::new(), leads, Ticks(2)).is_some(), leads);
        }
    }
}
