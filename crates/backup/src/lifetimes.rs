//! Lifetimes of keys.
//!
//! The database keeps them in rows of their own, by the number of the keyspace. A backup names the
//! keyspace. A lifetime belongs to the value that was written with it, at the same timestamp, so it
//! has ended early if the key was written again.

use std::collections::HashMap;

use base::{KeyRange, Timestamp, key};
use holm_client::{Bytes, ChangedRow, Database, Keyspace};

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

/// The lifetimes of keys while a database is restored.
#[derive(Default)]
pub(crate) struct Lifetimes(HashMap<(String, Bytes), (Timestamp, u64)>);

impl Lifetimes {
    pub(crate) fn note(&mut self, keyspace: &str, key: Bytes, until_ms: u64, ts: Timestamp) {
        let known = self.0.entry((keyspace.to_string(), key)).or_default();
        if ts >= known.0 {
            *known = (ts, until_ms);
        }
    }

    /// Ends the lifetime of a key that was written again later.
    pub(crate) fn written(&mut self, keyspace: &str, key: &Bytes, ts: Timestamp) {
        if !self.0.is_empty() {
            let place = (keyspace.to_string(), key.clone());
            if self.0.get(&place).is_some_and(|(given, _)| ts > *given) {
                self.0.remove(&place);
            }
        }
    }

    pub(crate) fn into_all(self) -> impl Iterator<Item = (String, Bytes, u64)> {
        self.0.into_iter().map(|((keyspace, key), (_, until_ms))| (keyspace, key, until_ms))
    }
}
