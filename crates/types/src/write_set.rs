//! The writes a transaction has buffered, in key order, with savepoints.
//!
//! Writes stay in this buffer until the commit, so a rollback only discards them. A savepoint is a
//! position in an undo list, which is only kept once there is a savepoint.
//!
//! Copied keys and values are stored one after the other in chunks: an allocation for each would
//! take longer than all other work on them here.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};

use base::KeyRange;
use base::key::PREFIX_BYTES;
use base::limits::TRANSACTION_BYTES_MAX;
use bytes::{Bytes, BytesMut};

use crate::sorted::{Sorted, Write};
use crate::{Direction, Error, Result, Value};

/// Serial numbers of savepoints, unique across transactions, so that none accepts another's.
static SAVEPOINTS: AtomicU64 = AtomicU64::new(1);

/// Length at which chunks stop growing, in bytes. A key or value that is kept keeps its chunk.
const CHUNK_BYTES_MAX: usize = 64 << 10;

/// Largest key and value, together, that are copied to chunks, in bytes. For larger ones an
/// allocation costs little beside the copy, and the ends of chunks would be wasted.
const CHUNKED_BYTES_MAX: usize = 4 << 10;

/// Room for the record of an outcome, in bytes. It has a key for each shard of the transaction.
const RECORD_BYTES: usize = 2 << 20;

/// Buffered writes by engine key; `None` deletes.
#[derive(Default, Debug)]
pub struct WriteSet {
    writes: Sorted,
    /// The rest of the last chunk, and that chunk's full length.
    chunk: BytesMut,
    chunk_bytes: usize,
    /// Bytes that were copied to chunks, also those that were overwritten or rolled back since.
    chunked_bytes: usize,
    /// Bytes of all keys and values.
    bytes: usize,
    /// The beginnings of keys that count as longer than they are here, and by how many bytes.
    longer: Vec<([u8; PREFIX_BYTES], usize)>,
    /// What writes since the first savepoint replaced, oldest first.
    undo: Vec<(Bytes, Option<Option<Bytes>>)>,
    /// Keys with an overwritten value in `undo` behind the newest savepoint. No rollback needs
    /// their later ones.
    overwritten: BTreeSet<Bytes>,
    /// The serial number and undo position of each live savepoint, oldest first.
    live: Vec<(u64, usize)>,
    /// One bit for each key: two sets without a common bit have no common key.
    signature: u64,
}

/// A point that a transaction's writes can be rolled back to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Savepoint(u64);

impl WriteSet {
    /// Buffers a write.
    ///
    /// # Errors
    /// `TooLarge` if the transaction would exceed its limit; the buffer is unchanged then.
    #[inline]
    pub fn write(&mut self, key: Bytes, value: Option<Bytes>) -> Result<()> {
        self.write_within(TRANSACTION_BYTES_MAX, key, value)
    }

    /// The same with room for the record of the transaction's outcome, which is no part of what its
    /// program has written.
    ///
    /// # Errors
    /// As [`WriteSet::write`].
    pub fn write_with_record(&mut self, key: Bytes, value: Option<Bytes>) -> Result<()> {
        self.write_within(TRANSACTION_BYTES_MAX + RECORD_BYTES, key, value)
    }

    /// Has the keys with a prefix count as longer, before the first of them is written. A client
    /// buffers keys without their buckets, and must refuse what its server would.
    pub fn count_longer(&mut self, prefix: [u8; PREFIX_BYTES], by: usize) {
        if let Err(place) = self.longer.binary_search_by_key(&prefix, |(known, _)| *known) {
            self.longer.insert(place, (prefix, by));
        }
    }

    fn write_within(&mut self, limit: usize, key: Bytes, value: Option<Bytes>) -> Result<()> {
        let value_bytes = |value: &Option<Bytes>| value.as_ref().map_or(0, Bytes::len);
        let place = self.writes.find(&key);
        let old = place.ok().map(|place| &self.writes.at(place).1);
        let len = counted_len(&self.longer, &key);
        let replaced = old.map_or(0, |old| len + value_bytes(old));
        let bytes = self.bytes - replaced + len + value_bytes(&value);
        if bytes > limit {
            return Err(Error::TooLarge {
                what: "transaction".into(),
                bytes,
                limit,
                advice: "commit it in several transactions".into(),
            });
        }
        if !self.live.is_empty() && (old.is_none() || self.overwritten.insert(key.clone())) {
            self.undo.push((key.clone(), old.cloned()));
        }
        self.bytes = bytes;
        self.signature |= signature_of(&key);
        match place {
            Ok(place) => drop(self.writes.replace(place, value)),
            Err(place) => self.writes.insert(place, (key, value)),
        }
        Ok(())
    }

    /// Copies a key, given in two parts, and a value, for [`WriteSet::write`].
    #[inline]
    pub fn copy(&mut self, prefix: &[u8], key: &[u8], value: &[u8]) -> (Bytes, Bytes) {
        let bytes = prefix.len() + key.len() + value.len();
        // A few keys would keep chunks full of overwritten values.
        let is_wasteful = self.chunked_bytes > 2 * self.bytes;
        // Most transactions have a single write.
        if bytes > CHUNKED_BYTES_MAX || self.is_empty() || is_wasteful {
            return (Bytes::from([prefix, key].concat()), Bytes::copy_from_slice(value));
        }
        if self.chunk.capacity() < bytes {
            self.chunk_bytes = (2 * self.chunk_bytes).min(CHUNK_BYTES_MAX).max(4 * bytes);
            self.chunk = BytesMut::with_capacity(self.chunk_bytes);
        }
        self.chunked_bytes += bytes;
        self.chunk.extend_from_slice(prefix);
        self.chunk.extend_from_slice(key);
        self.chunk.extend_from_slice(value);
        // After all copies, because each split waits until the writes before it are done.
        let key = self.chunk.split_to(bytes - value.len()).freeze();
        (key, self.chunk.split().freeze())
    }

    /// Returns the buffered write of a key: `None` if there is none, `Some(None)` if it deletes.
    pub fn get(&self, key: &[u8]) -> Option<&Option<Bytes>> {
        Some(&self.writes.at(self.writes.find(key).ok()?).1)
    }

    /// Returns true if the key was written.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.writes.find(key).is_ok()
    }

    /// Returns true if nothing was written.
    pub fn is_empty(&self) -> bool {
        self.writes.len() == 0
    }

    /// Returns the number of keys written.
    pub fn len(&self) -> usize {
        self.writes.len()
    }

    /// Returns the bytes of all keys and values.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the approximate memory that the buffer takes, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.bytes + self.writes.len() * size_of::<Write>() + size_of::<WriteSet>()
    }

    /// Returns a word with one bit set for each written key.
    pub fn signature(&self) -> u64 {
        self.signature
    }

    /// Returns the writes in key order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&Bytes, Value<'_>)> + Clone {
        self.writes.iter().map(|(key, value)| (key, as_value(value)))
    }

    /// Returns the writes in key order, as shared bytes; `None` deletes.
    pub fn entries(&self) -> impl ExactSizeIterator<Item = &(Bytes, Option<Bytes>)> {
        self.writes.iter()
    }

    /// Returns the first write at or after (or after) a key that lies before `end`.
    pub fn first(
        &self,
        from: Bound<&[u8]>,
        end: Option<&[u8]>,
    ) -> Option<(&Bytes, &Option<Bytes>)> {
        let (key, value) = self.writes.first(from)?;
        end.is_none_or(|end| &key[..] < end).then_some((key, value))
    }

    /// Returns the last write before (or at) a key that lies at or after `start`.
    pub fn last(&self, start: &[u8], until: Bound<&[u8]>) -> Option<(&Bytes, &Option<Bytes>)> {
        let (key, value) = self.writes.last(until)?;
        (&key[..] >= start).then_some((key, value))
    }

    /// Returns the next write in a range in the given direction, after the key `passed`.
    pub fn next_in(
        &self,
        range: &KeyRange,
        direction: Direction,
        passed: Option<&Bytes>,
    ) -> Option<(&Bytes, &Option<Bytes>)> {
        let after = passed.map(|key| Bound::Excluded(&key[..]));
        match direction {
            Direction::Forward => {
                self.first(after.unwrap_or(Bound::Included(&range.start)), range.end.as_deref())
            }
            Direction::Reverse => {
                let end =
                    range.end.as_ref().map_or(Bound::Unbounded, |end| Bound::Excluded(&end[..]));
                self.last(&range.start, after.unwrap_or(end))
            }
        }
    }

    /// Returns a written key in the range, if there is one.
    pub fn key_in(&self, range: &KeyRange) -> Option<&Bytes> {
        self.first(Bound::Included(&range.start), range.end.as_deref()).map(|(key, _)| key)
    }

    /// Marks the current state, for [`WriteSet::rollback_to`].
    pub fn savepoint(&mut self) -> Savepoint {
        let serial = SAVEPOINTS.fetch_add(1, Ordering::Relaxed);
        self.live.push((serial, self.undo.len()));
        self.overwritten.clear();
        Savepoint(serial)
    }

    /// Releases a savepoint, and keeps the writes since.
    pub fn release(&mut self, savepoint: Savepoint) {
        if let Some(position) = self.position(savepoint) {
            self.live.remove(position);
        }
        if self.live.is_empty() {
            self.undo.clear();
            self.overwritten.clear();
        }
    }

    fn position(&self, savepoint: Savepoint) -> Option<usize> {
        self.live.binary_search_by_key(&savepoint.0, |(serial, _)| *serial).ok()
    }

    /// Returns true if overwritten values are kept.
    pub fn keeps_undo(&self) -> bool {
        !self.live.is_empty() || !self.undo.is_empty()
    }

    /// Discards all writes since the savepoint, which stays valid; later savepoints do not.
    ///
    /// # Errors
    /// `NoSuchSavepoint` if it was rolled back over.
    pub fn rollback_to(&mut self, savepoint: Savepoint) -> Result<()> {
        let position = self.position(savepoint).ok_or(Error::NoSuchSavepoint)?;
        let (_, undo_len) = self.live[position];
        self.live.truncate(position + 1);
        self.overwritten.clear();
        let size = |value: &Option<Bytes>| value.as_ref().map_or(0, Bytes::len);
        for (key, old) in self.undo.drain(undo_len..).rev() {
            let len = counted_len(&self.longer, &key);
            let place = self.writes.find(&key).expect("what may be undone was written");
            let replaced = match old {
                Some(old) => {
                    self.bytes += len + size(&old);
                    self.writes.replace(place, old)
                }
                None => self.writes.remove(place).1,
            };
            self.bytes -= len + size(&replaced);
        }
        // The signature may keep bits of discarded keys: that costs a comparison, never a wrong
        // answer.
        Ok(())
    }
}

#[inline]
fn counted_len(longer: &[([u8; PREFIX_BYTES], usize)], key: &[u8]) -> usize {
    let found = |prefix| longer.binary_search_by_key(prefix, |(known, _)| *known).ok();
    key.len() + key.first_chunk().and_then(found).map_or(0, |place| longer[place].1)
}

#[inline]
fn as_value(value: &Option<Bytes>) -> Value<'_> {
    value.as_ref().map_or(Value::Tombstone, |value| Value::Put(value))
}

/// Returns one of 64 bits for a key, by a multiplicative hash of its last bytes and length: keys
/// mostly differ at their end.
#[inline]
pub(crate) fn signature_of(key: &[u8]) -> u64 {
    let word = match key.last_chunk() {
        Some(tail) => u64::from_be_bytes(*tail),
        None => key.iter().fold(key.len() as u64, |word, &byte| word << 8 | u64::from(byte)),
    };
    1 << (word.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 58)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn bytes(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    /// Each value was kept, and no limit counted them.
    #[test]
    fn a_key_that_is_overwritten_again_and_again_keeps_one_value_for_each_savepoint() {
        let mut set = WriteSet::default();
        let write = |set: &mut WriteSet, values: [&'static str; 3]| {
            values.into_iter().for_each(|it| set.write(bytes("a"), Some(bytes(it))).unwrap());
        };
        write(&mut set, ["1", "2", "3"]);
        let outer = set.savepoint();
        write(&mut set, ["4", "5", "6"]);
        let inner = set.savepoint();
        for (savepoint, kept, value) in [(inner, 2, "6"), (inner, 2, "6"), (outer, 2, "3")] {
            write(&mut set, ["77", "88", "99"]);
            assert_eq!(set.undo.len(), kept);
            set.rollback_to(savepoint).unwrap();
            assert_eq!((set.get(b"a"), set.bytes()), (Some(&Some(bytes(value))), 2));
        }
    }

    #[test]
    fn rolling_back_restores_values_sizes_and_absence() {
        let mut set = WriteSet::default();
        set.write(bytes("a"), Some(bytes("1"))).unwrap();
        let outer = set.savepoint();
        set.write(bytes("a"), Some(bytes("22"))).unwrap();
        set.write(bytes("b"), None).unwrap();
        let inner = set.savepoint();
        set.write(bytes("b"), Some(bytes("3"))).unwrap();
        set.write(bytes("b"), Some(bytes("4"))).unwrap();
        assert_eq!(set.bytes(), 5);

        set.rollback_to(inner).unwrap();
        assert_eq!((set.get(b"b"), set.bytes()), (Some(&None), 4));
        set.rollback_to(outer).unwrap();
        assert_eq!((set.get(b"a"), set.get(b"b"), set.bytes()), (Some(&Some(bytes("1"))), None, 2));
        assert_matches!(set.rollback_to(inner), Err(Error::NoSuchSavepoint));
        set.write(bytes("c"), None).unwrap();
        set.rollback_to(outer).unwrap();
        assert_eq!(set.len(), 1);
    }

    /// 50,000 small rows took 160 MB beside a value that was written again with each.
    #[test]
    fn overwritten_values_fill_few_chunks() {
        let mut set = WriteSet::default();
        for row in 0..1000u32 {
            for (key, value) in [(&row.to_be_bytes()[..], &[1][..]), (b"sum", &[2; 3000])] {
                let (key, value) = set.copy(b"", key, value);
                set.write(key, Some(value)).unwrap();
            }
        }
        assert!(set.chunked_bytes < 3 * set.bytes(), "{}", set.chunked_bytes);
    }

    #[test]
    fn the_limit_refuses_the_write_that_would_exceed_it() {
        let mut set = WriteSet::default();
        let value = Bytes::from(vec![0; TRANSACTION_BYTES_MAX - 1]);
        set.write(bytes("k"), Some(value.clone())).unwrap();
        assert_matches!(set.write(bytes("l"), None), Err(Error::TooLarge { .. }));
        assert_eq!((set.len(), set.bytes()), (1, TRANSACTION_BYTES_MAX));
        set.write(bytes("k"), Some(value)).unwrap();
        set.write_with_record(bytes("record"), Some(bytes("committed"))).unwrap();
    }
}
