//! `holm holds`.

use std::time::Duration;

use holm::{Hold, Timestamp};
use holm_backup::time;
use serde_json::{Value, json};

use super::Context;
use crate::exit::{Failure, Result, say};
use crate::table;
use crate::when::{self, When};

/// Keeps the past under a name, for a backup or a reader of changes that is away.
///
/// Without a command it lists the holds. What they keep can be read with `--at`, and takes space
/// until they are moved or released. A program that has the database open calls `Db::hold`.
#[derive(Debug, clap::Args)]
#[command(args = super::unused(&["keyspace"]))]
pub(crate) struct Args {
    #[command(subcommand)]
    change: Option<Change>,
}

#[derive(Debug, clap::Subcommand)]
enum Change {
    /// Holds the past from now on, or from a point in time; moves the hold if there is one.
    Set {
        /// Its name.
        name: String,

        /// The oldest moment that is to be kept: a date such as 2026-12-18T09:30:00Z, an age
        /// such as -5m, or a commit timestamp.
        #[arg(long, value_name = "WHEN", allow_hyphen_values = true)]
        at: Option<When>,

        /// Lets go by itself after a time such as 12h or 7d.
        #[arg(long = "for", value_name = "TIME", value_parser = when::length)]
        lasting: Option<Duration>,
    },
    /// Lets the past go.
    Release {
        /// The name of the hold.
        name: String,
    },
}

pub(crate) fn run(context: &mut Context, args: Args) -> Result {
    let db = context.target.open()?;
    match args.change {
        None => list(context, &db.holds()?),
        Some(Change::Set { name, at, lasting }) => {
            let from = match at {
                Some(when) => when.timestamp(&db)?,
                None => db.now()?,
            };
            db.hold(&name, from, lasting)?;
            if name == base::key::ETCD_HOLD {
                say("the API of etcd sets this hold by itself, and trusts it: if that API is in \
                     use, choose another name, and release this hold while no server has --etcd");
            }
            acknowledge(context, &name, Some(from))
        }
        Some(Change::Release { name }) => {
            if !db.release_hold(&name)? {
                return Err(Failure::new(format!(
                    "there is no hold {name:?}: `holm holds` lists them"
                )));
            }
            if name == base::key::ETCD_HOLD {
                say("if the API of etcd is in use, its earlier revisions are given up, and its \
                     revision may jump at the next start or import: `etcdctl compact` only frees \
                     space");
            }
            if name.starts_with("backup.") {
                say("the next backup to that target is full. If this database is a copy, give it \
                     another target: without the hold it may take that of the original over");
            }
            acknowledge(context, &name, None)
        }
    }
}

fn acknowledge(context: &mut Context, name: &str, from: Option<Timestamp>) -> Result {
    if context.output.is_json() {
        return context.output.json(&json!({
            "name": name,
            "from": from.map(Timestamp::raw),
            "from_text": from.map(|from| from.to_string()),
        }));
    }
    context.output.line(&match from {
        Some(from) => format!("{name} holds everything from @{from} on"),
        None => format!("{name} is released"),
    })
}

fn list(context: &mut Context, holds: &[Hold]) -> Result {
    if context.output.is_json() {
        return holds.iter().try_for_each(|hold| context.output.json(&json(hold)));
    }
    if holds.is_empty() {
        return context.output.line("nothing is held");
    }
    let row = |hold: &Hold| {
        let state = match (hold.is_kept, hold.until_ms) {
            (false, _) => "has ended".to_string(),
            (true, Some(until_ms)) => {
                let until = Timestamp::from_parts(until_ms.min(Timestamp::MAX.wall_ms()), 0);
                format!("until @{until} ({})", time::show(until))
            }
            (true, None) => "until released".to_string(),
        };
        vec![hold.name.to_string(), format!("@{}", hold.from), state]
    };
    context.output.line(&table::plain(&["hold", "from", ""], holds.iter().map(row)))
}

/// Returns a hold as a JSON object.
pub(crate) fn json(hold: &Hold) -> Value {
    json!({
        "name": hold.name.as_ref(),
        "from": hold.from.raw(),
        "from_text": hold.from.to_string(),
        "until_ms": hold.until_ms,
        "is_kept": hold.is_kept,
    })
}
