//! A cursor over a sorted run. The tables are disjoint, so only one of them is open at a time.

use std::ops::ControlFlow;

use base::Timestamp;

use super::{Cursor, LiveCursor, RowSource};
use crate::Result;
use crate::table::Entry;
#[cfg(doc)]
use crate::version::LiveTable;
use crate::version::Run;

/// What a seek in a run costs a scan that would not need it if the runs were compacted, as
/// [`LiveTable::cost_readers`] counts: five microseconds.
const SEEK_COST: u64 = 512;

/// The same for each row that a scan merges with others: a quarter of a microsecond.
const ROW_COST: u64 = 24;

/// A cursor over the tables of a sorted run, each opened when it is reached.
pub struct RunCursor {
    run: Run,
    /// The index of the table that `cursor` belongs to.
    at: usize,
    cursor: Option<LiveCursor>,
    /// Number of rows that a forward scan is likely to read; `None` for other reads.
    expected_rows: Option<usize>,
    /// Bytes per read, if the whole run is read once.
    read_bytes: Option<usize>,
    /// Whether the tables lie above others that are read, too.
    is_above: bool,
    /// Rows of the current table that were read and not counted.
    rows: u64,
}

impl RunCursor {
    /// Returns a cursor that must be positioned first.
    pub fn new(run: Run) -> RunCursor {
        RunCursor {
            run,
            at: 0,
            cursor: None,
            expected_rows: None,
            read_bytes: None,
            is_above: false,
            rows: 0,
        }
    }

    /// Returns a cursor for a merge, which reads the whole run once: `read_bytes` at a time,
    /// without the block cache.
    pub fn sequential(run: Run, read_bytes: usize) -> RunCursor {
        let mut cursor = RunCursor::new(run);
        cursor.read_bytes = Some(read_bytes);
        cursor
    }

    /// Returns a cursor whose tables count what they cost, because they lie above others that are
    /// read, too.
    pub(crate) fn above(run: Run) -> RunCursor {
        let mut cursor = RunCursor::new(run);
        cursor.is_above = true;
        cursor
    }

    /// Announces about how many rows the next visit takes.
    pub(crate) fn expect(&mut self, rows: usize) {
        self.expected_rows = Some(rows);
    }

    /// Calls `take` for each key from `start` on and before `end`, until it returns `Break`: with
    /// the version that is visible at `ts`, which may be a tombstone. Like a [`RowSource`], it may
    /// first pass a version that is too new.
    ///
    /// # Errors
    /// As [`Cursor::seek_first`].
    pub fn visit(
        &mut self,
        start: &[u8],
        end: Option<&[u8]>,
        ts: Timestamp,
        mut take: impl FnMut(Entry<'_>) -> ControlFlow<()>,
    ) -> Result<()> {
        self.expected_rows.get_or_insert(usize::MAX);
        let mut is_valid = self.seek(start, ts)?;
        while is_valid && let Some(cursor) = &mut self.cursor {
            let is_stopped = cursor.visit(ts, end, &mut take)?.is_break();
            // A table of a later bulk load has no rows that could show the end.
            let next = self.run.tables().get(self.at + 1).zip(end);
            if is_stopped || next.is_some_and(|(next, end)| next.meta.first_key() >= end) {
                break;
            }
            is_valid = self.enter_forward(self.at + 1)?;
        }
        Ok(())
    }

    /// Counts what a seek in a table costs, if the table lies above others.
    fn count_seek(&self, at: usize) {
        if let Some(table) = self.run.tables().get(at).filter(|_| self.is_above) {
            table.cost_readers(SEEK_COST);
        }
    }

    /// Counts the same for the rows that were read.
    fn count_rows(&mut self) {
        let rows = std::mem::take(&mut self.rows);
        if rows > 0
            && let Some(table) = self.run.tables().get(self.at).filter(|_| self.is_above)
        {
            table.cost_readers(ROW_COST * rows);
        }
    }

    /// Goes to the first row of a table or, if it has none, of the following ones.
    fn enter_rows(&mut self, mut at: usize, ts: Timestamp) -> Result<bool> {
        while let Some(cursor) = self.open(at) {
            if cursor.seek_row(&[], ts)? {
                return Ok(true);
            }
            at += 1;
        }
        Ok(false)
    }

    /// Opens a table, unless it is open already; returns `None` if there is no such table.
    fn open(&mut self, at: usize) -> Option<&mut LiveCursor> {
        if self.at != at || self.cursor.is_none() {
            self.count_rows();
            self.at = at;
            // Free the old cursor's memory before the new one allocates.
            self.cursor = None;
            self.cursor = self.run.tables().get(at).map(|table| match self.read_bytes {
                Some(bytes) => table.sequential_cursor(bytes),
                None => table.cursor(),
            });
            if let (Some(cursor), Some(rows)) = (&mut self.cursor, self.expected_rows) {
                cursor.look_ahead(rows);
            }
        }
        self.cursor.as_mut()
    }

    /// Goes to the first entry of a table or, if it has none, of the following ones.
    fn enter_forward(&mut self, mut at: usize) -> Result<bool> {
        while let Some(cursor) = self.open(at) {
            if cursor.seek_first()? {
                return Ok(true);
            }
            at += 1;
        }
        Ok(false)
    }

    /// Goes to the last entry of the tables before `end`.
    fn enter_reverse(&mut self, mut end: usize) -> Result<bool> {
        while end > 0 {
            end -= 1;
            if let Some(cursor) = self.open(end)
                && cursor.seek_last()?
            {
                return Ok(true);
            }
        }
        self.cursor = None;
        Ok(false)
    }
}

impl Drop for RunCursor {
    fn drop(&mut self) {
        self.count_rows();
    }
}

impl RowSource for RunCursor {
    #[inline]
    fn key(&self) -> &[u8] {
        self.cursor.as_ref().map_or(&[], |cursor| cursor.key())
    }

    #[inline]
    fn row(&self) -> Option<Entry<'_>> {
        self.cursor.as_ref()?.row()
    }

    fn seek_row(&mut self, key: &[u8], ts: Timestamp) -> Result<bool> {
        // A run above others has few of the rows.
        self.expected_rows = Some(0);
        let at = self.run.position_of(key);
        self.count_seek(at);
        match self.open(at) {
            None => Ok(false),
            Some(cursor) => Ok(cursor.seek_row(key, ts)? || self.enter_rows(at + 1, ts)?),
        }
    }

    #[inline]
    fn next_row(&mut self, ts: Timestamp) -> Result<bool> {
        match &mut self.cursor {
            Some(cursor) => {
                self.rows += 1;
                Ok(cursor.next_row(ts)? || self.enter_rows(self.at + 1, ts)?)
            }
            None => Ok(false),
        }
    }
}

impl Cursor for RunCursor {
    #[inline]
    fn entry(&self) -> Option<Entry<'_>> {
        self.cursor.as_ref()?.entry()
    }

    fn seek_first(&mut self) -> Result<bool> {
        self.enter_forward(0)
    }

    fn seek_last(&mut self) -> Result<bool> {
        self.enter_reverse(self.run.tables().len())
    }

    fn seek(&mut self, key: &[u8], ts: Timestamp) -> Result<bool> {
        let at = self.run.position_of(key);
        match self.open(at) {
            None => Ok(false),
            // If the position is behind the table's last version of the key, no other table has
            // older ones: go to the next table.
            Some(cursor) => Ok(cursor.seek(key, ts)? || self.enter_forward(at + 1)?),
        }
    }

    fn seek_before(&mut self, key: &[u8], ts: Timestamp) -> Result<bool> {
        let at = self.run.position_of(key);
        self.count_seek(at);
        match self.open(at) {
            None => self.enter_reverse(at),
            Some(cursor) => Ok(cursor.seek_before(key, ts)? || self.enter_reverse(at)?),
        }
    }

    #[inline]
    fn next(&mut self) -> Result<bool> {
        match &mut self.cursor {
            Some(cursor) if cursor.entry().is_some() => {
                Ok(cursor.next()? || self.enter_forward(self.at + 1)?)
            }
            _ => Ok(false),
        }
    }

    #[inline]
    fn prev(&mut self) -> Result<bool> {
        match &mut self.cursor {
            Some(cursor) if cursor.entry().is_some() => {
                Ok(cursor.prev()? || self.enter_reverse(self.at)?)
            }
            _ => Ok(false),
        }
    }
}
