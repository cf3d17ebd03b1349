//! `holm delete`.

use holm::{Durability, KeyRange};
use serde_json::json;

use super::scan::warn_of_prefix;
use super::{Context, put};
use crate::exit::Result;
use crate::form::Text;
use crate::progress;
use crate::store::{Batch, Keyspace, Manner, Span, Store};
use crate::table::count;

/// Deletes a key, whether or not it is there; prints the commit timestamp once that is durable.
///
/// With --prefix or --all it deletes any number of keys, in many transactions: if it is
/// interrupted, some are left, and keys that are written meanwhile may stay. Those that were there
/// at its start are deleted even if they have got a new value since. A restore into the keyspace
/// is stopped.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The key, in text form.
    #[arg(required_unless_present_any = ["prefix", "all"])]
    key: Option<Text>,

    /// All keys that begin so.
    #[arg(long, conflicts_with_all = ["key", "all"], value_parser = prefix)]
    prefix: Option<Text>,

    /// All keys of the keyspace.
    #[arg(long, conflicts_with = "key")]
    all: bool,
}

/// An empty prefix is more likely a variable that was not set.
fn prefix(text: &str) -> std::result::Result<Text, String> {
    match text.is_empty() {
        true => Err("it is empty: --all deletes all keys".to_string()),
        false => text.parse::<Text>().map_err(|error| error.to_string()),
    }
}

pub(crate) fn run(context: &mut Context, args: Args) -> Result {
    let db = context.target.open()?;
    // In a keyspace that does not exist, there is nothing to delete.
    let keyspace = context.target.keyspace_to_read(&db)?;
    if let Some(key) = args.key {
        let Some(keyspace) = keyspace else {
            return put::acknowledge(&mut context.output, db.now()?);
        };
        let mut txn = db.begin(Manner::durable("delete"));
        txn.delete(&keyspace, &key.0)?;
        return put::acknowledge(&mut context.output, txn.commit()?);
    }
    warn_of_prefix(&context.target.keyspace, args.prefix.as_ref());
    let range = args.prefix.map_or(KeyRange::all(), |prefix| KeyRange::prefix(&prefix.0));
    let name = &context.target.keyspace;
    db.check_replaceable(name)?;
    db.stop_restore(name)?;
    let keys = keyspace.map_or(Ok(0), |keyspace| delete_range(&db, &keyspace, range))?;
    match context.output.is_json() {
        true => context.output.json(&json!({ "deleted": keys, "keyspace": name })),
        false => context.output.line(&format!("deleted {} from {name}", count(keys, "key"))),
    }
}

/// Deletes the keys that a range has now; returns their number.
fn delete_range(db: &Store, keyspace: &Keyspace, range: KeyRange) -> Result<u64> {
    let span = Span { needs_values: false, ..Span::of_range(range) };
    let (now, bar) = (db.snapshot()?, progress::rows(None));
    let mut rows = now.rows(keyspace, &span).peekable();
    let (mut batch, mut keys, mut deleted) = (Batch::new(db, keyspace.clone(), "delete"), 0, 0);
    let mut delete_all = || {
        while let Some(row) = rows.next() {
            batch.delete(row?.key().to_vec());
            keys += 1;
            if batch.is_full() || rows.peek().is_none() {
                batch.commit(Durability::Sync, |_| Ok(()))?;
                deleted = keys;
                bar.set_position(deleted);
            }
        }
        Result::Ok(())
    };
    let ended = delete_all();
    bar.finish_and_clear();
    match ended {
        Ok(()) => Ok(deleted),
        Err(failure) if deleted == 0 => Err(failure),
        Err(failure) => Err(failure.at(format!("after {}", count(deleted, "deleted key")))),
    }
}
