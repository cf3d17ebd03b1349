//! Scans of hashed keyspaces: the rows of all buckets, merged in the order of the user's keys.
//!
//! ```text
//!   bucket 0   b  d     ─┐
//!   bucket 1   a     e  ─┼─►  a  b  c  d  e
//!   bucket 2   c        ─┘
//! ```
//!
//! The next rows of each bucket are in memory, within one limit for all. A value that would end the
//! batch of its bucket stays in its value file until its row is returned. Other values beyond the
//! share of their bucket are read twice.
//!
//! # Invariants
//! * What counts as read is the same as in an ordered keyspace, in each bucket: everything up to
//!   the last row returned. So a row that another transaction inserts there conflicts, whatever its
//!   bucket, and one behind it does not.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use base::range::successor;
use base::{KeyRange, KeyspaceId};
use bytes::Bytes;
use transaction::{Direction, Result, Row, Scan};

/// A merge of scans that return user keys.
pub(crate) struct Merged<'t> {
    keyspace: KeyspaceId,
    /// The user keys that are scanned.
    range: KeyRange,
    direction: Direction,
    parts: Vec<Scan<'t>>,
    /// The next row of each part that has one.
    heads: BinaryHeap<Head>,
    /// The part that the last row came from: its next one is fetched when it is needed.
    taken_from: Option<usize>,
    has_begun: bool,
    /// True once there was no further row.
    is_exhausted: bool,
    has_failed: bool,
    last: Option<Row>,
    /// Longer values that were left out are not read, and whether that of `last` is one.
    pub(crate) value_bytes_max: Option<usize>,
    pub(crate) lacks_value: bool,
    /// The transaction whose reads these are, if they are tracked.
    reader: Option<&'t transaction::Transaction>,
}

/// The next row of a part. The greatest is returned first.
struct Head {
    row: Row,
    part: usize,
    direction: Direction,
}

impl Ord for Head {
    fn cmp(&self, other: &Head) -> Ordering {
        let order = self.row.key().cmp(other.row.key());
        if self.direction == Direction::Forward { order.reverse() } else { order }
    }
}

impl PartialOrd for Head {
    fn partial_cmp(&self, other: &Head) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Head {
    fn eq(&self, other: &Head) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Head {}

impl<'t> Merged<'t> {
    /// `parts` are the scans of `range` in each bucket, and leave what they read to this one.
    pub(crate) fn new(
        keyspace: KeyspaceId,
        range: KeyRange,
        direction: Direction,
        parts: Vec<Scan<'t>>,
        reader: Option<&'t transaction::Transaction>,
    ) -> Merged<'t> {
        let count = parts.len();
        Merged {
            keyspace,
            range,
            direction,
            heads: BinaryHeap::with_capacity(count),
            parts: parts.into_iter().map(|part| part.one_of(count)).collect(),
            taken_from: None,
            has_begun: false,
            is_exhausted: false,
            has_failed: false,
            last: None,
            value_bytes_max: None,
            lacks_value: false,
            reader,
        }
    }

    /// Returns the last key returned.
    pub(crate) fn last_returned(&self) -> Option<&[u8]> {
        self.last.as_ref().map(Row::key)
    }

    fn advance(&mut self, part: usize) -> Result<()> {
        if let Some(row) = self.parts[part].next().transpose()? {
            self.heads.push(Head { row, part, direction: self.direction });
        }
        Ok(())
    }

    fn next_row(&mut self) -> Result<Option<Row>> {
        if !self.has_begun {
            (0..self.parts.len()).try_for_each(|part| self.advance(part))?;
            self.has_begun = true;
        }
        self.taken_from.take().map_or(Ok(()), |part| self.advance(part))?;
        let Some(Head { row, part, .. }) = self.heads.pop() else {
            self.is_exhausted = true;
            return Ok(None);
        };
        let scan = &self.parts[part];
        let lacks_more = |bytes| scan.lacks_more_than(&row, bytes);
        self.lacks_value = self.value_bytes_max.map_or(Ok(false), lacks_more)?;
        let row = if self.lacks_value { row } else { scan.with_value(row)? };
        self.taken_from = Some(part);
        self.last = Some(row.clone());
        Ok(Some(row))
    }

    /// Returns the part of the range that was returned, with the gaps between its rows.
    fn passed(&self) -> Option<KeyRange> {
        let KeyRange { start, end } = self.range.clone();
        match (self.last_returned(), self.direction) {
            _ if self.is_exhausted => Some(KeyRange { start, end }),
            (None, _) => None,
            (Some(last), Direction::Forward) => {
                Some(KeyRange { start, end: Some(successor(last)) })
            }
            (Some(last), Direction::Reverse) => {
                Some(KeyRange { start: Bytes::copy_from_slice(last), end })
            }
        }
    }
}

impl Iterator for Merged<'_> {
    type Item = Result<Row>;

    fn next(&mut self) -> Option<Result<Row>> {
        if self.has_failed {
            return None;
        }
        let next = self.next_row();
        self.has_failed = next.is_err();
        next.transpose()
    }
}

impl Drop for Merged<'_> {
    fn drop(&mut self) {
        if let Some((reader, passed)) = self.reader.zip(self.passed()) {
            reader.note_merged(self.keyspace, &passed);
        }
    }
}
