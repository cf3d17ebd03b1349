//! The queue of requests that change something: those that wait together share a transaction.
//! [`crate::access`] says how it reaches the rows.
//!
//! A transaction may wait for long, for a shard that has stopped or for a lock, and all later
//! requests with it. Other servers would end leases meanwhile. So a renewal that waits also takes a
//! second queue, whose transactions depend on the rows of their leases only.

use std::collections::{HashSet, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use base::limits::{KEY_BYTES_MAX, TRANSACTION_SHARDS_MAX};
use futures_util::FutureExt;
use holm_client::{Durability, Error, Result};
use prost::Message;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::Instant;
use tonic::Status;

use crate::access::{Locked, Place};
use crate::known::{Decided, Known, Wanted};
use crate::line::{HasShards, Line};
use crate::login::Caller;
use crate::proto::etcdserverpb::RequestOp;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::refusal::{self, failed};
use crate::relay::{Peers, Relay, Rivals};
use crate::store::{HEAD, Store};
use crate::turn::{Ask, Asked, DELETED_MAX, Reply, Stop, Turn};

/// Requests of one transaction, at most.
const TOGETHER_MAX: usize = 512;

/// Requests that may wait.
const QUEUE: usize = 4096;

/// The same in kilobytes. Those whose clients have given up count nowhere else.
const QUEUE_KB: usize = 256 << 10;

/// Rows that one call may check and write.
const OPERATIONS_MAX: usize = 60_000;

/// How often more is read for one call. Each time it gets further, unless other servers change
/// something meanwhile.
const ROUNDS_MAX: u32 = 100;

/// Attempts without a lock. More are only needed while other servers write, too.
const ATTEMPTS: u32 = 8;

/// Requests of one transaction that have to wait for the next, at most: all of them are evaluated
/// again.
const LATER_MAX: usize = 64;

/// Keys of a lease that end together if all of them are in too many shards. Each has two rows, and
/// the transaction a few more.
const ENDED_IN_SHARDS: usize = TRANSACTION_SHARDS_MAX / 2 - 50;

/// Time after which a renewal also takes the second queue. A lease lasts two seconds at least.
const RENEWAL_TIME: Duration = Duration::from_millis(250);

/// What the requests of a queue are.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Queue {
    All,
    /// They make no revision, so the newest one need not stay the same until they are written.
    Renewals,
}

pub(crate) type Outcome = std::result::Result<Reply, Status>;

/// The answers to the first requests; `None` for those that have to wait for the next transaction.
type Replies = Vec<Option<Outcome>>;

struct Job {
    request: Request,
    /// Gets `None` if it was left out, and will not be carried out here.
    reply: oneshot::Sender<Option<Outcome>>,
    _room: Option<OwnedSemaphorePermit>,
}

#[derive(Clone)]
struct Request {
    asked: Asked,
    /// Is there as long as the client waits.
    client: Weak<()>,
    /// True if it is to be left out once other servers write, too: it is relayed then.
    may_leave: bool,
}

impl Request {
    fn leaves(&self, store: &Store) -> bool {
        self.may_leave && store.rivals.are_there()
    }

    /// Returns false for a write whose client has given up. After an outage it would come minutes
    /// late, and undo what was written at other servers.
    fn is_wanted(&self) -> bool {
        match self.asked.ask {
            // It names the state of its lease, and also ends one that was revoked in part.
            Ask::Expire { .. } => true,
            // These undo nothing.
            Ask::Compact(_) | Ask::Reattach { .. } | Ask::Reattached(_) => true,
            Ask::Put(_)
            | Ask::Delete(_)
            | Ask::Txn(_)
            | Ask::Renew(_)
            | Ask::Grant { .. }
            | Ask::Revoke(_)
            | Ask::Change(_) => self.client.strong_count() > 0,
        }
    }
}

/// Takes requests.
#[derive(Clone)]
pub(crate) struct Writer {
    jobs: mpsc::Sender<Job>,
    renewals: mpsc::Sender<Job>,
    /// Until when renewals take their own queue at once, because one has waited for the other.
    held_up_until: Arc<Mutex<Option<Instant>>>,
    /// Kilobytes of requests that may wait.
    room: Arc<Semaphore>,
    /// `None` if the database is not that of this server.
    pub(crate) relay: Option<Relay>,
}

impl Writer {
    /// Begins to carry out requests.
    pub(crate) fn start(store: Store) -> Writer {
        Writer::start_in_line(store, Arc::new(|| false))
    }

    /// The same for one of several servers of a database that may be in several shards.
    pub(crate) fn start_in_line(store: Store, has_shards: HasShards) -> Writer {
        let start = |kind, has_shards| {
            let (jobs, queue) = mpsc::channel(QUEUE);
            // A task, so that the thread that receives a lone request carries it out.
            tokio::spawn(work(store.clone(), kind, Line::new(store.clone(), has_shards), queue));
            jobs
        };
        let jobs = start(Queue::All, has_shards);
        let room = Arc::new(Semaphore::new(QUEUE_KB));
        let renewals = start(Queue::Renewals, Arc::new(|| false));
        Writer { jobs, renewals, held_up_until: Arc::default(), room, relay: None }
    }

    /// Has it give its requests to the writer of the leader while other servers write, too.
    pub(crate) fn among(self, peers: Arc<dyn Peers>, rivals: Arc<Rivals>) -> Writer {
        Writer { relay: Some(Relay::start(peers, rivals)), ..self }
    }

    /// Returns one that carries out nothing.
    #[cfg(test)]
    pub(crate) fn stopped() -> Writer {
        let room = Arc::new(Semaphore::new(QUEUE_KB));
        let (jobs, renewals) = (mpsc::channel(1).0, mpsc::channel(1).0);
        Writer { jobs, renewals, held_up_until: Arc::default(), room, relay: None }
    }

    /// Waits until a request is carried out, and durable.
    pub(crate) async fn ask(&self, caller: Caller, ask: Ask) -> Outcome {
        let asked = Asked { caller, ask };
        if let Some(relay) = self.relay.as_ref().filter(|relay| relay.can_take(&asked)) {
            if !relay.is_on()
                && let Some(outcome) = self.enqueue(None, asked.clone(), true).await
            {
                return outcome;
            }
            if let Some(outcome) = relay.pass(&asked).await {
                return outcome;
            }
        }
        self.ask_for(None, asked.caller, asked.ask).await
    }

    /// The same in a task for a client: a write that still waits is dropped once that is gone.
    pub(crate) async fn ask_for(
        &self,
        client: Option<Weak<()>>,
        caller: Caller,
        ask: Ask,
    ) -> Outcome {
        or_stopped(self.ask_here(client, Asked { caller, ask }).await)
    }

    /// Carries out a request at this server; `None` if it has not been, and never will be.
    pub(crate) async fn ask_here(&self, client: Option<Weak<()>>, asked: Asked) -> Option<Outcome> {
        self.enqueue(client, asked, false).await
    }

    async fn enqueue(
        &self,
        client: Option<Weak<()>>,
        asked: Asked,
        may_leave: bool,
    ) -> Option<Outcome> {
        let bytes = match &asked.ask {
            Ask::Put(request) => request.encoded_len(),
            Ask::Txn(request) => request.encoded_len(),
            _ => 0,
        };
        let room = self.room.clone().acquire_many_owned((bytes >> 10) as u32).await;
        ask_in(&self.jobs, asked, client, may_leave, room.ok()).await
    }

    /// Renews a lease, also while earlier requests wait.
    pub(crate) async fn renew(&self, caller: Caller, id: i64) -> Outcome {
        let asked = Asked { caller: caller.clone(), ask: Ask::Renew(id) };
        let aside = async {
            let until = || self.held_up_until.lock().unwrap_or_else(PoisonError::into_inner);
            // If each waited, a stream could renew only a thousand leases a second.
            if until().is_none_or(|until| until <= Instant::now()) {
                tokio::time::sleep(RENEWAL_TIME).await;
                *until() = Some(Instant::now() + 4 * RENEWAL_TIME);
            }
            or_stopped(ask_in(&self.renewals, asked, None, false, None).await)
        };
        tokio::select! {
            // After the answer of another node was lost, the second queue may well succeed.
            Some(outcome) = self.ask(caller, Ask::Renew(id)).map(unless_unavailable) => outcome,
            outcome = aside => outcome,
        }
    }
}

fn or_stopped(outcome: Option<Outcome>) -> Outcome {
    outcome.unwrap_or_else(|| Err(refusal::STOPPED.into()))
}

fn unless_unavailable(outcome: Outcome) -> Option<Outcome> {
    Some(outcome).filter(|outcome| !outcome.as_ref().is_err_and(refusal::is_unavailable))
}

async fn ask_in(
    queue: &mpsc::Sender<Job>,
    asked: Asked,
    client: Option<Weak<()>>,
    may_leave: bool,
    room: Option<OwnedSemaphorePermit>,
) -> Option<Outcome> {
    let (reply, answer) = oneshot::channel();
    let waiting = Arc::new(());
    let client = client.unwrap_or_else(|| Arc::downgrade(&waiting));
    let request = Request { asked, client, may_leave };
    queue.send(Job { request, reply, _room: room }).await.ok()?;
    // The writer may have been ended during the commit.
    answer.await.unwrap_or_else(|_| Some(Err(refusal::STOPPED.into())))
}

async fn work(store: Store, kind: Queue, mut line: Line, mut queue: mpsc::Receiver<Job>) {
    let mut waiting: VecDeque<Job> = VecDeque::new();
    let mut known = Known::default();
    let mut most = TOGETHER_MAX;
    // The number of requests at the front whose rows an earlier transaction has read.
    let mut prepared = 0;
    loop {
        if waiting.is_empty() && queue.is_empty() {
            line.leave();
        }
        if waiting.is_empty() {
            let Some(job) = queue.recv().await else { return };
            waiting.push_back(job);
        }
        line.enter().await;
        while waiting.len() < TOGETHER_MAX
            && let Ok(job) = queue.try_recv()
        {
            waiting.push_back(job);
        }
        let stays = |job: &Job| job.request.is_wanted() && !job.request.leaves(&store);
        if !waiting.iter().all(stays) {
            let left: VecDeque<Job>;
            (waiting, left) = waiting.into_iter().partition(stays);
            left.into_iter().for_each(|job| _ = job.reply.send(None));
        }
        if waiting.is_empty() {
            continue;
        }
        match kind {
            Queue::All => known.trim(),
            // No commit would show that the revision or the users are outdated.
            Queue::Renewals => (known, prepared) = (Known::default(), 0),
        }
        // A compaction gets its own transaction, because a full disk would refuse a shared one.
        let compacts = |job: &Job| matches!(job.request.asked.ask, Ask::Compact(_));
        let some = waiting.iter().position(compacts).map_or(waiting.len(), |at| at.max(1));
        let some = some.min(most);
        let jobs = &waiting.make_contiguous()[..some];
        let replies = match decide(&store, kind, &mut known, jobs, prepared).await {
            Ok(None) => {
                known.forget();
                carry_out(&store, jobs).await
            }
            Ok(Some(replies)) => Ok(replies),
            // It is too much for one call.
            Err(Error::TooLarge { .. } | Error::Invalid(_)) if some == 1 => {
                known.forget();
                carry_out(&store, jobs).await
            }
            Err(error) => Err(error),
        };
        let replies = match replies {
            // One of them may be the reason: the others must not suffer.
            Err(error) if some > 1 && may_be_of_one(&error, jobs) => {
                most = some / 2;
                continue;
            }
            Err(error) => {
                let renews = jobs.iter().any(|job| matches!(job.request.asked.ask, Ask::Renew(_)));
                store.was_full.fetch_or(renews && error.is_disk_full(), Ordering::Relaxed);
                let status = failed(&error);
                jobs.iter().map(|_| Some(Err(status.clone()))).collect()
            }
            Ok(replies) => replies,
        };
        let (mut later, before) = (Vec::new(), waiting.len());
        for reply in replies {
            match (waiting.pop_front(), reply) {
                // Fails if the client has given up.
                (Some(job), reply @ Some(_)) => _ = job.reply.send(reply),
                (job, _) => later.extend(job),
            }
        }
        later.into_iter().rev().for_each(|job| waiting.push_front(job));
        prepared = some - (before - waiting.len());
        let has_read_much = known.scanned > DELETED_MAX || known.is_full();
        most = next_most(most, some - prepared, waiting.len(), has_read_much);
    }
}

/// Returns true if nothing was written, and the requests might succeed without one of them.
fn may_be_of_one(error: &Error, jobs: &[Job]) -> bool {
    // A full disk takes a few deletes, and nothing beside them.
    let is_delete = |op: &RequestOp| matches!(op.request, Some(Op::RequestDeleteRange(_)));
    let deletes = |job: &Job| match &job.request.asked.ask {
        Ask::Txn(txn) => txn.success.iter().chain(&txn.failure).any(is_delete),
        ask => matches!(ask, Ask::Delete(_) | Ask::Revoke(_) | Ask::Expire { .. }),
    };
    matches!(error, Error::TooLarge { .. } | Error::Invalid(_))
        || error.is_damage()
        || error.is_disk_full() && jobs.iter().any(deletes)
}

/// Returns how many requests the next transaction takes, after one that has answered some.
/// Ranges are read anew each time, also for requests that then have to wait.
fn next_most(most: usize, answered: usize, waiting: usize, has_read_much: bool) -> usize {
    match waiting {
        0 => TOGETHER_MAX,
        _ if has_read_much && answered < most => answered.max(1),
        _ => (2 * most).min(TOGETHER_MAX),
    }
}

/// Carries out requests with the rows that are known, as [`carry_out`] does; `None` if that needs a
/// transaction. The rows of the first `prepared` ones are probably known.
async fn decide(
    store: &Store,
    kind: Queue,
    known: &mut Known,
    mut waiting: &[Job],
    prepared: usize,
) -> Result<Option<Replies>> {
    let mut unknown = HashSet::new();
    let mut want = |place, key: Vec<u8>| {
        if key.len() <= KEY_BYTES_MAX && !known.has(place, &key) {
            unknown.insert((place, key));
        }
    };
    want(Place::Revisions, typed::encode(&HEAD));
    for job in waiting.iter().skip(prepared) {
        job.request.asked.ask.each_row(&mut want);
    }
    let mut wanted = Wanted { rows: unknown.into_iter().collect(), ..Wanted::default() };
    let (mut attempts, mut rounds) = (0, 0);
    while attempts < ATTEMPTS && rounds < ROUNDS_MAX {
        if wanted.len() > 0 {
            known.read(store, std::mem::take(&mut wanted)).await?;
        }
        // After the read, which may have waited for it. The check of the head fails then.
        store.follow_recovery_from(known.head().map(|head| &head[..])).await?;
        match draft(store, known, waiting, &mut wanted) {
            Ok((_, decided)) if decided.len() > OPERATIONS_MAX => return Ok(None),
            Ok((replies, mut decided)) => {
                attempts += 1;
                if kind == Queue::Renewals {
                    decided.ignore_head();
                }
                let head = known.head().cloned();
                if known.commit(store, decided).await? {
                    return Ok(Some(replies));
                }
                if known.head() != head.as_ref() {
                    store.rivals.has_lost();
                }
                // Against a busy writer, they would use up the attempts and take the lock.
                if waiting.iter().any(|job| job.request.leaves(store)) {
                    return Ok(Some(Replies::new()));
                }
                // Long ranges would be read anew, and take long enough to lose again.
                if known.scanned > 4 * DELETED_MAX {
                    break;
                }
            }
            Err(Stop::Unknown) if known.is_full() && !wanted.ranges.is_empty() => {
                if wanted.first_request > 1 {
                    waiting = &waiting[..std::mem::take(&mut wanted).first_request - 1];
                } else {
                    // Read only the ranges of the first request. Others stay if they need no more.
                    wanted.ranges.truncate(wanted.of_first.unwrap_or(usize::MAX));
                    // Each would be kept, however they overlap. A transaction has one at a time.
                    if wanted.ranges.len() > 1 {
                        return Ok(None);
                    }
                    rounds += 1;
                }
            }
            Err(Stop::Unknown) => rounds += 1,
            Err(Stop::Failed(error)) => return Err(error),
            Err(Stop::Refused(status)) => return Ok(Some(vec![Some(Err(status))])),
        }
    }
    Ok(None)
}

/// Evaluates requests with the rows that are known. `wanted` is empty, and gets the others.
fn draft(
    store: &Store,
    known: &Known,
    waiting: &[Job],
    wanted: &mut Wanted,
) -> std::result::Result<(Replies, Decided), Stop> {
    let drafting = async {
        let mut turn = Turn::begin(store, known.draft(wanted)).await?;
        let replies = answer_all(&mut turn, waiting.iter().map(|job| &job.request)).await?;
        Ok((replies, turn.end()?.end()))
    };
    let drafted = drafting.now_or_never();
    if wanted.len() > 0 {
        return Err(Stop::Unknown);
    }
    drafted.unwrap_or_else(|| Err(Error::Invalid("known rows are there at once".into()).into()))
}

/// Answers requests. The first one that is still wanted never has to wait.
async fn answer_all<'a, A: crate::access::Access>(
    turn: &mut Turn<'_, A>,
    waiting: impl ExactSizeIterator<Item = &'a Request>,
) -> std::result::Result<Replies, Stop> {
    let (mut replies, mut later) = (Replies::with_capacity(waiting.len()), 0);
    for request in waiting {
        // A read, the lock or the last attempt may have lasted through an outage.
        if !request.is_wanted() {
            replies.push(None);
            continue;
        }
        let reply = match turn.answer(&request.asked).await {
            // The others show what else has to be read.
            Err(Stop::Unknown) => continue,
            reply => reply?,
        };
        later += usize::from(reply.is_none());
        replies.push(reply);
        if later == LATER_MAX {
            break;
        }
    }
    Ok(replies)
}

/// Carries out requests in one transaction: the first one, and as many others as fit.
async fn carry_out(store: &Store, waiting: &[Job]) -> Result<Replies> {
    store.follow_recovery().await?;
    let (store, runtime) = (store.clone(), Handle::current());
    let asks: Vec<Request> = waiting.iter().map(|job| job.request.clone()).collect();
    let ends_lease = matches!(
        &asks[..],
        [only] if matches!(only.asked.ask, Ask::Revoke(_) | Ask::Expire { .. })
    );
    // It is dropped when the runtime ends, whose timers must not be used after that.
    let (_is_wanted, is_over) = oneshot::channel::<()>();
    // In a thread, because the compiler cannot prove that this future may change threads.
    let work = move || {
        let run = async {
            match run_locked(&store, &asks, usize::MAX).await {
                Err(Error::Invalid(_)) if ends_lease => {
                    run_locked(&store, &asks, ENDED_IN_SHARDS).await
                }
                done => done,
            }
        };
        runtime.block_on(async {
            tokio::select! {
                biased;
                _ = is_over => Ok(Replies::new()),
                done = run => done,
            }
        })
    };
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|failed| Err(Error::Invalid(format!("a request has failed: {failed}"))))
}

async fn run_locked(store: &Store, asks: &[Request], ended_max: usize) -> Result<Replies> {
    let transaction = store.db.transaction().label("etcd").durability(Durability::Sync);
    let done = transaction.run(async |txn| {
        // In one shard, no other server of this API goes on meanwhile.
        txn.get_for_update(&store.revisions, typed::encode(&HEAD)).await?;
        let turned = async {
            let mut turn = Turn::begin(store, Locked::new(store, txn)).await?;
            turn.ended_max = ended_max;
            let replies = answer_all(&mut turn, asks.iter()).await?;
            turn.end()?;
            Ok(replies)
        };
        match turned.await {
            Ok(replies) => Ok(replies),
            Err(Stop::Failed(error)) => Err(error),
            Err(Stop::Refused(status)) => Ok(vec![Some(Err(status))]),
            Err(Stop::Unknown) => Err(Error::Invalid("a transaction knows all rows".into())),
        }
    });
    done.await
}

#[cfg(test)]
mod tests;
