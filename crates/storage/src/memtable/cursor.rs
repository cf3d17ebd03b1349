//! A cursor over all versions in order, both ways: the input of a merge with tables.
//!
//! ```text
//!   keys and chains    a: 9 7     b: 4     d: 8 3 1
//!   cursor order       a9  a7  b4  d8  d3  d1          forward: keys rise, timestamps fall
//!                      d1  d3  d8  b4  a7  a9          backward
//! ```
//!
//! A chain leads from the newest version to the oldest. Going backward, the versions of a key that
//! are still to be returned are therefore kept on a stack.

use base::Timestamp;

use super::entry::{EntryRef, VersionRef};
use super::pin::{Holder, Pin};
use super::tree::Walk;
use crate::iterator::{self, RowSource};
use crate::table::Entry;
use crate::{Direction, Result};

/// A cursor over a memtable. It may or may not see versions inserted after it was made; those are
/// newer than any timestamp that was handed out before.
pub struct Cursor<'p, H: Holder> {
    pin: &'p Pin<H>,
    walk: Walk<'p>,
    direction: Direction,
    at: Option<(EntryRef<'p>, VersionRef<'p>)>,
    /// Going backward: the newer versions of this key, the next one last.
    newer: Vec<VersionRef<'p>>,
    /// Going backward, only the version that a reader at this timestamp sees is wanted.
    read_at: Option<Timestamp>,
}

impl<'p, H: Holder> Cursor<'p, H> {
    pub(super) fn new(pin: &'p Pin<H>) -> Cursor<'p, H> {
        // Before the first seek the cursor is off the table: an empty range has no entries.
        let walk = pin.walk(&[], Some(&[]), Direction::Forward);
        let (direction, newer) = (Direction::Forward, Vec::new());
        Cursor { pin, walk, direction, at: None, newer, read_at: None }
    }

    /// Going backward, it then returns one version of each key: the newest at or before `ts`, or
    /// the newest one if there is none. The older ones cost nothing.
    pub(crate) fn reading_at(self, ts: Timestamp) -> Cursor<'p, H> {
        Cursor { read_at: Some(ts), ..self }
    }

    /// Returns the version at the cursor; `None` if it is off the table.
    pub fn entry(&self) -> Option<Entry<'p>> {
        let (entry, version) = self.at?;
        Some(Entry { key: entry.key(), ts: version.ts(), value: version.value().into() })
    }

    /// Goes to the first version; returns false if there is none.
    pub fn seek_first(&mut self) -> bool {
        self.walk_from(&[], None, Direction::Forward);
        self.next_key()
    }

    /// Goes to the last version; returns false if there is none.
    pub fn seek_last(&mut self) -> bool {
        self.walk_from(&[], None, Direction::Reverse);
        self.previous_key()
    }

    /// Goes to the first version at or after `key` and, of that key, not newer than `ts`; returns
    /// false if there is none.
    pub fn seek(&mut self, key: &[u8], ts: Timestamp) -> bool {
        self.walk_from(key, None, Direction::Forward);
        let Some(entry) = self.walk.next() else { return self.leave() };
        let version = if entry.key() == key { entry.visible(ts) } else { Some(entry.head()) };
        match version {
            Some(version) => self.go(entry, version),
            None => self.next_key(),
        }
    }

    /// Goes to the last version before `key` at `ts`: a newer one of that key, or one of a smaller
    /// key; returns false if there is none.
    pub fn seek_before(&mut self, key: &[u8], ts: Timestamp) -> bool {
        self.walk_from(&[], Some(key), Direction::Reverse);
        match self.pin.entry(key) {
            Some(entry) => {
                self.stack_newer(entry, Some(ts));
                self.pop(entry)
            }
            None => self.previous_key(),
        }
    }

    /// Goes to the next version; returns false, and leaves the table, if there is none.
    #[expect(clippy::should_implement_trait, reason = "what it moves to is borrowed from it")]
    pub fn next(&mut self) -> bool {
        let Some((entry, version)) = self.at else { return false };
        if self.direction == Direction::Reverse {
            self.walk_from(&base::range::successor(entry.key()), None, Direction::Forward);
        }
        match version.next() {
            Some(older) => self.go(entry, older),
            None => self.next_key(),
        }
    }

    /// Goes to the first version of the next key; returns false, and leaves the table, if there is
    /// none. The cost does not depend on the number of versions skipped.
    pub fn skip_key(&mut self) -> bool {
        let Some((entry, _)) = self.at else { return false };
        if self.direction == Direction::Reverse {
            self.walk_from(&base::range::successor(entry.key()), None, Direction::Forward);
        }
        self.next_key()
    }

    /// Goes to the previous version; returns false, and leaves the table, if there is none.
    pub fn prev(&mut self) -> bool {
        let Some((entry, version)) = self.at else { return false };
        if self.direction == Direction::Forward {
            self.walk_from(&[], Some(entry.key()), Direction::Reverse);
            self.stack_newer(entry, Some(version.ts()));
        }
        self.pop(entry)
    }

    fn walk_from(&mut self, start: &[u8], end: Option<&[u8]>, direction: Direction) {
        self.newer.clear();
        self.direction = direction;
        self.walk = self.pin.walk(start, end, direction);
    }

    /// Goes to the next key: to its newest version at or before `ts`, or to its newest one if there
    /// is none.
    fn next_visible(&mut self, ts: Timestamp) -> bool {
        match self.walk.next() {
            Some(entry) => self.go(entry, entry.visible(ts).unwrap_or_else(|| entry.head())),
            None => self.leave(),
        }
    }

    fn next_key(&mut self) -> bool {
        match self.walk.next() {
            Some(entry) => self.go(entry, entry.head()),
            None => self.leave(),
        }
    }

    fn previous_key(&mut self) -> bool {
        match self.walk.next() {
            Some(entry) => {
                self.stack_newer(entry, None);
                self.pop(entry)
            }
            None => self.leave(),
        }
    }

    /// Stacks the versions of an entry that are newer than `than`; all of them if it is `None`.
    fn stack_newer(&mut self, entry: EntryRef<'p>, than: Option<Timestamp>) {
        self.newer.clear();
        let mut next = self.read_at.and_then(|ts| entry.visible(ts)).or(Some(entry.head()));
        while let Some(version) = next.filter(|version| than.is_none_or(|ts| version.ts() > ts)) {
            self.newer.push(version);
            next = version.next().filter(|_| self.read_at.is_none());
        }
    }

    fn pop(&mut self, entry: EntryRef<'p>) -> bool {
        match self.newer.pop() {
            Some(version) => self.go(entry, version),
            None => self.previous_key(),
        }
    }

    fn go(&mut self, entry: EntryRef<'p>, version: VersionRef<'p>) -> bool {
        self.at = Some((entry, version));
        true
    }

    fn leave(&mut self) -> bool {
        self.at = None;
        false
    }
}

impl<H: Holder> RowSource for Cursor<'_, H> {
    #[inline]
    fn key(&self) -> &[u8] {
        self.at.map_or(&[], |(entry, _)| entry.key())
    }

    #[inline]
    fn row(&self) -> Option<Entry<'_>> {
        Cursor::entry(self)
    }

    fn seek_row(&mut self, key: &[u8], ts: Timestamp) -> Result<bool> {
        self.walk.forward_from(key);
        self.direction = Direction::Forward;
        self.newer.clear();
        Ok(self.next_visible(ts))
    }

    #[inline]
    fn next_row(&mut self, ts: Timestamp) -> Result<bool> {
        Ok(self.next_visible(ts))
    }
}

impl<H: Holder> iterator::Cursor for Cursor<'_, H> {
    #[inline]
    fn entry(&self) -> Option<Entry<'_>> {
        Cursor::entry(self)
    }

    fn seek_first(&mut self) -> Result<bool> {
        Ok(Cursor::seek_first(self))
    }

    fn seek_last(&mut self) -> Result<bool> {
        Ok(Cursor::seek_last(self))
    }

    fn seek(&mut self, key: &[u8], ts: Timestamp) -> Result<bool> {
        Ok(Cursor::seek(self, key, ts))
    }

    fn seek_before(&mut self, key: &[u8], ts: Timestamp) -> Result<bool> {
        Ok(Cursor::seek_before(self, key, ts))
    }

    #[inline]
    fn next(&mut self) -> Result<bool> {
        Ok(Cursor::next(self))
    }

    #[inline]
    fn prev(&mut self) -> Result<bool> {
        Ok(Cursor::prev(self))
    }
}
