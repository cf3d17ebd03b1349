//! The operations of a client, for each kind of work.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use tokio::time::timeout;

use super::Work;
use super::adaptor::{Address, Connection};
use super::drive::{Operate, PATIENCE, Plan, UNANSWERED};
use super::embedded::Step;
use super::holm::Leaders;
use crate::random::{Random, Zipfian};
use crate::records::{KEY_BYTES, Values, key, ordered_key};
use crate::store::Result;

/// Rows of a transaction that loads records: at most some hundred kilobytes per request.
const LOADED_AT_ONCE: u64 = 100;

/// The state shared by all clients of a cell.
struct Records {
    work: Work,
    /// Number of records when the clients began.
    count: u64,
    zipfian: Zipfian,
    /// The number of the next record to insert.
    next: AtomicU64,
}

/// A connected client, ready to run.
pub(crate) struct Client {
    connection: Connection,
    records: Arc<Records>,
    random: Random,
    values: Values,
}

impl Client {
    /// Connects all clients of a cell and loads the records.
    pub(crate) async fn open_all(
        addresses: &[Address],
        leaders: &Leaders,
        plan: &Plan,
    ) -> Result<Vec<Client>> {
        let count = Connection::needed(&addresses[0], plan.clients).unwrap_or(plan.connections);
        let mut connections = Vec::new();
        for (_, address) in (0..count).zip(addresses.iter().cycle()) {
            connections.push(match plan.work {
                Work::YcsbTxn(..) => in_time(Connection::open_library(address)).await?,
                work => in_time(Connection::open(address, work.buckets(), leaders)).await?,
            });
        }
        // One pool for all clients, because filling a pool takes longer than many operations.
        let values = Values::new(plan.seed, plan.value_bytes, 0.0);
        // Keys that are behind those of an earlier cell.
        let next = match plan.work {
            Work::Append(_) => SystemTime::now().duration_since(UNIX_EPOCH)?.as_nanos() as u64,
            _ => plan.records,
        };
        if plan.work == Work::Transfer {
            connections[0].open_accounts(plan.records).await?;
        } else if next == plan.records {
            load(&mut connections[0], plan, values.clone()).await?;
        }

        let records = Arc::new(Records {
            work: plan.work,
            count: plan.records,
            zipfian: Zipfian::new(plan.records, Zipfian::YCSB_THETA),
            next: AtomicU64::new(next),
        });
        let client = |number: u32| {
            let mut random = Random::new(plan.seed ^ (u64::from(number) + 1) << 32);
            Client {
                connection: connections[number as usize % connections.len()].clone(),
                records: records.clone(),
                values: values.elsewhere(&mut random),
                random,
            }
        };
        Ok((0..plan.clients).map(client).collect())
    }
}

async fn load(connection: &mut Connection, plan: &Plan, mut values: Values) -> Result<()> {
    let at_once = LOADED_AT_ONCE.min((1 << 20) / plan.value_bytes.max(1) as u64).max(1);
    for first in (0..plan.records).step_by(at_once as usize) {
        let numbers = first..(first + at_once).min(plan.records);
        // An earlier cell may have loaded these records.
        let last = in_time(connection.get(&key(numbers.end - 1))).await?;
        if last.is_some_and(|it| it.len() == plan.value_bytes) {
            continue;
        }
        let keys: Vec<[u8; KEY_BYTES]> = numbers.map(key).collect();
        let starts: Vec<usize> = keys.iter().map(|_| values.advance()).collect();
        let rows = keys.iter().zip(&starts).map(|(key, &start)| (&key[..], values.at(start)));
        in_time(connection.put_all(&rows.collect::<Vec<_>>())).await?;
    }
    Ok(())
}

/// Waits for a single response with a timeout, because the server may have stopped in an earlier
/// cell.
async fn in_time<T>(answer: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(PATIENCE, answer).await.map_err(|_| UNANSWERED)?
}

impl Operate for Client {
    async fn operate(&mut self) -> Result<()> {
        let Client { connection, records, random, values } = self;
        match records.work {
            Work::Put => connection.put(&key(random.below(records.count)), values.next()).await,
            Work::Get => found(connection, &key(random.below(records.count))).await,
            Work::Append(_) => {
                let number = records.next.fetch_add(1, Ordering::Relaxed);
                connection.put(&ordered_key(number), values.next()).await
            }
            Work::Txn(count) => {
                let keys: Vec<_> = (0..count).map(|_| key(random.below(records.count))).collect();
                let mut rows: Vec<_> =
                    keys.iter().map(|key| (&key[..], values.advance())).collect();
                // Without duplicate keys, because etcd rejects them.
                rows.sort_unstable_by_key(|row| row.0);
                rows.dedup_by_key(|row| row.0);
                let rows: Vec<_> = rows.iter().map(|&(key, at)| (key, values.at(at))).collect();
                connection.put_all(&rows).await
            }
            Work::Transfer => {
                let from = random.below(records.count);
                let to = (from + 1 + random.below(records.count - 1)) % records.count;
                connection.transfer(from, to).await
            }
            Work::YcsbTxn(letter, count) => {
                let steps = (0..count).flat_map(|_| records.steps(letter, random));
                connection.transact(&steps.collect::<Vec<_>>(), values.next()).await
            }
            Work::Ycsb(letter) => {
                let writes = is_write(letter, random);
                let known = records.zipfian.rank(random);
                match (letter, writes) {
                    ('a' | 'b', true) => connection.put(&key(known), values.next()).await,
                    ('d' | 'e', true) => {
                        let number = records.next.fetch_add(1, Ordering::Relaxed);
                        connection.put(&key(number), values.next()).await
                    }
                    ('e', false) => {
                        let limit = 1 + random.below(100) as u32;
                        connection.scan(&key(known), limit).await.map(|_| ())
                    }
                    ('d', false) => {
                        let newest = records.next.load(Ordering::Relaxed) - 1;
                        // The record may not be written yet.
                        connection.get(&key(newest.saturating_sub(known))).await.map(|_| ())
                    }
                    ('f', true) => connection.change(&key(known), values.next()).await,
                    _ => found(connection, &key(known)).await,
                }
            }
        }
    }
}

fn is_write(letter: char, random: &mut Random) -> bool {
    random.unit() < if "af".contains(letter) { 0.5 } else { 0.05 }
}

impl Records {
    /// Returns an operation of a mix, as steps of a transaction.
    fn steps(&self, letter: char, random: &mut Random) -> Vec<Step> {
        let known = key(self.zipfian.rank(random));
        match (letter, is_write(letter, random)) {
            ('e', true) => vec![Step::Put(key(self.next.fetch_add(1, Ordering::Relaxed)))],
            ('e', false) => vec![Step::Scan(known, 1 + random.below(100) as usize)],
            ('f', true) => vec![Step::Get(known), Step::Put(known)],
            (_, true) => vec![Step::Put(known)],
            (_, false) => vec![Step::Get(known)],
        }
    }
}

async fn found(connection: &mut Connection, key: &[u8]) -> Result<()> {
    match connection.get(key).await? {
        Some(_) => Ok(()),
        None => Err("a record that was loaded is not there".into()),
    }
}
