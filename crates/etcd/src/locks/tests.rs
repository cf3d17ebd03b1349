//! Many calls that wait for one lock.

use futures_util::future::join_all;
use holm_client::Database;
use tonic::Code;

use super::lock_server::Lock;
use super::*;
use crate::services::tests::open;

#[tokio::test]
async fn waiters_share_their_reads_and_leave_no_keys_when_the_server_stops() {
    const WAITERS: usize = 60;
    let directory = tempfile::tempdir().unwrap();
    let api = open(Database::open(directory.path().to_str().unwrap()).await.unwrap(), 1).await;
    let holder = api.lock(Request::new(LockRequest { name: b"l".into(), lease: 0 })).await;
    let all = join_all((0..WAITERS).map(|_| api.take_part(Caller::Server, b"l", 0, b""))).await;
    let queue = api.queues.of(b"l");

    let orders = join_all((0..WAITERS).map(|_| queue.read(&api))).await;
    assert!(queue.reads() <= 2, "{}", queue.reads());
    let places = all
        .iter()
        .zip(orders)
        .map(|(queued, order)| order.unwrap().up_to(&queued.as_ref().unwrap().part.key).len());
    assert_eq!(places.sum::<usize>(), (2..=WAITERS + 1).sum::<usize>());

    let waits = all.into_iter().map(async |queued| queued?.wait_for_turn().await);
    let (ended, ()) = tokio::join!(join_all(waits), api.waiters.end());
    assert!(ended.into_iter().all(|it| it.unwrap_err().code() == Code::Unavailable));
    assert!(api.take_part(Caller::Server, b"l", 0, b"").await.is_err());
    let left = api.read(&Caller::Server, &oldest_of(b"l")).await.unwrap();
    assert_eq!((left.count, &left.kvs[0].key), (1, &holder.unwrap().into_inner().key));

    // An order that was read before a call is too old for it.
    api.give_up(Caller::Server, left.kvs[0].key.clone()).await.unwrap();
    assert_eq!(queue.read(&api).await.unwrap().up_to(&left.kvs[0].key), []);
    drop(queue);
    assert!(api.queues.lock().is_empty());
}

/// The second call took the first one for the holder, and the lock was held without a client.
#[tokio::test]
async fn the_key_of_several_calls_stays_only_if_one_has_had_an_answer() {
    for is_answered in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let api = open(Database::open(directory.path().to_str().unwrap()).await.unwrap(), 1).await;
        api.writer.ask(Caller::Server, Ask::Grant { id: 7, ttl: 60 }).await.unwrap();
        let mut first = api.take_part(Caller::Server, b"l", 7, b"").await.unwrap();
        let second = api.take_part(Caller::Server, b"l", 7, b"").await.unwrap();
        if is_answered {
            first.wait_for_turn().await.unwrap();
        }
        drop((first, second));
        api.waiters.end().await;
        let left = api.read(&Caller::Server, &oldest_of(b"l")).await.unwrap();
        assert_eq!(left.count, i64::from(is_answered));
    }
}
