//! What a manifest says, and how an edit changes that. No file and no format is in here.

use std::collections::{BTreeMap, BTreeSet};

use base::{Timestamp, text};
use bytes::Bytes;

use crate::directory::FileId;
use crate::table::{Table, TableBounds, TableSummary};
use crate::values::{ValueUse, ValuesMeta};
use crate::version::{LEVELS, Style, TreeId};
use crate::{Error, Result};

static NO_KEY: Bytes = Bytes::new();

/// The manifest's entry of one table.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TableMeta {
    /// The number in its file name.
    pub number: u64,
    /// Length of the file.
    pub bytes: u64,
    /// Number of entries, tombstones included.
    pub entries: u64,
    /// Number of tombstones.
    pub tombstones: u64,
    /// Level in the tree; 0 is the newest.
    pub level: u8,
    /// The range of its keys and timestamps; `None` if it has no entries. With `ts_override`, both
    /// timestamps are that one.
    pub bounds: Option<TableBounds>,
    /// The tree it is part of.
    pub tree: TreeId,
    /// Tables of level 0 with the same run number form one sorted run; the run with the larger
    /// number is newer. Below level 0 it has no meaning.
    pub run: u64,
    /// Number of distinct user keys: the other entries are old versions.
    pub distinct_keys: u64,
    /// Bytes of keys and inline values, before compression.
    pub raw_bytes: u64,
    /// The commit timestamp of all its entries, if they were written with timestamp zero because it
    /// was not known yet, as in a bulk load.
    pub ts_override: Option<Timestamp>,
    /// Its values in value files, in ascending order of file numbers.
    pub values: Vec<ValueUse>,
}

impl TableMeta {
    /// Returns about how many bytes the table takes in the manifest.
    pub(crate) fn name_bytes(&self) -> u64 {
        const NUMBERS_BYTES: usize = 50;
        const USE_BYTES: usize = 8;
        let keys = self.bounds.as_ref().map_or(0, |it| it.first_key.len() + it.last_key.len());
        (NUMBERS_BYTES + keys + USE_BYTES * self.values.len()) as u64
    }

    /// Returns the entry of a new table, in tree 0, and at level 0 in a run of its own.
    pub fn new(number: u64, level: u8, summary: &TableSummary) -> TableMeta {
        let properties = &summary.properties;
        TableMeta {
            number,
            bytes: summary.bytes,
            entries: properties.entries,
            tombstones: properties.tombstones,
            level,
            bounds: properties.bounds.clone(),
            tree: TreeId::DEFAULT,
            run: number,
            distinct_keys: properties.distinct_keys,
            raw_bytes: properties.key_bytes + properties.value_bytes,
            ts_override: None,
            values: properties.values.clone(),
        }
    }

    /// Puts the table into a tree and a run.
    #[must_use]
    pub fn placed(self, tree: TreeId, run: u64) -> TableMeta {
        TableMeta { tree, run, ..self }
    }

    /// Sets the commit timestamp of all entries, which were written with timestamp zero.
    #[must_use]
    pub fn committed_at(mut self, ts: Timestamp) -> TableMeta {
        self.ts_override = Some(ts);
        if let Some(bounds) = &mut self.bounds {
            (bounds.ts_min, bounds.ts_max) = (ts, ts);
        }
        self
    }

    /// Returns the number of entries that are old versions of their keys or tombstones: a
    /// compaction to the last level drops them once the watermark has passed the table.
    pub fn garbage_entries(&self) -> u64 {
        self.entries.saturating_sub(self.distinct_keys).saturating_add(self.tombstones)
    }

    /// Returns the bytes in value files that the table refers to.
    pub fn apart_bytes(&self) -> u64 {
        self.values.iter().map(|of| of.bytes).sum()
    }

    /// Returns the newest timestamp; zero if there are no entries.
    pub fn ts_max(&self) -> Timestamp {
        self.bounds.as_ref().map_or(Timestamp::ZERO, |bounds| bounds.ts_max)
    }

    /// Returns the oldest timestamp; the maximum if there are no entries.
    pub fn ts_min(&self) -> Timestamp {
        self.bounds.as_ref().map_or(Timestamp::MAX, |bounds| bounds.ts_min)
    }

    /// Returns the smallest key; empty if there are no entries.
    pub fn first_key(&self) -> &Bytes {
        self.bounds.as_ref().map_or(&NO_KEY, |bounds| &bounds.first_key)
    }

    /// Returns the largest key; empty if there are no entries.
    pub fn last_key(&self) -> &Bytes {
        self.bounds.as_ref().map_or(&NO_KEY, |bounds| &bounds.last_key)
    }

    /// Returns true if the table may contain a key from `first` to `last`, both included.
    pub fn overlaps(&self, first: &[u8], last: &[u8]) -> bool {
        self.bounds.as_ref().is_some_and(|b| &b.first_key[..] <= last && &b.last_key[..] >= first)
    }

    /// Checks that an open table is the one that the manifest names, and not another valid table
    /// that got its name, for example from an older copy.
    ///
    /// # Errors
    /// [`Error::Damaged`] if it differs in length, counts or bounds.
    pub fn check(&self, table: &Table) -> Result<()> {
        let summary = TableSummary { bytes: table.bytes(), properties: table.properties().clone() };
        let mut found = TableMeta {
            // Not stored in the table, or in format 1 not in the manifest.
            tree: self.tree,
            run: self.run,
            distinct_keys: self.distinct_keys,
            raw_bytes: self.raw_bytes,
            ..TableMeta::new(self.number, self.level, &summary)
        };
        if let Some(ts) = self.ts_override
            && found.ts_min() == Timestamp::ZERO
            && found.ts_max() == Timestamp::ZERO
        {
            found = found.committed_at(ts);
        }
        if found == *self {
            return Ok(());
        }
        let what = format!("this is {found}, and the manifest names {self}");
        Err(Error::damaged(table.path(), 0, what))
    }
}

/// The live state of a database directory.
///
/// # Invariants
/// * Each table's number is below `next_file_number`, and is its key in the map.
/// * Timestamps in tables are not above `last_ts`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManifestState {
    /// The live tables by number.
    pub tables: BTreeMap<u64, TableMeta>,
    /// The value files that the tables refer to, by number.
    pub values: BTreeMap<u64, ValuesMeta>,
    /// The compaction styles of all trees except tree 0, which is leveled.
    pub styles: BTreeMap<TreeId, Style>,
    /// All commits up to this one are in tables.
    pub checkpoint_ts: Timestamp,
    /// The log position at which replay begins.
    pub log_start: u64,
    /// The index that the log had reached: the next record gets a higher one, even if no record is
    /// left.
    pub log_index: u64,
    /// The number of the next new file, or run.
    pub next_file_number: u64,
    /// Reads before this timestamp are rejected, because versions they need may be gone.
    pub gc_watermark: Timestamp,
    /// Timestamps up to this one must not be assigned again.
    pub last_ts: Timestamp,
}

impl Default for ManifestState {
    fn default() -> ManifestState {
        ManifestState {
            tables: BTreeMap::new(),
            values: BTreeMap::new(),
            styles: BTreeMap::new(),
            checkpoint_ts: Timestamp::ZERO,
            log_start: 0,
            log_index: 0,
            // Zero stands for "no file".
            next_file_number: 1,
            gc_watermark: Timestamp::ZERO,
            last_ts: Timestamp::ZERO,
        }
    }
}

/// A change of the state. `None` and empty lists change nothing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Edit {
    /// Tables that become live.
    pub added: Vec<TableMeta>,
    /// Numbers of tables that are no longer live. A table that is also in `added` only changes its
    /// place.
    pub removed: Vec<u64>,
    /// New value files that added tables refer to. Value files without references are removed
    /// automatically.
    pub added_values: Vec<ValuesMeta>,
    /// New trees, and trees that change their style.
    pub styles: Vec<(TreeId, Style)>,
    /// See [`ManifestState::checkpoint_ts`].
    pub checkpoint_ts: Option<Timestamp>,
    /// See [`ManifestState::log_start`].
    pub log_start: Option<u64>,
    /// See [`ManifestState::log_index`].
    pub log_index: Option<u64>,
    /// See [`ManifestState::next_file_number`]; it always rises above all added tables and their
    /// runs.
    pub next_file_number: Option<u64>,
    /// See [`ManifestState::gc_watermark`].
    pub gc_watermark: Option<Timestamp>,
    /// See [`ManifestState::last_ts`]; it always rises to the newest timestamp of all added tables.
    pub last_ts: Option<Timestamp>,
}

impl Edit {
    /// Returns the files added by the edit, including tables that only change their place.
    pub fn added_files(&self) -> impl Iterator<Item = FileId> {
        let tables = self.added.iter().map(|meta| FileId::table(meta.number));
        tables.chain(self.added_values.iter().map(|meta| FileId::values(meta.number)))
    }
}

impl ManifestState {
    /// Changes the state.
    ///
    /// # Panics
    /// If the edit removes a table that is not live, adds one that is, or decreases a value that
    /// may only rise; if a table refers to a missing value file.
    pub fn apply(&mut self, edit: &Edit) {
        self.styles.extend(edit.styles.iter().copied());
        // The value files that may be without a table afterwards.
        let mut unused: BTreeSet<u64> = edit.added_values.iter().map(|it| it.number).collect();
        for number in &edit.removed {
            let Some(removed) = self.tables.remove(number) else {
                panic!("an edit removes table {number}, which is not live");
            };
            unused.extend(removed.values.iter().map(|of| of.file));
        }
        for table in &edit.added {
            // Runs and files share one numbering, and a run may have the highest number.
            let last_number = table.number.max(table.run);
            self.next_file_number = self.next_file_number.max(last_number.saturating_add(1));
            if let Some(bounds) = &table.bounds {
                self.last_ts = self.last_ts.max(bounds.ts_max);
            }
            let old = self.tables.insert(table.number, table.clone());
            assert!(old.is_none(), "an edit adds table {}, which is live", table.number);
        }
        for values in &edit.added_values {
            self.next_file_number = self.next_file_number.max(values.number.saturating_add(1));
            let old = self.values.insert(values.number, *values);
            assert!(old.is_none(), "an edit adds value file {}, which is live", values.number);
        }
        let mut of_added = edit.added.iter().flat_map(|table| &table.values);
        let is_there = of_added.all(|of| self.values.contains_key(&of.file));
        assert!(is_there, "an edit leaves a table without its value file");
        // The added tables come first: they mostly have all the files of the removed ones.
        for table in edit.added.iter().chain(self.tables.values()) {
            if unused.is_empty() {
                break;
            }
            table.values.iter().for_each(|of| _ = unused.remove(&of.file));
        }
        self.values.retain(|number, _| !unused.contains(number));
        raise(&mut self.checkpoint_ts, edit.checkpoint_ts, "the checkpoint timestamp");
        raise(&mut self.log_start, edit.log_start, "the log start");
        raise(&mut self.log_index, edit.log_index, "the log index");
        raise(&mut self.gc_watermark, edit.gc_watermark, "the garbage watermark");
        // These two may have risen above already.
        self.next_file_number = self.next_file_number.max(edit.next_file_number.unwrap_or(0));
        self.last_ts = self.last_ts.max(edit.last_ts.unwrap_or(Timestamp::ZERO));
        debug_assert_eq!(self.check_invariants(), Ok(()));
    }

    /// Returns the files of all tables and values.
    pub fn files(&self) -> impl Iterator<Item = FileId> {
        let tables = self.tables.keys().copied().map(FileId::table);
        tables.chain(self.values.keys().copied().map(FileId::values))
    }

    /// Checks the invariants.
    ///
    /// # Errors
    /// A description of the violated invariant.
    pub fn check_invariants(&self) -> std::result::Result<(), String> {
        let uses = self.tables.values().flat_map(|table| &table.values);
        let used: BTreeSet<u64> = uses.map(|of| of.file).collect();
        if let Some(number) = used.iter().find(|number| !self.values.contains_key(number)) {
            return Err(format!("a table refers to value file {number}, which is not listed"));
        }
        for (&number, values) in &self.values {
            if number != values.number || number >= self.next_file_number {
                return Err(format!(
                    "value file {number} is listed as {}, below file {}",
                    values.number, self.next_file_number
                ));
            }
            if !used.contains(&number) || self.tables.contains_key(&number) {
                return Err(format!("value file {number} is used by no table, or is one"));
            }
        }
        for (&number, table) in &self.tables {
            if number != table.number || number >= self.next_file_number {
                return Err(format!(
                    "table {number} is listed as {}, below file {}",
                    table.number, self.next_file_number
                ));
            }
            let ts_max = table.ts_max();
            if ts_max > self.last_ts {
                return Err(format!("table {number} ends at {ts_max}, after {}", self.last_ts));
            }
            if usize::from(table.level) >= LEVELS {
                return Err(format!("table {number} is at level {}", table.level));
            }
            if table.tree != TreeId::DEFAULT && !self.styles.contains_key(&table.tree) {
                return Err(format!("table {number} is of {}, which is not listed", table.tree));
            }
            if table.bounds.is_none() != (table.entries == 0) {
                return Err(format!("table {number} has entries without bounds, or the reverse"));
            }
        }
        Ok(())
    }
}

fn raise<T: PartialOrd + Copy + std::fmt::Display>(old: &mut T, new: Option<T>, what: &str) {
    if let Some(new) = new {
        assert!(new >= *old, "an edit takes {what} back from {old} to {new}");
        *old = new;
    }
}

impl std::fmt::Display for TableMeta {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let TableMeta { number, bytes, entries, level, tree, .. } = self;
        write!(f, "table {number}")?;
        if *tree != TreeId::DEFAULT {
            write!(f, " of {tree}")?;
        }
        write!(f, " level {level}: {bytes} bytes, {entries} entries")?;
        match &self.bounds {
            Some(bounds) => {
                let (first, last) = (
                    text::escape_short(&bounds.first_key, 32),
                    text::escape_short(&bounds.last_key, 32),
                );
                write!(f, ", {first}..={last} @{}..=@{}", bounds.ts_min, bounds.ts_max)
            }
            None => Ok(()),
        }
    }
}
