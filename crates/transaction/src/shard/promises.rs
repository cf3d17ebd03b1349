//! The parts that transactions over several shards have promised to commit in this one.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use base::{KeyRange, Timestamp, key};
use bytes::Bytes;
use storage::sync::{Ordering, lock};

use super::Shard;
use crate::Result;
use crate::log::Appended;
use crate::record::TxnId;
use crate::sequencer::{Part, Promise};
use crate::transaction::PendingCommit;

/// One part of a transaction over several shards in so many has a key kept, up to a number of keys.
const PARTS_SAMPLED_EVERY: u64 = 32;
const PART_KEYS_MAX: usize = 512;

impl Shard {
    /// Takes over the promises of an earlier leader, before the first transaction. `driver` is
    /// woken when [`Shard::take_wanted`] has something new.
    pub fn adopt(&self, promises: impl Iterator<Item = Promise>, driver: &Waker) {
        self.sequencer.adopt(promises, driver);
    }

    /// Ends the promise of a transaction, which has committed at the timestamp `at`, or not at all.
    /// `append` adds the end to the log with the timestamp that it gets there. Returns `None` if
    /// there is no such promise any more.
    ///
    /// # Errors
    /// Errors of `append`; the promise lasts then.
    pub fn end_promise(
        self: &Arc<Self>,
        txn: &TxnId,
        at: Option<Timestamp>,
        append: impl FnOnce(Timestamp) -> storage::Result<Appended>,
    ) -> Result<Option<PendingCommit>> {
        if self.parts().is_multiple_of(PARTS_SAMPLED_EVERY) {
            self.sample_part(txn);
        }
        let ended = self.sequencer.end_promise(txn, at, append)?;
        self.parts.fetch_add(u64::from(ended.is_some()), Ordering::Relaxed);
        Ok(ended.map(|commit| PendingCommit::new(self.clone(), commit)))
    }

    /// Returns the promise of a transaction, and true if it is known to last; `None` if there is
    /// none.
    pub fn promise_of(&self, txn: &TxnId) -> Option<(Promise, bool)> {
        self.has_promises().then(|| self.sequencer.promise_of(txn))?
    }

    /// Asks that a transaction with a promise here be decided at once, without the node that drives
    /// it.
    pub fn hurry(&self, txn: &TxnId) {
        self.sequencer.hurry(txn);
    }

    /// Returns true if commits in this shard alone were woken by the end of a promise, since the
    /// last call.
    pub fn take_woken(&self) -> bool {
        self.sequencer.take_woken()
    }

    /// Returns the transactions that are to be decided at once, each of them once.
    pub fn take_hurried(&self) -> Vec<TxnId> {
        self.sequencer.take_hurried()
    }

    /// Records that a promise is late: new ones wait no longer for the writers behind it.
    pub fn note_late(&self, txn: &TxnId) {
        self.sequencer.note_late(txn);
    }

    /// Returns the promises that are late.
    pub fn late_promises(&self) -> Vec<Promise> {
        self.sequencer.late_promises()
    }

    /// Records that something waits for the ends of some promises, other than in a call of this
    /// shard.
    pub fn want_ends(&self, is_it: impl Fn(&Promise) -> bool) {
        self.sequencer.want_ends(is_it);
    }

    /// Returns the promised parts for whose ends something waits, each of them once.
    pub fn take_wanted(&self) -> Vec<Arc<Part>> {
        self.sequencer.take_wanted()
    }

    /// Returns true if a transaction has a promise here for whose end nothing waits.
    pub fn can_end_later(&self, txn: &TxnId) -> bool {
        self.sequencer.can_end_later(txn)
    }

    /// Returns true if a transaction has promised its part here, with the record of its outcome.
    pub fn has_promised_record(&self, txn: &TxnId, anchor: Option<&[u8]>) -> bool {
        let record = || self.log.records().key(txn, anchor);
        self.promise_of(txn).is_some_and(|(promise, _)| promise.part.writes.contains(&record()))
    }

    /// Polls until a transaction has no promise here.
    pub fn poll_ended(&self, txn: TxnId, cx: &mut Context<'_>) -> Poll<()> {
        self.sequencer.poll_ended(txn, cx)
    }

    /// Returns true if a transaction that writes in several shards has promised to write here, and
    /// has not ended.
    pub fn has_promises(&self) -> bool {
        self.sequencer.has_promises()
    }

    /// Polls until it is decided what some ranges of keys contain at a visible timestamp:
    /// transactions that write in several shards may have promised to write there, and turn out to
    /// be older.
    ///
    /// # Errors
    /// `LogFailed`.
    pub fn poll_settled(
        &self,
        ranges: &[KeyRange],
        ts: Timestamp,
        cx: &mut Context<'_>,
    ) -> Poll<Result<()>> {
        self.sequencer.poll_settled(ranges, ts, cx)
    }

    /// Returns how many transactions over several shards have ended their part in this one.
    pub fn parts(&self) -> u64 {
        self.parts.load(Ordering::Relaxed)
    }

    /// Returns a key of some of those parts since the last call, for splits by load.
    pub fn take_part_keys(&self) -> Vec<Bytes> {
        std::mem::take(&mut *lock(&self.part_keys))
    }

    fn sample_part(&self, txn: &TxnId) {
        let Some((Promise { part, .. }, _)) = self.promise_of(txn) else { return };
        let mut written = part.writes.iter().map(|(key, _)| key);
        let mut keys = lock(&self.part_keys);
        if keys.len() < PART_KEYS_MAX {
            let first = written.find(|key| key::decode(key).is_some());
            keys.extend(first.map(|key| Bytes::copy_from_slice(key)));
        }
    }
}
