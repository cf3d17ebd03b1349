//! Which nodes have much slower disks than the others. They lead no shards, and keep their copies.
//!
//! A disk is slow only beside those of most nodes, so those stay fit, however slow all are.

use raft::Ticks;

use super::Placement;
use crate::addresses::NodeId;

/// The time of a write that stands for a disk which hangs, or whose flushes do not keep up.
pub const STALLED_MS: u64 = 2000;

/// A slow disk takes at least so much longer, and half as long again. From about there a leader
/// leaves by itself, and must not get its shards back.
const SLOWER_MS: u64 = 60;

/// How long it has to be so. If all disks have become slow, the others have told that by then.
const LASTING_MS: u64 = 2000;

/// How long a disk has to be stalled before copies go elsewhere. A node whose flushes were behind
/// for a moment says so for half a minute, and a move that is given up has to begin anew.
const HANGING_MS: u64 = 60_000;

/// A disk that is slower than most.
pub(super) struct Slow {
    write_ms: u64,
    since: Ticks,
    has_lasted: bool,
    stalled_since: Option<Ticks>,
}

impl Placement {
    /// Sets how long a write to the disk of this node takes, up to [`STALLED_MS`].
    pub fn set_write_ms(&mut self, write_ms: u64) {
        self.facts.write_ms = Some(write_ms);
    }

    /// Returns how long a write to the disk of a node takes, if that is slow.
    pub fn slow_disk_ms(&self, node: NodeId) -> Option<u64> {
        self.slow.get(&node).filter(|slow| slow.has_lasted).map(|slow| slow.write_ms)
    }

    /// See [`crate::plan::Candidate::hangs`].
    pub(super) fn hangs(&self, node: NodeId, now: Ticks) -> bool {
        self.stalled_since(node).is_some_and(|since| since.after(self.ticks(HANGING_MS)) <= now)
    }

    fn stalled_since(&self, node: NodeId) -> Option<Ticks> {
        self.slow.get(&node)?.stalled_since
    }

    pub(super) fn look_at_disks(&mut self, now: Ticks) {
        let slow = self.layout.nodes.keys().filter_map(|node| {
            let write_ms = self.slower_than_most(*node)?;
            let since = self.slow.get(node).map_or(now, |slow| slow.since);
            let has_lasted = since.after(self.ticks(LASTING_MS)) <= now;
            let stalled_since =
                (write_ms >= STALLED_MS).then(|| self.stalled_since(*node).unwrap_or(now));
            Some((*node, Slow { write_ms, since, has_lasted, stalled_since }))
        });
        self.slow = slow.collect();
    }

    fn slower_than_most(&self, node: NodeId) -> Option<u64> {
        let of = |node: NodeId| self.facts_of(node)?.write_ms;
        let write_ms = of(node).filter(|write_ms| *write_ms >= SLOWER_MS)?;
        let is_quicker = |other: u64| other.saturating_add(SLOWER_MS.max(other / 2)) <= write_ms;
        let up = self.layout.nodes.iter().filter(|(_, known)| known.is_up);
        let quicker = up.filter(|(node, _)| of(**node).is_some_and(is_quicker)).count();
        (2 * quicker > self.layout.nodes.len()).then_some(write_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::moves::tests::first_of;

    /// Returns the nodes that the first one takes for unfit.
    fn unfit(write_ms: [u64; 3]) -> Vec<u64> {
        let mut first = first_of(3, |it| it.set_write_ms(write_ms[it.own.0 as usize - 1]));
        assert!((1..=3).all(|id| !first.is_unfit(NodeId(id))), "not at once");
        first.look_at_disks(Ticks(LASTING_MS));
        (1..=3).filter(|id| first.is_unfit(NodeId(*id))).collect()
    }

    #[test]
    fn a_node_that_cannot_read_is_unfit_and_one_that_only_retries_is_not() {
        let config = raft::Config::new(&[1, 2, 3], &[]);
        // Beside an older program the leadership would go round.
        for (older, unfit) in [(0, [false, true, false]), (3, [false; 3])] {
            let first = first_of(3, |it| {
                let complaint = crate::Complaint { what: "fails".into(), is_unfit: it.own.0 == 2 };
                it.set_complaint((it.own.0 > 1).then_some(complaint));
                it.facts.knows_complaints = it.own.0 != older;
                it.look_at_nodes(&config, &Default::default(), Ticks(0));
            });
            assert_eq!([1, 2, 3].map(|id| first.is_unfit(NodeId(id))), unfit);
        }
    }

    /// It erased its data, although another node could not read a table, or was damaged, too.
    #[test]
    fn a_damaged_node_is_needed_while_another_one_cannot_read() {
        let config = raft::Config::new(&[1, 2, 3], &[]);
        for is_damage in [false, true] {
            let first = first_of(3, |it| {
                let is_unfit = it.own.0 == 2 && !is_damage;
                it.set_complaint(Some(crate::Complaint { what: "fails".into(), is_unfit }));
                it.set_damaged(it.own.0 == 2 && is_damage);
                it.look_at_nodes(&config, &Default::default(), Ticks(0));
            });
            assert_eq!([1, 2, 3].map(|id| first.needs_suspect(NodeId(id))), [true, false, true]);
        }
    }

    #[test]
    fn a_disk_hangs_once_it_has_stalled_for_long() {
        let hangs = |write_ms, now| {
            let first = first_of(3, |it| it.set_write_ms(if it.own.0 == 2 { write_ms } else { 1 }));
            first.hangs(NodeId(2), Ticks(now))
        };
        let asked = [(STALLED_MS, HANGING_MS), (STALLED_MS, LASTING_MS), (500, HANGING_MS)];
        assert_eq!(asked.map(|(write_ms, now)| hangs(write_ms, now)), [true, false, false]);
    }

    #[test]
    fn a_disk_is_slow_only_beside_most_others() {
        assert_eq!(unfit([0, 1, 500]), [3]);
        assert_eq!(unfit([STALLED_MS, 100, 100]), [1]);
        for alike in [[0, 0, 50], [0, 500, 500], [400, 400, 500], [STALLED_MS; 3]] {
            assert_eq!(unfit(alike), [], "{alike:?}");
        }
    }
}
