//! Reads of this node's copies of shards that other nodes lead.
//!
//! ```text
//!   reader                    replicas' thread                 leader of the shard
//!     │ may I read at 70? ─────► here, and decided? yes ──┐
//!     │                          no                       │
//!     │ ──────────────────────── up to 70? ───────────────┼──────► entry 12
//!     │ entry 12 ──────────────► applied here ────────────┤
//!     │ ◄─────────────────────────────────────────────────┘
//!     │ reads the rows, and asks whether they were there all the time
//! ```

use std::io::ErrorKind;
use std::sync::Arc;
use std::task::{Context, Poll};

use base::{KeyRange, Timestamp};
use cluster::RowCopy;
use storage::memtable::Collected;
use storage::wal::Lsn;
use storage::{BulkTables, Engine, Error, Result};
use transaction::{Appended, CommitLog, Shard};

use crate::mailbox::Event;
use crate::running::Node;

/// Takes the place of a leader's log for reads of a copy.
struct NoLog {
    engine: Arc<Engine>,
    keys: KeyRange,
}

impl NoLog {
    fn refuse<T>(&self) -> Result<T> {
        let path = self.engine.directory().path();
        Err(Error::io(path, "commit to a copy of")(ErrorKind::Unsupported.into()))
    }
}

impl CommitLog for NoLog {
    fn append(&self, _: Timestamp, _: Timestamp, _: &[u8], _: u32) -> Result<Appended> {
        self.refuse()
    }

    fn end(&self) -> Lsn {
        Lsn(0)
    }

    fn confirmed(&self) -> Lsn {
        Lsn(0)
    }

    fn confirm(&self, _: Lsn, on_confirmed: &dyn Fn()) -> Result<()> {
        on_confirmed();
        Ok(())
    }

    fn check_progress(&self) -> Result<()> {
        Ok(())
    }

    fn poll_newest(&self, _: &mut Option<u64>, _: &mut Context<'_>) -> Poll<Result<()>> {
        Poll::Ready(self.refuse())
    }

    fn keys(&self) -> Option<&KeyRange> {
        Some(&self.keys)
    }

    fn failure(&self) -> Option<String> {
        None
    }

    fn seal(&self, _: Timestamp) {}

    fn flush_next(&self, _: Timestamp) -> Result<bool> {
        Ok(false)
    }

    fn collect(&self, _: Timestamp) -> Collected {
        Collected::default()
    }

    fn add_tables(&self, _: &mut BulkTables, _: Timestamp) -> Result<()> {
        self.refuse()
    }
}

/// Age of a timestamp, in milliseconds, from which on hardly a transaction writes at it.
const PAST_MS: u64 = 100;

impl Node {
    /// Returns true if a timestamp is old enough that most copies have everything up to it, as far
    /// as the clocks of the machines agree.
    pub fn is_past(&self, ts: Timestamp) -> bool {
        ts.wall_ms() + PAST_MS <= self.shared.clock.wall_ms()
    }

    /// Returns a shard for reads of this node's rows, wherever their leader is. Before each read at
    /// a timestamp, ask [`Node::copy_at`], and let the timestamp pass.
    pub fn past_of(&self, keys: KeyRange) -> Arc<Shard> {
        let engine = self.engine.clone();
        let log = Arc::new(NoLog { engine: engine.clone(), keys });
        Shard::with_log(engine, log, Timestamp::ZERO)
    }

    /// Says that this node has everything of a shard up to a timestamp: it has led the shard, and
    /// was sure of that timestamp.
    pub fn has_led(&self, shard: u64, sure: Timestamp) {
        let learn = move |node: &mut cluster::Node| node.led_until(shard, sure);
        self.shared.mailbox.put(Event::Look(Box::new(learn)));
    }

    /// Asks for this node's copy of a shard of an epoch, to read some keys at a timestamp. `answer`
    /// gets `None` if it cannot tell what they were then. `closed` is what the leader of the shard
    /// has answered to [`Node::closed_at`]. `answer` is called on any thread, and must not block.
    pub fn copy_at(
        &self,
        place: (u64, u64),
        keys: Vec<KeyRange>,
        ts: Timestamp,
        closed: Option<(u64, Timestamp)>,
        answer: impl FnOnce(Option<RowCopy>) + Send + 'static,
    ) {
        self.shared.mailbox.put(Event::Look(Box::new(move |node| {
            if let Some((index, closed)) = closed {
                node.learn_closed(place.0, index, closed);
            }
            answer(node.copy_at(place, &keys, ts));
        })));
    }

    /// Asks for this node's copy of the shard that has all of some keys: its keys, the timestamp of
    /// its last commit, and its rows. `answer` gets `None` if there is none, or a transaction over
    /// several shards is undecided there. It is called on any thread, and must not block.
    pub fn last_copy(
        &self,
        keys: Vec<KeyRange>,
        answer: impl FnOnce(Option<(KeyRange, Timestamp, RowCopy)>) + Send + 'static,
    ) {
        let find = move |node: &mut cluster::Node| {
            let mut replicas = node.groups().filter_map(|it| Some((it, node.replica(it)?)));
            let (group, replica) =
                replicas.find(|(_, it)| keys.iter().all(|keys| it.keys().covers(keys)))?;
            let (all, ts) = (replica.keys().clone(), replica.last_timestamp());
            let place = (group, replica.epoch());
            drop(replicas);
            Some((all, ts, node.copy_at(place, &keys, ts)?))
        };
        self.shared.mailbox.put(Event::Look(Box::new(move |node| answer(find(node)))));
    }

    /// Asks for the entry with which the rows of a shard at a timestamp are complete. `answer` gets
    /// `None` unless this node leads the shard, and [`Node::newest`] or [`Node::reach_at_once`] has
    /// told that timestamp or a later one. It is called on any thread, and must not block.
    pub fn closed_at(
        &self,
        place: (u64, u64),
        ts: Timestamp,
        answer: impl FnOnce(Option<u64>) + Send + 'static,
    ) {
        let look = move |node: &mut cluster::Node| answer(node.closed_at(place, ts));
        self.shared.mailbox.put(Event::Look(Box::new(look)));
    }
}
