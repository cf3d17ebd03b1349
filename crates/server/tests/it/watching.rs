//! Watches over the network.

use std::time::Duration;

use protocol::v1::*;
use tonic::transport::Endpoint;

use crate::world::{World, bytes, stand_still, writes};

fn follow(after: u64) -> WatchRequest {
    let range = Some(KeyRange { start: bytes("a"), end: Some(bytes("b")) });
    WatchRequest { keyspace: "k".into(), range, after, ..Default::default() }
}

#[tokio::test]
async fn changes_arrive_in_order_and_a_later_feed_goes_on_without_a_gap() {
    let world = World::new().await;
    let mut client = world.client.clone();
    let mut feed = client.watch(follow(0)).await.unwrap().into_inner();
    let beginning = feed.message().await.unwrap().unwrap();
    assert_eq!((beginning.ts, beginning.changes.len()), (world.db.now().raw(), 0));
    let mut expected = Vec::new();
    for n in 0..50 {
        let value = n.to_string();
        let rows = [("a1", Some(&value[..])), ("a2", None), ("b", Some(&value))];
        let commit = CommitRequest { id: world.id(), writes: writes(&rows), ..Default::default() };
        expected.push((client.commit(commit).await.unwrap().into_inner().commit_ts, value));
    }
    for (ts, value) in &expected[..20] {
        let told = feed.message().await.unwrap().unwrap();
        let changes = writes(&[("a1", Some(value)), ("a2", None)]).remove(0).writes;
        assert_eq!((told.ts, told.changes), (*ts, changes));
    }
    drop(feed);
    let mut feed = client.watch(follow(expected[19].0)).await.unwrap().into_inner();
    // The feed may start anywhere before the next change.
    let begin = feed.message().await.unwrap().unwrap().ts;
    assert!((expected[19].0..expected[20].0).contains(&begin));
    for (ts, _) in &expected[20..] {
        assert_eq!(feed.message().await.unwrap().unwrap().ts, *ts);
    }
}

#[tokio::test(start_paused = true)]
async fn who_follows_a_quiet_range_is_told_how_far_it_has_come() {
    let _still = stand_still();
    let world = World::new().await;
    let mut client = world.client.clone();
    let mut feed = client.watch(follow(0)).await.unwrap().into_inner();
    feed.message().await.unwrap().unwrap();
    let ts = client.commit(world.put("c", "elsewhere")).await.unwrap().into_inner().commit_ts;
    // The first tick of the clock comes at once.
    let told = tokio::select! {
        told = feed.message() => told.unwrap().unwrap(),
        never = tick() => never,
    };
    assert_eq!((told.ts, told.changes.len()), (ts, 0));
}

/// Changes for clients that do not read are held once, in the history, and not for each client.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_follows_and_does_not_read_holds_little_and_misses_nothing() {
    const CHANGES: u64 = 3000;
    let world = World::new().await;
    let endpoint = Endpoint::new(format!("http://{}", world.server.address())).unwrap();
    let narrow = endpoint.initial_stream_window_size(65_535).initial_connection_window_size(65_535);
    let mut feeds = Vec::new();
    for _ in 0..8 {
        let mut client = database_client::DatabaseClient::new(narrow.connect().await.unwrap());
        let mut feed = client.watch(follow(0)).await.unwrap().into_inner();
        feed.message().await.unwrap().unwrap();
        feeds.push(feed);
    }
    let keyspace = world.db.keyspace("k").unwrap();
    let mut written = Vec::new();
    for n in 0..CHANGES {
        let mut txn = world.db.transaction().durability(holm::Durability::None).begin();
        txn.put(&keyspace, format!("a{n}"), vec![7; 4096]).unwrap();
        written.push(txn.commit().unwrap().raw());
        // 12 MB are written, and each of the eight watches has to send them.
        assert!(world.server.holding().response_bytes < 4 << 20);
    }
    world.db.sync().unwrap();
    for mut feed in feeds {
        let mut told = Vec::new();
        while told.len() < written.len() {
            let next = feed.message().await.unwrap().unwrap();
            if !next.changes.is_empty() {
                told.push(next.ts);
            }
        }
        assert_eq!(told, written);
    }
}

/// The client stops while its watch waits for changes, as one does that keeps up with them.
#[tokio::test(start_paused = true)]
async fn who_stops_reading_keeps_old_versions_for_a_while_only() {
    let _still = stand_still();
    let world = World::on(holm::Options::new().retention(Duration::ZERO), |_| {}).await;
    let endpoint = Endpoint::new(format!("http://{}", world.server.address())).unwrap();
    let narrow = endpoint.initial_stream_window_size(65_535).initial_connection_window_size(65_535);
    let mut client = database_client::DatabaseClient::new(narrow.connect().await.unwrap());
    let mut feed = client.watch(follow(0)).await.unwrap().into_inner();
    feed.message().await.unwrap().unwrap();
    let value = "v".repeat(4096);
    for _ in 0..400 {
        world.client.clone().commit(world.put("a", &value)).await.unwrap();
    }
    let versions = || {
        let keyspace = world.db.keyspace("k").unwrap();
        world.db.transact(|txn| txn.put(&keyspace, "c", "later")).unwrap();
        world.db.flush().unwrap();
        world.db.compact().unwrap();
        world.db.stats().engine.levels.iter().map(|level| level.entries).sum::<u64>()
    };
    assert!(versions() > 100);
    for _ in 0..70 {
        tokio::time::advance(Duration::from_secs(1)).await;
    }
    assert!(versions() < 20);
}

/// Four such clients kept all memory for answers.
#[tokio::test(start_paused = true)]
async fn who_stops_reading_in_a_large_commit_keeps_it_for_a_while_only() {
    let _still = stand_still();
    let world = World::with(|options| options.limits.ping_every = Duration::MAX).await;
    let endpoint = Endpoint::new(format!("http://{}", world.server.address())).unwrap();
    let narrow = endpoint.initial_stream_window_size(65_535).initial_connection_window_size(65_535);
    let client = database_client::DatabaseClient::new(narrow.connect().await.unwrap());
    let mut client = client.max_decoding_message_size(usize::MAX);
    let mut paused = client.watch(follow(0)).await.unwrap().into_inner();
    let begin = paused.message().await.unwrap().unwrap().ts;
    let keyspace = world.db.keyspace("k").unwrap();
    let put =
        |txn: &mut holm::Transaction, n| txn.put(&keyspace, format!("a{n}"), vec![7; 4 << 20]);
    world.db.transact(|txn| (0..3).try_for_each(|n| put(txn, n))).unwrap();
    let is_held = || world.server.holding().response_bytes > 8 << 20;
    while !is_held() {
        tokio::task::yield_now().await;
    }
    let mut seconds = 0;
    while is_held() && seconds < 600 {
        tokio::time::advance(Duration::from_secs(1)).await;
        seconds += 1;
    }
    assert!((60..600).contains(&seconds), "{seconds}");
    drop(paused);
    let mut again = client.watch(follow(begin)).await.unwrap().into_inner();
    again.message().await.unwrap().unwrap();
    assert_eq!(again.message().await.unwrap().unwrap().changes.len(), 3);
}

/// Advances simulated time, a second at a time, for ever.
async fn tick() -> ! {
    loop {
        tokio::time::advance(Duration::from_secs(1)).await;
    }
}
