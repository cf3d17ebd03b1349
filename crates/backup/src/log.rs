//! The log that a backup which goes on is gathering.
//!
//! A log can only end at a timestamp up to which all keyspaces are read, and any number of bytes
//! may have changed until then. So files are written as they fill, before their set names them.

use std::time::Duration;

use base::Timestamp;

use crate::backups::{Backups, PARTS};
use crate::error::Result;
use crate::part::Contents;
use crate::save::new_id;
use crate::set::{Part, Set};

/// Bytes of records after which a file is written, and another log begins.
const LOG_BYTES: usize = 8 << 20;

/// Bytes after which a log ends that was written again and again, as in a quiet database.
const SENT_BYTES_MAX: u64 = 16 * LOG_BYTES as u64;

/// A log of so many bytes also ends if it takes so long to write. To write it again and again would
/// fill a thin link.
const SLOW_BYTES: u64 = 256 << 10;
const SLOW_TIME: Duration = Duration::from_secs(3);

/// A log ends after this time at the latest. Pruning takes a longer one for a pause in the backups.
const SPAN_MAX_MS: u64 = 86_400_000;

/// The changes since the last full log.
pub(crate) struct Log {
    pub(crate) from: Timestamp,
    pub(crate) rows: Section,
    /// Apart, because they stand before the rows.
    pub(crate) lifetimes: Section,
    pub(crate) written: Option<Set>,
    /// Bytes of all that were written of it so far.
    sent_bytes: u64,
}

/// The records of one kind.
#[derive(Default)]
pub(crate) struct Section {
    /// Files that were full. A log with one is full, too, so only one set ever names it.
    parts: Vec<Part>,
    pub(crate) rest: Contents,
}

impl Section {
    /// Writes a file if there are enough records.
    pub(crate) async fn write_if_full(&mut self, backups: &Backups) -> Result<()> {
        if self.rest.bytes.len() >= LOG_BYTES {
            let name = format!("{PARTS}/{}-{:06}", new_id()?, self.parts.len());
            self.parts.push(backups.write_part(name, std::mem::take(&mut self.rest)).await?);
        }
        Ok(())
    }

    fn bytes(&self) -> usize {
        self.parts.iter().map(|part| part.unpacked as usize).sum::<usize>() + self.rest.bytes.len()
    }
}

impl Log {
    pub(crate) fn new(from: Timestamp) -> Log {
        let (rows, lifetimes) = Default::default();
        Log { from, rows, lifetimes, written: None, sent_bytes: 0 }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.rows.bytes() + self.lifetimes.bytes()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes() >= LOG_BYTES
    }

    /// Returns true if the next log begins, now that the files of this one took so long.
    pub(crate) fn ends(&self, took: Duration) -> bool {
        let is_long = self.written.as_ref().is_some_and(|set| set.bytes() >= SLOW_BYTES);
        let is_old = |set: &Set| set.through.wall_ms() >= self.from.wall_ms() + SPAN_MAX_MS;
        self.is_full()
            || self.sent_bytes >= SENT_BYTES_MAX
            || is_long && took >= SLOW_TIME
            || self.written.as_ref().is_some_and(is_old)
    }

    /// Writes the rest of its files, and gives a new set those and its name.
    pub(crate) async fn fill(&mut self, backups: &Backups, set: &mut Set) -> Result<()> {
        // It is listed after all earlier ones (`listing`).
        set.id = format!("log{:016x}{}", set.through.raw(), set.id);
        for Section { parts, rest } in [&self.lifetimes, &self.rows] {
            set.parts.extend_from_slice(parts);
            if !rest.bytes.is_empty() {
                let name = format!("{PARTS}/{}-{:06}", set.id, set.parts.len());
                set.parts.push(backups.write_part(name, rest.clone()).await?);
            }
        }
        self.sent_bytes += set.bytes();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::set::Kind;

    /// An idle database wrote its last megabytes each minute, for ever.
    #[tokio::test]
    async fn a_log_that_is_written_again_and_again_ends() {
        let folder = tempfile::tempdir().unwrap();
        let backups = Backups::open_or_create(folder.path().to_str().unwrap(), None).await.unwrap();
        let mut log = Log::new(Timestamp::ZERO);
        log.rows.rest.bytes.extend_from_slice(b"rows");
        log.sent_bytes = SENT_BYTES_MAX - 1;
        assert!(!log.ends(Duration::ZERO));
        log.fill(&backups, &mut crate::set::tests::set(Kind::Log, 0, 1)).await.unwrap();
        assert!(log.ends(Duration::ZERO));
    }

    /// The backups of an idle database were not pruned.
    #[test]
    fn a_log_ends_after_a_day() {
        let ends_at = |ms| {
            let through = Timestamp::from_parts(ms, 0);
            let set = Set { through, ..crate::set::tests::set(Kind::Log, 0, 1) };
            Log { written: Some(set), ..Log::new(Timestamp::ZERO) }.ends(Duration::ZERO)
        };
        assert!(!ends_at(SPAN_MAX_MS - 1) && ends_at(SPAN_MAX_MS));
    }

    #[tokio::test]
    async fn a_later_log_has_a_later_name() {
        let folder = tempfile::tempdir().unwrap();
        let backups = Backups::open_or_create(folder.path().to_str().unwrap(), None).await.unwrap();
        let mut last = "f".repeat(16);
        for through in [9, 10, 16, 100, 256, 1 << 60] {
            let mut set = crate::set::tests::set(Kind::Log, 0, through);
            Log::new(set.from).fill(&backups, &mut set).await.unwrap();
            assert!(std::mem::replace(&mut last, set.id) < last, "{last}");
        }
    }
}
