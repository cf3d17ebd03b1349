//! The interface that scripts and monitoring rely on since a released version: each command, flag
//! and kind of value in its manual pages is still accepted, and the server has all of its metrics.

use crate::bed::Bed;
use crate::served::Served;

/// A command with its required arguments, and its flags. It is only parsed, because each line runs
/// with `--help`.
const COMMANDS_414CC3B: &[(&str, &[&str])] = &[
    ("get key", &["--at -5m", "--at 470678487634018304", "--at @470678487634018304", "--raw"]),
    ("put key value", &["--file value.bin"]),
    ("delete key", &[]),
    ("scan start end", &["--prefix a", "--limit 3", "--reverse", "--keys-only", "--at -5m"]),
    ("shell holm-data", &[]),
    (
        "start",
        &[
            "--listen 127.0.0.1:0",
            "--admin 127.0.0.1:0",
            "--retention 10m",
            "--durability sync",
            "--durability buffered",
            "--durability none",
            "--log auto",
            "--log text",
            "--log json",
            "--slow 500ms",
            "--drain 10s",
            "--config holm.toml",
            "--insecure",
        ],
    ),
    (
        "config print",
        &[
            "--listen 127.0.0.1:0",
            "--admin 127.0.0.1:0",
            "--retention 10m",
            "--durability sync",
            "--log json",
            "--slow 0s",
            "--drain 10s",
            "--config holm.toml",
            "--effective",
            "--origin",
        ],
    ),
    (
        "import rows.jsonl",
        &[
            "--format jsonl",
            "--format csv",
            "--key id",
            "--value text",
            "--skip-bad",
            "--batches",
            "--continue",
            "--tmp folder",
            "--sort-memory 64MiB",
        ],
    ),
    ("export rows.jsonl", &["--format jsonl", "--format csv", "--prefix a", "--at -5m"]),
    ("status holm://127.0.0.1:4657", &["--watch"]),
    ("stats", &["--count"]),
    ("verify", &[]),
    ("inspect wal file", &["--writes"]),
    ("inspect table file", &[]),
    ("inspect values file", &[]),
    ("inspect manifest", &[]),
    ("repair", &["--yes"]),
    ("checkpoint copy", &[]),
    ("holds", &[]),
    ("holds set backup", &["--at -5m", "--for 7d"]),
    ("holds release backup", &[]),
    (
        "demo",
        &[
            "--seconds 10",
            "--kills 5",
            "--threads 4",
            "--accounts 100",
            "--dir folder",
            "--keep",
            "--seed 1",
        ],
    ),
    (
        "sim",
        &[
            "--seed 0",
            "--seeds 0..10",
            "--minutes 1",
            "--nodes 3",
            "--workload bank",
            "--faults all",
            "--length-ms 1000",
            "--node replica",
            "--node raft",
            "--replay 7",
        ],
    ),
    ("completions bash", &[]),
    ("completions elvish", &[]),
    ("completions fish", &[]),
    ("completions powershell", &[]),
    ("completions zsh", &[]),
    ("man folder", &[]),
];

/// Global flags, which each command accepts before and after its name.
const EVERYWHERE: [&str; 7] = [
    "--db holm-data",
    "--keyspace people",
    "--memory 64MiB",
    "-o json",
    "-o text",
    "--output json",
    "--output=text",
];

#[test]
fn command_lines_of_released_versions_are_accepted() {
    let bed = Bed::new();
    let check = |line: &str| {
        let said = bed.holm(&line.split(' ').collect::<Vec<_>>(), b"");
        assert_eq!(said.code, 0, "holm {line}: {}", said.err);
        assert!(String::from_utf8_lossy(&said.out).contains("Usage:"), "holm {line}");
    };
    for (command, flags) in COMMANDS_414CC3B {
        flags.iter().for_each(|flag| check(&format!("{command} {flag} --help")));
        for flag in EVERYWHERE {
            check(&format!("{command} {flag} --help"));
            check(&format!("{flag} {command} -h"));
        }
    }
    check("bench --help");
    assert!(bed.ok(&["--version"]).starts_with("holm "));
}

/// The metrics of a server that has executed a commit.
const METRICS_414CC3B: &str = r#"
holm_process_build_info{version=
holm_process_uptime_seconds
holm_process_cpu_seconds_total
holm_process_memory_bytes
holm_process_open_files
holm_disk_free_bytes
holm_requests_in_flight
holm_requests_connections
holm_requests_watches
holm_requests_answered_total{operation="commit",code="Ok"}
holm_requests_duration_seconds_bucket{operation="commit",le="0.001024"}
holm_requests_duration_seconds_bucket{operation="commit",le="+Inf"}
holm_requests_duration_seconds_sum{operation="commit"}
holm_requests_duration_seconds_count{operation="commit"}
holm_requests_commit_seconds{quantile="0.5"}
holm_requests_commit_seconds{quantile="0.99"}
holm_transactions_committed_total
holm_transactions_conflicts_total
holm_transactions_deadlocks_total
holm_transactions_open
holm_engine_memory_bytes
holm_engine_memory_budget_bytes
holm_engine_memtable_bytes
holm_engine_value_file_bytes
holm_log_replay_bytes
holm_log_syncs_total
holm_log_written_bytes_total
holm_tables_committed_bytes_total
holm_tables_flushed_bytes_total
holm_tables_compaction_read_bytes_total
holm_tables_compaction_written_bytes_total
holm_tables_debt_bytes
holm_tables_delayed_commits_total
holm_tables_delay_seconds_total
holm_cache_size_bytes{cache="rows"}
holm_cache_size_bytes{cache="blocks"}
holm_cache_hits_total{cache="rows"}
holm_cache_hits_total{cache="blocks"}
holm_cache_misses_total{cache="rows"}
holm_cache_misses_total{cache="blocks"}
"#;

#[test]
fn the_pages_of_a_server_have_what_those_of_released_versions_had() {
    let mut bed = Bed::new();
    bed.served = Some(Served::start(&bed, &[]));
    bed.ok(&["put", "a", "1"]);
    let served = bed.served.as_ref().unwrap();
    let metrics = served.page("/metrics").1;
    let has = |name: &&str| metrics.lines().any(|line| line.starts_with(name));
    let missing: Vec<_> = METRICS_414CC3B.trim().lines().filter(|name| !has(name)).collect();
    assert!(missing.is_empty(), "{missing:?} in\n{metrics}");
    for page in ["/livez", "/readyz", "/readyz?verbose", "/version"] {
        assert_eq!(served.page(page).0, 200, "{page}");
    }
}

#[test]
fn lines_of_a_log_between_records_are_passed_over() {
    let text = "[INFO] config {a=1}\n{\"id\":1}\n[2027-01-09 12:00] {\"id\":9}\n{\"id\":2}\n[x]";
    let import = ["import", "-", "--format", "jsonl", "--key", "id", "--skip-bad"];
    let said = Bed::new().holm(&import, text.as_bytes());
    assert_eq!(said.out, b"imported 2 records into default, passed over 3 bad lines\n", "{said:?}");
}

#[test]
fn the_result_of_an_export_in_json_is_alone_on_standard_error() {
    let bed = Bed::new();
    bed.ok(&["put", "a", "1"]);
    let said = bed.holm(&["-o", "json", "export", "--format", "jsonl", "rows.gz"], b"");
    let told: serde_json::Value = serde_json::from_str(&said.err).unwrap();
    assert!(told["rows"] == 1 && told["notices"][0].is_string(), "{told}");
}

#[test]
fn a_script_that_only_reads_succeeds_if_its_reader_leaves() {
    let bed = Bed::new();
    bed.ok(&["put", "a", "1"]);
    for (last, code) in [("scan", 0), ("put a 2", 1)] {
        bed.write("script", format!("{}{last}\n", "get a\n".repeat(100_000)));
        let said = bed.sh("(holm shell < script 2> said; echo $? > code) | head -n 1; cat code");
        assert_eq!(String::from_utf8(said.stdout).unwrap(), format!("1\n{code}\n"));
    }
}
