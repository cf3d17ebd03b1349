//! Changes of what a replica is: its group is split or merged, or goes on without it.
//!
//! ```text
//!   leader              Split is the last command of its log ─► applied ─► another log and shard
//!   every replica       the state of the new group ─► the node makes its replica
//!
//!   removed replica     any message ─► another replica: "Removed" ─► the node erases the data
//! ```
//!
//! A replica that was away while it was removed does not know it. A voter finds out when it asks
//! for votes. A learner never asks for anything, so it sends a message if it has heard nothing for
//! long. If all members that it knows have left, too, or it has no state and knows none, only the
//! node that is said to lead the group can answer ([`crate::Node::ask_if_removed`]).

use raft::{Body, Message, ReplicaId, Role, SnapshotMeta, Ticks};

use super::Replica;
use crate::ids::{next_on, node_of, replica_on};
use crate::node::Output;
use crate::options::FIRST_GROUP;
use crate::state::ReplicaState;

/// Election timeouts without a message after which a learner asks whether it was removed.
const PATIENCE: u64 = 10;

/// A new group, for which the node is to make a replica.
pub(crate) struct Offspring {
    pub(crate) group: u64,
    pub(crate) state: ReplicaState,
}

impl Replica {
    /// Returns true if the node has to make or end a replica before anything else.
    pub(crate) fn is_reshaped(&self) -> bool {
        self.offspring.is_some() || self.absorbed.is_some()
    }

    /// Returns the group that was split off by the entry that was applied last.
    pub(crate) fn take_offspring(&mut self) -> Option<Offspring> {
        self.offspring.take().map(|offspring| *offspring)
    }

    /// Ends the leader's log, whose last command was applied, and goes on with another one.
    pub(super) fn begin_log(&mut self, out: &mut Vec<Output>) {
        // Their states may have other keys than the group has now. The protocol begins new ones.
        for outgoing in std::mem::take(&mut self.outgoing) {
            for to in outgoing.receivers() {
                self.raft_step(raft::Input::SnapshotFailed(to));
            }
        }
        // What was told is issued, so nothing may be told after this.
        self.teller().into_iter().for_each(|teller| teller.end());
        let issued = self.shard().map(|shard| shard.last_issued());
        self.stop_leading(out);
        // Any other group asks for the time again: a commit that is ahead of it must not be visible
        // yet. What the first one has issued above the ceiling was never proposed, and the next
        // leader may not know of it.
        let goes_on = |ts: &base::Timestamp| self.group == FIRST_GROUP && *ts <= self.state.ceiling;
        let is_rash = cfg!(mutant = "shows_what_is_ahead") || cfg!(mutant = "merges_without_fence");
        self.leads_on = issued.filter(|ts| goes_on(ts) || is_rash);
    }

    /// Goes on after a split or a merge, when the node has made or ended the other replica.
    pub(crate) fn was_reshaped(&mut self, out: &mut Vec<Output>) {
        // Another replica has a part of the rows now, and may be erased.
        self.end_copy();
        self.begin_log(out);
        self.apply_to(self.raft.commit_index(), out);
        self.settle(out);
    }

    /// Takes over the state of its group, which was just split off here. A message had made this
    /// replica before that.
    pub(crate) fn adopt(&mut self, state: ReplicaState, out: &mut Vec<Output>) {
        let meta = SnapshotMeta {
            position: state.applied,
            config: state.config.clone(),
            config_index: state.config_index,
            id: 0,
        };
        (self.incoming, self.arrived, self.spoiled) = (None, None, None);
        self.last_write_ts = state.last_ts;
        self.state = state;
        self.mark_unsaved();
        self.raft_step(raft::Input::Adopt(meta));
        self.settle(out);
    }

    /// Starts an election at once, because the node leads the group from which this one was split
    /// off.
    pub(crate) fn campaign(&mut self, out: &mut Vec<Output>) {
        self.raft_step(raft::Input::Campaign);
        self.settle(out);
    }

    /// Returns true if a tick at this time would start an election.
    pub(crate) fn wants_election(&self, now: Ticks) -> bool {
        self.raft.role() != Role::Leader && self.raft.next_deadline().is_some_and(|at| at <= now)
    }

    /// Has the replica wait with its election.
    pub(crate) fn put_election_off(&mut self, until: Ticks) {
        self.raft.put_election_off(until);
    }

    /// Call this before a tick that has had to wait for its turn.
    pub(crate) fn excuse_silence(&mut self) {
        self.raft.excuse_silence(self.now);
    }

    /// Excuses the silence of the replicas on some nodes.
    pub(crate) fn bear_with(&mut self, nodes: &[ReplicaId]) {
        let known = self.raft.others().map(|other| other.id).chain(self.raft.leader());
        let there: Vec<_> = known.filter(|id| nodes.contains(&node_of(*id))).collect();
        there.into_iter().for_each(|id| self.raft.bear_with(id, self.now));
    }

    /// Lets the replica vote at once: it has just been made, and has promised nothing.
    pub(crate) fn frees_votes(&mut self) {
        self.raft.frees_votes();
    }

    /// Returns the replicas on these nodes; for nodes that have none, the ids that they get.
    pub(super) fn replicas_on(&self, nodes: Vec<ReplicaId>) -> Vec<ReplicaId> {
        let config = self.raft.current_config().1;
        let replica = |node: ReplicaId| {
            // A node leaves the first group only for good, and the protocol refuses its id.
            let next = || if self.group == FIRST_GROUP { node } else { next_on(node, config) };
            replica_on(node, config).unwrap_or_else(next)
        };
        nodes.into_iter().map(replica).collect()
    }

    /// Returns true if a node is this one, or has answered this leader since about some time.
    pub fn has_answer_of(&self, node: ReplicaId, since: Ticks) -> bool {
        let replica = replica_on(node, self.raft.current_config().1);
        replica.is_some_and(|id| id == self.id || self.raft.has_answer_of(id, since))
    }

    /// Returns true if the group goes on without this replica, for good.
    pub(crate) fn is_removed(&self) -> bool {
        self.is_removed
    }

    /// Records that the group goes on without this replica, or not at all.
    pub(crate) fn was_removed(&mut self) {
        self.is_removed = true;
    }

    /// Ends the replica, and answers all requests that wait.
    pub(crate) fn close(mut self, out: &mut Vec<Output>) {
        self.stop_leading(out);
        self.refuse_reads(out);
    }

    /// Handles a message that says that this replica was removed, or that comes from one that was.
    /// Returns false for any other.
    pub(super) fn is_about_removal(&mut self, message: &Message, out: &mut Vec<Output>) -> bool {
        if self.group == FIRST_GROUP {
            return false;
        }
        // Ids are never used again, so a replica that is not in a configuration any more never will
        // be.
        let config = &self.state.config;
        let was_removed = !self.state.is_blank()
            && message.from <= config.highest_id
            && !config.contains(message.from);
        let is_for_later = message.to > self.id && node_of(message.to) == node_of(self.id);
        if matches!(message.body, Body::Removed) || is_for_later {
            // A sender that has left before this replica cannot know of its end. It is of a group
            // that an older copy of a directory has brought back.
            let is_outdated = was_removed && config.contains(self.id);
            // A node gets a later replica only after the group has removed the one before.
            self.is_removed |= message.to >= self.id && !is_outdated;
            return true;
        }
        if was_removed {
            self.send(message.from, Body::Removed, out);
        }
        // The entry that added the sender was lost, so its id could still be given out. Retire the
        // id now; the sender's next question is then answered with "Removed".
        let is_stray = matches!(message.body, Body::Stale)
            && message.from > config.highest_id
            && !cfg!(mutant = "keeps_strays");
        if is_stray && self.raft.role() == Role::Leader && !self.is_reshaping() {
            let id = message.from.min(next_on(node_of(message.from), config));
            self.raft_step(raft::Input::Retire(id));
        }
        was_removed
    }

    fn send(&self, to: ReplicaId, body: Body, out: &mut Vec<Output>) {
        self.post(&Message { from: self.id, to, term: self.raft.term(), body }, out);
    }

    /// Returns when a learner that hears nothing asks whether it was removed.
    pub(super) fn asks_at(&self) -> Option<Ticks> {
        let is_silent = self.group != FIRST_GROUP
            && self.raft.role() == Role::Follower
            && self.raft.next_deadline().is_none()
            && !self.raft.is_quiet()
            && !self.state.is_blank();
        let patience = PATIENCE * self.options.raft.election_timeout_ticks;
        is_silent.then(|| self.heard_at.after(patience))
    }

    /// Has the next tick ask a node whether this replica was removed.
    pub(crate) fn ask_at_next_tick(&mut self, node: ReplicaId) {
        self.asks_node = Some(node);
    }

    /// Sends a message that changes nothing to all members; one that knows better answers.
    pub(super) fn ask_if_removed(&mut self, out: &mut Vec<Output>) {
        if let Some(node) = self.asks_node.take() {
            // The id of its replica is unknown. That of the node is the lowest possible; a
            // higher one than the real id would make the receiver end itself.
            self.send(node, Body::Stale, out);
        }
        if self.asks_at().is_some_and(|at| at <= self.now) {
            self.heard_at = self.now;
            for id in self.state.config.members().into_iter().filter(|id| *id != self.id) {
                self.send(id, Body::Stale, out);
            }
        }
    }
}
