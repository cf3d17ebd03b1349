//! The wire protocol between clients and servers.
//!
//! `proto/holm/v1` describes the messages, for clients in any language. This crate has the types
//! compiled from them, the conversion of the library's errors ([`error`]), and the parser of
//! directory URLs that both sides use ([`file_url`]).

#![forbid(unsafe_code)]

pub mod anchor;
pub mod calls;
pub mod codec;
pub mod connect;
pub mod error;
mod fit;
pub mod ids;
mod items;
pub mod keyspaces;
pub mod lifetimes;
pub mod local;
pub mod shards;
pub mod small;

pub use types::check::{ITEMS_MAX, check_items, check_scan_limit};
pub use types::{PORT, file_url};

/// Version 1 of the protocol: messages, clients and servers, as described in `proto/holm/v1`.
#[expect(missing_docs, clippy::all, reason = "made by a compiler")]
pub mod v1 {
    tonic::include_proto!("holm.v1");
}

/// The encoded descriptors of all messages and services, for the reflection service.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// Response header with the address of the cluster's leader, set when another node has forwarded
/// the call. A client may send its calls directly to that address from then on.
pub const LEADER: &str = "holm-leader";

/// The header of an answer with the [`v1::LedShard`] that has given it, if another node leads that.
pub const SHARD: &str = "holm-shard-bin";

/// Response header of `Status`, once for each notice: a sentence in UTF-8 that an operator should
/// read, though the server is well. The message has only problems, which fail health checks.
pub const NOTICE: &str = "holm-notice-bin";

/// Request header with the id of the database that the call is meant for, as 32 hexadecimal digits.
/// The server of another database refuses the call with [`OTHER_DATABASE`].
pub const DATABASE: &str = "holm-database";

/// The message of the status `UNAVAILABLE`, without details, for a call that [`DATABASE`] keeps
/// out. Nothing was done.
pub const OTHER_DATABASE: &str = "this server has another database than the call is meant for";

/// The message of the status `UNAVAILABLE`, without details, for a call during which its shard was
/// split or got another leader. The call may have taken place; the node itself is well.
pub const MOVED: &str = "another node leads the database now: ask that one";

/// In the text of a `NotLeader`, before the address of a node that may reach the leader when this
/// one does not. The field `leader` stays empty: clients follow that even if they cannot reach it.
pub const THROUGH: &str = "; it may be reached through ";

/// The lease of the locks that a node takes at another, in milliseconds. It renews them each
/// second. If it fails, they hold others up about as long as its shards lack a leader.
pub const NODE_LEASE_MS: u32 = 3000;

/// Maximum size of a message in bytes: a transaction of the maximum size
/// ([`base::limits::TRANSACTION_BYTES_MAX`]), with the overhead of its keys and ranges.
pub const MESSAGE_BYTES_MAX: usize = base::limits::TRANSACTION_BYTES_MAX + (16 << 20);

/// Maximum number of keys, writes, ranges and other items of a message: those of a transaction of
/// the maximum size with rows of 16 bytes. Each decoded item takes about 60 bytes of memory.
pub const MESSAGE_ITEMS_MAX: usize = base::limits::TRANSACTION_BYTES_MAX / 16;
