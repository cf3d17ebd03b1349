//! Before its write, a leader lets the threads whose commits were just acknowledged append their
//! next ones, so that these share this write instead of waiting for the one after it.
//!
//! The leader yields the processor as long as that makes the batch grow, and a few times more. If
//! no other thread is ready to run, that costs about a microsecond. But a thread that computes
//! keeps the processor for milliseconds, which is many writes. So the time that is lost in this way
//! has a budget, and leaders write at once while that is used up. Threads that are woken on other
//! processors come later: [`super::company`] waits for those.
//!
//! Clients behind a network come back too late for this: on a slow disk they form two groups that
//! alternate, and a commit takes two writes. Holding a write back while commits arrive was measured
//! and gained nothing, because serving all with one write takes as long.

use std::time::Duration;

use super::Wal;
use super::queue::Queue;
use crate::sync::{MutexGuard, lock, scheduler_time, yield_now};

/// Number of yields in a row without a new commit before the leader goes on.
const PATIENCE: u32 = 4;

/// Time that a yield may take, and may take longer for each commit that it brings.
const YIELD_TIME: Duration = Duration::from_micros(200);
const COMMIT_TIME: Duration = Duration::from_micros(20);

/// Share of the time that may be lost, as a divisor.
const LOST_SHARE: u32 = 32;

/// Lost time that has no effect yet, and the most that one yield counts for.
const LOST_FREE: Duration = Duration::from_millis(5);
const LOST_MAX: Duration = Duration::from_millis(50);

/// The time that leaders have lost before their writes.
#[derive(Default)]
pub(super) struct Losses {
    /// When it is within its share again.
    even_at: Duration,
}

impl Losses {
    pub(super) fn allow_more(&self, now: Duration) -> bool {
        self.even_at <= now + LOST_FREE * LOST_SHARE
    }

    /// Takes a yield that has brought some commits.
    fn add_yield(&mut self, began: Duration, ended: Duration, commits: u64) {
        self.add(began, ended.saturating_sub(began + YIELD_TIME + COMMIT_TIME * commits as u32));
    }

    pub(super) fn add(&mut self, began: Duration, lost: Duration) {
        self.even_at = self.even_at.max(began) + lost.min(LOST_MAX) * LOST_SHARE;
    }
}

impl Wal {
    /// Lets the filling batch grow.
    pub(super) fn gather<'a>(&'a self, mut queue: MutexGuard<'a, Queue>) -> MutexGuard<'a, Queue> {
        if queue.served_last < 2 {
            return queue;
        }
        let wanted = queue.commits + queue.served_last;
        let (mut patience, mut now) = (PATIENCE, scheduler_time());
        while patience > 0 && queue.commits < wanted && queue.losses.allow_more(now) {
            let (before, began) = (queue.commits, now);
            drop(queue);
            yield_now();
            now = scheduler_time();
            queue = lock(&self.queue);
            let commits = queue.commits - before;
            queue.losses.add_yield(began, now, commits);
            patience = if commits > 0 { PATIENCE } else { patience - 1 };
        }
        queue
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of 100,000 writes of 100 µs come after a yield. `yielded` returns the
    /// microseconds and the commits of one.
    fn yields(yielded: impl Fn(u32) -> (u64, u64)) -> u32 {
        let (mut losses, mut now, mut yields) = (Losses::default(), Duration::ZERO, 0);
        for write in 0..100_000 {
            if losses.allow_more(now) {
                let (began, (micros, commits)) = (now, yielded(write));
                now += Duration::from_micros(micros);
                losses.add_yield(began, now, commits);
                yields += 1;
            }
            now += Duration::from_micros(100);
        }
        yields
    }

    #[test]
    fn threads_that_compute_take_little_time_from_the_log() {
        // 130 times 3 ms are less than 4 % of the ten seconds.
        assert!((100..130).contains(&yields(|_| (3000, 3))));
    }

    #[test]
    fn yields_go_on_if_they_are_quick_or_bring_many_commits_or_are_seldom_slow() {
        assert_eq!(yields(|_| (1, 0)), 100_000);
        assert_eq!(yields(|_| (3000, 400)), 100_000);
        assert_eq!(yields(|write| (if write % 2000 == 0 { 3000 } else { 1 }, 0)), 100_000);
    }

    #[test]
    fn a_process_that_was_suspended_yields_again_at_once() {
        assert_eq!(yields(|write| (if write == 7 { 60_000_000 } else { 1 }, 0)), 100_000);
    }
}
