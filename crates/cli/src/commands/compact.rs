//! `holm compact`.

use serde_json::json;

use super::Context;
use crate::exit::Result;

/// Frees the space of rows that were deleted or overwritten before the retention.
///
/// A database that stays open does this by itself. It is for a directory that is only opened by
/// single commands, whose scans step over all deleted rows until then. In a cluster it compacts the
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
