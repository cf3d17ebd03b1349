//! Requests to a replica, and its responses.
//!
//! ```text
//!   client                          leader
//!     │ Begin ─────────────────────► lease, or a round of heartbeats
//!     │ ◄──────────── Begun read_ts  everything acknowledged before is visible at it
//!     │ Get, Scan at read_ts ──────►                any replica that has come so far
//!     │ ◄──────────── Value, Rows
//!     │ Commit {reads, writes} ────► validated, put in order, replicated
//!     │ ◄──────────── Committed ts   or Conflict: run it again
//!     │ - - - ✂ - - -                no answer, or Unknown:
//!     │ Status {abort_if_absent} ──► the one true outcome, for ever
//! ```
//!
//! The client names its commit, so a repeated request gets the same answer. The server has its own
//! protocol for connections; the encoding here ([`crate::codec`]) is for simulated networks.

use std::sync::Arc;

use base::{KeyRange, Timestamp};
use bytes::Bytes;
use raft::ReplicaId;
pub use transaction::Isolation;

use crate::refusal::Refusal;
use crate::state::{Outcome, TxnId};

/// A request. Its keys are engine keys of data ([`base::key`]).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Asks for a timestamp to read at: everything acknowledged before is visible at it.
    Begin,
    /// Reads the value of a key.
    Get {
        /// The timestamp to read at.
        read_ts: Timestamp,
        /// The key.
        key: Bytes,
    },
    /// Reads the rows of a range, in order.
    Scan {
        /// The timestamp to read at.
        read_ts: Timestamp,
        /// The range.
        range: KeyRange,
        /// Maximum number of rows.
        limit: u32,
    },
    /// Commits a transaction, all of it or nothing.
    Commit(Commit),
    /// Has the group promise to commit its part of a transaction that writes in several groups, if
    /// the transaction commits. Its outcome is recorded in another group; or in this one, if the
    /// part names those that the others are to promise.
    Promise(Commit),
    /// Asks the group whether it has promised a part of a transaction that commits at once:
    /// `Promised`, or `Ended` if it has not, and never will.
    Confirm {
        /// The transaction.
        txn: TxnId,
        /// A key of the part.
        key: Bytes,
    },
    /// Asks the group with the record of a committed transaction whether that had a part among some
    /// keys: `Ended` as that part has to end. Another attempt may have had one there.
    HadPart {
        /// The transaction.
        txn: TxnId,
        /// The anchor of its commit.
        anchor: Option<Bytes>,
        /// From the first to the last key of the part that is promised.
        keys: KeyRange,
    },
    /// Ends a promise.
    End {
        /// The transaction.
        txn: TxnId,
        /// How it has ended.
        outcome: Outcome,
        /// The part that is meant, if it has committed: one that writes only other keys is left
        /// alone. They are not among the bytes of the request, since each call has a key.
        keys: KeyRange,
    },
    /// Ends the promise of the group with the record, which then ends the others. Any other promise
    /// lasts: it may be one of another part, if the groups were merged.
    Decide {
        /// The transaction.
        txn: TxnId,
        /// How it has ended.
        outcome: Outcome,
    },
    /// Commits a transaction that reads and writes in several groups: its parts, of which the first
    /// is in the group with the anchor; without an anchor in the first group, and perhaps empty.
    /// Any node takes this request, for any group.
    CommitAll(Vec<Commit>),
    /// As `CommitAll`, but answered after one round: once all groups have promised their parts. No
    /// other request to commit this transaction may have been sent before.
    CommitAtOnce(Vec<Commit>),
    /// Asks for the outcome of a transaction.
    Status {
        /// The transaction.
        txn: TxnId,
        /// The anchor of its commit.
        anchor: Option<Bytes>,
        /// Aborts the transaction for good if it has not ended.
        abort_if_absent: bool,
    },
    /// Raises the watermark: there are no more reads below this timestamp.
    SetGc(Timestamp),
    /// Hands the leadership to another voter.
    Transfer(ReplicaId),
    /// Changes the members of the group, which are given by their nodes.
    Change {
        /// The new voters.
        voters: Vec<ReplicaId>,
        /// The new learners, which only get the log.
        learners: Vec<ReplicaId>,
    },
    /// Gives the keys from `at` on to a new group on the same nodes. Transactions that are not
    /// committed yet go on at the two groups.
    Split {
        /// The number of the new group, which no group has had.
        group: u64,
        /// Its first key.
        at: Bytes,
    },
    /// Has the group that begins with a key be absorbed by the one before it, which has the same
    /// nodes. The answer comes when that has begun; if a replica falls behind, nothing changes in
    /// the end. Any node takes this request, for any group.
    Merge {
        /// The first key of the group.
        at: Bytes,
    },
    /// Asks the group before another one what becomes of that one, which is frozen: `Done` if its
    /// keys belong to another group now, `Ended` if it goes on.
    Absorb {
        /// The frozen group.
        group: u64,
        /// Its state, as on the disk.
        right: Bytes,
        /// It was not read at a later timestamp.
        after: Timestamp,
        /// All its replicas are ready to be absorbed.
        is_wanted: bool,
    },
}

/// A transaction to commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Commit {
    /// Its name.
    pub txn: TxnId,
    /// The timestamp that it read at; the start of its name if it has read nothing.
    pub read_ts: Timestamp,
    /// The key beside which its outcome is recorded: one that it writes. All groups but the first
    /// need it.
    pub anchor: Option<Bytes>,
    /// The name that conflicts of other transactions show.
    pub label: Option<Arc<str>>,
    /// It commits at a later timestamp than this. In the commit that decides a transaction, other
    /// groups have promised their parts by then. Otherwise it is the newest timestamp that its
    /// client has seen, or zero.
    pub after: Timestamp,
    /// A key of each part that another group has promised, or is to promise.
    pub promised: Vec<Bytes>,
    /// It commits as soon as all its parts are promised like this ([`Request::CommitAtOnce`]).
    pub is_at_once: bool,
    /// Its isolation level. Under snapshot isolation `points` and `ranges` have only reads for
    /// update.
    pub isolation: Isolation,
    /// It has read nothing, so no earlier commit can conflict with it.
    pub is_blind: bool,
    /// Keys that must not have changed since it began.
    pub points: Vec<Bytes>,
    /// Ranges that must not have changed since it began.
    pub ranges: Vec<KeyRange>,
    /// Its writes, the last one of each key; `None` deletes.
    pub writes: Vec<(Bytes, Option<Bytes>)>,
}

/// A row: key, timestamp of its commit, value.
pub type Row = (Bytes, Timestamp, Bytes);

/// The response to a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    /// Answers `Begin`.
    Begun {
        /// The timestamp to read at.
        read_ts: Timestamp,
    },
    /// Answers `Get`: the timestamp of the commit, and the value.
    Value(Option<(Timestamp, Bytes)>),
    /// Answers `Scan`.
    Rows {
        /// The rows.
        rows: Vec<Row>,
        /// True if the range has no more rows.
        is_complete: bool,
    },
    /// The transaction is committed, durably, and visible to all that begin from now on.
    Committed {
        /// The timestamp of its commit.
        ts: Timestamp,
    },
    /// The group will commit its part, if the transaction commits at this timestamp or a later one.
    Promised {
        /// The timestamp.
        since: Timestamp,
    },
    /// Another transaction committed first. Nothing of this one was kept.
    Conflict {
        /// The key that the other one wrote.
        key: Bytes,
        /// The timestamp of the other one.
        ts: Timestamp,
        /// The label of the other one, if it is known.
        winner: Option<Arc<str>>,
    },
    /// Answers `Status`, and a commit that a `Status` has aborted; `None`: it has not ended.
    Ended(Option<Outcome>),
    /// The request is done, or has been begun.
    Done,
    /// Another replica has to be asked. Nothing was done.
    NotLeader {
        /// The leader, if it is known.
        hint: Option<ReplicaId>,
    },
    /// The request can be repeated later. Nothing was done.
    Busy {
        /// Time to wait before that.
        retry_after_ticks: u64,
    },
    /// The leadership ended meanwhile, so the transaction may be committed or not. `Status` gives
    /// the outcome, at the next leader.
    Unknown {
        /// The replica that may lead now.
        hint: Option<ReplicaId>,
    },
    /// The request is refused, however often it is repeated.
    Refused(Refusal),
}

impl Commit {
    /// Returns the length of its keys and values, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let len = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        let writes = self.writes.iter().map(|(key, value)| key.len() + len(value));
        let ranges = self.ranges.iter().map(|range| range.start.len() + len(&range.end));
        writes.chain(ranges).chain(self.points.iter().map(Bytes::len)).sum()
    }

    /// Returns what the transaction has read and writes in a range of keys; `None` if that is
    /// nothing.
    pub fn part_in(&self, keys: &KeyRange) -> Option<Commit> {
        let points: Vec<_> = self.points.iter().filter(|key| keys.contains(key)).cloned().collect();
        let ranges = self.ranges.iter().map(|range| range.common(keys));
        let ranges: Vec<_> = ranges.filter(|range| !range.is_empty()).collect();
        let writes = self.writes.iter().filter(|(key, _)| keys.contains(key));
        let writes: Vec<_> = writes.cloned().collect();
        let is_empty = points.is_empty() && ranges.is_empty() && writes.is_empty();
        (!is_empty).then(|| Commit { points, ranges, writes, ..self.clone() })
    }
}
