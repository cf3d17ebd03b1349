//! The ceiling of commit timestamps: a leader proposes no commit above the one that is applied, so
//! the next leader, which begins above it, never gives out a timestamp a second time.
//!
//! ```text
//!   last commit          raise it when     applied
//!   ──────┼──────────────────┼────────────────┼───────────► timestamps
//!         '────── commits are proposed ───────'  wait here until it was raised
//! ```

use base::Timestamp;

/// How far above the clock the ceiling is raised, in milliseconds. Each raise is an entry of the
/// log, and timestamps may jump by so much when the leader changes.
const AHEAD_MS: u64 = 3000;

/// Minimum distance of a raised ceiling from the last timestamp, in milliseconds. Each of several
/// quick elections adds this much, so it is small. It needs no more raises than [`AHEAD_MS`],
/// because timestamps that are ahead of the clock rise at most a sixteenth as fast.
const ABOVE_LAST_MS: u64 = AHEAD_MS / 16;

/// The ceiling as its leader keeps it ahead.
#[derive(Debug)]
pub(crate) struct Ceiling {
    applied: Timestamp,
    proposed: Timestamp,
}

impl Ceiling {
    pub(crate) fn new(applied: Timestamp) -> Ceiling {
        Ceiling { applied, proposed: applied }
    }

    /// Returns the ceiling to propose, if it is time to raise it. `last` is the last timestamp that
    /// was given to a commit.
    pub(crate) fn raise(&mut self, last: Timestamp, wall_ms: u64) -> Option<Timestamp> {
        let with_share_of_margins = |divisor: u64| {
            let above = Timestamp::from_parts(ABOVE_LAST_MS / divisor, 0).raw();
            let of_last = Timestamp::from_raw(last.next().raw().saturating_add(above));
            of_last.max(Timestamp::from_parts(wall_ms.saturating_add(AHEAD_MS / divisor), 0))
        };
        if self.proposed > self.applied || with_share_of_margins(2) <= self.proposed {
            return None;
        }
        self.proposed = with_share_of_margins(1);
        Some(self.proposed)
    }

    /// Records the ceiling that is applied.
    pub(crate) fn applied(&mut self, ceiling: Timestamp) {
        self.applied = self.applied.max(ceiling);
    }

    /// Forgets the proposal, which the protocol has refused.
    pub(crate) fn refused(&mut self) {
        self.proposed = self.applied;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_raised_once_and_before_it_is_reached() {
        let at = |wall_ms| Timestamp::from_parts(wall_ms, 0);
        let mut ceiling = Ceiling::new(Timestamp::ZERO);
        assert_eq!(ceiling.raise(Timestamp::ZERO, 5), Some(at(3005)));
        assert_eq!(ceiling.raise(Timestamp::ZERO, 5), None, "it is proposed already");
        ceiling.refused();
        assert_eq!(ceiling.raise(at(6), 6), Some(at(3006)));
        ceiling.applied(at(3006));
        assert_eq!(ceiling.raise(at(1000), 1000), None, "it is far above");
        // The clock may run ahead of commits, and commits ahead of the clock.
        assert!(ceiling.raise(at(1000), 2000).is_some());
        ceiling.refused();
        assert_eq!(ceiling.raise(at(2000), 1000), None);
        assert_eq!(ceiling.raise(at(5000), 1000), Some(Timestamp::from_parts(5187, 1)));
    }

    /// Each added three seconds, by which lifetimes were longer and ages unknown.
    #[test]
    fn elections_in_quick_succession_do_not_add_up() {
        let mut applied = Timestamp::ZERO;
        for wall_ms in (0..100).map(|election| 200 * election) {
            applied = Ceiling::new(applied).raise(applied, wall_ms).unwrap();
            assert_eq!(applied.wall_ms(), wall_ms + AHEAD_MS);
        }
    }
}
