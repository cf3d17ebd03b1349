//! Scans: the rows of a range, with the transaction's buffered writes merged over the stored rows.
//!
//! ```text
//!   stored, at read_ts     a1      c1  d1      f1
//!   buffered writes            b9      d✗  e9          (✗ deletes)
//!   the scan               a1  b9  c1      e9  f1
//! ```
//!
//! Rows are owned: they outlive the scan, as they would over a network. They are copied in batches
//! into one buffer that its rows share, so a row costs a copy of its bytes and two counters, and no
//! allocation. The batches grow, so that a scan that stops early has copied little too much. Only
//! returned rows count as read.
//!
//! Callers that need not own the rows use [`Scan::visit`], which passes them by reference.

use std::cell::RefCell;
use std::fmt;
use std::ops::ControlFlow;

use base::range::successor;
use base::{KeyRange, text};
use bytes::Bytes;
use storage::memtable::Direction;
use storage::{ReadPin, Rows, Visit};
use types::Emptied;

use crate::ReadSet;
use crate::Result;
use crate::WriteSet;

/// Rows in the first batch: most scans that stop early take a few.
const BATCH_ROWS_MIN: usize = 16;
/// Rows in later batches, at most: beyond this the shared buffer costs nothing any more.
const BATCH_ROWS_MAX: usize = 512;
/// Bytes after which a batch is closed: rows that are kept hold their whole batch in memory.
const BATCH_BYTES: usize = 64 << 10;
/// Bytes for the batches of all scans that are merged, and for the last value of each batch.
const MERGED_BATCH_BYTES: usize = 2 << 20;
const MERGED_VALUE_BYTES: usize = 8 << 20;
/// Maximum number of rows passed by reference from one view: versions that were flushed, compacted
/// or deleted meanwhile are kept until the next view is taken, which costs a seek.
const LENT_ROWS_MAX: usize = 16 << 10;

/// One row of a scan. Owned: it keeps the bytes of its batch alive.
#[derive(Clone)]
pub struct Row {
    /// The key, then the value: one reference count instead of two.
    bytes: Bytes,
    key_len: usize,
}

impl Row {
    /// Returns the key.
    pub fn key(&self) -> &[u8] {
        &self.bytes[..self.key_len]
    }

    /// Returns the value.
    pub fn value(&self) -> &[u8] {
        &self.bytes[self.key_len..]
    }

    /// Returns the key and the value, each as shared bytes.
    pub fn into_parts(mut self) -> (Bytes, Bytes) {
        let value = self.bytes.split_off(self.key_len);
        (self.bytes, value)
    }
}

impl PartialEq for Row {
    fn eq(&self, other: &Row) -> bool {
        (self.key(), self.value()) == (other.key(), other.value())
    }
}

impl Eq for Row {}

impl fmt::Debug for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} = {}", text::escape(self.key()), text::escape(self.value()))
    }
}

/// What a scan reads from.
pub(crate) struct Source<'t> {
    pin: &'t ReadPin,
    writes: Option<&'t WriteSet>,
    /// The ranges that those have emptied, until the first batch is read.
    emptied: Option<&'t RefCell<Emptied>>,
    /// The read set to add to, if reads are tracked.
    reads: Option<&'t RefCell<ReadSet>>,
}

impl<'t> Source<'t> {
    pub(crate) fn of(pin: &'t ReadPin) -> Source<'t> {
        Source { pin, writes: None, emptied: None, reads: None }
    }

    pub(crate) fn with_writes(
        self,
        writes: &'t WriteSet,
        emptied: &'t RefCell<Emptied>,
    ) -> Source<'t> {
        let (writes, emptied) = (!writes.is_empty()).then_some((writes, emptied)).unzip();
        Source { writes, emptied, ..self }
    }

    pub(crate) fn recording(self, reads: Option<&'t RefCell<ReadSet>>) -> Source<'t> {
        Source { reads, ..self }
    }
}

/// The rows of a range in order.
pub struct Scan<'t> {
    source: Source<'t>,
    range: KeyRange,
    /// The part that is searched, if the range begins with emptied keys.
    rest: Option<Box<KeyRange>>,
    direction: Direction,
    rows: Rows<'t>,
    /// The last buffered key that was merged.
    passed: Option<Bytes>,
    /// The rows of the batch, one after the other.
    batch: Bytes,
    /// Where each row's key and value end in the batch.
    ends: Vec<(usize, usize)>,
    /// How many rows of the batch were returned.
    taken: usize,
    /// How many rows the next batch gets.
    batch_rows: usize,
    limits: Limits,
    /// True if the last row of the batch lacks its value.
    lacks_value: bool,
    /// Length of the prefix that is removed from each returned key.
    hidden_prefix: usize,
    /// The last key returned from an earlier batch, without the hidden prefix.
    returned_before: Option<Vec<u8>>,
    exhausted: bool,
    /// True once a call has returned the end of the range. Reading ahead to it does not count.
    has_returned_end: bool,
    has_failed: bool,
}

/// The size of a batch, in bytes.
#[derive(Clone, Copy)]
struct Limits {
    batch: usize,
    /// A longer value is left out, and ends the batch.
    value: usize,
    /// False for a scan of keys: values that were left out are not read later either.
    needs_values: bool,
}

/// Rows that are being collected in one buffer.
struct Batch {
    limits: Limits,
    lacks_value: bool,
    bytes: Vec<u8>,
    ends: Vec<(usize, usize)>,
    rows_max: usize,
    hidden_prefix: usize,
}

impl Batch {
    /// Returns a batch without rows that reuses the memory of an earlier one.
    fn new(
        bytes: Vec<u8>,
        mut ends: Vec<(usize, usize)>,
        rows_max: usize,
        hidden_prefix: usize,
        limits: Limits,
    ) -> Batch {
        ends.clear();
        Batch { limits, lacks_value: false, bytes, ends, rows_max, hidden_prefix }
    }

    fn push(&mut self, key: &[u8], value: &[u8]) {
        let is_unread = self.limits.needs_values && Rows::is_left_out(value);
        self.lacks_value = is_unread || value.len() > self.limits.value;
        let value = if self.lacks_value { &[] } else { value };
        if self.ends.is_empty() {
            // Rows of one table tend to have the same size.
            let expected = (key.len() + value.len() + 8) * self.rows_max;
            self.bytes.reserve(expected.min(2 * self.limits.batch));
        }
        self.bytes.extend_from_slice(key.get(self.hidden_prefix..).unwrap_or_default());
        let key_end = self.bytes.len();
        self.bytes.extend_from_slice(value);
        self.ends.push((key_end, self.bytes.len()));
    }

    fn is_full(&self) -> bool {
        self.ends.len() >= self.rows_max
            || self.bytes.len() >= self.limits.batch
            || self.lacks_value
    }
}

impl<'t> Scan<'t> {
    pub(crate) fn new(source: Source<'t>, range: KeyRange, direction: Direction) -> Scan<'t> {
        // A range that ends before it starts is empty; the engine need not handle such ranges.
        let end = if range.is_empty() { Some(range.start.clone()) } else { range.end };
        let range = KeyRange { start: range.start, end };
        let ts = source.pin.ts();
        let rest = source.emptied.and_then(|it| it.borrow().rest_of(&range, direction, ts));
        let rows = source.pin.rows(rest.as_ref().unwrap_or(&range).clone(), direction);
        Scan {
            source,
            range,
            rest: rest.map(Box::new),
            direction,
            rows,
            passed: None,
            batch: Bytes::new(),
            ends: Vec::new(),
            taken: 0,
            batch_rows: BATCH_ROWS_MIN,
            limits: Limits { batch: BATCH_BYTES, value: usize::MAX, needs_values: true },
            lacks_value: false,
            hidden_prefix: 0,
            returned_before: None,
            exhausted: false,
            has_returned_end: false,
            has_failed: false,
        }
    }

    /// Removes the first bytes of each returned key: the keyspace's prefix. All keys of the range
    /// have to share it, or the read set gets a wrong range.
    pub fn hiding_prefix(mut self, bytes: usize) -> Scan<'t> {
        self.hidden_prefix = bytes;
        self
    }

    /// Does not add the returned rows to the read set, for callers that pass on only some of them
    /// and add those with [`Transaction::note_scanned`](crate::Transaction::note_scanned).
    pub fn unnoted(mut self) -> Scan<'t> {
        self.source.reads = None;
        self
    }

    /// Lets large values be left out: they are not read, and their rows have empty ones.
    #[doc(hidden)]
    pub fn keys_only(mut self) -> Scan<'t> {
        self.rows.leave_out_above(0);
        self.limits.needs_values = false;
        self
    }

    /// Sizes the first batch for about this many rows.
    pub fn expecting(mut self, rows: usize) -> Scan<'t> {
        self.batch_rows = rows.clamp(1, BATCH_ROWS_MAX);
        self
    }

    /// Shares its memory with other scans that are merged with it. Large values are then left out:
    /// each row has to pass [`Scan::with_value`] before the next one is taken.
    #[doc(hidden)]
    pub fn one_of(mut self, scans: usize) -> Scan<'t> {
        let [batch, value] = [MERGED_BATCH_BYTES, MERGED_VALUE_BYTES].map(|all| all / scans.max(1));
        self.limits = Limits { batch: batch.clamp(1, BATCH_BYTES), value, ..self.limits };
        if self.limits.needs_values {
            // Such a value ends its batch anyway, and the merge may end before it returns the row.
            self.rows.leave_out_above(if self.batch_rows == 1 { 0 } else { self.limits.batch });
        }
        self
    }

    /// Completes the last row returned, if its value was left out.
    ///
    /// # Errors
    /// Disk errors.
    #[doc(hidden)]
    pub fn with_value(&self, row: Row) -> Result<Row> {
        if !self.is_incomplete() {
            return Ok(row);
        }
        let key = self.with_prefix(row.key());
        let value = match self.source.writes.and_then(|writes| writes.get(&key)) {
            Some(own) => own.clone(),
            None => self.source.pin.get(&key)?.map(|(_, value)| value),
        };
        // Only the rows of a shard that has left this node can be gone.
        let value = value.ok_or(crate::Error::Finished)?;
        Ok(Row { bytes: [row.key(), &value].concat().into(), key_len: row.key_len })
    }

    /// Returns true if the last row returned lacks a stored value of more than so many bytes.
    ///
    /// # Errors
    /// Disk errors.
    #[doc(hidden)]
    pub fn lacks_more_than(&self, row: &Row, bytes: usize) -> Result<bool> {
        if !self.is_incomplete() || self.source.writes.is_some() {
            return Ok(false);
        }
        let found = self.source.pin.measure(&self.with_prefix(row.key()))?;
        Ok(found.is_some_and(|(_, len)| len > bytes))
    }

    /// Returns true if the last row returned lacks a value that is needed.
    fn is_incomplete(&self) -> bool {
        self.lacks_value && self.limits.needs_values && self.taken == self.ends.len()
    }

    /// Copies the next rows into one buffer.
    fn fill(&mut self) -> Result<()> {
        if self.source.reads.is_some() {
            self.returned_before = self.last_returned().map(<[u8]>::to_vec);
        }
        let ends = std::mem::take(&mut self.ends);
        self.taken = 0;
        // If no row of the last batch is kept any more, its buffer is reused.
        let buffer = std::mem::take(&mut self.batch).try_into_mut().map(|mut buffer| {
            buffer.clear();
            Vec::from(buffer)
        });
        let mut batch = Batch::new(
            buffer.unwrap_or_default(),
            ends,
            self.batch_rows,
            self.hidden_prefix,
            self.limits,
        );
        let Scan { source, range, rest, direction, rows, passed, .. } = self;
        let range = rest.as_deref().unwrap_or(range);
        let (writes, direction) = (source.writes, *direction);
        rows.expect(batch.rows_max);
        let is_at_end = match writes {
            None => rows.visit(|key, _, value| {
                batch.push(key, value);
                if batch.is_full() { Visit::Stop } else { Visit::Next }
            })?,
            Some(writes) => rows.visit(|key, _, value| {
                while let Some((own, own_value)) = writes.next_in(range, direction, passed.as_ref())
                    && direction.is_before_or_at(own, key)
                {
                    if batch.is_full() {
                        return Visit::StopBefore;
                    }
                    *passed = Some(own.clone());
                    if let Some(value) = own_value {
                        batch.push(own, value);
                    }
                    // The buffered write hides the stored row with the same key.
                    if own[..] == *key {
                        return if batch.is_full() { Visit::Stop } else { Visit::Next };
                    }
                }
                if batch.is_full() {
                    return Visit::StopBefore;
                }
                batch.push(key, value);
                if batch.is_full() { Visit::Stop } else { Visit::Next }
            })?,
        };
        if let Some(writes) = writes.filter(|_| is_at_end) {
            while !batch.is_full()
                && let Some((own, own_value)) = writes.next_in(range, direction, passed.as_ref())
            {
                *passed = Some(own.clone());
                if let Some(value) = own_value {
                    batch.push(own, value);
                }
            }
        }
        self.exhausted = is_at_end && !batch.is_full();
        self.batch_rows = (self.batch_rows * 4).min(BATCH_ROWS_MAX);
        self.batch = Bytes::from(batch.bytes);
        (self.ends, self.lacks_value) = (batch.ends, batch.lacks_value);
        self.note_emptied();
        Ok(())
    }

    /// Records the keys before the first row as emptied, if the scan has met buffered deletions.
    fn note_emptied(&mut self) {
        let Some((emptied, writes)) = self.source.emptied.take().zip(self.source.writes) else {
            return;
        };
        let range = self.rest.as_deref().unwrap_or(&self.range);
        // The whole key of the first row is known only if all keys have the same hidden prefix.
        let prefix = self.range.start.get(..self.hidden_prefix);
        if self.passed.is_some()
            && matches!(writes.next_in(range, self.direction, None), Some((_, None)))
            && prefix.is_some_and(|prefix| KeyRange::prefix(prefix).covers(range))
        {
            let first = self.ends.first().map(|(end, _)| self.with_prefix(&self.batch[..*end]));
            emptied.borrow_mut().add(range, self.direction, self.source.pin.ts(), first.as_deref());
        }
    }

    /// Returns the engine key of a returned key.
    fn with_prefix(&self, key: &[u8]) -> Bytes {
        let prefix = &self.range.start[..self.hidden_prefix.min(self.range.start.len())];
        Bytes::from([prefix, key].concat())
    }

    /// Passes the remaining rows by reference to `take`, at most `rows_max`, until it returns
    /// `Break`; returns their number. Nothing is copied, so this takes about half as long as
    /// iterating. But the versions are kept in memory while `take` runs, so it should be short.
    ///
    /// # Errors
    /// Disk errors. The rows before the error have been passed to `take`.
    pub fn visit(
        &mut self,
        rows_max: usize,
        mut take: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<usize> {
        let mut count = 0;
        // Rows that were fetched already, or have to be merged with buffered writes, come from
        // batches.
        while count < rows_max && (self.source.writes.is_some() || self.taken < self.ends.len()) {
            let Some(row) = self.next().transpose()? else { return Ok(count) };
            count += 1;
            if take(row.key(), row.value()).is_break() {
                return Ok(count);
            }
        }
        if count == rows_max {
            return Ok(count);
        }
        let is_recorded = self.source.reads.is_some();
        if is_recorded {
            self.returned_before = self.last_returned().map(<[u8]>::to_vec);
        }
        self.ends.clear();
        self.taken = 0;
        let mut is_wanted = true;
        while is_wanted && count < rows_max && !self.exhausted {
            let Scan { rows, returned_before, hidden_prefix, .. } = self;
            let view_end = rows_max.min(count.saturating_add(LENT_ROWS_MAX));
            rows.expect(view_end - count);
            let visited = rows.visit(|key, _, value| {
                let key = key.get(*hidden_prefix..).unwrap_or_default();
                if is_recorded {
                    let last = returned_before.get_or_insert_default();
                    last.clear();
                    last.extend_from_slice(key);
                }
                count += 1;
                is_wanted = take(key, value).is_continue();
                if is_wanted && count < view_end { Visit::Next } else { Visit::Stop }
            });
            self.has_failed |= visited.is_err();
            self.exhausted = visited.is_err() || matches!(visited, Ok(true));
            visited?;
        }
        self.has_returned_end = self.exhausted;
        Ok(count)
    }

    /// Returns where a row begins in the batch.
    fn start_of(&self, row: usize) -> usize {
        row.checked_sub(1).map_or(0, |before| self.ends[before].1)
    }

    /// Returns the last key returned, without the hidden prefix.
    pub fn last_returned(&self) -> Option<&[u8]> {
        match self.taken.checked_sub(1) {
            Some(last) => Some(&self.batch[self.start_of(last)..self.ends[last].0]),
            None => self.returned_before.as_deref(),
        }
    }

    /// Adds the returned rows, and the gaps between them, to the read set.
    fn record(&mut self) {
        let Some(reads) = self.source.reads.take() else { return };
        let whole = self.has_returned_end && !self.has_failed;
        let last = self.last_returned().map(|last| self.with_prefix(last));
        let range = match (last, self.direction) {
            _ if whole => self.range.clone(),
            (None, _) => return,
            (Some(last), Direction::Forward) => {
                KeyRange { start: self.range.start.clone(), end: Some(successor(&last)) }
            }
            (Some(last), Direction::Reverse) => {
                KeyRange { start: last, end: self.range.end.clone() }
            }
        };
        reads.borrow_mut().add_range(range);
    }
}

impl Iterator for Scan<'_> {
    type Item = Result<Row>;

    fn next(&mut self) -> Option<Result<Row>> {
        // Only the last batch can be empty.
        while self.taken == self.ends.len() {
            if self.exhausted {
                self.has_returned_end = true;
                return None;
            }
            if let Err(error) = self.fill() {
                // After an error, the range does not count as read to its end.
                (self.exhausted, self.has_failed) = (true, true);
                return Some(Err(error));
            }
        }
        let &(key_end, end) = self.ends.get(self.taken)?;
        let start = self.start_of(self.taken);
        self.taken += 1;
        Some(Ok(Row { bytes: self.batch.slice(start..end), key_len: key_end - start }))
    }
}

impl Drop for Scan<'_> {
    fn drop(&mut self) {
        self.record();
    }
}
