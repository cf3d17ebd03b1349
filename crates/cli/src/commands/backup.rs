//! `holm backup`.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base::Timestamp;
use base::quantity::{self, Size};
use holm_backup::{Backups, Key, Kind, SaveOptions, Set, time};
use serde_json::{Value, json};
use server::Signals;
use tokio::sync::oneshot;

use super::Context;
use crate::exit::{Code, Failure, Result, say};
use crate::paths;
use crate::progress;
use crate::store::Waiting;
use crate::store::runtime;
use crate::table::{self, bytes, count};
use crate::when;

const EVERY_DEFAULT: Duration = Duration::from_secs(5);
const KEEP_FOR_DEFAULT: Duration = Duration::from_secs(7 * 24 * 3600);

/// Time after a signal until the user is told what the program waits for.
const SLOW_STOP: Duration = Duration::from_secs(2);

/// Makes a backup in a directory or an object store, while the database is in use.
///
/// The first backup has all rows; later ones have what has changed since. `holm restore` brings
/// each of them back. With --follow it goes on, and keeps every moment. A backup that was
/// interrupted goes on when it is made again. Until the next one comes, the database keeps what is
/// overwritten.
///
/// TARGET is a directory, or s3://BUCKET/FOLDER, gs://BUCKET/FOLDER or az://CONTAINER/FOLDER. What
/// these stores need stands in the environment, as for their own tools: AWS_ACCESS_KEY_ID,
/// AWS_SECRET_ACCESS_KEY, AWS_REGION, AWS_ENDPOINT.
#[derive(Debug, clap::Args)]
#[command(args = super::unused(&["keyspace"]))]
#[command(subcommand_negates_reqs = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    task: Option<Task>,

    /// Where the backups are.
    #[arg(required = true, value_parser = server::paths::target)]
    target: Option<String>,

    /// Reads all rows, even if the changes would do.
    #[arg(long)]
    full: bool,

    /// Goes on, and keeps every change until the program is stopped.
    #[arg(long)]
    follow: bool,

    /// With --follow: how long a change may be missing from the backup [default: 5s]
    #[arg(long, value_name = "TIME", value_parser = when::length)]
    every: Option<Duration>,

    /// Reads no more than this in a second, to leave disk and network to others.
    #[arg(long, value_name = "SIZE")]
    rate: Option<Size>,

    /// How long the database keeps what the next backup needs, if none comes [default: 7d]
    #[arg(long, value_name = "TIME", value_parser = when::length)]
    keep_for: Option<Duration>,

    #[command(flatten)]
    key: KeyArgs,
}

#[derive(Debug, clap::Args)]
pub(super) struct KeyArgs {
    /// The file with the key that encrypts the backups: 64 hexadecimal digits, as `openssl rand
    /// -hex 32` makes them. Without the key, they are lost.
    #[arg(long, value_name = "FILE", value_parser = paths::parser())]
    key_file: Option<PathBuf>,
}

#[derive(Debug, clap::Subcommand)]
enum Task {
    /// Lists the backups, and the moments that can be restored.
    List(Place),
    /// Reads all backups back, and compares them with what was written.
    Verify(Place),
    /// Deletes backups that are not needed for any moment of the last time.
    Prune {
        #[command(flatten)]
        place: Place,

        /// How far back moments are kept: 30d, 12h.
        #[arg(long, value_name = "TIME", value_parser = when::length)]
        keep: Duration,
    },
}

#[derive(Debug, clap::Args)]
struct Place {
    /// Where the backups are.
    #[arg(value_parser = server::paths::target)]
    target: String,

    #[command(flatten)]
    key: KeyArgs,
}

impl KeyArgs {
    pub(super) fn read(&self) -> Result<Option<Key>> {
        Ok(self.key_file.as_deref().map(Key::read).transpose()?)
    }
}

impl From<holm_backup::Error> for Failure {
    fn from(error: holm_backup::Error) -> Failure {
        match error {
            holm_backup::Error::Database(error) => error.into(),
            error @ holm_backup::Error::Damaged { .. } => {
                Failure::with_code(Code::Damaged, error.to_string())
            }
            error @ holm_backup::Error::Full { .. } => {
                Failure::with_code(Code::DiskFull, error.to_string())
            }
            error => Failure::new(error.to_string()),
        }
    }
}

pub(crate) fn run(context: &mut Context, mut args: Args) -> Result {
    if let Some(Task::List(place) | Task::Verify(place) | Task::Prune { place, .. }) =
        &mut args.task
    {
        let has_limits = args.rate.is_some() || args.every.or(args.keep_for).is_some();
        if args.target.is_some() || args.full || args.follow || has_limits {
            return Err(Failure::usage(
                "list, verify and prune make no backup: write the target after them, and leave \
                 out --full, --follow, --every, --rate and --keep-for",
            ));
        }
        place.key.key_file = place.key.key_file.take().or(args.key.key_file.take());
    }
    match args.task {
        None => save(context, args),
        Some(Task::List(place)) => list(context, &place),
        Some(Task::Verify(place)) => verify(context, &place),
        Some(Task::Prune { place, keep }) => prune(context, &place, keep),
    }
}

fn save(context: &mut Context, args: Args) -> Result {
    if args.every.is_some() && !args.follow {
        say("one backup is made: --every has no effect without --follow");
    }
    context.warn_of_keyspace("a backup has all keyspaces");
    let key = args.key.read()?;
    if key.is_none() && crate::args::variable("HOLM_BACKUP_KEY").is_some() {
        say("HOLM_BACKUP_KEY is a setting of servers: only --key-file encrypts this backup");
    }
    let target = args.target.unwrap_or_default();
    let db = context.target.open()?.asynchronous()?;
    let bar = progress::bytes(None);
    let shown = bar.clone();
    let options = SaveOptions {
        is_full: args.full,
        rate: args.rate.map(|rate| rate.0 as u64),
        kept_for: args.keep_for.unwrap_or(KEEP_FOR_DEFAULT),
        progress: Arc::new(move |_, bytes| shown.set_position(bytes)),
    };
    let backups = db.wait(Backups::open_or_create(&target, key))?;
    db.wait(super::restore::warn_if_half_restored(&db));
    if args.follow {
        return follow(context, &db, &backups, args.every.unwrap_or(EVERY_DEFAULT), &options);
    }
    let set = db.wait(watched(&backups, backups.save(&db, &options)))?;
    bar.finish_and_clear();
    tell(context, &set)
}

/// Runs some work, and says so while it waits for the place.
pub(super) async fn watched<T>(backups: &Backups, work: impl Future<Output = T>) -> T {
    backups.watched(work, |error| say(&error.to_string())).await
}

/// Keeps every change until a signal stops the program.
fn follow(
    context: &mut Context,
    db: &Waiting<holm_client::Database>,
    backups: &Backups,
    every: Duration,
    options: &SaveOptions,
) -> Result {
    let (stop, stopped) = oneshot::channel();
    let is_saved = Arc::new(AtomicBool::new(false));
    // A task, because the backup may hang in a call of the system.
    let signals = db.wait(async { Signals::new() }).map_err(|error| {
        Failure::new(format!("cannot wait for signals: {error}; make backups without --follow"))
    })?;
    super::ENDS_AT_SIGNALS.store(false, Ordering::SeqCst);
    db.wait(async { drop(tokio::spawn(stop_at(signals, stop, is_saved.clone()))) });
    let stopped = async { _ = stopped.await };
    let mut written = Ok(());
    let told = |set: std::result::Result<&Set, &holm_backup::Error>| match set {
        // One every few seconds would say nothing.
        Ok(set) if set.kind == Kind::Log => {}
        Ok(set) if written.is_ok() => {
            written = tell(context, set).and_then(|()| context.output.flush());
        }
        Ok(_) => {}
        Err(error) => say(&format!("{error}: trying again")),
    };
    db.wait(watched(backups, backups.follow(db, every, options, stopped, told)))?;
    is_saved.store(true, Ordering::Relaxed);
    written
}

/// Has the backup stop at the first signal, and ends the program at the second.
async fn stop_at(mut signals: Signals, stop: oneshot::Sender<()>, is_saved: Arc<AtomicBool>) {
    signals.next().await;
    _ = stop.send(());
    if tokio::time::timeout(SLOW_STOP, signals.next()).await.is_err() {
        say(match is_saved.load(Ordering::Relaxed) {
            true => "all is saved, and the database is being closed; another signal ends this",
            false => {
                "the last changes are still being saved; another signal ends this without them"
            }
        });
        signals.next().await;
    }
    say(match is_saved.load(Ordering::Relaxed) {
        true => "ended before the database was closed; all is saved",
        false => "ended before the last changes were saved: run the backup again for them",
    });
    std::process::exit(Code::Failed as i32);
}

fn tell(context: &mut Context, set: &Set) -> Result {
    if context.output.is_json() {
        return context.output.json(&json(set));
    }
    context.output.line(&format!(
        "{} as of {}: {} in {} (@{})",
        kind(set),
        shown(set.through),
        count(set.rows(), "row"),
        bytes(set.bytes()),
        set.through
    ))
}

/// Returns a moment as a date. A database begins at timestamp 0.
fn shown(ts: Timestamp) -> String {
    if ts == Timestamp::ZERO { "the beginning".to_string() } else { time::show(ts) }
}

fn kind(set: &Set) -> &'static str {
    match set.kind {
        Kind::Full => "all rows",
        Kind::Changes => "changes",
        Kind::Log => "every change",
    }
}

fn json(set: &Set) -> Value {
    json!({
        "id": set.id,
        "kind": set.kind,
        "from_text": set.from.to_string(),
        "through_text": set.through.to_string(),
        "time": time::show(set.through),
        "rows": set.rows(),
        "bytes": set.bytes(),
    })
}

fn list(context: &mut Context, place: &Place) -> Result {
    let runtime = runtime()?;
    let backups = runtime.block_on(Backups::open(&place.target, place.key.read()?))?;
    let sets = runtime.block_on(backups.sets())?;
    if let incomplete @ 1.. = runtime.block_on(backups.count_incomplete(&sets))? {
        say(&format!(
            "files of {} are missing, so not all that is listed can be restored: see `holm backup \
             verify`",
            count(incomplete as u64, "backup")
        ));
    }
    if let Err(broken) = runtime.block_on(backups.check_chains(&sets)) {
        say(&broken.to_string());
    }
    if context.output.is_json() {
        return sets.iter().try_for_each(|set| context.output.json(&json(set)));
    }
    let row = |set: &Set| {
        let from = match set.kind {
            Kind::Full => String::new(),
            _ => shown(set.from),
        };
        let rows = table::grouped(set.rows());
        vec![kind(set).into(), from, shown(set.through), rows, bytes(set.bytes())]
    };
    let header = ["backup", "from", "up to", "rows", "size"];
    context.output.line(&table::plain(&header, sets.iter().map(row)))?;
    for (begin, end) in runtime.block_on(backups.moments())? {
        context.output.line(&match begin == end {
            true => format!("can be restored: {}", shown(end)),
            false => format!("can be restored: {} to {}, any moment", shown(begin), shown(end)),
        })?;
    }
    context.output.line(&format!("the hold for the next one: {}", backups.hold_name()))
}

fn verify(context: &mut Context, place: &Place) -> Result {
    let runtime = runtime()?;
    let backups = runtime.block_on(Backups::open(&place.target, place.key.read()?))?;
    let bar = progress::bytes(None);
    let checked = backups.verify(|so_far| bar.set_position(so_far.bytes));
    let checked = runtime.block_on(watched(&backups, checked))?;
    bar.finish_and_clear();
    if context.output.is_json() {
        return context.output.json(&json!({
            "sound": true,
            "sets": checked.sets,
            "files": checked.parts,
            "rows": checked.rows,
            "bytes": checked.bytes,
        }));
    }
    context.output.line(&format!(
        "sound: {} with {} in {} of {}",
        count(checked.sets, "backup"),
        count(checked.rows, "row"),
        count(checked.parts, "file"),
        bytes(checked.bytes)
    ))
}

fn prune(context: &mut Context, place: &Place, keep: Duration) -> Result {
    let runtime = runtime()?;
    let backups = runtime.block_on(Backups::open(&place.target, place.key.read()?))?;
    let pruned = runtime.block_on(watched(&backups, backups.prune(keep)))?;
    if context.output.is_json() {
        return context.output.json(&json!({ "sets": pruned.sets, "bytes": pruned.bytes }));
    }
    context.output.line(&format!(
        "{} deleted, {}; every moment of the last {} that could be restored still can",
        count(pruned.sets, "backup"),
        bytes(pruned.bytes),
        quantity::show(keep)
    ))
}
