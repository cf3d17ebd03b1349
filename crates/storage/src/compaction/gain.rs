//! What the merge of a few entries frees in the tables beneath, beside what it costs.
//!
//! The metadata does not say: a tombstone may hide a gigabyte or nothing. So the engine looks keys
//! up where that may matter (`engine/hidden.rs`), and [`TreeShape::hidden_bytes`] has the result.
//!
//! ```text
//!   a small table                 all keys are looked up
//!   tombstones, or short rows     a sample is. It may miss a huge value, so those are guessed
//!   any other table               hides about its own length; huge values are guessed
//! ```
//!
//! # Limits
//! An entry that hides a huge value several levels down may end up among many others on its way.
//! It moves on only with those, or by hand.

use std::sync::Arc;

use super::picker::{View, is_share, keys_of};
use super::shape::overlapped;
use super::{CompactionOptions, TreeShape};
use crate::manifest::TableMeta;

/// About so many keys of a table are looked up at most. Each may cost a read of the disk.
pub(crate) const LOOKED_UP_MAX: u64 = 4096;

/// A table with no more keys is small up to this part of the usual length.
const SMALL_PART: u64 = 8;

/// So many tables of the usual length are rewritten for any tombstone.
const CHEAP_TABLES: u64 = 4;

/// More are if the tombstones free this percentage of their rows or bytes.
const FREED_PERCENT: u64 = 5;

/// The same if the disk is nearly full.
const FREED_PERCENT_IF_FULL: u64 = 1;

/// Tables are rewritten for other entries that may replace values of so many times their length.
const REPLACED_TIMES: u64 = 4;

/// The sums of some tables.
#[derive(Default)]
pub(super) struct Beneath {
    pub(super) bytes: u64,
    pub(super) entries: u64,
    /// What they refer to in value files.
    values: u64,
    value_bytes: u64,
}

impl Beneath {
    pub(super) fn of<'t>(tables: impl IntoIterator<Item = &'t Arc<TableMeta>>) -> Beneath {
        let mut sums = Beneath::default();
        for table in tables {
            sums.bytes += table.bytes;
            sums.entries += table.entries;
            sums.values += table.values.iter().map(|of| of.values).sum::<u64>();
            sums.value_bytes += table.apart_bytes();
        }
        sums
    }

    /// Returns true if so many entries are worth a merge, because they may replace large values.
    pub(super) fn has_values_for(&self, entries: u64) -> bool {
        let replaced = entries.min(self.values) * (self.value_bytes / self.values.max(1));
        is_share(replaced, self.bytes, 100 * REPLACED_TIMES)
    }

    /// Returns true if the values are large beside the tables, so a few entries may free much.
    pub(super) fn has_much_in_values(&self, options: &CompactionOptions) -> bool {
        is_share(self.value_bytes, self.bytes, options.garbage_percent)
    }

    fn row_bytes(&self) -> u64 {
        (self.bytes + self.value_bytes) / self.entries.max(1)
    }
}

/// What is gained by merging a column, a table, or all of a tiered tree, down to the last level.
pub(super) struct Gain {
    /// Those that the watermark has passed.
    pub(super) tombstones: u64,
    /// As far as they were measured.
    pub(super) hidden_bytes: u64,
    /// Entries of tables that are not small.
    pub(super) unseen_entries: u64,
    has_unseen_tombstones: bool,
    /// The tables themselves, and those that they overlap in all deeper levels.
    pub(super) all: Beneath,
}

impl Gain {
    pub(super) fn of(view: &View<'_>, tables: &[Arc<TableMeta>]) -> Gain {
        let (tree, keys) = (view.tree, keys_of(tables));
        let next = tables.first().map_or(0, |table| usize::from(table.level)) + 1;
        let deeper = (next..tree.levels.len()).flat_map(|level| tree.overlapped(level, &keys));
        let settled = || tables.iter().filter(|table| view.is_settled(table));
        let unseen = || settled().filter(|table| !is_small(table, view.options));
        let hidden = settled().filter_map(|table| tree.hidden_bytes.get(&table.number).copied());
        Gain {
            tombstones: settled().map(|table| table.tombstones).sum(),
            hidden_bytes: hidden.sum(),
            unseen_entries: unseen().map(|table| table.entries).sum(),
            has_unseen_tombstones: unseen().any(|table| view.is_dense(table)),
            all: Beneath::of(tables.iter().chain(deeper)),
        }
    }

    /// Returns true if the tombstones are worth the next merge, which rewrites these tables.
    pub(super) fn frees_enough(&self, next: &Beneath, is_full: bool) -> bool {
        let percent = if is_full { FREED_PERCENT_IF_FULL } else { FREED_PERCENT };
        is_share(self.tombstones, next.entries, percent)
            || is_share(self.hidden_bytes, next.bytes, percent)
            || self.has_unseen_tombstones && is_share(self.all.value_bytes, next.bytes, percent)
    }
}

/// Returns true if so many bytes are rewritten for any tombstone.
pub(super) fn is_cheap(bytes: u64, options: &CompactionOptions) -> bool {
    // Tables that have grown with the data make a rewrite no cheaper.
    let table_bytes = options.table_bytes.min(options.flush_bytes.saturating_mul(2));
    bytes <= CHEAP_TABLES.saturating_mul(table_bytes)
}

fn is_small(table: &TableMeta, options: &CompactionOptions) -> bool {
    table.distinct_keys <= LOOKED_UP_MAX && table.bytes <= options.table_bytes / SMALL_PART
}

/// Returns the numbers of the tables to measure next.
pub(super) fn unmeasured(view: &View<'_>) -> Vec<u64> {
    let TreeShape { levels, hidden_bytes, .. } = view.tree;
    let runs = Vec::from_iter(levels.iter().flatten());
    let mut all = Vec::new();
    for (at, run) in runs.iter().enumerate().take(runs.len().saturating_sub(1)) {
        let may_hide_much = |table: &Arc<TableMeta>| {
            let keys = (table.first_key().clone(), table.last_key().clone());
            let older = runs[at + 1..].iter().flat_map(|run| overlapped(run, &keys));
            let beneath = Beneath::of(older);
            let has_short_rows = beneath.row_bytes() >= 2 * Beneath::of([table]).row_bytes();
            beneath.entries > 0
                && (has_short_rows || view.is_dense(table) || is_small(table, view.options))
        };
        let due = run.iter().filter(|table| {
            (view.is_dense(table) || view.is_aged(table))
                && !hidden_bytes.contains_key(&table.number)
                && !view.busy.has(table.number)
                && may_hide_much(table)
        });
        all.extend(due);
    }
    // Their merges must not wait for the others: the database may be open only for a moment.
    let is_urgent = |table: &&Arc<TableMeta>| view.is_dense(table) || is_small(table, view.options);
    if all.iter().any(is_urgent) {
        all.retain(is_urgent);
    }
    all.iter().map(|table| table.number).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_entries_that_were_not_looked_up_are_worth_a_merge_only_above_large_values() {
        let judge = |values, value_bytes, has_unseen_tombstones| {
            [1, 5000].map(|count| {
                let all = Beneath { bytes: 5 << 20, entries: 100_000, values, value_bytes };
                let (tombstones, hidden_bytes, unseen_entries) = (count, 0, count);
                let gain =
                    Gain { tombstones, hidden_bytes, unseen_entries, has_unseen_tombstones, all };
                (gain.frees_enough(&gain.all, false), gain.all.has_values_for(count))
            })
        };
        assert_eq!(judge(0, 0, true), [(false, false), (true, false)]);
        assert_eq!(judge(500, 100 << 20, true), [(true, false), (true, true)]);
        assert_eq!(judge(500, 100 << 20, false)[0], (false, false));
    }
}
