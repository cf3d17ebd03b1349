//! What a database does while nothing is written.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use env::{CrashMode, ManualClock, SeededRandom, SimDisk};
use holm::{Db, Environment, Keyspace, KeyspaceOptions, Options};

struct World {
    disk: SimDisk,
    clock: Arc<ManualClock>,
    db: Db,
    rows: Keyspace,
}

impl World {
    fn new(retention_s: u64) -> World {
        World::on(SimDisk::new(), Options::new().retention(Duration::from_secs(retention_s)))
    }

    fn on(disk: SimDisk, options: Options) -> World {
        let clock = Arc::new(ManualClock::new(1_800_000_000_000));
        let environment = Environment {
            disk: Arc::new(disk.clone()),
            clock: clock.clone(),
            seed: 7,
            has_background: false,
        };
        let db = options.open_in(environment, "db").unwrap();
        let rows = db.keyspace("rows").unwrap();
        World { disk, clock, db, rows }
    }

    /// Lets time pass, with the background's work every second.
    fn wait(&self, seconds: u64) {
        for _ in 0..seconds {
            self.clock.advance(1000);
            self.db.maintain();
        }
    }

    fn put(&self, value_bytes: usize, count: u32) {
        self.put_each(value_bytes, 0..count);
    }

    fn put_each(&self, value_bytes: usize, numbers: impl IntoIterator<Item = u32>) {
        // The values cannot be compressed.
        let mut random = SeededRandom::new(7);
        let mut txn = self.db.begin();
        for number in numbers {
            let words = (0..value_bytes.div_ceil(8)).map(|_| random.next_u64().to_le_bytes());
            txn.put(&self.rows, number.to_be_bytes(), words.flatten().collect::<Vec<u8>>())
                .unwrap();
        }
        txn.commit().unwrap();
    }

    /// Flushes and waits; returns the bytes that compactions have read meanwhile.
    fn merged_within(&self, seconds: u64) -> u64 {
        let before = self.db.stats().engine.compaction_read_bytes;
        self.db.flush().unwrap();
        self.wait(seconds);
        self.db.stats().engine.compaction_read_bytes - before
    }

    /// Deletes rows, or replaces them with short ones.
    fn shorten(&self, are_deleted: bool, numbers: impl IntoIterator<Item = u32>) {
        if !are_deleted {
            return self.put_each(8, numbers);
        }
        for number in numbers {
            self.db.delete(&self.rows, number.to_be_bytes()).unwrap();
        }
    }

    fn table_bytes(&self) -> u64 {
        let engine = self.db.stats().engine;
        engine.table_bytes() + engine.values.bytes
    }

    /// Returns the length of all files of the log.
    fn log_bytes(&self) -> u64 {
        let files = self.disk.files().into_iter();
        let segments = files.filter(|(path, _)| path.extension().is_some_and(|it| it == "wal"));
        segments.map(|(_, bytes)| bytes).sum()
    }
}

#[test]
fn deleted_space_comes_back_after_the_retention_though_nothing_is_written() {
    for (value_bytes, count) in [(64 << 10, 64), (500, 8_000)] {
        let world = World::new(60);
        world.put(value_bytes, count);
        world.db.flush().unwrap();
        world.wait(10);
        let before = world.table_bytes();
        world.db.transact(|txn| txn.delete_range(&world.rows, ..)).unwrap();
        world.wait(50);
        assert!(world.table_bytes() >= before, "the past can be read until then");
        world.wait(30);
        let left = world.table_bytes();
        assert!(left < before / 100, "{left} of {before} bytes are left");
    }
}

#[test]
fn what_was_written_and_deleted_within_one_memtable_leaves_the_log() {
    let world = World::new(60);
    for _ in 0..10 {
        world.put(1 << 20, 1);
    }
    assert!(world.db.stats().engine.log_bytes > 8 << 20);
    world.wait(90);
    assert_eq!(world.db.stats().engine.log_bytes, 0);
}

#[test]
fn what_only_writers_need_is_given_back_after_half_a_minute() {
    let world = World::new(0);
    for count in [20_000, 20_000, 2_000] {
        world.put(500, count);
        // A row at the other end, so that these lie above all others.
        world.db.put(&world.rows, 19_999_u32.to_be_bytes(), "last").unwrap();
        world.db.flush().unwrap();
        world.wait(1);
    }
    world.put(500, 1_000);
    world.db.flush().unwrap();
    let state = || {
        let is_segment =
            |(path, _): &(PathBuf, u64)| path.extension().is_some_and(|it| it == "wal");
        (
            world.db.stats().engine.levels.len(),
            world.disk.files().into_iter().filter(is_segment).count(),
        )
    };
    world.wait(25);
    let (levels, segments) = state();
    assert_eq!(levels, 2);
    world.wait(10);
    assert!(state().0 == 1 && state().1 < segments, "{:?} of {segments} segments", state());
}

#[test]
fn the_log_shrinks_to_its_shortest_segment_and_no_crash_on_the_way_loses_a_row() {
    let options = || Options::new().segment_bytes(8 << 10, 64 << 10);
    let written = || {
        let world = World::on(SimDisk::new(), options());
        for number in 0..100_u32 {
            world.db.put(&world.rows, number.to_be_bytes(), [7; 1000]).unwrap();
        }
        world.wait(25);
        world
    };
    let world = written();
    let (bytes, begin) = (world.log_bytes(), world.disk.operations());
    world.wait(10);
    assert!(bytes > 128 << 10 && world.log_bytes() == 8 << 10, "{bytes}, {}", world.log_bytes());
    for stop in begin..=world.disk.operations() {
        let world = written();
        world.disk.stop_at(stop);
        world.wait(10);
        for mode in [CrashMode::LoseUnsynced, CrashMode::KeepUnsynced] {
            let World { disk, db, rows, .. } = World::on(world.disk.crash(mode), options());
            db.put(&rows, "later", "1").unwrap();
            let World { db, rows, .. } = World::on(disk.crash(CrashMode::LoseUnsynced), options());
            assert_eq!(db.snapshot().scan(&rows, ..).count(), 101, "stopped at {stop}, {mode:?}");
        }
    }
}

/// Returns a database after a burst of 8 MiB, whose log is made of spare segments now.
fn after_a_burst() -> World {
    let options = Options::new().retention(Duration::from_secs(1)).memtable_bytes(16 << 20);
    let world = World::on(SimDisk::new(), options.segment_bytes(64 << 10, 256 << 10));
    world.wait(2);
    (0..256).for_each(|number| world.put_each(32 << 10, [number]));
    world.db.flush().unwrap();
    assert!(world.log_bytes() > 4 << 20, "{}", world.log_bytes());
    world
}

#[test]
fn the_spare_segments_of_a_burst_go_with_its_deleted_rows() {
    let world = after_a_burst();
    world.db.transact(|txn| txn.delete_range(&world.rows, ..)).unwrap();
    world.wait(10);
    assert!(world.log_bytes() < 1 << 20, "{}", world.log_bytes());
}

/// Each write began the wait for the rest anew.
#[test]
fn only_fast_writes_keep_the_spare_segments_of_a_burst() {
    for (value_bytes, are_kept) in [(100, false), (50 << 10, true)] {
        let world = after_a_burst();
        for number in 0..40 {
            world.put_each(value_bytes, [1000 + number]);
            world.wait(1);
        }
        assert_eq!(world.log_bytes() > 4 << 20, are_kept, "{}", world.log_bytes());
    }
}

/// Its segment was used again, and stayed for good if the writes ended while it was the next one.
#[test]
fn the_long_segment_of_a_large_commit_goes_whenever_the_writes_end() {
    for later in 0..12 {
        let world = World::on(SimDisk::new(), Options::new().segment_bytes(32 << 10, 64 << 10));
        world.put(1 << 20, 1);
        for _ in 0..later {
            world.put(20 << 10, 1);
            world.db.flush().unwrap();
            world.wait(1);
        }
        world.wait(40);
        assert!(world.log_bytes() < 256 << 10, "{} after {later}", world.log_bytes());
    }
}

/// The size was looked at before its rows were there, and next after much more log.
#[test]
fn a_commit_that_overfills_the_memtable_is_flushed_with_the_next_one() {
    let world = World::on(SimDisk::new(), Options::new().memtable_bytes(1 << 20));
    world.put(1 << 20, 4);
    world.put(8, 1);
    world.wait(1);
    assert!(world.table_bytes() > 4 << 20, "{}", world.table_bytes());
}

#[test]
fn an_idle_database_with_nothing_to_reclaim_writes_nothing() {
    let world = World::new(60);
    world.put(500, 4_000);
    world.db.flush().unwrap();
    world.put(500, 10);
    // Data that has waited for long is compacted once.
    world.wait(1_500);
    let operations = world.disk.operations();
    world.wait(3_000);
    assert_eq!(world.disk.operations(), operations);
}

/// Without a retention, each overwritten row is garbage at once. A flush for every second's worth
/// would write more than it frees.
#[test]
fn a_database_that_is_written_to_is_not_flushed_early() {
    let world = World::new(0);
    world.put(500, 4_000);
    world.db.flush().unwrap();
    let flushes = || world.db.stats().engine.flushes;
    let before = flushes();
    for _ in 0..300 {
        world.put(500, 20);
        world.wait(1);
    }
    assert_eq!(flushes(), before);
}

#[test]
fn large_values_keep_less_garbage_and_less_reserve_after_half_a_minute() {
    let world = World::new(0);
    let reserve = || {
        let file = env::Disk::open(&world.disk, "db/RESERVE".as_ref(), env::OpenMode::Read);
        file.unwrap().len().unwrap()
    };
    for count in [400, 300] {
        world.put(64 << 10, count);
        world.db.flush().unwrap();
        world.wait(1);
    }
    assert!(world.table_bytes() > 700 << 16, "less than half is garbage");
    world.wait(40);
    assert!(world.table_bytes() < 500 << 16, "{}", world.table_bytes());
    let before = reserve();
    world.db.transact(|txn| txn.delete_range(&world.rows, ..)).unwrap();
    world.wait(60);
    assert!(reserve() <= before / 4, "{} of {before}", reserve());
}

/// Their entries were too few for a merge, and the average of the values too small.
#[test]
fn a_few_huge_values_among_small_rows_go_once_they_are_replaced() {
    for place in ["the same table", "the last level", "level 0"] {
        let (world, huge) = (World::new(60), [1, 7001, 19_001]);
        let settle = || world.db.flush().map(|()| world.wait(700)).unwrap();
        world.put(200, 20_000);
        if place == "level 0" {
            settle();
        }
        world.put_each(5000, (0..20_000).step_by(200));
        world.put_each(1 << 20, huge);
        if place != "the same table" {
            settle();
        }
        world.put_each(20, huge);
        settle();
        let bytes = world.db.stats().engine.values.bytes;
        assert!(bytes < 600_000, "{bytes} with the old values in {place}");
    }
}

/// Each merge of tombstones wore further files, and all tables were rewritten for those.
#[test]
fn tables_are_not_rewritten_again_and_again_for_deleted_values() {
    let options = Options::new().retention(Duration::from_secs(10)).memtable_bytes(256 << 10);
    let world = World::on(SimDisk::new(), options);
    let numbers: Vec<u32> = (0..10_000).map(|it| it * 7919 % 10_000 * 2).collect();
    for some in numbers.chunks(10) {
        world.put_each(4096, some.iter().copied());
        world.put_each(800, some.iter().map(|it| it + 1));
    }
    world.wait(15);
    for (_, number) in numbers.iter().enumerate().filter(|(at, _)| at % 10 > 0) {
        world.db.delete(&world.rows, number.to_be_bytes()).unwrap();
    }
    world.db.flush().unwrap();
    let before = world.db.stats().engine;
    world.wait(25);
    let after = world.db.stats().engine;
    let times = (after.compaction_read_bytes - before.compaction_read_bytes) / before.table_bytes();
    assert!(after.values.bytes < before.values.bytes / 3 && times < 4, "{times} times");
}

/// Returns a database with 3,000 rows of 2 KB in one run. Their numbers are even. The `huge` ones
/// have 256 KiB.
fn settled(options: Options, is_tiered: bool, huge: &[u32]) -> World {
    let options = options.retention(Duration::from_secs(10)).memtable_bytes(1 << 20);
    let mut world = World::on(SimDisk::new(), options);
    if is_tiered {
        world.rows = world.db.keyspace_with("tiered", KeyspaceOptions::new().tiered()).unwrap();
    }
    world.put_each(2000, (0..6000).step_by(2));
    world.put_each(256 << 10, huge.iter().copied());
    world.merged_within(20);
    world.db.compact().unwrap();
    world
}

const HUGE: [u32; 8] = [1, 801, 1601, 2401, 3201, 4001, 4801, 5601];

/// All tables were rewritten for each handful.
#[test]
fn a_few_deletions_all_over_wait_for_more() {
    let world = settled(Options::new(), false, &[]);
    let bytes = world.table_bytes();
    for step in [400, 100] {
        world.shorten(true, (0..6000).step_by(step));
        let read = world.merged_within(20);
        assert!(read < bytes / 4, "{read} of {bytes}");
    }
    world.shorten(true, (0..6000).step_by(20));
    world.merged_within(20);
    assert!(world.table_bytes() < bytes * 92 / 100, "{} of {bytes}", world.table_bytes());
}

/// Huge rows in tables stayed, and above value files each change caused a merge.
#[test]
fn a_few_changes_cause_a_merge_only_if_they_hit_huge_rows() {
    for (large_from, is_tiered, are_deleted) in [
        (4096, false, true),
        (4096, false, false),
        (1 << 20, false, true),
        (1 << 20, true, true),
        (4096, true, false),
    ] {
        let world = settled(Options::new().large_values(large_from), is_tiered, &HUGE);
        let (before, seconds) = (world.table_bytes(), if are_deleted { 20 } else { 620 });
        let case = format!("{large_from} {is_tiered} {are_deleted}");
        world.shorten(are_deleted, (0..6000).step_by(400));
        let read = world.merged_within(seconds);
        assert!(read < before / 4, "{case}: {read} of {before}");
        world.shorten(are_deleted, HUGE);
        world.merged_within(seconds);
        let freed = before.saturating_sub(world.table_bytes());
        assert!(freed > 7 << 18, "{case}: {freed}");
    }
}

/// The new entries were too short for a merge, and too few of them were tombstones.
#[test]
fn long_rows_give_their_space_back_if_short_ones_replace_them() {
    for (is_tiered, are_deleted) in [(false, false), (false, true), (true, false)] {
        let world = settled(Options::new(), is_tiered, &[]);
        let before = world.table_bytes();
        if are_deleted {
            world.db.transact(|txn| txn.delete_range(&world.rows, ..)).unwrap();
        }
        // One table of a tiered tree has them all, which are more than are looked up.
        world.put_each(8, (0..6000).filter(|it| is_tiered || (it % 2 == 1) == are_deleted));
        world.put_each(8, (1..6000).step_by(10));
        world.merged_within(700);
        assert!(world.table_bytes() < before / 10, "{} of {before}", world.table_bytes());
    }
}

#[test]
fn short_rows_between_long_ones_are_looked_up_once_and_cause_no_merge() {
    let world = settled(Options::new(), false, &[]);
    world.put_each(8, (1..6000).step_by(2));
    assert!(world.merged_within(700) < world.table_bytes() / 4);
    let looked_up = || world.db.stats().engine.table_reads.filter_negatives;
    let before = looked_up();
    assert_eq!((world.merged_within(3 * 3600), looked_up()), (0, before));
    assert!(before > 2000, "{before}");
}

/// Only the newest version of a key was looked at, which never passed the retention.
#[test]
fn a_key_that_is_written_again_and_again_gives_its_large_value_back() {
    let world = World::new(60);
    world.put(256 << 10, 8);
    world.db.flush().unwrap();
    for _ in 0..70 {
        world.put(8, 8);
        world.wait(20);
    }
    assert!(world.table_bytes() < 256 << 10, "{}", world.table_bytes());
}

#[test]
fn keys_that_could_not_be_looked_up_are_tried_again_later() {
    let world = settled(Options::new(), false, &HUGE);
    world.shorten(true, HUGE);
    world.merged_within(1);
    let mut tables = world.disk.files();
    tables
        .retain(|(path, bytes)| path.extension().is_some_and(|it| it == "table") && *bytes < 2000);
    let flip = || tables.iter().for_each(|(path, _)| world.disk.flip_bit(path, 20, 0).unwrap());
    let values_after = |seconds| {
        world.wait(seconds);
        world.db.stats().engine.values.bytes >> 18
    };
    flip();
    assert_eq!(values_after(20), 8);
    assert!(world.db.stats().damage.is_some());
    flip();
    assert_eq!([values_after(20), values_after(600)], [8, 0]);
}

/// They replace a fifth of the long rows, and one of three is looked up.
#[test]
fn a_sample_of_many_short_rows_stands_for_all() {
    let world = settled(Options::new(), true, &[]);
    let before = world.table_bytes();
    world.put_each(8, (0..6000).step_by(10).chain(6000..17_000));
    world.merged_within(20);
    assert!(world.table_bytes() < before * 11 / 10, "their own length is no reason for a merge");
    world.wait(600);
    assert!(world.table_bytes() < before * 9 / 10, "{} of {before}", world.table_bytes());
}

/// One version after the hold kept all those of its table.
#[test]
fn compacting_by_hand_frees_what_was_overwritten_before_a_hold() {
    for value_bytes in [2000, 20_000] {
        let world = World::new(60);
        (0..50).for_each(|_| world.put(value_bytes, 10));
        let held = world.db.snapshot().timestamp();
        world.db.hold("late", held, None).unwrap();
        world.put(8, 10);
        world.db.flush().unwrap();
        world.wait(100);
        let before = world.table_bytes();
        world.db.compact().unwrap();
        assert!(world.table_bytes() < before / 10, "{} of {before}", world.table_bytes());
        let then = world.db.at(held).unwrap().get(&world.rows, 9u32.to_be_bytes()).unwrap();
        assert_eq!(then.map(|value| value.len()), Some(value_bytes));
    }
}
