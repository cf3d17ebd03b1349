//! Segments of the log that are gone, and states that only look so.

use super::*;

fn shared(disk: &SimDisk) -> Arc<dyn Disk> {
    Arc::new(disk.clone())
}

/// Returns the files of the log, in order.
fn segments(disk: &SimDisk) -> Vec<PathBuf> {
    let folder = path().join(WAL_FOLDER);
    let numbers = wal::list_segment_files(disk, &folder).unwrap().into_iter();
    numbers.map(|(number, _)| folder.join(wal::segment_name(number))).collect()
}

/// Stops the repair of a directory at each operation. `check` gets what a crash leaves, and whether
/// that has a new manifest.
fn interrupt(damaged: &SimDisk, mut check: impl FnMut(SimDisk, bool)) {
    let manifest = |disk: &SimDisk| disk.read_file(path().join(MANIFEST_NAME)).unwrap();
    for stop in 0.. {
        let disk = damaged.crash(CrashMode::KeepUnsynced);
        disk.stop_at(disk.operations() + stop);
        if apply(&shared(&disk), &path(), "a test").is_ok() {
            return;
        }
        for mode in [CrashMode::LoseUnsynced, CrashMode::KeepUnsynced] {
            let crashed = disk.crash(mode);
            let has_switched = manifest(&crashed) != manifest(damaged);
            check(crashed, has_switched);
        }
    }
}

/// It was refused as if its newest segment were lost, and a second repair reported that loss.
#[test]
fn a_repair_that_has_switched_the_manifest_leaves_a_whole_database() {
    let flipped = database();
    let (segment, at) = record_of(&flipped, b"key00450");
    flipped.flip_bit(&segment, at, 1).unwrap();
    // So early that the lengths of the files say little of how far the log may have got.
    let cut = SimDisk::new();
    let engine = open(&cut).unwrap();
    (1..=3).for_each(|number| commit(&engine, number));
    engine.close().unwrap();
    let (segment, at) = record_of(&cut, b"key00003");
    cut.write_file(&segment, &cut.read_file(&segment).unwrap()[..at as usize]).unwrap();
    for (damaged, kept) in [(flipped, 449), (cut, 2)] {
        let mut switched = 0;
        interrupt(&damaged, |disk, has_switched| {
            if has_switched {
                switched += 1;
                assert_eq!(plan(&shared(&disk), &path(), "a test").unwrap().losses, [""; 0]);
                assert_eq!(keys_in(&disk), Vec::from_iter(1..=kept));
            }
        });
        assert!(switched > 4, "{switched}");
    }
}

#[test]
fn the_old_log_of_a_repair_that_has_ended_is_refused() {
    let disk = database();
    let (segment, at) = record_of(&disk, b"key00450");
    let copies = repair(&disk, &segment, at).copies.join(WAL_FOLDER);
    segments(&disk).iter().for_each(|file| disk.remove(file).unwrap());
    for name in disk.list(&copies).unwrap() {
        let old = disk.read_file(copies.join(&name)).unwrap();
        disk.write_file(path().join(WAL_FOLDER).join(name), &old).unwrap();
    }
    assert_matches!(open(&disk).map(drop), Err(Error::Damaged { .. }));
}

#[test]
fn a_repair_that_has_only_made_its_copies_hides_no_lost_segment() {
    let disk = SimDisk::new();
    let engine = open(&disk).unwrap();
    (1..=400).for_each(|number| commit(&engine, number));
    engine.seal(Timestamp::from_raw(400));
    assert!(engine.flush_next(Timestamp::from_raw(400)).unwrap());
    commit(&engine, 401);
    let damaged = disk.crash(CrashMode::LoseUnsynced);
    // Earlier segments are there, as spares or because their removal was not durable.
    damaged.remove(&record_of(&damaged, b"key00401").0).unwrap();
    assert!(!segments(&damaged).is_empty());
    interrupt(&damaged, |disk, has_switched| assert_eq!(open(&disk).is_ok(), has_switched));
}

/// A copy onto a full disk leaves files without bytes. The plan said nothing of the log.
#[test]
fn empty_segments_are_a_loss_without_a_manifest() {
    let disk = database();
    for file in segments(&disk).into_iter().chain([path().join(MANIFEST_NAME)]) {
        disk.write_file(file, b"").unwrap();
    }
    let planned = plan(&shared(&disk), &path(), "a test").unwrap();
    assert!(planned.losses.concat().contains("the log after position"), "{planned:?}");
}

/// The segments before it passed for released ones.
#[test]
fn a_segment_that_is_gone_without_a_manifest_is_a_doubt() {
    let disk = database();
    disk.remove(&path().join(MANIFEST_NAME)).unwrap();
    let is_doubted = || {
        let planned = plan(&shared(&disk), &path(), "a test").unwrap();
        planned.doubts.concat().contains("whether a segment of the log is lost")
    };
    assert!(!is_doubted());
    disk.remove(&record_of(&disk, b"key00450").0).unwrap();
    assert!(is_doubted());
}

/// Returns the keys of [`database`] with all records in one segment, without the manifest, and with
/// damage in the record of a key.
fn without_manifest_and_record(number: u64) -> SimDisk {
    let disk = SimDisk::new();
    let wal = wal::WalOptions { segment_bytes_min: 1 << 20, ..Default::default() };
    let (engine, _) =
        Engine::open(shared(&disk), &path(), EngineOptions { wal, ..options() }).unwrap();
    (1..=400).for_each(|number| commit(&engine, number));
    engine.seal(Timestamp::from_raw(400));
    assert!(engine.flush_next(Timestamp::from_raw(400)).unwrap());
    (401..=600).for_each(|number| commit(&engine, number));
    engine.close().unwrap();
    disk.remove(&path().join(MANIFEST_NAME)).unwrap();
    let (segment, at) = record_of(&disk, &key(number));
    disk.flip_bit(segment, at, 1).unwrap();
    disk
}

/// All later commits were dropped.
#[test]
fn without_a_manifest_damage_in_what_the_tables_have_costs_no_commit() {
    for (damaged, kept, doubt) in [
        (200, 600, Some("damaged in the old log")),
        (400, 400, Some("between the timestamps 399 and 400")),
        (450, 449, None),
    ] {
        let disk = without_manifest_and_record(damaged);
        let plan = apply_to(&disk);
        assert_eq!(keys_in(&disk), Vec::from_iter(1..=kept));
        let is_told = plan.doubts.get(1).map(|it| doubt.is_some_and(|doubt| it.contains(doubt)));
        assert_eq!(is_told, doubt.map(|_| true), "{plan:?}");
    }
}

#[test]
fn the_records_before_such_damage_make_up_for_a_damaged_table() {
    let disk = without_manifest_and_record(390);
    disk.flip_bit(file_of(&disk, "tables/"), 100, 1).unwrap();
    let plan = apply_to(&disk);
    assert!(plan.damages.iter().any(|damage| damage.contains(".wal")), "{plan:?}");
    assert_eq!(keys_in(&disk), Vec::from_iter(1..=600));
}
