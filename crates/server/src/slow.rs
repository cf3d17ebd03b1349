//! The log of slow operations, with the time of each phase.
//!
//! When a disk hangs, everything is slow at once. The number of lines per second is therefore
//! limited. The next line has the number of those left out, or a line of its own if there is none
//! for a while, so that the log does not add to the trouble.
//!
//! The last ones that were logged are kept for the console: [`KEPT_MAX`], with their labels at most
//! 40 KiB.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use base::limits::LABEL_BYTES_MAX;
use tonic::Code;

use crate::observe::{Finished, Operation, Phases};

/// Maximum number of lines per second: as many as a person can read.
const LINES_MAX: u64 = 10;

/// Number of operations that are kept: more than fit on a screen.
const KEPT_MAX: usize = 100;

/// A slow operation, as it was logged.
#[derive(Debug, Clone)]
pub(crate) struct Slow {
    pub(crate) at: Instant,
    pub(crate) operation: Operation,
    pub(crate) code: Code,
    pub(crate) label: Box<str>,
    pub(crate) total: Duration,
    pub(crate) phases: Phases,
    pub(crate) items: u64,
}

/// The log of slow operations.
pub(crate) struct SlowLog {
    /// Operations that take at least this long are slow.
    from: Duration,
    begun: Instant,
    /// The current second since `begun`, in which `lines` are counted.
    second: AtomicU64,
    lines: AtomicU64,
    left_out: AtomicU64,
    /// The last ones, the oldest first.
    kept: Mutex<VecDeque<Slow>>,
}

impl SlowLog {
    pub(crate) fn new(from: Duration) -> SlowLog {
        let (second, lines, left_out, kept) = Default::default();
        SlowLog { from, begun: Instant::now(), second, lines, left_out, kept }
    }

    /// Returns from which duration on operations are slow.
    pub(crate) fn from(&self) -> Duration {
        self.from
    }

    /// Returns the last slow operations, the newest first.
    pub(crate) fn last(&self) -> Vec<Slow> {
        let kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        kept.iter().rev().cloned().collect()
    }

    fn keep(&self, slow: Slow) {
        let mut kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        if kept.len() == KEPT_MAX {
            kept.pop_front();
        }
        kept.push_back(slow);
    }

    /// Logs a call if it was slow and the limit allows another line.
    pub(crate) fn look(&self, call: &Finished<'_>) {
        // A watch lasts for as long as its client wants, so its duration means nothing.
        if call.total < self.from || call.operation == Operation::Watch {
            return;
        }
        let Some(left_out) = self.take_line(self.begun.elapsed().as_secs()) else { return };
        let Phases { queue, locks, work, order, log } = call.phases;
        // Only commits refuse a longer one.
        let label = &call.label[..call.label.floor_char_boundary(LABEL_BYTES_MAX)];
        tracing::warn!(
            event = "slow_operation",
            operation = call.operation.name(),
            code = ?call.code,
            label,
            total_ms = milliseconds(call.total),
            queue_ms = milliseconds(queue),
            locks_ms = milliseconds(locks),
            work_ms = milliseconds(work),
            order_ms = milliseconds(order),
            log_ms = milliseconds(log),
            items = call.items,
            bytes_in = call.bytes_in,
            bytes_out = call.bytes_out,
            left_out,
            "slow operation",
        );
        self.keep(Slow {
            at: Instant::now(),
            operation: call.operation,
            code: call.code,
            label: label.into(),
            total: call.total,
            phases: call.phases,
            items: call.items,
        });
    }

    /// Logs the number of lines left out, unless a later line has reported it.
    pub(crate) fn tell_left_out(&self) {
        let left_out = self.left_out.swap(0, Ordering::Relaxed);
        if left_out > 0 {
            tracing::warn!(
                event = "slow_operations_left_out",
                left_out,
                "more operations were slow than are logged in a second",
            );
        }
    }

    /// Returns the number of lines left out before this one; `None` if the limit is reached.
    fn take_line(&self, second: u64) -> Option<u64> {
        // If two threads start the same second, there may be a line too many, which does no harm.
        if self.second.swap(second, Ordering::Relaxed) != second {
            self.lines.store(0, Ordering::Relaxed);
        }
        if self.lines.fetch_add(1, Ordering::Relaxed) >= LINES_MAX {
            self.left_out.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        Some(self.left_out.swap(0, Ordering::Relaxed))
    }
}

/// Returns a duration in milliseconds, with two digits behind the point.
pub(crate) fn milliseconds(time: Duration) -> f64 {
    (time.as_secs_f64() * 1e5).round() / 100.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_rationed_and_none_forgotten() {
        let log = SlowLog::new(Duration::ZERO);
        let taken = |second| (0..25).filter_map(|_| log.take_line(second)).collect::<Vec<_>>();
        assert_eq!(taken(1), [0; 10]);
        assert_eq!(taken(2), [15, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        // The left out lines are reported once, even if no later operation is slow.
        log.tell_left_out();
        assert_eq!(taken(3), [0; 10]);
    }

    #[test]
    fn the_last_ones_are_kept() {
        let log = SlowLog::new(Duration::from_millis(5));
        let call = |milliseconds| Finished {
            operation: Operation::Commit,
            code: Code::Ok,
            label: "nightly",
            total: Duration::from_millis(milliseconds),
            phases: Phases::default(),
            items: 1,
            bytes_in: 0,
            bytes_out: 0,
        };
        log.look(&call(4));
        log.look(&call(5));
        let total = |log: &SlowLog| log.last().iter().map(|it| it.total.as_millis()).sum::<u128>();
        assert_eq!((log.last().len(), total(&log)), (1, 5));
        let one = log.last().remove(0);
        (0..KEPT_MAX).for_each(|_| log.keep(Slow { total: Duration::ZERO, ..one.clone() }));
        assert_eq!((log.last().len(), total(&log)), (KEPT_MAX, 0));
    }
}
