//! Keeps a node from running on an older copy of its directory.
//!
//! Such a node has forgotten votes and acknowledgements. With another one that was away it can
//! elect a leader that lacks commits, or bring back a shard that has moved.
//!
//! ```text
//!   node 3                                             each other node
//!     │ ── its mark, each second in which its log grows ──► │ ──► the file SEEN
//!     │ starts again                                        │
//!     │ ◄── Hello, Welcome: the furthest mark of node 3 ─── │
//!     │ its log is shorter: it stops, and joins anew
//! ```
//!
//! # Invariants
//! * A node judges only itself, by its log as it is after the mark has come. So delays blame none.
//! * It reads no message before it has tried each known node and seed once, or
//!   [`ASKING_TICKS`] are over.
//! * It votes only in the first shard until it has heard some leader, has reached most voters of
//!   that shard, or is asked for a recovery.
//! * It tells no mark before its file has this start. The next process would take that mark for one
//!   of another copy.
//! * The verdict is stored: at the next start, the node that knew may be away.
//!
//! # Not here
//! Nodes that only reach each other, and have seen nothing later, cannot know. Nor does a copy that
//! has outgrown the mark among them, and has been started more often since than it remembers.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use base::codec::Reader;
use bytes::Bytes;
use placement::NodeId;
use raft::Ticks;
use storage::Engine;

use crate::error::Error;
use crate::identity::Identity;
use crate::marks::{Mark, PROCESS_MAX, Seen};

/// The first byte of a message with a mark.
const MARK: u8 = 9;

/// Why there is no connection with such a node.
pub(crate) const OLDER_COPY: &str = "it was started from an older copy of its directory";

/// Stands for all addresses of `--join` among the nodes to ask.
pub(crate) const SEEDS: NodeId = NodeId(0);

/// Longest time after the start in which a node waits for those that do not answer.
const ASKING_TICKS: u64 = 1000;

/// Least time between two marks that a node tells, and between two writes of the file.
pub(crate) const TELL_TICKS: u64 = 1000;
pub(crate) const SAVE_TICKS: u64 = 5000;

/// What a node has seen of the logs of others, and has heard of its own.
pub(crate) struct Witness {
    node: NodeId,
    /// Weak, because threads of connections may outlast the node.
    engine: Weak<Engine>,
    /// Where this process has found the log.
    opened: Mark,
    asks_until: Ticks,
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    seen: Seen,
    /// What the file has.
    saved: Seen,
    /// The nodes that this process has not tried to reach yet.
    unasked: BTreeSet<NodeId>,
}

impl Witness {
    /// Reads the file of a node whose engine has just been opened, and adds this start to it.
    ///
    /// # Errors
    /// `Forgotten` if an earlier process has found that the directory is an older copy.
    pub(crate) fn open(
        identity: &Identity,
        engine: &Arc<Engine>,
        now: Ticks,
    ) -> Result<Witness, Error> {
        let node = identity.node;
        let text = engine.directory().seen().unwrap_or_else(|error| {
            let error = error.to_string();
            let error = storage::without_advice(&error);
            tracing::warn!(event = "seen_not_read", error, "the file SEEN is begun anew");
            None
        });
        let saved = text.and_then(|text| Seen::parse(&text, node)).unwrap_or_default();
        if let Some(witness) = saved.behind {
            return Err(older_copy(engine, witness));
        }
        let others = identity.addresses.iter().map(|(other, _)| other);
        let unasked = others.filter(|other| *other != node).chain([SEEDS]).collect();
        let process = RandomState::new().hash_one(node.0) & PROCESS_MAX;
        let (opened, mut seen) =
            (Mark { process, position: engine.log_durable().0 }, saved.clone());
        seen.start(opened);
        let witness = Witness {
            node,
            engine: Arc::downgrade(engine),
            opened,
            asks_until: now.after(ASKING_TICKS),
            state: Mutex::new(State { seen, saved, unasked }),
            changed: Condvar::new(),
        };
        witness.save(engine);
        Ok(witness)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the message that tells others how far this node's log is durable, if it may tell.
    pub(crate) fn message(&self, position: u64) -> Option<Bytes> {
        let mut bytes = vec![MARK];
        Mark { position, ..self.opened }.encode(&mut bytes);
        (self.state().saved.last_start() == Some(self.opened)).then(|| Bytes::from(bytes))
    }

    /// Takes such a message; returns false for any other.
    pub(crate) fn hear(&self, from: NodeId, bytes: &[u8]) -> bool {
        let Some(mark) = bytes.strip_prefix(&[MARK]) else { return false };
        if let Some(mark) = Mark::decode(&mut Reader::new(mark)) {
            self.state().seen.add(from, mark);
        }
        true
    }

    /// Returns the furthest mark of another node.
    pub(crate) fn of(&self, node: NodeId) -> Option<Mark> {
        self.state().seen.logs.get(&node).copied()
    }

    /// Compares the log with what another node has seen of it.
    ///
    /// # Errors
    /// `Forgotten` if it is shorter.
    pub(crate) fn judge(&self, witness: NodeId, mark: Option<Mark>) -> Result<(), Error> {
        let Some((mark, engine)) = mark.zip(self.engine.upgrade()) else { return Ok(()) };
        let durable = engine.log_durable().0;
        let seen = &mut self.state().seen;
        if !seen.is_lost(mark, durable) {
            return Ok(());
        }
        seen.behind.get_or_insert(witness);
        Err(older_copy(&engine, witness))
    }

    /// Records that a node has answered, or could not be reached.
    pub(crate) fn has_asked(&self, node: NodeId) {
        let mut state = self.state();
        if state.unasked.remove(&node) && state.unasked.is_empty() {
            self.changed.notify_all();
        }
    }

    /// Forgets the nodes that have left the cluster.
    pub(crate) fn forget(&self, is_member: impl Fn(NodeId) -> bool) {
        self.state().seen.logs.retain(|node, _| is_member(*node));
    }

    /// Waits until the others have been asked. Returns false if this node must take no message.
    pub(crate) fn may_listen(&self, now: Ticks) -> bool {
        let left = Duration::from_millis(self.asks_until.0.saturating_sub(now.0));
        let asks = |state: &mut State| !state.unasked.is_empty();
        let waited = self.changed.wait_timeout_while(self.state(), left, asks);
        waited.unwrap_or_else(PoisonError::into_inner).0.seen.behind.is_none()
    }

    /// Writes the file if it lacks something. Waits for the disk; only one thread may call it.
    pub(crate) fn save(&self, engine: &Engine) {
        let state = self.state();
        let Some(seen) = (state.seen != state.saved).then(|| state.seen.clone()) else { return };
        drop(state);
        match engine.directory().set_seen(&seen.to_text(self.node)) {
            Ok(()) => self.state().saved = seen,
            // The next call tries again. Other writes report a disk that is full or fails.
            Err(error) => tracing::debug!(event = "seen_not_saved", %error),
        }
    }
}

fn older_copy(engine: &Engine, witness: NodeId) -> Error {
    let what = format!(
        "older than node {witness} has seen it: the directory is a copy, or the disk has lost what \
         it had written (if nothing newer is left, stop all nodes and remove the file SEEN at \
         each)"
    );
    Error::Forgotten { path: engine.directory().path().to_path_buf(), what }
}
