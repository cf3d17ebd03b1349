//! The methods of the protocol, based on the library.
//!
//! Every call passes the same checks in the same order ([`Service::enter`]): the caller's
//! permission, whether the server accepts new work, and the limits. The rest is a few lines per
//! method, in the file of its kind. Reads and commits run on the thread that has the call, since
//! they take microseconds. Work that may block gets a thread of its own, and the number of those is
//! limited.

mod admin;
mod database;
#[cfg(test)]
mod dropped;
mod execute;
mod holding;
mod load;
mod locking;
mod reading;
mod running;
mod scanning;
mod users;
mod watching;
mod writing;

use std::future::poll_fn;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use base::Timestamp;
use bytes::Bytes;
use holm::{Anchor, Db, Error, Interrupt, Keyspace, Result, Snapshot, Transaction, TxnId};
use prost::Message;
use protocol::error::{status, to_status};
use protocol::lifetimes::LIFETIMES;
use protocol::v1;
use protocol::v1::error::Kind;
use tokio::sync::{oneshot, watch};
use tokio::time::MissedTickBehavior;
use tonic::{Code, Request, Response, Status};
use transaction::ShardStats;

use self::load::Load;
use crate::admission::Permit;
use crate::connection::leave;
use crate::host::Host;
use crate::identity::{Asks, Caller, Peer};
use crate::message::Room;
use crate::observe::{Clock, Finished, Observe, Operation, Stage, code_of_dropped};
use crate::route::no_leader;
use crate::sessions::Sessions;
use crate::throttle::Throttle;

pub(crate) use self::admin::to_verified;
pub(crate) use self::execute::{answer_lost, is_blind};
pub(crate) use self::locking::check_report;
pub(crate) use self::reading::{ANSWER_BYTES_MAX, Answer, key_range};
pub(crate) use self::scanning::{IS_LEFT_OUT, LEAVE_OUT};
pub(crate) use self::watching::{Announced, EAGER, Reached, enter_watch};
pub(crate) use self::writing::has_read;

/// During shutdown: time without reads after which no unregistered transaction is assumed to be
/// running. Clients register a transaction within two seconds.
const SILENCE: Duration = Duration::from_secs(3);

/// Number of checks for expired transactions per lease.
const SWEEPS_PER_LEASE: u32 = 10;

/// Number of commits for which the server remembers that there were concurrent calls.
const CROWDED_CALLS: u32 = 32;

/// Number of keys that a call may read or write before other calls of its connection run. Each
/// takes microseconds, unless it has to be read from disk.
const ITEMS_AT_ONCE: usize = 16;

/// Number of keys or rows that may be processed on a thread that serves connections: about a
/// millisecond. Calls that may need more get a thread of their own.
const ITEMS_ON_THREAD: usize = 1024;

/// The result of a gRPC method.
pub(crate) type Answered<T> = std::result::Result<T, Status>;

/// The shard of a service, as clients name it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) shard: u64,
    /// Rises with each change of the shard's keys.
    pub(crate) epoch: u64,
}

impl Place {
    /// The only shard of a database.
    pub(crate) const WHOLE: Place = Place { shard: 1, epoch: 1 };
}

/// The served database or shard, and the state kept for its clients.
pub(crate) struct Service {
    pub(crate) db: Db,
    place: Place,
    pub(crate) host: Arc<Host>,
    pub(crate) sessions: Arc<Sessions>,
    throttle: Throttle,
    pub(crate) load: Load,
    /// Number of further commits without concurrent calls until the server assumes a single client.
    crowded: AtomicU32,
    /// The number of reads and begins at the last check, and when it last changed.
    last_read: Mutex<(u64, Option<tokio::time::Instant>)>,
    /// The number of the last deadlock that was reported.
    deadlocks_told: AtomicU64,
    /// The transactions that the host's counts include.
    counted: Mutex<ShardStats>,
    /// False once another node serves the database. Made when it is needed: a channel is larger
    /// than the rest of this, and most shards are never watched.
    is_current: OnceLock<watch::Sender<bool>>,
}

/// What a call needs from the server.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Needs {
    /// Starts something new, which is refused during shutdown.
    New,
    /// Continues or ends something.
    Old,
}

impl Service {
    pub(crate) fn new(db: Db, place: Place, host: Arc<Host>) -> Arc<Service> {
        let service = Arc::new(Service {
            db,
            place,
            sessions: Arc::new(Sessions::new(host.limits.lease, host.limits.sessions)),
            host,
            throttle: Throttle::new(),
            load: Load::default(),
            crowded: AtomicU32::new(0),
            last_read: Mutex::default(),
            deadlocks_told: AtomicU64::new(0),
            counted: Mutex::default(),
            is_current: OnceLock::new(),
        });
        service.host.add_service(&service);
        service
    }

    /// Ends the calls that wait for events, because another node serves the database.
    pub(crate) fn retire(&self) {
        self.current_sender().send_replace(false);
        self.sessions.close();
        self.count();
    }

    /// Adds the transactions since the last call to the counts of the host.
    pub(crate) fn count(&self) {
        let mut counted = self.counted.lock().unwrap_or_else(PoisonError::into_inner);
        let (now, counts) = (self.db.transaction_stats(), &self.host.counts);
        counts.commits.fetch_add(now.commits - counted.commits, Ordering::Relaxed);
        counts.conflicts.fetch_add(now.conflicts - counted.conflicts, Ordering::Relaxed);
        counts.deadlocks.fetch_add(now.deadlocks - counted.deadlocks, Ordering::Relaxed);
        *counted = now;
    }

    /// Returns whether this service has the database, as a channel that reports changes.
    pub(crate) fn is_current(&self) -> watch::Receiver<bool> {
        self.current_sender().subscribe()
    }

    fn current_sender(&self) -> &watch::Sender<bool> {
        self.is_current.get_or_init(|| watch::Sender::new(true))
    }

    /// Checks a call's permission and the limits before anything happens.
    fn enter<M: Asks>(
        &self,
        operation: Operation,
        needs: Needs,
        request: Request<M>,
    ) -> Answered<(M, Call)> {
        Call::admit(&self.host, self.place, operation, needs, request)
    }

    /// Ends a call with its answer. If another node may lead the database by now, whose state may
    /// be newer, the client is told to ask there instead.
    async fn end<M>(&self, call: Call, mut answer: Result<M>) -> Answered<Response<M>> {
        self.host.look_for_damage(&mut answer);
        // A committed write, or a read at a timestamp, stays true on any leader. But after the
        // leadership has ended, the rows may be erased here. This is also the only guard against a
        // shard that a split or a merge has ended while the gateway still knew it.
        let reads_newest = call.needs == Needs::New
            || matches!(call.operation, Operation::LockKeys | Operation::TransactionStatus)
            || matches!(call.operation, Operation::ListKeyspaces | Operation::ListHolds);
        let is_lasting =
            answer.is_ok() && (call.has_committed || !reads_newest && !self.db.has_moved());
        if !is_lasting && self.db.confirm_newest().await.is_err() {
            return call.end_unknown();
        }
        call.end(answer)
    }

    /// Ends the expired transactions of all services of a host, for as long as that exists. One
    /// task does it, because a node may lead thousands of shards.
    pub(crate) async fn look_after(host: Weak<Host>) {
        let of_host = |host: Arc<Host>| (host.started, host.limits.lease);
        let Some((started, lease)) = host.upgrade().map(of_host) else { return };
        let mut ticks = tokio::time::interval_at(started.into(), lease / SWEEPS_PER_LEASE);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            ticks.tick().await;
            let Some(services) = host.upgrade().map(|host| host.services()) else { return };
            // The tick may be late, and it returns the planned time.
            let now = tokio::time::Instant::now();
            for service in services {
                service.sessions.give_up(now);
                service.has_read_lately(now);
                // The client of the transaction that was ended may have gone.
                service.tell_deadlocks();
            }
        }
    }

    /// Returns true if a client may have a running transaction. Clients do not report the end of
    /// read-only transactions, so these count as running until nothing was read for [`SILENCE`].
    /// Longer ones are registered by their client and have a session.
    pub(crate) fn has_transactions(&self) -> bool {
        let is_read = self.has_read_lately(tokio::time::Instant::now());
        let is_answering = self.host.is_answering();
        let is_connected = self.host.semaphores.connections.inside() > 0;
        is_answering || self.sessions.open() > 0 || (is_read && is_connected)
    }

    /// Returns true if there was a read within [`SILENCE`]. A read counts from the time of the next
    /// call to this function, so that counting it costs nothing.
    fn has_read_lately(&self, now: tokio::time::Instant) -> bool {
        let count = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let reads = count(&self.host.counts.reads) + count(&self.host.counts.begins);
        let mut last_read = self.last_read.lock().unwrap_or_else(PoisonError::into_inner);
        if last_read.0 != reads {
            *last_read = (reads, Some(now));
        }
        last_read.1.is_some_and(|at| now.duration_since(at) < SILENCE)
    }

    /// Returns true if there is no other call now and was none during the last ones. With many
    /// clients, each call is alone now and then.
    fn is_alone(&self) -> bool {
        if self.host.open_calls.load(Ordering::Relaxed) > 1 {
            self.crowded.store(CROWDED_CALLS, Ordering::Relaxed);
            return false;
        }
        let left = self.crowded.load(Ordering::Relaxed);
        // A race with another call only affects this estimate.
        self.crowded.store(left.saturating_sub(1), Ordering::Relaxed);
        left == 0
    }

    /// Reserves memory for a large message that is held while its call waits.
    fn hold(&self, bytes: usize) -> Result<Option<Permit>> {
        let is_large = bytes > self.host.limits.small_message_bytes;
        // A request from this process can exceed the whole limit, and would be `Busy` for ever.
        let bytes = bytes.min(2 * holm::limits::TRANSACTION_BYTES_MAX);
        is_large.then(|| self.host.semaphores.request_bytes.enter(bytes)).transpose()
    }

    fn keyspace(&self, name: &str) -> Result<Keyspace> {
        match name == LIFETIMES && self.db.is_part() {
            true => self.db.lifetime_rows().ok_or_else(|| no_keyspace(name)),
            false => find_keyspace(&self.db, name),
        }
    }

    /// Returns a keyspace to read as a whole, which that of lifetimes can be as well: for backups.
    fn followed(&self, name: &str) -> Result<Keyspace> {
        match name == LIFETIMES {
            true => self.db.lifetime_rows().ok_or_else(|| no_keyspace(name)),
            false => self.keyspace(name),
        }
    }

    fn snapshot(&self, read_ts: u64) -> Result<Snapshot> {
        snapshot(&self.db, read_ts)
    }

    /// Waits for locks of other transactions as a task. `poll` requests them for the transaction.
    ///
    /// # Errors
    /// `Busy` if too many calls wait already, after which the transaction keeps its earlier locks;
    /// the error of `poll`.
    async fn wait_for_locks(
        &self,
        call: &mut Call,
        txn: &mut Transaction,
        mut poll: impl FnMut(&mut Transaction, &mut Context<'_>) -> Poll<Result<()>>,
    ) -> Result<()> {
        let mut place = None;
        let locked = poll_fn(|cx| {
            let locked = poll(txn, cx);
            if locked.is_pending() && place.is_none() {
                // Taken only now, because a free lock needs no permit to wait.
                match self.host.semaphores.lock_waits.enter(1) {
                    Ok(pass) => place = Some(pass),
                    Err(busy) => {
                        txn.stop_waiting();
                        return Poll::Ready(Err(busy));
                    }
                }
                call.clock.turn(Stage::Locks);
            }
            locked
        });
        let locked = locked.await;
        call.clock.turn(Stage::Work);
        if let Err(Error::Deadlock { .. }) = &locked {
            self.tell_deadlocks();
        }
        locked
    }

    /// Runs work on a thread of its own. The interrupt ends it early if the client disconnects or
    /// the deadline passes.
    ///
    /// # Errors
    /// The error of the work.
    async fn for_client<R: Send + 'static>(
        &self,
        pass: Permit,
        call: &mut Call,
        work: impl FnOnce(Interrupt) -> Result<R> + Send + 'static,
    ) -> Result<R> {
        let interrupt = Interrupt::default();
        let mut client = Present { db: &self.db, interrupt: interrupt.clone(), is_served: false };
        let done = call.run_blocking(pass, Stage::Work, move || work(interrupt)).await;
        client.is_served = true;
        done
    }

    /// Runs work that may take long on a thread of its own.
    ///
    /// # Errors
    /// `Busy` if there is no thread; the error of the work.
    async fn run_blocking<R: Send + 'static>(
        &self,
        call: &mut Call,
        work: impl FnOnce() -> Result<R> + Send + 'static,
    ) -> Result<R> {
        call.run_blocking(self.host.semaphores.waiting_threads.enter(1)?, Stage::Work, work).await
    }
}

/// Interrupts the work if it is dropped before the client was answered.
struct Present<'s> {
    db: &'s Db,
    interrupt: Interrupt,
    is_served: bool,
}

impl Drop for Present<'_> {
    fn drop(&mut self) {
        if !self.is_served {
            self.db.interrupt(&self.interrupt);
        }
    }
}

/// An admitted call. Dropping it ends it.
pub(crate) struct Call {
    operation: Operation,
    pub(crate) caller: Caller,
    place: Place,
    needs: Needs,
    /// False for a call from this process.
    has_connection: bool,
    /// True once a commit that the call has written was acknowledged.
    has_committed: bool,
    /// The observer to report the call to.
    observer: Option<Arc<dyn Observe>>,
    /// The status of the call, once it has ended.
    code: Option<Code>,
    pub(crate) label: String,
    clock: Clock,
    pub(crate) items: u64,
    pub(crate) bytes_in: u64,
    bytes_out: u64,
    /// The memory reserved for the answer.
    room: Option<Permit>,
    pass: Permit,
}

impl Call {
    /// Checks a call's permission and the limits before anything happens.
    pub(crate) fn admit<M: Asks>(
        host: &Host,
        place: Place,
        operation: Operation,
        needs: Needs,
        request: Request<M>,
    ) -> Answered<(M, Call)> {
        let (metadata, connection, message) = request.into_parts();
        let caller = host.users.admit(operation, metadata.as_ref(), &connection, &message);
        let admitted = caller.and_then(|caller| match needs {
            Needs::New if host.health.is_draining() => Err(going_down()),
            _ => {
                let pass = host.semaphores.requests.enter(1).map_err(|error| to_status(&error))?;
                Ok((caller, pass))
            }
        });
        let (caller, pass) = admitted.inspect_err(|status| host.tell_refused(operation, status))?;
        host.counts.requests.fetch_add(1, Ordering::Relaxed);
        let call = Call {
            operation,
            caller,
            place,
            needs,
            has_connection: connection.get::<Peer>().is_some(),
            has_committed: false,
            observer: host.observer.clone(),
            code: None,
            label: String::new(),
            clock: Clock::start(host.observer.is_some()),
            items: 0,
            bytes_in: 0,
            bytes_out: 0,
            room: None,
            pass,
        };
        Ok((message, call))
    }

    /// Runs work on a thread of its own, unless the call was dropped before there was a thread.
    async fn run_blocking<R: Send + 'static>(
        &mut self,
        pass: Permit,
        stage: Stage,
        work: impl FnOnce() -> Result<R> + Send + 'static,
    ) -> Result<R> {
        let (caller, is_waiting) = oneshot::channel::<()>();
        let begins = self.clock.turn_to_thread(stage);
        let done = tokio::task::spawn_blocking(move || {
            let _pass = pass;
            begins();
            if caller.is_closed() { Err(Error::Finished) } else { work() }
        });
        let done = done.await;
        self.clock.turn(Stage::Work);
        drop(is_waiting);
        done.unwrap_or_else(|failed| {
            Err(Error::Server { what: format!("internal error, a worker panicked: {failed}") })
        })
    }

    /// Continues as a task of its own, so that the connection can serve other calls.
    async fn leave(&mut self) {
        self.clock.turn(Stage::Queue);
        leave().await;
        self.clock.turn(Stage::Work);
    }

    /// Waits for the batches that have precedence where a request writes.
    ///
    /// # Errors
    /// `Busy` if too many calls wait already, for these or for locks.
    pub(crate) async fn give_way(
        &mut self,
        host: &Host,
        request: &(impl Asks + Message),
    ) -> Result<()> {
        let Some(wait) = host.precedences.wait_of(request) else { return Ok(()) };
        let _place = host.semaphores.lock_waits.enter(1)?;
        let _room = host.semaphores.enter_transaction(request.encoded_len())?;
        self.clock.turn(Stage::Queue);
        wait.await;
        self.clock.turn(Stage::Work);
        Ok(())
    }

    /// Gives up the place among the calls at once, for a part of a call that has one.
    fn is_counted_elsewhere(&mut self) {
        self.pass.release();
    }

    /// Rejects a call for another shard or epoch.
    fn check_route(&mut self, route: Option<&v1::Route>) -> Answered<()> {
        check_route(route, self.place).inspect_err(|status| self.code = Some(status.code()))
    }

    /// Ends the call without an answer, because another node may lead the database: the client asks
    /// there for the outcome. A status without details means that the outcome is unknown.
    fn end_unknown<M>(mut self) -> Answered<M> {
        self.code = Some(Code::Unavailable);
        Err(moved())
    }

    /// Ends the call because its service has stopped, so that the client repeats it elsewhere.
    fn end_elsewhere<M>(mut self, db: &Db) -> Answered<M> {
        let status = match db.has_moved() {
            true => no_leader("the shard was split, or has another leader: ask again".into()),
            false => going_down(),
        };
        self.code = Some(status.code());
        Err(status)
    }

    /// Keeps the memory of the answer reserved until that is sent.
    pub(crate) fn keep(&mut self, answer: Answer) {
        self.bytes_out = answer.bytes as u64;
        self.room = answer.into_room();
    }

    /// Has the call counted as a read, and not as a commit, if its operations write nothing.
    pub(crate) fn note_operations(&mut self, operations: &[v1::Operation]) {
        if protocol::anchor::of_operations(operations).is_none() {
            self.operation = Operation::BatchGet;
        }
    }

    /// Ends the call with its answer.
    pub(crate) fn end<M>(self, answer: Result<M>) -> Answered<Response<M>> {
        self.end_with(answer.map(Response::new).map_err(|error| to_status(&error)))
    }

    /// The same for what is a response or a status already.
    pub(crate) fn end_with<M>(
        mut self,
        mut answer: Answered<Response<M>>,
    ) -> Answered<Response<M>> {
        self.code = Some(answer.as_ref().map_or_else(Status::code, |_| Code::Ok));
        if let (Ok(response), Some(room)) = (&mut answer, self.room.take()) {
            response.extensions_mut().insert(Room::new(room));
        }
        answer
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let Some(observer) = &self.observer else { return };
        let phases = self.clock.read();
        observer.finished(&Finished {
            operation: self.operation,
            code: self.code.unwrap_or_else(code_of_dropped),
            label: &self.label,
            total: phases.total(),
            phases,
            items: self.items,
            bytes_in: self.bytes_in,
            bytes_out: self.bytes_out,
        });
    }
}

fn check_route(route: Option<&v1::Route>, place: Place) -> Answered<()> {
    let Some(&v1::Route { shard, epoch }) = route else { return Ok(()) };
    if shard != 0 && shard != place.shard {
        let message = format!("shard {shard} is not on this server: ask where it is");
        let leader = String::new();
        return Err(status(
            Code::Unavailable,
            message,
            Kind::NotLeader(v1::NotLeader { shard, leader }),
        ));
    }
    if epoch != 0 && epoch != place.epoch {
        let Place { shard, epoch: now } = place;
        let message = format!("the shard is in epoch {now}, not {epoch}: learn of it again");
        let stale = v1::StaleEpoch { shard, epoch: now };
        return Err(status(Code::Unavailable, message, Kind::StaleEpoch(stale)));
    }
    Ok(())
}

/// Returns a snapshot at a timestamp, where 0 is the newest.
fn snapshot(db: &Db, read_ts: u64) -> Result<Snapshot> {
    match read_ts {
        0 => Ok(db.snapshot()),
        ts => db.at(Timestamp::from_raw(ts)),
    }
}

fn find_keyspace(db: &Db, name: &str) -> Result<Keyspace> {
    db.find_keyspace(name).ok_or_else(|| no_keyspace(name))
}

fn no_keyspace(name: &str) -> Error {
    Error::NoSuchKeyspace { name: name.to_string() }
}

/// Returns a status after which the client repeats its call on another node.
pub(crate) fn moved() -> Status {
    Status::unavailable(protocol::MOVED)
}

/// Returns the status of a failure in the middle of a stream.
fn status_in_stream(db: &Db, error: &Error) -> Status {
    if db.has_moved() { moved() } else { to_status(error) }
}

/// Returns a status after which the client retries on another server, or on this one when it is
/// back.
pub(crate) fn going_down() -> Status {
    let message = "the server is shutting down and begins nothing new: ask again when it is back";
    let unknown = v1::NotLeader { shard: 0, leader: String::new() };
    status(Code::Unavailable, message, Kind::NotLeader(unknown))
}

/// Returns the anchor of a transaction: the first key that it writes, if its client will name it.
fn anchor(db: &Db, is_anchored: bool, first: Option<(&str, &Bytes)>) -> Result<Option<Anchor>> {
    let Some((keyspace, key)) = first.filter(|_| is_anchored) else { return Ok(None) };
    // It becomes a part of the record's key, which has no limit of its own.
    // It may be the start of a deleted range.
    transaction::check::check_range(&base::KeyRange { start: key.clone(), end: None })?;
    Ok(Some(Anchor::new(&find_keyspace(db, keyspace)?, key)))
}

/// Parses a transaction id.
pub(crate) fn txn_id(id: Option<v1::TxnId>) -> Result<TxnId> {
    let Some(v1::TxnId { start, home, nonce }) = id else {
        return Err(Error::Invalid("the call names no transaction: fill in `id`".into()));
    };
    Ok(TxnId { start: Timestamp::from_raw(start), home, nonce })
}

pub(crate) fn millis(duration: Duration) -> u32 {
    duration.as_millis().min(u128::from(u32::MAX)) as u32
}
