//! Hashed keyspaces, on a cluster of real processes: programs notice no difference to one in order.

use std::collections::BTreeSet;
use std::time::Duration;

use holm_client::{Answer, Batch, Database, Error, KeyRange, Keyspace, WatchFrom};

use crate::bed::Bed;
use crate::cluster::{PATIENCE, three, wait_for};
use crate::sharded::leaders;

/// Shards of 64 buckets on three nodes.
const SHARDS: usize = 8;

fn key(n: u32) -> String {
    format!("2026-11-25T10:{:02}:{:02}", n / 60, n % 60)
}

#[test]
fn rising_keys_are_written_on_all_nodes_and_read_in_order() {
    let bed = Bed::new();
    let nodes = three(&bed);
    let urls = nodes.each_ref().map(|node| node.url());
    let create = ["keyspaces", "create", "events", "--hash", "64"];
    let said = bed.ok(&[&["--db", &urls[1]][..], &create].concat());
    assert_eq!(said, "events is created\nits 64 buckets are in 8 shards\n");
    let again = bed.ok(&[&["--db", &urls[2]][..], &create].concat());
    assert_eq!(again, "events was there already\nits 64 buckets are in 8 shards\n");
    // All nodes take part: each leads some of the shards, but for the first one.
    wait_for(|| {
        let leaders = leaders(&bed, &nodes[0], SHARDS + 1);
        let led_by: BTreeSet<_> = leaders[1..].iter().copied().collect();
        if led_by.len() == 3 { Ok(()) } else { Err(leaders.into()) }
    });

    let rows: String = (0..400).map(|n| format!("{}\t{n}\n", key(n))).collect();
    std::fs::write(bed.path.join("rows.tsv"), format!("key\tvalue\n{rows}")).unwrap();
    let events = |url: &str, rest: &[&str]| {
        bed.ok(&[&["--db", url, "--keyspace", "events"][..], rest].concat())
    };
    events(&urls[0], &["import", "rows.tsv"]);
    let reversed: String = rows.split_inclusive('\n').rev().collect();
    for url in &urls {
        assert_eq!(events(url, &["scan"]), rows);
        assert_eq!(events(url, &["scan", "--reverse"]), reversed);
        let part: String = rows.split_inclusive('\n').skip(98).take(105).collect();
        assert_eq!(events(url, &["scan", &key(98), "--limit", "105"]), part);
        assert_eq!(events(url, &["get", &key(7)]), "7\n");
    }
    // A shard that begins in the middle of a bucket.
    let said = events(&urls[0], &["cluster", "split", &key(200)]);
    assert!(said.contains(&format!("begins with events/{}", key(200))), "{said}");
    let listed = bed.ok(&["--db", &urls[0], "cluster", "shards"]);
    assert!(listed.contains("events/ in bucket 56"), "{listed}");
    assert!(listed.contains(&format!("events/{} in bucket", key(200))), "{listed}");
    let again = bed.ok(&[&["--db", &urls[0]][..], &create].concat());
    assert_eq!(again, "events was there already\nits 64 buckets are in 9 shards\n");
    assert_eq!(events(&urls[2], &["scan"]), rows);
    assert_eq!(events(&urls[1], &["export", "-"]).lines().count(), 400);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let db = Database::open(&urls[0]).await.unwrap();
        let events = db.keyspace("events").await.unwrap();
        let given = db.transact(async |txn| {
            for n in (0..400).step_by(20) {
                txn.set_lifetime(&events, key(n), Duration::from_secs(86_400)).await?;
            }
            Ok(())
        });
        given.await.unwrap();
        db.put(&events, key(0), "0").await.unwrap();
    });
    let copy = bed.path.join("copy").display().to_string();
    bed.ok(&["--db", &urls[0], "checkpoint", &copy]);
    assert_eq!(events("copy", &["scan"]), rows);
    let again = bed.ok(&["--db", "copy", "keyspaces", "create", "events", "--hash", "64"]);
    assert_eq!(again, "events was there already\n");
    runtime.block_on(async {
        let db = Database::open(&copy).await.unwrap();
        let events = db.keyspace("events").await.unwrap();
        for n in 0..400 {
            let has_one = db.lifetime(&events, key(n)).await.unwrap().is_some();
            assert_eq!(has_one, n > 0 && n % 20 == 0, "{n}");
        }
    });

    for url in &urls {
        runtime.block_on(async {
            let db = Database::open(url).await.unwrap();
            let events = db.keyspace("events").await.unwrap();
            assert_eq!(events.buckets(), Some(64));
            calls(&db, &events).await;
        });
    }
    runtime.block_on(large_values_arrive_whole(&urls[1]));
    runtime.block_on(one_shard_may_have_most_of_a_page(&urls[2]));
}

/// Each is first asked for about its share.
async fn one_shard_may_have_most_of_a_page(url: &str) {
    let db = Database::open(url).await.unwrap();
    let events = db.keyspace("events").await.unwrap();
    let id = base::KeyspaceId::hashed(1, 64).unwrap();
    let is_kept = |(n, key): &(u32, String)| {
        n % 300 == 0 || base::buckets::bucket_in(&id.encode(key.as_bytes())) == Some(0)
    };
    let keys = (0..6000).map(|n| (n, format!("w/{n:04}"))).filter(is_kept);
    let mut keys = Vec::from_iter(keys.map(|(_, key)| key.into_bytes()));
    let written = db.transact(async |txn| keys.iter().try_for_each(|it| txn.put(&events, it, "")));
    written.await.unwrap();
    let now = db.snapshot().await.unwrap();
    for is_reverse in [false, true] {
        for limit in [9, 10, 11, 12, 13, 60, 200] {
            let scan = now.scan(&events, KeyRange::prefix(b"w/"));
            let scan = if is_reverse { scan.reverse() } else { scan };
            let found = scan.limit(limit).collect().await.unwrap();
            let expected = keys.iter().take(limit).map(|key| &key[..]);
            assert!(found.iter().map(|row| row.key()).eq(expected), "{limit} {is_reverse}");
        }
        keys.reverse();
    }
}

/// The shards leave them out of their rows, and the node that merges those reads them.
async fn large_values_arrive_whole(url: &str) {
    let db = Database::open(url).await.unwrap();
    let events = db.keyspace("events").await.unwrap();
    let lengths = [3 << 20, 0, 3 << 20, 3 << 20, 7, 3 << 20, 3 << 20];
    let rows = Vec::from_iter((0..).zip(lengths).map(|(n, len)| (vec![b'y', n], vec![n; len])));
    for (key, value) in &rows {
        db.put(&events, key, value).await.unwrap();
    }
    let then = db.snapshot().await.unwrap();
    db.put(&events, &rows[0].0, "later").await.unwrap();
    let scan = || then.scan(&events, "y"..);
    let mut backwards = scan().reverse().collect().await.unwrap();
    backwards.reverse();
    for found in [scan().collect().await.unwrap(), backwards] {
        let found = found.iter().map(|row| (row.key(), row.value()));
        assert!(found.eq(rows.iter().map(|(key, value)| (&key[..], &value[..]))));
    }
}

/// Makes each kind of call, in a part of the keyspace that is empty before and after.
async fn calls(db: &Database, events: &Keyspace) {
    let all = KeyRange::prefix(b"x/");
    let name = |n: u32| format!("x/{n:03}");
    let mut watch = db.watch(events, all.clone(), WatchFrom::Now).await.unwrap();
    let written = db.transact(async |txn| {
        (0..50).rev().try_for_each(|n| txn.put(events, name(n), n.to_string()))?;
        txn.get_for_update(events, name(3)).await?;
        let rows = txn.scan(events, all.clone()).limit(7).collect().await?;
        Ok(rows.iter().map(|row| row.key().to_vec()).collect::<Vec<_>>())
    });
    let first: Vec<_> = (0..7).map(|n| name(n).into_bytes()).collect();
    assert_eq!(written.await.unwrap(), first);
    let told = watch.next_change().await.unwrap();
    let told: Vec<_> = told.changes.iter().map(|change| change.key.to_vec()).collect();
    assert_eq!(told, (0..50).map(|n| name(n).into_bytes()).collect::<Vec<_>>());

    // A row that is inserted in any bucket is a phantom, and one behind the last row read is not.
    for (inserted, is_phantom) in (0..24).map(|n| (format!("x/0{n:02}a"), n < 19)) {
        let mut reader = db.begin();
        assert_eq!(reader.scan(events, all.clone()).limit(20).collect().await.unwrap().len(), 20);
        db.put(events, &inserted, "1").await.unwrap();
        reader.put(events, "x/reader", "1").unwrap();
        let ended = reader.commit().await;
        assert_eq!(matches!(ended, Err(Error::Conflict(_))), is_phantom, "{inserted}: {ended:?}");
        db.execute(Batch::new().delete(events, &inserted).delete(events, "x/reader"))
            .await
            .unwrap();
    }
    // The same in one round trip.
    let steps = Batch::new()
        .put(events, "x/0000", "1")
        .scan(events, all.clone(), 2)
        .delete_range(events, KeyRange::prefix(b"x/01"))
        .add(events, name(49), 1)
        .scan(events, all.clone(), 1000);
    let answers = db.execute(steps).await.unwrap().answers;
    let counts = answers.iter().map(|answer| match answer {
        Answer::Rows(rows) => {
            assert!(rows.is_sorted_by(|one, next| one.key() < next.key()));
            rows.len() as i64
        }
        Answer::Deleted(count) => *count as i64,
        Answer::Sum(sum) => *sum,
        _ => 0,
    });
    assert_eq!(counts.collect::<Vec<_>>(), [0, 2, 10, 50, 41]);
    let given = db.transact(async |txn| {
        txn.put(events, "x/short", "1")?;
        txn.set_lifetime(events, "x/short", Duration::from_millis(100)).await
    });
    assert!(given.await.unwrap());
    let ended = async {
        while db.get(events, "x/short").await.unwrap().is_some() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(PATIENCE, ended).await.unwrap();
    let before = db.snapshot().await.unwrap();
    let gone = db.transact(async |txn| txn.delete_range(events, all.clone()).await);
    assert_eq!(gone.await.unwrap(), 41);
    assert_eq!(before.scan(events, all.clone()).reverse().collect().await.unwrap().len(), 41);
    let now = db.snapshot().await.unwrap();
    assert_eq!(now.scan(events, all).collect().await.unwrap().len(), 0);
    assert_eq!(now.scan(events, ..).collect().await.unwrap().len(), 400);
}
