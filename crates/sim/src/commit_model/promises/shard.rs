//! A shard: its log, the requests that wait at its leader, and the leader's questions for the time.
//!
//! ```text
//!   request ─► blind? wait for ─► evaluate ─► hold the answer until the entries so far
//!              a fresh time        │   ▲      are committed, and the oracle has reached
//!                                 blocked     their timestamps
//! ```
//!
//! Raft is a list of entries, of which a prefix is committed. A new leader keeps that prefix and
//! some more. Requests that wait at the old one get no answer, so their senders repeat them.

use super::Ts;
use super::follower::Follower;
use super::keys::Keys;
use super::leader::Leader;
use super::message::{Address, Caller, Calls, Out, Request, Response};
use super::mutant::Mutant;
use super::state::{Entry, State};

#[derive(Debug)]
pub(super) struct Shard {
    pub(super) log: Vec<(Ts, Entry)>,
    /// Number of committed entries, and the state after them.
    pub(super) committed: usize,
    pub(super) state: State,
    pub(super) follower: Follower,
    leader: Leader,
    waiting: Waiting,
}

/// What waits at a leader.
#[derive(Debug, Default)]
struct Waiting {
    /// The oracle's last answer. A new leader serves nothing until it has one.
    time: Option<Ts>,
    /// The question for the time that is under way.
    question: Calls,
    /// Requests that wait for its answer.
    asked: Vec<(Caller, Request)>,
    /// Requests that came after it was sent. They wait for the next one, because its answer may be
    /// older than a commit that was acknowledged before they came.
    next: Vec<(Caller, Request)>,
    blocked: Vec<(Caller, Request)>,
    held: Vec<Held>,
}

/// An answer that depends on the log up to an entry.
#[derive(Debug)]
struct Held {
    index: usize,
    ts: Ts,
    caller: Caller,
    response: Response,
}

impl Shard {
    pub(super) fn new(state: State) -> Shard {
        let (follower, leader) = (Follower::new(state.clone()), Leader::new(state.clone()));
        let waiting = Waiting::default();
        Shard { log: Vec::new(), committed: 0, state, follower, leader, waiting }
    }

    pub(super) fn request(&mut self, caller: Caller, request: Request, out: &mut Out) {
        // A transaction that has read has a fresh timestamp. For any other, the shard with the
        // record asks, or it could commit below what was acknowledged before it began.
        let is_blind = matches!(request, Request::Commit { part, .. } | Request::Promise(part)
            if part.read_ts.is_none() && part.has_record() && !out.is(Mutant::BlindWithoutTime));
        if is_blind || self.waiting.time.is_none() {
            self.waiting.next.push((caller, request));
        } else if self.waiting.blocked.iter().all(|(known, _)| *known != caller) {
            self.waiting.blocked.push((caller, request));
        }
        self.work(out);
    }

    pub(super) fn time_came(&mut self, id: u32, ts: Ts, out: &mut Out) {
        let waiting = &mut self.waiting;
        if waiting.question.end(id).is_none() {
            return;
        }
        // Reads at the last leader have left no trace in the log, but none was above this time.
        let is_start = waiting.time.is_none() && !out.is(Mutant::LeaderStartsWithoutTime);
        let is_awaited = waiting.time.is_some() && !waiting.asked.is_empty();
        if is_start || is_awaited {
            self.leader.pass(ts);
        }
        waiting.time = waiting.time.max(Some(ts));
        waiting.blocked.append(&mut waiting.asked);
        self.work(out);
    }

    /// Evaluates the requests that can go on, sends the answers that are due, asks for the time.
    fn work(&mut self, out: &mut Out) {
        loop {
            let blocked = std::mem::take(&mut self.waiting.blocked);
            let count = blocked.len();
            blocked.into_iter().for_each(|(caller, request)| self.evaluate(caller, request, out));
            if self.waiting.blocked.len() == count {
                break;
            }
        }
        let Waiting { time, question, asked, next, held, .. } = &mut self.waiting;
        let is_reached = |ts| Some(ts) <= *time;
        let is_early = out.is(Mutant::AnswersBeforeTime);
        let is_due = |it: &mut Held| it.index <= self.committed && (is_reached(it.ts) || is_early);
        held.extract_if(.., is_due).for_each(|it| out.reply(it.caller, it.response));
        let at_least = self.leader.state.last_ts;
        if question.is_empty() && (!next.is_empty() || !is_reached(at_least)) {
            asked.append(next);
            question.call(Address::Oracle, Request::Time { at_least }, out);
        }
    }

    fn evaluate(&mut self, caller: Caller, request: Request, out: &mut Out) {
        // A split ends the log. The sender will repeat the request, perhaps to the other half.
        if self.is_splitting() {
            return;
        }
        let response = match request {
            Request::Close { ts } => {
                self.leader.pass(ts);
                Some(Response::Closed { index: self.log.len(), ts })
            }
            _ => self.leader.evaluate(request, out),
        };
        self.log.append(&mut self.leader.proposed);
        let (index, ts) = (self.log.len(), self.leader.state.last_ts);
        match response {
            Some(response) => self.waiting.held.push(Held { index, ts, caller, response }),
            None => self.waiting.blocked.push((caller, request)),
        }
    }

    /// Commits the next entry. Returns the new shard if it is a split.
    pub(super) fn commit(&mut self, out: &mut Out) -> Option<Shard> {
        let right = self.apply_next(out);
        if right.is_some() {
            self.lead_anew();
        }
        self.work(out);
        right
    }

    /// Elects another leader, which has `kept` of the entries that are not committed.
    pub(super) fn elect(&mut self, kept: usize, out: &mut Out) -> Option<Shard> {
        out.count("elections");
        if self.leader.locks.iter().any(Option::is_some) {
            out.count("locks lost with a leader");
        }
        self.log.truncate(self.committed + kept);
        let mut right = None;
        for _ in 0..kept {
            right = self.apply_next(out);
        }
        self.lead_anew();
        right
    }

    fn lead_anew(&mut self) {
        (self.leader, self.waiting) = (Leader::new(self.state.clone()), Waiting::default());
    }

    fn apply_next(&mut self, out: &mut Out) -> Option<Shard> {
        let (ts, entry) = self.log[self.committed];
        self.committed += 1;
        let right = if let Entry::Split(keys) = entry {
            out.count("splits");
            let mut right = self.state.clone();
            right.keep(keys);
            right.last_ts = ts;
            if out.is(Mutant::SplitForgetsRefusals) {
                right.refused.clear();
            }
            Some(Shard::new(right))
        } else {
            None
        };
        out.facts.extend(self.state.apply(ts, entry, out.mutant));
        right
    }

    /// Gives some keys to a new shard, unless there is a promise: that has one end, so it must not
    /// have two halves.
    pub(super) fn split(&mut self, right: Keys, out: &mut Out) {
        if self.leader.state.promises.is_empty() || out.is(Mutant::SplitsWithPromises) {
            self.propose(Entry::Split(right), out);
        }
    }

    /// Raises the watermark. It does not wait for promises or readers: retention may end any time.
    pub(super) fn collect(&mut self, watermark: Ts, out: &mut Out) {
        if watermark <= self.leader.state.watermark {
            return;
        }
        if out.is(Mutant::WatermarkPerNode) {
            self.leader.state.watermark = watermark;
            return;
        }
        self.leader.pass(watermark);
        self.propose(Entry::Collect(watermark), out);
    }

    fn propose(&mut self, entry: Entry, out: &mut Out) {
        if self.waiting.time.is_some() && !self.is_splitting() {
            self.leader.propose(entry, out);
            self.log.append(&mut self.leader.proposed);
            self.work(out);
        }
    }

    fn is_splitting(&self) -> bool {
        self.leader.state.keys != self.state.keys
    }

    /// Repeats the question for the time.
    pub(super) fn time_out(&mut self, out: &mut Out) {
        self.waiting.question.repeat(out);
    }

    /// Ends the leases of all locks. This also ends deadlocks.
    pub(super) fn expire_locks(&mut self, out: &mut Out) {
        self.leader.locks.fill(None);
        self.work(out);
    }
}
