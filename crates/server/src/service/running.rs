//! The transactions of a shard, for operators and for the search for deadlocks.

use std::sync::atomic::Ordering;

use base::key;
use bytes::Bytes;
use holm::{Deadlocked, TxnId};
use protocol::v1;
use tonic::Status;
use transaction::{Locker, Locking, Promise};

use super::Service;

impl Service {
    /// Returns the transactions that hold locks here, wait for one, keep what they read, or
    /// block keys with an undecided commit.
    pub(crate) fn running(&self, only_waiting: bool) -> Vec<v1::RunningTransaction> {
        let shard = self.place.shard;
        let locking = if only_waiting { self.db.waiting_for_locks() } else { self.db.locking() };
        let locking = locking.into_iter().map(|Locking { who, held, waits_for }| {
            let waits = waits_for.map(|(key, holder)| v1::LockWait {
                key: self.named(&key),
                holder: to_wire(&holder),
                label: label(&holder),
            });
            let (id, label, age_ts) = (to_wire(&who), label(&who), who.age.raw());
            v1::RunningTransaction {
                id,
                label,
                age_ts,
                shard,
                locks: held as u64,
                waits,
                ..Default::default()
            }
        });
        if only_waiting {
            return locking.collect();
        }
        let reading = self.sessions.reading().into_iter().map(|(id, read_ts)| {
            let (id, age_ts) = (Some(id_to_wire(id)), read_ts.raw());
            v1::RunningTransaction { id, age_ts, shard, ..Default::default() }
        });
        locking.chain(reading).chain(self.all_undecided()).collect()
    }

    /// Returns the commits that block keys here, and should have been decided.
    pub(crate) fn all_undecided(&self) -> Vec<v1::RunningTransaction> {
        self.db.late_promises().iter().map(|it| self.undecided(it)).collect()
    }

    fn undecided(&self, Promise { since, part }: &Promise) -> v1::RunningTransaction {
        let written = part.writes.key_in(&key::all_data());
        let scanned = part.reads.ranges().first().map(|range| &range.start);
        let blocked = written.or(part.reads.points().next()).or(scanned);
        v1::RunningTransaction {
            id: Some(id_to_wire(part.txn)),
            label: part.label.as_deref().unwrap_or_default().to_string(),
            age_ts: since.raw(),
            shard: self.place.shard,
            is_undecided: true,
            blocks: blocked.and_then(|key| self.named(key)),
            ..Default::default()
        }
    }

    /// Reports the deadlocks that this shard has resolved since the last call.
    pub(crate) fn tell_deadlocks(&self) {
        for deadlock in self.db.deadlocks() {
            let last = self.deadlocks_told.fetch_max(deadlock.number, Ordering::Relaxed);
            if last >= deadlock.number {
                continue;
            }
            let holders = deadlock.cycle.iter().cycle().skip(1);
            let cycle = deadlock.cycle.iter().zip(holders).map(|(waiter, holder)| {
                let (keyspace, key) = (waiter.keyspace.to_string(), waiter.key.clone());
                let (holder, label) = (holder.id.map(id_to_wire), label_of(holder));
                let key = Some(v1::Anchor { keyspace, key });
                v1::RunningTransaction {
                    id: waiter.id.map(id_to_wire),
                    label: label_of(waiter),
                    age_ts: waiter.began.raw(),
                    shard: self.place.shard,
                    waits: Some(v1::LockWait { key, holder, label }),
                    ..Default::default()
                }
            });
            self.host.deadlocks.add(cycle.collect());
        }
    }

    /// Adds the cycle to a status that has ended a transaction because of a deadlock.
    pub(super) fn with_cycle(&self, status: Status, id: Option<v1::TxnId>) -> Status {
        protocol::error::with_cycle(status, || {
            let is_ended = |first: &Deadlocked| first.id.map(id_to_wire) == id;
            let mut all = self.db.deadlocks().into_iter().map(|deadlock| deadlock.cycle);
            let cycle = all.rfind(|cycle| cycle.first().is_some_and(is_ended)).unwrap_or_default();
            cycle.iter().map(|it| v1::Waiter { label: label_of(it), shard: 0 }).collect()
        })
    }

    fn named(&self, key: &[u8]) -> Option<v1::Anchor> {
        let (id, key) = key::decode(key)?;
        let known = self.db.keyspace_name(id.0);
        let keyspace = known.map_or_else(|| format!("/{}", id.0), |name| name.to_string());
        Some(v1::Anchor { keyspace, key: Bytes::copy_from_slice(key) })
    }
}

fn to_wire(locker: &Locker) -> Option<v1::TxnId> {
    locker.id.map(id_to_wire)
}

fn id_to_wire(TxnId { start, home, nonce }: TxnId) -> v1::TxnId {
    v1::TxnId { start: start.raw(), home, nonce }
}

fn label_of(deadlocked: &Deadlocked) -> String {
    deadlocked.label.as_deref().unwrap_or_default().to_string()
}

fn label(locker: &Locker) -> String {
    locker.label.as_deref().unwrap_or_default().to_string()
}
