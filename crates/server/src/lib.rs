//! The process that serves a Holm database to clients.
//!
//! ```text
//!   process      settings ─► ports ─► database ─► signals ─► drain ─► exit code
//!      │            │
//!      │         telemetry ── metrics, slow, health ── pages, console, http: the admin port
//!      │                                         ▲ observe
//!   server       Server::start ── Running ── drain
//!      │
//!   connection   sockets, HTTP/2, pings ── connections: which idle ones to close
//!      │          local: calls from this process, without a connection
//!      │
//!   exchange     a call and its answer: methods, deadlines ── message: memory limits of both
//!      │                                                   └─ stop: which calls end on shutdown
//!      │
//!      ├── route ── gateway: the shards of a split database
//!      │
//!   service      the calls of the protocol: identity ──► admission ──► the library
//!      │                                    │
//!   sessions     locks and leases           └─ observe: metrics of each call
//! ```
//!
//! Clients hold the transactions. The server's share of their state is in `sessions`, under leases.

#![forbid(unsafe_code)]

#[deprecated(note = "use settings: it has those of clusters, TLS, backups and etcd, too")]
pub mod config;
pub mod paths;
pub mod process;
pub mod settings;
pub mod users;

mod options;

mod blocked;
mod calls;
mod cluster;
mod connection;
mod connections;
mod deadlocks;
mod disk_waits;
mod follower;
mod gateway;
mod host;
mod http_call;
mod last_state;
mod local;
mod long_request;
mod message;
mod relay;
mod route;
mod server;
mod socket;
mod stop;

mod admission;
mod identity;
mod idle;
mod observe;
mod precedence;
mod throttle;
mod walks;

mod service;
mod sessions;

mod console;
mod health;
mod http;
mod logging;
mod metrics;
mod notify;
mod one_thread;
mod pages;
mod pings;
mod signals;
mod slow;
mod stderr;
mod system;
mod telemetry;

pub use ::node::{CommitMode, ReadMode, RecoveryPlan};
pub use identity::token::end_of_token;
pub use last_state::LastState;
pub use local::LocalCalls;
pub use logging::{LogFormat, take_stderr, write_last_line};
pub use observe::{Finished, Observe, Operation, Phases};
pub use options::{Holding, Limits, ServerOptions};
pub use relay::TakeRelayed;
pub use server::{Running, Server, StartError};
pub use signals::Signals;
pub use system::{more_connections_max, raise_open_files_max};
