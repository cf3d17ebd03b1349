//! Transactions that read and write in several shards, in one of them: promises, and what waits for
//! them ([`crate::sequencer`]).

use std::sync::Arc;
use std::task::{Context, Poll};

use base::{KeyRange, Timestamp};
use bytes::Bytes;

use super::{PendingCommit, Transaction};
use crate::check::check_label;
use crate::eval::Footprint;
use crate::log::Appended;
use crate::record::{TxnId, committed_widely};
use crate::sequencer::{Part, Placed, Request};
use crate::{Error, Result};

impl Transaction {
    /// Records that other shards have promised to commit their parts, each with one of these keys,
    /// and all at or before a timestamp: the commit gets a later one. If they are promising them
    /// only now, the transaction is promised here, too.
    pub fn set_promised(&mut self, after: Timestamp, keys: &[Bytes]) {
        (self.promised, self.promised_at) = (keys.to_vec(), after);
    }

    /// Returns true if it may depend on how other transactions end what this one reads, because
    /// they write in several shards.
    pub fn may_be_unsettled(&self) -> bool {
        self.shard.has_promises()
    }

    /// Polls until it is decided what some ranges of keys contain for this transaction.
    ///
    /// # Errors
    /// `LogFailed`.
    pub fn poll_settled(&mut self, ranges: &[KeyRange], cx: &mut Context<'_>) -> Poll<Result<()>> {
        self.shard.poll_settled(ranges, self.read_ts(), cx)
    }

    /// Checks that nothing that it has read here has a newer version, visible or not, or was taken
    /// back by a crash.
    ///
    /// # Errors
    /// `Conflict`; disk errors.
    pub fn check_reads(&self) -> Result<()> {
        let (reads, none) = (self.reads.borrow(), crate::WriteSet::default());
        let own = self.shard.log().keys().and_then(|keys| reads.within(keys));
        let reads = own.as_ref().unwrap_or(&reads);
        let footprint = Footprint { reads, writes: &none, blind: false, record: None };
        self.look_at_reads(footprint)?.map_or(Ok(()), |newer| {
            let sequencer = self.shard.sequencer();
            Err(sequencer.conflict(self.read_ts(), &newer.key, newer.touched, newer.ts))
        })
    }

    /// Moves its snapshot forward, if the timestamp is later. The caller knows that what it has
    /// read is the same there.
    ///
    /// # Errors
    /// `InTheFuture`.
    pub fn skip_to(&mut self, ts: Timestamp) -> Result<()> {
        if ts > self.read_ts() {
            self.pin = self.shard.pin_at(ts)?;
        }
        Ok(())
    }

    /// As [`Transaction::poll_settled`], for a thread that may wait.
    ///
    /// # Errors
    /// `LogFailed`; `Finished` if the wait was interrupted.
    pub fn wait_settled(&self, ranges: &[KeyRange]) -> Result<()> {
        self.wait_settled_at(ranges, self.read_ts())
    }

    pub(super) fn wait_settled_at(&self, ranges: &[KeyRange], ts: Timestamp) -> Result<()> {
        self.shard.sequencer().wait_settled(ranges, ts, self.options.interrupt.as_ref())
    }

    pub(super) fn is_promised(&self) -> bool {
        !self.promised.is_empty()
    }

    /// Has the transaction wait for one whose promise blocks it.
    pub(super) fn blocked_by(mut self, blocker: TxnId) -> Transaction {
        match self.options.id.filter(|_| self.is_promised()) {
            Some(own) => self.avoid_cycle(own, blocker),
            None => self.shard.sequencer().await_promise(&blocker),
        }
        self.waits_for = Some(blocker);
        self
    }

    /// Called before a transaction waits that may hold promises in other shards. In a cycle of such
    /// waits, an older transaction waits for a younger one somewhere. So that one is decided at
    /// once: it commits if all its parts are promised, and is given up if not ("wound-wait").
    ///
    /// The waiting one cannot be given up instead ("wait-die"): promises last a moment beyond the
    /// acknowledgement, so a program would conflict with its own last commit.
    fn avoid_cycle(&self, own: TxnId, blocker: TxnId) {
        if own < blocker {
            self.shard.hurry(&blocker);
        }
    }

    /// Promises to commit this part of a transaction over several shards, if the transaction does.
    /// `append` adds the promise to the log with its timestamp. Returns `None` if it would have to
    /// wait for the outcome of another transaction.
    ///
    /// The promise lasts until [`crate::Shard::end_promise`], and is the same if it was made
    /// before. Its timestamp is that of the pending commit: the transaction may commit from then
    /// on.
    ///
    /// After [`Transaction::set_promised`] the part has the record, which the end writes. There
    /// must be no record of the transaction. Returns `None` also if one has just come.
    ///
    /// With `is_at_once`, the transaction commits as soon as all its parts are promised like this.
    ///
    /// # Errors
    /// As [`Transaction::commit_pending`].
    pub fn promise(
        mut self,
        txn: TxnId,
        anchor: Option<Bytes>,
        is_at_once: bool,
        wall_ms: u64,
        append: impl FnOnce(Timestamp, &Part) -> storage::Result<Appended>,
    ) -> Result<Option<PendingCommit>> {
        self.check_open()?;
        check_label(self.options.label.as_deref())?;
        self.shard.check_room()?;
        let record = (!self.promised.is_empty())
            .then(|| self.shard.log().records().key(&txn, anchor.as_deref()));
        // A repeated commit looks for the record above the start of its name.
        let after = if record.is_some() { txn.start } else { Timestamp::ZERO };
        self.check_time(after, wall_ms)?;
        self.check_keys(record.as_ref())?;
        if let Some(record) = &record {
            let value = committed_widely(anchor.as_deref().unwrap_or_default(), &self.promised);
            self.writes.write(record.clone(), Some(value.into()))?;
        }
        let part = Arc::new(Part {
            txn,
            anchor,
            is_at_once,
            label: self.options.label.clone(),
            reads: self.reads.take(),
            writes: Arc::new(std::mem::take(&mut self.writes)),
        });
        // A late message may promise again what has been written long ago. That does no harm: the
        // promise ends without effect, because the transaction has committed before it.
        let blind = part.reads.is_empty() && !self.read_untracked.get();
        let record = record.as_ref();
        let footprint = Footprint { reads: &part.reads, writes: &part.writes, blind, record };
        let request = Request {
            read_ts: self.read_ts(),
            after,
            footprint,
            writes: Arc::default(),
            label: part.label.clone(),
            needs_sync: true,
            owner: None,
            promise: Some(part.clone()),
        };
        let shard = self.shard.clone();
        let look = || self.look(footprint);
        let promised = shard.sequencer().commit(request, wall_ms, look, |_, ts| append(ts, &part));
        match promised {
            Ok(Placed::Ordered(commit, _)) => Ok(Some(PendingCommit::new(shard, commit))),
            Ok(Placed::Promised(ts)) => {
                Ok(Some(PendingCommit { shard, ts, commit: None, is_repetition: true }))
            }
            Ok(Placed::Blocked(blocker)) => {
                self.avoid_cycle(txn, blocker);
                Ok(None)
            }
            Err(Error::Conflict(conflict)) if conflict.winner_ts > shard.visible() => Ok(None),
            Err(Error::Conflict(_))
                if record.is_some() && shard.record(&txn, part.anchor.as_deref())?.is_some() =>
            {
                Ok(None)
            }
            Err(error) => Err(shard.take_note(error)),
        }
    }
}
