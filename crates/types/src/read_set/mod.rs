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

mod hashed;
mod ranges;

use std::collections::BTreeSet;
use std::sync::OnceLock;

use base::{KeyRange, KeyspaceId, key};
use bytes::Bytes;

use self::hashed::HashedScans;
use self::ranges::{Ranges, find, span};
use crate::write_set::signature_of;

/// Number of keys that are kept as points before they are coarsened to ranges. 64 Ki keys of usual
/// size are a few MiB; a transaction that reads more has effectively read ranges.
const POINTS_MAX: usize = 64 << 10;

/// The same for their bytes, which have to fit into the message of a commit beside its writes.
const POINTS_BYTES_MAX: usize = 8 << 20;

/// The same for the bounds of ranges. It also holds for those of hashed keyspaces in all their
/// buckets, which go into the log with a commit in several shards.
const RANGES_BYTES_MAX: usize = 7 << 20;

/// Memory for a key or a range besides its bytes.
const ENTRY_BYTES: usize = 64;

/// The keys and ranges read so far.
#[derive(Default, Debug)]
pub struct ReadSet {
    points: BTreeSet<Bytes>,
    points_bytes: usize,
    ranges: Ranges,
    hashed: HashedScans,
    /// Both in order, from when that was needed until the next scan.
    all: OnceLock<Vec<KeyRange>>,
    signature: u64,
}

impl ReadSet {
    /// Records the read of one key, present or absent.
    pub fn add_point(&mut self, key: Bytes) {
        if self.points.contains(&key) || self.ranges.surely_contain(&key) {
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
        self.all.take();
        self.ranges.add(range);
    }

    /// Records a scanned range of a keyspace, in each of its buckets if it is hashed.
    pub fn add_scanned(&mut self, keyspace: KeyspaceId, user_keys: &KeyRange) {
        if user_keys.is_empty() || cfg!(mutant = "forgets_scans") {
            return;
        }
        match keyspace.ranges(user_keys).len() {
            1 => self.add_range(keyspace.range(user_keys)),
            _ => {
                self.all.take();
                self.hashed.add(keyspace, user_keys.clone());
            }
        }
    }

    /// Returns true if a range was scanned.
    pub fn has_ranges(&self) -> bool {
        !self.ranges.is_empty() || !self.hashed.is_empty()
    }

    /// Returns true if nothing was read.
    pub fn is_empty(&self) -> bool {
        self.points.is_empty() && !self.has_ranges()
    }

    /// Returns the approximate memory it takes, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let points = self.points_bytes + self.points.len() * ENTRY_BYTES;
        points + self.ranges.memory_bytes() + self.hashed.memory_bytes()
    }

    /// Returns true if the key was read as a point.
    pub fn contains_point(&self, key: &[u8]) -> bool {
        self.points.contains(key)
    }

    /// Returns the scanned range that the key lies in.
    pub fn range_of(&self, key: &[u8]) -> Option<&KeyRange> {
        find(self.ranges(), key)
    }

    /// Returns the keys read as points, in order.
    pub fn points(&self) -> impl ExactSizeIterator<Item = &Bytes> {
        self.points.iter()
    }

    /// Returns the scanned ranges, in order. The first call after a scan may have to sort them.
    pub fn ranges(&self) -> &[KeyRange] {
        match self.ranges.if_sorted() {
            Some(sorted) if self.hashed.is_empty() => sorted,
            _ => {
                self.all.get_or_init(|| self.hashed.with(self.ranges.to_sorted(), &KeyRange::all()))
            }
        }
    }

    /// Returns a copy without the buckets that lie outside a shard's keys, which other shards
    /// check. `None` if no hashed keyspace was scanned: use this set then.
    pub fn within(&self, keys: &KeyRange) -> Option<ReadSet> {
        if self.hashed.is_empty() {
            return None;
        }
        let mut part = ReadSet::default();
        self.points.iter().for_each(|key| part.add_point(key.clone()));
        for range in self.hashed.with(self.ranges.to_sorted(), keys) {
            part.add_range(range);
        }
        Some(part)
    }

    /// Joins neighbouring ranges if their bounds would not fit into the message of a commit. This
    /// claims more than was read.
    pub fn fit_ranges(&mut self) {
        if self.ranges.bounds_bytes() > RANGES_BYTES_MAX {
            self.all.take();
            let ranges = std::mem::take(&mut self.ranges).to_sorted();
            let keyspace = |range: &KeyRange| key::decode(&range.start).map(|(id, _)| id);
            let keyspaces = ranges.chunk_by(|one, next| keyspace(one) == keyspace(next));
            let spans = keyspaces.flat_map(|ranges| ranges.chunks(2)).filter_map(span);
            spans.for_each(|span| self.ranges.add(span));
        }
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
    use super::hashed::RANGES_MAX;
    use super::ranges::bounds_bytes;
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

    /// Each scan sorted all ranges again; from 65 on, the whole keyspace counted as read; and long
    /// bounds took gigabytes.
    #[test]
    fn many_or_long_scans_of_a_hashed_keyspace_are_widened_to_fit() {
        for (keyspaces, scans, padding) in [(1, 8000, 0), (1, 60, 16_000), (3, 70, 200), (70, 2, 0)]
        {
            let ids = (1..=keyspaces).map(|id| KeyspaceId::hashed(id, 1024).unwrap());
            let key = |n: u32| [&n.to_be_bytes()[..], &vec![0xff; padding]].concat();
            let mut set = ReadSet::default();
            for id in ids.clone() {
                (0..scans).for_each(|n| set.add_scanned(id, &(key(3 * n)..key(3 * n + 1)).into()));
            }
            assert!(set.ranges().len() <= RANGES_MAX);
            // With the numbers of keyspace and bucket.
            let bytes = bounds_bytes(set.ranges());
            assert!(bytes <= RANGES_BYTES_MAX + RANGES_MAX * 16, "{bytes}");
            for id in ids {
                let is_read = |key: &[u8]| set.range_of(&id.encode(key)).is_some();
                let last = |n: u32| key(3 * n + 1)[..3 + padding].to_vec();
                assert!(
                    (0..scans).all(|n| is_read(&key(3 * n)) && (padding == 0 || is_read(&last(n))))
                );
                assert_eq!(is_read(&key(3 * scans)), keyspaces > 64, "a row that is appended");
            }
        }
    }

    /// Each shard laid the scans over all buckets: a check cost scans × buckets × shards.
    #[test]
    fn a_shard_gets_the_scans_in_its_own_buckets() {
        let id = KeyspaceId::hashed(1, 256).unwrap();
        let mut set = ReadSet::default();
        set.add_point(KeyspaceId(2).encode(b"k").into());
        (0..100u8).for_each(|n| set.add_scanned(id, &KeyRange::prefix(&[2 * n])));
        // It begins in the middle of a bucket.
        let keys = KeyRange::new(id.range_in(7, &(b"m"..).into()).start, id.start_of(10));
        let part = set.within(&keys).unwrap();
        let own = KeyRange::new(id.start_of(7), id.start_of(10));
        assert!(part.ranges().iter().eq(set.ranges().iter().filter(|it| own.covers(it))));
        assert_eq!((part.ranges().len(), part.points().len()), (300, 1));
    }

    #[test]
    fn a_range_is_found_that_is_added_after_the_buckets_were_looked_at() {
        let (hashed, ordered) = (KeyspaceId::hashed(1, 3).unwrap(), KeyspaceId(2));
        let mut set = ReadSet::default();
        for (id, key) in [(hashed, "a"), (ordered, "a"), (hashed, "c")] {
            assert!(set.range_of(&id.encode(key.as_bytes())).is_none());
            set.add_scanned(id, &KeyRange::prefix(key.as_bytes()));
            assert!(set.range_of(&id.encode(key.as_bytes())).is_some());
        }
    }

    /// Each one moved all later ones: a commit with 200,000 took minutes.
    #[test]
    fn ranges_come_in_any_order() {
        const COUNT: u32 = 200_000;
        let range = |n: u32| KeyRange::from((3 * n).to_be_bytes()..(3 * n + 1).to_be_bytes());
        let orders: [fn(u32) -> u32; 2] = [|n| COUNT - 1 - n, |n| n * 7919 % COUNT];
        for order in orders {
            let mut set = ReadSet::default();
            (0..COUNT).chain(0..COUNT / 3).for_each(|n| set.add_range(range(order(n))));
            assert!(set.ranges().iter().cloned().eq((0..COUNT).map(range)));
            set.add_range((1u32.to_be_bytes()..).into());
            assert_eq!(set.ranges(), [(0u32.to_be_bytes()..).into()]);
        }
    }

    /// Each scan went well, and the commit was too large.
    #[test]
    fn long_ranges_are_joined_to_fit_a_message() {
        let key = |n: u32| n.to_be_bytes().repeat(4000);
        let mut set = ReadSet::default();
        for n in 0..3000 {
            set.add_range(KeyspaceId(1 + n % 2 * 2).range(&(key(2 * n)..key(2 * n + 1)).into()));
            set.fit_ranges();
        }
        assert!(bounds_bytes(set.ranges()) <= RANGES_BYTES_MAX);
        let is_read = |id: u32, n: u32| set.range_of(&KeyspaceId(id).encode(&key(2 * n))).is_some();
        assert!((0..3000).all(|n| is_read(1 + n % 2 * 2, n) && !is_read(2, n)));
    }

    #[test]
    fn long_keys_become_ranges_sooner() {
        let mut set = ReadSet::default();
        let key = |n: u32| Bytes::from(n.to_be_bytes().repeat(4000));
        (0..2000).for_each(|n| set.add_point(key(n)));
        assert!(set.memory_bytes() < POINTS_BYTES_MAX + (1 << 20));
        assert!(
            (0..2000).map(key).all(|key| set.contains_point(&key) || set.range_of(&key).is_some())
        );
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
