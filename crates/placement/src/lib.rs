//! Decides which nodes have a shard and which of them leads it, and has that carried out.
//!
//! ```text
//!   other nodes ══ their shards, measures and plans ═► Placer ══ the same of this node ═► all
//!   operator ───── move, drain ──► Placement ◄──────────┤
//!                                    │ Layout ─► plan   └──► Change, Transfer: to the groups that
//!                                                            this node leads
//! ```
//!
//! No node plans for the others: each leader decides for its own shards, from what all announce.
//!
//! # Reading order
//! * `plan`: where a shard belongs, a function of values
//! * `moves`: the plans under way
//! * `leaders`: which node leads
//! * `placer`: when each of these is looked at, and what is sent
//!
//! # Invariants
//! * No thread, clock, disk or socket: a server and a simulated world run the same code.
//! * Nothing relies on what is decided here. A wrong plan costs time, never data, because a group
//!   changes its members by Raft's rules.

#![forbid(unsafe_code)]

mod addresses;
mod announced;
mod explain;
mod facts;
mod leaders;
mod links;
mod losses;
mod moves;
mod orders;
mod placer;
mod plan;
mod usage;
mod view;

pub use addresses::{Addresses, NodeId, Place};
pub use announced::{ANNOUNCED, decode_addresses, encode_addresses};
pub use explain::{names, say_needed_zone, say_place};
pub use facts::Complaint;
pub use leaders::{Handicap, LAG_MAX};
pub use links::BrokenLinks;
pub use losses::{UNKNOWN_SHARD, Weakest};
pub use moves::Placement;
pub use moves::disks::STALLED_MS;
pub use placer::{Action, Placer};
pub use plan::Room;
pub use usage::{ALL_PROCESSORS, ShardUsage, Usage};
pub use view::ShardView;
