//! Long keys in errors, many watches of one client, and the size of its futures.

use std::assert_matches;

use holm_client::{Batch, Error, KeyRange, KeyspaceOptions, Options, Touched, WatchFrom, limits};
use server::Server;

use crate::world::{Target, World, local};

/// Keys of this length do not fit into HTTP headers.
#[tokio::test(flavor = "multi_thread")]
async fn a_conflict_over_a_long_key_is_a_conflict() {
    for target in [Target::Embedded, Target::Server] {
        let world = World::new(target).await;
        let db = &world.client;
        let rows = db.keyspace("rows").await.unwrap();
        for (len, byte) in [(10, b'k'), (1800, 0), (12_000, b'k'), (limits::KEY_BYTES_MAX, 0xff)] {
            // The other keys have the same beginning.
            let key_of = |last: u8| [vec![byte; len - 1], vec![last]].concat();
            let (key, range) = (key_of(b'5'), KeyRange::from(key_of(b'3')..key_of(b'7')));
            for touched in [Touched::Wrote, Touched::Read, Touched::Scanned(range.clone())] {
                let mut txn = db.transaction().snapshot_isolation().begin();
                if touched != Touched::Wrote {
                    txn = db.begin();
                }
                txn.get(&rows, "other").await.unwrap();
                txn.put(&rows, key_of(b'6'), "mine").unwrap();
                match &touched {
                    Touched::Wrote => txn.put(&rows, &key, "mine").unwrap(),
                    Touched::Read => drop(txn.get(&rows, &key).await.unwrap()),
                    Touched::Scanned(range) => {
                        txn.scan(&rows, range.clone()).collect().await.unwrap();
                    }
                }
                db.put(&rows, &key, "theirs").await.unwrap();
                let error = txn.commit().await.unwrap_err();
                let Error::Conflict(conflict) = &error else {
                    panic!("{len}, {touched:?}: {error}")
                };
                assert_eq!(conflict.touched, touched);
                if len <= 1800 || !matches!(touched, Touched::Scanned(_)) {
                    assert_eq!(conflict.key, key);
                }
                let (said, size) = (error.to_string(), format!("({len} bytes)"));
                assert!(said.len() < 700 && (len < 60 || said.contains(&size)), "{said}");
            }
            let wrong = db.execute(Batch::new().add(&rows, &key, 1)).await.unwrap_err();
            assert_matches!(&wrong, Error::WrongValue { key: named, .. } if *named == key);
        }
        drop(rows);
        world.end().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_range_with_more_keys_than_a_transaction_holds_is_not_deleted_in_part() {
    let world = World::new(Target::Server).await;
    let (db, local) = (&world.client, world.db.keyspace("rows").unwrap());
    let rows = db.keyspace("rows").await.unwrap();
    let key = |n: usize| format!("{n:05}{}", "k".repeat(limits::KEY_BYTES_MAX - 5));
    let count = limits::TRANSACTION_BYTES_MAX / limits::KEY_BYTES_MAX + 100;
    (0..count).for_each(|n| _ = world.db.put(&local, key(n), "value").unwrap());
    let mut txn = world.db.begin();
    assert_matches!(txn.delete_range(&local, ..), Err(Error::TooLarge { .. }));
    assert!(txn.get(&local, key(0)).unwrap().is_some());
    drop(txn);
    let mut txn = db.begin();
    // Scans skip the deleted head from here on, and must not skip what is taken back.
    txn.delete(&rows, key(0)).unwrap();
    assert_matches!(txn.delete_range(&rows, ..).await, Err(Error::TooLarge { .. }));
    assert_eq!(txn.delete_range(&rows, .."00003").await.unwrap(), 2);
    txn.commit().await.unwrap();
    assert!(db.get(&rows, key(2)).await.unwrap().is_none());
    assert_eq!(db.get(&rows, key(3)).await.unwrap().unwrap(), "value");
    drop((rows, local));
    world.end().await;
}

/// A server's client did not count the buckets, so the commit failed instead of the last put.
#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_in_a_hashed_keyspace_is_full_at_the_same_put_everywhere() {
    for target in [Target::Embedded, Target::Server] {
        let world = World::new(target).await;
        let db = &world.client;
        let rows = db.keyspace_with("rows", KeyspaceOptions::new().hashed(4)).await.unwrap();
        // With its key, each row counts as a 64th of the limit.
        let value = vec![7; limits::TRANSACTION_BYTES_MAX / 64 - 8];
        let mut txn = db.begin();
        let empty = txn.savepoint();
        txn.put(&rows, "taken back", "").unwrap();
        txn.rollback_to(empty).unwrap();
        (0..64).for_each(|key: u8| txn.put(&rows, [key], &value).unwrap());
        let refused = txn.put(&rows, "", "").unwrap_err();
        assert_matches!(refused, Error::TooLarge { bytes, limit, .. } if bytes == limit + 7);
        drop((txn, rows));
        world.end().await;
    }
}

/// A program may watch a range for each of its users.
#[tokio::test(flavor = "multi_thread")]
async fn more_watches_than_a_connection_has_room_for_take_others() {
    let world = World::new(Target::Embedded).await;
    let mut options = local(0);
    options.limits.streams_per_connection = 100;
    options.limits.watches = 250;
    let server = Server::start(world.db.clone(), options).await.unwrap();
    let db = Options::new().open(&format!("holm://{}", server.address())).await.unwrap();
    let rows = db.keyspace("rows").await.unwrap();
    let mut watches = Vec::new();
    for user in 0..250 {
        let range = KeyRange::prefix(format!("{user:03}").as_bytes());
        watches.push(db.watch(&rows, range, WatchFrom::Now).await.unwrap());
    }
    db.put(&rows, "249", "1").await.unwrap();
    assert_eq!(watches[249].next_change().await.unwrap().changes.len(), 1);
    // The server has no room for another watch, and says so.
    let Err(error) = db.watch(&rows, .., WatchFrom::Now).await else { panic!() };
    assert!(error.to_string().contains("250 watches"), "{error}");
    drop((watches, rows, db));
    server.shutdown().await.unwrap();
    world.end().await;
}

/// They are copied into the futures of programs, and compiled again with each of those.
#[tokio::test]
async fn the_futures_of_calls_are_small() {
    let world = World::new(Target::Embedded).await;
    let db = &world.client;
    let rows = db.keyspace("rows").await.unwrap();
    let (txn, mut other) = (db.begin(), db.begin());
    let sizes = [
        size_of_val(&db.get(&rows, "a")),
        size_of_val(&db.snapshot()),
        size_of_val(&txn.get(&rows, "a")),
        size_of_val(&other.delete_range(&rows, ..)),
    ];
    assert!(sizes.iter().all(|bytes| *bytes <= 512), "{sizes:?}");
}
