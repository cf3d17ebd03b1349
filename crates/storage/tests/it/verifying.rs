//! The checks of files, on request and in the background, find damage and nothing else.

use std::assert_matches;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use env::SimDisk;
use storage::wal::segment_name;
use storage::{Engine, Error, Value};

use crate::engine::{PATH, engine, flush, get, open, put, tables, ts, write};

/// Verification used the manifest in memory instead of the file.
#[test]
fn verify_reads_the_manifest_and_the_format_file() {
    let disk = SimDisk::new();
    let engine = engine(&disk);
    put(&engine, 1, "a", b"1");
    flush(&engine, 1).unwrap();
    engine.verify().unwrap();
    for name in ["MANIFEST", "FORMAT"] {
        let path = Path::new(PATH).join(name);
        let bytes = disk.read_file(&path).unwrap();
        for offset in 0..bytes.len() as u64 {
            disk.flip_bit(&path, offset, (offset % 8) as u8).unwrap();
            let error = engine.verify().unwrap_err();
            assert!(error.to_string().contains(PATH), "{name}, offset {offset}: {error}");
            disk.flip_bit(&path, offset, (offset % 8) as u8).unwrap();
        }
    }
    // An older, undamaged manifest is not the one in use.
    let path = Path::new(PATH).join("MANIFEST");
    let old = disk.read_file(&path).unwrap();
    put(&engine, 2, "a", b"2");
    flush(&engine, 2).unwrap();
    disk.write_file(&path, &old).unwrap();
    assert_matches!(engine.verify(), Err(Error::Damaged { path: found, .. }) if found == path);
}

/// An undamaged table with as many versions replaced the live one under its name, as from an old
/// copy.
#[test]
fn a_table_that_is_sound_and_not_the_one_meant_is_damage() {
    let disk = SimDisk::new();
    let engine = engine(&disk);
    put(&engine, 1, "a", b"1");
    engine.collect(ts(1));
    flush(&engine, 1).unwrap();
    let old = disk.read_file(&tables(&disk)[0]).unwrap();
    put(&engine, 2, "a", b"2");
    engine.collect(ts(2));
    flush(&engine, 2).unwrap();
    let live = tables(&disk).remove(1);
    disk.write_file(&live, &old).unwrap();
    assert_matches!(engine.verify(), Err(Error::Damaged { path, .. }) if path == live);
    drop(engine);
    assert!(matches!(open(&disk), Err(Error::Damaged { path, .. }) if path == live));
}

/// Verifies a log with a durable segment, one that is begun and a prepared one. A writer acts when
/// the files are listed, just before one of them is opened.
fn verify_beside(writer: fn(&Engine, &SimDisk)) {
    for opened in 1..=3 {
        let disk = SimDisk::new();
        let engine = engine(&disk);
        put(&engine, 1, "a", &[1; 3000]);
        write(&engine, 2, "a", Value::Put(&[2; 3000]));
        engine.prepare_segment().unwrap();
        let path = Path::new(PATH).join("wal").join(segment_name(opened));
        assert!(disk.read_file(&path).is_ok());
        let (same, of_writer) = (Arc::downgrade(&engine), disk.clone());
        disk.before_opening(&path, move || writer(&same.upgrade().unwrap(), &of_writer));
        assert!(engine.verify().unwrap().log_records >= 1);
        disk.before_opening(&path, || ());
    }
}

/// The first of them seemed to be missing.
#[test]
fn two_segments_may_get_their_headers_during_a_check() {
    verify_beside(|engine, _| _ = put(engine, 3, "a", &[3; 3000]));
}

/// The check failed, because it could not open the file.
#[test]
fn a_prepared_segment_may_be_removed_during_a_check() {
    verify_beside(|engine, disk| {
        // It is too short for the record, and the longer one cannot be created.
        disk.fail_at(disk.operations() + 1, std::io::ErrorKind::Other);
        assert!(engine.append(ts(2), ts(3), &[3; 20_000], 0).is_err());
    });
}

#[test]
fn damage_is_found_in_each_durable_segment() {
    let disk = SimDisk::new();
    let engine = engine(&disk);
    for number in 1..=3 {
        put(&engine, number, "a", &[1; 3000]);
        let path = Path::new(PATH).join("wal").join(segment_name(number));
        for offset in [20, 5000] {
            disk.flip_bit(&path, offset, 0).unwrap();
            assert_matches!(engine.verify(), Err(Error::Damaged { path: at, .. }) if at == path);
            disk.flip_bit(&path, offset, 0).unwrap();
        }
        assert_eq!(engine.verify().unwrap().log_segments, number);
    }
}

/// Stops another thread, even if this one panics.
struct Ends<'a>(&'a AtomicBool);

impl Drop for Ends<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}

#[test]
fn everything_can_be_verified_while_threads_write_and_checkpoints_come_and_go() {
    let disk = SimDisk::new();
    let engine = engine(&disk);
    let (done, was_verified) = (AtomicBool::new(false), AtomicBool::new(false));
    let last = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let _ends = Ends(&done);
            for raw in 1.. {
                put(&engine, raw, &format!("key {}", raw % 50), &[raw as u8; 700]);
                if raw % 3 == 0 {
                    engine.prepare_segment().unwrap();
                }
                if raw % 40 == 0 {
                    flush(&engine, raw).unwrap();
                    if raw >= 600 && was_verified.load(Ordering::Acquire) {
                        return raw;
                    }
                }
            }
            unreachable!("numbers do not end")
        });
        scope.spawn(|| {
            while !done.load(Ordering::Acquire) {
                engine.verify().unwrap();
                was_verified.store(true, Ordering::Release);
            }
        });
        writer.join().unwrap()
    });
    let checked = engine.verify().unwrap();
    assert_eq!(checked.tables, last / 40);
    drop(engine);
    let (engine, key) = (self::engine(&disk), format!("key {}", last % 50));
    assert_eq!(get(&engine, last, &key).unwrap(), [last as u8; 700]);
}

/// The background check reads one table after the other, skips those longer than its limit, and
/// finds damage.
#[test]
fn tables_are_checked_in_turn() {
    let disk = SimDisk::new();
    let engine = engine(&disk);
    assert_eq!(engine.scrub_next(u64::MAX).unwrap(), (0, false));
    for raw in 1..=3 {
        put(&engine, raw, &format!("key {raw}"), &[7; 500]);
        flush(&engine, raw).unwrap();
    }
    let bytes = |path: &PathBuf| disk.read_file(path).unwrap().len() as u64;
    let tables = tables(&disk);
    assert_eq!(engine.scrub_next(10).unwrap(), (bytes(&tables[0]), false));
    for turn in [0, 1, 2, 0] {
        assert_eq!(engine.scrub_next(u64::MAX).unwrap(), (bytes(&tables[turn]), true));
    }
    disk.flip_bit(&tables[2], 40, 1).unwrap();
    engine.scrub_next(u64::MAX).unwrap();
    let found = engine.scrub_next(u64::MAX);
    assert_matches!(found, Err(Error::Damaged { path, .. }) if path == tables[2]);
    engine.scrub_next(u64::MAX).unwrap();
}

/// It read the head of each value, while no compaction ran on its thread.
#[test]
fn the_background_check_of_a_table_does_not_read_each_large_value() {
    let disk = SimDisk::new();
    let engine = engine(&disk);
    (1..=300).for_each(|raw| _ = put(&engine, raw, &format!("key {raw}"), &[7; 5000]));
    flush(&engine, 300).unwrap();
    assert_eq!(engine.verify().unwrap().value_files, 1);
    let table = tables(&disk)[0].file_stem().unwrap().to_str().unwrap().parse().unwrap();
    disk.count_reads(true);
    let before = disk.operations();
    engine.scrub(table).unwrap();
    assert!(disk.operations() - before < 50, "{} reads", disk.operations() - before);
}
