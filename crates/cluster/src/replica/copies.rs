//! Reads of a replica's rows by other threads, also where it does not lead.
//!
//! ```text
//!   copy                                              leader
//!     │ a read at 70: the last commit here is of 40
//!     │ ──────────────── up to 70? ──────────────────► lets 70 pass, still leads, all is applied
//!     │ ◄──────────────── entry 12 ─────────────────── later commits are above 70
//!     │ entry 12 is applied: from now on the rows at 70 or below are what they will always be
//! ```
//!
//! A shard that has commits above 70 needs no question, because commits are in the log in the order
//! of their timestamps.
//!
//! # Invariants
//! * No read counts whose rows were replaced or erased as a whole meanwhile: the copy ends before
//!   that, and a reader asks afterwards whether it has ended.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use base::{Gap, KeyRange, Timestamp};
use raft::LogIndex;

use super::Replica;

/// The rows of a replica, as long as they are there.
#[derive(Debug, Clone)]
pub struct RowCopy {
    is_whole: Arc<AtomicBool>,
    gap: Gap,
}

impl RowCopy {
    /// Returns true if everything that was read before this call was right.
    pub fn is_whole(&self) -> bool {
        self.is_whole.load(Ordering::SeqCst)
    }

    /// Returns the moments whose commits the group may have lost.
    pub fn gap(&self) -> Gap {
        self.gap
    }
}

impl Replica {
    /// Returns false while it waits for its first snapshot. A node that has just joined has the
    /// keys of the first group, and none of the rows.
    pub fn has_data(&self) -> bool {
        self.state.applied.index > LogIndex(0)
    }

    /// Returns the rows, if what some keys have at a timestamp is decided and here.
    pub(crate) fn copy_at(
        &mut self,
        epoch: u64,
        keys: &[KeyRange],
        ts: Timestamp,
    ) -> Option<RowCopy> {
        let (index, closed) = self.closed;
        let is_closed = ts <= closed && self.state.applied.index >= index;
        let is_here = self.state.epoch == epoch
            && !self.is_removed
            && self.has_data()
            && ts >= self.state.gc_ts
            && (ts <= self.state.last_ts || is_closed);
        if !is_here || keys.iter().any(|keys| self.is_unsettled(keys, ts)) {
            return None;
        }
        let copy = self.copy.get_or_insert_with(|| RowCopy {
            is_whole: Arc::new(AtomicBool::new(true)),
            gap: Gap::default(),
        });
        copy.gap = self.state.gap;
        Some(copy.clone())
    }

    /// Ends the reads of the rows, because they are about to be replaced or erased.
    pub(crate) fn end_copy(&mut self) {
        if let Some(copy) = self.copy.take() {
            copy.is_whole.store(false, Ordering::SeqCst);
        }
    }

    /// Returns the entry with which the rows at a timestamp are complete, if this replica leads and
    /// has let the timestamp pass.
    pub(crate) fn closed_at(&self, ts: Timestamp) -> Option<LogIndex> {
        let shard = self.shard().filter(|shard| shard.visible() >= ts)?;
        shard.log().failure().is_none().then_some(self.state.applied.index)
    }

    /// Records that this replica was sure of a timestamp while it led: it has everything up to
    /// that. One that was made anew since has never led.
    pub(crate) fn led_until(&mut self, sure: Timestamp) {
        if self.leaderships > 0 {
            self.learn_closed(LogIndex(0), sure);
        }
    }

    /// Records what the leader has answered to that question.
    pub(crate) fn learn_closed(&mut self, index: LogIndex, ts: Timestamp) {
        if ts > self.closed.1 {
            self.closed = (index, ts);
        }
    }
}
