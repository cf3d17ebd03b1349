//! `holm keyspaces create`: a new keyspace, and its shards on a cluster.

use std::collections::HashSet;

use clap::builder::RangedI64ValueParser;
use holm::KeyspaceOptions;
use holm::limits::BUCKETS_MAX;
use serde_json::json;
use transaction::check::check_key_bytes;

use super::super::Context;
use super::super::cluster::{first_key, split};
use crate::exit::{Failure, Result, say};
use crate::form::Text;
use crate::store::{Keyspace, Store};
use crate::table::count;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Its name.
    name: String,

    /// Splits the keyspace before it has rows, so that the cluster can spread it early: it
    /// gets a shard of its own, and one more from each of these keys on. They are in text form,
    /// with commas between them; a comma in a key is \x2c. A database without shards stays as it
    /// is.
    #[arg(long, value_name = "KEY", value_delimiter = ',', conflicts_with = "hash")]
    #[arg(value_parser = Text::in_list())]
    split_at: Vec<Text>,

    /// Spreads the keys over so many buckets, from 2 to 1024, which cannot change later. For keys
    /// that rise, such as times and counters: on a cluster the buckets are in shards on all nodes.
    /// Every command works as without, but scans look into all buckets, and imports take batches.
    #[arg(long, value_name = "BUCKETS", value_parser = buckets())]
    hash: Option<u32>,
}

fn buckets() -> RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(2..=i64::from(BUCKETS_MAX))
}

pub(super) fn run(context: &mut Context, args: Args) -> Result {
    let Args { name, split_at, hash } = args;
    split_at.iter().try_for_each(|key| check_key_bytes(key.0.len()))?;
    let db = context.target.open_or_create()?;
    let is_new = db.find_keyspace(&name)?.is_none();
    let options = hash.map_or(KeyspaceOptions::new(), |count| KeyspaceOptions::new().hashed(count));
    let keyspace = db.keyspace_with(&name, options)?;
    check_buckets(&name, &keyspace, hash)?;
    if let Some(buckets) = keyspace.buckets().filter(|_| !split_at.is_empty()) {
        let what = format!("{name} is there already and has {buckets} buckets, each with all keys");
        return Err(Failure::new(format!("{what}: --hash {buckets} spreads it over the nodes")));
    }
    match context.output.is_json() {
        true => context.output.json(&json!({ "keyspace": name, "created": is_new }))?,
        false if is_new => context.output.line(&format!("{name} is created"))?,
        false => context.output.line(&format!("{name} was there already"))?,
    }
    let split = match hash {
        Some(buckets) => split_buckets(context, &db, &name, buckets),
        None if split_at.is_empty() => Ok(()),
        None => split_keys(context, &db, &name, split_at),
    };
    split.map_err(|error| {
        let what = format!("{name} is there, but does not have all of its shards");
        error.at(what).and("; the same command goes on from here")
    })
}

/// Fails if a keyspace was there already, and has not as many buckets as it should.
fn check_buckets(name: &str, keyspace: &Keyspace, wanted: Option<u32>) -> Result {
    let has = match keyspace.buckets() {
        found if wanted.is_none() || found == wanted => return Ok(()),
        Some(found) => format!("has {found} buckets"),
        None => "has its keys in order".to_string(),
    };
    let what = "that cannot change: export its rows, and import them into a new keyspace";
    Err(Failure::new(format!("{name} is there already and {has}: {what}")))
}

/// Shards of a hashed keyspace for each node, at least. More of them would make scans and commits
/// of many rows slower, which take place in all of them; a shard that grows is split anyway.
const SHARDS_PER_NODE: usize = 2;

/// Returns the buckets with which shards begin, for a number of nodes. Those for fewer nodes are
/// among them, so the command can be repeated when nodes have joined.
fn first_buckets(buckets: u32, nodes: usize) -> Vec<u32> {
    let shards = (nodes * SHARDS_PER_NODE).next_power_of_two() as u64;
    let mut first: Vec<_> =
        (0..shards).map(|shard| (shard * u64::from(buckets) / shards) as u32).collect();
    first.dedup();
    first
}

/// Splits the buckets into shards for all nodes, if the database has shards.
fn split_buckets(context: &mut Context, db: &Store, keyspace: &str, buckets: u32) -> Result {
    let shards = db.shards()?;
    if shards.is_empty() {
        return Ok(());
    }
    let Store::Server(server) = db else { return Ok(()) };
    let nodes = server.wait(server.admin.cluster())?.members.len();
    let first = first_buckets(buckets, nodes);
    let is_own = |shard: &&_| first_key(shard).is_some_and(|(name, _)| name == keyspace);
    let mut made = shards.iter().filter(is_own).count();
    for bucket in first {
        let begins = |shard: &holm_client::Shard| {
            shard.bucket == Some(bucket) && first_key(shard) == Some((keyspace, b""))
        };
        let split = db.split_bucket(keyspace, bucket);
        if shards.iter().any(begins) {
            split::kept(split)?;
        } else {
            split?;
            made += 1;
        }
    }
    match context.output.is_json() {
        true => context.output.json(&json!({ "keyspace": keyspace, "shards": made })),
        false => {
            let shards = count(made as u64, "shard");
            context.output.line(&format!("its {buckets} buckets are in {shards}"))
        }
    }
}

/// Splits a keyspace at its beginning, and at some keys. Prints only the shards that are new.
fn split_keys(context: &mut Context, db: &Store, keyspace: &str, split_at: Vec<Text>) -> Result {
    let shards = db.shards()?;
    if shards.is_empty() {
        say("the database has no shards, so --split-at changes nothing");
        return Ok(());
    }
    let mut keys: Vec<_> = split_at.into_iter().map(|key| key.0).chain([Vec::new()]).collect();
    keys.sort();
    keys.dedup();
    let known: HashSet<_> = shards.iter().filter_map(first_key).collect();
    let (old, new) = keys.into_iter().partition(|key| known.contains(&(keyspace, &key[..])));
    let Store::Server(server) = db else { return Ok(()) };
    server.wait(split::keep_at(&server.admin, keyspace, old))?;
    server.wait(split::split_at(context, &server.admin, keyspace, new))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_nodes_split_further_where_fewer_have_split() {
        assert_eq!(first_buckets(64, 3), [0, 8, 16, 24, 32, 40, 48, 56]);
        assert_eq!(first_buckets(5, 1), [0, 2]);
        assert_eq!(first_buckets(5, 100), [0, 1, 2, 3, 4]);
        for (buckets, nodes) in [(64, 1), (100, 3), (7, 2), (1000, 5)] {
            let (few, many) = (first_buckets(buckets, nodes), first_buckets(buckets, 4 * nodes));
            assert!(few.iter().all(|bucket| many.contains(bucket)), "{few:?} {many:?}");
        }
    }
}
