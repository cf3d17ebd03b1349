//! Puts of one key that share a transaction.
//!
//! The database keeps one version of a key for each commit. So the earlier rows are listed in the
//! row of the transaction, where watches and ranges at earlier revisions find them.
//!
//! ```text
//!   put a=1 (5), put b=2 (6), put a=3 (7)     etcd             a: 3 at 7, overwrites    b: 2 at 6
//!                                             etcd-revisions   5: until 7, overwritten a: 1 at 5
//! ```
//!
//! Otherwise a key would take one put for each write of the log. A deletion never shares its
//! transaction with another change of the key: the commit of a put and a deletion may have no trace
//! of either.

use crate::row::{Overwritten, Record};

/// Bytes of overwritten rows in one transaction. Each range at one of its revisions reads them all.
const BYTES_MAX: usize = 128 << 10;

/// Bytes that a row takes in the list beside its key and value.
const ROW_BYTES: usize = 80;

/// The rows that a transaction has put and overwritten.
pub(super) struct Overwrites {
    pub(super) rows: Vec<Overwritten>,
    room_bytes: usize,
}

impl Overwrites {
    pub(super) fn new(are_allowed: bool) -> Overwrites {
        Overwrites { rows: Vec::new(), room_bytes: if are_allowed { BYTES_MAX } else { 0 } }
    }

    /// Lists a row; returns false if there is no room for it.
    pub(super) fn add(&mut self, key: &[u8], record: &Record) -> bool {
        let bytes = key.len() + record.value.len() + ROW_BYTES;
        let Some(left) = self.room_bytes.checked_sub(bytes) else { return false };
        self.room_bytes = left;
        self.rows.push(Overwritten { key: key.to_vec(), record: record.clone() });
        true
    }

    /// Takes no more rows.
    pub(super) fn close(&mut self) {
        self.room_bytes = 0;
    }

    pub(super) fn is_closed(&self) -> bool {
        self.room_bytes == 0
    }
}
