//! Garbage collection of value files: which files are worn, and which tables to rewrite to free
//! them.
//!
//! ```text
//!   file   12       15       19       23            garbage of all: 55 %, allowed: 50 %
//!          [##....] [####..] [#.....] [#####.]      19 is worn: without it 43 % are left
//! ```
//!
//! The limit applies to all files together, not to each. Which file an overwritten value lies in is
//! chance, and the larger a file's share of garbage, the less it costs to free it: so the worst
//! files are rewritten first, and only while there is too much garbage in total. With uniform
//! overwriting and half of all bytes garbage, a rewritten file is four fifths garbage, so a quarter
//! of a byte is copied for each byte committed. A limit of one half per file would copy a whole
//! one.
//!
//! Garbage is counted only once a merge has dropped the entry that referred to it. Tables of
//! references are small beside their values, so they are merged early (see `leveled`).

use std::cmp::Ordering;
use std::sync::Arc;

use super::picker::{END_OF_TIME_MS, Target, View};
use super::shape::ValuesShape;
use super::{Choice, CompactionOptions, Reason};
use crate::manifest::TableMeta;
use crate::values::ValueUse;
use crate::version::uses_of;

/// A file with a smaller share of garbage than this, in percent, is not worth copying the rest.
const WORN_PERCENT_MIN: u64 = 10;

/// Fewer small files than this are not gathered, because they cost little.
const GATHERED_FILES_MIN: usize = 4;

/// Returns the numbers of the worn files, in order: the worst, until the others have no more
/// garbage than allowed. A compaction by hand allows a tenth of that.
pub(super) fn worn(values: &[ValuesShape], options: &CompactionOptions, now_ms: u64) -> Vec<u64> {
    let percent = match now_ms {
        END_OF_TIME_MS => options.values_garbage_percent / 10,
        _ => options.values_garbage_percent,
    };
    let mut bytes: u64 = values.iter().map(|file| file.bytes).sum();
    let mut garbage: u64 = values.iter().map(ValuesShape::garbage_bytes).sum();
    let mut worst: Vec<&ValuesShape> = values.iter().collect();
    worst.sort_by(worst_first);
    let mut worn = Vec::new();
    for file in worst {
        let is_too_much = u128::from(garbage) * 100 > u128::from(bytes) * u128::from(percent);
        if !is_too_much || !is_worth_copying(file) {
            break;
        }
        worn.push(file.number);
        bytes -= file.bytes.min(bytes);
        // Its live values are rewritten without the garbage.
        bytes += file.live_bytes;
        garbage -= file.garbage_bytes().min(garbage);
    }
    worn.sort_unstable();
    worn
}

/// Returns the number of the file with the largest share of garbage, if that is worth copying.
pub(super) fn worst(values: &[ValuesShape]) -> Option<u64> {
    let worst = values.iter().min_by(worst_first);
    worst.filter(|file| is_worth_copying(file)).map(|file| file.number)
}

fn worst_first(a: &&ValuesShape, b: &&ValuesShape) -> Ordering {
    let share = |file: &ValuesShape| file.garbage_bytes() as f64 / file.bytes.max(1) as f64;
    share(b).total_cmp(&share(a)).then(a.number.cmp(&b.number))
}

fn is_worth_copying(file: &ValuesShape) -> bool {
    u128::from(file.garbage_bytes()) * 100 >= u128::from(file.bytes * WORN_PERCENT_MIN)
}

/// Returns the choice to rewrite the table that refers to most bytes in worn files.
pub(super) fn rewrite<'a>(views: impl Iterator<Item = View<'a>>) -> Option<Choice> {
    let views: Vec<View<'_>> = views.collect();
    let mut candidates = Vec::new();
    for view in views.iter().filter(|view| !view.worn.is_empty()) {
        for table in view.tree.levels.iter().flatten().flatten() {
            let is_worn = |file: u64| view.worn.binary_search(&file).is_ok();
            let uses = table.values.iter().filter(|of| is_worn(of.file));
            let bytes: u64 = uses.map(|of| of.bytes).sum();
            if bytes > 0 && !view.busy.has(table.number) {
                candidates.push((bytes, view, table));
            }
        }
    }
    candidates.sort_by_key(|(bytes, ..)| std::cmp::Reverse(*bytes));
    candidates.into_iter().find_map(|(_, view, table)| {
        let target = Target { level: usize::from(table.level), run: table.run };
        view.plan(vec![table.clone()], target, Reason::Garbage).map(Choice::Merge)
    })
}

/// Returns the files that a merge of some tables empties: worn ones, and small ones if together
/// they fill one that is not small. So each value is gathered only once or twice, however many
/// flushes there are.
pub(super) fn gather(
    values: &[ValuesShape],
    worn: &[u64],
    inputs: &[Arc<TableMeta>],
    options: &CompactionOptions,
) -> Vec<u64> {
    let mut worn = worn.to_vec();
    let of_inputs = uses_of(inputs.iter().map(|table| &**table));
    let is_small = |of: &&ValueUse| {
        let at = values.binary_search_by_key(&of.file, |file| file.number);
        at.is_ok_and(|at| values[at].live_bytes < options.small_values_bytes)
    };
    let small: Vec<&ValueUse> = of_inputs.iter().filter(is_small).collect();
    let bytes: u64 = small.iter().map(|of| of.bytes).sum();
    if small.len() >= GATHERED_FILES_MIN && bytes >= options.small_values_bytes {
        worn.extend(small.iter().map(|of| of.file));
        worn.sort_unstable();
        worn.dedup();
    }
    worn
}

/// Returns by how many bytes the garbage exceeds the limit.
pub(super) fn debt_bytes(values: &[ValuesShape], options: &CompactionOptions) -> u64 {
    let bytes: u64 = values.iter().map(|file| file.bytes).sum();
    let garbage: u64 = values.iter().map(ValuesShape::garbage_bytes).sum();
    // Files with less are never copied, so writers would wait for nothing.
    let percent = options.values_garbage_percent.max(WORN_PERCENT_MIN);
    let allowed = u128::from(bytes) * u128::from(percent) / 100;
    // Files that have just become worn are not debt yet.
    garbage.saturating_sub(allowed as u64 + 2 * options.flush_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writers were slowed for good.
    #[test]
    fn garbage_that_no_compaction_takes_is_no_debt() {
        let options = CompactionOptions {
            values_garbage_percent: 2,
            ..CompactionOptions::for_flush_bytes(16 << 20)
        };
        for (percent, is_worn) in [(8, false), (30, true)] {
            let values =
                [ValuesShape { number: 1, bytes: 100 << 30, live_bytes: (100 - percent) << 30 }];
            assert_eq!(!worn(&values, &options, 0).is_empty(), is_worn);
            assert_eq!(debt_bytes(&values, &options) > 0, is_worn);
        }
    }
}
