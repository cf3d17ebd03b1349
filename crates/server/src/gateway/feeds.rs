//! A watch of a range that lies in several shards: their feeds, merged in the order of commits.
//!
//! ```text
//!   shards ─► node 1   ── 5 ─────── 8 ──►    a change is passed on once every node has told
//!   shards ─► node 2   ──────── 7 ── (9) ►   everything up to its timestamp: 5, 7, 8
//!   shards ─► node 3   ── (6) ── ? ──────►   one that says nothing is asked to advance its feed
//! ```
//!
//! Each node merges the shards that it leads ([`of_node`]), so a change costs a call for each node,
//! and not for each shard. Both merges are an [`in_order::InOrder`], and ask in [`rounds`].

mod in_order;
mod of_node;
mod rounds;
mod sources;

use std::sync::Arc;
use std::task::{Context, Poll};

use base::{KeyRange, key};
use futures_util::{FutureExt, StreamExt, stream};
use protocol::MESSAGE_BYTES_MAX;
use protocol::error::to_status;
use protocol::v1;
use tokio::time::{Duration, Instant, Interval};
use tonic::metadata::MetadataValue;

use self::in_order::{InOrder, Next, position};
pub(crate) use self::of_node::NodeFeeds;
use self::rounds::{Rounds, ticks};
use self::sources::Sources;
use super::asked::Messages;
use super::rows::part;
use super::{At, Gateway, Head, in_turns};
use crate::admission::Permit;
use crate::service::{Answered, EAGER, Place, enter_watch};

/// How far positions without changes are apart, if the client does not say.
const PROGRESS_MS: u64 = 5000;

/// The least interval at which a client is told the position.
const PROGRESS_EVERY_MIN: Duration = Duration::from_millis(10);

/// That interval for each shard of the watch, because a position is work in each of them.
const PROGRESS_PER_SHARD: Duration = Duration::from_millis(2);

/// The watch of a client.
struct Feeds {
    sources: Arc<Sources>,
    changes: InOrder,
    rounds: Rounds,
    told: u64,
    /// The position that is told even if nothing has changed.
    owed: u64,
    /// When a position was told last. Timestamps stand still after a clock was ahead.
    told_at: Instant,
    /// When the client wants to know how far all shards are.
    progress: Option<Interval>,
    /// True if the next round is for that, and if the running one is.
    is_due: bool,
    was_due: bool,
    /// Those of one watch and of one call, however many shards there are.
    _places: (Permit, Permit),
}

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
        let of_shard = |at: usize| {
            // In a hashed keyspace each shard may have any key, and an empty range lies in none.
            let range = match is_hashed || keys.is_empty() {
                true => asked.range.clone(),
                false => Some(part(keys, &self.shards()[at].keys)),
            };
            let Place { shard, epoch } = self.shards()[at].place;
            let route =
                asked.route.filter(|it| it.shard == shard).or(Some(v1::Route { shard, epoch }));
            (at, v1::WatchRequest { route, after: told, range, progress_ms: 0, ..asked.clone() })
        };
        let least = (PROGRESS_PER_SHARD * shards.len() as u32).max(PROGRESS_EVERY_MIN);
        let every = Duration::from_millis(asked.progress_ms.into());
        let (sources, feeds) = Sources::open(self, &eager, shards.map(of_shard).collect()).await?;
        let mut feeds = Feeds {
            sources: Arc::new(sources),
            rounds: Rounds::new(feeds.len()),
            changes: InOrder::new(feeds, told),
            told,
            owed: later(told),
            told_at: Instant::now(),
            progress: (!every.is_zero()).then(|| ticks(every.max(least))),
            is_due: false,
            was_due: false,
            _places: places,
        };
        let changes = stream::poll_fn(move |cx| feeds.poll_next(cx));
        Ok(stream::iter([Ok(position(told))]).chain(changes).boxed())
    }
}

/// Returns the next position to tell if nothing changes.
fn later(told: u64) -> u64 {
    told + base::Timestamp::from_parts(PROGRESS_MS, 0).raw()
}

impl Feeds {
    /// Returns the next changes, or a later position; `None` once a shard has another leader. Then
    /// the client begins again at its position.
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Next> {
        if let Poll::Ready(next) = self.changes.poll_next(cx)? {
            if let Some(changes) = &next {
                // Each shard has only checked its part.
                let bytes = prost::Message::encoded_len(changes);
                if bytes > MESSAGE_BYTES_MAX {
                    let error = transaction::too_large_to_watch(bytes, MESSAGE_BYTES_MAX);
                    return Poll::Ready(Some(Err(to_status(&error))));
                }
                self.told = changes.ts;
                self.owed = self.owed.max(changes.ts + 1);
            }
            return Poll::Ready(next.map(Ok));
        }
        self.ask_quiet(cx)?;
        let through = self.changes.through();
        // A little early, or it could just miss the regular positions of the nodes.
        let is_overdue = || self.told_at.elapsed() >= Duration::from_millis(PROGRESS_MS) * 4 / 5;
        // Positions without changes are only passed on now and then.
        if through >= self.owed || through > self.told && is_overdue() {
            (self.told, self.told_at, self.owed) = (through, Instant::now(), later(through));
            return Poll::Ready(Some(Ok(position(through))));
        }
        Poll::Pending
    }

    /// Advances the feeds that a change waits for, or all of them if the position is due.
    fn ask_quiet(&mut self, cx: &mut Context<'_>) -> Answered<()> {
        while self.progress.as_mut().is_some_and(|progress| progress.poll_tick(cx).is_ready()) {
            self.is_due = true;
        }
        loop {
            if self.rounds.has_ended(cx)? && self.was_due {
                self.owed = self.owed.min(self.rounds.reached());
            }
            let wanted = if self.is_due { u64::MAX } else { self.changes.waiting() };
            if !self.rounds.may_begin(wanted, cx) {
                return Ok(());
            }
            self.was_due = std::mem::take(&mut self.is_due);
            let (sources, behind) = (self.sources.clone(), self.changes.behind(wanted));
            self.rounds.begin(sources.advance(behind, (!self.was_due).then_some(wanted)).boxed());
        }
    }
}
