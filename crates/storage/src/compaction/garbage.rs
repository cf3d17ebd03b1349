//! Decides which versions are garbage: no reader can see them any more.
//!
//! Readers are at or above the watermark. Of the versions of a key, newest first:
//!
//! ```text
//!   timestamp     9     7   |   5     3     2
//!                           |   ^
//!                 keep  keep|   keep  drop  drop          the watermark is 6
//!                           '-- the newest one at or below it: what readers at 6 see
//! ```
//!
//! The newest version at or below the watermark shadows all older ones. If it is a tombstone it is
//! dropped, too, because a missing key reads the same, **if no older version of its key lies
//! beneath**, outside of the merged tables: otherwise that version would become visible again.
//!
//! Records of transaction outcomes are dropped without these conditions, where they expire: a
//! request that names a transaction that began before the watermark is rejected, so its record is
//! never read. Each is written once, so none can hide an older one. Those with an anchor expire in
//! this way only; the others in a cluster are deleted by its commands.
//!
//! # Invariants
//! * A read at any timestamp at or above the watermark gives the same answer before and after,
//!   except for records that expire.

use base::Timestamp;

use crate::Stored;

/// The decision about a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// A reader may see it, or it hides an older version.
    Keep,
    /// No reader can see it.
    Drop,
}

/// Decides for each version of a merge, in order.
#[derive(Debug)]
pub struct Rule {
    watermark: Timestamp,
    key: Vec<u8>,
    /// A version of the key at or below the watermark was seen: all following ones are older.
    is_shadowed: bool,
    is_first: bool,
    /// The key is an expired record, which is dropped whatever else holds.
    is_expired: bool,
    expires_records: bool,
}

impl Rule {
    /// Returns a rule for a merge that begins.
    pub fn new(watermark: Timestamp) -> Rule {
        Rule {
            watermark,
            key: Vec::new(),
            is_shadowed: false,
            is_first: true,
            is_expired: false,
            expires_records: false,
        }
    }

    /// Whether records without an anchor are dropped, if their transactions began before the
    /// watermark.
    pub fn with_expiring_records(mut self, expires: bool) -> Rule {
        self.expires_records = expires;
        self
    }

    /// Decides about a version. Versions must come in order. `has_older_beneath` is called at most
    /// once per key, and in order of the keys.
    #[inline]
    pub fn judge<'v>(
        &mut self,
        key: &[u8],
        ts: Timestamp,
        value: impl Into<Stored<'v>>,
        has_older_beneath: impl FnOnce(&[u8]) -> bool,
    ) -> Fate {
        if self.is_first || base::order::compare(key, &self.key).is_ne() {
            self.is_first = false;
            self.is_shadowed = false;
            self.key.clear();
            self.key.extend_from_slice(key);
            let unanchored = || base::key::record_start(key).filter(|_| self.expires_records);
            let start = base::key::anchored_record_start(key).or_else(unanchored);
            self.is_expired = start.is_some_and(|start| start < self.watermark);
        }
        if self.is_expired {
            return Fate::Drop;
        }
        if ts > self.watermark {
            return Fate::Keep;
        }
        if self.is_shadowed {
            return Fate::Drop;
        }
        self.is_shadowed = true;
        match value.into() {
            Stored::Tombstone if !has_older_beneath(key) => Fate::Drop,
            _ => Fate::Keep,
        }
    }
}
