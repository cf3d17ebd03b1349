//! Locks, watches and the past that a server keeps for a client.

use std::assert_matches;
use std::task::Poll;

use super::*;

/// Each repetition gave up all locks first, and those that waited took them.
#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_keeps_its_locks_while_the_server_is_busy() {
    let mut options = ServerOptions::new();
    options.limits.waiting_threads = 1;
    let waits_max = options.limits.lock_waits();
    let (server, _) = serve_with(options, Options::new()).await;
    let url = format!("holm://{}", server.address());
    let lock = async |options: Options, key| {
        let db = options.open(&url).await.unwrap();
        let (keys, mut txn) = (db.keyspace("k").await.unwrap(), db.begin());
        txn.get_for_update(&keys, key).await.unwrap();
        (keys, txn)
    };
    let (keys, mut refused) = lock(Options::new().timeout(Duration::from_secs(2)), "a").await;
    let _other = lock(Options::new(), "b").await;
    let asks_for_more = async {
        while server.lock_waits() < waits_max {
            tokio::task::yield_now().await;
        }
        refused.get_for_update(&keys, "b").await
    };
    let waiting = (0..waits_max).map(|_| Box::pin(lock(Options::new(), "a")));
    tokio::select! {
        _ = futures_util::future::select_all(waiting) => panic!("the lock was given up"),
        more = asks_for_more => assert!(more.is_err()),
    }
}

/// The end of a lifetime may conflict with a transaction over a row that no client can lock.
#[tokio::test(flavor = "multi_thread")]
async fn only_keyspaces_that_a_client_has_opened_are_locked_after_conflicts() {
    let (_server, remote) = serve(Options::new()).await;
    let known = remote.keyspace("k", None).await.unwrap().id_in(&remote).unwrap();
    assert_eq!(remote.opened(known).unwrap().name(), "k");
    assert!(remote.opened(base::KeyspaceId(known.0 + 1)).is_none());
}

/// Others waited for them for a lease.
#[tokio::test]
async fn a_rollback_that_is_given_up_frees_the_locks() {
    let (server, remote) = serve(Options::new()).await;
    let keys = remote.keyspace("k", None).await.unwrap();
    let id = TxnId { start: remote.now().await.unwrap(), home: 7, nonce: 1 };
    let settings = crate::transaction::Settings { id: Some(id), ..Default::default() };
    let mut txn = transaction::Transaction::new(remote.clone(), settings);
    txn.get_for_update(&keys, b"a").await.unwrap();
    // The greeting comes first, so nothing else is sent.
    remote.nodes.in_use().has_failed();
    let mut rollback = txn.rollback();
    let mut nowhere = std::task::Context::from_waker(std::task::Waker::noop());
    assert!(rollback.as_mut().poll(&mut nowhere).is_pending());
    drop(rollback);
    remote.until_rolled_back(id).await;
    assert_eq!(server.holding().sessions, 0);
}

/// Its rollback waited for the report, which renewed its locks with each attempt.
#[tokio::test]
async fn a_dropped_transaction_ends_while_the_server_refuses_to_keep_another() {
    for other_ends in [false, true] {
        let (tell, mut calls) = tokio::sync::mpsc::unbounded_channel();
        let mut options = ServerOptions::new().observer(Arc::new(Calls(tell)));
        options.limits.sessions = 1;
        let (server, remote) = serve_with(options, Options::new()).await;
        let keys = remote.keyspace("k", None).await.unwrap();
        let id = TxnId { start: remote.now().await.unwrap(), home: 7, nonce: 1 };
        let settings = crate::transaction::Settings { id: Some(id), ..Default::default() };
        let mut txn = transaction::Transaction::new(remote.clone(), settings);
        txn.get_for_update(&keys, b"a").await.unwrap();
        let refused = alive::Kept::known(&remote, TxnId { nonce: 2, ..id }, id.start);
        while calls.try_recv().is_ok() {}
        while calls.recv().await != Some(server::Operation::KeepAlive) {}
        let _refused = if other_ends {
            refused.forget();
            None
        } else {
            Some(refused)
        };
        drop(txn);
        remote.until_rolled_back(id).await;
        assert!(
            std::iter::from_fn(|| calls.try_recv().ok())
                .any(|it| it == server::Operation::Rollback)
        );
        assert!(!other_ends || server.holding().sessions == 0);
    }
}

/// Tells the status of each KeepAlive.
struct Reports(tokio::sync::mpsc::UnboundedSender<Code>);

impl server::Observe for Reports {
    fn finished(&self, call: &server::Finished<'_>) {
        if call.operation == server::Operation::KeepAlive {
            _ = self.0.send(call.code);
        }
    }
}

/// It would bring them back at the server, and be refused for them.
#[tokio::test]
async fn a_report_that_is_repeated_leaves_out_readers_that_have_ended() {
    let (tell, mut reports) = tokio::sync::mpsc::unbounded_channel();
    let mut options = ServerOptions::new().observer(Arc::new(Reports(tell)));
    options.limits.sessions = 1;
    let (_server, remote) = serve_with(options, Options::new()).await;
    let start = remote.now().await.unwrap();
    let reader = |nonce| alive::Kept::known(&remote, TxnId { start, home: 7, nonce }, start);
    let (_kept, refused) = (reader(1), reader(2));
    assert_ne!(reports.recv().await, Some(Code::Ok));
    refused.forget();
    while reports.try_recv().is_ok() {}
    // One attempt may be on its way.
    assert!([reports.recv().await, reports.recv().await].contains(&Some(Code::Ok)));
}

/// The server collected the past of the snapshot before it had heard of it.
#[tokio::test]
async fn a_snapshot_is_reported_before_its_hold_ends() {
    let (server, remote) = serve(Options::new()).await;
    remote.execute(vec![put("a")], true, "", 0).await.unwrap();
    let then = remote.now().await.unwrap();
    remote.hold("h", then, None, false).await.unwrap();
    let _snapshot = moment::Moment::at(remote.clone(), then);
    assert!(remote.release_hold("h").await.unwrap());
    assert_eq!(server.holding().sessions, 1);
}

/// The program had asked for one key, and was told to ask for fewer.
#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_runs_again_if_its_locks_do_not_fit_in_a_repeated_call() {
    let (_server, remote) = serve(Options::new()).await;
    let keys = remote.keyspace("k", None).await.unwrap();
    let mut txn = transaction::Transaction::new(remote.clone(), Default::default());
    for key in 0..9 {
        let write = v1::Write { key: vec![key].into(), value: Some(vec![0; 8 << 20].into()) };
        let put = v1::Operation { keyspace: "k".into(), action: Some(Action::Put(write)) };
        remote.execute(vec![put], true, "", 0).await.unwrap();
        txn.get_for_update(&keys, &[key]).await.unwrap();
    }
    // The call after one that was given up asks for all locks.
    assert!(futures_util::FutureExt::now_or_never(txn.get_for_update(&keys, b"a")).is_none());
    let refused = txn.get_for_update(&keys, b"a").await.unwrap_err();
    assert!(refused.is_retryable(), "{refused}");
}

/// Later calls got `Finished`, so the transaction was not run again.
#[tokio::test]
async fn the_conflict_of_a_lock_call_that_is_dropped_in_its_rollback_is_not_lost() {
    let (_server, remote) = serve(Options::new()).await;
    let keys = remote.keyspace("k", None).await.unwrap();
    let begin = || transaction::Transaction::new(remote.clone(), Default::default());
    // How often the call is polled before its rollback varies.
    for polls in (1..8).cycle().take(200) {
        let mut txn = begin();
        txn.get(&keys, b"read").await.unwrap();
        txn.get_for_update(&keys, b"a").await.unwrap();
        remote.execute(vec![put("read"), put("b")], true, "", 0).await.unwrap();
        let (mut call, mut left) = (txn.get_for_update(&keys, b"b"), 1..polls);
        let polled = std::future::poll_fn(|cx| match call.as_mut().poll(cx) {
            Poll::Pending if left.next().is_none() => Poll::Ready(None),
            polled => polled.map(Some),
        });
        if let Some(locked) = polled.await {
            assert!(locked.unwrap_err().is_retryable());
            continue;
        }
        drop(call);
        if let Err(error) = txn.check_open() {
            return assert!(error.is_retryable(), "{error}");
        }
    }
    panic!("no call was dropped in its rollback");
}

/// It ended for good while the server still counted it on a connection that had gone silent.
#[tokio::test]
async fn a_watch_that_is_resumed_waits_for_a_place() {
    let (tell, mut calls) = tokio::sync::mpsc::unbounded_channel();
    let mut options = ServerOptions::new().observer(Arc::new(Calls(tell)));
    options.limits.watches = 1;
    let server = start(options, 7).await;
    let remote = Remote::open(&[server.address().to_string()], Options::new()).await.unwrap();
    remote.keyspace("k", None).await.unwrap();
    let asked = v1::WatchRequest { keyspace: "k".into(), progress_ms: 1, ..Default::default() };
    let (mut earlier, mut resumed) = (None, None);
    remote.next_change(&mut earlier, &asked, true).await.unwrap();
    let refused = remote.next_change(&mut resumed, &asked, true).await;
    assert_matches!(refused, Err(Error::Invalid(_)));
    while calls.try_recv().is_ok() {}
    let noticed = async {
        while calls.recv().await != Some(server::Operation::Watch) {}
        drop(earlier);
    };
    tokio::join!(remote.next_change(&mut resumed, &asked, false), noticed).0.unwrap();
}

/// It was `Finished`, which `transact` does not run again.
#[tokio::test]
async fn a_transaction_that_the_server_has_ended_is_run_again() {
    let (_server, remote) = serve(Options::new()).await;
    let keys = remote.keyspace("k", None).await.unwrap();
    let mut txn = transaction::Transaction::new(remote.clone(), Default::default());
    txn.get_for_update(&keys, b"a").await.unwrap();
    // As a gateway does before it answers with a conflict.
    let id = remote.alive.to_name()[0].id.unwrap();
    let id = TxnId { start: Timestamp::from_raw(id.start), home: id.home, nonce: id.nonce };
    remote.roll_back(id).await.unwrap();
    let ended = txn.get_for_update(&keys, b"b").await.unwrap_err();
    assert!(ended.is_retryable() && ended.to_string().contains("given up"), "{ended}");
    assert_eq!(ended.as_conflict().unwrap().key, "b");
}

/// On one thread, so that the next attempt begins before the rollback is sent.
#[tokio::test]
async fn the_rollback_of_a_dropped_attempt_ends_no_lock_of_the_next() {
    let (server, remote) = serve(Options::new().connections(1)).await;
    let keys = remote.keyspace("k", None).await.unwrap();
    let id = TxnId { start: remote.now().await.unwrap(), home: 7, nonce: 1 };
    for _ in 0..10 {
        let settings = crate::transaction::Settings { id: Some(id), ..Default::default() };
        let mut txn = transaction::Transaction::new(remote.clone(), settings);
        txn.get_for_update(&keys, b"a").await.unwrap();
        remote.until_rolled_back(id).await;
        assert_eq!(server.holding().sessions, 1);
    }
}

/// A slow reader of several shards got `TooOld`, and so did any after a split or a move.
#[tokio::test]
async fn a_watch_that_is_behind_can_begin_again_beyond_the_retention() {
    let (disk, clock) = (Arc::new(env::SimDisk::new()), Arc::new(env::ManualClock::new(0)));
    let environment =
        holm::Environment { disk, clock: clock.clone(), seed: 7, has_background: true };
    let db = holm::Options::new().open_in(environment, "db").unwrap();
    let rows = db.keyspace("k").unwrap();
    let [first, second, third] = ["1", "2", "3"].map(|value| db.put(&rows, "a", value).unwrap());
    let (tell, mut calls) = tokio::sync::mpsc::unbounded_channel();
    let options = ServerOptions::new().observer(Arc::new(Calls(tell)));
    let mut options = options.address(std::net::SocketAddr::from(([127, 0, 0, 1], 0)));
    options.limits.lease = Duration::from_secs(3600);
    let server = Server::start(db.clone(), options).await.unwrap();
    let remote = Remote::open(&[server.address().to_string()], Options::new()).await.unwrap();
    let (keys, from) = (remote.keyspace("k", None).await.unwrap(), types::WatchFrom::After(first));
    let mut watch = watch::Watch::begin(remote, keys, base::KeyRange::all(), from).await.unwrap();
    assert_eq!(watch.next_change().await.unwrap().ts, second);
    while calls.recv().await != Some(server::Operation::KeepAlive) {}
    // This ends its stream.
    watch.set_progress(Duration::from_secs(1));
    while calls.recv().await != Some(server::Operation::Watch) {}
    for _ in 0..3 {
        clock.advance(3_600_000);
        db.maintain();
    }
    assert!(matches!(db.at(first.prev()), Err(Error::TooOld { .. })));
    assert_eq!(watch.next_change().await.unwrap().ts, third);
    assert_eq!(server.holding().sessions, 0, "a stop would wait for it");
}

#[tokio::test]
async fn a_named_transaction_has_the_past_kept_from_its_name_on() {
    let (_server, remote) = serve(Options::new()).await;
    let keys = remote.keyspace("k", None).await.unwrap();
    let name = remote.new_name().await.unwrap();
    remote.keyspace("later", Some(Default::default())).await.unwrap();
    let settings = crate::transaction::Settings { id: Some(name), ..Default::default() };
    let txn = transaction::Transaction::new(remote.clone(), settings);
    txn.moment().read_key(&keys, "a".into()).await.unwrap();
    assert!(txn.moment().get() > Some(name.start));
    assert_eq!(txn.moment().kept.get().unwrap().id.start, name.start);
}

/// They had all places in the queue of their connection, and the login got none.
#[tokio::test]
async fn thousands_of_calls_can_wait_for_a_login() {
    let (_server, remote) = serve(Options::new().user("ada", "secret")).await;
    let (session, client) =
        (remote.options.session.clone().unwrap(), remote.nodes.in_use().client());
    assert!(session.forget(&session.header().unwrap()));
    // The runtime would let the login go first after some of them.
    let calls = (0..1100).map(|_| {
        let mut client = client.clone();
        tokio::task::unconstrained(async move { client.begin(v1::BeginRequest::default()).await })
    });
    let answers =
        tokio::time::timeout(Duration::from_secs(60), futures_util::future::join_all(calls));
    assert!(answers.await.unwrap().iter().any(|answer| answer.is_ok()));
}
