//! Iteration over all versions that readers at a timestamp or later can see, in order and in
//! batches.
//!
//! ```text
//!   versions   a@9  a@7  a@3  a@1  b@8 (deleted)  b@2     read at 5, through 8
//!   visited         a@7  a@3       b@8            b@2
//! ```

use base::order::compare;
use base::{KeyRange, Timestamp, range};
use bytes::Bytes;

use super::read::{ReadPin, Source, Visit};
use crate::Result;
use crate::Value;
use crate::iterator::{Cursor, Merge, RunCursor};
use crate::memtable::{Memtable, Pin};
use crate::table::Entry;
use crate::value::Stored;

/// Length of the reads of each run. The next batch reads the rest of them again, so this is a small
/// part of a large batch.
pub(super) const READ_BYTES: usize = 128 << 10;

/// A position between two versions: the versions of `key` up to `ts` come next, then those of later
/// keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    /// The key.
    pub key: Bytes,
    /// The newest version of the key still to come.
    pub ts: Timestamp,
}

impl Place {
    /// Returns the position before all versions of a key.
    pub fn before(key: Bytes) -> Place {
        Place { key, ts: Timestamp::MAX }
    }
}

impl ReadPin {
    /// Visits versions from a position on, by ascending key, and within a key the newest first: the
    /// versions that are newer than this pin and not newer than `through`, and the value that the
    /// pin sees. Returns where to continue if `visit` stops, and `None` once it is at `end`. It is
    /// made for large batches, and leaves the cache to others.
    ///
    /// # Errors
    /// As [`ReadPin::get`].
    pub fn versions(
        &self,
        from: &Place,
        end: Option<&Bytes>,
        through: Timestamp,
        mut visit: impl FnMut(&[u8], Timestamp, Value<'_>) -> Visit,
    ) -> Result<Option<Place>> {
        let view = self.engine.view.load();
        let memtables = view.memtables().filter(|memtable| !memtable.is_empty());
        let pins: Vec<Pin<&Memtable>> =
            memtables.map(|memtable| memtable.pin_reader(self.ts())).collect();
        let memtables = pins.iter().map(|pin| Source::Memtable(Box::new(pin.cursor())));
        let range = KeyRange { start: from.key.clone(), end: end.cloned() };
        let runs = view.version.runs(&range, through);
        let tables = runs
            .map(|run| Source::Tables(Box::new(RunCursor::sequential(run.clone(), READ_BYTES))));
        let mut cursor = Merge::new(memtables.chain(tables).collect());
        let mut is_valid = cursor.seek(&from.key, from.ts.min(through))?;
        while is_valid && let Some(Entry { key, ts, value }) = cursor.entry() {
            if end.is_some_and(|end| compare(key, end).is_ge()) {
                break;
            }
            if ts > through {
                is_valid = cursor.skip_newer(through)?;
                continue;
            }
            // The version that the pin sees is the last relevant one of its key.
            let is_last = ts <= self.ts();
            let mut visited = Visit::Next;
            if !(is_last && matches!(value, Stored::Tombstone)) {
                visited = view.version.values().with_value(key, value, |value| {
                    visit(key, ts, value.map_or(Value::Tombstone, Value::Put))
                })?;
            }
            match visited {
                Visit::Next => {}
                Visit::Stop if is_last => return Ok(Some(Place::before(range::successor(key)))),
                Visit::Stop => {
                    return Ok(Some(Place { key: Bytes::copy_from_slice(key), ts: ts.prev() }));
                }
                Visit::StopBefore => {
                    return Ok(Some(Place { key: Bytes::copy_from_slice(key), ts }));
                }
            }
            is_valid = if is_last { cursor.leave_key()? } else { cursor.next()? };
        }
        Ok(None)
    }
}
