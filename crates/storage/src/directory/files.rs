//! Copies, links and replacements of whole files, and names that last.

use std::io;
use std::path::{Component, Path, PathBuf};

use env::{Disk, File, OpenMode};

use super::names::TEMPORARY_SUFFIX;
use crate::{Error, Result};

/// Makes the name of a folder durable, and those of the others in its path. Leaves out what lies
/// above a folder that this process may not read, or whose file system has nothing to sync.
pub(super) fn sync_way_to(disk: &dyn Disk, path: &Path) -> Result<()> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem, Unsupported};
    let mut above = path.to_path_buf();
    for _ in path.components().filter(|part| *part != Component::RootDir) {
        // Not `parent`, because the path may be a link.
        above.push("..");
        match disk.sync_dir(&above).map_err(|error| (error.kind(), error)) {
            Ok(()) => {}
            Err((PermissionDenied | ReadOnlyFilesystem | InvalidInput | Unsupported, _)) => break,
            Err((_, error)) => return Err(Error::io(&above, "sync")(error)),
        }
    }
    Ok(())
}

/// Copies a file to a new one. The content is durable, the name is not.
pub(crate) fn copy_file(disk: &dyn Disk, from: &Path, to: &Path) -> Result<()> {
    /// Bytes per read and write.
    const CHUNK_BYTES: usize = 1 << 20;
    let source = disk.open(from, OpenMode::Read).map_err(Error::io(from, "open"))?;
    let target = disk.open(to, OpenMode::CreateNew).map_err(Error::io(to, "create"))?;
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut offset = 0;
    loop {
        let read = source.read_at(&mut chunk, offset).map_err(Error::io(from, "read"))?;
        if read == 0 {
            return target.sync().map_err(Error::io(to, "sync"));
        }
        target.write_at(&chunk[..read], offset).map_err(Error::io(to, "write"))?;
        offset += read as u64;
    }
}

/// Creates a hard link to a file that never changes, or copies it where links are not possible.
pub(crate) fn link_or_copy(disk: &dyn Disk, from: &Path, to: &Path) -> Result<()> {
    match disk.hard_link(from, to) {
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::CrossesDevices
                    | io::ErrorKind::Unsupported
                    | io::ErrorKind::PermissionDenied
                    | io::ErrorKind::TooManyLinks
            ) =>
        {
            copy_file(disk, from, to)
        }
        linked => linked.map_err(Error::io(to, "link")),
    }
}

/// A new file that is ready to replace another.
pub(crate) struct Replacement<'a> {
    disk: &'a dyn Disk,
    folder: &'a Path,
    temporary: PathBuf,
    path: PathBuf,
}

impl<'a> Replacement<'a> {
    /// Writes the new content to a temporary file next to `name`, and syncs it.
    ///
    /// # Errors
    /// [`Error::DiskFull`] and [`Error::Io`]; the old file is unchanged.
    pub(crate) fn write(
        disk: &'a dyn Disk,
        folder: &'a Path,
        name: &str,
        bytes: &[u8],
    ) -> Result<Replacement<'a>> {
        Replacement::write_as(disk, folder, name, |_| Ok(bytes.to_vec()))
    }

    /// As [`Replacement::write`], with a content that depends on the new file.
    pub(crate) fn write_as(
        disk: &'a dyn Disk,
        folder: &'a Path,
        name: &str,
        content: impl FnOnce(&dyn File) -> io::Result<Vec<u8>>,
    ) -> Result<Replacement<'a>> {
        let path = folder.join(name);
        let temporary = folder.join(format!("{name}{TEMPORARY_SUFFIX}"));
        // A crash may have left an unfinished one.
        if disk.exists(&temporary).map_err(Error::io(&temporary, "look for"))? {
            disk.remove(&temporary).map_err(Error::io(&temporary, "remove"))?;
        }
        let opened = disk.open(&temporary, OpenMode::CreateNew);
        let file = opened.map_err(Error::io(&temporary, "create"))?;
        let written = content(&*file).and_then(|bytes| file.write_at(&bytes, 0));
        let written = written.map_err(Error::io(&temporary, "write"));
        let synced = written.and_then(|()| file.sync().map_err(Error::io(&temporary, "sync")));
        if let Err(error) = synced {
            // Removed because on a full disk its space is needed.
            let _ = disk.remove(&temporary);
            return Err(error);
        }
        Ok(Replacement { disk, folder, temporary, path })
    }

    /// Replaces the old file by the new one.
    ///
    /// # Durability
    /// The new content is durable under its name once this returns.
    ///
    /// # Errors
    /// [`Error::Io`]; a crash may then leave either file.
    pub(crate) fn switch(self) -> Result<()> {
        let renamed = self.disk.rename(&self.temporary, &self.path);
        renamed.map_err(Error::io(&self.path, "rename"))?;
        self.disk.sync_dir(self.folder).map_err(Error::io(self.folder, "sync"))
    }
}
