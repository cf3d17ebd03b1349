//! Promises that are told before their leader knows that they are committed. [`crate::node`] says
//! why.

use base::Timestamp;
use raft::{Position, ReplicaId};

use super::{Answer, Replica};
use crate::ids::replica_on;
use crate::options::FIRST_GROUP;

/// A promise that holds as soon as a replica has acknowledged its entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EarlyPromise {
    pub(crate) group: u64,
    pub(crate) replica: ReplicaId,
    pub(crate) entry: Position,
    pub(crate) since: Timestamp,
}

impl Replica {
    /// Returns the promise that a request has asked for, if its answer only waits for the replica
    /// of one node.
    pub(crate) fn early_promise(&self, id: u64, node: ReplicaId) -> Option<EarlyPromise> {
        // The time of the cluster reaches a timestamp of the first group only once that is visible.
        let leading = self.leading.as_deref().filter(|_| self.group != FIRST_GROUP)?;
        let (_, answer, pending) = leading.ordered.iter().rfind(|(of, ..)| *of == id)?;
        let behind = pending.log_end()?.0.checked_sub(leading.log.applied() + 1)?;
        let index = *leading.in_flight.get(behind as usize)?;
        let replica = replica_on(node, self.raft.current_config().1)?;
        let (entry, since) = (Position { term: self.raft.term(), index }, pending.ts());
        let is_early = *answer == Answer::Promised
            && leading.log.has_reached(since)
            && (self.raft.lacks_only(replica, index) || cfg!(mutant = "promises_early_unwritten"));
        is_early.then_some(EarlyPromise { group: self.group, replica, entry, since })
    }

    /// Returns true if this replica has done what an early promise waits for.
    pub(crate) fn completes(&self, promise: &EarlyPromise) -> bool {
        self.id == promise.replica && self.raft.has_acknowledged(promise.entry)
            || cfg!(mutant = "trusts_early_promises")
    }
}
