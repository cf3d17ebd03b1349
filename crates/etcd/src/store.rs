//! The keyspaces, and the rows that tell where the revisions are.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError};

use base::{KeyRange, Timestamp};
use bytes::Bytes;
use holm_client::{Batch, Database, Keyspace, Result, Snapshot, TypedKeyspace};
use typed::value;

use crate::Member;
use crate::accounts::Accounts;
use crate::ahead::SharedRows;
use crate::leases::NO_LEASE;
use crate::pages::Pages;
use crate::read::record_of;
use crate::recovery::Recoveries;
use crate::refusal::foreign;
use crate::relay::Rivals;
use crate::row::{Head, Lease, Node, Record, Revisions};
use crate::span::{is_too_long, row_key};

/// The name of the hold that keeps the past.
pub(crate) const HOLD: &str = base::key::ETCD_HOLD;

/// The key of the newest revision, before those of all transactions.
pub(crate) const HEAD: u64 = 0;

/// Keys behind those of all transactions: that of the row that says where imported data is from,
/// and one without a row, whose lock is the [line](crate::line).
pub(crate) const ORIGIN: u64 = u64::MAX;
pub(crate) const LINE: u64 = u64::MAX - 1;

/// The key of the number of imports that have begun.
pub(crate) const IMPORTS: u64 = u64::MAX - 2;

/// Accounts, with the history and the number of changes that have led to them. A recovery may have
/// lost some, whose numbers are then given again.
type KnownAccounts = Option<((i64, i64), Arc<Accounts>)>;

/// The database with its keyspaces.
#[derive(Clone)]
pub(crate) struct Store {
    pub(crate) db: Database,
    pub(crate) rows: Keyspace,
    pub(crate) revisions: Keyspace,
    pub(crate) leases: Keyspace,
    pub(crate) attached: Keyspace,
    pub(crate) members: Keyspace,
    pub(crate) accounts: Keyspace,
    /// The accounts that were read last, and which those were.
    known: Arc<Mutex<KnownAccounts>>,
    /// Held while they are read: after a change, all calls miss them at once.
    reading: Arc<tokio::sync::Mutex<()>>,
    pub(crate) pages: Arc<Pages>,
    pub(crate) replayed: Arc<SharedRows>,
    pub(crate) rivals: Arc<Rivals>,
    /// A full disk has refused a renewal since the last [probe](crate::contact::probe).
    pub(crate) was_full: Arc<AtomicBool>,
    /// Whether other servers follow the same leases.
    pub(crate) is_shared: Arc<dyn Fn() -> bool + Send + Sync>,
    /// `None` if the database is not that of this server.
    pub(crate) recoveries: Option<Arc<Recoveries>>,
    /// As in [`crate::Server`].
    pub(crate) allows_overwrites: Arc<dyn Fn() -> bool + Send + Sync>,
    /// See [`crate::Server::tell_guarded`].
    pub(crate) tell_guarded: Arc<dyn Fn(bool) + Send + Sync>,
    /// See [`crate::Server::tell_importing`].
    pub(crate) tell_importing: Arc<dyn Fn(bool) + Send + Sync>,
}

impl Store {
    /// Opens the keyspaces, and makes them the first time.
    pub(crate) async fn open(db: Database) -> Result<Store> {
        let store = Store::of(db).await?;
        // First: another server sets the hold before it writes.
        let now = store.db.snapshot().await?;
        if store.kept_from().await?.is_none() {
            store.check_restored(&now).await?;
            let is_doubted = store.doubt_import().await?;
            store.begin_past(&now, is_doubted).await?;
            store.keep_from(now.timestamp()).await?;
        }
        Ok(store)
    }

    /// Finds the keyspaces, or makes them.
    pub(crate) async fn of(db: Database) -> Result<Store> {
        let [rows, revisions, leases, attached, members, accounts] = base::key::ETCD_KEYSPACES;
        Ok(Store {
            rows: db.keyspace(rows).await?,
            revisions: db.keyspace(revisions).await?,
            leases: db.keyspace(leases).await?,
            attached: db.keyspace(attached).await?,
            members: db.keyspace(members).await?,
            accounts: db.keyspace(accounts).await?,
            known: Arc::default(),
            reading: Arc::default(),
            pages: Arc::default(),
            replayed: Arc::default(),
            rivals: Arc::default(),
            was_full: Arc::default(),
            is_shared: Arc::new(|| false),
            recoveries: None,
            allows_overwrites: Arc::new(|| true),
            tell_guarded: Arc::new(|_| ()),
            tell_importing: Arc::new(|_| ()),
            db,
        })
    }

    /// Returns the names and numbers of the keyspaces.
    pub(crate) fn keyspaces(&self) -> Vec<(String, u32)> {
        let Store { rows, revisions, leases, attached, members, accounts, .. } = self;
        let all = [rows, revisions, leases, attached, members, accounts];
        all.map(|keyspace| (keyspace.name().to_string(), keyspace.number())).into()
    }

    /// Returns where the hold is.
    pub(crate) async fn kept_from(&self) -> Result<Option<Timestamp>> {
        Ok(self.db.holds().await?.iter().find(|hold| *hold.name == *HOLD).map(|hold| hold.from))
    }

    /// Keeps the past from a moment on, and gives up what was before.
    pub(crate) async fn keep_from(&self, moment: Timestamp) -> Result<()> {
        self.db.hold(HOLD, moment, None).await
    }

    pub(crate) async fn head(&self, at: &Snapshot) -> Result<Head> {
        let row = at.get(&self.revisions, typed::encode(&HEAD)).await?;
        row.map_or(Ok(Head::default()), |bytes| read(&bytes))
    }

    pub(crate) async fn record(&self, at: &Snapshot, key: &[u8]) -> Result<Option<Record>> {
        if is_too_long(key) {
            return Ok(None);
        }
        let key = row_key(key);
        at.get(&self.rows, &key).await?.map(|bytes| record_of(&key, &bytes)).transpose()
    }

    /// Returns the transaction with a revision, or the last one before it: its first revision, its
    /// row, and when it was committed.
    pub(crate) async fn transaction_of(
        &self,
        at: &Snapshot,
        revision: i64,
    ) -> Result<Option<(i64, Revisions, Timestamp)>> {
        let range = revisions_between(1, revision);
        let found =
            at.scan(&self.revisions, range).reverse().keys_only().limit(1).try_next().await?;
        let Some(row) = found else { return Ok(None) };
        let (key, _) = row.into_parts();
        let Some((ts, bytes)) = at.get_versioned(&self.revisions, &key).await? else {
            return Ok(None);
        };
        let first = typed::decode::<u64>(&key).map_err(wrong)?;
        Ok(Some((first as i64, read(&bytes)?, ts)))
    }

    /// Returns the last moment before a transaction has begun with a later revision.
    pub(crate) async fn last_moment_of(&self, now: &Snapshot, revision: i64) -> Result<Timestamp> {
        let later = revisions_between(revision + 1, i64::MAX - 1);
        let Some(row) = now.scan(&self.revisions, later).keys_only().limit(1).try_next().await?
        else {
            return Ok(now.timestamp());
        };
        let found = now.get_versioned(&self.revisions, row.key()).await?;
        Ok(found.map_or(now.timestamp(), |(ts, _)| before(ts)))
    }

    /// Returns the accounts of a head, if they are known.
    pub(crate) fn known_accounts(&self, head: Head) -> Option<Arc<Accounts>> {
        let changes = (head.replaced, head.accounts);
        let known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        known.as_ref().filter(|(known, _)| *known == changes).map(|(_, accounts)| accounts.clone())
    }

    /// Remembers accounts that are committed.
    pub(crate) fn know_accounts(&self, head: Head, accounts: &Arc<Accounts>) {
        let changes = (head.replaced, head.accounts);
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if known.as_ref().is_none_or(|(known, _)| *known < changes) {
            *known = Some((changes, accounts.clone()));
        }
    }

    pub(crate) async fn accounts(&self, at: &Snapshot) -> Result<Arc<Accounts>> {
        let head = self.head(at).await?;
        if let Some(known) = self.known_accounts(head) {
            return Ok(known);
        }
        let _reading = self.reading.lock().await;
        if let Some(known) = self.known_accounts(head) {
            return Ok(known);
        }
        let rows = at.scan(&self.accounts, accounts_range()).collect().await?;
        let accounts = accounts_in(rows.into_iter().map(holm_client::Row::into_parts).collect())?;
        let accounts = Arc::new(accounts);
        self.know_accounts(head, &accounts);
        Ok(accounts)
    }

    /// Returns all leases.
    pub(crate) async fn leases(&self, at: &Snapshot) -> Result<Vec<(i64, Lease)>> {
        let leases = TypedKeyspace::<i64, Lease>::new(self.leases.clone());
        let (mut rows, mut all) = (leases.scan(at), Vec::new());
        while let Some(lease) = rows.try_next().await? {
            all.push(lease);
        }
        Ok(all)
    }

    pub(crate) async fn lease(&self, at: &Snapshot, id: i64) -> Result<Option<Lease>> {
        at.get(&self.leases, typed::encode(&id)).await?.map(|bytes| read(&bytes)).transpose()
    }

    /// Tells all servers that a full disk has refused a renewal. It does take a delete.
    pub(crate) async fn tell_of_refusal(&self) -> Result<()> {
        self.db.delete(&self.leases, typed::encode(&NO_LEASE)).await.map(drop)
    }

    /// Commits nothing of meaning where a lease is renewed, and in the first and the last shard
    /// with leases: a renewal that waits there holds up the others of its server.
    pub(crate) async fn write_beside(&self, lease: i64) -> Result<()> {
        let no_lease = |id: i64| [&typed::encode(&id)[..], b"-"].concat();
        let keys = [i64::MIN, lease, i64::MAX].map(no_lease);
        let batch = keys.iter().fold(Batch::new(), |batch, key| batch.delete(&self.leases, key));
        self.db.execute(batch).await.map(drop)
    }

    /// Returns the keys that end with a lease.
    pub(crate) async fn keys_of(&self, at: &Snapshot, lease: i64) -> Result<Vec<Vec<u8>>> {
        let (mut rows, mut keys) = (at.scan(&self.attached, typed::prefix(&lease)), Vec::new());
        while let Some(row) = rows.try_next().await? {
            keys.push(typed::decode::<(i64, Vec<u8>)>(row.key()).map_err(wrong)?.1);
        }
        Ok(keys)
    }

    /// Gives up the past before a revision that was compacted.
    pub(crate) async fn forget_before(&self, revision: i64) -> Result<()> {
        let now = self.db.snapshot().await?;
        let Some((first, _, ts)) = self.transaction_of(&now, revision).await? else {
            return Ok(());
        };
        // Another server may have compacted further.
        self.db.hold_forward(HOLD, before(ts), None).await?;
        self.forget_rows_before(first, FORGOTTEN_AT_ONCE).await
    }

    /// Deletes the rows of the transactions before a revision, those of some revisions at a time.
    pub(crate) async fn forget_rows_before(&self, revision: i64, at_once: i64) -> Result<()> {
        let mut from = 1;
        while from < revision {
            let now = self.db.snapshot().await?;
            let left = revisions_between(from, revision - 1);
            let Some(oldest) =
                now.scan(&self.revisions, left).keys_only().limit(1).try_next().await?
            else {
                break;
            };
            let oldest = typed::decode::<u64>(oldest.key()).map_err(wrong)? as i64;
            from = oldest.saturating_add(at_once).min(revision);
            let old = revisions_between(oldest, from - 1);
            self.db.execute(Batch::new().delete_range(&self.revisions, old)).await?;
        }
        Ok(())
    }

    /// Lists a node among those that serve this API. It may have had another id, before it was one
    /// of a cluster.
    pub(crate) async fn join(&self, member: &Member) -> Result<()> {
        let Member { id, name, peer, client } = member.clone();
        let now = self.db.snapshot().await?;
        let nodes = self.nodes(&now).await?;
        // Each machine of a cluster has such an address.
        let is_local = id > 0 && (client.contains("//127.") || client.contains("//[::1]"));
        let is_same = |node: &Node| node.client == client && (!is_local || node.peer == peer);
        let same =
            Vec::from_iter(nodes.iter().filter(|(other, node)| *other != id && is_same(node)));
        let own = (id, Node { name, peer, client, database: self.db.id() as i64 });
        if same.is_empty() && nodes.contains(&own) {
            return Ok(());
        }
        let batch = same.iter().fold(Batch::new(), |batch, (other, _)| {
            batch.delete(&self.members, typed::encode(other))
        });
        self.db.execute(batch.put(&self.members, typed::encode(&id), write(&own.1)?)).await?;
        Ok(())
    }

    /// Returns the nodes that serve this API.
    pub(crate) async fn nodes(&self, at: &Snapshot) -> Result<Vec<(u64, Node)>> {
        let nodes = TypedKeyspace::<u64, Node>::new(self.members.clone());
        let (mut rows, mut all) = (nodes.scan(at), Vec::new());
        while let Some(node) = rows.try_next().await? {
            all.push(node);
        }
        Ok(all)
    }
}

/// Returns the key that a compaction deletes, right behind that of the head and so in its shard.
pub(crate) fn beside_head() -> Vec<u8> {
    [&typed::encode(&HEAD)[..], base::key::FREES_THE_PAST].concat()
}

/// Revisions whose rows are deleted in one transaction. Millions would be too many for one.
const FORGOTTEN_AT_ONCE: i64 = 20_000;

/// Returns the rows of transactions that begin with these revisions, the last one included.
pub(crate) fn revisions_between(first: i64, last: i64) -> KeyRange {
    let key = |revision: i64| typed::encode(&(revision.max(0) as u64));
    KeyRange { start: key(first).into(), end: Some(key(last.saturating_add(1)).into()) }
}

/// The first part of the keys of users and of roles.
const USER: &str = "user";
const ROLE: &str = "role";

pub(crate) fn user_row(name: &str) -> Vec<u8> {
    typed::encode(&(USER.to_string(), name.to_string()))
}

pub(crate) fn role_row(name: &str) -> Vec<u8> {
    typed::encode(&(ROLE.to_string(), name.to_string()))
}

/// Returns the range of all rows with users and roles.
pub(crate) fn accounts_range() -> KeyRange {
    KeyRange::all()
}

/// Reads the rows with users and roles.
pub(crate) fn accounts_in(rows: Vec<(Bytes, Bytes)>) -> Result<Accounts> {
    let mut accounts = Accounts::default();
    for (key, value) in rows {
        match typed::decode::<(String, String)>(&key).map_err(wrong)? {
            (kind, name) if kind == USER => _ = accounts.users.insert(name, read(&value)?),
            (_, name) => _ = accounts.roles.insert(name, read(&value)?),
        }
    }
    Ok(accounts)
}

/// Reads the value of a row.
pub(crate) fn read<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    value::decode(bytes).map_err(wrong)
}

/// Returns the value of a row.
pub(crate) fn write<T: serde::Serialize>(value: &T) -> Result<Vec<u8>> {
    value::encode(value).map_err(wrong)
}

/// Returns the moment before a commit.
pub(crate) fn before(commit: Timestamp) -> Timestamp {
    Timestamp::from_raw(commit.raw().saturating_sub(1))
}

pub(crate) fn wrong(error: typed::TypeError) -> holm_client::Error {
    foreign(&error.to_string())
}
