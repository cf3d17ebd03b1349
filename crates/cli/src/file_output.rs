//! Writes files for users: exports and manual pages.
//!
//! ```text
//!   latest.jsonl ─► other/rows.jsonl            links are followed to their target
//!                   other/rows.jsonl.partial    written first; takes the name, mode and owner of
//!                                               the target once it is complete
//! ```
//!
//! Devices, pipes and open files (`/dev/fd/3`) have no name to replace, so they are written
//! directly. So is a file in a folder where no new files can be created. A mount point cannot be
//! the target of a rename: the complete file is copied into it. A file with several hard links is
//! only replaced under this name, because copies of folders often consist of such links and must
//! not change.

use std::ffi::OsString;
use std::fs::{self, File, Metadata, Permissions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use crate::exit::{Failure, Result};
use crate::form::shown;

/// The permissions of a new file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Readers {
    /// Only the owner can read it, because it contains data.
    Owner,
    /// The process's umask determines who can read it.
    All,
}

/// Maximum number of links to follow, as in Linux.
const LINKS_MAX: usize = 40;

/// Writes a file, which gets its name once it is complete.
///
/// # Errors
/// If the file cannot be written. The previous file is then still there, if it was not written
/// directly.
pub(crate) fn write<T>(
    path: &Path,
    readers: Readers,
    write: impl FnOnce(&File) -> Result<T>,
) -> Result<T> {
    let Some(target) = end_of_links(path).map_err(Failure::io(path, "follow"))? else {
        return write(&open_directly(path)?);
    };
    let replaced = match fs::metadata(&target) {
        Ok(found) if found.is_file() => Some(found),
        Ok(_) => return write(&open_directly(path)?),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => return Err(Failure::io(path, "look at")(error)),
    };
    let partial = with_suffix(&target, ".partial");
    let file = match create(&partial, readers, replaced.is_some()) {
        Ok(file) => file,
        Err(Refused::InUse) => {
            let what = "another program is writing it: wait for its end, or name another file";
            return Err(Failure::new(format!("{}: {what}", shown(path))));
        }
        Err(Refused::InTheWay(error)) => {
            let failure = Failure::io(&partial, "replace this unfinished file")(error);
            return Err(failure.and("; remove it, or name another file"));
        }
        Err(Refused::By(error)) if replaced.is_some() && refuses_new_files(&error) => {
            let file = File::options().write(true).truncate(true).open(&target);
            let file = file.map_err(Failure::io(path, "open"))?;
            let written = write(&file)?;
            file.sync_all().map_err(Failure::io(path, "sync"))?;
            return Ok(written);
        }
        Err(Refused::By(error)) => return Err(Failure::io(&partial, "create")(error)),
    };
    let written = write(&file).and_then(|written| {
        file.sync_all().map_err(Failure::io(&partial, "sync"))?;
        Ok(written)
    });
    // An incomplete file is useless, and its space is needed if the disk is full.
    let written = written.inspect_err(|_| _ = fs::remove_file(&partial))?;
    // A complete one stays: the old file may be gone, if it had to be overwritten.
    put_in_place(&file, &partial, &target, replaced.as_ref()).map_err(|error| {
        Failure::io(path, "replace")(error).and(&format!("; all is in {}", shown(&partial)))
    })?;
    Ok(written)
}

/// Opens a device, a pipe or an open file. A file is appended to, because it contains the output of
/// other commands.
fn open_directly(path: &Path) -> Result<File> {
    File::options().append(true).open(path).map_err(Failure::io(path, "open"))
}

/// Returns the target of a chain of links; `None` if one of them is an open file of a process,
/// whose path may be gone or belong to another file.
fn end_of_links(path: &Path) -> io::Result<Option<PathBuf>> {
    let mut path = path.to_path_buf();
    for _ in 0..LINKS_MAX {
        let Ok(next) = fs::read_link(&path) else { return Ok(Some(path)) };
        let folder = folder_of(&path);
        if folder.canonicalize()?.starts_with("/proc") {
            return Ok(None);
        }
        path = folder.join(next);
    }
    Err(io::Error::other("one link leads to another without end"))
}

fn folder_of(path: &Path) -> &Path {
    match path.parent() {
        Some(folder) if !folder.is_empty() => folder,
        _ => Path::new("."),
    }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(suffix);
    name.into()
}

/// Why a partial file could not be created.
enum Refused {
    /// Another process is writing it.
    InUse,
    /// One was left behind, by another user for example, and cannot be removed.
    InTheWay(io::Error),
    By(io::Error),
}

impl From<io::Error> for Refused {
    fn from(error: io::Error) -> Refused {
        Refused::By(error)
    }
}

/// Creates a partial file. Replaces one that an interrupted process left behind.
fn create(
    partial: &Path,
    readers: Readers,
    is_replacing: bool,
) -> std::result::Result<File, Refused> {
    // A file that replaces another one gets its mode once it is complete.
    let mode = if readers == Readers::Owner || is_replacing { 0o600 } else { 0o666 };
    let new = || File::options().write(true).read(true).create_new(true).mode(mode).open(partial);
    let file = match new() {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            lock(&File::open(partial).map_err(Refused::InTheWay)?)?;
            fs::remove_file(partial).map_err(Refused::InTheWay)?;
            new()?
        }
        created => created?,
    };
    lock(&file)?;
    Ok(file)
}

/// Locks a file for as long as it is open.
fn lock(file: &File) -> std::result::Result<(), Refused> {
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => Err(Refused::InUse),
        // Some file systems do not support locks.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(()),
    }
}

fn refuses_new_files(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem)
}

/// Renames a complete file to its target, with the mode and owner of the file that it replaces.
fn put_in_place(
    file: &File,
    partial: &Path,
    target: &Path,
    replaced: Option<&Metadata>,
) -> io::Result<()> {
    if let Some(replaced) = replaced {
        let (owner, group) = (Some(replaced.uid()), Some(replaced.gid()));
        // Only root can change the owner. Other users can keep the group if they belong to it.
        let has_group = fchown(file, owner, group).or_else(|_| fchown(file, None, group)).is_ok();
        let kept = if has_group { 0o7777 } else { 0o7707 };
        // Set after the owner, since changing the owner clears some bits of the mode.
        match file.set_permissions(Permissions::from_mode(replaced.mode() & kept)) {
            // Some file systems have one mode for all files, such as exFAT.
            Err(it)
                if matches!(it.kind(), ErrorKind::PermissionDenied | ErrorKind::Unsupported) => {}
            set => set?,
        }
    }
    match fs::rename(partial, target) {
        // The new name survives a crash if the file system can sync a folder.
        Ok(()) => {
            let _ = File::open(folder_of(target)).and_then(|folder| folder.sync_all());
            Ok(())
        }
        // A mount point, or a file of another user in a folder like /tmp.
        Err(error) if replaced.is_some() && cannot_be_renamed_to(&error) => {
            let mut into = File::options().write(true).truncate(true).open(target)?;
            io::copy(&mut File::open(partial)?, &mut into)?;
            into.sync_all()?;
            fs::remove_file(partial)
        }
        Err(error) => Err(error),
    }
}

fn cannot_be_renamed_to(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::ResourceBusy | ErrorKind::PermissionDenied)
}
