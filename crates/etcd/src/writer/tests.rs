//! Requests to the writer of a database in a directory.

mod admission;
mod leases;
mod overwrites;
mod ranges;

use std::assert_matches;
use std::collections::BTreeSet;
use std::sync::LazyLock;

use futures_util::future::join_all;
use holm_client::{Database, WatchFrom};
use tempfile::TempDir;

use super::*;
use crate::access::{Access, Values};
use crate::feed::Event;
use crate::proto::etcdserverpb::compare::CompareResult;
use crate::proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op,
};
use crate::row::Head;

async fn open() -> (TempDir, Store) {
    let directory = tempfile::tempdir().unwrap();
    let db = Database::open(directory.path().to_str().unwrap()).await.unwrap();
    (directory, Store::open(db).await.unwrap())
}

async fn start() -> (TempDir, Store, Writer) {
    let (directory, store) = open().await;
    (directory, store.clone(), Writer::start(store))
}

fn put(key: &str, lease: i64) -> Ask {
    let (key, value) = (key.into(), b"1".to_vec());
    Ask::Put(PutRequest { key, value, lease, ..PutRequest::default() })
}

/// Both had the same key, so the next import was refused.
#[tokio::test]
async fn the_line_leaves_the_row_of_an_import() {
    let (_directory, store) = open().await;
    let origin = typed::encode(&crate::store::ORIGIN);
    store.db.put(&store.revisions, &origin, "there").await.unwrap();
    let mut changes = store.db.watch(&store.revisions, .., WatchFrom::Now).await.unwrap();
    let mut line = Line::new(store.clone(), Arc::new(|| true));
    line.enter().await;
    line.leave();
    changes.next_change().await.unwrap();
    assert!(store.db.get(&store.revisions, &origin).await.unwrap().is_some());
}

#[tokio::test]
async fn a_write_whose_client_has_given_up_is_left_out() {
    let (_directory, store, writer) = start().await;
    // A late change of rights undid a later one.
    let change = Ask::Change(crate::accounts::Change::AddRole("admin".into()));
    // A late revocation ended a lease that was granted again.
    writer.ask(Caller::Server, Ask::Grant { id: 8, ttl: 60 }).await.unwrap();
    for ask in [put("a", 0), Ask::Grant { id: 7, ttl: 60 }, change, Ask::Revoke(8)] {
        assert!(writer.ask(Caller::Server, ask).now_or_never().is_none());
    }
    writer.ask(Caller::Server, put("b", 0)).await.unwrap();
    let now = store.db.snapshot().await.unwrap();
    assert!(store.lease(&now, 7).await.unwrap().is_none());
    assert!(store.lease(&now, 8).await.unwrap().is_some());
    assert!(store.accounts(&now).await.unwrap().roles.is_empty());
    assert!(store.record(&now, b"a").await.unwrap().is_none());
}

/// After an outage, it undid what that client had written at another server.
#[tokio::test]
async fn so_is_one_whose_client_gives_up_while_its_rows_are_read() {
    let (_directory, store) = open().await;
    let mut jobs = [job(put("a", 0)), job(put("b", 0))];
    jobs[0].request.client = Weak::new();
    let decided = async |jobs| decide(&store, Queue::All, &mut Known::default(), jobs, 0).await;
    assert_matches!(decided(&jobs[..1]).await.unwrap().unwrap()[..], [None]);
    assert_matches!(decided(&jobs).await.unwrap().unwrap()[..], [None, Some(Ok(_))]);
    let now = store.db.snapshot().await.unwrap();
    assert!(store.record(&now, b"a").await.unwrap().is_none());
    assert!(store.record(&now, b"b").await.unwrap().is_some());
}

/// The lock of a server that has frozen may last longer than clients wait.
#[tokio::test]
async fn so_is_one_whose_client_gives_up_while_the_lock_is_awaited() {
    let (_directory, store) = open().await;
    let mut holder = store.db.begin();
    holder.get_for_update(&store.revisions, typed::encode(&HEAD)).await.unwrap();
    let (mut jobs, client) = ([job(put("a", 0)), job(put("b", 0))], Arc::new(()));
    jobs[0].request.client = Arc::downgrade(&client);
    let requests = jobs.map(|job| job.request);
    let mut locked = std::pin::pin!(run_locked(&store, &requests, usize::MAX));
    assert!((&mut locked).now_or_never().is_none());
    drop(client);
    holder.rollback().await;
    assert_matches!(locked.await.unwrap()[..], [None, Some(Ok(_))]);
    let now = store.db.snapshot().await.unwrap();
    assert!(store.record(&now, b"a").await.unwrap().is_none());
}

/// Each transaction waited for half a second, until the frozen server's lock had ended.
#[tokio::test]
async fn a_line_that_does_not_move_is_passed_for_a_while() {
    let (_directory, store) = open().await;
    let [mut frozen, mut line] = [(); 2].map(|()| Line::new(store.clone(), Arc::new(|| true)));
    frozen.enter().await;
    tokio::time::pause();
    let mut waits = async || {
        let mut entering = std::pin::pin!(line.enter());
        let waits = (&mut entering).now_or_never().is_none();
        if waits {
            tokio::time::advance(Duration::from_secs(1)).await;
            entering.await;
        }
        waits
    };
    assert!(waits().await);
    assert!(!waits().await);
    tokio::time::advance(Duration::from_secs(5)).await;
    assert!(waits().await);
}

#[tokio::test]
async fn the_rows_of_compacted_revisions_go_in_several_transactions() {
    let (_directory, store, writer) = start().await;
    for _ in 0..30 {
        writer.ask(Caller::Server, put("a", 0)).await.unwrap();
    }
    store.forget_rows_before(25, 7).await.unwrap();
    let now = store.db.snapshot().await.unwrap();
    let rows = now.scan(&store.revisions, crate::store::revisions_between(1, 100));
    assert_eq!(rows.collect().await.unwrap().len(), 31 - 24);
}

/// Deleting a range took three times its size of memory.
#[tokio::test]
async fn a_deletion_keeps_no_values_that_it_does_not_return() {
    let (_directory, store) = open().await;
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

/// Sixteen such transactions over 200 MB took 6 GB.
#[tokio::test]
async fn a_range_with_a_limit_reads_only_its_own_values() {
    let (_directory, store, writer) = start().await;
    for key in ["a", "b"] {
        writer.ask(Caller::Server, put(key, 0)).await.unwrap();
    }
    let range = RangeRequest { key: vec![0], range_end: vec![0], limit: 1, ..Default::default() };
    let success = vec![op(request_op::Request::RequestRange(range))];
    let jobs = [job(Ask::Txn(TxnRequest { success, ..TxnRequest::default() }))];
    let (mut known, mut wanted) = (Known::default(), Wanted::default());
    assert!(draft(&store, &known, &jobs, &mut wanted).is_err());
    assert_matches!(wanted.ranges[..], [(_, _, Values::OnlyKeys)]);
    // The second time, the value that it knows is outdated.
    for value in [7, 8] {
        let put = PutRequest { key: "a".into(), value: vec![value], ..PutRequest::default() };
        writer.ask(Caller::Server, Ask::Put(put)).await.unwrap();
        known.trim();
        let replies = decide(&store, Queue::All, &mut known, &jobs, 0).await.unwrap().unwrap();
        assert!(format!("{replies:?}").contains(&format!("value: [{value}]")), "{replies:?}");
    }
}

#[tokio::test]
async fn a_range_with_a_limit_is_answered_as_outside_a_transaction() {
    let (_directory, store, writer) = start().await;
    for number in 0..30 {
        let (key, value) = (vec![1 + number * 7 % 30], vec![number % 9]);
        let put = PutRequest { key, value, ..PutRequest::default() };
        writer.ask(Caller::Server, Ask::Put(put)).await.unwrap();
    }
    let now = store.db.snapshot().await.unwrap();
    let head = store.head(&now).await.unwrap();
    for (limit, order) in [3, 20, 40].into_iter().flat_map(|it| (0..15).map(move |n| (it, n))) {
        let all = RangeRequest { key: vec![0], range_end: vec![0], limit, ..Default::default() };
        let range = RangeRequest { sort_order: order % 3, sort_target: order / 3, ..all };
        let expected = format!("{:?}", store.range(&now, head, &range).await.unwrap());
        let success = vec![op(request_op::Request::RequestRange(range))];
        let ask = Ask::Txn(TxnRequest { success, ..TxnRequest::default() });
        let reply = format!("{:?}", writer.ask(Caller::Server, ask).await);
        assert!(reply.contains(&expected), "{reply}");
    }
}

/// A range holds as long as nothing has changed.
#[tokio::test]
async fn a_range_is_read_again_after_a_change() {
    let (_directory, store, writer) = start().await;
    let mut known = Known::default();
    let all = || (Place::Rows, holm_client::KeyRange::all(), Values::Needed);
    let count = async |known: &Known| {
        let mut wanted = Wanted::default();
        let rows = known.draft(&mut wanted).scan(all()).await.unwrap().len();
        (wanted.len() == 0).then_some(rows)
    };
    let range = || Wanted { ranges: vec![all()], ..Wanted::default() };
    known.read(&store, range()).await.unwrap();
    assert_eq!(count(&known).await, Some(0));
    writer.ask(Caller::Server, put("a", 0)).await.unwrap();
    let rows = vec![(Place::Revisions, typed::encode(&HEAD))];
    known.read(&store, Wanted { rows, ..Wanted::default() }).await.unwrap();
    assert_eq!(count(&known).await, None);
    known.read(&store, range()).await.unwrap();
    assert_eq!(count(&known).await, Some(1));
}

fn op(request: request_op::Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn job(ask: Ask) -> Job {
    // Its client waits for ever.
    static CLIENT: LazyLock<Arc<()>> = LazyLock::new(Arc::default);
    let (asked, client) = (Asked { caller: Caller::Server, ask }, Arc::downgrade(&CLIENT));
    Job {
        request: Request { asked, client, may_leave: false },
        reply: oneshot::channel().0,
        _room: None,
    }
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
    let (_directory, store, writer) = start().await;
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
        op(request_op::Request::RequestRange(RangeRequest { key, range_end, ..Default::default() }))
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
async fn a_node_with_a_new_id_is_listed_once() {
    let (_directory, store) = open().await;
    let mut commits = BTreeSet::new();
    for id in [0, 1, 1] {
        let (name, url) = (format!("holm-{id}"), "http://a:2379".to_string());
        let member = crate::Member { id, name, peer: url.clone(), client: url };
        store.join(&member).await.unwrap();
        commits.insert(store.db.now().await.unwrap());
    }
    assert_eq!(commits.len(), 2, "a restart must not need room on the disk");
    let nodes = store.nodes(&store.db.snapshot().await.unwrap()).await.unwrap();
    assert_eq!(nodes.into_iter().map(|(id, _)| id).collect::<Vec<_>>(), [1]);
}

/// More deletions than are listed with their revisions still reach watches.
#[tokio::test]
async fn many_deletions_have_one_revision() {
    const KEYS: usize = 600;
    let (_directory, store, writer) = start().await;
    let puts = (0..KEYS).map(|number| writer.ask(Caller::Server, put(&format!("k{number}"), 0)));
    join_all(puts).await.into_iter().for_each(|reply| drop(reply.unwrap()));
    let mut watch = store.db.watch(&store.rows, .., WatchFrom::Now).await.unwrap();
    let all = DeleteRangeRequest { key: vec![0], range_end: vec![0], prev_kv: false };
    let Reply::Delete(done) = writer.ask(Caller::Server, Ask::Delete(all)).await.unwrap() else {
        panic!()
    };
    assert_eq!(done.deleted, KEYS as i64);
    let changes = watch.next_change().await.unwrap();
    let commit = store.commit(changes, &mut crate::ahead::Ahead::at(1)).await.unwrap().unwrap();
    assert_eq!(commit.events.len(), KEYS);
    let revision = done.header.unwrap().revision;
    let is_it = |event: &Event| event.is_delete && event.row.mod_revision == revision;
    assert!(commit.events.iter().all(is_it));
}

/// They came after all puts of their transaction, and in the order of their keys.
#[tokio::test]
async fn many_deletions_keep_their_places_among_the_operations() {
    let (_directory, store, writer) = start().await;
    let keys = Vec::from_iter((0..=DELETED_MAX).map(|number| format!("k{number:04}")));
    join_all(keys.iter().map(|key| writer.ask(Caller::Server, put(key, 0)))).await;
    let mut watch = store.db.watch(&store.rows, .., WatchFrom::Now).await.unwrap();
    let delete = |key: &str, end: &str| {
        let delete = DeleteRangeRequest { key: key.into(), range_end: end.into(), prev_kv: false };
        op(request_op::Request::RequestDeleteRange(delete))
    };
    let mark = |key: &str| {
        op(request_op::Request::RequestPut(PutRequest { key: key.into(), ..Default::default() }))
    };
    let success = vec![delete("k0007", ""), mark("between"), delete("k", "l"), mark("after")];
    let txn = TxnRequest { success, ..TxnRequest::default() };
    writer.ask(Caller::Server, Ask::Txn(txn)).await.unwrap();
    let changes = watch.next_change().await.unwrap();
    let commit = store.commit(changes, &mut crate::ahead::Ahead::at(1)).await.unwrap().unwrap();
    let rest = keys.iter().map(String::as_str).filter(|key| *key != "k0007");
    let expected = ["k0007", "between"].into_iter().chain(rest).chain(["after"]);
    assert!(commit.events.iter().map(|event| &event.row.key[..]).eq(expected.map(str::as_bytes)));
}

#[tokio::test]
async fn only_the_last_change_of_a_key_in_a_revision_is_listed() {
    let (_directory, store, writer) = start().await;
    for key in ["a", "b", "c"] {
        writer.ask(Caller::Server, put(key, 0)).await.unwrap();
    }
    let delete_from = |key: &str| {
        let delete = DeleteRangeRequest { key: key.into(), range_end: vec![0], prev_kv: false };
        op(request_op::Request::RequestDeleteRange(delete))
    };
    let mark = |key: &str| {
        op(request_op::Request::RequestPut(PutRequest { key: key.into(), ..Default::default() }))
    };
    let success = vec![delete_from("a"), mark("a"), mark("c"), delete_from("c")];
    let txn = TxnRequest { success, ..TxnRequest::default() };
    writer.ask(Caller::Server, Ask::Txn(txn)).await.unwrap();
    let row = store.db.get(&store.revisions, typed::encode(&5_u64)).await.unwrap().unwrap();
    let listed = crate::store::read::<crate::row::Revisions>(&row).unwrap().deleted;
    let listed = Vec::from_iter(listed.into_iter().map(|it| (it.key, it.order)));
    assert_eq!(listed, [(b"b".to_vec(), 1), (b"c".to_vec(), 5)]);
}

/// Each page counted all the rest, unless this server had answered the one before.
#[tokio::test]
async fn pages_that_other_servers_have_answered_are_counted_in_between() {
    let (_directory, store, writer) = start().await;
    for number in 10..30 {
        writer.ask(Caller::Server, put(&format!("k{number}"), 0)).await.unwrap();
    }
    writer.ask(Caller::Server, put("k15a", 0)).await.unwrap();
    let now = store.db.snapshot().await.unwrap();
    let head = store.head(&now).await.unwrap();
    let page = |key: &str| {
        let (key, range_end) = (key.into(), b"l".into());
        RangeRequest { key, range_end, revision: 21, limit: 3, ..RangeRequest::default() }
    };
    let counted_from = |key| store.pages.count(head, &page(key)).map(|(key, _)| key);
    for (key, count, from) in [("k", 20, ""), ("k12\0", 17, "k12\0"), ("k21\0", 8, "k15\0")] {
        assert_eq!(counted_from(key).unwrap_or_default(), from.as_bytes());
        let answer = store.range(&now, head, &page(key)).await.unwrap();
        assert_eq!((answer.kvs.len(), answer.more, answer.count), (3, true, count), "{key}");
    }
    assert_eq!(store.range(&now, head, &page("m")).await.unwrap().count, 0);
}

/// Requests that share a transaction have revisions of their own, and each can be read.
#[tokio::test]
async fn the_past_has_every_revision_of_a_shared_transaction() {
    let (_directory, store, writer) = start().await;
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
        let all =
            RangeRequest { key: vec![0], range_end: vec![0], revision, ..RangeRequest::default() };
        let found = store.range(&now, head, &all).await.unwrap();
        let keys = found.kvs.into_iter().map(|row| String::from_utf8(row.key).unwrap());
        assert_eq!(keys.collect::<BTreeSet<_>>(), there, "at {revision}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn several_servers_give_each_revision_once() {
    const EACH: usize = 60;
    let (_directory, store) = open().await;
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
                            let delete =
                                DeleteRangeRequest { key, range_end: end.into(), prev_kv: true };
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
