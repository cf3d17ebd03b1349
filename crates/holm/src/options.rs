//! Options for opening a database.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use env::{Clock, Disk, MappingDisk, RealDisk, SystemClock};
use storage::compaction::CompactionOptions;
use storage::directory::Directory;
use storage::table::{Compression, TableOptions};
use storage::wal::WalOptions;
use storage::{EngineOptions, MemoryOptions};
use transaction::{Durability, Result};

use crate::Db;

/// Default retention. Long enough for a person to look at what just went wrong, short enough that a
/// busy key does not accumulate versions.
pub(crate) const RETENTION_DEFAULT: Duration = Duration::from_secs(600);

/// Default for how long a `Buffered` commit may stay off the disk.
const BUFFERED_INTERVAL_DEFAULT: Duration = Duration::from_millis(100);

/// Default for how many bytes of `Buffered` commits may stay off the disk.
const BUFFERED_BYTES_DEFAULT: u64 = 1 << 20;

/// Default length at which the log's data is written to tables, in bytes. A crash replays about
/// this much: half a second's worth.
const LOG_BYTES_DEFAULT: u64 = 128 << 20;

/// Default memory budget, in bytes. Enough to be fast, little enough not to be noticed beside the
/// program that embeds the database.
const MEMORY_BYTES_DEFAULT: usize = 256 << 20;

/// The disk, clock and threads that a database uses: the system's, or simulated ones.
#[derive(Clone)]
pub struct Environment {
    /// The disk that holds the files.
    pub disk: Arc<dyn Disk>,
    /// The clock for commit timestamps, the retention and pauses.
    pub clock: Arc<dyn Clock>,
    /// Seed of all random values: the hash function, the database's id, the jitter of retries.
    pub seed: u64,
    /// Whether the database has background threads. Without them the program calls
    /// [`Db::maintain`].
    pub has_background: bool,
}

impl Environment {
    /// Returns the system's disk and clock, with background threads.
    pub fn system() -> Environment {
        // The standard library seeds its hash maps from the system's entropy.
        use std::hash::{BuildHasher, RandomState};
        let seed = RandomState::new().hash_one(std::process::id());
        Environment {
            disk: Arc::new(RealDisk),
            clock: Arc::new(SystemClock),
            seed,
            has_background: true,
        }
    }
}

/// Options for opening a database. Start from [`Options::new`]; each setting returns the options.
///
/// ```no_run
/// use std::time::Duration;
/// use holm::{Durability, Options};
///
/// let db = Options::new()
///     .durability(Durability::Buffered)
///     .memory(512 << 20)
///     .retention(Duration::from_secs(3600))
///     .open("data")?;
/// # Ok::<(), holm::Error>(())
/// ```
#[derive(Debug, Clone)]
pub struct Options {
    pub(crate) durability: Durability,
    pub(crate) memory: MemoryOptions,
    /// False while the size of a memtable follows the budget.
    is_memtable_set: bool,
    pub(crate) retention: Duration,
    /// False if a retention that the directory has stored comes first.
    is_retention_set: bool,
    pub(crate) buffered_interval: Duration,
    pub(crate) buffered_bytes: u64,
    pub(crate) log_bytes: u64,
    pub(crate) is_log_cached: bool,
    are_tables_mapped: bool,
    pub(crate) compaction: Option<CompactionOptions>,
    pub(crate) create: bool,
    pub(crate) is_read_only: bool,
    /// Sizes of the log's first and longest segment, in bytes, if they were set.
    pub(crate) segment_bytes: Option<(u64, u64)>,
    pub(crate) table: TableOptions,
}

impl Default for Options {
    fn default() -> Options {
        Options::new()
    }
}

impl Options {
    /// Returns the defaults: durable commits, 256 MiB of memory, ten minutes of retention.
    pub fn new() -> Options {
        Options {
            durability: Durability::Sync,
            memory: MemoryOptions::of_budget(MEMORY_BYTES_DEFAULT),
            is_memtable_set: false,
            retention: RETENTION_DEFAULT,
            is_retention_set: false,
            buffered_interval: BUFFERED_INTERVAL_DEFAULT,
            buffered_bytes: BUFFERED_BYTES_DEFAULT,
            log_bytes: LOG_BYTES_DEFAULT,
            is_log_cached: false,
            are_tables_mapped: false,
            compaction: None,
            create: true,
            is_read_only: false,
            segment_bytes: None,
            table: TableOptions::default(),
        }
    }

    /// Sets the durability of commits, for transactions that do not set their own.
    pub fn durability(mut self, durability: Durability) -> Options {
        self.durability = durability;
        self
    }

    /// Sets the memory budget, in bytes: for data that is not in tables yet, caches, indexes and
    /// filters. The database may be many times larger. A database smaller than the budget is read
    /// from memory.
    pub fn memory(mut self, bytes: usize) -> Options {
        let MemoryOptions { has_row_cache, memtable_bytes, .. } = self.memory;
        self.memory = MemoryOptions { has_row_cache, ..MemoryOptions::of_budget(bytes) };
        if self.is_memtable_set {
            self.memory.memtable_bytes = memtable_bytes;
        }
        self
    }

    /// Sets whether frequently read rows are cached one by one, besides the blocks they are in. On
    /// by default.
    pub fn row_cache(mut self, is_on: bool) -> Options {
        self.memory.has_row_cache = is_on;
        self
    }

    /// Sets the size at which a memtable is written to tables, in bytes. By default a share of the
    /// memory budget, and at most all of that, or 64 MiB if it is smaller.
    pub fn memtable_bytes(mut self, bytes: usize) -> Options {
        self.memory.memtable_bytes = (bytes as u64).min(BYTES_MAX) as usize;
        self.is_memtable_set = true;
        self
    }

    /// Sets when tables are compacted, and how large they get. The default suits the memtable's
    /// size. Sizes count up to 1 TiB, and other numbers but the age up to 65,536.
    pub fn compaction(mut self, compaction: CompactionOptions) -> Options {
        self.compaction = Some(within_bounds(compaction));
        self
    }

    /// Sets how blocks of tables are compressed. LZ4 by default.
    pub fn compression(mut self, compression: Compression) -> Options {
        self.table.compression = compression;
        self
    }

    /// Sets the size, in bytes, from which values are stored in value files, apart from the tables
    /// that refer to them: 4 KiB by default; 0 keeps all values in tables. Such values are written
    /// once instead of once per level, but reading one takes one more disk access. Applies to new
    /// writes; existing values can be read wherever they are.
    pub fn large_values(mut self, from_bytes: usize) -> Options {
        self.table.separate_from = (from_bytes > 0).then_some(from_bytes);
        self
    }

    /// Sets the whole layout of tables, so call it before [`Options::compression`] and
    /// [`Options::large_values`]. The sizes of blocks count up to 16 MiB.
    pub fn table(mut self, table: TableOptions) -> Options {
        self.table = TableOptions {
            block_bytes: table.block_bytes.min(BLOCK_BYTES_MAX),
            index_block_bytes: table.index_block_bytes.min(BLOCK_BYTES_MAX),
            ..table
        };
        self
    }

    /// Sets how long the past can be read by timestamp. An open snapshot keeps its versions for
    /// longer.
    ///
    /// The directory stores a retention above the default, for openings that set none.
    pub fn retention(mut self, retention: Duration) -> Options {
        (self.retention, self.is_retention_set) = (retention, true);
        self
    }

    /// Returns the retention, if it is longer than the one of a directory that has none.
    pub(crate) fn retention_to_store(&self) -> Option<Duration> {
        Some(self.retention).filter(|it| *it > RETENTION_DEFAULT)
    }

    /// Stores the retention in the directory if one was set; otherwise takes the stored one.
    pub(crate) fn share_retention(&mut self, directory: &Directory) -> Result<()> {
        if !self.is_retention_set {
            self.retention = match directory.retention() {
                // A reader removes nothing.
                Err(_) if self.is_read_only => RETENTION_DEFAULT,
                stored => stored?.unwrap_or(RETENTION_DEFAULT),
            };
        } else if !self.is_read_only {
            directory.set_retention(self.retention_to_store())?;
        }
        Ok(())
    }

    /// Sets how long, and for how many bytes of log, `Buffered` commits may stay off the disk.
    pub fn buffered(mut self, interval: Duration, bytes: u64) -> Options {
        self.buffered_interval = interval;
        self.buffered_bytes = bytes;
        self
    }

    /// Sets the length at which the log's data is written to tables, in bytes. A crash replays
    /// about this much.
    pub fn log_bytes(mut self, bytes: u64) -> Options {
        self.log_bytes = bytes;
        self
    }

    /// Sets whether commits with [`Durability::None`] may stay in the system's cache until they are
    /// in tables. Off by default. It saves a busy disk about a third of its writes, and a loss
    /// of power can take all of them that are in no table yet, instead of the last 4 MiB.
    ///
    /// Other commits, and what the end of the process can take, are the same either way.
    pub fn cached_log(mut self, is_cached: bool) -> Options {
        self.is_log_cached = is_cached;
        self
    }

    /// Sets whether tables are mapped into memory. Off by default. A read of up to 8 KiB that
    /// is in the system's cache, and not in that of the database, then needs no system call.
    ///
    /// Blocks are checked as always, and a failing disk is an error as always. For that, the
    /// process gets a handler for `SIGBUS`, which passes other faults on to the handler before it.
    /// A program must not block that signal, nor replace the handler by one that passes nothing on.
    ///
    /// Pages that were read count as resident, beside the memory budget, although the system takes
    /// them back when it needs them. [`Options::open_in`] ignores this: its disk decides.
    pub fn mapped_tables(mut self, are_mapped: bool) -> Options {
        self.are_tables_mapped = are_mapped;
        self
    }

    /// Sets whether a database is created if there is none. On by default.
    pub fn create_if_missing(mut self, creates: bool) -> Options {
        self.create = creates;
        self
    }

    /// Opens a database without writing to its directory, for example a backup on a read-only
    /// mount. Any number of processes may read it this way at once, as long as none writes. Every
    /// change fails with [`StorageError::ReadOnly`].
    ///
    /// ```
    /// # let directory = std::env::temp_dir().join(format!("holm-reading-{}", std::process::id()));
    /// # let _ = std::fs::remove_dir_all(&directory);
    /// # let db = holm::Db::open(&directory)?;
    /// # db.put(&db.keyspace("users")?, "ada", "1")?;
    /// # db.close()?;
    /// let db = holm::Options::new().read_only().open(&directory)?;
    /// let users = db.keyspace("users")?;
    /// assert!(db.get(&users, "ada")?.is_some());
    /// assert!(db.put(&users, "ada", "2").is_err());
    /// # drop(db);
    /// # std::fs::remove_dir_all(&directory)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// [`StorageError::ReadOnly`]: crate::StorageError::ReadOnly
    ///
    /// The end of the log, which is in no table yet, is read into memory in addition to the memory
    /// budget: up to the [`Options::log_bytes`] that it was written with.
    pub fn read_only(mut self) -> Options {
        self.is_read_only = true;
        self
    }

    /// Sets the sizes of the log's first and longest segment, in bytes: from 4 KiB to 1 GiB.
    pub fn segment_bytes(mut self, first: u64, longest: u64) -> Options {
        let [first, longest] = [first, longest].map(|bytes| bytes.clamp(4 << 10, 1 << 30));
        self.segment_bytes = Some((first, longest));
        self
    }

    /// Opens the database in a directory.
    ///
    /// # Errors
    /// As [`Db::open`].
    pub fn open(self, path: impl AsRef<Path>) -> Result<Db> {
        let mut environment = Environment::system();
        if self.are_tables_mapped {
            environment.disk = Arc::new(MappingDisk);
        }
        self.open_in(environment, path)
    }

    /// Opens a database on the given disk and clock, for example simulated ones.
    ///
    /// # Errors
    /// As [`Db::open`].
    pub fn open_in(self, environment: Environment, path: impl AsRef<Path>) -> Result<Db> {
        Db::open_with(path.as_ref(), self, environment)
    }

    /// Segments are a fraction of a memtable, so that little obsolete log takes space.
    fn wal(&self) -> WalOptions {
        let wal = WalOptions::default();
        let longest = self.memory.memtable_bytes as u64 / 4;
        let longest = longest.clamp(wal.segment_bytes_min, wal.segment_bytes_max);
        let (first, longest) = self.segment_bytes.unwrap_or((wal.segment_bytes_min, longest));
        // What the log has needed once, it keeps until the database is idle.
        let spares_max = (self.log_bytes / longest.max(1)).clamp(3, 64) as usize;
        WalOptions { segment_bytes_min: first, segment_bytes_max: longest.max(first), spares_max }
    }

    pub(crate) fn engine(&self, environment: &Environment) -> EngineOptions {
        let mut random = env::SeededRandom::new(environment.seed);
        // The disk keeps room for a flush of this size, also if it stands for "no limit".
        let memtable_bytes = self.memory.memtable_bytes.min(self.memory.budget_bytes.max(64 << 20));
        let compaction = self.compaction.clone();
        let compaction =
            compaction.unwrap_or_else(|| CompactionOptions::for_flush_bytes(memtable_bytes as u64));
        EngineOptions {
            create: self.create,
            owner: format!("pid {}", std::process::id()),
            new_id: random_id(random.next_u64()),
            hash_seed: random.next_u64(),
            wal: self.wal(),
            table: self.table.clone(),
            memory: MemoryOptions { memtable_bytes, ..self.memory },
            // A transaction id older than the watermark is rejected, so its record is not needed.
            compaction: CompactionOptions { expires_records: true, ..compaction },
            log_bytes_max: self.log_bytes,
        }
    }
}

/// Limits of sizes and of other numbers, so that their products fit into 64 bits.
const BYTES_MAX: u64 = 1 << 40;
const COUNT_MAX: u64 = 1 << 16;

/// A block is built in memory and never divided, and one above 1 GiB could not be read.
const BLOCK_BYTES_MAX: usize = 16 << 20;

/// Replaces numbers that stand for "no limit" by some that can be calculated with.
fn within_bounds(set: CompactionOptions) -> CompactionOptions {
    CompactionOptions {
        table_bytes: set.table_bytes.clamp(1, BYTES_MAX),
        flush_bytes: set.flush_bytes.min(BYTES_MAX),
        base_bytes: set.base_bytes.min(BYTES_MAX),
        small_values_bytes: set.small_values_bytes.min(BYTES_MAX),
        multiplier: set.multiplier.min(COUNT_MAX),
        l0_share_percent: set.l0_share_percent.min(COUNT_MAX),
        l0_runs_max: set.l0_runs_max.clamp(2, COUNT_MAX as usize),
        l0_pieces: set.l0_pieces.min(COUNT_MAX),
        garbage_percent: set.garbage_percent.min(COUNT_MAX),
        values_garbage_percent: set.values_garbage_percent.min(COUNT_MAX),
        grandparent_tables_max: set.grandparent_tables_max.min(COUNT_MAX),
        tiered_runs_max: set.tiered_runs_max.clamp(2, COUNT_MAX as usize),
        tiered_space_percent: set.tiered_space_percent.min(COUNT_MAX),
        ..set
    }
}

/// Returns the id of a new database.
pub(crate) fn random_id(seed: u64) -> [u8; 16] {
    let mut random = env::SeededRandom::new(seed);
    let mut id = [0; 16];
    id[..8].copy_from_slice(&random.next_u64().to_le_bytes());
    id[8..].copy_from_slice(&random.next_u64().to_le_bytes());
    id
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The opening wrote a reserve of a quarter of the disk.
    #[test]
    fn a_memtable_is_no_larger_than_the_budget() {
        let memtable = |budget, asked| {
            let options = Options::new().memory(budget).memtable_bytes(asked);
            options.engine(&Environment::system()).memory.memtable_bytes
        };
        assert_eq!(memtable(1 << 30, usize::MAX), 1 << 30);
        assert_eq!(memtable(4 << 20, 8 << 20), 8 << 20);
    }

    #[test]
    fn the_size_of_a_memtable_outlasts_a_later_budget() {
        let options = Options::new().memtable_bytes(3 << 20).memory(1 << 30);
        assert_eq!(options.engine(&Environment::system()).memory.memtable_bytes, 3 << 20);
    }
}
