//! Pauses between the attempts of a merge that does not fit on the disk, or meets a disk error.
//!
//! Each attempt writes until it fails, which wears the disk and can make commits fail for a
//! moment. So the same merge waits twice as long after each failure, unless there is more room.
//!
//! Sweeps never wait: they write one table, and are how deletes free a full disk.

use std::io;

use base::Timestamp;

use crate::Error;
use crate::compaction::Plan;

/// Pause after the second failure, in milliseconds. There is none after the first.
const FIRST_PAUSE_MS: u64 = 10_000;

/// Longest pause. Room that the disk does not report, as with a raised quota, is found after it.
const PAUSE_MS_MAX: u64 = 10 * 60 * 1000;

/// The same if versions in its tables may have become garbage since, so that it writes less.
const PAUSE_WITH_GARBAGE_MS_MAX: u64 = 60_000;

/// A merge, and the state in which it begins.
pub(super) struct Attempt {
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
            tables: read().map(|table| table.number).collect(),
            newest: read().map(|table| table.ts_max()).max().unwrap_or_default(),
            watermark,
            now_ms,
        }
    }
}

struct Failure {
    attempt: Attempt,
    error: Error,
    room_bytes: u64,
    pause_ms: u64,
}

/// The last merge that has failed.
#[derive(Default)]
pub(super) struct MergePauses(Option<Failure>);

impl MergePauses {
    /// Records a failure, with the bytes that are free again afterwards.
    pub(super) fn note(&mut self, attempt: Attempt, error: &Error, room_bytes: u64) {
        let Some(error) = copy_of(error) else { return };
        let same = self.0.as_ref().filter(|last| last.attempt.tables == attempt.tables);
        let pause_ms = same.map_or(0, |it| (2 * it.pause_ms).clamp(FIRST_PAUSE_MS, PAUSE_MS_MAX));
        self.0 = Some(Failure { attempt, error, room_bytes, pause_ms });
    }

    /// Returns the last error if an attempt has to wait, because it would probably get the same.
    pub(super) fn refusal(
        &self,
        next: &Attempt,
        room_bytes: impl FnOnce() -> u64,
    ) -> Option<Error> {
        copy_of(&self.0.as_ref().filter(|_| self.waits(next, room_bytes))?.error)
    }

    fn waits(&self, next: &Attempt, room_bytes: impl FnOnce() -> u64) -> bool {
        let Some(last) = &self.0 else { return false };
        let failed = &last.attempt;
        let has_garbage = failed.watermark < next.watermark.min(next.newest);
        let most_ms = if has_garbage { PAUSE_WITH_GARBAGE_MS_MAX } else { PAUSE_MS_MAX };
        failed.tables == next.tables
            && next.now_ms.abs_diff(failed.now_ms) < last.pause_ms.min(most_ms)
            // Other programs change the free space by a little all the time.
            && room_bytes() <= last.room_bytes.saturating_add(last.room_bytes / 16)
    }
}

/// Copies an error that leads to a pause. Damage has a rule of its own.
fn copy_of(error: &Error) -> Option<Error> {
    match error {
        Error::DiskFull { path } => Some(Error::DiskFull { path: path.clone() }),
        Error::Io { path, action, source } => {
            let told = || io::Error::new(source.kind(), source.to_string());
            let source = source.raw_os_error().map_or_else(told, io::Error::from_raw_os_error);
            Some(Error::Io { path: path.clone(), action, source })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attempt(table: u64, watermark: u64, seconds: u64) -> Attempt {
        let (newest, watermark) = (Timestamp::from_raw(1000), Timestamp::from_raw(watermark));
        Attempt { tables: vec![table], newest, watermark, now_ms: seconds * 1000 }
    }

    /// Asks every five seconds, and lets each attempt fail. Returns when they were made.
    fn attempts(pauses: &mut MergePauses, seconds: u64, watermark: fn(u64) -> u64) -> Vec<u64> {
        let is_made = |now: &u64| {
            let next = attempt(1, watermark(*now), *now);
            let is_made = !pauses.waits(&next, || 1600);
            if is_made {
                pauses.note(next, &Error::DiskFull { path: "tables".into() }, 1600);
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
    fn a_disk_error_is_told_again_during_its_pause() {
        let (mut pauses, source) = (MergePauses::default(), io::Error::from_raw_os_error(5));
        let error = Error::Io { path: "1.table".into(), action: "read", source };
        let refusals = [0, 5].map(|now| {
            pauses.note(attempt(1, 0, now), &error, 1600);
            pauses.refusal(&attempt(1, 0, now + 5), || 1600).map(|error| error.to_string())
        });
        assert_eq!(refusals, [None, Some(error.to_string())]);
    }

    #[test]
    fn more_room_or_other_tables_end_a_pause() {
        let mut pauses = MergePauses::default();
        attempts(&mut pauses, 100, |_| 0);
        assert!(pauses.waits(&attempt(1, 0, 100), || 1700));
        assert!(!pauses.waits(&attempt(1, 0, 100), || 1701));
        assert!(!pauses.waits(&attempt(2, 0, 100), || 1600));
    }
}
