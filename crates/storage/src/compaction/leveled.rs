//! The picker of leveled trees: columns of level 0, sizes of levels, garbage, and age.

use std::slice;
use std::sync::Arc;

use bytes::Bytes;

use super::gain::{Beneath, Gain, is_cheap};
use super::picker::{LAST, Scored, Target, View, is_share, keys_of};
use super::{Choice, CompactionOptions, READERS_PERCENT, Reason, TreeShape, steps, tiered};
use crate::manifest::TableMeta;
use crate::version::LEVELS;

/// A new level is at least this much smaller than the one below, because otherwise it would only be
/// rewritten for little gain.
const MULTIPLIER_MIN: f64 = 4.0;

/// A column is compacted, whatever its share, once it refers to this many times as many bytes in
/// value files as the compaction writes. That adds a sixteenth to the cost of its values, and finds
/// the values that they replace.
pub(super) const APART_SHARE: u64 = 16;

/// The size limits of the levels.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Sizes {
    /// The level that level 0 is compacted to: the levels between are empty.
    pub(crate) base: usize,
    /// Limit per level; 0 for levels above the base, and none for the last.
    pub(crate) bytes_max: [u64; LEVELS],
}

/// Returns the sizes of a tree, from the last level upwards.
pub(crate) fn sizes(tree: &TreeShape, options: &CompactionOptions) -> Sizes {
    let bytes: Vec<u64> = (0..LEVELS).map(|level| tree.bytes(level)).collect();
    let largest = bytes[1..].iter().copied().max().unwrap_or(0).max(1);
    let mut sizes = Sizes { base: LAST, bytes_max: [0; LEVELS] };
    sizes.bytes_max[LAST] = u64::MAX;
    let ratio = largest as f64 / options.base_bytes.max(1) as f64;
    if ratio > 1.0 {
        let multiplier_max = (options.multiplier.max(2) as f64).max(MULTIPLIER_MIN);
        let between = (ratio.ln() / multiplier_max.ln()).ceil().clamp(1.0, LAST as f64 - 1.0);
        let multiplier = ratio.powf(1.0 / between).clamp(MULTIPLIER_MIN, multiplier_max);
        let mut size = largest as f64;
        for level in (LAST - between as usize..LAST).rev() {
            size /= multiplier;
            sizes.bytes_max[level] = size as u64;
            sizes.base = level;
        }
    }
    let first_used = (1..LAST).find(|&level| bytes[level] > 0);
    sizes.base = sizes.base.min(first_used.unwrap_or(LAST));
    sizes
}

/// Tables of level 0 whose keys overlap, directly or through others, or that lie side by side above
/// the same table of the base level. They are compacted together; no other table of level 0
/// overlaps them.
struct Column {
    tables: Vec<Arc<TableMeta>>,
    bytes: u64,
    /// Bytes in value files that they refer to.
    apart_bytes: u64,
    runs: usize,
    /// Bytes of the base level that they overlap.
    base_bytes: u64,
}

impl Column {
    /// Returns true if it is tiny and overlaps nothing. It waits until it can be merged with
    /// others, so that the base level does not fill with tiny tables.
    fn waits(&self, options: &CompactionOptions) -> bool {
        self.base_bytes == 0 && self.bytes * 4 < options.table_bytes
    }
}

fn columns(tree: &TreeShape, base: usize, options: &CompactionOptions) -> Vec<Column> {
    let mut tables: Vec<Arc<TableMeta>> = tree.tables(0).cloned().collect();
    tables.sort_by(|a, b| a.first_key().cmp(b.first_key()));
    let mut groups: Vec<(Bytes, Vec<Arc<TableMeta>>)> = Vec::new();
    for table in tables {
        match groups.last_mut() {
            Some((end, group)) if table.first_key() <= end => {
                if table.last_key() > end {
                    *end = table.last_key().clone();
                }
                group.push(table);
            }
            _ => groups.push((table.last_key().clone(), vec![table])),
        }
    }
    // Each by itself would never be worth a rewrite of that table, however many there are.
    groups.dedup_by(|(end, next), (last, tables)| {
        let is_joined = tree.overlapped(base, &(last.clone(), last.clone())).iter().any(|below| {
            below.last_key() >= end
                && !is_share(bytes_of(tables), below.bytes, options.l0_share_percent.max(100))
        });
        if is_joined {
            tables.append(next);
            *last = end.clone();
        }
        is_joined
    });
    let column = |(_, tables): (Bytes, Vec<Arc<TableMeta>>)| {
        let mut runs: Vec<u64> = tables.iter().map(|table| table.run).collect();
        runs.sort_unstable();
        runs.dedup();
        Column {
            bytes: bytes_of(&tables),
            apart_bytes: tables.iter().map(|table| table.apart_bytes()).sum(),
            runs: runs.len(),
            base_bytes: bytes_of(tree.overlapped(base, &keys_of(&tables))),
            tables,
        }
    };
    groups.into_iter().map(column).collect()
}

fn bytes_of(tables: &[Arc<TableMeta>]) -> u64 {
    tables.iter().map(|table| table.bytes).sum()
}

/// Returns the ratio of a column's size to its allowed share of the overlapped base level.
fn share_of(column: &Column, options: &CompactionOptions) -> f64 {
    // The merge is cheap beside the values referred to, and only a merge finds out which are
    // garbage.
    let cost = APART_SHARE * (column.bytes + column.base_bytes);
    if column.apart_bytes > 0 && column.apart_bytes >= cost {
        return column.apart_bytes as f64 / cost.max(1) as f64;
    }
    if column.base_bytes == 0 {
        // No table to rewrite, so the move is free.
        return if column.waits(options) { 0.0 } else { 1e6 };
    }
    let share = column.base_bytes as f64 * options.l0_share_percent as f64 / 100.0;
    column.bytes as f64 / share.max(1.0)
}

/// Returns the choice for the level or column that exceeds its limit most.
pub(crate) fn most_overdue(view: &View<'_>) -> Option<Scored> {
    let View { tree, options, .. } = view;
    let sizes = sizes(tree, options);
    let mut levels: Vec<(f64, usize)> = (sizes.base..LAST)
        .filter_map(|level| {
            let bytes = tree.bytes(level) as f64;
            let score = bytes / sizes.bytes_max[level].max(1) as f64;
            (score > 1.0).then_some((score, level))
        })
        .collect();
    levels.sort_by(|a, b| b.0.total_cmp(&a.0));
    let from_levels = levels
        .into_iter()
        .find_map(|(score, level)| Some((score, descend(view, level, Reason::Debt, |_, _| true)?)));
    let from_top = from_top(view, &sizes);
    match (from_levels, from_top) {
        (Some(a), Some(b)) => Some(if b.0 > a.0 { b } else { a }),
        (a, b) => a.or(b),
    }
}

/// Returns the choice for the most overdue column of level 0.
fn from_top(view: &View<'_>, sizes: &Sizes) -> Option<Scored> {
    let View { tree, options, .. } = view;
    let runs_max = options.l0_runs_max.max(2);
    let mut scored: Vec<(f64, Column)> = columns(tree, sizes.base, options)
        .into_iter()
        .map(|column| {
            let runs = column.runs as f64 / runs_max as f64;
            (share_of(&column, options).max(runs), column)
        })
        .filter(|(score, _)| *score >= 1.0)
        .collect();
    scored.sort_by(|a, b| b.0.total_cmp(&a.0));
    let found = scored.into_iter().find_map(|(score, column)| {
        // Many runs that are small beside the overlapped base level are first merged into one run.
        if share_of(&column, options) < 0.5
            && let Some(merged) = merge_runs(view, &column.tables)
        {
            return Some((score, merged));
        }
        Some((score, column_down(view, column.tables, sizes.base, Reason::Debt)?))
    });
    found.or_else(|| {
        // Tiny runs with disjoint keys are in different columns, but may be too many together.
        let runs = tree.levels[0].len();
        let all = || tree.tables(0).cloned().collect::<Vec<_>>();
        (runs > runs_max)
            .then(|| Some((runs as f64 / runs_max as f64, merge_runs(view, &all())?)))?
    })
}

/// Returns the choice to merge the newest runs of some tables of level 0 into one. No other table
/// of the level overlaps them.
fn merge_runs(view: &View<'_>, tables: &[Arc<TableMeta>]) -> Option<Choice> {
    let mut runs: Vec<(u64, u64)> = Vec::new();
    let mut sorted: Vec<&Arc<TableMeta>> = tables.iter().collect();
    sorted.sort_by_key(|table| u64::MAX - table.run);
    for table in sorted {
        match runs.last_mut() {
            Some((run, bytes)) if *run == table.run => *bytes += table.bytes,
            _ => runs.push((table.run, table.bytes)),
        }
    }
    let sizes: Vec<u64> = runs.iter().map(|(_, bytes)| *bytes).collect();
    let count = tiered::similar(&sizes).max(runs.len().div_ceil(2)).max(2).min(runs.len());
    let (&(newest, _), &(oldest, _)) = (runs.first()?, runs.get(count - 1)?);
    let inputs = tables.iter().filter(|table| table.run >= oldest).cloned().collect();
    (count > 1).then_some(())?;
    let target = Target { level: 0, run: newest };
    let mut plan = view.plan(inputs, target, Reason::Debt)?;
    plan.cut_keys = cut_keys(view.tree, view.options);
    Some(Choice::Merge(plan))
}

/// Returns the choice to compact a column to the base level.
fn column_down(
    view: &View<'_>,
    tables: Vec<Arc<TableMeta>>,
    base: usize,
    reason: Reason,
) -> Option<Choice> {
    let tables = steps::of_column(tables, view.options);
    let uppers = tables.len();
    let is_one_run = tables.windows(2).all(|pair| pair[0].run == pair[1].run);
    let run = tables.iter().map(|table| table.run).max()?;
    let mut plan = view.plan(tables, Target { level: base, run }, reason)?;
    // Tables flushed meanwhile are cut at the same keys.
    plan.cut_keys = cut_keys(view.tree, view.options);
    let is_alone = plan.inputs.len() == uppers && is_one_run;
    Some(if is_alone { move_or_merge(view, plan) } else { Choice::Merge(plan) })
}

/// Moves tables that overlap no others, unless a merge would remove garbage or cut a wide table.
fn move_or_merge(view: &View<'_>, plan: super::Plan) -> Choice {
    let percent = view.options.garbage_percent;
    let has_garbage = |table: &Arc<TableMeta>| {
        view.is_settled(table) && is_share(table.garbage_entries(), table.entries, percent)
    };
    let overlap: u64 = plan.grandparents.iter().map(|(_, bytes)| bytes).sum();
    let is_wide = plan.inputs.len() == 1 && overlap > plan.grandparent_bytes_max;
    if is_wide || (plan.beneath.is_empty() && plan.inputs.iter().any(has_garbage)) {
        return Choice::Merge(plan);
    }
    Choice::Move(plan)
}

/// Returns the choice to move one table of a level down: of those that `is_wanted` accepts, given
/// the overlapped tables, the one with the least rewriting per byte.
fn descend(
    view: &View<'_>,
    level: usize,
    reason: Reason,
    is_wanted: impl Fn(&Arc<TableMeta>, &[Arc<TableMeta>]) -> bool,
) -> Option<Choice> {
    let tree = view.tree;
    let mut candidates = Vec::new();
    for table in tree.tables(level).filter(|table| !view.busy.has(table.number)) {
        let keys = (table.first_key().clone(), table.last_key().clone());
        let lower = tree.overlapped(level + 1, &keys);
        let levels = (level as u8, level as u8 + 1);
        if is_wanted(table, lower) && view.busy.is_free(tree.id, levels, &keys) {
            // A tombstone will remove an entry of about the average length below.
            let average = table.bytes / table.entries.max(1);
            let weight = table.bytes + 2 * average * table.tombstones;
            candidates.push((bytes_of(lower) as f64 / weight.max(1) as f64, table, lower));
        }
    }
    candidates.sort_by(|a, b| a.0.total_cmp(&b.0));
    candidates.into_iter().find_map(|(_, table, lower)| {
        if steps::is_wide(lower, view.options) {
            return steps::cut(view, table, lower, reason);
        }
        let tables = match lower.is_empty() && table.garbage_entries() == 0 {
            true => steps::moved_together(view, table),
            false => vec![Arc::clone(table)],
        };
        let target = Target { level: level + 1, run: table.run };
        let plan = view.plan(tables, target, reason)?;
        Some(if lower.is_empty() { move_or_merge(view, plan) } else { Choice::Merge(plan) })
    })
}

/// Returns the choice to compact only for garbage. If the disk `is_full`, level 0 does not wait.
pub(crate) fn garbage(view: &View<'_>, is_full: bool) -> Option<Choice> {
    let View { tree, options, .. } = view;
    let percent = options.garbage_percent;
    for level in (0..LEVELS).rev() {
        for table in tree.tables(level) {
            if let Some(choice) = view.rewrite(table, percent, Reason::Garbage) {
                return Some(choice);
            }
        }
    }
    // Tables with tombstones move down to the versions that these hide.
    let base = sizes(tree, options).base;
    for level in (1..LAST).rev() {
        let found = descend(view, level, Reason::Garbage, |table, lower| {
            let is_worth_it = || {
                is_cheap(bytes_of(lower), options)
                    || Gain::of(view, slice::from_ref(table))
                        .frees_enough(&Beneath::of(lower), is_full)
            };
            // Some piece of a wide one may be worth it.
            view.is_dense(table) && (steps::is_wide(lower, options) || is_worth_it())
        });
        if found.is_some() {
            return found;
        }
    }
    let is_dense = |column: &Column| column.tables.iter().any(|table| view.is_dense(table));
    let dense = Vec::from_iter(columns(tree, base, options).into_iter().filter(is_dense));
    // Together, because scattered tombstones are in all columns, each of which may be cheap.
    let are_cheap = is_full || is_cheap(dense.iter().map(|it| it.base_bytes).sum(), options);
    let frees_enough = |tables: &[Arc<TableMeta>]| {
        let next = Beneath::of(tables.iter().chain(tree.overlapped(base, &keys_of(tables))));
        Gain::of(view, tables).frees_enough(&next, is_full)
    };
    let mut due = dense.into_iter().map(|it| it.tables).filter(|it| are_cheap || frees_enough(it));
    due.find_map(|tables| column_down(view, tables, base, Reason::Garbage))
}

/// Returns the choice to compact a table because of its age, if the cost is small or in proportion.
pub(crate) fn aged(view: &View<'_>) -> Option<Choice> {
    let View { tree, options, .. } = view;
    let base = sizes(tree, options).base;
    // In a large tree, each flush would have all tables rewritten for a mere chance.
    let is_small = (0..LEVELS).map(|level| tree.bytes(level)).sum::<u64>() <= options.base_bytes;
    let is_worth_it = |upper: &[Arc<TableMeta>], lower: &[Arc<TableMeta>]| {
        let (gain, next) = (Gain::of(view, upper), Beneath::of(lower));
        view.is_in_proportion(bytes_of(upper).max(gain.hidden_bytes), next.bytes)
            || is_share(gain.tombstones, next.entries, options.garbage_percent)
            || next.has_values_for(gain.unseen_entries)
            || is_small && gain.unseen_entries > 0 && next.has_much_in_values(options)
    };
    let is_aged = |column: &Column| column.tables.iter().all(|table| view.is_aged(table));
    let found = columns(tree, base, options).into_iter().filter(is_aged).find_map(|column| {
        let Column { tables, bytes, apart_bytes, .. } = column;
        if is_worth_it(&tables, tree.overlapped(base, &keys_of(&tables))) {
            return column_down(view, tables, base, Reason::Age);
        }
        // Its runs may replace each other's values.
        (apart_bytes > bytes && bytes <= options.flush_bytes).then(|| merge_runs(view, &tables))?
    });
    if found.is_some() {
        return found;
    }
    for level in 1..LAST {
        let found = descend(view, level, Reason::Age, |table, lower| {
            view.is_aged(table) && is_worth_it(slice::from_ref(table), lower)
        });
        if found.is_some() {
            return found;
        }
    }
    let mut old = tree.tables(LAST).filter(|table| view.is_aged(table));
    old.find_map(|table| view.rewrite(table, options.garbage_percent.div_ceil(4), Reason::Age))
        .or_else(|| steps::join_tiny(view))
}

/// Returns the choice to compact tables that cost readers much time.
pub(crate) fn costly(view: &View<'_>) -> Option<Choice> {
    let View { tree, options, .. } = view;
    if tree.reader_costs.is_empty() {
        return None;
    }
    let is_costly = |cost: u64, bytes: u64| is_share(cost, bytes, READERS_PERCENT);
    let base = sizes(tree, options).base;
    let costly = columns(tree, base, options).into_iter().filter(|column| {
        let cost = column.tables.iter().map(|table| tree.reader_cost(table)).sum();
        is_costly(cost, column.bytes + column.base_bytes)
    });
    let mut costly = costly.map(|column| column.tables);
    let found = costly.find_map(|tables| column_down(view, tables, base, Reason::Readers));
    found.or_else(|| {
        (1..LAST).find_map(|level| {
            descend(view, level, Reason::Readers, |table, lower| {
                is_costly(tree.reader_cost(table), table.bytes + bytes_of(lower))
            })
        })
    })
}

/// Returns the bytes by which the levels above the last exceed their limits.
pub(crate) fn debt_bytes(tree: &TreeShape, options: &CompactionOptions) -> u64 {
    let sizes = sizes(tree, options);
    let over = |column: &Column| {
        column.bytes.saturating_sub(column.base_bytes * options.l0_share_percent / 100)
    };
    let columns = columns(tree, sizes.base, options);
    let top: u64 = columns.iter().filter(|column| !column.waits(options)).map(over).sum();
    // A level exceeds its limit by whole tables, which may be many flushes long.
    let slack = options.table_bytes.saturating_sub(options.flush_bytes).saturating_mul(2);
    let limit = |level: usize| sizes.bytes_max[level].saturating_add(slack);
    let levels = (1..LAST).map(|level| tree.bytes(level).saturating_sub(limit(level)));
    let runs = columns.iter().map(|column| column.runs).max().unwrap_or(0);
    let runs_over = runs.saturating_sub(2 * options.l0_runs_max) as u64;
    // Recent flushes are not debt yet.
    top.saturating_sub(2 * options.flush_bytes)
        + levels.sum::<u64>()
        + runs_over * options.flush_bytes
}

/// Returns the keys at which flushes, and compactions to level 0, are cut: into columns of about
/// equal length in the base level.
///
/// Other flushes happen while a column is compacted. If each were cut at other keys, the columns
/// would overlap and join into one that contains everything. So the cuts of the last flush stay,
/// except that a column less than half as long as it should be is joined, and one that is half too
/// long is split where tables of the base level begin.
pub(crate) fn cut_keys(tree: &TreeShape, options: &CompactionOptions) -> Vec<Bytes> {
    let base = sizes(tree, options).base;
    let mut total = 0;
    // The tables of the base level, each with the bytes before it.
    let tables: Vec<(u64, &Bytes)> = (tree.tables(base))
        .map(|table| {
            total += table.bytes;
            (total - table.bytes, table.first_key())
        })
        .collect();
    let length = (total / options.l0_pieces.max(1)).max(options.table_bytes);
    let bytes_before = |key: &Bytes| {
        let at = tables.partition_point(|(_, first)| *first < key);
        tables.get(at).map_or(total, |(before, _)| *before)
    };
    let mut cuts: Vec<Bytes> = Vec::new();
    let mut start = 0;
    let kept = tree.cut_keys.iter().map(|key| (bytes_before(key), Some(key)));
    for (end, cut) in kept.chain([(total, None)]) {
        let is_last = cut.is_none();
        if !is_last && (2 * (end - start) < length || 2 * (total - end) < length) {
            continue;
        }
        let parts = ((end - start + length / 2) / length).max(1);
        for part in 1..parts {
            let wanted = start + (end - start) * part / parts;
            let at = tables.partition_point(|(before, _)| *before < wanted);
            if let Some((before, first)) = tables.get(at)
                && *before < end
                && cuts.last().is_none_or(|last| last < first)
            {
                cuts.push((*first).clone());
            }
        }
        if let Some(cut) = cut
            && cuts.last().is_none_or(|last| last < cut)
        {
            cuts.push(cut.clone());
        }
        start = end;
    }
    cuts
}
