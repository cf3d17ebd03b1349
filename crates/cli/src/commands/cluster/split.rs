//! Splits at some keys, or at thousands.
//!
//! A shard is split at one key at a time, and a split takes a while. So many keys go in rounds,
//! each in the middle of the shards that the round before has made:
//!
//! ```text
//!   keys    a b c d e f g
//!   round   3 2 3 1 3 2 3
//! ```

use base::text;
use futures_util::future::join_all;
use holm_client::{Admin, Error};
use serde_json::Map;

use super::super::Context;
use crate::exit::{Failure, Result};
use crate::form::insert_bytes;

/// So many keys are taken one by one, in their order.
const IN_ORDER_MAX: usize = 128;

/// Maximum number of splits under way. Each group of them waits for a new list of all shards, which
/// takes longer the more there are. But each takes one of a server's 512 blocking threads.
const AT_ONCE: usize = 384;

/// Splits a keyspace at some keys, and prints each new shard. After a failure no further split is
/// begun.
pub(crate) async fn split_at(
    context: &mut Context,
    admin: &Admin,
    keyspace: &str,
    keys: Vec<Vec<u8>>,
) -> Result {
    for keys in rounds(keys).iter().flat_map(|round| round.chunks(AT_ONCE)) {
        let answers = join_all(keys.iter().map(|key| admin.split_shard(keyspace, key))).await;
        let mut failure = Ok(());
        for (key, answer) in keys.iter().zip(answers) {
            match answer {
                Ok(shard) => match say_split(context, shard, keyspace, key) {
                    // That would end the program as a success, with splits left to do.
                    Err(Failure::OutputClosed) => {}
                    said => said?,
                },
                Err(error) => failure = failure.and(Err(error)),
            }
        }
        if let Err(Error::NoSuchKeyspace { name }) = &failure {
            return Err(Failure::new(format!(
                "there is no keyspace {name:?} to split: `holm keyspaces` lists those there are, \
                 and `holm keyspaces create NAME --split-at KEYS` makes one with its shards"
            )));
        }
        failure?;
    }
    Ok(())
}

/// Keeps the borders at some keys. The cluster may have made them, and would merge them away.
pub(crate) async fn keep_at(admin: &Admin, keyspace: &str, keys: Vec<Vec<u8>>) -> Result {
    for keys in keys.chunks(AT_ONCE) {
        let answers = join_all(keys.iter().map(|key| admin.split_shard(keyspace, key))).await;
        answers.into_iter().try_for_each(kept)?;
    }
    Ok(())
}

/// Checks the answer to a split at a border that was there. A user who may not split can still
/// repeat the command that has made a keyspace.
pub(crate) fn kept(answer: holm_client::Result<u64>) -> Result {
    match answer {
        Ok(_) | Err(Error::Denied(_)) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Returns the keys of each round.
fn rounds<K: Ord>(mut keys: Vec<K>) -> Vec<Vec<K>> {
    if keys.len() <= IN_ORDER_MAX {
        return keys.into_iter().map(|key| vec![key]).collect();
    }
    keys.sort();
    keys.dedup();
    let last = keys.len().ilog2();
    let mut rounds: Vec<_> = (0..=last).map(|_| Vec::new()).collect();
    for (key, number) in keys.into_iter().zip(1usize..) {
        rounds[(last - number.trailing_zeros()) as usize].push(key);
    }
    rounds
}

/// Prints the number and the first key of a new shard.
fn say_split(context: &mut Context, shard: u64, keyspace: &str, key: &[u8]) -> Result {
    match context.output.is_json() {
        true => {
            let mut object = Map::new();
            object.insert("shard".into(), shard.into());
            object.insert("keyspace".into(), keyspace.into());
            insert_bytes(&mut object, "key", key);
            context.output.json(&object.into())
        }
        false => {
            let start = text::escape(key);
            context.output.line(&format!("shard {shard} begins with {keyspace}/{start}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_keys_keep_their_order_and_no_two_of_many_split_one_shard_at_once() {
        assert_eq!(rounds(vec![3, 1, 2]), [[3], [1], [2]]);
        let (rounds, mut done) = (rounds((0..1000).rev().collect()), Vec::new());
        assert_eq!(rounds.len(), 10);
        for round in rounds {
            let is_apart = |[a, b]: &[u32; 2]| done.iter().any(|key| a < key && key < b);
            assert!(round.array_windows().all(is_apart), "{round:?}");
            done.extend(round);
        }
        done.sort_unstable();
        assert_eq!(done, (0..1000).collect::<Vec<_>>());
    }
}
