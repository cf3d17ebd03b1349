//! Which server is asked, and what is said of one that is silent, gone or no Holm.

use std::assert_matches;

use protocol::local::{Later, LocalServer, Opened};
use protocol::v1::numbered_answer::Answer;

use super::*;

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
    const TIMEOUT: Duration = Duration::from_millis(100);
    let _still = stop_clock();
    let first = Arc::new(tokio::sync::OnceCell::new());
    let said = refused_at(Options::new().timeout(TIMEOUT), move |stream| {
        let first = first.clone();
        async move {
            // Timers are rounded up to a millisecond. No more time passes than this.
            first.get_or_init(|| tokio::time::advance(TIMEOUT + Duration::from_millis(1))).await;
            std::future::pending::<()>().await;
            drop(stream);
        }
    });
    let said = said.await;
    assert!(said.contains("takes connections and has not answered within 101ms"), "{said}");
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
    let nodes = Nodes::new(&addresses, Options::new()).unwrap();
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

/// A server in this process that refuses each call, and names another one.
struct CutOff(String);

impl LocalServer for CutOff {
    fn is_open(&self) -> bool {
        true
    }

    fn leads(&self, _: &str) -> bool {
        true
    }

    fn doubt(&self, _: &str) {}

    fn ask(&self, _: v1::numbered_call::Call) -> Later<(Answer, Option<v1::LedShard>)> {
        let what = format!("no answer{}{}", protocol::THROUGH, self.0);
        let kind = v1::error::Kind::NotLeader(v1::NotLeader::default());
        let refusal = protocol::error::status(Code::Unavailable, what, kind);
        Box::pin(std::future::ready((Answer::Failure(protocol::calls::to_failure(&refusal)), None)))
    }

    fn watch(&self, _: v1::WatchRequest) -> Later<Opened<v1::WatchResponse>> {
        unreachable!("the test has no watch")
    }

    fn scan(&self, _: v1::ScanRequest) -> Later<Opened<v1::ScanResponse>> {
        unreachable!("the test has no scan")
    }
}

/// That server stood in for the node that it had named, so the API of etcd never got past it.
#[tokio::test]
async fn a_detour_does_not_lead_through_the_server_in_this_process() {
    let other = start(ServerOptions::new(), 7).await;
    let local = Arc::new(CutOff(other.address().to_string()));
    let (first, remote) = serve(Options::new().local_server(local)).await;
    let asked = v1::GetRequest { keyspace: "k".into(), key: "a".into(), ..Default::default() };
    assert_eq!(remote.call("get", |node| node.ask(asked.clone())).await.unwrap().value, None);
    // Nor do calls go there first because it leads their shard.
    let keys =
        remote.keyspace("k", None).await.unwrap().id_in(&remote).unwrap().range(&(..).into());
    let leader = first.address().to_string();
    remote.hear_of_shards(vec![v1::LedShard { start: keys.start, end: keys.end, leader }]);
    assert!(remote.near("k", b"a").is_none());
    // The link may have been mended.
    tokio::time::pause();
    tokio::time::advance(nodes::DIRECT_TIME).await;
    assert!(remote.nodes.in_use().local().is_some() && remote.near("k", b"a").is_some());
}

/// The client gave that node up if other calls had turned to a further server during its greeting,
/// and for a minute if it had failed once.
#[tokio::test]
async fn the_node_that_a_refusal_names_is_taken_whatever_other_calls_have_met() {
    let (_first, remote) = serve(Options::new()).await;
    let other = start(ServerOptions::new(), 7).await;
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let [other, silent] = [other.address(), silent.local_addr().unwrap()].map(|it| it.to_string());
    let kind = v1::error::Kind::NotLeader(v1::NotLeader::default());
    let what = format!("no answer{}{other}", protocol::THROUGH);
    let refusal = protocol::error::status(Code::Unavailable, what, kind);
    let turns_to_other = async || {
        let first = remote.nodes.in_use();
        remote.failed_at(&first, &refusal);
        // The greeting begins.
        tokio::task::yield_now().await;
        remote.nodes.turn_to(Whom::Leader(silent.clone()), &first);
        let turned = async {
            while remote.nodes.in_use().address != other {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), turned).await.is_ok()
    };
    assert!(turns_to_other().await);

    let failed = remote.nodes.in_use();
    failed.has_failed();
    remote.nodes.turn_to(Whom::Next, &failed);
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(3)).await;
    tokio::time::resume();
    assert!(turns_to_other().await);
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
    assert_matches!(asked, Ok(Err(_)));
    greeted.await.unwrap();
}

/// Starts a server of a new database.
async fn some_server() -> server::Running {
    let disk = Arc::new(env::SimDisk::new());
    let environment = holm::Environment { disk, ..holm::Environment::system() };
    let db = holm::Options::new().open_in(environment, "db").unwrap();
    let options = ServerOptions::new().address(std::net::SocketAddr::from(([127, 0, 0, 1], 0)));
    Server::start(db, options).await.unwrap()
}

/// Each call was tried for half a minute, and then blamed the transport.
#[test]
fn a_call_after_the_end_of_the_runtime_says_so() {
    let [first, second] = [(); 2].map(|()| tokio::runtime::Runtime::new().unwrap());
    let server = second.block_on(some_server());
    let addresses = [server.address().to_string()];
    let remote = first.block_on(Remote::open(&addresses, Options::new())).unwrap();
    second.block_on(remote.keyspaces()).unwrap();
    drop(first);
    let error = second.block_on(remote.keyspaces()).unwrap_err();
    assert!(error.to_string().contains("the runtime that opened"), "{error}");
}

#[tokio::test]
async fn a_panic_of_the_observer_ends_no_call() {
    struct Panics;
    impl crate::Observe for Panics {
        fn call_ended(&self, call: &crate::Call<'_>) {
            panic!("{}", call.name);
        }
    }
    let server = some_server().await;
    let options = Options::new().observer(Arc::new(Panics));
    let remote = Remote::open(&[server.address().to_string()], options).await.unwrap();
    assert!(remote.keyspaces().await.unwrap().is_empty());
}
