//! `holm restore`.

use std::ffi::OsString;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use base::Timestamp;
use env::{Disk, RealDisk};
use holm_backup::{Backups, Error, RestoreOptions, Restored, Selection, time};
use serde_json::json;
use transaction::ID_AHEAD_MS_MAX;

use super::Context;
use super::backup::{KeyArgs, watched};
use super::scan::warn_of_prefix;
use crate::exit::{Failure, Result, say};
use crate::form::{Text, shown};
use crate::progress;
use crate::table::count;
use crate::target::{Name, UNFINISHED};
use crate::when::{When, is_ahead};

/// Restores a database, or one keyspace, as it was at a moment.
///
/// A new directory appears under its name when it is whole. In a database that there is, rows go
/// into keyspaces that are new or empty; an interrupted restore is made again. Users and their
/// rights are not in a backup.
#[derive(Debug, clap::Args)]
#[command(args = super::unused(&["keyspace"]))]
pub(crate) struct Args {
    /// Where the backups are, as for `holm backup`.
    #[arg(value_parser = server::paths::target)]
    target: String,

    /// The moment: a date such as 2026-12-18T09:30:00Z, an age such as -5m, or a commit timestamp;
    /// otherwise the newest.
    #[arg(long, value_name = "WHEN", allow_hyphen_values = true, value_parser = moment)]
    to: Option<Moment>,

    /// Only this keyspace.
    #[arg(long, value_name = "NAME")]
    only: Option<String>,

    /// With --only: only keys that begin so.
    #[arg(long, requires = "only")]
    prefix: Option<Text>,

    /// With --only: the name that the restored keyspace gets.
    #[arg(long, value_name = "NAME", requires = "only")]
    into: Option<String>,

    #[command(flatten)]
    key: KeyArgs,
}

/// The moment to restore.
#[derive(Debug, Clone, Copy)]
struct Moment {
    timestamp: Timestamp,
    /// True for a date or an age.
    is_by_clock: bool,
}

fn moment(text: &str) -> std::result::Result<Moment, String> {
    text.parse().map(|when| match when {
        When::Exactly(timestamp) => Moment { timestamp, is_by_clock: false },
        When::Date(timestamp) => Moment { timestamp, is_by_clock: true },
        When::Ago(age) => Moment { timestamp: time::ago(age), is_by_clock: true },
    })
}

/// Opens the backups.
///
/// # Errors
/// If the moment is a time, and a clock was set ahead: then all commits since look younger than it,
/// however old they are.
async fn open(target: &str, key: Option<holm_backup::Key>, to: Option<Moment>) -> Result<Backups> {
    let backups = Backups::open(target, key).await?;
    let is_time = |to: &Moment| to.is_by_clock && !is_ahead(to.timestamp);
    let Some(Moment { timestamp, .. }) = to.filter(is_time) else { return Ok(backups) };
    let newest = backups.sets().await?.iter().map(|set| set.through).max().unwrap_or_default();
    match is_ahead(newest) {
        true => Err(Failure::new(format!(
            "the timestamps of these backups reach to {}, so a clock was wrong, and a time may \
             leave out earlier commits: if {} lies before that began, use --to {timestamp}; \
             otherwise name a commit timestamp, or leave out --to",
            time::show(newest),
            time::show(timestamp)
        ))),
        false => Ok(backups),
    }
}

pub(crate) fn run(context: &mut Context, args: Args) -> Result {
    context.warn_of_keyspace("--only restores a single keyspace");
    let key = args.key.read()?;
    warn_of_prefix(args.only.as_deref().unwrap_or_default(), args.prefix.as_ref());
    let has_prefix = args.prefix.is_some();
    let only = args.only.map(|keyspace| Selection {
        into: args.into.unwrap_or_else(|| keyspace.clone()),
        prefix: args.prefix.map(|prefix| prefix.0.to_vec()).unwrap_or_default(),
        keyspace,
    });
    let is_new = context.target.is_new()?;
    let bar = progress::rows(None);
    let progress = |rows| bar.set_position(rows);
    let to = args.to.map(|to| to.timestamp);
    let backups = open(&args.target, key, args.to);
    let options = RestoreOptions { to, only, is_new, progress: Some(&progress) };
    let restored = match is_new {
        true => restore_new(context, backups, &options)?,
        false => {
            let db = context.target.open()?.asynchronous()?;
            let backups = db.wait(backups)?;
            let restored = db.wait(watched(&backups, backups.restore(&db, &options)));
            // If the database has failed, asking it would take as long again.
            if matches!(
                restored,
                Err(Error::Damaged { .. } | Error::Place { .. } | Error::Full { .. })
            ) {
                db.wait(warn_if_half_restored(&db));
            }
            if let Err(Error::Database(_)) = restored
                && bar.position() > 0
            {
                bar.finish_and_clear();
                say("the restore has not ended: run it again before its rows are used");
            }
            restored?
        }
    };
    bar.finish_and_clear();
    let Restored { timestamp, rows, keyspaces, in_part } = restored;
    if has_prefix && rows == 0 {
        say("no key with this prefix was restored: check --prefix, and the moment in --to");
    }
    for name in in_part {
        say(&format!(
            "the keyspace {name:?} may lack rows: at that moment, an earlier restore into it had \
             not ended. Restore a later moment, or the backup which that one came from"
        ));
    }
    if context.output.is_json() {
        return context.output.json(&json!({
            "timestamp_text": timestamp.to_string(),
            "time": time::show(timestamp),
            "keyspaces": keyspaces,
            "rows_written": rows,
        }));
    }
    context.output.line(&format!(
        "{}: {} as of {} (@{timestamp})",
        context.target.db,
        count(keyspaces, "keyspace"),
        time::show(timestamp)
    ))
}

/// Says which keyspaces are left of a restore that has not ended, if the user may know that.
pub(super) async fn warn_if_half_restored(db: &holm_client::Database) {
    for name in holm_backup::half_restored(db).await.unwrap_or_default() {
        say(&half_restored(&name));
    }
}

/// Returns what to do about a keyspace that is left of a restore.
pub(super) fn half_restored(name: &str) -> String {
    format!(
        "the keyspace {name:?} is only restored in part: unless the restore is still running, run \
         it again before the rows are used. To give that up, delete them (with --keyspace, `delete \
         --all`), and its name in the keyspace holm.restores"
    )
}

/// Says that a copy was made of a keyspace while that was being restored.
pub(super) fn warn_of_part(keyspace: &str, copy: &str) {
    say(&format!(
        "the keyspace {keyspace:?} is only restored in part in this {copy}: make another once \
         the restore has ended"
    ));
}

/// Restores into a directory that appears once it is whole.
fn restore_new(
    context: &mut Context,
    backups: impl Future<Output = Result<Backups>>,
    options: &RestoreOptions<'_>,
) -> Result<Restored> {
    let directory = context.target.directory()?;
    let unfinished = unfinished(&directory)?;
    let mut other = context.target.clone();
    other.db = Name(unfinished.clone().into_os_string());
    // First, so that a wrong target leaves no directory.
    let runtime = crate::store::runtime()?;
    let backups = runtime.block_on(backups)?;
    claim(&unfinished)?;
    let db = other.create_to_fill()?.asynchronous()?;
    let restored = db.wait(watched(&backups, backups.restore(&db, options)));
    let filled = db.wait(db.now());
    let closed = db.close();
    // It is this program's own, and of no use.
    let restored = restored.inspect_err(|_| _ = std::fs::remove_dir_all(&unfinished))?;
    closed?;
    let filled = filled?;
    // After an election the original's timestamps are ahead of the clock. Those that are far ahead
    // are refused anyway, and should not be kept.
    let is_near = restored.timestamp.wall_ms() <= filled.wall_ms() + ID_AHEAD_MS_MAX;
    let until = if is_near { filled.max(restored.timestamp.next()) } else { filled };
    holm::mark_filled(&unfinished, until)?;
    put_in_place(&unfinished, &directory).map_err(Failure::io(&directory, "fill it"))?;
    Ok(restored)
}

fn put_in_place(unfinished: &Path, directory: &Path) -> std::io::Result<()> {
    let sync = |folder: &Path| std::fs::File::open(folder)?.sync_all();
    if !unfinished.starts_with(directory) {
        std::fs::rename(unfinished, directory)?;
        return match sync(&directory.join("..")) {
            // A folder may be writable but not readable, and then it cannot be opened.
            Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
                Ok(rustix::fs::syncfs(std::fs::File::open(directory)?)?)
            }
            synced => synced,
        };
    }
    if directory.join("LOCK").exists() {
        return Err(std::io::Error::other(
            "another program has created a database there meanwhile: name another directory",
        ));
    }
    let mut files = std::fs::read_dir(unfinished)?.collect::<std::io::Result<Vec<_>>>()?;
    // Without FORMAT it is no database yet.
    files.sort_by_key(|file| file.file_name() == "FORMAT");
    for file in files {
        std::fs::rename(file.path(), directory.join(file.file_name()))?;
        sync(directory)?;
    }
    std::fs::remove_dir(unfinished)
}

/// Returns where the database is until it is whole. A directory that is there may be a link or a
/// mount point, and has its owner, so it is filled and not replaced.
fn unfinished(directory: &Path) -> Result<PathBuf> {
    let unfinished = match directory.file_name().map(OsString::from) {
        _ if directory.is_dir() => directory.join(UNFINISHED),
        Some(mut name) if directory.symlink_metadata().is_err() => {
            name.push(".unfinished");
            directory.with_file_name(name)
        }
        _ => return Err(Failure::usage(format!("{}: name a new directory", shown(directory)))),
    };
    if unfinished.exists() { Err(taken(&unfinished)) } else { Ok(unfinished) }
}

/// Creates that folder, which only one of two restores can. The opening reports other errors.
fn claim(unfinished: &Path) -> Result {
    let _ = unfinished.parent().map(|parent| RealDisk.create_dir_all(parent));
    match DirBuilder::new().mode(0o700).create(unfinished) {
        Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => Err(taken(unfinished)),
        _ => Ok(()),
    }
}

fn taken(unfinished: &Path) -> Failure {
    Failure::new(format!(
        "{} is of a restore or a copy that still runs, or was interrupted: if none runs, remove it",
        shown(unfinished)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_a_date_an_age_or_a_timestamp() {
        assert_eq!(["-1h", "@1"].map(|it| moment(it).unwrap().is_by_clock), [true, false]);
        let moment = |text| moment(text).map(|moment| moment.timestamp);
        assert_eq!(moment("@123"), Ok(Timestamp::from_raw(123)));
        assert_eq!(moment("123"), Ok(Timestamp::from_raw(123)));
        assert_eq!(moment("2026-12-18T09:30:00Z").ok(), time::parse("2026-12-18T09:30:00Z"));
        assert!(moment("-1h").unwrap() < moment("-1m").unwrap());
        for wrong in ["", "@", "-", "yesterday", "2026-12-18", "09:30"] {
            assert!(moment(wrong).unwrap_err().contains("is wanted"), "{wrong}");
        }
    }
}
