//! A checkpoint: a second database with the contents of this one's tables, made while it runs.
//!
//! ```text
//!   this database                       the checkpoint
//!   tables/0000000012.table ─── one ─── tables/0000000012.table
//!   tables/0000000019.table ─── file ── tables/0000000019.table
//!   MANIFEST {12, 19, log from L}       MANIFEST {12, 19, log from L}
//!   wal/ …                              wal/ an empty log that begins at L
//! ```
//!
//! Tables and value files never change, so both databases can share them: a hard link costs no
//! space while both use the file, and where the file system has none the file is copied. The tables
//! contain a prefix of the history, whole transactions up to the checkpoint timestamp; the caller
//! flushes first.
//!
//! FORMAT is written last, as when a database is created. A directory without it is not a database,
//! so a partial checkpoint left by a crash cannot be opened.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base::{Gap, Timestamp};
use env::{Disk, OpenMode};

use super::Engine;
use super::scrubber::{mark_name, marked_files};
use crate::directory::{self, DatabaseId, TABLES_FOLDER, WAL_FOLDER, link_or_copy};
use crate::history::{HISTORY_NAME, History};
use crate::manifest::{Manifest, ManifestState};
use crate::retention::{self, RETENTION_NAME};
use crate::sync::lock;
use crate::wal::{self, Lsn};
use crate::{Checkpoint, Error, Result};

impl Engine {
    /// Creates a separate database from the current tables, in a directory that is empty or does
    /// not exist. Reads, writes, flushes and compactions continue meanwhile.
    ///
    /// # Errors
    /// `NotADatabase` if the directory is not empty; the system's errors, `DiskFull` among them:
    /// new files are removed again as far as possible. `ReadOnly` if the database was opened
    /// read-only: copy its directory instead.
    ///
    /// # Durability
    /// The checkpoint survives a crash once this returns.
    pub fn checkpoint(&self, target: &Path, new_id: [u8; 16]) -> Result<Checkpoint> {
        self.checkpoint_with(target, new_id, Gap::default(), None)
    }

    /// As [`Engine::checkpoint`], with what the directory of a node does not have: the gap of its
    /// group, and the retention.
    ///
    /// # Errors
    /// As [`Engine::checkpoint`].
    pub fn checkpoint_with(
        &self,
        target: &Path,
        new_id: [u8; 16],
        gap: Gap,
        retention: Option<Duration>,
    ) -> Result<Checkpoint> {
        self.make_checkpoint(target, new_id, retention, |_| self.history.with(gap))
    }

    /// As [`Engine::checkpoint`], of a database that was filled with the rows of another one. The
    /// checkpoint shares no moment with that one: none before `until`, and none of its own rows.
    ///
    /// # Errors
    /// As [`Engine::checkpoint`].
    pub fn checkpoint_as_filled(
        &self,
        target: &Path,
        new_id: [u8; 16],
        until: Timestamp,
    ) -> Result<Checkpoint> {
        self.make_checkpoint(target, new_id, None, |last| History::filled(until.max(last)))
    }

    /// `history` is given the timestamp of the checkpoint.
    fn make_checkpoint(
        &self,
        target: &Path,
        new_id: [u8; 16],
        retention: Option<Duration>,
        history: impl FnOnce(Timestamp) -> History,
    ) -> Result<Checkpoint> {
        self.check_writable()?;
        let (state, version) = {
            let manifest = lock(&self.manifest);
            // Holding the version keeps its tables from being removed.
            (manifest.state().clone(), self.version())
        };
        let disk = self.directory.disk();
        let (disk, _lock) = directory::begin(disk, target, "a checkpoint in the making")?;
        let mut made = Vec::new();
        let written = write_checkpoint(
            &disk,
            &self.directory,
            target,
            (&state, &history(state.checkpoint_ts), retention),
            DatabaseId(new_id),
            &mut made,
        );
        drop(version);
        if let Err(error) = written {
            for path in made.iter().rev() {
                let _ = disk.remove(path);
            }
            return Err(error);
        }
        Ok(Checkpoint {
            timestamp: state.checkpoint_ts,
            tables: state.tables.len() as u64,
            value_files: state.values.len() as u64,
            bytes: state.tables.values().map(|table| table.bytes).sum::<u64>()
                + state.values.values().map(|values| values.bytes).sum::<u64>(),
        })
    }
}

/// Creates the files of a checkpoint, and adds each to `made`.
fn write_checkpoint(
    disk: &Arc<dyn Disk>,
    source: &directory::Directory,
    target: &Path,
    (state, history, retention): (&ManifestState, &History, Option<Duration>),
    id: DatabaseId,
    made: &mut Vec<PathBuf>,
) -> Result<()> {
    let (tables, wal) = (target.join(TABLES_FOLDER), target.join(WAL_FOLDER));
    for file in state.files() {
        let to = tables.join(file.name());
        // First, because a copy that fails leaves a part.
        made.push(to.clone());
        link_or_copy(&**disk, &source.tables_path().join(file.name()), &to)?;
    }
    for mark in marked_files(source).into_iter().map(|file| tables.join(mark_name(file))) {
        made.push(mark.clone());
        disk.open(&mark, OpenMode::CreateNew).map_err(Error::io(&mark, "create"))?;
    }
    disk.sync_dir(&tables).map_err(Error::io(&tables, "sync"))?;
    made.push(wal.join(wal::segment_name(1)));
    wal::begin_at(&**disk, &wal, id.0, 1, Lsn(state.log_start))?;
    disk.sync_dir(&wal).map_err(Error::io(&wal, "sync"))?;
    made.push(target.join(crate::manifest::MANIFEST_NAME));
    Manifest::replace(disk.clone(), target, id, state.clone())?;
    made.push(target.join(HISTORY_NAME));
    history.write_copied(&**disk, target)?;
    if let Some(retention) = retention.map_or_else(|| source.retention(), |it| Ok(Some(it)))? {
        made.push(target.join(RETENTION_NAME));
        retention::write(&**disk, target, Some(retention))?;
    }
    made.push(target.join(directory::FORMAT_NAME));
    directory::write_format(&**disk, target, id)
}
