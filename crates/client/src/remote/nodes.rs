//! A server of a database, and the connections to it.
//!
//! ```text
//!   holm://a,b        a ── calls ═══ a few connections, each with many calls at once
//!                     │    scans, watches ═══ one more for each hundred of them
//!          in use ──► b ── ...
//! ```
//!
//! Connections are opened when they are needed, and again after they break. A slow reader of a scan
//! does not hold up other calls, because the flow control windows limit each scan and not the
//! connection as a whole.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use protocol::MESSAGE_BYTES_MAX;
use protocol::connect::FailTogether;
use protocol::local::LocalServer;
use protocol::small::{Alone, Answered, SmallCalls, read_answer};
use protocol::v1::database_client::DatabaseClient;
use tokio::time::{Instant, timeout};
use tonic::transport::{Channel, Endpoint};
use types::{Error, Result};

use super::connector::Connector;
use super::http::Checked;
use super::socket::takes_connections;
use crate::options::{Options, PING_EVERY, PING_TIMEOUT};

/// The gRPC client of a connection.
pub(crate) type Client = DatabaseClient<Checked>;

/// Flow control window of a scan or a watch, in bytes: a batch or two of rows.
const STREAM_AHEAD_BYTES: u32 = 64 << 10;

/// The same for the client that a server has for itself, which reads whole ranges at the leader.
/// With the smaller one, 20 MB took 315 round trips.
const OWN_STREAM_AHEAD_BYTES: u32 = 1 << 20;

/// Flow control window of other answers, long scans and busy watches, in bytes: so a large value
/// arrives without a pause.
const ANSWER_AHEAD_BYTES: u32 = 4 << 20;

/// Flow control window of a connection, in bytes: the maximum of HTTP/2, so that only the windows
/// above limit.
const CONNECTION_AHEAD_BYTES: u32 = (1 << 31) - 1;

/// Maximum number of scans and watches on one connection. Servers and proxies limit the calls of a
/// connection, usually to 100 or more, and a call beyond the limit waits until another ends.
const STREAMS_PER_CONNECTION: usize = 100;

/// Maximum size of an answer's headers, in bytes. A server makes its statuses small enough for any
/// client, but older servers sent whole keys.
const HEADER_BYTES_MAX: u32 = 1 << 20;

/// How long it is remembered whether a port takes connections.
const PROBED_TIME: Duration = Duration::from_secs(1);

/// How long calls go around the server in this process. If its link is still broken then, its next
/// refusal begins that anew.
pub(super) const DIRECT_TIME: Duration = Duration::from_secs(60);

/// One server.
pub(crate) struct Node {
    pub(crate) address: String,
    calls: Vec<SmallCalls<Checked>>,
    /// For each [`Window`].
    streams: [Mutex<Vec<Streams>>; 2],
    options: Options,
    turn: AtomicUsize,
    /// True once the server was seen to serve the right database, until a connection to it ends.
    pub(crate) is_known: Arc<AtomicBool>,
    /// When it was last named as the way around the server in this process.
    direct_at: LastTime,
    /// When a call to the server was last lost or not answered.
    failed_at: LastTime,
    /// When it has last failed to answer a greeting, unless it has answered one since.
    absent_at: LastTime,
    /// When the first and the last greeting have begun since one has ended.
    greetings: Mutex<Option<(Instant, Instant)>>,
    /// Whether its port has taken the last connection that only asked that, and when.
    probed: tokio::sync::Mutex<Option<(bool, Instant)>>,
}

/// When something has last happened, if it has.
#[derive(Default)]
struct LastTime(Mutex<Option<Instant>>);

impl LastTime {
    fn set(&self, at: Option<Instant>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = at;
    }

    fn is_within(&self, time: Duration) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).is_some_and(|at| at.elapsed() < time)
    }
}

/// A connection for streamed answers.
struct Streams {
    client: Client,
    /// Cloned for each open answer, so that its reference count is the number of them.
    lease: Lease,
}

/// How far a server may send ahead of the reader, and so how much arrives in a round trip.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Window {
    Narrow,
    Wide,
}

/// The way of a streamed answer.
pub(crate) enum Transport {
    Connection(Client),
    /// The server is in this process.
    Local(Arc<dyn LocalServer>),
}

/// Held by a streamed answer while it uses a connection.
pub(crate) type Lease = Arc<()>;

/// Makes a connection to a server, which is opened on first use. `ahead` is the flow control window
/// of an answer, in bytes.
fn connection(
    address: &str,
    is_known: &Arc<AtomicBool>,
    options: &Options,
    ahead: u32,
) -> Result<Client> {
    let connector = Connector { is_known: is_known.clone(), ..Connector::new(address, options) };
    let channel = channel(connector, |endpoint| {
        endpoint
            .initial_stream_window_size(ahead)
            .initial_connection_window_size(CONNECTION_AHEAD_BYTES)
    })?;
    let client = Client::new(Checked::new(channel, options));
    Ok(client.max_decoding_message_size(MESSAGE_BYTES_MAX))
}

/// Makes a connection that is opened on first use.
///
/// # Errors
/// `Invalid` for an invalid address.
pub(crate) fn channel(connector: Connector, set: impl Fn(Endpoint) -> Endpoint) -> Result<Channel> {
    let address = connector.address.as_str();
    // The interface of a link-local address is only meaningful on this machine.
    let (host, zone) = address
        .split_once('%')
        .map_or((address, None), |(host, rest)| (host, rest.split_once(']').map(|(_, port)| port)));
    let authority = zone.map_or(host.to_string(), |port| format!("{host}]{port}"));
    let wrong = |error| Error::Invalid(format!("{address:?} is no address of a server: {error}"));
    let endpoint = |scheme| Endpoint::from_shared(format!("{scheme}://{authority}")).map_err(wrong);
    // The connector does the handshake, because the library would keep the first certificates.
    let origin = endpoint(if connector.certs.is_some() { "https" } else { "http" })?.uri().clone();
    let endpoint = endpoint("http")?.origin(origin);
    let endpoint = set(endpoint)
        .http2_max_header_list_size(HEADER_BYTES_MAX)
        .http2_keep_alive_interval(PING_EVERY)
        .keep_alive_timeout(PING_TIMEOUT);
    Ok(endpoint.connect_with_connector_lazy(FailTogether::new(connector)))
}

impl Node {
    /// Makes the connections to a server, which are opened on first use.
    ///
    /// # Errors
    /// `Invalid` for an invalid address.
    pub(crate) fn new(address: &str, options: &Options) -> Result<Arc<Node>> {
        let is_known = Arc::default();
        let calls = (0..options.connections).map(|_| {
            connection(address, &is_known, options, ANSWER_AHEAD_BYTES).map(SmallCalls::new)
        });
        Ok(Arc::new(Node {
            address: address.to_string(),
            calls: calls.collect::<Result<_>>()?,
            streams: Default::default(),
            options: options.clone(),
            turn: AtomicUsize::new(0),
            is_known,
            direct_at: LastTime::default(),
            failed_at: LastTime::default(),
            absent_at: LastTime::default(),
            greetings: Mutex::default(),
            probed: tokio::sync::Mutex::default(),
        }))
    }

    /// Records that a call to the server was lost or not answered.
    pub(crate) fn has_failed(&self) {
        self.is_known.store(false, Ordering::Release);
        self.failed_at.set(Some(Instant::now()));
    }

    /// Returns true if `has_failed` was called within the given time.
    pub(crate) fn failed_within(&self, time: Duration) -> bool {
        self.failed_at.is_within(time)
    }

    /// Records whether the server could not even be greeted.
    pub(super) fn set_absent(&self, is_absent: bool) {
        self.absent_at.set(is_absent.then(Instant::now));
    }

    /// Returns true if it was absent within the given time.
    pub(super) fn absent_within(&self, time: Duration) -> bool {
        self.absent_at.is_within(time)
    }

    /// Returns true if its port accepts connections. Calls that have failed together ask once.
    pub(super) async fn takes_connections(&self) -> bool {
        // A future that is not polled may have the lock, such as that of a watch that waits.
        let Ok(mut probed) = timeout(PROBED_TIME, self.probed.lock()).await else {
            return takes_connections(&self.address).await;
        };
        if let Some((is_taken, _)) = probed.filter(|(_, at)| at.elapsed() < PROBED_TIME) {
            return is_taken;
        }
        let is_taken = takes_connections(&self.address).await;
        probed.insert((is_taken, Instant::now())).0
    }

    /// Waits for the end of a greeting.
    pub(crate) async fn greeted<T>(&self, greeting: impl Future<Output = T>) -> T {
        let now = Instant::now();
        self.greetings().get_or_insert((now, now)).1 = now;
        let ended = greeting.await;
        *self.greetings() = None;
        ended
    }

    /// Returns true, once, if greetings were begun again and again for long, and none has ended.
    pub(super) fn ignores_greetings(&self) -> bool {
        self.greetings().take_if(|(first, last)| *last - *first >= PING_TIMEOUT).is_some()
    }

    fn greetings(&self) -> MutexGuard<'_, Option<(Instant, Instant)>> {
        self.greetings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a connection for a call, in turn.
    pub(crate) fn client(&self) -> Client {
        self.next().client()
    }

    /// Makes a call of one of the methods for small, frequent requests.
    pub(crate) fn ask<Q: Alone>(
        &self,
        request: Q,
    ) -> impl Future<Output = Answered<Q::Answer>> + use<Q> {
        let asked = match self.local() {
            Some(server) => Ok((server.ask(request.into_call()), self.address.clone())),
            None => Err(self.next().ask(&self.address, request)),
        };
        async move {
            let (answering, address) = match asked {
                Ok(asked) => asked,
                Err(asked) => return asked.await,
            };
            let (answer, shard) = answering.await;
            read_answer::<Q>(answer, shard.into_iter().collect(), address)
        }
    }

    /// Returns the way to a server in this process, if calls can take it now. That also stands in
    /// for the leaders that answers have named: it passes calls on to them.
    pub(super) fn local(&self) -> Option<&Arc<dyn LocalServer>> {
        self.options.local.as_ref().filter(|server| server.is_open() && !self.is_direct())
    }

    /// Sends calls over this node's own connections for [`DIRECT_TIME`], and not through the server
    /// in this process.
    pub(super) fn make_direct(&self) {
        self.direct_at.set(Some(Instant::now()));
    }

    /// Returns true during that time.
    pub(super) fn is_direct(&self) -> bool {
        self.direct_at.is_within(DIRECT_TIME)
    }

    /// Returns the way for a scan or a watch, which must hold the lease while it is open.
    ///
    /// # Errors
    /// As [`Node::new`].
    pub(crate) fn stream_transport(&self, window: Window) -> Result<(Transport, Lease)> {
        match self.local() {
            Some(server) => Ok((Transport::Local(server.clone()), Lease::default())),
            None => self
                .stream_client(window)
                .map(|(client, lease)| (Transport::Connection(client), lease)),
        }
    }

    #[cfg(test)]
    pub(super) fn has_stream(&self) -> bool {
        self.calls.iter().any(SmallCalls::has_stream)
    }

    fn next(&self) -> &SmallCalls<Checked> {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        &self.calls[turn % self.calls.len()]
    }

    /// Returns a connection for a scan or a watch, with its lease.
    fn stream_client(&self, window: Window) -> Result<(Client, Lease)> {
        let mut all = self.streams[window as usize].lock().unwrap_or_else(PoisonError::into_inner);
        let open = |streams: &Streams| Arc::strong_count(&streams.lease) - 1;
        // The first connection is kept for the next scan.
        let mut number = 0;
        all.retain(|streams| {
            number += 1;
            number == 1 || open(streams) > 0
        });
        if let Some(free) = all.iter().find(|it| open(it) < STREAMS_PER_CONNECTION) {
            return Ok((free.client.clone(), free.lease.clone()));
        }
        let ahead_bytes = match window {
            Window::Wide => ANSWER_AHEAD_BYTES,
            Window::Narrow if self.options.local.is_some() => OWN_STREAM_AHEAD_BYTES,
            Window::Narrow => STREAM_AHEAD_BYTES,
        };
        let client = connection(&self.address, &self.is_known, &self.options, ahead_bytes)?;
        let lease = Lease::default();
        all.push(Streams { client: client.clone(), lease: lease.clone() });
        Ok((client, lease))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn many_watches_take_several_connections_which_end_with_them() {
        let node = Node::new("a:1", &Options::new()).unwrap();
        let connections = || node.streams[0].lock().unwrap().len();
        let mut open: Vec<_> =
            (0..1030).map(|_| node.stream_client(Window::Narrow).unwrap().1).collect();
        assert_eq!(connections(), 11);
        // The first connection has room again, and is used before the others.
        drop(open.drain(..100));
        drop(node.stream_client(Window::Narrow).unwrap());
        assert_eq!(connections(), 11);
        open.clear();
        drop(node.stream_client(Window::Narrow).unwrap());
        assert_eq!(connections(), 1);
    }

    /// All later calls of its task waited for ever, also when the server was back.
    #[tokio::test(start_paused = true)]
    async fn a_probe_does_not_wait_for_one_that_is_not_polled() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let node = Node::new(&listener.local_addr().unwrap().to_string(), &Options::new()).unwrap();
        let _parked = node.probed.lock().await;
        assert!(timeout(60 * PROBED_TIME, node.takes_connections()).await.is_ok());
    }

    #[tokio::test]
    async fn an_interface_is_no_part_of_what_http_is_told() {
        for address in ["a:1", "[::1]:1", "[fe80::1%eth0]:4656"] {
            assert!(Node::new(address, &Options::new()).is_ok(), "{address}");
        }
        assert!(Node::new("a b:1", &Options::new()).is_err());
    }
}
