//! A leader hands the leadership on if its disk is full, cannot be read, or is much slower than
//! those of the others.
//!
//! # Full
//! Commits that add data are refused until there is space, and another node may have some. If all
//! are known to be full, the leader stays: a new one keeps all versions for a while, so deleted
//! rows would never go. If the leadership comes back all the same, it stays for a while.
//! They are also refused if too many of the others are full ([`super::full_voters`]).
//!
//! A follower drops entries that its log has no room for, as if they had been lost on their way. It
//! gets them again when there is space. Nor does it take snapshots. It votes meanwhile, until the
//! room for votes is used up: then it drops the messages of elections and of later terms, too.
//!
//! Both also hold if the memory is full because flushes fail, for whatever reason. Entries are also
//! dropped if flushes, or writes of the log, are only too slow.
//!
//! # Unreadable
//! If a snapshot or a request of the replica cannot be read, another voter has the same rows. That
//! matters most while a lost node is replaced: the group needs this one's vote, and the new one its
//! data. Here, too, a leadership that comes back stays for a while.
//!
//! # Slow
//! Commits do not wait for a slow leader's disk, because a majority has them without it. But its
//! other work does: flushes, snapshots, reads from tables. And a disk that does not answer at all
//! would fill the memory of a leader that goes on leading.
//!
//! ```text
//!   log of the leader     ├──── write ─────────────────────────────────?
//!   commit index          ──────────┼ past the end of that write: it is overtaken
//!                                   └── a part of an election timeout ──┴─► slow
//!   one slow write after the other, for several election timeouts ───────► Transfer
//! ```
//!
//! The others can overtake a write only if their disks are faster. So if all are equally slow, the
//! leadership stays.

use std::sync::Arc;

use raft::{Body, LogIndex, Message, Other, ReplicaId, Role, Ticks};

use super::Replica;
use crate::ids::node_of;
use crate::node::Output;
use crate::state::FIRST_POSITION;

/// A write is slow once it has been overtaken for this part of an election timeout.
const SLOW_PART: u64 = 4;

/// Election timeouts for which writes have to be slow, without a fast one in between.
const PATIENCE: u64 = 8;

/// Election timeouts before a leader with a full or unreadable disk hands the leadership on again.
const RETURN_PATIENCE: u64 = 30;

/// Messages up to this length are taken although the log is behind, as it is for a moment after a
/// large transaction.
const SHORT_BYTES: usize = 4 << 10;

impl Replica {
    /// Returns true if a message shows that this replica has lost durable entries. A heartbeat
    /// tells only of acknowledged ones, and its leader never sends those again.
    pub(super) fn has_forgotten(&self, message: &raft::Message) -> bool {
        let raft::Body::Heartbeat { commit, .. } = message.body else { return false };
        // The beginning of a group is acknowledged before the split that made it is known to be
        // committed here. After a crash it is applied again.
        let last = self.raft.last().index.max(FIRST_POSITION.index);
        message.to == self.id && message.term >= self.raft.term() && commit > last
    }

    /// Returns true if a leader has another entry where this replica has a committed one: most of
    /// the group has forgotten it.
    pub(super) fn is_contradicted_by(&self, message: &Message) -> bool {
        let Body::Append { previous, entries, .. } = &message.body else { return false };
        let theirs = entries.iter().map(|entry| (entry.index, entry.term));
        let mut committed = std::iter::once((previous.index, previous.term))
            .chain(theirs)
            .take_while(|(index, _)| *index <= self.raft.commit_index());
        let base = self.raft.base();
        let own = |index| match index == base.index {
            true => Some(base.term),
            false => self.raft.entry(index).map(|entry| entry.term),
        };
        let differs = |(index, term)| own(index).is_some_and(|own| own != term);
        message.to == self.id && message.term >= self.raft.term() && committed.any(differs)
    }

    /// Records how far the group has committed, which a heartbeat does not tell.
    pub(super) fn note_commit(&mut self, message: &Message) {
        if message.to == self.id && message.term >= self.raft.term() {
            match &message.body {
                Body::Append { commit, .. } => self.told_commit = *commit,
                Body::Snapshot { meta, .. } => self.told_commit = meta.position.index,
                _ => {}
            }
        }
    }

    /// Returns the last entry that is known to be committed, which this replica may lack.
    pub fn known_commit(&self) -> LogIndex {
        match self.raft.role() {
            Role::Leader => self.raft.commit_index(),
            _ => self.raft.commit_index().max(self.told_commit),
        }
    }

    /// Tells the transactions of a leader who has room; returns the heir.
    pub(super) fn note_room(&self) -> Option<ReplicaId> {
        let heir = self.heir();
        self.note_heir(heir.is_some());
        self.note_full_voters();
        heir
    }

    /// Hands the leadership on, if this disk is full.
    pub(super) fn leave_if_full(&mut self) {
        let heir = self.note_room();
        if !self.engine.is_out_of_room() {
            self.was_full_at = None;
            return;
        }
        if let Some(heir) = heir.filter(|_| !self.has_just_left(self.was_full_at)) {
            self.was_full_at = Some(self.now);
            self.raft_step(raft::Input::Transfer(heir));
        }
    }

    /// Records that a read has failed, and reports damage.
    pub(super) fn could_not_read(&mut self, error: &storage::Error, out: &mut Vec<Output>) {
        self.has_disk_failed = true;
        self.is_unreadable = self.raft.role() == Role::Leader;
        out.extend(Output::damage(&self.engine, error));
    }

    /// Hands the leadership to a voter with all the data, if a read has failed.
    pub(super) fn leave_if_unreadable(&mut self) {
        if !std::mem::take(&mut self.is_unreadable) || self.has_just_left(self.was_unreadable_at) {
            return;
        }
        let is_ready =
            |other: &Other| !other.gets_snapshot && other.matched >= self.raft.base().index;
        let is_sound = |it: &Other| is_ready(it) && !self.damaged_nodes.contains(&node_of(it.id));
        // The damage of another one may be in other rows.
        if let Some(heir) = self.heir_among(is_sound).or_else(|| self.heir_among(is_ready)) {
            self.was_unreadable_at = Some(self.now);
            self.raft_step(raft::Input::Transfer(heir));
        }
    }

    fn has_just_left(&self, left_at: Option<Ticks>) -> bool {
        let patience = RETURN_PATIENCE * self.options.raft.election_timeout_ticks;
        left_at.is_some_and(|at| self.now < at.after(patience))
    }

    /// Returns true if the disk or the memory has no room for what a message would change.
    pub(super) fn lacks_room_for(&self, message: &Message, bytes: usize) -> bool {
        let may_vote = message.term > self.raft.term()
            || matches!(
                message.body,
                Body::PreVoteReply { .. }
                    | Body::Vote { .. }
                    | Body::VoteReply { .. }
                    | Body::TimeoutNow
            );
        if may_vote && !self.engine.has_log_room_for_election() {
            return true;
        }
        match &message.body {
            Body::Append { entries, .. } if !entries.is_empty() => {
                let lacks_memory = self.engine.no_room().is_some()
                    || self.engine.is_overfull()
                    || bytes > SHORT_BYTES && self.engine.is_log_behind();
                // With a cut and a hard state.
                lacks_memory || !self.engine.has_log_room(entries.len() + 2, bytes)
            }
            // The answer would say that the log is durable.
            Body::Append { .. } => !self.engine.has_log_room_for_election(),
            Body::Snapshot { .. } => self.engine.is_short_of_space() || self.are_snapshots_paused(),
            _ => false,
        }
    }

    pub(crate) fn set_full_nodes(&mut self, nodes: Arc<[ReplicaId]>) {
        self.full_nodes = nodes;
        self.note_full_voters();
    }

    pub(crate) fn set_damaged_nodes(&mut self, nodes: Arc<[ReplicaId]>) {
        self.damaged_nodes = nodes;
    }

    /// Returns the voter with the longest log of those that answer and have space.
    fn heir(&self) -> Option<ReplicaId> {
        self.heir_among(|other| !self.full_nodes.contains(&node_of(other.id)))
    }

    fn heir_among(&self, is_fit: impl Fn(&Other) -> bool) -> Option<ReplicaId> {
        let config = self.raft.current_config().1;
        let voters = self.raft.others().filter(|other| config.is_voter(other.id) && is_fit(other));
        let voters = voters.filter(|other| self.answers(other.id));
        voters.max_by_key(|other| other.matched).map(|other| other.id)
    }

    /// Returns true if this leader has heard another replica lately.
    pub(super) fn answers(&self, other: ReplicaId) -> bool {
        self.raft.hears(other, 2 * self.options.raft.election_timeout_ticks, self.now)
    }

    /// Hands the leadership to the replica with the longest log, if this disk has been slow for
    /// long.
    pub(super) fn leave_if_slow(&mut self) {
        let (now, committed) = (self.now, self.raft.commit_index());
        let Some(write) = self.writes.front_mut().filter(|write| write.last <= committed) else {
            return;
        };
        let overtaken_at = *write.overtaken_at.get_or_insert(now);
        if !self.is_slow(overtaken_at) {
            return;
        }
        let since = *self.slow_since.get_or_insert(self.now);
        let patience = PATIENCE * self.options.raft.election_timeout_ticks;
        if since.after(patience) <= self.now
            && let Some(heir) = self.heir()
        {
            self.slow_since = None;
            self.raft_step(raft::Input::Transfer(heir));
        }
    }

    fn is_slow(&self, overtaken_at: Ticks) -> bool {
        overtaken_at.after(self.options.raft.election_timeout_ticks / SLOW_PART) <= self.now
    }

    /// Records that a write of the log has ended, and since when the others were ahead of it.
    pub(super) fn note_written(&mut self, overtaken_at: Option<Ticks>) {
        let was_slow = overtaken_at.is_some_and(|at| self.is_slow(at));
        if !was_slow || self.raft.role() != Role::Leader {
            self.slow_since = None;
        }
    }
}
