//! Compaction: merges tables into fewer, larger ones, and drops versions that no reader can see.
//!
//! ```text
//!   Version ──> Shape ──> picker ──> Choice ──> run ──> Edit ──> Manifest ──> Version
//!              metadata   pure       a Plan     reads and
//!                                               writes tables
//! ```
//!
//! The picker is a pure function of its arguments: the shape of the trees, the compactions in
//! progress, the watermark and the time. It can be simulated without a disk
//! (`examples/compaction_shapes.rs`), and every plan it returns can be run. A run turns the tables
//! of a plan into others with the same answers for every reader at or above the watermark (see
//! [`garbage`]). A flush does the same, from a memtable to level 0.
//!
//! # Leveled trees
//! Level 0 takes the flushes. Each is a run that is **cut where the tables of the next level are
//! cut**, into some eight pieces. Tables of level 0 thus lie in columns above those of the *base
//! level*, the first one in use, and a compaction takes one column: a slice of all runs of level 0
//! with the slice of the base level beneath. The steps are small, and the disk never holds all the
//! data twice. Each flush is cut at the same keys as the last one, as long as that makes columns of
//! about equal length, because a table that lies across two columns would join them.
//!
//! ```text
//!   level 0   [  a1  ][  b1   ][   c1  ][  d1  ]        a compaction takes b1, b2, b3 and
//!             [  a2  ][  b2   ][   c2  ][  d2  ]        B C D, and writes B' C' D'
//!                     [  b3   ]         [  d3  ]
//!   base      [ A    ][B ][C ][D ][ E  ][F  ][G]
//! ```
//!
//! A column is compacted when its size is a certain *share* of the base level's part
//! ([`CompactionOptions::l0_share_percent`]). With a share of one half, each byte written costs two
//! in compaction, and on average a quarter of the data is stored twice: this one number sets the
//! balance between write and space amplification. While nothing is written, the share is a tenth.
//!
//! As long as the last level is not larger than [`CompactionOptions::base_bytes`] it is the base
//! level. When it grows beyond, a level is added above it whose limit is a fraction of its size,
//! and so on: limits are computed upwards from the last level, so all levels above it together are
//! a fraction of the data.
//!
//! Tables that overlap nothing are moved down, not rewritten. So that this holds for keys that rise
//! in several places, tables end at those (`rising`). `steps` keeps compactions small where tables
//! are unusually wide or many, and `growth` makes tables longer before they become too many.
//!
//! # Garbage
//! * Each table records how many of its entries are tombstones or old versions. If they are more
//!   than a certain share, and the watermark has passed them, the table is compacted downwards, or
//!   at the bottom rewritten in place, even without new writes. A few tombstones above much data
//!   wait for more (`gain`).
//! * A tombstone is dropped where no older version of its key can lie beneath: in any compaction,
//!   and already in the flush.
//! * The share of garbage in all value files together is bounded
//!   ([`CompactionOptions::values_garbage_percent`]). Beyond it the files with the largest share
//!   are *worn*: merges copy their live values to new files, and tables that refer to them are
//!   rewritten for that alone if no other merge includes them. A file without references is
//!   deleted. Merges also gather small files, which flushes of few large values leave.
//! * Tables that stay in upper levels longer than [`CompactionOptions::age_ms`] are compacted
//!   downwards, unless the cost is out of proportion to what it frees.
//! * If the disk has no room for a merge, single tables are rid of their deleted rows (`sweep`).
//!
//! # Readers
//! What lies above the last level costs each reader time: a scan merges it, a point read looks into
//! its filters. Tables count that time. When it is a share of what their compaction takes
//! (`READERS_PERCENT`), they are compacted downwards, even without new writes.
//! So data that is only read soon lies in one run, and data that is not read is not compacted for
//! readers.
//!
//! # Invariants
//! * Two compactions at once have neither a table nor a key range and level in common:
//!   [`InProgress`].
//! * A plan that takes a table takes all overlapping tables beneath it, down to its target level:
//!   versions of a key never pass each other.
//!
//! # Not here
//! Threads, rates, clocks, and the manifest: the engine's.

mod gain;
pub mod garbage;
mod growth;
mod leveled;
mod picker;
mod rising;
mod run;
mod shape;
mod steps;
mod sweep;
mod tiered;
mod values;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use base::KeyRange;
use bytes::Bytes;

pub(crate) use gain::LOOKED_UP_MAX;
pub use picker::{END_OF_TIME_MS, bulk_level, debt_bytes, flush_plan, pick};
pub(crate) use picker::{RISEN_PART, Scope, is_share, pick_unsettled, pick_within, unmeasured};
pub(crate) use run::write_keys;
pub use run::{Done, Failed, PROGRESS_BYTES, Progress, RunOptions, run, write};
pub(crate) use shape::touches;
pub use shape::{InProgress, Shape, TreeShape, ValuesShape};
pub(crate) use sweep::Sweeps;

use crate::manifest::{Edit, TableMeta};
use crate::version::TreeId;

/// Tables in upper levels are compacted downwards once they have cost readers this percentage of
/// the time that the compaction takes.
pub(crate) const READERS_PERCENT: u64 = 25;

/// Limits of sizes and ages, beyond which tables are compacted. They can be changed at any time,
/// whatever options the existing tables were compacted with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompactionOptions {
    /// Approximate length of a table. If it is that of [`CompactionOptions::for_flush_bytes`],
    /// tables get longer in a database that has very many.
    pub table_bytes: u64,
    /// Approximate bytes written by a flush: the size of a memtable.
    pub flush_bytes: u64,
    /// Size of the last level above which another level is added between it and level 0.
    pub base_bytes: u64,
    /// Largest ratio between the sizes of a level and the one above it.
    pub multiplier: u64,
    /// A column of level 0 is compacted when its size is this percentage of the tables below it.
    pub l0_share_percent: u64,
    /// A column of level 0 is compacted when it has this many runs, because each adds a filter
    /// look-up to a point read, and a cursor to a scan.
    pub l0_runs_max: usize,
    /// Approximate number of pieces that a flush is cut into.
    pub l0_pieces: u64,
    /// A table that the watermark has passed is compacted for its garbage alone when that is this
    /// percentage of its entries.
    pub garbage_percent: u64,
    /// A value file with fewer live bytes is small. A merge gathers the values of small files once
    /// they fill one that is not small.
    pub small_values_bytes: u64,
    /// When garbage is this percentage of all value files together, the live values of the worst
    /// files are copied to new ones, so that the old can be deleted. An idle database allows two
    /// fifths of it.
    pub values_garbage_percent: u64,
    /// Tables that stay in upper levels longer than this are compacted downwards.
    pub age_ms: u64,
    /// An output table ends when it overlaps this many times `table_bytes` of the level below its
    /// own, because it will have to be compacted with those tables later.
    pub grandparent_tables_max: u64,
    /// A tiered tree merges runs when it has this many of them.
    pub tiered_runs_max: usize,
    /// A tiered tree merges all runs when the newer ones are this percentage of the oldest.
    pub tiered_space_percent: u64,
    /// Whether records of transactions that began before the watermark are dropped. Only correct if
    /// requests that ask for such a record are refused.
    pub expires_records: bool,
}

impl CompactionOptions {
    /// Returns options that suit memtables of this size. They are a balance of bytes written and
    /// space, simulated by the example `compaction_shapes` while a million rows are overwritten
    /// five times:
    ///
    /// | instead | bytes written | space |
    /// |---|---|---|
    /// | a share of 60 % for level 0 | 0.4 less for each byte | a tenth more |
    /// | memtables of twice the size | 0.2 to 0.3 less | a tenth to a quarter more |
    /// | whole flushes, not cut into pieces | 0.2 less | 2.5 times the data at most, not 1.6 |
    /// | 16 pieces | the same | the same |
    pub fn for_flush_bytes(flush_bytes: u64) -> CompactionOptions {
        let flush_bytes = flush_bytes.clamp(1 << 10, 1 << 40);
        CompactionOptions {
            table_bytes: (flush_bytes / 2).clamp(1 << 10, growth::TABLE_BYTES_MAX),
            flush_bytes,
            base_bytes: 16 * flush_bytes,
            multiplier: 10,
            l0_share_percent: 50,
            l0_runs_max: 10,
            l0_pieces: 8,
            garbage_percent: 25,
            small_values_bytes: flush_bytes / 4,
            values_garbage_percent: 50,
            age_ms: 10 * 60 * 1000,
            grandparent_tables_max: 10,
            tiered_runs_max: 8,
            tiered_space_percent: 200,
            expires_records: false,
        }
    }

    /// Returns the options for a time without writes, which has the disk to spare: level 0 may be
    /// no larger beside the next level than any other level is, and value files keep less garbage.
    pub(crate) fn while_idle(&self) -> CompactionOptions {
        let l0_share_percent = self.l0_share_percent.min(100_u64.div_ceil(self.multiplier.max(1)));
        let values_garbage_percent = match self.values_garbage_percent {
            any @ 100.. => any,
            percent => percent * 2 / 5,
        };
        CompactionOptions { l0_share_percent, values_garbage_percent, ..self.clone() }
    }
}

/// The reason for a compaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// A level, or the number of runs, is larger than it should be.
    Debt,
    /// Much of a table is tombstones and old versions that no reader can see.
    Garbage,
    /// The table has not been compacted for long.
    Age,
    /// The table has cost readers about as much time as its compaction takes.
    Readers,
    /// The disk is full, and tombstones above hide some of its rows.
    Sweep,
    /// A memtable is flushed.
    Flush,
}

/// The next compaction.
#[derive(Debug, Clone)]
pub enum Choice {
    /// No compaction is due.
    Nothing,
    /// Tables change their level without being read: apply [`Plan::edit`].
    Move(Plan),
    /// Tables are merged: call [`run()`].
    Merge(Plan),
    /// Tables hold no version that a reader can see, and are dropped: apply [`Plan::edit`].
    Drop(Plan),
}

impl Choice {
    /// Returns the plan; `None` for [`Choice::Nothing`].
    pub fn plan(&self) -> Option<&Plan> {
        match self {
            Choice::Nothing => None,
            Choice::Move(plan) | Choice::Merge(plan) | Choice::Drop(plan) => Some(plan),
        }
    }
}

/// The inputs and outputs of a compaction.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The tree of all its tables.
    pub tree: TreeId,
    /// The reason for it.
    pub reason: Reason,
    /// The tables that are read and then removed; none in a flush.
    pub inputs: Vec<Arc<TableMeta>>,
    /// Newer tables that are only read: the versions that they hide are left out.
    pub above: Vec<Arc<TableMeta>>,
    /// The smallest and the largest key of the inputs.
    pub keys: (Bytes, Bytes),
    /// The uppermost level of the inputs.
    pub level: u8,
    /// The level of the output.
    pub target_level: u8,
    /// The run of the output; only used at level 0.
    pub target_run: u64,
    /// The key ranges to write, in order: all keys, unless a flush leaves some to other trees.
    pub ranges: Vec<KeyRange>,
    /// The key ranges where older versions may lie outside the inputs: disjoint, in order, both
    /// ends included.
    pub beneath: Vec<(Bytes, Bytes)>,
    /// Length at which an output table ends.
    pub cut_bytes: u64,
    /// Bytes of rising keys behind which an output table ends, whatever its length.
    pub risen_bytes_min: u64,
    /// Keys at which an output table ends, whatever its length.
    pub cut_keys: Vec<Bytes>,
    /// Last keys and lengths of the tables of the level below the target.
    pub grandparents: Vec<(Bytes, u64)>,
    /// Largest number of bytes of these tables that an output may overlap.
    pub grandparent_bytes_max: u64,
    /// Numbers of value files that are mostly garbage, or small, in order: their values are copied
    /// to new files.
    pub worn: Vec<u64>,
    /// Whether the output holds the oldest data, and is worth compressing harder.
    pub is_coldest: bool,
}

impl Plan {
    /// Returns the length of all input files.
    pub fn input_bytes(&self) -> u64 {
        self.inputs.iter().map(|table| table.bytes).sum()
    }

    /// Returns the edit of a plan that reads no table: a move adds the tables at their new level, a
    /// drop only removes them.
    pub fn edit(&self, is_move: bool) -> Edit {
        let moved = |meta: &Arc<TableMeta>| TableMeta {
            level: self.target_level,
            run: self.target_run,
            ..TableMeta::clone(meta)
        };
        Edit {
            removed: self.inputs.iter().map(|table| table.number).collect(),
            added: if is_move { self.inputs.iter().map(moved).collect() } else { Vec::new() },
            ..Edit::default()
        }
    }
}
