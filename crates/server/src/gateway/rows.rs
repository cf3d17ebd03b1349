//! The rows of a range that lies in several shards, one shard after the other.
//!
//! All are read at one timestamp, so it does not matter when. The next shard is asked once the rows
//! of the one before have been taken, so a client that stops reading costs one scan.
//!
//! Where shards have few rows of the range, the time goes into asking them. So after each such
//! shard, more of the next ones are asked ahead. If one of those has many rows after all, its
//! answer and the later ones are dropped, and the scan goes on with one shard at a time.

use std::collections::VecDeque;
use std::future::ready;
use std::time::Duration;

use base::KeyRange;
use base::key::PREFIX_BYTES;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use protocol::v1;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::Response;
use tonic::metadata::MetadataValue;

use super::asked::Messages;
use super::{Gateway, Head};
use crate::admission::Permit;
use crate::service::{Answered, EAGER};

/// The positions of some shards, and their parts of a range. There may be thousands, and a scan may
/// end in the first.
pub(super) type Parts = Box<dyn Iterator<Item = (usize, v1::KeyRange)> + Send>;

/// Time without rows after which the client is told how far the scan has come.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// Answers up to which a shard has few rows.
const FEW_ANSWERS: usize = 2;

/// Maximum number of shards that are asked ahead.
const AHEAD_MAX: usize = 32;

/// Bytes of rows up to which it has few.
const FEW_BYTES: usize = 128 << 10;

/// All answers of a shard, and the memory for them; `None` if it has more than a few rows, or has
/// failed.
type Few = Option<(Vec<v1::ScanResponse>, Permit)>;

/// A scan of several shards.
struct Rows {
    gateway: Gateway,
    head: Head,
    /// What is still to be read: first `next`, then `parts`.
    next: VecDeque<(usize, v1::KeyRange)>,
    parts: Parts,
    asked: v1::ScanRequest,
    open: Option<Messages<v1::ScanResponse>>,
    /// Number of answers of the open part.
    answers: usize,
    /// Number of shards in a row that had few rows.
    small: usize,
    /// The questions to the first shards of `next`, and one place for all of them. Each is a task,
    /// so that it ends even if the client stops reading.
    ahead: VecDeque<JoinSet<Few>>,
    place: Option<Permit>,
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
        let rows = Rows {
            gateway: self.clone(),
            head,
            next: VecDeque::new(),
            parts,
            asked,
            open: None,
            answers: 0,
            small: 0,
            ahead: VecDeque::new(),
            place: None,
            reached: None,
            told_at: None,
        };
        stream::try_unfold(rows, |mut rows| async move {
            Ok(rows.next().await?.map(|batch| (batch, rows)))
        })
        .boxed()
    }

    /// Asks a shard ahead. An error counts only if the scan gets there, and then it is asked again.
    async fn few_rows(self, at: usize, mut head: Head, asked: v1::ScanRequest) -> Few {
        head.metadata.insert(EAGER, MetadataValue::from(AHEAD_MAX));
        let mut open = self.ask(&self.shards()[at], &head, asked).await.ok()?.into_inner();
        let (mut answers, mut bytes) = (Vec::new(), 0);
        while let Some(answer) = open.next().await.transpose().ok()? {
            bytes += answer.rows.iter().map(|row| row.key.len() + row.value.len()).sum::<usize>();
            answers.push(answer);
            if answers.len() > FEW_ANSWERS || bytes > FEW_BYTES {
                return None;
            }
        }
        Some((answers, self.host.semaphores.response_bytes.enter_if_spare(bytes)?))
    }
}

impl Rows {
    async fn next(&mut self) -> Answered<Option<v1::ScanResponse>> {
        loop {
            if self.open.is_none() {
                (self.open, self.answers) = (self.open_next().await?, 0);
            }
            let Some(open) = &mut self.open else { return Ok(None) };
            let Some(mut batch) = open.next().await.transpose()? else {
                self.open = None;
                self.small = if self.answers <= FEW_ANSWERS { self.small + 1 } else { 0 };
                continue;
            };
            self.answers += 1;
            if self.asked.limit > 0 {
                // A shard that was asked ahead had the limit of that time.
                batch.rows.truncate(usize::try_from(self.asked.limit).unwrap_or(usize::MAX));
                self.asked.limit -= batch.rows.len() as u64;
                if self.asked.limit == 0 {
                    self.end();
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

    /// Returns the answers of the next shard; `None` after the last.
    async fn open_next(&mut self) -> Answered<Option<Messages<v1::ScanResponse>>> {
        self.ask_ahead();
        let Some((at, range)) = self.next.pop_front().or_else(|| self.parts.next()) else {
            return Ok(None);
        };
        self.reached =
            if self.asked.reverse { range.end.clone() } else { Some(range.start.clone()) };
        if let Some(mut task) = self.ahead.pop_front() {
            if let Some(Ok(Some((answers, _room)))) = task.join_next().await {
                return Ok(Some(stream::iter(answers).map(Ok).boxed()));
            }
            (self.ahead, self.place, self.small) = Default::default();
        }
        let asked = v1::ScanRequest { range: Some(range), ..self.asked.clone() };
        let open = self.gateway.ask(&self.gateway.shards()[at], &self.head, asked).await;
        open.map(Response::into_inner).map(Some)
    }

    /// Asks as many shards as have just had few rows, so that half of the work at most is in vain.
    fn ask_ahead(&mut self) {
        if self.small > 1 && self.place.is_none() {
            self.place = self.gateway.host.semaphores.requests.enter_if_spare(1);
        }
        let wanted = if self.place.is_some() { self.small.min(AHEAD_MAX) } else { 0 };
        self.next.extend(self.parts.by_ref().take(wanted.saturating_sub(self.next.len())));
        for (at, range) in self.next.iter().take(wanted).skip(self.ahead.len()) {
            let asked = v1::ScanRequest { range: Some(range.clone()), ..self.asked.clone() };
            let few = self.gateway.clone().few_rows(*at, self.head.clone(), asked);
            self.ahead.push_back(JoinSet::from_iter([few]));
        }
    }

    /// Ends the scan after the last row that is wanted.
    fn end(&mut self) {
        self.parts = Box::new(std::iter::empty());
        (self.next, self.ahead, self.place) = Default::default();
        // One that was asked ahead may have more. Another one ends by itself, and counts as done.
        let open = self.open.take().map(|open| open.filter(|it| ready(it.is_err())));
        self.open = open.map(StreamExt::boxed);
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
