//! A scan among the steps of a batch: stored rows, page by page, under the writes of earlier steps.
//!
//! ```text
//!   stored     1 2 │ 3 4 5 6 │ 7 …      two rows are wanted; pages double in length
//!   written    ✗ ✗ │ ✗   ✗ + │ ✗
//!   returned       │   4   6 │
//! ```
//!
//! Only the puts among the keys of those pages are looked at. A page begins behind the keys that
//! earlier scans have found deleted, so a batch that takes rows from a queue reads each about once.

use std::collections::BTreeMap;
use std::ops::Bound;

use base::range::successor;
use base::{KeyRange, KeyspaceId, Timestamp, key};
use bytes::Bytes;
use transaction::{Direction, Emptied};

/// A key of the user, and its value.
pub(super) type Row = (Bytes, Bytes);

/// What the steps have written, as scans need it. The buckets of a hashed keyspace count as one.
#[derive(Default)]
pub(super) struct Written {
    /// The ranges that they have emptied.
    emptied: Emptied,
    /// The rows that they have put. Among all writes, each scan would pass the deletes again.
    puts: BTreeMap<Bytes, Bytes>,
}

/// All steps read at one timestamp, so any one can stand for it.
const READ_TS: Timestamp = Timestamp::ZERO;

fn without_buckets(id: KeyspaceId) -> KeyspaceId {
    KeyspaceId(id.number())
}

impl Written {
    /// Records that a step puts a row, or deletes it.
    pub(super) fn note(&mut self, id: KeyspaceId, key: &[u8], value: Option<&Bytes>) {
        let key = Bytes::from(without_buckets(id).encode(key));
        match value {
            Some(value) => {
                self.emptied.cut(&key);
                self.puts.insert(key, value.clone());
            }
            None => drop(self.puts.remove(&key)),
        }
    }

    /// Returns the first `limit` rows that steps have put in a range.
    fn first_puts(
        &self,
        id: KeyspaceId,
        keys: &KeyRange,
        way: Direction,
        limit: usize,
    ) -> Vec<Row> {
        let keys = without_buckets(id).range(keys);
        if keys.is_empty() {
            return Vec::new();
        }
        let end = keys.end.map_or(Bound::Unbounded, Bound::Excluded);
        let puts = self.puts.range((Bound::Included(keys.start), end));
        let puts = puts.map(|(key, value)| (key::user_key(key), value.clone()));
        match way {
            Direction::Forward => puts.take(limit).collect(),
            Direction::Reverse => puts.rev().take(limit).collect(),
        }
    }

    /// Records the first row of a range, or that it has none.
    fn note_first(&mut self, id: KeyspaceId, keys: &KeyRange, way: Direction, first: Option<&Row>) {
        let id = without_buckets(id);
        let first = first.map(|(key, _)| id.encode(key));
        self.emptied.add(&id.range(keys), way, READ_TS, first.as_deref());
    }

    /// Returns a range without the emptied keys at its beginning; `None` if that leaves none.
    fn skip(&self, id: KeyspaceId, keys: KeyRange, way: Direction) -> Option<KeyRange> {
        match self.emptied.rest_of(&without_buckets(id).range(&keys), way, READ_TS) {
            Some(rest) => (!rest.is_empty()).then(|| key::user_range(&rest)),
            None => Some(keys),
        }
    }
}

/// One scan.
pub(super) struct StepScan {
    id: KeyspaceId,
    range: KeyRange,
    direction: Direction,
    limit: usize,
    /// The keys that no page has covered, and the length of the next page.
    unread: Option<KeyRange>,
    page: usize,
    rows: Vec<Row>,
}

impl StepScan {
    pub(super) fn new(
        id: KeyspaceId,
        range: KeyRange,
        (direction, limit): (Direction, usize),
        written: &Written,
    ) -> StepScan {
        let unread = written.skip(id, range.clone(), direction);
        StepScan { id, range, direction, limit, unread, page: limit, rows: Vec::new() }
    }

    /// Returns the range and the number of the stored rows to read next; `None` if it has enough.
    pub(super) fn next_page(&self) -> Option<(KeyRange, usize)> {
        self.unread.clone().filter(|_| self.wanted() > 0).map(|keys| (keys, self.page))
    }

    /// Returns the number of rows that it lacks.
    pub(super) fn wanted(&self) -> usize {
        self.limit - self.rows.len()
    }

    /// Adds the stored rows of a page that no step has written. `last` is the last key of the page,
    /// written or not, unless the range has ended there.
    pub(super) fn add_page(
        &mut self,
        mut rows: Vec<Row>,
        last: Option<&Bytes>,
        written: &mut Written,
    ) {
        let Some(unread) = self.unread.take() else { return };
        let (covered, rest) = cut(unread, last, self.direction);
        self.page = self.page.saturating_mul(2);
        let wanted = self.wanted();
        rows.extend(written.first_puts(self.id, &covered, self.direction, wanted));
        rows.sort_by(|(one, _), (next, _)| match self.direction {
            Direction::Forward => one.cmp(next),
            Direction::Reverse => next.cmp(one),
        });
        written.note_first(self.id, &covered, self.direction, rows.first());
        self.rows.extend(rows.into_iter().take(wanted));
        let rest = rest.filter(|rest| !rest.is_empty());
        self.unread = rest.and_then(|rest| written.skip(self.id, rest, self.direction));
    }

    /// Returns the rows, and the keys that count as read.
    pub(super) fn end(self) -> (Vec<Row>, KeyRange) {
        let last = self.rows.last().filter(|_| self.wanted() == 0);
        let (read, _) = cut(self.range, last.map(|(key, _)| key), self.direction);
        (self.rows, read)
    }
}

/// Returns the keys that a scan has passed at its `last` one, and the rest; all without a last one.
fn cut(keys: KeyRange, last: Option<&Bytes>, direction: Direction) -> (KeyRange, Option<KeyRange>) {
    let Some(last) = last else { return (keys, None) };
    let border = if direction == Direction::Forward { successor(last) } else { last.clone() };
    let lower = KeyRange { start: keys.start, end: Some(border.clone()) };
    let upper = KeyRange { start: border, end: keys.end };
    if direction == Direction::Forward { (lower, Some(upper)) } else { (upper, Some(lower)) }
}

#[cfg(test)]
mod tests {
    use env::random::SeededRandom;
    use transaction::WriteSet;

    use super::*;

    /// A batch, and the rows as it has to see them.
    struct Batch {
        id: KeyspaceId,
        stored: BTreeMap<Bytes, Bytes>,
        seen: BTreeMap<Bytes, Bytes>,
        writes: WriteSet,
        written: Written,
        rows_read: usize,
    }

    fn key(number: u64) -> Bytes {
        format!("{number:04}").into()
    }

    fn first(rows: &BTreeMap<Bytes, Bytes>, keys: &KeyRange, how: (Direction, usize)) -> Vec<Row> {
        let mut rows = Vec::from_iter(rows.iter().filter(|(key, _)| keys.contains(key)));
        if how.0 == Direction::Reverse {
            rows.reverse();
        }
        rows.into_iter().take(how.1).map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    impl Batch {
        fn new(id: KeyspaceId, keys: impl Iterator<Item = u64>) -> Batch {
            let stored: BTreeMap<_, _> = keys.map(|it| (key(it), Bytes::from("stored"))).collect();
            let (writes, written) = Default::default();
            Batch { id, seen: stored.clone(), stored, writes, written, rows_read: 0 }
        }

        fn write(&mut self, key: Bytes, value: Option<Bytes>) {
            self.writes.write(self.id.encode(&key).into(), value.clone()).unwrap();
            self.seen.remove(&key);
            self.written.note(self.id, &key, value.as_ref());
            if let Some(value) = value {
                self.seen.insert(key, value);
            }
        }

        fn scan(&mut self, range: KeyRange, how: (Direction, usize)) -> Vec<Row> {
            let mut scan = StepScan::new(self.id, range.clone(), how, &self.written);
            while let Some((keys, page)) = scan.next_page() {
                let mut rows = first(&self.stored, &keys, (how.0, page));
                self.rows_read += rows.len();
                let last = rows.last().filter(|_| rows.len() == page).map(|(key, _)| key.clone());
                rows.retain(|(key, _)| !self.writes.contains(&self.id.encode(key)));
                scan.add_page(rows, last.as_ref(), &mut self.written);
            }
            let (rows, read) = scan.end();
            assert_eq!(rows, first(&self.seen, &range, how), "{range:?} {how:?}");
            assert_eq!(rows, first(&self.seen, &read, (how.0, usize::MAX)), "{read:?}");
            assert!(rows.len() == how.1 || read == range, "{read:?} of {range:?}");
            rows
        }
    }

    fn keyspaces() -> [KeyspaceId; 2] {
        [KeyspaceId(7), KeyspaceId::hashed(7, 4).unwrap()]
    }

    #[test]
    fn scans_see_the_writes_of_earlier_steps() {
        for seed in 0..200 {
            let random = &mut SeededRandom::new(seed);
            let id = keyspaces()[seed as usize % 2];
            let mut batch = Batch::new(id, (0..30).filter(|_| random.chance(600)));
            for step in 0..60 {
                let value = random.chance(200).then(|| key(step));
                batch.write(key(random.below(30)), value);
                let start = if random.chance(500) { Bytes::new() } else { key(random.below(30)) };
                let end = random.chance(500).then(|| key(random.below(31)).max(start.clone()));
                let direction = [Direction::Forward, Direction::Reverse][random.below(2) as usize];
                let limit = [1, 2, 5, usize::MAX][random.below(4) as usize];
                batch.scan(KeyRange { start, end }, (direction, limit));
            }
        }
    }

    /// Each scan read as many rows as were deleted before it.
    #[test]
    fn short_scans_between_deletes_read_few_rows() {
        const STEPS: u64 = 200;
        let ways = [Direction::Forward, Direction::Reverse];
        for (id, limit) in keyspaces().into_iter().flat_map(|id| [(id, 1), (id, 3)]) {
            for direction in ways {
                let mut batch = Batch::new(id, 0..5 * STEPS);
                for step in 0..STEPS {
                    let (last, _) = batch.scan(KeyRange::all(), (direction, limit)).pop().unwrap();
                    batch.write(last, None);
                    batch.write(key(2 * STEPS + step), None);
                }
                assert!(batch.rows_read <= 3 * limit * STEPS as usize, "{}", batch.rows_read);
            }
        }
    }
}
