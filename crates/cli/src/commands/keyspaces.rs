//! `holm keyspaces`, and the notice that the default keyspace is empty while others are not.

mod create;

use std::time::Duration;

use serde_json::json;

use super::Context;
use crate::exit::{Failure, Result, say};
use crate::store::{Snapshot, Store};
use crate::target::DEFAULT_KEYSPACE;
use crate::when::{self, When};

/// Lists the keyspaces, one on each line; --keyspace has the other commands work in one of them.
#[derive(Debug, clap::Args)]
#[command(args = super::unused(&["keyspace"]))]
pub(crate) struct Args {
    /// Only those that had rows at a moment of the past: a date such as
    /// 2026-12-18T09:30:00Z, an age such as -30s, -5m, or a commit timestamp (in JSON
    /// `timestamp_text`).
    #[arg(long, value_name = "WHEN", allow_hyphen_values = true)]
    at: Option<When>,

    #[command(subcommand)]
    change: Option<Change>,
}

#[derive(Debug, clap::Subcommand)]
enum Change {
    /// Creates a keyspace, unless there is one with this name. The first write to a keyspace
    /// creates it, too: this is for those that get options.
    Create(create::Args),
}

pub(crate) fn run(context: &mut Context, args: Args) -> Result {
    match args.change {
        None => list(context, args.at),
        Some(_) if args.at.is_some() => {
            Err(Failure::usage("--at lists keyspaces of the past: leave it out to create one"))
        }
        Some(Change::Create(args)) => create::run(context, args),
    }
}

fn list(context: &mut Context, at: Option<When>) -> Result {
    let db = context.target.open_to_read()?;
    let snapshot = when::snapshot(&db, at)?;
    for name in db.keyspaces()? {
        let is_json = context.output.is_json();
        let is_asked = is_json || at.is_some();
        let has_rows =
            if is_asked { has_rows(&db, &snapshot, &name, Duration::MAX)? } else { None };
        if at.is_some() && has_rows == Some(false) {
            continue;
        }
        match is_json {
            true => {
                let number = db.find_keyspace(&name)?.map(|keyspace| keyspace.number());
                let row = json!({ "keyspace": name, "has_rows": has_rows, "number": number });
                context.output.json(&row)?;
            }
            false => context.output.line(&name)?,
        }
    }
    Ok(())
}

/// Returns whether a keyspace has rows; `None` if the user may not read all of it.
fn has_rows(
    db: &Store,
    snapshot: &Snapshot,
    keyspace: &str,
    patience: Duration,
) -> Result<Option<bool>> {
    let Some(keyspace) = db.find_keyspace(keyspace)? else { return Ok(Some(false)) };
    match snapshot.has_rows(&keyspace, patience) {
        Err(holm::Error::Denied(_)) => Ok(None),
        found => Ok(Some(found?)),
    }
}

/// Maximum number of keyspaces that the notice names.
const NAMED_MAX: usize = 5;

/// Maximum number of keyspaces that are checked for the notice. Each takes a request to a server.
const PROBED_MAX: usize = 100;

/// Time after which the notice is left out: it may need a shard that does not answer.
const PROBE_TIME: Duration = Duration::from_secs(2);

/// The prefix of keyspaces that belong to the program itself.
const OWN_PREFIX: &str = "holm.";

/// Prints a notice with the keyspaces that have rows, if a command found nothing because the
/// default keyspace is empty.
pub(crate) fn explain_empty(context: &Context, db: &Store, snapshot: &Snapshot) {
    // The command has its answer, whatever becomes of this.
    let has_rows = |name: &str| has_rows(db, snapshot, name, PROBE_TIME).ok();
    if context.target.keyspace != DEFAULT_KEYSPACE
        || has_rows(DEFAULT_KEYSPACE) != Some(Some(false))
    {
        return;
    }
    let names = db.keyspaces().into_iter().flatten().filter(|name| !name.starts_with(OWN_PREFIX));
    let probed = names.take(PROBED_MAX).map_while(|name| Some((has_rows(&name)?, name)));
    let others = probed.filter_map(|(has_rows, name)| has_rows?.then_some(name));
    let mut others: Vec<_> = others.take(NAMED_MAX + 1).collect();
    if others.is_empty() {
        return;
    }
    let more = if others.len() > NAMED_MAX { " and more" } else { "" };
    others.truncate(NAMED_MAX);
    say(&format!(
        "the keyspace {DEFAULT_KEYSPACE} is empty, and there are rows in {}{more}: choose one with \
         --keyspace",
        others.join(", ")
    ));
}
