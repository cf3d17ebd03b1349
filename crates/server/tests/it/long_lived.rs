//! Transactions that last longer than the retention.

use std::sync::Arc;
use std::time::Duration;

use env::ManualClock;
use holm::{Environment, Options, Timestamp};
use protocol::v1::*;

use crate::world::{Directory, World, stand_still, until};

async fn open() -> (World, Arc<ManualClock>) {
    let (directory, clock) = (Directory::new(), Arc::new(ManualClock::new(0)));
    let environment = Environment { clock: clock.clone(), ..Environment::system() };
    let db = Options::new().open_in(environment, &directory.0).unwrap();
    (World::of(db, directory, |_| {}).await, clock)
}

/// Lets seconds pass for the leases, and hours for the database.
async fn pass(world: &World, clock: &ManualClock, seconds: u64) {
    tokio::time::advance(Duration::from_secs(seconds)).await;
    for _ in 0..5 {
        world.client.clone().commit(world.put("other", "1")).await.unwrap();
        clock.advance(3_600_000);
        world.db.maintain();
    }
}

async fn is_alive(world: &World, id: Option<TxnId>, read_ts: Timestamp) -> bool {
    let transactions = vec![LiveTransaction { id, read_ts: read_ts.raw() }];
    let alive = KeepAliveRequest { transactions, ..Default::default() };
    world.client.clone().keep_alive(alive).await.unwrap().into_inner().is_alive[0]
}

#[tokio::test(start_paused = true)]
async fn a_reader_may_be_silent_for_a_minute() {
    let _still = stand_still();
    let (world, clock) = open().await;
    let (id, read_ts) = (world.id(), world.db.now());
    assert!(is_alive(&world, id, read_ts).await);
    for (more_seconds, goes_on) in [(50, true), (50, true), (70, false)] {
        pass(&world, &clock, 13).await;
        assert_eq!(world.server.holding().sessions, 0, "a stop would wait for it");
        pass(&world, &clock, more_seconds).await;
        assert_eq!(world.db.at(read_ts).is_ok(), goes_on);
        assert_eq!(is_alive(&world, id, read_ts).await, goes_on);
    }
}

/// Its session was removed with its past, which the next report could no longer get.
#[tokio::test(start_paused = true)]
async fn a_transaction_keeps_its_past_when_it_loses_its_locks() {
    let _still = stand_still();
    let (world, clock) = open().await;
    let ([holder, waiter], read_ts) = ([world.id(), world.id()], world.db.now());
    let lock = |id| {
        let keys = vec![Keys { keyspace: "k".into(), keys: vec!["a".into()] }];
        let mut client = world.client.clone();
        async move { client.lock_keys(LockKeysRequest { id, keys, ..Default::default() }).await }
    };
    lock(holder).await.unwrap();
    assert!(is_alive(&world, waiter, read_ts).await);
    let waiting = tokio::spawn(lock(waiter));
    until(|| world.server.lock_waits() == 1).await;
    waiting.abort();
    until(|| world.server.lock_waits() == 0).await;
    pass(&world, &clock, 1).await;
    assert!(is_alive(&world, holder, read_ts).await && world.db.at(read_ts).is_ok());

    pass(&world, &clock, 13).await;
    assert!(!is_alive(&world, holder, read_ts).await);
    pass(&world, &clock, 40).await;
    pass(&world, &clock, 40).await;
    assert!(world.db.at(read_ts).is_ok(), "the lease is over, and the client is there");
    pass(&world, &clock, 70).await;
    assert!(world.db.at(read_ts).is_err());
}

/// A lock moves the read timestamp beyond the start of the id.
#[tokio::test(start_paused = true)]
async fn a_transaction_commits_under_an_id_from_before_its_reads() {
    let _still = stand_still();
    let (world, clock) = open().await;
    let commit = world.put("a", "1");
    let read_ts = world.db.put(&world.db.keyspace("k").unwrap(), "b", "1").unwrap();
    assert!(is_alive(&world, commit.id, read_ts).await);
    pass(&world, &clock, 1).await;
    world.client.clone().commit(commit).await.unwrap();
}

/// The refusal of the first one ended the report, so the second one lost its locks.
#[tokio::test(start_paused = true)]
async fn a_full_server_renews_the_leases_behind_a_reader_that_it_refuses() {
    let _still = stand_still();
    let world = World::with(|options| options.limits.sessions = 1).await;
    let [reader, holder] = [world.id(), world.id()];
    let keys = vec![Keys { keyspace: "k".into(), keys: vec!["a".into()] }];
    let lock = LockKeysRequest { id: holder, keys, ..Default::default() };
    world.client.clone().lock_keys(lock).await.unwrap();
    let read_ts = world.db.now();
    let both = [reader, holder].map(|id| LiveTransaction { id, read_ts: read_ts.raw() });
    for _ in 0..30 {
        tokio::time::advance(Duration::from_secs(1)).await;
        let report = KeepAliveRequest { transactions: both.into(), ..Default::default() };
        let refused = world.client.clone().keep_alive(report).await.unwrap_err();
        assert_eq!(refused.code(), tonic::Code::ResourceExhausted);
    }
    assert!(is_alive(&world, holder, read_ts).await);
}
