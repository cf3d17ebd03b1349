//! Large values, which are stored in value files: their space is freed, readers and copies keep
//! what they need, and no damaged value is ever returned.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use env::{CrashMode, Disk, ManualClock, SimDisk};
use holm::{Db, Environment, Keyspace, Options, StorageError};

use crate::world::{check_files, open, tiny};

/// Keys, and bytes of each value: about thirty of them fill a memtable and a value file each.
const KEYS: u64 = 200;
const VALUE_BYTES: usize = 3_000;

/// Upper bound for memtables, the log and the small files, in bytes.
const REST_BYTES: u64 = 400 << 10;

fn options() -> Options {
    tiny().memtable_bytes(96 << 10).log_bytes(192 << 10).table(holm::TableOptions {
        separate_from: Some(1_000),
        value_file_bytes: 64 << 10,
        ..holm::TableOptions::default()
    })
}

fn key(n: u64) -> String {
    format!("{:03}", n * 77 % KEYS)
}

/// A value that cannot be compressed.
fn value(round: u64, n: u64) -> Vec<u8> {
    let mut random = env::SeededRandom::new(round * 1_000 + n % KEYS);
    (0..VALUE_BYTES).map(|_| random.next_u64() as u8).collect()
}

fn fill(db: &Db, clock: &ManualClock, keyspace: &Keyspace, round: u64) {
    for n in 0..KEYS {
        db.put(keyspace, key(n), value(round, n)).unwrap();
        if n % 10 == 0 {
            clock.advance(10);
            db.maintain();
        }
    }
}

fn check(db: &Db, keyspace: &Keyspace, round: u64) {
    let now = db.snapshot();
    let rows: Vec<_> = now.scan(keyspace, ..).map(|row| row.unwrap()).collect();
    let reverse: Vec<_> = now.scan(keyspace, ..).reverse().map(|row| row.unwrap()).collect();
    assert_eq!(rows.len() as u64, KEYS);
    assert!(rows.iter().eq(reverse.iter().rev()));
    for n in 0..KEYS {
        let found = now.get(keyspace, key(n)).unwrap().unwrap();
        assert!(found == value(round, n), "{} in round {round}", key(n));
        let at = rows.iter().position(|row| row.key() == key(n).as_bytes()).unwrap();
        assert!(rows[at].value() == found, "{} in a scan", key(n));
    }
}

/// Overwriting everything again and again takes no more than about twice the data, and writes
/// hardly more than log and values. Deleting frees all of it.
#[test]
fn overwritten_and_deleted_values_give_their_space_back() {
    let (disk, clock) = (SimDisk::new(), ManualClock::new(1_000_000));
    let db = open(&disk, &clock, &options()).unwrap();
    let keyspace = db.keyspace("large").unwrap();
    let mut highest = 0;
    for round in 0..12 {
        fill(&db, &clock, &keyspace, round);
        highest = highest.max(disk.allocated_bytes());
        check(&db, &keyspace, round);
    }
    let stats = db.stats().engine;
    let data = KEYS * VALUE_BYTES as u64;
    assert!(highest < 5 * data / 2 + REST_BYTES, "{highest} bytes on disk for {data}");
    assert!(stats.values.live_bytes > data / 2, "{stats:#?}");
    // Not counting the log, which is written in whole pages.
    let written = stats.flushed_bytes + stats.compaction_written_bytes;
    assert!(written < stats.user_bytes * 5 / 4, "{written} of {}", stats.user_bytes);
    db.verify().unwrap();
    db.transact(|txn| txn.delete_range(&keyspace, ..)).unwrap();
    db.flush().unwrap();
    for _ in 0..3 {
        clock.advance(1_000);
        db.maintain();
    }
    let values = db.stats().engine.values;
    assert_eq!((values.files, values.bytes), (0, 0));
    check_files(&disk, &db, "after all was deleted");
}

/// Keys are overwritten at random, so that each value file keeps some long-lived values.
#[test]
fn what_is_live_in_a_worn_file_is_taken_along() {
    let (disk, clock) = (SimDisk::new(), ManualClock::new(1_000_000));
    let db = open(&disk, &clock, &options()).unwrap();
    let keyspace = db.keyspace("large").unwrap();
    fill(&db, &clock, &keyspace, 0);
    let mut random = env::SeededRandom::new(7);
    let mut rounds = [0; KEYS as usize];
    for round in 1..=10 * KEYS {
        let n = random.below(KEYS);
        db.put(&keyspace, key(n), value(round, n)).unwrap();
        rounds[n as usize] = round;
        if round % 10 == 0 {
            clock.advance(10);
            db.maintain();
        }
    }
    let stats = db.stats().engine;
    assert!(stats.moved_value_bytes > 0, "{stats:#?}");
    assert!(stats.values.bytes < 5 * stats.values.live_bytes / 2, "{:?}", stats.values);
    // After compacting by hand, hardly any garbage is left.
    clock.advance(1_000);
    db.compact().unwrap();
    let values = db.stats().engine.values;
    assert!(values.bytes < values.live_bytes * 11 / 10 + 10_000, "{values:?}");
    for (n, round) in (0..).zip(rounds) {
        assert!(db.get(&keyspace, key(n)).unwrap().unwrap() == value(round, n));
    }
    db.verify().unwrap();
    drop(db);
    let disk = disk.crash(CrashMode::LoseUnsynced);
    let db = open(&disk, &clock, &options()).unwrap();
    check_files(&disk, &db, "opened again");
    db.verify().unwrap();
}

/// All worn files were emptied at once, which took more space than there was.
#[test]
fn deletes_all_over_give_space_back_on_a_full_disk() {
    delete_on_a_full_disk(0);
}

#[test]
fn deletes_all_over_give_space_back_when_only_the_reserve_fits_again() {
    delete_on_a_full_disk(4 << 20);
}

/// Fills a disk with large values and deletes two fifths of them. Then the disk gets `more_bytes`.
fn delete_on_a_full_disk(more_bytes: u64) {
    let (disk, clock) = (SimDisk::new(), ManualClock::new(1_000_000));
    // The reserve is much longer than at first, and value files are longer than that, too.
    let table = holm::TableOptions { separate_from: Some(1_000), ..Default::default() };
    let options = options().memtable_bytes(1 << 20).log_bytes(2 << 20).table(table);
    let db = open(&disk, &clock, &options).unwrap();
    let keyspace = db.keyspace("large").unwrap();
    let value = |n: u64| [0, 1, 2, 3, 4].map(|part| value(5 * n + part, n)).concat();
    let put = |n: u64| db.put(&keyspace, format!("{:04}", n * 77 % 4001), value(n));
    for n in 0..3000 {
        put(n).unwrap();
        if n % 10 == 0 {
            clock.advance(10);
            db.maintain();
        }
    }
    let capacity = disk.allocated_bytes();
    disk.set_capacity_bytes(capacity);
    assert!((3000..4000).any(|n| put(n).is_err()));
    let before = db.stats().engine.values.bytes;
    for from in (0..4000).step_by(500) {
        let mut keys = (from..from + 500).filter(|n| n % 5 < 2).map(|n| format!("{n:04}"));
        let mut txn = db.begin();
        keys.try_for_each(|key| txn.delete(&keyspace, key)).unwrap();
        txn.commit().unwrap();
    }
    db.flush().unwrap();
    disk.set_capacity_bytes(capacity + more_bytes);
    for _ in 0..10 {
        clock.advance(1_000);
        db.maintain();
    }
    assert!(db.stats().engine.values.bytes < before * 9 / 10);
    put(0).unwrap();
    db.verify().unwrap();
}

/// Garbage was judged by its share of the entries only.
#[test]
fn deleted_values_among_small_rows_give_their_space_back() {
    let (disk, clock) = (SimDisk::new(), ManualClock::new(1_000_000));
    let db = open(&disk, &clock, &options().memtable_bytes(1 << 20).log_bytes(8 << 20)).unwrap();
    let keyspace = db.keyspace("mixed").unwrap();
    let large: Vec<u8> = (0..40).flat_map(|n| value(0, n)).collect();
    for n in 0..300 {
        db.put(&keyspace, format!("{n:03}"), if n % 100 == 50 { &large[..] } else { b"" }).unwrap();
    }
    for key in ["050", "150", "250"] {
        db.delete(&keyspace, key).unwrap();
    }
    db.flush().unwrap();
    assert!(db.stats().engine.values.files > 0);
    clock.advance(1_000);
    db.compact().unwrap();
    assert_eq!(db.stats().engine.values.files, 0);
}

#[test]
fn the_first_segment_may_be_set_longer_than_the_longest() {
    let (disk, clock) = (SimDisk::new(), ManualClock::new(1_000_000));
    let db = open(&disk, &clock, &options().segment_bytes(16 << 10, 8 << 10)).unwrap();
    let keyspace = db.keyspace("large").unwrap();
    fill(&db, &clock, &keyspace, 0);
    check(&db, &keyspace, 0);
}

#[test]
fn a_snapshot_and_a_copy_keep_the_values_they_have() {
    let (disk, clock) = (SimDisk::new(), ManualClock::new(1_000_000));
    let db = open(&disk, &clock, &options()).unwrap();
    let keyspace = db.keyspace("large").unwrap();
    fill(&db, &clock, &keyspace, 0);
    let past = db.snapshot();
    let copied = db.checkpoint("copy").unwrap();
    assert!(copied.value_files > 0, "{copied:?}");
    for round in 1..5 {
        fill(&db, &clock, &keyspace, round);
    }
    for n in 0..KEYS {
        assert!(past.get(&keyspace, key(n)).unwrap().unwrap() == value(0, n));
    }
    // A paused scan holds no files, and continues in others.
    let mut scan = past.scan(&keyspace, ..);
    assert!(scan.next().is_some());
    drop(past.scan(&keyspace, ..));
    fill(&db, &clock, &keyspace, 5);
    db.compact().unwrap();
    assert_eq!(scan.filter_map(Result::ok).count() as u64, KEYS - 1);
    drop(past);
    clock.advance(1_000);
    db.compact().unwrap();
    check(&db, &keyspace, 5);
    let environment = Environment {
        disk: Arc::new(disk.clone()),
        clock: Arc::new(clock.clone()),
        seed: 1,
        has_background: false,
    };
    let copy = options().open_in(environment, "copy").unwrap();
    check(&copy, &copy.find_keyspace("large").unwrap(), 0);
    copy.verify().unwrap();
}

/// A flipped bit in a value file is an error that names the file, but only for reads of that value.
/// [`Db::verify`] finds it, too.
#[test]
fn a_flipped_bit_in_a_value_is_found_and_never_handed_out() {
    let (disk, clock) = (SimDisk::new(), ManualClock::new(1_000_000));
    let db = open(&disk, &clock, &options()).unwrap();
    let keyspace = db.keyspace("large").unwrap();
    fill(&db, &clock, &keyspace, 0);
    db.close().unwrap();
    let folder = Path::new("db/tables");
    let names = disk.list(folder).unwrap();
    let path = folder.join(names.iter().find(|name| name.ends_with(".values")).unwrap());
    let len = disk.read_file(&path).unwrap().len() as u64;
    for offset in (0..len - 40).step_by(397) {
        let disk = disk.crash(CrashMode::KeepUnsynced);
        disk.flip_bit(&path, offset, (offset % 8) as u8).unwrap();
        let db = open(&disk, &clock, &options().memory(0)).unwrap();
        let keyspace = db.find_keyspace("large").unwrap();
        let mut damaged = 0;
        for n in 0..KEYS {
            match db.get(&keyspace, key(n)) {
                Ok(found) => assert!(found.unwrap() == value(0, n), "byte {offset}"),
                Err(error) => match error.as_storage() {
                    Some(StorageError::Damaged { path: named, .. }) if *named == path => {
                        damaged += 1;
                    }
                    _ => panic!("byte {offset}: {error}"),
                },
            }
        }
        assert_eq!(damaged, 1, "byte {offset}");
        let error = db.verify().unwrap_err();
        assert!(error.to_string().contains(".values"), "{error}");
    }
}

/// Options may change between openings: values in value files stay there, and can be read.
#[test]
fn the_limit_may_change_from_one_opening_to_the_next() {
    let (disk, clock) = (SimDisk::new(), ManualClock::new(1_000_000));
    for (round, from) in [Some(1_000), None, Some(1), None, Some(1_000)].into_iter().enumerate() {
        let table = holm::TableOptions { separate_from: from, ..holm::TableOptions::default() };
        let options = options().table(table).retention(Duration::ZERO);
        let db = open(&disk, &clock, &options).unwrap();
        let keyspace = db.keyspace("large").unwrap();
        if round > 0 {
            check(&db, &keyspace, round as u64 - 1);
        }
        fill(&db, &clock, &keyspace, round as u64);
        check(&db, &keyspace, round as u64);
        db.verify().unwrap();
    }
}

/// The work in the background divided by it.
#[test]
fn blocks_may_have_a_length_of_zero() {
    let (disk, clock) = (SimDisk::new(), ManualClock::new(0));
    let table = holm::TableOptions { block_bytes: 0, ..holm::TableOptions::default() };
    let db = open(&disk, &clock, &Options::new().table(table)).unwrap();
    let keyspace = db.keyspace("rows").unwrap();
    fill(&db, &clock, &keyspace, 0);
    db.compact().unwrap();
    assert_eq!(db.get(&keyspace, key(1)).unwrap().unwrap(), value(0, 1));
}
