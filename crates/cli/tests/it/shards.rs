//! Databases in several shards, on clusters of real processes.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use holm_client::{
    Answer, Batch, Database, Durability, Error, KeyRange, Outcome, TxnId, WatchFrom,
};
use tokio::task::JoinSet;

use crate::bed::Bed;
use crate::cluster::{PATIENCE, can_lose, node, three, until, until_true, wait_for};
use crate::served::Served;
use crate::sharded::{in_three_shards, leaders, spread, three_with_shards};
use crate::steady::{commit, in_steady_shards};

#[test]
fn a_database_in_shards_answers_at_every_node_as_a_whole_one() {
    let bed = Bed::new();
    let mut nodes = three(&bed);
    let rows: String = (0..300).map(|n| format!("k{n:03}\t{n}\n")).collect();
    std::fs::write(bed.path.join("rows.tsv"), format!("key\tvalue\n{rows}")).unwrap();
    bed.ok(&["--db", &nodes[0].url(), "import", "rows.tsv"]);
    for (key, number) in [("k100", 3), ("k200", 4)] {
        let said = bed.ok(&["--db", &nodes[1].url(), "cluster", "split", key]);
        assert_eq!(said, format!("shard {number} begins with default/{key}\n"));
    }
    spread(&bed, &nodes[2]);
    let reversed: String = rows.split_inclusive('\n').rev().collect();
    for node in &nodes {
        let url = &node.url();
        assert_eq!(bed.ok(&["--db", url, "scan"]), rows);
        assert_eq!(bed.ok(&["--db", url, "scan", "--reverse"]), reversed);
        let part: String = rows.split_inclusive('\n').skip(98).take(105).collect();
        assert_eq!(bed.ok(&["--db", url, "scan", "k098", "--limit", "105"]), part);
    }
    for node in &nodes {
        let url = &node.url();
        for key in ["k001", "k150", "k250"] {
            bed.ok(&["--db", url, "put", key, url]);
            let other = &nodes[0].url();
            assert_eq!(bed.ok(&["--db", other, "get", key]), format!("{url}\n"));
        }
    }
    let again = bed.ok(&["--db", &nodes[0].url(), "cluster", "split", "k100"]);
    assert_eq!(again, "shard 3 begins with default/k100\n");
    // What is imported and exported is in all shards.
    std::fs::write(bed.path.join("more.tsv"), "key\tvalue\nk299\tz\nk000\ty\nk150\tx\n").unwrap();
    bed.ok(&["--db", &nodes[1].url(), "import", "more.tsv"]);
    let exported = bed.ok(&["--db", &nodes[2].url(), "export", "-"]);
    assert!(["x", "y", "z"].iter().all(|value| exported.contains(value)), "{exported}");
    // As on a volume of its own, beside which nothing can be created.
    std::fs::create_dir_all(bed.path.join("copy/lost+found")).unwrap();
    std::fs::write(bed.path.join("copy.unfinished"), "").unwrap();
    let copy = bed.path.join("copy").display().to_string();
    // The holds of a copy that was killed, and of a user.
    let holds = |words: &[&str]| bed.ok(&[&["--db", &nodes[0].url(), "holds"], words].concat());
    let set = holds(&["set", "copy-1", "--for", "1ms", "-o", "json"]);
    let from = serde_json::from_str::<serde_json::Value>(&set).unwrap()["from"].to_string();
    holds(&["set", &format!("copy-{from}-0000abcd"), "--at", &format!("@{from}"), "--for", "1ms"]);
    until_true("both have ended", || holds(&[]).matches("has ended").count() == 2);
    let copied = bed.ok(&["--db", &nodes[0].url(), "checkpoint", &copy]);
    holds(&["release", "copy-1"]);
    assert!(!bed.path.join("copy/.unfinished").exists());
    assert!(copied.contains("everything up to @"), "{copied}");
    assert_eq!(bed.ok(&["--db", &copy, "scan"]), bed.ok(&["--db", &nodes[1].url(), "scan"]));
    let again = bed.holm(&["--db", &nodes[0].url(), "checkpoint", &copy], b"");
    assert!(again.err.contains("there is something in it"), "{again:?}");
    assert_eq!(bed.ok(&["--db", &nodes[0].url(), "holds"]), "nothing is held\n");
    // Whichever node fails, the others take its shards over.
    nodes[0].signal("-KILL");
    for key in ["k002", "k151", "k251"] {
        bed.ok(&["--db", &nodes[1].url(), "put", key, "later"]);
        assert_eq!(bed.ok(&["--db", &nodes[2].url(), "get", key]), "later\n");
    }
    nodes[0].wait();
    let repair = bed.holm(&["--db", "n1", "repair"], b"");
    assert!(repair.err.contains("`holm start` serves it"), "{repair:?}");
    nodes[0] = node(&bed, "n1", &[]);
    until(&bed, &nodes[1], can_lose(1));
    assert_eq!(bed.ok(&["--db", &nodes[0].url(), "get", "k251"]), "later\n");
}

#[test]
fn a_new_keyspace_is_split_before_it_has_rows() {
    let bed = Bed::new();
    let nodes = three(&bed);
    let create = |node: &Served| {
        let create = ["keyspaces", "create", "events", "--split-at", r"q\x2c,h,q\x2c"];
        bed.ok(&[&["--db", &node.url()][..], &create].concat())
    };
    let begins = ["3 begins with events/", "4 begins with events/h", "5 begins with events/q,"];
    let begins: String = begins.iter().map(|shard| format!("shard {shard}\n")).collect();
    assert_eq!(create(&nodes[1]), format!("events is created\n{begins}"));
    // It is safe to repeat at any node.
    assert_eq!(create(&nodes[2]), "events was there already\n");
    wait_for(|| {
        let leaders = leaders(&bed, &nodes[0], 4);
        if (1..=3).all(|node| leaders.contains(&node)) { Ok(()) } else { Err(leaders.into()) }
    });
    for key in ["a", "h", "r"] {
        bed.ok(&["--db", &nodes[0].url(), "--keyspace", "events", "put", key, "1"]);
    }
    let rows = bed.ok(&["--db", &nodes[2].url(), "--keyspace", "events", "scan", "--keys-only"]);
    assert_eq!(rows, "a\nh\nr\n");
}

#[test]
fn a_client_that_has_met_the_leaders_of_shards_needs_its_first_node_no_more() {
    let bed = Bed::new();
    let [first, _second, _third] = three_with_shards(&bed, &["h", "q"]);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let db = Database::open(&first.url()).await.unwrap();
        let keys = db.keyspace("default").await.unwrap();
        // Answers name the leaders, which the client meets meanwhile.
        for _ in 0..50 {
            for key in ["a", "j", "r"] {
                db.get(&keys, key).await.unwrap();
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        // Locks end with the commit, though other nodes have taken them than the one that has it.
        for (locked, first) in [("r", "a"), ("j", "a"), ("r", "j")] {
            let mut txn = db.begin();
            txn.get_for_update(&keys, locked).await.unwrap();
            txn.put(&keys, first, "1").unwrap();
            txn.put(&keys, locked, "1").unwrap();
            // One that is slow is given up, and has to release them as well.
            let ended = txn.commit().await;
            assert_matches!(ended, Ok(_) | Err(Error::Conflict(_)));
            // Without that, it takes the ten seconds of a lease.
            let next = tokio::time::timeout(Duration::from_secs(8), db.put(&keys, locked, "2"));
            next.await.expect("the lock is free").unwrap();
        }
        drop(first);
        for key in ["a", "j", "r"] {
            db.put(&keys, key, "2").await.unwrap();
            assert_eq!(db.get(&keys, key).await.unwrap().as_deref(), Some(&b"2"[..]));
        }
    });
}

#[test]
fn a_transaction_reads_and_writes_in_all_shards() {
    in_three_shards(async |db, keys| {
        let mut txn = db.begin();
        let before = txn.get(&keys, "r").await.unwrap();
        txn.put(&keys, "b", "1").unwrap();
        txn.put(&keys, "r", "1").unwrap();
        let committed = txn.commit().await.unwrap();
        let then = db.at(committed).await.unwrap();
        assert_eq!(then.get(&keys, "b").await.unwrap(), then.get(&keys, "r").await.unwrap());
        let just_before = db.at(committed.prev()).await.unwrap();
        assert_eq!(just_before.get(&keys, "r").await.unwrap(), before);

        // What it has only read counts, too, in whatever shard.
        let mut late = db.transaction().label("late").begin();
        late.get(&keys, "r").await.unwrap();
        late.put(&keys, "j", "1").unwrap();
        let winner = db.transaction().label("winner").run(async |txn| txn.put(&keys, "r", "2"));
        winner.await.unwrap();
        let conflict = late.commit().await.unwrap_err();
        assert!(conflict.to_string().contains("default/r: read here and written by"), "{conflict}");

        // All of it, or nothing.
        let moved = |amount: i64| Batch::new().add(&keys, "b", -amount).add(&keys, "r", amount);
        assert!(db.execute(moved(5)).await.unwrap().is_committed());
        let checked = moved(5).check(&keys, "j", Some(b"no such value"));
        assert!(!db.execute(checked).await.unwrap().is_committed());
        let values = db.execute(Batch::new().get(&keys, "b").get(&keys, "r")).await.unwrap();
        let value = |text: &'static str| Answer::Value(Some(text.into()));
        assert_eq!(values.answers, [value("-4"), value("7")]);
        let rest = Batch::new().put(&keys, "b", "0").delete_range(&keys, ..).scan(&keys, .., 9);
        assert!(db.execute(rest).await.unwrap().is_committed());
        assert_eq!(db.snapshot().await.unwrap().scan(&keys, ..).collect().await.unwrap().len(), 0);
    });
}

#[test]
fn transactions_of_many_clients_over_several_shards_take_place_one_after_the_other() {
    in_three_shards(async |db, keys| {
        let names = ["b", "j", "r"];
        db.transact(async |txn| names.iter().try_for_each(|key| txn.put(&keys, key, "100")))
            .await
            .unwrap();
        let here = tokio::task::LocalSet::new();
        let clients = (0..6).map(|client| {
            let (db, keys) = (db.clone(), keys.clone());
            here.spawn_local(async move {
                for turn in 0..20 {
                    let (from, to) = (names[(client + turn) % 3], names[(client + turn + 1) % 3]);
                    db.transact(async |txn| {
                        txn.add(&keys, from, -1).await?;
                        txn.add(&keys, to, 1).await
                    })
                    .await
                    .unwrap();
                    let now = db.snapshot().await.unwrap();
                    let rows = now.scan(&keys, ..).collect().await.unwrap();
                    let amount = |value: &[u8]| String::from_utf8_lossy(value).parse::<i64>();
                    let sum = rows.iter().map(|row| amount(row.value()).unwrap()).sum::<i64>();
                    assert_eq!(sum, 300);
                }
            })
        });
        let clients: Vec<_> = clients.collect();
        here.await;
        for client in clients {
            client.await.unwrap();
        }
    });
}

#[test]
fn a_transaction_in_one_of_several_shards_is_as_in_a_whole_database() {
    in_steady_shards(&["h", "q"], async |db, keys, _| {
        // A transaction holds locks in all shards until it ends.
        let mut txn = db.begin();
        txn.get_for_update(&keys, "r").await.unwrap();
        txn.get_for_update(&keys, "j").await.unwrap();
        txn.put(&keys, "j", "1").unwrap();
        txn.delete(&keys, "r").unwrap();
        commit(txn).await.unwrap();
        let mut txn = db.begin();
        assert_eq!(txn.get_for_update(&keys, "j").await.unwrap().as_deref(), Some(&b"1"[..]));
        txn.rollback().await;
        // One shard, whichever it is.
        for key in ["b", "j", "r"] {
            let sum = db.transact(async |txn| {
                txn.get_for_update(&keys, key).await?;
                txn.delete(&keys, key)?;
                txn.add(&keys, key, 2).await
            });
            assert_eq!(sum.await.unwrap(), 2);
            let added = db.execute(Batch::new().add(&keys, key, 3).get(&keys, key)).await.unwrap();
            assert!(added.is_committed());
            assert_eq!(db.get(&keys, key).await.unwrap().as_deref(), Some(&b"5"[..]));
        }
        // Under snapshot isolation it depends on what it writes only.
        let mut txn = db.transaction().snapshot_isolation().begin();
        assert_eq!(txn.scan(&keys, ..).collect().await.unwrap().len(), 3);
        txn.put(&keys, "j", "6").unwrap();
        let changed = txn.commit().await.unwrap();

        // A moment is the same in all shards.
        db.put(&keys, "b", "7").await.unwrap();
        let then = db.at(changed).await.unwrap();
        let values = then.scan(&keys, ..).reverse().collect().await.unwrap();
        let values: Vec<_> = values.iter().map(|row| row.value().to_vec()).collect();
        assert_eq!(values, [b"5", b"6", b"5"]);
        db.sync().await.unwrap();
    });
}

#[test]
fn names_watches_holds_and_keyspaces_work_in_shards() {
    in_steady_shards(&["h", "q"], async |db, keys, _| {
        // The outcome under a name of the program's own is in the first shard, whatever it writes.
        let start = db.put(&keys, "b", "1").await.unwrap();
        for (nonce, key) in [(1, "b"), (2, "j")] {
            let id = TxnId { start, home: 7, nonce };
            for value in ["2", "3"] {
                let mut txn = db.transaction().id(id).durability(Durability::Sync).begin();
                txn.put(&keys, key, value).unwrap();
                let committed = Outcome::Committed(commit(txn).await.unwrap());
                assert_eq!(db.outcome(id).await.unwrap(), Some(committed));
                assert_eq!(db.get(&keys, key).await.unwrap().as_deref(), Some(&b"2"[..]));
            }
        }
        let id = TxnId { start, home: 7, nonce: 3 };
        db.settle(id).await.unwrap();
        let mut txn = db.transaction().id(id).begin();
        txn.put(&keys, "j", "4").unwrap();
        assert_matches!(txn.commit().await, Err(Error::GivenUp));
        let mut watch = db.watch(&keys, KeyRange::prefix(b"r"), WatchFrom::Now).await.unwrap();
        let ts = db.put(&keys, "r", "3").await.unwrap();
        let seen = watch.next_change().await.unwrap();
        assert_eq!((seen.ts, &seen.changes[0].key[..]), (ts, &b"r"[..]));
        // Over several shards it tells all transactions in order, and each as one.
        let mut wide = db.watch(&keys, .., WatchFrom::After(ts)).await.unwrap();
        let mut told = Vec::new();
        for (n, some) in [&["b", "r"][..], &["j"], &["r"], &["b", "j", "r"]].iter().enumerate() {
            let all = db.transact(async |txn| {
                some.iter().try_for_each(|key| txn.put(&keys, key, n.to_string()))
            });
            all.await.unwrap();
            let seen = wide.next_change().await.unwrap();
            let changed: Vec<_> = seen.changes.iter().map(|change| change.key.to_vec()).collect();
            assert_eq!(changed, some.iter().map(|key| key.as_bytes()).collect::<Vec<_>>());
            told.push(seen.ts);
        }
        assert!(told.is_sorted());
        let mut again = db.watch(&keys, .., WatchFrom::After(told[1])).await.unwrap();
        assert_eq!(again.next_change().await.unwrap().ts, told[2]);

        db.hold("backup", ts, None).await.unwrap();
        assert_eq!(db.holds().await.unwrap()[0].from, ts);
        assert!(db.release_hold("backup").await.unwrap());
        // New keyspaces are in the last shard, and every node finds them.
        let other = db.keyspace("other").await.unwrap();
        db.put(&other, "a", "4").await.unwrap();
        assert_eq!(db.get(&other, "a").await.unwrap().as_deref(), Some(&b"4"[..]));
    });
}

/// A commit for each 32 of them did not keep up with clients that gave lifetimes.
#[test]
fn many_lifetimes_end_in_few_commits() {
    let bed = Bed::new();
    let nodes = three_with_shards(&bed, &["h", "q"]);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let db = Database::open(&nodes[0].url()).await.unwrap();
        let keys = db.keyspace("default").await.unwrap();
        let mut watch = db.watch(&keys, "k".."l", WatchFrom::Now).await.unwrap();
        let given = db.transact(async |txn| {
            for key in (0..600).map(|n| format!("k{n}")) {
                txn.put(&keys, &key, "1")?;
                txn.set_lifetime(&keys, &key, Duration::from_millis(1)).await?;
            }
            Ok(())
        });
        given.await.unwrap();
        let (mut ended, mut commits) = (0, 0);
        while ended < 600 {
            let set = tokio::time::timeout(PATIENCE, watch.next_change()).await.unwrap().unwrap();
            ended += set.changes.iter().filter(|change| change.value.is_none()).count();
            commits += 1;
        }
        // One that meets an election is made again in halves.
        assert!(commits < 600 / 32, "{commits}");
    });
}

#[test]
fn lifetimes_end_in_all_shards() {
    let bed = Bed::new();
    let nodes = three(&bed);
    let first = &nodes[0].url();
    // Rows from before the split are in one shard with their keys, and in another one afterwards.
    for (key, lifetime) in [("a", "1h"), ("b", "1s"), ("r", "1h"), ("s", "1s")] {
        bed.ok(&["--db", first, "put", key, "1", "--lifetime", lifetime]);
    }
    for key in ["h", "q"] {
        bed.ok(&["--db", first, "cluster", "split", key]);
    }
    spread(&bed, &nodes[0]);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    for node in &nodes {
        runtime.block_on(async {
            let db = Database::open(&node.url()).await.unwrap();
            let keys = db.keyspace("default").await.unwrap();
            let hour = Duration::from_secs(3600);
            let left = async |key: &str| db.lifetime(&keys, key).await.unwrap();
            for key in ["a", "r"] {
                assert!(left(key).await.is_some_and(|left| left <= hour), "{key}");
            }
            // Given with a new value, renewed, and lost with a later value.
            db.transact(async |txn| {
                for key in ["c", "j", "t", "u"] {
                    txn.put(&keys, key, "1")?;
                    txn.set_lifetime(&keys, key, 2 * hour).await?;
                }
                txn.set_lifetime(&keys, "a", Duration::from_millis(1)).await
            })
            .await
            .unwrap();
            assert!(left("j").await.is_some_and(|left| left > hour));
            db.put(&keys, "j", "2").await.unwrap();
            assert_eq!(left("j").await, None);
            db.transact(async |txn| {
                txn.set_lifetime(&keys, "t", Duration::ZERO).await?;
                txn.set_lifetime(&keys, "j", Duration::ZERO).await?;
                txn.put(&keys, "j", "3")
            })
            .await
            .unwrap();
            let expected = ["c", "j", "r", "u"];
            let mut seen = Vec::new();
            for _ in 0..PATIENCE.as_millis() / 50 {
                let rows = db.snapshot().await.unwrap().scan(&keys, ..).collect().await.unwrap();
                seen = rows.iter().map(|row| row.key().to_vec()).collect();
                if seen == expected.map(|key| key.as_bytes().to_vec()) {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            assert_eq!(seen, expected.map(|key| key.as_bytes().to_vec()));
            db.transact(async |txn| {
                txn.put(&keys, "a", "1")?;
                txn.set_lifetime(&keys, "a", hour).await
            })
            .await
            .unwrap();
        });
    }
    let position = runtime.block_on(async { Database::open(first).await?.now().await }).unwrap();
    let copy = bed.path.join("copy").display().to_string();
    bed.ok(&["--db", first, "checkpoint", &copy]);
    runtime.block_on(async {
        let db = Database::open(&copy).await.unwrap();
        let keys = db.keyspace("default").await.unwrap();
        assert!(db.lifetime(&keys, "r").await.unwrap().is_some());
        assert_eq!(db.lifetime(&keys, "j").await.unwrap(), None);
        assert!(db.get(&keys, "j").await.unwrap().is_some());
        // A reader of the cluster's changes would miss what was deleted after its position.
        let resumed = db.watch(&keys, .., WatchFrom::After(position)).await;
        assert!(matches!(resumed, Err(Error::TooOld { .. })), "{:?}", resumed.err());
    });
}

/// It lost each time against the writers of one of its keys, until its time was up.
#[test]
fn a_batch_in_several_shards_gets_its_turn_at_a_hot_key() {
    let bed = Bed::new();
    let nodes = three(&bed);
    let url = nodes[0].url();
    bed.ok(&["--db", &url, "put", "r", "0"]);
    bed.ok(&["--db", &url, "cluster", "split", "h"]);
    leaders(&bed, &nodes[0], 2);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let db = Database::open(&url).await.unwrap();
        let keys = db.keyspace("default").await.unwrap();
        let (is_done, mut others) = (Arc::new(AtomicBool::new(false)), JoinSet::new());
        for other in 0..6 {
            let (db, keys, is_done) = (db.clone(), keys.clone(), is_done.clone());
            others.spawn(async move {
                while !is_done.load(Ordering::Relaxed) {
                    match other % 2 {
                        0 => _ = db.put(&keys, "r", "0").await.unwrap(),
                        _ => _ = db.execute(Batch::new().add(&keys, "r", 1)).await.unwrap(),
                    }
                }
            });
        }
        for _ in 0..10 {
            db.execute(Batch::new().add(&keys, "a", 1).add(&keys, "r", 1)).await.unwrap();
            db.execute(Batch::new().add(&keys, "a", 1).get(&keys, "r")).await.unwrap();
        }
        is_done.store(true, Ordering::Relaxed);
        others.join_all().await;
    });
    assert_eq!(bed.ok(&["--db", &url, "get", "a"]), "20\n");
}

/// As on a directory, where they cannot conflict.
#[test]
fn transactions_that_only_write_the_same_keys_all_commit() {
    in_three_shards(async |db, keys| {
        let mut running = JoinSet::new();
        let is_done = Arc::new(AtomicBool::new(false));
        for writer in 0..8 {
            let (db, keys, is_done) = (db.clone(), keys.clone(), is_done.clone());
            running.spawn(async move {
                for round in 0.. {
                    let is_last = round >= 10 && is_done.load(Ordering::Relaxed);
                    let mut txn = db.begin();
                    for key in ["a", "i", "r"] {
                        txn.put(&keys, key, format!("{writer} {round}")).unwrap();
                    }
                    txn.commit().await.unwrap();
                    if is_last {
                        break;
                    }
                }
            });
        }
        // Commits in one shard get their turn between them.
        for _ in 0..3 {
            db.put(&keys, "i", "alone").await.unwrap();
        }
        is_done.store(true, Ordering::Relaxed);
        running.join_all().await;
        let last = db.get(&keys, "a").await.unwrap();
        assert_eq!(db.get(&keys, "i").await.unwrap(), last);
        assert_eq!(db.get(&keys, "r").await.unwrap(), last);
    });
}

#[test]
fn each_node_lists_the_sizes_of_all_shards() {
    let bed = Bed::new();
    let nodes = three_with_shards(&bed, &["h", "q"]);
    for node in &nodes {
        // A leader may change once more meanwhile.
        wait_for(|| {
            let said = bed.ok(&["--db", &node.url(), "-o", "json", "cluster", "shards"]);
            let sizes = said.matches("\"bytes\":").count();
            let unknown = said.matches("\"bytes\":null").count();
            let calls = said.matches("\"calls_per_s\":null").count();
            match (sizes, unknown, calls) {
                (3, 0, 0) => Ok(()),
                _ => Err(said.into()),
            }
        });
    }
}

#[test]
fn a_watch_reaches_over_shards_that_begin_in_another_keyspace() {
    let bed = Bed::new();
    let nodes = three(&bed);
    let first = &nodes[0].url();
    for keyspace in ["default", "other"] {
        bed.ok(&["--db", first, "--keyspace", keyspace, "put", "a", "1"]);
    }
    bed.ok(&["--db", first, "cluster", "split", "q"]);
    bed.ok(&["--db", first, "--keyspace", "other", "cluster", "split", "g"]);
    leaders(&bed, &nodes[0], 3);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    for node in &nodes {
        runtime.block_on(async {
            let db = Database::open(&node.url()).await.unwrap();
            let other = db.keyspace("other").await.unwrap();
            let mut watch = db.watch(&other, .., WatchFrom::Now).await.unwrap();
            let mut empty = db.watch(&other, "m".."m", WatchFrom::Now).await.unwrap();
            // The shard with the lower keys is quiet, and has to say that nothing came before.
            let ts = db.put(&other, "z", "1").await.unwrap();
            let change = tokio::time::timeout(PATIENCE, watch.next_change()).await;
            assert_eq!(change.expect("it arrives").unwrap().ts, ts);
            assert_eq!(empty.next_change_until(ts).await.unwrap(), None);
        });
    }
}

/// It was dated back to its read, and a backup of the time between lost the rows of the keyspace.
#[test]
fn a_commit_is_later_than_the_keyspaces_that_it_writes_to() {
    in_three_shards(async |db, keys| {
        // The first commit of a client may get a fresh timestamp anyway.
        for _ in 0..3 {
            let mut txn = db.begin();
            for key in ["i", "z"] {
                txn.get(&keys, key).await.unwrap();
            }
            let read_ts = txn.read_timestamp().await.unwrap();
            let new = db.keyspace(&format!("new-{}", read_ts.raw())).await.unwrap();
            txn.put(&new, "a", "1").unwrap();
            txn.put(&keys, "i", "1").unwrap();
            let ts = txn.commit().await.unwrap();
            assert!(ts > db.created(&new).await.unwrap().unwrap());
        }
    });
}

/// It stayed behind, until the watermark had passed it and no client could resume there.
#[test]
fn the_position_of_a_watch_in_an_idle_shard_follows_the_cluster() {
    let bed = Bed::new();
    let nodes = three_with_shards(&bed, &["h", "q"]);
    let first = &nodes[0].url();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let db = Database::open(first).await.unwrap();
        let rows = db.keyspace("default").await.unwrap();
        let mut watch = db.watch(&rows, "q".."z", WatchFrom::Now).await.unwrap();
        let follows = async {
            // Twice, because a watch that connects again gets a new position anyway.
            for value in ["2", "3"] {
                let ts = db.put(&rows, "a", value).await.unwrap();
                while watch.position() < ts {
                    let change = watch.next_change_within(PATIENCE / 600).await;
                    assert_eq!(change.unwrap(), None);
                }
            }
        };
        tokio::time::timeout(PATIENCE, follows).await.expect("it follows");
    });
}

#[test]
fn the_longest_keys_are_bounds_of_ranges_and_shards_and_longer_ones_are_not() {
    let bed = Bed::new();
    let nodes = three(&bed);
    let url = nodes[0].url();
    bed.ok(&["--db", &url, "put", "a", "1"]);
    let longest = |letter: &str| letter.repeat(holm::limits::KEY_BYTES_MAX);
    let said = bed.holm(&["--db", &url, "cluster", "split", &(longest("m") + "m")], b"");
    assert!(said.err.contains("the key has 16385 bytes"), "{said:?}");
    bed.ok(&["--db", &url, "cluster", "split", &longest("m")]);
    for db in [&*url, "directory"] {
        ["k", "m", "r"].iter().for_each(|it| _ = bed.ok(&["--db", db, "put", &longest(it), "1"]));
        let said = bed.holm(&["--db", db, "shell"], b"begin\nscan --limit 2\nput a b\ncommit\n");
        assert_eq!((said.code, &*said.err), (0, ""), "{db}");
        let (start, end) = (longest("k") + "\\x00", longest("m") + "\\x00");
        let rows = bed.ok(&["--db", db, "export", "--start", &start, "--end", &end]);
        assert_eq!(rows, format!("{{\"key\":\"{}\",\"value\":\"1\"}}\n", longest("m")));
    }
}

/// Their keys are read ahead, some hundred at a time.
#[test]
fn many_steps_in_several_shards_see_each_other() {
    in_three_shards(async |db, keys| {
        let name = |n: i64| format!("{}-many-{}", ["c", "j", "r"][n as usize % 3], n % 399);
        let (mut clear, mut batch) = (Batch::new(), Batch::new());
        for n in 0..399 {
            clear = clear.put(&keys, name(n), n.to_string());
        }
        db.execute(clear).await.unwrap();
        for n in 0..1000 {
            batch = batch.add(&keys, name(n), 1000);
        }
        let sums = db.execute(batch).await.unwrap().answers;
        for (n, sum) in (0..).zip(&sums) {
            assert!(
                matches!(sum, Answer::Sum(sum) if *sum == n % 399 + 1000 * (n / 399 + 1)),
                "{n}"
            );
        }
        assert_eq!(sums.len(), 1000);
    });
}
