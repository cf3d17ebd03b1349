//! One shard of the cache of hot rows: a ring buffer of rows, and a hash index of their positions.
//!
//! ```text
//!   index   [ 0 | tag, at | tag, at | 0 | … ]           one word a row, found by hash
//!                  '---------.   '------.
//!   ring    [ row | row | dead | row* | row | … free … | row | row | filler ]
//!                                           ^ head       ^ tail: the oldest
//!
//!   row     | flags, lengths of key and value: u32 | timestamp u64 | key | value | to 4 bytes
//! ```
//!
//! A hit reads two places in memory: the word in the index, and the row itself, which is copied
//! out. A new row is written at the head. When there is no room the oldest row is evicted; if it
//! was read since it was written (\*) it moves to the head again instead. That is the CLOCK
//! algorithm. No row needs an allocation, rows of different sizes share the same memory, and the
//! memory of the shard is known to the byte: for a row of usual size, 24 bytes more than its own.
//!
//! Rows behind reference counts in the slots of an S3-FIFO cache were slower, because a hit then
//! waits for four dependent places in memory: 1.36 million reads a second with one thread, instead
//! of 1.92 million, and 2.45 million with all lines of a row prefetched.
//!
//! The mean length of the rows decides how memory is divided between ring and index. If that or the
//! capacity changes, both are rebuilt.
//!
//! # Invariants
//! * From tail to head, around the end of the ring, records lie without gaps.
//! * A record that is neither dead nor a filler has exactly one word in the index, reachable from
//!   its home without passing an empty one.

use base::Timestamp;
use env::heap::Pages;

use super::ROW_BYTES_MAX;
use crate::Value;
use crate::cache::CacheStats;
use crate::memtable::prefetch;
use crate::table::key_hash;

/// Flags with both lengths, and the timestamp.
const HEADER_BYTES: usize = 12;

/// Records begin at multiples of this, so that positions need fewer bits.
const ALIGN: usize = 4;

/// Memory of a shard with its first row, in bytes.
const SHARD_BYTES_MIN: usize = 4 << 10;

/// The index is at most seven tenths full: a look-up then takes about two steps, rarely more than
/// one cache line apart.
const ROWS_OF_TEN_SLOTS: usize = 7;

const SLOT_BYTES: usize = size_of::<u64>();

/// Number of recently read rows that may move to the head again during one insertion; then the next
/// row is evicted in any case. Bounds the time that an insertion holds the lock.
const SECOND_CHANCES_MAX: usize = 8;

/// A full shard takes so many rows for each hit, which is all from a third of hits on, and besides
/// those one of so many that were missed.
const EARNED_BY_HIT: u8 = 2;
const ADMITTED_ANYWAY: u64 = 17;

/// Cache lines of a row that are prefetched at once.
const PREFETCH_LINES: usize = 4;

/// Bits of a length in the first word of a record. The flags are above both.
const LENGTH_BITS: u32 = 13;
const LENGTH_MASK: u32 = (1 << LENGTH_BITS) - 1;
const _: () = assert!(ROW_BYTES_MAX <= LENGTH_MASK as usize);

const VISITED: u32 = 1 << 28;
const TOMBSTONE: u32 = 1 << 29;
/// The row was removed.
const DEAD: u32 = 1 << 30;
/// Unused space at the end of the ring. All bits below the flags are its length.
const FILLER: u32 = 1 << 31;

/// A word of the index holds the position of a record in units of [`ALIGN`], plus one, in its lower
/// bits: rings end below 16 GiB. The upper bits are the upper half of the hash.
const PLACE_BITS: u32 = 32;

/// The first word of a record.
#[derive(Clone, Copy)]
struct First(u32);

impl First {
    fn key_len(self) -> usize {
        (self.0 & LENGTH_MASK) as usize
    }

    fn value_len(self) -> usize {
        ((self.0 >> LENGTH_BITS) & LENGTH_MASK) as usize
    }

    fn has(self, flag: u32) -> bool {
        self.0 & flag != 0
    }

    /// Returns the length of the record in the ring.
    fn record_bytes(self) -> usize {
        match self.has(FILLER) {
            true => (self.0 & !(VISITED | TOMBSTONE | DEAD | FILLER)) as usize,
            false => record_bytes(self.key_len() + self.value_len()),
        }
    }
}

fn record_bytes(row_bytes: usize) -> usize {
    (HEADER_BYTES + row_bytes).next_multiple_of(ALIGN)
}

/// The sizes of ring and index.
#[derive(Clone, Copy)]
struct Shape {
    ring_bytes: usize,
    slots: usize,
}

/// A shard. Each has a lock of its own.
pub(super) struct Shard {
    ring: Pages,
    head: usize,
    tail: usize,
    /// Bytes from tail to head, and how many of them belong to live rows.
    used: usize,
    live: usize,
    index: Vec<u64>,
    rows: usize,
    capacity_bytes: usize,
    /// Returns the hash of a key, needed to find the slot of an evicted row.
    pub(super) hash_of: fn(&[u8]) -> u64,
    /// The number of the last invalidation applied to this shard.
    pub(super) generation: u64,
    pub(super) stats: CacheStats,
    /// True if a row was evicted for another since the capacity last grew.
    is_full: bool,
    /// The number of rows that hits have earned a place for.
    earned: u8,
}

impl Shard {
    pub(super) fn new(capacity_bytes: usize) -> Shard {
        Shard {
            ring: Pages::default(),
            head: 0,
            tail: 0,
            used: 0,
            live: 0,
            index: Vec::new(),
            rows: 0,
            capacity_bytes,
            hash_of: key_hash,
            generation: 0,
            stats: CacheStats::default(),
            is_full: false,
            earned: 0,
        }
    }

    /// Calls `read` with the timestamp and value of a key's row, if the cache has one that is not
    /// newer than `ts`.
    pub(super) fn get<R>(
        &mut self,
        hash: u64,
        key: &[u8],
        ts: Timestamp,
        read: impl FnOnce(Timestamp, Value<'_>) -> R,
    ) -> Option<R> {
        let found = self.find(hash, key).map(|(_, at)| (at, self.timestamp(at)));
        let Some((at, found_ts)) = found.filter(|(_, found_ts)| *found_ts <= ts) else {
            self.stats.misses += 1;
            return None;
        };
        self.stats.hits += 1;
        self.earned = self.earned.saturating_add(EARNED_BY_HIT);
        let first = self.first(at);
        if !first.has(VISITED) {
            self.set_first(at, First(first.0 | VISITED));
        }
        let value = match first.has(TOMBSTONE) {
            false => {
                let begin = at + HEADER_BYTES + first.key_len();
                Value::Put(&self.ring[begin..begin + first.value_len()])
            }
            true => Value::Tombstone,
        };
        Some(read(found_ts, value))
    }

    /// Returns whether the row that was just missed is worth inserting. In a full shard with few
    /// hits most are not: they would be evicted unread, and that takes a tenth of a read from the
    /// page cache. Some always are, so that new hot rows get in, whose hits let in more.
    pub(super) fn admits(&mut self) -> bool {
        let is_free = !self.is_full || self.stats.misses.is_multiple_of(ADMITTED_ANYWAY);
        is_free || self.earned.checked_sub(1).inspect(|left| self.earned = *left).is_some()
    }

    /// Inserts a row, replacing that of the same key. Returns false if the shard is too small for
    /// it.
    pub(super) fn insert(
        &mut self,
        hash: u64,
        key: &[u8],
        ts: Timestamp,
        value: Value<'_>,
    ) -> bool {
        let bytes = value.as_put().unwrap_or_default();
        let len = record_bytes(key.len() + bytes.len());
        self.remove(hash, key);
        if !self.make_room(len) {
            return false;
        }
        let lengths = (key.len() | (bytes.len() << LENGTH_BITS)) as u32;
        let flags = if value == Value::Tombstone { TOMBSTONE } else { 0 };
        let (at, begin) = (self.head, self.head + HEADER_BYTES);
        self.set_first(at, First(lengths | flags));
        self.ring[at + 4..begin].copy_from_slice(&ts.raw().to_le_bytes());
        self.ring[begin..begin + key.len()].copy_from_slice(key);
        self.ring[begin + key.len()..][..bytes.len()].copy_from_slice(bytes);
        self.advance_head(len);
        self.live += len;
        self.rows += 1;
        self.place(word_of(hash, at));
        self.stats.inserts += 1;
        true
    }

    /// Removes a key's row; returns whether there was one.
    pub(super) fn remove(&mut self, hash: u64, key: &[u8]) -> bool {
        let Some((slot, at)) = self.find(hash, key) else { return false };
        let first = self.first(at);
        self.set_first(at, First(first.0 | DEAD));
        self.forget(slot, first);
        true
    }

    pub(super) fn clear(&mut self) {
        *self = Shard {
            hash_of: self.hash_of,
            generation: self.generation,
            stats: self.stats,
            ..Shard::new(self.capacity_bytes)
        };
    }

    /// Changes the capacity. If the shard is larger than that, it evicts the oldest rows.
    pub(super) fn set_capacity(&mut self, capacity_bytes: usize) {
        self.is_full &= capacity_bytes <= self.capacity_bytes;
        self.capacity_bytes = capacity_bytes;
        if self.bytes() > capacity_bytes {
            match capacity_bytes < SHARD_BYTES_MIN {
                true => self.clear(),
                false => self.lay_out(self.shape(capacity_bytes, 0)),
            }
        }
    }

    /// Returns the bytes of memory that the shard uses.
    pub(super) fn bytes(&self) -> usize {
        self.ring.len() + self.index.len() * SLOT_BYTES
    }

    pub(super) fn capacity_bytes(&self) -> usize {
        self.capacity_bytes
    }

    pub(super) fn rows(&self) -> usize {
        self.rows
    }

    fn first(&self, at: usize) -> First {
        let mut word = [0; 4];
        word.copy_from_slice(&self.ring[at..at + 4]);
        First(u32::from_le_bytes(word))
    }

    fn set_first(&mut self, at: usize, first: First) {
        self.ring[at..at + 4].copy_from_slice(&first.0.to_le_bytes());
    }

    fn timestamp(&self, at: usize) -> Timestamp {
        let mut word = [0; 8];
        word.copy_from_slice(&self.ring[at + 4..at + HEADER_BYTES]);
        Timestamp::from_raw(u64::from_le_bytes(word))
    }

    fn key(&self, at: usize) -> &[u8] {
        &self.ring[at + HEADER_BYTES..][..self.first(at).key_len()]
    }

    fn advance_head(&mut self, bytes: usize) {
        self.head += bytes;
        self.used += bytes;
        if self.head == self.ring.len() {
            self.head = 0;
        }
    }

    fn fill_end(&mut self) {
        let to_end = self.ring.len() - self.head;
        self.set_first(self.head, First(to_end as u32 | FILLER));
        self.advance_head(to_end);
    }

    /// Makes room for `len` contiguous bytes at the head, and for a word in the index.
    fn make_room(&mut self, len: usize) -> bool {
        // A ring with room for only one record would evict it at each insertion.
        if 2 * len + 4 * SLOT_BYTES > self.capacity_bytes {
            return false;
        }
        let mut chances = SECOND_CHANCES_MAX;
        loop {
            if self.used == 0 {
                (self.head, self.tail) = (0, 0);
            }
            let to_end = self.ring.len() - self.head;
            let free = self.ring.len() - self.used;
            let in_one_piece = if self.head >= self.tail { to_end } else { self.tail - self.head };
            let has_slot = (self.rows + 1) * 10 <= self.index.len() * ROWS_OF_TEN_SLOTS;
            if has_slot && in_one_piece.min(free) >= len {
                return true;
            }
            if has_slot && free > to_end && self.head >= self.tail {
                // The end of the ring is too short: fill it, and continue at the beginning.
                self.fill_end();
            } else if let Some(shape) = self.better_shape(len, has_slot) {
                self.lay_out(shape);
            } else if self.used == 0 {
                return false;
            } else {
                self.evict(&mut chances);
            }
        }
    }

    /// Returns how to divide `bytes`, if future rows are as long as the current ones and the new
    /// one of `len` bytes.
    fn shape(&self, bytes: usize, len: usize) -> Shape {
        let rows = self.rows + usize::from(len > 0);
        let mean = (self.live + len).div_ceil(rows.max(1)).max(record_bytes(0));
        let slots = bytes * 10 / (mean * ROWS_OF_TEN_SLOTS + SLOT_BYTES * 10) + 1;
        let ring_bytes = bytes.saturating_sub(slots * SLOT_BYTES) / ALIGN * ALIGN;
        Shape { ring_bytes, slots }
    }

    /// Returns a shape with noticeably more of the resource that is short; for a little more,
    /// copying the rows would not be worthwhile.
    fn better_shape(&self, len: usize, has_slot: bool) -> Option<Shape> {
        let bytes = (2 * self.bytes()).max(SHARD_BYTES_MIN).max(4 * len).min(self.capacity_bytes);
        let shape = self.shape(bytes, len);
        let is_better = match has_slot {
            true => shape.ring_bytes >= self.ring.len() + self.ring.len() / 16 + len,
            false => shape.slots > self.index.len() + self.index.len() / 16,
        };
        is_better.then_some(shape)
    }

    /// Moves the rows into a ring and an index of other sizes. Evicts those that do not fit, the
    /// oldest first.
    fn lay_out(&mut self, shape: Shape) {
        let old = Shard {
            ring: std::mem::replace(&mut self.ring, Pages::zeroed(shape.ring_bytes)),
            ..Shard::new(0)
        };
        let (mut at, mut left) = (self.tail, self.used);
        let (mut live, mut rows) = (self.live, self.rows);
        self.index = vec![0; shape.slots];
        (self.head, self.tail, self.used, self.live, self.rows) = (0, 0, 0, 0, 0);
        while left > 0 {
            let first = old.first(at);
            let len = first.record_bytes();
            if !first.has(DEAD | FILLER) {
                if live <= shape.ring_bytes && rows * 10 <= shape.slots * ROWS_OF_TEN_SLOTS {
                    let to = self.head;
                    self.ring[to..to + len].copy_from_slice(&old.ring[at..at + len]);
                    self.advance_head(len);
                    self.live += len;
                    self.rows += 1;
                    self.place(word_of((self.hash_of)(old.key(at)), to));
                } else {
                    live -= len;
                    rows -= 1;
                    self.stats.evictions += 1;
                }
            }
            left -= len;
            at = if at + len == old.ring.len() { 0 } else { at + len };
        }
    }

    /// Evicts the oldest record, or moves it to the head again.
    fn evict(&mut self, chances: &mut usize) {
        let at = self.tail;
        let first = self.first(at);
        let len = first.record_bytes();
        self.tail = if at + len == self.ring.len() { 0 } else { at + len };
        self.used -= len;
        if first.has(DEAD | FILLER) {
            return;
        }
        let slot = self.slot_of((self.hash_of)(self.key(at)), at);
        if first.has(VISITED) && *chances > 0 {
            *chances -= 1;
            // Its own space is free at the head, unless the end of the ring lies between.
            if self.head > at && self.ring.len() - self.head < len {
                self.fill_end();
            }
            let head = self.head;
            self.ring.copy_within(at..at + len, head);
            self.set_first(head, First(first.0 & !VISITED));
            self.index[slot] = word_of(self.index[slot], head);
            self.advance_head(len);
            return;
        }
        self.forget(slot, first);
        self.stats.evictions += 1;
        self.is_full = true;
    }

    fn find(&self, hash: u64, key: &[u8]) -> Option<(usize, usize)> {
        if self.index.is_empty() {
            return None;
        }
        let mut slot = self.home_of(hash);
        loop {
            let word = self.index[slot];
            if word == 0 {
                return None;
            }
            if has_tag(word, hash) {
                let at = place_of(word);
                // Prefetch a row of usual size while its key is compared.
                for line in 0..PREFETCH_LINES {
                    prefetch(self.ring.as_ptr().wrapping_add(at + 64 * line));
                }
                if self.key(at) == key {
                    return Some((slot, at));
                }
            }
            slot = self.after(slot);
        }
    }

    /// Returns the slot of the record at a position.
    fn slot_of(&self, hash: u64, at: usize) -> usize {
        let mut slot = self.home_of(hash);
        while self.index[slot] != word_of(hash, at) {
            debug_assert_ne!(self.index[slot], 0, "a live record is in the index");
            slot = self.after(slot);
        }
        slot
    }

    /// Returns the home slot of a hash, or of a word of the index: the upper half scaled to the
    /// number of slots. (The lower bits choose the shard.)
    fn home_of(&self, hash: u64) -> usize {
        (((hash >> PLACE_BITS) * self.index.len() as u64) >> PLACE_BITS) as usize
    }

    fn after(&self, slot: usize) -> usize {
        if slot + 1 == self.index.len() { 0 } else { slot + 1 }
    }

    /// Returns the number of steps from one slot to another.
    fn distance(&self, from: usize, to: usize) -> usize {
        if to >= from { to - from } else { to + self.index.len() - from }
    }

    fn place(&mut self, word: u64) {
        let mut slot = self.home_of(word);
        while self.index[slot] != 0 {
            slot = self.after(slot);
        }
        self.index[slot] = word;
    }

    /// Removes a row from the index, and moves words back that would no longer be reachable.
    fn forget(&mut self, slot: usize, first: First) {
        self.rows -= 1;
        self.live -= first.record_bytes();
        let (mut gap, mut next) = (slot, self.after(slot));
        while self.index[next] != 0 {
            let home = self.home_of(self.index[next]);
            // The distances from its home and from the gap.
            if self.distance(home, next) >= self.distance(gap, next) {
                self.index[gap] = self.index[next];
                gap = next;
            }
            next = self.after(next);
        }
        self.index[gap] = 0;
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        let (mut at, mut left, mut live, mut rows) = (self.tail, self.used, 0, 0);
        while left > 0 {
            let first = self.first(at);
            let len = first.record_bytes();
            if !first.has(DEAD | FILLER) {
                let key = self.key(at);
                let found = self.find((self.hash_of)(key), key);
                assert_eq!(found.map(|found| found.1), Some(at), "not found");
                live += len;
                rows += 1;
            }
            left -= len;
            at = if at + len == self.ring.len() { 0 } else { at + len };
        }
        assert_eq!(at, self.head, "the records do not lead to the head");
        assert_eq!((live, rows), (self.live, self.rows), "rows were counted wrong");
        assert_eq!(self.index.iter().filter(|word| **word != 0).count(), rows, "a stray word");
        assert!(self.bytes() <= self.capacity_bytes.max(1), "more memory than allowed");
    }
}

/// Returns the index word of a position, from a hash or from the row's former word.
fn word_of(hash: u64, at: usize) -> u64 {
    ((hash >> PLACE_BITS) << PLACE_BITS) | (at / ALIGN + 1) as u64
}

fn has_tag(word: u64, hash: u64) -> bool {
    (word ^ hash) >> PLACE_BITS == 0
}

fn place_of(word: u64) -> usize {
    (word as u32 as usize - 1) * ALIGN
}
