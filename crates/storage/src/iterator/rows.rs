//! The rows visible at a timestamp: the newest version of each key at or before it, without
//! tombstones.
//!
//! ```text
//!   key      a        b             c        d              read at 5
//!   @        9 3      7 6           4 2      5 (tombstone)
//!   row      a@3      none: too new c@4      none
//! ```
//!
//! Other versions are skipped, each for one comparison in its source. If a key has more than a few
//! of them, the cursor seeks past them instead: a key with thousands of versions costs as much as a
//! seek.

use base::Timestamp;
use bytes::Bytes;

use super::Cursor;
use crate::table::Entry;
use crate::values::ValueHandle;
use crate::{Result, Stored};

/// Number of versions of a key that are skipped one by one before a seek. A step costs some ten
/// nanoseconds, a seek a few hundred in each source, of which there are a handful.
const STEPS_MAX: usize = 16;

/// In reverse the visible version of a key is known only after the step behind it. A value up to
/// this length, in bytes, is copied before that step, which costs less than reversing the cursor.
const COPY_BYTES_MAX: usize = 4 << 10;

/// One visible row, borrowed from the cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Row<'a> {
    /// The user key.
    pub key: &'a [u8],
    /// The commit timestamp.
    pub ts: Timestamp,
    /// The value, or its handle; no tombstone.
    pub value: Stored<'a>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RowState {
    /// On no row.
    Off,
    /// On the cursor's current entry.
    Here,
    /// On a row that was copied; the cursor is before it, or off its beginning.
    Copied,
}

/// The rows of a cursor that are visible at a timestamp.
pub struct VisibleRows<C> {
    cursor: C,
    ts: Timestamp,
    state: RowState,
    /// The key that is being left, or that of a copied row.
    key: Vec<u8>,
    value: Vec<u8>,
    /// The handle of a copied row's value, if that lies in a value file.
    handle: Option<ValueHandle>,
    value_ts: Timestamp,
    /// Number of deleted keys that were skipped.
    deleted: usize,
    /// The key before which no row is looked for in reverse.
    start: Bytes,
    /// Number of deleted keys in a row after which a movement in reverse gives up, and whether one
    /// has.
    deleted_max: usize,
    is_paused: bool,
}

impl<C: Cursor> VisibleRows<C> {
    /// Returns the rows at a timestamp; the result must be positioned first.
    pub fn new(cursor: C, ts: Timestamp) -> VisibleRows<C> {
        VisibleRows {
            cursor,
            ts,
            state: RowState::Off,
            key: Vec::new(),
            value: Vec::new(),
            handle: None,
            value_ts: Timestamp::ZERO,
            deleted: 0,
            start: Bytes::new(),
            deleted_max: usize::MAX,
            is_paused: false,
        }
    }

    /// Has movements in reverse end at a key, however many deleted ones lie before it.
    pub(crate) fn down_to(self, start: Bytes) -> VisibleRows<C> {
        VisibleRows { start, ..self }
    }

    /// Has them also end after so many deleted keys in a row.
    pub(crate) fn pause_after(&mut self, deleted_max: usize) {
        self.deleted_max = deleted_max;
    }

    /// Returns the last of those deleted keys, if a movement has ended there.
    pub(crate) fn paused_at(&self) -> Option<&[u8]> {
        self.is_paused.then_some(&self.key)
    }

    /// Returns the number of deleted keys that were skipped so far.
    pub fn deleted(&self) -> usize {
        self.deleted
    }

    /// Returns the current row; `None` if there is none.
    #[inline]
    pub fn row(&self) -> Option<Row<'_>> {
        match self.state {
            RowState::Off => None,
            RowState::Copied => {
                let value = self.handle.map_or(Stored::Put(&self.value), Stored::Apart);
                Some(Row { key: &self.key, ts: self.value_ts, value })
            }
            RowState::Here => {
                let Entry { key, ts, value } = self.cursor.entry()?;
                (!value.is_tombstone()).then_some(Row { key, ts, value })
            }
        }
    }

    /// Goes to the first row; returns false if there is none.
    ///
    /// # Errors
    /// If a source fails; the cursor is then on no row. The same holds for all other movements.
    pub fn seek_first(&mut self) -> Result<bool> {
        self.state = RowState::Off;
        self.cursor.seek_first()?;
        self.find_forward()
    }

    /// Goes to the last row; returns false if there is none.
    ///
    /// # Errors
    /// As [`VisibleRows::seek_first`].
    pub fn seek_last(&mut self) -> Result<bool> {
        self.state = RowState::Off;
        self.cursor.seek_last()?;
        self.find_reverse()
    }

    /// Goes to the first row at or after a key; returns false if there is none.
    ///
    /// # Errors
    /// As [`VisibleRows::seek_first`].
    pub fn seek(&mut self, key: &[u8]) -> Result<bool> {
        self.state = RowState::Off;
        self.cursor.seek(key, self.ts)?;
        self.find_forward()
    }

    /// Goes to the last row before a key; returns false if there is none.
    ///
    /// # Errors
    /// As [`VisibleRows::seek_first`].
    pub fn seek_before(&mut self, key: &[u8]) -> Result<bool> {
        self.state = RowState::Off;
        self.cursor.seek_before(key, Timestamp::MAX)?;
        self.find_reverse()
    }

    /// Goes to the next row; returns false, and is on none, if there is none.
    ///
    /// # Errors
    /// As [`VisibleRows::seek_first`].
    #[expect(clippy::should_implement_trait, reason = "a row is borrowed from the cursor")]
    #[inline]
    pub fn next(&mut self) -> Result<bool> {
        match std::mem::replace(&mut self.state, RowState::Off) {
            RowState::Off => return Ok(false),
            RowState::Here => {
                self.set_key();
                self.cursor.next()?;
            }
            // The cursor moves backwards and must reverse.
            RowState::Copied => {
                self.cursor.seek(&self.key, Timestamp::ZERO)?;
            }
        }
        self.leave_key_forward()?;
        self.find_forward()
    }

    /// Goes to the previous row; returns false, and is on none, if there is none.
    ///
    /// # Errors
    /// As [`VisibleRows::seek_first`].
    pub fn prev(&mut self) -> Result<bool> {
        match std::mem::replace(&mut self.state, RowState::Off) {
            RowState::Off => return Ok(false),
            // The cursor is at the next candidate, or at newer versions of this key.
            RowState::Copied => self.leave_key_reverse()?,
            RowState::Here => {
                self.set_key();
                self.cursor.seek_before(&self.key, Timestamp::MAX)?;
            }
        }
        self.find_reverse()
    }

    fn set_key(&mut self) {
        self.key.clear();
        if let Some(entry) = self.cursor.entry() {
            self.key.extend_from_slice(entry.key);
        }
    }

    #[inline]
    fn is_at_key(&self) -> bool {
        self.cursor.entry().is_some_and(|entry| entry.key == &self.key[..])
    }

    /// Moves behind all versions of the key in `self.key`.
    #[inline]
    fn leave_key_forward(&mut self) -> Result<()> {
        let mut steps = 0;
        while self.is_at_key() {
            steps += 1;
            if steps == STEPS_MAX {
                self.cursor.seek(&self.key, Timestamp::ZERO)?;
            } else {
                self.cursor.next()?;
            }
        }
        Ok(())
    }

    /// Moves before all versions of the key in `self.key`.
    fn leave_key_reverse(&mut self) -> Result<()> {
        let mut steps = 0;
        while self.is_at_key() {
            steps += 1;
            if steps == STEPS_MAX {
                self.cursor.seek_before(&self.key, Timestamp::MAX)?;
            } else {
                self.cursor.prev()?;
            }
        }
        Ok(())
    }

    /// Goes to the first visible row at or behind the cursor.
    #[inline]
    fn find_forward(&mut self) -> Result<bool> {
        loop {
            let Some(entry) = self.cursor.entry() else {
                return Ok(false);
            };
            if entry.ts <= self.ts {
                if !entry.value.is_tombstone() {
                    self.state = RowState::Here;
                    return Ok(true);
                }
                self.deleted += 1;
                self.set_key();
                self.cursor.next()?;
                self.leave_key_forward()?;
                continue;
            }
            self.skip_newer()?;
        }
    }

    /// Moves behind the versions of the current key that are too new.
    fn skip_newer(&mut self) -> Result<()> {
        self.set_key();
        let is_too_new = |cursor: &C, key: &[u8], ts: Timestamp| {
            cursor.entry().is_some_and(|entry| entry.ts > ts && entry.key == key)
        };
        let mut steps = 0;
        while is_too_new(&self.cursor, &self.key, self.ts) {
            steps += 1;
            if steps == STEPS_MAX {
                self.cursor.seek(&self.key, self.ts)?;
            } else {
                self.cursor.next()?;
            }
        }
        Ok(())
    }

    /// Goes to the last visible row at or before the cursor, which reaches each key at its oldest
    /// version.
    fn find_reverse(&mut self) -> Result<bool> {
        let before = self.deleted;
        while let Some(entry) = self.cursor.entry()
            && entry.key >= &self.start[..]
        {
            let is_visible = entry.ts <= self.ts;
            self.set_key();
            if is_visible && self.find_newest()? {
                return Ok(true);
            }
            self.deleted += 1;
            if self.deleted - before == self.deleted_max {
                self.is_paused = true;
                break;
            }
            self.leave_key_reverse()?;
        }
        Ok(false)
    }

    /// Goes to the newest visible version of the current key, from an older one; returns false if
    /// that is a tombstone.
    fn find_newest(&mut self) -> Result<bool> {
        let mut is_put = false;
        let mut steps = 0;
        while let Some(entry) = self.cursor.entry()
            && entry.ts <= self.ts
            && entry.key == &self.key[..]
        {
            steps += 1;
            if steps == STEPS_MAX || entry.value.inline_bytes() > COPY_BYTES_MAX {
                self.cursor.seek(&self.key, self.ts)?;
                let newest = self.cursor.entry();
                if newest.is_some_and(|newest| !newest.value.is_tombstone()) {
                    self.state = RowState::Here;
                    return Ok(true);
                }
                self.cursor.seek_before(&self.key, Timestamp::MAX)?;
                return Ok(false);
            }
            is_put = !entry.value.is_tombstone();
            self.value_ts = entry.ts;
            self.handle = None;
            match entry.value {
                Stored::Put(value) => {
                    self.value.clear();
                    self.value.extend_from_slice(value);
                }
                Stored::Apart(handle) => self.handle = Some(handle),
                Stored::Tombstone => {}
            }
            self.cursor.prev()?;
        }
        if is_put {
            self.state = RowState::Copied;
        }
        Ok(is_put)
    }
}
