//! The calls that open the feeds of a watch, and advance them.
//!
//! There is a feed for each node that leads some of the shards. During an upgrade, a node with an
//! earlier program has one for each of its shards.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use protocol::v1;
use tonic::{Code, Status};

use super::of_node::NUMBER;
use crate::gateway::asked::{Asked, Messages};
use crate::gateway::{At, Gateway, Head, in_turns};
use crate::host::Host;
use crate::route::Leader;
use crate::service::{Answered, Place, moved};

/// The positions of some shards, and what is watched in each.
type Parts = Vec<(usize, v1::WatchRequest)>;

type Feed = Messages<v1::WatchResponse>;

/// Where a feed comes from.
enum Source {
    /// This node, which has given it this number.
    Here(u64),
    /// Another node, and one of its shards for messages.
    There { leader: Arc<Leader>, feed: u64, place: Place },
    /// One shard.
    Shard { place: Place, keyspace: String },
}

/// The sources of one watch.
pub(super) struct Sources {
    /// Not the gateway: each watch would keep the map of all shards from when it began.
    host: Arc<Host>,
    all: Vec<Source>,
}

impl Sources {
    /// Opens the feeds, and returns them in the order of their sources.
    pub(super) async fn open(
        gateway: &Gateway,
        head: &Head,
        parts: Parts,
    ) -> Answered<(Sources, Vec<Feed>)> {
        let mut by_node = BTreeMap::<_, Parts>::new();
        for (at, part) in parts {
            let shard = &gateway.shards()[at];
            let node = (matches!(shard.at, At::Here(_)), shard.way().map(|way| way.address()));
            by_node.entry(node).or_default().push((at, part));
        }
        let opened = by_node.into_values().map(|parts| gateway.open_at_node(head, parts));
        let opened: Vec<_> = in_turns(opened).try_collect().await?;
        let (all, feeds) = opened.into_iter().flatten().unzip();
        Ok((Sources { host: gateway.host.clone(), all }, feeds))
    }

    /// Asks some feeds to advance to a timestamp, or to the newest one. Returns that timestamp.
    pub(super) async fn advance(
        self: Arc<Self>,
        some: Vec<usize>,
        ts: Option<u64>,
    ) -> Answered<u64> {
        let gateway = self.host.gateway().ok_or_else(moved)?;
        let ts = match ts {
            Some(ts) => ts,
            None => gateway.now(&Head::default()).await?.raw(),
        };
        let asked = some.into_iter().map(|at| gateway.advance_feed(&self.all[at], ts));
        in_turns(asked).try_collect::<()>().await?;
        Ok(ts)
    }
}

impl Gateway {
    /// Opens the feeds of shards that have the same leader, or all have none.
    async fn open_at_node(&self, head: &Head, parts: Parts) -> Answered<Vec<(Source, Feed)>> {
        let first = &self.shards()[parts[0].0];
        let requests = parts.iter().map(|(_, part)| part.clone()).collect();
        match &first.at {
            At::Here(_) => {
                let (feed, changes) = self.feed_here(head, requests).await?;
                return Ok(vec![(Source::Here(feed), changes)]);
            }
            At::There(leader) if !head.was_forwarded() && !leader.is_lost() => {
                match self.feed_there(leader, first.place, head, requests).await {
                    Err(status) if status.code() == Code::Unimplemented => {}
                    opened => return Ok(vec![opened?]),
                }
            }
            // Asking the shard gives the refusal.
            At::There(_) | At::Nowhere => {}
        }
        let opened = parts.into_iter().map(|(at, part)| async move {
            let shard = &self.shards()[at];
            let source = Source::Shard { place: shard.place, keyspace: part.keyspace.clone() };
            Ok((source, self.ask(shard, head, part).await?.into_inner()))
        });
        in_turns(opened).try_collect().await
    }

    async fn feed_there(
        &self,
        leader: &Arc<Leader>,
        place: Place,
        head: &Head,
        parts: Vec<v1::WatchRequest>,
    ) -> Answered<(Source, Feed)> {
        let asked = leader.feed(head.forwarding(v1::FeedRequest { parts }));
        let answer = self.await_feed(leader, place, asked).await?;
        let feed = answer.metadata().get(NUMBER).and_then(|it| it.to_str().ok()?.parse().ok());
        let feed = feed.ok_or_else(|| Status::internal("the feed of a node has no number"))?;
        let changes = v1::WatchRequest::pass_on(answer.into_inner().boxed(), self, leader, place);
        Ok((Source::There { leader: leader.clone(), feed, place }, changes))
    }

    async fn advance_feed(&self, source: &Source, ts: u64) -> Answered<()> {
        match source {
            Source::Here(feed) => self.host.feeds.advance(*feed, ts),
            Source::There { leader, feed, place } => {
                let mut client = leader.cluster();
                let asked = client.advance_feed(v1::AdvanceFeedRequest { feed: *feed, ts });
                self.await_feed(leader, *place, asked).await?;
            }
            Source::Shard { place, keyspace } => {
                let shard = self.numbered(place.shard).filter(|shard| shard.place == *place);
                // A read has the shard reach the timestamp. It may have none of the keyspace's
                // lower keys, so no key is read.
                let range = Some(v1::KeyRange { start: Bytes::new(), end: Some(Bytes::new()) });
                let keyspace = keyspace.clone();
                let read = v1::ScanRequest { keyspace, range, read_ts: ts, ..Default::default() };
                self.ask(shard.ok_or_else(moved)?, &Head::default(), read).await?;
            }
        }
        Ok(())
    }

    /// Waits for the answer of the node that has a feed.
    async fn await_feed<A>(
        &self,
        leader: &Arc<Leader>,
        place: Place,
        asked: impl Future<Output = Answered<A>>,
    ) -> Answered<A> {
        let answer = self.await_leader(leader, async { Ok(asked.await) }).await?;
        answer.map_err(|status| leader.explain_for(place, &status))
    }
}
