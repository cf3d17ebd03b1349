//! Where shards are, as far as answers have told a client.
//!
//! ```text
//!   client ── get "ada" ──► a node ── the same ──► the leader of the shard
//!      ◄──────── answer, "shard a..m: at ADDRESS" ─────'
//!      └─ the next call about a key from a to m goes there
//! ```
//!
//! Nothing relies on this: any node answers any call, and tells when the shard is elsewhere.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use base::KeyspaceId;
use bytes::Bytes;

use crate::v1;

/// Maximum number of shards to remember. With more, all are learnt anew.
const SHARDS_MAX: usize = 100_000;

/// The shards that other nodes lead, by their first keys. `N` is the way to a node.
#[derive(Debug)]
pub struct Shards<N> {
    known: RwLock<BTreeMap<Bytes, Place<N>>>,
    /// False as long as the database may be one shard.
    is_any: AtomicBool,
    /// The keyspaces that were opened, as the servers know them.
    keyspaces: RwLock<BTreeMap<Arc<str>, KeyspaceId>>,
}

#[derive(Debug)]
struct Place<N> {
    end: Option<Bytes>,
    node: N,
}

impl<N> Default for Shards<N> {
    fn default() -> Shards<N> {
        Shards {
            known: RwLock::default(),
            is_any: AtomicBool::new(false),
            keyspaces: RwLock::default(),
        }
    }
}

impl<N: Clone> Shards<N> {
    /// Records the name of a keyspace.
    pub fn name(&self, name: &str, id: KeyspaceId) {
        self.keyspaces.write().unwrap_or_else(PoisonError::into_inner).insert(name.into(), id);
    }

    /// Returns the node that leads the shard with a key of a keyspace, if that is known.
    pub fn near(&self, keyspace: &str, key: &[u8]) -> Option<N> {
        if !self.is_any.load(Ordering::Relaxed) {
            return None;
        }
        let id = *self.keyspaces.read().unwrap_or_else(PoisonError::into_inner).get(keyspace)?;
        self.find(&id.encode(key))
    }

    fn find(&self, key: &[u8]) -> Option<N> {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        let up_to = (Bound::Unbounded, Bound::Included(key));
        let (_, place) = known.range::<[u8], _>(up_to).next_back()?;
        let is_inside = place.end.as_ref().is_none_or(|end| key < &end[..]);
        is_inside.then(|| place.node.clone())
    }

    /// Forgets what some nodes lead.
    pub fn forget(&self, is_it: impl Fn(&N) -> bool) {
        if self.is_any.load(Ordering::Relaxed) {
            let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
            known.retain(|_, place| !is_it(&place.node));
        }
    }

    /// Records that a node leads a shard, in place of what is known of its keys.
    pub fn learn(&self, shard: v1::LedShard, node: N) {
        let v1::LedShard { start, end, .. } = shard;
        if end.as_ref().is_some_and(|end| *end <= start) {
            return;
        }
        let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
        if known.len() >= SHARDS_MAX {
            known.clear();
        }
        let from = known.range::<Bytes, _>(..&start).next_back().map(|(first, _)| first.clone());
        let up_to = end.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let around = (Bound::Included(from.as_ref().unwrap_or(&start)), up_to);
        let is_over = |(first, place): (&Bytes, &Place<N>)| {
            let is_before = place.end.as_ref().is_some_and(|last| *last <= start);
            (!is_before).then(|| first.clone())
        };
        let over: Vec<_> = known.range::<Bytes, _>(around).filter_map(is_over).collect();
        for first in over {
            known.remove(&first);
        }
        known.insert(start, Place { end, node });
        self.is_any.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_word_about_a_key_counts() {
        let shards = Shards::default();
        let learn = |start: &'static str, end: &'static str, node| {
            let end = Some(Bytes::from(end)).filter(|end| !end.is_empty());
            shards.learn(v1::LedShard { start: start.into(), end, leader: String::new() }, node);
        };
        let at = |key: &str| shards.find(key.as_bytes()).unwrap_or(0).to_string();
        assert_eq!(at("a"), "0");
        learn("b", "f", 1);
        learn("m", "", 2);
        assert_eq!(["a", "b", "e", "f", "l", "m", "z"].map(at).join(""), "0110022");
        // The first one was split, and the half was merged with what follows.
        learn("d", "m", 3);
        assert_eq!(["b", "c", "d", "l", "m"].map(at).join(""), "00332");
        learn("b", "", 4);
        learn("c", "b", 9);
        assert_eq!(["a", "b", "z"].map(at).join(""), "044");

        shards.forget(|node| *node == 4);
        assert_eq!(at("b"), "0");

        let led = KeyspaceId(7).range(&("k"..).into());
        shards.learn(v1::LedShard { start: led.start, end: led.end, leader: String::new() }, 5);
        shards.name("users", KeyspaceId(7));
        let found = |keyspace, key: &str| shards.near(keyspace, key.as_bytes()).unwrap_or(0);
        assert_eq!([found("users", "k1"), found("users", "j"), found("other", "k1")], [5, 0, 0]);
    }
}
