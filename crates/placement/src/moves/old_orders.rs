//! Orders that a node must not announce any more. While it was suspended or cut off, the operator
//! may have finished the move through another node, and moved the shard back.
//!
//! An operator who still waits repeats the order.
//!
//! # Limits
//! An order does not say for which configuration it was. So a leader of the shard that is cut off
//! for less than [`super::HELD_MS`] may still bring one back.

use raft::Ticks;

use super::{PLAN_MS, Placement};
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

    /// Marks the orders of other nodes that are carried out. One that is silent does not say so.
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
    use crate::addresses::NodeId;
    use crate::moves::tests::five_nodes;

    const VOTERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    /// Gives an order, and looks at the shards. Returns what the node announces then.
    fn order(node: &mut Placement, now: u64) -> Option<Plan> {
        assert_eq!(node.move_shard(7, (NodeId(3), NodeId(4)), Ticks(now)), Ok(false));
        (node.started_at, node.looked_at) = (Some(Ticks(0)), Ticks(now));
        node.facts.plans.get(&7).cloned()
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
