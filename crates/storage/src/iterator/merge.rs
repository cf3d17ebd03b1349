//! Merges several sorted cursors into one.
//!
//! The sources that have a current entry are sorted by it, the first one is the merge's current
//! entry:
//!
//! ```text
//!   order      2       0       3            a step moves source 2 and sorts it in again:
//!   entry      k@9     k@4     m@7          nearly always in front, after one comparison
//! ```
//!
//! There are two to twelve sources, and the largest gives most of the entries. For that, this beats
//! a heap, which compares two children at each of its levels.
//!
//! # Invariants
//! * Positions rise strictly along `order` (fall, in reverse): an entry that two sources have,
//!   which may happen for a moment around a flush, is returned once.

use std::cmp::Ordering;

use base::Timestamp;
use base::order::{compare, head};

use super::{Cursor, order};
use crate::Result;
use crate::table::Entry;

/// Number of versions that are stepped over before a seek is used instead.
const STEPS_MAX: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Direction {
    Forward,
    Reverse,
}

/// The versions of several sources in order.
pub struct Merge<C> {
    sources: Vec<C>,
    /// The sources that have a current entry, sorted by it.
    order: Vec<usize>,
    /// The head of each source's key, which decides most comparisons.
    heads: Vec<u128>,
    direction: Direction,
    /// A copy of the current key, for a seek from it.
    key: Vec<u8>,
}

impl<C: Cursor> Merge<C> {
    /// Returns a cursor that must be positioned first.
    pub fn new(sources: Vec<C>) -> Merge<C> {
        let order = Vec::with_capacity(sources.len());
        let heads = vec![0; sources.len()];
        Merge { sources, order, heads, direction: Direction::Forward, key: Vec::new() }
    }

    /// Returns the index of the source of the current entry.
    pub fn source(&self) -> Option<usize> {
        self.order.first().copied()
    }

    /// As [`Cursor::seek`], during a walk forward and to a position that is not behind it. Only the
    /// sources before that position move: a seek in a table that is read without the cache would
    /// check and decode a block again, and often read it again.
    ///
    /// # Errors
    /// As [`Cursor::seek_first`].
    fn skip_to(&mut self, key: &[u8], ts: Timestamp) -> Result<bool> {
        debug_assert_eq!(self.direction, Direction::Forward);
        let is_before = |entry: Entry<'_>| compare(entry.key, key).then(ts.cmp(&entry.ts)).is_lt();
        for _ in 0..STEPS_MAX {
            if !self.entry().is_some_and(is_before) {
                return Ok(!self.order.is_empty());
            }
            self.advance()?;
        }
        while self.entry().is_some_and(is_before) {
            let source = self.order.remove(0);
            if let Err(error) = self.add(source, &mut |source| source.seek(key, ts)) {
                self.order.clear();
                return Err(error);
            }
        }
        Ok(!self.order.is_empty())
    }

    /// Moves to the first version of the next key, during a walk forward.
    ///
    /// # Errors
    /// As [`Cursor::seek_first`].
    pub(crate) fn leave_key(&mut self) -> Result<bool> {
        if self.set_key().is_none() {
            return Ok(false);
        }
        let mut next = std::mem::take(&mut self.key);
        next.push(0);
        let found = self.skip_to(&next, Timestamp::MAX);
        self.key = next;
        found
    }

    /// Moves to the version of the current key that is visible at a timestamp, or else to the next
    /// key, during a walk forward.
    ///
    /// # Errors
    /// As [`Cursor::seek_first`].
    pub(crate) fn skip_newer(&mut self, ts: Timestamp) -> Result<bool> {
        if self.set_key().is_none() {
            return Ok(false);
        }
        let key = std::mem::take(&mut self.key);
        let found = self.skip_to(&key, ts);
        self.key = key;
        found
    }

    /// Positions all sources with one function and sorts them.
    fn restart(
        &mut self,
        direction: Direction,
        mut seek: impl FnMut(&mut C) -> Result<bool>,
    ) -> Result<bool> {
        self.direction = direction;
        self.order.clear();
        for source in 0..self.sources.len() {
            if let Err(error) = self.add(source, &mut seek) {
                self.order.clear();
                return Err(error);
            }
        }
        Ok(!self.order.is_empty())
    }

    fn add(&mut self, source: usize, seek: &mut impl FnMut(&mut C) -> Result<bool>) -> Result<()> {
        if seek(&mut self.sources[source])? {
            self.note_head(source);
            self.order.insert(0, source);
            self.settle()?;
        }
        Ok(())
    }

    /// Sorts the first source in again; skips entries that another source has, too.
    fn settle(&mut self) -> Result<()> {
        let mut at = 0;
        while let Some(&other) = self.order.get(at + 1) {
            match self.compare(self.order[at], other) {
                Ordering::Less => return Ok(()),
                Ordering::Greater => {
                    self.order.swap(at, at + 1);
                    at += 1;
                }
                Ordering::Equal => {
                    let source = self.order[at];
                    if !self.step(source)? {
                        self.order.remove(at);
                        return Ok(());
                    }
                }
            }
        }
        Ok(())
    }

    /// Compares two sources in the direction of the walk.
    #[inline]
    fn compare(&self, a: usize, b: usize) -> Ordering {
        let (a, b) = match self.direction {
            Direction::Forward => (a, b),
            Direction::Reverse => (b, a),
        };
        self.heads[a].cmp(&self.heads[b]).then_with(|| {
            let (Some(a), Some(b)) = (self.sources[a].entry(), self.sources[b].entry()) else {
                unreachable!("only sources that are on an entry are in the order");
            };
            order(&a, &b)
        })
    }

    #[inline]
    fn step(&mut self, source: usize) -> Result<bool> {
        let is_valid = match self.direction {
            Direction::Forward => self.sources[source].next()?,
            Direction::Reverse => self.sources[source].prev()?,
        };
        self.note_head(source);
        Ok(is_valid)
    }

    #[inline]
    fn note_head(&mut self, source: usize) {
        self.heads[source] = self.sources[source].entry().map_or(0, |entry| head(entry.key));
    }

    /// Moves one entry on in the direction of the walk.
    #[inline]
    fn advance(&mut self) -> Result<bool> {
        let Some(&first) = self.order.first() else {
            return Ok(false);
        };
        let moved = self.step(first).and_then(|is_valid| {
            if !is_valid {
                self.order.remove(0);
                return Ok(());
            }
            self.settle()
        });
        if let Err(error) = moved {
            self.order.clear();
            return Err(error);
        }
        Ok(!self.order.is_empty())
    }

    /// Saves a copy of the current key; returns its timestamp, or `None` if there is no entry.
    fn set_key(&mut self) -> Option<Timestamp> {
        let entry = self.sources[*self.order.first()?].entry()?;
        self.key.clear();
        self.key.extend_from_slice(entry.key);
        Some(entry.ts)
    }
}

impl<C: Cursor> Cursor for Merge<C> {
    #[inline]
    fn entry(&self) -> Option<Entry<'_>> {
        self.sources[*self.order.first()?].entry()
    }

    fn seek_first(&mut self) -> Result<bool> {
        self.restart(Direction::Forward, C::seek_first)
    }

    fn seek_last(&mut self) -> Result<bool> {
        self.restart(Direction::Reverse, C::seek_last)
    }

    fn seek(&mut self, key: &[u8], ts: Timestamp) -> Result<bool> {
        self.restart(Direction::Forward, |source| source.seek(key, ts))
    }

    fn seek_before(&mut self, key: &[u8], ts: Timestamp) -> Result<bool> {
        self.restart(Direction::Reverse, |source| source.seek_before(key, ts))
    }

    #[inline]
    fn next(&mut self) -> Result<bool> {
        if self.direction == Direction::Reverse {
            // The other sources are positioned before the current entry.
            let Some(ts) = self.set_key() else {
                return Ok(false);
            };
            let key = std::mem::take(&mut self.key);
            let found = self.seek(&key, ts);
            self.key = key;
            found?;
        }
        self.advance()
    }

    #[inline]
    fn prev(&mut self) -> Result<bool> {
        if self.direction == Direction::Forward {
            let Some(ts) = self.set_key() else {
                return Ok(false);
            };
            let key = std::mem::take(&mut self.key);
            let found = self.seek_before(&key, ts);
            self.key = key;
            return found;
        }
        self.advance()
    }
}
