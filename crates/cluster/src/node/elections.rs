//! When a node begins elections, and how many at once.
//!
//! Each costs the replicas' thread some hundred microseconds on every node of its group. If
//! thousands began together, the thread would fall behind, they would time out, and leaders would
//! lose their quorums: the cluster would never come to rest. So the others wait for their turn.

use raft::{ReplicaId, Ticks};

use super::{Node, Output};

/// Elections that begin in one interval of heartbeats.
const AT_ONCE: u64 = 50;

/// The same while the thread is behind by such an interval.
const WHILE_BEHIND: u64 = 16;

/// The turns of the replicas that want to begin an election.
#[derive(Default)]
pub(super) struct Elections {
    /// The end of the current interval.
    until: Ticks,
    /// The elections that it has room for, and those that were asked for in it.
    allowed: u64,
    asked: u64,
}

impl Elections {
    /// Begins the next interval, if it is time to. Call this with each tick.
    pub(super) fn pass(&mut self, now: Ticks, interval_ticks: u64) {
        if now >= self.until {
            let is_behind = now >= self.until.after(interval_ticks);
            let allowed = if is_behind { WHILE_BEHIND } else { AT_ONCE };
            *self = Elections { until: now.after(interval_ticks), allowed, asked: 0 };
        }
    }

    /// Returns when the replica of a group may ask again; `None` if its election begins now.
    pub(super) fn wait(&mut self, group: u64, interval_ticks: u64) -> Option<Ticks> {
        self.asked += 1;
        let before_it = self.asked.checked_sub(self.allowed + 1)?;
        // In another order each time, or groups without a majority, which ask for ever, could take
        // all turns.
        let mixed = (group ^ self.until.0 << 20).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40;
        Some(self.until.after(before_it / AT_ONCE * interval_ticks + mixed % interval_ticks))
    }
}

impl Node {
    /// Keeps the leaders for another election timeout although some nodes are silent: they are in a
    /// long step, or messages to or from them are held up behind others. Transactions get more
    /// time, too. If this node is one, call this after that step and before the timer.
    pub fn bear_with(&mut self, now: Ticks, nodes: &[ReplicaId], out: &mut Vec<Output>) {
        self.now = self.now.max(now);
        // A leader that is woken gives new time only to those that it has not missed before.
        let waiting =
            self.replicas().filter(|(_, it)| !it.raft().is_quiet() || it.raft().misses_one());
        for group in waiting.map(|(group, _)| group).collect::<Vec<_>>() {
            self.touch(group).into_iter().for_each(|replica| replica.bear_with(nodes));
        }
        self.stretch_timeouts();
        self.finish(out);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn elections_take_turns_and_fewer_begin_while_the_thread_is_behind() {
        let mut elections = Elections::default();
        let mut ask = |now| {
            elections.pass(Ticks(now), 10);
            let begin = |at: Ticks| at.0 - (at.0 - 5) % 10;
            (0..120).map(|group| elections.wait(group, 10).map_or(now, begin)).collect::<Vec<_>>()
        };
        assert_eq!(ask(5), [vec![5; 50], vec![15; 50], vec![25; 20]].concat());
        assert!(ask(14).iter().all(|at| *at > 14));
        assert_eq!(ask(25).iter().filter(|at| **at == 25).count(), 16);
        assert_eq!(ask(35).iter().filter(|at| **at == 35).count(), 50);
    }

    #[test]
    fn groups_without_a_majority_keep_no_other_from_its_turn() {
        let mut elections = Elections::default();
        let mut asking: BTreeSet<(u64, u64)> = (0..2000).map(|group| (0, group)).collect();
        while let Some((now, group)) = asking.pop_first().filter(|(now, _)| *now < 30_000) {
            elections.pass(Ticks(now), 50);
            let again = elections.wait(group, 50).map(|at| at.0);
            let again = again.or((group < 1000).then_some(now + 250 + group % 250));
            asking.extend(again.map(|at| (at, group)));
        }
        assert_eq!(asking.iter().filter(|(_, group)| *group >= 1000).count(), 0);
    }
}
