//! Feeds of committed changes, in commit order.
//!
//! ```text
//!              after            registered at W
//!   commits ─────┼──c1────c2───────┼──c3────c4───►
//!                '── read from the ┘└─ queued as they become visible
//!                    history
//! ```
//!
//! A feed that starts in the past first reads the stored versions since then, sorted by timestamp,
//! and then takes commits as they become visible. The queue for a slow reader is bounded. Beyond
//! the bound the reader goes back to the history, which a pin keeps from being removed. So no
//! change is lost, and only the history that the reader still needs can grow without bound.
//!
//! The pin is moved up before each garbage collection. The reader cannot do this itself while it
//! waits for changes to a quiet range, and would keep the history of all other keys.
//!
//! # Invariants
//! * Every commit to the range that the reader has not taken, and that is not in its backlog, is in
//!   the queue, or later than the queue's pin.

use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use base::buckets::prefix_len;
use base::range::prefix_end;
use base::{KeyRange, Timestamp, key};
use bytes::Bytes;
use storage::ReadPin;
use storage::sync::{AtomicBool, Condvar, Mutex, MutexGuard, Ordering, lock, wait};

use crate::backlog::Backlog;
use crate::room::Room;
use crate::sequencer::Commit;
use crate::shard::Shard;
use crate::{Change, ChangeSet, Error, Result};

/// Number of commits queued for a slow reader before it goes back to the history.
const WAITING_MAX: usize = if cfg!(shuttle) { 1 } else { 4096 };

/// Bytes of memory for what is read from the history at once, for each byte that may be queued.
/// Each part walks the history again, so this is larger than the queue.
const HISTORY_SHARE: usize = 2;

/// The queue that passes commits from the sequencer to a watch.
pub(crate) struct WatchQueue {
    range: KeyRange,
    /// The user keys that are watched in the range, if these are not all of it: those of a hashed
    /// keyspace lie in many places.
    user_keys: Option<KeyRange>,
    waiting: Mutex<Waiting>,
    arrived: Condvar,
    is_gone: AtomicBool,
}

struct Waiting {
    /// Keeps the versions that the reader needs if it goes back to the history. `None` once there
    /// is no reader.
    pin: Option<Arc<ReadPin>>,
    commits: VecDeque<Arc<Commit>>,
    bytes: usize,
    room: Room,
    /// True if commits were dropped because too many were queued.
    overflowed: bool,
    failed: bool,
    closed: bool,
    /// The waker of the task that polls for the next change.
    waker: Option<Waker>,
}

impl Waiting {
    fn overflow(&mut self) {
        self.commits.clear();
        self.bytes = 0;
        self.overflowed = true;
    }

    /// Releases the versions up to a timestamp, and returns the pin of the later ones.
    fn keep_after(&mut self, ts: Timestamp) -> Option<&Arc<ReadPin>> {
        let pin = self.pin.as_mut()?;
        if pin.ts() < ts {
            *pin = Arc::new(pin.later(ts));
        }
        Some(pin)
    }
}

impl WatchQueue {
    fn contains(&self, key: &[u8]) -> bool {
        let is_watched = |keys: &KeyRange| keys.contains(&key[prefix_len(key)..]);
        self.range.contains(key) && self.user_keys.as_ref().is_none_or(is_watched)
    }

    fn has_changed(&self, commit: &Commit) -> bool {
        let Some(mut key) = commit.writes.key_in(&self.range) else { return false };
        let Some(watched) = &self.user_keys else { return true };
        // Two searches for each bucket, and no walk: other commits wait meanwhile.
        while !self.contains(key) {
            let (bucket, user_key) = key.split_at(prefix_len(key));
            let from = match *user_key < *watched.start {
                true => Some([bucket, &watched.start].concat()),
                false => prefix_end(bucket),
            };
            let first = |from: Vec<u8>| {
                commit.writes.first(Bound::Included(&from), self.range.end.as_deref())
            };
            let Some((next, _)) = from.and_then(first) else { return false };
            key = next;
        }
        true
    }

    /// Queues commits, in the order of their versions.
    pub(crate) fn push<'c>(&self, commits: impl Iterator<Item = &'c Arc<Commit>>) {
        let is_loaded = |commit: &Commit| {
            commit.loaded.as_ref().is_some_and(|range| range.overlaps(&self.range))
        };
        let is_relevant = |commit: &&Arc<Commit>| is_loaded(commit) || self.has_changed(commit);
        let mut commits = commits.filter(is_relevant).peekable();
        if commits.peek().is_none() {
            return;
        }
        let mut waiting = lock(&self.waiting);
        for commit in commits {
            if is_loaded(commit) {
                // The loaded rows are only in tables: the reader gets them from there.
                waiting.overflow();
            }
            if !waiting.overflowed {
                waiting.bytes += commit.writes.bytes();
                waiting.commits.push_back(commit.clone());
            }
            let bytes = waiting.bytes;
            if waiting.commits.len() > WAITING_MAX || !waiting.room.takes(bytes) {
                waiting.overflow();
            }
        }
        self.tell(waiting);
    }

    /// Has the reader go back to the history.
    pub(crate) fn overflow(&self) {
        let mut waiting = lock(&self.waiting);
        waiting.overflow();
        self.tell(waiting);
    }

    pub(crate) fn fail(&self) {
        let mut waiting = lock(&self.waiting);
        waiting.failed = true;
        self.tell(waiting);
    }

    /// Wakes the reader, whether it waits as a thread or as a task.
    fn tell(&self, mut waiting: MutexGuard<'_, Waiting>) {
        let waker = waiting.waker.take();
        drop(waiting);
        self.arrived.notify_all();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Moves the pin up to the oldest timestamp that the reader may still need. Everything up to
    /// `told` was queued.
    pub(crate) fn keep_from(&self, told: Timestamp) {
        let mut waiting = lock(&self.waiting);
        if waiting.overflowed {
            // The reader has not read the dropped commits from the history yet.
            return;
        }
        let needed = waiting.commits.front().map_or(told, |commit| commit.version.prev());
        waiting.keep_after(needed);
    }

    pub(crate) fn is_gone(&self) -> bool {
        self.is_gone.load(Ordering::Acquire)
    }

    /// Closes the feed: its reader gets the queued changes and then no more.
    fn close(&self) {
        let mut waiting = lock(&self.waiting);
        waiting.closed = true;
        self.tell(waiting);
    }
}

/// A feed of the changes to one range.
pub struct Watch {
    shard: Arc<Shard>,
    queue: Arc<WatchQueue>,
    /// Everything up to here was delivered, or is in `backlog`.
    position: Timestamp,
    /// Read from the history, not yet delivered.
    backlog: Backlog,
}

/// Ends a feed from another thread.
#[derive(Clone)]
pub struct WatchCloser {
    queue: Arc<WatchQueue>,
}

impl WatchCloser {
    /// Ends the feed: [`Watch::next_change`] returns `None` after the queued changes.
    pub fn close(&self) {
        self.queue.close();
    }
}

impl Watch {
    /// Starts a feed after a timestamp, or from now on.
    pub(crate) fn start(
        shard: &Arc<Shard>,
        range: KeyRange,
        user_keys: Option<KeyRange>,
        after: Option<Timestamp>,
        room: Room,
    ) -> Result<Watch> {
        let pin = Arc::new(match after {
            Some(ts) => {
                shard.check_is_of_this_copy(ts)?;
                shard.check_is_not_lost(ts)?;
                shard.pin_at(ts)?
            }
            None => shard.pin_newest(),
        });
        let waiting = Waiting {
            pin: Some(pin.clone()),
            commits: VecDeque::new(),
            bytes: 0,
            room,
            overflowed: false,
            failed: false,
            closed: false,
            waker: None,
        };
        let queue = Arc::new(WatchQueue {
            range,
            user_keys,
            waiting: Mutex::new(waiting),
            arrived: Condvar::new(),
            is_gone: AtomicBool::new(false),
        });
        let (registered, visible) = shard.sequencer().watch(queue.clone());
        let position = after.unwrap_or(visible);
        let mut watch =
            Watch { shard: shard.clone(), queue, position, backlog: Backlog::default() };
        watch.read_history(&pin, registered)?;
        Ok(watch)
    }

    /// Returns the position: a feed that starts after this timestamp continues without a gap.
    pub fn position(&self) -> Timestamp {
        self.backlog.oldest().map_or(self.position, Timestamp::prev)
    }

    /// Returns the bytes of keys and values that wait for the reader.
    #[cfg(all(test, not(shuttle)))]
    pub(crate) fn held_bytes(&self) -> usize {
        lock(&self.queue.waiting).bytes + self.backlog.held().1
    }

    /// Returns the number of changes that can be taken before the history is read again.
    #[cfg(all(test, not(shuttle)))]
    pub(crate) fn changes_ahead(&self) -> usize {
        self.backlog.held().0
    }

    /// Returns a handle that ends the feed from another thread.
    pub fn closer(&self) -> WatchCloser {
        WatchCloser { queue: self.queue.clone() }
    }

    /// Returns the next transaction's changes, without waiting; `None` if there are none yet.
    ///
    /// # Errors
    /// `LogFailed` once the log has failed and everything before was delivered.
    pub fn try_next(&mut self) -> Result<Option<ChangeSet>> {
        self.take(false)
    }

    /// Waits for the next transaction's changes; `None` once the feed was closed.
    ///
    /// # Errors
    /// `LogFailed` once the log has failed and everything before was delivered.
    pub fn next_change(&mut self) -> Result<Option<ChangeSet>> {
        self.take(true)
    }

    /// As [`Watch::next_change`], for a task, which is woken when there may be more. Only the last
    /// task that polled is woken.
    ///
    /// # Errors
    /// As [`Watch::next_change`].
    pub fn poll_change(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<ChangeSet>>> {
        loop {
            if let Some(set) = self.try_next()? {
                return Poll::Ready(Ok(Some(set)));
            }
            let mut waiting = lock(&self.queue.waiting);
            if waiting.closed && waiting.commits.is_empty() {
                return Poll::Ready(Ok(None));
            }
            if waiting.commits.is_empty() && !(waiting.overflowed || waiting.failed) {
                // A thread that queues a commit takes the lock, and sees the waker.
                waiting.waker = Some(cx.waker().clone());
                return Poll::Pending;
            }
        }
    }

    /// Moves the position past commits that did not touch the range, and returns it, so that the
    /// reader of a quiet range does not stay far in the past.
    pub fn skip_quiet(&mut self) -> Timestamp {
        // Commits visible under the sequencer's lock have been queued, so if the queue is empty,
        // none of them touched the range.
        let handed_over = self.shard.sequencer().handed_over();
        let mut waiting = lock(&self.queue.waiting);
        if self.backlog.oldest().is_none() && waiting.commits.is_empty() && !waiting.overflowed {
            waiting.room.trim();
            self.position = self.position.max(handed_over);
        }
        drop(waiting);
        self.position()
    }

    fn take(&mut self, may_wait: bool) -> Result<Option<ChangeSet>> {
        loop {
            if let Some(set) = self.backlog.take()? {
                return Ok(Some(set));
            }
            let mut waiting = lock(&self.queue.waiting);
            while may_wait
                && waiting.commits.is_empty()
                && !(waiting.overflowed || waiting.failed || waiting.closed)
            {
                waiting = wait(&self.queue.arrived, waiting);
            }
            if let Some(commit) = waiting.commits.pop_front() {
                waiting.bytes -= commit.writes.bytes();
                // Transactions of several shards may have the timestamp of another one.
                let same = |other: &mut Arc<Commit>| other.version == commit.version;
                let mut others = Vec::new();
                while let Some(other) = waiting.commits.pop_front_if(same) {
                    waiting.bytes -= other.writes.bytes();
                    others.push(other);
                }
                // The next commit must not wait while this one is copied.
                drop(waiting);
                let mut changes = self.changes_of(&commit);
                for other in others {
                    changes.extend(self.changes_of(&other));
                    changes.sort_by(|one, next| one.key.cmp(&next.key));
                }
                if commit.version > self.position {
                    self.position = commit.version;
                    return Ok(Some(ChangeSet { ts: commit.version, changes }));
                }
            } else if waiting.overflowed {
                // Commits from here on are queued again; earlier ones are read from the history.
                waiting.overflowed = false;
                waiting.room.grow();
                // Nothing else moves the pin of a reader that stays behind.
                let pin = waiting.keep_after(self.position).cloned();
                drop(waiting);
                let through = self.shard.sequencer().handed_over();
                if let Some(pin) = pin {
                    self.read_history(&pin, through).inspect_err(|_| self.go_back(&pin))?;
                }
            } else if waiting.failed {
                let cause = "nothing more will be committed".to_string();
                return Err(Error::from(storage::Error::LogFailed { cause }));
            } else {
                return Ok(None);
            }
        }
    }

    fn changes_of(&self, commit: &Commit) -> Vec<Change> {
        let in_range = commit.writes.iter().filter(|(key, _)| self.queue.contains(key));
        let changes = in_range.map(|(key, value)| Change {
            key: key::user_key(key),
            value: value.as_put().map(Bytes::copy_from_slice),
        });
        let mut changes: Vec<_> = changes.collect();
        if self.queue.user_keys.is_some() {
            changes.sort_by(|one, next| one.key.cmp(&next.key));
        }
        changes
    }

    /// Reads the commits after the position and up to `through` from the stored versions. If they
    /// are too large, reads the oldest part and leaves the rest for later.
    fn read_history(&mut self, pin: &Arc<ReadPin>, through: Timestamp) -> Result<()> {
        if through <= self.position {
            return Ok(());
        }
        let (queue, time) = (&self.queue, (self.position, through));
        let is_watched = |key: &[u8]| queue.contains(key);
        let bytes_max = lock(&queue.waiting).room.bytes();
        (self.backlog, self.position) =
            Backlog::read(pin, &queue.range, is_watched, time, HISTORY_SHARE * bytes_max)?;
        if self.position < through {
            self.go_back(pin);
        }
        Ok(())
    }

    /// Has the history read again from the position on. Commits that were queued meanwhile are
    /// later, and are read with it.
    fn go_back(&self, pin: &Arc<ReadPin>) {
        let mut waiting = lock(&self.queue.waiting);
        waiting.overflow();
        // The pin may have been moved up meanwhile, because nothing seemed to be left to read.
        waiting.pin = Some(pin.clone());
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.queue.is_gone.store(true, Ordering::Release);
        let mut waiting = lock(&self.queue.waiting);
        (waiting.pin, waiting.bytes) = (None, 0);
        waiting.commits.clear();
        waiting.room.give_back(usize::MAX);
    }
}
