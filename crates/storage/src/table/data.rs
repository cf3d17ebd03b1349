//! Data blocks: entries that can be found by the hash of their key, by number, and in order.
//!
//! ```text
//!  the contents of a data block
//!  +- - - - -+----------------+-----------+-----------+----------+-------+
//!  | entries | offset u16 × n | tag × n   | n u32     | interval | flags |
//!  +- - - - -+----------------+-----------+-----------+----------+-------+
//!             where each begins  optional              1 byte     1 byte: 1 tags, 2 wide offsets
//!
//!  an entry, which ends where the next one begins
//!  +--------+-----------------------+-----------+- - - - - - - -+- - - -+
//!  | shared | rest of key × 4, kind | timestamp | rest of key   | value |
//!  +--------+-----------------------+-----------+- - - - - - - -+- - - -+
//!   varint   varint                  u64
//! ```
//!
//! * *shared* is the length of the prefix that the user key shares with that of the *base*: the
//!   entry whose number is the next lower multiple of *interval*, where *shared* is 0. Sharing with
//!   the base and not with the previous entry costs a few bytes of long keys, but lets any entry be
//!   decoded alone: a search reads only the entries it compares, and a step back costs the same as
//!   a step forward.
//! * *kind* is 0 for a value, 1 for a tombstone (no value), 2 for a value in a value file, whose
//!   handle is stored instead (since format 3); 3 is reserved.
//! * A *tag* is the second lowest byte of the hash of the user key. A point read compares all tags
//!   of a block with that of its key, eight at a time, and decodes only entries with an equal one:
//!   once for an existing key, hardly ever for a missing one. This is a hash index of one byte per
//!   entry without collisions to resolve, and it finds the newest version first, because that is
//!   stored first. Blocks of more than 1024 entries have no tags: comparing them would take longer
//!   than a search.
//! * Offsets are `u32` if the entries take 64 KiB or more.
//!
//! # Not here
//! Timestamps relative to one for the whole block: they would save 5 of the 164 bytes that a row of
//! 144 bytes takes.
//!
//! Data blocks of format 1, which have the layout of index blocks (see `block`), are converted to
//! this form when they are read.

#![deny(clippy::indexing_slicing)]

mod cursor;

use std::cmp::Ordering;
use std::ops::Range;

use base::codec::{self, Reader};
use base::{Timestamp, order};
use bytes::{Buf, Bytes};

use super::block::{Block, BlockCursor, Decoded, Flaw};
use super::block_cache::owned_bytes;
use super::position::{Position, common_prefix};
use crate::Stored;
use crate::memtable::prefetch;
use crate::values::ValueHandle;

pub(crate) use cursor::{DataCursor, STEPS_MAX, Seen, Sight};

/// Bytes behind the offsets and tags: count, interval and flags.
const TAIL_BYTES: usize = 6;

const FLAG_TAGS: u8 = 1;
const FLAG_WIDE: u8 = 2;

/// Blocks with more entries have no tags.
const TAGS_MAX: usize = 1024;

/// Entries share at least this many bytes, or none. Sharing fewer saves less than it costs a point
/// read to load the base, too, from another place in memory.
const SHARED_MIN: usize = 8;

/// Largest number of cache lines prefetched at once: those of a block of the usual length.
const PREFETCH_MAX: usize = 64;

const TS_BYTES: usize = 8;
const KIND_PUT: u64 = 0;
const KIND_TOMBSTONE: u64 = 1;
const KIND_APART: u64 = 2;

/// Returns the tag of a key with this hash.
pub(crate) fn tag_of(hash: u64) -> u8 {
    (hash >> 8) as u8
}

/// Collects entries and encodes them.
pub(crate) struct DataBlockBuilder {
    bytes: Vec<u8>,
    offsets: Vec<u32>,
    tags: Vec<u8>,
    interval: u8,
    has_tags: bool,
    base_key: Vec<u8>,
    /// The position added last. `finish` keeps it, because the table builder compares positions
    /// across blocks.
    last_key: Vec<u8>,
    last_ts: Option<Timestamp>,
    /// Number of entries before the next base.
    until_base: u8,
}

impl DataBlockBuilder {
    pub(crate) fn new(interval: usize, has_tags: bool) -> DataBlockBuilder {
        DataBlockBuilder {
            bytes: Vec::new(),
            offsets: Vec::new(),
            tags: Vec::new(),
            interval: interval.clamp(1, 255) as u8,
            has_tags,
            base_key: Vec::new(),
            last_key: Vec::new(),
            last_ts: None,
            until_base: 0,
        }
    }

    /// Appends an entry, which must come after all others.
    #[inline]
    pub(crate) fn add(&mut self, position: Position<'_>, hash: u64, value: Stored<'_>) {
        let shared = if self.until_base == 0 {
            self.until_base = self.interval;
            position.key.clone_into(&mut self.base_key);
            0
        } else {
            Some(common_prefix(&self.base_key, position.key))
                .filter(|&shared| shared >= SHARED_MIN)
                .unwrap_or(0)
        };
        self.until_base -= 1;
        let rest = position.key.get(shared..).unwrap_or_default();
        let (kind, bytes) = match value {
            Stored::Put(bytes) => (KIND_PUT, bytes),
            Stored::Apart(_) => (KIND_APART, &[][..]),
            Stored::Tombstone => (KIND_TOMBSTONE, &[][..]),
        };
        self.offsets.push(self.bytes.len() as u32);
        self.tags.push(tag_of(hash));
        codec::put_varint(&mut self.bytes, shared as u64);
        codec::put_varint(&mut self.bytes, (rest.len() as u64) << 2 | kind);
        codec::put_u64(&mut self.bytes, position.ts().raw());
        self.bytes.extend_from_slice(rest);
        self.bytes.extend_from_slice(bytes);
        if let Stored::Apart(handle) = value {
            handle.encode(&mut self.bytes);
        }
        position.key.clone_into(&mut self.last_key);
        self.last_ts = Some(position.ts());
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.offsets.is_empty()
    }

    /// Returns the length of the contents so far.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len() + (self.offset_bytes() + 1) * self.offsets.len() + TAIL_BYTES
    }

    /// Returns the position added last, also after `finish`; `None` before the first.
    #[inline]
    pub(crate) fn last(&self) -> Option<Position<'_>> {
        self.last_ts.map(|ts| Position::new(&self.last_key, ts))
    }

    fn offset_bytes(&self) -> usize {
        if self.is_wide() { 4 } else { 2 }
    }

    fn is_wide(&self) -> bool {
        self.bytes.len() > usize::from(u16::MAX)
    }

    /// Appends the contents to `out`, and resets the builder.
    pub(crate) fn finish(&mut self, out: &mut Vec<u8>) {
        let has_tags = self.has_tags && self.tags.len() <= TAGS_MAX;
        let flags =
            if has_tags { FLAG_TAGS } else { 0 } | if self.is_wide() { FLAG_WIDE } else { 0 };
        let is_wide = self.is_wide();
        out.extend_from_slice(&self.bytes);
        for &offset in &self.offsets {
            match is_wide {
                true => codec::put_u32(out, offset),
                false => out.extend_from_slice(&(offset as u16).to_le_bytes()),
            }
        }
        if has_tags {
            out.extend_from_slice(&self.tags);
        }
        codec::put_u32(out, self.offsets.len() as u32);
        out.extend_from_slice(&[self.interval, flags]);
        self.bytes.clear();
        self.offsets.clear();
        self.tags.clear();
        self.until_base = 0;
    }
}

/// The contents of a data block. The offsets are validated; entries are checked as they are
/// decoded.
#[derive(Debug, Clone)]
pub(crate) struct DataBlock {
    contents: Bytes,
    entries_end: u32,
    count: u32,
    interval: u8,
    flags: u8,
}

/// The parts of an entry.
#[derive(Debug, Clone, Copy)]
struct RawEntry<'a> {
    shared: usize,
    rest: &'a [u8],
    ts: Timestamp,
    kind: Kind,
    /// The value or its handle, and where that ends in the contents.
    value: &'a [u8],
    end: usize,
}

/// The meaning of the bytes behind the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Put,
    Tombstone,
    Apart,
}

/// The entry found by a point read.
pub(crate) struct Hit {
    pub(crate) ts: Timestamp,
    kind: Kind,
    /// The position of the value, or of its handle, in the contents.
    value: Range<usize>,
}

/// The value of a key as its table stores it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    /// In its block, whose memory it shares.
    Inline(Bytes),
    /// In a value file.
    Apart(ValueHandle),
    /// The key was deleted.
    Tombstone,
}

impl DataBlock {
    /// Returns a block without entries, for cursors that have no block.
    pub(crate) fn empty() -> DataBlock {
        DataBlock { contents: Bytes::new(), entries_end: 0, count: 0, interval: 1, flags: 0 }
    }

    /// Decodes contents in the format of their file.
    pub(crate) fn decode(format_version: u32, contents: Bytes) -> Decoded<DataBlock> {
        if format_version == 1 { from_format_1(contents) } else { DataBlock::new(contents) }
    }

    /// Decodes contents and validates the offsets.
    pub(crate) fn new(contents: Bytes) -> Decoded<DataBlock> {
        let short = || Flaw::new(0, "the data block is shorter than its offsets");
        let (rest, &[a, b, c, d, interval, flags]) =
            contents.split_last_chunk::<TAIL_BYTES>().ok_or_else(short)?;
        let count = u32::from_le_bytes([a, b, c, d]);
        if interval == 0 || flags & !(FLAG_TAGS | FLAG_WIDE) != 0 {
            return Err(Flaw::new(rest.len(), "the data block has an unknown layout"));
        }
        let each = if flags & FLAG_WIDE == 0 { 2 } else { 4 } + usize::from(flags & FLAG_TAGS);
        let entries_end = (count as usize)
            .checked_mul(each)
            .and_then(|len| rest.len().checked_sub(len))
            .and_then(|end| u32::try_from(end).ok())
            .ok_or_else(short)?;
        let block = DataBlock { entries_end, count, interval, flags, contents };
        let (narrow, wide) = block.offsets();
        let is_sound = match wide {
            [] => rise(narrow.iter().map(|&at| u32::from(u16::from_le_bytes(at))), entries_end),
            wide => rise(wide.iter().map(|&at| u32::from_le_bytes(at)), entries_end),
        };
        if count == 0 || !is_sound {
            return Err(Flaw::new(entries_end as usize, "an offset points to no entry"));
        }
        Ok(block)
    }

    #[inline]
    pub(crate) fn count(&self) -> usize {
        self.count as usize
    }

    /// Returns the bytes of memory that the block uses.
    pub(crate) fn memory_bytes(&self) -> usize {
        owned_bytes(self.contents.len())
    }

    /// Prefetches what a look-up reads first: the reference count, which lies in front of most
    /// cached blocks, the offsets and the tags.
    pub(crate) fn prefetch(&self) {
        prefetch(self.contents.as_ptr().wrapping_sub(size_of::<usize>()));
        let offsets = self.contents.as_ptr().wrapping_add(self.entries_end as usize);
        prefetch(offsets);
        prefetch(offsets.wrapping_add(64));
    }

    /// Returns the address of the entries, to prefetch them.
    pub(crate) fn address(&self) -> usize {
        self.contents.as_ptr().addr()
    }

    /// Prefetches the keys in parallel; a search would load one after the other.
    pub(crate) fn prefetch_keys(&self) {
        for number in 0..self.count().min(PREFETCH_MAX) {
            prefetch(self.contents.as_ptr().wrapping_add(self.offset(number)));
        }
    }

    /// Returns the value of a hit, and consumes the block.
    pub(crate) fn into_value(self, hit: Hit) -> Decoded<Place> {
        let Range { start, end } = hit.value;
        match hit.kind {
            Kind::Put => {}
            Kind::Apart => return self.handle_at(start, end).map(Place::Apart),
            Kind::Tombstone => return Ok(Place::Tombstone),
        }
        // Unlike a slice, narrowing an owned buffer changes no reference count.
        let mut value = self.contents;
        value.truncate(end);
        value.advance(start);
        Ok(Place::Inline(value))
    }

    /// Decodes the handle at this position.
    fn handle_at(&self, start: usize, end: usize) -> Decoded<ValueHandle> {
        let bytes = self.contents.get(start..end).unwrap_or_default();
        let flaw = |_| Flaw::new(start, "an entry does not say where its value lies");
        ValueHandle::decode(bytes).map_err(flaw)
    }

    /// Returns the offsets; one of the two is empty.
    #[inline]
    fn offsets(&self) -> (&[[u8; 2]], &[[u8; 4]]) {
        let start = self.entries_end as usize;
        let rest = self.contents.get(start..).unwrap_or_default();
        let count = self.count();
        if self.flags & FLAG_WIDE == 0 {
            (rest.as_chunks::<2>().0.get(..count).unwrap_or_default(), &[])
        } else {
            (&[], rest.as_chunks::<4>().0.get(..count).unwrap_or_default())
        }
    }

    /// Returns the offset of an entry; the end of the entries for a number that is too large.
    #[inline]
    fn offset(&self, number: usize) -> usize {
        let (narrow, wide) = self.offsets();
        match (narrow.get(number), wide.get(number)) {
            (Some(&at), _) => usize::from(u16::from_le_bytes(at)),
            (None, Some(&at)) => u32::from_le_bytes(at) as usize,
            (None, None) => self.entries_end as usize,
        }
    }

    /// Returns the tags; empty if the block has none.
    pub(crate) fn tags(&self) -> &[u8] {
        if self.flags & FLAG_TAGS == 0 {
            return &[];
        }
        let each = if self.flags & FLAG_WIDE == 0 { 2 } else { 4 };
        let start = self.entries_end as usize + each * self.count();
        self.contents.get(start..start + self.count()).unwrap_or_default()
    }

    fn base_of(&self, number: usize) -> usize {
        number - number % usize::from(self.interval)
    }

    #[inline(always)]
    fn entry(&self, number: usize) -> Decoded<RawEntry<'_>> {
        entry_between(&self.contents, self.offset(number), self.offset(number + 1))
    }

    /// Returns the user key of a base.
    #[inline]
    fn base_key(&self, base: usize) -> Decoded<&[u8]> {
        let entry = self.entry(base)?;
        if entry.shared > 0 {
            let what = "an entry without a base shares bytes with one";
            return Err(Flaw::new(self.offset(base), what));
        }
        Ok(entry.rest)
    }

    /// Returns an entry and the prefix that it shares with its base.
    #[inline]
    fn with_prefix(&self, number: usize) -> Decoded<(&[u8], RawEntry<'_>)> {
        let entry = self.entry(number)?;
        if entry.shared == 0 {
            return Ok((&[], entry));
        }
        let base = self.base_of(number);
        let prefix = if base == number { None } else { self.base_key(base)?.get(..entry.shared) };
        let flaw = || Flaw::new(self.offset(number), "an entry shares more than its base has");
        Ok((prefix.ok_or_else(flaw)?, entry))
    }

    /// Returns the newest entry of a key at or before a timestamp. `hash` is the hash of the key.
    pub(crate) fn find(&self, key: &[u8], hash: u64, ts: Timestamp) -> Decoded<Option<Hit>> {
        let tags = self.tags();
        if tags.is_empty() {
            return self.search(key, ts, 0);
        }
        let mut number = 0;
        while let Some(at) = next_equal(tags, number, tag_of(hash)) {
            let (prefix, entry) = self.with_prefix(at)?;
            if is_equal(prefix, entry.rest, key) {
                // The first match is the newest version, and usually visible. If not, there may be
                // many more.
                return if entry.ts <= ts {
                    Ok(Some(entry.hit()))
                } else {
                    self.search(key, ts, at + 1)
                };
            }
            number = at + 1;
        }
        Ok(None)
    }

    fn search(&self, key: &[u8], ts: Timestamp, first: usize) -> Decoded<Option<Hit>> {
        let number = self.lower_bound(Position::new(key, ts), first)?;
        if number >= self.count() {
            return Ok(None);
        }
        let (prefix, entry) = self.with_prefix(number)?;
        let is_same = compare(prefix, entry.rest, key) == Ordering::Equal;
        Ok(is_same.then(|| entry.hit()))
    }

    /// Returns the number of the first entry, from `first` on, that is at or after a position.
    fn lower_bound(&self, target: Position<'_>, first: usize) -> Decoded<usize> {
        let is_before = |number: usize| -> Decoded<bool> {
            let (prefix, entry) = self.with_prefix(number)?;
            let order = compare(prefix, entry.rest, target.key);
            Ok(order.then_with(|| target.ts().cmp(&entry.ts)) == Ordering::Less)
        };
        // Search the bases first, which are decoded alone; then one interval.
        let interval = usize::from(self.interval);
        let (mut low, mut high) = (first, self.count());
        let (mut low_base, mut high_base) = (first.div_ceil(interval), high.div_ceil(interval));
        while low_base < high_base {
            let middle = low_base + (high_base - low_base) / 2;
            if is_before(middle * interval)? {
                low = middle * interval + 1;
                low_base = middle + 1;
            } else {
                high = middle * interval;
                high_base = middle;
            }
        }
        while low < high {
            let middle = low + (high - low) / 2;
            if is_before(middle)? { low = middle + 1 } else { high = middle }
        }
        Ok(low)
    }
}

impl RawEntry<'_> {
    fn hit(&self) -> Hit {
        Hit { ts: self.ts, kind: self.kind, value: self.value_range() }
    }

    #[inline(always)]
    fn value_range(&self) -> Range<usize> {
        self.end - self.value.len()..self.end
    }
}

/// Splits the entry at this position of a block's contents into its parts.
#[inline(always)]
fn entry_between(contents: &[u8], start: usize, end: usize) -> Decoded<RawEntry<'_>> {
    let flaw = || does_not_fit(start);
    let entry = contents.get(start..end).ok_or_else(flaw)?;
    // Nearly all entries have two one-byte numbers, and a scan spends its time here.
    let (shared, rest_and_kind, tail) = match entry {
        [shared, rest, tail @ ..] if (shared | rest) < 0x80 => {
            (u64::from(*shared), u64::from(*rest), tail)
        }
        _ => long_numbers(entry).ok_or_else(flaw)?,
    };
    let (ts, tail) = tail.split_first_chunk::<TS_BYTES>().ok_or_else(flaw)?;
    let rest_len = usize::try_from(rest_and_kind >> 2).map_err(|_| flaw())?;
    let (rest, value) = tail.split_at_checked(rest_len).ok_or_else(flaw)?;
    let kind = match rest_and_kind & 3 {
        KIND_PUT => Kind::Put,
        kind => other_kind(kind, value).ok_or_else(|| unknown_kind(start, kind))?,
    };
    let shared = usize::try_from(shared).map_err(|_| flaw())?;
    let ts = Timestamp::from_raw(u64::from_le_bytes(*ts));
    Ok(RawEntry { shared, rest, ts, kind, value, end })
}

/// Decodes a kind other than a put. Not inlined, because all kinds would then take an indirect
/// jump.
#[inline(never)]
fn other_kind(kind: u64, value: &[u8]) -> Option<Kind> {
    match kind {
        KIND_TOMBSTONE if value.is_empty() => Some(Kind::Tombstone),
        KIND_APART => Some(Kind::Apart),
        _ => None,
    }
}

/// Returns the two numbers at the start of an entry, and what follows them.
fn long_numbers(entry: &[u8]) -> Option<(u64, u64, &[u8])> {
    let mut reader = Reader::new(entry);
    Some((reader.varint().ok()?, reader.varint().ok()?, reader.rest()))
}

#[cold]
fn does_not_fit(at: usize) -> Flaw {
    Flaw::new(at, "an entry does not fit its block")
}

#[cold]
fn unknown_kind(at: usize, kind: u64) -> Flaw {
    Flaw::new(at, format!("an entry is of the unknown kind {kind}"))
}

/// Compares a key given as two parts with another key.
#[inline]
fn compare(prefix: &[u8], rest: &[u8], key: &[u8]) -> Ordering {
    match key.split_at_checked(prefix.len()) {
        Some((head, tail)) => order::compare(prefix, head).then_with(|| order::compare(rest, tail)),
        // The key is shorter than the prefix alone, so the two cannot be equal.
        None => prefix.cmp(key),
    }
}

/// Returns whether the two parts make up a key. Compares `rest` first, because it lies in the
/// entry.
#[inline]
fn is_equal(prefix: &[u8], rest: &[u8], key: &[u8]) -> bool {
    key.split_at_checked(prefix.len()).is_some_and(|(head, tail)| {
        order::compare(rest, tail).is_eq() && order::compare(prefix, head).is_eq()
    })
}

fn rise(offsets: impl Iterator<Item = u32>, end: u32) -> bool {
    let mut next_min = 0;
    for (number, offset) in offsets.enumerate() {
        if offset < next_min || offset >= end || (number == 0 && offset != 0) {
            return false;
        }
        next_min = offset + 1;
    }
    true
}

/// Returns the first index at or after `from` with this tag.
#[inline]
fn next_equal(tags: &[u8], from: usize, tag: u8) -> Option<usize> {
    const LOW: u64 = 0x0101_0101_0101_0101;
    const HIGH: u64 = 0x8080_8080_8080_8080;
    let rest = tags.get(from..)?;
    let (words, tail) = rest.as_chunks::<8>();
    for (at, word) in words.iter().enumerate() {
        // A byte of the difference is zero where the tags are equal; this finds the lowest such
        // byte without false positives ("Bit Twiddling Hacks").
        let difference = u64::from_le_bytes(*word) ^ (LOW * u64::from(tag));
        let zeros = difference.wrapping_sub(LOW) & !difference & HIGH;
        if zeros != 0 {
            return Some(from + 8 * at + zeros.trailing_zeros() as usize / 8);
        }
    }
    let in_tail = tail.iter().position(|&other| other == tag)?;
    Some(from + 8 * words.len() + in_tail)
}

/// Converts a data block of format 1 to the present form.
fn from_format_1(contents: Bytes) -> Decoded<DataBlock> {
    let mut cursor = BlockCursor::new(Block::new(contents)?);
    let mut builder = DataBlockBuilder::new(16, false);
    let mut is_valid = cursor.seek_first()?;
    while is_valid {
        builder.add(cursor.position(), 0, cursor.value().into());
        is_valid = cursor.next()?;
    }
    let mut out = Vec::with_capacity(builder.len());
    builder.finish(&mut out);
    DataBlock::new(Bytes::from_owner(out))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_of_the_same_tag_and_end_is_another_one() {
        let hash = 0x4200;
        let mut builder = DataBlockBuilder::new(16, true);
        for key in ["prefix of both/1", "prefix of both/2"] {
            let position = Position::new(key.as_bytes(), Timestamp::from_raw(5));
            builder.add(position, hash, Stored::Put(b"v"));
        }
        let mut contents = Vec::new();
        builder.finish(&mut contents);
        let block = DataBlock::new(contents.into()).unwrap();
        let check = |key: &str, is_there: bool| {
            let found = block.find(key.as_bytes(), hash, Timestamp::MAX).unwrap();
            assert_eq!(found.is_some(), is_there, "{key}");
        };
        check("prefix of both/1", true);
        check("prefix of both/2", true);
        check("Prefix of both/2", false);
        check("prefix of both/3", false);
        check("2", false);
    }
}
