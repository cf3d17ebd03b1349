//! Reads that see everything that was acknowledged before they began.
//!
//! ```text
//!   quorum    read ── heartbeat, round 7 ──► a quorum answers round 7 ── ReadOk
//!             no later leader can have been elected before the answers, so none has acknowledged
//!             anything before the read began (ReadIndex, thesis §6.4)
//!
//!   lease     read ── ReadOk at once, while a quorum has promised to give no vote (`lease`)
//! ```
//!
//! Both return the commit index of the moment in which the read arrived, and both wait for the
//! leader's first own commit: before that it may not know everything that an earlier leader
//! acknowledged (§8).

use super::{Raft, Role};
use crate::{LogIndex, Output, ReadMode};

/// A read that waits for a round of heartbeats.
#[derive(Debug, Clone, Copy)]
pub(super) struct PendingRead {
    pub(super) id: u64,
    index: LogIndex,
    round: u64,
}

impl Raft {
    pub(super) fn read(&mut self, id: u64, mode: ReadMode, out: &mut Vec<Output>) {
        if self.role != Role::Leader {
            out.push(Output::ReadFailed { id, reason: self.not_leader() });
            return;
        }
        let needs_nobody = mode == ReadMode::Lease && self.has_lease();
        if !(self.is_quiet && self.rests_at_once() && needs_nobody) {
            self.rouse();
            self.leading.busy_at = self.now;
        }
        if self.commit < self.leading.begins_at && !cfg!(mutant = "reads_before_own_commit") {
            self.leading.early_reads.push((id, mode));
        } else {
            self.admit_read(id, mode, out);
            self.serve_reads(out);
        }
    }

    pub(super) fn admit_early_reads(&mut self, out: &mut Vec<Output>) {
        if self.commit >= self.leading.begins_at && !self.leading.early_reads.is_empty() {
            for (id, mode) in std::mem::take(&mut self.leading.early_reads) {
                self.admit_read(id, mode, out);
            }
            self.serve_reads(out);
        }
    }

    fn admit_read(&mut self, id: u64, mode: ReadMode, out: &mut Vec<Output>) {
        let index = self.commit;
        if mode == ReadMode::Lease && self.has_lease() || cfg!(mutant = "reads_without_asking") {
            out.push(Output::ReadOk { id, index });
            return;
        }
        // A round under way began before this read, and may have been answered before it too.
        let round = if cfg!(mutant = "reads_join_running_round") {
            self.leading.round
        } else {
            self.leading.round + 1
        };
        self.leading.reads.push_back(PendingRead { id, index, round });
    }

    /// Answers reads of rounds that a quorum has answered; begins a round for the waiting ones.
    pub(super) fn serve_reads(&mut self, out: &mut Vec<Output>) {
        if self.leading.reads.is_empty() {
            return;
        }
        loop {
            let reached = self.round_of_quorum();
            while let Some(read) = self.leading.reads.front()
                && read.round <= reached
            {
                out.push(Output::ReadOk { id: read.id, index: read.index });
                self.leading.reads.pop_front();
            }
            // One round at a time for reads: reads that arrive meanwhile share the next one. They
            // wait for no other round, whose answers may be in no hurry.
            if self.leading.reads.front().is_none_or(|first| first.round <= self.leading.round) {
                return;
            }
            // The others need no further heartbeats for it, if there are only reads.
            let is_quiet = self.rests_at_once() && self.is_at_rest();
            self.broadcast_heartbeat(is_quiet, out);
        }
    }

    /// Returns true if reads wait for a round of heartbeats.
    pub fn has_reads(&self) -> bool {
        !self.leading.reads.is_empty()
    }

    fn has_lease(&self) -> bool {
        self.lease_until().is_some_and(|end| self.now < end)
    }

    fn round_of_quorum(&self) -> u64 {
        let (me, leading) = (self.id, &self.leading);
        self.config().reached_by_quorum(|id| match leading.get(id) {
            Some(progress) => progress.acked_round,
            None if id == me => leading.round,
            None => 0,
        })
    }
}
