//! How many elections a node begins at once.
//!
//! Each costs the replicas' thread some hundred microseconds on every node of its group. If
//! thousands began together, the thread would fall behind, they would time out, and leaders would
//! lose their quorums: the cluster would never come to rest. So the others wait for their turn.
//! They keep their places in the line, or groups without a majority, which ask for ever, could take
//! all turns.

use std::collections::BTreeMap;

use raft::Ticks;

/// Elections that begin in one interval of heartbeats.
const AT_ONCE: u64 = 50;

/// The same while the thread is behind by such an interval.
const WHILE_BEHIND: u64 = 16;

/// The turns of the replicas that want to begin an election.
#[derive(Default)]
pub(super) struct Elections {
    /// The end of the current interval.
    until: Ticks,
    /// The places in the line of the groups that have asked, and the next one to give.
    places: BTreeMap<u64, u64>,
    next: u64,
    /// It is the turn of the places below this.
    called: u64,
}

impl Elections {
    /// Begins the next interval, if it is time to. Call this with each tick.
    pub(super) fn pass(&mut self, now: Ticks, interval_ticks: u64) {
        if now < self.until {
            return;
        }
        if self.next <= self.called {
            // Those that have not come back have found a leader.
            self.places.clear();
        }
        let is_behind = now >= self.until.after(interval_ticks);
        self.called = self.called.min(self.next) + if is_behind { WHILE_BEHIND } else { AT_ONCE };
        self.until = now.after(interval_ticks);
    }

    /// Returns when the replica of a group may ask again; `None` if its election begins now.
    pub(super) fn wait(&mut self, group: u64, interval_ticks: u64) -> Option<Ticks> {
        let place = self.places.remove(&group).unwrap_or_else(|| {
            self.next += 1;
            self.next - 1
        });
        let before_it = place.checked_sub(self.called)?;
        self.places.insert(group, place);
        Some(self.until.after(before_it / AT_ONCE * interval_ticks))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns for each of 120 groups when it begins an election, or may ask again.
    fn ask(elections: &mut Elections, now: u64) -> Vec<u64> {
        elections.pass(Ticks(now), 10);
        (0..120).map(|group| elections.wait(group, 10).map_or(now, |at| at.0)).collect()
    }

    #[test]
    fn elections_take_turns_and_fewer_begin_while_the_thread_is_behind() {
        let elections = &mut Elections::default();
        assert_eq!(ask(elections, 5), [vec![5; 50], vec![15; 50], vec![25; 20]].concat());
        assert!(ask(elections, 14).iter().all(|at| *at > 14));
        assert_eq!(ask(elections, 25).iter().filter(|at| **at == 25).count(), 16);
        assert_eq!(ask(elections, 35).iter().filter(|at| **at == 35).count(), 50);
    }

    #[test]
    fn groups_that_ask_again_and_again_keep_no_other_from_its_turn() {
        let elections = &mut Elections::default();
        let last = [5, 15, 25].map(|now| ask(elections, now)[119]);
        assert_eq!(last, [25; 3]);
    }
}
