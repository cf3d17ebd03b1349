//! Connecting to the leader of a cluster directly.
//!
//! ```text
//!   client ── call ──► follower ── the same call ──► leader
//!      ◄──────────── answer, "holm-leader: ADDRESS" ────'
//!      └─ greets that address; if it serves the same database, calls go there from now on
//! ```
//!
//! After a call to the leader was lost, calls go through the other nodes for a while, because they
//! may still reach the leader when this client cannot.
//!
//! A forwarded call costs twice the work and another hop. But clients may be unable to reach the
//! address that the nodes use for the leader, so the client tries it in the background. The same
//! holds for the leaders of single shards ([`protocol::shards`]), and for an address in the refusal
//! of a node that does not reach a leader ([`protocol::THROUGH`]).

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use protocol::v1;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::Remote;
use super::nodes::Node;

/// Time after which an unreachable address is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// The same for the address in a refusal, without which calls may get nowhere.
const DETOUR_RETRY_AFTER: Duration = Duration::from_secs(2);

/// What an answer has told of the node that gave it in truth.
pub(super) enum Heard {
    /// The address of the one that leads the database.
    Leader(String),
    /// One that leads a shard.
    Shard(v1::LedShard),
    /// The address of one that may reach a leader which the server in use does not.
    Detour(String),
}

/// Tries the leader addresses that answers contain, for as long as the database is open.
pub(super) async fn follow(remote: Weak<Remote>, mut heard: mpsc::Receiver<Heard>) {
    let mut unreachable = BTreeMap::<String, Instant>::new();
    while let Some(heard) = heard.recv().await {
        unreachable.retain(|_, since| since.elapsed() < RETRY_AFTER);
        let address = match &heard {
            Heard::Leader(address) | Heard::Detour(address) => address.clone(),
            Heard::Shard(shard) => shard.leader.clone(),
        };
        let pause =
            if matches!(heard, Heard::Detour(_)) { DETOUR_RETRY_AFTER } else { RETRY_AFTER };
        let was_tried = unreachable.get(&address).is_some_and(|since| since.elapsed() < pause);
        let Some(remote) = remote.upgrade().filter(|_| !was_tried) else { continue };
        let is_reached = match heard {
            Heard::Leader(address) => remote.turn_to_leader(&address).await,
            Heard::Shard(shard) => remote.meet_leader_of(shard).await,
            Heard::Detour(address) => remote.take_detour(&address).await,
        };
        if !is_reached {
            tracing::debug!(address, "a leader is asked through another node");
            unreachable.insert(address, Instant::now());
        }
    }
}

impl Remote {
    /// Passes on the leader's address from an answer, to try it.
    pub(super) fn hear_of_leader(&self, address: &str) {
        // If the channel is full, an address is being tried already, which is enough.
        let _ = self.leaders.try_send(Heard::Leader(address.to_string()));
    }

    /// The same for the address in a refusal.
    pub(super) fn hear_of_detour(&self, address: &str) {
        let _ = self.leaders.try_send(Heard::Detour(address.to_string()));
    }

    /// Takes what answers tell of shards.
    pub(super) fn hear_of_shards(&self, shards: Vec<v1::LedShard>) {
        for shard in shards {
            match self.nodes.at(&shard.leader) {
                Some(node) if node.is_known.load(Ordering::Acquire) => {
                    self.shards.learn(shard, node);
                }
                _ => _ = self.leaders.try_send(Heard::Shard(shard)),
            }
        }
    }

    /// Sends calls about a shard to its leader from now on; returns false if that cannot be
    /// reached.
    async fn meet_leader_of(&self, shard: v1::LedShard) -> bool {
        let Some(node) = self.reach(&shard.leader, RETRY_AFTER).await else { return false };
        self.nodes.add(&node);
        self.shards.learn(shard, node);
        true
    }

    /// Sends calls to an address from now on, wherever they have gone meanwhile: the refused ones
    /// try the next server, which may be cut off, too. Returns false if it cannot be reached.
    async fn take_detour(&self, address: &str) -> bool {
        let Some(node) = self.reach(address, DETOUR_RETRY_AFTER).await else { return false };
        if !self.nodes.is_first(&node) {
            // Or the server in this process would get the calls again, which it has just refused.
            node.make_direct();
        }
        self.nodes.turn_to_detour(node);
        true
    }

    /// Returns the server at an address if it responds, unless it has failed within `pause`.
    async fn reach(&self, address: &str, pause: Duration) -> Option<Arc<Node>> {
        let node = self.nodes.at(address).or_else(|| Node::new(address, &self.options).ok());
        let node = node.filter(|node| !node.failed_within(pause))?;
        let is_met = node.is_known.load(Ordering::Acquire)
            || self.meet(&node, self.options.connect_timeout).await.is_ok();
        is_met.then_some(node)
    }

    /// Sends calls to the leader's address from now on; returns false if it cannot be reached.
    pub(super) async fn turn_to_leader(&self, address: &str) -> bool {
        let left = self.nodes.in_use();
        if left.address == address {
            return true;
        }
        let known = self.nodes.at(address).map_or_else(|| Node::new(address, &self.options), Ok);
        let Ok(leader) = known else { return false };
        if leader.failed_within(RETRY_AFTER) {
            return false;
        }
        let met = self.meet(&leader, self.options.connect_timeout).await.is_ok();
        if met {
            self.nodes.turn_to_node(leader, &left);
        }
        met
    }
}
