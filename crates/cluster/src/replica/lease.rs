//! The lease of a leader, by which it reads without asking the others. It rests on heartbeats, and
//! in a quiet group on the [support](crate::support) of the followers' nodes.
//!
//! ```text
//!   a read ─► heartbeats give a lease? ── no ─► support does? ── no ─► a round to a majority
//! ```
//!
//! # Invariants
//! * A lease is updated before anything is sent that may end it.

use std::sync::Arc;

use raft::{Answers, Raft, ReadMode, Role, Ticks};
use storage::sync::{AtomicU64, Mutex, Ordering, lock};

use super::Replica;
use crate::ids::node_of;
use crate::options::FIRST_GROUP;
use crate::support::Support;

/// The clock by which leases are kept, for any thread.
pub(crate) type LeaseClock = Arc<dyn Fn() -> Ticks + Send + Sync>;

/// The lease of one leadership, for any thread.
pub(super) struct Lease {
    /// Its end as far as it is known, in ticks; 0 without one. Written under the lock of `answers`.
    until: AtomicU64,
    answers: Mutex<Answers>,
    /// `None` in the first group, which never falls quiet.
    support: Option<Arc<Support>>,
    /// `None` if threads are not to rely on it.
    clock: Option<LeaseClock>,
}

impl Lease {
    pub(super) fn new(support: Option<Arc<Support>>, clock: Option<LeaseClock>) -> Lease {
        Lease { until: AtomicU64::new(0), answers: Mutex::default(), support, clock }
    }

    /// Copies the answers to heartbeats, and the end of the lease that they give.
    pub(super) fn update(&self, raft: &Raft) {
        let mut answers = lock(&self.answers);
        if self.support.is_some() {
            raft.copy_answers(&mut answers);
        }
        self.until.store(raft.lease_until().map_or(0, |until| until.0), Ordering::Release);
    }

    /// Ends it with the leadership.
    pub(super) fn end(&self) {
        let mut answers = lock(&self.answers);
        *answers = Answers::default();
        self.until.store(0, Ordering::Release);
    }

    /// Returns true if no other replica can lead now. If heartbeats do not show that, the node asks
    /// for support from now on.
    pub(super) fn holds(&self) -> bool {
        self.clock.as_ref().is_some_and(|clock| self.holds_at(clock()))
    }

    fn holds_at(&self, now: Ticks) -> bool {
        if now.0 < self.until.load(Ordering::Acquire) {
            return true;
        }
        let Some(support) = &self.support else { return false };
        let answers = lock(&self.answers);
        support.want(&answers, now);
        let until = support.lease_end(&answers, now).unwrap_or_default();
        self.until.store(until.0, Ordering::Release);
        now < until
    }

    /// Returns its end by the support that the node has.
    fn supported_until(&self, now: Ticks) -> Option<Ticks> {
        self.support.as_ref()?.lease_end(&lock(&self.answers), now)
    }
}

impl Replica {
    /// Returns until when this replica may answer reads on its own, if it leads with a lease.
    pub(crate) fn lease_until(&self, now: Ticks) -> Option<Ticks> {
        let supported = self.leader_log().and_then(|log| log.lease.supported_until(now));
        self.raft.lease_until().max(supported)
    }

    /// Checks that this replica still leads. The result is an output of the protocol, for the read
    /// with this id.
    pub(super) fn confirm_leadership(&mut self, id: u64) {
        // Other threads bring reads and timestamps during a step, which may have stalled for longer
        // than the lease.
        if let Some(clock) = &self.clock {
            self.now = self.now.max(clock());
        }
        let mode = self.options.read_mode;
        let is_supported = |lease: &Lease| {
            // This step may have ended it.
            lease.update(&self.raft);
            lease.holds_at(self.now)
        };
        let is_over = self.raft.lease_until().is_none_or(|until| until <= self.now);
        let log = self.leader_log().filter(|_| mode == ReadMode::Lease && is_over);
        match log.is_some_and(|log| is_supported(&log.lease)) {
            true => {
                self.raft_out.push(raft::Output::ReadOk { id, index: self.raft.commit_index() })
            }
            false => self.raft_step(raft::Input::Read { id, mode }),
        }
    }

    /// Returns true if this replica leads, or has a leader whose lease may still run.
    pub(super) fn is_led(&self) -> bool {
        // A blank replica has no timeout at which it would withdraw, and no data to be forced with.
        let is_promised = |it| !self.state.is_blank() && self.support.is_promised(it, self.now);
        self.raft.is_led(self.now) || self.binding.is_some_and(is_promised)
    }

    /// Binds this replica to the node of its leader, or withdraws the support before it votes. Call
    /// this before each input of the protocol.
    pub(super) fn follow_support(&mut self, input: &raft::Input) {
        match input {
            raft::Input::Message(message)
                if message.body.is_from_leader() && message.term >= self.raft.term() =>
            {
                // The first group has its heartbeats, and its elections concern no other.
                let is_supported = self.group != FIRST_GROUP;
                self.binding = is_supported.then(|| self.support.bind(node_of(message.from)));
            }
            _ if self.raft.role() == Role::Leader => self.binding = None,
            _ => {
                let binding = self.binding.take_if(|_| self.raft.may_vote_on(self.now, input));
                if let Some(given_at) = binding.and_then(|it| self.support.withdraw(it)) {
                    self.raft.keep_promise(given_at);
                }
            }
        }
    }
}
