//! How long the reserve should be.
//!
//! # Room for a flush
//! Deletes reach the tables only behind all earlier writes. If one memtable of those does not fit,
//! no delete ever frees anything. So on a disk that is getting tight the file has the length of a
//! flush and a half. Where that would be too much of the disk, memtables are sealed early instead.

/// Minimum length of the file, in bytes: some short segments of the log, a manifest and a small
/// table.
pub(super) const BYTES_MIN: u64 = 256 << 10;

/// Length of the file as a share of the live tables, as a divisor: deletes spread over a database
/// rewrite about this much of it at a time.
const SHARE_OF_TABLES: u64 = 4;

/// The same for large values, and the limit of their part, in memtables. They seldom compress, so
/// a flush takes a whole one, and the file may have only half of the length that is wanted.
const SHARE_OF_VALUES: u64 = 16;
const MEMTABLES_OF_VALUES: u64 = 3;

/// A disk is tight if fewer memtables than these fit on it. Another program takes a second or more
/// to fill that, and the reserve is looked after so often.
const TIGHT_MEMTABLES: u64 = 64;

/// The room for a flush takes at most this share of what the database can have on a tight disk,
/// and of its data on any other, as divisors.
const SHARE_IF_TIGHT: u64 = 4;
const SHARE_OF_DATA: u64 = 16;

/// What the length depends on, in bytes.
#[derive(Clone, Copy)]
pub(super) struct Sizes {
    pub(super) memtable: u64,
    /// The longest table that a compaction may write.
    pub(super) longest_table: u64,
    pub(super) tables: u64,
    /// The large values that tables refer to.
    pub(super) values: u64,
}

impl Sizes {
    /// Returns the length that compactions need.
    pub(super) fn wanted(self) -> u64 {
        let memtable = self.memtable.max(BYTES_MIN);
        (self.tables / SHARE_OF_TABLES).clamp(BYTES_MIN, memtable.max(self.longest_table))
            + (self.values / SHARE_OF_VALUES).min(MEMTABLES_OF_VALUES * memtable)
    }
}

/// The room for a flush.
pub(super) struct FlushRoom {
    /// The length that it needs, and the part of that which the disk can afford.
    whole: u64,
    pub(super) wanted: u64,
    is_tight: bool,
    /// True if little more than a flush fits on the disk.
    pub(super) is_nearly_full: bool,
}

impl FlushRoom {
    /// Works it out for a database of `data` bytes with its log, whose reserve `has` some.
    pub(super) fn of(memtable: u64, data: u64, has: u64, free: Option<u64>) -> FlushRoom {
        let tight = free.filter(|free| free / TIGHT_MEMTABLES < memtable);
        let affordable = match tight {
            Some(free) => (free + has + data) / SHARE_IF_TIGHT,
            None => data / SHARE_OF_DATA,
        };
        let whole = memtable.saturating_add(memtable / 2);
        let is_nearly_full = tight.is_some_and(|free| free / 2 < whole);
        FlushRoom {
            whole,
            wanted: whole.min(affordable),
            is_tight: tight.is_some(),
            is_nearly_full,
        }
    }

    /// Returns true if a reserve is to be extended. One that grows with the data does so in steps.
    pub(super) fn is_lacked_by(&self, has: u64) -> bool {
        self.wanted > has + if self.wanted == self.whole { 0 } else { has / 8 }
    }

    /// Returns the size of a memtable that is sure to be flushed.
    pub(super) fn memtable_max(&self, has: u64, cannot_grow: bool) -> u64 {
        if (self.is_tight || cannot_grow) && has < self.whole { has / 3 * 2 } else { u64::MAX }
    }
}
