//! How requests that change something reach the rows: without locks and in one call, or in a
//! transaction.
//!
//! ```text
//!   known rows ──► evaluate ──► one call: these rows are as known, and these writes ──► committed
//!       ▲              │                              │
//!       └── read ◄─────┴─ some are not known          └─ one is not: now it is known; again
//! ```
//!
//! An evaluation goes on when a row is not known, as if there were none, to find out what else has
//! to be read: all of it is then read at once. Its answers and writes do not count.
//!
//! A server remembers the rows that it has read and written lately. What it decides from them holds
//! if they are still the same when the writes take place, which the same call checks. Ranges are
//! read as well: each change of any key also changes the row with the newest revision, so it is
//! enough that this row is still the same. Requests that lose several times against other servers,
//! or that change more than fits into one call, take a transaction with a lock.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use holm_client::{Answer, Batch, KeyRange, Keyspace, Result, Scan, Transaction};

use crate::row::Record;
use crate::store::{HEAD, Store, read, write};

/// Bytes of rows that are remembered.
const KNOWN_BYTES_MAX: usize = 32 << 20;

/// Bytes that a row takes beside its key and value.
const ROW_BYTES: usize = 100;

/// Rows that are read in one call.
const READ_MAX: usize = 256;

/// A keyspace of the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Place {
    Rows,
    Revisions,
    Leases,
    Attached,
    Accounts,
}

impl Store {
    fn keyspace(&self, place: Place) -> &Keyspace {
        match place {
            Place::Rows => &self.rows,
            Place::Revisions => &self.revisions,
            Place::Leases => &self.leases,
            Place::Attached => &self.attached,
            Place::Accounts => &self.accounts,
        }
    }
}

/// A row: its place and its key.
pub(crate) type Row = (Place, Vec<u8>);

/// A range of rows.
pub(crate) type Range = (Place, KeyRange, Values);

/// Whether the users' values are needed. Those of a range may be more than the memory holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Values {
    Needed,
    /// Records may come without them. Only for [`Place::Rows`].
    Unneeded,
}

impl Values {
    pub(crate) fn needed_if(is_needed: bool) -> Values {
        if is_needed { Values::Needed } else { Values::Unneeded }
    }

    /// Returns the rows of a scan.
    async fn collect(self, mut scan: Scan<'_>) -> Result<Vec<(Bytes, Bytes)>> {
        let mut rows = Vec::new();
        while let Some(row) = scan.try_next().await? {
            rows.push(match self {
                Values::Needed => row.into_parts(),
                Values::Unneeded => {
                    let record = Record { value: Vec::new(), ..read(row.value())? };
                    // A copy, because the key may share its memory with values.
                    (Bytes::copy_from_slice(row.key()), write(&record)?.into())
                }
            });
        }
        Ok(rows)
    }
}

/// What has to be read before requests can be evaluated.
#[derive(Default)]
pub(crate) struct Wanted {
    pub(crate) rows: Vec<Row>,
    pub(crate) ranges: Vec<Range>,
}

impl Wanted {
    pub(crate) fn len(&self) -> usize {
        self.rows.len() + self.ranges.len()
    }
}

/// Reads and writes of one transaction.
pub(crate) trait Access {
    /// Returns a row, with the writes of this transaction.
    async fn get(&mut self, place: Place, key: Vec<u8>) -> Result<Option<Bytes>>;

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

/// Returns the row with the newest revision.
pub(crate) fn head_row() -> Row {
    (Place::Revisions, typed::encode(&HEAD))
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
    async fn get(&mut self, place: Place, key: Vec<u8>) -> Result<Option<Bytes>> {
        self.txn.get(self.store.keyspace(place), key).await
    }

    async fn scan(&mut self, (place, keys, values): Range) -> Result<Vec<(Bytes, Bytes)>> {
        values.collect(self.txn.scan(self.store.keyspace(place), keys)).await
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

/// The rows that this server has read and written lately.
#[derive(Default)]
pub(crate) struct Known {
    rows: HashMap<Row, Option<Bytes>>,
    bytes: usize,
    /// Ranges as they are at the newest revision that is known.
    ranges: HashMap<Range, Vec<(Bytes, Bytes)>>,
    /// How often something was read.
    #[cfg(test)]
    pub(crate) reads: usize,
}

impl Known {
    pub(crate) fn has(&self, place: Place, key: &[u8]) -> bool {
        self.rows.contains_key(&(place, key.to_vec()))
    }

    /// Returns the row with the newest revision.
    pub(crate) fn head(&self) -> Option<&[u8]> {
        self.rows.get(&head_row())?.as_deref()
    }

    fn set(&mut self, row: Row, value: Option<Bytes>) {
        if !self.ranges.is_empty() && row == head_row() && self.rows.get(&row) != Some(&value) {
            self.ranges.clear();
        }
        let len = |value: &Option<Bytes>| value.as_ref().map_or(0, Bytes::len);
        self.bytes += row.1.len() + len(&value) + ROW_BYTES;
        let key_bytes = row.1.len();
        if let Some(old) = self.rows.insert(row, value) {
            self.bytes -= key_bytes + len(&old) + ROW_BYTES;
        }
    }

    /// Forgets everything if it is too much. Only between transactions, because one may need all
    /// that it has read.
    pub(crate) fn trim(&mut self) {
        self.ranges = HashMap::new();
        if self.bytes > KNOWN_BYTES_MAX {
            self.forget();
        }
    }

    /// Forgets everything, because others may have changed it.
    pub(crate) fn forget(&mut self) {
        *self = Known::default();
    }

    fn forget_leases(&mut self) {
        for (row, value) in self.rows.extract_if(|(place, _), _| *place == Place::Leases) {
            self.bytes -= row.1.len() + value.map_or(0, |value| value.len()) + ROW_BYTES;
        }
    }

    /// Reads what is wanted: many rows in one call, and all ranges at one moment.
    pub(crate) async fn read(&mut self, store: &Store, wanted: Wanted) -> Result<()> {
        #[cfg(test)]
        {
            self.reads += 1;
        }
        for rows in wanted.rows.chunks(READ_MAX) {
            let batch = rows
                .iter()
                .fold(Batch::new(), |batch, (place, key)| batch.get(store.keyspace(*place), key));
            let answers = store.db.execute(batch).await?.answers;
            for (row, answer) in rows.iter().zip(answers) {
                if let Answer::Value(value) = answer {
                    self.set(row.clone(), value);
                }
            }
        }
        if wanted.ranges.is_empty() {
            return Ok(());
        }
        let now = store.db.snapshot().await?;
        // They hold as long as this row is the same.
        let (place, key) = head_row();
        let head = now.get(store.keyspace(place), &key).await?;
        self.set((place, key), head);
        for range in wanted.ranges {
            // Several requests may want the same.
            let Entry::Vacant(new) = self.ranges.entry(range) else { continue };
            let (place, keys, values) = new.key();
            let rows = values.collect(now.scan(store.keyspace(*place), keys.clone())).await?;
            new.insert(rows);
        }
        Ok(())
    }

    /// Begins a transaction on these rows. It adds those that are not known to `wanted`.
    pub(crate) fn draft<'k>(&'k self, wanted: &'k mut Wanted) -> Draft<'k> {
        Draft { known: self, wanted, writes: Vec::new(), last: HashMap::new() }
    }

    /// Writes what was decided from known rows, if those are still the same; returns whether they
    /// were.
    pub(crate) async fn commit(
        &mut self,
        store: &Store,
        read: Vec<Row>,
        writes: Vec<(Row, Option<Vec<u8>>)>,
    ) -> Result<bool> {
        let mut batch = Batch::new().label("etcd");
        for row in &read {
            let expected = self.rows.get(row).cloned().flatten();
            batch = batch.check(store.keyspace(row.0), &row.1, expected.as_deref());
        }
        for ((place, key), value) in &writes {
            let keyspace = store.keyspace(*place);
            batch = match value {
                Some(value) => batch.put(keyspace, key, value),
                None => batch.delete(keyspace, key),
            };
        }
        let executed = match store.db.execute(batch).await {
            Ok(executed) => executed,
            Err(error) => {
                // It may have taken place.
                self.forget();
                return Err(error);
            }
        };
        if let Some(failed) = executed.failed_check {
            let actual = executed.answers.into_iter().nth(failed);
            if let (Some(row), Some(Answer::Value(value))) = (read.into_iter().nth(failed), actual)
            {
                if row.0 == Place::Leases {
                    // Others were probably renewed, too, and each would cost an attempt.
                    self.forget_leases();
                }
                self.set(row, value);
            }
            return Ok(false);
        }
        for (row, value) in writes {
            self.set(row, value.map(Bytes::from));
        }
        Ok(true)
    }
}

/// A transaction on known rows, before it is sent.
pub(crate) struct Draft<'k> {
    known: &'k Known,
    wanted: &'k mut Wanted,
    writes: Vec<(Row, Option<Vec<u8>>)>,
    /// The number of the last write of each row.
    last: HashMap<Row, usize>,
}

impl Draft<'_> {
    /// Returns the last write of each row.
    pub(crate) fn into_writes(self) -> Vec<(Row, Option<Vec<u8>>)> {
        let is_last = |(number, (row, _)): &(usize, (Row, _))| self.last.get(row) == Some(number);
        self.writes.into_iter().enumerate().filter(is_last).map(|(_, write)| write).collect()
    }
}

impl Access for Draft<'_> {
    async fn get(&mut self, place: Place, key: Vec<u8>) -> Result<Option<Bytes>> {
        let row = (place, key);
        if let Some(number) = self.last.get(&row) {
            return Ok(self.writes[*number].1.clone().map(Bytes::from));
        }
        let known = self.known.rows.get(&row);
        if known.is_none() {
            self.wanted.rows.push(row);
        }
        Ok(known.cloned().flatten())
    }

    async fn scan(&mut self, range: Range) -> Result<Vec<(Bytes, Bytes)>> {
        let Some(rows) = self.known.ranges.get(&range) else {
            self.wanted.ranges.push(range);
            return Ok(Vec::new());
        };
        let is_in = |(written, key): &&Row| *written == range.0 && range.1.contains(key);
        let written: Vec<&Row> = self.last.keys().filter(is_in).collect();
        if written.is_empty() {
            return Ok(rows.clone());
        }
        let mut rows: BTreeMap<Bytes, Bytes> = rows.iter().cloned().collect();
        for row in written {
            match &self.writes[self.last[row]].1 {
                Some(value) => _ = rows.insert(row.1.clone().into(), value.clone().into()),
                None => _ = rows.remove(&row.1[..]),
            }
        }
        Ok(rows.into_iter().collect())
    }

    fn unknown(&self) -> usize {
        self.wanted.len()
    }

    fn set(&mut self, place: Place, key: Vec<u8>, value: Option<Vec<u8>>) -> Result<()> {
        self.last.insert((place, key.clone()), self.writes.len());
        self.writes.push(((place, key), value));
        Ok(())
    }

    fn mark(&mut self) -> usize {
        self.writes.len()
    }

    fn back_to(&mut self, mark: usize) -> Result<()> {
        if mark < self.writes.len() {
            self.writes.truncate(mark);
            let numbered = self.writes.iter().enumerate();
            self.last = numbered.map(|(number, (row, _))| (row.clone(), number)).collect();
        }
        Ok(())
    }
}
