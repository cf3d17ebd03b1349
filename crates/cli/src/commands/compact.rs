//! `holm compact`.

use serde_json::json;

use super::Context;
use crate::exit::Result;

/// Frees the space of rows that were deleted or overwritten longer ago than the retention.
///
/// A database that stays open does this by itself. Run it on a directory that only single commands
/// open: otherwise its scans keep stepping over all deleted rows. In a cluster it compacts the
/// files of the node that leads.
#[derive(Debug, clap::Args)]
#[command(args = super::unused(&["keyspace"]))]
pub(crate) struct Args {}

pub(crate) fn run(context: &mut Context, _: Args) -> Result {
    context.target.open()?.compact()?;
    match context.output.is_json() {
        true => context.output.json(&json!({ "compacted": true })),
        false => context.output.line("compacted"),
    }
}
