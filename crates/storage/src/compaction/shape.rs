//! The input of the picker: the metadata of a version, and the compactions in progress.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::KeyRange;
use bytes::Bytes;

use super::Plan;
use crate::manifest::TableMeta;
use crate::version::{Style, TreeId, Version, arrange};

/// The metadata of a version.
#[derive(Debug, Clone, Default)]
pub struct Shape {
    /// In rising order of their identifiers.
    pub trees: Vec<TreeShape>,
    /// The value files, in the order of their numbers.
    pub values: Vec<ValuesShape>,
}

/// The metadata of a value file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ValuesShape {
    /// The number of the file.
    pub number: u64,
    /// Bytes of all its records.
    pub bytes: u64,
    /// Bytes of records that tables refer to.
    pub live_bytes: u64,
}

impl ValuesShape {
    /// Returns the bytes of records without references.
    pub fn garbage_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.live_bytes)
    }
}

/// The metadata of a tree.
#[derive(Debug, Clone)]
pub struct TreeShape {
    /// Its identifier.
    pub id: TreeId,
    /// How it is compacted.
    pub style: Style,
    /// Levels of runs, newest first, of tables.
    pub levels: Vec<Vec<Vec<Arc<TableMeta>>>>,
    /// The keys at which the last flush was cut: the columns of level 0 begin there.
    pub cut_keys: Vec<Bytes>,
    /// What tables cost readers because they lie above others, by number: in bytes that could have
    /// been compacted in that time.
    pub reader_costs: BTreeMap<u64, u64>,
    /// The bytes of older tables and of value files that tables make garbage, by number. Only some
    /// are measured.
    pub hidden_bytes: BTreeMap<u64, u64>,
}

impl TreeShape {
    /// Arranges tables as a tree.
    pub fn new(id: TreeId, style: Style, tables: Vec<Arc<TableMeta>>) -> TreeShape {
        let levels = arrange(tables, |table| table);
        let (reader_costs, hidden_bytes) = Default::default();
        TreeShape { id, style, levels, cut_keys: Vec::new(), reader_costs, hidden_bytes }
    }

    /// Returns what a table has cost readers.
    pub(crate) fn reader_cost(&self, table: &TableMeta) -> u64 {
        self.reader_costs.get(&table.number).copied().unwrap_or(0)
    }

    /// Returns the tables of a level, run by run.
    pub fn tables(&self, level: usize) -> impl Iterator<Item = &Arc<TableMeta>> {
        self.levels[level].iter().flatten()
    }

    /// Returns the tables of a level below level 0 that overlap some keys, both ends included.
    pub(crate) fn overlapped(&self, level: usize, keys: &(Bytes, Bytes)) -> &[Arc<TableMeta>] {
        let Some(run) = self.levels.get(level).and_then(|runs| runs.first()) else { return &[] };
        overlapped(run, keys)
    }

    /// Returns the bytes of value files that the tables of a level refer to.
    pub fn apart_bytes(&self, level: usize) -> u64 {
        self.tables(level).map(|table| table.apart_bytes()).sum()
    }

    /// Returns the length of the files of a level.
    pub fn bytes(&self, level: usize) -> u64 {
        self.tables(level).map(|table| table.bytes).sum()
    }
}

/// Returns the tables of a run that overlap some keys, both ends included.
pub(super) fn overlapped<'r>(
    run: &'r [Arc<TableMeta>],
    keys: &(Bytes, Bytes),
) -> &'r [Arc<TableMeta>] {
    let start = run.partition_point(|table| table.last_key() < &keys.0);
    let end = run.partition_point(|table| table.first_key() <= &keys.1);
    run.get(start..end).unwrap_or_default()
}

impl From<&Version> for Shape {
    fn from(version: &Version) -> Shape {
        let trees = version.trees().iter().map(|tree| TreeShape {
            id: tree.id,
            style: tree.style,
            levels: (tree.levels.iter())
                .map(|level| {
                    let tables = |run: &crate::version::Run| {
                        run.tables().iter().map(|table| Arc::clone(&table.meta)).collect()
                    };
                    level.runs.iter().map(tables).collect()
                })
                .collect(),
            cut_keys: tree.cut_keys.clone(),
            reader_costs: (tree.tables())
                .map(|table| (table.meta.number, table.reader_cost()))
                .filter(|(_, cost)| *cost > 0)
                .collect(),
            hidden_bytes: (tree.tables())
                .filter_map(|table| Some((table.meta.number, *table.hidden_bytes.get()?)))
                .collect(),
        });
        let values = version.values().iter().map(|file| {
            let meta = file.meta();
            let live_bytes = version.values().live_bytes(meta.number);
            ValuesShape { number: meta.number, bytes: meta.record_bytes(), live_bytes }
        });
        Shape { trees: trees.collect(), values: values.collect() }
    }
}

/// Returns true if one of the ranges overlaps some keys, both ends included.
pub(crate) fn touches((first, last): &(Bytes, Bytes), ranges: &[KeyRange]) -> bool {
    ranges
        .iter()
        .any(|range| range.start <= *last && range.end.as_ref().is_none_or(|it| first < it))
}

/// The plans in progress, and the tables that no plan may take because they are damaged.
#[derive(Debug, Clone, Default)]
pub struct InProgress {
    plans: Vec<Span>,
    damaged: BTreeSet<u64>,
}

/// The levels, keys and tables that a plan in progress reserves.
#[derive(Debug, Clone)]
struct Span {
    tree: TreeId,
    levels: (u8, u8),
    keys: (Bytes, Bytes),
    tables: BTreeSet<u64>,
}

impl InProgress {
    /// Registers a plan that begins.
    ///
    /// # Panics
    /// If it conflicts with another one.
    pub fn begin(&mut self, plan: &Plan) {
        assert!(self.allows(plan), "two compactions of the same tables at once");
        self.plans.push(Span {
            tree: plan.tree,
            levels: (plan.level, plan.target_level),
            keys: plan.keys.clone(),
            tables: plan.inputs.iter().map(|table| table.number).collect(),
        });
    }

    /// Removes a plan that is done or abandoned.
    pub fn end(&mut self, plan: &Plan) {
        let is_it = |span: &Span| {
            span.tree == plan.tree && plan.inputs.iter().all(|t| span.tables.contains(&t.number))
        };
        self.plans.retain(|span| !is_it(span));
    }

    /// Returns true if nothing is in progress.
    pub fn is_empty(&self) -> bool {
        self.plans.is_empty()
    }

    /// Returns the number of plans in progress.
    pub fn len(&self) -> usize {
        self.plans.len()
    }

    /// Returns true if a plan in progress may have keys in one of the ranges.
    pub(crate) fn touches(&self, ranges: &[KeyRange]) -> bool {
        self.plans.iter().any(|span| touches(&span.keys, ranges))
    }

    /// Keeps plans from taking a table.
    pub(crate) fn add_damage(&mut self, number: u64) {
        self.damaged.insert(number);
    }

    /// Lets them take all such tables again.
    pub(crate) fn forget_damage(&mut self) {
        self.damaged.clear();
    }

    /// Returns true if a table is an input of a plan in progress, or damaged.
    pub fn has(&self, number: u64) -> bool {
        self.damaged.contains(&number)
            || self.plans.iter().any(|span| span.tables.contains(&number))
    }

    /// Returns true if a plan conflicts with none in progress.
    pub fn allows(&self, plan: &Plan) -> bool {
        let is_free = self.is_free(plan.tree, (plan.level, plan.target_level), &plan.keys);
        is_free && plan.inputs.iter().all(|table| !self.has(table.number))
    }

    /// Returns true if no plan in progress reads or writes these levels and keys; ranges include
    /// both ends.
    pub fn is_free(&self, tree: TreeId, levels: (u8, u8), keys: &(Bytes, Bytes)) -> bool {
        self.plans.iter().all(|span| {
            span.tree != tree
                || span.levels.1 < levels.0
                || levels.1 < span.levels.0
                || span.keys.1 < keys.0
                || keys.1 < span.keys.0
        })
    }
}
