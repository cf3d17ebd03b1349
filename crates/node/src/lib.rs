//! A node of a cluster: the threads, timers and connections around [`cluster::Node`].
//!
//! ```text
//!             found, join ─► identity: the file NODE
//!                               │
//!   other nodes ═► incoming ─► mailbox ─► driver ─► outgoing ═► other nodes
//!                               ▲           │  └──► disk: log, tables
//!   transactions, requests ─────┘           └─────► Options::on_leadership
//! ```
//!
//! # Invariants
//! * One thread steps the replicas. It never waits for a disk or a connection.
//! * A node connects only to nodes of its own cluster, and identifies them by their numbers,
//!   because addresses may change at any time.
//!
//! # Not here
//! Clients. [`Options::on_leadership`] hands the leader's shard to the server, which serves them.

#![forbid(unsafe_code)]

mod backlog;
mod callers;
mod commits;
mod copies;
mod differences;
mod disk;
mod driver;
mod error;
mod hosts;
mod identity;
mod incoming;
mod join;
mod lapses;
mod leaving;
mod link;
mod locks;
mod long_steps;
mod mailbox;
mod marks;
mod no_link;
mod orders;
mod outbox;
mod outgoing;
mod presence;
mod receipts;
mod recovery;
mod round_trips;
mod running;
mod seeds;
mod seeking;
mod shards;
mod shared;
mod status;
mod time;
mod twins;
mod unsent;
mod usage;
mod wire;
mod witness;

#[cfg(test)]
mod tests;

pub use cluster::FIRST_GROUP as FIRST_SHARD;
pub use cluster::recovery::{FIRST_REPLACEMENT, Plan as RecoveryPlan, Survey};
pub use cluster::{Awaited, DAMAGED, RowCopy};
pub use commits::{CommitMode, WideCommit, WideOutcome};
pub use error::{Error, Result};
pub use hosts::Hosts;
pub use identity::{Identity, Recovery};
pub use join::{
    Caller, Doubt, Listening, NOT_JOINED, answer_alone, answer_later, found, founds, join,
};
pub use link::Link;
pub use no_link::NoLink;
pub use placement::{
    ALL_PROCESSORS, Addresses, BrokenLinks, Complaint, NodeId, Place, Room, ShardUsage, ShardView,
    UNKNOWN_SHARD, Usage, Weakest, names,
};
pub use raft::ReadMode;
pub use recovery::Step as RecoveryStep;
pub use running::{Cause, Leadership, Node, Options, timing};
pub use status::{MemberStatus, Status};
pub use storage::without_advice;
pub use wire::PREFACE;
