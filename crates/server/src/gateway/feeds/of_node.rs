//! The shards of a watch that this node leads, as one feed.
//!
//! ```text
//!   a change waits for a quiet shard, ─┐    each shard lets the time pass, and confirms its leader
//!   the merging node asks,             ├─►  ─► their feeds get the least of those timestamps
//!   or some seconds are over          ─┘    ─► the changes up to there, then the position
//! ```
//!
//! # Invariants
//! * No position without changes is later than what each shard is sure of ([`Led::sure`]). A
//!   deposed leader lets time pass, too, and lacks the commits of the next one.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use base::Timestamp;
use futures_util::task::AtomicWaker;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use node::Node;
use protocol::v1;
use tokio::sync::watch;
use tokio::time::{Duration, Interval};
use tonic::{Request, Response};

use super::PROGRESS_MS;
use super::in_order::{InOrder, Next, position};
use super::rounds::{Rounds, ticks};
use crate::gateway::asked::Messages;
use crate::gateway::{At, Gateway, Head, Led, in_turns};
use crate::host::Host;
use crate::observe::Operation;
use crate::route::no_leader;
use crate::service::{Announced, Answered, Reached};

/// The header of an answer with the number of its feed.
pub(super) const NUMBER: &str = "holm-feed";

/// The open feeds of this node.
#[derive(Default)]
pub(crate) struct NodeFeeds {
    last: AtomicU64,
    open: Mutex<HashMap<u64, Arc<Wanted>>>,
}

/// The timestamp that a feed was asked to reach.
#[derive(Default)]
struct Wanted {
    ts: AtomicU64,
    waker: AtomicWaker,
}

impl NodeFeeds {
    /// Has a feed tell its position once that has reached a timestamp.
    pub(crate) fn advance(&self, feed: u64, ts: u64) {
        let Some(wanted) = self.open().get(&feed).cloned() else { return };
        wanted.ts.fetch_max(ts, Ordering::SeqCst);
        wanted.waker.wake();
    }

    fn add(&self) -> (u64, Arc<Wanted>) {
        let number = self.last.fetch_add(1, Ordering::Relaxed) + 1;
        (number, self.open().entry(number).or_default().clone())
    }

    fn open(&self) -> MutexGuard<'_, HashMap<u64, Arc<Wanted>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct NodeFeed {
    host: Arc<Host>,
    node: Arc<Node>,
    number: u64,
    wanted: Arc<Wanted>,
    shards: Arc<[Arc<Led>]>,
    changes: InOrder,
    rounds: Rounds,
    /// Passes the result of each round to the feeds of the shards.
    reached: watch::Sender<Timestamp>,
    progress: Interval,
    told: u64,
}

impl Drop for NodeFeed {
    fn drop(&mut self) {
        self.host.feeds.open().remove(&self.number);
    }
}

impl Gateway {
    /// Opens a feed for another node.
    pub(crate) async fn serve_feed(
        &self,
        request: Request<v1::FeedRequest>,
    ) -> Answered<Response<Messages<v1::WatchResponse>>> {
        let (head, asked) = self.enter(Operation::Watch, request)?;
        let guard = self.host.users.guard(&head.caller, v1::FeedRequest::default());
        let (number, changes) = self.feed_here(&head, asked.parts).await?;
        let mut answer = Response::new(changes.map(move |next| guard.check().and(next)).boxed());
        answer.metadata_mut().insert(NUMBER, number.into());
        Ok(answer)
    }

    /// Opens a feed of the shards that some requests name. Returns its number, too.
    pub(super) async fn feed_here(
        &self,
        head: &Head,
        parts: Vec<v1::WatchRequest>,
    ) -> Answered<(u64, Messages<v1::WatchResponse>)> {
        let led = |part: &v1::WatchRequest| {
            let shard = part.route.map_or(0, |route| route.shard);
            match self.numbered(shard).map(|shard| &shard.at) {
                Some(At::Here(led)) => Ok(led.clone()),
                Some(At::Nowhere) => Err(crate::gateway::not_led(shard)),
                _ => Err(no_leader(format!("another node leads shard {shard} now: ask again"))),
            }
        };
        let shards = parts.iter().map(led).collect::<Answered<Arc<[_]>>>()?;
        let told = parts.iter().map(|part| part.after).min().unwrap_or_default();
        let reached = watch::Sender::new(Timestamp::ZERO);
        let opened =
            shards.iter().zip(parts).map(|(led, part)| {
                let (mut head, announced) = (head.clone(), Announced::default());
                head.connection.insert(Reached(reached.subscribe(), announced.clone()));
                async move {
                    Answered::Ok((self.answer(led, &head, part).await?.into_inner(), announced))
                }
            });
        let opened: Vec<_> = in_turns(opened).try_collect().await?;
        let (number, wanted) = self.host.feeds.add();
        let mut feed = NodeFeed {
            host: self.host.clone(),
            node: self.node.clone(),
            number,
            wanted,
            rounds: Rounds::new(shards.len()),
            shards,
            changes: InOrder::announcing(opened, told),
            reached,
            progress: ticks(Duration::from_millis(PROGRESS_MS)),
            told,
        };
        Ok((number, stream::poll_fn(move |cx| feed.poll_next(cx)).boxed()))
    }
}

impl NodeFeed {
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Next> {
        let polled = self.changes.poll_next(cx)?;
        // Also between changes: the feeds of quiet shards are released if nothing polls them.
        self.ask_shards(cx)?;
        let next = match polled {
            Poll::Ready(Some(changes)) => changes,
            Poll::Ready(None) => return Poll::Ready(None),
            Poll::Pending if self.changes.through() > self.told => position(self.changes.through()),
            Poll::Pending => return Poll::Pending,
        };
        self.told = next.ts;
        Poll::Ready(Some(Ok(next)))
    }

    /// Has the shards reach what waits for them.
    fn ask_shards(&mut self, cx: &mut Context<'_>) -> Answered<()> {
        let Wanted { ts: asked, waker } = &*self.wanted;
        waker.register(cx.waker());
        while self.progress.poll_tick(cx).is_ready() {
            asked.fetch_max(self.rounds.reached() + 1, Ordering::SeqCst);
        }
        loop {
            if self.rounds.has_ended(cx)? {
                self.reached.send_replace(Timestamp::from_raw(self.rounds.reached()));
            }
            let waiting = self.changes.waiting();
            if !self.rounds.may_begin(waiting.max(asked.load(Ordering::SeqCst)), cx) {
                return Ok(());
            }
            // Taken, so that a timestamp of the future costs one round, and not rounds without end.
            let wanted = waiting.max(asked.swap(0, Ordering::SeqCst));
            self.rounds.begin(reach(self.node.clone(), self.shards.clone(), wanted).boxed());
        }
    }
}

/// Makes sure of a timestamp in all shards, and returns the newest of which all are sure.
async fn reach(node: Arc<Node>, shards: Arc<[Arc<Led>]>, wanted: u64) -> Answered<u64> {
    let sure = || shards.iter().map(|led| led.sure().raw()).min().unwrap_or(wanted);
    // Another watch may have seen to it. Otherwise all are asked, so that the round gets far.
    if let Some((first, others)) = shards.split_first().filter(|_| sure() < wanted) {
        let newest = first.reach_newest(&node).await?;
        let mut reached = in_turns(others.iter().map(|led| led.reach(newest, &node)));
        while reached.try_next().await?.is_some() {}
    }
    Ok(sure())
}
