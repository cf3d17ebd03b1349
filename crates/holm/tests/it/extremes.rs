//! Options with the numbers that programs write for "none" and "no limit".

use std::sync::Arc;

use env::{ManualClock, SimDisk};
use holm::{CompactionOptions, Environment, KeyspaceOptions, Options, TableOptions};

/// Writes, flushes and compacts a leveled keyspace and a tiered one, and reads them.
fn check(options: Options, what: &str) {
    let (disk, clock) = (SimDisk::new(), Arc::new(ManualClock::new(1000)));
    disk.set_capacity_bytes(64 << 20);
    let environment = Environment { disk: Arc::new(disk), clock, seed: 1, has_background: false };
    let db = options.large_values(1000).open_in(environment, "db").unwrap();
    let tiered = db.keyspace_with("tiered", KeyspaceOptions::new().tiered()).unwrap();
    let keyspaces = [db.keyspace("leveled").unwrap(), tiered];
    for round in 0..4 {
        for keyspace in &keyspaces {
            (0..8).for_each(|key| _ = db.put(keyspace, [key], [round; 1200]).unwrap());
        }
        db.flush().unwrap();
        db.maintain();
    }
    db.compact().unwrap();
    assert_eq!(db.stats().engine.debt_bytes, 0, "{what}: writers would be slowed for good");
    for keyspace in &keyspaces {
        assert_eq!(db.get(keyspace, [7]).unwrap().unwrap()[..], [3; 1200], "{what}");
    }
}

/// Some of these ended the threads that flush and compact.
#[test]
fn a_database_works_with_each_option_at_either_end() {
    let fields: [fn(&mut CompactionOptions, u64); 14] = [
        |it, to| it.table_bytes = to,
        |it, to| it.flush_bytes = to,
        |it, to| it.base_bytes = to,
        |it, to| it.multiplier = to,
        |it, to| it.l0_share_percent = to,
        |it, to| it.l0_runs_max = to as usize,
        |it, to| it.l0_pieces = to,
        |it, to| it.garbage_percent = to,
        |it, to| it.small_values_bytes = to,
        |it, to| it.values_garbage_percent = to,
        |it, to| it.age_ms = to,
        |it, to| it.grandparent_tables_max = to,
        |it, to| it.tiered_runs_max = to as usize,
        |it, to| it.tiered_space_percent = to,
    ];
    let small = || Options::new().segment_bytes(16 << 10, 64 << 10);
    for end in [0, u64::MAX] {
        for (number, set) in fields.iter().enumerate() {
            let mut compaction = CompactionOptions::for_flush_bytes(1 << 10);
            set(&mut compaction, end);
            eprintln!("field {number} is {end}");
            check(small().compaction(compaction), &format!("field {number} is {end}"));
        }
        let fields: [fn(&mut TableOptions, u64); 5] = [
            |it, to| it.block_bytes = to as usize,
            |it, to| it.index_block_bytes = to as usize,
            |it, to| it.restart_interval = to as usize,
            |it, to| it.filter_bits_per_key = to as usize,
            |it, to| it.value_file_bytes = to,
        ];
        for (number, set) in fields.iter().enumerate() {
            let mut table = TableOptions::default();
            set(&mut table, end);
            check(small().table(table), &format!("field {number} of tables is {end}"));
        }
        check(small().memtable_bytes(end as usize), "memtables");
        check(small().log_bytes(end), "the log");
        check(small().segment_bytes(0, end), "segments");
    }
}
