//! The log of a group, as the transactions of its leader see it.
//!
//! ```text
//!   transactions: append ─► unproposed ─► raft: proposed ─► a majority has it ─► applied here
//!                 (any thread)      (the replica, in a step)                     = confirmed
//!   positions     count commands:   confirmed ≤ proposed ≤ end
//! ```
//!
//! It lives for one term of one leader. When that ends, proposed commands may still be applied,
//! under the next leader; the others never will.
//!
//! # Time
//! All shards of a cluster share one order of timestamps, which the leader of the first group
//! issues ([`super::time`]). A command of another group is confirmed only once that leader has
//! reached its timestamp. So a transaction that begins after the acknowledgement, anywhere in the
//! cluster, reads at a later one.
//!
//! A command that changes the group itself, such as a split, is the last one of its leader's log:
//! those behind it are never proposed, and the replica begins another log when it has applied it.
//!
//! Transactions may run on threads of their own. Their requests to the replica wait here, and the
//! waker asks the driver for a step.
//!
//! # Confirming the leadership
//! A read gives the newest state only if no other replica leads. While this one has a
//! [lease](super::lease), the reading thread knows that from a clock. Otherwise the replica asks a
//! majority, once for all threads that wait.
//!
//! # Not here
//! Bulk loads of a replicated group.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use base::{Gap, KeyRange, Timestamp};
use bytes::Bytes;
use raft::Term;
use storage::memtable::Collected;
use storage::sync::{AtomicBool, AtomicU64, Condvar, Mutex, MutexGuard, Ordering, lock, wait};
use storage::wal::Lsn;
use storage::{BulkTables, Engine, Error, Result};
use transaction::record::Records;
use transaction::{Appended, CommitLog, Part};

use super::full_voters::FullVoters;
use super::lease::Lease;
use crate::command::{Body, Command};
use crate::request::{Commit, Isolation};
use crate::state::TxnId;
use crate::version::{BUCKETS, LIFETIMES};

pub(super) struct LeaderLog {
    engine: Arc<Engine>,
    epoch: u64,
    term: Term,
    /// The keys of the group; none if it has all.
    keys: Option<KeyRange>,
    gap: Gap,
    state: Mutex<LogState>,
    /// Wakes threads that wait for a confirmation or a flush.
    changed: Condvar,
    /// Asks the driver for a step.
    waker: Waker,
    pub(super) lease: Lease,
    /// The group's watermark.
    oldest: AtomicU64,
    /// The cluster version.
    version: AtomicU64,
    /// Transactions that began after this timestamp have their records beside a key.
    anchored_after: AtomicU64,
    /// True if another replica could lead.
    has_heir: AtomicBool,
    pub(super) full_voters: FullVoters,
}

#[derive(Default)]
struct LogState {
    /// Commands that are not proposed yet, with their timestamps.
    unproposed: VecDeque<(Timestamp, Bytes)>,
    unproposed_bytes: usize,
    /// How many bytes of the first one are proposed, in pieces ([`crate::pieces`]).
    begun: usize,
    proposed: u64,
    applied: u64,
    confirmed: u64,
    /// The timestamps of the commands that are proposed and not confirmed.
    unconfirmed: VecDeque<Timestamp>,
    /// The time that the cluster has reached, as far as this leader knows.
    time: Timestamp,
    /// The position behind the last command, if there will be no further one.
    last: Option<u64>,
    /// The watermark that was requested last.
    keep_from: Timestamp,
    flushes: Flushes,
    reads: Reads,
    /// Number of threads that wait for a change.
    sleepers: usize,
    failure: Option<String>,
}

/// Threads that ask whether this replica still leads. One that asks during a round to a majority
/// waits for the next: the current one may have begun before a newer leader committed.
#[derive(Default)]
struct Reads {
    /// Tickets count the questions: the last one, the last one of a round that has begun, and the
    /// last one of a round that has ended.
    last: u64,
    begun: u64,
    ended: u64,
    /// The last ticket of a round that has failed.
    failed: u64,
    waiting: Vec<Waker>,
}

/// Requests to write to tables, by positions.
#[derive(Default)]
struct Flushes {
    /// Everything up to here was requested.
    wanted: u64,
    /// Everything up to here is in tables.
    done: u64,
    /// The replica has not handled the last request.
    is_new: bool,
    /// The error of the last attempt, until it is reported.
    error: Option<Error>,
}

/// Entries to propose.
#[derive(Default)]
pub(super) struct Proposal {
    pub(super) entries: Vec<Bytes>,
    /// For each entry, whether a command ends with it: all do but the pieces of long ones.
    pub(super) ends: Vec<bool>,
    /// How many bytes of the next command are proposed with it.
    begun: usize,
}

impl Proposal {
    fn add(&mut self, entry: Bytes, is_end: bool) {
        self.entries.push(entry);
        self.ends.push(is_end);
    }
}

impl LogState {
    /// Confirms what is applied and not ahead of the cluster's time.
    fn settle(&mut self) {
        while self.confirmed < self.applied
            && self.unconfirmed.pop_front_if(|ts| *ts <= self.time).is_some()
        {
            self.confirmed += 1;
        }
    }

    fn end(&self) -> u64 {
        self.proposed + self.unproposed.len() as u64
    }

    fn check(&self) -> Result<()> {
        match &self.failure {
            Some(cause) => Err(Error::LogFailed { cause: cause.clone() }),
            None => Ok(()),
        }
    }
}

impl LeaderLog {
    pub(super) fn new(
        engine: &Arc<Engine>,
        (epoch, term): (u64, Term),
        keys: Option<KeyRange>,
        gap: Gap,
        waker: Waker,
        lease: Lease,
    ) -> Arc<LeaderLog> {
        Arc::new(LeaderLog {
            engine: engine.clone(),
            epoch,
            term,
            keys,
            gap,
            state: Mutex::default(),
            changed: Condvar::new(),
            waker,
            lease,
            oldest: AtomicU64::new(0),
            version: AtomicU64::new(0),
            anchored_after: AtomicU64::new(u64::MAX),
            has_heir: AtomicBool::new(false),
            full_voters: FullVoters::default(),
        })
    }

    /// Records the group's watermark.
    pub(super) fn set_oldest(&self, oldest: Timestamp) {
        self.oldest.store(oldest.raw(), Ordering::Release);
    }

    /// Records the cluster version, and after which timestamp transactions began that have their
    /// records beside a key.
    pub(super) fn set_version(&self, version: u64, anchored_after: Option<Timestamp>) {
        self.version.store(version, Ordering::Release);
        let after = anchored_after.unwrap_or(Timestamp::MAX);
        self.anchored_after.store(after.raw(), Ordering::Release);
    }

    /// Releases the memory of empty queues.
    pub(super) fn shrink_to_fit(&self) {
        let mut state = lock(&self.state);
        state.unproposed.shrink_to_fit();
        state.unconfirmed.shrink_to_fit();
    }

    /// Asks for a step of the replica.
    fn stir(&self) {
        self.waker.wake_by_ref();
    }

    /// Records whether another replica could lead.
    pub(super) fn set_has_heir(&self, has_heir: bool) {
        self.has_heir.store(has_heir, Ordering::Relaxed);
    }

    /// Appends a new watermark for garbage collection.
    pub(super) fn append_gc(&self, gc_ts: Timestamp, ts: Timestamp) -> Result<Appended> {
        let body = Body::SetGc { gc_ts, ts };
        self.push(ts, Command { epoch: self.epoch, term: self.term, body }.encode())
    }

    /// Appends the promise to commit a part of a transaction.
    pub(super) fn append_promise(&self, ts: Timestamp, part: &Part) -> Result<Appended> {
        let writes = || part.writes.entries().map(|(key, value)| (&key[..], value.as_deref()));
        self.engine.check_space_for_writes(writes())?;
        self.full_voters.check(|| Engine::grows_by_writes(writes()))?;
        let part = Arc::new(Commit {
            txn: part.txn,
            read_ts: part.txn.start,
            anchor: part.anchor.clone(),
            label: part.label.clone(),
            after: Timestamp::ZERO,
            promised: Vec::new(),
            isolation: Isolation::Serializable,
            is_blind: false,
            is_at_once: part.is_at_once,
            points: part.reads.points().cloned().collect(),
            ranges: part.reads.ranges().to_vec(),
            writes: part.writes.entries().cloned().collect(),
        });
        let body = Body::Promise { ts, part };
        self.push(ts, Command { epoch: self.epoch, term: self.term, body }.encode())
    }

    /// Appends that a part of a transaction will never be promised.
    pub(super) fn append_refusal(&self, ts: Timestamp, txn: TxnId) -> Result<Appended> {
        let body = Body::Refuse { ts, txn };
        self.push(ts, Command { epoch: self.epoch, term: self.term, body }.encode())
    }

    /// Appends the end of a promise.
    pub(super) fn append_end(
        &self,
        ts: Timestamp,
        txn: TxnId,
        at: Option<Timestamp>,
    ) -> Result<Appended> {
        let body = Body::End { ts, txn, at };
        self.push(ts, Command { epoch: self.epoch, term: self.term, body }.encode())
    }

    /// Appends the last command: it changes what the group is responsible for.
    pub(super) fn append_last(&self, ts: Timestamp, body: Body) -> Result<Appended> {
        let command = Command { epoch: self.epoch, term: self.term, body }.encode();
        let appended = self.push(ts, command)?;
        lock(&self.state).last = Some(appended.end.0);
        Ok(appended)
    }

    /// Returns true if the last command was appended.
    pub(super) fn is_closed(&self) -> bool {
        lock(&self.state).last.is_some()
    }

    /// Returns true if the last command was proposed.
    pub(super) fn is_complete(&self) -> bool {
        let state = lock(&self.state);
        state.last.is_some_and(|last| last <= state.proposed)
    }

    fn push(&self, ts: Timestamp, command: Bytes) -> Result<Appended> {
        let mut state = lock(&self.state);
        state.check()?;
        let begin = Lsn(state.end());
        // A step proposes all commands that it can, so only the first one asks for a step.
        let is_first = state.unproposed.is_empty();
        state.unproposed_bytes += command.len();
        state.unproposed.push_back((ts, command));
        let end = Lsn(state.end());
        drop(state);
        if is_first {
            self.stir();
        }
        Ok(Appended { begin, end, memtable: None })
    }

    /// Returns the commands to propose: those whose timestamps are not above the ceiling. Longer
    /// ones than `bytes_max` are cut, and at most `pieces_max` pieces of them returned.
    pub(super) fn to_propose(
        &self,
        ceiling: Timestamp,
        bytes_max: usize,
        pieces_max: usize,
    ) -> Proposal {
        let state = lock(&self.state);
        let left = state.last.map_or(u64::MAX, |last| last - state.proposed);
        let left = usize::try_from(left).unwrap_or(usize::MAX);
        let ready = state.unproposed.iter().take_while(|(ts, _)| *ts <= ceiling).take(left);
        let mut proposal = Proposal { begun: state.begun, ..Proposal::default() };
        let mut pieces = 0;
        for (_, command) in ready {
            if command.len() <= bytes_max {
                proposal.add(command.clone(), true);
                continue;
            }
            while proposal.begun < command.len() && pieces < pieces_max {
                let decided_in = (self.epoch, self.term);
                let (piece, end) =
                    Command::encode_piece(decided_in, command, proposal.begun, bytes_max);
                proposal.add(piece, end == command.len());
                proposal.begun = end;
                pieces += 1;
            }
            if proposal.begun < command.len() {
                break;
            }
            proposal.begun = 0;
        }
        proposal
    }

    /// Returns the size of the commands that are not proposed yet.
    pub(super) fn waiting_bytes(&self) -> usize {
        lock(&self.state).unproposed_bytes
    }

    /// Records that the protocol has accepted a proposal.
    pub(super) fn was_proposed(&self, proposal: &Proposal) {
        let mut state = lock(&self.state);
        let state = &mut *state;
        let commands = proposal.ends.iter().filter(|is_end| **is_end).count();
        for (ts, command) in state.unproposed.drain(..commands) {
            state.unproposed_bytes -= command.len();
            state.unconfirmed.push_back(ts);
        }
        state.proposed += commands as u64;
        state.begun = proposal.begun;
    }

    /// Returns the position up to which commands were proposed.
    pub(super) fn proposed(&self) -> Lsn {
        Lsn(lock(&self.state).proposed)
    }

    /// Records that the next command was applied.
    pub(super) fn was_applied(&self) {
        let mut state = lock(&self.state);
        state.applied += 1;
        self.settle(state);
    }

    /// Records the time that the cluster has reached.
    pub(super) fn set_time(&self, time: Timestamp) {
        let mut state = lock(&self.state);
        state.time = state.time.max(time);
        self.settle(state);
    }

    /// Confirms what can be, and wakes the threads that wait for that.
    fn settle(&self, mut state: MutexGuard<'_, LogState>) {
        state.settle();
        let has_sleepers = state.sleepers > 0;
        drop(state);
        // This is a system call even if there are none, and those of a server are tasks.
        if has_sleepers {
            self.changed.notify_all();
        }
    }

    fn sleep<'s>(&self, mut state: MutexGuard<'s, LogState>) -> MutexGuard<'s, LogState> {
        state.sleepers += 1;
        state = wait(&self.changed, state);
        state.sleepers -= 1;
        state
    }

    /// Returns the time that the cluster has to reach before everything proposed is confirmed;
    /// `None` if it has.
    pub(super) fn awaited_time(&self) -> Option<Timestamp> {
        let state = lock(&self.state);
        state.unconfirmed.back().copied().filter(|ts| *ts > state.time)
    }

    /// Returns true if the cluster is known to have reached a timestamp.
    pub(super) fn has_reached(&self, ts: Timestamp) -> bool {
        ts <= lock(&self.state).time
    }

    /// Returns the number of applied commands.
    pub(super) fn applied(&self) -> u64 {
        lock(&self.state).applied
    }

    /// Returns the watermark that was requested last.
    pub(super) fn keep_from(&self) -> Timestamp {
        lock(&self.state).keep_from
    }

    /// Begins a round for all threads that ask whether this replica still leads. Returns the last
    /// ticket, if there is a new one.
    pub(super) fn begin_reads(&self) -> Option<u64> {
        let reads = &mut lock(&self.state).reads;
        let is_new = reads.last > reads.begun;
        reads.begun = reads.last;
        is_new.then_some(reads.last)
    }

    /// Records the result of a round.
    pub(super) fn end_reads(&self, ticket: u64, is_leader: bool) {
        let mut state = lock(&self.state);
        let reads = &mut state.reads;
        reads.ended = reads.ended.max(ticket);
        if !is_leader {
            reads.failed = reads.failed.max(ticket);
        }
        let waiting = std::mem::take(&mut reads.waiting);
        drop(state);
        waiting.into_iter().for_each(Waker::wake);
    }

    /// Returns the position up to which everything is to be written to tables, if that was
    /// requested and everything up to there is applied.
    pub(super) fn wants_flush(&self) -> Option<u64> {
        let state = &mut *lock(&self.state);
        let flushes = &mut state.flushes;
        let is_due = flushes.is_new && flushes.wanted <= state.applied;
        flushes.is_new &= !is_due;
        is_due.then_some(flushes.wanted)
    }

    /// Records the result of a flush up to a position.
    pub(super) fn was_flushed(&self, position: u64, flushed: Result<()>) {
        let flushes = &mut lock(&self.state).flushes;
        match flushed {
            Ok(()) => flushes.done = flushes.done.max(position),
            Err(error) => flushes.error = Some(error),
        }
        self.changed.notify_all();
    }

    /// Ends the log with the leadership.
    pub(super) fn end_leadership(&self, cause: String) {
        self.lease.end();
        let mut state = lock(&self.state);
        state.failure.get_or_insert(cause);
        let waiting = std::mem::take(&mut state.reads.waiting);
        drop(state);
        self.changed.notify_all();
        waiting.into_iter().for_each(Waker::wake);
    }
}

impl CommitLog for LeaderLog {
    fn append(&self, _: Timestamp, ts: Timestamp, payload: &[u8], _: u32) -> Result<Appended> {
        self.engine.check_space_for(payload).inspect_err(|_| self.note_no_room())?;
        self.full_voters.check(|| Engine::grows_by(payload))?;
        self.push(ts, Command::encode_commit(self.epoch, self.term, ts, payload))
    }

    fn end(&self) -> Lsn {
        Lsn(lock(&self.state).end())
    }

    fn confirmed(&self) -> Lsn {
        Lsn(lock(&self.state).confirmed)
    }

    fn confirm(&self, position: Lsn, on_confirmed: &dyn Fn()) -> Result<()> {
        let mut state = lock(&self.state);
        while state.confirmed < position.0 {
            state.check()?;
            state = self.sleep(state);
        }
        drop(state);
        on_confirmed();
        Ok(())
    }

    fn check_progress(&self) -> Result<()> {
        Ok(())
    }

    fn poll_newest(&self, ticket: &mut Option<u64>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        if self.lease.holds() {
            return Poll::Ready(Ok(()));
        }
        let mut state = lock(&self.state);
        state.check()?;
        let reads = &mut state.reads;
        let ticket = *ticket.get_or_insert_with(|| {
            reads.last += 1;
            reads.last
        });
        if ticket <= reads.ended {
            let cause = "it cannot be confirmed that this replica leads".to_string();
            return Poll::Ready(match ticket <= reads.failed {
                true => Err(Error::LogFailed { cause }),
                false => Ok(()),
            });
        }
        reads.waiting.push(cx.waker().clone());
        let is_first = ticket == reads.begun + 1;
        drop(state);
        if is_first {
            self.stir();
        }
        Poll::Pending
    }

    fn is_newest(&self) -> bool {
        self.lease.holds()
    }

    fn is_replicated(&self) -> bool {
        true
    }

    fn may_move(&self) -> bool {
        // A leader with room stays. One without leaves even so, because its heir takes deletes.
        let would_leave = self.engine.is_short_of_space() || !self.full_voters.are_needed();
        self.has_heir.load(Ordering::Relaxed) && would_leave
    }

    /// A quiet leader has no other step in which to hand the leadership on.
    fn note_no_room(&self) {
        self.stir();
    }

    fn records(&self) -> Records {
        match Timestamp::from_raw(self.anchored_after.load(Ordering::Acquire)) {
            Timestamp::MAX => Records::default(),
            after => Records::anchored_after(after),
        }
    }

    fn keeps_lifetimes(&self) -> bool {
        self.version.load(Ordering::Acquire) >= LIFETIMES
    }

    fn has_buckets(&self) -> bool {
        self.version.load(Ordering::Acquire) >= BUCKETS
    }

    fn keys(&self) -> Option<&KeyRange> {
        self.keys.as_ref()
    }

    fn oldest(&self) -> Timestamp {
        Timestamp::from_raw(self.oldest.load(Ordering::Acquire))
    }

    fn gap(&self) -> Gap {
        self.gap
    }

    fn failure(&self) -> Option<String> {
        lock(&self.state).failure.clone()
    }

    fn seal(&self, _: Timestamp) {
        let mut state = lock(&self.state);
        let wanted = state.end();
        state.flushes = Flushes { wanted, is_new: true, error: None, ..state.flushes };
        drop(state);
        self.stir();
    }

    /// Waits for the flush that [`CommitLog::seal`] has requested: the replica does it.
    fn flush_next(&self, _: Timestamp) -> Result<bool> {
        let mut state = lock(&self.state);
        let position = state.flushes.wanted;
        while state.flushes.done < position {
            if let Some(error) = state.flushes.error.take() {
                // The other waiting threads get an attempt of their own.
                state.flushes.is_new = true;
                drop(state);
                self.stir();
                return Err(error);
            }
            state.check()?;
            state = self.sleep(state);
        }
        Ok(false)
    }

    /// The watermark rises when every replica applies it.
    fn collect(&self, keep_from: Timestamp) -> Collected {
        let mut state = lock(&self.state);
        if keep_from > state.keep_from {
            state.keep_from = keep_from;
            drop(state);
            self.stir();
        }
        Collected::default()
    }

    fn add_tables(&self, _: &mut BulkTables, _: Timestamp) -> Result<()> {
        Err(Error::io(self.engine.directory().path(), "load tables into a replicated group of")(
            ErrorKind::Unsupported.into(),
        ))
    }
}
