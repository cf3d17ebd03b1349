//! Shards of real processes whose clocks disagree.

use std::time::Duration;

use futures_util::future::join_all;
use holm_client::{Batch, Database, Keyspace, Outcome, TxnId, WatchFrom};
use tokio::time::{sleep, timeout};

use crate::bed::Bed;
use crate::cluster::{PATIENCE, can_lose, node, until};
use crate::sharded::{spread, through_each};

const YEAR_MS: u64 = 365 * 24 * 3600 * 1000;

/// Enough that commits arrive while others of their shard are not visible yet.
const CLIENTS: usize = 8;

/// Such a commit was refused if its name was from another shard, as one from the future.
#[test]
fn all_calls_work_while_timestamps_are_a_year_ahead_of_the_clocks() {
    let bed = Bed::new();
    let mut nodes = vec![node(&bed, "n1", &["--faults"])];
    let first = nodes[0].address.clone();
    nodes.extend(["n2", "n3"].map(|name| node(&bed, name, &["--faults", "--join", &first])));
    until(&bed, &nodes[0], can_lose(1));
    let url = nodes[0].url();
    bed.ok(&["--db", &url, "put", "a", "1"]);
    for key in ["h", "q"] {
        bed.ok(&["--db", &url, "cluster", "split", key]);
    }
    spread(&bed, &nodes[0]);
    through_each(&nodes[..1], async |db, keys, _| {
        let before = db.now().await.unwrap();
        nodes.iter().for_each(|node| node.switch_faults(&format!("clock {YEAR_MS}")));
        let ahead = async {
            while db.put(&keys, "a", "1").await.unwrap().wall_ms() < before.wall_ms() + YEAR_MS {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(PATIENCE, ahead).await.unwrap();
        nodes.iter().for_each(|node| node.switch_faults("heal"));
    });
    through_each(&nodes, async |db, keys, _| {
        join_all((0..CLIENTS).map(|client| call_everything(&db, &keys, client))).await;
    });
}

async fn call_everything(db: &Database, keys: &Keyspace, client: usize) {
    let own = ["b", "j", "r"].map(|shard| format!("{shard}{client}"));
    let mut watch = db.watch(keys, &*own[2]..=&*own[2], WatchFrom::Now).await.unwrap();
    for key in own.iter().cycle().skip(client).take(24) {
        db.put(keys, key, "1").await.unwrap();
    }
    assert_eq!(watch.next_change().await.unwrap().changes[0].key, own[2]);
    let written = own.iter().fold(Batch::new(), |batch, key| batch.put(keys, key, "2"));
    db.execute(written).await.unwrap();
    let added = own.iter().fold(Batch::new(), |batch, key| batch.add(keys, key, 1));
    let added = db.execute(added).await.unwrap().timestamp;
    for key in &own {
        let changed = db.transact(async |txn| {
            assert_eq!(txn.get_for_update(keys, key).await?.unwrap(), "3");
            txn.put(keys, key, "4")?;
            txn.set_lifetime(keys, key, Duration::from_secs(3600)).await
        });
        changed.await.unwrap();
        assert!(db.lifetime(keys, key).await.unwrap().is_some());
        assert_eq!(db.at(added).await.unwrap().get(keys, key).await.unwrap().unwrap(), "3");
        db.transact(async |txn| txn.delete(keys, key)).await.unwrap();
        assert_eq!(db.get(keys, key).await.unwrap(), None);
    }
    let unused = TxnId { start: db.now().await.unwrap(), home: 7, nonce: client as u64 };
    assert_eq!(db.settle(unused).await.unwrap(), Outcome::Aborted);
    db.hold(&own[0], added, None).await.unwrap();
    assert!(db.release_hold(&own[0]).await.unwrap());
}
