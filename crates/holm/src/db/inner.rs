//! The state of an open database that its handles and threads share, and how it is closed.

use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use storage::{Recovery, Scrubber};
use transaction::{ID_AHEAD_MS_MAX, Shard};
use types::{Error, Result, TxnId};

use crate::background::{Background, Signal, compaction_threads};
use crate::clock::DatabaseClock;
use crate::holds::Holds;
use crate::keyspace::Names;
use crate::lifetimes::Lifetimes;
use crate::options::{Environment, Options};
use crate::past::Past;

/// Longest log that is left for the next opening to replay, in bytes: about ten milliseconds'
/// worth. A longer one is written to tables when the database is closed.
const LOG_BYTES_AT_CLOSE: u64 = 1 << 20;

/// Held by handles and transactions: the database is closed when the last one is dropped. The
/// background holds only [`Inner`] and is ended first, so that no thread keeps the directory open.
pub(crate) struct Open {
    pub(crate) inner: Arc<Inner>,
    pub(crate) background: Background,
}

/// State shared by all handles, transactions and background threads.
pub(crate) struct Inner {
    pub(crate) shard: Arc<Shard>,
    /// The shards of a node share theirs.
    pub(crate) options: Arc<Options>,
    pub(crate) environment: Environment,
    /// True if this database maintains its log and tables. In a replicated group, the replica does.
    pub(crate) owns_engine: bool,
    pub(super) recovery: Recovery,
    /// [`storage::Engine::excess_runs`] at the opening.
    pub(super) excess_runs: usize,
    pub(crate) names: Arc<RwLock<Names>>,
    /// That of the names, without their lock.
    pub(crate) opening: u64,
    seeds: AtomicU64,
    pub(crate) log_signal: Arc<Signal>,
    pub(crate) flush_signal: Arc<Signal>,
    pub(crate) reader_signal: Arc<Signal>,
    /// The number of scans at the last look at what they need.
    pub(super) scans_seen: AtomicU64,
    pub(crate) compact_signals: Vec<Arc<Signal>>,
    /// `None` if the engine belongs to a replica: its node checks the tables.
    pub(super) scrubber: Option<Box<Scrubber>>,
    /// Recent commits, and when each was the newest.
    pub(crate) past: Mutex<Past>,
    /// Held while a keyspace is created.
    pub(crate) creating: Mutex<()>,
    pub(crate) holds: Holds,
    pub(crate) lifetimes: Lifetimes,
    /// Maps times to timestamps.
    pub(crate) clock: DatabaseClock,
    /// True while callers poll for commits in flight.
    pub(super) pending: AtomicBool,
    /// True while there are acknowledged commits that are not on disk.
    pub(super) unsynced: AtomicBool,
    /// True while a cached log has enough for a write.
    pub(super) unwritten: AtomicBool,
    /// The errors of the last flush and of the last compaction, if they failed.
    pub(super) flush_error: RwLock<Option<String>>,
    pub(super) compaction_error: RwLock<Option<String>>,
    /// Damage that the background has found.
    pub(super) damage: RwLock<Option<String>>,
    /// True once this opening has given up the versions past the retention.
    pub(super) has_collected: AtomicBool,
    /// The elapsed time at which all commits were last known to be durable, in milliseconds.
    pub(super) synced_ms: AtomicU64,
    /// False until the opening has read the holds, and once the database is closed.
    pub(super) compacts_at_close: AtomicBool,
    /// True once compactions must stop.
    pub(crate) is_stopping: AtomicBool,
    /// True for one shard of several. Its server ends the lifetimes of keys.
    pub(crate) is_part: bool,
    /// True for one shard of several that reads no clock for its timestamps.
    pub(crate) takes_time: bool,
    /// The wall time that such a shard was told last, without what has passed since, in
    /// milliseconds.
    pub(crate) time: AtomicU64,
}

impl Inner {
    /// `recovery` is what opening the engine found; `None` if the engine belongs to a replica.
    pub(crate) fn new(
        shard: Arc<Shard>,
        recovery: Option<Recovery>,
        options: impl Into<Arc<Options>>,
        environment: Environment,
    ) -> Inner {
        let past = match recovery {
            Some(_) => Past::default(),
            None => Past::of_leader(environment.clock.passed_ms()),
        };
        // A replica's engine is compacted by its node.
        let compactions = if recovery.is_some() { compaction_threads() } else { 0 };
        let names = Names::new();
        Inner {
            excess_runs: recovery.map_or(0, |_| shard.engine().excess_runs()),
            scrubber: recovery
                .map(|_| Box::new(Scrubber::new(shard.engine(), environment.clock.passed_ms()))),
            shard,
            options: options.into(),
            owns_engine: recovery.is_some(),
            recovery: recovery.unwrap_or_default(),
            opening: names.opening,
            names: Arc::new(RwLock::new(names)),
            seeds: AtomicU64::new(environment.seed),
            log_signal: Arc::default(),
            flush_signal: Arc::default(),
            reader_signal: Arc::default(),
            scans_seen: AtomicU64::new(0),
            compact_signals: (0..compactions).map(|_| Arc::default()).collect(),
            past: Mutex::new(past),
            creating: Mutex::new(()),
            holds: Holds::default(),
            lifetimes: Lifetimes::default(),
            clock: DatabaseClock::new(environment.clock.clone()),
            pending: AtomicBool::new(false),
            unsynced: AtomicBool::new(false),
            unwritten: AtomicBool::new(false),
            flush_error: RwLock::default(),
            compaction_error: RwLock::default(),
            damage: RwLock::default(),
            has_collected: AtomicBool::new(false),
            synced_ms: AtomicU64::new(environment.clock.passed_ms()),
            compacts_at_close: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            is_part: false,
            takes_time: false,
            time: AtomicU64::new(0),
            environment,
        }
    }

    /// Has the background write polled commits to the disk.
    pub(crate) fn bring_to_disk(&self) {
        if !self.pending.swap(true, Ordering::AcqRel) {
            self.log_signal.work();
        }
    }

    pub(crate) fn has_pending(&self) -> bool {
        self.pending.load(Ordering::Acquire)
    }

    pub(crate) fn wants_interval(&self) -> bool {
        self.unsynced.load(Ordering::Acquire)
    }

    /// Returns the wall time for a commit's timestamp, in milliseconds.
    pub(crate) fn stamp_ms(&self) -> u64 {
        if self.takes_time {
            // Timestamps that are ahead, as after an election, have to wait for the clock.
            let clock = &self.environment.clock;
            return (self.time.load(Ordering::Relaxed) + clock.passed_ms()).min(clock.wall_ms());
        }
        self.clock.stamp_ms(self.shard.visible())
    }

    /// Limits how far all transaction ids together move the time forward. The shard limits only
    /// each one, so a series of them could end the retention and lifetimes early.
    pub(crate) fn check_id(&self, id: &TxnId) -> Result<()> {
        // The time of the other shards never runs ahead of the clock.
        let is_ahead = id.start > self.shard.visible()
            && !self.takes_time
            && id.start.wall_ms() > self.clock.unmoved_ms() + ID_AHEAD_MS_MAX
            && id.start.wall_ms() > self.stamp_ms().max(self.shard.last_issued().wall_ms());
        match is_ahead {
            true => Err(Error::InTheFuture { asked: id.start, newest: self.shard.visible() }),
            false => Ok(()),
        }
    }

    /// Adds the names of keyspaces to an error.
    pub(crate) fn name(&self, error: Error) -> Error {
        let names = self.names();
        error.with_names(|id| names.name_of(id).cloned())
    }

    /// Returns a number that no other call returns.
    pub(crate) fn next_seed(&self) -> u64 {
        self.seeds.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed)
    }

    pub(crate) fn names(&self) -> RwLockReadGuard<'_, Names> {
        self.names.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn names_mut(&self) -> RwLockWriteGuard<'_, Names> {
        self.names.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Open {
    pub(super) fn end(&self) -> Result<()> {
        self.inner.is_stopping.store(true, Ordering::Relaxed);
        self.background.stop();
        if !self.inner.owns_engine {
            return Ok(());
        }
        let engine = self.inner.shard.engine();
        if engine.log_bytes() > LOG_BYTES_AT_CLOSE && self.inner.shard.log().failure().is_none() {
            // If this fails, the log still has all the data.
            let _ = self.inner.shard.flush();
        }
        let compacts = self.inner.compacts_at_close.swap(false, Ordering::Relaxed);
        if compacts && self.inner.shard.log().failure().is_none() {
            self.inner.closing_work();
        }
        let closed = engine.close();
        // Pending commits may outlive the database, and so learn what has become of them.
        self.inner.shard.publish();
        if closed.is_err() {
            self.inner.shard.end();
        }
        Ok(closed?)
    }
}

impl Deref for Open {
    type Target = Inner;

    #[inline]
    fn deref(&self) -> &Inner {
        &self.inner
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        // Call `close` to see the error. Everything acknowledged as durable is on disk either way.
        let _ = self.end();
    }
}
