//! Reads of the past, and of whole ranges, at nodes that do not lead the shard but have a copy.
//!
//! ```text
//!   get of a minute ago ──► the copy here has everything up to then ──────────► read here
//!   scan of now ──────────► the leader: everything up to then is in entry 12
//!                           applied here ─────────────────────────────────────► read here
//!                           not yet, or a transaction is undecided ───────────► read at the leader
//! ```
//!
//! So the leader is not the only one that reads for all, and rows need not travel twice. Without a
//! leader, the past can still be read. Other reads of single keys go to the leader at once, if
//! there is one: the question would take as long as the answer.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use base::{KeyRange, KeyspaceId, Timestamp};
use node::RowCopy;
use protocol::v1::{CloseRequest, CloseResponse};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tonic::Response;
use transaction::Shard as Rows;

use super::asked::Asked;
use super::{At, Gateway, Head, Led, Shard};
use crate::route::no_leader;
use crate::service::{Answered, Place, Service, moved};

/// How long a copy may take to apply what the leader has: then the leader reads.
const BEHIND: Duration = Duration::from_millis(2);

/// Time limit for finding out whether a copy can answer.
const PATIENCE: Duration = Duration::from_millis(100);

/// Time without questions to a copy that could not answer: it is behind, or being moved.
const REST: Duration = Duration::from_millis(200);

/// What reads this node's copy of a shard.
pub(crate) struct OpenCopy {
    service: Arc<Service>,
    rows: Arc<Rows>,
}

impl OpenCopy {
    pub(crate) fn new(service: Arc<Service>, rows: Arc<Rows>) -> OpenCopy {
        OpenCopy { service, rows }
    }
}

impl Gateway {
    /// Answers a read at a timestamp from this node's copy of a shard; `None` if the leader has to.
    pub(super) async fn read_here<M: Asked>(
        &self,
        shard: &Shard,
        head: &Head,
        message: &M,
        ts: Timestamp,
    ) -> Option<Response<M::Answer>> {
        let is_wanted = |copy: &&Arc<OwnCopy>| {
            matches!(shard.at, At::Nowhere)
                || (message.is_large() || self.node.is_past(ts)) && !copy.is_resting()
        };
        let own = shard.copy.as_ref().filter(is_wanted)?;
        let mut known = HashMap::new();
        for name in message.keyspaces() {
            known.insert(name, self.keyspace(name).await.ok()?);
        }
        let id_of = |name: &str| known.get(name).copied();
        let ranges = message.reads(&id_of as &dyn Fn(&str) -> Option<KeyspaceId>);
        if ranges.iter().all(KeyRange::is_empty) {
            return None;
        }
        let found = tokio::time::timeout(PATIENCE, self.copy_at(shard, ranges, ts)).await;
        let Some(rows) = found.ok().flatten() else {
            own.rest();
            return None;
        };
        // The leader refuses it.
        if message.since().is_some_and(|since| rows.gap().contains(Timestamp::from_raw(since))) {
            return None;
        }
        let copied = own.get();
        known.iter().for_each(|(name, id)| copied.service.db.learn_keyspace(name, id.0));
        copied.rows.pass(ts);
        let answered = M::here(&copied.service, head.with(message.clone())).await;
        let reading = Reading { rows, copy: own.clone() };
        let answer = reading.check(answered).ok()?;
        Some(answer.map(|answer| M::while_whole(answer, reading)))
    }

    /// Returns the copy once it has what some keys were at a timestamp.
    async fn copy_at(
        &self,
        shard: &Shard,
        ranges: Vec<KeyRange>,
        ts: Timestamp,
    ) -> Option<RowCopy> {
        let place = shard.place;
        if let Some(rows) = self.ask_copy(place, ranges.clone(), ts, None).await {
            return Some(rows);
        }
        let At::There(leader) = &shard.at else { return None };
        self.map.check_way(shard).ok()?;
        let asked = CloseRequest { shard: place.shard, epoch: place.epoch, ts: ts.raw() };
        let CloseResponse { entry, ts: closed } =
            self.await_leader(leader, leader.close(asked)).await.ok()?;
        let closed = Some((entry, Timestamp::from_raw(closed)));
        if let Some(rows) = self.ask_copy(place, ranges.clone(), ts, closed).await {
            return Some(rows);
        }
        tokio::time::sleep(BEHIND).await;
        self.ask_copy(place, ranges, ts, None).await
    }

    async fn ask_copy(
        &self,
        place: Place,
        ranges: Vec<KeyRange>,
        ts: Timestamp,
        closed: Option<(u64, Timestamp)>,
    ) -> Option<RowCopy> {
        let (tell, told) = oneshot::channel();
        let place = (place.shard, place.epoch);
        self.node.copy_at(place, ranges, ts, closed, move |rows| _ = tell.send(rows));
        told.await.ok().flatten()
    }

    /// Tells another node with which entry the rows of a shard at a timestamp are complete.
    pub(crate) async fn close(&self, asked: CloseRequest) -> Answered<CloseResponse> {
        let CloseRequest { shard, epoch, ts } = asked;
        let place = Place { shard, epoch };
        let found = self.numbered(shard).filter(|shard| shard.place == place);
        let Some(At::Here(led)) = found.map(|shard| &shard.at) else {
            return Err(no_leader("this node does not lead the shard now".into()));
        };
        let closed = self.close_at(led, Timestamp::from_raw(ts)).await?;
        let (tell, told) = oneshot::channel();
        self.node.closed_at((shard, epoch), closed, move |entry| _ = tell.send(entry));
        match told.await.ok().flatten() {
            Some(entry) => Ok(CloseResponse { entry, ts: closed.raw() }),
            None => Err(no_leader("this node does not lead the shard any more".into())),
        }
    }

    async fn close_at(&self, led: &Led, ts: Timestamp) -> Answered<Timestamp> {
        led.reach(ts, &self.node).await?;
        Ok(led.sure())
    }
}

/// A read of a copy.
#[derive(Clone)]
pub(super) struct Reading {
    rows: RowCopy,
    copy: Arc<OwnCopy>,
}

impl Reading {
    /// Returns what was read, if the rows were there all the time. Whatever the error is, the
    /// leader knows better: the client goes on there.
    pub(super) fn check<T>(&self, read: Answered<T>) -> Answered<T> {
        if read.is_ok() && self.rows.is_whole() {
            return read;
        }
        self.copy.rest();
        Err(moved())
    }
}

/// This node's copy of a shard that it does not lead, opened when it is first read.
pub(crate) struct OwnCopy {
    made: OnceLock<OpenCopy>,
    /// When a read has failed last.
    failed_at: Mutex<Option<Instant>>,
    make: Box<dyn Fn() -> OpenCopy + Send + Sync>,
}

impl OwnCopy {
    pub(crate) fn new(make: impl Fn() -> OpenCopy + Send + Sync + 'static) -> OwnCopy {
        OwnCopy { made: OnceLock::new(), failed_at: Mutex::default(), make: Box::new(make) }
    }

    fn get(&self) -> &OpenCopy {
        self.made.get_or_init(&self.make)
    }

    /// Has the leader answer for a while.
    fn rest(&self) {
        *self.failed_at.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    fn is_resting(&self) -> bool {
        let failed_at = *self.failed_at.lock().unwrap_or_else(PoisonError::into_inner);
        failed_at.is_some_and(|at| at.elapsed() < REST)
    }
}
