//! Following the changes of a remote database.
//!
//! A watch begins with a narrow flow control window, since there may be thousands. That is all it
//! gets in a round trip. So one with much data, whose reader still has to wait, begins again at its
//! position with a wide window.

use std::future::poll_fn;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use base::limits::KEY_BYTES_MAX;
use base::{KeyRange, Timestamp};
use bytes::Bytes;
use protocol::v1;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout};
use types::{Change, ChangeSet, Result, WatchFrom};

use super::behind::Place;
use super::nodes::{Transport, Window};
use super::stream::{Answered, Open, received};
use super::{Boxed, Remote, as_asked};
use crate::Options;
use crate::keyspace::Keyspace;

/// Maximum number of a client's watches with a wide window.
pub(super) const WIDE_MAX: usize = 8;

/// A wide window is asked for if the reader has waited so long for so many bytes: eight narrow
/// windows, with round trips from some milliseconds to a second.
const JUDGED_BYTES: usize = 512 << 10;
const WIDENED_AFTER: std::ops::Range<Duration> = Duration::from_millis(20)..Duration::from_secs(8);

/// Time limit for opening the wide stream, and the least time between two attempts.
const WIDEN_TIME: Duration = Duration::from_secs(3);
const WIDEN_EVERY: Duration = Duration::from_secs(30);

/// A watch that waits so long for as many bytes leaves its wide window to others.
const NARROWED_AFTER: Duration = Duration::from_secs(60);

/// What a watch has received since its window was last judged.
#[derive(Default)]
struct Flow {
    bytes: usize,
    waited: Duration,
    asked_at: Option<Instant>,
    widened_at: Option<Instant>,
    wide: Option<OwnedSemaphorePermit>,
}

impl Flow {
    /// Returns true if a wide window is to be asked for now.
    fn widens(&mut self, remote: &Remote) -> bool {
        // The client of a server has a wider window from the beginning.
        if self.bytes < JUDGED_BYTES || remote.options.local.is_some() {
            return false;
        }
        self.bytes = 0;
        let is_held_up = WIDENED_AFTER.contains(&std::mem::take(&mut self.waited));
        if !is_held_up || self.widened_at.is_some_and(|at| at.elapsed() < WIDEN_EVERY) {
            return false;
        }
        self.widened_at = Some(Instant::now());
        self.wide =
            self.wide.take().or_else(|| remote.wide_watches.clone().try_acquire_owned().ok());
        self.wide.is_some()
    }
}

pub(super) async fn send(way: Transport, request: v1::WatchRequest) -> Answered<v1::WatchResponse> {
    match way {
        Transport::Local(server) => server.watch(request).await.map(tonic::Response::new),
        Transport::Connection(mut client) => received(client.watch(request).await),
    }
}

/// Returns a bound that a server accepts and that has the same keys before it. A directory watches
/// between bounds of any length.
fn shortened(bound: &Bytes) -> Bytes {
    match bound.len() > KEY_BYTES_MAX {
        true => [&bound[..KEY_BYTES_MAX], &[0]].concat().into(),
        false => bound.clone(),
    }
}

type Coming = Boxed<'static, (Option<Open<v1::WatchResponse>>, Result<v1::WatchResponse>)>;

/// The time that the awaited response has to reach a server. It also runs between two waits.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Patience {
    Whole,
    /// Much of it has passed so, and a failure says little.
    Wasted,
    /// After such a failure. The next one is told, or a program that seldom waits would get none.
    Renewed,
}

/// A feed of the changes to a range.
pub(crate) struct Watch {
    remote: Arc<Remote>,
    keyspace: Keyspace,
    range: KeyRange,
    /// All changes up to this timestamp have been received.
    position: Timestamp,
    place: Arc<Place>,
    open: Option<Open<v1::WatchResponse>>,
    /// The response that is awaited, which has the stream meanwhile. It outlasts a caller that
    /// gives up: one with a short time limit would never get as far as a new stream. In a mutex
    /// only so that a watch is `Sync`.
    coming: Option<Mutex<Coming>>,
    /// When that was last polled.
    polled_at: Instant,
    patience: Patience,
    /// True once the server has sent the start of the feed.
    has_begun: bool,
    /// How often the server tells the position; 0 if it chooses.
    progress_ms: u32,
    flow: Flow,
}

impl Watch {
    pub(crate) async fn begin(
        remote: Arc<Remote>,
        keyspace: Keyspace,
        range: KeyRange,
        from: WatchFrom,
    ) -> Result<Watch> {
        keyspace.id_in(&remote)?;
        let position = match from {
            WatchFrom::Now => Timestamp::ZERO,
            WatchFrom::After(ts) => as_asked(ts),
        };
        let mut watch = Watch {
            place: remote.alive.watches.add(),
            remote,
            keyspace,
            range,
            position,
            open: None,
            coming: None,
            polled_at: Instant::now(),
            patience: Patience::Whole,
            has_begun: false,
            progress_ms: 0,
            flow: Flow::default(),
        };
        // The first response has the start of the feed: all later commits will be in it.
        watch.next_response().await?;
        Ok(watch)
    }

    pub(crate) async fn next_change(&mut self) -> Result<ChangeSet> {
        loop {
            if let Some(set) = self.next_response().await? {
                return Ok(set);
            }
        }
    }

    pub(crate) fn position(&self) -> Timestamp {
        self.position
    }

    /// Has the server tell the position at this interval, from the next response on.
    pub(crate) fn set_progress(&mut self, every: Duration) {
        let every_ms = every.as_millis().clamp(1, u32::MAX.into()) as u32;
        if self.progress_ms != every_ms {
            self.progress_ms = every_ms;
            // Begins again at the position.
            (self.open, self.coming) = (None, None);
        }
    }

    /// Waits for changes or a later position.
    pub(crate) async fn step(&mut self) -> Result<Option<ChangeSet>> {
        self.next_response().await
    }

    /// Returns the future of the next response.
    fn ask(&mut self) -> Coming {
        let (start, end) = (shortened(&self.range.start), self.range.end.as_ref().map(shortened));
        let request = v1::WatchRequest {
            route: None,
            keyspace: self.keyspace.name().to_string(),
            range: Some(v1::KeyRange { start, end }),
            after: self.position.raw(),
            progress_ms: self.progress_ms,
        };
        let (remote, mut open, is_new) = (self.remote.clone(), self.open.take(), !self.has_begun);
        let is_wide = |open: &Open<_>| open.window == Window::Wide;
        open.take_if(|open| is_wide(open) && self.flow.waited >= NARROWED_AFTER);
        self.flow.wide.take_if(|_| !open.as_ref().is_some_and(is_wide));
        self.flow.asked_at = Some(Instant::now());
        let widens = self.flow.widens(&remote);
        Box::pin(async move {
            if widens && let Some(open) = &mut open {
                let widened = Box::pin(open.widen(|way| send(way, request.clone())));
                let _ = timeout(WIDEN_TIME, widened).await;
            }
            let response = remote.next_change(&mut open, &request, is_new).await;
            (open, response)
        })
    }

    /// Receives the next response; `None` if it only advances the position.
    async fn next_response(&mut self) -> Result<Option<ChangeSet>> {
        let Options { timeout, reconnect_timeout, .. } = self.remote.options;
        let was_left = || self.polled_at.elapsed() > timeout.min(reconnect_timeout) / 2;
        if self.coming.is_some() && self.patience == Patience::Whole && was_left() {
            self.patience = Patience::Wasted;
        }
        let coming = self.coming.take().unwrap_or_else(|| Mutex::new(self.ask()));
        let coming = self.coming.insert(coming).get_mut().unwrap_or_else(PoisonError::into_inner);
        let polled = poll_fn(|cx| {
            self.polled_at = Instant::now();
            coming.as_mut().poll(cx)
        });
        let (open, response) = polled.await;
        self.flow.waited += self.flow.asked_at.take().map_or(Duration::ZERO, |at| at.elapsed());
        (self.open, self.coming) = (open, None);
        if response.is_err() && self.patience == Patience::Wasted {
            self.patience = Patience::Renewed;
            return Ok(None);
        }
        self.patience = Patience::Whole;
        let response = response?;
        self.has_begun = true;
        let v1::WatchResponse { ts, changes } = response;
        let bytes =
            |it: &v1::Write| it.key.len() + it.value.as_ref().map_or(0, |value| value.len());
        self.flow.bytes = changes.iter().map(bytes).fold(self.flow.bytes, usize::saturating_add);
        let ts = Timestamp::from_raw(ts);
        // Each new stream repeats the position. A watch that fails again and again keeps nothing.
        if ts > self.position {
            self.position = ts;
            self.place.move_to(ts);
        }
        let changes = changes.into_iter().map(|v1::Write { key, value }| Change { key, value });
        let changes: Vec<Change> = changes.collect();
        Ok((!changes.is_empty()).then_some(ChangeSet { ts, changes }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remote::tests::{serve, stop_clock};

    /// Its time to reach a server had run out while the program did something else.
    #[tokio::test]
    async fn a_failure_from_a_time_in_which_nobody_waited_is_not_told() {
        let (server, remote) = serve(Options::new()).await;
        let db = Options::new().open(&format!("holm://{}", server.address())).await.unwrap();
        let (rows, keys) = (db.keyspace("k").await.unwrap(), remote.keyspace("k", None).await);
        let watch = Watch::begin(remote.clone(), keys.unwrap(), KeyRange::all(), WatchFrom::Now);
        let mut watch = watch.await.unwrap();
        let ts = db.put(&rows, "a", "1").await.unwrap();
        for (away, expected) in [(0, None), (60, Some(ts))] {
            let failed = std::future::ready((None, Err(types::Error::Finished)));
            watch.coming = Some(Mutex::new(Box::pin(failed)));
            tokio::time::pause();
            tokio::time::advance(Duration::from_secs(away)).await;
            tokio::time::resume();
            assert_eq!(watch.next_change().await.ok().map(|set| set.ts), expected);
        }
    }

    /// While a watch caught up, new names were as old as its changes.
    #[tokio::test]
    async fn a_change_says_nothing_of_the_present() {
        let (server, remote) = serve(Options::new()).await;
        let db = Options::new().open(&format!("holm://{}", server.address())).await.unwrap();
        let (rows, keys) = (db.keyspace("k").await.unwrap(), remote.keyspace("k", None).await);
        let old = db.put(&rows, "a", "1").await.unwrap();
        let last = db.put(&rows, "a", "2").await.unwrap();
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(3600)).await;
        tokio::time::resume();
        let from = WatchFrom::After(old);
        Watch::begin(remote.clone(), keys.unwrap(), KeyRange::all(), from).await.unwrap();
        assert!(remote.new_name().await.unwrap().start >= last);
    }

    #[tokio::test]
    async fn some_watches_that_wait_for_much_data_get_a_wide_window_and_each_change_once() {
        let (server, remote) = serve(Options::new()).await;
        let db = Options::new().open(&format!("holm://{}", server.address())).await.unwrap();
        let (rows, mut commits) = (db.keyspace("k").await.unwrap(), Vec::new());
        for _ in 0..4 {
            commits.push(db.put(&rows, "a", "1").await.unwrap());
        }
        let (keys, mut watches) = (remote.keyspace("k", None).await.unwrap(), Vec::new());
        // A window stays narrow if widening takes long.
        let _still = stop_clock();
        for waited_ms in [0, 60_000].into_iter().chain([500; WIDE_MAX + 1]) {
            let from = WatchFrom::After(commits[0]);
            let watch = Watch::begin(remote.clone(), keys.clone(), KeyRange::all(), from).await;
            let mut watch = watch.unwrap();
            for commit in &commits[1..] {
                assert_eq!(watch.next_change().await.unwrap().ts, *commit);
                assert_eq!(watch.flow.bytes, 2);
                watch.flow.bytes = JUDGED_BYTES;
                watch.flow.waited = Duration::from_millis(waited_ms);
            }
            watches.push(watch);
        }
        let is_wide = |at: &usize| watches[*at].open.as_ref().unwrap().window == Window::Wide;
        assert!((0..watches.len()).filter(is_wide).eq(2..2 + WIDE_MAX));
        watches[2].flow.waited = NARROWED_AFTER;
        let last = db.put(&rows, "a", "2").await.unwrap();
        assert_eq!(watches[2].next_change().await.unwrap().ts, last);
        assert_eq!(remote.wide_watches.available_permits(), 1);
    }
}
