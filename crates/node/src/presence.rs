//! Which of the nodes are there that have shards together with this one.
//!
//! An idle shard falls quiet: its leader sends no heartbeats any more. In their place nodes tell
//! each other that they are there, once for all shards that they have together.
//!
//! ```text
//!   the leader of quiet shards         a node with replicas of them
//!     │ ── HERE, every heartbeat ──────► │
//!     ✗                                  │ nothing for half an election timeout:
//!                                        ▼ these shards expect heartbeats again
//!                                        │ none for an election timeout: another one leads them
//! ```
//!
//! Any message counts. A node that is only slow costs some heartbeats and nothing else, because a
//! leader that is missed answers at once. The voters of the first shard tell each other, too,
//! although that never falls quiet: so their [lapses](crate::lapses) have witnesses.
//!
//! # Format
//! A message for the group [`placement::ANNOUNCED`]. Its only byte differs from the first
//! ones of the others there, so that programs without it ignore it.

use std::collections::{BTreeMap, BTreeSet};

use cluster::FIRST_GROUP;
use placement::{NodeId, ShardView};
use raft::Ticks;

use crate::lapses::Lapses;

/// Says that a node is there.
pub(crate) const HERE: &[u8] = &[3];

/// With thousands of shards a node is missed later: its thread goes over all of them at times, and
/// waking them in vain would keep it busy for seconds.
const SHARDS_PER_TICK: u64 = 20;

/// The nodes with which this one has shards together.
pub(crate) struct Presence {
    own: NodeId,
    /// When each was last heard.
    heard: BTreeMap<NodeId, Ticks>,
    /// The same nodes: those for other shards than the first, and those for the first.
    members: BTreeSet<NodeId>,
    voters: Vec<NodeId>,
    lapses: Lapses,
    every_ticks: u64,
    patience_ticks: u64,
    /// The number of shards of the cluster.
    shards: u64,
    told_at: Ticks,
}

impl Presence {
    pub(crate) fn new(own: NodeId, options: &raft::Options) -> Presence {
        Presence {
            own,
            heard: BTreeMap::new(),
            members: BTreeSet::new(),
            voters: Vec::new(),
            lapses: Lapses::new(options.heartbeat_ticks * 3 / 2, options.election_timeout_ticks),
            every_ticks: options.heartbeat_ticks.max(1),
            patience_ticks: options.election_timeout_ticks / 2,
            shards: 0,
            told_at: Ticks(0),
        }
    }

    /// Takes the nodes from the shards of the cluster. `members` have shards together with this
    /// one as its own replicas know.
    pub(crate) fn set_shards(
        &mut self,
        all: &[ShardView],
        mut members: BTreeSet<NodeId>,
        now: Ticks,
    ) {
        self.shards = all.len() as u64;
        // The first shard never falls quiet.
        for view in all.iter().filter(|view| view.group != FIRST_GROUP) {
            if view.voters.iter().any(|(node, _)| *node == self.own) {
                members.extend(view.voters.iter().map(|(node, _)| *node));
            }
        }
        self.members = members;
        self.list(now);
    }

    /// Takes the voters of the first shard.
    pub(crate) fn set_voters(&mut self, voters: Vec<NodeId>, now: Ticks) {
        let voters = if voters.contains(&self.own) { voters } else { Vec::new() };
        if voters != self.voters {
            self.voters = voters;
            self.list(now);
        }
    }

    fn list(&mut self, now: Ticks) {
        let others = self.members.iter().chain(&self.voters).filter(|node| **node != self.own);
        let known = |node| self.heard.get(node).copied().unwrap_or(now);
        self.heard = others.map(|node| (*node, known(node))).collect();
        self.lapses.retain(|node| self.heard.contains_key(node));
    }

    /// Records that a message of a node has arrived.
    pub(crate) fn hear(&mut self, from: NodeId, bytes: &[u8], now: Ticks) {
        if let Some(heard) = self.heard.get_mut(&from) {
            *heard = now;
            self.lapses.listen(now);
            self.lapses.hear(from, self.shards / SHARDS_PER_TICK, bytes == HERE);
        }
    }

    /// Returns the nodes that fall silent again and again, if it is time to look.
    pub(crate) fn unsteady(&mut self, now: Ticks) -> Option<Vec<NodeId>> {
        self.lapses.look(now)
    }

    /// Returns when the other nodes are told again that this one is there.
    pub(crate) fn next_deadline(&self) -> Option<Ticks> {
        (!self.heard.is_empty()).then(|| self.told_at.after(self.every_ticks))
    }

    /// Returns the nodes to tell that this one is there, if it is time to.
    pub(crate) fn take_untold(&mut self, now: Ticks) -> Vec<NodeId> {
        self.lapses.listen(now);
        if self.next_deadline().is_none_or(|due| due > now) {
            return Vec::new();
        }
        self.told_at = now;
        self.others()
    }

    pub(crate) fn others(&self) -> Vec<NodeId> {
        self.heard.keys().copied().collect()
    }

    /// Returns when one of these nodes was last heard, or else became one of them.
    pub(crate) fn seen(&self, node: NodeId) -> Option<Ticks> {
        self.heard.get(&node).copied()
    }

    /// Returns the nodes that seem to be gone.
    pub(crate) fn silent(&self, now: Ticks) -> Vec<NodeId> {
        let patience = self.patience_ticks.max(self.shards / SHARDS_PER_TICK);
        let is_silent = |(_, heard): &(&NodeId, &Ticks)| heard.after(patience) <= now;
        self.heard.iter().filter(is_silent).map(|(node, _)| *node).collect()
    }
}

#[cfg(test)]
mod tests {
    use base::KeyRange;

    use super::*;

    fn shard(group: u64, nodes: [u64; 3]) -> ShardView {
        ShardView {
            group,
            keys: KeyRange::all(),
            epoch: 2,
            anchored_after: None,
            term: 1,
            leader: Some(NodeId(nodes[0])),
            voters: nodes.map(|node| (NodeId(node), true)).to_vec(),
            shard: None,
        }
    }

    fn presence() -> Presence {
        let options = raft::Options {
            heartbeat_ticks: 50,
            election_timeout_ticks: 250,
            ..Default::default()
        };
        Presence::new(NodeId(1), &options)
    }

    /// Returns the first and the last second in which node 3 is unsteady. For a minute, some nodes
    /// are silent for the first ticks of each period.
    fn unsteady(sick: &[u64], (silent, period): (u64, u64), says: &[u8]) -> Option<[u64; 2]> {
        let (mut presence, mut seconds) = (presence(), Vec::new());
        presence.set_voters([1, 2, 3].map(NodeId).into(), Ticks(0));
        for now in (0..120_000).step_by(50) {
            let is_silent = (1..60_000).contains(&now) && now % period < silent;
            for node in [2, 3].into_iter().filter(|node| !(is_silent && sick.contains(node))) {
                presence.hear(NodeId(node), says, Ticks(now));
            }
            presence.take_untold(Ticks(now));
            for node in presence.unsteady(Ticks(now)).unwrap_or_default() {
                assert_eq!(node, NodeId(3));
                seconds.push(now / 1000);
            }
        }
        Some([*seconds.first()?, *seconds.last()?])
    }

    #[test]
    fn a_node_that_keeps_falling_silent_is_unsteady_until_half_a_minute_later() {
        for (lapses, within) in [((900, 1000), 3), ((50, 100), 13), ((1000, 4000), 10)] {
            let [first, last] = unsteady(&[3], lapses, HERE).unwrap();
            assert!(first <= within && (80..=90).contains(&last), "{lapses:?}: {first}, {last}");
        }
    }

    #[test]
    fn restarts_and_a_bad_link_here_and_older_programs_make_no_node_unsteady() {
        assert_eq!(unsteady(&[3], (50_000, 60_000), HERE), None);
        assert_eq!(unsteady(&[3], (2000, 20_000), HERE), None);
        assert_eq!(unsteady(&[2, 3], (900, 1000), HERE), None);
        assert_eq!(unsteady(&[3], (950, 1000), b"an announcement"), None);
    }

    /// Returns the unsteady nodes after half a minute, in which some are heard at each tick; `None`
    /// while this node is held up.
    fn unsteady_after(heard: fn(u64) -> Option<&'static [u64]>) -> Vec<NodeId> {
        let mut presence = presence();
        presence.set_voters([1, 2, 3].map(NodeId).into(), Ticks(0));
        let looks = (0..30_000).step_by(50).map(Ticks).filter_map(|now| {
            heard(now.0)?.iter().for_each(|node| presence.hear(NodeId(*node), HERE, now));
            presence.take_untold(now);
            presence.unsteady(now)
        });
        looks.last().unwrap()
    }

    #[test]
    fn own_pauses_hide_no_lapses_and_a_dead_node_is_no_example() {
        let pauses = unsteady_after(|now| match now % 1000 {
            0..300 => Some(&[2, 3]),
            300..700 => Some(&[2]),
            _ => None,
        });
        assert_eq!(pauses, [NodeId(3)]);
        let dead = unsteady_after(|now| match now % 1000 {
            _ if now == 0 => Some(&[2, 3]),
            0..300 => Some(&[3]),
            _ => Some(&[]),
        });
        assert_eq!(dead, []);
    }

    #[test]
    fn a_node_tells_those_with_common_shards_and_misses_them() {
        let mut presence = presence();
        let none = BTreeSet::new;
        presence.set_shards(&[shard(2, [1, 2, 3])], none(), Ticks(100));
        assert_eq!((presence.next_deadline(), presence.take_untold(Ticks(100))), (None, vec![]));
        let shards = [[1, 2, 9], [4, 1, 2], [1, 3, 4], [5, 6, 7]];
        let shards: Vec<_> = (2..).zip(shards).map(|(group, nodes)| shard(group, nodes)).collect();
        presence.set_shards(&shards[..3], BTreeSet::from([1, 4].map(NodeId)), Ticks(100));
        let others = [2, 3, 4].map(NodeId);
        assert_eq!(presence.take_untold(Ticks(100)), others);
        assert_eq!(
            (presence.take_untold(Ticks(149)), presence.take_untold(Ticks(150)).len()),
            (vec![], 3)
        );
        presence.hear(NodeId(3), HERE, Ticks(200));
        presence.hear(NodeId(5), HERE, Ticks(200));
        assert_eq!((presence.silent(Ticks(224)), presence.silent(Ticks(225)).len()), (vec![], 2));
        // What was heard is not forgotten with each change of a shard.
        presence.set_shards(&shards, none(), Ticks(230));
        assert_eq!(presence.silent(Ticks(230)), [2, 4].map(NodeId));
    }
}
