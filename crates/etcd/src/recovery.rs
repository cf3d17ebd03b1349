//! The revisions after a recovery of the cluster, which may have lost the newest ones.
//!
//! ```text
//!   before   … 5  6  7            6 and 7 were acknowledged, and only lost nodes had them
//!   after    … 5 ──────────► 1798502400000000  …001  …002       all earlier ones are compacted
//! ```
//!
//! Clients may remember the lost revisions, and rows in another shard may have them. Given again,
//! they would make a comparison succeed that has to fail, and a watch pass over events. So the
//! revision jumps, watches end as compacted, and their clients read everything anew.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use holm_client::{Batch, Result};
use tracing::warn;

use crate::row::{Head, Revisions};
use crate::store::{HEAD, Store, read, write};

/// The least number of revisions that are left out.
const LEFT_OUT_MIN: i64 = 1_000_000_000;

/// Returns the last plan of a recovery that the node has accepted; 0 if none.
pub type LastRecovery = Arc<dyn Fn() -> u64 + Send + Sync>;

/// The recoveries of the cluster.
pub(crate) struct Recoveries {
    last: LastRecovery,
    /// The last one of which the head is known to tell.
    seen: AtomicU64,
}

impl Recoveries {
    pub(crate) fn new(last: LastRecovery) -> Arc<Recoveries> {
        Arc::new(Recoveries { last, seen: AtomicU64::new(0) })
    }
}

impl Store {
    /// Has the revision jump if the cluster was recovered, unless another server has done that.
    /// Reads nothing otherwise.
    pub(crate) async fn follow_recovery(&self) -> Result<()> {
        let Some(Recoveries { last, seen }) = self.recoveries.as_deref() else { return Ok(()) };
        let plan = last();
        if plan != 0 && plan != seen.load(Ordering::Relaxed) {
            while !Box::pin(self.jump(plan as i64)).await? {}
            seen.store(plan, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Returns false if the head has changed meanwhile.
    async fn jump(&self, plan: i64) -> Result<bool> {
        let (now, key) = (self.db.snapshot().await?, typed::encode(&HEAD));
        let bytes = now.get(&self.revisions, &key).await?;
        let before: Head = bytes.as_deref().map_or(Ok(Head::default()), read)?;
        if [before.recovery, before.recovery_before].contains(&plan) {
            return Ok(true);
        }
        let mut head = Head { recovery: plan, recovery_before: before.recovery, ..before };
        let mut batch = Batch::new().check(&self.revisions, &key, bytes.as_deref());
        // The shard with the head may have been replaced by an empty one.
        let is_used = before.revision > Head::default().revision
            || now.scan(&self.rows, ..).limit(1).try_next().await?.is_some();
        if is_used {
            // The microseconds since 1970 are above any revision, also after earlier jumps.
            let last =
                (before.revision + LEFT_OUT_MIN).max(now.timestamp().wall_ms() as i64 * 1000);
            let replaced = before.replaced + 1;
            head = Head { revision: last, compacted: last, restored: last, replaced, ..head };
            let row = write(&Revisions { last, deleted: Vec::new() })?;
            batch = batch.put(&self.revisions, typed::encode(&(last as u64)), row);
        }
        let done = self.db.execute(batch.put(&self.revisions, &key, write(&head)?)).await?;
        if done.is_committed() && is_used {
            let what = "the cluster was recovered: earlier revisions count as compacted";
            warn!(
                event = "etcd_revision_jumps",
                from = before.revision,
                to = head.revision,
                "{what}"
            );
        }
        Ok(done.is_committed())
    }
}

#[cfg(test)]
mod tests {
    use holm_client::Database;

    use super::*;
    use crate::login::Caller;
    use crate::proto::etcdserverpb::PutRequest;
    use crate::turn::Ask;
    use crate::writer::Writer;

    #[tokio::test]
    async fn the_revision_jumps_once_for_each_recovery_and_before_the_next_write() {
        let directory = tempfile::tempdir().unwrap();
        let db = Database::open(directory.path().to_str().unwrap()).await.unwrap();
        let plan = Arc::new(AtomicU64::new(5));
        let last = plan.clone();
        let mut store = Store::open(db).await.unwrap();
        store.recoveries = Some(Recoveries::new(Arc::new(move || last.load(Ordering::Relaxed))));
        let writer = Writer::start(store.clone());
        let put_after = async |recovery| {
            plan.store(recovery, Ordering::Relaxed);
            let put = PutRequest { key: "a".into(), ..PutRequest::default() };
            writer.ask(Caller::Server, Ask::Put(put)).await.unwrap();
            let now = store.db.snapshot().await.unwrap();
            let head = store.head(&now).await.unwrap();
            assert_eq!(store.record(&now, b"a").await.unwrap().unwrap().modified, head.revision);
            head
        };
        assert_eq!(put_after(5).await.revision, 2, "there was nothing to lose");
        let head = put_after(u64::MAX).await;
        assert!(head.revision > LEFT_OUT_MIN && head.revision < 1 << 53, "{head:?}");
        assert_eq!((head.first_event(), head.replaced), (head.revision, 1));
        // Not all nodes accept a plan at the same moment.
        assert_eq!(put_after(5).await.revision, head.revision + 1);
        assert_eq!(put_after(u64::MAX).await.revision, head.revision + 2);
    }
}
