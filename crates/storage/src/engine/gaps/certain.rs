//! The gaps that readers may use, in the order of their keys, and which of them are worth keeping.
//!
//! # Invariants
//! * They neither overlap nor touch.

use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use base::range::successor;
use base::{KeyRange, Timestamp};
use bytes::Bytes;

use crate::memtable::Direction;

/// Memory for all gaps, in bytes. With short keys that is some 5,000: each queue needs one, and in
/// a hashed keyspace one for each bucket.
const BYTES_MAX: usize = 1 << 20;

/// Memory of a gap beside its keys, in bytes.
const GAP_BYTES: usize = 160;

/// Number of cuts after which an unused piece from the middle of a gap is dropped. A range that is
/// filled again would otherwise leave a piece behind each row.
const CUTS_MAX: u8 = 4;

/// A set of gaps.
#[derive(Default)]
pub(super) struct Certain {
    by_start: BTreeMap<Bytes, Gap>,
    bytes: usize,
    /// Counts how often a gap was found or used.
    uses: u64,
}

struct Gap {
    end: Bytes,
    /// Readers at earlier timestamps may see rows in the gap.
    ts: Timestamp,
    /// The number of its last use.
    used: u64,
    /// How often its start and its end were cut off since then.
    cuts: (u8, u8),
}

impl Certain {
    pub(super) fn len(&self) -> usize {
        self.by_start.len()
    }

    /// Moves the beginning of a scan at `ts` to the other side of the gap that is there.
    pub(super) fn shorten(&mut self, range: &mut KeyRange, ts: Timestamp, direction: Direction) {
        self.uses += 1;
        let used = self.uses;
        let found = match (direction, &range.end) {
            (Direction::Forward, _) => self.containing(&range.start),
            (Direction::Reverse, Some(end)) => {
                self.last(Excluded(end)).filter(|it| *end <= it.1.end)
            }
            (Direction::Reverse, None) => None,
        };
        let Some((start, gap)) = found.filter(|(_, gap)| gap.ts <= ts) else { return };
        (gap.used, gap.cuts) = (used, (0, 0));
        match direction {
            Direction::Forward => range.start = gap.end.clone(),
            Direction::Reverse => range.end = Some(start.clone()),
        }
    }

    /// Returns true if a range lies in a gap, at whatever timestamp.
    pub(super) fn covers(&mut self, start: &[u8], end: &Bytes) -> bool {
        self.containing(start).is_some_and(|(_, gap)| *end <= gap.end)
    }

    /// Adds a gap, merged with those that it touches.
    pub(super) fn add(&mut self, mut start: Bytes, mut end: Bytes, mut ts: Timestamp) {
        while let Some((from, old)) = self.last(Included(&end)).filter(|(_, old)| start <= old.end)
        {
            let from = from.clone();
            (end, ts) = (end.max(old.end.clone()), ts.max(old.ts));
            self.remove(&from);
            start = start.min(from);
        }
        self.uses += 1;
        self.insert(start, Gap { end, ts, used: self.uses, cuts: (0, 0) });
    }

    /// Splits the gap in which a row is put, if there is one.
    pub(super) fn cut(&mut self, key: &[u8]) {
        let Some(start) = self.containing(key).map(|(start, _)| start.clone()) else { return };
        let Some(gap) = self.remove(&start) else { return };
        let (front, back) = gap.cuts;
        let end = Bytes::copy_from_slice(key);
        self.insert(start, Gap { end, cuts: (front, back.saturating_add(1)), ..gap });
        self.insert(successor(key), Gap { cuts: (front.saturating_add(1), back), ..gap });
    }

    fn containing(&mut self, key: &[u8]) -> Option<(&Bytes, &mut Gap)> {
        self.last(Included(key)).filter(|(_, gap)| *key < gap.end[..])
    }

    /// Returns the last gap that starts within a bound.
    fn last(&mut self, until: Bound<&[u8]>) -> Option<(&Bytes, &mut Gap)> {
        self.by_start.range_mut::<[u8], _>((Unbounded, until)).next_back()
    }

    fn insert(&mut self, start: Bytes, gap: Gap) {
        let (front, back) = gap.cuts;
        if start >= gap.end || front > 0 && back > 0 && front.saturating_add(back) > CUTS_MAX {
            return;
        }
        self.bytes += bytes_of((&start, &gap));
        self.by_start.insert(start, gap);
        if self.bytes > BYTES_MAX {
            self.drop_older_half();
        }
    }

    fn remove(&mut self, start: &Bytes) -> Option<Gap> {
        self.by_start.remove(start).inspect(|gap| self.bytes -= bytes_of((start, gap)))
    }

    #[cold]
    fn drop_older_half(&mut self) {
        let mut uses: Vec<u64> = self.by_start.values().map(|gap| gap.used).collect();
        let (_, median, _) = uses.select_nth_unstable(self.len() / 2);
        self.by_start.retain(|_, gap| gap.used > *median);
        self.bytes = self.by_start.iter().map(bytes_of).sum();
    }
}

fn bytes_of((start, gap): (&Bytes, &Gap)) -> usize {
    start.len() + gap.end.len() + GAP_BYTES
}
