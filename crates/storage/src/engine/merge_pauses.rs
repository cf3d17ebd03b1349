//! Pauses between the attempts of a merge that does not fit on the disk.
//!
//! Each attempt writes until the disk is full, which wears the disk and makes commits fail for a
//! moment. So the same merge waits twice as long after each failure, unless there is more room.

use base::Timestamp;

use crate::compaction::{Plan, Reason};

/// Pause after the second failure, in milliseconds. There is none after the first.
const FIRST_PAUSE_MS: u64 = 10_000;

/// Longest pause. Room that the disk does not report, as with a raised quota, is found after it.
const PAUSE_MS_MAX: u64 = 10 * 60 * 1000;

/// The same if versions in its tables may have become garbage since, so that it writes less.
const PAUSE_WITH_GARBAGE_MS_MAX: u64 = 60_000;

/// A merge, and the state in which it begins.
#[derive(Clone)]
pub(super) struct Attempt {
    is_sweep: bool,
    /// The numbers of all tables that it reads.
    tables: Vec<u64>,
    /// The newest version in those.
    newest: Timestamp,
    watermark: Timestamp,
    now_ms: u64,
}

impl Attempt {
    pub(super) fn new(plan: &Plan, watermark: Timestamp, now_ms: u64) -> Attempt {
        let read = || plan.inputs.iter().chain(&plan.above);
        Attempt {
            is_sweep: plan.reason == Reason::Sweep,
            tables: read().map(|table| table.number).collect(),
            newest: read().map(|table| table.ts_max()).max().unwrap_or_default(),
            watermark,
            now_ms,
        }
    }
}

struct Failure {
    attempt: Attempt,
    room_bytes: u64,
    pause_ms: u64,
}

/// The last sweep and the last other merge that found no room. The two take turns.
#[derive(Default)]
pub(super) struct MergePauses([Option<Failure>; 2]);

impl MergePauses {
    /// Records a failure, with the bytes that are free again afterwards.
    pub(super) fn note(&mut self, attempt: Attempt, room_bytes: u64) {
        let last = &mut self.0[usize::from(attempt.is_sweep)];
        let same = last.as_ref().filter(|last| last.attempt.tables == attempt.tables);
        let pause_ms = same.map_or(0, |it| (2 * it.pause_ms).clamp(FIRST_PAUSE_MS, PAUSE_MS_MAX));
        *last = Some(Failure { attempt, room_bytes, pause_ms });
    }

    /// Returns true if an attempt has to wait, because it would probably fail like the last one.
    pub(super) fn waits(&self, next: &Attempt, room_bytes: impl FnOnce() -> u64) -> bool {
        let Some(last) = &self.0[usize::from(next.is_sweep)] else { return false };
        let failed = &last.attempt;
        let has_garbage = failed.watermark < next.watermark.min(next.newest);
        let most_ms = if has_garbage { PAUSE_WITH_GARBAGE_MS_MAX } else { PAUSE_MS_MAX };
        failed.tables == next.tables
            && next.now_ms.abs_diff(failed.now_ms) < last.pause_ms.min(most_ms)
            // Other programs change the free space by a little all the time.
            && room_bytes() <= last.room_bytes.saturating_add(last.room_bytes / 16)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attempt(table: u64, watermark: u64, seconds: u64) -> Attempt {
        let (newest, watermark) = (Timestamp::from_raw(1000), Timestamp::from_raw(watermark));
        Attempt { is_sweep: false, tables: vec![table], newest, watermark, now_ms: seconds * 1000 }
    }

    /// Asks every five seconds, and lets each attempt fail. Returns when they were made.
    fn attempts(pauses: &mut MergePauses, seconds: u64, watermark: fn(u64) -> u64) -> Vec<u64> {
        let is_made = |now: &u64| {
            let next = attempt(1, watermark(*now), *now);
            let is_made = !pauses.waits(&next, || 1600);
            if is_made {
                pauses.note(next, 1600);
            }
            is_made
        };
        (0..seconds).step_by(5).filter(is_made).collect()
    }

    #[test]
    fn pauses_double_up_to_a_limit_that_is_lower_while_garbage_appears() {
        let made = |seconds, watermark| attempts(&mut MergePauses::default(), seconds, watermark);
        let settled = [0, 5, 15, 35, 75, 155, 315, 635, 1235, 1835];
        assert_eq!(made(2000, |_| 0), settled);
        assert_eq!(made(2000, |now| 1000 + now), settled);
        assert_eq!(made(200, |now| now), [0, 5, 15, 35, 75, 135, 195]);
    }

    #[test]
    fn more_room_or_other_tables_end_a_pause() {
        let mut pauses = MergePauses::default();
        attempts(&mut pauses, 100, |_| 0);
        assert!(pauses.waits(&attempt(1, 0, 100), || 1700));
        assert!(!pauses.waits(&attempt(1, 0, 100), || 1701));
        assert!(!pauses.waits(&attempt(2, 0, 100), || 1600));
        let sweep = Attempt { is_sweep: true, ..attempt(1, 0, 100) };
        assert!(!pauses.waits(&sweep, || 1600));
        pauses.note(sweep, 1600);
        assert!(pauses.waits(&attempt(1, 0, 100), || 1600));
    }
}
