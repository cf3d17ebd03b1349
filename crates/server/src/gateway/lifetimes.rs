//! Lifetimes of keys in a database with several shards.
//!
//! ```text
//!   a commit that gives a key a lifetime
//!       the key                    its shard    ─┐
//!       "k" key       ──► until    a shard      ─┼─ one transaction
//!       "t" until key              a shard      ─┘
//!                     │
//!                     └─ is due ──► the node that leads this shard deletes all three
//! ```
//!
//! The rows are those of a database in one shard (`holm::lifetime_rows`), so they are right before
//! and after the first split. That includes the third row, for a clock that was set.
//!
//! # Invariants
//! * All lifetimes follow one clock: that of the node that leads the first shard.
//! * A row by key has a row by time with the same time.

mod ending;

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use base::key::user_key;
use base::limits::VALUE_BYTES_MAX;
use base::{KeyspaceId, Timestamp};
use bytes::Bytes;
use futures_util::future::try_join_all;
use holm::Error;
use holm::lifetime_rows::{Now, check_key, row_by_key, row_by_time};
use protocol::anchor::of_writes;
use protocol::error::{kind_of, to_status};
use protocol::lifetimes::{self, LIFETIMES, blocked_name, read_keyspace, written_name};
use protocol::v1::error::Kind;
use protocol::v1::{
    CommitRequest, GetRequest, GetResponse, OpenKeyspaceRequest, ReadSet, Write, WriteSet,
};
use tonic::{Response, Status};

pub(crate) use self::ending::Ending;
use super::{Gateway, Head};
use crate::admission::Permit;
use crate::service::{Answered, has_read};

/// Number of lifetimes that are looked up at once. An older node sends each with its value.
const READS_AT_ONCE: usize = 64;

/// Most values that are read at once, if memory is spare for as many of the largest size.
const VALUES_AT_ONCE: usize = 8;

/// How far timestamps may be ahead after an election though no clock was set, in milliseconds.
const ELECTED_AHEAD_MS: u64 = 4000;

fn failed(error: &Error) -> Status {
    to_status(error)
}

impl Gateway {
    /// Replaces the lifetimes among the writes of a commit by the rows that record them.
    pub(super) async fn write_lifetimes(
        &self,
        head: &Head,
        asked: &mut CommitRequest,
    ) -> Answered<()> {
        let is_lifetimes = |set: &mut WriteSet| set.keyspace == LIFETIMES;
        let given: Vec<_> = asked.writes.extract_if(.., is_lifetimes).collect();
        // Its client asks for the outcome with a key that it has written itself.
        asked.anchored &= of_writes(&asked.writes).is_some();
        let mut is_put = HashMap::new();
        for WriteSet { keyspace, writes } in &asked.writes {
            let id = self.keyspace(keyspace).await?;
            is_put.extend(writes.iter().map(|it| (id.encode(&it.key), it.value.is_some())));
        }
        // Of several for one key, the last counts.
        let (mut rows, mut renewed) = (BTreeMap::new(), Vec::new());
        for Write { key, value } in given.iter().flat_map(|set| &set.writes) {
            let Some(value) = value else { continue };
            let (keyspace, key) = lifetimes::named_key(key).map_err(|error| failed(&error))?;
            let lifetime = lifetimes::from_text(value).map_err(|error| failed(&error))?;
            check_key(key).map_err(|error| failed(&error))?;
            let engine_key = self.keyspace(keyspace).await?.encode(key);
            if let Entry::Vacant(unwritten) = is_put.entry(engine_key.clone()) {
                unwritten.insert(false);
                renewed.push((keyspace, engine_key.clone().into()));
            }
            rows.insert(engine_key, lifetime.as_millis());
        }
        let (present, _room) = self.write_again(head, asked, &renewed).await?;
        is_put.extend(present.entries().map(|(key, _)| (key.to_vec(), true)));
        let rows: Vec<_> = rows.into_iter().filter(|(key, _)| is_put[key]).collect();
        if rows.is_empty() {
            return Ok(());
        }
        self.open_lifetimes().await?;
        let read_ts = self.now(head).await?;
        let now = self.lifetimes_now(head).await?;
        let from_ms = match now.may_be_behind {
            true => now.ms.saturating_add(now.ahead_ms),
            false => now.ms.max(read_ts.wall_ms()),
        };
        let mut given = Vec::with_capacity(3 * rows.len());
        let mut earlier = Vec::with_capacity(rows.len());
        for some in rows.chunks(READS_AT_ONCE) {
            let reads =
                some.iter().map(|(key, _)| self.read(head, LIFETIMES, row_by_key(key), read_ts));
            earlier.extend(try_join_all(reads).await?.into_iter().map(|row| {
                row.value.and_then(|until| (&until[..]).try_into().map(u64::from_be_bytes).ok())
            }));
        }
        for ((key, lifetime_ms), before) in rows.into_iter().zip(earlier) {
            let until_ms = from_ms.saturating_add(u64::try_from(lifetime_ms).unwrap_or(u64::MAX));
            let by_time = |ms, value| Write { key: row_by_time(ms, &key).into(), value };
            // Of a lifetime that is renewed often, only the last end is of use.
            if let Some(before_ms) = before.filter(|before_ms| *before_ms != until_ms) {
                given.push(by_time(before_ms, None));
                given.extend(now.third_row_ms(before_ms).map(|ms| by_time(ms, None)));
            }
            let until = Some(Bytes::copy_from_slice(&until_ms.to_be_bytes()));
            given.push(Write { key: row_by_key(&key).into(), value: until });
            given.push(by_time(until_ms, Some(Bytes::new())));
            let due_ms = now.third_row_ms(until_ms).filter(|_| now.may_be_behind);
            given.extend(due_ms.map(|ms| by_time(ms, Some(now.mark()))));
        }
        asked.writes.push(WriteSet { keyspace: LIFETIMES.to_string(), writes: given });
        Ok(())
    }

    /// Has a commit read engine keys and write their values again, since a lifetime is for the
    /// value with its timestamp. Returns those writes, and their memory.
    async fn write_again(
        &self,
        head: &Head,
        asked: &mut CommitRequest,
        keys: &[(&str, Bytes)],
    ) -> Answered<(transaction::WriteSet, Permit)> {
        // A short request can name many large values.
        let mut again = transaction::WriteSet::default();
        let request_bytes = &self.host.semaphores.request_bytes;
        let mut room = request_bytes.empty();
        if !has_read(asked).map_err(|error| failed(&error))? && !keys.is_empty() {
            asked.read_ts = self.now(head).await?.raw();
        }
        let read_ts = Timestamp::from_raw(asked.read_ts);
        let mut left = keys;
        while !left.is_empty() {
            let wanted = left.len().min(VALUES_AT_ONCE);
            let spare = request_bytes.enter_if_spare((wanted - 1) * VALUE_BYTES_MAX);
            let some;
            (some, left) = left.split_at(if spare.is_some() { wanted } else { 1 });
            let reads =
                some.iter().map(|(name, it)| self.read(head, name, user_key(it).into(), read_ts));
            let found = try_join_all(reads).await?;
            drop(spare);
            for ((keyspace, engine_key), found) in some.iter().zip(found) {
                let (keyspace, key) = (keyspace.to_string(), user_key(engine_key));
                let keys = vec![key.clone()];
                asked.reads.push(ReadSet { keyspace: keyspace.clone(), keys, ranges: Vec::new() });
                let Some(value) = found.value else { continue };
                room.grow(value.len()).map_err(|error| failed(&error))?;
                again.write(engine_key.clone(), Some(value.clone())).map_err(|it| failed(&it))?;
                let writes = vec![Write { key, value: Some(value) }];
                asked.writes.push(WriteSet { keyspace, writes });
            }
        }
        Ok((again, room))
    }

    /// Answers a read of a lifetime: that of a key, or a row for another node.
    pub(super) async fn read_lifetime(
        &self,
        head: &Head,
        asked: GetRequest,
    ) -> Answered<Response<GetResponse>> {
        if asked.key.is_empty() {
            return self.ask_first(head, asked).await;
        }
        let none = |at: Timestamp| {
            Ok(Response::new(GetResponse { read_ts: at.raw(), ..Default::default() }))
        };
        let Some(rows) = self.find_lifetimes().await? else { return none(self.now(head).await?) };
        // The rights of a user were checked for KEYSPACE/KEY, and not for a row as it is stored.
        let is_user = matches!(head.caller, crate::identity::Caller::User { .. });
        if asked.route.is_some_and(|route| route.shard != 0) && !is_user {
            return self.ask(self.find(&rows.encode(&asked.key))?, head, asked).await;
        }
        let (keyspace, key) = lifetimes::named_key(&asked.key).map_err(|error| failed(&error))?;
        let id = self.keyspace(keyspace).await?;
        let read_ts = self.now(head).await?;
        // A key that is too long for a lifetime has none.
        let Ok(key) = check_key(key).map(|()| id.encode(key)) else { return none(read_ts) };
        let given = self.given(head, &key, read_ts).await?;
        let Some(given) = given.filter(|it| it.is_current) else { return none(read_ts) };
        let now = self.lifetimes_now(head).await?;
        let left_ms = if let Some(due_ms) = now.third_row_ms(given.until_ms)
            && self.is_third_row(head, (due_ms, &key), &given, now, read_ts).await?
        {
            due_ms.saturating_sub(now.ms)
        } else {
            // It was counted from the timestamp: an election is not to make it seem longer.
            let now_ms = read_ts.wall_ms().clamp(now.ms, now.ms + ELECTED_AHEAD_MS);
            given.until_ms.saturating_sub(now_ms)
        };
        let left = Duration::from_millis(left_ms);
        let value = Some(lifetimes::to_text(left).into());
        Ok(Response::new(GetResponse { value, read_ts: read_ts.raw(), written_ts: 0 }))
    }

    /// Returns the number of the keyspace with the rows, which it creates if there is none.
    async fn open_lifetimes(&self) -> Answered<KeyspaceId> {
        if let Some(id) = self.names.find(LIFETIMES) {
            return Ok(id);
        }
        let name = LIFETIMES.to_string();
        let asked = OpenKeyspaceRequest { name, create: true, ..Default::default() };
        let found =
            self.ask_first(&Head::default(), asked).await.map_err(|status| {
                match kind_of(&status) {
                Some(Kind::BadKeyspaceName(_)) => failed(&Error::Invalid(
                    "some nodes of the cluster run a program without lifetimes in several shards: \
                     upgrade them"
                        .into(),
                )),
                _ => status,
            }
            })?;
        let id = KeyspaceId(found.into_inner().id);
        self.names.insert(LIFETIMES, id, self.now(&Head::default()).await?);
        Ok(id)
    }

    /// Returns the number of the keyspace with the rows; `None` if no key ever had a lifetime.
    pub(super) async fn find_lifetimes(&self) -> Answered<Option<KeyspaceId>> {
        match self.keyspace(LIFETIMES).await {
            Ok(id) => Ok(Some(id)),
            Err(status) if matches!(kind_of(&status), Some(Kind::NoSuchKeyspace(_))) => Ok(None),
            Err(status) => Err(status),
        }
    }

    /// Reads the clock by which lifetimes end.
    pub(super) async fn lifetimes_now(&self, head: &Head) -> Answered<Now> {
        let (keyspace, read_ts) = (LIFETIMES.to_string(), lifetimes::WHOLE_CLOCK);
        let asked = GetRequest { keyspace, read_ts, ..Default::default() };
        let text = self.ask_first(head, asked).await?.into_inner().value.unwrap_or_default();
        let now = Now::from_text(&text);
        let now = now.ok_or_else(|| Status::internal("the first shard has told no time"))?;
        // So little comes from an election, and is not worth a third row.
        let is_plain = now.ahead_ms <= ELECTED_AHEAD_MS;
        Ok(if is_plain { Now { may_be_behind: false, ahead_ms: 0, ..now } } else { now })
    }

    /// Returns the lifetime that a key was given last, at a timestamp.
    async fn given(&self, head: &Head, key: &[u8], read_ts: Timestamp) -> Answered<Option<Given>> {
        let row = self.read(head, LIFETIMES, row_by_key(key), read_ts).await?;
        let Some(until) = row.value else { return Ok(None) };
        let until_ms = (&until[..]).try_into().map_or(0, u64::from_be_bytes);
        let Some((id, key)) = base::key::decode(key) else { return Ok(None) };
        let Some(keyspace) = self.name_of(id).await? else { return Ok(None) };
        let is_current = self.written_ts(head, &keyspace, key, read_ts).await? == row.written_ts;
        Ok(Some(Given { until_ms, written_ts: row.written_ts, is_current }))
    }

    /// Returns true if the row of a time and a key is the third of a lifetime, and of this clock.
    async fn is_third_row(
        &self,
        head: &Head,
        (due_ms, key): (u64, &[u8]),
        given: &Given,
        now: Now,
        read_ts: Timestamp,
    ) -> Answered<bool> {
        let row = self.read(head, LIFETIMES, row_by_time(due_ms, key), read_ts).await?;
        Ok(row.written_ts == given.written_ts && row.value.is_some_and(|it| now.has_marked(&it)))
    }

    /// Returns true if a late commit in several shards blocks an engine key. Returns false after
    /// an error: an older node has no such get, and the next read reports a shard that is down.
    async fn is_blocked(&self, head: &Head, key: &[u8]) -> bool {
        let Some((id, key)) = base::key::decode(key) else { return false };
        let Ok(Some(keyspace)) = self.name_of(id).await else { return false };
        let told = self.read(head, &blocked_name(&keyspace), key.to_vec(), Timestamp::ZERO).await;
        told.is_ok_and(|told| told.value.is_some())
    }

    /// Returns when the value of a key was written; 0 if it has none.
    async fn written_ts(
        &self,
        head: &Head,
        keyspace: &str,
        key: &[u8],
        read_ts: Timestamp,
    ) -> Answered<u64> {
        let is_unknown = |status: &Status| {
            matches!(kind_of(status), Some(Kind::NoSuchKeyspace(_) | Kind::BadKeyspaceName(_)))
        };
        let found = match self.read(head, &written_name(keyspace), key.to_vec(), read_ts).await {
            // An older program tells it only with the value.
            Err(status) if is_unknown(&status) => {
                self.read(head, keyspace, key.to_vec(), read_ts).await
            }
            found => found,
        };
        Ok(found?.written_ts)
    }

    async fn read(
        &self,
        head: &Head,
        keyspace: &str,
        key: Vec<u8>,
        read_ts: Timestamp,
    ) -> Answered<GetResponse> {
        let shard = self.find(&self.keyspace(read_keyspace(keyspace).0).await?.encode(&key))?;
        let (keyspace, read_ts) = (keyspace.to_string(), read_ts.raw());
        let asked = GetRequest { route: None, keyspace, key: key.into(), read_ts };
        Ok(self.ask(shard, head, asked).await?.into_inner())
    }
}

/// The lifetime that a key was given last.
#[derive(Debug)]
struct Given {
    until_ms: u64,
    written_ts: u64,
    /// True if the key still has the value that was written with it.
    is_current: bool,
}
