//! Clients that append to lists and read them, in transactions, and the check of their histories.
//!
//! The lists are in two keyspaces, which are in different shards in most rounds. Half of the
//! transactions choose either one for each operation.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use env::SeededRandom;
use holm::Error;
use holm_client::{Database, Keyspace, Timestamp, Transaction};
use holm_sim::checker::{Level, Options as Check, list_append, timestamps};
use holm_sim::history::{Op, Outcome, Recorder, TransactionId};
use tokio::task::JoinHandle;

use super::etcd::{Addresses, Lists};
use super::watches::Watcher;
use crate::exit::{Failure, Result};

const CLIENTS: u64 = 8;
pub(super) const KEYS: u64 = 12;

/// Maximum number of transactions per client and round, since each makes the lists longer.
const TRANSACTIONS_MAX: u64 = 2000;

/// Counters of a test.
#[derive(Default)]
pub(super) struct Counts {
    pub(super) rounds: u64,
    pub(super) faults: u64,
    pub(super) committed: u64,
    /// Those of them that used both keyspaces, while these were known to be in different shards.
    pub(super) across: u64,
    pub(super) aborted: u64,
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
    crossed: AtomicU64,
}

/// A client that runs transactions on lists, and records them.
pub(super) trait Append: Send + 'static {
    /// Runs its transaction with this number.
    fn transaction(&mut self, n: u64) -> impl Future<Output = holm_client::Result<()>> + Send;
}

/// The clients of a round.
pub(super) struct Workload {
    recorder: Arc<Recorder>,
    is_over: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<holm_client::Result<()>>>,
    watchers: Vec<Watcher>,
    pub(super) border: Arc<Border>,
}

impl Workload {
    pub(super) async fn start(db: &Database, round: u64, seed: u64) -> Result<Workload> {
        // New lists for each round, so that each history begins with empty ones.
        let [first, second] = keyspaces(round);
        let lists = [db.keyspace(&first).await?, db.keyspace(&second).await?];
        let mut watchers = Vec::new();
        // Not in each round: with a watch, no end of a promise is postponed.
        for keyspace in lists.iter().filter(|_| round % 2 == 1) {
            watchers.push(Watcher::start(db, keyspace).await?);
        }
        let border = Arc::<Border>::default();
        let workload = Workload::of(|number, recorder| Client {
            border: border.clone(),
            used: [false; 2],
            number,
            db: db.clone(),
            lists: lists.clone(),
            random: SeededRandom::new(seed ^ number),
            recorder: recorder.clone(),
        });
        Ok(Workload { watchers, border, ..workload })
    }

    /// Starts clients of the API of etcd.
    pub(super) fn start_etcd(addresses: &Addresses, round: u64, seed: u64) -> Workload {
        Workload::of(|number, recorder| Lists {
            number,
            round,
            addresses: addresses.clone(),
            random: SeededRandom::new(seed ^ number),
            recorder: recorder.clone(),
            client: None,
        })
    }

    fn of<C: Append>(new_client: impl Fn(u64, &Arc<Recorder>) -> C) -> Workload {
        let (recorder, is_over) = (Arc::new(Recorder::new()), Arc::<AtomicBool>::default());
        let tasks = (0..CLIENTS).map(|number| {
            let mut client = new_client(number, &recorder);
            let is_over = is_over.clone();
            tokio::spawn(async move {
                for n in 0..TRANSACTIONS_MAX {
                    if is_over.load(Ordering::Relaxed) {
                        break;
                    }
                    client.transaction(n).await?;
                }
                Ok(())
            })
        });
        let tasks = tasks.collect();
        Workload { recorder, is_over, tasks, watchers: Vec::new(), border: Arc::default() }
    }

    /// Stops the clients and checks their history.
    pub(super) async fn end(self, counts: &mut Counts) -> Result {
        self.is_over.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await.map_err(|_| Failure::new("a client panicked"))??;
        }
        let history = self.recorder.history();
        for txn in &history.transactions {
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
        counts.across += self.border.crossed.load(Ordering::Relaxed);
        let check = Check::at(Level::StrictSerializable);
        for report in [list_append::check(&history, &check), timestamps::check(&history, &check)] {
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

/// Returns the names of the keyspaces of a round.
pub(super) fn keyspaces(round: u64) -> [String; 2] {
    ["a", "b"].map(|name| format!("round{round}{name}"))
}

/// Returns the key of one of the lists of a keyspace.
pub(super) fn any_key(random: &mut SeededRandom) -> String {
    format!("k{:02}", random.below(KEYS))
}

struct Client {
    number: u64,
    db: Database,
    lists: [Keyspace; 2],
    /// Which of them the current transaction has used.
    used: [bool; 2],
    border: Arc<Border>,
    random: SeededRandom,
    recorder: Arc<Recorder>,
}

impl Append for Client {
    async fn transaction(&mut self, n: u64) -> holm_client::Result<()> {
        let id = self.recorder.begin(self.number);
        let mut txn = self.db.begin();
        let ended = match self.operations(&mut txn, id, n).await {
            Ok(wrote) => {
                if let Ok(ts) = txn.read_timestamp().await {
                    self.recorder.read_ts(id, ts.raw());
                }
                txn.commit().await.map(|ts| wrote.then_some(ts))
            }
            Err(error) => {
                txn.rollback().await;
                Err(error)
            }
        };
        let outcome = match ended {
            Ok(ts) => {
                if let Some(ts) = ts {
                    self.recorder.commit_ts(id, Timestamp::raw(ts));
                }
                if self.used == [true; 2] && self.border.is_split.load(Ordering::Relaxed) {
                    self.border.crossed.fetch_add(1, Ordering::Relaxed);
                }
                Outcome::Committed
            }
            Err(error) if error.is_retryable() => Outcome::Aborted,
            // The node that drove the commit has failed, and the others have given it up.
            Err(Error::GivenUp) => Outcome::Aborted,
            Err(Error::OutcomeUnknown { .. }) => Outcome::Unknown,
            Err(error) => return Err(error),
        };
        self.recorder.end(id, outcome);
        Ok(())
    }
}

impl Client {
    /// Runs random operations; returns whether something was written.
    async fn operations(
        &mut self,
        txn: &mut Transaction,
        id: TransactionId,
        n: u64,
    ) -> holm_client::Result<bool> {
        let mut wrote = false;
        self.used = [false; 2];
        let (only_reads, is_wide) = (self.random.chance(250), self.random.chance(500));
        let mut at = self.random.below(2) as usize;
        for op in 0..1 + self.random.below(4) {
            if is_wide {
                at = self.random.below(2) as usize;
            }
            self.used[at] = true;
            let (lists, key) = (&self.lists[at], any_key(&mut self.random));
            let name = format!("{}/{key}", lists.name());
            let value = match self.random.below(8) {
                0 if !only_reads => txn.get_for_update(lists, &key).await?,
                _ => txn.get(lists, &key).await?,
            };
            let mut list = decode(value.as_deref());
            if only_reads || self.random.chance(500) {
                self.recorder.op(id, Op::read_list(name, list));
                continue;
            }
            let element = self.number * 10_000_000 + n * 10 + op;
            list.push(element);
            self.recorder.op(id, Op::append(&name, element));
            let bytes: Vec<u8> = list.iter().flat_map(|element| element.to_le_bytes()).collect();
            txn.put(lists, &key, bytes)?;
            wrote = true;
        }
        Ok(wrote)
    }
}

/// Returns a number that the elements of one transaction share.
pub(super) fn transaction_of(element: u64) -> u64 {
    element / 10
}

pub(super) fn decode(value: Option<&[u8]>) -> Vec<u64> {
    let (elements, _) = value.unwrap_or_default().as_chunks::<8>();
    elements.iter().map(|element| u64::from_le_bytes(*element)).collect()
}
