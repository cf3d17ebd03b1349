//! The lease of a leader, and the promises of its followers on which it rests (thesis §6.4.1).
//!
//! ```text
//!   leader     heartbeat, sent at t ──► a quorum has answered: a lease until t + 0.9 timeouts
//!   follower   it has heard the leader ──► no vote for one election timeout of its own clock
//! ```
//!
//! The lease is counted from when the heartbeat was *sent*, by the leader's clock alone: the answer
//! returns that time. A tenth is taken off because clocks may differ in rate by that much.
//!
//! # Without heartbeats
//! A driver with many quiet groups can renew their promises with one message between two nodes. At
//! the leader it counts the renewals with [`Answers`]. At a follower it calls
//! [`Raft::keep_promise`] before any input that [`Raft::may_vote_on`] names. After that it must not
//! renew the promise.

use std::sync::Arc;

use super::{Raft, Role};
use crate::{Body, Config, Input, ReplicaId, Ticks};

/// The heartbeats that the voters of a leader have answered. This is a copy, so that any thread
/// can find the end of the lease. The default has no lease.
#[derive(Debug, Clone, Default)]
pub struct Answers {
    leader: ReplicaId,
    /// `None` if the replica does not lead, or may have no lease.
    config: Option<Arc<Config>>,
    lease_ticks: u64,
    /// When the newest heartbeat was sent that each voter has answered.
    sent: Vec<(ReplicaId, Ticks)>,
}

impl Answers {
    /// Returns the other voters that have answered in this term.
    pub fn voters(&self) -> impl Iterator<Item = ReplicaId> {
        self.sent.iter().map(|(id, _)| *id)
    }

    /// Returns the end of the lease. `renewed` gets a voter and the time of its last heartbeat, and
    /// returns the time from which its promise counts.
    pub fn lease_end(
        &self,
        now: Ticks,
        renewed: impl Fn(ReplicaId, Ticks) -> Ticks,
    ) -> Option<Ticks> {
        let promised = |voter| {
            let (_, sent) = self.sent.iter().find(|(id, _)| *id == voter)?;
            Some(renewed(voter, *sent))
        };
        let since = promised_since(self.config.as_ref()?, self.leader, now, promised)?;
        Some(since.after(self.lease_ticks))
    }
}

/// Returns the latest time from which the promises of a quorum count.
fn promised_since(
    config: &Config,
    leader: ReplicaId,
    now: Ticks,
    promised: impl Fn(ReplicaId) -> Option<Ticks>,
) -> Option<Ticks> {
    // The time plus one, so that zero is "never".
    let since = config.reached_by_quorum(|id| match id == leader {
        true => now.0 + 1,
        false => promised(id).map_or(0, |since| since.0.min(now.0) + 1),
    });
    since.checked_sub(1).map(Ticks)
}

/// The side of the leader.
impl Raft {
    /// Returns until when this replica may answer reads on its own, if it leads with a lease.
    pub fn lease_until(&self) -> Option<Ticks> {
        let answered = |id| self.leading.get(id)?.acked_sent;
        let since = promised_since(self.lease_config()?, self.id, self.now, answered)?;
        Some(since.after(self.lease_ticks()))
    }

    /// Brings a copy of the answers up to date. Call this after each step, before its messages are
    /// sent: one of them may end the lease.
    pub fn copy_answers(&self, to: &mut Answers) {
        let config = self.lease_config();
        if config.map(Arc::as_ptr) != to.config.as_ref().map(Arc::as_ptr) {
            to.config = config.cloned();
        }
        (to.leader, to.lease_ticks) = (self.id, self.lease_ticks());
        to.sent.clear();
        let Some(config) = config else { return };
        to.sent.reserve_exact(self.leading.progress.len());
        let voters = self.leading.progress.iter().filter(|it| config.is_voter(it.id));
        to.sent.extend(voters.filter_map(|it| Some((it.id, it.acked_sent?))));
    }

    /// Returns the voters whose promises count, if this replica may have a lease.
    fn lease_config(&self) -> Option<&Arc<Config>> {
        (self.role == Role::Leader && !self.leading.is_lease_void).then(|| self.config())
    }

    fn lease_ticks(&self) -> u64 {
        let timeout = self.options.election_timeout_ticks;
        match () {
            () if cfg!(mutant = "lease_too_long") => timeout * 3,
            () => timeout / 10 * 9 + timeout % 10 * 9 / 10,
        }
    }
}

/// The side of a follower.
impl Raft {
    /// Returns true if an input may make this replica vote, for another one or for itself. An
    /// election that the leader has asked for does not count, because that leader has no lease.
    pub fn may_vote_on(&self, now: Ticks, input: &Input) -> bool {
        let now = self.now.max(now);
        let is_free = now >= self.promised_until;
        self.role != Role::Leader
            && match input {
                // Also for a learner, because a recovery may make it the only voter.
                Input::Tick => !self.is_quiet && now >= self.deadline,
                Input::Campaign | Input::Force { .. } => true,
                Input::Message(message) if message.term >= self.term() => match message.body {
                    // A quiet replica first waits for its leader again.
                    Body::PreVote { .. } => is_free && !self.is_quiet,
                    Body::Vote { is_transfer, .. } => is_free && !is_transfer,
                    _ => false,
                },
                _ => false,
            }
    }

    /// Keeps a promise that the driver has given at some time, as if a heartbeat had come then.
    pub fn keep_promise(&mut self, given_at: Ticks) {
        let timeout = self.options.election_timeout_ticks;
        let until = given_at.after(timeout);
        self.promised_until = self.promised_until.max(until);
        if self.deadline < until {
            self.deadline = until.after(self.random.below(timeout.max(1)));
        }
    }
}
