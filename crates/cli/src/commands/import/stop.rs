//! What an import says when a fault of its input ends it.

use std::path::Path;

use super::record::Fault;
use crate::exit::Failure;
use crate::form::shown;
use crate::table::count;

/// How far the import has come.
#[derive(Default)]
pub(super) struct Stop {
    /// The number of records that stay imported.
    pub(super) kept: u64,
    pub(super) can_continue: bool,
    /// Whether a valid record was read.
    pub(super) has_records: bool,
    /// Whether the format is an assumption.
    pub(super) is_assumed: bool,
}

pub(super) fn bad_line(path: &Path, line: u64, what: &str) -> String {
    format!("{}: line {line}: {what}", shown(path))
}

impl Stop {
    /// Returns the error, with a way to continue. Skipping such lines is only suggested after a
    /// valid record, since otherwise all lines probably have another format.
    pub(super) fn refusal(&self, path: &Path, line: u64, fault: &Fault) -> Failure {
        let what = bad_line(path, line, fault.what());
        let before = match self.kept {
            0 => "nothing was imported".to_string(),
            records => format!("{} before it imported", count(records, "record")),
        };
        let goes_on = if self.can_continue { " and go on with --continue" } else { "" };
        Failure::new(match fault {
            Fault::File(_) => format!("{what}; {before}"),
            Fault::Cut(_) => format!("{what}: {before}: copy it again{goes_on}"),
            Fault::Rest(_) => format!("{what}: {before}: mend the line{goes_on}"),
            Fault::Record(_) if self.has_records => format!(
                "{what}: {before}: mend the line{goes_on}, or pass over such lines with --skip-bad"
            ),
            Fault::Record(_) if self.is_assumed => {
                format!("{what}: {before}: say --format csv if this is CSV")
            }
            Fault::Record(_) => format!("{what}: {before}"),
        })
    }
}
