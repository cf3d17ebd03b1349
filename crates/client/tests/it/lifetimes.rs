//! Keys with a lifetime, on all kinds of databases. The clock stands still, so a lifetime has
//! either passed at once or lasts.

use std::time::Duration;

use holm_client::{Database, KeyRange, WatchFrom, limits};

use crate::world::{Target, World, everywhere};

const HOUR: Duration = Duration::from_secs(3600);

#[tokio::test(flavor = "multi_thread")]
async fn a_key_is_deleted_when_its_lifetime_has_passed() {
    everywhere(|db: Database| async move {
        let keys = db.keyspace("keys").await.unwrap();
        let mut watch = db.watch(&keys, KeyRange::prefix(b"short"), WatchFrom::Now).await.unwrap();
        db.transact(async |txn| {
            for (key, lifetime) in [("long", HOUR), ("short", Duration::ZERO)] {
                txn.put(&keys, key, "1")?;
                assert!(txn.set_lifetime(&keys, key, lifetime).await?);
            }
            assert!(!txn.set_lifetime(&keys, "absent", HOUR).await?);
            txn.put(&keys, "written again", "1")?;
            txn.set_lifetime(&keys, "written again", Duration::ZERO).await?;
            txn.put(&keys, "written again", "2")
        })
        .await
        .unwrap();
        let written = watch.next_change().await.unwrap();
        assert_eq!(written.changes[0].value.as_deref(), Some(&b"1"[..]));
        let deleted = watch.next_change().await.unwrap();
        assert_eq!(deleted.changes[0].value, None);

        let rows = db.snapshot().await.unwrap().scan(&keys, ..).collect().await.unwrap();
        let there: Vec<_> = rows.iter().map(|row| row.key()).collect();
        assert_eq!(there, [&b"long"[..], b"written again"]);
        assert_eq!(db.lifetime(&keys, "long").await.unwrap(), Some(HOUR));
        assert_eq!(db.lifetime(&keys, "written again").await.unwrap(), None);
        let before = db.at(written.ts).await.unwrap();
        assert!(before.get(&keys, "short").await.unwrap().is_some());
        assert_eq!(db.keyspaces().await.unwrap().len(), 1);
    })
    .await;
}

/// A part of the rows of a lifetime would be one that never ends.
#[tokio::test(flavor = "multi_thread")]
async fn a_lifetime_that_the_transaction_has_no_room_for_is_not_set_in_part() {
    const PARTS: usize = 8;
    let world = World::new(Target::Embedded).await;
    let (db, keys) = (&world.client, world.client.keyspace("keys").await.unwrap());
    let part = limits::TRANSACTION_BYTES_MAX / PARTS;
    let (filling, mut outcomes) = (vec![0; part], Vec::new());
    for room in (60..200).step_by(10) {
        let (mut txn, key) = (db.begin(), format!("{room:03}"));
        txn.put(&keys, &key, "1").unwrap();
        for n in 0..PARTS {
            txn.put(&keys, [n as u8], &filling[if n == 0 { room } else { 0 }..]).unwrap();
        }
        let is_set = txn.set_lifetime(&keys, &key, HOUR).await.is_ok();
        (0..PARTS).for_each(|n| txn.delete(&keys, [n as u8]).unwrap());
        txn.commit().await.unwrap();
        assert_eq!(db.lifetime(&keys, &key).await.unwrap().is_some(), is_set, "{room}");
        outcomes.push(is_set);
    }
    assert!(outcomes.contains(&true) && outcomes.contains(&false), "{outcomes:?}");
    drop(keys);
    world.end().await;
}
