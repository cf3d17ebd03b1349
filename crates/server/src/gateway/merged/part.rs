//! The rows of one shard for a merged scan, and the memory that they take.
//!
//! ```text
//!   memory is spare   one call, whose rows arrive ahead       ├──────────────────────►
//!   otherwise         a call for each piece, when it is due   ├──┤  ├──┤  ├──┤
//! ```
//!
//! A call to another node holds its flow control window until the client reads on, and a scan has
//! one for each shard. Between two pieces no call is open.

use std::collections::VecDeque;

use base::range::successor;
use bytes::Bytes;
use futures_util::TryStreamExt;
use protocol::v1;
use tonic::Response;
use tonic::metadata::MetadataValue;

use super::VALUES_BYTES;
use crate::admission::Permit;
use crate::gateway::asked::Messages;
use crate::gateway::{At, Gateway, Head};
use crate::route::STREAM_AHEAD_BYTES;
use crate::service::{Answered, EAGER, LEAVE_OUT};

/// The least share of a shard in [`VALUES_BYTES`]: a shorter value is not worth a call of its own.
const VALUE_BYTES_MIN: usize = 64 << 10;

/// Memory in bytes of an open call at this node, and of one that another node answers.
const CALL_BYTES: usize = 10 << 10;
const WINDOW_BYTES: usize = STREAM_AHEAD_BYTES as usize;

/// Bounds for the size of a piece in bytes. Longer values are left out of it.
const PIECE_BYTES_MIN: usize = 16 << 10;
const PIECE_BYTES_MAX: usize = 128 << 10;

/// Rows of a piece while their size is unknown.
const FIRST_PIECE_ROWS: usize = 64;

type Answers = Messages<v1::ScanResponse>;

/// What asks the shards.
pub(super) struct Asker {
    pub(super) gateway: Gateway,
    pub(super) head: Head,
    pub(super) asked: v1::ScanRequest,
    /// The number of shards.
    pub(super) parts: usize,
}

impl Asker {
    /// Asks a shard for so many rows behind a key.
    async fn open(
        &self,
        at: usize,
        behind: Option<Bytes>,
        rows: u64,
        value_bytes_max: usize,
    ) -> Answered<Response<Answers>> {
        let mut asked = v1::ScanRequest { limit: rows, ..self.asked.clone() };
        match (behind, asked.reverse) {
            (Some(key), true) => asked.range.get_or_insert_default().end = Some(key),
            (Some(key), false) => asked.range.get_or_insert_default().start = successor(&key),
            (None, _) => {}
        }
        let mut head = self.head.clone();
        head.metadata.insert(EAGER, MetadataValue::from(self.parts));
        head.metadata.insert(LEAVE_OUT, MetadataValue::from(value_bytes_max));
        self.gateway.ask(&self.gateway.shards()[at], &head, asked).await
    }
}

/// The rows of one shard.
#[derive(Default)]
pub(super) struct Part {
    /// The position of the shard.
    pub(super) at: usize,
    /// The open call, and the memory for what arrives ahead.
    open: Option<(Answers, Permit)>,
    /// Rows that have arrived.
    pub(super) rows: VecDeque<v1::Row>,
    /// Size in bytes of the answer that they came in, and the mean size of a row there.
    pub(super) bytes: usize,
    row_bytes: Option<usize>,
    /// Size in bytes of all rows so far.
    all_bytes: usize,
    /// The number of rows that were asked for and are still to come.
    due: u64,
    /// The key of the last row, once all of those have come: the shard may have more.
    goes_on_behind: Option<Bytes>,
}

impl Part {
    /// Asks a shard for its first rows, so many at most.
    pub(super) async fn new(asker: &Asker, at: usize, rows: u64) -> Answered<Part> {
        let mut part = Part { at, ..Part::default() };
        part.ask(asker, None, rows).await?;
        Ok(part)
    }

    /// Returns the rows of a shard that follow a key, without asking for them yet.
    pub(super) fn behind(at: usize, key: Bytes) -> Part {
        Part { at, goes_on_behind: Some(key), ..Part::default() }
    }

    /// Returns the next row; `None` after the last. At most `left` more are needed.
    pub(super) async fn next(&mut self, asker: &Asker, left: u64) -> Answered<Option<v1::Row>> {
        while self.rows.is_empty() {
            if let Some((answers, _)) = &mut self.open {
                match answers.try_next().await? {
                    Some(answer) => self.take(answer.rows),
                    None => self.open = None,
                }
            } else if let Some(key) = self.goes_on_behind.take() {
                // Boxed, because the future is large and seldom needed.
                Box::pin(self.ask(asker, Some(key), left)).await?;
            } else {
                (self.rows, self.bytes) = Default::default();
                return Ok(None);
            }
        }
        Ok(self.rows.pop_front())
    }

    async fn ask(&mut self, asker: &Asker, behind: Option<Bytes>, rows: u64) -> Answered<()> {
        let memory = &asker.gateway.host.semaphores.response_bytes;
        let shard = &asker.gateway.shards()[self.at];
        let may_be_here = matches!(shard.at, At::Here(_)) || shard.copy.is_some();
        let mut room = memory.enter_if_spare(if may_be_here { CALL_BYTES } else { WINDOW_BYTES });
        let piece_bytes = piece_bytes(self.all_bytes);
        let piece_rows = self.row_bytes.map_or(FIRST_PIECE_ROWS, |it| piece_bytes.div_ceil(it));
        let value_bytes_max;
        (self.due, value_bytes_max) = match room {
            Some(_) => (rows, (VALUES_BYTES / asker.parts).max(VALUE_BYTES_MIN)),
            None => (rows.min(piece_rows as u64), piece_bytes),
        };
        let answer = asker.open(self.at, behind, self.due, value_bytes_max).await?;
        let is_from_leader = answer.extensions().get::<v1::LedShard>().is_some();
        if may_be_here && is_from_leader {
            room = room.and_then(|_| memory.enter_if_spare(WINDOW_BYTES));
        }
        match room {
            Some(room) => self.open = Some((answer.into_inner(), room)),
            None => self.take_piece(answer.into_inner(), piece_bytes).await?,
        }
        Ok(())
    }

    /// Takes all answers. If the rows are much larger than expected, the rest is asked for again.
    async fn take_piece(&mut self, mut answers: Answers, expected_bytes: usize) -> Answered<()> {
        let (mut rows, mut bytes) = (Vec::<v1::Row>::new(), 0);
        while let Some(answer) = answers.try_next().await? {
            if bytes > expected_bytes {
                self.goes_on_behind = rows.last().map(|row| row.key.clone());
                break;
            }
            bytes += bytes_of(&answer.rows);
            rows.extend(answer.rows);
        }
        self.take(rows);
        Ok(())
    }

    /// Takes the rows of an answer, when the earlier ones are used up.
    fn take(&mut self, rows: Vec<v1::Row>) {
        let Some(last) = rows.last() else { return };
        self.due = self.due.saturating_sub(rows.len() as u64);
        if self.due == 0 {
            self.goes_on_behind = Some(last.key.clone());
        }
        self.bytes = bytes_of(&rows);
        self.all_bytes = self.all_bytes.saturating_add(self.bytes);
        self.row_bytes = Some(self.bytes / rows.len());
        self.rows = rows.into();
    }
}

fn bytes_of(rows: &[v1::Row]) -> usize {
    rows.iter().map(|row| size_of::<v1::Row>() + row.key.len() + row.value.len()).sum()
}

/// Returns the size of the next piece in bytes, after so many. Only scans that are read hold more.
fn piece_bytes(before: usize) -> usize {
    (before / 8).clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX)
}
