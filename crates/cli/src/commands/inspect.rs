//! `holm inspect`: the content of a database's files.
//!
//! It takes no lock and writes nothing, so it works on a database that is open elsewhere or too
//! damaged to open. Files that are being written meanwhile may look incomplete.

mod log;
mod manifest;
mod tables;
mod values;

use std::path::PathBuf;

use base::text;
use env::RealDisk;
use serde_json::{Map, Value};
use storage::directory::{DatabaseId, Directory};

use super::Context;
use crate::exit::{Failure, Result};
use crate::form::insert_bytes;
use crate::paths;

/// Shows what the files of a database hold, without opening it.
#[derive(Debug, clap::Args)]
#[command(args = super::unused(&["keyspace", "memory"]), args = super::directory_flag())]
pub(crate) struct Args {
    /// Which files.
    #[arg(value_enum)]
    what: What,

    /// One file instead of all that the database uses.
    #[arg(value_parser = paths::parser())]
    file: Option<PathBuf>,

    /// Shows each write of each transaction (wal); not for a node of a cluster.
    #[arg(long)]
    writes: bool,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum What {
    /// The write-ahead log: a line for each transaction that a crash now would replay.
    Wal,
    /// Tables, block by block: one file, or all that the database uses.
    Table,
    /// Value files, value by value: one file, or all that the database uses.
    Values,
    /// The manifest: which files make up the database.
    Manifest,
}

pub(crate) fn run(context: &mut Context, args: Args) -> Result {
    match args.what {
        What::Wal => log::run(context, args.file.as_deref(), args.writes),
        What::Table => tables::run(context, args.file.as_deref()),
        What::Values => values::run(context, args.file.as_deref()),
        What::Manifest => manifest::run(context, args.file.as_deref()),
    }
}

/// Returns the directory of the database, and its id.
///
/// # Errors
/// If there is no database. Without this error, its files would seem to be lost.
fn database(context: &Context) -> Result<(PathBuf, DatabaseId)> {
    let directory = context.target.directory()?;
    match Directory::read_id(&RealDisk, &directory) {
        Ok(id) => Ok((directory, id)),
        Err(storage::Error::NotADatabase { .. }) if !directory.exists() => {
            Err(context.target.missing())
        }
        Err(error) => Err(Failure::from(error)),
    }
}

/// Maximum length of a displayed key, in characters: enough to recognise it.
const KEY_CHARS_MAX: usize = 40;

/// Formats an engine key for people: the number of the keyspace, and the user's key.
fn key_text(key: &[u8]) -> String {
    match base::key::decode(key) {
        Some((keyspace, key)) => {
            format!("{}/{}", keyspace.number(), text::escape_short(key, KEY_CHARS_MAX))
        }
        None => text::escape_short(key, KEY_CHARS_MAX),
    }
}

/// Returns an engine key as JSON, without truncation.
fn key_json(key: &[u8]) -> Value {
    let mut object = Map::new();
    match base::key::decode(key) {
        Some((keyspace, key)) => {
            object.insert("keyspace".to_string(), keyspace.number().into());
            insert_bytes(&mut object, "key", key);
        }
        None => insert_bytes(&mut object, "engine_key", key),
    }
    Value::Object(object)
}
