//! A model of the commit protocol as the cluster runs it: promises, with ranges, splits, locks, an
//! oracle that fails over, garbage collection, follower reads, and clients that repeat a commit.
//!
//! A shard that has checked its part of a transaction **promises** that it can commit the part at
//! the timestamp of the promise, or at any later one. It can, because until the promise ends it
//! blocks writes to what the part has read, and all access to what the part writes. So the
//! transaction has committed as soon as all parts are promised, at the latest of their timestamps.
//!
//! ```text
//!   client        driver                shard with the record         other shard
//!     │ Drive ─────►├ Promise ────────────► check; in the log           │
//!     │             ├ Promise ────────────┼─────────────────────────────► check; in the log
//!     │ ◄── at 9 ───┤ ◄────────── since 7 ┤ ◄────────────────── since 9 ┤
//!     │             ├ Decide: at 9 ───────► versions and record         │
//!     │                                   ├ End at 9 ───────────────────► versions
//! ```
//!
//! If the driver stops, the shard with the record asks the others to `Confirm` their promises. One
//! that has none refuses the part for good, and the transaction is aborted.
//!
//! # Reading order
//! | file | | in the product |
//! |---|---|---|
//! | `message`, `keys` | requests and responses | `cluster::request` |
//! | `state` | what the log does to a shard | `cluster::replica::apply` |
//! | `leader` | the rules for each request | `cluster::replica::promises` |
//! | `driver`, `recovery` | how a transaction ends | `cluster::node::commits` |
//! | `shard`, `oracle` | when a leader may answer | `cluster::replica::time` |
//! | `follower` | reads at other replicas | `cluster::replica::copies` |
//! | `client` | repeat, then settle | `client::remote` |
//!
//! These actors are pure: a message in, messages and facts out. `world` schedules them, `watch`
//! checks the facts, and [`Mutant`] lists the deliberate bugs.
//!
//! # Invariants
//! * `one-timestamp`: all shards and the client have the same commit timestamp.
//! * `exactly-once`: a transaction writes each key once, under one of its names.
//! * `all-or-nothing`: in the end, a transaction that has committed has written all its keys.
//! * `failure-is-final`: a name that the client takes for failed never commits. So "expired" is
//!   never taken for "aborted".
//! * `promises-are-kept`: no part of a committed transaction is aborted. So collection never passes
//!   a commit that has promises left.
//! * `reads-are-stable`: no version is missed, or appears later, at or below a timestamp at which
//!   its key was read: in a range too, and at a follower.
//! * `versions-rise`: a new version is the newest of its key.
//! * `serializable`: a transaction has read the versions just before its timestamp. Locks are lost
//!   at any time, so this also shows that they are only hints.
//! * `real-time`: a transaction is ordered after all that were acknowledged before it began, unless
//!   it asks for a stale read. With the last one, that is strict serializability.
//! * `everything-ends`: after the faults, each client and each promise ends.
//!
//! # Not here
//! Merges, moves, deletes, snapshot isolation, watches, and records without an anchor. Raft and its
//! leases are assumed: a shard has one leader at a time. The oracle has no keys of its own. There
//! is no clock, so the rules that only shorten waits are missing: timers end a cycle of promises or
//! of locks, not wound-wait or the search for deadlocks. A promise is durable in one step, so early
//! answers are missing, too: the worlds of the server's node have them.

mod client;
mod driver;
mod follower;
mod keys;
mod leader;
mod message;
mod mutant;
mod oracle;
mod recovery;
mod shard;
mod state;
mod watch;
mod world;

use std::collections::BTreeMap;

pub use mutant::Mutant;

use super::{Choices, Ts, Violation};
use world::World;

/// How often each kind of event has occurred, by a description such as `"splits"`.
pub type Tally = BTreeMap<&'static str, u64>;

/// Plays the run of a seed, with the sound protocol or with a mutant.
///
/// # Errors
/// The first invariant that does not hold.
pub fn run(seed: u64, mutant: Option<Mutant>) -> Result<Tally, Violation> {
    World::new(seed, mutant).play()
}

/// Returns the steps of the same run as text for people, one on each line.
pub fn trace(seed: u64, mutant: Option<Mutant>) -> String {
    let mut world = World::new(seed, mutant);
    world.trace = Some(String::new());
    let end = world.play();
    format!("{}{end:?}", world.trace.unwrap_or_default())
}

#[cfg(test)]
mod tests;
