//! Reads a table in order: a cursor that moves both ways, and scans of a range on top of it.

use std::ops::ControlFlow;
use std::sync::Arc;

use base::{KeyRange, Timestamp};
use bytes::Bytes;

use super::block::{Decoded, Handle, unseal};
use super::block_cache::Fill;
use super::data::{DataBlock, DataCursor, STEPS_MAX, Seen, Sight};
use super::position::Position;
use super::reader::{Inner, Table, at};
use super::separators::Metadata;
use crate::{Error, Result, Stored};

/// Bytes per read of a scan. One system call then costs less than checking the bytes, and a disk
/// that seeks spends most of its time reading.
pub(crate) const READ_AHEAD_BYTES: usize = 1 << 20;

/// Bytes of a cursor's second read in the same direction; each further one doubles, up to
/// [`READ_AHEAD_BYTES`].
const READ_AHEAD_BYTES_FIRST: usize = 16 << 10;

/// Number of blocks after a seek that a cursor puts into the block cache, because the range of a
/// short scan is likely to be read again. Later blocks belong to a long scan, and would only evict
/// others. A scan in batches seeks again for each batch, and a batch reads fewer blocks than this:
/// with a smaller number, the blocks at the ends of batches would never be cached, and each pass
/// over data that fits into the cache would read them from disk again.
const FILL_BLOCKS: u32 = 24;

/// An entry of a table, borrowed from the cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry<'a> {
    /// The user key.
    pub key: &'a [u8],
    /// The commit timestamp.
    pub ts: Timestamp,
    /// The value, its handle, or a tombstone.
    pub value: Stored<'a>,
}

/// The direction of a movement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Forward,
    Reverse,
}

/// How much a cursor reads ahead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadAhead {
    /// Nothing at first, then more with each read in the same direction.
    Adaptive,
    /// This many bytes each time, because most of the table will be read once. After a seek to a
    /// key the reads grow to that length, because the range may be short.
    Full(usize),
}

impl ReadAhead {
    /// Returns the length of the first read at an end of the table, and of the longest one.
    fn bytes(self) -> (usize, usize) {
        match self {
            ReadAhead::Adaptive => (0, READ_AHEAD_BYTES),
            ReadAhead::Full(bytes) => (bytes, bytes),
        }
    }
}

/// A position in a table that moves both ways: on an entry, or off the table. After an error it is
/// off the table.
pub struct TableCursor {
    table: Table,
    /// The partition, its index, and the number of the current data block there.
    partition: usize,
    index: Option<Arc<Metadata>>,
    index_number: usize,
    data: DataCursor,
    /// The offset of the data block, for errors.
    data_at: u64,
    window: Window,
    /// Number of further blocks to put into the cache.
    fill_left: u32,
    /// The next blocks, as far as they were found in the cache.
    ahead: Ahead,
}

/// Largest number of blocks that a scan looks up in the cache at once: some hundred small rows.
const BLOCKS_AT_ONCE: usize = 5;

/// The blocks behind the current one, for a cursor that moves forward.
#[derive(Default)]
struct Ahead {
    /// Number of blocks for the next look-up; zero if the cursor does not look ahead.
    at_once: usize,
    /// The number of the first one in the partition.
    first: usize,
    blocks: [Option<DataBlock>; BLOCKS_AT_ONCE - 1],
}

impl Ahead {
    fn slot(&mut self, number: usize) -> Option<&mut Option<DataBlock>> {
        self.blocks.get_mut(number.checked_sub(self.first)?)
    }
}

impl TableCursor {
    pub(crate) fn new(table: Table, read_ahead: ReadAhead) -> TableCursor {
        TableCursor {
            table,
            partition: 0,
            index: None,
            index_number: 0,
            data: DataCursor::new(DataBlock::empty()),
            data_at: 0,
            window: Window::new(read_ahead),
            fill_left: 0,
            ahead: Ahead::default(),
        }
    }

    /// Makes the cursor look up blocks in the cache ahead of their use, at first those of so many
    /// rows. For forward scans.
    pub(crate) fn look_ahead(&mut self, rows: usize) {
        let properties = self.table.properties();
        let per_block = (properties.entries / properties.data_blocks.max(1)).max(1) as usize;
        let further = rows.saturating_sub(1).saturating_add(per_block / 2) / per_block;
        self.ahead.at_once = 1 + further.min(BLOCKS_AT_ONCE - 1);
    }

    /// Returns the current entry; `None` if the cursor is off the table.
    #[inline]
    pub fn entry(&self) -> Option<Entry<'_>> {
        self.data.is_valid().then(|| {
            let position = self.data.position();
            Entry { key: position.key, ts: position.ts(), value: self.data.value() }
        })
    }

    /// Goes to the first entry; returns false if there is none.
    ///
    /// # Errors
    /// [`Error::Damaged`] if a block is damaged, [`Error::Io`] if it cannot be read. The same holds
    /// for all other movements.
    pub fn seek_first(&mut self) -> Result<bool> {
        self.jump();
        self.enter_partition(0, Direction::Forward)
    }

    /// Goes to the last entry; returns false if there is none.
    ///
    /// # Errors
    /// As [`TableCursor::seek_first`].
    pub fn seek_last(&mut self) -> Result<bool> {
        self.jump();
        match self.table.inner.partitions.len().checked_sub(1) {
            Some(last) => self.enter_partition(last, Direction::Reverse),
            None => Ok(self.leave()),
        }
    }

    /// Goes to the first entry that is at or after `key` and, in that key, not newer than `ts`;
    /// returns false if there is none.
    ///
    /// # Errors
    /// As [`TableCursor::seek_first`].
    pub fn seek(&mut self, key: &[u8], ts: Timestamp) -> Result<bool> {
        self.jump();
        if !key.is_empty() {
            self.window.ahead = 0;
        }
        let target = Position::new(key, ts);
        let partition = self.table.inner.top.lower_bound(target);
        if !self.load_index(partition)? {
            return Ok(self.leave());
        }
        let number = self.index.as_ref().map_or(0, |index| index.block_of(target));
        if !self.load_data(number)? {
            return Err(self.damaged(self.index_at(), "the index ends before its separator"));
        }
        let found = self.data.seek(target);
        if self.checked(found)? {
            return Ok(true);
        }
        // The target lies between the last entry of this block and its separator.
        self.next_block()
    }

    /// Goes to the last entry that is before the position (`key`, `ts`): in a smaller key, or in
    /// the same key and newer than `ts`; returns false if there is none.
    ///
    /// # Errors
    /// As [`TableCursor::seek_first`].
    pub fn seek_before(&mut self, key: &[u8], ts: Timestamp) -> Result<bool> {
        if self.seek(key, ts)? { self.prev() } else { self.seek_last() }
    }

    /// Goes to the next entry; returns false, and leaves the table, if there is none.
    ///
    /// # Errors
    /// As [`TableCursor::seek_first`].
    #[expect(clippy::should_implement_trait, reason = "what it moves to is borrowed from it")]
    #[inline]
    pub fn next(&mut self) -> Result<bool> {
        if !self.data.is_valid() {
            return Ok(false);
        }
        match self.data.next() {
            Ok(true) => Ok(true),
            moved => self.checked(moved).and_then(|_| self.next_block()),
        }
    }

    /// Returns the current key. Meaningless if the cursor is off the table.
    #[inline]
    pub(crate) fn key(&self) -> &[u8] {
        self.data.position().key
    }

    /// Goes to the next entry that may be a row at `ts`: the newest of the current key that is not
    /// after `ts`, unless the cursor is on that or before it, or else the newest of the next key.
    /// Returns false, and leaves the table, if there is none.
    ///
    /// # Errors
    /// As [`TableCursor::seek_first`].
    #[inline]
    pub(crate) fn next_row(&mut self, ts: Timestamp) -> Result<bool> {
        let had_row = self.data.position().ts() <= ts;
        let (mut is_valid, mut steps) = (self.next()?, 0);
        while is_valid && self.data.is_same_key() && (had_row || self.data.position().ts() > ts) {
            steps += 1;
            is_valid = if steps < STEPS_MAX {
                self.next()?
            } else {
                steps = 0;
                let key = self.key().to_vec();
                self.seek(&key, if had_row { Timestamp::ZERO } else { ts })?
            };
        }
        Ok(is_valid)
    }

    /// Calls `take` for the rows visible at `ts`, from the current entry on and before `end`, until
    /// it returns `Break` or the table ends; returns which. The current entry must be the newest of
    /// its key or the newest at `ts`. If `ts_override` is set, all entries have that timestamp.
    pub(crate) fn visit(
        &mut self,
        (ts, ts_override): (Timestamp, Option<Timestamp>),
        end: Option<&[u8]>,
        take: &mut impl FnMut(Entry<'_>) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>> {
        let bounds = self.table.properties().bounds.as_ref();
        let end = end.filter(|end| bounds.is_none_or(|bounds| is_at_end(&bounds.last_key, end)));
        let mut sight = Sight { ts, ts_override, is_decided: false, steps: 0 };
        let mut is_valid = self.data.is_valid();
        while is_valid {
            if end.is_some_and(|end| is_at_end(self.data.position().key, end)) {
                return Ok(ControlFlow::Break(()));
            }
            match self.visit_blocks(&mut sight, end, take) {
                Ok(Seen::Crowd) => {}
                Ok(Seen::Stop) => return Ok(ControlFlow::Break(())),
                Ok(Seen::All) => break,
                Err(error) => {
                    self.leave();
                    return Err(error);
                }
            }
            let key = self.data.position().key.to_vec();
            is_valid = self.seek(&key, if sight.is_decided { Timestamp::ZERO } else { ts })?;
            let is_same = is_valid && self.data.position().key == key;
            sight = Sight { is_decided: sight.is_decided && is_same, steps: 0, ..sight };
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Visits the rows of one block after the other.
    fn visit_blocks(
        &mut self,
        sight: &mut Sight,
        end: Option<&[u8]>,
        take: &mut impl FnMut(Entry<'_>) -> ControlFlow<()>,
    ) -> Result<Seen> {
        loop {
            // Most blocks lie entirely within the range: for them, do not compare each key with
            // `end`.
            let separator =
                || self.index.as_ref().map(|index| index.separators.get(self.index_number));
            let end_here =
                end.filter(|end| separator().is_none_or(|last| is_at_end(last.key, end)));
            let next = self.ahead.slot(self.index_number + 1).and_then(|next| next.as_ref());
            let seen = self.data.visit(sight, (end_here, next.map(DataBlock::address)), take);
            let seen = seen.map_err(at(self.table.inner.path(), self.data_at))?;
            if seen != Seen::All || !self.load_next()? {
                return Ok(seen);
            }
            self.data.rewind();
        }
    }

    /// Goes to the previous entry; returns false, and leaves the table, if there is none.
    ///
    /// # Errors
    /// As [`TableCursor::seek_first`].
    pub fn prev(&mut self) -> Result<bool> {
        if !self.data.is_valid() {
            return Ok(false);
        }
        let moved = self.data.prev();
        if self.checked(moved)? {
            return Ok(true);
        }
        if let Some(number) = self.index_number.checked_sub(1) {
            return self.enter_block(number, Direction::Reverse);
        }
        match self.partition.checked_sub(1) {
            Some(partition) => self.enter_partition(partition, Direction::Reverse),
            None => Ok(self.leave()),
        }
    }

    fn next_block(&mut self) -> Result<bool> {
        let number = self.index_number + 1;
        if number < self.index_len() {
            return self.enter_block(number, Direction::Forward);
        }
        self.enter_partition(self.partition + 1, Direction::Forward)
    }

    /// Loads the next data block; returns false if there is none.
    fn load_next(&mut self) -> Result<bool> {
        let number = self.index_number + 1;
        if number < self.index_len() {
            return self.load_data(number);
        }
        Ok(self.load_index(self.partition + 1)? && self.load_data(0)?)
    }

    /// Goes to the first or last entry of a partition.
    fn enter_partition(&mut self, partition: usize, direction: Direction) -> Result<bool> {
        if !self.load_index(partition)? {
            return Ok(self.leave());
        }
        let number = match direction {
            Direction::Forward => 0,
            Direction::Reverse => self.index_len().saturating_sub(1),
        };
        self.enter_block(number, direction)
    }

    /// Goes to the first or last entry of a data block of the partition.
    fn enter_block(&mut self, number: usize, direction: Direction) -> Result<bool> {
        self.load_data(number)?;
        let moved = match direction {
            Direction::Forward => self.data.seek_first(),
            Direction::Reverse => self.data.seek_last(),
        };
        if self.checked(moved)? {
            return Ok(true);
        }
        Err(self.damaged(self.data_at, "a data block is empty"))
    }

    fn index_len(&self) -> usize {
        self.index.as_ref().map_or(0, |index| index.separators.len())
    }

    /// Loads the index of a partition; returns false if there is no such partition.
    fn load_index(&mut self, partition: usize) -> Result<bool> {
        self.leave();
        let inner = &*self.table.inner;
        // Most seeks stay within the partition.
        if self.partition == partition && self.index.is_some() {
            return Ok(true);
        }
        self.index = None;
        self.partition = partition;
        self.ahead.blocks = Default::default();
        let Some(partition) = inner.partitions.get(partition) else {
            return Ok(false);
        };
        // Scans of a large table should not fill the cache with its indexes.
        let fill = if self.fill_left > 0 { Fill::Yes } else { Fill::No };
        self.index = Some(inner.metadata(partition, fill)?);
        Ok(true)
    }

    /// Loads a data block of the partition; returns false if there is no such block.
    fn load_data(&mut self, number: usize) -> Result<bool> {
        self.leave();
        let inner = &*self.table.inner;
        self.index_number = number;
        let handles = self.index.as_ref().and_then(|index| index.handles().get(number..));
        let Some((&handle, next)) = handles.and_then(<[Handle]>::split_first) else {
            return Ok(false);
        };
        self.data_at = handle.offset;
        // Drop the old block, because it refers to the window's buffer, which could not be reused
        // otherwise.
        self.data.reset(DataBlock::empty());
        let known = self.ahead.slot(number).and_then(Option::take);
        let cache = inner.cache().filter(|_| self.window.read_ahead == ReadAhead::Adaptive);
        let cached = match (known, cache) {
            (Some(block), _) => Ok(block),
            (None, Some((cache, table))) if self.fill_left > 0 || !self.window.has(handle) => {
                let Ahead { at_once, first, blocks } = &mut self.ahead;
                (*first, *blocks) = (number + 1, Default::default());
                let found = &mut blocks[..at_once.saturating_sub(1)];
                cache.data_and_next(table, handle, next, found)
            }
            (None, _) => Err(Fill::No),
        };
        let block = match cached {
            Ok(block) => {
                block.prefetch_keys();
                block
            }
            Err(fill) => {
                // One read for all blocks that would have been looked up.
                let mut wanted = next.iter().take(self.ahead.at_once.saturating_sub(1));
                let end = wanted.next_back().unwrap_or(&handle).end();
                self.window.expect((end.saturating_sub(handle.offset)) as usize);
                let contents = self.window.block(inner, handle)?;
                let fill = if self.fill_left > 0 { fill } else { Fill::No };
                inner.decode_data_block(handle, contents, fill)?
            }
        };
        self.fill_left = self.fill_left.saturating_sub(1);
        if self.fill_left < FILL_BLOCKS - 1 {
            self.ahead.at_once = (2 * self.ahead.at_once).min(BLOCKS_AT_ONCE);
        }
        self.data.reset(block);
        Ok(true)
    }

    /// Resets read-ahead after a jump.
    fn jump(&mut self) {
        self.window.ahead = self.window.read_ahead.bytes().0;
        self.fill_left = match self.window.read_ahead {
            ReadAhead::Adaptive => FILL_BLOCKS,
            ReadAhead::Full(_) => 0,
        };
    }

    /// Leaves the table; returns false, as a movement without an entry does.
    fn leave(&mut self) -> bool {
        self.data.leave();
        false
    }

    fn checked(&self, moved: Decoded<bool>) -> Result<bool> {
        moved.map_err(at(self.table.inner.path(), self.data_at))
    }

    fn index_at(&self) -> u64 {
        self.table.inner.partitions.get(self.partition).map_or(0, |p| p.handle.index.offset)
    }

    fn damaged(&self, offset: u64, what: &str) -> Error {
        Error::damaged(self.table.inner.path(), offset, what)
    }
}

/// Returns true if a key is the end of a range, or behind it.
#[inline]
fn is_at_end(key: &[u8], end: &[u8]) -> bool {
    base::order::compare(key, end).is_ge()
}

/// The entries of a range of keys, in order.
///
/// ```text
/// let mut scan = table.scan(..);
/// while let Some(entry) = scan.next()? { … }
/// ```
pub struct Scan {
    cursor: TableCursor,
    range: KeyRange,
    direction: Direction,
    state: ScanState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ScanState {
    New,
    Running,
    Done,
}

impl Scan {
    pub(crate) fn new(table: Table, range: KeyRange, direction: Direction) -> Scan {
        // A scan of the whole table reads ahead at full length from the start.
        let read_ahead = if range == KeyRange::all() {
            ReadAhead::Full(READ_AHEAD_BYTES)
        } else {
            ReadAhead::Adaptive
        };
        Scan {
            cursor: TableCursor::new(table, read_ahead),
            range,
            direction,
            state: ScanState::New,
        }
    }

    /// Returns the next entry; `None` after the last one, also if called again.
    ///
    /// # Errors
    /// [`Error::Damaged`] if a block is damaged, [`Error::Io`] if it cannot be read. The scan then
    /// ends.
    #[expect(clippy::should_implement_trait, reason = "an entry is borrowed from the scan")]
    pub fn next(&mut self) -> Result<Option<Entry<'_>>> {
        let state = std::mem::replace(&mut self.state, ScanState::Done);
        let cursor = &mut self.cursor;
        let start = &self.range.start;
        let moved = match (state, self.direction, &self.range.end) {
            (ScanState::Done, ..) => false,
            (ScanState::Running, Direction::Forward, _) => cursor.next()?,
            (ScanState::Running, Direction::Reverse, _) => cursor.prev()?,
            (ScanState::New, Direction::Forward, _) => cursor.seek(start, Timestamp::MAX)?,
            (ScanState::New, Direction::Reverse, None) => cursor.seek_last()?,
            (ScanState::New, Direction::Reverse, Some(end)) => {
                cursor.seek_before(end, Timestamp::MAX)?
            }
        };
        if !moved {
            return Ok(None);
        }
        let entry = self.cursor.entry().filter(|entry| match self.direction {
            Direction::Forward => self.range.end.as_ref().is_none_or(|end| entry.key < &end[..]),
            Direction::Reverse => entry.key >= &self.range.start[..],
        });
        if entry.is_some() {
            self.state = ScanState::Running;
        }
        Ok(entry)
    }
}

/// The part of the file that was read last. Blocks are slices of it, without a copy.
pub(crate) struct Window {
    read_ahead: ReadAhead,
    bytes: Bytes,
    start: u64,
    /// Length of the next read; 0 for just the block.
    ahead: usize,
}

impl Window {
    pub(crate) fn new(read_ahead: ReadAhead) -> Window {
        Window { read_ahead, bytes: Bytes::new(), start: 0, ahead: read_ahead.bytes().0 }
    }

    /// Returns the checked contents of a block; reads it, and following bytes as configured.
    pub(crate) fn block(&mut self, inner: &Inner, handle: Handle) -> Result<Bytes> {
        if !self.has(handle) {
            self.fill(inner, handle)?;
        }
        let missing =
            || Error::damaged(inner.path(), handle.offset, "a block lies outside the file");
        let stored = self.slice(handle).ok_or_else(missing)?;
        unseal(stored, handle.offset).map_err(at(inner.path(), handle.offset))
    }

    /// Announces that so many bytes from the next block on are likely to be read.
    fn expect(&mut self, bytes: usize) {
        self.ahead = self.ahead.max(bytes.min(READ_AHEAD_BYTES));
    }

    fn has(&self, handle: Handle) -> bool {
        self.start <= handle.offset && handle.end() <= self.start + self.bytes.len() as u64
    }

    fn slice(&self, handle: Handle) -> Option<Bytes> {
        let start = usize::try_from(handle.offset.checked_sub(self.start)?).ok()?;
        let end = start.checked_add(handle.stored_len())?;
        (end <= self.bytes.len()).then(|| self.bytes.slice(start..end))
    }

    fn fill(&mut self, inner: &Inner, handle: Handle) -> Result<()> {
        let (_, longest) = self.read_ahead.bytes();
        let ahead = self.ahead.min(longest);
        self.ahead = ahead.saturating_mul(2).max(READ_AHEAD_BYTES_FIRST);
        let len = handle.stored_len().max(ahead) as u64;
        // After a step backwards, read the bytes before the old window.
        let is_backwards = handle.offset < self.start;
        let data_end = inner.footer.top_index.offset;
        let (start, end) = if is_backwards {
            (handle.end().saturating_sub(len), handle.end())
        } else {
            (handle.offset, handle.offset.saturating_add(len).min(data_end))
        };
        let len = end.saturating_sub(start) as usize;
        self.bytes = inner.read_over(std::mem::take(&mut self.bytes), start, len)?;
        // Let the system load the next part while this one is processed.
        let goes_on = len >= longest / 4;
        if !is_backwards && goes_on && end < data_end {
            inner.will_read(end, (len as u64).min(data_end - end));
        }
        self.start = start;
        Ok(())
    }
}
