//! What has changed in a range between two timestamps: the difference, not each step.
//!
//! ```text
//!   versions   a@9  a@7  a@3     b@4 (deleted)  b@2     c@1     read at 8, after 3
//!   visited         a@7          b@4
//! ```
//!
//! Tables without versions from that time are not read. That gives the same result, because the
//! newest version that a reader sees is newer than all that were left out.

use std::ops::ControlFlow;

use base::{KeyRange, Timestamp};
use bytes::Bytes;

use super::read::{ReadPin, Source};
use super::versions::READ_BYTES;
use crate::iterator::{Cursor, Merge, RunCursor};
use crate::memtable::{Memtable, Pin};
use crate::table::Entry;
use crate::version::Run;
use crate::{Result, Value};

impl ReadPin {
    /// Visits the keys of a range, in order, whose newest version that this pin sees is newer than
    /// `after`: that version, also if it deletes the key. After zero, when there was nothing yet,
    /// deletions are no change. It is made for large batches, and leaves the cache to others.
    ///
    /// Looks at `left` keys at most, which it counts down, and returns the key from which to go on
    /// if there are more.
    ///
    /// # Errors
    /// As [`ReadPin::get`].
    pub fn changes(
        &self,
        range: &KeyRange,
        after: Timestamp,
        left: &mut usize,
        mut visit: impl FnMut(&[u8], Timestamp, Value<'_>) -> ControlFlow<()>,
    ) -> Result<Option<Bytes>> {
        let view = self.engine.view.load();
        let memtables = view.memtables().filter(|memtable| !memtable.is_empty());
        let pins: Vec<Pin<&Memtable>> =
            memtables.map(|memtable| memtable.pin_reader(self.ts())).collect();
        let memtables = pins.iter().map(|pin| Source::Memtable(Box::new(pin.cursor())));
        let runs = view.version.runs(range, self.ts()).filter_map(|run| {
            let tables = run.overlapping(range).iter();
            let tables: Vec<_> =
                tables.filter(|table| table.meta.ts_max() > after).cloned().collect();
            (!tables.is_empty()).then(|| Run::new(tables))
        });
        let tables =
            runs.map(|run| Source::Tables(Box::new(RunCursor::sequential(run, READ_BYTES))));
        let mut cursor = Merge::new(memtables.chain(tables).collect());
        let mut is_valid = cursor.seek(&range.start, self.ts())?;
        while is_valid && let Some(Entry { key, ts, value }) = cursor.entry() {
            if !range.contains(key) {
                break;
            }
            if *left == 0 {
                return Ok(Some(Bytes::copy_from_slice(key)));
            }
            *left -= 1;
            if ts > self.ts() {
                is_valid = cursor.skip_newer(self.ts())?;
                continue;
            }
            if ts > after {
                let visited =
                    view.version.values().with_value(key, value, |value| match value {
                        None if after == Timestamp::ZERO => ControlFlow::Continue(()),
                        None => visit(key, ts, Value::Tombstone),
                        Some(value) => visit(key, ts, Value::Put(value)),
                    })?;
                if visited.is_break() {
                    break;
                }
            }
            is_valid = cursor.leave_key()?;
        }
        Ok(None)
    }
}
