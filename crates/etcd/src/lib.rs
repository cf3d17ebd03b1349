//! The etcd v3 API for a Holm database: programs written for etcd work unchanged.
//!
//! ```text
//!  http2 ──┐                       ┌─ read      ranges, now and at earlier revisions
//!   JSON ──┴─ connection ─ services┤
//!            (json translates)     ├─ view      transactions that only read
//!                                  ├─ writer    one transaction for many requests ── turn
//!                                  │    └─ relay     or that of the leader, if several write
//!                                  ├─ watch     events in order ◄── feed ◄── the database's watch
//!                                  └─ leases    what ends by itself ◄── contact with a leader
//! ```
//!
//! # Revisions
//! Each request that changes something takes the next revision. Requests that arrive together are
//! evaluated one after the other in one transaction, which also changes the row with the newest
//! revision: so of several servers that write at once, one has to decide anew, and revisions have
//! neither gaps nor doubles. A row of that transaction says which revisions it has. Together with
//! the database's own past, this leads from a revision to the rows at that time.
//!
//! # What is stored
//! Ordinary typed keyspaces, which programs may read and watch, and should not write:
//!
//! | keyspace | key | value |
//! |---|---|---|
//! | `etcd` | the key | value, revisions, version, lease |
//! | `etcd-revisions` | 0 | the newest revision, and the oldest that is kept |
//! | | the first revision of a transaction | its last one; what it has deleted and overwritten |
//! | | the highest numbers | how many imports have begun, and the source of the last |
//! | `etcd-leases` | the lease | its time |
//! | `etcd-attached` | lease and key | nothing |
//! | `etcd-members` | the node | its name and addresses |
//! | `etcd-accounts` | `user` or `role`, and the name | roles and the password; permissions |
//!
//! The hold `etcd` keeps the past since the last compaction.
//!
//! # Not here
//! Changes of members: these calls say what to do instead.

#![forbid(unsafe_code)]

mod access;
mod accounts;
mod ahead;
mod attached;
mod auth;
mod blanked;
mod bolt;
mod chunks;
pub mod client;
mod compaction;
mod connection;
mod contact;
mod feed;
mod health;
mod http2;
pub mod import;
mod interests;
mod json;
mod known;
mod leases;
mod line;
mod locks;
mod login;
mod metrics;
mod pages;
mod past;
mod read;
mod reattach;
mod recovery;
mod refusal;
mod relay;
mod restored;
mod row;
mod services;
mod snapshot;
mod span;
mod stale;
mod store;
mod turn;
mod validate;
mod view;
mod watch;
mod writer;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use holm_client::{Admin, Database};
use tokio::net::TcpListener;

pub use crate::connection::{Connections, Tls};
pub use crate::locks::Waiters;
pub use crate::recovery::LastRecovery;
pub use crate::relay::{Peers, TakeRelayed};
use crate::services::Api;

/// The messages and services of the protocol.
#[allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic)]
pub(crate) mod proto {
    pub mod mvccpb {
        tonic::include_proto!("mvccpb");
    }
    pub mod authpb {
        tonic::include_proto!("authpb");
    }
    pub mod etcdserverpb {
        tonic::include_proto!("etcdserverpb");
    }
    pub mod v3lockpb {
        tonic::include_proto!("v3lockpb");
    }
    pub mod v3electionpb {
        tonic::include_proto!("v3electionpb");
    }
}

/// The version that clients see. Some turn calls off that older versions do not have.
pub const VERSION: &str = "3.5.30";

/// How a node presents itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// A number that no other node has, such as its id in the cluster.
    pub id: u64,
    /// A name for people.
    pub name: String,
    /// Where other nodes reach it.
    pub peer: String,
    /// Where clients of this API reach it.
    pub client: String,
}

/// The server that has the database, and runs this API.
#[derive(Clone)]
pub struct Server {
    /// Is asked for the size of the database and for the nodes of its cluster.
    pub admin: Admin,
    /// Returns its own number in the cluster; 0 while it is in none. `admin` would tell that of the
    /// leader.
    pub node: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// Returns its entry in the list of members. A cluster gives it a number, and an address.
    pub member: Arc<dyn Fn() -> Member + Send + Sync>,
    /// Returns the term of the cluster as it knows it; 0 while it is in none. Clients leave a node
    /// whose term is behind.
    pub term: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// Tells whether the database is in several shards now.
    pub has_shards: Arc<dyn Fn() -> bool + Send + Sync>,
    /// Tells whether all nodes understand a commit with several puts of a key.
    pub allows_overwrites: Arc<dyn Fn() -> bool + Send + Sync>,
    /// Leads to the server of this API at the leader of its cluster.
    pub peers: Arc<dyn Peers>,
    /// Tells of recoveries of its cluster.
    pub recovery: LastRecovery,
    /// Opens its own copy of some keyspaces, given by name and number.
    pub last_state: Arc<OpenLastState>,
    /// Is told twice a second whether clients of this API have to log in.
    pub tell_guarded: Arc<dyn Fn(bool) + Send + Sync>,
    /// Is told as often whether an import has begun and not ended.
    pub tell_importing: Arc<dyn Fn(bool) + Send + Sync>,
    /// The calls that it ends before it stops.
    pub waiters: Waiters,
    /// The connections that it closes then.
    pub connections: Connections,
}

/// Returns the copy that a node has of some keyspaces, if it has one.
pub type OpenLastState =
    dyn Fn(Vec<(String, u32)>) -> BoxFuture<'static, Option<LastState>> + Send + Sync;

/// The last state that a node has, whether or not it reaches a leader.
pub struct LastState {
    /// Reads it.
    pub db: Database,
    /// The timestamp to read at.
    pub ts: base::Timestamp,
    /// Returns true if everything that was read so far was right.
    pub is_whole: Box<dyn Fn() -> bool + Send + Sync>,
}

/// What a server of this API may use.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Connections at once.
    pub connections: usize,
    /// How long a revision can be read after the next one; `None` until a client compacts it.
    pub keep: Option<Duration>,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { connections: 1024, keep: None }
    }
}

/// Serves the API of a database until the process ends.
///
/// # Errors
/// Those of the database, until its keyspaces are there.
pub async fn serve(
    listener: TcpListener,
    db: Database,
    member: Member,
    tls: Option<Tls>,
    server: Option<Server>,
    limits: Limits,
) -> holm_client::Result<()> {
    let api = Api::open(db, member, server).await?;
    tokio::spawn(compaction::go_on(api.store.clone(), api.writer.clone(), limits.keep));
    connection::accept(listener, api, tls, limits.connections).await;
    Ok(())
}

/// Returns the address of a server as a URL.
pub fn url(address: impl std::fmt::Display, has_certs: bool) -> String {
    format!("{}://{address}", if has_certs { "https" } else { "http" })
}
