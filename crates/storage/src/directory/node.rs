//! The file NODE as bytes, and the erasure of a node's data. What the file says is known above.
//!
//! # Invariants
//! * A node erases only the database that its NODE names, or the remains of one.
//! * The NODE that allows an erasure is written under the lock, into a directory that is as the
//!   node has found it. It may have waited for days since.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use env::{Disk, OpenMode};

use super::names::is_side_file;
use super::{
    DatabaseId, Directory, FORMAT_NAME, FileName, NODE_NAME, NODE_ONLY, Replacement, check_is_free,
    create_folder, has_format, hold, list, list_content, lock, not_a_database,
};
use crate::{Error, Result};

/// Removes the database `id` in a directory except for NODE, for a node that receives all its data
/// again.
///
/// # Errors
/// [`Error::Locked`] if it is open; [`Error::NotADatabase`] if it is another database;
/// [`Error::Io`], after which the call can be repeated.
pub fn erase_node(disk: &Arc<dyn Disk>, path: &Path, id: DatabaseId) -> Result<()> {
    let disk = hold(disk.clone(), path)?;
    let _lock = lock(&*disk, path, "a node that begins anew")?;
    if Directory::read_id(&*disk, path).is_ok_and(|found| found != id) {
        let what = "its file NODE is of another database than the other files: remove NODE to use \
                    those, or join with an empty directory";
        return Err(not_a_database(path, what));
    }
    let remove = |path: PathBuf| disk.remove(&path).map_err(Error::io(&path, "remove"));
    // FORMAT is removed first: without it the rest is not a database, so a crash leaves nothing
    // that can be opened.
    if has_format(&*disk, path)? {
        remove(path.join(FORMAT_NAME))?;
        disk.sync_dir(path).map_err(Error::io(path, "sync"))?;
    }
    for name in list(&*disk, path)? {
        match FileName::parse(&name) {
            None if is_side_file(&name) => remove(path.join(name))?,
            None | Some(FileName::Lock | FileName::Node) => {}
            Some(FileName::WalFolder | FileName::TablesFolder) => {
                let folder = path.join(name);
                list_content(&*disk, &folder)?
                    .iter()
                    .try_for_each(|file| remove(folder.join(file)))?;
            }
            Some(_) => remove(path.join(name))?,
        }
    }
    disk.sync_dir(path).map_err(Error::io(path, "sync"))
}

/// Writes NODE, replacing an old one, and creates the folder if there is none.
///
/// # Errors
/// [`Error::DiskFull`] and [`Error::Io`].
///
/// # Durability
/// It is durable once this returns; a crash before that leaves the old one or the new one.
pub fn write_node(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> Result<()> {
    create_folder(disk, path)?;
    Replacement::write(disk, path, NODE_NAME, bytes)?.switch()
}

/// Rejects a directory that is not free, unless it has the NODE that a joining node has found.
///
/// # Errors
/// [`Error::NotADatabase`] with what is there; [`Error::Io`].
pub fn check_node_is(disk: &dyn Disk, path: &Path, found: Option<&[u8]>) -> Result<()> {
    let there = read_node(disk, path)?;
    if there.is_some() && there.as_deref() == found {
        return Ok(());
    }
    if there.is_some() || has_format(disk, path)? {
        return Err(not_a_database(path, "another process has changed it while this one waited"));
    }
    if disk.exists(path).map_err(Error::io(path, "look for"))? {
        check_is_free(disk, path)?;
    }
    Ok(())
}

/// As [`write_node`], for a node that will erase the directory, in which it has `found` that NODE.
///
/// # Errors
/// As [`check_node_is`] and [`write_node`]; [`Error::Locked`].
pub fn replace_node(
    disk: &dyn Disk,
    path: &Path,
    found: Option<&[u8]>,
    bytes: &[u8],
) -> Result<()> {
    // Also before locking, which would leave a file in a directory that is not ours.
    check_node_is(disk, path, found)?;
    create_folder(disk, path)?;
    let _lock = lock(disk, path, "a node that joins")?;
    check_node_is(disk, path, found)?;
    write_node(disk, path, bytes)
}

/// Rejects the directory of a node without data, for a new database that is not the node's.
pub(crate) fn check_is_no_empty_node(disk: &dyn Disk, path: &Path) -> Result<()> {
    // What keeps the directory from being read is reported better by the next step.
    let has = |name| disk.exists(&path.join(name)).ok();
    match has(FORMAT_NAME) == Some(false) && has(NODE_NAME) == Some(true) {
        true => Err(not_a_database(path, NODE_ONLY)),
        false => Ok(()),
    }
}

/// Returns the content of NODE, if there is one.
///
/// # Errors
/// [`Error::Io`].
pub fn read_node(disk: &dyn Disk, path: &Path) -> Result<Option<Vec<u8>>> {
    let path = path.join(NODE_NAME);
    match disk.open(&path, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        opened => {
            let bytes = opened.and_then(|file| file.read_all());
            bytes.map(Some).map_err(Error::io(&path, "read"))
        }
    }
}

#[cfg(test)]
mod tests {
    use env::SimDisk;

    use super::*;
    use crate::directory::{CreateMode, begin};

    fn with_node() -> (Arc<dyn Disk>, &'static Path) {
        let (disk, path): (Arc<dyn Disk>, _) = (Arc::new(SimDisk::new()), Path::new("db"));
        replace_node(&*disk, path, None, b"first").unwrap();
        (disk, path)
    }

    #[test]
    fn a_node_erases_no_other_database() {
        let (disk, path) = with_node();
        Directory::open_or_create(disk.clone(), path, CreateMode::MustBeNew, "", [7; 16]).unwrap();
        let said = erase_node(&disk, path, DatabaseId([8; 16])).unwrap_err().to_string();
        assert!(said.contains("another database") && has_format(&*disk, path).unwrap(), "{said}");
        erase_node(&disk, path, DatabaseId([7; 16])).unwrap();
        assert!(!has_format(&*disk, path).unwrap());
    }

    #[test]
    fn only_the_file_that_was_found_is_replaced() {
        let (disk, path) = with_node();
        let replace = |found: Option<&[u8]>| replace_node(&*disk, path, found, b"next");
        assert!(replace(None).is_err() && replace(Some(b"other")).is_err());
        let running = lock(&*disk, path, "another process").unwrap();
        assert!(matches!(replace(Some(b"first")), Err(Error::Locked { .. })));
        drop(running);
        replace(Some(b"first")).unwrap();
        assert_eq!(read_node(&*disk, path).unwrap().unwrap(), b"next");
        // An operator may clear the directory of a damaged node that waits.
        disk.remove(&path.join(NODE_NAME)).unwrap();
        replace(Some(b"first")).unwrap();
    }

    /// The next start of the node erased it.
    #[test]
    fn no_checkpoint_is_made_in_the_directory_of_a_node() {
        let (disk, path) = with_node();
        assert!(begin(&disk, path, "").err().unwrap().to_string().contains(NODE_ONLY));
    }
}
