//! `holm repair`.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base::key::{ETCD_HOLD, ETCD_REVISIONS, REPAIRED_HOLD};
use env::{Disk, RealDisk};
use holm::Db;
use serde_json::json;
use storage::repair::{self, RepairPlan};

use super::Context;
use super::import::NOTES_KEYSPACE;
use crate::exit::{Code, Failure, Result, say};
use crate::form::shown;
use crate::output::Output;
use crate::table::{count, grouped};

/// An empty file in the folder of a repair, until imports and the API of etcd know of its losses.
const UNNOTED: &str = "UNNOTED";

/// Shows what of a damaged database can be kept and what would be lost, and keeps it if told so.
///
/// It works table by table, whatever the size of the database: what is whole stays as it is. The
/// files as they are now are kept first, in a folder in the database's own directory, so that
/// nothing is lost by trying. A copy from before the damage is better than any repair.
#[derive(Debug, clap::Args)]
#[command(args = super::unused(&["keyspace", "memory"]), args = super::directory_flag())]
pub(crate) struct Args {
    /// Repairs; otherwise it only shows what would be done.
    #[arg(long)]
    yes: bool,
}

/// Without users, everyone is let in.
const USERS_MAY_BE_LOST: &str =
    "users and their rights may be among the losses: check them with `holm user`";

pub(crate) fn run(context: &mut Context, args: Args) -> Result {
    let directory = context.target.directory()?;
    if !directory.exists() {
        return Err(context.target.missing());
    }
    crate::target::warn_of_root(&directory);
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let owner = format!("pid {}, holm repair", std::process::id());
    let plan = match args.yes {
        true => apply(&disk, &directory, &owner)?,
        false => repair::plan(&disk, &directory, &owner)?,
    };
    // Also if nothing is damaged any more, because an earlier run may have failed here.
    let named = if args.yes { mend_catalogue(context, &plan, &directory) } else { Ok(()) };
    let told = show(&mut context.output, &plan, args.yes, &directory);
    // The verdict counts also if the reader has left.
    let told = told.and_then(|()| context.output.flush());
    if args.yes && may_lose(&plan) {
        say(USERS_MAY_BE_LOST);
    }
    named.map_err(|failure| failure.at("to end the repair, run this again"))?;
    match plan.is_needed() && !args.yes {
        true => Err(Failure::with_code(
            Code::Damaged,
            format!(
                "{}: nothing was changed: `holm repair --yes` does it, and keeps the files as they \
                 are in {}",
                context.target.db,
                shown(&plan.copies)
            ),
        )),
        false if args.yes => told,
        false => check_has_ended(&directory).and(told),
    }
}

/// Returns the marks of repairs that may have lost something, and have not got to [`note_losses`].
fn marks_in(directory: &Path) -> std::io::Result<Vec<PathBuf>> {
    let marks = std::fs::read_dir(directory)?.flatten().map(|it| it.path().join(UNNOTED));
    Ok(marks.filter(|mark| mark.exists()).collect())
}

/// Refuses a directory with such a mark. It may open, but its losses were never reported.
pub(super) fn check_has_ended(directory: &Path) -> Result {
    // The opening reports a directory that cannot be read.
    let Some(mark) = marks_in(directory).unwrap_or_default().pop() else { return Ok(()) };
    let what = "a repair has not ended, and may have lost rows and users: run `holm repair --yes`; \
                to go on without that, remove";
    Err(Failure::with_code(Code::Damaged, format!("{}: {what} {}", shown(directory), shown(&mark))))
}

/// Repairs. If that fails on the way, it tells the losses, which the next run may not find again.
fn apply(disk: &Arc<dyn Disk>, directory: &Path, owner: &str) -> Result<RepairPlan> {
    let mut begun = None;
    let done = repair::apply_telling(disk, directory, owner, &mut |plan| {
        if may_lose(plan)
            && let Err(error) = mark_losses(&plan.copies)
        {
            say(&format!("if this repair is interrupted, imports do not learn of it: {error}"));
        }
        begun = Some(plan.clone());
    });
    if let (Err(_), Some(plan)) = (&done, begun) {
        plan.losses.iter().for_each(|loss| say(&format!("lost: {loss}")));
        plan.doubts.iter().for_each(|doubt| say(&format!("not certain: {doubt}")));
        say(&format!(
            "the repair has not ended: run it again; the files as they were are in {}",
            shown(&plan.copies)
        ));
    }
    Ok(done?)
}

fn mend_catalogue(context: &Context, plan: &RepairPlan, directory: &Path) -> Result {
    let db = match context.target.open_directory() {
        // Such as that of a node.
        Err(_) if !plan.is_needed() => return Ok(()),
        db => db?,
    };
    for keyspace in db.name_lost_keyspaces()? {
        say(&format!("the name of a keyspace is lost: it is now {}", keyspace.name()));
    }
    note_losses(&db, plan, directory)?;
    Ok(db.close()?)
}

fn may_lose(plan: &RepairPlan) -> bool {
    !plan.losses.is_empty() || !plan.doubts.is_empty()
}

/// Records durably that [`note_losses`] has to follow, even if this run does not get that far.
fn mark_losses(folder: &Path) -> std::io::Result<()> {
    File::create(folder.join(UNNOTED))?.sync_all()?;
    File::open(folder)?.sync_all()
}

/// Has imports begin anew and the revision of the API of etcd jump, if this repair has lost
/// something, or an earlier one that has ended before this step.
fn note_losses(db: &Db, plan: &RepairPlan, directory: &Path) -> Result {
    let marks = marks_in(directory).map_err(Failure::io(directory, "read"))?;
    let has_readers = [ETCD_REVISIONS, NOTES_KEYSPACE].map(|it| db.find_keyspace(it).is_some());
    if (may_lose(plan) || !marks.is_empty()) && has_readers.contains(&true) {
        // Twice, because the hold has to be newer than the last commit.
        (0..2).try_for_each(|_| db.hold(REPAIRED_HOLD, db.now(), Some(Duration::ZERO)))?;
        db.release_hold(ETCD_HOLD)?;
        if !may_lose(plan) {
            say("an earlier repair had lost rows: imports and the API of etcd know of that now");
        }
    }
    if !marks.is_empty() && !may_lose(plan) {
        say(&format!("an earlier repair did not end, and {USERS_MAY_BE_LOST}"));
    }
    marks.iter().try_for_each(|it| std::fs::remove_file(it).map_err(Failure::io(it, "remove")))
}

fn show(output: &mut Output, plan: &RepairPlan, is_done: bool, directory: &Path) -> Result {
    if output.is_json() {
        return output.json(&json!({
            "needed": plan.is_needed(),
            "repaired": plan.is_needed() && is_done,
            "damages": plan.damages,
            "losses": plan.losses,
            "doubts": plan.doubts,
            "whole_tables": plan.whole_tables,
            "kept_versions": plan.kept_versions,
            "kept_transactions": plan.kept_transactions,
            "last_timestamp": plan.last_ts.raw(),
            "last_timestamp_text": plan.last_ts.to_string(),
            "copies": plan.is_needed().then(|| shown(&plan.copies)),
        }));
    }
    if !plan.is_needed() {
        return output.line(&format!("{}: nothing is damaged", shown(directory)));
    }
    for damage in &plan.damages {
        output.line(&format!("damaged: {damage}"))?;
    }
    for loss in &plan.losses {
        output.line(&format!("lost: {loss}"))?;
    }
    for doubt in &plan.doubts {
        output.line(&format!("not certain: {doubt}"))?;
    }
    output.line(&format!(
        "kept: {}, {} of the log, up to @{}; tables that stay as they are: {}",
        count(plan.kept_versions, "version"),
        count(plan.kept_transactions, "transaction"),
        plan.last_ts,
        grouped(plan.whole_tables)
    ))?;
    if is_done {
        output.line(&format!("repaired; the files as they were are in {}", shown(&plan.copies)))?;
    }
    Ok(())
}
