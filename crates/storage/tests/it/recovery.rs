//! Regression tests, one for each bug found in recovery, the release of log segments and
//! checkpoints.

use std::assert_matches;
use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use env::{CrashMode, Disk, SimDisk};
use storage::{Compacted, Engine, EngineOptions, Error, MemoryOptions, Value};

use crate::engine::{
    PATH, engine, flush, flush_sealed, get, load, open, options, put, seal, sync, tables, ts, write,
};

fn segments(disk: &SimDisk) -> Vec<String> {
    disk.list(&Path::new(PATH).join("wal")).unwrap()
}

/// Returns the calls that a flush of everything makes; the next flush on this disk will make the
/// same.
fn calls_of_flush(disk: &SimDisk) -> Vec<String> {
    let disk = disk.crash(CrashMode::KeepUnsynced);
    let engine = engine(&disk);
    disk.record_trace(true);
    flush(&engine, engine.recovered_timestamp().raw()).unwrap();
    disk.trace()
}

fn position_of(calls: &[String], what: &str) -> u64 {
    let found = calls.iter().position(|call| call.contains(what));
    found.unwrap_or_else(|| panic!("no {what:?} in {calls:#?}")) as u64
}

/// A checkpoint records the current index of the log, including commits in flight. When a crash
/// lost some of those, the next checkpoint found a lower index than the recorded one, and panicked.
#[test]
fn a_checkpoint_goes_on_after_a_crash_took_records_that_the_one_before_had_counted() {
    for seed in 0..40 {
        let disk = SimDisk::new();
        let first = engine(&disk);
        put(&first, 1, "a", b"1");
        seal(&first, 1);
        // Two blocks each, so that a crash can keep one and lose the other.
        write(&first, 2, "b", Value::Put(&[2; 1500]));
        let (_, end) = write(&first, 3, "c", Value::Put(&[3; 1500]));
        flush_sealed(&first, 1).unwrap();
        disk.stop_at(disk.operations());
        sync(&first, end).unwrap_err();

        let disk = disk.crash(CrashMode::Torn(seed));
        let second = engine(&disk);
        flush(&second, second.recovered_timestamp().raw()).unwrap();
        put(&second, 9, "d", b"9");
        flush(&second, 9).unwrap();
        assert_eq!(get(&second, 9, "a").unwrap(), b"1", "seed {seed}");
    }
}

/// A switch of the manifest that failed after the rename had already named the new table on disk.
/// The next flush used the same number, found the file, and removed it after its own failure.
#[test]
fn a_flush_that_failed_half_way_is_not_removed_by_the_next_one() {
    let disk = SimDisk::new();
    let first = engine(&disk);
    put(&first, 1, "a", b"1");
    let sync_of_rename = position_of(&calls_of_flush(&disk), "rename") + 1;
    disk.fail_at(disk.operations() + sync_of_rename, ErrorKind::Other);
    flush(&first, 1).unwrap_err();
    let named = tables(&disk);
    assert_eq!(named.len(), 1);
    for seed in 0..20 {
        let crashed = engine(&disk.crash(CrashMode::Torn(seed)));
        assert_eq!(get(&crashed, 1, "a").unwrap(), b"1", "seed {seed}");
    }
    flush(&first, 1).unwrap();
    assert_eq!(tables(&disk).len(), 2);
    assert!(tables(&disk).contains(&named[0]), "it is left alone");
    drop(first);
    let second = engine(&disk);
    assert_eq!(get(&second, 1, "a").unwrap(), b"1");
    assert_eq!(tables(&disk).len(), 1, "what no manifest names any more goes");
}

/// A checkpoint that failed before the switch left its table, and the next one could not create its
/// own with the same number.
#[test]
fn a_checkpoint_that_failed_before_the_switch_leaves_nothing_and_is_tried_again() {
    let disk = SimDisk::new();
    let engine = engine(&disk);
    put(&engine, 1, "a", b"1");
    let calls = calls_of_flush(&disk);
    let rename = position_of(&calls, "rename");
    for call in 0..rename {
        disk.fail_at(disk.operations() + call, ErrorKind::Other);
        let error = flush(&engine, 1).unwrap_err();
        assert!(matches!(error, Error::Io { .. }), "{}: {error}", calls[call as usize]);
        assert!(tables(&disk).is_empty(), "{}", calls[call as usize]);
    }
    // Also if even the clean-up fails.
    disk.fail_from(disk.operations() + rename - 1, ErrorKind::Other);
    flush(&engine, 1).unwrap_err();
    assert_eq!(tables(&disk).len(), 1);
    disk.heal();
    flush(&engine, 1).unwrap();
    assert_eq!(tables(&disk).len(), 2, "what could not be removed goes at the next opening");
    drop(engine);
    self::engine(&disk);
    assert_eq!(tables(&disk).len(), 1);
}

/// The process died between the rename of the manifest and its sync. The next process read the new
/// manifest and removed the tables that it does not name; then the power failed.
#[test]
fn a_manifest_that_was_never_synced_is_made_durable_before_anything_is_removed() {
    for seed in 0..40 {
        let disk = SimDisk::new();
        let first = engine(&disk);
        put(&first, 1, "a", b"1");
        flush(&first, 1).unwrap();
        put(&first, 2, "a", b"2");
        let sync_of_rename = position_of(&calls_of_flush(&disk), "rename") + 1;
        disk.fail_from(disk.operations() + sync_of_rename, ErrorKind::Other);
        flush(&first, 2).unwrap_err();
        drop(first);
        disk.heal();
        let second = engine(&disk);
        assert_eq!(get(&second, 2, "a").unwrap(), b"2", "seed {seed}");
        let third = engine(&disk.crash(CrashMode::Torn(seed)));
        assert_eq!(get(&third, 2, "a").unwrap(), b"2", "seed {seed}");
    }
}

/// The last write of the log had failed or was not finished when the process died, and its data was
/// only in the page cache. The next process read it, and appended records that depend on it.
#[test]
fn the_end_of_the_log_is_made_durable_before_records_vouch_for_it() {
    for length in [10, 3_000, 7_000, 20_000] {
        let disk = SimDisk::new();
        let first = engine(&disk);
        put(&first, 1, "a", b"1");
        let (_, end) = write(&first, 2, "b", Value::Put(&vec![2; length]));
        disk.fail_at(disk.operations(), ErrorKind::Other);
        sync(&first, end).unwrap_err();
        drop(first);
        let second = engine(&disk);
        let shown = get(&second, 2, "b").is_some();
        put(&second, 3, "c", b"3");
        let third = engine(&disk.crash(CrashMode::LoseUnsynced));
        assert_eq!(get(&third, 3, "c").unwrap(), b"3", "length {length}");
        assert_eq!(get(&third, 3, "b").is_some(), shown, "length {length}");
        third.verify().unwrap();
    }
}

/// The floor rose while a checkpoint waited for its turn: the versions visible at the checkpoint's
/// timestamp had already been trimmed in favour of newer ones, which were not yet on disk.
#[test]
fn a_floor_above_a_checkpoints_timestamp_loses_nothing() {
    let disk = SimDisk::new();
    let first = engine(&disk);
    put(&first, 1, "a", b"1");
    seal(&first, 1);
    write(&first, 2, "a", Value::Put(b"2"));
    write(&first, 3, "b", Value::Put(b"3"));
    first.collect(ts(3));
    flush_sealed(&first, 1).unwrap();
    let second = engine(&disk.crash(CrashMode::LoseUnsynced));
    assert!(get(&second, 3, "a").is_some(), "a durable write is gone");
}

/// A checkpoint released the segment before the current one, whose header was not written yet: a
/// crash then left a log folder without any segment in use.
#[test]
fn a_segment_is_released_only_once_the_next_one_has_begun_on_disk() {
    let disk = SimDisk::new();
    let first = engine(&disk);
    let end = put(&first, 1, "a", &[1; 6_000]);
    seal(&first, 1);
    // Begins the next segment, but only in memory.
    let (begin, _) = write(&first, 2, "b", Value::Put(&[2; 6_000]));
    assert!(begin > end, "behind the record that names the next segment");
    flush_sealed(&first, 1).unwrap();
    for mode in [CrashMode::LoseUnsynced, CrashMode::KeepUnsynced] {
        let second = engine(&disk.crash(mode));
        assert_eq!(get(&second, 1, "a").unwrap(), [1; 6_000], "{mode:?}");
        put(&second, 2, "c", b"2");
    }
    // A later checkpoint releases it.
    let oldest = segments(&disk).remove(0);
    for raw in 3..9 {
        put(&first, raw, "c", &[3; 6_000]);
    }
    flush(&first, 8).unwrap();
    assert!(!segments(&disk).contains(&oldest) || segments(&disk).len() < 4);
}

/// A segment whose removal failed was forgotten, and used space until the next opening.
#[test]
fn a_segment_that_cannot_be_removed_is_tried_again() {
    let disk = SimDisk::new();
    let engine = engine(&disk);
    for raw in 1..=8 {
        put(&engine, raw, "a", &[1; 6_000]);
    }
    let many = segments(&disk).len();
    assert!(many >= 8, "{many}");
    disk.record_trace(true);
    flush(&engine, 8).unwrap();
    let after = segments(&disk).len();
    assert!(after < 4, "{after}");

    for raw in 11..=18 {
        put(&engine, raw, "a", &[1; 6_000]);
    }
    let removal = position_of(&calls_of_flush(&disk), ".wal");
    disk.fail_at(disk.operations() + removal, ErrorKind::Other);
    let error = flush(&engine, 18).unwrap_err();
    assert!(error.to_string().contains(".wal: cannot remove"), "{error}");
    flush(&engine, 18).unwrap();
    assert!(segments(&disk).len() < 4, "{:?}", segments(&disk));
}

/// Markers of earlier clean shutdowns were counted as transactions.
#[test]
fn an_opening_counts_the_transactions_it_replays() {
    let disk = SimDisk::new();
    for opening in 0..4 {
        let (engine, recovery) = open(&disk).unwrap();
        assert_eq!(recovery.replayed, opening, "opening {opening}");
        assert!(recovery.clean);
        put(&engine, opening + 1, "a", b"1");
        engine.close().unwrap();
    }
}

/// The size of the memtable was looked at only after 64 records, however large.
#[test]
fn an_opening_with_little_memory_does_not_keep_all_large_commits() {
    let disk = SimDisk::new();
    let before = engine(&disk);
    (1..=8).for_each(|n| _ = put(&before, n, &format!("{n}"), &vec![n as u8; 1 << 20]));
    let disk = Arc::new(disk.crash(CrashMode::LoseUnsynced));
    let options = EngineOptions { memory: MemoryOptions::of_budget(4 << 20), ..options() };
    let engine = Arc::new(Engine::open(disk, Path::new(PATH), options).unwrap().0);
    assert!(engine.stats().memtable_bytes < 3 << 20, "{:?}", engine.stats());
    assert!((1..=8).all(|n| get(&engine, 8, &format!("{n}")) == Some(vec![n as u8; 1 << 20])));
}

/// It named the watermark, although the last commits below that were only in the log.
#[test]
fn an_opening_that_flushes_names_the_last_commit_in_its_tables() {
    let disk = SimDisk::new();
    let before = engine(&disk);
    put(&before, 1, "first", b"1");
    seal(&before, 1);
    (2..=9).for_each(|n| _ = put(&before, n, &format!("{n}"), &vec![n as u8; 1 << 20]));
    before.collect(ts(9));
    flush_sealed(&before, 9).unwrap();
    let disk = Arc::new(disk.crash(CrashMode::LoseUnsynced));
    let options = EngineOptions { memory: MemoryOptions::of_budget(4 << 20), ..options() };
    let stats = Engine::open(disk, Path::new(PATH), options).unwrap().0.stats();
    assert_eq!(stats.checkpoint_ts, ts(9 - stats.memtable_keys as u64));
    assert!((1..8).contains(&stats.memtable_keys), "{stats:?}");
}

/// They took two locks in opposite orders, and no commit ended from then on.
#[test]
fn statistics_are_read_beside_bulk_loads() {
    let (engine, is_done) = (engine(&SimDisk::new()), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                engine.stats();
            }
        });
        (1..=200).for_each(|n| load(&engine, n, [format!("{n:04}")].into_iter(), b"1"));
        is_done.store(true, Ordering::Relaxed);
    });
    assert_eq!(engine.stats().checkpoint_ts, ts(200));
}

/// Segments are reused after a checkpoint; their old records must never be replayed.
#[test]
fn segments_used_again_never_bring_old_records_back() {
    for seed in 0..30 {
        let disk = SimDisk::new();
        let first = engine(&disk);
        let mut raw = 0;
        for _ in 0..6 {
            for _ in 0..5 {
                raw += 1;
                put(&first, raw, "a", format!("{raw}:{}", "x".repeat(1_500)).as_bytes());
                first.prepare_segment().unwrap();
            }
            flush(&first, raw).unwrap();
        }
        assert!(segments(&disk).len() <= 3, "{:?}", segments(&disk));
        let (_, end) = write(&first, raw + 1, "a", Value::Put(&[9; 5_000]));
        disk.stop_at(disk.operations() + seed % 3);
        let _ = sync(&first, end);
        let second = engine(&disk.crash(CrashMode::Torn(seed)));
        let newest = second.recovered_timestamp().raw();
        assert!(newest == raw || newest == raw + 1, "seed {seed}: {newest}");
        let value = get(&second, raw, "a").unwrap();
        assert!(value.starts_with(format!("{raw}:").as_bytes()), "seed {seed}");
        put(&second, newest + 1, "b", b"after");
        second.verify().unwrap();
    }
}

/// A backup on a read-only file system could be neither read nor verified.
#[test]
fn a_disk_that_takes_no_writes_can_be_read() {
    let disk = SimDisk::new();
    let engine = engine(&disk);
    put(&engine, 1, "table", b"1");
    flush(&engine, 1).unwrap();
    for raw in 2..=60 {
        put(&engine, raw, &format!("log-{raw}"), &[raw as u8; 3000]);
    }
    // The process died in the middle of a write, and left an unfinished file.
    write(&engine, 61, "torn", Value::Put(&[61; 9000]));
    disk.write_file(Path::new(PATH).join("MANIFEST.tmp"), b"new").unwrap();
    let disk = disk.crash(CrashMode::Torn(1));
    let bytes = || {
        let files = disk.files().into_iter();
        files.map(|(path, _)| (disk.read_file(&path).unwrap(), path)).collect::<Vec<_>>()
    };
    let before = bytes();
    disk.fail_from(0, ErrorKind::ReadOnlyFilesystem);
    assert!(open(&disk).is_err());

    // Replay fills several memtables.
    let memory = MemoryOptions { memtable_bytes: 16 << 10, ..options().memory };
    let open = || {
        let options = EngineOptions { memory, ..options() };
        let opened = Engine::open_read_only(Arc::new(disk.clone()), Path::new(PATH), options);
        Arc::new(opened.unwrap().0)
    };
    let (engine, other) = (open(), open());
    for engine in [&engine, &other] {
        assert_eq!(get(engine, 60, "table").unwrap(), b"1");
        for raw in 2..=60 {
            assert_eq!(get(engine, 60, &format!("log-{raw}")).unwrap(), [raw as u8; 3000]);
        }
        engine.verify().unwrap();
    }
    assert_matches!(engine.append(ts(60), ts(61), b"", 0), Err(Error::ReadOnly { .. }));
    let target = Path::new("copy");
    assert_matches!(engine.checkpoint(target, [1; 16]), Err(Error::ReadOnly { .. }));
    flush(&engine, 60).unwrap();
    assert_eq!(engine.compact_next(0, |_| ControlFlow::Continue(())).unwrap(), Compacted::Nothing);
    engine.close().unwrap();
    let disk_below: Arc<dyn Disk> = Arc::new(disk.clone());
    let plan = storage::repair::plan(&disk_below, Path::new(PATH), "test").unwrap();
    assert!(!plan.is_needed(), "{plan:?}");
    drop((engine, other));
    assert!(bytes() == before, "something was written");
}

/// On a full disk a failed flush is repeated with the space that was kept in reserve. If only its
/// last step had failed, which deletes a segment of the log, that took the next memtable, too: the
/// replica had not yet secured the commits in it.
#[test]
fn a_flush_that_a_full_disk_interrupts_takes_one_memtable() {
    let filled = || {
        let disk = SimDisk::new();
        let engine = engine(&disk);
        for raw in 1..=8 {
            put(&engine, raw, "k", &[7; 7 << 10]);
            if raw % 4 == 0 {
                seal(&engine, raw);
            }
        }
        (disk, engine)
    };
    let (disk, engine) = filled();
    disk.record_trace(true);
    assert!(engine.flush_next(ts(8)).unwrap());
    let calls = disk.trace();
    assert!(calls.iter().any(|call| call.contains("remove") && call.contains("wal")), "{calls:#?}");
    for at in 1..=calls.len() as u64 {
        let (disk, engine) = filled();
        disk.fail_at(disk.operations() + at, ErrorKind::StorageFull);
        // It may fail, and then has changed nothing.
        let flushed = engine.flush_next(ts(8)).unwrap_or(false);
        assert_eq!(
            engine.stats().flushes,
            u64::from(flushed),
            "call {at}: {}",
            calls[at as usize - 1]
        );
    }
}

/// With an earlier manifest put back, the opening removed the newer tables and only then refused
/// the log. The right manifest was of no use afterwards.
#[test]
fn an_opening_that_refuses_the_log_leaves_the_tables_that_the_manifest_does_not_name() {
    let disk = SimDisk::new();
    let engine = engine(&disk);
    for raw in 1..=12 {
        put(&engine, raw, &format!("key-{raw}"), &[raw as u8; 20 << 10]);
    }
    let earlier = disk.crash(CrashMode::KeepUnsynced);
    flush(&engine, 12).unwrap();
    let table = &tables(&disk)[0];
    let newer = disk.read_file(table).unwrap();
    earlier.write_file(table, &newer).unwrap();

    let names = segments(&earlier);
    // The small memtable is full, and flushed, before the damage is reached.
    for memtable_bytes in [16 << 10, options().memory.memtable_bytes] {
        let memory = MemoryOptions { memtable_bytes, ..options().memory };
        let open = |disk: &SimDisk| {
            let options = EngineOptions { memory, ..options() };
            Engine::open(Arc::new(disk.clone()), Path::new(PATH), options)
        };
        for (name, is_lost) in
            [(&names[8], false), (&names[8], true), (names.last().unwrap(), true)]
        {
            let disk = earlier.crash(CrashMode::KeepUnsynced);
            let segment = Path::new(PATH).join("wal").join(name);
            if is_lost { disk.remove(&segment) } else { disk.flip_bit(&segment, 9000, 1) }.unwrap();
            assert_matches!(open(&disk).map(drop), Err(Error::Damaged { .. }));
            assert!(disk.read_file(table).is_ok_and(|bytes| bytes == newer), "{name}");
        }
        assert_eq!(open(&earlier.crash(CrashMode::KeepUnsynced)).unwrap().1.orphans, 1);
    }
}
