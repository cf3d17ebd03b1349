//! Reads the rows of a range from a server, page by page.
//!
//! The server answers one request with many batches, under flow control: it sends the next batch
//! while the program works on the current one, and no more than that. If the connection breaks, the
//! scan resumes after the last row, at the same timestamp, so the caller does not notice.
//!
//! That is a batch or two for each round trip. So a scan that turns out to be long resumes in the
//! same way with a wide window.

use std::collections::VecDeque;
use std::sync::Arc;

use base::range::successor;
use base::{KeyRange, Timestamp};
use bytes::Bytes;
use protocol::v1;
use tokio::time::{Instant, timeout};
use tonic::Response;
use types::{ChangedRow, Error, Result};

use super::nodes::Transport;
use super::stream::{Answered, Open, Patience, received};
use super::{Boxed, Remote};
use crate::keyspace::Keyspace;
use crate::scan::Row;

/// Bytes of rows after which a scan is long.
const LONG_BYTES: u64 = 512 << 10;

/// A remote scan.
pub(crate) struct Pages {
    remote: Arc<Remote>,
    keyspace: Keyspace,
    /// The part of the range that is still to be read.
    rest: KeyRange,
    is_reverse: bool,
    /// Number of rows still wanted; `usize::MAX` if there is no limit.
    left: usize,
    /// The number that was wanted at first, or when it was last raised.
    limit: usize,
    /// The read timestamp; 0 for the newest, before the first batch.
    read_ts: Timestamp,
    open: Option<Open<v1::ScanResponse>>,
    /// Bytes of the rows so far, and after how many a wide window is asked for.
    bytes: u64,
    widens_at: u64,
    /// True after the last row.
    is_over: bool,
    /// The timestamp since which changes are wanted; `None` for all rows.
    since: Option<Timestamp>,
    /// The last changed key.
    behind: Option<Bytes>,
    pub(super) skips_lost: bool,
    pub(super) is_keys_only: bool,
}

/// A batch of rows.
pub(crate) struct Page {
    pub(crate) rows: VecDeque<Row>,
    /// True if the range has no more rows.
    pub(crate) is_last: bool,
}

impl Pages {
    pub(crate) fn new(
        remote: Arc<Remote>,
        keyspace: Keyspace,
        range: KeyRange,
        is_reverse: bool,
        limit: usize,
    ) -> Pages {
        let is_over = range.is_empty();
        Pages {
            remote,
            keyspace,
            rest: range,
            is_reverse,
            left: limit,
            limit,
            read_ts: Timestamp::ZERO,
            open: None,
            bytes: 0,
            widens_at: LONG_BYTES,
            is_over,
            since: None,
            behind: None,
            skips_lost: false,
            is_keys_only: false,
        }
    }

    /// Returns pages for the rows that these have not read yet.
    pub(super) fn unread(&self) -> Pages {
        let (remote, keyspace) = (self.remote.clone(), self.keyspace.clone());
        let pages = Pages::new(remote, keyspace, self.rest.clone(), self.is_reverse, self.left);
        Pages { skips_lost: self.skips_lost, is_keys_only: self.is_keys_only, ..pages }
    }

    /// Asks for more rows if all have come: the transaction's deletions have hidden some. The limit
    /// grows, so that many deletions take few requests.
    pub(super) fn raise_used_limit(&mut self) {
        if self.left == 0 {
            self.limit = self.limit.saturating_mul(4);
            (self.left, self.open, self.is_over) = (self.limit, None, self.rest.is_empty());
        }
    }

    /// Returns pages with what has changed since a timestamp, behind a key.
    pub(crate) fn of_changes(
        remote: Arc<Remote>,
        keyspace: Keyspace,
        range: KeyRange,
        since: Timestamp,
        behind: Option<Vec<u8>>,
    ) -> Pages {
        let pages = Pages::new(remote, keyspace, range, false, usize::MAX);
        Pages { since: Some(since), behind: behind.map(Bytes::from), ..pages }
    }

    /// Returns the next changed rows; none at the end.
    ///
    /// # Errors
    /// As for a read; `Invalid` if the server knows no changes.
    pub(crate) fn next_changed(
        &mut self,
        read_ts: Timestamp,
    ) -> Boxed<'_, Result<Vec<ChangedRow>>> {
        Box::pin(async move {
            self.read_ts = read_ts;
            let Some(batch) = self.next_batch().await? else { return Ok(Vec::new()) };
            self.behind = batch.rows.last().map(|last| last.key.clone());
            let rows = batch.rows.into_iter().map(|row| {
                let v1::Row { key, value, written_ts, deleted } = row;
                if written_ts == 0 {
                    let what = "the server runs a program that does not tell changes: upgrade it";
                    return Err(Error::Invalid(what.into()));
                }
                let value = (!deleted).then_some(value);
                Ok(ChangedRow { key, value, timestamp: Timestamp::from_raw(written_ts) })
            });
            rows.collect()
        })
    }

    /// Reads the next rows at a timestamp, or at the newest if it is 0, and returns them with the
    /// timestamp that was read at.
    ///
    /// # Errors
    /// As for a read.
    pub(crate) async fn next_at(
        mut self,
        read_ts: Timestamp,
    ) -> Result<((Pages, Page), Timestamp)> {
        self.read_ts = read_ts;
        let page = self.next().await?;
        let read_ts = self.read_ts;
        Ok(((self, page), read_ts))
    }

    /// Returns the next rows.
    ///
    /// # Errors
    /// As for a read.
    async fn next(&mut self) -> Result<Page> {
        Ok(match self.next_batch().await? {
            Some(batch) => self.take(batch),
            None => Page::end(),
        })
    }

    /// Returns the next rows; `None` after the last.
    async fn next_batch(&mut self) -> Result<Option<v1::ScanResponse>> {
        self.keyspace.id_in(&self.remote)?;
        // The first read chooses the timestamp, so it is sent even for an empty range.
        if self.left == 0 || (self.is_over && self.read_ts != Timestamp::ZERO) {
            return Ok(None);
        }
        // The client of a server has a wider window from the beginning.
        if self.bytes >= self.widens_at && self.remote.options.local.is_none() {
            Box::pin(self.widen()).await;
        }
        let remote = self.remote.clone();
        let mut pending = remote.begin_call("scan");
        let batch = loop {
            let request = self.request();
            let (asked, attempts) = (Instant::now(), pending.progress.attempts);
            let next = remote.next_message(&mut pending, &mut self.open, Patience::Answer, |way| {
                send(way, request.clone())
            });
            match next.await {
                // This may only tell the timestamp. If the stream breaks each time after that, the
                // time limit of the call still holds.
                Ok(Some(mut batch)) if batch.rows.is_empty() => {
                    let has_moved = batch.reached.take().is_some_and(|key| self.skip_to(key));
                    self.take(batch);
                    if has_moved {
                        pending.began = Instant::now();
                    } else if self.since.is_some() && pending.progress.attempts == attempts {
                        // A long search for changes goes on, and its time does not count.
                        pending.began += asked.elapsed();
                    }
                }
                next => break next,
            }
        };
        let batch = pending.end(batch)?;
        self.is_over |= batch.is_none();
        let rows = batch.iter().flat_map(|batch| &batch.rows);
        self.bytes += rows.map(|row| (row.key.len() + row.value.len()) as u64).sum::<u64>();
        Ok(batch)
    }

    async fn widen(&mut self) {
        // It may be refused, or the scan may have to resume.
        self.widens_at = self.bytes + 16 * LONG_BYTES;
        let (request, limit) =
            (self.request(), self.remote.options.answer_timeout.min(self.remote.options.timeout));
        if let Some(open) = &mut self.open
            && timeout(limit, open.widen(|way| send(way, request))).await.is_err()
        {
            self.widens_at = u64::MAX;
        }
    }

    fn request(&self) -> v1::ScanRequest {
        let KeyRange { start, end } = self.rest.clone();
        v1::ScanRequest {
            route: None,
            keyspace: self.keyspace.name().to_string(),
            range: Some(v1::KeyRange { start, end }),
            read_ts: self.read_ts.raw(),
            reverse: self.is_reverse,
            limit: if self.left == usize::MAX { 0 } else { self.left as u64 },
            keys_only: self.is_keys_only,
            since: self.since.map(Timestamp::raw),
            behind: self.behind.clone(),
            skip_lost: self.skips_lost,
        }
    }

    /// Leaves out the keys that the server has passed; returns true if there were any.
    fn skip_to(&mut self, key: Bytes) -> bool {
        let is_further = key > self.rest.start && self.rest.contains(&key);
        if is_further && self.is_reverse {
            self.rest.end = Some(key);
        } else if is_further {
            (self.rest.start, self.behind) = (key, None);
        }
        is_further
    }

    fn take(&mut self, batch: v1::ScanResponse) -> Page {
        self.read_ts = self.remote.was_read(self.read_ts, batch.read_ts);
        if let Some(last) = batch.rows.last() {
            if self.is_reverse {
                self.rest.end = Some(last.key.clone());
            } else {
                self.rest.start = successor(&last.key);
            }
        }
        if self.left != usize::MAX {
            self.left = self.left.saturating_sub(batch.rows.len());
        }
        let rows = batch.rows.into_iter().map(|row| Row::new(row.key, row.value));
        Page { rows: rows.collect(), is_last: false }
    }
}

async fn send(way: Transport, request: v1::ScanRequest) -> Answered<v1::ScanResponse> {
    match way {
        Transport::Local(server) => server.scan(request).await.map(Response::new),
        Transport::Connection(mut client) => received(client.scan(request).await),
    }
}

impl Page {
    /// Returns the page after the last row.
    pub(crate) fn end() -> Page {
        Page { rows: VecDeque::new(), is_last: true }
    }
}
