//! Many small calls on one stream.

use std::assert_matches;
use std::time::Duration;

use protocol::calls::{Asked, Calls, Small, from_failure};
use protocol::v1::database_client::DatabaseClient;
use protocol::v1::error::Kind;
use protocol::v1::numbered_answer::Answer;
use protocol::v1::numbered_call::Call;
use protocol::v1::*;
use tokio::time::Instant;
use tokio_stream::StreamExt;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::world::{World, bytes, kind, until};

/// Opens a stream, which ends once all its `Calls` are dropped.
async fn open(mut client: DatabaseClient<Channel>) -> Calls {
    let calls = Calls::default();
    let (asked, answered) = (calls.clone(), calls.clone());
    let requests = std::iter::repeat(()).map(move |()| asked.clone());
    let requests = tokio_stream::iter(requests)
        .then(async |calls| std::future::poll_fn(|cx| calls.poll_next_request(cx)).await);
    let requests = requests.map_while(|request| request);
    let mut answers = client.calls(requests).await.unwrap().into_inner();
    tokio::spawn(async move {
        while let Ok(Some(message)) = answers.message().await {
            answered.answered(message);
        }
        answered.end();
    });
    calls
}

fn ask(calls: &Calls, request: impl Small) -> Asked {
    calls.ask(request.into_call()).expect("the stream is open")
}

fn get(keyspace: &str, key: &str) -> GetRequest {
    GetRequest { key: bytes(key), keyspace: keyspace.into(), ..Default::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_call_has_its_own_answer() {
    let world = World::new().await;
    let calls = open(world.client.clone()).await;
    let puts: Vec<_> =
        (0..500).map(|n| ask(&calls, world.put(&n.to_string(), &format!("v{n}")))).collect();
    for put in puts {
        assert_matches!(put.await, Some(Answer::Commit(_)));
    }
    let mut gets: Vec<_> = (0..500).map(|n| (n, ask(&calls, get("k", &n.to_string())))).collect();
    gets.reverse();
    let missing = ask(&calls, get("other", "a"));
    for (n, get) in gets {
        let Some(Answer::Get(found)) = get.await else { panic!() };
        assert_eq!(found.value, Some(bytes(&format!("v{n}"))));
    }
    let Some(Answer::Failure(failure)) = missing.await else { panic!() };
    assert_matches!(kind(Err::<(), _>(from_failure(failure))), Kind::NoSuchKeyspace(_));
    until(|| world.server.holding().open_calls == 0).await;
}

#[tokio::test]
async fn a_call_that_is_taken_back_does_not_happen() {
    let world = World::with_endless_leases().await;
    let mut client = world.client.clone();
    let calls = open(client.clone()).await;
    let holder = world.id();
    let keys = vec![Keys { keyspace: "k".into(), keys: vec![bytes("a")] }];
    let lock = LockKeysRequest { id: holder, keys, ..Default::default() };
    client.lock_keys(lock).await.unwrap();
    let waiting = ask(&calls, world.put("a", "never"));
    until(|| world.server.lock_waits() == 1).await;
    drop(waiting);
    until(|| world.server.lock_waits() == 0).await;
    client.rollback(RollbackRequest { id: holder, route: None }).await.unwrap();
    // The other calls continue.
    assert_matches!(ask(&calls, world.put("b", "1")).await, Some(Answer::Commit(_)));
    assert_eq!(world.get("a").await, None);
}

/// Sends messages as they are, and returns the first answer.
async fn send(world: &World, messages: Vec<CallsRequest>) -> Result<CallsResponse, Status> {
    let messages = tokio_stream::iter(messages);
    let mut answers = world.client.clone().calls(messages).await?.into_inner();
    answers.message().await.map(Option::unwrap_or_default)
}

#[tokio::test]
async fn what_makes_no_sense_is_refused() {
    let world = World::new().await;
    let call = |call| CallsRequest { calls: vec![NumberedCall { number: 7, call }] };
    let large = world.put("a", &"x".repeat(100 << 10)).into_call();
    let Kind::TooLarge(refused) = kind(send(&world, vec![call(Some(large))]).await) else {
        panic!()
    };
    assert_eq!(refused.advice, "make large calls by themselves");
    // A call of a newer client, which this server does not know.
    let answer = send(&world, vec![call(None)]).await.unwrap().answers.remove(0);
    let Some(Answer::Failure(failure)) = answer.answer else { panic!() };
    assert_eq!((answer.number, failure.code), (7, Code::Unimplemented as u32));
    // There is no call to cancel.
    let cancel = call(Some(Call::Cancel(CancelRequest {})));
    assert_eq!(send(&world, vec![cancel]).await.unwrap(), CallsResponse::default());
    assert_eq!(world.get("a").await, None);
}

#[tokio::test]
async fn who_takes_no_answers_has_no_further_calls_read() {
    let world = World::new().await;
    let endpoint = Endpoint::new(format!("http://{}", world.server.address())).unwrap();
    let narrow = endpoint.initial_stream_window_size(1).connect().await.unwrap();
    let client = DatabaseClient::new(narrow);
    let message = |number| {
        let call = Some(BeginRequest::default().into_call());
        CallsRequest { calls: vec![NumberedCall { number, call }; 1000] }
    };
    let messages = tokio_stream::iter((0..100).map(message));
    let answers = client.clone().calls(messages).await.unwrap();
    until(|| world.server.holding().open_calls == 1000).await;
    for _ in 0..1000 {
        tokio::task::yield_now().await;
    }
    assert_eq!(world.server.holding().open_calls, 1000);
    assert_eq!(world.get("a").await, None);
    drop((answers, client));
    until(|| world.server.holding().open_calls == 0).await;
}

/// Only the one that was being sent counted.
#[tokio::test]
async fn large_values_that_wait_to_be_sent_count_against_the_limit() {
    let world = World::with(|options| options.limits.response_bytes = 1 << 20).await;
    world.client.clone().commit(world.put("a", &"x".repeat(100 << 10))).await.unwrap();
    let endpoint = Endpoint::new(format!("http://{}", world.server.address())).unwrap();
    let narrow = endpoint.initial_stream_window_size(1).connect().await.unwrap();
    let call = NumberedCall { number: 1, call: Some(get("k", "a").into_call()) };
    let message = tokio_stream::once(CallsRequest { calls: vec![call; 40] });
    let _answers = DatabaseClient::new(narrow).calls(message).await.unwrap();
    until(|| world.server.holding().open_calls > 0).await;
    let held = world.server.holding().response_bytes;
    assert!((400 << 10..900 << 10).contains(&held), "{held}");
    assert!(world.get("a").await.is_some(), "others still get theirs");
}

#[tokio::test]
async fn a_call_can_be_taken_back_in_its_own_message() {
    let world = World::new().await;
    let calls = [world.put("a", "1").into_call(), Call::Cancel(CancelRequest {})];
    let calls = calls.map(|call| NumberedCall { number: 7, call: Some(call) }).into();
    assert_eq!(send(&world, vec![CallsRequest { calls }]).await.unwrap().answers, []);
    assert_eq!(world.get("a").await, None);
}

/// Simulated time stands still while others run, so that waiting is noticed.
#[tokio::test(start_paused = true)]
async fn a_stream_without_calls_is_not_waited_for() {
    let world = World::new().await;
    let calls = open(world.client.clone()).await;
    assert_matches!(ask(&calls, world.put("a", "1")).await, Some(Answer::Commit(_)));
    let World { db, server, .. } = world;
    drop(db);
    let before = Instant::now();
    server.drain(Duration::from_secs(60)).await.unwrap();
    assert!(before.elapsed() < Duration::from_secs(5), "{:?}", before.elapsed());
    until(|| calls.ask(BeginRequest::default().into_call()).is_none()).await;
}
