//! The rows of a hashed keyspace that lies in several shards, merged in the order of their keys.
//!
//! ```text
//!   shard 3   b  d  …     the smallest key is next, as long as each shard that has more rows has
//!   shard 4   a  e  …     one here
//!   shard 5   (over)
//! ```
//!
//! All shards are read at one timestamp, and each merges its own buckets. They leave large values
//! out, or one from each would wait here. Those are read when it is their turn; a long scan reads
//! a few ahead. Of a page, each shard is first asked for about twice its share.

mod part;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use base::limits::VALUE_BYTES_MAX;
use bytes::Bytes;
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryFutureExt, TryStreamExt, stream};
use protocol::error::to_status;
use protocol::v1;

use self::part::{Asker, Part};
use super::asked::Messages;
use super::{Gateway, Head, in_turns};
use crate::admission::Permit;
use crate::service::{Answered, IS_LEFT_OUT, moved};

/// Rows in an answer, at most: as many as a shard sends at once.
const ROWS_MAX: usize = 512;

/// Size of keys and values after which an answer is sent, in bytes.
const ANSWER_BYTES: usize = 32 << 10;

/// Bytes for the next values of all shards together.
const VALUES_BYTES: usize = 8 << 20;

/// Most values that are read at once, if memory is spare for as many of the largest size.
const VALUES_AT_ONCE: usize = 8;

/// Rows that a shard is asked for beyond twice its share of a limit.
const SHARE_ROWS_MIN: u64 = 8;

/// The highest limit that is shared. With higher ones, the windows limit what is read in vain.
const SHARED_ROWS_MAX: u64 = 1024;

/// The share of the memory for answers that one scan is counted with at most, so that a scan of
/// thousands of shards can keep its rows, too.
const COUNTED_SHARE: usize = 8;

struct Merged {
    asker: Asker,
    parts: Vec<Part>,
    /// Size in bytes of the rows that they hold, and the memory for those.
    held_bytes: usize,
    held: Permit,
    /// The next row of each shard that has one, and the position of that shard. No key is in two.
    heads: BTreeMap<Bytes, (usize, v1::Row)>,
    /// The shards whose next row is not there yet.
    wanted: Vec<usize>,
    /// Number of rows that are still to be sent.
    left: u64,
    /// Number of next rows whose values are read together, once one of them is needed.
    at_once: usize,
    /// The memory of those that were read ahead.
    ahead: Option<Permit>,
    /// True once the client knows the read timestamp.
    has_begun: bool,
    _place: Permit,
}

impl Gateway {
    /// Returns the rows of a hashed keyspace in some shards. `asked` has a read timestamp.
    pub(super) async fn merged(
        &self,
        head: &Head,
        asked: v1::ScanRequest,
        shards: Range<usize>,
    ) -> Answered<Messages<v1::ScanResponse>> {
        // One place for all parts, or a few scans of many shards would leave none.
        let place = self.host.semaphores.requests.enter(1).map_err(|error| to_status(&error))?;
        let left = if asked.limit == 0 { u64::MAX } else { asked.limit };
        let first = share_of(asked.limit, shards.len()).unwrap_or(left);
        let asker = Asker { gateway: self.clone(), head: head.clone(), asked, parts: shards.len() };
        let parts = shards.map(|at| Part::new(&asker, at, first));
        let parts: Vec<_> = in_turns(parts).try_collect().await?;
        let merged = Merged {
            asker,
            wanted: (0..parts.len()).collect(),
            held_bytes: parts.iter().map(|part| part.bytes).sum(),
            held: self.host.semaphores.response_bytes.empty(),
            parts,
            heads: BTreeMap::new(),
            left,
            at_once: 1,
            ahead: None,
            has_begun: false,
            _place: place,
        };
        Ok(stream::try_unfold(merged, |mut merged| async move {
            Ok(merged.next().await?.map(|answer| (answer, merged)))
        })
        .boxed())
    }
}

impl Merged {
    async fn next(&mut self) -> Answered<Option<v1::ScanResponse>> {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while self.left > 0 && rows.len() < ROWS_MAX && bytes < ANSWER_BYTES {
            self.fetch().await?;
            if self.in_order().next().is_some_and(|(_, row)| row.written_ts == IS_LEFT_OUT) {
                // Boxed, because the future is large and seldom needed.
                Box::pin(self.read_values()).await?;
            }
            let next = match self.asker.asked.reverse {
                true => self.heads.pop_last(),
                false => self.heads.pop_first(),
            };
            let Some((_, (part, row))) = next else {
                self.left = 0;
                break;
            };
            bytes += row.key.len() + row.value.len();
            rows.push(row);
            self.wanted.push(part);
            self.left -= 1;
        }
        match rows.last().filter(|_| self.left > 0) {
            Some(last) => self.hold_or_drop(&last.key),
            None => self.replace_parts(Vec::new()),
        }
        // An empty range gets an answer as well, with the read timestamp.
        let is_worth_telling = !rows.is_empty() || !std::mem::replace(&mut self.has_begun, true);
        self.has_begun = true;
        Ok(is_worth_telling.then_some(v1::ScanResponse {
            rows,
            read_ts: self.asker.asked.read_ts,
            reached: None,
        }))
    }

    /// Counts the rows that wait for the client to read on. Without memory for them they are
    /// dropped, and all shards are asked again from the last key that is sent.
    fn hold_or_drop(&mut self, last: &Bytes) {
        let limits = &self.asker.gateway.host.limits;
        let counted = match self.held_bytes > limits.small_message_bytes {
            true => self.held_bytes.min(limits.response_bytes / COUNTED_SHARE),
            false => 0,
        };
        if !self.held.resize_if_ample(counted) {
            let parts = self.parts.iter().map(|part| Part::behind(part.at, last.clone()));
            self.replace_parts(parts.collect());
        }
    }

    /// Drops all rows, and goes on with parts that have none yet.
    fn replace_parts(&mut self, parts: Vec<Part>) {
        self.parts = parts;
        self.wanted = (0..self.parts.len()).collect();
        (self.heads, self.held_bytes, self.ahead) = Default::default();
        self.held.release();
    }

    /// Returns the next row of each shard, and its part, in the order of the scan.
    fn in_order(&self) -> impl Iterator<Item = &(usize, v1::Row)> {
        let (mut heads, is_reverse) = (self.heads.values(), self.asker.asked.reverse);
        std::iter::from_fn(move || if is_reverse { heads.next_back() } else { heads.next() })
    }

    /// Completes the next rows whose shards have left the value out.
    async fn read_values(&mut self) -> Answered<()> {
        let Asker { gateway, head, asked: scan, .. } = &self.asker;
        let request_bytes = &gateway.host.semaphores.request_bytes;
        let wanted = self.left.min(self.at_once as u64) as usize;
        self.ahead = request_bytes.enter_if_spare((wanted - 1) * VALUE_BYTES_MAX);
        let next = self.in_order().take(if self.ahead.is_some() { wanted } else { 1 });
        let reads = next.filter(|(_, row)| row.written_ts == IS_LEFT_OUT).map(|(part, row)| {
            let (keyspace, key) = (scan.keyspace.clone(), row.key.clone());
            let asked = v1::GetRequest { route: None, keyspace, key, read_ts: scan.read_ts };
            let shard = &gateway.shards()[self.parts[*part].at];
            gateway.ask(shard, head, asked).map_ok(|found| (row.key.clone(), found))
        });
        let (mut longest, mut bytes) = (0, 0);
        for (key, found) in try_join_all(Vec::from_iter(reads)).await? {
            let (_, row) = self.heads.get_mut(&key).expect("it was just taken from there");
            (row.value, row.written_ts) = (found.into_inner().value.ok_or_else(moved)?, 0);
            (longest, bytes) = (longest.max(row.value.len()), bytes + row.value.len());
        }
        // One of them is sent now.
        self.ahead = None;
        self.ahead = request_bytes.enter(bytes - longest).ok();
        self.at_once = next_at_once(self.at_once, longest);
        Ok(())
    }

    /// Waits for the next row of each shard.
    async fn fetch(&mut self) -> Answered<()> {
        let mut missing = BTreeSet::new();
        while let Some(at) = self.wanted.pop() {
            match self.parts[at].rows.pop_front() {
                Some(row) => self.add_head(at, row)?,
                None => _ = missing.insert(at),
            }
        }
        if missing.is_empty() {
            return Ok(());
        }
        let bytes = |parts: &[Part]| missing.iter().map(|at| parts[*at].bytes).sum::<usize>();
        self.held_bytes -= bytes(&self.parts);
        let parts = self.parts.iter_mut().enumerate().filter(|(at, _)| missing.contains(at));
        let (asker, left) = (&self.asker, self.left);
        let fetched = parts
            .map(|(at, part)| async move { part.next(asker, left).await.map(|row| (at, row)) });
        let fetched = try_join_all(fetched).await?;
        self.held_bytes += bytes(&self.parts);
        for (at, row) in fetched {
            row.into_iter().try_for_each(|row| self.add_head(at, row))?;
        }
        Ok(())
    }

    /// Takes the next row of a shard. If two have the same key, one of them has been split.
    fn add_head(&mut self, part: usize, row: v1::Row) -> Answered<()> {
        self.heads.insert(row.key.clone(), (part, row)).map_or(Ok(()), |_| Err(moved()))
    }
}

/// Returns how many rows each of so many shards is first asked for; `None` for the whole limit.
/// With keys that are spread evenly, hardly any has more of them.
fn share_of(limit: u64, shards: usize) -> Option<u64> {
    let share = (limit / shards.max(1) as u64).saturating_mul(2).saturating_add(SHARE_ROWS_MIN);
    (share < limit && limit <= SHARED_ROWS_MAX).then_some(share)
}

/// Returns how many values to read at once, after so many of up to this length in bytes.
fn next_at_once(last: usize, longest: usize) -> usize {
    (2 * last).min(VALUES_BYTES / longest.max(1)).clamp(1, VALUES_AT_ONCE)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each was asked for all, so a page cost as much as one from each shard.
    #[test]
    fn shards_share_a_limit() {
        let shares = [0, 1, 8, 9, 400, 1025, u64::MAX].map(|limit| share_of(limit, 64));
        assert_eq!(shares, [None, None, None, Some(8), Some(20), None, None]);
        assert_eq!([0, 1, 2].map(|shards| share_of(400, shards)), [None; 3]);
    }

    #[test]
    fn a_scan_reads_more_values_at_once_as_it_goes_on_unless_they_are_huge() {
        let rounds = |bytes| {
            let counts = std::iter::successors(Some(1), |last| Some(next_at_once(*last, bytes)));
            Vec::from_iter(counts.take(6))
        };
        assert_eq!(rounds(100 << 10), [1, 2, 4, 8, 8, 8]);
        assert_eq!(rounds(2 << 20), [1, 2, 4, 4, 4, 4]);
        assert_eq!(rounds(VALUE_BYTES_MAX), [1; 6]);
    }
}
