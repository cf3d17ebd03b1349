//! The rows of a range that lies in several shards, one shard after the other.
//!
//! All are read at one timestamp, so it does not matter when. The next shard is asked once the rows
//! of the one before have been taken, so a client that stops reading costs one scan.

use std::time::Duration;

use base::KeyRange;
use base::key::PREFIX_BYTES;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream;
use protocol::v1;
use tokio::time::Instant;
use tonic::Response;

use super::asked::Messages;
use super::{Gateway, Head};
use crate::service::Answered;

/// The positions of some shards, and their parts of a range. There may be thousands, and a scan may
/// end in the first.
pub(super) type Parts = Box<dyn Iterator<Item = (usize, v1::KeyRange)> + Send>;

/// Time without rows after which the client is told how far the scan has come.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// A scan of several shards.
struct Rows {
    gateway: Gateway,
    head: Head,
    /// What is still to be read.
    parts: Parts,
    asked: v1::ScanRequest,
    open: Option<Messages<v1::ScanResponse>>,
    /// Where the open part begins, until its first answer.
    reached: Option<Bytes>,
    /// When the client got the last answer.
    told_at: Option<Instant>,
}

impl Gateway {
    /// Returns the rows of some shards, each with its part of the range.
    pub(super) fn rows(
        &self,
        head: Head,
        asked: v1::ScanRequest,
        parts: Parts,
    ) -> Messages<v1::ScanResponse> {
        let gateway = self.clone();
        let rows = Rows { gateway, head, parts, asked, open: None, reached: None, told_at: None };
        stream::try_unfold(rows, |mut rows| async move {
            Ok(rows.next().await?.map(|batch| (batch, rows)))
        })
        .boxed()
    }
}

impl Rows {
    async fn next(&mut self) -> Answered<Option<v1::ScanResponse>> {
        loop {
            if self.open.is_none() {
                let Some((at, range)) = self.parts.next() else { return Ok(None) };
                self.reached =
                    if self.asked.reverse { range.end.clone() } else { Some(range.start.clone()) };
                let asked = v1::ScanRequest { range: Some(range), ..self.asked.clone() };
                let shard = &self.gateway.shards()[at];
                let open = self.gateway.ask(shard, &self.head, asked).await;
                self.open = Some(open.map(Response::into_inner)?);
            }
            let Some(open) = &mut self.open else { continue };
            let Some(mut batch) = open.next().await.transpose()? else {
                self.open = None;
                continue;
            };
            if self.asked.limit > 0 {
                self.asked.limit = self.asked.limit.saturating_sub(batch.rows.len() as u64);
                if self.asked.limit == 0 {
                    self.parts = Box::new(std::iter::empty());
                }
            }
            batch.reached = self.reached.take().filter(|_| batch.rows.is_empty());
            // The first answer of each shard may be empty, but the client needs only some such: for
            // the read timestamp, and to see that a long search goes on.
            if self.asked.since.is_some()
                || !batch.rows.is_empty()
                || self.told_at.is_none_or(|at| at.elapsed() >= SILENCE_MAX)
            {
                self.told_at = Some(Instant::now());
                return Ok(Some(batch));
            }
        }
    }
}

/// Returns the part of a range that a shard has, without the prefix of the keyspace.
pub(super) fn part(keys: &KeyRange, shard: &KeyRange) -> v1::KeyRange {
    let start = keys.start.clone().max(shard.start.clone());
    let ends = [&keys.end, &shard.end].into_iter().flatten();
    let end = ends.min().filter(|end| end[..PREFIX_BYTES.min(end.len())] == start[..PREFIX_BYTES]);
    v1::KeyRange {
        start: start.slice(PREFIX_BYTES..),
        end: end.map(|end| end.slice(PREFIX_BYTES..)),
    }
}

#[cfg(test)]
mod tests {
    use base::KeyspaceId;

    use super::*;

    #[test]
    fn a_range_is_cut_where_shards_end() {
        let keyspace = KeyspaceId(7);
        let check = |keys: KeyRange, shard: KeyRange, expected: (&str, Option<&str>)| {
            let v1::KeyRange { start, end } = part(&keyspace.range(&keys), &shard);
            let end = end.as_deref().map(|end| std::str::from_utf8(end).unwrap());
            assert_eq!((std::str::from_utf8(&start).unwrap(), end), expected);
        };
        let all = base::key::all_data();
        let upper = KeyRange { start: keyspace.encode(b"m").into(), end: all.end.clone() };
        let lower = KeyRange { start: all.start.clone(), end: Some(upper.start.clone()) };
        check((..).into(), all.clone(), ("", None));
        check((..).into(), lower.clone(), ("", Some("m")));
        check(("a".."z").into(), lower, ("a", Some("m")));
        check(("a".."z").into(), upper.clone(), ("m", Some("z")));
        check(("a"..).into(), upper, ("m", None));
    }
}
