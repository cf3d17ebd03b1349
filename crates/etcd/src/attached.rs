//! The list of a lease that ends: which of its keys go in the next transaction.
//!
//! A list names a key wrongly after a recovery, or if another program has deleted its row. The key
//! may have been written again since, and must not end with a lease that it no longer has. So the
//! rows of the keys are read first, and those of the list get marks as values, in memory only.

use bytes::Bytes;
use holm_client::{Answer, Batch, Error, Result};

use crate::row::Record;
use crate::span::row_key;
use crate::store::{Store, read, wrong};

/// The mark of a key that does not have the lease.
pub(crate) const OUTDATED: &[u8] = b"outdated";

/// The mark of a key that is left to a later transaction.
pub(crate) const LATER: &[u8] = b"later";

/// Bytes of keys that are deleted in one transaction when their lease ends. It may write 64 MB, and
/// each key is written twice, up to twice as long.
const ENDED_BYTES_MAX: usize = if cfg!(test) { 1 << 10 } else { 12 << 20 };

/// What each key counts more, for the keyspaces and the lease in front of it.
const ENDED_KEY_BYTES: usize = 8;

/// Rows that are read in the first call, and at most. Calls grow while their values are short.
const READ_FIRST: usize = 32;
const READ_MAX: usize = 256;
const SHORT_ANSWER_BYTES: usize = 2 << 20;

/// A row of a list whose key is to be checked.
pub(crate) struct Listed<'r> {
    lease: i64,
    key: Vec<u8>,
    mark: &'r mut Bytes,
}

/// Returns the first rows of a list, `keys_max` at most, and marks the others as [`LATER`].
pub(crate) fn next_part(list: &mut [(Bytes, Bytes)], keys_max: usize) -> Result<Vec<Listed<'_>>> {
    let (mut part, mut bytes) = (Vec::new(), 0);
    for (row, mark) in list {
        let (lease, key) = typed::decode::<(i64, Vec<u8>)>(row).map_err(wrong)?;
        bytes += key.len() + ENDED_KEY_BYTES;
        match bytes > ENDED_BYTES_MAX || part.len() == keys_max {
            true => *mark = Bytes::from_static(LATER),
            false => part.push(Listed { lease, key, mark }),
        }
    }
    Ok(part)
}

impl Store {
    /// Marks the rows that are [`OUTDATED`]. It reads the newest rows of their keys, so the result
    /// holds only as long as the newest revision is the same.
    pub(crate) async fn mark_outdated(&self, mut listed: Vec<Listed<'_>>) -> Result<()> {
        let mut most = READ_FIRST;
        while !listed.is_empty() {
            let from = listed.len().saturating_sub(most);
            let get = |batch: Batch, it: &Listed<'_>| batch.get(&self.rows, row_key(&it.key));
            let answers = match self.db.execute(listed[from..].iter().fold(Batch::new(), get)).await
            {
                Err(Error::TooLarge { .. }) if most > 1 => {
                    most /= 2;
                    continue;
                }
                executed => executed?.answers,
            };
            let mut bytes = 0;
            for (Listed { lease, mark, .. }, answer) in listed.drain(from..).zip(answers) {
                let row = if let Answer::Value(Some(row)) = answer { row } else { Bytes::new() };
                bytes += row.len();
                if !read::<Record>(&row).is_ok_and(|record| record.lease == lease) {
                    *mark = Bytes::from_static(OUTDATED);
                }
            }
            if bytes <= SHORT_ANSWER_BYTES {
                most = READ_MAX.min(2 * most);
            }
        }
        Ok(())
    }
}
