//! Lifetimes of keys.
//!
//! The database keeps them in rows of their own, by the number of the keyspace. A backup names the
//! keyspace. A lifetime belongs to the value that was written with it, at the same timestamp, so it
//! has ended early if the key was written again.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use base::{KeyRange, Timestamp, key};
use holm_client::{ChangedRow, Database, Keyspace};

use crate::part::Contents;

/// The first byte of the rows by key.
const BY_KEY: u8 = base::key::LIFETIME_BY_KEY;

/// The keyspace with the rows.
pub(crate) struct Rows(pub(crate) Keyspace);

impl Rows {
    pub(crate) fn of(db: &Database) -> Option<Rows> {
        db.lifetime_rows().map(Rows)
    }
}

/// Returns the rows that a backup needs.
pub(crate) fn by_key() -> KeyRange {
    KeyRange::prefix(&[BY_KEY])
}

/// Adds a lifetime, if the row is one.
pub(crate) fn add(contents: &mut Contents, names: &HashMap<u32, &str>, row: &ChangedRow) {
    let Some((keyspace, key, until_ms)) = read(names, &row.key, row.value.as_deref()) else {
        return;
    };
    contents.lifetime(keyspace, key, until_ms, row.timestamp);
}

/// Returns the keyspace, the key and the end of a lifetime.
pub(crate) fn read<'r>(
    names: &HashMap<u32, &'r str>,
    row: &'r [u8],
    value: Option<&[u8]>,
) -> Option<(&'r str, &'r [u8], u64)> {
    let until_ms = u64::from_be_bytes(value?.try_into().ok()?);
    let (id, key) = key::decode(row.strip_prefix(&[BY_KEY])?)?;
    Some((names.get(&id.number())?, key, until_ms))
}

/// The lifetimes of one set, in which they come before the rows.
///
/// There may be as many as rows, so each takes 24 bytes: a digest stands for its key and timestamp.
/// That has 128 bits and a random seed, so no two meet by chance or by design.
#[derive(Default)]
pub(crate) struct Lifetimes {
    ends: Vec<([u64; 2], u64)>,
    is_sorted: bool,
    seed: RandomState,
}

impl Lifetimes {
    pub(crate) fn note(&mut self, keyspace: &str, key: &[u8], ts: Timestamp, until_ms: u64) {
        self.ends.push((self.digest(keyspace, key, ts), until_ms));
        self.is_sorted = false;
    }

    /// Returns when the lifetime of a version ends, if it has one.
    pub(crate) fn end_of(&mut self, keyspace: &str, key: &[u8], ts: Timestamp) -> Option<u64> {
        if self.ends.is_empty() {
            return None;
        }
        if !std::mem::replace(&mut self.is_sorted, true) {
            self.ends.sort_unstable();
        }
        let found = self.ends.binary_search_by_key(&self.digest(keyspace, key, ts), |it| it.0);
        Some(self.ends[found.ok()?].1)
    }

    fn digest(&self, keyspace: &str, key: &[u8], ts: Timestamp) -> [u64; 2] {
        [0_u8, 1].map(|half| self.seed.hash_one((half, keyspace, key, ts.raw())))
    }
}
