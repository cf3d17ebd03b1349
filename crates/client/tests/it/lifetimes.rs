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

/// It conflicted with other lifetimes of the key; at a server even with earlier ones.
#[tokio::test(flavor = "multi_thread")]
async fn a_put_with_a_lifetime_has_read_nothing() {
    everywhere(|db: Database| async move {
        let keys = db.keyspace("keys").await.unwrap();
        let (mut first, mut second) = (db.begin(), db.begin());
        for (txn, lifetime) in [(&mut first, Duration::ZERO), (&mut second, HOUR)] {
            txn.put(&keys, "k", "1").unwrap();
            assert!(txn.set_lifetime(&keys, "k", lifetime).await.unwrap());
        }
        first.commit().await.unwrap();
        second.commit().await.unwrap();
        assert_eq!(db.lifetime(&keys, "k").await.unwrap(), Some(HOUR));
    })
    .await;
}

/// A server counted the name of the keyspace as a part of the key.
#[tokio::test(flavor = "multi_thread")]
async fn the_lifetimes_of_the_longest_keys_can_be_asked_for() {
    everywhere(|db: Database| async move {
        let keys = db.keyspace(&"k".repeat(40)).await.unwrap();
        let longest = vec![7; limits::KEY_BYTES_MAX];
        let mut txn = db.begin();
        txn.put(&keys, &longest[32..], "1").unwrap();
        txn.set_lifetime(&keys, &longest[32..], HOUR).await.unwrap();
        txn.commit().await.unwrap();
        assert_eq!(db.lifetime(&keys, &longest[32..]).await.unwrap(), Some(HOUR));
        assert_eq!(db.lifetime(&keys, &longest).await.unwrap(), None);
    })
    .await;
}

/// It named a row of the lifetimes, which `transact` cannot lock, so that lost again and again.
#[tokio::test(flavor = "multi_thread")]
async fn a_conflict_over_a_lifetime_names_its_key() {
    for target in [Target::Embedded, Target::Server] {
        let world = World::new(target).await;
        // The rows of lifetimes are between these two.
        for name in ["first", "later"] {
            let keys = world.client.keyspace(name).await.unwrap();
            let mut both = [world.client.begin(), world.client.begin()];
            for txn in &mut both {
                txn.add(&keys, "n", 1).await.unwrap();
                txn.set_lifetime(&keys, "n", HOUR).await.unwrap();
            }
            let [winner, loser] = both;
            winner.commit().await.unwrap();
            let said = loser.commit().await.unwrap_err().to_string();
            assert!(said.starts_with(&format!("conflict on {name}/n:")), "{said}");
        }
    }
}
