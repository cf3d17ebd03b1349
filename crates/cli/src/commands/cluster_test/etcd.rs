//! The same through the API of etcd: lists are read at one revision, and written if they are
//! unchanged.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use etcd::client::Client;
use holm_sim::history::{Op, Outcome, TransactionId};

use super::clients::{Next, Session, any_key, decode, element, encode, keyspaces};

/// The pause after a server did not answer.
const AGAIN_AFTER: Duration = Duration::from_millis(50);

/// Where the nodes serve the API now.
pub(super) type Addresses = Arc<Mutex<Vec<String>>>;

/// A client that turns to another node when one does not answer.
pub(super) struct Lists {
    session: Session,
    keyspaces: [String; 3],
    addresses: Addresses,
    client: Option<Client>,
}

impl Lists {
    pub(super) fn new(session: Session, round: u64, addresses: Addresses) -> Lists {
        Lists { session, keyspaces: keyspaces(round), addresses, client: None }
    }

    pub(super) async fn transaction(&mut self, n: u64) {
        match self.session.next(n) {
            Next::Read(key) => return self.read(&key).await,
            Next::Register(key, value) => return self.register(&key, value).await,
            Next::Transaction => {}
        }
        let random = &mut self.session.random;
        let writes = random.chance(750);
        let steps = (0..1 + random.below(4)).map(|_| {
            let keyspace = &self.keyspaces[random.below(2) as usize];
            (format!("{keyspace}/{}", any_key(random)), writes && random.chance(500))
        });
        let mut steps: Vec<_> = steps.collect();
        steps.sort_unstable();
        steps.dedup_by(|one, other| one.0 == other.0);
        self.run(n, &steps).await;
    }

    pub(super) async fn append(&mut self, n: u64, key: &str) -> bool {
        let steps = [0, 1].map(|at| (format!("{}/{key}", self.keyspaces[at]), true));
        self.run(n, &steps).await
    }

    /// A range of one key has another way to its answer than a longer one, or a transaction.
    pub(super) async fn read(&mut self, key: &str) {
        let Session { number, random, recorder, .. } = &mut self.session;
        let key = format!("{}/{key}", self.keyspaces[random.below(2) as usize]);
        let end = if random.chance(500) { format!("{key}/") } else { String::new() };
        let id = recorder.begin(*number);
        let read = async { self.client()?.first(key.as_bytes(), end.as_bytes()).await.ok() }.await;
        let outcome = read.map(|row| {
            self.session.recorder.op(id, Op::read_list(key, decode(Some(&row.value))));
            Outcome::Committed
        });
        self.end(id, outcome).await;
    }

    async fn register(&mut self, key: &str, value: Option<u64>) {
        let Some(mut client) = self.client() else { return };
        let Session { number, registers, .. } = &self.session;
        let (id, row) = (registers.begin(*number), format!("{}/{key}", self.keyspaces[2]));
        let ended = match value {
            Some(value) => {
                registers.op(id, Op::write(key, value));
                client.put(row.into_bytes(), encode(&[value])).await
            }
            None => client.first(row.as_bytes(), b"").await.map(|row| {
                registers.op(id, Op::read(key, decode(Some(&row.value)).pop()));
            }),
        };
        registers.end(id, if ended.is_ok() { Outcome::Committed } else { Outcome::Unknown });
        if ended.is_err() {
            self.leave().await;
        }
    }

    /// Reads lists and appends to those that are marked; returns whether that was acknowledged.
    async fn run(&mut self, n: u64, steps: &[(String, bool)]) -> bool {
        let id = self.session.recorder.begin(self.session.number);
        let outcome = self.operations(id, n, steps).await;
        self.end(id, outcome).await;
        outcome == Some(Outcome::Committed)
    }

    /// Returns `None` if the lists could not be read.
    async fn operations(
        &mut self,
        id: TransactionId,
        n: u64,
        steps: &[(String, bool)],
    ) -> Option<Outcome> {
        let mut client = self.client()?;
        let keys: Vec<_> = steps.iter().map(|(key, _)| key.clone().into_bytes()).collect();
        let rows = client.read(&keys).await.ok()?;
        let Session { number, recorder, .. } = &self.session;
        let (mut unchanged, mut writes) = (Vec::new(), Vec::new());
        for (op, ((key, appends), row)) in (0..).zip(steps.iter().zip(rows)) {
            let mut list = decode(Some(&row.value));
            unchanged.push((key.clone().into_bytes(), row.revision));
            if *appends {
                let element = element(*number, n, op);
                list.push(element);
                recorder.op(id, Op::append(key, element));
                writes.push((key.clone().into_bytes(), encode(&list)));
            } else {
                recorder.op(id, Op::read_list(key, list));
            }
        }
        if writes.is_empty() {
            return Some(Outcome::Committed);
        }
        Some(match client.write(&unchanged, writes).await {
            Ok(true) => Outcome::Committed,
            Ok(false) => Outcome::Aborted,
            Err(_) => Outcome::Unknown,
        })
    }

    /// Records how a transaction has ended, and leaves a node that has not answered.
    async fn end(&mut self, id: TransactionId, outcome: Option<Outcome>) {
        self.session.recorder.end(id, outcome.unwrap_or(Outcome::Aborted));
        if matches!(outcome, None | Some(Outcome::Unknown)) {
            self.leave().await;
        }
    }

    async fn leave(&mut self) {
        self.client = None;
        tokio::time::sleep(AGAIN_AFTER).await;
    }

    fn client(&mut self) -> Option<Client> {
        if self.client.is_none() {
            let addresses = self.addresses.lock().unwrap_or_else(PoisonError::into_inner);
            let at = self.session.random.below(addresses.len() as u64) as usize;
            self.client = Client::new(&addresses[at]).ok();
        }
        self.client.clone()
    }
}
