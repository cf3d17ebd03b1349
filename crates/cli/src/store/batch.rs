//! Records that are committed together.

use std::time::Instant;

use base::Portion;
use holm::{Durability, Error};
use transaction::Retry;

use super::{Keyspace, Manner, Store, Transaction};
use crate::exit::Result;

/// Maximum number of records in a batch: enough that the cost of a commit hardly matters.
const RECORDS_MAX: usize = 1000;

/// A key and its value; none deletes the key.
type Record = (Vec<u8>, Option<Vec<u8>>);

/// Records that are committed together, and their destination.
pub(crate) struct Batch<'a> {
    db: &'a Store,
    keyspace: Keyspace,
    label: &'static str,
    records: Vec<Record>,
    bytes: usize,
    portion: Portion,
}

impl<'a> Batch<'a> {
    pub(crate) fn new(db: &'a Store, keyspace: Keyspace, label: &'static str) -> Batch<'a> {
        let records = Vec::with_capacity(RECORDS_MAX);
        Batch { db, keyspace, label, records, bytes: 0, portion: Portion::default() }
    }

    pub(crate) fn push(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.bytes += key.len() + value.len();
        self.records.push((key, Some(value)));
    }

    pub(crate) fn delete(&mut self, key: Vec<u8>) {
        self.bytes += key.len();
        self.records.push((key, None));
    }

    pub(crate) fn is_local(&self) -> bool {
        matches!(self.db, Store::Directory(_))
    }

    pub(crate) fn is_full(&self) -> bool {
        self.records.len() >= RECORDS_MAX || self.bytes >= self.portion.bytes()
    }

    /// Commits the records, together with what `with` writes. If they are in several shards, each
    /// shard has its part of them first, and then `with` writes.
    ///
    /// # Durability
    /// As requested. With `Buffered`, a crash may lose whole batches, the newest first. A commit
    /// with `Sync` makes all earlier ones durable as well, since there is one log.
    pub(crate) fn commit(
        &mut self,
        durability: Durability,
        with: impl Fn(&mut Transaction) -> Result,
    ) -> Result {
        let mut records = std::mem::take(&mut self.records);
        let (bytes, began) = (std::mem::take(&mut self.bytes), Instant::now());
        if !self.write(&records, durability, &with)? {
            // Records with the same key stay in their order.
            records.sort_by(|(a, _), (b, _)| a.cmp(b));
            self.write_parts(&records, durability)?;
            self.write(&[], durability, &with)?;
        }
        self.portion.took(bytes, began.elapsed());
        records.clear();
        self.records = records;
        Ok(())
    }

    fn write_parts(&self, records: &[Record], durability: Durability) -> Result {
        if records.is_empty() || self.write(records, durability, &|_| Ok(()))? {
            return Ok(());
        }
        let (lower, upper) = records.split_at(records.len() / 2);
        self.write_parts(lower, durability)?;
        self.write_parts(upper, durability)
    }

    /// Writes records in one transaction, again if it ends with a conflict: it took too long in
    /// several shards, and others have waited. Returns false if the records are in several shards
    /// of nodes with an older program, and nothing was written.
    fn write(
        &self,
        records: &[Record],
        durability: Durability,
        with: &impl Fn(&mut Transaction) -> Result,
    ) -> Result<bool> {
        let manner = Manner { durability: Some(durability), ..Manner::of(self.label) };
        let mut retry = Retry::default();
        loop {
            let mut txn = self.db.begin(manner);
            for (key, value) in records {
                match value {
                    Some(value) => txn.put(&self.keyspace, key, value)?,
                    None => txn.delete(&self.keyspace, key)?,
                }
            }
            with(&mut txn)?;
            match txn.commit() {
                Ok(_) => return Ok(true),
                Err(Error::SeveralShards { .. }) => return Ok(false),
                Err(error) => std::thread::sleep(retry.failed(error, |longest| longest - 1)?),
            }
        }
    }
}
