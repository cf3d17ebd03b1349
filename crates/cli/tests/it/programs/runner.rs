//! Runs the steps of a program on one database, and puts the answers into words.
//!
//! Timestamps differ between databases. So an answer has the *moment* of each: the number of the
//! program's commits at or before it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use holm_client::{
    Batch, Change, Database, Error, Keyspace, KeyspaceOptions, Outcome, Result, Savepoint,
    Snapshot, Timestamp, Transaction, TxnId, Watch, WatchFrom,
};

use super::calls::{
    answers_of, batch_of, bytes_of, call_in, calls_in, emptied, has_written, range_of, shown,
    take_rows, text_of,
};
use super::steps::{BUCKETS, Call, FILLED, Keys, Kind, Operation, SLOTS, Step};

/// Counts the names of transactions and keyspaces.
static NAMES: AtomicU64 = AtomicU64::new(0);

struct Open {
    txn: Transaction,
    savepoints: Vec<Savepoint>,
    name: Option<TxnId>,
    has_locks: bool,
}

/// How a lock has moved the snapshot of its transaction.
#[derive(Clone, Copy)]
pub(super) struct Move {
    /// Not to the newest commit.
    pub(super) is_short: bool,
    pub(super) had_locks: bool,
}

pub(super) struct Runner {
    db: Database,
    keyspaces: [Keyspace; 2],
    commits: Vec<Timestamp>,
    open: [Option<Open>; SLOTS],
    snapshots: Vec<Snapshot>,
    watches: Vec<Watch>,
    was_given_up: bool,
    moved: Option<Move>,
}

impl Runner {
    pub(super) async fn new(db: &Database) -> Runner {
        let keyspaces = emptied(db).await;
        let (mut snapshots, mut watches) = (Vec::new(), Vec::new());
        for _ in 0..SLOTS {
            snapshots.push(db.snapshot().await.unwrap());
        }
        for rows in &keyspaces {
            watches.push(db.watch(rows, .., WatchFrom::Now).await.unwrap());
        }
        let (commits, open, was_given_up, moved) = Default::default();
        Runner { db: db.clone(), keyspaces, commits, open, snapshots, watches, was_given_up, moved }
    }

    /// Returns true if a transaction has lost without a winner, because a node was slow. From then
    /// on the rows may differ.
    pub(super) fn was_given_up(&self) -> bool {
        self.was_given_up
    }

    /// Returns how the last step has moved the snapshot of a transaction, if it has.
    pub(super) fn moved(&self) -> Option<Move> {
        self.moved
    }

    pub(super) async fn run(&mut self, step: &Step) -> String {
        self.moved = None;
        match self.try_run(step).await {
            Ok(answer) => answer,
            // Of several keys and winners, any may be named.
            Err(Error::Conflict(conflict)) => {
                self.was_given_up |= conflict.winner_ts == conflict.read_ts;
                let is_known = self.commits.contains(&conflict.winner_ts);
                format!("a conflict with {} commit", if is_known { "a" } else { "no" })
            }
            Err(error) => {
                self.was_given_up |= matches!(error, Error::GivenUp);
                text_of(&error, &self.keyspaces)
            }
        }
    }

    fn moment(&self, ts: Timestamp) -> usize {
        self.commits.partition_point(|commit| *commit <= ts)
    }

    fn committed(&mut self, ts: Timestamp) -> String {
        let moment = self.moment(ts);
        self.commits.push(ts);
        format!("committed after moment {moment}")
    }

    async fn try_run(&mut self, step: &Step) -> Result<String> {
        let (db, rows) = (self.db.clone(), self.keyspaces.clone());
        Ok(match *step {
            Step::Begin(slot, kind) => {
                let mut name = None;
                let txn = match kind {
                    Kind::Named => {
                        let nonce = NAMES.fetch_add(1, Ordering::Relaxed);
                        let id = TxnId { start: db.now().await?, home: 7, nonce };
                        db.transaction().id(*name.insert(id)).begin()
                    }
                    Kind::Serializable => db.begin(),
                    Kind::SnapshotIsolation => db.transaction().snapshot_isolation().begin(),
                    Kind::ReadOnly => db.transaction().read_only().begin(),
                };
                // A server would choose it with the first read.
                let moment = self.moment(txn.read_timestamp().await?);
                self.open[slot] =
                    Some(Open { txn, savepoints: Vec::new(), name, has_locks: false });
                format!("at moment {moment}")
            }
            Step::In(slot, call) => self.call(slot, call).await?,
            Step::Get((at, key)) => shown(db.get(&rows[at], key).await?.as_deref()),
            Step::Put((at, key), value) => {
                self.committed(db.put(&rows[at], key, bytes_of(value)).await?)
            }
            Step::Delete((at, key)) => self.committed(db.delete(&rows[at], key).await?),
            Step::Lifetime((at, key)) => db.lifetime(&rows[at], key).await?.is_some().to_string(),
            Step::Batch(ref operations) => self.batch(operations).await?,
            Step::Transact(ref calls) => self.transact(calls).await?,
            Step::Fill((at, key)) => {
                let put = |it: Batch, number| it.put(&rows[at], format!("{key}{number:03}"), "1");
                self.committed(db.execute((0..FILLED).fold(Batch::new(), put)).await?.timestamp)
            }
            Step::Create(is_hashed) => {
                let name = format!("new-{}", NAMES.fetch_add(1, Ordering::Relaxed));
                let options = KeyspaceOptions::new();
                let options = if is_hashed { options.hashed(BUCKETS) } else { options };
                self.keyspaces[1] = db.keyspace_with(&name, options).await?;
                let from = WatchFrom::After(self.snapshots[0].timestamp());
                self.watches[1] = db.watch(&self.keyspaces[1], .., from).await?;
                let created = db.created(&self.keyspaces[1]).await?;
                format!("at moment {:?}", created.map(|ts| self.moment(ts)))
            }
            Step::Past(slot, ago) => {
                if let Some(ts) = self.commits.iter().nth_back(ago) {
                    self.snapshots[slot] = db.at(*ts).await?;
                }
                format!("at moment {}", self.moment(self.snapshots[slot].timestamp()))
            }
            Step::Follow(at, is_anew) => {
                if is_anew {
                    let from = WatchFrom::After(self.watches[at].position());
                    self.watches[at] = db.watch(&rows[at], .., from).await?;
                }
                told(&mut self.watches[at], &self.commits).await?
            }
            Step::Snapshot(slot) => {
                self.snapshots[slot] = db.snapshot().await?;
                format!("at moment {}", self.moment(self.snapshots[slot].timestamp()))
            }
            Step::GetAt(slot, (at, key)) => {
                let found = self.snapshots[slot].get_versioned(&rows[at], key).await?;
                format!("{:?}", found.map(|(ts, value)| (self.moment(ts), shown(Some(&value)))))
            }
            Step::ScanAt(slot, scan) => {
                let found = self.snapshots[slot].scan(&rows[scan.keys.0], range_of(scan.keys));
                take_rows(found, scan).await?
            }
            Step::Changes(slot, keys) => self.changes(keys, Some(&self.snapshots[slot])).await?,
            Step::Watch(slot, keys) => {
                let from = WatchFrom::After(self.snapshots[slot].timestamp());
                told(&mut db.watch(&rows[keys.0], range_of(keys), from).await?, &self.commits)
                    .await?
            }
            Step::End => {
                let mut said = Vec::new();
                for open in std::mem::take(&mut self.open).into_iter().flatten() {
                    open.txn.rollback().await;
                }
                for at in 0..rows.len() {
                    said.push(self.changes((at, "", None), None).await?);
                    said.push(told(&mut self.watches[at], &self.commits).await?);
                }
                said.join("; ")
            }
        })
    }

    async fn call(&mut self, slot: usize, call: Call) -> Result<String> {
        // It has ended early after a conflict.
        let Some(mut open) = self.open[slot].take() else { return Ok("it has ended".into()) };
        let read_ts = open.txn.read_timestamp().await?;
        let answer = match call {
            Call::Commit => return self.commit(open, read_ts).await,
            Call::Rollback => {
                open.txn.rollback().await;
                return Ok(String::new());
            }
            _ => call_in(&mut open.txn, &mut open.savepoints, &self.keyspaces, call).await,
        };
        if answer.as_ref().is_err_and(Error::is_retryable) {
            open.txn.rollback().await;
            return answer;
        }
        let moment = self.moment(open.txn.read_timestamp().await?);
        let moved = Move { is_short: moment < self.commits.len(), had_locks: open.has_locks };
        self.moved = (self.moment(read_ts) < moment).then_some(moved);
        open.has_locks |= matches!(call, Call::Lock(_) | Call::LockRange(_));
        self.open[slot] = Some(open);
        Ok(format!("{} at moment {moment}", answer?))
    }

    async fn commit(&mut self, open: Open, read_ts: Timestamp) -> Result<String> {
        let written = open.txn.commit().await.map(|ts| Some(ts).filter(|ts| *ts != read_ts));
        if let Some(name) = open.name {
            let outcome =
                written.clone().ok().flatten().map_or(Outcome::Aborted, Outcome::Committed);
            assert_eq!(self.db.settle(name).await?, outcome);
        }
        Ok(written?.map_or("no writes".into(), |ts| self.committed(ts)))
    }

    async fn transact(&mut self, calls: &[Call]) -> Result<String> {
        let mut txn = self.db.begin();
        let said = calls_in(&mut txn, &self.keyspaces, calls).await?;
        // With a write, the timestamp is that of a commit.
        txn.put(&self.keyspaces[0], "last", said.len().to_string())?;
        Ok(format!("{}; {}", said.join(", "), self.committed(txn.commit().await?)))
    }

    async fn batch(&mut self, operations: &[Operation]) -> Result<String> {
        let done = self.db.execute(batch_of(&self.keyspaces, operations)).await?;
        let end = match has_written(operations, &done) {
            true => self.committed(done.timestamp),
            false => format!("at moment {}", self.moment(done.timestamp)),
        };
        Ok(format!("{}; {end}", answers_of(&done)))
    }

    async fn changes(&self, keys: Keys, since: Option<&Snapshot>) -> Result<String> {
        let (now, mut said) = (self.db.snapshot().await?, Vec::new());
        let mut changes = now.changes(&self.keyspaces[keys.0], range_of(keys), since);
        while let Some(row) = changes.try_next().await? {
            let (key, value) = (shown(Some(&row.key)), shown(row.value.as_deref()));
            said.push(format!("{key} = {value} at {}", self.moment(row.timestamp)));
        }
        Ok(said.join(", "))
    }
}

/// Reads a watch up to the last of some commits.
async fn told(watch: &mut Watch, commits: &[Timestamp]) -> Result<String> {
    let (last, mut said) = (commits.last().copied().unwrap_or_default(), Vec::new());
    watch.set_progress_every(Duration::from_millis(10));
    while let Some(set) = watch.next_change_until(last).await? {
        said.push(format!("at {:?}:", commits.binary_search(&set.ts).map(|at| at + 1)));
        for Change { key, value } in set.changes {
            said.push(format!("{} = {}", shown(Some(&key)), shown(value.as_deref())));
        }
    }
    Ok(said.join(" "))
}
