//! The page of all metrics, one family per paragraph.

use std::fmt::{Display, Write};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use holm::{CacheStats, Stats};
use protocol::v1::StatusResponse;

use super::{BUCKETS, LONGEST, Metrics, Operation, STEPS_LOG2, start_of};
use crate::system;

/// The sources of the metrics.
pub(crate) struct Shown<'a> {
    pub(crate) metrics: &'a Metrics,
    pub(crate) stats: &'a Stats,
    pub(crate) status: StatusResponse,
    /// How long the certificates can still be used.
    pub(crate) certificates_left: Option<Duration>,
}

/// Returns the text of the page.
pub(crate) fn page(shown: &Shown<'_>) -> String {
    let mut page = Page(String::with_capacity(16 << 10));
    process(&mut page, shown);
    requests(&mut page, shown);
    transactions(&mut page, shown);
    engine(&mut page, shown.stats);
    page.0
}

/// The text of a page that is being written.
struct Page(String);

/// A family of samples.
struct Family<'a> {
    page: &'a mut Page,
    name: &'static str,
}

impl Page {
    fn begin(&mut self, name: &'static str, kind: &str, what: &str) -> Family<'_> {
        self.line(format_args!("# HELP {name} {what}"));
        self.line(format_args!("# TYPE {name} {kind}"));
        Family { page: self, name }
    }

    /// Starts a family of a counter, which only grows.
    fn counter(&mut self, name: &'static str, what: &str) -> Family<'_> {
        self.begin(name, "counter", what)
    }

    /// Starts a family of a gauge, which goes up and down.
    fn gauge(&mut self, name: &'static str, what: &str) -> Family<'_> {
        self.begin(name, "gauge", what)
    }

    fn line(&mut self, line: impl Display) {
        // Writing to a string cannot fail.
        let _ = writeln!(self.0, "{line}");
    }
}

impl Family<'_> {
    fn is(self, value: impl Display) {
        self.page.line(format_args!("{} {value}", self.name));
    }

    /// Adds a sample with labels, such as `level="0"`.
    fn with(&mut self, labels: impl Display, value: impl Display) {
        self.page.line(format_args!("{}{{{labels}}} {value}", self.name));
    }
}

fn process(page: &mut Page, shown: &Shown<'_>) {
    let version = env!("CARGO_PKG_VERSION");
    page.gauge("holm_process_build_info", "The program that runs.")
        .with(format_args!("version=\"{version}\""), 1);
    page.gauge("holm_process_uptime_seconds", "Since the process was started.").is(shown
        .metrics
        .begun
        .elapsed()
        .as_secs_f64());
    page.counter("holm_process_cpu_seconds_total", "Processor time, user and system.")
        .is(system::cpu_time().as_secs_f64());
    page.gauge("holm_process_memory_bytes", "Resident memory.").is(system::resident_bytes());
    page.gauge("holm_process_open_files", "Open files and sockets.").is(system::open_files());
    page.gauge("holm_process_open_files_max", "How many there may be.")
        .is(system::open_files_max());
    page.gauge("holm_disk_free_bytes", "Free space of the disk.").is(shown.status.disk_free_bytes);
    page.gauge("holm_disk_problem", "1 if a file is damaged, or writes in the background fail.")
        .is(u8::from(shown.metrics.has_disk_problem.load(Ordering::Relaxed)));
    page.gauge("holm_shards_stopped", "Shards without a majority, as far as this node knows.")
        .is(shown.metrics.stopped_shards.load(Ordering::Relaxed));
    let what = "Parts of the shards that this node leads whose copies were compared.";
    let mut parts = page.counter("holm_shards_compared_parts_total", what);
    let results = ["same", "different", "incomplete"];
    for (result, count) in results.iter().zip(&shown.metrics.compared_parts) {
        parts.with(format_args!("result=\"{result}\""), count.load(Ordering::Relaxed));
    }
    let what =
        "The moment of the newest backup since 1970; 0 if there is none, or another node leads.";
    page.gauge("holm_backup_newest_seconds", what).is(shown
        .metrics
        .backup_ms
        .load(Ordering::Relaxed)
        / 1000);
    let kept_ms = match shown.metrics.kept_from_ms.load(Ordering::Relaxed) {
        0 => 0,
        from_ms => shown.stats.visible.wall_ms().saturating_sub(from_ms),
    };
    let what = "Age of the oldest versions that are kept. Holds and readers add to the retention.";
    page.gauge("holm_engine_past_kept_seconds", what).is(kept_ms / 1000);
    if let Some(left) = shown.certificates_left {
        let what = "Time until the first certificate ends.";
        page.gauge("holm_process_certificates_left_seconds", what).is(left.as_secs());
    }
}

fn requests(page: &mut Page, shown: &Shown<'_>) {
    let metrics = shown.metrics;
    page.gauge("holm_requests_in_flight", "Requests without an answer yet.")
        .is(shown.status.requests_in_flight);
    page.gauge("holm_requests_connections", "Connections of clients.").is(shown.status.connections);
    page.gauge("holm_requests_watches", "Feeds of changes that are followed.")
        .is(shown.status.watches);

    let mut answers =
        page.counter("holm_requests_answered_total", "Requests by operation and by gRPC status.");
    for (operation, of_operation) in Operation::ALL.iter().zip(&metrics.operations) {
        let operation = operation.name();
        for (code, count) in of_operation.codes.iter().enumerate() {
            let count = count.load(Ordering::Relaxed);
            if count > 0 {
                let code = tonic::Code::from_i32(code as i32);
                answers.with(format_args!("operation=\"{operation}\",code=\"{code:?}\""), count);
            }
        }
    }

    let what = "Time from a request that was let in to the end of its answer.";
    let times = page.begin("holm_requests_duration_seconds", "histogram", what);
    let name = times.name;
    for (operation, answers) in Operation::ALL.iter().zip(&metrics.operations) {
        let operation = operation.name();
        let counts: [u64; BUCKETS] =
            std::array::from_fn(|index| answers.times[index].load(Ordering::Relaxed));
        let total: u64 = counts.iter().sum();
        if total == 0 {
            continue;
        }
        // Only the last of the eight buckets of each doubling is shown, which is enough for a
        // chart.
        let mut seen = 0;
        for (bucket, count) in counts.iter().enumerate().take(BUCKETS - 1) {
            seen += count;
            if bucket & ((1 << STEPS_LOG2) - 1) == 0 {
                let end = Duration::from_micros(start_of(bucket + 1)).as_secs_f64();
                let labels = format_args!("operation=\"{operation}\",le=\"{end}\"").to_string();
                times.page.line(format_args!("{name}_bucket{{{labels}}} {seen}"));
            }
        }
        let seconds = answers.nanoseconds.load(Ordering::Relaxed) as f64 / 1e9;
        let label = format!("operation=\"{operation}\"");
        times.page.line(format_args!("{name}_bucket{{{label},le=\"+Inf\"}} {total}"));
        times.page.line(format_args!("{name}_sum{{{label}}} {seconds}"));
        times.page.line(format_args!("{name}_count{{{label}}} {total}"));
    }
    debug_assert_eq!(start_of(BUCKETS - 1), 1 << LONGEST);

    let recent = metrics.recent(Instant::now());
    let what = "Time of commits: quantiles of the last minute, sum and count of all.";
    let mut family = page.begin("holm_requests_commit_seconds", "summary", what);
    for (share, time) in [("0.5", recent.commit_p50), ("0.99", recent.commit_p99)] {
        family.with(format_args!("quantile=\"{share}\""), time.as_secs_f64());
    }
    let (name, (count, time)) = (family.name, metrics.commits());
    page.line(format_args!("{name}_sum {}", time.as_secs_f64()));
    page.line(format_args!("{name}_count {count}"));
}

fn transactions(page: &mut Page, shown: &Shown<'_>) {
    let status = &shown.status;
    page.counter("holm_transactions_committed_total", "Transactions that wrote and committed.")
        .is(status.commits_total);
    page.counter(
        "holm_transactions_conflicts_total",
        "Transactions that others were in the way of.",
    )
    .is(status.conflicts_total);
    page.counter("holm_transactions_deadlocks_total", "Transactions ended to break a deadlock.")
        .is(status.deadlocks_total);
    let what = "Transactions in several shards that this node has committed, by their rounds.";
    let mut wide = page.counter("holm_transactions_across_shards_total", what);
    for (rounds, count) in ["one", "more"].iter().zip(&shown.metrics.commit_rounds) {
        wide.with(format_args!("rounds=\"{rounds}\""), count.load(Ordering::Relaxed));
    }
    page.gauge("holm_transactions_open", "Transactions that hold locks or old versions.")
        .is(status.open_transactions);
}

fn engine(page: &mut Page, stats: &Stats) {
    let engine = &stats.engine;
    page.gauge("holm_engine_memory_bytes", "Memory of memtables, caches, indexes and filters.")
        .is(engine.memory_bytes());
    page.gauge("holm_engine_memory_budget_bytes", "The memory it may take.")
        .is(engine.memory_budget_bytes);
    page.gauge("holm_engine_memtable_bytes", "Memory of memtables.").is(engine.memtable_bytes);
    page.gauge("holm_engine_value_file_bytes", "Large values that lie apart, and their garbage.")
        .is(engine.values.bytes);

    page.gauge("holm_log_replay_bytes", "Log that a crash now would replay.").is(engine.log_bytes);
    page.counter("holm_log_syncs_total", "Durable writes of the log.").is(engine.wal.syncs);
    page.counter("holm_log_written_bytes_total", "Written to the log, repeated blocks included.")
        .is(engine.wal.bytes_written);

    // There is a tree for each tiered keyspace, and level numbers repeat. There are only a few
    // trees.
    let levels = &engine.levels;
    let mut family = page.gauge("holm_tables_size_bytes", "Size of tables by tree and level.");
    for level in levels {
        let labels = format!("tree=\"{}\",level=\"{}\"", level.tree, level.level);
        family.with(labels, level.bytes);
    }
    page.counter("holm_tables_committed_bytes_total", "Keys and values that were committed.")
        .is(engine.user_bytes);
    page.counter("holm_tables_flushed_bytes_total", "Written by flushes.").is(engine.flushed_bytes);
    page.counter("holm_tables_compaction_read_bytes_total", "Read by compactions.")
        .is(engine.compaction_read_bytes);
    page.counter("holm_tables_compaction_written_bytes_total", "Written by compactions.")
        .is(engine.compaction_written_bytes);
    page.gauge("holm_tables_debt_bytes", "What compactions have before them.")
        .is(engine.debt_bytes);
    page.counter(
        "holm_tables_delayed_commits_total",
        "Commits slowed down, since tables are behind.",
    )
    .is(engine.delayed);
    page.counter("holm_tables_delay_seconds_total", "How long commits were slowed down.")
        .is(Duration::from_nanos(engine.delayed_ns).as_secs_f64());

    let caches = [("rows", &engine.row_cache), ("blocks", &engine.block_cache)];
    let each = |mut family: Family<'_>, value: fn(&CacheStats) -> u64| {
        for (name, cache) in caches {
            family.with(format_args!("cache=\"{name}\""), value(cache));
        }
    };
    each(page.gauge("holm_cache_size_bytes", "Memory of a cache."), |cache| cache.bytes);
    each(page.counter("holm_cache_hits_total", "Reads that a cache answered."), |cache| cache.hits);
    each(page.counter("holm_cache_misses_total", "Reads that it did not."), |cache| cache.misses);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use tonic::Code;

    use super::*;

    fn shown() -> String {
        let metrics = Metrics::new();
        for microseconds in [5, 100, 100, 3000, 1 << 40] {
            metrics.count(Operation::Get, Code::Ok, Duration::from_micros(microseconds));
        }
        metrics.count(Operation::Commit, Code::Aborted, Duration::ZERO);
        let mut stats = Stats::default();
        stats.engine.levels = vec![holm::LevelStats::default()];
        let (status, certificates_left) = (StatusResponse::default(), Some(Duration::ZERO));
        page(&Shown { metrics: &metrics, stats: &stats, status, certificates_left })
    }

    #[test]
    fn names_and_units_are_as_the_header_says() {
        let page = shown();
        let mut names = BTreeSet::new();
        let mut last = "";
        for line in page.lines() {
            if let Some(family) = line.strip_prefix("# TYPE ") {
                let (name, kind) = family.split_once(' ').unwrap();
                assert!(names.insert(name), "{name} is there twice");
                assert_eq!(name.ends_with("_total"), kind == "counter", "{name}");
                assert!(name.starts_with("holm_") && name.split('_').count() > 2, "{name}");
                let small = ["_ms", "_milliseconds", "_microseconds", "_kib"];
                assert!(!small.iter().any(|unit| name.contains(unit)), "{name}");
                last = name;
            } else if !line.starts_with("# HELP ") {
                // A sample follows the header of its family, and its value is a number.
                assert!(line.starts_with(last), "{line} is not of {last}");
                let (_, value) = line.rsplit_once(' ').unwrap();
                assert!(value.parse::<f64>().is_ok(), "{line}");
            }
        }
        assert!(names.len() > 30, "{names:?}");
    }

    #[test]
    fn a_histogram_counts_everything_once() {
        let page = shown();
        let value = |labels: &str| {
            let start = format!("holm_requests_duration_seconds{labels} ");
            let line = page.lines().find_map(|line| line.strip_prefix(&*start));
            line.unwrap_or_else(|| panic!("no {start} in {page}")).to_string()
        };
        assert_eq!(value("_bucket{operation=\"get\",le=\"0.000016\"}"), "1");
        assert_eq!(value("_bucket{operation=\"get\",le=\"0.000128\"}"), "3");
        assert_eq!(value("_bucket{operation=\"get\",le=\"0.004096\"}"), "4");
        assert_eq!(value("_bucket{operation=\"get\",le=\"33.554432\"}"), "4");
        assert_eq!(value("_bucket{operation=\"get\",le=\"+Inf\"}"), "5");
        assert_eq!(value("_count{operation=\"get\"}"), "5");
        let conflicts = "holm_requests_answered_total{operation=\"commit\",code=\"Aborted\"} 1";
        assert!(page.contains(conflicts), "{page}");
        assert!(page.contains("# TYPE holm_requests_commit_seconds summary\n"), "{page}");
        assert!(page.contains("\nholm_requests_commit_seconds_count 1\n"), "{page}");
    }
}
