//! Proxies in front of the nodes, which cut and delay connections by their source and target.
//!
//! A connection between nodes begins with an introduction (`node::wire`), which contains the
//! address of its source. All other connections come from clients.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

/// Maximum number of bytes that are forwarded at once.
const CHUNK_BYTES: usize = 64 << 10;

pub(super) struct Network {
    /// The addresses that the nodes advertise: those of their proxies.
    pub(super) addresses: Vec<String>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The address that each node listens on.
    targets: Vec<Option<String>>,
    /// Connections that are cut, as (source, target); the source is an address.
    cuts: Vec<Cut>,
    /// Delay of everything to a node.
    delays: Vec<Duration>,
    open: Vec<Open>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Cut {
    /// `None` cuts all sources.
    source: Option<usize>,
    target: usize,
}

struct Open {
    source: Option<usize>,
    target: usize,
    streams: [Weak<TcpStream>; 2],
}

impl Network {
    pub(super) fn start(nodes: usize) -> io::Result<Arc<Network>> {
        let listeners: Vec<_> =
            (0..nodes).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<io::Result<_>>()?;
        let addresses = listeners.iter().map(|listener| Ok(listener.local_addr()?.to_string()));
        let network = Arc::new(Network {
            addresses: addresses.collect::<io::Result<_>>()?,
            state: Mutex::new(State {
                targets: vec![None; nodes],
                delays: vec![Duration::ZERO; nodes],
                ..State::default()
            }),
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

    pub(super) fn set_target(&self, node: usize, address: &str) {
        self.lock().targets[node] = Some(address.to_string());
    }

    /// Cuts connections to a node (0), from it (1), or both (2).
    pub(super) fn isolate(&self, node: usize, how: u64) {
        let others = (0..self.addresses.len()).filter(|other| *other != node);
        let from = others.map(|target| Cut { source: Some(node), target });
        let to = Cut { source: None, target: node };
        self.set_cuts(match how {
            0 => vec![to],
            1 => from.collect(),
            _ => from.chain([to]).collect(),
        });
    }

    /// Cuts the connections from some nodes to others. Clients reach all.
    pub(super) fn cut(&self, links: impl Iterator<Item = (usize, usize)>) {
        self.set_cuts(links.map(|(from, target)| Cut { source: Some(from), target }).collect());
    }

    fn set_cuts(&self, cuts: Vec<Cut>) {
        let mut state = self.lock();
        state.cuts = cuts;
        let State { cuts, open, .. } = &mut *state;
        open.retain(|open| {
            let is_cut = is_cut(cuts, open.source, open.target);
            if is_cut {
                open.close();
            }
            !is_cut && open.streams[0].strong_count() > 0
        });
    }

    pub(super) fn delay(&self, node: usize, delay: Duration) {
        self.lock().delays[node] = delay;
    }

    /// Ends all faults of the network.
    pub(super) fn heal(&self) {
        let mut state = self.lock();
        state.cuts.clear();
        state.delays.fill(Duration::ZERO);
    }

    /// Forwards a connection until one end closes it.
    fn forward(self: &Arc<Self>, mut client: TcpStream, target: usize) {
        let mut head = vec![0; 4096];
        // The first bytes identify the source, because nodes and clients both send their greeting
        // at once.
        let Ok(len) = client.read(&mut head) else { return };
        head.truncate(len);
        let source = self.source(&head);
        let address = {
            let state = self.lock();
            if is_cut(&state.cuts, source, target) {
                return;
            }
            state.targets[target].clone()
        };
        let Some(Ok(mut node)) = address.map(TcpStream::connect) else { return };
        let _ = (client.set_nodelay(true), node.set_nodelay(true));
        if node.write_all(&head).is_err() {
            return;
        }
        let (client, node) = (Arc::new(client), Arc::new(node));
        let streams = [Arc::downgrade(&client), Arc::downgrade(&node)];
        self.lock().open.push(Open { source, target, streams });
        let (network, back) = (self.clone(), (node.clone(), client.clone()));
        let answers = std::thread::spawn(move || network.copy(&back.0, &back.1, target));
        self.copy(&client, &node, target);
        let _ = answers.join();
    }

    fn copy(&self, mut from: &TcpStream, mut to: &TcpStream, target: usize) {
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            let len = match from.read(&mut chunk) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(_) | Ok(0) => break,
                Ok(len) => len,
            };
            let delay = self.lock().delays[target];
            if !delay.is_zero() {
                std::thread::sleep(delay);
            }
            if to.write_all(&chunk[..len]).is_err() {
                break;
            }
        }
        let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
    }

    /// Returns the node that a connection comes from, found by its advertised address; `None` for a
    /// client.
    fn source(&self, head: &[u8]) -> Option<usize> {
        let is_node = head.starts_with(b"HOLM NODE");
        let contains = |address: &String| {
            head.windows(address.len()).any(|window| window == address.as_bytes())
        };
        self.addresses.iter().position(|address| is_node && contains(address))
    }
}

impl Open {
    fn close(&self) {
        for stream in self.streams.iter().filter_map(Weak::upgrade) {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }
}

fn is_cut(cuts: &[Cut], source: Option<usize>, target: usize) -> bool {
    cuts.iter().any(|cut| cut.target == target && (cut.source.is_none() || cut.source == source))
}
