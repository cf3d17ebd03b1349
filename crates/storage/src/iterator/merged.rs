//! Merges the rows of several sources, forward: what most scans read once the newest data lies
//! above older data.
//!
//! Each source stands on one version of a key: the newest that the reader sees, or one that is too
//! new for it. So a step compares keys alone, and only with the next source in order:
//!
//! ```text
//!   order      2        0        3           a step moves source 2 to its next key, and sorts it
//!   key, ts    k @9     m @4     n @7        in again
//! ```
//!
//! The oldest run has most of the rows, and is not among these sources. It is read by the loop that
//! reads a single run, and each of its keys is compared with the first key of the others, which is
//! one comparison of two numbers.
//!
//! # Invariants
//! * Sources come newest first: a version that the reader sees in one of them hides those of the
//!   same key in all later ones.
//! * Keys rise strictly along `order`: a source whose key a newer one hides has moved on.
//! * No source goes further than the others: what is too new is passed in the order of all keys. So
//!   a read of the past does not read what lies behind its last row.
//!
//! # Not here
//! The way back, which [`VisibleRows`](super::VisibleRows) goes over [`Merge`](super::Merge).

use std::cmp::Ordering;
use std::ops::ControlFlow;

use base::Timestamp;
use base::order::{compare, head};

use super::RunCursor;
use crate::Result;
use crate::table::Entry;

/// A source that moves forward from key to key: to the newest version that is visible at a
/// timestamp, which may be a tombstone. It may first stop at a version that is too new.
pub trait RowSource {
    /// Returns the key of the current row. Meaningless if there is none.
    fn key(&self) -> &[u8];

    /// Returns the current row; `None` if there is none.
    fn row(&self) -> Option<Entry<'_>>;

    /// Goes to the first row at or after a key; returns false if there is none.
    ///
    /// # Errors
    /// If the source fails; it is then on no row. The same holds for [`RowSource::next_row`].
    fn seek_row(&mut self, key: &[u8], ts: Timestamp) -> Result<bool>;

    /// Goes to the next row; returns false, and is on none, if there is none.
    ///
    /// # Errors
    /// As [`RowSource::seek_row`].
    fn next_row(&mut self, ts: Timestamp) -> Result<bool>;
}

/// The rows of several sources that are visible at a timestamp, in order.
pub struct MergedRows<S> {
    /// Newest first.
    sources: Vec<S>,
    /// The sources that are on a row, each after the head of its key, sorted by the keys.
    order: Vec<(u128, usize)>,
    ts: Timestamp,
}

impl<S: RowSource> MergedRows<S> {
    /// Returns the rows of sources, which come newest first.
    pub fn new(sources: Vec<S>, ts: Timestamp) -> MergedRows<S> {
        MergedRows { order: Vec::with_capacity(sources.len()), sources, ts }
    }

    #[cfg(test)]
    pub(super) fn sources(&self) -> &[S] {
        &self.sources
    }

    /// Calls `take` with the visible version of each key from `start` on and before `end`, which
    /// may be a tombstone, until it returns `Break`. `oldest` is one more source, beneath the
    /// others.
    ///
    /// # Errors
    /// If a source fails. The rows before that were taken.
    pub fn visit(
        &mut self,
        oldest: Option<&mut RunCursor>,
        (start, end): (&[u8], Option<&[u8]>),
        mut take: impl FnMut(Entry<'_>) -> ControlFlow<()>,
    ) -> Result<()> {
        self.seek(start)?;
        let (ts, mut ended) = (self.ts, None);
        if let Some(oldest) = oldest {
            oldest.visit(
                start,
                end,
                ts,
                #[inline(always)]
                |entry| {
                    if self.order.first().is_some_and(|(first, _)| *first <= head(entry.key)) {
                        match self.visit_before(Some(entry.key), &mut take) {
                            Ok(Reached::HiddenKey) => return ControlFlow::Continue(()),
                            Ok(Reached::Key) => {}
                            stopped => {
                                ended = Some(stopped.map(|_| ()));
                                return ControlFlow::Break(());
                            }
                        }
                    }
                    if entry.ts <= ts && take(entry).is_break() {
                        ended = Some(Ok(()));
                        return ControlFlow::Break(());
                    }
                    ControlFlow::Continue(())
                },
            )?;
        }
        ended.unwrap_or_else(|| self.visit_before(end, &mut take).map(|_| ()))
    }

    /// Visits the rows before a key.
    fn visit_before(
        &mut self,
        key: Option<&[u8]>,
        take: &mut impl FnMut(Entry<'_>) -> ControlFlow<()>,
    ) -> Result<Reached> {
        let key_head = key.map_or(u128::MAX, head);
        while let Some(&(first, source)) = self.order.first()
            && first <= key_head
            && let Some(row) = self.sources[source].row()
        {
            let tie = key.filter(|_| first == key_head);
            match tie.map_or(Ordering::Less, |key| compare(row.key, key)) {
                Ordering::Greater => break,
                _ if row.ts > self.ts => {}
                Ordering::Equal => return Ok(Reached::HiddenKey),
                Ordering::Less if take(row).is_break() => return Ok(Reached::Stop),
                Ordering::Less => {}
            }
            self.step(0)?;
        }
        Ok(Reached::Key)
    }

    fn seek(&mut self, key: &[u8]) -> Result<()> {
        self.order.clear();
        for source in 0..self.sources.len() {
            if self.sources[source].seek_row(key, self.ts)? {
                self.order.insert(0, (head(self.sources[source].key()), source));
                self.settle(0)?;
            }
        }
        Ok(())
    }

    /// Moves the source at this place of the order to its next row.
    #[inline(always)]
    fn step(&mut self, at: usize) -> Result<()> {
        let source = &mut self.sources[self.order[at].1];
        if source.next_row(self.ts)? {
            self.order[at].0 = head(source.key());
            return self.settle(at);
        }
        self.order.remove(at);
        Ok(())
    }

    /// Sorts in the source at this place of the order, whose key may be too large for it.
    #[inline(always)]
    fn settle(&mut self, mut at: usize) -> Result<()> {
        while let Some(&(next_head, next)) = self.order.get(at + 1) {
            let (own_head, own) = self.order[at];
            let whole = || compare(self.sources[own].key(), self.sources[next].key());
            match own_head.cmp(&next_head).then_with(whole) {
                Ordering::Less => return Ok(()),
                Ordering::Greater => {
                    self.order.swap(at, at + 1);
                    at += 1;
                }
                Ordering::Equal if own < next => self.hide(at, at + 1)?,
                Ordering::Equal => self.hide(at + 1, at)?,
            }
        }
        Ok(())
    }

    /// Moves on one of the sources at two places of the order, which are on the same key.
    #[inline(never)]
    fn hide(&mut self, newer: usize, older: usize) -> Result<()> {
        // Only a version that the reader sees hides others.
        let newest = self.sources[self.order[newer].1].row();
        let hides = newest.is_some_and(|row| row.ts <= self.ts);
        self.step(if hides { older } else { newer })
    }
}

/// Where a visit of the rows before a key has ended.
enum Reached {
    /// At the key, of which no source has a visible version.
    Key,
    /// At a visible version of the key, which is not taken yet.
    HiddenKey,
    /// Before the key, because the caller wants no more rows.
    Stop,
}
