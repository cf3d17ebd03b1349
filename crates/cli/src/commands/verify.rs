//! `holm verify`.

use serde_json::json;

use super::Context;
use crate::exit::{Result, say};
use crate::table::{self, count};

/// Reads everything on disk and checks it; exits with 4 and names file and offset if something is
/// damaged.
///
/// In a cluster it checks the files of the one node that --db names.
#[derive(Debug, clap::Args)]
#[command(args = super::unused(&["keyspace"]))]
pub(crate) struct Args {}

pub(crate) fn run(context: &mut Context, _: Args) -> Result {
    let verified = match context.target.admin()? {
        Some(admin) => admin.wait(admin.verify())?,
        // Opening the database reads most files already, and reports damage with the same message.
        None => context.target.open_to_read()?.verify()?,
    };
    let output = &mut context.output;
    if output.is_json() {
        return output.json(&json!({
            "sound": true,
            "tables": verified.tables,
            "versions": verified.versions,
            "table_bytes": verified.table_bytes,
            "value_files": verified.value_files,
            "value_file_bytes": verified.value_file_bytes,
            "log_records": verified.log_records,
            "log_segments": verified.log_segments,
        }));
    }
    if verified.value_files > 0 {
        // A notice, because scripts read the line below.
        let (files, bytes) = (verified.value_files, table::bytes(verified.value_file_bytes));
        say(&format!("{} of {bytes} checked, too", count(files, "value file")));
    }
    output.line(&format!(
        "sound: {} with {} in {}, {} in {}",
        count(verified.tables, "table"),
        count(verified.versions, "version"),
        table::bytes(verified.table_bytes),
        count(verified.log_records, "log record"),
        count(verified.log_segments, "segment"),
    ))
}
