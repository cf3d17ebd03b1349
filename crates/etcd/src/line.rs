//! The line in which the servers of a database in several shards wait to write.
//!
//! All of them write the row with the newest revision, and the server that wrote last wins again
//! and again. The others get the lock of that row only after some attempts, each of which is a
//! commit in several shards: half as many puts were made so, and some waited for a second. So they
//! first take the lock of a key that has no row.
//!
//! Only fairness depends on this: each commit still checks what it has read.

use std::sync::Arc;
use std::time::Duration;

use holm_client::Transaction;
use tokio::time::{Instant, timeout};

use crate::store::{LINE, Store};

/// How long a server keeps the lock while it has more to write.
const KEPT_FOR: Duration = Duration::from_millis(10);

/// How long a server waits for the lock. Its holder may be gone, which shows only seconds later.
const PATIENCE: Duration = Duration::from_millis(500);

/// How long it then writes without the lock. A silent holder keeps that about as long.
const PASSED_FOR: Duration = Duration::from_secs(3);

/// Tells whether the database is in several shards now.
pub(crate) type HasShards = Arc<dyn Fn() -> bool + Send + Sync>;

/// The place of one server in the line.
pub(crate) struct Line {
    store: Store,
    has_shards: HasShards,
    /// The transaction with the lock, and since when it has that.
    held: Option<(Transaction, Instant)>,
    /// When the last wait was given up.
    given_up: Option<Instant>,
}

impl Line {
    pub(crate) fn new(store: Store, has_shards: HasShards) -> Line {
        Line { store, has_shards, held: None, given_up: None }
    }

    /// Waits until this server is to write, or for too long.
    pub(crate) async fn enter(&mut self) {
        if self.held.as_ref().is_some_and(|(_, since)| since.elapsed() >= KEPT_FOR) {
            self.leave();
        }
        let is_passed = self.given_up.is_some_and(|since| since.elapsed() < PASSED_FOR);
        if self.held.is_some() || is_passed || !(self.has_shards)() {
            return;
        }
        let mut txn = self.store.db.transaction().label("etcd").begin();
        let locking = txn.get_for_update(&self.store.revisions, typed::encode(&LINE));
        match timeout(PATIENCE, locking).await {
            Ok(Ok(_)) => self.held = Some((txn, Instant::now())),
            Ok(Err(_)) => {}
            Err(_) => self.given_up = Some(Instant::now()),
        }
    }

    /// Lets the next server write.
    pub(crate) fn leave(&mut self) {
        let Some((mut txn, _)) = self.held.take() else { return };
        // A commit goes to one shard, and a rollback to all.
        if txn.delete(&self.store.revisions, typed::encode(&LINE)).is_ok() {
            tokio::spawn(async move { txn.commit().await.is_ok() });
        }
    }
}
