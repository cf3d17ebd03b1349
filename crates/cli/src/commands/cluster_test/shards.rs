//! The faults that an operator's commands are: shards are split, merged and moved, nodes drained.

use std::sync::atomic::Ordering;
use std::time::Duration;

use holm_client::{Admin, Error};

use super::clients::{Border, any_key, keyspaces};
use super::{Cluster, tracing_line};
use crate::exit::Result;

/// Number of shards from which each round begins with merges.
const SHARDS_MAX: usize = 16;

/// Maximum time of a merge before a round.
const MERGE_TIME: Duration = Duration::from_secs(10);

impl Cluster {
    /// Merges shards of earlier rounds until there is room for more.
    pub(super) async fn make_room(&mut self) -> Result {
        let admin = Admin::new(&format!("holm://{}", self.network.addresses[0]))?;
        let shards = admin.shards().await.unwrap_or_default();
        // The first shard is on all nodes, so that a merge with it would move the most.
        for shard in shards.iter().skip(1).step_by(2).take(shards.len().saturating_sub(SHARDS_MAX))
        {
            let merged = tokio::time::timeout(MERGE_TIME, admin.merge_shard(shard.shard)).await;
            tracing_line(&format!("merged: {merged:?}"));
        }
        Ok(())
    }

    /// Begins a shard between the keyspaces of a round, if a node can be asked. If one begins there
    /// already, begins another at one of their lists.
    pub(super) async fn split(&mut self, round: u64, border: &Border) -> Result {
        let keyspaces = keyspaces(round);
        let (keyspace, key) = match border.is_split.load(Ordering::Relaxed) {
            false => (&keyspaces[1], String::new()),
            true => (&keyspaces[self.random.below(2) as usize], any_key(&mut self.random)),
        };
        let at = format!("{keyspace}/{key}");
        // Through the API of etcd, all lists are in one keyspace, under typed keys.
        let (keyspace, key) = match self.etcd {
            Some(_) => ("etcd", typed::encode(&at.as_bytes())),
            None => (&keyspace[..], key.into_bytes()),
        };
        for address in &self.network.addresses {
            let split = Admin::new(&format!("holm://{address}"))?.split_shard(keyspace, &key).await;
            tracing_line(&format!("split at {at}: {split:?}"));
            match split {
                Ok(_) => border.is_split.store(true, Ordering::Relaxed),
                Err(Error::Unreachable { .. }) => continue,
                // A fault was in the way.
                Err(_) => {}
            }
            break;
        }
        Ok(())
    }

    /// Merges one of the last shards, which have the lists of this round, with the next one. That
    /// may have to wait for other faults.
    pub(super) async fn merge(&mut self, border: &Border, at_most: Duration) {
        let address = &self.network.addresses[0];
        let Ok(admin) = Admin::new(&format!("holm://{address}")) else { return };
        let draw = self.random.below(2) as usize;
        border.is_split.store(false, Ordering::Relaxed);
        let merged = async {
            match admin.shards().await?.iter().rev().nth(1 + draw) {
                Some(shard) => admin.merge_shard(shard.shard).await.map(Some),
                None => Ok(None),
            }
        };
        let merged = tokio::time::timeout(at_most, merged).await;
        tracing_line(&format!("merged: {merged:?}"));
    }

    /// Begins to empty a node, which goes on until it starts again.
    pub(super) async fn drain(&self, at: usize, at_most: Duration) {
        let address = &self.network.addresses[at];
        let Ok(admin) = Admin::new(&format!("holm://{address}")) else { return };
        let drained = async {
            let status = admin.cluster().await?;
            let member = status.members.iter().find(|member| member.address == *address);
            admin.drain_node(member.map_or(0, |member| member.node)).await
        };
        let drained = tokio::time::timeout(at_most, drained).await;
        tracing_line(&format!("drained: {drained:?}"));
    }

    /// Moves a copy of a shard to another node, which may go on after this returns.
    pub(super) async fn move_shard(&mut self, at_most: Duration) {
        let address = &self.network.addresses[self.random.below(self.nodes.len() as u64) as usize];
        let Ok(admin) = Admin::new(&format!("holm://{address}")) else { return };
        let random = &mut self.random;
        let moved = async {
            let (status, shards) = (admin.cluster().await?, admin.shards().await?);
            let mut any = |nodes: &[u64]| match nodes.len() {
                0 => 0,
                count => nodes[random.below(count as u64) as usize],
            };
            // The first one is on all nodes.
            let numbers: Vec<_> = shards.iter().skip(1).map(|shard| shard.shard).collect();
            // The last ones have the lists of this round.
            let shard = any(&numbers[numbers.len().saturating_sub(3)..]);
            let nodes = shards.iter().find(|it| it.shard == shard).map(|it| it.nodes.clone());
            let (nodes, all) = (nodes.unwrap_or_default(), status.members.iter());
            let others: Vec<_> =
                all.map(|member| member.node).filter(|node| !nodes.contains(node)).collect();
            let (from, to) = (any(&nodes), any(&others));
            tracing_line(&format!("move shard {shard} from node {from} to node {to}"));
            admin.move_shard(shard, from, to).await
        };
        // Without such a shard or node it is refused.
        let moved = tokio::time::timeout(at_most, moved).await;
        tracing_line(&format!("moved: {moved:?}"));
    }
}
