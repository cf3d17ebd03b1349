//! Fills a table from a log, before it has any readers.
//!
//! A replay has the table to itself, so the ordered index can wait: each entry goes into the hash
//! index only, and the tree is built once at the end, leaf by leaf, from sorted entries. That
//! replaces a search of the tree per key by a sort.

use base::Timestamp;

use super::Memtable;
use super::entry::{Claim, EntryRef};
use super::tree::Finger;
use crate::Value;

/// Number of entries prefetched ahead of the comparison.
const ENTRIES_AHEAD: usize = 16;

/// If fewer than one key in this many is new, the new keys are inserted one by one, because
/// rebuilding the tree touches every key of the table.
const REBUILD_SHARE: usize = 16;

/// A replay of the log: inserts in any order of keys.
pub struct Replay {
    table: Memtable,
    /// New entries, which are in the hash index only.
    new: Vec<Claim>,
}

impl Replay {
    pub(super) fn new(table: Memtable) -> Replay {
        Replay { table, new: Vec::new() }
    }

    /// Adds a version; returns false if that (key, timestamp) exists already.
    pub fn insert(&mut self, key: &[u8], ts: Timestamp, value: Value<'_>) -> bool {
        let pin = self.table.pin_writer();
        let new = &mut self.new;
        self.table.put(key, ts, value, pin.guard(), |entry| new.push(Claim::new(entry)))
    }

    /// Returns the bytes that the table uses so far.
    pub fn memory_bytes(&self) -> usize {
        self.table.memory_bytes()
    }

    /// Puts the new keys into the ordered index and returns the table.
    pub fn finish(self) -> Memtable {
        let Replay { table, new } = self;
        let pin = table.pin_writer();
        let guard = pin.guard();
        let new = sort(new.iter().map(|claim| claim.entry(guard)).collect());
        if new.len() * REBUILD_SHARE < table.len() {
            table.index(new, &mut Finger::default(), guard);
        } else {
            let entries = merge(&table.tree.entries(guard), &new);
            table.apply(table.tree.rebuild(&entries, guard));
        }
        drop(pin);
        table
    }
}

/// Sorts entries by key. Most comparisons need only the eight bytes stored in the sorted array
/// itself, which keeps the sort in the caches.
fn sort(entries: Vec<EntryRef<'_>>) -> Vec<EntryRef<'_>> {
    let Some(first) = entries.first().map(|entry| entry.key()) else { return entries };
    let mut common = first.len();
    for (at, entry) in entries.iter().enumerate() {
        prefetch_at(&entries, at + ENTRIES_AHEAD);
        let same = entry.key().iter().zip(&first[..common]).take_while(|(a, b)| a == b);
        common = same.count();
    }
    let with_head = |(at, entry): (usize, &EntryRef<'_>)| {
        prefetch_at(&entries, at + ENTRIES_AHEAD);
        let rest = &entry.key()[common..];
        let mut head = [0; 8];
        let len = rest.len().min(8);
        head[..len].copy_from_slice(&rest[..len]);
        (u64::from_be_bytes(head), at)
    };
    let mut order: Vec<_> = entries.iter().enumerate().map(with_head).collect();
    order.sort_unstable_by(|a, b| {
        a.0.cmp(&b.0).then_with(|| entries[a.1].key().cmp(entries[b.1].key()))
    });
    order.into_iter().map(|(_, at)| entries[at]).collect()
}

/// Merges two sorted lists without a common key.
fn merge<'g>(a: &[EntryRef<'g>], b: &[EntryRef<'g>]) -> Vec<EntryRef<'g>> {
    let mut merged = Vec::with_capacity(a.len() + b.len());
    let (mut i, mut j) = (0, 0);
    while i < a.len() && j < b.len() {
        prefetch_at(a, i + ENTRIES_AHEAD);
        prefetch_at(b, j + ENTRIES_AHEAD);
        if a[i].key() < b[j].key() {
            merged.push(a[i]);
            i += 1;
        } else {
            merged.push(b[j]);
            j += 1;
        }
    }
    merged.extend_from_slice(&a[i..]);
    merged.extend_from_slice(&b[j..]);
    merged
}

fn prefetch_at(entries: &[EntryRef<'_>], at: usize) {
    if let Some(entry) = entries.get(at) {
        entry.prefetch_key();
    }
}
