//! What else a transaction can do, with its keys in several shards of real processes.

use std::assert_matches;
use std::time::Duration;

use holm_client::{Admin, Database, Error, Keyspace, Outcome, TxnId};
use tokio::time::{sleep, timeout};

use crate::bed::Bed;
use crate::cluster::{PATIENCE, can_lose, node, until, wait_for};
use crate::served::Served;
use crate::sharded::{in_three_shards, spread, three_with_shards, through_each};
use crate::steady::on_steady_nodes;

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

/// The commit was still a promise in its shards, and the check did not wait for its end.
#[test]
fn a_check_knows_a_commit_in_several_shards_once_that_is_acknowledged() {
    in_three_shards(async |db, keys| {
        for (read, written) in [("j", "c"), ("r", "c"), ("c", "r")].repeat(3) {
            let mut txn = db.begin();
            txn.get(&keys, read).await.unwrap();
            txn.put(&keys, written, "1").unwrap();
            let mut winner = db.begin();
            ["j", "r"].iter().for_each(|key| winner.put(&keys, key, "new").unwrap());
            winner.commit().await.unwrap();
            assert!(txn.check().await.is_err_and(|lost| lost.as_conflict().is_some()), "{read}");
        }
    });
}

/// Quiet shards dated it by its reads and its name. That is an old one if it has held locks, and
/// the timestamp of an age did not count for a new one.
#[test]
fn a_commit_is_in_no_snapshot_that_its_client_took_before() {
    in_three_shards(async |db, keys| {
        let cases = [&["j"][..], &["j", "r"]].into_iter().flat_map(|it| [(it, true), (it, false)]);
        for (written, has_lock) in cases.cycle().take(40) {
            let mut txn = db.begin();
            let read = if has_lock {
                txn.get_for_update(&keys, "j").await
            } else {
                txn.get(&keys, "j").await
            };
            if let Err(error) = read {
                assert_matches!(error, Error::Conflict(_));
                continue;
            }
            written.iter().for_each(|key| txn.put(&keys, key, "1").unwrap());
            let before = if has_lock { db.snapshot().await } else { db.ago(Duration::ZERO).await };
            let before = before.unwrap().timestamp();
            match txn.commit().await {
                Ok(ts) => assert!(ts > before, "{written:?}, with a lock: {has_lock}"),
                // A node was slow.
                Err(error) => assert_matches!(error, Error::Conflict(_)),
            }
        }
    });
}

/// Only those in the first shard were. Then aborts counted as commits, and two rounds as two.
#[test]
fn transactions_in_all_shards_are_counted_once() {
    on_steady_nodes(&["h", "q"], |nodes| {
        let total = |name: &str| -> u64 {
            let of = |node: &Served| {
                let page = node.page("/metrics").1;
                let line = page.lines().find_map(|line| line.strip_prefix(name));
                line.unwrap().trim().parse::<u64>().unwrap()
            };
            nodes.iter().map(of).sum()
        };
        let names = ["holm_transactions_committed_total", "holm_transactions_conflicts_total"];
        through_each(&nodes[..1], async |db, keys, _| {
            let before = names.map(total);
            for also in ["s", "j"] {
                let mut loser = db.begin();
                loser.get(&keys, "r").await.unwrap();
                loser.put(&keys, also, "1").unwrap();
                let both = holm_client::Batch::new().put(&keys, "r", "1").put(&keys, also, "1");
                db.execute(both).await.unwrap();
                assert!(loser.commit().await.is_err());
            }
            let after = names.map(total);
            assert!((0..2).all(|at| after[at] >= before[at] + 2), "{before:?}, then {after:?}");
            assert_eq!(after[0], before[0] + 2);
            let give_lifetime = async |key: &str| {
                let mut txn = db.begin();
                txn.put(&keys, key, "1").unwrap();
                txn.set_lifetime(&keys, key, Duration::from_secs(3600)).await.unwrap();
                txn.commit().await.unwrap();
            };
            // The first one creates the keyspace of lifetimes.
            give_lifetime("a").await;
            let before = total(names[0]);
            for key in ["a", "k", "z"] {
                give_lifetime(key).await;
            }
            assert_eq!(total(names[0]), before + 3);
        });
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
        wait_for(|| match bed.ok(&["--db", &nodes[2].url(), "cluster", "transactions"]) {
            said if said.lines().skip(1).any(|line| line.contains("reads")) => Ok(()),
            said => Err(said.into()),
        });
    });
}

/// Needs a quiet machine: a new leader of the first shard removes nothing while a hold is older
/// than its term.
#[test]
#[ignore = "takes minutes: no server has a retention below one"]
fn a_hold_outlasts_the_retention_in_all_shards_and_outcomes_expire_after_it() {
    let bed = Bed::new();
    let first = node(&bed, "n1", &["--retention", "60s"]);
    let options = ["--retention", "60s", "--join", &first.address];
    let others = ["n2", "n3"].map(|name| node(&bed, name, &options));
    until(&bed, &first, can_lose(1));
    bed.ok(&["--db", &first.url(), "put", "a", "1"]);
    bed.ok(&["--db", &first.url(), "cluster", "split", "h", "q"]);
    spread(&bed, &first);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let db = Database::open(&others[0].url()).await.unwrap();
        let keys = db.keyspace("default").await.unwrap();
        let write = async |value: &str| {
            let id = TxnId { start: db.now().await.unwrap(), home: 7, nonce: 1 };
            let mut txn = db.transaction().id(id).begin();
            ACCOUNTS.into_iter().for_each(|key| txn.put(&keys, key, value).unwrap());
            (id, txn.commit().await.unwrap())
        };
        let expire = async |id, ts| {
            let expired = timeout(5 * PATIENCE, async {
                loop {
                    match db.outcome(id).await {
                        Err(Error::TooOld { .. }) => break,
                        known => assert_eq!(known.unwrap(), Some(Outcome::Committed(ts))),
                    }
                    sleep(Duration::from_millis(200)).await;
                }
            });
            expired.await.expect("the outcome expires");
        };
        let (before, before_ts) = write("0").await;
        let (_, held) = write("1").await;
        db.hold("test", held, None).await.unwrap();
        let (after, after_ts) = write("2").await;
        expire(before, before_ts).await;
        // Without the hold, the next rise of the watermark would have passed it by now.
        sleep(PATIENCE).await;
        for node in others.iter().chain([&first]) {
            let reader = Database::open(&node.url()).await.unwrap();
            let keys = reader.keyspace("default").await.unwrap();
            let then = reader.at(held).await.unwrap();
            for key in ACCOUNTS {
                assert_eq!(then.get(&keys, key).await.unwrap().unwrap(), "1");
            }
        }
        assert!(db.release_hold("test").await.unwrap());
        expire(after, after_ts).await;
        assert!(matches!(db.at(held).await, Err(Error::TooOld { .. })));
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
                assert_matches!(copied[..], [b, j, r] if [b, r] == [-3 * j, 2 * j] && j >= seen);
            }
        };
        tokio::select! {
            () = transfer(&db, &keys) => {}
            looked = timeout(PATIENCE, looks) => looked.expect("the transfers come to be seen"),
        }
    });
}
