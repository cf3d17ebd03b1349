//! New segments, whose zeros share the disk with commits.

use super::*;

/// Returns a log whose segment of 8 MiB has so many hundredths filled.
fn filled(disk: &SimDisk, percent: usize) -> Wal {
    let options =
        WalOptions { segment_bytes_min: 8 << 20, segment_bytes_max: 8 << 20, ..options() };
    let (wal, _) = open_with(disk, Lsn(0), options).unwrap();
    let payload = vec![1; (8 << 20) / 100 * percent];
    let end = wal.append(Timestamp::from_raw(1), &payload, checksum::of(&[&payload]));
    wal.sync_to(end.unwrap()).unwrap();
    wal
}

/// Returns the operations of the disk that prepare the next segment.
fn preparation(percent: usize) -> Vec<String> {
    let disk = new_disk();
    let wal = filled(&disk, percent);
    disk.record_trace(true);
    wal.prepare_segment().unwrap();
    disk.trace()
}

fn is_sync(operation: &str) -> bool {
    operation.contains("sync") && operation.contains(&segment_name(2))
}

/// Each single command wrote megabytes of zeros, which the next one removed.
#[test]
fn a_short_opening_prepares_no_segment() {
    let disk = new_disk();
    drop(filled(&disk, 60));
    let (wal, _) = open(&disk, Lsn(0)).unwrap();
    let is_prepared_after = |ts, bytes| {
        let payload = vec![1; bytes];
        let end = wal.append(Timestamp::from_raw(ts), &payload, checksum::of(&[&payload])).unwrap();
        wal.prepare_segment().unwrap();
        let is_there = disk.exists(&folder().join(segment_name(2))).unwrap();
        assert!(is_there || !wal.wants_segment(end));
        is_there
    };
    assert!(!is_prepared_after(2, 50));
    assert!(is_prepared_after(3, 1 << 20));
}

#[test]
fn zeros_are_synced_in_steps_unless_the_segment_is_needed_soon() {
    let syncs = |percent| preparation(percent).iter().filter(|it| is_sync(it)).count();
    assert_eq!([51, 65, 80].map(syncs), [4, 2, 1]);
}

#[test]
fn a_part_of_a_segment_that_a_crash_has_left_is_not_used() {
    let step = preparation(51).iter().position(|it| is_sync(it)).unwrap();
    let disk = new_disk();
    let wal = filled(&disk, 51);
    disk.stop_at(disk.operations() + step as u64 + 3);
    assert!(wal.prepare_segment().is_err());
    let disk = disk.crash(CrashMode::KeepUnsynced);
    assert_eq!(disk.files().len(), 2);
    assert_eq!(open(&disk, Lsn(0)).unwrap().1.len(), 1);
    assert_eq!(disk.files().len(), 1);
}
