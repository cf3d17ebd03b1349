//! Compaction: the revisions before some one are given up.
//!
//! ```text
//!   the head says so ── the client has its answer ──► the hold moves ──► the old rows are deleted
//! ```
//!
//! The later steps take place whether the client waits or not, and again after a restart.

use std::time::Duration;

use tokio::sync::oneshot;
use tonic::Status;

use crate::login::Caller;
use crate::refusal;
use crate::store::Store;
use crate::turn::{Ask, Reply};
use crate::writer::Writer;

/// Attempts to give up the past before a compacted revision, and the pause between them.
const ATTEMPTS: u32 = 60;
const AGAIN_AFTER: Duration = Duration::from_secs(1);

/// Compacts up to a revision; returns the newest one.
pub(crate) async fn compact(
    store: &Store,
    writer: &Writer,
    caller: Caller,
    revision: i64,
) -> Result<i64, Status> {
    let (store, writer) = (store.clone(), writer.clone());
    let (tell, told) = oneshot::channel();
    tokio::spawn(async move {
        let reply = writer.ask(caller, Ask::Compact(revision)).await;
        let failure = reply.as_ref().err().map(Status::code);
        // Fails if the client has given up.
        _ = tell.send(reply);
        match failure {
            None => forget(&store, revision).await,
            // It may have taken place, and then its repetition is refused.
            Some(tonic::Code::Unavailable | tonic::Code::OutOfRange) => resume(store).await,
            Some(_) => {}
        }
    });
    match told.await {
        Ok(Ok(Reply::Done(newest))) => Ok(newest),
        Ok(Err(status)) => Err(status),
        _ => Err(refusal::STOPPED.into()),
    }
}

/// Finishes the last compaction, which the end of a process may have interrupted.
pub(crate) async fn resume(store: Store) {
    let head = async { store.head(&store.db.snapshot().await?).await };
    if let Ok(head) = head.await
        && head.compacted > head.imported.max(head.restored)
    {
        forget(&store, head.compacted).await;
    }
}

/// Gives up the past before a compacted revision. Should that never succeed, the next compaction
/// does it.
async fn forget(store: &Store, revision: i64) {
    for attempt in 1..=ATTEMPTS {
        match store.forget_before(revision).await {
            Ok(()) => return,
            Err(_) if attempt < ATTEMPTS => tokio::time::sleep(AGAIN_AFTER).await,
            Err(error) => {
                let what = "old revisions stay until the next compaction";
                tracing::warn!(event = "etcd_not_compacted", revision, %error, "{what}");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use holm_client::{Database, WatchFrom};
    use tempfile::TempDir;

    use super::*;
    use crate::proto::etcdserverpb::PutRequest;
    use crate::store::revisions_between;

    /// Returns a database with the revisions up to 6.
    async fn filled() -> (TempDir, Store, Writer) {
        let directory = tempfile::tempdir().unwrap();
        let db = Database::open(directory.path().to_str().unwrap()).await.unwrap();
        let store = Store::open(db).await.unwrap();
        let writer = Writer::start(store.clone());
        for _ in 0..5 {
            let put = PutRequest { key: "a".into(), ..PutRequest::default() };
            writer.ask(Caller::Server, Ask::Put(put)).await.unwrap();
        }
        (directory, store, writer)
    }

    #[tokio::test]
    async fn a_compaction_is_finished_although_its_client_has_given_up() {
        let (_directory, store, writer) = filled().await;
        let old = revisions_between(1, 4);
        let mut old = store.db.watch(&store.revisions, old, WatchFrom::Now).await.unwrap();
        assert!(compact(&store, &writer, Caller::Server, 5).now_or_never().is_none());
        let deleted = tokio::time::timeout(Duration::from_secs(60), old.next_change()).await;
        assert_eq!(deleted.expect("nothing is deleted").unwrap().changes.len(), 3);
    }

    #[tokio::test]
    async fn a_compaction_is_finished_although_its_outcome_is_unknown() {
        let (_directory, store, writer) = filled().await;
        let old = revisions_between(1, 4);
        let mut old = store.db.watch(&store.revisions, old, WatchFrom::Now).await.unwrap();
        writer.ask(Caller::Server, Ask::Compact(5)).await.unwrap();
        compact(&store, &Writer::stopped(), Caller::Server, 5).await.unwrap_err();
        let deleted = tokio::time::timeout(Duration::from_secs(60), old.next_change()).await;
        assert_eq!(deleted.expect("nothing is deleted").unwrap().changes.len(), 3);
    }

    #[tokio::test]
    async fn a_compaction_is_finished_after_a_restart() {
        let (_directory, store, writer) = filled().await;
        writer.ask(Caller::Server, Ask::Compact(5)).await.unwrap();
        let held = async || store.db.holds().await.unwrap()[0].from;
        let before = held().await;
        resume(store.clone()).await;
        assert!(held().await > before);
    }
}
