//! State that a server keeps for its whole life, whatever it serves: limits, counters, connections.
//!
//! ```text
//!   Host ◄── connections, calls in progress          as long as the server listens
//!    ▲
//!    └────── Service: a database, its sessions       in a cluster: while this node leads
//! ```

use std::path::Path;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::{Duration, Instant};

use holm::Error;
use protocol::v1;
use tls::NodeCerts;
use tokio::sync::oneshot;
use tokio::time::MissedTickBehavior;
use tonic::{Request, Status};
use transaction::{SpareRoom, WAITING_BYTES_MAX};

use crate::admission::{Permit, Semaphore};
use crate::blocked;
use crate::connections::Connections;
use crate::deadlocks::Deadlocks;
use crate::gateway::{Copying, Gaps, Gateway, NodeFeeds};
use crate::health::Health;
use crate::identity::{Asks, Users};
use crate::idle::IdleTimeouts;
use crate::observe::{Observe, Operation};
use crate::options::{Access, Holding, Limits, ServerOptions};
use crate::precedence::Precedences;
use crate::relay::Relayed;
use crate::service::Service;
use crate::system::now_ms;

/// Ticks of the connection clock per lease of a lock.
const TICKS_PER_LEASE: u32 = 10;

/// Open calls allowed for each call that may run at once. The additional ones wait for their
/// clients to take the answers. Each open call takes about 2 KiB.
const OPEN_CALLS_PER_REQUEST: usize = 2;

/// Number of passwords that are checked at once. Each takes 19 MiB and some ten milliseconds of a
/// processor, on purpose.
const LOGINS_MAX: usize = 4;

/// Retry delay sent to a client that is rejected because of too many open calls.
const TURNED_AWAY_PAUSE: Duration = Duration::from_millis(100);

/// The state shared by all connections and calls of a server.
pub(crate) struct Host {
    pub(crate) limits: Limits,
    pub(crate) semaphores: Semaphores,
    pub(crate) health: Arc<Health>,
    pub(crate) connections: Arc<Connections>,
    /// What scans and watches hold. They may outlast the service of their shard.
    pub(crate) idle: Arc<IdleTimeouts>,
    /// Calls that have arrived and are not answered yet, including rejected ones.
    pub(crate) open_calls: AtomicUsize,
    /// The address that clients are told to connect to.
    pub(crate) address: String,
    pub(crate) observer: Option<Arc<dyn Observe>>,
    /// `None` without TLS.
    pub(crate) certs: Option<Arc<NodeCerts>>,
    pub(crate) users: Arc<Users>,
    pub(crate) started: Instant,
    pub(crate) counts: Counts,
    pub(crate) deadlocks: Deadlocks,
    pub(crate) feeds: NodeFeeds,
    pub(crate) gaps: Gaps,
    pub(crate) precedences: Precedences,
    /// The node, if the server is one of a cluster.
    pub(crate) node: OnceLock<Weak<node::Node>>,
    /// What takes the requests that other nodes relay, if the process has other APIs.
    pub(crate) relayed: OnceLock<Arc<Relayed>>,
    /// The way to all shards, if the database has several.
    gateway: Mutex<Weak<Gateway>>,
    /// Also those of copies, and those that only a call still has.
    services: Mutex<Vec<Weak<Service>>>,
    pub(crate) copies: Copying,
    /// Signals that the last connection and the last call have ended.
    gone: Option<oneshot::Sender<()>>,
}

impl Drop for Host {
    fn drop(&mut self) {
        if let Some(gone) = self.gone.take() {
            // The receiver may be dropped, because not every shutdown waits for this.
            let _ = gone.send(());
        }
    }
}

/// An unanswered call; dropping this ends it.
pub(crate) struct OpenCall {
    host: Arc<Host>,
    /// Number of open calls before this one.
    before: usize,
}

impl OpenCall {
    /// Rejects the call if there are too many open calls.
    ///
    /// # Errors
    /// `Busy`.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.before < OPEN_CALLS_PER_REQUEST * self.host.limits.requests {
            return Ok(());
        }
        let what = format!("{} calls whose clients do not take their answers", self.before);
        Err(Error::Busy { what, retry_after: TURNED_AWAY_PAUSE })
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.host.open_calls.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Limits on resources that clients hold.
pub(crate) struct Semaphores {
    pub(crate) connections: Arc<Semaphore>,
    pub(crate) requests: Arc<Semaphore>,
    pub(crate) request_bytes: Arc<Semaphore>,
    pub(crate) response_bytes: Arc<Semaphore>,
    pub(crate) waiting_threads: Arc<Semaphore>,
    pub(crate) lock_waits: Arc<Semaphore>,
    pub(crate) logins: Arc<Semaphore>,
    pub(crate) throttled: Arc<Semaphore>,
    pub(crate) watches: Arc<Semaphore>,
    /// For the feeds of shards that nodes merge.
    pub(crate) feed_bytes: Arc<Semaphore>,
    /// For those of them that fall behind.
    pub(crate) spare_room: Arc<SpareRoom>,
    /// Turns of watches that read the history. These wait, and are not refused.
    pub(crate) walks: Arc<tokio::sync::Semaphore>,
    /// The turns to verify and to compact all files. Both go on if their client leaves, so a client
    /// that repeats its call must not begin another one beside it.
    pub(crate) verifying: Arc<tokio::sync::Mutex<()>>,
    pub(crate) compacting: Arc<tokio::sync::Mutex<()>>,
}

impl Semaphores {
    fn new(limits: &Limits) -> Semaphores {
        Semaphores {
            connections: Semaphore::new("connections", limits.connections),
            requests: Semaphore::new("calls at once", limits.requests),
            request_bytes: Semaphore::new("bytes of large requests", limits.request_bytes),
            response_bytes: Semaphore::new("bytes of large answers", limits.response_bytes),
            waiting_threads: Semaphore::new("calls that need a thread", limits.waiting_threads),
            lock_waits: Semaphore::new("calls that wait for locks", limits.lock_waits()),
            logins: Semaphore::new("logins at once", LOGINS_MAX),
            throttled: Semaphore::new("writes that wait for the disk", limits.throttled()),
            watches: Semaphore::new("watches", limits.watches),
            feed_bytes: Semaphore::new(
                "bytes of feeds for watches of several shards",
                limits.watches.saturating_mul(WAITING_BYTES_MAX),
            ),
            spare_room: Arc::default(),
            walks: Arc::new(tokio::sync::Semaphore::new(crate::walks::WALKS_MAX)),
            verifying: Arc::default(),
            compacting: Arc::default(),
        }
    }

    /// Reserves the memory of a transaction. One of many short keys takes several times its size,
    /// and counts only with twice the largest size: otherwise it would never fit.
    ///
    /// # Errors
    /// `Busy`.
    pub(crate) fn enter_transaction(&self, memory_bytes: usize) -> holm::Result<Permit> {
        self.request_bytes.enter(memory_bytes.min(2 * holm::limits::TRANSACTION_BYTES_MAX))
    }
}

/// Counters since the server was started.
#[derive(Default)]
pub(crate) struct Counts {
    pub(crate) requests: AtomicU64,
    pub(crate) reads: AtomicU64,
    /// Transactions that received a read timestamp.
    pub(crate) begins: AtomicU64,
    /// Numbers the calls that take a transaction out of its session.
    pub(crate) takes: AtomicU64,
    /// Transactions in the shards that this server has led, and those in several that it drove.
    pub(crate) commits: AtomicU64,
    pub(crate) conflicts: AtomicU64,
    pub(crate) deadlocks: AtomicU64,
}

impl Host {
    /// Returns the host, and a receiver that resolves after its last call.
    pub(crate) fn new(
        options: &ServerOptions,
        Access { certs, users }: Access,
        address: String,
        health: Arc<Health>,
    ) -> (Arc<Host>, oneshot::Receiver<()>) {
        let (gone, is_gone) = oneshot::channel();
        let limits = options.limits.clone();
        let semaphores = Semaphores::new(&limits);
        let host = Host {
            idle: Arc::new(IdleTimeouts::new(limits.idle)),
            limits,
            semaphores,
            health,
            connections: Arc::default(),
            open_calls: AtomicUsize::new(0),
            address,
            observer: options.observer.clone(),
            certs,
            users,
            started: Instant::now(),
            counts: Counts::default(),
            deadlocks: Deadlocks::default(),
            feeds: NodeFeeds::default(),
            gaps: Gaps::default(),
            precedences: Precedences::default(),
            node: OnceLock::new(),
            relayed: OnceLock::new(),
            gateway: Mutex::default(),
            services: Mutex::default(),
            copies: Copying::default(),
            gone: Some(gone),
        };
        (Arc::new(host), is_gone)
    }

    /// Checks the caller's permission for a call that needs no database; returns the message.
    pub(crate) fn admit<M: Asks>(
        &self,
        operation: Operation,
        request: Request<M>,
    ) -> Result<M, Status> {
        let (metadata, connection, message) = request.into_parts();
        let caller = self.users.admit(operation, metadata.as_ref(), &connection, &message);
        caller.inspect_err(|status| self.tell_refused(operation, status))?;
        Ok(message)
    }

    /// Lets the node, or the database of a single server, know if a call has failed because one of
    /// its files is damaged. The error of a node gets the advice for a cluster.
    pub(crate) fn look_for_damage<T>(&self, answer: &mut Result<T, Error>) {
        let Err(error @ Error::Storage(of_storage)) = &*answer else { return };
        let Some(node) = self.node.get() else {
            return self.services().iter().for_each(|service| service.db.note_damage(error));
        };
        node.upgrade().inspect(|node| node.look_for_damage(of_storage));
        if let Some(damage) = of_storage.as_damage_of_a_node() {
            *answer = Err(damage.into());
        }
    }

    /// Returns the way to all shards, if the database has several.
    pub(crate) fn gateway(&self) -> Option<Arc<Gateway>> {
        self.gateway.lock().unwrap_or_else(PoisonError::into_inner).upgrade()
    }

    pub(crate) fn turn_to(&self, gateway: &Arc<Gateway>) {
        *self.gateway.lock().unwrap_or_else(PoisonError::into_inner) = Arc::downgrade(gateway);
    }

    /// Has a service be among [`Host::services`] for as long as it exists.
    pub(crate) fn add_service(&self, service: &Arc<Service>) {
        self.services.lock().unwrap_or_else(PoisonError::into_inner).push(Arc::downgrade(service));
    }

    /// Returns all services that exist.
    pub(crate) fn services(&self) -> Vec<Arc<Service>> {
        let mut services = self.services.lock().unwrap_or_else(PoisonError::into_inner);
        services.retain(|service| service.strong_count() > 0);
        services.iter().filter_map(Weak::upgrade).collect()
    }

    /// Counts a call that has arrived.
    pub(crate) fn open_call(self: &Arc<Host>) -> OpenCall {
        let before = self.open_calls.fetch_add(1, Ordering::Relaxed);
        OpenCall { host: self.clone(), before }
    }

    /// Returns the resources held for clients, except for sessions.
    pub(crate) fn holding(&self) -> Holding {
        let Semaphores {
            connections,
            requests,
            request_bytes,
            response_bytes,
            waiting_threads,
            lock_waits,
            watches,
            throttled: _,
            logins: _,
            feed_bytes: _,
            spare_room: _,
            walks: _,
            verifying: _,
            compacting: _,
        } = &self.semaphores;
        Holding {
            connections: connections.inside(),
            requests: requests.inside(),
            open_calls: self.open_calls.load(Ordering::Relaxed),
            request_bytes: request_bytes.inside(),
            response_bytes: response_bytes.inside(),
            waiting_threads: waiting_threads.inside() + lock_waits.inside(),
            sessions: 0,
            watches: watches.inside(),
        }
    }

    /// Returns the status, except for open transactions and values of the process.
    pub(crate) fn report(&self, stats: &holm::Stats, directory: &Path) -> v1::StatusResponse {
        if let Some(gateway) = self.gateway() {
            gateway.services().for_each(|service| service.count());
        }
        let is_draining = self.health.is_draining();
        let problems = [&stats.background_error, &stats.damage];
        let engine = &stats.engine;
        let total = |total: &AtomicU64| total.load(Ordering::Relaxed);
        v1::StatusResponse {
            version: env!("CARGO_PKG_VERSION").into(),
            uptime_ms: self.started.elapsed().as_millis() as u64,
            directory: directory.display().to_string(),
            state: if is_draining { "draining" } else { "serving" }.into(),
            problems: problems.into_iter().flatten().cloned().collect(),
            now: stats.visible.raw(),
            commits_total: total(&self.counts.commits),
            conflicts_total: total(&self.counts.conflicts),
            deadlocks_total: total(&self.counts.deadlocks),
            reads_total: total(&self.counts.reads),
            requests_total: total(&self.counts.requests),
            connections: self.semaphores.connections.inside() as u32,
            requests_in_flight: self.semaphores.requests.inside() as u32,
            watches: self.semaphores.watches.inside() as u32,
            table_bytes: engine.levels.iter().map(|level| level.bytes).sum::<u64>()
                + engine.values.bytes,
            log_bytes: engine.log_bytes,
            memory_bytes: engine.memory_bytes(),
            memory_budget_bytes: engine.memory_budget_bytes as u64,
            debt_bytes: engine.debt_bytes,
            levels: levels(engine),
            // The observer sets the rest.
            ..v1::StatusResponse::default()
        }
    }

    /// Returns true if calls other than watches are in progress.
    pub(crate) fn is_answering(&self) -> bool {
        self.semaphores.requests.inside() > self.semaphores.watches.inside()
    }

    /// Adds what the observer knows to a status, and the keys that do not answer.
    pub(crate) fn complete(&self, status: &mut v1::StatusResponse) {
        self.observer.iter().for_each(|observer| observer.report(status));
        let node = self.node.get().and_then(Weak::upgrade).map(|node| node.status());
        // Without a leader that is said already.
        let weakest = node.filter(|node| node.leader.is_some()).and_then(|node| node.weakest);
        if let Some(stopped) = weakest.map(|it| it.stopped as u64).filter(|stopped| *stopped > 0) {
            status.problems.push(unled(stopped));
        }
        if let Some(gateway) = self.gateway() {
            let undecided = Vec::from_iter(gateway.services().flat_map(|it| it.all_undecided()));
            status.problems.extend(blocked::problem(&undecided, now_ms()));
        }
    }

    /// Reports a rejected call to the observer.
    pub(crate) fn tell_refused(&self, operation: Operation, status: &Status) {
        if let Some(observer) = &self.observer {
            observer.refused(operation, status.code());
        }
    }

    /// Advances the clock of the connections, and releases what idle clients hold, for ever.
    pub(crate) fn look_after(&self) -> impl Future<Output = ()> + use<> {
        let (connections, idle) = (self.connections.clone(), self.idle.clone());
        let mut ticks = tokio::time::interval(self.limits.lease / TICKS_PER_LEASE);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        async move {
            loop {
                ticks.tick().await;
                connections.tick();
                idle.sweep(tokio::time::Instant::now());
            }
        }
    }
}

/// Says that so many shards have no leader.
pub(crate) fn unled(shards: u64) -> String {
    let shards = base::text::count(shards, "shard");
    format!("no node leads {shards}, whose keys cannot be read or written now")
}

/// Sums up the levels of all trees.
fn levels(engine: &holm::EngineStats) -> Vec<v1::Level> {
    let mut levels: Vec<v1::Level> = Vec::new();
    for level in &engine.levels {
        let number = u32::from(level.level);
        let at = levels.binary_search_by_key(&number, |known| known.level).unwrap_or_else(|at| {
            levels.insert(at, v1::Level { level: number, tables: 0, bytes: 0 });
            at
        });
        levels[at].tables += level.tables;
        levels[at].bytes += level.bytes;
    }
    levels
}

#[cfg(test)]
mod tests {
    use holm::limits::TRANSACTION_BYTES_MAX;

    use super::*;

    #[test]
    fn the_largest_transaction_of_short_keys_fits_beside_its_message() {
        let semaphores = Semaphores::new(&Limits::default());
        let _message = semaphores.request_bytes.enter(TRANSACTION_BYTES_MAX * 3 / 2).unwrap();
        let first = semaphores.enter_transaction(6 * TRANSACTION_BYTES_MAX);
        assert!(first.is_ok() && semaphores.enter_transaction(6 * TRANSACTION_BYTES_MAX).is_err());
    }
}
