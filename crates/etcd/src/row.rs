//! What is stored: typed rows, as other programs see them with `holm scan --typed`.

use serde::{Deserialize, Serialize};

use crate::proto::mvccpb::KeyValue;

/// The row of a key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    #[serde(with = "octets")]
    pub(crate) value: Vec<u8>,
    /// The revision of the put that created the key, and of the last one.
    pub(crate) create: i64,
    pub(crate) modified: i64,
    /// The place of the last put among the changes of its revision.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) order: i64,
    pub(crate) version: i64,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) lease: i64,
    /// True if an import has written the row, which is no event for watches.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) imported: bool,
    /// True if the same transaction has put the key before: see [`Revisions::overwritten`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) overwrites: bool,
}

impl Record {
    pub(crate) fn into_key_value(self, key: Vec<u8>) -> KeyValue {
        KeyValue {
            key,
            create_revision: self.create,
            mod_revision: self.modified,
            version: self.version,
            value: self.value,
            lease: self.lease,
        }
    }
}

/// The newest revision, the oldest that can be read, and the state of users and roles.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) revision: i64,
    pub(crate) compacted: i64,
    /// How often users and roles were changed.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) accounts: i64,
    /// True if requests need a user.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) guarded: bool,
    /// The revision at which the data was imported; zero if it was not.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) imported: i64,
    /// The newest revision when an import began that has not ended; zero if there is none.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) importing: i64,
    /// The revision at which the rows were found without their past; zero if they never were.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) restored: i64,
    /// Rises when an import or a recovery replaces the history, whatever its revisions.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) replaced: i64,
    /// The last two recoveries of the cluster after which the revision has jumped. Two, because
    /// the nodes hear of a new one one after the other.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) recovery: i64,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) recovery_before: i64,
    /// Above zero from a recovery until keys and leases [match](crate::reattach) again. It rises
    /// with each mend, because ranges count as unchanged as long as this row is.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) unmatched: i64,
}

impl Head {
    /// Returns true if nothing was written since an import: clients may still use the etcd that the
    /// data is from.
    pub(crate) fn is_as_imported(self) -> bool {
        self.imported == self.revision || self.is_importing()
    }

    /// Returns true while the rows are those of no revision. One more would make that last.
    pub(crate) fn is_importing(self) -> bool {
        self.importing == self.revision
    }

    /// Returns the first revision whose changes are kept: none of what was imported or restored.
    pub(crate) fn first_event(self) -> i64 {
        match self.imported.max(self.restored) {
            0 => self.compacted,
            last => self.compacted.max(last + 1),
        }
    }
}

impl Default for Head {
    fn default() -> Head {
        Head {
            revision: 1,
            compacted: 0,
            accounts: 0,
            guarded: false,
            imported: 0,
            importing: 0,
            restored: 0,
            replaced: 0,
            recovery: 0,
            recovery_before: 0,
            unmatched: 0,
        }
    }
}

/// The revisions of one transaction; the first one is its key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Revisions {
    pub(crate) last: i64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) deleted: Vec<Deleted>,
    /// In place of `deleted`, if the keys are too many: the operations that have deleted them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) deletions: Vec<Deletion>,
    /// The puts that later ones of this transaction have overwritten; of a key, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) overwritten: Vec<Overwritten>,
}

impl Revisions {
    /// Returns the row of a transaction that has deleted and overwritten nothing.
    pub(crate) fn until(last: i64) -> Revisions {
        Revisions { last, deleted: Vec::new(), deletions: Vec::new(), overwritten: Vec::new() }
    }
}

/// A key or a range that was deleted, as its request has named it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Deletion {
    #[serde(with = "octets")]
    pub(crate) key: Vec<u8>,
    #[serde(with = "octets")]
    pub(crate) range_end: Vec<u8>,
    /// The place of its first key among the changes of its revision.
    pub(crate) order: i64,
}

/// A key that was deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Deleted {
    #[serde(with = "octets")]
    pub(crate) key: Vec<u8>,
    pub(crate) revision: i64,
    pub(crate) order: i64,
}

/// A row that a key has had within a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Overwritten {
    #[serde(with = "octets")]
    pub(crate) key: Vec<u8>,
    pub(crate) record: Record,
}

/// A lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lease {
    /// Its length in seconds.
    pub(crate) ttl: i64,
    /// How often it was renewed.
    pub(crate) renewals: u64,
    /// True once some of its keys are deleted, and further transactions delete the rest.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_ending: bool,
}

impl Lease {
    /// Returns a new lease. Another one may have had the same id, so its count begins anywhere.
    pub(crate) fn new(ttl: i64) -> Lease {
        Lease { ttl, renewals: crate::locks::new_id() as u64, is_ending: false }
    }
}

/// A node that serves this API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) peer: String,
    pub(crate) client: String,
    /// A part of the id of its database; zero from an older program. A backup has these rows, too.
    #[serde(default)]
    pub(crate) database: i64,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde asks like this")]
fn is_zero(number: &i64) -> bool {
    *number == 0
}

/// Bytes as such, and not as a list of numbers.
pub(crate) mod octets {
    use std::fmt;

    use serde::de::{Error, SeqAccess, Visitor};
    use serde::{Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(bytes)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
        from.deserialize_byte_buf(Octets)
    }

    struct Octets;

    impl<'de> Visitor<'de> for Octets {
        type Value = Vec<u8>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("bytes")
        }

        fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Vec<u8>, E> {
            Ok(bytes.to_vec())
        }

        fn visit_byte_buf<E: Error>(self, bytes: Vec<u8>) -> Result<Vec<u8>, E> {
            Ok(bytes)
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Vec<u8>, A::Error> {
            let mut bytes = Vec::new();
            while let Some(byte) = list.next_element()? {
                bytes.push(byte);
            }
            Ok(bytes)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_come_back_and_are_small() {
        let record = Record {
            value: vec![0, 255, 7],
            create: 5,
            modified: 900,
            order: 0,
            version: 3,
            lease: 0,
            imported: false,
            overwrites: false,
        };
        let bytes = typed::value::encode(&record).unwrap();
        assert_eq!(typed::value::decode::<Record>(&bytes), Ok(record));
        assert!(bytes.len() < 48, "{}", bytes.len());
    }
}
