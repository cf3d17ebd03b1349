//! Tests of the log on a simulated disk: stopped at every operation, torn, with flipped bits, full,
//! and shared by threads.

mod cached;
mod spares;
mod threads;
mod window;
mod zeros;

use std::assert_matches;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::{Timestamp, checksum};
use env::{CrashMode, Disk, OpenMode, SeededRandom, SimDisk};

use super::reader::read_log_through_damage;
use super::segment::SEGMENT_HEADER_BYTES;
use super::*;
use crate::{Error, Result};

const ID: [u8; 16] = *b"0123456789abcdef";

fn folder() -> PathBuf {
    PathBuf::from("wal")
}

/// Segments so small that a handful of records fills one.
fn options() -> WalOptions {
    WalOptions { segment_bytes_min: 8 << 10, segment_bytes_max: 16 << 10, spares_max: 1 }
}

fn new_disk() -> SimDisk {
    let disk = SimDisk::new();
    disk.create_dir_all(&folder()).unwrap();
    disk
}

/// Opens the log and returns the payloads in it.
fn open(disk: &SimDisk, start: Lsn) -> Result<(Wal, Vec<Vec<u8>>)> {
    open_with(disk, start, options())
}

fn open_with(disk: &SimDisk, start: Lsn, options: WalOptions) -> Result<(Wal, Vec<Vec<u8>>)> {
    let mut payloads = Vec::new();
    let recovered = read_log(disk, &folder(), ID, start, |record| {
        if record.kind == RecordKind::Entry {
            payloads.push(record.payload.to_vec());
        }
        Ok(())
    })?;
    let last_index = recovered.end.last_index.unwrap_or(0);
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let wal = Wal::open(disk, folder(), ID, options, &recovered, last_index)?;
    Ok((wal, payloads))
}

/// Returns a payload that contains its number, with a length that depends on it.
fn payload(number: u64) -> Vec<u8> {
    let mut random = SeededRandom::new(number);
    let len = [3, 40, 400, 2500, 9000][random.below(5) as usize] + random.below(9) as usize;
    let mut bytes = format!("{number}:").into_bytes();
    bytes.resize(bytes.len() + len, number as u8);
    bytes
}

fn append(wal: &Wal, number: u64) -> Result<Lsn> {
    let payload = payload(number);
    wal.append(Timestamp::from_raw(number), &payload, checksum::of(&[&payload]))
}

fn decode(lsn: Lsn, bytes: &[u8]) -> Option<(Record<'_>, u64)> {
    record::decode_behind(lsn, record::decode_header(lsn, bytes)?, bytes)
}

fn expect_prefix(payloads: &[Vec<u8>], acked: u64, tried: u64, context: &str) {
    let found = payloads.len() as u64;
    assert!(found >= acked, "{context}: {acked} were acknowledged, {found} are there");
    assert!(found <= tried, "{context}: {tried} were appended, {found} are there");
    for (index, bytes) in payloads.iter().enumerate() {
        assert_eq!(bytes, &payload(index as u64 + 1), "{context}: record {index}");
    }
}

/// Appends records `from..` in groups, each group synced; returns (acknowledged, tried).
fn work(wal: &Wal, from: u64, groups: u64) -> (u64, u64) {
    let (mut acked, mut number) = (from - 1, from - 1);
    for group in 0..groups {
        let mut end = Lsn(0);
        for _ in 0..=group % 3 {
            match append(wal, number + 1) {
                Ok(lsn) => (end, number) = (lsn, number + 1),
                Err(_) => return (acked, number),
            }
        }
        if wal.sync_to(end).is_err() {
            return (acked, number);
        }
        acked = number;
        if group % 2 == 1 && wal.prepare_segment().is_err() {
            return (acked, number);
        }
    }
    (acked, number)
}

#[test]
fn records_come_back_in_order_over_many_segments() {
    let disk = new_disk();
    let (wal, payloads) = open(&disk, Lsn(0)).unwrap();
    assert!(payloads.is_empty());
    let (acked, tried) = work(&wal, 1, 60);
    assert_eq!(acked, tried);
    assert!(wal.stats().segments > 5, "{:?}", wal.stats());
    assert_eq!(wal.last_index(), acked);
    drop(wal);
    let (wal, payloads) = open(&disk, Lsn(0)).unwrap();
    expect_prefix(&payloads, acked, acked, "reopened");
    let (acked, _) = work(&wal, acked + 1, 30);
    drop(wal);
    let (_, payloads) = open(&disk, Lsn(0)).unwrap();
    expect_prefix(&payloads, acked, acked, "reopened again");
}

#[test]
fn whatever_operation_the_machine_stops_at_what_was_acknowledged_is_there() {
    let modes = [CrashMode::LoseUnsynced, CrashMode::KeepUnsynced];
    let torn = (1..=6).map(CrashMode::Torn);
    let modes: Vec<CrashMode> = modes.into_iter().chain(torn).collect();
    let mut stop = 0;
    loop {
        let disk = new_disk();
        disk.stop_at(disk.operations() + stop);
        let (acked, tried) = match open(&disk, Lsn(0)) {
            Ok((wal, _)) => work(&wal, 1, 16),
            Err(_) => (0, 0),
        };
        for mode in &modes {
            let context = format!("stop at {stop}, {mode:?}");
            let crashed = disk.crash(*mode);
            // After the crash a second run, stopped as well, must not bring back records of the
            // first.
            let (wal, payloads) = open(&crashed, Lsn(0)).expect(&context);
            expect_prefix(&payloads, acked, tried + 1, &context);
            let first = payloads.len() as u64 + 1;
            crashed.stop_at(crashed.operations() + stop % 7);
            let (acked, tried) = work(&wal, first, 5);
            let again = crashed.crash(CrashMode::Torn(stop));
            let (_, payloads) = open(&again, Lsn(0)).expect(&context);
            expect_prefix(&payloads, acked, tried + 1, &format!("{context}, second life"));
        }
        if !disk.is_stopped() {
            break;
        }
        stop += 1;
    }
    assert!(stop > 40, "the workload is shorter than thought: {stop} operations");
}

#[test]
fn remains_of_an_unsynced_write_are_not_brought_back_by_later_records() {
    // Records of exactly one aligned write: new ones end just where old remains begin, and their
    // padding does not cover those.
    let append = |wal: &Wal, text: &[u8; 4040]| {
        wal.append(Timestamp::from_raw(1), text, checksum::of(&[text])).unwrap()
    };
    for seed in 0..80 {
        let disk = new_disk();
        let (wal, _) = open_with(&disk, Lsn(0), WalOptions::default()).unwrap();
        wal.sync_to(append(&wal, &[1; 4040])).unwrap();
        disk.stop_at(disk.operations());
        append(&wal, &[2; 4040]);
        wal.sync_to(append(&wal, &[3; 4040])).unwrap_err();
        let disk = disk.crash(CrashMode::Torn(seed));
        let (wal, payloads) = open_with(&disk, Lsn(0), WalOptions::default()).unwrap();
        let known = payloads.len();
        wal.sync_to(append(&wal, &[4; 4040])).unwrap();
        drop(wal);
        let (_, payloads) = open_with(&disk, Lsn(0), WalOptions::default()).unwrap();
        assert_eq!(payloads.len(), known + 1, "seed {seed}");
        assert_eq!(payloads[known], [4; 4040], "seed {seed}");
    }
}

#[test]
fn zeros_that_were_not_synced_bring_no_remains_back() {
    let disk = new_disk();
    let open = |disk: &SimDisk| open_with(disk, Lsn(0), WalOptions::default()).unwrap();
    // Each record is one block, and none vouches for another.
    let append = |wal: &Wal, byte: u8| {
        wal.append(Timestamp::from_raw(1), &[byte; 4040], checksum::of(&[&[byte; 4040]])).unwrap()
    };
    let (wal, _) = open(&disk);
    append(&wal, 1);
    wal.sync_to(append(&wal, 2)).unwrap();
    drop(wal);
    // As if the first was torn, and the next process was killed while it wiped the second.
    let file = disk.open(&folder().join(segment_name(1)), env::OpenMode::Write).unwrap();
    file.write_at(&[0; 4096], 4096).unwrap();
    file.sync().unwrap();
    file.write_at(&[0; 4096], 8192).unwrap();
    let (wal, _) = open(&disk);
    wal.sync_to(append(&wal, 3)).unwrap();
    assert_eq!(open(&disk.crash(CrashMode::LoseUnsynced)).1, [[3; 4040]]);
}

#[test]
fn every_flipped_bit_below_a_voucher_is_damage() {
    let disk = new_disk();
    let (wal, _) = open(&disk, Lsn(0)).unwrap();
    for number in [1, 2, 3] {
        let text = format!("payload {number}").into_bytes();
        let crc = checksum::of(&[&text]);
        wal.sync_to(wal.append(Timestamp::from_raw(number), &text, crc).unwrap()).unwrap();
    }
    wal.close(Lsn(0)).unwrap();
    // The stream begins at position 8.
    let until = 4096 - 8 + wal.next().0;
    drop(wal);
    let path = folder().join(segment_name(1));
    let close_from = until - record::record_bytes(0);
    for offset in (0..48).chain(4096..close_from) {
        let padding = (4096..close_from).contains(&offset) && {
            let in_record = (offset - 4096) % 72;
            in_record >= 56 + 9
        };
        disk.flip_bit(&path, offset, (offset % 8) as u8).unwrap();
        let found = open_count(&disk);
        match found {
            Err(Error::Damaged { path: found, offset: at, .. }) => {
                assert_eq!(found, path);
                assert!(at <= offset && (offset < 4096 || at + 72 > offset), "{offset}: {at}");
            }
            Ok(4) if padding => {}
            other => panic!("offset {offset}: {other:?}"),
        }
        disk.flip_bit(&path, offset, (offset % 8) as u8).unwrap();
    }
    assert_eq!(open_count(&disk).unwrap(), 4);
}

fn open_count(disk: &SimDisk) -> Result<u64> {
    Ok(read_log(disk, &folder(), ID, Lsn(0), |_| Ok(()))?.records)
}

#[test]
fn a_damaged_last_record_is_found_after_a_clean_close_only() {
    let disk = new_disk();
    let (wal, _) = open(&disk, Lsn(0)).unwrap();
    let first = append(&wal, 1).unwrap();
    wal.sync_to(append(&wal, 2).unwrap()).unwrap();
    let path = folder().join(segment_name(1));
    disk.flip_bit(&path, 4096 - 8 + first.0 + 60, 3).unwrap();
    assert_eq!(open_count(&disk).unwrap(), 1, "nothing vouches for it: a torn tail");
    disk.flip_bit(&path, 4096 - 8 + first.0 + 60, 3).unwrap();
    wal.close(Lsn(0)).unwrap();
    disk.flip_bit(&path, 4096 - 8 + first.0 + 60, 3).unwrap();
    assert_matches!(open_count(&disk), Err(Error::Damaged { .. }));
}

#[test]
fn opening_and_closing_alone_appends_one_mark() {
    let disk = new_disk();
    let (wal, _) = open(&disk, Lsn(0)).unwrap();
    wal.sync_to(append(&wal, 1).unwrap()).unwrap();
    wal.close(Lsn(0)).unwrap();
    let end = wal.next();
    for _ in 0..3 {
        let (wal, payloads) = open(&disk, Lsn(0)).unwrap();
        wal.close(Lsn(0)).unwrap();
        assert_eq!((payloads.len(), wal.next()), (1, end));
    }
    let (wal, _) = open(&disk, Lsn(0)).unwrap();
    append(&wal, 2).unwrap();
    wal.close(Lsn(0)).unwrap();
    assert!(wal.next() > end);
}

/// A flush moves the start of replay to the end of the log, beyond the mark of the last close:
/// every second stop of an idle server was taken for a crash.
#[test]
fn a_mark_that_nobody_will_read_is_made_again() {
    let disk = new_disk();
    let (wal, _) = open(&disk, Lsn(0)).unwrap();
    append(&wal, 1).unwrap();
    wal.close(Lsn(0)).unwrap();
    drop(wal);
    let mut start = Lsn(0);
    for round in 0..3 {
        let (wal, _) = open(&disk, start).unwrap();
        start = wal.next();
        wal.close(start).unwrap();
        drop(wal);
        let recovered = read_log(&disk, &folder(), ID, start, |_| Ok(())).unwrap();
        assert!(recovered.closed, "round {round}");
    }
}

#[test]
fn a_full_disk_keeps_the_mark_away_and_nothing_else() {
    let disk = new_disk();
    let (wal, _) = open(&disk, Lsn(0)).unwrap();
    disk.set_capacity_bytes(disk.allocated_bytes());
    // Fill up with the shortest record, so that there is no room left for the mark.
    let mut count = 0;
    for len in [2000, 0] {
        let bytes = vec![7; len];
        while wal.append(Timestamp::from_raw(count + 1), &bytes, checksum::of(&[&bytes])).is_ok() {
            count += 1;
        }
    }
    wal.close(Lsn(0)).unwrap();
    drop(wal);
    let found = disk.crash(CrashMode::LoseUnsynced);
    found.set_capacity_bytes(u64::MAX);
    let (_, payloads) = open(&found, Lsn(0)).unwrap();
    assert_eq!(payloads.len() as u64, count);
}

#[test]
fn a_missing_segment_is_damage() {
    let disk = new_disk();
    let (wal, _) = open(&disk, Lsn(0)).unwrap();
    work(&wal, 1, 30);
    drop(wal);
    let newest = *segment::list_segments(&disk, &folder()).unwrap().last().unwrap();
    for number in [1, 3, newest] {
        let path = folder().join(segment_name(number));
        let bytes = disk.read_file(&path).unwrap();
        disk.remove(&path).unwrap();
        let said = open_count(&disk).unwrap_err().to_string();
        assert!(said.contains("missing"), "segment {number}: {said}");
        // Beyond the last record of an older segment there is nothing to lose.
        let cuts = [0, 1, 4096].into_iter().chain((number == newest).then_some(bytes.len() - 1));
        for kept in cuts {
            disk.write_file(&path, &bytes[..kept]).unwrap();
            let is_damage = matches!(open_count(&disk), Err(Error::Damaged { .. }));
            assert!(is_damage, "{kept} bytes of segment {number}");
        }
        disk.write_file(&path, &bytes).unwrap();
    }
    assert!(open_count(&disk).is_ok());
}

/// One damaged header made a repair lose the whole log.
#[test]
fn everything_before_a_damaged_or_missing_segment_is_read() {
    let disk = new_disk();
    let (wal, _) = open(&disk, Lsn(0)).unwrap();
    let (acked, _) = work(&wal, 1, 30);
    drop(wal);
    let segments = read_log(&disk, &folder(), ID, Lsn(0), |_| Ok(())).unwrap().segments;
    assert!(segments.len() > 4);
    for segment in &segments {
        let bytes = disk.read_file(&segment.path).unwrap();
        for is_missing in [false, true] {
            match is_missing {
                false => disk.flip_bit(&segment.path, 20, 1).unwrap(),
                true => disk.remove(&segment.path).unwrap(),
            }
            let mut end = Lsn(8);
            let mut payloads = Vec::new();
            let read = read_log_through_damage(&disk, &folder(), ID, Lsn(0), |record| {
                end = Lsn(record.lsn.0 + record::record_bytes(record.payload.len()));
                payloads
                    .extend((record.kind == RecordKind::Entry).then(|| record.payload.to_vec()));
                Ok(())
            });
            let context = format!("segment {}, missing: {is_missing}", segment.number);
            assert!(read.unwrap().1.is_some(), "{context}");
            assert_eq!(end, segment.base, "{context}");
            expect_prefix(&payloads, 0, acked, &context);
            assert!(open(&disk, Lsn(0)).is_err(), "{context}");
            disk.write_file(&segment.path, &bytes).unwrap();
        }
    }
}

/// A damaged header in a segment that was kept for reuse made the database refuse to open.
#[test]
fn segments_below_the_start_may_be_damaged() {
    let disk = new_disk();
    let (wal, _) = open(&disk, Lsn(0)).unwrap();
    let (acked, _) = work(&wal, 1, 30);
    drop(wal);
    let segments = read_log(&disk, &folder(), ID, Lsn(0), |_| Ok(())).unwrap().segments;
    let damaged = &segments[2];
    disk.flip_bit(&damaged.path, 20, 1).unwrap();
    assert!(open(&disk, Lsn(damaged.end.0 - 8)).is_err(), "its last record is needed");

    let (wal, payloads) = open(&disk, damaged.end).unwrap();
    let first = acked - payloads.len() as u64 + 1;
    assert_eq!(payloads, (first..=acked).map(payload).collect::<Vec<_>>());
    assert!(!disk.exists(&damaged.path).unwrap());
    append(&wal, acked + 1).unwrap();
    wal.close(damaged.end).unwrap();
    drop(wal);
    assert_eq!(open(&disk, damaged.end).unwrap().1.len(), payloads.len() + 1);
}

/// The machine may stop between the record that names the next segment and that segment's header,
/// and again while the log is opened after that.
#[test]
fn a_segment_that_was_named_and_not_begun_is_begun_by_the_next_record() {
    let disk = new_disk();
    let (wal, _) = open(&disk, Lsn(0)).unwrap();
    let (acked, tried) = work(&wal, 1, 30);
    assert_eq!(acked, tried);
    drop(wal);
    let newest = *segment::list_segments(&disk, &folder()).unwrap().last().unwrap();
    let path = folder().join(segment_name(newest));
    let zeros = vec![0; disk.read_file(&path).unwrap().len()];
    disk.write_file(&path, &zeros).unwrap();
    for _ in 0..2 {
        let (_, payloads) = open(&disk, Lsn(0)).unwrap();
        assert!((payloads.len() as u64) < acked);
        assert!(disk.exists(&path).unwrap());
    }
    let (wal, payloads) = open(&disk, Lsn(0)).unwrap();
    let count = payloads.len() as u64;
    append(&wal, count + 1).unwrap();
    wal.close(Lsn(0)).unwrap();
    drop(wal);
    let (_, payloads) = open(&disk, Lsn(0)).unwrap();
    expect_prefix(&payloads, count + 1, count + 1, "after the segment was begun");
}

/// Returns a disk whose second segment has some records, and has lost its header.
fn without_second_header(records: u64, is_each_synced: bool) -> SimDisk {
    let disk = new_disk();
    let (wal, _) = open(&disk, Lsn(0)).unwrap();
    wal.sync_to(append_bytes(&wal, &vec![1; 7900 - SEGMENT_HEADER_BYTES as usize])).unwrap();
    for _ in 0..records {
        let end = append_bytes(&wal, &[2; 700]);
        if is_each_synced {
            wal.sync_to(end).unwrap();
        }
    }
    wal.sync_to(wal.next()).unwrap();
    let path = folder().join(segment_name(2));
    let mut bytes = disk.read_file(&path).unwrap();
    bytes[..512].fill(0);
    disk.write_file(&path, &bytes).unwrap();
    disk
}

fn append_bytes(wal: &Wal, payload: &[u8]) -> Lsn {
    wal.append(Timestamp::from_raw(1), payload, checksum::of(&[payload])).unwrap()
}

#[test]
fn a_segment_whose_header_is_gone_is_damage_if_it_had_been_synced() {
    let opened = open(&without_second_header(3, true), Lsn(0));
    assert!(matches!(opened, Err(Error::Damaged { .. })), "{:?}", opened.map(|it| it.1.len()));
}

#[test]
fn remains_in_a_segment_that_was_not_begun_are_wiped() {
    let disk = without_second_header(3, false);
    assert_eq!(open(&disk, Lsn(0)).unwrap().1.len(), 1);
    let bytes = disk.read_file(folder().join(segment_name(2))).unwrap();
    assert!(bytes.iter().all(|byte| *byte == 0));
}

/// A crash can leave the header of a new segment without the first record that was written with it.
#[test]
fn a_segment_with_nothing_but_a_header_is_not_released_while_it_is_written_to() {
    let disk = new_disk();
    let (wal, _) = open(&disk, Lsn(0)).unwrap();
    let mut number = 0;
    while wal.stats().segments < 2 {
        number += 1;
        let end = append(&wal, number).unwrap();
        wal.sync_to(end).unwrap();
    }
    drop(wal);
    let file = disk.open(&folder().join(segment_name(2)), OpenMode::Write).unwrap();
    let records = file.len().unwrap() - SEGMENT_HEADER_BYTES;
    file.write_at(&vec![0; records as usize], SEGMENT_HEADER_BYTES).unwrap();
    file.sync().unwrap();

    let (wal, payloads) = open(&disk, Lsn(0)).unwrap();
    expect_prefix(&payloads, number - 1, number - 1, "the torn record is gone");
    let begin = wal.next();
    let end = append(&wal, number).unwrap();
    wal.sync_to(end).unwrap();
    wal.release_before(begin).unwrap();
    // Released segments are reused or deleted.
    let (acked, _) = work(&wal, number + 1, 20);
    drop(wal);
    let (_, payloads) = open(&disk, begin).unwrap();
    let expected: Vec<_> = (number..=acked).map(payload).collect();
    assert!(payloads == expected, "{} of {} records are left", payloads.len(), expected.len());
}

/// Several writes run at once, and end in any order. The machine stops at any moment, and continues
/// with what it finds: everything reported durable is there, and nothing out of order.
#[test]
fn writes_that_overtake_each_other_leave_no_gap_and_bring_nothing_back() {
    let (mut beside, mut overtook) = (0, 0);
    for seed in 0..80 {
        let mut random = SeededRandom::new(seed);
        let mut disk = new_disk();
        let mut number = 0;
        let segment_bytes_min = 8 << (10 + seed % 4);
        let options = WalOptions { segment_bytes_min, segment_bytes_max: 64 << 10, spares_max: 1 };
        for life in 0..4 {
            let (wal, payloads) = open_with(&disk, Lsn(0), options.clone()).unwrap();
            expect_prefix(&payloads, 0, number, &format!("seed {seed} life {life}"));
            number = payloads.len() as u64;
            let mut ends = vec![Lsn(0); payloads.len()];
            let mut under_way = Vec::new();
            for _ in 0..random.below(120) {
                if random.chance(500) {
                    number += 1;
                    ends.push(append(&wal, number).unwrap());
                }
                under_way.extend(wal.try_take().filter(|_| random.chance(999)));
                beside += u64::from(under_way.len() > 1);
                if !under_way.is_empty() && random.chance(400) {
                    let at = random.below(under_way.len() as u64) as usize;
                    overtook += u64::from(at > 0);
                    wal.write(under_way.swap_remove(at));
                }
                let durable = ends.iter().filter(|end| **end <= wal.durable()).count() as u64;
                let crashed = disk.crash(CrashMode::LoseUnsynced);
                let (_, found) = open(&crashed, Lsn(0)).unwrap();
                expect_prefix(&found, durable, number, &format!("seed {seed} life {life}"));
            }
            disk = disk.crash(CrashMode::LoseUnsynced);
        }
    }
    assert!(beside > 1_000 && overtook > 200, "{beside} {overtook}");
}

#[test]
fn a_failed_sync_ends_the_log() {
    let disk = new_disk();
    let (wal, _) = open(&disk, Lsn(0)).unwrap();
    wal.sync_to(append(&wal, 1).unwrap()).unwrap();
    let before = wal.durable();
    let second = append(&wal, 2).unwrap();
    disk.fail_at(disk.operations(), ErrorKind::Other);
    assert_matches!(wal.sync_to(second), Err(Error::LogFailed { .. }));
    assert!(matches!(wal.sync_to(second), Err(Error::LogFailed { .. })), "never retried");
    assert_matches!(append(&wal, 3), Err(Error::LogFailed { .. }));
    assert_eq!(wal.durable(), before);
    assert!(wal.failure().is_some());
}

#[test]
fn a_full_disk_refuses_the_record_and_takes_it_once_there_is_space() {
    let disk = new_disk();
    let (wal, _) = open(&disk, Lsn(0)).unwrap();
    disk.set_capacity_bytes(disk.allocated_bytes() + 1000);
    let mut number = 0;
    let refused = loop {
        match append(&wal, number + 1) {
            Ok(_) => number += 1,
            Err(error) => break error,
        }
    };
    assert_matches!(refused, Error::DiskFull { .. });
    wal.sync_to(wal.next()).unwrap();
    assert!(wal.failure().is_none());
    disk.set_capacity_bytes(u64::MAX);
    wal.sync_to(append(&wal, number + 1).unwrap()).unwrap();
    drop(wal);
    let (_, payloads) = open(&disk, Lsn(0)).unwrap();
    expect_prefix(&payloads, number + 1, number + 1, "after the disk was full");
}

#[test]
fn released_segments_are_used_again_and_their_old_records_stay_dead() {
    let disk = new_disk();
    let (wal, _) = open(&disk, Lsn(0)).unwrap();
    let (mut acked, _) = work(&wal, 1, 20);
    for _ in 0..20 {
        let start = wal.next();
        wal.release_before(start).unwrap();
        let released = acked;
        (acked, _) = work(&wal, acked + 1, 4);
        let crashed = disk.crash(CrashMode::KeepUnsynced);
        let (_, payloads) = open(&crashed, start).unwrap();
        let numbers: Vec<Vec<u8>> = (released + 1..=acked).map(payload).collect();
        assert!(payloads == numbers, "records {released}..{acked}");
    }
    assert!(disk.list(&folder()).unwrap().len() <= 4, "{:?}", disk.files());
}

#[test]
fn a_record_longer_than_a_segment_gets_a_longer_one() {
    let disk = new_disk();
    let (wal, _) = open(&disk, Lsn(0)).unwrap();
    append(&wal, 1).unwrap();
    let long = vec![7; 100 << 10];
    wal.append(Timestamp::from_raw(2), &long, checksum::of(&[&long])).unwrap();
    wal.sync_to(wal.next()).unwrap();
    drop(wal);
    let (_, payloads) = open(&disk, Lsn(0)).unwrap();
    assert!(payloads.len() == 2 && payloads[1] == long);
}

#[test]
fn a_segment_of_another_database_is_refused() {
    let disk = new_disk();
    let (wal, _) = open(&disk, Lsn(0)).unwrap();
    wal.sync_to(append(&wal, 1).unwrap()).unwrap();
    let foreign = read_log(&disk, &folder(), [9; 16], Lsn(0), |_| Ok(()));
    assert_matches!(foreign, Err(Error::Damaged { .. }));
}

#[test]
fn arbitrary_bytes_are_never_a_record() {
    let mut random = SeededRandom::new(1);
    for _ in 0..20_000 {
        let len = random.below(200) as usize;
        let bytes: Vec<u8> = (0..len).map(|_| random.next_u64() as u8).collect();
        assert!(decode(Lsn(random.next_u64() % 64 * 8), &bytes).is_none());
    }
}

#[test]
fn a_record_is_only_valid_where_it_was_written() {
    let header = record::encode_header(
        Lsn(64),
        RecordKind::Entry,
        1,
        1,
        1,
        Lsn(0),
        Timestamp::ZERO,
        0,
        checksum::of(&[]),
    );
    assert!(decode(Lsn(64), &header).is_some());
    assert!(decode(Lsn(72), &header).is_none());
    assert!(Path::new(&segment_name(7)).extension().is_some());
    assert_eq!(segment_number(&segment_name(7)), Some(7));
    assert_eq!(segment_number("7.wal"), None);
}

/// The index after the highest was computed, and overflowed. The log never writes such an index,
/// but a checksum does not protect against deliberate changes.
#[test]
fn a_record_of_the_highest_index_is_followed_by_none() {
    let disk = new_disk();
    let mut bytes = segment::encode_segment_header(1, Lsn(8), ID, 0);
    for (lsn, index) in [(8, u64::MAX), (64, 0)] {
        let kind = RecordKind::Entry;
        let crc = checksum::of(&[]);
        let ts = Timestamp::from_raw(lsn);
        let header = record::encode_header(Lsn(lsn), kind, 1, 1, index, Lsn(0), ts, 0, crc);
        bytes.extend_from_slice(&header);
    }
    disk.write_file(folder().join(segment_name(1)), &bytes).unwrap();
    let read = read_log(&disk, &folder(), ID, Lsn(8), |_| Ok(()));
    assert_matches!(read, Err(Error::Damaged { .. }));
}

/// A valid record at the right position, whose index does not follow the one before it.
#[test]
fn a_gap_in_the_indexes_is_damage() {
    for (second, is_damage) in [(8, false), (7, true), (9, true), (10, true), (1, true)] {
        let disk = new_disk();
        let mut bytes = segment::encode_segment_header(1, Lsn(8), ID, 0);
        for (lsn, index) in [(8, 7), (64, second)] {
            let kind = RecordKind::Entry;
            let crc = checksum::of(&[]);
            let ts = Timestamp::from_raw(lsn);
            let header = record::encode_header(Lsn(lsn), kind, 1, 1, index, Lsn(0), ts, 0, crc);
            bytes.extend_from_slice(&header);
        }
        disk.write_file(folder().join(segment_name(1)), &bytes).unwrap();
        let read = read_log(&disk, &folder(), ID, Lsn(8), |_| Ok(()));
        assert_eq!(matches!(read, Err(Error::Damaged { .. })), is_damage, "index {second}");
    }
}

/// A log whose last file was cut was read as one that a crash had ended early: acknowledged records
/// were lost without an error.
#[test]
fn a_last_segment_that_was_cut_is_damage() {
    let disk = new_disk();
    let (wal, _) = open_with(&disk, Lsn(0), WalOptions::default()).unwrap();
    work(&wal, 1, 9);
    drop(wal);
    let path = folder().join(segment_name(1));
    let bytes = disk.read_file(&path).unwrap();
    for kept in [bytes.len() - 1, bytes.len() / 2, 4096] {
        disk.write_file(&path, &bytes[..kept]).unwrap();
        let said = open(&disk, Lsn(0)).map(|_| ()).unwrap_err().to_string();
        assert!(said.contains(&format!("{kept} of {} bytes are left", bytes.len())), "{said}");
    }
    disk.write_file(&path, &bytes).unwrap();
    assert!(open(&disk, Lsn(0)).is_ok());
}

/// Where overwriting takes space, the disk can refuse a record after it was appended.
#[test]
fn records_that_found_no_space_are_durable_once_there_is_some() {
    let disk = new_disk();
    let (wal, _) = open(&disk, Lsn(0)).unwrap();
    let (acked, _) = work(&wal, 1, 4);
    disk.set_copy_on_write(true);
    disk.set_capacity_bytes(disk.allocated_bytes());
    let end = append(&wal, acked + 1).unwrap();
    for _ in 0..2 {
        assert_matches!(wal.sync_to(end), Err(Error::Unconfirmed { .. }));
        assert_matches!(append(&wal, acked + 2), Err(Error::DiskFull { .. }));
        assert!(wal.waits_for_space() && wal.durable() < end);
    }
    let (_, payloads) = open(&disk.crash(CrashMode::LoseUnsynced), Lsn(0)).unwrap();
    expect_prefix(&payloads, acked, acked, "the process ended on the full disk");

    disk.set_capacity_bytes(u64::MAX);
    wal.sync_to(end).unwrap();
    let (acked, _) = work(&wal, acked + 2, 4);
    let (_, payloads) = open(&disk.crash(CrashMode::LoseUnsynced), Lsn(0)).unwrap();
    expect_prefix(&payloads, acked, acked, "there was space again");
}

/// A replica that had asked for room found none, because a write had failed in between.
#[test]
fn records_of_groups_wait_behind_those_that_found_no_space() {
    let disk = new_disk();
    let (wal, _) = open(&disk, Lsn(0)).unwrap();
    let vote = |term| wal.append_of_group(RecordKind::HardState, 2, term, 0, b"vote").unwrap();
    disk.set_copy_on_write(true);
    disk.set_capacity_bytes(disk.allocated_bytes());
    assert_matches!(wal.sync_to(vote(1)), Err(Error::Unconfirmed { .. }));
    assert!(wal.make_room(1).is_err() && wal.make_room_behind(1).is_ok());
    let end = vote(2);
    assert_matches!(wal.sync_to(end), Err(Error::Unconfirmed { .. }));
    disk.set_capacity_bytes(u64::MAX);
    wal.sync_to(end).unwrap();
    let (wal, _) = open(&disk.crash(CrashMode::LoseUnsynced), Lsn(0)).unwrap();
    assert_eq!(wal.next(), end);
}

/// Opens a log with a torn end on a full disk: opening cannot wipe it. Returns what was
/// acknowledged.
fn open_untidy(disk: &SimDisk) -> (Wal, u64) {
    let (wal, _) = open(disk, Lsn(0)).unwrap();
    let (acked, _) = work(&wal, 1, 4);
    append(&wal, acked + 1).unwrap();
    drop(wal);
    disk.set_copy_on_write(true);
    disk.set_capacity_bytes(disk.allocated_bytes());
    let (wal, payloads) = open(disk, Lsn(0)).unwrap();
    expect_prefix(&payloads, acked, acked, "opened on a full disk");
    assert_matches!(append(&wal, acked + 1), Err(Error::DiskFull { .. }));
    assert!(wal.append_of_group(RecordKind::HardState, 2, 1, 0, b"vote").is_err());
    disk.set_capacity_bytes(u64::MAX);
    (wal, acked)
}

#[test]
fn a_log_that_opening_could_not_tidy_up_is_read_and_goes_on_later() {
    let disk = new_disk();
    let (wal, acked) = open_untidy(&disk);
    assert_eq!(wal.synced(), None, "its end may only be in the system's cache");
    wal.write_unwritten(&|| ());
    assert_eq!(wal.synced(), Some(wal.next()));
    let (acked, _) = work(&wal, acked + 1, 4);
    let (_, payloads) = open(&disk.crash(CrashMode::LoseUnsynced), Lsn(0)).unwrap();
    expect_prefix(&payloads, acked, acked, "there was space again");
}

#[test]
fn a_log_that_cannot_be_tidied_up_for_another_reason_has_failed() {
    let disk = new_disk();
    let (wal, acked) = open_untidy(&disk);
    disk.fail_from(disk.operations(), std::io::ErrorKind::Other);
    wal.write_unwritten(&|| ());
    disk.heal();
    assert_matches!(append(&wal, acked + 1), Err(Error::LogFailed { .. }));
    assert_matches!(wal.make_room(1), Err(Error::LogFailed { .. }));
    assert_matches!(wal.make_room_behind(1), Err(Error::LogFailed { .. }));
    assert!(!wal.waits_for_space());
}
