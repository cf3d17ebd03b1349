//! Questions for the time of the cluster by threads that read or write, past the replica's thread.
//!
//! ```text
//!   transactions 1, 2         this node                      leader of the first shard
//!     │ the time? ───────────► │ question ─────────────────────► │
//!     │ 3, 4: the time? ─────► │ (wait)                          │
//!     │ ◄───────────────── 70  │ ◄──────────────────────── 70 ── │
//!                              │ question for 3 and 4 ─────────► │
//! ```
//!
//! A transaction joins the next question, never the one under way: that may be answered with a time
//! before a commit that was acknowledged meanwhile. A question that gets lost is given up, and the
//! replica's thread asks again.

use std::sync::{Mutex, PoisonError};

use base::Timestamp;
use bytes::Bytes;
use cluster::{TIME, ask_time, told_time};
use placement::NodeId;
use raft::Ticks;

use crate::shared::Shared;

/// Called with the time, or with `None` if there was no answer. It must not wait for anything.
pub(crate) type Told = Box<dyn FnOnce(Option<Timestamp>) + Send>;

/// Time after which a question counts as lost, in milliseconds, beyond its round trip.
const LOST_MS: u64 = 100;

/// The questions of this node.
#[derive(Default)]
pub(crate) struct Questions(Mutex<State>);

#[derive(Default)]
struct State {
    /// Counts the questions.
    last: u64,
    open: Option<Open>,
    next: Vec<Told>,
    /// The replica's thread has ended.
    is_over: bool,
}

struct Open {
    id: u64,
    since: Ticks,
    waiting: Vec<Told>,
}

impl State {
    /// Begins a question for those that wait for the next one; returns its number.
    fn begin(&mut self, now: Ticks) -> u64 {
        self.last += 1;
        let waiting = std::mem::take(&mut self.next);
        self.open = Some(Open { id: self.last, since: now, waiting });
        self.last
    }
}

impl Questions {
    /// Numbers the questions from there on. They must not be those of an earlier process.
    pub(crate) fn after(last: u64) -> Questions {
        Questions(Mutex::new(State { last, ..State::default() }))
    }

    /// Adds a transaction. Returns the number of the question to send now, if there is one.
    fn add(&self, told: Told, now: Ticks) -> Option<u64> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if state.is_over {
            drop(state);
            told(None);
            return None;
        }
        state.next.push(told);
        state.open.is_none().then(|| state.begin(now))
    }

    /// Gives all questions up. Those that wait keep the node's data open.
    pub(crate) fn end_all(&self) {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        state.is_over = true;
        let (open, next) = (state.open.take(), std::mem::take(&mut state.next));
        drop(state);
        open.into_iter().flat_map(|open| open.waiting).chain(next).for_each(|told| told(None));
    }

    /// Takes an answer. Returns those that have waited for it, and the number of the question to
    /// send next.
    fn end(&self, id: u64, now: Ticks) -> Option<(Vec<Told>, Option<u64>)> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let open = state.open.take_if(|open| open.id == id)?;
        let next = (!state.next.is_empty()).then(|| state.begin(now));
        Some((open.waiting, next))
    }

    /// Gives a question up that has no answer for long, and those behind it.
    fn give_up_lost(&self, now: Ticks, round_trip_ms: u64) {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_lost = |open: &mut Open| open.since.after(round_trip_ms + LOST_MS) <= now;
        let Some(open) = state.open.take_if(is_lost) else { return };
        let next = std::mem::take(&mut state.next);
        drop(state);
        open.waiting.into_iter().chain(next).for_each(|told| told(None));
    }
}

impl Shared {
    /// Asks for the time of the cluster: everything that was acknowledged before is at or below it.
    pub(crate) fn ask_time(&self, told: Told) {
        if let Some(ts) = self.tell_time() {
            return told(Some(ts));
        }
        match self.first_leader() {
            Some(leader) if leader != self.node => {
                if let Some(id) = self.questions.add(told, self.now()) {
                    self.send_now(leader, ask_time(id));
                }
            }
            _ => told(None),
        }
    }

    /// Ends the wait for a question whose answer does not come.
    pub(crate) fn give_up_lost_question(&self, now: Ticks) {
        let round_trip = self.first_leader().and_then(|leader| self.round_trip_to(leader));
        self.questions.give_up_lost(now, round_trip.unwrap_or(0));
    }

    /// Handles a message about the time. Returns false if that is up to the replica's thread.
    pub(crate) fn hear_of_time(&self, from: NodeId, message: &[u8]) -> bool {
        if let Some(answer) = self.answer_time(message) {
            self.send_now(from, answer);
            return true;
        }
        let Some((id, time)) = told_time(message) else { return false };
        let Some((waiting, next)) = self.questions.end(id, self.now()) else { return false };
        let ts = self.heard_time(time);
        if let Some(id) = next {
            self.send_now(from, ask_time(id));
        }
        waiting.into_iter().for_each(|told| told(Some(ts)));
        true
    }

    fn send_now(&self, node: NodeId, message: Bytes) {
        if self.peers.send_now(node, TIME, message) {
            self.mailbox.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn a_transaction_joins_the_next_question_and_never_the_one_under_way() {
        let questions = Questions::default();
        let answers = Arc::new(Mutex::new(Vec::new()));
        let told = |who: u64| -> Told {
            let answers = answers.clone();
            Box::new(move |ts| answers.lock().unwrap().push((who, ts.map(Timestamp::raw))))
        };
        let answer = |id, ts| {
            let (waiting, next) = questions.end(id, Ticks(5)).unwrap();
            waiting.into_iter().for_each(|told| told(Some(Timestamp::from_raw(ts))));
            next
        };
        let all = |now| [1, 2, 3].map(|who| questions.add(told(who), Ticks(now)));
        assert_eq!(all(0), [Some(1), None, None]);
        assert_eq!(answer(1, 70), Some(2));
        assert!(questions.end(1, Ticks(5)).is_none(), "an answer can come twice");
        assert_eq!(answer(2, 80), None);
        assert_eq!(*answers.lock().unwrap(), [(1, Some(70)), (2, Some(80)), (3, Some(80))]);
        answers.lock().unwrap().clear();
        assert_eq!(all(10), [Some(3), None, None]);
        questions.give_up_lost(Ticks(309 + LOST_MS), 300);
        assert!(answers.lock().unwrap().is_empty());
        questions.give_up_lost(Ticks(310 + LOST_MS), 300);
        assert_eq!(*answers.lock().unwrap(), [(1, None), (2, None), (3, None)]);
        assert_eq!(questions.add(told(4), Ticks(200)), Some(4));
        answers.lock().unwrap().clear();
        questions.end_all();
        assert_eq!(questions.add(told(5), Ticks(200)), None);
        assert_eq!(*answers.lock().unwrap(), [(4, None), (5, None)]);
    }
}
