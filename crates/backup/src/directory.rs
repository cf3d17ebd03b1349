//! What a directory of backups needs beyond the library for object stores: names that are durable,
//! and a way to create a file where there are no hard links, as on exFAT and many shares.

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use env::{Disk, RealDisk};

/// Creates a directory if it is missing, durably and for its owner alone, like a database. Fails
/// if the names of backups in it could not be made durable.
pub(crate) fn prepare(path: &Path) -> io::Result<()> {
    let prepared = RealDisk.create_dir_all(path).and_then(|()| RealDisk.sync_dir(path));
    prepared.map_err(|error| match error.kind() {
        ErrorKind::InvalidInput | ErrorKind::Unsupported => io::Error::other(
            "this file system cannot make the names in a folder durable, so a loss of power could \
             lose a backup: name a directory on another one, or an object store",
        ),
        _ => error,
    })
}

/// Creates a folder that other users cannot enter, durably. Its group may, if the mask of the
/// process allows that: nodes that share a directory can run as different users.
pub(crate) fn create_folder(directory: &Path, name: &str) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o770).create(directory.join(name))?;
    RealDisk.sync_dir(directory)
}

/// Returns true for the errors that link(2) gives on a file system without hard links.
pub(crate) fn may_lack_links(error: &(dyn Error + 'static)) -> bool {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    let mut kinds = causes.filter_map(|it| it.downcast_ref().map(io::Error::kind));
    kinds.any(|kind| matches!(kind, ErrorKind::PermissionDenied | ErrorKind::Unsupported))
}

/// Writes a file under its final name; false if it is there. Unlike with a link, a crash can leave
/// it torn, so this is only for the first file of a new place.
pub(crate) fn create_in_place(folder: &Path, name: &str, contents: &[u8]) -> io::Result<bool> {
    let path = folder.join(name);
    let mut file = match File::create_new(&path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(false),
        created => created?,
    };
    let written = file.write_all(contents).and_then(|()| file.sync_all());
    written.inspect_err(|_| _ = fs::remove_file(&path))?;
    RealDisk.sync_dir(folder).map(|()| true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_of_two_creates_the_file() {
        let folder = std::env::temp_dir().join(format!("holm-in-place-{}", std::process::id()));
        prepare(&folder.join("a/b")).unwrap();
        let created = [b"1", b"2"].map(|it| create_in_place(&folder, "file", it).unwrap());
        let contents = fs::read(folder.join("file")).unwrap();
        fs::remove_dir_all(&folder).unwrap();
        assert_eq!((created, &contents[..]), ([true, false], &b"1"[..]));
    }

    #[test]
    fn a_full_disk_is_not_taken_for_one_without_links() {
        let lacks_links = |kind: ErrorKind| {
            let source = Box::new(io::Error::from(kind));
            may_lack_links(&object_store::Error::Generic { store: "", source })
        };
        assert!(lacks_links(ErrorKind::PermissionDenied) && !lacks_links(ErrorKind::StorageFull));
    }
}
