//! A cursor over the entries of a data block, and the loop in which a scan spends its time.

use std::ops::{ControlFlow, Range};

use base::Timestamp;
use base::order::compare;

use super::{DataBlock, Kind, RawEntry, entry_between};
use crate::Stored;
use crate::memtable::prefetch;
use crate::table::Entry;
use crate::table::block::Decoded;
use crate::table::position::Position;
use crate::values::ValueHandle;

/// Number of versions of a key that are skipped one by one before a seek, which costs as much as
/// some dozens of steps.
pub(crate) const STEPS_MAX: usize = 16;

/// Cache lines of the next block that are prefetched with each row. The processor continues longer
/// rows by itself.
const ROW_LINES: usize = 3;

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
        let DataCursor { block, key: buffer, .. } = self;
        // In variables of their own, because the compiler would load them again after each `take`.
        let (contents, entries_end) = (&block.contents[..], block.entries_end as usize);
        let (narrow, _) = block.offsets();
        let (mut number, count, mut seen) = (self.number, block.count(), *sight);
        let ahead = next_block.unwrap_or(block.address());
        let mut start = block.offset(number);
        // The last key, if it shares nothing and so was not copied to the buffer.
        let mut whole = None;
        // How many of the first bytes of the buffer are those of the base, for entries before the
        // next base.
        let (mut intact, mut next_base) = (0, 0);
        let ended = loop {
            let next = match narrow.get(number + 1) {
                Some(next) => usize::from(u16::from_le_bytes(*next)),
                None if number + 1 == count => entries_end,
                None if number < count => block.offset(number + 1),
                None => break Seen::All,
            };
            // The next block is prefetched as fast as this one is read: all of it would stall.
            for line in 0..ROW_LINES {
                prefetch(std::ptr::without_provenance::<u8>(ahead + start + 64 * line));
            }
            let entry = entry_between(contents, start, next)?;
            let (key, is_same) = if entry.shared == 0 {
                intact = 0;
                let last = whole.replace(entry.rest).unwrap_or_else(|| buffer.get());
                (entry.rest, is_same(last, entry.rest))
            } else {
                // Within an interval, the shared prefix only shrinks.
                let is_same = if entry.shared <= intact && number < next_base {
                    buffer.set_rest(&entry, contents)
                } else {
                    next_base = block.base_of(number) + usize::from(block.interval);
                    buffer.set_after(whole.take(), block.with_prefix(number)?.0, entry.rest)
                };
                intact = entry.shared;
                (buffer.get(), is_same)
            };
            let ts = seen.ts_override.unwrap_or(entry.ts);
            let is_taken = if is_same {
                seen.steps += 1;
                !seen.is_decided && (ts <= seen.ts || seen.steps <= 1)
            } else if end.is_some_and(|end| compare(key, end).is_ge()) {
                break Seen::Stop;
            } else {
                seen.steps = 0;
                true
            };
            if is_taken {
                seen.is_decided = ts <= seen.ts;
                // A call of its own for plain values spares them the checks for other kinds.
                let flow = match entry.kind {
                    Kind::Put => take(Entry { key, ts, value: Stored::Put(entry.value) }),
                    _ => block.take_other(key, ts, (entry.kind, entry.value_range()), take)?,
                };
                if flow.is_break() {
                    break Seen::Stop;
                }
            } else if seen.steps >= STEPS_MAX {
                break Seen::Crowd;
            }
            (number, start) = (number + 1, next);
        };
        if let Some(whole) = whole {
            buffer.set(&[], whole);
        }
        (self.number, *sight) = (number, seen);
        Ok(ended)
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
        self.value = entry.value_range();
        if entry.kind == Kind::Apart {
            self.handle = Some(self.block.handle_at(self.value.start, self.value.end)?);
        }
        Ok(())
    }
}

impl DataBlock {
    /// Calls `take` with a tombstone, or with the handle of a value.
    #[inline(never)]
    fn take_other(
        &self,
        key: &[u8],
        ts: Timestamp,
        (kind, handle): (Kind, Range<usize>),
        take: &mut impl FnMut(Entry<'_>) -> ControlFlow<()>,
    ) -> Decoded<ControlFlow<()>> {
        let value = match kind {
            Kind::Apart => Stored::Apart(self.handle_at(handle.start, handle.end)?),
            _ => Stored::Tombstone,
        };
        Ok(take(Entry { key, ts, value }))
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
        let (RawEntry { shared, rest, .. }, value_start) = (*entry, entry.value_range().start);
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

    /// As [`Key::set`], but compares with `last` if that was the key before.
    #[inline(never)]
    fn set_after(&mut self, last: Option<&[u8]>, prefix: &[u8], rest: &[u8]) -> bool {
        let was = self.set(prefix, rest);
        last.map_or(was, |last| is_same(last, self.get()))
    }

    fn copy(&mut self, at: usize, part: &[u8]) {
        let end = at + part.len();
        if self.bytes.len() < end + SHORT_BYTES {
            self.bytes.resize(end + 2 * SHORT_BYTES, 0);
        }
        self.bytes.get_mut(at..end).expect("there is room").copy_from_slice(part);
    }
}
