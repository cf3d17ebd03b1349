//! The pace at which this node sends snapshots to others.
//!
//! A move gives way to clients. The repair of a missing copy does not: under load it would be
//! slower than the data grows. Both are bounded by the thread that reads ([`crate::disk`]).

use raft::Ticks;

/// Pause between the chunks of snapshots while there are other writes, in milliseconds, and at
/// least so many times as long as one has taken to read. Otherwise commits would wait for the disks
/// and processors of both nodes.
const CHUNK_PAUSE_TICKS: u64 = 5;
const CHUNK_PAUSES: u64 = 4;

/// The longest such pause. One read may have taken long because the process was suspended, and all
/// moves from this node would wait four times as long again.
const CHUNK_PAUSE_TICKS_MAX: u64 = 500;

/// The log grows by more between two chunks if there are other writes, in bytes.
const IDLE_LOG_BYTES: u64 = 1024;

/// The pace of snapshots for other nodes.
#[derive(Default)]
pub(super) struct Chunks {
    /// When the last one was begun, and the next one may be.
    pub(super) began: Ticks,
    pub(super) after: Ticks,
    /// The end of the log then.
    log_end: u64,
}

impl Chunks {
    /// Records that a chunk was read.
    pub(super) fn end(&mut self, log_end: u64, is_repair: bool, now: Ticks) {
        let is_busy = log_end > self.log_end + IDLE_LOG_BYTES;
        let pause = CHUNK_PAUSES * now.0.saturating_sub(self.began.0);
        let pause = pause.clamp(CHUNK_PAUSE_TICKS, CHUNK_PAUSE_TICKS_MAX);
        self.after = if is_busy && !is_repair { now.after(pause) } else { now };
        self.log_end = log_end;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_grows_with_the_time_of_a_read_up_to_a_limit() {
        let pause = |read_ticks: u64, logged_bytes: u64, is_repair: bool| {
            let mut chunks = Chunks::default();
            chunks.end(logged_bytes, is_repair, Ticks(read_ticks));
            chunks.after.0 - read_ticks
        };
        assert_eq!([0, 10, 17_000].map(|ticks| pause(ticks, 1 << 20, false)), [5, 40, 500]);
        assert_eq!(pause(10, 0, false), 0, "nothing else is written");
        assert_eq!(pause(10, 1 << 20, true), 0, "a copy is missing");
    }
}
