//! Damage in value files.

use super::*;

/// The same keys as in [`database`], but the tables' values lie in value files.
fn database_of_values() -> SimDisk {
    let disk = SimDisk::new();
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let table = TableOptions {
        separate_from: Some(80),
        value_file_bytes: 8 << 10,
        compression: crate::table::Compression::None,
        ..TableOptions::default()
    };
    let options = EngineOptions { table, ..options() };
    let (engine, _) = Engine::open(shared, &path(), options).unwrap();
    (1..=400).for_each(|number| commit(&engine, number));
    engine.seal(Timestamp::from_raw(400));
    assert!(engine.flush_next(Timestamp::from_raw(400)).unwrap());
    (401..=600).for_each(|number| commit(&engine, number));
    engine.close().unwrap();
    assert!(disk.files().iter().filter(|(path, _)| is_values(path)).count() > 3);
    disk
}

fn is_values(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "values")
}

/// Checks that each value found is the right one.
fn check_values(disk: &SimDisk) {
    let engine = open(disk).unwrap();
    let pin = engine.pin_newest(|| Timestamp::from_raw(u64::MAX - 1));
    for number in 1..=600u64 {
        if let Some((_, value)) = pin.get(&key(number)).unwrap() {
            assert_eq!(value, vec![number as u8; 100], "key {number}");
        }
    }
}

#[test]
fn a_damaged_value_is_lost_and_those_beside_it_are_not() {
    let disk = database_of_values();
    let file = file_of(&disk, ".values");
    let plan = repair(&disk, &file, 1000);
    assert!(plan.losses.len() == 2 && plan.losses[0].contains(": 1 value that"), "{plan:?}");
    assert_eq!(keys_in(&disk).len(), 599);
    check_values(&disk);
    let gone = open(&disk).unwrap();
    drop(gone);
    assert!(!disk.exists(&file).unwrap(), "a damaged file is no part of the database");
}

#[test]
fn a_value_file_without_its_footer_loses_nothing() {
    let disk = database_of_values();
    let file = file_of(&disk, ".values");
    let footer = disk.read_file(&file).unwrap().len() as u64 - 10;
    let plan = repair(&disk, &file, footer);
    assert!(plan.losses.is_empty(), "{plan:?}");
    assert_eq!(keys_in(&disk).len(), 600);
    check_values(&disk);
    assert!(open(&disk).unwrap().pin_at(Timestamp::from_raw(300)).is_ok(), "nor the past");
}

#[test]
fn a_read_that_fails_once_in_a_repair_loses_nothing() {
    let (mut repaired, mut of_values) = (0, 0);
    for failing in (0..).step_by(7) {
        let disk = database_of_values();
        disk.flip_bit(file_of(&disk, ".values"), 1000, 1).unwrap();
        disk.count_reads(true);
        let failing = disk.operations() + failing;
        disk.fail_at(failing, std::io::ErrorKind::Other);
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let done = apply(&shared, &path(), "a test");
        if disk.operations() <= failing {
            break;
        }
        if let Ok(plan) = done {
            assert_eq!(keys_in(&disk).len(), 599, "{failing}: {plan:?}");
            repaired += 1;
            of_values += u32::from(plan.damages.len() > 1);
        }
    }
    assert!(repaired > 10 && of_values > 0, "{repaired}, {of_values}");
}

#[test]
fn a_repair_fails_if_it_cannot_read_what_its_plan_keeps() {
    let disk = database_of_values();
    let file = file_of(&disk, ".values");
    disk.flip_bit(&file, 1000, 1).unwrap();
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let salvage = Salvage::read(&shared, &path()).unwrap();
    disk.flip_bit(&file, 2000, 1).unwrap();
    let failed = salvage.write(&shared, &path(), Limits::DEFAULT).unwrap_err().to_string();
    assert!(failed.contains("a moment ago"), "{failed}");
    disk.flip_bit(&file, 2000, 1).unwrap();
    apply(&shared, &path(), "a test").unwrap();
    assert_eq!(keys_in(&disk).len(), 599);
}

/// It ended as planned, without those rows. And what a failed one had written stayed.
#[test]
fn so_does_one_without_a_manifest_and_it_leaves_nothing_behind() {
    for ending in [".values", ".table"] {
        let disk = database_of_values();
        let file = file_of(&disk, ending);
        disk.remove(&path().join(MANIFEST_NAME)).unwrap();
        let (shared, before): (Arc<dyn Disk>, _) = (Arc::new(disk.clone()), disk.files());
        let salvage = Salvage::read(&shared, &path()).unwrap();
        disk.flip_bit(&file, 100, 1).unwrap();
        let failed = salvage.write(&shared, &path(), Limits::DEFAULT).unwrap_err().to_string();
        assert!(failed.contains("a moment ago"), "{failed}");
        assert_eq!(disk.files(), before);
        disk.flip_bit(&file, 100, 1).unwrap();
        apply(&shared, &path(), "a test").unwrap();
        assert_eq!(keys_in(&disk).len(), 600);
    }
}

#[test]
fn a_value_file_that_is_missing_loses_what_it_held() {
    let disk = database_of_values();
    let file = file_of(&disk, ".values");
    disk.remove(&file).unwrap();
    let refused = open(&disk).err().unwrap().to_string();
    assert!(refused.contains("value file") && refused.contains("missing"), "{refused}");
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let plan = apply(&shared, &path(), "a test").unwrap();
    assert!(plan.losses.len() == 2 && plan.losses[0].contains("value file"), "{plan:?}");
    let kept = keys_in(&disk).len();
    assert!((500..560).contains(&kept), "{kept} keys");
    check_values(&disk);
}

/// The repair wrote a table without entries, with which the database did not open.
#[test]
fn a_bulk_load_that_loses_all_its_values_leaves_no_table() {
    let disk = database();
    let engine = open(&disk).unwrap();
    let mut writer = engine.bulk_write();
    let value = Vec::from_iter((0..20_000u32).flat_map(u32::to_le_bytes));
    writer.add(b"large", &value).unwrap();
    engine.add_bulk(&mut writer.finish().unwrap(), Timestamp::from_raw(601)).unwrap();
    engine.close().unwrap();
    drop(engine);
    repair(&disk, &file_of(&disk, ".values"), 1000);
    assert_eq!(keys_in(&disk).len(), 600);
}

#[test]
fn a_damaged_manifest_loses_no_value() {
    let disk = database_of_values();
    repair(&disk, &file_of(&disk, "MANIFEST"), 30);
    assert_eq!(keys_in(&disk).len(), 600);
    check_values(&disk);
    // Also with a damaged value at the same time.
    let disk = database_of_values();
    disk.flip_bit(file_of(&disk, ".values"), 1000, 1).unwrap();
    let plan = repair(&disk, &file_of(&disk, "MANIFEST"), 30);
    assert!(plan.losses.iter().any(|loss| loss.contains(": 1 value that")), "{plan:?}");
    assert_eq!(keys_in(&disk).len(), 599);
    check_values(&disk);
}

#[test]
fn a_repair_of_values_that_is_interrupted_anywhere_can_be_made_again() {
    interrupt_repairs_of_values(false);
}

/// The table of the first attempt referred to values that were never written, and counted.
#[test]
fn a_repair_of_values_without_a_manifest_can_be_made_again() {
    interrupt_repairs_of_values(true);
}

fn interrupt_repairs_of_values(lacks_manifest: bool) {
    for stop in 0.. {
        let disk = database_of_values();
        if lacks_manifest {
            disk.flip_bit(file_of(&disk, "MANIFEST"), 30, 1).unwrap();
        }
        disk.flip_bit(file_of(&disk, ".values"), 1000, 1).unwrap();
        disk.stop_at(disk.operations() + stop);
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let done = apply(&shared, &path(), "a test").is_ok();
        for mode in [CrashMode::LoseUnsynced, CrashMode::KeepUnsynced, CrashMode::Torn(stop)] {
            let crashed = disk.crash(mode);
            let shared: Arc<dyn Disk> = Arc::new(crashed.clone());
            apply(&shared, &path(), "a test").unwrap();
            assert_eq!(keys_in(&crashed).len(), 599, "stop {stop}, {mode:?}");
            check_values(&crashed);
        }
        if done {
            assert!(stop > 10);
            break;
        }
    }
}
