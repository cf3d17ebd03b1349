//! Writes the rows and lifetimes of a restore to the database, several transactions at once.

use std::sync::Arc;
use std::time::{Duration, Instant};

use base::Portion;
use chrono::Utc;
use holm_client::{Bytes, Database, Durability, Keyspace, Transaction};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::Target;
use super::notes::{self, Claim};
use crate::error::{Error, Result};

/// Size of a transaction in rows.
const BATCH_ROWS: usize = 1024;

// Each row may lie in another shard.
const _: () = assert!(BATCH_ROWS + LIFETIME_ROWS < base::limits::TRANSACTION_SHARDS_MAX);

/// How far this machine's clock may be ahead of the database's and still count.
const AHEAD_MAX: Duration = Duration::from_secs(30 * 60);

/// How often a transaction is tried.
const ATTEMPTS: u32 = 100;

/// Rows that the database writes or deletes for a lifetime.
const LIFETIME_ROWS: usize = 3;

/// What is to become of a key.
#[derive(Clone)]
pub(super) struct Row {
    pub(super) key: Bytes,
    pub(super) value: Option<Bytes>,
    /// The end of its lifetime.
    pub(super) until_ms: Option<u64>,
}

/// Rows for one transaction.
#[derive(Default, Clone)]
pub(super) struct Batch {
    rows: Vec<(Keyspace, Row)>,
    /// With the rows of their lifetimes.
    count: usize,
    bytes: usize,
    /// Those of the keyspaces of the rows.
    claims: Vec<Arc<Claim>>,
}

impl Batch {
    pub(super) fn add(&mut self, target: &Target, row: Row) {
        let is_new = |claim: &&Arc<Claim>| !self.claims.iter().any(|it| Arc::ptr_eq(it, claim));
        let claim = target.claim.as_ref().filter(is_new).cloned();
        self.claims.extend(claim);
        self.count += 1 + row.until_ms.map_or(0, |_| LIFETIME_ROWS);
        self.bytes += row.key.len() + row.value.as_ref().map_or(0, Bytes::len);
        self.rows.push((target.keyspace.clone(), row));
    }
}

/// Returns the time by which lifetimes are judged: this machine's, unless that is far ahead of the
/// database's, which would leave keys out. `committed` is when the restore last wrote there.
async fn now_ms(txn: &Transaction, committed: Instant) -> holm_client::Result<u64> {
    let there_ms = txn.read_timestamp().await?.wall_ms();
    let here_ms = u64::try_from(Utc::now().timestamp_millis()).unwrap_or_default();
    let ahead = Duration::from_millis(here_ms.saturating_sub(there_ms));
    Ok(if ahead > committed.elapsed() + AHEAD_MAX { there_ms } else { here_ms })
}

async fn commit(
    db: &Database,
    durability: Durability,
    batch: &Batch,
    committed: Instant,
) -> holm_client::Result<()> {
    let mut txn = db.transaction().durability(durability).label("restore").begin();
    let claims: Vec<&Claim> = batch.claims.iter().map(Arc::as_ref).collect();
    notes::check(&txn, &claims).await?;
    let has_lifetimes = batch.rows.iter().any(|(_, row)| row.until_ms.is_some());
    let now_ms = if has_lifetimes { now_ms(&txn, committed).await? } else { 0 };
    for (keyspace, Row { key, value, until_ms }) in &batch.rows {
        match (value, until_ms.map(|until_ms| until_ms.saturating_sub(now_ms))) {
            (None, _) | (_, Some(0)) => txn.delete(keyspace, key)?,
            (Some(value), None) => txn.put(keyspace, key, value)?,
            (Some(value), Some(left_ms)) => {
                txn.put(keyspace, key, value)?;
                txn.set_lifetime(keyspace, key, Duration::from_millis(left_ms)).await?;
            }
        }
    }
    txn.commit().await.map(drop)
}

/// Writes rows to the database.
pub(super) struct Filler<'r> {
    db: &'r Database,
    /// A server may be restarted meanwhile, and must not lose rows then.
    durability: Durability,
    /// When the last transaction was committed; at first, the beginning.
    committed: watch::Sender<Instant>,
    rows: u64,
    progress: Option<&'r (dyn Fn(u64) + Send + Sync)>,
    portion: Portion,
    /// Each returns its bytes, and the time that it took.
    running: JoinSet<holm_client::Result<(usize, Duration)>>,
}

impl<'r> Filler<'r> {
    pub(super) fn new(
        db: &'r Database,
        durability: Durability,
        progress: Option<&'r (dyn Fn(u64) + Send + Sync)>,
    ) -> Filler<'r> {
        let (portion, committed) = (Portion::default(), watch::Sender::new(Instant::now()));
        Filler { db, durability, committed, rows: 0, progress, portion, running: JoinSet::new() }
    }

    pub(super) fn is_full(&self, batch: &Batch) -> bool {
        batch.bytes >= self.portion.bytes() || batch.count >= BATCH_ROWS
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
        let (db, durability, committed) =
            (self.db.clone(), self.durability, self.committed.clone());
        self.running.spawn(async move {
            let (mut attempt, sent) = (1, Instant::now());
            loop {
                let last = *committed.borrow();
                match commit(&db, durability, &batch, last).await {
                    Err(error) if error.is_retryable() && attempt < ATTEMPTS => attempt += 1,
                    ended => break ended?,
                }
            }
            committed.send_replace(Instant::now());
            Ok((batch.bytes, sent.elapsed()))
        });
        Ok(())
    }

    /// Waits until no more than some transactions are left.
    pub(super) async fn wait(&mut self, left: usize) -> Result<()> {
        while self.running.len() > left
            && let Some(ended) = self.running.join_next().await
        {
            let (bytes, time) = ended.map_err(|error| Error::Invalid(error.to_string()))??;
            self.portion.took(bytes, time);
        }
        Ok(())
    }
}
