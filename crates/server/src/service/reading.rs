//! Reads of one key and of many keys.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use base::KeyRange;
use base::limits::TRANSACTION_BYTES_MAX;
use bytes::Bytes;
use holm::{Db, Error, Result};
use protocol::lifetimes::{self, LIFETIMES};
use protocol::{ITEMS_MAX, check_items, v1};
use transaction::check::{check_key_bytes, check_range};

use super::load::engine_key;
use super::{Call, ITEMS_AT_ONCE, ITEMS_ON_THREAD, Service, find_keyspace, snapshot};
use crate::admission::{Permit, Semaphore};
use crate::disk_waits;
use crate::message::SMALL_ANSWER_BYTES;

/// Memory for a key, value or row of an answer in bytes, besides its data, until it is sent.
const ITEM_BYTES: usize = 80;

/// Maximum size of an answer in bytes: as many keys and values as a transaction may write, so that
/// one read can return what one transaction wrote.
pub(crate) const ANSWER_BYTES_MAX: usize = TRANSACTION_BYTES_MAX + ITEMS_MAX * ITEM_BYTES;

/// Memory for an answer is reserved in steps of this size, in bytes.
const ROOM_BYTES: usize = 4 << 10;

impl Service {
    pub(super) async fn read_one(
        &self,
        request: v1::GetRequest,
        call: &mut Call,
    ) -> Result<v1::GetResponse> {
        self.host.counts.reads.fetch_add(1, Ordering::Relaxed);
        if request.keyspace == LIFETIMES && request.key.is_empty() {
            return Ok(self.read_lifetimes_clock(request.read_ts));
        }
        if request.keyspace == LIFETIMES && !self.db.is_part() {
            return self.read_lifetime(&request.key);
        }
        check_key(&request.key)?;
        let (keyspace, needs_value) = lifetimes::read_keyspace(&request.keyspace);
        let keyspace = self.keyspace(keyspace)?;
        if lifetimes::is_blocked_name(&request.keyspace) {
            let is_blocked = self.db.is_blocked(&engine_key(&keyspace, &request.key));
            return Ok(v1::GetResponse {
                value: is_blocked.then(Bytes::new),
                ..Default::default()
            });
        }
        self.load.note(|| Some(engine_key(&keyspace, &request.key)));
        let snapshot = self.snapshot(request.read_ts)?;
        let read = || match needs_value {
            true => Ok(snapshot.get_versioned(&keyspace, &request.key)?.unzip()),
            false => Ok((snapshot.written_ts(&keyspace, &request.key)?, None)),
        };
        let (written, value) = call.read(read).await?;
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

    /// Returns the time by which lifetimes end, in the form that a `read_ts` asks for.
    fn read_lifetimes_clock(&self, form: u64) -> v1::GetResponse {
        let now = self.db.lifetimes_now();
        let text = if form == lifetimes::WHOLE_CLOCK { now.to_text() } else { now.ms.to_string() };
        v1::GetResponse { value: Some(text.into()), ..Default::default() }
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
        let new_answer = || Answer::new(&self.host.semaphores.response_bytes);
        let (response, answer) = match count > ITEMS_ON_THREAD {
            true => {
                let (db, answer) = (self.db.clone(), new_answer());
                self.run_blocking(call, move || get_all(&db, &request, answer)).await?
            }
            false => call.read(|| get_all(&self.db, &request, new_answer())).await?,
        };
        call.bytes_out = answer.bytes as u64;
        call.room = answer.into_room();
        Ok(response)
    }
}

impl Call {
    /// Reads at once if that needs no disk, and otherwise beside the other calls of the connection.
    async fn read<R>(&mut self, read: impl Fn() -> Result<R>) -> Result<R> {
        if let Some(found) = env::waiting::without_waiting(&read) {
            return found;
        }
        self.leave().await;
        let _turn = disk_waits::GETS.acquire().await;
        read()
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
