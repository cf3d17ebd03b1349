//! Everything durable on one node: the write-ahead log, the memtable, tables, the manifest, and the
//! recovery that joins them. Keys and values are ordered bytes; transactions live in the
//! `transaction` crate.

mod cache;
mod engine;
mod history;
mod open_files;
mod reserve;
mod retention;
mod value;

pub mod batch;
pub mod compaction;
pub mod directory;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
pub mod iterator;
pub mod manifest;
pub mod memtable;
pub mod repair;
pub mod row_cache;
pub mod sync;
pub mod table;
pub mod values;
pub mod version;
pub mod wal;

pub use cache::CacheStats;
pub use engine::{
    BulkTables, BulkWriter, ByHand, Compacted, Engine, EngineOptions, EngineStats,
    IncomingSnapshot, LevelStats, LogWrite, MemoryOptions, Place, ReadPin, Recovery, Rows,
    Scrubber, ValueStats, Visit,
};
pub use history::mark_filled;
pub use types::storage::{Error, Result, blames_full_disk, without_advice};
pub use types::{Checkpoint, Direction, Value, Verified};
pub use value::Stored;
