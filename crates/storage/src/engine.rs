//! The engine: log, memtables, tables and manifest joined.
//!
//! ```text
//!   commit ─► log ─► active memtable ◄─────────────── reads: the view of the moment
//!              │         │ full: sealed between two commits
//!              │         ▼
//!              │     sealed memtables
//!              │         │ flush, once all in it is visible
//!              ▼         ▼
//!   [segment 5]…    tables/… level 0 ─► compaction ─► … ─► last level
//!     used again         │                  │
//!     after a flush ◄────┴── MANIFEST ◄─────┘   named there before it is read from,
//!                                               removed when no reader has it any more
//! ```
//!
//! There is one tree of tables for the whole node, and one more for each keyspace that is tiered.
//! All share one log, from which the content of memtables can be replayed.
//!
//! | part | file |
//! |---|---|
//! | where versions are at one moment | [`view`] |
//! | reading | [`read`] |
//! | versions since a timestamp | [`past`] |
//! | ranges without rows, skipped by scans | [`gaps`] |
//! | the memtable becomes tables | [`flush`] |
//! | tables become fewer tables | [`compact`] |
//! | the same for all of them, on request | [`by_hand`] |
//! | pauses of merges that keep failing | [`merge_pauses`] |
//! | sorted input becomes tables at once | [`bulk`] |
//! | a copy while it runs | [`checkpoint`] |
//! | opening, also after a crash | [`recovery`] |
//! | division of the memory budget | [`memory`] |
//! | caches and files follow the load | [`adapt`] |
//! | write throttling | [`pressure`] |
//! | flushes that free deleted space | [`replaced`] |
//! | checking all files | [`verify`] |
//! | statistics | [`stats`] |
//! | the log and the state of replicas | [`replicated`] |
//! | the state of one group, from another node | [`snapshot`] |
//! | a full disk, a directory that was removed | [`space`] |
//!
//! # Invariants
//! * Every commit up to the manifest's checkpoint timestamp is in its tables; every later one is in
//!   the log from the manifest's position on.
//! * The manifest names a table before a view contains it, and the log segments that the table
//!   replaces are released only after that.
//! * A view and its replacement give the same result at every timestamp at or above the watermark.
//!
//! # Locks
//! `flushing` allows one flush at a time, `compacting` one choice of compactions; `files` is held
//! while log segments are created and released. The manifest's lock is held from an edit to the
//! view that goes with it; `install` while a view is replaced, which takes microseconds: the thread
//! that seals waits for it inside the critical section of commits. They are taken in this order.
//!
//! # Not here
//! The order of commits and their visibility: see the `transaction` crate. Threads: the caller runs
//! [`Engine::flush_next`] and [`Engine::compact_next`] on its own threads.

mod adapt;
mod balance;
mod bulk;
mod by_hand;
mod calm;
mod changes;
mod checkpoint;
mod compact;
mod divide;
mod flush;
mod gaps;
mod hidden;
mod measure;
mod memory;
mod merge_pauses;
mod past;
mod pressure;
mod read;
mod recovery;
mod replaced;
mod replicated;
mod scrubber;
mod snapshot;
mod sorted;
mod space;
mod stats;
mod store;
mod verify;
mod versions;
mod view;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use arc_swap::ArcSwap;
use base::Timestamp;
use env::{Disk, Overlay};

use crate::Value;
use crate::compaction::CompactionOptions;
use crate::directory::Directory;
use crate::history::History;
use crate::manifest::Manifest;
use crate::memtable::{Collected, Memtable, Pins, Tombstones};
use crate::reserve::Reserve;
use crate::row_cache::RowCache;
use crate::sync::{AtomicBool, AtomicU64, Condvar, Mutex, Ordering, lock};
use crate::table::TableOptions;
use crate::version::Version;
use crate::wal::{self, Lsn, Wal, WalOptions};
use crate::{Error, Result};

pub use bulk::{BulkTables, BulkWriter};
pub use by_hand::ByHand;
pub use compact::Compacted;
pub use memory::MemoryOptions;
pub use read::{ReadPin, Rows, Visit};
pub use recovery::Recovery;
pub(crate) use recovery::{each_write, refuse_replicated};
pub use replicated::LogWrite;
pub use scrubber::Scrubber;
pub use snapshot::IncomingSnapshot;
pub use stats::{EngineStats, LevelStats, ValueStats};

pub use versions::Place;

use balance::Balance;
use calm::Calm;
use compact::Compactions;
use gaps::Gaps;
use recovery::Full;
use replaced::Replaced;
use stats::Counters;
use store::TableStore;
use view::View;

/// How an engine is opened.
#[derive(Debug, Clone)]
pub struct EngineOptions {
    /// Whether to create a database if there is none.
    pub create: bool,
    /// Owner written to the lock file, shown to other processes: "pid 123".
    pub owner: String,
    /// Random id for a newly created database.
    pub new_id: [u8; 16],
    /// Keys the memtables' hash function; random.
    pub hash_seed: u64,
    /// The layout of the log.
    pub wal: WalOptions,
    /// The layout of tables.
    pub table: TableOptions,
    /// Division of the memory budget.
    pub memory: MemoryOptions,
    /// When tables are compacted.
    pub compaction: CompactionOptions,
    /// Maximum length of the log in bytes before the active memtable is sealed, however little it
    /// holds: it bounds what is replayed after a crash.
    pub log_bytes_max: u64,
}

/// An open database directory.
pub struct Engine {
    directory: Directory,
    history: History,
    reserve: Arc<Reserve>,
    wal: Wal,
    view: ArcSwap<View>,
    /// Held while the view is replaced.
    install: Mutex<()>,
    /// The timestamps of registered readers.
    pins: Pins,
    manifest: Mutex<Manifest>,
    tables: TableStore,
    rows: RowCache,
    gaps: Gaps,
    balance: Mutex<Balance>,
    calm: Mutex<Calm>,
    memory: MemoryOptions,
    compaction: CompactionOptions,
    log_bytes_max: u64,
    hash_seed: u64,
    /// The log position at which the size of the active memtable is checked next.
    next_look: AtomicU64,
    /// Whether to seal the active memtable before the next commit.
    is_full: AtomicBool,
    /// The number of replicated groups that have records in the log.
    groups: AtomicU64,
    /// Log positions at which the records of the active memtable, and replay, begin.
    active_start: AtomicU64,
    log_start: AtomicU64,
    recovered_ts: Timestamp,
    replayed_pauses: Vec<std::ops::Range<Timestamp>>,
    /// Held while log segments are created or released, and while all of them are read.
    files: Mutex<()>,
    flushing: Mutex<()>,
    /// Held while waiting for that: a thread that flushes on and on lets a committer have its turn.
    flushes_next: Mutex<()>,
    compacting: Mutex<Compactions>,
    merge_pauses: Mutex<merge_pauses::MergePauses>,
    /// True while a snapshot is installed: see [`Engine::hold_compactions`].
    holds_compactions: AtomicBool,
    compaction_ended: Condvar,
    counters: Counters,
    /// Approximate position of the log's next record, and bytes to be compacted: can be read
    /// without waiting for a lock.
    log_next: AtomicU64,
    debt_hint: AtomicU64,
    /// The watermark when no sweep was last due, or one failed: a raw timestamp.
    swept_until: AtomicU64,
    /// The error of the last flush, if it failed.
    flush_error: Mutex<Option<String>>,
    replaced: Mutex<Replaced>,
    /// The number of the last file checked in the background.
    scrubbed: AtomicU64,
    /// The number of a file that a read has failed on since then, or 0.
    unread: AtomicU64,
    /// The tables and value files that were found damaged; `None` stands for any other file.
    damaged: Mutex<BTreeSet<Option<u64>>>,
    is_closed: AtomicBool,
    is_read_only: bool,
}

impl Engine {
    /// Opens or creates the database in a directory.
    ///
    /// # Errors
    /// `Locked`, `NotADatabase`, `NewerFormat`; `Damaged` if durable data that is read is corrupt;
    /// the system's errors.
    pub fn open(
        disk: Arc<dyn Disk>,
        path: &Path,
        options: EngineOptions,
    ) -> Result<(Engine, Recovery)> {
        let opened = match recovery::open(disk.clone(), path, options.clone(), None, Full::Flushed)
        {
            Err(Error::DiskFull { .. }) => recovery::open(disk, path, options, None, Full::Kept),
            opened => opened,
        };
        opened.inspect(|(engine, _)| engine.restore_reserve())
    }

    /// Opens the database in a directory without changing anything there, so that it can be on a
    /// disk that is mounted read-only. It shows the same data as [`Engine::open`]. Other processes
    /// may open it read-only at the same time, but not for writing.
    ///
    /// Anything that opening would write is kept in memory: the last segment of the log, and the
    /// tables of memtables filled by replay, at most [`EngineOptions::log_bytes_max`] of log.
    ///
    /// # Errors
    /// As [`Engine::open`]; a missing database is not created.
    pub fn open_read_only(
        disk: Arc<dyn Disk>,
        path: &Path,
        options: EngineOptions,
    ) -> Result<(Engine, Recovery)> {
        let options = EngineOptions { create: false, ..options };
        let (mut engine, recovery) =
            recovery::open(Arc::new(Overlay::new(disk)), path, options, None, Full::Flushed)?;
        engine.is_read_only = true;
        Ok((engine, recovery))
    }

    /// Fails if the database was opened read-only.
    ///
    /// # Errors
    /// `ReadOnly`.
    pub fn check_writable(&self) -> Result<()> {
        match self.is_read_only {
            true => Err(Error::ReadOnly { path: self.directory.path().to_path_buf() }),
            false => Ok(()),
        }
    }

    /// Returns the newest timestamp found at opening, or the first timestamp after a copy.
    pub fn recovered_timestamp(&self) -> Timestamp {
        self.recovered_ts
    }

    /// Returns the last pauses in the log that the opening has replayed, each from one commit to
    /// the next, the oldest first.
    pub fn replayed_pauses(&self) -> &[std::ops::Range<Timestamp>] {
        &self.replayed_pauses
    }

    /// Detects whether the directory was copied since it was last opened. If so, new timestamps
    /// continue from `now`. Must be called before the first commit.
    ///
    /// # Errors
    /// The system's errors.
    pub fn take_up_history(&mut self, now: Timestamp) -> Result<()> {
        if !self.is_read_only {
            self.history = History::take_up(&self.directory, self.recovered_ts, now)?;
            self.recovered_ts = self.recovered_ts.max(self.history.resumed());
        }
        Ok(())
    }

    /// Returns the timestamps that belong to other copies of the database.
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Appends one transaction to the log. Returns the begin and end of its record, and the
    /// memtable into which the caller must insert its versions before making them visible.
    ///
    /// Calls are serialized, in timestamp order; `last` is the timestamp of the previous one.
    ///
    /// # Errors
    /// As [`Wal::append`]; `ReadOnly`. On a full disk, only commits that shrink the database are
    /// accepted.
    pub fn append(
        &self,
        last: Timestamp,
        ts: Timestamp,
        payload: &[u8],
        payload_crc: u32,
    ) -> Result<(Lsn, Lsn, Arc<Memtable>)> {
        self.check_writable()?;
        if self.is_full.load(Ordering::Relaxed) {
            self.seal(last);
        }
        let end = self.append_to_log(ts, payload, payload_crc)?;
        let begin = Lsn(end.0 - wal::record_bytes(payload.len()));
        self.log_next.store(end.0, Ordering::Relaxed);
        self.counters.user_bytes.fetch_add(payload.len() as u64, Ordering::Relaxed);
        let active = self.view.load().active.clone();
        if end.0 >= self.next_look.load(Ordering::Relaxed) {
            self.look_at_size(active.memory_bytes() + payload.len(), end);
        }
        Ok((begin, end, active))
    }

    /// Splits the known gaps at the keys that were put. Called once the writes are in a memtable,
    /// and before their commit is visible.
    pub fn note_writes<'w>(&self, writes: impl Iterator<Item = (&'w [u8], Value<'w>)>) {
        let puts = writes.filter(|(_, value)| *value != Value::Tombstone);
        self.gaps.cut(puts.map(|(key, _)| key));
    }

    /// Checks whether the active memtable is full with so many bytes, and sets the position of the
    /// next check.
    fn look_at_size(&self, bytes: usize, end: Lsn) {
        let room = self.seal_bytes().saturating_sub(bytes);
        let log_bytes = end.0.saturating_sub(self.active_start.load(Ordering::Relaxed));
        let log_room = self.log_bytes_max.saturating_sub(log_bytes);
        if room == 0 || log_room == 0 {
            self.is_full.store(true, Ordering::Relaxed);
        }
        // A short record takes about three times its length in the memtable.
        let next = (room as u64 / 4).min(log_room).max(self.look_bytes());
        self.next_look.store(end.0 + next, Ordering::Relaxed);
    }

    /// Seals the active memtable, unless it is empty. `last` is the newest timestamp that it can
    /// contain. Must not run concurrently with [`Engine::append`].
    pub fn seal(&self, last: Timestamp) {
        let _install = lock(&self.install);
        let view = self.view.load_full();
        self.is_full.store(false, Ordering::Relaxed);
        let log_end = self.wal.next();
        self.next_look.store(log_end.0 + self.look_bytes(), Ordering::Relaxed);
        // The memtable cannot show whether it is empty, because versions of the last commits may
        // not be inserted yet. The log can: it has not grown since the last seal.
        if self.active_start.swap(log_end.0, Ordering::Relaxed) == log_end.0 {
            return;
        }
        let next = self.new_memtable();
        // Reserve for as many keys as last time, because growing would delay a commit.
        next.reserve(view.active.len());
        self.view.store(Arc::new(view.seal(next, last, log_end)));
        self.counters.sealed.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the bytes of log between two checks of the active memtable's size.
    fn look_bytes(&self) -> u64 {
        memory::LOOK_BYTES.min(self.memory.memtable_bytes as u64 / 8).min(self.log_bytes_max / 8)
    }

    /// Returns the live tables, for work that takes long. With the whole view it would keep
    /// memtables in memory after their flush.
    fn version(&self) -> Arc<Version> {
        self.view.load().version.clone()
    }

    fn new_memtable(&self) -> Memtable {
        let memtable = Memtable::new(self.hash_seed, Tombstones::Kept);
        memtable.raise_floor(self.pins.watermark());
        memtable
    }

    /// Blocks until the log is durable up to a position; see [`Wal::sync_to_then`].
    ///
    /// # Errors
    /// As [`Wal::sync_to`].
    pub fn sync_to_then(&self, position: Lsn, on_durable: &dyn Fn()) -> Result<()> {
        self.wal.sync_to_then(position, on_durable)
    }

    /// Lets the log stay in the system's cache unless a sync is asked for.
    pub fn allow_cached_log(&mut self) {
        self.wal.allow_cache();
    }

    /// Blocks until the log up to a position survives the end of the process.
    ///
    /// # Errors
    /// As [`Wal::sync_to`].
    pub fn write_log_to(&self, position: Lsn) -> Result<()> {
        self.wal.write_to(position)
    }

    /// Returns the position up to which it does.
    pub fn log_written(&self) -> Lsn {
        self.wal.written()
    }

    /// Returns the position up to which the log is durable.
    pub fn log_durable(&self) -> Lsn {
        self.wal.durable()
    }

    /// Returns a position below which no later opening finds the end of the log. There is none
    /// after an opening on a full disk, until what it has found is synced.
    pub fn log_synced(&self) -> Option<Lsn> {
        self.wal.synced()
    }

    /// Returns the position of the log's next record.
    pub fn log_next(&self) -> Lsn {
        self.wal.next()
    }

    /// Returns the error that made the log fail, if any.
    pub fn log_failure(&self) -> Option<String> {
        self.wal.failure()
    }

    /// Ends all writes until the next opening, as a failed write of the log does.
    pub fn fail_log(&self, cause: &str) {
        self.wal.fail_for(cause);
    }

    /// Returns true if the log's next segment should be prepared, given that the log has reached
    /// `position`.
    pub fn wants_segment(&self, position: Lsn) -> bool {
        !self.is_read_only && self.wal.wants_segment(position)
    }

    /// Prepares the log's next segment if it is needed soon.
    ///
    /// # Errors
    /// As [`Wal::prepare_segment`].
    pub fn prepare_segment(&self) -> Result<()> {
        // A reader of all segments takes long, and this thread may have commits to write.
        let _files = match self.files.try_lock() {
            Err(std::sync::TryLockError::WouldBlock) => return Ok(()),
            locked => locked,
        };
        self.wal.prepare_segment()
    }

    /// Removes spare segments of the log until so many are left; returns true if there were more.
    fn remove_spares(&self, kept: usize) -> bool {
        // A commit that finds the disk full waits for a reader of all segments only if that helps.
        self.wal.spares() > kept && {
            let _files = lock(&self.files);
            self.wal.remove_spares(kept)
        }
    }

    /// Returns the log position at which replay would begin.
    pub fn log_start(&self) -> Lsn {
        Lsn(self.log_start.load(Ordering::Relaxed))
    }

    /// Returns the bytes of log to replay after a crash now.
    pub fn log_bytes(&self) -> u64 {
        // A flush may end between the two.
        self.wal.next().0.saturating_sub(self.log_start.load(Ordering::Relaxed))
    }

    /// Returns true if a memtable waits to be flushed.
    pub fn wants_flush(&self) -> bool {
        !self.view.load().sealed.is_empty()
    }

    /// If commits must be rejected, returns the memory that memtables take and the error: the
    /// maximum number of memtables wait to be flushed, and the last flush failed.
    pub fn no_room(&self) -> Option<(usize, String)> {
        let view = self.view.load();
        if view.sealed.len() < memory::MEMTABLES {
            return None;
        }
        let cause = lock(&self.flush_error).clone()?;
        Some((view.memtables().map(Memtable::memory_bytes).sum(), cause))
    }

    /// Returns the division of the memory budget.
    pub fn memory(&self) -> MemoryOptions {
        self.memory
    }

    /// Raises the floor: from now on no reader is registered below `ts`. Frees the memory of
    /// versions that no reader can see any more; those in tables are removed by compactions.
    pub fn collect(&self, ts: Timestamp) -> Collected {
        self.pins.raise_floor(ts);
        let watermark = self.pins.watermark();
        let mut collected = Collected::default();
        for memtable in self.view.load().memtables() {
            memtable.raise_floor(watermark);
            let part = memtable.collect();
            collected.versions += part.versions;
            collected.keys += part.keys;
            collected.freed += part.freed;
            collected.waiting += part.waiting;
        }
        collected
    }

    /// Returns the oldest timestamp whose versions are kept: the floor, or that of an older reader.
    pub fn oldest_kept(&self) -> Timestamp {
        self.pins.watermark()
    }

    /// Returns the floor: the oldest timestamp at which a reader can be registered.
    pub fn oldest_readable(&self) -> Timestamp {
        self.pins.floor()
    }

    /// Closes the database: makes everything durable and marks the log as complete.
    ///
    /// # Errors
    /// `LogFailed` if it cannot; what was acknowledged as durable is still durable.
    pub fn close(&self) -> Result<()> {
        if self.is_read_only || self.is_closed.swap(true, Ordering::AcqRel) {
            return Ok(());
        }
        self.wal.close(self.log_start())?;
        self.remove_spares(0);
        self.directory.store_owed_retention();
        Ok(())
    }

    /// Returns the directory.
    pub fn directory(&self) -> &Directory {
        &self.directory
    }
}
