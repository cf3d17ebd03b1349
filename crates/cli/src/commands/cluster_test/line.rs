//! The line between a node and all others, clients too: how long, thin and lossy it is.
//!
//! ```text
//!   read ── earlier bytes, and these, pass at its rate ──► sent ── its length, a loss ──► arrived
//! ```

use std::time::{Duration, Instant};

use env::SeededRandom;

/// What a lost packet costs: the least time after which Linux sends it again.
const RESENT_AFTER: Duration = Duration::from_millis(200);

/// A line. The default one holds nothing up.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Line {
    /// The time that bytes travel. Later ones travel at the same time.
    pub(super) length: Duration,
    /// In each direction, for all connections together.
    pub(super) bytes_per_s: Option<u64>,
    pub(super) lost_per_mille: u64,
}

/// One direction of a line.
#[derive(Clone)]
pub(super) struct Lane {
    line: Line,
    free_at: Instant,
    random: SeededRandom,
}

impl Lane {
    pub(super) fn new(line: Line, seed: u64, now: Instant) -> Lane {
        Lane { line, free_at: now, random: SeededRandom::new(seed) }
    }

    /// Returns when some bytes are sent, and for how long they travel then.
    pub(super) fn take(&mut self, bytes: usize, now: Instant) -> (Instant, Duration) {
        let Line { length, bytes_per_s, lost_per_mille } = self.line;
        let micros = bytes_per_s.map_or(0, |rate| bytes as u64 * 1_000_000 / rate);
        self.free_at = self.free_at.max(now) + Duration::from_micros(micros);
        (self.free_at, length + RESENT_AFTER * self.random.chance(lost_per_mille).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_wait_for_earlier_ones_to_be_sent_but_not_to_arrive() {
        let (began, ms) = (Instant::now(), Duration::from_millis);
        let line = Line { length: ms(70), bytes_per_s: Some(1000), lost_per_mille: 0 };
        let mut lane = Lane::new(line, 1, began);
        let taken = [0, 2, 100].map(|now| lane.take(10, began + ms(now)));
        assert_eq!(taken, [10, 20, 110].map(|sent| (began + ms(sent), ms(70))));
        let mut lossy = Lane::new(Line { lost_per_mille: 1000, ..Line::default() }, 1, began);
        assert_eq!(lossy.take(10, began), (began, RESENT_AFTER));
    }
}
