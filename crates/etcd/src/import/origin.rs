//! What an import stores about a running etcd, so that the next one can tell whether that has gone
//! on, or was restored from an earlier snapshot. Its id may be the same either way.
//!
//! ```text
//!   revisions   … ──── the last put of a key that is still there ──── the import
//!               equal, if the newest rows are     equal, if the source's changes in between are
//!                                                 those here, and so is the number of keys
//! ```

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// Keys by which the next import recognizes its source.
const NEWEST_KEYS: usize = 16;

/// The etcd that data is from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Origin {
    pub(super) cluster: u64,
    pub(super) revision: i64,
    /// The number of keys at that revision.
    #[serde(default)]
    pub(super) keys: i64,
    #[serde(default)]
    pub(super) newest: Newest,
    /// The lower half of the id of the database that was imported into.
    #[serde(default)]
    pub(super) database: Option<u64>,
}

impl Origin {
    /// Returns the number of keys of the last whole import. After a broken one, `keys` is -1 less
    /// that number, which no source has.
    pub(super) fn last_keys(&self) -> i64 {
        self.keys.max(-1 - self.keys)
    }

    /// Returns one after which the next import reads everything.
    pub(super) fn broken(self) -> Origin {
        Origin { keys: -1 - self.last_keys(), ..self }
    }
}

/// Of the keys that are there, some that were put last. No other key is newer than any of them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Newest {
    /// Each with the revision of its last put.
    keys: BTreeSet<(i64, Vec<u8>)>,
    /// The highest revision that was left out.
    #[serde(skip)]
    left_out: i64,
}

impl Newest {
    /// Takes a key with the revision of its put; `None` if it was deleted.
    pub(super) fn note(&mut self, key: &[u8], revision: Option<i64>) {
        self.keys.retain(|(_, known)| known != key);
        if let Some(revision) = revision.filter(|revision| *revision >= self.left_out) {
            self.keys.insert((revision, key.to_vec()));
        }
        if self.keys.len() > NEWEST_KEYS {
            self.left_out = self.keys.pop_first().map_or(0, |(revision, _)| revision);
        }
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.keys.iter().map(|(_, key)| key)
    }

    /// Returns the revision of the newest key; `None` if all that were known are deleted.
    pub(super) fn last_revision(&self) -> Option<i64> {
        self.keys.last().map(|(revision, _)| *revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_key_does_not_pass_for_the_newest_once_newer_ones_are_deleted() {
        let mut newest = Newest::default();
        (10..30).for_each(|revision| newest.note(&[revision], Some(revision.into())));
        assert_eq!(newest.last_revision(), Some(29));
        (14..30).for_each(|key| newest.note(&[key], None));
        newest.note(b"old", Some(5));
        assert_eq!(newest.last_revision(), None);
    }

    #[test]
    fn the_keys_are_stored_as_a_list() {
        let stored = crate::store::write(&BTreeSet::from([(7_i64, b"a".to_vec())])).unwrap();
        let newest: Newest = crate::store::read(&stored).unwrap();
        assert_eq!(newest.last_revision(), Some(7));
        assert_eq!(crate::store::write(&newest).unwrap(), stored);
    }
}
