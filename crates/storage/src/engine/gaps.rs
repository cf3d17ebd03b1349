//! Gaps: key ranges without visible rows, although many deleted versions are still stored there.
//!
//! ```text
//!   a queue    x x x x x x x x x x x x x x x x 7 8 9       x: deleted, kept for reads in the past
//!              '------------- gap -----------'
//!   a scan     ^ begins here                  ^ and goes on here
//! ```
//!
//! Without gaps, taking the first row of a queue again and again would step over all rows taken
//! before: a million of them within the retention. So a scan that had to step over many records the
//! gap here, and the next scan that begins there starts behind it. A scan that meets many deleted
//! keys later on begins anew there, so a row that stays at the head does not hide the gap. From
//! then on it reads only up to the next gap, as between the rows of an outbox with random keys, as
//! long as the gaps are worth those seeks.
//!
//! # Why no row is overlooked
//! A range without rows at `ts` has none later either, until a commit puts a row there. Such a
//! commit splits the gap before it becomes visible:
//!
//! ```text
//!   commit                                scan that has found a gap at `ts`
//!   W1  put the rows into the memtable    G1  record it as uncertain
//!   W2  is there a gap? split it          G2  has a row come there since? drop the gap
//!   W3  become visible                    G3  mark it certain: readers may use it
//! ```
//!
//! Either W2 sees the gap of G1, or G2 sees the rows of W1: each writes before it reads, with a
//! fence in between. A reader that uses a gap sees no commit that has not completed W2.
//!
//! G2 looks for versions newer than `ts`, and once more for rows at `ts`: a replicated group ends
//! its promises below timestamps that its node has read at.
//!
//! # Invariants
//! * A certain gap has no row that is visible at its timestamp or at any later one.
//!
//! # Not here
//! A first live key for each keyspace would not help, because a queue may be a prefix among others.
//! Range tombstones would not either: programs that delete row by row make none.

mod certain;

use base::{KeyRange, Timestamp};
use bytes::Bytes;

use self::certain::Certain;
use crate::memtable::Direction;
use crate::sync::{AtomicUsize, Mutex, Ordering, fence, lock};

/// Minimum number of deleted keys that a scan steps over before it records a gap. Small in debug
/// builds, so that all tests exercise gaps.
pub(super) const STEPS_MIN: usize = if cfg!(debug_assertions) { 4 } else { 128 };

/// Number of deleted keys in a row after which a scan begins anew, to look for a gap. Beside so
/// many steps its seeks cost little.
pub(super) const STEPS_MAX: usize = if cfg!(debug_assertions) { 6 } else { 512 };

/// Number of steps that cost about as much as a seek.
pub(super) const SEEK_STEPS: usize = if cfg!(debug_assertions) { 2 } else { 32 };

/// The known gaps.
pub(super) struct Gaps {
    known: Mutex<Known>,
    /// Number of gaps. It is usually 0, and then the lock is not taken.
    count: AtomicUsize,
}

struct Known {
    certain: Certain,
    /// Those that scans are checking, each with a number.
    uncertain: Vec<(u64, KeyRange)>,
    next: u64,
}

impl Known {
    fn len(&self) -> usize {
        self.certain.len() + self.uncertain.len()
    }
}

impl Gaps {
    /// Begins without gaps. They will take at most so many bytes.
    pub(super) fn new(bytes_max: usize) -> Gaps {
        let known = Known { certain: Certain::new(bytes_max), uncertain: Vec::new(), next: 0 };
        Gaps { known: Mutex::new(known), count: AtomicUsize::new(0) }
    }

    /// Shortens the range of a scan at `ts` by a known gap at the end where the scan begins.
    /// Returns about how many deleted keys it has; `None` if there was none.
    pub(super) fn shorten(
        &self,
        range: &mut KeyRange,
        ts: Timestamp,
        direction: Direction,
    ) -> Option<usize> {
        if self.count.load(Ordering::Relaxed) == 0 {
            return None;
        }
        let skipped = lock(&self.known).certain.shorten(range, ts, direction);
        // The range may be empty now.
        if let Some(end) = &mut range.end {
            *end = end.clone().max(range.start.clone());
        }
        skipped
    }

    /// Returns the first part of the range of a scan at `ts`, if a gap follows it.
    pub(super) fn before_next(
        &self,
        range: &KeyRange,
        ts: Timestamp,
        direction: Direction,
    ) -> Option<KeyRange> {
        let edge = lock(&self.known).certain.next(range, ts, direction)?;
        Some(match direction {
            Direction::Forward => KeyRange { start: range.start.clone(), end: Some(edge) },
            Direction::Reverse => KeyRange { start: edge, end: range.end.clone() },
        })
    }

    /// Records that a reader at `ts` found no row from `start` to `end`, but `steps` deleted keys.
    /// `has_newer` returns whether anything was written there that the reader has not seen.
    pub(super) fn found<E>(
        &self,
        (start, end): (Bytes, Bytes),
        (ts, steps): (Timestamp, usize),
        has_newer: impl FnOnce(&KeyRange) -> Result<bool, E>,
    ) -> Result<(), E> {
        if start >= end {
            return Ok(());
        }
        let mut known = lock(&self.known);
        // The reader is older than that gap, and would check the range in vain with each scan.
        if known.certain.uncovered(&start, &end).is_empty() {
            return Ok(());
        }
        let number = known.next;
        known.next += 1;
        let range = KeyRange { start: start.clone(), end: Some(end.clone()) };
        known.uncertain.push((number, range.clone()));
        self.count.store(known.len(), Ordering::Relaxed);
        drop(known);
        fence(Ordering::SeqCst);
        let has_newer = has_newer(&range);
        let mut known = lock(&self.known);
        // The gap was removed if a row was put there meanwhile.
        if let Some(at) = known.uncertain.iter().position(|(of, _)| *of == number) {
            known.uncertain.swap_remove(at);
            if matches!(has_newer, Ok(false)) {
                known.certain.add((start, end), ts, steps);
            }
        }
        self.count.store(known.len(), Ordering::Relaxed);
        has_newer.map(|_| ())
    }

    /// Splits the gaps in which rows were put. Must be called once the rows can be read, and before
    /// their commit is visible.
    pub(super) fn cut<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        fence(Ordering::SeqCst);
        if self.count.load(Ordering::Relaxed) == 0 {
            return;
        }
        let mut known = lock(&self.known);
        let Known { certain, uncertain, .. } = &mut *known;
        certain.cut(keys.inspect(|key| uncertain.retain(|(_, range)| !range.contains(key))));
        self.count.store(known.len(), Ordering::Relaxed);
    }

    /// As [`Gaps::cut`], for a range that may have got any rows.
    pub(super) fn forget(&self, range: &KeyRange) {
        fence(Ordering::SeqCst);
        let mut known = lock(&self.known);
        known.uncertain.retain(|(_, other)| !other.overlaps(range));
        known.certain.forget(range);
        self.count.store(known.len(), Ordering::Relaxed);
    }
}

#[cfg(test)]
#[cfg(not(shuttle))]
mod tests;
