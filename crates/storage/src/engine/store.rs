//! The files of tables and values: numbering, creation and removal.

use std::path::PathBuf;
use std::sync::Arc;

use base::Timestamp;
use env::{Disk, OpenMode};

use super::memory::{MEMTABLES, MemoryOptions};
use crate::compaction::{CompactionOptions, PROGRESS_BYTES, RunOptions};
use crate::directory::{Directory, FileId, FileKind, NewFile};
use crate::manifest::{Edit, ManifestState, TableMeta};
use crate::open_files::{self, DataFile};
use crate::sync::{AtomicBool, AtomicU64, Ordering};
use crate::table::{BlockCache, Compression, Table, TableContext, TableOptions, TableStats};
use crate::values::{ValuesFile, ValuesMeta};
use crate::version::{Graveyard, LEVELS, LiveValues, Opened, Version};
use crate::{Error, Result};

/// Share of the memory that indexes and filters of the last level may take, as a divisor. Beyond it
/// they are cached and evicted like blocks.
const METADATA_SHARE: u64 = 4;

/// The same for those of all levels, of the memory for caches. A table keeps them when it is moved
/// to the last level, and those of a bulk load or a tiered keyspace are opened at the first.
const PINNED_SHARE: usize = 2;

/// Approximate share of indexes and filters in the length of a table, as a divisor.
const METADATA_OF_TABLE: u64 = 64;

/// Freed memory after which the allocator is asked to return it to the system: a share of the
/// budget, as a divisor, and a minimum in bytes, below which it does not matter.
const RETURNED_SHARE: usize = 16;
const RETURNED_BYTES_MIN: usize = 2 << 20;

/// The folder of tables of an open database.
pub(super) struct TableStore {
    disk: Arc<dyn Disk>,
    folder: PathBuf,
    /// The number of the next file. Numbers of discarded files are not reused before the next
    /// opening.
    next: AtomicU64,
    options: TableOptions,
    memory: MemoryOptions,
    pub(super) blocks: Arc<BlockCache>,
    pub(super) stats: Arc<TableStats>,
    /// Approximate length of all live tables.
    live_bytes: AtomicU64,
    /// The mean length of what the manifest says of a table.
    name_bytes: AtomicU64,
    /// Cache memory taken by top indexes, by pinned filters and indexes, and by hot rows.
    top_bytes: AtomicU64,
    pinned_bytes: AtomicU64,
    row_bytes: AtomicU64,
    /// Additional cache memory, lent by memtables while there are no writes.
    lent_bytes: AtomicU64,
    /// Bytes freed by the block cache since the allocator was last asked to return memory.
    returned_bytes: AtomicU64,
    /// Whether there are tables between level 0 and the last level.
    has_cold_level: AtomicBool,
    expires_records: bool,
    pub(super) graveyard: Arc<Graveyard>,
}

impl TableStore {
    pub(super) fn new(
        directory: &Directory,
        state: &ManifestState,
        options: TableOptions,
        memory: MemoryOptions,
        expires_records: bool,
    ) -> TableStore {
        let blocks = BlockCache::new(memory.cache_bytes).pinning(memory.cache_bytes / PINNED_SHARE);
        TableStore {
            disk: directory.disk().clone(),
            folder: directory.tables_path(),
            next: AtomicU64::new(state.next_file_number),
            options,
            memory,
            blocks: Arc::new(blocks),
            stats: Arc::default(),
            name_bytes: AtomicU64::new(0),
            live_bytes: AtomicU64::new(state.tables.values().map(|table| table.bytes).sum()),
            top_bytes: AtomicU64::new(0),
            pinned_bytes: AtomicU64::new(0),
            row_bytes: AtomicU64::new(0),
            lent_bytes: AtomicU64::new(0),
            returned_bytes: AtomicU64::new(0),
            has_cold_level: AtomicBool::new(false),
            expires_records,
            graveyard: Arc::default(),
        }
    }

    pub(super) fn path(&self, file: FileId) -> PathBuf {
        self.folder.join(file.name())
    }

    /// Returns a new, unique file number.
    pub(super) fn new_number(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns a number above those of all files so far.
    pub(super) fn next_number(&self) -> u64 {
        self.next.load(Ordering::Relaxed)
    }

    /// Reserves `count` new, unique file numbers; returns the last.
    pub(super) fn new_numbers(&self, count: u64) -> u64 {
        self.next.fetch_add(count, Ordering::Relaxed) + count - 1
    }

    /// Creates a new file.
    pub(super) fn create(&self, kind: FileKind) -> Result<NewFile> {
        let number = self.new_number();
        let path = self.path(FileId { kind, number });
        // An earlier process may have left a file that it could neither name in the manifest nor
        // remove.
        if self.disk.exists(&path).map_err(Error::io(&path, "look for"))? {
            self.disk.remove(&path).map_err(Error::io(&path, "remove"))?;
        }
        let file = open_files::create(&*self.disk, &path).map_err(Error::io(&path, "create"))?;
        Ok(NewFile { number, file, path })
    }

    /// Returns the options for writing tables. The last level is compressed harder once there are
    /// levels above it that hold the warm data, and if compression is on at all.
    pub(super) fn run_options(&self, watermark: Timestamp) -> RunOptions {
        let is_cold = self.has_cold_level.load(Ordering::Relaxed)
            && self.options.compression == Compression::Lz4;
        RunOptions {
            watermark,
            table: self.options.clone(),
            // Cold data is rarely read and written, so space counts more than time.
            coldest_table: is_cold
                .then(|| TableOptions { compression: Compression::Zstd, ..self.options.clone() }),
            expires_records: self.expires_records,
            read_bytes: self.memory.merge_bytes(),
            progress_bytes: PROGRESS_BYTES,
        }
    }

    /// Opens a table that the manifest names or is about to name, and checks that it matches its
    /// metadata.
    pub(super) fn open(&self, meta: &TableMeta) -> Result<Table> {
        let context = TableContext {
            number: meta.number,
            cache: Some(self.blocks.clone()),
            is_metadata_pinned: self.pins_metadata(meta),
            stats: self.stats.clone(),
        };
        let path = self.path(FileId::table(meta.number));
        let file = DataFile::open(&self.disk, &path, OpenMode::ReadRandom)?;
        let table = Table::read_from(file, context)?;
        meta.check(&table)?;
        Ok(table)
    }

    /// Opens a value file that the manifest names or is about to name, and checks that it matches
    /// its metadata.
    pub(super) fn open_values(&self, meta: &ValuesMeta) -> Result<LiveValues> {
        let path = self.path(FileId::values(meta.number));
        let file = DataFile::open(&self.disk, &path, OpenMode::Read)?;
        let file = ValuesFile::read_from(file, meta.number)?;
        if file.meta() != *meta {
            let what = format!("this is {}, and the manifest names {meta}", file.meta());
            return Err(Error::damaged(&path, 0, what));
        }
        Ok(LiveValues::new(file, Some(self.blocks.clone())))
    }

    /// Opens the files that an edit adds and that were just written, according to `is_new`, and
    /// makes their names durable.
    pub(super) fn open_written(
        &self,
        edit: &Edit,
        is_new: impl Fn(&TableMeta) -> bool,
    ) -> Result<Opened> {
        let mut opened = Opened::default();
        let mut written = edit.added.iter().filter(|meta| is_new(meta)).peekable();
        if written.peek().is_some() {
            self.sync_names()?;
        }
        for meta in written {
            opened.tables.push((meta.number, self.open(meta)?));
        }
        for meta in &edit.added_values {
            opened.values.push(self.open_values(meta)?);
        }
        Ok(opened)
    }

    /// Whether index and filter of a table stay in memory. Those of the upper levels are few and
    /// are used by every read.
    fn pins_metadata(&self, meta: &TableMeta) -> bool {
        let metadata = self.live_bytes.load(Ordering::Relaxed) / METADATA_OF_TABLE;
        usize::from(meta.level) + 1 < LEVELS
            || metadata <= self.memory.budget_bytes as u64 / METADATA_SHARE
    }

    /// Updates the sizes for a new set of live tables, and gives the block cache what their
    /// metadata leaves.
    pub(super) fn account(&self, version: &Version) {
        let (mut bytes, mut top_bytes, mut name_bytes, mut count) = (0, 0, 0, 0);
        for table in version.tables() {
            (name_bytes, count) = (name_bytes + table.meta.name_bytes(), count + 1);
            bytes += table.meta.bytes;
            top_bytes += table.table().top_bytes();
        }
        self.live_bytes.store(bytes, Ordering::Relaxed);
        self.name_bytes.store(name_bytes / count.max(1), Ordering::Relaxed);
        let warm = version.trees().iter().flat_map(|tree| &tree.levels[1..LEVELS - 1]);
        let has_cold_level = warm.map(|level| level.runs.len()).sum::<usize>() > 0;
        self.has_cold_level.store(has_cold_level, Ordering::Relaxed);
        self.top_bytes.store(top_bytes as u64, Ordering::Relaxed);
        self.size_blocks();
        self.account_pinned();
    }

    /// Updates the memory taken by filters and indexes, which reads pin.
    pub(super) fn account_pinned(&self) {
        let bytes = self.blocks.pinned_bytes().load(Ordering::Relaxed) as u64;
        if self.pinned_bytes.swap(bytes, Ordering::Relaxed) != bytes {
            self.size_blocks();
        }
    }

    /// Updates the memory taken by the cache of hot rows; the block cache gets the rest.
    pub(super) fn account_rows(&self, bytes: u64) {
        if self.row_bytes.load(Ordering::Relaxed) != bytes {
            self.row_bytes.store(bytes, Ordering::Relaxed);
            self.size_blocks();
        }
    }

    /// Lends the memory of sealed memtables to the block cache while there are no writes.
    pub(super) fn account_writes(&self, are_there: bool) {
        let idle = if are_there { 0 } else { MEMTABLES - 1 };
        let lent = (idle * self.memory.memtable_bytes) as u64;
        if self.lent_bytes.swap(lent, Ordering::Relaxed) != lent {
            self.size_blocks();
        }
    }

    /// Returns the approximate length of all live tables, in bytes.
    pub(super) fn live_bytes(&self) -> u64 {
        self.live_bytes.load(Ordering::Relaxed)
    }

    /// Returns the options of compactions for as many tables as there are now.
    pub(super) fn grown(&self, options: &CompactionOptions) -> CompactionOptions {
        self.grown_by(options, 0)
    }

    /// The same once tables of some more bytes are added.
    pub(super) fn grown_by(&self, options: &CompactionOptions, bytes: u64) -> CompactionOptions {
        options.grown(self.live_bytes() + bytes, self.name_bytes.load(Ordering::Relaxed))
    }

    /// Returns the target length of a block, in bytes.
    pub(super) fn block_bytes(&self) -> u64 {
        self.options.block_bytes.max(1) as u64
    }

    /// Returns the cache memory that is not taken by pinned filters and indexes.
    pub(super) fn cache_bytes(&self) -> usize {
        let metadata = [&self.top_bytes, &self.pinned_bytes].map(|it| it.load(Ordering::Relaxed));
        let metadata = metadata.iter().sum::<u64>() as usize;
        self.memory.cache_bytes.saturating_sub(metadata)
    }

    fn size_blocks(&self) {
        let rows = self.row_bytes.load(Ordering::Relaxed) as usize;
        let lent = self.lent_bytes.load(Ordering::Relaxed) as usize;
        let freed = self.blocks.set_capacity((self.cache_bytes() + lent).saturating_sub(rows));
        self.returned_bytes.fetch_add(freed as u64, Ordering::Relaxed);
    }

    /// Returns true if the block cache has freed so much since this last returned true that the
    /// allocator should return free pages to the system.
    pub(super) fn has_returned_memory(&self) -> bool {
        let much = (self.memory.budget_bytes / RETURNED_SHARE).max(RETURNED_BYTES_MIN);
        let is_much = self.returned_bytes.load(Ordering::Relaxed) as usize >= much;
        is_much && self.returned_bytes.swap(0, Ordering::Relaxed) > 0
    }

    /// Makes the names of new tables durable.
    pub(super) fn sync_names(&self) -> Result<()> {
        if cfg!(mutant = "names_are_not_synced") {
            return Ok(());
        }
        self.disk.sync_dir(&self.folder).map_err(Error::io(&self.folder, "sync"))
    }

    /// Removes discarded files and ignores errors: leftovers only take space, and the next opening
    /// removes them.
    pub(super) fn discard(&self, files: impl IntoIterator<Item = FileId>) {
        for file in files {
            let _ = self.disk.remove(&self.path(file));
        }
    }

    /// Removes the files that no view uses any more. On a file system with `discard` that can stall
    /// writes of the log. Reusing files, or shrinking them in steps, could avoid it.
    pub(super) fn remove_obsolete(&self) {
        for file in self.graveyard.drain() {
            match self.disk.remove(&self.path(file)) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    self.graveyard.bury(file);
                }
                _ => {}
            }
        }
    }
}
