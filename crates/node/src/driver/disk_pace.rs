//! How long the disk of this node takes, as the others are told.
//!
//! The figure is the *shortest* write of the log in the last seconds: every disk is slow now and
//! then, and leaderships should not move for that.

use placement::STALLED_MS;
use raft::Ticks;

/// Writes are judged in spans of at least this length. A quick one counts for two of them.
const SPAN_TICKS: u64 = 1000;

/// How long flushes still count as stalled once they have made room. A slow disk makes some again
/// and again, while the node takes no entries.
const OVERFULL_TICKS: u64 = 30_000;

/// How long the figure holds if nothing is written.
const KEPT_TICKS: u64 = 60_000;

#[derive(Default)]
pub(super) struct DiskPace {
    /// The last ticket that is not written, and when the current write has begun.
    open: Option<u64>,
    began_at: Ticks,
    /// The shortest writes of this span and of the one before, and the end of this one.
    shortest: [u64; 2],
    span_until: Ticks,
    overfull_since: Option<Ticks>,
    stalled_until: Ticks,
    /// At the last look a write had not ended for long.
    pub(super) hangs: bool,
}

impl DiskPace {
    /// Records that a write of the log is asked for.
    pub(super) fn ask(&mut self, ticket: u64, now: Ticks) {
        if self.open.replace(ticket).is_none() {
            self.began_at = now;
        }
    }

    /// Records that the log is written up to a ticket.
    pub(super) fn end(&mut self, ticket: u64, now: Ticks) {
        self.open.take_if(|open| *open <= ticket);
        let took = now.0 - std::mem::replace(&mut self.began_at, now).0;
        if now >= self.span_until {
            (self.shortest, self.span_until) = ([took, self.shortest[0]], now.after(SPAN_TICKS));
        }
        self.shortest[0] = self.shortest[0].min(took);
    }

    /// Takes whether flushes are far behind. Returns the milliseconds of a write, up to
    /// [`STALLED_MS`].
    pub(super) fn look(&mut self, is_overfull: bool, now: Ticks) -> u64 {
        let lasts = |since: Ticks| since.after(STALLED_MS) <= now;
        self.overfull_since = is_overfull.then(|| self.overfull_since.unwrap_or(now));
        if self.overfull_since.is_some_and(lasts) {
            self.stalled_until = now.after(OVERFULL_TICKS);
        }
        self.hangs = self.open.is_some() && lasts(self.began_at);
        if now < self.stalled_until || self.hangs {
            return STALLED_MS;
        }
        if now >= self.began_at.after(KEPT_TICKS) {
            self.shortest = [0; 2];
        }
        STALLED_MS.min(self.shortest[0]).min(self.shortest[1])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_row_of_slow_writes_counts_and_a_quick_one_ends_it() {
        let (mut pace, mut now) = (DiskPace::default(), Ticks(0));
        let seen = [1, 1500, 1, 600, 600, 600, 600, 600, 2].map(|took| {
            let ticket = now.0;
            pace.ask(ticket, now);
            now = now.after(took);
            pace.end(ticket, now);
            pace.look(false, now)
        });
        assert_eq!(seen, [0, 1, 1, 1, 1, 1, 600, 600, 2]);
        assert_eq!(pace.look(false, now.after(KEPT_TICKS)), 0);
    }

    #[test]
    fn a_write_without_an_end_and_flushes_that_stay_behind_are_stalls() {
        let mut pace = DiskPace::default();
        (1..=3).for_each(|ticket| pace.ask(ticket, Ticks(0)));
        pace.end(2, Ticks(100));
        assert_eq!([2099, 2100].map(|now| pace.look(false, Ticks(now))), [0, STALLED_MS]);

        let mut pace = DiskPace::default();
        let looks = [(true, 0), (false, 1), (true, 2), (true, 4), (false, 33), (false, 34)];
        let seen = looks.map(|(is_overfull, second)| pace.look(is_overfull, Ticks(second * 1000)));
        assert_eq!(seen, [0, 0, 0, STALLED_MS, STALLED_MS, 0]);
    }
}
