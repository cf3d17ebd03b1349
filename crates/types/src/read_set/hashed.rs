//! The scans of hashed keyspaces in a read set.
//!
//! Such a scan has read its range in every bucket. The ranges are kept once, in the user's keys,
//! and laid over the buckets only when the engine's keys are needed: doing that for each scan took
//! time with the square of their number. If that would give too many ranges, or too long ones, they
//! are widened first, which can only cause unnecessary conflicts.

use std::collections::BTreeMap;

use base::range::prefix_end;
use base::{KeyRange, KeyspaceId};
use bytes::Bytes;

use super::ranges::{Ranges, bounds_bytes, sort, span};
use super::{ENTRY_BYTES, RANGES_BYTES_MAX};

/// Number of ranges in the buckets of all hashed keyspaces together.
pub(super) const RANGES_MAX: usize = 64 << 10;

/// The user's keys that were scanned in each keyspace.
#[derive(Default, Debug)]
pub(super) struct HashedScans(BTreeMap<KeyspaceId, Ranges>);

impl HashedScans {
    pub(super) fn add(&mut self, keyspace: KeyspaceId, user_keys: KeyRange) {
        self.0.entry(keyspace).or_default().add(user_keys);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of ranges in all buckets if none is widened, and the bytes of their
    /// bounds.
    fn size_in_buckets(&self) -> (usize, usize) {
        self.0.iter().fold((0, 0), |(count, bytes), (keyspace, ranges)| {
            let buckets = buckets(*keyspace);
            (count + buckets * ranges.len(), bytes + buckets * ranges.bounds_bytes())
        })
    }

    /// Returns the approximate memory that they take once they lie in the buckets, too, in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        let once: usize = self.0.values().map(Ranges::memory_bytes).sum();
        let (count, bytes) = self.size_in_buckets();
        once + count.min(RANGES_MAX) * ENTRY_BYTES + bytes.min(RANGES_BYTES_MAX)
    }

    /// Returns some ranges and the engine's keys of these scans, sorted and not overlapping. Leaves
    /// out the buckets that have none of `keys`.
    pub(super) fn with(&self, mut all: Vec<KeyRange>, keys: &KeyRange) -> Vec<KeyRange> {
        let (count, bytes) = self.size_in_buckets();
        let fits = count <= RANGES_MAX && bytes <= RANGES_BYTES_MAX;
        for (keyspace, ranges) in &self.0 {
            let shares = if fits { 1 } else { self.0.len() * buckets(*keyspace) };
            match widened(&ranges.to_sorted(), RANGES_MAX / shares, RANGES_BYTES_MAX / shares) {
                Some(ranges) => {
                    let whole = KeyRange::all();
                    let buckets = (0..).zip(keyspace.ranges(&whole));
                    for (bucket, _) in buckets.filter(|(_, bucket)| bucket.overlaps(keys)) {
                        all.extend(ranges.iter().map(|it| keyspace.range_in(bucket, it)));
                    }
                }
                None => all.push(keyspace.range(&KeyRange::all())),
            }
        }
        sort(&mut all);
        all
    }
}

fn buckets(keyspace: KeyspaceId) -> usize {
    keyspace.buckets().map_or(1, |buckets| buckets as usize)
}

impl super::ReadSet {
    /// Takes sorted ranges of a user's keys, and returns those that a read set would have: in a
    /// hashed keyspace, fewer and wider ones if those of all buckets are too many.
    pub fn widened(keyspace: KeyspaceId, ranges: Vec<KeyRange>) -> Vec<KeyRange> {
        let Some(buckets) = keyspace.buckets().map(|it| it as usize) else { return ranges };
        // The range of a single key lies in one bucket.
        let (mut all, spread): (Vec<_>, Vec<_>) =
            ranges.into_iter().partition(|range| keyspace.ranges(range).len() == 1);
        let wider = widened(&spread, RANGES_MAX / buckets, RANGES_BYTES_MAX / buckets);
        all.extend(wider.unwrap_or_else(|| vec![KeyRange::all()]));
        all
    }
}

/// Returns at most so many ranges, with bounds of so many bytes together, that cover the given
/// ones; `None` if not even one is allowed.
fn widened(ranges: &[KeyRange], count_max: usize, bytes_max: usize) -> Option<Vec<KeyRange>> {
    let runs = ranges.chunks(ranges.len().div_ceil((count_max > 0).then_some(count_max)?).max(1));
    let spans: Vec<KeyRange> = runs.filter_map(span).collect();
    if bounds_bytes(&spans) <= bytes_max {
        return Some(spans);
    }
    let len = bytes_max / (2 * spans.len());
    let shortened = spans.into_iter().map(|KeyRange { start, end }| KeyRange {
        start: start.slice(..len.min(start.len())),
        end: end.and_then(|end| match end.len() > len {
            true => prefix_end(&end[..len]).map(Bytes::from),
            false => Some(end),
        }),
    });
    Some(shortened.collect())
}
