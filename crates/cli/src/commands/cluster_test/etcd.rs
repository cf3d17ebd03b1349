//! The same through the API of etcd: lists are read at one revision, and written if they are
//! unchanged.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use etcd::client::{Client, Failed};
use holm_client::{Error, Result};
use holm_sim::history::{Op, Outcome, TransactionId};

use super::clients::{Next, Session, any_key, decode, element, encode, keyspaces};
use super::tracing_line;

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

    pub(super) async fn transaction(&mut self, n: u64) -> Result<()> {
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
        self.run(n, &steps).await.map(drop)
    }

    pub(super) async fn append(&mut self, n: u64, key: &str) -> Result<bool> {
        let steps = [0, 1].map(|at| (format!("{}/{key}", self.keyspaces[at]), true));
        self.run(n, &steps).await
    }

    /// A range of one key has another way to its answer than a longer one, or a transaction.
    pub(super) async fn read(&mut self, key: &str) -> Result<()> {
        let Session { number, random, recorder, .. } = &mut self.session;
        let key = format!("{}/{key}", self.keyspaces[random.below(2) as usize]);
        let end = if random.chance(500) { format!("{key}/") } else { String::new() };
        let id = recorder.begin(*number);
        let read = answer(self.client()?.first(key.as_bytes(), end.as_bytes()).await)?;
        let outcome = read.map(|row| {
            self.session.recorder.op(id, Op::read_list(key, decode(Some(&row.value))));
            Outcome::Committed
        });
        self.end(id, outcome).await;
        Ok(())
    }

    async fn register(&mut self, key: &str, value: Option<u64>) -> Result<()> {
        let mut client = self.client()?;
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
        if answer(ended)?.is_none() {
            self.leave().await;
        }
        Ok(())
    }

    /// Reads lists and appends to those that are marked; returns whether that was acknowledged.
    async fn run(&mut self, n: u64, steps: &[(String, bool)]) -> Result<bool> {
        let id = self.session.recorder.begin(self.session.number);
        let outcome = self.operations(id, n, steps).await?;
        self.end(id, outcome).await;
        Ok(outcome == Some(Outcome::Committed))
    }

    /// Returns `None` if the lists could not be read.
    async fn operations(
        &mut self,
        id: TransactionId,
        n: u64,
        steps: &[(String, bool)],
    ) -> Result<Option<Outcome>> {
        let mut client = self.client()?;
        let keys: Vec<_> = steps.iter().map(|(key, _)| key.clone().into_bytes()).collect();
        let Some(rows) = answer(client.read(&keys).await)? else { return Ok(None) };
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
            return Ok(Some(Outcome::Committed));
        }
        Ok(Some(match answer(client.write(&unchanged, writes).await)? {
            Some(true) => Outcome::Committed,
            Some(false) => Outcome::Aborted,
            None => Outcome::Unknown,
        }))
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

    fn client(&mut self) -> Result<Client> {
        if let Some(client) = &self.client {
            return Ok(client.clone());
        }
        let addresses = self.addresses.lock().unwrap_or_else(PoisonError::into_inner);
        let at = self.session.random.below(addresses.len() as u64) as usize;
        Ok(self.client.insert(Client::new(&addresses[at]).map_err(Error::Invalid)?).clone())
    }
}

/// Returns `None` if the server was not available.
///
/// # Errors
/// If it has refused the call, which no fault explains.
fn answer<T>(answered: std::result::Result<T, Failed>) -> Result<Option<T>> {
    match answered {
        Ok(answer) => Ok(Some(answer)),
        Err(Failed::Unavailable(why)) => {
            tracing_line(&why);
            Ok(None)
        }
        Err(Failed::Refused(why)) => Err(Error::Invalid(format!("a call of etcd's API: {why}"))),
    }
}
