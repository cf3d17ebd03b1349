//! MVCC and concurrency control of one shard on one node: snapshots, conflict checks, the order of
//! commits, locks, deadlocks, and the feed of committed changes.
//!
//! This crate reads no clock: the caller passes the wall time of a commit, and the oldest timestamp
//! that garbage collection keeps. Keys are engine keys ([`base::key`]); the `holm` crate adds the
//! names of keyspaces.
//!
//! ```text
//!   begin ──► reads at read_ts ──► writes buffered ──► commit ─────────────────────────► visible
//!             (a pin on the        (WriteSet)          validate, take commit_ts, append
//!              memtable, ReadSet)                      │ (the critical section)
//!                                                      └─► insert versions ─► log is durable ─┘
//! ```

#![forbid(unsafe_code)]

mod options;

pub mod locks;
mod log;

mod eval;
mod room;
mod sequencer;

mod backlog;
mod kept;
mod scan;
mod shard;
mod snapshot;
mod transaction;
mod watch;

pub use backlog::too_large_to_watch;
pub use eval::{Footprint, Newer, Verdict, evaluate, find_newer};
pub use kept::oldest_kept;
pub use locks::{Deadlock, Interrupt, Locker, Locking};
pub use log::{Appended, CommitLog};
pub use options::TransactionOptions;
pub use room::{Room, SpareRoom, WAITING_BYTES_MAX};
pub use scan::{Row, Scan};
pub use sequencer::{Commit, Part, Promise, Sequencer};
pub use shard::{Shard, ShardStats};
pub use snapshot::ReadSnapshot;
pub use transaction::{ID_AHEAD_MS_MAX, Ordered, PendingCommit, Transaction};
pub use types::{
    Change, ChangeSet, Conflict, Direction, Durability, Emptied, Error, Isolation, KeyspaceName,
    Outcome, ReadSet, Result, Retry, Savepoint, Touched, TxnId, WriteSet, check,
    check_keyspace_name, record,
};
pub use watch::{Watch, WatchCloser};

#[cfg(test)]
#[cfg(not(shuttle))]
mod tests;
#[cfg(test)]
#[cfg(shuttle)]
mod tests_shuttle;
