//! Connections: from a socket to calls, with limits against hostile clients at each step.
//!
//! ```text
//!   socket ──► preface ──► HTTP/2 ──► streams ──► [`HttpCall`] ──► method
//!     │          │           │          │            │
//!     │          │           │          │            └─ deadline, size limit of the message
//!     │          │           │          └─ limits on streams and on the size of headers
//!     │          │           └─ pings: a client that is gone, or sends half a frame, cannot answer
//!     │          └─ time limit
//!     └─ limit on connections
//! ```
//!
//! HTTP/1 clients get an answer that says that this port only speaks HTTP/2.
//!
//! # Measured and left out
//! Two builds run at the same time, each with its own clients, show differences of 3 %. None was to
//! be seen for: suppressing the wake-ups that a connection gives itself, spinning before a thread
//! sleeps, fewer threads for the log, delayed acknowledgements of TCP. Polling calls after their
//! connection costs a tenth of the commits.
//!
//! # Invariants
//! * A connection releases all its resources with its last call.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use base::authority::Blanker;
use bytes::Bytes;
use node::Link;
use tls::NodeCerts;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, Interval, interval_at};

use crate::admission::Permit;
use crate::calls::{self, Calls, Progress};
use crate::connections::{Opened, Usage};
use crate::http_call::{Dispatch, HttpCall};
use crate::identity::Peer;
use crate::options::Limits;
use crate::pings::Pings;
use crate::route::HANDED_ON;
use crate::socket::Socket;

/// The first bytes of an HTTP/2 connection.
const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The first byte of a connection with TLS.
const TLS_HANDSHAKE: u8 = 22;

/// The response to HTTP/1 requests.
const WRONG_PROTOCOL: &[u8] = b"HTTP/1.1 505 HTTP Version Not Supported\r\n\
    content-type: text/plain\r\nconnection: close\r\n\r\n\
    This port speaks gRPC (HTTP/2). Use a client of Holm, or the administration port.\n";

/// Buffered bytes of answers per connection, for a client that does not take them.
const SEND_BUFFER_BYTES: usize = 256 << 10;

/// Size that the h2 library counts for each small frame that waits to be read.
const SMALL_FRAME_BYTES: usize = 256;

/// Time for a client to confirm that it makes no further calls on a connection.
const LEAVE_TIME: Duration = Duration::from_secs(1);

/// Maximum number of calls that wait on the task of their connection.
const WAITING_MAX: usize = 8;

/// Maximum number of streams of calls on a connection. Further ones are refused, since a client
/// only needs one.
const CALL_STREAMS_MAX: usize = 4;

/// The beginning of the paths of the calls that are about users, too.
const ADMIN: &str = "/holm.v1.Admin/";

/// The phases of a shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    Serving,
    /// Connections close after their current calls.
    Leaving,
    /// Connections close at once.
    Gone,
}

thread_local! {
    /// Set by the call that is being polled on this thread.
    static MAY_STAY: Cell<bool> = const { Cell::new(false) };
}

/// Allows the current call to stay on the task of its connection. For calls that only wait for a
/// shared write of the log and then return a number.
pub(crate) fn stay() {
    MAY_STAY.set(true);
}

/// The result of polling a call for the first time.
pub(crate) enum First<T> {
    Done(T),
    /// The call may wait on the task of its connection.
    Stays,
    /// The call needs a task of its own.
    Leaves,
}

/// Polls a call for the first time.
pub(crate) fn first_poll<T>(poll: impl FnOnce() -> Poll<T>) -> First<T> {
    MAY_STAY.set(false);
    match poll() {
        Poll::Ready(done) => First::Done(done),
        Poll::Pending if MAY_STAY.get() => First::Stays,
        Poll::Pending => First::Leaves,
    }
}

/// Moves a call that may take long to a task of its own, so that its connection can serve other
/// calls.
pub(crate) async fn leave() {
    tokio::task::yield_now().await;
}

/// Takes over a connection from another node of the cluster, after [`node::PREFACE`] was read.
pub(crate) type TakeNode = Arc<dyn Fn(Link) + Send + Sync>;

/// Serves a connection until it or the server ends.
pub(crate) async fn serve(
    stream: TcpStream,
    dispatch: Dispatch,
    limits: Arc<Limits>,
    nodes: Option<TakeNode>,
    mut phase: watch::Receiver<Phase>,
    opened: Opened,
    _pass: Permit,
) {
    // An answer is written as a whole, so Nagle's algorithm would only delay it.
    let _ = stream.set_nodelay(true);
    let received = Arc::new(AtomicU64::new(0));
    let greeting = async {
        let socket = Socket::accept(stream, dispatch.host.certs.as_deref()).await.ok()?;
        let peer = socket.peer();
        let stream = greet(socket, received.clone(), nodes).await.ok()?;
        Some((http(&limits).handshake(stream).await.ok()?, peer))
    };
    let usage = opened.usage.clone();
    let greeted = tokio::select! {
        greeted = tokio::time::timeout(limits.patience, greeting) => greeted,
        _ = phase.wait_for(|phase| *phase != Phase::Serving) => return,
        () = usage.close.notified() => return,
    };
    let Ok(Some((mut http, peer))) = greeted else { return };
    // This is the first call of `ping_pong`, the only one that returns it.
    let Some(pings) = http.ping_pong() else { return };
    let pings = Pings::new(pings, limits.ping_every, received);
    let (waiting, arrived, streams) = (Vec::new(), Vec::new(), Vec::new());
    let usage = opened.usage.clone();
    let mut connection =
        Connection { http, peer, dispatch, usage, pings, waiting, arrived, streams };
    // Set once the client was asked to leave.
    let mut leaving: Option<Interval> = None;
    loop {
        tokio::select! {
            biased;
            () = poll_fn(|cx| connection.poll(cx)) => break,
            changed = phase.changed() => match *phase.borrow_and_update() {
                _ if changed.is_err() => break,
                Phase::Serving => {}
                Phase::Leaving => leaving = Some(connection.ask_to_leave()),
                Phase::Gone => break,
            },
            () = opened.usage.close.notified() => leaving = Some(connection.ask_to_leave()),
            () = tick(&mut leaving) => {
                // A client that does not close the connection is disconnected, unless it has calls.
                if !opened.usage.has_calls() {
                    break;
                }
            }
        }
    }
}

/// Waits for the next tick, or for ever if there is no clock.
async fn tick(clock: &mut Option<Interval>) {
    match clock {
        Some(clock) => drop(clock.tick().await),
        None => std::future::pending().await,
    }
}

/// Returns the configuration of HTTP/2.
fn http(limits: &Limits) -> h2::server::Builder {
    let streams = limits.streams_per_connection;
    let mut http = h2::server::Builder::new();
    http.max_concurrent_streams(streams)
        .max_header_list_size(limits.header_bytes)
        .initial_connection_window_size(limits.connection_window_bytes)
        .initial_window_size(limits.connection_window_bytes)
        .max_send_buffer_size(SEND_BUFFER_BYTES)
        // A client may cancel as many calls as it can have open, before the server has seen them,
        // and make as many new ones. More than that ends the connection with all its calls.
        .max_pending_accept_reset_streams(streams as usize)
        .data_frame_budget(2 * streams as usize * SMALL_FRAME_BYTES);
    http
}

/// A connection, and the calls that run on its task.
///
/// Most calls finish the first time they are polled, and a task for each would cost more than its
/// answer. They are polled after everything that has arrived was read, so that their answers are
/// written together. A call that has to wait then becomes a task, since its remaining work is
/// unknown. Only commits that wait for the disk may stay ([`stay`]), and only a few, because each
/// is polled whenever one of them is woken.
struct Connection {
    http: h2::server::Connection<Greeted, Bytes>,
    peer: Peer,
    dispatch: Dispatch,
    usage: Arc<Usage>,
    pings: Pings,
    waiting: Vec<HttpCall>,
    /// Only filled while the connection is polled; kept to reuse its memory.
    arrived: Vec<HttpCall>,
    streams: Vec<Calls>,
}

impl Connection {
    /// Asks the client to make its next calls on another connection. Returns a clock that ticks
    /// when to check whether this one can be closed.
    fn ask_to_leave(&mut self) -> Interval {
        self.http.graceful_shutdown();
        self.streams.iter_mut().for_each(Calls::leave);
        interval_at(Instant::now() + LEAVE_TIME, LEAVE_TIME)
    }

    /// Returns `Ready` once the connection is closed, for any reason.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.pings.poll(cx).is_ready() {
            return Poll::Ready(());
        }
        // Calls that may have been woken come first, so that the connection sends their answers as
        // well.
        self.waiting.retain_mut(|call| Pin::new(call).poll(cx).is_pending());
        loop {
            while let Poll::Ready(accepted) = self.http.poll_accept(cx) {
                let Some(Ok((mut request, reply))) = accepted else { return Poll::Ready(()) };
                let path = request.uri().path();
                if self.dispatch.host.users.are_there() || path.starts_with(ADMIN) {
                    request.extensions_mut().insert(self.peer.clone());
                }
                self.pings.is_heard = true;
                if request.headers().contains_key(HANDED_ON) {
                    self.pings.expect_node(cx);
                }
                if request.uri().path() == calls::PATH
                    && self.streams.len() < CALL_STREAMS_MAX
                    && self.dispatch.check_database(request.headers()).is_ok()
                {
                    let opened = Calls::open(&self.dispatch, request, reply, &self.usage);
                    self.streams.extend(opened);
                } else {
                    self.arrived.push(self.dispatch.begin(request, reply, &self.usage, cx));
                }
            }
            let mut progress = Progress::default();
            self.streams.retain_mut(|calls| calls.poll(&mut progress, cx).is_pending());
            self.pings.is_heard |= progress.is_heard;
            let mut has_answered = progress.has_answered;
            for mut call in self.arrived.drain(..) {
                if !call.is_short() {
                    tokio::spawn(call);
                    continue;
                }
                match first_poll(|| Pin::new(&mut call).poll(cx)) {
                    First::Done(()) => has_answered = true,
                    First::Stays if self.waiting.len() < WAITING_MAX => self.waiting.push(call),
                    First::Stays | First::Leaves => drop(tokio::spawn(call)),
                }
            }
            if !has_answered {
                return Poll::Pending;
            }
        }
    }
}

/// Closes a connection for which there is no room, and sends the client the reason. Other nodes are
/// let in, because clients must not be able to cut this one off from its cluster.
pub(crate) async fn refuse(
    stream: TcpStream,
    certs: Option<Arc<NodeCerts>>,
    nodes: Option<TakeNode>,
    why: String,
    _pass: Permit,
) {
    let refusal = async {
        let mut stream = Socket::accept(stream, certs.as_deref()).await?;
        if let Some(nodes) = nodes {
            let mut preface = [0; node::PREFACE.len()];
            stream.read_exact(&mut preface).await?;
            if preface == *node::PREFACE {
                nodes(stream.into_link()?);
                return Ok(());
            }
        }
        stream.write_all(&goodbye(&why)).await?;
        stream.shutdown().await?;
        // Closing with unread data would reset the connection and discard the answer.
        while stream.read(&mut [0; 256]).await? > 0 {}
        io::Result::Ok(())
    };
    // If the client is gone, it does not matter that the refusal fails.
    let _ = tokio::time::timeout(LEAVE_TIME, refusal).await;
}

/// Returns the frames that end a connection at once: SETTINGS and GOAWAY (RFC 9113, 6.8).
fn goodbye(why: &str) -> Vec<u8> {
    const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    const GOAWAY: u8 = 7;
    const ENHANCE_YOUR_CALM: u32 = 11;
    let length = 8 + why.len() as u32;
    let [_, length @ ..] = length.to_be_bytes();
    let head = [&length[..], &[GOAWAY], &[0; 5], &[0; 4], &ENHANCE_YOUR_CALM.to_be_bytes()];
    [&SETTINGS[..], &head.concat(), why.as_bytes()].concat()
}

/// Reads the preface of a connection.
async fn greet(
    mut stream: Socket,
    received: Arc<AtomicU64>,
    nodes: Option<TakeNode>,
) -> io::Result<Greeted> {
    let mut preface = [0; PREFACE.len()];
    // HTTP/1 is recognised by the first bytes, since its requests may be shorter than the preface.
    let mut len = 0;
    while len < preface.len() {
        // Read only enough to distinguish a node from a client, because the node code reads the
        // rest.
        let most = if len < node::PREFACE.len() { node::PREFACE.len() } else { preface.len() };
        let read = stream.read(&mut preface[len..most]).await?;
        len += read;
        if let Some(nodes) = &nodes
            && read > 0
            && node::PREFACE.starts_with(&preface[..len.min(node::PREFACE.len())])
        {
            if len == node::PREFACE.len() {
                nodes(stream.into_link()?);
                return Err(io::ErrorKind::ConnectionReset.into());
            }
            continue;
        }
        if read == 0 || preface[..len] != PREFACE[..len] {
            let is_text = |byte: &u8| byte.is_ascii_graphic() || b" \r\n".contains(byte);
            // One that speaks TLS sees by the answer that this server runs, and does not.
            if preface[..len].iter().all(is_text) || preface[0] == TLS_HANDSHAKE {
                stream.write_all(WRONG_PROTOCOL).await?;
                stream.shutdown().await?;
                // Closing with unread data would reset the connection and discard the answer.
                while stream.read(&mut preface).await? > 0 {}
            }
            return Err(io::ErrorKind::InvalidData.into());
        }
    }
    Ok(Greeted { stream, told: 0, received, blanker: Blanker::default() })
}

/// A connection whose preface was read, and which returns it to the reader again.
struct Greeted {
    stream: Socket,
    /// Number of preface bytes that were returned.
    told: usize,
    /// Bytes received after the preface.
    received: Arc<AtomicU64>,
    blanker: Blanker,
}

impl AsyncRead for Greeted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        if self.told < PREFACE.len() {
            let rest = &PREFACE[self.told..];
            let rest = &rest[..rest.len().min(buf.remaining())];
            buf.put_slice(rest);
            self.told += rest.len();
        } else {
            ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
            self.received.fetch_add((buf.filled().len() - before) as u64, Ordering::Relaxed);
        }
        self.blanker.pass(&mut buf.filled_mut()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Greeted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::net::TcpListener;

    use super::*;
    use crate::admission::Semaphore;

    #[tokio::test]
    async fn a_server_full_of_clients_still_lets_nodes_in() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (take, taken) = mpsc::channel();
        let nodes: TakeNode = Arc::new(move |link| take.send(link).unwrap());
        for (preface, is_node) in [(&node::PREFACE[..], true), (&PREFACE[..], false)] {
            let mut other = TcpStream::connect(address).await.unwrap();
            other.write_all(preface).await.unwrap();
            let (stream, _) = listener.accept().await.unwrap();
            let pass = Semaphore::new("refusals", 1).enter(1).unwrap();
            let refused =
                tokio::spawn(refuse(stream, None, Some(nodes.clone()), "full".into(), pass));
            let mut said = Vec::new();
            if !is_node {
                other.read_to_end(&mut said).await.unwrap();
            }
            drop(other);
            refused.await.unwrap();
            assert_eq!(taken.try_recv().is_ok(), is_node);
            assert_eq!(said.ends_with(b"full"), !is_node);
        }
    }
}
