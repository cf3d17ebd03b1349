//! How requests that change something reach the rows: from those that are [known](crate::known), or
//! in a transaction with a lock. That is for requests that lose several times against other
//! servers, or that change more than fits into one call.

use bytes::Bytes;
use holm_client::{KeyRange, Keyspace, Result, Scan, Transaction};

use crate::attached::next_part;
use crate::read::record_of;
use crate::row::Record;
use crate::store::{Store, write};

/// A keyspace of the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Place {
    Rows,
    Revisions,
    Leases,
    Attached,
    Accounts,
}

impl Place {
    pub(crate) const ALL: [Place; 5] =
        [Place::Rows, Place::Revisions, Place::Leases, Place::Attached, Place::Accounts];
}

impl Store {
    pub(crate) fn keyspace(&self, place: Place) -> &Keyspace {
        match place {
            Place::Rows => &self.rows,
            Place::Revisions => &self.revisions,
            Place::Leases => &self.leases,
            Place::Attached => &self.attached,
            Place::Accounts => &self.accounts,
        }
    }
}

/// A range of rows.
pub(crate) type Range = (Place, KeyRange, Values);

/// Whether the users' values are needed. Those of a range may be more than the memory holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Values {
    Needed,
    /// Records may come without them. Only for [`Place::Rows`].
    Unneeded,
    /// [Marks](crate::attached) in their place. Only for [`Place::Attached`].
    Marks {
        keys_max: usize,
    },
}

impl Values {
    pub(crate) fn needed_if(is_needed: bool) -> Values {
        if is_needed { Values::Needed } else { Values::Unneeded }
    }

    /// Returns the rows of a scan.
    pub(crate) async fn collect(self, mut scan: Scan<'_>) -> Result<Vec<(Bytes, Bytes)>> {
        let mut rows = Vec::new();
        while let Some(row) = scan.try_next().await? {
            rows.push(match self {
                Values::Needed | Values::Marks { .. } => row.into_parts(),
                Values::Unneeded => {
                    let record = Record { value: Vec::new(), ..record_of(row.key(), row.value())? };
                    // A copy, because the key may share its memory with values.
                    (Bytes::copy_from_slice(row.key()), write(&record)?.into())
                }
            });
        }
        Ok(rows)
    }
}

/// Reads and writes of one transaction.
pub(crate) trait Access {
    /// Returns a row, with the writes of this transaction.
    async fn get(&mut self, place: Place, key: &[u8]) -> Result<Option<Bytes>>;

    /// Returns the rows of a range.
    async fn scan(&mut self, range: Range) -> Result<Vec<(Bytes, Bytes)>>;

    /// Returns how many of these reads found nothing because the rows are not known yet.
    fn unknown(&self) -> usize;

    /// Writes or deletes a row.
    fn set(&mut self, place: Place, key: Vec<u8>, value: Option<Vec<u8>>) -> Result<()>;

    /// Remembers the writes so far.
    fn mark(&mut self) -> usize;

    /// Takes back all later writes.
    fn back_to(&mut self, mark: usize) -> Result<()>;
}

/// A transaction of the database.
pub(crate) struct Locked<'t> {
    store: &'t Store,
    txn: &'t mut Transaction,
    savepoint: Option<holm_client::Savepoint>,
}

impl<'t> Locked<'t> {
    pub(crate) fn new(store: &'t Store, txn: &'t mut Transaction) -> Locked<'t> {
        Locked { store, txn, savepoint: None }
    }
}

impl Access for Locked<'_> {
    async fn get(&mut self, place: Place, key: &[u8]) -> Result<Option<Bytes>> {
        self.txn.get(self.store.keyspace(place), key).await
    }

    async fn scan(&mut self, (place, keys, values): Range) -> Result<Vec<(Bytes, Bytes)>> {
        let mut rows = values.collect(self.txn.scan(self.store.keyspace(place), keys)).await?;
        if let Values::Marks { keys_max } = values {
            self.store.mark_outdated(next_part(&mut rows, keys_max)?).await?;
        }
        Ok(rows)
    }

    fn unknown(&self) -> usize {
        0
    }

    fn set(&mut self, place: Place, key: Vec<u8>, value: Option<Vec<u8>>) -> Result<()> {
        let keyspace = self.store.keyspace(place);
        match value {
            Some(value) => self.txn.put(keyspace, key, value),
            None => self.txn.delete(keyspace, key),
        }
    }

    fn mark(&mut self) -> usize {
        self.savepoint = Some(self.txn.savepoint());
        0
    }

    fn back_to(&mut self, _: usize) -> Result<()> {
        self.savepoint.take().map_or(Ok(()), |savepoint| self.txn.rollback_to(savepoint))
    }
}
