//! Runs plans on a simulated disk: checks answers, failures, and stopping.

use std::assert_matches;
use std::ops::ControlFlow;
use std::path::Path;

use base::Timestamp;
use env::SimDisk;
use proptest::prelude::*;

use crate::compaction::{
    Choice, CompactionOptions, Failed, InProgress, PROGRESS_BYTES, Plan, Progress, RunOptions,
    Shape, Sweeps, ValuesShape, flush_plan, pick, run, write, write_keys,
};
use crate::directory::FileId;
use crate::iterator::{Merge, RunCursor};
use crate::manifest::{Edit, TableMeta};
use crate::table::{TableOptions, key_hash};
use crate::version::fixture::{self, Fixture, Versions, position};
use crate::version::{Run, TreeId};
use crate::{Error, Result};

fn small() -> CompactionOptions {
    CompactionOptions {
        table_bytes: 400,
        flush_bytes: 800,
        base_bytes: 3000,
        l0_runs_max: 3,
        ..CompactionOptions::for_flush_bytes(800)
    }
}

fn run_options(watermark: u64) -> RunOptions {
    RunOptions {
        watermark: Timestamp::from_raw(watermark),
        // About half of the values lie in value files.
        table: TableOptions {
            separate_from: Some(12),
            value_file_bytes: 120,
            ..fixture::options()
        },
        coldest_table: None,
        expires_records: false,
        read_bytes: 1 << 20,
        progress_bytes: PROGRESS_BYTES,
    }
}

fn proceed(_: crate::compaction::Progress) -> ControlFlow<()> {
    ControlFlow::Continue(())
}

/// Compacts until no compaction is due.
fn settle(fixture: &mut Fixture, watermark: u64) {
    for step in 0.. {
        assert!(step < 1000, "compaction does not come to an end");
        let shape = Shape::from(&fixture.version);
        let at = Timestamp::from_raw(watermark);
        let edit = match pick(&shape, &small(), &InProgress::default(), at, 0) {
            Choice::Nothing => break,
            Choice::Move(plan) => plan.edit(true),
            Choice::Drop(plan) => plan.edit(false),
            Choice::Merge(plan) => {
                let version = fixture.version.clone();
                let create = |kind| Ok(fixture.create(kind));
                let done = run(&plan, &version, &run_options(watermark), create, proceed);
                done.unwrap().edit
            }
        };
        fixture.apply(&edit);
        assert_eq!(fixture.version.check_invariants(), Ok(()));
    }
}

/// Sweeps until no table is left for that.
fn sweep(sweeps: &mut Sweeps, fixture: &mut Fixture, watermark: u64) {
    let (at, none) = (Timestamp::from_raw(watermark), InProgress::default());
    for _ in 0..=fixture.version.tables().count() {
        let (version, shape) = (fixture.version.clone(), Shape::from(&fixture.version));
        let Some(plan) = &sweeps.next(&shape, &small(), &none, at, fixture.next) else { return };
        let create = |kind| Ok(fixture.create(kind));
        let done = run(plan, &version, &run_options(watermark), create, proceed);
        fixture.apply(&done.unwrap().edit);
        assert_eq!(fixture.version.check_invariants(), Ok(()));
    }
    panic!("each table is swept once");
}

/// Flushes versions into the fixture's tree.
fn flush(fixture: &mut Fixture, versions: &Versions, watermark: u64) -> Edit {
    flush_with(&small(), fixture, versions, watermark)
}

fn flush_with(
    options: &CompactionOptions,
    fixture: &mut Fixture,
    versions: &Versions,
    watermark: u64,
) -> Edit {
    // A table takes the place of the memtable.
    let mut memtable = Fixture::new();
    memtable.add_run(versions, 1);
    let run: Run = memtable.version.tree(TreeId::DEFAULT).unwrap().runs()[0].clone();
    let shape = Shape::from(&fixture.version);
    let plan = flush_plan(&shape, TreeId::DEFAULT, fixture.next, options);
    let cursor = Merge::new(vec![RunCursor::new(run)]);
    let done =
        write(&plan, cursor, &run_options(watermark), |kind| Ok(fixture.create(kind)), proceed);
    done.unwrap().edit
}

fn histories() -> impl Strategy<Value = Vec<(Versions, u64)>> {
    let value = prop::option::weighted(0.7, prop::collection::vec(any::<u8>(), 0..30));
    let writes = prop::collection::vec((0..40u8, value), 1..30);
    prop::collection::vec((writes, 0..40u64), 1..12).prop_map(|flushes| {
        let mut ts = 0;
        let mut number = |(key, value)| {
            ts += 1;
            (position(&[b'k', key], ts), value)
        };
        let flushes = flushes.into_iter();
        flushes.map(|(writes, lag)| (writes.into_iter().map(&mut number).collect(), lag)).collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn answers_stay_the_same_whatever_is_compacted(history in histories()) {
        let mut fixture = Fixture::new();
        let (mut all, mut sweeps) = (Versions::new(), Sweeps::default());
        let mut watermark = 0;
        for (versions, lag) in &history {
            all.extend(versions.clone());
            watermark = watermark.max((all.len() as u64).saturating_sub(*lag));
            let edit = flush(&mut fixture, versions, watermark);
            fixture.apply(&edit);
            if lag % 4 == 0 {
                // A hold keeps the watermark where it is, perhaps inside of tables.
                for now_ms in [0, u64::MAX] {
                    sweeps.look_at(Timestamp::from_raw(watermark), now_ms);
                }
            }
            if lag % 2 == 0 {
                sweep(&mut sweeps, &mut fixture, watermark);
            }
            settle(&mut fixture, watermark);
            for key in 0..40 {
                let key = [b'k', key];
                for ts in watermark..=all.len() as u64 {
                    let expected = all.range(position(&key, ts)..).next();
                    let expected = expected.filter(|((found, _), _)| *found == key);
                    let expected =
                        expected.and_then(|((_, ts), value)| Some((!ts, value.clone()?)));
                    let at = Timestamp::from_raw(ts);
                    let found = fixture.version.get(&key, key_hash(&key), at).unwrap();
                    let found =
                        found.and_then(|found| Some((found.ts.raw(), found.value?.to_vec())));
                    prop_assert_eq!(found, expected);
                }
            }
            // Each file is either live or in the graveyard.
            for file in fixture.version.graveyard().drain() {
                fixture.disk.remove_file(file);
            }
            let live = fixture.version.tables().count() + fixture.version.values().iter().count();
            prop_assert_eq!(fixture.disk.files().len(), live);
            // At most half of the bytes in value files are garbage.
            let values = Shape::from(&fixture.version).values;
            let bytes: u64 = values.iter().map(|file| file.bytes).sum();
            let garbage: u64 = values.iter().map(ValuesShape::garbage_bytes).sum();
            prop_assert!(2 * garbage <= bytes, "{} of {} bytes are garbage", garbage, bytes);
        }
    }
}

trait RemoveFile {
    fn remove_file(&self, file: FileId);
}

impl RemoveFile for SimDisk {
    fn remove_file(&self, file: FileId) {
        env::Disk::remove(self, Path::new("tables").join(file.name()).as_ref()).unwrap();
    }
}

/// Two runs of the same keys, and the plan to merge them.
fn two_runs() -> (Fixture, Choice) {
    let mut fixture = Fixture::new();
    for ts in 1..=4u64 {
        let versions: Versions =
            (0..60u8).map(|key| (position(&[b'k', key], ts), Some(vec![1; 20]))).collect();
        fixture.add_run(&versions, 1);
    }
    let shape = Shape::from(&fixture.version);
    let choice = pick(&shape, &small(), &InProgress::default(), Timestamp::MAX, 0);
    (fixture, choice)
}

#[test]
fn a_run_that_is_stopped_names_the_files_it_made() {
    let (mut fixture, choice) = two_runs();
    let Choice::Merge(plan) = choice else {
        panic!("{choice:?}");
    };
    let version = fixture.version.clone();
    let before = fixture.next;
    let mut calls = 0;
    let options = RunOptions { progress_bytes: 500, ..run_options(9) };
    let stop = |_| {
        calls += 1;
        if calls == 8 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    let failed = run(&plan, &version, &options, |kind| Ok(fixture.create(kind)), stop).unwrap_err();
    let Failed { error: None, created } = failed else {
        panic!("{failed:?}");
    };
    assert_eq!(calls, 8);
    assert!(created.len() > 1);
    let numbers: Vec<u64> = created.iter().map(|file| file.number).collect();
    assert_eq!(numbers, (before..fixture.next).collect::<Vec<_>>());
}

#[test]
fn a_run_that_fails_names_the_files_it_made() {
    let (mut fixture, choice) = two_runs();
    let Choice::Merge(plan) = choice else {
        panic!("{choice:?}");
    };
    let version = fixture.version.clone();
    let before = fixture.next;
    // Creating the third file fails.
    let create = |kind| -> Result<_> {
        if fixture.next - before == 2 {
            let cause = std::io::ErrorKind::StorageFull.into();
            return Err(Error::io("tables/x".as_ref(), "create")(cause));
        }
        Ok(fixture.create(kind))
    };
    let failed = run(&plan, &version, &run_options(9), create, proceed).unwrap_err();
    assert!(matches!(failed.error, Some(Error::DiskFull { .. })), "{failed:?}");
    assert_eq!(failed.created, [FileId::table(before), FileId::values(before + 1)]);
    // Reading from the disk fails.
    let (mut fixture, _) = two_runs();
    let version = fixture.version.clone();
    let at = fixture.disk.operations() + 5;
    fixture.disk.fail_at(at, std::io::ErrorKind::Other);
    let failed = run(&plan, &version, &run_options(9), |kind| Ok(fixture.create(kind)), proceed);
    assert_matches!(failed.unwrap_err().error, Some(Error::Io { .. }));
}

#[test]
fn outputs_are_cut_by_length_and_by_the_grandparents() {
    let (mut fixture, choice) = two_runs();
    let mut plan = choice.plan().unwrap().clone();
    let version = fixture.version.clone();
    let mut tables = |plan: &Plan| {
        let done =
            run(plan, &version, &run_options(9), |kind| Ok(fixture.create(kind)), proceed).unwrap();
        assert_eq!((done.entries_read, done.entries_written), (240, 60));
        done.edit.added
    };
    plan.cut_bytes = 1 << 20;
    assert_eq!(tables(&plan).len(), 1);
    plan.cut_keys = vec![b"k\x0a".to_vec().into(), b"k\x14".to_vec().into()];
    let cut = tables(&plan);
    let firsts: Vec<u8> = cut.iter().map(|table| table.first_key()[1]).collect();
    assert_eq!(firsts, [0, 0x0a, 0x14]);
    plan.cut_keys.clear();
    plan.cut_bytes = 800;
    assert!(tables(&plan).len() >= 2);
    plan.cut_bytes = 1000;
    plan.grandparents = (1..60).map(|key| (vec![b'k', key].into(), 100)).collect();
    plan.grandparent_bytes_max = 1000;
    assert!(tables(&plan).len() >= 4);
}

/// The bytes since the last report were computed as less than zero: the thread panicked, or paused
/// for ever.
#[test]
fn the_progress_of_a_compaction_may_begin_again() {
    let at = |read_bytes| Progress { read_bytes, ..Progress::default() };
    let mut last = 0;
    let read = [at(10), at(25), at(5), at(8)].map(|progress| progress.read_since(&mut last));
    assert_eq!(read, [10, 15, 0, 3]);
}

/// A tiny table would wait in level 0, and be merged later instead of moved.
#[test]
fn a_flush_does_not_end_with_a_tiny_table() {
    let key = |key| (position(&[b'k', key], 1), Some(vec![7; 30]));
    let versions: Versions = (0..190).map(key).collect();
    let entries = |keys_max| {
        let (mut fixture, mut memtable) = (Fixture::new(), Fixture::new());
        memtable.add_run(&versions, 1);
        let run: Run = memtable.version.tree(TreeId::DEFAULT).unwrap().runs()[0].clone();
        let shape = Shape::from(&fixture.version);
        let mut plan = flush_plan(&shape, TreeId::DEFAULT, 1, &small());
        (plan.cut_bytes, plan.cut_keys) = (4000, Vec::new());
        let (cursor, options) = (Merge::new(vec![RunCursor::new(run)]), run_options(1));
        let create = |kind| Ok(fixture.create(kind));
        let done = write_keys(&plan, cursor, keys_max, &options, create, proceed).unwrap();
        done.edit.added.iter().map(|table| table.entries).collect::<Vec<_>>()
    };
    assert_eq!((entries(usize::MAX), entries(versions.len())), (vec![89, 89, 12], vec![89, 101]));
}

/// Keys that rose in two places were written three times, and those in one place once.
#[test]
fn no_table_lies_across_a_place_where_keys_are_appended() {
    let row = |ts: u64| {
        let key = [&[(ts % 3) as u8][..], &ts.to_be_bytes()].concat();
        (position(&key, ts), Some(vec![7]))
    };
    let check = |tables: &[TableMeta]| {
        assert_eq!(tables.iter().map(|table| table.entries).sum::<u64>(), 5999);
        assert!(tables.iter().all(|table| table.first_key()[0] == table.last_key()[0]));
    };
    check(&flush(&mut Fixture::new(), &(1..6000).map(row).collect(), 0).added);
    // Also if tables have grown far beyond a flush, and in merges of flushes too short to see it.
    let grown = CompactionOptions { table_bytes: 32 << 20, ..small() };
    check(&flush_with(&grown, &mut Fixture::new(), &(1..6000).map(row).collect(), 0).added);
    let mut fixture = Fixture::new();
    for times in [1..2000, 2000..4000, 4000..6000] {
        let edit = flush_with(&grown, &mut fixture, &times.map(row).collect(), 0);
        fixture.apply(&edit);
    }
    let (version, none) = (fixture.version.clone(), InProgress::default());
    let merge = pick(&Shape::from(&version), &grown, &none, Timestamp::ZERO, 0);
    let create = |kind| Ok(fixture.create(kind));
    check(
        &run(merge.plan().unwrap(), &version, &run_options(0), create, proceed).unwrap().edit.added,
    );
}

/// With a commit every 15 s, all tables were swept after each of them, for nothing.
#[test]
fn a_watermark_that_stands_in_a_table_again_and_again_has_to_stand_longer_each_time() {
    let (mut fixture, mut sweeps) = (Fixture::new(), Sweeps::default());
    let rows = (0..100).map(|key| (position(&[b'k', key], 1), Some(vec![7])));
    let commit = (position(&[b'k', 0], 2), Some(vec![8]));
    let deletes = (1..5).map(|key| (position(&[b'k', key], 50), None));
    for versions in [rows.collect(), deletes.chain([commit]).collect()] {
        let edit = flush(&mut fixture, &versions, 0);
        fixture.apply(&edit);
    }
    let mut is_swept = |watermark: u64, stands_ms| {
        for now_ms in [0, stands_ms] {
            sweeps.look_at(Timestamp::from_raw(watermark), 15_000 * watermark + now_ms);
        }
        let before = fixture.next;
        sweep(&mut sweeps, &mut fixture, watermark);
        fixture.next > before
    };
    assert_eq!((2..50).filter(|watermark| is_swept(*watermark, 14_000)).count(), 1);
}

#[test]
fn a_sweep_that_fails_lets_others_go_first_and_late_tombstones_count() {
    let (mut fixture, mut sweeps) = (Fixture::new(), Sweeps::default());
    let mut write = |keys: std::ops::Range<u8>, ts, value: Option<Vec<u8>>| {
        let versions = keys.map(|key| (position(&[b'k', key], ts), value.clone())).collect();
        let edit = flush(&mut fixture, &versions, 0);
        fixture.apply(&edit);
    };
    write(0..100, 1, Some(vec![7]));
    write(100..200, 2, Some(vec![7]));
    write(50..150, 3, None);
    let (shape, none) = (Shape::from(&fixture.version), InProgress::default());
    let mut tried = |watermark| {
        let plan = sweeps.next(&shape, &small(), &none, Timestamp::from_raw(watermark), 1000)?;
        Some(plan.inputs[0].number)
    };
    assert_eq!(tried(2), None);
    assert_ne!(tried(9).unwrap(), tried(9).unwrap());
    let rows = |fixture: &Fixture| {
        fixture.version.tables().map(|it| it.meta.entries - it.meta.tombstones).sum::<u64>()
    };
    sweep(&mut sweeps, &mut fixture, 9);
    assert_eq!(rows(&fixture), 100);
    // These were still in a memtable when the watermark passed them.
    let late =
        flush(&mut fixture, &(0..30).map(|key| (position(&[b'k', key], 4), None)).collect(), 9);
    fixture.apply(&late);
    sweep(&mut sweeps, &mut fixture, 9);
    assert_eq!(rows(&fixture), 70);
}
