//! What compactions and caches do with the memory and the disk.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use base::KeyRange;
use env::{Disk, OpenMode, SeededRandom, SimDisk};
use storage::compaction::CompactionOptions;
use storage::memtable::Direction;
use storage::{Compacted, Engine, EngineOptions, MemoryOptions, Value, Visit};

use crate::engine::{PATH, flush, get, load, options, put, ts, write};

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

/// Each flush and each bulk load gave it new work, so it ended only when the writers did.
#[test]
fn a_compaction_by_hand_ends_while_writes_go_on() {
    for is_bulk in [false, true] {
        let compaction = CompactionOptions::for_flush_bytes(16 << 10);
        let options = EngineOptions { compaction, ..options() };
        let engine = Engine::open(Arc::new(SimDisk::new()), Path::new(PATH), options).unwrap().0;
        let (engine, mut raw) = (Arc::new(engine), 0);
        let mut write_all = |prefix: &str| {
            let keys = (0..100).map(|key| format!("{prefix}{key:03}"));
            if is_bulk && prefix == "c" {
                raw += 1;
                load(&engine, raw, keys, &[7; 100]);
            } else {
                for key in keys {
                    raw += 1;
                    write(&engine, raw, &key, Value::Put(&[raw as u8; 100]));
                }
                flush(&engine, raw).unwrap();
            }
            engine.collect(ts(raw));
        };
        ["a", "b", "a", "b"].into_iter().for_each(&mut write_all);
        let begun = engine.begin_by_hand();
        let step = || engine.compact_by_hand(begun, |_| ControlFlow::Continue(())).unwrap();
        let ends = (0..20).any(|_| {
            write_all("c");
            step() == Compacted::Nothing
        });
        assert!(ends);
        let stats = engine.stats();
        let last = stats.levels.last().unwrap();
        // The first load overlaps nothing, and goes to the last level at once.
        assert_eq!(
            (last.level > 0, last.entries),
            (true, if is_bulk { 300 } else { 200 }),
            "{stats:?}"
        );
    }
}

/// The table could not have been rewritten on a full disk.
#[test]
fn the_reserve_holds_a_table_that_is_longer_than_new_ones() {
    let (disk, memory) = (SimDisk::new(), MemoryOptions::of_budget(4 << 20));
    let open = |table_bytes| {
        let compaction = CompactionOptions { table_bytes, ..options().compaction };
        let options = EngineOptions { compaction, memory, ..options() };
        Arc::new(Engine::open(Arc::new(disk.clone()), Path::new(PATH), options).unwrap().0)
    };
    let (engine, mut random, mut value) = (open(1 << 20), SeededRandom::new(1), [0; 1000]);
    let mut writer = engine.bulk_write();
    for key in 0..5000 {
        value.fill_with(|| random.next_u64() as u8);
        writer.add(format!("a{key:04}").as_bytes(), &value).unwrap();
    }
    engine.add_bulk(&mut writer.finish().unwrap(), ts(1)).unwrap();
    drop(engine);
    let engine = open(64 << 10);
    put(&engine, 2, "b", b"");
    flush(&engine, 2).unwrap();
    let reserve = disk.open(&Path::new(PATH).join("RESERVE"), OpenMode::Read).unwrap();
    assert!(reserve.len().unwrap() >= 1 << 20);
}

/// Each flush writes the names of all tables, so with tables of one length it got ever slower.
#[test]
fn tables_get_longer_in_a_database_that_is_large_beside_its_memtables() {
    let compaction = CompactionOptions::for_flush_bytes(1 << 10);
    let options = EngineOptions { compaction, ..options() };
    let engine = Engine::open(Arc::new(SimDisk::new()), Path::new(PATH), options).unwrap().0;
    let (engine, mut random, mut value) = (Arc::new(engine), SeededRandom::new(1), [0; 1000]);
    let tables = || engine.stats().levels.iter().map(|level| level.tables).sum::<u64>();
    let compact = || engine.compact_next(0, |_| ControlFlow::Continue(())).unwrap();
    let mut writer = engine.bulk_write();
    for key in 0..6000 {
        value.fill_with(|| random.next_u64() as u8);
        writer.add(format!("a{key:04}").as_bytes(), &value).unwrap();
    }
    engine.add_bulk(&mut writer.finish().unwrap(), ts(1)).unwrap();
    let loaded = tables();
    assert!(loaded < 1000, "{loaded}");
    for raw in 2..62 {
        write(&engine, raw, &format!("b{raw:02}"), Value::Put(&value));
        flush(&engine, raw).unwrap();
        while compact() != Compacted::Nothing {}
        assert_eq!(engine.debt_bytes(), 0);
    }
    assert!(tables() < loaded + 20, "{} after {loaded}", tables());
    assert_eq!(get(&engine, 61, "b02").unwrap(), value);
}
