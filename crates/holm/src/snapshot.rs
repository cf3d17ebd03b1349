//! Snapshots: read-only views of the database at one timestamp.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::{Arc, PoisonError, RwLock};

use base::buckets::prefix_len;
use base::key::PREFIX_BYTES;
use base::range::successor;
use base::{KeyRange, KeyspaceId, Timestamp};
use bytes::Bytes;
use transaction::{Direction, Error, ReadSnapshot, Result, Row};

use crate::buckets::Merged;
use crate::keyspace::{Keyspace, Names};

/// A read-only view of the database at one timestamp. It never waits, never blocks others and never
/// conflicts. While it lives, all versions that it can see are kept, however old they get.
pub struct Snapshot {
    pub(crate) core: ReadSnapshot,
    /// The engine's keys that the database has, if it is one shard of several.
    pub(crate) keys: Option<KeyRange>,
    /// The opening of the database and its keyspaces; `None` in a shard, which shares them.
    pub(crate) names: Option<(u64, Arc<RwLock<Names>>)>,
}

impl Snapshot {
    /// Returns the read timestamp.
    pub fn timestamp(&self) -> Timestamp {
        self.core.read_ts()
    }

    #[inline]
    pub(crate) fn check_is_no_other(&self, keyspace: &Keyspace) -> Result<()> {
        match &self.names {
            Some((opening, names)) if !keyspace.is_of(*opening) => {
                names.read().unwrap_or_else(PoisonError::into_inner).check(keyspace, true)
            }
            _ => Ok(()),
        }
    }

    /// Returns a key's value.
    ///
    /// # Errors
    /// Disk errors, if a table must be read: `Damaged` names the file. `Invalid` for a keyspace of
    /// another database.
    pub fn get(&self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        self.check_is_no_other(keyspace)?;
        with_engine_key(keyspace, key.as_ref(), |key| self.core.get(key))
    }

    /// Returns a key's value and its commit timestamp.
    ///
    /// # Errors
    /// As [`Snapshot::get`].
    pub fn get_versioned(
        &self,
        keyspace: &Keyspace,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<(Timestamp, Bytes)>> {
        self.check_is_no_other(keyspace)?;
        with_engine_key(keyspace, key.as_ref(), |key| self.core.get_versioned(key))
    }

    /// Returns the commit timestamp of a key's value, without reading a large one.
    #[doc(hidden)]
    pub fn written_ts(&self, keyspace: &Keyspace, key: &[u8]) -> Result<Option<Timestamp>> {
        with_engine_key(keyspace, key, |key| self.core.written_ts(key))
    }

    /// Returns the rows of a range: `b"a"..b"b"`, `..`, or [`KeyRange::prefix`].
    pub fn scan(&self, keyspace: &Keyspace, range: impl Into<KeyRange>) -> Scan<'_> {
        let refusal = self.check_is_no_other(keyspace).err();
        Scan::new(ScanSource::Snapshot(self), keyspace.id, range.into(), refusal)
    }
}

/// Rows that are fetched from a bucket at first, at most. Later batches grow.
const ROWS_AT_ONCE: usize = 16;

/// Longest engine key that is built on the stack, in bytes: saves an allocation for most keys.
const STACK_KEY_BYTES: usize = 128;

pub(crate) fn with_engine_key<R>(keyspace: &Keyspace, key: &[u8], f: impl FnOnce(&[u8]) -> R) -> R {
    let prefix = keyspace.id.prefix_of(key);
    let mut stack = [0; STACK_KEY_BYTES];
    match stack.get_mut(..prefix.len() + key.len()) {
        Some(buffer) => {
            buffer[..prefix.len()].copy_from_slice(&prefix);
            buffer[prefix.len()..].copy_from_slice(key);
            f(buffer)
        }
        None => f(&keyspace.id.encode(key)),
    }
}

#[derive(Clone, Copy)]
pub(crate) enum ScanSource<'t> {
    Snapshot(&'t Snapshot),
    Transaction(&'t transaction::Transaction),
}

impl<'t> ScanSource<'t> {
    fn scan(self, range: KeyRange, direction: Direction) -> Result<transaction::Scan<'t>> {
        match self {
            ScanSource::Snapshot(snapshot) => Ok(snapshot.core.scan(range, direction)),
            ScanSource::Transaction(txn) => txn.scan(range, direction),
        }
    }

    /// Returns the part of a range that can be read here.
    fn part_of(self, range: KeyRange) -> KeyRange {
        match self {
            ScanSource::Snapshot(Snapshot { keys: Some(keys), .. }) => range.common(keys),
            _ => range,
        }
    }
}

/// The rows of an ordered keyspace, or of all buckets of a hashed one.
enum Rows<'t> {
    Ordered(transaction::Scan<'t>),
    Hashed(Merged<'t>),
}

impl Rows<'_> {
    fn last_returned(&self) -> Option<&[u8]> {
        match self {
            Rows::Ordered(rows) => rows.last_returned(),
            Rows::Hashed(rows) => rows.last_returned(),
        }
    }

    fn visit(
        &mut self,
        rows_max: usize,
        mut take: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<usize> {
        let rows = match self {
            Rows::Ordered(rows) => return rows.visit(rows_max, take),
            Rows::Hashed(rows) => rows,
        };
        let mut count = 0;
        for row in rows.take(rows_max) {
            let row = row?;
            count += 1;
            if take(row.key(), row.value()).is_break() {
                break;
            }
        }
        Ok(count)
    }
}

impl Iterator for Rows<'_> {
    type Item = Result<Row>;

    fn next(&mut self) -> Option<Result<Row>> {
        match self {
            Rows::Ordered(rows) => rows.next(),
            Rows::Hashed(rows) => rows.next(),
        }
    }
}

/// The rows of a range, in key order. Rows are owned and outlive the scan.
///
/// ```
/// # let directory = std::env::temp_dir().join(format!("holm-scan-{}", std::process::id()));
/// # let _ = std::fs::remove_dir_all(&directory);
/// # let db = holm::Db::open(&directory)?;
/// # let fruit = db.keyspace("fruit")?;
/// # db.put(&fruit, "apple", "1")?;
/// # db.put(&fruit, "banana", "2")?;
/// for row in db.snapshot().scan(&fruit, "a".."c").reverse().limit(1) {
///     let row = row?;
///     assert_eq!((row.key(), row.value()), (&b"banana"[..], &b"2"[..]));
/// }
/// # drop(db);
/// # std::fs::remove_dir_all(&directory)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Scan<'t> {
    source: ScanSource<'t>,
    keyspace: KeyspaceId,
    /// The user's keys.
    range: KeyRange,
    direction: Direction,
    left: usize,
    is_noted: bool,
    needs_values: bool,
    value_bytes_max: Option<usize>,
    /// About how many rows are taken, if that is below the limit.
    expected: usize,
    rows: Option<Rows<'t>>,
    /// Reads from the other end, for `next_back`.
    back: Option<Rows<'t>>,
    /// All remaining rows, if `next_back` was called on a limited scan.
    kept: Option<VecDeque<Row>>,
    /// What is returned in place of the first row.
    refusal: Option<Error>,
}

impl<'t> Scan<'t> {
    pub(crate) fn new(
        source: ScanSource<'t>,
        keyspace: KeyspaceId,
        range: KeyRange,
        refusal: Option<Error>,
    ) -> Scan<'t> {
        Scan {
            source,
            keyspace,
            range,
            direction: Direction::Forward,
            left: usize::MAX,
            is_noted: true,
            needs_values: true,
            value_bytes_max: None,
            expected: usize::MAX,
            rows: None,
            back: None,
            kept: None,
            refusal,
        }
    }

    /// Goes from the last key to the first. Call it before taking the first row.
    pub fn reverse(mut self) -> Scan<'t> {
        self.direction = Direction::Reverse;
        self
    }

    /// Stops after this many rows. Unlike `take`, it tells the database how many rows to fetch.
    pub fn limit(mut self, rows: usize) -> Scan<'t> {
        self.left = rows;
        self
    }

    /// Does not add the returned rows to the transaction's read set, for callers that pass on only
    /// some of them and add those with
    /// [`Transaction::note_scanned`](crate::Transaction::note_scanned).
    #[doc(hidden)]
    pub fn unnoted(mut self) -> Scan<'t> {
        self.is_noted = false;
        self
    }

    /// Sizes the first read-ahead for about this many rows.
    #[doc(hidden)]
    pub fn expecting(mut self, rows: usize) -> Scan<'t> {
        self.expected = rows;
        self
    }

    /// Lets large values be left out: they are not read, and their rows have empty ones.
    #[doc(hidden)]
    pub fn keys_only(mut self) -> Scan<'t> {
        self.needs_values = false;
        self
    }

    /// In a hashed keyspace, lets values of more than so many bytes be left out, for a caller that
    /// merges the rows with others. [`Scan::lacks_value`] says which are.
    #[doc(hidden)]
    pub fn leaving_out_above(mut self, bytes: Option<usize>) -> Scan<'t> {
        self.value_bytes_max = bytes;
        self
    }

    /// Returns true if the last row from `next` has an empty value in place of a longer one.
    #[doc(hidden)]
    pub fn lacks_value(&self) -> bool {
        matches!(&self.rows, Some(Rows::Hashed(rows)) if rows.lacks_value)
    }

    /// Passes each row by reference to a closure until it returns `Break`; returns the number of
    /// rows passed. Takes about half as long as iterating over the rows, which copies them.
    ///
    /// Versions that are deleted or overwritten meanwhile are kept as long as the closure runs, so
    /// it should not block.
    ///
    /// ```
    /// # use std::ops::ControlFlow;
    /// # let directory = std::env::temp_dir().join(format!("holm-visit-{}", std::process::id()));
    /// # let _ = std::fs::remove_dir_all(&directory);
    /// # let db = holm::Db::open(&directory)?;
    /// # let fruit = db.keyspace("fruit")?;
    /// # db.put(&fruit, "apple", "12")?;
    /// # db.put(&fruit, "banana", "3")?;
    /// let mut bytes = 0;
    /// let rows = db.snapshot().scan(&fruit, ..).visit(|_key, value| {
    ///     bytes += value.len();
    ///     ControlFlow::Continue(())
    /// })?;
    /// assert_eq!((rows, bytes), (2, 3));
    /// # drop(db);
    /// # std::fs::remove_dir_all(&directory)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Disk errors. The rows before the error have been passed to the closure.
    pub fn visit(mut self, mut take: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>) -> Result<usize> {
        if self.back.is_some() || self.kept.is_some() {
            let mut count = 0;
            for row in self {
                let row = row?;
                count += 1;
                if take(row.key(), row.value()).is_break() {
                    break;
                }
            }
            return Ok(count);
        }
        let mut rows = match self.rows.take() {
            Some(rows) => rows,
            None if self.left == 0 => return Ok(0),
            None => {
                let range = std::mem::replace(&mut self.range, KeyRange::all());
                self.start(range, self.direction)?
            }
        };
        rows.visit(self.left, take)
    }

    fn scan_of(&self, keys: KeyRange, direction: Direction) -> Result<transaction::Scan<'t>> {
        let rows = self.source.scan(keys, direction)?;
        Ok(if self.needs_values { rows } else { rows.keys_only() })
    }

    fn start(&self, range: KeyRange, direction: Direction) -> Result<Rows<'t>> {
        if let Some(refusal) = &self.refusal {
            return Err(refusal.clone());
        }
        if self.keyspace.buckets().is_some() {
            return self.start_in_buckets(range, direction);
        }
        let rows = self.scan_of(self.keyspace.range(&range), direction)?;
        let rows = rows.hiding_prefix(PREFIX_BYTES);
        let rows = if self.is_noted { rows } else { rows.unnoted() };
        let expected = self.left.min(self.expected);
        Ok(Rows::Ordered(if expected < usize::MAX { rows.expecting(expected) } else { rows }))
    }

    fn start_in_buckets(&self, range: KeyRange, direction: Direction) -> Result<Rows<'t>> {
        let parts = self.keyspace.ranges(&range).map(|part| self.source.part_of(part));
        let parts: Vec<_> = parts.filter(|part| !part.is_empty()).collect();
        if let (ScanSource::Transaction(txn), []) = (self.source, &parts[..]) {
            // A range that can have no key counts as a read, as in an ordered keyspace.
            let prefix = self.keyspace.prefix().to_vec();
            txn.scan(KeyRange::new(prefix.clone(), prefix), direction)?;
        }
        // Rows are spread evenly, and one more than expected saves another batch.
        let expected = (self.left.min(self.expected) / parts.len().max(1)).min(ROWS_AT_ONCE) + 1;
        let scan = |part: KeyRange| {
            let hidden = prefix_len(&part.start);
            let rows = self.scan_of(part, direction)?;
            Ok(rows.hiding_prefix(hidden).unnoted().expecting(expected))
        };
        let parts = parts.into_iter().map(scan).collect::<Result<Vec<_>>>()?;
        let reader = match self.source {
            ScanSource::Transaction(txn) if self.is_noted => Some(txn),
            _ => None,
        };
        let mut rows = Merged::new(self.keyspace, range, direction, parts, reader);
        rows.value_bytes_max = self.value_bytes_max;
        Ok(Rows::Hashed(rows))
    }

    /// Starts at the other end, and ends before the rows already returned from this one.
    fn start_back(&self) -> Result<Rows<'t>> {
        let mut range = self.range.clone();
        let last = self.rows.as_ref().and_then(Rows::last_returned);
        match (self.direction, last) {
            (_, None) => {}
            (Direction::Forward, Some(last)) => range.start = successor(last),
            (Direction::Reverse, Some(last)) => range.end = Some(Bytes::copy_from_slice(last)),
        }
        let direction = match self.direction {
            Direction::Forward => Direction::Reverse,
            Direction::Reverse => Direction::Forward,
        };
        self.start(range, direction)
    }

    /// Returns true if a row, found in the given direction, was already returned from the other
    /// end.
    fn has_met(row: &Row, other: Option<&Rows<'t>>, direction: Direction) -> bool {
        let Some(met) = other.and_then(Rows::last_returned) else { return false };
        match direction {
            Direction::Forward => row.key() >= met,
            Direction::Reverse => row.key() <= met,
        }
    }
}

impl Iterator for Scan<'_> {
    type Item = Result<Row>;

    fn next(&mut self) -> Option<Result<Row>> {
        if let Some(kept) = &mut self.kept {
            return kept.pop_front().map(Ok);
        }
        if self.left == 0 {
            return None;
        }
        if self.rows.is_none() {
            match self.start(self.range.clone(), self.direction) {
                Ok(rows) => self.rows = Some(rows),
                Err(error) => {
                    self.left = 0;
                    return Some(Err(error));
                }
            }
        }
        let row = self.rows.as_mut().and_then(Iterator::next);
        let row = row.filter(|row| match row {
            Ok(row) => !Self::has_met(row, self.back.as_ref(), self.direction),
            Err(_) => true,
        });
        self.left = match (&row, self.left) {
            // No limit, which `next_back` has to know.
            (Some(Ok(_)), usize::MAX) => usize::MAX,
            (Some(Ok(_)), left) => left - 1,
            _ => 0,
        };
        row
    }
}

/// `rev()` returns the same rows in the opposite order. With a limit these are still the first rows
/// of the range, and all of them are read first: for the last rows call [`Scan::reverse`].
impl DoubleEndedIterator for Scan<'_> {
    fn next_back(&mut self) -> Option<Result<Row>> {
        if self.kept.is_none() && !matches!(self.left, 0 | usize::MAX) {
            match self.by_ref().collect::<Result<VecDeque<Row>>>() {
                Ok(kept) => self.kept = Some(kept),
                Err(error) => return Some(Err(error)),
            }
        }
        if let Some(kept) = &mut self.kept {
            return kept.pop_back().map(Ok);
        }
        if self.left == 0 {
            return None;
        }
        if self.back.is_none() {
            match self.start_back() {
                Ok(rows) => self.back = Some(rows),
                Err(error) => {
                    self.left = 0;
                    return Some(Err(error));
                }
            }
        }
        let opposite = match self.direction {
            Direction::Forward => Direction::Reverse,
            Direction::Reverse => Direction::Forward,
        };
        let row = self.back.as_mut().and_then(Iterator::next);
        let row = row.filter(|row| match row {
            Ok(row) => !Self::has_met(row, self.rows.as_ref(), opposite),
            Err(_) => true,
        });
        if !matches!(row, Some(Ok(_))) {
            self.left = 0;
        }
        row
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use env::{ManualClock, SimDisk};

    use super::*;
    use crate::{Environment, Options};

    /// Takes rows from both ends: each bit of `pattern` chooses the end for one row, 1 for the
    /// back.
    fn take(mut scan: Scan<'_>, pattern: u32) -> Vec<Vec<u8>> {
        let (mut front, mut back) = (Vec::new(), Vec::new());
        for turn in 0.. {
            let is_back = pattern >> (turn % 16) & 1 == 1;
            let row = if is_back { scan.next_back() } else { scan.next() };
            let Some(row) = row else { break };
            let rows = if is_back { &mut back } else { &mut front };
            rows.push(row.unwrap().key().to_vec());
        }
        assert!(scan.next().is_none() && scan.next_back().is_none());
        front.extend(back.into_iter().rev());
        front
    }

    #[test]
    fn rows_taken_from_both_ends_are_those_of_one() {
        let environment = Environment {
            disk: Arc::new(SimDisk::new()),
            clock: Arc::new(ManualClock::new(1000)),
            seed: 1,
            has_background: false,
        };
        let db = Options::new().memory(8 << 20).open_in(environment, "db").unwrap();
        let rows = db.keyspace("rows").unwrap();
        let mut txn = db.begin();
        for key in 0..200u8 {
            txn.put(&rows, [key], [key]).unwrap();
        }
        txn.commit().unwrap();
        let txn = db.begin();
        for (limit, from) in [(usize::MAX, 0), (usize::MAX, 150), (usize::MAX, 199), (7, 0), (0, 0)]
        {
            for pattern in [0, 0xffff, 0xaaaa, 0x0f01, 0x7fff, 0xff00] {
                let scan = || txn.scan(&rows, [from]..).limit(limit);
                let expected: Vec<_> = scan().map(|row| row.unwrap().key().to_vec()).collect();
                assert_eq!(take(scan(), pattern), expected, "{limit} from {from}, {pattern:x}");
                let reversed = scan().reverse().map(|row| row.unwrap().key().to_vec());
                let reversed: Vec<_> = reversed.collect();
                assert_eq!(take(scan().reverse(), pattern), reversed, "{limit}, {pattern:x}");
            }
        }
    }
}
