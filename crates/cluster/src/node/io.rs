//! What goes into a step of a node, and what comes out.

use bytes::Bytes;
use raft::ReplicaId;

use super::Difference;
#[cfg(doc)]
use super::{CALLS, Node, TIME};
use crate::request::{Request, Response};

/// An input of a node.
#[derive(Debug, Clone)]
pub enum Input {
    /// Time has passed, or transactions on a leader's shard need a step.
    Timer,
    /// A message arrived from the replica of another node.
    Message {
        /// The group, or [`TIME`] or [`CALLS`].
        group: u64,
        /// The node that has sent it, as the network knows it.
        from: ReplicaId,
        /// The message, which may be any bytes.
        bytes: Bytes,
    },
    /// The work of a ticket was done, or has failed.
    DiskDone {
        /// The ticket.
        ticket: u64,
        /// The result. If the work was not done yet, the node does it now, or once there is space:
        /// `Unconfirmed` is no failure.
        result: Result<(), String>,
    },
    /// A request to a group.
    Request {
        /// The group.
        group: u64,
        /// Returned with the answer.
        id: u64,
        /// The request.
        request: Request,
    },
    /// The node of a group's leader seems to be down: a quiet group restarts its timeouts.
    Wake {
        /// The group.
        group: u64,
    },
}

/// An action for the driver.
#[derive(Debug, Clone)]
pub enum Output {
    /// Send this message. It may get lost.
    Send {
        /// The group, or [`TIME`] or [`CALLS`].
        group: u64,
        /// The node that gets it.
        to: ReplicaId,
        /// The message.
        bytes: Bytes,
        /// Nothing waits for it, as for the news of a commit: it may be kept for a moment, to go
        /// with a later one to that node. Nothing but speed depends on that.
        may_wait: bool,
    },
    /// Make the log durable: [`Node::log_work`] has the work. Then send [`Input::DiskDone`].
    Disk {
        /// Identifies the write. Later ones include earlier ones.
        ticket: u64,
    },
    /// The answer to a request.
    Reply {
        /// The id of the request.
        id: u64,
        /// The answer.
        response: Response,
    },
    /// An event for the trace, which people read.
    Trace(String),
    /// The disk has refused something that is tried again. If it lasts, an operator has to act.
    Trouble(String),
    /// A snapshot of this shard is sent again, because the entries behind the last one were gone.
    SnapshotRepeated(u64),
    /// A read has met a damaged table. From now on call [`Node::report_damage`] every few seconds.
    Damage(String),
    /// Replicas of a group differ.
    Difference(Difference),
}

impl Output {
    /// The [`Output::Trouble`] of a follower without room. Load alone can cause it.
    pub const DROPPED: &str = "the disk is full, or behind with its writes: entries are dropped, \
        and the leader sends them again";

    /// Returns the report of the damage that a read has met, if that is why it has failed.
    /// The engine remembers it for its next opening.
    pub(crate) fn damage(engine: &storage::Engine, error: &storage::Error) -> Option<Output> {
        engine.mark_damaged(error);
        matches!(error, storage::Error::Damaged { .. }).then(|| Output::Damage(error.to_string()))
    }

    /// Returns a message that is needed at once.
    pub(super) fn send(group: u64, to: ReplicaId, bytes: Bytes) -> Output {
        Output::Send { group, to, bytes, may_wait: false }
    }

    /// Returns a message for which nothing waits.
    pub(super) fn send_later(group: u64, to: ReplicaId, bytes: Bytes) -> Output {
        Output::Send { group, to, bytes, may_wait: true }
    }
}
