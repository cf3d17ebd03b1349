//! A database served by another process.
//!
//! ```text
//!   transaction  pages        state of a transaction and a scan       (use what is below)
//!        │         │
//!        ▼         ▼
//!   Remote::call ── failure ── nodes        one call, sent until it is answered
//!        │
//!   alive                                   keeps long transactions alive on the server
//! ```
//!
//! # Exactly once
//! A commit has an id, and the server commits at most once under it. After a lost reply the client
//! therefore sends the same commit again. If the server refuses the repetition, the first attempt
//! may still be in flight. The client then asks the server to settle the transaction, and returns
//! that outcome.
//!
//! ```text
//!   Commit #7 ──────► committed @9          Commit #7 ───► (stuck somewhere)
//!       ✗ ◄────────── (reply lost)          Commit #7 ───► refused: the memory is full
//!   Commit #7 ──────► known: @9             settle #7 ───► aborted ───────► "the memory is full"
//!       ◄──────────── @9                               └─► committed @9  ──► @9
//! ```
//!
//! The same holds for a status that no Holm server made: a proxy or library may have rejected the
//! answer of a commit that succeeded.
//!
//! # Not here
//! The times that a server has opened its database have no numbers. So a clock that was set back
//! and two crashes in a row can hide that commits with less than `Durability::Sync` were lost.

pub(crate) mod alive;
pub(crate) mod batch;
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
mod socket;
mod stream;
pub(crate) mod transaction;
pub(crate) mod watch;

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, RwLock};
use std::time::Duration;

use base::{KeyspaceId, Timestamp};
use bytes::Bytes;
use env::{Clock, SeededRandom, SystemClock};
use protocol::LEADER;
use protocol::error::complete;
use protocol::lifetimes::{self, LIFETIMES};
use protocol::shards::Shards;
use protocol::small::LedShards;
use protocol::v1::transaction_status_response::State;
use protocol::{ids, v1};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Response, Status};
use tracing::Instrument;
use types::{Error, Outcome, Result, TxnId};

use self::alive::Alive;
use self::failure::{Meaning, Next, Progress, meaning};
use self::greeting::silence;
use self::leader::Heard;
use self::losses::Losses;
use self::names::Anchors;
use self::nodes::{Node, Nodes, Transport};
use self::stream::{Open, Patience, received};
use crate::keyspace::Keyspace;
use crate::observe::Call;
use crate::options::Options;

/// How long a new watch is retried on a server that is busy.
const NEW_WATCH_BUSY_MAX: Duration = Duration::from_secs(1);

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
    heard_ms: AtomicU64,
    began: Instant,
    alive: Arc<Alive>,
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

/// A call in progress, from its first attempt to its last.
pub(crate) struct Pending<'r> {
    remote: &'r Remote,
    name: &'static str,
    began: Instant,
    /// Time limit for one answer.
    patience: Duration,
    /// How long the call is retried on a server that is busy.
    busy_max: Duration,
    /// Where the first attempt goes, if another node is nearer to its keys than that in use.
    near: Option<Arc<Node>>,
    /// When the first of the latest attempts that reached no server failed; `None` if the last
    /// attempt reached one.
    absent_since: Option<Instant>,
    progress: Progress,
}

impl Pending<'_> {
    fn left(&self) -> Duration {
        let Options { timeout, reconnect_timeout, .. } = self.remote.options;
        let left = timeout.saturating_sub(self.began.elapsed());
        self.absent_since
            .map_or(left, |since| left.min(reconnect_timeout.saturating_sub(since.elapsed())))
    }

    fn begin_attempt(&mut self) {
        self.progress.attempts += 1;
        self.progress.is_short = self.left() < self.patience;
    }

    /// Records whether the attempt reached a server.
    fn note_absence(&mut self, failed: &Meaning) {
        let Meaning::Unsent(error) = failed else {
            self.absent_since = None;
            return;
        };
        self.absent_since.get_or_insert_with(Instant::now);
        if let Some(observer) = &self.remote.options.observer {
            observer.found_nobody(&self.so_far(Some(error)));
        }
    }

    fn so_far<'c>(&self, failure: Option<&'c Error>) -> Call<'c> {
        let (took, attempts) = (self.began.elapsed(), self.progress.attempts.max(1));
        Call { name: self.name, took, attempts, failure }
    }

    /// Restarts the time limit of the call.
    fn begin_anew(&mut self) {
        (self.began, self.progress) = (Instant::now(), Progress::default());
    }

    /// Reports the call to the observer, and returns its result.
    fn end<T>(self, result: Result<T>) -> Result<T> {
        // The next message of an open stream does not count as a call.
        let was_made = self.progress.attempts > 0 || result.is_err();
        if let Some(observer) = &self.remote.options.observer
            && was_made
        {
            observer.call_ended(&self.so_far(result.as_ref().err()));
        }
        result
    }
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
            let remote = Arc::new(Remote {
                nodes: Nodes::new(addresses, options.clone())?,
                options,
                database: OnceLock::new(),
                names: RwLock::default(),
                home: ids::home_of_client(random),
                // The home has half of the random number, and this the other half.
                numbers: AtomicU64::new(random >> 32 << 31),
                newest: AtomicU64::new(0),
                heard_ms: AtomicU64::new(0),
                began: Instant::now(),
                alive: Arc::default(),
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

    async fn answer<A>(
        &self,
        node: &Node,
        limit: Duration,
        asked: impl Future<Output = std::result::Result<Response<A>, Status>>,
    ) -> std::result::Result<A, Meaning> {
        match timeout(limit, asked).await {
            Ok(Ok(answer)) => {
                if let Some(leader) = answer.metadata().get(LEADER).and_then(|it| it.to_str().ok())
                {
                    self.hear_of_leader(leader);
                }
                if let Some(LedShards(shards)) = LedShards::in_answer(&answer) {
                    self.hear_of_shards(shards);
                }
                Ok(answer.into_inner())
            }
            Ok(Err(status)) => {
                self.losses.note(&status);
                Err(meaning(&status, &node.address))
            }
            Err(_) => Err(Meaning::silent(&node.address, limit)),
        }
    }

    fn begin_call(&self, name: &'static str) -> Pending<'_> {
        let patience = self.options.answer_timeout;
        Pending {
            remote: self,
            name,
            began: Instant::now(),
            patience,
            busy_max: self.options.timeout,
            near: None,
            absent_since: None,
            progress: Progress::default(),
        }
    }

    /// Sends a request until it is answered or the call's time limit is over. `send` makes the
    /// request again for each attempt.
    async fn attempt<A, F>(
        &self,
        pending: &mut Pending<'_>,
        mut send: impl FnMut(&Node) -> F,
    ) -> Result<A>
    where
        F: Future<Output = std::result::Result<Response<A>, Status>>,
    {
        let span = tracing::debug_span!("holm", call = pending.name);
        // What is rare is boxed, because the future of each call has room for all of it.
        let answered = async {
            loop {
                let node = pending.near.take().unwrap_or_else(|| self.nodes.in_use());
                pending.begin_attempt();
                let met = match node.is_known.load(Ordering::Acquire) {
                    true => Ok(()),
                    false => Box::pin(self.meet(&node, pending.left())).await,
                };
                // The request itself was not sent yet, whatever the greeting failed with.
                let met = match met {
                    Err(Meaning::Silent(error)) => {
                        let silence = Box::pin(silence(error, pending.began.elapsed()));
                        Err(Meaning::Unsent(pending.progress.unanswered(silence.await)))
                    }
                    Err(Meaning::Lost(error) | Meaning::Proxied(error)) => {
                        Err(Meaning::Unsent(error))
                    }
                    Err(Meaning::Failed(error) | Meaning::Barred(error)) => {
                        Err(Meaning::Refused(error))
                    }
                    met => met,
                };
                if met.is_ok() {
                    pending.absent_since = None;
                }
                let limit = pending.patience.min(pending.left());
                let failed = match met {
                    Ok(()) => match self.answer(&node, limit, send(&node)).await {
                        Ok(answer) => return Ok(answer),
                        Err(failed) => failed,
                    },
                    Err(failed) => failed,
                };
                Box::pin(self.recover(pending, &node, failed)).await?;
            }
        };
        answered.instrument(span).await
    }

    /// Pauses before the next attempt, or returns the error if there is to be none.
    async fn recover(&self, pending: &mut Pending<'_>, node: &Node, failed: Meaning) -> Result<()> {
        let is_behind = matches!(failed, Meaning::Refused(Error::InTheFuture { .. }));
        if is_behind || matches!(failed, Meaning::Unsent(_) | Meaning::Lost(_) | Meaning::Silent(_))
        {
            // By the time that the address responds again, another server may listen there.
            node.has_failed();
        }
        if !matches!(failed, Meaning::Refused(_) | Meaning::Failed(_) | Meaning::Busy(..)) {
            // It may lead nothing any more, and not know who does.
            self.shards.forget(|near| near.address == node.address);
        }
        pending.note_absence(&failed);
        let left = match failed {
            Meaning::Busy(..) => pending.busy_max.saturating_sub(pending.began.elapsed()),
            _ => pending.left(),
        };
        match pending.progress.after(failed, left.min(pending.left()), self.random()) {
            Next::End(error) => Err(error),
            Next::Again(pause, whom) => {
                tracing::debug!(call = pending.name, to = node.address, ?whom, "asks again");
                self.nodes.turn_to(whom, node);
                if !pause.is_zero() {
                    sleep(pause).await;
                }
                Ok(())
            }
        }
    }

    /// Returns the node that leads the shard with a key, if it is known and responds.
    fn near(&self, keyspace: &str, key: &[u8]) -> Option<Arc<Node>> {
        self.shards.near(keyspace, key).filter(|node| node.is_known.load(Ordering::Acquire))
    }

    /// Makes a call that is safe to repeat.
    pub(crate) async fn call<A, F>(
        &self,
        name: &'static str,
        send: impl FnMut(&Node) -> F,
    ) -> Result<A>
    where
        F: Future<Output = std::result::Result<Response<A>, Status>>,
    {
        self.call_near(None, name, send).await
    }

    /// As [`Remote::call`], with the node to ask first.
    async fn call_near<A, F>(
        &self,
        near: Option<Arc<Node>>,
        name: &'static str,
        send: impl FnMut(&Node) -> F,
    ) -> Result<A>
    where
        F: Future<Output = std::result::Result<Response<A>, Status>>,
    {
        let mut pending = self.begin_call(name);
        pending.near = near;
        let answer = self.attempt(&mut pending, send).await;
        pending.end(answer)
    }

    /// Locks keys for a transaction. `all` are all keys that it holds or wants: after a lost
    /// answer, the next attempt releases its locks and takes all of them again, because the server
    /// may still be waiting for the first attempt. `request.number` is the number of the
    /// transaction's last lock call, and is incremented. `own` returns the keys that the
    /// transaction has touched, to complete truncated keys in errors.
    ///
    /// # Errors
    /// `Conflict`, `Deadlock`.
    pub(crate) async fn lock_keys(
        &self,
        request: &mut v1::LockKeysRequest,
        all: Vec<v1::Keys>,
        own: &(dyn Fn() -> Vec<Bytes> + Sync),
    ) -> Result<v1::LockKeysResponse> {
        let mut pending = self.begin_call("lock_keys");
        // The answer may take long while the call is queued for a lock, and a repetition would lose
        // the place in the queue.
        pending.patience = self.options.timeout;
        let mut all = Some(all);
        let mut is_repeated = false;
        let locked = self.attempt(&mut pending, |node| {
            request.number += 1;
            if std::mem::replace(&mut is_repeated, true)
                && let Some(all) = all.take()
            {
                (request.keys, request.anew) = (all, true);
            }
            let (mut client, request) = (node.client(), request.clone());
            async move { client.lock_keys(request).await.map_err(|status| complete(status, own)) }
        });
        let locked = locked.await;
        pending.end(locked)
    }

    /// Commits a transaction with an id exactly once; see the module. `answer_at` makes the answer
    /// for a commit timestamp, in case the server's own answer is lost.
    ///
    /// # Errors
    /// The server's refusal: nothing was written, and nothing will be. `OutcomeUnknown` if the
    /// outcome could not be determined in time.
    pub(crate) async fn commit<A, F>(
        &self,
        name: &'static str,
        (id, anchor): (TxnId, Option<v1::Anchor>),
        send: impl FnMut(&Node) -> F,
        answer_at: impl Fn(Timestamp) -> A,
    ) -> Result<A>
    where
        F: Future<Output = std::result::Result<Response<A>, Status>>,
    {
        let mut pending = self.begin_call(name);
        pending.near = anchor.as_ref().and_then(|it| self.near(&it.keyspace, &it.key));
        let answer_at = |ts| Some(answer_at(ts));
        let named = (id, anchor);
        let answer = self.commit_once(&mut pending, named, send, |_| None, answer_at).await;
        pending.end(answer)
    }

    /// `unsure` returns the commit timestamp of an answer if the server may have no record of the
    /// transaction: one that wrote nothing leaves none, and a late attempt of it might still write
    /// something. `answer_at` makes the answer for a commit timestamp, if the client can make it
    /// without the server.
    async fn commit_once<A, F>(
        &self,
        pending: &mut Pending<'_>,
        (id, anchor): (TxnId, Option<v1::Anchor>),
        mut send: impl FnMut(&Node) -> F,
        unsure: impl Fn(&A) -> Option<Timestamp>,
        answer_at: impl Fn(Timestamp) -> Option<A>,
    ) -> Result<A>
    where
        F: Future<Output = std::result::Result<Response<A>, Status>>,
    {
        let mut was_committed = false;
        loop {
            let answer = self.attempt(pending, &mut send).await;
            let ts = answer.as_ref().ok().and_then(&unsure);
            if !pending.progress.is_in_doubt || answer.is_ok() && ts.is_none() {
                return answer;
            }
            let unknown = |what: String| {
                anchor.iter().for_each(|anchor| self.anchors.remember(id, anchor.clone()));
                Err(Error::OutcomeUnknown { id, what })
            };
            let what = || match &answer {
                Ok(_) => "an earlier attempt may be on its way".to_string(),
                Err(refused) => refused.to_string(),
            };
            if pending.progress.is_late {
                return unknown(what());
            }
            match Box::pin(self.ask_status(pending, id, anchor.clone(), true)).await {
                // Now the transaction is settled, so the answer is final.
                Ok(Some(Outcome::Aborted)) => return answer,
                Ok(Some(Outcome::Committed(there))) if Some(there) == ts => return answer,
                Ok(Some(Outcome::Committed(timestamp))) => {
                    if let Some(answer) = answer_at(timestamp) {
                        return Ok(answer);
                    }
                    // The transaction has committed, so a repetition gets the answer of the first
                    // attempt. If that fails again, the answer itself is what does not get through.
                    if was_committed || pending.left().is_zero() {
                        return Err(Error::AnswerLost { timestamp, what: what() });
                    }
                    was_committed = true;
                }
                Ok(None) => return unknown(what()),
                Err(error) => return unknown(error.to_string()),
            }
        }
    }

    /// Returns the outcome of a transaction.
    pub(crate) fn outcome(&self, id: TxnId, settle: bool) -> Boxed<'_, Result<Option<Outcome>>> {
        Box::pin(async move {
            let mut pending = self.begin_call("transaction_status");
            let anchor = self.anchors.find(id);
            let outcome = self.ask_status(&mut pending, id, anchor, settle).await;
            pending.end(outcome)
        })
    }

    /// Returns the outcome of a transaction, after aborting it if it has not committed.
    pub(crate) async fn settle(&self, id: TxnId) -> Result<Outcome> {
        let settled = self.outcome(id, true).await?;
        settled.ok_or_else(|| Error::Server { what: "it settled nothing".into() })
    }

    async fn ask_status(
        &self,
        pending: &mut Pending<'_>,
        id: TxnId,
        anchor: Option<v1::Anchor>,
        settle: bool,
    ) -> Result<Option<Outcome>> {
        let id = Some(to_wire(id));
        let request = v1::TransactionStatusRequest { route: None, id, settle, anchor };
        // A server or proxy without room for a commit usually has room for this small call.
        let throttled = std::mem::take(&mut pending.progress.throttled);
        let status = self.attempt(pending, |node| {
            let (mut client, request) = (node.client(), request.clone());
            async move { client.transaction_status(request).await }
        });
        let status = status.await;
        pending.progress.throttled = throttled;
        let status = status?;
        Ok(match status.state() {
            State::Open => None,
            State::Committed => {
                self.heard(status.commit_ts);
                Some(Outcome::Committed(Timestamp::from_raw(status.commit_ts)))
            }
            State::Aborted => Some(Outcome::Aborted),
        })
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
                return Ok(found);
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

    /// Returns the timestamp to send for reads at the caller's, if that can be read.
    pub(crate) fn check_timestamp(&self, timestamp: Timestamp) -> Boxed<'_, Result<Timestamp>> {
        Box::pin(async move {
            let asked = as_asked(timestamp);
            let answer = self.call("batch_get", |node| {
                let read_ts = asked.raw();
                node.ask(v1::BatchGetRequest { route: None, keys: Vec::new(), read_ts })
            });
            match answer.await {
                // Nothing was ever committed, and the first commit will be later than zero.
                Err(Error::InTheFuture { .. }) if timestamp == Timestamp::ZERO => {}
                checked => drop(checked?),
            }
            Ok(asked)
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
                let next = self.next_message(&mut pending, open, Patience::Endless, |way| {
                    let request = request.clone();
                    async move {
                        match way {
                            Transport::Local(server) => {
                                server.watch(request).await.map(Response::new)
                            }
                            Transport::Connection(mut client) => {
                                received(client.watch(request).await)
                            }
                        }
                    }
                });
                match next.await {
                    Ok(Some(response)) => break Ok(response),
                    // The server has ended the stream, as it does on shutdown.
                    Ok(None) => *open = None,
                    Err(error) => break Err(error),
                }
            };
            let response = pending.end(response)?;
            self.heard(response.ts);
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
        self.newest.fetch_max(raw, Ordering::Relaxed);
        self.heard_ms.store(self.began.elapsed().as_millis() as u64, Ordering::Relaxed);
        Timestamp::from_raw(raw)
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
