//! `holm cluster shards`: the list of shards, and of the keys that none has.

use base::text;
use holm_client::{Shard, ShardStart as Anchor};
use serde_json::{Map, Value, json};

use super::super::Context;
use crate::exit::Result;
use crate::form::insert_bytes;
use crate::table::{self, grouped};

/// Characters of a key that are shown: the longest one widens all rows. JSON has whole keys.
const KEY_CHARS_MAX: usize = 100;

pub(super) fn list(context: &mut Context, shards: &[Shard]) -> Result {
    if context.output.is_json() {
        let shards: Vec<_> = shards.iter().map(to_json).collect();
        return context.output.json(&json!({ "shards": shards }));
    }
    if shards.is_empty() {
        return context.output.line("this server is by itself, and has everything in one");
    }
    let rows = shards.iter().flat_map(|shard| [Some(row(shard)), gap_row(shard)]).flatten();
    let header = ["shard", "from", "size", "calls/s", "led by", "on"];
    context.output.line(&table::plain(&header, rows))?;
    if shards.iter().any(|shard| shard.gap.is_some()) {
        context.output.line(
            "\nThis node knows no shard for some keys. If that lasts, `holm cluster recover plan` \
             says whether they are lost.",
        )?;
    }
    Ok(())
}

fn row(shard: &Shard) -> Vec<String> {
    let start = shard.start.as_ref().map(|start| place(start, shard.bucket, KEY_CHARS_MAX));
    let leader = match shard.leader {
        0 => "none".to_string(),
        leader => format!("node {leader}"),
    };
    let nodes: Vec<_> = shard.nodes.iter().map(u64::to_string).collect();
    let or_unknown = |known: Option<String>| known.unwrap_or_else(|| "?".to_string());
    vec![
        shard.shard.to_string(),
        start.unwrap_or_else(|| "the beginning".to_string()),
        or_unknown(shard.bytes.map(table::bytes)),
        or_unknown(shard.calls_per_s.map(grouped)),
        leader,
        nodes.join(" "),
    ]
}

/// Returns the row for the keys behind a shard, if no shard has them.
fn gap_row(shard: &Shard) -> Option<Vec<String>> {
    let start = place(shard.gap.as_ref()?, shard.gap_bucket, KEY_CHARS_MAX);
    Some(["?", &start, "?", "?", "none", ""].map(str::to_string).to_vec())
}

/// Returns the ranges of keys that no shard has, in words.
pub(crate) fn gaps(shards: &[Shard]) -> impl Iterator<Item = String> {
    // A byte takes four characters at most.
    let whole = |start: &Anchor, bucket| place(start, bucket, 4 * start.key.len());
    shards.iter().enumerate().filter_map(move |(at, shard)| {
        let start = whole(shard.gap.as_ref()?, shard.gap_bucket);
        let end =
            shards.get(at + 1).and_then(|next| Some(whole(next.start.as_ref()?, next.bucket)));
        Some(format!("from {start} to {}", end.as_deref().unwrap_or("the end")))
    })
}

fn place(Anchor { keyspace, key }: &Anchor, bucket: Option<u32>, chars_max: usize) -> String {
    let bucket = bucket.map(|bucket| format!(" in bucket {bucket}"));
    format!("{keyspace}/{}{}", text::escape_short(key, chars_max), bucket.unwrap_or_default())
}

fn to_json(shard: &Shard) -> Value {
    let mut object = Map::new();
    object.insert("shard".to_string(), shard.shard.into());
    if let Some(start) = &shard.start {
        object.extend(place_as_json(start, shard.bucket));
    }
    object.insert("leader".to_string(), shard.leader.into());
    object.insert("nodes".to_string(), shard.nodes.clone().into());
    object.insert("epoch".to_string(), shard.epoch.into());
    object.insert("bytes".to_string(), shard.bytes.into());
    object.insert("calls_per_s".to_string(), shard.calls_per_s.into());
    if let Some(gap) = &shard.gap {
        object.insert("gap".to_string(), place_as_json(gap, shard.gap_bucket).into());
    }
    Value::Object(object)
}

fn place_as_json(Anchor { keyspace, key }: &Anchor, bucket: Option<u32>) -> Map<String, Value> {
    let mut object = Map::new();
    object.insert("keyspace".to_string(), keyspace.clone().into());
    insert_bytes(&mut object, "key", key);
    object.extend(bucket.map(|bucket| ("bucket".to_string(), bucket.into())));
    object
}
