//! Measures how much space the entries of a table make garbage in the tables beneath it.
//!
//! ```text
//!   the table      a T9      c v8      d T7       hides a v5 and c v2
//!   beneath it     a v5                d T4       hides a v1 and d v3, and counts them itself
//!                  a v1      c v2      d v3
//! ```
//!
//! Merges beneath keep the next older version of a key, so the result holds as long as the table
//! lasts. It is not on disk. `compaction/gain.rs` says which tables are measured; that is done
//! while no compaction is due.

use std::ops::ControlFlow;
use std::sync::Arc;

use base::Timestamp;

use super::Engine;
use crate::Result;
use crate::compaction::{LOOKED_UP_MAX, PROGRESS_BYTES, Progress};
use crate::iterator::Cursor;
use crate::table::{Place, key_hash};
use crate::version::{LiveTable, Run};

/// Length of the reads of a table that is measured.
const READ_BYTES: usize = 64 << 10;

/// A look-up counts as a read of so many bytes: a block.
const LOOK_UP_BYTES: u64 = 4 << 10;

impl Engine {
    /// Measures the tables with these numbers, until a flush or a merge changes what is due.
    /// Breaks if `pace` does. An error with one table leaves the others measured.
    pub(super) fn measure_hidden(
        &self,
        numbers: &[u64],
        mut pace: impl FnMut(Progress) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>> {
        let (mut read_bytes, mut told_bytes) = (0, 0);
        let mut count = |bytes| {
            read_bytes += bytes;
            if read_bytes - told_bytes < PROGRESS_BYTES {
                return ControlFlow::Continue(());
            }
            told_bytes = read_bytes;
            pace(Progress { read_bytes, written_bytes: 0 })
        };
        let version = self.version();
        let tables = version.trees().iter().flat_map(|tree| {
            let runs = tree.runs().iter().zip(1..).map(|(run, next)| (run, &tree.runs()[next..]));
            runs.flat_map(|(run, older)| run.tables().iter().map(move |table| (table, older)))
        });
        let mut outcome = Ok(ControlFlow::Continue(()));
        for (table, older) in tables.filter(|(it, _)| numbers.contains(&it.meta.number)) {
            match hidden_bytes(table, older, &mut count) {
                Ok(ControlFlow::Continue(bytes)) => _ = table.hidden_bytes.set(bytes),
                Ok(ControlFlow::Break(())) => return Ok(ControlFlow::Break(())),
                Err(error) => outcome = Err(error),
            }
            if !Arc::ptr_eq(&version, &self.version()) {
                break;
            }
        }
        outcome
    }
}

/// Returns what a table hides in older runs. `count` is told the bytes that are read.
fn hidden_bytes(
    table: &LiveTable,
    older: &[Run],
    count: &mut impl FnMut(u64) -> ControlFlow<()>,
) -> Result<ControlFlow<(), u64>> {
    let one_of = table.meta.distinct_keys.div_ceil(LOOKED_UP_MAX).max(1);
    let mut cursor = table.sequential_cursor(READ_BYTES);
    let (mut bytes, mut last_hash) = (0_u64, None);
    cursor.seek_first()?;
    while let Some(entry) = cursor.entry() {
        let hash = key_hash(entry.key);
        let mut read = (entry.key.len() + entry.value.as_inline().map_or(0, <[u8]>::len)) as u64;
        // By the hash, because the lengths of rows often have a period.
        if last_hash.replace(hash) != Some(hash) && hash.is_multiple_of(one_of) {
            bytes += disk_bytes(older, entry.key, hash)?;
            read += LOOK_UP_BYTES;
        }
        if count(read).is_break() {
            return Ok(ControlFlow::Break(()));
        }
        cursor.next()?;
    }
    Ok(ControlFlow::Continue(bytes.saturating_mul(one_of)))
}

/// Returns roughly the space that the newest version of a key takes in some runs.
fn disk_bytes(runs: &[Run], key: &[u8], hash: u64) -> Result<u64> {
    for table in runs.iter().filter_map(|run| run.find(key)) {
        let Some(found) = table.get(key, hash, Timestamp::MAX)? else { continue };
        let compressed = |raw: usize| {
            (raw as u64).saturating_mul(table.meta.bytes) / table.meta.raw_bytes.max(1)
        };
        return Ok(match found.value {
            Place::Inline(value) => compressed(key.len() + value.len()),
            Place::Apart(handle) => u64::from(handle.record_bytes),
            Place::Tombstone => 0,
        });
    }
    Ok(0)
}
