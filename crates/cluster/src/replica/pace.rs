//! Writers wait for a replica that would never catch up otherwise.
//!
//! A snapshot is of use only if the leader still has the entries behind it when it has arrived, and
//! the memory for those is limited. If one has arrived too late, the next one takes as long. So
//! while that is sent, the log may fill that memory only as fast as the snapshot goes on.
//!
//! ```text
//!   snapshot   ├───────────sent───────────┼──────────────────┤  as long as the one before
//!   log        ├──────────allowed─────────┼──────────────────┼───── for catching up ─────┤
//! ```
//!
//! Commits are slowed, and never stopped: after half an election timeout the next batch goes on.

use raft::{LogIndex, Other, ReplicaId, Ticks};

use super::Replica;
use crate::node::Output;

/// Election timeouts within which a further snapshot for the same replica counts as a repetition.
const AGAIN_TIMEOUTS: u64 = 240;

/// The last snapshot that was sent to its end, or its repetition.
pub(super) struct Pace {
    to: ReplicaId,
    /// The last entry in the snapshot.
    index: LogIndex,
    /// The length of the last whole one.
    whole_bytes: u64,
    /// When the last chunk was sent.
    sent_at: Ticks,
    /// `None` unless it is a repetition.
    again: Option<Again>,
}

/// How far a repetition has come, and the log with it.
#[derive(Default)]
struct Again {
    sent_bytes: u64,
    logged_bytes: u64,
    logged_at: Ticks,
}

impl Replica {
    /// Records that a chunk is sent, which ends at `end` of the snapshot up to an entry.
    pub(super) fn pace_chunk(
        &mut self,
        (to, index): (ReplicaId, LogIndex),
        (end, is_last): (u64, bool),
        out: &mut Vec<Output>,
    ) {
        let now = self.now;
        let is_for_another = self.pace.as_ref().is_some_and(|it| it.to != to && it.again.is_some());
        if is_last && !is_for_another {
            let pace = Pace { to, index, whole_bytes: end, sent_at: now, again: None };
            self.pace = Some(Box::new(pace));
        }
        let Some(pace) = self.pace.as_mut().filter(|pace| pace.to == to) else { return };
        if index > pace.index {
            (pace.index, pace.again) = (index, Some(Again::default()));
            out.push(Output::SnapshotRepeated(self.group));
        }
        pace.sent_at = now;
        pace.again.iter_mut().for_each(|again| again.sent_bytes = end);
    }

    /// Forgets a snapshot of long ago, unless its repetition has been waiting for its turn.
    pub(super) fn expire_pace(&mut self) {
        let lasts = AGAIN_TIMEOUTS * self.options.raft.election_timeout_ticks;
        let counts = |it: &Pace| self.now < it.sent_at.after(lasts) || self.wants_chunk_for(it.to);
        if !self.pace.as_deref().is_some_and(counts) {
            self.pace = None;
        }
    }

    /// Forgets the snapshots of a receiver that was given up, so that its next one is no
    /// repetition.
    pub(super) fn end_pace(&mut self, to: ReplicaId) {
        self.pace.take_if(|pace| pace.to == to);
    }

    /// Records that entries were proposed, which take so much memory.
    pub(super) fn pace_entries(&mut self, bytes: usize) {
        if let Some(again) = self.pace.as_mut().and_then(|pace| pace.again.as_mut()) {
            (again.logged_bytes, again.logged_at) = (again.logged_bytes + bytes as u64, self.now);
        }
    }

    /// Returns true while a snapshot is repeated for a replica.
    pub(super) fn repeats_snapshot(&self, to: ReplicaId) -> bool {
        self.pace.as_ref().is_some_and(|pace| pace.to == to && pace.again.is_some())
    }

    /// Returns true if commits wait for a snapshot. They are tried again with each chunk, and each
    /// heartbeat.
    pub(super) fn is_ahead_of_snapshot(&self) -> bool {
        let Some(pace) = &self.pace else { return false };
        let Some(again) = &pace.again else { return false };
        let timeout = self.options.raft.election_timeout_ticks;
        let is_of_use = pace.index >= self.raft.base().index;
        // With such a replica the group does not fall quiet, so there are further steps.
        let is_receiver = |other: Other| {
            other.id == pace.to && other.gets_snapshot && self.now < other.heard_at.after(timeout)
        };
        let goes_on = self.now < pace.sent_at.after(timeout) && self.raft.others().any(is_receiver);
        let room = Replica::kept_bytes_max(&self.engine) as u128 * 3 / 4;
        let sent = u128::from(again.sent_bytes.min(pace.whole_bytes));
        let is_ahead = u128::from(again.logged_bytes) * u128::from(pace.whole_bytes) > room * sent;
        is_of_use && goes_on && is_ahead && self.now < again.logged_at.after(timeout / 2)
    }
}
