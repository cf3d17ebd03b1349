//! The last step of a repair that was interrupted after it had switched the manifest.
//!
//! The manifest then names a start of the log that no segment has, just as if the newest segment
//! were lost. The repair's copies tell the two apart: the log is still as the repair has found it,
//! and the manifest is not. A repair that has ended leaves the empty file `ENDED` among its copies,
//! since their log may be put back by hand. Those of 0.1.0 left none.

use std::path::Path;

use env::{Disk, OpenMode};

use super::copies::FOLDER_PREFIX;
use super::log::begin_anew;
use crate::directory::{DatabaseId, WAL_FOLDER};
use crate::manifest::MANIFEST_NAME;
use crate::wal::{self, Lsn};
use crate::{Error, Result};

const ENDED_NAME: &str = "ENDED";

/// Notes among the copies of a repair that it has ended. The database is whole without that.
pub(super) fn mark_ended(disk: &dyn Disk, copies: &Path) {
    let _ = disk.open(&copies.join(ENDED_NAME), OpenMode::CreateNew);
    let _ = disk.sync_dir(copies);
}

/// Begins the log at the manifest's `start` if a repair has left that undone. The directory has to
/// be locked.
///
/// # Errors
/// The system's errors, after which the call can be repeated.
pub(crate) fn finish(disk: &dyn Disk, path: &Path, id: DatabaseId, start: Lsn) -> Result<()> {
    let (names, log) = (disk.list(path).map_err(Error::io(path, "list"))?, path.join(WAL_FOLDER));
    let is_of_repair = |name: &&String| {
        name.strip_prefix(FOLDER_PREFIX).is_some_and(|it| it.parse::<u64>().is_ok())
    };
    for copies in names.iter().filter(is_of_repair).map(|name| path.join(name)) {
        if has_switched(disk, path, &copies) && wal::reach(disk, &log, id.0)? < start {
            let last = wal::list_segment_files(disk, &log)?.pop();
            begin_anew(disk, &log, id, last.map_or(1, |(number, _)| number + 1), start)?;
            mark_ended(disk, &copies);
        }
    }
    Ok(())
}

/// Returns true if a directory has the segments of a repair's copies, and another manifest. Copies
/// that cannot be read show nothing: they are the user's, and may belong to root.
fn has_switched(disk: &dyn Disk, path: &Path, copies: &Path) -> bool {
    let read = |file: &Path| disk.open(file, OpenMode::Read)?.read_all();
    let Ok(false) = disk.exists(&copies.join(ENDED_NAME)) else { return false };
    let Ok(segments) = wal::list_segment_files(disk, &copies.join(WAL_FOLDER)) else {
        return false;
    };
    let is_unchanged = |(number, _): &(u64, u64)| {
        let file = Path::new(WAL_FOLDER).join(wal::segment_name(*number));
        read(&path.join(&file)).is_ok_and(|now| read(&copies.join(&file)).is_ok_and(|it| it == now))
    };
    // The files of the directory itself were copied before its log.
    let is_replaced = || match read(&copies.join(MANIFEST_NAME)) {
        Ok(old) => read(&path.join(MANIFEST_NAME)).is_ok_and(|now| now != old),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    };
    !segments.is_empty() && segments.iter().all(is_unchanged) && is_replaced()
}
