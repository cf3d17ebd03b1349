//! Shards of real processes that split and merge by themselves.

use std::time::Duration;

use holm_client::{Admin, Database};
use tokio::task::JoinSet;

use crate::bed::Bed;
use crate::cluster::{can_lose, node, until};

#[test]
#[ignore = "takes twelve minutes: shards are merged after ten"]
fn a_busy_shard_is_split_and_merged_again_when_it_is_quiet() {
    const KEYS: u64 = 100;
    let bed = Bed::new();
    let first = node(&bed, "n1", &["--shard-calls", "100"]);
    let options = ["--shard-calls", "100", "--join", &first.address];
    let _others = ["n2", "n3"].map(|name| node(&bed, name, &options));
    until(&bed, &first, can_lose(1));
    let test = async {
        let db = Database::open(&first.url()).await.unwrap();
        let (keys, admin) = (db.keyspace("rows").await.unwrap(), Admin::new(&first.url()).unwrap());
        let shards = async || admin.shards().await.unwrap();
        let mut rounds = 0;
        while shards().await.len() < 2 {
            rounds += 1;
            // All at once: with a few hundred calls a second, too few keys are sampled.
            let puts = (0..KEYS).map(|n| {
                let (db, keys) = (db.clone(), keys.clone());
                async move { db.put(&keys, format!("{n:03}"), rounds.to_string()).await.unwrap() }
            });
            JoinSet::from_iter(puts).join_all().await;
        }
        let at = shards().await.pop().unwrap().start.unwrap().key;
        assert!((&b"025"[..]..b"075").contains(&&at[..]), "{at:?} does not halve the calls");
        while shards().await.len() > 1 {
            tokio::time::sleep(Duration::from_secs(5)).await;
        }
        let rows = db.snapshot().await.unwrap().scan(&keys, ..).collect().await.unwrap();
        assert_eq!(rows.len() as u64, KEYS);
        assert!(rows.iter().all(|row| row.value() == rounds.to_string().as_bytes()));
    };
    let limited = async { tokio::time::timeout(Duration::from_secs(1800), test).await };
    tokio::runtime::Runtime::new().unwrap().block_on(limited).unwrap();
}
