//! Opening: the newest manifest, the tables it names, and the log after them.
//!
//! ```text
//!   MANIFEST ─► tables opened, none read
//!      │
//!      └─► log from L ─► memtable ─► full: written to level 0, and on with an empty one
//!                                    rest: the active memtable
//! ```
//!
//! Each (key, timestamp) is written once, so it does no harm if some commits are both in the log
//! and in a table. Replay takes no more memory than a memtable, however long the log is: full
//! memtables are flushed, and one manifest edit at the end names all their tables. A crash before
//! it changes nothing.
//!
//! Files that the manifest does not name are removed only once the log is known to be sound: if an
//! earlier manifest was put back, they have the newest data.
//!
//! # On a full disk
//! If there is no space for those tables, the log is read again, and full memtables are kept as
//! sealed ones until they can be flushed: the database can be read, and accepts commits again once
//! there is space. This takes as much memory as the commits in the log took.

use std::collections::VecDeque;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use base::Timestamp;
use env::Disk;

use super::compact::Compactions;
use super::flush::{Written, write_memtable};
use super::gaps::Gaps;
use super::stats::Counters;
use super::store::TableStore;
use super::view::{Sealed, View};
use super::{Engine, EngineOptions};
use crate::Value;
use crate::batch::decode_batch;
use crate::compaction::CompactionOptions;
use crate::directory::{CreateMode, Directory, NODE_LOST};
use crate::history::History;
use crate::manifest::{Edit, ManifestState};
use crate::memtable::{Memtable, Pins, Replay, Tombstones};
use crate::reserve::Reserve;
use crate::row_cache::RowCache;
use crate::sync::{AtomicBool, AtomicU64, Condvar, Mutex, Ordering, lock};
use crate::version::Version;
use crate::wal::{self, EMBEDDED_GROUP, Lsn, Record, RecordKind, Wal};
use crate::{Error, Result};

/// Number of records between two checks of the memtable's size during replay. A check costs about
/// as much as a record.
const LOOK_RECORDS: u64 = 64;

/// Size of a record after which it is checked at once, in bytes.
const LARGE_BYTES: usize = 16 << 10;

/// Time between two commits that counts as a pause, and how many of the last ones are kept.
const PAUSE_MS_MIN: u64 = 1000;
const PAUSES_MAX: usize = 1024;

/// The result of opening a database.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Recovery {
    /// True if the database was created.
    pub created: bool,
    /// True if it had been closed cleanly.
    pub clean: bool,
    /// Tables that the manifest named.
    pub tables: u64,
    /// Transactions replayed from the log.
    pub replayed: u64,
    /// Bytes of unacknowledged writes that were discarded.
    pub torn_bytes: u64,
    /// Files removed that a crash had left behind.
    pub orphans: u64,
}

/// What replay does with a full memtable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Full {
    /// It is written to tables.
    Flushed,
    /// It stays in memory, because the disk is full.
    Kept,
}

/// Replays the log into memtables and tables.
struct Replayer<'a> {
    full: Full,
    /// Memtables that are kept, the newest first.
    sealed: Vec<Arc<Sealed>>,
    directory: &'a Directory,
    /// Files that the manifest does not name, until they are removed.
    orphans: Vec<PathBuf>,
    store: &'a TableStore,
    compaction: &'a CompactionOptions,
    hash_seed: u64,
    memtable_bytes: usize,
    watermark: Timestamp,
    replay: Option<Replay>,
    version: Version,
    /// Changes that the manifest does not contain yet.
    edit: Edit,
    records: u64,
    was_large: bool,
    /// The newest timestamp that was issued. It may be later than the next record.
    last_ts: Timestamp,
    /// The last commit in `edit`'s tables.
    flushed_ts: Timestamp,
    /// The commit before the next record.
    previous_ts: Timestamp,
    pauses: VecDeque<Range<Timestamp>>,
}

impl Replayer<'_> {
    fn take(&mut self, wal_path: &Path, record: &Record<'_>) -> Result<()> {
        refuse_replicated(wal_path, record)?;
        let is_entry = record.kind == RecordKind::Entry;
        self.records += u64::from(is_entry);
        if is_entry && (self.was_large || self.records.is_multiple_of(LOOK_RECORDS)) {
            self.flush_if_full(record.lsn)?;
        }
        self.last_ts = self.last_ts.max(record.timestamp);
        if is_entry {
            self.was_large = record.payload.len() >= LARGE_BYTES;
            self.note_pause(record.timestamp);
        }
        let replay = self.replay.get_or_insert_with(|| new_replay(self.hash_seed));
        each_write(wal_path, record, |key, value| {
            replay.insert(key, record.timestamp, value);
        })
    }

    fn note_pause(&mut self, commit: Timestamp) {
        if commit.wall_ms() >= self.previous_ts.wall_ms() + PAUSE_MS_MIN {
            if self.pauses.len() == PAUSES_MAX {
                self.pauses.pop_front();
            }
            self.pauses.push_back(self.previous_ts..commit);
        }
        self.previous_ts = self.previous_ts.max(commit);
    }

    /// Writes the replayed versions to tables if they fill a memtable; `next` is the position of
    /// the first record that is not among them.
    fn flush_if_full(&mut self, next: Lsn) -> Result<()> {
        let is_full = |replay: &Replay| replay.memory_bytes() >= self.memtable_bytes;
        if !self.replay.as_ref().is_some_and(is_full) {
            return Ok(());
        }
        let Some(full) = self.replay.take() else { return Ok(()) };
        let memtable = full.finish();
        memtable.raise_floor(self.watermark);
        if self.full == Full::Kept {
            let memtable = Arc::new(memtable);
            let sealed = Sealed { memtable, seal_ts: self.previous_ts, log_end: next };
            self.sealed.insert(0, Arc::new(sealed));
            return Ok(());
        }
        if !self.orphans.is_empty() {
            // The new tables need their numbers and their space.
            let (disk, id) = (self.directory.disk(), self.directory.id().0);
            wal::read_log(&**disk, &self.directory.wal_path(), id, next, |_| Ok(()))?;
            self.remove_orphans()?;
        }
        let written: Written = write_memtable(
            self.store,
            self.compaction,
            &self.version,
            &memtable,
            self.watermark,
            self.store.new_number(),
        )?;
        let (edit, opened) = written;
        self.version = self.version.apply(&edit, opened);
        self.edit.added.extend(edit.added);
        self.edit.added_values.extend(edit.added_values);
        self.edit.log_start = Some(next.0);
        self.flushed_ts = self.previous_ts;
        Ok(())
    }

    fn remove_orphans(&mut self) -> Result<()> {
        for orphan in self.orphans.drain(..) {
            self.directory.disk().remove(&orphan).map_err(Error::io(&orphan, "remove"))?;
        }
        Ok(())
    }
}

fn new_replay(hash_seed: u64) -> Replay {
    Memtable::new(hash_seed, Tombstones::Kept).replay()
}

/// Called with each record of a log.
pub(super) type RecordVisitor<'v> = &'v mut dyn FnMut(&Record<'_>) -> Result<()>;

/// Opens a database. Its log is replayed into memtables, or passed to `visitor` if there is one.
pub(super) fn open(
    disk: Arc<dyn Disk>,
    path: &Path,
    options: EngineOptions,
    mut visitor: Option<RecordVisitor<'_>>,
    full: Full,
) -> Result<(Engine, Recovery)> {
    let EngineOptions {
        create,
        owner,
        new_id,
        hash_seed,
        wal,
        table,
        memory,
        compaction,
        log_bytes_max,
    } = options;
    if visitor.is_none() {
        crate::directory::check_is_no_empty_node(&*disk, path)?;
    }
    let directory = if create {
        Directory::open_or_create(disk, path, CreateMode::IfMissing, &owner, new_id)?
    } else {
        Directory::open_existing(disk, path, &owner)?
    };
    if visitor.is_none() {
        directory.check_is_no_node()?;
    }
    let disk = directory.disk().clone();
    let reserve = Reserve::find(disk.clone(), path, memory.memtable_bytes as u64);
    if full == Full::Kept && visitor.is_none() {
        reserve.give_up();
    }
    let reserve = Arc::new(reserve);
    let mut manifest = directory.open_manifest()?;
    let state: ManifestState = manifest.state().clone();
    // The manifest may have been renamed by a process that died before it synced the folder. It
    // must be durable before the files that it does not name are removed.
    disk.sync_dir(path).map_err(Error::io(path, "sync"))?;
    crate::repair::unfinished::finish(&*disk, path, directory.id(), Lsn(state.log_start))?;
    let orphans = directory.orphans(&state)?;
    directory.prepare_folders()?;
    let tables = TableStore::new(&directory, &state, table, memory, compaction.expires_records);
    let version = Version::open(
        &state,
        tables.graveyard.clone(),
        |meta| tables.open(meta),
        |meta| tables.open_values(meta),
    )?;
    let (wal_path, start) = (directory.wal_path(), Lsn(state.log_start));
    let orphan_count = orphans.len() as u64;
    let mut replayer = Replayer {
        full,
        sealed: Vec::new(),
        directory: &directory,
        orphans,
        store: &tables,
        compaction: &compaction,
        hash_seed,
        memtable_bytes: memory.memtable_bytes,
        watermark: state.gc_watermark,
        replay: None,
        version,
        edit: Edit::default(),
        records: 0,
        was_large: false,
        last_ts: state.last_ts,
        flushed_ts: state.checkpoint_ts,
        previous_ts: state.checkpoint_ts,
        pauses: VecDeque::new(),
    };
    let recovered =
        wal::read_log(&*disk, &wal_path, directory.id().0, start, |record| match &mut visitor {
            Some(visit) => visit(&record),
            None => replayer.take(&wal_path, &record),
        })?;
    replayer.remove_orphans()?;
    let Replayer {
        sealed, replay, version, mut edit, records, last_ts, flushed_ts, pauses, ..
    } = replayer;
    let active = replay.unwrap_or_else(|| new_replay(hash_seed)).finish();
    active.raise_floor(state.gc_watermark);
    let recovery = Recovery {
        created: directory.is_new(),
        clean: recovered.closed || directory.is_new(),
        tables: state.tables.len() as u64,
        replayed: records,
        torn_bytes: recovered.torn_bytes,
        orphans: orphan_count,
    };
    let last_index = recovered.end.last_index.unwrap_or(state.log_index);
    let wal = Wal::open(disk, wal_path, directory.id().0, wal, &recovered, last_index)?;
    let wal = wal.with_reserve(reserve.clone());
    if wal.waits_for_space() {
        reserve.give_up();
        wal.write_unwritten(&|| ());
    }
    let log_start = Lsn(edit.log_start.unwrap_or(start.0)).max(wal.start());
    if state.log_start == 0 || edit.log_start.is_some() {
        // Records before `log_start` will not be replayed again.
        if edit.log_start.is_some() {
            wal.sync_recovered()?;
        }
        wal.sync_to(log_start)?;
        edit.log_start = Some(log_start.0);
        edit.log_index = Some(last_index.max(state.log_index));
        edit.checkpoint_ts = Some(flushed_ts);
        match manifest.apply(&edit) {
            // Without this edit, the next opening only has to replay the same records again.
            Err(Error::DiskFull { .. }) if full == Full::Kept && manifest.is_certain() => {}
            applied => applied?,
        }
    }
    wal.release_before(log_start)?;
    tables.account(&version);
    let active_start = sealed.first().map_or(log_start, |sealed| sealed.log_end);
    let pins = Pins::new();
    pins.raise_floor(state.gc_watermark);
    let engine = Engine {
        directory,
        history: History::default(),
        reserve,
        view: ArcSwap::from_pointee(View {
            active: Arc::new(active),
            sealed,
            version: Arc::new(version),
        }),
        install: Mutex::new(()),
        pins,
        manifest: Mutex::new(manifest),
        rows: RowCache::new(0),
        balance: Mutex::default(),
        calm: Mutex::default(),
        gaps: Gaps::new(memory.gap_bytes()),
        tables,
        memory,
        compaction,
        log_bytes_max,
        hash_seed,
        next_look: AtomicU64::new(wal.next().0),
        is_full: AtomicBool::new(false),
        groups: AtomicU64::new(0),
        active_start: AtomicU64::new(active_start.0),
        log_start: AtomicU64::new(log_start.0),
        recovered_ts: last_ts,
        replayed_pauses: pauses.into(),
        files: Mutex::new(()),
        flushing: Mutex::new(()),
        flushes_next: Mutex::new(()),
        compacting: Mutex::new(Compactions::default()),
        merge_pauses: Mutex::new(Default::default()),
        holds_compactions: AtomicBool::new(false),
        compaction_ended: Condvar::new(),
        counters: Counters::default(),
        log_next: AtomicU64::new(wal.next().0),
        debt_hint: AtomicU64::new(0),
        swept_until: AtomicU64::new(u64::MAX),
        flush_error: Mutex::new(None),
        replaced: Mutex::default(),
        scrubbed: AtomicU64::new(0),
        unread: AtomicU64::new(0),
        damaged: Mutex::default(),
        is_closed: AtomicBool::new(false),
        is_read_only: false,
        wal,
    };
    if memory.has_row_cache {
        engine.size_rows(&mut lock(&engine.balance));
    }
    engine.debt_hint.store(engine.debt_bytes(), Ordering::Relaxed);
    Ok((engine, recovery))
}

/// Rejects the log of a replica, because some of its entries may never have been committed.
///
/// # Errors
/// `NotADatabase` if the record belongs to a replicated group.
pub(crate) fn refuse_replicated(folder: &Path, record: &Record<'_>) -> Result<()> {
    if record.group == EMBEDDED_GROUP {
        return Ok(());
    }
    Err(Error::NotADatabase { path: folder.to_path_buf(), what: NODE_LOST.to_string() })
}

/// Visits the writes of a log record, if it belongs to the embedded group.
pub(crate) fn each_write<'a>(
    folder: &Path,
    record: &Record<'a>,
    visit: impl FnMut(&'a [u8], Value<'a>),
) -> Result<()> {
    match record.kind {
        _ if record.group != EMBEDDED_GROUP => Ok(()),
        RecordKind::Close
        | RecordKind::Next
        | RecordKind::Fill
        | RecordKind::HardState
        | RecordKind::Truncate
        | RecordKind::Snapshot => Ok(()),
        // The checksum matched, so these bytes were written like this, perhaps by a newer program.
        RecordKind::Entry => decode_batch(record.payload, visit).map(|_| ()).map_err(|what| {
            let what = format!("the record at position {} of the log: {what}", record.lsn);
            Error::damaged(folder, 0, what)
        }),
    }
}
