//! A local or remote database, with one interface for all commands.
//!
//! ```text
//!   commands ─► Store ─┬─ Directory ─► holm          in this process, at its speed
//!                      └─ Server ────► holm-client   waits for each answer
//! ```
//!
//! The methods are those of [`holm::Db`], as far as commands need them, with its types and errors.
//! Commands that only work on local files match on [`Store`].

mod batch;
mod users;
mod waiting;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use holm::{
    Bytes, Checkpoint, Db, Durability, Error, Hold, KeyRange, KeyspaceOptions, Result, Savepoint,
    Stats, Timestamp, Verified,
};
use holm_client::ServerStatus;
use transaction::check::{check_key_bytes, check_range};

use crate::exit::{Failure, say};

pub(crate) use batch::Batch;
pub(crate) use waiting::{Waiting, runtime};

/// An open database. Clones refer to the same one.
#[derive(Clone)]
pub(crate) enum Store {
    Directory(Db),
    Server(Box<Waiting<Server>>),
}

/// A remote database.
#[derive(Clone)]
pub(crate) struct Server {
    db: holm_client::Database,
    pub(crate) admin: holm_client::Admin,
}

/// A keyspace of a store.
#[derive(Clone)]
pub(crate) enum Keyspace {
    Directory(holm::Keyspace),
    Server(holm_client::Keyspace),
}

/// A snapshot of a store.
pub(crate) enum Snapshot {
    Directory(holm::Snapshot),
    Server(Waiting<holm_client::Snapshot>),
}

/// A transaction of a store.
pub(crate) enum Transaction {
    Directory(Box<holm::Transaction>),
    Server(Waiting<holm_client::Transaction>),
}

/// Sizes and counts of a store.
pub(crate) enum Figures {
    /// The statistics, and how far the timestamps are ahead of the system's clock.
    Directory(Box<Stats>, Duration),
    Server(Box<ServerStatus>),
}

/// The settings of a transaction.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Manner {
    /// The transaction's name in the conflict errors of other transactions.
    pub(crate) label: &'static str,
    pub(crate) is_read_only: bool,
    pub(crate) is_snapshot: bool,
    /// `None` uses the database's default.
    pub(crate) durability: Option<Durability>,
}

/// A selection of rows.
#[derive(Debug, Clone)]
pub(crate) struct Span {
    pub(crate) range: KeyRange,
    pub(crate) is_reverse: bool,
    pub(crate) limit: Option<usize>,
    /// Leaves out the shards that have lost all copies.
    pub(crate) skips_lost: bool,
    /// If not, a server may leave the values out.
    pub(crate) needs_values: bool,
}

/// A row, kept in its original type to avoid a copy.
pub(crate) enum Row {
    Directory(holm::Row),
    Server(holm_client::Row),
}

/// An iterator over rows in order.
pub(crate) type Rows<'a> = Box<dyn Iterator<Item = Result<Row>> + 'a>;

/// Returns the way to ask a server about itself, which needs no leader of its cluster.
pub(crate) fn admin(
    url: &str,
    options: &holm_client::Options,
) -> Result<Waiting<holm_client::Admin>> {
    let runtime = waiting::runtime()?;
    let admin = runtime.block_on(async { holm_client::Admin::with(url, options) })?;
    Ok(Waiting::new(runtime, admin))
}

impl Store {
    /// Connects to a server.
    ///
    /// # Errors
    /// `Unreachable` if no server responds; `Invalid` for an invalid address.
    pub(crate) fn connect(url: &str, options: holm_client::Options) -> Result<Store> {
        let runtime = waiting::runtime()?;
        let admin = runtime.block_on(async { holm_client::Admin::with(url, &options) })?;
        let options = options
            .reconnect_timeout(waiting::RECONNECT_TIMEOUT)
            .observer(Arc::new(waiting::Notice::default()));
        let db = runtime.block_on(options.open(url))?;
        Ok(Store::Server(Box::new(Waiting::closing(runtime, db.clone(), Server { db, admin }))))
    }

    /// Returns the failure of a commit, with the shard of a conflict or the cycle of a deadlock.
    pub(crate) fn explain(&self, error: Error) -> Failure {
        match self {
            Store::Server(server) if error.is_retryable() => {
                Failure::new(server.db.explain(&error).to_string())
            }
            _ => error.into(),
        }
    }

    /// Returns the names of all keyspaces, sorted.
    pub(crate) fn keyspaces(&self) -> Result<Vec<String>> {
        match self {
            Store::Directory(db) => {
                Ok(db.keyspaces().iter().map(|it| it.name().to_string()).collect())
            }
            Store::Server(server) => {
                let all = server.wait(server.db.keyspaces())?;
                Ok(all.iter().map(|it| it.name().to_string()).collect())
            }
        }
    }

    pub(crate) fn find_keyspace(&self, name: &str) -> Result<Option<Keyspace>> {
        match self {
            Store::Directory(db) => Ok(db.find_keyspace(name).map(Keyspace::Directory)),
            Store::Server(server) => {
                Ok(server.wait(server.db.find_keyspace(name))?.map(Keyspace::Server))
            }
        }
    }

    /// Returns the keyspace with a name, and creates it if it does not exist.
    pub(crate) fn keyspace(&self, name: &str) -> Result<Keyspace> {
        match self {
            Store::Directory(db) => db.keyspace(name).map(Keyspace::Directory),
            Store::Server(server) => server.wait(server.db.keyspace(name)).map(Keyspace::Server),
        }
    }

    /// As [`Store::keyspace`], with options for a new one.
    pub(crate) fn keyspace_with(&self, name: &str, options: KeyspaceOptions) -> Result<Keyspace> {
        match self {
            Store::Directory(db) => db.keyspace_with(name, options).map(Keyspace::Directory),
            Store::Server(server) => {
                server.wait(server.db.keyspace_with(name, options)).map(Keyspace::Server)
            }
        }
    }

    /// Returns the database for asynchronous code, with a runtime.
    pub(crate) fn asynchronous(self) -> Result<Waiting<holm_client::Database>> {
        match self {
            Store::Directory(db) => Ok(Waiting::new(waiting::runtime()?, db.into())),
            Store::Server(server) => Ok(server.with(server.db.clone())),
        }
    }

    /// Returns the keyspaces that were only restored in part at a moment. Warns if that cannot be
    /// read.
    pub(crate) fn half_restored(&self, moment: Timestamp) -> Vec<String> {
        let db = self.clone().asynchronous().map_err(holm_backup::Error::from);
        let read = db.and_then(|db| db.wait(holm_backup::in_part_at(&db, moment)));
        read.unwrap_or_else(|why| {
            say(&format!("it is unknown whether a keyspace is only restored in part: {why}"));
            Vec::new()
        })
    }

    /// Stops a restore into a keyspace. None runs in a directory that this program has open.
    pub(crate) fn stop_restore(&self, keyspace: &str) -> Result<()> {
        match self {
            Store::Directory(_) => Ok(()),
            Store::Server(server) => server.wait(holm_backup::stop_restore(&server.db, keyspace)),
        }
    }

    /// Returns the newest commit timestamp.
    pub(crate) fn now(&self) -> Result<Timestamp> {
        match self {
            Store::Directory(db) => Ok(db.now()),
            Store::Server(server) => server.wait(server.db.now()),
        }
    }

    pub(crate) fn snapshot(&self) -> Result<Snapshot> {
        match self {
            Store::Directory(db) => Ok(Snapshot::Directory(db.snapshot())),
            Store::Server(server) => {
                Ok(Snapshot::Server(server.with(server.wait(server.db.snapshot())?)))
            }
        }
    }

    pub(crate) fn at(&self, timestamp: Timestamp) -> Result<Snapshot> {
        match self {
            Store::Directory(db) => db.at(timestamp).map(Snapshot::Directory),
            Store::Server(server) => {
                Ok(Snapshot::Server(server.with(server.wait(server.db.at(timestamp))?)))
            }
        }
    }

    /// Returns a snapshot of the database as it was some time ago.
    pub(crate) fn ago(&self, age: Duration) -> Result<Snapshot> {
        match self {
            Store::Directory(db) => db.ago(age).map(Snapshot::Directory),
            Store::Server(server) => {
                Ok(Snapshot::Server(server.with(server.wait(server.db.ago(age))?)))
            }
        }
    }

    /// Returns the creation timestamp of a keyspace, if it is known.
    pub(crate) fn created(&self, keyspace: &Keyspace) -> Result<Option<Timestamp>> {
        match (self, keyspace) {
            (Store::Directory(db), Keyspace::Directory(keyspace)) => db.created(keyspace),
            (Store::Server(server), Keyspace::Server(keyspace)) => {
                server.wait(server.db.created(keyspace))
            }
            _ => Err(of_another()),
        }
    }

    /// Keeps the history from a timestamp on, under a name.
    pub(crate) fn hold(
        &self,
        name: &str,
        from: Timestamp,
        lasting: Option<Duration>,
    ) -> Result<()> {
        match self {
            Store::Directory(db) => db.hold(name, from, lasting),
            Store::Server(server) => server.wait(server.db.hold(name, from, lasting)),
        }
    }

    /// Checks that the rows of a keyspace are not served as the API of etcd.
    pub(crate) fn check_replaceable(&self, keyspace: &str) -> crate::exit::Result {
        if !base::key::ETCD_KEYSPACES.contains(&keyspace) {
            return Ok(());
        }
        let db = self.clone().asynchronous()?;
        Ok(db.wait(holm_backup::check_replaceable(&db, keyspace))?)
    }

    /// Releases a hold; returns false if there was none with this name.
    pub(crate) fn release_hold(&self, name: &str) -> Result<bool> {
        match self {
            Store::Directory(db) => db.release_hold(name),
            Store::Server(server) => server.wait(server.db.release_hold(name)),
        }
    }

    /// Returns the id of the database.
    pub(crate) fn id(&self) -> u128 {
        match self {
            Store::Directory(db) => u128::from_be_bytes(db.id()),
            Store::Server(server) => server.db.id(),
        }
    }

    /// Returns all holds, sorted by name.
    pub(crate) fn holds(&self) -> Result<Vec<Hold>> {
        match self {
            Store::Directory(db) => Ok(db.holds()),
            Store::Server(server) => server.wait(server.db.holds()),
        }
    }

    /// Returns sizes and counts.
    pub(crate) fn figures(&self) -> Result<Figures> {
        match self {
            Store::Directory(db) => Ok(Figures::Directory(Box::new(db.stats()), db.clock_ahead())),
            Store::Server(server) => {
                Ok(Figures::Server(Box::new(server.wait(server.admin.status())?)))
            }
        }
    }

    /// Returns the shards in the order of their keys; none for a directory or a standalone server.
    pub(crate) fn shards(&self) -> Result<Vec<holm_client::Shard>> {
        match self {
            Store::Directory(_) => Ok(Vec::new()),
            Store::Server(server) => server.wait(server.admin.shards()),
        }
    }

    /// Splits the shard that has a bucket of a hashed keyspace; returns the number of the new one.
    ///
    /// # Errors
    /// `Invalid` for a directory or a standalone server.
    pub(crate) fn split_bucket(&self, keyspace: &str, bucket: u32) -> Result<u64> {
        match self {
            Store::Directory(_) => Err(Error::Invalid("a directory has no shards".into())),
            Store::Server(server) => server.wait(server.admin.split_bucket(keyspace, bucket)),
        }
    }

    /// Flushes, and compacts everything that is older than the retention.
    pub(crate) fn compact(&self) -> Result<()> {
        match self {
            Store::Directory(db) => db.flush().and_then(|()| db.compact()),
            Store::Server(server) => {
                server.wait(server.admin.flush())?;
                server.wait(server.admin.compact())
            }
        }
    }

    /// Reads all files of the database and checks them.
    pub(crate) fn verify(&self) -> Result<Verified> {
        match self {
            Store::Directory(db) => db.verify(),
            Store::Server(server) => server.wait(server.admin.verify()),
        }
    }

    /// Copies the database to a directory on the machine where it is. Also returns true if it is
    /// known to have damage.
    pub(crate) fn checkpoint(&self, directory: &Path) -> Result<(Checkpoint, bool)> {
        match self {
            Store::Directory(db) => Ok((db.checkpoint(directory)?, db.stats().damage.is_some())),
            Store::Server(server) => server.wait(server.admin.checkpoint_with_doubt(directory)),
        }
    }

    pub(crate) fn begin(&self, manner: Manner) -> Transaction {
        // The two builders have different types but the same methods.
        macro_rules! begun {
            ($db:expr) => {{
                let mut builder = $db.transaction().label(manner.label);
                if manner.is_read_only {
                    builder = builder.read_only();
                }
                if manner.is_snapshot {
                    builder = builder.snapshot_isolation();
                }
                if let Some(durability) = manner.durability {
                    builder = builder.durability(durability);
                }
                builder.begin()
            }};
        }
        match self {
            Store::Directory(db) => Transaction::Directory(Box::new(begun!(db))),
            Store::Server(server) => Transaction::Server(server.with(begun!(server.db))),
        }
    }
}

impl Keyspace {
    /// Returns the number by which files know it.
    pub(crate) fn number(&self) -> u32 {
        match self {
            Keyspace::Directory(keyspace) => keyspace.id(),
            Keyspace::Server(keyspace) => keyspace.number(),
        }
    }

    /// Returns the number of its buckets; `None` if it is in order.
    pub(crate) fn buckets(&self) -> Option<u32> {
        match self {
            Keyspace::Directory(keyspace) => keyspace.buckets(),
            Keyspace::Server(keyspace) => keyspace.buckets(),
        }
    }
}

/// Applies a `Span` to a scan of either type.
macro_rules! spanned {
    ($from:expr, $keyspace:expr, $span:expr) => {{
        let mut scan = $from.scan($keyspace, $span.range.clone());
        if $span.is_reverse {
            scan = scan.reverse();
        }
        if let Some(rows) = $span.limit {
            scan = scan.limit(rows);
        }
        scan
    }};
}

impl Manner {
    /// Returns the default settings.
    pub(crate) fn of(label: &'static str) -> Manner {
        Manner { label, is_read_only: false, is_snapshot: false, durability: None }
    }

    /// The same for a commit that is synced, whatever the default of a server is.
    pub(crate) fn durable(label: &'static str) -> Manner {
        Manner { durability: Some(Durability::Sync), ..Manner::of(label) }
    }
}

impl Snapshot {
    /// Returns true if a keyspace has any row. A server is waited for no longer than `patience`.
    pub(crate) fn has_rows(&self, keyspace: &Keyspace, patience: Duration) -> Result<bool> {
        let (Snapshot::Server(snapshot), Keyspace::Server(keyspace)) = (self, keyspace) else {
            let first = Span { limit: Some(1), ..Span::all() };
            return Ok(self.rows(keyspace, &first).next().transpose()?.is_some());
        };
        let mut scan = snapshot.scan(keyspace, ..).keys_only().limit(1);
        let first = snapshot.wait(async { tokio::time::timeout(patience, scan.try_next()).await });
        Ok(first.map_err(|late| Error::Server { what: late.to_string() })??.is_some())
    }

    pub(crate) fn timestamp(&self) -> Timestamp {
        match self {
            Snapshot::Directory(snapshot) => snapshot.timestamp(),
            Snapshot::Server(snapshot) => snapshot.timestamp(),
        }
    }

    /// Returns a key's value and its commit timestamp.
    pub(crate) fn get_versioned(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
    ) -> Result<Option<(Timestamp, Bytes)>> {
        match (self, keyspace) {
            (Snapshot::Directory(snapshot), Keyspace::Directory(keyspace)) => {
                check_key_bytes(key.len())?;
                snapshot.get_versioned(keyspace, key)
            }
            (Snapshot::Server(snapshot), Keyspace::Server(keyspace)) => {
                snapshot.wait(snapshot.get_versioned(keyspace, key))
            }
            _ => Err(of_another()),
        }
    }

    pub(crate) fn rows(&self, keyspace: &Keyspace, span: &Span) -> Rows<'_> {
        match (self, keyspace) {
            (Snapshot::Directory(snapshot), Keyspace::Directory(keyspace)) => {
                if let Err(error) = span.check() {
                    return Box::new(std::iter::once(Err(error)));
                }
                let scan = spanned!(snapshot, keyspace, span);
                let scan = if span.needs_values { scan } else { scan.keys_only() };
                Box::new(scan.map(|row| row.map(Row::Directory)))
            }
            (Snapshot::Server(snapshot), Keyspace::Server(keyspace)) => {
                let scan = spanned!(snapshot, keyspace, span);
                let scan = if span.needs_values { scan } else { scan.keys_only() };
                Box::new(snapshot.rows(if span.skips_lost { scan.skip_lost() } else { scan }))
            }
            _ => Box::new(std::iter::once(Err(of_another()))),
        }
    }
}

impl Transaction {
    /// Fixes the moment that it reads. At a server, its first read does that otherwise.
    pub(crate) fn take_moment(&self) -> Result<()> {
        match self {
            Transaction::Directory(_) => Ok(()),
            Transaction::Server(txn) => txn.wait(txn.read_timestamp()).map(drop),
        }
    }

    pub(crate) fn get(&self, keyspace: &Keyspace, key: &[u8]) -> Result<Option<Bytes>> {
        match (self, keyspace) {
            (Transaction::Directory(txn), Keyspace::Directory(keyspace)) => txn.get(keyspace, key),
            (Transaction::Server(txn), Keyspace::Server(keyspace)) => {
                txn.wait(txn.get(keyspace, key))
            }
            _ => Err(of_another()),
        }
    }

    pub(crate) fn rows(&self, keyspace: &Keyspace, span: &Span) -> Rows<'_> {
        match (self, keyspace) {
            (Transaction::Directory(txn), Keyspace::Directory(keyspace)) => {
                Box::new(spanned!(txn, keyspace, span).map(|row| row.map(Row::Directory)))
            }
            (Transaction::Server(txn), Keyspace::Server(keyspace)) => {
                Box::new(txn.rows(spanned!(txn, keyspace, span)))
            }
            _ => Box::new(std::iter::once(Err(of_another()))),
        }
    }

    pub(crate) fn put(&mut self, keyspace: &Keyspace, key: &[u8], value: &[u8]) -> Result<()> {
        match (self, keyspace) {
            (Transaction::Directory(txn), Keyspace::Directory(keyspace)) => {
                txn.put(keyspace, key, value)
            }
            (Transaction::Server(txn), Keyspace::Server(keyspace)) => txn.put(keyspace, key, value),
            _ => Err(of_another()),
        }
    }

    pub(crate) fn set_lifetime(
        &mut self,
        keyspace: &Keyspace,
        key: &[u8],
        lifetime: Duration,
    ) -> Result<bool> {
        match (self, keyspace) {
            (Transaction::Directory(txn), Keyspace::Directory(keyspace)) => {
                txn.set_lifetime(keyspace, key, lifetime)
            }
            (Transaction::Server(txn), Keyspace::Server(keyspace)) => {
                txn.wait_to_change(async |txn| txn.set_lifetime(keyspace, key, lifetime).await)
            }
            _ => Err(of_another()),
        }
    }

    pub(crate) fn delete(&mut self, keyspace: &Keyspace, key: &[u8]) -> Result<()> {
        match (self, keyspace) {
            (Transaction::Directory(txn), Keyspace::Directory(keyspace)) => {
                txn.delete(keyspace, key)
            }
            (Transaction::Server(txn), Keyspace::Server(keyspace)) => txn.delete(keyspace, key),
            _ => Err(of_another()),
        }
    }

    pub(crate) fn savepoint(&mut self) -> Savepoint {
        match self {
            Transaction::Directory(txn) => txn.savepoint(),
            Transaction::Server(txn) => txn.savepoint(),
        }
    }

    pub(crate) fn rollback_to(&mut self, savepoint: Savepoint) -> Result<()> {
        match self {
            Transaction::Directory(txn) => txn.rollback_to(savepoint),
            Transaction::Server(txn) => txn.rollback_to(savepoint),
        }
    }

    pub(crate) fn commit(self) -> Result<Timestamp> {
        match self {
            Transaction::Directory(txn) => txn.commit(),
            Transaction::Server(txn) => txn.wait_for(holm_client::Transaction::commit),
        }
    }

    pub(crate) fn rollback(self) {
        match self {
            Transaction::Directory(txn) => txn.rollback(),
            Transaction::Server(txn) => txn.wait_for(holm_client::Transaction::rollback),
        }
    }
}

impl Span {
    pub(crate) fn all() -> Span {
        Span::of_range(KeyRange::all())
    }

    pub(crate) fn of_range(range: KeyRange) -> Span {
        Span { range, is_reverse: false, limit: None, skips_lost: false, needs_values: true }
    }

    /// Rejects bounds above the size limit of keys, as a server does.
    pub(crate) fn check(&self) -> Result<()> {
        check_range(&self.range)
    }
}

impl Row {
    pub(crate) fn key(&self) -> &[u8] {
        match self {
            Row::Directory(row) => row.key(),
            Row::Server(row) => row.key(),
        }
    }

    pub(crate) fn value(&self) -> &[u8] {
        match self {
            Row::Directory(row) => row.value(),
            Row::Server(row) => row.value(),
        }
    }
}

fn of_another() -> Error {
    Error::Invalid("the keyspace is of another database: open it in the one it is used with".into())
}
