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

mod queue;
mod set;

use std::sync::Arc;
use std::task::{Context, Poll};

use base::{KeyRange, Timestamp, key};
use bytes::Bytes;
use storage::ReadPin;
use storage::sync::{Ordering, lock, wait};
use storage::wal::Lsn;

use self::queue::Missing;
pub(crate) use self::queue::WatchQueue;
pub(crate) use self::set::WatchSet;
use crate::backlog::Backlog;
use crate::room::Room;
use crate::sequencer::Commit;
use crate::shard::Shard;
use crate::{Change, ChangeSet, Direction, Error, Result};

/// Writes of a commit up to which a watch looks at each. In a larger one it searches for its keys,
/// in each bucket: otherwise many watches of single keys would each go through all of it.
const WALKED_WRITES_MAX: usize = 1024;

/// Bytes of memory for what is read from the history at once, for each byte that may be queued.
/// Each part walks the history again, so this is larger than the queue.
const HISTORY_SHARE: usize = 2;

/// A feed of the changes to one range.
pub struct Watch {
    shard: Arc<Shard>,
    queue: Arc<WatchQueue>,
    /// Everything up to here was delivered, or is in `backlog`.
    position: Timestamp,
    /// Read from the history, not yet delivered.
    backlog: Backlog,
    load_bytes_max: usize,
    /// A later position, and how far the log has to be confirmed before no crash takes it back.
    unconfirmed: Option<(Timestamp, Lsn)>,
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
    /// Starts a feed after a timestamp, or from now on. It reads the history when first asked.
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
        let queue = Arc::new(WatchQueue::new(range, user_keys, pin.clone(), room));
        let (told, visible) = shard.sequencer().watch(queue.clone());
        let position = after.unwrap_or(visible);
        let (shard, backlog, load_bytes_max) = (shard.clone(), Backlog::default(), usize::MAX);
        let watch = Watch { shard, queue, position, backlog, load_bytes_max, unconfirmed: None };
        let through = if cfg!(mutant = "watches_skip_held_commits") { told } else { visible };
        watch.leave_for_later(&pin, through);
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

    /// Returns true if the next change takes a walk through the history, which may be long.
    pub fn needs_history(&self) -> bool {
        let waiting = lock(&self.queue.waiting);
        self.backlog.oldest().is_none() && waiting.missing != Missing::None && waiting.is_ready()
    }

    /// Returns the timestamp of the next change, if that was found in the history. Its values are
    /// read when it is taken.
    pub fn found_in_history(&self) -> Option<Timestamp> {
        self.backlog.oldest()
    }

    /// Has it refuse a bulk load as soon as it has read so many bytes of its keys and values.
    pub fn limit_loads(&mut self, bytes_max: usize) {
        self.load_bytes_max = bytes_max;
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
            if waiting.closed && !waiting.is_ready() {
                return Poll::Ready(Ok(None));
            }
            if !(waiting.is_ready() || waiting.failed) {
                // A thread that queues a commit takes the lock, and sees the waker.
                waiting.waker = Some(cx.waker().clone());
                return Poll::Pending;
            }
        }
    }

    /// Moves the position past commits that did not touch the range, and returns it, so that the
    /// reader of a quiet range does not stay far in the past.
    pub fn skip_quiet(&mut self) -> Timestamp {
        self.position = self.position.max(self.quiet_until());
        self.position()
    }

    /// The same, but not past commits that a crash can take back.
    pub fn skip_confirmed(&mut self) {
        let (quiet, log) = (self.quiet_until(), self.shard.log());
        let (end, confirmed) = (log.end(), log.confirmed());
        let safe = match end <= confirmed {
            true => quiet,
            false => quiet.min(self.shard.sequencer().last_within(confirmed)),
        };
        self.position = self.position.max(safe);
        // The sequencer may have forgotten all confirmed commits. Then a later call catches up.
        if let Some((earlier, _)) = self.unconfirmed.take_if(|(_, end)| *end <= confirmed) {
            self.position = self.position.max(earlier);
        }
        self.unconfirmed.get_or_insert((quiet, end));
    }

    /// Returns a timestamp up to which all changes were taken.
    fn quiet_until(&self) -> Timestamp {
        let (told, _) = self.shard.sequencer().handed_over(&self.queue);
        let mut waiting = lock(&self.queue.waiting);
        if self.backlog.oldest().is_some() || waiting.taken(told) != Some(told) {
            return Timestamp::ZERO;
        }
        if waiting.commits.is_empty() {
            waiting.room.trim();
        }
        told
    }

    fn take(&mut self, may_wait: bool) -> Result<Option<ChangeSet>> {
        loop {
            if let Some(set) = self.backlog.take(self.load_bytes_max)? {
                return Ok(Some(set));
            }
            let mut waiting = lock(&self.queue.waiting);
            while may_wait && !(waiting.is_ready() || waiting.failed || waiting.closed) {
                waiting = wait(&self.queue.arrived, waiting);
            }
            if !waiting.is_ready() {
                if waiting.failed {
                    let cause = "nothing more will be committed".to_string();
                    return Err(Error::from(storage::Error::LogFailed { cause }));
                }
                return Ok(None);
            }
            if waiting.missing != Missing::None {
                drop(waiting);
                self.read_history()?;
            } else if let Some(commit) = waiting.commits.pop_front() {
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
            }
        }
    }

    fn changes_of(&self, commit: &Commit) -> Vec<Change> {
        let (writes, mut changes) = (&commit.writes, Vec::new());
        let mut add = |key: &Bytes, value: &Option<Bytes>| {
            if self.queue.contains(key) {
                let value = value.as_deref().map(Bytes::copy_from_slice);
                changes.push(Change { key: key::user_key(key), value });
            }
        };
        if writes.len() <= WALKED_WRITES_MAX {
            writes.entries().for_each(|(key, value)| add(key, value));
        } else {
            for range in self.queue.ranges() {
                let mut passed = None;
                while let Some((key, value)) = writes.next_in(&range, Direction::Forward, passed) {
                    add(key, value);
                    passed = Some(key);
                }
            }
        }
        if self.queue.user_keys.is_some() {
            changes.sort_by(|one, next| one.key.cmp(&next.key));
        }
        changes
    }

    /// Reads the commits that the queue lacks from the stored versions, if they are the next ones.
    /// Leaves for later those that wait for a promise, and those that do not fit.
    ///
    /// # Errors
    /// Disk errors; `TooLarge` for a bulk load that no watch returns.
    pub fn read_history(&mut self) -> Result<()> {
        if !self.needs_history() {
            return Ok(());
        }
        let queue = &self.queue;
        let mut waiting = lock(&queue.waiting);
        // Commits from here on are queued again.
        let missing = std::mem::replace(&mut waiting.missing, Missing::None);
        // Nothing else moves the pin of a reader that stays behind.
        let Some(pin) = waiting.keep_after(self.position).cloned() else { return Ok(()) };
        drop(waiting);
        let (told, visible) = self.shard.sequencer().handed_over(queue);
        let through = match missing {
            Missing::Between { through, .. } => through,
            _ => visible,
        };
        let end = told.min(through);
        if self.position < end {
            if missing == Missing::All {
                lock(&queue.waiting).room.grow();
            }
            let bytes_max = HISTORY_SHARE * lock(&queue.waiting).room.bytes();
            let time = (self.position, end);
            let read = Backlog::read(&pin, &queue.ranges(), time, bytes_max);
            (self.backlog, self.position) = read.inspect_err(|_| self.go_back(&pin))?;
        }
        match self.position < end {
            true => self.go_back(&pin),
            false => self.leave_for_later(&pin, through),
        }
        Ok(())
    }

    /// Has the history read from the position up to a timestamp. The queue stays: otherwise steady
    /// promises would keep the reader in the history.
    fn leave_for_later(&self, pin: &ReadPin, through: Timestamp) {
        if self.position < through {
            let mut waiting = lock(&self.queue.waiting);
            if waiting.missing == Missing::None {
                waiting.missing = Missing::Between { after: self.position, through };
            }
            waiting.pin = Some(Arc::new(pin.later(self.position)));
        }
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
