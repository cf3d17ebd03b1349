//! Watches: feeds of committed changes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;
use std::time::Duration;

use base::Timestamp;
use env::Clock;
use transaction::{ChangeSet, Error, Result, WatchCloser};

/// A feed of the committed changes to a range: one transaction at a time, in commit order.
///
/// A slow reader loses no changes and delays no commits: the queue of changes is bounded, and the
/// rest is read from the stored versions.
pub struct Watch {
    core: transaction::Watch,
    stopper: WatchStopper,
    clock: Arc<dyn Clock>,
}

/// Stops a watch from another thread; see [`Watch::stopper`].
#[derive(Clone)]
pub struct WatchStopper {
    closer: WatchCloser,
    is_stopped: Arc<AtomicBool>,
}

impl WatchStopper {
    /// Stops the watch, even while it waits. From then on it fails with `Stopped`.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::Release);
        self.closer.close();
    }
}

/// Wakes a thread that waits for a watch.
struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

impl Watch {
    pub(crate) fn new(core: transaction::Watch, clock: Arc<dyn Clock>) -> Watch {
        let stopper = WatchStopper { closer: core.closer(), is_stopped: Arc::default() };
        Watch { core, stopper, clock }
    }

    /// Returns a handle that stops the watch from another thread. To read the remaining changes,
    /// begin another watch after the position of this one.
    ///
    /// ```
    /// # let directory = std::env::temp_dir().join(format!("holm-stop-{}", std::process::id()));
    /// # let _ = std::fs::remove_dir_all(&directory);
    /// # let db = holm::Db::open(&directory)?;
    /// # let users = db.keyspace("users")?;
    /// let mut watch = db.watch(&users, .., holm::WatchFrom::Now)?;
    /// let stopper = watch.stopper();
    /// let reader = std::thread::spawn(move || watch.changes().count());
    /// stopper.stop();
    /// reader.join().unwrap();
    /// # drop((users, db));
    /// # std::fs::remove_dir_all(&directory)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn stopper(&self) -> WatchStopper {
        self.stopper.clone()
    }

    /// Reads the first changes of the past, so that damage there is an error of the opening.
    pub(crate) fn with_history(mut self) -> Result<Watch> {
        self.core.read_history().map(|()| self)
    }

    /// Looks for the next changes in the history, if they are there, and takes none.
    ///
    /// # Errors
    /// As [`Watch::next_change`].
    #[doc(hidden)]
    pub fn read_history(&mut self) -> Result<()> {
        self.core.read_history()
    }

    /// Returns the timestamp of the next change, if that was found in the history.
    #[doc(hidden)]
    pub fn found_in_history(&self) -> Option<Timestamp> {
        self.core.found_in_history()
    }

    fn check_stopped(&mut self) -> Result<()> {
        match self.stopper.is_stopped.load(Ordering::Acquire) {
            true => Err(self.stopped()),
            false => Ok(()),
        }
    }

    /// The position is usually stored next.
    fn stopped(&mut self) -> Error {
        self.skip_confirmed();
        Error::Stopped
    }

    /// Returns an iterator that waits for each change. It ends when the watch is stopped, and after
    /// an error.
    pub fn changes(&mut self) -> Changes<'_> {
        Changes { watch: self, has_failed: false }
    }

    /// Waits for the next transaction that changed the range.
    ///
    /// # Errors
    /// `LogFailed` if the log failed and nothing more will be committed; `Stopped` if the watch was
    /// stopped.
    pub fn next_change(&mut self) -> Result<ChangeSet> {
        self.check_stopped()?;
        self.core.next_change()?.ok_or_else(|| self.stopped())
    }

    /// As [`Watch::next_change`], but waits no longer than `limit`; `None` if there was no change.
    ///
    /// # Errors
    /// As [`Watch::next_change`].
    pub fn next_change_within(&mut self, limit: Duration) -> Result<Option<ChangeSet>> {
        let begin_ms = self.clock.passed_ms();
        let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
        let mut context = Context::from_waker(&waker);
        loop {
            if let Poll::Ready(next) = self.poll_change(&mut context) {
                return next.map(Some);
            }
            let waited = self.clock.passed_ms().saturating_sub(begin_ms);
            let left = limit.saturating_sub(Duration::from_millis(waited));
            if left.is_zero() {
                self.skip_confirmed();
                return Ok(None);
            }
            std::thread::park_timeout(left);
        }
    }

    /// As [`Watch::next_change`], for an async task, which is woken when there may be a change.
    ///
    /// # Errors
    /// As [`Watch::next_change`].
    pub fn poll_change(&mut self, cx: &mut Context<'_>) -> Poll<Result<ChangeSet>> {
        self.check_stopped()?;
        self.core.poll_change(cx).map(|next| next?.ok_or_else(|| self.stopped()))
    }

    /// Returns the next transaction that changed the range, without waiting; `None` if there is
    /// none yet.
    ///
    /// # Errors
    /// As [`Watch::next_change`].
    pub fn try_next(&mut self) -> Result<Option<ChangeSet>> {
        self.check_stopped()?;
        self.core.try_next()
    }

    /// Returns the position: a watch that begins after this timestamp continues without a gap.
    pub fn position(&self) -> Timestamp {
        self.core.position()
    }

    /// Moves the position past commits that did not touch the range, and returns it. A later watch
    /// of a quiet range then does not have to begin far in the past. A wait that ends by its time
    /// limit or by a stop does so, too, as far as the commits are on the disk.
    pub fn skip_quiet(&mut self) -> Timestamp {
        self.core.skip_quiet()
    }

    /// Does what the end of such a wait does.
    #[doc(hidden)]
    pub fn skip_confirmed(&mut self) {
        self.core.skip_confirmed();
    }

    /// Returns true if the next change takes a walk through the history, which may be long.
    #[doc(hidden)]
    pub fn needs_history(&self) -> bool {
        self.core.needs_history()
    }

    /// Has it refuse a bulk load as soon as it has read so many bytes of its keys and values.
    #[doc(hidden)]
    pub fn limit_loads(&mut self, bytes_max: usize) {
        self.core.limit_loads(bytes_max);
    }
}

/// The changes of a watch; see [`Watch::changes`].
///
/// `Watch` itself is no [`Iterator`], because that trait has another method `position`.
pub struct Changes<'w> {
    watch: &'w mut Watch,
    has_failed: bool,
}

impl Iterator for Changes<'_> {
    type Item = Result<ChangeSet>;

    fn next(&mut self) -> Option<Result<ChangeSet>> {
        if self.has_failed {
            return None;
        }
        match self.watch.next_change() {
            Err(Error::Stopped) => None,
            next => {
                self.has_failed = next.is_err();
                Some(next)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use env::{ManualClock, SimDisk};

    use super::*;
    use crate::{Environment, Options, WatchFrom};

    #[test]
    fn a_watch_waits_no_longer_than_it_may_and_can_be_stopped() {
        let environment = Environment {
            disk: Arc::new(SimDisk::new()),
            clock: Arc::new(ManualClock::new(1000)),
            seed: 1,
            has_background: false,
        };
        let db = Options::new().memory(8 << 20).open_in(environment, "db").unwrap();
        let rows = db.keyspace("rows").unwrap();
        let mut watch = db.watch(&rows, .., WatchFrom::Now).unwrap();
        assert_eq!(watch.next_change_within(Duration::ZERO).unwrap(), None);
        let hour = Duration::from_secs(3600);
        let ts = std::thread::scope(|scope| {
            let waiting = scope.spawn(|| watch.next_change_within(hour).unwrap().unwrap().ts);
            let ts = db.put(&rows, "a", "1").unwrap();
            assert_eq!(waiting.join().unwrap(), ts);
            ts
        });
        let stopper = watch.stopper();
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| watch.next_change());
            stopper.stop();
            assert_matches!(waiting.join().unwrap(), Err(Error::Stopped));
        });
        db.put(&rows, "a", "2").unwrap();
        assert_matches!(watch.next_change_within(hour), Err(Error::Stopped));
        assert_matches!(watch.try_next(), Err(Error::Stopped));
        assert_eq!(watch.position(), ts);
        assert!(watch.changes().next().is_none());
        let mut watch = db.watch(&rows, .., WatchFrom::After(ts)).unwrap();
        assert_eq!(watch.changes().next().unwrap().unwrap().changes.len(), 1);
    }
}
