//! Pauses between the attempts of a merge that does not fit on the disk, or meets a disk error.
//!
//! Each attempt writes until it fails, which wears the disk and can make commits fail for a
//! moment. So the same merge waits twice as long after each failure, unless there is more room.
//!
//! Sweeps never wait: they write one table, and are how deletes free a full disk.

use std::io;

use crate::Error;
use crate::compaction::Plan;

/// Pause after the second failure, in milliseconds. There is none after the first.
const FIRST_PAUSE_MS: u64 = 10_000;

/// Longest pause. A server is not ready until the merge has worked, and nothing tells that a disk
/// error has ended, or that a quota was raised.
const PAUSE_MS_MAX: u64 = 60_000;

/// A merge, and when it begins.
pub(super) struct Attempt {
    /// The numbers of the tables that it replaces.
    tables: Vec<u64>,
    now_ms: u64,
}

impl Attempt {
    pub(super) fn new(plan: &Plan, now_ms: u64) -> Attempt {
        Attempt { tables: plan.inputs.iter().map(|table| table.number).collect(), now_ms }
    }
}

struct Failure {
    tables: Vec<u64>,
    /// When the merge was first asked for again. The attempt may have taken longer than a pause.
    paused_ms: Option<u64>,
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
        let same = self.0.as_ref().filter(|last| last.tables == attempt.tables);
        let pause_ms = same.map_or(0, |it| (2 * it.pause_ms).clamp(FIRST_PAUSE_MS, PAUSE_MS_MAX));
        let tables = attempt.tables;
        self.0 = Some(Failure { tables, paused_ms: None, error, room_bytes, pause_ms });
    }

    /// Returns the last error if an attempt has to wait, because it would probably get the same.
    pub(super) fn refusal(
        &mut self,
        next: &Attempt,
        room_bytes: impl FnOnce() -> u64,
    ) -> Option<Error> {
        let last = self.0.as_mut().filter(|last| last.tables == next.tables)?;
        let paused_ms = *last.paused_ms.get_or_insert(next.now_ms);
        let waits = next.now_ms.abs_diff(paused_ms) < last.pause_ms
            // Other programs change the free space by a little all the time.
            && room_bytes() <= last.room_bytes.saturating_add(last.room_bytes / 16);
        copy_of(&last.error).filter(|_| waits)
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

    fn attempt(table: u64, seconds: u64) -> Attempt {
        Attempt { tables: vec![table], now_ms: seconds * 1000 }
    }

    /// Asks every five seconds, and lets each attempt fail. Returns when they were made.
    fn attempts(pauses: &mut MergePauses, seconds: u64, error: &Error) -> Vec<u64> {
        let is_made = |now: &u64| {
            let refusal = pauses.refusal(&attempt(1, *now), || 1600);
            match &refusal {
                Some(refusal) => assert_eq!(refusal.to_string(), error.to_string()),
                None => pauses.note(attempt(1, *now), error, 1600),
            }
            refusal.is_none()
        };
        (0..seconds).step_by(5).filter(is_made).collect()
    }

    fn full() -> Error {
        Error::DiskFull { path: "tables".into() }
    }

    #[test]
    fn pauses_double_up_to_a_limit_and_the_error_is_told_meanwhile() {
        let source = io::Error::from_raw_os_error(5);
        for error in [full(), Error::Io { path: "1.table".into(), action: "read", source }] {
            let made = attempts(&mut MergePauses::default(), 200, &error);
            assert_eq!(made, [0, 5, 20, 45, 90, 155]);
        }
    }

    #[test]
    fn a_merge_that_takes_long_to_fail_has_its_pause_too() {
        let mut pauses = MergePauses::default();
        [0, 300].into_iter().for_each(|begun| pauses.note(attempt(1, begun), &full(), 1600));
        let waits = [600, 610].map(|now| pauses.refusal(&attempt(1, now), || 1600).is_some());
        assert_eq!(waits, [true, false]);
    }

    #[test]
    fn more_room_or_other_tables_end_a_pause() {
        let mut pauses = MergePauses::default();
        attempts(&mut pauses, 100, &full());
        let mut waits =
            |table, room_bytes| pauses.refusal(&attempt(table, 100), || room_bytes).is_some();
        assert_eq!([waits(1, 1700), waits(1, 1701), waits(2, 1600)], [true, false, false]);
    }
}
