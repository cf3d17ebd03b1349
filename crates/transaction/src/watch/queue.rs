//! The queue that passes commits from the sequencer to a watch.
//!
//! ```text
//!   versions      4     5  │  7     8      a promise from 6 on writes a watched key
//!                 ready    │  held         its end may come before 7, with it, or behind it
//!                        safe
//! ```
//!
//! Promises of other keys hold nothing back.
//!
//! # Invariants
//! * The commits are in the order of their versions.
//! * A commit is taken only when no promise can write a watched key at or below its version.
//! * No commit is taken while earlier ones are missing.

use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;
use std::task::Waker;

use base::buckets::prefix_len;
use base::range::prefix_end;
use base::{KeyRange, Timestamp, key};
use storage::ReadPin;
use storage::sync::{AtomicBool, AtomicU64, Condvar, Mutex, MutexGuard, Ordering, lock};

use crate::WriteSet;
use crate::room::Room;
use crate::sequencer::{Commit, Promise};

/// Number of commits queued for a slow reader before it goes back to the history.
const WAITING_MAX: usize = if cfg!(shuttle) { 1 } else { 4096 };

/// What the sequencer and a watch share.
pub(crate) struct WatchQueue {
    pub(super) range: KeyRange,
    /// The user keys that are watched in the range, if these are not all of it: those of a hashed
    /// keyspace lie in many places.
    pub(super) user_keys: Option<KeyRange>,
    pub(super) waiting: Mutex<Waiting>,
    pub(super) arrived: Condvar,
    pub(super) is_gone: AtomicBool,
    /// No open promise up to this timestamp writes a watched key. Used under the sequencer's lock.
    checked: AtomicU64,
}

/// Commits that are not in the queue, and have to be read from the history.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Missing {
    None,
    /// Those between two timestamps: from before the watch, or held back when it last read.
    Between {
        after: Timestamp,
        through: Timestamp,
    },
    /// All that the reader has not taken, and the next ones: there were too many.
    All,
}

pub(super) struct Waiting {
    /// Keeps the versions that the reader needs if it goes back to the history. `None` once there
    /// is no reader.
    pub(super) pin: Option<Arc<ReadPin>>,
    pub(super) commits: VecDeque<Arc<Commit>>,
    pub(super) bytes: usize,
    pub(super) room: Room,
    pub(super) missing: Missing,
    /// Commits above this timestamp wait for a promise. A new promise is later than all that are
    /// queued or missing, so it need not be counted until there are more.
    safe: Option<Timestamp>,
    pub(super) failed: bool,
    pub(super) closed: bool,
    /// The waker of the task that polls for the next change.
    pub(super) waker: Option<Waker>,
}

impl Waiting {
    pub(super) fn overflow(&mut self) {
        self.commits.clear();
        self.bytes = 0;
        self.missing = Missing::All;
    }

    /// Returns true if the reader has something to take, from here or from the history.
    pub(super) fn is_ready(&self) -> bool {
        let next = match self.missing {
            Missing::None => self.commits.front().map(|commit| commit.version),
            Missing::Between { after, .. } => Some(after.next()),
            Missing::All => return true,
        };
        next.is_some_and(|next| self.safe.is_none_or(|safe| next <= safe))
    }

    /// Returns the timestamp up to which the reader has taken everything, if nothing is missing.
    /// Everything up to `told` was queued.
    pub(super) fn taken(&self, told: Timestamp) -> Option<Timestamp> {
        let taken = self.commits.front().map_or(told, |commit| commit.version.prev().min(told));
        (self.missing == Missing::None).then_some(taken)
    }

    fn insert(&mut self, commit: &Arc<Commit>) {
        // The end of a promise may have an earlier version than the last commits.
        let later = self.commits.iter().rev().take_while(|it| it.version > commit.version).count();
        self.commits.insert(self.commits.len() - later, commit.clone());
        self.bytes += commit.writes.bytes();
    }

    /// Releases the versions up to a timestamp, and returns the pin of the later ones.
    pub(super) fn keep_after(&mut self, ts: Timestamp) -> Option<&Arc<ReadPin>> {
        let pin = self.pin.as_mut()?;
        if pin.ts() < ts {
            *pin = Arc::new(pin.later(ts));
        }
        Some(pin)
    }
}

impl WatchQueue {
    pub(super) fn new(
        range: KeyRange,
        user_keys: Option<KeyRange>,
        pin: Arc<ReadPin>,
        room: Room,
    ) -> WatchQueue {
        let waiting = Mutex::new(Waiting {
            pin: Some(pin),
            commits: VecDeque::new(),
            bytes: 0,
            room,
            missing: Missing::None,
            safe: None,
            failed: false,
            closed: false,
            waker: None,
        });
        let (arrived, is_gone) = (Condvar::new(), AtomicBool::new(false));
        WatchQueue { range, user_keys, waiting, arrived, is_gone, checked: AtomicU64::new(0) }
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        let is_watched = |keys: &KeyRange| keys.contains(&key[prefix_len(key)..]);
        self.range.contains(key) && self.user_keys.as_ref().is_none_or(is_watched)
    }

    /// Returns the watched keys.
    pub(super) fn ranges(&self) -> Vec<KeyRange> {
        match (&self.user_keys, key::decode(&self.range.start)) {
            (Some(keys), Some((keyspace, _))) if *keys != KeyRange::all() => {
                let here = keyspace.ranges(keys).map(|bucket| bucket.common(&self.range));
                here.filter(|bucket| !bucket.is_empty()).collect()
            }
            _ => vec![self.range.clone()],
        }
    }

    /// Returns true if one of the keys is watched.
    fn sees(&self, writes: &WriteSet) -> bool {
        let Some(mut key) = writes.key_in(&self.range) else { return false };
        let Some(watched) = &self.user_keys else { return true };
        // Two searches for each bucket, and no walk: other commits wait meanwhile.
        while !self.contains(key) {
            let (bucket, user_key) = key.split_at(prefix_len(key));
            let from = match *user_key < *watched.start {
                true => Some([bucket, &watched.start].concat()),
                false => prefix_end(bucket),
            };
            let first =
                |from: Vec<u8>| writes.first(Bound::Included(&from), self.range.end.as_deref());
            let Some((next, _)) = from.and_then(first) else { return false };
            key = next;
        }
        true
    }

    /// Returns the timestamp before the oldest visible promise that writes a watched key.
    pub(crate) fn safe_from<'p>(
        &self,
        open: impl Iterator<Item = &'p Promise>,
        visible: Timestamp,
    ) -> Option<Timestamp> {
        let (checked, mut safe) = (self.checked.load(Ordering::Relaxed), visible);
        for Promise { since, part } in open {
            if since.raw() > checked && *since <= safe && self.sees(&part.writes) {
                safe = since.prev();
            }
        }
        self.checked.store(safe.raw(), Ordering::Relaxed);
        (safe < visible).then_some(safe)
    }

    /// Queues commits that have become visible. `safe` returns the timestamp above which promises
    /// hold commits back now; `has_ended` says that one of the commits has ended a promise. Returns
    /// the task to wake once the sequencer is unlocked.
    pub(crate) fn push<'c>(
        &self,
        commits: impl Iterator<Item = &'c Arc<Commit>>,
        has_ended: bool,
        safe: impl FnOnce() -> Option<Timestamp>,
    ) -> Option<Waker> {
        let is_loaded = |commit: &Commit| {
            commit.loaded.as_ref().is_some_and(|range| range.overlaps(&self.range))
        };
        let is_relevant = |commit: &&Arc<Commit>| is_loaded(commit) || self.sees(&commit.writes);
        let mut commits = commits.filter(is_relevant).peekable();
        if commits.peek().is_none() && !(has_ended && lock(&self.waiting).safe.is_some()) {
            return None;
        }
        let safe = safe();
        let mut waiting = lock(&self.waiting);
        waiting.safe = safe;
        for commit in commits {
            if is_loaded(commit) {
                // The loaded rows are only in tables: the reader gets them from there.
                waiting.overflow();
            }
            if waiting.missing != Missing::All {
                waiting.insert(commit);
            }
            let bytes = waiting.bytes;
            if waiting.commits.len() > WAITING_MAX || !waiting.room.takes(bytes) {
                waiting.overflow();
            }
        }
        if waiting.is_ready() { self.tell(waiting) } else { None }
    }

    /// Sets the timestamp above which promises hold commits back, for a reader that is awake.
    pub(crate) fn set_safe(&self, safe: Option<Timestamp>) {
        lock(&self.waiting).safe = safe;
    }

    /// Records that the log has failed; returns the same as [`WatchQueue::push`].
    pub(crate) fn fail(&self) -> Option<Waker> {
        let mut waiting = lock(&self.waiting);
        waiting.failed = true;
        self.tell(waiting)
    }

    /// Wakes a reader that waits as a thread; returns one that waits as a task.
    fn tell(&self, mut waiting: MutexGuard<'_, Waiting>) -> Option<Waker> {
        let waker = waiting.waker.take();
        drop(waiting);
        self.arrived.notify_all();
        waker
    }

    /// Moves the pin up to the oldest timestamp that the reader may still need. Everything up to
    /// `told` was queued.
    pub(crate) fn keep_from(&self, told: Timestamp) {
        let mut waiting = lock(&self.waiting);
        if let Some(taken) = waiting.taken(told) {
            waiting.keep_after(taken);
        }
    }

    pub(crate) fn is_gone(&self) -> bool {
        self.is_gone.load(Ordering::Acquire)
    }

    /// Closes the feed: its reader gets the queued changes and then no more.
    pub(super) fn close(&self) {
        let mut waiting = lock(&self.waiting);
        waiting.closed = true;
        self.tell(waiting).into_iter().for_each(Waker::wake);
    }
}
