//! The open database, local or remote.

#[cfg(feature = "remote")]
use std::sync::Arc;
use std::time::Duration;

use base::{KeyRange, Timestamp};
use bytes::Bytes;
#[cfg(feature = "embedded")]
use holm::Db;
#[cfg(feature = "remote")]
use types::Error;
use types::check::check_key_bytes;
use types::{Hold, KeyspaceName, KeyspaceOptions, Outcome, Result, TxnId, WatchFrom};

use crate::batch::{Batch, Executed};
#[cfg(feature = "embedded")]
use crate::embedded::run_blocking;
use crate::keyspace::Keyspace;
use crate::options::Options;
#[cfg(feature = "remote")]
use crate::remote::{self, Remote, moment::Moment};
use crate::snapshot::{self, Snapshot};
use crate::transaction::{Settings, Transaction, TransactionBuilder};
use crate::url::{self, Place};
use crate::watch::{self, Watch};

/// An open database. This is a handle: clones refer to the same database, and tasks can share it
/// freely.
#[derive(Clone)]
pub struct Database {
    pub(crate) target: Target,
    #[cfg(feature = "embedded")]
    pub(crate) precedence: crate::embedded::Precedence,
    #[cfg(feature = "embedded")]
    hold_changes: crate::embedded::InOrder,
}

#[derive(Clone)]
pub(crate) enum Target {
    #[cfg(feature = "embedded")]
    Embedded(Db),
    #[cfg(feature = "remote")]
    Remote(Arc<Remote>),
}

#[cfg(feature = "embedded")]
impl From<Db> for Database {
    /// Wraps a database that is open in this process. It needs background threads: see
    /// [`holm::Environment::has_background`], which is true by default.
    fn from(db: Db) -> Database {
        Database::of(Target::Embedded(db))
    }
}

impl Database {
    /// Opens a database.
    ///
    /// | URL | |
    /// |---|---|
    /// | `holm://db.example:4656` | a server; the port may be left out |
    /// | `holm://db1.example,db2.example` | servers of one database; any that responds is used |
    /// | `data`, `/var/lib/holm`, `file:data` | a directory, opened in this process |
    ///
    /// Creates the directory if it does not exist. Connections to servers are tasks of the runtime
    /// that opens the database: that has to run for as long as the database is used.
    ///
    /// # Errors
    /// `Invalid` for any other text; `Unreachable` if no server responds; as [`Db::open`].
    pub async fn open(url: &str) -> Result<Database> {
        Options::new().open(url).await
    }

    pub(crate) async fn open_with(url: &str, options: Options) -> Result<Database> {
        let target = match url::parse(url)? {
            #[cfg(feature = "embedded")]
            Place::Directory(path) => Target::Embedded(run_blocking(move || Db::open(path)).await?),
            #[cfg(feature = "remote")]
            Place::Servers(addresses) => Target::Remote(Remote::open(&addresses, options).await?),
            #[cfg(not(all(feature = "embedded", feature = "remote")))]
            other => {
                let _ = options;
                return Err(other.needs_feature(url));
            }
        };
        Ok(Database::of(target))
    }

    pub(crate) fn of(target: Target) -> Database {
        Database {
            target,
            #[cfg(feature = "embedded")]
            precedence: Default::default(),
            #[cfg(feature = "embedded")]
            hold_changes: Default::default(),
        }
    }

    /// Returns the keyspace with a name, and creates it if it does not exist.
    ///
    /// # Errors
    /// `BadKeyspaceName`; as [`Transaction::commit`] when it is created.
    pub async fn keyspace(&self, name: &str) -> Result<Keyspace> {
        self.keyspace_with(name, KeyspaceOptions::new()).await
    }

    /// Returns the keyspace with a name, and creates it with the given options if it does not
    /// exist.
    ///
    /// # Errors
    /// As [`Database::keyspace`].
    pub async fn keyspace_with(&self, name: &str, options: KeyspaceOptions) -> Result<Keyspace> {
        match &self.target {
            #[cfg(feature = "embedded")]
            Target::Embedded(db) => {
                if let Some(found) = db.find_keyspace(name) {
                    return Ok(found.into());
                }
                let (db, name) = (db.clone(), name.to_string());
                run_blocking(move || Ok(db.keyspace_with(&name, options)?.into())).await
            }
            #[cfg(feature = "remote")]
            Target::Remote(remote) => remote.keyspace(name, Some(options)).await,
        }
    }

    /// Returns the keyspace with a name, if it exists.
    ///
    /// # Errors
    /// Network errors.
    pub async fn find_keyspace(&self, name: &str) -> Result<Option<Keyspace>> {
        match &self.target {
            #[cfg(feature = "embedded")]
            Target::Embedded(db) => Ok(db.find_keyspace(name).map(Keyspace::from)),
            #[cfg(feature = "remote")]
            Target::Remote(remote) => remote.find_keyspace(name).await,
        }
    }

    /// Returns all keyspaces, sorted by name.
    ///
    /// # Errors
    /// Network errors.
    pub async fn keyspaces(&self) -> Result<Vec<Keyspace>> {
        match &self.target {
            #[cfg(feature = "embedded")]
            Target::Embedded(db) => Ok(db.keyspaces().into_iter().map(Keyspace::from).collect()),
            #[cfg(feature = "remote")]
            Target::Remote(remote) => remote.keyspaces().await,
        }
    }

    /// Returns the keyspace that an error names, if this handle has opened it, for its keys.
    pub(crate) fn known_keyspace(&self, named: &KeyspaceName) -> Option<Keyspace> {
        match &self.target {
            #[cfg(feature = "embedded")]
            Target::Embedded(db) => db.find_keyspace(named.name.as_deref()?).map(Keyspace::from),
            #[cfg(feature = "remote")]
            Target::Remote(remote) => remote.opened(named.id),
        }
    }

    /// Begins a serializable transaction with the database's default durability.
    pub fn begin(&self) -> Transaction {
        self.transaction().begin()
    }

    /// Returns a builder for a transaction with other settings.
    pub fn transaction(&self) -> TransactionBuilder {
        TransactionBuilder { db: self.clone(), settings: Settings::default() }
    }

    /// Runs a closure in a transaction and commits it. On a conflict, runs the closure again at a
    /// newer timestamp. The closure may therefore run several times, so it should do nothing but
    /// read and write through the transaction.
    ///
    /// To roll back for a reason of your own, return [`Error::abort`](types::Error::abort), into
    /// which `.map_err(Error::abort)?` converts any error. [`Database::try_transact`] takes a
    /// closure with its own error type.
    ///
    /// In a spawned task, let the closure own what it uses: handles are cheap to clone, and the
    /// compiler cannot yet prove that a closure with borrowed ones is `Send`.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> holm_client::Result<()> {
    /// # let name = format!("holm-client-t-{}", std::process::id());
    /// # let directory = std::env::temp_dir().join(name);
    /// # let db = holm_client::Database::open(directory.to_str().unwrap()).await?;
    /// let visits = db.keyspace("visits").await?;
    /// let task = tokio::spawn({
    ///     let db = db.clone();
    ///     async move { db.transact(async move |txn| txn.add(&visits, "ada", 1).await).await }
    /// });
    /// assert_eq!(task.await.unwrap()?, 1);
    /// # db.close().await?;
    /// # std::fs::remove_dir_all(&directory).unwrap();
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The closure's error; as [`Transaction::commit`]; `AttemptsExhausted` after a hundred
    /// attempts.
    pub async fn transact<R>(
        &self,
        f: impl AsyncFnMut(&mut Transaction) -> Result<R>,
    ) -> Result<R> {
        crate::transact::transact(self.transaction(), f).await
    }

    /// Runs a whole transaction in one call, and retries it on conflicts.
    ///
    /// # Errors
    /// As [`Transaction::commit`]; `WrongValue` when adding to a value that is not a number;
    /// `Invalid` for more than 65,536 operations, and for a scan whose limit is 0 or above 65,536.
    pub async fn execute(&self, batch: Batch) -> Result<Executed> {
        batch.run(self).await
    }

    /// Returns a read-only view of the database at the newest timestamp.
    ///
    /// # Errors
    /// Network errors.
    pub async fn snapshot(&self) -> Result<Snapshot> {
        let core = match &self.target {
            #[cfg(feature = "embedded")]
            Target::Embedded(db) => snapshot::Core::Embedded(db.snapshot()),
            #[cfg(feature = "remote")]
            Target::Remote(remote) => {
                let now = remote.now().await?;
                snapshot::Core::Remote(Box::new(Moment::at(remote.clone(), now)))
            }
        };
        Ok(Snapshot { core })
    }

    /// Returns a read-only view of the database at a timestamp.
    ///
    /// # Errors
    /// `TooOld` if the timestamp is past the retention, `InTheFuture` if it is newer than the last
    /// commit.
    pub async fn at(&self, timestamp: Timestamp) -> Result<Snapshot> {
        let core = match &self.target {
            #[cfg(feature = "embedded")]
            Target::Embedded(db) => snapshot::Core::Embedded(db.at(timestamp)?),
            #[cfg(feature = "remote")]
            Target::Remote(remote) => {
                remote.check_timestamp(timestamp).await?;
                snapshot::Core::Remote(Box::new(Moment::at(remote.clone(), timestamp)))
            }
        };
        Ok(Snapshot { core })
    }

    /// Returns a read-only view of the database as it was some time ago, for example five minutes,
    /// by the server's clock. The view is empty if nothing had been written by then; see
    /// [`Database::created`].
    ///
    /// # Errors
    /// `TooOld` if that time is past the retention; `ClockSetBack` if the clock was set back since
    /// then, because the age of earlier commits is unknown.
    pub async fn ago(&self, age: Duration) -> Result<Snapshot> {
        match &self.target {
            #[cfg(feature = "embedded")]
            Target::Embedded(db) => Ok(Snapshot { core: snapshot::Core::Embedded(db.ago(age)?) }),
            #[cfg(feature = "remote")]
            Target::Remote(remote) => {
                let then = remote.timestamp_ago(age).await?;
                self.at(then).await
            }
        }
    }

    /// Returns a read-only view of the database as it was at most some time ago. On a cluster, the
    /// server that this client is connected to answers its reads if it has a copy of the data, and
    /// not the leader of the shard: name the nearest server first in the URL.
    ///
    /// # Errors
    /// Network errors.
    pub async fn recent(&self, max_age: Duration) -> Result<Snapshot> {
        match &self.target {
            #[cfg(feature = "embedded")]
            Target::Embedded(_) => {
                // The newest state is never too old.
                let _ = max_age;
                self.snapshot().await
            }
            #[cfg(feature = "remote")]
            Target::Remote(remote) => {
                // An age only tells the millisecond, and there may be commits later in it.
                let age = max_age.saturating_sub(Duration::from_millis(1));
                let then = match age.is_zero() {
                    true => None,
                    false => Some(remote.timestamp_ago(age).await),
                };
                let then = match then {
                    // The age of earlier commits may be unknown, or nothing so old be kept.
                    None | Some(Err(Error::ClockSetBack { .. } | Error::TooOld { .. })) => {
                        remote.now().await?
                    }
                    // Any age will do, and nothing was there when time began.
                    Some(Ok(then)) if then.wall_ms() == 0 => remote.now().await?,
                    Some(then) => then?,
                };
                let moment = Moment::at(remote.clone(), then).nearby();
                Ok(Snapshot { core: snapshot::Core::Remote(Box::new(moment)) })
            }
        }
    }

    /// Returns the timestamp at which a keyspace was created: reads at earlier timestamps find it
    /// empty. `None` if the keyspace does not exist, or if an older server does not send the
    /// timestamp.
    ///
    /// # Errors
    /// Disk and network errors.
    pub async fn created(&self, keyspace: &Keyspace) -> Result<Option<Timestamp>> {
        match &self.target {
            #[cfg(feature = "embedded")]
            Target::Embedded(db) => db.created(keyspace.embedded()?),
            #[cfg(feature = "remote")]
            Target::Remote(remote) => remote.created(keyspace).await,
        }
    }

    /// Returns a key's newest value.
    ///
    /// # Errors
    /// `TooLarge` for a key above the size limit; disk and network errors.
    pub async fn get(&self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        check_key_bytes(key.as_ref().len())?;
        match &self.target {
            #[cfg(feature = "embedded")]
            Target::Embedded(db) => db.get(keyspace.embedded()?, key),
            #[cfg(feature = "remote")]
            Target::Remote(remote) => {
                let key = Bytes::copy_from_slice(key.as_ref());
                let (found, _) = remote.get(keyspace, key, Timestamp::ZERO).await?;
                Ok(found.map(|(_, value)| value))
            }
        }
    }

    /// Returns the time that is left until a key is deleted; `None` if the key has no lifetime or
    /// does not exist. See [`Transaction::set_lifetime`].
    ///
    /// # Errors
    /// As [`Database::get`].
    pub async fn lifetime(
        &self,
        keyspace: &Keyspace,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<Duration>> {
        match &self.target {
            #[cfg(feature = "embedded")]
            Target::Embedded(db) => db.lifetime(keyspace.embedded()?, key),
            #[cfg(feature = "remote")]
            Target::Remote(remote) => remote.lifetime(keyspace, key.as_ref()).await,
        }
    }

    /// Writes one value in its own transaction; returns the commit timestamp.
    ///
    /// # Errors
    /// As [`Transaction::put`] and [`Transaction::commit`], except that there are no conflicts.
    pub async fn put(
        &self,
        keyspace: &Keyspace,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Timestamp> {
        let mut txn = self.begin();
        txn.put(keyspace, key, value)?;
        txn.commit().await
    }

    /// Deletes one key in its own transaction; returns the commit timestamp.
    ///
    /// # Errors
    /// As [`Database::put`].
    pub async fn delete(&self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<Timestamp> {
        let mut txn = self.begin();
        txn.delete(keyspace, key)?;
        txn.commit().await
    }

    /// Follows the committed changes to a range.
    ///
    /// # Errors
    /// `TooOld` and `InTheFuture` for the start position.
    pub async fn watch(
        &self,
        keyspace: &Keyspace,
        range: impl Into<KeyRange>,
        from: WatchFrom,
    ) -> Result<Watch> {
        let range = range.into();
        match &self.target {
            #[cfg(feature = "embedded")]
            Target::Embedded(db) => {
                let (db, keyspace) = (db.clone(), keyspace.embedded()?.clone());
                let watch = run_blocking(move || db.watch(&keyspace, range, from)).await?;
                Ok(Watch::new(watch::Core::Embedded(Box::new(watch))))
            }
            #[cfg(feature = "remote")]
            Target::Remote(remote) => {
                let begun =
                    remote::watch::Watch::begin(remote.clone(), keyspace.clone(), range, from);
                Ok(Watch::new(watch::Core::Remote(Box::new(begun.await?))))
            }
        }
    }

    /// Returns the newest visible commit timestamp.
    ///
    /// # Errors
    /// Network errors.
    pub async fn now(&self) -> Result<Timestamp> {
        match &self.target {
            #[cfg(feature = "embedded")]
            Target::Embedded(db) => Ok(db.now()),
            #[cfg(feature = "remote")]
            Target::Remote(remote) => remote.now().await,
        }
    }

    /// Returns the database's id. All servers with the same data have the same one.
    pub fn id(&self) -> u128 {
        match &self.target {
            #[cfg(feature = "embedded")]
            Target::Embedded(db) => u128::from_be_bytes(db.id()),
            #[cfg(feature = "remote")]
            Target::Remote(remote) => remote.database_id(),
        }
    }

    /// Returns the rows in which the database keeps lifetimes, to read them as a whole: for
    /// backups. There may be none yet.
    #[doc(hidden)]
    pub fn lifetime_rows(&self) -> Option<Keyspace> {
        match &self.target {
            #[cfg(feature = "embedded")]
            Target::Embedded(db) => db.lifetime_rows().map(Keyspace::from),
            #[cfg(feature = "remote")]
            Target::Remote(remote) => {
                let name = protocol::lifetimes::LIFETIMES.into();
                Some(remote.name_keyspace(base::KeyspaceId(u32::MAX >> 1), name, 0))
            }
        }
    }

    /// Returns the outcome of the transaction with an id; `None` if it has not committed but still
    /// may.
    ///
    /// # Errors
    /// `TooOld` if the id is older than the outcomes that are kept.
    pub async fn outcome(&self, id: TxnId) -> Result<Option<Outcome>> {
        match &self.target {
            #[cfg(feature = "embedded")]
            Target::Embedded(db) => db.outcome(id),
            #[cfg(feature = "remote")]
            Target::Remote(remote) => remote.outcome(id, false).await,
        }
    }

    /// Returns the final outcome of the transaction with an id. If it has not committed, this call
    /// aborts it, so that it never will.
    ///
    /// # Errors
    /// As [`Database::outcome`], and as [`Transaction::commit`].
    ///
    /// # Durability
    /// The outcome never changes again, even after a crash.
    pub async fn settle(&self, id: TxnId) -> Result<Outcome> {
        match &self.target {
            #[cfg(feature = "embedded")]
            Target::Embedded(db) => {
                let db = db.clone();
                run_blocking(move || db.settle(id)).await
            }
            #[cfg(feature = "remote")]
            Target::Remote(remote) => remote.settle(id).await,
        }
    }

    /// Makes all acknowledged commits durable, whatever durability they asked for.
    ///
    /// # Errors
    /// `LogFailed`; network errors.
    ///
    /// # Durability
    /// All acknowledged commits survive a power failure once this returns. A commit with a lower
    /// durability may be lost if the server crashes before this call, and the call does not report
    /// that. [`Database::outcome`] does, for a transaction with an id.
    pub async fn sync(&self) -> Result<()> {
        match &self.target {
            #[cfg(feature = "embedded")]
            Target::Embedded(db) => {
                let db = db.clone();
                run_blocking(move || db.sync()).await
            }
            #[cfg(feature = "remote")]
            Target::Remote(remote) => remote.sync().await,
        }
    }

    /// Keeps the history from a timestamp on, under a name, until the hold is moved, released or
    /// expires after `lasting`. [`Database::at`] and [`Database::watch`] then work beyond the
    /// retention, for every client. Moves the hold if the name exists already; see [`Db::hold`].
    ///
    /// # Errors
    /// `TooOld` if that history is already gone; `InTheFuture`; an invalid name, with the same
    /// rules as for keyspaces; as [`Transaction::commit`].
    ///
    /// # Durability
    /// The hold survives a power failure once this returns.
    pub async fn hold(&self, name: &str, from: Timestamp, lasting: Option<Duration>) -> Result<()> {
        match &self.target {
            #[cfg(feature = "embedded")]
            Target::Embedded(db) => {
                let (db, name) = (db.clone(), name.to_string());
                self.hold_changes.run(move || db.hold(&name, from, lasting)).await
            }
            #[cfg(feature = "remote")]
            Target::Remote(remote) => remote.hold(name, from, lasting, false).await,
        }
    }

    /// As [`Database::hold`], but a hold that is at a later timestamp stays there, even if it has
    /// ended. An earlier server moves it back.
    ///
    /// # Errors
    /// As [`Database::hold`].
    #[doc(hidden)]
    pub async fn hold_forward(
        &self,
        name: &str,
        from: Timestamp,
        lasting: Option<Duration>,
    ) -> Result<()> {
        match &self.target {
            #[cfg(feature = "embedded")]
            Target::Embedded(db) => {
                let (db, name) = (db.clone(), name.to_string());
                self.hold_changes.run(move || db.hold_forward(None, &name, from, lasting)).await
            }
            #[cfg(feature = "remote")]
            Target::Remote(remote) => remote.hold(name, from, lasting, true).await,
        }
    }

    /// Releases a hold: the normal retention applies again. Returns false if there was no such
    /// hold.
    ///
    /// # Errors
    /// As [`Transaction::commit`].
    pub async fn release_hold(&self, name: &str) -> Result<bool> {
        match &self.target {
            #[cfg(feature = "embedded")]
            Target::Embedded(db) => {
                let (db, name) = (db.clone(), name.to_string());
                self.hold_changes.run(move || db.release_hold(&name)).await
            }
            #[cfg(feature = "remote")]
            Target::Remote(remote) => remote.release_hold(name).await,
        }
    }

    /// Returns all holds, sorted by name, including expired ones.
    ///
    /// # Errors
    /// Network errors.
    pub async fn holds(&self) -> Result<Vec<Hold>> {
        match &self.target {
            #[cfg(feature = "embedded")]
            Target::Embedded(db) => Ok(db.holds()),
            #[cfg(feature = "remote")]
            Target::Remote(remote) => remote.holds().await,
        }
    }

    /// Closes this handle. A database in this process is closed if this is its last handle and no
    /// transactions, snapshots or watches are left, nor calls that were dropped and still run. A
    /// server is told of what was dropped; that takes a second at most.
    ///
    /// # Errors
    /// As [`Db::close`].
    pub async fn close(self) -> Result<()> {
        match self.target {
            #[cfg(feature = "embedded")]
            Target::Embedded(db) => run_blocking(move || db.close()).await,
            #[cfg(feature = "remote")]
            Target::Remote(remote) => {
                remote.close().await;
                Ok(())
            }
        }
    }
}
