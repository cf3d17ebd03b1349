//! Inputs and outputs of a replica: the whole contract with its driver.
//!
//! ```text
//!   driver                                         replica
//!     │  Propose, Message, Tick, ...  ─────────────►  step
//!     │  ◄───────────── Append: write this, in order      Send: at once      Commit: apply up to
//!     │  ... they are durable ...
//!     │  Persisted(stamp)             ─────────────►  step
//!     │  ◄───────────── Send: the promises that rest on that write
//! ```
//!
//! The driver must keep one order: it writes [`Output::Append`]s one after the other, and sends
//! [`Input::Persisted`] with the stamp of a write when it and all before it are durable. It may do
//! so late, for many at once, twice, or not at all for some. All other outputs can be handled in
//! any order and in parallel, because a message that promises something durable is made only once
//! it is durable.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    Config, Entry, HardState, LogIndex, Message, ReplicaId, Role, SnapshotMeta, Stamp, Term,
};

/// An input of a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    /// Time has passed. Due at [`crate::Raft::next_deadline`], harmless at any time.
    Tick,
    /// A message arrived. Messages may arrive in any order, late, twice or never.
    Message(Message),
    /// Commands to append, if this replica still leads in the term in which they were prepared.
    Propose {
        /// The commands, one entry each.
        commands: Vec<Bytes>,
        /// The term in which the proposer saw this replica lead.
        expected_term: Term,
    },
    /// All writes up to the one with this stamp are durable.
    Persisted(Stamp),
    /// The state machine has applied entries up to here.
    Applied(LogIndex),
    /// Entries up to here are committed: the driver knows it from the log of another group. They
    /// must be in the log.
    Committed(LogIndex),
    /// Makes sure that no replica gets this id or a lower one from now on, if this one leads and no
    /// change is under way. A replica whose admission was never committed can then be erased.
    Retire(ReplicaId),
    /// Asks for the index from which on a read sees everything acknowledged before this moment.
    Read {
        /// Returned with the answer.
        id: u64,
        /// What the answer may rely on.
        mode: ReadMode,
    },
    /// Hands the leadership to another voter.
    Transfer(ReplicaId),
    /// Changes the members of the group, through a joint configuration.
    Change {
        /// The new voters.
        voters: Vec<ReplicaId>,
        /// The new learners, which only get the log.
        learners: Vec<ReplicaId>,
        /// As in [`Input::Propose`].
        expected_term: Term,
    },
    /// Starts an election now, unless a promise to a leader is in force. For a group that a split
    /// has just created.
    Campaign,
    /// Ends the quiet and restarts the timeouts, because the liveness check of the nodes failed.
    Wake,
    /// The state machine has the effects of entries up to here durably, so the log may drop them.
    Compact(LogIndex),
    /// Answers [`Output::ReadSnapshot`].
    SnapshotChunk {
        /// The replica that gets the chunk.
        to: ReplicaId,
        /// The snapshot that the chunk is part of.
        meta: SnapshotMeta,
        /// Offset of the bytes in the snapshot.
        offset: u64,
        /// The bytes.
        data: Bytes,
        /// True for the last chunk.
        is_last: bool,
    },
    /// Answers [`Output::ReadSnapshot`]: there is no snapshot, or no more of it. The replica asks
    /// again later.
    SnapshotFailed(ReplicaId),
    /// Answers the last [`Output::InstallSnapshot`] of a snapshot, or tells that the earlier ones
    /// were thrown away.
    SnapshotDone {
        /// The id of the snapshot.
        id: u64,
        /// True if the snapshot is now the durable state. Otherwise it was invalid.
        is_installed: bool,
    },
    /// The driver has the state of a snapshot that no leader has sent. Only for a replica without
    /// entries.
    Adopt(SnapshotMeta),
    /// Makes this replica the only voter, because most voters are lost for good. Nothing here can
    /// know that: the driver has to.
    Force {
        /// The term in which this replica leads then. No other replica may ever have used it.
        term: Term,
        /// The members from now on.
        config: Config,
        /// If given, the log first loses this entry and all later ones. No replica may know it to
        /// be committed.
        without: Option<LogIndex>,
        /// Commands that follow the configuration, one entry each.
        commands: Vec<Bytes>,
    },
}

/// What the answer to a read may rely on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadMode {
    /// The leader's lease, while it has one: no message, but the rates of clocks matter.
    Lease,
    /// A round of heartbeats that began after the read (ReadIndex, thesis §6.4): no clock matters.
    Quorum,
}

/// An action for the driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Write this to the log, after all earlier writes; then send [`Input::Persisted`].
    Append {
        /// Remove entries at and above this index first. After a new snapshot it is 1: all of them.
        cut_from: Option<LogIndex>,
        /// Entries to add, without gaps. After a snapshot was installed they begin behind it.
        entries: Vec<Entry>,
        /// The hard state, if it changed. It goes before the entries: they may be of its term.
        hard_state: Option<HardState>,
        /// Identifies this write and all before it.
        stamp: Stamp,
    },
    /// Send this message. It may get lost.
    Send(Message),
    /// Entries up to here are committed: apply them. They may not be durable on this replica yet.
    /// If the state machine becomes durable first, recovery treats it as a snapshot.
    Commit(LogIndex),
    /// A read may be served once this index is applied.
    ReadOk {
        /// The id of the read.
        id: u64,
        /// The index to apply first.
        index: LogIndex,
    },
    /// A read cannot be answered here.
    ReadFailed {
        /// The id of the read.
        id: u64,
        /// Why the read failed.
        reason: Refusal,
    },
    /// The role, the term or the known leader has changed.
    RoleChanged {
        /// The new role.
        role: Role,
        /// The current term.
        term: Term,
        /// The leader, as far as this replica knows.
        leader: Option<ReplicaId>,
    },
    /// Another configuration is in force. A truncation of the log may revert it.
    ConfigChanged {
        /// The index of its entry.
        index: LogIndex,
        /// The configuration.
        config: Arc<Config>,
    },
    /// Commands that were not appended.
    Dropped {
        /// The commands.
        commands: Vec<Bytes>,
        /// Why they were not appended.
        reason: Refusal,
    },
    /// A transfer or a change of the configuration was refused or given up.
    Refused(Refusal),
    /// Provide a chunk of a snapshot, with [`Input::SnapshotChunk`].
    ReadSnapshot {
        /// The replica that gets the chunk.
        to: ReplicaId,
        /// The id of the snapshot; none to begin with any recent one.
        id: Option<u64>,
        /// Offset of the chunk in the snapshot.
        offset: u64,
    },
    /// Store a chunk of a snapshot. Offset 0 begins a new one. After the last chunk, check the
    /// snapshot and make it the state, then send [`Input::SnapshotDone`].
    InstallSnapshot {
        /// Describes the snapshot.
        meta: SnapshotMeta,
        /// Offset of the bytes in the snapshot.
        offset: u64,
        /// The bytes.
        data: Bytes,
        /// True for the last chunk.
        is_last: bool,
    },
}

/// Why a request was refused. Nothing was appended, so it can be tried elsewhere or later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// This replica does not lead.
    #[error("this replica does not lead the group")]
    NotLeader {
        /// The leader, if this replica knows it.
        leader: Option<ReplicaId>,
    },
    /// The group is in another term than the one in which the proposal was prepared.
    #[error("the group is in term {0} now")]
    OtherTerm(Term),
    /// The leadership is being handed over.
    #[error("the leadership is being handed to another replica")]
    Transferring,
    /// Too many bytes are uncommitted.
    #[error("too many bytes wait to be committed")]
    Overloaded,
    /// A change is unfinished, or the leader has not committed an entry of its term yet.
    #[error("an earlier change of the configuration is not finished")]
    ChangeUnfinished,
    /// The target of a transfer is not a voter, or is this replica.
    #[error("the target is not another voter of the group")]
    NotAVoter,
    /// A new voter must be a learner that has nearly all of the log.
    #[error("a new voter must first be a learner that has caught up")]
    NotCaughtUp,
    /// The id of a new replica must be higher than all earlier ones.
    #[error("the id of a new replica must be higher than all ids there were")]
    IdUsed,
    /// The new configuration would be invalid.
    #[error("{0}")]
    BadConfig(&'static str),
    /// The target of a transfer did not take over in time.
    #[error("the target did not take the leadership over in time")]
    TransferTimedOut,
}
