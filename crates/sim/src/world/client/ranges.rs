//! What clients do with ranges of keys: scans, commits that depend on them, and splits. Only nodes
//! that take a [`ReplicaRequest`] have ranges.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use super::{Client, Failure, owned};
use crate::world::request::{ReplicaRequest, Reply};

/// Largest page of a scan, in rows: small, so that groups change between the pages.
const PAGE_ROWS_MAX: u64 = 32;

impl Client {
    /// Reads the rows of a range at one timestamp, which is not older than this call; returns both.
    ///
    /// # Errors
    /// [`Failure::NotDone`].
    pub async fn scan(&self, range: Range<&str>) -> Result<(u64, BTreeMap<Bytes, Bytes>), Failure> {
        let read_ts = self.read(&[range.start]).await?.read_ts;
        let (mut range, mut rows) = (owned_range(range), BTreeMap::new());
        while !range.is_empty() {
            let limit = 1 + self.random(PAGE_ROWS_MAX) as u32;
            let mut bytes = Vec::new();
            ReplicaRequest::ScanAt { read_ts, range: range.clone(), limit }.encode(&mut bytes);
            let Ok(Reply::Values { values, .. }) = self.call_bytes(bytes.into(), true).await else {
                return Err(Failure::NotDone);
            };
            let mut values = values.into_iter().flatten();
            range.start = values.next().ok_or(Failure::NotDone)?;
            rows.extend(std::iter::from_fn(|| values.next().zip(values.next())));
        }
        Ok((read_ts, rows))
    }

    /// Writes, unless a key in `range` was written after `read_ts`. Returns the commit timestamp.
    ///
    /// # Errors
    /// Any [`Failure`].
    pub async fn commit_scanned(
        &self,
        read_ts: u64,
        range: Range<&str>,
        writes: &[(&str, Option<&[u8]>)],
    ) -> Result<u64, Failure> {
        let (name, _) = self.next_name(read_ts.max(1)).ok_or(Failure::NotDone)?;
        let range = owned_range(range);
        let request = |writes| ReplicaRequest::CommitScanned {
            name,
            is_repeated: false,
            read_ts,
            range,
            writes,
        };
        self.noted(owned(writes), |writes| self.commit_by_name(request(writes))).await
    }

    /// Asks once for a split at a key, as an operator would. Does nothing in a world without
    /// splits.
    pub async fn split(&self, at: &str) {
        if self.state.borrow().has_splits {
            let to = self.state.borrow().target;
            let at = Bytes::copy_from_slice(at.as_bytes());
            self.ask_replica(to, &ReplicaRequest::Split { at }).await;
        }
    }
}

fn owned_range(range: Range<&str>) -> Range<Bytes> {
    Bytes::copy_from_slice(range.start.as_bytes())..Bytes::copy_from_slice(range.end.as_bytes())
}
