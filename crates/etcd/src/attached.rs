//! The lists of the keys that end with a lease, checked against the rows of those keys.
//!
//! A list names a key wrongly after a recovery, or if another program has deleted its row. The key
//! may have been written again since, and must not end with a lease that it no longer has.

use bytes::Bytes;
use holm_client::{Answer, Batch, Error, Result};

use crate::row::Record;
use crate::span::row_key;
use crate::store::{Store, read, wrong};

/// The value that a row of a list gets in memory if its key does not have the lease.
pub(crate) const OUTDATED: &[u8] = b"outdated";

/// Rows that are read in one call. Their values come with them, and may be long.
const READ_MAX: usize = 32;

impl Store {
    /// Marks the rows of lists that are [`OUTDATED`]. It reads the newest rows, so the result holds
    /// only as long as the newest revision is the same.
    pub(crate) async fn mark_outdated(&self, mut listed: Vec<&mut (Bytes, Bytes)>) -> Result<()> {
        let mut most = READ_MAX;
        while !listed.is_empty() {
            let from = listed.len().saturating_sub(most);
            let (mut batch, mut leases) = (Batch::new(), Vec::new());
            for (row, _) in &listed[from..] {
                let (lease, key) = typed::decode::<(i64, Vec<u8>)>(row).map_err(wrong)?;
                batch = batch.get(&self.rows, row_key(&key));
                leases.push(lease);
            }
            let answers = match self.db.execute(batch).await {
                Err(Error::TooLarge { .. }) if most > 1 => {
                    most /= 2;
                    continue;
                }
                executed => executed?.answers,
            };
            for ((row, lease), answer) in listed.drain(from..).zip(leases).zip(answers) {
                let has_lease = |bytes| read::<Record>(bytes).is_ok_and(|it| it.lease == lease);
                if !matches!(&answer, Answer::Value(Some(bytes)) if has_lease(bytes)) {
                    row.1 = Bytes::from_static(OUTDATED);
                }
            }
        }
        Ok(())
    }
}
