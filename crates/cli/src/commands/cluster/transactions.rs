//! `holm cluster transactions`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base::{Timestamp, quantity, text};
use holm_client::{ResolvedDeadlock, RunningTransaction, ShardStart as Anchor};
use serde_json::{Map, Value, json};

use crate::commands::Context;
use crate::exit::Result;
use crate::form::insert_bytes;
use crate::table;

pub(super) fn list(
    context: &mut Context,
    mut running: Vec<RunningTransaction>,
    deadlocks: &[ResolvedDeadlock],
) -> Result {
    running.sort_by_key(|it| (it.age_ts, it.shard));
    if context.output.is_json() {
        let running: Vec<_> = running.iter().map(to_json).collect();
        let deadlocks = deadlocks.iter().map(|it| {
            let cycle: Vec<_> = it.cycle.iter().map(to_json).collect();
            json!({ "at_ms": it.at_ms, "cycle": cycle })
        });
        let deadlocks: Vec<_> = deadlocks.collect();
        return context.output.json(&json!({ "transactions": running, "deadlocks": deadlocks }));
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let since = |ms| quantity::show(now.saturating_sub(Duration::from_millis(ms)));
    if running.is_empty() {
        context.output.line("no transaction holds locks, or keeps what it reads")?;
    } else {
        let rows = running.iter().map(|it| {
            let begun = since(Timestamp::from_raw(it.age_ts).wall_ms());
            let does = match wait(it) {
                Some(wait) => format!("waits for {wait}"),
                None if it.is_undecided => {
                    let keys = it.blocks.as_ref().map(|key| format!(", such as {}", shown(key)));
                    format!(
                        "waits for another shard and blocks its keys{}",
                        keys.unwrap_or_default()
                    )
                }
                None if it.locks > 0 => format!("holds {}", table::count(it.locks, "lock")),
                None => "reads".to_string(),
            };
            vec![name(&it.label), begun, it.shard.to_string(), does]
        });
        context.output.line(&table::plain(&["transaction", "for", "shard", ""], rows))?;
    }
    for ResolvedDeadlock { at_ms, cycle } in deadlocks {
        let waits = cycle.iter().filter_map(|it| {
            wait(it).map(|wait| format!("\n  {} waited for {wait}", name(&it.label)))
        });
        let waits: String = waits.collect();
        context.output.line(&format!(
            "\ndeadlock {} ago; the first transaction was ended:{waits}",
            since(*at_ms)
        ))?;
    }
    Ok(())
}

/// Returns the lock that a transaction waits for.
fn wait(it: &RunningTransaction) -> Option<String> {
    let wait = it.waits.as_ref()?;
    let key = shown(&wait.key.clone().unwrap_or_default());
    Some(format!("{key}, locked by {}", name(&wait.label)))
}

fn shown(Anchor { keyspace, key }: &Anchor) -> String {
    format!("{keyspace}/{}", text::escape(key))
}

fn key_to_json(Anchor { keyspace, key }: Anchor) -> Map<String, Value> {
    let mut object = Map::new();
    object.insert("keyspace".to_string(), keyspace.into());
    insert_bytes(&mut object, "key", &key);
    object
}

fn name(label: &str) -> String {
    if label.is_empty() { "(no label)".into() } else { text::escape(label.as_bytes()) }
}

fn to_json(it: &RunningTransaction) -> Value {
    let mut object = Map::new();
    object.insert("label".to_string(), it.label.clone().into());
    object.insert("from".to_string(), it.age_ts.into());
    object.insert("shard".to_string(), it.shard.into());
    object.insert("locks".to_string(), it.locks.into());
    if let Some(wait) = &it.waits {
        let mut waits = key_to_json(wait.key.clone().unwrap_or_default());
        waits.insert("locked_by".to_string(), wait.label.clone().into());
        object.insert("waits_for".to_string(), waits.into());
    }
    if it.is_undecided {
        object.insert("undecided".to_string(), true.into());
        object.insert("blocks".to_string(), it.blocks.clone().map(key_to_json).into());
    }
    Value::Object(object)
}
