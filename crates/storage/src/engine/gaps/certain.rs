//! The gaps that readers may use, in the order of their keys, and which of them are worth keeping.
//!
//! ```text
//!   a queue    x x x x x x x x x x x x x x x x x x x x x x x x 7 8 9
//!              '------------- at 5 -----------''- at 8 -''at 9'          a chain of three gaps
//! ```
//!
//! Gaps that touch are a chain. As one gap it would have the newest timestamp, and be of no use to
//! a reader that began a moment earlier. So a chain keeps a few gaps, the newer the shorter: what a
//! reader has to step over is a small multiple of what was deleted since it began.
//!
//! # Invariants
//! * Gaps do not overlap, and a chain has at most [`CHAIN_MAX`].

use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use base::range::successor;
use base::{KeyRange, Timestamp};
use bytes::Bytes;

use super::{STEPS_MAX, STEPS_MIN};
use crate::memtable::Direction;

/// Memory of a gap beside its keys, in bytes.
const GAP_BYTES: usize = 160;

/// Number of cuts after which a short, unused piece from the middle of a gap is dropped. A range
/// that is filled again would otherwise leave a piece behind each row.
const CUTS_MAX: u8 = 4;

/// Most gaps of a chain. Behind a million deleted keys, each has a quarter of the next older one.
const CHAIN_MAX: usize = 8;

/// A set of gaps.
pub(super) struct Certain {
    by_start: BTreeMap<Bytes, Gap>,
    bytes: usize,
    bytes_max: usize,
    /// Counts how often a gap was found or used.
    uses: u64,
}

struct Gap {
    end: Bytes,
    /// Readers at earlier timestamps may see rows in the gap.
    ts: Timestamp,
    /// About how many deleted keys it has.
    steps: usize,
    /// The number of its last use.
    used: u64,
    /// How often its start and its end were cut off since then.
    cuts: (u8, u8),
}

impl Gap {
    /// Takes in the gap that begins at its end.
    fn append(&mut self, next: Gap) {
        *self = Gap {
            end: next.end,
            ts: self.ts.max(next.ts),
            steps: self.steps.saturating_add(next.steps),
            used: self.used.max(next.used),
            cuts: (self.cuts.0, next.cuts.1),
        };
    }
}

impl Certain {
    pub(super) fn new(bytes_max: usize) -> Certain {
        Certain { by_start: BTreeMap::new(), bytes: 0, bytes_max, uses: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.by_start.len()
    }

    /// Moves the beginning of a scan at `ts` to the other side of the gaps that are there. Returns
    /// about how many deleted keys they have; `None` if there were none.
    pub(super) fn shorten(
        &mut self,
        range: &mut KeyRange,
        ts: Timestamp,
        direction: Direction,
    ) -> Option<usize> {
        self.uses += 1;
        let (used, mut skipped) = (self.uses, None);
        loop {
            let found = match (direction, &range.end) {
                (Direction::Forward, _) => self.containing(&range.start),
                (Direction::Reverse, Some(end)) => {
                    self.last(Excluded(end)).filter(|it| *end <= it.1.end)
                }
                (Direction::Reverse, None) => None,
            };
            let Some((start, gap)) = found.filter(|(_, gap)| gap.ts <= ts) else {
                return skipped;
            };
            (gap.used, gap.cuts) = (used, (0, 0));
            skipped = Some(gap.steps.saturating_add(skipped.unwrap_or(0)));
            match direction {
                Direction::Forward => range.start = gap.end.clone(),
                Direction::Reverse => range.end = Some(start.clone()),
            }
        }
    }

    /// Returns where a scan at `ts` reaches the next gap that it may use, if that is among the next
    /// few. However short it seems: it may be the first of a chain, and its steps are a guess.
    pub(super) fn next(
        &self,
        range: &KeyRange,
        ts: Timestamp,
        direction: Direction,
    ) -> Option<Bytes> {
        let until = range.end.as_ref().map_or(Unbounded, Excluded);
        let is_usable = |(_, gap): &(&Bytes, &Gap)| gap.ts <= ts;
        let edge = match direction {
            Direction::Forward => {
                let later = self.by_start.range::<Bytes, _>((Excluded(&range.start), Unbounded));
                later.take(CHAIN_MAX).find(is_usable)?.0
            }
            Direction::Reverse => {
                let earlier = self.by_start.range::<Bytes, _>((Unbounded, until));
                &earlier.rev().take(CHAIN_MAX).find(is_usable)?.1.end
            }
        };
        (range.start < *edge && range.contains(edge)).then(|| edge.clone())
    }

    /// Returns the parts of a range that lie in no gap, at whatever timestamp.
    pub(super) fn uncovered(&mut self, start: &Bytes, end: &Bytes) -> Vec<(Bytes, Bytes)> {
        let mut from = self.containing(start).map_or(start, |(_, gap)| &gap.end).clone();
        let mut parts = Vec::new();
        let later = self.by_start.range::<Bytes, _>((Excluded(start), Unbounded));
        for (next, gap) in later.take_while(|(next, _)| *next < end) {
            parts.push((std::mem::replace(&mut from, gap.end.clone()), next.clone()));
        }
        parts.push((from, end.clone()));
        parts.retain(|(start, end)| start < end);
        parts
    }

    /// Adds a range with `steps` deleted keys, as far as it lies in no gap yet.
    pub(super) fn add(&mut self, (start, end): (Bytes, Bytes), ts: Timestamp, steps: usize) {
        self.uses += 1;
        for (from, until) in self.uncovered(&start, &end) {
            // Beside known gaps, it is mostly the place of one row that has come and gone.
            let steps = if from == start && until == end { steps } else { 1 };
            let gap = Gap { end: until, ts, steps, used: self.uses, cuts: (0, 0) };
            self.insert(from.clone(), gap);
            self.thin_chain(from);
        }
        self.keep_to_memory();
    }

    /// Joins gaps of the chain that has the one with this start, until they are few.
    fn thin_chain(&mut self, mut start: Bytes) {
        while let Some((from, _)) = self.last(Excluded(&start)).filter(|it| it.1.end == start) {
            start = from.clone();
        }
        let mut chain = Vec::new();
        while let Some(gap) = self.remove(&start) {
            chain.push((std::mem::replace(&mut start, gap.end.clone()), gap));
        }
        while chain.len() > CHAIN_MAX {
            let at = (1..chain.len()).min_by_key(|at| cost_of_joining(&chain, *at)).unwrap_or(1);
            let (_, next) = chain.remove(at);
            chain[at - 1].1.append(next);
        }
        chain.into_iter().for_each(|(start, gap)| self.insert(start, gap));
    }

    /// Splits the gaps in which rows are put.
    pub(super) fn cut<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>) {
        let mut keys = keys.peekable();
        while let Some(mut key) = keys.next() {
            let Some(mut start) = self.containing(key).map(|it| it.0.clone()) else { continue };
            let Some(mut gap) = self.remove(&start) else { continue };
            // The keys of a commit rise. One by one, the later pieces would seem to be tiny.
            let mut inside = vec![key];
            while let Some(next) = keys.next_if(|next| key < *next && **next < gap.end[..]) {
                inside.push(next);
                key = next;
            }
            gap.steps /= inside.len() + 1;
            for key in inside {
                let ((front, back), end) = (gap.cuts, Bytes::copy_from_slice(key));
                let before = Gap { end, cuts: (front, back.saturating_add(1)), ..gap };
                self.keep_piece(std::mem::replace(&mut start, successor(key)), before);
                gap.cuts.0 = front.saturating_add(1);
            }
            self.keep_piece(start, gap);
            self.keep_to_memory();
        }
    }

    /// Takes a range out of the gaps.
    pub(super) fn forget(&mut self, range: &KeyRange) {
        if range.is_empty() {
            return;
        }
        let until = range.end.as_deref().map_or(Unbounded, Excluded);
        // From the last one down. What is left of them lies outside, and is put back afterwards.
        let mut left = Vec::new();
        while let Some((start, _)) = self.last(until).filter(|(_, gap)| range.start < gap.end) {
            let start = start.clone();
            let Some(gap) = self.remove(&start) else { break };
            left.push((start, Gap { end: range.start.clone(), ..gap }));
            left.extend(range.end.clone().map(|end| (end, gap)));
        }
        left.retain(|(start, gap)| *start < gap.end);
        left.into_iter().for_each(|(start, gap)| self.insert(start, gap));
        self.keep_to_memory();
    }

    fn keep_piece(&mut self, start: Bytes, gap: Gap) {
        let (front, back) = gap.cuts;
        let is_crumb = front > 0 && back > 0 && front.saturating_add(back) > CUTS_MAX;
        if start < gap.end && (!is_crumb || gap.steps >= STEPS_MAX) {
            self.insert(start, gap);
        }
    }

    fn containing(&mut self, key: &[u8]) -> Option<(&Bytes, &mut Gap)> {
        self.last(Included(key)).filter(|(_, gap)| *key < gap.end[..])
    }

    /// Returns the last gap that starts within a bound.
    fn last(&mut self, until: Bound<&[u8]>) -> Option<(&Bytes, &mut Gap)> {
        self.by_start.range_mut::<[u8], _>((Unbounded, until)).next_back()
    }

    fn insert(&mut self, start: Bytes, gap: Gap) {
        self.bytes += bytes_of((&start, &gap));
        self.by_start.insert(start, gap);
    }

    fn remove(&mut self, start: &Bytes) -> Option<Gap> {
        self.by_start.remove(start).inspect(|gap| self.bytes -= bytes_of((start, gap)))
    }

    /// Makes one gap of each chain if memory is short, and then drops those not used for longest.
    fn keep_to_memory(&mut self) {
        if self.bytes <= self.bytes_max {
            return;
        }
        let mut all: Vec<(Bytes, Gap)> = Vec::new();
        for (start, gap) in std::mem::take(&mut self.by_start) {
            match all.last_mut().filter(|(_, last)| last.end == start) {
                Some((_, last)) => last.append(gap),
                None => all.push((start, gap)),
            }
        }
        all.sort_by_key(|(_, gap)| std::cmp::Reverse((gap.used, gap.steps)));
        self.bytes = 0;
        for (start, gap) in all {
            if self.bytes + bytes_of((&start, &gap)) > self.bytes_max / 4 * 3 {
                break;
            }
            self.insert(start, gap);
        }
    }
}

/// Returns what the readers between the timestamps of a gap and the one before would lose if they
/// were one, in sixteenths of the keys that such readers step over anyway.
fn cost_of_joining(chain: &[(Bytes, Gap)], at: usize) -> usize {
    let (before, gap) = (&chain[at - 1].1, &chain[at].1);
    if before.ts == gap.ts {
        return 0;
    }
    let newer = chain.iter().filter(|(_, other)| other.ts > before.ts.max(gap.ts));
    let newer = newer.fold(STEPS_MIN, |sum, (_, other)| sum.saturating_add(other.steps));
    before.steps.saturating_add(gap.steps).saturating_mul(16) / newer
}

fn bytes_of((start, gap): (&Bytes, &Gap)) -> usize {
    start.len() + gap.end.len() + GAP_BYTES
}
