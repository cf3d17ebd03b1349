//! Takes over the data of an etcd: from a running one, or from the file of a snapshot.
//!
//! ```text
//!   first time     all rows, and what changes meanwhile ──────► the head: from now on it is there
//!   again          what has changed since then, in seconds ───► the next head
//! ```
//!
//! Keys keep their revisions and versions, so programs that remember them go on. The head is
//! written last, and each import leaves what the source has, whatever an interrupted one has left.
//! From just before its first row until then, clients cannot change keys.
//!
//! Each import takes the next number, and each of its writes checks that this is the last one. So
//! one that was paused cannot write over a later one, nor over what clients have written since.
//!
//! # Not here
//! Earlier revisions, as if etcd had been compacted; users and roles, whose passwords it hashes in
//! its own way.

mod file;
mod origin;
mod server;

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::time::Instant;

use base::{Portion, Timestamp};
use bytes::Bytes;
use futures_util::future::join_all;
use holm_client::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use holm_client::{Batch, Database, Durability, Snapshot};

use self::origin::{Newest, Origin};
pub use self::server::Remote;
use crate::proto::mvccpb::KeyValue;
use crate::read::user_key;
use crate::row::{Head, Lease, Record, Revisions};
use crate::span::{Span, row_key};
use crate::store::{HEAD, IMPORTS, ORIGIN, Store, read, revisions_between, write, wrong};
use crate::turn::{LEASE_MIN, LOST_LEASE};

/// Rows that are written in one call, at most.
const ROWS_TOGETHER: usize = 1000;

/// Calls at once.
const CALLS: usize = 8;

/// Where the data comes from.
#[derive(Debug, Clone)]
pub enum Source {
    /// The file of a snapshot, or `member/snap/db` of a data directory.
    File(PathBuf),
    /// A running etcd.
    Server(Remote),
}

impl Source {
    /// Checks that it can be read, before there is a database.
    ///
    /// # Errors
    /// `Source`.
    pub async fn check(&self) -> Result<()> {
        match self {
            Source::File(path) => file::check(path.clone()).await,
            Source::Server(remote) => server::check(remote).await,
        }
    }

    /// Returns true for a file of a data directory. It lacks the last writes of an etcd that was
    /// killed, which are only in the log beside it.
    pub fn may_be_behind(&self) -> bool {
        let is_unsaved = |file: std::fs::Metadata| !crate::bolt::read::has_digest(file.len());
        matches!(self, Source::File(path) if path.metadata().is_ok_and(is_unsaved))
    }
}

/// Why nothing was imported, or not everything.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The database.
    #[error(transparent)]
    Database(#[from] holm_client::Error),
    /// The source cannot be read.
    #[error("{0}")]
    Source(String),
    /// The database has rows of its own.
    #[error(
        "the etcd API of this database has data already, at revision {revision}: import into a \
         database without. Only what came from a running etcd can be imported again, from that \
         etcd, and until something else is written, or the revision has jumped: after a \
         recovery, a restore, or the release of the hold etcd"
    )]
    HasData {
        /// Its newest revision.
        revision: i64,
    },
    /// A later import has taken over.
    #[error(
        "another import into this database has begun, so this one has stopped: see that \
         the other one ends, or run this one again"
    )]
    Overtaken,
    /// The cluster was recovered while the import ran.
    #[error(
        "the cluster was recovered meanwhile, and may have lost rows of this import: run it again; \
         if its nodes serve the API of etcd already, into a new database"
    )]
    Recovered,
    /// The source has gone back, and lost most keys of the last import.
    #[error(
        "this etcd has {keys} keys at revision {revision}, and had {keys_before} at revision \
         {revision_before} of the last import: it seems to have lost its data, and this database \
         may have the only copy. Nothing was changed. If etcd is right, import into a new database"
    )]
    SourceLost {
        /// Its number of keys now.
        keys: i64,
        /// Its revision now.
        revision: i64,
        /// Its number of keys at the last import.
        keys_before: i64,
        /// The revision of the last import.
        revision_before: i64,
    },
}

type Result<T> = std::result::Result<T, ImportError>;

/// What an import has done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Imported {
    /// Keys that were written.
    pub keys: u64,
    /// Keys that were deleted, because the source does not have them.
    pub deleted: u64,
    /// Leases that there are.
    pub leases: u64,
    /// The revision of the source.
    pub revision: i64,
    /// True if an earlier import was continued.
    pub is_continued: bool,
}

/// Imports data. The database may be served meanwhile, but nothing may write through this API.
///
/// # Errors
/// `HasData`, `SourceLost`, `Overtaken`, `Recovered`, and those of the source and the database.
/// After the last four, the rows may be of several revisions, until another import has succeeded.
pub async fn import(
    db: &Database,
    source: &Source,
    progress: &mut (dyn FnMut(u64) + Send),
) -> Result<Imported> {
    let (mut target, origin) = Target::open(db, progress).await?;
    match source {
        Source::File(path) => {
            target.look(false).await?;
            // An earlier import from an empty etcd must not be continued over the rows of the file.
            if let Some(origin) = origin {
                target.break_with(origin).await?;
            }
            file::import(path, &mut target).await
        }
        Source::Server(remote) => server::import(remote, &mut target, origin).await,
    }
}

/// Returns the origin of the last import. It counts as broken if rows may be lost: after a recovery
/// or a repair, and in a copy, which does not know of those.
async fn origin(store: &Store, now: &Snapshot) -> Result<Option<Origin>> {
    let row = now.get_versioned(&store.revisions, typed::encode(&ORIGIN)).await?;
    let Some((written, bytes)) = row else { return Ok(None) };
    let origin: Origin = read(&bytes)?;
    let is_copy = origin.database.is_some_and(|id| id != store.db.id() as u64);
    let may_lack_rows = is_copy || store.has_lost_since(written).await?;
    Ok(Some(if may_lack_rows { origin.broken() } else { origin }))
}

/// The database that the data goes to.
struct Target<'p> {
    store: Store,
    began: Timestamp,
    head: Head,
    /// The row with the number of this import; that of the last one until it has its own.
    number: Option<Bytes>,
    keys: u64,
    deleted: u64,
    portion: Portion,
    progress: &'p mut (dyn FnMut(u64) + Send),
    is_continued: bool,
    /// The leases of the keys that are here, also from an earlier import, whole or not.
    attached: HashMap<Vec<u8>, i64>,
    /// True if there was no key.
    is_empty: bool,
    newest: Newest,
}

/// A changed key, and its row unless it was deleted.
type Change = (Vec<u8>, Option<KeyValue>);

impl<'p> Target<'p> {
    /// Returns it with the origin of the last import.
    async fn open(
        db: &Database,
        progress: &'p mut (dyn FnMut(u64) + Send),
    ) -> Result<(Target<'p>, Option<Origin>)> {
        let store = Store::open(db.clone()).await?;
        let now = store.db.snapshot().await?;
        let origin = origin(&store, &now).await?;
        let target = Target {
            head: store.head(&now).await?,
            number: now.get(&store.revisions, typed::encode(&IMPORTS)).await?,
            store,
            began: now.timestamp(),
            keys: 0,
            deleted: 0,
            portion: Portion::default(),
            progress,
            is_continued: false,
            attached: HashMap::new(),
            is_empty: false,
            newest: Newest::default(),
        };
        Ok((target, origin))
    }

    /// Checks that nothing was written here, unless the last write was an import from this source.
    async fn look(&mut self, is_from_source: bool) -> Result<()> {
        if self.head.revision > Head::default().revision && !is_from_source {
            return Err(ImportError::HasData { revision: self.head.revision });
        }
        self.take_number().await?;
        let now = self.store.db.snapshot().await?;
        self.is_empty = now.scan(&self.store.rows, ..).limit(1).try_next().await?.is_none();
        let mut rows = now.scan(&self.store.attached, ..);
        while let Some(row) = rows.try_next().await? {
            let (lease, key) = typed::decode::<(i64, Vec<u8>)>(row.key()).map_err(wrong)?;
            self.attached.insert(key, lease);
        }
        Ok(())
    }

    /// Stops all earlier imports.
    async fn take_number(&mut self) -> Result<()> {
        let last: u64 = self.number.as_deref().map_or(Ok(0), read)?;
        let own = Bytes::from(write(&last.wrapping_add(1))?);
        loop {
            let (head, batch) = self.unchanged().await?;
            let batch = batch.put(&self.store.revisions, typed::encode(&IMPORTS), own.clone());
            if self.store.db.execute(batch).await?.is_committed() {
                (self.head, self.number) = (head, Some(own));
                return Ok(());
            }
        }
    }

    /// Returns a batch that commits only if no later import has begun.
    fn batch(&self) -> Batch {
        // Durably: a server could lose it in a crash, and take the next ones afterwards.
        let batch = Batch::new().label("import").durability(Durability::Sync);
        batch.check(&self.store.revisions, typed::encode(&IMPORTS), self.number.as_deref())
    }

    async fn commit(&self, batch: Batch) -> Result<()> {
        let done = self.store.db.execute(batch).await?;
        if done.is_committed() { Ok(()) } else { Err(ImportError::Overtaken) }
    }

    /// Makes sure that the next import reads everything, if this one does not come to its end.
    async fn break_with(&self, origin: Origin) -> Result<()> {
        let broken = write(&origin.broken())?;
        self.commit(self.batch().put(&self.store.revisions, typed::encode(&ORIGIN), broken)).await
    }

    /// Deletes the keys of a range that the source does not have.
    async fn keep_only(&mut self, keys: &Span, has: impl Fn(&[u8]) -> bool) -> Result<()> {
        if self.is_empty {
            return Ok(());
        }
        let now = self.store.db.snapshot().await?;
        let (mut gone, mut rows) = (Vec::new(), now.scan(&self.store.rows, keys.rows()));
        while let Some(row) = rows.try_next().await? {
            let key = user_key(row.key())?;
            if !has(&key) {
                gone.push((key, None));
            }
        }
        drop(rows);
        self.apply(gone).await
    }

    /// Returns the number of keys.
    async fn count(&self) -> Result<i64> {
        let (now, all) = (self.store.db.snapshot().await?, Span::new(&[0], &[0]));
        let (mut count, mut rows) = (0, now.scan(&self.store.rows, all.rows()).keys_only());
        while rows.try_next().await?.is_some() {
            count += 1;
        }
        Ok(count)
    }

    /// Returns the head, and a batch that commits only if that stays as it is. Users may have been
    /// changed since the import began, but no keys.
    async fn unchanged(&self) -> Result<(Head, Batch)> {
        let (revisions, key) = (&self.store.revisions, typed::encode(&HEAD));
        if self.store.db.get(revisions, typed::encode(&IMPORTS)).await? != self.number {
            return Err(ImportError::Overtaken);
        }
        let bytes = self.store.db.get(revisions, &key).await?;
        let head: Head = bytes.as_deref().map_or(Ok(Head::default()), read)?;
        if head.revision != self.head.revision {
            return Err(match head.imported == head.revision {
                true => ImportError::Overtaken,
                false => ImportError::HasData { revision: head.revision },
            });
        }
        Ok((head, self.batch().check(revisions, key, bytes.as_deref())))
    }

    /// Keeps clients from changing keys until an import has ended.
    async fn begin(&mut self) -> Result<()> {
        while !self.head.is_importing() {
            let (head, batch) = self.unchanged().await?;
            let head = Head { importing: head.revision, ..head };
            let batch = batch.put(&self.store.revisions, typed::encode(&HEAD), write(&head)?);
            if self.store.db.execute(batch).await?.is_committed() {
                self.head = head;
            }
        }
        Ok(())
    }

    /// Writes changes, a few calls at once. Each key is there once.
    async fn apply(&mut self, changes: Vec<Change>) -> Result<()> {
        if !changes.is_empty() {
            self.begin().await?;
        }
        for (key, row) in &changes {
            self.newest.note(key, row.as_ref().map(|row| row.mod_revision));
        }
        let mut changes = changes.into_iter();
        while changes.len() > 0 {
            let (mut some, mut bytes) = (Vec::new(), 0);
            while some.len() < CALLS && changes.len() > 0 {
                let (mut part, full) = (Vec::new(), bytes + self.portion.bytes());
                while part.len() < ROWS_TOGETHER
                    && bytes < full
                    && let Some(change) = changes.next()
                {
                    bytes += change.0.len() + change.1.as_ref().map_or(0, |row| row.value.len());
                    part.push(change);
                }
                some.push(part);
            }
            for (_, row) in some.iter().flatten() {
                *(if row.is_some() { &mut self.keys } else { &mut self.deleted }) += 1;
            }
            let batches = some.into_iter().map(|part| self.batch_of(part));
            let batches: Vec<Batch> = batches.collect::<Result<_>>()?;
            let (each, began) = (bytes / batches.len(), Instant::now());
            for written in join_all(batches.into_iter().map(|it| self.commit(it))).await {
                written?;
            }
            self.portion.took(each, began.elapsed());
            (self.progress)(self.keys + self.deleted);
        }
        Ok(())
    }

    /// Returns the keys that were put last. Reads all rows if those that were known are deleted.
    async fn take_newest(&mut self) -> Result<Newest> {
        let mut newest = std::mem::take(&mut self.newest);
        if newest.last_revision().is_none() {
            newest = Newest::default();
            let (now, all) = (self.store.db.snapshot().await?, Span::new(&[0], &[0]));
            let mut rows = now.scan(&self.store.rows, all.rows());
            while let Some(row) = rows.try_next().await? {
                newest.note(&user_key(row.key())?, Some(read::<Record>(row.value())?.modified));
            }
        }
        Ok(newest)
    }

    fn batch_of(&mut self, changes: Vec<Change>) -> Result<Batch> {
        let store = &self.store;
        let mut batch = self.batch();
        for (key, row) in changes {
            match check_key(&key, row.as_ref().map_or(0, |row| row.lease)) {
                // It was never imported.
                Err(_) if row.is_none() => continue,
                checked => checked?,
            }
            let before = self.attached.remove(&key).unwrap_or_default();
            let now = row.as_ref().map_or(0, |row| row.lease);
            let attached = |lease: i64| typed::encode(&(lease, key.clone()));
            if before != 0 && before != now {
                batch = batch.delete(&store.attached, attached(before));
            }
            if now != 0 {
                batch = batch.put(&store.attached, attached(now), Bytes::new());
                self.attached.insert(key.clone(), now);
            }
            let Some(row) = row else {
                batch = batch.delete(&store.rows, row_key(&key));
                continue;
            };
            let record = Record {
                value: row.value,
                create: row.create_revision,
                modified: row.mod_revision,
                order: 0,
                version: row.version,
                lease: row.lease,
                imported: true,
                overwrites: false,
            };
            let value = write(&record)?;
            check_length("the value of the key", &key, value.len(), VALUE_BYTES_MAX)?;
            batch = batch.put(&store.rows, row_key(&key), value);
        }
        Ok(batch)
    }

    /// Replaces the leases, in parts. A missing lease that has keys gets `missing_ttl` seconds.
    async fn write_leases(&self, mut leases: BTreeMap<i64, i64>, missing_ttl: i64) -> Result<()> {
        let store = &self.store;
        let now = store.db.snapshot().await?;
        let mut attached = now.scan(&store.attached, ..);
        while let Some(row) = attached.try_next().await? {
            let (lease, _) = typed::decode::<(i64, Vec<u8>)>(row.key()).map_err(wrong)?;
            leases.entry(lease).or_insert(missing_ttl);
        }
        let old: BTreeMap<i64, i64> =
            store.leases(&now).await?.into_iter().map(|(id, lease)| (id, lease.ttl)).collect();
        let gone = old.keys().filter(|id| !leases.contains_key(id)).map(|id| (*id, None));
        let new = leases.iter().filter(|(id, ttl)| old.get(id) != Some(ttl));
        let new = new.map(|(id, ttl)| (*id, Some(Lease::new(*ttl))));
        let changes: Vec<(i64, Option<Lease>)> = gone.chain(new).collect();
        for part in changes.chunks(ROWS_TOGETHER) {
            // An import without changes has not kept clients from writing keys with these leases.
            loop {
                let (_, mut batch) = self.unchanged().await?;
                for (id, lease) in part {
                    batch = match lease {
                        Some(lease) => batch.put(&store.leases, typed::encode(id), write(lease)?),
                        None => batch.delete(&store.leases, typed::encode(id)),
                    };
                }
                if store.db.execute(batch).await?.is_committed() {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Ends an import: from now on, the data is there, at this revision.
    async fn end(
        &mut self,
        revision: i64,
        leases: &BTreeMap<i64, i64>,
        origin: Option<Origin>,
    ) -> Result<Imported> {
        // At a running source, a lease may have ended since its keys were read, and they must end
        // here, too. A file is of one moment, so it has lost the lease.
        let missing_ttl = if origin.is_some() { LEASE_MIN } else { LOST_LEASE };
        self.write_leases(leases.clone(), missing_ttl).await?;
        let store = &self.store;
        if store.has_lost_since(self.began).await? {
            return Err(ImportError::Recovered);
        }
        let done = loop {
            let (head, batch) = self.unchanged().await?;
            let replaced = head.replaced + i64::from(head.imported > 0 && !self.is_continued);
            let head = Head {
                revision,
                compacted: revision,
                imported: revision,
                importing: 0,
                restored: 0,
                replaced,
                ..head
            };
            let revisions = Revisions::until(revision);
            let batch = batch
                .delete_range(&store.revisions, revisions_between(1, i64::MAX - 1))
                .put(&store.revisions, typed::encode(&(revision as u64)), write(&revisions)?)
                .put(&store.revisions, typed::encode(&HEAD), write(&head)?);
            let batch = match &origin {
                Some(origin) => batch.put(&store.revisions, typed::encode(&ORIGIN), write(origin)?),
                None => batch.delete(&store.revisions, typed::encode(&ORIGIN)),
            };
            let done = store.db.execute(batch).await?;
            if done.is_committed() {
                break done;
            }
        };
        store.keep_from(done.timestamp).await?;
        let (keys, leases, is_continued) = (self.keys, leases.len() as u64, self.is_continued);
        Ok(Imported { keys, deleted: self.deleted, leases, revision, is_continued })
    }
}

/// Refuses a key that is too long for its row, or for the one that attaches it to its lease.
fn check_key(key: &[u8], lease: i64) -> Result<()> {
    let stored = if lease == 0 { row_key(key) } else { typed::encode(&(lease, key.to_vec())) };
    check_length("the key", key, stored.len(), KEY_BYTES_MAX)
}

/// Refuses a part of a row that is too long, and names the key.
fn check_length(part: &str, key: &[u8], bytes: usize, limit: usize) -> Result<()> {
    if bytes <= limit {
        return Ok(());
    }
    let start = String::from_utf8_lossy(&key[..key.len().min(80)]);
    Err(ImportError::Source(format!(
        "{part} that begins with {start:?} takes {bytes} bytes, and Holm's limit is {limit}: \
         delete or shorten it in etcd, and import again"
    )))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::login::Caller;
    use crate::proto::etcdserverpb::PutRequest;
    use crate::turn::Ask;
    use crate::writer::Writer;

    /// It said that clients had written.
    #[tokio::test]
    async fn an_import_that_began_during_another_one_is_overtaken_by_its_end() {
        let directory = tempfile::tempdir().unwrap();
        let db = Database::open(directory.path().to_str().unwrap()).await.unwrap();
        let progress = (&mut |_| {}, &mut |_| {});
        let (mut first, _) = Target::open(&db, progress.0).await.unwrap();
        first.look(false).await.unwrap();
        let (mut second, _) = Target::open(&db, progress.1).await.unwrap();
        first.end(5, &BTreeMap::new(), None).await.unwrap();
        assert_matches!(second.look(false).await, Err(ImportError::Overtaken));
    }

    /// It failed only after it had replaced the leases, so the keys of clients ended.
    #[tokio::test]
    async fn an_import_leaves_the_leases_alone_once_a_client_has_written() {
        let directory = tempfile::tempdir().unwrap();
        let db = Database::open(directory.path().to_str().unwrap()).await.unwrap();
        let progress = &mut |_| {};
        let (mut target, _) = Target::open(&db, progress).await.unwrap();
        target.look(false).await.unwrap();
        let (store, lease) = (target.store.clone(), Lease::new(60));
        db.put(&store.leases, typed::encode(&7_i64), write(&lease).unwrap()).await.unwrap();
        let put = PutRequest { key: b"lock".into(), lease: 7, ..PutRequest::default() };
        Writer::start(store.clone()).ask(Caller::Server, Ask::Put(put)).await.unwrap();
        let ended = target.end(1, &BTreeMap::new(), None).await;
        assert_matches!(ended, Err(ImportError::HasData { .. }));
        assert_eq!(store.leases(&db.snapshot().await.unwrap()).await.unwrap(), [(7, lease)]);
    }

    #[test]
    fn a_key_that_is_too_long_is_named() {
        let key = |len| [&b"/long/"[..], &vec![b'x'; len]].concat();
        assert!(check_key(&key(16_300), 7).is_ok());
        let refused = check_key(&key(16_400), 0).unwrap_err().to_string();
        assert!(refused.starts_with("the key that begins with \"/long/xx"), "{refused}");
        assert!(refused.len() < 300);
    }
}
