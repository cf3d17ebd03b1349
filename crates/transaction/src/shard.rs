//! One shard: the engine for reads, the log for commits, their order, and the locks.

mod moments;
mod outcomes;
mod promises;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base::{KeyRange, KeyspaceId, Timestamp, key};
use bytes::Bytes;
use storage::memtable::{Collected, Direction};
use storage::sync::{AtomicU64, Mutex, Ordering};
use storage::wal::Lsn;
use storage::{BulkTables, Checkpoint, Engine};

use crate::ReadSet;
use crate::WriteSet;
use crate::eval::Footprint;
use crate::locks::{Deadlock, Interrupt, Locking, Locks, TransactionId};
use crate::log::{Appended, CommitLog};
use crate::options::TransactionOptions;
use crate::room::Room;
use crate::sequencer::{Commit, Placed, Request, Sequencer};
use crate::snapshot::ReadSnapshot;
use crate::transaction::{PendingCommit, Transaction};
use crate::watch::Watch;
use crate::{Error, KeyspaceName, Result};

/// Counts since the shard was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ShardStats {
    /// Transactions that wrote and were acknowledged, or are about to be.
    pub commits: u64,
    /// Transactions rejected because of a conflict.
    pub conflicts: u64,
    /// Transactions rolled back to break a deadlock.
    pub deadlocks: u64,
}

/// A shard, shared by all its transactions. It lives as long as its log works: after
/// [`CommitLog::failure`], create another one from the same engine.
pub struct Shard {
    engine: Arc<Engine>,
    log: Arc<dyn CommitLog>,
    /// The newest timestamp before the first commit of this shard.
    recovered: Timestamp,
    sequencer: Sequencer,
    locks: Locks,
    next_id: AtomicU64,
    pub(crate) commits: AtomicU64,
    pub(crate) conflicts: AtomicU64,
    pub(crate) deadlocks: AtomicU64,
    parts: AtomicU64,
    part_keys: Mutex<Vec<Bytes>>,
}

impl Shard {
    /// Creates the shard of a database on one node, which commits to the engine's own log.
    pub fn new(engine: Arc<Engine>) -> Arc<Shard> {
        let recovered = engine.recovered_timestamp();
        Shard::with_log(engine.clone(), engine, recovered)
    }

    /// Creates a shard that reads `engine` and commits to `log`. Everything up to `recovered` is in
    /// the engine, and commits get later timestamps.
    pub fn with_log(
        engine: Arc<Engine>,
        log: Arc<dyn CommitLog>,
        recovered: Timestamp,
    ) -> Arc<Shard> {
        let sequencer = Sequencer::new(recovered, engine.memory().budget_bytes);
        Arc::new(Shard {
            engine,
            log,
            recovered,
            sequencer,
            locks: Locks::default(),
            next_id: AtomicU64::new(1),
            commits: AtomicU64::new(0),
            conflicts: AtomicU64::new(0),
            deadlocks: AtomicU64::new(0),
            parts: AtomicU64::new(0),
            part_keys: Mutex::new(Vec::new()),
        })
    }

    /// Begins a transaction at the newest visible timestamp.
    pub fn begin(self: &Arc<Self>, options: TransactionOptions) -> Transaction {
        let id = TransactionId(self.next_id.fetch_add(1, Ordering::Relaxed));
        Transaction::new(self.clone(), id, self.pin_newest(), options)
    }

    /// Continues a transaction that began to read at a timestamp, here or before the database was
    /// opened. Add its earlier reads with [`Transaction::note_read`].
    ///
    /// # Errors
    /// `TooOld`, `InTheFuture`.
    pub fn begin_at(
        self: &Arc<Self>,
        options: TransactionOptions,
        read_ts: Timestamp,
    ) -> Result<Transaction> {
        self.check_is_not_lost(read_ts)?;
        self.begin_blind_at(options, read_ts)
    }

    /// The same for a transaction that depends on nothing that was read earlier.
    fn begin_blind_at(
        self: &Arc<Self>,
        options: TransactionOptions,
        read_ts: Timestamp,
    ) -> Result<Transaction> {
        self.check_is_of_this_copy(read_ts)?;
        let id = TransactionId(self.next_id.fetch_add(1, Ordering::Relaxed));
        Ok(Transaction::new(self.clone(), id, self.pin_at(read_ts)?, options))
    }

    /// Orders an entry that conflicts with no commit, such as a new watermark. `append` adds it to
    /// the log with the timestamp that it gets.
    ///
    /// # Errors
    /// Errors of `append`; nothing was added then.
    pub fn order(
        self: &Arc<Self>,
        wall_ms: u64,
        append: impl FnOnce(Timestamp) -> storage::Result<Appended>,
    ) -> Result<PendingCommit> {
        let (reads, writes) = (ReadSet::default(), Arc::<WriteSet>::default());
        let footprint = Footprint { reads: &reads, writes: &writes, blind: true, record: None };
        let request = Request {
            read_ts: self.visible(),
            after: Timestamp::ZERO,
            footprint,
            writes: writes.clone(),
            label: None,
            needs_sync: true,
            owner: None,
            promise: None,
        };
        let append = |_, ts| append(ts);
        match self.sequencer.commit(request, wall_ms, || Ok(None), append)? {
            Placed::Ordered(commit, _) => Ok(PendingCommit::new(self.clone(), commit)),
            Placed::Promised(_) | Placed::Blocked(_) => unreachable!("it touches no key"),
        }
    }

    /// Returns the memory of the last commits, which are kept for the conflict check, and its upper
    /// bound, in bytes.
    pub fn remembered(&self) -> (usize, usize) {
        self.sequencer.remembered()
    }

    /// Forgets the oldest of those commits, because other shards of the engine have some, too.
    pub fn remember_at_most(&self, bytes: usize) {
        self.sequencer.remember_at_most(bytes);
    }

    /// Releases the memory that is kept for more locks, because the shard may stay idle for long.
    pub fn shrink_to_fit(&self) {
        self.locks.shrink_to_fit();
    }

    /// Returns a snapshot at the newest visible timestamp.
    pub fn snapshot(&self) -> ReadSnapshot {
        ReadSnapshot::new(self.pin_newest())
    }

    /// Returns a snapshot at a timestamp.
    ///
    /// # Errors
    /// `TooOld`, `InTheFuture`.
    pub fn snapshot_at(&self, ts: Timestamp) -> Result<ReadSnapshot> {
        let mut snapshot = ReadSnapshot::new(self.pin_at(ts)?);
        let lost = Some(self.log.gap()).filter(|gap| gap.contains(ts)).map(|gap| gap.until);
        snapshot.gap_until = lost.or_else(|| self.engine.history().elsewhere_until(ts));
        Ok(snapshot)
    }

    /// Starts a feed of the changes to a range of engine keys: after a timestamp, or from now on.
    ///
    /// # Errors
    /// `TooOld`, `InTheFuture`.
    pub fn watch(self: &Arc<Self>, range: KeyRange, after: Option<Timestamp>) -> Result<Watch> {
        let mut watch = self.watch_part(range, None, after, Room::whole())?;
        watch.read_history()?;
        Ok(watch)
    }

    /// As [`Shard::watch`], for some user keys of the range, whatever their bucket, if these are
    /// given, and with the room of one feed among those of several shards. It reads nothing yet.
    ///
    /// # Errors
    /// As [`Shard::watch`].
    pub fn watch_part(
        self: &Arc<Self>,
        range: KeyRange,
        user_keys: Option<KeyRange>,
        after: Option<Timestamp>,
        room: Room,
    ) -> Result<Watch> {
        Watch::start(self, range, user_keys, after, room)
    }

    /// Returns true if all commits in the log are visible, so that none waits for the disk.
    pub fn is_settled(&self) -> bool {
        self.sequencer.last() == self.visible()
    }

    /// Returns the newest timestamp that was issued to a commit.
    pub fn last_issued(&self) -> Timestamp {
        self.sequencer.last()
    }

    /// Lets a timestamp pass that was issued elsewhere: no later commit of this shard gets it or a
    /// lower one, and [`Shard::visible`] reaches it as soon as all earlier commits are visible.
    pub fn pass(&self, ts: Timestamp) {
        self.sequencer.pass(ts);
    }

    /// Returns the timestamp up to which all commits are visible.
    pub fn visible(&self) -> Timestamp {
        self.sequencer.visible()
    }

    /// Removes versions that can no longer be read: those older than `keep_from`, except the ones
    /// that snapshots and transactions still see. Memory is freed at once, disk space by later
    /// compactions.
    pub fn collect(&self, keep_from: Timestamp) -> Collected {
        self.move_watches();
        self.log.collect(keep_from.min(self.visible()))
    }

    /// Has watches release the versions that they have delivered. Returns true if there are any.
    pub fn move_watches(&self) -> bool {
        self.sequencer.move_watches()
    }

    /// Writes everything committed to tables, and frees the log before it.
    ///
    /// # Errors
    /// Disk errors; nothing is lost then, and the log keeps what is in no table.
    pub fn flush(&self) -> Result<()> {
        // Sealed in the critical section, so that everything committed before is in it.
        let last = self.sequencer.seal(|last| self.log.seal(last));
        self.sync()?;
        // Another thread may still insert its commit, and the memtable is not written before. The
        // flush of a replicated log waits by itself.
        if !self.log.is_replicated() {
            self.wait_visible(last)?;
        }
        self.flush_sealed().map(drop)
    }

    /// Writes the sealed memtables to tables, the oldest first, as far as all their commits are
    /// visible: no table has a commit that a crash could still take back. Returns true if there was
    /// one. Those that are sealed meanwhile stay, or this would not end beside quick writers.
    ///
    /// # Errors
    /// As [`Shard::flush`].
    pub fn flush_sealed(&self) -> Result<bool> {
        self.publish();
        let (visible, mut has_flushed) = (self.visible(), false);
        while self.log.flush_next(visible).map_err(|error| self.note(error))? {
            has_flushed = true;
        }
        Ok(has_flushed)
    }

    /// Adds the tables of a bulk load, all at once, at the returned timestamp.
    ///
    /// New commits wait meanwhile, for about as long as a flush takes.
    ///
    /// # Errors
    /// `NotEmpty` if there is a row between the load's first key and its last; `LogFailed`; disk
    /// errors. Nothing was added then.
    ///
    /// # Durability
    /// All rows survive a crash once this returns.
    pub fn load(self: &Arc<Self>, mut bulk: BulkTables, wall_ms: u64) -> Result<Timestamp> {
        let range = bulk.range();
        // Most data is flushed before commits have to wait.
        self.flush()?;
        let paused = self.sequencer.pause();
        // The load is not in the log. Earlier commits must be in tables, too, or a crash or a
        // checkpoint could lose only those.
        self.flush()?;
        let found = self.snapshot().scan(range.clone(), Direction::Forward).expecting(1).next();
        if let Some(row) = found.transpose()? {
            let (id, key) = key::decode(row.key()).unwrap_or((KeyspaceId::CATALOGUE, row.key()));
            let key = Bytes::copy_from_slice(key);
            return Err(Error::NotEmpty { keyspace: KeyspaceName { id, name: None }, key });
        }
        let at = self.log.end();
        let add = |ts| self.log.add_tables(&mut bulk, ts);
        let ts = self.sequencer.load(&paused, range, wall_ms, at, add);
        drop(paused);
        let ts = ts.map_err(|error| self.note(error))?;
        self.publish();
        Ok(ts)
    }

    /// Copies everything committed before the call to a new database in an empty directory, while
    /// work goes on. The copy stores `retention`, or else that of the directory.
    ///
    /// # Errors
    /// As [`Engine::checkpoint`].
    pub fn checkpoint(
        &self,
        target: &Path,
        new_id: [u8; 16],
        retention: Option<Duration>,
    ) -> Result<Checkpoint> {
        self.flush()?;
        let made = self.engine.checkpoint_with(target, new_id, self.log.gap(), retention);
        made.map_err(|error| self.note(error))
    }

    /// Checks that there is memory for what a transaction writes.
    pub(crate) fn check_room(&self) -> Result<()> {
        match self.engine.no_room() {
            None => Ok(()),
            Some((used, cause)) => {
                self.log.note_no_room();
                let budget = self.engine.memory().budget_bytes;
                Err(Error::MemoryFull { used, budget, cause })
            }
        }
    }

    /// Ends the waits for locks and promises of all transactions that have this interrupt.
    pub fn interrupt(&self, interrupt: &Interrupt) {
        self.locks.interrupt(interrupt);
        self.sequencer.wake_interrupted();
    }

    fn note(&self, error: storage::Error) -> Error {
        self.take_note(Error::from(error))
    }

    /// Returns the log that takes commits.
    pub fn log(&self) -> &dyn CommitLog {
        &*self.log
    }

    pub(crate) fn recovered(&self) -> Timestamp {
        self.recovered
    }

    /// Returns the engine.
    pub fn engine(&self) -> &Arc<Engine> {
        &self.engine
    }

    /// Returns counts since the shard was opened.
    pub fn stats(&self) -> ShardStats {
        ShardStats {
            commits: self.commits.load(Ordering::Relaxed),
            conflicts: self.conflicts.load(Ordering::Relaxed),
            deadlocks: self.deadlocks.load(Ordering::Relaxed),
        }
    }

    /// Detects that the disk has space again, and writes what waited for it; also detects that the
    /// directory was removed. Call this now and then.
    pub fn look_after_disk(&self) {
        self.engine.look_after_disk(&|| self.publish());
        // If that has ended the log, no call gets the error and wakes those who wait.
        if self.log.failure().is_some() {
            self.end();
        }
    }

    /// Makes everything committed so far durable and visible.
    ///
    /// # Errors
    /// `LogFailed`.
    ///
    /// # Durability
    /// Everything acknowledged before the call survives a crash, whatever its durability.
    pub fn sync(&self) -> Result<()> {
        self.sync_up_to(self.log.end())
    }

    /// Has the engine's log up to a position survive the end of the process.
    ///
    /// # Errors
    /// `LogFailed`.
    pub fn write_log_to(&self, end: Lsn) -> Result<()> {
        self.engine.write_log_to(end).map_err(|error| self.note(error))
    }

    /// Makes the commits in sealed memtables visible, with a sync only if one has asked for it.
    ///
    /// # Errors
    /// `LogFailed`.
    pub fn show_sealed(&self) -> Result<()> {
        self.engine.newest_seal().map_or(Ok(()), |ts| self.wait_visible(ts))
    }

    /// As [`Shard::sync`], for the commits that end at or before a position of the log.
    ///
    /// # Errors
    /// `LogFailed`.
    pub fn sync_up_to(&self, end: Lsn) -> Result<()> {
        self.sync_log(end)?;
        self.publish();
        Ok(())
    }

    /// Writes a commit to the disk, if it asked for that, and waits until it is visible.
    ///
    /// # Errors
    /// `LogFailed`: it is not visible, and will not be before the database is opened again.
    pub(crate) fn drive(&self, commit: &Commit) -> Result<()> {
        let on_disk = if commit.needs_sync() { self.sync_log(commit.end) } else { Ok(()) };
        let Err(error) = on_disk.and_then(|()| self.wait_visible(commit.ts)) else { return Ok(()) };
        // Another write may have failed after this commit became visible. A failure changes nothing
        // that is visible, so this answer is final.
        if self.visible() >= commit.ts {
            return Ok(());
        }
        // The thread that met the failure knows its cause, but this may be another thread.
        Err(match self.log.failure() {
            Some(cause) => storage::Error::LogFailed { cause }.into(),
            None => error,
        })
    }

    /// Waits until a commit in the log is visible. Writes to the disk itself if no other thread
    /// does.
    ///
    /// # Errors
    /// `LogFailed`: it will never be visible.
    pub(crate) fn wait_visible(&self, ts: Timestamp) -> Result<()> {
        self.sequencer.wait_visible(
            ts,
            || self.log.confirmed(),
            |end| self.sync_log(end),
            |owner| self.locks.release(owner),
        )
    }

    /// Makes confirmed commits visible. A log calls this after it has confirmed commits, unless
    /// every committer waits for its own.
    pub fn publish(&self) {
        self.sequencer.publish(|| self.log.confirmed(), |owner| self.locks.release(owner));
    }

    fn sync_log(&self, end: Lsn) -> Result<()> {
        self.log.confirm(end, &|| self.publish()).map_err(|error| self.note(error))
    }

    /// Ends the shard because its log has failed: wakes the threads and tasks that wait for
    /// unconfirmed commits, and releases the locks of those.
    pub fn end(&self) {
        self.sequencer.fail(|owner| self.locks.release(owner));
    }

    /// If this error ended the log, or keeps it waiting, wakes the threads that wait for the log.
    pub(crate) fn take_note(&self, error: Error) -> Error {
        match error.as_storage() {
            Some(storage::Error::LogFailed { .. }) => self.end(),
            Some(storage::Error::Unconfirmed { .. }) => self.sequencer.wake_hidden(),
            _ => {}
        }
        error
    }

    pub(crate) fn sequencer(&self) -> &Sequencer {
        &self.sequencer
    }

    /// Returns the transactions that hold locks or wait for one.
    pub fn locking(&self) -> Vec<Locking> {
        self.locks.all()
    }

    /// Returns the transactions that wait for a lock.
    pub fn waiting_for_locks(&self) -> Vec<Locking> {
        self.locks.waiting()
    }

    /// Returns true if any lock is held.
    pub fn has_locks(&self) -> bool {
        !self.locks.is_empty()
    }

    /// Returns true if a key is locked, by itself or in a range.
    pub fn is_locked(&self, key: &[u8]) -> bool {
        self.locks.is_held(key)
    }

    /// Returns true if another transaction than the one with this name holds a key's lock.
    pub fn is_locked_against(&self, name: &crate::TxnId, key: &[u8]) -> bool {
        self.locks.held_by_other_than(name, key)
    }

    /// Returns the last deadlocks, the oldest first.
    pub fn deadlocks(&self) -> Vec<Deadlock> {
        self.locks.deadlocks()
    }

    pub(crate) fn locks(&self) -> &Locks {
        &self.locks
    }
}
