//! Holds: the versions that they keep are there after any crash, and no older ones.

use std::assert_matches;
use std::time::Duration;

use env::{CrashMode, ManualClock, SimDisk};
use holm::StorageError::Unconfirmed;
use holm::{Db, Error, Keyspace, Timestamp, TxnId, WatchFrom};

use crate::world::{open, tiny};

/// More than the retention of the tiny options, in milliseconds.
const LONG_MS: u64 = 1_000;

/// Number of versions of the one key, each written at a different time.
const VERSIONS: u64 = 10;

fn write_versions(db: &Db, clock: &ManualClock, space: &Keyspace) -> Vec<Timestamp> {
    let write = |n: u64| {
        clock.advance(1);
        db.put(space, "key", n.to_string()).unwrap()
    };
    (0..VERSIONS).map(write).collect()
}

/// Waits until everything is past the retention, and collects what is not held.
fn collect(db: &Db, clock: &ManualClock) {
    clock.advance(LONG_MS);
    db.flush().unwrap();
    db.compact().unwrap();
}

fn value_at(db: &Db, ts: Timestamp) -> Result<String, Error> {
    let space = db.find_keyspace("rows").unwrap();
    let value = db.at(ts)?.get(&space, "key")?.unwrap();
    Ok(String::from_utf8(value.to_vec()).unwrap())
}

/// Returns the number of versions in tables, except the keyspace's name and the rows of holds.
fn versions(db: &Db, of_holds: u64) -> u64 {
    let entries: u64 = db.stats().engine.levels.iter().map(|level| level.entries).sum();
    entries - 1 - of_holds
}

#[test]
fn garbage_is_collected_exactly_up_to_the_oldest_hold() {
    let (disk, clock) = (SimDisk::new(), ManualClock::new(1_000_000));
    let db = open(&disk, &clock, &tiny()).unwrap();
    let space = db.keyspace("rows").unwrap();
    let all = write_versions(&db, &clock, &space);
    db.hold("backup", all[6], None).unwrap();
    db.hold("index", all[3], None).unwrap();
    for _ in 0..3 {
        collect(&db, &clock);
    }
    let check = |db: &Db, held: usize| {
        for (n, ts) in all.iter().enumerate().skip(held) {
            assert_eq!(value_at(db, *ts).unwrap(), n.to_string());
        }
        let before = value_at(db, all[held].prev()).unwrap_err();
        assert_matches!(before, Error::TooOld { oldest, .. } if oldest == all[held]);
        assert_eq!(db.stats().engine.oldest_readable, all[held]);
    };
    check(&db, 3);
    assert_eq!(versions(&db, 2), VERSIONS - 3);
    let stats = db.stats();
    assert_eq!(stats.oldest_hold.unwrap().name.as_ref(), "index");
    assert!(stats.held_back >= Duration::from_millis(3 * LONG_MS - 100), "{:?}", stats.held_back);

    // The process dies, and the next ones run for longer than the retention.
    drop((db, space));
    let disk = disk.crash(CrashMode::LoseUnsynced);
    let db = open(&disk, &clock, &tiny()).unwrap();
    collect(&db, &clock);
    check(&db, 3);
    let names: Vec<_> = db.holds().into_iter().map(|hold| (hold.name, hold.from)).collect();
    assert_eq!(names, [("backup".into(), all[6]), ("index".into(), all[3])]);
    let space = db.find_keyspace("rows").unwrap();
    let mut watch = db.watch(&space, .., WatchFrom::After(all[3])).unwrap();
    for ts in &all[4..] {
        assert_eq!(watch.try_next().unwrap().unwrap().ts, *ts);
    }
    drop(watch);

    // After the move, the versions before the next hold can be removed.
    db.hold("index", all[8], None).unwrap();
    collect(&db, &clock);
    check(&db, 6);
    assert!(db.release_hold("backup").unwrap());
    assert!(!db.release_hold("backup").unwrap());
    collect(&db, &clock);
    check(&db, 8);
    // Changes of holds have versions, too: two of each since then.
    assert_eq!(versions(&db, 4), 2);
    db.release_hold("index").unwrap();
    collect(&db, &clock);
    assert!(value_at(&db, all[9]).is_err());
    assert_eq!(versions(&db, 0), 1);
    assert_eq!((db.holds(), db.stats().oldest_hold), (vec![], None));
}

#[test]
fn what_is_gone_or_not_there_yet_cannot_be_held() {
    let (disk, clock) = (SimDisk::new(), ManualClock::new(1_000_000));
    let db = open(&disk, &clock, &tiny()).unwrap();
    let space = db.keyspace("rows").unwrap();
    let all = write_versions(&db, &clock, &space);
    collect(&db, &clock);
    let error = db.hold("late", all[2], None).unwrap_err();
    assert_matches!(error, Error::TooOld { asked, .. } if asked == all[2]);
    let error = db.hold("early", db.now().next(), None).unwrap_err();
    assert_matches!(error, Error::InTheFuture { .. });
    let error = db.hold("a name", db.now(), None).unwrap_err();
    assert!(error.to_string().contains("cannot name a hold"), "{error}");
    assert_eq!(db.holds(), []);
    // Rejected holds keep nothing.
    write_versions(&db, &clock, &space);
    collect(&db, &clock);
    assert_eq!(versions(&db, 0), 1);
}

#[test]
fn a_hold_with_an_end_lets_go_by_itself_and_stays_visible() {
    let (disk, clock) = (SimDisk::new(), ManualClock::new(1_000_000));
    let db = open(&disk, &clock, &tiny()).unwrap();
    let space = db.keyspace("rows").unwrap();
    let all = write_versions(&db, &clock, &space);
    db.hold("forgotten", all[0], Some(Duration::from_millis(2 * LONG_MS))).unwrap();
    collect(&db, &clock);
    assert_eq!(value_at(&db, all[0]).unwrap(), "0");
    assert!(db.holds()[0].is_kept);
    drop((db, space));
    let db = open(&disk.crash(CrashMode::LoseUnsynced), &clock, &tiny()).unwrap();
    collect(&db, &clock);
    assert!(value_at(&db, all[0]).is_err());
    let hold = &db.holds()[0];
    assert_eq!((hold.name.as_ref(), hold.is_kept), ("forgotten", false));
    assert_eq!(db.stats().oldest_hold, None);
    // Setting the clock back does not revive an expired hold.
    clock.set(1_000_000);
    assert!(!db.holds()[0].is_kept);
    assert!(db.release_hold("forgotten").unwrap());
}

/// A repeated request arrives when its client has long continued.
#[test]
fn a_change_that_is_asked_for_again_later_changes_nothing() {
    let (disk, clock) = (SimDisk::new(), ManualClock::new(1_000_000));
    let db = open(&disk, &clock, &tiny()).unwrap();
    let space = db.keyspace("rows").unwrap();
    let all = write_versions(&db, &clock, &space);
    let id = |nonce| TxnId { start: all[9], home: 7, nonce };
    let held = |db: &Db| db.holds().first().map(|hold| hold.from);

    // A repeated hold, which was moved and released meanwhile.
    db.hold_once(id(1), "reader", all[2], None).unwrap();
    db.hold_once(id(2), "reader", all[5], None).unwrap();
    db.hold_once(id(1), "reader", all[2], None).unwrap();
    assert_eq!(held(&db), Some(all[5]));
    assert!(db.release_hold_once(id(3), "reader").unwrap());
    db.hold_once(id(2), "reader", all[5], None).unwrap();
    assert_eq!(held(&db), None);
    // A repeated release, whether or not there was something to release.
    assert!(!db.release_hold_once(id(4), "reader").unwrap());
    db.hold("reader", all[7], None).unwrap();
    assert!(db.release_hold_once(id(3), "reader").unwrap());
    assert!(!db.release_hold_once(id(4), "reader").unwrap());
    assert_eq!(held(&db), Some(all[7]));
    // A hold whose id was settled before the request arrived.
    db.settle(id(5)).unwrap();
    let error = db.hold_once(id(5), "reader", all[2], None).unwrap_err();
    assert_matches!(error, Error::GivenUp);

    drop((db, space));
    let db = open(&disk.crash(CrashMode::LoseUnsynced), &clock, &tiny()).unwrap();
    db.hold_once(id(1), "reader", all[2], None).unwrap();
    assert!(!db.release_hold_once(id(4), "reader").unwrap());
    assert_eq!(held(&db), Some(all[7]));
}

/// The repeated request was acknowledged without the hold being in force.
#[test]
fn a_hold_that_found_the_disk_full_is_in_force_when_it_is_asked_for_again() {
    for is_asked_early in [true, false] {
        let (disk, clock) = (SimDisk::new(), ManualClock::new(1_000_000));
        // Nothing is flushed meanwhile, because a flush would find the disk full first.
        let options = tiny().memtable_bytes(256 << 10).log_bytes(1 << 20);
        let db = open(&disk, &clock, &options).unwrap();
        let space = db.keyspace("rows").unwrap();
        let all = write_versions(&db, &clock, &space);
        let id = TxnId { start: all[9], home: 7, nonce: 1 };
        let hold = || db.hold_once(id, "reader", all[3], None);
        disk.set_copy_on_write(true);
        disk.set_capacity_bytes(0);
        let error = hold().unwrap_err();
        assert!(matches!(error.as_storage(), Some(Unconfirmed { .. })), "{error:?}");
        disk.set_capacity_bytes(u64::MAX);
        db.maintain();
        if is_asked_early {
            hold().unwrap();
        }
        collect(&db, &clock);
        hold().unwrap();
        assert_eq!(db.holds().first().map(|hold| (hold.from, hold.is_kept)), Some((all[3], true)));
        collect(&db, &clock);
        assert_eq!(value_at(&db, all[3]).unwrap(), "3");
        // The first attempt keeps nothing any more.
        db.hold("reader", all[6], None).unwrap();
        collect(&db, &clock);
        assert!(value_at(&db, all[5]).is_err());
        assert_eq!(value_at(&db, all[6]).unwrap(), "6");
    }
}

/// Whatever operation the machine stops at: an acknowledged hold has all of its versions, one that
/// was not acknowledged has all of them or is absent, and a moved one keeps what either of its two
/// timestamps promises.
#[test]
fn a_hold_survives_a_stop_at_any_operation_with_its_past() {
    let run = |disk: &SimDisk, clock: &ManualClock| -> (Vec<Timestamp>, Vec<Timestamp>) {
        let (mut written, mut promised) = (Vec::new(), vec![Timestamp::ZERO]);
        let mut live = || -> holm::Result<()> {
            let db = open(disk, clock, &tiny())?;
            let space = db.keyspace("rows")?;
            for n in 0..60_u64 {
                clock.advance(20);
                written.push(db.put(&space, "key", n.to_string())?);
                if n % 12 == 5 {
                    // Two commits back, which is within the retention.
                    let from = written[written.len() - 3];
                    promised.push(from);
                    db.hold("reader", from, None)?;
                    promised.drain(..promised.len() - 1);
                }
                if n % 7 == 0 {
                    db.flush()?;
                    db.compact()?;
                }
            }
            Ok(())
        };
        let _ = live();
        (written, promised)
    };
    let (mut stop, mut held) = (0, 0);
    loop {
        let (disk, clock) = (SimDisk::new(), ManualClock::new(1_000_000));
        disk.stop_at(stop);
        let (written, promised) = run(&disk, &clock);
        for mode in [CrashMode::LoseUnsynced, CrashMode::KeepUnsynced, CrashMode::Torn(stop)] {
            let db = open(&disk.crash(mode), &clock, &tiny()).unwrap();
            clock.advance(LONG_MS);
            db.flush().unwrap();
            db.compact().unwrap();
            let from = db.holds().first().map_or(Timestamp::ZERO, |hold| hold.from);
            assert!(promised.contains(&from), "stop {stop}, {mode:?}: {from} of {promised:?}");
            if from == Timestamp::ZERO {
                continue;
            }
            held += 1;
            assert!(db.holds()[0].is_kept, "stop {stop}, {mode:?}");
            let kept = written.iter().enumerate().filter(|(_, ts)| **ts >= from);
            for (n, ts) in kept.filter(|(_, ts)| **ts <= db.now()) {
                assert_eq!(value_at(&db, *ts).unwrap(), n.to_string(), "stop {stop}, {mode:?}");
            }
        }
        if !disk.is_stopped() {
            break;
        }
        stop += 1;
    }
    assert!(stop > 150 && held > 300, "{stop} stops, {held} holds");
}

/// The hold of etcd stands just before the last commit. Deletes before it freed nothing until the
/// hold had moved by ten minutes.
#[test]
fn deletes_before_a_hold_free_a_full_disk() {
    let (disk, clock) = (SimDisk::new(), ManualClock::new(1_000_000));
    disk.set_capacity_bytes(40 << 20);
    let options = holm::Options::new().memory(32 << 20).retention(Duration::from_secs(1));
    let db = open(&disk, &clock, &options).unwrap();
    let space = db.keyspace("rows").unwrap();
    let mut random = env::SeededRandom::new(1);
    let mut put = |key: u32| {
        let value: Vec<u8> =
            (0..12_500).flat_map(|_| random.below(u64::MAX).to_le_bytes()).collect();
        let written = db.put(&space, key.to_be_bytes(), value);
        db.maintain();
        written
    };
    let rows = (0..).take_while(|key| put(*key).is_ok()).count() as u32;
    for key in 0..rows {
        db.delete(&space, key.to_be_bytes()).unwrap();
    }
    let held = db.now().prev();
    db.hold("etcd", held, None).unwrap();
    for _ in 0..20 {
        clock.advance(LONG_MS);
        db.maintain();
    }
    assert!(disk.allocated_bytes() < 25 << 20, "{:?}", disk.files());
    // The last deletion is newer than the hold.
    assert!(db.at(held).unwrap().get(&space, (rows - 1).to_be_bytes()).unwrap().is_some());
    put(0).unwrap();
}
