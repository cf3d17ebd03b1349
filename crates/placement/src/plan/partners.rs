//! Keeps the shards on few sets of nodes.
//!
//! Data is lost if all nodes of some shard fail at once. Of 30 nodes there are 4,060 sets of three.
//! With 10,000 shards on random sets, nine in ten of those have a shard; with 60 sets, one in
//! seventy has.
//!
//! ```text
//!   ring 0   ─ 7 ─ 2 ─ 9 ─ 4 ─ 1 ─ …      a new shard: the node with the highest hash,
//!   ring 1   ─ 3 ─ 9 ─ 8 ─ 7 ─ 5 ─ …      and the next ones on one of the rings
//! ```
//!
//! Later moves prefer a set that has shards already, and then one whose nodes share shards.

use std::collections::BTreeSet;

use super::{Layout, Placed, hash};
use crate::addresses::NodeId;

/// Number of rings. With three copies each gives a node four partners, which share the work of
/// replacing it.
const RINGS: u64 = 2;

/// With at most so many nodes the rings would make each a partner of all others.
const FEW_NODES: usize = 9;

/// The sets of nodes that have a shard, or will.
pub(super) struct Partners<'l> {
    sets: BTreeSet<&'l [NodeId]>,
    pairs: BTreeSet<(NodeId, NodeId)>,
}

impl Partners<'_> {
    pub(super) fn of(layout: &Layout) -> Partners<'_> {
        let sets: BTreeSet<_> = layout.shards.values().map(Placed::nodes).collect();
        let pairs = sets.iter().flat_map(|set| pairs(set)).collect();
        Partners { sets, pairs }
    }

    /// Returns 0 for sorted nodes that have a shard together, and for others one more than the
    /// number of new partnerships.
    pub(super) fn cost(&self, nodes: &[NodeId]) -> usize {
        match self.sets.contains(nodes) {
            true => 0,
            false => 1 + pairs(nodes).filter(|pair| !self.pairs.contains(pair)).count(),
        }
    }
}

fn pairs(nodes: &[NodeId]) -> impl Iterator<Item = (NodeId, NodeId)> {
    let with_later = move |at| nodes[at + 1..].iter().map(move |other| (nodes[at], *other));
    (0..nodes.len()).flat_map(with_later)
}

/// Sorts the nodes that a new shard may be on along its ring, from the first of them on.
pub(super) fn sort_along_ring(group: u64, nodes: &mut [NodeId]) {
    if nodes.len() > FEW_NODES {
        // No shard has such a number.
        let ring = u64::MAX - hash(group, 0) % RINGS;
        let first = hash(ring, nodes[0].0);
        nodes.sort_by_key(|node| hash(ring, node.0).wrapping_sub(first));
    }
}
