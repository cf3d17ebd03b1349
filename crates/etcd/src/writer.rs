//! The queue of requests that change something: those that wait together share a transaction.
//! [`crate::access`] says how it reaches the rows.
//!
//! A transaction may wait for long, for a shard that has stopped or for a lock, and all later
//! requests with it. Other servers would end leases meanwhile. So a renewal that waits also takes a
//! second queue, whose transactions depend on the rows of their leases only.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use base::limits::KEY_BYTES_MAX;
use futures_util::FutureExt;
use holm_client::{Error, Result};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;

use crate::access::{Known, Locked, Place, Row, Wanted, head_row};
use crate::line::{HasShards, Line};
use crate::login::Caller;
use crate::refusal::{self, failed};
use crate::store::{HEAD, Store};
use crate::turn::{Ask, Asked, Reply, Stop, Turn};

/// Requests of one transaction, at most.
const TOGETHER_MAX: usize = 512;

/// Requests that may wait.
const QUEUE: usize = 4096;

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

/// Time after which a renewal also takes the second queue. A lease lasts two seconds at least.
const RENEWAL_TIME: Duration = Duration::from_millis(250);

/// What the requests of a queue are.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Queue {
    All,
    /// They make no revision, so the newest one need not stay the same until they are written.
    Renewals,
}

type Outcome = std::result::Result<Reply, Status>;

/// The answers to the first requests; `None` for those that have to wait for the next transaction.
type Replies = Vec<Option<Outcome>>;

struct Job {
    asked: Asked,
    reply: oneshot::Sender<Outcome>,
}

impl Job {
    /// Returns false for a write whose client has given up. After an outage it would come minutes
    /// late, and undo what was written at other servers. A lease may have ended in part.
    fn is_wanted(&self) -> bool {
        let is_write =
            matches!(self.asked.ask, Ask::Put(_) | Ask::Delete(_) | Ask::Txn(_) | Ask::Renew(_));
        !(is_write && self.reply.is_closed())
    }
}

/// Takes requests.
#[derive(Clone)]
pub(crate) struct Writer {
    jobs: mpsc::Sender<Job>,
    renewals: mpsc::Sender<Job>,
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
        Writer { jobs, renewals: start(Queue::Renewals, Arc::new(|| false)) }
    }

    /// Returns one that carries out nothing.
    #[cfg(test)]
    pub(crate) fn stopped() -> Writer {
        Writer { jobs: mpsc::channel(1).0, renewals: mpsc::channel(1).0 }
    }

    /// Waits until a request is carried out, and durable.
    pub(crate) async fn ask(&self, caller: Caller, ask: Ask) -> std::result::Result<Reply, Status> {
        ask_in(&self.jobs, Asked { caller, ask }).await
    }

    /// Renews a lease, also while earlier requests wait.
    pub(crate) async fn renew(&self, caller: Caller, id: i64) -> Outcome {
        let asked = Asked { caller, ask: Ask::Renew(id) };
        let aside = async {
            tokio::time::sleep(RENEWAL_TIME).await;
            ask_in(&self.renewals, asked.clone()).await
        };
        tokio::select! {
            outcome = ask_in(&self.jobs, asked.clone()) => outcome,
            outcome = aside => outcome,
        }
    }
}

async fn ask_in(queue: &mpsc::Sender<Job>, asked: Asked) -> Outcome {
    let (reply, answer) = oneshot::channel();
    let is_over = || Status::from(refusal::STOPPED);
    queue.send(Job { asked, reply }).await.map_err(|_| is_over())?;
    answer.await.map_err(|_| is_over())?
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
        waiting.retain(Job::is_wanted);
        if waiting.is_empty() {
            continue;
        }
        match kind {
            Queue::All => known.trim(),
            // No commit would show that the revision or the users are outdated.
            Queue::Renewals => (known, prepared) = (Known::default(), 0),
        }
        let some = waiting.len().min(most);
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
            Err(Error::TooLarge { .. } | Error::Invalid(_)) if some > 1 => {
                most = some / 2;
                continue;
            }
            Err(error) => {
                let status = failed(&error);
                jobs.iter().map(|_| Some(Err(status.clone()))).collect()
            }
            Ok(replies) => replies,
        };
        most = TOGETHER_MAX;
        let (mut later, before) = (Vec::new(), waiting.len());
        for reply in replies {
            match (waiting.pop_front(), reply) {
                // Fails if the client has given up.
                (Some(job), Some(reply)) => _ = job.reply.send(reply),
                (job, _) => later.extend(job),
            }
        }
        later.into_iter().rev().for_each(|job| waiting.push_front(job));
        prepared = some - (before - waiting.len());
    }
}

/// Carries out requests with the rows that are known, as [`carry_out`] does; `None` if that needs a
/// transaction. The rows of the first `prepared` ones are probably known.
async fn decide(
    store: &Store,
    kind: Queue,
    known: &mut Known,
    waiting: &[Job],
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
        job.asked.ask.each_row(&mut want);
    }
    let mut wanted = Wanted { rows: unknown.into_iter().collect(), ranges: Vec::new() };
    let (mut attempts, mut rounds) = (0, 0);
    while attempts < ATTEMPTS && rounds < ROUNDS_MAX {
        if wanted.len() > 0 {
            known.read(store, std::mem::take(&mut wanted)).await?;
        }
        match draft(store, known, waiting, &mut wanted) {
            Ok((_, read, writes)) if read.len() + writes.len() > OPERATIONS_MAX => return Ok(None),
            Ok((replies, mut read, writes)) => {
                attempts += 1;
                if kind == Queue::Renewals {
                    read.remove(&head_row());
                }
                if known.commit(store, read.into_iter().collect(), writes).await? {
                    return Ok(Some(replies));
                }
            }
            Err(Stop::Unknown) => rounds += 1,
            Err(Stop::Failed(error)) => return Err(error),
            Err(Stop::Refused(status)) => return Ok(Some(vec![Some(Err(status))])),
        }
    }
    Ok(None)
}

/// What was decided from known rows: the answers, the rows that they depend on, and the writes.
type Drafted = (Replies, HashSet<Row>, Vec<(Row, Option<Vec<u8>>)>);

/// Evaluates requests with the rows that are known. `wanted` is empty, and gets the others.
fn draft(
    store: &Store,
    known: &Known,
    waiting: &[Job],
    wanted: &mut Wanted,
) -> std::result::Result<Drafted, Stop> {
    let asks: Vec<&Asked> = waiting.iter().map(|job| &job.asked).collect();
    let drafting = async {
        let mut turn = Turn::begin(store, known.draft(wanted)).await?;
        let replies = answer_all(&mut turn, &asks).await?;
        let (read, draft) = turn.end()?;
        Ok((replies, read, draft.into_writes()))
    };
    let drafted = drafting.now_or_never();
    if wanted.len() > 0 {
        return Err(Stop::Unknown);
    }
    drafted.unwrap_or_else(|| Err(Error::Invalid("known rows are there at once".into()).into()))
}

/// Answers requests. The first one never has to wait.
async fn answer_all<A: crate::access::Access>(
    turn: &mut Turn<'_, A>,
    waiting: &[&Asked],
) -> std::result::Result<Replies, Stop> {
    let (mut replies, mut later) = (Replies::with_capacity(waiting.len()), 0);
    for ask in waiting {
        let reply = match turn.answer(ask).await {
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
    let (store, runtime) = (store.clone(), Handle::current());
    let asks: Vec<Asked> = waiting.iter().map(|job| job.asked.clone()).collect();
    // In a thread, because the compiler cannot prove that this future may change threads.
    let work = move || runtime.block_on(run_locked(&store, &asks));
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|failed| Err(Error::Invalid(format!("a request has failed: {failed}"))))
}

async fn run_locked(store: &Store, asks: &[Asked]) -> Result<Replies> {
    let asks: Vec<&Asked> = asks.iter().collect();
    let transaction = store.db.transaction().label("etcd");
    let done = transaction.run(async |txn| {
        // In one shard, no other server of this API goes on meanwhile.
        txn.get_for_update(&store.revisions, typed::encode(&HEAD)).await?;
        let turned = async {
            let mut turn = Turn::begin(store, Locked::new(store, txn)).await?;
            let replies = answer_all(&mut turn, &asks).await?;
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
mod tests {
    use std::collections::BTreeSet;

    use futures_util::future::join_all;
    use holm_client::{Database, WatchFrom};

    use super::*;
    use crate::access::{Access, Values};
    use crate::feed::Event;
    use crate::proto::etcdserverpb::compare::CompareResult;
    use crate::proto::etcdserverpb::{
        Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op,
    };
    use crate::row::Head;

    async fn store(directory: &tempfile::TempDir) -> Store {
        let db = Database::open(directory.path().to_str().unwrap()).await.unwrap();
        Store::open(db).await.unwrap()
    }

    fn put(key: &str, lease: i64) -> Ask {
        let (key, value) = (key.into(), b"1".to_vec());
        Ask::Put(PutRequest { key, value, lease, ..PutRequest::default() })
    }

    #[tokio::test]
    async fn a_lease_ends_with_its_keys_unless_it_was_renewed() {
        let directory = tempfile::tempdir().unwrap();
        let store = store(&directory).await;
        let writer = Writer::start(store.clone());
        let lease = |reply| match reply {
            Ok(Reply::Lease(_, lease)) => lease,
            other => panic!("{other:?}"),
        };
        let first = lease(writer.ask(Caller::Server, Ask::Grant { id: 7, ttl: 60 }).await).unwrap();
        writer.ask(Caller::Server, put("a", 7)).await.unwrap();
        writer.ask(Caller::Server, put("b", 7)).await.unwrap();
        writer.ask(Caller::Server, put("b", 0)).await.unwrap();
        let renewed = lease(writer.ask(Caller::Server, Ask::Renew(7)).await).unwrap();
        let late = Ask::Expire { id: 7, renewals: first.renewals };
        assert_eq!(lease(writer.ask(Caller::Server, late).await), Some(renewed));
        let due = Ask::Expire { id: 7, renewals: renewed.renewals };
        assert_eq!(lease(writer.ask(Caller::Server, due).await), None);
        let now = store.db.snapshot().await.unwrap();
        assert_eq!(store.record(&now, b"a").await.unwrap(), None);
        assert!(store.record(&now, b"b").await.unwrap().is_some());
        assert_eq!(lease(writer.ask(Caller::Server, Ask::Renew(7)).await), None);
    }

    #[tokio::test]
    async fn a_lease_is_renewed_while_other_requests_wait() {
        let directory = tempfile::tempdir().unwrap();
        let store = store(&directory).await;
        let writer = Writer::start(store.clone());
        writer.ask(Caller::Server, Ask::Grant { id: 7, ttl: 60 }).await.unwrap();
        let (jobs, _never_read) = mpsc::channel(QUEUE);
        let stuck = Writer { jobs, ..writer.clone() };
        for key in ["a", "b"] {
            writer.ask(Caller::Server, put(key, 7)).await.unwrap();
            let before = store.db.snapshot().await.unwrap();
            let renewed = stuck.renew(Caller::Server, 7).await;
            let Ok(Reply::Lease(revision, Some(lease))) = renewed else { panic!("{renewed:?}") };
            assert_eq!(revision, store.head(&before).await.unwrap().revision);
            let earlier = store.lease(&before, 7).await.unwrap().unwrap();
            assert_eq!(lease.renewals, earlier.renewals.wrapping_add(1));
        }
    }

    #[tokio::test]
    async fn leases_that_were_renewed_elsewhere_are_read_again_together() {
        let directory = tempfile::tempdir().unwrap();
        let store = store(&directory).await;
        let (writer, mut known) = (Writer::start(store.clone()), Known::default());
        let ids = 1..=2 * i64::from(ATTEMPTS);
        let jobs: Vec<_> = ids.clone().map(|id| job(Ask::Renew(id))).collect();
        for ask in [|id| Ask::Grant { id, ttl: 60 }, Ask::Renew] {
            for id in ids.clone() {
                writer.ask(Caller::Server, ask(id)).await.unwrap();
            }
            let replies = decide(&store, Queue::All, &mut known, &jobs, 0).await.unwrap();
            assert!(replies.is_some(), "it needs the lock");
        }
    }

    /// Another server renewed it between the transactions that delete its keys.
    #[tokio::test]
    async fn a_lease_that_has_lost_some_keys_is_over() {
        let directory = tempfile::tempdir().unwrap();
        let store = store(&directory).await;
        let writer = Writer::start(store.clone());
        writer.ask(Caller::Server, Ask::Grant { id: 7, ttl: 60 }).await.unwrap();
        for number in 0..12 {
            writer.ask(Caller::Server, put(&format!("{number:0100}"), 7)).await.unwrap();
        }
        let revoke = [Asked { caller: Caller::Server, ask: Ask::Revoke(7) }];
        assert!(matches!(run_locked(&store, &revoke).await.unwrap()[..], [None]));
        let renewed = writer.ask(Caller::Server, Ask::Renew(7)).await;
        assert!(matches!(renewed, Ok(Reply::Lease(_, None))), "{renewed:?}");
        let refused = writer.ask(Caller::Server, put("a", 7)).await.unwrap_err();
        assert!(refused.message().contains("lease not found"), "{refused:?}");
    }

    #[tokio::test]
    async fn a_write_whose_client_has_given_up_is_left_out() {
        let directory = tempfile::tempdir().unwrap();
        let store = store(&directory).await;
        let writer = Writer::start(store.clone());
        assert!(writer.ask(Caller::Server, put("a", 0)).now_or_never().is_none());
        writer.ask(Caller::Server, put("b", 0)).await.unwrap();
        let now = store.db.snapshot().await.unwrap();
        assert!(store.record(&now, b"a").await.unwrap().is_none());
    }

    #[tokio::test]
    async fn the_rows_of_compacted_revisions_go_in_several_transactions() {
        let directory = tempfile::tempdir().unwrap();
        let store = store(&directory).await;
        let writer = Writer::start(store.clone());
        for _ in 0..30 {
            writer.ask(Caller::Server, put("a", 0)).await.unwrap();
        }
        store.forget_rows_before(25, 7).await.unwrap();
        let now = store.db.snapshot().await.unwrap();
        let rows = now.scan(&store.revisions, crate::store::revisions_between(1, 100));
        assert_eq!(rows.collect().await.unwrap().len(), 31 - 24);
    }

    /// Clients may still renew it at the server that it is from.
    #[tokio::test]
    async fn an_imported_lease_ends_only_after_a_change() {
        let directory = tempfile::tempdir().unwrap();
        let store = store(&directory).await;
        let writer = Writer::start(store.clone());
        writer.ask(Caller::Server, put("a", 0)).await.unwrap();
        let granted = writer.ask(Caller::Server, Ask::Grant { id: 7, ttl: 60 }).await;
        let Ok(Reply::Lease(_, Some(lease))) = granted else { panic!("{granted:?}") };
        let now = store.db.snapshot().await.unwrap();
        let head = Head { imported: 2, ..store.head(&now).await.unwrap() };
        let row = crate::store::write(&head).unwrap();
        store.db.put(&store.revisions, typed::encode(&HEAD), row).await.unwrap();
        let due = || Ask::Expire { id: 7, renewals: lease.renewals };
        let left = async || match writer.ask(Caller::Server, due()).await {
            Ok(Reply::Lease(_, left)) => left,
            other => panic!("{other:?}"),
        };
        assert_eq!(left().await, Some(lease));
        writer.ask(Caller::Server, put("a", 0)).await.unwrap();
        assert_eq!(left().await, None);
    }

    /// Deleting a range took three times its size of memory.
    #[tokio::test]
    async fn a_deletion_keeps_no_values_that_it_does_not_return() {
        let directory = tempfile::tempdir().unwrap();
        let store = store(&directory).await;
        let put = PutRequest { key: "a".into(), value: vec![7; 5000], ..PutRequest::default() };
        Writer::start(store.clone()).ask(Caller::Server, Ask::Put(put)).await.unwrap();
        for prev_kv in [false, true] {
            let delete = DeleteRangeRequest { key: vec![0], range_end: vec![0], prev_kv };
            let asked = Asked { caller: Caller::Server, ask: Ask::Delete(delete) };
            let (mut known, mut wanted) = (Known::default(), Wanted::default());
            let Ok(mut turn) = Turn::begin(&store, known.draft(&mut wanted)).await else {
                panic!("it does not begin")
            };
            assert!(turn.answer(&asked).await.is_ok());
            drop(turn);
            let range = wanted.ranges[0].clone();
            known.read(&store, wanted).await.unwrap();
            let rows = known.draft(&mut Wanted::default()).scan(range).await.unwrap();
            assert_eq!(rows[0].1.len() > 5000, prev_kv);
        }
    }

    /// A range holds as long as nothing has changed.
    #[tokio::test]
    async fn a_range_is_read_again_after_a_change() {
        let directory = tempfile::tempdir().unwrap();
        let store = store(&directory).await;
        let (writer, mut known) = (Writer::start(store.clone()), Known::default());
        let all = || (Place::Rows, holm_client::KeyRange::all(), Values::Needed);
        let count = async |known: &Known| {
            let mut wanted = Wanted::default();
            let rows = known.draft(&mut wanted).scan(all()).await.unwrap().len();
            (wanted.len() == 0).then_some(rows)
        };
        let range = || Wanted { rows: Vec::new(), ranges: vec![all()] };
        known.read(&store, range()).await.unwrap();
        assert_eq!(count(&known).await, Some(0));
        writer.ask(Caller::Server, put("a", 0)).await.unwrap();
        let rows = vec![(Place::Revisions, typed::encode(&HEAD))];
        known.read(&store, Wanted { rows, ranges: Vec::new() }).await.unwrap();
        assert_eq!(count(&known).await, None);
        known.read(&store, range()).await.unwrap();
        assert_eq!(count(&known).await, Some(1));
    }

    fn op(request: request_op::Request) -> RequestOp {
        RequestOp { request: Some(request) }
    }

    fn job(ask: Ask) -> Job {
        Job { asked: Asked { caller: Caller::Server, ask }, reply: oneshot::channel().0 }
    }

    /// Carries out requests with nothing known, as after a restart; returns how often it read.
    async fn reads(store: &Store, asks: Vec<Ask>) -> usize {
        let (jobs, mut known) = (asks.into_iter().map(job).collect::<Vec<_>>(), Known::default());
        let replies = decide(store, Queue::All, &mut known, &jobs, 0).await.unwrap().unwrap();
        assert!(replies.iter().all(|reply| matches!(reply, Some(Ok(_)))), "{replies:?}");
        known.reads
    }

    #[tokio::test]
    async fn all_that_requests_lack_is_read_together() {
        let directory = tempfile::tempdir().unwrap();
        let store = store(&directory).await;
        let writer = Writer::start(store.clone());
        for lease in 1..=20 {
            writer.ask(Caller::Server, Ask::Grant { id: lease, ttl: 60 }).await.unwrap();
            let keys: Vec<String> = (0..20).map(|key| format!("k{lease:02}-{key}")).collect();
            let puts = keys.iter().map(|key| writer.ask(Caller::Server, put(key, lease)));
            join_all(puts).await.into_iter().for_each(|reply| drop(reply.unwrap()));
        }
        // The lease, and its keys.
        assert_eq!(reads(&store, vec![Ask::Revoke(1)]).await, 2);
        assert_eq!(reads(&store, (2..10).map(Ask::Revoke).collect()).await, 2);
        let now = store.db.snapshot().await.unwrap();
        assert_eq!(now.scan(&store.rows, ..).collect().await.unwrap().len(), 11 * 20);
        let range = |number: i32| {
            let (key, range_end) = (format!("k{number}").into(), format!("k{number}-5").into());
            op(request_op::Request::RequestRange(RangeRequest {
                key,
                range_end,
                ..Default::default()
            }))
        };
        let txn = |number: i32| TxnRequest {
            compare: (10..20)
                .map(|other| Compare {
                    key: format!("k{other}").into(),
                    range_end: format!("k{other}-{number}").into(),
                    result: CompareResult::Greater.into(),
                    ..Compare::default()
                })
                .collect(),
            success: vec![range(number), range(number + 1)],
            failure: Vec::new(),
        };
        let inner = |number| op(request_op::Request::RequestTxn(txn(number)));
        let outer = TxnRequest { success: (11..15).map(inner).collect(), ..txn(10) };
        // The keys, what is compared, here and inside, and the ranges.
        assert!(reads(&store, vec![Ask::Txn(outer), Ask::Txn(txn(16))]).await <= 4);
    }

    #[tokio::test]
    async fn a_lease_ends_with_more_keys_than_a_transaction_can_have() {
        let directory = tempfile::tempdir().unwrap();
        let store = store(&directory).await;
        let writer = Writer::start(store.clone());
        let granted = writer.ask(Caller::Server, Ask::Grant { id: 7, ttl: 60 }).await;
        let Ok(Reply::Lease(_, Some(lease))) = granted else { panic!("{granted:?}") };
        let puts = (0..40).map(|number| {
            let key = format!("{number:0100}");
            writer.ask(Caller::Server, put(&key, 7))
        });
        join_all(puts).await.into_iter().for_each(|reply| drop(reply.unwrap()));
        let before = store.head(&store.db.snapshot().await.unwrap()).await.unwrap().revision;
        let due = Ask::Expire { id: 7, renewals: lease.renewals };
        // It comes too late, although the lease has not ended in the first transaction.
        let asks = [due, Ask::Renew(7)].map(|ask| writer.ask(Caller::Server, ask));
        for reply in join_all(asks).await {
            assert!(matches!(reply, Ok(Reply::Lease(_, None))), "{reply:?}");
        }
        let now = store.db.snapshot().await.unwrap();
        for keyspace in [&store.rows, &store.attached, &store.leases] {
            assert_eq!(now.scan(keyspace, ..).try_next().await.unwrap(), None);
        }
        // Each transaction has a revision.
        assert_eq!(store.head(&now).await.unwrap().revision, before + 4);
    }

    #[tokio::test]
    async fn a_node_with_a_new_id_is_listed_once() {
        let directory = tempfile::tempdir().unwrap();
        let store = store(&directory).await;
        for id in [0, 1, 1] {
            let (name, url) = (format!("holm-{id}"), "http://a:2379".to_string());
            let member = crate::Member { id, name, peer: url.clone(), client: url };
            store.join(&member).await.unwrap();
        }
        let nodes = store.nodes(&store.db.snapshot().await.unwrap()).await.unwrap();
        assert_eq!(nodes.into_iter().map(|(id, _)| id).collect::<Vec<_>>(), [1]);
    }

    /// More deletions than are listed with their revisions still reach watches.
    #[tokio::test]
    async fn many_deletions_have_one_revision() {
        const KEYS: usize = 600;
        let directory = tempfile::tempdir().unwrap();
        let store = store(&directory).await;
        let writer = Writer::start(store.clone());
        let puts =
            (0..KEYS).map(|number| writer.ask(Caller::Server, put(&format!("k{number}"), 0)));
        join_all(puts).await.into_iter().for_each(|reply| drop(reply.unwrap()));
        let mut watch = store.db.watch(&store.rows, .., WatchFrom::Now).await.unwrap();
        let all = DeleteRangeRequest { key: vec![0], range_end: vec![0], prev_kv: false };
        let Reply::Delete(done) = writer.ask(Caller::Server, Ask::Delete(all)).await.unwrap()
        else {
            panic!()
        };
        assert_eq!(done.deleted, KEYS as i64);
        let commit = store.commit(watch.next_change().await.unwrap()).await.unwrap().unwrap();
        assert_eq!(commit.events.len(), KEYS);
        let revision = done.header.unwrap().revision;
        let is_it = |event: &Event| event.is_delete && event.row.mod_revision == revision;
        assert!(commit.events.iter().all(is_it));
    }

    /// Requests that share a transaction have revisions of their own, and each can be read.
    #[tokio::test]
    async fn the_past_has_every_revision_of_a_shared_transaction() {
        let directory = tempfile::tempdir().unwrap();
        let store = store(&directory).await;
        let writer = Writer::start(store.clone());
        let key = |number: usize| format!("k{:02}", number % 40);
        let asks = (0..160).map(|number| {
            let writer = &writer;
            async move {
                let key = key(number);
                if number % 5 < 4 {
                    let Reply::Put(done) = writer.ask(Caller::Server, put(&key, 0)).await.unwrap()
                    else {
                        panic!()
                    };
                    return Some((done.header.unwrap().revision, key, true));
                }
                let delete = DeleteRangeRequest { key: key.clone().into(), ..Default::default() };
                let reply = writer.ask(Caller::Server, Ask::Delete(delete)).await.unwrap();
                let Reply::Delete(done) = reply else { panic!("{reply:?}") };
                (done.deleted > 0).then(|| (done.header.unwrap().revision, key, false))
            }
        });
        let mut changes: Vec<_> = join_all(asks).await.into_iter().flatten().collect();
        changes.sort();
        let now = store.db.snapshot().await.unwrap();
        let (first, revisions, _) = store.transaction_of(&now, 30).await.unwrap().unwrap();
        assert!(revisions.last > first + 3, "the requests shared no transaction");
        let head = store.head(&now).await.unwrap();
        let mut there = BTreeSet::new();
        for (revision, key, is_put) in changes {
            if is_put {
                there.insert(key)
            } else {
                there.remove(&key)
            };
            let all = RangeRequest {
                key: vec![0],
                range_end: vec![0],
                revision,
                ..RangeRequest::default()
            };
            let found = store.range(&now, head, &all).await.unwrap();
            let keys = found.kvs.into_iter().map(|row| String::from_utf8(row.key).unwrap());
            assert_eq!(keys.collect::<BTreeSet<_>>(), there, "at {revision}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn several_servers_give_each_revision_once() {
        const EACH: usize = 60;
        let directory = tempfile::tempdir().unwrap();
        let store = store(&directory).await;
        let writers = [0, 1, 2].map(|_| Writer::start(store.clone()));
        let mut tasks = Vec::new();
        for (server, writer) in writers.into_iter().enumerate() {
            for client in 0..4 {
                let writer = writer.clone();
                tasks.push(tokio::spawn(async move {
                    let mut revisions = Vec::new();
                    for number in 0..EACH {
                        // Some keys are the same for all, and some requests are over ranges.
                        let key = match number % 4 {
                            0 => "all".to_string(),
                            _ => format!("{server}-{client}-{number}"),
                        };
                        let reply = match number % 10 {
                            9 => {
                                let (key, end) = (key.clone().into_bytes(), format!("{key}x"));
                                let delete = DeleteRangeRequest {
                                    key,
                                    range_end: end.into(),
                                    prev_kv: true,
                                };
                                writer
                                    .ask(
                                        Caller::Server,
                                        put(&format!("{server}-{client}-{number}y"), 0),
                                    )
                                    .await
                                    .unwrap();
                                writer.ask(Caller::Server, Ask::Delete(delete)).await.unwrap();
                                continue;
                            }
                            _ => writer.ask(Caller::Server, put(&key, 0)).await.unwrap(),
                        };
                        let Reply::Put(done) = reply else { panic!("{reply:?}") };
                        revisions.push(done.header.unwrap().revision);
                    }
                    assert!(revisions.is_sorted());
                    revisions
                }));
            }
        }
        let mut all = Vec::new();
        for task in tasks {
            all.extend(task.await.unwrap());
        }
        let different: BTreeSet<i64> = all.iter().copied().collect();
        assert_eq!(different.len(), all.len(), "a revision was given twice");
        let now = store.db.snapshot().await.unwrap();
        assert!(store.head(&now).await.unwrap().revision >= *different.last().unwrap());
        // The shared key has one version for each put.
        let shared = store.record(&now, b"all").await.unwrap().unwrap();
        assert!(shared.version > 0 && shared.create < shared.modified);
    }
}
