//! The golden scripts of isolation anomalies, phantoms and savepoints, with their keys in different
//! shards of a cluster of real processes: the answers are those of a directory.

use std::path::Path;

use holm_client::Database;
use tokio::runtime::Runtime;

use crate::runner::{Runner, TWO_CONFLICTS, is_known, without_timestamps};
use crate::served::Served;
use crate::steady::on_steady_nodes;
use crate::words::scripts_below;

/// Keys at which shards begin: between any two keys that an anomaly is about, and inside the
/// ranges.
const SPLITS: [&str; 8] = ["a2", "b", "c", "e", "k00010", "room1/0915", "x", "y"];

/// Where x and another key are both in conflict, the shard that answers first names its key.
fn is_same(script: &Path, expected: &str, answer: &str) -> bool {
    let other = match script {
        _ if TWO_CONFLICTS.iter().any(|name| script.ends_with(name)) => "keyspace 1/y",
        _ if script.ends_with("phantom/reverse_scans") => "keyspace 1/e",
        _ => return expected == answer,
    };
    expected == answer || expected == answer.replace(other, "keyspace 1/x")
}

#[test]
fn scripts_give_the_same_answers_over_shards() {
    on_steady_nodes(&SPLITS, run_scripts);
}

fn run_scripts(nodes: &[Served]) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../transaction/src/testscripts");
    let paths = ["anomaly", "phantom", "savepoint"].map(|kind| scripts_below(&root.join(kind)));
    let (runtime, mut failed) = (Runtime::new().unwrap(), Vec::new());
    for node in nodes {
        let db = runtime.block_on(Database::open(&node.url())).unwrap();
        let keys = runtime.block_on(db.keyspace("default")).unwrap();
        for path in paths.iter().flatten() {
            let script = std::fs::read_to_string(path).unwrap();
            let blocks = script.split_inclusive("\n\n");
            let script: String =
                blocks.take_while(|it| is_known(it) && !it.contains("\nstats\n")).collect();
            assert!(script.contains("---"), "nothing of {} runs", path.display());
            runtime.block_on(db.transact(async |txn| txn.delete_range(&keys, ..).await)).unwrap();
            let mut runner = Runner::new(&runtime, &db, keys.clone(), None);
            let answers = goldenscript::generate(&mut runner, &script).unwrap();
            let (script, answers) = (without_timestamps(&script), without_timestamps(&answers));
            let differing =
                script.lines().zip(answers.lines()).filter(|(a, b)| !is_same(path, a, b));
            failed.extend(differing.map(|(a, b)| format!("{}:\n- {a}\n+ {b}", path.display())));
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}
