//! Storage errors. Each names the file and says what to do about it.

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;

/// The result of a storage operation.
pub type Result<T> = std::result::Result<T, Error>;

/// A storage failure.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum Error {
    /// A system call failed.
    #[error("{}: cannot {action}: {source}", path.display())]
    Io {
        /// The file or folder.
        path: PathBuf,
        /// The attempted action: "open", "write", "sync".
        action: &'static str,
        /// The system's error.
        source: io::Error,
    },
    /// There is no space left for the log; nothing of the rejected write was kept.
    #[error("{}: the disk is full: free some space and try again; reads go on", path.display())]
    DiskFull {
        /// The file that could not grow.
        path: PathBuf,
    },
    /// The disk had no space left for a commit that was already ordered, as can happen where
    /// overwriting takes space. It is written once there is space. If the program ends before that,
    /// the next opening shows whether it took place.
    #[error(
        "{}: the disk is full, and it is not known yet whether the commit takes place: free some \
         space; it is written then, unless the program ends before",
        path.display()
    )]
    Unconfirmed {
        /// The file that could not be written.
        path: PathBuf,
    },
    /// Bytes that were once durable are wrong.
    #[error("{}: damaged at offset {offset}: {what}{}", path.display(), advice_beside(what))]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Where in the file, in bytes.
        offset: u64,
        /// The problem found there.
        what: String,
    },
    /// The directory is already open, usually in another process.
    #[error("{}: the database is open {}", path.display(), where_open(owner))]
    Locked {
        /// The lock file.
        path: PathBuf,
        /// The owner according to the lock file, or "this process".
        owner: String,
    },
    /// The directory holds no database.
    #[error("{}: this is not a Holm database: {what}", path.display())]
    NotADatabase {
        /// The directory.
        path: PathBuf,
        /// What is missing or foreign.
        what: String,
    },
    /// A newer program wrote the directory.
    #[error(
        "{}: format {found} is newer than this program knows (up to {known}): use a newer program",
        path.display()
    )]
    NewerFormat {
        /// The FORMAT file.
        path: PathBuf,
        /// The version found.
        found: u32,
        /// The newest version this program reads.
        known: u32,
    },
    /// The database was opened for reading only. Nothing was written.
    #[error("{}: the database was opened for reading only: open it for writing", path.display())]
    ReadOnly {
        /// The directory.
        path: PathBuf,
    },
    /// An earlier write or sync of the log failed: the database accepts no more writes.
    #[error(
        "the log failed earlier ({cause}): no more writes are taken, reads go on; \
         check the disk, then close the database and open it again"
    )]
    LogFailed {
        /// The first failure.
        cause: String,
    },
}

/// The owner of a lock that this process holds itself.
pub const THIS_PROCESS: &str = "this process";

fn where_open(owner: &str) -> String {
    match owner {
        THIS_PROCESS => {
            "in this process already: use a clone of its handle; it is closed when all \
                         handles, transactions, snapshots and watches are dropped"
                .to_string()
        }
        owner => format!("in another process ({owner}): close that one first"),
    }
}

/// What to do about damage in a database that has no other copies.
const RESTORE_OR_REPAIR: &str = "; restore a copy, or see what `holm repair` could save";

/// The same for the clients of a node. It is a part of `what`, so that it gets to them.
const ASK_THE_CLUSTER: &str =
    "; this is a file of one node: try again, and see what `holm cluster` advises";

fn advice_beside(what: &str) -> &'static str {
    if what.ends_with(ASK_THE_CLUSTER) { "" } else { RESTORE_OR_REPAIR }
}

/// Returns the text of an error of damage without its advice.
pub fn without_advice(damage: &str) -> &str {
    let cut = |text, advice| str::split_once(text, advice).map_or(text, |(what, _)| what);
    [RESTORE_OR_REPAIR, ASK_THE_CLUSTER].into_iter().fold(damage, cut)
}

/// Every message caused by a full disk contains this, the wording of [`Error::DiskFull`].
const DISK_IS_FULL: &str = "the disk is full";

/// Returns true if a message names a full disk as its cause. Some errors, and those of servers,
/// hold their cause as text only.
pub fn blames_full_disk(message: &str) -> bool {
    message.contains(DISK_IS_FULL)
}

impl Error {
    /// Returns true if a full disk is the cause, directly or of an earlier failure that led to this
    /// one.
    pub fn is_disk_full(&self) -> bool {
        match self {
            Error::DiskFull { .. } | Error::Unconfirmed { .. } => true,
            Error::Io { source, .. } => is_full(source),
            other => blames_full_disk(&other.to_string()),
        }
    }

    /// Returns this error with the advice for a node of a cluster, if it is one of damage.
    pub fn as_damage_of_a_node(&self) -> Option<Error> {
        let Error::Damaged { path, offset, what } = self else { return None };
        let what = format!("{}{ASK_THE_CLUSTER}", without_advice(what));
        Some(Error::Damaged { path: path.clone(), offset: *offset, what })
    }

    /// Wraps an I/O error with its file and the attempted action.
    pub fn io(path: &Path, action: &'static str) -> impl FnOnce(io::Error) -> Error {
        let path = path.to_path_buf();
        move |source| match is_full(&source) {
            true => Error::DiskFull { path },
            false => Error::Io { path, action, source },
        }
    }

    /// Reports damage in a file.
    pub fn damaged(path: &Path, offset: u64, what: impl Into<String>) -> Error {
        Error::Damaged { path: path.to_path_buf(), offset, what: what.into() }
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_has_the_advice_for_a_database_or_that_for_a_node() {
        let alone = Error::Damaged { path: "t".into(), offset: 7, what: "a checksum".into() };
        // An error may pass through two calls of a node.
        let of_a_node = alone.as_damage_of_a_node().unwrap().as_damage_of_a_node().unwrap();
        let found = "t: damaged at offset 7: a checksum";
        for (error, advice) in [(alone, RESTORE_OR_REPAIR), (of_a_node, ASK_THE_CLUSTER)] {
            assert_eq!(error.to_string(), format!("{found}{advice}"));
            assert_eq!(without_advice(&error.to_string()), found);
        }
    }

    #[test]
    fn a_full_disk_is_known_as_the_cause_of_what_follows() {
        let full = Error::io(Path::new("wal"), "write")(io::ErrorKind::QuotaExceeded.into());
        let later = Error::LogFailed { cause: full.to_string() };
        assert!(full.is_disk_full() && later.is_disk_full(), "{later}");
        let other = Error::io(Path::new("wal"), "write")(io::ErrorKind::NotFound.into());
        let later = Error::LogFailed { cause: other.to_string() };
        assert!(!other.is_disk_full() && !later.is_disk_full(), "{later}");
    }
}
