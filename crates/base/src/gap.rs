//! Moments that a database has skipped, and at which a client may have seen commits elsewhere.
//!
//! ```text
//!   the original, or replicas that are lost     a ── b ── c ── d
//!   the copy, or the replica that is left       a ── b ················· e ── f
//!                                                    │ after     until │
//!                                                    └──── the gap ────┘
//! ```

use crate::Timestamp;

/// The moments between two timestamps, without either. The default has none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Gap {
    /// Each commit up to here is there.
    pub after: Timestamp,
    /// The first moment of the database's own.
    pub until: Timestamp,
}

impl Gap {
    /// Returns true if a moment lies in it.
    pub fn contains(self, ts: Timestamp) -> bool {
        self.after < ts && ts < self.until
    }

    /// Returns the least gap with all moments of both that are not older than `oldest`. Those
    /// between the two are refused without need, and in return a shard keeps two numbers only.
    #[must_use]
    pub fn join(self, other: Gap, oldest: Timestamp) -> Gap {
        let both = [self, other].into_iter().filter(|gap| gap.until > oldest);
        let join =
            |a: Gap, b: Gap| Gap { after: a.after.min(b.after), until: a.until.max(b.until) };
        both.reduce(join).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gap(after: u64, until: u64) -> Gap {
        Gap { after: Timestamp::from_raw(after), until: Timestamp::from_raw(until) }
    }

    #[test]
    fn neither_end_is_in_it() {
        let found = [9, 10, 11, 19, 20].map(|ts| gap(10, 20).contains(Timestamp::from_raw(ts)));
        assert_eq!(found, [false, false, true, true, false]);
    }

    #[test]
    fn an_earlier_gap_counts_as_long_as_its_moments_can_be_read() {
        let join = |a: Gap, b, oldest| a.join(b, Timestamp::from_raw(oldest));
        assert_eq!(join(Gap::default(), gap(30, 40), 0), gap(30, 40));
        assert_eq!(join(gap(10, 20), gap(30, 40), 19), gap(10, 40));
        assert_eq!(join(gap(30, 40), gap(10, 20), 20), gap(30, 40));
        assert_eq!(join(gap(10, 20), gap(30, 40), 40), Gap::default());
    }
}
