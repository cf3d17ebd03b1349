//! A faulty network between a client and a server.
//!
//! ```text
//!   client ═══ proxy ═══ server        each connection has faults, drawn from a seed:
//!                │                      cut      after some bytes, in the middle of a message
//!                └╌╌╌╌╌ server          delayed  some bytes arrive later than others
//!                  a second time        doubled  everything that the client sent is sent again, on
//!                                                another connection, at once or after the end
//! ```
//!
//! Doubling is the hardest fault: a commit arrives again, long after its client has moved on.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use env::SeededRandom;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

/// Maximum number of bytes of a connection that are sent again.
const DOUBLED_MAX: usize = 256 << 10;

/// The probabilities of faults.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Faults {
    seed: u64,
    /// Maximum number of bytes, in either direction, after which a connection is cut.
    pub(crate) cut_within: u64,
    /// Connections that are cut, per thousand.
    pub(crate) cut: u64,
    /// Connections that are doubled, per thousand.
    pub(crate) doubled: u64,
    /// Reads that are delayed, per thousand.
    pub(crate) held_up: u64,
    /// Bytes from the server after which each connection is cut.
    pub(crate) down_max: u64,
}

impl Faults {
    /// Passes on everything unchanged.
    pub(crate) const NONE: Faults =
        Faults { seed: 0, cut_within: 1 << 20, cut: 0, doubled: 0, held_up: 0, down_max: u64::MAX };

    pub(crate) fn of(seed: u64) -> Faults {
        Faults { seed, cut_within: 10_000, cut: 800, doubled: 500, held_up: 20, ..Faults::NONE }
    }
}

/// The traffic and the faults so far.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) connections: AtomicU64,
    /// Bytes in both directions.
    pub(crate) bytes: AtomicU64,
    pub(crate) cut: AtomicU64,
    pub(crate) doubled: AtomicU64,
}

/// A running proxy, which ends on drop.
pub(crate) struct Proxy {
    address: SocketAddr,
    server: Arc<Mutex<SocketAddr>>,
    pub(crate) counts: Arc<Counts>,
    accepting: JoinHandle<()>,
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

impl Proxy {
    pub(crate) async fn start(server: SocketAddr, faults: Faults) -> Proxy {
        let server = Arc::new(Mutex::new(server));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let counts = Arc::new(Counts::default());
        let (seen, server_now) = (counts.clone(), server.clone());
        let accepting = tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let number = seen.connections.fetch_add(1, Ordering::Relaxed);
                let random = SeededRandom::new(faults.seed.wrapping_mul(1_000_003) ^ number);
                let server = *server_now.lock().unwrap();
                tokio::spawn(carry(client, server, faults, random, seen.clone()));
            }
        });
        Proxy { address, server, counts, accepting }
    }

    /// Returns the address for new connections, which can be changed.
    pub(crate) fn server(&self) -> Arc<Mutex<SocketAddr>> {
        self.server.clone()
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }
}

/// Handles one connection until its end.
async fn carry(
    client: TcpStream,
    server_address: SocketAddr,
    faults: Faults,
    mut random: SeededRandom,
    counts: Arc<Counts>,
) {
    let Ok(server) = TcpStream::connect(server_address).await else { return };
    let _ = (client.set_nodelay(true), server.set_nodelay(true));
    // Short lives are as likely as long ones, so that some connections are cut at each step of the
    // greeting.
    let within = faults.cut_within >> random.below(8);
    let life = 1 + random.below(within);
    let (up, down) = match (random.chance(faults.cut), random.chance(500)) {
        (false, _) => (u64::MAX, u64::MAX),
        (true, true) => (life, u64::MAX),
        (true, false) => (u64::MAX, life),
    };
    let down = down.min(faults.down_max);
    let is_doubled = random.chance(faults.doubled);
    let is_late = random.chance(500);
    let sent = Arc::new(Mutex::new(Vec::new()));

    let (from_client, to_client) = client.into_split();
    let (from_server, to_server) = server.into_split();
    let seeds = (random.next_u64(), random.next_u64());
    let upward = pass(from_client, to_server, up, faults, seeds.0, Some(sent.clone()), &counts);
    let downward = pass(from_server, to_client, down, faults, seeds.1, None, &counts);
    let was_cut = tokio::select! {
        cut = upward => cut,
        cut = downward => cut,
    };
    // All halves are dropped here, so both ends see the connection break.
    counts.cut.fetch_add(u64::from(was_cut), Ordering::Relaxed);
    if is_doubled {
        let sent = std::mem::take(&mut *sent.lock().unwrap());
        if is_late {
            tokio::time::sleep(Duration::from_millis(random.below(50))).await;
        }
        counts.doubled.fetch_add(1, Ordering::Relaxed);
        send_again(server_address, sent).await;
    }
}

/// Passes on bytes until the end or until `left` bytes; returns true if it cut the connection.
async fn pass(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut left: u64,
    faults: Faults,
    seed: u64,
    record: Option<Arc<Mutex<Vec<u8>>>>,
    counts: &Counts,
) -> bool {
    let mut random = SeededRandom::new(seed);
    let mut buffer = vec![0; 16 << 10];
    loop {
        let Ok(count) = from.read(&mut buffer).await else { return false };
        if count == 0 {
            return false;
        }
        counts.bytes.fetch_add(count as u64, Ordering::Relaxed);
        if let Some(record) = &record {
            // Bytes that are cut off are recorded as well, since they might have arrived.
            let mut record = record.lock().unwrap();
            let room = DOUBLED_MAX.saturating_sub(record.len()).min(count);
            record.extend_from_slice(&buffer[..room]);
        }
        if random.chance(faults.held_up) {
            tokio::time::sleep(Duration::from_millis(random.below(10))).await;
        }
        let through = (count as u64).min(left) as usize;
        if to.write_all(&buffer[..through]).await.is_err() {
            return false;
        }
        left -= through as u64;
        if left == 0 {
            return true;
        }
    }
}

/// Sends the beginning of a connection again, and discards the answers.
async fn send_again(server: SocketAddr, sent: Vec<u8>) {
    let Ok(stream) = TcpStream::connect(server).await else { return };
    let (mut answers, mut requests) = stream.into_split();
    if requests.write_all(&sent).await.is_err() {
        return;
    }
    let mut buffer = vec![0; 16 << 10];
    // The server answers, and then waits for more data, which does not come.
    let quiet = Duration::from_millis(200);
    while let Ok(Ok(1..)) = tokio::time::timeout(quiet, answers.read(&mut buffer)).await {}
}
