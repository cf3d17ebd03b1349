//! Keyspaces with types, on all kinds of databases.

use holm_client::{Database, WatchFrom};
use serde::{Deserialize, Serialize};

use crate::world::everywhere;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Order {
    cups: u32,
}

#[tokio::test(flavor = "multi_thread")]
async fn a_typed_keyspace_has_the_same_rows_everywhere() {
    everywhere(|db: Database| async move {
        let orders = db.typed::<(u32, &str), Order>("orders").await.unwrap();
        let mut watch = db.watch(orders.keyspace(), .., WatchFrom::Now).await.unwrap();
        db.transact(async |txn| {
            orders.put(txn, &(300, "tea"), &Order { cups: 1 })?;
            orders.put(txn, &(7, "tea"), &Order { cups: 2 })?;
            orders.get_for_update(txn, &(7, "tea")).await
        })
        .await
        .unwrap();

        let change = &watch.next_change().await.unwrap().changes[0];
        let first = ((7, "tea".to_string()), Some(Order { cups: 2 }));
        assert_eq!(orders.change(change).unwrap(), first);

        let now = db.snapshot().await.unwrap();
        assert_eq!(orders.get(&now, &(300, "tea")).await.unwrap(), Some(Order { cups: 1 }));
        let mut rows = orders.scan(&now).reverse();
        let mut cups = Vec::new();
        while let Some((_, order)) = rows.try_next().await.unwrap() {
            cups.push(order.cups);
        }
        assert_eq!(cups, [1, 2]);
        let mut rows = orders.scan_prefix(&now, &7);
        assert!(rows.try_next().await.unwrap().is_some());
        assert_eq!(rows.try_next().await.unwrap(), None);

        // A prefix of another type found nothing, and locked nothing.
        assert!(orders.scan_prefix(&now, &"7").try_next().await.is_err());
        let mut txn = db.begin();
        assert!(orders.lock_prefix(&mut txn, &"7").await.is_err());
        orders.lock_prefix(&mut txn, &7).await.unwrap();
        txn.rollback().await;

        // What a program without types wrote is an error, and no panic.
        db.put(orders.keyspace(), "plain", "bytes").await.unwrap();
        let now = db.snapshot().await.unwrap();
        assert!(orders.scan(&now).reverse().try_next().await.is_err());
    })
    .await;
}
