//! Random programs of interleaved transactions get the same answers from a directory, a server and
//! a cluster. Between the calls, its shards are split, merged and moved, and its nodes killed.
//!
//! In the first kind of test each call ends before the next one begins, so the answers follow from
//! the program alone: the rows, which transactions conflict, and what watches tell. In the second,
//! clients run at once, and a directory [replays](replay) them afterwards.
//! `HOLM_PROGRAM_SEEDS=100..2000` runs other programs.

mod calls;
mod clients;
mod replay;
mod runner;
mod steps;

use std::ops::Range;
use std::sync::mpsc;
use std::thread;

use env::SeededRandom;
use holm_client::{Admin, Database};
use tokio::runtime::Runtime;
use tokio::time::timeout;

use self::calls::emptied;
use self::clients::Client;
use self::replay::Replay;
use self::runner::Runner;
use self::steps::{BUCKETS, Call, KEYS, KEYSPACES, Step, pick, program, programs_of_clients};
use crate::bed::Bed;
use crate::cluster::{PATIENCE, node, three_in};
use crate::served::Served;

/// Number of answers before a wrong one that are shown.
const SHOWN: usize = 150;

/// The chance that the shards change before a step.
const CHANGES_PER_MILLE: u64 = 25;

/// Number of clients that run at once. Two share each connection.
const CLIENTS: usize = 6;

/// Number of steps that they finish between two changes of the shards, at least.
const STEPS_BETWEEN_CHANGES: usize = 6;

fn seeds(usual: Range<u64>) -> Range<u64> {
    let Ok(text) = std::env::var("HOLM_PROGRAM_SEEDS") else { return usual };
    let (first, end) = text.split_once("..").expect("HOLM_PROGRAM_SEEDS is like 100..2000");
    first.parse().unwrap()..end.parse().unwrap()
}

/// Changes the shards of a cluster by chance, or kills a node and starts it again. Returns what was
/// done; many orders are refused.
async fn change(bed: &Bed, nodes: &mut [Served], random: &mut SeededRandom) -> Option<String> {
    let at = random.below(nodes.len() as u64) as usize;
    let (admin, number) = (Admin::new(&nodes[at].url()).unwrap(), at as u64 + 1);
    let (what, done) = match random.below(20) {
        0..5 => ("split", admin.split_shard(KEYSPACES[0], pick(random, KEYS)).await.map(drop)),
        5..7 => {
            let bucket = random.below(BUCKETS.into()) as u32;
            ("split", admin.split_bucket(KEYSPACES[1], bucket).await.map(drop))
        }
        7..13 => {
            let shard = pick(random, &admin.shards().await.ok()?).shard;
            ("merge", admin.merge_shard(shard).await.map(drop))
        }
        13..16 => {
            let shard = pick(random, &admin.shards().await.ok()?);
            let to = (1..=nodes.len() as u64).find(|it| !shard.nodes.contains(it))?;
            ("move", admin.move_shard(shard.shard, number, to).await)
        }
        16 => ("flush", admin.flush().await),
        17..19 => ("lead", admin.lead(Some(number)).await),
        _ => {
            nodes[at].signal("-KILL");
            nodes[at].wait();
            let (name, address) = (format!("n{number}"), nodes[at].address.clone());
            let commit = pick(random, &["parallel", "two-phase"]);
            nodes[at] = node(bed, &name, &["--listen", &address, "--commit", commit]);
            ("restart", Ok(()))
        }
    };
    done.ok().map(|()| what.to_string())
}

async fn change_in_time(
    bed: &Bed,
    nodes: &mut [Served],
    random: &mut SeededRandom,
) -> Option<String> {
    timeout(5 * PATIENCE, change(bed, nodes, random)).await.expect("an order ends")
}

/// Returns true if the directory and the shards have answered a lock in different ways that are
/// both right.
fn may_differ([directory, shards]: &[Runner; 2], right: &str, found: &str) -> bool {
    let is_conflict = |answer: &str| answer.starts_with("a conflict");
    let value = |answer: &str| answer.split(" at moment").next().map(String::from);
    match (directory.moved(), shards.moved()) {
        // The snapshot moves only as far as the locked shard is.
        (_, Some(moved)) => moved.is_short && (is_conflict(right) || value(right) == value(found)),
        // A call that is sent again takes all locks anew, and in several shards it moves nothing.
        (Some(moved), None) => moved.had_locks && is_conflict(found),
        (None, None) => false,
    }
}

/// Runs programs on a directory and at the nodes of a database, in turn. Returns all answers.
async fn compare(bed: &Bed, nodes: &mut [Served], seeds: Range<u64>) -> String {
    let is_cluster = nodes.len() > 1;
    let directory = Database::open(bed.path.join("embedded").to_str().unwrap()).await.unwrap();
    let mut all = String::new();
    for seed in seeds {
        eprintln!("seed {seed}");
        let served = Database::open(&nodes[seed as usize % nodes.len()].url()).await.unwrap();
        let mut runners = [Runner::new(&directory).await, Runner::new(&served).await];
        let (mut random, mut lines) = (SeededRandom::new(!seed), Vec::new());
        for step in program(seed).iter().chain([&Step::End]) {
            if is_cluster && random.chance(CHANGES_PER_MILLE) {
                lines.extend(change_in_time(bed, nodes, &mut random).await);
            }
            let [right, found] = [runners[0].run(step).await, runners[1].run(step).await];
            if runners[1].was_given_up() {
                eprintln!("seed {seed} ends early: a node was too slow for a commit");
                break;
            }
            if let Step::In(slot, _) = step
                && is_cluster
                && may_differ(&runners, &right, &found)
            {
                for runner in &mut runners {
                    runner.run(&Step::In(*slot, Call::Rollback)).await;
                }
                lines.push(format!("{step:?}: {found}; rolled back"));
                continue;
            }
            let before = &lines[lines.len().saturating_sub(SHOWN)..];
            assert!(
                right == found,
                "seed {seed}:\n{}\n{step:?}\n  directory: {right}\n  server:    {found}",
                before.join("\n")
            );
            lines.push(format!("{step:?}: {right:.200}"));
        }
        all.extend(lines.iter().flat_map(|line| [line, "\n"]));
    }
    all
}

/// Runs programs of several clients at the nodes of a database, and replays them in a directory.
/// Returns what has happened.
fn run_at_once(bed: &Bed, nodes: &mut [Served], seeds: Range<u64>) -> String {
    let runtime = Runtime::new().unwrap();
    let open = |url: &str| runtime.block_on(Database::open(url)).unwrap();
    let (directory, mut all) = (open(bed.path.join("embedded").to_str().unwrap()), String::new());
    for seed in seeds {
        eprintln!("seed {seed}");
        let mut random = SeededRandom::new(!seed);
        let urls = Vec::from_iter(nodes.iter().map(Served::url));
        let handles = [(); CLIENTS / 2].map(|()| open(&pick(&mut random, &urls)));
        let rows = runtime.block_on(emptied(&handles[0]));
        let replay = runtime.block_on(Replay::begin(&directory, &handles[0], &rows));
        let done = thread::scope(|scope| {
            let ((finished, steps), mut clients) = (mpsc::channel(), Vec::new());
            let programs = programs_of_clients(seed, CLIENTS);
            for (program, db) in programs.into_iter().zip(handles.iter().cycle()) {
                let (finished, runtime) = (finished.clone(), &runtime);
                let run = async move || Client::of(db).await.run(program, finished).await;
                clients.push(scope.spawn(move || runtime.block_on(run())));
            }
            drop(finished);
            while nodes.len() > 1 && steps.iter().nth(STEPS_BETWEEN_CHANGES - 1).is_some() {
                let changed = runtime.block_on(change_in_time(bed, nodes, &mut random));
                all.extend(changed.map(|what| what + "\n"));
                // Steps that ended during the change do not count.
                steps.try_iter().for_each(drop);
            }
            clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
        });
        all += &runtime.block_on(replay.check(done));
    }
    all
}

/// Starts more nodes than each shard has copies, which commit in different ways.
fn four(bed: &Bed) -> Vec<Served> {
    let mut nodes = Vec::from(three_in(bed, ["n1", "n2", "n3"], &["--commit", "two-phase"]));
    nodes.push(node(bed, "n4", &["--join", &nodes[0].address]));
    nodes
}

/// Checks that the programs have met what they are for.
fn assert_has(answers: &str, parts: &[&str]) {
    for part in parts {
        assert!(answers.contains(part), "no {part:?} in:\n{answers}");
    }
}

#[test]
fn a_server_answers_random_programs_as_a_directory_does() {
    let bed = Bed::new();
    let server = node(&bed, "alone", &[]);
    let runtime = Runtime::new().unwrap();
    let answers = runtime.block_on(compare(&bed, &mut [server], seeds(0..30)));
    assert_has(&answers, &["Commit): committed", "Commit): a conflict"]);
}

#[test]
fn changing_shards_answer_random_programs_as_a_directory_does() {
    let bed = Bed::new();
    let runtime = Runtime::new().unwrap();
    let answers = runtime.block_on(compare(&bed, &mut four(&bed), seeds(30..50)));
    assert_has(&answers, &["Commit): committed", "Commit): a conflict", "\nsplit\n", "\nmerge\n"]);
}

#[test]
fn clients_of_a_server_get_the_answers_of_one_after_the_other() {
    let bed = Bed::new();
    let happened = run_at_once(&bed, &mut [node(&bed, "alone", &[])], seeds(0..8));
    assert_has(&happened, &["tried again", "has ended"]);
}

#[test]
fn clients_of_changing_shards_get_the_answers_of_one_after_the_other() {
    let bed = Bed::new();
    let happened = run_at_once(&bed, &mut four(&bed), seeds(8..14));
    assert_has(&happened, &["tried again", "has ended", "split\n"]);
}
