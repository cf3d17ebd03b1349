//! The directory of a database: its files, its identity, and its lock.
//!
//! ```text
//!  <directory>/
//!    FORMAT                   marks a database; its format version and id
//!    LOCK                     locked by the process that has it open; names it, for people
//!    MANIFEST                 the live state: crate::manifest
//!    wal/0000000007.wal …     the log: crate::wal
//!    tables/0000000012.table  sorted entries: crate::table
//!    tables/0000000013.values large values that tables refer to: crate::values
//!    tables/0000000013.damaged  empty; that file is checked first: crate::Scrubber
//!    tables/12-99.checked       empty; how far its round has come
//!    HISTORY                  distinguishes a copy from the original: crate::history
//!    RESERVE                  space that is released on a full disk: crate::reserve
//!    RETENTION                how long the past is kept, if that is long: crate::retention
//!    NODE                     marks the directory of a cluster node; written by crates above
//!    SEEN                     of such a node: how long its log and those of others have been
//!    *.tmp                    an unfinished file; removed at the next open
//! ```
//!
//! A database belongs to its directory, not to a path. The directory is held by a descriptor from
//! the moment it is opened, so the database stays in it when the program changes its working
//! directory or the directory is moved.
//!
//! FORMAT is text, so that people can read it without tools:
//!
//! ```text
//!  holm format 1
//!  id 00112233445566778899aabbccddeeff
//!  crc32c 1a2b3c4d
//! ```
//!
//! Its first and last lines keep their form in all future formats: `crc32c` and the masked checksum
//! of everything before that line. An old program can thus distinguish a newer database from a
//! damaged FORMAT.
//!
//! # Creation
//! ```text
//!  folder ── LOCK ── wal/ ── tables/ ── MANIFEST ── FORMAT.tmp ── rename to FORMAT ── sync
//!  <────────────── a crash here: not a database, create it anew ────────────────><─ whole ─>
//! ```
//! FORMAT is written last and atomically, so a directory that has it is complete. If it is missing
//! and there are only the remains of an unfinished creation, the database is created again; but if
//! there are files in `wal/` or `tables/`, or unknown files, the directory is left alone, because
//! it may contain other data.
//!
//! # Not here
//! The wal's file names ([`crate::wal`]); what a manifest means ([`crate::manifest`]).

mod files;
mod format;
mod names;
mod node;
mod seen;

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use env::{Disk, File, LockGuard, OpenMode};
use types::storage::THIS_PROCESS;

use self::files::sync_way_to;
pub(crate) use self::files::{Replacement, copy_file, link_or_copy};
pub use self::format::FORMAT_VERSION;
#[cfg(any(test, fuzzing))]
pub use self::format::fuzz_format;
use self::format::{BadFormat, format_text, parse_format};
pub(crate) use self::format::{with_checksum, without_checksum};
pub(crate) use self::names::{FORMAT_NAME, TABLES_FOLDER, WAL_FOLDER};
pub use self::names::{FileId, FileKind, FileName, NODE_NAME, table_name, values_name};
use self::names::{LOCK_NAME, is_side_file};
pub(crate) use self::node::check_is_no_empty_node;
pub use self::node::{check_node_is, erase_node, read_node, replace_node, write_node};
use crate::manifest::{Manifest, ManifestState, TableMeta};
use crate::table::Table;
use crate::{Error, Result};

/// The random id that a database gets when it is created, so that files of two databases are not
/// mixed.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct DatabaseId(pub [u8; 16]);

impl fmt::Display for DatabaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for DatabaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Whether to create a database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CreateMode {
    /// Open the existing database, or create one.
    IfMissing,
    /// Create a database; an existing one is an error.
    MustBeNew,
}

/// A new, empty file in the folder of tables.
pub struct NewFile {
    /// The number in its name.
    pub number: u64,
    /// The file.
    pub file: Box<dyn File>,
    /// Its path, for error messages.
    pub path: PathBuf,
}

/// The reason why a program cannot open the directory of a node.
pub const NODE_ONLY: &str =
    "it belongs to a node of a cluster: `holm start` serves it, and holm://HOST:PORT reaches it";

/// The same if only its log says so.
pub const NODE_LOST: &str = "it belongs to a node of a cluster, and its file NODE is missing: move \
                             the database away, and let the node join again";

/// A database directory that this process has locked.
pub struct Directory {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    id: DatabaseId,
    is_new: bool,
    _lock: Box<dyn LockGuard>,
    _open_here: OpenHere,
    /// What has to be stored as the retention once the disk has space.
    pub(crate) owed_retention: crate::sync::Mutex<Option<Option<std::time::Duration>>>,
}

/// The databases that this process has open: a file lock does not distinguish its own process from
/// others, and processes in two containers can have the same pid.
static OPEN_HERE: Mutex<Vec<DatabaseId>> = Mutex::new(Vec::new());

/// Keeps a database in that list until dropped.
struct OpenHere(DatabaseId);

impl OpenHere {
    fn all() -> MutexGuard<'static, Vec<DatabaseId>> {
        OPEN_HERE.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn new(id: DatabaseId) -> OpenHere {
        OpenHere::all().push(id);
        OpenHere(id)
    }
}

impl Drop for OpenHere {
    fn drop(&mut self) {
        let mut all = OpenHere::all();
        if let Some(at) = all.iter().position(|id| *id == self.0) {
            all.swap_remove(at);
        }
    }
}

impl Directory {
    /// Opens a database directory and locks it, creating it if the mode allows.
    ///
    /// `owner` is shown to other processes that try to open the directory, as "pid 123"; `new_id`
    /// becomes the id of a newly created database, and must be random.
    ///
    /// # Durability
    /// A created database is durable, and empty, once this returns. A crash before that leaves
    /// either the whole database or remains that the next call replaces.
    ///
    /// # Errors
    /// * [`Error::Locked`] if another process has it open.
    /// * [`Error::NotADatabase`] if something else is in the directory.
    /// * [`Error::NewerFormat`] if a newer program wrote it.
    /// * [`Error::Damaged`] if FORMAT is damaged.
    /// * [`Error::Io`] otherwise; with `AlreadyExists` for [`CreateMode::MustBeNew`] if there is a
    ///   database already.
    pub fn open_or_create(
        disk: Arc<dyn Disk>,
        path: &Path,
        mode: CreateMode,
        owner: &str,
        new_id: [u8; 16],
    ) -> Result<Directory> {
        create_folder(&*disk, path)?;
        Directory::lock_and_open(disk, path, owner, Some((mode, DatabaseId(new_id))))
    }

    /// Opens an existing database directory and locks it.
    ///
    /// # Errors
    /// As [`Directory::open_or_create`], and [`Error::NotADatabase`] if there is none.
    pub fn open_existing(disk: Arc<dyn Disk>, path: &Path, owner: &str) -> Result<Directory> {
        Directory::lock_and_open(disk, path, owner, None)
    }

    /// Returns the id of the database in a directory without locking it, for tools.
    ///
    /// # Errors
    /// [`Error::NotADatabase`], [`Error::NewerFormat`], [`Error::Damaged`] and [`Error::Io`] as
    /// [`Directory::open_or_create`].
    pub fn read_id(disk: &dyn Disk, path: &Path) -> Result<DatabaseId> {
        let format_path = path.join(FORMAT_NAME);
        let file = match disk.open(&format_path, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(not_a_database(path, "it has no FORMAT file"));
            }
            opened => opened.map_err(Error::io(&format_path, "open"))?,
        };
        let bytes = file.read_all().map_err(Error::io(&format_path, "read"))?;
        parse_format(&bytes).map_err(|bad| match bad {
            BadFormat::Foreign => not_a_database(path, "its FORMAT file is another program's"),
            BadFormat::Damaged(offset, what) => Error::damaged(&format_path, offset as u64, what),
            BadFormat::Newer(found) => {
                Error::NewerFormat { path: format_path, found, known: FORMAT_VERSION }
            }
        })
    }

    fn lock_and_open(
        disk: Arc<dyn Disk>,
        path: &Path,
        owner: &str,
        creation: Option<(CreateMode, DatabaseId)>,
    ) -> Result<Directory> {
        let disk = hold(disk, path)?;
        // Checked before locking, which would leave a file in a directory that is not a database.
        if has_format(&*disk, path)? {
            Directory::read_id(&*disk, path)?;
        } else if creation.is_none() {
            return Err(not_a_database(path, "it has no FORMAT file"));
        } else {
            check_is_free(&*disk, path)?;
        }
        let lock = lock(&*disk, path, owner).map_err(|error| match error {
            Error::Locked { path: file, owner: held_by }
                if held_by == owner
                    && Directory::read_id(&*disk, path)
                        .is_ok_and(|id| OpenHere::all().contains(&id)) =>
            {
                Error::Locked { path: file, owner: THIS_PROCESS.to_string() }
            }
            error => error,
        })?;
        // Checked again under the lock: another process may have created it, or begun to.
        let (id, is_new) = match (has_format(&*disk, path)?, creation) {
            (true, Some((CreateMode::MustBeNew, _))) => {
                let source = io::Error::new(io::ErrorKind::AlreadyExists, "there is one already");
                let path = path.to_path_buf();
                return Err(Error::Io { path, action: "create a database", source });
            }
            (true, _) => (Directory::read_id(&*disk, path)?, false),
            (false, None) => return Err(not_a_database(path, "it has no FORMAT file")),
            (false, Some((_, new_id))) => {
                check_is_free(&*disk, path)?;
                create(&disk, path, new_id)?;
                (new_id, true)
            }
        };
        let path = path.to_path_buf();
        let (_open_here, owed_retention) = (OpenHere::new(id), Default::default());
        Ok(Directory { disk, path, id, is_new, _lock: lock, _open_here, owed_retention })
    }

    /// Returns the id of the database.
    pub fn id(&self) -> DatabaseId {
        self.id
    }

    /// Returns true if the database was created by this opening.
    pub fn is_new(&self) -> bool {
        self.is_new
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the disk that the directory is on.
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// Fails if the directory and all its files were removed: anything written now would be lost
    /// with this process.
    ///
    /// # Errors
    /// [`Error::Io`] with `NotFound`.
    pub fn check_is_there(&self) -> Result<()> {
        // If the check fails, the directory may still be there.
        if has_format(&*self.disk, &self.path).unwrap_or(true) {
            return Ok(());
        }
        let what = "the directory was removed while the database was open: put a copy in its \
                    place, then open that";
        let source = io::Error::new(io::ErrorKind::NotFound, what);
        Err(Error::Io { path: self.path.clone(), action: "go on", source })
    }

    /// Returns false if the path by which the directory was opened no longer leads to it.
    pub fn is_in_place(&self) -> bool {
        // If the check fails, assume that it does: the database works in either case.
        self.disk.is_in_place(&self.path).unwrap_or(true)
    }

    /// Rejects the directory of a cluster node, because some entries of its log may never have been
    /// committed.
    ///
    /// # Errors
    /// [`Error::NotADatabase`], with what to do instead; [`Error::Io`].
    pub(crate) fn check_is_no_node(&self) -> Result<()> {
        let node = self.path.join(NODE_NAME);
        match self.disk.exists(&node).map_err(Error::io(&node, "look for"))? {
            false => Ok(()),
            true => Err(not_a_database(&self.path, NODE_ONLY)),
        }
    }

    /// Returns the folder of the log.
    pub fn wal_path(&self) -> PathBuf {
        self.path.join(WAL_FOLDER)
    }

    /// Returns the folder of the tables.
    pub fn tables_path(&self) -> PathBuf {
        self.path.join(TABLES_FOLDER)
    }

    /// Returns the path of a table.
    pub fn table_path(&self, number: u64) -> PathBuf {
        self.tables_path().join(table_name(number))
    }

    /// Opens the manifest.
    ///
    /// # Errors
    /// As [`Manifest::open`].
    pub fn open_manifest(&self) -> Result<Manifest> {
        Manifest::open(self.disk.clone(), &self.path, self.id)
    }

    /// Opens a table that the manifest names, and checks that it matches its metadata.
    ///
    /// # Errors
    /// As [`Table::open`] and [`TableMeta::check`].
    pub fn open_table(&self, meta: &TableMeta) -> Result<Table> {
        let table = Table::open(&*self.disk, &self.table_path(meta.number))?;
        meta.check(&table)?;
        Ok(table)
    }

    /// Prepares the folders of a copy or an older program: creates the folder of tables if it is
    /// missing because it was empty, and lets new segments of the log be overwritten in place.
    ///
    /// # Errors
    /// The system's errors.
    pub fn prepare_folders(&self) -> Result<()> {
        self.disk.prefer_overwriting(&self.wal_path());
        let folder = self.tables_path();
        if self.disk.exists(&folder).map_err(Error::io(&folder, "look for"))? {
            return Ok(());
        }
        self.disk.create_dir_all(&folder).map_err(Error::io(&folder, "create"))
    }

    /// Returns the paths of files that a crash or a failed removal has left: tables and value files
    /// that the state does not name, and temporary files. They can be removed; files with unknown
    /// names are not among them.
    ///
    /// # Errors
    /// [`Error::Damaged`] if a table that the state names is missing, [`Error::Io`] if the folders
    /// cannot be listed.
    pub fn orphans(&self, state: &ManifestState) -> Result<Vec<PathBuf>> {
        let mut orphans = Vec::new();
        for name in list(&*self.disk, &self.path)? {
            if FileName::parse(&name) == Some(FileName::Temporary) {
                orphans.push(self.path.join(name));
            }
        }
        let mut missing: BTreeSet<FileId> = state.files().collect();
        for name in list_tables(&*self.disk, &self.tables_path())? {
            match FileName::parse(&name) {
                Some(FileName::Table(number)) if missing.remove(&FileId::table(number)) => {}
                Some(FileName::Values(number)) if missing.remove(&FileId::values(number)) => {}
                Some(FileName::Table(_) | FileName::Values(_) | FileName::Temporary) => {
                    orphans.push(self.tables_path().join(name));
                }
                _ => {}
            }
        }
        match missing.first() {
            Some(&file) => {
                let what = match file.kind {
                    FileKind::Table => "the manifest names this table, and the file is missing",
                    FileKind::Values => {
                        "the manifest names this value file, and the file is missing"
                    }
                };
                Err(Error::damaged(&self.tables_path().join(file.name()), 0, what))
            }
            None => Ok(orphans),
        }
    }
}

/// Creates the directory of a database, unless it exists.
fn create_folder(disk: &dyn Disk, path: &Path) -> Result<()> {
    disk.create_dir_all(path).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => {
            let what = "there is a file of this name: name a directory";
            Error::io(path, "create")(io::Error::new(io::ErrorKind::AlreadyExists, what))
        }
        _ => Error::io(path, "create")(error),
    })?;
    // Another program may have made some of the folders a moment ago.
    if has_format(disk, path)? { Ok(()) } else { sync_way_to(disk, path) }
}

/// Locks a directory without a database, and creates the folders of one in it. Returns the disk
/// that holds the directory.
pub(crate) fn begin(
    disk: &Arc<dyn Disk>,
    path: &Path,
    owner: &str,
) -> Result<(Arc<dyn Disk>, Box<dyn LockGuard>)> {
    create_folder(&**disk, path)?;
    let disk = hold(disk.clone(), path)?;
    let check = || {
        if has_format(&*disk, path)? {
            return Err(not_a_database(
                path,
                "a database is in it already, and nothing is replaced",
            ));
        }
        check_is_no_empty_node(&*disk, path)?;
        check_is_free(&*disk, path)
    };
    // Locking leaves a file behind. Before it, another process may still fill the directory.
    check()?;
    let lock = lock(&*disk, path, owner)?;
    check()?;
    create_folders(&*disk, path)?;
    Ok((disk, lock))
}

/// Returns a disk that holds the directory, so that it stays the same even if its path changes. If
/// the directory is missing, returns `disk`, and the caller finds it missing.
pub(crate) fn hold(disk: Arc<dyn Disk>, path: &Path) -> Result<Arc<dyn Disk>> {
    match disk.hold_folder(path) {
        Err(error)
            if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) =>
        {
            Ok(disk)
        }
        held => Ok(held.map_err(Error::io(path, "open"))?.unwrap_or(disk)),
    }
}

fn create_folders(disk: &dyn Disk, path: &Path) -> Result<()> {
    for folder in [WAL_FOLDER, TABLES_FOLDER] {
        let folder = path.join(folder);
        disk.create_dir_all(&folder).map_err(Error::io(&folder, "create"))?;
    }
    // The log is overwritten in place.
    disk.prefer_overwriting(&path.join(WAL_FOLDER));
    Ok(())
}

/// Creates a database in a free, locked directory.
fn create(disk: &Arc<dyn Disk>, path: &Path, id: DatabaseId) -> Result<()> {
    create_folders(&**disk, path)?;
    Manifest::create(disk.clone(), path, id)?;
    write_format(&**disk, path, id)
}

/// Rejects a directory that contains anything except the remains of an unfinished creation.
fn check_is_free(disk: &dyn Disk, path: &Path) -> Result<()> {
    for name in list(disk, path)? {
        match FileName::parse(&name) {
            Some(FileName::WalFolder | FileName::TablesFolder) => {
                if !list_content(disk, &path.join(&name))?.is_empty() {
                    let what = format!("there are files in {name}/, and FORMAT is missing");
                    return Err(not_a_database(path, what));
                }
            }
            Some(FileName::Table(_) | FileName::Values(_)) => {
                return Err(not_a_database(path, format!("a file {name} is in it")));
            }
            Some(_) => {}
            None if is_side_file(&name) => {}
            None if base::folder::comes_by_itself(&name) => {}
            None => return Err(not_a_database(path, format!("a file {name} is in it"))),
        }
    }
    Ok(())
}

/// Takes the lock of a database directory.
pub(crate) fn lock(disk: &dyn Disk, path: &Path, owner: &str) -> Result<Box<dyn LockGuard>> {
    let path = path.join(LOCK_NAME);
    match disk.lock(&path, owner) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            // The owner is only for people, so read errors are ignored.
            let bytes = disk.open(&path, OpenMode::Read).and_then(|file| file.read_all());
            let owner = bytes.map(|bytes| String::from_utf8_lossy(&bytes).trim().to_owned());
            let owner = owner.ok().filter(|owner| !owner.is_empty());
            Err(Error::Locked { path, owner: owner.unwrap_or_else(|| "unknown".to_owned()) })
        }
        locked => locked.map_err(Error::io(&path, "lock")),
    }
}

/// Writes FORMAT, replacing an old one.
pub(crate) fn write_format(disk: &dyn Disk, path: &Path, id: DatabaseId) -> Result<()> {
    Replacement::write(disk, path, FORMAT_NAME, format_text(id).as_bytes())?.switch()
}

fn has_format(disk: &dyn Disk, path: &Path) -> Result<bool> {
    let path = path.join(FORMAT_NAME);
    disk.exists(&path).map_err(Error::io(&path, "look for"))
}

fn list(disk: &dyn Disk, path: &Path) -> Result<Vec<String>> {
    disk.list(path).map_err(Error::io(path, "list"))
}

/// Returns the names in a folder, without those that a volume or a file server has put there.
fn list_content(disk: &dyn Disk, folder: &Path) -> Result<Vec<String>> {
    let mut names = list(disk, folder)?;
    names.retain(|name| !base::folder::comes_by_itself(name));
    Ok(names)
}

/// Returns the names in the folder of tables. Git, object stores and some archives keep no empty
/// folders, so a copy of a database without tables may lack it.
pub(crate) fn list_tables(disk: &dyn Disk, folder: &Path) -> Result<Vec<String>> {
    match disk.list(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        names => names.map_err(Error::io(folder, "list")),
    }
}

fn not_a_database(path: &Path, what: impl Into<String>) -> Error {
    Error::NotADatabase { path: path.to_path_buf(), what: what.into() }
}

#[cfg(test)]
mod tests;
