//! Watchers: clients that follow a range of keys through elections, crashes, splits and merges.
//!
//! ```text
//!   range      ├────────────────┼───────────────┤
//!   feeds       shard 2 at n1    shard 9 at n3      one for each shard, at its leader
//!   told up to        70               64           position of the watcher: 64
//! ```
//!
//! When one feed ends, the watcher closes all of them and opens new ones after its position, as a
//! client of the gateway does. It takes any leader of a shard, also a deposed one. Now and then it
//! leaves by itself for a while. If the watermark has passed its position, it begins again at the
//! present.
//!
//! Everything that a feed tells is recorded, and [`check`] compares it with the commits of the
//! clients. After the clients have ended, each watcher has to reach their last commit.
//!
//! # Only in some worlds
//! A watch changes what a cluster does: it asks for the time, keeps groups awake, and ends of
//! promises are not postponed in a watched shard. So the other worlds are needed, too. No event or
//! random number of those depends on this module.
//!
//! # Not here
//! A network between watchers and nodes: a lost connection is a watcher that leaves. Hashed
//! keyspaces. Feeds that fall behind by megabytes.

mod check;

use base::{KeyRange, Timestamp};
use bytes::Bytes;
use env::SeededRandom;
use transaction::Error;

use self::check::Span;
use super::client::Sent;
use super::clock::{MS, SECOND, Time};
use super::cluster_node::{ClusterNode, Told, keyspace_of};
use super::faults::stream;
use super::judge::{Verdict, Violation};
use super::node::{Node, NodeInput};
use super::run::{Event, World};
use super::trace::Who;

/// The random stream of the watchers. With this number the recorded seeds of the tests draw none,
/// and so run as they did when they failed.
const STREAM: u64 = 7679;

/// Worlds with watchers, per thousand: with splits, where most can go wrong, and without.
const WORLDS_WITH_SPLITS: u64 = 500;
const WORLDS_WITHOUT_SPLITS: u64 = 200;

const WATCHERS_MAX: u64 = 3;

/// Longest times between two polls of a watcher, in microseconds.
const POLLS_MICROS: [u64; 2] = [100 * MS, 500 * MS];

/// The same while it opens its feeds: short, so that it meets the promises of an earlier leader.
const OPENING_MICROS: u64 = 50 * MS;

/// Times between two questions for the position, in microseconds.
const PROGRESSES_MICROS: [u64; 3] = [500 * MS, 2 * SECOND, 5 * SECOND];

/// Longest time until a watcher leaves, and until it is back, in microseconds.
const STAY_MICROS: u64 = 30 * SECOND;
const AWAY_MICROS: u64 = 3 * SECOND;

/// Time in which watchers have to reach the last commit: several times the longest life of a
/// promise that is left over.
const CATCH_UP_MICROS: u64 = 60 * SECOND;

/// The watchers of a world, and the messages of their feeds.
#[derive(Default)]
pub(crate) struct Watchers {
    all: Vec<Watcher>,
    /// What each feed has told. The index is the number of the feed.
    spans: Vec<Span>,
    /// The highest position that was refused as too old.
    too_old: Option<Timestamp>,
    /// The last commit, once the clients have ended.
    goal: Option<Timestamp>,
}

struct Watcher {
    random: SeededRandom,
    /// The set of clients whose keyspace it watches.
    set: usize,
    /// Engine keys, drawn at the first poll.
    range: Option<KeyRange>,
    /// The timestamp after which its next feeds begin; `None`: the present.
    position: Option<Timestamp>,
    /// In the order of their keys, from the start of the range on.
    feeds: Vec<Feed>,
    poll_micros: u64,
    progress_micros: u64,
    asks_at: Time,
    leaves_at: Time,
}

#[derive(Clone, Copy)]
struct Feed {
    id: usize,
    node: usize,
}

impl Watchers {
    /// Returns the part of a watcher's range that has no feed.
    fn uncovered(&self, at: usize) -> Option<KeyRange> {
        let Watcher { range, feeds, .. } = &self.all[at];
        let range = range.as_ref()?;
        let Some(last) = feeds.last() else { return Some(range.clone()) };
        let start = self.spans[last.id].range.end.clone()?;
        Some(KeyRange { start, end: range.end.clone() }).filter(|rest| !rest.is_empty())
    }

    /// Returns the timestamp up to which a watcher's feeds have told all of its range.
    fn told(&self, at: usize) -> Option<Timestamp> {
        let told = self.all[at].feeds.iter().map(|feed| self.spans[feed.id].through());
        told.min().flatten().filter(|_| self.uncovered(at).is_none())
    }

    fn is_done(&self, at: usize) -> bool {
        self.goal.is_some() && self.told(at) >= self.goal
    }
}

impl<N: Node> World<N> {
    /// Draws the watchers, after the nodes have started and before the clients do.
    pub(super) fn add_watchers(&mut self, seed: u64, length_micros: u64) {
        let mut random = stream(seed, STREAM);
        let share = if self.has_splits { WORLDS_WITH_SPLITS } else { WORLDS_WITHOUT_SPLITS };
        if !random.chance(share) || self.sessions.is_empty() || self.cluster_node(0).is_none() {
            return;
        }
        self.sessions.iter().for_each(|session| session.keep_sent());
        for watcher in 0..1 + random.below(WATCHERS_MAX) as usize {
            let begins_at = self.now.after(random.below(1 + length_micros / 4));
            self.watchers.all.push(Watcher {
                set: pick(&mut random, &self.sessions).group,
                range: None,
                position: random.chance(500).then_some(Timestamp::ZERO),
                feeds: Vec::new(),
                poll_micros: *pick(&mut random, &POLLS_MICROS),
                progress_micros: *pick(&mut random, &PROGRESSES_MICROS),
                asks_at: begins_at,
                leaves_at: begins_at.after(random.below(STAY_MICROS)),
                random: SeededRandom::new(random.next_u64()),
            });
            self.queue.push(begins_at, Event::Poll { watcher });
        }
    }

    /// Has a watcher take its messages and open the feeds that it lacks.
    pub(super) fn poll_watcher(&mut self, at: usize) {
        if at >= self.watchers.all.len() {
            return;
        }
        self.trace.event(self.now, 9, at as u64);
        if self.watchers.all[at].range.is_none() {
            self.watchers.all[at].range = Some(self.draw_range(at));
        }
        let feeds = self.watchers.all[at].feeds.clone();
        let goes_on = feeds.iter().all(|feed| self.read_feed(at, *feed));
        if self.watchers.is_done(at) {
            return;
        }
        let is_closing = self.watchers.goal.is_some();
        let watcher = &mut self.watchers.all[at];
        let wait_micros = if watcher.leaves_at <= self.now && !is_closing {
            watcher.leaves_at = self.now.after(watcher.random.below(STAY_MICROS));
            self.close_feeds(at);
            AWAY_MICROS
        } else if goes_on {
            if watcher.asks_at <= self.now || is_closing {
                watcher.asks_at = self.now.after(watcher.progress_micros);
                feeds.iter().for_each(|feed| self.call_feed(*feed, ClusterNode::ask_position));
            }
            while self.open_feed(at).is_some() {}
            let is_opening = self.watchers.told(at).is_none();
            if is_opening { OPENING_MICROS } else { self.watchers.all[at].poll_micros }
        } else {
            self.close_feeds(at);
            OPENING_MICROS
        };
        let wait_micros = 1 + self.watchers.all[at].random.below(wait_micros);
        self.queue.push(self.now.after(wait_micros), Event::Poll { watcher: at });
    }

    /// Draws a range of a watcher's keyspace. It may begin or end at a key that was written.
    fn draw_range(&mut self, at: usize) -> KeyRange {
        let set = self.watchers.all[at].set;
        let writes = self.sent_by(set).into_iter().flat_map(|sent| sent.writes);
        let keys: Vec<Bytes> = writes.map(|(key, _)| key).collect();
        let random = &mut self.watchers.all[at].random;
        let mut bound = || (!keys.is_empty() && random.chance(400)).then(|| pick(random, &keys));
        let range = KeyRange { start: bound().cloned().unwrap_or_default(), end: bound().cloned() };
        keyspace_of(set).range(&if range.is_empty() { KeyRange::all() } else { range })
    }

    fn sent_by(&self, set: usize) -> Vec<Sent> {
        let sessions = self.sessions.iter().filter(|session| session.group == set);
        sessions.flat_map(|session| session.sent()).collect()
    }

    fn cluster_node(&mut self, index: usize) -> Option<&mut ClusterNode> {
        self.machines[index].node.as_mut()?.as_cluster_node()
    }

    fn is_paused(&self, index: usize) -> bool {
        self.machines[index].paused_until > self.now
    }

    /// Calls the node of a feed if it runs, and gives it a step.
    fn call_feed(&mut self, feed: Feed, call: impl FnOnce(&mut ClusterNode, u64)) {
        if !self.is_paused(feed.node)
            && let Some(node) = self.cluster_node(feed.node)
        {
            call(node, feed.id as u64);
            self.step_in(feed.node, 0, NodeInput::Tick);
        }
    }

    /// Opens a watcher's next feed; `None` if it has all, or the next shard has no leader.
    fn open_feed(&mut self, at: usize) -> Option<()> {
        let rest = self.watchers.uncovered(at)?;
        let count = self.machines.len();
        let first = self.watchers.all[at].random.below(count as u64) as usize;
        let (node, range) = (first..count).chain(0..first).find_map(|index| {
            let is_paused = self.is_paused(index);
            let node = self.cluster_node(index).filter(|_| !is_paused)?;
            Some((index, rest.common(node.led_keys(&rest.start)?)))
        })?;
        let feed = Feed { id: self.watchers.spans.len(), node };
        let watcher = &mut self.watchers.all[at];
        watcher.feeds.push(feed);
        let after = watcher.position;
        self.watchers.spans.push(Span::new(watcher.set, range.clone()));
        self.trace_feed(at, feed, || format!("opens {range} after {after:?}"));
        self.call_feed(feed, |node, id| node.open_feed(id, range, after));
        Some(())
    }

    fn close_feeds(&mut self, at: usize) {
        let told = self.watchers.told(at);
        let watcher = &mut self.watchers.all[at];
        watcher.position = watcher.position.max(told);
        for feed in std::mem::take(&mut watcher.feeds) {
            if let Some(node) = self.cluster_node(feed.node) {
                node.close_feed(feed.id as u64);
            }
        }
    }

    /// Records the messages of a feed. Returns false if it has ended.
    fn read_feed(&mut self, at: usize, feed: Feed) -> bool {
        while !self.is_paused(feed.node) {
            let Some(node) = self.cluster_node(feed.node) else { return false };
            let (ts, changes) = match node.poll_feed(feed.id as u64) {
                None => break,
                Some(Told::Begun(ts) | Told::Position(ts)) => (ts, Vec::new()),
                Some(Told::Changes(set)) => (set.ts, set.changes),
                Some(Told::Ended(error)) => {
                    self.feed_ended(at, feed, error);
                    return false;
                }
            };
            self.trace.event(self.now, 10, ts.raw());
            self.trace_feed(at, feed, || format!("tells {ts}, {} changes", changes.len()));
            let writes = changes.into_iter().map(|change| (change.key, change.value));
            if let Err(detail) = self.watchers.spans[feed.id].add(ts, writes) {
                self.violation.get_or_insert(violation(format!("feed {} {detail}", feed.id)));
            }
        }
        true
    }

    fn feed_ended(&mut self, at: usize, feed: Feed, error: Option<Error>) {
        self.trace_feed(at, feed, || format!("ends: {error:?}"));
        match error {
            Some(Error::TooOld { asked, .. }) => {
                self.watchers.too_old = self.watchers.too_old.max(Some(asked));
                self.watchers.all[at].position = None;
            }
            Some(Error::InTheFuture { asked, newest }) => {
                let detail = format!("{asked} was told, and a later leader is only at {newest}");
                self.violation.get_or_insert(violation(detail));
            }
            Some(Error::Finished) => {
                let detail = format!("feed {} misses a value that it has left in a table", feed.id);
                self.violation.get_or_insert(violation(detail));
            }
            // Errors of the disk. If they last, the watcher does not reach the end.
            _ => {}
        }
    }

    fn trace_feed(&mut self, at: usize, feed: Feed, what: impl FnOnce() -> String) {
        let line = || format!("feed {} of watcher {} {}", feed.id, at + 1, what());
        self.trace.line(self.now, Who::Node(feed.node), line);
    }

    /// Runs until each watcher has reached the last commit of the clients, which have ended.
    pub(super) fn finish_watchers(&mut self) -> Verdict {
        let sent = self.sessions.iter().flat_map(|session| session.sent());
        let goal = Timestamp::from_raw(sent.filter_map(|it| it.result.ok()).max().unwrap_or(0));
        self.watchers.goal = Some(goal);
        let (count, until) = (self.watchers.all.len(), self.now.after(CATCH_UP_MICROS));
        while let Some(at) = (0..count).find(|at| !self.watchers.is_done(*at)) {
            if self.now >= until {
                let (number, told) = (at + 1, self.watchers.told(at));
                return Err(violation(format!("watcher {number} stays at {told:?} of {goal}")));
            }
            self.run_until(self.now.after(100 * MS))?;
        }
        (0..count).for_each(|at| self.close_feeds(at));
        // Their polls that are still in the queue do nothing.
        self.watchers.all.clear();
        self.judge_too_old()
    }

    /// A position may only be refused if the watermark has passed it.
    fn judge_too_old(&mut self) -> Verdict {
        let Some(refused) = self.watchers.too_old else { return Ok(()) };
        let watermarks = (0..self.machines.len()).filter_map(|index| {
            let first = self.cluster_node(index)?.node().replica(cluster::FIRST_GROUP)?;
            Some(first.gc_timestamp())
        });
        match watermarks.max().filter(|watermark| *watermark <= refused) {
            Some(at) => Err(violation(format!("{refused} is too old, with the watermark at {at}"))),
            None => Ok(()),
        }
    }

    /// Compares what the feeds have told with the commits of the clients.
    pub(super) fn judge_watches(&self) -> Verdict {
        let spans = &self.watchers.spans;
        let sets = spans.iter().map(|span| span.set + 1).max().unwrap_or(0);
        (0..sets)
            .try_for_each(|set| check::check(set, &self.sent_by(set), spans))
            .map_err(violation)
    }
}

fn pick<'i, T>(random: &mut SeededRandom, items: &'i [T]) -> &'i T {
    &items[random.below(items.len() as u64) as usize]
}

fn violation(detail: String) -> Violation {
    Violation::new("watch", detail)
}
