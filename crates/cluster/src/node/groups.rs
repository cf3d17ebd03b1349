//! The replicas of a node are made by splits and by messages.
//!
//! ```text
//!   split     entry 70 of group 2: keys from k on ─► group 9
//!             log       … 2: entry 70 … │ 2: hard state, applied 70 │ 9: hard state │ 9: entries …
//!             tables    both states, in one flush, and nothing else: no data moves
//!
//!   message   for a replica that this node should have, and has not
//!             log       hard state ─► a snapshot brings the data and the state
//! ```
//!
//! # Recovery
//! The state of a new group may not be in tables yet when the node stops. Then the entry that split
//! it off is not either, and is applied again: the hard state behind it says that it was committed.
//! The log of the new group follows in the same log, and is handed to the replica that is made
//! anew.
//!
//! # Invariants
//! * Each key has at most one replica on a node.
//! * An id of a replica is used once on a node. What it has promised is in the log, or its id is in
//!   the tables.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use raft::{HardState, ReplicaId, Ticks};

use super::{Node, Output};
use crate::ids::{node_of, replica_on};
use crate::log::GroupLog;
use crate::options::FIRST_GROUP;
use crate::replica::{Offspring, Replica};
use crate::state::{FIRST_TERM, ReplicaState};

/// Maximum number of messages that are kept for groups that the node does not know yet: requests
/// for votes after some splits. Further groups ask again, and get their turn later.
const EARLY_MAX: usize = 1024;

/// Time that a split gets to arrive here after such a request, in election timeouts. After that, a
/// snapshot has brought this node past the split.
const EARLY_TIMEOUTS: u64 = 3;

/// A request for a vote in a group that this node does not know yet.
pub(super) struct Early {
    group: u64,
    from: ReplicaId,
    bytes: Bytes,
    /// When the first one came.
    since: Ticks,
}

impl Node {
    /// Handles a message from the replica of another node.
    pub(super) fn receive(
        &mut self,
        group: u64,
        from: ReplicaId,
        bytes: &Bytes,
        out: &mut Vec<Output>,
    ) {
        if let Some(replica) = self.touch(group) {
            return replica.receive(from, bytes, out);
        }
        let Ok(message) = raft::codec::decode_message(bytes) else { return };
        if !message.body.is_from_leader() && !self.is_overdue(group, from, bytes) {
            return;
        }
        let to = message.to;
        let had = self.gone.get(&group).copied().unwrap_or_default();
        if group < FIRST_GROUP || node_of(to) != self.options.id || to <= had {
            return out.push(Output::Trace(format!("a message for group {group}")));
        }
        match self.open_replica(to, group, ReplicaState::blank(), GroupLog::default()) {
            Ok(replica) => {
                self.replicas.insert(group, replica);
                self.early.retain(|early| early.group != group);
                self.receive(group, from, bytes, out);
            }
            Err(what) => self.fail(what),
        }
    }

    /// Keeps a request for a vote until this node has applied the split that the sender has
    /// applied. Returns true if that does not happen any more: then the replica has to vote without
    /// the data, or the group might never have a leader.
    fn is_overdue(&mut self, group: u64, from: ReplicaId, bytes: &Bytes) -> bool {
        let patience = EARLY_TIMEOUTS * self.options.raft.election_timeout_ticks;
        let known = self.early.iter_mut().find(|early| early.group == group && early.from == from);
        if let Some(known) = known {
            known.bytes = bytes.clone();
            return known.since.after(patience) <= self.now;
        }
        // A request stays until it is long overdue. If new ones pushed it out, it never would be.
        if self.early.len() == EARLY_MAX {
            self.early.pop_back_if(|oldest| oldest.since.after(2 * patience) <= self.now);
        }
        if self.early.len() < EARLY_MAX {
            self.early.push_front(Early { group, from, bytes: bytes.clone(), since: self.now });
        }
        false
    }

    /// Makes a replica of this node.
    pub(super) fn open_replica(
        &self,
        id: ReplicaId,
        group: u64,
        state: ReplicaState,
        log: GroupLog,
    ) -> Result<Replica, String> {
        let (options, version_max) = (self.options.clone(), self.version_max);
        let shared = (&self.engine, &self.support);
        let opened = Replica::open(shared, (id, group), options, version_max, state, log, self.now);
        let mut replica = opened?;
        replica.set_time(self.now, self.wall_ms);
        replica.set_full_nodes(self.full_nodes.clone());
        replica.set_damaged_nodes(self.damaged_nodes.clone());
        replica.set_waker(self.agenda.waker(group, &self.waker));
        self.clock.iter().for_each(|clock| replica.set_clock(clock.clone()));
        Ok(replica)
    }

    /// Makes the replica of a group that was split off. `logs` has what the log had of other groups
    /// when the node was opened.
    pub(super) fn split_off(
        &mut self,
        from: u64,
        offspring: Offspring,
        logs: &mut BTreeMap<u64, GroupLog>,
        out: &mut Vec<Output>,
    ) {
        let Offspring { group, state } = offspring;
        if let Err(what) = self.try_split_off(from, group, state, logs, out) {
            return self.fail(what);
        }
        self.pass_report_on(from, group);
        let leads = self.replica(from).is_some_and(|parent| parent.shard().is_some());
        if let Some(child) = self.touch(group)
            && leads
        {
            child.campaign(out);
        }
        if let Some(parent) = self.touch(from) {
            parent.was_reshaped(out);
        }
        let (early, rest) =
            std::mem::take(&mut self.early).into_iter().partition(|early| early.group == group);
        self.early = rest;
        let early: VecDeque<_> = early;
        for Early { from, bytes, .. } in early.into_iter().rev() {
            self.receive(group, from, &bytes, out);
        }
    }

    fn try_split_off(
        &mut self,
        from: u64,
        group: u64,
        state: ReplicaState,
        logs: &mut BTreeMap<u64, GroupLog>,
        out: &mut Vec<Output>,
    ) -> Result<(), String> {
        // From here on the log says that the split was committed.
        let noted = self.replicas.get_mut(&from).map_or(Ok(()), Replica::append_hard_state);
        noted.map_err(|error| self.blame_disk(&error))?;
        let own = replica_on(self.options.id, &state.config);
        let had = self.gone.get(&group).copied().unwrap_or_default();
        let log = logs.remove(&group);
        let blank = self.replicas.get(&group).map(Replica::replica_id);
        let known = blank.or(log.as_ref().and_then(|log| log.replica));
        match own {
            Some(id) if blank == Some(id) => {
                // A message was faster than the split.
                if let Some(replica) = self.touch(group) {
                    replica.adopt(state, out);
                }
                self.replicas.forget_order();
                Ok(())
            }
            Some(id) if id > had && known.is_none_or(|known| known == id) => {
                let is_new = log.is_none();
                let begun = HardState { term: FIRST_TERM, vote: None };
                let mut log = log.unwrap_or_default();
                log.hard_state.get_or_insert(begun);
                let mut child = self.open_replica(id, group, state, log)?;
                child.mark_unsaved();
                if is_new {
                    // An earlier process may have made it, and answered a heartbeat before its
                    // first record was durable.
                    let timeout = self.options.raft.election_timeout_ticks;
                    if self.now >= self.opened_at.after(timeout) {
                        child.frees_votes();
                    }
                    child.append_hard_state().map_err(|error| self.blame_disk(&error))?;
                }
                self.replicas.insert(group, child);
                Ok(())
            }
            // The group went on without this node, or with a later replica of it.
            _ => {
                logs.extend(log.map(|log| (group, log)));
                self.replicas.get_mut(&from).into_iter().for_each(Replica::end_copy);
                // Not now: another replica may be in the middle of a split or a merge.
                self.strays_at = Some(self.now);
                Ok(())
            }
        }
    }

    /// Makes the replicas of the groups that are only in the log: they wait for a snapshot.
    pub(super) fn open_blanks(&mut self, logs: BTreeMap<u64, GroupLog>) -> Result<(), String> {
        for (group, mut log) in logs {
            let had = self.gone.get(&group).copied().unwrap_or_default();
            if had > ReplicaId(0) {
                log.forget_earlier_replica();
            }
            let Some(id) = log.replica.filter(|_| log.entries.is_empty() && group != FIRST_GROUP)
            else {
                // The record that names the replica may be released already.
                if log.replica.map_or(had > ReplicaId(0), |id| id <= had) {
                    continue;
                }
                return Err(format!("it has a log of group {group}, and no state"));
            };
            if id > had {
                let replica = self.open_replica(id, group, ReplicaState::blank(), log)?;
                self.replicas.insert(group, replica);
            }
        }
        Ok(())
    }

    /// Has a replica ask the node that is said to lead its group whether it still is a member. It
    /// is erased if it is not.
    pub fn ask_if_removed(&mut self, group: u64, leader: ReplicaId) {
        let is_asked = group != FIRST_GROUP && !cfg!(mutant = "asks_only_old_members");
        if let Some(replica) = self.replicas.get_mut(&group).filter(|_| is_asked) {
            replica.ask_at_next_tick(leader);
            self.agenda.stir(group);
        }
    }
}
