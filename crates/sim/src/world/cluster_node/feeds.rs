//! Feeds: watches on the shards that this node leads, served as a server does it.
//!
//! ```text
//!   open ─► Begin ─► Begun: the shard has reached the position ─► Shard::watch
//!   poll ─► the next changes, or a position without changes, or the end
//!   progress ─► Watch::skip_quiet ─► a majority confirms the leader ─► that position is told
//!           └─► Begin: an idle shard follows the time of the cluster
//! ```
//!
//! A feed ends with its shard: at a change of the leader, a split, a merge, or the end of the
//! process.
//!
//! # Not here
//! The code of the server itself (`service/watching.rs`, `gateway/feeds.rs`), which needs a
//! runtime. This file repeats its calls to the shard, and has to change with it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use base::{KeyRange, Timestamp};
use cluster::{Replica, Response};
use raft::Ticks;
use transaction::{ChangeSet, Error, Shard, Watch};

use super::{Call, ClusterNode, number_of};

/// The feeds of a node.
#[derive(Default)]
pub(super) struct Feeds {
    /// By their number in the world.
    open: BTreeMap<u64, Feed>,
    /// The feeds that ask for the newest timestamp in the next step.
    to_reach: Vec<u64>,
}

struct Feed {
    group: u64,
    shard: Arc<Shard>,
    range: KeyRange,
    /// Everything up to here was told. `None` before a feed from now on has begun.
    told: Option<Timestamp>,
    is_reaching: bool,
    has_reached: bool,
    watch: Option<Watch>,
    /// A position without changes that waits for the confirmation of the leader, and its ticket.
    confirming: Option<(Timestamp, Option<u64>)>,
}

/// A message of a feed.
pub(crate) enum Told {
    /// The first one: the feed has the commits after this timestamp.
    Begun(Timestamp),
    Changes(ChangeSet),
    /// There are no more changes up to this timestamp.
    Position(Timestamp),
    /// The last one, with the error if the shard is still there.
    Ended(Option<Error>),
}

impl Feed {
    fn poll(&mut self) -> transaction::Result<Option<Told>> {
        let Some(watch) = &mut self.watch else {
            if !self.has_reached {
                return Ok(None);
            }
            let watch = self.watch.insert(self.shard.watch(self.range.clone(), self.told)?);
            return Ok(Some(Told::Begun(*self.told.get_or_insert(watch.position()))));
        };
        if let Some(changes) = watch.try_next()? {
            self.told = Some(changes.ts);
            return Ok(Some(Told::Changes(changes)));
        }
        let Some(Poll::Ready(confirmed)) = self.confirm() else { return Ok(None) };
        self.confirming = None;
        let position = confirmed.filter(|ts| Some(*ts) > self.told);
        self.told = self.told.max(position);
        Ok(position.map(Told::Position))
    }

    /// Polls for the position that waits, if there is one; it is `None` if the leader is deposed.
    fn confirm(&mut self) -> Option<Poll<Option<Timestamp>>> {
        let (ts, ticket) = self.confirming.as_mut()?;
        let newest = self.shard.log().poll_newest(ticket, &mut Context::from_waker(Waker::noop()));
        Some(newest.map(|newest| newest.ok().map(|()| *ts)))
    }
}

impl ClusterNode {
    /// Returns the keys of the shard with a key, if this node leads it.
    pub(crate) fn led_keys(&self, key: &[u8]) -> Option<&KeyRange> {
        self.led_with(key).map(|(_, replica)| replica.keys())
    }

    fn led_with(&self, key: &[u8]) -> Option<(u64, &Replica)> {
        let mut replicas = self.node.groups().filter_map(|it| Some((it, self.node.replica(it)?)));
        replicas.find(|(_, replica)| replica.shard().is_some() && replica.keys().contains(key))
    }

    /// Opens a feed of a range within [`ClusterNode::led_keys`]: after a timestamp, or from now on.
    /// A step has to follow.
    pub(crate) fn open_feed(&mut self, id: u64, range: KeyRange, after: Option<Timestamp>) {
        let Some((group, replica)) = self.led_with(&range.start) else { return };
        let Some(shard) = replica.shard().cloned() else { return };
        let feed = Feed {
            group,
            shard,
            range,
            told: after,
            is_reaching: true,
            has_reached: false,
            watch: None,
            confirming: None,
        };
        self.feeds.open.insert(id, feed);
        self.feeds.to_reach.push(id);
    }

    pub(crate) fn close_feed(&mut self, id: u64) {
        if let Some(Feed { shard, watch, .. }) = self.feeds.open.remove(&id) {
            drop(watch);
            // Until this call the shard counts as watched.
            shard.move_watches();
        }
    }

    /// Returns the next message of a feed, if there is one.
    pub(crate) fn poll_feed(&mut self, id: u64) -> Option<Told> {
        let is_current = |feed: &&mut Feed| {
            let shard = self.node.replica(feed.group).and_then(Replica::shard);
            shard.is_some_and(|shard| Arc::ptr_eq(shard, &feed.shard))
        };
        match self.feeds.open.get_mut(&id).filter(is_current) {
            Some(feed) => feed.poll().unwrap_or_else(|error| Some(Told::Ended(Some(error)))),
            None => Some(Told::Ended(None)),
        }
    }

    /// Asks for the position of a feed that has no message. A step has to follow.
    pub(crate) fn ask_position(&mut self, id: u64) {
        let Some(feed) = self.feeds.open.get_mut(&id) else { return };
        let Some(watch) = &mut feed.watch else { return };
        feed.shard.move_watches();
        if feed.confirming.is_none() {
            let ts = watch.skip_quiet();
            feed.confirming = (Some(ts) > feed.told).then_some((ts, None));
            // This only takes a ticket, for the round that the next step begins.
            feed.confirm();
        }
        if !std::mem::replace(&mut feed.is_reaching, true) {
            self.feeds.to_reach.push(id);
        }
    }

    /// Asks for the newest timestamp, for the feeds that want it.
    pub(super) fn reach_for_feeds(&mut self, now: Ticks) {
        while let Some(feed) = self.feeds.to_reach.pop() {
            if let Some(group) = self.feeds.open.get(&feed).map(|it| number_of(it.group)) {
                let input = self.call((0, 0), group, Call::Reach { feed }, cluster::Request::Begin);
                self.drive(now, input);
            }
        }
    }

    /// Handles the answer to that question. A feed that has not begun ends if it is a refusal.
    pub(super) fn feed_reached(&mut self, id: u64, response: &Response) {
        let Some(feed) = self.feeds.open.get_mut(&id) else { return };
        feed.is_reaching = false;
        feed.has_reached |= matches!(response, Response::Begun { .. });
        if !feed.has_reached {
            self.close_feed(id);
        }
    }
}
