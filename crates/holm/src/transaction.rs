//! The public transaction: adds keyspaces and user keys to the shard's transaction.

use std::cell::Cell;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use base::{KeyRange, Timestamp};
use bytes::Bytes;
use transaction::check::add_to_counter;
use transaction::{
    Durability, Error, Interrupt, Isolation, Ordered, PendingCommit, Result, Savepoint,
    TransactionOptions, TxnId,
};

use crate::db::Open;
use crate::keyspace::Keyspace;
use crate::shards::Anchor;
use crate::snapshot::{Scan, ScanSource};

/// Sets the options of a transaction before it begins. Made by [`crate::Db::transaction`].
///
/// ```
/// # let directory = std::env::temp_dir().join(format!("holm-builder-{}", std::process::id()));
/// # let _ = std::fs::remove_dir_all(&directory);
/// # let db = holm::Db::open(&directory)?;
/// let txn = db.transaction().label("nightly report").snapshot_isolation().begin();
/// # txn.rollback();
/// # drop(db);
/// # std::fs::remove_dir_all(&directory)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct TransactionBuilder {
    pub(crate) db: Arc<Open>,
    pub(crate) options: TransactionOptions,
    pub(crate) fails_early: bool,
}

impl TransactionBuilder {
    /// Snapshot isolation instead of serializability: fewer conflicts, and write skew is possible.
    pub fn snapshot_isolation(mut self) -> TransactionBuilder {
        self.options.isolation = Isolation::Snapshot;
        self
    }

    /// Makes the transaction read-only: writes fail, and it never conflicts.
    pub fn read_only(mut self) -> TransactionBuilder {
        self.options.read_only = true;
        self
    }

    /// Has a transaction that has lost fail soon, not only when it commits: once it writes, `get`,
    /// `put`, `delete` and the methods built on them return the `Conflict` as well. After that it
    /// can only be rolled back. Saves the work of long transactions on contended keys. The more it
    /// has read, the less often it is checked.
    pub fn fail_early(mut self) -> TransactionBuilder {
        self.fails_early = true;
        self
    }

    /// Sets the [`Durability`] of the commit.
    pub fn durability(mut self, durability: Durability) -> TransactionBuilder {
        self.options.durability = durability;
        self
    }

    /// Sets the name that conflict errors of other transactions show.
    pub fn label(mut self, label: impl Into<Arc<str>>) -> TransactionBuilder {
        self.options.label = Some(label.into());
        self
    }

    /// Gives the transaction an id, so that it commits at most once however often it is tried, and
    /// [`Db::outcome`](crate::Db::outcome) tells later, also after a crash, whether it committed.
    /// The id must be new: choose the nonce at random, or count.
    ///
    /// If the id has committed before, [`TransactionBuilder::run`] writes nothing, but its closure
    /// runs on the state after that commit and may return another result than the first time. If
    /// the result matters, check the outcome first.
    ///
    /// ```
    /// # let directory = std::env::temp_dir().join(format!("holm-named-{}", std::process::id()));
    /// # let _ = std::fs::remove_dir_all(&directory);
    /// # let db = holm::Db::open(&directory)?;
    /// # let orders = db.keyspace("orders")?;
    /// let id = holm::TxnId { start: db.now(), home: 7, nonce: 1 };
    /// let mut txn = db.transaction().id(id).begin();
    /// txn.put(&orders, "1001", "paid")?;
    /// let ts = txn.commit()?;
    /// assert_eq!(db.outcome(id)?, Some(holm::Outcome::Committed(ts)));
    /// # drop((orders, db));
    /// # std::fs::remove_dir_all(&directory)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn id(mut self, id: TxnId) -> TransactionBuilder {
        self.options.id = Some(id);
        self
    }

    /// Sets the key beside which a cluster records the outcome, so that the record stays with the
    /// data when a shard is split. [`Db::outcome_beside`](crate::Db::outcome_beside) needs it.
    #[doc(hidden)]
    pub fn anchor(mut self, anchor: Option<&Anchor>) -> TransactionBuilder {
        self.options.anchor = anchor.map(|anchor| anchor.key.clone());
        self
    }

    /// Sets the read timestamp of the first attempt, if this is a retry: the youngest transaction
    /// is chosen to break a deadlock.
    #[doc(hidden)]
    pub fn age(mut self, first_read_ts: Timestamp) -> TransactionBuilder {
        self.options.age = Some(first_read_ts);
        self
    }

    /// Sets the signal that ends waits for locks; see [`Db::interrupt`](crate::Db::interrupt).
    #[doc(hidden)]
    pub fn interrupt(mut self, interrupt: Interrupt) -> TransactionBuilder {
        self.options.interrupt = Some(interrupt);
        self
    }

    /// Continues a transaction that began to read at a timestamp, in another process or before the
    /// database was opened. Add its earlier reads with [`Transaction::note_read`] and
    /// [`Transaction::note_scanned`].
    ///
    /// # Errors
    /// `TooOld` if the timestamp is older than the retention, `InTheFuture` if it is newer than the
    /// newest commit.
    #[doc(hidden)]
    pub fn begin_at(self, read_ts: Timestamp) -> Result<Transaction> {
        let core = self.db.shard.begin_at(self.options, read_ts)?;
        Ok(Transaction::new(core, self.db, self.fails_early))
    }

    /// Begins the transaction.
    pub fn begin(self) -> Transaction {
        self.db.end_lifetimes();
        let core = self.db.shard.begin(self.options);
        Transaction::new(core, self.db, self.fails_early)
    }

    /// Runs a closure in transactions with these options until one commits; see
    /// [`crate::Db::transact`].
    ///
    /// # Errors
    /// As [`crate::Db::transact`].
    pub fn run<R>(self, f: impl FnMut(&mut Transaction) -> Result<R>) -> Result<R> {
        crate::db::transact(self, f)
    }
}

/// The result of [`Transaction::try_commit`] and [`Transaction::try_order`].
#[derive(Debug)]
pub enum TryCommit {
    /// The commit has its timestamp and its place in the log.
    Pending {
        /// Wait for this, or poll it as a future.
        commit: PendingCommit,
        /// How long the committer should pause before its next commit: longer when writes to disk
        /// lag behind.
        pause: Duration,
    },
    /// Other transactions hold locks on keys that this one wrote. Commit it on a thread that may
    /// wait for them.
    Blocked(Box<Transaction>),
}

/// A transaction. Dropping it rolls it back.
///
/// It reads the database as it was when it began, and its own writes. Other transactions see its
/// writes when it commits, all at once. It can be sent to another thread, and outlives the call
/// that began it.
pub struct Transaction {
    pub(crate) core: transaction::Transaction,
    pub(crate) db: Arc<Open>,
    /// The last retryable error, so that `transact` retries even if the closure hides or replaces
    /// it.
    pub(crate) must_retry: Cell<Option<Error>>,
    /// When the first key is due that this transaction has given a lifetime.
    pub(crate) due_ms: Option<u64>,
    /// Each call checks for conflicts.
    fails_early: bool,
}

impl Transaction {
    fn new(core: transaction::Transaction, db: Arc<Open>, fails_early: bool) -> Transaction {
        Transaction { core, db, must_retry: Cell::new(None), due_ms: None, fails_early }
    }

    /// Checks that nothing has changed that this transaction has read, or read and written:
    /// otherwise it can commit no writes. Call it before work that would be in vain then;
    /// [`TransactionBuilder::fail_early`] has every call do so.
    ///
    /// ```
    /// # let directory = std::env::temp_dir().join(format!("holm-check-{}", std::process::id()));
    /// # let _ = std::fs::remove_dir_all(&directory);
    /// # let db = holm::Db::open(&directory)?;
    /// # let stock = db.keyspace("stock")?;
    /// let txn = db.begin();
    /// txn.get(&stock, "apples")?;
    /// txn.check()?;
    /// db.put(&stock, "apples", "3")?;
    /// assert!(txn.check().unwrap_err().is_retryable());
    /// # drop((txn, stock, db));
    /// # std::fs::remove_dir_all(&directory)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// A scan counts here once it is dropped.
    ///
    /// # Errors
    /// The `Conflict` that the commit would return; `Finished`.
    pub fn check(&self) -> Result<()> {
        self.core.check().map_err(|error| self.note_lost(error))
    }

    /// Checks as `get` does, if the transaction is to fail early.
    #[doc(hidden)]
    #[inline]
    pub fn check_early(&self) -> Result<()> {
        match self.fails_early {
            true => self.core.check_often().map_err(|error| self.note_lost(error)),
            false => Ok(()),
        }
    }

    /// Returns the read timestamp.
    pub fn read_timestamp(&self) -> Timestamp {
        self.core.read_ts()
    }

    /// Returns a key's value.
    ///
    /// # Errors
    /// `TooLarge`, `Finished`, and as [`Snapshot::get`](crate::Snapshot::get).
    pub fn get(&self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        self.check_early()?;
        self.db.check_is_no_other(keyspace)?;
        self.core.get(keyspace.key(key.as_ref()))
    }

    /// Adds a key to the read set, if this transaction's reads are tracked elsewhere: the commit
    /// fails if the key has changed since the read timestamp.
    #[doc(hidden)]
    pub fn note_read(&mut self, keyspace: &Keyspace, key: impl AsRef<[u8]>) {
        self.core.note_read(keyspace.key(key.as_ref()));
    }

    /// Adds a range to the read set, as [`Transaction::note_read`] does a key.
    #[doc(hidden)]
    pub fn note_scanned(&mut self, keyspace: &Keyspace, range: impl Into<KeyRange>) {
        self.core.note_in(keyspace.id, &range.into());
    }

    /// Records that there were reads outside the read set, as under snapshot isolation: the commit
    /// fails if a key that it writes has changed since the read timestamp.
    #[doc(hidden)]
    pub fn note_unlisted(&mut self) {
        self.core.note_untracked();
    }

    /// Returns the approximate memory used by the read set and the writes, in bytes.
    #[doc(hidden)]
    pub fn memory_bytes(&self) -> usize {
        self.core.memory_bytes()
    }

    /// Returns true if it has written anything.
    #[doc(hidden)]
    pub fn has_writes(&self) -> bool {
        self.core.writes_len() > 0
    }

    /// Changes the durability of the commit.
    #[doc(hidden)]
    pub fn set_durability(&mut self, durability: Durability) {
        self.core.set_durability(durability);
    }

    /// Changes the [anchor](TransactionBuilder::anchor).
    #[doc(hidden)]
    pub fn set_anchor(&mut self, anchor: Option<&Anchor>) {
        self.core.set_anchor(anchor.map(|anchor| anchor.key.clone()));
    }

    /// Changes the signal that ends waits for locks; see [`Db::interrupt`](crate::Db::interrupt).
    #[doc(hidden)]
    pub fn set_interrupt(&mut self, interrupt: Interrupt) {
        self.core.set_interrupt(interrupt);
    }

    /// Takes a key's exclusive lock, after the transactions that asked earlier, and returns the
    /// key's value. The lock is held until the transaction ends. Use it for contended keys that
    /// will be written. An earlier [`Transaction::lock_range`] over the key comes first, with the
    /// transactions that it waits for.
    ///
    /// # Errors
    /// `Deadlock`, `Conflict`, after which the transaction can only be rolled back; `ReadOnly`,
    /// `TooLarge`, `Finished`.
    pub fn get_for_update(
        &mut self,
        keyspace: &Keyspace,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<Bytes>> {
        self.db.check_is_no_other(keyspace)?;
        self.lock_engine_key(keyspace.key(key.as_ref()))
    }

    /// Locks all keys of a range until the transaction ends, also those that do not exist yet.
    /// Others wait with their writes there, and can still read. Use it for a scan that would
    /// conflict again and again, and before all reads: if the range has changed, the snapshot moves
    /// forward, unless something that was read has changed, too. The whole range counts as read.
    ///
    /// # Errors
    /// As [`Transaction::get_for_update`]; `Invalid` for more than 256 ranges.
    pub fn lock_range(&mut self, keyspace: &Keyspace, range: impl Into<KeyRange>) -> Result<()> {
        let range = range.into();
        self.lock_unread(keyspace, &range)?;
        self.core.note_in(keyspace.id, &range);
        Ok(())
    }

    /// As [`Transaction::lock_range`], but the range does not count as read.
    ///
    /// # Errors
    /// As there.
    #[doc(hidden)]
    pub fn lock_unread(&mut self, keyspace: &Keyspace, range: &KeyRange) -> Result<()> {
        self.db.check_is_no_other(keyspace)?;
        self.core.lock_range(keyspace.id, range).map_err(|error| self.note_lost(error))
    }

    /// As [`Transaction::poll_lock`], for [`Transaction::lock_range`].
    ///
    /// # Errors
    /// As there.
    #[doc(hidden)]
    pub fn poll_lock_range(
        &mut self,
        keyspace: &Keyspace,
        range: &KeyRange,
        cx: &mut Context<'_>,
    ) -> Poll<Result<()>> {
        self.db.check_is_no_other(keyspace)?;
        self.core.poll_lock_range(keyspace.id, range, cx).map_err(|error| self.note_lost(error))
    }

    pub(crate) fn lock_engine_key(&mut self, key: Bytes) -> Result<Option<Bytes>> {
        self.core.get_for_update(key).map_err(|error| self.note_lost(error))
    }

    fn note_lost(&self, error: Error) -> Error {
        let error = self.db.name(error);
        if error.is_retryable() {
            self.must_retry.set(Some(error.clone()));
        }
        error
    }

    /// Polls for the lock that [`Transaction::get_for_update`] needs, so that no thread waits for
    /// it. Do not ask for another lock until this one is taken.
    ///
    /// # Errors
    /// As [`Transaction::get_for_update`].
    #[doc(hidden)]
    pub fn poll_lock(
        &mut self,
        keyspace: &Keyspace,
        key: &[u8],
        cx: &mut Context<'_>,
    ) -> Poll<Result<()>> {
        self.db.check_is_no_other(keyspace)?;
        let locked = self.core.poll_lock(&keyspace.key(key), cx);
        locked.map_err(|error| self.note_lost(error))
    }

    /// Polls for the locks that other transactions hold on keys that this one wrote. Because of
    /// such locks [`Transaction::try_order`] returns the transaction as `Blocked`.
    ///
    /// # Errors
    /// As [`Transaction::get_for_update`].
    #[doc(hidden)]
    pub fn poll_written_locks(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let locked = self.core.poll_written_locks(cx);
        if locked.is_pending() {
            // It may be a commit that it waits for.
            self.db.bring_to_disk();
        }
        locked.map_err(|error| self.note_lost(error))
    }

    /// Returns true if what this transaction reads may depend on how others end, which write in
    /// several shards: then [`Transaction::poll_settled`] comes before its reads.
    #[doc(hidden)]
    pub fn may_be_unsettled(&self) -> bool {
        self.core.may_be_unsettled()
    }

    /// Polls until it is decided what some ranges of keys contain for this transaction.
    ///
    /// # Errors
    /// `LogFailed`.
    #[doc(hidden)]
    pub fn poll_settled(
        &mut self,
        ranges: &[(Keyspace, KeyRange)],
        cx: &mut Context<'_>,
    ) -> Poll<Result<()>> {
        self.core.poll_settled(&engine_ranges(ranges), cx)
    }

    /// As [`Transaction::poll_settled`], for a thread that may wait.
    ///
    /// # Errors
    /// `LogFailed`.
    #[doc(hidden)]
    pub fn wait_settled(&self, ranges: &[(Keyspace, KeyRange)]) -> Result<()> {
        self.core.wait_settled(&engine_ranges(ranges))
    }

    /// Checks that nothing that it has read in this shard has a newer version, visible or not.
    ///
    /// # Errors
    /// `Conflict`; disk errors.
    #[doc(hidden)]
    pub fn check_reads(&self) -> Result<()> {
        self.core.check_reads().map_err(|error| self.note_lost(error))
    }

    /// Moves its snapshot forward, if the timestamp is later. The caller knows that what it has
    /// read is the same there.
    ///
    /// # Errors
    /// `InTheFuture`.
    #[doc(hidden)]
    pub fn skip_to(&mut self, ts: Timestamp) -> Result<()> {
        self.core.skip_to(ts)
    }

    /// Stops waiting for a lock that was polled for. Locks that were taken stay held.
    #[doc(hidden)]
    pub fn stop_waiting(&mut self) {
        self.core.stop_waiting();
    }

    /// Returns the rows of a range: `b"a"..b"b"`, `..`, or [`KeyRange::prefix`]. Only the part of
    /// the range that was iterated over counts as read, once the scan is dropped: do not leak it.
    pub fn scan(&self, keyspace: &Keyspace, range: impl Into<KeyRange>) -> Scan<'_> {
        let refusal = self.db.check_is_no_other(keyspace).err();
        Scan::new(ScanSource::Transaction(&self.core), keyspace.id, range.into(), refusal)
    }

    /// Writes a value.
    ///
    /// # Errors
    /// `ReadOnly`, `TooLarge`, `Finished`, and `Invalid` for a keyspace of another database;
    /// nothing was written then.
    pub fn put(
        &mut self,
        keyspace: &Keyspace,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<()> {
        self.check_early()?;
        self.db.check_is_own(keyspace)?;
        let key = key.as_ref();
        self.core.put_copy(&keyspace.id.prefix_of(key), key, value.as_ref())?;
        if self.due_ms.is_some() {
            self.forget_lifetime(keyspace, key)?;
        }
        Ok(())
    }

    /// Deletes a key, whether or not it exists.
    ///
    /// # Errors
    /// As [`Transaction::put`].
    pub fn delete(&mut self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<()> {
        self.check_early()?;
        self.db.check_is_own(keyspace)?;
        self.core.delete(keyspace.key(key.as_ref()))
    }

    /// Deletes all keys of a range; returns how many there were.
    ///
    /// # Errors
    /// As [`Transaction::put`]; none of the deletions is kept then.
    pub fn delete_range(&mut self, keyspace: &Keyspace, range: impl Into<KeyRange>) -> Result<u64> {
        self.check_early()?;
        self.db.check_is_own(keyspace)?;
        self.core.delete_ranges(keyspace.ranges(&range.into()))
    }

    /// Writes `new` if the key has the value `expected`, where `None` is absent; returns whether it
    /// did.
    ///
    /// # Errors
    /// As [`Transaction::put`].
    pub fn compare_and_set(
        &mut self,
        keyspace: &Keyspace,
        key: impl AsRef<[u8]>,
        expected: Option<&[u8]>,
        new: Option<&[u8]>,
    ) -> Result<bool> {
        if self.get(keyspace, key.as_ref())?.as_deref() != expected {
            return Ok(false);
        }
        match new {
            Some(value) => self.put(keyspace, key, value)?,
            None => self.delete(keyspace, key)?,
        }
        Ok(true)
    }

    /// Adds to a counter and returns the sum. A counter is a value that holds a signed 64-bit
    /// integer in decimal; an absent one is 0.
    ///
    /// # Errors
    /// `WrongValue` if the value is no such integer, or the sum overflows; as [`Transaction::put`].
    pub fn add(&mut self, keyspace: &Keyspace, key: impl AsRef<[u8]>, delta: i64) -> Result<i64> {
        let key = key.as_ref();
        let wrong = |what: String| Error::WrongValue {
            keyspace: transaction::KeyspaceName {
                id: keyspace.id,
                name: Some(keyspace.name.clone()),
            },
            key: Bytes::copy_from_slice(key),
            what,
        };
        let new = add_to_counter(self.get(keyspace, key)?.as_deref(), delta).map_err(wrong)?;
        self.put(keyspace, key, new.to_string())?;
        Ok(new)
    }

    /// Marks the current state of the writes, for [`Transaction::rollback_to`].
    pub fn savepoint(&mut self) -> Savepoint {
        self.core.savepoint()
    }

    /// Discards all writes since a savepoint, which stays valid.
    ///
    /// # Errors
    /// `NoSuchSavepoint`, `Finished`.
    pub fn rollback_to(&mut self, savepoint: Savepoint) -> Result<()> {
        self.core.rollback_to(savepoint)
    }

    /// Commits; returns the commit timestamp. A transaction without writes always commits, and
    /// returns its read timestamp.
    ///
    /// # Errors
    /// `Conflict`, `Deadlock`: run it again, or use [`crate::Db::transact`]. `MemoryFull`, and from
    /// the disk `DiskFull`: nothing was written. `LogFailed`: only opening the database again shows
    /// whether the transaction committed.
    ///
    /// # Durability
    /// Depends on the transaction's [`Durability`]: with `Sync`, the commit survives a loss of
    /// power.
    pub fn commit(self) -> Result<Timestamp> {
        let (db, core) = (self.db, self.core);
        let pending = db.order(core)?;
        self.due_ms.inspect(|due_ms| db.lifetimes.note(*due_ms));
        pending.wait()
    }

    /// Commits without waiting for the disk: when this returns, the commit has its timestamp and
    /// its place in the log. The handle completes when [`Transaction::commit`] would have returned.
    /// Wait for it, or poll it as a future. A few threads can keep many commits in flight this way.
    /// Only the repetition of a named commit that is not on the disk yet waits for it here.
    ///
    /// # Errors
    /// As [`Transaction::commit`], except for later failures of the log: the handle returns those.
    pub fn commit_pending(self) -> Result<PendingCommit> {
        let (db, core) = (self.db, self.core);
        let pending = db.order(core)?;
        self.due_ms.inspect(|due_ms| db.lifetimes.note(*due_ms));
        if !pending.is_done() {
            db.bring_to_disk();
        }
        Ok(pending)
    }

    /// As [`Transaction::commit_pending`], for a thread that must not wait. If other transactions
    /// hold locks on keys that this one wrote, it is returned as `Blocked`. Instead of pausing the
    /// thread when writes to disk lag behind, this returns the `pause` for the caller to make.
    ///
    /// # Errors
    /// As [`Transaction::commit_pending`].
    #[doc(hidden)]
    pub fn try_commit(self) -> Result<TryCommit> {
        let db = self.db.clone();
        let ordered = self.try_order()?;
        if let TryCommit::Pending { commit, .. } = &ordered
            && !commit.is_done()
        {
            db.bring_to_disk();
        }
        Ok(ordered)
    }

    /// As [`Db::stops_writes`](crate::Db::stops_writes).
    #[doc(hidden)]
    pub fn waits_for_flush(&self) -> bool {
        self.db.stops_writes()
    }

    /// As [`Transaction::try_commit`], but does not start the write to disk.
    /// [`PendingCommit::wait`] writes on its own thread. Before the commit is polled as a future,
    /// call [`Db::bring_to_disk`](crate::Db::bring_to_disk), so that the background writes.
    ///
    /// # Errors
    /// As [`Transaction::commit_pending`].
    #[doc(hidden)]
    pub fn try_order(self) -> Result<TryCommit> {
        let (db, core) = (self.db, self.core);
        let (ordered, pause) = db.try_order(core)?;
        let due_ms = self.due_ms;
        Ok(match ordered {
            Ordered::Pending(commit) => {
                due_ms.inspect(|due_ms| db.lifetimes.note(*due_ms));
                TryCommit::Pending { commit, pause }
            }
            Ordered::Blocked(core) => {
                let txn = Transaction { due_ms, ..Transaction::new(*core, db, false) };
                TryCommit::Blocked(Box::new(txn))
            }
        })
    }

    /// Discards all writes and ends the transaction.
    pub fn rollback(self) {
        self.core.rollback();
    }
}

fn engine_ranges(ranges: &[(Keyspace, KeyRange)]) -> Vec<KeyRange> {
    ranges.iter().map(|(keyspace, range)| keyspace.id.range(range)).collect()
}
