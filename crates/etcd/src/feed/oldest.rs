//! The changes of the oldest revision that is kept, found in its rows.
//!
//! The database has no past of that commit once the [hold has passed it](crate::compaction). But
//! clients begin watches at the revision of an answer, which is this one while no key is written.

use base::Timestamp;
use holm_client::{Result, Snapshot};

use super::{Commit, Event, Events};
use crate::read::user_key;
use crate::row::{Head, Record};
use crate::span::Span;
use crate::store::{Store, before, read};

impl Store {
    /// Returns true if the hold, which is at `held`, may pass the newest revision: the rows tell
    /// all that it has changed. They do not if it has deleted more keys than are listed.
    pub(crate) async fn may_pass(
        &self,
        now: &Snapshot,
        head: Head,
        held: Timestamp,
    ) -> Result<bool> {
        let Some((_, revisions, ts)) = self.transaction_of(now, head.revision).await? else {
            return Ok(true);
        };
        if ts <= held || !revisions.deleted.is_empty() || head.revision < head.first_event() {
            return Ok(true);
        }
        let earlier = self.db.at(before(ts)).await?;
        let mut changes = now.changes(&self.rows, .., Some(&earlier));
        while let Some(change) = changes.try_next().await? {
            if change.value.is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns what a revision has changed in some keys; `None` unless it is the oldest.
    pub(crate) async fn oldest_commit(&self, span: &Span, revision: i64) -> Result<Option<Commit>> {
        let now = self.db.snapshot().await?;
        let head = self.head(&now).await?;
        let Some((_, revisions, ts)) = self.transaction_of(&now, revision).await? else {
            return Ok(None);
        };
        if revision != head.first_event() || revision != revisions.last {
            return Ok(None);
        }
        // The past may also be gone because the hold was released. Then nothing was checked.
        if self.kept_from().await?.is_none_or(|from| from < ts) {
            return Ok(None);
        }
        let deleted = revisions.deleted.into_iter();
        let mut events: Vec<_> =
            deleted.map(|it| Event::of_delete(it.key, it.revision, it.order)).collect();
        let then = self.db.at(self.last_moment_of(&now, revision).await?).await?;
        let mut rows = then.scan(&self.rows, span.rows());
        while let Some(row) = rows.try_next().await? {
            if let (Ok(key), Ok(record)) = (user_key(row.key()), read::<Record>(row.value()))
                && record.modified == revision
                && !record.imported
            {
                events.push(Event::of_put(key, record));
            }
        }
        let events = Events::new(events);
        Ok(Some(Commit::new(events, revision, ts, 0)))
    }
}
