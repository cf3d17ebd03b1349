//! The open database.

use std::future::poll_fn;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use base::{KeyRange, Timestamp};
use bytes::Bytes;
use storage::{BulkTables, Compacted, Engine, EngineStats, Recovery};
use transaction::{Interrupt, ReadSnapshot, Room, Shard, ShardStats, TransactionOptions};
use types::{
    Checkpoint, Error, Hold, Isolation, KeyspaceOptions, Outcome, Result, TxnId, Verified,
    WatchFrom, check_keyspace_name,
};

use crate::background::Background;
use crate::bulk::BulkLoad;
use crate::keyspace::Keyspace;
use crate::lifetimes;
use crate::options::{Environment, Options, random_id};
use crate::retry::Retry;
use crate::snapshot::{Snapshot, with_engine_key};
use crate::transaction::{Transaction, TransactionBuilder};
use crate::watch::Watch;

mod inner;
mod order;
mod work;

pub(crate) use self::inner::{Inner, Open};

/// An open database. Clones are handles to the same database, which is closed when the last one is
/// dropped. Handles can be shared between threads.
#[derive(Clone)]
pub struct Db {
    inner: Arc<Open>,
}

/// Sizes and counts of an open database.
#[derive(Debug, Clone, Default)]
pub struct Stats {
    /// What recovery found when the database was opened.
    pub recovery: Recovery,
    /// Commits, conflicts and deadlocks since it was opened.
    pub transactions: ShardStats,
    /// Memory, log and tables, and the work done on them.
    pub engine: EngineStats,
    /// The newest visible commit.
    pub visible: Timestamp,
    /// The hold that keeps the oldest versions, if there is one.
    pub oldest_hold: Option<Hold>,
    /// How far that hold reaches back beyond the retention.
    pub held_back: Duration,
    /// The error of the last flush or compaction in the background, if it failed.
    pub background_error: Option<String>,
    /// Damage that the background has found in a table: restore a backup, or see what
    /// `holm repair` can save. A file that cannot be read counts until a later check succeeds.
    pub damage: Option<String>,
}

/// How often [`Db::compact`] checks whether the background's compactions have finished.
const COMPACT_POLL: Duration = Duration::from_millis(5);

impl Db {
    /// Opens the database in a directory; creates it if there is none.
    ///
    /// # Errors
    /// From the disk ([`Error::Storage`]): `Locked` if another process has the database open,
    /// `NotADatabase`, `NewerFormat`, `Damaged` if durable data is wrong.
    ///
    /// # Durability
    /// All transactions acknowledged as durable are there. Any other transaction is there
    /// completely or not at all.
    pub fn open(path: impl AsRef<Path>) -> Result<Db> {
        Options::new().open(path)
    }

    pub(crate) fn open_with(
        path: &Path,
        mut options: Options,
        environment: Environment,
    ) -> Result<Db> {
        let engine = options.engine(&environment);
        let open = if options.is_read_only { Engine::open_read_only } else { Engine::open };
        let (mut engine, recovery) = open(environment.disk.clone(), path, engine)?;
        if options.is_log_cached {
            engine.allow_cached_log();
        }
        engine.take_up_history(Timestamp::from_parts(environment.clock.wall_ms(), 0))?;
        options.share_retention(engine.directory())?;
        let shard = Shard::new(Arc::new(engine));
        Db::start(Inner::new(shard, Some(recovery), options, environment))
    }

    /// Opens the database of a replicated group on the shard of its leader, until the leadership
    /// ends. The replica maintains log and tables, so only options for transactions and the past
    /// have an effect.
    ///
    /// # Errors
    /// Disk errors; `LogFailed` if the replica no longer leads.
    #[doc(hidden)]
    pub fn of_leader(shard: Arc<Shard>, options: Options, environment: Environment) -> Result<Db> {
        Db::start(Inner::new(shard, None, options, environment))
    }

    pub(crate) fn start(inner: Inner) -> Result<Db> {
        let background = Background::default();
        let db = Db { inner: Arc::new(Open { inner: Arc::new(inner), background }) };
        db.load_names()?;
        db.inner.holds.load(&db)?;
        db.inner.clock.load(&db.inner.shard, !db.inner.owns_engine)?;
        db.inner.save_clock();
        db.inner.recall_pauses();
        db.inner.compacts_at_close.store(true, Ordering::Relaxed);
        db.inner.keep_from();
        if db.inner.names().find(lifetimes::NAME).is_some() {
            db.inner.lifetimes.note(0);
        }
        if db.inner.environment.has_background {
            db.inner.background.start(&db.inner.inner).map_err(|error| {
                Error::Invalid(format!("the system starts no thread for the database: {error}"))
            })?;
        }
        // A read waits for some of the keys that have ended meanwhile, and these may be many.
        while db.inner.owns_engine && db.inner.end_some() == Some(Duration::ZERO) {}
        Ok(db)
    }

    /// Returns the keyspace with this name; creates it if there is none.
    ///
    /// # Errors
    /// `BadKeyspaceName`; if the keyspace is created, as [`Transaction::commit`].
    pub fn keyspace(&self, name: &str) -> Result<Keyspace> {
        self.keyspace_with(name, KeyspaceOptions::new())
    }

    /// Returns the keyspace with this name; creates it with these options if there is none.
    ///
    /// ```
    /// # let directory = std::env::temp_dir().join(format!("holm-tiered-{}", std::process::id()));
    /// # let _ = std::fs::remove_dir_all(&directory);
    /// # let db = holm::Db::open(&directory)?;
    /// let events = db.keyspace_with("events", holm::KeyspaceOptions::new().tiered())?;
    /// db.put(&events, "2026-11-25/1", "opened")?;
    /// # drop((events, db));
    /// # std::fs::remove_dir_all(&directory)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`Db::keyspace`].
    pub fn keyspace_with(&self, name: &str, options: KeyspaceOptions) -> Result<Keyspace> {
        check_keyspace_name(name)?;
        match self.find_keyspace(name) {
            Some(found) => Ok(found),
            None => self.create_keyspace(name, options),
        }
    }

    /// Returns the keyspace with this name, if there is one.
    pub fn find_keyspace(&self, name: &str) -> Option<Keyspace> {
        self.inner.names().find(name).filter(|keyspace| keyspace.name() != lifetimes::NAME)
    }

    /// Returns all keyspaces, sorted by name.
    pub fn keyspaces(&self) -> Vec<Keyspace> {
        self.inner.names().all().filter(|keyspace| keyspace.name() != lifetimes::NAME).collect()
    }

    /// Begins a transaction: serializable, with the database's durability.
    pub fn begin(&self) -> Transaction {
        self.transaction().begin()
    }

    /// Returns a builder to set a transaction's options before it begins.
    pub fn transaction(&self) -> TransactionBuilder {
        let options = TransactionOptions {
            isolation: Isolation::Serializable,
            durability: self.inner.options.durability,
            ..TransactionOptions::default()
        };
        TransactionBuilder { db: self.inner.clone(), options, fails_early: false }
    }

    /// Runs a closure in a transaction and commits it. After a conflict or deadlock, runs it again
    /// on a new snapshot. Because the closure may run several times, it should only read and write
    /// through the transaction. After two conflicts the keys are locked first: a closure that
    /// writes one of them through the database would wait for itself.
    ///
    /// To roll back for a reason of your own, return [`Error::abort`]: `.map_err(Error::abort)?`
    /// converts any error. [`Db::try_transact`] takes a closure with its own error type.
    ///
    /// # Errors
    /// The closure's error; as [`Transaction::commit`]; `AttemptsExhausted` after a hundred
    /// attempts.
    pub fn transact<R>(&self, f: impl FnMut(&mut Transaction) -> Result<R>) -> Result<R> {
        transact(self.transaction(), f)
    }

    /// Returns a read-only view of the database as it is now.
    pub fn snapshot(&self) -> Snapshot {
        self.inner.end_lifetimes();
        self.view(self.inner.shard.snapshot())
    }

    /// Returns a read-only view of the database as it was at a timestamp.
    ///
    /// # Errors
    /// `TooOld` if the timestamp is older than the retention, `InTheFuture` if it is newer than the
    /// newest commit.
    pub fn at(&self, timestamp: Timestamp) -> Result<Snapshot> {
        Ok(self.view(self.inner.shard.snapshot_at(timestamp)?))
    }

    fn view(&self, core: ReadSnapshot) -> Snapshot {
        let inner = &self.inner;
        let names = inner.owns_engine.then(|| (inner.opening, inner.names.clone()));
        Snapshot { core, keys: inner.shard.log().keys().cloned(), names }
    }

    /// Returns a key's newest value.
    ///
    /// # Errors
    /// As [`Snapshot::get`].
    pub fn get(&self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        self.inner.check_is_no_other(keyspace)?;
        self.inner.end_lifetimes();
        let snapshot = self.inner.shard.snapshot();
        with_engine_key(keyspace, key.as_ref(), |key| snapshot.get(key))
    }

    /// Writes one value in a transaction of its own; returns the commit timestamp.
    ///
    /// # Errors
    /// As [`Transaction::put`] and [`Transaction::commit`]; never a conflict.
    pub fn put(
        &self,
        keyspace: &Keyspace,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Timestamp> {
        let mut txn = self.begin();
        txn.put(keyspace, key, value)?;
        txn.commit()
    }

    /// Deletes one key in a transaction of its own; returns the commit timestamp.
    ///
    /// # Errors
    /// As [`Db::put`].
    pub fn delete(&self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<Timestamp> {
        let mut txn = self.begin();
        txn.delete(keyspace, key)?;
        txn.commit()
    }

    /// Returns a feed of the committed changes to a range.
    ///
    /// # Errors
    /// `TooOld`, `InTheFuture` if the feed cannot begin at the given timestamp.
    pub fn watch(
        &self,
        keyspace: &Keyspace,
        range: impl Into<KeyRange>,
        from: WatchFrom,
    ) -> Result<Watch> {
        self.watch_part(keyspace, range, from, Room::whole())?.with_history()
    }

    /// As [`Db::watch`], in one of several shards that have a part of the range. It reads nothing
    /// before it is asked for a change.
    ///
    /// # Errors
    /// As [`Db::watch`].
    #[doc(hidden)]
    pub fn watch_part(
        &self,
        keyspace: &Keyspace,
        range: impl Into<KeyRange>,
        from: WatchFrom,
        room: Room,
    ) -> Result<Watch> {
        self.inner.check_is_no_other(keyspace)?;
        let after = match from {
            WatchFrom::Now => None,
            WatchFrom::After(ts) => Some(ts),
        };
        // A crash may have taken back the deletions that the position is of.
        self.inner.end_lifetimes();
        let (shard, range) = (&self.inner.shard, range.into());
        let all = keyspace.id.range(&range);
        let core = match keyspace.buckets() {
            None => shard.watch_part(all, None, after, room)?,
            Some(_) => {
                // One shard of several has some of the buckets.
                let here = shard.log().keys().map_or(all.clone(), |keys| all.common(keys));
                shard.watch_part(here, Some(range), after, room)?
            }
        };
        Ok(Watch::new(core, self.inner.environment.clock.clone()))
    }

    /// Begins to load sorted rows into an empty range of a keyspace, directly into tables.
    pub fn bulk_load(&self, keyspace: &Keyspace) -> BulkLoad {
        BulkLoad::new(self.clone(), keyspace.clone(), self.inner.shard.engine().bulk_write())
    }

    pub(crate) fn add_bulk(&self, tables: BulkTables) -> Result<Timestamp> {
        let stamp_ms = self.inner.stamp_ms();
        self.inner.shard.load(tables, stamp_ms).map_err(|error| self.inner.name(error))
    }

    /// Copies everything committed before the call to a new, independent database, while work goes
    /// on here. The directory must be empty or not exist. Where the file system allows, both
    /// databases share the files of their tables, so the copy takes no time and no space. Copy it
    /// to another disk to be safe from the loss of this one.
    ///
    /// # Errors
    /// `Invalid` if the directory is not empty; `ReadOnly`; disk errors.
    ///
    /// # Durability
    /// The copy survives a loss of power once this returns.
    pub fn checkpoint(&self, directory: impl AsRef<Path>) -> Result<Checkpoint> {
        if self.inner.shard.log().keys().is_some() {
            let what = "the database is in several shards, and one node lacks some of them: `holm \
                        export` writes them all, as they are at one moment";
            return Err(Error::Invalid(what.into()));
        }
        let new_id = random_id(self.inner.next_seed());
        let directory = directory.as_ref();
        // The file in a node's directory is from before the cluster, and does not count.
        let of_node = (!self.inner.owns_engine).then_some(crate::options::RETENTION_DEFAULT);
        let retention = self.inner.options.retention_to_store().or(of_node);
        let made = self.inner.shard.checkpoint(directory, new_id, retention);
        made.map_err(|error| checkpoint_error(error, directory))
    }

    /// As [`Db::checkpoint`], for the rows of another database: a watch of that one cannot go on in
    /// the copy from before `until`.
    ///
    /// # Errors
    /// As [`Db::checkpoint`].
    #[doc(hidden)]
    pub fn checkpoint_as_filled(&self, directory: &Path, until: Timestamp) -> Result<Checkpoint> {
        let (shard, new_id) = (&self.inner.shard, random_id(self.inner.next_seed()));
        shard.flush()?;
        let made = shard.engine().checkpoint_as_filled(directory, new_id, until);
        made.map_err(|error| checkpoint_error(error.into(), directory))
    }

    /// Returns the database's directory.
    pub fn path(&self) -> &Path {
        self.inner.shard.engine().directory().path()
    }

    /// Returns false if the database's directory was moved, or a copy was restored in its place, so
    /// that [`Db::path`] now leads to another directory or to none. The database continues in its
    /// old directory. To use the data at the path, close the database and open the path again.
    pub fn is_in_place(&self) -> bool {
        self.inner.shard.engine().is_in_place()
    }

    /// Returns whether the reserve of the disk is given up, and how many commits the log has
    /// refused while it was not.
    #[doc(hidden)]
    pub fn lack_of_space(&self) -> (bool, u64) {
        let engine = self.inner.shard.engine();
        (engine.is_short_of_space(), engine.refused_for_space())
    }

    /// Returns the database's id, which is random and never changes.
    pub fn id(&self) -> [u8; 16] {
        self.inner.shard.engine().directory().id().0
    }

    /// Returns the retention: how long the past can be read.
    pub fn retention(&self) -> Duration {
        self.inner.options.retention
    }

    /// Returns the newest commit timestamp that is visible.
    pub fn now(&self) -> Timestamp {
        self.inner.shard.visible()
    }

    /// Returns how the transaction with this id ended; `None` if it has not committed, which it
    /// still may.
    ///
    /// # Errors
    /// `TooOld` if the id was chosen before the retention began: its record may be gone.
    pub fn outcome(&self, id: TxnId) -> Result<Option<Outcome>> {
        self.inner.shard.record(&id, None)
    }

    /// Returns how the transaction with this id ended. If it has not committed, this aborts it, and
    /// it never will.
    ///
    /// # Errors
    /// As [`Db::outcome`], and as [`Transaction::commit`].
    ///
    /// # Durability
    /// The answer is final, whatever crashes.
    pub fn settle(&self, id: TxnId) -> Result<Outcome> {
        self.settle_beside(id, None)
    }

    /// Ends the waits for locks and promises of all transactions that have this interrupt, current
    /// and future ones: they fail with `Finished` and release their locks. Used by the server when
    /// a client disconnects.
    #[doc(hidden)]
    pub fn interrupt(&self, interrupt: &Interrupt) {
        self.inner.shard.interrupt(interrupt);
    }

    /// Returns true once another node leads the group that this database was opened on.
    #[doc(hidden)]
    pub fn has_moved(&self) -> bool {
        !self.inner.owns_engine && self.inner.shard.log().failure().is_some()
    }

    /// Returns true if commits wait for the disk of this machine only, and not for other nodes,
    /// which may take long to answer.
    #[doc(hidden)]
    pub fn commits_alone(&self) -> bool {
        self.inner.owns_engine
    }

    /// Returns once it is certain that this database had the newest commits when it was called: no
    /// other node led its group. Returns at once for a database on one node.
    ///
    /// # Errors
    /// `LogFailed` if another node may lead.
    #[doc(hidden)]
    pub async fn confirm_newest(&self) -> Result<()> {
        if self.inner.owns_engine {
            return Ok(());
        }
        let mut ticket = None;
        let newest = poll_fn(|cx| self.inner.shard.log().poll_newest(&mut ticket, cx));
        Ok(newest.await?)
    }

    /// Has the background write ordered commits to the disk, for callers that poll for them.
    #[doc(hidden)]
    pub fn bring_to_disk(&self) {
        self.inner.bring_to_disk();
    }

    /// Makes all commits acknowledged so far durable, whatever their own durability.
    ///
    /// # Errors
    /// `LogFailed` if the log failed, now or before. On a full disk with copy-on-write, an error
    /// that [says so](Error::is_disk_full) while the log waits for space.
    ///
    /// # Durability
    /// They all survive a loss of power once this returns.
    pub fn sync(&self) -> Result<()> {
        self.sync_own()?;
        if self.inner.owns_engine {
            // On a full disk, the log that an earlier process has left may not be durable.
            self.inner.shard.engine().sync_recovered()?;
        }
        Ok(())
    }

    /// Makes the commits since the opening durable.
    fn sync_own(&self) -> Result<()> {
        self.inner.shard.sync()?;
        match self.inner.shard.log().failure().filter(|_| self.inner.owns_engine) {
            Some(cause) => Err(storage::Error::LogFailed { cause }.into()),
            None => Ok(()),
        }
    }

    /// Writes everything committed to tables now, so that the log before it is no longer needed.
    /// Happens automatically when enough data has gathered.
    ///
    /// # Errors
    /// Disk errors; nothing is lost then.
    pub fn flush(&self) -> Result<()> {
        self.inner.note_flush(self.inner.shard.flush())?;
        self.inner.wake_compaction(0);
        Ok(())
    }

    /// Compacts everything older than the retention, whatever it costs, so that reads search the
    /// fewest tables. The background does this a little at a time, as far as it is worth the cost.
    /// What is written meanwhile is left to the background, and so are the tables beneath it.
    ///
    /// # Errors
    /// Disk errors; nothing is lost then.
    pub fn compact(&self) -> Result<()> {
        // Marks versions past the retention as garbage.
        self.inner.flush_work();
        let begun = self.inner.shard.engine().begin_by_hand();
        loop {
            match self.inner.compact_by_hand(begun)? {
                Compacted::Something => {}
                // It waits for the background, or for a snapshot that a node installs.
                Compacted::Stopped if !self.inner.is_stopping.load(Ordering::Relaxed) => {
                    // A thread that has panicked never ends its compaction.
                    if let Some(cause) = self.inner.shard.engine().log_failure() {
                        return Err(storage::Error::LogFailed { cause }.into());
                    }
                    self.inner.environment.clock.pause(COMPACT_POLL);
                }
                Compacted::Stopped | Compacted::Nothing => return Ok(()),
            }
        }
    }

    /// Reads and checks everything on disk, while work goes on.
    ///
    /// # Errors
    /// `Damaged` for the first damage found.
    pub fn verify(&self) -> Result<Verified> {
        Ok(self.inner.shard.engine().verify()?)
    }

    /// Takes the error of a call. If it is damage, [`Stats::damage`] has that for as long as the
    /// file is in use, also after a restart.
    #[doc(hidden)]
    pub fn note_damage(&self, error: &Error) {
        self.inner.note_damage(error);
    }

    /// Does the work of the background threads, for a database opened without them.
    pub fn maintain(&self) {
        self.inner.end_lifetimes();
        self.inner.log_work();
        self.inner.flush_work();
        // The error is shown by `stats`.
        let _ = self.inner.compact_all();
    }

    /// Returns sizes, and counts since the database was opened. Reads nothing from the disk.
    ///
    /// ```
    /// # let directory = std::env::temp_dir().join(format!("holm-stats-{}", std::process::id()));
    /// # let _ = std::fs::remove_dir_all(&directory);
    /// # let db = holm::Db::open(&directory)?;
    /// # db.put(&db.keyspace("users")?, "ada", "1")?;
    /// # db.flush()?;
    /// let engine = db.stats().engine;
    /// for level in &engine.levels {
    ///     println!("level {}: {} tables, {} bytes", level.level, level.tables, level.bytes);
    /// }
    /// assert!(engine.memory_bytes() <= engine.memory_budget_bytes as u64);
    /// assert!(engine.debt_bytes == 0, "compaction keeps up");
    /// # drop(db);
    /// # std::fs::remove_dir_all(&directory)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn stats(&self) -> Stats {
        let shard = &self.inner.shard;
        let read = |noted: &RwLock<_>| {
            Option::clone(&noted.read().unwrap_or_else(PoisonError::into_inner))
        };
        let kept = self.holds().into_iter().filter(|hold| hold.is_kept);
        let oldest_hold = kept.min_by_key(|hold| hold.from);
        let (retained, _) = self.inner.clock.find(shard.visible(), self.inner.options.retention);
        let retained_ms = retained.timestamp.wall_ms();
        let held_back = |hold: &Hold| retained_ms.saturating_sub(hold.from.wall_ms());
        // Before the damage, which it may become.
        let doubt = self.inner.scrubber.as_ref().and_then(|scrubber| scrubber.doubt());
        Stats {
            held_back: Duration::from_millis(oldest_hold.as_ref().map_or(0, held_back)),
            oldest_hold,
            recovery: self.inner.recovery,
            transactions: shard.stats(),
            engine: shard.engine().stats(),
            visible: shard.visible(),
            background_error: read(&self.inner.flush_error).or(read(&self.inner.compaction_error)),
            damage: read(&self.inner.damage).filter(|_| shard.engine().has_damage()).or(doubt),
        }
    }

    /// Closes the database: makes everything durable, and frees the directory for other processes.
    /// If other handles, transactions, pending commits, snapshots or watches are left, everything
    /// is made durable now, and the directory is freed with the last of them. A watch waits until
    /// it is stopped.
    ///
    /// A database that is only ever open for moments is compacted here, now and then.
    ///
    /// # Errors
    /// `LogFailed` if the log failed, now or before: what was acknowledged as durable is safe.
    pub fn close(self) -> Result<()> {
        self.sync_own()?;
        match Arc::try_unwrap(self.inner) {
            Ok(open) => open.end(),
            Err(_) => Ok(()),
        }
    }

    pub(crate) fn inner(&self) -> &Arc<Inner> {
        &self.inner.inner
    }

    pub(crate) fn of_open(open: Arc<Open>) -> Db {
        Db { inner: open }
    }
}

/// Says what to do if the directory of a checkpoint is not empty.
fn checkpoint_error(error: Error, directory: &Path) -> Error {
    match error.as_storage() {
        Some(storage::Error::NotADatabase { what, .. }) => {
            let hint = "name a directory that is empty or not there";
            Error::Invalid(format!("{}: {what}: {hint}", directory.display()))
        }
        _ => error,
    }
}

pub(crate) fn transact<R>(
    builder: TransactionBuilder,
    mut f: impl FnMut(&mut Transaction) -> Result<R>,
) -> Result<R> {
    let db = builder.db.clone();
    let mut retry = Retry::new();
    loop {
        let mut attempt = builder.clone();
        attempt.options.age = retry.age();
        let mut txn = attempt.begin();
        let age = txn.core.age();
        let locked = retry
            .keys_to_lock()
            .iter()
            .try_for_each(|key| txn.lock_engine_key(key.clone()).map(|_| ()));
        let done = locked.and_then(|()| f(&mut txn));
        // A closure may turn a conflict into an error of its own, or swallow it.
        let done = match txn.must_retry.take() {
            Some(error) => Err(error),
            None => done,
        };
        let error = match done {
            Ok(result) => match txn.commit() {
                Ok(_) => return Ok(result),
                Err(error) => error,
            },
            Err(error) => {
                txn.rollback();
                error
            }
        };
        retry.failed(error, age, &db)?;
    }
}
