//! The rows of a range.
//!
//! ```text
//!   client                     HTTP/2                    Rows
//!     │ ◄── 32 KiB of rows ───── room? ── next batch? ──► seek past the last key, copy, release
//!     │ (works on them)          no room: no batch is read
//! ```
//!
//! A scan reads a batch when its flow control window has room. A client that stops reading
//! therefore costs two batches, the one that is being sent and the next. Apart from those the
//! server only holds a key and a timestamp.
//!
//! In a hashed keyspace each read begins with a seek in every bucket. So a long scan reads several
//! batches at once there, as long as the server has memory to spare.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use base::range::successor;
use base::{KeyRange, Timestamp};
use bytes::Bytes;
use holm::{ChangedRow, Db, Error, Keyspace, Result, Snapshot};
use protocol::v1;
use tokio_stream::Stream;
use tonic::Code;

use super::load::engine_key;
use super::{Answered, Call, Service, key_range, status_in_stream};
use crate::admission::Permit;
use crate::host::Host;
use crate::identity::Guard;
use crate::idle::{IdleTimeouts, Lent};

/// Size in bytes after which a batch is sent: what the network takes at once, and small enough that
/// a thousand unread scans hold little memory.
const BATCH_BYTES: usize = 32 << 10;

/// Maximum number of rows per batch: what the library reads at once.
const BATCH_ROWS: usize = 512;

/// Bytes of values that a batch of keys leaves out. Other calls wait while they are read.
const LEFT_OUT_BYTES: usize = 2 << 20;

/// Number of batches after which the task yields its thread.
const BATCHES_AT_ONCE: u64 = 16;

/// Size of a row in a message in bytes, besides its key and value.
const ROW_BYTES: usize = 8;

/// Buckets for each batch that is read at once: a seek costs about as much as 4 KiB of rows.
const BUCKETS_PER_BATCH: usize = 8;

/// The header of a scan that a node merges with those of other shards: the length in bytes above
/// which values may be left out. Earlier programs ignore it.
pub(crate) const LEAVE_OUT: &str = "holm-leave-out";

/// The `written_ts` of a row whose value is left out for that.
pub(crate) const IS_LEFT_OUT: u64 = u64::MAX;

/// Rows for one message, and their size in bytes.
type Batch = (Vec<v1::Row>, usize);

impl Service {
    pub(super) fn read_rows(
        &self,
        request: &v1::ScanRequest,
        value_bytes_max: Option<usize>,
    ) -> Result<Rows> {
        self.host.counts.reads.fetch_add(1, Ordering::Relaxed);
        let range = key_range(request.range.as_ref())?;
        let keyspace = self.followed(&request.keyspace)?;
        // A scan of a hashed keyspace reads in all shards, wherever they are split.
        let is_sampled = keyspace.buckets().is_none() && !range.is_empty();
        self.load.note(|| is_sampled.then(|| engine_key(&keyspace, &range.start)));
        let snapshot = self.snapshot(request.read_ts)?;
        let left = match request.limit {
            0 => usize::MAX,
            limit => usize::try_from(limit).unwrap_or(usize::MAX),
        };
        let (is_reverse, keys_only) = (request.reverse, request.keys_only);
        let behind = request.behind.clone();
        let from = behind.map(|behind| successor(&engine_key(&keyspace, &behind)));
        let since = request.since.map(|since| Since { since: Timestamp::from_raw(since), from });
        // Checked before the stream begins, because a copy turns an error in it into a retry.
        since.iter().try_for_each(|since| since.keep(&self.db).map(drop))?;
        Ok(Rows {
            read_ts: snapshot.timestamp(),
            view: View::Own(snapshot),
            plan: Plan {
                keyspace,
                range,
                is_reverse,
                keys_only,
                value_bytes_max,
                left,
                batch_rows: BATCH_ROWS,
                since,
            },
            ahead: VecDeque::new(),
            room: None,
            batches: 0,
            db: self.db.clone(),
            idle: self.host.idle.clone(),
            host: Arc::downgrade(&self.host),
            call: None,
            guard: None,
        })
    }
}

/// The rows of a range, as a stream to the client.
pub(crate) struct Rows {
    read_ts: Timestamp,
    view: View,
    plan: Plan,
    /// Batches that are read and not sent, and the memory for them.
    ahead: VecDeque<Batch>,
    room: Option<Permit>,
    /// Number of batches so far.
    batches: u64,
    db: Db,
    idle: Arc<IdleTimeouts>,
    /// Is told of damage.
    host: Weak<Host>,
    call: Option<Call>,
    guard: Option<Guard<v1::ScanRequest>>,
}

/// The snapshot that keeps the versions at the read timestamp.
enum View {
    /// For the first batch; most scans have only one.
    Own(Snapshot),
    /// Taken back if the client is idle for too long.
    Lent(Lent<Snapshot>),
}

/// The part that is still to be read.
struct Plan {
    keyspace: Keyspace,
    range: KeyRange,
    is_reverse: bool,
    keys_only: bool,
    /// See [`LEAVE_OUT`].
    value_bytes_max: Option<usize>,
    left: usize,
    /// The rows that a batch had lately.
    batch_rows: usize,
    /// Only changes are wanted.
    since: Option<Since>,
}

/// What a client already has.
struct Since {
    since: Timestamp,
    /// The engine's key from which to go on.
    from: Option<Bytes>,
}

impl Since {
    /// Keeps the versions from then on. Without them, deletions may be missing.
    fn keep(&self, db: &Db) -> Result<Option<Snapshot>> {
        let kept = (self.since > Timestamp::ZERO).then(|| db.at(self.since)).transpose()?;
        kept.as_ref().map_or(Ok(()), Snapshot::check_is_in_no_gap).map(|()| kept)
    }
}

impl Plan {
    /// Reads the next rows: one batch, even without rows, and at most `count`.
    fn read(&mut self, db: &Db, snapshot: &Snapshot, count: usize) -> Result<Vec<Batch>> {
        let _kept = self.since.as_ref().map(|since| since.keep(db)).transpose()?;
        if let Some(Since { since, from }) = &mut self.since {
            let range = &self.range;
            let mut changes = snapshot.changes_from(&self.keyspace, range, *since, from.as_ref());
            let page = changes.next_piece()?;
            *from = changes.position();
            if from.is_none() {
                self.left = 0;
            }
            let bytes =
                page.iter().map(|row| row.key.len() + row.value.as_ref().map_or(0, Bytes::len));
            let bytes = bytes.sum();
            return Ok(vec![(page.into_iter().map(changed_row).collect(), bytes)]);
        }
        let rows = snapshot.scan(&self.keyspace, self.range.clone());
        let rows = if self.is_reverse { rows.reverse() } else { rows };
        let rows = if self.keys_only { rows.keys_only() } else { rows };
        // What is read beyond the last batch is dropped.
        let rows = rows.expecting(count * self.batch_rows * 9 / 8);
        let rows = rows.leaving_out_above(self.value_bytes_max);
        let mut rows = rows.limit(self.left.min(count * BATCH_ROWS));
        let (mut batches, mut batch, mut bytes) = (Vec::new(), Vec::new(), 0);
        let (mut room, mut left_out) = (count * BATCH_BYTES, 0);
        while let Some(row) = rows.next() {
            let (mut key, mut value) = row?.into_parts();
            if self.keys_only {
                left_out += value.len();
                // A copy, because the key shares its memory with values.
                (key, value) = (Bytes::copy_from_slice(&key), Bytes::new());
            }
            bytes += key.len() + value.len() + ROW_BYTES;
            let written_ts = if rows.lacks_value() { IS_LEFT_OUT } else { 0 };
            batch.push(v1::Row { key, value, written_ts, deleted: false });
            self.left -= 1;
            if bytes >= BATCH_BYTES || batch.len() == BATCH_ROWS || left_out >= LEFT_OUT_BYTES {
                (left_out, self.batch_rows) = (0, batch.len());
                room = room.saturating_sub(bytes.max(BATCH_BYTES));
                if room == 0 {
                    self.pass(&batch[batch.len() - 1].key);
                    batches.push((batch, bytes));
                    return Ok(batches);
                }
                batches.push((std::mem::take(&mut batch), std::mem::take(&mut bytes)));
            }
        }
        self.left = 0;
        batches.push((batch, bytes));
        Ok(batches)
    }

    /// Leaves what lies behind a key.
    fn pass(&mut self, key: &Bytes) {
        match self.is_reverse {
            true => self.range.end = Some(key.clone()),
            false => self.range.start = successor(key),
        }
    }
}

fn changed_row(row: ChangedRow) -> v1::Row {
    let ChangedRow { key, value, timestamp } = row;
    let (written_ts, deleted) = (timestamp.raw(), value.is_none());
    v1::Row { key, value: value.unwrap_or_default(), written_ts, deleted }
}

impl Rows {
    pub(super) fn for_call(mut self, call: Call, guard: Guard<v1::ScanRequest>) -> Rows {
        (self.call, self.guard) = (Some(call), Some(guard));
        self
    }

    fn has_more(&self) -> bool {
        self.plan.left > 0 || !self.ahead.is_empty()
    }

    fn end(&mut self) {
        self.plan.left = 0;
        self.ahead.clear();
    }

    /// Returns how many batches are read next, and reserves their memory. They are no more than the
    /// client has taken, so one that stops early has caused twice its work at most.
    fn reserve(&mut self) -> usize {
        self.room = None;
        let buckets = self.plan.keyspace.buckets().filter(|_| self.plan.since.is_none());
        let worth = buckets.map_or(0, |buckets| buckets as usize / BUCKETS_PER_BATCH);
        let count = worth.min(self.batches as usize);
        if count > 1
            && let Some(host) = self.host.upgrade()
        {
            self.room = host.semaphores.response_bytes.enter_if_spare(count * BATCH_BYTES);
        }
        if self.room.is_some() { count } else { 1 }
    }

    fn read(&mut self) -> Result<Vec<Batch>> {
        let (count, plan) = (self.reserve(), &mut self.plan);
        match &self.view {
            View::Own(snapshot) => plan.read(&self.db, snapshot, count),
            View::Lent(lent) => {
                let again = || self.db.at(self.read_ts);
                self.idle.with(lent, Duration::ZERO, again, |it| plan.read(&self.db, it, count))?
            }
        }
    }

    fn next_batch(&mut self) -> Result<Option<v1::ScanResponse>> {
        if self.ahead.is_empty() {
            self.ahead = self.read()?.into();
        }
        let (rows, bytes) = self.ahead.pop_front().unwrap_or_default();
        if self.db.has_moved() {
            // The rows may have been erased here. The client goes on elsewhere after the last one.
            return Err(Error::Finished);
        }
        if let Some(call) = &mut self.call {
            call.items += rows.len() as u64;
            call.bytes_out += bytes as u64;
        }
        // An empty range gets an answer as well, with the read timestamp, and a long search for
        // changes shows that it goes on.
        let is_worth_telling = !rows.is_empty() || self.batches == 0 || self.has_more();
        self.batches += 1;
        let read_ts = self.read_ts.raw();
        Ok(is_worth_telling.then_some(v1::ScanResponse { rows, read_ts, reached: None }))
    }
}

impl Stream for Rows {
    type Item = Answered<v1::ScanResponse>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let rows = self.get_mut();
        if !rows.has_more() && rows.batches > 0 {
            return Poll::Ready(None);
        }
        if rows.batches % BATCHES_AT_ONCE == BATCHES_AT_ONCE - 1 {
            // Lets other tasks use this thread.
            rows.batches += 1;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        if let Some(Err(refusal)) = rows.guard.as_ref().map(Guard::check) {
            rows.end();
            rows.batches = rows.batches.max(1);
            rows.call.iter_mut().for_each(|call| call.code = Some(refusal.code()));
            return Poll::Ready(Some(Err(refusal)));
        }
        let mut batch = rows.next_batch();
        rows.host.upgrade().inspect(|host| host.look_for_damage(&mut batch));
        if rows.plan.left > 0
            && let View::Own(_) = rows.view
            && let Ok(snapshot) = rows.db.at(rows.read_ts)
        {
            rows.view = View::Lent(rows.idle.lend(snapshot));
        }
        let batch = batch.map_err(|error| {
            rows.end();
            status_in_stream(&rows.db, &error)
        });
        let open = (!rows.has_more()).then_some(Code::Ok);
        if let Some(call) = &mut rows.call {
            call.code = batch.as_ref().map_or_else(|status| Some(status.code()), |_| open);
        }
        rows.batches = rows.batches.max(1);
        Poll::Ready(batch.transpose())
    }
}
