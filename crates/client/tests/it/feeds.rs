//! Watches with a time limit, and watches that are stopped, on all kinds of databases.

use std::assert_matches;
use std::time::Duration;

use holm_client::{Database, Error, WatchFrom};
use tokio_stream::StreamExt;

use crate::given_up::at_once;
use crate::world::{Target, World, everywhere};

const HOUR: Duration = Duration::from_secs(3600);

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_has_a_time_limit_and_can_be_stopped() {
    everywhere(|db: Database| async move {
        let rows = db.keyspace("rows").await.unwrap();
        let mut watch = db.watch(&rows, .., WatchFrom::Now).await.unwrap();
        assert_eq!(watch.next_change_within(Duration::ZERO).await.unwrap(), None);
        let (ts, next) = tokio::join!(db.put(&rows, "a", "1"), watch.next_change_within(HOUR));
        let ts = ts.unwrap();
        assert_eq!(next.unwrap().unwrap().ts, ts);

        let stopper = watch.stopper();
        let stopping = async { stopper.stop() };
        let (next, ()) = tokio::join!(watch.next_change(), stopping);
        assert_matches!(next, Err(Error::Stopped));
        db.put(&rows, "a", "2").await.unwrap();
        assert_matches!(watch.next_change_within(HOUR).await, Err(Error::Stopped));
        // A new watch continues at the position of the old one.
        let from = WatchFrom::After(watch.position());
        let watch = db.watch(&rows, .., from).await.unwrap();
        let stopper = watch.stopper();
        let mut changes = watch.into_stream();
        let set = changes.next().await.unwrap().unwrap();
        assert_eq!(set.changes[0].value.as_deref(), Some(&b"2"[..]));
        stopper.stop();
        assert!(changes.next().await.is_none() && changes.next().await.is_none());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_that_is_stopped_takes_no_change_with_it() {
    everywhere(|db: Database| async move {
        let rows = db.keyspace("rows").await.unwrap();
        let mut watch = db.watch(&rows, .., WatchFrom::Now).await.unwrap();
        let ts = db.put(&rows, "a", "1").await.unwrap();
        watch.stopper().stop();
        for _ in 0..3 {
            assert_matches!(watch.next_change_until(ts).await, Err(Error::Stopped));
        }
        assert!(watch.position() < ts);
    })
    .await;
}

/// It stayed at the last change, where a server moves it.
#[tokio::test]
async fn a_wait_that_is_given_up_moves_the_position_in_a_directory() {
    let world = World::new(Target::Embedded).await;
    let rows = world.client.keyspace("rows").await.unwrap();
    let mut watch = world.client.watch(&rows, "a".."b", WatchFrom::Now).await.unwrap();
    let quiet = world.client.put(&rows, "c", "1").await.unwrap();
    assert_eq!(watch.next_change_within(Duration::ZERO).await.unwrap(), None);
    assert_eq!(watch.position(), quiet);
}

/// On one thread, nothing comes from the server between the two polls.
#[tokio::test]
async fn a_stop_ends_a_wait_while_the_server_is_silent() {
    let world = World::new(Target::Server).await;
    let rows = world.client.keyspace("rows").await.unwrap();
    let mut watch = world.client.watch(&rows, .., WatchFrom::Now).await.unwrap();
    let stopper = watch.stopper();
    let mut next = std::pin::pin!(watch.next_change_until(watch.position().next()));
    assert!(at_once(&mut next).await.is_none());
    stopper.stop();
    assert_matches!(at_once(next).await, Some(Err(Error::Stopped)));
}

/// Each call began to open the stream anew.
#[tokio::test(flavor = "multi_thread")]
async fn a_watch_that_is_never_waited_for_gets_its_stream() {
    everywhere(|db: Database| async move {
        let rows = db.keyspace("rows").await.unwrap();
        let mut watch = db.watch(&rows, .., WatchFrom::Now).await.unwrap();
        let ts = db.put(&rows, "a", "1").await.unwrap();
        // This call needs a stream of another kind.
        let mut calls = 0;
        let set = loop {
            match at_once(watch.next_change_until(ts)).await {
                Some(set) => break set.unwrap().unwrap(),
                None => _ = db.get(&rows, "a").await.unwrap(),
            }
            calls += 1;
            assert!(calls < 3000, "the change never comes");
        };
        assert_eq!(set.ts, ts);
    })
    .await;
}

/// Another leader may have committed before that time, and the client would resume behind it.
#[tokio::test(flavor = "multi_thread")]
async fn a_position_is_told_only_by_a_leader_that_is_confirmed() {
    let world = World::new(Target::Group).await;
    let (db, group) = (&world.client, world.group.as_ref().unwrap());
    let rows = db.keyspace("rows").await.unwrap();
    let mut watch = db.watch(&rows, "a".."b", WatchFrom::Now).await.unwrap();
    let before = db.put(&rows, "z", "1").await.unwrap();
    assert_eq!(watch.next_change_until(before).await.unwrap(), None);
    group.pause(true);
    let passed = group.shard.last_issued().next();
    group.shard.pass(passed);
    // However long this takes, the position stays.
    assert_eq!(watch.next_change_within(Duration::from_millis(200)).await.unwrap(), None);
    assert!(watch.position() < passed);
    group.pause(false);
    assert_eq!(watch.next_change_until(passed).await.unwrap(), None);
    drop(watch);
    world.end().await;
}
