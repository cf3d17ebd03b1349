//! Splits of shards that have grown, or have too many calls ([`super::busy`]).
//!
//! Each node looks at the shards that it leads, as it has them in its tables. What a split needs,
//! and who decides it, is the same as for a split by hand ([`super::shards`]). The halves are
//! merged again once they have shrunk ([`super::small`]).

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use base::buckets::bucket_in;
use base::key::ETCD_REVISIONS;
use base::{KeyRange, KeyspaceId, key};
use bytes::Bytes;
use node::Node;
use protocol::lifetimes::LIFETIMES;
use protocol::v1;
use tonic::Status;

use super::busy::{Busy, Done};
use super::shards;
use super::usage::{Led, Meter};
use crate::gateway::At;
use crate::route::{Route, Served, no_leader};
use crate::settings::{SHARD_CALLS_DEFAULT, ShardSize};

/// How often a node looks at the sizes of its shards.
pub(super) const LOOK_EVERY: Duration = Duration::from_secs(5);

/// Time in which a new shard is led.
const GIVEN_WITHIN: Duration = Duration::from_secs(5);

/// Pause after a split that failed, for that shard.
const AGAIN: Duration = Duration::from_secs(60);

/// Time between two warnings of the same shard: one with a single large key stays so for long.
const WARN_EVERY: Duration = Duration::from_secs(60 * 60);

/// How long the replacement of a machine may take. The cluster has one extra node meanwhile.
const REPLACED_WITHIN: Duration = Duration::from_secs(30 * 60);

/// What a shard may have before it is split.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) size: ShardSize,
    /// On how many nodes each shard is, if there are so many.
    pub(crate) copies: usize,
    /// None if shards are not split for their calls.
    pub(crate) calls_per_s: Option<u64>,
}

impl Limits {
    /// Returns the size above which shards are split in a cluster with so many nodes.
    pub(super) fn bytes(&self, nodes: usize) -> u64 {
        match self.size {
            // More shards would only make transactions reach over several.
            ShardSize::Auto if nodes <= self.copies => 4 << 30,
            ShardSize::Auto => 256 << 20,
            ShardSize::Above(bytes) => bytes,
            ShardSize::ByHand => u64::MAX,
        }
    }

    /// Returns the bytes and the calls far below which neighbours are merged; none if nothing would
    /// split them again when they grow.
    pub(super) fn of_merges(&self, nodes: usize) -> Option<(u64, u64)> {
        let calls_per_s = self.calls_per_s.unwrap_or(SHARD_CALLS_DEFAULT);
        (!matches!(self.size, ShardSize::ByHand)).then(|| (self.bytes(nodes), calls_per_s))
    }
}

/// Since when there has been exactly one node more than copies.
#[derive(Default)]
struct OneMore(Option<Instant>);

impl OneMore {
    /// Returns the number of nodes that count for the first split: a new extra node does not.
    /// That split makes all calls dearer, and above a gigabyte no merge would undo it.
    fn lasting(&mut self, nodes: usize, copies: usize, now: Instant) -> usize {
        self.0 = (nodes == copies + 1).then(|| self.0.unwrap_or(now));
        if self.0.is_some_and(|since| now - since < REPLACED_WITHIN) { copies } else { nodes }
    }
}

/// The large shards that could not be split, by their first keys: when that was, and when it was
/// logged.
#[derive(Default)]
struct Refused(BTreeMap<Bytes, (Instant, Instant)>);

impl Refused {
    /// Returns true if a shard is not to be tried again yet.
    fn pauses(&self, start: &Bytes, now: Instant) -> bool {
        self.0.get(start).is_some_and(|(refused_at, _)| now - *refused_at < AGAIN)
    }

    /// Records a refusal. Returns true if it is to be logged.
    fn add(&mut self, start: Bytes, now: Instant) -> bool {
        self.0.retain(|_, (_, logged_at)| now - *logged_at < WARN_EVERY);
        let is_new = !self.0.contains_key(&start);
        self.0.entry(start).or_insert((now, now)).0 = now;
        is_new
    }
}

/// Measures the shards that this node leads and splits those that are beyond the limits, as long as
/// the node is there. Its data is in `directory`.
pub(crate) async fn split_the_large(
    route: Weak<Route>,
    node: Weak<Node>,
    limits: Limits,
    directory: PathBuf,
) {
    let (mut meter, mut busy) = (Meter::new(directory), Busy::default());
    let (mut looked_at, mut one_more) = (Instant::now(), OneMore::default());
    let mut refused = Refused::default();
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let (Some(route), Some(node)) = (route.upgrade(), node.upgrade()) else { return };
        let passed = std::mem::replace(&mut looked_at, Instant::now()).elapsed();
        let led = meter.measure(&route, &node, passed).await;
        let nodes = node.status().members.len();
        let lasting = one_more.lasting(nodes, limits.copies, looked_at);
        // A node by itself has no use for a second shard.
        if nodes < 2 {
            continue;
        }
        let most = limits.bytes(match &**route.now() {
            _ if is_one_shard_with_etcd(&route) => 1,
            Served::Here(_) => lasting,
            _ => nodes,
        });
        let large = largest(&led, &refused, looked_at).filter(|(.., bytes)| *bytes > most);
        let done = led.into_iter().map(|shard| shard.done).collect();
        if let Some((done, at)) = busy.look(done, limits.calls_per_s.unwrap_or(u64::MAX)) {
            let Done { shard, calls_per_s, .. } = done;
            match split_at(&route, &node, &at).await {
                Ok(()) => {
                    let what = "a shard had too many calls and was split";
                    tracing::info!(event = "split", shard, calls_per_s, "{what}");
                    give_away(&route, &node, &at).await;
                }
                Err(status) => {
                    let why = status.message();
                    tracing::warn!(event = "not_split", shard, calls_per_s, why, "it stays busy");
                }
            }
            continue;
        }
        let Some((shard, keys, bytes)) = large else { continue };
        let start = keys.start.clone();
        match split_in_half(&route, &node, keys).await {
            Ok(()) => {
                tracing::info!(event = "split", shard, bytes, "a shard has grown and was split")
            }
            Err(status) => {
                if refused.add(start, Instant::now()) {
                    let (why, what) = (status.message(), "a large shard stays as it is");
                    tracing::warn!(event = "not_split", shard, bytes, why, "{what}");
                }
            }
        }
    }
}

/// Returns true if the database is not split yet and has the revisions of etcd. Each write of that
/// API changes one common row, so a split would spread none of them, and double their cost.
fn is_one_shard_with_etcd(route: &Route) -> bool {
    matches!(&**route.now(), Served::Here(here) if here.service.db.id_of(ETCD_REVISIONS).is_some())
}

/// Has another node lead the new shard that begins with a key.
async fn give_away(route: &Route, node: &Node, at: &Bytes) {
    let begin = Instant::now();
    while begin.elapsed() < GIVEN_WITHIN {
        if let Served::Split(split) = &**route.now()
            && let Ok(new) = split.gateway.find(at)
            && new.keys.start == at
            && matches!(new.at, At::Here(_))
        {
            return node.hand_over_shards(vec![new.place.shard]);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Returns the number, keys and size of the largest shard that was not refused a split of late.
fn largest(led: &[Led], refused: &Refused, now: Instant) -> Option<(u64, KeyRange, u64)> {
    let led = led.iter().filter(|shard| !refused.pauses(&shard.keys.start, now));
    let largest = led.max_by_key(|shard| shard.bytes)?;
    Some((largest.done.shard, largest.keys.clone(), largest.bytes?))
}

async fn split_in_half(route: &Route, node: &Arc<Node>, keys: KeyRange) -> Result<(), Status> {
    // The names of keyspaces stay in the first shard.
    let first = Bytes::from(KeyspaceId(1).prefix().to_vec());
    let keys = KeyRange { start: keys.start.max(first), end: keys.end };
    let looking = node.clone();
    let found = tokio::task::spawn_blocking(move || looking.middle_of(&keys)).await;
    let found = found.map_err(|failed| Status::internal(failed.to_string()))?;
    let found = found.map_err(|error| Status::internal(error.to_string()))?;
    let why = "it has only one key, whose old versions count: see --retention and `holm holds`";
    let Some(at) = found else { return Err(Status::internal(why)) };
    split_at(route, node, &at).await
}

/// Splits the shard that has an engine's key.
async fn split_at(route: &Route, node: &Arc<Node>, at: &Bytes) -> Result<(), Status> {
    let request = split_request(route, at).await?;
    split(route, node, request).await
}

/// Returns the request for a split at an engine's key.
pub(super) async fn split_request(route: &Route, at: &Bytes) -> Result<v1::SplitRequest, Status> {
    let (id, key) = key::decode(at).unwrap_or((KeyspaceId::CATALOGUE, at));
    let now = Arc::clone(&route.now());
    let keyspace = match &*now {
        Served::Split(split) => split.gateway.name_of(id).await?,
        _ => route.service().and_then(|service| {
            if service.db.id_of(LIFETIMES) == Some(id.0) {
                return Some(LIFETIMES.to_string());
            }
            let known = service.db.keyspaces();
            known.iter().find(|known| known.id() == id.0).map(|known| known.name().to_string())
        }),
    };
    let Some(keyspace) = keyspace else { return Err(no_leader("its keyspace is gone".into())) };
    // The key may be shorter than that of any row, and would have another bucket by itself.
    let bucket = bucket_in(at);
    let key = Bytes::copy_from_slice(key);
    Ok(v1::SplitRequest { keyspace, key, shard: 0, bucket, may_merge: true })
}

/// Has the leader of the first shard split a shard.
async fn split(route: &Route, node: &Arc<Node>, request: v1::SplitRequest) -> Result<(), Status> {
    let now = Arc::clone(&route.now());
    if let Served::Split(split) = &*now
        && let Served::Away(Some(first)) = &split.first
    {
        return first.split(request).await;
    }
    shards::split(route, node, request).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_are_small_where_that_spreads_the_data() {
        let mut limits = Limits { size: ShardSize::Auto, copies: 3, calls_per_s: None };
        assert_eq!([3, 4].map(|nodes| limits.bytes(nodes)), [4 << 30, 256 << 20]);
        limits.size = ShardSize::Above(1 << 30);
        assert_eq!([3, 4].map(|nodes| limits.bytes(nodes)), [1 << 30; 2]);
    }

    #[test]
    fn a_shard_that_cannot_be_split_is_tried_each_minute_and_logged_each_hour() {
        let (mut refused, start, key) = (Refused::default(), Instant::now(), Bytes::new());
        let (mut tried, mut logged) = (0, 0);
        for now in (0..1800).map(|look| start + look * LOOK_EVERY) {
            if !refused.pauses(&key, now) {
                tried += 1;
                logged += u32::from(refused.add(key.clone(), now));
            }
        }
        assert_eq!((tried, logged), (150, 3));
    }

    /// The replacement of a machine split a database of three nodes for good.
    #[test]
    fn a_fourth_node_counts_once_it_has_stayed_and_a_fifth_at_once() {
        let (mut one_more, start) = (OneMore::default(), Instant::now());
        let looks = [(0, 3), (1, 4), (30, 4), (31, 3), (40, 4), (69, 4), (70, 4), (71, 5)];
        let counted = looks.map(|(minute, nodes)| {
            one_more.lasting(nodes, 3, start + minute * Duration::from_secs(60))
        });
        assert_eq!(counted, [3, 3, 3, 3, 3, 3, 4, 5]);
    }
}
