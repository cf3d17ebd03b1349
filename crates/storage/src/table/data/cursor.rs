//! A cursor over the entries of a data block, and the loop in which a scan spends its time.

use std::ops::{ControlFlow, Range};

use base::Timestamp;
use base::order::compare;

use super::{DataBlock, Kind, PREFETCH_MAX, RawEntry};
use crate::Stored;
use crate::memtable::prefetch;
use crate::table::Entry;
use crate::table::block::Decoded;
use crate::table::position::Position;
use crate::values::ValueHandle;

/// Number of versions of a key that are skipped one by one before a seek, which costs as much as
/// some dozens of steps.
pub(crate) const STEPS_MAX: usize = 16;

/// The read timestamp of a visit, and its state within the current key.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sight {
    /// The newest visible timestamp.
    pub(crate) ts: Timestamp,
    /// The timestamp of all entries, if it is not in the entries themselves.
    pub(crate) ts_override: Option<Timestamp>,
    /// Whether the newest visible version of the key was found.
    pub(crate) is_decided: bool,
    /// Number of further versions of it that were read since the last seek.
    pub(crate) steps: usize,
}

/// The reason why a visit ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Seen {
    /// It reached the end of the block.
    All,
    /// The key has so many versions that a seek past them is faster.
    Crowd,
    /// It reached the end of the range, or `take` returned `Break`.
    Stop,
}

/// A cursor over the entries of a data block: on an entry, or off the block.
#[derive(Debug)]
pub(crate) struct DataCursor {
    block: DataBlock,
    /// The number of the entry; off the block, the number of entries.
    number: usize,
    /// The user key, and how many of its first bytes equal those of its base.
    key: Key,
    intact: usize,
    /// The numbers of the entries with the same base; empty off the block.
    interval: Range<usize>,
    /// Whether the entry before, where the cursor was, has the same key.
    is_same_key: bool,
    ts: Timestamp,
    kind: Kind,
    value: Range<usize>,
    /// The handle of the value, if it lies in a value file.
    handle: Option<ValueHandle>,
}

impl DataCursor {
    /// Returns a cursor that is off the block.
    pub(crate) fn new(block: DataBlock) -> DataCursor {
        DataCursor {
            number: block.count(),
            block,
            key: Key::default(),
            intact: 0,
            interval: 0..0,
            is_same_key: false,
            ts: Timestamp::ZERO,
            kind: Kind::Tombstone,
            value: 0..0,
            handle: None,
        }
    }

    /// Changes to another block, off its entries, and keeps the allocations.
    pub(crate) fn reset(&mut self, block: DataBlock) {
        self.block = block;
        self.leave();
    }

    pub(crate) fn block(&self) -> &DataBlock {
        &self.block
    }

    #[inline]
    pub(crate) fn is_valid(&self) -> bool {
        self.number < self.block.count()
    }

    /// Returns the number of the current entry.
    pub(crate) fn number(&self) -> usize {
        self.number
    }

    /// Returns the offset of the current entry in the block.
    pub(crate) fn offset(&self) -> usize {
        self.block.offset(self.number)
    }

    /// Returns the current position. Meaningless if the cursor is off the block.
    #[inline]
    pub(crate) fn position(&self) -> Position<'_> {
        Position::new(self.key.get(), self.ts)
    }

    /// Returns true if the cursor came from an entry with the same key. Meaningless if it is off
    /// the block.
    #[inline]
    pub(crate) fn is_same_key(&self) -> bool {
        self.is_same_key
    }

    /// Returns the current value. Meaningless if the cursor is off the block.
    #[inline]
    pub(crate) fn value(&self) -> Stored<'_> {
        match (self.kind, self.block.contents.get(self.value.clone()), self.handle) {
            (Kind::Put, Some(bytes), _) => Stored::Put(bytes),
            (Kind::Apart, _, Some(handle)) => Stored::Apart(handle),
            _ => Stored::Tombstone,
        }
    }

    /// Goes to the first entry; returns false if there is none.
    pub(crate) fn seek_first(&mut self) -> Decoded<bool> {
        self.go_to(0)
    }

    /// Goes to the last entry; returns false if there is none.
    pub(crate) fn seek_last(&mut self) -> Decoded<bool> {
        match self.block.count().checked_sub(1) {
            Some(last) => self.go_to(last),
            None => Ok(false),
        }
    }

    /// Goes to the first entry at or after a position; returns false if there is none.
    pub(crate) fn seek(&mut self, target: Position<'_>) -> Decoded<bool> {
        match self.block.lower_bound(target, 0) {
            Ok(number) => self.go_to(number),
            Err(flaw) => {
                self.leave();
                Err(flaw)
            }
        }
    }

    /// Goes to the next entry; returns false, and leaves the block, if there is none.
    #[inline(always)]
    pub(crate) fn next(&mut self) -> Decoded<bool> {
        self.go_to(self.number + 1)
    }

    /// Goes to the previous entry; returns false, and leaves the block, if there is none.
    #[inline]
    pub(crate) fn prev(&mut self) -> Decoded<bool> {
        match self.number.checked_sub(1) {
            Some(number) => self.go_to(number),
            None => {
                self.leave();
                Ok(false)
            }
        }
    }

    /// Goes to the first entry without decoding it, for a following [`DataCursor::visit`]. The key
    /// stays that of the entry before.
    pub(crate) fn rewind(&mut self) {
        self.leave();
        self.number = 0;
    }

    /// Calls `take` for the keys from the current entry on, as [`RunCursor::visit`] does, and moves
    /// to the entry where that ended. A loop of its own, because it keeps state that single steps
    /// would compute again. `next_block` is an address to prefetch from.
    ///
    /// [`RunCursor::visit`]: crate::iterator::RunCursor::visit
    #[inline]
    pub(crate) fn visit(
        &mut self,
        sight: &mut Sight,
        (end, next_block): (Option<&[u8]>, Option<usize>),
        take: &mut impl FnMut(Entry<'_>) -> ControlFlow<()>,
    ) -> Decoded<Seen> {
        let DataCursor { block, key, number, .. } = self;
        let mut start = block.offset(*number);
        let mut next_base = number.next_multiple_of(usize::from(block.interval));
        // How many of the first bytes of `key` equal those of the base.
        let mut intact = 0;
        // The next block is prefetched as fast as this one is read: all of it at once would stall.
        let mut fetched = 0;
        while *number < block.count() {
            let next = block.offset(*number + 1);
            while let Some(address) = next_block
                && fetched < next.min(64 * PREFETCH_MAX)
            {
                prefetch(std::ptr::without_provenance::<u8>(address + fetched));
                fetched += 64;
            }
            let entry = block.entry_between(start, next)?;
            let is_base = *number == next_base;
            if is_base {
                (intact, next_base) = (0, next_base + usize::from(block.interval));
            }
            // After the first decoded entry, the shared prefix only shrinks.
            let is_same = match entry.shared <= intact {
                true => key.set_rest(&entry, &block.contents),
                false => key.set(block.with_prefix(*number)?.0, entry.rest),
            };
            intact = if is_base { key.len } else { entry.shared };
            let key = if entry.shared == 0 { entry.rest } else { key.get() };
            if is_same {
                sight.steps += 1;
            } else {
                (sight.is_decided, sight.steps) = (false, 0);
                if end.is_some_and(|end| compare(key, end).is_ge()) {
                    return Ok(Seen::Stop);
                }
            }
            let ts = sight.ts_override.unwrap_or(entry.ts);
            if !sight.is_decided && (ts <= sight.ts || sight.steps <= 1) {
                sight.is_decided = ts <= sight.ts;
                let (start, end) = (entry.value_start, entry.value_end);
                let value = match entry.kind {
                    Kind::Put => Stored::Put(block.contents.get(start..end).unwrap_or_default()),
                    Kind::Apart => Stored::Apart(block.handle_at(start, end)?),
                    Kind::Tombstone => Stored::Tombstone,
                };
                if take(Entry { key, ts, value }).is_break() {
                    return Ok(Seen::Stop);
                }
            } else if sight.steps >= STEPS_MAX {
                return Ok(Seen::Crowd);
            }
            (*number, start) = (*number + 1, next);
        }
        Ok(Seen::All)
    }

    /// Leaves the block.
    pub(crate) fn leave(&mut self) {
        self.number = self.block.count();
        self.interval = 0..0;
    }

    #[inline(always)]
    fn go_to(&mut self, number: usize) -> Decoded<bool> {
        if number >= self.block.count() {
            self.leave();
            return Ok(false);
        }
        let moved = self.decode(number);
        if moved.is_err() {
            self.leave();
        }
        moved.map(|()| true)
    }

    #[inline(always)]
    fn decode(&mut self, number: usize) -> Decoded<()> {
        let entry = self.block.entry(number)?;
        if !self.interval.contains(&number) {
            let base = self.block.base_of(number);
            self.block.base_key(base)?;
            (self.interval, self.intact) = (base..base + usize::from(self.block.interval), 0);
        }
        // Going forward within an interval, the shared prefix only shrinks, and the current key
        // already begins with it.
        self.is_same_key = match entry.shared <= self.intact {
            true => self.key.set_rest(&entry, &self.block.contents),
            false => self.key.set(self.block.with_prefix(number)?.0, entry.rest),
        };
        self.intact = if number == self.interval.start { self.key.len } else { entry.shared };
        self.number = number;
        self.ts = entry.ts;
        self.kind = entry.kind;
        self.value = entry.value_start..entry.value_end;
        if entry.kind == Kind::Apart {
            self.handle = Some(self.block.handle_at(entry.value_start, entry.value_end)?);
        }
        Ok(())
    }
}

/// Returns true if two keys are equal. Compares the last bytes first, in which adjacent keys mostly
/// differ.
#[inline(always)]
fn is_same(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len() && a.last_chunk::<8>() == b.last_chunk() && compare(a, b).is_eq()
}

/// A key that is changed from entry to entry.
#[derive(Debug, Default)]
struct Key {
    /// Has room for a short copy behind the key.
    bytes: Vec<u8>,
    len: usize,
}

/// Bytes that are copied for any shorter part of a key, because a copy of a fixed length is no
/// call.
const SHORT_BYTES: usize = 32;

impl Key {
    #[inline(always)]
    fn get(&self) -> &[u8] {
        self.bytes.get(..self.len).unwrap_or_default()
    }

    /// Becomes the key of an entry, whose shared bytes it has already. Returns true if it was.
    #[inline(always)]
    fn set_rest(&mut self, entry: &RawEntry<'_>, contents: &[u8]) -> bool {
        let RawEntry { shared, rest, value_start, .. } = *entry;
        if is_same(self.get().get(shared..).unwrap_or_default(), rest) {
            return true;
        }
        let from = contents.get(value_start - rest.len()..).and_then(<[u8]>::first_chunk);
        let to = self.bytes.get_mut(shared..).and_then(<[u8]>::first_chunk_mut::<SHORT_BYTES>);
        match (from, to) {
            (Some(from), Some(to)) if rest.len() <= SHORT_BYTES => *to = *from,
            _ => self.copy(shared, rest),
        }
        self.len = shared + rest.len();
        false
    }

    /// Becomes a key that is given in two parts. Returns true if it was.
    fn set(&mut self, prefix: &[u8], rest: &[u8]) -> bool {
        let was = super::is_equal(prefix, rest, self.get());
        self.copy(prefix.len(), rest);
        self.copy(0, prefix);
        self.len = prefix.len() + rest.len();
        was
    }

    fn copy(&mut self, at: usize, part: &[u8]) {
        let end = at + part.len();
        if self.bytes.len() < end + SHORT_BYTES {
            self.bytes.resize(end + 2 * SHORT_BYTES, 0);
        }
        self.bytes.get_mut(at..end).expect("there is room").copy_from_slice(part);
    }
}
