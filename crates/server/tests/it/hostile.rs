//! Hostile clients. Whatever they send, the resources that the server holds for them stay within
//! its limits, by its own count, and other clients are served.

use std::assert_matches;
use std::time::Duration;

use http_body_util::StreamBody;
use protocol::v1::database_client::DatabaseClient;
use protocol::v1::error::Kind;
use protocol::v1::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::body::Body;
use tonic::transport::{Channel, Endpoint};
use tower::Service;

use crate::world::{World, bytes, connect, kind, reads, stand_still, until};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Pseudorandom numbers, the same in each run.
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        self.0 >> 33
    }
}

/// Sends the beginning of a message with the given length, and waits.
fn begin_message(channel: &Channel, path: &str, length: u32) -> impl Future<Output = Kind> + use<> {
    send_message(channel, path, length, &[])
}

/// Sends the first part of a message.
fn send_message(
    channel: &Channel,
    path: &str,
    length: u32,
    message: &[u8],
) -> impl Future<Output = Kind> + use<> {
    let mut sent = vec![0];
    sent.extend(length.to_be_bytes());
    sent.extend(message);
    let frame = Ok::<_, tonic::Status>(http_body::Frame::data(bytes::Bytes::from(sent)));
    let frames = tokio_stream::StreamExt::chain(
        tokio_stream::once(frame),
        tokio_stream::pending::<Result<http_body::Frame<bytes::Bytes>, tonic::Status>>(),
    );
    let request = http::Request::post(format!("http://there/{path}"))
        .header("content-type", "application/grpc")
        .body(Body::new(StreamBody::new(frames)))
        .unwrap();
    let mut channel = channel.clone();
    async move {
        std::future::poll_fn(|cx| channel.poll_ready(cx)).await.unwrap();
        let answer = channel.call(request).await.unwrap();
        let status = tonic::Status::from_header_map(answer.headers()).unwrap();
        protocol::error::kind_of(&status).unwrap_or_else(|| panic!("no details: {status:?}"))
    }
}

#[tokio::test]
async fn random_bytes_are_answered_by_a_closed_door() {
    let world = World::new().await;
    let mut random = Random(7);
    for round in 0..200 {
        let mut stream = TcpStream::connect(world.server.address()).await.unwrap();
        let mut garbage: Vec<u8> = if round % 2 == 0 { PREFACE.to_vec() } else { Vec::new() };
        garbage.extend((0..random.next() % 2000).map(|_| random.next() as u8));
        // The connection may be closed before all bytes are taken.
        let _ = stream.write_all(&garbage).await;
        let _ = stream.shutdown().await;
        let _ = stream.read_to_end(&mut Vec::new()).await;
    }
    until(|| world.server.holding().connections == 1).await;
    assert_eq!(world.get("a").await, None);
}

#[tokio::test]
async fn whoever_speaks_http_1_is_told_where_they_are() {
    let world = World::new().await;
    let mut stream = TcpStream::connect(world.server.address()).await.unwrap();
    stream.write_all(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
    let mut answer = vec![0; 12];
    stream.read_exact(&mut answer).await.unwrap();
    assert_eq!(answer, b"HTTP/1.1 505");
}

#[tokio::test(start_paused = true)]
async fn who_says_nothing_is_not_waited_for() {
    let _still = stand_still();
    let world = World::new().await;
    let mut silent = TcpStream::connect(world.server.address()).await.unwrap();
    let mut halting = TcpStream::connect(world.server.address()).await.unwrap();
    halting.write_all(&PREFACE[..7]).await.unwrap();
    until(|| world.server.holding().connections == 3).await;
    // Lets the last of the connections' tasks start to wait.
    tokio::task::yield_now().await;
    tokio::time::advance(Duration::from_secs(11)).await;
    assert_eq!(silent.read(&mut [0]).await.unwrap(), 0);
    assert_eq!(halting.read(&mut [0]).await.unwrap_or(0), 0);
    until(|| world.server.holding().connections == 1).await;
}

#[tokio::test(start_paused = true)]
async fn who_does_not_answer_pings_is_gone_and_who_does_is_not() {
    let _still = stand_still();
    let world = World::new().await;
    assert_eq!(world.get("a").await, None);
    // A connection with a recent call is not pinged at first.
    tokio::time::advance(Duration::from_secs(21)).await;
    let mut other = DatabaseClient::new(connect(&world.server).await);
    let mut silent = TcpStream::connect(world.server.address()).await.unwrap();
    // SETTINGS, and half of a frame header.
    silent.write_all(&[PREFACE, &[0, 0, 0, 4, 0, 0, 0, 0, 0], &[0; 5]].concat()).await.unwrap();
    until(|| world.server.holding().connections == 3).await;
    // The server sends its SETTINGS once it serves the connection.
    silent.read_exact(&mut [0; 9]).await.unwrap();
    tokio::time::advance(Duration::from_secs(21)).await;
    // Once calls on another connection are answered, an answer to the ping would have arrived as
    // well.
    for _ in 0..10 {
        other.begin(BeginRequest::default()).await.unwrap();
    }
    tokio::time::advance(Duration::from_secs(11)).await;
    let _ = silent.read_to_end(&mut Vec::new()).await;
    assert_eq!(world.server.holding().connections, 2);
}

#[tokio::test(start_paused = true)]
async fn quiet_connections_make_room_for_new_ones() {
    const CONNECTIONS: usize = 8;
    let _still = stand_still();
    let world = World::with(|options| options.limits.connections = CONNECTIONS).await;
    let watch = WatchRequest { keyspace: "k".into(), ..Default::default() };
    let mut feed = world.client.clone().watch(watch).await.unwrap().into_inner();
    feed.message().await.unwrap().unwrap();
    let mut quiet = Vec::new();
    while quiet.len() < CONNECTIONS - 1 {
        quiet.push(TcpStream::connect(world.server.address()).await.unwrap());
        until(|| world.server.holding().connections == quiet.len() + 1).await;
    }
    // All connections are new, so none is closed to make room.
    let mut refused = TcpStream::connect(world.server.address()).await.unwrap();
    let mut why = Vec::new();
    refused.read_to_end(&mut why).await.unwrap();
    assert!(String::from_utf8_lossy(&why).contains("8 connections of 8"), "{why:?}");
    drop(refused);
    for _ in 0..3 {
        tokio::time::advance(Duration::from_secs(1)).await;
        tokio::task::yield_now().await;
    }
    // This connection gets no place, but makes the server close an idle one for the next.
    drop(TcpStream::connect(world.server.address()).await.unwrap());
    until(|| world.server.holding().connections < CONNECTIONS).await;
    assert_eq!(world.get("a").await, None);
    DatabaseClient::new(connect(&world.server).await).begin(BeginRequest::default()).await.unwrap();
    // The connection of the watch is in use, so it was not closed.
    world.db.put(&world.db.keyspace("k").unwrap(), "a", "1").unwrap();
    assert_eq!(feed.message().await.unwrap().unwrap().changes.len(), 1);
}

#[tokio::test]
async fn a_length_beyond_reason_is_refused_before_anything_arrives() {
    let world = World::new().await;
    for length in [u32::MAX, 1 << 31, 100 << 20] {
        let answer = begin_message(&world.channel, "holm.v1.Database/Commit", length).await;
        let Kind::TooLarge(large) = answer else { panic!("{answer:?}") };
        assert_eq!((&large.what[..], large.bytes), ("request", u64::from(length)));
    }
}

#[tokio::test]
async fn a_message_of_millions_of_nothings_is_not_read() {
    let world = World::new().await;
    // Field 5 of a commit is a write set, whose field 2 is a write. These are empty.
    let writes = [0x12, 0].repeat(protocol::MESSAGE_ITEMS_MAX);
    let mut message = vec![5 << 3 | 2];
    prost::encoding::encode_varint(writes.len() as u64, &mut message);
    message.extend(writes);
    let length = message.len() as u32;
    let answer = send_message(&world.channel, "holm.v1.Database/Commit", length, &message).await;
    let Kind::Invalid(what) = answer else { panic!("{answer:?}") };
    assert!(what.contains("items in one message"), "{what}");
}

#[tokio::test(start_paused = true)]
async fn large_messages_are_taken_as_far_as_there_is_room_and_not_waited_for_for_ever() {
    let _still = stand_still();
    let world = World::new().await;
    let begin = |path| begin_message(&world.channel, path, 64 << 20);
    let waiting: Vec<_> = (0..4).map(|_| tokio::spawn(begin("holm.v1.Database/Commit"))).collect();
    until(|| world.server.holding().request_bytes == 256 << 20).await;
    for _ in 0..100 {
        let Kind::Busy(busy) = begin("holm.v1.Database/Execute").await else { panic!() };
        assert!(busy.retry_after_ms > 0 && busy.what.contains("large requests"), "{busy:?}");
    }
    assert_eq!(world.server.holding().request_bytes, 256 << 20);
    // Small messages are not counted.
    world.client.clone().commit(world.put("a", "1")).await.unwrap();
    tokio::time::advance(Duration::from_secs(11)).await;
    until(|| world.server.holding().request_bytes == 0).await;
    waiting.iter().for_each(|call| call.abort());
}

#[tokio::test]
async fn a_flood_of_headers_is_refused_and_others_are_served() {
    let world = World::new().await;
    let mut request = tonic::Request::new(BeginRequest::default());
    for n in 0..1000 {
        let name = format!("header-{n}").parse::<tonic::metadata::MetadataKey<_>>().unwrap();
        request.metadata_mut().insert(name, "x".repeat(100).parse().unwrap());
    }
    world.client.clone().begin(request).await.unwrap_err();
    assert_eq!(world.get("a").await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn thousands_of_calls_that_are_given_up_leave_nothing_behind() {
    let world = World::new().await;
    let id = world.id();
    let keys = vec![Keys { keyspace: "k".into(), keys: vec![bytes("a")] }];
    let lock = LockKeysRequest { id, keys: keys.clone(), ..Default::default() };
    world.client.clone().lock_keys(lock).await.unwrap();
    for n in 0..3000 {
        let mut client = world.client.clone();
        let lock = LockKeysRequest { id: world.id(), keys: keys.clone(), ..Default::default() };
        let call = tokio::spawn(async move {
            if n % 3 == 0 {
                drop(client.lock_keys(lock).await)
            } else {
                drop(client.begin(BeginRequest::default()).await)
            }
        });
        for _ in 0..n % 7 {
            tokio::task::yield_now().await;
        }
        call.abort();
    }
    assert!(world.server.holding().waiting_threads <= 256 + world.server.lock_waits());
    // Cancelled calls in the queue for the lock end once they get it.
    world.client.clone().rollback(RollbackRequest { id, route: None }).await.unwrap();
    until(|| {
        let holding = world.server.holding();
        holding.requests == 0 && holding.waiting_threads == 0
    })
    .await;
    assert_eq!(world.get("a").await, None);
}

/// Limit on the bytes of waiting answers in the test below.
const ANSWER_BYTES: usize = 16 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_asks_for_much_and_reads_nothing_holds_little() {
    let world = World::with(|options| options.limits.response_bytes = ANSWER_BYTES).await;
    let keyspace = world.db.keyspace("k").unwrap();
    let mut txn = world.db.begin();
    for n in 0..40 {
        txn.put(&keyspace, format!("{n:02}"), vec![7; 1 << 20]).unwrap();
    }
    txn.commit().unwrap();
    let endpoint = Endpoint::new(format!("http://{}", world.server.address())).unwrap();
    let narrow = endpoint.initial_stream_window_size(65_535).initial_connection_window_size(65_535);
    let mut open = Vec::new();
    for _ in 0..20 {
        let channel = narrow.connect().await.unwrap();
        let mut client = database_client::DatabaseClient::new(channel);
        for _ in 0..10 {
            let scan = ScanRequest { keyspace: "k".into(), ..Default::default() };
            open.push(client.scan(scan).await.unwrap());
            assert!(world.server.holding().response_bytes <= ANSWER_BYTES);
        }
    }
    until(|| world.server.holding().response_bytes > ANSWER_BYTES / 2).await;
    assert_eq!(world.get("a").await, None);
    drop(open);
    until(|| world.server.holding().response_bytes == 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_that_wait_are_counted_with_all_they_remember() {
    let world = World::with(|options| {
        options.limits.request_bytes = 1_200_000;
        options.limits.lease = Duration::MAX;
    })
    .await;
    let (mut client, holder) = (world.client.clone(), world.id());
    let keys = |key| vec![Keys { keyspace: "k".into(), keys: vec![bytes(key)] }];
    // A transaction that holds locks, with its read set.
    let read: Vec<_> = (0..1000).map(|n| format!("{n:0100}")).collect();
    let read = reads(&read.iter().map(String::as_str).collect::<Vec<_>>());
    let read_ts = world.db.now().raw();
    let lock =
        LockKeysRequest { id: holder, keys: keys("a"), read_ts, reads: read, ..Default::default() };
    client.lock_keys(lock.clone()).await.unwrap();
    let held = world.server.holding().request_bytes;
    assert!(held > 100_000, "{held}");
    // Commits that wait for those locks, with their writes.
    let value = "x".repeat(300_000);
    let mut waiting = Vec::new();
    for number in 1..=3 {
        let (mut client, put) = (client.clone(), world.put("a", &value));
        waiting.push(tokio::spawn(async move { client.commit(put).await }));
        // Its bytes are also counted while it arrives.
        until(|| world.server.lock_waits() == number).await;
    }
    assert!(world.server.holding().request_bytes > held + 900_000);
    assert_matches!(kind(client.commit(world.put("a", &value)).await), Kind::Busy(_));
    // A transaction keeps its locks if there is no memory for more.
    let more = LockKeysRequest { keys: keys("b"), number: 1, ..lock };
    assert_matches!(kind(client.lock_keys(more).await), Kind::Busy(_));
    let alive = LiveTransaction { id: holder, read_ts };
    let alive = KeepAliveRequest { transactions: vec![alive], ..Default::default() };
    assert_eq!(client.keep_alive(alive).await.unwrap().into_inner().is_alive, [true]);
    client.rollback(RollbackRequest { id: holder, route: None }).await.unwrap();
    for commit in waiting {
        commit.await.unwrap().unwrap();
    }
    until(|| world.server.holding().request_bytes == 0).await;
}

#[tokio::test]
async fn who_takes_no_answers_is_answered_no_more() {
    let world = World::with(|options| options.limits.requests = 10).await;
    let endpoint = Endpoint::new(format!("http://{}", world.server.address())).unwrap();
    let closed = endpoint.initial_stream_window_size(0).connect().await.unwrap();
    let begin = || {
        let mut client = DatabaseClient::new(closed.clone());
        tokio::spawn(async move { client.begin(BeginRequest::default()).await })
    };
    let waiting: Vec<_> = (0..20).map(|_| begin()).collect();
    until(|| world.server.holding().open_calls == 20).await;
    let Kind::Busy(busy) = kind(begin().await.unwrap()) else { panic!() };
    assert!(busy.what.contains("do not take"), "{busy:?}");
    waiting.iter().for_each(|call| call.abort());
    until(|| world.server.holding().open_calls == 0).await;
    assert_eq!(world.get("a").await, None);
}
