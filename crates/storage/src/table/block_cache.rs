//! The cache of blocks read from tables, after checking and decompression.
//!
//! The key of a block is the number of its table and its offset there. Tables never change and
//! numbers are never reused, so no block here is ever stale.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use super::block::Handle;
use super::data::DataBlock;
use super::separators::Metadata;
use crate::cache::{Cache, CacheStats};
use crate::values::ValueHandle;

/// Memory per block beside its contents: the header with the reference count, and rounding.
const BLOCK_OVERHEAD_BYTES: usize = 64;

/// The usual limit for the length of a block.
const PAGE_BYTES: usize = 4 << 10;

/// The blocks in this many bytes of a file are in one shard: several short scans' worth, and little
/// beside the capacity of a shard.
const NEAR_BYTES: u64 = 64 << 10;

/// A cache for the blocks of all tables, shared by all readers.
pub struct BlockCache {
    cache: Cache<Cached>,
    /// Bytes of the filters and indexes that tables keep beside the cache, and their limit.
    pinned_bytes: AtomicUsize,
    pinned_bytes_max: usize,
}

#[derive(Clone)]
struct Cached {
    table: u64,
    offset: u64,
    block: CachedBlock,
}

/// A data block, filter and index of a partition, or a value of a value file.
#[derive(Clone)]
enum CachedBlock {
    Data(DataBlock),
    Metadata(Arc<Metadata>),
    Value(Bytes),
}

impl Cached {
    fn is(&self, table: u64, offset: u64) -> bool {
        self.table == table && self.offset == offset
    }

    fn into_data(self) -> Option<DataBlock> {
        match self.block {
            CachedBlock::Data(block) => Some(block),
            CachedBlock::Metadata(_) | CachedBlock::Value(_) => None,
        }
    }
}

/// Whether a block that is read is added to the cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fill {
    Yes,
    No,
}

impl BlockCache {
    /// Returns an empty cache. The capacity is in bytes, including overhead; zero disables the
    /// cache.
    pub fn new(capacity_bytes: usize) -> BlockCache {
        let (cache, pinned_bytes) = (Cache::new(capacity_bytes), AtomicUsize::new(0));
        BlockCache { cache, pinned_bytes, pinned_bytes_max: usize::MAX }
    }

    /// Limits the bytes of filters and indexes that its tables pin. Further ones are cached.
    pub(crate) fn pinning(self, pinned_bytes_max: usize) -> BlockCache {
        BlockCache { pinned_bytes_max, ..self }
    }

    /// Returns the count of those bytes, which the tables keep.
    pub(crate) fn pinned_bytes(&self) -> &AtomicUsize {
        &self.pinned_bytes
    }

    pub(super) fn may_pin(&self) -> bool {
        self.pinned_bytes.load(Ordering::Relaxed) < self.pinned_bytes_max
    }

    /// Changes the capacity, and evicts blocks beyond it at once. Returns their bytes.
    pub fn set_capacity(&self, capacity_bytes: usize) -> usize {
        self.cache.set_capacity(capacity_bytes)
    }

    /// Returns the counters.
    pub fn stats(&self) -> CacheStats {
        self.cache.stats()
    }

    /// Returns a data block, or whether to insert it once it is read. A full cache takes a block at
    /// its second miss: most are not read again, and threads that evict each other's blocks wait
    /// for the allocator.
    pub(crate) fn data(&self, table: u64, handle: Handle) -> Result<DataBlock, Fill> {
        self.data_and_next(table, handle, &[], &mut [])
    }

    /// As [`BlockCache::data`]. After a hit, also puts the first of the blocks at `next` into
    /// `found`. They are looked up under one lock, and wait for memory together.
    #[inline]
    pub(crate) fn data_and_next(
        &self,
        table: u64,
        handle: Handle,
        next: &[Handle],
        found: &mut [Option<DataBlock>],
    ) -> Result<DataBlock, Fill> {
        let first = hash(table, handle.offset);
        let is_near = |offset: &u64| offset / NEAR_BYTES == handle.offset / NEAR_BYTES;
        let next = next.iter().take(found.len()).map(|next| next.offset).take_while(is_near);
        let mut shard = self.cache.shard(first);
        next.clone().for_each(|offset| shard.prefetch_index(hash(table, offset)));
        let offsets = [handle.offset].into_iter().chain(next.clone());
        offsets.clone().for_each(|offset| shard.prefetch_slot(hash(table, offset)));
        let is_cached = |offset: &u64| {
            let cached = shard.peek(hash(table, *offset), |cached| cached.is(table, *offset));
            let Some(Cached { block: CachedBlock::Data(block), .. }) = cached else { return false };
            block.prefetch();
            true
        };
        let cached = offsets.take_while(is_cached).count();
        let mut get =
            |offset| shard.get(hash(table, offset), |cached| cached.is(table, offset))?.into_data();
        let Some(block) = get(handle.offset) else {
            // It may be compressed.
            let bytes = handle.stored_len().max(PAGE_BYTES) + BLOCK_OVERHEAD_BYTES;
            return Err(if shard.admits(first, bytes) { Fill::Yes } else { Fill::No });
        };
        for (found, offset) in found.iter_mut().zip(next).take(cached - 1) {
            *found = get(offset);
        }
        Ok(block)
    }

    /// Removes a block that will not be read again.
    pub(crate) fn remove(&self, table: u64, offset: u64) {
        let hash = hash(table, offset);
        self.cache.shard(hash).remove(hash, |cached| cached.is(table, offset));
    }

    pub(crate) fn metadata(&self, table: u64, offset: u64) -> Option<Arc<Metadata>> {
        match self.get(table, offset)? {
            CachedBlock::Metadata(metadata) => Some(metadata),
            CachedBlock::Data(_) | CachedBlock::Value(_) => None,
        }
    }

    /// Returns a value of a value file. Value files and tables share one sequence of numbers.
    pub(crate) fn value(&self, file: u64, offset: u64) -> Option<Bytes> {
        match self.get(file, offset)? {
            CachedBlock::Value(value) => Some(value),
            CachedBlock::Data(_) | CachedBlock::Metadata(_) => None,
        }
    }

    /// Inserts a value, which may keep the memory of its whole record.
    pub(crate) fn insert_value(&self, at: ValueHandle, value: &Bytes) {
        let bytes = value.len().max(at.record_bytes as usize);
        self.insert(at.file, at.offset, CachedBlock::Value(value.clone()), bytes);
    }

    pub(crate) fn insert_data(&self, table: u64, offset: u64, block: &DataBlock) {
        self.insert(table, offset, CachedBlock::Data(block.clone()), block.memory_bytes());
    }

    pub(crate) fn insert_metadata(&self, table: u64, offset: u64, metadata: &Arc<Metadata>) {
        let bytes = metadata.memory_bytes();
        self.insert(table, offset, CachedBlock::Metadata(Arc::clone(metadata)), bytes);
    }

    #[inline]
    fn get(&self, table: u64, offset: u64) -> Option<CachedBlock> {
        let matches = |cached: &Cached| cached.is(table, offset);
        self.cache.get(hash(table, offset), matches).map(|cached| cached.block)
    }

    fn insert(&self, table: u64, offset: u64, block: CachedBlock, bytes: usize) {
        let matches = |cached: &Cached| cached.is(table, offset);
        let cached = Cached { table, offset, block };
        self.cache.insert(hash(table, offset), cached, bytes + BLOCK_OVERHEAD_BYTES, matches);
    }
}

/// Copies contents out of a larger buffer, so that they do not keep all of it in memory. Those of
/// the usual length share one allocation with their reference count, and the memory of an evicted
/// block fits the next one.
pub(crate) fn owned(contents: &[u8]) -> Bytes {
    if owned_bytes(contents.len()) != PAGE_BYTES {
        return Bytes::from_owner(contents.to_vec());
    }
    let mut page = [0; PAGE_BYTES];
    page[..contents.len()].copy_from_slice(contents);
    let mut page = Bytes::from_owner(page);
    page.truncate(contents.len());
    page
}

/// Returns the memory that [`owned`] takes for contents of a length.
pub(crate) fn owned_bytes(len: usize) -> usize {
    if len >= PAGE_BYTES - PAGE_BYTES / 16 { len.max(PAGE_BYTES) } else { len }
}

/// Returns the hash of a block. The lower half, which chooses the shard, is that of its neighbours.
/// The parts of a file take the shards in turn, which fills them more evenly than chance would.
fn hash(table: u64, offset: u64) -> u64 {
    mix(table, offset) << 32 | u64::from(mix(table, 0).wrapping_add(offset / NEAR_BYTES) as u32)
}

/// Mixes both numbers over all bits: the finisher of MurmurHash3.
fn mix(table: u64, offset: u64) -> u64 {
    let mut state = offset ^ table.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    state = (state ^ (state >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    state = (state ^ (state >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    state ^ (state >> 33)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With long keys, the cache held several times its capacity.
    #[test]
    fn a_value_counts_with_the_key_in_its_record() {
        let at = ValueHandle { file: 1, offset: 0, record_bytes: 20_000, value_bytes: 4, crc: 0 };
        let cache = BlockCache::new(64 << 20);
        cache.insert_value(at, &Bytes::from("four"));
        assert!(cache.value(1, 0).is_some() && cache.stats().bytes >= 20_000);
    }
}
