//! Repairs the value files: finds the intact ones, and the intact values of the others.
//!
//! An intact value in a damaged file is copied to a new one when the table that refers to it is
//! rewritten; after a repair the database has no damaged value files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use base::text;
use env::{Disk, OpenMode};

use super::tables::NewTables;
use super::{RepairPlan, tolerate};
use crate::Result;
use crate::directory::{FileId, FileKind};
use crate::manifest::TableMeta;
use crate::open_files::DataFile;
use crate::table::{Table, TableOptions, WholeEntries, is_damage, try_hard};
use crate::value::Stored;
use crate::values::{ValueHandle, ValueWriter, ValuesFile, ValuesMeta};

/// The value files that were found.
#[derive(Default)]
pub(super) struct Values {
    /// All files that can be opened, by number.
    files: BTreeMap<u64, ValuesFile>,
    /// The numbers of the intact ones.
    whole: BTreeSet<u64>,
}

impl Values {
    /// Reads the value files with these numbers. If the manifest describes a file, the file must
    /// match.
    pub(super) fn read(
        disk: &Arc<dyn Disk>,
        folder: &Path,
        numbers: impl Iterator<Item = (u64, Option<ValuesMeta>)>,
        plan: &mut RepairPlan,
    ) -> Result<Values> {
        let mut values = Values::default();
        for (number, meta) in numbers {
            let path = folder.join(FileId::values(number).name());
            let open = || DataFile::open(disk, &path, OpenMode::Read);
            let Some(file) = tolerate(plan, open())? else { continue };
            let read = ValuesFile::read_from(file, number);
            let read = match read.and_then(|file| file.verify().map(|_| file)) {
                // A bad sector.
                Err(error) if is_damage(&error) => {
                    plan.damages.push(error.to_string());
                    None
                }
                read => tolerate(plan, read)?,
            };
            if let Some(file) = read {
                if meta.is_none_or(|meta| meta == file.meta()) {
                    values.whole.insert(number);
                } else {
                    plan.damages.push(format!(
                        "{}: this is {}, and not what the manifest names",
                        path.display(),
                        file.meta()
                    ));
                }
                values.files.insert(number, file);
            } else if let Ok(file) = try_hard(|| ValuesFile::read_damaged(open()?, number)) {
                values.files.insert(number, file);
            }
        }
        Ok(values)
    }

    /// Returns the numbers of all files that can be opened.
    pub(super) fn numbers(&self) -> impl Iterator<Item = u64> {
        self.files.keys().copied()
    }

    /// Returns the manifest's metadata for the intact files.
    pub(super) fn whole(&self) -> impl Iterator<Item = ValuesMeta> {
        self.files.values().map(ValuesFile::meta).filter(|meta| self.whole.contains(&meta.number))
    }

    fn is_whole(&self, number: u64) -> bool {
        self.whole.contains(&number)
    }

    /// Returns true if a table refers to files that are not intact. Reports in the plan how many of
    /// its values are lost.
    pub(super) fn are_missed(
        &self,
        table: &Table,
        meta: &TableMeta,
        plan: &mut RepairPlan,
    ) -> Result<bool> {
        if meta.values.iter().all(|of| self.is_whole(of.file)) {
            return Ok(false);
        }
        let mut lost = BTreeMap::<u64, u64>::new();
        let mut entries = WholeEntries::new(table.clone());
        while entries.next()? {
            if let Some((key, handle)) =
                entries.entry().and_then(|entry| apart(entry.value, entry.key))
                && self.fate(key, handle) == Fate::Lost
            {
                *lost.entry(handle.file).or_default() += 1;
            }
        }
        for (file, values) in lost {
            plan.kept_versions = plan.kept_versions.saturating_sub(values);
            plan.losses.push(format!(
                "value file {file}: {} that table {} refers to; older values may come back",
                text::count(values, "value"),
                meta.number
            ));
        }
        Ok(true)
    }

    /// Returns true if a value is in a file, and cannot be read there.
    pub(super) fn is_lost(&self, key: &[u8], value: Stored<'_>) -> bool {
        apart(value, key).is_some_and(|(key, handle)| self.fate(key, handle) == Fate::Lost)
    }

    fn fate(&self, key: &[u8], handle: ValueHandle) -> Fate {
        if self.is_whole(handle.file) {
            return Fate::Stays;
        }
        let read = self.files.get(&handle.file).map(|file| try_hard(|| file.read(key, handle)));
        if matches!(read, Some(Ok(_))) { Fate::Moves } else { Fate::Lost }
    }
}

fn apart<'k>(value: Stored<'_>, key: &'k [u8]) -> Option<(&'k [u8], ValueHandle)> {
    match value {
        Stored::Apart(handle) => Some((key, handle)),
        _ => None,
    }
}

/// What a repair does with a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    Stays,
    Moves,
    Lost,
}

/// Copies the values of damaged files to new ones.
pub(super) struct Saver<'a> {
    values: &'a Values,
    writer: ValueWriter,
}

impl<'a> Saver<'a> {
    pub(super) fn new(values: &'a Values) -> Saver<'a> {
        Saver { values, writer: ValueWriter::new(TableOptions::default()) }
    }

    /// Returns a value as the new table stores it; `None` if it is lost.
    pub(super) fn save<'v>(
        &mut self,
        new: &mut NewTables<'_>,
        key: &[u8],
        value: Stored<'v>,
    ) -> Result<Option<Stored<'v>>> {
        let Stored::Apart(handle) = value else { return Ok(Some(value)) };
        match self.values.fate(key, handle) {
            Fate::Stays => Ok(Some(value)),
            Fate::Lost => Ok(None),
            Fate::Moves => {
                let Some(file) = self.values.files.get(&handle.file) else { return Ok(None) };
                let value = file.read(key, handle)?;
                let handle = self.writer.put(key, &value, || new.create(FileKind::Values))?;
                Ok(Some(Stored::Apart(handle)))
            }
        }
    }

    /// Finishes the new files and returns them.
    pub(super) fn finish(mut self) -> Result<Vec<ValuesMeta>> {
        self.writer.finish()
    }
}
