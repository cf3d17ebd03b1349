//! Merges of neighbours that were split for their size or their calls, and have little of both now.
//!
//! ```text
//!   bytes, calls   0 ─────── ¼ of the limit ─────────────────── limit ───────►
//!                  merged, after ten minutes                    split
//! ```
//!
//! So a merge never leads to a split, and the halves of a split are far from being merged. Shards
//! that were split by hand stay: they may wait for load to come.
//!
//! The leader of the first shard decides, because the catalogue there says which shards were split
//! off by themselves. The measures are those that the leaders announce ([`super::usage`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;

use base::Timestamp;
use node::{FIRST_REPLACEMENT, FIRST_SHARD, Node, ShardUsage};

use super::growth::{LOOK_EVERY, Limits};
use super::merges;
use super::shards::blocking;
use crate::route::{Route, Served};

/// Two neighbours are merged if together they stay below this part of each limit.
const SMALL_SHARE: u64 = 4;

/// Number of looks at which two neighbours have to be small: ten minutes.
const SMALL_LOOKS: u32 = 120;

/// Merges small neighbours while this node leads the first shard, as long as the node is there.
pub(crate) async fn merge_the_small(route: Weak<Route>, node: Weak<Node>, limits: Limits) {
    let mut small = Small::default();
    // Shards that may have been moved for a merge. They are released if it is given up.
    let mut begun = BTreeSet::new();
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let (Some(route), Some(node)) = (route.upgrade(), node.upgrade()) else { return };
        let order = in_order(&route);
        let Some(db) = route.service().map(|first| first.db.clone()).filter(|_| order.len() > 1)
        else {
            small = Small::default();
            continue;
        };
        let asked = db.clone();
        let Ok(Ok(mergeable)) = blocking(move || asked.mergeable_shards()).await else { continue };
        let holds = db.holds().into_iter().filter(|it| it.is_kept).map(|it| it.from);
        // `oldest_kept` adds the past that the retention and readers keep.
        if is_past_needed(&order, holds.chain([db.oldest_kept()])) {
            continue;
        }
        let nodes = node.status().members.len();
        let mut usage = node.shard_usage();
        // The first shard is on all nodes, and takes in only a shard that is, too.
        usage.retain(|shard, _| *shard != FIRST_SHARD || nodes <= limits.copies);
        let Some(most) = limits.of_merges(nodes) else { return };
        let due = small.look(&small_pairs(&order, &mergeable, &usage, most));
        // One that is not mergeable any more was moved by an operator.
        begun.retain(|shard| order.contains(shard) && mergeable.contains(shard));
        let goes_on = |shard: u64| due.is_some_and(|(_, right)| right == shard);
        begun.retain(|shard| goes_on(*shard) || node.try_release_shard(*shard).is_err());
        let Some((left, right)) = due else { continue };
        begun.insert(right);
        match merges::merge(&route, &node, left, right).await {
            // Its data is on the way to the nodes of the other one: the next look asks again.
            Ok(false) => _ = small.0.insert((left, right), SMALL_LOOKS),
            Ok(true) => {
                tracing::info!(event = "merge", left, right, is_done = true, "two small shards");
                // This node has led for long, so it knows all shards.
                let all: BTreeSet<_> = in_order(&route).into_iter().collect();
                let gone: Vec<_> = mergeable.difference(&all).copied().collect();
                // If this fails, they are removed after the next merge.
                let _ = blocking(move || db.forget_shards(&gone)).await;
            }
            Err(status) => {
                let why = status.message();
                tracing::warn!(event = "not_merged", left, right, why, "they stay apart");
            }
        }
    }
}

/// Returns the numbers of the shards in the order of their keys.
fn in_order(route: &Route) -> Vec<u64> {
    let Served::Split(split) = &**route.now() else { return Vec::new() };
    split.gateway.shards().iter().map(|shard| shard.place.shard).collect()
}

/// Returns true if a past is kept from before a shard that has replaced lost keys, whose number is
/// the second of that. It has no past, nor have those split off it, and a merge would take that of
/// the neighbour.
fn is_past_needed(shards: &[u64], mut holds: impl Iterator<Item = Timestamp>) -> bool {
    let newest = shards.iter().max().filter(|shard| **shard >= FIRST_REPLACEMENT);
    newest.is_some_and(|second| holds.any(|from| from.wall_ms() / 1000 <= *second))
}

/// Returns the neighbours that may be merged, and are far below the limits of bytes and calls.
fn small_pairs(
    order: &[u64],
    mergeable: &BTreeSet<u64>,
    usage: &BTreeMap<u64, ShardUsage>,
    (bytes_max, calls_max): (u64, u64),
) -> Vec<(u64, u64)> {
    let is_small = |left, right| {
        let (Some(left), Some(right)) = (usage.get(left), usage.get(right)) else { return false };
        left.bytes.saturating_add(right.bytes) < bytes_max / SMALL_SHARE
            && left.calls_per_s.saturating_add(right.calls_per_s) <= calls_max / SMALL_SHARE
    };
    let pairs = order.array_windows();
    let pairs = pairs.filter(|[left, right]| mergeable.contains(right) && is_small(left, right));
    pairs.map(|[left, right]| (*left, *right)).collect()
}

/// For how many looks neighbours have been small.
#[derive(Default)]
struct Small(BTreeMap<(u64, u64), u32>);

impl Small {
    /// Returns two neighbours that have been small for long.
    fn look(&mut self, small: &[(u64, u64)]) -> Option<(u64, u64)> {
        let looks = |pair| self.0.get(pair).copied().unwrap_or_default() + 1;
        self.0 = small.iter().map(|pair| (*pair, looks(pair))).collect();
        let pair = *self.0.iter().find(|(_, looks)| **looks >= SMALL_LOOKS)?.0;
        self.0.remove(&pair);
        Some(pair)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::ShardSize;

    #[test]
    fn merges_wait_for_holds_from_before_a_replacement() {
        let hold = |second: u64| [Timestamp::from_parts(second * 1000, 0)].into_iter();
        assert!(is_past_needed(&[2, 1_800_000_000, 5], hold(1_799_999_999)));
        assert!(!is_past_needed(&[2, 1_800_000_000, 5], hold(1_800_000_001)));
        assert!(!is_past_needed(&[2, 5], hold(1)));
    }

    #[test]
    fn neighbours_are_small_with_little_data_and_few_calls() {
        let check = |mergeable: &[u64], usage: &[(u64, u64, u64)], expected: &[(u64, u64)]| {
            let usage = usage.iter().map(|&(shard, bytes, calls_per_s)| {
                (shard, ShardUsage { bytes, calls_per_s, ..ShardUsage::default() })
            });
            let mergeable = mergeable.iter().copied().collect();
            assert_eq!(small_pairs(&[3, 9, 7], &mergeable, &usage.collect(), (100, 40)), expected);
        };
        check(&[9, 7], &[(3, 12, 0), (9, 12, 5), (7, 12, 5)], &[(3, 9), (9, 7)]);
        check(&[9, 7], &[(3, 13, 0), (9, 12, 5), (7, 12, 6)], &[]);
        // Shard 9 was split off by hand.
        check(&[7], &[(3, 0, 0), (9, 0, 0), (7, 0, 0)], &[(9, 7)]);
        // Shard 7 was not measured.
        check(&[9, 7], &[(3, 0, 0), (9, 0, 0)], &[(3, 9)]);
    }

    /// Without a limit every pair counted as small, and all shards were merged into one.
    #[test]
    fn a_limit_that_is_turned_off_makes_no_shard_small() {
        let limits = |size, calls_per_s| Limits { size, copies: 3, calls_per_s }.of_merges(5);
        assert_eq!(limits(ShardSize::ByHand, Some(500)), None);
        assert_eq!(limits(ShardSize::Above(900), Some(500)), Some((900, 500)));
        assert_eq!(limits(ShardSize::Above(900), None), Some((900, 100_000)));
    }

    #[test]
    fn neighbours_are_merged_once_they_have_been_small_for_long() {
        let mut small = Small::default();
        let mut look = |pairs: &[(u64, u64)], looks: u32| {
            (0..looks).filter_map(|_| small.look(pairs)).collect::<Vec<_>>()
        };
        assert_eq!(look(&[(2, 7)], SMALL_LOOKS - 1), []);
        assert_eq!(look(&[], 1), [], "they have grown in between");
        assert_eq!(look(&[(2, 7)], SMALL_LOOKS - 1), []);
        assert_eq!(look(&[(2, 7)], 1), [(2, 7)]);
        assert_eq!(look(&[(2, 7)], SMALL_LOOKS - 1), [], "it may have failed, and is tried later");
    }
}
