//! `holm checkpoint`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde_json::json;
use server::paths::{given, refuse_address};

use super::Context;
use crate::exit::{Failure, Result, say};
use crate::form::{json_of_path, shown};
use crate::store::Store;
use crate::table::{bytes, count};

/// Makes a second database with everything that is in this one, at one moment.
///
/// It takes hardly any time or space where the file system has hard links: the files of both are
/// the same until one of them has no more use for a file. Copy it to another disk to be safe from
/// the loss of this one. A program that has the database open calls `Db::checkpoint`.
#[derive(Debug, clap::Args)]
#[command(args = super::unused(&["keyspace"]))]
pub(crate) struct Args {
    /// Where: a directory that is empty or not there. For a server, the whole path on its machine;
    /// in a cluster, on that of the node that leads.
    directory: PathBuf,
}

pub(crate) fn run(context: &mut Context, args: Args) -> Result {
    context.warn_of_keyspace("a checkpoint has all keyspaces");
    refuse_address(&args.directory).map_err(Failure::usage)?;
    let db = context.target.open()?;
    let directory = match &db {
        // A path on the server's machine, where `~` is another directory.
        Store::Server(_) => args.directory,
        Store::Directory(_) => {
            let wrong = |what| Failure::usage(format!("{}: {what}", shown(&args.directory)));
            given(args.directory.as_os_str()).map_err(wrong)?
        }
    };
    let target = shown(&directory);
    if matches!(db, Store::Server(_)) && directory.is_relative() {
        return Err(Failure::usage(format!(
            "{target}: the server makes the copy, and has a working directory of its own: write \
             the whole path that it is to have on the server's machine"
        )));
    }
    // After a long copy, its moment is too old to ask.
    let before = db.half_restored(db.now()?);
    let (checkpoint, may_be_damaged) = db.checkpoint(&directory)?;
    if may_be_damaged {
        say(
            "the database has a damaged file, and so may this copy: run `holm verify` on it. In a \
             cluster, make another once a sound node leads",
        );
    }
    let in_part =
        BTreeSet::from_iter(before.into_iter().chain(db.half_restored(checkpoint.timestamp)));
    in_part.iter().for_each(|name| super::restore::warn_of_part(name, "checkpoint"));
    if context.output.is_json() {
        let rest = json!({
            "timestamp": checkpoint.timestamp.raw(),
            "timestamp_text": checkpoint.timestamp.to_string(),
            "tables": checkpoint.tables,
            "value_files": checkpoint.value_files,
            "table_bytes": checkpoint.bytes,
        });
        return context.output.json(&json_of_path("directory", &directory, rest));
    }
    context.output.line(&format!(
        "{target}: everything up to @{}, in {} of {}",
        checkpoint.timestamp,
        count(checkpoint.tables, "table"),
        bytes(checkpoint.bytes)
    ))
}
