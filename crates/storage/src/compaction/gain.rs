//! What the merge of a few entries may free in the tables beneath, beside what it costs.

use std::sync::Arc;

use super::CompactionOptions;
use super::picker::is_share;
use crate::manifest::TableMeta;

/// So many tables of the usual length are rewritten for any tombstone.
const CHEAP_TABLES: u64 = 4;

/// More are if the tombstones may free this percentage of their length.
const FREED_PERCENT: u64 = 1;

/// The longest value that usually is in a table.
const INLINE_BYTES: u64 = 4 << 10;

/// Tables are rewritten for other entries that may replace values of so many times their length.
const REPLACED_TIMES: u64 = 4;

/// The sums of some tables.
#[derive(Default)]
pub(super) struct Beneath {
    bytes: u64,
    entries: u64,
    /// What they refer to in value files.
    values: u64,
    value_bytes: u64,
}

impl Beneath {
    pub(super) fn of<'t>(tables: impl IntoIterator<Item = &'t Arc<TableMeta>>) -> Beneath {
        let mut sums = Beneath::default();
        for table in tables {
            sums.bytes += table.bytes;
            sums.entries += table.entries;
            sums.values += table.values.iter().map(|of| of.values).sum::<u64>();
            sums.value_bytes += table.apart_bytes();
        }
        sums
    }

    /// Adds the values of deeper tables, which the entries reach only through these.
    pub(super) fn above<'t>(self, tables: impl Iterator<Item = &'t Arc<TableMeta>>) -> Beneath {
        let Beneath { values, value_bytes, .. } = Beneath::of(tables);
        Beneath {
            values: self.values + values,
            value_bytes: self.value_bytes + value_bytes,
            ..self
        }
    }

    /// Returns true if so many tombstones are worth a merge.
    pub(super) fn is_worth(&self, tombstones: u64, options: &CompactionOptions) -> bool {
        is_cheap(self.bytes, options) || self.is_freed_by(tombstones)
    }

    /// Returns true if they may free enough. One may hide a very large value.
    pub(super) fn is_freed_by(&self, tombstones: u64) -> bool {
        is_share(tombstones, self.entries, FREED_PERCENT)
            || is_share(self.value_bytes, self.bytes, FREED_PERCENT)
    }

    /// Returns true if they would free much, if each hid one of the longest rows.
    pub(super) fn may_have_rows_for(&self, tombstones: u64, options: &CompactionOptions) -> bool {
        is_share(tombstones * INLINE_BYTES, self.bytes, options.garbage_percent)
    }

    /// Returns true if so many keys may make much of these garbage, however short their rows are.
    pub(super) fn is_replaced_by(&self, keys: u64, options: &CompactionOptions) -> bool {
        is_share(keys, self.entries, options.garbage_percent)
    }

    /// Returns true if so many entries are worth one, because they may replace large values.
    pub(super) fn has_values_for(&self, entries: u64) -> bool {
        let replaced = entries.min(self.values) * (self.value_bytes / self.values.max(1));
        is_share(replaced, self.bytes, 100 * REPLACED_TIMES)
    }

    /// Returns true if the values are large beside the tables, so a few entries may free much.
    pub(super) fn has_much_in_values(&self, options: &CompactionOptions) -> bool {
        is_share(self.value_bytes, self.bytes, options.garbage_percent)
    }
}

/// Returns true if so many bytes are rewritten for any tombstone.
pub(super) fn is_cheap(bytes: u64, options: &CompactionOptions) -> bool {
    bytes <= CHEAP_TABLES.saturating_mul(options.table_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_entries_are_worth_a_merge_only_above_large_values() {
        let options = CompactionOptions::for_flush_bytes(1 << 20);
        let rows = Beneath { bytes: 5 << 20, entries: 100_000, ..Beneath::default() };
        let judge =
            |it: &Beneath| [1, 1000].map(|n| (it.is_worth(n, &options), it.has_values_for(n)));
        assert_eq!(judge(&rows), [(false, false), (true, false)]);
        let large = Beneath { values: 500, value_bytes: 100 << 20, ..rows };
        assert_eq!(judge(&large), [(true, false), (true, true)]);
    }
}
