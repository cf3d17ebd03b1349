//! Following the changes of a remote database.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use base::{KeyRange, Timestamp};
use protocol::v1;
use types::{Change, ChangeSet, Result, WatchFrom};

use super::behind::Place;
use super::stream::Open;
use super::{Boxed, Remote, as_asked};
use crate::keyspace::Keyspace;

type Coming = Boxed<'static, (Option<Open<v1::WatchResponse>>, Result<v1::WatchResponse>)>;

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
    /// True once the server has sent the start of the feed.
    has_begun: bool,
    /// How often the server tells the position; 0 if it chooses.
    progress_ms: u32,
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
            has_begun: false,
            progress_ms: 0,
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
        let KeyRange { start, end } = self.range.clone();
        let request = v1::WatchRequest {
            route: None,
            keyspace: self.keyspace.name().to_string(),
            range: Some(v1::KeyRange { start, end }),
            after: self.position.raw(),
            progress_ms: self.progress_ms,
        };
        let (remote, mut open, is_new) = (self.remote.clone(), self.open.take(), !self.has_begun);
        Box::pin(async move {
            let response = remote.next_change(&mut open, &request, is_new).await;
            (open, response)
        })
    }

    /// Receives the next response; `None` if it only advances the position.
    async fn next_response(&mut self) -> Result<Option<ChangeSet>> {
        let coming = self.coming.take().unwrap_or_else(|| Mutex::new(self.ask()));
        let coming = self.coming.insert(coming).get_mut().unwrap_or_else(PoisonError::into_inner);
        let (open, response) = coming.await;
        (self.open, self.coming) = (open, None);
        let response = response?;
        self.has_begun = true;
        let v1::WatchResponse { ts, changes } = response;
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
