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
    /// Rows may be empty.
    OnlyKeys,
    /// [Marks](crate::attached) in their place. Only for [`Place::Attached`].
    Marks {
        keys_max: usize,
    },
}

impl Values {
    pub(crate) fn needed_if(is_needed: bool) -> Values {
        if is_needed { Values::Needed } else { Values::Unneeded }
    }
}

/// Bytes that a row takes in memory beside its key and value.
pub(crate) const ROW_BYTES: usize = 100;

/// The rows of a range, as far as they are read.
pub(crate) struct Reading<'s> {
    /// `None` after the last row.
    scan: Option<Scan<'s>>,
    values: Values,
    pub(crate) rows: Vec<(Bytes, Bytes)>,
    pub(crate) bytes: usize,
}

impl<'s> Reading<'s> {
    pub(crate) fn new(scan: Scan<'s>, values: Values) -> Reading<'s> {
        let scan = Some(if values == Values::OnlyKeys { scan.keys_only() } else { scan });
        Reading { scan, values, rows: Vec::new(), bytes: 0 }
    }

    /// Reads on until the range ends, or its rows take so many bytes.
    pub(crate) async fn up_to(mut self, bytes_max: usize) -> Result<Reading<'s>> {
        while let Some(scan) = self.scan.as_mut().filter(|_| self.bytes < bytes_max) {
            let Some(row) = scan.try_next().await? else {
                self.scan = None;
                break;
            };
            // A copy, because the key may share its memory with values.
            let key = || Bytes::copy_from_slice(row.key());
            let (key, value) = match self.values {
                Values::Needed | Values::Marks { .. } => row.into_parts(),
                Values::OnlyKeys => (key(), Bytes::new()),
                Values::Unneeded => {
                    let record = Record { value: Vec::new(), ..record_of(row.key(), row.value())? };
                    (key(), write(&record)?.into())
                }
            };
            self.bytes += key.len() + value.len() + ROW_BYTES;
            self.rows.push((key, value));
        }
        Ok(self)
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

    /// Remembers the writes so far, before each request.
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
        let scan = self.txn.scan(self.store.keyspace(place), keys);
        let mut rows = Reading::new(scan, values).up_to(usize::MAX).await?.rows;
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
