//! Pauses that grow while snapshots keep failing. Each attempt may send and write a whole shard.

use raft::Ticks;

/// The longest pause, in the usual pauses between two attempts.
pub(super) const RETRIES_MAX: u64 = 16;

/// The time after which pauses begin anew, in longest pauses.
const FORGOTTEN_PAUSES: u64 = 20;

/// The pause after the last failure.
#[derive(Clone, Copy, Default)]
pub(super) struct Pause {
    pub(super) until: Ticks,
    ticks: u64,
}

impl Pause {
    /// Returns the pause after another failure: twice as long, within `first..=most` ticks.
    pub(super) fn next(self, now: Ticks, first: u64, most: u64) -> Pause {
        let is_again = now < self.until.after(FORGOTTEN_PAUSES * most);
        let ticks = if is_again { (2 * self.ticks).clamp(first, most) } else { first };
        Pause { until: now.after(ticks), ticks }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_a_limit_and_begin_anew_after_a_long_time() {
        let mut pause = Pause::default();
        let lengths = [0, 0, 0, 0, 79, 80].map(|later| {
            pause = pause.next(pause.until.after(later), 1, 4);
            pause.ticks
        });
        assert_eq!(lengths, [1, 2, 4, 4, 4, 1]);
    }
}
