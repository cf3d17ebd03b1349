//! Keys with a lifetime.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use env::{Clock, ManualClock, SeededRandom, SimDisk};
use holm::{Db, Environment, Keyspace, Options, WatchFrom};

const SECOND: Duration = Duration::from_secs(1);

struct World {
    clock: Arc<ManualClock>,
    disk: Arc<SimDisk>,
}

impl World {
    fn new() -> World {
        let clock = Arc::new(ManualClock::new(1_800_000_000_000));
        World { clock, disk: Arc::new(SimDisk::new()) }
    }

    fn open(&self) -> (Db, Keyspace) {
        let environment = Environment {
            disk: self.disk.clone(),
            clock: self.clock.clone(),
            seed: 1,
            has_background: false,
        };
        let db = Options::new().memory(8 << 20).open_in(environment, "db").unwrap();
        let keys = db.keyspace("keys").unwrap();
        (db, keys)
    }
}

fn put(db: &Db, keys: &Keyspace, key: &str, lifetime: Duration) {
    db.transact(|txn| {
        txn.put(keys, key, "1")?;
        assert!(txn.set_lifetime(keys, key, lifetime)?);
        Ok(())
    })
    .unwrap();
}

#[test]
fn a_key_ends_at_its_moment_and_the_past_keeps_it() {
    let world = World::new();
    let (db, keys) = world.open();
    put(&db, &keys, "a", SECOND);
    put(&db, &keys, "b", 2 * SECOND);
    let (then, mut watch) = (db.now(), db.watch(&keys, .., WatchFrom::Now).unwrap());
    let mut reader = db.begin();
    assert_eq!(reader.get(&keys, "a").unwrap().unwrap(), "1");
    world.clock.advance(999);
    assert_eq!(db.get(&keys, "a").unwrap().unwrap(), "1");
    assert_eq!(db.lifetime(&keys, "a").unwrap(), Some(Duration::from_millis(1)));
    world.clock.advance(1);

    assert_eq!(db.get(&keys, "a").unwrap(), None);
    assert_eq!(db.lifetime(&keys, "a").unwrap(), None);
    assert_eq!(db.snapshot().scan(&keys, ..).count(), 1);
    assert_eq!(db.at(then).unwrap().get(&keys, "a").unwrap().unwrap(), "1");
    let change = watch.next_change().unwrap().changes.remove(0);
    assert_eq!((&change.key[..], change.value), (&b"a"[..], None));
    reader.put(&keys, "c", "because a was there").unwrap();
    let lost = reader.commit().unwrap_err();
    let winner = lost.as_conflict().and_then(|conflict| conflict.winner.clone());
    assert_eq!(winner.as_deref(), Some("the end of a lifetime"));
    // The keyspace of the lifetimes is not shown.
    assert_eq!(db.keyspaces().len(), 1);
}

#[test]
fn a_key_that_is_written_again_lives_on() {
    let world = World::new();
    let (db, keys) = world.open();
    for key in ["plain", "renewed", "deleted", "same transaction", "rolled back"] {
        put(&db, &keys, key, SECOND);
    }
    db.put(&keys, "plain", "2").unwrap();
    db.delete(&keys, "deleted").unwrap();
    db.transact(|txn| {
        txn.set_lifetime(&keys, "renewed", 3 * SECOND)?;
        txn.set_lifetime(&keys, "same transaction", 2 * SECOND)?;
        txn.put(&keys, "same transaction", "2")?;
        txn.set_lifetime(&keys, "rolled back", 3 * SECOND)?;
        let before = txn.savepoint();
        txn.put(&keys, "rolled back", "2")?;
        txn.rollback_to(before)?;
        assert!(!txn.set_lifetime(&keys, "absent", SECOND)?);
        Ok(())
    })
    .unwrap();
    let there = |db: &Db| {
        let rows = db.snapshot().scan(&keys, ..).collect::<holm::Result<Vec<_>>>().unwrap();
        let name = |row: &holm::Row| String::from_utf8(row.key().to_vec()).unwrap();
        rows.iter().map(name).collect::<Vec<_>>()
    };
    world.clock.advance(2500);
    assert_eq!(there(&db), ["plain", "renewed", "rolled back", "same transaction"]);
    world.clock.advance(500);
    assert_eq!(there(&db), ["plain", "same transaction"]);
}

#[test]
fn keys_end_while_the_database_is_closed() {
    let world = World::new();
    let (db, keys) = world.open();
    put(&db, &keys, "a", SECOND);
    db.close().unwrap();
    drop(keys);
    world.clock.advance(5000);
    let (db, keys) = world.open();
    assert_eq!(db.get(&keys, "a").unwrap(), None);
}

#[test]
fn a_watch_goes_on_after_a_crash_has_taken_the_end_of_a_lifetime_back() {
    let mut world = World::new();
    let (db, keys) = world.open();
    put(&db, &keys, "a", SECOND);
    let mut watch = db.watch(&keys, .., WatchFrom::Now).unwrap();
    world.clock.advance(5000);
    db.maintain();
    assert!(watch.try_next().unwrap().is_some(), "nothing has read the key");
    let position = watch.position();
    world.disk = Arc::new(world.disk.crash(env::CrashMode::LoseUnsynced));
    drop((watch, keys, db));
    world.clock.advance(5000);
    let (db, keys) = world.open();
    db.watch(&keys, .., WatchFrom::After(position)).unwrap();
}

const HOUR: Duration = Duration::from_secs(3600);
const HOUR_MS: u64 = 3_600_000;

/// The clock at the opening counts until the next one, which deleted the key at once.
#[test]
fn a_lifetime_given_after_the_clock_was_set_ends_on_time() {
    for (is_forward, is_reopened) in [(true, false), (true, true), (false, false), (false, true)] {
        let world = World::new();
        let (mut db, mut keys) = world.open();
        put(&db, &keys, "before", HOUR);
        let now_ms = world.clock.wall_ms();
        match is_forward {
            true => world.clock.set(now_ms + 48 * HOUR_MS),
            false => world.clock.set(now_ms - 48 * HOUR_MS),
        }
        assert!(db.lifetime(&keys, "before").unwrap().unwrap() >= HOUR);
        put(&db, &keys, "after", 12 * HOUR);
        if is_reopened {
            drop((db, keys));
            (db, keys) = world.open();
        }
        let context = format!("forward: {is_forward}, reopened: {is_reopened}");
        assert_eq!(db.lifetime(&keys, "after").unwrap(), Some(12 * HOUR), "{context}");
        world.clock.advance(12 * HOUR_MS - 1);
        assert!(db.get(&keys, "after").unwrap().is_some(), "{context}");
        world.clock.advance(1);
        assert_eq!(db.get(&keys, "after").unwrap(), None, "{context}");
    }
}

/// The clock is two days behind the newest commit, and is corrected after the key was written.
#[test]
fn a_clock_that_was_behind_ends_no_lifetime_early() {
    let world = World::new();
    let (db, keys) = world.open();
    db.put(&keys, "b", "1").unwrap();
    drop((db, keys));
    let now_ms = world.clock.wall_ms();
    world.clock.set(now_ms - 48 * HOUR_MS);
    let (db, keys) = world.open();
    put(&db, &keys, "a", 12 * HOUR);
    assert_eq!(db.lifetime(&keys, "a").unwrap(), Some(12 * HOUR));
    drop((db, keys));
    world.clock.set(now_ms);
    let (db, keys) = world.open();
    world.clock.advance(12 * HOUR_MS - 1);
    assert!(db.get(&keys, "a").unwrap().is_some());
    world.clock.advance(2000);
    assert_eq!(db.get(&keys, "a").unwrap(), None);
}

/// Both were counted from the timestamps, which hardly rise while the clock is behind.
#[test]
fn a_lifetime_and_a_hold_given_while_the_clock_is_behind_outlast_its_correction() {
    let world = World::new();
    let (db, keys) = world.open();
    world.clock.set(world.clock.wall_ms() - 48 * HOUR_MS);
    db.put(&keys, "b", "1").unwrap();
    world.clock.advance(5 * HOUR_MS);
    put(&db, &keys, "a", HOUR);
    db.hold("job", db.now(), Some(HOUR)).unwrap();
    world.clock.set(world.clock.wall_ms() + 48 * HOUR_MS);
    for (ms, are_there) in [(HOUR_MS - 1, true), (1001, false)] {
        world.clock.advance(ms);
        let found = (db.get(&keys, "a").unwrap().is_some(), db.holds()[0].is_kept);
        assert_eq!(found, (are_there, are_there));
    }
}

/// They stayed longer for as long as the database was open, which counted after a restart.
#[test]
fn lifetimes_are_stored_as_they_are_once_timestamps_have_caught_up() {
    let world = World::new();
    let (db, keys) = world.open();
    world.clock.set(world.clock.wall_ms() + 5 * HOUR_MS);
    put(&db, &keys, "meanwhile", HOUR);
    world.clock.set(world.clock.wall_ms() - 5 * HOUR_MS);
    db.put(&keys, "b", "1").unwrap();
    world.clock.advance(6 * HOUR_MS);
    put(&db, &keys, "later", HOUR);
    drop((db, keys));
    // A restart of the machine.
    world.clock.set(world.clock.wall_ms() + 2 * HOUR_MS);
    let (db, keys) = world.open();
    assert_eq!(db.get(&keys, "later").unwrap(), None);
}

/// All later ones were stored as longer by the difference, which counted after a restart.
#[test]
fn a_clock_that_was_behind_for_a_moment_leaves_later_lifetimes_as_they_are() {
    let world = World::new();
    let (db, keys) = world.open();
    let now_ms = world.clock.wall_ms();
    world.clock.set(0);
    put(&db, &keys, "meanwhile", HOUR);
    world.clock.set(now_ms);
    put(&db, &keys, "later", HOUR);
    drop((db, keys));
    // A restart of the machine.
    world.clock.set(now_ms + 2 * HOUR_MS);
    let (db, keys) = world.open();
    assert_eq!(db.snapshot().scan(&keys, ..).count(), 0);
}

/// Returns the number of rows that record lifetimes.
fn rows(db: &Db) -> usize {
    db.lifetime_rows().map_or(0, |rows| db.snapshot().scan(&rows, ..).count())
}

/// Each renewal left a row until the old end.
#[test]
fn a_lifetime_that_is_renewed_leaves_no_rows() {
    let world = World::new();
    let (db, keys) = world.open();
    for is_set in [false, true] {
        if is_set {
            world.clock.set(world.clock.wall_ms() + HOUR_MS);
        }
        for _ in 0..40 {
            put(&db, &keys, "a", HOUR);
            world.clock.advance(1000);
        }
        assert_eq!(rows(&db), if is_set { 3 } else { 2 });
    }
}

/// Random writes, lifetimes and pauses: each key is there exactly as long as in a map.
#[test]
fn keys_live_as_long_as_in_a_model() {
    for seed in 0..30 {
        let world = World::new();
        let (mut db, mut keys) = world.open();
        let mut random = SeededRandom::new(seed);
        // The value of a key, and when it ends.
        let mut model: BTreeMap<String, (u64, Option<u64>)> = BTreeMap::new();
        let mut now_ms = 0;
        for step in 0..300 {
            let key = random.below(8).to_string();
            let lifetime_ms = 1 + random.below(50);
            match random.below(10) {
                0..=2 => {
                    db.put(&keys, &key, step.to_string()).unwrap();
                    model.insert(key, (step, None));
                }
                3..=5 => {
                    db.transact(|txn| {
                        txn.put(&keys, &key, step.to_string())?;
                        txn.set_lifetime(&keys, &key, Duration::from_millis(lifetime_ms))
                    })
                    .unwrap();
                    model.insert(key, (step, Some(now_ms + lifetime_ms)));
                }
                6 => {
                    let given = db.transact(|txn| {
                        txn.set_lifetime(&keys, &key, Duration::from_millis(lifetime_ms))
                    });
                    let there = model.get_mut(&key);
                    assert_eq!(given.unwrap(), there.is_some(), "seed {seed}, step {step}");
                    if let Some((_, until)) = there {
                        *until = Some(now_ms + lifetime_ms);
                    }
                }
                7 => {
                    db.delete(&keys, &key).unwrap();
                    model.remove(&key);
                }
                8 if random.chance(100) => {
                    drop((keys, db));
                    (db, keys) = world.open();
                }
                _ => {
                    let ms = random.below(30);
                    world.clock.advance(ms);
                    now_ms += ms;
                }
            }
            model.retain(|_, (_, until)| until.is_none_or(|until| until > now_ms));
            let rows = db.snapshot().scan(&keys, ..).collect::<holm::Result<Vec<_>>>().unwrap();
            let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
            let found = rows.iter().map(|row| (text(row.key()), text(row.value())));
            let wanted = model.iter().map(|(key, (value, _))| (key.clone(), value.to_string()));
            assert!(found.eq(wanted), "seed {seed}, step {step}: {rows:?} and not {model:?}");
        }
    }
}

#[test]
fn many_keys_may_end_at_once() {
    let world = World::new();
    let (db, keys) = world.open();
    db.transact(|txn| {
        for n in 0..2500 {
            txn.put(&keys, n.to_string(), "1")?;
            txn.set_lifetime(&keys, n.to_string(), SECOND)?;
        }
        Ok(())
    })
    .unwrap();
    world.clock.advance(1000);
    // Each read waits for some of them only.
    let left = (0..4).map(|_| db.snapshot().scan(&keys, ..).count());
    assert_eq!(left.collect::<Vec<_>>(), [1500, 500, 0, 0]);
}

/// The first reads returned all but a thousand of them, however long ago they had ended.
#[test]
fn no_key_that_has_ended_meanwhile_is_there_after_opening() {
    let world = World::new();
    let (db, keys) = world.open();
    (0..3500).for_each(|n| put(&db, &keys, &n.to_string(), SECOND));
    db.close().unwrap();
    world.clock.advance(60_000);
    let (db, keys) = world.open();
    assert_eq!(db.snapshot().scan(&keys, ..).count(), 0);
}

#[test]
fn a_locked_range_delays_only_the_ends_of_its_own_keys() {
    let world = World::new();
    let (db, keys) = world.open();
    // More than are deleted at once.
    (0..1100).for_each(|n| put(&db, &keys, &format!("a{n}"), SECOND));
    put(&db, &keys, "z", 2 * SECOND);
    let mut txn = db.begin();
    txn.lock_range(&keys, "a".."b").unwrap();
    world.clock.advance(2000);
    assert_eq!(db.get(&keys, "z").unwrap(), None);
    assert!(db.get(&keys, "a0").unwrap().is_some());
    drop(txn);
    world.clock.advance(1000);
    assert_eq!(db.get(&keys, "a0").unwrap(), None);
}

/// Each key that became due began a search through all locked ones, which reads waited for.
#[test]
fn many_locked_keys_are_not_searched_for_each_other_one() {
    let world = World::new();
    let (db, keys) = world.open();
    let mut txn = db.begin();
    for key in (0..5000).map(|n| format!("a{n}")) {
        txn.put(&keys, &key, "1").unwrap();
        txn.set_lifetime(&keys, &key, SECOND).unwrap();
    }
    txn.commit().unwrap();
    (1..50).for_each(|n| put(&db, &keys, &format!("z{n}"), SECOND + Duration::from_millis(n)));
    db.flush().unwrap();
    let mut txn = db.begin();
    txn.lock_range(&keys, "a".."b").unwrap();
    let blocks_after = |ms, key: &str| {
        let read = || db.stats().engine.block_cache.hits + db.stats().engine.block_cache.misses;
        let before = read();
        world.clock.advance(ms);
        assert_eq!(db.get(&keys, key).unwrap(), None);
        read() - before
    };
    let all = blocks_after(1000, "none");
    let most = (1..50).map(|n| blocks_after(1, &format!("z{n}"))).max().unwrap();
    assert!(2 * most < all, "{most} blocks for one key, {all} for all");
    // These end before the row at which the last search has stopped.
    put(&db, &keys, "short", Duration::ZERO);
    blocks_after(0, "short");
    let now_ms = world.clock.wall_ms();
    world.clock.set(now_ms - HOUR_MS);
    put(&db, &keys, "set back", SECOND);
    blocks_after(1000, "set back");
    world.clock.set(now_ms + 1000);
    drop(txn);
    blocks_after(100, "a0");
}

/// Each read tried two thousand times to delete them again, and conflicted with the first deletion.
#[test]
fn keys_are_deleted_once_while_that_waits_behind_another_commit() {
    let world = World::new();
    let (db, keys) = world.open();
    (0..1100).for_each(|n| put(&db, &keys, &n.to_string(), SECOND));
    let mut txn = db.begin();
    txn.put(&keys, "slow", "1").unwrap();
    let slow = txn.commit_pending().unwrap();
    world.clock.advance(1000);
    (0..3).for_each(|_| assert_eq!(db.snapshot().scan(&keys, ..).count(), 1100));
    assert_eq!(db.stats().transactions.conflicts, 0);
    slow.wait().unwrap();
    world.clock.advance(1);
    assert_eq!(db.snapshot().scan(&keys, ..).count(), 1);
}

/// It had the time from before the wait, so a read by age found it where it had not been.
#[test]
fn a_commit_that_has_waited_for_a_lock_has_the_time_after_that() {
    let world = World::new();
    let (db, keys) = world.open();
    let mut holder = db.begin();
    holder.get_for_update(&keys, "k").unwrap();
    std::thread::scope(|scope| {
        let waiter = scope.spawn(|| db.put(&keys, "k", "1").unwrap());
        while db.waiting_for_locks().is_empty() {
            std::thread::yield_now();
        }
        world.clock.advance(60_000);
        drop(holder);
        assert_eq!(waiter.join().unwrap().wall_ms(), world.clock.wall_ms());
    });
}
