//! Reads: one key, many keys, the rows of a range.
//!
//! ```text
//!   client                     HTTP/2                    Rows
//!     │ ◄── 32 KiB of rows ───── room? ── next batch? ──► seek past the last key, copy, release
//!     │ (works on them)          no room: no batch is read
//! ```
//!
//! A scan reads a batch when its flow control window has room. A client that stops reading
//! therefore costs one batch, and between two batches the server only holds a key and a timestamp.

use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use base::limits::TRANSACTION_BYTES_MAX;
use base::range::successor;
use base::{KeyRange, Timestamp};
use bytes::Bytes;
use holm::{ChangedRow, Db, Error, Keyspace, Result, Snapshot};
use protocol::lifetimes::{self, LIFETIMES};
use protocol::{ITEMS_MAX, check_items, v1};
use tokio_stream::Stream;
use tonic::Code;
use transaction::check::{check_key_bytes, check_range};

use super::load::engine_key;
use super::{
    Answered, Call, ITEMS_AT_ONCE, ITEMS_ON_THREAD, Service, find_keyspace, snapshot,
    status_in_stream,
};
use crate::admission::{Permit, Semaphore};
use crate::host::Host;
use crate::identity::Guard;
use crate::idle::{IdleTimeouts, Lent};
use crate::message::SMALL_ANSWER_BYTES;

/// Size in bytes after which a batch is sent: what the network takes at once, and small enough that
/// a thousand unread scans hold little memory.
const BATCH_BYTES: usize = 32 << 10;

/// Maximum number of rows per batch: what the library reads at once.
const BATCH_ROWS: usize = 512;

/// Number of batches after which the task yields its thread.
const BATCHES_AT_ONCE: u64 = 16;

/// Size of a row in a message in bytes, besides its key and value.
const ROW_BYTES: usize = 8;

/// Memory for a key, value or row of an answer in bytes, besides its data, until it is sent.
const ITEM_BYTES: usize = 80;

/// Maximum size of an answer in bytes: as many keys and values as a transaction may write, so that
/// one read can return what one transaction wrote.
const ANSWER_BYTES_MAX: usize = TRANSACTION_BYTES_MAX + ITEMS_MAX * ITEM_BYTES;

/// Memory for an answer is reserved in steps of this size, in bytes.
const ROOM_BYTES: usize = 4 << 10;

impl Service {
    pub(super) fn read_one(
        &self,
        request: v1::GetRequest,
        call: &mut Call,
    ) -> Result<v1::GetResponse> {
        self.host.counts.reads.fetch_add(1, Ordering::Relaxed);
        check_key(&request.key)?;
        if request.keyspace == LIFETIMES && request.key.is_empty() {
            return Ok(self.read_lifetimes_clock());
        }
        if request.keyspace == LIFETIMES && !self.db.is_part() {
            return self.read_lifetime(&request.key);
        }
        let keyspace = self.keyspace(&request.keyspace)?;
        self.load.note(|| Some(engine_key(&keyspace, &request.key)));
        let snapshot = self.snapshot(request.read_ts)?;
        let found = snapshot.get_versioned(&keyspace, &request.key)?;
        let (written, value) = found.unzip();
        call.items = 1;
        call.bytes_in = request.key.len() as u64;
        call.bytes_out = value.as_ref().map_or(0, Bytes::len) as u64;
        Ok(v1::GetResponse {
            value,
            read_ts: snapshot.timestamp().raw(),
            written_ts: written.unwrap_or_default().raw(),
        })
    }

    /// Returns how long a key lives from now on.
    fn read_lifetime(&self, row: &[u8]) -> Result<v1::GetResponse> {
        let (keyspace, key) = lifetimes::named_key(row)?;
        let left = self.db.lifetime(&self.keyspace(keyspace)?, key)?;
        let value = left.map(|left| lifetimes::to_text(left).into());
        Ok(v1::GetResponse { value, read_ts: self.db.now().raw(), written_ts: 0 })
    }

    /// Returns the time by which lifetimes end.
    fn read_lifetimes_clock(&self) -> v1::GetResponse {
        let value = Some(self.db.lifetimes_ms().to_string().into());
        v1::GetResponse { value, ..Default::default() }
    }

    pub(super) async fn read_many(
        &self,
        request: v1::BatchGetRequest,
        call: &mut Call,
    ) -> Result<v1::BatchGetResponse> {
        let all = request.keys.iter().flat_map(|keys| &keys.keys);
        let (count, bytes) = all.fold((0, 0), |(n, bytes), key| (n + 1, bytes + key.len()));
        check_items("keys", count)?;
        self.host.counts.reads.fetch_add(count as u64, Ordering::Relaxed);
        (call.items, call.bytes_in) = (count as u64, bytes as u64);
        self.load.note(|| {
            let first = request.keys.iter().find(|keys| !keys.keys.is_empty())?;
            Some(engine_key(&self.keyspace(&first.keyspace).ok()?, &first.keys[0]))
        });
        if count > ITEMS_AT_ONCE {
            call.leave().await;
        }
        let (db, answer) = (self.db.clone(), Answer::new(&self.host.semaphores.response_bytes));
        let (response, answer) = match count > ITEMS_ON_THREAD {
            true => self.run_blocking(call, move || get_all(&db, &request, answer)).await?,
            false => get_all(&db, &request, answer)?,
        };
        call.bytes_out = answer.bytes as u64;
        call.room = answer.into_room();
        Ok(response)
    }

    pub(super) fn read_rows(&self, request: &v1::ScanRequest) -> Result<Rows> {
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
        Ok(Rows {
            read_ts: snapshot.timestamp(),
            view: View::Own(snapshot),
            plan: Plan { keyspace, range, is_reverse, keys_only, left, since },
            batches: 0,
            db: self.db.clone(),
            idle: self.host.idle.clone(),
            host: Arc::downgrade(&self.host),
            call: None,
            guard: None,
        })
    }
}

fn get_all(
    db: &Db,
    request: &v1::BatchGetRequest,
    mut answer: Answer,
) -> Result<(v1::BatchGetResponse, Answer)> {
    let snapshot = snapshot(db, request.read_ts)?;
    let mut values = Vec::new();
    for v1::Keys { keyspace, keys } in &request.keys {
        let keyspace = find_keyspace(db, keyspace)?;
        for key in keys {
            check_key(key)?;
            let value = snapshot.get(&keyspace, key)?;
            answer.add(value.as_ref().map_or(0, Bytes::len))?;
            values.push(v1::MaybeValue { value });
        }
    }
    Ok((v1::BatchGetResponse { values, read_ts: snapshot.timestamp().raw() }, answer))
}

/// The rows of a range, as a stream to the client.
pub(crate) struct Rows {
    read_ts: Timestamp,
    view: View,
    plan: Plan,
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
    left: usize,
    /// Only changes are wanted.
    since: Option<Since>,
}

/// What a client already has.
struct Since {
    since: Timestamp,
    /// The engine's key from which to go on.
    from: Option<Bytes>,
}

impl Plan {
    /// Reads the next rows, and returns them with their size.
    fn read(&mut self, db: &Db, snapshot: &Snapshot) -> Result<(Vec<v1::Row>, usize)> {
        if let Some(Since { since, from }) = &mut self.since {
            // Without the versions from then on, deletions may be missing.
            let _kept = (*since > Timestamp::ZERO).then(|| db.at(*since)).transpose()?;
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
            return Ok((page.into_iter().map(changed_row).collect(), bytes));
        }
        let rows = snapshot.scan(&self.keyspace, self.range.clone());
        let rows = if self.is_reverse { rows.reverse() } else { rows };
        let (mut batch, mut bytes) = (Vec::new(), 0);
        let mut is_exhausted = true;
        for row in rows.limit(self.left.min(BATCH_ROWS)) {
            let (key, value) = row?.into_parts();
            let value = if self.keys_only { Bytes::new() } else { value };
            bytes += key.len() + value.len() + ROW_BYTES;
            batch.push(v1::Row { key, value, ..Default::default() });
            if bytes >= BATCH_BYTES || batch.len() == BATCH_ROWS {
                is_exhausted = false;
                break;
            }
        }
        self.left -= batch.len();
        match batch.last() {
            Some(last) if !is_exhausted && self.is_reverse => {
                self.range.end = Some(last.key.clone());
            }
            Some(last) if !is_exhausted => self.range.start = successor(&last.key),
            _ => self.left = 0,
        }
        Ok((batch, bytes))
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

    fn next_batch(&mut self) -> Result<Option<v1::ScanResponse>> {
        let plan = &mut self.plan;
        let (rows, bytes) = match &self.view {
            View::Own(snapshot) => plan.read(&self.db, snapshot)?,
            View::Lent(lent) => {
                let again = || self.db.at(self.read_ts);
                self.idle.with(lent, Duration::ZERO, again, |it| plan.read(&self.db, it))??
            }
        };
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
        let is_worth_telling = !rows.is_empty() || self.batches == 0 || self.plan.left > 0;
        self.batches += 1;
        let read_ts = self.read_ts.raw();
        Ok(is_worth_telling.then_some(v1::ScanResponse { rows, read_ts, reached: None }))
    }
}

impl Stream for Rows {
    type Item = Answered<v1::ScanResponse>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let rows = self.get_mut();
        if rows.plan.left == 0 && rows.batches > 0 {
            return Poll::Ready(None);
        }
        if rows.batches % BATCHES_AT_ONCE == BATCHES_AT_ONCE - 1 {
            // Lets other tasks use this thread.
            rows.batches += 1;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        if let Some(Err(refusal)) = rows.guard.as_ref().map(Guard::check) {
            (rows.plan.left, rows.batches) = (0, rows.batches.max(1));
            rows.call.iter_mut().for_each(|call| call.code = Some(refusal.code()));
            return Poll::Ready(Some(Err(refusal)));
        }
        let batch = rows.next_batch();
        rows.host.upgrade().inspect(|host| host.look_for_damage(&batch));
        if rows.plan.left > 0
            && let View::Own(_) = rows.view
            && let Ok(snapshot) = rows.db.at(rows.read_ts)
        {
            rows.view = View::Lent(rows.idle.lend(snapshot));
        }
        let batch = batch.map_err(|error| {
            rows.plan.left = 0;
            status_in_stream(&rows.db, &error)
        });
        if let Some(call) = &mut rows.call {
            let is_over = rows.plan.left == 0;
            let open = is_over.then_some(Code::Ok);
            call.code = batch.as_ref().map_or_else(|status| Some(status.code()), |_| open);
        }
        rows.batches = rows.batches.max(1);
        Poll::Ready(batch.transpose())
    }
}

/// Reserves memory for an answer while it is built, because it must not be rejected after a commit.
/// Also limits its size to one message.
pub(crate) struct Answer {
    /// Size of its keys and values.
    pub(super) bytes: usize,
    items: usize,
    room: Permit,
}

impl Answer {
    /// `semaphore` limits the memory of large answers.
    pub(crate) fn new(semaphore: &Arc<Semaphore>) -> Answer {
        Answer { bytes: 0, items: 0, room: semaphore.empty() }
    }

    /// Adds a key, value or row of a given size.
    ///
    /// # Errors
    /// `TooLarge`, `Busy`.
    pub(crate) fn add(&mut self, bytes: usize) -> Result<()> {
        self.bytes += bytes;
        self.items += 1;
        let held = self.bytes + self.items * ITEM_BYTES;
        if held > ANSWER_BYTES_MAX {
            return Err(Error::TooLarge {
                what: "answer".into(),
                bytes: held,
                limit: ANSWER_BYTES_MAX,
                advice: "ask for fewer keys at once, or scan".into(),
            });
        }
        let has = self.room.amount();
        if held > has.max(SMALL_ANSWER_BYTES) {
            self.room.grow((held - has).next_multiple_of(ROOM_BYTES))?;
        }
        Ok(())
    }

    /// Returns the reservation, which the answer needs until it is sent.
    pub(super) fn into_room(self) -> Option<Permit> {
        (self.room.amount() > 0).then_some(self.room)
    }
}

/// Rejects a key above the size limit: it cannot exist, so looking for it is a mistake.
pub(super) fn check_key(key: &[u8]) -> Result<()> {
    check_key_bytes(key.len())
}

/// Parses a range, where `None` is all keys.
pub(crate) fn key_range(range: Option<&v1::KeyRange>) -> Result<KeyRange> {
    let Some(v1::KeyRange { start, end }) = range else { return Ok((..).into()) };
    let range = KeyRange { start: start.clone(), end: end.clone() };
    check_range(&range)?;
    Ok(range)
}
