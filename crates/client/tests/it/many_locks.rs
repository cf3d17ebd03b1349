//! Locks of transactions that have read much.

use std::sync::atomic::Ordering;

use holm_client::{Error, Options};

use crate::proxy::{Faults, Proxy};
use crate::world::{Target, World, everywhere, reach};

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_costs_the_same_however_many_came_before() {
    let world = World::new(Target::Server).await;
    let proxy = Proxy::start(world.server().unwrap().address(), Faults::NONE).await;
    let db = reach(&format!("holm://{}", proxy.address()), Options::new()).await;
    let rows = db.keyspace("rows").await.unwrap();
    let (mut txn, mut bytes) = (db.begin(), Vec::new());
    for hundred in 0..4 {
        for key in 0..100 {
            txn.get_for_update(&rows, format!("account/{hundred}{key:02}")).await.unwrap();
        }
        bytes.push(proxy.counts.bytes.swap(0, Ordering::Relaxed));
    }
    assert!(bytes[3] < bytes[0], "{bytes:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_key_moves_the_snapshot_only_if_none_of_many_reads_has_changed() {
    everywhere(async |db| {
        let rows = db.keyspace("rows").await.unwrap();
        for (changed, is_read) in [("other", false), ("read/7", true), ("scanned/new", true)] {
            let mut txn = db.begin();
            // Before the reads, or these calls would tell the server of them.
            for key in 0..10 {
                txn.get_for_update(&rows, [key]).await.unwrap();
            }
            for key in 0..70 {
                txn.get(&rows, format!("read/{key}")).await.unwrap();
            }
            assert!(txn.scan(&rows, "scanned/".."scanned0").try_next().await.unwrap().is_none());
            db.put(&rows, changed, "new").await.unwrap();
            db.put(&rows, "last", changed).await.unwrap();
            match txn.get_for_update(&rows, "last").await {
                Ok(value) if !is_read => {
                    assert_eq!(value.unwrap(), changed);
                    assert_eq!(txn.get(&rows, changed).await.unwrap().unwrap(), "new");
                    txn.put(&rows, "last", "").unwrap();
                    txn.commit().await.unwrap();
                }
                Err(Error::Conflict(conflict)) if is_read => {
                    assert_eq!(conflict.key, changed);
                    // The transaction is still there, and its locks are not.
                    db.put(&rows, [0], "").await.unwrap();
                }
                other => panic!("{changed}: {other:?}"),
            }
        }
    })
    .await;
}
