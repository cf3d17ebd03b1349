//! Runs the golden scripts of the transactions through a client, on all kinds of databases: what a
//! transaction sees and which conflicts it meets is the same everywhere, word for word.
//!
//! Scripts with commands that inspect internals (garbage, locks, commits in flight) are left out,
//! and so are those in which a transaction waits: `scenarios` covers waiting.

use std::path::Path;

use holm_client::KeyspaceOptions;
use tokio::runtime::Runtime;

use crate::runner::{Runner, TWO_CONFLICTS, is_known, without_timestamps};
use crate::words::scripts_below;
use crate::world::{ALL, Target, World};

#[test]
fn scripts_give_the_answers_written_in_them() {
    compare(&ALL, KeyspaceOptions::new());
}

#[test]
fn a_hashed_keyspace_gives_the_same_answers() {
    let targets = [Target::Embedded, Target::Server, Target::Group];
    compare(&targets, KeyspaceOptions::new().hashed(64));
}

/// Runs the scripts on a keyspace with these options.
fn compare(targets: &[Target], options: KeyspaceOptions) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../transaction/src/testscripts");
    let scripts = scripts_below(&root).into_iter();
    let scripts = scripts.map(|path| (std::fs::read_to_string(&path).unwrap(), path));
    let scripts: Vec<_> = scripts.filter(|(script, _)| is_known(script)).collect();
    assert!(scripts.len() >= 25, "{}: {scripts:?}", scripts.len());
    let mut failed = Vec::new();
    // The scripts also inspect the database itself, which changes with the leader.
    for target in targets.iter().copied().filter(|target| *target != Target::MovingGroup) {
        for (script, path) in &scripts {
            // Repeated calls are counted again.
            if matches!(target, Target::Faulty(_)) && script.contains("\nstats\n") {
                continue;
            }
            // The size of a transaction counts the bytes of its buckets.
            if options.buckets().is_some() && path.ends_with("limits/key_value_transaction") {
                continue;
            }
            let runtime = Runtime::new().unwrap();
            let world = runtime.block_on(World::new(target));
            let keys = runtime.block_on(world.client.keyspace_with("k", options)).unwrap();
            let mut runner = Runner::new(&runtime, &world.client, keys, Some(&world.db));
            let answers = goldenscript::generate(&mut runner, script).unwrap();
            drop(runner);
            runtime.block_on(world.end());
            let (script, answers) = match target {
                Target::Faulty(_) => (without_timestamps(script), without_timestamps(&answers)),
                _ => (script.clone(), answers),
            };
            let (script, answers) = match options.buckets() {
                // Where two keys are in conflict, the first one of the engine is named.
                Some(_) if TWO_CONFLICTS.iter().any(|name| path.ends_with(name)) => {
                    let same = |text: String| text.replace("keyspace 1/y", "keyspace 1/x");
                    (same(script), same(answers))
                }
                _ => (script, answers),
            };
            if answers != script {
                let differs = script.lines().zip(answers.lines()).find(|(a, b)| a != b);
                let (expected, is) = differs.unwrap_or(("(more lines)", ""));
                failed.push(format!("{target:?} {}:\n- {expected}\n+ {is}", path.display()));
            }
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}
