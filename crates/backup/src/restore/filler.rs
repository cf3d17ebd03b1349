//! Writes the rows and lifetimes of a restore to the database, several transactions at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chrono::Utc;
use futures_util::future::try_join_all;
use holm_client::{Bytes, Database, Durability, Keyspace};
use tokio::task::JoinSet;

use super::Target;
use super::notes::{self, Claim};
use crate::error::{Error, Result};
use crate::lifetimes::Lifetimes;

/// Size of a transaction in bytes and rows.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_ROWS: usize = 1024;

// Each row may lie in another shard.
const _: () = assert!(BATCH_ROWS < base::limits::TRANSACTION_SHARDS_MAX);

/// How often a transaction is tried.
const ATTEMPTS: u32 = 100;

/// Lifetimes that are set in one transaction. Each writes the value again.
const LIFETIMES_AT_ONCE: usize = 500;

/// Values of those that are read at the same time.
const READ_AT_ONCE: usize = 16;

/// Rows for one transaction.
#[derive(Default, Clone)]
pub(super) struct Batch {
    rows: Vec<(Keyspace, Bytes, Option<Bytes>)>,
    bytes: usize,
    /// Those of the keyspaces of the rows.
    claims: Vec<Arc<Claim>>,
}

impl Batch {
    pub(super) fn add(&mut self, target: &Target, key: Bytes, value: Option<Bytes>) {
        let is_new = |claim: &&Arc<Claim>| !self.claims.iter().any(|it| Arc::ptr_eq(it, claim));
        let claim = target.claim.as_ref().filter(is_new).cloned();
        self.claims.extend(claim);
        self.bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
        self.rows.push((target.keyspace.clone(), key, value));
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= BATCH_BYTES || self.rows.len() >= BATCH_ROWS
    }
}

async fn commit(db: &Database, durability: Durability, batch: &Batch) -> holm_client::Result<()> {
    let mut txn = db.transaction().durability(durability).label("restore").begin();
    let claims: Vec<&Claim> = batch.claims.iter().map(Arc::as_ref).collect();
    notes::check(&txn, &claims).await?;
    for (keyspace, key, value) in &batch.rows {
        match value {
            Some(value) => txn.put(keyspace, key, value)?,
            None => txn.delete(keyspace, key)?,
        }
    }
    txn.commit().await.map(drop)
}

/// Writes rows to the database.
pub(super) struct Filler<'r> {
    db: &'r Database,
    /// A server may be restarted meanwhile, and must not lose rows then.
    durability: Durability,
    rows: u64,
    progress: Option<&'r (dyn Fn(u64) + Send + Sync)>,
    running: JoinSet<holm_client::Result<()>>,
}

impl<'r> Filler<'r> {
    pub(super) fn new(
        db: &'r Database,
        durability: Durability,
        progress: Option<&'r (dyn Fn(u64) + Send + Sync)>,
    ) -> Filler<'r> {
        Filler { db, durability, rows: 0, progress, running: JoinSet::new() }
    }

    /// Returns the number of rows so far.
    pub(super) fn rows(&self) -> u64 {
        self.rows
    }

    pub(super) async fn write(&mut self, batch: Batch, at_once: usize) -> Result<()> {
        if batch.rows.is_empty() {
            return Ok(());
        }
        self.rows += batch.rows.len() as u64;
        if let Some(progress) = self.progress {
            progress(self.rows);
        }
        self.wait(at_once - 1).await?;
        let (db, durability) = (self.db.clone(), self.durability);
        self.running.spawn(async move {
            let mut attempt = 1;
            loop {
                match commit(&db, durability, &batch).await {
                    Err(error) if error.is_retryable() && attempt < ATTEMPTS => attempt += 1,
                    ended => return ended,
                }
            }
        });
        Ok(())
    }

    /// Waits until no more than some transactions are left.
    pub(super) async fn wait(&mut self, left: usize) -> Result<()> {
        while self.running.len() > left
            && let Some(ended) = self.running.join_next().await
        {
            ended.map_err(|error| Error::Invalid(error.to_string()))??;
        }
        Ok(())
    }

    pub(super) async fn set_lifetimes(
        &mut self,
        targets: &BTreeMap<String, Target>,
        lifetimes: Lifetimes,
    ) -> Result<()> {
        let now_ms = || u64::try_from(Utc::now().timestamp_millis()).unwrap_or_default();
        let all: Vec<_> = lifetimes.into_all().collect();
        let mut left: Vec<&[(String, Bytes, u64)]> = all.chunks(LIFETIMES_AT_ONCE).rev().collect();
        while let Some(some) = left.pop() {
            let names: BTreeSet<&String> = some.iter().map(|(name, ..)| name).collect();
            let claims = names.into_iter().filter_map(|name| targets.get(name)?.claim.as_deref());
            let claims: Vec<&Claim> = claims.collect();
            let txn = self.db.transaction().durability(self.durability).label("restore");
            let set = txn.run(async |txn| {
                notes::check(txn, &claims).await?;
                for few in some.chunks(READ_AT_ONCE) {
                    let mut reads = Vec::new();
                    for (name, key, _) in few {
                        reads.extend(targets.get(name).map(|it| txn.get(&it.keyspace, key)));
                    }
                    let mut values = try_join_all(reads).await?.into_iter();
                    for (name, key, until_ms) in few {
                        let Some(Target { keyspace, .. }) = targets.get(name) else { continue };
                        let Some(value) = values.next().flatten() else { continue };
                        let left = Duration::from_millis(until_ms.saturating_sub(now_ms()));
                        // Then the lifetime needs no read of its own.
                        txn.put(keyspace, key, value)?;
                        txn.set_lifetime(keyspace, key, left).await?;
                    }
                }
                Ok(())
            });
            match set.await {
                // The values are large.
                Err(holm_client::Error::TooLarge { .. }) if some.len() > 1 => {
                    let (some, others) = some.split_at(some.len() / 2);
                    left.extend([others, some]);
                }
                ended => ended?,
            }
        }
        Ok(())
    }
}
