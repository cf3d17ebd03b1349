//! `holm status`: the state of a server on one screen.

use std::io::{self, IsTerminal};
use std::thread;
use std::time::{Duration, Instant};

use clap::Arg;
use holm_client::{Admin, ClusterStatus, Options, ServerStatus};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{Context, cluster, restore};
use crate::exit::{Failure, Result};
use crate::table::{self, count, grouped};

/// Shows how a server is: its health, its work in the last minute, its storage.
///
/// Without --db it asks the one on this machine. A node of a cluster tells of itself. Exits with 1
/// if the server says that something is wrong, and with 7 if there is none.
#[derive(Debug, clap::Args)]
#[command(args = super::unused(&["keyspace", "memory"]), args = server_flag())]
pub(crate) struct Args {
    /// The server, instead of the one that --db names.
    target: Option<String>,

    /// Shows it anew each second, until it is interrupted; also that the server does not answer.
    #[arg(long)]
    watch: bool,
}

/// The default server.
pub(crate) const HERE: &str = "holm://127.0.0.1:4656";

/// Returns `--db` with its meaning here, since a directory has no status.
pub(crate) fn server_flag() -> Vec<Arg> {
    let help = format!("The server, as holm://HOST:PORT [env: HOLM_DB] [default: {HERE}]");
    super::flags(&["db"]).into_iter().map(|flag| flag.help(help.clone())).collect()
}

/// Clears a terminal, and moves the cursor to the upper left corner.
const CLEAR: &str = "\x1b[H\x1b[J";

const EVERY: Duration = Duration::from_secs(1);

/// How often `--watch` looks for restores, which takes a connection of its own.
const RESTORES_EVERY: Duration = Duration::from_secs(30);

/// How long `--watch` waits before it shows the server as silent, and how long rows are waited for.
const PATIENCE: Duration = Duration::from_secs(2);

pub(crate) fn run(context: &mut Context, args: Args) -> Result {
    context.target.choose(args.target);
    context.target.serves_by_default(HERE);
    let Some(admin) = context.target.admin()? else {
        // This says so if a server has it open.
        context.target.open()?;
        return Err(Failure::usage(format!(
            "{}: no server has this directory open: `holm stats` tells of it, and --db \
             holm://HOST:PORT names a server",
            context.target.db
        )));
    };
    let options = context.target.client_options()?;
    let restores = |status: &ServerStatus| admin.wait(restored_in_part(status, &admin, &options));
    if !args.watch {
        let (status, notices) = admin.wait(admin.status_with_notices())?;
        let in_part = restores(&status).unwrap_or_default();
        show(context, &status, &notices, admin.wait(cluster_of(&admin)), &in_part)?;
        return if status.problems.is_empty() { Ok(()) } else { Err(Failure::Silent) };
    }
    let (mut answered, mut in_part) = (Instant::now(), Vec::new());
    let mut restores_due = answered;
    loop {
        let status = admin.wait(status_in_time(&admin));
        if !context.output.is_json() && io::stdout().is_terminal() {
            context.output.bytes(CLEAR.as_bytes())?;
        }
        match status {
            Ok((status, notices)) => {
                answered = Instant::now();
                if restores_due <= answered {
                    in_part = restores(&status).unwrap_or(in_part);
                    restores_due = answered + RESTORES_EVERY;
                }
                show(context, &status, &notices, admin.wait(cluster_of(&admin)), &in_part)?;
            }
            // The server may come back, so watching continues.
            Err(error) => show_silence(context, answered.elapsed(), &error)?,
        }
        context.output.flush()?;
        thread::sleep(EVERY);
    }
}

async fn status_in_time(admin: &Admin) -> holm::Result<(ServerStatus, Vec<String>)> {
    timeout(PATIENCE, admin.status_with_notices()).await.unwrap_or_else(|_| {
        let what = format!("no answer within {} s", PATIENCE.as_secs());
        Err(holm::Error::Unreachable { address: admin.address().to_string(), what })
    })
}

/// Returns the keyspaces whose restore has not ended, if that can be read. They are no problem of
/// the server: the exit code is a container's health check, and a restart would interrupt a restore
/// that is running.
async fn restored_in_part(
    status: &ServerStatus,
    admin: &Admin,
    options: &Options,
) -> Option<Vec<String>> {
    // Reads may hang at a server that has a problem.
    if !status.problems.is_empty() {
        return None;
    }
    let read = async {
        let db = options.clone().open(&format!("holm://{}", admin.address())).await.ok()?;
        let names = holm_backup::half_restored(&db).await.ok();
        db.close().await.ok().and(names)
    };
    timeout(PATIENCE, read).await.ok()?
}

/// Returns the cluster of the server, if it is a node and tells.
async fn cluster_of(admin: &Admin) -> Option<ClusterStatus> {
    admin.only_this_server().cluster().await.ok().filter(|cluster| cluster.node > 0)
}

/// Shows that the server does not answer, and since when.
fn show_silence(context: &mut Context, since: Duration, error: &holm::Error) -> Result {
    if context.output.is_json() {
        let silent_ms = since.as_millis() as u64;
        let problems = [error.to_string()];
        let silence = json!({ "state": "silent", "silent_ms": silent_ms, "problems": problems });
        return context.output.json(&silence);
    }
    let (db, since) = (&context.target.db, age(since));
    context.output.line(&format!("{db}: has not answered for {since}; it is asked again ({error})"))
}

fn show(
    context: &mut Context,
    status: &ServerStatus,
    notices: &[String],
    cluster: Option<ClusterStatus>,
    in_part: &[String],
) -> Result {
    if context.output.is_json() {
        let mut object = to_json(status);
        if let Some(cluster) = &cluster {
            object["cluster"] = cluster::to_json(cluster);
        }
        if !in_part.is_empty() {
            object["restored_in_part"] = in_part.into();
        }
        if !notices.is_empty() {
            object["notices"] = notices.into();
        }
        return context.output.json(&object);
    }
    let up = age(Duration::from_millis(status.uptime_ms));
    let ServerStatus { state, version, problems, .. } = status;
    let health = match (&problems[..], in_part) {
        ([], []) => "all is well",
        ([], _) => "a restore has not ended",
        _ => "something is wrong",
    };
    let db = &context.target.db;
    context.output.line(&format!("{db}: {state}, {health}; holm {version}, up {up}"))?;
    for name in in_part {
        context.output.line(&format!("  {}", restore::half_restored(name)))?;
    }
    for notice in notices {
        context.output.line(&format!("  {notice}"))?;
    }
    if let Some(cluster) = cluster {
        context.output.line(&format!("\nCluster\n  {}", cluster::headline(&cluster)))?;
        for advice in &cluster.advice {
            context.output.line(&format!("  {advice}"))?;
        }
    }
    for (title, lines) in sections(status) {
        context.output.line(&format!("\n{title}"))?;
        for line in table::pairs(lines).lines() {
            context.output.line(&format!("  {line}"))?;
        }
    }
    Ok(())
}

/// A title, and the lines below it.
type Section = (&'static str, Vec<(&'static str, String)>);

/// Returns the status as text.
pub(crate) fn sections(status: &ServerStatus) -> Vec<Section> {
    let bytes = table::bytes;
    let milliseconds = |microseconds: u64| format!("{:.2} ms", microseconds as f64 / 1000.0);
    let levels = status.levels.iter().map(|level| level.tables.to_string());
    let commits = format!(
        "{:.1} a second in the last minute, half within {}, 99 % within {}",
        status.commits_per_second,
        milliseconds(status.commit_p50_us),
        milliseconds(status.commit_p99_us)
    );
    let work = vec![
        ("commits", commits),
        ("reads", format!("{:.1} a second in the last minute", status.reads_per_second)),
        ("since the start", {
            let commits = count(status.commits_total, "commit");
            let conflicts = count(status.conflicts_total, "conflict");
            format!("{commits}, {conflicts}, {}", count(status.deadlocks_total, "deadlock"))
        }),
        ("clients", {
            let connections = count(status.connections.into(), "connection");
            let requests = count(status.requests_in_flight.into(), "request");
            let watches = count(status.watches.into(), "watch");
            format!("{connections}, {requests} now, {watches}")
        }),
        ("transactions", format!("{} held open", grouped(status.open_transactions.into()))),
    ];
    let storage = vec![
        ("directory", status.directory.clone()),
        ("newest commit", format!("@{}", status.now)),
        ("data", {
            let levels = levels.collect::<Vec<_>>().join("/");
            let levels = if levels.is_empty() { "0".to_string() } else { levels };
            format!("{}, tables by level: {levels}", bytes(status.table_bytes))
        }),
        ("log to replay", bytes(status.log_bytes)),
        ("to be compacted", bytes(status.debt_bytes)),
        ("free on the disk", bytes(status.disk_free_bytes)),
        ("memory", {
            format!("{} of {}", bytes(status.memory_bytes), bytes(status.memory_budget_bytes))
        }),
        ("processor", format!("{:.1} s", status.cpu_us as f64 / 1e6)),
    ];
    let problems = status.problems.iter().map(|problem| ("problem", problem.clone()));
    let mut sections = vec![("Problems", problems.collect::<Vec<_>>())];
    sections.retain(|(_, problems)| !problems.is_empty());
    sections.extend([("Work", work), ("Storage", storage)]);
    sections
}

/// Returns the status as a JSON object, with the names of the protocol.
pub(crate) fn to_json(status: &ServerStatus) -> Value {
    let levels = status
        .levels
        .iter()
        .map(|level| json!({ "level": level.level, "tables": level.tables, "bytes": level.bytes }));
    let mut object = json!({
        "version": status.version,
        "uptime_ms": status.uptime_ms,
        "directory": status.directory,
        "state": status.state,
        "problems": status.problems,
        "now": status.now,
        "now_text": status.now.to_string(),
        "commits_total": status.commits_total,
        "conflicts_total": status.conflicts_total,
        "deadlocks_total": status.deadlocks_total,
        "reads_total": status.reads_total,
        "requests_total": status.requests_total,
    });
    let more = json!({
        "commits_per_second": status.commits_per_second,
        "reads_per_second": status.reads_per_second,
        "commit_p50_us": status.commit_p50_us,
        "commit_p99_us": status.commit_p99_us,
        "connections": status.connections,
        "requests_in_flight": status.requests_in_flight,
        "open_transactions": status.open_transactions,
        "watches": status.watches,
        "table_bytes": status.table_bytes,
        "log_bytes": status.log_bytes,
        "memory_bytes": status.memory_bytes,
        "memory_budget_bytes": status.memory_budget_bytes,
        "debt_bytes": status.debt_bytes,
        "disk_free_bytes": status.disk_free_bytes,
        "cpu_us": status.cpu_us,
        "levels": levels.collect::<Vec<_>>(),
    });
    if let (Value::Object(object), Value::Object(more)) = (&mut object, more) {
        object.extend(more);
    }
    object
}

/// Formats a duration with its two largest units.
pub(crate) fn age(time: Duration) -> String {
    let seconds = time.as_secs();
    let (minutes, hours, days) = (seconds / 60, seconds / 3600, seconds / 86_400);
    match seconds {
        0..60 => format!("{seconds} s"),
        60..3600 => format!("{minutes} min {} s", seconds % 60),
        3600..86_400 => format!("{hours} h {} min", minutes % 60),
        _ => format!("{days} d {} h", hours % 24),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_have_two_units() {
        let check = |seconds, text| assert_eq!(age(Duration::from_secs(seconds)), text);
        check(59, "59 s");
        check(61, "1 min 1 s");
        check(3 * 3600 + 120, "3 h 2 min");
        check(2 * 86_400 + 3600, "2 d 1 h");
    }
}
