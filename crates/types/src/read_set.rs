//! What a serializable transaction has read: keys, and the parts of ranges it truly scanned.
//!
//! ```text
//!   scan a..z limit 3     a───────c════f════k·············z     recorded: [a, k] as start..k\0
//!                                 1    2    3 (last row seen)
//!   scan a..z to its end  a───────c════f════k═════════════z     recorded: a..z
//! ```
//!
//! The gaps between the rows count as read, and so does an empty range: a row that another
//! transaction inserts there is a phantom, and conflicts.

use std::collections::BTreeSet;

use base::{KeyRange, KeyspaceId, key};
use bytes::Bytes;

use crate::write_set::signature_of;

/// Number of keys that are kept as points before they are coarsened to ranges. 64 Ki keys of usual
/// size are a few MiB; a transaction that reads more has effectively read ranges.
const POINTS_MAX: usize = 64 << 10;

/// The same for their bytes, which have to fit into the message of a commit beside its writes.
const POINTS_BYTES_MAX: usize = 8 << 20;

/// Number of ranges up to which each bucket of a hashed keyspace gets its own. A transaction with
/// more has effectively read the whole keyspace.
const RANGES_MAX: usize = 64 << 10;

/// Memory for a key or a range besides its bytes.
const ENTRY_BYTES: usize = 64;

/// The keys and ranges read so far.
#[derive(Default, Debug)]
pub struct ReadSet {
    points: BTreeSet<Bytes>,
    points_bytes: usize,
    /// Sorted by start, not overlapping.
    ranges: Vec<KeyRange>,
    signature: u64,
}

impl ReadSet {
    /// Records the read of one key, present or absent.
    pub fn add_point(&mut self, key: Bytes) {
        if self.points.contains(&key) || self.ranges_contain(&key) {
            return;
        }
        self.signature |= signature_of(&key);
        self.points_bytes += key.len();
        self.points.insert(key);
        if self.points.len() > POINTS_MAX || self.points_bytes > POINTS_BYTES_MAX {
            self.coarsen();
        }
    }

    /// Records a scanned range.
    pub fn add_range(&mut self, range: KeyRange) {
        if range.is_empty() || cfg!(mutant = "forgets_scans") {
            return;
        }
        let is_before = |other: &KeyRange| other.end.as_ref().is_some_and(|end| *end < range.start);
        let is_reached =
            |other: &KeyRange| range.end.as_ref().is_none_or(|end| other.start <= *end);
        let from = self.ranges.partition_point(is_before);
        let until = self.ranges.partition_point(is_reached);
        if from == until {
            return self.ranges.insert(from, range);
        }
        let start = self.ranges[from].start.clone().min(range.start);
        let last = &self.ranges[until - 1];
        let end = match (&last.end, range.end) {
            (Some(a), Some(b)) => Some(a.clone().max(b)),
            _ => None,
        };
        self.ranges.splice(from..until, [KeyRange { start, end }]);
    }

    /// Records a scanned range of a keyspace, in each of its buckets if it is hashed.
    pub fn add_scanned(&mut self, keyspace: KeyspaceId, user_keys: &KeyRange) {
        let ranges = keyspace.ranges(user_keys);
        if user_keys.is_empty() || cfg!(mutant = "forgets_scans") {
            return;
        }
        if ranges.len() == 1 || self.ranges.len() + ranges.len() > RANGES_MAX {
            return self.add_range(keyspace.range(user_keys));
        }
        // Both parts are sorted, so this takes one pass, and not one for each bucket.
        self.ranges.extend(ranges);
        self.ranges.sort_by(|one, next| one.start.cmp(&next.start));
        self.ranges.dedup_by(|next, last| {
            let touches = last.end.as_ref().is_none_or(|end| *end >= next.start);
            if touches && next.end.as_ref().is_none_or(|end| last.end.as_ref() < Some(end)) {
                last.end = last.end.take().and(next.end.take());
            }
            touches
        });
    }

    /// Returns true if nothing was read.
    pub fn is_empty(&self) -> bool {
        self.points.is_empty() && self.ranges.is_empty()
    }

    /// Returns the approximate memory it takes, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let points = self.points.iter().map(|key| key.len() + ENTRY_BYTES);
        let ranges = self.ranges.iter().map(|KeyRange { start, end }| {
            start.len() + end.as_ref().map_or(0, Bytes::len) + ENTRY_BYTES
        });
        points.chain(ranges).sum()
    }

    /// Returns true if the key was read as a point.
    pub fn contains_point(&self, key: &[u8]) -> bool {
        self.points.contains(key)
    }

    /// Returns the scanned range that the key lies in.
    pub fn range_of(&self, key: &[u8]) -> Option<&KeyRange> {
        let after = self.ranges.partition_point(|range| &range.start[..] <= key);
        self.ranges[..after].last().filter(|range| range.contains(key))
    }

    fn ranges_contain(&self, key: &[u8]) -> bool {
        !self.ranges.is_empty() && self.range_of(key).is_some()
    }

    /// Returns the keys read as points, in order.
    pub fn points(&self) -> impl ExactSizeIterator<Item = &Bytes> {
        self.points.iter()
    }

    /// Returns the scanned ranges, in order.
    pub fn ranges(&self) -> &[KeyRange] {
        &self.ranges
    }

    /// Returns a word with one bit set for each key read as a point.
    pub fn signature(&self) -> u64 {
        self.signature
    }

    /// Replaces the points by ranges over runs of them, to bound the memory. This claims more than
    /// was read, which can only cause unnecessary conflicts.
    fn coarsen(&mut self) {
        /// Points that become one range: a hundredfold saving leaves ranges still narrow.
        const RUN: usize = 128;
        let points: Vec<Bytes> = std::mem::take(&mut self.points).into_iter().collect();
        // No range may reach over other keyspaces: a client need not even know their names.
        let keyspace = |key: &Bytes| key::decode(key).map(|(id, _)| id);
        let keyspaces = points.chunk_by(|one, next| keyspace(one) == keyspace(next));
        for run in keyspaces.flat_map(|points| points.chunks(RUN)) {
            if let (Some(first), Some(last)) = (run.first(), run.last()) {
                self.add_range(KeyRange {
                    start: first.clone(),
                    end: Some(base::range::successor(last)),
                });
            }
        }
        (self.signature, self.points_bytes) = (0, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ranges(set: &ReadSet) -> String {
        set.ranges().iter().map(|range| format!("{range} ")).collect()
    }

    #[test]
    fn many_keys_become_ranges_inside_of_their_keyspaces() {
        let mut set = ReadSet::default();
        for (id, count) in [(1, 100), (3, 70_000_u32)] {
            (0..count)
                .for_each(|key| set.add_point(KeyspaceId(id).encode(&key.to_be_bytes()).into()));
        }
        assert!(!set.ranges().is_empty());
        let between = KeyspaceId(2).range(&KeyRange::all());
        assert!(set.ranges().iter().all(|range| !range.overlaps(&between)));
    }

    #[test]
    fn ranges_that_touch_become_one() {
        let mut set = ReadSet::default();
        set.add_range((b"c"..b"e").into());
        set.add_range((b"m"..b"p").into());
        set.add_range((b"a"..b"b").into());
        set.add_range((b"x"..).into());
        assert_eq!(ranges(&set), "a..b c..e m..p x.. ");
        set.add_range((b"e"..b"m").into());
        assert_eq!(ranges(&set), "a..b c..p x.. ");
        set.add_range((b"d"..b"f").into());
        set.add_range((b"o"..b"y").into());
        assert_eq!(ranges(&set), "a..b c.. ");
        assert!(set.range_of(b"b").is_none() && set.range_of(b"zz").is_some());
    }

    #[test]
    fn a_scan_of_a_hashed_keyspace_is_a_range_in_each_bucket() {
        let id = KeyspaceId::hashed(1, 3).unwrap();
        let mut set = ReadSet::default();
        let user_ranges = |set: &ReadSet| {
            set.ranges().iter().map(|range| base::key::user_range(range).to_string()).collect()
        };
        let check = |set: &ReadSet, expected: &[&str]| {
            let found: Vec<String> = user_ranges(set);
            assert_eq!(found, expected);
        };
        set.add_scanned(id, &(b"c"..b"e").into());
        check(&set, &["c..e"; 3]);
        set.add_scanned(id, &(b"m"..b"p").into());
        check(&set, &["c..e", "m..p"].repeat(3));
        set.add_scanned(id, &(b"d"..b"m").into());
        check(&set, &["c..p"; 3]);
        set.add_scanned(id, &(b"d"..b"f").into());
        set.add_scanned(id, &(b"f"..b"f").into());
        check(&set, &["c..p"; 3]);
        set.add_scanned(id, &(b"x"..).into());
        check(&set, &["c..p", "x..", "c..p", "x..", "c..p", "x.."]);
        set.add_scanned(id, &(..).into());
        assert_eq!(set.ranges(), [id.range(&(..).into())]);
    }

    #[test]
    fn a_transaction_with_very_many_scans_has_read_the_whole_keyspace() {
        let id = KeyspaceId::hashed(1, 1024).unwrap();
        let mut set = ReadSet::default();
        for n in 0..100u32 {
            let scanned = (2 * n).to_be_bytes()..(2 * n + 1).to_be_bytes();
            set.add_scanned(id, &scanned.clone().into());
            assert!(set.ranges().len() <= RANGES_MAX);
            assert!(set.range_of(&id.encode(&scanned.start)).is_some());
        }
        assert_eq!(set.ranges(), [id.range(&(..).into())]);
    }

    #[test]
    fn long_keys_become_ranges_sooner() {
        let mut set = ReadSet::default();
        let key = |n: u32| Bytes::from(n.to_be_bytes().repeat(4000));
        (0..2000).for_each(|n| set.add_point(key(n)));
        assert!(set.memory_bytes() < POINTS_BYTES_MAX + (1 << 20));
        assert!((0..2000).map(key).all(|key| set.contains_point(&key) || set.ranges_contain(&key)));
    }

    #[test]
    fn very_many_points_become_ranges() {
        let mut set = ReadSet::default();
        for n in 0..=POINTS_MAX as u32 {
            set.add_point(Bytes::copy_from_slice(&n.to_be_bytes()));
        }
        assert_eq!(set.points().len(), 0);
        assert!((0..=POINTS_MAX as u32).all(|n| set.range_of(&n.to_be_bytes()).is_some()));
        assert!(set.ranges().len() <= POINTS_MAX / 128 + 1);
    }
}
