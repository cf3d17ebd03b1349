//! The rows that a server remembers, so that requests change them without locks and in one call.
//!
//! ```text
//!   known rows ──► evaluate ──► one call: these rows are as known, and these writes ──► committed
//!       ▲              │                              │
//!       └── read ◄─────┴─ some are not known          └─ one is not: the rest is read; again
//! ```
//!
//! An evaluation goes on when a row is not known, as if there were none, to find out what else has
//! to be read: all of it is then read at once. Its answers and writes do not count.
//!
//! A server remembers the rows that it has read and written lately. What it decides from them holds
//! if they are still the same when the writes take place, which the same call checks. Ranges are
//! read as well: each change of any key also changes the row with the newest revision, so it is
//! enough that this row is still the same.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::{Index, IndexMut};

use bytes::Bytes;
use futures_util::future::try_join_all;
use holm_client::{Answer, Batch, Durability, Result};

use crate::access::{Access, Place, ROW_BYTES, Range, Reading, Values};
use crate::attached::next_part;
use crate::store::{HEAD, Store};

/// Bytes of rows that are remembered.
const KNOWN_BYTES_MAX: usize = 32 << 20;

/// Bytes of ranges, read or answered, from which on requests wait for the next transaction.
pub(crate) const RANGE_BYTES_MAX: usize = if cfg!(test) { 2 << 20 } else { 16 << 20 };

/// Rows that are read in one call.
const READ_MAX: usize = 256;

/// Ranges that are read at once: each lease that ends has one, and all writes wait meanwhile.
const SCANS_AT_ONCE: usize = 32;

/// A row: its place, its key and its value. Both are shared with the call that writes them.
type Row = (Place, Bytes, Option<Bytes>);

/// Something for each of some rows.
struct ByKey<V>([HashMap<Bytes, V>; Place::ALL.len()]);

impl<V> Default for ByKey<V> {
    fn default() -> ByKey<V> {
        ByKey(Place::ALL.map(|_| HashMap::new()))
    }
}

impl<V> Index<Place> for ByKey<V> {
    type Output = HashMap<Bytes, V>;

    fn index(&self, place: Place) -> &HashMap<Bytes, V> {
        &self.0[place as usize]
    }
}

impl<V> IndexMut<Place> for ByKey<V> {
    fn index_mut(&mut self, place: Place) -> &mut HashMap<Bytes, V> {
        &mut self.0[place as usize]
    }
}

/// Returns the key of the row with the newest revision, in [`Place::Revisions`].
fn head_key() -> Vec<u8> {
    typed::encode(&HEAD)
}

/// What has to be read before requests can be evaluated.
#[derive(Default)]
pub(crate) struct Wanted {
    pub(crate) rows: Vec<(Place, Vec<u8>)>,
    /// In the order of the requests.
    pub(crate) ranges: Vec<Range>,
    /// The number of the request that wants the first range, from 1, among those evaluated.
    pub(crate) first_request: usize,
    /// How many of the ranges that request wants, if a later one was evaluated.
    pub(crate) of_first: Option<usize>,
}

impl Wanted {
    pub(crate) fn len(&self) -> usize {
        self.rows.len() + self.ranges.len()
    }
}

/// The rows that this server has read and written lately.
#[derive(Default)]
pub(crate) struct Known {
    rows: ByKey<Option<Bytes>>,
    bytes: usize,
    /// Ranges as they are at the newest revision that is known.
    ranges: HashMap<Range, Vec<(Bytes, Bytes)>>,
    /// Number of rows that were read as ranges for this transaction.
    pub(crate) scanned: usize,
    /// Bytes of `ranges`.
    range_bytes: usize,
    /// How often something was read.
    #[cfg(test)]
    pub(crate) reads: usize,
}

impl Known {
    pub(crate) fn has(&self, place: Place, key: &[u8]) -> bool {
        self.rows[place].contains_key(key)
    }

    /// Returns the row with the newest revision.
    pub(crate) fn head(&self) -> Option<&Bytes> {
        self.rows[Place::Revisions].get(&head_key()[..])?.as_ref()
    }

    fn set(&mut self, (place, key, value): Row) {
        let is_head = || place == Place::Revisions && key == head_key();
        if !self.ranges.is_empty() && is_head() && self.rows[place].get(&key) != Some(&value) {
            (self.ranges, self.range_bytes) = (HashMap::new(), 0);
        }
        let len = |value: &Option<Bytes>| value.as_ref().map_or(0, Bytes::len);
        let key_bytes = key.len();
        self.bytes += key_bytes + len(&value) + ROW_BYTES;
        if let Some(old) = self.rows[place].insert(key, value) {
            self.bytes -= key_bytes + len(&old) + ROW_BYTES;
        }
    }

    /// Forgets everything if it is too much. Only between transactions, because one may need all
    /// that it has read.
    pub(crate) fn trim(&mut self) {
        (self.ranges, self.range_bytes, self.scanned) = (HashMap::new(), 0, 0);
        if self.bytes > KNOWN_BYTES_MAX {
            self.forget();
        }
    }

    /// Forgets everything, because others may have changed it.
    pub(crate) fn forget(&mut self) {
        *self = Known::default();
    }

    fn forget_leases(&mut self) {
        for (key, value) in self.rows[Place::Leases].drain() {
            self.bytes -= key.len() + value.map_or(0, |value| value.len()) + ROW_BYTES;
        }
    }

    /// Returns true if further ranges should be left to the next transaction.
    pub(crate) fn is_full(&self) -> bool {
        self.range_bytes >= RANGE_BYTES_MAX
    }

    /// Reads what is wanted: many rows in one call, and all ranges at one moment. It stops at the
    /// range that makes it [full](Known::is_full); after that it reads all that it is asked for.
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
            for ((place, key), answer) in rows.iter().zip(answers) {
                if let Answer::Value(value) = answer {
                    self.set((*place, Bytes::copy_from_slice(key), value));
                }
            }
        }
        if wanted.ranges.is_empty() {
            return Ok(());
        }
        let bytes_max = if self.is_full() { usize::MAX } else { RANGE_BYTES_MAX };
        let now = store.db.snapshot().await?;
        // They hold as long as this row is the same.
        let (place, key) = (Place::Revisions, head_key());
        let head = now.get(store.keyspace(place), &key).await?;
        self.set((place, key.into(), head));
        // Several requests may want the same.
        let (mut new, mut seen) = (wanted.ranges, HashSet::new());
        new.retain(|range| !self.ranges.contains_key(range) && seen.insert(range.clone()));
        for some in new.chunks(SCANS_AT_ONCE) {
            let mut scans = Vec::new();
            for (place, keys, values) in some {
                let reading = Reading::new(now.scan(store.keyspace(*place), keys.clone()), *values);
                // Only a little of each, because the rest of them may be left out.
                scans.push(reading.up_to(RANGE_BYTES_MAX / SCANS_AT_ONCE / 4));
            }
            let mut rows = Vec::new();
            for begun in try_join_all(scans).await? {
                if self.range_bytes < bytes_max {
                    let whole = begun.up_to(usize::MAX).await?;
                    self.range_bytes += whole.bytes;
                    rows.push(whole.rows);
                }
            }
            let mut ending = Vec::new();
            for ((.., values), rows) in some.iter().zip(&mut rows) {
                if let Values::Marks { keys_max } = values {
                    ending.extend(next_part(rows, *keys_max)?);
                }
            }
            store.mark_outdated(ending).await?;
            self.scanned += rows.iter().map(Vec::len).sum::<usize>();
            self.ranges.extend(some.iter().cloned().zip(rows));
            if self.range_bytes >= bytes_max {
                break;
            }
        }
        Ok(())
    }

    /// Begins a transaction on these rows. It adds those that are not known to `wanted`.
    pub(crate) fn draft<'k>(&'k self, wanted: &'k mut Wanted) -> Draft<'k> {
        (wanted.first_request, wanted.of_first) = (0, None);
        let (read, writes, replaced, last) = Default::default();
        Draft { known: self, wanted, read, writes, replaced, last }
    }

    /// Writes what was decided from known rows, if those are still the same; returns whether they
    /// were.
    pub(crate) async fn commit(&mut self, store: &Store, decided: Decided) -> Result<bool> {
        let Decided { read, writes } = decided;
        // Whatever the default is: after a crash, lost revisions would be given again.
        let mut batch = Batch::new().label("etcd").durability(Durability::Sync);
        for (place, key, value) in read.iter().cloned() {
            batch = batch.check_shared(store.keyspace(place), key, value);
        }
        for (place, key, value) in writes.iter().cloned() {
            batch = batch.write_shared(store.keyspace(place), key, value);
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
            let mut unchecked = read.into_iter().skip(failed);
            if let (Some((place, key, _)), Some(Answer::Value(value))) = (unchecked.next(), actual)
            {
                if place == Place::Leases {
                    // Others were probably renewed, too, and each would cost an attempt.
                    self.forget_leases();
                }
                self.set((place, key, value));
            }
            // Each of these that another server has changed would cost an attempt, too.
            let rows = unchecked.map(|(place, key, _)| (place, key.to_vec())).collect();
            self.read(store, Wanted { rows, ..Wanted::default() }).await?;
            return Ok(false);
        }
        writes.into_iter().for_each(|row| self.set(row));
        Ok(true)
    }
}

/// The rows that a transaction depends on, and those that it writes.
pub(crate) struct Decided {
    read: Vec<Row>,
    writes: Vec<Row>,
}

impl Decided {
    /// Returns the number of operations of its call.
    pub(crate) fn len(&self) -> usize {
        self.read.len() + self.writes.len()
    }

    /// Has it take place whatever the newest revision is.
    pub(crate) fn ignore_head(&mut self) {
        self.read.retain(|(place, key, _)| *place != Place::Revisions || *key != head_key());
    }
}

/// A transaction on known rows, before it is sent.
pub(crate) struct Draft<'k> {
    known: &'k Known,
    wanted: &'k mut Wanted,
    read: ByKey<Option<Bytes>>,
    writes: Vec<Row>,
    /// For each write, the number of the one before it of the same row.
    replaced: Vec<Option<usize>>,
    /// The number of the last write of each row, by its place. In order, because ranges need few.
    last: [BTreeMap<Bytes, usize>; Place::ALL.len()],
}

impl Draft<'_> {
    /// Returns the rows that were read, and the last write of each row.
    pub(crate) fn end(self) -> Decided {
        let Draft { read, mut writes, last, .. } = self;
        if last.iter().map(BTreeMap::len).sum::<usize>() < writes.len() {
            let mut numbers = 0..;
            writes.retain(|(place, key, _)| {
                last[*place as usize].get(key).copied() == numbers.next()
            });
        }
        let read = Place::ALL.into_iter().zip(read.0).flat_map(|(place, rows)| {
            rows.into_iter().map(move |(key, value)| (place, key, value))
        });
        Decided { read: read.collect(), writes }
    }
}

impl Access for Draft<'_> {
    async fn get(&mut self, place: Place, key: &[u8]) -> Result<Option<Bytes>> {
        if let Some(number) = self.last[place as usize].get(key) {
            return Ok(self.writes[*number].2.clone());
        }
        let Some((key, value)) = self.known.rows[place].get_key_value(key) else {
            self.wanted.rows.push((place, key.to_vec()));
            return Ok(None);
        };
        self.read[place].insert(key.clone(), value.clone());
        Ok(value.clone())
    }

    async fn scan(&mut self, range: Range) -> Result<Vec<(Bytes, Bytes)>> {
        let Some(rows) = self.known.ranges.get(&range) else {
            self.wanted.ranges.push(range);
            return Ok(Vec::new());
        };
        let (place, keys, _) = range;
        let written = self.last[place as usize].range(keys.start.clone()..);
        let (mut rows, mut merged) = (rows.iter().peekable(), Vec::new());
        for (key, number) in written.take_while(|(key, _)| keys.contains(key)) {
            merged.extend(std::iter::from_fn(|| rows.next_if(|row| row.0 < key)).cloned());
            rows.next_if(|row| row.0 == key);
            merged.extend(self.writes[*number].2.clone().map(|value| (key.clone(), value)));
        }
        merged.extend(rows.cloned());
        Ok(merged)
    }

    fn unknown(&self) -> usize {
        self.wanted.len()
    }

    fn set(&mut self, place: Place, key: Vec<u8>, value: Option<Vec<u8>>) -> Result<()> {
        let key = Bytes::from(key);
        self.replaced.push(self.last[place as usize].insert(key.clone(), self.writes.len()));
        self.writes.push((place, key, value.map(Bytes::from)));
        Ok(())
    }

    fn mark(&mut self) -> usize {
        match self.wanted.ranges.len() {
            0 => self.wanted.first_request += 1,
            ranges => _ = self.wanted.of_first.get_or_insert(ranges),
        }
        self.writes.len()
    }

    fn back_to(&mut self, mark: usize) -> Result<()> {
        let undone = self.writes.drain(mark..).zip(self.replaced.drain(mark..));
        for ((place, key, _), replaced) in undone.rev() {
            match replaced {
                Some(number) => self.last[place as usize].insert(key, number),
                None => self.last[place as usize].remove(&key),
            };
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use base::KeyRange;

    use super::*;

    #[tokio::test]
    async fn a_range_has_the_writes_that_were_not_taken_back() {
        let range = (Place::Rows, KeyRange::from("b".."g"), Values::Needed);
        let (mut known, mut wanted) = (Known::default(), Wanted::default());
        let stored = ["b", "d", "f"].map(|key| (key.into(), "0".into()));
        known.ranges.insert(range.clone(), stored.into());
        let mut draft = known.draft(&mut wanted);
        let mut write = async |back_to: usize, writes: &[(&str, &str)]| {
            draft.back_to(back_to).unwrap();
            for (key, value) in writes {
                let value = (!value.is_empty()).then(|| value.as_bytes().to_vec());
                draft.set(Place::Rows, key.as_bytes().to_vec(), value).unwrap();
            }
            let rows = draft.scan(range.clone()).await.unwrap();
            String::from_iter(rows.iter().flat_map(|(k, v)| [k[0], v[0]]).map(char::from))
        };
        assert_eq!(write(0, &[("a", "1"), ("c", "1"), ("d", "1"), ("g", "1")]).await, "b0c1d1f0");
        assert_eq!(write(4, &[("b", ""), ("c", "2"), ("c", ""), ("e", "2")]).await, "d1e2f0");
        assert_eq!(write(4, &[]).await, "b0c1d1f0");
    }
}
