//! Reads a snapshot: its rows are the versions of all keys, by revision.
//!
//! The first pass finds the last version of each key, the second one takes it over.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};

use prost::Message;
use tokio::sync::mpsc;

use super::{Change, ImportError, Imported, Result, Target};
use crate::bolt::read::File;
use crate::proto::mvccpb::KeyValue;
use crate::snapshot::StoredLease;
use crate::span::Span;

/// Bytes of a revision in a key: the revision, `_`, and the place among its changes. A deletion has
/// one byte more.
const REVISION_BYTES: usize = 17;

/// Rows and bytes that are handed over at once, and how many lots may wait.
const LOT: usize = 8000;
const LOT_BYTES: usize = 16 << 20;
const LOTS_AHEAD: usize = 2;

fn revision_of(key: &[u8]) -> Option<(i64, i64)> {
    let number = |at: usize| Some(i64::from_be_bytes(*key.get(at..)?.first_chunk()?));
    (key.len() >= REVISION_BYTES).then_some((number(0)?, number(9)?))
}

/// What the first pass finds.
struct Found {
    file: File,
    /// The last revision of each key that is there.
    last: HashMap<Vec<u8>, (i64, i64)>,
    revision: i64,
    leases: BTreeMap<i64, i64>,
}

fn wrong(what: &str) -> String {
    format!("it has {what} that is none of etcd: is it the file of another program?")
}

fn look_through(path: &Path) -> std::result::Result<Found, String> {
    let file = File::open(path)?;
    let (mut last, mut revision) = (HashMap::new(), 1);
    let has_keys = file.each("key", &mut |key, value| {
        let at = revision_of(key).ok_or_else(|| wrong("a revision"))?;
        let row = KeyValue::decode(value).map_err(|_| wrong("a row"))?;
        revision = revision.max(at.0);
        match key.len() > REVISION_BYTES {
            true => _ = last.remove(&row.key),
            // A restore with `--bump-revision` writes such a row.
            false if row.key.is_empty() => {}
            false => _ = last.insert(row.key, at),
        }
        Ok(())
    })?;
    if !has_keys {
        return Err(wrong("a list of buckets"));
    }
    let mut leases = BTreeMap::new();
    file.each("lease", &mut |_, value| {
        let lease = StoredLease::decode(value).map_err(|_| wrong("a lease"))?;
        leases.insert(lease.id, lease.ttl);
        Ok(())
    })?;
    file.each("meta", &mut |name, value| {
        // After a compaction, the last revisions may be those of deletions that are gone.
        if name == b"finishedCompactRev" || name == b"scheduledCompactRev" {
            revision = revision.max(revision_of(value).unwrap_or_default().0);
        }
        Ok(())
    })?;
    Ok(Found { file, last, revision, leases })
}

fn about(path: &Path, what: &str) -> ImportError {
    ImportError::Source(format!("{}: {what}", path.display()))
}

/// Checks that there is such a file.
pub(super) async fn check(path: PathBuf) -> Result<()> {
    let check = move || File::open(&path).map(drop).map_err(|what| about(&path, &what));
    let checked = tokio::task::spawn_blocking(check).await;
    checked.unwrap_or_else(|failed| Err(ImportError::Source(failed.to_string())))
}

/// Imports a file.
pub(super) async fn import(path: &Path, target: &mut Target<'_>) -> Result<Imported> {
    let source = path.to_path_buf();
    let (lots, mut received) = mpsc::channel::<Vec<Change>>(LOTS_AHEAD);
    let reading = tokio::task::spawn_blocking(move || {
        let Found { file, last, revision, leases } = look_through(&source)?;
        let (mut lot, mut bytes) = (Vec::new(), 0);
        file.each("key", &mut |key, value| {
            let row = KeyValue::decode(value).map_err(|_| wrong("a row"))?;
            if key.len() == REVISION_BYTES && last.get(&row.key).copied() == revision_of(key) {
                bytes += value.len();
                lot.push((row.key.clone(), Some(row)));
            }
            if lot.len() == LOT || bytes >= LOT_BYTES {
                bytes = 0;
                let lot = std::mem::take(&mut lot);
                lots.blocking_send(lot).map_err(|_| "the import has ended".to_string())?;
            }
            Ok(())
        })?;
        // Fails only if the import has failed, which is what is reported.
        let _ = lots.blocking_send(lot);
        Ok((revision, leases, last))
    });
    while let Some(lot) = received.recv().await {
        target.apply(lot).await?;
    }
    let read = reading.await.unwrap_or_else(|failed| Err(failed.to_string()));
    let (revision, leases, last) = read.map_err(|what| about(path, &what))?;
    target.keep_only(&Span::new(b"\0", b"\0"), |key| last.contains_key(key)).await?;
    target.end(revision, &leases, None).await
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;
    use crate::bolt::tests::written;

    fn found(bytes: &[u8]) -> std::result::Result<(usize, i64), String> {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(bytes).unwrap();
        look_through(file.path()).map(|found| (found.last.len(), found.revision))
    }

    #[test]
    fn the_file_of_a_running_etcd_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().lock().unwrap();
        assert!(look_through(file.path()).err().unwrap().contains("etcd has it open"));
    }

    fn revision(number: i64) -> Vec<u8> {
        [&number.to_be_bytes()[..], b"_", &[0; 8]].concat()
    }

    #[test]
    fn the_revision_is_that_of_etcd_after_a_bump_and_in_a_compaction() {
        let row = KeyValue { key: "a".into(), ..KeyValue::default() }.encode_to_vec();
        let rows = vec![(revision(2), row), (revision(1000), Vec::new())];
        assert_eq!(found(&written(&[("key", rows.clone())])), Ok((1, 1000)));
        let meta = vec![(b"scheduledCompactRev".to_vec(), revision(1001))];
        assert_eq!(found(&written(&[("key", rows), ("meta", meta)])), Ok((1, 1001)));
    }

    #[test]
    fn the_file_of_another_program_is_refused() {
        let refused = found(&written(&[("users", Vec::new())])).unwrap_err();
        assert!(refused.contains("another program"), "{refused}");
    }
}
