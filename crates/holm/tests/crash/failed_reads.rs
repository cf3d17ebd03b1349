//! A read fails in the middle of a longer job: the caller gets the error, and nothing is left out.

use std::io::ErrorKind;
use std::time::Duration;

use env::{ManualClock, SeededRandom, SimDisk};
use holm::{Db, Keyspace, KeyspaceOptions};

use crate::world::{open, tiny};

const ROWS: usize = 200;

/// Returns a disk with rows in tables.
fn filled(options: KeyspaceOptions) -> SimDisk {
    let disk = SimDisk::new();
    let db = open(&disk, &ManualClock::new(1000), &tiny()).unwrap();
    let rows = db.keyspace_with("rows", options).unwrap();
    db.transact(|txn| (0..ROWS).try_for_each(|n| txn.put(&rows, format!("{n:05}"), [7; 40])))
        .unwrap();
    db.flush().unwrap();
    db.close().unwrap();
    disk
}

/// Runs a job once for each of its reads, which fails, and returns their number.
fn with_each_read_failing(disk: &SimDisk, job: impl Fn(&Db, &Keyspace)) -> u64 {
    let fails = |read: &u64| {
        disk.heal();
        let db = open(disk, &ManualClock::new(2000), &tiny().read_only()).unwrap();
        let (rows, failing) = (db.keyspace("rows").unwrap(), disk.operations() + read);
        disk.fail_at(failing, ErrorKind::Other);
        job(&db, &rows);
        disk.operations() > failing
    };
    disk.count_reads(true);
    (0..).take_while(fails).count() as u64
}

/// It panicked when it was dropped, if the error came after its first rows.
#[test]
fn a_scan_of_a_transaction_ends_with_the_error() {
    let reads = with_each_read_failing(&filled(KeyspaceOptions::new()), |db, rows| {
        let txn = db.begin();
        let found: Vec<_> = txn.scan(rows, ..).collect();
        match found.iter().position(Result::is_err) {
            Some(at) => assert_eq!(at + 1, found.len()),
            None => assert_eq!(found.len(), ROWS),
        }
    });
    assert!(reads > 2, "{reads}");
}

/// The rows of the buckets before the error were left out, and all if the iterator had met it.
#[test]
fn changes_that_go_on_after_an_error_lack_no_row() {
    let reads = with_each_read_failing(&filled(KeyspaceOptions::new().hashed(8)), |db, rows| {
        let now = db.snapshot();
        let mut changes = now.changes(rows, .., None);
        let mut count = changes.by_ref().flatten().count();
        count += changes.next_page().unwrap().len();
        assert_eq!(count, ROWS);
    });
    assert!(reads > 2, "{reads}");
}

fn give(db: &Db, key: &str, value: &[u8], seconds: u64) {
    let (rows, mut txn) = (db.keyspace("rows").unwrap(), db.begin());
    txn.put(&rows, key, value).unwrap();
    txn.set_lifetime(&rows, key, Duration::from_secs(seconds)).unwrap();
    txn.commit().unwrap();
}

/// Flips a bit of the first file that has a text.
fn damage(disk: &SimDisk, extension: &str, text: &[u8]) {
    let mut files = disk.files().into_iter().map(|(path, _)| path);
    let found = files.find_map(|path| {
        let bytes = disk.read_file(&path).unwrap();
        let at = bytes.windows(text.len()).position(|window| window == text)?;
        path.extension().is_some_and(|it| it == extension).then_some((path, at))
    });
    let (path, at) = found.unwrap();
    disk.flip_bit(path, at as u64, 0).unwrap();
}

/// The value was read for its timestamp, while all readers waited. A damaged one stayed for good.
#[test]
fn the_end_of_a_lifetime_reads_no_large_value() {
    let (disk, clock) = (SimDisk::new(), ManualClock::new(1000));
    let db = open(&disk, &clock, &tiny()).unwrap();
    give(&db, "large", &b"a large value".repeat(40), 1);
    db.flush().unwrap();
    db.close().unwrap();
    damage(&disk, "values", b"a large value");

    let db = open(&disk, &clock, &tiny()).unwrap();
    let rows = db.keyspace("rows").unwrap();
    db.get(&rows, "large").unwrap_err();
    assert_eq!(db.lifetime(&rows, "large").unwrap(), Some(Duration::from_secs(1)));
    clock.advance(1000);
    assert_eq!(db.get(&rows, "large").unwrap(), None);
}

/// Keys that were due were deleted together or not at all, and the damaged ones stayed the first.
#[test]
fn damaged_rows_do_not_keep_other_keys_alive() {
    let (disk, clock) = (SimDisk::new(), ManualClock::new(1000));
    let db = open(&disk, &clock, &tiny()).unwrap();
    let rows = db.keyspace("rows").unwrap();
    // These keep the other rows out of the damaged block.
    let (mut random, mut txn) = (SeededRandom::new(1), db.begin());
    for key in (0..10).flat_map(|n| [format!("a{n}"), format!("e{n}")]) {
        txn.put(&rows, key, [(); 100].map(|()| random.below(256) as u8)).unwrap();
    }
    txn.put(&rows, "damaged", "a short value").unwrap();
    txn.set_lifetime(&rows, "damaged", Duration::from_secs(1)).unwrap();
    txn.commit().unwrap();
    db.flush().unwrap();
    db.close().unwrap();
    damage(&disk, "table", b"a short value");

    let db = open(&disk, &clock, &tiny()).unwrap();
    give(&db, "sound", b"1", 2);
    clock.advance(3000);
    assert_eq!(db.get(&rows, "sound").unwrap(), None);
    db.get(&rows, "damaged").unwrap_err();
    assert!(db.stats().damage.is_some());

    // A new lifetime does not wait for the next attempt with the old one.
    give(&db, "damaged", b"new", 2);
    clock.advance(3000);
    assert_eq!(db.get(&rows, "damaged").unwrap(), None);
}
