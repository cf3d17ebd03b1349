//! Decides on which nodes each shard is.
//!
//! ```text
//!   new shard      rendezvous hashing: the node with the highest hash with its number, and
//!                  partners of that one                                                 partners
//!   afterwards     it stays, unless
//!     Missing        a node has left the cluster, or there are fewer copies than asked for
//!     Drained        an operator wants the node to be empty
//!     Zone           a zone has at least two copies more than another
//!     Load           a node has clearly more data than another, for its free space       balance
//!     Room           the disk of a node is full, or nearly
//!     Processors     all its nodes are busy, and another one is not                       relief
//!     Order          an operator has moved it. Zones and load do not move it again
//! ```
//!
//! Replicas do not follow the hashes for good: each node that joins, leaves or restarts would move
//! data, and neither an operator nor the load could have a say.
//!
//! # Invariants
//! * Each leader decides for its own shards. Load concerns several leaders, so all compute the same
//!   moves for the whole cluster from what is announced, and each begins those of its own shards.
//! * A shard on the way to other nodes counts there, so leaders do not all choose the same one.
//!
//! # Not here
//! Clocks and messages: [`crate::moves`] collects what is decided from, and carries plans out.

mod balance;
mod partners;
mod relief;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use raft::ReplicaId;

use self::balance::is_clearly_more;
use self::partners::{Partners, sort_along_ring};
pub(crate) use self::relief::{BUSY, GIVEN_AT_ONCE, Relief};
use crate::addresses::NodeId;
use crate::links::BrokenLinks;
use crate::usage::ShardUsage;

/// Size up to which a move takes less time than the second between two rounds of plans, and how
/// many such shards a leader moves at once.
const SMALL_BYTES: u64 = 2 << 20;
const SMALL_AT_ONCE: usize = 8;

/// Why a shard moves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    First,
    Missing,
    Drained,
    Zone,
    Load,
    Order,
    Room,
    Processors,
}

/// Whether the disk of a node has room for more data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Room {
    /// It has.
    #[default]
    Enough,
    /// It gets no more copies of shards while another node has more room.
    Scarce,
    /// It gives copies away to nodes with more room.
    Little,
    /// It is full, so its copies fall behind. They move away, unless an operator has placed them,
    /// and it gets no new ones.
    Full,
}

/// A shard's way to other nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Plan {
    /// The voters when it was made. With any others that are not in `nodes` it is void.
    pub(crate) was: Vec<NodeId>,
    /// The voters that it leads to, sorted.
    pub(crate) nodes: Vec<NodeId>,
    pub(crate) why: Reason,
    /// The newest replica of the group when a leader took it up; only of an open order.
    pub(crate) newest: Option<ReplicaId>,
}

impl Plan {
    /// Returns false if the group has gone another way. While it changes, it has voters of both
    /// sets.
    pub(crate) fn is_alive(&self, voters: &[NodeId]) -> bool {
        voters.iter().all(|node| self.was.contains(node) || self.nodes.contains(node))
    }

    /// Returns true if it has nothing left to do.
    pub(crate) fn is_done(&self) -> bool {
        self.was == self.nodes
    }

    /// Returns true if it is an operator's, and has something left to do.
    pub(crate) fn is_open_order(&self) -> bool {
        self.why == Reason::Order && !self.is_done()
    }

    /// Returns true if its only reason is that the shard has too many voters.
    pub(crate) fn drops_spares(&self) -> bool {
        self.why == Reason::First && self.nodes.len() < self.was.len()
    }

    /// Returns the nodes that get a copy, or lose one.
    pub(crate) fn changed(&self) -> impl Iterator<Item = NodeId> {
        let is_in_both = |node: &&NodeId| self.was.contains(node) && self.nodes.contains(node);
        let all = self.was.iter().chain(&self.nodes);
        all.filter(move |node| !is_in_both(node)).copied()
    }

    /// Returns the nodes that get a copy.
    pub(crate) fn new_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().filter(|node| !self.was.contains(node)).copied()
    }
}

/// A node of the cluster.
#[derive(Debug, Clone, Default)]
pub(crate) struct Candidate {
    /// Empty if it has none.
    pub(crate) zone: String,
    pub(crate) is_up: bool,
    pub(crate) is_drained: bool,
    pub(crate) is_damaged: bool,
    /// Others are to lead its shards, so it is given no work, however calm it is.
    pub(crate) is_unfit: bool,
    /// Its disk has been stalled for long: a copy would not arrive.
    pub(crate) hangs: bool,
    pub(crate) room: Room,
    /// As in [`crate::Usage`].
    pub(crate) capacity_bytes: u64,
    pub(crate) cores: u64,
    /// None if it has not told.
    pub(crate) processors: Option<u64>,
    /// It has told its settings, which it does before it has measured.
    pub(crate) has_told: bool,
}

impl Candidate {
    /// Returns true if it can get more copies and work.
    pub(crate) fn is_usable(&self) -> bool {
        self.is_up && !self.is_drained && !self.is_damaged
    }
}

/// A shard, where it is and where it goes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Placed {
    pub(crate) voters: Vec<NodeId>,
    pub(crate) leader: Option<NodeId>,
    /// The voters that lack data or do not answer.
    pub(crate) missing: Vec<NodeId>,
    pub(crate) plan: Option<Plan>,
    /// What its leader has measured last, or an earlier one.
    pub(crate) usage: Option<ShardUsage>,
}

impl Placed {
    /// Returns the nodes that have it, or will.
    fn nodes(&self) -> &[NodeId] {
        self.plan.as_ref().map_or(&self.voters, |plan| &plan.nodes)
    }

    fn bytes(&self) -> u64 {
        self.usage.as_ref().map_or(0, |usage| usage.bytes)
    }

    fn is_small(&self) -> bool {
        self.usage.as_ref().is_some_and(|usage| usage.bytes <= SMALL_BYTES) && !self.is_hot()
    }

    /// Returns true if it has a leader and no plan, and only voters that `may_lack` data are
    /// missing.
    fn is_movable(&self, may_lack: impl Fn(NodeId) -> bool) -> bool {
        let is_whole = self.missing.iter().all(|node| may_lack(*node));
        self.plan.is_none() && is_whole && self.leader.is_some()
    }
}

/// The cluster and its shards, without the first, which is on all nodes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Layout {
    /// The highest number of copies that a node asks for.
    pub(crate) copies: usize,
    pub(crate) nodes: BTreeMap<NodeId, Candidate>,
    pub(crate) shards: BTreeMap<u64, Placed>,
    /// True if there are more shards, of which nothing is known.
    pub(crate) has_gap: bool,
    pub(crate) broken: BrokenLinks,
}

/// What becomes of a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Next {
    Stay,
    Go(Plan),
    /// The nodes that could take a copy are busy with others.
    Wait,
    /// No node can take the copy of this one.
    Stuck(Option<NodeId>),
}

impl Layout {
    /// Returns true if each node has each shard.
    pub(crate) fn is_everywhere(&self) -> bool {
        self.nodes.len() <= self.copies
    }

    /// Returns the voters and learners of a shard that is everywhere: those of the first. A node
    /// that is away cannot get a vote. The others do not wait for it, unless the shard would have
    /// fewer voters than it `has`, or two that need each other.
    pub(crate) fn like_first(
        &self,
        [voters, learners]: [&[NodeId]; 2],
        has: &[NodeId],
    ) -> [Vec<NodeId>; 2] {
        let is_up = |node: &NodeId| self.nodes.get(node).is_some_and(|it| it.is_up);
        let (able, mut waiting): (Vec<_>, Vec<_>) =
            voters.iter().partition(|node| has.contains(node) || is_up(node));
        if able.len() < has.iter().filter(|node| self.nodes.contains_key(node)).count().max(3) {
            return [voters.to_vec(), learners.to_vec()];
        }
        waiting.extend_from_slice(learners);
        waiting.sort_unstable();
        [able, waiting]
    }

    /// Returns true if a leader may begin to move a shard while it moves some others. Large ones go
    /// one at a time, so that clients hardly notice.
    pub(crate) fn may_move_beside(&self, group: u64, moving: impl Iterator<Item = u64>) -> bool {
        let is_small = |group| self.shards.get(&group).is_some_and(Placed::is_small);
        moving.zip(1..).all(|(it, count)| count < SMALL_AT_ONCE && is_small(it) && is_small(group))
    }

    /// Returns true if a node has working links with all of some others.
    pub(crate) fn reaches(&self, node: NodeId, others: &[NodeId]) -> bool {
        self.broken.between(node, others) == 0
    }

    /// As [`is_stuck`].
    pub(crate) fn is_stuck(&self, shard: &Placed, is_there: impl Fn(NodeId) -> bool) -> bool {
        let there = Vec::from_iter(shard.voters.iter().copied().filter(|it| is_there(*it)));
        is_stuck(shard.leader, shard.voters.len() - self.broken.votes(&there), is_there)
    }

    /// Returns the voters of a shard that do not answer, if it has stopped without them.
    pub(crate) fn away_of_stopped(&self, shard: &Placed) -> Option<Vec<NodeId>> {
        let is_away = |node: &NodeId| !self.nodes.get(node).is_some_and(|it| it.is_up);
        let away: Vec<_> = shard.voters.iter().copied().filter(is_away).collect();
        let is_stuck = self.is_stuck(shard, |node| !is_away(&node));
        (!away.is_empty() && 2 * away.len() >= shard.voters.len() || is_stuck).then_some(away)
    }

    /// Returns what becomes of a shard, apart from its part in the balance. `learners` are nodes
    /// that have its data, and do not vote.
    pub(crate) fn next(&self, group: u64, voters: &[NodeId], learners: &[NodeId]) -> Next {
        let stays = |node: &NodeId| self.nodes.get(node).is_some_and(|it| !it.is_drained);
        if learners.is_empty() && voters.len() == self.copies && voters.iter().all(stays) {
            return self.next_for_zones(group, voters);
        }
        let is_up = |node: &NodeId| self.nodes.get(node).is_some_and(|it| it.is_up);
        let may_vote = |node: &NodeId| {
            self.nodes
                .get(node)
                .is_some_and(|it| it.is_usable() && !it.hangs && it.room < Room::Little)
        };
        let has_data = voters.iter().copied().chain(learners.iter().copied().filter(may_vote));
        let (up, silent): (Vec<_>, Vec<_>) = has_data.filter(stays).partition(is_up);
        let (fit, unfit): (Vec<_>, Vec<_>) = up.into_iter().partition(may_vote);
        let is_sound = |node: &NodeId| self.nodes.get(node).is_some_and(|it| !it.is_damaged);
        let (hanging, unfit): (Vec<_>, Vec<_>) =
            unfit.into_iter().partition(|node| self.hangs(*node) && is_sound(node));
        // Only among spare copies: otherwise a voter that lags for a moment would lose its place.
        let shard = self.shards.get(&group).filter(|_| voters.len() > self.copies);
        let lacks = |node: &NodeId| shard.is_some_and(|it| it.missing.contains(node));
        let (behind, fit): (Vec<_>, Vec<_>) = fit.into_iter().partition(lacks);
        let mut nodes = self.spread(group, Vec::new(), fit);
        // Last, or fewer copies could be mostly on nodes that are behind, damaged, full or lost.
        for others in
            [behind, hanging, unfit, silent].into_iter().filter(|others| !others.is_empty())
        {
            nodes = self.spread(group, nodes, others);
        }
        let mut is_stuck = None;
        if nodes.len() < self.copies {
            let has_busy = self.fill(group, voters, &mut nodes);
            // A drained node keeps its copy until another one can take it.
            let drained = voters.iter().filter(|node| self.nodes.contains_key(node));
            let drained: Vec<_> = drained.filter(|node| !stays(node)).copied().collect();
            let kept = drained.into_iter().take(self.copies - nodes.len());
            for node in kept {
                is_stuck = Some(if has_busy { Next::Wait } else { Next::Stuck(Some(node)) });
                nodes.push(node);
            }
            if nodes.len() < self.copies {
                let gone = voters.iter().find(|node| !self.nodes.contains_key(node)).copied();
                return if has_busy { Next::Wait } else { Next::Stuck(gone) };
            }
        }
        nodes.sort_unstable();
        if nodes == voters && learners.is_empty() {
            return is_stuck.unwrap_or(Next::Stay);
        }
        let is_gone = |node: &NodeId| !self.nodes.contains_key(node);
        let why = match () {
            () if voters.iter().any(is_gone) || voters.len() < self.copies => Reason::Missing,
            () if !voters.iter().all(stays) => Reason::Drained,
            () => Reason::First,
        };
        Next::Go(Plan { was: voters.to_vec(), nodes, why, newest: None })
    }

    /// Adds nodes without a copy until there are enough, or no others. Returns true if busy ones
    /// were left out.
    fn fill(&self, group: u64, voters: &[NodeId], nodes: &mut Vec<NodeId>) -> bool {
        let is_whole =
            voters.len() >= self.copies && voters.iter().all(|it| self.nodes.contains_key(it));
        loop {
            // The emptiest ones may be fewer than are needed.
            let (targets, has_busy) = self.targets(&[voters, nodes].concat(), nodes, is_whole);
            if targets.is_empty() || nodes.len() >= self.copies {
                return has_busy;
            }
            *nodes = self.spread(group, std::mem::take(nodes), targets);
        }
    }

    /// Moves a copy to a zone that has at least two fewer.
    fn next_for_zones(&self, group: u64, voters: &[NodeId]) -> Next {
        let most = voters.iter().map(|node| self.in_zone_of(*node, voters)).max().unwrap_or(0);
        if most < 2
            || cfg!(mutant = "stays_in_few_zones")
            || self.without_zone(voters).next().is_some()
        {
            return Next::Stay;
        }
        let usable = || self.nodes.iter().filter(|(_, it)| it.is_usable());
        let most_room = usable().map(|(_, it)| it.room).min();
        let may_take = |node: &NodeId| !self.hangs(*node) && Some(self.room(*node)) <= most_room;
        // Checked first, because `targets` passes over all shards, and each may be in this state.
        let mut others = usable().map(|(node, _)| node).filter(|node| !voters.contains(node));
        if !others.any(|node| may_take(node) && self.in_zone_of(*node, voters) + 1 < most) {
            return Next::Stay;
        }
        let (mut targets, has_busy) = self.targets(voters, voters, true);
        targets.retain(|node| may_take(node) && self.is_small_for(group, *node));
        match self.other_zone(group, voters, targets, None) {
            Some((from, to)) => Next::Go(replaced(voters, from, to, Reason::Zone)),
            None if has_busy => Next::Wait,
            None => Next::Stay,
        }
    }

    /// Returns the nodes without a zone that keep a shard from moving to other zones, so that
    /// giving them zones one after the other moves nothing. That of a node that is away may be
    /// unknown.
    pub(crate) fn without_zone(&self, voters: &[NodeId]) -> impl Iterator<Item = NodeId> {
        let without = self.nodes.iter().filter(|(_, it)| it.zone.is_empty());
        without.filter(|(node, it)| it.is_up || voters.contains(node)).map(|(node, _)| *node)
    }

    /// Returns a voter of a zone with the most, and one of some other nodes whose zone has at least
    /// two fewer. `kept` is not exchanged.
    pub(crate) fn other_zone(
        &self,
        group: u64,
        voters: &[NodeId],
        mut others: Vec<NodeId>,
        kept: Option<NodeId>,
    ) -> Option<(NodeId, NodeId)> {
        if self.without_zone(voters).next().is_some() {
            return None;
        }
        let count = |node: NodeId| self.in_zone_of(node, voters);
        let givers = voters.iter().copied().filter(|node| Some(*node) != kept);
        let from = givers.min_by_key(|node| (Reverse(count(*node)), hash(group, node.0)))?;
        others.retain(|node| !self.zone(*node).is_empty() && count(*node) + 1 < count(from));
        let to = others.into_iter().max_by_key(|node| (Reverse(count(*node)), hash(group, node.0)));
        Some((from, to?))
    }

    /// Returns the nodes that get data of a shard, or give theirs away.
    fn busy(&self) -> BTreeSet<NodeId> {
        let plans = self.shards.values().filter_map(|shard| shard.plan.as_ref());
        plans.filter(|plan| plan.why != Reason::First).flat_map(Plan::changed).collect()
    }

    /// Returns the nodes that can take a copy of a shard with these voters, and whether there are
    /// more that are busy. A zone with fewer of `kept` counts for more than the load; and for more
    /// than the time if the shard `may_wait`, because it would be copied twice otherwise.
    fn targets(&self, voters: &[NodeId], kept: &[NodeId], may_wait: bool) -> (Vec<NodeId>, bool) {
        let (mut load, busy) = (self.held(), self.busy());
        load.retain(|node, _| !voters.contains(node) && self.room(*node) != Room::Full);
        if !load.keys().all(|node| self.hangs(*node)) {
            load.retain(|node, _| !self.hangs(*node));
        }
        let roomiest = load.keys().map(|node| self.room(*node)).min();
        load.retain(|node, _| Some(self.room(*node)) == roomiest);
        let keep_best_zones = |load: &mut BTreeMap<NodeId, _>| {
            let fewest = load.keys().map(|node| self.in_zone_of(*node, kept)).min();
            load.retain(|node, _| Some(self.in_zone_of(*node, kept)) == fewest);
        };
        if may_wait {
            keep_best_zones(&mut load);
        }
        let before = load.len();
        load.retain(|node, _| !busy.contains(node));
        let has_busy = load.len() < before;
        keep_best_zones(&mut load);
        if load.keys().any(|node| self.reaches(*node, kept)) {
            load.retain(|node, _| self.reaches(*node, kept));
        }
        let pressures = load.iter().map(|(node, held)| self.pressure(*node, *held));
        let least = pressures.fold(f64::INFINITY, f64::min);
        load.retain(|node, held| !is_clearly_more(self.pressure(*node, *held), least));
        (load.into_keys().collect(), has_busy)
    }

    /// Adds nodes until there are as many as copies: those in zones with the fewest first, then
    /// by their broken links, then the partners, and then the ones with the highest hashes.
    fn spread(&self, group: u64, mut nodes: Vec<NodeId>, mut from: Vec<NodeId>) -> Vec<NodeId> {
        // The partners take a pass over all shards.
        if nodes.len() >= self.copies {
            return nodes;
        }
        from.sort_by_key(|node| Reverse((hash(group, node.0), *node)));
        if nodes.is_empty() {
            sort_along_ring(group, &mut from);
        } else {
            let partners = Partners::of(self);
            from.sort_by_cached_key(|node| {
                let mut with = [&nodes[..], &[*node]].concat();
                with.sort_unstable();
                partners.cost(&with)
            });
        }
        while nodes.len() < self.copies && !from.is_empty() {
            let rank = |node| (self.in_zone_of(node, &nodes), self.broken.between(node, &nodes));
            let at = (0..from.len()).min_by_key(|at| rank(from[*at]));
            nodes.push(from.remove(at.unwrap_or(0)));
        }
        nodes
    }

    /// Returns true if a shard takes half of a node's free space at most. Otherwise it may fill the
    /// disk, and go back.
    fn is_small_for(&self, group: u64, node: NodeId) -> bool {
        let capacity = self.nodes.get(&node).map_or(0, |node| node.capacity_bytes);
        let held = self.shards.values().filter(|shard| shard.nodes().contains(&node));
        let free = || capacity.saturating_sub(held.map(Placed::bytes).sum());
        capacity == 0 || self.shards.get(&group).map_or(0, Placed::bytes) <= free() / 2
    }

    /// Returns true if the disk of a node is nearly full at least, and another one has more room.
    pub(crate) fn is_fuller(&self, node: NodeId, other: NodeId) -> bool {
        self.room(node) >= Room::Little && self.room(other) < self.room(node)
    }

    pub(crate) fn hangs(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.hangs)
    }

    /// Returns true if a plan waits for a node whose disk hangs, or is nearly full and may take
    /// nothing, while another one can do better. A move for the balance or the zones can wait. An
    /// operator's gives way only to repairs, which it would hold up.
    pub(crate) fn has_better_target(&self, plan: &Plan, awaited: NodeId) -> bool {
        let is_free = |node: &NodeId| !plan.was.contains(node) && !plan.nodes.contains(node);
        let mut free =
            self.nodes.iter().filter(|(node, it)| it.is_usable() && !it.hangs && is_free(node));
        match plan.why {
            Reason::Order => {
                let is_lost =
                    |node| self.nodes.get(&node).is_none_or(|it| it.is_drained && !it.is_up);
                let lacks_copy = |Placed { voters, .. }: &Placed| {
                    (1..self.copies).contains(&voters.len()) || voters.iter().copied().any(is_lost)
                };
                (self.hangs(awaited) || self.room(awaited) == Room::Full)
                    && self.shards.values().any(lacks_copy)
            }
            Reason::Load | Reason::Zone if self.hangs(awaited) => true,
            // The plan would keep that node from giving shards away.
            Reason::Load | Reason::Zone if self.room(awaited) == Room::Full => true,
            _ if self.hangs(awaited) => free.any(|(_, it)| it.room != Room::Full),
            _ => free.any(|(node, _)| self.is_fuller(awaited, *node)),
        }
    }

    /// Returns true if most of some voters are not full, so that they can commit a change.
    pub(crate) fn can_commit(&self, voters: &[NodeId]) -> bool {
        2 * voters.iter().filter(|node| self.room(**node) == Room::Full).count() < voters.len()
    }

    /// Returns true if a shard whose majority is full may try to move. It commits that with the
    /// reserves of the disks, if anything is left of them. If not, it keeps its nodes from other
    /// moves, so no shard that can commit may be in need of one.
    pub(crate) fn lets_full_shards_move(&self) -> bool {
        let is_fit = |node: &NodeId| {
            self.nodes.get(node).is_some_and(|it| it.is_usable() && it.room != Room::Full)
        };
        let needs_move = |shard: &Placed| {
            let is_placed = shard.plan.as_ref().is_some_and(Plan::is_done);
            let is_whole = shard.voters.len() >= self.copies && shard.voters.iter().all(is_fit);
            let mut others = self.nodes.keys().filter(|node| !shard.voters.contains(node));
            !is_placed && !is_whole && self.can_commit(&shard.voters) && others.any(is_fit)
        };
        !self.shards.values().any(needs_move)
    }

    fn room(&self, node: NodeId) -> Room {
        self.nodes.get(&node).map_or(Room::Enough, |node| node.room)
    }

    pub(crate) fn zone(&self, node: NodeId) -> &str {
        self.nodes.get(&node).map_or("", |node| &node.zone)
    }

    /// Returns how many of some nodes are in the zone of a node. Without a zone it counts as one:
    /// it is not known to add a zone.
    fn in_zone_of(&self, node: NodeId, nodes: &[NodeId]) -> usize {
        match self.zone(node) {
            "" => 1,
            zone => nodes.iter().filter(|other| self.zone(**other) == zone).count(),
        }
    }

    /// Returns true if some nodes are spread as evenly over zones once one of them is replaced.
    fn keeps_zones(&self, nodes: &[NodeId], from: NodeId, to: NodeId) -> bool {
        let rest: Vec<_> = nodes.iter().copied().filter(|node| *node != from).collect();
        self.in_zone_of(to, &rest) <= self.in_zone_of(from, &rest)
    }

    /// Returns the zones of some nodes.
    pub(crate) fn zones(&self, nodes: &[NodeId]) -> BTreeSet<&str> {
        nodes.iter().map(|node| self.zone(*node)).filter(|zone| !zone.is_empty()).collect()
    }
}

/// Returns true if a shard has no leader and lacks two voters. In a change of its voters, that can
/// last although most of them are there.
pub(crate) fn is_stuck(
    leader: Option<NodeId>,
    lacking: usize,
    is_there: impl Fn(NodeId) -> bool,
) -> bool {
    lacking > 1 && !leader.is_some_and(is_there)
}

/// Returns the plan that replaces one voter.
pub(crate) fn replaced(voters: &[NodeId], from: NodeId, to: NodeId, why: Reason) -> Plan {
    let mut nodes: Vec<_> = voters.iter().copied().filter(|node| *node != from).collect();
    nodes.push(to);
    nodes.sort_unstable();
    Plan { was: voters.to_vec(), nodes, why, newest: None }
}

/// Mixes the numbers of a group and a node, as SplitMix64 does.
fn hash(group: u64, node: u64) -> u64 {
    let mut mixed = group.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ node;
    for factor in [0xbf58_476d_1ce4_e5b9, 0x94d0_49bb_1331_11eb] {
        mixed = (mixed ^ mixed >> 30).wrapping_mul(factor);
    }
    mixed ^ mixed >> 31
}

#[cfg(test)]
mod tests;
