//! A read-only disk: changes are kept in memory, and lost when the overlay is dropped.
//!
//! It can open a database that must not or cannot change, as on a read-only file system. Opening a
//! database writes: it truncates a torn log, begins a new one, and removes unneeded files. The
//! overlay keeps these changes in memory.
//!
//! ```text
//!   open for reading, list, exists ───► was it changed? ── no ──► the disk below
//!                                              │ yes
//!   open for writing, rename, remove ───► memory ◄── a page is copied once it is written
//! ```
//!
//! # Invariants
//! * The disk below is never written; its locks are taken as shared locks.
//! * A file opened for reading before it was changed still shows the content below.
//!
//! # Not here
//! Hard links: the file is copied instead.

mod file;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use self::file::MemoryFile;
use crate::disk::{Disk, File, LockGuard, OpenMode};

/// A read-only disk, with changes in memory.
pub struct Overlay {
    below: Arc<dyn Disk>,
    /// The files changed, and `None` for removed names.
    changed: Mutex<BTreeMap<PathBuf, Option<MemoryFile>>>,
    /// New folders.
    folders: Mutex<BTreeSet<PathBuf>>,
}

/// The lock on a disk without locks.
struct NoLock;

impl LockGuard for NoLock {}

impl Overlay {
    /// Returns an overlay without changes.
    pub fn new(below: Arc<dyn Disk>) -> Overlay {
        Overlay { below, changed: Mutex::default(), folders: Mutex::default() }
    }

    /// A panic in another thread leaves the names intact.
    fn changed(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Option<MemoryFile>>> {
        self.changed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fails if the folder of a new name does not exist.
    fn check_folder_of(&self, path: &Path) -> io::Result<()> {
        let folder = path.parent().unwrap_or(path);
        if self.is_new_folder(folder) { Ok(()) } else { self.below.list(folder).map(|_| ()) }
    }

    fn is_new_folder(&self, path: &Path) -> bool {
        self.folders.lock().unwrap_or_else(PoisonError::into_inner).contains(path)
    }

    /// Returns a writable file, which begins as the one below.
    fn to_write(&self, path: &Path) -> io::Result<MemoryFile> {
        let mut changed = self.changed();
        if let Some(known) = changed.get(path) {
            return known.clone().ok_or_else(|| ErrorKind::NotFound.into());
        }
        let file = MemoryFile::over(self.below.open(path, OpenMode::Read)?)?;
        changed.insert(path.to_path_buf(), Some(file.clone()));
        Ok(file)
    }
}

impl Disk for Overlay {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        match mode {
            OpenMode::Read | OpenMode::ReadRandom if !self.changed().contains_key(path) => {
                self.below.open(path, mode)
            }
            OpenMode::CreateNew if self.exists(path)? => Err(ErrorKind::AlreadyExists.into()),
            OpenMode::CreateNew => {
                self.check_folder_of(path)?;
                let file = MemoryFile::default();
                self.changed().insert(path.to_path_buf(), Some(file.clone()));
                Ok(Box::new(file))
            }
            _ => Ok(Box::new(self.to_write(path)?)),
        }
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        // Only in an existing folder: a read-only database is never created.
        match self.below.exists(path)? {
            true => Ok(()),
            false if path.parent().is_some_and(|parent| self.below.list(parent).is_ok()) => {
                let mut folders = self.folders.lock().unwrap_or_else(PoisonError::into_inner);
                folders.insert(path.to_path_buf());
                Ok(())
            }
            false => Err(ErrorKind::ReadOnlyFilesystem.into()),
        }
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let mut names: BTreeSet<String> = match self.is_new_folder(path) {
            true => BTreeSet::new(),
            false => self.below.list(path)?.into_iter().collect(),
        };
        for (changed, file) in self.changed().iter() {
            let Some(name) = changed.file_name().filter(|_| changed.parent() == Some(path)) else {
                continue;
            };
            let name = name.to_string_lossy().into_owned();
            match file {
                Some(_) => names.insert(name),
                None => names.remove(&name),
            };
        }
        Ok(names.into_iter().collect())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        match self.changed().get(path) {
            Some(known) => Ok(known.is_some()),
            None => Ok(self.is_new_folder(path) || self.below.exists(path)?),
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.check_folder_of(to)?;
        let file = self.to_write(from)?;
        let mut changed = self.changed();
        changed.insert(from.to_path_buf(), None);
        changed.insert(to.to_path_buf(), Some(file));
        Ok(())
    }

    fn hard_link(&self, _existing: &Path, _new: &Path) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        if !self.exists(path)? {
            return Err(ErrorKind::NotFound.into());
        }
        self.changed().insert(path.to_path_buf(), None);
        Ok(())
    }

    /// No change here survives the process, and none has to.
    fn sync_dir(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self, path: &Path, _owner: &str) -> io::Result<Box<dyn LockGuard>> {
        self.lock_shared(path)
    }

    fn lock_shared(&self, path: &Path) -> io::Result<Box<dyn LockGuard>> {
        match self.below.lock_shared(path) {
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::PermissionDenied) =>
            {
                Err(error)
            }
            // A writer creates the lock file first, so if it is missing there is no writer. Some
            // file systems have no locks: network and read-only ones.
            locked => Ok(locked.unwrap_or_else(|_| Box::new(NoLock))),
        }
    }

    fn hold_folder(&self, path: &Path) -> io::Result<Option<Arc<dyn Disk>>> {
        // Called before any change: this is how a database is opened.
        let held = self.below.hold_folder(path)?;
        Ok(held.map(|below| Arc::new(Overlay::new(below)) as Arc<dyn Disk>))
    }

    fn is_in_place(&self, path: &Path) -> io::Result<bool> {
        self.below.is_in_place(path)
    }
}
