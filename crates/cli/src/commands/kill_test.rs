//! `holm kill-test`, hidden, run by `scripts/kill-test`: kills a process hundreds of times at
//! random moments, and compares every byte of the database afterwards.
//!
//! Threads of a child process run transactions that only depend on the seed ([`model`]), so the
//! parent knows every byte that they write. The child just reports "thread t is durable up to
//! transaction n". After each kill, the database must contain exactly the result of *some* number
//! of transactions per thread: at least the acknowledged ones, and at most those that could have
//! been in progress.
//!
//! ```text
//!   thread 3:   1  2  3  4  5  6  7  8                    the child was killed here
//!                        ^ acknowledged   ^ in progress
//!   found:      exactly the bytes after 5, 6, 7 or 8; the database says which
//! ```
//!
//! Some kills interrupt the opening of the database, and so its recovery. Log segments are small,
//! and flushes and compactions are frequent, so kills interrupt those as well.

mod child;
mod model;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use env::SeededRandom;
use holm::{Db, Options};
use serde_json::json;

pub(crate) use self::child::{ChildArgs, run as run_child};
use self::model::Model;
use super::Context;
use crate::exit::{Failure, Result};
use crate::form::shown;
use crate::paths;
use crate::progress;
use crate::table::{grouped, pairs};
use crate::victim::{Heard, Victim};

/// Kills a process hundreds of times and compares every byte afterwards.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// How often.
    #[arg(long, default_value_t = 200)]
    kills: u32,

    /// Threads of the process.
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u32).range(1..=64))]
    threads: u32,

    /// Seed of the transactions and of the moments of the kills.
    #[arg(long, default_value_t = 1)]
    seed: u64,

    /// The directory to work in, which must not exist; otherwise a new one here.
    #[arg(long, value_parser = paths::parser())]
    dir: Option<PathBuf>,
}

/// Maximum life of a child in milliseconds: long enough for some flushes.
const LIFE_MS_MAX: u64 = 500;

/// Maximum life of a child that is to be killed while it opens the database, in milliseconds.
const OPENING_MS_MAX: u64 = 25;

/// Options that make everything that can be interrupted happen often.
fn options() -> Options {
    Options::new()
        .segment_bytes(64 << 10, 512 << 10)
        .log_bytes(512 << 10)
        .memtable_bytes(256 << 10)
        .buffered(Duration::from_millis(5), 64 << 10)
        .retention(Duration::from_millis(50))
}

/// The results of the test.
#[derive(Default)]
struct Counts {
    kills: u32,
    kills_while_opening: u32,
    acknowledged: u64,
    unheard: u64,
    values_compared: u64,
    replayed: u64,
    torn_bytes: u64,
    opened_with_tables: u64,
}

pub(crate) fn run(context: &mut Context, args: Args) -> Result {
    let directory = crate::work_directory::create(args.dir.as_deref(), "kill-test")?;
    let mut random = SeededRandom::new(args.seed);
    let mut model = Model::new(args.seed, args.threads);
    let mut counts = Counts::default();
    let started = Instant::now();
    let bar = progress::message();
    while counts.kills < args.kills {
        let arguments = [
            "kill-test-child".to_string(),
            format!("--seed={}", args.seed),
            format!("--threads={}", args.threads),
        ];
        let victim = Victim::start(&directory, &arguments)?;
        // One child in four gets no time to open the database.
        let life_ms = match random.chance(250) {
            true => random.below(OPENING_MS_MAX),
            false => OPENING_MS_MAX + random.below(LIFE_MS_MAX - OPENING_MS_MAX),
        };
        let until = Instant::now() + Duration::from_millis(life_ms);
        let mut lines = Vec::new();
        while let Heard::Line(line) = victim.hear(until) {
            lines.push(line);
            if Instant::now() >= until {
                break;
            }
        }
        lines.extend(victim.kill()?);
        counts.kills += 1;
        counts.kills_while_opening += u32::from(lines.is_empty());
        let before = model.acknowledged_total();
        let found = lines.iter().try_for_each(|line| model.acknowledged(line));
        counts.acknowledged += model.acknowledged_total() - before;
        // Flushes sometimes, so that the next child finds only tables. Otherwise it usually finds a
        // log as well.
        let tidies = random.chance(250);
        let found = found.and_then(|()| compare(&directory, &mut model, &mut counts, tidies));
        found.map_err(|failure| {
            failure.at(format!(
                "after kill {} with --seed {}, {} is kept",
                counts.kills,
                args.seed,
                shown(&directory)
            ))
        })?;
        bar.set_message(format!("{} kills, {} acknowledged", counts.kills, counts.acknowledged));
    }
    bar.finish_and_clear();
    std::fs::remove_dir_all(&directory).map_err(Failure::io(&directory, "remove"))?;
    show(context, &counts, args.seed, started.elapsed())
}

/// Opens the database, and compares every byte with the model.
fn compare(directory: &Path, model: &mut Model, counts: &mut Counts, tidies: bool) -> Result {
    let db: Db = options().open(directory)?;
    let recovery = db.stats().recovery;
    counts.replayed += recovery.replayed;
    counts.torn_bytes += recovery.torn_bytes;
    counts.opened_with_tables += u64::from(recovery.tables > 0);
    let (unheard, values) = model.compare(&db)?;
    counts.unheard += unheard;
    counts.values_compared += values;
    if tidies {
        // Removes old versions first, which would otherwise be flushed to tables.
        db.maintain();
        db.flush()?;
    }
    db.verify()?;
    Ok(db.close()?)
}

fn show(context: &mut Context, counts: &Counts, seed: u64, took: Duration) -> Result {
    let output = &mut context.output;
    if output.is_json() {
        return output.json(&json!({
            "seed": seed,
            "seed_text": seed.to_string(),
            "kills": counts.kills,
            "kills_while_opening": counts.kills_while_opening,
            "acknowledged": counts.acknowledged,
            "unheard": counts.unheard,
            "values_compared": counts.values_compared,
            "replayed": counts.replayed,
            "torn_bytes": counts.torn_bytes,
            "lost": 0,
            "torn": 0,
            "strangers": 0,
        }));
    }
    output.line(&pairs([
        ("seed", seed.to_string()),
        (
            "kills",
            format!(
                "{}, {} of them before it had opened",
                counts.kills, counts.kills_while_opening
            ),
        ),
        ("acknowledged", format!("{} transactions", grouped(counts.acknowledged))),
        ("committed, not yet acknowledged", grouped(counts.unheard)),
        ("values compared", grouped(counts.values_compared)),
        (
            "recovered",
            format!(
                "{} transactions replayed, {} bytes cut off, {} times with tables",
                grouped(counts.replayed),
                grouped(counts.torn_bytes),
                counts.opened_with_tables
            ),
        ),
        // The test ends at the first of these errors, so the counts are zero here.
        ("lost, torn, strangers", "0, 0, 0".to_string()),
        ("took", format!("{} s", took.as_secs())),
    ]))
}
