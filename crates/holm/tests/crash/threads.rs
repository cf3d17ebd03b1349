//! Power is lost at any moment while threads commit, and while the background writes checkpoints
//! and removes old versions. Every acknowledged commit must survive.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use env::{CrashMode, ManualClock, SeededRandom, SimDisk};
use holm::{Db, Durability, Environment, Keyspace, Options};

const THREADS: u64 = 4;

fn options() -> Options {
    Options::new()
        .segment_bytes(8 << 10, 16 << 10)
        .log_bytes(12 << 10)
        .retention(Duration::ZERO)
        .buffered(Duration::from_millis(1), 4 << 10)
}

fn open(disk: &SimDisk, clock: &ManualClock, has_background: bool, is_cached: bool) -> Db {
    let environment = Environment {
        disk: Arc::new(disk.clone()),
        clock: Arc::new(clock.clone()),
        seed: 7,
        has_background,
    };
    options().cached_log(is_cached).open_in(environment, "db").unwrap()
}

/// What a thread has tried and what must survive: the number of its last commit of each kind.
#[derive(Default)]
struct Told {
    tried: AtomicU64,
    promised: AtomicU64,
}

/// Writes the same number under two keys.
fn commit(db: &Db, keyspace: &Keyspace, thread: u64, number: u64, is_sync: bool, told: &Told) {
    told.tried.store(number, Ordering::SeqCst);
    let durability = if is_sync { Durability::Sync } else { Durability::None };
    let mut txn = db.transaction().durability(durability).begin();
    let value = format!("{number:08}{}", "x".repeat((number * 37 % 900) as usize));
    for side in ["left", "right"] {
        txn.put(keyspace, format!("{thread} {side}"), &value).unwrap();
    }
    // This key is written and deleted in turn.
    match number % 2 {
        0 => txn.put(keyspace, format!("{thread} even"), &value).unwrap(),
        _ => txn.delete(keyspace, format!("{thread} even")).unwrap(),
    }
    txn.commit().unwrap();
    if is_sync {
        told.promised.store(number, Ordering::SeqCst);
    }
}

fn check(disk: SimDisk, clock: &ManualClock, promised: &[u64], tried: &[Told], context: &str) {
    let db = open(&disk, clock, false, false);
    db.verify().unwrap();
    let keyspace = db.find_keyspace("k").expect(context);
    for (thread, promised) in promised.iter().enumerate() {
        let tried = tried[thread].tried.load(Ordering::SeqCst);
        let read = |side: &str| {
            let value = db.get(&keyspace, format!("{thread} {side}")).unwrap();
            value.map(|value| {
                String::from_utf8(value[..8].to_vec()).unwrap().parse::<u64>().unwrap()
            })
        };
        let found = read("left").unwrap_or(0);
        assert_eq!(found, read("right").unwrap_or(0), "{context}: half a transaction");
        assert!(
            (*promised..=tried).contains(&found),
            "{context}: thread {thread} was promised {promised}, tried {tried}, {found} is there"
        );
        let even = (found % 2 == 0 && found > 0).then_some(found);
        assert_eq!(read("even"), even, "{context}: thread {thread}, a stranger");
    }
    db.put(&keyspace, "after", "1").unwrap();
    db.flush().unwrap();
}

/// Ends the other threads, even if this one panics.
struct Ends<'a>(&'a AtomicBool);

impl Drop for Ends<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

#[test]
fn power_lost_while_threads_commit_takes_nothing_that_they_were_told() {
    lose_power(false, |number| !number.is_multiple_of(3));
}

#[test]
fn nor_does_it_with_a_cached_log() {
    lose_power(true, |number| number.is_multiple_of(29));
}

fn lose_power(is_cached: bool, is_sync: fn(u64) -> bool) {
    let rounds = 120 * crate::stops::seeds_factor();
    let (disk, clock) = (SimDisk::new(), ManualClock::new(1000));
    let db = open(&disk, &clock, true, is_cached);
    let keyspace = db.keyspace("k").unwrap();
    let told: Vec<Told> = (0..THREADS).map(|_| Told::default()).collect();
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for thread in 0..THREADS {
            let (db, keyspace, told, done) = (&db, &keyspace, &told, &done);
            scope.spawn(move || {
                let _ends = Ends(done);
                let mut number = 0;
                while !done.load(Ordering::SeqCst) {
                    number += 1;
                    commit(db, keyspace, thread, number, is_sync(number), &told[thread as usize]);
                }
            });
        }
        // More checkpoints and collections than the background would make, at any moment.
        let (other, is_done) = (&db, &done);
        scope.spawn(move || {
            let _ends = Ends(is_done);
            while !is_done.load(Ordering::SeqCst) {
                // That would sync the log.
                if !is_cached {
                    other.flush().unwrap();
                }
                other.maintain();
                other.verify().unwrap();
            }
        });
        let (later, is_over, time) = (&db, &done, &clock);
        scope.spawn(move || {
            while !is_over.load(Ordering::SeqCst) {
                time.advance(1);
                later.maintain();
                std::thread::yield_now();
            }
        });
        let mut random = SeededRandom::new(1);
        let _ends = Ends(&done);
        let commits = || told.iter().map(|told| told.tried.load(Ordering::SeqCst)).sum::<u64>();
        // At least so many crashes, and more if the machine is too busy for the work beside them.
        let mut round = 0;
        while round < rounds || commits() <= 500 || db.stats().engine.flushes <= 5 {
            round += 1;
            let promised: Vec<u64> =
                told.iter().map(|told| told.promised.load(Ordering::SeqCst)).collect();
            let mode = match random.below(4) {
                0 => CrashMode::LoseUnsynced,
                1 => CrashMode::KeepUnsynced,
                _ => CrashMode::Torn(random.next_u64()),
            };
            let crashed = disk.crash(mode);
            let context = format!("round {round}, {mode:?}");
            check(crashed, &clock, &promised, &told, &context);
        }
    });
    let commits: u64 = told.iter().map(|told| told.tried.load(Ordering::SeqCst)).sum();
    let checkpoints = db.stats().engine.flushes;
    println!("{rounds} crashes beside {commits} commits and {checkpoints} checkpoints");
    assert!(checkpoints > 5 && commits > 500, "{checkpoints} checkpoints, {commits} commits");
    db.close().unwrap();
}

#[test]
fn a_cached_log_is_not_synced_for_flushes_and_a_killed_process_loses_little() {
    let (disk, clock) = (SimDisk::new(), ManualClock::new(1000));
    let db = open(&disk, &clock, true, true);
    let (keyspace, told) = (db.keyspace("k").unwrap(), [Told::default()]);
    let (syncs, mut number) = (db.stats().engine.wal.syncs, 0);
    while db.stats().engine.flushes < 10 {
        number += 1;
        commit(&db, &keyspace, 0, number, false, &told[0]);
    }
    assert_eq!(db.stats().engine.wal.syncs, syncs);
    check(disk.crash(CrashMode::KeepUnsynced), &clock, &[number - 3], &told, "killed");
    check(disk.crash(CrashMode::LoseUnsynced), &clock, &[10], &told, "without power");
}

/// A flush takes only visible commits, and this one is not visible until it is synced.
#[test]
fn a_durable_commit_that_is_not_awaited_does_not_stop_the_flushes_of_a_cached_log() {
    let (disk, clock) = (SimDisk::new(), ManualClock::new(1000));
    let db = open(&disk, &clock, true, true);
    let keyspace = db.keyspace("k").unwrap();
    let mut pending = Vec::new();
    while db.stats().engine.flushes < 3 {
        let mut txn = db.transaction().durability(Durability::Sync).begin();
        txn.put(&keyspace, pending.len().to_string(), [7; 900]).unwrap();
        pending.push(txn.try_order().unwrap());
    }
    let db = open(&disk.crash(CrashMode::LoseUnsynced), &clock, false, false);
    assert!(db.get(&db.find_keyspace("k").unwrap(), "0").unwrap().is_some());
}
