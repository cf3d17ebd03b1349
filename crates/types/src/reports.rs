//! What a database tells of itself: changes, holds, checkpoints and checks.

use std::sync::Arc;

use base::Timestamp;
use bytes::Bytes;

/// Where a watch begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WatchFrom {
    /// With the next commit.
    Now,
    /// With the first commit after a timestamp that can still be read, such as the position of an
    /// earlier watch.
    After(Timestamp),
}

/// The changes of one transaction to the watched range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeSet {
    /// The commit's timestamp.
    pub ts: Timestamp,
    /// The changes in key order.
    pub changes: Vec<Change>,
}

/// One changed key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The key.
    pub key: Bytes,
    /// The new value; `None` if the key was deleted.
    pub value: Option<Bytes>,
}

/// A row that differs between two moments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangedRow {
    /// The key.
    pub key: Bytes,
    /// The value at the later moment; `None` if the key was deleted.
    pub value: Option<Bytes>,
    /// The timestamp of the commit that wrote or deleted it.
    pub timestamp: Timestamp,
}

/// A named hold: it keeps all versions from a timestamp on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hold {
    /// The hold's name.
    pub name: Arc<str>,
    /// The oldest timestamp that it keeps.
    pub from: Timestamp,
    /// When it expires, in milliseconds since 1970, if it does.
    pub until_ms: Option<u64>,
    /// Whether everything from `from` on can be read. False once the hold has expired, or if the
    /// database had to be repaired.
    pub is_kept: bool,
}

/// The content of a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Checkpoint {
    /// The last commit; all commits up to it are included. To follow the original, go on from
    /// here: the newest timestamp of the copy may be later, without the commits in between.
    pub timestamp: Timestamp,
    /// Tables.
    pub tables: u64,
    /// Value files.
    pub value_files: u64,
    /// Bytes of both; shared with the database if the file system has hard links.
    pub bytes: u64,
}

/// The amount of data that a check of all files has read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Verified {
    /// Number of tables.
    pub tables: u64,
    /// Number of versions in the tables.
    pub versions: u64,
    /// Bytes of them.
    pub table_bytes: u64,
    /// Number of value files.
    pub value_files: u64,
    /// Bytes of them.
    pub value_file_bytes: u64,
    /// Records of the log.
    pub log_records: u64,
    /// Segments of the log.
    pub log_segments: u64,
}
