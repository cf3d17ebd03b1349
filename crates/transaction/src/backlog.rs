//! The oldest changes that a watch has yet to return, read from the stored versions.
//!
//! ```text
//!   tables, by key ── one walk ──► keys and timestamps, the oldest that fit ── sorted by time
//!          ▲                                                                        │
//!          └─────────────────── the values of one commit, when it is taken ◄────────┘
//! ```
//!
//! What does not fit takes another walk, so the time grows with the square of the number of walks.
//! With their values, 16 MiB held 18,000 changes of 800 bytes, and a million took 148 s. Without,
//! they hold about 200,000 of any size.

use std::collections::VecDeque;
use std::sync::Arc;

use base::buckets::prefix_len;
use base::{KeyRange, Timestamp};
use bytes::Bytes;
use storage::{ReadPin, Value};

use crate::{Change, ChangeSet, Error, Result};

/// Values up to this size stay with their keys: they take little room, and a lookup much time.
const KEPT_BYTES_MAX: usize = 32;

/// Memory that a noted version takes beside its bytes.
const NOTE_BYTES: usize = 48;

/// The same for a change that is returned.
const CHANGE_BYTES: usize = 80;

/// The largest commit that a watch returns, in bytes of memory. Only a bulk load is larger.
const COMMIT_BYTES_MAX: usize = if cfg!(test) { 20 << 20 } else { 2 << 30 };

/// Whole commits, oldest first.
#[derive(Default)]
pub(crate) struct Backlog {
    notes: VecDeque<Note>,
    /// Keeps the values that were left in tables, as long as there are notes.
    pin: Option<Arc<ReadPin>>,
}

/// A version.
struct Note {
    ts: Timestamp,
    /// The engine key, and the value if that is kept.
    bytes: Box<[u8]>,
    key_len: u32,
    value: Noted,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Noted {
    Deleted,
    Kept,
    InTable,
}

/// The notes of a walk that is under way.
struct Walk {
    notes: Vec<Note>,
    bytes: usize,
    /// All versions up to here are noted, and no later ones.
    through: Timestamp,
    /// The size of a commit that does not fit even alone.
    too_large: Option<usize>,
}

impl Backlog {
    /// Reads the watched versions after one timestamp and up to another, or the oldest commits that
    /// fit into `bytes_max`, one at least. Also returns up to where it has read.
    pub(crate) fn read(
        pin: &Arc<ReadPin>,
        ranges: &[KeyRange],
        (after, through): (Timestamp, Timestamp),
        bytes_max: usize,
    ) -> Result<(Backlog, Timestamp)> {
        let mut walk = Walk { notes: Vec::new(), bytes: 0, through, too_large: None };
        let mut trim_at = bytes_max;
        pin.early_history(ranges, after, through, Some(KEPT_BYTES_MAX), |key, ts, value| {
            walk.add(Note::new(key, ts, value));
            // With room to grow, so that not each version is followed by a sort.
            if walk.bytes > trim_at {
                walk.trim(bytes_max / 4 * 3);
                trim_at = bytes_max.max(walk.bytes / 3 * 4).min(COMMIT_BYTES_MAX);
            }
            walk.through
        })?;
        walk.trim(bytes_max);
        let Walk { mut notes, through, too_large, .. } = walk;
        if let Some(bytes) = too_large.filter(|_| notes.is_empty()) {
            return Err(too_large_to_watch(bytes, COMMIT_BYTES_MAX));
        }
        notes.sort_unstable_by(|one, next| one.order().cmp(&next.order()));
        // A version may be found twice, in the log's replay and in a table: both are the same.
        notes.dedup_by(|one, next| one.order() == next.order());
        let pin = notes.iter().any(|note| note.value == Noted::InTable).then(|| pin.clone());
        Ok((Backlog { notes: notes.into(), pin }, through))
    }

    /// Returns the timestamp of the oldest commit.
    pub(crate) fn oldest(&self) -> Option<Timestamp> {
        self.notes.front().map(|note| note.ts)
    }

    /// Takes the oldest commit, unless its keys and values are more than `bytes_max`. After an
    /// error it is still there.
    pub(crate) fn take(&mut self, bytes_max: usize) -> Result<Option<ChangeSet>> {
        let Some(ts) = self.oldest() else { return Ok(None) };
        let (mut changes, mut bytes) = (Vec::new(), 0);
        for note in self.notes.iter().take_while(|note| note.ts == ts) {
            let (key, kept) = note.parts();
            let value = match (note.value, &self.pin) {
                (Noted::Deleted, _) => None,
                // Without it, the shard has left this node.
                (Noted::InTable, Some(pin)) => {
                    Some(pin.stored_value(key, ts)?.ok_or(Error::Finished)?)
                }
                _ => Some(Bytes::copy_from_slice(kept)),
            };
            let key = Bytes::copy_from_slice(&key[prefix_len(key)..]);
            bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
            changes.push(Change { key, value });
            let memory = bytes + changes.len() * CHANGE_BYTES;
            if bytes > bytes_max {
                return Err(too_large_to_watch(bytes, bytes_max));
            } else if memory > COMMIT_BYTES_MAX {
                return Err(too_large_to_watch(memory, COMMIT_BYTES_MAX));
            }
        }
        self.notes.drain(..changes.len());
        if self.notes.is_empty() {
            *self = Backlog::default();
        }
        Ok(Some(ChangeSet { ts, changes }))
    }

    /// Returns the number of versions, and the bytes of their user keys and of the values held.
    #[cfg(all(test, not(shuttle)))]
    pub(crate) fn held(&self) -> (usize, usize) {
        let bytes = self.notes.iter().map(|note| note.bytes.len() - prefix_len(&note.bytes));
        (self.notes.len(), bytes.sum())
    }
}

impl Walk {
    fn add(&mut self, note: Note) {
        self.bytes += note.size();
        self.notes.push(note);
    }

    /// Leaves the newest commits out until the rest fits. The oldest stays if it can be returned.
    fn trim(&mut self, bytes_max: usize) {
        self.notes.sort_by_key(|note| note.ts);
        while self.bytes > bytes_max
            && let (Some(oldest), Some(newest)) = (self.notes.first(), self.notes.last())
            && (oldest.ts < newest.ts || self.bytes > COMMIT_BYTES_MAX)
        {
            self.too_large = (oldest.ts == newest.ts).then_some(self.bytes);
            self.through = newest.ts.prev();
            while let Some(note) = self.notes.pop_if(|note| note.ts > self.through) {
                self.bytes -= note.size();
            }
        }
    }
}

impl Note {
    fn new(key: &[u8], ts: Timestamp, value: Option<Value<'_>>) -> Note {
        let (value, kept) = match value {
            Some(Value::Put(value)) => (Noted::Kept, value),
            Some(Value::Tombstone) => (Noted::Deleted, &[][..]),
            None => (Noted::InTable, &[][..]),
        };
        Note { ts, bytes: [key, kept].concat().into(), key_len: key.len() as u32, value }
    }

    fn parts(&self) -> (&[u8], &[u8]) {
        self.bytes.split_at(self.key_len as usize)
    }

    fn size(&self) -> usize {
        self.bytes.len() + NOTE_BYTES
    }

    /// The keys of a hashed keyspace are in the order of their user keys, too.
    fn order(&self) -> (Timestamp, &[u8], &[u8]) {
        let (key, _) = self.parts();
        (self.ts, &key[prefix_len(key)..], key)
    }
}

/// Returns the error that ends a watch at a commit of so many bytes. Only a bulk load is so large.
pub fn too_large_to_watch(bytes: usize, limit: usize) -> Error {
    let what = "bulk load in the range of a watch".into();
    let advice = "scan a snapshot instead, and watch from its timestamp".into();
    Error::TooLarge { what, bytes, limit, advice }
}
