//! Retrying transactions until they commit. [`types::Retry`] decides when; this module pauses
//! the task in between, and supports closures with their own error types.

use std::hash::{BuildHasher, RandomState};

use base::Timestamp;
use bytes::Bytes;
use env::SeededRandom;
use tokio::time::sleep;
use types::{Error, KeyspaceName, Result};

use crate::database::Database;
use crate::transaction::{Core, Transaction, TransactionBuilder};

pub(crate) async fn transact<R>(
    builder: TransactionBuilder,
    mut f: impl AsyncFnMut(&mut Transaction) -> Result<R>,
) -> Result<R> {
    let mut retry = Retry::new(builder.db.clone());
    loop {
        let mut txn = retry.begin(&builder);
        let done = match retry.lock_lost(&mut txn).await {
            Ok(()) => f(&mut txn).await,
            // The closure may do without that right. The key is left out from now on.
            Err(Error::Denied(_)) => {
                txn.rollback().await;
                continue;
            }
            Err(error) => Err(error),
        };
        // The closure may have converted the conflict to another error, or ignored it.
        let done = match txn.lost.take() {
            Some(error) => Err(error),
            None => done,
        };
        let read_ts = txn.known_read_timestamp();
        match &txn.core {
            #[cfg(feature = "remote")]
            Core::Remote(txn) => {
                let gathered = txn.gathered();
                retry.so_far.ran(&gathered.reads, &gathered.writes, txn.may_have_locks());
            }
            #[cfg(feature = "embedded")]
            Core::Embedded(_) => {}
        }
        let error = match done {
            Ok(result) => match txn.commit().await {
                Ok(_) => return Ok(result),
                Err(error) => error,
            },
            Err(error) => {
                txn.rollback().await;
                error
            }
        };
        retry.failed(error, read_ts).await?;
    }
}

/// State carried from one attempt to the next.
pub(crate) struct Retry {
    db: Database,
    pub(crate) so_far: types::Retry,
    /// Keys that the user may not lock: that takes the rights to read and to write.
    denied: Vec<(KeyspaceName, Bytes)>,
}

impl Retry {
    pub(crate) fn new(db: Database) -> Retry {
        Retry { db, so_far: types::Retry::default(), denied: Vec::new() }
    }

    /// Begins the next attempt.
    pub(crate) fn begin(&self, builder: &TransactionBuilder) -> Transaction {
        let mut builder = builder.clone();
        builder.settings.age = self.so_far.age();
        builder.begin()
    }

    /// Locks the keys that [`types::Retry`] names after several conflicts.
    pub(crate) async fn lock_lost(&mut self, txn: &mut Transaction) -> Result<()> {
        for lost @ (keyspace, key) in self.so_far.keys_to_lock() {
            if !self.denied.contains(lost)
                && let Some(keyspace) = self.db.known_keyspace(keyspace)
                && let Err(error) = txn.get_for_update(&keyspace, key).await
            {
                self.denied.extend(matches!(error, Error::Denied(_)).then(|| lost.clone()));
                return Err(error);
            }
        }
        Ok(())
    }

    /// Records a failed attempt and its read timestamp, if one was chosen, and pauses. Returns the
    /// error if there is to be no further attempt.
    pub(crate) async fn failed(&mut self, error: Error, read_ts: Option<Timestamp>) -> Result<()> {
        if let Some(read_ts) = read_ts {
            self.so_far.began(read_ts);
        }
        let pause = self.so_far.failed(error, below)?;
        if !pause.is_zero() {
            sleep(pause).await;
        }
        Ok(())
    }
}

/// Returns a random number below `n`.
pub(crate) fn below(n: u64) -> u64 {
    // The standard library seeds its hash maps from the system's entropy.
    SeededRandom::new(RandomState::new().hash_one(0)).below(n)
}

impl Database {
    /// As [`Database::transact`], for a closure with its own error type, into which `?` converts
    /// any [`Error`]: `Box<dyn std::error::Error + Send + Sync>`, `anyhow::Error`, or an
    /// enumeration.
    ///
    /// # Errors
    /// The closure's error, and nothing is written then; as [`Database::transact`].
    pub async fn try_transact<R, E: From<Error>>(
        &self,
        f: impl AsyncFnMut(&mut Transaction) -> std::result::Result<R, E>,
    ) -> std::result::Result<R, E> {
        self.transaction().try_run(f).await
    }
}

impl TransactionBuilder {
    /// As [`TransactionBuilder::run`], for a closure with its own error type; see
    /// [`Database::try_transact`].
    ///
    /// # Errors
    /// As [`Database::try_transact`].
    pub async fn try_run<R, E: From<Error>>(
        self,
        mut f: impl AsyncFnMut(&mut Transaction) -> std::result::Result<R, E>,
    ) -> std::result::Result<R, E> {
        let mut own = None;
        let done = self.run(async |txn| {
            f(txn).await.map_err(|error| {
                own = Some(error);
                Error::abort("the closure failed")
            })
        });
        match (done.await, own) {
            // Only the closure returns `Aborted`. After any other error, the closure ran again or
            // had succeeded.
            (Err(Error::Aborted(_)), Some(own)) => Err(own),
            (done, _) => done.map_err(E::from),
        }
    }
}
