//! Compaction: the revisions before some one are given up.
//!
//! ```text
//!   the head says so ── the client has its answer ──► the hold moves ──► the old rows are deleted
//! ```
//!
//! The later steps take place whether the client waits or not, and again after a restart. Other
//! nodes repeat them once, because the one that has answered may be gone.
//!
//! The hold keeps the past of all keyspaces, and each renewal of a lease. So while the newest
//! revision is the only one that is kept, the hold follows the time. That revision is then read at
//! its [last moment](Store::last_moment_of).

use std::time::Duration;

use holm_client::{Error, Snapshot};
use tokio::sync::oneshot;
use tonic::Status;

use crate::login::Caller;
use crate::refusal;
use crate::row::Head;
use crate::store::{HOLD, Store};
use crate::turn::{Ask, Reply};
use crate::writer::Writer;

/// Attempts to give up the past before a compacted revision, and the pause between them.
const ATTEMPTS: u32 = 60;
const AGAIN_AFTER: Duration = Duration::from_secs(1);

/// The pause between looks for a past to give up is a tenth of the time that is kept, within these.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// Age at which a hold follows the time. Each move is a write to a database that may be idle.
const HOLD_AGE_MAX: Duration = Duration::from_secs(600);

/// Gives up the past that is not needed, for ever: also revisions that were replaced `keep` ago.
pub(crate) async fn go_on(store: Store, writer: Writer, keep: Option<Duration>) {
    let (mut has_failed, mut seen) = (false, Seen::default());
    loop {
        let pause = keep.map_or(PAUSE_MAX, |keep| (keep / 10).clamp(PAUSE_MIN, PAUSE_MAX));
        tokio::time::sleep(pause).await;
        seen.finish(&store).await;
        let done = look(&store, &writer, keep).await;
        if let (false, Err(error)) = (has_failed, &done) {
            let what = "old revisions stay for now, and this is tried again; if the database \
                        keeps growing, run `etcdctl compact`";
            tracing::warn!(event = "etcd_not_compacted", error, "{what}");
        }
        has_failed = done.is_err();
    }
}

/// The compacted revision at the last look, and the last one whose steps this node has repeated.
#[derive(Default)]
struct Seen {
    compacted: i64,
    finished: i64,
}

impl Seen {
    /// Finishes a compaction that no other has followed since the last look.
    async fn finish(&mut self, store: &Store) {
        let Some(compacted) = last(store).await else { return };
        if std::mem::replace(&mut self.compacted, compacted) == compacted
            && self.finished != compacted
            && store.forget_before(compacted).await.is_ok()
        {
            self.finished = compacted;
        }
    }
}

/// Gives up the past that is not needed now.
async fn look(store: &Store, writer: &Writer, keep: Option<Duration>) -> Result<(), String> {
    hold_again(store, writer).await?;
    if let Some(keep) = keep
        && let Some(revision) = due(store, keep).await.map_err(|error| error.to_string())?
    {
        compact_unasked(store, writer, revision).await?;
    }
    follow_time(store).await.map_err(|error| error.to_string())
}

async fn compact_unasked(store: &Store, writer: &Writer, revision: i64) -> Result<(), String> {
    match compact(store, writer, Caller::Server, revision).await {
        // Unless another server was quicker.
        Err(status) if status.code() != tonic::Code::OutOfRange => Err(status.message().into()),
        _ => Ok(()),
    }
}

/// Takes the release of the hold for a compaction of all revisions but the newest. That sets the
/// hold again, once the database has the past of the newest one.
async fn hold_again(store: &Store, writer: &Writer) -> Result<(), String> {
    let text = |error: Error| error.to_string();
    let head = store.head(&store.db.snapshot().await.map_err(text)?).await.map_err(text)?;
    if !head.has_past() || store.kept_from().await.map_err(text)?.is_some() {
        return Ok(());
    }
    let what = "the hold etcd was released, so earlier revisions are compacted";
    tracing::warn!(event = "etcd_hold_released", revision = head.revision, "{what}");
    compact_unasked(store, writer, head.revision).await?;
    match store.forget_before(head.revision).await {
        Err(Error::TooOld { .. }) => Ok(()),
        done => done.map_err(text),
    }
}

/// Returns the state of some time ago; `None` if that is no longer kept.
async fn ago(store: &Store, time: Duration) -> holm_client::Result<Option<Snapshot>> {
    match store.db.ago(time).await {
        Err(Error::TooOld { .. }) => Ok(None),
        then => then.map(Some),
    }
}

/// Returns the revision that was the newest some time ago, if earlier ones are kept. The database's
/// past tells, so a restart does not put a compaction off.
async fn due(store: &Store, keep: Duration) -> holm_client::Result<Option<i64>> {
    let head = store.head(&store.db.snapshot().await?).await?;
    if !head.has_past() {
        return Ok(None);
    }
    let Some(then) = ago(store, keep).await? else { return Ok(None) };
    let then = store.head(&then).await?;
    let is_due = then.replaced == head.replaced && then.revision > head.oldest();
    Ok(is_due.then_some(then.revision))
}

/// Moves the hold to the present if it is old, and no revision needs it.
async fn follow_time(store: &Store) -> holm_client::Result<()> {
    let now = store.db.snapshot().await?;
    let head = store.head(&now).await?;
    if !head.has_past()
        && !head.is_importing()
        && let Some(held) = store.kept_from().await?
        && ago(store, HOLD_AGE_MAX).await?.is_some_and(|then| held < then.timestamp())
        && store.may_pass(&now, head, held).await?
    {
        store.db.hold_forward(HOLD, now.timestamp(), None).await?;
    }
    Ok(())
}

impl Head {
    /// Returns the first revision that can be read.
    fn oldest(self) -> i64 {
        self.compacted.max(Head::default().revision)
    }

    fn has_past(self) -> bool {
        self.oldest() < self.revision
    }
}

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
    if let Some(compacted) = last(&store).await {
        forget(&store, compacted).await;
    }
}

/// Returns the revision of the last compaction; `None` if there was none, or it cannot be read now.
async fn last(store: &Store) -> Option<i64> {
    let head = store.head(&store.db.snapshot().await.ok()?).await.ok()?;
    (head.compacted > head.imported.max(head.restored)).then_some(head.compacted)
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
pub(crate) mod tests;
