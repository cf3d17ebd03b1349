//! What has changed between two snapshots.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use base::buckets::prefix_len;
use base::range::successor;
use base::{KeyRange, Timestamp};
use bytes::Bytes;
use types::{ChangedRow, Result};

use crate::{Keyspace, Snapshot};

/// Bytes of keys and values that are read at once.
const PAGE_BYTES: usize = 1 << 20;

/// Number of keys that are looked at before the caller gets its thread back: some milliseconds.
const KEYS_AT_ONCE: usize = 50_000;

/// Bytes of a row besides its key and value.
const ROW_BYTES: usize = 32;

/// The rows that differ between two snapshots; see [`Snapshot::changes`].
pub struct ChangedRows<'s> {
    now: &'s Snapshot,
    /// Keeps what was deleted since then.
    before: Option<&'s Snapshot>,
    since: Timestamp,
    /// The engine's keys that are still to be read.
    ranges: VecDeque<KeyRange>,
    page: VecDeque<ChangedRow>,
    /// The iterator has returned an error, and ends with it.
    has_failed: bool,
    /// Whether the keyspace can be read here.
    checked: Result<()>,
}

impl Snapshot {
    /// Returns the rows of a range that have changed since an earlier snapshot: those written, with
    /// their value here, and those deleted. A key that was written several times comes once.
    ///
    /// Without an earlier snapshot these are all rows of the range, and with a later one there are
    /// none. In a hashed keyspace, keys come in the order in which they are stored.
    ///
    /// Takes about as long as reading what was written since then, not the whole range.
    ///
    /// ```
    /// # let directory = std::env::temp_dir().join(format!("holm-since-{}", std::process::id()));
    /// # let _ = std::fs::remove_dir_all(&directory);
    /// # let db = holm::Db::open(&directory)?;
    /// let fruit = db.keyspace("fruit")?;
    /// db.put(&fruit, "apple", "1")?;
    /// db.put(&fruit, "banana", "2")?;
    /// let before = db.snapshot();
    /// db.delete(&fruit, "apple")?;
    /// db.put(&fruit, "cherry", "3")?;
    ///
    /// let now = db.snapshot();
    /// let mut changed = now.changes(&fruit, .., Some(&before));
    /// let apple = changed.next().unwrap()?;
    /// assert_eq!((&apple.key[..], apple.value), (&b"apple"[..], None));
    /// let cherry = changed.next().unwrap()?;
    /// assert_eq!(cherry.value.as_deref(), Some(&b"3"[..]));
    /// # drop(changed);
    /// # drop((before, now, fruit, db));
    /// # std::fs::remove_dir_all(&directory)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn changes<'s>(
        &'s self,
        keyspace: &Keyspace,
        range: impl Into<KeyRange>,
        since: Option<&'s Snapshot>,
    ) -> ChangedRows<'s> {
        let from = since.map_or(Timestamp::ZERO, Snapshot::timestamp);
        let rows = self.changes_behind(keyspace, &range.into(), from, None);
        ChangedRows { before: since, ..rows }
    }

    /// Fails if the changes since this snapshot would not bring each of its readers up to date.
    ///
    /// # Errors
    /// `TooOld` for a moment that only another copy had, or whose commits a recovery may have lost.
    #[doc(hidden)]
    pub fn check_is_in_no_gap(&self) -> Result<()> {
        self.core.check_is_in_no_gap()
    }

    /// As [`Snapshot::changes`], to go on behind a key. The caller sees to it that the earlier
    /// timestamp can still be read.
    #[doc(hidden)]
    pub fn changes_behind(
        &self,
        keyspace: &Keyspace,
        range: &KeyRange,
        since: Timestamp,
        last: Option<&[u8]>,
    ) -> ChangedRows<'_> {
        let from = last.map(|last| successor(&keyspace.id.encode(last)));
        self.changes_from(keyspace, range, since, from.as_ref())
    }

    /// The same from an engine key on, as [`ChangedRows::position`] returns it.
    #[doc(hidden)]
    pub fn changes_from(
        &self,
        keyspace: &Keyspace,
        range: &KeyRange,
        since: Timestamp,
        from: Option<&Bytes>,
    ) -> ChangedRows<'_> {
        let part = |mut part: KeyRange| {
            if let Some(from) = from {
                part.start = part.start.max(from.clone());
            }
            match &self.keys {
                Some(keys) => part.common(keys),
                None => part,
            }
        };
        let ranges = keyspace.id.ranges(range).map(part).filter(|part| !part.is_empty());
        let (ranges, page) = (ranges.collect(), VecDeque::new());
        let checked = self.check_is_no_other(keyspace);
        ChangedRows { now: self, before: None, since, ranges, page, has_failed: false, checked }
    }
}

impl ChangedRows<'_> {
    /// Returns the next rows, about a megabyte of them; none at the end.
    ///
    /// # Errors
    /// Disk errors, if a table must be read: `Damaged` names the file. The next call tries the same
    /// rows again. `TooOld` if a watch could not go on from the earlier snapshot either.
    pub fn next_page(&mut self) -> Result<Vec<ChangedRow>> {
        if !self.page.is_empty() {
            return Ok(std::mem::take(&mut self.page).into());
        }
        loop {
            let page = self.next_piece()?;
            if !page.is_empty() || self.ranges.is_empty() {
                return Ok(page);
            }
        }
    }

    /// Returns the engine key from which to go on; `None` at the end.
    #[doc(hidden)]
    pub fn position(&self) -> Option<Bytes> {
        self.ranges.front().map(|range| range.start.clone())
    }

    /// As [`ChangedRows::next_page`], but returns soon: there may be none although there are more.
    ///
    /// # Errors
    /// As [`ChangedRows::next_page`].
    #[doc(hidden)]
    pub fn next_piece(&mut self) -> Result<Vec<ChangedRow>> {
        self.checked.clone()?;
        self.before.map_or(Ok(()), Snapshot::check_is_in_no_gap)?;
        let (mut page, mut bytes, mut left) = (Vec::new(), 0, KEYS_AT_ONCE);
        while bytes < PAGE_BYTES
            && let Some(range) = self.ranges.front_mut()
        {
            let (mut last, passed) = (None, page.len());
            let next =
                self.now.core.changes(range, self.since, &mut left, |key, timestamp, value| {
                    let user_key = Bytes::copy_from_slice(&key[prefix_len(key)..]);
                    let value = value.map(Bytes::copy_from_slice);
                    bytes += user_key.len() + value.as_ref().map_or(0, Bytes::len) + ROW_BYTES;
                    page.push(ChangedRow { key: user_key, value, timestamp });
                    if bytes < PAGE_BYTES {
                        return ControlFlow::Continue(());
                    }
                    last = Some(successor(key));
                    ControlFlow::Break(())
                });
            // The ranges of earlier buckets are gone, so their rows go first, and the error next.
            if next.is_err() && passed > 0 {
                page.truncate(passed);
                return Ok(page);
            }
            match last.or(next?) {
                Some(next) => {
                    range.start = next;
                    return Ok(page);
                }
                None => drop(self.ranges.pop_front()),
            }
        }
        Ok(page)
    }
}

impl Iterator for ChangedRows<'_> {
    type Item = Result<ChangedRow>;

    fn next(&mut self) -> Option<Result<ChangedRow>> {
        if self.page.is_empty() && !self.has_failed {
            match self.next_page() {
                Ok(page) => self.page = page.into(),
                Err(error) => {
                    self.has_failed = true;
                    return Some(Err(error));
                }
            }
        }
        self.page.pop_front().map(Ok)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use env::{ManualClock, SeededRandom, SimDisk};

    use super::*;
    use crate::{Db, Environment, KeyspaceOptions, Options};

    fn rows(db: &Db, keyspace: &Keyspace, at: Timestamp) -> BTreeMap<Bytes, Bytes> {
        let snapshot = db.at(at).unwrap();
        snapshot.scan(keyspace, "b"..).map(|row| row.unwrap().into_parts()).collect()
    }

    #[test]
    fn the_changes_lead_from_one_moment_to_the_next() {
        let environment = Environment {
            disk: Arc::new(SimDisk::new()),
            clock: Arc::new(ManualClock::new(1000)),
            seed: 1,
            has_background: false,
        };
        let db = Options::new().memory(8 << 20).open_in(environment, "db").unwrap();
        let ordered = db.keyspace("ordered").unwrap();
        let hashed = db.keyspace_with("hashed", KeyspaceOptions::new().hashed(7)).unwrap();
        let mut random = SeededRandom::new(3);
        let mut moments = vec![db.snapshot()];
        for _ in 0..6 {
            for _ in 0..200 {
                let key =
                    format!("{}{}", ["a", "b", "c"][random.below(3) as usize], random.below(90));
                for keyspace in [&ordered, &hashed] {
                    match random.below(4) {
                        0 => drop(db.delete(keyspace, &key).unwrap()),
                        _ => drop(db.put(keyspace, &key, vec![7; random.below(9000) as usize])),
                    }
                }
            }
            moments.push(db.snapshot());
        }
        let first = db.at(moments[0].timestamp()).unwrap();
        assert_eq!(first.changes(&ordered, .., None).count(), 0);
        for (at, now) in moments.iter().enumerate() {
            for since in [None].into_iter().chain(moments[..=at].iter().map(Some)) {
                for keyspace in [&ordered, &hashed] {
                    let mut then = since
                        .map_or_else(BTreeMap::new, |since| rows(&db, keyspace, since.timestamp()));
                    for row in now.changes(keyspace, "b".., since) {
                        let ChangedRow { key, value, timestamp } = row.unwrap();
                        assert!(timestamp <= now.timestamp());
                        assert!(since.is_none_or(|since| timestamp > since.timestamp()));
                        match value {
                            Some(value) => drop(then.insert(key, value)),
                            None => drop(then.remove(&key)),
                        }
                    }
                    assert!(then == rows(&db, keyspace, now.timestamp()));
                }
            }
        }
    }
}
