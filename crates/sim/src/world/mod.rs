//! Simulates whole clusters on one thread, from one seed.
//!
//! ```text
//!   seed ──► a subset of faults, each with an intensity (swarm testing)
//!
//!   clients                   network                      machines
//!   async fn ── request ────► delay, loss, cuts ─────────► ┌───────────────────────────┐
//!            ◄─────── reply ─                    ◄──────── │ node: step(now, input)    │
//!      │                      doubles, reorders ◄────────► │   Raft, log, engine       │
//!      │                                                   ├───────────────────────────┤
//!      │                                                   │ disk: loses, tears, rots, │
//!      │                                                   │   fails, is slow, is full │
//!      ▼                                                   │ clocks: drift, jump       │
//!   history ──► checkers                                   └────────────┬──────────────┘
//!                                                                       │ after each step
//!               queue of events: the only clock of the world            ▼
//!                                                                     judge ──► I-R1 … I-S5
//! ```
//!
//! The world takes the next event from its queue, passes it to a node, and carries out the outputs:
//! messages to other nodes, work for the disk, replies to clients. Faults happen for a while, then
//! they stop. After that each group must elect a leader, answer each client, and bring all replicas
//! to the same state ("life"). At the end the checkers verify the client histories.
//!
//! ```
//! use holm_sim::world::{self, RaftNode, Setup};
//!
//! let outcome = world::run::<RaftNode>(&Setup::new(7));
//! assert_eq!(outcome.violation, None);
//! assert!(outcome.totals.answered > 0);
//! // Whatever goes wrong goes wrong again.
//! assert_eq!(outcome.digest, world::run::<RaftNode>(&Setup::new(7)).digest);
//! ```
//!
//! # Reading order
//! * [`node`]: the trait that a node implements
//! * [`request`], [`client`]: the requests, and the client API for them
//! * `run`: the event loop, built on `processes`, `machine` and `network`
//! * `chaos`: the faults
//! * `placed`: worlds whose nodes place their groups themselves
//! * `watchers`: clients that follow ranges of keys, and the check of their feeds
//! * [`judge`]: checks the invariants after each step
//! * [`raft_node`], [`cluster_node`]: the smallest node, and the one that a server runs
//!
//! # Invariants
//! * The same set-up gives the same run, byte for byte, on each machine: maps are iterated in key
//!   order, no code reads a clock, all randomness comes from the seed, and there is one thread.
//! * Each part of the world has its own random stream, so that removing a fault leaves the rest of
//!   the run unchanged for as long as the fault had no effect.
//! * A fault never breaks a promise that the code under test may rely on: synced data stays (except
//!   for rot, which affects one disk at a time), and monotonic clocks keep their bound.
//!
//! # Not here
//! Byzantine nodes; disks that lie about a sync; duplicated client requests.

mod chaos;
pub(crate) mod clock;
mod digest;
mod machine;
pub(crate) mod network;
mod outcome;
mod owners;
mod placed;
mod processes;
pub(crate) mod queue;
mod run;
mod setup;
mod shrink;
mod stage;
mod trace;
mod watch;
mod watchers;
mod words;

pub mod client;
pub mod cluster_node;
pub mod faults;
pub mod judge;
pub mod node;
pub mod raft_node;
pub mod replica_node;
pub mod request;
pub mod workload;

pub use client::{Client, Failure, Program, Snapshot};
pub use clock::Time;
pub use cluster_node::ClusterNode;
pub use faults::{Fault, FaultSet};
pub use judge::Violation;
pub use node::{Applied, Host, Node, NodeId, NodeInput, NodeOutput, Order, Promise};
pub use outcome::{Outcome, Totals};
pub use raft_node::RaftNode;
#[allow(deprecated)]
pub use replica_node::ReplicaNode;
pub use setup::Setup;
pub use shrink::{shrink, shrink_with};
pub use stage::Stage;
pub use trace::LEGEND;
pub use workload::{Workload, WorkloadKind};

/// Runs a world with the workload of the set-up.
pub fn run<N: Node>(setup: &Setup) -> Outcome {
    run_with::<N>(setup, &*WorkloadKind::of(setup).make())
}

/// Runs a world with your own workload.
pub fn run_with<N: Node>(setup: &Setup, workload: &dyn Workload) -> Outcome {
    run::run::<N>(setup, workload)
}
