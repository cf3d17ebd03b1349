//! The length of tables in a database that is large beside its memory.
//!
//! Each flush and each compaction writes the names of all tables, with their first and last keys.
//! With tables of a fixed length, those writes would grow with the square of the data, and soon be
//! more than the rows. So the length doubles whenever the names take too large a share of a flush:
//!
//! ```text
//!   memory     tables at first   they double from   32 MiB at       with keys of 25 bytes
//!   4 MiB      128 KiB           64 MiB             8 GiB
//!   256 MiB    8 MiB             160 GiB            320 GiB
//! ```
//!
//! Flushes are cut at that length, too, so soon not at all. Those that overlap nothing are merged
//! in level 0 until they are long enough to be moved down.

use super::CompactionOptions;

/// Longest table, in bytes. A compaction takes about ten, and writers may have to wait for it.
pub(super) const TABLE_BYTES_MAX: u64 = 32 << 20;

/// Share of a flush that the names of all tables should stay near, as a divisor.
const NAMES_OF_FLUSH: u64 = 16;

/// The length of a name while there are no tables to measure.
const NAME_BYTES_MIN: u64 = 64;

/// There are always so many tables, so that a compaction takes a small part of the data.
const TABLES_MIN: u64 = 256;

impl CompactionOptions {
    /// Returns the options for tables of `live_bytes` together, each with a name of `name_bytes`.
    /// A length that was set by hand stays.
    pub(crate) fn grown(&self, live_bytes: u64, name_bytes: u64) -> CompactionOptions {
        let mut grown = self.clone();
        if self.table_bytes == CompactionOptions::for_flush_bytes(self.flush_bytes).table_bytes {
            let tables = (self.flush_bytes / NAMES_OF_FLUSH / name_bytes.max(NAME_BYTES_MIN))
                .max(TABLES_MIN);
            let doublings = (live_bytes / tables / self.table_bytes).max(1).ilog2();
            grown.table_bytes = (self.table_bytes << doublings).min(TABLE_BYTES_MAX);
        }
        grown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_grow_once_their_names_are_many() {
        for (flush_bytes, live_bytes, name_bytes, expected) in [
            (256 << 10, 0, 0, 128 << 10),
            (256 << 10, 63 << 20, 100, 128 << 10),
            (256 << 10, 64 << 20, 100, 256 << 10),
            (256 << 10, 8 << 30, 100, 32 << 20),
            (16 << 20, 160 << 30, 100, 8 << 20),
            (16 << 20, 10 << 30, 2000, 16 << 20),
            (16 << 20, u64::MAX, 100, 32 << 20),
            (u64::MAX, u64::MAX, 100, 32 << 20),
        ] {
            let options = CompactionOptions::for_flush_bytes(flush_bytes);
            assert_eq!(options.grown(live_bytes, name_bytes).table_bytes, expected, "{live_bytes}");
            let by_hand = CompactionOptions { table_bytes: 5000, ..options };
            assert_eq!(by_hand.grown(live_bytes, name_bytes), by_hand);
        }
    }
}
