//! A watch of a range that lies in several shards: their feeds, merged in the order of commits.
//!
//! ```text
//!   shard 2   ── 5 ─────── 8 ──►    a change is passed on once every shard has told everything up
//!   shard 3   ──────── 7 ── (9) ►   to its timestamp: 5, 7, 8
//!   shard 4   ── (6) ── ? ──────►   one that says nothing is asked to read at that timestamp,
//!                                   which moves its feed on
//! ```
//!
//! Transactions that write in several shards have one timestamp there, and come as one.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::Poll;

use base::{KeyRange, key};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use protocol::error::to_status;
use protocol::v1;
use tokio::time::{Duration, Instant, Interval, MissedTickBehavior, interval};
use tonic::Response;
use tonic::metadata::MetadataValue;
use transaction::WAITING_BYTES_MAX;

use super::asked::{Asked, Messages};
use super::rows::part;
use super::{At, Gateway, Head, in_turns};
use crate::admission::Permit;
use crate::service::{Answered, EAGER, enter_watch};

/// How long a change waits for a quiet shard before that is asked.
const PATIENCE: Duration = Duration::from_millis(10);

/// Number of changes of a shard that wait for other shards before its feed is read on.
const WAITING_MAX: usize = 64;

/// Number of shards that a watch asks at once. Each call counts against the limits of a node.
const ASKED_AT_ONCE: usize = 16;

struct Feed {
    /// The position of the shard.
    shard: usize,
    changes: Messages<v1::WatchResponse>,
    /// Everything up to here has arrived.
    told: u64,
    waiting: VecDeque<v1::WatchResponse>,
    /// The timestamp up to which the shard was asked.
    asked: u64,
}

struct Feeds {
    gateway: Gateway,
    keyspace: String,
    is_hashed: bool,
    feeds: Vec<Feed>,
    /// Bytes of the changes that wait in all feeds.
    waiting_bytes: usize,
    told: u64,
    /// The position that is told even if nothing has changed.
    owed: u64,
    /// When a position was told last. Timestamps stand still after a clock was ahead.
    told_at: Instant,
    has_begun: bool,
    ticks: Interval,
    /// When the client wants to know how far all shards are.
    progress: Option<Interval>,
    /// Those of one watch and of one call, however many shards there are.
    _places: (Permit, Permit),
}

/// What a merged feed has waited for.
enum Heard {
    Changes,
    /// The client wants to know the position.
    Due,
    /// A feed has ended.
    End,
}

/// How far positions without changes are apart, if the client does not say.
const PROGRESS_MS: u64 = 5000;

/// The least interval at which a client is told the position.
const PROGRESS_EVERY_MIN: Duration = Duration::from_millis(10);

/// That interval for each shard of the watch, because each position takes a call to all of them.
/// Asking a thousand idle shards five times a second takes half a processor of each of three nodes.
const PROGRESS_PER_SHARD: Duration = Duration::from_millis(2);

impl Gateway {
    /// Has the watches of the shards that this node leads follow the time of the cluster. Otherwise
    /// they would keep the old versions of the whole node, and the position in an idle shard would
    /// fall behind the watermark, where no client can resume.
    pub(crate) async fn move_watches(&self) {
        // The first shard has the time, and moves its watches itself.
        let watched = self.shards().iter().skip(1).filter_map(|shard| match &shard.at {
            At::Here(led) if led.shard.move_watches() => Some(led.reach_newest(&self.node)),
            _ => None,
        });
        // A shard that fails has another leader, and its watches end.
        in_turns(watched).count().await;
    }

    /// Watches a range of engine keys in some shards.
    pub(super) async fn feeds(
        &self,
        head: &Head,
        asked: v1::WatchRequest,
        shards: std::ops::Range<usize>,
        keys: &KeyRange,
    ) -> Answered<Messages<v1::WatchResponse>> {
        let semaphores = &self.host.semaphores;
        let places = (
            enter_watch(&self.host)?,
            semaphores.requests.enter(1).map_err(|error| to_status(&error))?,
        );
        let told = if asked.after == 0 { self.now(head).await?.raw() } else { asked.after };
        let mut eager = head.clone();
        eager.metadata.insert(EAGER, MetadataValue::from(shards.len()));
        let is_hashed = key::decode(&keys.start).is_some_and(|(id, _)| id.buckets().is_some());
        let progress_ms = u64::from(asked.progress_ms);
        let of_shard = |shard: usize| {
            // In a hashed keyspace each shard may have any key, and an empty range lies in none.
            let range = match is_hashed || keys.is_empty() {
                true => asked.range.clone(),
                false => Some(part(keys, &self.shards()[shard].keys)),
            };
            (shard, v1::WatchRequest { after: told, range, progress_ms: 0, ..asked.clone() })
        };
        let opened = self.ask_each(&eager, shards.clone().map(of_shard).collect()).await?;
        let feed =
            |(shard, changes)| Feed { shard, changes, told: 0, waiting: VecDeque::new(), asked: 0 };
        let feeds: Vec<_> = shards.zip(opened).map(feed).collect();
        let mut ticks = interval(PATIENCE);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let progress = (progress_ms > 0).then(|| {
            let least = (PROGRESS_PER_SHARD * feeds.len() as u32).max(PROGRESS_EVERY_MIN);
            let every = Duration::from_millis(progress_ms).max(least);
            let mut progress = interval(every);
            progress.set_missed_tick_behavior(MissedTickBehavior::Delay);
            progress
        });
        let feeds = Feeds {
            gateway: self.clone(),
            keyspace: asked.keyspace,
            is_hashed,
            feeds,
            waiting_bytes: 0,
            told,
            owed: later(told),
            told_at: Instant::now(),
            has_begun: false,
            ticks,
            progress,
            _places: places,
        };
        Ok(stream::try_unfold(feeds, |mut feeds| async move {
            Ok(feeds.next().await?.map(|next| (next, feeds)))
        })
        .boxed())
    }

    /// Gives requests to the shards at their positions, and returns the answers in order.
    async fn ask_each<M: Asked>(
        &self,
        head: &Head,
        requests: Vec<(usize, M)>,
    ) -> Answered<Vec<M::Answer>> {
        let ask = |(shard, request): (usize, M)| self.ask(&self.shards()[shard], head, request);
        let asked: Vec<_> = requests.into_iter().map(ask).collect();
        stream::iter(asked).buffered(ASKED_AT_ONCE).map_ok(Response::into_inner).try_collect().await
    }
}

/// Returns the size of the keys and values of changes.
fn bytes_of(changes: &v1::WatchResponse) -> usize {
    let size = |it: &v1::Write| it.key.len() + it.value.as_ref().map_or(0, Bytes::len);
    changes.changes.iter().map(size).sum()
}

/// Returns the next position to tell if nothing changes.
fn later(told: u64) -> u64 {
    told + base::Timestamp::from_parts(PROGRESS_MS, 0).raw()
}

impl Feeds {
    /// Returns the next changes, or a later position; `None` once a shard has another leader. Then
    /// the client begins again at its position.
    async fn next(&mut self) -> Answered<Option<v1::WatchResponse>> {
        if !std::mem::replace(&mut self.has_begun, true) {
            return Ok(Some(v1::WatchResponse { ts: self.told, changes: Vec::new() }));
        }
        loop {
            let through = self.feeds.iter().map(|feed| feed.told).min().unwrap_or_default();
            let waiting = self.feeds.iter().filter_map(|feed| feed.waiting.front());
            let first = waiting.map(|changes| changes.ts).min();
            match first {
                Some(ts) if ts <= through => return Ok(Some(self.take(ts))),
                // Positions without changes are only passed on now and then.
                None if through >= self.owed || through > self.told && self.is_overdue() => {
                    (self.told, self.told_at) = (through, Instant::now());
                    self.owed = later(through);
                    return Ok(Some(v1::WatchResponse { ts: through, changes: Vec::new() }));
                }
                _ => {}
            }
            match self.hear(first.is_some()).await? {
                Heard::Changes => {}
                Heard::Due => {
                    let now = self.gateway.now(&Head::default()).await?.raw();
                    self.owed = self.owed.min(now);
                    self.ask_quiet(now).await?;
                }
                Heard::End => return Ok(None),
            }
            if let Some(ts) = first {
                self.ask_quiet(ts).await?;
            }
        }
    }

    fn is_overdue(&self) -> bool {
        self.told_at.elapsed() >= Duration::from_millis(PROGRESS_MS)
    }

    /// Returns the changes of a timestamp in all shards.
    fn take(&mut self, ts: u64) -> v1::WatchResponse {
        let mut all = v1::WatchResponse { ts, changes: Vec::new() };
        for feed in &mut self.feeds {
            while let Some(changes) = feed.waiting.pop_front_if(|changes| changes.ts == ts) {
                self.waiting_bytes -= bytes_of(&changes);
                all.changes.extend(changes.changes);
            }
        }
        if self.is_hashed {
            all.changes.sort_by(|one, next| one.key.cmp(&next.key));
        }
        self.told = ts;
        self.owed = self.owed.max(ts + 1);
        all
    }

    /// Waits until a shard says something, or for a moment if a change waits.
    async fn hear(&mut self, is_waiting: bool) -> Answered<Heard> {
        let Feeds { feeds, waiting_bytes, ticks, progress, .. } = self;
        poll_fn(|cx| {
            let mut has_heard = false;
            for feed in feeds.iter_mut() {
                // The order is only known once each shard has told something.
                while (feed.waiting.is_empty()
                    || feed.waiting.len() < WAITING_MAX && *waiting_bytes < WAITING_BYTES_MAX)
                    && let Poll::Ready(next) = feed.changes.poll_next_unpin(cx)
                {
                    let Some(next) = next else { return Poll::Ready(Ok(Heard::End)) };
                    let next = next?;
                    has_heard = true;
                    feed.told = next.ts;
                    if !next.changes.is_empty() {
                        *waiting_bytes += bytes_of(&next);
                        feed.waiting.push_back(next);
                    }
                }
            }
            if progress.as_mut().is_some_and(|progress| progress.poll_tick(cx).is_ready()) {
                return Poll::Ready(Ok(Heard::Due));
            }
            if has_heard || is_waiting && ticks.poll_tick(cx).is_ready() {
                return Poll::Ready(Ok(Heard::Changes));
            }
            Poll::Pending
        })
        .await
    }

    /// Moves the feeds on that have said nothing up to a timestamp.
    async fn ask_quiet(&mut self, ts: u64) -> Answered<()> {
        // One round is enough for all changes that wait.
        let last = self.feeds.iter().filter_map(|feed| feed.waiting.back());
        let read_ts = last.map(|changes| changes.ts).fold(ts, u64::max);
        let mut reads = Vec::new();
        for feed in self.feeds.iter_mut().filter(|feed| feed.told < ts && feed.asked < ts) {
            feed.asked = read_ts;
            // The shard may have none of the keyspace's lower keys, so no key is read.
            let none = v1::KeyRange { start: Bytes::new(), end: Some(Bytes::new()) };
            let read = v1::ScanRequest {
                keyspace: self.keyspace.clone(),
                range: Some(none),
                read_ts,
                ..Default::default()
            };
            reads.push((feed.shard, read));
        }
        self.gateway.ask_each(&Head::default(), reads).await.map(drop)
    }
}
