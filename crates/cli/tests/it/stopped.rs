//! One shard has lost its majority, between two that go on, on real processes.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use holm_client::{Batch, Options, WatchFrom};
use protocol::lifetimes::blocked_name;
use protocol::v1::database_client::DatabaseClient;
use protocol::v1::{GetRequest, RollbackRequest, TxnId};

use crate::bed::Bed;
use crate::cluster::{five, node, wait_for};
use crate::moves::put_on;
use crate::sharded::split;

#[test]
fn what_needs_a_stopped_shard_gives_up_and_the_rest_goes_on() {
    let bed = Bed::new();
    let mut nodes = five(&bed);
    let url = nodes[0].url();
    bed.ok(&["--db", &url, "put", "r", "1"]);
    // The rows of lifetimes come to the last shard.
    let [stopped, after, before] = ["h", "x", "e"].map(|key| split(&bed, &nodes[0], key));
    put_on(&bed, &nodes[0], after, [1, 2, 3]);
    put_on(&bed, &nodes[0], before, [1, 2, 3]);
    put_on(&bed, &nodes[0], stopped, [3, 4, 5]);
    let stopped = format!("shard {stopped}");
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let db = Options::new().open(&url).await.unwrap();
        let keys = db.keyspace("default").await.unwrap();
        let given = db.transact(async |txn| {
            for (key, seconds) in [("r", 5), ("y", 6)] {
                txn.put(&keys, key, "1")?;
                txn.set_lifetime(&keys, key, Duration::from_secs(seconds)).await?;
            }
            Ok(())
        });
        given.await.unwrap();
        // A part has ended once it can be read. Until then it needs the shard of "r", which has the
        // record.
        for key in ["r", "y"] {
            db.get(&keys, key).await.unwrap();
        }
        let db = Options::new().timeout(Duration::from_secs(3)).open(&url).await.unwrap();
        let keys = db.keyspace("default").await.unwrap();
        // Each rollback waited for seconds, for a silent node that had led the stopped shard.
        nodes[3..].iter().for_each(|node| node.signal("-STOP"));
        let mut waited = Duration::ZERO;
        for _ in 0..5 {
            let mut txn = db.begin();
            txn.get_for_update(&keys, "a").await.unwrap();
            let began = std::time::Instant::now();
            txn.rollback().await;
            waited += began.elapsed();
        }
        assert!(waited < Duration::from_secs(8), "{waited:?}");
        for node in &mut nodes[3..] {
            node.signal("-KILL");
            node.wait();
        }

        // The first commit after a pause blocked "c" until the shard with its record was back.
        let urls = [0, 1, 2].map(|at| nodes[at].url());
        let await_status = |is_stopped| {
            for url in &urls {
                wait_for(|| {
                    let text =
                        String::from_utf8(bed.holm(&["--db", url, "status"], b"").out).unwrap();
                    if text.contains("no node leads") == is_stopped {
                        Ok(())
                    } else {
                        Err(text.into())
                    }
                });
            }
        };
        await_status(true);
        assert!(db.execute(Batch::new().put(&keys, "s", "1").put(&keys, "c", "1")).await.is_err());
        bed.ok(&["--db", &url, "put", "c", "2"]);

        // Commits in the other shards go on, whichever nodes lead them.
        let patient = Options::new().open(&url).await.unwrap();
        patient.execute(Batch::new().put(&keys, "f", "1").put(&keys, "z", "1")).await.unwrap();

        // No shard has a session after it has found a conflict over a lock. The rollback failed
        // then, and the client repeated it for half a minute.
        let address = format!("http://{}", nodes[0].address);
        let endpoint = tonic::transport::Endpoint::from_shared(address).unwrap();
        let mut raw = DatabaseClient::new(endpoint.connect().await.unwrap());
        let id = TxnId { start: patient.now().await.unwrap().raw(), home: 1, nonce: 1 };
        raw.rollback(RollbackRequest { id: Some(id), ..Default::default() }).await.unwrap();

        // The first key that was due kept all later ones alive.
        let ended = tokio::time::timeout(Duration::from_secs(60), async {
            while db.get(&keys, "y").await.ok() != Some(None) {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        });
        ended.await.expect("the lifetime ends");

        // An attempt that runs out of time cannot know what it has waited for.
        let named = tokio::time::timeout(Duration::from_secs(60), async {
            while !db.get(&keys, "r").await.unwrap_err().to_string().contains(&stopped) {}
        });
        named.await.expect("the error names the shard");

        // A scan that ends before that shard does not need it.
        patient.execute(Batch::new().scan(&keys, "c".., 1).put(&keys, "z", "1")).await.unwrap();

        // This and the checkpoint asked again for ever, because the first shard answered each time.
        let now = db.snapshot().await.unwrap();
        let mut changes = now.changes(&keys, "g".., None);
        let ended = tokio::time::timeout(Duration::from_secs(60), changes.next_page()).await;
        assert!(ended.expect("it gives up").is_err());
        let checkpoint = || {
            let copy = bed.path.join("copy");
            let said = bed.holm(&["--db", &url, "checkpoint", copy.to_str().unwrap()], b"");
            assert!(said.code != 0 && !bed.path.join("copy.unfinished").exists(), "{said:?}");
            said.err
        };
        checkpoint();

        // While it is known to be stopped, nothing is promised. So the shard stops anew, and once
        // more if the nodes have noticed that before the commit came.
        let blocking = || {
            let listed = bed.holm(&["--db", &url, "cluster", "transactions"], b"");
            String::from_utf8(listed.out).unwrap()
        };
        let read = Vec::from_iter((0..40).map(|number| format!("a{number}")));
        for _ in 0..3 {
            nodes[3] = node(&bed, "n4", &[]);
            let is_back = tokio::time::timeout(Duration::from_secs(60), async {
                while db.get(&keys, "r").await.is_err() {}
            });
            is_back.await.expect("the shard goes on");
            await_status(false);
            let given = patient.transact(async |txn| {
                for (key, seconds) in read.iter().map(|key| (&key[..], 4)).chain([("yy", 5)]) {
                    txn.put(&keys, key, "1")?;
                    txn.set_lifetime(&keys, key, Duration::from_secs(seconds)).await?;
                }
                Ok(())
            });
            given.await.unwrap();
            nodes[3].signal("-KILL");
            nodes[3].wait();
            // Its record belongs beside "r", and was written by the shard of "a".
            let batch = Batch::new().delete_range(&keys, "r".."r").put(&keys, "a", "1");
            let batch = read.iter().fold(batch, |batch, key| batch.get(&keys, key));
            assert!(db.execute(batch).await.is_err());
            if blocking().contains("default/a") {
                break;
            }
            await_status(true);
        }
        // Now "a" is promised, and the first shard cannot learn how that ends. A call that waited
        // for it kept its other locks for ever.
        let batch = Batch::new().put(&keys, "a", "2").add(&keys, "b", 1).put(&keys, "y", "2");
        assert!(db.execute(batch).await.is_err());
        let mut txn = db.begin();
        assert!(txn.get_for_update(&keys, "a").await.is_err());
        drop(txn);
        // Watches of other keys waited, too, and nothing showed what they waited for.
        let mut watch = patient.watch(&keys, "b".."g", WatchFrom::Now).await.unwrap();
        bed.ok(&["--db", &url, "put", "b", "1"]);
        let told = tokio::time::timeout(Duration::from_secs(60), watch.next_change()).await;
        assert_eq!(told.expect("the watch goes on").unwrap().changes[0].key, "b");
        // Each attempt to end the keys that it has read waited for it, and so did all later keys.
        let ended = tokio::time::timeout(Duration::from_secs(60), async {
            while db.get(&keys, "yy").await.ok() != Some(None) {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        });
        ended.await.expect("the other lifetime ends");
        // The end of lifetimes asks for that, and waits for nothing.
        for (key, is_blocked) in [("a", true), ("a7", true), ("b", false)] {
            let keyspace = blocked_name("default");
            let told =
                raw.get(GetRequest { keyspace, key: key.into(), ..Default::default() }).await;
            assert_eq!(told.unwrap().into_inner().value.is_some(), is_blocked, "{key}");
        }
        let text = blocking();
        assert!(text.contains("blocks its keys, such as default/a"), "{text}");
        let said = checkpoint();
        assert!(said.contains("the copy got no answer"), "{said}");
    });
    let always = UNIX_EPOCH..SystemTime::now();
    assert!(nodes[..3].iter_mut().any(|node| node.kill_and_find("shards_stopped", always.clone())));
}
