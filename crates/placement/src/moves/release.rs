//! Releases a shard that an operator has moved, so that zones, load and full disks move it again.
//!
//! The finished order pins the shard. Its leader announces it, and for some seconds also former
//! leaders and the node that took it. The leader would adopt it again from any of them. So a
//! release is announced, too, and meanwhile each node forgets that order, its own or a heard one.
//!
//! # Limits
//! A former leader that is cut off during the release can bring the order back, for up to
//! [`super::HELD_MS`] after it has stopped to lead.

use cluster::FIRST_GROUP;
use raft::Ticks;

use super::{PLAN_MS, Placement};
use crate::addresses::NodeId;
use crate::explain::{names, say_place, say_under_way};
use crate::facts::Facts;
use crate::plan::{Plan, Reason};

/// Time for which a release is announced after its last repetition.
const RELEASE_MS: u64 = 3 * PLAN_MS;

impl Placement {
    /// Lets the cluster move a shard again. Repeat it until it succeeds.
    ///
    /// # Errors
    /// A sentence that says why the shard is not released yet.
    pub fn release_shard(&mut self, shard: u64, now: Ticks) -> Result<(), String> {
        if shard == FIRST_GROUP {
            return Ok(());
        }
        let placed = self.layout.shards.get(&shard);
        let Some(placed) = placed.filter(|it| it.leader.is_some_and(|node| self.is_up(node)))
        else {
            return Err(say_place(shard, &[], None));
        };
        if let Some(order) = placed.plan.as_ref().filter(|plan| plan.is_open_order()) {
            return Err(say_under_way(shard, order));
        }
        self.is_new |= self.facts.released.insert(shard);
        self.released_until.insert(shard, now.after(self.ticks(RELEASE_MS)));
        let has_order = |(_, facts): &(NodeId, &Facts)| {
            facts.plans.get(&shard).is_some_and(|plan| plan.why == Reason::Order)
        };
        match Vec::from_iter(self.told().filter(has_order).map(|(node, _)| node)) {
            nodes if nodes.is_empty() => Ok(()),
            nodes => Err(format!(
                "the release of shard {shard} is not confirmed by {}: ask again, and upgrade \
                 nodes that run an older program",
                names(&nodes)
            )),
        }
    }

    /// Returns true if a plan is a finished order whose release some node announces.
    pub(super) fn is_released(&self, shard: u64, plan: &Plan) -> bool {
        plan.why == Reason::Order
            && plan.is_done()
            && self.told().any(|(_, facts)| facts.released.contains(&shard))
    }

    /// Forgets this node's finished orders for shards that are released.
    pub(super) fn drop_released_orders(&mut self, now: Ticks) {
        // A later order, which another node has taken, ends a release.
        let plan_of = |shard: &u64| self.layout.shards.get(shard)?.plan.as_ref();
        let is_ordered = |shard: &u64| plan_of(shard).is_some_and(Plan::is_open_order);
        self.released_until.retain(|shard, until| now < *until && !is_ordered(shard));
        let ended = self.facts.released.extract_if(.., |it| !self.released_until.contains_key(it));
        self.is_new |= ended.count() > 0;
        for shard in Vec::from_iter(self.told().flat_map(|(_, it)| it.released.iter().copied())) {
            self.placed.remove(&shard);
            if self.facts.plans.get(&shard).is_some_and(|plan| self.is_released(shard, plan)) {
                self.facts.plans.remove(&shard);
                (self.is_new, self.is_stale) = (true, true);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::moves::tests::five_nodes;
    use crate::plan::replaced;

    const HERE: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    /// The leader of shard 7 and the node that took the order, once that is carried out.
    fn pinned() -> [Placement; 2] {
        let mut nodes = [1, 2].map(|own| Placement {
            own: NodeId(own),
            ..five_nodes(|it| it.shards.get_mut(&7).unwrap().leader = Some(NodeId(1)))
        });
        nodes[1].order(7, move_here(), Ticks(0));
        assert!(is_pinned(&mut nodes, 0));
        nodes
    }

    fn move_here() -> Plan {
        replaced(&[1, 2, 5].map(NodeId), NodeId(5), NodeId(3), Reason::Order)
    }

    /// Has each node hear the other and look at the shard. Returns true if the leader has a plan.
    fn is_pinned(nodes: &mut [Placement; 2], now: u64) -> bool {
        for (at, other) in [(0, 1), (1, 0)] {
            let (from, facts) = (nodes[other].own, nodes[other].facts.clone());
            let heard = facts.plans.values().cloned().collect();
            nodes[at].heard.entry(from).or_default().facts = Some(facts);
            nodes[at].drop_released_orders(Ticks(now));
            nodes[at].plan_of(7, &HERE, heard, at == 0, Ticks(now));
        }
        nodes[0].facts.plans.contains_key(&7)
    }

    #[test]
    fn no_node_brings_a_released_order_back() {
        for asked in [0, 1] {
            let mut nodes = pinned();
            let waits = nodes[asked].release_shard(7, Ticks(1)).unwrap_err();
            assert!(waits.contains("not confirmed by nodes 1 and 2"), "{waits}");
            assert_eq!([2, 3].map(|now| is_pinned(&mut nodes, now)), [false; 2]);
            assert_eq!(nodes[asked].release_shard(7, Ticks(4)), Ok(()));
            assert_eq!([5000, 6000].map(|now| is_pinned(&mut nodes, now)), [false; 2]);
            assert!(nodes[asked].facts.released.is_empty());
        }
    }

    #[test]
    fn a_move_right_after_a_release_pins_the_shard_again() {
        let mut nodes = pinned();
        nodes[1].release_shard(7, Ticks(1)).unwrap_err();
        assert!(!is_pinned(&mut nodes, 2));
        nodes[1].order(7, move_here(), Ticks(3));
        assert_eq!([4, 5, 60_000].map(|now| is_pinned(&mut nodes, now)), [true; 3]);
    }

    #[test]
    fn a_shard_that_moves_or_has_no_leader_is_not_released() {
        let [_, mut node] = pinned();
        node.release_shard(7, Ticks(1)).unwrap_err();
        node.layout.shards.get_mut(&7).unwrap().plan = Some(move_here());
        node.drop_released_orders(Ticks(1));
        assert!(node.release_shard(7, Ticks(1)).unwrap_err().contains("on its way"));
        node.layout.nodes.get_mut(&NodeId(1)).unwrap().is_up = false;
        assert!(node.release_shard(7, Ticks(1)).unwrap_err().contains("no node says"));
        assert!(node.facts.released.is_empty());
    }
}
