//! Reads at nodes that do not lead, on clusters of real processes.

use std::time::Duration;

use holm_client::Database;

use crate::bed::Bed;
use crate::cluster::{three, wait_for};
use crate::sharded::{leaders, split};

#[test]
fn every_node_reads_the_same_moment_from_its_own_copies() {
    let bed = Bed::new();
    let nodes = three(&bed);
    let url = nodes[0].url();
    bed.ok(&["--db", &url, "put", "a", "0"]);
    for key in ["h", "q"] {
        bed.ok(&["--db", &url, "cluster", "split", key]);
    }
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let mut all = Vec::new();
        for node in &nodes {
            let db = Database::open(&node.url()).await.unwrap();
            let keyspace = db.keyspace("default").await.unwrap();
            all.push((db, keyspace));
        }
        let mut before = None;
        for round in 0..60 {
            let (writer, keyspace) = &all[round % 2];
            let value = round.to_string();
            let write = writer.transact(async |txn| {
                ["a", "h", "q"].iter().try_for_each(|key| txn.put(keyspace, key, &value))
            });
            write.await.unwrap();
            let (reader, keyspace) = &all[round % 3];
            let now = reader.recent(Duration::ZERO).await.unwrap();
            let rows = now.scan(keyspace, ..).collect().await.unwrap();
            let values: Vec<_> = rows.iter().map(|row| row.value().to_vec()).collect();
            assert_eq!(values, vec![value.as_bytes(); 3], "round {round}");
            // An earlier moment does not change, whichever node reads it.
            if let Some((snapshot, value)) = before.replace((now, value)) {
                let found = snapshot.get(keyspace, "q").await.unwrap().unwrap();
                assert_eq!(found, value.as_bytes(), "round {round}");
            }
        }
    });
}

/// It knew the voters only while it led, or from another leader.
#[test]
fn a_former_leader_reads_the_past_while_its_shard_has_none() {
    let bed = Bed::new();
    let nodes = three(&bed);
    bed.ok(&["--db", &nodes[0].url(), "put", "a", "0"]);
    split(&bed, &nodes[0], "m");
    let own = leaders(&bed, &nodes[0], 2)[1] as usize - 1;
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let db = Database::open(&nodes[own].url()).await.unwrap();
        let keyspace = db.keyspace("default").await.unwrap();
        let past = db.at(db.put(&keyspace, "z", "1").await.unwrap()).await.unwrap();
        db.put(&keyspace, "z", "2").await.unwrap();
        let read = async |key| past.get(&keyspace, key).await.unwrap();
        assert_eq!(read("y").await, None);
        let others = nodes.iter().enumerate().filter(|(at, _)| *at != own);
        others.for_each(|(_, node)| node.signal("-KILL"));
        // Until it has given the leadership up.
        let status = ["--db", &nodes[own].url(), "status"];
        wait_for(|| match String::from_utf8(bed.holm(&status, b"").out).unwrap() {
            said if said.contains("no node leads") => Ok(()),
            said => Err(said.into()),
        });
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert_eq!(read("z").await.unwrap(), "1");
    });
}
