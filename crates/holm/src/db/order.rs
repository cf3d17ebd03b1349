//! Appends commits to the log, and keeps them from running too far ahead of the disk: some
//! committers pause, some write the log to the disk.

use std::sync::atomic::Ordering;
use std::time::Duration;

use storage::Error as StorageError;
use storage::wal::Lsn;
use transaction::{Durability, Error, Ordered, PendingCommit, Result};

use super::{Db, Inner};

/// Upper bound for the log bytes of non-`Sync` commits that are not on disk: a few large writes'
/// worth. They take memory twice, in the buffer being written and in the one being filled.
const UNSYNCED_BYTES_MAX: u64 = 4 << 20;

/// Lower bound for the same, however small the memory budget is.
const UNSYNCED_BYTES_MIN: u64 = 1 << 20;

/// Share of the memory budget that they may take between these bounds, as a divisor.
const UNSYNCED_OF_BUDGET: u64 = 64;

/// Share of the allowed bytes at which the background starts to write them, as a divisor, so that
/// committers rarely have to.
const UNSYNCED_SHARE: u64 = 4;

/// Share of a short cached log that may be only in the process, as a divisor: writing it is cheap.
const UNWRITTEN_OF_LOG: u64 = 32;

/// Retry delay after a commit for which the disk of a cluster's leader has no space. Another node
/// leads soon.
const FULL_PAUSE: Duration = Duration::from_millis(100);

impl Db {
    /// Returns true while commits have to wait for a flush. Those that block do so by themselves.
    #[doc(hidden)]
    pub fn stops_writes(&self) -> bool {
        self.inner.stops_writes()
    }
}

impl Inner {
    /// Gives a transaction its place in the log, and pauses if writes to disk lag behind.
    pub(crate) fn order(&self, txn: transaction::Transaction) -> Result<PendingCommit> {
        if self.stops_writes() && txn.write_bytes() > 0 && self.owns_engine {
            // The commit reports a flush that fails.
            let _ = self.shard.engine().flush_if_stopped(self.shard.visible());
            self.wake_compaction(0);
        }
        let commit = |txn: transaction::Transaction| txn.commit_pending_by(|| self.stamp_ms());
        let (pending, pause) = self.order_by(txn, commit, |pending| Some(pending))?;
        if !pause.is_zero() {
            self.environment.clock.pause(pause);
        }
        Ok(pending)
    }

    /// As [`Inner::order`], but never waits for locks: returns the transaction as `Blocked`
    /// instead. Returns the pause for the caller to make.
    pub(crate) fn try_order(&self, txn: transaction::Transaction) -> Result<(Ordered, Duration)> {
        let commit = |txn: transaction::Transaction| txn.try_commit_pending(self.stamp_ms());
        self.order_by(txn, commit, |ordered| match ordered {
            Ordered::Pending(pending) => Some(pending),
            Ordered::Blocked(_) => None,
        })
    }

    /// Returns true if flushes work, but are too far behind for more writes.
    pub(crate) fn stops_writes(&self) -> bool {
        let engine = self.shard.engine();
        engine.stops_writes()
            && self.environment.has_background
            && engine.no_room().is_none()
            && self.shard.log().failure().is_none()
    }

    fn order_by<O>(
        &self,
        txn: transaction::Transaction,
        commit: impl FnOnce(transaction::Transaction) -> Result<O>,
        pending: impl FnOnce(&O) -> Option<&PendingCommit>,
    ) -> Result<(O, Duration)> {
        let durability = txn.options().durability;
        let bytes = txn.write_bytes();
        if let Some(id) = txn.options().id.as_ref().filter(|_| bytes > 0) {
            self.check_id(id)?;
        }
        let engine = self.shard.engine();
        // There may be space by now. Without a background, this also flushes memtables that durable
        // commits have filled: at the end of this function, such a commit is not visible yet.
        let is_late = !self.environment.has_background && engine.wants_flush();
        if bytes > 0 && (is_late || engine.no_room().is_some()) {
            self.ask_for_flush();
        }
        if bytes > 0 && engine.is_short_of_space() {
            self.shard.look_after_disk();
        }
        let ordered = commit(txn).map_err(|error| self.explain(error))?;
        let Some(end) = pending(&ordered).and_then(PendingCommit::log_end) else {
            return Ok((ordered, Duration::ZERO));
        };
        if durability == Durability::None && self.options.is_log_cached && self.owns_engine {
            self.write_to_cache(end);
        } else if durability != Durability::Sync {
            let unsynced = end.0.saturating_sub(self.shard.log().confirmed().0);
            let most = self.unsynced_bytes_max();
            let bound = match durability {
                Durability::Buffered => self.options.buffered_bytes.min(most),
                _ => most,
            };
            if unsynced > bound {
                // If the writer waited for everything, it and the disk would take turns.
                let left = if self.environment.has_background { bound } else { 0 };
                if left > 0 {
                    self.bring_to_disk();
                }
                // The commit asked for no disk write and has taken place. If the log fails here,
                // the next commit reports it.
                let _ = self.shard.sync_up_to(Lsn(end.0 - left));
            } else if self.environment.has_background && unsynced > bound / UNSYNCED_SHARE {
                self.bring_to_disk();
            } else if durability == Durability::Buffered
                && !self.unsynced.swap(true, Ordering::AcqRel)
            {
                self.log_signal.work();
            }
        }
        if engine.wants_segment(end) {
            self.log_signal.work();
        }
        if engine.wants_flush() {
            self.ask_for_flush();
        }
        let pause = match self.environment.has_background {
            true => engine.write_delay(bytes),
            false => Duration::ZERO,
        };
        Ok((ordered, pause))
    }

    fn unsynced_bytes_max(&self) -> u64 {
        let share = self.shard.engine().memory().budget_bytes as u64 / UNSYNCED_OF_BUDGET;
        share.clamp(UNSYNCED_BYTES_MIN, UNSYNCED_BYTES_MAX)
    }

    /// Sees to it that little of a cached log before a position is only in this process.
    fn write_to_cache(&self, end: Lsn) {
        let (engine, has_background) = (self.shard.engine(), self.environment.has_background);
        let unwritten = end.0.saturating_sub(engine.log_written().0);
        let bound = self.unsynced_bytes_max().min(self.options.log_bytes / UNWRITTEN_OF_LOG);
        if unwritten > bound {
            // If the log fails here, the next commit reports it.
            let _ = self.shard.write_log_to(Lsn(end.0 - bound));
        } else if has_background
            && unwritten > bound / UNSYNCED_SHARE
            && !self.unwritten.swap(true, Ordering::AcqRel)
        {
            self.log_signal.work();
        }
    }

    /// Flushes the memtables that are ready for it: in the background, or at once if there is none.
    fn ask_for_flush(&self) {
        if self.environment.has_background {
            self.flush_signal.work();
        } else if self.shard.is_settled() {
            // Otherwise this would write a commit to the disk before its own committer does.
            self.flush_work();
            let _ = self.compact_all();
        }
    }

    /// Returns the error that a client sees for a rejected commit.
    fn explain(&self, error: Error) -> Error {
        let engine = self.shard.engine();
        let error = match self.shard.log().failure() {
            // It conflicts with a commit that will never be visible because the log failed, so a
            // retry would fail, too.
            Some(cause) if error.is_retryable() => StorageError::LogFailed { cause }.into(),
            // The same, until there is space on the disk.
            None if error.is_retryable() && engine.log_waits_for_space() => {
                StorageError::DiskFull { path: engine.directory().wal_path() }.into()
            }
            _ => self.name(error),
        };
        if !error.is_disk_full() || !self.shard.log().may_move() {
            return error;
        }
        let what = format!("{error}; a node with space takes over, if there is one");
        Error::Busy { what, retry_after: FULL_PAUSE }
    }
}
