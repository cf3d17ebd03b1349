//! `holm delete`.

use base::Timestamp;
use holm::KeyRange;
use serde_json::json;

use super::{Context, put};
use crate::exit::Result;
use crate::form::Text;
use crate::progress;
use crate::store::{Keyspace, Manner, Span, Store};
use crate::table::count;

/// Limits of one transaction that deletes keys of a range.
const BATCH_KEYS: usize = 10_000;
const BATCH_BYTES: usize = 4 << 20;

/// Deletes a key, whether or not it is there; prints the commit timestamp once that is durable.
///
/// With --prefix or --all it deletes any number of keys, in many transactions: if it is
/// interrupted, some are left, and keys that are written meanwhile may stay.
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
        let deleted = keyspace.map(|keyspace| delete(&db, &keyspace, &[key.0])).transpose()?;
        return put::acknowledge(&mut context.output, deleted.map_or_else(|| db.now(), Ok)?);
    }
    let range = args.prefix.map_or(KeyRange::all(), |prefix| KeyRange::prefix(&prefix.0));
    let keys = keyspace.map_or(Ok(0), |keyspace| delete_range(&db, &keyspace, range))?;
    let name = &context.target.keyspace;
    match context.output.is_json() {
        true => context.output.json(&json!({ "deleted": keys, "keyspace": name })),
        false => context.output.line(&format!("deleted {} from {name}", count(keys, "key"))),
    }
}

fn delete(db: &Store, keyspace: &Keyspace, keys: &[Vec<u8>]) -> Result<Timestamp> {
    let mut txn = db.begin(Manner::of("delete"));
    keys.iter().try_for_each(|key| txn.delete(keyspace, key))?;
    Ok(txn.commit()?)
}

/// Deletes the keys of a range; returns their number.
fn delete_range(db: &Store, keyspace: &Keyspace, mut range: KeyRange) -> Result<u64> {
    let (bar, mut deleted) = (progress::rows(None), 0);
    loop {
        let keys = first_keys(db, keyspace, range.clone())?;
        let Some(last) = keys.last() else { break };
        // From the last key on, which is gone then: one more byte might be too long for a key.
        range.start = last.clone().into();
        delete(db, keyspace, &keys)?;
        deleted += keys.len() as u64;
        bar.set_position(deleted);
        if keys.len() < BATCH_KEYS && keys.iter().map(Vec::len).sum::<usize>() < BATCH_BYTES {
            break;
        }
    }
    bar.finish_and_clear();
    Ok(deleted)
}

/// Returns the first keys of a range, as many as one transaction is to delete.
fn first_keys(db: &Store, keyspace: &Keyspace, range: KeyRange) -> Result<Vec<Vec<u8>>> {
    let span = Span { limit: Some(BATCH_KEYS), ..Span::of_range(range) };
    let (now, mut keys, mut bytes) = (db.snapshot()?, Vec::new(), 0);
    for row in now.rows(keyspace, &span) {
        let key = row?.key().to_vec();
        bytes += key.len();
        keys.push(key);
        if bytes >= BATCH_BYTES {
            break;
        }
    }
    Ok(keys)
}
