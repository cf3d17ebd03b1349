//! The revisions of transactions, read ahead for a watch of the database.
//!
//! A deleted key does not say its revision, so that is looked up in the row of its transaction.
//! So are overwritten puts. One by one that takes four calls, and a node that does not lead would
//! fall behind a steady stream of them. Here one read brings many, up to a limit in bytes.
//!
//! Watches that catch up share the rows: each may need few of those that it reads, and after a
//! restart there are thousands.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use base::Timestamp;
use holm_client::Result;

use crate::row::Revisions;
use crate::store::{Store, read, revisions_between};

/// Revisions whose rows are read at once, and the bytes of those rows, at most.
const REVISIONS_MAX: i64 = 1024;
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
pub(crate) struct SharedRows(Mutex<Weak<tokio::sync::Mutex<Rows>>>);

impl SharedRows {
    /// As [`Ahead::at`], with these rows.
    pub(crate) fn ahead(&self, next: i64) -> Ahead {
        let mut shared = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let rows = shared.upgrade().unwrap_or_default();
        *shared = Arc::downgrade(&rows);
        Ahead { rows, ..Ahead::at(next) }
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
        let range = revisions_between(first, first.saturating_add(REVISIONS_MAX));
        let (mut rows, mut bytes) = (now.changes(&store.revisions, range, None), 0);
        while bytes < bytes_max
            && let Some(row) = rows.try_next().await?
        {
            let value = row.value.unwrap_or_default();
            bytes += value.len();
            let Ok(revisions) = read::<Revisions>(&value).map(Arc::new) else { continue };
            kept.stretches.insert(first, revisions.last.saturating_add(1));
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
    use super::*;

    #[test]
    fn reads_grow_only_while_most_of_their_rows_are_used() {
        assert_eq!(next_bytes_max((0, BYTES_MIN), 0), BYTES_MIN);
        assert_eq!(next_bytes_max((1, BYTES_MIN), 0), 2 * BYTES_MIN);
        assert_eq!(next_bytes_max((30, BYTES_MAX), 14), BYTES_MAX);
        assert_eq!(next_bytes_max((30, BYTES_MAX), 15), BYTES_MIN);
    }
}
