//! The options of a server, and its limits.
//!
//! Any program that reaches the port may send anything, so every resource that clients can make the
//! server hold has a limit here. A call above a limit is rejected at once with `Busy`, so that no
//! client can fill a queue in which others wait.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tls::NodeCerts;

use crate::identity::Users;
use crate::observe::Observe;

/// Options for starting a server. Start from [`ServerOptions::new`].
#[derive(Clone)]
pub struct ServerOptions {
    /// The address to listen on; port 0 takes a free port.
    pub address: SocketAddr,
    /// The address, HOST:PORT, that clients are told to connect to, if it differs from `address`.
    pub advertised: Option<String>,
    /// The limits on resources.
    pub limits: Limits,
    /// An observer that is called for each call.
    pub observer: Option<Arc<dyn Observe>>,
}

impl ServerOptions {
    /// Returns the defaults: reachable from this machine only, on the usual port.
    pub fn new() -> ServerOptions {
        ServerOptions {
            address: SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), protocol::PORT),
            advertised: None,
            limits: Limits::default(),
            observer: None,
        }
    }

    /// Sets the address to listen on.
    pub fn address(mut self, address: SocketAddr) -> ServerOptions {
        self.address = address;
        self
    }

    /// Sets an observer that is called for each call.
    pub fn observer(mut self, observer: Arc<dyn Observe>) -> ServerOptions {
        self.observer = Some(observer);
        self
    }
}

impl Default for ServerOptions {
    fn default() -> ServerOptions {
        ServerOptions::new()
    }
}

/// What decides who may call. A process keeps it for all the servers that it starts in turn.
#[derive(Clone, Default)]
pub(crate) struct Access {
    /// The certificates for TLS; `None` for connections without it.
    pub(crate) certs: Option<Arc<NodeCerts>>,
    pub(crate) users: Arc<Users>,
}

/// Limits on the resources that a server holds, for all clients together unless stated otherwise.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Open connections. Each takes a descriptor and, for a hostile client, memory of
    /// [`Limits::connection_window_bytes`].
    pub connections: usize,
    /// Concurrent calls on one connection. This is more than the number of calls that may wait in
    /// all ([`Limits::lock_waits`], [`Limits::throttled`], [`Limits::watches`], and between nodes
    /// 16 feeds for each watch). A client with one connection can therefore make other calls
    /// besides waiting ones, and gets an error at their limits instead of a full connection.
    pub streams_per_connection: u32,
    /// Concurrent calls, including waiting ones and scans. A small call takes about 10 KiB. More
    /// than the number of calls that may wait in all, for the same reason.
    pub requests: usize,
    /// Bytes of messages above [`Limits::small_message_bytes`] that are being received or
    /// processed: enough for three transactions of the maximum size.
    pub request_bytes: usize,
    /// Size in bytes up to which messages are not counted. Most are smaller, and
    /// [`Limits::requests`] bounds their number.
    pub small_message_bytes: usize,
    /// Bytes of answers above that size that wait for their clients to take them.
    pub response_bytes: usize,
    /// Flow control window of one connection, in bytes.
    pub connection_window_bytes: u32,
    /// Size of the headers of one call, in bytes.
    pub header_bytes: u32,
    /// Threads for calls that wait for the disk or take long. No call waits for a lock here,
    /// because the holder of the lock may need a thread to release it. [`Limits::lock_waits`] and
    /// [`Limits::throttled`] follow from this number.
    pub waiting_threads: usize,
    /// Transactions that hold locks or are kept alive.
    pub sessions: usize,
    /// Open watches. Each may hold 8 MiB for a client that reads too slowly. A watch of several
    /// shards counts once, at the node that merges their feeds. The feeds of a node, for whichever
    /// nodes, hold as much memory as this number of watches, and count for 1/16 of one at least.
    pub watches: usize,
    /// How long locks are held for a transaction that the server does not hear of.
    pub lease: Duration,
    /// How long the server keeps history for a scan, and changes for a watch, whose client takes no
    /// data. If that stops in a message with more than 8 MiB left, or while more than half of
    /// `response_bytes` is taken, its stream ends then.
    pub idle: Duration,
    /// Time limit for the HTTP/2 preface of a new connection, and for the rest of a message.
    pub patience: Duration,
    /// Interval of pings on an idle connection. The client must answer within half of it. Other
    /// nodes are pinged every two seconds.
    pub ping_every: Duration,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            connections: 4096,
            streams_per_connection: 32_768,
            requests: 16_384,
            request_bytes: 256 << 20,
            small_message_bytes: 64 << 10,
            response_bytes: 256 << 20,
            connection_window_bytes: 1 << 20,
            header_bytes: 16 << 10,
            waiting_threads: 256,
            sessions: 16_384,
            watches: 1024,
            lease: Duration::from_secs(10),
            idle: Duration::from_secs(60),
            patience: Duration::from_secs(10),
            ping_every: Duration::from_secs(20),
        }
    }
}

/// A time that stands for any longer one, which could not be added to the present.
pub(crate) const FOR_EVER: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

impl Limits {
    /// Returns how many calls may wait for locks of other transactions. They take no thread, so
    /// there are 16 for each of [`Limits::waiting_threads`].
    pub fn lock_waits(&self) -> usize {
        self.waiting_threads.saturating_mul(16)
    }

    /// Returns how many writes may be delayed because their clients write faster than the disk:
    /// 4 for each of [`Limits::waiting_threads`].
    pub fn throttled(&self) -> usize {
        self.waiting_threads.saturating_mul(4)
    }

    /// Replaces numbers that stand for "no limit" by some that can be calculated with.
    pub(crate) fn within_bounds(self) -> Limits {
        Limits {
            requests: self.requests.min(usize::MAX >> 8),
            // The most that HTTP/2 allows.
            connection_window_bytes: self.connection_window_bytes.min(i32::MAX as u32),
            lease: self.lease.clamp(Duration::from_millis(1), FOR_EVER),
            idle: self.idle.min(FOR_EVER),
            patience: self.patience.min(FOR_EVER),
            ping_every: self.ping_every.min(FOR_EVER),
            ..self
        }
    }
}

/// The resources that a server holds for its clients now. Each has its limit in [`Limits`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Holding {
    /// Open connections.
    pub connections: usize,
    /// Calls in progress, including watches and scans.
    pub requests: usize,
    /// Calls in progress, and those whose answers wait for their clients: at most twice
    /// [`Limits::requests`].
    pub open_calls: usize,
    /// Bytes of large messages that are being received or processed.
    pub request_bytes: usize,
    /// Bytes of answers that wait for their clients.
    pub response_bytes: usize,
    /// Calls that wait: on a thread, for the disk or for long work, or for locks
    /// ([`Running::lock_waits`](crate::Running::lock_waits)).
    pub waiting_threads: usize,
    /// Transactions that hold locks or are kept alive.
    pub sessions: usize,
    /// Open watches.
    pub watches: usize,
}
