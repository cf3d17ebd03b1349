//! Transactions on a local or remote database.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use base::{KeyRange, Timestamp};
use bytes::Bytes;
use types::check::add_to_counter;
use types::{Durability, Error, Isolation, KeyspaceName, Result, Savepoint, TxnId};

use crate::database::{Database, Target};
#[cfg(feature = "embedded")]
use crate::embedded;
use crate::keyspace::Keyspace;
#[cfg(feature = "remote")]
use crate::remote;
use crate::scan::{Scan, Source};

/// The settings of a transaction.
#[derive(Clone, Default)]
pub(crate) struct Settings {
    pub(crate) isolation: Isolation,
    /// `None` uses the durability that the database was opened with.
    pub(crate) durability: Option<Durability>,
    pub(crate) read_only: bool,
    pub(crate) label: Option<Arc<str>>,
    pub(crate) id: Option<TxnId>,
    /// The read timestamp of the first attempt, if this is a retry.
    pub(crate) age: Option<Timestamp>,
    pub(crate) fails_early: bool,
}

impl Settings {
    /// Returns true if the commit must check that nothing read has changed.
    pub(crate) fn tracks_reads(&self) -> bool {
        self.isolation == Isolation::Serializable && !self.read_only
    }
}

/// Configures a transaction before it begins. See [`Database::transaction`].
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> holm_client::Result<()> {
/// # let directory = std::env::temp_dir().join(format!("holm-client-b-{}", std::process::id()));
/// # let db = holm_client::Database::open(directory.to_str().unwrap()).await?;
/// let txn = db.transaction().label("nightly report").snapshot_isolation().begin();
/// # txn.rollback().await;
/// # db.close().await?;
/// # std::fs::remove_dir_all(&directory).unwrap();
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct TransactionBuilder {
    pub(crate) db: Database,
    pub(crate) settings: Settings,
}

impl TransactionBuilder {
    /// Uses snapshot isolation instead of serializability: fewer conflicts, but write skew is
    /// possible.
    pub fn snapshot_isolation(mut self) -> TransactionBuilder {
        self.settings.isolation = Isolation::Snapshot;
        self
    }

    /// Makes the transaction read-only: writes fail, and it never conflicts.
    pub fn read_only(mut self) -> TransactionBuilder {
        self.settings.read_only = true;
        self
    }

    /// Has a transaction that has lost fail soon, not only when it commits: once it writes, its
    /// reads return the `Conflict` as well. After that it can only be rolled back. Saves the work
    /// of long transactions on contended keys. The more it has read, the less often it is checked,
    /// and a server is asked at most every 20 milliseconds.
    pub fn fail_early(mut self) -> TransactionBuilder {
        self.settings.fails_early = true;
        self
    }

    /// Sets what the commit survives once it returns.
    pub fn durability(mut self, durability: Durability) -> TransactionBuilder {
        self.settings.durability = Some(durability);
        self
    }

    /// Names the transaction in the [`Conflict`](crate::Conflict) errors of other transactions.
    pub fn label(mut self, label: impl Into<Arc<str>>) -> TransactionBuilder {
        self.settings.label = Some(label.into());
        self
    }

    /// Sets the transaction's id. The transaction then commits at most once, however often it is
    /// tried, by this program or after a restart, and [`Database::outcome`] returns whether it
    /// committed. An id is not needed to recover from a lost reply: the client does that by itself.
    ///
    /// If a transaction with this id has already committed, [`TransactionBuilder::run`] changes
    /// nothing. Its closure still runs and sees the writes of the first time, so its result may
    /// differ. To avoid that, call [`Database::outcome`] first.
    ///
    /// In a database with several shards, a conflict can use the id up. `run` then ends with
    /// `GivenUp`: nothing was written, and the next attempt needs a new id.
    pub fn id(mut self, id: TxnId) -> TransactionBuilder {
        self.settings.id = Some(id);
        self
    }

    /// Begins the transaction.
    pub fn begin(self) -> Transaction {
        let core = match &self.db.target {
            #[cfg(feature = "embedded")]
            Target::Embedded(db) => {
                Core::Embedded(embedded::Transaction::begin(db, self.settings, self.db.precedence))
            }
            #[cfg(feature = "remote")]
            Target::Remote(remote) => Core::Remote(Box::new(
                remote::transaction::Transaction::new(remote.clone(), self.settings),
            )),
        };
        Transaction { core, lost: Lost::default() }
    }

    /// Runs a closure in a transaction with these settings until it commits; see
    /// [`Database::transact`].
    ///
    /// # Errors
    /// As [`Database::transact`].
    pub async fn run<R>(self, f: impl AsyncFnMut(&mut Transaction) -> Result<R>) -> Result<R> {
        crate::transact::transact(self, f).await
    }
}

/// A transaction. Dropping it rolls it back.
///
/// A transaction sees the database at one timestamp, and its own writes. Other transactions see its
/// writes once it commits, all at once. Methods that only change the transaction itself are
/// synchronous; those that may need the database are `async`.
///
/// The read timestamp is chosen between the beginning and the first read.
/// [`Transaction::read_timestamp`] chooses it now.
pub struct Transaction {
    pub(crate) core: Core,
    pub(crate) lost: Lost,
}

/// An error after which a transaction can only be retried. It is kept because the closure may
/// convert it to another error, and `transact` needs it.
#[derive(Default)]
pub(crate) struct Lost(Mutex<Option<Error>>);

impl Lost {
    /// Keeps the error of a call, if it is such a one.
    pub(crate) fn note<R>(&self, done: Result<R>) -> Result<R> {
        done.inspect_err(|error| {
            if error.is_retryable() {
                *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(error.clone());
            }
        })
    }

    pub(crate) fn take(&mut self) -> Option<Error> {
        self.0.get_mut().unwrap_or_else(PoisonError::into_inner).take()
    }
}

pub(crate) enum Core {
    #[cfg(feature = "embedded")]
    Embedded(embedded::Transaction),
    #[cfg(feature = "remote")]
    Remote(Box<remote::transaction::Transaction>),
}

impl Transaction {
    /// Checks that nothing has changed that this transaction has read, or read and written:
    /// otherwise it can commit no writes. Call it before work that would be in vain then;
    /// [`TransactionBuilder::fail_early`] has its reads do so.
    ///
    /// # Errors
    /// The `Conflict` that the commit would return; `Finished`.
    pub async fn check(&self) -> Result<()> {
        self.lost.note(match &self.core {
            #[cfg(feature = "embedded")]
            Core::Embedded(txn) => txn.check(),
            #[cfg(feature = "remote")]
            Core::Remote(txn) => txn.check().await,
        })
    }

    /// Returns the read timestamp.
    ///
    /// # Errors
    /// Network errors.
    pub async fn read_timestamp(&self) -> Result<Timestamp> {
        match &self.core {
            #[cfg(feature = "embedded")]
            Core::Embedded(txn) => txn.read_timestamp(),
            #[cfg(feature = "remote")]
            Core::Remote(txn) => txn.moment().choose().await,
        }
    }

    /// Returns the read timestamp, if it is already chosen.
    pub(crate) fn known_read_timestamp(&self) -> Option<Timestamp> {
        match &self.core {
            #[cfg(feature = "embedded")]
            Core::Embedded(txn) => txn.read_timestamp().ok(),
            #[cfg(feature = "remote")]
            Core::Remote(txn) => txn.moment().timestamp(),
        }
    }

    /// Returns a key's value.
    ///
    /// # Errors
    /// `TooLarge`, `Finished`.
    pub async fn get(&self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        self.lost.note(match &self.core {
            #[cfg(feature = "embedded")]
            Core::Embedded(txn) => txn.get(keyspace, key.as_ref()),
            #[cfg(feature = "remote")]
            Core::Remote(txn) => txn.get(keyspace, key.as_ref()).await,
        })
    }

    /// Takes the exclusive lock on a key, queueing behind other transactions, and returns the key's
    /// value. The lock is held until the transaction ends. Use it for contended keys that will be
    /// written.
    ///
    /// On a server, the transaction may lose its other locks if this call is dropped while it
    /// waits, or if a leader changes. Its commit then conflicts if others have written those keys.
    ///
    /// # Errors
    /// `Deadlock` and `Conflict`, after which the transaction can only be rolled back, as after
    /// every other error that a server or the network has caused; `ReadOnly`, `TooLarge`,
    /// `Finished`.
    pub async fn get_for_update(
        &mut self,
        keyspace: &Keyspace,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<Bytes>> {
        let locked = match &mut self.core {
            #[cfg(feature = "embedded")]
            Core::Embedded(txn) => txn.get_for_update(keyspace, key.as_ref()).await,
            #[cfg(feature = "remote")]
            Core::Remote(txn) => txn.get_for_update(keyspace, key.as_ref()).await,
        };
        self.lost.note(locked)
    }

    /// Locks all keys of a range until the transaction ends, also those that do not exist yet.
    /// Others wait with their writes there, and can still read. Use it for a scan that would
    /// conflict again and again, and before all reads: if the range has changed, the snapshot moves
    /// forward, unless something that was read has changed, too. The whole range counts as read.
    ///
    /// If this call is dropped, parts of the range may stay locked until the transaction ends. A
    /// shard forgets its locks when it is split or gets another leader, so the commit may
    /// conflict all the same.
    ///
    /// # Errors
    /// As [`Transaction::get_for_update`]; `Invalid` for more than 256 ranges.
    pub async fn lock_range(
        &mut self,
        keyspace: &Keyspace,
        range: impl Into<KeyRange>,
    ) -> Result<()> {
        let range = range.into();
        let locked = match &mut self.core {
            #[cfg(feature = "embedded")]
            Core::Embedded(txn) => txn.lock_range(keyspace, range).await,
            #[cfg(feature = "remote")]
            Core::Remote(txn) => txn.lock_range(keyspace, range).await,
        };
        self.lost.note(locked)
    }

    /// Returns the rows of a range: `b"a"..b"b"`, `..`, or [`KeyRange::prefix`]. Only the part of
    /// the range up to the last row taken counts as read, once the scan is dropped: do not leak it.
    pub fn scan(&self, keyspace: &Keyspace, range: impl Into<KeyRange>) -> Scan<'_> {
        let source = match &self.core {
            #[cfg(feature = "embedded")]
            Core::Embedded(txn) => Source::Embedded(embedded::scan::Source::Transaction(txn)),
            #[cfg(feature = "remote")]
            Core::Remote(txn) => Source::Remote(remote::scan::Source::Transaction(txn)),
        };
        Scan::new(source, keyspace, range.into()).noting(&self.lost)
    }

    /// Writes a value.
    ///
    /// # Errors
    /// `ReadOnly`, `TooLarge`, `Finished`; nothing was written then.
    pub fn put(
        &mut self,
        keyspace: &Keyspace,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<()> {
        let done = match &mut self.core {
            #[cfg(feature = "embedded")]
            Core::Embedded(txn) => txn.put(keyspace, key.as_ref(), value.as_ref()),
            #[cfg(feature = "remote")]
            Core::Remote(txn) => txn.write(keyspace, key.as_ref(), Some(value.as_ref())),
        };
        self.lost.note(done)
    }

    /// Deletes a key; does nothing if the key does not exist.
    ///
    /// # Errors
    /// As [`Transaction::put`].
    pub fn delete(&mut self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<()> {
        let done = match &mut self.core {
            #[cfg(feature = "embedded")]
            Core::Embedded(txn) => txn.delete(keyspace, key.as_ref()),
            #[cfg(feature = "remote")]
            Core::Remote(txn) => txn.write(keyspace, key.as_ref(), None),
        };
        self.lost.note(done)
    }

    /// Gives a key a lifetime: the database deletes the key when that time has passed, unless the
    /// key is written again before. Returns false if the key does not exist.
    ///
    /// Call it after [`Transaction::put`] for a new value, or alone to renew the lifetime of a key.
    /// Reads at earlier timestamps still find the key after its end, and watches return the
    /// deletion. If the future is dropped, the key may have got the lifetime or not.
    ///
    /// On a directory the time counts from this call, and on a server from the commit.
    ///
    /// # Errors
    /// As [`Transaction::put`], and for a server also when the transaction commits; `TooLarge` for
    /// a key within 32 bytes of the limit; `Invalid` while nodes of the cluster run a program
    /// without lifetimes.
    pub async fn set_lifetime(
        &mut self,
        keyspace: &Keyspace,
        key: impl AsRef<[u8]>,
        lifetime: Duration,
    ) -> Result<bool> {
        let done = match &mut self.core {
            #[cfg(feature = "embedded")]
            Core::Embedded(txn) => txn.set_lifetime(keyspace, key.as_ref(), lifetime).await,
            #[cfg(feature = "remote")]
            Core::Remote(txn) => txn.set_lifetime(keyspace, key.as_ref(), lifetime).await,
        };
        self.lost.note(done)
    }

    /// Deletes all keys of a range and returns their number.
    ///
    /// # Errors
    /// As [`Transaction::put`]; no key is deleted then.
    pub async fn delete_range(
        &mut self,
        keyspace: &Keyspace,
        range: impl Into<KeyRange>,
    ) -> Result<u64> {
        let range = range.into();
        let done = match &mut self.core {
            #[cfg(feature = "embedded")]
            Core::Embedded(txn) => txn.delete_range(keyspace, range),
            #[cfg(feature = "remote")]
            Core::Remote(txn) => txn.delete_range(keyspace, range).await,
        };
        self.lost.note(done)
    }

    /// Writes `new` if the key has the value `expected`, and returns whether it did. `None` means
    /// that the key does not exist.
    ///
    /// # Errors
    /// As [`Transaction::put`].
    pub async fn compare_and_set(
        &mut self,
        keyspace: &Keyspace,
        key: impl AsRef<[u8]>,
        expected: Option<&[u8]>,
        new: Option<&[u8]>,
    ) -> Result<bool> {
        if self.get(keyspace, key.as_ref()).await?.as_deref() != expected {
            return Ok(false);
        }
        match new {
            Some(value) => self.put(keyspace, key, value)?,
            None => self.delete(keyspace, key)?,
        }
        Ok(true)
    }

    /// Adds to a counter and returns the sum. A counter is a value that holds a signed 64-bit
    /// integer in decimal; an absent counter is 0.
    ///
    /// # Errors
    /// `WrongValue` if the value is not such an integer, or if the sum overflows; as
    /// [`Transaction::put`].
    pub async fn add(
        &mut self,
        keyspace: &Keyspace,
        key: impl AsRef<[u8]>,
        delta: i64,
    ) -> Result<i64> {
        let key = key.as_ref();
        let value = self.get(keyspace, key).await?;
        let sum = add_to_counter(value.as_deref(), delta).map_err(|what| {
            let keyspace = KeyspaceName { id: keyspace.id(), name: Some(keyspace.name.clone()) };
            Error::WrongValue { keyspace, key: Bytes::copy_from_slice(key), what }
        })?;
        self.put(keyspace, key, sum.to_string())?;
        Ok(sum)
    }

    /// Sets a savepoint, to which the transaction's writes can be rolled back.
    pub fn savepoint(&mut self) -> Savepoint {
        match &mut self.core {
            #[cfg(feature = "embedded")]
            Core::Embedded(txn) => txn.savepoint(),
            #[cfg(feature = "remote")]
            Core::Remote(txn) => txn.savepoint(),
        }
    }

    /// Discards all writes since a savepoint, which stays valid.
    ///
    /// # Errors
    /// `NoSuchSavepoint`, `Finished`.
    pub fn rollback_to(&mut self, savepoint: Savepoint) -> Result<()> {
        match &mut self.core {
            #[cfg(feature = "embedded")]
            Core::Embedded(txn) => txn.rollback_to(savepoint),
            #[cfg(feature = "remote")]
            Core::Remote(txn) => txn.rollback_to(savepoint),
        }
    }

    /// Commits; returns the commit timestamp. A transaction without writes always commits, at its
    /// read timestamp. If it has read nothing either, no server is asked: the timestamp is then the
    /// newest one that this client has seen.
    ///
    /// If the server's reply is lost, the client asks for the outcome until it is known. Dropping
    /// the future does not cancel a commit that is already on its way.
    ///
    /// # Errors
    /// `Conflict`, `Deadlock`: run the transaction again, or use [`Database::transact`].
    /// `MemoryFull`, `DiskFull`: nothing was written. `LogFailed`: the outcome is known after the
    /// database is opened again. `OutcomeUnknown`: no server could be reached in time; call
    /// [`Database::outcome`] later.
    /// # Durability
    /// As set by the transaction's [`Durability`]: with `Sync`, the commit survives a power
    /// failure.
    pub async fn commit(self) -> Result<Timestamp> {
        match self.core {
            #[cfg(feature = "embedded")]
            Core::Embedded(txn) => txn.commit().await,
            #[cfg(feature = "remote")]
            Core::Remote(txn) => txn.commit().await,
        }
    }

    /// Discards all writes. The transaction's locks are free once this returns.
    pub async fn rollback(self) {
        match self.core {
            #[cfg(feature = "embedded")]
            Core::Embedded(txn) => drop(txn),
            #[cfg(feature = "remote")]
            Core::Remote(txn) => txn.rollback().await,
        }
    }
}
