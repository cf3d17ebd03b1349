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
//! and after the first split.
//!
//! # Invariants
//! * All lifetimes follow one clock: that of the node that leads the first shard.
//! * A key is only deleted if it still has the value that was written with the lifetime. The
//!   transaction that deletes it has read both, so a later value is a conflict.
//! * A row by key has a row by time with the same time.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use base::key::user_key;
use base::limits::VALUE_BYTES_MAX;
use base::range::successor;
use base::{KeyspaceId, Timestamp};
use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use holm::lifetime_rows::{check_key, row_by_key, row_by_time, rows_from};
use holm::{Due, Error, TxnId};
use node::WideCommit;
use protocol::anchor::of_writes;
use protocol::error::{kind_of, to_status};
use protocol::ids::home_of_client;
use protocol::lifetimes::{self, LIFETIMES, read_keyspace, written_name};
use protocol::v1::error::Kind;
use protocol::v1::{
    CommitRequest, GetRequest, GetResponse, OpenKeyspaceRequest, ReadSet, Write, WriteSet,
};
use tokio::time::{Instant, timeout};
use tonic::{Code, Response, Status};

use super::asked::Later;
use super::map::Touched;
use super::{At, Gateway, Head};
use crate::admission::Permit;
use crate::service::{Answered, has_read};

/// Number of keys that are deleted in one transaction. One node does that for the whole cluster.
const KEYS_AT_ONCE: usize = 500;

// Each key, and its row by key, may lie in another shard.
const _: () = assert!(2 * KEYS_AT_ONCE < base::limits::TRANSACTION_SHARDS_MAX);

/// Number of lifetimes that are looked up at once. An older node sends each with its value.
const READS_AT_ONCE: usize = 64;

/// Most values that are read at once, if memory is spare for as many of the largest size.
const VALUES_AT_ONCE: usize = 8;

/// Time to read a key that is due. A transaction that has written it may wait for a stopped shard.
const READ_TIME: Duration = Duration::from_secs(2);

/// How far back rows are looked at that were not due before: clocks differ, and commits take time.
const SLACK_MS: u64 = 60_000;

/// How far timestamps may be ahead after an election though no clock was set, in milliseconds.
const ELECTED_AHEAD_MS: u64 = 4000;

/// How often all rows are looked at: those that could not be ended before are still there.
const LOOK_AT_ALL_EVERY: Duration = Duration::from_secs(10);

/// For how long an answer about the clock or the keyspace is good.
const ASK_EVERY: Duration = Duration::from_secs(10);

/// The same about the keyspace, at the node that will have its rows once there is one.
const ASK_SOON: Duration = Duration::from_millis(500);

/// Is in the shard in which each new ordered keyspace begins: the last number for one.
const NOT_USED_YET: KeyspaceId = KeyspaceId(u32::MAX >> 1);

/// What a node knows between one search for due keys and the next.
#[derive(Default)]
pub(crate) struct Ending {
    /// The clock of the first shard's leader, in milliseconds, and when it was read.
    clock: Option<(u64, Instant)>,
    /// When it was found that no key ever had a lifetime.
    had_none: Option<Instant>,
    /// When all rows were looked at.
    looked_at_all: Option<Instant>,
    undecided: Undecided,
}

/// Due keys whose reads have waited in vain, and since when. While a shard is stopped they are
/// passed over, or each search would wait for all of them.
#[derive(Default)]
struct Undecided {
    keys: HashMap<Bytes, Instant>,
    forgot_at: Option<Instant>,
}

impl Undecided {
    /// At times, has those tried again that were passed over for longest.
    fn forget_oldest(&mut self) {
        if is_recent(self.forgot_at, LOOK_AT_ALL_EVERY) {
            return;
        }
        self.forgot_at = Some(Instant::now());
        let mut all: Vec<_> = self.keys.drain().collect();
        all.sort_unstable_by_key(|(_, since)| *since);
        self.keys.extend(all.into_iter().skip(READS_AT_ONCE));
    }
}

fn is_recent(at: Option<Instant>, within: Duration) -> bool {
    at.is_some_and(|at| at.elapsed() < within)
}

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
        let (mut rows, mut renewed) = (Vec::new(), Vec::new());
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
            rows.push((engine_key, lifetime.as_millis()));
        }
        let (present, _room) = self.write_again(head, asked, &renewed).await?;
        is_put.extend(present.entries().map(|(key, _)| (key.to_vec(), true)));
        rows.retain(|(key, _)| is_put[key]);
        if rows.is_empty() {
            return Ok(());
        }
        self.open_lifetimes().await?;
        let read_ts = self.now(head).await?;
        let now_ms = self.counted_from_ms(head, read_ts).await?;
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
            let until_ms = now_ms.saturating_add(u64::try_from(lifetime_ms).unwrap_or(u64::MAX));
            // Of a lifetime that is renewed often, only the last end is of use.
            if let Some(before_ms) = before.filter(|before_ms| *before_ms != until_ms) {
                given.push(Write { key: row_by_time(before_ms, &key).into(), value: None });
            }
            let until = Some(Bytes::copy_from_slice(&until_ms.to_be_bytes()));
            given.push(Write { key: row_by_key(&key).into(), value: until });
            given
                .push(Write { key: row_by_time(until_ms, &key).into(), value: Some(Bytes::new()) });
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
        let none = || Ok(Response::new(GetResponse::default()));
        let Some(rows) = self.find_lifetimes().await? else { return none() };
        if asked.route.is_some_and(|route| route.shard != 0) {
            return self.ask(self.find(&rows.encode(&asked.key))?, head, asked).await;
        }
        let (keyspace, key) = lifetimes::named_key(&asked.key).map_err(|error| failed(&error))?;
        let id = self.keyspace(keyspace).await?;
        // A key that is too long for a lifetime has none.
        let Ok(key) = check_key(key).map(|()| id.encode(key)) else { return none() };
        let read_ts = self.now(head).await?;
        let Given { until_ms: Some(until_ms), is_current: true } =
            self.given(head, &key, read_ts).await?
        else {
            return none();
        };
        // A new lifetime is counted from the timestamp: an election is not to make it seem longer.
        let clock_ms = self.lifetimes_ms(head).await?;
        let now_ms = read_ts.wall_ms().clamp(clock_ms, clock_ms + ELECTED_AHEAD_MS);
        let left = Duration::from_millis(until_ms.saturating_sub(now_ms));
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

    /// Returns the time from which lifetimes are counted, in milliseconds. The clock by which they
    /// end may be behind if the system's was set, and none is to end too early.
    async fn counted_from_ms(&self, head: &Head, read_ts: Timestamp) -> Answered<u64> {
        Ok(self.lifetimes_ms(head).await?.max(read_ts.wall_ms()))
    }

    /// Returns the time by which lifetimes end, in milliseconds.
    pub(super) async fn lifetimes_ms(&self, head: &Head) -> Answered<u64> {
        let asked = GetRequest { keyspace: LIFETIMES.to_string(), ..Default::default() };
        let answer = self.ask_first(head, asked).await?.into_inner();
        let ms = lifetimes::from_text(&answer.value.unwrap_or_default());
        ms.map(|ms| ms.as_millis() as u64).map_err(|error| failed(&error))
    }

    /// Returns the lifetime of a key at a timestamp.
    async fn given(&self, head: &Head, key: &[u8], read_ts: Timestamp) -> Answered<Given> {
        let row = self.read(head, LIFETIMES, row_by_key(key), read_ts).await?;
        let Some(until) = row.value else { return Ok(Given::default()) };
        let until_ms = (&until[..]).try_into().map_or(0, u64::from_be_bytes);
        let Some((id, key)) = base::key::decode(key) else { return Ok(Given::default()) };
        let Some(keyspace) = self.name_of(id).await? else { return Ok(Given::default()) };
        let is_current = self.written_ts(head, &keyspace, key, read_ts).await? == row.written_ts;
        Ok(Given { until_ms: Some(until_ms), is_current })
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

    /// Deletes keys whose time is over, as far as this node leads the shards with their rows in
    /// order of time. Returns true if there may be more.
    pub(crate) async fn end_lifetimes(&self, known: &mut Ending) -> Answered<bool> {
        let gets_rows = |shard: &super::Shard| matches!(shard.at, At::Here(_));
        let is_first_to_know = self.find(&NOT_USED_YET.prefix()).is_ok_and(gets_rows);
        if is_recent(known.had_none, if is_first_to_know { ASK_SOON } else { ASK_EVERY }) {
            return Ok(false);
        }
        let Some(rows) = self.find_lifetimes().await? else {
            known.had_none = Some(Instant::now());
            return Ok(false);
        };
        let led = |shard: &&super::Shard| matches!(shard.at, At::Here(_));
        let within = self.map.within(&rows.range(&rows_from(0)))?;
        if !self.shards()[within.clone()].iter().any(|shard| led(&shard)) {
            return Ok(false);
        }
        let head = Head::default();
        let now_ms = match known.clock.filter(|(_, at)| at.elapsed() < ASK_EVERY) {
            Some((ms, at)) => ms + at.elapsed().as_millis() as u64,
            None => {
                let ms = self.lifetimes_ms(&head).await?;
                known.clock = Some((ms, Instant::now()));
                ms
            }
        };
        let looks_at_all = !is_recent(known.looked_at_all, LOOK_AT_ALL_EVERY);
        let from_ms = if looks_at_all { 0 } else { now_ms.saturating_sub(SLACK_MS) };
        let wanted = rows.range(&rows_from(from_ms));
        let undecided = &mut known.undecided;
        if !self.node.misses_a_shard() {
            *undecided = Undecided::default();
        } else {
            undecided.forget_oldest();
        }
        let mut stuck = Stuck { keys: 0, shards: HashSet::new(), undecided, why: None };
        let mut is_more = false;
        for shard in self.shards()[within].iter().filter(led) {
            let At::Here(led) = &shard.at else { continue };
            let db = led.service.db.clone();
            db.learn_keyspace(LIFETIMES, rows.0);
            let mut keys = shard.keys.common(&wanted);
            while !keys.is_empty() {
                let (db, among, left) = (db.clone(), keys.clone(), stuck.keys);
                let looking = tokio::task::spawn_blocking(move || db.find_due(among, now_ms));
                let looked = looking.await.map_err(|error| Status::internal(error.to_string()))?;
                let (due, next_ms) = looked.map_err(|error| failed(&error))?;
                for some in due.chunks(KEYS_AT_ONCE) {
                    self.end(&head, rows, some, &mut stuck).await?;
                }
                let Some(last) = due.last().filter(|_| next_ms <= now_ms) else { break };
                if stuck.keys == left {
                    is_more = true;
                    break;
                }
                // The next search would begin with the keys that are left.
                keys.start = successor(&rows.encode(&row_by_time(last.until_ms, &last.key)));
            }
        }
        if looks_at_all && !is_more {
            known.looked_at_all = Some(Instant::now());
        }
        stuck.why.filter(|_| !is_more).map_or(Ok(is_more), Err)
    }

    /// Deletes keys in one transaction, or in several if that fails.
    fn end<'s>(
        &'s self,
        head: &'s Head,
        rows: KeyspaceId,
        due: &'s [Due],
        stuck: &'s mut Stuck<'_>,
    ) -> Later<'s, Answered<()>> {
        Box::pin(async move {
            match (self.try_end(head, rows, due, stuck).await?, due) {
                (Ok(()), _) => {}
                // The next search meets it again.
                (Err(None), [_]) => {}
                (Err(Some(why)), [one]) => stuck.add(self.shards_of(one, rows), why),
                (Err(_), _) => {
                    let (some, others) = due.split_at(due.len() / 2);
                    self.end(head, rows, some, stuck).await?;
                    self.end(head, rows, others, stuck).await?;
                }
            }
            Ok(())
        })
    }

    /// Returns the shards of a key and of its row.
    fn shards_of(&self, due: &Due, rows: KeyspaceId) -> [u64; 2] {
        let shard_of = |key: &[u8]| self.find(key).map_or(0, |shard| shard.place.shard);
        [shard_of(&due.key), shard_of(&rows.encode(&row_by_key(&due.key)))]
    }

    /// Deletes keys in one transaction. The inner error is why that has failed; `None` for a
    /// conflict.
    async fn try_end(
        &self,
        head: &Head,
        rows: KeyspaceId,
        due: &[Due],
        stuck: &mut Stuck<'_>,
    ) -> Answered<Result<(), Option<Status>>> {
        let shards_of = |due: &Due| self.shards_of(due, rows);
        let is_stuck = |it: &Due| {
            stuck.shards.contains(&shards_of(it)) || stuck.undecided.keys.contains_key(&it.key)
        };
        let asked: Vec<_> = due.iter().filter(|it| !is_stuck(it)).collect();
        stuck.keys += due.len() - asked.len();
        if asked.is_empty() {
            return Ok(Ok(()));
        }
        let read_ts = self.now(head).await?;
        let mut answers = Vec::with_capacity(asked.len());
        for some in asked.chunks(READS_AT_ONCE) {
            let given =
                some.iter().map(|it| timeout(READ_TIME, self.given(head, &it.key, read_ts)));
            answers.extend(join_all(given).await);
        }
        let mut known = Vec::with_capacity(asked.len());
        for (due, given) in asked.into_iter().zip(answers) {
            if given.is_err() {
                stuck.undecided.keys.insert(due.key.clone(), Instant::now());
            }
            match given.unwrap_or_else(|_| Err(Status::deadline_exceeded("a key is not decided"))) {
                Ok(given) => known.push((due, given)),
                Err(status) => stuck.add(shards_of(due), status),
            }
        }
        if known.is_empty() {
            return Ok(Ok(()));
        }
        let home = home_of_client(self.node.id().0);
        let id = TxnId { start: read_ts, home, nonce: RandomState::new().hash_one(read_ts.raw()) };
        let mut commit = WideCommit {
            id,
            read_ts,
            is_first: true,
            label: Some("the end of a lifetime".into()),
            ..WideCommit::default()
        };
        let mut touched = Touched::new(&self.map);
        let mut write = |key: Vec<u8>, value: Option<Bytes>| -> Answered<()> {
            touched.engine_key(&key)?;
            commit.writes.write(key.into(), value).map_err(|error| failed(&error))
        };
        for (Due { until_ms, key }, given) in known {
            let (by_key, by_time) = (row_by_key(key), row_by_time(*until_ms, key));
            write(rows.encode(&by_time), None)?;
            match given {
                Given { until_ms: Some(given_ms), is_current } if given_ms == *until_ms => {
                    if is_current {
                        write(key.to_vec(), None)?;
                    }
                    write(rows.encode(&by_key), None)?;
                }
                // A commit that was sent twice may have left the row of its first time.
                Given { until_ms: Some(given_ms), .. } => {
                    write(rows.encode(&row_by_time(given_ms, key)), Some(Bytes::new()))?;
                }
                Given { until_ms: None, .. } => {}
            }
            commit.reads.add_point(key.clone());
            commit.reads.add_point(rows.encode(&by_key).into());
        }
        commit.anchor = commit.writes.entries().next().map(|(key, _)| key.clone());
        Ok(match self.drive(commit, &touched.all()?).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(lost)) => Err((!lost.error.is_retryable()).then(|| failed(&lost.error))),
            Err(status) => Err(Some(status)),
        })
    }
}

/// The keys that a search could not read or delete. They keep no others from ending.
struct Stuck<'u> {
    keys: usize,
    /// The shards of a key and of its row that are not asked again in this search.
    shards: HashSet<[u64; 2]>,
    undecided: &'u mut Undecided,
    why: Option<Status>,
}

impl Stuck<'_> {
    fn add(&mut self, shards: [u64; 2], why: Status) {
        self.keys += 1;
        let concerns_few = matches!(why.code(), Code::DataLoss | Code::DeadlineExceeded);
        self.shards.extend((!concerns_few).then_some(shards));
        self.why = Some(why);
    }
}

/// The lifetime that a key was given last.
#[derive(Debug, Default)]
struct Given {
    until_ms: Option<u64>,
    /// True if the key still has the value that was written with it.
    is_current: bool,
}
