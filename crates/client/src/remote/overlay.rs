//! Merges a transaction's own writes with the rows that a server returns in pages.
//!
//! ```text
//!   stored, page by page      a1      c1  d1 │      f1
//!   buffered writes               b9      d✗ │  e9          (✗ deletes)
//!   the scan                  a1  b9  c1     │  e9  f1
//! ```
//!
//! # Invariants
//! * A buffered write is only returned once the stored row after it is known, because the next page
//!   may begin with a smaller key.

use std::cmp::Ordering;
use std::collections::VecDeque;

use base::key::PREFIX_BYTES;
use base::{KeyRange, Timestamp};
use bytes::Bytes;
use types::{Direction, Emptied, WriteSet};

use crate::scan::Row;

/// The position of a scan in the buffered writes.
pub(crate) struct Overlay {
    /// The scanned range, as engine keys.
    range: KeyRange,
    direction: Direction,
    /// The last buffered write that was returned or that hid a row.
    passed: Option<Bytes>,
}

/// Number of writes in the range that are searched for deletions. If others hide rows, too, the
/// scan asks for more.
const COUNTED_MAX: usize = 64;

/// The next result of the merge.
#[derive(Debug)]
pub(crate) enum Merged {
    Row(Row),
    /// The next page is needed to continue.
    Page,
    End,
}

impl Overlay {
    pub(crate) fn new(range: KeyRange, is_reverse: bool) -> Overlay {
        let direction = if is_reverse { Direction::Reverse } else { Direction::Forward };
        Overlay { range, direction, passed: None }
    }

    /// Shortens the range by the emptied keys at which the scan would begin. `user_keys` is that
    /// range for the server, and is shortened alike.
    pub(crate) fn skip(&mut self, emptied: &Emptied, read_ts: Timestamp, user_keys: &mut KeyRange) {
        let Some(rest) = emptied.rest_of(&self.range, self.direction, read_ts) else { return };
        match self.direction {
            _ if rest.is_empty() => user_keys.end = Some(user_keys.start.clone()),
            Direction::Forward => user_keys.start = rest.start.slice(PREFIX_BYTES..),
            Direction::Reverse => {
                user_keys.end = rest.end.as_ref().map(|end| end.slice(PREFIX_BYTES..))
            }
        }
        self.range = rest;
    }

    /// Records the keys before the first row as emptied, if the scan has met buffered writes.
    pub(crate) fn note_first(&self, row: Option<&Row>, emptied: &mut Emptied, read_ts: Timestamp) {
        if let Some(passed) = &self.passed {
            let first = row.map(|row| [&passed[..PREFIX_BYTES], row.key()].concat());
            emptied.add(&self.range, self.direction, read_ts, first.as_deref());
        }
    }

    /// Returns the number of deletions among the first writes of the range.
    pub(crate) fn first_deletions(&self, writes: &WriteSet) -> usize {
        let next = |passed: Option<&Bytes>| writes.next_in(&self.range, self.direction, passed);
        let inside = std::iter::successors(next(None), |(key, _)| next(Some(key)));
        inside.take(COUNTED_MAX).filter(|(_, value)| value.is_none()).count()
    }

    /// Returns the next result, given the remaining rows of the page and whether it is the last
    /// page.
    pub(crate) fn next(
        &mut self,
        writes: &WriteSet,
        page: &mut VecDeque<Row>,
        is_last: bool,
    ) -> Merged {
        loop {
            if page.is_empty() && !is_last {
                return Merged::Page;
            }
            let own = writes.next_in(&self.range, self.direction, self.passed.as_ref());
            let Some((key, value)) = own else {
                return page.pop_front().map_or(Merged::End, Merged::Row);
            };
            if let Some(stored) = page.front() {
                let order = key[PREFIX_BYTES..].cmp(stored.key());
                match (order, self.direction) {
                    // The write hides the row.
                    (Ordering::Equal, _) => drop(page.pop_front()),
                    (Ordering::Less, Direction::Forward)
                    | (Ordering::Greater, Direction::Reverse) => {}
                    _ => return page.pop_front().map_or(Merged::End, Merged::Row),
                }
            }
            self.passed = Some(key.clone());
            if let Some(value) = value {
                return Merged::Row(Row::new(key.slice(PREFIX_BYTES..), value.clone()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use base::KeyspaceId;
    use env::SeededRandom;

    use super::*;

    const SPACE: KeyspaceId = KeyspaceId(7);

    /// Rows by key; the model applies each write directly.
    type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

    fn key(random: &mut SeededRandom) -> Vec<u8> {
        // Short keys of few letters, so that some are prefixes of others and some are empty.
        (0..random.below(4)).map(|_| b'a' + random.below(3) as u8).collect()
    }

    fn write(set: &mut WriteSet, model: &mut Rows, random: &mut SeededRandom) {
        let key = key(random);
        let engine_key = Bytes::from(SPACE.encode(&key));
        if random.chance(400) {
            set.write(engine_key, None).unwrap();
            model.remove(&key);
        } else {
            let value = random.next_u64().to_le_bytes().to_vec();
            set.write(engine_key, Some(value.clone().into())).unwrap();
            model.insert(key, value);
        }
    }

    /// Collects the rows of a scan, with pages of random lengths, including empty ones.
    fn scan(
        range: &KeyRange,
        is_reverse: bool,
        set: &WriteSet,
        stored: &Rows,
        random: &mut SeededRandom,
    ) -> Vec<Row> {
        let mut stored: VecDeque<Row> = stored
            .iter()
            .filter(|(key, _)| range.contains(key))
            .map(|(key, value)| Row::new(key.clone().into(), value.clone().into()))
            .collect();
        if is_reverse {
            stored = stored.into_iter().rev().collect();
        }
        let mut overlay = Overlay::new(SPACE.range(range), is_reverse);
        let (mut page, mut is_last, mut rows) = (VecDeque::new(), false, Vec::new());
        loop {
            match overlay.next(set, &mut page, is_last) {
                Merged::Row(row) => rows.push(row),
                Merged::End => return rows,
                Merged::Page => {
                    let count = random.below(4).min(stored.len() as u64) as usize;
                    page.extend(stored.drain(..count));
                    is_last = stored.is_empty() && random.chance(500);
                }
            }
        }
    }

    #[test]
    fn scans_show_what_a_map_with_the_writes_in_it_would() {
        for seed in 0..3000 {
            let mut random = SeededRandom::new(seed);
            let mut model = Rows::new();
            for _ in 0..random.below(30) {
                model.insert(key(&mut random), b"stored".to_vec());
            }
            let stored = model.clone();
            let mut set = WriteSet::default();
            // Writes of the neighbouring keyspaces must not appear.
            for neighbour in [KeyspaceId(6), KeyspaceId(8)] {
                set.write(neighbour.encode(b"b").into(), Some("x".into())).unwrap();
            }
            for _ in 0..random.below(4) {
                let mark = (set.savepoint(), model.clone());
                (0..random.below(10)).for_each(|_| write(&mut set, &mut model, &mut random));
                if random.chance(300) {
                    set.rollback_to(mark.0).unwrap();
                    model = mark.1;
                }
            }
            let (a, b) = (key(&mut random), key(&mut random));
            let range = match random.below(4) {
                0 => KeyRange::all(),
                1 => (a..).into(),
                _ => (a..b).into(),
            };
            let mut expected: Vec<Row> = model
                .iter()
                .filter(|(key, _)| range.contains(key))
                .map(|(key, value)| Row::new(key.clone().into(), value.clone().into()))
                .collect();
            assert_eq!(scan(&range, false, &set, &stored, &mut random), expected, "seed {seed}");
            expected.reverse();
            assert_eq!(scan(&range, true, &set, &stored, &mut random), expected, "seed {seed}");
        }
    }
}
