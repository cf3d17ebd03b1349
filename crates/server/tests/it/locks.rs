//! Locks and leases. Simulated time only passes when a test advances it.

use std::assert_matches;
use std::time::Duration;

use protocol::v1::cluster_client::ClusterClient;
use protocol::v1::database_client::DatabaseClient;
use protocol::v1::error::Kind;
use protocol::v1::*;
use tokio::net::{TcpListener, TcpStream};
use tonic::transport::Endpoint;

use crate::world::{World, bytes, kind, reads, stand_still, until};

fn lock(id: Option<TxnId>, keys: &[&str]) -> LockKeysRequest {
    let keys = keys.iter().map(|key| bytes(key)).collect();
    let keys = vec![Keys { keyspace: "k".into(), keys }];
    LockKeysRequest { id, keys, ..Default::default() }
}

#[tokio::test(start_paused = true)]
async fn a_lock_is_held_until_its_transaction_commits() {
    let _still = stand_still();
    let world = World::new().await;
    let mut client = world.client.clone();
    client.commit(world.put("a", "1")).await.unwrap();
    let (one, two) = (world.id(), world.id());
    let locked = client.lock_keys(lock(one, &["a", "b"])).await.unwrap().into_inner();
    let expected = [Some(bytes("1")), None].map(|value| MaybeValue { value });
    assert_eq!(locked.values, expected);

    let mut other = world.client.clone();
    let waiting = tokio::spawn(async move { other.lock_keys(lock(two, &["a"])).await });
    until(|| world.server.lock_waits() == 1).await;
    let commit = CommitRequest {
        id: one,
        read_ts: locked.read_ts,
        reads: reads(&["a", "b"]),
        ..world.put("a", "2")
    };
    client.commit(commit).await.unwrap();
    // It reads the value that it waited for.
    let locked = waiting.await.unwrap().unwrap().into_inner();
    assert_eq!(locked.values[0].value, Some(bytes("2")));
    client.rollback(RollbackRequest { id: two, route: None }).await.unwrap();
    assert_eq!(world.server.holding().sessions, 0);
}

/// It waited for them until their lease had ended.
#[tokio::test(start_paused = true)]
async fn operations_end_the_locks_that_were_taken_under_their_id() {
    let _still = stand_still();
    let world = World::new().await;
    let (mut client, id) = (world.client.clone(), world.id());
    client.lock_keys(lock(id, &["a"])).await.unwrap();
    let put = operation::Action::Put(Write { key: bytes("a"), value: Some(bytes("1")) });
    let operations = vec![Operation { keyspace: "k".into(), action: Some(put) }];
    let asked = ExecuteRequest { id, operations, ..Default::default() };
    let executed = tokio::spawn(async move { client.execute(asked).await });
    until(|| executed.is_finished() || world.server.lock_waits() > 0).await;
    assert_eq!(world.server.holding().sessions, 0);
    executed.await.unwrap().unwrap();
}

/// A commit in several shards fetched the old values of the keys that it only locked.
#[tokio::test(start_paused = true)]
async fn keys_can_be_locked_without_their_values() {
    let _still = stand_still();
    let world = World::new().await;
    let mut client = world.client.clone();
    client.commit(world.put("a", "1")).await.unwrap();
    let (one, two) = (world.id(), world.id());
    let asked = LockKeysRequest { without_values: true, ..lock(one, &["a", "b"]) };
    let locked = client.lock_keys(asked).await.unwrap().into_inner();
    assert_eq!(locked.values, [MaybeValue::default(), MaybeValue::default()]);
    let mut other = world.client.clone();
    let waiting = tokio::spawn(async move { other.lock_keys(lock(two, &["a"])).await });
    until(|| world.server.lock_waits() == 1).await;
    client.rollback(RollbackRequest { id: one, route: None }).await.unwrap();
    assert_eq!(waiting.await.unwrap().unwrap().into_inner().values[0].value, Some(bytes("1")));
}

#[tokio::test(start_paused = true)]
async fn locks_of_who_is_not_heard_of_are_given_up() {
    let _still = stand_still();
    let world = World::new().await;
    let mut client = world.client.clone();
    let id = world.id();
    let locked = client.lock_keys(lock(id, &["a"])).await.unwrap().into_inner();
    let alive = || {
        let transactions = vec![LiveTransaction { id, read_ts: locked.read_ts }];
        KeepAliveRequest { transactions, ..Default::default() }
    };
    for _ in 0..5 {
        tokio::time::advance(Duration::from_secs(8)).await;
        let answer = client.keep_alive(alive()).await.unwrap().into_inner();
        assert_eq!(answer.is_alive, [true]);
    }
    assert_eq!(world.server.holding().sessions, 1);

    // Another client writes the key, and has to wait for the lock.
    let (mut other, put) = (world.client.clone(), world.put("a", "theirs"));
    let waiting = tokio::spawn(async move { other.commit(put).await });
    until(|| world.server.lock_waits() == 1).await;
    tokio::time::advance(Duration::from_secs(11)).await;
    waiting.await.unwrap().unwrap();
    let answer = client.keep_alive(alive()).await.unwrap().into_inner();
    assert_eq!(answer.is_alive, [false]);
    assert_matches!(kind(client.lock_keys(lock(id, &["b"])).await), Kind::Finished(_));
    // The transaction can still commit if the key has not changed.
    let late = CommitRequest {
        id,
        read_ts: locked.read_ts,
        reads: reads(&["a"]),
        ..world.put("a", "mine")
    };
    assert_matches!(kind(client.commit(late).await), Kind::Conflict(_));
}

/// The locks of a node that had failed held the writes at all others up for ten seconds.
#[tokio::test(start_paused = true)]
async fn the_first_lock_call_can_shorten_the_lease() {
    let _still = stand_still();
    let world = World::new().await;
    let mut client = world.client.clone();
    for (leases_ms, lasts) in [([3000, 0], 3), ([0, 3000], 10), ([60_000, 60_000], 10)] {
        let id = world.id();
        for (lease_ms, key) in leases_ms.into_iter().zip(["a", "b"]) {
            client.lock_keys(LockKeysRequest { lease_ms, ..lock(id, &[key]) }).await.unwrap();
        }
        let transactions = vec![LiveTransaction { id, read_ts: 0 }];
        let alive = KeepAliveRequest { transactions, ..Default::default() };
        for (silent, is_alive) in [(lasts - 1, true), (lasts - 1, true), (lasts + 1, false)] {
            tokio::time::advance(Duration::from_secs(silent)).await;
            // The server looks for silent transactions meanwhile.
            for _ in 0..5 {
                client.begin(BeginRequest::default()).await.unwrap();
            }
            assert_eq!(world.server.holding().sessions, usize::from(is_alive), "{leases_ms:?}");
            let answer = client.keep_alive(alive.clone()).await.unwrap().into_inner();
            assert_eq!(answer.is_alive, [is_alive], "{leases_ms:?}");
        }
    }
}

/// Each of its calls got the lock in turn and kept it for a lease, for up to 50 s.
#[tokio::test(start_paused = true)]
async fn the_calls_of_a_frozen_node_leave_the_queue_long_before_those_of_a_client() {
    let _still = stand_still();
    let world = World::new().await;
    let mut client = world.client.clone();
    client.lock_keys(lock(world.id(), &["a"])).await.unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let mut links = Vec::new();
    for is_node in [true, false] {
        let channel = Endpoint::from_shared(address.clone()).unwrap().connect_lazy();
        let mut request = tonic::Request::new(lock(world.id(), &["a"]));
        if is_node {
            request.metadata_mut().insert("holm-handed-on", "1".parse().unwrap());
        }
        tokio::spawn(async move { DatabaseClient::new(channel).lock_keys(request).await });
        let mut near = listener.accept().await.unwrap().0;
        let mut far = TcpStream::connect(world.server.address()).await.unwrap();
        // The link carries nothing more once the call waits.
        tokio::select! {
            ended = tokio::io::copy_bidirectional(&mut near, &mut far) => panic!("{ended:?}"),
            () = until(|| world.server.lock_waits() == links.len() + 1) => {}
        }
        links.push((near, far));
    }
    for _ in 0..8 {
        tokio::time::advance(Duration::from_secs(1)).await;
        for _ in 0..5 {
            client.begin(BeginRequest::default()).await.unwrap();
        }
    }
    assert_eq!(world.server.lock_waits(), 1);
    assert_eq!(world.server.holding().connections, 2);
}

#[tokio::test]
async fn limits_may_be_as_large_as_their_types() {
    let world = World::with(|options| {
        let (limits, time) = (&mut options.limits, std::time::Duration::MAX);
        (limits.lease, limits.idle, limits.patience, limits.ping_every) = (time, time, time, time);
        (limits.requests, limits.connection_window_bytes) = (usize::MAX, u32::MAX);
    });
    let world = world.await;
    let (mut client, id) = (world.client.clone(), world.id());
    client.lock_keys(lock(id, &["a"])).await.unwrap();
    client.commit(CommitRequest { id, ..world.put("a", "1") }).await.unwrap();
    assert_eq!(world.get("a").await.as_deref(), Some("1"));
}

/// A lock call that was delayed or sent twice would block others for a lease.
#[tokio::test]
async fn a_call_that_arrives_when_its_client_has_gone_on_locks_nothing() {
    let world = World::with_endless_leases().await;
    let mut client = world.client.clone();
    let numbered = |id, number| LockKeysRequest { number, ..lock(id, &["a"]) };
    let is_late = async |late| {
        let mut client = world.client.clone();
        matches!(kind(client.lock_keys(late).await), Kind::Finished(_))
    };
    let [committed, rolled_back, never_locked] = [world.id(), world.id(), world.id()];
    let locked = client.lock_keys(numbered(committed, 1)).await.unwrap().into_inner();
    assert!(is_late(numbered(committed, 1)).await);
    let commit = CommitRequest {
        id: committed,
        read_ts: locked.read_ts,
        reads: reads(&["a"]),
        ..world.put("a", "1")
    };
    client.commit(commit).await.unwrap();
    client.lock_keys(numbered(rolled_back, 1)).await.unwrap();
    for id in [rolled_back, never_locked] {
        client.rollback(RollbackRequest { id, route: None }).await.unwrap();
    }
    for id in [committed, rolled_back, never_locked] {
        assert!(is_late(numbered(id, 1)).await && is_late(numbered(id, 0)).await);
    }
    assert_eq!(world.server.holding().sessions, 0);
    // A KeepAlive that is late, too, made the server forget the end.
    for id in [committed, rolled_back, never_locked] {
        let transactions = vec![LiveTransaction { id, read_ts: locked.read_ts }];
        client.keep_alive(KeepAliveRequest { transactions, ..Default::default() }).await.unwrap();
        assert!(is_late(numbered(id, 2)).await);
    }
    // The key is free.
    client.lock_keys(lock(world.id(), &["a"])).await.unwrap();
}

#[tokio::test]
async fn whoever_lost_a_reply_begins_anew_under_the_same_name() {
    let world = World::with_endless_leases().await;
    let (mut client, mut other) = (world.client.clone(), world.client.clone());
    let (holder, id) = (world.id(), world.id());
    client.lock_keys(lock(holder, &["b"])).await.unwrap();
    let first = LockKeysRequest { number: 1, ..lock(id, &["a", "b"]) };
    let waiting = tokio::spawn(async move { other.lock_keys(first).await });
    until(|| world.server.lock_waits() == 1).await;
    // This gives up the place in the queue for `b`.
    let again = LockKeysRequest { number: 2, anew: true, ..lock(id, &["c"]) };
    client.lock_keys(again).await.unwrap();
    client.rollback(RollbackRequest { id: holder, route: None }).await.unwrap();
    assert_matches!(kind(waiting.await.unwrap()), Kind::Finished(_));
    client.lock_keys(lock(world.id(), &["a", "b"])).await.unwrap();
}

#[tokio::test]
async fn whoever_is_not_waited_for_any_more_leaves_the_line_and_lets_go() {
    let world = World::with_endless_leases().await;
    let mut client = world.client.clone();
    let holder = world.id();
    client.lock_keys(lock(holder, &["b"])).await.unwrap();
    // Each call locks its own key and waits for `b`. Half of them reach their deadline, the others
    // are cancelled.
    let (mut waiting, mut late) = (Vec::new(), Vec::new());
    for n in 0..8 {
        let (mut client, own) = (world.client.clone(), format!("own{n}"));
        let mut request = tonic::Request::new(lock(world.id(), &[&own, "b"]));
        if n % 2 == 0 {
            request.set_timeout(Duration::from_millis(1));
            late.push(tokio::spawn(async move { client.lock_keys(request).await }));
        } else {
            waiting.push(tokio::spawn(async move { client.lock_keys(request).await }));
        }
    }
    for call in late {
        let code = call.await.unwrap().unwrap_err().code();
        assert_matches!(code, tonic::Code::DeadlineExceeded | tonic::Code::Cancelled);
    }
    until(|| world.server.lock_waits() == 4).await;
    let (mut other, put) = (world.client.clone(), world.put("b", "never"));
    waiting.push(tokio::spawn(async move {
        drop(other.commit(put).await);
        unreachable!()
    }));
    until(|| world.server.lock_waits() == 5).await;
    waiting.iter().for_each(|call| call.abort());
    until(|| world.server.lock_waits() == 0).await;
    // Only the holder is left: the others neither wait nor hold their own keys.
    assert_eq!(world.server.holding().sessions, 1);
    let own: Vec<String> = (0..8).map(|n| format!("own{n}")).collect();
    let own: Vec<&str> = own.iter().map(|key| &key[..]).collect();
    client.lock_keys(lock(world.id(), &own)).await.unwrap();
    client.rollback(RollbackRequest { id: holder, route: None }).await.unwrap();
    assert_eq!(world.get("b").await, None);
}

#[tokio::test]
async fn two_that_wait_for_each_other_are_told_apart() {
    let world = World::with_endless_leases().await;
    let mut client = world.client.clone();
    let (one, two) = (world.id(), world.id());
    let named = |label: &str, request| LockKeysRequest { label: label.into(), ..request };
    client.lock_keys(named("payroll", lock(one, &["a"]))).await.unwrap();
    client.lock_keys(named(&"ä".repeat(1000), lock(two, &["b"]))).await.unwrap();
    let mut other = world.client.clone();
    let waiting = tokio::spawn(async move { other.lock_keys(lock(one, &["b"])).await });
    until(|| world.server.lock_waits() == 1).await;
    let second = client.lock_keys(lock(two, &["a"])).await;
    assert_matches!(kind(second), Kind::Deadlock(_));
    waiting.await.unwrap().unwrap();

    // An operator sees who waited for which key.
    let mut cluster = ClusterClient::new(world.channel.clone());
    let asked = TransactionsRequest { deadlocks: true, ..Default::default() };
    let listed = cluster.transactions(asked).await.unwrap().into_inner();
    let [ResolvedDeadlock { cycle, .. }] = &listed.deadlocks[..] else { panic!("{listed:?}") };
    let waits = cycle.iter().map(|it| {
        let LockWait { key, holder, label } = it.waits.clone().unwrap();
        (it.id, &it.label[..], key.unwrap().key, holder, label)
    });
    // A label that is too long is cut.
    let cut = "ä".repeat(127);
    let expected = [
        (two, &cut[..], bytes("a"), one, "payroll".to_string()),
        (one, "payroll", bytes("b"), two, cut.clone()),
    ];
    assert_eq!(waits.collect::<Vec<_>>(), expected);
}

#[tokio::test]
async fn a_locked_transaction_moves_on_if_what_it_read_has_not_changed() {
    let world = World::with_endless_leases().await;
    let mut client = world.client.clone();
    let read_ts = world.db.now().raw();
    client.commit(world.put("a", "1")).await.unwrap();
    let after = |reads| LockKeysRequest { read_ts, reads, ..lock(world.id(), &["a"]) };
    let locked = client.lock_keys(after(reads(&["b"]))).await.unwrap().into_inner();
    assert!(locked.read_ts > read_ts && locked.values[0].value == Some(bytes("1")));
    client.lock_keys(lock(world.id(), &[])).await.unwrap();
    let stuck = LockKeysRequest { has_read: true, ..after(Vec::new()) };
    let stuck = LockKeysRequest { keys: lock(None, &["c"]).keys, ..stuck };
    client.commit(world.put("c", "1")).await.unwrap();
    assert_matches!(kind(client.lock_keys(stuck).await), Kind::Conflict(_));
}

/// The holder may need another lock, and a thread, before it releases the lock that others wait
/// for.
#[tokio::test]
async fn those_who_wait_for_a_lock_take_no_place_that_its_holder_needs() {
    let world = World::with(|options| {
        options.limits.lease = Duration::MAX;
        options.limits.waiting_threads = 1;
    })
    .await;
    let mut client = world.client.clone();
    let holder = world.id();
    client.lock_keys(lock(holder, &["a"])).await.unwrap();
    let mut waiting = Vec::new();
    for n in 0..16 {
        let (mut client, lock, put) =
            (client.clone(), lock(world.id(), &["a"]), world.put("a", ""));
        waiting.push(tokio::spawn(async move {
            match n {
                0 => client.commit(put).await.map(drop),
                _ => client.lock_keys(lock).await.map(drop),
            }
        }));
    }
    until(|| world.server.lock_waits() == 16).await;
    // A further call is rejected and keeps its locks. Free keys can still be locked.
    let late = world.id();
    client.lock_keys(lock(late, &["c"])).await.unwrap();
    assert_matches!(kind(client.lock_keys(lock(late, &["a"])).await), Kind::Busy(_));
    assert_eq!(world.server.holding().sessions, 17);
    client.lock_keys(lock(holder, &["b"])).await.unwrap();
    client.rollback(RollbackRequest { id: holder, route: None }).await.unwrap();
    until(|| world.server.lock_waits() < 16).await;
    waiting.iter().for_each(|call| call.abort());
}
