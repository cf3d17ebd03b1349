//! `holm cluster recover`: shards that have lost most of their nodes for good.

use std::path::{Path, PathBuf};

use holm_client::Admin;
use serde_json::json;
use server::RecoveryPlan;

use super::super::Context;
use crate::exit::{Failure, Result, say};
use crate::file_format::is_standard;
use crate::form::{argument, shown};
use crate::text_input;

/// Far more than the plan of the largest cluster has.
const PLAN_BYTES_MAX: u64 = 1 << 30;

#[derive(Debug, clap::Subcommand)]
pub(super) enum Step {
    /// Asks all nodes what they have, writes a plan, and says what is lost. Changes nothing.
    Plan {
        /// The file for the plan. An older plan in it is replaced, or removed if nothing is to do.
        #[arg(default_value = "recovery.plan")]
        file: PathBuf,
        /// Plans empty shards in place of keys that are lost with all their copies.
        #[arg(long)]
        replace_lost: bool,
    },
    /// Says what a plan does. Needs no server.
    Show {
        /// The file with the plan.
        #[arg(default_value = "recovery.plan")]
        file: PathBuf,
    },
    /// Carries a plan out. The nodes that did not answer are given up for good.
    ///
    /// It is refused if something has changed since the plan was made, and safe to repeat.
    Apply {
        /// The file with the plan.
        #[arg(default_value = "recovery.plan")]
        file: PathBuf,
        /// Also if a node still has lost keys from before a split. The plan says how to save them.
        #[arg(long)]
        erase_older_copies: bool,
    },
}

/// Runs a step that needs a server.
pub(super) async fn run(context: &mut Context, admin: &Admin, step: Step) -> Result {
    match step {
        Step::Plan { file, replace_lost } => {
            // Before the nodes are asked, so that a wrong name is noticed at once.
            let has_older = file.is_file() && has_plan(&file)?;
            let text = admin.plan_recovery().await?;
            let mut plan = RecoveryPlan::parse(&text).map_err(Failure::new)?;
            plan.replaces_lost = replace_lost;
            if plan.has_work() {
                std::fs::write(&file, plan.to_text()).map_err(Failure::io(&file, "write"))?;
            } else if has_older {
                std::fs::remove_file(&file).map_err(Failure::io(&file, "remove"))?;
            }
            explain(context, &plan, plan.has_work().then_some(&file))
        }
        Step::Show { file } => show(context, &file),
        Step::Apply { file, erase_older_copies } => {
            let (text, plan) = read(&file)?;
            match erase_older_copies {
                true => admin.recover_erasing_older_copies(&text).await?,
                false => admin.recover(&text).await?,
            }
            if let Err(failure) = tell_backups(context).await {
                say(&format!(
                    "backups do not know of the recovery, and may have commits that are lost: \
                     run `holm holds set cluster-recovered --for 1s` ({})",
                    failure.message()
                ));
            }
            let lost: Vec<_> = plan.given_up().iter().map(ToString::to_string).collect();
            let leaves_outdated = plan.leaves_outdated();
            if context.output.is_json() {
                let empty = plan.replacement().into_iter().flat_map(|it| it.groups);
                return context.output.json(&json!({
                    "done": true,
                    "leaves_outdated": leaves_outdated,
                    "given_up": Vec::from_iter(plan.given_up().iter().map(|node| node.0)),
                    "empty_shards": Vec::from_iter(empty.map(|(shard, _)| shard)),
                }));
            }
            context.output.line(match leaves_outdated {
                false => "each shard of the plan has a leader again",
                true => {
                    "each shard that can be recovered has a leader again. One with only outdated \
                     copies has none: `holm cluster recover plan` says what to do"
                }
            })?;
            if let Some(replacement) = plan.replacement() {
                let shards: Vec<_> = replacement.groups.iter().map(|it| it.0.to_string()).collect();
                context
                    .output
                    .line(&format!("empty in place of lost keys: {}", shards.join(", ")))?;
            }
            if lost.is_empty() {
                return Ok(());
            }
            context.output.line(&format!(
                "given up for good: {}. Start new nodes with --join, until `holm cluster` finds \
                 nothing to do",
                lost.join(", ")
            ))
        }
    }
}

async fn tell_backups(context: &Context) -> Result {
    let db = context.target.client_options()?.open(&context.target.url()?).await?;
    Ok(holm_backup::note_recovery(&db).await?)
}

/// Says what the plan in a file does.
pub(super) fn show(context: &mut Context, file: &Path) -> Result {
    explain(context, &read(file)?.1, Some(file))
}

fn explain(context: &mut Context, plan: &RecoveryPlan, file: Option<&Path>) -> Result {
    let said = plan.explain();
    if context.output.is_json() {
        let file = file.map(shown);
        return context.output.json(&json!({ "file": file, "explanation": said }));
    }
    context.output.line(said.trim_end())?;
    match file {
        Some(file) => context.output.line(&format!(
            "\nThe plan is in {}. To carry it out: holm cluster recover apply {}",
            shown(file),
            argument(file)
        )),
        None => Ok(()),
    }
}

/// Returns true if a file has a plan, whole or not, and false if it is empty.
///
/// # Errors
/// If it has something else.
fn has_plan(file: &Path) -> Result<bool> {
    let text = text_of(file)?;
    match text.is_empty() || RecoveryPlan::begins(&text) {
        true => Ok(!text.is_empty()),
        false => Err(Failure::new("this is no plan: name another file").at(shown(file))),
    }
}

/// A plan may have been through a mail or an editor.
fn text_of(file: &Path) -> Result<String> {
    // As for `plan`, it is the name of a file.
    let file = if is_standard(file) { Path::new("./-") } else { file };
    let text = text_input::read_whole(file, PLAN_BYTES_MAX)?;
    Ok(text.trim().lines().flat_map(|line| [line, "\n"]).collect())
}

/// Reads a plan, and its text.
fn read(file: &Path) -> Result<(String, RecoveryPlan)> {
    let text = text_of(file)?;
    let plan = RecoveryPlan::parse(&text);
    let plan = plan.map_err(|what| Failure::new(what).at(shown(file)))?;
    Ok((text, plan))
}
