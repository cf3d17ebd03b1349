//! Following committed changes.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use base::Timestamp;
use tokio::sync::watch::{Receiver, Sender, channel};
use tokio_stream::Stream;
use types::{ChangeSet, Error, Result};

#[cfg(feature = "remote")]
use crate::remote;

/// How often a server tells the position of a watch that is read up to a timestamp, by default.
const PROGRESS_EVERY: Duration = Duration::from_millis(200);

/// Pause before a watch in this process is asked again, if a commit is still on its way.
#[cfg(feature = "embedded")]
const AGAIN_AFTER: Duration = Duration::from_millis(1);

/// A feed of committed changes to a range, a transaction at a time, in commit order.
///
/// A slow reader misses no changes and does not block writers. After a broken connection, the watch
/// reconnects and continues without a gap. After that, or a minute in which nothing was read, a
/// server must still have the changes: within its retention or a hold.
pub struct Watch {
    core: Core,
    stopper: WatchStopper,
    stopped: Receiver<bool>,
    /// A change that arrived before it was asked for.
    ahead: Option<ChangeSet>,
    progress_every: Duration,
}

/// Stops a watch from another task; see [`Watch::stopper`].
#[derive(Clone)]
pub struct WatchStopper {
    stopped: Sender<bool>,
}

impl WatchStopper {
    /// Stops the watch, even while it waits. From then on it fails with `Stopped`.
    pub fn stop(&self) {
        self.stopped.send_replace(true);
    }
}

pub(crate) enum Core {
    #[cfg(feature = "embedded")]
    Embedded(Box<holm::Watch>),
    #[cfg(feature = "remote")]
    Remote(Box<remote::watch::Watch>),
}

/// A wait for a change in this process. One that is given up moves the position past the commits
/// outside the range, as a server does every few seconds.
#[cfg(feature = "embedded")]
struct Wait<'w> {
    watch: &'w mut holm::Watch,
    has_ended: bool,
}

#[cfg(feature = "embedded")]
impl Drop for Wait<'_> {
    fn drop(&mut self) {
        if !self.has_ended {
            self.watch.skip_confirmed();
        }
    }
}

impl Watch {
    pub(crate) fn new(core: Core) -> Watch {
        let (sender, stopped) = channel(false);
        let stopper = WatchStopper { stopped: sender };
        Watch { core, stopper, stopped, ahead: None, progress_every: PROGRESS_EVERY }
    }

    /// Waits for the next transaction that changed the range. Dropping the future loses no change.
    ///
    /// # Errors
    /// `LogFailed` if there will be no further commits; `TooOld` if the watch was disconnected for
    /// longer than the retention; `Unreachable`, after which the call can be repeated; `Stopped`
    /// once the watch was stopped.
    pub async fn next_change(&mut self) -> Result<ChangeSet> {
        self.check_running()?;
        if let Some(ahead) = self.ahead.take() {
            return Ok(ahead);
        }
        let next = async {
            match &mut self.core {
                #[cfg(feature = "embedded")]
                Core::Embedded(watch) => {
                    let mut wait = Wait { watch, has_ended: false };
                    let next = std::future::poll_fn(|cx| wait.watch.poll_change(cx)).await;
                    wait.has_ended = true;
                    next
                }
                #[cfg(feature = "remote")]
                Core::Remote(watch) => watch.next_change().await,
            }
        };
        tokio::select! {
            biased;
            // `self` holds the sender as well, so the channel cannot close: this branch only ends
            // on a stop.
            _ = self.stopped.wait_for(|is_stopped| *is_stopped) => Err(Error::Stopped),
            next = next => next,
        }
    }

    /// As [`Watch::next_change`], with a time limit; `None` if there was no change in that time.
    ///
    /// # Errors
    /// As [`Watch::next_change`].
    pub async fn next_change_within(&mut self, limit: Duration) -> Result<Option<ChangeSet>> {
        match tokio::time::timeout(limit, self.next_change()).await {
            Ok(next) => next.map(Some),
            Err(_) => Ok(None),
        }
    }

    /// Waits for the next transaction that changed the range and committed at a timestamp or before
    /// it; `None` once there are no more. So several watches can be read up to one moment, such as
    /// [`Database::now`](crate::Database::now).
    ///
    /// # Errors
    /// As [`Watch::next_change`].
    pub async fn next_change_until(&mut self, until: Timestamp) -> Result<Option<ChangeSet>> {
        self.check_running()?;
        while self.ahead.is_none() && self.position() < until {
            self.ahead = match &mut self.core {
                #[cfg(feature = "embedded")]
                Core::Embedded(watch) => match watch.try_next()? {
                    None if watch.skip_quiet() < until => {
                        tokio::time::sleep(AGAIN_AFTER).await;
                        None
                    }
                    next => next,
                },
                #[cfg(feature = "remote")]
                Core::Remote(watch) => {
                    watch.set_progress(self.progress_every);
                    tokio::select! {
                        biased;
                        _ = self.stopped.wait_for(|is_stopped| *is_stopped) => None,
                        next = watch.step() => next?,
                    }
                }
            };
            self.check_running()?;
        }
        Ok(self.ahead.take_if(|ahead| ahead.ts <= until))
    }

    /// Sets how often a server tells how far a quiet watch is, once it is read with
    /// [`Watch::next_change_until`]; 200 ms by default. That call waits up to this long. Each time
    /// is work for the server, so choose more for hundreds of watches.
    pub fn set_progress_every(&mut self, every: Duration) {
        self.progress_every = every;
    }

    fn check_running(&self) -> Result<()> {
        if *self.stopped.borrow() { Err(Error::Stopped) } else { Ok(()) }
    }

    /// Returns the changes as a [`Stream`], which ends when the watch is stopped and after an
    /// error.
    pub fn into_stream(self) -> Changes {
        Changes { next: Some(Box::pin(self.step())) }
    }

    async fn step(mut self) -> (Watch, Result<ChangeSet>) {
        let next = self.next_change().await;
        (self, next)
    }

    /// Returns a handle that stops the watch from another task. Changes that were not taken before
    /// the stop can be read by a new watch that begins after [`Watch::position`].
    pub fn stopper(&self) -> WatchStopper {
        self.stopper.clone()
    }

    /// Returns the timestamp after which a later watch must begin to continue without a gap.
    pub fn position(&self) -> Timestamp {
        if let Some(ahead) = &self.ahead {
            return ahead.ts.prev();
        }
        match &self.core {
            #[cfg(feature = "embedded")]
            Core::Embedded(watch) => watch.position(),
            #[cfg(feature = "remote")]
            Core::Remote(watch) => watch.position(),
        }
    }
}

/// The changes of a watch as a stream; see [`Watch::into_stream`].
pub struct Changes {
    /// Waits for the next change; `None` after the end.
    next: Option<NextChange>,
}

type NextChange = Pin<Box<dyn Future<Output = (Watch, Result<ChangeSet>)> + Send>>;

impl Stream for Changes {
    type Item = Result<ChangeSet>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(next) = &mut self.next else { return Poll::Ready(None) };
        let (watch, change) = ready!(next.as_mut().poll(cx));
        self.next = change.is_ok().then(|| Box::pin(watch.step()) as NextChange);
        Poll::Ready((!matches!(change, Err(Error::Stopped))).then_some(change))
    }
}

impl fmt::Debug for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Changes").field("has_ended", &self.next.is_none()).finish()
    }
}
