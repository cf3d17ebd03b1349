//! Tests of commits in doubt, and of ports that are not a Holm server.

use protocol::error::to_status;
use protocol::v1::operation::Action;
use server::{Server, ServerOptions};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::{Code, Status};
use types::Outcome;
use types::storage::Error as StorageError;

use super::failure::Whom;
use super::*;

/// Serves a new database, with a keyspace `k`.
pub(super) async fn serve(options: Options) -> (server::Running, Arc<Remote>) {
    serve_with(ServerOptions::new(), options).await
}

async fn serve_with(server: ServerOptions, options: Options) -> (server::Running, Arc<Remote>) {
    let server = start(server, 7).await;
    let remote = Remote::open(&[server.address().to_string()], options).await.unwrap();
    (server, remote)
}

/// The seed determines the id of the database.
async fn start(server: ServerOptions, seed: u64) -> server::Running {
    let environment = holm::Environment {
        disk: Arc::new(env::SimDisk::new()),
        clock: Arc::new(env::ManualClock::new(0)),
        seed,
        has_background: true,
    };
    let db = holm::Options::new().open_in(environment, "db").unwrap();
    db.keyspace("k").unwrap();
    let address = std::net::SocketAddr::from(([127, 0, 0, 1], 0));
    Server::start(db, server.address(address)).await.unwrap()
}

fn put(key: &'static str) -> v1::Operation {
    let action = Some(Action::Put(v1::Write { key: key.into(), value: Some("1".into()) }));
    v1::Operation { keyspace: "k".into(), action }
}

/// The first attempt of a commit is lost or rejected by a proxy or library, before or after it took
/// effect. Then the server refuses the second attempt for another reason.
async fn commit_in_doubt(remote: &Remote, took_place: bool, first: Status) {
    let id = remote.new_name().await.unwrap();
    let write = v1::Write { key: "a".into(), value: Some("1".into()) };
    let writes = vec![v1::WriteSet { keyspace: "k".into(), writes: vec![write] }];
    let request = v1::CommitRequest { id: Some(to_wire(id)), writes, ..Default::default() };
    let mut attempts = 0;
    let send = |node: &Node| {
        attempts += 1;
        let (attempt, mut client, request) = (attempts, node.client(), request.clone());
        let first = first.clone();
        async move {
            match attempt {
                1 => {
                    if took_place {
                        client.commit(request).await?;
                    }
                    Err(first)
                }
                _ => Err(to_status(&StorageError::DiskFull { path: "wal".into() }.into())),
            }
        }
    };
    let answer_at =
        |ts: Timestamp| v1::CommitResponse { commit_ts: ts.raw(), ..Default::default() };
    let done = remote.commit(remote.begin_call("commit"), (id, None), send, answer_at).await;
    let outcome = remote.outcome(id, false).await.unwrap();
    if took_place {
        let commit_ts = Timestamp::from_raw(done.unwrap().commit_ts);
        assert_eq!(outcome, Some(Outcome::Committed(commit_ts)), "{first}");
    } else {
        // A late first attempt must not commit either.
        assert_eq!(outcome, Some(Outcome::Aborted), "{first}: {:?}", done.unwrap_err());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_is_believed_only_when_the_server_has_settled_it() {
    let (_server, remote) = serve(Options::new()).await;
    for number in 1..=16 {
        for took_place in [true, false] {
            let first = Status::new(Code::from_i32(number), "received message larger than max");
            commit_in_doubt(&remote, took_place, first).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn many_calls_share_a_stream_and_go_on_when_it_ends() {
    let (server, remote) = serve(Options::new().connections(1)).await;
    let node = remote.nodes.in_use();
    assert!(!node.has_stream(), "a few calls need none");
    while !node.has_stream() {
        remote.now().await.unwrap();
    }
    let keyspace = remote.keyspace("k", None).await.unwrap();
    let large = Bytes::from(vec![b'x'; 40_000]);
    let write = v1::Write { key: "a".into(), value: Some(large.clone()) };
    let operation = v1::Operation { keyspace: "k".into(), action: Some(Action::Put(write)) };
    remote.execute(vec![operation, put("b")], true, "", 0).await.unwrap();
    for (key, expected) in [("a", &large[..]), ("b", b"1")] {
        let (found, _) = remote.get(&keyspace, key.into(), Timestamp::ZERO).await.unwrap();
        assert_eq!(found.unwrap().1, expected);
    }
    server.shutdown().await.unwrap();
    while node.has_stream() {
        tokio::task::yield_now().await;
    }
}

/// The answer contains values that were read, and is larger than a proxy or library accepts.
#[tokio::test(flavor = "multi_thread")]
async fn a_commit_whose_answer_never_comes_is_told_as_such() {
    let (_server, remote) = serve(Options::new()).await;
    let id = remote.new_name().await.unwrap();
    let request = v1::ExecuteRequest {
        id: Some(to_wire(id)),
        operations: vec![put("a")],
        ..Default::default()
    };
    let send = |node: &Node| {
        let (mut client, request) = (node.client(), request.clone());
        async move {
            client.execute(request).await?;
            Err(Status::out_of_range("the message is too large"))
        }
    };
    let mut pending = remote.begin_call("execute");
    let answer: Result<v1::ExecuteResponse> =
        remote.commit_once(&mut pending, (id, None), send, |_| None, |_| None).await;
    let Err(Error::AnswerLost { timestamp, what }) = answer else { panic!("{answer:?}") };
    assert_eq!(remote.outcome(id, false).await.unwrap(), Some(Outcome::Committed(timestamp)));
    assert!(what.contains("too large"), "{what}");
}

/// The first attempt arrives after the second one has found nothing to write.
#[tokio::test(flavor = "multi_thread")]
async fn what_was_answered_with_nothing_written_does_not_happen_later() {
    let (_server, remote) = serve(Options::new()).await;
    let keys = remote.keyspace("k", None).await.unwrap();
    let check = v1::Check { key: "a".into(), expected: Some("1".into()) };
    let check = v1::Operation { keyspace: "k".into(), action: Some(Action::Check(check)) };
    let id = remote.new_name().await.unwrap();
    let operations = vec![check, put("b")];
    let request = v1::ExecuteRequest { id: Some(to_wire(id)), operations, ..Default::default() };
    let (mut attempts, mut pending) = (0, remote.begin_call("execute"));
    let send = |node: &Node| {
        attempts += 1;
        let (is_lost, mut client, request) = (attempts == 1, node.client(), request.clone());
        async move {
            match is_lost {
                true => Err(Status::unavailable("the connection broke")),
                false => client.execute(request).await,
            }
        }
    };
    let unsure = |it: &v1::ExecuteResponse| Some(Timestamp::from_raw(it.commit_ts));
    let answer = remote.commit_once(&mut pending, (id, None), send, unsure, |_| None).await;
    assert_eq!(pending.end(answer).unwrap().failed_check, Some(0));
    remote.execute(vec![put("a")], true, "", 0).await.unwrap();
    let mut late = remote.nodes.in_use().client();
    late.execute(request).await.unwrap_err();
    assert_eq!(remote.get(&keys, "b".into(), Timestamp::ZERO).await.unwrap().0, None);
}

/// The server's clock was set back, and a crash lost the commit whose timestamp the client has.
#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_is_behind_is_believed() {
    let (_server, remote) = serve(Options::new()).await;
    let put = || vec![put("a")];
    let now = remote.now().await.unwrap();
    remote.heard(Timestamp::from_parts(now.wall_ms() + 3_600_000, 0).raw());
    let refused = remote.execute(put(), true, "", 0).await.unwrap_err();
    assert!(matches!(refused, Error::InTheFuture { .. }), "{refused}");
    remote.now().await.unwrap();
    remote.execute(put(), true, "", 0).await.unwrap();
}

/// Returns the error of opening a database at a port where `serve` handles each connection.
async fn refused_at<F>(options: Options, serve: impl Fn(TcpStream) -> F + Send + 'static) -> String
where
    F: Future<Output = ()> + Send + 'static,
{
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let service = tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream));
        }
    });
    let Err(error) = Remote::open(std::slice::from_ref(&address), options).await else { panic!() };
    service.abort();
    let said = error.to_string();
    assert!(said.starts_with(&address) && !said.contains("http2"), "{said}");
    said
}

#[tokio::test]
async fn another_service_is_told_from_a_server_that_is_away() {
    let said = refused_at(Options::new(), async |stream| drop(stream)).await;
    assert!(said.contains("not that of --admin"), "{said}");
    let said = refused_at(Options::new(), async |mut stream: TcpStream| {
        let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
    });
    let said = said.await;
    assert!(said.contains("it speaks HTTP/1 (HTTP/1.1 400 Bad Request)"), "{said}");
}

#[tokio::test]
async fn a_server_that_does_not_answer_is_told_as_such() {
    let options = Options::new().timeout(Duration::from_millis(100));
    let said = refused_at(options, async |stream| {
        std::future::pending::<()>().await;
        drop(stream);
    });
    let said = said.await;
    assert!(said.contains("takes connections and has not answered within 1"), "{said}");
}

/// Answers each call over HTTP/2 with a status and no message, as a proxy does.
async fn answer_as_proxy(mut stream: TcpStream, status: &'static [u8; 3]) {
    let mut received = vec![0; 24];
    if stream.read_exact(&mut received).await.is_err() {
        return;
    }
    let _ = stream.write_all(b"\0\0\0\x04\0\0\0\0\0").await;
    let mut head = [0; 9];
    while stream.read_exact(&mut head).await.is_ok() {
        let [_, a, b, kind, _, call @ ..] = head;
        received.resize(usize::from(u16::from_be_bytes([a, b])), 0);
        if stream.read_exact(&mut received).await.is_err() {
            return;
        }
        if kind == 1 {
            // HEADERS with the end of the response: `:status` as a literal.
            let answer = [b"\0\0\x05\x01\x05", &call[..], b"\x08\x03", status].concat();
            let _ = stream.write_all(&answer).await;
        }
    }
}

#[tokio::test]
async fn an_answer_of_a_proxy_is_named_by_its_status() {
    let said = refused_at(Options::new(), |stream| answer_as_proxy(stream, b"413")).await;
    assert!(said.contains("HTTP 413 Payload Too Large"), "{said}");
    let said = refused_at(Options::new(), |stream| answer_as_proxy(stream, b"502")).await;
    assert!(said.contains("HTTP 502 Bad Gateway"), "{said}");
}

/// The client does not wait for a server that has stopped.
#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_has_gone_is_waited_for_as_long_as_was_said() {
    let (server, remote) = serve(Options::new().reconnect_timeout(Duration::ZERO)).await;
    remote.now().await.unwrap();
    server.shutdown().await.unwrap();
    let error = remote.now().await.unwrap_err();
    assert!(error.to_string().contains("holm start"), "{error}");
}

/// Every call went to the server that had gone.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_waits_for_no_server_goes_on_to_the_next() {
    let (gone, next) = (start(ServerOptions::new(), 7).await, start(ServerOptions::new(), 7).await);
    let addresses = [&gone, &next].map(|server| server.address().to_string());
    let options = Options::new().reconnect_timeout(Duration::ZERO);
    let remote = Remote::open(&addresses, options).await.unwrap();
    gone.shutdown().await.unwrap();
    let _may_fail = remote.now().await;
    remote.now().await.unwrap();
}

#[tokio::test]
async fn nobody_there_is_told_at_once_and_what_to_do() {
    // Port 1 belongs to tcpmux, which is no longer in use.
    let addresses = ["127.0.0.1:1".to_string(), "127.0.0.1:1".to_string()];
    let Err(error) = Remote::open(&addresses, Options::new()).await else { panic!() };
    let text = error.to_string();
    assert!(text.contains("127.0.0.1:1") && text.contains("holm start"), "{text}");
}

/// Another node forwards a call and names the leader's address.
#[tokio::test(flavor = "multi_thread")]
async fn the_leader_is_asked_directly_once_it_is_heard_of_and_can_be_reached() {
    let (follower, remote) = serve(Options::new()).await;
    // The same seed gives the same database id.
    let (leader, _) = serve(Options::new()).await;
    let follower = follower.address().to_string();
    let closed = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    remote.hear_of_leader(&closed.to_string());
    remote.keyspace("k", None).await.unwrap();
    assert_eq!(remote.nodes.in_use().address, follower);
    let address = leader.address().to_string();
    while remote.nodes.in_use().address != address {
        remote.hear_of_leader(&address);
        tokio::task::yield_now().await;
    }
    remote.keyspace("k", None).await.unwrap();
    // After a call to the leader was lost, calls go through the other node.
    let leader = remote.nodes.in_use();
    leader.has_failed();
    remote.nodes.turn_to(Whom::Next, &leader);
    assert!(!remote.turn_to_leader(&address).await);
    assert_eq!(remote.nodes.in_use().address, follower);
}

/// Another node forwards calls about some keys, and names the leader of their shard.
#[tokio::test(flavor = "multi_thread")]
async fn calls_go_to_the_leader_of_the_shard_while_it_responds() {
    let (_first, remote) = serve(Options::new()).await;
    // The same seed gives the same database id. Here each has data of its own.
    let (second, _) = serve(Options::new()).await;
    let k = remote.keyspace("k", None).await.unwrap();
    let keys = k.id_in(&remote).unwrap().range(&("m"..).into());
    let leader = second.address().to_string();
    let led = v1::LedShard { start: keys.start, end: keys.end, leader };
    while remote.near("k", b"n").is_none() {
        remote.hear_of_shards(vec![led.clone()]);
        tokio::task::yield_now().await;
    }
    assert!(remote.near("k", b"a").is_none());
    remote.execute(vec![put("n")], true, "", 0).await.unwrap();
    let read = async || remote.get(&k, "n".into(), Timestamp::ZERO).await.unwrap().0;
    assert!(read().await.is_some());
    // A call that has met a split does not make the node count as failed.
    let near = remote.near("k", b"n").unwrap();
    let moved = failure::meaning(&Status::unavailable(protocol::MOVED), &near.address);
    remote.recover(&mut remote.begin_call("get"), &near, moved).await.unwrap();
    remote.hear_of_shards(vec![led]);
    remote.near("k", b"n").unwrap().has_failed();
    assert!(read().await.is_none(), "the other one is asked");
}

/// Each repetition gave up all locks first, and those that waited took them.
#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_keeps_its_locks_while_the_server_is_busy() {
    let mut options = ServerOptions::new();
    options.limits.lock_waits = 1;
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
        while server.holding().lock_waits == 0 {
            tokio::task::yield_now().await;
        }
        refused.get_for_update(&keys, "b").await
    };
    tokio::select! {
        _ = lock(Options::new(), "a") => panic!("the lock was given up"),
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

/// Returns an address whose first connection leads to one server, and all later ones to another.
async fn taken_over(first: &server::Running, second: &server::Running) -> [String; 1] {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addresses = [listener.local_addr().unwrap().to_string()];
    let (mut target, next) = (first.address(), second.address());
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let mut far = TcpStream::connect(std::mem::replace(&mut target, next)).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
        }
    });
    addresses
}

/// A host that vanishes ends no connection. The next one that was opened led to the other database.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_connection_writes_nothing_into_another_database() {
    let first = start(ServerOptions::new(), 7).await;
    let second = start(ServerOptions::new(), 8).await;
    // In turn: the greeting, the call, and the greeting that follows its refusal.
    let options = Options::new().connections(3);
    let remote = Remote::open(&taken_over(&first, &second).await, options.clone()).await.unwrap();
    let error = remote.execute(vec![put("a")], true, "", 0).await.unwrap_err();
    assert!(error.to_string().contains("serves another database"), "{error}");
    let db = options.open(&format!("holm://{}", second.address())).await.unwrap();
    let keys = db.keyspace("k").await.unwrap();
    assert_eq!(db.get(&keys, "a").await.unwrap(), None);
}

/// A recovery had lost the creation of a keyspace. The handle of the next one had the earlier name.
#[tokio::test(flavor = "multi_thread")]
async fn a_keyspace_with_the_number_of_a_lost_one_is_not_taken_for_that() {
    let (_server, remote) = serve(Options::new()).await;
    let next = base::KeyspaceId(remote.keyspace("k", None).await.unwrap().number() + 1);
    remote.names.write().unwrap().insert(next, "lost".into());
    let opened = remote.keyspace("new", Some(types::KeyspaceOptions::new())).await;
    let said = opened.unwrap_err().to_string();
    assert!(said.contains("open the database again"), "{said}");
}

/// An idle client connected again without a greeting, and wrote into the other database.
#[tokio::test(flavor = "multi_thread")]
async fn an_address_that_another_database_gets_is_noticed_by_an_idle_client() {
    let first = start(ServerOptions::new(), 7).await;
    let second = start(ServerOptions::new(), 8).await;
    let addresses = taken_over(&first, &second).await;
    let remote = Remote::open(&addresses, Options::new().connections(1)).await.unwrap();
    first.shutdown().await.unwrap();
    while remote.nodes.in_use().is_known.load(Ordering::Acquire) {
        tokio::task::yield_now().await;
    }
    let error = remote.execute(vec![put("a")], true, "", 0).await.unwrap_err();
    assert!(error.to_string().contains("serves another database"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_address_of_another_database_is_passed_over() {
    let own = start(ServerOptions::new(), 7).await;
    let other = start(ServerOptions::new(), 8).await;
    let addresses = [&own, &other].map(|server| server.address().to_string());
    let remote = Remote::open(&addresses, Options::new()).await.unwrap();
    remote.nodes.turn_to(Whom::Next, &remote.nodes.in_use());
    remote.execute(vec![put("a")], true, "", 0).await.unwrap();
    assert_eq!(remote.nodes.in_use().address, addresses[0]);
}

/// That happens when a server has aborted a commit, and its answer is lost.
#[tokio::test(flavor = "multi_thread")]
async fn a_name_that_the_client_has_chosen_is_never_reported_as_given_up() {
    let (_server, remote) = serve(Options::new()).await;
    let keys = remote.keyspace("k", None).await.unwrap();
    let give_up_next = async || {
        let last = remote.new_name().await.unwrap();
        remote.settle(TxnId { nonce: last.nonce + 1, ..last }).await.unwrap();
    };
    give_up_next().await;
    remote.execute(vec![put("a")], true, "", 0).await.unwrap();

    let mut txn = transaction::Transaction::new(remote.clone(), Default::default());
    txn.write(&keys, b"b", Some(b"1")).unwrap();
    give_up_next().await;
    txn.commit().await.unwrap();

    // One with locks has lost them, and has to run again.
    let mut txn = transaction::Transaction::new(remote.clone(), Default::default());
    txn.get_for_update(&keys, b"c").await.unwrap();
    txn.write(&keys, b"c", Some(b"1")).unwrap();
    remote.settle(txn.moment().kept.get().unwrap().id).await.unwrap();
    assert_eq!(txn.commit().await.unwrap_err().as_conflict().unwrap().key, "c");
}

/// Tells the operation of each call.
struct Calls(tokio::sync::mpsc::UnboundedSender<server::Operation>);

impl server::Observe for Calls {
    fn finished(&self, call: &server::Finished<'_>) {
        _ = self.0.send(call.operation);
    }
}

/// They waited until the silent one was given up and the next one greeted, after their lease.
#[tokio::test]
async fn transactions_are_kept_alive_through_another_server_while_one_is_silent() {
    let (tell, mut calls) = tokio::sync::mpsc::unbounded_channel();
    let mut options = ServerOptions::new().observer(Arc::new(Calls(tell)));
    options.limits.lease = Duration::from_millis(300);
    let server = start(options, 7).await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (to, through) = (server.address(), listener.local_addr().unwrap());
    let (suspend, is_suspended) = tokio::sync::watch::channel(false);
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut is_suspended = is_suspended.clone();
            tokio::spawn(async move {
                let mut server = TcpStream::connect(to).await.unwrap();
                tokio::select! {
                    biased;
                    _ = is_suspended.changed() => {}
                    _ = tokio::io::copy_bidirectional(&mut client, &mut server) => return,
                }
                std::future::pending::<()>().await;
            });
        }
    });
    let addresses = [through, to].map(|address| address.to_string());
    let remote = Remote::open(&addresses, Options::new()).await.unwrap();
    let keys = remote.keyspace("k", None).await.unwrap();
    let mut txn = transaction::Transaction::new(remote.clone(), Default::default());
    txn.get_for_update(&keys, b"a").await.unwrap();
    assert_eq!(remote.nodes.in_use().address, addresses[0]);
    suspend.send(true).unwrap();
    while calls.recv().await != Some(server::Operation::LockKeys) {}
    // One may have been on its way.
    for _ in 0..2 {
        assert_eq!(calls.recv().await, Some(server::Operation::KeepAlive));
    }
}

/// A frozen leader was greeted again, and its clients waited twice as long.
#[tokio::test]
async fn a_server_that_answers_no_ping_is_left_at_once_and_a_slow_one_is_not() {
    let server = start(ServerOptions::new(), 7).await;
    let addresses = [server.address().to_string(), "127.0.0.1:1".into()];
    let remote = Remote::open(&addresses, Options::new()).await.unwrap();
    let node = remote.nodes.in_use();
    assert!(remote.answer::<()>(&node, Duration::ZERO, std::future::pending()).await.is_err());
    assert_eq!(remote.nodes.in_use().address, addresses[0]);
    let silence = async { Err(tonic::Status::from_error("keep-alive timed out".into())) };
    assert!(remote.answer::<()>(&node, Duration::ZERO, silence).await.is_err());
    assert_eq!(remote.nodes.in_use().address, addresses[1]);
}

/// Each of its calls greeted the frozen server, and was given up before that had failed.
#[tokio::test(start_paused = true)]
async fn a_caller_with_a_short_time_limit_leaves_a_frozen_server() {
    let ports = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let addresses = ports.each_ref().map(|port| port.local_addr().unwrap().to_string());
    let nodes = nodes::Nodes::new(&addresses, Options::new()).unwrap();
    let mut asked = Vec::new();
    for _ in 0..8 {
        let node = nodes.for_call();
        asked.push(addresses.iter().position(|it| *it == node.address).unwrap());
        let answered = async {
            if node.address == addresses[0] {
                std::future::pending::<()>().await;
            }
        };
        _ = tokio::time::timeout(Duration::from_millis(100), node.greeted(answered)).await;
        tokio::time::sleep(Duration::from_millis(1000)).await;
    }
    assert_eq!(asked, [0, 0, 0, 0, 1, 1, 1, 1]);
}

/// A node that does not reach a leader names another one.
#[tokio::test]
async fn a_client_with_one_address_goes_to_the_node_that_a_refusal_names() {
    let (_first, remote) = serve(Options::new()).await;
    let other = start(ServerOptions::new(), 7).await;
    let (cut_off, other) = (remote.nodes.in_use().address.clone(), other.address().to_string());
    let asked = remote.call("get", |node| {
        let what = format!("no answer{}{other}", protocol::THROUGH);
        let kind = v1::error::Kind::NotLeader(v1::NotLeader::default());
        std::future::ready(match node.address == cut_off {
            true => Err(protocol::error::status(Code::Unavailable, what, kind)),
            false => Ok(tonic::Response::new(node.address.clone())),
        })
    });
    assert_eq!(asked.await.unwrap(), other);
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
    assert!(matches!(refused, Err(Error::Invalid(_))), "{refused:?}");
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

/// The connection stayed in its handshake for good, also when the server was back.
#[tokio::test(start_paused = true)]
async fn a_handshake_that_is_not_answered_ends() {
    let folder = std::env::temp_dir().join(format!("holm-client-silent-{}", std::process::id()));
    tls::create_authority(&folder).unwrap();
    tls::create_client(&folder, "client").unwrap();
    let options = Options::new().certs(&folder).unwrap();
    std::fs::remove_dir_all(&folder).unwrap();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let node = nodes::Node::new(&silent.local_addr().unwrap().to_string(), &options).unwrap();
    // Time stands still until the handshake has begun.
    let greeted = tokio::task::spawn_blocking(move || {
        let (mut stream, _) = silent.accept().unwrap();
        std::io::Read::read_exact(&mut stream, &mut [0]).unwrap();
        stream
    });
    let mut client = node.client();
    let asked = client.get(v1::GetRequest::default());
    let asked = tokio::time::timeout(2 * options.connect_timeout, asked).await;
    assert!(matches!(asked, Ok(Err(_))), "{asked:?}");
    greeted.await.unwrap();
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
