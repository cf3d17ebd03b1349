//! An open table: point reads, and loading of the blocks that all other reads use.
//!
//! ```text
//!  get(key, hash, ts)
//!    top index: which partition        in memory as long as the table
//!    filter: is the key there at all   pinned, or in the block cache
//!    index: which data block           with the filter
//!    data block                        in the block cache, or one read
//!      tags: which entry               one byte per entry
//! ```
//!
//! Filter and index of a partition are adjacent, and are read with one call and kept together.

use std::cell::Cell;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use base::{KeyRange, Timestamp};
use bytes::Bytes;
use env::{Disk, OpenMode};

use super::block::{Block, Decoded, Flaw, Handle, unseal};
use super::block_cache::{BlockCache, Fill, owned};
use super::cursor::{Direction, ReadAhead, Scan, TableCursor};
use super::data::{DataBlock, Place};
use super::filter::Filter;
use super::footer::{BadFooter, FOOTER_BYTES, FORMAT_VERSION, Footer};
use super::index::PartitionHandle;
use super::position::Position;
use super::properties::TableProperties;
use super::separators::{Metadata, Separators};
use super::stats::TableStats;
use crate::directory::FileId;
use crate::open_files::{DataFile, Graveyard};
use crate::{Error, Result, Value};

/// Bytes read first from the end of a file: they hold footer, properties and top index of all but
/// large tables.
const TAIL_BYTES: u64 = 16 << 10;

/// The newest version of a key at some timestamp.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The commit timestamp.
    pub ts: Timestamp,
    /// The value; `None` if the key was deleted then. It shares the memory of its block.
    pub value: Option<Bytes>,
}

/// The newest version of a key at some timestamp, as its table stores it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Located {
    /// The commit timestamp.
    pub ts: Timestamp,
    /// The value, its handle, or a tombstone.
    pub value: Place,
}

impl Found {
    /// Returns the value or tombstone, borrowed.
    pub fn as_value(&self) -> Value<'_> {
        self.value.as_deref().map_or(Value::Tombstone, Value::Put)
    }
}

/// The number of a table, and the cache and counters that it shares with others.
#[derive(Clone, Default)]
pub struct TableContext {
    /// The number of the table, which is the key of its blocks in the cache: tables that share a
    /// cache must never have the same number, not even one after the other.
    pub number: u64,
    /// The cache for blocks; `None` for a tool that reads a table once.
    pub cache: Option<Arc<BlockCache>>,
    /// Whether filters and indexes stay in the table's memory once they were read, instead of the
    /// cache, as far as that allows it. Without a cache they always do.
    pub is_metadata_pinned: bool,
    /// The counters for reads.
    pub stats: Arc<TableStats>,
}

/// A table to read from. Clones share the file, which may be closed between reads.
#[derive(Clone)]
pub struct Table {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    file: DataFile,
    pub(crate) bytes: u64,
    pub(crate) footer: Footer,
    pub(crate) properties: TableProperties,
    /// The keys that separate the partitions.
    pub(crate) top: Separators,
    pub(crate) partitions: Vec<Partition>,
    context: TableContext,
    /// Bytes of pinned filters and indexes.
    pinned_bytes: AtomicUsize,
}

/// One entry of the top index.
pub(crate) struct Partition {
    pub(crate) handle: PartitionHandle,
    /// Filter and index, if they were read and are pinned.
    pinned: OnceLock<Arc<Metadata>>,
}

thread_local! {
    /// The block that this thread has read last. Its memory serves the next read, unless it is
    /// still in use.
    static LAST_READ: Cell<Bytes> = const { Cell::new(Bytes::new()) };
}

/// Longest block whose memory a thread keeps, in bytes.
const LAST_READ_BYTES_MAX: usize = 16 << 10;

impl Table {
    /// Opens a table without a cache or shared counters: see [`Table::open_shared`].
    ///
    /// # Errors
    /// As [`Table::open_shared`].
    pub fn open(disk: &dyn Disk, path: &Path) -> Result<Table> {
        Table::open_shared(disk, path, TableContext::default())
    }

    /// Opens a table, whose file stays open, and reads its footer, properties and top index, but no
    /// data.
    ///
    /// # Errors
    /// [`Error::Damaged`] if these are damaged, [`Error::NewerFormat`] if a newer version wrote
    /// them, [`Error::Io`] if the file cannot be opened or read.
    pub fn open_shared(disk: &dyn Disk, path: &Path, context: TableContext) -> Result<Table> {
        let file = disk.open(path, OpenMode::ReadRandom).map_err(Error::io(path, "open"))?;
        Table::read_from(DataFile::always_open(file, path), context)
    }

    /// Reads the footer, properties and top index of a table in a file.
    ///
    /// # Errors
    /// As [`Table::open_shared`].
    pub(crate) fn read_from(file: DataFile, context: TableContext) -> Result<Table> {
        let path = file.path();
        let bytes = file.len().map_err(Error::io(path, "measure"))?;
        let footer_at = bytes.saturating_sub(FOOTER_BYTES as u64);
        let tail_at = bytes.saturating_sub(TAIL_BYTES);
        let read = |offset, len| read(&file, offset, len, &context.stats);
        let tail = read(tail_at, (bytes - tail_at) as usize)?;
        let last = tail.slice((footer_at - tail_at) as usize..);
        let footer = Footer::decode(&last, bytes).map_err(|bad| match bad {
            BadFooter::Damaged(flaw) => Error::damaged(path, footer_at, flaw.what),
            BadFooter::Newer(found) => {
                Error::NewerFormat { path: path.to_path_buf(), found, known: FORMAT_VERSION }
            }
        })?;
        let block = |handle: Handle| {
            let stored = match handle.offset.checked_sub(tail_at) {
                Some(start) => tail.slice(start as usize..(handle.end() - tail_at) as usize),
                None => read(handle.offset, handle.stored_len())?,
            };
            unseal(stored, handle.offset).map_err(at(path, handle.offset))
        };
        let properties = TableProperties::decode(&block(footer.properties)?)
            .map_err(at(path, footer.properties.offset))?;
        let top_index =
            Block::new(block(footer.top_index)?).map_err(at(path, footer.top_index.offset))?;
        let (top, partitions) = partitions_of(top_index, footer.top_index.offset)
            .map_err(at(path, footer.top_index.offset))?;
        let pinned_bytes = AtomicUsize::new(0);
        let inner =
            Inner { file, bytes, footer, properties, top, partitions, context, pinned_bytes };
        Ok(Table { inner: Arc::new(inner) })
    }

    /// Returns the newest entry of a key at or before a timestamp. `hash` is the
    /// [`key_hash`](super::key_hash) of the key.
    ///
    /// # Errors
    /// [`Error::Damaged`] if one of the needed blocks is damaged, [`Error::Io`] if it cannot be
    /// read.
    pub fn get(&self, key: &[u8], hash: u64, ts: Timestamp) -> Result<Option<Located>> {
        let inner = &*self.inner;
        let target = Position::new(key, ts);
        let Some(partition) = inner.partitions.get(inner.top.lower_bound(target)) else {
            return Ok(None);
        };
        let loaded;
        // Borrow pinned metadata, because all readers of the partition would contend for its
        // reference count.
        let metadata = match partition.pinned.get() {
            Some(metadata) => metadata,
            None => {
                loaded = inner.metadata(partition, Fill::Yes)?;
                &loaded
            }
        };
        if metadata.filter.as_ref().is_some_and(|filter| !filter.may_contain(hash)) {
            inner.context.stats.add_probe(false);
            return Ok(None);
        }
        let found = metadata.block_of(target);
        let handle = metadata.handle(found).ok_or_else(|| {
            let index_at = partition.handle.index.offset;
            Error::damaged(inner.path(), index_at, "the index ends before its separator")
        })?;
        // Counted late: an atomic write would keep the loads of filter and index from overlapping.
        if metadata.filter.is_some() {
            inner.context.stats.add_probe(true);
        }
        // If the key has such an entry, it is in this block: see the invariants of a table.
        let block = inner.data_block(handle)?;
        let found = block.find(key, hash, ts).map_err(at(inner.path(), handle.offset))?;
        if found.is_none() && metadata.filter.is_some() {
            inner.context.stats.add_false_positive();
        }
        let Some(hit) = found else { return Ok(None) };
        let ts = hit.ts;
        let value = block.into_value(hit).map_err(at(inner.path(), handle.offset))?;
        Ok(Some(Located { ts, value }))
    }

    /// Returns a cursor that must be positioned first.
    pub fn cursor(&self) -> TableCursor {
        TableCursor::new(self.clone(), ReadAhead::Adaptive)
    }

    /// Returns a cursor that will read most of the table once: `read_bytes` at a time, into its own
    /// buffer, without the block cache.
    pub fn sequential_cursor(&self, read_bytes: usize) -> TableCursor {
        TableCursor::new(self.clone(), ReadAhead::Full(read_bytes))
    }

    /// Reads the filters and indexes of all partitions, and keeps them as long as the table is
    /// open.
    ///
    /// # Errors
    /// As [`Table::get`].
    pub fn pin_metadata(&self) -> Result<()> {
        for partition in &self.inner.partitions {
            if partition.pinned.get().is_none() {
                let metadata = self.inner.metadata(partition, Fill::No)?;
                self.inner.pin(partition, metadata);
            }
        }
        Ok(())
    }

    /// Returns the memory of the table itself: its top index, and pinned filters and indexes.
    /// Blocks in the cache do not count.
    pub fn metadata_bytes(&self) -> usize {
        self.top_bytes() + self.inner.pinned_bytes.load(Ordering::Relaxed)
    }

    /// Returns the part of that memory that it has before any read.
    pub(crate) fn top_bytes(&self) -> usize {
        let inner = &*self.inner;
        let partitions = inner.partitions.len() * std::mem::size_of::<Partition>();
        std::mem::size_of::<Inner>() + inner.top.memory_bytes() + partitions
    }

    /// Returns the entries in a range of keys, in order: each key's newest entry first.
    pub fn scan(&self, range: impl Into<KeyRange>) -> Scan {
        Scan::new(self.clone(), range.into(), Direction::Forward)
    }

    /// Returns the entries in a range of keys in reverse order: each key's oldest entry first.
    pub fn scan_reverse(&self, range: impl Into<KeyRange>) -> Scan {
        Scan::new(self.clone(), range.into(), Direction::Reverse)
    }

    /// Returns the properties stored in the table.
    pub fn properties(&self) -> &TableProperties {
        &self.inner.properties
    }

    /// Returns the length of the file.
    pub fn bytes(&self) -> u64 {
        self.inner.bytes
    }

    /// Returns the file's path.
    pub fn path(&self) -> &Path {
        self.inner.path()
    }

    /// Moves the file to a graveyard once no reader has the table any more.
    pub(crate) fn mark_obsolete(&self, file: FileId, graveyard: &Arc<Graveyard>) {
        self.inner.file.mark_obsolete(file, graveyard);
        // Blocks that were hot would keep those of the new tables out for several rounds. Without
        // an index in memory they are left to that.
        let Some((cache, table)) = self.inner.cache() else { return };
        let indexes = self.inner.partitions.iter().filter_map(|partition| partition.pinned.get());
        for handle in indexes.flat_map(|index| index.handles()) {
            cache.remove(table, handle.offset);
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if let Some(cache) = &self.context.cache {
            cache.pinned_bytes().fetch_sub(*self.pinned_bytes.get_mut(), Ordering::Relaxed);
        }
    }
}

impl Inner {
    pub(crate) fn path(&self) -> &Path {
        self.file.path()
    }

    /// Returns filter and index of a partition, from memory if possible.
    pub(crate) fn metadata(&self, partition: &Partition, fill: Fill) -> Result<Arc<Metadata>> {
        if let Some(metadata) = partition.pinned.get() {
            return Ok(Arc::clone(metadata));
        }
        let is_cached = |cache: &&BlockCache| !(self.context.is_metadata_pinned && cache.may_pin());
        let cache = self.context.cache.as_deref().filter(is_cached);
        let at = partition.handle.filter.offset;
        if let Some(metadata) = cache.and_then(|cache| cache.metadata(self.context.number, at)) {
            return Ok(metadata);
        }
        let metadata = Arc::new(self.read_metadata(partition)?);
        match (fill, cache) {
            (Fill::No, _) => Ok(metadata),
            (Fill::Yes, None) => Ok(self.pin(partition, metadata)),
            (Fill::Yes, Some(cache)) => {
                cache.insert_metadata(self.context.number, at, &metadata);
                Ok(metadata)
            }
        }
    }

    /// Keeps filter and index of a partition as long as the table is open.
    fn pin(&self, partition: &Partition, metadata: Arc<Metadata>) -> Arc<Metadata> {
        // Two threads may have read them at once: keep one of the two equal results.
        let pinned = partition.pinned.get_or_init(|| {
            self.pinned_bytes.fetch_add(metadata.memory_bytes(), Ordering::Relaxed);
            if let Some((cache, _)) = self.cache() {
                cache.pinned_bytes().fetch_add(metadata.memory_bytes(), Ordering::Relaxed);
            }
            metadata
        });
        Arc::clone(pinned)
    }

    /// Reads filter and index of a partition, which are adjacent.
    pub(crate) fn read_metadata(&self, partition: &Partition) -> Result<Metadata> {
        let PartitionHandle { filter, index } = partition.handle;
        let stored = self.read(filter.offset, filter.stored_len() + index.stored_len())?;
        let contents = |handle: Handle| {
            let start = (handle.offset - filter.offset) as usize;
            let stored = stored.slice(start..start + handle.stored_len());
            unseal(stored, handle.offset).map_err(at(self.path(), handle.offset))
        };
        let (filter_contents, index_contents) = (contents(filter)?, contents(index)?);
        let filter = if filter_contents.is_empty() {
            None
        } else {
            // Copy the filter, because a slice would also keep the bytes of the decoded index in
            // memory.
            let filter_contents = owned(&filter_contents);
            Some(Filter::new(filter_contents).map_err(at(self.path(), filter.offset))?)
        };
        Block::new(index_contents)
            .and_then(|block| Metadata::decode(filter, block, index.offset))
            .map_err(at(self.path(), index.offset))
    }

    /// Returns the block cache, and the number of the table in it.
    pub(crate) fn cache(&self) -> Option<(&BlockCache, u64)> {
        Some((self.context.cache.as_deref()?, self.context.number))
    }

    /// Returns a data block, from the cache if possible.
    fn data_block(&self, handle: Handle) -> Result<DataBlock> {
        let cached = self.cache().map_or(Err(Fill::No), |(cache, table)| cache.data(table, handle));
        cached.or_else(|fill| self.read_data_block(handle, fill))
    }

    /// Reads a data block that is not in the cache.
    pub(crate) fn read_data_block(&self, handle: Handle, fill: Fill) -> Result<DataBlock> {
        let last = LAST_READ.try_with(Cell::take).unwrap_or_default();
        let stored = self.read_over(last, handle.offset, handle.stored_len())?;
        if stored.len() <= LAST_READ_BYTES_MAX {
            // Fails only while the thread ends.
            let _ = LAST_READ.try_with(|last| last.set(stored.clone()));
        }
        let contents = unseal(stored, handle.offset).map_err(at(self.path(), handle.offset))?;
        self.decode_data_block(handle, contents, fill)
    }

    /// Decodes the checked contents of a data block.
    pub(crate) fn decode_data_block(
        &self,
        handle: Handle,
        contents: Bytes,
        fill: Fill,
    ) -> Result<DataBlock> {
        let cache = self.cache().filter(|_| fill == Fill::Yes);
        let contents = if cache.is_some() { owned(&contents) } else { contents };
        let block = DataBlock::decode(self.footer.version, contents);
        let block = block.map_err(at(self.path(), handle.offset))?;
        if let Some((cache, table)) = cache {
            cache.insert_data(table, handle.offset, &block);
        }
        Ok(block)
    }

    pub(crate) fn index_block(&self, handle: Handle) -> Result<Block> {
        Block::new(self.contents(handle)?).map_err(at(self.path(), handle.offset))
    }

    pub(crate) fn contents(&self, handle: Handle) -> Result<Bytes> {
        let stored = self.read(handle.offset, handle.stored_len())?;
        unseal(stored, handle.offset).map_err(at(self.path(), handle.offset))
    }

    /// Reads bytes; an error if the file ends before.
    pub(crate) fn read(&self, offset: u64, len: usize) -> Result<Bytes> {
        read(&self.file, offset, len, &self.context.stats)
    }

    /// Lets the system prefetch a part of the file that will be read soon.
    pub(crate) fn will_read(&self, offset: u64, len: u64) {
        self.file.will_read(offset, len);
    }

    /// Reads bytes into the memory of `old`, unless that is still in use.
    pub(crate) fn read_over(&self, old: Bytes, offset: u64, len: usize) -> Result<Bytes> {
        let mut buffer = old.try_into_mut().unwrap_or_default();
        buffer.resize(len, 0);
        read_exact(&self.file, &mut buffer, offset, &self.context.stats)?;
        Ok(buffer.freeze())
    }
}

/// Converts a flaw in the bytes at an offset to an error with file and offset.
pub(crate) fn at(path: &Path, offset: u64) -> impl Fn(Flaw) -> Error {
    move |flaw| {
        let offset = offset + flaw.at as u64;
        if flaw.is_unsupported {
            let what = format!("at offset {offset}: {}: use a newer program", flaw.what);
            let source = std::io::Error::new(std::io::ErrorKind::Unsupported, what);
            return Error::Io { path: path.to_path_buf(), action: "read", source };
        }
        Error::damaged(path, offset, flaw.what)
    }
}

/// Decodes the top index.
fn partitions_of(top_index: Block, file_offset: u64) -> Decoded<(Separators, Vec<Partition>)> {
    let mut partitions: Vec<Partition> = Vec::new();
    let mut end = 0;
    let top = Separators::decode(top_index, |value| {
        let handle = PartitionHandle::decode(value).ok()?;
        let is_sound = handle.filter.offset >= end && handle.index.end() <= file_offset;
        end = handle.index.end();
        partitions.push(Partition { handle, pinned: OnceLock::new() });
        is_sound.then_some(())
    })?;
    if end != file_offset {
        return Err(Flaw::new(0, "the top index does not follow its last partition"));
    }
    Ok((top, partitions))
}

fn read(file: &DataFile, offset: u64, len: usize, stats: &TableStats) -> Result<Bytes> {
    let mut buffer = vec![0; len];
    read_exact(file, &mut buffer, offset, stats)?;
    Ok(buffer.into())
}

fn read_exact(file: &DataFile, buffer: &mut [u8], offset: u64, stats: &TableStats) -> Result<()> {
    let path = file.path();
    let read = file.read_at(buffer, offset).map_err(Error::io(path, "read"))?;
    stats.add_read(read);
    if read < buffer.len() {
        let what = format!("the file ends where {} bytes should be", buffer.len());
        return Err(Error::damaged(path, offset + read as u64, what));
    }
    Ok(())
}
