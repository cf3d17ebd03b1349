//! Empty groups in place of keys that are lost with all their replicas, if the operator wants them.
//!
//! ```text
//!   before   │ group 2 │  lost  │ group 7 │         lost          │
//!   after    │ group 2 │ empty  │ group 7 │        empty          │   with one voter at first
//! ```
//!
//! # Why each key still has one group
//! * No survivor has a replica that goes on with these keys, neither in the plan nor when it
//!   accepts that, and the lost nodes are refused from then on.
//! * One node begins the groups, once each: it keeps their states, or that it has left them.
//! * Their epoch is above all that the keys have had. To whatever still names a lost group, it
//!   looks as if that had been absorbed.
//!
//! # The past
//! The groups cannot be read before their first moment. So a serializable transaction that has read
//! a lost key does not commit, and watches and backups learn that they have to begin anew.

use base::{KeyRange, Timestamp, key};
use raft::ReplicaId;

use super::{Fate, Plan, Survey};
use crate::options::FIRST_GROUP;

/// The lowest number of a group that replaces lost keys. Splits take their numbers from the first
/// group, which a plan cannot ask, and stay below this one.
pub const FIRST_REPLACEMENT: u64 = 1_000_000_001;

/// How far the epoch lies above those that survivors know. The lost groups may have used more of
/// them, one for each split or merge.
const EPOCHS_AHEAD: u64 = 1_000_000;

/// The empty groups of a plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replacement {
    /// The node that begins them.
    pub node: ReplicaId,
    /// Their numbers and keys.
    pub groups: Vec<(u64, KeyRange)>,
    /// Their epoch.
    pub epoch: u64,
    /// Their first moment. No survivor has seen it.
    pub time: Timestamp,
    /// Groups that begin among these keys and cannot go on. Their replicas are erased.
    pub outdated: Vec<u64>,
}

impl Plan {
    /// Returns the empty groups that the plan begins, if any.
    pub fn replacement(&self) -> Option<Replacement> {
        self.replaces_lost.then(|| self.possible_replacement()).flatten()
    }

    /// Returns what the plan would begin if it replaced lost keys.
    pub(super) fn possible_replacement(&self) -> Option<Replacement> {
        let lost = self.keys_without_group();
        // Nothing takes the place of the first group, which has the time and the catalogue.
        if lost.first()?.start == key::all_data().start {
            return None;
        }
        let mut outdated = self.decide();
        outdated.retain(|group| {
            matches!(group.fate, Fate::Outdated { .. })
                && lost.iter().any(|keys| keys.contains(&group.keys.start))
        });
        let outdated = outdated.iter().map(|group| group.number).collect();

        // A node that waits for its first snapshot has all keys in the first group.
        let is_in_the_way = |survey: &Survey| {
            let mut copies = survey.copies.values();
            survey.copies.get(&FIRST_GROUP).is_some_and(|first| !first.has_data)
                || copies.any(|copy| lost.iter().any(|keys| keys.overlaps(&copy.keys)))
        };
        let survivors = || self.survivors.iter();
        let node = survivors().min_by_key(|it| (is_in_the_way(it), it.copies.len(), it.node))?.node;
        let numbers = survivors().flat_map(|it| it.copies.keys().chain(it.gone.keys()));
        // The time of the plan, because the groups of an earlier one may be lost without a trace.
        // Servers also tell by it which holds are older.
        let first = numbers.map(|number| number + 1).chain([self.made_ms / 1000]);
        let first = first.fold(FIRST_REPLACEMENT, u64::max);
        let epoch = survivors().flat_map(|it| it.copies.values()).map(|copy| copy.epoch).max()?;
        Some(Replacement {
            node,
            groups: (first..).zip(lost).collect(),
            epoch: (epoch + EPOCHS_AHEAD).max(self.made_ms),
            time: survivors().map(|survey| survey.time).max()?.next(),
            outdated,
        })
    }
}

impl Replacement {
    /// Returns what is still to come, given what the survivors have now.
    pub(super) fn waits_for(&self, now: &[Survey]) -> Option<String> {
        for survey in now {
            if let Some(number) = self.outdated.iter().find(|it| survey.copies.contains_key(it)) {
                return Some(format!("node {} still has its copy of shard {number}", survey.node));
            }
        }
        let survey = now.iter().find(|survey| survey.node == self.node);
        let has_begun = |number: &u64| {
            survey.is_some_and(|it| {
                it.gone.contains_key(number) || it.copies.get(number).is_some_and(|it| it.is_led)
            })
        };
        let (number, _) = self.groups.iter().find(|(number, _)| !has_begun(number))?;
        Some(format!("the empty shard {number} has no leader yet"))
    }
}
