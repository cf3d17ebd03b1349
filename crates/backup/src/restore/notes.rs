//! The notes that say which keyspaces are being restored, and by which restore.
//!
//! A note lets the same restore write over the rows of one that was interrupted. It also keeps two
//! restores apart: each transaction of a restore reads its note, so none commits once another
//! restore has written its own. Only the one that came last can go on, and it writes all rows.

use base::Timestamp;
use futures_util::future::try_join_all;
use holm_client::{Bytes, Database, Keyspace, Transaction};
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result, invalid};

/// The keyspace with the notes. Its prefix is reserved for keyspaces of the program itself.
pub(crate) const NOTES: &str = base::key::RESTORES;

/// Notes that are read at the same time: a log may have rows of 500 keyspaces in one transaction.
const READ_AT_ONCE: usize = 64;

/// That a keyspace is being restored.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Note {
    pub(super) backups: String,
    pub(super) to: String,
    pub(super) keyspace: String,
    pub(super) prefix: Vec<u8>,
    /// Whether the newest moment was wanted, and not a certain one.
    pub(super) is_newest: bool,
    /// Whether only this keyspace was wanted. A restore of all keyspaces must not take its moment.
    #[serde(default)]
    pub(super) is_only: bool,
    /// The timestamp of the full backup with which it begins; none from earlier programs. A later
    /// one would not delete all that this one has written.
    #[serde(default)]
    pub(super) base: Option<u64>,
    /// Another one each time that a restore is begun; empty once that was stopped.
    #[serde(default)]
    pub(super) run: String,
}

impl Note {
    /// Returns true if the rows of this restore do not get in the way of another.
    pub(super) fn goes_on_as(&self, other: &Note) -> bool {
        let (base, run, is_only) = (self.base.or(other.base), other.run.clone(), other.is_only);
        Note { base, run, is_only, ..self.clone() } == *other
    }
}

/// The note of this restore for one keyspace.
pub(super) struct Claim {
    notes: Keyspace,
    target: String,
    note: Vec<u8>,
}

/// Writes the notes for keyspaces that were found empty, or left of the same restore: all at once,
/// or two restores could take some each.
///
/// # Errors
/// `Invalid` if a keyspace has got rows meanwhile; then the notes are as they were.
pub(super) async fn claim(db: &Database, wanted: &[(&str, Note)]) -> Result<Vec<Claim>> {
    let (notes, mut claims) = (db.keyspace(NOTES).await?, Vec::new());
    for (target, note) in wanted {
        let note = serde_json::to_vec(note).map_err(|e| Error::Invalid(e.to_string()))?;
        claims.push(Claim { notes: notes.clone(), target: target.to_string(), note });
    }
    let all: Vec<&Claim> = claims.iter().collect();
    let before = db.transact(async |txn| {
        let before = read(txn, &all).await?;
        all.iter().try_for_each(|it| txn.put(&notes, &it.target, it.note.clone()))?;
        Ok(before)
    });
    let before = before.await?;
    for ((target, note), found) in wanted.iter().zip(&before) {
        if decode(found.as_ref()).is_some_and(|found| found.goes_on_as(note)) {
            continue;
        }
        match has_rows(db, target).await {
            // A user who may only write has just created it.
            Ok(false) | Err(Error::Database(holm_client::Error::Denied(_))) => continue,
            Ok(true) => {}
            Err(error) => return Err(error),
        }
        let undo = db.transact(async |txn| {
            check(txn, &all).await?;
            all.iter().zip(&before).try_for_each(|(claim, before)| match before {
                Some(before) => txn.put(&notes, &claim.target, before.clone()),
                None => txn.delete(&notes, &claim.target),
            })
        });
        undo.await?;
        return invalid(format!(
            "the keyspace {target:?} has just got rows, from another restore or program: run the \
             command again to learn what is there"
        ));
    }
    Ok(claims)
}

/// Returns the notes as they are now.
async fn read(txn: &Transaction, claims: &[&Claim]) -> holm_client::Result<Vec<Option<Bytes>>> {
    let mut found = Vec::new();
    for some in claims.chunks(READ_AT_ONCE) {
        let reads: Vec<_> = some.iter().map(|it| txn.get(&it.notes, &it.target)).collect();
        found.extend(try_join_all(reads).await?);
    }
    Ok(found)
}

/// Lets a transaction commit only while the keyspaces are those of this restore.
pub(super) async fn check(txn: &Transaction, claims: &[&Claim]) -> holm_client::Result<()> {
    let found = read(txn, claims).await?;
    match claims.iter().zip(found).find(|(it, found)| found.as_deref() != Some(&it.note[..])) {
        None => Ok(()),
        Some((Claim { target, .. }, _)) => Err(holm_client::Error::Invalid(format!(
            "another restore has taken the keyspace {target:?} over, or its rows are being \
             deleted, so this one has stopped: unless the other one succeeds, run the command again"
        ))),
    }
}

/// Deletes the notes of a restore that has written everything.
pub(super) async fn release(db: &Database, claims: &[&Claim]) -> Result<()> {
    let release = db.transact(async |txn| {
        check(txn, claims).await?;
        claims.iter().try_for_each(|claim| txn.delete(&claim.notes, &claim.target))
    });
    Ok(release.await?)
}

/// Stops the restore that is writing into a keyspace, if there is one. It would not notice that its
/// rows are deleted, and report success. The note stays, as that of a restore that was interrupted.
///
/// # Errors
/// Those of the database, but none if the user has no right to the notes.
pub async fn stop_restore(db: &Database, keyspace: &str) -> holm_client::Result<()> {
    let stopped = async {
        let Some(notes) = db.find_keyspace(NOTES).await? else { return Ok(()) };
        let mut stopped = Ok(());
        for way in [Stop::Rewrite, Stop::RewriteBesideDelete, Stop::EmptyBesideDelete] {
            stopped = db.transact(async |txn| stop(txn, &notes, keyspace, way).await).await;
            if !stopped.as_ref().is_err_and(holm_client::Error::is_disk_full) {
                break;
            }
        }
        stopped
    };
    match stopped.await {
        Err(holm_client::Error::Denied(_)) => Ok(()),
        stopped => stopped,
    }
}

/// What becomes of the note of a restore that is stopped. The restore may have filled the disk.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stop {
    Rewrite,
    /// A full disk takes a short row in a transaction that also deletes.
    RewriteBesideDelete,
    /// The keyspace still counts as restored in part, but the restore cannot go on.
    EmptyBesideDelete,
}

async fn stop(
    txn: &mut Transaction,
    notes: &Keyspace,
    keyspace: &str,
    way: Stop,
) -> holm_client::Result<()> {
    let note = decode(txn.get(notes, keyspace).await?.as_ref());
    let Some(note) = note.filter(|note| !note.run.is_empty()) else { return Ok(()) };
    if way != Stop::Rewrite {
        // No keyspace has this name.
        txn.delete(notes, [0xff])?;
    }
    let note = serde_json::to_vec(&Note { run: String::new(), ..note }).ok();
    txn.put(notes, keyspace, note.filter(|_| way != Stop::EmptyBesideDelete).unwrap_or_default())
}

/// Returns the keyspaces into which a restore has begun to write, and has not ended.
///
/// # Errors
/// Those of the database.
pub async fn half_restored(db: &Database) -> Result<Vec<String>> {
    in_part_at(db, db.now().await?).await
}

/// The same at a moment; none if the user may not know, or the notes of that moment are lost.
///
/// # Errors
/// Those of the database.
pub async fn in_part_at(db: &Database, moment: Timestamp) -> Result<Vec<String>> {
    let rows = async {
        // A search by name would count as a failed call in the metrics of most servers.
        let notes = db.keyspaces().await?.into_iter().find(|keyspace| keyspace.name() == NOTES);
        let Some(notes) = notes else { return Ok(Vec::new()) };
        db.at(moment).await?.scan(&notes, ..).collect().await
    };
    let rows = match rows.await {
        Err(holm_client::Error::Denied(_) | holm_client::Error::TooOld { .. }) => Vec::new(),
        rows => rows?,
    };
    Ok(rows.iter().map(|row| String::from_utf8_lossy(row.key()).into_owned()).collect())
}

pub(super) async fn has_rows(db: &Database, keyspace: &str) -> Result<bool> {
    let Some(found) = db.find_keyspace(keyspace).await? else { return Ok(false) };
    Ok(db.snapshot().await?.scan(&found, ..).limit(1).try_next().await?.is_some())
}

pub(super) async fn noted(db: &Database, target: &str) -> Result<Option<Note>> {
    let Some(notes) = db.find_keyspace(NOTES).await? else { return Ok(None) };
    Ok(decode(db.get(&notes, target).await?.as_ref()))
}

fn decode(note: Option<&Bytes>) -> Option<Note> {
    serde_json::from_slice(note?).ok()
}
