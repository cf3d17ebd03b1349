//! Shards of real processes whose clocks disagree.

use std::time::Duration;

use futures_util::future::join_all;
use holm_client::{Batch, Database, Keyspace, Outcome, TxnId, WatchFrom};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use crate::bed::Bed;
use crate::cluster::{LOOK_EVERY, PATIENCE, can_lose, node, until, until_true};
use crate::served::Served;
use crate::sharded::{spread, through_each};

const YEAR_MS: u64 = 365 * 24 * 3600 * 1000;

/// Enough that commits arrive while others of their shard are not visible yet.
const CLIENTS: usize = 8;

const HOUR: Duration = Duration::from_secs(3600);

/// Returns three nodes with three shards, whose clocks can be set.
fn three_shards(bed: &Bed) -> Vec<Served> {
    let mut nodes = vec![node(bed, "n1", &["--faults"])];
    let first = nodes[0].address.clone();
    nodes.extend(["n2", "n3"].map(|name| node(bed, name, &["--faults", "--join", &first])));
    until(bed, &nodes[0], can_lose(1));
    let url = nodes[0].url();
    bed.ok(&["--db", &url, "put", "a", "1"]);
    for key in ["h", "q"] {
        bed.ok(&["--db", &url, "cluster", "split", key]);
    }
    spread(bed, &nodes[0]);
    nodes
}

/// Returns three nodes with three shards, whose timestamps are a year ahead of their clocks. From
/// before that, the key `hour` has a lifetime of an hour, and `backups` has a backup.
fn a_year_ahead(bed: &Bed) -> Vec<Served> {
    let nodes = three_shards(bed);
    bed.ok(&["--db", &nodes[0].url(), "backup", "backups"]);
    through_each(&nodes[..1], async |db, keys, _| {
        let old = db.transact(async |txn| {
            txn.put(&keys, "hour", "1")?;
            txn.set_lifetime(&keys, "hour", HOUR).await
        });
        old.await.unwrap();
        let before = db.now().await.unwrap();
        nodes.iter().for_each(|node| node.switch_faults(&format!("clock {YEAR_MS}")));
        reach(&db, &keys, before.wall_ms() + YEAR_MS / 2).await;
        nodes.iter().for_each(|node| node.switch_faults("heal"));
    });
    nodes
}

/// Commits in the first shard until its timestamps have reached a time.
async fn reach(db: &Database, keys: &Keyspace, wall_ms: u64) {
    let reached = async {
        while db.put(keys, "b", "1").await.unwrap().wall_ms() < wall_ms {
            sleep(LOOK_EVERY).await;
        }
    };
    timeout(PATIENCE, reached).await.unwrap();
}

/// A commit without reads was refused as one of the future, if its name was from another shard.
#[test]
fn all_calls_work_while_timestamps_are_ahead() {
    let bed = Bed::new();
    through_each(&a_year_ahead(&bed), async |db, keys, _| {
        join_all((0..CLIENTS).map(|client| call_everything(&db, &keys, client))).await;
    });
}

/// It was told as over.
#[test]
fn an_earlier_lifetime_is_told_by_the_clock_that_ends_it() {
    let bed = Bed::new();
    through_each(&a_year_ahead(&bed)[..1], async |db, keys, _| {
        // A node that has begun to lead while its clock was ahead ends the key.
        let is_told = async {
            while db.lifetime(&keys, "hour").await.unwrap().is_some_and(|left| left < HOUR / 2) {
                sleep(LOOK_EVERY).await;
            }
        };
        timeout(PATIENCE, is_told).await.unwrap();
    });
}

/// They lasted a year longer after a clock that was or is ahead, and one that was given while the
/// clock was behind ended when that was corrected.
#[test]
fn new_lifetimes_have_their_length_after_the_clock_of_the_leader_was_set() {
    let bed = Bed::new();
    let nodes = three_shards(&bed);
    let set = |to: &str| nodes.iter().for_each(|node| node.switch_faults(to));
    through_each(&nodes[..1], async |db, keys, _| {
        let give = async |key: &str, lifetime| {
            let given = db.transact(async |txn| {
                txn.put(&keys, key, "1")?;
                txn.set_lifetime(&keys, key, lifetime).await
            });
            given.await.unwrap();
        };
        let one_ends_and_one_stays = async |stays: &str| {
            give(stays, LOOK_EVERY * 20).await;
            give(stays, HOUR).await;
            give("short", LOOK_EVERY * 21).await;
            let left = db.lifetime(&keys, stays).await.unwrap().unwrap();
            assert!(left > HOUR / 2 && left <= HOUR, "{stays}: {left:?}");
            let has_ended = async {
                while db.get(&keys, "short").await.unwrap().is_some() {
                    sleep(LOOK_EVERY).await;
                }
            };
            timeout(PATIENCE, has_ended).await.expect(stays);
            assert!(db.get(&keys, stays).await.unwrap().is_some(), "{stays}");
        };
        set(&format!("clock -{YEAR_MS}"));
        one_ends_and_one_stays("behind").await;
        set("heal");
        one_ends_and_one_stays("corrected").await;
        assert!(db.get(&keys, "behind").await.unwrap().is_some());
        set(&format!("clock {YEAR_MS}"));
        one_ends_and_one_stays("is ahead").await;
        set("heal");
        one_ends_and_one_stays("was ahead").await;
    });
}

/// It waited for timestamps to rise by seconds, and after the retention could not be resumed.
#[test]
fn a_quiet_watch_of_several_shards_goes_on_while_timestamps_stand_still() {
    let bed = Bed::new();
    through_each(&a_year_ahead(&bed)[..1], async |db, keys, _| {
        let other = db.keyspace("other").await.unwrap();
        let mut watch = db.watch(&keys, "i".., WatchFrom::Now).await.unwrap();
        let began = watch.position();
        let goes_on = async {
            while watch.position() == began {
                let unwatched = Batch::new().put(&keys, "h", "1").put(&other, "k", "1");
                db.execute(unwatched).await.unwrap();
                assert!(watch.next_change_within(10 * LOOK_EVERY).await.unwrap().is_none());
            }
        };
        timeout(PATIENCE, goes_on).await.unwrap();
    });
}

/// Both gave the state from before the clock was set; a restore did if the backup followed.
#[test]
fn a_time_is_not_taken_for_a_timestamp_while_those_are_ahead() {
    let bed = Bed::new();
    let nodes = a_year_ahead(&bed);
    through_each(&nodes[..1], async |db, keys, _| {
        let written = db.put(&keys, "a", "2").await.unwrap();
        // Timestamps rise slowly now, and the date has to lie clearly after that one.
        reach(&db, &keys, written.wall_ms() + 50).await;
    });
    let date = holm_backup::time::show(holm_backup::time::ago(LOOK_EVERY));
    let read = bed.holm(&["--db", &nodes[0].url(), "get", "a", "--at", &date], b"");
    assert!(read.out == b"2\n" || read.code == 1 && read.err.contains("set back"), "{read:?}");
    bed.ok(&["--db", &nodes[0].url(), "backup", "backups"]);
    let refused = bed.holm(&["--db", "new", "restore", "backups", "--to", "-1s"], b"");
    assert!(refused.code == 1 && refused.err.contains("a clock was wrong"), "{refused:?}");
    bed.ok(&["--db", "new", "restore", "backups"]);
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
            txn.set_lifetime(keys, key, HOUR).await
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

/// It exited with 1 until a restart, so a container whose machine had slept stayed unhealthy.
#[test]
fn the_status_tells_of_a_clock_that_was_set_and_succeeds() {
    let bed = Bed::new();
    let served = node(&bed, "db", &["--faults"]);
    let holm = |arguments: &[&str]| bed.ok(&[&["--db", &served.url()], arguments].concat());
    served.switch_faults(&format!("clock {YEAR_MS}"));
    until_true("a notice", || holm(&["status"]).contains("clock was set forward"));
    holm(&["put", "a", "1"]);
    served.switch_faults("heal");
    until_true("another", || holm(&["status"]).contains("which was set back"));
    let status: Value = serde_json::from_str(&holm(&["status", "-o", "json"])).unwrap();
    assert!(status["notices"][0].is_string() && status["problems"][0].is_null(), "{status}");
    let (_, metrics) = served.page("/metrics");
    assert!(!metrics.contains("NotFound"), "the status has looked for a keyspace that is missing");
}
