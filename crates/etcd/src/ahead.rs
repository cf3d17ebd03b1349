//! The revisions of transactions, read ahead for a watch of the database.
//!
//! A deleted key does not say its revision, so that is looked up in the row of its transaction.
//! So are overwritten puts. One by one that takes four calls, and a node that does not lead would
//! fall behind a steady stream of them. Here one read brings many, up to a limit in bytes.
//!
//! Watches that catch up share the rows: each may need few of those that it reads, and after a
//! restart there are thousands.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use base::Timestamp;
use holm_client::Result;

use crate::row::Revisions;
use crate::store::{Store, read, revisions_between};

/// Revisions whose rows are read at once, and the bytes of those rows, at most.
const REVISIONS_MAX: usize = 1024;
const BYTES_MAX: usize = 4 << 20;

/// The limit in bytes of the first read, and of a read after one whose rows were mostly unused.
/// Rows hold overwritten values, also of keys that the watch does not follow.
const BYTES_MIN: usize = 64 << 10;

/// Memory for shared rows, and what a row takes beside its bytes.
const SHARED_BYTES_MAX: usize = 32 << 20;
const ROW_BYTES: usize = 200;

/// Rows by the timestamps of their commits.
#[derive(Default)]
struct Rows {
    by_commit: BTreeMap<Timestamp, Arc<Revisions>>,
    bytes: usize,
    /// The revisions that were read: from the first of each stretch to the one after it.
    stretches: BTreeMap<i64, i64>,
}

/// The rows of all watches that catch up, while there is one.
#[derive(Default)]
pub(crate) struct SharedRows {
    rows: Mutex<Weak<tokio::sync::Mutex<Rows>>>,
    /// The bytes of rows for each revision, in the last read of any watch that found some.
    revision_bytes: AtomicUsize,
}

impl SharedRows {
    /// As [`Ahead::at`], with these rows.
    pub(crate) fn ahead(&self, next: i64) -> Ahead {
        let mut shared = self.rows.lock().unwrap_or_else(PoisonError::into_inner);
        let rows = shared.upgrade().unwrap_or_default();
        *shared = Arc::downgrade(&rows);
        Ahead { rows, ..Ahead::at(next) }
    }

    /// Returns how many revisions have rows of about so many bytes. A read asks for no more,
    /// because a server sends megabytes ahead of a reader that stops early.
    fn revisions_in(&self, bytes: usize) -> i64 {
        let revision_bytes = self.revision_bytes.load(Ordering::Relaxed).max(1);
        (bytes / revision_bytes).min(REVISIONS_MAX) as i64
    }
}

/// The rows of the next transactions.
pub(crate) struct Ahead {
    /// The first revision that the watch has not passed, as far as that is known.
    pub(crate) next: i64,
    /// Those of its own last read, which no other watch can push out.
    own: BTreeMap<Timestamp, Arc<Revisions>>,
    /// The number of rows of that read, and its limit in bytes.
    last_read: (usize, usize),
    /// Locked during a read, since others probably need the same.
    rows: Arc<tokio::sync::Mutex<Rows>>,
    /// How often the database was asked.
    #[cfg(test)]
    pub(crate) reads: usize,
}

impl Ahead {
    pub(crate) fn at(next: i64) -> Ahead {
        Ahead {
            next,
            own: BTreeMap::new(),
            last_read: (0, BYTES_MIN),
            rows: Arc::default(),
            #[cfg(test)]
            reads: 0,
        }
    }

    /// Keeps only the shared rows, which have a limit, while the watch waits for its client.
    pub(crate) fn drop_own(&mut self) {
        self.own.clear();
        self.last_read = (0, BYTES_MIN);
    }

    /// Returns the revisions of a commit; `None` if another program has made it.
    pub(crate) async fn revisions_at(
        &mut self,
        store: &Store,
        commit: Timestamp,
    ) -> Result<Option<Arc<Revisions>>> {
        if let Some(found) = self.own.remove(&commit) {
            return Ok(Some(found));
        }
        let is_alone = Arc::strong_count(&self.rows) == 1;
        let mut rows = self.rows.clone().lock_owned().await;
        if !rows.by_commit.contains_key(&commit) {
            if is_alone || rows.bytes > SHARED_BYTES_MAX {
                *rows = Rows::default();
            }
            self.read(store, &mut rows).await?;
        }
        if let Some(found) = rows.by_commit.get(&commit) {
            self.own.remove(&commit);
            return Ok(Some(found.clone()));
        }
        drop(rows);
        // The watch is of a part of the keys and has passed over many, or the row is compacted.
        #[cfg(test)]
        {
            self.reads += 1;
        }
        let then = store.db.at(commit).await?;
        let last = store.head(&then).await?.revision;
        let found = store.transaction_of(&then, last).await?;
        Ok(found.filter(|(.., ts)| *ts == commit).map(|(_, revisions, _)| revisions.into()))
    }

    async fn read(&mut self, store: &Store, kept: &mut Rows) -> Result<()> {
        #[cfg(test)]
        {
            self.reads += 1;
        }
        let bytes_max = next_bytes_max(self.last_read, std::mem::take(&mut self.own).len());
        let now = store.db.snapshot().await?;
        // The row is not among those that were read, so it is further on.
        let mut first = self.next.max(1);
        while let Some((_, end)) = kept.stretches.range(..=first).next_back()
            && *end > first
        {
            first = *end;
        }
        let last = first.saturating_add(store.replayed.revisions_in(bytes_max));
        let mut rows = now.changes(&store.revisions, revisions_between(first, last), None);
        let mut bytes = 0;
        while bytes < bytes_max
            && let Some(row) = rows.try_next().await?
        {
            let value = row.value.unwrap_or_default();
            bytes += value.len();
            let Ok(revisions) = read::<Revisions>(&value).map(Arc::new) else { continue };
            let end = revisions.last.saturating_add(1);
            let revision_bytes = bytes / end.abs_diff(first).max(1) as usize;
            store.replayed.revision_bytes.store(revision_bytes, Ordering::Relaxed);
            kept.stretches.insert(first, end);
            self.own.insert(row.timestamp, revisions.clone());
            if kept.by_commit.insert(row.timestamp, revisions).is_none() {
                kept.bytes += value.len() + ROW_BYTES;
            }
        }
        self.last_read = (self.own.len(), bytes_max);
        Ok(())
    }
}

/// Returns the limit in bytes of the next read: doubled if most rows of the last one were used.
fn next_bytes_max((rows, bytes_max): (usize, usize), unused: usize) -> usize {
    if 2 * unused < rows { (2 * bytes_max).min(BYTES_MAX) } else { BYTES_MIN }
}

#[cfg(test)]
mod tests {
    use holm_client::Database;

    use super::*;
    use crate::row::{Overwritten, Record};
    use crate::store::write;

    /// Returns a store with a transaction for each revision from 2 on, and their timestamps. The
    /// row of each has an overwritten value of the given length.
    async fn stored(directory: &tempfile::TempDir, lengths: &[usize]) -> (Store, Vec<Timestamp>) {
        let db = Database::open(directory.path().to_str().unwrap()).await.unwrap();
        let store = Store::open(db).await.unwrap();
        let mut commits = Vec::new();
        for (revision, length) in (2_u64..).zip(lengths) {
            let record = Record { value: vec![7; *length], ..Record::default() };
            let overwritten = vec![Overwritten { key: b"hot".into(), record }];
            let row = write(&Revisions { overwritten, ..Revisions::until(revision as i64) });
            let put = store.db.put(&store.revisions, typed::encode(&revision), row.unwrap());
            commits.push(put.await.unwrap());
        }
        (store, commits)
    }

    #[tokio::test]
    async fn a_watch_that_uses_all_rows_needs_few_reads_whatever_their_length() {
        let directory = tempfile::tempdir().unwrap();
        let (store, commits) = stored(&directory, &[[BYTES_MIN / 2; 60], [1; 60]].concat()).await;
        let mut ahead = Ahead::at(2);
        for (revision, commit) in (2..).zip(commits) {
            let row = ahead.revisions_at(&store, commit).await.unwrap().unwrap();
            assert_eq!(row.last, revision);
            ahead.next = revision + 1;
        }
        assert!(ahead.reads <= 7, "{} reads", ahead.reads);
    }

    /// Each quiet watch had the server send 4 MiB of another key's values for one deletion.
    #[tokio::test]
    async fn after_a_read_of_long_rows_other_watches_ask_for_few_revisions() {
        let directory = tempfile::tempdir().unwrap();
        let lengths = [&[BYTES_MIN / 8; 20][..], &[1; 20]].concat();
        let (store, commits) = stored(&directory, &lengths).await;
        for (at, expected) in [(0, 6..=8), (20, 500..=1024)] {
            let mut ahead = store.replayed.ahead(2 + at as i64);
            ahead.revisions_at(&store, commits[at]).await.unwrap().unwrap();
            let asked = store.replayed.revisions_in(BYTES_MIN);
            assert!(expected.contains(&asked), "{asked} revisions");
        }
    }

    #[test]
    fn reads_grow_only_while_most_of_their_rows_are_used() {
        assert_eq!(next_bytes_max((0, BYTES_MIN), 0), BYTES_MIN);
        assert_eq!(next_bytes_max((1, BYTES_MIN), 0), 2 * BYTES_MIN);
        assert_eq!(next_bytes_max((30, BYTES_MAX), 14), BYTES_MAX);
        assert_eq!(next_bytes_max((30, BYTES_MAX), 15), BYTES_MIN);
    }
}
