//! The shards of a cluster: the list of them, and splits.
//!
//! ```text
//!   Split ──► leader of the first shard: a number for the new one ──► leader of the shard: splits
//! ```

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use base::buckets::bucket_in;
use base::{KeyspaceId, key};
use bytes::Bytes;
use holm::{Db, Error};
use node::{FIRST_REPLACEMENT, FIRST_SHARD, Node};
use protocol::error::{kind_of, to_status};
use protocol::lifetimes::LIFETIMES;
use protocol::v1;
use protocol::v1::error::Kind;
use tokio::time::{Instant, timeout_at};
use tonic::Status;
use transaction::check::check_key_bytes;

use super::numbers::NoNumber;
use crate::gateway::At;
use crate::route::{Leader, Route, Served, no_leader};

/// Time limit for a split.
const SPLIT_TIME: Duration = Duration::from_secs(10);

/// For how long this node waits to hear of a shard that another one has split off.
const NEWS_TIME: Duration = Duration::from_secs(1);

/// Pause before the next leader of a shard is asked to split it.
const AGAIN: Duration = Duration::from_millis(50);

/// For how long a list of shards waits for a leader of the first one, and then for its answer.
const NAMES_TIME: Duration = Duration::from_secs(1);

/// Returns the names of the keyspaces in which shards begin, as far as they can be found; if
/// `here`, without a question to other nodes.
pub(super) async fn names(route: &Route, here: bool) -> HashMap<u32, String> {
    let until = Instant::now() + NAMES_TIME;
    let is_unled = || route.service().is_none() && route.leader().is_none();
    while !here && is_unled() && Instant::now() < until {
        tokio::time::sleep(AGAIN).await;
    }
    if let Some(service) = route.service() {
        let all = service.db.keyspaces();
        let listed = all.iter().map(|keyspace| (keyspace.id(), keyspace.name().to_string()));
        let lifetimes = service.db.id_of(LIFETIMES).map(|id| (id, LIFETIMES.to_string()));
        return listed.chain(lifetimes).collect();
    }
    let now = Arc::clone(&route.now());
    let (Served::Split(split), false) = (&*now, here) else { return HashMap::new() };
    let keys = split.gateway.shards().iter().map(|shard| &shard.keys);
    let starts = keys.flat_map(|keys| keys.end.iter().chain([&keys.start]));
    let starts = starts.filter_map(|start| key::decode(start));
    let ids: HashSet<u32> = starts.map(|(KeyspaceId(id), _)| id).collect();
    let mut names = HashMap::new();
    for id in ids {
        let found = timeout_at(until + NAMES_TIME, split.gateway.name_of(KeyspaceId(id))).await;
        if let Ok(Ok(Some(name))) = found {
            names.insert(id, name);
        }
    }
    names
}

/// Returns the shards in the order of their keys. A keyspace without a name is shown by its number.
pub(super) fn list(route: &Route, node: &Node, names: &HashMap<u32, String>) -> Vec<v1::Shard> {
    let now = route.now();
    let Served::Split(split) = &**now else {
        let status = node.status();
        let leader = status.leader.map_or(0, |leader| leader.0);
        let voters = status.members.iter().filter(|member| member.is_voter);
        let nodes = voters.map(|member| member.node.0).collect();
        return vec![v1::Shard {
            shard: FIRST_SHARD,
            leader,
            epoch: 1,
            nodes,
            ..Default::default()
        }];
    };
    let start = |start: &[u8]| {
        let (KeyspaceId(id), key) = key::decode(start)?;
        let keyspace = names.get(&id).cloned().unwrap_or_else(|| format!("/{id}"));
        Some(v1::Anchor { keyspace, key: Bytes::copy_from_slice(key) })
    };
    let (all, last) = (split.gateway.shards(), key::all_data().end);
    let shards = all.iter().enumerate().map(|(at, shard)| {
        let next = all.get(at + 1).map(|next| &next.keys.start).or(last.as_ref());
        let gap = shard.keys.end.as_ref().filter(|end| Some(*end) != next);
        v1::Shard {
            shard: shard.place.shard,
            start: start(&shard.keys.start),
            leader: shard.leader,
            epoch: shard.place.epoch,
            nodes: shard.nodes.clone(),
            bucket: bucket_in(&shard.keys.start),
            gap: gap.and_then(|gap| start(gap)),
            gap_bucket: gap.and_then(|gap| bucket_in(gap)),
            ..Default::default()
        }
    });
    shards.collect()
}

/// Splits the shard that has a key; returns the number of the one that begins with it then.
pub(super) async fn split(
    route: &Route,
    node: &Arc<Node>,
    request: v1::SplitRequest,
) -> Result<u64, Status> {
    let until = Instant::now() + SPLIT_TIME;
    let first = match request.shard {
        0 => first_shard(route, node, until).await,
        _ => route.service().map(|service| service.db.clone()),
    };
    let now = Arc::clone(&route.now());
    let id = match (&first, &*now) {
        (Some(first), _) => find(first, &request.keyspace)?,
        (None, Served::Split(split)) if request.shard > 0 => {
            split.gateway.keyspace(&request.keyspace).await?
        }
        _ if node.status().leader.is_none() => return Err(no_leader(super::NOT_LED.into())),
        _ => return Err(no_leader("another node leads the first shard now: ask again".into())),
    };
    let at = first_key(id, &request)?;
    if request.shard > 0 {
        // Two shards with one number would stop every node that has both.
        let is_taken = has(route, request.shard) && beginning_at(route, &at) != Some(request.shard);
        if is_taken || request.shard >= FIRST_REPLACEMENT {
            return Err(wrong_number(request.shard));
        }
        // Another node has given it the number, and asks again if this one does not lead.
        return match split_at(route, node, None, request.shard, &at).await? {
            true => Ok(request.shard),
            false => Err(no_leader("another node leads the shard now: ask again".into())),
        };
    }
    let Some(db) = first else { return Err(no_leader("another node leads now".into())) };
    if let Some(shard) = beginning_at(route, &at).filter(|_| !request.may_merge) {
        // So a long list of splits can be repeated.
        return blocking(move || keep_apart(&db, shard)).await?.map(|()| shard);
    }
    if !node.commits_widely() && db.id_of(LIFETIMES).is_some() {
        let what = "keys have lifetimes, and some nodes of the cluster run a program without them \
                    in several shards: upgrade all nodes first";
        return Err(to_status(&Error::Invalid(what.into())));
    }
    let shard = loop {
        let now = route.service().map_or_else(|| db.clone(), |service| service.db.clone());
        let may_lead = || route.leader().is_none() && Instant::now() < until;
        match route.shard_numbers.next(now, || highest(route), request.may_merge).await {
            Ok(shard) => break shard,
            Err(NoNumber::Moved) if may_lead() => tokio::time::sleep(AGAIN).await,
            Err(NoNumber::Moved) => {
                return Err(no_leader("another node leads the first shard now: ask again".into()));
            }
            Err(NoNumber::Failed(error)) => return Err(to_status(&error)),
        }
    };
    let request = v1::SplitRequest { shard, ..request };
    // Leaders may change meanwhile, and the answer of the last one may be lost.
    while !has(route, shard) {
        match split_at(route, node, Some(&request), request.shard, &at).await {
            Ok(true) => break,
            Ok(false) => {}
            Err(refusal) if request.may_merge => return Err(refusal),
            Err(refusal) => {
                // Another call may just have split there.
                let shard = route.until(NEWS_TIME, || beginning_at(route, &at)).await;
                let shard = shard.ok_or(refusal)?;
                let db = first_shard(route, node, until).await.unwrap_or(db);
                return blocking(move || keep_apart(&db, shard)).await?.map(|()| shard);
            }
        }
        if Instant::now() >= until {
            let what = "no node leads the shard: ask again, and see `holm cluster`";
            return Err(no_leader(what.into()));
        }
        tokio::time::sleep(AGAIN).await;
    }
    // The caller may list the shards next. One that may be merged can be gone before it is seen.
    let left = until.saturating_duration_since(Instant::now());
    let at_most = if request.may_merge { NEWS_TIME } else { left.max(NEWS_TIME) };
    route.until(at_most, || has(route, shard).then_some(())).await;
    Ok(shard)
}

/// Returns the refusal of a split that brings its own number for the new shard.
pub(super) fn wrong_number(shard: u64) -> Status {
    let what = format!("the new shard cannot have the number {shard}: leave `shard` out");
    to_status(&Error::Invalid(what))
}

/// Returns the first shard, if this node leads it. Its own split ends its log, and the leader opens
/// another one: this waits for that.
async fn first_shard(route: &Route, node: &Node, until: Instant) -> Option<Db> {
    loop {
        let db = route.service().map(|service| service.db.clone());
        if db.is_some() || node.status().leader != Some(node.id()) || Instant::now() >= until {
            return db;
        }
        tokio::time::sleep(AGAIN).await;
    }
}

/// Returns the engine's key with which a new shard is to begin.
fn first_key(id: KeyspaceId, request: &v1::SplitRequest) -> Result<Bytes, Status> {
    let refused = |what: String| Err(to_status(&Error::Invalid(what)));
    check_key_bytes(request.key.len()).map_err(|error| to_status(&error))?;
    match (request.bucket, id.buckets()) {
        (None, _) if !request.key.is_empty() => Ok(id.encode(&request.key).into()),
        (None, _) => Ok(id.start_of(0)),
        (Some(bucket), Some(buckets)) if bucket < buckets => {
            Ok([&id.start_of(bucket)[..], &request.key].concat().into())
        }
        (Some(bucket), Some(buckets)) => refused(format!(
            "there is no bucket {bucket}: {} has {buckets}, and the first one is 0",
            request.keyspace
        )),
        (Some(_), None) => {
            refused(format!("{} has no buckets: split it by a key", request.keyspace))
        }
    }
}

/// Returns the shard that begins with a key, if there is one.
fn beginning_at(route: &Route, at: &Bytes) -> Option<u64> {
    let Served::Split(split) = &**route.now() else { return None };
    let shard = split.gateway.find(at).ok()?;
    (shard.keys.start == at).then_some(shard.place.shard)
}

/// Keeps the cluster from merging a shard into the one before, because an operator wants it as it
/// is. `first` is the first shard.
pub(super) fn keep_apart(first: &Db, shard: u64) -> Result<(), Status> {
    let forgotten = first.mergeable_shards().and_then(|all| match all.contains(&shard) {
        true => first.forget_shards(&[shard]),
        false => Ok(()),
    });
    forgotten.map_err(|error| match first.has_moved() {
        true => no_leader("another node leads the first shard now: ask again".into()),
        false => to_status(&error),
    })
}

/// Returns true if there is a shard with this number.
fn has(route: &Route, shard: u64) -> bool {
    let Served::Split(split) = &**route.now() else { return false };
    split.gateway.numbered(shard).is_some()
}

/// Splits a shard once, here or by a request to the node that leads it; returns false if its leader
/// has changed. A request of another node is not passed on: it could go round without end.
async fn split_at(
    route: &Route,
    node: &Arc<Node>,
    request: Option<&v1::SplitRequest>,
    new: u64,
    at: &Bytes,
) -> Result<bool, Status> {
    let now = route.now().clone();
    let of = match &*now {
        Served::Split(split) => {
            let Ok(of) = split.gateway.find(at) else { return Ok(false) };
            if let At::There(leader) = &of.at {
                return split_there(leader, request).await;
            }
            of.place.shard
        }
        Served::Away(Some(leader)) => return split_there(leader, request).await,
        _ => FIRST_SHARD,
    };
    let (node, at) = (node.clone(), at.clone());
    let done = blocking(move || node.split(of, new, &at)).await?;
    done.map_err(|error| to_status(&Error::Invalid(error.to_string())))
}

/// Has another node split a shard; returns false if it does not lead it, or does not answer.
async fn split_there(leader: &Leader, request: Option<&v1::SplitRequest>) -> Result<bool, Status> {
    let Some(request) = request else { return Ok(false) };
    match leader.split(request.clone()).await {
        Ok(()) => Ok(true),
        Err(status) if matches!(kind_of(&status), Some(Kind::NotLeader(_)) | None) => Ok(false),
        Err(status) => Err(status),
    }
}

fn find(db: &Db, keyspace: &str) -> Result<KeyspaceId, Status> {
    match db.id_of(keyspace) {
        Some(id) => Ok(KeyspaceId(id)),
        None => Err(to_status(&Error::NoSuchKeyspace { name: keyspace.to_string() })),
    }
}

/// Returns the highest number of a known shard that a split has made. After a recovery of the first
/// shard, the last number that it has given may be lost.
fn highest(route: &Route) -> u64 {
    let now = route.now();
    let Served::Split(split) = &**now else { return FIRST_SHARD };
    let numbers = split.gateway.shards().iter().map(|shard| shard.place.shard);
    numbers.filter(|number| *number < FIRST_REPLACEMENT).max().unwrap_or(FIRST_SHARD)
}

pub(super) async fn blocking<R: Send + 'static>(
    work: impl FnOnce() -> R + Send + 'static,
) -> Result<R, Status> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|failed| Status::internal(failed.to_string()))
}
