//! More data than one machine is to hold: a cluster is filled, and splits and spreads its shards by
//! itself, while two nodes are replaced one after the other. Then every row is read back.
//!
//! ```text
//!   0 %             33 %                    67 %                   100 %
//!   write, read ────┬───────────────────────┬──────────────────────┬─── read all rows
//!                   a node loses its disk   another one            every node leads some shards
//! ```
//!
//! If the rows are written before both nodes are replaced, the writers go on, slowly.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use env::SeededRandom;
use holm_client::{Admin, Database, Keyspace};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{Cluster, tracing_line};
use crate::exit::{Failure, Result};
use crate::table::{bytes, grouped};

const WRITERS: usize = 8;
const READERS: usize = 4;

/// Bytes of a value, and rows of a transaction.
const VALUE_BYTES: u64 = 8 << 10;
const ROWS: u64 = 32;

/// Size of the random bytes that values are cut from.
const POOL_BYTES: usize = 1 << 20;

/// Time for a new node to get its share of the data.
const REPLACE_TIME: Duration = Duration::from_secs(1200);

/// Mean size of the shards in the end, at most: a quarter more than that at which they are split.
const SHARD_BYTES_MAX: u64 = 320 << 20;

/// Time for the last splits, and for their leaders to spread.
const SPREAD_TIME: Duration = Duration::from_secs(300);

/// Pause of a reader between two reads, so that most of the machine is for the writers.
const READ_PAUSE: Duration = Duration::from_millis(5);

/// Pause of a writer between further transactions, so that a slow repair does not fill the disk.
const FURTHER_PAUSE: Duration = Duration::from_secs(1);

/// The rows: any thread can tell what a key has to contain.
struct Rows {
    pool: Vec<u8>,
    /// The least number of rows.
    count: u64,
    is_replacing: AtomicBool,
    /// The number of the next row to write.
    next: AtomicU64,
    /// The first rows of the transactions that are under way.
    open: Mutex<BTreeSet<u64>>,
    reads: AtomicU64,
    is_over: AtomicBool,
}

impl Rows {
    fn new(total: u64, seed: u64) -> Rows {
        let mut random = SeededRandom::new(seed);
        let words = (0..(POOL_BYTES + VALUE_BYTES as usize) / 8).map(|_| random.next_u64());
        Rows {
            pool: words.flat_map(u64::to_le_bytes).collect(),
            count: (total / VALUE_BYTES).max(ROWS).next_multiple_of(ROWS),
            is_replacing: AtomicBool::new(true),
            next: AtomicU64::new(0),
            open: Mutex::default(),
            reads: AtomicU64::new(0),
            is_over: AtomicBool::new(false),
        }
    }

    /// Returns the key of a row. Its number stands behind a random one, so that neighbours are not
    /// written one after the other.
    fn key(number: u64) -> [u8; 16] {
        let mut key = [0; 16];
        key[..8].copy_from_slice(&SeededRandom::new(number).next_u64().to_be_bytes());
        key[8..].copy_from_slice(&number.to_be_bytes());
        key
    }

    fn value(&self, number: u64) -> &[u8] {
        let at = SeededRandom::new(!number).next_u64() as usize % POOL_BYTES;
        &self.pool[at..at + VALUE_BYTES as usize]
    }

    /// Returns the first row that no transaction has written for certain.
    fn written(&self) -> u64 {
        let open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.first().copied().unwrap_or_else(|| self.next.load(Ordering::SeqCst))
    }

    /// Returns the first row of the next transaction, if there is one.
    fn begin(&self) -> Option<u64> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        let first = self.next.load(Ordering::SeqCst);
        (first < self.count || self.is_replacing.load(Ordering::SeqCst)).then(|| {
            open.insert(first);
            self.next.store(first + ROWS, Ordering::SeqCst);
            first
        })
    }

    fn end(&self, first: u64) {
        self.open.lock().unwrap_or_else(PoisonError::into_inner).remove(&first);
    }

    async fn write(self: Arc<Self>, db: &Database, keyspace: &Keyspace) -> Result {
        while let Some(first) = self.begin() {
            let (rows, keyspace) = (self.clone(), keyspace.clone());
            // The writer of a transaction that takes too long has to run it again.
            db.transact(async move |txn| {
                (first..first + ROWS).try_for_each(|number| {
                    txn.put(&keyspace, Rows::key(number), rows.value(number))
                })
            })
            .await?;
            self.end(first);
            if first >= self.count {
                sleep(FURTHER_PAUSE).await;
            }
        }
        Ok(())
    }

    async fn read(&self, db: &Database, keyspace: &Keyspace, seed: u64) -> Result {
        let mut random = SeededRandom::new(seed);
        while !self.is_over.load(Ordering::Relaxed) {
            let written = self.written();
            if written > 0 {
                let number = random.below(written);
                let found = db.get(keyspace, Rows::key(number)).await?;
                if found.as_deref() != Some(self.value(number)) {
                    let what = if found.is_some() { "has another value" } else { "is gone" };
                    return Err(Failure::new(format!("row {number}, which was written, {what}")));
                }
                self.reads.fetch_add(1, Ordering::Relaxed);
            }
            sleep(READ_PAUSE).await;
        }
        Ok(())
    }

    /// Reads everything; each row must be there once, as it was written.
    async fn check(&self, db: &Database, keyspace: &Keyspace) -> Result {
        let snapshot = db.snapshot().await?;
        let mut rows = snapshot.scan(keyspace, ..);
        let mut count = 0;
        while let Some(row) = rows.try_next().await? {
            let number =
                row.key().last_chunk::<8>().map_or(0, |number| u64::from_be_bytes(*number));
            if row.key()[..] != Rows::key(number)[..] || row.value()[..] != *self.value(number) {
                return Err(Failure::new(format!("row {number} is not what was written")));
            }
            count += 1;
        }
        match count == self.written() {
            true => Ok(()),
            false => Err(Failure::new(format!("{count} of {} rows are there", self.written()))),
        }
    }
}

/// Fills the cluster; returns lines for people.
pub(super) async fn fill(
    cluster: &mut Cluster,
    db: &Database,
    total: u64,
    seed: u64,
) -> Result<Vec<(&'static str, String)>> {
    let keyspace = db.keyspace("filled").await?;
    let rows = Arc::new(Rows::new(total, seed));
    let (mut writers, mut readers) = (JoinSet::new(), JoinSet::new());
    for _ in 0..WRITERS {
        let (rows, db, keyspace) = (rows.clone(), db.clone(), keyspace.clone());
        writers.spawn(async move { rows.write(&db, &keyspace).await });
    }
    for reader in 0..READERS as u64 {
        let (rows, db, keyspace) = (rows.clone(), db.clone(), keyspace.clone());
        readers.spawn(async move { rows.read(&db, &keyspace, seed ^ reader).await });
    }
    let began = Instant::now();
    let mut replaced = Vec::new();
    for part in 1..=2 {
        while rows.written() < rows.count * part / 3 {
            if let Some(ended) = writers.try_join_next() {
                ended.map_err(|_| Failure::new("a writer panicked"))??;
            }
            sleep(Duration::from_millis(100)).await;
        }
        tracing_line(&format!("{} of {} rows are written", rows.written(), rows.count));
        let before = (rows.written(), rows.reads.load(Ordering::Relaxed));
        replaced.push(replace(cluster, part as usize).await?);
        if let Some(ended) = writers.try_join_next() {
            ended.map_err(|_| Failure::new("a writer panicked"))??;
        }
        if rows.written() == before.0 || rows.reads.load(Ordering::Relaxed) == before.1 {
            return Err(Failure::new("writes or reads stood still while a node was replaced"));
        }
    }
    rows.is_replacing.store(false, Ordering::SeqCst);
    while let Some(ended) = writers.join_next().await {
        ended.map_err(|_| Failure::new("a writer panicked"))??;
    }
    let written = began.elapsed();
    tracing_line("all rows are written");
    cluster.whole_within(REPLACE_TIME).await?;
    let led = spread(cluster, total).await?;
    rows.is_over.store(true, Ordering::Relaxed);
    while let Some(ended) = readers.join_next().await {
        ended.map_err(|_| Failure::new("a reader panicked"))??;
    }
    let began = Instant::now();
    rows.check(db, &keyspace).await?;
    let size = rows.written() * VALUE_BYTES;
    let speed = |time: Duration| format!("{}/s", bytes((size as f64 / time.as_secs_f64()) as u64));
    let seconds = |time: &Duration| format!("{} s", time.as_secs());
    Ok(vec![
        ("data", bytes(size)),
        ("written in", format!("{}, {}", seconds(&written), speed(written))),
        ("read meanwhile", grouped(rows.reads.load(Ordering::Relaxed))),
        ("nodes replaced in", replaced.iter().map(seconds).collect::<Vec<_>>().join(", ")),
        ("shards led by each node", led.iter().map(usize::to_string).collect::<Vec<_>>().join(" ")),
        ("read back in", format!("{}, {}", seconds(&began.elapsed()), speed(began.elapsed()))),
    ])
}

/// Has a node lose its disk, and waits until a new one has its share; returns how long that took.
async fn replace(cluster: &mut Cluster, at: usize) -> Result<Duration> {
    cluster.whole_within(REPLACE_TIME).await?;
    let began = Instant::now();
    cluster.erase(at, REPLACE_TIME).await?;
    tracing_line(&format!("node {} is replaced after {:?}", at + 1, began.elapsed()));
    Ok(began.elapsed())
}

/// Waits until the data is in enough shards, and all nodes lead some if there are that many.
/// Returns how many each one leads.
async fn spread(cluster: &Cluster, total: u64) -> Result<Vec<usize>> {
    // Where each node has all data, shards are far larger.
    let is_split_early = cluster.nodes.len() > cluster.replicas as usize;
    let wanted = if is_split_early { (total / SHARD_BYTES_MAX) as usize } else { 0 };
    let began = Instant::now();
    loop {
        let led = leaders(cluster).await?;
        let shards = led.iter().sum::<usize>();
        if shards >= wanted && (shards < 2 * led.len() || !led.contains(&0)) {
            return Ok(led);
        }
        if began.elapsed() > SPREAD_TIME {
            let what = format!("the nodes lead {led:?} shards: wanted are {wanted}, and some each");
            return Err(Failure::new(what));
        }
        sleep(Duration::from_secs(1)).await;
    }
}

/// Returns how many shards each node leads.
async fn leaders(cluster: &Cluster) -> Result<Vec<usize>> {
    let admin = Admin::new(&format!("holm://{}", cluster.network.addresses[0]))?;
    let (status, shards) = (admin.cluster().await?, admin.shards().await?);
    let led = |node: u64| shards.iter().filter(|shard| shard.leader == node).count();
    Ok(status.members.iter().map(|member| led(member.node)).collect())
}
