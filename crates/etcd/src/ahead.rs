//! The revisions of transactions, read ahead for a watch of the database.
//!
//! A deleted key does not say its revision, so that is looked up in the row of its transaction.
//! One by one that takes four calls, and a node that does not lead would fall behind a steady
//! stream of deletes. Here the further behind it is, the more rows one read brings.

use std::collections::BTreeMap;

use base::Timestamp;
use holm_client::Result;

use crate::row::Revisions;
use crate::store::{Store, read, revisions_between};

/// Revisions whose rows are read at once, and the bytes of those rows, at most.
const REVISIONS_MAX: i64 = 1024;
const BYTES_MAX: usize = 4 << 20;

/// The rows of the next transactions.
pub(crate) struct Ahead {
    /// The first revision that the watch has not passed, as far as that is known.
    pub(crate) next: i64,
    /// By the timestamps of their commits.
    rows: BTreeMap<Timestamp, Revisions>,
    /// How often the database was asked.
    #[cfg(test)]
    pub(crate) reads: usize,
}

impl Ahead {
    pub(crate) fn at(next: i64) -> Ahead {
        Ahead {
            next,
            rows: BTreeMap::new(),
            #[cfg(test)]
            reads: 0,
        }
    }

    /// Returns the revisions of a commit; `None` if another program has made it.
    pub(crate) async fn revisions_at(
        &mut self,
        store: &Store,
        commit: Timestamp,
    ) -> Result<Option<Revisions>> {
        if !self.rows.contains_key(&commit) {
            self.read(store).await?;
        }
        if let Some(found) = self.rows.remove(&commit) {
            return Ok(Some(found));
        }
        // The watch is of a part of the keys and has passed over many, or the row is compacted.
        #[cfg(test)]
        {
            self.reads += 1;
        }
        let then = store.db.at(commit).await?;
        let last = store.head(&then).await?.revision;
        let found = store.transaction_of(&then, last).await?;
        Ok(found.filter(|(.., ts)| *ts == commit).map(|(_, revisions, _)| revisions))
    }

    async fn read(&mut self, store: &Store) -> Result<()> {
        #[cfg(test)]
        {
            self.reads += 1;
        }
        self.rows.clear();
        let now = store.db.snapshot().await?;
        let range = revisions_between(self.next.max(1), self.next.saturating_add(REVISIONS_MAX));
        let (mut rows, mut bytes) = (now.changes(&store.revisions, range, None), 0);
        while bytes < BYTES_MAX
            && let Some(row) = rows.try_next().await?
        {
            bytes += row.value.as_ref().map_or(0, |value| value.len());
            let revisions = row.value.and_then(|value| read(&value).ok());
            self.rows.extend(revisions.map(|revisions| (row.timestamp, revisions)));
        }
        Ok(())
    }
}
