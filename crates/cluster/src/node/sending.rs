//! How many snapshots are on their way to another node at once.
//!
//! The receiver keeps some chunks of each in memory while its disk is slower than the network. A
//! node that comes back may need thousands, so they take turns. Short ones take less of the room.
//!
//! One snapshot may have to wait for another before it is installed. So one that begins anew goes
//! to the end of the line, and if none gets any further for a while, one more begins. That of the
//! first group never waits: all others need that group for the time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raft::{ReplicaId, Ticks};

use crate::ids::node_of;
use crate::options::FIRST_GROUP;

/// Chunks of one snapshot that its receiver may keep, and of all those from one node.
const CHUNKS_EACH: u64 = 10;
const CHUNKS_MAX: u64 = 3 * CHUNKS_EACH;

/// A snapshot of less than this part of a chunk is not counted.
const TINY_PART: u64 = 16;

/// Election timeouts without a further chunk after which one more snapshot begins.
pub(super) const STUCK_TIMEOUTS: u64 = 80;

/// A group, and the replica that gets its snapshot.
type Transfer = (u64, ReplicaId);

/// The snapshots for each other node.
#[derive(Default)]
pub(super) struct Sending(BTreeMap<ReplicaId, Turns>);

#[derive(Default)]
struct Turns {
    /// Those that have begun, and are not installed.
    begun: BTreeMap<Transfer, Sent>,
    /// Those that wait, in order and as a set.
    line: VecDeque<Transfer>,
    waiting: BTreeSet<Transfer>,
}

/// How far a snapshot was sent.
#[derive(Clone, Copy)]
pub(super) struct Sent {
    pub(super) bytes: u64,
    pub(super) is_whole: bool,
    /// From then on it is stuck.
    pub(super) until: Ticks,
}

impl Turns {
    fn has_room(&self, chunk_bytes: u64, now: Ticks) -> bool {
        let most = CHUNKS_EACH * chunk_bytes;
        let kept = |sent: &Sent| if sent.is_whole { sent.bytes.min(most) } else { most };
        self.begun.values().map(kept).sum::<u64>() < CHUNKS_MAX * chunk_bytes
            || self.begun.values().all(|sent| sent.until <= now)
    }

    fn drop_first(&mut self) {
        self.line.pop_front().inspect(|first| _ = self.waiting.remove(first));
    }
}

impl Sending {
    /// Returns true if a chunk may be sent. The first of a new snapshot may have to wait in line.
    pub(super) fn admit(
        &mut self,
        of: Transfer,
        is_new: bool,
        chunk_bytes: u64,
        now: Ticks,
    ) -> bool {
        let turns = self.0.entry(node_of(of.1)).or_default();
        let has_room = !is_new || turns.begun.get(&of).is_some_and(|sent| !sent.is_whole);
        if has_room || of.0 == FIRST_GROUP {
            return true;
        }
        turns.begun.remove(&of);
        if turns.waiting.insert(of) {
            turns.line.push_back(of);
        }
        let has_turn = turns.line.front() == Some(&of) && turns.has_room(chunk_bytes, now);
        if has_turn {
            turns.drop_first();
        }
        has_turn
    }

    /// Records that a chunk was sent.
    pub(super) fn add(&mut self, of: Transfer, sent: Sent, chunk_bytes: u64) {
        let begun = &mut self.0.entry(node_of(of.1)).or_default().begun;
        let is_tiny = sent.is_whole && sent.bytes < chunk_bytes / TINY_PART;
        if !is_tiny && begun.get(&of).is_none_or(|known| known.bytes < sent.bytes) {
            begun.insert(of, sent);
        }
    }

    /// Forgets the snapshots that have ended, or wait no more. Returns the groups that are next.
    pub(super) fn next_groups(
        &mut self,
        goes_on: impl Fn(Transfer) -> bool,
        waits: impl Fn(Transfer) -> bool,
    ) -> impl Iterator<Item = u64> {
        self.0.retain(|_, turns| {
            turns.begun.retain(|of, _| goes_on(*of));
            while turns.line.front().is_some_and(|of| !waits(*of) || turns.begun.contains_key(of)) {
                turns.drop_first();
            }
            !(turns.begun.is_empty() && turns.line.is_empty())
        });
        self.0.values().filter_map(|turns| Some(turns.line.front()?.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns which of a thousand groups may send their first chunk, of at most 100 bytes.
    fn sent(sending: &mut Sending, to: u64, bytes: u64, now: u64) -> Vec<u64> {
        let sent = Sent { bytes, is_whole: bytes < 100, until: Ticks(now + 10) };
        let sends = |group: &u64| {
            let of = (100 + group, ReplicaId(to));
            sending.admit(of, true, 100, Ticks(now)).then(|| sending.add(of, sent, 100)).is_some()
        };
        (0..1000).filter(sends).collect()
    }

    #[test]
    fn each_node_gets_a_few_long_snapshots_at_once_or_many_short_ones() {
        let sending = &mut Sending::default();
        let begun = [(1, 100), (2, 50), (3, 5)].map(|(to, bytes)| sent(sending, to, bytes, 0));
        assert_eq!(begun.map(|groups| groups.len()), [3, 60, 1000]);
        assert_eq!(sent(sending, 1, 100, 9), [0, 1, 2]);
        assert_eq!(sent(sending, 1, 100, 10), [0, 1, 2, 3], "none has got further");
        assert_eq!(sent(sending, 2, 50, 1), Vec::from_iter(60..120), "repetitions wait");
        let next = sending.next_groups(|(group, _)| group > 101, |(group, _)| group != 104);
        assert_eq!(Vec::from_iter(next), [105, 220]);
        assert_eq!(sent(sending, 1, 100, 11), [2, 3, 5]);
    }

    #[test]
    fn a_chunk_that_is_sent_again_makes_no_room_and_the_first_group_needs_none() {
        let sending = &mut Sending::default();
        assert_eq!(sent(sending, 1, 50, 0).len(), 60);
        let mut admit = |group, is_new| sending.admit((group, ReplicaId(1)), is_new, 100, Ticks(1));
        assert!(admit(100, false) && !admit(160, true));
        assert!(admit(FIRST_GROUP, true));
    }
}
