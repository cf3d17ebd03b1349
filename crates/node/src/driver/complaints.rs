//! What keeps failing at this node, for `holm cluster` at all nodes.
//!
//! Nothing reports the end of these failures: a node that no longer leads does not try again. So a
//! complaint ends by itself, and lasts twice as long each time that it comes back.

use placement::Complaint;
use raft::Ticks;

/// How long others lead after the first failure, and at most.
const UNFIT_TICKS: u64 = 30_000;
const UNFIT_TICKS_MAX: u64 = 32 * UNFIT_TICKS;

/// Work that is tried again has got stuck once it has failed for so long.
const STUCK_TICKS: u64 = 5000;

/// It is tried again within this time.
const AGAIN_TICKS: u64 = 30_000;

#[derive(Default)]
pub(super) struct Complaints {
    unfit: Option<Unfit>,
    retried: Option<Retried>,
}

struct Unfit {
    what: String,
    until: Ticks,
    ticks: u64,
}

struct Retried {
    what: String,
    first: Ticks,
    last: Ticks,
}

impl Complaints {
    /// Records a failure that clients notice while this node leads; returns true if it is news.
    pub(super) fn add_unfit(&mut self, what: String, now: Ticks) -> bool {
        let (ticks, is_news) = match &self.unfit {
            Some(last) if now < last.until => (last.ticks, false),
            Some(last) if now < last.until.after(UNFIT_TICKS_MAX) => (2 * last.ticks, true),
            _ => (UNFIT_TICKS, true),
        };
        let ticks = ticks.min(UNFIT_TICKS_MAX);
        self.unfit = Some(Unfit { what, until: now.after(ticks), ticks });
        is_news
    }

    /// Records a failure of work that is tried again.
    pub(super) fn add_retried(&mut self, what: &str, now: Ticks) {
        let first = self.still_retried(now).map_or(now, |it| it.first);
        self.retried = Some(Retried { what: what.into(), first, last: now });
    }

    fn still_retried(&self, now: Ticks) -> Option<&Retried> {
        self.retried.as_ref().filter(|it| now < it.last.after(AGAIN_TICKS))
    }

    /// Returns why others should lead, if they should.
    pub(super) fn unfit(&self, now: Ticks) -> Option<Complaint> {
        let unfit = self.unfit.as_ref().filter(|it| now < it.until)?;
        Some(Complaint { what: unfit.what.clone(), is_unfit: true })
    }

    /// Returns the work that has got stuck, if some has.
    pub(super) fn stuck(&self, now: Ticks) -> Option<&str> {
        let stuck = self.still_retried(now).filter(|it| it.first.after(STUCK_TICKS) <= it.last)?;
        Some(&stuck.what)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_fails_again_stays_unfit_for_longer() {
        let (mut complaints, mut now) = (Complaints::default(), Ticks(0));
        let mut seconds_after = |pause_s: u64| {
            now = now.after(pause_s * 1000);
            assert!(complaints.add_unfit("a".into(), now));
            assert!(!complaints.add_unfit("b".into(), now));
            let began = now;
            while complaints.unfit(now).is_some_and(|it| it.what == "b" && it.is_unfit) {
                now = now.after(1000);
            }
            (now.0 - began.0) / 1000
        };
        let lasted = [0, 5, 5, 5, 5, 5, 5, 1000].map(&mut seconds_after);
        assert_eq!(lasted, [30, 60, 120, 240, 480, 960, 960, 30]);
    }

    #[test]
    fn work_is_stuck_while_it_fails_again_and_again() {
        let mut complaints = Complaints::default();
        let stuck = [0, 1, 17, 60, 66].map(|second| {
            complaints.add_retried("a snapshot", Ticks(second * 1000));
            complaints.stuck(Ticks(second * 1000 + 9000)).is_some()
        });
        assert_eq!(stuck, [false, false, true, false, true]);
        assert_eq!(complaints.stuck(Ticks(96_000)), None);
    }
}
