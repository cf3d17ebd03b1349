//! Shutdown of a server.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use env::SimDisk;
use holm::{Environment, Options};
use protocol::v1::error::Kind;
use protocol::v1::*;
use server::{Server, ServerOptions};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::world::{World, connect, kind, stand_still, until};

/// Advances simulated time in steps, in which all tasks can run.
async fn pass(time: Duration) {
    let end = Instant::now() + time;
    while Instant::now() < end {
        tokio::time::advance(Duration::from_millis(20)).await;
        for _ in 0..20 {
            tokio::task::yield_now().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_transaction_that_runs_may_end_and_a_new_one_is_refused() {
    let still = stand_still();
    let world = World::new().await;
    let mut client = world.client.clone();
    let read_ts = client.begin(BeginRequest::default()).await.unwrap().into_inner().read_ts;
    let commit = CommitRequest { read_ts, has_read: true, ..world.put("a", "1") };
    let (id, mut health) = (world.id(), HealthClient::new(connect(&world.server).await));
    // The empty service name stands for the whole server.
    let all_are = async |health: &mut HealthClient<_>, expected: ServingStatus| {
        for service in ["holm.v1.Database", ""].map(String::from) {
            let asked = HealthCheckRequest { service: service.clone() };
            let is = health.check(asked).await.unwrap().into_inner().status();
            assert_eq!(is, expected, "{service:?}");
        }
    };
    all_are(&mut health, ServingStatus::Serving).await;

    let World { db, server, directory, .. } = world;
    let mut ready = server.readiness();
    assert!(*ready.borrow_and_update());
    let draining = tokio::spawn(server.drain(Duration::from_secs(60)));
    ready.changed().await.unwrap();
    all_are(&mut health, ServingStatus::NotServing).await;
    assert_matches!(kind(client.begin(BeginRequest::default()).await), Kind::NotLeader(_));
    // The transaction may still open an existing keyspace, even with `create` set.
    let keyspace =
        |name: &str| OpenKeyspaceRequest { name: name.into(), create: true, ..Default::default() };
    client.open_keyspace(keyspace("k")).await.unwrap();
    assert_matches!(kind(client.open_keyspace(keyspace("new")).await), Kind::NotLeader(_));
    // A backup ends with a hold.
    let (name, from_ts) = ("backup".into(), read_ts);
    client.set_hold(SetHoldRequest { id, name, from_ts, ..Default::default() }).await.unwrap();
    // The client pauses for a while.
    pass(Duration::from_secs(2)).await;
    let commit_ts = client.commit(commit).await.unwrap().into_inner().commit_ts;
    drop((db, still));
    draining.await.unwrap().unwrap();
    // The directory is free, and has all data.
    let db = Options::new().open(&directory.0).unwrap();
    assert_eq!(db.get(&db.keyspace("k").unwrap(), "a").unwrap().unwrap(), "1");
    assert!(db.now().raw() >= commit_ts);
    let recovery = db.stats().recovery;
    assert!(recovery.clean && recovery.replayed == 0);
}

#[tokio::test(start_paused = true)]
async fn a_transaction_that_its_client_names_is_waited_for_until_it_ends() {
    let still = stand_still();
    let world = World::new().await;
    let mut client = world.client.clone();
    let read_ts = client.begin(BeginRequest::default()).await.unwrap().into_inner().read_ts;
    let id = world.id();
    let World { db, server, .. } = world;
    let draining = tokio::spawn(server.drain(Duration::from_secs(60)));
    for _ in 0..5 {
        let alive = KeepAliveRequest {
            transactions: vec![LiveTransaction { id, read_ts }],
            ..Default::default()
        };
        client.keep_alive(alive).await.unwrap();
        pass(Duration::from_secs(5)).await;
    }
    client.rollback(RollbackRequest { id, route: None }).await.unwrap();
    drop((db, still));
    draining.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn nobody_is_waited_for_who_has_left() {
    let world = World::new().await;
    world.get("a").await;
    let World { db, server, client, channel, admin, .. } = world;
    drop((db, client, channel, admin));
    until(|| server.holding().connections == 0).await;
    let before = Instant::now();
    server.drain(Duration::from_secs(60)).await.unwrap();
    assert!(before.elapsed() < Duration::from_secs(1), "of virtual time");
}

/// Simulated time stands still while others run, so that waiting is noticed.
#[tokio::test(start_paused = true)]
async fn calls_that_only_listen_and_quiet_connections_are_not_waited_for() {
    let world = World::new().await;
    let watch = WatchRequest { keyspace: "k".into(), ..Default::default() };
    let mut feed = world.client.clone().watch(watch).await.unwrap().into_inner();
    feed.message().await.unwrap().unwrap();
    let mut health = HealthClient::new(connect(&world.server).await);
    let mut healths = Vec::new();
    for (service, status) in [
        ("", ServingStatus::Serving),
        ("livez", ServingStatus::Serving),
        ("other", ServingStatus::ServiceUnknown),
    ] {
        let asked = HealthCheckRequest { service: service.into() };
        let mut changes = health.watch(asked).await.unwrap().into_inner();
        assert_eq!(changes.message().await.unwrap().unwrap().status(), status);
        healths.push(changes);
    }
    // One connection without any data, and one that does not answer.
    let _silent = TcpStream::connect(world.server.address()).await.unwrap();
    let mut deaf = TcpStream::connect(world.server.address()).await.unwrap();
    deaf.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    until(|| world.server.holding().connections == 4).await;
    deaf.read_exact(&mut [0; 9]).await.unwrap();

    let World { db, server, .. } = world;
    drop(db);
    let before = Instant::now();
    server.drain(Duration::from_secs(60)).await.unwrap();
    assert!(before.elapsed() < Duration::from_secs(5), "{:?}", before.elapsed());
    let ended = feed.message().await.unwrap_err();
    assert_matches!(kind(Err::<(), _>(ended)), Kind::NotLeader(_));
    let said = healths[0].message().await.unwrap().unwrap();
    assert_eq!(said.status(), ServingStatus::NotServing);
    for mut changes in healths {
        assert_eq!(changes.message().await.unwrap_err().code(), tonic::Code::Unavailable);
    }
}

/// Like a scan behind a pager that is left open.
#[tokio::test(start_paused = true)]
async fn a_scan_whose_client_takes_nothing_is_not_waited_for() {
    let world = World::new().await;
    let keyspace = world.db.keyspace("k").unwrap();
    let mut txn = world.db.begin();
    for n in 0..40 {
        txn.put(&keyspace, format!("{n:02}"), vec![7; 1 << 20]).unwrap();
    }
    txn.commit().unwrap();
    let scan = ScanRequest { keyspace: "k".into(), ..Default::default() };
    let mut rows = world.client.clone().scan(scan).await.unwrap().into_inner();
    rows.message().await.unwrap().unwrap();
    let World { db, server, .. } = world;
    drop(db);
    let before = Instant::now();
    server.drain(Duration::from_secs(60)).await.unwrap();
    assert!(before.elapsed() < Duration::from_secs(10), "{:?}", before.elapsed());
    while let Ok(more) = rows.message().await {
        assert!(more.is_some(), "the rest is missing without an error");
    }
}

#[tokio::test]
async fn whoever_does_not_leave_is_cut_off() {
    let world = World::new().await;
    let mut client = world.client.clone();
    let watch = WatchRequest { keyspace: "k".into(), ..Default::default() };
    let mut feed = client.watch(watch).await.unwrap().into_inner();
    feed.message().await.unwrap().unwrap();
    let World { db, server, directory, .. } = world;
    drop(db);
    server.shutdown().await.unwrap();
    assert!(feed.message().await.is_err());
    Options::new().open(&directory.0).unwrap();
}

/// The flush that saves time at the next start failed, and the log was then never closed.
#[tokio::test]
async fn a_full_disk_keeps_nobody_from_ending_in_order() {
    let disk = SimDisk::new();
    let open = || {
        let environment = Environment { disk: Arc::new(disk.clone()), ..Environment::system() };
        Options::new().open_in(environment, "db").unwrap()
    };
    let db = open();
    db.put(&db.keyspace("k").unwrap(), "a", "1").unwrap();
    let options = ServerOptions::new().address("127.0.0.1:0".parse().unwrap());
    let server = Server::start(db, options).await.unwrap();
    // Too small even after the reserved space is released.
    disk.set_capacity_bytes(0);
    server.shutdown().await.unwrap();

    disk.set_capacity_bytes(u64::MAX);
    let db = open();
    let recovery = db.stats().recovery;
    assert!(recovery.clean && recovery.replayed > 0, "{recovery:?}");
    assert_eq!(db.get(&db.keyspace("k").unwrap(), "a").unwrap().unwrap(), "1");
}
