//! Repair of a damaged database directory.
//!
//! A damaged database refuses to open, or to read the damaged parts, because otherwise damage would
//! turn into wrong answers. [`plan`] reads all undamaged data and reports what would be lost;
//! [`apply`] writes undamaged data to new tables where necessary, and begins a new log.
//!
//! ```text
//!   table    [block][block][block][block]    undamaged: unchanged
//!   table    [block][block][ ✗ ][block]      undamaged blocks become a new table in the same
//!                                            place; the keys between them may be lost, or go
//!                                            back to older values
//!   values   [value][ ✗ ][value]             tables that refer to it are rewritten without the
//!                                            damaged values; the others go to a new file
//!   log      [record][record][ ✗ ][record]   earlier records become tables of level 0; later
//!                                            ones are dropped, as they may depend on lost ones
//!   MANIFEST ✗                               all existing tables, and the whole log, are
//!                                            merged into one sorted run at the last level
//!   FORMAT   ✗                               rewritten with the id from the manifest
//! ```
//!
//! A repair takes no more memory than a memtable, some blocks and the manifest, however large the
//! database is.
//!
//! # Without a manifest
//! It is unknown which of the tables belong to the database, so all are used, also those that an
//! unfinished compaction or flush had written, and those that were about to be removed: a version
//! of a key can be in several of them, and is the same in each. [`RepairPlan::doubts`] lists what
//! the files cannot show: a table that a compaction had replaced may bring back versions that it
//! dropped. The log is read on past damage that is older than the tables.
//!
//! # A crash in the middle
//! 1. The current files are hard-linked into a folder `damaged-<n>`, or copied there if they may
//!    change, durably.
//! 2. New tables are written and synced. They are orphans, which a failure removes, until
//! 3. the manifest is switched to them. From here on no older file is needed.
//! 4. A new, empty segment is prepared at the log's new start, and the old ones are removed.
//!
//! A crash before 3 leaves the damage as it was. After 3, the next opening or repair does step 4
//! (`unfinished`).
//!
//! # Not here
//! Restoring lost data: that needs a backup. Tables without their end (footer, properties, top
//! index), and partitions without their index: the positions of their blocks are stored nowhere
//! else.

mod copies;
mod log;
mod merge;
mod tables;
pub(crate) mod unfinished;
mod values;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::{Timestamp, text};
use env::{Disk, LockGuard, Overlay};

use crate::directory::{
    self, DatabaseId, Directory, FORMAT_NAME, FileKind, NODE_LOST, NODE_NAME, NODE_ONLY,
    TABLES_FOLDER, WAL_FOLDER,
};
use crate::manifest::{MANIFEST_NAME, Manifest, ManifestState, TableMeta};
use crate::wal::{self, Lsn};
use crate::{Error, Result, history, retention};

use log::Log;
use tables::{NewTables, Tables};
use values::Values;

/// The damage, and what a repair keeps and loses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RepairPlan {
    /// A description of each damage: file, offset, and problem.
    pub damages: Vec<String>,
    /// A sentence for each loss.
    pub losses: Vec<String>,
    /// A sentence for each part of the kept data that may be wrong, which the files cannot show.
    pub doubts: Vec<String>,
    /// Number of undamaged tables, which are not changed.
    pub whole_tables: u64,
    /// Number of versions that are kept; one that is in two files counts twice.
    pub kept_versions: u64,
    /// Number of transactions of the log that are kept.
    pub kept_transactions: u64,
    /// The last commit that is kept.
    pub last_ts: Timestamp,
    /// The folder that keeps the files from before the repair.
    pub copies: PathBuf,
}

impl RepairPlan {
    /// Returns true if there is anything to repair.
    pub fn is_needed(&self) -> bool {
        !self.damages.is_empty()
    }
}

/// Limits for memory and for the length of new tables.
#[derive(Debug, Clone, Copy)]
struct Limits {
    /// Size of the memtable, in bytes, at which replayed records are written to tables.
    memtable_bytes: usize,
    /// Approximate maximum length of merged tables, in bytes.
    table_bytes: u64,
}

impl Limits {
    /// The values of the smallest usual budget: a repair may be slow, and should not take much
    /// memory on a machine in trouble.
    const DEFAULT: Limits = Limits { memtable_bytes: 16 << 20, table_bytes: 32 << 20 };
}

/// Returns what a repair would do. Writes nothing.
///
/// # Errors
/// `Locked` if the database is open; `NotADatabase` if too little is left to identify it; the
/// system's errors.
pub fn plan(disk: &Arc<dyn Disk>, path: &Path, owner: &str) -> Result<RepairPlan> {
    // The disk may be mounted read-only, so not even the lock is written to it.
    let disk: Arc<dyn Disk> = Arc::new(Overlay::new(disk.clone()));
    let (disk, _lock) = hold_and_lock(disk, path, owner)?;
    Ok(salvage(&disk, path)?.plan)
}

/// Repairs the database, if there is anything to repair.
///
/// # Errors
/// As [`plan`]; `DiskFull`. The repair can be continued by calling this again.
///
/// # Durability
/// The repaired database survives a crash once this returns.
pub fn apply(disk: &Arc<dyn Disk>, path: &Path, owner: &str) -> Result<RepairPlan> {
    apply_telling(disk, path, owner, &mut |_| ())
}

/// As [`apply`], and calls `tell` before anything is changed. If the repair fails later, its losses
/// may be final, and the next one finds nothing of them.
///
/// # Errors
/// As [`apply`].
pub fn apply_telling(
    disk: &Arc<dyn Disk>,
    path: &Path,
    owner: &str,
    tell: &mut dyn FnMut(&RepairPlan),
) -> Result<RepairPlan> {
    apply_within(disk, path, owner, Limits::DEFAULT, tell)
}

fn apply_within(
    disk: &Arc<dyn Disk>,
    path: &Path,
    owner: &str,
    limits: Limits,
    tell: &mut dyn FnMut(&RepairPlan),
) -> Result<RepairPlan> {
    let (disk, _lock) = hold_and_lock(disk.clone(), path, owner)?;
    let salvage = salvage(&disk, path)?;
    if salvage.plan.is_needed() {
        // A copy may lack a folder.
        for folder in [TABLES_FOLDER, WAL_FOLDER].map(|name| path.join(name)) {
            disk.create_dir_all(&folder).map_err(Error::io(&folder, "create"))?;
        }
        copies::keep_files(&*disk, path, &salvage.plan.copies)?;
        tell(&salvage.plan);
        salvage.write(&disk, path, limits)?;
        unfinished::mark_ended(&*disk, &salvage.plan.copies);
    }
    Ok(salvage.plan)
}

/// Locks the directory; returns the disk that holds it.
fn hold_and_lock(
    disk: Arc<dyn Disk>,
    path: &Path,
    owner: &str,
) -> Result<(Arc<dyn Disk>, Box<dyn LockGuard>)> {
    let disk = directory::hold(disk, path)?;
    // Checked first, because the lock would leave a file in a directory that is not a database.
    for name in [FORMAT_NAME, MANIFEST_NAME, TABLES_FOLDER] {
        if disk.exists(&path.join(name)).map_err(Error::io(path, "look into"))? {
            let lock = directory::lock(&*disk, path, owner)?;
            return Ok((disk, lock));
        }
    }
    let what = "it has neither FORMAT nor MANIFEST nor tables".to_string();
    Err(Error::NotADatabase { path: path.to_path_buf(), what })
}

/// The undamaged parts of a database.
struct Salvage {
    plan: RepairPlan,
    id: DatabaseId,
    format_is_damaged: bool,
    retention_is_damaged: bool,
    loses_past: bool,
    /// The number of versions that the plan keeps of the tables.
    kept_in_tables: u64,
    tables: Tables,
    values: Values,
    log: Log,
}

impl Salvage {
    fn read(disk: &Arc<dyn Disk>, path: &Path) -> Result<Salvage> {
        let copies = copies::free_folder(&**disk, path)?;
        let mut plan = RepairPlan { copies, ..RepairPlan::default() };
        let (folder, wal_folder) = (path.join(TABLES_FOLDER), path.join(WAL_FOLDER));
        let mut manifest = tolerate(&mut plan, Manifest::read(&**disk, path))?;
        let mut format = tolerate(&mut plan, Directory::read_id(&**disk, path))?;
        if let Some((_, id)) = manifest.as_ref()
            && let Some(other) = format.filter(|other| other != id)
        {
            // The log has the id, too.
            let start = wal::oldest_position(&**disk, &wal_folder)?;
            let log = wal::readable_segments(&**disk, &wal_folder, other.0, start)?;
            let foreign = if !log.is_empty() {
                manifest = None;
                MANIFEST_NAME
            } else {
                format = None;
                FORMAT_NAME
            };
            let damage = Error::damaged(&path.join(foreign), 0, "it belongs to another database");
            plan.damages.push(damage.to_string());
        }
        let format_is_damaged = format.is_none();
        let id = match (format, &manifest) {
            (Some(id), _) => id,
            (None, Some((_, id))) => *id,
            (None, None) => {
                let what = "neither FORMAT nor MANIFEST can be read: restore a copy".to_string();
                return Err(Error::NotADatabase { path: path.to_path_buf(), what });
            }
        };
        let mut loses_past = true;
        let kept_in_tables;
        let (tables, values, log) = match manifest {
            Some((state, _)) => {
                // `state.last_ts` may be a watermark that has passed commits of the log.
                let in_tables = state.tables.values().map(TableMeta::ts_max);
                plan.last_ts = in_tables.fold(state.checkpoint_ts, Timestamp::max);
                let highest_ts = state.last_ts;
                let (start, index) = (Lsn(state.log_start), state.log_index);
                unfinished::finish(&**disk, path, id, start)?;
                doubt_manifest(&**disk, path, id, &state, &mut plan)?;
                let named = state.values.iter().map(|(&number, &meta)| (number, Some(meta)));
                let values = Values::read(disk, &folder, named, &mut plan)?;
                let tables = Tables::named(&**disk, &folder, state, &values, &mut plan)?;
                (loses_past, kept_in_tables) = (!plan.losses.is_empty(), plan.kept_versions);
                let log = Log::read(&**disk, wal_folder, id, (start, &[]), Some(index), &mut plan)?;
                // The lost parts may have contained older versions.
                if loses_past {
                    let last_ts = plan.last_ts.max(highest_ts);
                    plan.losses
                        .push(format!("the past before timestamp {last_ts}, also for holds"));
                }
                (tables, values, log)
            }
            None => {
                let oldest = wal::oldest_position(&**disk, &wal_folder)?;
                let start = wal::behind_holes(&**disk, &wal_folder, id.0, oldest)?;
                if start > oldest {
                    plan.doubts.push(format!(
                        "whether the tables have all of the log before position {start}: it has \
                         holes there, as a cached log has after a loss of power, and is left out"
                    ));
                }
                let unreadable = wal::unreadable_before(&**disk, &wal_folder, id.0, start)?;
                if !unreadable.is_empty() {
                    plan.damages.extend(unreadable.iter().map(Error::to_string));
                    plan.losses.push(format!(
                        "the log before position {start}, as far as the tables lack it: later \
                         transactions are kept without those"
                    ));
                }
                let there = tables::numbers(&**disk, &folder, FileKind::Values)?;
                let there = there.into_iter().map(|number| (number, None));
                let values = Values::read(disk, &folder, there, &mut plan)?;
                let tables = Tables::all(&**disk, &folder, &values, &mut plan)?;
                kept_in_tables = plan.kept_versions;
                let in_tables = plan.last_ts;
                let later =
                    wal::behind_flushed_damage(&**disk, &wal_folder, id.0, start, in_tables)?;
                if let Some(end) = later.last() {
                    plan.doubts.push(format!(
                        "whether the tables have the commits that are damaged in the old log, \
                         before position {end}: keys that those deleted may be back"
                    ));
                }
                let log = Log::read(&**disk, wal_folder, id, (start, &later), None, &mut plan)?;
                if let Some(last) = log.last_ts.filter(|last| log.is_cut && *last < in_tables) {
                    plan.doubts.push(format!(
                        "whether keys are back that were deleted between the timestamps {last} and \
                         {in_tables}: the log ends before those deletions"
                    ));
                }
                // The oldest segment usually begins with commits that the tables have, too.
                let is_told = start > oldest || !unreadable.is_empty();
                if let Some(first) = log.first_ts.filter(|first| *first > in_tables)
                    && start > wal::FIRST
                    && !is_told
                {
                    plan.doubts.push(format!(
                        "whether a segment of the log is lost: the tables end at timestamp \
                         {in_tables}, and the log begins at {first}; commits in between are \
                         missing if there were any"
                    ));
                }
                plan.losses.push(format!(
                    "the manifest: the database is put together from the tables that are there \
                     and the log; the past before timestamp {} cannot be read any more",
                    plan.last_ts
                ));
                (tables, values, log)
            }
        };
        let retention_is_damaged = tolerate(&mut plan, retention::read(&**disk, path))?.is_none();
        if retention_is_damaged {
            plan.losses.push("the retention, and the past beyond the default one".into());
        }
        Ok(Salvage {
            plan,
            id,
            format_is_damaged,
            retention_is_damaged,
            loses_past,
            kept_in_tables,
            tables,
            values,
            log,
        })
    }

    /// Steps 2 to 4 of the module's header.
    fn write(&self, disk: &Arc<dyn Disk>, path: &Path, limits: Limits) -> Result<()> {
        let last_ts = match &self.tables {
            Tables::Named { state, .. } => self.plan.last_ts.max(state.last_ts),
            Tables::All(_) => self.plan.last_ts,
        };
        // A database without any timestamp would count as new, and begin no branch.
        let last_ts = if self.log.is_cut { last_ts.max(Timestamp::ZERO.next()) } else { last_ts };
        let mut new = NewTables::new(&**disk, path.join(TABLES_FOLDER), &self.tables)?;
        let (mut state, mut edit) = match &self.tables {
            Tables::Named { state, broken, lost } => {
                let mut edit = tables::rewrite(&mut new, broken, &self.values)?;
                edit.removed.extend(lost);
                let stay = state.tables.values().filter(|it| !edit.removed.contains(&it.number));
                let read = stay.chain(&edit.added).map(|it| it.entries).sum();
                check_all_are_read(path, read, self.kept_in_tables)?;
                edit.gc_watermark = self.loses_past.then_some(last_ts.max(state.gc_watermark));
                let shape = tables::shape_of(state);
                let of_log = self.log.write(&mut new, &shape, limits)?;
                edit.added.extend(of_log.added);
                edit.added_values.extend(of_log.added_values);
                (state.clone(), edit)
            }
            Tables::All(tables) => {
                // No single level would be right for the log: a commit may be both in the log and
                // in a table, and a newer version of its key only in a table.
                let none = tables::shape_of(&ManifestState::default());
                let of_log = self.log.write(&mut new, &none, limits)?;
                let all: Vec<_> = tables.iter().chain(&of_log.added).cloned().collect();
                let folder = path.join(TABLES_FOLDER);
                let new_values = of_log.added_values.iter().map(|meta| (meta.number, Some(*meta)));
                // Read again to include the value files of the log. Damage was reported the first
                // time.
                let numbers = self.values.numbers().map(|number| (number, None));
                let numbers = numbers.chain(new_values);
                let values = Values::read(disk, &folder, numbers, &mut RepairPlan::default())?;
                let (mut edit, read) =
                    merge::into_one_run(disk, &mut new, &all, &values, last_ts, limits)?;
                let in_log: u64 = of_log.added.iter().map(|it| it.entries).sum();
                check_all_are_read(path, read, self.kept_in_tables + in_log)?;
                edit.gc_watermark = Some(last_ts);
                (ManifestState::default(), edit)
            }
        };
        new.sync_names()?;
        if self.log.is_cut {
            // A watch that has seen a lost commit has to begin again.
            history::mark_cut(&**disk, path, self.plan.last_ts, last_ts)?;
        }
        edit.checkpoint_ts = Some(last_ts.max(state.checkpoint_ts));
        edit.last_ts = Some(last_ts);
        edit.log_start = Some(self.log.new_start.0);
        edit.log_index = Some(self.log.last_index.max(state.log_index));
        edit.next_file_number = Some(new.next_number());
        state.apply(&edit);
        // Even if it fails, the new manifest may be in force.
        new.keep();
        Manifest::replace(disk.clone(), path, self.id, state)?;
        if self.format_is_damaged {
            directory::write_format(&**disk, path, self.id)?;
        }
        if self.retention_is_damaged {
            retention::write(&**disk, path, None)?;
        }
        self.log.begin_anew(&**disk)
    }
}

/// What helps if a disk fails while it is read.
const COPY_IT: &str =
    "nothing was changed; copy the directory to another disk, and repair it there";

/// Fails if fewer versions were read for the repair than for its plan.
fn check_all_are_read(path: &Path, read: u64, planned: u64) -> Result<()> {
    if read >= planned {
        return Ok(());
    }
    let what = format!("what could be read a moment ago cannot now: {COPY_IT}");
    Err(Error::io(path, "read")(std::io::Error::other(what)))
}

/// Adds what to do to a failed read that the repair cannot go around. All of a table or of the rest
/// of the log would be given up, perhaps for a fault that passes.
fn with_advice(error: Error) -> Error {
    match error {
        Error::Io { path, action: action @ "read", source } => {
            let what = format!("{source}: {COPY_IT}; `ddrescue` copies files with bad sectors");
            Error::Io { path, action, source: std::io::Error::new(source.kind(), what) }
        }
        other => other,
    }
}

/// Reads what can be kept, unless a node's directory would have to be repaired: a node must not
/// forget its votes, and gets its data from the others.
fn salvage(disk: &Arc<dyn Disk>, path: &Path) -> Result<Salvage> {
    let (read, node) = (Salvage::read(disk, path), path.join(NODE_NAME));
    let is_refused = match &read {
        Ok(salvage) => salvage.plan.is_needed(),
        Err(error) => matches!(error, Error::NotADatabase { what, .. } if what == NODE_LOST),
    };
    match is_refused && disk.exists(&node).map_err(Error::io(&node, "look for"))? {
        true => Err(Error::NotADatabase { path: path.to_path_buf(), what: NODE_ONLY.into() }),
        false => read.map_err(with_advice),
    }
}

/// Warns if files that the manifest needs are gone, and there are later ones that it does not know.
fn doubt_manifest(
    disk: &dyn Disk,
    path: &Path,
    id: DatabaseId,
    state: &ManifestState,
    plan: &mut RepairPlan,
) -> Result<()> {
    let there = tables::numbers(disk, &path.join(TABLES_FOLDER), FileKind::Table)?;
    let later = there.iter().filter(|number| **number >= state.next_file_number).count();
    let log = path.join(WAL_FOLDER);
    let log_start = wal::behind_holes(disk, &log, id.0, wal::oldest_position(disk, &log)?)?;
    let lacks_some = state.tables.keys().any(|number| there.binary_search(number).is_err())
        || state.log_start < log_start.0;
    if later > 0 && lacks_some {
        plan.doubts.push(format!(
            "whether MANIFEST is the newest one: it leaves out {} of a later time. If it is an \
             earlier copy, remove it first, or afterwards in {}: a repair there keeps all tables",
            text::count(later as u64, "table"),
            plan.copies.display()
        ));
    }
    Ok(())
}

/// Adds damage and missing files to the plan; returns other errors.
fn tolerate<T>(plan: &mut RepairPlan, result: Result<T>) -> Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error @ (Error::Damaged { .. } | Error::NotADatabase { .. })) => {
            plan.damages.push(error.to_string());
            Ok(None)
        }
        Err(Error::Io { path, action, source })
            if source.kind() == std::io::ErrorKind::NotFound =>
        {
            plan.damages.push(Error::Io { path, action, source }.to_string());
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests;
