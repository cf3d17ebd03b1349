//! The cache of hot rows: results of point reads in the tables. `ring` describes their layout in
//! memory; this file decides when a row may be inserted and when it must be removed.
//!
//! A row is the newest version of one key *among all tables of the current version*: a value or a
//! tombstone, and its timestamp. Memtables are always read first, so the cache need not follow each
//! write; a row is out of date only once a newer version of its key has moved from a memtable, or
//! from a bulk load, into a table.
//!
//! # Why no stale row is ever served
//!
//! A reader that found a row in the tables may insert it late: meanwhile a flush may have moved a
//! newer version of the key into a table, and the memtable that had hidden the old row is gone. So
//! a flush closes the cache around the installation of the new view, and a late row is rejected:
//!
//! ```text
//!  reader                          flush
//!  g := generation()
//!  takes the view; the memtables
//!  do not have k
//!  tables: k = 1 @5                (meanwhile k = 2 @9 was written, its memtable sealed,
//!      |                            and a table built of it)
//!      |                           invalidate(k): every generation rises, k is removed,
//!      |                               |           the cache is closed
//!      |                           installs the view: table instead of memtable
//!      |                           the invalidation ends, the cache is open
//!  insert(g, k, 1 @5) --> rejected: the generation of the shard is not g
//! ```
//!
//! In general: let a row be accepted with a generation g. Between `generation()` and the check
//! under the shard's lock no invalidation began, or the shard's generation would have changed; and
//! none was running at `generation()`, or g would be closed. A reader loads its view after g, so
//! its tables are those of the current version up to changes that need no invalidation (compaction
//! keeps the newest version of each key). The row is thus right when it is inserted. It stays right
//! until an invalidation that names its key, and that one removes it before the view changes.
//!
//! It is also right for a reader with an older view. If the reader's memtables have no version of
//! the key at its timestamp, the versions it may see are in the tables of its view, and also in the
//! tables of all later versions. The row is the newest of them, or it is newer than the reader's
//! timestamp and is not returned.
//!
//! # Invariants
//! * A shard's generation is that of the last invalidation that has visited it.
//! * A row is inserted only with a generation that was taken before the view in which it was found.
//!
//! # Not here
//! Negative rows: an absent key costs one filter probe per table. Versions other than the newest:
//! reads in the past go to the tables.

mod ring;

use base::Timestamp;
use bytes::Bytes;

use crate::Value;
use crate::cache::CacheStats;
use crate::sync::{AtomicBool, AtomicU64, Mutex, MutexGuard, Ordering, lock};
use crate::table::{Found, key_hash};

use ring::Shard;

/// Maximum size of a cached row, key and value together, in bytes. A row of this size has a data
/// block to itself, and a copy of it is worth no more than the block in the block cache.
pub const ROW_BYTES_MAX: usize = 4 << 10;

/// Number of shards, each with a lock that is held for about one visit to memory. Enough that two
/// threads hardly ever want the same one.
const SHARDS: usize = if cfg!(shuttle) { 1 } else { 64 };

/// The state holds the number of running invalidations in its lower bits, and the number of all
/// invalidations in the others.
const RUNNING_BITS: u32 = 16;
const RUNNING_MASK: u64 = (1 << RUNNING_BITS) - 1;

/// The state of the cache when a read began: rows found from then on may be inserted unless an
/// invalidation intervenes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Generation {
    /// `None` if the cache was closed.
    number: Option<u64>,
}

/// A row that the cache does not have.
#[derive(Debug, Clone, Copy)]
pub struct Miss {
    /// Whether it is worth inserting.
    pub is_wanted: bool,
}

/// The rows. Shared by all readers.
pub struct RowCache {
    shards: Box<[Line<Mutex<Shard>>]>,
    state: AtomicU64,
    /// False if the capacity is zero: then lookups are skipped.
    is_on: AtomicBool,
    /// The memory of all shards.
    bytes: AtomicU64,
}

/// Keeps neighbours out of each other's cache lines.
#[repr(align(128))]
struct Line<T>(T);

/// Keeps the cache closed to new rows until the view that made them out of date is installed.
#[must_use = "the cache is closed until this is dropped, which must not be before the installation"]
pub struct Invalidation<'a> {
    state: &'a AtomicU64,
}

impl RowCache {
    /// Returns an empty cache. Capacity is in bytes, bookkeeping included; zero turns it off.
    pub fn new(capacity_bytes: usize) -> RowCache {
        let shard = || Line(Mutex::new(Shard::new(capacity_bytes / SHARDS)));
        RowCache {
            shards: (0..SHARDS).map(|_| shard()).collect(),
            state: AtomicU64::new(0),
            is_on: AtomicBool::new(capacity_bytes > 0),
            bytes: AtomicU64::new(0),
        }
    }

    /// Changes the capacity, and evicts the excess at once.
    pub fn set_capacity(&self, capacity_bytes: usize) {
        self.is_on.store(capacity_bytes > 0, Ordering::Relaxed);
        self.for_each_shard(|shard| {
            self.resized(shard, |shard| shard.set_capacity(capacity_bytes / SHARDS));
        });
    }

    /// Returns the memory that the cache takes now: it grows with the first rows that are inserted.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Changes a shard and counts the memory that it takes from then on.
    fn resized<R>(&self, shard: &mut Shard, change: impl FnOnce(&mut Shard) -> R) -> R {
        let before = shard.bytes();
        let changed = change(shard);
        if shard.bytes() != before {
            self.bytes.fetch_add(shard.bytes() as u64, Ordering::Relaxed);
            self.bytes.fetch_sub(before as u64, Ordering::Relaxed);
        }
        changed
    }

    fn shard(&self, hash: u64) -> MutexGuard<'_, Shard> {
        lock(&self.shards[hash as usize % SHARDS].0)
    }

    fn for_each_shard(&self, mut call: impl FnMut(&mut Shard)) {
        for shard in &self.shards {
            call(&mut lock(&shard.0));
        }
    }

    /// Returns the generation that [`RowCache::insert`] needs. It must be taken before the view in
    /// which the row is then searched.
    pub fn generation(&self) -> Generation {
        let state = self.state.load(Ordering::SeqCst);
        let is_open = state & RUNNING_MASK == 0;
        Generation { number: is_open.then_some(state >> RUNNING_BITS) }
    }

    /// Returns the newest version of a key in the tables if it is kept here and not newer than
    /// `ts`. `hash` is the [`key_hash`] of the key.
    ///
    /// # Errors
    /// It is not.
    pub fn get(&self, hash: u64, key: &[u8], ts: Timestamp) -> Result<Found, Miss> {
        if !self.is_on.load(Ordering::Relaxed) {
            return Err(Miss { is_wanted: false });
        }
        let mut shard = self.shard(hash);
        let found = shard.get(hash, key, ts, |ts, value| Found {
            ts,
            value: value.as_put().map(Bytes::copy_from_slice),
        });
        found.ok_or_else(|| Miss { is_wanted: shard.admits() })
    }

    /// Inserts the newest version of a key in all tables of a view, which must have been loaded
    /// after `generation`. Returns false if the row is too large, or if the tables may have
    /// changed.
    pub fn insert(
        &self,
        generation: Generation,
        hash: u64,
        key: &[u8],
        ts: Timestamp,
        value: Value<'_>,
    ) -> bool {
        let len = key.len() + value.as_put().map_or(0, <[u8]>::len);
        let is_small = len <= ROW_BYTES_MAX && key.len() <= usize::from(u16::MAX);
        let Some(number) = generation.number.filter(|_| is_small) else {
            return false;
        };
        if !self.is_on.load(Ordering::Relaxed) {
            return false;
        }
        let mut shard = self.shard(hash);
        shard.generation == number
            && self.resized(&mut shard, |shard| shard.insert(hash, key, ts, value))
    }

    /// Removes the rows of keys that have newer versions in the tables of a new view. Call this
    /// before that view is installed, and drop the result afterwards. Until then no row can be
    /// inserted.
    pub fn invalidate<'k>(&self, keys: impl IntoIterator<Item = &'k [u8]>) -> Invalidation<'_> {
        let one_more = (1 << RUNNING_BITS) + 1;
        let state = self.state.fetch_add(one_more, Ordering::SeqCst) + one_more;
        // Created here, so that the cache opens again even after a panic.
        let invalidation = Invalidation { state: &self.state };
        let number = state >> RUNNING_BITS;
        // Concurrent invalidations may visit a shard in either order.
        let mut has_rows = false;
        self.for_each_shard(|shard| {
            shard.generation = shard.generation.max(number);
            has_rows |= shard.rows() > 0;
        });
        if has_rows {
            for key in keys {
                let hash = key_hash(key);
                self.shard(hash).remove(hash, key);
            }
        }
        invalidation
    }

    /// Removes all rows, except those inserted meanwhile.
    pub fn clear(&self) {
        self.for_each_shard(|shard| self.resized(shard, Shard::clear));
    }

    /// Returns the counts and sizes.
    pub fn stats(&self) -> CacheStats {
        let mut sum = CacheStats::default();
        self.for_each_shard(|shard| {
            sum.hits += shard.stats.hits;
            sum.misses += shard.stats.misses;
            sum.inserts += shard.stats.inserts;
            sum.evictions += shard.stats.evictions;
            sum.entries += shard.rows() as u64;
            sum.bytes += shard.bytes() as u64;
            sum.capacity_bytes += shard.capacity_bytes() as u64;
        });
        sum
    }
}

impl Drop for Invalidation<'_> {
    fn drop(&mut self) {
        self.state.fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests;
