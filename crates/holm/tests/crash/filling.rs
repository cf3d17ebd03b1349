//! A disk that the database fills by itself, with rows that do not compress. Deleting them has to
//! give the space back, without any help from outside.

use std::path::Path;
use std::time::Duration;

use env::{CrashMode, ManualClock, SeededRandom, SimDisk};
use holm::{Db, Durability, Options};

use crate::world::open;

const RETENTION: Duration = Duration::from_secs(60);

/// Rows of one transaction.
const TOGETHER: usize = 20;

struct Filled {
    disk: SimDisk,
    options: Options,
    clock: ManualClock,
    db: Db,
    /// In their order.
    keys: Vec<[u8; 8]>,
}

/// Writes until the database has refused that for a while.
fn filled(capacity_bytes: u64, memory_bytes: usize, value_bytes: usize) -> Filled {
    let (disk, clock) = (SimDisk::new(), ManualClock::new(1_000_000));
    disk.set_capacity_bytes(capacity_bytes);
    let options = Options::new().memory(memory_bytes).retention(RETENTION);
    let options = options.durability(Durability::Buffered);
    let db = open(&disk, &clock, &options).unwrap();
    let (rows, mut random) = (db.keyspace("rows").unwrap(), SeededRandom::new(1));
    let (mut keys, mut refusals) = (Vec::new(), 0);
    while refusals < 5 {
        let (mut txn, mut next) = (db.begin(), || random.next_u64().to_be_bytes());
        let some = Vec::from_iter((0..TOGETHER).map(|_| next()));
        for key in &some {
            let value = Vec::from_iter((0..value_bytes / 8).flat_map(|_| next()));
            txn.put(&rows, key, value).unwrap();
        }
        match txn.commit() {
            Ok(_) => {
                keys.extend(some);
                refusals = 0;
            }
            Err(error) => {
                assert!(error.is_disk_full(), "{error}");
                refusals += 1;
                clock.advance(1000);
                db.maintain();
            }
        }
    }
    keys.sort_unstable();
    Filled { disk, options, clock, db, keys }
}

impl Filled {
    fn pass_retention(&self) {
        for _ in 0..8 {
            self.clock.advance(RETENTION.as_millis() as u64 / 2);
            self.db.maintain();
        }
    }

    /// Deletes rows. One that is refused has to work after the retention.
    fn delete(&self, keys: &[[u8; 8]]) {
        let rows = self.db.keyspace("rows").unwrap();
        for some in keys.chunks(TOGETHER) {
            let delete =
                || self.db.transact(|txn| some.iter().try_for_each(|key| txn.delete(&rows, key)));
            if delete().is_err() {
                self.pass_retention();
                delete().unwrap_or_else(|error| panic!("{error}"));
            }
        }
    }
}

/// Fills a disk, and deletes every second row or the first half. The others stay, and there is room
/// for a third of the deleted ones again.
fn check_half(capacity_mib: u64, memory_mib: usize, value_bytes: usize, is_scattered: bool) {
    let full = filled(capacity_mib << 20, memory_mib << 20, value_bytes);
    let is_gone =
        |at: usize| if is_scattered { at.is_multiple_of(2) } else { at < full.keys.len() / 2 };
    let part = |wanted| {
        let keys = full.keys.iter().enumerate().filter(|(at, _)| is_gone(*at) == wanted);
        Vec::from_iter(keys.map(|(_, key)| *key))
    };
    full.delete(&part(true));
    full.pass_retention();
    let (db, rows) = (&full.db, full.db.keyspace("rows").unwrap());
    let now = db.snapshot();
    assert!(now.scan(&rows, ..).map(|row| row.unwrap().into_parts().0.to_vec()).eq(part(false)));
    let mut random = SeededRandom::new(2);
    for key in part(true).iter().step_by(3) {
        db.put(&rows, key, Vec::from_iter((0..value_bytes).map(|_| random.next_u64() as u8)))
            .unwrap();
    }
    db.verify().unwrap();
}

/// The last flush of rows did not fit in the reserve, and all deletes waited behind it for ever.
#[test]
fn deletes_get_past_the_last_rows_in_memory() {
    check_half(20, 32, 1000, false);
}

#[test]
fn a_disk_for_less_than_one_memtable_is_freed() {
    check_half(14, 256, 1000, false);
}

/// No merge had room for its output.
#[test]
fn rows_are_freed_without_room_for_a_merge() {
    check_half(14, 4, 1000, true);
}

/// It was written again every five seconds, each time until the disk was full.
#[test]
fn a_merge_without_room_is_tried_ever_more_rarely_and_at_once_with_more_room() {
    let full = filled(14 << 20, 4 << 20, 1000);
    full.pass_retention();
    let wait = |turns| {
        for _ in 0..turns {
            full.clock.advance(5000);
            full.db.maintain();
        }
    };
    full.disk.record_trace(true);
    wait(720);
    let is_new_table = |line: &&String| line.contains("create") && line.contains(".table");
    let tables = full.disk.trace().iter().filter(is_new_table).count();
    // An attempt begins some three, and there is one each minute.
    assert!((60..240).contains(&tables), "{tables} tables in an hour");
    assert!(full.db.stats().background_error.unwrap().contains("full"));
    full.disk.set_capacity_bytes(64 << 20);
    wait(1);
    assert_eq!((full.db.stats().background_error, full.db.stats().engine.debt_bytes), (None, 0));
}

/// Their tombstones took all the room that was left.
#[test]
fn short_rows_are_freed_in_several_goes() {
    check_half(8, 4, 104, true);
}

/// The log got no segment while the reserve was there, and half of all large values may be garbage
/// on a disk that is not known to be full.
#[test]
fn large_values_are_freed_after_a_restart() {
    let full = filled(19 << 20, 16 << 20, 8000);
    full.db.close().unwrap();
    let full = Filled { db: open(&full.disk, &full.clock, &full.options).unwrap(), ..full };
    full.delete(&Vec::from_iter(full.keys.iter().copied().step_by(3)));
    full.pass_retention();
    let used = full.disk.allocated_bytes();
    assert!(used < 17 << 20, "{used} bytes are in use");
}

/// Its deletes waited for a memtable that did not fit, and took the last room.
#[test]
fn rows_are_freed_by_an_opening_with_more_memory() {
    let full = filled(14 << 20, 4 << 20, 104);
    full.db.close().unwrap();
    let larger = full.options.clone().memory(256 << 20);
    let full = Filled { db: open(&full.disk, &full.clock, &larger).unwrap(), ..full };
    full.delete(&full.keys);
    full.pass_retention();
    full.db.put(&full.db.keyspace("rows").unwrap(), "a", "1").unwrap();
}

/// Two segments of the log took half of the disk, and the last deletes never left them.
#[test]
fn a_disk_for_a_few_segments_is_freed_after_a_crash() {
    for (capacity_mib, value_bytes) in [(5, 104), (6, 504), (7, 504)] {
        let full = filled(capacity_mib << 20, 256 << 20, value_bytes);
        let is_log = |path: &Path| path.extension().is_some_and(|it| it == "wal");
        let log = full.disk.files().into_iter().filter(|(path, _)| is_log(path));
        let log_bytes: u64 = log.map(|(_, bytes)| bytes).sum();
        assert!(log_bytes <= (capacity_mib << 20) / 3, "the log has {log_bytes} bytes");
        let disk = full.disk.crash(CrashMode::LoseUnsynced);
        let full = Filled { db: open(&disk, &full.clock, &full.options).unwrap(), disk, ..full };
        full.delete(&full.keys);
        full.pass_retention();
        full.db.put(&full.db.keyspace("rows").unwrap(), "a", "1").unwrap();
    }
}

/// One short table had all versions, and waited for the watermark to pass the newest of them.
#[test]
fn overwritten_large_values_are_freed_up_to_a_hold() {
    let (disk, clock) = (SimDisk::new(), ManualClock::new(1_000_000));
    // All versions are in one table, which reaches above the hold.
    let options = Options::new().memory(512 << 20).retention(RETENTION);
    let db = open(&disk, &clock, &options).unwrap();
    let (rows, mut random) = (db.keyspace("rows").unwrap(), SeededRandom::new(1));
    db.hold("past", db.now(), None).unwrap();
    let mut put = || {
        let value = Vec::from_iter((0..12_500).flat_map(|_| random.next_u64().to_le_bytes()));
        db.put(&rows, "a", value)
    };
    let commits = Vec::from_iter((0..100).map(|_| put().unwrap()));
    db.flush().unwrap();
    db.hold("past", commits[98], None).unwrap();
    // Another program takes all space, also that of the reserve once the flush has got it.
    disk.set_capacity_bytes(0);
    db.flush().unwrap_err();
    disk.set_capacity_bytes(disk.allocated_bytes() + (400 << 10));
    assert!(put().unwrap_err().is_disk_full());
    Filled { disk: disk.clone(), options, clock, db: db.clone(), keys: Vec::new() }
        .pass_retention();
    let values = disk.files().into_iter().filter(|it| it.0.extension() == Some("values".as_ref()));
    assert!(values.map(|(_, bytes)| bytes).sum::<u64>() < 1 << 20, "{:?}", disk.files());
}

/// The next opening without a retention removed the past.
#[test]
fn a_retention_is_stored_once_there_is_room_for_it() {
    let (disk, clock, day) = (SimDisk::new(), ManualClock::new(0), Duration::from_secs(86_400));
    open(&disk, &clock, &Options::new()).unwrap().close().unwrap();
    disk.set_capacity_bytes(disk.allocated_bytes());
    let db = open(&disk, &clock, &Options::new().retention(day)).unwrap();
    disk.set_capacity_bytes(1 << 40);
    db.maintain();
    let after = disk.crash(CrashMode::LoseUnsynced);
    drop(db);
    assert_eq!(open(&after, &clock, &Options::new()).unwrap().retention(), day);
}
