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
//!
//! If thousands of groups are awake, their heartbeats alone would keep the thread from reading the
//! answers in time, and none would fall quiet again. So timeouts take turns, the earliest first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::{Wake, Waker};

use raft::Ticks;
use storage::sync::{Mutex, lock};

use crate::options::FIRST_GROUP;

/// Timeouts that are handled in one interval of heartbeats.
const TIMEOUTS_AT_ONCE: usize = 200;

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
    /// The end of the current interval, and the timeouts that were handled in it.
    until: Ticks,
    handled: usize,
    /// Timeouts up to this time have had to wait for their turn.
    waited_until: Option<Ticks>,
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

    /// Gives the turn of a timeout that has caused no work to the next one.
    pub(super) fn pass_turn_on(&mut self) {
        self.handled = self.handled.saturating_sub(1);
    }

    /// Returns true if the timeout of a group has had to wait for its turn.
    pub(super) fn has_waited(&self, group: u64) -> bool {
        self.waited_until.is_some_and(|until| self.timeout(group).is_some_and(|at| at <= until))
    }

    /// Returns when the next timeout is handled. That of the first group never waits.
    pub(super) fn next(&self) -> Option<Ticks> {
        let turn = if self.handled < TIMEOUTS_AT_ONCE { Ticks(0) } else { self.until };
        let earliest = self.in_order.first().map(|(at, _)| turn.max(*at));
        earliest.into_iter().chain(self.timeout(FIRST_GROUP)).min()
    }

    /// Returns the groups that have something to do now, in order. Those that threads have asked
    /// for are not returned again.
    pub(super) fn take_due(&mut self, now: Ticks, interval_ticks: u64) -> Vec<u64> {
        if now >= self.until {
            (self.until, self.handled) = (now.after(interval_ticks), 0);
        }
        let mut timeouts = self.in_order.range(..=(now, u64::MAX)).map(|(_, group)| *group);
        let mut due: Vec<_> = timeouts.by_ref().take(TIMEOUTS_AT_ONCE - self.handled).collect();
        self.handled += due.len();
        if timeouts.next().is_some() {
            self.waited_until = Some(now);
        }
        due.append(&mut lock(&self.stirred));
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
        assert_eq!((agenda.next(), agenda.take_due(Ticks(9), 5)), (Some(Ticks(10)), vec![]));
        assert_eq!(agenda.take_due(Ticks(20), 5), [4, 5]);
        agenda.set(4, None);
        agenda.set(5, Some(Ticks(40)));
        let waker = agenda.waker(7, Waker::noop());
        waker.wake_by_ref();
        waker.wake_by_ref();
        agenda.stir(3);
        assert_eq!(agenda.take_due(Ticks(30), 5), [3, 7]);
        assert_eq!((agenda.take_due(Ticks(30), 5), agenda.next()), (vec![3], Some(Ticks(30))));
    }

    #[test]
    fn many_timeouts_take_turns_and_the_first_group_waits_for_none() {
        let mut agenda = Agenda::default();
        (100..350).for_each(|group| agenda.set(group, Some(Ticks(1000 - group))));
        let due = agenda.take_due(Ticks(1000), 50);
        assert_eq!(due, (150..350).collect::<Vec<_>>());
        due.iter().for_each(|group| agenda.set(*group, Some(Ticks(1100))));
        assert_eq!(agenda.next(), Some(Ticks(1050)));
        agenda.set(FIRST_GROUP, Some(Ticks(1060)));
        assert!(agenda.take_due(Ticks(1049), 50).is_empty());
        assert_eq!(agenda.take_due(Ticks(1050), 50), (100..150).collect::<Vec<_>>());
        assert!(agenda.has_waited(100) && !agenda.has_waited(150));
        agenda.take_due(Ticks(1100), 50);
        assert_eq!(agenda.next(), Some(Ticks(1060)));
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
