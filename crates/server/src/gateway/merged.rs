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

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use base::limits::VALUE_BYTES_MAX;
use base::range::successor;
use bytes::Bytes;
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryFutureExt, TryStreamExt, stream};
use protocol::error::to_status;
use protocol::v1;
use tonic::Response;
use tonic::metadata::MetadataValue;

use super::asked::Messages;
use super::{Gateway, Head, in_turns};
use crate::admission::Permit;
use crate::service::{Answered, EAGER, IS_LEFT_OUT, LEAVE_OUT, moved};

/// Rows in an answer, at most: as many as a shard sends at once.
const ROWS_MAX: usize = 512;

/// Size of keys and values after which an answer is sent, in bytes.
const ANSWER_BYTES: usize = 32 << 10;

/// Bytes for the next values of all shards together, and the least share of one: a shorter value is
/// not worth a call of its own.
const VALUES_BYTES: usize = 8 << 20;
const VALUE_BYTES_MIN: usize = 64 << 10;

/// Most values that are read at once, if memory is spare for as many of the largest size.
const VALUES_AT_ONCE: usize = 8;

/// Rows that a shard is asked for beyond twice its share of a limit.
const SHARE_ROWS_MIN: u64 = 8;

/// The highest limit that is shared. A shard keeps its past only while it is asked, and longer
/// scans may outlast the retention.
const SHARED_ROWS_MAX: u64 = 1024;

/// The rows of one shard.
struct Part {
    /// The position of the shard.
    at: usize,
    answers: Messages<v1::ScanResponse>,
    /// Rows that have arrived.
    rows: VecDeque<v1::Row>,
    /// If it was asked for its share only, the number of those that are still to come.
    share: Option<u64>,
    /// The key of the last row, once the whole share has come: the shard may have more.
    goes_on_behind: Option<Bytes>,
}

/// What asks the shards.
struct Asker {
    gateway: Gateway,
    /// For gets, and for scans.
    head: Head,
    of_parts: Head,
    asked: v1::ScanRequest,
}

impl Asker {
    async fn open(
        &self,
        at: usize,
        asked: v1::ScanRequest,
    ) -> Answered<Messages<v1::ScanResponse>> {
        let opened = self.gateway.ask(&self.gateway.shards()[at], &self.of_parts, asked).await;
        opened.map(Response::into_inner)
    }

    /// Returns the request for so many rows that follow a key.
    fn behind(&self, key: Bytes, limit: u64) -> v1::ScanRequest {
        let mut range = self.asked.range.clone().unwrap_or_default();
        match self.asked.reverse {
            true => range.end = Some(key),
            false => range.start = successor(&key),
        }
        v1::ScanRequest { range: Some(range), limit, ..self.asked.clone() }
    }
}

impl Part {
    /// Returns the next row; `None` after the last. At most `left` more are needed.
    async fn next(&mut self, asker: &Asker, left: u64) -> Answered<Option<v1::Row>> {
        while self.rows.is_empty() {
            let Some(answer) = self.answers.next().await.transpose()? else {
                let Some(key) = self.goes_on_behind.take() else { return Ok(None) };
                // Boxed, because the future is large and seldom needed.
                self.answers = Box::pin(asker.open(self.at, asker.behind(key, left))).await?;
                continue;
            };
            self.rows = answer.rows.into();
            self.share = self.share.map(|share| share.saturating_sub(self.rows.len() as u64));
            if self.share.take_if(|share| *share == 0).is_some() {
                self.goes_on_behind = self.rows.back().map(|row| row.key.clone());
            }
        }
        Ok(self.rows.pop_front())
    }
}

struct Merged {
    asker: Asker,
    parts: Vec<Part>,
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
        let mut of_parts = head.clone();
        let value_bytes_max = (VALUES_BYTES / shards.len().max(1)).max(VALUE_BYTES_MIN);
        of_parts.metadata.insert(EAGER, MetadataValue::from(shards.len()));
        of_parts.metadata.insert(LEAVE_OUT, MetadataValue::from(value_bytes_max));
        let share = share_of(asked.limit, shards.len());
        let first = v1::ScanRequest { limit: share.unwrap_or(asked.limit), ..asked.clone() };
        let left = if asked.limit == 0 { u64::MAX } else { asked.limit };
        let asker = Asker { gateway: self.clone(), head: head.clone(), of_parts, asked };
        let open = shards.clone().map(|at| asker.open(at, first.clone()));
        let opened: Vec<_> = in_turns(open).try_collect().await?;
        let part = |(at, answers)| Part {
            at,
            answers,
            rows: VecDeque::new(),
            share,
            goes_on_behind: None,
        };
        let parts = Vec::from_iter(shards.zip(opened).map(part));
        let merged = Merged {
            asker,
            wanted: (0..parts.len()).collect(),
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
        // An empty range gets an answer as well, with the read timestamp.
        let is_worth_telling = !rows.is_empty() || !std::mem::replace(&mut self.has_begun, true);
        self.has_begun = true;
        Ok(is_worth_telling.then_some(v1::ScanResponse {
            rows,
            read_ts: self.asker.asked.read_ts,
            reached: None,
        }))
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
        let parts = self.parts.iter_mut().enumerate().filter(|(at, _)| missing.contains(at));
        let (asker, left) = (&self.asker, self.left);
        let fetched = parts
            .map(|(at, part)| async move { part.next(asker, left).await.map(|row| (at, row)) });
        for (at, row) in try_join_all(fetched).await? {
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
