//! How much a watch reads to begin in the past.

use holm::{Db, KeyRange, Keyspace, KeyspaceOptions, Timestamp, WatchFrom};

use crate::hashed::open;

/// Returns the number of blocks that are read for the first commit, which has so many changes.
fn blocks(db: &Db, rows: &Keyspace, keys: KeyRange, after: Timestamp, changes: usize) -> u64 {
    let read = || {
        let cache = db.stats().engine.block_cache;
        cache.hits + cache.misses
    };
    let before = read();
    let mut watch = db.watch(rows, keys, WatchFrom::After(after)).unwrap();
    assert_eq!(watch.try_next().unwrap().unwrap().changes.len(), changes);
    read() - before
}

#[test]
fn a_few_keys_of_a_hashed_keyspace_do_not_cost_the_past_of_all() {
    let (db, rows) = open(KeyspaceOptions::new().hashed(4));
    let begin = db.now();
    db.transact(|txn| (0..20_000).try_for_each(|n| txn.put(&rows, format!("{n:05}"), [7; 30])))
        .unwrap();
    db.flush().unwrap();
    let few = blocks(&db, &rows, KeyRange::new("00100", "00110"), begin, 10);
    let all = blocks(&db, &rows, KeyRange::all(), begin, 20_000);
    assert!(5 * few < all, "{few} blocks for a few keys, {all} for all");
}

#[test]
fn the_last_change_of_a_key_does_not_cost_all_earlier_ones() {
    let (db, rows) = open(KeyspaceOptions::new());
    let begin = db.now();
    (0..2000).for_each(|_| _ = db.put(&rows, "a", [7; 300]).unwrap());
    let lately = db.now();
    db.transact(|txn| ["a", "a\0"].iter().try_for_each(|key| txn.put(&rows, key, "1"))).unwrap();
    db.flush().unwrap();
    let last = blocks(&db, &rows, KeyRange::all(), lately, 2);
    let all = blocks(&db, &rows, KeyRange::all(), begin, 1);
    assert!(5 * last < all, "{last} blocks for the last change, {all} for all");
}
