//! Moves that even out processor time: a busy node gives work to calmer ones.
//!
//! ```text
//!   node 1  ████████▓▓▓▓▓▓     leads shard 7 (▓)        node 1  ████████
//!   node 2  ███                votes in it          ─►  node 2  ███▓▓▓▓▓▓
//! ```
//!
//! A leader answers the calls of its shard, so most of the work goes with the leadership, and no
//! data moves. Only if all nodes of a shard with much work are busy does a calm one get a copy
//! first.
//!
//! # Invariants
//! * The node that takes a shard stays clearly below what the other one had. So it does not give
//!   it back, neither here nor to even out the number of leaders ([`Layout::would_overload`]).

use std::collections::BTreeMap;

use super::partners::Partners;
use super::{Layout, Placed, Plan, Reason, Room, hash, replaced};
use crate::addresses::NodeId;
use crate::usage::ALL_PROCESSORS;

/// A node that uses less of its processors has no reason to give work away.
pub(crate) const BUSY: u64 = ALL_PROCESSORS * 3 / 10;

/// The least difference that is worth the pause of a change of leaders.
const MARGIN: u64 = ALL_PROCESSORS / 10;

/// A shard that takes more is worth copying its data.
const HOT: u64 = ALL_PROCESSORS / 20;

/// Maximum number of shards that a node gives to others at once: clients wait for a moment with
/// each.
pub(crate) const GIVEN_AT_ONCE: usize = 16;

/// How a busy node gets less to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Relief {
    /// These nodes lead these shards.
    Lead(Vec<(u64, NodeId)>),
    /// A calm node gets a copy of a shard, and leads it later.
    Copy(u64, Plan),
}

impl Placed {
    /// Returns the share of its leader's processors that it takes.
    pub(crate) fn processors(&self) -> u64 {
        self.usage.as_ref().map_or(0, |usage| usage.processors)
    }

    pub(super) fn is_hot(&self) -> bool {
        self.processors() >= HOT
    }
}

impl Layout {
    /// Returns what a node does about its work; `None` if it is not busy, or nothing would help.
    pub(crate) fn relief(&self, own: NodeId) -> Option<Relief> {
        let usable = self.nodes.iter().filter(|(_, node)| node.is_usable() && !node.is_unfit);
        let mut used: BTreeMap<_, _> =
            usable.filter_map(|(node, it)| Some((*node, it.processors?))).collect();
        let is_led = |shard: &Placed| shard.leader == Some(own) && shard.processors() > 0;
        let mut led: Vec<_> = self.shards.iter().filter(|(_, shard)| is_led(shard)).collect();
        let mut given = Vec::new();
        while given.len() < GIVEN_AT_ONCE && *used.get(&own)? >= BUSY {
            let ways = led.iter().enumerate().flat_map(|(at, (group, shard))| {
                let is_ready =
                    |to: &&NodeId| !shard.missing.contains(to) && !self.is_fuller(**to, own);
                let ready = shard.voters.iter().filter(is_ready);
                let used = &used;
                ready.filter_map(move |to| {
                    Some((self.busier_after(used, own, *to, shard)?, hash(**group, to.0), at, *to))
                })
            });
            let Some((.., at, to)) = ways.min() else { break };
            let (group, shard) = led.swap_remove(at);
            used.entry(own).and_modify(|used| *used = used.saturating_sub(shard.processors()));
            used.entry(to).and_modify(|used| *used += self.work_at(shard, to));
            given.push((*group, to));
        }
        if !given.is_empty() {
            return Some(Relief::Lead(given));
        }
        led.retain(|(_, shard)| {
            shard.is_hot() && shard.is_movable(|_| false) && used[&own] >= BUSY
        });
        self.copy_for_relief(own, &used, &led)
    }

    /// Replaces the busiest follower of one of these shards by a node that could lead it.
    fn copy_for_relief(
        &self,
        own: NodeId,
        used: &BTreeMap<NodeId, u64>,
        hot: &[(&u64, &Placed)],
    ) -> Option<Relief> {
        if hot.is_empty() {
            return None;
        }
        let (moving, partners) = (self.busy(), Partners::of(self));
        let is_free = |node: &&NodeId| !moving.contains(node) && self.room(**node) == Room::Enough;
        let mut ways = Vec::new();
        for (group, shard) in hot {
            for to in used.keys().filter(is_free).filter(|node| !shard.voters.contains(node)) {
                let Some(after) = self.busier_after(used, own, *to, shard) else { continue };
                let may_leave =
                    |from: &&NodeId| **from != own && self.keeps_zones(&shard.voters, **from, *to);
                let followers = shard.voters.iter().filter(may_leave);
                if let Some(from) = followers.max_by_key(|from| used.get(from)) {
                    let plan = replaced(&shard.voters, *from, *to, Reason::Processors);
                    let rank = (after / MARGIN, partners.cost(&plan.nodes), hash(**group, to.0));
                    ways.push((rank, Relief::Copy(**group, plan)));
                }
            }
        }
        ways.into_iter().min_by_key(|(rank, _)| *rank).map(|(_, relief)| relief)
    }

    /// Returns true if a node would be busy with a shard, and busier than its leader is now.
    pub(crate) fn would_overload(&self, group: u64, to: NodeId) -> bool {
        let Some(shard) = self.shards.get(&group) else { return false };
        let used = |node: NodeId| self.nodes.get(&node).and_then(|it| it.processors).unwrap_or(0);
        let after = used(to) + self.work_at(shard, to);
        shard.processors() > 0
            && after + MARGIN > BUSY
            && after > shard.leader.map_or(0, used) + MARGIN / 2
    }

    /// Returns what the busier of two nodes uses once the second leads a shard of the first; `None`
    /// if that gains too little.
    fn busier_after(
        &self,
        used: &BTreeMap<NodeId, u64>,
        from: NodeId,
        to: NodeId,
        shard: &Placed,
    ) -> Option<u64> {
        let (here, there) = (*used.get(&from)?, used.get(&to)? + self.work_at(shard, to));
        (there + MARGIN <= here).then(|| there.max(here.saturating_sub(shard.processors())))
    }

    /// Returns the share of a node's processors that a shard would take: it may have more or fewer
    /// than the leader.
    fn work_at(&self, shard: &Placed, to: NodeId) -> u64 {
        let cores = |node: NodeId| self.nodes.get(&node).map_or(1, |it| it.cores.max(1));
        shard.processors().saturating_mul(cores(shard.leader.unwrap_or(to))) / cores(to)
    }
}
