//! A queue whose past is kept: rows taken from its head do not slow down finding the next one.

use std::collections::BTreeSet;
use std::time::Duration;

use holm::{Db, Durability, Environment, Keyspace, KeyspaceOptions, Options, TableOptions};

use crate::world::Place;

/// Rows that are deleted at the head of the queue, and how often the head is searched for. Stepping
/// over all of them each time would take minutes.
const TAKEN: u64 = 100_000;
const LOOKS: u64 = 20_000;

fn place(n: u64) -> [u8; 8] {
    n.to_be_bytes()
}

fn head(db: &Db, queue: &Keyspace) -> Option<u64> {
    let row = db.snapshot().scan(queue, ..).limit(1).next()?.unwrap();
    Some(u64::from_be_bytes(row.key().try_into().unwrap()))
}

fn last(db: &Db, queue: &Keyspace) -> Option<u64> {
    let row = db.snapshot().scan(queue, ..).reverse().limit(1).next()?.unwrap();
    Some(u64::from_be_bytes(row.key().try_into().unwrap()))
}

#[test]
fn very_many_deletes_at_the_head_of_a_queue_do_not_slow_the_next_look() {
    let options = Options::new().retention(Duration::from_secs(86_400)).memory(64 << 20);
    let db = Place::simulated().open(options);
    let queue = db.keyspace("queue").unwrap();
    let write = |from: u64, to: u64, value: Option<&str>| {
        for start in (from..to).step_by(1_000) {
            let mut txn = db.transaction().durability(Durability::None).begin();
            for n in start..to.min(start + 1_000) {
                match value {
                    Some(value) => txn.put(&queue, place(n), value).unwrap(),
                    None => txn.delete(&queue, place(n)).unwrap(),
                }
            }
            txn.commit().unwrap();
        }
    };
    write(0, TAKEN + LOOKS, Some("work"));
    write(0, TAKEN, None);
    let before = db.snapshot();
    // In the memtable, in tables, and in both.
    for n in 0..LOOKS {
        if n == LOOKS / 3 || n == LOOKS / 2 {
            db.flush().unwrap();
        }
        assert_eq!(head(&db, &queue), Some(TAKEN + n));
        db.transact(|txn| txn.delete(&queue, place(TAKEN + n))).unwrap();
    }
    assert_eq!(head(&db, &queue), None);
    // Reads of the past see it as it was.
    assert_eq!(before.scan(&queue, ..).count() as u64, LOOKS);
    // A row that is put back is found at once, from both ends.
    for n in [TAKEN / 2, 7, TAKEN, 8, 0] {
        db.put(&queue, place(n), "again").unwrap();
        assert_eq!(db.snapshot().scan(&queue, &place(n)[..]..).limit(1).count(), 1);
    }
    assert_eq!((head(&db, &queue), last(&db, &queue)), (Some(0), Some(TAKEN)));
    db.transact(|txn| txn.delete_range(&queue, ..)).unwrap();
    for _ in 0..LOOKS {
        assert_eq!(last(&db, &queue), None);
    }
}

/// Each scan stepped over all rows that the transaction had taken before, which took minutes.
#[test]
fn one_transaction_takes_very_many_rows_from_both_ends() {
    let db = Place::simulated().open(Options::new());
    let hashed = db.keyspace_with("hashed", KeyspaceOptions::new().hashed(4)).unwrap();
    for queue in [db.keyspace("queue").unwrap(), hashed] {
        db.transact(|txn| (0..LOOKS).try_for_each(|n| txn.put(&queue, place(n), "work"))).unwrap();
        let mut txn = db.begin();
        for n in 0..LOOKS / 2 {
            let head = txn.scan(&queue, ..).limit(1).next().unwrap().unwrap();
            let last = txn.scan(&queue, ..).reverse().limit(1).next().unwrap().unwrap();
            assert_eq!([head.key(), last.key()], [place(n), place(LOOKS - 1 - n)]);
            txn.delete(&queue, head.key()).and_then(|()| txn.delete(&queue, last.key())).unwrap();
        }
        assert_eq!(txn.scan(&queue, ..).count(), 0);
    }
}

/// Returns about how many blocks are looked at by the second of two equal scans.
fn blocks_of_second(db: &Db, scan: impl Fn()) -> u64 {
    let blocks = || {
        scan();
        let engine = db.stats().engine;
        // Long scans read past the cache.
        engine.block_cache.hits + engine.table_reads.read_bytes / 256
    };
    let before = blocks();
    blocks() - before
}

/// Returns a queue in tables, of whose rows only some are left.
fn worked_off(options: KeyspaceOptions, left: &[u64]) -> (Db, Keyspace) {
    let table = TableOptions { block_bytes: 256, ..TableOptions::default() };
    let db = Place::simulated().open(Options::new().table(table));
    let queue = db.keyspace_with("queue", options).unwrap();
    db.transact(|txn| (0..LOOKS).try_for_each(|n| txn.put(&queue, place(n), "work"))).unwrap();
    let taken = || (0..LOOKS).filter(|n| !left.contains(n));
    db.transact(|txn| taken().try_for_each(|n| txn.delete(&queue, place(n)))).unwrap();
    db.flush().unwrap();
    (db, queue)
}

/// One job that stayed at the head had each scan step over all that were taken behind it.
#[test]
fn deleted_rows_between_others_are_skipped() {
    for is_reverse in [false, true] {
        let (db, queue) = worked_off(KeyspaceOptions::new(), &[0, LOOKS / 2, LOOKS - 1]);
        let blocks = blocks_of_second(&db, || {
            let now = db.snapshot();
            let rows = now.scan(&queue, ..);
            assert_eq!(if is_reverse { rows.reverse() } else { rows }.count(), 3);
        });
        // Without debug assertions, a scan takes 512 steps into each gap of 10,000 rows.
        let most = if cfg!(debug_assertions) { 250 } else { 400 };
        assert!((1..most).contains(&blocks), "{blocks} blocks");
    }
}

/// The load made the database forget where deleted rows are.
#[test]
fn deleted_rows_are_still_skipped_after_a_load() {
    let (db, queue) = worked_off(KeyspaceOptions::new(), &[LOOKS - 1]);
    let load = |keyspace: &Keyspace, n| {
        let mut load = db.bulk_load(keyspace);
        load.add(place(n), "loaded").and_then(|()| load.finish()).unwrap();
    };
    let loads = std::cell::Cell::new(0);
    let blocks = blocks_of_second(&db, || {
        load(&db.keyspace("other").unwrap(), loads.replace(1));
        assert_eq!(head(&db, &queue), Some(LOOKS - 1));
    });
    assert!((1..250).contains(&blocks), "{blocks} blocks");
    load(&queue, 77);
    assert_eq!(head(&db, &queue), Some(77));
}

/// An outbox with random keys: its rows come and go between those that are long deleted.
#[test]
fn rows_between_deleted_ones_are_found_round_after_round() {
    let (db, queue) = worked_off(KeyspaceOptions::new(), &[]);
    let mut random = env::SeededRandom::new(1);
    let mut earlier = (db.snapshot(), Vec::new());
    for round in 0..200 {
        let keys = BTreeSet::from_iter((0..1 + random.below(12)).map(|_| random.below(LOOKS)));
        let keys = Vec::from_iter(keys.into_iter().map(place));
        db.transact(|txn| keys.iter().try_for_each(|key| txn.put(&queue, key, "work"))).unwrap();
        let now = (db.snapshot(), keys);
        for (moment, keys) in [&now, &earlier] {
            let is_reverse = random.chance(500);
            let rows = moment.scan(&queue, ..);
            let rows = if is_reverse { rows.reverse() } else { rows };
            let mut found = Vec::from_iter(rows.map(|row| row.unwrap().key().to_vec()));
            if is_reverse {
                found.reverse();
            }
            assert_eq!(found, *keys, "round {round}");
        }
        db.transact(|txn| txn.delete_range(&queue, ..)).unwrap();
        if round % 50 == 49 {
            db.flush().unwrap();
        }
        earlier = now;
    }
}

/// Each row leaves a tiny gap behind it, which is not worth a seek.
#[test]
fn a_range_that_is_filled_again_is_read_with_few_seeks() {
    const ROWS: u64 = 1 << 13;
    let db = Place::simulated().open(Options::new());
    let rows = db.keyspace("rows").unwrap();
    let deleted = || (1..2000).map(|n| place(n * 8));
    db.transact(|txn| deleted().try_for_each(|key| txn.put(&rows, key, "work"))).unwrap();
    db.transact(|txn| deleted().try_for_each(|key| txn.delete(&rows, key))).unwrap();
    let scan = || _ = db.snapshot().scan(&rows, ..).count();
    // Both ends stay, and many deleted keys lie before the range that is filled.
    let [start, end] = [ROWS, 3 * ROWS];
    db.transact(|txn| [0, start, end].iter().try_for_each(|n| txn.put(&rows, place(*n), "")))
        .unwrap();
    for step in (1..=13).rev().map(|bit| 1 << bit) {
        let mut keys = (start + step / 2..end).step_by(step as usize).map(place);
        let mut txn = db.begin();
        keys.try_for_each(|key| txn.put(&rows, key, "again")).unwrap();
        txn.commit().unwrap();
        scan();
    }
    db.flush().unwrap();
    let blocks = blocks_of_second(&db, scan);
    assert!((1..ROWS / 4).contains(&blocks), "{blocks} blocks");
}

/// Gaps were kept for sixteen buckets at most.
#[test]
fn deleted_rows_are_skipped_in_each_of_many_buckets() {
    // Each bucket keeps rows, or the gaps of neighbours would be one.
    let left = Vec::from_iter(LOOKS - 500..LOOKS);
    let (db, queue) = worked_off(KeyspaceOptions::new().hashed(64), &left);
    let blocks = blocks_of_second(&db, || assert_eq!(head(&db, &queue), Some(left[0])));
    assert!((1..250).contains(&blocks), "{blocks} blocks");
}

/// Each value was read from its file, only to be dropped. So was the first of each bucket.
#[test]
fn large_values_are_not_read_for_their_keys() {
    let disk = env::SimDisk::new();
    let environment = Environment {
        disk: std::sync::Arc::new(disk.clone()),
        has_background: false,
        ..Environment::system()
    };
    let db = Options::new().open_in(environment, "db").unwrap();
    disk.count_reads(true);
    for (name, options) in [("a", KeyspaceOptions::new()), ("b", KeyspaceOptions::new().hashed(64))]
    {
        let rows = db.keyspace_with(name, options).unwrap();
        db.transact(|txn| (0..50).try_for_each(|n| txn.put(&rows, place(n), [7; 99_999]))).unwrap();
        db.flush().unwrap();
        let (before, now) = (disk.operations(), db.snapshot());
        assert_eq!(now.scan(&rows, ..).keys_only().count(), 50);
        assert_eq!(now.scan(&rows, ..).keys_only().reverse().count(), 50);
        assert_eq!(db.transaction().begin().delete_range(&rows, ..).unwrap(), 50);
        assert_eq!(now.scan(&rows, ..).limit(1).count(), 1);
        let for_keys = disk.operations();
        assert!(now.scan(&rows, ..).map(|row| row.unwrap().value().len()).eq([99_999; 50]));
        assert!(for_keys - before < 15 && disk.operations() - for_keys >= 49, "{name}");
    }
}
