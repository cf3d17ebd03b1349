//! The time of the cluster: in the product, the leader of the first group.
//!
//! The oracle gives out no commit timestamps. Shards choose their own, and have the oracle reach
//! them before they answer. So its time is at or above everything that was acknowledged.
//!
//! The time is in memory only. It stays at or below a replicated ceiling, where the next oracle
//! starts.

use super::Ts;
use super::message::{Caller, Out, Response};
use super::mutant::Mutant;

/// How far the ceiling is raised above what is needed. Small, so that questions often wait for it.
const AHEAD: Ts = 8;

#[derive(Debug)]
pub(super) struct Oracle {
    pub(super) time: Ts,
    ceiling: Ts,
    /// Questions that wait for a higher ceiling, and the times that they need.
    waiting: Vec<(Caller, Ts)>,
    /// The time of the last oracle before this one, which may still get questions.
    deposed: Option<Ts>,
}

impl Oracle {
    pub(super) fn new() -> Oracle {
        Oracle { time: 1, ceiling: AHEAD, waiting: Vec::new(), deposed: None }
    }

    pub(super) fn ask(&mut self, caller: Caller, at_least: Ts, out: &mut Out) {
        if at_least > self.ceiling {
            return self.waiting.push((caller, at_least));
        }
        self.time = self.time.max(at_least);
        out.reply(caller, Response::Time(self.time));
    }

    /// Handles a question that was sent to the deposed oracle, if there is one.
    pub(super) fn ask_deposed(&mut self, caller: Caller, at_least: Ts, out: &mut Out) {
        match self.deposed {
            None => self.ask(caller, at_least, out),
            Some(time) if out.is(Mutant::DeposedOracleAnswers) && at_least <= time => {
                out.reply(caller, Response::Time(time));
            }
            // Its lease has ended before the next one was elected.
            Some(_) => out.count("questions to a deposed oracle"),
        }
    }

    /// Lets the wall clock move the time.
    pub(super) fn tick(&mut self) {
        self.time = self.ceiling.min(self.time + 2);
    }

    pub(super) fn wants_ceiling(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Commits a higher ceiling.
    pub(super) fn raise_ceiling(&mut self, out: &mut Out) {
        self.ceiling += AHEAD;
        for (caller, at_least) in std::mem::take(&mut self.waiting) {
            self.ask(caller, at_least, out);
        }
    }

    pub(super) fn fail_over(&mut self, out: &mut Out) {
        out.count("oracle failovers");
        self.deposed = Some(self.time);
        self.waiting.clear();
        let lost = if out.is(Mutant::OracleStartsBelowCeiling) { AHEAD } else { 0 };
        self.time = (self.ceiling - lost).max(1);
    }
}
