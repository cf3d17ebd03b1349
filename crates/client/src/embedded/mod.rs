//! A database in this process, used by tasks that must not block.
//!
//! ```text
//!   reads, buffered writes      memory speed: on the task
//!   a commit                    ordered on the task, awaited until it is on disk
//!   locks                       awaited: threads that waited would leave none for the holder
//!   opening, closing            on a thread that may block
//! ```

pub(crate) mod batch;
mod in_order;
mod precedence;
pub(crate) mod scan;

use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use base::{KeyRange, Timestamp};
use bytes::Bytes;
use holm::{Db, TryCommit};
use tokio::time::sleep;
use types::{Error, Result, Savepoint, WriteSet};

use crate::keyspace::Keyspace;
use crate::scan::Row;
use crate::transaction::Settings;

pub(crate) use in_order::InOrder;
pub(crate) use precedence::Precedence;
use scan::NextPage;

/// Runs blocking work on a thread of the blocking pool.
pub(crate) async fn run_blocking<R: Send + 'static>(
    work: impl FnOnce() -> Result<R> + Send + 'static,
) -> Result<R> {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(failed) if failed.is_panic() => std::panic::resume_unwind(failed.into_panic()),
        Err(_) => Err(Error::Invalid("the runtime is shutting down: nothing was done".into())),
    }
}

/// A transaction of the library, shared by reads that run at the same time.
pub(crate) struct Transaction {
    txn: Arc<Shared>,
    /// The conflict that has ended it in a call that was given up. Later calls return it.
    unseen: Arc<Mutex<Option<Error>>>,
    settings: Settings,
    /// What it gives way to, before its first lock or else its commit.
    precedence: Option<Precedence>,
    has_lifetimes: bool,
}

/// Also used by threads that may block, until its commit takes it.
type Shared = Mutex<Option<holm::Transaction>>;

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Transaction {
    pub(crate) fn begin(db: &Db, settings: Settings, precedence: Precedence) -> Transaction {
        let mut builder = db.transaction();
        if settings.isolation == holm::Isolation::Snapshot {
            builder = builder.snapshot_isolation();
        }
        if settings.read_only {
            builder = builder.read_only();
        }
        if settings.fails_early {
            builder = builder.fail_early();
        }
        if let Some(durability) = settings.durability {
            builder = builder.durability(durability);
        }
        if let Some(label) = &settings.label {
            builder = builder.label(label.clone());
        }
        if let Some(id) = settings.id {
            builder = builder.id(id);
        }
        if let Some(age) = settings.age {
            builder = builder.age(age);
        }
        Transaction {
            txn: Arc::new(Mutex::new(Some(builder.begin()))),
            unseen: Arc::default(),
            settings,
            precedence: Some(precedence),
            has_lifetimes: false,
        }
    }

    fn with<R>(&self, f: impl FnOnce(&mut holm::Transaction) -> Result<R>) -> Result<R> {
        let mut txn = lock(&self.txn);
        lock(&self.unseen).clone().map_or(Ok(()), Err)?;
        f(txn.as_mut().ok_or(Error::Finished)?)
    }

    pub(crate) fn read_timestamp(&self) -> Result<Timestamp> {
        self.with(|txn| Ok(txn.read_timestamp()))
    }

    pub(crate) fn check(&self) -> Result<()> {
        self.with(|txn| txn.check())
    }

    pub(crate) fn get(&self, keyspace: &Keyspace, key: &[u8]) -> Result<Option<Bytes>> {
        let keyspace = keyspace.embedded()?;
        self.with(|txn| txn.get(keyspace, key))
    }

    pub(crate) async fn get_for_update(
        &mut self,
        keyspace: &Keyspace,
        key: &[u8],
    ) -> Result<Option<Bytes>> {
        let (keyspace, key) = (keyspace.embedded()?.clone(), Bytes::copy_from_slice(key));
        self.in_line(|txn, cx| txn.poll_lock(&keyspace, &key, cx)).await?;
        self.with_blocking(move |txn| txn.get_for_update(&keyspace, &key)).await
    }

    pub(crate) async fn lock_range(&mut self, keyspace: &Keyspace, range: KeyRange) -> Result<()> {
        let keyspace = keyspace.embedded()?.clone();
        self.in_line(|txn, cx| txn.poll_lock_range(&keyspace, &range, cx)).await?;
        self.with_blocking(move |txn| txn.lock_range(&keyspace, range)).await
    }

    /// Waits for a lock, and leaves the line if that is given up.
    async fn in_line(
        &mut self,
        poll: impl Fn(&mut holm::Transaction, &mut Context<'_>) -> Poll<Result<()>>,
    ) -> Result<()> {
        self.give_way().await;
        let _in_line = InLine(self);
        poll_fn(|cx| self.with(|txn| Ok(poll(txn, cx)))?).await
    }

    async fn give_way(&mut self) {
        if let Some(precedence) = self.precedence.take() {
            precedence.give_way().await;
        }
    }

    /// Runs a call that may wait for the disk. If it is given up, it is made before the next one or
    /// not at all.
    async fn with_blocking<R: Send + 'static>(
        &mut self,
        call: impl FnOnce(&mut holm::Transaction) -> Result<R> + Send + 'static,
    ) -> Result<R> {
        self.with(|_| Ok(()))?;
        let (waiting, unseen) = (Arc::new(()), self.unseen.clone());
        let (txn, caller) = (Arc::downgrade(&self.txn), Arc::downgrade(&waiting));
        let done = run_blocking(move || {
            let txn = txn.upgrade().ok_or(Error::Finished)?;
            let mut txn = lock(&txn);
            let done =
                call(txn.as_mut().filter(|_| caller.strong_count() > 0).ok_or(Error::Finished)?);
            *lock(&unseen) = done.as_ref().err().filter(|error| error.is_retryable()).cloned();
            done
        });
        let done = done.await;
        *lock(&self.unseen) = None;
        done
    }

    pub(crate) async fn set_lifetime(
        &mut self,
        keyspace: &Keyspace,
        key: &[u8],
        lifetime: Duration,
    ) -> Result<bool> {
        let keyspace = keyspace.embedded()?;
        if self.has_lifetimes {
            return self.with(|txn| txn.set_lifetime(keyspace, key, lifetime));
        }
        // The first one may have to create the keyspace of lifetimes.
        let (keyspace, key) = (keyspace.clone(), Bytes::copy_from_slice(key));
        let set = self.with_blocking(move |txn| txn.set_lifetime(&keyspace, &key, lifetime));
        self.has_lifetimes = set.await?;
        Ok(self.has_lifetimes)
    }

    pub(crate) fn put(&mut self, keyspace: &Keyspace, key: &[u8], value: &[u8]) -> Result<()> {
        let keyspace = keyspace.embedded()?;
        self.with(|txn| txn.put(keyspace, key, value))
    }

    pub(crate) fn delete(&mut self, keyspace: &Keyspace, key: &[u8]) -> Result<()> {
        let keyspace = keyspace.embedded()?;
        self.with(|txn| txn.delete(keyspace, key))
    }

    pub(crate) fn delete_range(&mut self, keyspace: &Keyspace, range: KeyRange) -> Result<u64> {
        let keyspace = keyspace.embedded()?;
        self.with(|txn| txn.delete_range(keyspace, range))
    }

    pub(crate) fn savepoint(&mut self) -> Savepoint {
        // A finished transaction returns a savepoint that it cannot be rolled back to.
        self.with(|txn| Ok(txn.savepoint())).unwrap_or_else(|_| WriteSet::default().savepoint())
    }

    pub(crate) fn rollback_to(&mut self, savepoint: Savepoint) -> Result<()> {
        self.with(|txn| txn.rollback_to(savepoint))
    }

    /// Reads the next page of a range, without adding it to the transaction's read set.
    pub(crate) fn page(&self, keyspace: &Keyspace, next: &NextPage) -> Result<(Vec<Row>, bool)> {
        let keyspace = keyspace.embedded()?;
        self.with(|txn| {
            txn.check_early()?;
            next.take(txn.scan(keyspace, next.range.clone()).unnoted())
        })
    }

    /// Adds a range to the transaction's read set.
    pub(crate) fn note_scanned(&self, keyspace: &Keyspace, range: KeyRange) {
        if self.settings.tracks_reads()
            && let Ok(keyspace) = keyspace.embedded()
        {
            // Fails only if the transaction has ended, and then its read set is not used any more.
            let _ = self.with(|txn| {
                txn.note_scanned(keyspace, range);
                Ok(())
            });
        }
    }

    pub(crate) async fn commit(mut self) -> Result<Timestamp> {
        if self.with(|txn| Ok(txn.has_writes()))? {
            self.give_way().await;
            while self.with(|txn| Ok(txn.waits_for_flush()))? {
                sleep(FLUSH_PAUSE).await;
            }
        }
        let txn = lock(&self.txn).take();
        let mut tried = txn.ok_or(Error::Finished)?.try_commit()?;
        loop {
            match tried {
                TryCommit::Pending { commit, pause } => {
                    let commit_ts = commit.await?;
                    if !pause.is_zero() {
                        sleep(pause).await;
                    }
                    return Ok(commit_ts);
                }
                TryCommit::Blocked(mut txn) => {
                    poll_fn(|cx| txn.poll_written_locks(cx)).await?;
                    tried = txn.try_commit()?;
                }
            }
        }
    }
}

/// Interval at which a commit that waits for a flush looks again.
const FLUSH_PAUSE: Duration = Duration::from_millis(10);

/// A transaction that waits for a lock, and stops doing so if its caller gives up.
struct InLine<'t>(&'t Transaction);

impl Drop for InLine<'_> {
    fn drop(&mut self) {
        lock(&self.0.txn).iter_mut().for_each(holm::Transaction::stop_waiting);
    }
}
