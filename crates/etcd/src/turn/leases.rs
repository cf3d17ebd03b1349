//! The rows of leases, and the lists of the keys that end with them.

use bytes::Bytes;

use super::{Done, Turn};
use crate::access::{Access, Place, Values};
use crate::attached::{LATER, OUTDATED};
use crate::row::Lease;
use crate::store::{read, write};

/// Seconds of a lease that is lost while its keys are not. Its own time is not known, and
/// ending too late is the lesser harm.
pub(crate) const LOST_LEASE: i64 = 3600;

impl<A: Access> Turn<'_, A> {
    pub(super) async fn lease(&mut self, id: i64) -> Done<Option<Lease>> {
        let row = self.rows.get(Place::Leases, &typed::encode(&id)).await?;
        Ok(row.map(|bytes| read(&bytes)).transpose()?)
    }

    /// Returns a lease that can be renewed, and get keys.
    pub(super) async fn live_lease(&mut self, id: i64) -> Done<Option<Lease>> {
        Ok(self.lease(id).await?.filter(|lease| !lease.is_ending))
    }

    /// Returns the keys that a lease lists, each with the value of its row.
    pub(super) async fn attached(
        &mut self,
        lease: i64,
        values: Values,
    ) -> Done<Vec<(Vec<u8>, Bytes)>> {
        let rows = self.rows.scan((Place::Attached, typed::prefix(&lease), values)).await?;
        let key_of = |row: &[u8]| Some(typed::decode::<(i64, Vec<u8>)>(row).ok()?.1);
        Ok(rows.into_iter().filter_map(|(row, value)| Some((key_of(&row)?, value))).collect())
    }

    /// Ends a lease, and deletes its keys before, in several transactions if they are too many.
    pub(super) async fn end_lease(&mut self, id: i64) -> Done<()> {
        for (key, mark) in self.attached(id, Values::Marks { keys_max: self.ended_max }).await? {
            if mark == LATER {
                self.is_partial = true;
                let ending = self.lease(id).await?.map(|lease| Lease { is_ending: true, ..lease });
                let ending = ending.as_ref().map(write).transpose()?;
                return Ok(self.rows.set(Place::Leases, typed::encode(&id), ending)?);
            }
            // Marks do not know this transaction's writes. A key that it has changed counts as
            // attached, which defers the request to the next one.
            match mark != OUTDATED || self.changed.contains(&key) {
                true => self.remove(key, id)?,
                false => self.detach(id, &key)?,
            }
        }
        self.rows.set(Place::Leases, typed::encode(&id), None)?;
        Ok(())
    }

    async fn has_lease(&mut self, key: &[u8], lease: i64) -> Done<bool> {
        Ok(self.record(key).await?.is_some_and(|record| record.lease == lease))
    }

    pub(super) async fn reattach(&mut self, lease: i64, key: &[u8]) -> Done<()> {
        // Another server has done all of it.
        if self.head.unmatched == 0 {
            return Ok(());
        }
        if self.has_lease(key, lease).await? {
            if self.lease(lease).await?.is_none() {
                let row = write(&Lease::new(LOST_LEASE))?;
                self.rows.set(Place::Leases, typed::encode(&lease), Some(row))?;
            }
            self.attach(lease, key)?;
        } else {
            self.detach(lease, key)?;
        }
        self.head.unmatched += 1;
        Ok(())
    }

    pub(super) fn attach(&mut self, lease: i64, key: &[u8]) -> Done<()> {
        if lease != 0 {
            let key = typed::encode(&(lease, key.to_vec()));
            self.rows.set(Place::Attached, key, Some(Vec::new()))?;
        }
        Ok(())
    }

    pub(super) fn detach(&mut self, lease: i64, key: &[u8]) -> Done<()> {
        if lease != 0 {
            let key = typed::encode(&(lease, key.to_vec()));
            self.rows.set(Place::Attached, key, None)?;
        }
        Ok(())
    }
}
