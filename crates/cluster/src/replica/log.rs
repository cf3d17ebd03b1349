//! The replica's part of the node's log, and how much of it is in tables.
//!
//! ```text
//!   step: Append, Append … ─► records in the log's buffer ─► one write of the node ─► Persisted
//!                             '─ hand_over(ticket)            written(ticket)
//!
//!   entries    1 … flushed … sealed … applied … committed … last
//!              '─ in tables ─'─ memtables ─────'─ in the log only ─'
//! ```

use base::Timestamp;
use raft::{HardState, LogIndex, Role, Stamp, Ticks};
use storage::wal::{Lsn, RecordKind};
use storage::{Engine, Value};

use super::Replica;
use crate::log::{encode_entry, encode_repeated, encode_vote};
use crate::node::Output;
use crate::state::state_key;

/// The part of the memory that entries for slow replicas may take in all groups, as a divisor.
const KEPT_SHARE: usize = 8;

/// The memory that an entry takes beside its payload.
pub(super) const KEPT_ENTRY_BYTES: usize = 96;

fn memory_of(entry: &raft::Entry) -> usize {
    entry.payload.bytes() + KEPT_ENTRY_BYTES
}

/// One of the engine's ways to append a record.
type Append = fn(&Engine, RecordKind, u64, u64, u64, &[u8]) -> storage::Result<Lsn>;

/// An appended write that may not be durable yet.
pub(super) struct Write {
    /// The write of the node that contains it; none until the end of the step.
    ticket: Option<u64>,
    pub(super) since: Ticks,
    /// None if the protocol has not asked for it.
    stamp: Option<Stamp>,
    /// The last entry of the log at that time.
    pub(super) last: LogIndex,
    /// When it was first seen that the other replicas have committed that without it.
    pub(super) overtaken_at: Option<Ticks>,
}

impl Write {
    /// Returns true until the end of the step that has appended it.
    pub(super) fn is_new(&self) -> bool {
        self.ticket.is_none()
    }
}

impl Replica {
    /// Appends a write of the protocol to the log.
    pub(super) fn append(&mut self, output: raft::Output) {
        let raft::Output::Append { cut_from, entries, hard_state, stamp } = output else { return };
        if let Err(error) = self.append_records(cut_from, &entries, hard_state) {
            return self.fail(error.to_string());
        }
        self.begin_write(Some(stamp));
    }

    /// Makes the applied index durable. Otherwise, after a restart, only a leader can tell that the
    /// last entries were committed.
    pub(super) fn save_applied(&mut self) {
        match self.append_hard_state() {
            Ok(()) => self.begin_write(None),
            Err(error) => self.fail(error.to_string()),
        }
    }

    fn begin_write(&mut self, stamp: Option<Stamp>) {
        let last = self.raft.last().index;
        let write = Write { ticket: None, since: self.now, stamp, last, overtaken_at: None };
        self.writes.push_back(write);
    }

    fn append_records(
        &mut self,
        cut_from: Option<LogIndex>,
        entries: &[raft::Entry],
        hard_state: Option<raft::HardState>,
    ) -> storage::Result<()> {
        let group = self.group;
        if let Some(from) = cut_from {
            while self.positions.back().is_some_and(|(index, _)| *index >= from) {
                self.positions.pop_back();
            }
            // Behind a new snapshot nothing of the log is left.
            let first = entries.first().map_or(self.raft.last().index.next(), |first| first.index);
            let base = self.raft.base();
            if from < first && base.index.0 > 0 {
                let (term, index) = (base.term.0, base.index.0);
                self.engine.append_decided(RecordKind::Snapshot, group, term, index, &[])?;
            } else if !cfg!(mutant = "truncates_silently") {
                let term = self.raft.term().0;
                self.engine.append_decided(RecordKind::Truncate, group, term, from.0, &[])?;
            }
        }
        if let Some(hard_state) = hard_state {
            self.hard_state = hard_state;
            if !cfg!(mutant = "keeps_votes_in_memory") {
                self.append_hard_state()?;
            }
        }
        for entry in entries {
            let payload = encode_entry(&entry.payload);
            let (term, index) = (entry.term.0, entry.index.0);
            let engine = &self.engine;
            let begin = engine.append_decided(RecordKind::Entry, group, term, index, &payload)?;
            self.positions.push_back((entry.index, begin));
        }
        Ok(())
    }

    /// Appends the current hard state, with the applied index. On a full disk it waits for space.
    pub(crate) fn append_hard_state(&mut self) -> storage::Result<()> {
        self.append_vote(&encode_vote(&self.hard_state, self.id), Engine::append_decided)
    }

    /// Appends it again, so that the log before can be released. A full disk refuses that.
    pub(crate) fn repeat_hard_state(&mut self) -> storage::Result<()> {
        self.append_vote(&encode_vote(&self.hard_state, self.id), Engine::append_record)
    }

    fn append_vote(&mut self, vote: &[u8], append: Append) -> storage::Result<()> {
        // Not the commit index: the entries up to there may be a part of this very write.
        let (term, index) = (self.hard_state.term.0, self.state.applied.index.0);
        let (engine, group) = (&self.engine, self.group);
        self.hard_state_at = append(engine, RecordKind::HardState, group, term, index, vote)?;
        Ok(())
    }

    /// Returns true if the hard state has to be appended again for the log to begin at `needed`.
    /// A replica without one may not have its first state in tables yet.
    pub(crate) fn has_hard_state_before(&self, needed: Lsn) -> bool {
        self.hard_state != HardState::default() && self.hard_state_at < needed
    }

    /// Returns the unapplied entries, if the log has them as the protocol does.
    pub(crate) fn unapplied_entries(&self) -> Option<Vec<&raft::Entry>> {
        let is_written = self.raft_out.is_empty() && !self.state.is_blank();
        let entries = self.positions.iter().map(|(index, _)| self.raft.entry(*index));
        is_written.then(|| entries.collect()).flatten()
    }

    /// Appends them again, so that the log before can be released. If that fails, it stays.
    pub(crate) fn repeat_entries(&mut self) {
        let Some(entries) = self.unapplied_entries() else { return };
        let mut vote = encode_vote(&self.hard_state, self.id);
        encode_repeated(&entries, &mut vote);
        if self.append_vote(&vote, Engine::append_record).is_ok() {
            self.positions.iter_mut().for_each(|(_, begin)| *begin = self.hard_state_at);
        }
    }

    /// Adds everything appended since the last call to a write of the node; false if there is
    /// nothing.
    pub(crate) fn hand_over(&mut self, ticket: u64) -> bool {
        let new = self.writes.iter_mut().rev().take_while(|write| write.is_new());
        new.map(|write| write.ticket = Some(ticket)).count() > 0
    }

    /// Returns true if it leads, and has appended something in this step.
    pub(crate) fn has_just_proposed(&self) -> bool {
        self.leading.is_some() && self.writes.back().is_some_and(Write::is_new)
    }

    /// Records that a write of the node is durable, with all before it.
    pub(crate) fn written(&mut self, ticket: u64, out: &mut Vec<Output>) {
        let is_done = |write: &mut Write| write.ticket.is_some_and(|of| of <= ticket);
        let overtaken_at = self.writes.front().and_then(|write| write.overtaken_at);
        let mut last = None;
        while let Some(write) = self.writes.pop_front_if(is_done) {
            last = write.stamp.or(last);
        }
        if let Some(stamp) = last {
            self.note_written(overtaken_at);
            self.raft_step(raft::Input::Persisted(stamp));
            self.settle(out);
        }
    }

    /// Returns the position from which on the log has unapplied entries, if there are any.
    pub(crate) fn first_unapplied(&self) -> Option<Lsn> {
        self.positions.front().map(|(_, begin)| *begin)
    }

    /// Returns the newest timestamp of a version in the memtable.
    pub(crate) fn newest_version(&self) -> Timestamp {
        self.state.newest_version()
    }

    /// Records that the state of this new replica is in no table yet.
    pub(crate) fn mark_unsaved(&mut self) {
        (self.flushed, self.sealed) = (LogIndex(0), None);
    }

    /// Puts the state into the memtable, which is sealed next. Returns the applied index, if it is
    /// higher than the last time.
    pub(crate) fn put_state(&mut self) -> Option<LogIndex> {
        let index = self.state.applied.index;
        if self.sealed.is_some_and(|sealed| index <= sealed) || self.state.is_blank() {
            return None;
        }
        if !cfg!(mutant = "forgets_applied_index") {
            let (key, bytes) = (state_key(self.group), self.state.encode());
            let row = (&key[..], Value::Put(&bytes[..]));
            self.engine.put_applied(self.state.row_ts(), [row].into_iter());
        }
        self.sealed = Some(index);
        Some(index)
    }

    /// Records that the effects of entries up to an index are in tables.
    pub(crate) fn was_flushed(&mut self, index: LogIndex, out: &mut Vec<Output>) {
        if index > self.flushed {
            self.flushed = index;
            self.compact_log();
            self.settle(out);
        }
    }

    /// Lets the protocol drop entries that are in tables, except those that slow replicas may need.
    fn compact_log(&mut self) {
        let kept = self.kept_from(self.raft.last().index, Replica::kept_bytes_max(&self.engine));
        let slowest = match self.raft.role() {
            Role::Leader => self.raft.matched().map(|(_, index)| index).min(),
            _ => Some(LogIndex(0)),
        };
        let unneeded = slowest.map_or(self.flushed, |slowest| slowest.max(kept));
        self.raft_step(raft::Input::Compact(self.flushed.min(unneeded)));
    }

    /// Returns the index behind which entries up to `last` are kept in memory for slow replicas.
    fn kept_from(&self, last: LogIndex, bytes_max: usize) -> LogIndex {
        let (mut index, mut bytes) = (last, 0);
        // No limit on their number while one catches up: it would need snapshot after snapshot.
        let is_awaited = self.is_log_awaited(self.now);
        let count = if is_awaited { u64::MAX } else { self.options.log_entries_kept };
        let first = LogIndex(index.0.saturating_sub(count));
        while index > first
            && let Some(entry) = self.raft.entry(index)
        {
            bytes += memory_of(entry);
            if bytes > bytes_max {
                break;
            }
            index = index.previous();
        }
        index
    }

    /// Returns how many bytes of entries a node keeps for slow replicas.
    pub(crate) fn kept_bytes_max(engine: &Engine) -> usize {
        engine.memory().budget_bytes / KEPT_SHARE
    }

    /// Returns the size of the entries that are in tables, and still in memory.
    pub fn kept_bytes(&self) -> usize {
        let kept = (self.raft.base().index.0 + 1..=self.flushed.0).map(LogIndex);
        kept.filter_map(|index| self.raft.entry(index)).map(memory_of).sum()
    }

    /// Returns true if this leader hears a replica that lacks some of those entries.
    pub(crate) fn is_log_awaited(&self, now: Ticks) -> bool {
        let is_there = |id| self.raft.hears(id, self.options.raft.election_timeout_ticks, now);
        let mut others = self.raft.others();
        others.any(|it| it.matched < self.flushed && it.has_answered && is_there(it.id))
    }

    /// Drops the oldest of those entries.
    pub(crate) fn keep_at_most(&mut self, bytes_max: usize, out: &mut Vec<Output>) {
        self.raft_step(raft::Input::Compact(self.kept_from(self.flushed, bytes_max)));
        self.settle(out);
    }
}
