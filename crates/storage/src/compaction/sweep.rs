//! Frees deleted rows on a disk that has no room for a merge.
//!
//! A merge writes all its outputs before it removes an input, and takes tombstones down one level
//! at a time. A sweep goes to the rows instead: it rewrites one table in its place, without the
//! versions that tombstones above it hide. That needs room for one table at most.
//!
//! ```text
//!   level 0   [ b† c† ]   [ e† ]            only read
//!   level 5   [ a b ] [ d e f ]       ──►   [ a ] [ d f ]      one after the other
//!   level 6   [ a c ] [ g h ]         ──►   [ a ] [ g h ]
//! ```
//!
//! The tombstones stay, until merges fit again. So the tables do not show what was swept, and
//! [`Sweeps`] records it. After a restart, tables may be swept once more.
//!
//! A table's tombstones count once the watermark has passed all of it, or has come to a stand in
//! it: a hold may keep it there, just behind the deletions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::Timestamp;

use super::picker::{Target, View};
use super::shape::overlapped;
use super::{CompactionOptions, InProgress, Plan, Reason, Shape, TreeShape};
use crate::manifest::TableMeta;
use crate::version::{LEVELS, TreeId};

/// A table is swept if tombstones may hide this share of its rows, as for merges on a full disk.
const SHARE_MIN: f64 = 0.01;

/// Time after which a watermark that has not moved is taken to be held, in milliseconds. It also
/// stands between two commits, and then the sweeps may free nothing: so each round doubles this.
const STANDS_MS: u64 = 10_000;

/// Which tables are left to be swept.
#[derive(Debug, Default)]
pub(crate) struct Sweeps {
    /// The tables whose tombstones are counted in `due`, and up to which timestamp.
    counted: BTreeMap<u64, Timestamp>,
    /// The last watermark and since when it is known, and one that has stood still.
    watermark: (Timestamp, u64),
    held: Option<Timestamp>,
    /// How often tables were counted in part, since there were none.
    rounds: u32,
    due: BTreeMap<u64, Due>,
    /// The last table that was chosen, if its tombstones were counted: so are those of its outputs.
    last: Option<Outputs>,
}

#[derive(Debug, Default)]
struct Due {
    /// The share of its rows that may be hidden.
    share: f64,
    /// How many of its sweeps have begun. They have failed, because the table is still there.
    tries: u64,
}

/// Where the outputs of a sweep are, and the lowest number that they can have.
#[derive(Debug)]
struct Outputs {
    place: (TreeId, u8, u64),
    first_number: u64,
    counted: Timestamp,
}

impl Sweeps {
    /// Notices whether the watermark stands still.
    pub(crate) fn look_at(&mut self, watermark: Timestamp, now_ms: u64) {
        if watermark != self.watermark.0 {
            self.watermark = (watermark, now_ms);
        }
        if now_ms.abs_diff(self.watermark.1) >= STANDS_MS << self.rounds.min(u32::BITS) {
            self.held = Some(watermark);
        }
    }

    /// Returns the sweep that seems to need the least room, of those that were tried least often.
    /// The last one must have ended. New files get numbers from `next_file` on.
    pub(crate) fn next(
        &mut self,
        shape: &Shape,
        options: &CompactionOptions,
        busy: &InProgress,
        watermark: Timestamp,
        next_file: u64,
    ) -> Option<Plan> {
        let all = || shape.trees.iter().flat_map(|tree| tables(tree).map(move |it| (tree, it)));
        self.follow(all().map(|(_, table)| &**table));
        let hides = |table: &TableMeta| {
            table.tombstones > 0 && table.ts_min() <= watermark && !busy.has(table.number)
        };
        let (is_held, mut is_round) = (self.held == Some(watermark), false);
        for (tree, upper) in all().filter(|(_, table)| hides(table)) {
            if upper.ts_max() <= watermark {
                self.count(tree, upper, upper.ts_max());
            } else if is_held {
                is_round |= self.count(tree, upper, watermark);
            }
        }
        let is_partial = |table: &TableMeta| {
            self.counted.get(&table.number).is_some_and(|it| *it < table.ts_max())
        };
        let has_partial = all().any(|(_, table)| is_partial(table));
        self.rounds = if has_partial { self.rounds + u32::from(is_round) } else { 0 };
        let ranked = all().filter(|(_, table)| !busy.has(table.number));
        let ranked = ranked.filter_map(|(tree, table)| {
            let due = self.due.get(&table.number).filter(|due| due.share >= SHARE_MIN)?;
            let left_bytes = table.bytes as f64 * (1.0 - due.share).max(SHARE_MIN);
            Some(((due.tries, left_bytes as u64), tree, table))
        });
        let (_, tree, table) = ranked.min_by_key(|(rank, ..)| *rank)?;
        self.due.entry(table.number).or_default().tries += 1;
        let outputs =
            |counted| Outputs { place: place_of(table), first_number: next_file, counted };
        self.last = self.counted.get(&table.number).copied().map(outputs);

        let view = View { tree, options, busy, watermark, now_ms: 0, values: &[], worn: &[] };
        let target = Target { level: table.level.into(), run: table.run };
        let plan = view.plan(vec![Arc::clone(table)], target, Reason::Sweep)?;
        let above = tables(tree).filter(|upper| hides(upper) && lies_above(upper, table));
        Some(Plan { above: above.cloned().collect(), ..plan })
    }

    /// Removes the entries of tables that are gone, and marks the last sweep's outputs as counted.
    fn follow<'t>(&mut self, live: impl Iterator<Item = &'t TableMeta>) {
        let (last, mut numbers) = (self.last.take(), BTreeSet::new());
        for table in live {
            numbers.insert(table.number);
            let is_output =
                |it: &&Outputs| table.number >= it.first_number && place_of(table) == it.place;
            if let Some(outputs) = last.as_ref().filter(is_output) {
                self.counted.insert(table.number, outputs.counted);
            }
        }
        self.counted.retain(|number, _| numbers.contains(number));
        self.due.retain(|number, _| numbers.contains(number));
    }

    /// Spreads the tombstones of a table evenly over the rows beneath it, unless that was done up
    /// to this timestamp. Returns false if it was.
    fn count(&mut self, tree: &TreeShape, upper: &TableMeta, until: Timestamp) -> bool {
        if self.counted.get(&upper.number).is_some_and(|counted| *counted >= until) {
            return false;
        }
        self.counted.insert(upper.number, until);
        let keys = (upper.first_key().clone(), upper.last_key().clone());
        let beneath = tree.levels.iter().flatten().flat_map(|run| overlapped(run, &keys));
        let beneath = Vec::from_iter(beneath.filter(|lower| lies_above(upper, lower)));
        let rows = |table: &TableMeta| table.entries.saturating_sub(table.tombstones);
        let share = upper.tombstones as f64 / beneath.iter().map(|it| rows(it)).sum::<u64>() as f64;
        for lower in beneath.into_iter().filter(|lower| rows(lower) > 0) {
            self.due.entry(lower.number).or_default().share += share;
        }
        true
    }
}

fn tables(tree: &TreeShape) -> impl Iterator<Item = &Arc<TableMeta>> {
    (0..LEVELS).flat_map(|level| tree.tables(level))
}

fn place_of(table: &TableMeta) -> (TreeId, u8, u64) {
    (table.tree, table.level, table.run)
}

fn lies_above(upper: &TableMeta, lower: &TableMeta) -> bool {
    let is_newer = match lower.level {
        0 => upper.level == 0 && upper.run > lower.run,
        level => upper.level < level,
    };
    is_newer && upper.overlaps(lower.first_key(), lower.last_key())
}
