//! What a database needs that is split into shards. Its server puts them together.
//!
//! ```text
//!   first shard     an ordinary database: keyspaces, holds, the past, numbers of new shards
//!   other shards    keys and transactions only: told of keyspaces, and of the time
//! ```
//!
//! # Format
//! The highest number of a shard is a row of the catalogue, beside those of holds, whose names have
//! no slash. So is each shard that the cluster may merge into the one before it.
//!
//! ```text
//!   key    "/hold/" "/shards"                  value    u64, big-endian
//!   key    "/hold/" "/mergeable/" u64          value    empty
//! ```

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;

use base::key::HOLD_PREFIX;
use base::{KeyRange, KeyspaceId, Timestamp};
use bytes::Bytes;
use transaction::Shard;
use types::{Durability, Error, Outcome, Result, TxnId};

use crate::background::Background;
use crate::catalogue::catalogue;
use crate::db::{Inner, Open};
use crate::{Db, Environment, Keyspace, Options};

/// Where the highest number is, behind the prefix.
const NUMBER: &[u8] = b"/shards";

/// Where the shards are that may be merged, behind the prefix.
const MERGEABLE: &[u8] = b"/mergeable/";

fn mergeable_key(shard: u64) -> Vec<u8> {
    [HOLD_PREFIX, MERGEABLE, &shard.to_be_bytes()].concat()
}

/// One of the keys that a transaction writes: see [`crate::TransactionBuilder::anchor`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Anchor {
    pub(crate) key: Bytes,
}

impl Anchor {
    /// Takes a key of a keyspace.
    pub fn new(keyspace: &Keyspace, key: &[u8]) -> Anchor {
        Anchor { key: keyspace.key(key) }
    }
}

#[doc(hidden)]
impl Db {
    /// Returns the counts of [`Db::stats`] for transactions, which cost next to nothing.
    #[doc(hidden)]
    pub fn transaction_stats(&self) -> transaction::ShardStats {
        self.inner().shard.stats()
    }

    /// Opens the first of several shards, as [`Db::of_leader`].
    pub fn of_first_shard(
        shard: Arc<Shard>,
        options: impl Into<Arc<Options>>,
        environment: Environment,
    ) -> Result<Db> {
        let mut inner = Inner::new(shard, None, options, environment);
        inner.is_part = true;
        Db::start(inner)
    }

    /// Opens a shard other than the first on the leader of its group, until the leadership ends.
    pub fn of_shard(
        shard: Arc<Shard>,
        options: impl Into<Arc<Options>>,
        environment: Environment,
    ) -> Db {
        let mut inner = Inner::new(shard, None, options, environment);
        (inner.is_part, inner.takes_time) = (true, true);
        Db::of_open(Arc::new(Open { inner: Arc::new(inner), background: Background::default() }))
    }

    /// Returns true for one shard of several.
    pub fn is_part(&self) -> bool {
        self.inner().is_part
    }

    /// Returns how many transactions over several shards have ended their part in this one.
    pub fn parts(&self) -> u64 {
        self.inner().shard.parts()
    }

    /// Returns an engine's key of some of those parts since the last call.
    pub fn take_part_keys(&self) -> Vec<bytes::Bytes> {
        self.inner().shard.take_part_keys()
    }

    /// Returns about how many bytes the tables have for a range of the engine's keys. May read.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn bytes_in(&self, keys: &KeyRange) -> Result<u64> {
        Ok(self.inner().shard.engine().bytes_in(keys)?)
    }

    /// Returns the transactions that hold locks or wait for one.
    pub fn locking(&self) -> Vec<transaction::Locking> {
        self.inner().shard.locking()
    }

    /// Returns the transactions that wait for a lock.
    pub fn waiting_for_locks(&self) -> Vec<transaction::Locking> {
        self.inner().shard.waiting_for_locks()
    }

    /// Returns the parts of commits in several shards that should have ended by now.
    pub fn late_promises(&self) -> Vec<transaction::Promise> {
        self.inner().shard.late_promises()
    }

    /// Returns true if one of those parts reads or writes an engine key.
    pub fn is_blocked(&self, key: &bytes::Bytes) -> bool {
        self.late_promises().iter().any(|late| late.part.has_key(key))
    }

    /// Returns the number of a keyspace, which may have a reserved name.
    pub fn id_of(&self, name: &str) -> Option<u32> {
        self.inner().names().find(name).map(|keyspace| keyspace.id())
    }

    /// Tells a [shard](Db::of_shard) of a keyspace.
    pub fn learn_keyspace(&self, name: &str, id: u32) {
        self.inner().names_mut().insert(KeyspaceId(id), name.into());
    }

    /// Tells a [shard](Db::of_shard) of the time in a timestamp that was just issued.
    pub fn learn_time(&self, now: Timestamp) {
        let passed_ms = self.inner().environment.clock.passed_ms();
        self.inner().time.store(now.wall_ms().saturating_sub(passed_ms), Ordering::Relaxed);
    }

    /// Returns the first of consecutive numbers for new shards: above all earlier ones, and above
    /// `lowest`. There is one for each of `may_merge`, which says whether it is among the
    /// [`Db::mergeable_shards`].
    ///
    /// # Errors
    /// As [`crate::Transaction::commit`].
    pub fn new_shards(&self, lowest: u64, may_merge: &[bool]) -> Result<u64> {
        let key = [HOLD_PREFIX, NUMBER].concat();
        self.transact(|txn| {
            let last = match txn.get(&catalogue(), &key)? {
                None => 0,
                Some(bytes) => u64::from_be_bytes((&bytes[..]).try_into().map_err(|_| {
                    Error::Invalid("the catalogue entry with the highest shard is torn".into())
                })?),
            };
            let first = last.max(lowest) + 1;
            for (may_merge, number) in may_merge.iter().zip(first..) {
                txn.put(&catalogue(), &key, number.to_be_bytes())?;
                if *may_merge {
                    txn.put(&catalogue(), mergeable_key(number), [])?;
                }
            }
            Ok(first)
        })
    }

    /// Returns the shards that the cluster may merge into the one before, and some that are gone.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn mergeable_shards(&self) -> Result<BTreeSet<u64>> {
        let (snapshot, prefix) = (self.snapshot(), [HOLD_PREFIX, MERGEABLE].concat());
        let mut all = BTreeSet::new();
        for row in snapshot.scan(&catalogue(), KeyRange::prefix(&prefix)) {
            all.extend(row?.key()[prefix.len()..].try_into().map(u64::from_be_bytes));
        }
        Ok(all)
    }

    /// Removes shards that are gone from the [`Db::mergeable_shards`].
    ///
    /// # Errors
    /// As [`crate::Transaction::commit`].
    pub fn forget_shards(&self, gone: &[u64]) -> Result<()> {
        self.transact(|txn| {
            gone.iter().try_for_each(|shard| txn.delete(&catalogue(), mergeable_key(*shard)))
        })
    }

    /// As [`Db::outcome`], for a transaction with an [anchor](crate::TransactionBuilder::anchor).
    ///
    /// # Errors
    /// As [`Db::outcome`].
    pub fn outcome_beside(&self, id: TxnId, anchor: Option<&Anchor>) -> Result<Option<Outcome>> {
        let shard = &self.inner().shard;
        let outcome = shard.record(&id, anchor.map(|anchor| &anchor.key[..]))?;
        if outcome == Some(Outcome::Aborted) {
            shard.check_outcome_is_kept(&id)?;
        }
        Ok(outcome)
    }

    /// Makes a commit as durable as a request that repeats it asks for; `None` is the default.
    ///
    /// # Errors
    /// As [`Db::sync`].
    pub fn sync_repeated(&self, ts: Timestamp, durability: Option<Durability>) -> Result<()> {
        let inner = self.inner();
        inner.shard.sync_repeated(ts, durability.unwrap_or(inner.options.durability))
    }

    /// Waits until it is decided how a transaction ends that has promised its part here, together
    /// with the record. Its client may know already that it has committed.
    pub async fn decided_beside(&self, id: TxnId, anchor: Option<&Anchor>) {
        let shard = &self.inner().shard;
        let key = anchor.map(|anchor| &anchor.key[..]);
        poll_fn(|cx| match shard.has_promised_record(&id, key) {
            true => shard.poll_ended(id, cx),
            false => Poll::Ready(()),
        })
        .await;
    }

    /// As [`Db::settle`], for a transaction with an [anchor](crate::TransactionBuilder::anchor).
    ///
    /// # Errors
    /// As [`Db::settle`].
    ///
    /// # Durability
    /// As [`Db::settle`].
    pub fn settle_beside(&self, id: TxnId, anchor: Option<&Anchor>) -> Result<Outcome> {
        let inner = self.inner();
        loop {
            if let Some(record) = self.outcome_beside(id, anchor)? {
                // The transaction may have committed with a weaker durability.
                self.sync()?;
                return Ok(record);
            }
            inner.check_id(&id)?;
            let key = anchor.map(|anchor| &anchor.key[..]);
            match inner.shard.give_up(&id, key, inner.stamp_ms()) {
                // The transaction has just committed, or another call has aborted it.
                Err(error) if error.is_retryable() => {}
                Err(error) => return Err(inner.name(error)),
                Ok(()) => return Ok(Outcome::Aborted),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use env::{ManualClock, SimDisk};

    use super::*;

    /// They stayed ahead, which the first shard took for a clock that was set back.
    #[test]
    fn the_commits_of_a_shard_follow_the_time_of_the_cluster_up_to_the_clock() {
        let clock = ManualClock::new(50_000);
        let environment = Environment {
            disk: Arc::new(SimDisk::new()),
            clock: Arc::new(clock.clone()),
            seed: 1,
            has_background: false,
        };
        let whole = Options::new().open_in(environment.clone(), "db").unwrap();
        let db = Db::of_shard(whole.inner().shard.clone(), Options::new(), environment);
        let stamp_after = |told_ms| {
            db.learn_time(Timestamp::from_parts(told_ms, 0));
            clock.advance(100);
            db.inner().stamp_ms()
        };
        assert_eq!(stamp_after(49_000), 49_100);
        assert_eq!(stamp_after(53_000), 50_200);
    }
}
