//! Who waits for whom, by the last answer of each leader, and the cycles in that.
//!
//! The answers are from different moments, so a cycle counts once it was seen twice, the second
//! time in answers to questions that were asked after the first: none of its locks can have been
//! released meanwhile but by another end.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use holm::TxnId;
use protocol::v1::RunningTransaction;

use super::Circle;
use crate::gateway::several::txn_id;

/// Counts the times at which a node has asked the leaders.
pub(super) type Round = u64;

#[derive(Default)]
pub(super) struct Graph {
    /// The waiting transactions at each address.
    answers: BTreeMap<Arc<str>, (Round, Vec<RunningTransaction>)>,
    /// The cycles by their youngest transactions.
    cycles: HashMap<TxnId, Cycle>,
}

pub(super) struct Cycle {
    /// The youngest comes first.
    pub(super) circle: Circle,
    /// The round of the oldest answer that shows a part of it.
    pub(super) asked: Round,
    /// The round during which it was first seen.
    seen: Round,
}

impl Graph {
    pub(super) fn add(&mut self, leader: Arc<str>, asked: Round, mut all: Vec<RunningTransaction>) {
        all.retain(|running| running.waits.is_some());
        // The locks of a range grow while it waits, and a cycle has to look the same twice.
        all.iter_mut().for_each(|running| running.locks = 0);
        self.answers.insert(leader, (asked, all));
    }

    /// Forgets the answers of nodes that lead nothing any more.
    pub(super) fn keep(&mut self, leads: impl Fn(&str) -> bool) {
        self.answers.retain(|address, _| leads(address));
    }

    /// Returns the number of transactions that wait.
    pub(super) fn waiting(&self) -> usize {
        self.answers.values().map(|(_, all)| all.len()).sum()
    }

    /// Finds all cycles. Returns true if one is new.
    pub(super) fn find_cycles(&mut self, now: Round) -> bool {
        // If a transaction has gone on to another node, the later answer counts.
        let mut answers = Vec::from_iter(self.answers.values());
        answers.sort_by_key(|(asked, _)| *asked);
        let waits = || answers.iter().flat_map(|(asked, all)| all.iter().map(|it| (*asked, it)));
        let mut left: HashMap<_, _> = waits().map(|wait| (txn_id(wait.1.id), wait)).collect();
        let (before, mut has_new) = (std::mem::take(&mut self.cycles), false);
        let mut path = Vec::new();
        for (_, start) in waits() {
            // Each waits for one other, so each wait is followed once.
            let mut next = Some(txn_id(start.id));
            path.clear();
            while let Some(wait @ (_, running)) = next.and_then(|id| left.remove(&id)) {
                path.push(wait);
                next = running.waits.as_ref().and_then(|it| Some(txn_id(Some(it.holder?))));
            }
            let Some(from) = path.iter().position(|(_, it)| Some(txn_id(it.id)) == next) else {
                continue;
            };
            let asked = path[from..].iter().fold(now, |oldest, (asked, _)| oldest.min(*asked));
            let circle = youngest_first(path[from..].iter().map(|(_, it)| (*it).clone()).collect());
            let id = txn_id(circle[0].id);
            let seen = before.get(&id).filter(|it| it.circle == circle).map(|it| it.seen);
            has_new |= seen.is_none();
            self.cycles.insert(id, Cycle { circle, asked, seen: seen.unwrap_or(now) });
        }
        has_new
    }

    /// Returns the cycles that count, with the transactions that have to end.
    pub(super) fn deadlocks(&self) -> impl Iterator<Item = (&TxnId, &Cycle)> {
        self.cycles.iter().filter(|(_, cycle)| cycle.asked > cycle.seen)
    }
}

fn youngest_first(mut circle: Circle) -> Circle {
    let youngest = (0..circle.len()).max_by_key(|at| (circle[*at].age_ts, txn_id(circle[*at].id)));
    circle.rotate_left(youngest.unwrap_or(0));
    circle
}
