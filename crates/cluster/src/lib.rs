//! A node of a cluster with its replicas of groups, without threads, clocks or sockets. Each
//! replica joins the Raft protocol, the log, the engine and the conflict check of transactions.
//!
//! ```
//! use std::sync::Arc;
//!
//! use cluster::{FIRST_GROUP, Input, Node, Output, ReplicaOptions, Request, Response};
//! use raft::{ReplicaId, Ticks};
//!
//! // A group of one: it elects itself at the first tick.
//! let disk = Arc::new(env::SimDisk::new());
//! let options = ReplicaOptions::small(ReplicaId(1), &[1], 7);
//! let mut node = Node::open(disk, "node".as_ref(), options, Ticks(0))?;
//!
//! let (mut out, mut answer) = (Vec::new(), None);
//! let begin = Input::Request { group: FIRST_GROUP, id: 1, request: Request::Begin };
//! for input in [Input::Timer, begin] {
//!     node.step(Ticks(1), input, &mut out);
//!     while let Some(output) = out.pop() {
//!         match output {
//! // The driver may do the disk work on any thread; here the node does it.
//!             Output::Disk { ticket } => {
//!                 node.step(Ticks(2), Input::DiskDone { ticket, result: Ok(()) }, &mut out);
//!             }
//!             Output::Reply { response, .. } => answer = Some(response),
//!             _ => {}
//!         }
//!     }
//! }
//! assert!(matches!(answer, Some(Response::Begun { .. })));
//! # Ok::<(), cluster::Error>(())
//! ```
//!
//! # Not here
//! The map of shards, the protocol of real connections.

#![forbid(unsafe_code)]

mod error;
mod options;
mod pieces;
mod refusal;
mod refused;
mod request;
mod state;
mod support;
mod version;

mod ceiling;
mod command;
mod ids;
mod log;

pub mod codec;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
pub mod members;
mod node;
pub mod recovery;
mod replica;

pub use error::Error;
pub use ids::{node_of, replica_on};
pub use node::{
    Awaited, CALLS, DAMAGED, Difference, DigestRead, Flush, Input, Node, Output, TIME, TableWrite,
    ask_time, origin_of, told_time,
};
pub use options::{FIRST_GROUP, NodeOptions, ReplicaOptions};
pub use refusal::Refusal;
pub use replica::{Chunk, ChunkRead, Digest, Replica, RowCopy, Teller, ToldTime};
pub use request::{Commit, Isolation, Request, Response, Row};
pub use state::{Outcome, TxnId};
pub use version::{
    ETCD_OVERWRITES, FEW_LEARNERS, MANY_LEARNERS, MERGES, PIECES, PROMISES, SPLITS, VERSION,
};
