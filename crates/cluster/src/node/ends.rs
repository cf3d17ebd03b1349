//! Ends of promises for which nothing waits: they go into the log with the next commit.
//!
//! ```text
//!   group 3   Promise a ── answered        Decide a ·········┐
//!   group 7                                        Promise b ┴─ one write, one packet to each node
//! ```
//!
//! A client has its answer before the promises of its transaction end, and often sends the next one
//! at once. That would wait for the disk behind those ends, on every node. So an end is postponed
//! until a group that is led here has entries anyway, and for a short time at most.
//!
//! The request to end another group's promise waits for a packet in the same way, unless some end
//! was wanted of late.
//!
//! Whatever meets the promise ends the wait: a read, a write, a watch. If that happens in another
//! group than the one with the record, its leader reminds the leader of that one.
//!
//! # Invariants
//! * A postponed request has had no effect, like one that is still on its way. So nothing but speed
//!   depends on this, or on a reminder.

use raft::Ticks;

use super::commits::record_key;
use super::{Node, Output};
use crate::replica::Replica;
use crate::request::Request;
use crate::state::Outcome;

/// After an end was wanted, ends are sent at once for this multiple of their usual wait.
const WANTED_WAITS: u64 = 20;

/// The postponed ends of a node.
pub(super) struct Ends {
    /// For how long one is postponed at most; zero: not at all.
    wait_ticks: u64,
    /// Groups, ids and requests.
    postponed: Vec<(u64, u64, Request)>,
    until: Option<Ticks>,
    /// From when on no end counts as wanted of late.
    calm_at: Ticks,
}

impl Ends {
    pub(super) fn new(wait_ticks: u64) -> Ends {
        Ends { wait_ticks, postponed: Vec::new(), until: None, calm_at: Ticks(0) }
    }

    pub(super) fn next_deadline(&self) -> Option<Ticks> {
        self.until
    }

    /// Records that something waits for the end of a promise.
    pub(super) fn note_wanted(&mut self, now: Ticks) {
        self.calm_at = now.after(WANTED_WAITS * self.wait_ticks);
    }

    /// Returns true if requests to end promises may wait for other messages.
    pub(super) fn is_calm(&self, now: Ticks) -> bool {
        self.wait_ticks > 0 && now >= self.calm_at
    }
}

impl Node {
    /// Returns true if a request ends a promise for which nothing waits. An aborted transaction
    /// does not count: it is about to come again, with the same keys.
    pub(super) fn can_postpone(&self, group: u64, request: &Request) -> bool {
        let (Request::Decide { txn, outcome } | Request::End { txn, outcome, .. }) = request else {
            return false;
        };
        let shard = self.replica(group).and_then(Replica::shard);
        self.ends.wait_ticks > 0
            && *outcome != Outcome::Aborted
            && shard.is_some_and(|shard| shard.can_end_later(txn))
    }

    pub(super) fn postpone_end(&mut self, group: u64, id: u64, request: Request) {
        self.ends.until.get_or_insert(self.now.after(self.ends.wait_ticks));
        self.ends.postponed.push((group, id, request));
    }

    /// Has the postponed ends take place if it is time, and sends reminders. Returns true if there
    /// may be more to do.
    pub(super) fn follow_ends(&mut self, out: &mut Vec<Output>) -> bool {
        if self.ends.wait_ticks == 0 {
            return false;
        }
        let mut is_due = self.ends.until.is_some_and(|until| until <= self.now);
        let mut wanted = Vec::new();
        for replica in self.touched.iter().filter_map(|group| self.replicas.get(group)) {
            is_due |= replica.has_just_proposed();
            wanted.extend(replica.take_wanted());
        }
        for part in &wanted {
            self.ends.note_wanted(self.now);
            let is_its = |(.., request): &(u64, u64, Request)| match request {
                Request::Decide { txn, .. } | Request::End { txn, .. } => *txn == part.txn,
                _ => false,
            };
            match self.ends.postponed.iter().any(is_its) {
                true => is_due = true,
                false => self.remind(&record_key(part.anchor.as_ref()), part.txn, out),
            }
        }
        if !is_due || self.ends.until.take().is_none() {
            return !wanted.is_empty();
        }
        let postponed = std::mem::take(&mut self.ends.postponed);
        let groups: Vec<u64> = postponed.iter().map(|(group, ..)| *group).collect();
        for (group, id, request) in postponed {
            self.ask_now(group, id, request, out);
        }
        for group in groups {
            self.touch(group).into_iter().for_each(|replica| replica.join_write(out));
        }
        true
    }
}
