//! The interface between transactions and the log that makes their commits durable.
//!
//! ```text
//!   Transaction · locks · names · watches · bulk loads · holds · retention       written once
//!   Sequencer: conflict check, order of commits, what is visible                 written once
//!  ─────────────────────────────── CommitLog ──────────────────────────────────────────────────
//!   one node: storage::Engine               several nodes: the log that their replicas agree on
//! ```
//!
//! | step of a commit | one node | several nodes |
//! |---|---|---|
//! | [`CommitLog::append`] | writes a record to the log's buffer | proposes an entry |
//! | insert the versions | the committing thread | every replica, when it applies the entry |
//! | [`CommitLog::confirm`] | waits for the disk, or writes to it | waits for a majority |
//! | confirmed means | durable on this node | durable on a majority, and applied here |
//! | [`CommitLog::poll_newest`] | always | by a lease, or a round to a majority |
//! | [`CommitLog::failure`] | a write or sync failed | this replica no longer leads |
//!
//! A [`Shard`](crate::Shard) lives as long as its log. After a failure it is unknown whether
//! unconfirmed commits took place. A new shard on the same data knows, because it begins with
//! everything that was confirmed. So a restart of one node and a change of leaders look the same to
//! transactions: they continue at their read timestamps, and ask for lost outcomes by transaction
//! id.
//!
//! # Invariants
//! * Positions in the log rise with commit timestamps: both are assigned in the critical section of
//!   the [`Sequencer`](crate::Sequencer).
//! * What is confirmed stays confirmed.
//!
//! # Not here
//! Reads. Every replica reads its own engine at a timestamp ([`storage::ReadPin`]).

use std::sync::Arc;
use std::task::{Context, Poll};

use base::{Gap, KeyRange, Timestamp};
use storage::memtable::{Collected, Memtable};
use storage::wal::Lsn;
use storage::{BulkTables, Engine, Result};

use crate::record::Records;

/// A log that takes the commits of one shard. See the head of this file.
pub trait CommitLog: Send + Sync {
    /// Appends a transaction. Calls come one after the other, with rising timestamps; `last` is the
    /// timestamp of the commit before. `payload` is a [`storage::batch`].
    ///
    /// # Errors
    /// `LogFailed`, `DiskFull`, `ReadOnly`: nothing was appended.
    fn append(
        &self,
        last: Timestamp,
        ts: Timestamp,
        payload: &[u8],
        payload_crc: u32,
    ) -> Result<Appended>;

    /// Returns the position at which the next record will begin.
    fn end(&self) -> Lsn;

    /// Returns the position up to which commits are confirmed.
    fn confirmed(&self) -> Lsn;

    /// Waits until commits are confirmed up to a position, or does the work for it if the log has
    /// no threads for that. Calls `on_confirmed` when commits were confirmed, before the threads
    /// that wait for them continue.
    ///
    /// # Errors
    /// `LogFailed`; `Unconfirmed` if commits wait for space on the disk.
    ///
    /// # Durability
    /// Everything before the position survives a crash once this returns.
    fn confirm(&self, position: Lsn, on_confirmed: &dyn Fn()) -> Result<()>;

    /// Fails if commits wait for something that may take long, such as space on the disk.
    ///
    /// # Errors
    /// `Unconfirmed`.
    fn check_progress(&self) -> Result<()>;

    /// Polls until it is certain that this log had the newest commits at the first poll: no other
    /// leader had confirmed any by then. `ticket` belongs to the caller, and is `None` at first.
    ///
    /// # Errors
    /// `LogFailed` if another leader may have confirmed some.
    fn poll_newest(&self, ticket: &mut Option<u64>, cx: &mut Context<'_>) -> Poll<Result<()>>;

    /// Returns true if that is certain now, without a question to anyone.
    fn is_newest(&self) -> bool {
        false
    }

    /// Returns where the records of this log's transactions are.
    fn records(&self) -> Records {
        Records::default()
    }

    /// Returns true if the commits are applied, and flushed, by a replica.
    fn is_replicated(&self) -> bool {
        false
    }

    /// Returns true if another node may continue with the log if this one cannot.
    fn may_move(&self) -> bool {
        false
    }

    /// Reports that a commit was refused because this node has no room for it.
    fn note_no_room(&self) {}

    /// Returns true if every node that may continue with the log ends the lifetimes of keys.
    fn keeps_lifetimes(&self) -> bool {
        true
    }

    /// Returns true if every node that may continue with the log can read hashed keyspaces.
    fn has_buckets(&self) -> bool {
        true
    }

    /// Returns the keys that the shard has; `None` for all. A transaction with others fails, as it
    /// does if the shard has moved.
    fn keys(&self) -> Option<&KeyRange> {
        None
    }

    /// Returns the oldest readable timestamp, if it is later than the engine's, which has the data
    /// of several groups.
    fn oldest(&self) -> Timestamp {
        Timestamp::ZERO
    }

    /// Returns the moments whose commits may have been lost with other replicas.
    fn gap(&self) -> Gap {
        Gap::default()
    }

    /// Returns why no more commits will be confirmed, if the log failed.
    fn failure(&self) -> Option<String>;

    /// Closes the current memtable to later commits. Called between two commits; `last` is the
    /// timestamp of the one before. Once the commits up to [`CommitLog::end`] are confirmed,
    /// [`CommitLog::flush_next`] writes all versions up to `last` to tables.
    fn seal(&self, last: Timestamp);

    /// Writes the oldest sealed memtable to tables, if everything in it is visible. Returns false
    /// if there was none.
    ///
    /// # Errors
    /// Disk errors; nothing has changed then.
    fn flush_next(&self, visible: Timestamp) -> Result<bool>;

    /// Removes versions that only reads before a timestamp need, now or when all replicas agree.
    fn collect(&self, keep_from: Timestamp) -> Collected;

    /// Adds the tables of a bulk load, whose rows all get the timestamp `ts`. No commit is being
    /// appended, and all earlier ones are confirmed.
    ///
    /// # Errors
    /// Disk errors; nothing was added then.
    ///
    /// # Durability
    /// The rows survive a crash once this returns.
    fn add_tables(&self, tables: &mut BulkTables, ts: Timestamp) -> Result<()>;
}

/// Where a transaction was appended.
pub struct Appended {
    /// The position at which its record begins.
    pub begin: Lsn,
    /// The position behind its record.
    pub end: Lsn,
    /// The memtable that the committing thread inserts the versions into. `None` if the log inserts
    /// them before it confirms the commit; such a commit is never visible earlier.
    pub memtable: Option<Arc<Memtable>>,
}

/// One node: the log is the engine's own.
impl CommitLog for Engine {
    fn append(
        &self,
        last: Timestamp,
        ts: Timestamp,
        payload: &[u8],
        payload_crc: u32,
    ) -> Result<Appended> {
        let (begin, end, memtable) = Engine::append(self, last, ts, payload, payload_crc)?;
        Ok(Appended { begin, end, memtable: Some(memtable) })
    }

    fn end(&self) -> Lsn {
        self.log_next()
    }

    fn confirmed(&self) -> Lsn {
        self.log_durable()
    }

    fn confirm(&self, position: Lsn, on_confirmed: &dyn Fn()) -> Result<()> {
        self.sync_to_then(position, on_confirmed)
    }

    fn check_progress(&self) -> Result<()> {
        self.check_log_space()
    }

    /// No other node commits to this log.
    fn poll_newest(&self, _: &mut Option<u64>, _: &mut Context<'_>) -> Poll<Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn failure(&self) -> Option<String> {
        self.log_failure()
    }

    fn seal(&self, last: Timestamp) {
        Engine::seal(self, last);
    }

    fn flush_next(&self, visible: Timestamp) -> Result<bool> {
        Engine::flush_next(self, visible)
    }

    fn collect(&self, keep_from: Timestamp) -> Collected {
        Engine::collect(self, keep_from)
    }

    fn add_tables(&self, tables: &mut BulkTables, ts: Timestamp) -> Result<()> {
        self.add_bulk(tables, ts)
    }
}
