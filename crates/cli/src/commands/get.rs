//! `holm get`.

use base::text;
use serde_json::{Map, Value};

use super::Context;
use super::keyspaces::explain_empty;
use crate::exit::{Failure, Result};
use crate::form::{Text, insert_bytes};
use crate::when::{self, When};

/// Prints the value of a key; prints nothing and exits with 1 if there is no such key.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The key, in text form.
    key: Text,

    /// Reads the past: a date such as 2026-12-18T09:30:00Z, an age such as -30s, -5m, or a commit
    /// timestamp (in JSON `timestamp_text`).
    #[arg(long, value_name = "WHEN", allow_hyphen_values = true)]
    at: Option<When>,

    /// Prints the value's bytes as they are, and nothing after them.
    #[arg(long)]
    raw: bool,
}

pub(crate) fn run(context: &mut Context, args: Args) -> Result {
    let db = context.target.open_to_read()?;
    let snapshot = when::snapshot(&db, args.at)?;
    let (keyspace, key) = (context.target.keyspace_to_read(&db)?, &args.key.0);
    let found = match &keyspace {
        Some(keyspace) => snapshot.get_versioned(keyspace, key)?,
        None => None,
    };
    let Some((timestamp, value)) = found else {
        if !when::explain_nothing(&db, &snapshot, args.at, keyspace.as_ref(), Some(key))? {
            explain_empty(context, &db, &snapshot);
        }
        return Err(Failure::Silent);
    };
    let output = &mut context.output;
    if args.raw {
        output.bytes(&value)
    } else if output.is_json() {
        let mut object = Map::new();
        insert_bytes(&mut object, "key", &args.key.0);
        insert_bytes(&mut object, "value", &value);
        object.insert("timestamp".to_string(), timestamp.raw().into());
        object.insert("timestamp_text".to_string(), timestamp.to_string().into());
        output.json(&Value::Object(object))
    } else {
        output.line(&text::escape(&value))
    }
}
