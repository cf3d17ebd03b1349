//! The directory of a demo or a test, which is removed afterwards, and so has to be a new one.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::exit::{Failure, Result};
use crate::form::shown;

/// Creates the directory that was asked for, or else one here that is named after the command.
///
/// # Errors
/// If it exists, by whichever path; those of the disk.
pub(crate) fn create(asked: Option<&Path>, command: &str) -> Result<PathBuf> {
    let here = || PathBuf::from(format!("holm-{command}-{}", std::process::id()));
    let path = asked.map_or_else(here, Path::to_path_buf);
    let parent = path.parent().map_or(Ok(()), std::fs::create_dir_all);
    match parent.and_then(|()| std::fs::create_dir(&path)) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Err(Failure::new(format!(
            "{}: it exists already: name another directory with --dir",
            shown(&path)
        ))),
        created => created.map_err(Failure::io(&path, "create")).map(|()| path.clone()),
    }
}
