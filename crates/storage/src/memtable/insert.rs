//! Inserting the writes of a commit, a group at a time.
//!
//! Each lock waits until all earlier stores have reached the cache, and one key alone takes four
//! locks and two counters. So each step is done for the whole group before the next begins:
//!
//! ```text
//!   hash, prefetch ─► find ─► new keys: allocate ─► hash index ─► ordered index ─► unlock
//!                       │               one lock         │        one lock a leaf
//!                       └───► keys that exist ◄──────────┘ another writer was first
//! ```
//!
//! # Invariants
//! * A writer that holds the locks of its new entries waits for no other entry. Otherwise two
//!   groups with common keys could wait for each other.

use base::Timestamp;

use super::Memtable;
use super::entry::EntryRef;
use super::hash_index::Inserted;
use super::link::Guard;
use super::tree::Finger;
use crate::Value;

/// Number of writes in a group: about as many cache misses as a processor overlaps.
const GROUP: usize = if cfg!(any(test, shuttle)) { 3 } else { 16 };

/// A write, and the entry of its key.
#[derive(Clone, Copy)]
struct Write<'w, 'g> {
    key: &'w [u8],
    value: Value<'w>,
    hash: u64,
    /// The entry that the key had before.
    found: Option<EntryRef<'g>>,
    /// The entry that was made for this write, and is in the hash index.
    new: Option<EntryRef<'g>>,
}

impl Memtable {
    /// Adds a version to each of some keys, which rise.
    pub(super) fn put_all<'w>(
        &self,
        ts: Timestamp,
        mut writes: impl Iterator<Item = (&'w [u8], Value<'w>)>,
        guard: &Guard,
    ) {
        let blank = Write { key: &[], value: Value::Tombstone, hash: 0, found: None, new: None };
        let (mut group, mut finger) = ([blank; GROUP], Finger::default());
        loop {
            let mut len = 0;
            for (write, (key, value)) in group.iter_mut().zip(&mut writes) {
                *write = Write { key, value, hash: self.hash_of(key), ..blank };
                len += 1;
            }
            self.put_group(ts, &mut group[..len], &mut finger, guard);
            if len < GROUP {
                return;
            }
        }
    }

    fn put_group<'g>(
        &self,
        ts: Timestamp,
        group: &mut [Write<'_, 'g>],
        finger: &mut Finger<'g>,
        guard: &'g Guard,
    ) {
        group.iter().for_each(|write| self.hash.prefetch(write.hash, guard));
        for write in &mut *group {
            write.found = self.hash.find(write.hash, write.key, guard);
        }
        if group.iter().any(|write| write.found.is_none()) {
            self.make_entries(ts, group, guard);
            self.index_entries(group, finger, guard);
        }
        for write in group {
            write.new.into_iter().for_each(|entry| self.queue_tombstone(entry));
            if let Some(entry) = write.found
                && self.add_version(entry, ts, write.value, guard).is_none()
            {
                // The entry is dead. The finger has passed its key.
                let index = |entry| self.index([entry], &mut Finger::default(), guard);
                self.put(write.key, ts, write.value, guard, index);
            }
        }
    }

    /// Makes an entry for each key that has none.
    fn make_entries<'g>(&self, ts: Timestamp, group: &mut [Write<'_, 'g>], guard: &'g Guard) {
        let (mut allocator, mut bytes) = (self.memory.arena.allocator(), 0);
        for write in group.iter_mut().filter(|write| write.found.is_none()) {
            let entry = EntryRef::new(&mut allocator, write.key, ts, write.value, guard);
            bytes += entry.bytes() + entry.head().bytes();
            write.new = Some(entry);
        }
        self.memory.counters.add(0, bytes as isize);
    }

    /// Puts the new entries into both indexes, unless another writer has inserted their keys.
    fn index_entries<'g>(
        &self,
        group: &mut [Write<'_, 'g>],
        finger: &mut Finger<'g>,
        guard: &'g Guard,
    ) {
        let (mut locks, mut keys) = ([const { None }; GROUP], 0);
        for (write, held) in group.iter_mut().zip(&mut locks) {
            let Some(entry) = write.new else { continue };
            let lock = entry.lock();
            match self.insert_hash(write.hash, entry, guard) {
                Inserted::New => (*held, keys) = (Some(lock), keys + 1),
                Inserted::Existing(existing) => {
                    drop(lock);
                    self.discard(entry);
                    (write.new, write.found) = (None, Some(existing));
                }
            }
        }
        self.index(group.iter().filter_map(|write| write.new), finger, guard);
        drop(locks);
        self.memory.counters.add(keys, 0);
    }
}
