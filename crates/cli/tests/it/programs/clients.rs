//! A client that runs its program beside others, and notes what took place at which timestamp.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Sender;

use holm_client::{Database, Error, Keyspace, Result, Timestamp, Transaction};
use tokio::time::timeout;

use super::calls::{answers_of, batch_of, calls_in, has_written, range_of, take_rows};
use super::steps::{Call, KEYSPACES, Work};
use crate::cluster::PATIENCE;

/// Numbers the beginnings and ends of all work, in the order in which they happen.
static EVENTS: AtomicU64 = AtomicU64::new(0);

/// Work that has taken place.
#[derive(Debug)]
pub(super) struct Done {
    pub(super) work: Work,
    pub(super) answer: String,
    /// That of its commit if it has written, or else that of its snapshot.
    pub(super) ts: Timestamp,
    pub(super) has_written: bool,
    pub(super) attempts: u32,
    /// The numbers of its events.
    pub(super) began: u64,
    pub(super) ended: u64,
}

pub(super) struct Client {
    db: Database,
    rows: [Keyspace; 2],
    /// Has a row for each `transact`, which does not return its timestamp.
    marks: Keyspace,
}

fn next_event() -> u64 {
    EVENTS.fetch_add(1, Ordering::SeqCst)
}

impl Client {
    pub(super) async fn of(db: &Database) -> Client {
        let open = async |name| db.keyspace(name).await.unwrap();
        let rows = [open(KEYSPACES[0]).await, open(KEYSPACES[1]).await];
        Client { db: db.clone(), rows, marks: open("marks").await }
    }

    /// Sends a message after each step. The result leaves out batches that add to a word: they
    /// fail, and have no timestamp.
    ///
    /// # Panics
    /// On any other error: a directory would have had none.
    pub(super) async fn run(&self, program: Vec<Work>, finished: Sender<()>) -> Vec<Done> {
        let mut all = Vec::new();
        for work in program {
            match timeout(5 * PATIENCE, self.work(&work)).await {
                Ok(Ok(done)) => all.push(done),
                Ok(Err(Error::WrongValue { .. })) => {}
                Ok(Err(error)) => panic!("{work:?}: {error}"),
                Err(_) => panic!("{work:?} hangs"),
            }
            // Fails only if the test has failed already.
            let _ = finished.send(());
        }
        all
    }

    pub(super) async fn work(&self, work: &Work) -> Result<Done> {
        let (began, mut attempts) = (next_event(), 0);
        let (answer, ts, has_written) = match work {
            Work::Transaction(calls) => loop {
                attempts += 1;
                match self.attempt(calls).await {
                    Err(error) if error.is_retryable() => {}
                    done => break done?,
                }
            },
            Work::Transact(calls) => {
                let mark = began.to_string();
                let run = async |txn: &mut Transaction| {
                    attempts += 1;
                    txn.put(&self.marks, &mark, "")?;
                    calls_in(txn, &self.rows, calls).await
                };
                let said = self.db.transact(run).await?;
                let marked = self.db.snapshot().await?.get_versioned(&self.marks, &mark).await?;
                (said.join(", "), marked.expect("it has committed").0, true)
            }
            Work::Batch(operations) => {
                let done = self.db.execute(batch_of(&self.rows, operations)).await?;
                (answers_of(&done), done.timestamp, has_written(operations, &done))
            }
            Work::Scans(scans) => {
                let (now, mut said) = (self.db.snapshot().await?, Vec::new());
                for scan in scans {
                    let rows = now.scan(&self.rows[scan.keys.0], range_of(scan.keys));
                    said.push(take_rows(rows, *scan).await?);
                }
                (said.join(", "), now.timestamp(), false)
            }
        };
        let (work, ended) = (work.clone(), next_event());
        Ok(Done { work, answer, ts, has_written, attempts, began, ended })
    }

    async fn attempt(&self, calls: &[Call]) -> Result<(String, Timestamp, bool)> {
        let mut txn = self.db.begin();
        let said = calls_in(&mut txn, &self.rows, calls).await?;
        let read_ts = txn.read_timestamp().await?;
        let ts = txn.commit().await?;
        Ok((said.join(", "), ts, ts != read_ts))
    }
}
