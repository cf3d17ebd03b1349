//! How far this node is from those with which it has shards.
//!
//! It asks each for an echo every second. The threads of the connections answer and measure, and
//! only the shortest of the last round trips counts: a busy node is not a distant one.
//!
//! # Format
//! Messages for the group [`ANNOUNCED`]. Programs without them do not answer.
//!
//! ```text
//!   | 7: question, 8: echo | the ticks of the node that asks: u64 |
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::sync::{MutexGuard, PoisonError};

use placement::{ANNOUNCED, NodeId};

use crate::shared::Shared;

const QUESTION: u8 = 7;
const ECHO: u8 = 8;

/// Round trips to a node that are needed, and that are kept.
const NEEDED: usize = 3;
const KEPT: usize = 10;

/// The last round trips to each node, in ticks.
#[derive(Default)]
pub(crate) struct RoundTrips(BTreeMap<NodeId, VecDeque<u64>>);

impl RoundTrips {
    fn add(&mut self, node: NodeId, ticks: u64) {
        let last = self.0.entry(node).or_default();
        last.truncate(KEPT - 1);
        last.push_front(ticks);
    }

    fn shortest(&self, node: NodeId) -> Option<u64> {
        self.0.get(&node).filter(|last| last.len() >= NEEDED)?.iter().min().copied()
    }

    /// Returns the round trip to the nearest third of these nodes: with three or five copies, those
    /// that a commit waits for. `None` if that is not known.
    fn distance(&self, nodes: &[NodeId]) -> Option<u64> {
        let mut shortest: Vec<_> = nodes.iter().filter_map(|node| self.shortest(*node)).collect();
        shortest.sort_unstable();
        shortest.get(nodes.len().saturating_sub(1) / 3).copied()
    }
}

impl Shared {
    /// Asks some nodes for an echo, and the one that tells the time. Returns the distance that the
    /// earlier echoes of the former have shown.
    pub(crate) fn measure_distance(&self, nodes: &[NodeId]) -> Option<u64> {
        let teller = self.first_leader().filter(|it| *it != self.node && !nodes.contains(it));
        nodes.iter().chain(&teller).for_each(|node| self.ask_for_echo(*node));
        let mut trips = self.round_trips();
        trips.0.retain(|node, _| nodes.contains(node) || teller == Some(*node));
        trips.distance(nodes)
    }

    /// Returns the round trip to a node in ticks, if it is known.
    pub(crate) fn round_trip_to(&self, node: NodeId) -> Option<u64> {
        self.round_trips().shortest(node)
    }

    pub(crate) fn ask_for_echo(&self, node: NodeId) {
        self.send_ticks(node, QUESTION, self.now().0);
    }

    /// Takes a message of another node; returns false if it is neither a question nor an echo.
    pub(crate) fn hear_echo(&self, from: NodeId, bytes: &[u8]) -> bool {
        let ticks = bytes.get(1..).and_then(<[u8]>::first_chunk).copied().map(u64::from_le_bytes);
        match bytes.first().zip(ticks) {
            Some((&QUESTION, ticks)) => self.send_ticks(from, ECHO, ticks),
            // One for an earlier process of this node may have any ticks.
            Some((&ECHO, ticks)) => self.round_trips().add(from, self.now().0.abs_diff(ticks)),
            _ => return false,
        }
        true
    }

    fn send_ticks(&self, to: NodeId, kind: u8, ticks: u64) {
        self.peers.send_now(to, ANNOUNCED, [&[kind][..], &ticks.to_le_bytes()].concat().into());
    }

    fn round_trips(&self) -> MutexGuard<'_, RoundTrips> {
        self.round_trips.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn distance(to_each: &[&[u64]]) -> Option<u64> {
        let mut trips = RoundTrips::default();
        let nodes: Vec<_> = (1..).map(NodeId).take(to_each.len()).collect();
        for (node, all) in nodes.iter().zip(to_each) {
            all.iter().for_each(|ticks| trips.add(*node, *ticks));
        }
        trips.distance(&nodes)
    }

    #[test]
    fn the_distance_is_the_shortest_recent_round_trip_to_a_majority() {
        let (near, far): (&[u64], &[u64]) = (&[90, 1, 40], &[80; 3]);
        assert_eq!(distance(&[far, near]), Some(1));
        assert_eq!(distance(&[far, near, far, far]), Some(80));
        assert_eq!(distance(&[far, near, &[], near]), Some(1));
        assert_eq!(distance(&[&[near, &[70; KEPT]].concat(), far]), Some(70));
        assert_eq!([distance(&[]), distance(&[&[500], &[]])], [None; 2]);
    }
}
