//! Ranges in which a transaction sees no row, because it has deleted all of them.
//!
//! ```text
//!   stored            1 2 3 4 5 6 7 8 9
//!   buffered writes   ✗ ✗ ✗ ✗ ✗ ✗
//!   emptied           '----------'^ a scan from the start begins here
//! ```
//!
//! Without them, a transaction that takes rows from the head of a queue would step over all earlier
//! ones for each. The writes alone do not show such a range: stored rows may lie between them. So a
//! scan reports where it found its first row. What a scan skips still counts as read.
//!
//! # Invariants
//! * The ranges neither overlap nor touch, and have no row at one read timestamp.

use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use base::range::successor;
use base::{KeyRange, Timestamp};
use bytes::Bytes;

use crate::Direction;

/// The emptied ranges of a transaction, as engine keys.
#[derive(Debug, Default)]
pub struct Emptied {
    ends_by_start: BTreeMap<Bytes, Bytes>,
    read_ts: Timestamp,
}

impl Emptied {
    /// Returns a scan's range without the emptied keys at which the scan would begin; `None` if
    /// there are none.
    pub fn rest_of(
        &self,
        range: &KeyRange,
        direction: Direction,
        read_ts: Timestamp,
    ) -> Option<KeyRange> {
        let (start, end) = (&range.start, range.end.as_ref().filter(|_| read_ts == self.read_ts)?);
        let (start, end) = match direction {
            Direction::Forward => {
                (self.last(Included(start)).filter(|(_, to)| start < to)?.1.min(end), end)
            }
            Direction::Reverse => {
                (start, self.last(Excluded(end)).filter(|(_, to)| end <= to)?.0.max(start))
            }
        };
        Some(KeyRange { start: start.clone(), end: Some(end.clone()) })
    }

    /// Records the key of the first row that a scan has found, or that it has found none.
    pub fn add(
        &mut self,
        range: &KeyRange,
        direction: Direction,
        read_ts: Timestamp,
        first: Option<&[u8]>,
    ) {
        if std::mem::replace(&mut self.read_ts, read_ts) != read_ts {
            self.clear();
        }
        let KeyRange { mut start, end: Some(mut end) } = range.clone() else { return };
        match (first, direction) {
            (Some(first), Direction::Forward) => end = Bytes::copy_from_slice(first),
            (Some(first), Direction::Reverse) => start = successor(first),
            (None, _) => {}
        }
        self.merge(start, end);
    }

    /// Adds a key that the transaction has deleted, if a range touches it. So one that was
    /// [cut](Emptied::cut) there is whole again.
    #[inline]
    pub fn join(&mut self, key: &Bytes) {
        if !self.ends_by_start.is_empty() {
            let end = successor(key);
            if self.last(Included(&end)).is_some_and(|(_, to)| key <= to) {
                self.merge(key.clone(), end);
            }
        }
    }

    /// Adds a range, as one with those that it overlaps or touches.
    fn merge(&mut self, mut start: Bytes, mut end: Bytes) {
        while let Some((from, to)) = self.last(Included(&end)).filter(|(_, to)| start <= *to) {
            let from = from.clone();
            end = end.max(to.clone());
            self.ends_by_start.remove(&from);
            start = start.min(from);
        }
        self.insert(start, end);
    }

    /// Splits the range in which the transaction puts a row, if there is one.
    #[inline]
    pub fn cut(&mut self, key: &[u8]) {
        if !self.ends_by_start.is_empty()
            && let Some((from, to)) = self.last(Included(key)).filter(|(_, to)| key < &to[..])
        {
            let (from, to) = (from.clone(), to.clone());
            self.ends_by_start.remove(&from);
            self.insert(from, Bytes::copy_from_slice(key));
            self.insert(successor(key), to);
        }
    }

    /// Forgets all ranges, after writes were taken back.
    pub fn clear(&mut self) {
        self.ends_by_start.clear();
    }

    /// Returns the last range that starts within a bound.
    fn last(&self, until: Bound<&[u8]>) -> Option<(&Bytes, &Bytes)> {
        self.ends_by_start.range::<[u8], _>((Unbounded, until)).next_back()
    }

    fn insert(&mut self, start: Bytes, end: Bytes) {
        if start < end {
            self.ends_by_start.insert(start, end);
        }
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    /// Each scan of a stack stepped over all rows that were taken before the last push.
    #[test]
    fn a_range_is_whole_again_once_the_row_that_was_put_in_it_is_deleted() {
        let (mut emptied, range) = (Emptied::default(), KeyRange::from("a".."z"));
        emptied.add(&range, Direction::Reverse, Timestamp::ZERO, Some(b"c"));
        emptied.cut(b"m");
        emptied.join(&"m".into());
        let rest = emptied.rest_of(&range, Direction::Reverse, Timestamp::ZERO);
        assert_eq!(rest, Some(("a".."c\0").into()));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn a_scan_skips_no_row_and_all_that_the_last_one_has_passed(
            ops in proptest::collection::vec((0..9u8, 0..20u8, 1..20u8), 1..100),
        ) {
            let (mut emptied, mut ts) = (Emptied::default(), Timestamp::from_raw(1));
            let mut rows: BTreeSet<_> = (0..20).map(|key| vec![key]).collect();
            for (kind, key, len) in ops {
                let range = KeyRange::from(vec![key]..vec![key + len]);
                if kind < 2 {
                    // Its own put, or that of another transaction before the snapshot moves.
                    if kind == 0 { emptied.cut(&[key]) } else { ts = ts.next() }
                    rows.insert(vec![key]);
                    continue;
                }
                if kind == 8 {
                    emptied.join(&vec![key].into());
                    rows.remove(&vec![key]);
                    continue;
                }
                let direction = if kind < 5 { Direction::Forward } else { Direction::Reverse };
                let first_in = |range: &KeyRange| {
                    let mut found = rows.iter().filter(|key| range.contains(key)).cloned();
                    if direction == Direction::Forward { found.next() } else { found.next_back() }
                };
                let rest = emptied.rest_of(&range, direction, ts).unwrap_or(range.clone());
                let first = first_in(&rest);
                prop_assert_eq!(&first, &first_in(&range));
                emptied.add(&rest, direction, ts, first.as_deref());
                let rest = emptied.rest_of(&range, direction, ts).unwrap_or(range);
                match (&first, direction) {
                    (None, _) => prop_assert!(rest.is_empty()),
                    (Some(key), Direction::Forward) => prop_assert_eq!(&rest.start, key),
                    (Some(key), _) => prop_assert_eq!(rest.end, Some(successor(key))),
                }
                first.map(|key| rows.remove(&key));
            }
        }
    }
}
