//! The past that is kept for watches whose clients say that they are behind.
//!
//! Only the oldest position counts, so no watch has an entry: there is the oldest one that was told
//! in this period of a lease, and that of the period before.

use std::time::Duration;

use holm::{Db, KeptPast, Timestamp};
use tokio::time::Instant;

#[derive(Default)]
pub(crate) struct Behind {
    oldest: Option<KeptPast>,
    before: Option<KeptPast>,
    /// The end of this period.
    until: Option<Instant>,
}

impl Behind {
    /// Keeps the past from the oldest of some positions that still has one.
    pub(crate) fn keep(&mut self, db: &Db, positions: &[u64]) {
        for position in positions.iter().copied().map(Timestamp::from_raw) {
            if self.oldest.as_ref().is_none_or(|kept| position < kept.timestamp())
                && let Ok(kept) = db.keep_past(position)
            {
                self.oldest = Some(kept);
            }
        }
    }

    #[cfg(test)]
    pub(super) fn kept(&self) -> Option<Timestamp> {
        self.oldest.iter().chain(&self.before).map(KeptPast::timestamp).min()
    }

    /// Begins the next period if this one is over.
    pub(super) fn pass(&mut self, now: Instant, lease: Duration) {
        if self.until.is_none_or(|until| until <= now) {
            (self.before, self.until) = (self.oldest.take(), Some(now + lease));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn a_position_is_kept_for_a_whole_period_after_it_was_told() {
        let (disk, clock) = (Arc::new(env::SimDisk::new()), Arc::new(env::ManualClock::new(0)));
        let environment =
            holm::Environment { disk, clock: clock.clone(), seed: 7, has_background: false };
        let db = holm::Options::new().open_in(environment, "db").unwrap();
        let rows = db.keyspace("k").unwrap();
        let commits = [(); 4].map(|()| db.put(&rows, "a", "1").unwrap());
        let (mut behind, start) = (Behind::default(), Instant::now());
        let steps: [(u64, &[usize], usize); 5] =
            [(0, &[2, 1], 1), (10, &[0, 2], 1), (19, &[], 1), (20, &[], 2), (30, &[], 3)];
        for (second, told, oldest) in steps {
            behind.pass(start + Duration::from_secs(second), Duration::from_secs(10));
            behind.keep(&db, &Vec::from_iter(told.iter().map(|at| commits[*at].raw())));
            clock.advance(3_600_000);
            db.maintain();
            assert_eq!(commits.iter().position(|ts| db.at(*ts).is_ok()), Some(oldest), "{second}");
        }
    }
}
