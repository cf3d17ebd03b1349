//! A spare segment lies below the start, and must not pass for the segment with the start.

use super::*;

/// Returns a disk with a spare and the segment after it, and a start between two records of that
/// one. The spare was full, or has room beyond the start.
fn with_a_spare(was_full: bool) -> (SimDisk, Lsn) {
    let (disk, bytes) = (new_disk(), 32 << 10);
    let long = WalOptions { segment_bytes_min: bytes, segment_bytes_max: bytes, ..options() };
    drop(open_with(&disk, Lsn(0), long).unwrap());
    let (wal, _) = open(&disk, Lsn(0)).unwrap();
    let write = |bytes| {
        let end = append_bytes(&wal, &vec![1; bytes]);
        wal.sync_to(end).unwrap();
        end
    };
    write(if was_full { 27 << 10 } else { 100 });
    assert!(was_full || wal.shorten().unwrap());
    let start = write(2000);
    write(10);
    wal.release_before(start).unwrap();
    assert_eq!(segment::list_segments(&disk, &folder()).unwrap(), [1, 2]);
    assert_eq!(wal.spares(), 1);
    (disk.crash(CrashMode::LoseUnsynced), start)
}

/// The database opened without the commits since its last flush, and said nothing.
#[test]
fn the_loss_of_the_segment_after_a_spare_is_damage() {
    for was_full in [true, false] {
        let (disk, start) = with_a_spare(was_full);
        assert_eq!(open(&disk.crash(CrashMode::LoseUnsynced), start).unwrap().1, [[1; 10]]);
        let path = folder().join(segment_name(2));
        let mut zeroed = disk.read_file(&path).unwrap();
        zeroed[..512].fill(0);
        for left in [Some(zeroed), Some(Vec::new()), None] {
            match &left {
                Some(bytes) => disk.write_file(&path, bytes).unwrap(),
                None => disk.remove(&path).unwrap(),
            }
            let said = open(&disk, start).map(drop).unwrap_err().to_string();
            assert!(said.contains(&format!("position {start} is missing")), "{said}");
        }
    }
}

#[test]
fn so_is_the_loss_of_a_segment_that_begins_exactly_at_the_start() {
    let (disk, _) = with_a_spare(true);
    let base = read_log(&disk, &folder(), ID, Lsn(0), |_| Ok(())).unwrap().segments[1].base;
    open(&disk, base).unwrap().0.release_before(base).unwrap();
    disk.remove(&folder().join(segment_name(2))).unwrap();
    assert_matches!(open(&disk, base).map(drop), Err(Error::Damaged { .. }));
}

#[test]
fn a_log_may_go_on_behind_the_record_that_names_the_next_segment() {
    let (disk, _) = with_a_spare(false);
    let second = read_log(&disk, &folder(), ID, Lsn(0), |_| Ok(())).unwrap().segments[1].clone();
    // As after a crash before the header of the second segment was written.
    disk.write_file(&second.path, &vec![0; second.file_bytes as usize]).unwrap();
    let (wal, _) = open(&disk, second.base).unwrap();
    let end = append_bytes(&wal, &[2; 10]);
    wal.sync_to(end).unwrap();
    assert_eq!(open(&disk.crash(CrashMode::LoseUnsynced), second.base).unwrap().1, [[2; 10]]);
    assert!(open(&disk.crash(CrashMode::LoseUnsynced), end).unwrap().1.is_empty());
}
