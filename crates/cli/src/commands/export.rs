//! `holm export`.

use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use holm::Timestamp;
use serde_json::json;

use super::Context;
use super::cluster::shards::gaps;
use super::keyspaces::explain_empty;
use super::scan::{range_of, warn_of_prefix};
use crate::exit::{Failure, Result, say};
use crate::file_format::{CSV_COLUMNS, FileFormat, is_standard};
use crate::file_output::{self, Readers};
use crate::form::{Text, json_row, to_base64};
use crate::paths;
use crate::progress;
use crate::store::{Row, Span};
use crate::table::count;
use crate::when::{self, When};

/// Writes the rows of a keyspace to a file, all as of one moment, which it tells on standard error.
///
/// JSON Lines: {"key":"…","value":"…"}, with key_b64 and value_b64 for bytes that are not UTF-8.
/// CSV: the columns key, value, key_b64, value_b64. `holm import` takes both as they are. Lifetimes
/// of keys are not in them.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The file; `-` is standard output. It appears under its name when it is whole, and a new one
    /// is for its owner alone unless all can read the database.
    #[arg(default_value = "-", value_parser = paths::parser())]
    file: PathBuf,

    /// Its format; otherwise its name tells.
    #[arg(long, value_enum)]
    format: Option<FileFormat>,

    /// Only keys that begin so.
    #[arg(long, conflicts_with_all = ["start", "end"])]
    prefix: Option<Text>,

    /// The first key.
    #[arg(long, value_name = "KEY")]
    start: Option<Text>,

    /// The key to end before.
    #[arg(long, value_name = "KEY")]
    end: Option<Text>,

    /// Reads the past: a date such as 2026-12-18T09:30:00Z, an age such as -30s, -5m, or a commit
    /// timestamp (in JSON `timestamp_text`).
    #[arg(long, value_name = "WHEN", allow_hyphen_values = true)]
    at: Option<When>,

    /// Leaves out the shards of a cluster that have lost all their copies, once their nodes
    /// are out of the cluster.
    #[arg(long)]
    skip_lost: bool,
}

pub(crate) fn run(context: &mut Context, args: Args) -> Result {
    let format = FileFormat::choose(args.format, &args.file)?;
    if context.output.is_json() {
        crate::exit::hold_notices();
    }
    if args.file.extension().is_some_and(|it| it.eq_ignore_ascii_case("gz")) {
        say("this file is not packed, whatever its name: `holm export - | gzip` packs one");
    }
    let db = context.target.open_to_read()?;
    let snapshot = when::snapshot(&db, args.at)?;
    warn_of_prefix(&context.target.keyspace, args.prefix.as_ref());
    let range = range_of(args.prefix.as_ref(), args.start.as_ref(), args.end.as_ref());
    let span = Span { skips_lost: args.skip_lost, ..Span::of_range(range) };
    let keyspace = context.target.keyspace_to_read(&db)?;
    let rows = keyspace.iter().flat_map(|keyspace| snapshot.rows(keyspace, &span));
    if args.skip_lost {
        match db.shards() {
            Ok(shards) => {
                gaps(&shards)
                    .for_each(|gap| say(&format!("lost, and in no export: the keys {gap}")));
            }
            Err(why) => say(&format!("it is unknown which keys are lost: {why}")),
        }
    } else if db.half_restored(snapshot.timestamp()).contains(&context.target.keyspace) {
        super::restore::warn_of_part(&context.target.keyspace, "export");
    }
    let readers = if context.target.is_public() { Readers::All } else { Readers::Owner };
    let rows = write_file(&args.file, readers, format, rows)?;
    let is_json = context.output.is_json();
    if !is_json {
        tell(context, rows, snapshot.timestamp());
    }
    // Finding the reason would read the lost shards.
    let needs_reason = rows == 0 && !args.skip_lost;
    if needs_reason && !when::explain_nothing(&db, &snapshot, args.at, keyspace.as_ref(), None)? {
        explain_empty(context, &db, &snapshot);
    }
    // The object has the notices.
    if is_json {
        tell(context, rows, snapshot.timestamp());
    }
    Ok(())
}

fn tell(context: &Context, rows: u64, timestamp: Timestamp) {
    if context.output.is_json() {
        // Standard output may be the exported file.
        let mut told = json!({
            "rows": rows,
            "timestamp": timestamp.raw(),
            "timestamp_text": timestamp.to_string(),
        });
        let notices = crate::exit::take_notices();
        if !notices.is_empty() {
            told["notices"] = notices.into();
        }
        let _ = writeln!(io::stderr(), "{told}");
    } else {
        let keyspace = &context.target.keyspace;
        say(&format!("exported {} of {keyspace} as of @{timestamp}", count(rows, "row")));
    }
}

/// Writes all rows to a file, which gets its name once it is complete; returns their number.
fn write_file(
    path: &Path,
    readers: Readers,
    format: FileFormat,
    rows: impl Iterator<Item = holm::Result<Row>>,
) -> Result<u64> {
    // Opening /dev/stdout would create another open file, which writes from the start.
    if is_standard(path) || path == Path::new("/dev/stdout") {
        return write_rows(io::stdout().lock(), format, rows, |error| match error.kind() {
            io::ErrorKind::BrokenPipe => Failure::OutputClosed,
            _ => Failure::of_io("standard output", "write", &error),
        });
    }
    file_output::write(path, readers, |file| {
        write_rows(file, format, rows, |error| Failure::io(path, "write")(error))
    })
}

fn write_rows(
    out: impl Write,
    format: FileFormat,
    rows: impl Iterator<Item = holm::Result<Row>>,
    failure: impl Fn(io::Error) -> Failure,
) -> Result<u64> {
    let mut out = BufWriter::with_capacity(64 << 10, out);
    let bar = progress::rows(None);
    let mut count = 0;
    match format {
        FileFormat::Jsonl => {
            for row in rows {
                let row = row?;
                writeln!(out, "{}", json_row(row.key(), Some(row.value()))).map_err(&failure)?;
                count += 1;
                bar.set_position(count);
            }
        }
        FileFormat::Csv => {
            // `into` would lose the kind of the I/O error.
            let failure = |error: csv::Error| match error.into_kind() {
                csv::ErrorKind::Io(error) => failure(error),
                other => failure(io::Error::other(format!("{other:?}"))),
            };
            let mut csv = csv::Writer::from_writer(&mut out);
            csv.write_record(CSV_COLUMNS).map_err(failure)?;
            for row in rows {
                let row = row?;
                let [(key, key_b64), (value, value_b64)] = [row.key(), row.value()].map(columns);
                csv.write_record([&key, &value, &key_b64, &value_b64]).map_err(failure)?;
                count += 1;
                bar.set_position(count);
            }
            csv.flush().map_err(|error| failure(error.into()))?;
        }
    }
    bar.finish_and_clear();
    out.flush().map_err(failure)?;
    Ok(count)
}

/// Returns bytes as text, or in base64 if they are not UTF-8.
fn columns(bytes: &[u8]) -> (String, String) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (text.to_string(), String::new()),
        Err(_) => (String::new(), to_base64(bytes)),
    }
}
