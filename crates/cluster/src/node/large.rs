//! More time for large transactions in several groups.
//!
//! A part of many megabytes takes seconds to arrive and to be replicated. Meanwhile its sender
//! repeats it only for another leader, and the groups with small parts must not abort the
//! transaction as left behind. So the node that drives it first tells their leaders how long it may
//! take, and again when it repeats a part. Nothing relies on that message: without it, an attempt
//! may be aborted.
//!
//! That time is for a quick network. While a node bears with another ([`Node::bear_with`]), the
//! timeouts of transactions run at a tenth of the speed. So they end even if a link stays full.

use base::KeyRange;
use base::limits::TRANSACTION_BYTES_MAX;
use bytes::Bytes;
use raft::{ReplicaId, Ticks};

use super::{Node, Output};
use crate::request::{Commit, Request};
use crate::state::TxnId;

/// A part gets one more election timeout for so many bytes.
const BYTES_PER_TIMEOUT: usize = 2 << 20;

/// The work for a key, as that for so many bytes.
const KEY_BYTES: usize = 64;

/// Time in which a part is taken for lost and its repetition is announced, in election timeouts.
const REPEAT_TIMEOUTS: u64 = 2;

/// More than the largest transaction needs.
const TIMEOUTS_MAX: u64 = 512;

/// How many times as long timeouts take while messages are held up.
const STRETCH: u64 = 10;

/// Returns the work for a part, in bytes.
fn work_of(part: &Commit) -> usize {
    let written = |(key, value): &(Bytes, Option<Bytes>)| {
        key.len() + value.as_ref().map_or(0, Bytes::len) + KEY_BYTES
    };
    let scanned = |range: &KeyRange| 2 * range.start.len() + KEY_BYTES;
    let read = part.points.iter().map(|key| key.len() + KEY_BYTES);
    part.writes.iter().map(written).chain(read).chain(part.ranges.iter().map(scanned)).sum()
}

/// Returns the election timeouts that some parts may take more than small ones.
pub(super) fn timeouts_of(parts: &[Commit]) -> u64 {
    (parts.iter().map(work_of).sum::<usize>() / BYTES_PER_TIMEOUT) as u64
}

/// Returns true if a part can be promised together with a record that lists these keys. Only a
/// commit has room for its record beyond the limit of a transaction.
pub(super) fn has_room_for_record(part: &Commit, keys: &[Bytes]) -> bool {
    work_of(part) + keys.iter().map(Bytes::len).sum::<usize>() < TRANSACTION_BYTES_MAX / 2
}

/// A request of a large transaction that was sent, and is not taken for lost yet.
#[derive(Debug, Clone, Copy)]
pub(super) struct Underway {
    pub(super) to: ReplicaId,
    /// The election timeouts that it gets more, and when they are over.
    pub(super) timeouts: u64,
    pub(super) until: Ticks,
}

impl Underway {
    /// Returns true if it may still arrive at the leader, as far as that is known.
    pub(super) fn may_arrive(self, leader: Option<ReplicaId>, now: Ticks) -> bool {
        now < self.until && leader.is_none_or(|leader| leader == self.to)
    }
}

impl Node {
    /// Gives transactions most of the time back that has passed since the last call, but for pauses
    /// between such calls.
    pub(super) fn stretch_timeouts(&mut self) {
        let before = std::mem::replace(&mut self.commits.stretched_at, self.now);
        let passed = (self.now.0 - before.0).min(self.options.raft.election_timeout_ticks / 2);
        let ticks = passed - passed.div_ceil(STRETCH);
        self.commits.put_off(ticks);
        // Or this node would give its shards to the one that fills the link.
        self.time.excuse(ticks, self.now);
        self.calls.put_parts_off(ticks);
        let promising = self.replicas().filter(|(_, replica)| replica.expects_ends());
        for group in promising.map(|(group, _)| group).collect::<Vec<_>>() {
            self.touch(group).into_iter().for_each(|replica| replica.put_ends_off(ticks));
        }
    }

    /// Tells the leaders of the groups of a transaction, if it is large, how long it may take from
    /// now on. `repeated` is a key of the part that is sent again. Many parts are repeated at once
    /// when a node stops, so all groups are told at most four times in an election timeout.
    pub(super) fn announce(
        &mut self,
        number: u64,
        repeated: Option<&Bytes>,
        out: &mut Vec<Output>,
    ) {
        let pause = (self.now, self.options.raft.election_timeout_ticks / 4);
        let Some((txn, keys)) = self.commits.take_announced(number, repeated, pause) else {
            return;
        };
        let timeouts = self.commits.longer_of(number) + REPEAT_TIMEOUTS;
        for key in keys {
            if !self.tell_leader(&key, (super::calls::ANNOUNCEMENT, timeouts), txn, out) {
                self.take_announcement(&key, txn, timeouts);
            }
        }
    }

    pub(super) fn take_announcement(&mut self, key: &[u8], txn: TxnId, timeouts: u64) {
        let group = self.group_for(key, &Request::Begin);
        if let Some(replica) = group.and_then(|group| self.touch(group)) {
            replica.allow_for(txn, timeouts.min(TIMEOUTS_MAX));
        }
    }
}
