//! How a transaction locks a range of keys.

use std::task::{Context, Poll, ready};

use base::{KeyRange, KeyspaceId, Timestamp};

use super::Transaction;
use crate::check::{check_locked_ranges, check_range};
use crate::eval::Footprint;
use crate::locks::Claim;
use crate::{ReadSet, Result, WriteSet};

impl Transaction {
    /// Locks all keys of a range of user keys, also those that do not exist. If any has changed,
    /// the snapshot moves forward as in [`Transaction::get_for_update`]. The range is not added to
    /// the read set.
    ///
    /// # Errors
    /// As [`Transaction::get_for_update`]; `Invalid` for too many ranges.
    pub fn lock_range(&mut self, keyspace: KeyspaceId, keys: &KeyRange) -> Result<()> {
        let Some(claim) = self.claim_of(keyspace, keys)? else { return Ok(()) };
        self.lock(&claim.first_key())?;
        while let Some(key) = self.shard.locks().claim(&claim) {
            self.lock(&key)?;
        }
        self.catch_up(&claim).inspect_err(|_| self.finish())
    }

    /// Polls for the locks that [`Transaction::lock_range`] needs, as [`Transaction::poll_lock`].
    ///
    /// # Errors
    /// As [`Transaction::lock_range`].
    pub fn poll_lock_range(
        &mut self,
        keyspace: KeyspaceId,
        keys: &KeyRange,
        cx: &mut Context<'_>,
    ) -> Poll<Result<()>> {
        let Some(claim) = self.claim_of(keyspace, keys)? else { return Poll::Ready(Ok(())) };
        // If it is in line for a later key, this polls for that one.
        ready!(self.poll_acquire(&claim.first_key(), cx))?;
        while let Some(key) = self.shard.locks().claim(&claim) {
            ready!(self.poll_acquire(&key, cx))?;
        }
        Poll::Ready(Ok(()))
    }

    /// Checks that a range may be locked; `None` if it is empty.
    fn claim_of(&self, keyspace: KeyspaceId, keys: &KeyRange) -> Result<Option<Claim>> {
        self.check_writable()?;
        check_range(keys)?;
        if keys.is_empty() {
            return Ok(None);
        }
        let claim = Claim { holder: self.id, keyspace, keys: keys.clone() };
        check_locked_ranges(self.shard.locks().claims_with(&claim))?;
        Ok(Some(claim))
    }

    /// Moves the snapshot behind the commits in a range, also those that were on their way when it
    /// was claimed.
    fn catch_up(&mut self, claim: &Claim) -> Result<()> {
        let own = self.shard.log().keys().cloned().unwrap_or_else(KeyRange::all);
        let (mut reads, none) = (ReadSet::default(), WriteSet::default());
        for range in claim.keyspace.ranges(&claim.keys).filter(|range| range.overlaps(&own)) {
            reads.add_range(range.common(&own));
        }
        self.wait_settled_at(reads.ranges(), Timestamp::MAX)?;
        let footprint = Footprint { reads: &reads, writes: &none, blind: false, record: None };
        if let Some(hidden) = self.shard.sequencer().hidden_conflict(footprint) {
            self.shard.wait_visible(hidden)?;
        }
        self.look(footprint)?.map_or(Ok(()), |newer| self.move_forward(&newer.key))
    }
}
