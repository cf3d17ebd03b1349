//! Regression tests, one for each bug found in recovery, the release of log segments and
//! checkpoints.

use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use base::{KeyRange, Timestamp, checksum};
use env::{CrashMode, Disk, SeededRandom, SimDisk};
use storage::batch::encode_batch;
use storage::compaction::CompactionOptions;
use storage::memtable::Direction;
use storage::table::TableOptions;
use storage::wal::{Lsn, WalOptions};
use storage::{
    Compacted, Engine, EngineOptions, Error, MemoryOptions, Place, Recovery, Result, Value, Visit,
};

pub(crate) const PATH: &str = "db";

pub(crate) fn options() -> EngineOptions {
    EngineOptions {
        create: true,
        owner: "test".into(),
        new_id: [7; 16],
        hash_seed: 7,
        wal: WalOptions { segment_bytes_min: 8 << 10, segment_bytes_max: 8 << 10, spares_max: 1 },
        table: TableOptions::default(),
        memory: MemoryOptions::of_budget(64 << 20),
        compaction: CompactionOptions::for_flush_bytes(1 << 20),
        log_bytes_max: 64 << 20,
    }
}

fn open(disk: &SimDisk) -> Result<(Engine, Recovery)> {
    Engine::open(Arc::new(disk.clone()), Path::new(PATH), options())
}

pub(crate) fn engine(disk: &SimDisk) -> Arc<Engine> {
    Arc::new(open(disk).unwrap().0)
}

pub(crate) fn ts(raw: u64) -> Timestamp {
    Timestamp::from_raw(raw)
}

/// Commits one write as the shard does, without making it durable; returns the positions of its
/// record in the log.
pub(crate) fn write(engine: &Engine, raw: u64, key: &str, value: Value<'_>) -> (Lsn, Lsn) {
    let payload = encode_batch([(key.as_bytes(), value)].into_iter(), 100);
    let crc = checksum::of(&[&payload]);
    let (begin, end, memtable) = engine.append(ts(raw - 1), ts(raw), &payload, crc).unwrap();
    assert!(memtable.pin_writer().insert(key.as_bytes(), ts(raw), value));
    (begin, end)
}

/// Seals the memtable after the last commit in it.
fn seal(engine: &Engine, raw: u64) {
    engine.seal(ts(raw));
}

/// Flushes the sealed memtables up to a visible timestamp.
fn flush_sealed(engine: &Engine, raw: u64) -> Result<()> {
    while engine.flush_next(ts(raw))? {}
    Ok(())
}

/// Writes everything up to the last commit to tables.
pub(crate) fn flush(engine: &Engine, raw: u64) -> Result<()> {
    seal(engine, raw);
    flush_sealed(engine, raw)
}

/// As [`write`], durably.
fn put(engine: &Engine, raw: u64, key: &str, value: &[u8]) -> Lsn {
    let (_, end) = write(engine, raw, key, Value::Put(value));
    sync(engine, end).unwrap();
    end
}

fn sync(engine: &Engine, position: Lsn) -> Result<()> {
    engine.sync_to_then(position, &|| ())
}

pub(crate) fn get(engine: &Arc<Engine>, raw: u64, key: &str) -> Option<Vec<u8>> {
    let found = engine.pin_at(ts(raw)).unwrap().get(key.as_bytes()).unwrap();
    found.map(|(_, value)| value.to_vec())
}

fn segments(disk: &SimDisk) -> Vec<String> {
    disk.list(&Path::new(PATH).join("wal")).unwrap()
}

pub(crate) fn tables(disk: &SimDisk) -> Vec<PathBuf> {
    let names = disk.list(&Path::new(PATH).join("tables")).unwrap();
    names.into_iter().map(|name| Path::new(PATH).join("tables").join(name)).collect()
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
    assert!(matches!(engine.verify(), Err(Error::Damaged { path: found, .. }) if found == path));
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
    assert!(matches!(engine.verify(), Err(Error::Damaged { path, .. }) if path == live));
    drop(engine);
    assert!(matches!(open(&disk), Err(Error::Damaged { path, .. }) if path == live));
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
    assert!(matches!(found, Err(Error::Damaged { path, .. }) if path == tables[2]));
    engine.scrub_next(u64::MAX).unwrap();
}

#[test]
fn what_was_written_to_each_level_adds_up() {
    let compaction = CompactionOptions::for_flush_bytes(1 << 10);
    let options = EngineOptions { compaction, ..options() };
    let engine = Engine::open(Arc::new(SimDisk::new()), Path::new(PATH), options).unwrap().0;
    let engine = Arc::new(engine);
    let mut compacted = 0;
    for round in 1..=40 {
        for key in 0..50 {
            put(&engine, round * 100 + key, &format!("k{key:03}"), &[round as u8; 100]);
        }
        flush(&engine, round * 100 + 49).unwrap();
        while engine.compact_next(0, |_| ControlFlow::Continue(())).unwrap() != Compacted::Nothing {
            compacted += 1;
        }
    }
    let stats = engine.stats();
    assert!(compacted > 0 && stats.compactions > 0, "{stats:?}");
    let written: u64 = stats.levels.iter().map(|level| level.written_bytes).sum();
    let lowest = stats.levels.last().unwrap();
    assert!(lowest.level > 0 && lowest.written_bytes > 0, "{stats:?}");
    // Levels that are now empty are missing in the statistics.
    let all = stats.flushed_bytes + stats.compaction_written_bytes;
    let has_all = stats.levels.iter().any(|level| level.level == 0);
    assert!(if has_all { written == all } else { written < all }, "{stats:?}");
    let parts: f64 =
        stats.levels.iter().filter_map(|level| stats.level_space_amplification(level)).sum();
    assert!((parts - stats.space_amplification().unwrap()).abs() < 0.01, "{stats:?}");
    assert!(stats.level_write_amplification(lowest).unwrap() > 0.0);
}

/// Data that is only read ends up in one run, however little of it is new.
#[test]
fn what_costs_readers_much_is_compacted_without_a_write() {
    let compaction = CompactionOptions::for_flush_bytes(64 << 10);
    let options = EngineOptions { compaction, ..options() };
    let engine = Engine::open(Arc::new(SimDisk::new()), Path::new(PATH), options).unwrap().0;
    let engine = Arc::new(engine);
    let compact = || engine.compact_next(0, |_| ControlFlow::Continue(())).unwrap();
    for key in 0..2000 {
        put(&engine, key + 1, &format!("k{key:04}"), &[7; 100]);
    }
    flush(&engine, 2000).unwrap();
    while compact() != Compacted::Nothing {}
    for key in 0..200 {
        put(&engine, 2001 + key, &format!("k{:04}", 10 * key), &[8; 100]);
    }
    flush(&engine, 2200).unwrap();
    assert_eq!(compact(), Compacted::Nothing);
    assert!(!engine.costs_readers());
    let scan = || {
        let pin = engine.pin_at(ts(2200)).unwrap();
        let mut rows = 0;
        let mut scan = pin.rows(KeyRange::all(), Direction::Forward);
        scan.visit(|_, _, value| {
            rows += usize::from(value == [7; 100]) + 10_000 * usize::from(value == [8; 100]);
            Visit::Next
        })
        .unwrap();
        assert_eq!(rows, 1800 + 200 * 10_000);
    };
    let mut scans = 0;
    while !engine.costs_readers() {
        scan();
        scans += 1;
        assert!(scans < 10_000);
    }
    (0..20 * scans).for_each(|_| scan());
    while compact() != Compacted::Nothing {}
    let levels = engine.stats().levels;
    assert_eq!(levels.len(), 1, "{levels:?}");
    scan();
}

/// It held the view in which it began: up to three memtables beyond the budget.
#[test]
fn a_compaction_keeps_no_memtable_in_memory() {
    let compaction = CompactionOptions::for_flush_bytes(1 << 20);
    let memory = MemoryOptions::of_budget(64 << 20);
    let options = EngineOptions { compaction, memory, log_bytes_max: 8 << 20, ..options() };
    let engine = Engine::open(Arc::new(SimDisk::new()), Path::new(PATH), options).unwrap().0;
    let engine = Arc::new(engine);
    for raw in 1..=400 {
        put(&engine, raw, &format!("k{:03}", raw % 200), &[7; 2000]);
        if raw % 200 == 0 {
            flush(&engine, raw).unwrap();
        }
    }
    engine.collect(ts(400));
    let nothing = storage::batch::encode_batch(std::iter::empty(), 0);
    let appended = engine.append(ts(400), ts(401), &nothing, base::checksum::of(&[&nothing]));
    let memtable = Arc::downgrade(&appended.unwrap().2);
    let compacted = engine.compact_next(u64::MAX, |_| {
        flush(&engine, 401).unwrap();
        assert!(memtable.upgrade().is_none());
        ControlFlow::Break(())
    });
    assert_eq!(compacted.unwrap(), Compacted::Stopped);
}

/// Point reads shift the memory for caches to rows, and scans shift it back to blocks.
#[test]
fn the_memory_for_caches_goes_to_what_is_read() {
    let disk = SimDisk::new();
    let options = EngineOptions { memory: MemoryOptions::of_budget(4 << 20), ..options() };
    let (engine, _) = Engine::open(Arc::new(disk), Path::new(PATH), options).unwrap();
    let engine = Arc::new(engine);
    const ROWS: u64 = 30_000;
    for raw in 1..=ROWS {
        write(&engine, raw, &format!("{raw:05}"), Value::Put(&[7; 100]));
    }
    flush(&engine, ROWS).unwrap();
    let caches = || {
        let stats = engine.stats();
        (stats.row_cache, stats.block_cache.capacity_bytes)
    };
    let (rows, blocks_before) = caches();
    assert_eq!(rows.bytes, 0);
    let pin = engine.pin_newest(|| ts(ROWS));
    for raw in 1..=ROWS {
        assert!(pin.get(format!("{raw:05}").as_bytes()).unwrap().is_some());
    }
    engine.balance_caches();
    let (rows, blocks) = caches();
    assert!(rows.bytes > rows.capacity_bytes / 8 * 7, "{rows:?}");
    assert!(rows.evictions > 0, "{rows:?}");
    assert!(blocks_before > blocks + rows.bytes / 2, "{blocks_before} {blocks} {rows:?}");

    // Evicted rows are still found, in the tables. The test changes to scans in the middle of a
    // measurement, whose result is then meaningless.
    for raw in (1..=ROWS).step_by(7) {
        let found = get(&engine, ROWS, &format!("{raw:05}"));
        assert_eq!(found.as_deref(), Some(&[7; 100][..]), "{raw}");
    }
    let mut random = SeededRandom::new(1);
    for _ in 0..40 {
        for _ in 0..1_000 {
            let range = KeyRange::prefix(format!("{:03}", random.below(300)).as_bytes());
            pin.rows(range, Direction::Forward).visit(|_, _, _| Visit::Next).unwrap();
        }
        engine.balance_caches();
    }
    let (rows, blocks) = caches();
    assert!(blocks > blocks_before / 4 * 3, "{blocks_before} {blocks} {rows:?}");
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
    assert!(matches!(engine.append(ts(60), ts(61), b"", 0), Err(Error::ReadOnly { .. })));
    let target = Path::new("copy");
    assert!(matches!(engine.checkpoint(target, [1; 16]), Err(Error::ReadOnly { .. })));
    flush(&engine, 60).unwrap();
    assert_eq!(engine.compact_next(0, |_| ControlFlow::Continue(())).unwrap(), Compacted::Nothing);
    engine.close().unwrap();
    let disk_below: Arc<dyn Disk> = Arc::new(disk.clone());
    let plan = storage::repair::plan(&disk_below, Path::new(PATH), "test").unwrap();
    assert!(!plan.is_needed(), "{plan:?}");
    drop((engine, other));
    assert!(bytes() == before, "something was written");
}

#[test]
fn versions_come_in_pieces_that_are_cut_anywhere() {
    let disk = SimDisk::new();
    let engine = engine(&disk);
    let mut random = SeededRandom::new(5);
    // One key has most of the versions, as a counter would; they lie in tables and memtables.
    let mut all = Vec::new();
    for raw in 1..=400 {
        let key = if random.below(3) > 0 { "hot".into() } else { format!("k{}", random.below(30)) };
        let value = (random.below(8) > 0).then(|| format!("{raw}"));
        let written = value.as_ref().map_or(Value::Tombstone, |value| Value::Put(value.as_bytes()));
        write(&engine, raw, &key, written);
        all.push((key, raw, value));
        match random.below(40) {
            0 => flush(&engine, raw).unwrap(),
            1 => seal(&engine, raw),
            _ => {}
        }
    }
    for (oldest, through) in [(0, 400), (150, 390), (399, 400), (400, 400)] {
        let seen_at_oldest = |key: &str| {
            let before = all.iter().filter(|row| row.0 == key && row.1 <= oldest);
            before.map(|row| row.1).max()
        };
        let mut expected = all.clone();
        expected.retain(|(key, raw, value)| {
            *raw > oldest && *raw <= through || seen_at_oldest(key) == Some(*raw) && value.is_some()
        });
        expected.sort_by(|a, b| (&a.0, b.1).cmp(&(&b.0, a.1)));
        let pin = engine.pin_at(ts(oldest)).unwrap();
        let mut found = Vec::new();
        let mut next = Some(Place::before("".into()));
        while let Some(from) = next {
            let mut room = random.below(20);
            let visited = pin.versions(&from, None, ts(through), |key, ts, value| {
                if room == 0 {
                    room = 1;
                    return Visit::StopBefore;
                }
                let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
                found.push((text(key), ts.raw(), value.as_put().map(text)));
                room -= 1;
                if room == 0 { Visit::Stop } else { Visit::Next }
            });
            next = visited.unwrap();
        }
        assert_eq!(found, expected, "from {oldest} through {through}");
    }
}

/// An old shard lies before young ones, or its snapshot is read while it is written.
#[test]
fn versions_that_are_too_new_are_passed_once_and_only_within_the_range() {
    let disk = SimDisk::new();
    let engine = engine(&disk);
    let mut random = SeededRandom::new(7);
    let mut noise = || (0..500).map(|_| random.below(256) as u8).collect::<Vec<_>>();
    write(&engine, 1, "a", Value::Put(b"old"));
    for raw in 2..2000 {
        write(&engine, raw, &format!("b{raw:04}"), Value::Put(&noise()));
    }
    flush(&engine, 1999).unwrap();
    // More of them, between those of the table.
    for raw in 2000..4000 {
        write(&engine, raw, &format!("b{:04}+{raw}", raw % 2000 / 8 * 8), Value::Put(b"new"));
    }
    let pin = engine.pin_at(ts(1)).unwrap();
    disk.count_reads(true);
    let reads_until = |end: &'static str| {
        let (before, mut keys) = (disk.operations(), Vec::new());
        let next =
            pin.versions(&Place::before("a".into()), Some(&end.into()), ts(1), |key, _, _| {
                keys.push(key.to_vec());
                Visit::Next
            });
        assert_eq!((next.unwrap(), keys), (None, vec![b"a".to_vec()]));
        disk.operations() - before
    };
    let (near, far) = (reads_until("b"), reads_until("c"));
    assert!(near <= 3, "{near} reads for one row");
    assert!(far <= 20, "{far} reads for a megabyte");
}

#[test]
fn changes_are_the_difference_between_two_moments() {
    let disk = SimDisk::new();
    let engine = engine(&disk);
    let mut random = SeededRandom::new(6);
    let mut all: Vec<(String, u64, Option<String>)> = Vec::new();
    for raw in 1..=400 {
        let key = format!("k{:02}", random.below(60));
        let value = (random.below(4) > 0).then(|| format!("{raw}"));
        let written = value.as_ref().map_or(Value::Tombstone, |value| Value::Put(value.as_bytes()));
        write(&engine, raw, &key, written);
        all.push((key, raw, value));
        match random.below(40) {
            0 => flush(&engine, raw).unwrap(),
            1 => seal(&engine, raw),
            _ => {}
        }
    }
    for (after, read_at) in [(0, 400), (0, 90), (200, 400), (150, 390), (399, 400), (400, 400)] {
        let pin = engine.pin_at(ts(read_at)).unwrap();
        let mut newest = std::collections::BTreeMap::new();
        for (key, raw, value) in all.iter().filter(|row| row.1 <= read_at) {
            newest.insert(key.clone(), (*raw, value.clone()));
        }
        newest.retain(|key, (raw, value)| {
            *raw > after && (after > 0 || value.is_some()) && ("k05".."k55").contains(&&**key)
        });
        let mut found = Vec::new();
        let mut range = KeyRange::from("k05".."k55");
        loop {
            // In pieces that are cut anywhere.
            let mut room = 1 + random.below(20);
            let next = pin.changes(&range, ts(after), &mut usize::MAX.clone(), |key, ts, value| {
                let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
                found.push((text(key), (ts.raw(), value.as_put().map(text))));
                room -= 1;
                if room == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            });
            assert_eq!(next.unwrap(), None);
            match found.last() {
                Some((last, _)) if room == 0 => {
                    range.start = base::range::successor(last.as_bytes())
                }
                _ => break,
            }
        }
        assert_eq!(found, newest.into_iter().collect::<Vec<_>>(), "after {after} at {read_at}");
    }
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
