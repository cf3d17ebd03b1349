//! `holm inspect wal`.

use std::path::Path;

use base::text;
use env::RealDisk;
use serde_json::json;
use storage::directory::Directory;
use storage::manifest::Manifest;
use storage::wal::{self, Lsn, Record, RecordKind, SegmentSummary};
use storage::{Value, batch};

use super::{database, key_json, key_text};
use crate::commands::Context;
use crate::exit::{Failure, Result};
use crate::form::shown;
use crate::table::{bytes, count};

pub(super) fn run(context: &mut Context, file: Option<&Path>, with_writes: bool) -> Result {
    // A segment of a copy has the same name as one of the database.
    let of_file = file.and_then(|file| {
        let file = std::path::absolute(file).ok()?;
        let directory = file.parent().filter(|folder| folder.ends_with("wal"))?.parent()?;
        let directory = directory.to_path_buf();
        Directory::read_id(&RealDisk, &directory).ok().map(|id| (directory, id))
    });
    let (directory, id) = of_file.map_or_else(|| database(context), Ok)?;
    let folder = directory.join("wal");
    let (state, _) = Manifest::read(&RealDisk, &directory)?;
    let start = Lsn(state.log_start);
    let read = |visit: &mut dyn FnMut(Record<'_>)| {
        wal::read_log(&RealDisk, &folder, id.0, start, |record| {
            visit(record);
            Ok(())
        })
    };
    let part = match file {
        Some(file) => {
            Some(part_of(file, &wal::readable_segments(&RealDisk, &folder, id.0, start)?)?)
        }
        None => None,
    };
    // Lines are printed as they are read, so that everything before a damaged record is shown.
    let mut printed = Ok(());
    let recovered = read(&mut |record| {
        let is_wanted = part.as_ref().is_none_or(|part| part.contains(&record.lsn.0));
        if is_wanted && printed.is_ok() {
            printed = print(context, &record, with_writes);
        }
    });
    let printed = printed.and_then(|()| context.output.flush());
    // Damage counts also if the reader has left.
    let recovered = recovered?;
    printed?;
    if context.output.is_json() || part.is_some() {
        return Ok(());
    }
    for segment in &recovered.segments {
        context.output.line(&format!(
            "segment {}: positions {} to {}, file of {}",
            segment.number,
            segment.base,
            segment.end,
            bytes(segment.file_bytes)
        ))?;
    }
    context.output.line(&format!(
        "{} from position {start} to {}, {}, {}",
        count(recovered.records, "record"),
        recovered.end.next,
        if recovered.closed { "closed cleanly" } else { "not closed" },
        count(recovered.torn_bytes, "torn byte")
    ))
}

/// Returns the range of log positions in a segment's file.
fn part_of(file: &Path, segments: &[SegmentSummary]) -> Result<std::ops::Range<u64>> {
    // A name alone stands for the segment of the database, unless such a file is here.
    let found = file.canonicalize().ok();
    let is_it = |segment: &&SegmentSummary| match found {
        Some(_) => segment.path.canonicalize().ok() == found,
        None => segment.path.file_name() == Some(file.as_os_str()),
    };
    match segments.iter().find(is_it) {
        Some(segment) => Ok(segment.base.0..segment.end.0),
        None => Err(Failure::new(format!(
            "{}: this is no segment in use of the database's log: `holm inspect wal` lists them",
            shown(file)
        ))),
    }
}

fn print(context: &mut Context, record: &Record<'_>, with_writes: bool) -> Result {
    let mut writes = Vec::new();
    if record.kind == RecordKind::Entry && record.group == wal::EMBEDDED_GROUP {
        let decoded = batch::decode_batch(record.payload, |key, value| writes.push((key, value)));
        decoded.map_err(|what| Failure::new(format!("position {}: {what}", record.lsn)))?;
    }
    let kind = match record.kind {
        RecordKind::Entry if record.group == wal::EMBEDDED_GROUP => "transaction",
        RecordKind::Entry => "entry",
        RecordKind::HardState => "hard state",
        RecordKind::Truncate => "truncate",
        RecordKind::Snapshot => "snapshot",
        RecordKind::Close => "close",
        RecordKind::Next => "next segment",
        RecordKind::Fill => "fill",
    };
    if context.output.is_json() {
        let mut object = json!({
            "position": record.lsn.0,
            "kind": kind,
            "group": record.group,
            "term": record.term,
            "index": record.index,
            "synced_up_to": record.synced.0,
            "timestamp": record.timestamp.raw(),
            "timestamp_text": record.timestamp.to_string(),
            "payload_bytes": record.payload.len(),
            "writes": writes.len(),
        });
        if with_writes {
            let all = writes.iter().map(|(key, value)| {
                let mut write = key_json(key);
                write["value_bytes"] = length(value).into();
                write
            });
            object["keys"] = all.collect();
        }
        return context.output.json(&object);
    }
    if record.group != wal::EMBEDDED_GROUP {
        // What the entry of a shard writes is decided when it is applied.
        let Record { lsn, group, term, index, timestamp, .. } = record;
        let bytes = text::count(record.payload.len() as u64, "byte");
        return context.output.line(&format!(
            "position {lsn} group {group} term {term} index {index} @{timestamp} {kind}: {bytes}"
        ));
    }
    context.output.line(&format!(
        "position {} index {} @{} {kind}: {}, {}",
        record.lsn,
        record.index,
        record.timestamp,
        text::count(writes.len() as u64, "write"),
        text::count(record.payload.len() as u64, "byte"),
    ))?;
    for (key, value) in writes.iter().filter(|_| with_writes) {
        let line = match length(value) {
            Some(length) => {
                format!("  put {} {}", key_text(key), text::count(length as u64, "byte"))
            }
            None => format!("  delete {}", key_text(key)),
        };
        context.output.line(&line)?;
    }
    Ok(())
}

/// Returns the length of a value; `None` for a deletion.
fn length(value: &Value<'_>) -> Option<usize> {
    match value {
        Value::Put(value) => Some(value.len()),
        Value::Tombstone => None,
    }
}
