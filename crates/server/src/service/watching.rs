//! Watches: streams of changes.
//!
//! A watch is a future on the task of its connection: it has no thread, and a commit to its range
//! wakes it. If the client does not take the changes, a bounded queue fills. Beyond that, the watch
//! reads them from the history ([`holm::Watch`]), and after a while the server only keeps its
//! position. The history is read on other threads ([`crate::walks`]).

use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use base::{KeyRange, Timestamp};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt};
use holm::{Change, ChangeSet, Db, Error, Keyspace, Result, Watch, WatchFrom};
use prost::encoding::encoded_len_varint;
use protocol::error::status;
use protocol::v1::error::Kind;
use protocol::{MESSAGE_BYTES_MAX, v1};
use tokio::sync::watch;
use tokio::time::{Interval, MissedTickBehavior};
use tokio_stream::Stream;
use tokio_stream::wrappers::WatchStream;
use tonic::{Code, Status};
use transaction::{Room, SpareRoom, WAITING_BYTES_MAX, too_large_to_watch};

use super::reading::key_range;
use super::{Answered, Call, Service, status_in_stream};
use crate::admission::Permit;
use crate::host::Host;
use crate::identity::Guard;
use crate::idle::{IdleTimeouts, Lent};
use crate::options::FOR_EVER;
use crate::walks::walk;

/// Interval at which the client of a quiet watch gets its position, so that it can resume from
/// there.
const PROGRESS_EVERY: Duration = Duration::from_secs(5);

/// Marks a watch of a node that merges the feeds of several shards, with their number: others wait
/// for its positions. Earlier programs say 1. Also marks the parts of a scan that is merged.
pub(crate) const EAGER: &str = "holm-eager";

/// Number of feeds for merged watches that take as much memory as one watch, at most.
const FEEDS_PER_WATCH: usize = 16;

/// The least interval of its positions.
const EAGER_PROGRESS_EVERY: Duration = Duration::from_millis(10);

/// The interval for each shard of a watch that an earlier program merges, so that an idle one costs
/// no more with a thousand shards than with a hundred.
const EAGER_PROGRESS_PER_SHARD: Duration = Duration::from_micros(100);

/// Comes with the request of a feed that this node merges with others: the timestamp up to which
/// the node is known to have led the shard. Such a feed has no timer while it is idle.
#[derive(Clone)]
pub(crate) struct Reached(pub(crate) watch::Receiver<Timestamp>, pub(crate) Announced);

/// The timestamp of a change in the history whose values such a feed has not read yet. It sends the
/// position just before, so that the merge can ask for the change once that is due.
#[derive(Clone, Default)]
pub(crate) struct Announced(Arc<AtomicU64>);

impl Announced {
    pub(crate) fn set(&self, ts: u64) {
        self.0.store(ts, Ordering::Relaxed);
    }

    /// Returns true if the change comes right after a position.
    pub(crate) fn follows(&self, position: u64) -> bool {
        self.0.load(Ordering::Relaxed).checked_sub(1) == Some(position)
    }
}

/// Counts a client's watch.
///
/// # Errors
/// If there are too many. That is not `Busy`, because clients retry soon after `Busy`, and watches
/// last long.
pub(crate) fn enter_watch(host: &Host) -> Answered<Permit> {
    host.semaphores.watches.enter(1).map_err(|_| {
        let watches = host.limits.watches;
        too_many(format!("{watches} watches are open, which is all that the server allows"))
    })
}

fn too_many(what: String) -> Status {
    let what = format!("{what}: end some, or follow several ranges with one");
    status(Code::ResourceExhausted, what.clone(), Kind::Invalid(what))
}

impl Service {
    /// Starts a watch, or a feed for one that a node merges from so many shards.
    ///
    /// # Errors
    /// Also if there are too many.
    pub(super) fn follow(
        &self,
        request: &v1::WatchRequest,
        merged: Option<usize>,
        reached: Option<Reached>,
    ) -> Answered<Changes> {
        let place = match merged {
            None => enter_watch(&self.host)?,
            Some(shards) => {
                let bytes = WAITING_BYTES_MAX / shards.clamp(1, FEEDS_PER_WATCH);
                self.host.semaphores.feed_bytes.enter(bytes).map_err(|_| {
                    too_many("the watches of several shards have all feeds of a node".into())
                })?
            }
        };
        let progress_every = match (merged, request.progress_ms) {
            _ if reached.is_some() => EAGER_PROGRESS_EVERY,
            (Some(shards), _) => {
                let shards = u32::try_from(shards).unwrap_or(u32::MAX);
                (EAGER_PROGRESS_PER_SHARD * shards).min(PROGRESS_EVERY)
            }
            (None, 0) => PROGRESS_EVERY,
            (None, ms) => Duration::from_millis(ms.into()),
        };
        let progress_every = progress_every.max(EAGER_PROGRESS_EVERY);
        let mut feed = self.open_feed(request, merged.unwrap_or(1), progress_every, reached, place);
        self.host.look_for_damage(&mut feed);
        feed.map_err(|error| status_in_stream(&self.db, &error))
    }

    fn open_feed(
        &self,
        request: &v1::WatchRequest,
        shards: usize,
        progress_every: Duration,
        reached: Option<Reached>,
        place: Permit,
    ) -> Result<Changes> {
        let range = key_range(request.range.as_ref())?;
        let keyspace = self.followed(&request.keyspace)?;
        let after = match request.after {
            0 => None,
            ts => Some(Timestamp::from_raw(ts)),
        };
        let spare = self.host.semaphores.spare_room.clone();
        let source = Source { db: self.db.clone(), keyspace, range, shards, spare };
        let watch = source.open(after)?;
        // The watch may be further, but that has to be confirmed like any position without changes.
        let begin = after.unwrap_or_else(|| watch.position());
        let mut progress = tokio::time::interval(progress_every);
        progress.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Ok(Changes {
            watch: self.host.idle.lend(watch),
            source,
            walking: None,
            has_just_walked: false,
            host: Arc::downgrade(&self.host),
            told: begin,
            has_begun: false,
            progress,
            confirming: None,
            announced: reached.as_ref().map(|reached| reached.1.clone()),
            reached: reached.map(|reached| (begin, WatchStream::new(reached.0))),
            idle: self.host.idle.clone(),
            call: None,
            guard: None,
            _place: place,
        })
    }
}

/// Refuses changes that no client takes in one message.
fn within_a_message(set: ChangeSet) -> Result<ChangeSet> {
    let field = |len: usize| 1 + encoded_len_varint(len as u64) + len;
    let encoded = |Change { key, value }: &Change| {
        field(field(key.len()) + value.as_ref().map_or(0, |value| field(value.len())))
    };
    let timestamp = 1 + size_of::<u64>();
    let bytes = timestamp + set.changes.iter().map(encoded).sum::<usize>();
    if bytes <= MESSAGE_BYTES_MAX {
        return Ok(set);
    }
    Err(too_large_to_watch(bytes, MESSAGE_BYTES_MAX))
}

/// The watched range.
struct Source {
    db: Db,
    keyspace: Keyspace,
    range: KeyRange,
    /// Number of shards with a part of what the client watches.
    shards: usize,
    spare: Arc<SpareRoom>,
}

impl Source {
    fn open(&self, after: Option<Timestamp>) -> Result<Watch> {
        let from = after.map_or(WatchFrom::Now, WatchFrom::After);
        let room = Room::share(self.shards, Some(self.spare.clone()));
        let mut watch = self.db.watch_part(&self.keyspace, self.range.clone(), from, room)?;
        watch.limit_loads(MESSAGE_BYTES_MAX);
        Ok(watch)
    }
}

/// The changes to a range, as a stream to the client.
pub(crate) struct Changes {
    source: Source,
    watch: Lent<Watch>,
    /// The next change, while another thread has the watch and reads the history.
    walking: Option<BoxFuture<'static, Result<Option<ChangeSet>>>>,
    /// True from a walk until its first commit is taken. That commit may be of any size, so its
    /// values are read on another thread, too.
    has_just_walked: bool,
    host: Weak<Host>,
    /// The position up to which the client has all changes.
    told: Timestamp,
    has_begun: bool,
    progress: Interval,
    /// A position without changes, once this node is known to have led the shard up to there. A
    /// deposed leader lets time pass, too, and lacks the commits of the next one.
    confirming: Option<BoxFuture<'static, Option<Timestamp>>>,
    /// Takes the place of those confirmations: the last value of [`Reached`], and the next ones.
    reached: Option<(Timestamp, WatchStream<Timestamp>)>,
    announced: Option<Announced>,
    idle: Arc<IdleTimeouts>,
    call: Option<Call>,
    guard: Option<Guard<v1::WatchRequest>>,
    _place: Permit,
}

impl Changes {
    pub(super) fn for_call(mut self, call: Call, guard: Guard<v1::WatchRequest>) -> Changes {
        (self.call, self.guard) = (Some(call), Some(guard));
        self
    }

    /// Returns how often it is polled at least, unless the client has stopped reading.
    fn polled_every(&self) -> Duration {
        if self.reached.is_some() { PROGRESS_EVERY } else { self.progress.period() }
    }

    /// Returns the next changes, or the position just before an announced change.
    fn poll_change(&mut self, cx: &mut Context<'_>) -> Poll<Result<ChangeSet>> {
        loop {
            if let Some(walking) = &mut self.walking {
                let found = ready!(walking.poll_unpin(cx));
                (self.walking, self.has_just_walked) = (None, matches!(found, Ok(None)));
                if let Some(found) = found.transpose() {
                    return Poll::Ready(found);
                }
            }
            // After a long pause of the client, the watch is opened again at its position.
            let (open, every) = (|| self.source.open(Some(self.told)), self.polled_every());
            let at_hand = |it: &mut Watch| match (&self.announced, it.found_in_history()) {
                (Some(announced), Some(ts)) if self.told < ts.prev() => {
                    announced.set(ts.raw());
                    Some(Poll::Ready(Ok(ChangeSet { ts: ts.prev(), changes: Vec::new() })))
                }
                (_, Some(_)) if self.has_just_walked => None,
                _ => (!it.needs_history()).then(|| it.poll_change(cx)),
            };
            if let Some(next) = self.idle.with(&self.watch, every, open, at_hand)? {
                return next;
            }
            // It is not idle while it waits for its turn.
            self.idle.with(&self.watch, FOR_EVER, open, |_| ())?;
            let (idle, watch) = (self.idle.clone(), self.watch.clone());
            let announces = self.announced.is_some();
            let read = move |it: &mut Watch| match announces && it.found_in_history().is_none() {
                true => it.read_history().map(|()| None),
                false => it.try_next(),
            };
            let next = move || idle.with(&watch, every, || Err(Error::Finished), read)?;
            self.walking = Some(walk(&self.host, next));
        }
    }

    /// Returns the timestamp up to which there are no more changes, if this node still leads.
    fn skip_quiet(&self) -> Timestamp {
        let ts = self.idle.with(&self.watch, self.polled_every(), || Err(()), Watch::skip_quiet);
        ts.unwrap_or(self.told)
    }

    /// Returns a later position at the next tick that has one.
    fn poll_confirmed(&mut self, cx: &mut Context<'_>) -> Poll<Timestamp> {
        loop {
            if let Some(confirming) = &mut self.confirming {
                let confirmed = ready!(confirming.poll_unpin(cx));
                self.confirming = None;
                if let Some(ts) = confirmed.filter(|ts| *ts > self.told) {
                    return Poll::Ready(ts);
                }
            }
            ready!(self.progress.poll_tick(cx));
            let ts = self.skip_quiet();
            if ts > self.told {
                let db = self.source.db.clone();
                let confirm = async move { db.confirm_newest().await.ok().map(|()| ts) };
                self.confirming = Some(confirm.boxed());
            }
        }
    }

    /// Returns a later position, up to [`Reached`].
    fn poll_reached(&mut self, cx: &mut Context<'_>) -> Poll<Timestamp> {
        let Some((reached, later)) = &mut self.reached else { return Poll::Pending };
        while let Poll::Ready(Some(ts)) = later.poll_next_unpin(cx) {
            *reached = ts;
        }
        let reached = *reached;
        if reached <= self.told {
            return Poll::Pending;
        }
        loop {
            let ts = self.skip_quiet().min(reached);
            if ts > self.told && !self.source.db.has_moved() {
                return Poll::Ready(ts);
            }
            // A transaction of several shards is undecided, and its end may wake no watch.
            ready!(self.progress.poll_tick(cx));
        }
    }

    fn tell(&mut self, ts: Timestamp, changes: Vec<Change>) -> v1::WatchResponse {
        self.told = ts;
        if let Some(call) = &mut self.call {
            call.items += changes.len() as u64;
        }
        let changes = changes.into_iter().map(|Change { key, value }| v1::Write { key, value });
        v1::WatchResponse { ts: ts.raw(), changes: changes.collect() }
    }
}

impl Stream for Changes {
    type Item = Answered<v1::WatchResponse>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let feed = self.get_mut();
        if let Some(Err(refusal)) = feed.guard.as_ref().map(Guard::check) {
            if let Some(call) = &mut feed.call {
                call.code = Some(refusal.code());
            }
            return Poll::Ready(Some(Err(refusal)));
        }
        if !feed.has_begun {
            feed.has_begun = true;
            return Poll::Ready(Some(Ok(feed.tell(feed.told, Vec::new()))));
        }
        let mut next = feed.poll_change(cx);
        if let Poll::Ready(failed @ Err(_)) = &mut next {
            feed.host.upgrade().inspect(|host| host.look_for_damage(failed));
        }
        // What was read from the history may be of the next leader, without its promises.
        let has_moved = || feed.source.db.has_moved();
        let next = next.map(|next| if has_moved() { Err(Error::Finished) } else { next });
        match next.map(|next| next.and_then(within_a_message)) {
            Poll::Ready(Ok(ChangeSet { ts, changes })) => {
                return Poll::Ready(Some(Ok(feed.tell(ts, changes))));
            }
            Poll::Ready(Err(error)) => {
                let status = status_in_stream(&feed.source.db, &error);
                if let Some(call) = &mut feed.call {
                    call.code = Some(status.code());
                }
                return Poll::Ready(Some(Err(status)));
            }
            Poll::Pending if feed.walking.is_some() => return Poll::Pending,
            Poll::Pending => {}
        }
        let ts = match feed.reached {
            Some(_) => ready!(feed.poll_reached(cx)),
            None => ready!(feed.poll_confirmed(cx)),
        };
        Poll::Ready(Some(Ok(feed.tell(ts, Vec::new()))))
    }
}

impl Drop for Changes {
    fn drop(&mut self) {
        // A watch has no end of its own, so when the client ends it, that is a success.
        if let Some(call) = &mut self.call {
            call.code.get_or_insert(Code::Ok);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use prost::Message;

    use super::*;

    /// The client's library refused it in its own words, or the server was busy for ever.
    #[test]
    fn a_load_that_fits_no_message_is_too_large() {
        let change = Change { key: "key".into(), value: Some(Bytes::from(vec![7; 1 << 20])) };
        let load = |rows| ChangeSet { ts: Timestamp::MAX, changes: vec![change.clone(); rows] };
        assert!(within_a_message(load(79)).is_ok());
        let Err(Error::TooLarge { bytes, .. }) = within_a_message(load(80)) else { panic!() };
        let changes = vec![v1::Write { key: change.key, value: change.value }; 80];
        assert_eq!(bytes, v1::WatchResponse { ts: Timestamp::MAX.raw(), changes }.encoded_len());
    }
}
