//! `holm put`.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use base::quantity;
use holm::Timestamp;
use holm::limits::VALUE_BYTES_MAX;
use serde_json::json;
use transaction::check::{check_key_bytes, check_lifetime_key, check_value};

use super::Context;
use crate::exit::{Failure, Result};
use crate::form::{Text, shown};
use crate::output::Output;
use crate::paths;
use crate::store::Manner;

/// Writes a value; prints the commit timestamp once it is durable.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The key, in text form.
    key: Text,

    /// The value, in text form.
    #[arg(required_unless_present = "file", allow_negative_numbers = true)]
    value: Option<Text>,

    /// Takes the value's bytes from a file, or from standard input if it is `-`.
    #[arg(long, conflicts_with = "value", value_parser = paths::parser())]
    file: Option<PathBuf>,

    /// Has the database delete the key after a time, unless it is written again: 90s, 30m, 12h, 7d.
    #[arg(long, value_name = "TIME", value_parser = lifetime)]
    lifetime: Option<Duration>,
}

fn lifetime(text: &str) -> std::result::Result<Duration, String> {
    quantity::duration(text).ok_or_else(|| "write a number and a unit: 90s, 30m, 12h, 7d".into())
}

pub(crate) fn run(context: &mut Context, args: Args) -> Result {
    let value = match (args.value, args.file) {
        (Some(value), _) => value.0,
        (None, Some(path)) => read_value(&path)?,
        // The parser rules this out. An empty value would be harmless.
        (None, None) => Vec::new(),
    };
    // A put that is refused leaves no new keyspace behind.
    check_key_bytes(args.key.0.len())?;
    check_value(value.len())?;
    args.lifetime.map_or(Ok(()), |_| check_lifetime_key(&args.key.0))?;
    let db = context.target.open_or_create()?;
    let keyspace = context.target.keyspace_to_write(&db)?;
    let mut txn = db.begin(Manner::durable("put"));
    txn.put(&keyspace, &args.key.0, &value)?;
    if let Some(lifetime) = args.lifetime {
        txn.set_lifetime(&keyspace, &args.key.0, lifetime)?;
    }
    acknowledge(&mut context.output, txn.commit()?)
}

/// Reads a value from a file, but not to the end if it is too long.
fn read_value(path: &Path) -> Result<Vec<u8>> {
    let mut value = Vec::new();
    // One byte more than allowed shows that the value is too long.
    let most = VALUE_BYTES_MAX as u64 + 1;
    let read = if path == Path::new("-") {
        io::stdin().lock().take(most).read_to_end(&mut value)
    } else {
        let file = File::open(path).map_err(Failure::io(path, "open"))?;
        // The error for a file has its full size, although the file is not read to the end.
        if let Ok(found) = file.metadata()
            && found.is_file()
        {
            check_value(usize::try_from(found.len()).unwrap_or(usize::MAX))
                .map_err(|error| Failure::from(error).at(shown(path)))?;
        }
        file.take(most).read_to_end(&mut value)
    };
    read.map_err(Failure::io(path, "read"))?;
    if value.len() > VALUE_BYTES_MAX {
        return Err(Failure::new(format!(
            "{}: a value has {VALUE_BYTES_MAX} bytes at most, and there are more: split it over \
             several keys with a common prefix",
            shown(path)
        )));
    }
    Ok(value)
}

/// Reports that a commit is durable.
pub(crate) fn acknowledge(output: &mut Output, timestamp: Timestamp) -> Result {
    if output.is_json() {
        output.json(&json!({
            "timestamp": timestamp.raw(),
            "timestamp_text": timestamp.to_string(),
        }))
    } else {
        output.line(&format!("ok @{timestamp}"))
    }
}
