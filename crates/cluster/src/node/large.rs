//! More time for large transactions in several groups.
//!
//! A part of many megabytes takes seconds to arrive and to be replicated. Meanwhile its sender must
//! not repeat it, and the groups with small parts must not abort the transaction as left behind. So
//! the node that drives it first tells their leaders how long it may take. Nothing relies on that
//! message: without it, an attempt may be aborted.

use base::KeyRange;
use bytes::Bytes;

use super::{Node, Output};
use crate::request::{Commit, Request};
use crate::state::TxnId;

/// A part gets one more election timeout for so many bytes.
const BYTES_PER_TIMEOUT: usize = 2 << 20;

/// The work for a key, as that for so many bytes.
const KEY_BYTES: usize = 64;

/// More than the largest transaction needs.
const TIMEOUTS_MAX: u64 = 512;

/// Returns the election timeouts that some parts may take more than small ones.
pub(super) fn timeouts_of(parts: &[Commit]) -> u64 {
    let written = |(key, value): &(Bytes, Option<Bytes>)| {
        key.len() + value.as_ref().map_or(0, Bytes::len) + KEY_BYTES
    };
    let scanned = |range: &KeyRange| 2 * range.start.len() + KEY_BYTES;
    let bytes = |part: &Commit| {
        let read = part.points.iter().map(|key| key.len() + KEY_BYTES);
        let read = read.chain(part.ranges.iter().map(scanned));
        part.writes.iter().map(written).chain(read).sum::<usize>()
    };
    (parts.iter().map(bytes).sum::<usize>() / BYTES_PER_TIMEOUT) as u64
}

/// The same for a request.
pub(super) fn timeouts_for(request: &Request) -> u64 {
    match request {
        Request::Promise(part) | Request::Commit(part) => timeouts_of(std::slice::from_ref(part)),
        _ => 0,
    }
}

impl Node {
    /// Tells the leader of the group with a key that a transaction may take so many election
    /// timeouts longer.
    pub(super) fn announce(
        &mut self,
        key: &[u8],
        txn: TxnId,
        timeouts: u64,
        out: &mut Vec<Output>,
    ) {
        if !self.tell_leader(key, (super::calls::ANNOUNCEMENT, timeouts), txn, out) {
            self.take_announcement(key, txn, timeouts);
        }
    }

    pub(super) fn take_announcement(&mut self, key: &[u8], txn: TxnId, timeouts: u64) {
        let group = self.group_for(key, &Request::Begin);
        if let Some(replica) = group.and_then(|group| self.touch(group)) {
            replica.allow_for(txn, timeouts.min(TIMEOUTS_MAX));
        }
    }
}
