//! Chooses the next compaction: the most overdue first, then garbage, then age, then worn value
//! files, then what costs readers much time.
//!
//! A pure function: the same shape, options, plans in progress, watermark and time give the same
//! choice. After [`Choice::Nothing`] with nothing in progress, only a flush, a higher watermark, a
//! later time, a measurement or more readers can lead to another choice.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::{KeyRange, Timestamp};
use bytes::Bytes;

use super::gain::{self, Beneath};
use super::shape::ValuesShape;
use super::{
    Choice, CompactionOptions, InProgress, Plan, Reason, Shape, TreeShape, leveled, tiered, values,
};
use crate::manifest::TableMeta;
use crate::version::{LEVELS, Style, TreeId};

/// The last level of a leveled tree, where all data ends up.
pub(crate) const LAST: usize = LEVELS - 1;

/// A wall time later than all others: every table is old enough to be compacted downwards, whatever
/// the cost. Compactions started by hand use it.
pub const END_OF_TIME_MS: u64 = u64::MAX;

/// Rising keys end a table once they fill this part of its length.
pub(crate) const RISEN_PART: u64 = 4;

/// A choice with its score: 1 is just due, more is overdue. Of equal ones the first is taken.
pub(crate) type Scored = (f64, Choice);

/// What narrows the choice of a compaction.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Scope {
    /// The disk is nearly full. What frees space comes first, and values are copied from one file
    /// at a time: there may be no space for more until that file is deleted.
    pub(crate) is_full: bool,
    /// Only tables at or below the watermark count, and value files with numbers below this one.
    /// Writes add to neither, so such choices come to an end.
    pub(crate) settled_below: Option<u64>,
    /// Tables with lower numbers are rewritten for their garbage even if they reach above the
    /// watermark. The output has higher numbers, so that happens once.
    pub(crate) unsettled_below: u64,
}

/// Returns the next choice, beside the plans in progress. `now_ms` is wall time on the clock of
/// commit timestamps; 0 disables compactions because of age.
pub fn pick(
    shape: &Shape,
    options: &CompactionOptions,
    busy: &InProgress,
    watermark: Timestamp,
    now_ms: u64,
) -> Choice {
    pick_within(Scope::default(), shape, options, busy, watermark, now_ms)
}

/// As [`pick`], within a scope.
pub(crate) fn pick_within(
    Scope { is_full, settled_below, unsettled_below }: Scope,
    shape: &Shape,
    options: &CompactionOptions,
    busy: &InProgress,
    watermark: Timestamp,
    now_ms: u64,
) -> Choice {
    let (values, is_all) = (&shape.values[..], settled_below.is_none());
    let is_counted = |file: &ValuesShape| settled_below.is_none_or(|end| file.number < end);
    let counted = &values[..values.partition_point(is_counted)];
    let (worn, small_values_bytes) = match is_full {
        true => (Vec::from_iter(values::worst(counted)), 0),
        false => (values::worn(counted, options, now_ms), options.small_values_bytes),
    };
    let options = &CompactionOptions { small_values_bytes, ..options.clone() };
    let views_with = |worn| {
        let view = move |tree| View { tree, options, busy, watermark, now_ms, values, worn };
        shape.trees.iter().map(view)
    };
    // Other merges copy worn values on their way, if there is space.
    let views = || views_with(if is_full { &[] } else { &worn[..] });
    let rewrite = || values::rewrite(views_with(&worn));
    let costly = || {
        let mut leveled = views().filter(|view| view.tree.style == Style::Leveled);
        leveled.find_map(|view| leveled::costly(&view))
    };
    let unsettled = || views().find_map(|view| view.rewrite_unsettled(unsettled_below, 0));
    // Freeing value files may rewrite all tables, so merges that wear more of them come first.
    // Merges for age do not while writers are slowed or stopped by the garbage in those files.
    let is_pressing = is_full || values::debt_bytes(counted, options) > 0;
    (is_all.then(|| most_overdue(views())).flatten())
        .or_else(|| views().find_map(|view| garbage(&view, is_full)))
        .or_else(|| is_pressing.then(rewrite)?)
        .or_else(|| views().find_map(|view| aged(&view)))
        .or_else(|| (!is_pressing).then(rewrite)?)
        .or_else(|| (is_all && !is_full).then(costly)?)
        .or_else(|| (unsettled_below > 0 && !is_full).then(unsettled)?)
        .unwrap_or(Choice::Nothing)
}

/// Returns the rewrite of a short table below a number that reaches above the watermark, and may
/// keep many overwritten large values. On a full disk no commit would ever settle it.
pub(crate) fn pick_unsettled(
    end: u64,
    shape: &Shape,
    options: &CompactionOptions,
    busy: &InProgress,
    watermark: Timestamp,
) -> Option<Choice> {
    // Without room, no value is copied.
    let options = &CompactionOptions { small_values_bytes: 0, ..options.clone() };
    let view = |tree| View { tree, options, busy, watermark, now_ms: 0, values: &[], worn: &[] };
    shape.trees.iter().find_map(|tree| view(tree).rewrite_unsettled(end, leveled::APART_SHARE))
}

/// Returns the numbers of the tables whose [`TreeShape::hidden_bytes`] could lead to a choice.
pub(crate) fn unmeasured(
    shape: &Shape,
    options: &CompactionOptions,
    busy: &InProgress,
    watermark: Timestamp,
    now_ms: u64,
) -> Vec<u64> {
    let view = |tree| View { tree, options, busy, watermark, now_ms, values: &[], worn: &[] };
    shape.trees.iter().flat_map(|tree| gain::unmeasured(&view(tree))).collect()
}

fn most_overdue<'a>(views: impl Iterator<Item = View<'a>>) -> Option<Choice> {
    let scored = views.filter_map(|view| match view.tree.style {
        Style::Leveled => leveled::most_overdue(&view),
        Style::Tiered => tiered::most_overdue(&view),
    });
    scored.reduce(|best, found| if found.0 > best.0 { found } else { best }).map(|best| best.1)
}

fn garbage(view: &View<'_>, is_full: bool) -> Option<Choice> {
    match view.tree.style {
        Style::Leveled => leveled::garbage(view, is_full),
        Style::Tiered => tiered::garbage(view, is_full),
    }
}

fn aged(view: &View<'_>) -> Option<Choice> {
    match view.tree.style {
        Style::Leveled => leveled::aged(view),
        Style::Tiered => tiered::aged(view),
    }
}

/// Returns roughly how many bytes wait for compaction; writers are throttled by it. It stays near
/// zero while compaction keeps up.
pub fn debt_bytes(shape: &Shape, options: &CompactionOptions) -> u64 {
    let debt_of = |tree: &TreeShape| match tree.style {
        Style::Leveled => leveled::debt_bytes(tree, options),
        Style::Tiered => tiered::debt_bytes(tree, options),
    };
    shape.trees.iter().map(debt_of).sum::<u64>() + values::debt_bytes(&shape.values, options)
}

/// Returns the plan to flush a tree's part of a memtable into a run with a number above all others.
/// [`super::write`] carries it out.
///
/// # Panics
/// If there is no such tree.
pub fn flush_plan(shape: &Shape, tree: TreeId, run: u64, options: &CompactionOptions) -> Plan {
    let tree = shape.trees.iter().find(|of| of.id == tree).expect("the tree of a flush is there");
    let beneath = tree.levels.iter().flatten().flatten();
    Plan {
        tree: tree.id,
        reason: Reason::Flush,
        inputs: Vec::new(),
        above: Vec::new(),
        keys: (Bytes::new(), Bytes::new()),
        level: 0,
        target_level: 0,
        target_run: run,
        ranges: ranges_of(shape, tree.id),
        beneath: disjoint(beneath),
        cut_bytes: options.table_bytes,
        risen_bytes_min: risen_bytes_min(options.table_bytes, options.flush_bytes),
        cut_keys: match tree.style {
            Style::Leveled => leveled::cut_keys(tree, options),
            Style::Tiered => Vec::new(),
        },
        grandparents: Vec::new(),
        grandparent_bytes_max: u64::MAX,
        worn: Vec::new(),
        is_coldest: false,
    }
}

/// Returns [`Plan::risen_bytes_min`] for an output to level 0 of about `bytes`, which may be far
/// fewer than a table has.
fn risen_bytes_min(cut_bytes: u64, bytes: u64) -> u64 {
    cut_bytes.min(bytes / 2) / RISEN_PART
}

/// Returns the level to which a bulk load can add tables with these keys: the last one if no other
/// table overlaps them, else level 0.
pub fn bulk_level(shape: &Shape, tree: TreeId, keys: &(Bytes, Bytes), busy: &InProgress) -> u8 {
    let Some(tree) = shape.trees.iter().find(|of| of.id == tree) else {
        return 0;
    };
    let overlaps = |level: usize| match level {
        0 => tree.tables(0).any(|table| table.overlaps(&keys.0, &keys.1)),
        _ => !tree.overlapped(level, keys).is_empty(),
    };
    let is_free = busy.is_free(tree.id, (0, LAST as u8), keys);
    if tree.style == Style::Tiered || !is_free || (0..LEVELS).any(overlaps) {
        return 0;
    }
    LAST as u8
}

/// Returns the key ranges of a tree; for tree 0, all keys that belong to no other tree.
fn ranges_of(shape: &Shape, tree: TreeId) -> Vec<KeyRange> {
    if tree != TreeId::DEFAULT {
        return vec![tree.key_range()];
    }
    let mut ranges = Vec::new();
    let mut start = Bytes::new();
    for other in shape.trees.iter().filter(|other| other.id != TreeId::DEFAULT) {
        let taken = other.id.key_range();
        ranges.push(KeyRange { start, end: Some(taken.start) });
        match taken.end {
            Some(end) => start = end,
            None => return ranges,
        }
    }
    ranges.push(KeyRange { start, end: None });
    ranges.retain(|range| !range.is_empty());
    ranges
}

/// The state that a choice for one tree depends on.
pub(crate) struct View<'a> {
    pub(crate) tree: &'a TreeShape,
    pub(crate) options: &'a CompactionOptions,
    pub(crate) busy: &'a InProgress,
    pub(crate) watermark: Timestamp,
    pub(crate) now_ms: u64,
    /// The value files, and the numbers of the worn ones.
    pub(crate) values: &'a [ValuesShape],
    pub(crate) worn: &'a [u64],
}

/// Where the output of a plan is placed.
pub(crate) struct Target {
    pub(crate) level: usize,
    /// Only used at level 0.
    pub(crate) run: u64,
}

impl View<'_> {
    /// Returns the plan to compact tables, with the tables of the target level that they overlap,
    /// into that level; `None` if a plan in progress conflicts.
    pub(crate) fn plan(
        &self,
        mut inputs: Vec<Arc<TableMeta>>,
        target: Target,
        reason: Reason,
    ) -> Option<Plan> {
        let level = inputs.iter().map(|table| table.level).min()?;
        let numbers: BTreeSet<u64> = inputs.iter().map(|table| table.number).collect();
        let upper = keys_of(&inputs);
        let lower_level = target.level;
        if usize::from(level) < lower_level {
            let lower = self.tree.tables(lower_level);
            let is_beneath = |table: &&Arc<TableMeta>| {
                table.overlaps(&upper.0, &upper.1) && !numbers.contains(&table.number)
            };
            inputs.extend(lower.filter(is_beneath).cloned());
        }
        let keys = keys_of(&inputs);
        let older = |table: &&Arc<TableMeta>| {
            !numbers.contains(&table.number)
                && table.overlaps(&keys.0, &keys.1)
                // Runs of level 0 older than the target run.
                && (usize::from(table.level) > lower_level
                    || (lower_level == 0 && table.level == 0 && table.run < target.run))
        };
        let beneath = disjoint(self.tree.levels.iter().flatten().flatten().filter(older));
        let grandparents = match self.tree.levels.get(lower_level + 1) {
            Some(runs) if lower_level > 0 => (runs.iter().flatten())
                .filter(|table| table.overlaps(&keys.0, &keys.1))
                .map(|table| (table.last_key().clone(), table.bytes))
                .collect(),
            _ => Vec::new(),
        };
        let is_coldest = match self.tree.style {
            Style::Leveled => lower_level == LAST,
            Style::Tiered => {
                let oldest = self.tree.levels[0].last().and_then(|run| run.first());
                oldest.is_some_and(|oldest| inputs.iter().any(|table| table.run == oldest.run))
            }
        };
        let worn = values::gather(self.values, self.worn, &inputs, self.options);
        let cut_bytes = self.cut_bytes(&inputs, lower_level);
        let plan = Plan {
            tree: self.tree.id,
            reason,
            cut_bytes,
            risen_bytes_min: match lower_level {
                0 => risen_bytes_min(cut_bytes, inputs.iter().map(|table| table.bytes).sum()),
                _ => cut_bytes / RISEN_PART,
            },
            inputs,
            above: Vec::new(),
            keys,
            level,
            target_level: lower_level as u8,
            target_run: target.run,
            ranges: vec![KeyRange::all()],
            beneath,
            cut_keys: Vec::new(),
            grandparents,
            grandparent_bytes_max: self.options.grandparent_tables_max * self.options.table_bytes,
            worn,
            is_coldest,
        };
        self.busy.allows(&plan).then_some(plan)
    }

    /// Returns the length of output tables. Upper tables mostly replace entries of the lower ones,
    /// so the output is about as long as the latter, and should be cut into equal whole tables.
    fn cut_bytes(&self, inputs: &[Arc<TableMeta>], target_level: usize) -> u64 {
        let table_bytes = self.options.table_bytes.max(1);
        let all: u64 = inputs.iter().map(|table| table.bytes).sum();
        let lower = inputs.iter().filter(|table| usize::from(table.level) == target_level);
        let lower: u64 = lower.map(|table| table.bytes).sum();
        let tables = ((lower + table_bytes / 2) / table_bytes).max(1);
        (all / tables).clamp(table_bytes, 2 * table_bytes)
    }

    /// Returns true if all entries of a table are at or below the watermark, so that garbage can be
    /// dropped.
    pub(crate) fn is_settled(&self, table: &TableMeta) -> bool {
        table.ts_max() <= self.watermark
    }

    /// Returns true if a table is settled and has so many tombstones that they are to move down by
    /// themselves. A few among other writes soon move down with those.
    pub(crate) fn is_dense(&self, table: &TableMeta) -> bool {
        self.is_settled(table)
            && is_share(table.tombstones, table.entries, 2 * self.options.garbage_percent)
    }

    /// Returns true if a table holds only expiring records, all of transactions that began before
    /// the watermark.
    fn is_expired(&self, table: &TableMeta) -> bool {
        self.options.expires_records
            && base::key::record_start(table.first_key()).is_some()
            && base::key::record_start(table.last_key()).is_some_and(|last| last < self.watermark)
    }

    /// Returns true if the cost of compacting tables because of their age, the overlapped bytes
    /// that must be rewritten, is in proportion to their size.
    pub(crate) fn is_in_proportion(&self, bytes: u64, overlap_bytes: u64) -> bool {
        let overlap_max = self.options.multiplier.saturating_mul(bytes);
        self.now_ms == END_OF_TIME_MS || overlap_bytes <= overlap_max
    }

    /// Returns true if all entries of a table are old.
    pub(crate) fn is_aged(&self, table: &TableMeta) -> bool {
        self.is_settled(table)
            && self.now_ms > 0
            && table.ts_max().wall_ms().saturating_add(self.options.age_ms) <= self.now_ms
    }

    /// Returns the choice to rewrite a table that has garbage, and entries on both sides of the
    /// watermark. A hold can keep the watermark inside a table. Only numbers below `end` count,
    /// and tables that refer to `apart_share` times their length in large values.
    fn rewrite_unsettled(&self, end: u64, apart_share: u64) -> Option<Choice> {
        let mut tables = self.tree.levels.iter().flatten().flatten().filter(|table| {
            let is_across = table.ts_min() <= self.watermark && !self.is_settled(table);
            let is_cheap = table.apart_bytes() >= apart_share.saturating_mul(table.bytes);
            is_across && is_cheap && table.number < end && table.garbage_entries() > 0
        });
        let plan = tables.find_map(|table| {
            let target = Target { level: usize::from(table.level), run: table.run };
            self.plan(vec![Arc::clone(table)], target, Reason::Garbage)
        });
        plan.map(Choice::Merge)
    }

    /// Returns the choice to rewrite a table in place, or to drop it, if its garbage can be dropped
    /// here and is at least `percent` of it, or may keep large values.
    pub(crate) fn rewrite(
        &self,
        table: &Arc<TableMeta>,
        percent: u64,
        reason: Reason,
    ) -> Option<Choice> {
        let is_expired = self.is_expired(table);
        if !(is_expired || self.is_settled(table)) || self.busy.has(table.number) {
            return None;
        }
        let target = Target { level: usize::from(table.level), run: table.run };
        if is_expired {
            return self.plan(vec![Arc::clone(table)], target, reason).map(Choice::Drop);
        }
        // If keys rise, nothing else ever merges a table of records with anchors. Each is newer
        // than its start, so all go.
        let is_over = |key: &Bytes| {
            base::key::anchored_record_start(key).is_some_and(|it| it < self.watermark)
        };
        if is_over(table.first_key()) && is_over(table.last_key()) {
            return self.plan(vec![Arc::clone(table)], target, reason).map(Choice::Merge);
        }
        // Beside many such values a rewrite costs little, and by hand the cost does not count.
        let is_cheap = table.apart_bytes() >= leveled::APART_SHARE.saturating_mul(table.bytes);
        let is_by_hand = self.now_ms == END_OF_TIME_MS && table.apart_bytes() > 0;
        // An old table may never be merged again, and is rewritten for this only once.
        let is_left =
            reason == Reason::Age && Beneath::of([table]).has_much_in_values(self.options);
        let percent = if is_cheap || is_by_hand || is_left { 0 } else { percent };
        // This is asked of each table, and a plan looks at all of them.
        if !is_share(table.garbage_entries(), table.entries, percent.min(100)) {
            return None;
        }
        let old_versions = table.entries.saturating_sub(table.distinct_keys);
        let keys = (table.first_key().clone(), table.last_key().clone());
        let hides =
            (target.level + 1..LEVELS).any(|level| !self.tree.overlapped(level, &keys).is_empty());
        if hides && !is_share(old_versions, table.entries, percent) {
            return None;
        }
        let plan = self.plan(vec![Arc::clone(table)], target, reason)?;
        let is_bottom = plan.beneath.is_empty();
        if is_bottom && table.entries == table.tombstones {
            return Some(Choice::Drop(plan));
        }
        let droppable = if is_bottom { table.garbage_entries() } else { old_versions };
        let is_worth_it = is_share(droppable, table.entries, percent);
        is_worth_it.then_some(Choice::Merge(plan))
    }
}

/// Returns true if a part is at least this percentage of the whole, and not zero.
pub(crate) fn is_share(part: u64, whole: u64, percent: u64) -> bool {
    part > 0 && u128::from(part) * 100 >= u128::from(whole) * u128::from(percent)
}

/// Returns the smallest and the largest key in tables.
pub(crate) fn keys_of(tables: &[Arc<TableMeta>]) -> (Bytes, Bytes) {
    let first = tables.iter().map(|table| table.first_key()).min().cloned();
    let last = tables.iter().map(|table| table.last_key()).max().cloned();
    (first.unwrap_or_default(), last.unwrap_or_default())
}

/// Returns the key ranges of tables, merged into disjoint ones in order.
fn disjoint<'a>(tables: impl Iterator<Item = &'a Arc<TableMeta>>) -> Vec<(Bytes, Bytes)> {
    let stretch = |table: &Arc<TableMeta>| (table.first_key().clone(), table.last_key().clone());
    let mut stretches: Vec<(Bytes, Bytes)> = tables.map(stretch).collect();
    stretches.sort();
    stretches.dedup_by(|next, last| {
        let touches = next.0 <= last.1;
        if touches && next.1 > last.1 {
            last.1 = next.1.clone();
        }
        touches
    });
    stretches
}
