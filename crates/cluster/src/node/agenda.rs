//! Which replicas have something to do by themselves. Most of many are at rest, and cost a step
//! nothing.
//!
//! ```text
//!   after each input   the replicas that it has touched ──► their next timeouts,
//!                                                           chunks of snapshots to read or write
//!   any thread         a transaction has a commit ────────► the group, and the driver wakes
//!                                                                │
//!   Input::Timer ──► the groups whose time has come ◄────────────┘
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::{Wake, Waker};

use raft::Ticks;
use storage::sync::{Mutex, lock};

/// The groups with a timeout, those for which a thread has asked for a step, and those that send
/// or receive snapshots.
#[derive(Default)]
pub(super) struct Agenda {
    /// Groups with a chunk to read for another node.
    pub(super) senders: BTreeSet<u64>,
    /// Groups with received chunks to write.
    pub(super) receivers: BTreeSet<u64>,
    timeouts: BTreeMap<u64, Ticks>,
    /// The same, the earliest first.
    in_order: BTreeSet<(Ticks, u64)>,
    stirred: Arc<Mutex<Vec<u64>>>,
    /// Groups whose timeouts have ended, and when they were last looked at.
    rested: BTreeSet<u64>,
    looked_at: Ticks,
}

/// Asks for a step of one group.
struct Stir {
    group: u64,
    stirred: Arc<Mutex<Vec<u64>>>,
    driver: Waker,
}

impl Wake for Stir {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        lock(&self.stirred).push(self.group);
        self.driver.wake_by_ref();
    }
}

impl Agenda {
    /// Returns the waker for the threads that need a step of a group.
    pub(super) fn waker(&self, group: u64, driver: &Waker) -> Waker {
        let (stirred, driver) = (self.stirred.clone(), driver.clone());
        Waker::from(Arc::new(Stir { group, stirred, driver }))
    }

    /// Has a group be among those of the next timer.
    pub(super) fn stir(&self, group: u64) {
        lock(&self.stirred).push(group);
    }

    /// Sets the next timeout of a group; none if it has none, or is gone.
    pub(super) fn set(&mut self, group: u64, timeout: Option<Ticks>) {
        let before = match timeout {
            Some(at) => self.timeouts.insert(group, at),
            None => {
                self.rested.insert(group);
                self.timeouts.remove(&group)
            }
        };
        if before != timeout {
            before.map(|at| self.in_order.remove(&(at, group)));
            self.in_order.extend(timeout.map(|at| (at, group)));
        }
    }

    /// Returns the groups that have fallen idle and still are, once in an interval.
    pub(super) fn take_idle(&mut self, now: Ticks, interval_ticks: u64) -> Vec<u64> {
        if now < self.looked_at.after(interval_ticks) {
            return Vec::new();
        }
        self.looked_at = now;
        let rested = std::mem::take(&mut self.rested).into_iter();
        rested.filter(|group| !self.timeouts.contains_key(group)).collect()
    }

    /// Returns the next timeout of a group.
    pub(super) fn timeout(&self, group: u64) -> Option<Ticks> {
        self.timeouts.get(&group).copied()
    }

    /// Returns the earliest timeout.
    pub(super) fn next(&self) -> Option<Ticks> {
        self.in_order.first().map(|(at, _)| *at)
    }

    /// Returns the groups that have something to do now, in order. Those that threads have asked
    /// for are not returned again.
    pub(super) fn take_due(&self, now: Ticks) -> Vec<u64> {
        let mut due = std::mem::take(&mut *lock(&self.stirred));
        due.extend(self.in_order.range(..=(now, u64::MAX)).map(|(_, group)| *group));
        due.sort_unstable();
        due.dedup();
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_due_with_their_timeouts_and_when_threads_ask() {
        let mut agenda = Agenda::default();
        for (group, at) in [(3, 30), (4, 10), (5, 20)] {
            agenda.set(group, Some(Ticks(at)));
        }
        assert_eq!((agenda.next(), agenda.take_due(Ticks(9))), (Some(Ticks(10)), vec![]));
        assert_eq!(agenda.take_due(Ticks(20)), [4, 5]);
        agenda.set(4, None);
        agenda.set(5, Some(Ticks(40)));
        let waker = agenda.waker(7, Waker::noop());
        waker.wake_by_ref();
        waker.wake_by_ref();
        agenda.stir(3);
        assert_eq!(agenda.take_due(Ticks(30)), [3, 7]);
        assert_eq!((agenda.take_due(Ticks(30)), agenda.next()), (vec![3], Some(Ticks(30))));
    }

    #[test]
    fn a_group_that_has_fallen_idle_is_returned_once_and_not_at_once() {
        let mut agenda = Agenda::default();
        [3, 4].into_iter().for_each(|group| agenda.set(group, None));
        agenda.set(4, Some(Ticks(500)));
        let idle = [99, 100, 200].map(|now| agenda.take_idle(Ticks(now), 100));
        assert_eq!(idle, [vec![], vec![3], vec![]]);
    }
}
