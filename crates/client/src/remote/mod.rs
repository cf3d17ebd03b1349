//! A database served by another process.
//!
//! ```text
//!   transaction  pages        state of a transaction and a scan       (use what is below)
//!        │         │
//!        ▼         ▼
//!   commit                                  exactly once, whatever is lost
//!        │
//!   call ── failure ── choice ── nodes      one call, sent until it is answered
//!        │
//!   alive                                   keeps long transactions alive on the server
//! ```
//!
//! # Not here
//! The times that a server has opened its database have no numbers. So a clock that was set back
//! and two crashes in a row can hide that commits with less than `Durability::Sync` were lost.

pub(crate) mod alive;
pub(crate) mod batch;
mod behind;
mod call;
mod choice;
mod commit;
pub(crate) mod connector;
mod execute;
pub(crate) mod failure;
mod greeting;
mod holds;
pub(crate) mod http;
mod keyspaces;
mod leader;
mod losses;
pub(crate) mod moment;
mod names;
pub(crate) mod nodes;
mod overlay;
pub(crate) mod pages;
pub(crate) mod scan;
pub(crate) mod session;
pub(crate) mod socket;
mod stream;
pub(crate) mod transaction;
pub(crate) mod watch;

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, RwLock};
use std::time::Duration;

use base::{KeyspaceId, Timestamp};
use bytes::Bytes;
use env::{Clock, SeededRandom, SystemClock};
use protocol::error::{complete, kind_of, to_status};
use protocol::lifetimes::{self, LIFETIMES};
use protocol::shards::Shards;
use protocol::v1::error::Kind;
use protocol::{ids, v1};
use tokio::sync::Semaphore;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::{Code, Status};
use types::{Error, Result, TxnId};

use self::alive::Alive;
use self::choice::Nodes;
use self::leader::Heard;
use self::losses::Losses;
use self::names::Anchors;
use self::nodes::Node;
use self::stream::{Open, Patience};
use crate::keyspace::Keyspace;
use crate::options::Options;

/// How long a new watch is retried on a server that is busy.
const NEW_WATCH_BUSY_MAX: Duration = Duration::from_secs(1);

/// The pause after which a watch that is resumed asks a full server again.
const RESUMED_WATCH_PAUSE: Duration = Duration::from_millis(250);

/// Has a watch that is resumed wait for a place. The server may still count it, if it has not
/// noticed that the earlier connection is gone.
fn full_as_busy(status: Status) -> Status {
    match (status.code(), kind_of(&status)) {
        (Code::ResourceExhausted, Some(Kind::Invalid(what))) => {
            to_status(&Error::Busy { what, retry_after: RESUMED_WATCH_PAUSE })
        }
        _ => status,
    }
}

/// The future of a call to a server. That of an `async fn` would be a part of each future that
/// awaits it: as large, and checked and compiled anew with each of them, in every program. An
/// allocation is little beside a call.
pub(crate) type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A value with its commit timestamp, and the timestamp that it was read at.
type Found = (Option<(Timestamp, Bytes)>, Timestamp);

/// A client of a remote database.
pub(crate) struct Remote {
    nodes: Nodes,
    options: Options,
    /// What the first server that was reached said about the database.
    database: OnceLock<Database>,
    names: RwLock<BTreeMap<KeyspaceId, Arc<str>>>,
    /// Identifies this client in transaction ids.
    home: u64,
    numbers: AtomicU64,
    /// The newest timestamp received, and when, in milliseconds since `began`.
    newest: AtomicU64,
    /// The highest timestamp that the program may know. Unlike `newest`, it never goes back.
    seen: AtomicU64,
    heard_ms: AtomicU64,
    began: Instant,
    alive: Arc<Alive>,
    wide_watches: Arc<Semaphore>,
    anchors: Anchors,
    pub(crate) losses: Losses,
    /// Sends the addresses of leaders, as given by other nodes, to the task that tries them.
    leaders: mpsc::Sender<Heard>,
    /// The nodes that lead shards.
    shards: Shards<Arc<Node>>,
}

/// Facts about the database that are the same on all servers.
struct Database {
    id: Bytes,
    address: String,
    lease: Duration,
}

impl Remote {
    /// Connects to one of the servers.
    ///
    /// # Errors
    /// `Unreachable` if none responds; `Invalid` for an invalid address.
    pub(crate) fn open(addresses: &[String], options: Options) -> Boxed<'_, Result<Arc<Remote>>> {
        Box::pin(async move {
            // The standard library seeds its hash maps from the system's entropy.
            let random = RandomState::new().hash_one(std::process::id());
            let (leaders, heard) = mpsc::channel(1);
            // The same options may open several databases.
            let options = Options { database: Arc::default(), ..options };
            let remote = Arc::new(Remote {
                nodes: Nodes::new(addresses, options.clone())?,
                options,
                database: OnceLock::new(),
                names: RwLock::default(),
                home: ids::home_of_client(random),
                // The home has half of the random number, and this the other half.
                numbers: AtomicU64::new(random >> 32 << 31),
                newest: AtomicU64::new(0),
                seen: AtomicU64::new(0),
                heard_ms: AtomicU64::new(0),
                began: Instant::now(),
                alive: Arc::default(),
                wide_watches: Arc::new(Semaphore::new(watch::WIDE_MAX)),
                anchors: Anchors::default(),
                losses: Losses::default(),
                leaders,
                shards: Shards::default(),
            });
            tokio::spawn(leader::follow(Arc::downgrade(&remote), heard));
            remote.reach_any().await?;
            let lease = remote.database.get().map_or(Duration::from_secs(10), |known| known.lease);
            tokio::spawn(alive::keep(Arc::downgrade(&remote), remote.alive.clone(), lease));
            Ok(remote)
        })
    }

    /// Locks keys for a transaction. `all` are all keys that it holds or wants: a repetition asks
    /// for those, since some may have ended with their leader. After a lost answer it releases its
    /// locks first, because the server may still be waiting for the earlier attempt.
    /// `request.number` is the number of the transaction's last lock call, and is incremented.
    /// `own` returns the keys that the transaction has touched, to complete truncated keys in
    /// errors.
    ///
    /// # Errors
    /// `Conflict`, `Deadlock`.
    pub(crate) async fn lock_keys(
        &self,
        request: &mut v1::LockKeysRequest,
        all: &(dyn Fn() -> (Vec<v1::LockedRange>, Vec<v1::Keys>) + Sync),
        own: &(dyn Fn() -> Vec<Bytes> + Sync),
    ) -> Result<v1::LockKeysResponse> {
        let mut pending = self.begin_call("lock_keys");
        // The answer may take long while the call is queued for a lock, and a repetition would lose
        // the place in the queue.
        pending.patience = self.options.timeout;
        let mut all = Some(all);
        let (mut is_repeated, is_unanswered) = (false, &AtomicBool::new(false));
        let locked = self.attempt(&mut pending, |node| {
            request.number += 1;
            request.anew |= is_unanswered.swap(true, Ordering::Relaxed);
            if std::mem::replace(&mut is_repeated, true)
                && let Some(all) = all.take()
            {
                (request.ranges, request.keys) = all();
            }
            let (mut client, request) = (node.client(), request.clone());
            async move {
                client.lock_keys(request).await.map_err(|status| {
                    is_unanswered.store(kind_of(&status).is_none(), Ordering::Relaxed);
                    complete(status, own)
                })
            }
        });
        let locked = locked.await;
        pending.end(locked)
    }

    /// Returns the newest timestamp.
    pub(crate) fn now(&self) -> Boxed<'_, Result<Timestamp>> {
        Box::pin(async move {
            let begun = self.call("begin", |node| node.ask(v1::BeginRequest::default()));
            Ok(self.heard(begun.await?.read_ts))
        })
    }

    /// Returns the timestamp of some time ago, by the server's clock.
    pub(crate) fn timestamp_ago(&self, age: Duration) -> Boxed<'_, Result<Timestamp>> {
        Box::pin(async move {
            let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
            let request = v1::BeginRequest { route: None, age_ms: Some(age_ms) };
            let begun = self.call("begin", |node| node.ask(request)).await?;
            let found = Timestamp::from_raw(begun.read_ts);
            if begun.age_ms.is_some() {
                return Ok(self.note_seen(found));
            }
            // An older server does not support ages, and has returned its newest timestamp.
            // Timestamps have the time, if its clock was right.
            let now_ms = SystemClock.wall_ms();
            if found.wall_ms() > now_ms {
                return Err(Error::ClockSetBack { asked: age, since: Duration::ZERO });
            }
            Ok(Timestamp::from_parts(now_ms.saturating_sub(age_ms), 0).min(found))
        })
    }

    /// Reads a key at a timestamp, where 0 is the newest.
    pub(crate) async fn get(
        &self,
        keyspace: &Keyspace,
        key: Bytes,
        read_ts: Timestamp,
    ) -> Result<Found> {
        let near = self.near(keyspace.name(), &key);
        self.get_from(near, keyspace, key, read_ts).await
    }

    /// As [`Remote::get`], from a given node first.
    pub(crate) fn get_from<'a>(
        &'a self,
        near: Option<Arc<Node>>,
        keyspace: &'a Keyspace,
        key: Bytes,
        read_ts: Timestamp,
    ) -> Boxed<'a, Result<Found>> {
        Box::pin(async move {
            keyspace.id_in(self)?;
            let answer = self.call_near(near, "get", |node| {
                let (key, read_ts) = (key.clone(), read_ts.raw());
                let keyspace = keyspace.name().to_string();
                node.ask(v1::GetRequest { route: None, keyspace, key, read_ts })
            });
            let v1::GetResponse { value, read_ts: was_read, written_ts } = answer.await?;
            let found = value.map(|value| (Timestamp::from_raw(written_ts), value));
            Ok((found, self.was_read(read_ts, was_read)))
        })
    }

    /// Returns how long a key lives from now on; `None` if it has no lifetime.
    pub(crate) fn lifetime<'a>(
        &'a self,
        keyspace: &'a Keyspace,
        key: &'a [u8],
    ) -> Boxed<'a, Result<Option<Duration>>> {
        Box::pin(async move {
            keyspace.id_in(self)?;
            let row = Bytes::from(lifetimes::row_key(keyspace.name(), key));
            let answer = self.call("get", |node| {
                let (keyspace, key) = (LIFETIMES.to_string(), row.clone());
                node.ask(v1::GetRequest { route: None, keyspace, key, read_ts: 0 })
            });
            let found = answer.await.map_err(lifetimes::explain)?;
            found.value.map(|left| lifetimes::from_text(&left)).transpose()
        })
    }

    /// Fails if a timestamp cannot be read.
    pub(crate) fn check_timestamp(&self, timestamp: Timestamp) -> Boxed<'_, Result<()>> {
        Box::pin(async move {
            let asked = as_asked(timestamp);
            let answer = self.call("batch_get", |node| {
                let read_ts = asked.raw();
                node.ask(v1::BatchGetRequest { route: None, keys: Vec::new(), read_ts })
            });
            match answer.await {
                // Nothing was ever committed, and the first commit will be later than zero.
                Err(Error::InTheFuture { .. }) if timestamp == Timestamp::ZERO => Ok(()),
                checked => checked.map(|_| _ = self.note_seen(timestamp)),
            }
        })
    }

    /// Makes all acknowledged commits durable.
    pub(crate) fn sync(&self) -> Boxed<'_, Result<()>> {
        Box::pin(async move {
            let synced = self.call("sync", |node| {
                let mut client = node.client();
                async move { client.sync(v1::SyncRequest { route: None }).await }
            });
            synced.await.map(|_| ())
        })
    }

    /// Returns the next change of a watch, which resumes after `request.after`. A new watch
    /// (`is_new`) fails soon if the server has no room for it, because the others may last for
    /// ever.
    pub(crate) fn next_change<'a>(
        &'a self,
        open: &'a mut Option<Open<v1::WatchResponse>>,
        request: &'a v1::WatchRequest,
        is_new: bool,
    ) -> Boxed<'a, Result<v1::WatchResponse>> {
        Box::pin(async move {
            let mut pending = self.begin_call("watch");
            if is_new {
                pending.busy_max = NEW_WATCH_BUSY_MAX;
            }
            let response = loop {
                let attempts = pending.progress.attempts;
                let next = self.next_message(&mut pending, open, Patience::Endless, |way| {
                    let opened = watch::send(way, request.clone());
                    async move {
                        opened
                            .await
                            .map_err(|status| if is_new { status } else { full_as_busy(status) })
                    }
                });
                match next.await {
                    // A stream that is opened again repeats the position. If that counted as a
                    // success, one that always fails behind it would have no pause and no limit.
                    Ok(Some(v1::WatchResponse { ts, changes }))
                        if !is_new
                            && pending.progress.attempts > attempts
                            && changes.is_empty()
                            && ts <= request.after => {}
                    Ok(Some(response)) => break Ok(response),
                    // The server has ended the stream, as it does on shutdown.
                    Ok(None) => *open = None,
                    Err(error) => break Err(error),
                }
            };
            let response = pending.end(response)?;
            self.heard_of_past(response.ts);
            Ok(response)
        })
    }

    /// Returns the timestamp that a read used. If the newest was asked for (0), records it.
    pub(crate) fn was_read(&self, asked: Timestamp, raw: u64) -> Timestamp {
        match asked {
            Timestamp::ZERO => self.heard(raw),
            _ => Timestamp::from_raw(raw),
        }
    }

    /// Records a timestamp that a server has just reached, and returns it.
    pub(crate) fn heard(&self, raw: u64) -> Timestamp {
        let ts = self.heard_of_past(raw);
        self.heard_ms.store(self.began.elapsed().as_millis() as u64, Ordering::Relaxed);
        ts
    }

    /// The same for one that it may have reached long ago, such as that of a watch that is behind.
    pub(crate) fn heard_of_past(&self, raw: u64) -> Timestamp {
        self.newest.fetch_max(raw, Ordering::Relaxed);
        self.note_seen(Timestamp::from_raw(raw))
    }

    /// Records a timestamp of any age that the program gets, and returns it.
    fn note_seen(&self, ts: Timestamp) -> Timestamp {
        self.seen.fetch_max(ts.raw(), Ordering::Relaxed);
        ts
    }

    /// Returns the timestamp after which the next commit has to take place.
    pub(crate) fn seen(&self) -> Timestamp {
        Timestamp::from_raw(self.seen.load(Ordering::Relaxed))
    }

    /// Returns the newest timestamp received.
    pub(crate) fn newest(&self) -> Timestamp {
        Timestamp::from_raw(self.newest.load(Ordering::Relaxed))
    }

    /// Returns a number that differs each time.
    fn random(&self) -> u64 {
        SeededRandom::new(self.home ^ self.next_number()).next_u64()
    }
}

/// Converts a caller's timestamp for a request, where 0 would mean the newest. At timestamp 1 the
/// database is still empty, since the very first commit creates a keyspace.
pub(crate) fn as_asked(timestamp: Timestamp) -> Timestamp {
    timestamp.max(Timestamp::from_raw(1))
}

fn to_wire(id: TxnId) -> v1::TxnId {
    v1::TxnId { start: id.start.raw(), home: id.home, nonce: id.nonce }
}

#[cfg(test)]
mod tests;
