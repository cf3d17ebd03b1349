//! Commits in several shards wait for the locks that others hold on the keys that they write.
//!
//! ```text
//!   shards that have had locks lately, one after the other       all shards
//!   LockKeys, only those that are held ── in line ── taken ──►   the commit ──► Rollback
//! ```
//!
//! This comes before the promises. A commit that waited with those would keep the holder of the
//! lock from reading their keys. Shards without locks are not asked ([`node::Node::note_locks`]).
//!
//! A batch that is not sent for the first time may have lost a conflict. It locks all keys that it
//! names, held or not, before it reads.
//!
//! The locks have a short lease, which this node renews. So they end soon if it fails.
//!
//! # Invariants
//! * Only fairness depends on this: if a shard fails to answer, the commit goes on. So does one
//!   that had locks of its own and is sent again, if the shard takes its name for ended.
//! * A transaction waits for one lock at a time, as the search for deadlocks expects.

use std::sync::Arc;
use std::time::Duration;

use base::key;
use bytes::Bytes;
use holm::Error;
use protocol::error::{from_status, to_status};
use protocol::lifetimes::LIFETIMES;
use protocol::v1::{self, Keys, LockKeysRequest, LockKeysResponse};
use protocol::{NODE_LEASE_MS, ids};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::{Response, Status};
use transaction::check::ITEMS_MAX;

use super::several::txn_id;
use super::{At, Gateway, Head, Shard};
use crate::host::Host;
use crate::service::Answered;

/// Time between two renewals of a lease.
const RENEWED_EVERY: Duration = Duration::from_millis(NODE_LEASE_MS as u64 / 3);

/// Which of its keys a commit locks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Which {
    /// Those that other transactions have locked, so that it waits for them.
    Held,
    /// All, so that others wait with their writes.
    All,
}

/// The locks that a commit has waited for. They are released when this is dropped.
pub(super) struct Held<'g> {
    gateway: &'g Gateway,
    id: Option<v1::TxnId>,
    label: String,
    /// True if its client has taken locks under its name. Once they are lost, it must not get any.
    has_own: bool,
    /// The shards in which it may have some.
    shards: Vec<u64>,
    /// A task for each shard that has given it some. The set is made with the first of them.
    renewals: Option<JoinSet<()>>,
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.release();
    }
}

impl<'g> Held<'g> {
    pub(super) fn new(
        gateway: &'g Gateway,
        id: Option<v1::TxnId>,
        label: &str,
        has_own: bool,
    ) -> Held<'g> {
        Held { gateway, id, label: label.to_string(), has_own, shards: Vec::new(), renewals: None }
    }

    /// Takes the locks of keys, in line with other transactions. `keys` returns the engine's keys
    /// and the memory that waits with them, in bytes. It is called only if a shard is asked.
    ///
    /// Returns the status of a deadlock, if this transaction was chosen to end it.
    ///
    /// # Errors
    /// `Busy` if there is no such memory.
    pub(super) async fn lock(
        &mut self,
        which: Which,
        shards: &[&Shard],
        head: &Head,
        keys: impl FnOnce() -> (Vec<Bytes>, usize),
    ) -> Answered<Option<Status>> {
        let (only_held, node) = (which == Which::Held, &self.gateway.node);
        let is_asked = |shard: &Shard| !only_held || node.may_have_locks(shard.place.shard);
        if !shards.iter().any(|shard| is_asked(shard)) {
            return Ok(None);
        }
        let (mut all, bytes) = keys();
        let room = self.gateway.host.semaphores.enter_transaction(bytes);
        let _room = room.map_err(|error| to_status(&error))?;
        // In one order, so that commits do not end each other.
        all.sort_unstable();
        all.dedup();
        let mut left = &all[..];
        while let Some(first) = left.first() {
            let newer = self.newer_gateway();
            let gateway = newer.as_deref().unwrap_or(self.gateway);
            let Ok(shard) = gateway.find(first) else { break };
            let its;
            (its, left) = left.split_at(left.partition_point(|key| shard.keys.contains(key)));
            let keys = if is_asked(shard) { gateway.by_keyspace(its) } else { Vec::new() };
            if keys.is_empty() {
                continue;
            }
            let (id, label) = (self.id, self.label.clone());
            // An earlier attempt that was given up in line has ended the name.
            let may_reuse_id = !self.has_own || !ids::is_of_client(txn_id(id).home);
            let short = LockKeysRequest {
                lease_ms: NODE_LEASE_MS,
                // Its call has given way already, or has precedence.
                has_locks: true,
                without_values: true,
                ..Default::default()
            };
            let asked = LockKeysRequest { id, label, keys, only_held, may_reuse_id, ..short };
            self.shards.push(shard.place.shard);
            match gateway.lock_held(shard, head, asked).await {
                Ok(taken) if taken.get_ref().values.is_empty() => _ = self.shards.pop(),
                Err(status) if is_deadlock(&status) => {
                    self.release();
                    return Ok(Some(status));
                }
                Ok(_) => {
                    let renewal = renew(gateway.host.clone(), shard.place.shard, id);
                    self.renewals.get_or_insert_default().spawn(renewal);
                }
                Err(_) => {}
            }
        }
        Ok(None)
    }

    /// Returns the node's current gateway, if that has changed and this may have waited.
    pub(super) fn newer_gateway(&self) -> Option<Arc<Gateway>> {
        self.shards.first()?;
        self.gateway.host.gateway().filter(|now| !Arc::ptr_eq(&now.map, &self.gateway.map))
    }

    fn release(&mut self) {
        self.renewals = None;
        if !self.shards.is_empty() {
            let newer = self.newer_gateway();
            let gateway = newer.as_deref().unwrap_or(self.gateway);
            gateway.roll_back_in(self.shards.drain(..).collect(), txn_id(self.id));
        }
    }
}

/// Keeps the locks of a transaction in a shard, until the task is ended.
async fn renew(host: Arc<Host>, shard: u64, id: Option<v1::TxnId>) {
    // Not the newest timestamp, for which the first shard would have to be asked.
    let transactions = vec![v1::LiveTransaction { id, read_ts: txn_id(id).start.raw() }];
    let alive = v1::KeepAliveRequest { transactions, ..Default::default() };
    loop {
        sleep(RENEWED_EVERY).await;
        if let Some(gateway) = host.gateway()
            && let Some(shard) = gateway.numbered(shard)
        {
            // Locks that are lost may cost the commit an attempt.
            _ = gateway.ask(shard, &Head::default(), alive.clone()).await;
        }
    }
}

fn is_deadlock(status: &Status) -> bool {
    matches!(from_status(status, ""), Error::Deadlock { .. })
}

impl Gateway {
    /// Returns ascending keys of the engine as clients name them, if clients can lock them.
    fn by_keyspace(&self, keys: &[Bytes]) -> Vec<Keys> {
        let id_of = |key: &Bytes| key::decode(key).map(|(id, _)| id);
        let sets = keys.chunk_by(|a, b| id_of(a) == id_of(b)).filter_map(|keys| {
            let name = self.names.name_of(id_of(&keys[0])?).filter(|name| **name != *LIFETIMES)?;
            Some(Keys {
                keyspace: name.to_string(),
                keys: keys.iter().map(key::user_key).collect(),
            })
        });
        sets.collect()
    }

    /// Locks those of some keys of a shard that other transactions have locked.
    pub(super) async fn lock_held(
        &self,
        shard: &Shard,
        head: &Head,
        mut asked: LockKeysRequest,
    ) -> Answered<Response<LockKeysResponse>> {
        if let At::Here(led) = &shard.at
            && asked.only_held
        {
            let (name, mut left) = (txn_id(asked.id), ITEMS_MAX);
            for Keys { keyspace, keys } in &mut asked.keys {
                let id = self.keyspace(keyspace).await?;
                keys.retain(|key| led.shard.is_locked_against(&name, &id.encode(key)));
                // More may be in a locked range, and would be refused.
                keys.truncate(left);
                left -= keys.len();
            }
            if asked.keys.iter().all(|set| set.keys.is_empty()) {
                return Ok(Response::new(LockKeysResponse::default()));
            }
        }
        self.lock_in(shard, head, asked).await
    }
}
