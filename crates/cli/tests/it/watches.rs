//! Watches of many shards, of which each node leads several.

use std::collections::BTreeSet;

use holm_client::{Batch, Database, Keyspace, Timestamp, WatchFrom};
use tokio::task::JoinSet;

use crate::bed::Bed;
use crate::cluster::PATIENCE;
use crate::sharded::three_with_shards;

/// Commits one to three keys at a time, in different shards. Returns when each was written.
async fn write(db: Database, rows: Keyspace, writer: u8) -> Vec<(Timestamp, Vec<u8>)> {
    let mut written = Vec::new();
    for n in 0..20 {
        // The last two shards stay quiet.
        let key = |part: u8| vec![b'a' + (writer + n + 3 * part) % 7, writer, n];
        let keys = (0..=n % 3).map(key);
        let batch = keys.clone().fold(Batch::new(), |batch, key| batch.put(&rows, key, "1"));
        let ts = db.execute(batch).await.unwrap().timestamp;
        written.extend(keys.map(|key| (ts, key)));
    }
    written
}

#[test]
fn a_watch_has_each_commit_whole_and_in_order_through_a_split_and_the_end_of_a_node() {
    let bed = Bed::new();
    let nodes = three_with_shards(&bed, &["b", "c", "d", "e", "f", "g", "h", "i"]);
    let url = &nodes[1].url();
    let split = || drop(bed.ok(&["--db", url, "cluster", "split", "cc"]));
    let changes: [&dyn Fn(); 3] = [&|| (), &split, &|| nodes[2].signal("-TERM")];
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let db = Database::open(url).await.unwrap();
        let rows = db.keyspace("default").await.unwrap();
        let mut watch = db.watch(&rows, .., WatchFrom::Now).await.unwrap();
        for change in changes {
            let writers: JoinSet<_> = (0..4).map(|n| write(db.clone(), rows.clone(), n)).collect();
            change();
            let written: BTreeSet<_> = writers.join_all().await.into_iter().flatten().collect();
            for commit in Vec::from_iter(written).chunk_by(|one, next| one.0 == next.0) {
                let seen = watch.next_change_within(PATIENCE).await.unwrap().expect("it arrives");
                let keys: Vec<_> =
                    seen.changes.iter().map(|it| (seen.ts, it.key.to_vec())).collect();
                assert_eq!(keys, commit);
            }
        }
    });
}
