//! Flushes, compactions and bulk loads beside each other, and what they leave to readers.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use base::{KeyRange, Timestamp};
use env::{CrashMode, SeededRandom, SimDisk};
use storage::compaction::{CompactionOptions, END_OF_TIME_MS};
use storage::memtable::Direction;
use storage::{Compacted, Engine, EngineOptions, Error, MemoryOptions, Result, Value, Visit};

use crate::engine::{PATH, engine, flush, get, load, options, put, tables, ts, write};

fn engine_with(disk: &SimDisk, options: EngineOptions) -> Arc<Engine> {
    Arc::new(Engine::open(Arc::new(disk.clone()), Path::new(PATH), options).unwrap().0)
}

fn compact(engine: &Engine, now_ms: u64) -> Result<Compacted> {
    engine.compact_next(now_ms, |_| ControlFlow::Continue(()))
}

/// Returns the number of rows with a prefix, and the reads of the disk that a scan has taken.
fn scan(disk: &SimDisk, pin: &storage::ReadPin, prefix: &str, direction: Direction) -> (u64, u64) {
    disk.count_reads(true);
    let (before, mut rows) = (disk.operations(), 0);
    let mut scan = pin.rows(KeyRange::prefix(prefix.as_bytes()), direction);
    let count = |_: &[u8], _: Timestamp, _: &[u8]| {
        rows += 1;
        Visit::Next
    };
    assert!(scan.visit(count).unwrap());
    (rows, disk.operations() - before)
}

#[test]
fn a_memtable_that_was_sealed_before_a_bulk_load_is_flushed_after_it() {
    let disk = SimDisk::new();
    let engine = engine(&disk);
    write(&engine, 5, "a", Value::Put(b"1"));
    engine.seal(ts(5));
    load(&engine, 9, ["b".to_string()].into_iter(), b"2");
    assert!(engine.flush_next(ts(9)).unwrap());
    assert_eq!((get(&engine, 9, "a"), get(&engine, 9, "b")), (Some("1".into()), Some("2".into())));
}

/// Otherwise a transaction whose record is gone seems never to have been committed.
#[test]
fn the_past_stays_given_up_after_expired_records_were_dropped() {
    let disk = SimDisk::new();
    let compaction = CompactionOptions { expires_records: true, ..options().compaction };
    let engine = engine_with(&disk, EngineOptions { compaction, ..options() });
    let key = [&[base::key::RECORD][..], &1_u64.to_be_bytes()].concat();
    write(&engine, 2, std::str::from_utf8(&key).unwrap(), Value::Put(b""));
    flush(&engine, 2).unwrap();
    engine.collect(ts(9));
    assert_eq!(compact(&engine, 0).unwrap(), Compacted::Something);
    assert_eq!(tables(&disk).len(), 0);
    let engine = crate::engine::engine(&disk.crash(CrashMode::LoseUnsynced));
    assert!(engine.pin_at(ts(2)).is_err());
}

/// With rising keys they stayed for ever, and took more space than small rows.
#[test]
fn tables_of_records_with_an_anchor_go_once_those_have_expired() {
    let disk = SimDisk::new();
    let engine = engine(&disk);
    for (anchor, start) in [(b'a', 7), (b'b', 1_u64)] {
        let key = [&[0, anchor][..], &start.to_be_bytes(), &[0; 16]].concat();
        let at = u64::from(anchor - b'a') + 8;
        write(&engine, at, std::str::from_utf8(&key).unwrap(), Value::Put(b""));
    }
    flush(&engine, 9).unwrap();
    for (watermark, done, left) in [(7, Compacted::Nothing, 1), (10, Compacted::Something, 0)] {
        engine.collect(ts(watermark));
        assert_eq!(compact(&engine, 0).unwrap(), done);
        assert_eq!(compact(&engine, 0).unwrap(), Compacted::Nothing);
        assert_eq!(tables(&disk).len(), left);
    }
    let engine = crate::engine::engine(&disk.crash(CrashMode::LoseUnsynced));
    assert!(engine.pin_at(ts(7)).is_err());
}

#[test]
fn filters_and_indexes_of_loaded_tables_stay_within_the_budget() {
    const BUDGET: usize = 2 << 20;
    const ROWS: u64 = 600_000;
    let memory = MemoryOptions::of_budget(BUDGET);
    let engine = engine_with(&SimDisk::new(), EngineOptions { memory, ..options() });
    load(&engine, 1, (0..ROWS).map(|row| format!("{row:06}")), b"");
    for row in (0..ROWS).step_by(500) {
        assert!(get(&engine, 1, &format!("{row:06}")).is_some());
    }
    engine.balance_caches();
    let stats = engine.stats();
    assert!(stats.metadata_bytes < memory.cache_bytes / 3 * 2, "{}", stats.metadata_bytes);
    let caches = stats.block_cache.capacity_bytes + stats.row_cache.bytes;
    assert!(caches as usize + stats.metadata_bytes <= memory.cache_bytes, "{caches}");
}

#[test]
fn a_reverse_scan_does_not_read_what_is_deleted_below_its_range() {
    let disk = SimDisk::new();
    let engine = engine(&disk);
    write(&engine, 1, "a", Value::Put(b""));
    for raw in 2..30_000 {
        write(&engine, raw, &format!("a{raw:05}"), Value::Tombstone);
    }
    write(&engine, 30_000, "b", Value::Put(b""));
    flush(&engine, 30_000).unwrap();
    for (at, rows) in [(30_000, 1), (1, 0)] {
        let found = scan(&disk, &engine.pin_at(ts(at)).unwrap(), "b", Direction::Reverse);
        assert!(found.0 == rows && found.1 <= 3, "rows and reads: {found:?}");
    }
}

#[test]
fn a_scan_does_not_read_later_loads_behind_its_range() {
    let disk = SimDisk::new();
    let engine = engine(&disk);
    for raw in 1..20 {
        load(&engine, raw, [format!("{raw:02}")].into_iter(), b"");
    }
    let found = scan(&disk, &engine.pin_at(ts(1)).unwrap(), "01", Direction::Forward);
    assert!(found.0 == 1 && found.1 <= 2, "rows and reads: {found:?}");
}

#[test]
fn a_damaged_table_does_not_keep_others_from_being_compacted() {
    let disk = SimDisk::new();
    let compaction = CompactionOptions::for_flush_bytes(64 << 10);
    let engine = engine_with(&disk, EngineOptions { compaction, ..options() });
    let (mut random, mut raw) = (SeededRandom::new(1), 0);
    let mut overwrite = |prefix: &str, rounds| {
        for _ in 0..rounds {
            for row in 0..100 {
                raw += 1;
                let value: Vec<u8> = (0..300).map(|_| random.below(256) as u8).collect();
                write(&engine, raw, &format!("{prefix}{row:03}"), Value::Put(&value));
            }
            engine.collect(ts(raw));
            flush(&engine, raw).unwrap();
        }
    };
    for prefix in ["a", "m", "z"] {
        overwrite(prefix, 1);
        while compact(&engine, END_OF_TIME_MS).unwrap() == Compacted::Something {}
    }
    let damaged = tables(&disk).remove(0);
    let mut bytes = disk.read_file(&damaged).unwrap();
    bytes[100] ^= 1;
    disk.write_file(&damaged, &bytes).unwrap();
    overwrite("a", 30);
    overwrite("z", 15);
    let is_damage = |done| matches!(done, Err(Error::Damaged { path, .. }) if path == damaged);
    let before = tables(&disk).len();
    assert!(is_damage(compact(&engine, 1)));
    while compact(&engine, 2).unwrap() == Compacted::Something {}
    assert!(tables(&disk).len() + 10 < before, "{} of {before}", tables(&disk).len());
    assert!(is_damage(compact(&engine, END_OF_TIME_MS)), "asked for by hand");
    assert!(is_damage(compact(&engine, 60 * 60 * 1000)), "tried again later");
}

/// The deletions stayed in the memtable until the watermark had moved by ten minutes.
#[test]
fn a_tight_disk_has_deletions_flushed_once_the_watermark_stands_behind_them() {
    for is_tight in [false, true] {
        let disk = SimDisk::new();
        let engine = engine(&disk);
        let mut random = SeededRandom::new(1);
        let value = Vec::from_iter((0..300 << 10).map(|_| random.below(256) as u8));
        put(&engine, 1, "large", &value);
        flush(&engine, 1).unwrap();
        write(&engine, 2, "large", Value::Tombstone);
        put(&engine, 3, "hold", b"2");
        if is_tight {
            disk.set_capacity_bytes(disk.allocated_bytes() + (1 << 20));
        }
        engine.look_after_disk(&|| ());
        engine.collect(ts(2));
        let looks = [(); 3].map(|()| engine.keeps_deleted_space(ts(3)).unwrap());
        assert_eq!(looks, [false, is_tight, false]);
    }
}
