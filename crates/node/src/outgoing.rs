//! Connections to the other nodes: one to each, for messages from this node only.
//!
//! ```text
//!   replica's thread     send ──► the outbox ──► the socket, as much as it takes at once
//!   a thread for each    connect, introduce itself ──► wait until the connection ends ──► again
//! ```
//!
//! The replica's thread never waits for a node. Messages that the network does not take at once
//! stay here, up to a limit. Beyond it, and while there is no connection, messages are lost, which
//! the protocol between replicas allows for.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Write};
use std::net::{Shutdown, TcpStream, ToSocketAddrs};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use bytes::Bytes;
use cluster::PIECES;
use placement::NodeId;
use raft::Ticks;
use tls::NodeCerts;

use crate::join::NOT_JOINED;
use crate::link::{BEGIN_TIME, JOIN_ANSWER_TIME, Link};
use crate::mailbox::Event;
use crate::no_link::{Found, NoLink};
use crate::outbox::Outbox;
use crate::receipts::{self, LATE_TIME, RECEIPT_TIME};
use crate::shared::Shared;
use crate::twins::yield_to_twin;
use crate::wire::{Frame, PREFACE};
use crate::witness::OLDER_COPY;

/// Pauses between attempts to connect: the first, and the longest.
const PAUSE_FIRST: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Pause before bytes are sent again that did not fit into the queue of their connection.
const FULL_TICKS: u64 = 1;

/// The first bytes of an alert of TLS.
const TLS_ALERT: [u8; 2] = [21, 3];

/// The connections to the other nodes, as the replica's thread keeps them.
pub(crate) struct Outgoing {
    shared: Arc<Shared>,
}

/// The same connections, for all threads.
#[derive(Default)]
pub(crate) struct Peers(RwLock<BTreeMap<NodeId, Arc<Peer>>>);

/// The connection to one other node.
pub(crate) struct Peer {
    node: NodeId,
    state: Mutex<Connected>,
    changed: Condvar,
}

#[derive(Default)]
struct Connected {
    link: Option<Link>,
    /// Where that leads.
    address: String,
    outbox: Outbox,
    /// Why there is no connection.
    failure: Option<NoLink>,
    /// The last attempt to connect has failed.
    is_unreachable: bool,
    /// Set when an attempt to connect is worth making at once.
    is_near: bool,
    is_over: bool,
}

impl Outgoing {
    pub(crate) fn new(shared: Arc<Shared>) -> Outgoing {
        Outgoing { shared }
    }

    /// Keeps a connection to these nodes, and to no others.
    pub(crate) fn keep(&self, nodes: &[NodeId]) {
        let mut peers = self.shared.peers.0.write().unwrap_or_else(PoisonError::into_inner);
        peers.retain(|node, peer| nodes.contains(node) || !peer.end());
        for node in nodes.iter().filter(|node| **node != self.shared.node) {
            if !peers.contains_key(node) {
                let peer = Peer::new(*node);
                let (shared, kept) = (self.shared.clone(), peer.clone());
                let name = format!("holm-to-{node}");
                // Without a thread, the next call tries again.
                let spawned =
                    std::thread::Builder::new().name(name).spawn(move || kept.connect(&shared));
                if spawned.is_ok() {
                    peers.insert(*node, peer);
                }
            }
        }
    }

    /// Ends the connections to these nodes.
    pub(crate) fn end(&self, nodes: &[NodeId]) {
        let mut peers = self.shared.peers.0.write().unwrap_or_else(PoisonError::into_inner);
        peers.retain(|node, peer| !(nodes.contains(node) && peer.end()));
    }

    /// Adds a message for a replica of a node to the unsent ones.
    pub(crate) fn send(&self, node: NodeId, group: u64, bytes: Bytes) {
        self.add(node, group, bytes, false);
    }

    /// The same for one that perhaps may wait for others.
    pub(crate) fn add(&self, node: NodeId, group: u64, bytes: Bytes, may_wait: bool) {
        if let Some(peer) = self.shared.peers.read().get(&node) {
            peer.lock().add(group, bytes, may_wait);
        }
    }

    /// Ends the wait of all messages.
    pub(crate) fn hurry(&self) {
        self.shared.peers.read().values().for_each(|peer| peer.lock().outbox.hurry());
    }

    /// Sends what is due, as much as the network takes. Returns when more is due.
    pub(crate) fn flush(&self, now: Ticks) -> Option<Ticks> {
        let peers = self.shared.peers.read();
        peers.values().filter_map(|peer| peer.lock().flush_if_due(now)).min()
    }

    /// Records that a node has connected to this one: an attempt to connect to it may succeed now.
    pub(crate) fn is_near(&self, node: NodeId) {
        if let Some(peer) = self.shared.peers.read().get(&node) {
            peer.lock().is_near = true;
            peer.changed.notify_all();
        }
    }

    /// Returns true if the last attempt to connect to a node has failed.
    pub(crate) fn is_unreachable(&self, node: NodeId) -> bool {
        self.shared.peers.read().get(&node).is_some_and(|peer| peer.lock().is_unreachable)
    }

    /// Returns why there is no connection to a node, if there is none.
    pub(crate) fn failure(&self, node: NodeId) -> Option<NoLink> {
        self.shared.peers.failure(node)
    }
}

impl Drop for Outgoing {
    fn drop(&mut self) {
        self.shared.peers.read().values().for_each(|peer| _ = peer.end());
    }
}

impl Peers {
    /// As [`Outgoing::failure`].
    pub(crate) fn failure(&self, node: NodeId) -> Option<NoLink> {
        let peers = self.read();
        let state = peers.get(&node)?.lock();
        state.failure.clone().filter(|_| state.link.is_none())
    }

    /// Returns true if the connection to a node is open.
    pub(crate) fn is_linked(&self, node: NodeId) -> bool {
        self.read().get(&node).is_some_and(|peer| peer.lock().link.is_some())
    }

    /// Has the connection to a node made anew, unless it leads to this address.
    pub(crate) fn leave_other_than(&self, node: NodeId, address: &str) {
        let Some(peer) = self.read().get(&node).cloned() else { return };
        let state = peer.lock();
        let other = state.link.as_ref().filter(|_| state.address != address);
        if let Some(socket) = other.and_then(|link| link.socket().ok()) {
            let _ = socket.shutdown(Shutdown::Both);
        }
    }

    fn read(&self) -> RwLockReadGuard<'_, BTreeMap<NodeId, Arc<Peer>>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a message at once. Returns true if the network has not taken all of it, and the
    /// replica's thread has to go on.
    pub(crate) fn send_now(&self, node: NodeId, group: u64, bytes: Bytes) -> bool {
        self.read().get(&node).is_some_and(|peer| {
            let mut state = peer.lock();
            state.add(group, bytes, false);
            state.flush()
        })
    }

    /// Sends a message to all nodes at once, while the replica's thread is awake.
    pub(crate) fn send_to_all(&self, group: u64, bytes: &Bytes) {
        let nodes: Vec<NodeId> = self.read().keys().copied().collect();
        nodes.into_iter().for_each(|node| _ = self.send_now(node, group, bytes.clone()));
    }
}

impl Connected {
    fn add(&mut self, group: u64, bytes: Bytes, may_wait: bool) {
        if self.link.is_some() {
            self.outbox.add(group, bytes, may_wait);
        }
    }

    /// Returns when to try again, if something is left.
    fn flush_if_due(&mut self, now: Ticks) -> Option<Ticks> {
        let next = self.outbox.release_if_due(now);
        if self.flush() { Some(now.after(FULL_TICKS)) } else { next }
    }

    /// Sends what cannot wait, as far as the network takes it at once; returns true if something of
    /// that is left.
    fn flush(&mut self) -> bool {
        // The thread that waits for the end of the connection gets the error, too.
        self.link.as_mut().is_some_and(|link| self.outbox.send(|unsent| unsent.send(link)))
    }
}

impl Peer {
    fn new(node: NodeId) -> Arc<Peer> {
        Arc::new(Peer { node, state: Mutex::default(), changed: Condvar::new() })
    }

    fn lock(&self) -> MutexGuard<'_, Connected> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends the connection for good. Returns true.
    fn end(&self) -> bool {
        let mut state = self.lock();
        state.is_over = true;
        if let Some(socket) = state.link.take().and_then(|link| link.socket().ok()) {
            let _ = socket.shutdown(Shutdown::Both);
        }
        self.changed.notify_all();
        true
    }

    /// Connects, and connects again whenever the connection has ended.
    fn connect(&self, shared: &Shared) {
        let mut pause = PAUSE_FIRST;
        loop {
            let connected = self.connect_once(shared);
            shared.witness.has_asked(self.node);
            match connected {
                Ok(socket) => {
                    pause = PAUSE_FIRST;
                    self.await_end(socket, shared);
                    let mut state = self.lock();
                    state.link = None;
                    state.outbox = Outbox::default();
                    state.failure = Some("the connection has ended".into());
                }
                Err(failure) => self.record(failure).is_unreachable = true,
            }
            let state = self.lock();
            let waited = self.changed.wait_timeout_while(state, pause, |state| {
                !state.is_over && !std::mem::take(&mut state.is_near)
            });
            let (state, waited) = waited.unwrap_or_else(PoisonError::into_inner);
            if state.is_over {
                return;
            }
            pause = if waited.timed_out() { (pause * 2).min(PAUSE_MAX) } else { PAUSE_FIRST };
        }
    }

    /// Records why an attempt to connect has failed, and logs a new reason.
    fn record(&self, failure: NoLink) -> MutexGuard<'_, Connected> {
        let mut state = self.lock();
        // The refusal of a certificate for its dates has the current time in it.
        let words = |it: &NoLink| it.what.replace(|it: char| it.is_ascii_digit(), "");
        let is_new = state.failure.as_ref().map(words) != Some(words(&failure));
        let (node, what) = (self.node.0, &failure.what);
        if is_new && failure.is_untrusted() {
            tracing::warn!(event = "not_trusted", node, what, "compare their --certs");
        } else if is_new {
            tracing::debug!(event = "not_connected", node, what);
        }
        state.failure = Some(failure);
        state
    }

    /// Waits for the end of a connection. One that hangs is replaced.
    fn await_end(&self, mut socket: TcpStream, shared: &Shared) {
        while receipts::stay_away(&socket, || shared.ask_for_echo(self.node)) {
            let old = match self.connect_once(shared) {
                Ok(new) => std::mem::replace(&mut socket, new),
                Err(failure) => {
                    drop(self.record(failure));
                    continue;
                }
            };
            if old.set_read_timeout(Some(LATE_TIME)).is_ok() && receipts::is_silent(&old) {
                let what = "a connection delivered nothing, and a new one works: if this repeats, \
                            check the proxies and tunnels to that node";
                tracing::warn!(event = "connection_replaced", node = self.node.0, "{what}");
            }
            let _ = old.shutdown(Shutdown::Both);
        }
    }

    /// Makes one attempt to connect. Returns a handle of the socket, to wait for its end.
    fn connect_once(&self, shared: &Shared) -> Result<TcpStream, NoLink> {
        let place = shared.addresses().of(self.node).cloned();
        let Some(place) = place else { return Err("its address is not known".into()) };
        let hello = shared.hello(Some(self.node));
        let certs = shared.certs.as_deref();
        let introduced = introduce(&place.address, certs, |_| Some(hello.clone()))?;
        let Some((link, answer)) = introduced else { return Err("it is this node".into()) };
        let version = match answer {
            Frame::Welcome { addresses, version, sends_receipts, seen, .. } => {
                if sends_receipts {
                    link.wait_at_most(RECEIPT_TIME).map_err(|error| error.to_string())?;
                }
                shared.learn(&addresses);
                shared.save();
                if shared.is_older_than(seen, self.node) {
                    return Err(OLDER_COPY.into());
                }
                version
            }
            Frame::GivenUp { what, .. } => {
                shared.give_up(what.clone(), self.node);
                return Err(what.into());
            }
            Frame::Refused(what) if what == NOT_JOINED => {
                let what = format!("{}: {what}", place.address);
                return Err(NoLink { what, found: Found::NotJoined });
            }
            Frame::Refused(what) => return Err(NoLink::refused(what)),
            Frame::Later { what, ask } => {
                ask.iter().for_each(|address| yield_to_twin(shared, address));
                return Err(what.into());
            }
            _ => return Err(format!("{}: what answers there is no node", place.address).into()),
        };
        let socket = link.socket().map_err(|error| error.to_string())?;
        let mut state = self.lock();
        if state.is_over {
            return Err("this node ends".into());
        }
        if let Ok(there) = socket.peer_addr() {
            shared.hosts.note(&place.address, there);
        }
        state.outbox = Outbox::new(version >= PIECES);
        (state.failure, state.is_unreachable) = (None, false);
        (state.link, state.address) = (Some(link), place.address);
        drop(state);
        // Earlier messages to this node were lost.
        shared.mailbox.put(Event::Linked(self.node));
        Ok(socket)
    }
}

/// Connects to a node and introduces this one; returns the answer. `hello` makes the introduction
/// for a connection; if it makes none, nothing is sent.
pub(crate) fn introduce(
    address: &str,
    certs: Option<&NodeCerts>,
    hello: impl Fn(&TcpStream) -> Option<Frame>,
) -> Result<Option<(Link, Frame)>, NoLink> {
    let at = |error: io::Error| NoLink::from(format!("{address}: {error}"));
    let found = address.to_socket_addrs().map_err(|error| NoLink::no_address(address, error))?;
    let mut failure = NoLink::no_address(address, "the name has no address");
    for found in found {
        let socket = match TcpStream::connect_timeout(&found, BEGIN_TIME) {
            Ok(socket) => socket,
            Err(error) => {
                failure = at(error);
                continue;
            }
        };
        let Some(hello) = hello(&socket) else { return Ok(None) };
        let mut link = Link::to_node(socket, certs).map_err(at)?;
        let joins = matches!(&hello, Frame::Hello(hello) if hello.from.is_none());
        let patience = if joins { JOIN_ANSWER_TIME } else { BEGIN_TIME };
        let mut bytes = PREFACE.to_vec();
        hello.encode(&mut bytes);
        let mut first = [0; TLS_ALERT.len()];
        let answer = link
            .begin()
            .and_then(|()| link.write_all(&bytes))
            .and_then(|()| link.flush())
            .and_then(|()| link.wait_at_most(patience))
            .and_then(|()| if certs.is_none() { link.socket()?.peek(&mut first) } else { Ok(0) })
            .and_then(|_| Frame::read(&mut link))
            .and_then(|answer| link.is_begun().map(|()| answer))
            .map_err(|error| match error.kind() {
                ErrorKind::WouldBlock | ErrorKind::TimedOut => NoLink::silent(address),
                _ if first == TLS_ALERT => NoLink::untrusted(address, None),
                _ if error.get_ref().is_some_and(|cause| cause.is::<tls::rustls::Error>()) => {
                    NoLink::untrusted(address, Some(&error))
                }
                _ => at(error),
            })?;
        let none = || format!("{address}: what answers there is no node of a cluster").into();
        return answer.map(|answer| Some((link, answer))).ok_or_else(none);
    }
    Err(failure)
}
