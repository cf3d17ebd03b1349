//! One order of timestamps for all groups of the cluster. The leader of the first group issues
//! them. Its clock makes them readable, and orders nothing.
//!
//! ```text
//!   leader of a group                                  leader of the first group
//!     │ Begin, or a commit that has read nothing
//!     │ ──────────────────────────── the time? ───────► it still leads: everything that was
//!     │ ◄──────────────────────────────── 70 ────────── acknowledged, anywhere, is at or below 70
//!     │ lets 70 pass: its later commits are above it
//!     │ Begun at 70, or the commit gets 71
//!     │ ─ ─ ─ proposed ─ ─ ─ ─ ─ ─ ─ at least 71 ─────► lets 71 pass: later answers are not below
//!     │ applied, and the time is 71: acknowledged ◄───
//! ```
//!
//! So if one transaction is acknowledged before another begins, on whatever shards, the second one
//! gets a later timestamp. Two questions are all that this takes, and neither waits for the log:
//! the second one is on its way while the entry is replicated. A transaction that began with a
//! fresh timestamp needs the second one only, and a commit with a reserved timestamp does not need
//! that ([`super::teller`]).
//!
//! While there is one group, none of this happens.
//!
//! # Reading at a timestamp
//! A leader may have applied less than what has been issued. Before it reads at such a timestamp,
//! it lets it pass, makes sure that it still leads, and waits until everything up to there is
//! decided. The promise is in its memory only: the next leader starts after a fresh timestamp.
//!
//! A read of one key by itself needs the time, too, although its leader has the newest value. If it
//! let nothing pass, an older transaction could write the key afterwards at an early timestamp. A
//! snapshot would then show that write, and lack a commit that was acknowledged before the read.
//!
//! # Invariants
//! * No answer is below what any group had acknowledged when it was asked for.
//! * No answer is above the applied ceiling of the first group, where its next leader starts, and
//!   nothing above it is visible there.
//!
//! # Not here
//! How the questions of all groups of a node become one ([`crate::node`]).

use base::Timestamp;
use raft::{ReplicaId, Role, Term};

use super::commits::Leading;
use super::{Replica, ToldTime};
use crate::node::Output;
use crate::options::FIRST_GROUP;
use crate::request::{Request, Response};

/// What a leader knows of the time, and what waits for it.
#[derive(Debug, Default)]
pub(super) struct Time {
    /// The highest timestamp that is known to have been issued.
    known: Timestamp,
    /// Reads at or below this timestamp give what they will always give.
    sure: Timestamp,
    /// In which term this leader has asked for the timestamp after which it starts, and the answer.
    start: Option<(Term, Option<Timestamp>)>,
    /// That question was sent. The answer to an earlier one may be below a timestamp that the last
    /// log of this leader has let pass meanwhile.
    has_asked_start: bool,
    /// Requests that arrived after the last question was sent, and those that wait for its answer.
    next: Vec<(u64, Request)>,
    asked: Vec<(u64, Request)>,
    /// True while those are handled that have waited for the answer.
    is_fresh: bool,
    openings: Vec<Opening>,
    questions: Vec<Question>,
    answers: Vec<Answer>,
}

impl Time {
    /// Releases the memory of empty queues.
    pub(super) fn shrink_to_fit(&mut self) {
        self.next.shrink_to_fit();
        self.asked.shrink_to_fit();
        self.openings.shrink_to_fit();
        self.questions.shrink_to_fit();
        self.answers.shrink_to_fit();
    }
}

/// A read at a timestamp that is not sure yet.
#[derive(Debug)]
struct Opening {
    ts: Timestamp,
    /// The read that confirms the leadership; none once it has.
    read: Option<u64>,
    id: u64,
    request: Request,
}

/// A question to the leader of the first group.
#[derive(Debug)]
struct Question {
    from: ReplicaId,
    id: u64,
    at_least: Timestamp,
    /// The read that confirms the leadership; none once it has.
    read: Option<u64>,
}

/// The answer to a question.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Answer {
    /// The node that has asked.
    pub(crate) to: ReplicaId,
    /// The number of its question.
    pub(crate) id: u64,
    pub(crate) time: ToldTime,
}

impl Time {
    pub(super) fn len(&self) -> usize {
        self.next.len() + self.asked.len() + self.openings.len()
    }

    /// Returns the requests that wait.
    pub(super) fn requests(&self) -> impl Iterator<Item = &Request> {
        let waiting = self.next.iter().chain(&self.asked).map(|(_, request)| request);
        waiting.chain(self.openings.iter().map(|opening| &opening.request))
    }
}

/// The side of the leader that asks.
impl Replica {
    /// Returns the timestamp after which this new leader starts; none while it waits for it.
    pub(super) fn starts_after(&mut self) -> Option<Timestamp> {
        if let Some(issued) = self.leads_on.take() {
            // After a split the same leader goes on: it knows what it has issued.
            self.time.known = issued;
            return Some(issued);
        }
        let last_ts = self.state.last_ts;
        if self.group == FIRST_GROUP {
            let is_below = cfg!(mutant = "begins_below_ceiling");
            let last = if is_below { last_ts } else { self.state.ceiling.max(last_ts) };
            // Another leader may have told other groups a time up to the ceiling.
            self.time.known = if self.has_others() { last } else { Timestamp::ZERO };
            return Some(last);
        }
        let term = self.raft.term();
        match self.time.start {
            Some((of, ts)) if of == term => ts.map(|ts| ts.max(last_ts)),
            _ => {
                (self.time.start, self.time.has_asked_start) = (Some((term, None)), false);
                None
            }
        }
    }

    /// Returns true if this leader has a question for the leader of the first group.
    pub(crate) fn wants_time(&self) -> bool {
        let waits_to_start =
            matches!(self.time.start, Some((term, None)) if term == self.raft.term());
        let is_ahead = || self.leading.as_ref().is_some_and(|it| it.awaits_time());
        self.group != FIRST_GROUP
            && self.raft.role() == Role::Leader
            && (waits_to_start || !self.time.next.is_empty() || is_ahead())
    }

    /// Records that the question is sent now; returns the timestamp that the answer has to reach.
    pub(crate) fn ask_time(&mut self) -> Timestamp {
        let next = std::mem::take(&mut self.time.next);
        self.time.asked.extend(next);
        self.time.has_asked_start = self.time.start.is_some();
        match &self.leading {
            Some(leading) => leading.awaited_time().unwrap_or_default(),
            // What an earlier leader has committed, and perhaps not acknowledged, this one will.
            None => self.state.last_ts,
        }
    }

    /// Takes the answer to a question that was sent after the last call of [`Replica::ask_time`].
    pub(crate) fn time_came(&mut self, ts: Timestamp, out: &mut Vec<Output>) {
        self.time.known = self.time.known.max(ts);
        // After a split or a merge, the answer to an earlier question may come, and be too low.
        if let Some((_, start @ None)) = &mut self.time.start
            && self.time.has_asked_start
            && ts >= self.state.last_ts
        {
            *start = Some(ts);
        }
        if let Some(leading) = &self.leading {
            leading.set_time(ts);
        }
        self.time.is_fresh = true;
        for (id, request) in std::mem::take(&mut self.time.asked) {
            match request {
                Request::Begin => self.make_sure(ts, id, request, out),
                Request::Get { read_ts, .. } | Request::Scan { read_ts, .. } => {
                    self.read_at(id, read_ts, request, out);
                }
                _ => {
                    if let Some(leading) = &self.leading {
                        leading.pass(ts);
                    }
                    self.order_at(id, request, out);
                }
            }
        }
        self.time.is_fresh = false;
        self.answer_visible(out);
        self.settle(out);
    }

    /// Confirms the commits that wait for the time, if the cluster has reached all of them with
    /// `ts`. Returns true if it did.
    pub(crate) fn time_reached(&mut self, ts: Timestamp, out: &mut Vec<Output>) -> bool {
        let is_enough = |it: &&Leading| it.awaited_time().is_some_and(|awaited| awaited <= ts);
        let Some(leading) = self.leading.as_deref().filter(is_enough) else { return false };
        leading.set_time(ts);
        self.answer_visible(out);
        self.settle(out);
        true
    }

    /// Has a request wait for a fresh timestamp.
    pub(super) fn wait_for_time(&mut self, id: u64, request: Request) {
        self.time.next.push((id, request));
    }

    /// Returns the highest timestamp that it knows to have been issued.
    pub(super) fn known_time(&self) -> Timestamp {
        let told = self.teller().map(|teller| teller.known());
        self.time.known.max(told.unwrap_or_default())
    }

    /// Returns true if other groups were split off from this one.
    pub(super) fn has_others(&self) -> bool {
        self.state.epoch > 1
    }

    /// Returns true if reads at a timestamp give what they will always give.
    pub(super) fn is_sure(&self, ts: Timestamp) -> bool {
        let has_passed = ts <= self.time.sure || cfg!(mutant = "reads_without_fence");
        ts <= self.state.last_ts || has_passed && self.leading.is_some()
    }

    /// Begins a transaction of the first group, if other groups may be ahead of what is applied
    /// here. Returns false if none is.
    pub(super) fn begin_ahead(&mut self, id: u64, out: &mut Vec<Output>) -> bool {
        let known = self.known_time();
        let is_ahead = self.leading.is_some() && known > self.state.last_ts;
        if is_ahead {
            self.make_sure(known, id, Request::Begin, out);
        }
        is_ahead
    }

    /// Reads at a timestamp that is not applied yet, if it has been issued. Returns the request if
    /// this replica cannot tell.
    pub(super) fn read_ahead(
        &mut self,
        id: u64,
        ts: Timestamp,
        request: Request,
        out: &mut Vec<Output>,
    ) -> Option<Request> {
        if self.leading.is_none() {
            return Some(request);
        }
        if ts <= self.known_time() {
            self.make_sure(ts, id, request, out);
            return None;
        }
        // A client may have begun elsewhere a moment ago. But if the timestamp is a mistake, it
        // must not become the time of the cluster.
        if self.group == FIRST_GROUP || self.time.is_fresh {
            return Some(request);
        }
        self.wait_for_time(id, request);
        None
    }

    /// Makes sure of a timestamp that has been issued, and answers the request then.
    pub(super) fn make_sure(
        &mut self,
        ts: Timestamp,
        id: u64,
        request: Request,
        out: &mut Vec<Output>,
    ) {
        let Some(leading) = &self.leading else {
            return out.push(Output::Reply { id, response: self.not_leader() });
        };
        leading.pass(ts);
        let read = self.reads.next_id();
        self.time.openings.push(Opening { ts, read: Some(read), id, request });
        self.confirm_leadership(read);
    }

    /// Records that this replica led when a read was asked for. Returns false if the read is not
    /// one of this module.
    pub(super) fn confirm_time(&mut self, read: u64, out: &mut Vec<Output>) -> bool {
        let openings = self.time.openings.iter_mut().map(|opening| &mut opening.read);
        let questions = self.time.questions.iter_mut().map(|question| &mut question.read);
        let Some(waiting) = openings.chain(questions).find(|of| **of == Some(read)) else {
            return false;
        };
        *waiting = None;
        self.serve_openings(out);
        self.answer_questions();
        true
    }

    /// Handles the failure of a read. Returns false if it is not one of this module.
    pub(super) fn lose_time(&mut self, read: u64, out: &mut Vec<Output>) -> bool {
        let questions = self.time.questions.len();
        // The asking node repeats its question.
        self.time.questions.retain(|question| question.read != Some(read));
        let opening = self.time.openings.iter().position(|opening| opening.read == Some(read));
        if let Some(at) = opening {
            let Opening { id, .. } = self.time.openings.remove(at);
            out.push(Output::Reply { id, response: self.not_leader() });
        }
        opening.is_some() || questions != self.time.questions.len()
    }

    /// Answers the reads whose timestamps are sure now.
    pub(super) fn serve_openings(&mut self, out: &mut Vec<Output>) {
        let Some(visible) = self.leading.as_ref().map(|leading| leading.visible()) else { return };
        let is_sure = |opening: &mut Opening| opening.read.is_none() && opening.ts <= visible;
        let ready: Vec<_> = self.time.openings.extract_if(.., is_sure).collect();
        for Opening { ts, id, request, .. } in ready {
            self.time.sure = self.time.sure.max(ts);
            match request {
                Request::Begin => {
                    out.push(Output::Reply { id, response: Response::Begun { read_ts: ts } });
                }
                Request::Get { .. } | Request::Scan { .. } => self.read_at(id, ts, request, out),
                request => self.order_for(id, request, out),
            }
        }
    }

    /// Drops requests that wait for a timestamp; returns their ids.
    pub(super) fn take_waiting(&mut self, is_it: impl Fn(&Request) -> bool) -> Vec<u64> {
        let Time { next, asked, openings, .. } = &mut self.time;
        let waiting = next.extract_if(.., |(_, request)| is_it(request));
        let waiting = waiting.chain(asked.extract_if(.., |(_, request)| is_it(request)));
        let opening = openings.extract_if(.., |opening| is_it(&opening.request));
        waiting.map(|(id, _)| id).chain(opening.map(|opening| opening.id)).collect()
    }

    /// Answers everything that waits, because the leadership has ended.
    pub(super) fn forget_time(&mut self, out: &mut Vec<Output>) {
        let Time { next, asked, openings, .. } = std::mem::take(&mut self.time);
        let waiting = next.into_iter().chain(asked).map(|(id, _)| id);
        let response = self.not_leader();
        for id in waiting.chain(openings.into_iter().map(|opening| opening.id)) {
            out.push(Output::Reply { id, response: response.clone() });
        }
    }
}

/// The side of the first group.
impl Replica {
    /// Takes a question for the time, which has reached at least `at_least`.
    pub(crate) fn tell_time(
        &mut self,
        from: ReplicaId,
        id: u64,
        at_least: Timestamp,
        out: &mut Vec<Output>,
    ) {
        // Other groups read no clock, so this is how the times in their timestamps go on.
        let at_least = at_least.max(Timestamp::from_parts(self.stamp_ms(), 0));
        if self.leading.is_none() {
            return;
        }
        let read = self.reads.next_id();
        self.time.questions.push(Question { from, id, at_least, read: Some(read) });
        self.confirm_leadership(read);
        self.settle(out);
    }

    /// Answers the questions for which it is certain that this replica leads.
    pub(super) fn answer_questions(&mut self) {
        let Some(teller) = self.leading.as_ref().and_then(|it| it.teller.as_ref()) else { return };
        let (Time { questions, answers, .. }, wall_ms) = (&mut self.time, self.wall_ms);
        questions.retain(|question| {
            let is_sure = question.read.is_none();
            // Not before the ceiling allows it: what is visible here must be so at the next leader.
            let time = is_sure.then(|| teller.tell_sure(question.at_least, wall_ms)).flatten();
            answers.extend(time.map(|time| Answer { to: question.from, id: question.id, time }));
            time.is_none()
        });
    }

    /// Returns the timestamp that the ceiling has to reach for the questions that wait.
    pub(super) fn asked_time(&self) -> Timestamp {
        self.time.questions.iter().map(|question| question.at_least).max().unwrap_or_default()
    }

    /// Returns the answers that are to be sent.
    pub(crate) fn take_answers(&mut self) -> Vec<Answer> {
        std::mem::take(&mut self.time.answers)
    }
}
