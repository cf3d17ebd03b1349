//! The memory that a database takes under each kind of workload, counted by the allocator, so that
//! unmetered memory is included.
//!
//! ```text
//!   counted     what the program holds, to the byte        ≤ the budget             each test run
//!   resident    that, and what the allocator cannot        ≤ 1.25 times the budget  scripts/memory
//!               give back, the code, the stacks
//! ```
//!
//! The first needs no threads and no clock, and gives the same figures every time. The second is
//! what the system sees; it takes a real budget and some minutes.

#![allow(clippy::unwrap_used, reason = "the helpers of tests are tests")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use env::{ManualClock, RealDisk, SeededRandom};
use holm::{Db, Durability, Environment, KeyRange, Keyspace, KeyspaceOptions, Options};

/// Counts allocated bytes, and their maximum.
struct Counting;

static LIVE: AtomicUsize = AtomicUsize::new(0);
static PEAK: AtomicUsize = AtomicUsize::new(0);

#[expect(unsafe_code, reason = "an allocator is an unsafe trait")]
// SAFETY: every call is the system allocator's, with the arguments as they came.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let live = LIVE.fetch_add(layout.size(), Ordering::Relaxed) + layout.size();
        PEAK.fetch_max(live, Ordering::Relaxed);
        // SAFETY: the caller keeps the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        LIVE.fetch_sub(layout.size(), Ordering::Relaxed);
        // SAFETY: the block came from `alloc` above, with this layout.
        unsafe { System.dealloc(block, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// The kinds of workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Workload {
    /// New rows in random order, one a commit.
    Fill,
    /// The same, a thousand a commit.
    Batches,
    /// Any row, again and again.
    Overwrite,
    /// Half reads, half writes, of few rows more often than of others.
    ReadsBesideWrites,
    /// Rows are read and written back.
    ReadModifyWrite,
    /// Scans of a hundred rows, and now and then a new one.
    Scans,
    /// Large values, stored apart from their keys, are written and read.
    LargeValues,
    /// Everything deleted, range by range.
    Delete,
}

const WORKLOADS: [Workload; 8] = [
    Workload::Fill,
    Workload::Batches,
    Workload::Overwrite,
    Workload::ReadsBesideWrites,
    Workload::ReadModifyWrite,
    Workload::Scans,
    Workload::LargeValues,
    Workload::Delete,
];

/// Rows, and what is done to them.
struct Run<'a> {
    db: &'a Db,
    rows: &'a Keyspace,
    large: &'a Keyspace,
    /// Number of rows of the usual length that fill the budget.
    count: u64,
    random: SeededRandom,
    value: Vec<u8>,
}

const VALUE_BYTES: usize = 128;
const LARGE_BYTES: usize = 16 << 10;

fn key(n: u64) -> [u8; 16] {
    let mut key = [0; 16];
    // Odd, so that each number has a key of its own.
    key[..8].copy_from_slice(&n.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes());
    key[8..].copy_from_slice(&n.to_be_bytes());
    key
}

impl Run<'_> {
    /// A value that cannot be compressed.
    fn value(&mut self, bytes: usize) -> &[u8] {
        self.value.clear();
        while self.value.len() < bytes {
            self.value.extend_from_slice(&self.random.next_u64().to_le_bytes());
        }
        &self.value
    }

    /// Returns a row; four of five times it is from the same fifth of the rows.
    fn popular(&mut self) -> [u8; 16] {
        let among = if self.random.chance(800) { self.count / 5 } else { self.count };
        key(self.random.below(among))
    }

    fn put(&mut self, key: [u8; 16]) {
        let rows = self.rows.clone();
        let mut txn = self.db.transaction().durability(Durability::None).begin();
        txn.put(&rows, key, self.value(VALUE_BYTES)).unwrap();
        txn.commit().unwrap();
    }

    fn get(&mut self, key: [u8; 16]) {
        self.db.get(self.rows, key).unwrap();
    }

    fn step(&mut self, workload: Workload, n: u64) {
        match workload {
            Workload::Fill => self.put(key(n)),
            Workload::Batches => {
                let mut txn = self.db.transaction().durability(Durability::None).begin();
                for n in n..n + 1_000 {
                    let value = self.value(VALUE_BYTES).to_vec();
                    txn.put(self.rows, key(self.count + n), value).unwrap();
                }
                txn.commit().unwrap();
            }
            Workload::Overwrite => {
                let key = key(self.random.below(self.count));
                self.put(key);
            }
            Workload::ReadsBesideWrites => {
                let key = self.popular();
                if self.random.chance(500) { self.put(key) } else { self.get(key) }
            }
            Workload::ReadModifyWrite => {
                let key = self.popular();
                self.get(key);
                self.put(key);
            }
            Workload::Scans => {
                let from = self.popular();
                assert!(self.db.snapshot().scan(self.rows, &from[..]..).limit(100).count() <= 100);
                if n.is_multiple_of(20) {
                    self.put(key(3 * self.count + n));
                }
            }
            Workload::LargeValues => {
                let key = key(self.random.below(self.count / 100));
                let large = self.large.clone();
                let mut txn = self.db.transaction().durability(Durability::None).begin();
                txn.put(&large, key, self.value(LARGE_BYTES)).unwrap();
                txn.commit().unwrap();
                let key = self::key(self.random.below(self.count / 100));
                self.db.get(&large, key).unwrap();
            }
            Workload::Delete => {
                // A transaction keeps its deletes in memory, so it deletes one part at a time.
                let part = KeyRange::prefix(&[n as u8]);
                self.db.transact(|txn| txn.delete_range(self.rows, part.clone())).unwrap();
            }
        }
    }

    fn steps(&self, workload: Workload) -> (u64, usize) {
        match workload {
            Workload::Fill => (self.count, 1),
            Workload::Batches => (self.count, 1_000),
            Workload::Scans | Workload::LargeValues => (self.count / 50, 1),
            Workload::Delete => (256, 1),
            _ => (self.count / 3, 1),
        }
    }
}

/// Returns a new folder; in memory, if the system supports that and the disk does not matter.
fn folder(name: &str, is_disk: bool) -> PathBuf {
    let memory = PathBuf::from("/dev/shm");
    let is_disk = is_disk || !memory.exists();
    let parent = if is_disk { PathBuf::from(env!("CARGO_TARGET_TMPDIR")) } else { memory };
    let path = parent.join(format!("holm-{name}-{}", std::process::id()));
    let _ = std::fs::remove_dir_all(&path);
    path
}

/// The measurements of one workload, in bytes.
#[derive(Debug)]
struct Found {
    workload: Workload,
    counted: usize,
    resident: usize,
    metered: u64,
}

fn status_bytes(name: &str) -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<usize>().ok());
    kib.unwrap_or(0) << 10
}

fn run_all(db: &Db, budget: usize, each: impl Fn()) -> Vec<Found> {
    let (rows, large) = (db.keyspace("rows").unwrap(), db.keyspace("large").unwrap());
    // More rows than the caches have room for.
    let count = (budget / (VALUE_BYTES + 16)) as u64;
    let random = SeededRandom::new(1);
    let mut run = Run { db, rows: &rows, large: &large, count, random, value: Vec::new() };
    let mut found = Vec::new();
    for workload in WORKLOADS {
        PEAK.store(LIVE.load(Ordering::Relaxed), Ordering::Relaxed);
        let _ = std::fs::write("/proc/self/clear_refs", "5");
        let (steps, stride) = run.steps(workload);
        let mut metered = 0;
        for n in (0..steps).step_by(stride) {
            run.step(workload, n);
            if n % 1_000 == 0 {
                each();
                metered = metered.max(db.stats().engine.memory_bytes());
            }
        }
        let (counted, resident) = (PEAK.load(Ordering::Relaxed), status_bytes("VmHWM"));
        found.push(Found { workload, counted, resident, metered });
        let mib = |bytes: usize| bytes as f64 / (1 << 20) as f64;
        println!(
            "{:20} counted {:6.1}  resident {:6.1}  metered {:6.1} MiB",
            format!("{workload:?}"),
            mib(counted),
            mib(resident),
            mib(metered as usize),
        );
    }
    found
}

/// Returns the memory that a scan of large values in many buckets takes.
fn scan_buckets(db: &Db) -> usize {
    let hashed = db.keyspace_with("hashed", KeyspaceOptions::new().hashed(1024)).unwrap();
    let value = vec![7; 100 << 10];
    (0..500).for_each(|n| _ = db.put(&hashed, key(n), &value).unwrap());
    let before = LIVE.load(Ordering::Relaxed);
    PEAK.store(before, Ordering::Relaxed);
    assert_eq!(db.snapshot().scan(&hashed, ..).limit(10).count(), 10);
    PEAK.load(Ordering::Relaxed) - before
}

/// Returns the memory that it takes to open a log with a segment of 16 MiB, to read and to write.
fn open_long_segment(environment: &Environment, budget: usize) -> usize {
    let path = folder("segment", false);
    let long = Options::new().segment_bytes(16 << 20, 16 << 20);
    let db = long.open_in(environment.clone(), &path).unwrap();
    db.put(&db.keyspace("rows").unwrap(), "a", "1").unwrap();
    db.close().unwrap();
    let before = LIVE.load(Ordering::Relaxed);
    PEAK.store(before, Ordering::Relaxed);
    for options in [Options::new().memory(budget).read_only(), Options::new().memory(budget)] {
        options.open_in(environment.clone(), &path).unwrap().close().unwrap();
    }
    std::fs::remove_dir_all(&path).unwrap();
    PEAK.load(Ordering::Relaxed) - before
}

#[test]
fn whatever_is_done_the_budget_holds_all_of_it() {
    let budget = 32 << 20;
    let path = folder("memory", false);
    let clock = ManualClock::new(1_000_000);
    let environment = Environment {
        disk: Arc::new(RealDisk),
        clock: Arc::new(clock.clone()),
        seed: 1,
        has_background: false,
    };
    let opened = open_long_segment(&environment, 4 << 20);
    assert!(opened <= 4 << 20, "an opening took {opened} bytes");
    let before = LIVE.load(Ordering::Relaxed);
    let options = Options::new().memory(budget).retention(Duration::from_secs(1));
    let db = options.open_in(environment, &path).unwrap();
    let found = run_all(&db, budget, || clock.advance(10));
    let scanned = scan_buckets(&db);
    db.close().unwrap();
    std::fs::remove_dir_all(&path).unwrap();
    assert!(scanned <= budget / 2, "a scan of many buckets took {scanned} bytes");
    for Found { workload, counted, metered, .. } in found {
        assert!(counted - before <= budget, "{workload:?} took {counted} bytes of {budget}");
        // An eighth is left for memory without a meter.
        assert!(metered <= budget as u64 / 8 * 7, "{workload:?}: {metered} bytes are metered");
    }
}

#[test]
#[ignore = "takes a minute, and a machine whose memory nobody else counts: scripts/memory"]
fn what_is_resident_stays_within_a_quarter_more_than_the_budget() {
    let budget = std::env::var("HOLM_MEMORY_MIB").map_or(256, |mib| mib.parse().unwrap()) << 20;
    let path = folder("resident", true);
    let db = Options::new().memory(budget).open(&path).unwrap();
    let found = run_all(&db, budget, || ());
    db.close().unwrap();
    std::fs::remove_dir_all(&path).unwrap();
    for Found { workload, resident, .. } in found {
        assert!(
            resident <= budget / 4 * 5,
            "{workload:?} had {resident} bytes resident of {budget}"
        );
    }
}
