//! A set of ranges of keys that takes them in any order.

use base::KeyRange;
use bytes::Bytes;

use super::ENTRY_BYTES;

/// Number of ranges up to which another one is put in its place at once, which moves all later
/// ones.
const INSERTED_MAX: usize = 1024;

#[derive(Default, Debug)]
pub(super) struct Ranges {
    /// Sorted by start, not overlapping.
    sorted: Vec<KeyRange>,
    /// The latest, in any order, until they are as many as the others.
    unsorted: Vec<KeyRange>,
    /// The bytes of the bounds of both.
    bytes: usize,
}

impl Ranges {
    pub(super) fn add(&mut self, range: KeyRange) {
        self.bytes += bounds_bytes(std::slice::from_ref(&range));
        let is_last = || self.sorted.last().is_some_and(|last| last.start <= range.start);
        if self.sorted.len() < INSERTED_MAX || is_last() {
            return self.insert(range);
        }
        self.unsorted.push(range);
        if self.unsorted.len() > self.sorted.len() {
            self.sorted.append(&mut self.unsorted);
            sort(&mut self.sorted);
            self.bytes = bounds_bytes(&self.sorted);
        }
    }

    /// Puts a range among the sorted ones, and joins those that it touches.
    fn insert(&mut self, range: KeyRange) {
        let is_before = |other: &KeyRange| other.end.as_ref().is_some_and(|end| *end < range.start);
        let is_reached =
            |other: &KeyRange| range.end.as_ref().is_none_or(|end| other.start <= *end);
        let from = self.sorted.partition_point(is_before);
        let until = self.sorted.partition_point(is_reached);
        let Some(touched) = span(&self.sorted[from..until]) else {
            return self.sorted.insert(from, range);
        };
        self.bytes -=
            bounds_bytes(&self.sorted[from..until]) + bounds_bytes(std::slice::from_ref(&range));
        let end = touched.end.zip(range.end).map(|(one, other)| one.max(other));
        let joined = [KeyRange { start: touched.start.min(range.start), end }];
        self.bytes += bounds_bytes(&joined);
        self.sorted.splice(from..until, joined);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sorted.is_empty()
    }

    /// Returns their number; some may overlap.
    pub(super) fn len(&self) -> usize {
        self.sorted.len() + self.unsorted.len()
    }

    pub(super) fn bounds_bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes + self.len() * ENTRY_BYTES
    }

    /// Returns true if a key lies in one of those that are sorted.
    pub(super) fn surely_contain(&self, key: &[u8]) -> bool {
        !self.sorted.is_empty() && find(&self.sorted, key).is_some()
    }

    /// Returns them, if they are sorted and do not overlap.
    pub(super) fn if_sorted(&self) -> Option<&[KeyRange]> {
        self.unsorted.is_empty().then_some(&self.sorted)
    }

    /// Returns them sorted, and not overlapping.
    pub(super) fn to_sorted(&self) -> Vec<KeyRange> {
        let mut all = [&self.sorted[..], &self.unsorted].concat();
        sort(&mut all);
        all
    }
}

/// Sorts ranges, and joins those that touch.
pub(super) fn sort(ranges: &mut Vec<KeyRange>) {
    ranges.sort_by(|one, next| one.start.cmp(&next.start));
    ranges.dedup_by(|next, last| {
        let touches = last.end.as_ref().is_none_or(|end| *end >= next.start);
        if touches && next.end.as_ref().is_none_or(|end| last.end.as_ref() < Some(end)) {
            last.end = last.end.take().and(next.end.take());
        }
        touches
    });
}

/// Returns the one of some sorted ranges that a key lies in.
pub(super) fn find<'r>(ranges: &'r [KeyRange], key: &[u8]) -> Option<&'r KeyRange> {
    let after = ranges.partition_point(|range| &range.start[..] <= key);
    ranges[..after].last().filter(|range| range.contains(key))
}

/// Returns the range from the first to the last of some sorted ones.
pub(super) fn span(run: &[KeyRange]) -> Option<KeyRange> {
    Some(KeyRange { start: run.first()?.start.clone(), end: run.last()?.end.clone() })
}

pub(super) fn bounds_bytes(ranges: &[KeyRange]) -> usize {
    ranges.iter().map(|range| range.start.len() + range.end.as_ref().map_or(0, Bytes::len)).sum()
}
