//! One transaction, from its read timestamp to its commit.

mod commit;
mod early;
mod lock_pass;
mod pending;
mod ranges;
mod wide;

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use base::{KeyRange, KeyspaceId, Timestamp, key};
use bytes::Bytes;
use storage::ReadPin;
use storage::memtable::Direction;
use storage::sync::Ordering;
use types::Emptied;

use self::lock_pass::LockPass;
use crate::ReadSet;
use crate::check::{check_engine_range, check_key, check_value};
use crate::eval::{Footprint, Newer, find_newer};
use crate::locks::{Interrupt, Locker, Refused, TransactionId};
use crate::options::TransactionOptions;
use crate::record::TxnId;
use crate::scan::{Scan, Source};
use crate::shard::Shard;
use crate::{Durability, Isolation};
use crate::{Error, KeyspaceName, Result, Touched};
use crate::{Savepoint, WriteSet};

pub use self::commit::{ID_AHEAD_MS_MAX, Ordered};
pub use self::pending::PendingCommit;

/// A transaction. Dropping it rolls it back.
///
/// Keys are engine keys of data ([`base::key`]).
///
/// # Invariants
/// * Reads see the newest versions at or below the read timestamp, overlaid by the transaction's
///   own writes.
/// * Under `Serializable`, everything read is in the read set; under `Snapshot`, only what was read
///   for update.
pub struct Transaction {
    shard: Arc<Shard>,
    id: TransactionId,
    age: Timestamp,
    options: TransactionOptions,
    pin: ReadPin,
    reads: RefCell<ReadSet>,
    /// True once anything was read that is not in the read set.
    read_untracked: Cell<bool>,
    pub(crate) writes: WriteSet,
    emptied: RefCell<Emptied>,
    holds_locks: bool,
    lock_pass: LockPass,
    is_finished: bool,
    /// True if all that it writes is the record that another transaction has aborted.
    pub(crate) is_abort: bool,
    /// The commit gets a later timestamp than this. With a transaction id this is the id's start,
    /// so that a search from there always finds an earlier attempt.
    pub(crate) after: Timestamp,
    /// A key of each part that another shard has promised to commit, and the last timestamp of
    /// those promises. The other shards may be ahead of this one.
    promised: Vec<Bytes>,
    promised_at: Timestamp,
    /// A transaction whose promise blocks this one.
    waits_for: Option<TxnId>,
    /// The timestamp of a commit that it conflicts with, and that may still fail.
    conflicts_with: Option<Timestamp>,
    /// The last such commit that it has waited for.
    awaited: Timestamp,
    /// Number of calls since [`Transaction::check_often`] has last looked, and after how many it
    /// looks again.
    unchecked: Cell<(usize, usize)>,
}

impl Transaction {
    pub(crate) fn new(
        shard: Arc<Shard>,
        id: TransactionId,
        pin: ReadPin,
        options: TransactionOptions,
    ) -> Transaction {
        let after = options.id.map_or(Timestamp::ZERO, |id| id.start);
        Transaction {
            // What a shard shows may be older than what the client has seen in another one.
            age: options.age.unwrap_or(pin.ts().max(after)),
            after,
            shard,
            id,
            options,
            pin,
            reads: RefCell::default(),
            read_untracked: Cell::new(false),
            writes: WriteSet::default(),
            emptied: RefCell::default(),
            holds_locks: false,
            lock_pass: LockPass::default(),
            is_finished: false,
            is_abort: false,
            promised: Vec::new(),
            promised_at: Timestamp::ZERO,
            waits_for: None,
            conflicts_with: None,
            awaited: Timestamp::ZERO,
            unchecked: Cell::new((0, 0)),
        }
    }

    /// Returns the read timestamp.
    pub fn read_ts(&self) -> Timestamp {
        self.pin.ts()
    }

    /// Returns the read timestamp of the first attempt.
    pub fn age(&self) -> Timestamp {
        self.age
    }

    /// Returns the transaction's options.
    pub fn options(&self) -> &TransactionOptions {
        &self.options
    }

    /// Returns the transaction's id in the lock table.
    #[cfg(all(test, not(shuttle)))]
    pub(crate) fn id(&self) -> TransactionId {
        self.id
    }

    /// Returns the number of keys written so far.
    pub fn writes_len(&self) -> usize {
        self.writes.len()
    }

    /// Returns the bytes of keys and values written so far.
    pub fn write_bytes(&self) -> usize {
        self.writes.bytes()
    }

    /// Returns a key's value.
    ///
    /// # Errors
    /// `TooLarge` for a key longer than the limit; `Finished`; disk errors.
    pub fn get(&self, key: Bytes) -> Result<Option<Bytes>> {
        self.check_open()?;
        check_key(&key)?;
        if let Some(own) = self.writes.get(&key) {
            return Ok(own.clone());
        }
        Ok(self.get_versioned(key)?.map(|(_, value)| value))
    }

    /// Returns a key's stored value, not the one that this transaction has written, and its commit
    /// timestamp.
    ///
    /// # Errors
    /// As [`Transaction::get`].
    #[inline]
    pub fn get_versioned(&self, key: Bytes) -> Result<Option<(Timestamp, Bytes)>> {
        let found = self.pin.get(&key)?;
        self.has_read(key);
        Ok(found)
    }

    /// As [`Transaction::get_versioned`], for the timestamp alone: a large value is not read.
    ///
    /// # Errors
    /// As [`Transaction::get`].
    pub fn written_ts(&self, key: Bytes) -> Result<Option<Timestamp>> {
        let found = self.pin.written_ts(&key)?;
        self.has_read(key);
        Ok(found)
    }

    #[inline]
    fn has_read(&self, key: Bytes) {
        match self.tracks_reads() {
            true => self.reads.borrow_mut().add_point(key),
            false => self.read_untracked.set(true),
        }
    }

    /// Returns what this transaction has written to a key: a value, or `None` if it has deleted the
    /// key.
    pub fn own_write(&self, key: &[u8]) -> Option<&Option<Bytes>> {
        self.writes.get(key)
    }

    /// Adds a key to the read set, if this transaction's reads are tracked elsewhere.
    pub fn note_read(&mut self, key: Bytes) {
        self.reads.get_mut().add_point(key);
    }

    /// Adds a range to the read set, as [`Transaction::note_read`] does a key.
    pub fn note_scanned(&mut self, range: KeyRange) {
        self.reads.get_mut().add_range(range);
    }

    /// As [`Transaction::note_scanned`], for a range of user keys, whatever their bucket.
    pub fn note_in(&mut self, keyspace: KeyspaceId, user_keys: &KeyRange) {
        self.reads.get_mut().add_scanned(keyspace, user_keys);
    }

    /// Adds to the read set what [unnoted](Scan::unnoted) scans of all buckets have returned, if
    /// this transaction tracks its reads.
    pub fn note_merged(&self, keyspace: KeyspaceId, user_keys: &KeyRange) {
        if self.tracks_reads() {
            self.reads.borrow_mut().add_scanned(keyspace, user_keys);
        }
    }

    /// Records that there were reads outside the read set: the commit fails if a key that it writes
    /// has changed since the read timestamp.
    pub fn note_untracked(&mut self) {
        self.read_untracked.set(true);
    }

    /// Returns the approximate memory used by the read set and the writes, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.reads.borrow().memory_bytes() + self.writes.memory_bytes()
    }

    /// Changes the durability of the commit.
    pub fn set_durability(&mut self, durability: Durability) {
        self.options.durability = durability;
    }

    /// Changes the key beside which the outcome is recorded.
    pub fn set_anchor(&mut self, anchor: Option<Bytes>) {
        self.options.anchor = anchor;
    }

    /// Changes the signal that ends waits for locks and promises.
    pub fn set_interrupt(&mut self, interrupt: Interrupt) {
        self.options.interrupt = Some(interrupt);
    }

    /// Waits for a key's exclusive lock, takes it and returns the key's value.
    ///
    /// If the key changed since the transaction began, and nothing else that it read did, its
    /// snapshot moves forward, so that it sees the newest value and can commit.
    ///
    /// # Errors
    /// `Deadlock`, `Conflict`: the transaction can only be rolled back then. `ReadOnly`,
    /// `TooLarge`, `Finished`.
    pub fn get_for_update(&mut self, key: Bytes) -> Result<Option<Bytes>> {
        self.check_writable()?;
        check_key(&key)?;
        self.lock(&key)?;
        // The newest value depends on how transactions end that have promised to write it.
        let settled = self.wait_settled_at(&[KeyRange::point(&key)], Timestamp::MAX);
        settled.inspect_err(|_| self.finish())?;
        // A transaction that took no lock may have written the key and not be visible yet. This is
        // checked first, because commits that become visible meanwhile are stored.
        let hidden = self.shard.sequencer().hidden_write(&key);
        if let Some(newest) = hidden.max(self.pin.newest_after(&key, self.read_ts())?) {
            let moved = self.shard.wait_visible(newest).and_then(|()| self.move_forward(&key));
            if let Err(error) = moved {
                self.finish();
                return Err(error);
            }
        }
        if let Some(own) = self.writes.get(&key) {
            return Ok(own.clone());
        }
        let value = self.pin.get(&key)?.map(|(_, value)| value);
        self.reads.borrow_mut().add_point(key);
        Ok(value)
    }

    /// Polls for a key's exclusive lock. [`Transaction::get_for_update`] then finds it taken, and
    /// waits for no other transaction. Do not ask for another lock until this one is taken.
    ///
    /// # Errors
    /// As [`Transaction::get_for_update`].
    pub fn poll_lock(&mut self, key: &Bytes, cx: &mut Context<'_>) -> Poll<Result<()>> {
        self.check_writable()?;
        check_key(key)?;
        self.poll_acquire(key, cx)
    }

    fn poll_acquire(&mut self, key: &Bytes, cx: &mut Context<'_>) -> Poll<Result<()>> {
        self.introduce();
        let locked = self.shard.locks().poll_acquire(self.id, self.age, key, cx);
        locked.map_err(|refused| self.end_without_lock(key, refused))
    }

    /// Polls for the locks that other transactions hold on keys that this one wrote, so that
    /// [`Transaction::try_commit_pending`] does not find them held.
    ///
    /// # Errors
    /// As [`Transaction::get_for_update`].
    pub fn poll_written_locks(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        if let Some(blocker) = self.waits_for {
            ready!(self.shard.sequencer().poll_ended(blocker, cx));
            self.waits_for = None;
        }
        if let Some(winner_ts) = self.conflicts_with {
            if self.shard.sequencer().poll_visible(winner_ts, cx).is_pending() {
                self.shard.log().check_progress()?;
                return Poll::Pending;
            }
            if self.shard.sequencer().has_failed() {
                let cause = self.shard.log().failure().unwrap_or_default();
                return Poll::Ready(Err(storage::Error::LogFailed { cause }.into()));
            }
            (self.conflicts_with, self.awaited) = (None, winner_ts);
        }
        while let Some(key) = self.lock_to_wait_for() {
            ready!(self.poll_lock(&key, cx))?;
        }
        Poll::Ready(Ok(()))
    }

    /// Stops waiting for a lock that was polled for. Locks that were taken stay held.
    pub fn stop_waiting(&mut self) {
        self.lock_pass = LockPass::default();
        self.shard.locks().leave_line(self.id);
    }

    /// Returns the rows of a range in order. The rows taken from the scan, and the gaps between
    /// them, count as read.
    ///
    /// # Errors
    /// `TooLarge` for a bound longer than the limit; `Finished`.
    pub fn scan(&self, range: KeyRange, direction: Direction) -> Result<Scan<'_>> {
        self.check_open()?;
        check_engine_range(&range)?;
        let tracks = self.tracks_reads();
        if !tracks {
            self.read_untracked.set(true);
        }
        let source = Source::of(&self.pin)
            .with_writes(&self.writes, &self.emptied)
            .recording(tracks.then_some(&self.reads));
        Ok(Scan::new(source, range, direction))
    }

    /// Buffers a value for a key.
    ///
    /// # Errors
    /// `ReadOnly`, `TooLarge`, `Finished`; nothing was buffered then.
    pub fn put(&mut self, key: Bytes, value: Bytes) -> Result<()> {
        self.check_writable()?;
        check_key(&key)?;
        check_value(value.len())?;
        self.emptied.get_mut().cut(&key);
        self.writes.write(key, Some(value))
    }

    /// As [`Transaction::put`], but copies the value, and the key from two parts.
    ///
    /// # Errors
    /// As [`Transaction::put`].
    pub fn put_copy(&mut self, prefix: &[u8], key: &[u8], value: &[u8]) -> Result<()> {
        self.check_writable()?;
        let (key, value) = self.writes.copy(prefix, key, value);
        self.put(key, value)
    }

    /// Buffers the deletion of a key.
    ///
    /// # Errors
    /// As [`Transaction::put`].
    pub fn delete(&mut self, key: Bytes) -> Result<()> {
        self.check_writable()?;
        check_key(&key)?;
        self.writes.write(key.clone(), None)?;
        self.emptied.get_mut().join(&key);
        Ok(())
    }

    /// Buffers the deletion of every key in a range that the transaction sees; returns their
    /// number. Under `Serializable`, a key that another transaction inserts there meanwhile
    /// conflicts.
    ///
    /// # Errors
    /// As [`Transaction::put`]. If the deletions exceed the transaction's limit, none is kept.
    pub fn delete_range(&mut self, range: KeyRange) -> Result<u64> {
        self.delete_ranges([range])
    }

    /// As [`Transaction::delete_range`], for all keys of several ranges, or none.
    ///
    /// # Errors
    /// As [`Transaction::delete_range`].
    pub fn delete_ranges(&mut self, ranges: impl IntoIterator<Item = KeyRange>) -> Result<u64> {
        self.check_writable()?;
        let (mut keys, mut bytes) = (Vec::new(), 0);
        'ranges: for range in ranges {
            for row in self.scan(range, Direction::Forward)?.keys_only() {
                // Copied, because a shared key would keep its whole batch in memory.
                let key = Bytes::copy_from_slice(row?.key());
                bytes += key.len();
                keys.push(key);
                // These are refused below, and the others may be more than the memory takes.
                if bytes > base::limits::TRANSACTION_BYTES_MAX {
                    break 'ranges;
                }
            }
        }
        let before = self.writes.savepoint();
        for key in &keys {
            if let Err(error) = self.writes.write(key.clone(), None) {
                self.writes.rollback_to(before)?;
                self.writes.release(before);
                return Err(error);
            }
        }
        self.writes.release(before);
        Ok(keys.len() as u64)
    }

    /// Marks the current state of the writes, for [`Transaction::rollback_to`].
    pub fn savepoint(&mut self) -> Savepoint {
        self.writes.savepoint()
    }

    /// Releases a savepoint, and keeps the writes since.
    pub fn release(&mut self, savepoint: Savepoint) {
        self.writes.release(savepoint);
    }

    /// Discards all writes since the savepoint. The read set is unchanged.
    ///
    /// # Errors
    /// `NoSuchSavepoint`, `Finished`.
    pub fn rollback_to(&mut self, savepoint: Savepoint) -> Result<()> {
        self.check_open()?;
        self.emptied.get_mut().clear();
        self.writes.rollback_to(savepoint)
    }

    /// Discards all writes and ends the transaction.
    pub fn rollback(mut self) {
        self.finish();
    }

    fn tracks_reads(&self) -> bool {
        // A read-only transaction runs at its read timestamp, so no later commit matters.
        self.options.isolation == Isolation::Serializable && !self.options.read_only
    }

    fn check_open(&self) -> Result<()> {
        if self.is_finished { Err(Error::Finished) } else { Ok(()) }
    }

    /// Fails if the transaction takes no writes.
    ///
    /// # Errors
    /// `ReadOnly`, `Finished`.
    pub fn check_writable(&self) -> Result<()> {
        self.check_open()?;
        if self.options.read_only { Err(Error::ReadOnly) } else { Ok(()) }
    }

    fn lock(&mut self, key: &Bytes) -> Result<()> {
        self.introduce();
        let interrupt = self.options.interrupt.as_ref();
        let locked = self.shard.locks().acquire(self.id, self.age, key, interrupt);
        locked.map_err(|refused| self.end_without_lock(key, refused))
    }

    fn introduce(&mut self) {
        if !std::mem::replace(&mut self.holds_locks, true) {
            let (id, label, age) = (self.options.id, self.options.label.clone(), self.age);
            self.shard.locks().introduce(self.id, Locker { id, label, age });
        }
    }

    fn end_without_lock(&mut self, key: &Bytes, refused: Refused) -> Error {
        self.finish();
        let Refused::Deadlock { parties } = refused else { return Error::Finished };
        self.shard.deadlocks.fetch_add(1, Ordering::Relaxed);
        let id = key::decode(key).map_or(base::KeyspaceId::CATALOGUE, |(id, _)| id);
        let keyspace = KeyspaceName { id, name: None };
        Error::Deadlock { keyspace, key: key::user_key(key), parties }
    }

    /// Moves the snapshot to the newest visible timestamp, if nothing that was read has changed
    /// since.
    fn move_forward(&mut self, key: &Bytes) -> Result<()> {
        let newest = self.shard.pin_newest();
        let reads = self.reads.borrow();
        let read = reads.points().chain([key]).map(|key| KeyRange::point(key));
        let read: Vec<_> = read.chain(reads.ranges().iter().cloned()).collect();
        self.wait_settled_at(&read, newest.ts())?;
        let none = WriteSet::default();
        let footprint = Footprint { reads: &reads, writes: &none, blind: false, record: None };
        let newer = if self.read_untracked.get() {
            let ts = self.pin.newest_after(key, self.read_ts())?.unwrap_or(self.read_ts());
            Some(Newer { key: key.clone(), touched: Touched::Read, ts })
        } else {
            self.look_at_reads(footprint)?
        };
        if let Some(Newer { key, touched, ts }) = newer {
            self.shard.conflicts.fetch_add(1, Ordering::Relaxed);
            return Err(self.shard.sequencer().conflict(self.read_ts(), &key, touched, ts));
        }
        drop(reads);
        self.pin = newest;
        Ok(())
    }

    /// Returns a read that does not hold at a later timestamp.
    fn look_at_reads(&self, footprint: Footprint<'_>) -> Result<Option<Newer>> {
        let taken_back = self.shard.sequencer().taken_back(self.read_ts(), footprint);
        taken_back.map_or_else(|| self.look(footprint), |newer| Ok(Some(newer)))
    }

    /// Searches the stored versions for a part of the footprint that is newer than the snapshot.
    fn look(&self, footprint: Footprint<'_>) -> Result<Option<Newer>> {
        Ok(find_newer(&self.pin, footprint, self.read_ts())?)
    }

    fn finish(&mut self) {
        if !self.is_finished && self.holds_locks {
            self.shard.locks().release(self.id);
        }
        self.is_finished = true;
        self.writes = WriteSet::default();
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        self.finish();
    }
}
