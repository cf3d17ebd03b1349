//! Tells for how long little or nothing was written, from a look once a second.

use crate::wal::Lsn;

/// Looks in a row without a write, after which blocks may use the memory of memtables. A single one
/// may fall between two commits.
const QUIET_LOOKS_MIN: u32 = 5;

/// The same for giving disk space back. That costs writes, and is not for a pause between bursts.
const REST_LOOKS_MIN: u32 = 30;

/// A log that grows by less in so many looks is slow: a new segment now and then costs it nothing.
const SLOW_BYTES_MAX: u64 = 1 << 20;

/// What the looks have found.
#[derive(Debug, Default)]
pub(super) struct Calm {
    /// The count of writes at the last look, and the looks in a row that found it unchanged.
    written: u64,
    quiet_looks: u32,
    /// A position of the log, and the looks since that found its end near.
    logged: u64,
    slow_looks: u32,
}

impl Calm {
    /// Records a count that each write raises, and the end of the log.
    pub(super) fn look(&mut self, written: u64, log_end: Lsn) {
        self.quiet_looks = self.quiet_looks.saturating_add(1);
        self.slow_looks = self.slow_looks.saturating_add(1);
        if written != self.written {
            (self.written, self.quiet_looks) = (written, 0);
        }
        if log_end.0 >= self.logged + SLOW_BYTES_MAX {
            (self.logged, self.slow_looks) = (log_end.0, 0);
        }
    }

    /// Returns true if nothing was written for some seconds.
    pub(super) fn is_quiet(&self) -> bool {
        self.quiet_looks >= QUIET_LOOKS_MIN
    }

    /// Returns true if nothing was written for much longer.
    pub(super) fn is_at_rest(&self) -> bool {
        self.quiet_looks >= REST_LOOKS_MIN
    }

    /// Returns true at one look of each rest: after the first, which may flush the memtable.
    pub(super) fn has_come_to_rest(&self) -> bool {
        self.quiet_looks == REST_LOOKS_MIN + 1
    }

    /// Returns true if little was written for as long.
    pub(super) fn is_slow(&self) -> bool {
        self.slow_looks >= REST_LOOKS_MIN
    }
}
