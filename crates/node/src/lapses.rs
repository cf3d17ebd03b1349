//! Which nodes fall silent again and again, while others do not.
//!
//! ```text
//!   steady            │ │ │ │ │ │ │ │ │ │ │ │ │ │ │ │ │     a message in each heartbeat
//!   restarted         │ │ │ │                 │ │ │ │ │     one lapse, however long: no matter
//!   lost packets      │ │     ││ │ │       │││ │     ││
//!   no processor      │   │   │   │   │   │   │   │   │
//! ```
//!
//! Each lapse adds to a score of its node, which fades. The cause may be at this end, so a score
//! counts only beside those of the others, and [`placement`] wants a second witness.

use std::collections::BTreeMap;

use placement::NodeId;
use raft::Ticks;

/// The score of a lapse that may cost an election. A shorter one scores the ticks that it is late.
const LONG_LAPSE: u64 = 1000;

/// A node is unsteady from the first score on, and until it is below the second.
const UNSTEADY_FROM: u64 = 2500;
const STEADY_BELOW: u64 = 1500;

/// From the highest score it takes half a minute to be steady again.
const SCORE_MAX: u64 = 4000;

/// In each such time a score loses one of so many parts.
const FADE_TICKS: u64 = 1000;
const FADE_PARTS: u64 = 30;

/// An unsteady node has so many times the usual score.
const TIMES_USUAL: u64 = 3;

/// A node that is silent for so long has no lapses, and is no example for the others.
const GONE_TICKS: u64 = 3000;

/// The lapses of the other nodes.
#[derive(Default)]
pub(crate) struct Lapses {
    nodes: BTreeMap<NodeId, Score>,
    faded_at: Ticks,
    late_ticks: u64,
    long_ticks: u64,
    /// A clock that stands still while this node is held up, and when it was set.
    listened: u64,
    listened_at: Ticks,
}

#[derive(Default)]
struct Score {
    points: u64,
    /// When it was last heard, by [`Lapses::listened`].
    heard: u64,
    /// It has said that it is there since its last lapse. One that does not know of common shards,
    /// or runs an older program, is silent by rights.
    is_expected: bool,
    is_unsteady: bool,
}

impl Lapses {
    /// Takes the silences that are a lapse, and that may cost an election.
    pub(crate) fn new(late_ticks: u64, long_ticks: u64) -> Lapses {
        Lapses { late_ticks, long_ticks, ..Lapses::default() }
    }

    /// Records that this node listens, as it does in each heartbeat unless it is held up itself.
    pub(crate) fn listen(&mut self, now: Ticks) {
        let passed = now.0.saturating_sub(std::mem::replace(&mut self.listened_at, now).0);
        if passed <= self.late_ticks {
            self.listened += passed;
        }
    }

    /// Records a message, which may be some ticks late, and may promise one in each heartbeat.
    pub(crate) fn hear(&mut self, from: NodeId, excused_ticks: u64, promises_more: bool) {
        let score = self.nodes.entry(from).or_default();
        let gap = self.listened - std::mem::replace(&mut score.heard, self.listened);
        let gap = gap.saturating_sub(excused_ticks);
        if gap > self.late_ticks && std::mem::take(&mut score.is_expected) {
            let points = if gap >= self.long_ticks { LONG_LAPSE } else { gap - self.late_ticks };
            score.points = SCORE_MAX.min(score.points + points);
        }
        score.is_expected |= promises_more;
    }

    /// Forgets the nodes that are not kept.
    pub(crate) fn retain(&mut self, is_kept: impl Fn(&NodeId) -> bool) {
        self.nodes.retain(|node, _| is_kept(node));
    }

    /// Returns the unsteady nodes, if it is time to look.
    pub(crate) fn look(&mut self, now: Ticks) -> Option<Vec<NodeId>> {
        if now < self.faded_at.after(FADE_TICKS) {
            return None;
        }
        self.faded_at = now;
        let there = self.nodes.values().filter(|score| self.listened < score.heard + GONE_TICKS);
        let mut all: Vec<_> = there.map(|score| score.points).collect();
        all.sort_unstable();
        let usual = all.get(all.len().saturating_sub(1) / 2).copied().unwrap_or(0);
        for score in self.nodes.values_mut() {
            score.is_unsteady = match score.is_unsteady {
                true => score.points >= STEADY_BELOW.max(usual + LONG_LAPSE),
                false => score.points >= UNSTEADY_FROM.max(TIMES_USUAL * usual),
            };
            score.points -= score.points.div_ceil(FADE_PARTS);
        }
        Some(self.nodes.iter().filter(|(_, it)| it.is_unsteady).map(|(node, _)| *node).collect())
    }
}
