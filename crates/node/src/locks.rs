//! Which shards have locks: a commit in several shards asks only those whether it has to wait.
//!
//! ```text
//!   a lock is asked for ──► leader of the shard ── at once, then each second ──► all nodes
//!                                                  while there are locks
//! ```
//!
//! So locks cost nothing where none are used. A commit that comes before the message does not wait,
//! and the holder of the lock then gets a conflict: correctness never depends on locks.
//!
//! # Format
//! A message for the group [`placement::ANNOUNCED`]: `| 5 | shard, a varint |`. Programs that do
//! not know its first byte ignore it.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use base::codec::{Reader, put_varint};
use bytes::Bytes;
use placement::ANNOUNCED;
use raft::Ticks;

use crate::running::Node;
use crate::shared::Shared;

/// The first byte of the message.
const HAS_LOCKS: u8 = 5;

/// Time between two messages about a shard.
const TELL_EVERY_TICKS: u64 = 1000;

/// For how long a message counts: the next one may be lost.
const GOOD_FOR_TICKS: u64 = 3000;

/// The shards with locks.
#[derive(Default)]
pub(crate) struct LockedShards(Mutex<Known>);

#[derive(Default)]
struct Known {
    /// When each was last said to have locks, by any node.
    heard: BTreeMap<u64, Ticks>,
    /// When this node has said so.
    told: BTreeMap<u64, Ticks>,
}

impl Known {
    /// Records that a shard of this node has locks. Returns true if the others are to be told.
    fn note(&mut self, shard: u64, now: Ticks) -> bool {
        let is_due = self.told.get(&shard).is_none_or(|at| at.after(TELL_EVERY_TICKS) <= now);
        if is_due {
            self.told.insert(shard, now);
            self.heard.insert(shard, now);
        }
        is_due
    }

    /// Forgets what is too old, and returns the shards of which this node has told lately.
    fn sweep(&mut self, now: Ticks) -> Vec<u64> {
        for shards in [&mut self.heard, &mut self.told] {
            shards.retain(|_, at| at.after(GOOD_FOR_TICKS) > now);
        }
        self.told.keys().copied().collect()
    }
}

impl LockedShards {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes a message of another node; returns false if it is about something else.
    pub(crate) fn hear(&self, bytes: &[u8], now: Ticks) -> bool {
        let Some(shard) = bytes.strip_prefix(&[HAS_LOCKS]) else { return false };
        self.known().heard.extend(Reader::new(shard).varint().map(|shard| (shard, now)));
        true
    }
}

fn encode(shard: u64) -> Bytes {
    let mut bytes = vec![HAS_LOCKS];
    put_varint(&mut bytes, shard);
    bytes.into()
}

impl Shared {
    fn note_locks(&self, shard: u64, now: Ticks) {
        if !self.locked.known().note(shard, now) {
            return;
        }
        let bytes = encode(shard);
        for (node, _) in self.addresses().iter() {
            if self.peers.send_now(node, ANNOUNCED, bytes.clone()) {
                self.mailbox.wake();
            }
        }
    }

    /// Tells again of the shards whose locks are still held.
    pub(crate) fn look_at_locks(&self, node: &cluster::Node, now: Ticks) {
        let lately = self.locked.known().sweep(now);
        for group in lately {
            if node.replica(group).and_then(|it| it.shard()).is_some_and(|it| it.has_locks()) {
                self.note_locks(group, now);
            }
        }
    }
}

impl Node {
    /// Lets all nodes know that a lock is asked for in a shard that this one leads.
    pub fn note_locks(&self, shard: u64) {
        self.shared.note_locks(shard, self.shared.now());
    }

    /// Returns true if a shard has had locks in the last seconds.
    pub fn may_have_locks(&self, shard: u64) -> bool {
        self.shared.locked.known().heard.contains_key(&shard)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn others_are_told_of_locks_once_a_second_and_forget_them_after_three() {
        let (leader, other) = (LockedShards::default(), LockedShards::default());
        let told = [0, 999, 1000].map(|now| leader.known().note(700, Ticks(now)));
        assert_eq!(told, [true, false, true]);
        assert!(other.hear(&encode(700), Ticks(1000)) && !other.hear(&[1, 7], Ticks(1000)));
        for (now, is_known) in [(3999, true), (4000, false)] {
            assert_eq!(leader.known().sweep(Ticks(now)) == [700], is_known);
            assert_eq!(other.known().sweep(Ticks(now)), []);
            assert_eq!(other.known().heard.contains_key(&700), is_known);
        }
    }
}
