//! Splits and merges that are in the log of a survivor, and never took place.
//!
//! ```text
//!   node 1      shard 3: … split at t, to shard 9       it fails before it has sent that entry
//!   the others  shard 3: … split at t, to shard 10      then the copies of shard 3 are lost
//! ```
//!
//! A forced replica commits its whole log. Here that would make shard 9, with old rows of the keys
//! that shard 10 has, and with the same epoch. A merge would erase a shard that has gone on. So if
//! another copy contradicts such an entry, the plan takes the log as ending before it.
//!
//! # Invariants
//! * Only the last command of a log can be such an entry, because a leader decides nothing after
//!   a split or a merge until it has applied that.
//! * No survivor knows that the entry is committed. So it is safe to leave it out even if it has
//!   taken place: that is as if it had not reached the survivors.

use base::{KeyRange, Timestamp};

use super::{Copy, Plan};

/// A split or a merge at the end of a log, of which the replica does not know if it is committed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reshaping {
    /// The group that is split off, or absorbed.
    pub other: u64,
    /// Its timestamp.
    pub ts: Timestamp,
    /// The keys of the group before it.
    pub keys: KeyRange,
    /// The epoch before it.
    pub epoch: u64,
}

impl Plan {
    /// Takes the splits and merges back that other copies contradict. The plan keeps none of the
    /// others, because its file has no place for them.
    pub(super) fn undo_contradicted(&mut self) {
        let numbers = self.newest().into_keys();
        let undone: Vec<_> = numbers.filter(|number| self.is_contradicted(*number)).collect();
        for (number, copy) in self.survivors.iter_mut().flat_map(|it| &mut it.copies) {
            if let Some(before) = copy.reshaping.take().filter(|_| undone.contains(number)) {
                (copy.keys_left, copy.epoch, copy.is_undone) = (before.keys, before.epoch, true);
            }
        }
    }

    /// Returns true if the newest log of a group ends with a split or merge that never was.
    fn is_contradicted(&self, number: u64) -> bool {
        let Some((_, newest)) = self.newest_of(number) else { return false };
        let Some(step) = &newest.reshaping else { return false };
        let is_split = step.keys.covers(&newest.keys_left);
        let has_taken_it = |copy: &Copy| copy.epoch > step.epoch && copy.reshaping.is_none();
        if self.copies(number).any(|(_, copy)| has_taken_it(copy))
            || is_split && self.newest_of(step.other).is_some()
        {
            return false;
        }
        // After the step, any other group with these keys would have a higher epoch.
        let keys = if is_split { &step.keys } else { &newest.keys_left };
        let has_gone_on = |copy: &Copy| {
            copy.keys_left.overlaps(keys)
                && copy.epoch <= newest.epoch
                && copy.complete_until > step.ts
        };
        let mut all = self.survivors.iter().flat_map(|it| &it.copies);
        // A frozen group keeps its nodes, and its replicas stay until it is absorbed.
        let has_moved = || {
            let right = self.newest_of(step.other);
            right.is_none_or(|(_, right)| right.members() != newest.members())
                || self.can_elect(step.other) && !self.can_elect(number)
        };
        all.any(|(of, copy)| *of != number && has_gone_on(copy)) || !is_split && has_moved()
    }
}
