//! The order of commits: one short critical section that validates, takes the next timestamp and
//! appends to the log; and the watermark up to which commits are visible.
//!
//! ```text
//!               evicted │ remembered, visible      │ in flight, hidden
//!   commits:            [c3][c4][c5][c6][c7][c8][c9][c10][c11][c12]
//!                       ▲                       ▲
//!                     floor                  visible = c9.ts
//! ```
//!
//! Log order is timestamp order, because both are assigned in the same critical section. A commit
//! becomes visible when its versions are in the memtable, it is durable if it asked for that, and
//! all earlier commits are visible. So a read at `visible` sees a prefix of the history, and no
//! crash takes that back. (A crash may lose a `Buffered` commit, but only with all later ones.) A
//! commit is acknowledged once it is visible, so a transaction that begins later sees it. That is
//! the "strictly" in strictly serializable.
//!
//! In a cluster of several shards, timestamps also pass a shard that commits nothing: it promises
//! that none of its later commits is at or below one of them ([`Sequencer::pass`]).
//!
//! Visible commits are remembered for a while: validations that began at an older watermark need
//! their keys, conflict errors show their labels, and watches follow them.
//!
//! The critical section is in [`validation`]. Transactions that write in several shards have a step
//! more, and end later than their place in the order says: [`promises`].
//!
//! # Invariants
//! * `commits` is sorted by timestamp; timestamps rise strictly, and so do log positions.
//! * No more timestamps at or below `visible` will be issued, and the versions of all issued ones
//!   are in the memtable, except for those of open promises.
//! * After the log failed, `visible` never moves again.

mod promises;
mod validation;

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use base::{KeyRange, Timestamp};
use bytes::Bytes;
use storage::sync::{AtomicBool, AtomicU64, Condvar, Mutex, MutexGuard, Ordering, lock, wait};
use storage::wal::Lsn;

use crate::WriteSet;
use crate::eval::Outline;
use crate::locks::TransactionId;
use crate::watch::{WatchQueue, WatchSet};
use crate::{Error, Result, TxnId};

use self::promises::Promises;
pub use self::promises::{Part, Promise};
pub(crate) use self::validation::{Placed, Request};

/// Number of visible commits that are remembered. Enough for the validations under way at any
/// moment, and for conflicts to name the winner.
const REMEMBERED_MAX: usize = if cfg!(shuttle) { 1 } else { 4096 };

/// Upper bound for the memory of remembered commits, in bytes, however large the budget is.
const REMEMBERED_BYTES_MAX: usize = 8 << 20;

/// Share of the budget that they may take, as a divisor: a quarter of the part without a meter.
const REMEMBERED_SHARE: usize = 32;

/// A commit with its timestamp and its place in the log.
pub struct Commit {
    /// Its place in the order.
    pub ts: Timestamp,
    /// The timestamp of its versions: the same, unless it ends a promise.
    pub version: Timestamp,
    /// Where its record begins in the log.
    pub begin: Lsn,
    /// Where its record ends in the log.
    pub end: Lsn,
    /// The commit's writes.
    pub writes: Arc<WriteSet>,
    /// The range that a bulk load filled from tables: it may have written any key in it.
    pub loaded: Option<KeyRange>,
    /// The transaction's label.
    pub label: Option<Arc<str>>,
    /// True if it must not be visible before it is durable.
    needs_sync: bool,
    /// The transaction whose locks are released when the commit is visible.
    owner: Option<TransactionId>,
    /// The transaction whose promise ends when the commit is visible.
    ends: Option<TxnId>,
    /// True once its versions are in the memtable.
    applied: AtomicBool,
    /// True once a task has polled for it.
    is_polled: AtomicBool,
    /// The waker of the task that polls for it.
    waker: Mutex<Option<Waker>>,
}

impl Commit {
    /// Returns true if it must not be visible before it is durable.
    pub(crate) fn needs_sync(&self) -> bool {
        self.needs_sync
    }

    /// Returns the approximate memory it takes, in bytes.
    fn memory_bytes(&self) -> usize {
        size_of::<Commit>() + self.writes.memory_bytes()
    }

    /// Sets the waker of the task that polls.
    pub(crate) fn set_waker(&self, waker: &Waker) {
        *lock(&self.waker) = Some(waker.clone());
        // The poller reads `visible` after this, and `publish` moves it before it reads this flag:
        // at least one of them sees the other.
        self.is_polled.store(true, Ordering::SeqCst);
    }

    fn wake(&self) {
        if let Some(waker) = lock(&self.waker).take() {
            waker.wake();
        }
    }
}

/// A commit in the list, with what most validations need. With hundreds of clients each validation
/// passes over hundreds of commits, and following every pointer would cost more than the rest of
/// the critical section.
struct Listed {
    ts: Timestamp,
    outline: Outline,
    commit: Arc<Commit>,
}

impl Listed {
    fn new(commit: Arc<Commit>) -> Listed {
        let is_load = commit.loaded.is_some();
        let outline = if is_load { Outline::ANYTHING } else { Outline::of(&commit.writes) };
        Listed { ts: commit.ts, outline, commit }
    }
}

/// The order of commits of one shard.
pub struct Sequencer {
    order: Mutex<Order>,
    visible: AtomicU64,
    /// Signals that `visible` has moved, that the first hidden commit was applied, or that the log
    /// has failed.
    moved: Condvar,
    /// Set with that of `order`, for reads without the lock.
    failed: AtomicBool,
    /// Number of threads that wait for `moved`; changed under the lock of `order`.
    sleeping: AtomicU64,
    /// Number of promises, for reads without the lock.
    promised: AtomicU64,
}

struct Order {
    /// The last timestamp that was issued, or passed.
    last: Timestamp,
    /// The last timestamp that was passed. All commits that were issued before are at or below it.
    passed: Timestamp,
    /// The last timestamp before the database was opened, and the first one since. A crash has
    /// taken back what was read at timestamps between them.
    recovered: Timestamp,
    first: Option<Timestamp>,
    commits: VecDeque<Listed>,
    /// How many of `commits`, from the front, are visible.
    shown: usize,
    /// The memory that those take, and its upper bound, in bytes.
    shown_bytes: usize,
    shown_bytes_max: usize,
    /// The timestamp of the last commit that was dropped from `commits`.
    floor: Timestamp,
    failed: bool,
    /// True while a bulk load, or the check of a large transaction, keeps out other commits.
    paused: bool,
    watches: WatchSet,
    promises: Promises,
    /// Tasks that wait until a timestamp is visible.
    waiting: Vec<(Timestamp, Waker)>,
}

/// Keeps new commits waiting while it lives. Earlier ones continue.
pub(crate) struct Paused<'s>(&'s Sequencer);

impl Drop for Paused<'_> {
    fn drop(&mut self) {
        lock(&self.0.order).paused = false;
        self.0.moved.notify_all();
    }
}

impl Sequencer {
    /// Starts after the last commit that was recovered. `budget_bytes` is the memory of the whole
    /// database.
    pub fn new(last: Timestamp, budget_bytes: usize) -> Sequencer {
        let order = Order {
            last,
            passed: last,
            recovered: last,
            first: None,
            commits: VecDeque::new(),
            shown: 0,
            shown_bytes: 0,
            shown_bytes_max: (budget_bytes / REMEMBERED_SHARE).min(REMEMBERED_BYTES_MAX),
            floor: last,
            failed: false,
            paused: false,
            watches: WatchSet::default(),
            waiting: Vec::new(),
            promises: Promises::default(),
        };
        Sequencer {
            order: Mutex::new(order),
            visible: AtomicU64::new(last.raw()),
            moved: Condvar::new(),
            failed: AtomicBool::new(false),
            sleeping: AtomicU64::new(0),
            promised: AtomicU64::new(0),
        }
    }

    /// Returns the timestamp up to which all commits are visible.
    pub fn visible(&self) -> Timestamp {
        Timestamp::from_raw(self.visible.load(Ordering::SeqCst))
    }

    /// Records that a commit's versions are in the memtable.
    pub(crate) fn applied(&self, commit: &Commit) {
        commit.applied.store(true, Ordering::SeqCst);
        // A waiting thread is counted in `sleeping` before it reads `applied` for the last time, so
        // it sees the flag or is seen here. `publish` alone would not wake it, because the
        // committer may never wait for this commit.
        if self.sleeping.load(Ordering::SeqCst) > 0 {
            let order = lock(&self.order);
            self.moved.notify_all();
            drop(order);
        }
    }

    /// Moves `visible` past all commits that may be seen, passes them to the watches, and wakes the
    /// threads and tasks that wait for them. `release` releases a transaction's locks.
    pub(crate) fn publish(&self, durable: impl Fn() -> Lsn, release: impl Fn(TransactionId)) {
        let mut order_guard = lock(&self.order);
        let durable = durable();
        let order = &mut *order_guard;
        let before = order.shown;
        while let Some(Listed { commit, .. }) = order.commits.get(order.shown) {
            let is_durable = !commit.needs_sync || commit.end <= durable;
            if order.failed || !is_durable || !commit.applied.load(Ordering::Acquire) {
                break;
            }
            order.shown_bytes += commit.memory_bytes();
            order.shown += 1;
        }
        if order.shown == before {
            return;
        }
        self.visible.store(order.visible().raw(), Ordering::SeqCst);
        let (ended, mut free) = self.end_shown(order, before).unwrap_or_default();
        // The few commits with locks to release or a task to wake.
        let wants_more = |commit: &&Arc<Commit>| {
            commit.owner.is_some() || commit.is_polled.load(Ordering::SeqCst)
        };
        let shown = order.commits.range(before..order.shown).map(|listed| &listed.commit);
        let to_tell: Vec<Arc<Commit>> = shown.clone().filter(wants_more).cloned().collect();
        // In commit order, and before any waiter is woken. A thread that has not had to wait may
        // return from its commit a moment earlier.
        let visible = self.visible();
        if !order.watches.is_empty() {
            let push = |watch: &WatchQueue| {
                let safe = || order.promises.safe(watch, visible);
                free.extend(watch.push(shown.clone(), !ended.is_empty(), safe));
            };
            let writes = shown.clone().map(|commit| &commit.writes).chain(&ended);
            match shown.clone().any(|commit| commit.loaded.is_some()) {
                true => order.watches.iter().for_each(push),
                false => order.watches.visit(writes.map(|writes| &**writes), push),
            }
        }
        let is_over = |(ts, _): &mut (Timestamp, Waker)| *ts <= visible;
        free.extend(order.waiting.extract_if(.., is_over).map(|(_, waker)| waker));
        order.forget();
        if self.sleeping.load(Ordering::SeqCst) > 0 {
            self.moved.notify_all();
        }
        drop(order_guard);
        free.into_iter().for_each(Waker::wake);
        for commit in to_tell {
            if let Some(owner) = commit.owner {
                release(owner);
            }
            commit.wake();
        }
    }

    /// Waits until a commit is visible. `help` makes the log durable up to a position, because a
    /// commit that does not ask to be durable may come after one that does.
    ///
    /// # Errors
    /// Errors of `help`; `LogFailed` if the log fails meanwhile.
    pub(crate) fn wait_visible(
        &self,
        ts: Timestamp,
        durable: impl Fn() -> Lsn,
        help: impl Fn(Lsn) -> Result<()>,
        release: impl Fn(TransactionId),
    ) -> Result<()> {
        while self.visible() < ts {
            self.publish(&durable, &release);
            let mut order = lock(&self.order);
            if self.visible() >= ts {
                break;
            }
            if order.failed {
                drop(order);
                return Err(log_failed());
            }
            // There are no hidden commits, so none has this timestamp.
            let Some(Listed { commit: first, .. }) = order.commits.get(order.shown) else {
                return Ok(());
            };
            let is_applied = first.applied.load(Ordering::Acquire);
            if is_applied && first.needs_sync && first.end > durable() {
                let end = first.end;
                drop(order);
                help(end)?;
            } else if !is_applied {
                let first = first.clone();
                self.sleeping.fetch_add(1, Ordering::SeqCst);
                if !first.applied.load(Ordering::SeqCst) {
                    order = wait(&self.moved, order);
                }
                self.sleeping.fetch_sub(1, Ordering::SeqCst);
                drop(order);
            }
        }
        Ok(())
    }

    /// Polls until a commit is visible, or never will be.
    pub(crate) fn poll_visible(&self, ts: Timestamp, cx: &mut Context<'_>) -> Poll<()> {
        let mut order = lock(&self.order);
        // If no commit is hidden, none has this timestamp.
        if self.visible() >= ts || order.failed || order.shown == order.commits.len() {
            return Poll::Ready(());
        }
        order.waiting.push((ts, cx.waker().clone()));
        Poll::Pending
    }

    /// Records that the log failed: wakes the threads and tasks that wait for it, and releases the
    /// locks of commits that will never be visible.
    pub(crate) fn fail(&self, release: impl Fn(TransactionId)) {
        let mut order = lock(&self.order);
        order.failed = true;
        // A poller sets its waker before it reads this: at least one of them sees the other.
        self.failed.store(true, Ordering::SeqCst);
        self.moved.notify_all();
        let hidden = order.commits.range(order.shown..).map(|listed| listed.commit.clone());
        let hidden: Vec<Arc<Commit>> = hidden.collect();
        let mut waiting = order.promises.take_waiting();
        waiting.extend(order.watches.iter().filter_map(WatchQueue::fail));
        waiting.extend(order.waiting.drain(..).map(|(_, waker)| waker));
        drop(order);
        waiting.into_iter().for_each(Waker::wake);
        for commit in hidden {
            if let Some(owner) = commit.owner {
                release(owner);
            }
            commit.wake();
        }
    }

    /// Wakes those who wait for hidden commits, because the disk has no space for those.
    pub(crate) fn wake_hidden(&self) {
        let mut order = lock(&self.order);
        let hidden = order.commits.range(order.shown..).map(|listed| listed.commit.clone());
        let hidden: Vec<Arc<Commit>> = hidden.collect();
        let waiting = std::mem::take(&mut order.waiting);
        drop(order);
        waiting.into_iter().for_each(|(_, waker)| waker.wake());
        hidden.iter().for_each(|commit| commit.wake());
    }

    /// Returns true once the log has failed.
    pub(crate) fn has_failed(&self) -> bool {
        self.failed.load(Ordering::SeqCst)
    }

    /// Adds a watch; returns the same as [`Sequencer::handed_over`].
    pub(crate) fn watch(&self, watch: Arc<WatchQueue>) -> (Timestamp, Timestamp) {
        let mut order = lock(&self.order);
        if order.failed {
            // No task waits for it yet.
            watch.fail();
        }
        let visible = self.visible();
        let told = order.told(&watch, visible);
        order.watches.add(watch);
        (told, visible)
    }

    /// Moves the pins of the watches up to what they still need. Returns true if there are any.
    pub(crate) fn move_watches(&self) -> bool {
        let mut order = lock(&self.order);
        order.watches.trim();
        // Under the lock, so that no commit becomes visible before it was passed to the watches.
        let visible = self.visible();
        for watch in order.watches.iter() {
            watch.keep_from(order.promises.safe(watch, visible).unwrap_or(visible));
        }
        !order.watches.is_empty()
    }

    /// Returns the newest commit that writes a key and is not visible yet.
    pub(crate) fn hidden_write(&self, key: &Bytes) -> Option<Timestamp> {
        let order = lock(&self.order);
        let mut hidden = order.commits.range(order.shown..).rev();
        hidden.find(|listed| listed.commit.writes.get(key).is_some()).map(|listed| listed.ts)
    }

    /// Returns a position of the log at or behind the end of a commit: its own end, while it is
    /// remembered. `None` if neither it nor a later commit is.
    pub(crate) fn end_of(&self, ts: Timestamp) -> Option<Lsn> {
        let order = lock(&self.order);
        let place = order.commits.partition_point(|listed| listed.ts < ts);
        Some(order.commits.get(place)?.commit.end)
    }

    /// Returns the newest timestamp that was issued.
    pub(crate) fn last(&self) -> Timestamp {
        lock(&self.order).last
    }

    #[cfg(all(test, not(shuttle)))]
    pub(crate) fn is_paused(&self) -> bool {
        lock(&self.order).paused
    }

    fn lock_unpaused(&self) -> MutexGuard<'_, Order> {
        let mut order = lock(&self.order);
        while order.paused {
            order = wait(&self.moved, order);
        }
        order
    }

    /// Keeps new commits waiting until the returned guard is dropped. Another call of this waits,
    /// too.
    pub(crate) fn pause(&self) -> Paused<'_> {
        self.lock_unpaused().paused = true;
        Paused(self)
    }

    /// Orders a bulk load, which `add` makes durable at the timestamp it is given. There must be no
    /// hidden commits: new ones are paused, and earlier ones are visible.
    pub(crate) fn load<E>(
        &self,
        _paused: &Paused<'_>,
        range: KeyRange,
        wall_ms: u64,
        at: Lsn,
        add: impl FnOnce(Timestamp) -> std::result::Result<(), E>,
    ) -> std::result::Result<Timestamp, E> {
        let ts = lock(&self.order).last.next().max(Timestamp::from_parts(wall_ms, 0));
        add(ts)?;
        let mut order = lock(&self.order);
        debug_assert_eq!(order.shown, order.commits.len(), "nothing is hidden");
        order.issue(ts);
        order.commits.push_back(Listed::new(Arc::new(Commit {
            ts,
            version: ts,
            begin: at,
            end: at,
            writes: Arc::default(),
            loaded: Some(range),
            label: None,
            needs_sync: false,
            owner: None,
            ends: None,
            applied: AtomicBool::new(true),
            is_polled: AtomicBool::new(false),
            waker: Mutex::new(None),
        })));
        Ok(ts)
    }

    /// Lets a timestamp pass: no later commit gets it or a lower one, and `visible` reaches it as
    /// soon as all earlier commits are visible.
    pub(crate) fn pass(&self, ts: Timestamp) {
        let mut order = lock(&self.order);
        if ts <= order.last || order.failed {
            return;
        }
        (order.last, order.passed) = (ts, ts);
        // Nothing that was read at a timestamp up to here was taken back.
        let recovered = order.recovered;
        order.first.get_or_insert(recovered);
        if order.shown == order.commits.len() {
            self.visible.store(ts.raw(), Ordering::SeqCst);
        }
    }

    /// Returns the timestamp up to which a watch may tell everything, and the visible one: commits
    /// that become visible later are queued for it.
    pub(crate) fn handed_over(&self, watch: &WatchQueue) -> (Timestamp, Timestamp) {
        let order = lock(&self.order);
        let visible = self.visible();
        (order.told(watch, visible), visible)
    }

    /// Returns the timestamp of the last commit that ends by a position of the log; zero if it is
    /// not remembered.
    pub(crate) fn last_within(&self, position: Lsn) -> Timestamp {
        let order = lock(&self.order);
        let count = order.commits.partition_point(|listed| listed.commit.end <= position);
        count.checked_sub(1).map_or(Timestamp::ZERO, |last| order.commits[last].ts)
    }

    /// Returns the memory of the remembered commits and its upper bound, in bytes.
    pub(crate) fn remembered(&self) -> (usize, usize) {
        let order = lock(&self.order);
        (order.shown_bytes, order.shown_bytes_max)
    }

    /// Drops the oldest visible commits, until the others take at most some bytes.
    pub(crate) fn remember_at_most(&self, bytes: usize) {
        let mut order = lock(&self.order);
        if order.shown_bytes > bytes {
            while order.shown_bytes > bytes && order.pop().is_some() {}
            order.commits.shrink_to_fit();
        }
    }

    /// Calls `seal` between two commits, with the timestamp of the last one, and returns that.
    pub(crate) fn seal(&self, seal: impl FnOnce(Timestamp)) -> Timestamp {
        let order = lock(&self.order);
        seal(order.last);
        order.last
    }
}

impl Order {
    fn issue(&mut self, ts: Timestamp) {
        self.last = ts;
        self.first = self.first.or(Some(ts));
    }

    /// Returns the timestamp up to which everything is visible, once something is.
    fn visible(&self) -> Timestamp {
        let shown = self.commits[self.shown - 1].ts;
        match self.commits.get(self.shown) {
            Some(hidden) if hidden.ts <= self.passed => shown,
            _ => shown.max(self.passed),
        }
    }

    /// Drops the oldest visible commits beyond the bounds.
    fn forget(&mut self) {
        while self.shown > REMEMBERED_MAX || self.shown_bytes > self.shown_bytes_max {
            if self.pop().is_none() {
                break;
            }
        }
    }

    /// Removes up to two of the oldest visible commits, if the bounds are near. The committing
    /// thread drops them outside the critical section, and reuses their memory for its next commit.
    /// This leaves hardly any for [`Order::forget`].
    fn make_room(&mut self) -> [Option<Arc<Commit>>; 2] {
        [(); 2].map(|()| {
            let is_full = self.commits.len() > REMEMBERED_MAX
                || self.shown_bytes > self.shown_bytes_max / 16 * 15;
            if is_full { self.pop() } else { None }
        })
    }

    /// Removes the oldest commit if it is visible.
    fn pop(&mut self) -> Option<Arc<Commit>> {
        self.shown = self.shown.checked_sub(1)?;
        let Listed { commit: oldest, .. } = self.commits.pop_front()?;
        self.shown_bytes -= oldest.memory_bytes();
        self.floor = oldest.ts;
        Some(oldest)
    }
}

fn log_failed() -> Error {
    let cause = "the log failed while the commit waited for it".to_string();
    Error::from(storage::Error::LogFailed { cause })
}
