//! The log, shared by threads: real ones, and those that Shuttle schedules.

use super::*;
use crate::sync::spawn;

/// Each of `threads` appends `rounds` records, syncs each, and searches for it on a crashed copy of
/// the disk.
fn share_syncs(disk: &SimDisk, threads: u64, rounds: u64) {
    let (wal, _) = open_with(disk, Lsn(0), WalOptions::default()).unwrap();
    let wal = Arc::new(wal);
    let workers: Vec<_> = (0..threads)
        .map(|worker| {
            let (wal, disk) = (wal.clone(), disk.clone());
            spawn(move || {
                for round in 0..rounds {
                    let text = [worker.to_le_bytes(), round.to_le_bytes()].concat();
                    let crc = checksum::of(&[&text]);
                    let end = wal.append(Timestamp::from_raw(1), &text, crc).unwrap();
                    wal.sync_to(end).unwrap();
                    let mut found = false;
                    let crashed = disk.crash(CrashMode::LoseUnsynced);
                    let read = read_log(&crashed, &folder(), ID, Lsn(0), |record| {
                        found |= record.payload == text;
                        Ok(())
                    });
                    read.unwrap();
                    assert!(found, "acknowledged before it was durable");
                }
            })
        })
        .collect();
    for worker in workers {
        worker.join().unwrap();
    }
    assert_eq!(wal.stats().records, threads * rounds);
    assert!(wal.stats().syncs <= threads * rounds);
}

#[test]
#[cfg(not(shuttle))]
fn threads_share_syncs_and_each_finds_its_own_record_durable() {
    let disk = new_disk();
    share_syncs(&disk, 8, 60);
    let (_, payloads) = open(&disk, Lsn(0)).unwrap();
    assert_eq!(payloads.len(), 8 * 60);
}

#[test]
#[cfg(shuttle)]
fn shuttle_finds_no_schedule_that_acknowledges_early_or_sleeps_for_ever() {
    let explore = || share_syncs(&new_disk(), 3, 2);
    shuttle::check_random(explore, 3_000);
    shuttle::check_pct(explore, 3_000, 3);
}

/// One of those behind a write is listed, and the others wait at a gate.
#[test]
#[cfg(shuttle)]
fn shuttle_finds_no_schedule_that_leaves_a_thread_at_a_gate() {
    for end in ["written", "full", "broken", "failed", "held"] {
        let explore = move || {
            let disk = new_disk();
            let wal = Arc::new(open(&disk, Lsn(0)).unwrap().0);
            append_bytes(&wal, b"alone");
            let first = wal.try_take().unwrap();
            let behind = [(); 4].map(|()| (wal.clone(), append_bytes(&wal, b"behind")));
            let behind = behind.map(|(wal, end)| spawn(move || wal.sync_to(end)));
            disk.set_copy_on_write(true);
            match end {
                "full" | "held" => disk.set_capacity_bytes(disk.allocated_bytes()),
                "broken" => disk.fail_from(disk.operations(), std::io::ErrorKind::Other),
                _ => {}
            }
            match end {
                "failed" => wal.fail(&Error::DiskFull { path: folder() }),
                "held" => _ = wal.hold_of_group(RecordKind::HardState, 2, 1, 0, b"vote"),
                _ => wal.write(first),
            }
            assert_eq!(behind.map(|it| it.join().unwrap().is_ok()), [end == "written"; 4]);
        };
        shuttle::check_pct(explore, 1_000, 3);
    }
}

/// A leader that waited for more commits got one that began a segment, and wrote it beside an
/// earlier write.
#[test]
#[cfg(shuttle)]
fn shuttle_finds_no_schedule_that_begins_a_segment_too_early() {
    let explore = || {
        let options = WalOptions { segment_bytes_min: 16 << 10, ..options() };
        let wal = Arc::new(open_with(&new_disk(), Lsn(0), options).unwrap().0);
        append_bytes(&wal, b"alone");
        let first = wal.try_take().unwrap();
        // These have to wait, so their write leaves room for another one beside it.
        (0..2).for_each(|_| _ = append_bytes(&wal, b"crowded"));
        assert!(wal.try_take().is_none());
        wal.write(first);
        let under_way = wal.try_take().unwrap();
        let end = append_bytes(&wal, b"beside");
        let leader = wal.clone();
        let leader = spawn(move || leader.sync_to(end).unwrap());
        append_bytes(&wal, &[0; 14 << 10]);
        wal.write(under_way);
        leader.join().unwrap();
    };
    shuttle::check_random(explore, 3_000);
}

/// Threads sync, write to the cache, and flush.
#[test]
#[cfg(shuttle)]
fn shuttle_finds_no_schedule_that_takes_the_cache_for_the_disk() {
    use crate::sync::{Mutex, lock};
    let explore = || {
        let (disk, start) = (new_disk(), Arc::new(Mutex::new(Lsn(0))));
        let wal = Arc::new(cached::open_cached(&disk));
        let threads = ["sync", "sync", "sync", "write", "flush"].map(|job| {
            let (wal, disk, start) = (wal.clone(), disk.clone(), start.clone());
            spawn(move || {
                let end = append_bytes(&wal, &[1; 1500]);
                let (done, mode) = match job {
                    "sync" => (wal.sync_to(end), CrashMode::LoseUnsynced),
                    _ => (wal.write_to(end), CrashMode::KeepUnsynced),
                };
                done.unwrap();
                if job == "flush" {
                    *lock(&start) = end;
                    wal.cover(end);
                }
                let start = lock(&start);
                let found = read_log(&disk.crash(mode), &folder(), ID, *start, |_| Ok(()));
                assert!(found.unwrap().end.next >= end, "{job}");
            })
        });
        threads.into_iter().for_each(|thread| thread.join().unwrap());
    };
    shuttle::check_random(explore, 10_000);
    shuttle::check_pct(explore, 10_000, 4);
}
