//! What clients in any language may rely on besides the methods of the database: the server
//! describes itself, rejects what it does not support, and respects deadlines.

use std::assert_matches;
use std::time::Duration;

use http_body_util::Full;
use prost::Message;
use protocol::v1::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::body::Body;
use tonic::{Code, Status};
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use tonic_reflection::pb::v1::{ServerReflectionRequest, ServiceResponse};
use tower::Service;

use crate::world::{World, bytes, stand_still, until};

/// Makes a call by hand, with the given bytes as the message.
async fn call(world: &World, path: &str, message: &[u8]) -> Status {
    let mut framed = vec![0];
    framed.extend((message.len() as u32).to_be_bytes());
    framed.extend(message);
    let request = http::Request::post(format!("http://there/{path}"))
        .header("content-type", "application/grpc")
        .body(Body::new(Full::new(bytes::Bytes::from(framed))))
        .unwrap();
    let mut channel = world.channel.clone();
    std::future::poll_fn(|cx| channel.poll_ready(cx)).await.unwrap();
    let answer = channel.call(request).await.unwrap();
    let (head, body) = answer.into_parts();
    if let Some(status) = Status::from_header_map(&head.headers) {
        return status;
    }
    let body = http_body_util::BodyExt::collect(body).await.unwrap();
    Status::from_header_map(body.trailers().unwrap()).unwrap()
}

#[tokio::test]
async fn it_tells_what_it_can_do() {
    let world = World::new().await;
    let ask = |what| ServerReflectionRequest { host: String::new(), message_request: Some(what) };
    let requests = tokio_stream::iter([
        ask(MessageRequest::ListServices(String::new())),
        ask(MessageRequest::FileContainingSymbol("holm.v1.Database".into())),
    ]);
    let mut client = ServerReflectionClient::new(world.channel.clone());
    let mut answers = client.server_reflection_info(requests).await.unwrap().into_inner();
    let listed = answers.message().await.unwrap().unwrap().message_response;
    let Some(MessageResponse::ListServicesResponse(listed)) = listed else { panic!() };
    let mut names: Vec<String> =
        listed.service.into_iter().map(|ServiceResponse { name }| name).collect();
    names.sort();
    for name in ["grpc.health.v1.Health", "holm.v1.Admin", "holm.v1.Database"] {
        assert!(names.iter().any(|known| known == name), "{name}: {names:?}");
    }
    let described = answers.message().await.unwrap().unwrap().message_response;
    assert_matches!(described, Some(MessageResponse::FileDescriptorResponse(_)));
}

#[tokio::test]
async fn a_method_that_it_does_not_know_is_refused_and_a_field_is_passed_over() {
    let world = World::new().await;
    for path in ["holm.v1.Database/Teleport", "holm.v2.Database/Get", "nobody", ""] {
        let refused = call(&world, path, b"").await;
        assert_eq!(refused.code(), Code::Unimplemented, "{path}");
        assert!(refused.message().contains(' '), "{path}: no sentence: {refused:?}");
    }
    // Field 1000, from a newer client: in the message, and in a nested one.
    let newer = [0xc2, 0x3e, 3, b'n', b'e', b'w'];
    let write = [&Write { key: bytes("new"), value: Some(bytes("1")) }.encode_to_vec()[..], &newer];
    let write = write.concat();
    let set = [&[0x0a, 1, b'k', 0x12, write.len() as u8][..], &write].concat();
    let commit = CommitRequest { id: world.id(), ..Default::default() }.encode_to_vec();
    let commit = [&commit[..], &[0x2a, set.len() as u8], &set, &newer].concat();
    assert_eq!(call(&world, "holm.v1.Database/Commit", &commit).await.code(), Code::Ok);
    assert_eq!(world.get("new").await.as_deref(), Some("1"));
    // Invalid messages are reported as such.
    let torn = call(&world, "holm.v1.Database/Get", &[0xff; 7]).await;
    assert!(matches!(torn.code(), Code::Internal | Code::InvalidArgument), "{torn:?}");
    assert_eq!(world.get("a").await, None);
}

/// After `Busy` clients would retry, but watches do not end soon.
#[tokio::test]
async fn a_watch_beyond_the_limit_is_refused_for_good_and_names_it() {
    let world = World::with(|options| options.limits.watches = 2).await;
    let watch = || WatchRequest { keyspace: "k".into(), ..Default::default() };
    let mut client = world.client.clone();
    let first = client.watch(watch()).await.unwrap();
    let _second = client.watch(watch()).await.unwrap();
    let refused = client.watch(watch()).await.unwrap_err();
    assert_eq!(refused.code(), Code::ResourceExhausted);
    let Some(error::Kind::Invalid(what)) = protocol::error::kind_of(&refused) else { panic!() };
    assert!(what.starts_with("2 watches are open"), "{what}");
    drop(first);
    until(|| world.server.holding().watches == 1).await;
    client.watch(watch()).await.unwrap();
}

/// A leader that had been deposed skipped the commits of the next one there.
#[tokio::test]
async fn the_first_position_of_a_resumed_watch_is_the_one_that_it_was_given() {
    let world = World::new().await;
    let mut client = world.client.clone();
    let after = client.commit(world.put("a", "1")).await.unwrap().into_inner().commit_ts;
    let later = client.commit(world.put("a", "2")).await.unwrap().into_inner().commit_ts;
    let range = Some(KeyRange { start: "b".into(), end: None });
    let asked = WatchRequest { keyspace: "k".into(), range, after, ..Default::default() };
    let mut watch = client.watch(asked).await.unwrap().into_inner();
    for ts in [after, later] {
        assert_eq!(watch.message().await.unwrap().unwrap().ts, ts);
    }
}

#[tokio::test]
async fn its_keeper_looks_after_it_from_afar() {
    let world = World::new().await;
    world.client.clone().commit(world.put("a", "1")).await.unwrap();
    let mut admin = world.admin.clone();
    admin.flush(FlushRequest {}).await.unwrap();
    admin.compact(CompactRequest {}).await.unwrap();
    assert!(admin.verify(VerifyRequest {}).await.unwrap().into_inner().versions >= 1);
    let status = admin.status(StatusRequest {}).await.unwrap().into_inner();
    assert_eq!((&status.state[..], status.commits_total), ("serving", 2));
    let copy = world.directory.0.with_extension("copy");
    let directory = copy.display().to_string();
    admin.checkpoint(CheckpointRequest { directory }).await.unwrap();
    let copied = holm::Db::open(&copy).unwrap();
    assert_eq!(copied.get(&copied.keyspace("k").unwrap(), "a").unwrap(), Some(bytes("1")));
    drop(copied);
    std::fs::remove_dir_all(&copy).unwrap();
}

/// Encodes an HTTP/2 frame by hand, because our own client would enforce the deadline itself.
fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
    let stream = u8::from(kind != SETTINGS);
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags, 0, 0, 0, stream], payload].concat()
}

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;

/// Encodes a literal header; all of them here are short.
fn header(name: &str, value: &str) -> Vec<u8> {
    let (name, value) = (name.as_bytes(), value.as_bytes());
    [&[0, name.len() as u8], name, &[value.len() as u8], value].concat()
}

#[tokio::test(start_paused = true)]
async fn a_call_ends_with_the_time_it_was_given() {
    let _still = stand_still();
    let world = World::new().await;
    let (holder, keys) = (world.id(), vec![bytes("a")]);
    let keys = vec![Keys { keyspace: "k".into(), keys }];
    let lock = LockKeysRequest { id: holder, keys, ..Default::default() };
    world.client.clone().lock_keys(lock).await.unwrap();

    // LockKeys {id: {start: 1}, keys: [{keyspace: "k", keys: ["a"]}]}
    let message =
        [&[0x12, 9, 9, 1, 0, 0, 0, 0, 0, 0, 0][..], b"\x22\x06\x0a\x01k\x12\x01a"].concat();
    let headers = [
        header(":method", "POST"),
        header(":scheme", "http"),
        header(":path", "/holm.v1.Database/LockKeys"),
        header("content-type", "application/grpc"),
        header("grpc-timeout", "5S"),
    ];
    let mut stream = TcpStream::connect(world.server.address()).await.unwrap();
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
    stream.write_all(&frame(SETTINGS, 0, &[])).await.unwrap();
    stream.write_all(&frame(HEADERS, 4, &headers.concat())).await.unwrap();
    let framed = [&[0, 0, 0, 0, message.len() as u8][..], &message].concat();
    stream.write_all(&frame(DATA, 1, &framed)).await.unwrap();

    until(|| world.server.lock_waits() == 1).await;
    tokio::time::advance(Duration::from_secs(4)).await;
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    assert_eq!(world.server.lock_waits(), 1);
    tokio::time::advance(Duration::from_secs(2)).await;
    until(|| world.server.lock_waits() == 0).await;
    let mut answer = vec![0; 9];
    // SETTINGS and their acknowledgement come first.
    loop {
        stream.read_exact(&mut answer).await.unwrap();
        let length = u32::from_be_bytes([0, answer[0], answer[1], answer[2]]) as usize;
        stream.read_exact(&mut vec![0; length]).await.unwrap();
        if answer[3] == HEADERS {
            break;
        }
    }
}

/// The HTTP/2 library reset each call of a client that was given several addresses.
#[tokio::test]
async fn a_client_may_name_the_server_in_any_way() {
    let world = World::new().await;
    let headers = [
        header(":authority", "10.0.0.1:4656,10.0.0.2:4656"),
        header(":method", "POST"),
        header(":scheme", "http"),
        header(":path", "/holm.v1.Database/Begin"),
        header("content-type", "application/grpc"),
    ];
    let sent = [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        frame(SETTINGS, 0, &[]),
        frame(HEADERS, 4, &headers.concat()),
        frame(DATA, 1, &[0; 5]),
    ];
    let mut stream = TcpStream::connect(world.server.address()).await.unwrap();
    stream.write_all(&sent.concat()).await.unwrap();
    let mut head = [u8::MAX; 9];
    while head[3] != DATA {
        stream.read_exact(&mut head).await.unwrap();
        assert_ne!(head[3], RST_STREAM);
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
        stream.read_exact(&mut vec![0; length]).await.unwrap();
    }
}

/// By default, the HTTP/2 library ends a connection after twenty cancelled calls.
#[tokio::test]
async fn calls_that_are_given_up_do_not_end_those_beside_them() {
    const GIVEN_UP: u32 = 2000;
    let world = World::new().await;
    let headers = [
        header(":method", "POST"),
        header(":scheme", "http"),
        header(":path", "/holm.v1.Database/Begin"),
        header("content-type", "application/grpc"),
    ]
    .concat();
    // Everything arrives before anything is answered.
    let mut sent = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &frame(SETTINGS, 0, &[])[..]].concat();
    let on_stream = |mut frame: Vec<u8>, number: u32| {
        frame[5..9].copy_from_slice(&(2 * number + 1).to_be_bytes());
        frame
    };
    for number in 0..=GIVEN_UP {
        sent.extend(on_stream(frame(HEADERS, 4, &headers), number));
        sent.extend(on_stream(frame(DATA, u8::from(number == GIVEN_UP), &[0; 5]), number));
        if number < GIVEN_UP {
            sent.extend(on_stream(frame(RST_STREAM, 0, &8_u32.to_be_bytes()), number));
        }
    }
    let mut stream = TcpStream::connect(world.server.address()).await.unwrap();
    stream.write_all(&sent).await.unwrap();
    let mut head = [0; 9];
    loop {
        stream.read_exact(&mut head).await.expect("the connection is open");
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
        stream.read_exact(&mut vec![0; length]).await.unwrap();
        if head[3] == HEADERS && head[5..] == (2 * GIVEN_UP + 1).to_be_bytes() {
            break;
        }
    }
}

/// The commit began at the time of its name, found no row, and gave no lifetime.
#[tokio::test]
async fn a_lifetime_is_given_to_a_row_that_is_newer_than_the_name_of_its_commit() {
    let world = World::with(|_| {}).await;
    let (mut client, id) = (world.client.clone(), world.id());
    client.commit(world.put("a", "1")).await.unwrap();
    let (keyspace, key) = ("/lifetimes".to_string(), bytes::Bytes::from("k/a"));
    let hour = Write { key: key.clone(), value: Some("3600000".into()) };
    let writes = vec![WriteSet { keyspace: keyspace.clone(), writes: vec![hour] }];
    client.commit(CommitRequest { id, writes, ..Default::default() }).await.unwrap();
    let left = client.get(GetRequest { keyspace, key, ..Default::default() }).await.unwrap();
    assert!(left.into_inner().value.is_some());
}
