//! The names of the files of a database.

use crate::history::HISTORY_NAME;
use crate::manifest::MANIFEST_NAME;
use crate::reserve::RESERVE_NAME;
use crate::retention::RETENTION_NAME;

pub(crate) const FORMAT_NAME: &str = "FORMAT";

/// The name of the file that marks the directory of a cluster node.
pub const NODE_NAME: &str = "NODE";

pub(super) const SEEN_NAME: &str = "SEEN";
pub(super) const LOCK_NAME: &str = "LOCK";
pub(crate) const WAL_FOLDER: &str = "wal";
pub(crate) const TABLES_FOLDER: &str = "tables";
pub(super) const TEMPORARY_SUFFIX: &str = ".tmp";
const TABLE_SUFFIX: &str = ".table";
const VALUES_SUFFIX: &str = ".values";

/// The meaning of a file name in a database directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileName {
    /// `FORMAT`.
    Format,
    /// `LOCK`.
    Lock,
    /// `MANIFEST`.
    Manifest,
    /// `wal`, a folder.
    WalFolder,
    /// `tables`, a folder.
    TablesFolder,
    /// `HISTORY`.
    History,
    /// `RESERVE`.
    Reserve,
    /// `NODE`.
    Node,
    /// `0000000012.table`, in the folder of tables.
    Table(u64),
    /// `0000000013.values`, in the folder of tables.
    Values(u64),
    /// An unfinished file.
    Temporary,
}

impl FileName {
    /// Parses a file name; `None` for RETENTION and SEEN, and if no database file has such a name.
    pub fn parse(name: &str) -> Option<FileName> {
        match name {
            FORMAT_NAME => Some(FileName::Format),
            LOCK_NAME => Some(FileName::Lock),
            MANIFEST_NAME => Some(FileName::Manifest),
            WAL_FOLDER => Some(FileName::WalFolder),
            TABLES_FOLDER => Some(FileName::TablesFolder),
            HISTORY_NAME => Some(FileName::History),
            RESERVE_NAME => Some(FileName::Reserve),
            NODE_NAME => Some(FileName::Node),
            _ => match name.strip_suffix(TEMPORARY_SUFFIX) {
                Some(target) if is_side_file(target) => Some(FileName::Temporary),
                Some(target) => FileName::parse(target).map(|_| FileName::Temporary),
                None => [FileKind::Table, FileKind::Values].into_iter().find_map(|kind| {
                    let number = name.strip_suffix(kind.suffix())?.parse().ok()?;
                    // "+7" and "7" also parse as numbers, but are not valid names.
                    (FileId { kind, number }.name() == name).then_some(match kind {
                        FileKind::Table => FileName::Table(number),
                        FileKind::Values => FileName::Values(number),
                    })
                }),
            },
        }
    }
}

/// Returns true for the files of a database that [`FileName`] has no variant for.
pub(super) fn is_side_file(name: &str) -> bool {
    [RETENTION_NAME, SEEN_NAME].contains(&name)
}

/// The kinds of files in the folder of tables, which share one numbering.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FileKind {
    /// Sorted entries.
    Table,
    /// Large values.
    Values,
}

impl FileKind {
    fn suffix(self) -> &'static str {
        match self {
            FileKind::Table => TABLE_SUFFIX,
            FileKind::Values => VALUES_SUFFIX,
        }
    }
}

/// One of the files in the folder of tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileId {
    /// Its kind.
    pub kind: FileKind,
    /// The number in its name.
    pub number: u64,
}

impl FileId {
    /// Returns the id of a table.
    pub fn table(number: u64) -> FileId {
        FileId { kind: FileKind::Table, number }
    }

    /// Returns the id of a value file.
    pub fn values(number: u64) -> FileId {
        FileId { kind: FileKind::Values, number }
    }

    /// Returns the name of the file.
    pub fn name(self) -> String {
        format!("{:010}{}", self.number, self.kind.suffix())
    }
}

/// Returns the file name of a table.
pub fn table_name(number: u64) -> String {
    FileId::table(number).name()
}

/// Returns the file name of a value file.
pub fn values_name(number: u64) -> String {
    FileId::values(number).name()
}
