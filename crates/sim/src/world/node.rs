//! The interface between the world and a node: the [`Node`] trait, its inputs and outputs.
//!
//! ```text
//!   world                                              node
//!     │  Tick, Message, Request, Transfer, ... ────────►  step
//!     │  ◄───────── Send, Reply: at once      Disk { ticket }: there is something to write
//!     │  ... the time that the disk takes ...
//!     │  DiskWork { ticket } ──────────────────────────►  step: writes and syncs it now
//!     │  ... the delay of the notification ...
//!     │  DiskDone { ticket } ──────────────────────────►  step: now durable
//!     │  ◄───────── Send, Reply: messages that depend on it
//! ```
//!
//! The disks of [`mod@env`] return at once, so a slow disk is simulated by a late `DiskWork`. A
//! crash before `DiskWork` loses the work, a crash during it tears the work, and a crash before
//! `DiskDone` loses only the notification.

use std::sync::Arc;

use base::KeyRange;
use bytes::Bytes;
use env::{Disk, ManualClock, SeededRandom};
use raft::{Body, LogIndex, Message, Position, Raft, ReplicaId, Term};

use super::clock::{MS, SECOND, Time};
use super::cluster_node::ClusterNode;

/// The id of a node, and of its replicas. Ids are never reused: a node that returns with an empty
/// disk gets a new one.
pub type NodeId = ReplicaId;

/// The number of a piece of disk work. Tickets increase within one process.
pub type Ticket = u64;

/// The environment of a node when it opens.
#[derive(Clone)]
pub struct Host {
    /// The id of the node.
    pub id: NodeId,
    /// The ids of the group's founders. Other nodes were added later.
    pub founders: Vec<u64>,
    /// The disk, as the previous process left it.
    pub disk: Arc<dyn Disk>,
    /// The wall clock, which may be wrong by any amount.
    pub wall: ManualClock,
    /// A random seed, different for each process.
    pub seed: u64,
}

/// Draws the idle time after which a group becomes quiet, in microseconds; 0, never, in half of all
/// worlds, and so short that it does so after each commit in a quarter.
pub(crate) fn draw_quiet(random: &mut SeededRandom) -> u64 {
    match random.below(4) {
        0 | 1 => 0,
        2 => MS,
        _ => 50 * MS + random.below(SECOND),
    }
}

/// One process of one node. It is dropped at a crash, and opened again from its disk.
///
/// It must depend on nothing but its inputs: no clock, no threads, no other randomness.
pub trait Node: Sized {
    /// The configuration, the same for all nodes of a world.
    type Config: Clone;

    /// Draws a configuration. Unusual values find more bugs: small windows, tiny messages, early
    /// snapshots.
    fn draw_config(random: &mut SeededRandom) -> Self::Config;

    /// Opens a node from its disk.
    ///
    /// # Errors
    /// A message, if the node cannot or must not be opened. The world reports it as a violation,
    /// unless it has damaged the disk before.
    fn open(config: &Self::Config, host: &Host, now: Time) -> Result<Self, String>;

    /// Processes one input, at a moment of the node's monotonic clock, and appends its outputs.
    /// Entries committed in a step must not be compacted in the same step, because the judge reads
    /// the log after each step.
    fn step(&mut self, now: Time, input: NodeInput, out: &mut Vec<NodeOutput>);

    /// Returns when [`NodeInput::Tick`] is due, by the node's monotonic clock.
    fn next_deadline(&self) -> Option<Time>;

    /// Returns the Raft replica, for inspection.
    fn raft(&self) -> &Raft;

    /// Returns the progress of the state machine.
    fn applied(&self) -> Applied;

    /// Returns the last entry whose effects are durable in the state machine.
    fn durable_applied(&self) -> LogIndex;

    /// Returns the number of sets of clients, each with keys of its own. Each set has a group, of
    /// which all nodes have a replica, unless groups are split.
    fn groups(config: &Self::Config) -> usize {
        let _ = config;
        1
    }

    /// Returns true if a full disk is no reason for a running node to end.
    fn waits_for_space() -> bool {
        false
    }

    /// Returns true if the last `DiskWork` has found no space. No `DiskDone` follows then: the node
    /// asks for the work again.
    fn has_put_work_off(&self) -> bool {
        false
    }

    /// Returns true if nodes understand [`super::request::ReplicaRequest`]: clients then retry
    /// commits, query their outcome, and read at other nodes.
    fn remembers_names(config: &Self::Config) -> bool {
        let _ = config;
        false
    }

    /// Returns true if all sets of clients begin with one group, which is split later.
    fn has_splits(config: &Self::Config) -> bool {
        let _ = config;
        false
    }

    /// Returns true if nodes can place their groups themselves, and take an [`Order`].
    fn can_place(config: &Self::Config) -> bool {
        let _ = config;
        false
    }

    /// Takes an order about the placement. Its effects follow in later steps.
    fn order(&mut self, now: Time, order: Order) {
        let _ = (now, order);
    }

    /// Returns true if the node knows that it is to give its groups away.
    fn is_drained(&self) -> bool {
        false
    }

    /// Returns what the node has had to say since the last call, for the trace. It is called after
    /// each step, and only if the trace is kept.
    fn take_remarks(&mut self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the groups of which the node has a replica now.
    fn groups_here(&self) -> Vec<usize> {
        vec![0]
    }

    /// Returns the Raft replica of a group, if the node has one.
    fn raft_in(&self, group: usize) -> Option<&Raft> {
        (group == 0).then(|| self.raft())
    }

    /// Returns until when the node reads a group without asking other nodes, by its own clock.
    fn lease_in(&self, group: usize) -> Option<raft::Ticks> {
        self.raft_in(group)?.lease_until()
    }

    /// Like [`Node::step`], for an input of one of several groups; the outputs may belong to any
    /// group. Ticks and disk work are for all groups. A request comes with the number of its set of
    /// clients instead.
    fn step_in(
        &mut self,
        group: usize,
        now: Time,
        input: NodeInput,
        out: &mut Vec<(usize, NodeOutput)>,
    ) {
        let mut outputs = Vec::new();
        self.step(now, input, &mut outputs);
        out.extend(outputs.into_iter().map(|output| (group, output)));
    }

    /// Returns the Raft replica of one of several groups.
    fn raft_of(&self, group: usize) -> &Raft {
        let _ = group;
        self.raft()
    }

    /// Returns the progress of the state machine of one of several groups.
    fn applied_in(&self, group: usize) -> Applied {
        let _ = group;
        self.applied()
    }

    /// Returns the last entry of one of several groups whose effects are durable.
    fn durable_applied_in(&self, group: usize) -> LogIndex {
        let _ = group;
        self.durable_applied()
    }

    /// Returns the groups whose replicas may have changed since the last call. Only those are
    /// judged after a step.
    fn take_changed(&mut self) -> Vec<usize> {
        self.groups_here()
    }

    /// Returns the epoch and the keys of a group, as far as this node knows. Not before the first
    /// split.
    fn keys_in(&self, group: usize) -> Option<(u64, &KeyRange)> {
        let _ = group;
        None
    }

    /// Returns the node of the database, if this is one. Only worlds of those have watchers.
    fn as_cluster_node(&mut self) -> Option<&mut ClusterNode> {
        None
    }

    /// Checks the internal invariants of the node. Called now and then.
    ///
    /// # Errors
    /// A description of the problem.
    fn check(&self) -> Result<(), String> {
        Ok(())
    }

    /// Reads all data on the disk that was not read when the node opened. Called when bits have
    /// rotted: a node that finds damage is wiped, and another one replaces it.
    ///
    /// # Errors
    /// A description of the damage.
    fn scrub(&mut self) -> Result<(), String> {
        Ok(())
    }

    /// Returns how many bytes of its log the node says are durable, if it tells others that.
    fn log_durable(&self) -> u64 {
        0
    }

    /// Returns a short description of a message, for the trace.
    fn describe(bytes: &Bytes) -> String;
}

/// The progress and the content of a state machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Applied {
    /// The last entry applied.
    pub index: LogIndex,
    /// A digest of the state. Replicas that applied the same entries have the same digest. `None`
    /// if it was not computed at this entry.
    pub digest: Option<u64>,
}

/// An input to a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeInput {
    /// Time has passed.
    Tick,
    /// A message of another node arrived.
    Message {
        /// The sender.
        from: NodeId,
        /// The message.
        bytes: Bytes,
    },
    /// The disk is free: write and sync this work now.
    DiskWork(Ticket),
    /// The work is durable.
    DiskDone(Ticket),
    /// A client request; see [`super::request`].
    Request {
        /// The id for the reply, unique in a world.
        id: u64,
        /// The encoded request.
        bytes: Bytes,
    },
    /// Transfer the leadership to another node, if this node has it.
    Transfer(NodeId),
    /// Change the membership, if this node leads.
    Change {
        /// The new voters.
        voters: Vec<NodeId>,
        /// The new learners: members that receive the log but do not vote.
        learners: Vec<NodeId>,
    },
    /// The leader may be gone: leave the quiet state.
    Wake,
}

/// An order about the placement of groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Order {
    /// From now on, place the groups that this process leads.
    Place {
        /// The time of the world: later for each process.
        started: Time,
        /// The number of copies of each group but the first.
        copies: usize,
        /// The zone of the node, if the world has zones.
        zone: Option<u64>,
    },
    /// Have a node give its groups away, until it starts again.
    Drain(NodeId),
    /// Have a copy of some group move.
    Move {
        /// A node that may get it.
        to: NodeId,
        /// Chooses the group.
        seed: u64,
    },
    /// Neither split nor merge any more.
    Rest,
}

/// An output of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeOutput {
    /// Send a message. It may be lost.
    Send {
        /// The recipient.
        to: NodeId,
        /// The message.
        bytes: Bytes,
        /// The state that the message promises to be durable. The judge compares it with the disk.
        promise: Promise,
    },
    /// There is work for the disk. The world responds with [`NodeInput::DiskWork`], in the order of
    /// tickets.
    Disk(Ticket),
    /// Reply to a client.
    Reply {
        /// The id of the request.
        id: u64,
        /// The encoded reply.
        bytes: Bytes,
    },
    /// End the process, because of an error after which it must not continue.
    Stop(String),
}

/// State that a message promises to be durable at its sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Promise {
    /// Nothing.
    Nothing,
    /// A vote.
    Vote {
        /// The term.
        term: Term,
        /// The candidate voted for.
        candidate: NodeId,
    },
    /// The vote of a candidate for itself, and the end of its log.
    Candidacy {
        /// The term.
        term: Term,
        /// The end of the log.
        last: Position,
    },
    /// The log up to an index, as the leader of the term has it.
    Log {
        /// The term.
        term: Term,
        /// The index.
        matched: LogIndex,
    },
}

impl Promise {
    /// Returns the promise of a message of the Raft protocol.
    pub fn of(message: &Message) -> Promise {
        let term = message.term;
        match &message.body {
            Body::VoteReply { is_granted: true } => Promise::Vote { term, candidate: message.to },
            Body::Vote { last, .. } => Promise::Candidacy { term, last: *last },
            Body::AppendReply { matched } => Promise::Log { term, matched: *matched },
            _ => Promise::Nothing,
        }
    }
}
