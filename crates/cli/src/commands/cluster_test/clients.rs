//! Clients that append to lists and read them, in transactions, and the check of their histories.
//!
//! The lists are in two keyspaces, which are in different shards in most rounds. Half of the
//! transactions choose either one for each operation. In between, clients write and read registers
//! by single calls, which have a history of their own.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use env::SeededRandom;
use holm_client::{Database, Keyspace};
use holm_sim::checker::{Level, Options as Check, linearizable, list_append, timestamps};
use holm_sim::history::{Op, Outcome, Recorder};
use tokio::task::JoinHandle;

use super::etcd::{self, Addresses};
use super::full_disks::Space;
use super::native;
use super::watches::Watcher;
use crate::exit::{Failure, Result};

const CLIENTS: u64 = 8;
const KEYS: u64 = 12;
const REGISTERS: u64 = 2;

/// Maximum number of transactions per client and round, since each makes the lists longer.
const TRANSACTIONS_MAX: u64 = 2000;

/// Counters of a test.
#[derive(Default)]
pub(super) struct Counts {
    pub(super) rounds: u64,
    pub(super) faults: u64,
    /// Nodes whose files were damaged, counted in each round.
    pub(super) damaged: u64,
    pub(super) committed: u64,
    /// Those of them that used both keyspaces, while these were known to be in different shards.
    pub(super) across: u64,
    pub(super) aborted: u64,
    /// Commits that were refused because disks were full.
    pub(super) refused: u64,
    pub(super) unknown: u64,
    /// Commits that watches have told of.
    pub(super) watched: u64,
    pub(super) has_written: bool,
}

/// What the faults and the clients of a round share about the border between its keyspaces.
#[derive(Default)]
pub(super) struct Border {
    /// True while a shard is known to begin there.
    pub(super) is_split: AtomicBool,
    pub(super) crossed: AtomicU64,
}

/// What a client has, whichever API it uses.
pub(super) struct Session {
    pub(super) number: u64,
    pub(super) random: SeededRandom,
    pub(super) recorder: Arc<Recorder>,
    /// Has the history of the registers.
    pub(super) registers: Arc<Recorder>,
    pub(super) space: Arc<Space>,
}

/// What a client does next.
pub(super) enum Next {
    Transaction,
    /// Reads the list with this key.
    Read(String),
    /// Reads the register with this key, or writes this value without reading.
    Register(String, Option<u64>),
}

impl Session {
    /// Draws what the client does as its transaction with this number.
    pub(super) fn next(&mut self, n: u64) -> Next {
        let register = format!("r{}", self.random.below(REGISTERS));
        match self.random.below(10) {
            0 => Next::Read(any_key(&mut self.random)),
            1 => Next::Register(register, None),
            2 => Next::Register(register, Some(element(self.number, n, 0))),
            _ => Next::Transaction,
        }
    }
}

/// A client that runs transactions on lists, and records them.
pub(super) enum Client {
    Native(native::Lists),
    Etcd(Box<etcd::Lists>),
}

impl Client {
    /// Runs a random transaction, as the one with this number.
    async fn transaction(&mut self, n: u64) -> holm_client::Result<()> {
        match self {
            Client::Native(client) => client.transaction(n).await,
            Client::Etcd(client) => client.transaction(n).await,
        }
    }

    /// Appends to the list with this key in both keyspaces; returns whether that was acknowledged.
    pub(super) async fn append(&mut self, n: u64, key: &str) -> holm_client::Result<bool> {
        match self {
            Client::Native(client) => client.append(n, key).await,
            Client::Etcd(client) => client.append(n, key).await,
        }
    }

    /// Reads a list of either keyspace with one call, of any kind that there is for it.
    pub(super) async fn read(&mut self, key: &str) -> holm_client::Result<()> {
        match self {
            Client::Native(client) => client.read(key).await,
            Client::Etcd(client) => client.read(key).await,
        }
    }
}

/// What clients reach the lists by.
enum Api {
    /// The addresses of the nodes, and the keyspaces.
    Native(Vec<String>, Arc<[Keyspace; 3]>),
    Etcd(Addresses),
}

/// The clients of a round.
pub(super) struct Workload {
    api: Api,
    round: u64,
    seed: u64,
    /// Number of clients that there have been.
    sessions: u64,
    recorder: Arc<Recorder>,
    registers: Arc<Recorder>,
    is_over: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<holm_client::Result<()>>>,
    watchers: Vec<Watcher>,
    pub(super) border: Arc<Border>,
    pub(super) space: Arc<Space>,
}

impl Workload {
    pub(super) async fn start(
        db: &Database,
        addresses: &[String],
        round: u64,
        seed: u64,
    ) -> Result<Workload> {
        // New lists for each round, so that each history begins with empty ones.
        let [first, second, third] = keyspaces(round);
        let lists = Arc::new([
            db.keyspace(&first).await?,
            db.keyspace(&second).await?,
            db.keyspace(&third).await?,
        ]);
        let mut workload = Workload::new(Api::Native(addresses.into(), lists.clone()), round, seed);
        // Not in each round: with a watch, no end of a promise is postponed.
        for keyspace in lists[..2].iter().filter(|_| round % 2 == 1) {
            workload.watchers.push(Watcher::start(db, keyspace).await?);
        }
        for _ in 0..CLIENTS {
            let client = workload.native(db, lists.clone());
            workload.run(client);
        }
        Ok(workload)
    }

    /// Starts clients of the API of etcd.
    pub(super) fn start_etcd(addresses: &Addresses, round: u64, seed: u64) -> Workload {
        let mut workload = Workload::new(Api::Etcd(addresses.clone()), round, seed);
        for _ in 0..CLIENTS {
            let client = etcd::Lists::new(workload.session(), round, addresses.clone());
            workload.run(Client::Etcd(Box::new(client)));
        }
        workload
    }

    fn new(api: Api, round: u64, seed: u64) -> Workload {
        Workload {
            api,
            round,
            seed,
            sessions: 0,
            recorder: Arc::new(Recorder::new()),
            registers: Arc::new(Recorder::new()),
            is_over: Arc::default(),
            tasks: Vec::new(),
            watchers: Vec::new(),
            border: Arc::default(),
            space: Arc::default(),
        }
    }

    fn session(&mut self) -> Session {
        let number = self.sessions;
        self.sessions += 1;
        let random = SeededRandom::new(self.seed ^ number);
        Session {
            number,
            random,
            recorder: self.recorder.clone(),
            registers: self.registers.clone(),
            space: self.space.clone(),
        }
    }

    fn native(&mut self, db: &Database, lists: Arc<[Keyspace; 3]>) -> Client {
        Client::Native(native::Lists::new(self.session(), db.clone(), lists, self.border.clone()))
    }

    fn run(&mut self, mut client: Client) {
        let is_over = self.is_over.clone();
        self.tasks.push(tokio::spawn(async move {
            for n in (0..TRANSACTIONS_MAX).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                client.transaction(n).await?;
            }
            Ok(())
        }));
    }

    /// Returns one more client of this history, which begins with these nodes only.
    pub(super) async fn visitor(&mut self, nodes: &[usize]) -> Result<Client> {
        let chosen = |all: &[String]| nodes.iter().map(|at| all[*at].clone()).collect::<Vec<_>>();
        match &self.api {
            Api::Native(addresses, lists) => {
                let (addresses, lists) = (chosen(addresses), lists.clone());
                Ok(self.native(&super::open(&addresses).await?, lists))
            }
            Api::Etcd(addresses) => {
                let addresses = chosen(&addresses.lock().unwrap_or_else(PoisonError::into_inner));
                let addresses = Arc::new(Mutex::new(addresses));
                Ok(Client::Etcd(Box::new(etcd::Lists::new(self.session(), self.round, addresses))))
            }
        }
    }

    /// Lets a client read a list. The end of the round waits for the answer.
    pub(super) fn let_read(&mut self, mut client: Client, key: &str) {
        let key = key.to_string();
        self.tasks.push(tokio::spawn(async move { client.read(&key).await }));
    }

    /// Stops the clients and checks their history.
    pub(super) async fn end(self, counts: &mut Counts) -> Result {
        self.is_over.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await.map_err(|_| Failure::new("a client panicked"))??;
        }
        let (history, registers) = (self.recorder.history(), self.registers.history());
        for txn in history.transactions.iter().chain(&registers.transactions) {
            match txn.outcome {
                Outcome::Committed => {
                    counts.committed += 1;
                    counts.has_written |= txn.ops.iter().any(|op| matches!(op, Op::Append { .. }));
                }
                Outcome::Aborted => counts.aborted += 1,
                _ => counts.unknown += 1,
            }
        }
        counts.rounds += 1;
        counts.refused += self.space.refused();
        counts.across += self.border.crossed.load(Ordering::Relaxed);
        let check = Check::at(Level::StrictSerializable);
        for report in [
            list_append::check(&history, &check),
            timestamps::check(&history, &check),
            linearizable::check(&registers, &check),
        ] {
            if !report.is_valid() {
                return Err(Failure::new(format!("round {}: {report}", counts.rounds)));
            }
        }
        for watcher in self.watchers {
            counts.watched += watcher.end().await?;
        }
        Ok(())
    }
}

/// Returns the names of the keyspaces of a round: two with lists, and one with registers.
pub(super) fn keyspaces(round: u64) -> [String; 3] {
    ["a", "b", "c"].map(|name| format!("round{round}{name}"))
}

/// Returns the key of one of the lists of a keyspace.
pub(super) fn any_key(random: &mut SeededRandom) -> String {
    format!("k{:02}", random.below(KEYS))
}

/// Returns an element that no other operation of the round appends.
pub(super) fn element(client: u64, transaction: u64, operation: u64) -> u64 {
    client * 10_000_000 + transaction * 10 + operation
}

/// Returns a number that the elements of one transaction share.
pub(super) fn transaction_of(element: u64) -> u64 {
    element / 10
}

pub(super) fn decode(value: Option<&[u8]>) -> Vec<u64> {
    let (elements, _) = value.unwrap_or_default().as_chunks::<8>();
    elements.iter().map(|element| u64::from_le_bytes(*element)).collect()
}

pub(super) fn encode(list: &[u64]) -> Vec<u8> {
    list.iter().flat_map(|element| element.to_le_bytes()).collect()
}
