//! What else a transaction can do, with its keys in several shards of real processes.

use std::time::Duration;

use holm_client::{Admin, Database, Keyspace};
use tokio::time::{sleep, timeout};

use crate::bed::Bed;
use crate::cluster::PATIENCE;
use crate::sharded::{in_three_shards, three_with_shards};

/// One key in each shard.
const ACCOUNTS: [&str; 3] = ["b", "j", "r"];

#[test]
fn a_transaction_learns_early_that_it_has_lost_in_any_shard() {
    in_three_shards(async |db, keys| {
        for changed in ACCOUNTS {
            let mut txn = db.transaction().fail_early().begin();
            for key in ACCOUNTS {
                txn.get(&keys, key).await.unwrap();
            }
            txn.put(&keys, "c", "1").unwrap();
            txn.check().await.unwrap();
            db.put(&keys, changed, "new").await.unwrap();
            let lost = timeout(PATIENCE, async {
                loop {
                    if let Err(lost) = txn.get(&keys, "z").await {
                        break lost;
                    }
                }
            });
            assert_eq!(lost.await.expect("a read fails").as_conflict().unwrap().key, changed);
        }
    });
}

#[test]
fn megabytes_in_each_of_two_shards_are_committed_together() {
    in_three_shards(async |db, keys| {
        let value = vec![b'x'; 64 << 10];
        let names =
            || ["c", "s"].into_iter().flat_map(|it| (0..48).map(move |n| format!("{it}{n}")));
        let mut txn = db.begin();
        names().for_each(|name| txn.put(&keys, name, &value[..]).unwrap());
        let ts = txn.commit().await.unwrap();
        for (at, expected) in [(ts.prev(), 0), (ts, 96)] {
            let then = db.at(at).await.unwrap();
            let rows = then.scan(&keys, ..).collect().await.unwrap();
            assert_eq!(rows.iter().filter(|row| row.value()[..] == value[..]).count(), expected);
        }
        db.transact(async |txn| txn.delete_range(&keys, ..).await).await.unwrap();
    });
}

#[test]
fn the_locks_of_a_dead_client_end_in_all_shards() {
    let bed = Bed::new();
    let nodes = three_with_shards(&bed, &["h", "q"]);
    // Its tasks end with the runtime, without a word to any server.
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let db = Database::open(&nodes[0].url()).await.unwrap();
        let keys = db.keyspace("default").await.unwrap();
        let mut txn = db.begin();
        for key in ACCOUNTS {
            txn.get_for_update(&keys, key).await.unwrap();
        }
        std::mem::forget(txn);
    });
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let db = Database::open(&nodes[1].url()).await.unwrap();
        let keys = db.keyspace("default").await.unwrap();
        let locked = db.transact(async |txn| {
            for key in ACCOUNTS {
                txn.get_for_update(&keys, key).await?;
            }
            Ok(())
        });
        timeout(PATIENCE, locked).await.expect("the leases end").unwrap();
    });
}

#[test]
fn a_transaction_that_only_reads_is_listed_while_it_keeps_old_versions() {
    let bed = Bed::new();
    let nodes = three_with_shards(&bed, &["h", "q"]);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let db = Database::open(&nodes[0].url()).await.unwrap();
        let keys = db.keyspace("default").await.unwrap();
        let txn = db.begin();
        txn.get(&keys, "r").await.unwrap();
        let admin = Admin::new(&nodes[1].url()).unwrap();
        let listed = timeout(PATIENCE, async {
            while admin.transactions().await.unwrap().is_empty() {
                sleep(Duration::from_millis(50)).await;
            }
        });
        listed.await.expect("the client reports it");
        let said = bed.ok(&["--db", &nodes[2].url(), "cluster", "transactions"]);
        assert!(said.lines().skip(1).any(|line| line.contains("reads")), "{said}");
    });
}

/// Moves amounts between all accounts, for ever.
async fn transfer(db: &Database, keys: &Keyspace) {
    loop {
        let moved = db.transact(async |txn| {
            for (key, amount) in ACCOUNTS.into_iter().zip([-3, 1, 2]) {
                txn.add(keys, key, amount).await?;
            }
            Ok(())
        });
        moved.await.unwrap();
    }
}

/// Returns the balances as they were at most some time ago.
async fn balances(db: &Database, max_age: Duration) -> Vec<i64> {
    let keys = db.keyspace("default").await.unwrap();
    let then = db.recent(max_age).await.unwrap();
    let rows = then.scan(&keys, "b"..).collect().await.unwrap();
    rows.iter().map(|row| String::from_utf8_lossy(row.value()).parse().unwrap()).collect()
}

#[test]
fn stale_reads_and_checkpoints_during_transfers_show_one_moment() {
    let bed = Bed::new();
    let nodes = three_with_shards(&bed, &["h", "q"]);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let db = Database::open(&nodes[0].url()).await.unwrap();
        let keys = db.keyspace("default").await.unwrap();
        let looks = async {
            let mut seen = 0;
            for (number, node) in nodes.iter().enumerate() {
                let reader = Database::open(&node.url()).await.unwrap();
                let enough = seen + 20;
                while seen < enough {
                    if let [b, j, r] = balances(&reader, Duration::from_millis(200)).await[..] {
                        assert_eq!([b, r], [-3 * j, 2 * j]);
                        seen = j;
                    }
                }
                let copy = bed.path.join(format!("copy{number}")).display().to_string();
                Admin::new(&node.url()).unwrap().checkpoint(&copy).await.unwrap();
                let copy = Database::open(&copy).await.unwrap();
                let copied = balances(&copy, Duration::ZERO).await;
                assert!(matches!(copied[..], [b, j, r] if [b, r] == [-3 * j, 2 * j] && j >= seen));
            }
        };
        tokio::select! {
            () = transfer(&db, &keys) => {}
            looked = timeout(PATIENCE, looks) => looked.expect("the transfers come to be seen"),
        }
    });
}
