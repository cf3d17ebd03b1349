//! Repairs the tables: finds the intact ones, and the intact entries of the others.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::{KeyspaceId, Timestamp, text};
use env::{Disk, OpenMode};

use super::values::{Saver, Values};
use super::{RepairPlan, tolerate};
use crate::compaction::{Shape, TreeShape};
use crate::directory::{self, FileId, FileKind, FileName, NewFile, table_name};
use crate::manifest::{Edit, ManifestState, TableMeta};
use crate::table::{Table, TableBuilder, TableOptions, TableSummary, WholeEntries};
use crate::version::{Style, TreeId};
use crate::{Error, Result};

/// Number of damages of one table that are listed. Further ones say little more about the disk.
const DAMAGES_TOLD_MAX: usize = 10;

/// What a lost version means beside its own loss.
const COME_BACK: &str = "older values and deleted keys may come back";

/// The tables that were found.
pub(super) enum Tables {
    /// The tables named by the manifest.
    Named {
        state: ManifestState,
        /// Damaged tables with readable entries, which are rewritten.
        broken: Vec<TableMeta>,
        /// The numbers of tables without readable entries.
        lost: Vec<u64>,
    },
    /// Without a manifest: all tables that can be opened, intact or not.
    All(Vec<TableMeta>),
}

impl Tables {
    /// Reads the tables that a manifest names.
    pub(super) fn named(
        disk: &dyn Disk,
        folder: &Path,
        state: ManifestState,
        values: &Values,
        plan: &mut RepairPlan,
    ) -> Result<Tables> {
        let (mut broken, mut lost) = (Vec::new(), Vec::new());
        for meta in state.tables.values() {
            let opened = Table::open(disk, &folder.join(table_name(meta.number)))
                .and_then(|table| meta.check(&table).map(|()| table));
            let Some(table) = tolerate(plan, opened)? else {
                plan.losses.push(format!(
                    "table {}: {} of keys, all that it held of {}, {}; {COME_BACK}",
                    meta.number,
                    text::count(meta.entries, "version"),
                    place_of(meta),
                    range_text(Some(meta.first_key()), Some(meta.last_key()))
                ));
                lost.push(meta.number);
                continue;
            };
            let is_whole = is_whole(table.clone(), plan)?;
            if !values.are_missed(&table, meta, plan)? && is_whole {
                plan.whole_tables += 1;
            } else {
                broken.push(meta.clone());
            }
        }
        Ok(Tables::Named { state, broken, lost })
    }

    /// Reads all tables in the folder, because the manifest is missing.
    pub(super) fn all(
        disk: &dyn Disk,
        folder: &Path,
        values: &Values,
        plan: &mut RepairPlan,
    ) -> Result<Tables> {
        let mut tables = Vec::new();
        // The newest commit in the tables read so far, which were written before the next ones.
        let mut newest = Timestamp::ZERO;
        let mut is_bulk = false;
        for number in numbers(disk, folder, FileKind::Table)? {
            let opened = Table::open(disk, &folder.join(table_name(number)));
            let Some(table) = tolerate(plan, opened)? else {
                plan.losses.push(format!(
                    "table {number}: nothing of it can be read; whether it was in use cannot be \
                     told"
                ));
                continue;
            };
            let summary =
                TableSummary { bytes: table.bytes(), properties: table.properties().clone() };
            let mut meta = TableMeta::new(number, 0, &summary);
            is_whole(table.clone(), plan)?;
            values.are_missed(&table, &meta, plan)?;
            if meta.bounds.is_some() && meta.ts_max() == Timestamp::ZERO {
                is_bulk = true;
                // A compaction may have given older rows a higher number since.
                meta = meta.committed_at(newest.max(summary.properties.loaded_after).next());
            } else {
                newest = newest.max(meta.ts_max());
            }
            plan.last_ts = plan.last_ts.max(meta.ts_max());
            tables.push(meta);
        }
        plan.doubts.push(
            "which of the tables belonged to the database: one that was about to be removed may \
             bring back old values, and keys that had been deleted; the rows of one that is \
             missing are lost without notice"
                .to_string(),
        );
        if is_bulk {
            plan.doubts.push(
                "when rows of a bulk load were committed, which only the manifest said: they count \
                 as written right after what the tables before them hold, so they may be missing \
                 if their keys had been deleted before the load"
                    .to_string(),
            );
        }
        Ok(Tables::All(tables))
    }
}

/// Reads a table and reports in the plan what is kept and what is lost. Returns whether it is
/// intact.
fn is_whole(table: Table, plan: &mut RepairPlan) -> Result<bool> {
    let (path, entries) = (table.path().to_path_buf(), table.properties().entries);
    let error = match table.verify() {
        Ok(_) => {
            plan.kept_versions += entries;
            return Ok(true);
        }
        Err(error) => error.to_string(),
    };
    let mut whole = WholeEntries::new(table);
    let mut kept = 0;
    while whole.next()? {
        kept += 1;
    }
    let (mut damages, gaps) = whole.into_findings();
    // The damage may be outside the entries, where reading them does not find it.
    if !damages.contains(&error) {
        damages.insert(0, error);
    }
    let more = damages.len().saturating_sub(DAMAGES_TOLD_MAX);
    damages.truncate(DAMAGES_TOLD_MAX);
    plan.damages.extend(damages);
    if more > 0 {
        plan.damages.push(format!("{}: {more} more places", path.display()));
    }
    plan.kept_versions += kept;
    if kept < entries {
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        let places: Vec<String> = gaps
            .iter()
            .map(|gap| range_text(gap.after.as_deref(), gap.before.as_deref()))
            .collect();
        plan.losses.push(format!(
            "table {}: {} of {} of keys, {}; {COME_BACK}",
            name.trim_start_matches('0'),
            entries - kept,
            text::count(entries, "version"),
            places.join(", ")
        ));
    }
    Ok(false)
}

/// Says where in a table something is lost. A table may have keys of many keyspaces.
fn range_text(from: Option<&[u8]>, to: Option<&[u8]>) -> String {
    let show = |key: Option<&[u8]>, end: &str| match key.map(|key| (key, base::key::decode(key))) {
        Some((_, Some((KeyspaceId(0), key)))) => {
            format!("{} of the catalogue", text::escape_short(key, 40))
        }
        Some((_, Some((keyspace, key)))) => {
            format!("{} of keyspace {}", text::escape_short(key, 40), keyspace.0)
        }
        Some((key, None)) => text::escape_short(key, 40),
        None => end.to_string(),
    };
    let [first, last] = [from, to].map(|key| Some(base::key::decode(key?)?.0.0));
    let has_others = first.zip(last).is_some_and(|(first, last)| last.saturating_sub(first) > 1);
    let others = if has_others { ", with all keyspaces in between" } else { "" };
    format!("between {} and {}{others}", show(from, "its first key"), show(to, "its last key"))
}

fn place_of(meta: &TableMeta) -> String {
    match meta.tree {
        TreeId::DEFAULT => format!("level {}", meta.level),
        tree => format!("level {} of {tree}", meta.level),
    }
}

/// Returns the shape of the trees of a state.
pub(super) fn shape_of(state: &ManifestState) -> Shape {
    let mut styles = state.styles.clone();
    styles.entry(TreeId::DEFAULT).or_insert(Style::Leveled);
    let tree = |(&id, &style): (&TreeId, &Style)| {
        let tables = state.tables.values().filter(|meta| meta.tree == id);
        TreeShape::new(id, style, tables.cloned().map(Arc::new).collect())
    };
    Shape { trees: styles.iter().map(tree).collect(), values: Vec::new() }
}

/// Writes the intact entries of damaged tables to new ones that replace them.
pub(super) fn rewrite(
    new: &mut NewTables<'_>,
    broken: &[TableMeta],
    values: &Values,
) -> Result<Edit> {
    let mut edit = Edit::default();
    let mut saver = Saver::new(values);
    for meta in broken {
        edit.removed.push(meta.number);
        let mut whole = WholeEntries::new(Table::open(new.disk, &new.path(meta.number))?);
        // Begun with the first entry that is kept: all values may be lost.
        let mut begun = None;
        while whole.next()?
            && let Some(entry) = whole.entry()
        {
            let Some(value) = saver.save(new, entry.key, entry.value)? else { continue };
            let (_, builder) = match &mut begun {
                Some(begun) => begun,
                None => begun.insert(new.begin_table()?),
            };
            // Rows of a bulk load get their timestamp. If the manifest were lost later, they would
            // otherwise be dated by the high number of this table, and hide newer commits.
            builder.add(entry.key, meta.ts_override.unwrap_or(entry.ts), value)?;
        }
        let Some((number, builder)) = begun else { continue };
        let table = TableMeta::new(number, meta.level, &builder.finish()?);
        edit.added.push(table.placed(meta.tree, meta.run));
    }
    edit.added_values = saver.finish()?;
    Ok(edit)
}

/// Creates the files of new tables and values, and removes them unless they are kept. The next
/// repair might take them for data, and lack their space.
pub(super) struct NewTables<'a> {
    pub(super) disk: &'a dyn Disk,
    folder: PathBuf,
    next: u64,
    created: Vec<PathBuf>,
}

impl Drop for NewTables<'_> {
    fn drop(&mut self) {
        // The disk may have failed altogether.
        self.created.iter().for_each(|path| _ = self.disk.remove(path));
    }
}

impl NewTables<'_> {
    /// New files get numbers above those of all existing ones, named in the manifest or not.
    pub(super) fn new<'a>(
        disk: &'a dyn Disk,
        folder: PathBuf,
        tables: &Tables,
    ) -> Result<NewTables<'a>> {
        let last = |kind| Ok(numbers(disk, &folder, kind)?.last().copied().unwrap_or(0));
        let above = 1 + last(FileKind::Table)?.max(last(FileKind::Values)?);
        let named = match tables {
            Tables::Named { state, .. } => state.next_file_number,
            Tables::All(_) => 1,
        };
        Ok(NewTables { disk, folder, next: above.max(named), created: Vec::new() })
    }

    pub(super) fn path(&self, number: u64) -> PathBuf {
        self.folder.join(table_name(number))
    }

    /// Creates a table, and returns its number and its builder.
    pub(super) fn begin_table(&mut self) -> Result<(u64, TableBuilder)> {
        let NewFile { number, file, path } = self.create(FileKind::Table)?;
        Ok((number, TableBuilder::new(file, &path, TableOptions::default())))
    }

    pub(super) fn new_number(&mut self) -> u64 {
        self.next += 1;
        self.next - 1
    }

    /// Returns the number of the next file.
    pub(super) fn next_number(&self) -> u64 {
        self.next
    }

    pub(super) fn create(&mut self, kind: FileKind) -> Result<NewFile> {
        let number = self.new_number();
        let path = self.folder.join(FileId { kind, number }.name());
        let file = self.disk.open(&path, OpenMode::CreateNew);
        let file = file.map_err(Error::io(&path, "create"))?;
        self.created.push(path.clone());
        Ok(NewFile { number, file, path })
    }

    /// Leaves the files where they are.
    pub(super) fn keep(mut self) {
        self.created.clear();
    }

    /// Makes the names of all new tables durable.
    pub(super) fn sync_names(&self) -> Result<()> {
        self.disk.sync_dir(&self.folder).map_err(Error::io(&self.folder, "sync"))
    }
}

/// Returns the numbers of all files of a kind, in order.
pub(super) fn numbers(disk: &dyn Disk, folder: &Path, kind: FileKind) -> Result<Vec<u64>> {
    let names = directory::list_tables(disk, folder)?;
    let numbers = names.iter().filter_map(|name| match FileName::parse(name) {
        Some(FileName::Table(number)) if kind == FileKind::Table => Some(number),
        Some(FileName::Values(number)) if kind == FileKind::Values => Some(number),
        _ => None,
    });
    let mut numbers: Vec<u64> = numbers.collect();
    numbers.sort_unstable();
    Ok(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It said "between z and a", and nothing of the keyspace that was gone.
    #[test]
    fn a_loss_names_its_keyspaces() {
        let [z, a] = [(2, b"z"), (4, b"a")].map(|(number, key)| KeyspaceId(number).encode(key));
        let all = "between z of keyspace 2 and a of keyspace 4, with all keyspaces in between";
        assert_eq!(range_text(Some(&z), Some(&a)), all);
        assert_eq!(range_text(None, Some(&a)), "between its first key and a of keyspace 4");
    }
}
