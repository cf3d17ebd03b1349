//! The invariants, checked on the facts that actors report. No actor reads anything here.
//!
//! Strict serializability is checked with a witness: the order of timestamps, with a transaction
//! that only reads after the writers of its timestamp. That order is serial if each transaction has
//! read the versions just before its own place, and strict if it agrees with real time.

use super::keys::{KEYS, Key, Keys};
use super::message::{Name, Rows};
use super::{Tally, Ts, Violation};

#[derive(Clone, Copy, Debug)]
pub(super) enum Fact {
    Began {
        client: usize,
        writes: Keys,
        is_stale: bool,
    },
    /// A client has got rows, from a leader or a follower.
    Read {
        client: usize,
        rows: Rows,
    },
    /// A shard has committed its part.
    Wrote {
        name: Name,
        keys: Keys,
        ts: Ts,
    },
    /// A shard has ended a promise as aborted.
    Dropped {
        name: Name,
        since: Ts,
    },
    /// A client has learned that its transaction has committed, or has finished reading.
    Acknowledged {
        name: Name,
        ts: Ts,
    },
    /// A client has learned that the transaction never commits under this name.
    Failed {
        name: Name,
    },
    /// Something to count for the tally.
    Event(&'static str),
}

/// What is known of the transaction of one client.
#[derive(Debug, Default)]
struct Transaction {
    writes: Keys,
    /// The highest timestamp that was acknowledged when it began.
    began_after: Ts,
    /// Each key that it has read, at which timestamp, and the version that it has got.
    reads: Vec<(Key, Ts, Ts)>,
    commit: Option<(Name, Ts)>,
    written: Keys,
    dropped: Vec<(Name, Ts)>,
    failed: Vec<Name>,
}

#[derive(Debug, Default)]
pub(super) struct Watch {
    /// By client.
    transactions: Vec<Transaction>,
    /// All versions of each key, also those that shards have collected.
    versions: [Vec<Ts>; KEYS],
    acknowledged: Ts,
    pub(super) tally: Tally,
}

/// Returns a violation of the invariant `$name` unless `$holds`.
macro_rules! ensure {
    ($holds:expr, $name:literal, $($what:tt)*) => {
        if !$holds {
            return Err(Violation { name: $name, what: format!($($what)*) });
        }
    };
}

impl Watch {
    pub(super) fn observe(&mut self, fact: Fact) -> Result<(), Violation> {
        let client = match fact {
            Fact::Event(event) => {
                *self.tally.entry(event).or_default() += 1;
                return Ok(());
            }
            Fact::Began { client, writes, is_stale } => {
                let began_after = if is_stale { 0 } else { self.acknowledged };
                self.transactions.push(Transaction { writes, began_after, ..Default::default() });
                client
            }
            Fact::Read { client, rows: Rows { keys, ts, versions } } => {
                let reads = keys.iter().map(|key| (key, ts, versions[key]));
                self.transactions[client].reads.extend(reads);
                client
            }
            Fact::Wrote { name, keys, ts } => {
                self.committed(name, ts)?;
                let written = &mut self.transactions[name.client].written;
                ensure!(!written.meets(keys), "exactly-once", "{name:?} writes {keys:?} again");
                *written = *written | keys;
                for key in keys.iter() {
                    let is_newest = self.versions[key].last() < Some(&ts);
                    ensure!(is_newest, "versions-rise", "key {key} gets the old version {ts}");
                    self.versions[key].push(ts);
                }
                name.client
            }
            Fact::Dropped { name, since } => {
                self.transactions[name.client].dropped.push((name, since));
                name.client
            }
            Fact::Acknowledged { name, ts } => {
                self.committed(name, ts)?;
                self.acknowledged = self.acknowledged.max(ts);
                name.client
            }
            Fact::Failed { name } => {
                self.transactions[name.client].failed.push(name);
                name.client
            }
        };
        self.check_outcome(&self.transactions[client])?;
        (0..self.transactions.len()).try_for_each(|client| self.check_reads(client))
    }

    fn committed(&mut self, name: Name, ts: Ts) -> Result<(), Violation> {
        let txn = &mut self.transactions[name.client];
        let (first, at) = *txn.commit.get_or_insert((name, ts));
        ensure!(first == name, "exactly-once", "{first:?} commits again as {name:?}");
        ensure!(at == ts, "one-timestamp", "{name:?} commits at {at} and at {ts}");
        let after = txn.began_after;
        let is_later = ts > after || ts == after && txn.writes.is_empty();
        ensure!(is_later, "real-time", "{name:?} is at {ts}, but began after {after} was answered");
        Ok(())
    }

    fn check_outcome(&self, txn: &Transaction) -> Result<(), Violation> {
        let Some((name, ts)) = txn.commit else { return Ok(()) };
        let has_failed = txn.failed.contains(&name);
        ensure!(!has_failed, "failure-is-final", "{name:?} was refused, and commits at {ts}");
        // A promise above the commit was made again by a late message, and may be dropped.
        let is_lost = txn.dropped.iter().any(|(of, since)| *of == name && *since <= ts);
        ensure!(!is_lost, "promises-are-kept", "{name:?} commits at {ts}, but a part is aborted");
        Ok(())
    }

    fn check_reads(&self, client: usize) -> Result<(), Violation> {
        let txn = &self.transactions[client];
        for &(key, read_ts, seen) in &txn.reads {
            let at = |ts| self.versions[key].iter().copied().rfind(|at| *at <= ts).unwrap_or(0);
            let now = at(read_ts);
            ensure!(
                now == seen,
                "reads-are-stable",
                "client {client} has read version {seen} of key {key} at {read_ts}: there is {now}"
            );
            let Some((_, ts)) = txn.commit else { continue };
            // Its own version is not among those before it; that of another writer at `ts` is.
            let before = at(if txn.writes.has(key) { ts - 1 } else { ts });
            ensure!(
                before == seen,
                "serializable",
                "client {client} at {ts} has read version {seen} of key {key}, not {before}"
            );
        }
        Ok(())
    }

    /// Checks what must hold once everything has ended.
    pub(super) fn finish(&mut self) -> Result<(), Violation> {
        for Transaction { commit, writes, written, .. } in &self.transactions {
            let Some((name, _)) = commit else { continue };
            ensure!(written == writes, "all-or-nothing", "{name:?} has only written {written:?}");
            *self.tally.entry("commits").or_default() += 1;
        }
        Ok(())
    }
}
