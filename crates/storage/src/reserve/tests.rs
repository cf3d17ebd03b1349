//! The reserve on a simulated disk.

use env::{OpenMode, SimDisk};

use super::*;

const MIB: u64 = 1 << 20;

fn on(disk: &SimDisk) -> Reserve {
    disk.create_dir_all(Path::new("db")).unwrap();
    Reserve::find(Arc::new(disk.clone()), Path::new("db"), 16 * MIB)
}

#[test]
fn it_grows_and_shrinks_with_the_tables() {
    let disk = SimDisk::new();
    let reserve = on(&disk);
    for (table_bytes, wanted) in [
        (0, BYTES_MIN),
        (MIB, BYTES_MIN),
        (4 * MIB, MIB),
        (5 * MIB, MIB),
        (900 * MIB, 16 * MIB),
        (20 * MIB, 16 * MIB),
        (16 * MIB, 4 * MIB),
    ] {
        reserve.fit_to(table_bytes, 0);
        assert_eq!(disk.allocated_bytes(), wanted, "{table_bytes} bytes of tables");
    }
    assert!(!on(&disk).is_given_up(), "the next program finds it");
}

#[test]
fn it_holds_a_flush_if_the_disk_is_tight_or_the_database_large() {
    for (capacity, data_bytes, length, memtable_bytes_max) in [
        (u64::MAX, MIB, BYTES_MIN, u64::MAX),
        (u64::MAX, 900 * MIB, 24 * MIB, u64::MAX),
        (900 * MIB, 0, 24 * MIB, u64::MAX),
        (24 * MIB, 0, 6 * MIB, 4 * MIB),
    ] {
        let disk = SimDisk::new();
        disk.set_capacity_bytes(capacity);
        let reserve = on(&disk);
        reserve.look(0, 0);
        reserve.keep_room_for_flush(16 * MIB, data_bytes);
        reserve.shrink_to(0, 0);
        assert_eq!(disk.allocated_bytes(), length, "{capacity}");
        assert_eq!(reserve.memtable_bytes_max(), memtable_bytes_max);
    }
}

/// It counted as there, and giving it up freed nothing.
#[test]
fn one_that_a_crash_has_left_hollow_is_made_anew() {
    let disk = SimDisk::new();
    assert!(on(&disk).look(0, 0));
    let file = disk.open(&Path::new("db").join(RESERVE_NAME), OpenMode::Write).unwrap();
    file.set_len(MIB).unwrap();
    let reserve = on(&disk);
    assert!(reserve.is_given_up() && reserve.look(0, 0));
    assert!(!on(&disk).is_given_up());
}

#[test]
fn it_comes_back_whole_and_not_at_the_cost_of_a_flush() {
    let disk = SimDisk::new();
    let reserve = on(&disk);
    reserve.fit_to(16 * MIB, 0);
    disk.set_capacity_bytes(5 * MIB);
    assert!(reserve.while_needed(|| reserve.give_up() && !reserve.look(16 * MIB, 0)));
    assert!(reserve.look(16 * MIB, 0) && reserve.is_used());
    assert_eq!(disk.allocated_bytes(), 4 * MIB);
    // Most of the data is gone, and others have taken the space.
    reserve.give_up();
    disk.set_capacity_bytes(2 * MIB);
    assert!(!reserve.look(16 * MIB, 0));
    assert!(reserve.look(MIB, 0) && !reserve.is_used());
}

#[test]
fn after_a_restart_on_a_full_disk_it_does_not_come_back_short() {
    let disk = SimDisk::new();
    let reserve = on(&disk);
    reserve.fit_to(16 * MIB, 0);
    reserve.give_up();
    disk.set_capacity_bytes(MIB);
    let reserve = on(&disk);
    reserve.restore_after_opening(16 * MIB, 0);
    assert!(reserve.is_given_up() && !reserve.look(16 * MIB, 0));
    disk.set_capacity_bytes(3 * MIB);
    assert!(reserve.look(16 * MIB, 0) && reserve.is_used());
    assert_eq!(disk.allocated_bytes(), 2 * MIB);
    reserve.give_up();
    let reserve = on(&disk);
    reserve.restore_after_opening(16 * MIB, 0);
    assert!(!reserve.is_given_up() && reserve.is_used(), "compactions go on saving space");
}

#[test]
fn it_is_given_up_once_and_made_again_when_there_is_space() {
    let disk = SimDisk::new();
    let reserve = on(&disk);
    assert!(reserve.is_given_up(), "there is none yet");
    assert!(reserve.look(0, 0));
    disk.set_capacity_bytes(BYTES_MIN);
    assert!(reserve.give_up());
    assert!(!reserve.give_up(), "nothing more can be had");
    assert_eq!(disk.allocated_bytes(), 0);
    assert!(!reserve.look(0, 0), "the space is needed for something else");
    assert!(on(&disk).is_given_up(), "the next program does not take it either");
    disk.set_capacity_bytes(16 * BYTES_MIN);
    assert!(reserve.look(0, 0));
    assert_eq!(disk.allocated_bytes(), BYTES_MIN);
}

#[test]
fn under_a_quota_it_is_not_extended_again_and_again_and_memtables_fit_in_it() {
    let disk = SimDisk::new();
    let reserve = on(&disk);
    reserve.fit_to(12 * MIB, 0);
    disk.fail_from(disk.operations(), std::io::ErrorKind::QuotaExceeded);
    reserve.keep_room_for_flush(16 * MIB, 900 * MIB);
    let tried = disk.operations();
    reserve.keep_room_for_flush(16 * MIB, 900 * MIB);
    assert_eq!(disk.operations(), tried);
    assert_eq!(reserve.memtable_bytes_max(), 2 * MIB);
}
