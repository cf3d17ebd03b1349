//! A database on a simulated disk, with its expected history.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use env::{Clock, Disk, ManualClock, SimDisk};
use holm::{
    CompactionOptions, Db, Durability, Environment, Error, Options, PendingCommit, Snapshot,
    StorageError, TableOptions, Timestamp,
};

use crate::history::{History, Write, catalogue_entry, contents_of, difference, rows_of};
use crate::workload::{Put, Step};

/// The directory of the database.
pub(crate) const PATH: &str = "db";

/// The retention of [`tiny`].
const RETENTION_MS: u64 = 60;

/// Options under which everything happens all the time: segments and memtables of a few records,
/// tables of a few blocks, levels of a few tables, caches of a few rows and blocks, a retention of
/// a few commits. The budget has to be this large, because three memtables of the usual kind and
/// the reserve are taken from it first, and a row cache below 256 KiB has no room for any row.
pub(crate) fn tiny() -> Options {
    Options::new()
        .memory(1472 << 10)
        .memtable_bytes(12 << 10)
        .segment_bytes(8 << 10, 16 << 10)
        .log_bytes(24 << 10)
        .compaction(CompactionOptions::for_flush_bytes(4 << 10))
        .table(TableOptions {
            block_bytes: 512,
            restart_interval: 4,
            separate_from: Some(300),
            value_file_bytes: 3 << 10,
            ..TableOptions::default()
        })
        .retention(Duration::from_millis(RETENTION_MS))
        .buffered(Duration::from_millis(1), 6 << 10)
}

/// Opens the database on a disk.
pub(crate) fn open(disk: &SimDisk, clock: &ManualClock, options: &Options) -> holm::Result<Db> {
    let environment = Environment {
        disk: Arc::new(disk.clone()),
        clock: Arc::new(clock.clone()),
        seed: 7,
        has_background: false,
    };
    options.clone().open_in(environment, PATH)
}

/// Disks that were recovered already. Two crashes can leave the same disk, for example if nothing
/// was unsynced, and opening it twice proves nothing new.
#[derive(Default)]
pub(crate) struct Seen(HashSet<u64>);

impl Seen {
    /// Returns true if a crashed disk, with the promises and the clock of a world, is a new case.
    pub(crate) fn is_new(&mut self, disk: &SimDisk, world: &World) -> bool {
        let mut hasher = DefaultHasher::new();
        let folders = disk.list(Path::new(PATH)).unwrap_or_default();
        folders.iter().filter(|name| *name != "RESERVE").count().hash(&mut hasher);
        // The reserve has no data, and every opening completes it.
        for (path, _) in disk.files().iter().filter(|(path, _)| !path.ends_with("RESERVE")) {
            (path, disk.read_file(path).expect("it is listed")).hash(&mut hasher);
        }
        (world.history.promised(), world.clock.wall_ms()).hash(&mut hasher);
        self.0.insert(hasher.finish())
    }
}

/// Counts of events in a run, so that a test can check that they happened.
#[derive(Default, Debug, Clone, PartialEq, Eq)]
pub(crate) struct Tally {
    pub(crate) flushes: u64,
    pub(crate) merges: u64,
    pub(crate) moves: u64,
    pub(crate) row_hits: u64,
    pub(crate) block_hits: u64,
    pub(crate) block_evictions: u64,
    /// Value files that were seen, and bytes that were moved out of worn ones.
    pub(crate) value_files: u64,
    pub(crate) moved_value_bytes: u64,
}

impl Tally {
    /// Adds the events since a database was opened.
    pub(crate) fn add(&mut self, db: &Db) {
        let engine = db.stats().engine;
        self.flushes += engine.flushes;
        self.merges += engine.compactions;
        self.moves += engine.moves;
        self.row_hits += engine.row_cache.hits;
        self.block_hits += engine.block_cache.hits;
        self.block_evictions += engine.block_cache.evictions;
        self.value_files += engine.values.files;
        self.moved_value_bytes += engine.moved_value_bytes;
    }

    /// Adds the events of another run.
    pub(crate) fn join(&mut self, other: &Tally) {
        self.flushes += other.flushes;
        self.merges += other.merges;
        self.moves += other.moves;
        self.row_hits += other.row_hits;
        self.block_hits += other.block_hits;
        self.block_evictions += other.block_evictions;
        self.value_files += other.value_files;
        self.moved_value_bytes += other.moved_value_bytes;
    }

    /// Fails unless everything happened.
    pub(crate) fn check_all_happened(&self) {
        let Tally { flushes, merges, moves, row_hits, block_hits, block_evictions, .. } = *self;
        let Tally { value_files, moved_value_bytes, .. } = *self;
        // Tables that refer to value files are merged rather than moved.
        let moved = [moves, moved_value_bytes].into_iter().max().unwrap_or(0);
        let counts = [[flushes, merges, moved], [row_hits, block_hits, block_evictions]];
        let counts = counts.into_iter().flatten().chain([value_files]).collect::<Vec<_>>();
        assert!(counts.iter().all(|&count| count > 0), "something never happened: {self:?}");
    }
}

/// A database in use.
pub(crate) struct World {
    pub(crate) disk: SimDisk,
    pub(crate) clock: ManualClock,
    pub(crate) options: Options,
    /// `None` while it is closed.
    pub(crate) db: Option<Db>,
    pub(crate) history: History,
    /// Commits in flight, with their index in the history.
    pending: VecDeque<(usize, PendingCommit)>,
    held: VecDeque<Snapshot>,
    /// Number of values written so far, which makes each one different.
    values: u64,
    /// Begins the message of a failed check.
    pub(crate) context: String,
    /// Events in databases that were closed.
    pub(crate) tally: Tally,
}

impl World {
    /// Begins on an empty disk, with nothing opened.
    pub(crate) fn new(options: Options) -> World {
        let (disk, clock) = (SimDisk::new(), ManualClock::new(1000));
        World::resume(disk, clock, options, History::new())
    }

    /// Continues with a disk that has a history.
    pub(crate) fn resume(
        disk: SimDisk,
        clock: ManualClock,
        options: Options,
        history: History,
    ) -> World {
        let (pending, held) = (VecDeque::new(), VecDeque::new());
        let values = 1_000_000 * history.len() as u64;
        let context = String::new();
        let tally = Tally::default();
        World { disk, clock, options, db: None, history, pending, held, values, context, tally }
    }

    /// Opens the database, if it is closed, and checks it against the history. What it has then is
    /// durable, and the rest of the history is dropped.
    pub(crate) fn open(&mut self) -> holm::Result<()> {
        if self.db.is_none() {
            let db = open(&self.disk, &self.clock, &self.options)?;
            if self.disk.is_stopped() {
                // The machine stopped while the reserve was written, which opening does not need.
                let source = std::io::Error::other("the machine has stopped");
                return Err(StorageError::Io { path: PATH.into(), action: "go on", source }.into());
            }
            check_files(&self.disk, &db, &self.context);
            let len = self.history.check(&db, &self.context);
            self.history.truncate(len, db.now());
            self.db = Some(db);
        }
        Ok(())
    }

    /// Runs one step. Returns the error of the database; the history accounts for it.
    pub(crate) fn step(&mut self, step: &Step) -> holm::Result<()> {
        self.open()?;
        let done = self.step_open(step);
        if let Some(db) = &self.db {
            self.history.note_floor(db);
        }
        match done {
            // The conflict is with a commit that was in flight when the transaction began to read.
            Err(Error::Conflict(_)) => Ok(()),
            done => done,
        }
    }

    /// Runs steps until one fails; returns its error.
    pub(crate) fn run(&mut self, steps: &[Step]) -> holm::Result<()> {
        steps.iter().try_for_each(|step| self.step(step))
    }

    fn step_open(&mut self, step: &Step) -> holm::Result<()> {
        let db = self.db.clone().expect("it was just opened");
        match step {
            Step::Commit { writes, deletes, durability, is_pending } => {
                self.commit(&db, writes, *deletes, *durability, *is_pending)
            }
            Step::Wait => match self.pending.pop_front() {
                Some((place, pending)) => {
                    pending.wait()?;
                    self.history.promise(place + 1);
                    Ok(())
                }
                None => Ok(()),
            },
            Step::Abandon => {
                self.pending.pop_front();
                Ok(())
            }
            Step::Keyspace(number) => self.keyspace(&db, *number).map(|_| ()),
            Step::Sync => {
                db.sync()?;
                self.history.promise(self.history.len());
                Ok(())
            }
            Step::Checkpoint => {
                let visible = self.history.len_at(db.now());
                db.flush()?;
                self.history.promise(visible);
                Ok(())
            }
            Step::Maintain => {
                db.maintain();
                Ok(())
            }
            Step::Advance(ms) => {
                self.clock.advance(*ms);
                Ok(())
            }
            Step::Hold => {
                self.held.push_back(db.snapshot());
                Ok(())
            }
            Step::Release => {
                self.held.pop_front();
                Ok(())
            }
            Step::Reopen { is_clean } => {
                drop(db);
                self.close(*is_clean)?;
                self.open()
            }
        }
    }

    /// Closes the database. This brings all commits in flight to the disk.
    pub(crate) fn close(&mut self, is_clean: bool) -> holm::Result<()> {
        self.pending.clear();
        self.held.clear();
        let Some(db) = self.db.take() else { return Ok(()) };
        self.history.note_floor(&db);
        // A closing that compacts gives up what is past the retention, and cannot be asked then.
        let retained = Timestamp::from_parts(self.clock.wall_ms() - RETENTION_MS, 0);
        self.history.raise_floor(retained);
        self.tally.add(&db);
        if is_clean {
            db.close()?;
            self.history.promise(self.history.len());
        }
        Ok(())
    }

    /// Records a commit that waited for space on the disk and is visible by now.
    fn settle(&mut self) {
        if let Some(db) = &self.db {
            self.history.settle(db.now());
        }
    }

    /// Checks what a reader sees: the history up to `now`.
    pub(crate) fn check_view(&mut self) {
        self.settle();
        let context = &self.context;
        let Some(db) = &self.db else { return };
        let (expected, found) = (self.history.at(db.now()), contents_of(db));
        assert!(**expected == found, "{context}: the view at {}\n{}", db.now(), {
            difference(expected, &found)
        });
        for snapshot in &self.held {
            let expected = self.history.at(snapshot.timestamp());
            let found = rows_of(db, snapshot);
            let same = found.iter().all(|(key, value)| expected.get(key) == Some(value));
            assert!(same, "{context}: a held snapshot at {} changed", snapshot.timestamp());
        }
        self.history.check_past(db, self.history.len_at(db.now()), context);
    }

    fn keyspace(&mut self, db: &Db, number: u8) -> holm::Result<holm::Keyspace> {
        let name = format!("keyspace-{number}");
        if let Some(keyspace) = db.find_keyspace(&name) {
            return Ok(keyspace);
        }
        let writes = [(catalogue_entry(&name), Some(Bytes::new()))];
        match db.keyspace(&name) {
            Ok(keyspace) => {
                self.history.push(Some(db.now()), &writes);
                self.history.promise(self.history.len());
                Ok(keyspace)
            }
            Err(error) => {
                if may_have_happened(&error) {
                    self.history.push(None, &writes);
                }
                Err(error)
            }
        }
    }

    fn commit(
        &mut self,
        db: &Db,
        puts: &[Put],
        deletes: Option<(u8, u8)>,
        durability: Durability,
        is_pending: bool,
    ) -> holm::Result<()> {
        // Only the last write of each key counts.
        let mut writes: BTreeMap<(String, Vec<u8>), Option<Bytes>> = BTreeMap::new();
        let mut txn = db.transaction().durability(durability).begin();
        if let Some((from, to)) = deletes
            && let Some(keyspace) = db.find_keyspace("keyspace-0")
        {
            let (from, to) = (key(from), key(to));
            let deleted = txn.delete_range(&keyspace, &from[..]..&to[..])?;
            let name = keyspace.name().to_owned();
            let range = (name.clone(), from)..(name, to);
            let there = self.history.at(txn.read_timestamp()).range(range);
            let keys: Vec<_> = there.map(|(key, _)| key.clone()).collect();
            assert_eq!(keys.len() as u64, deleted, "delete_range sees what is there");
            writes.extend(keys.into_iter().map(|key| (key, None)));
        }
        for Put { keyspace, key: number, value_bytes } in puts {
            let keyspace = self.keyspace(db, *keyspace)?;
            let value = value_bytes.map(|bytes| self.value(bytes));
            match &value {
                Some(value) => txn.put(&keyspace, key(*number), value)?,
                None => txn.delete(&keyspace, key(*number))?,
            }
            writes.insert((keyspace.name().to_owned(), key(*number)), value);
        }
        if writes.is_empty() {
            return Ok(());
        }
        let writes: Vec<Write> = writes.into_iter().collect();
        let place = self.history.len();
        match txn.commit_pending() {
            Ok(pending) => {
                self.history.push(Some(pending.ts()), &writes);
                let is_promise = durability == Durability::Sync;
                if is_pending && is_promise {
                    self.pending.push_back((place, pending));
                    return Ok(());
                }
                pending.wait()?;
                if is_promise {
                    self.history.promise(place + 1);
                }
                Ok(())
            }
            Err(error) => {
                if may_have_happened(&error) {
                    let (seen, known) = (db.now(), self.history.newest_timestamp());
                    assert!(seen <= known, "{}: a commit failed and is seen", self.context);
                    self.history.push(None, &writes);
                }
                Err(error)
            }
        }
    }

    fn value(&mut self, bytes: usize) -> Bytes {
        self.values += 1;
        let mut value = format!("value {}", self.values).into_bytes();
        let len = value.len().max(bytes);
        value.resize(len, b'.');
        Bytes::from(value)
    }
}

pub(crate) fn key(number: u8) -> Vec<u8> {
    format!("key-{number:02}").into_bytes()
}

/// Checks that an opening leaves the files that are in use, and no others.
pub(crate) fn check_files(disk: &SimDisk, db: &Db, context: &str) {
    let engine = db.stats().engine;
    let tables: u64 = engine.levels.iter().map(|level| level.tables).sum();
    let live = tables + engine.values.files;
    let files = disk.files();
    let tables = files.iter().filter(|(path, _)| path.starts_with("db/tables")).count();
    assert_eq!(
        tables as u64, live,
        "{context}: files of tables and values, and those in use: {files:?}"
    );
    let others = files.iter().filter(|(path, _)| {
        !path.starts_with("db/tables")
            && !path.starts_with("db/wal")
            && !["FORMAT", "LOCK", "MANIFEST", "HISTORY", "RESERVE"]
                .iter()
                .any(|name| path.ends_with(name))
    });
    assert_eq!(others.count(), 0, "{context}: a file that nobody needs: {files:?}");
}

/// Returns true if a failed commit may be there after a crash, because the log failed. After any
/// other failure, nothing of it is.
pub(crate) fn may_have_happened(error: &Error) -> bool {
    let is_unknown = |error: &StorageError| {
        matches!(error, StorageError::LogFailed { .. } | StorageError::Unconfirmed { .. })
    };
    error.as_storage().is_some_and(is_unknown)
}

/// Fails unless the error is from the disk, and names a file of the database.
pub(crate) fn check_error(error: &Error, context: &str) {
    // The data in memory could not be written, and the cause names the file.
    if let Error::MemoryFull { cause, .. } = error {
        assert!(cause.contains(PATH), "{context}: the error names no file: {error}");
        return;
    }
    let path = match error.as_storage() {
        Some(
            StorageError::Io { path, .. }
            | StorageError::DiskFull { path }
            | StorageError::Unconfirmed { path }
            | StorageError::Damaged { path, .. }
            | StorageError::NotADatabase { path, .. },
        ) => path.display().to_string(),
        Some(StorageError::LogFailed { cause }) => cause.clone(),
        _ => panic!("{context}: an unexpected error: {error:?}"),
    };
    assert!(path.contains(PATH), "{context}: the error names no file: {error}");
}
