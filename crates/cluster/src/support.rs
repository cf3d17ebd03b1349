//! Support: one message between two nodes renews the leases of all groups that one of them leads.
//!
//! ```text
//!   node A, which leads                              node B, which follows
//!     │ Question, sent at 10 ───────────────────────► │
//!     │ ◄─────────────────────────── Answer: epoch 1 ─│
//!     │ heartbeat of group 3, sent at 20 ───────────► │ its replica is bound to epoch 1
//!     │ ◄────────────────────────────────── answered ─│
//!     │ Question, sent at 900 ──────────────────────► │
//!     │ ◄─────────────────────────── Answer: epoch 1 ─│ bound replicas give no vote for a timeout
//!     │ as if B had answered a heartbeat of 900       │
//!     │                                               │ a bound replica wants to vote: epoch 2
//!     │ ◄─────────────────────────── Answer: epoch 2 ─│
//!     │ each group needs a heartbeat again            │
//!
//!   message   | 7 | process | sent |    | 8 | process | sent | epoch |     varints
//! ```
//!
//! A quiet group sends no heartbeats, so its lease ends. Each read would then wait for a round to a
//! majority, and a watch or a scan of a thousand shards for a thousand rounds.
//!
//! A follower misses its leader as it does without support, and withdraws the support then. That
//! delays its vote by two timeouts at most. So a node may ask even if its disk has failed. It asks
//! only while reads need it.
//!
//! The messages are sent under the number [`crate::TIME`]. Older programs do not answer them.
//!
//! # Invariants
//! * A replica that hears a leader is bound to the current epoch for that node. It stays so until
//!   it withdraws, hears a later leader, or leads itself. A later leader was elected by a quorum
//!   that had withdrawn, or at the request of a leader that has no lease.
//! * Before any other vote, a bound replica withdraws: its epoch ends, and it gives no vote for one
//!   election timeout after the last answer in it.
//! * A restarted node has other epochs, and gives no vote for one election timeout.
//! * An answer counts for a group only if the follower has answered a heartbeat that was sent after
//!   the epoch was known. So the follower was bound to that epoch, or to a later one.

use std::collections::BTreeMap;

use base::codec::Reader;
use bytes::Bytes;
use env::SeededRandom;
use raft::{Answers, ReplicaId, Ticks};
use storage::sync::{Mutex, lock};

use crate::codec::encode_numbers;
use crate::ids::node_of;

const QUESTION: u8 = 7;
const ANSWER: u8 = 8;

/// Questions in an election timeout: the lease goes on if one of them is lost.
const QUESTIONS_PER_TIMEOUT: u64 = 3;

/// Election timeouts after the last read for which a node goes on asking. A later read waits for
/// one round.
const WANTED_TIMEOUTS: u64 = 20;

/// The support that a node gives and gets. Its replicas and the threads that read share it.
pub(crate) struct Support {
    /// Tells the answers to this process from those to an earlier one. Also the first epoch.
    process: u64,
    timeout_ticks: u64,
    given: Mutex<BTreeMap<ReplicaId, Given>>,
    received: Mutex<Received>,
}

/// The support for another node.
struct Given {
    epoch: u64,
    /// When the last question was answered in this epoch, and in those before.
    at: Option<Ticks>,
    earlier_at: Option<Ticks>,
}

/// What a follower has promised: the node of its leader may count on this epoch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Binding {
    node: ReplicaId,
    epoch: u64,
}

/// The support of other nodes.
#[derive(Default)]
struct Received {
    of: BTreeMap<ReplicaId, Supporter>,
    /// When the next questions are sent; `None` if no read needs them.
    asks_at: Option<Ticks>,
}

#[derive(Default)]
struct Supporter {
    /// When a read has last needed it.
    wanted_at: Ticks,
    epoch: Option<Epoch>,
}

struct Epoch {
    number: u64,
    /// When its first answer came.
    known_at: Ticks,
    /// When the newest question was sent that it has answered.
    asked_at: Ticks,
}

/// Returns true if a message is about support.
pub(crate) fn is_about(bytes: &[u8]) -> bool {
    matches!(bytes.first(), Some(&(QUESTION | ANSWER)))
}

impl Support {
    pub(crate) fn new(seed: u64, timeout_ticks: u64, now: Ticks) -> Support {
        let process = SeededRandom::new(seed ^ now.0).next_u64();
        Support { process, timeout_ticks, given: Mutex::default(), received: Mutex::default() }
    }

    /// Returns the end of a leader's lease, by its heartbeats and by the support of their nodes.
    pub(crate) fn lease_end(&self, answers: &Answers, now: Ticks) -> Option<Ticks> {
        let received = lock(&self.received);
        answers.lease_end(now, |voter, heartbeat| {
            let epoch = received.of.get(&node_of(voter)).and_then(|it| it.epoch.as_ref());
            let is_bound = |epoch: &&Epoch| {
                heartbeat > epoch.known_at || cfg!(mutant = "counts_support_without_heartbeat")
            };
            epoch.filter(is_bound).map_or(heartbeat, |epoch| epoch.asked_at.max(heartbeat))
        })
    }

    /// Has the nodes of a leader's voters asked for support, because a read needs a lease.
    pub(crate) fn want(&self, answers: &Answers, now: Ticks) {
        let mut received = lock(&self.received);
        for voter in answers.voters() {
            received.of.entry(node_of(voter)).or_default().wanted_at = now;
            received.asks_at.get_or_insert(now);
        }
    }

    /// Returns when questions are due.
    pub(crate) fn next_deadline(&self) -> Option<Ticks> {
        lock(&self.received).asks_at
    }

    /// Returns the questions that are due, and their nodes.
    pub(crate) fn take_questions(&self, now: Ticks) -> Vec<(ReplicaId, Bytes)> {
        let mut received = lock(&self.received);
        if received.asks_at.is_none_or(|at| at > now) {
            return Vec::new();
        }
        let wanted = received.of.iter().filter(|(_, supporter)| self.is_wanted(supporter, now));
        let question = encode_numbers(QUESTION, &[self.process, now.0]);
        let questions: Vec<_> = wanted.map(|(node, _)| (*node, question.clone())).collect();
        let interval = (self.timeout_ticks / QUESTIONS_PER_TIMEOUT).max(1);
        received.asks_at = (!questions.is_empty()).then(|| now.after(interval));
        questions
    }

    /// A node that does not answer is asked only for one timeout after the last read, because the
    /// questions may still arrive and delay its elections.
    fn is_wanted(&self, supporter: &Supporter, now: Ticks) -> bool {
        let is_recent = |epoch: &Epoch| now < epoch.asked_at.after(self.timeout_ticks);
        let timeouts =
            if supporter.epoch.as_ref().is_some_and(is_recent) { WANTED_TIMEOUTS } else { 1 };
        now < supporter.wanted_at.after(timeouts * self.timeout_ticks)
    }

    /// Handles a message of another node, and returns the answer if it is a question. One that
    /// cannot be read counts as lost.
    pub(crate) fn receive(&self, from: ReplicaId, bytes: &[u8], now: Ticks) -> Option<Bytes> {
        let mut reader = Reader::new(bytes);
        let (kind, process, sent) =
            (reader.u8().ok()?, reader.varint().ok()?, reader.varint().ok()?);
        if kind == QUESTION {
            return Some(encode_numbers(ANSWER, &[process, sent, self.give(from, now)]));
        }
        let epoch = reader.varint().ok()?;
        if process == self.process && Ticks(sent) <= now {
            self.count(from, epoch, Ticks(sent), now);
        }
        None
    }

    /// Renews the promises of all replicas that are bound to a node; returns the epoch.
    fn give(&self, to: ReplicaId, now: Ticks) -> u64 {
        let mut given = lock(&self.given);
        let given =
            given.entry(to).or_insert(Given { epoch: self.process, at: None, earlier_at: None });
        given.at = Some(now);
        given.epoch
    }

    /// Counts the answer to a question, unless a later one has overtaken it.
    fn count(&self, from: ReplicaId, number: u64, asked_at: Ticks, now: Ticks) {
        let mut received = lock(&self.received);
        let Some(supporter) = received.of.get_mut(&from) else { return };
        match &mut supporter.epoch {
            Some(known) if known.asked_at >= asked_at => {}
            Some(known) if known.number == number => known.asked_at = asked_at,
            other => *other = Some(Epoch { number, known_at: now, asked_at }),
        }
    }

    /// Returns the binding of a replica that hears a leader on a node.
    pub(crate) fn bind(&self, node: ReplicaId) -> Binding {
        Binding { node, epoch: lock(&self.given).get(&node).map_or(self.process, |it| it.epoch) }
    }

    /// Returns true if a replica would still have to wait if it withdrew now.
    pub(crate) fn is_promised(&self, binding: Binding, now: Ticks) -> bool {
        let last = lock(&self.given).get(&binding.node).and_then(|given| {
            given.at.filter(|_| given.epoch == binding.epoch).or(given.earlier_at)
        });
        last.is_some_and(|at| now < at.after(self.timeout_ticks))
    }

    /// Ends the epoch of a binding, unless another replica has. Returns a time after which no
    /// question was answered in it; `None` if none ever was.
    pub(crate) fn withdraw(&self, binding: Binding) -> Option<Ticks> {
        let mut given = lock(&self.given);
        let given = given.get_mut(&binding.node)?;
        if given.epoch == binding.epoch {
            given.earlier_at = given.at.take().or(given.earlier_at);
            given.epoch =
                given.epoch.wrapping_add((!cfg!(mutant = "supports_after_a_vote")).into());
        }
        given.earlier_at.filter(|_| !cfg!(mutant = "votes_against_support"))
    }
}
