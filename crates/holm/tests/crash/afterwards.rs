//! What a program does next, after a call has failed or beside another thread: each test is a bug
//! that was found where two features meet.

use std::assert_matches;
use std::io::ErrorKind;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use env::{Disk, ManualClock, SimDisk};
use holm::{Db, Durability, KeyspaceOptions, Options, WatchFrom};

use crate::world::{open, tiny};

fn new(options: &Options) -> (SimDisk, ManualClock, Db) {
    let (disk, clock) = (SimDisk::new(), ManualClock::new(1000));
    let db = open(&disk, &clock, options).unwrap();
    (disk, clock, db)
}

fn key(n: u32) -> String {
    format!("row {n:05}")
}

/// Has the other thread of a test end, even if this one panics.
struct Ends<'a>(&'a AtomicBool);

impl Drop for Ends<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}

#[test]
fn a_checkpoint_has_all_earlier_commits_while_another_is_under_way() {
    let (_, _, db) = new(&Options::new());
    let (rows, is_over) = (db.keyspace("rows").unwrap(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _ends = Ends(&is_over);
        scope.spawn(|| {
            while !is_over.load(Ordering::Acquire) {
                let mut txn = db.transaction().durability(Durability::None).begin();
                (0..3000).for_each(|n| txn.put(&rows, key(n), "").unwrap());
                txn.commit().unwrap();
            }
        });
        for round in 0..30 {
            let newest = db.put(&rows, "round", round.to_string()).unwrap();
            // Some work, so that the other commit has got anywhere.
            db.snapshot().scan(&rows, ..).take(100 * round).for_each(drop);
            let copy = db.checkpoint(format!("copy-{round}")).unwrap();
            assert!(copy.timestamp >= newest, "round {round}: {} of {newest}", copy.timestamp);
        }
    });
}

#[test]
fn a_keyspace_that_was_unconfirmed_does_not_share_its_rows_with_the_next() {
    let options = tiny().memtable_bytes(256 << 10).log_bytes(1 << 20);
    let (disk, clock, db) = new(&options);
    db.keyspace("first").unwrap();
    disk.set_copy_on_write(true);
    disk.set_capacity_bytes(0);
    db.keyspace("a").unwrap_err();
    disk.set_capacity_bytes(u64::MAX);
    db.maintain();
    db.put(&db.keyspace("b").unwrap(), "key", "of b").unwrap();
    drop(db);
    let db = open(&disk, &clock, &options).unwrap();
    assert_eq!(db.get(&db.find_keyspace("a").unwrap(), "key").unwrap(), None);
}

#[test]
fn a_watch_that_could_not_read_the_past_leaves_nothing_out() {
    let (disk, _, db) = new(&tiny());
    let rows = db.keyspace("rows").unwrap();
    let (mut watch, mut load) = (db.watch(&rows, .., WatchFrom::Now).unwrap(), db.bulk_load(&rows));
    load.add("a", "1").unwrap();
    let missed = load.finish().unwrap().unwrap();
    disk.count_reads(true);
    disk.fail_at(disk.operations(), ErrorKind::Other);
    watch.try_next().unwrap_err();
    let later = db.put(&rows, "b", "1").unwrap();
    assert_eq!(
        [(); 2].map(|()| watch.try_next().unwrap().map(|set| set.ts)),
        [missed, later].map(Some)
    );
}

#[test]
fn a_bulk_load_cannot_be_finished_after_a_disk_error() {
    let mut refused = 0;
    for operation in 0..20 {
        let (disk, _, db) = new(&tiny());
        let rows = db.keyspace("rows").unwrap();
        disk.fail_at(disk.operations() + operation, ErrorKind::Other);
        let mut load = db.bulk_load(&rows);
        let added = (0..700).filter(|n| load.add(key(*n), [*n as u8; 90]).is_ok()).count();
        let is_finished = load.finish().is_ok();
        disk.heal();
        let found = db.snapshot().scan(&rows, ..).count();
        assert_eq!(found, if is_finished { added } else { 0 }, "operation {operation}");
        refused += usize::from(added < 700);
    }
    assert!(refused > 3, "{refused}");
}

#[test]
fn repair_without_a_manifest_keeps_rows_that_were_deleted_and_loaded_again() {
    let (disk, clock, db) = new(&tiny());
    let rows = db.keyspace("rows").unwrap();
    db.put(&rows, "a", "old").unwrap();
    db.delete(&rows, "a").unwrap();
    let mut load = db.bulk_load(&rows);
    load.add("a", "new").unwrap();
    load.finish().unwrap();
    drop(db);
    disk.remove(Path::new("db/MANIFEST")).unwrap();
    let repaired: Arc<dyn Disk> = Arc::new(disk.clone());
    storage::repair::apply(&repaired, Path::new("db"), "test").unwrap();
    let db = open(&disk, &clock, &tiny()).unwrap();
    assert_eq!(db.get(&rows, "a").unwrap().as_deref(), Some(&b"new"[..]));
}

#[test]
fn keyspaces_whose_names_are_lost_keep_their_rows_to_themselves() {
    let (disk, clock, db) = new(&Options::new());
    let hashed = db.keyspace_with("hashed", KeyspaceOptions::new().hashed(4)).unwrap();
    let all = [hashed, db.keyspace("ordered").unwrap()];
    db.flush().unwrap();
    all.iter().for_each(|keyspace| _ = db.put(keyspace, "key", keyspace.name()).unwrap());
    drop(db);
    for table in disk.list(Path::new("db/tables")).unwrap() {
        disk.flip_bit(Path::new("db/tables").join(table), 9, 0).unwrap();
    }
    let repaired: Arc<dyn Disk> = Arc::new(disk.clone());
    storage::repair::apply(&repaired, Path::new("db"), "test").unwrap();
    let db = open(&disk, &clock, &Options::new()).unwrap();
    assert_eq!(db.name_lost_keyspaces().unwrap().len(), 2);
    for (name, value) in [("lost-1", Some("hashed")), ("lost-2", Some("ordered")), ("new", None)] {
        let found = db.get(&db.keyspace(name).unwrap(), "key").unwrap();
        assert_eq!(found.as_deref(), value.map(str::as_bytes), "{name}");
    }
}

#[test]
fn a_flush_that_fails_is_shown_until_one_succeeds() {
    let (disk, _, db) = new(&tiny());
    db.put(&db.keyspace("rows").unwrap(), "a", "1").unwrap();
    disk.fail_from(disk.operations(), ErrorKind::Other);
    db.flush().unwrap_err();
    db.maintain();
    assert!(db.stats().background_error.is_some());
    disk.heal();
    db.maintain();
    assert_eq!(db.stats().background_error, None);
}

#[test]
fn a_pending_commit_ends_when_the_database_is_dropped() {
    let (_, _, db) = new(&tiny());
    let mut txn = db.begin();
    txn.put(&db.keyspace("rows").unwrap(), "a", "1").unwrap();
    drop(db);
    let pending = pin!(txn.commit_pending().unwrap());
    let polled = pending.poll(&mut Context::from_waker(Waker::noop()));
    assert_matches!(polled, Poll::Ready(Ok(_)));
}

#[test]
fn a_transaction_that_takes_the_first_and_the_last_row_has_read_no_others() {
    let (_, _, db) = new(&tiny());
    let rows = db.keyspace("rows").unwrap();
    db.transact(|txn| (0..1000).try_for_each(|n| txn.put(&rows, key(n), ""))).unwrap();
    let mut txn = db.begin();
    let mut scan = txn.scan(&rows, ..);
    let ends = [scan.next(), scan.next_back()].map(|row| row.unwrap().unwrap().key().to_vec());
    assert_eq!(ends, [key(0), key(999)].map(String::into_bytes));
    drop(scan);
    db.put(&rows, key(500), "changed").unwrap();
    txn.put(&rows, "a", "").unwrap();
    txn.commit().unwrap();
}

#[test]
fn a_put_that_is_refused_leaves_the_lifetime() {
    let (_, _, db) = new(&tiny());
    let (rows, mut txn) = (db.keyspace("rows").unwrap(), db.begin());
    txn.put(&rows, "a", "1").unwrap();
    txn.set_lifetime(&rows, "a", std::time::Duration::from_secs(9)).unwrap();
    txn.put(&rows, "a", vec![0; base::limits::VALUE_BYTES_MAX + 1]).unwrap_err();
    txn.commit().unwrap();
    assert!(db.lifetime(&rows, "a").unwrap().is_some());
}

/// The manifest was renamed, and the sync of its folder failed: the next opening had the rows.
#[test]
fn a_load_that_has_failed_does_not_appear_at_the_next_opening() {
    let mut undecided = 0;
    for (operation, is_lasting) in (0..).flat_map(|it| [(it, false), (it, true)]) {
        let (disk, clock, db) = new(&tiny());
        let rows = db.keyspace("rows").unwrap();
        db.flush().unwrap();
        let mut load = db.bulk_load(&rows);
        load.add("a", "loaded").unwrap();
        let failing = disk.operations() + operation;
        match is_lasting {
            true => disk.fail_from(failing, ErrorKind::Other),
            false => disk.fail_at(failing, ErrorKind::Other),
        }
        let loaded = load.finish();
        if disk.operations() <= failing {
            break;
        }
        disk.heal();
        let found = db.get(&rows, "a").unwrap();
        assert_eq!(found.is_some(), loaded.is_ok());
        if db.put(&rows, "b", "relies on what was found").is_err() {
            assert!(is_lasting, "operation {operation}: {loaded:?}");
            undecided += 1;
            // Its rows would be invisible.
            let mut load = db.bulk_load(&rows);
            load.add("c", "next").and_then(|()| load.finish()).unwrap_err();
            continue;
        }
        db.close().unwrap();
        let db = open(&disk, &clock, &tiny()).unwrap();
        assert_eq!(db.get(&rows, "a").unwrap(), found, "operation {operation}: {loaded:?}");
    }
    assert!(undecided > 0);
}

/// Damages the record of the log that has a text, and repairs the database.
fn repair_without(disk: &SimDisk, text: &[u8]) -> storage::repair::RepairPlan {
    let segments = disk.files().into_iter().filter(|(path, _)| path.starts_with("db/wal"));
    let mut found = segments.filter_map(|(path, _)| {
        let at = disk.read_file(&path).unwrap().windows(text.len()).position(|it| it == text)?;
        Some((path, at as u64))
    });
    let (segment, offset) = found.next().unwrap();
    disk.flip_bit(segment, offset, 0).unwrap();
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    storage::repair::apply(&disk, Path::new("db"), "a test").unwrap()
}

#[test]
fn a_watch_that_has_seen_what_a_repair_has_lost_begins_again() {
    let (disk, clock, db) = new(&Options::new());
    let rows = db.keyspace("rows").unwrap();
    let kept = db.put(&rows, "a", "1").unwrap();
    clock.advance(1000);
    let lost = db.put(&rows, "a", "the lost one").unwrap();
    db.close().unwrap();
    clock.advance(1000);
    repair_without(&disk, b"the lost one");
    let db = open(&disk, &clock, &Options::new()).unwrap();
    db.put(&rows, "b", "1").unwrap();
    db.watch(&rows, .., WatchFrom::After(kept)).unwrap();
    let refused = db.watch(&rows, .., WatchFrom::After(lost)).err();
    assert_matches!(refused, Some(holm::Error::TooOld { .. }));
}

#[test]
fn so_does_it_if_the_repair_has_lost_everything() {
    let (disk, clock, db) = new(&Options::new());
    let lost = db.put(&db.keyspace("the-first-commit").unwrap(), "a", "1").unwrap();
    db.close().unwrap();
    clock.advance(1000);
    assert_eq!(repair_without(&disk, b"the-first-commit").kept_transactions, 0);
    let db = open(&disk, &clock, &Options::new()).unwrap();
    let rows = db.keyspace("the-first-commit").unwrap();
    assert!(db.watch(&rows, .., WatchFrom::After(lost)).is_err());
}

/// It named the watermark of the last compaction, which had passed them.
#[test]
fn a_repair_names_a_timestamp_before_the_commits_that_it_loses() {
    let (disk, clock, db) = new(&Options::new().retention(std::time::Duration::from_secs(1)));
    let rows = db.keyspace("rows").unwrap();
    for value in ["1", "2"] {
        db.put(&rows, "a", value).unwrap();
        db.flush().unwrap();
    }
    let lost = db.put(&rows, "b", "the lost one").unwrap();
    clock.advance(1000);
    let last = db.put(&rows, "c", "1").unwrap();
    clock.advance(60_000);
    db.compact().unwrap();
    let disk = disk.crash(env::CrashMode::LoseUnsynced);
    let plan = repair_without(&disk, b"the lost one");
    assert!(plan.last_ts < lost, "{lost} is lost: {:?}", plan.losses);
    let db = open(&disk, &clock, &Options::new()).unwrap();
    db.put(&rows, "d", "1").unwrap();
    assert!(db.watch(&rows, .., WatchFrom::After(last)).is_err());
}

/// The manifest had its timestamp, so a transaction that had read it could commit without it.
#[test]
fn a_commit_that_the_retention_has_passed_is_durable() {
    let (disk, clock, db) = new(&Options::new().durability(holm::Durability::None));
    let rows = db.keyspace("rows").unwrap();
    let last = db.put(&rows, "a", "1").unwrap();
    clock.advance(3_600_000);
    db.maintain();
    assert_eq!(db.stats().engine.oldest_readable, last);
    let db = open(&disk.crash(env::CrashMode::LoseUnsynced), &clock, &Options::new()).unwrap();
    assert_eq!(db.get(&db.keyspace("rows").unwrap(), "a").unwrap().unwrap(), "1");
}

/// Its last file stayed, so the directory counted as a damaged database.
#[test]
fn a_checkpoint_that_has_failed_can_be_made_again() {
    for operation in 0.. {
        let (disk, _, db) = new(&tiny());
        db.put(&db.keyspace("rows").unwrap(), "a", "1").unwrap();
        db.flush().unwrap();
        let failing = disk.operations() + operation;
        disk.fail_at(failing, ErrorKind::Other);
        let made = db.checkpoint("copy");
        if disk.operations() <= failing {
            break;
        }
        let again = made.or_else(|_| db.checkpoint("copy"));
        again.unwrap_or_else(|error| panic!("operation {operation}: {error}"));
    }
}

/// They waited for ever, until another call met the log.
#[test]
fn those_who_wait_learn_of_a_log_that_has_failed_in_the_background() {
    let (disk, _, db) = new(&tiny().memtable_bytes(256 << 10).log_bytes(1 << 20));
    let rows = db.keyspace("rows").unwrap();
    let mut watch = db.watch(&rows, .., WatchFrom::Now).unwrap();
    let mut txn = db.begin();
    txn.get_for_update(&rows, "a").unwrap();
    txn.put(&rows, "a", "1").unwrap();
    disk.set_copy_on_write(true);
    disk.set_capacity_bytes(0);
    let pending = pin!(txn.commit_pending().unwrap());
    db.maintain();
    // There is space again, and the write that has waited for it fails.
    disk.set_capacity_bytes(u64::MAX);
    disk.fail_from(disk.operations(), ErrorKind::Other);
    db.maintain();
    disk.heal();
    let polled = pending.poll(&mut Context::from_waker(Waker::noop()));
    assert_matches!(polled, Poll::Ready(Err(_)));
    watch.try_next().unwrap_err();
    db.put(&rows, "a", "it needs the lock").unwrap_err();
}

#[test]
fn a_watch_ends_when_the_directory_is_removed() {
    let (disk, _, db) = new(&tiny());
    let mut watch = db.watch(&db.keyspace("rows").unwrap(), .., WatchFrom::Now).unwrap();
    disk.remove(Path::new("db/FORMAT")).unwrap();
    db.maintain();
    watch.try_next().unwrap_err();
}

/// With nothing left to write, they succeeded.
#[test]
fn sync_and_close_tell_of_a_log_that_has_failed_before() {
    let (disk, _, db) = new(&tiny());
    disk.remove(Path::new("db/FORMAT")).unwrap();
    db.maintain();
    db.sync().unwrap_err();
    db.clone().close().unwrap_err();
}

#[test]
fn a_bulk_load_cannot_be_finished_after_its_first_flush_has_failed() {
    let mut refused = 0;
    for operation in 0..10 {
        let (disk, _, db) = new(&tiny());
        let rows = db.keyspace("rows").unwrap();
        db.put(&rows, "z", "in memory").unwrap();
        disk.fail_at(disk.operations() + operation, ErrorKind::Other);
        let mut load = db.bulk_load(&rows);
        if load.add("a", "1").is_err() {
            refused += 1;
            assert!(load.add("b", "2").and_then(|()| load.finish()).is_err(), "{operation}");
        }
    }
    assert!(refused > 0);
}
