//! Flushes a memtable early if its deletions would free much space in tables.
//!
//! A deletion is in the active memtable, and the deleted versions are in tables and value files.
//! Only compactions free that space, and they see the deletion only after the memtable is flushed.
//! With few writes, or none, the memtable never fills. So it is searched for versions that have
//! passed the retention and replace something on the disk:
//!
//! ```text
//!   active memtable    a T9   b v8   c v4   d T3      retention: up to 5
//!   tables             a v1   b v1          d v2
//!                                           └─ replaced: d        a and b are checked later
//! ```
//!
//! Once enough space is replaced, the memtable is flushed. The length of the log counts, too:
//! values written and deleted within one memtable are only there.
//!
//! # Invariants
//! * Each version of the memtable is checked once, and there is no check unless versions have
//!   passed the retention since the last one. So an idle database does nothing.

use base::Timestamp;

use super::Engine;
use crate::Result;
use crate::memtable::Memtable;
use crate::sync::{Ordering, lock};
use crate::table::key_hash;

/// Minimum of replaced bytes in tables that justifies a flush: more than the flush writes, if the
/// memtable holds little else.
const TABLE_BYTES_MIN: u64 = 256 << 10;

/// The same for the log. It is higher because segments are reused and seldom become fewer.
const LOG_BYTES_MIN: u64 = 4 << 20;

/// Time between two checks of a memtable that is being written to, and before the first, in
/// milliseconds. A busy database fills it sooner, and a check costs about as much as a flush.
const LOOK_EVERY_MS: u64 = 10 * 60 * 1000;

/// What was found in the active memtable so far.
#[derive(Debug, Default)]
pub(super) struct Replaced {
    /// The log position at which its records begin, which identifies it.
    memtable: u64,
    /// Its versions up to this timestamp were checked.
    until: Timestamp,
    /// Bytes in tables that these versions replace.
    bytes: u64,
    /// The watermark of the next check while the memtable is being written to, in milliseconds.
    next_ms: u64,
    /// The watermark at the last call.
    watermark: Timestamp,
}

impl Engine {
    /// Returns true if the active memtable should be flushed before it is full, because its
    /// deletions would free much space. `visible` is the newest commit.
    ///
    /// # Errors
    /// As [`Table::get`](crate::table::Table::get).
    pub fn keeps_deleted_space(&self, visible: Timestamp) -> Result<bool> {
        let mut replaced = lock(&self.replaced);
        let view = self.view.load_full();
        let (watermark, start) = (self.pins.watermark(), self.active_start.load(Ordering::Relaxed));
        let next_ms = watermark.wall_ms().saturating_add(LOOK_EVERY_MS);
        if replaced.memtable != start {
            *replaced = Replaced { memtable: start, next_ms, ..Replaced::default() };
        }
        // Without writes, and with all versions past the retention, there is nothing to wait for.
        let is_all_past = replaced.until < visible && visible <= watermark;
        let is_last_look = is_all_past && lock(&self.calm).is_quiet();
        // A hold may stop the watermark before the next look is due.
        let stands = std::mem::replace(&mut replaced.watermark, watermark) == watermark;
        let is_needed = stands && self.reserve.wants_space();
        let is_time = is_last_look || is_needed || watermark.wall_ms() >= replaced.next_ms;
        if self.is_read_only || watermark <= replaced.until || !is_time {
            return Ok(false);
        }
        replaced.next_ms = next_ms;
        let log_bytes = self.log_next.load(Ordering::Relaxed).saturating_sub(start);
        let held_bytes = view.active.memory_bytes() as u64;
        if is_last_look && log_bytes >= held_bytes + LOG_BYTES_MIN {
            // Once: entries that a group has not applied keep their log after the flush, too.
            replaced.until = watermark;
            return Ok(true);
        }
        let after = replaced.until;
        let enough = TABLE_BYTES_MIN.saturating_sub(replaced.bytes);
        let mut found = 0;
        each_between(&view.active, after, watermark, |key| {
            found += view.version.stored_bytes(key, key_hash(key))?;
            Ok(found < enough)
        })?;
        replaced.bytes += found;
        replaced.until = watermark;
        Ok(replaced.bytes >= TABLE_BYTES_MIN)
    }
}

/// Visits the keys with a version that is newer than `after` and not newer than `until`, until
/// `take` returns false.
fn each_between(
    memtable: &Memtable,
    after: Timestamp,
    until: Timestamp,
    mut take: impl FnMut(&[u8]) -> Result<bool>,
) -> Result<()> {
    let pin = memtable.pin_writer();
    let mut cursor = pin.cursor();
    let mut is_valid = cursor.seek_first();
    while is_valid {
        let Some(entry) = cursor.entry() else { break };
        if entry.ts > until {
            is_valid = cursor.next();
            continue;
        }
        if entry.ts > after && !take(entry.key)? {
            break;
        }
        is_valid = cursor.skip_key();
    }
    Ok(())
}
