//! Two models of a commit in several shards, small enough to read and fast enough to break.
//!
//! [`promises`] is the protocol that Holm runs, with all that can happen around a commit. This
//! module is the simpler setting, with fixed shards and single keys, and a variant in which a
//! prepared part does not keep what was read: it has a limit and a refresh instead.
//!
//! A transaction reads at one timestamp and buffers its writes. To commit, it needs one message to
//! each shard that it writes to: **parallel commit**. The textbook protocol needs two rounds
//! (prepare all, then decide). Here the decision is a condition that any process can check
//! afterwards.
//!
//! ```text
//!  coordinator        primary shard               other shard          what is decided
//!      |  Prepare+stage    |                           |
//!      |------------------>| fence, checks, lock       |
//!      |  Prepare          |                           |
//!      |---------------------------------------------->| fence, checks, lock
//!      |                   | Raft: Prepared(7),        | Raft: Prepared(9)
//!      |                   |       record = Staging    |
//!      |                   |       {limit, anchors}    |    committed at 9 from here on:
//!      |<------------------|                           |    all are prepared and 9 <= limit
//!      |     Prepared(9)   |                           |
//!      |<----------------------------------------------|
//!   ACK the client         |                           |
//!      |  Finalize(Commit 9, expect Staging)           |
//!      |------------------>| Raft: record = Committed(9)
//!      |  Resolve(Commit 9)                            |
//!      |------------------>|-------------------------->| Prepared becomes a version at 9
//! ```
//!
//! * One shard alone: `CommitOne` writes versions and record in one entry.
//! * **Pushed**: `max(ts) > limit`, because another transaction read one of the written keys at a
//!   later timestamp. The reads are then valid only up to the limit; `Refresh` extends them, and
//!   only then `Finalize` is sent.
//! * **Recovery**: any client that is blocked by a lock may finish the lock's transaction, at any
//!   time, and several may do so at once. Absent record: `Finalize(Abort, expect Absent)`. Staging:
//!   `Probe` each anchor, which is either prepared or gets a **marker** that rejects a later
//!   Prepare; then `Finalize` accordingly. Only the result of `Finalize` counts.
//! * No process aborts on its own: to give up, a coordinator sends `Finalize(Abort)` and replies
//!   with the result.
//!
//! # What is modelled
//! Requests and responses as values in a bag that is emptied in any order; duplicates that arrive
//! late; retried requests; Raft as a queue of entries per shard, of which a change of leader keeps
//! a prefix and notifies half of the waiting requests; crashed coordinators; concurrent recoverers;
//! an oracle that fails over. All randomness comes from a seed ([`Choices`]).
//!
//! # Reading order
//! [`message`], `shard` (evaluate, read, apply: the core), `coordinator` and `recoverer`. The last
//! three are pure: a message in, messages and [`Fact`]s out. `watch` checks the invariants on those
//! facts, and the final state. [`World`] is the scheduler, which picks messages in any order or
//! uses the queue and network of the common [`crate::world`]. [`Mutant`] lists the deliberate bugs.
//!
//! # Invariants
//! Checked at every step, by the names of the design: I-T1 to I-T3, I-C0 to I-C4 and I-C7, I-C6 (no
//! version appears below a timestamp that was read); at the end I-C2, I-C3, I-C5, I-C6 and I-L2,
//! and that the transactions form no cycle. See `watch`.
//!
//! # Not here
//! Ranges, splits, locks taken by users, garbage collection, follower reads, closed timestamps, the
//! oracle's ceiling and clients that repeat a commit are in [`promises`]. A new leader gets its
//! floor in the same step as its election, because it serves no requests in between.
//!
//! A late Prepare can leave a lock of a transaction that has ended. The lock is harmless, but the
//! record of the transaction must be kept for as long as such a message may arrive.
//!
//! `CommitOne` is neither retried nor duplicated here, and must not be: its rejection is final for
//! the client, and a second copy could commit after it. The mutant `one_phase_resent` shows that.

mod choices;
mod coordinator;
pub mod message;
mod mutant;
pub mod promises;
mod recoverer;
mod set;
mod shard;
mod trace;
mod watch;
mod world;

pub use choices::Choices;
pub use coordinator::{Coordinator, Plan};
pub use message::{Address, Body, Isolation, Message};
pub use mutant::{Mutant, SOUND};
pub use recoverer::Recoverer;
pub use set::{Key, Set, ShardId, TxnId};
pub use shard::Shard;
pub use watch::{Fact, Violation};
pub use world::{Checks, Failure, Shape, Tally, World, run, shortest};

/// A timestamp, as the oracle issues them.
pub type Ts = u32;

/// Maximum number of transactions in a run.
pub const TXNS_MAX: usize = 10;
/// Maximum number of shards in a run: a primary, another that is written, and one that is only
/// read.
pub const SHARDS_MAX: usize = 3;
/// Maximum number of keys in a shard.
pub const KEYS_PER_SHARD: usize = 2;
/// Maximum number of keys.
pub const KEYS_MAX: usize = SHARDS_MAX * KEYS_PER_SHARD;

/// The outputs of an actor: messages, and facts for the invariants.
#[derive(Debug, Default)]
pub struct Outbox {
    /// The messages sent.
    pub messages: Vec<Message>,
    /// The facts for the invariants.
    pub facts: Vec<Fact>,
}

#[cfg(test)]
mod tests;
