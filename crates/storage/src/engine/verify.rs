//! Checks everything on disk: every block of every table, every record of the log.

use std::path::Path;
use std::sync::Arc;

use base::KeyRange;
use env::{Disk, OpenMode};

use super::{Engine, each_write};
use crate::directory::{Directory, FileId, TABLES_FOLDER};
use crate::manifest::{MANIFEST_NAME, Manifest, TableMeta};
use crate::open_files::DataFile;
use crate::sync::{Ordering, lock};
use crate::table::Table;
use crate::value::Stored;
use crate::values::{ValuesFile, ValuesMeta};
use crate::version::Version;
use crate::wal;
use crate::{Error, Result, Verified};

/// References of a table to each value file that the background check follows. A few show that it
/// is the right file, and checksums cover the rest. To follow all would take a random read for each
/// 20 bytes of the table, while no compaction runs on that thread.
const SCRUBBED_REFERENCES: u64 = 2;

impl Engine {
    /// Reads everything on disk and checks it. Reads, writes, flushes and compactions continue
    /// meanwhile: the tables of one view are checked.
    ///
    /// # Errors
    /// `Damaged` for the first thing that is wrong.
    pub fn verify(&self) -> Result<Verified> {
        let (disk, path) = (&**self.directory.disk(), self.directory.path());
        Directory::read_id(disk, path)?;
        let version = {
            let manifest = lock(&self.manifest);
            let (found, _) = Manifest::read(disk, path)?;
            if found != *manifest.state() && manifest.is_certain() {
                let what = "it is sound, and not the manifest that is in use";
                return Err(Error::damaged(&path.join(MANIFEST_NAME), 0, what));
            }
            // Holding the version keeps its tables from being removed.
            self.version()
        };
        let mut verified = Verified::default();
        for table in version.tables() {
            verify_table(self.directory.disk(), path, &table.meta, u64::MAX, &mut verified)?;
        }
        for values in version.values().iter() {
            verify_values(disk, path, values.meta(), &mut verified)?;
        }
        let _files = lock(&self.files);
        self.verify_log(&mut verified)?;
        Ok(verified)
    }

    /// Checks the table or value file that was checked longest ago, unless it is longer than
    /// `bytes_max`. Returns its length, which is 0 if there are no files, and whether it was
    /// checked.
    ///
    /// # Errors
    /// `Damaged` for the first thing that is wrong; the system's errors.
    pub fn scrub_next(&self, bytes_max: u64) -> Result<(u64, bool)> {
        let last = self.scrubbed.load(Ordering::Relaxed);
        let version = &self.version();
        let Some(number) = file_numbers(version)
            .filter(|number| *number > last)
            .min()
            .or(file_numbers(version).min())
        else {
            return Ok((0, false));
        };
        let table = version.tables().find(|table| table.meta.number == number);
        let values = version.values().iter().find(|values| values.meta().number == number);
        let bytes = match (table, values) {
            (Some(table), _) => table.meta.bytes,
            (None, values) => values.map_or(0, |values| values.meta().bytes),
        };
        if bytes > bytes_max {
            return Ok((bytes, false));
        }
        // Stored first, so that a damaged file does not keep the others from being checked.
        self.scrubbed.store(number, Ordering::Relaxed);
        self.counters.scrubbed_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.scrub(number).map(|()| (bytes, true))
    }

    /// Checks the table or value file with a number, unless it is gone.
    ///
    /// # Errors
    /// As [`Engine::scrub_next`].
    pub fn scrub(&self, number: u64) -> Result<()> {
        let (version, verified) = (self.version(), &mut Verified::default());
        let (disk, path) = (self.directory.disk(), self.directory.path());
        if let Some(table) = version.tables().find(|table| table.meta.number == number) {
            return verify_table(disk, path, &table.meta, SCRUBBED_REFERENCES, verified);
        }
        let values = version.values().iter().find(|values| values.meta().number == number);
        values.map_or(Ok(()), |values| verify_values(&**disk, path, values.meta(), verified))
    }

    /// Returns the number of the file that [`Engine::scrub_next`] has checked last.
    pub fn last_scrubbed(&self) -> u64 {
        self.scrubbed.load(Ordering::Relaxed)
    }

    /// Checks the log from where it is needed. Records beyond the durable position are ignored,
    /// because they may be incomplete.
    fn verify_log(&self, verified: &mut Verified) -> Result<()> {
        let (disk, folder) = (&**self.directory.disk(), self.directory.wal_path());
        let (start, id) = (self.log_start(), self.directory.id().0);
        let (durable, last) = self.wal.durable_end();
        let part = wal::Part { start, last: Some(last), may_jump: false };
        let (log, damage) = wal::read_part(disk, &folder, id, part, |record| {
            each_write(&folder, &record, |_, _| ())
        })?;
        if let Some(damage) = damage.filter(|damage| damage.lsn < durable) {
            return Err(damage.into_error());
        }
        if log.end.next < durable {
            let path = log.segments.last().map_or(folder, |last| last.path.clone());
            let what = format!("the log ends at position {}, {durable} was synced", log.end.next);
            return Err(Error::damaged(&path, 0, what));
        }
        verified.log_records = log.records;
        verified.log_segments = log.segments.len() as u64;
        Ok(())
    }
}

/// Returns the numbers of all tables and value files.
pub(super) fn file_numbers(version: &Version) -> impl Iterator<Item = u64> {
    let values = version.values().iter().map(|values| values.meta().number);
    version.tables().map(|table| table.meta.number).chain(values)
}

/// Checks a table, and so many of its references to each value file.
fn verify_table(
    disk: &Arc<dyn Disk>,
    path: &Path,
    meta: &TableMeta,
    references_max: u64,
    verified: &mut Verified,
) -> Result<()> {
    let path_of = |file: FileId| path.join(TABLES_FOLDER).join(file.name());
    let table = Table::open(&**disk, &path_of(FileId::table(meta.number)))?;
    meta.check(&table)?;
    let found = table.verify()?;
    verified.tables += 1;
    verified.versions += found.entries;
    verified.table_bytes += found.bytes;
    // [`verify_values`] checks the values themselves; this checks that the table refers to the
    // right ones.
    let files: Vec<ValuesFile> = (meta.values.iter())
        .map(|of| {
            let file = DataFile::open(disk, &path_of(FileId::values(of.file)), OpenMode::Read)?;
            ValuesFile::read_from(file, of.file)
        })
        .collect::<Result<_>>()?;
    if files.is_empty() {
        return Ok(());
    }
    let (mut scan, mut checked) = (table.scan(KeyRange::all()), vec![0; files.len()]);
    while let Some(entry) = scan.next()? {
        if let Stored::Apart(handle) = entry.value
            && let Ok(at) = files.binary_search_by_key(&handle.file, |file| file.meta().number)
            && checked[at] < references_max
        {
            checked[at] += 1;
            files[at].check(entry.key, handle)?;
        }
    }
    Ok(())
}

fn verify_values(
    disk: &dyn Disk,
    path: &Path,
    meta: ValuesMeta,
    verified: &mut Verified,
) -> Result<()> {
    let path = path.join(TABLES_FOLDER).join(FileId::values(meta.number).name());
    let file = ValuesFile::open(disk, &path, meta.number)?;
    if file.meta() != meta {
        let what = format!("this is {}, and the manifest names {meta}", file.meta());
        return Err(Error::damaged(&path, 0, what));
    }
    file.verify()?;
    verified.value_files += 1;
    verified.value_file_bytes += meta.bytes;
    Ok(())
}
