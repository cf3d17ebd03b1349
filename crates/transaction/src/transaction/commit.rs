//! The commit of a transaction in one shard: its checks, and its place in the log.

use std::sync::Arc;

use base::{Timestamp, checksum, key};
use bytes::Bytes;
use storage::batch::encode_batch;
use storage::sync::Ordering;

use super::{PendingCommit, Transaction};
use crate::check::check_label;
use crate::eval::Footprint;
use crate::record::{COMMITTED_HERE, Outcome, committed_widely};
use crate::sequencer::{Placed, Request};
use crate::{Durability, Error, Result};

/// How far a transaction id may be ahead of the database, in milliseconds: since it was chosen, a
/// crash may have taken back commits that were not synced. Without a bound, one client could use up
/// the timestamps.
pub const ID_AHEAD_MS_MAX: u64 = 60_000;

/// When a transaction has lost against another commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lost {
    /// As soon as that has its place in the log.
    AtOnce,
    /// Once that is visible.
    OnceVisible,
}

/// The result of [`Transaction::try_commit_pending`].
pub enum Ordered {
    /// The commit has its timestamp and its place in the log.
    Pending(PendingCommit),
    /// It has to wait for others. Commit it where it may wait.
    Blocked(Box<Transaction>),
}

impl Transaction {
    /// Commits; returns the commit timestamp, or the read timestamp if there are no writes.
    ///
    /// `wall_ms` is the clock's time. It makes the timestamp readable; correctness does not need
    /// it.
    ///
    /// # Errors
    /// `Conflict` and `Deadlock`: nothing was written, run it again. `MemoryFull`, and from the
    /// disk `DiskFull`: nothing was written. `LogFailed`: only opening the database again shows
    /// whether the transaction committed.
    ///
    /// # Durability
    /// Depends on the transaction's [`Durability`].
    pub fn commit(self, wall_ms: u64) -> Result<Timestamp> {
        self.commit_pending(wall_ms)?.wait()
    }

    /// As [`Transaction::commit_pending`], but never waits. Returns `None` if the transaction would
    /// have to: for a lock, or because it conflicts with an unconfirmed commit, which may still
    /// fail. Run it again when more commits are visible.
    ///
    /// # Errors
    /// As [`Transaction::commit_pending`].
    pub fn commit_unless_blocked(mut self, wall_ms: u64) -> Result<Option<PendingCommit>> {
        self.check_open()?;
        if self.lock_to_wait_for().is_some() {
            return Ok(None);
        }
        Ok(match self.put_in_order(wall_ms, Lost::OnceVisible)? {
            Ordered::Pending(pending) => Some(pending),
            Ordered::Blocked(_) => None,
        })
    }

    /// Gives the transaction its place in the log and returns at once. The handle completes when
    /// [`Transaction::commit`] would return.
    ///
    /// # Errors
    /// As [`Transaction::commit`], except for later failures of the log.
    pub fn commit_pending(self, wall_ms: u64) -> Result<PendingCommit> {
        self.commit_pending_by(|| wall_ms)
    }

    /// The same with a clock, which is read after each wait for locks or for other commits.
    ///
    /// # Errors
    /// As [`Transaction::commit_pending`].
    pub fn commit_pending_by(mut self, wall_ms: impl Fn() -> u64) -> Result<PendingCommit> {
        self.check_open()?;
        loop {
            self.wait_for_locks()?;
            match self.put_in_order(wall_ms(), Lost::AtOnce)? {
                Ordered::Pending(pending) => return Ok(pending),
                Ordered::Blocked(blocked) => self = *blocked,
            }
            if let Some(blocker) = self.waits_for.take() {
                self.shard.sequencer().wait_ended(blocker, self.options.interrupt.as_ref())?;
            }
            if let Some(winner_ts) = self.conflicts_with.take() {
                self.shard.wait_visible(winner_ts)?;
                self.awaited = winner_ts;
            }
        }
    }

    /// As [`Transaction::commit_pending`], but returns the transaction as `Blocked` if it has to
    /// wait for others, which hold locks on keys that it wrote, are about to commit in several
    /// shards, or conflict with it and are not confirmed.
    ///
    /// # Errors
    /// As [`Transaction::commit_pending`].
    pub fn try_commit_pending(mut self, wall_ms: u64) -> Result<Ordered> {
        self.check_open()?;
        if self.lock_to_wait_for().is_some() {
            return Ok(Ordered::Blocked(Box::new(self)));
        }
        // If it has to wait for something else, new passes follow that.
        self.lock_pass = Default::default();
        self.put_in_order(wall_ms, Lost::AtOnce)
    }

    fn put_in_order(mut self, wall_ms: u64, lost: Lost) -> Result<Ordered> {
        let read_ts = self.read_ts();
        // With parts in other shards, its record is what commits them.
        if self.writes.is_empty() && !self.is_promised() {
            self.finish();
            let shard = self.shard.clone();
            let pending = PendingCommit { shard, ts: read_ts, commit: None, is_repetition: false };
            return Ok(Ordered::Pending(pending));
        }
        check_label(self.options.label.as_deref())?;
        self.shard.check_room()?;
        self.check_time(self.after, wall_ms)?;
        // Waits for the promise of an earlier attempt. That may commit below the read timestamp
        // just after its record was looked for, and the conflict check would miss it.
        if let Some(id) = self.options.id
            && self.shard.has_promised_record(&id, self.options.anchor.as_deref())
            && self.shard.log().failure().is_none()
        {
            self.shard.want_ends(|promise| promise.part.txn == id);
            return Ok(Ordered::Blocked(Box::new(self.blocked_by(id))));
        }
        // The conflict check finds attempts with this id that committed after this one began to
        // read. Earlier ones are found here.
        let _keeps_record;
        if let Some(id) = self.options.id
            && id.start < read_ts
        {
            // The record of an attempt that is not visible yet must not expire before the check.
            _keeps_record = self.shard.pin_at(id.start.min(self.shard.visible()))?;
            match self.shard.record(&id, self.options.anchor.as_deref())? {
                Some(ended) => return self.ended_before(ended).map(Ordered::Pending),
                None => self.shard.check_is_no_repetition(&id, read_ts)?,
            }
        }
        let anchor = self.options.anchor.clone();
        let records = self.shard.log().records();
        let record = self.options.id.map(|id| records.key(&id, anchor.as_deref()));
        self.check_keys(record.as_ref())?;
        if let Some(record) = &record {
            let value = match &self.promised[..] {
                [] => Bytes::from_static(COMMITTED_HERE),
                keys => committed_widely(anchor.as_deref().unwrap_or_default(), keys).into(),
            };
            self.writes.write_with_record(record.clone(), Some(value))?;
        }

        let shard = self.shard.clone();
        let writes = Arc::new(std::mem::take(&mut self.writes));
        let payload =
            encode_batch(writes.iter().map(|(key, value)| (&key[..], value)), writes.bytes());
        let payload_crc = checksum::of(&[&payload]);
        let reads = self.reads.borrow();
        let blind = reads.is_empty() && !self.read_untracked.get();
        let footprint =
            Footprint { reads: &reads, writes: &writes, blind, record: record.as_ref() };
        let request = Request {
            read_ts,
            after: self.after.max(self.promised_at),
            footprint,
            writes: writes.clone(),
            label: self.options.label.clone(),
            needs_sync: self.options.durability == Durability::Sync,
            owner: self.holds_locks.then_some(self.id),
            promise: None,
        };
        let ordered = shard.sequencer().commit(
            request,
            wall_ms,
            || self.look(footprint),
            |last, ts| shard.log().append(last, ts, &payload, payload_crc),
        );
        let (commit, memtable) = match ordered {
            Ok(Placed::Ordered(commit, memtable)) => (commit, memtable),
            Ok(Placed::Blocked(blocker)) => {
                drop(reads);
                self.writes = Arc::into_inner(writes).expect("nothing has taken the writes");
                return Ok(Ordered::Blocked(Box::new(self.blocked_by(blocker))));
            }
            Ok(Placed::Promised(_)) => unreachable!("a commit is no promise"),
            Err(error) => {
                drop(reads);
                if let Error::Conflict(conflict) = &error {
                    // What has won may still fail. And if it is an earlier attempt with the same
                    // id, its record is visible only then.
                    let needs_winner = lost == Lost::OnceVisible || self.options.id.is_some();
                    if needs_winner && conflict.winner_ts > shard.visible().max(self.awaited) {
                        self.conflicts_with = Some(conflict.winner_ts);
                        self.writes =
                            Arc::into_inner(writes).expect("nothing has taken the writes");
                        return Ok(Ordered::Blocked(Box::new(self)));
                    }
                    shard.conflicts.fetch_add(1, Ordering::Relaxed);
                }
                self.finish();
                let error = shard.take_note(error);
                let (Some(id), Error::Conflict(_)) = (self.options.id, &error) else {
                    return Err(error);
                };
                // A conflicting commit is never older than the first attempt with this id, which it
                // would have prevented. It is visible, and so is the record of that attempt.
                return match shard.record(&id, anchor.as_deref())? {
                    Some(ended) => self.ended_before(ended).map(Ordered::Pending),
                    None => Err(error),
                };
            }
        };
        if let Some(memtable) = memtable {
            let writer = memtable.pin_writer();
            let writes = writes.iter().map(|(key, value)| (&key[..], value));
            writer.insert_all(commit.ts, writes.clone());
            drop(writer);
            shard.engine().note_writes(writes);
            shard.sequencer().applied(&commit);
        }
        // A commit in several shards is counted by the node that drives it.
        if !self.is_abort && self.promised.is_empty() {
            shard.commits.fetch_add(1, Ordering::Relaxed);
        }
        drop(reads);
        // The locks are released when the commit is visible.
        self.is_finished = true;
        if !commit.needs_sync() {
            shard.publish();
        }
        Ok(Ordered::Pending(PendingCommit::new(shard, commit)))
    }

    /// Checks that a commit after a timestamp does not move the time far forward.
    pub(super) fn check_time(&self, after: Timestamp, wall_ms: u64) -> Result<()> {
        // Not the last timestamp, because ids can move that forward. If they also move `wall_ms`,
        // the caller has to bound them.
        let known_ms = wall_ms.max(self.shard.recovered().wall_ms());
        // The time of a cluster may be far ahead of this clock, and pass before it is visible.
        match after.wall_ms() > known_ms + ID_AHEAD_MS_MAX && after > self.shard.last_issued() {
            true => Err(Error::InTheFuture { asked: after, newest: self.shard.visible() }),
            false => Ok(()),
        }
    }

    /// Checks that the shard has all keys of the transaction, and the place of its record.
    pub(super) fn check_keys(&self, record: Option<&Bytes>) -> Result<()> {
        let Some(keys) = self.shard.log().keys() else { return Ok(()) };
        let is_first = keys.start == key::all_data().start;
        let has = |key: &Bytes| match key::decode(key) {
            Some(_) => keys.contains(key),
            // The record of an outcome. The first shard has all of those without an anchor.
            None => is_first || key::record_start(key).is_none(),
        };
        let reads = self.reads.borrow();
        let written = self.writes.iter().map(|(key, _)| key);
        let mut all = reads.points().chain(written).chain(record);
        if all.all(has) && reads.ranges().iter().all(|range| keys.covers(range)) {
            return Ok(());
        }
        let cause = "another shard has some of the keys".to_string();
        Err(storage::Error::LogFailed { cause }.into())
    }

    /// Returns the outcome of an earlier attempt with the same id.
    fn ended_before(mut self, ended: Outcome) -> Result<PendingCommit> {
        self.finish();
        match ended {
            Outcome::Committed(ts) => {
                self.shard.sync_repeated(ts, self.options.durability)?;
                let shard = self.shard.clone();
                Ok(PendingCommit { shard, ts, commit: None, is_repetition: true })
            }
            Outcome::Aborted => {
                // The record may stand for a commit that a recovery has lost.
                self.options.id.iter().try_for_each(|id| self.shard.check_outcome_is_kept(id))?;
                Err(Error::GivenUp)
            }
        }
    }
}
