//! How many snapshots are on their way to another node at once.
//!
//! The receiver keeps some chunks of each in memory while its disk is slower than the network. A
//! node that comes back may need thousands, so they take turns. Short ones take less of the room.
//!
//! One snapshot may have to wait for another before it is installed. So if none of them gets any
//! further for a while, one more begins.

use std::collections::BTreeMap;

use raft::{ReplicaId, Ticks};

use crate::ids::node_of;

/// Chunks of one snapshot that its receiver may keep, and of all those from one node.
const CHUNKS_EACH: u64 = 10;
const CHUNKS_MAX: u64 = 3 * CHUNKS_EACH;

/// A snapshot of less than this part of a chunk is not counted.
const TINY_PART: u64 = 16;

/// Election timeouts without a further chunk after which one more snapshot begins.
pub(super) const STUCK_TIMEOUTS: u64 = 80;

/// The snapshots that have begun and are not installed, by their groups and receivers.
#[derive(Default)]
pub(super) struct Sending(BTreeMap<(u64, ReplicaId), Sent>);

/// How far a snapshot was sent.
#[derive(Clone, Copy)]
pub(super) struct Sent {
    pub(super) bytes: u64,
    pub(super) is_whole: bool,
    /// From then on it is stuck.
    pub(super) until: Ticks,
}

impl Sending {
    /// Returns true if a snapshot has begun, or there is room for it.
    pub(super) fn admits(&self, group: u64, to: ReplicaId, chunk_bytes: u64, now: Ticks) -> bool {
        let most = CHUNKS_EACH * chunk_bytes;
        let others = self.0.iter().filter(|((_, other), _)| node_of(*other) == node_of(to));
        let others = others.map(|(_, sent)| sent);
        let mut ends = others.clone().map(|sent| sent.until);
        let kept = others.map(|sent| if sent.is_whole { sent.bytes.min(most) } else { most });
        self.0.contains_key(&(group, to))
            || kept.sum::<u64>() < CHUNKS_MAX * chunk_bytes
            || ends.all(|until| until <= now)
    }

    /// Records that a chunk was sent.
    pub(super) fn add(&mut self, group: u64, to: ReplicaId, sent: Sent, chunk_bytes: u64) {
        let is_tiny = sent.is_whole && sent.bytes < chunk_bytes / TINY_PART;
        if !is_tiny && self.0.get(&(group, to)).is_none_or(|known| known.bytes < sent.bytes) {
            self.0.insert((group, to), sent);
        }
    }

    /// Forgets the snapshots that have ended.
    pub(super) fn retain(&mut self, goes_on: impl Fn(u64, ReplicaId) -> bool) {
        self.0.retain(|(group, to), _| goes_on(*group, *to));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of a thousand groups may send, with chunks of 100 bytes.
    fn sent(sending: &mut Sending, to: u64, bytes: u64, now: u64) -> usize {
        let sent = Sent { bytes, is_whole: bytes < 100, until: Ticks(now + 10) };
        let sends = |group: &u64| {
            let may = sending.admits(*group, ReplicaId(to), 100, Ticks(now));
            may.then(|| sending.add(*group, ReplicaId(to), sent, 100)).is_some()
        };
        (0..1000).filter(sends).count()
    }

    #[test]
    fn each_node_gets_a_few_long_snapshots_at_once_or_many_short_ones() {
        let sending = &mut Sending::default();
        let counts = [(1, 100), (2, 50), (3, 5)].map(|(to, bytes)| sent(sending, to, bytes, 0));
        assert_eq!(counts, [3, 60, 1000]);
        assert_eq!(sent(sending, 1, 200, 9), 3);
        assert_eq!(sent(sending, 1, 200, 18), 3, "they have got further");
        assert_eq!(sent(sending, 1, 200, 19), 4, "a chunk that is repeated does not count");
        sending.retain(|group, _| group > 1);
        assert!(sending.admits(999, ReplicaId(1), 100, Ticks(19)));
    }
}
