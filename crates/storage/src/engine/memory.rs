//! Division of the memory budget.
//!
//! ```text
//!   |<---------------------------- the budget ---------------------------->|
//!   | active | sealed | sealed | hot rows | blocks, indexes, filters | rest |
//!   |<-- at most three memtables -->|<--------- caches ------------>|
//! ```
//!
//! Hot rows take what they need of the cache memory, up to a share that `balance` finds. Blocks get
//! the rest, and the memory of sealed memtables while there are no writes.
//!
//! The last part is memory without a meter: the log's buffers, running transactions, the buffers of
//! flushes and compactions, and what the allocator cannot return.

/// Bytes of log between two checks of the active memtable's size; at most an eighth of its
/// capacity. A check sums up counters that all writers touch: every 64 KiB its cost does not show,
/// and no memtable gets much too large.
pub(super) const LOOK_BYTES: u64 = 64 << 10;

/// Largest memtable, in bytes. Beyond this a flush gains nothing, and replaying the log takes
/// longer than users wait.
const MEMTABLE_BYTES_MAX: usize = 64 << 20;

/// Smallest memtable, in bytes: below this there would be a table for every few transactions.
const MEMTABLE_BYTES_MIN: usize = 256 << 10;

/// Share of the budget that a memtable gets, as a divisor. A larger one is written to tables less
/// often, for fewer bytes written in all; a smaller one leaves less log behind, and a smaller level
/// 0, for fewer bytes on the disk. Simulated in `examples/compaction_shapes.rs`: at this one, data
/// of half the budget costs four bytes written and a quarter more on the disk.
const MEMTABLE_SHARE: usize = 16;

/// Share of the budget for the read buffers of a compaction, as a divisor, and its bounds in bytes.
/// With less, the cost of system calls would show; more gains nothing.
const MERGE_SHARE: usize = 64;
const MERGE_BYTES_MIN: usize = 256 << 10;
const MERGE_BYTES_MAX: usize = 4 << 20;

/// Share of the budget for the gaps that scans remember, as a divisor, and its bounds in bytes. A
/// MiB has some 5,000 with short keys: each queue needs one, and in a hashed keyspace one for each
/// bucket. Commits wait while they are thinned out, so their number is bounded.
const GAP_SHARE: usize = 64;
const GAP_BYTES_MIN: usize = 1 << 20;
const GAP_BYTES_MAX: usize = 8 << 20;

/// Maximum number of memtables: one active, one waiting, one being flushed.
pub(super) const MEMTABLES: usize = 3;

/// Division of the memory budget, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryOptions {
    /// The whole budget.
    pub budget_bytes: usize,
    /// Size at which a memtable is sealed.
    pub memtable_bytes: usize,
    /// Memory for hot rows, and for blocks, indexes and filters of tables.
    pub cache_bytes: usize,
    /// Whether single rows are cached, besides the blocks that contain them.
    pub has_row_cache: bool,
}

impl MemoryOptions {
    /// Divides a budget.
    pub fn of_budget(budget_bytes: usize) -> MemoryOptions {
        let share = budget_bytes / MEMTABLE_SHARE;
        let memtable_bytes = share.clamp(MEMTABLE_BYTES_MIN, MEMTABLE_BYTES_MAX);
        let rest = budget_bytes / 8;
        MemoryOptions {
            budget_bytes,
            memtable_bytes,
            cache_bytes: budget_bytes.saturating_sub(MEMTABLES * memtable_bytes + rest),
            has_row_cache: true,
        }
    }

    /// Returns the memory for gaps, a part of the rest.
    pub(super) fn gap_bytes(&self) -> usize {
        (self.budget_bytes / GAP_SHARE).clamp(GAP_BYTES_MIN, GAP_BYTES_MAX)
    }

    /// Returns the size of a compaction's read buffers.
    pub(super) fn merge_bytes(&self) -> usize {
        (self.budget_bytes / MERGE_SHARE).clamp(MERGE_BYTES_MIN, MERGE_BYTES_MAX)
    }
}
