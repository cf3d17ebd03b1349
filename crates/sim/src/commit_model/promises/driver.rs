//! The node that drives one attempt to commit in several shards (`cluster::node::commits`).
//!
//! ```text
//!   first attempt   Promise to all ──────► all have promised: committed, at the latest `since`
//!   any other       Promise to the others ──────► Commit to the shard with the record, after them
//!   a refusal       Settle: the record says how the transaction has ended
//! ```
//!
//! Only the first attempt takes one round, because two drivers do not know of each other: one could
//! give up and abort while the other counts all promises and acknowledges.

use super::Ts;
use super::keys::Keys;
use super::message::{Address, Caller, Calls, Out, Outcome, Part, Request, Response};
use super::mutant::Mutant;

#[derive(Debug)]
pub(super) struct Driver {
    client: Caller,
    /// The part with the record. It has a key of each other part.
    first: Part,
    step: Step,
    /// Some response may be to a request that arrived twice.
    is_unsure: bool,
    /// Empty once the driver has answered or crashed.
    pub(super) calls: Calls,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Waits for promises; the latest so far is from this timestamp.
    Promises(Ts),
    /// The shard with the record was asked to commit.
    Decision,
    /// The record was asked for. If it says "aborted", the client gets this answer.
    Record(Response),
}

impl Driver {
    /// Cuts a transaction into parts for the shards of this moment, and asks for the promises.
    pub(super) fn new(
        client: Caller,
        whole: Part,
        is_first: bool,
        shards: &[Keys],
        out: &mut Out,
    ) -> Driver {
        let is_at_once = is_first || out.is(Mutant::RepeatsInOneRound);
        let parts = shards.iter().map(|keys| Part { is_at_once, ..whole.within(*keys) });
        let (mut first, mut others, mut calls) = (whole, Keys::NONE, Calls::default());
        for part in parts.filter(|part| !part.keys().is_empty()) {
            if part.has_record() {
                first = part;
            } else {
                others = others | Keys::one(part.keys().first());
                calls.call(Address::Leader(part.keys().first()), Request::Promise(part), out);
            }
        }
        first.others = others;
        if is_at_once {
            calls.call(Address::Leader(first.anchor), Request::Promise(first), out);
        }
        Driver { client, first, step: Step::Promises(0), is_unsure: false, calls }
    }

    pub(super) fn response(&mut self, id: u32, response: Response, out: &mut Out) {
        let Some(call) = self.calls.end(id) else { return };
        self.is_unsure |= call.is_repeated;
        let (is_at_once, aborted) = (self.first.is_at_once, Response::Ended(Outcome::Aborted));
        match (self.step, response) {
            (Step::Promises(latest), Response::Promised { since }) => {
                self.step = Step::Promises(latest.max(since));
                if self.calls.is_empty() {
                    self.all_promised(latest.max(since), out);
                }
            }
            // Not "nothing was done": the other parts of this attempt are promised at once.
            (Step::Promises(_), Response::OtherShard) if is_at_once => self.abort(aborted, out),
            (Step::Promises(_), Response::OtherShard) => self.answer(Response::NotDone, out),
            // The request may have been sent twice, and have committed before the split.
            (Step::Decision, Response::OtherShard) => self.answer(Response::Unknown, out),
            (Step::Decision, Response::Ended(Outcome::Committed(_))) => {
                out.count("commits in two rounds");
                self.answer(response, out);
            }
            (Step::Promises(_) | Step::Decision, refusal) => self.abort(refusal, out),
            (Step::Record(refusal), Response::Ended(outcome)) => {
                for key in self.first.others.iter() {
                    out.send(Address::Leader(key), Request::End { name: self.first.name, outcome });
                }
                self.answer(if outcome == Outcome::Aborted { refusal } else { response }, out);
            }
            // The record has expired. A request that arrived twice may have been in time once.
            (Step::Record(_), too_old) => {
                let may_have = self.is_unsure && (is_at_once || !out.is(Mutant::TwoRoundsAreSure));
                self.answer(if may_have { Response::Unknown } else { too_old }, out);
            }
        }
    }

    fn all_promised(&mut self, latest: Ts, out: &mut Out) {
        if !self.first.is_at_once {
            self.step = Step::Decision;
            let commit = Request::Commit { part: self.first, after: latest };
            return self.calls.call(Address::Leader(self.first.anchor), commit, out);
        }
        self.decide(Outcome::Committed(latest), out);
        if self.is_unsure {
            // The transaction may have ended before, and a part may have been promised again.
            return self.ask_record(Response::Ended(Outcome::Aborted), out);
        }
        out.count("commits in one round");
        self.answer(Response::Ended(Outcome::Committed(latest)), out);
    }

    /// Has the record say "aborted", unless the transaction has committed.
    fn abort(&mut self, refusal: Response, out: &mut Out) {
        self.decide(Outcome::Aborted, out);
        self.ask_record(refusal, out);
    }

    /// Ends the promise with the record, if this driver has asked for one and not decided yet.
    fn decide(&self, outcome: Outcome, out: &mut Out) {
        let Part { name, anchor, is_at_once, .. } = self.first;
        if is_at_once && matches!(self.step, Step::Promises(_)) {
            out.send(Address::Leader(anchor), Request::Decide { name, outcome });
        }
    }

    fn ask_record(&mut self, refusal: Response, out: &mut Out) {
        let Part { name, anchor, .. } = self.first;
        self.step = Step::Record(refusal);
        self.calls.forget();
        self.calls.call(Address::Leader(anchor), Request::Settle { name }, out);
    }

    /// Answers an attempt that takes too long.
    pub(super) fn give_up(&mut self, out: &mut Out) {
        let is_harmless = !self.first.is_at_once && matches!(self.step, Step::Promises(_));
        self.decide(Outcome::Aborted, out);
        self.answer(if is_harmless { Response::NotDone } else { Response::Unknown }, out);
    }

    fn answer(&mut self, response: Response, out: &mut Out) {
        self.calls.forget();
        out.reply(self.client, response);
    }
}
