//! The calls for the nodes and shards of a cluster.

use bytes::Bytes;
use protocol::v1::{
    self, MembersResponse as ClusterStatus, ResolvedDeadlock, RunningTransaction, Shard,
};
use tonic::Response;
use types::{Error, Result};

use super::doubt::Doubt;
use super::{Admin, LEADER_TIME, is_elsewhere, is_lost};
use crate::remote::failure::Meaning;

impl Admin {
    /// Returns the nodes of the server's cluster, their state, and recommended actions. A
    /// standalone server is the only node.
    ///
    /// # Errors
    /// Network errors.
    pub async fn cluster(&self) -> Result<ClusterStatus> {
        self.repeat(|| async { self.node().await.members(v1::MembersRequest {}).await }).await
    }

    /// Creates a new cluster whose first node is this server, if it is waiting to join one. Safe to
    /// repeat: any other server stays as it is.
    ///
    /// # Errors
    /// Network errors.
    pub async fn found_cluster(&self) -> Result<()> {
        // Always the first address: another server might found a second cluster.
        let first = self.servers[0].alone();
        let call = || async { first.any_node().await.found(v1::FoundRequest {}).await };
        first.ask(call, |_, _| false).await.map(drop)
    }

    /// Transfers the leadership of the cluster to a node, or to any other node if none is given.
    ///
    /// # Errors
    /// `Invalid` if that node cannot lead; network errors.
    pub async fn lead(&self, node: Option<u64>) -> Result<()> {
        // In the request, that number means any node.
        if node == Some(0) {
            return Err(Error::Invalid("there is no node 0: `holm cluster` lists them".into()));
        }
        let request = v1::LeadRequest { node: node.unwrap_or(0) };
        let before = if node.is_none() { self.cluster().await?.leader } else { 0 };
        let call = || async {
            let mut cluster = self.node().await;
            if before != 0 {
                // An earlier attempt may have done it, and another one could undo that.
                let now = cluster.members(v1::MembersRequest {}).await?.into_inner().leader;
                if now != 0 && now != before {
                    return Ok(Response::new(v1::LeadResponse {}));
                }
            }
            cluster.lead(request).await
        };
        self.order(&Doubt::shown_by("holm cluster"), call).await.map(drop)
    }

    /// Empties a node of the votes and leaderships of all shards. Returns once other nodes have
    /// them and their data. The node's machine can then be away for a long time. The node remains a
    /// member of the cluster, and gets shards again after its next start.
    ///
    /// # Errors
    /// `Invalid` if there is no such node, or no other can take what it has; network errors.
    pub async fn drain_node(&self, node: u64) -> Result<()> {
        self.drain_node_with(node, |_| ()).await
    }

    /// As [`Admin::drain_node`], and tells `progress` every few seconds which shards are left.
    ///
    /// # Errors
    /// As [`Admin::drain_node`].
    pub async fn drain_node_with(&self, node: u64, mut progress: impl FnMut(&[u64])) -> Result<()> {
        let (request, mut may_hand_over) = (v1::DrainRequest { node }, true);
        let doubt = Doubt::shown_by("holm cluster");
        loop {
            match self.order(&doubt, || async { self.node().await.drain(request).await }).await {
                Ok(drained) if drained.shards.is_empty() => return Ok(()),
                Ok(drained) => progress(&drained.shards),
                // A leader with an older program does not hand over by itself.
                Err(Error::Invalid(what))
                    if may_hand_over && what.contains("another one lead first") =>
                {
                    may_hand_over = false;
                    self.lead(None).await?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Removes a node from the cluster for good. Its directory can be deleted afterwards.
    ///
    /// # Errors
    /// `Invalid` if there is no such node, or if a shard would have no majority without it; network
    /// errors.
    pub async fn remove_node(&self, node: u64) -> Result<()> {
        self.remove(v1::RemoveRequest { node, gives_shards_up: false }).await
    }

    /// As [`Admin::remove_node`], also if the node has shards none of whose nodes answers. Their
    /// keys are lost then.
    ///
    /// # Errors
    /// As [`Admin::remove_node`].
    pub async fn remove_node_and_lose_shards(&self, node: u64) -> Result<()> {
        self.remove(v1::RemoveRequest { node, gives_shards_up: true }).await
    }

    async fn remove(&self, request: v1::RemoveRequest) -> Result<()> {
        let node = request.node;
        let is_member = || async {
            let members = self.cluster().await.map(|cluster| cluster.members);
            members.map(|members| members.iter().any(|member| member.node == node))
        };
        let was_member = is_member().await?;
        let doubt = Doubt::shown_by("holm cluster");
        match self.order(&doubt, || async { self.node().await.remove(request).await }).await {
            // One leader has begun the removal, and the next one knows no such node.
            Err(Error::Invalid(what))
                if was_member && what.contains("there is no node") && !is_member().await? =>
            {
                Ok(())
            }
            removed => removed.map(drop),
        }
    }

    /// Returns the shards of the server's cluster, in the order of their keys; none for a
    /// standalone server.
    ///
    /// # Errors
    /// Network errors.
    pub async fn shards(&self) -> Result<Vec<Shard>> {
        self.repeat(|| async { self.node().await.shards(v1::ShardsRequest { here: false }).await })
            .await
            .map(|listed| listed.shards)
    }

    /// Returns the transactions that hold locks, wait for one or keep what they read: one entry for
    /// each shard.
    ///
    /// # Errors
    /// Network errors.
    pub async fn transactions(&self) -> Result<Vec<RunningTransaction>> {
        let asked = v1::TransactionsRequest::default();
        self.repeat(|| async { self.node().await.transactions(asked).await })
            .await
            .map(|listed| listed.transactions)
    }

    /// Returns the last deadlocks that the servers have resolved, the newest first; none from older
    /// servers.
    ///
    /// # Errors
    /// Network errors.
    pub async fn deadlocks(&self) -> Result<Vec<ResolvedDeadlock>> {
        let asked = v1::TransactionsRequest { deadlocks: true, ..Default::default() };
        self.repeat(|| async { self.node().await.transactions(asked).await })
            .await
            .map(|listed| listed.deadlocks)
    }

    /// Splits a shard in two: the new one has the keys of a keyspace from `key` on, and all that
    /// follow in the old one. Returns its number, also if a shard begins there already.
    /// Transactions reach over both, and the cluster does not merge them by itself.
    ///
    /// # Errors
    /// `Invalid` if a node runs a program that is too old; `NoSuchKeyspace`; network errors.
    pub async fn split_shard(&self, keyspace: &str, key: impl AsRef<[u8]>) -> Result<u64> {
        let key = Bytes::copy_from_slice(key.as_ref());
        let keyspace = keyspace.to_string();
        self.split(v1::SplitRequest { keyspace, key, ..Default::default() }).await
    }

    /// As [`Admin::split_shard`]: the new shard has the keys of a hashed keyspace from a bucket on.
    /// The first one is 0.
    ///
    /// # Errors
    /// As [`Admin::split_shard`]; `Invalid` if there is no such bucket.
    pub async fn split_bucket(&self, keyspace: &str, bucket: u32) -> Result<u64> {
        let (keyspace, bucket) = (keyspace.to_string(), Some(bucket));
        self.split(v1::SplitRequest { keyspace, bucket, ..Default::default() }).await
    }

    async fn split(&self, request: v1::SplitRequest) -> Result<u64> {
        let doubt = Doubt::shown_by("holm cluster shards");
        let again = |failure: &Meaning, passed| {
            doubt.note(failure);
            (is_elsewhere(failure) || is_lost(failure)) && passed < LEADER_TIME
        };
        match self.ask(|| async { self.node().await.split(request.clone()).await }, again).await {
            // The attempt whose answer was lost may have made it.
            Err(error @ Error::Invalid(_)) if doubt.may_have_begun() => {
                let start = v1::Anchor { keyspace: request.keyspace, key: request.key };
                let is_it = |it: &Shard| {
                    it.start.as_ref() == Some(&start)
                        && request.bucket.is_none_or(|bucket| it.bucket == Some(bucket))
                };
                self.shards().await?.into_iter().find(is_it).map(|it| it.shard).ok_or(error)
            }
            split => doubt.end(split).map(|split| split.shard),
        }
    }

    /// Merges a shard with the next one, which ends: its keys belong to the first one then. Returns
    /// the number of the one that has ended. Transactions go on meanwhile.
    ///
    /// # Errors
    /// `Invalid` if there is no such shard, none follows it, or both cannot be on the same nodes;
    /// network errors.
    pub async fn merge_shard(&self, shard: u64) -> Result<u64> {
        let shards = self.shards().await?;
        let at = shards.iter().position(|known| known.shard == shard);
        if at.is_some_and(|at| shards[at].gap.is_some()) {
            let what =
                format!("no shard is known for the keys behind shard {shard}: see `holm cluster`");
            return Err(Error::Invalid(what));
        }
        let next = at.and_then(|at| shards.get(at + 1)).map(|next| next.shard);
        let next = next.ok_or_else(|| {
            Error::Invalid(match at {
                Some(_) => format!("shard {shard} is the last one: there is none to merge it with"),
                None => format!("there is no shard {shard}: `holm cluster shards` lists them"),
            })
        })?;
        let request = v1::MergeRequest { shard, next };
        let doubt = Doubt::shown_by("holm cluster shards");
        let call = || async { self.node().await.merge(request).await };
        loop {
            match self.order(&doubt, call).await {
                Ok(merged) if merged.is_done => return Ok(next),
                Ok(_) => {}
                // An earlier call may have done it, and the first one may be gone by now, too.
                Err(error @ Error::Invalid(_)) if doubt.may_have_begun() => {
                    let shards = doubt.end(self.shards().await)?;
                    let is_gone = shards.iter().all(|it| it.shard != next && it.gap.is_none());
                    return if is_gone { Ok(next) } else { Err(error) };
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Moves a copy of a shard from one node to another. Returns once the other one has the data
    /// and votes. If the call ends early, the move goes on.
    ///
    /// # Errors
    /// `Invalid` if there is no such shard, it is not on the first node, or the second one cannot
    /// take it; network errors.
    pub async fn move_shard(&self, shard: u64, from: u64, to: u64) -> Result<()> {
        let request = v1::MoveRequest { shard, from, to };
        let doubt = Doubt::shown_by("holm cluster shards");
        let call = || async { self.node().await.r#move(request).await };
        while !self.order(&doubt, call).await?.is_done {}
        Ok(())
    }

    /// Lets zones, load and full disks move a shard again after [`Admin::move_shard`]. It is safe
    /// to repeat.
    ///
    /// # Errors
    /// `Invalid` if there is no such shard, it still moves, or has no leader; network errors.
    pub async fn release_shard(&self, shard: u64) -> Result<()> {
        let request = v1::ReleaseShardRequest { shard };
        let doubt = Doubt::shown_by("holm cluster explain");
        let call = || async { self.node().await.release_shard(request).await };
        self.order(&doubt, call).await.map(drop)
    }

    /// Returns sentences that say why a shard is where it is, which node leads it, and what keeps
    /// it from moving.
    ///
    /// # Errors
    /// `Invalid` if there is no such shard; network errors.
    pub async fn explain_shard(&self, shard: u64) -> Result<Vec<String>> {
        self.repeat(|| async { self.node().await.explain(v1::ExplainRequest { shard }).await })
            .await
            .map(|explained| explained.sentences)
    }

    /// Makes a plan to recover the shards that have lost most of their nodes for good: a text,
    /// which says what is lost. Changes nothing.
    ///
    /// # Errors
    /// `Invalid` if the server is no node of a cluster; network errors.
    pub async fn plan_recovery(&self) -> Result<String> {
        self.answer(|| async {
            self.any_node().await.plan_recovery(v1::PlanRecoveryRequest {}).await
        })
        .await
        .map(|planned| planned.plan)
    }

    /// Applies a plan: the shards go on with what the surviving nodes have, and the lost nodes are
    /// given up for good. Returns once each shard has a leader. It is safe to repeat.
    ///
    /// # Errors
    /// `Invalid` if something has changed since the plan was made, or if it may erase an older copy
    /// of lost keys; network errors.
    pub async fn recover(&self, plan: &str) -> Result<()> {
        self.apply_plan(plan, false).await
    }

    /// As [`Admin::recover`], also if a node still has lost keys from before a split. The plan says
    /// how to save them first.
    ///
    /// # Errors
    /// `Invalid` if something has changed since the plan was made; network errors.
    pub async fn recover_erasing_older_copies(&self, plan: &str) -> Result<()> {
        self.apply_plan(plan, true).await
    }

    async fn apply_plan(&self, plan: &str, erase_older_copies: bool) -> Result<()> {
        let request = v1::RecoverRequest { plan: plan.to_string(), erase_older_copies };
        self.answer(|| async { self.any_node().await.recover(request.clone()).await })
            .await
            .map(drop)
    }
}
