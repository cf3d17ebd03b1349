//! Moves of copies that even out the data of the nodes, by their free space.
//!
//! ```text
//!                 bytes of its shards + 16 MiB for each
//!   pressure  =  ───────────────────────────────────────
//!                  the share of its disk that is free
//! ```
//!
//! While disks are far from full, nodes get about as many bytes each, or as many shards if those
//! are small. The fuller a disk, the less it gets, so that disks of different sizes fill up
//! together. Shares in proportion to the size of the disks would put most calls on the node with
//! the largest one, even in an empty cluster.
//!
//! # Invariants
//! * A move leaves both nodes below the pressure that the fuller one had. So no move is undone
//!   while the measures stay, and the moves come to an end.

use std::cell::LazyCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::partners::Partners;
use super::{Layout, Placed, Plan, Reason, Room, SMALL_AT_ONCE, hash, replaced};
use crate::addresses::NodeId;

/// What a shard counts beside its data, in bytes: empty ones are spread, too, because they are
/// made for the data to come.
const SHARD_BYTES: u64 = 16 << 20;

/// A node gives a shard to one that has less than this share of its pressure. Hashes alone make
/// differences of a fifth between nodes with a hundred shards, and more would move them all the
/// time.
const CLEARLY_LESS: f64 = 0.8;

/// Measures differ by this factor from leader to leader. A smaller gain is none.
const NOISE: f64 = 0.95;

/// A full disk counts as if this share of it were free.
const FREE_SHARE_MIN: f64 = 0.01;

/// Number of moves after which no more are looked for at once. It bounds the time for finding them.
const BEGUN_AT_ONCE: usize = 16;

/// The shards that a node has, or will.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Held {
    pub(crate) shards: u64,
    pub(crate) bytes: u64,
}

impl Held {
    fn with(self, shard: &Placed) -> Held {
        Held { shards: self.shards + 1, bytes: self.bytes.saturating_add(shard.bytes()) }
    }

    fn without(self, shard: &Placed) -> Held {
        Held { shards: self.shards - 1, bytes: self.bytes.saturating_sub(shard.bytes()) }
    }

    fn weight(self) -> u64 {
        self.bytes.saturating_add(self.shards * SHARD_BYTES)
    }
}

/// A node that may give or take a shard.
#[derive(Clone, Copy)]
struct Side {
    node: NodeId,
    held: Held,
    pressure: f64,
}

/// The shards that may move, by a node that has them and by all their voters.
type Movable<'l> = BTreeMap<NodeId, BTreeMap<&'l [NodeId], Vec<(u64, &'l Placed)>>>;

impl Layout {
    /// Returns what each node has that can take shards.
    pub(crate) fn held(&self) -> BTreeMap<NodeId, Held> {
        let usable = self.nodes.iter().filter(|(_, node)| node.is_usable());
        let mut all: BTreeMap<_, _> = usable.map(|(node, _)| (*node, Held::default())).collect();
        for shard in self.shards.values() {
            for node in shard.nodes() {
                all.entry(*node).and_modify(|held| *held = held.with(shard));
            }
        }
        all
    }

    pub(super) fn pressure(&self, node: NodeId, held: Held) -> f64 {
        let capacity = self.nodes.get(&node).map_or(0, |node| node.capacity_bytes);
        let used = if capacity == 0 { 0.0 } else { held.bytes as f64 / capacity as f64 };
        held.weight() as f64 / (1.0 - used).max(FREE_SHARE_MIN)
    }

    /// Returns the moves that even out the data, for the whole cluster.
    pub(crate) fn balance(&self) -> Vec<(u64, Plan)> {
        let side = |(node, held)| Side { node, held, pressure: self.pressure(node, held) };
        let mut sides: Vec<_> = self.held().into_iter().map(side).collect();
        sides.sort_by(|a, b| a.pressure.total_cmp(&b.pressure));
        let mean = sides.iter().map(|side| side.pressure).sum::<f64>() / sides.len() as f64;
        let most = sides.iter().map(|side| side.held.weight()).max().unwrap_or_default();
        let rooms = sides.iter().map(|side| self.room(side.node));
        let roomiest = rooms.min().filter(|room| *room != Room::Full);
        // A move would take the place of the next repair, at its source and its target.
        let mut plans = self.shards.values().filter_map(|shard| shard.plan.as_ref());
        let is_repairing = plans.any(|plan| plan.why == Reason::Missing);
        let reason = |from: &Side, to: &Side| match () {
            // Disks get their space back later, so a node keeps half of what others have, unless
            // its copies fall behind.
            () if self.needs_room_of(from.node, to.node)
                && (from.held.weight() > most / 2 || self.room(from.node) == Room::Full) =>
            {
                Some(Reason::Room)
            }
            () if is_clearly_more(from.pressure, to.pressure) && !is_repairing => {
                Some(Reason::Load)
            }
            () => None,
        };
        let (mut taken, mut moves) = (self.busy(), Vec::new());
        // Made only if something has to move.
        let mut known = None;
        // Whether a node has a shard that may go to a zone. With zones of different sizes most have
        // none, and are fuller for good.
        let mut may_go = BTreeMap::new();
        for to in sides.iter().filter(|side| Some(self.room(side.node)) == roomiest) {
            if taken.contains(&to.node) || self.hangs(to.node) || moves.len() >= BEGUN_AT_ONCE {
                continue;
            }
            let givers = sides.iter().rev().filter(|from| !taken.contains(&from.node));
            let mut best: Option<(_, &Side, u64, Plan)> = None;
            for (from, why) in givers.filter_map(|from| Some((from, reason(from, to)?))) {
                let (movable, partners) =
                    known.get_or_insert_with(|| (self.movable(), Partners::of(self)));
                // Fewer partners are not worth a move from a node that would then need shards.
                let is_needed_there = why != Reason::Room && from.pressure < mean * NOISE;
                let sets = movable.get(&from.node).into_iter().flatten();
                let is_full = self.needs_room_of(from.node, to.node);
                // A full disk counts for more, if no node with room would keep the zone.
                let keeps_zones = |voters: &[NodeId]| {
                    let keeps = |to: NodeId| self.keeps_zones(voters, from.node, to);
                    let others =
                        sides.iter().map(|side| side.node).filter(|node| !voters.contains(node));
                    keeps(to.node)
                        || is_full
                            && !others.filter(|node| self.room(*node) == Room::Enough).any(keeps)
                };
                let any = || sets.clone().any(|(voters, _)| keeps_zones(voters));
                if !is_full && !*may_go.entry((from.node, self.zone(to.node))).or_insert_with(any) {
                    continue;
                }
                for (voters, shards) in sets {
                    let may_try = why == Reason::Room || self.can_commit(voters);
                    if voters.contains(&to.node) || !may_try || !keeps_zones(voters) {
                        continue;
                    }
                    let plan = replaced(voters, from.node, to.node, why);
                    // The shard could not lose its leader any more.
                    let is_unlinked = !self.reaches(to.node, &plan.nodes);
                    if why == Reason::Load && is_unlinked {
                        continue;
                    }
                    let rank = (is_unlinked, is_needed_there, partners.cost(&plan.nodes));
                    if best.as_ref().is_none_or(|(best, ..)| rank < *best)
                        && let Some(group) = self.choose(shards, from, to, why)
                    {
                        best = Some((rank, from, group, plan));
                    }
                }
            }
            if let Some((_, from, group, plan)) = best {
                taken.extend([from.node, to.node]);
                let groups = self.with_small_ones(group, [from, to], mean);
                moves.extend(groups.into_iter().map(|group| (group, plan.clone())));
            }
        }
        // One shard has one plan.
        let mut groups = BTreeSet::new();
        moves.retain(|(group, _)| groups.insert(*group));
        moves
    }

    /// Returns a shard that moves and, if it is small, more small ones with the same voters and
    /// leader: as long as the nodes differ clearly, and neither passes the `mean` pressure.
    fn with_small_ones(&self, group: u64, [from, to]: [&Side; 2], mean: f64) -> Vec<u64> {
        let (first, mut groups) = (&self.shards[&group], vec![group]);
        if !first.is_small() {
            return groups;
        }
        let alike = self.shards.iter().filter(|(other, it)| {
            let is_beside = (it.leader, &it.voters) == (first.leader, &first.voters);
            **other != group && is_beside && it.is_small() && it.is_movable(|_| false)
        });
        let (mut giver, mut taker) = (from.held.without(first), to.held.with(first));
        for (other, shard) in alike.take(SMALL_AT_ONCE - 1) {
            (giver, taker) = (giver.without(shard), taker.with(shard));
            let (here, there) = (self.pressure(from.node, giver), self.pressure(to.node, taker));
            if !is_clearly_more(here, there) || here < mean || there > mean {
                break;
            }
            groups.push(*other);
        }
        groups
    }

    /// Returns true if the disk of a node is nearly full at least, and another one has room enough.
    fn needs_room_of(&self, node: NodeId, other: NodeId) -> bool {
        self.room(node) >= Room::Little && self.room(other) == Room::Enough
    }

    fn movable(&self) -> Movable<'_> {
        let mut all = Movable::new();
        let is_full = |node: NodeId| self.room(node) == Room::Full;
        let lets_full_ones = LazyCell::new(|| self.lets_full_shards_move());
        for (group, shard) in &self.shards {
            let can_commit = self.can_commit(&shard.voters);
            let may_give = |node: &&NodeId| {
                shard.is_movable(|it| is_full(it) && is_full(**node))
                    && (can_commit || is_full(**node) && *lets_full_ones)
            };
            for node in shard.voters.iter().filter(may_give) {
                let sets = all.entry(*node).or_default();
                sets.entry(&shard.voters).or_default().push((*group, shard));
            }
        }
        all
    }

    /// Returns the shard whose move brings two nodes closest: about the largest one that leaves
    /// them in their order.
    fn choose(
        &self,
        shards: &[(u64, &Placed)],
        from: &Side,
        to: &Side,
        why: Reason,
    ) -> Option<u64> {
        let ranked = shards.iter().filter_map(|(group, shard)| {
            let there = self.pressure(to.node, to.held.with(shard));
            let here = self.pressure(from.node, from.held.without(shard));
            // A shard that takes much processor time is placed by that.
            let helps = there < from.pressure * NOISE || cfg!(mutant = "moves_to_and_fro");
            if why != Reason::Room && (!helps || shard.is_hot()) {
                return None;
            }
            // Coarse, so that nodes with slightly different measures choose alike.
            let size = i64::from(Held::default().with(shard).weight().ilog2());
            let keeps_order = why == Reason::Room || there <= here;
            let size = if keeps_order { size } else { -size };
            Some((size, hash(*group, to.node.0), Reverse(*group)))
        });
        ranked.max().map(|(.., Reverse(group))| group)
    }
}

/// Returns true if a move from a node with one pressure to a node with another is worth it.
pub(super) fn is_clearly_more(more: f64, less: f64) -> bool {
    more * CLEARLY_LESS > less + SHARD_BYTES as f64
}
