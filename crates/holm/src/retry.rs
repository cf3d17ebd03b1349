//! Runs a transaction again until it commits, as [`transaction::Retry`] decides, and pauses the
//! thread in between; also for closures with their own error type.

use base::Timestamp;
use bytes::Bytes;
use env::SeededRandom;
use transaction::{Error, Result};

use crate::db::Inner;
use crate::{Db, Transaction, TransactionBuilder};

/// State carried from one attempt to the next.
pub(crate) struct Retry(transaction::Retry);

impl Retry {
    pub(crate) fn new() -> Retry {
        Retry(transaction::Retry::default())
    }

    /// Returns the age that the next attempt has.
    pub(crate) fn age(&self) -> Option<Timestamp> {
        self.0.age()
    }

    /// Returns the engine keys to lock before the next attempt, in this order.
    pub(crate) fn keys_to_lock(&self) -> Vec<Bytes> {
        let keys = self.0.keys_to_lock().into_iter();
        keys.map(|(keyspace, key)| keyspace.id.encode(key).into()).collect()
    }

    /// Records a failed attempt and pauses; returns the error if there is to be no further attempt.
    pub(crate) fn failed(&mut self, error: Error, age: Timestamp, db: &Inner) -> Result<()> {
        self.0.began(age);
        let pause = self.0.failed(error, |n| SeededRandom::new(db.next_seed()).below(n))?;
        if !pause.is_zero() {
            db.environment.clock.pause(pause);
        }
        Ok(())
    }
}

impl Db {
    /// As [`Db::transact`], for a closure with its own error type, to which `?` can convert any
    /// error: `Box<dyn Error + Send + Sync>`, `anyhow::Error`, or an enumeration.
    ///
    /// ```
    /// # let directory = std::env::temp_dir().join(format!("holm-try-{}", std::process::id()));
    /// # let _ = std::fs::remove_dir_all(&directory);
    /// # let db = holm::Db::open(&directory)?;
    /// # let stock = db.keyspace("stock")?;
    /// # db.put(&stock, "apples", "12 or so")?;
    /// let sold = db.try_transact(|txn| -> Result<u64, Box<dyn std::error::Error + Send + Sync>> {
    ///     let apples = txn.get(&stock, "apples")?.unwrap_or_default();
    ///     let left = std::str::from_utf8(&apples)?.parse::<u64>()?;
    ///     txn.put(&stock, "apples", (left - 1).to_string())?;
    ///     Ok(left - 1)
    /// });
    /// assert!(sold.unwrap_err().is::<std::num::ParseIntError>());
    /// # drop((stock, db));
    /// # std::fs::remove_dir_all(&directory)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// The closure's error, and nothing is written then; as [`Db::transact`].
    pub fn try_transact<R, E: From<Error>>(
        &self,
        f: impl FnMut(&mut Transaction) -> std::result::Result<R, E>,
    ) -> std::result::Result<R, E> {
        self.transaction().try_run(f)
    }
}

impl TransactionBuilder {
    /// As [`TransactionBuilder::run`], for a closure with its own error type; see
    /// [`Db::try_transact`].
    ///
    /// # Errors
    /// As [`Db::try_transact`].
    pub fn try_run<R, E: From<Error>>(
        self,
        mut f: impl FnMut(&mut Transaction) -> std::result::Result<R, E>,
    ) -> std::result::Result<R, E> {
        let mut own = None;
        let done = self.run(|txn| {
            f(txn).map_err(|error| {
                own = Some(error);
                Error::abort("the closure failed")
            })
        });
        match (done, own) {
            // Only the closure aborts; after any other error it was run again, or had succeeded.
            (Err(Error::Aborted(_)), Some(own)) => Err(own),
            (done, _) => done.map_err(E::from),
        }
    }
}
