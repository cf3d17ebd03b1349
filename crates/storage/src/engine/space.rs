//! Handling of a full disk, and of a directory that was removed.
//!
//! | on a full disk | |
//! |---|---|
//! | reads | go on |
//! | commits that add something | go on until the log or a flush needs space; then `DiskFull` |
//! | commits that delete more than they add, or set a hold | with the space of the reserve |
//! | the same, once there is no room for a table | `DiskFull`, until earlier deletes can be swept |
//! | flushes, compactions | with the space of the reserve |
//! | once there is space again | the reserve is restored first, then everything goes on |
//!
//! [`Engine::look_after_disk`] detects new space, and the removal of the directory: it must be
//! called now and then, and before a commit while [`Engine::is_short_of_space`].

use base::key::{FREES_THE_PAST, anchored_record_start, decode, is_hold, record_start};
use base::{KeyspaceId, Timestamp};

use super::Engine;
use crate::batch::decode_batch;
use crate::manifest::TableMeta;
use crate::reserve::Reserve;
use crate::sync::Ordering;
use crate::wal::Lsn;
use crate::{Error, Result};

/// Maximum bytes that a transaction may add and still count as one that shrinks the database: room
/// for a counter or a note beside its deletes.
const ADDED_BYTES_MAX: usize = 256;

/// Bytes kept free in the log for the votes of groups while the disk is full, and for one vote of
/// each group beyond that. No record takes more beside its payload.
const SMALL_RECORDS_BYTES: u64 = 4 << 10;
const VOTE_BYTES: u64 = 80;

/// Bytes that one message of an election makes a replica append, at most: a vote, and the first
/// entry of a leader.
const ELECTION_BYTES: u64 = 512;

impl Engine {
    /// Returns the reserve, sized for the longest table. That can be longer than new ones, because
    /// tables do not shrink when other data is deleted.
    pub(super) fn sized_reserve(&self) -> &Reserve {
        let grown = self.tables.grown(&self.compaction).table_bytes;
        let grown = if grown > self.compaction.table_bytes { grown } else { 0 };
        let longest = self.version().tables().map(|table| table.meta.bytes).max().unwrap_or(0);
        self.reserve.set_longest_table(longest.max(2 * grown));
        &self.reserve
    }

    /// Runs `f`, and if the disk is full once more with the space of the reserve.
    pub(super) fn with_reserve<T>(&self, mut f: impl FnMut() -> Result<T>) -> Result<T> {
        // One spare segment stays, for the deletes that make room.
        self.reserve.while_needed(|| match f() {
            Err(Error::DiskFull { .. }) if self.remove_spares(1) | self.reserve.give_up() => f(),
            done => done,
        })
    }

    /// The same, and then with the last spare segment, too, which may be long. For work without
    /// which deletes free nothing.
    pub(super) fn with_all_space<T>(&self, mut f: impl FnMut() -> Result<T>) -> Result<T> {
        match self.with_reserve(&mut f) {
            Err(Error::DiskFull { .. }) if self.remove_spares(0) => self.reserve.while_needed(f),
            done => done,
        }
    }

    /// Creates the reserve of a database that was just opened, if it is missing and there is space.
    pub(super) fn restore_reserve(&self) {
        if !self.is_read_only {
            self.keep_room_for_flush();
        }
        self.sized_reserve().restore_after_opening(self.tables.live_bytes(), self.apart_bytes());
    }

    pub(super) fn keep_room_for_flush(&self) {
        let data_bytes = self.tables.live_bytes() + self.apart_bytes() + self.log_bytes();
        let before = self.seal_bytes();
        self.reserve.keep_room_for_flush(self.memory.memtable_bytes as u64, data_bytes);
        if self.seal_bytes() < before {
            // The next look at the memtable was planned for the larger size.
            self.next_look.store(0, Ordering::Relaxed);
        }
    }

    /// Returns the size at which the active memtable is sealed, in bytes.
    pub(super) fn seal_bytes(&self) -> usize {
        let fits = usize::try_from(self.reserve.memtable_bytes_max()).unwrap_or(usize::MAX);
        self.memory.memtable_bytes.min(fits)
    }

    /// Returns the bytes of large values that tables refer to.
    pub(super) fn apart_bytes(&self) -> u64 {
        self.version().values().all_live_bytes()
    }

    pub(super) fn append_to_log(
        &self,
        ts: Timestamp,
        payload: &[u8],
        payload_crc: u32,
    ) -> Result<Lsn> {
        let append = || self.wal.append(ts, payload, payload_crc);
        let appended = match append() {
            Err(Error::DiskFull { .. }) if self.remove_spares(1) => append(),
            appended => appended,
        };
        match appended {
            Err(Error::DiskFull { .. }) if Balance::of(payload).shrinks() => {
                self.reserve.give_up();
                self.check_space_for(payload)?;
                self.wal.append_from_reserve(ts, payload, payload_crc)
            }
            Err(full @ Error::DiskFull { .. }) => {
                self.counters.refused.fetch_add(1, Ordering::Relaxed);
                Err(full)
            }
            appended => appended,
        }
    }

    /// Returns the number of commits for which the log had no space. They leave the reserve alone,
    /// so [`Engine::is_short_of_space`] does not tell of them.
    pub fn refused_for_space(&self) -> u64 {
        self.counters.refused.load(Ordering::Relaxed)
    }

    /// Returns true if commits may be rejected because the disk was full; there may be space again.
    pub fn is_short_of_space(&self) -> bool {
        self.reserve.is_given_up() && !self.is_read_only
    }

    /// Returns true if the disk is full, or the memory is because flushes fail.
    pub fn is_out_of_room(&self) -> bool {
        self.is_short_of_space() || self.no_room().is_some()
    }

    /// Fails if the disk is full and the transaction makes the database grow by more than the
    /// record of its outcome, or its deletes have to wait for earlier ones.
    ///
    /// # Errors
    /// `DiskFull`.
    pub fn check_space_for(&self, payload: &[u8]) -> Result<()> {
        match self.is_short_of_space() {
            true => self.check_balance(&Balance::of(payload)),
            false => Ok(()),
        }
    }

    fn check_balance(&self, balance: &Balance) -> Result<()> {
        match balance.grows() || (balance.deletes_rows && self.awaits_sweep()) {
            true => Err(Error::DiskFull { path: self.directory.wal_path() }),
            false => Ok(()),
        }
    }

    /// Returns true if more deletes would take the room that the earlier ones need to free their
    /// rows, once the watermark has passed them.
    fn awaits_sweep(&self) -> bool {
        let swept = Timestamp::from_raw(self.swept_until.load(Ordering::Relaxed));
        let swept = swept.min(self.pins.watermark());
        let waits = |meta: &TableMeta| meta.tombstones > 0 && meta.ts_max() > swept;
        !self.reserve.has_room_for_table() && self.version().tables().any(|it| waits(&it.meta))
    }

    /// The same for a part of a transaction, which may also write nothing. `None` deletes a key.
    ///
    /// # Errors
    /// `DiskFull`.
    pub fn check_space_for_writes<'w>(
        &self,
        writes: impl Iterator<Item = (&'w [u8], Option<&'w [u8]>)>,
    ) -> Result<()> {
        if !self.is_short_of_space() {
            return Ok(());
        }
        self.check_balance(&Balance::of_writes(writes))
    }

    /// Returns true if a full disk would refuse a transaction for what it adds.
    pub fn grows_by(payload: &[u8]) -> bool {
        Balance::of(payload).grows()
    }

    /// The same for a part of a transaction.
    pub fn grows_by_writes<'w>(writes: impl Iterator<Item = (&'w [u8], Option<&'w [u8]>)>) -> bool {
        Balance::of_writes(writes).grows()
    }

    /// Returns true if a node's log has room for some records with `payload_bytes` bytes of payload
    /// in total. Once the disk is full, there also has to be room for the votes that a flush
    /// repeats, and for new ones.
    pub fn has_log_room(&self, records: usize, payload_bytes: usize) -> bool {
        let bytes = records as u64 * VOTE_BYTES + payload_bytes as u64;
        if !self.is_short_of_space() {
            // The records that find the disk full may use the reserve: they are ordered already,
            // and deletes would wait behind them. The append reports other errors.
            let made = self.with_reserve(|| self.wal.make_room(bytes));
            return !made.is_err_and(|error| error.is_disk_full());
        }
        let votes = self.groups.load(Ordering::Relaxed) * VOTE_BYTES;
        self.has_room_beside_votes(votes + bytes + payload_bytes as u64)
    }

    /// The same for the votes that a flush repeats.
    pub fn has_log_room_for_votes(&self, count: usize) -> bool {
        self.has_room_beside_votes(count as u64 * VOTE_BYTES)
    }

    /// The same for one step of an election, which may use the room that is kept for votes. False,
    /// too, while a full disk keeps the log that was found at the opening from being durable.
    pub fn has_log_room_for_election(&self) -> bool {
        let made = self.with_reserve(|| self.wal.make_room_behind(ELECTION_BYTES));
        !made.is_err_and(|error| error.is_disk_full())
    }

    /// Sets the number of groups that have their votes in the log.
    pub fn set_groups(&self, count: usize) {
        self.groups.store(count as u64, Ordering::Relaxed);
    }

    fn has_room_beside_votes(&self, bytes: u64) -> bool {
        let bytes = bytes + SMALL_RECORDS_BYTES + self.groups.load(Ordering::Relaxed) * VOTE_BYTES;
        !self.is_short_of_space() || self.with_reserve(|| self.wal.make_room(bytes)).is_ok()
    }

    /// Returns true if ordered commits are waiting for space on the disk.
    pub fn log_waits_for_space(&self) -> bool {
        self.is_short_of_space() && self.wal.waits_for_space()
    }

    /// Fails if ordered commits are waiting for space on the disk.
    ///
    /// # Errors
    /// `Unconfirmed`.
    pub fn check_log_space(&self) -> Result<()> {
        match self.log_waits_for_space() {
            true => Err(Error::Unconfirmed { path: self.directory.wal_path() }),
            false => Ok(()),
        }
    }

    /// Makes the log that the opening found durable, if there was no space for that then.
    ///
    /// # Errors
    /// `DiskFull`, `LogFailed`.
    pub fn sync_recovered(&self) -> Result<()> {
        self.wal.sync_recovered()
    }

    /// Detects new space on the disk, and the removal of the directory. After a removal the log
    /// fails, because commits reported as durable would be lost with this process. `on_durable` is
    /// called after each write of records that waited for space.
    pub fn look_after_disk(&self, on_durable: &dyn Fn()) {
        if self.is_read_only {
            return;
        }
        if let Err(error) = self.directory.check_is_there() {
            self.wal.fail(&error);
            return;
        }
        if self.reserve.is_given_up() {
            self.remove_spares(1);
        }
        if self.reserve.is_given_up() || self.reserve.is_used() {
            let (tables, values) = (self.tables.live_bytes(), self.apart_bytes());
            let look = || self.sized_reserve().look(tables, values);
            // A flush that has failed is tried again.
            _ = if self.wants_flush() { self.reserve.while_needed(look) } else { look() };
        }
        self.keep_room_for_flush();
        if !self.reserve.is_given_up() {
            self.directory.store_owed_retention();
        }
        // They may need more space than the reserve did.
        self.wal.write_unwritten(on_durable);
    }

    /// Returns false if the path by which the database was opened no longer leads to it.
    pub fn is_in_place(&self) -> bool {
        self.directory.is_in_place()
    }
}

/// What the writes of a transaction delete and add.
#[derive(Default)]
struct Balance {
    deletes: usize,
    /// Not only entries of the catalogue: that of a hold may be what keeps the watermark back.
    deletes_rows: bool,
    added_bytes: usize,
}

impl Balance {
    fn of(payload: &[u8]) -> Balance {
        let mut balance = Balance::default();
        match decode_batch(payload, |key, value| balance.count(key, value.as_put())) {
            Ok(_) => balance,
            Err(_) => Balance { added_bytes: payload.len(), ..Balance::default() },
        }
    }

    fn of_writes<'w>(writes: impl Iterator<Item = (&'w [u8], Option<&'w [u8]>)>) -> Balance {
        let mut balance = Balance::default();
        writes.for_each(|(key, value)| balance.count(key, value));
        balance
    }

    fn count(&mut self, key: &[u8], value: Option<&[u8]>) {
        match value {
            None if key.ends_with(FREES_THE_PAST) => self.deletes += 1,
            None => {
                self.deletes += 1;
                self.deletes_rows |= decode(key).is_none_or(|(id, _)| id != KeyspaceId::CATALOGUE);
            }
            // Moving a hold may be the only way to free anything.
            Some(_) if is_hold(key) => self.deletes += 1,
            // The record of the outcome repeats keys of the transaction, however long they are.
            Some(_) if anchored_record_start(key).or(record_start(key)).is_some() => {}
            Some(value) => self.added_bytes += key.len() + value.len(),
        }
    }

    fn shrinks(&self) -> bool {
        self.deletes > 0 && self.added_bytes <= ADDED_BYTES_MAX
    }

    fn grows(&self) -> bool {
        self.added_bytes > 0 && !self.shrinks()
    }
}
