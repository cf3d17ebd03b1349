//! The versions of a range that are newer than a timestamp, for watches and comparisons.
//!
//! Tables are sorted by key and not by time, so a reader that wants the oldest versions first has
//! to walk all tables that may have some. It can leave large values where they are and fetch each
//! when its turn has come; then one walk serves for many more versions.

use std::ops::ControlFlow;

use base::range::successor;
use base::{KeyRange, Timestamp};
use bytes::Bytes;

use super::ReadPin;
use super::view::View;
use crate::iterator::Cursor;
use crate::table::{Entry, key_hash};
use crate::value::Stored;
use crate::version::LiveTable;
use crate::{Result, Value};

/// Versions of one key after which a search for the next key is quicker than further steps.
const STEPS_BEFORE_SEEK: usize = if cfg!(test) { 2 } else { 32 };

impl ReadPin {
    /// Visits all versions of a range that are newer than `after` and not newer than `through`, in
    /// no particular order; a version may come twice. Versions up to this pin's timestamp may be
    /// incomplete, so they are not visited.
    ///
    /// # Errors
    /// As [`ReadPin::get`].
    pub fn history(
        &self,
        range: &KeyRange,
        after: Timestamp,
        through: Timestamp,
        mut visit: impl FnMut(&[u8], Timestamp, Value<'_>),
    ) -> Result<()> {
        self.early_history(std::slice::from_ref(range), after, through, None, |key, ts, value| {
            visit(key, ts, value.expect("no value is left in its table"));
            through
        })
    }

    /// The same for a reader that keeps only the oldest versions: `visit` returns the newest
    /// timestamp that it still wants. It gets no value that is in a table and longer than
    /// `bytes_max`; [`ReadPin::stored_value`] has those.
    ///
    /// # Errors
    /// As [`ReadPin::get`].
    pub fn early_history(
        &self,
        ranges: &[KeyRange],
        after: Timestamp,
        mut through: Timestamp,
        bytes_max: Option<usize>,
        mut visit: impl FnMut(&[u8], Timestamp, Option<Value<'_>>) -> Timestamp,
    ) -> Result<()> {
        let after = after.max(self.ts);
        let view = self.engine.view.load();
        let is_left = |stored: Stored<'_>| match stored {
            Stored::Put(value) => bytes_max.is_some_and(|bytes_max| value.len() > bytes_max),
            Stored::Apart(_) => bytes_max.is_some(),
            Stored::Tombstone => false,
        };
        let newer = |range| view.tables_after(range, after).map(move |table| (table, range));
        let mut parts: Vec<_> = ranges.iter().flat_map(newer).collect();
        parts.sort_by_key(|(table, _)| table.meta.ts_min());
        for (table, range) in parts {
            if table.meta.ts_min() > through {
                break;
            }
            each_after(table, range, after, |key, ts, stored| {
                if ts <= through && is_left(stored) {
                    through = visit(key, ts, None);
                } else if ts <= through {
                    through = view.version.values().with_value(key, stored, |value| {
                        visit(key, ts, Some(value.map_or(Value::Tombstone, Value::Put)))
                    })?;
                }
                Ok(ControlFlow::Continue(()))
            })?;
        }
        for memtable in view.memtables() {
            let reader = memtable.pin_reader(after);
            for history in ranges.iter().flat_map(|range| reader.versions(range)) {
                for version in history.versions() {
                    if version.ts > after && version.ts <= through {
                        through = visit(history.key, version.ts, Some(version.value));
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns a value that [`ReadPin::early_history`] has left in its table; `None` if the rows
    /// have left this node since. Memtables are not asked: they would walk all newer versions.
    ///
    /// # Errors
    /// As [`ReadPin::get`].
    pub fn stored_value(&self, key: &[u8], ts: Timestamp) -> Result<Option<Bytes>> {
        let found = self.engine.view.load().version.get(key, key_hash(key), ts)?;
        let value = found.filter(|found| found.ts == ts).and_then(|found| found.value);
        // A copy does not keep the block in memory.
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }
}

impl View {
    /// Returns the tables that may have versions of a range that are newer than `after`.
    pub(super) fn tables_after<'a>(
        &'a self,
        range: &'a KeyRange,
        after: Timestamp,
    ) -> impl Iterator<Item = &'a LiveTable> {
        let tables = self.version.overlapping(range).map(|table| &**table);
        tables.filter(move |table| table.meta.ts_max() > after)
    }
}

/// Visits the versions of a range in a table that are newer than `after`, until `visit` breaks.
pub(super) fn each_after(
    table: &LiveTable,
    range: &KeyRange,
    after: Timestamp,
    mut visit: impl FnMut(&[u8], Timestamp, Stored<'_>) -> Result<ControlFlow<()>>,
) -> Result<()> {
    let mut cursor = table.cursor();
    let mut is_valid = cursor.seek(&range.start, Timestamp::MAX)?;
    // The number of entries since `sample` was the key.
    let (mut steps, mut sample) = (0, Vec::new());
    while is_valid {
        let Some(Entry { key, ts, value }) = cursor.entry() else { break };
        if !range.contains(key) || ts > after && visit(key, ts, value)?.is_break() {
            break;
        }
        steps += 1;
        if ts <= after && steps >= STEPS_BEFORE_SEEK {
            steps = 0;
            if key == sample {
                is_valid = cursor.seek(&successor(&sample), Timestamp::MAX)?;
                continue;
            }
            key.clone_into(&mut sample);
        }
        is_valid = cursor.next()?;
    }
    Ok(())
}
