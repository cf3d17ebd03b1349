//! Proxies in front of the nodes, which cut and delay connections by their source and target.
//!
//! A cut is loud or silent. A loud one ends connections, as a firewall that rejects does. A silent
//! one holds everything back until it is healed, as a broken cable does: only time limits notice.
//!
//! A connection for Raft begins with an introduction (`node::wire`), which contains the address of
//! its source. One for forwarded calls looks like a client's, so the system is asked whose it is.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::{Duration, Instant};

use super::line::{Lane, Line};
use super::sockets::Socket;

/// Maximum number of bytes that are forwarded at once.
const CHUNK_BYTES: usize = 64 << 10;

/// Maximum number of chunks that travel on a connection in one direction.
const TRAVELLING_MAX: usize = 1024;

pub(super) struct Network {
    /// The addresses that the nodes advertise: those of their proxies.
    pub(super) addresses: Vec<String>,
    state: Mutex<State>,
    cuts_changed: Condvar,
}

#[derive(Default)]
struct State {
    nodes: Vec<Option<Node>>,
    cuts: Vec<Cut>,
    is_silent: bool,
    /// The cuts that stay when the network is healed, and whether they are silent then.
    kept: (Vec<Cut>, bool),
    /// Delay of everything to a node.
    delays: Vec<Duration>,
    /// The nodes whose lines hold bytes up: what they send, and what they receive.
    lanes: BTreeMap<usize, [Lane; 2]>,
    open: Vec<Weak<Connection>>,
}

#[derive(Clone)]
struct Node {
    /// The address that it listens on.
    address: String,
    process: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Cut {
    /// `None` cuts all sources.
    source: Option<usize>,
    target: usize,
}

struct Connection {
    /// The node that has opened it, or `None` for a client. Looked up when a cut depends on it.
    source: OnceLock<Option<usize>>,
    target: usize,
    caller: TcpStream,
    /// Not there until the first bytes may pass.
    node: OnceLock<TcpStream>,
    /// It takes all bytes, and delivers none any more.
    hangs: AtomicBool,
}

impl Network {
    pub(super) fn start(nodes: usize) -> io::Result<Arc<Network>> {
        let listeners: Vec<_> =
            (0..nodes).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<io::Result<_>>()?;
        let addresses = listeners.iter().map(|listener| Ok(listener.local_addr()?.to_string()));
        let network = Arc::new(Network {
            addresses: addresses.collect::<io::Result<_>>()?,
            state: Mutex::new(State {
                nodes: vec![None; nodes],
                delays: vec![Duration::ZERO; nodes],
                ..State::default()
            }),
            cuts_changed: Condvar::new(),
        });
        for (target, listener) in listeners.into_iter().enumerate() {
            let network = network.clone();
            std::thread::spawn(move || {
                for stream in listener.incoming().flatten() {
                    let network = network.clone();
                    std::thread::spawn(move || network.forward(stream, target));
                }
            });
        }
        Ok(network)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Says where a node listens now, and which process it is.
    pub(super) fn set_target(&self, node: usize, address: &str, process: u32) {
        self.lock().nodes[node] = Some(Node { address: address.to_string(), process });
    }

    /// Cuts connections to a node (0), from it (1), or both (2).
    pub(super) fn isolate(&self, node: usize, how: u64, is_silent: bool) {
        let others = (0..self.addresses.len()).filter(|other| *other != node);
        let from = others.map(|target| Cut { source: Some(node), target });
        let to = Cut { source: None, target: node };
        let cuts = match how {
            0 => vec![to],
            1 => from.collect(),
            _ => from.chain([to]).collect(),
        };
        self.set_cuts(cuts, is_silent);
    }

    /// Cuts the connections from some nodes to others. Clients reach all.
    pub(super) fn cut(&self, links: impl Iterator<Item = (usize, usize)>, is_silent: bool) {
        let cuts = links.map(|(from, target)| Cut { source: Some(from), target });
        self.set_cuts(cuts.collect(), is_silent);
    }

    /// As [`Network::cut`], until the next call of this.
    pub(super) fn keep_cut(&self, links: &[(usize, usize)], is_silent: bool) {
        let cuts = links.iter().map(|&(from, target)| Cut { source: Some(from), target });
        self.lock().kept = (cuts.collect(), is_silent);
        self.heal();
    }

    fn set_cuts(&self, cuts: Vec<Cut>, is_silent: bool) {
        let mut state = self.lock();
        (state.cuts, state.is_silent) = ([cuts, state.kept.0.clone()].concat(), is_silent);
        state.open.retain(|open| open.strong_count() > 0);
        for open in state.open.iter().filter_map(Weak::upgrade) {
            if !is_silent && state.is_cut(&open) {
                open.close();
            }
        }
        self.cuts_changed.notify_all();
    }

    /// Has all connections between nodes hang for good. New ones work.
    pub(super) fn hang(&self) {
        let state = self.lock();
        for open in state.open.iter().filter_map(Weak::upgrade) {
            open.hangs.store(state.source(&open).is_some(), Ordering::Relaxed);
        }
    }

    pub(super) fn delay(&self, node: usize, delay: Duration) {
        self.lock().delays[node] = delay;
    }

    /// Gives some nodes a line, and all others a perfect one.
    pub(super) fn set_lines(&self, nodes: &[usize], line: Line, seed: u64) {
        let lane = |n: usize| Lane::new(line, seed ^ n as u64, Instant::now());
        self.lock().lanes = nodes.iter().map(|at| (*at, [2 * at, 2 * at + 1].map(lane))).collect();
    }

    /// Ends all cuts and delays. The lines stay, and the cuts that are kept.
    pub(super) fn heal(&self) {
        let is_silent = self.lock().kept.1;
        self.set_cuts(Vec::new(), is_silent);
        self.lock().delays.fill(Duration::ZERO);
    }

    /// Forwards a connection until one end closes it.
    fn forward(&self, mut caller: TcpStream, target: usize) {
        let mut head = vec![0; 4096];
        // Nodes and clients both send their greeting at once.
        let Ok(len) = caller.read(&mut head) else { return };
        head.truncate(len);
        let source = self.introduced(&head).map_or_else(OnceLock::new, |at| Some(at).into());
        let (node, hangs) = Default::default();
        let connection = Arc::new(Connection { source, target, caller, node, hangs });
        self.lock().open.push(Arc::downgrade(&connection));
        if !self.passes(&connection) {
            return;
        }
        let node = self.lock().nodes[target].clone();
        let Some(Ok(node)) = node.map(|node| TcpStream::connect(node.address)) else { return };
        let (caller, mut node) = (&connection.caller, connection.node.get_or_init(|| node));
        let _ = (caller.set_nodelay(true), node.set_nodelay(true));
        if node.write_all(&head).is_ok() {
            std::thread::scope(|scope| {
                scope.spawn(|| self.copy(&connection, node, caller, true));
                self.copy(&connection, caller, node, false);
            });
        }
    }

    fn copy(&self, connection: &Connection, mut from: &TcpStream, to: &TcpStream, is_answer: bool) {
        let deliver = |bytes: &[u8]| {
            // A silent cut holds the end back, too.
            self.passes(connection)
                && !bytes.is_empty()
                && (connection.hangs.load(Ordering::Relaxed) || { to }.write_all(bytes).is_ok())
        };
        let deliver_later = |travelling: Receiver<(Instant, Vec<u8>)>| {
            let mut arrived = travelling.iter().inspect(|(arrives, _)| sleep_until(*arrives));
            while arrived.next().is_some_and(|(_, bytes)| deliver(&bytes)) {}
            connection.close();
        };
        std::thread::scope(|scope| {
            // Once some bytes have had to travel, all others follow them.
            let (mut chunk, mut queue) = (vec![0; CHUNK_BYTES], None);
            loop {
                let len = match from.read(&mut chunk) {
                    Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                    read => read.unwrap_or(0),
                };
                let carried = self.lock().carry(connection, is_answer, len);
                if carried.is_none() && queue.is_none() {
                    match deliver(&chunk[..len]) {
                        true => continue,
                        false => return connection.close(),
                    }
                }
                let queue = queue.get_or_insert_with(|| {
                    let (queue, travelling) = sync_channel(TRAVELLING_MAX);
                    scope.spawn(move || deliver_later(travelling));
                    queue
                });
                let [sent, arrives] = carried.unwrap_or([Instant::now(); 2]);
                sleep_until(sent);
                if queue.send((arrives, chunk[..len].to_vec())).is_err() || len == 0 {
                    return;
                }
            }
        });
    }

    /// Waits through a silent cut and a delay. Returns false at a loud cut.
    fn passes(&self, connection: &Connection) -> bool {
        let is_held = |state: &mut State| state.is_silent && state.is_cut(connection);
        let state = self.cuts_changed.wait_while(self.lock(), is_held);
        let state = state.unwrap_or_else(PoisonError::into_inner);
        let (is_cut, delay) = (state.is_cut(connection), state.delays[connection.target]);
        drop(state);
        std::thread::sleep(delay);
        !is_cut
    }

    /// Returns the node that the first bytes of a connection introduce by its advertised address.
    fn introduced(&self, head: &[u8]) -> Option<usize> {
        let is_node = head.starts_with(b"HOLM NODE");
        let contains = |address: &String| {
            head.windows(address.len()).any(|window| window == address.as_bytes())
        };
        self.addresses.iter().position(|address| is_node && contains(address))
    }
}

impl State {
    /// Returns when some bytes are sent and when they arrive, unless that is at once.
    fn carry(&mut self, on: &Connection, is_answer: bool, bytes: usize) -> Option<[Instant; 2]> {
        if self.lanes.is_empty() {
            return None;
        }
        let mut ends = [self.source(on), Some(on.target)];
        ends.rotate_left(is_answer.into());
        let now = Instant::now();
        let lanes = ends
            .into_iter()
            .enumerate()
            .filter_map(|(way, node)| Some(self.lanes.get_mut(&node?)?[way].take(bytes, now)));
        let (sent, travel) = lanes.reduce(|a, b| (a.0.max(b.0), a.1 + b.1))?;
        Some([sent, sent + travel])
    }

    fn source(&self, connection: &Connection) -> Option<usize> {
        *connection.source.get_or_init(|| self.owner(&connection.caller))
    }

    fn is_cut(&self, connection: &Connection) -> bool {
        let cuts = self.cuts.iter().filter(|cut| cut.target == connection.target);
        cuts.into_iter().any(|cut| cut.source.is_none() || cut.source == self.source(connection))
    }

    /// Returns the node that has the other end of a connection.
    fn owner(&self, stream: &TcpStream) -> Option<usize> {
        let socket = Socket::at_other_end(stream)?;
        self.nodes.iter().position(|node| node.as_ref().is_some_and(|it| socket.is_of(it.process)))
    }
}

impl Connection {
    fn close(&self) {
        for stream in [Some(&self.caller), self.node.get()].into_iter().flatten() {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }
}

fn sleep_until(moment: Instant) {
    std::thread::sleep(moment.saturating_duration_since(Instant::now()));
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    /// Returns a network in which this process is the first node, and a connection of it through
    /// the proxy to the second: the near end and the far one.
    fn connected() -> (Arc<Network>, TcpStream, TcpStream) {
        let (network, listener) = (Network::start(3), TcpListener::bind("127.0.0.1:0"));
        let (network, listener) = (network.unwrap(), listener.unwrap());
        network.set_target(0, "", std::process::id());
        network.set_target(1, &listener.local_addr().unwrap().to_string(), 0);
        let mut near = TcpStream::connect(&network.addresses[1]).unwrap();
        near.write_all(b"a").unwrap();
        let mut far = listener.accept().unwrap().0;
        assert_eq!(byte(&mut far), Some(b'a'));
        (network, near, far)
    }

    fn byte(stream: &mut TcpStream) -> Option<u8> {
        let mut byte = [0];
        stream.read_exact(&mut byte).ok().map(|()| byte[0])
    }

    #[test]
    fn a_connection_without_an_introduction_is_cut_with_the_node_that_has_opened_it() {
        let (network, mut near, mut far) = connected();
        network.cut([(2, 1), (1, 0)].into_iter(), false);
        near.write_all(b"b").unwrap();
        assert_eq!(byte(&mut far), Some(b'b'));
        network.cut([(0, 1)].into_iter(), false);
        let _ = near.write_all(b"c");
        assert_eq!(byte(&mut far), None);
    }

    #[test]
    fn bytes_keep_their_order_when_a_line_gets_shorter_and_the_end_follows_them() {
        let (network, mut near, mut far) = connected();
        let length = Duration::from_millis(30);
        network.set_lines(&[0], Line { length, ..Line::default() }, 1);
        let began = Instant::now();
        near.write_all(b"b").unwrap();
        assert_eq!(byte(&mut far), Some(b'b'));
        assert!(began.elapsed() >= length);
        near.write_all(b"c").unwrap();
        network.set_lines(&[], Line::default(), 1);
        near.write_all(b"d").unwrap();
        drop(near);
        assert_eq!([(); 3].map(|()| byte(&mut far)), [Some(b'c'), Some(b'd'), None]);
    }

    #[test]
    fn a_silent_cut_lets_nothing_pass_and_loses_nothing() {
        let (network, mut near, mut far) = connected();
        network.cut([(0, 1)].into_iter(), true);
        near.write_all(b"b").unwrap();
        far.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
        assert_eq!(byte(&mut far), None);
        far.set_read_timeout(None).unwrap();
        network.heal();
        assert_eq!(byte(&mut far), Some(b'b'));
        network.cut([(0, 1)].into_iter(), true);
        near.write_all(b"c").unwrap();
        network.cut([(0, 1)].into_iter(), false);
        assert_eq!(byte(&mut far), None);
    }
}
