//! The manifest: the list of live tables, and the position from which the log is still needed.
//!
//! `state` has what it says, `format` its bytes, and this file how it is replaced.
//!
//! # Rewritten whole, switched by a rename
//! Each edit writes the whole new state to `MANIFEST.tmp`, syncs it, renames it over `MANIFEST` and
//! syncs the folder.
//!
//! ```text
//!   create MANIFEST.tmp ── write ── sync ── rename ── sync folder ── apply returns
//!   <────────── a crash here: the old state ─────><─ old or new ─><─ the new state
//! ```
//!
//! The file was synced before it got the name `MANIFEST`, so it is never torn: **every bad byte in
//! it is damage**, and there is no tail to reason about. The usual alternative, a log of edits with
//! an atomic pointer to it (LevelDB's `CURRENT`), has to distinguish a torn last edit, which may be
//! cut off, from bit rot in an acknowledged one, which may not. That is not always possible,
//! because nothing after the last edit vouches for it. The price: a table costs some hundred bytes,
//! so with ten thousand tables each edit writes one megabyte. Tables get longer, up to a limit,
//! before that outweighs a flush (`compaction/growth.rs`). Should that not be enough, edits can be
//! appended behind this same interface. That would help most with large values under random keys:
//! each table then refers to nearly each value file, at some 8 bytes for each pair.
//!
//! # Invariants
//! * A table is named only after its file and its folder are durable: see [`Manifest::apply`].
//! * Timestamps, the log start and the next file number never decrease; no number is used twice.
//! * Each table belongs to tree 0 or to a listed tree.
//! * A value file is listed if and only if a table uses it.
//!
//! # Not here
//! Removal of files that are no longer named ([`crate::directory`] lists them); which tables a
//! level may hold (see [`crate::compaction`]).

mod format;
mod state;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use env::{Disk, OpenMode};

use self::format::{Bad, FORMAT_VERSION, HEADER_BYTES, decode};
use crate::directory::{DatabaseId, Replacement};
use crate::{Error, Result};

#[cfg(any(test, fuzzing))]
pub use format::fuzz_manifest;
pub use state::{Edit, ManifestState, TableMeta};

/// Name of the manifest in the directory of a database.
pub const MANIFEST_NAME: &str = "MANIFEST";

/// The manifest of an open database.
pub struct Manifest {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    id: DatabaseId,
    state: ManifestState,
    /// An earlier switch failed, and it is unknown which of two states is on disk.
    is_uncertain: bool,
}

impl Manifest {
    /// Writes the manifest of a new database, replacing any other.
    ///
    /// # Durability
    /// The empty state is durable once this returns.
    ///
    /// # Errors
    /// [`Error::DiskFull`] and [`Error::Io`] when the file cannot be written.
    pub fn create(disk: Arc<dyn Disk>, directory: &Path, id: DatabaseId) -> Result<Manifest> {
        Manifest::replace(disk, directory, id, ManifestState::default())
    }

    /// Atomically writes a manifest with `state`, replacing any other.
    ///
    /// # Durability
    /// The state is durable once this returns; a crash before leaves the old manifest or the new.
    ///
    /// # Errors
    /// As [`Manifest::create`].
    pub(crate) fn replace(
        disk: Arc<dyn Disk>,
        directory: &Path,
        id: DatabaseId,
        state: ManifestState,
    ) -> Result<Manifest> {
        Replacement::write(&*disk, directory, MANIFEST_NAME, &state.encode(id))?.switch()?;
        let directory = directory.to_path_buf();
        Ok(Manifest { disk, directory, id, state, is_uncertain: false })
    }

    /// Reads the manifest of a database.
    ///
    /// # Errors
    /// [`Error::Damaged`] if it is missing, damaged, or another database's; [`Error::NewerFormat`]
    /// if a newer program wrote it; [`Error::Io`] if it cannot be read.
    pub fn open(disk: Arc<dyn Disk>, directory: &Path, id: DatabaseId) -> Result<Manifest> {
        let (state, found_id) = Manifest::read(&*disk, directory)?;
        if found_id != id {
            let what = format!("it belongs to database {found_id}, and this is database {id}");
            return Err(Error::damaged(&directory.join(MANIFEST_NAME), HEADER_BYTES as u64, what));
        }
        let directory = directory.to_path_buf();
        Ok(Manifest { disk, directory, id, state, is_uncertain: false })
    }

    /// Reads a manifest without opening the database, for tools.
    ///
    /// # Errors
    /// As [`Manifest::open`], except that it may belong to any database.
    pub fn read(disk: &dyn Disk, directory: &Path) -> Result<(ManifestState, DatabaseId)> {
        Manifest::read_file(disk, directory.join(MANIFEST_NAME))
    }

    /// The same for a file of any name.
    ///
    /// # Errors
    /// As [`Manifest::read`].
    pub fn read_file(disk: &dyn Disk, path: PathBuf) -> Result<(ManifestState, DatabaseId)> {
        let file = match disk.open(&path, OpenMode::Read) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Err(Error::damaged(&path, 0, "the manifest is missing"));
            }
            opened => opened.map_err(Error::io(&path, "open"))?,
        };
        let bytes = file.read_all().map_err(Error::io(&path, "read"))?;
        decode(&bytes).map_err(|bad| match bad {
            Bad::Newer(found) => Error::NewerFormat { path, found, known: FORMAT_VERSION },
            Bad::Damaged(offset, what) => Error::damaged(&path, offset as u64, what),
        })
    }

    /// Returns the current state.
    pub fn state(&self) -> &ManifestState {
        &self.state
    }

    /// Returns true if the state on disk is known, because the last switch did not fail.
    pub fn is_certain(&self) -> bool {
        !self.is_uncertain
    }

    /// Changes the state. The files of added tables must be durable, their names included, before;
    /// the files of removed tables may be deleted after.
    ///
    /// # Durability
    /// The new state is durable once this returns.
    ///
    /// # Errors
    /// [`Error::DiskFull`] and [`Error::Io`] when it cannot be written. The state is then the old
    /// one, and this or another edit can be tried. If the failure was in the very last steps, a
    /// crash may leave either state on disk until an edit succeeds: while [`Manifest::is_certain`]
    /// returns false, **no table of either state may be deleted**. The next edit writes and syncs a
    /// whole new file, so it does not depend on the result of this one.
    ///
    /// # Panics
    /// As [`ManifestState::apply`].
    pub fn apply(&mut self, edit: &Edit) -> Result<()> {
        let mut state = self.state.clone();
        state.apply(edit);
        let bytes = state.encode(self.id);
        let replacement = Replacement::write(&*self.disk, &self.directory, MANIFEST_NAME, &bytes)?;
        self.is_uncertain = true;
        replacement.switch()?;
        self.is_uncertain = false;
        self.state = state;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
