//! Finds the share of cache memory for hot rows, by hill climbing.
//!
//! A cached row is found faster than in its block, and takes about the same memory, without
//! neighbours that may never be read. So rows get nearly all memory at first. But only blocks serve
//! scans, and small rows take half as much memory in blocks. The best share depends on the reads,
//! and is measured by their cost:
//!
//! ```text
//!   cost of an operation                          1  measure
//!     |  \                    _                   2  take a step, measure again
//!     |   \    1        __--''                    3  better: go on; worse: back, by half of it
//!     |    \  <--3 __--'                          4  step 0: the share stays until the cost
//!     |     '-__--'                                  changes by itself
//!     +---------------------------- share
//! ```
//!
//! The method is that of Einziger, Eytan, Friedman, Manes, "Adaptive Software Cache Management",
//! Middleware 2018. A measurement ends once its misses could have refilled the caches: with
//! everything in memory it never ends, and the share stays. It is discarded if the row cache was
//! still filling, because costs fall by themselves then, and if the proportion of scans changed,
//! because scans have another cost than point reads. If that keeps happening, measurements become
//! longer, until each covers the whole mix.
//!
//! That takes seconds, so one case is decided without it. While there are next to no point reads,
//! and scans lack room for blocks that they read again, blocks get all that they can. The first
//! point reads end that.

use crate::cache::CacheStats;

/// Number of units into which the cache memory is divided.
const WHOLE: usize = 64;

/// Largest share of rows. Blocks need the rest, because each has to be read once.
const SHARE_MAX: i32 = 62;

/// Smallest share of rows: with less, their cache only costs time.
const SHARE_MIN: i32 = 2;

const FIRST_STEP: i32 = 8;

/// Cost of a block that is not in memory, relative to one that is. It is this much if the system
/// has the block in its page cache, and more if it comes from the disk; then the cost of hits does
/// not matter.
const MISS_COST: f64 = 10.0;

/// Minimum saving of a successful step, as part of the cost; less may be chance.
const GAIN_MIN: f64 = 0.02;

/// A step that saves this part of the cost is followed by one twice as long, so that the share soon
/// fits a program that only scans.
const GAIN_MUCH: f64 = 0.1;
const STEP_MAX: i32 = 32;

/// From this proportion of scans on, the first step is the longest one, and not measured first:
/// rows in the cache cannot serve scans, and it would take many seconds to find that out step by
/// step.
const SCANS_MANY: f64 = 0.5;

/// After the share has settled, the search begins again when the cost has changed by this part.
const CHANGE_MIN: f64 = 0.25;

/// Minimum change in the number of scans, relative to the number expected from the previous
/// measurement, for a measurement to count as a different mix of reads. The change must also exceed
/// chance.
const SCANS_CHANGE_MIN: f64 = 0.125;

/// Measurements with a changed mix of reads before measurements are made longer. One change of the
/// mix causes two, because one measurement covers both mixes.
const OTHERS_MAX: u32 = 2;

/// Maximum length of measurements, relative to the first ones.
const LENGTH_MAX: u64 = 64;

/// Point reads count as none while there are this many scans for each, and count again from four
/// times as many on.
const SCANS_PER_POINT_READ: u64 = 32;

/// The part of a measurement after which that is decided, as a divisor.
const GLANCE: u64 = 8;

/// Counters at one moment.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Counted {
    /// Point reads that no memtable answered plus scans, and scans alone.
    pub(super) operations: u64,
    pub(super) scans: u64,
    /// Block cache hits and misses.
    pub(super) hits: u64,
    pub(super) misses: u64,
    /// Rows in the cache.
    pub(super) rows: u64,
}

impl Counted {
    pub(super) fn new(rows: &CacheStats, scans: u64, blocks: &CacheStats) -> Counted {
        Counted {
            operations: rows.hits + rows.misses + scans,
            scans,
            hits: blocks.hits,
            misses: blocks.misses,
            rows: rows.entries,
        }
    }
}

/// The share of hot rows, and the state of the search for it.
#[derive(Debug)]
pub(super) struct Balance {
    share: i32,
    /// The next change of the share; 0 if it has settled.
    step: i32,
    /// The share before the last step.
    share_before: i32,
    /// Cost of an operation at the previous share, or when the share settled.
    cost: Option<f64>,
    /// Proportion of scans in the operations of the last measurement, from 0 to 1.
    scans: f64,
    /// Measurements with a changed mix of reads since two were last compared.
    others: u32,
    /// Length of measurements, relative to the first ones.
    length: u64,
    counted: Counted,
    /// Whether rows have the smallest share for now, and the counters when that was last decided.
    is_only_scanned: bool,
    glanced: Counted,
    /// The capacity last returned for rows, in bytes.
    row_bytes: usize,
}

impl Default for Balance {
    fn default() -> Balance {
        Balance {
            share: SHARE_MAX,
            step: -FIRST_STEP,
            share_before: SHARE_MAX,
            cost: None,
            scans: 0.0,
            others: 0,
            length: 1,
            counted: Counted::default(),
            is_only_scanned: false,
            glanced: Counted::default(),
            row_bytes: 0,
        }
    }
}

impl Balance {
    /// Returns the capacity for rows if it has changed by more than one unit: each change moves all
    /// rows, which a small one is not worth.
    pub(super) fn row_bytes(&mut self, cache_bytes: usize) -> Option<usize> {
        let share = if self.is_only_scanned { SHARE_MIN } else { self.share };
        let bytes = cache_bytes / WHOLE * share as usize;
        let is_other = bytes.abs_diff(self.row_bytes) > cache_bytes / WHOLE;
        is_other.then(|| {
            self.row_bytes = bytes;
            bytes
        })
    }

    /// Evaluates the counters, and changes the share when a measurement is complete. `enough`
    /// misses would refill the caches.
    pub(super) fn measure(&mut self, counted: Counted, enough: u64) {
        self.glance(counted, enough / GLANCE);
        if self.is_only_scanned {
            (self.counted, self.cost) = (counted, None);
            return;
        }
        let operations = counted.operations - self.counted.operations;
        let misses = counted.misses - self.counted.misses;
        if misses < (self.length * enough).max(1) || operations == 0 {
            return;
        }
        let hits = counted.hits - self.counted.hits;
        let is_filling = counted.rows > self.counted.rows + self.counted.rows / 64;
        let has_other_reads = self.has_other_reads(counted.scans - self.counted.scans, operations);
        self.counted = counted;
        if has_other_reads {
            // Undo the last step, because its effect was not measured.
            self.share = self.share_before;
            // Step towards the larger part of the range next.
            self.step = if self.share > WHOLE as i32 / 2 { -FIRST_STEP } else { FIRST_STEP };
            if self.scans >= SCANS_MANY && self.share == SHARE_MAX {
                self.step = -STEP_MAX;
                self.go();
            }
            self.others += 1;
            if self.others > OTHERS_MAX {
                self.length = (2 * self.length).min(LENGTH_MAX);
            }
        }
        if is_filling || has_other_reads {
            self.cost = None;
            return;
        }
        self.weigh((hits as f64 + misses as f64 * MISS_COST) / operations as f64);
    }

    /// Decides whether there are only scans, once `enough` blocks were looked up.
    fn glance(&mut self, counted: Counted, enough: u64) {
        let before = self.glanced;
        let (hits, misses) = (counted.hits - before.hits, counted.misses - before.misses);
        if hits + misses <= enough {
            return;
        }
        self.glanced = counted;
        let scans = counted.scans - before.scans;
        let points = (counted.operations - before.operations - scans) * SCANS_PER_POINT_READ;
        // A scan of everything, as for a backup, has hardly any hits, and leaves the rows alone.
        let lacks_room = misses >= hits / 16 && hits >= misses / 4;
        self.is_only_scanned = match self.is_only_scanned {
            true => points <= 4 * scans,
            false => points <= scans && lacks_room,
        };
    }

    /// Returns true if the number of scans differs from that expected from the last measurement by
    /// more than [`SCANS_CHANGE_MIN`] and four standard deviations. Stores the new proportion of
    /// scans.
    fn has_other_reads(&mut self, scans: u64, operations: u64) -> bool {
        let expected = self.scans * operations as f64;
        self.scans = scans as f64 / operations as f64;
        let chance = 4.0 * (expected + 1.0).sqrt();
        (scans as f64 - expected).abs() > expected * SCANS_CHANGE_MIN + chance
    }

    fn weigh(&mut self, cost: f64) {
        let Some(before) = self.cost else {
            self.cost = Some(cost);
            return self.go();
        };
        self.others = 0;
        if self.step == 0 {
            if (cost - before).abs() < before * CHANGE_MIN {
                return;
            }
            self.step = -FIRST_STEP;
        } else if cost > before * (1.0 - GAIN_MIN) {
            self.step = -self.step / 2;
        } else if cost < before * (1.0 - GAIN_MUCH) {
            self.step = (2 * self.step).clamp(-STEP_MAX, STEP_MAX);
        }
        self.cost = Some(cost);
        self.go();
    }

    fn go(&mut self) {
        self.share_before = self.share;
        self.share = (self.share + self.step).clamp(SHARE_MIN, SHARE_MAX);
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use super::*;

    /// Simulates reads through both caches, with all keys read equally often, so that hits are in
    /// proportion to what fits. Returns the final share.
    fn settles(caches: f64, gets: f64, row_bytes: f64, block_bytes: f64, scans: f64) -> i32 {
        settles_in(60, caches, row_bytes, block_bytes, 1_000, |_| (gets, scans))
    }

    /// The same with different reads in each round. `enough` misses complete a measurement.
    fn settles_in(
        rounds: u32,
        caches: f64,
        row_bytes: f64,
        block_bytes: f64,
        enough: u64,
        reads: impl Fn(u32) -> (f64, f64),
    ) -> i32 {
        let mut balance = Balance::default();
        let mut counted = Counted::default();
        for round in 0..rounds {
            let (gets, scans) = reads(round);
            counted.rows = 1_000;
            let rows = caches * f64::from(balance.share) / WHOLE as f64;
            let found = (rows / row_bytes).min(1.0);
            // Blocks get the memory that rows do not take.
            let left = caches - rows.min(row_bytes);
            let in_blocks = (left / block_bytes).min(1.0);
            let lookups = gets * (1.0 - found) + scans * 3.0;
            counted.operations += (gets + scans) as u64;
            counted.scans += scans as u64;
            counted.hits += (lookups * in_blocks) as u64;
            counted.misses += (lookups * (1.0 - in_blocks)) as u64;
            balance.measure(counted, enough);
        }
        balance.share
    }

    #[test]
    fn reads_that_change_all_the_time_are_measured_together() {
        for period in [2, 4, 6] {
            let reads = |round| if round % period < period / 2 { (1e5, 1e6) } else { (1e6, 1e5) };
            let share = settles_in(3_000, 184.0, 400.0, 160.0, 500_000, reads);
            assert!(share <= 20, "{period}: {share}");
        }
    }

    #[test]
    fn rows_that_all_find_room_keep_it() {
        assert_eq!(settles(184.0, 1e6, 170.0, 164.0, 0.0), SHARE_MAX);
        // If only a few rows fit, they are no worse than blocks.
        assert!(settles(184.0, 1e6, 1_800.0, 1_700.0, 0.0) > 40);
    }

    #[test]
    fn small_rows_are_left_in_their_blocks() {
        let share = settles(184.0, 1e6, 325.0, 125.0, 0.0);
        assert!(share <= 22, "{share}");
    }

    #[test]
    fn scans_get_their_blocks() {
        let share = settles(184.0, 1e5, 400.0, 160.0, 1e6);
        assert!(share <= 12, "{share}");
    }

    #[test]
    fn rows_give_way_to_repeated_scans_at_once_and_come_back() {
        let (mut balance, mut counted) = (Balance::default(), Counted::default());
        let mut share = |points: u64, scans, hits, misses| {
            counted.operations += points + scans;
            counted.scans += scans;
            counted.hits += hits;
            counted.misses += misses;
            balance.measure(counted, 10_000);
            balance.row_bytes(WHOLE << 10);
            (balance.row_bytes >> 10) as i32
        };
        assert_eq!(share(0, 100, 100, 1_600), SHARE_MAX, "one long scan");
        assert_eq!(share(0, 1_000, 3_000, 0), SHARE_MAX, "the blocks fit");
        assert_eq!(share(10, 1_000, 2_000, 1_000), SHARE_MIN);
        assert_eq!(share(100, 1_000, 3_000, 0), SHARE_MIN);
        assert_eq!(share(2_000, 0, 2_000, 0), SHARE_MAX);
    }

    #[test]
    fn who_misses_little_is_left_alone() {
        let mut balance = Balance::default();
        balance
            .measure(Counted { operations: 1_000_000, misses: 999, ..Counted::default() }, 1_000);
        assert_eq!(balance.share, SHARE_MAX);
    }

    #[test]
    fn a_cache_that_fills_is_not_judged() {
        let (mut balance, mut counted) = (Balance::default(), Counted::default());
        for round in 1..20 {
            counted.rows = round * 1_000;
            counted.misses += 100_000 / round;
            counted.operations += 100_000;
            balance.measure(counted, 1_000);
            assert_eq!(balance.share, SHARE_MAX);
        }
    }
}
