//! The questions for the time of the cluster: one for all groups of a node.
//!
//! ```text
//!   groups 3, 7 and 9      node                            leader of the first group
//!     │ want the time ────► │ Question {1, at least 40} ────► │
//!     │ 3 again, 12 ──────► │ (wait)                          │
//!     │ ◄─────────────────  │ ◄────────────── Answer {1, 70} ─│
//!                           │ Question {2, at least 0} ─────► │
//!
//!   message   | 1 | id | at least |    | 2 | id | timestamp | reserved |     varints
//! ```
//!
//! What arrives while a question is under way waits for the next one: the answer to the first may
//! be older than a commit that was acknowledged meanwhile.
//!
//! An answer also has the number of timestamps reserved after its own ([`Teller`]). Older programs
//! neither send nor read that number.
//!
//! The messages are sent under the number [`TIME`], which no group has. A lost one is sent again.

use std::collections::BTreeSet;

use base::Timestamp;
use base::codec::{Reader, put_varint};
use bytes::Bytes;
use raft::{ReplicaId, Ticks};

use super::{Node, Output};
use crate::options::FIRST_GROUP;
use crate::replica::{Replica, Teller, ToldTime};

/// Takes the place of a group in messages about the time, comparisons and support.
pub const TIME: u64 = 0;

const QUESTION: u8 = 1;
const ANSWER: u8 = 2;

/// Room for the longest message.
const MESSAGE_BYTES: usize = 24;

/// A bit of the numbers of questions that threads ask by themselves.
const FOR_THREADS: u64 = 1 << 63;

/// Questions of the groups of a node.
pub(super) struct Questions {
    /// Groups that want the time. Some may have lost their leadership since.
    wanting: BTreeSet<u64>,
    /// The question that is under way.
    open: Option<Open>,
    /// When the first question was sent of those that have had no answer.
    unanswered_since: Option<Ticks>,
    /// Begins at a random number, so that no answer to an earlier process is taken for one to this.
    next: u64,
    /// The time that the cluster has reached, and until when that is relied on. Not for long,
    /// because a node that a recovery gives up has to stop acknowledging commits.
    pub(super) reached: Timestamp,
    reached_until: Ticks,
}

struct Open {
    id: u64,
    groups: Vec<u64>,
    at_least: Timestamp,
    /// When it is replaced by a new one. Until then a slow answer counts, and an older one must
    /// not: see [`Questions::reached`].
    ends_at: Ticks,
    /// When it is sent again, because it may be lost.
    until: Ticks,
}

impl Questions {
    pub(super) fn new(seed: u64) -> Questions {
        Questions {
            wanting: BTreeSet::new(),
            open: None,
            unanswered_since: None,
            next: seed >> 1,
            reached: Timestamp::ZERO,
            reached_until: Ticks(0),
        }
    }

    /// Leaves some ticks out of [`Node::lacks_time_since`].
    pub(super) fn excuse(&mut self, ticks: u64, now: Ticks) {
        self.unanswered_since = self.unanswered_since.map(|since| since.after(ticks).min(now));
    }
}

impl Node {
    /// Sends the question of the groups that want the time, and the answers of the first group.
    /// Returns true if an answer has come from this very node.
    pub(super) fn keep_time(&mut self, out: &mut Vec<Output>) -> bool {
        let reached = self.time.reached;
        let mut is_answered = false;
        if self.now < self.time.reached_until {
            for group in &self.touched {
                let replica = self.replicas.get_mut(group);
                is_answered |= replica.is_some_and(|replica| replica.time_reached(reached, out));
            }
        }
        let replicas = self
            .touched
            .iter()
            .filter(|group| self.replicas.get(group).is_some_and(Replica::wants_time));
        self.time.wanting.extend(replicas);
        if let Some(open) = self.time.open.take_if(|open| open.until <= self.now) {
            if open.ends_at <= self.now {
                self.time.wanting.extend(open.groups);
            } else {
                self.send_question(open, out);
                is_answered |= self.time.open.is_none();
            }
        }
        if self.time.open.is_none() && !self.time.wanting.is_empty() {
            self.ask_time(out);
            is_answered |= self.time.open.is_none();
        }
        let Some(first) = self.replicas.get_mut(&FIRST_GROUP) else { return is_answered };
        for answer in first.take_answers() {
            if answer.to == self.options.id {
                self.time_came(answer.id, answer.time, out);
                is_answered = true;
            } else {
                let bytes = encode_answer(answer.id, answer.time);
                out.push(Output::send(TIME, answer.to, bytes));
            }
        }
        is_answered
    }

    fn ask_time(&mut self, out: &mut Vec<Output>) {
        let id = self.time.next;
        self.time.next += 1;
        let mut at_least = Timestamp::ZERO;
        let groups: Vec<u64> = std::mem::take(&mut self.time.wanting).into_iter().collect();
        for group in &groups {
            if let Some(replica) = self.replicas.get_mut(group) {
                at_least = at_least.max(replica.ask_time());
            }
        }
        self.time.unanswered_since.get_or_insert(self.now);
        let ends_at = self.now.after(2 * self.options.raft.election_timeout_ticks);
        self.send_question(Open { id, groups, at_least, ends_at, until: self.now }, out);
    }

    fn send_question(&mut self, open: Open, out: &mut Vec<Output>) {
        let (id, at_least) = (open.id, open.at_least);
        let until = self.now.after(2 * self.options.raft.heartbeat_ticks.max(1));
        self.time.open = Some(Open { until, ..open });
        let first = self.replica(FIRST_GROUP);
        let told = first.and_then(Replica::teller).and_then(|it| it.tell(at_least, self.wall_ms));
        let (own, leader) = (self.options.id, first.and_then(Replica::leader));
        match leader {
            _ if let Some(time) = told => self.time_came(id, time, out),
            Some(leader) if leader == own => {
                if let Some(first) = self.touch(FIRST_GROUP) {
                    first.tell_time(own, id, at_least, out);
                }
            }
            Some(to) => {
                out.push(Output::send(TIME, to, encode(QUESTION, id, at_least).into()));
            }
            None => {}
        }
    }

    /// Handles a message about the time.
    pub(super) fn receive_time(&mut self, from: ReplicaId, bytes: &Bytes, out: &mut Vec<Output>) {
        match decode(bytes) {
            Some((QUESTION, id, at_least)) => {
                if let Some(first) = self.touch(FIRST_GROUP) {
                    first.tell_time(from, id, at_least.ts, out);
                }
            }
            Some((ANSWER, id, time)) => self.time_came(id, time, out),
            _ => out.push(Output::Trace(format!("node {from} says something else about the time"))),
        }
    }

    /// Takes a time that the cluster has reached, from an answer that another thread has got.
    pub fn learn_time(&mut self, reached: Timestamp) {
        if reached > self.time.reached {
            self.time.reached = reached;
            self.time.reached_until = self.now.after(self.options.raft.election_timeout_ticks);
        }
    }

    fn time_came(&mut self, id: u64, time: ToldTime, out: &mut Vec<Output>) {
        let Some(open) = self.time.open.take_if(|open| open.id == id) else { return };
        self.time.unanswered_since = None;
        self.learn_time(time.reached);
        for group in open.groups {
            if let Some(replica) = self.touch(group) {
                replica.time_came(time.ts, out);
            }
        }
    }

    /// Returns since when this node has asked for the time in vain. It asks until it is answered.
    pub fn lacks_time_since(&self) -> Option<Ticks> {
        self.time.unanswered_since
    }

    /// Returns when a question is sent again.
    pub(super) fn time_deadline(&self) -> Option<Ticks> {
        self.time.open.as_ref().map(|open| open.until)
    }
}

impl Teller {
    /// Answers a message of another node, if it is a question for the time. `None` if a step of the
    /// node has to handle the message.
    pub fn answer(&self, message: &[u8], wall_ms: u64) -> Option<Bytes> {
        let (_, id, at_least) = decode(message).filter(|(kind, ..)| *kind == QUESTION)?;
        Some(encode_answer(id, self.tell(at_least.ts, wall_ms)?))
    }
}

/// Returns a question for the time, which any node may send to the leader of the first group. The
/// replicas of a node have numbers of their own for theirs.
pub fn ask_time(id: u64) -> Bytes {
    encode(QUESTION, id | FOR_THREADS, Timestamp::ZERO).into()
}

/// Returns the number of such a question and the answer, if the message is one.
pub fn told_time(message: &[u8]) -> Option<(u64, ToldTime)> {
    let (_, id, time) = decode(message).filter(|(kind, ..)| *kind == ANSWER)?;
    (id & FOR_THREADS != 0).then_some((id & !FOR_THREADS, time))
}

fn encode(kind: u8, id: u64, ts: Timestamp) -> Vec<u8> {
    let mut out = Vec::with_capacity(MESSAGE_BYTES);
    out.push(kind);
    put_varint(&mut out, id);
    put_varint(&mut out, ts.raw());
    out
}

fn encode_answer(id: u64, time: ToldTime) -> Bytes {
    let mut out = encode(ANSWER, id, time.ts);
    put_varint(&mut out, time.reached.raw() - time.ts.raw());
    out.into()
}

fn decode(bytes: &[u8]) -> Option<(u8, u64, ToldTime)> {
    let mut reader = Reader::new(bytes);
    let kind = reader.u8().ok()?;
    let (id, ts) = (reader.varint().ok()?, reader.varint().ok()?);
    let reserved = if reader.rest().is_empty() { 0 } else { reader.varint().ok()? };
    let [ts, reached] = [ts, ts.checked_add(reserved)?].map(Timestamp::from_raw);
    Some((kind, id, ToldTime { ts, reached }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_survive_the_round_trip_and_no_cut_does() {
        let [ts, reached] = [1 << 45, (1 << 45) + 128].map(Timestamp::from_raw);
        let question = encode(QUESTION, 300, ts);
        assert_eq!(decode(&question), Some((QUESTION, 300, ToldTime { ts, reached: ts })));
        assert!((0..question.len()).all(|len| decode(&question[..len]).is_none()));
        let answer = encode_answer(300, ToldTime { ts, reached });
        assert_eq!(decode(&answer), Some((ANSWER, 300, ToldTime { ts, reached })));
        let cut: Vec<_> = (0..answer.len()).filter_map(|len| decode(&answer[..len])).collect();
        let older = (ANSWER, 300, ToldTime { ts, reached: ts });
        assert_eq!(cut, [older], "only where the answer of an older program ends");
    }
}
