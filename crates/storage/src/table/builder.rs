//! Writes a table from start to end, in large sequential writes.
//!
//! # Blocks and pages
//! ```text
//!   pages    |               |               |               |
//!   blocks   | data        ░ | data       ░░ | index | data ░|        ░ padding
//! ```
//!
//! Without compression, a short entry that would cross the end of a page begins a block on the next
//! page. A point read then loads one page instead of two. Long entries would waste too much space
//! that way, and so would compressed blocks: half of what compression saves.

use std::path::{Path, PathBuf};

use base::limits::TRANSACTION_BYTES_MAX;
use base::order::compare;
use base::{Timestamp, text};
use bytes::Bytes;
use env::File;

use super::block::{BlockBuilder, Handle, PADDING_BYTES_MAX, TRAILER_BYTES, seal, seal_padded};
use super::compression::{Compression, Compressor};
use super::data::DataBlockBuilder;
use super::filter::{self, FilterBuilder};
use super::footer::{FORMAT_VERSION, Footer, UNPADDED_VERSION};
use super::index::{PartitionHandle, encode_handle, put_separator};
use super::position::{Position, SUFFIX_BYTES};
use super::properties::{TableBounds, TableProperties};
use crate::values::HANDLE_BYTES_MAX;
use crate::{Error, Result, Stored, Value};

/// Largest key and value together, in bytes. The largest value ever stored is the record of a whole
/// transaction.
const ENTRY_BYTES_MAX: usize = TRANSACTION_BYTES_MAX;

/// Bytes that are buffered before a write. Large enough that the system call costs little beside
/// them, small enough to stay in the processor's cache.
const WRITE_BYTES: usize = 512 << 10;

/// A partition that ends with a longer separator than this has room for [`SEPARATORS_MIN`] of them,
/// because its last one stays in memory.
const LONG_SEPARATOR_BYTES: usize = 1 << 10;
const SEPARATORS_MIN: usize = 16;

/// The unit in which the system reads and caches files, in bytes.
const PAGE_BYTES: usize = 4 << 10;

/// The layout of a table. Every table can be read, whatever options it was written with.
#[derive(Debug, Clone)]
pub struct TableOptions {
    /// A data block ends before it would exceed this. 4 KiB is one page: a point read loads one. A
    /// larger entry has a block of its own.
    pub block_bytes: usize,
    /// Number of entries that share a prefix with the same full key, at most 255: more save more
    /// bytes, fewer are searched faster.
    pub restart_interval: usize,
    /// An index block ends, and its partition with it, once it has this length. With very long
    /// keys it gets longer.
    pub index_block_bytes: usize,
    /// Bits of the Bloom filter per user key; ten give one false positive in a hundred, zero
    /// disables the filter.
    pub filter_bits_per_key: usize,
    /// Whether data blocks have a hash index: one byte per entry makes point reads faster.
    pub has_hash_index: bool,
    /// The compression of data blocks.
    pub compression: Compression,
    /// A value of at least this many bytes is stored in a value file, and the table refers to it;
    /// with `None` all values lie in tables. The table builder ignores this: flushes, compactions
    /// and bulk loads apply it.
    pub separate_from: Option<usize>,
    /// Approximate length of a value file, in bytes.
    pub value_file_bytes: u64,
    /// The program's name and version, for information.
    pub creator: String,
}

/// Default length from which values lie in value files, in bytes. The disk reads about this much at
/// a time anyway, so a separate value of this length costs just one more read; and each copy that a
/// compaction saves is a hundred times the length of the handle.
pub const SEPARATE_FROM_DEFAULT: usize = 4 << 10;

/// Default length of a value file, in bytes: a flush makes one or two, and the live values of a
/// worn one are copied within a second.
const VALUE_FILE_BYTES_DEFAULT: u64 = 64 << 20;

impl Default for TableOptions {
    fn default() -> TableOptions {
        TableOptions {
            block_bytes: 4 << 10,
            restart_interval: 16,
            index_block_bytes: 16 << 10,
            filter_bits_per_key: 10,
            has_hash_index: true,
            compression: Compression::default(),
            separate_from: Some(SEPARATE_FROM_DEFAULT),
            value_file_bytes: VALUE_FILE_BYTES_DEFAULT,
            creator: concat!("holm ", env!("CARGO_PKG_VERSION")).to_owned(),
        }
    }
}

/// The result of finishing a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableSummary {
    /// Length of the file.
    pub bytes: u64,
    /// Statistics about its contents.
    pub properties: TableProperties,
}

/// Writes the entries of a new table.
///
/// After an error the table cannot be finished any more: drop the builder and remove the file.
pub struct TableBuilder {
    file: Box<dyn File>,
    path: PathBuf,
    options: TableOptions,
    /// Bytes not yet written, and the number of those already written.
    buffer: Vec<u8>,
    written: u64,
    /// The data block, partition and top index under construction.
    data: DataBlockBuilder,
    /// The contents of a data block before compression; kept to reuse the allocation.
    contents: Vec<u8>,
    compressor: Compressor,
    filter: FilterBuilder,
    index: BlockBuilder,
    top_index: BlockBuilder,
    properties: TableProperties,
    first_key: Bytes,
    ts_min: Timestamp,
    ts_max: Timestamp,
    /// The hash of the last key, and whether the key has more than one entry.
    hash: u64,
    is_multiple: bool,
    /// An encoded key under construction; kept to reuse the allocation.
    separator: Vec<u8>,
    /// Whether blocks may be padded to the end of a page, and whether one was.
    fits_pages: bool,
    has_padding: bool,
    has_failed: bool,
}

impl TableBuilder {
    /// Begins a table in a new, empty file. The path is only used in error messages.
    pub fn new(file: Box<dyn File>, path: &Path, options: TableOptions) -> TableBuilder {
        TableBuilder {
            file,
            path: path.to_path_buf(),
            buffer: Vec::with_capacity(WRITE_BYTES + WRITE_BYTES / 4),
            written: 0,
            data: DataBlockBuilder::new(options.restart_interval, options.has_hash_index),
            contents: Vec::new(),
            compressor: Compressor::new(options.compression),
            filter: FilterBuilder::new(options.filter_bits_per_key),
            // Short intervals, because index blocks are mostly searched, and their keys are short
            // already.
            index: BlockBuilder::new(4),
            top_index: BlockBuilder::new(4),
            properties: TableProperties {
                creator: options.creator.clone(),
                ..TableProperties::default()
            },
            first_key: Bytes::new(),
            ts_min: Timestamp::MAX,
            ts_max: Timestamp::ZERO,
            hash: 0,
            is_multiple: false,
            separator: Vec::new(),
            fits_pages: options.compression == Compression::None
                && options.block_bytes == PAGE_BYTES,
            has_padding: false,
            has_failed: false,
            options,
        }
    }

    /// Sets [`TableProperties::loaded_after`].
    #[must_use]
    pub(crate) fn loaded_after(mut self, ts: Timestamp) -> TableBuilder {
        self.properties.loaded_after = ts;
        self
    }

    /// Appends an entry, which must come after the last one: a larger key, or the same key at an
    /// older timestamp.
    ///
    /// # Errors
    /// [`Error::DiskFull`] and [`Error::Io`] when the file cannot be written.
    ///
    /// # Panics
    /// If the entry is out of order, or larger than 64 MiB.
    pub fn add<'v>(
        &mut self,
        key: &[u8],
        ts: Timestamp,
        value: impl Into<Stored<'v>>,
    ) -> Result<()> {
        let value = value.into();
        let position = Position::new(key, ts);
        let value_len = match value {
            Stored::Put(bytes) => bytes.len(),
            Stored::Apart(_) => HANDLE_BYTES_MAX,
            Stored::Tombstone => 0,
        };
        assert!(
            key.len() + value_len <= ENTRY_BYTES_MAX,
            "an entry of {} bytes is larger than a table takes",
            key.len() + value_len
        );
        let is_new_key = self.data.last().is_none_or(|last| {
            let keys = compare(last.key, key);
            assert!(
                keys.then(ts.cmp(&last.ts())).is_lt(),
                "entries of a table come in order, and {} at {ts} comes after {last:?}",
                text::escape_short(key, 64)
            );
            keys.is_ne()
        });

        // Each entry has two small numbers, an offset and a tag beside key and value.
        let len_max = key.len() + SUFFIX_BYTES + value_len + 16;
        let ends_page = self.fits_pages
            && len_max <= PADDING_BYTES_MAX
            && len_max > self.left_in_page(self.data.len());
        let is_full = self.data.len() + len_max > self.options.block_bytes;
        if !self.data.is_empty() && (ends_page || is_full) {
            self.finish_data_block(Some(position), ends_page)?;
        }
        if is_new_key {
            self.hash = filter::hash(key);
        }
        if is_new_key || self.filter.is_empty() {
            self.filter.add(self.hash);
        }
        if self.properties.entries == 0 {
            self.first_key = Bytes::copy_from_slice(key);
        }
        self.properties.count(is_new_key, &mut self.is_multiple, key, value);
        self.ts_min = self.ts_min.min(ts);
        self.ts_max = self.ts_max.max(ts);
        self.data.add(position, self.hash, value);
        Ok(())
    }

    /// Returns the key that was added last.
    #[inline]
    pub(crate) fn last_key(&self) -> Option<&[u8]> {
        self.data.last().map(|last| last.key)
    }

    /// Returns the length of the file so far, without the blocks under construction.
    #[inline]
    pub fn bytes(&self) -> u64 {
        self.written + self.buffer.len() as u64
    }

    /// Writes the rest and the footer.
    ///
    /// # Durability
    /// The contents of the file are durable. Its name is durable once the caller has synced the
    /// folder.
    ///
    /// # Errors
    /// [`Error::DiskFull`] and [`Error::Io`] when the file cannot be written or synced.
    ///
    /// # Panics
    /// If an `add` failed before.
    pub fn finish(mut self) -> Result<TableSummary> {
        assert!(!self.has_failed, "a table is not finished after a failed write");
        if !self.data.is_empty() {
            self.finish_data_block(None, false)?;
        }
        if !self.index.is_empty() {
            self.finish_partition();
        }
        let at = self.bytes();
        let top_index = self.top_index.finish(&mut self.buffer, at);
        if self.properties.entries > 0 {
            let last = self.data.last();
            self.properties.bounds = last.map(|last| TableBounds {
                first_key: self.first_key.clone(),
                last_key: Bytes::copy_from_slice(last.key),
                ts_min: self.ts_min,
                ts_max: self.ts_max,
            });
        }
        let contents = self.properties.encode();
        let properties = self.put_block(&contents);
        let version = if self.has_padding { FORMAT_VERSION } else { UNPADDED_VERSION };
        self.buffer.extend_from_slice(&Footer { version, top_index, properties }.encode());
        self.write_buffer()?;
        if !cfg!(mutant = "table_is_not_synced") {
            self.file.sync().map_err(Error::io(&self.path, "sync"))?;
        }
        Ok(TableSummary { bytes: self.written, properties: self.properties })
    }

    /// Returns the bytes that would be left in the page after a block with `len` bytes of contents.
    fn left_in_page(&self, len: usize) -> usize {
        let end = self.bytes() + (len + TRAILER_BYTES) as u64;
        (end.next_multiple_of(PAGE_BYTES as u64) - end) as usize
    }

    /// Ends the data block; `next` is the position of the following entry.
    fn finish_data_block(&mut self, next: Option<Position<'_>>, ends_page: bool) -> Result<()> {
        let (start, at) = (self.buffer.len(), self.bytes());
        self.contents.clear();
        self.data.finish(&mut self.contents);
        let padding = if ends_page { self.left_in_page(self.contents.len()) } else { 0 };
        let zeros = padding.checked_sub(1).and_then(|zeros| u8::try_from(zeros).ok());
        let compression = self.compressor.put(&mut self.buffer, &self.contents);
        let handle = match zeros {
            Some(zeros) => seal_padded(&mut self.buffer, start, at, zeros),
            None => seal(&mut self.buffer, start, at, compression),
        };
        self.has_padding |= zeros.is_some();
        self.properties.data_blocks += 1;
        self.properties.raw_bytes += self.contents.len() as u64;
        self.separator.clear();
        match (self.data.last(), next) {
            (Some(last), Some(next)) => put_separator(&mut self.separator, last, next),
            (Some(last), None) => last.encode(&mut self.separator),
            (None, _) => {}
        }
        self.index.add(&self.separator, Value::Put(&encode_handle(handle)));
        let separator = self.separator.len();
        let least = if separator > LONG_SEPARATOR_BYTES { SEPARATORS_MIN * separator } else { 0 };
        if self.index.len() >= self.options.index_block_bytes.max(least) {
            self.finish_partition();
        }
        if self.buffer.len() >= WRITE_BYTES {
            self.write_buffer()?;
        }
        Ok(())
    }

    /// Ends the partition after the data block that just ended.
    fn finish_partition(&mut self) {
        let start = self.buffer.len();
        let at = self.bytes();
        self.filter.finish(&mut self.buffer);
        let filter = seal(&mut self.buffer, start, at, Compression::None);
        let at = self.bytes();
        let index = self.index.finish(&mut self.buffer, at);
        self.properties.partitions += 1;
        let value = PartitionHandle { filter, index }.encode();
        self.top_index.add(&self.separator, Value::Put(&value));
    }

    fn put_block(&mut self, contents: &[u8]) -> Handle {
        let (start, at) = (self.buffer.len(), self.bytes());
        self.buffer.extend_from_slice(contents);
        seal(&mut self.buffer, start, at, Compression::None)
    }

    fn write_buffer(&mut self) -> Result<()> {
        // Set before the write, because a retry after a failure here would add the last entry
        // twice.
        self.has_failed = true;
        let written = self.file.write_at(&self.buffer, self.written);
        written.map_err(Error::io(&self.path, "write"))?;
        self.has_failed = false;
        self.file.will_sync(self.written, self.buffer.len() as u64);
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}
