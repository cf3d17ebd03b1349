//! `holm sim`: clusters in a simulated world, generated from seeds.

use std::time::{Duration, Instant};

use holm_sim::world::workload::{LongForkWorkload, PredicateWorkload};
use holm_sim::world::{
    self, ClusterNode, FaultSet, LEGEND, Outcome, RaftNode, Setup, Totals, Workload, WorkloadKind,
};
use serde_json::json;

use super::Context;
use crate::exit::{Failure, Result};
use crate::progress;
use crate::table::{count, grouped, pairs};

/// Runs clusters in a simulated world where everything goes wrong, and checks what they did.
///
/// Everything follows from the seed. A seed that fails is shrunk and shown with its trace.
#[derive(Debug, clap::Args)]
#[command(args = super::unused(&["db", "keyspace", "memory"]))]
pub(crate) struct Args {
    /// The seed to run, or the first one with --minutes.
    #[arg(long, default_value_t = 0)]
    seed: u64,

    /// Seeds to run: from A up to, not including, B.
    #[arg(long, value_name = "A..B", value_parser = seeds)]
    #[arg(conflicts_with_all = ["seed", "minutes"])]
    seeds: Option<(u64, u64)>,

    /// Run seed after seed for so many minutes.
    #[arg(long, value_parser = clap::value_parser!(u64).range(..1 << 32))]
    minutes: Option<u64>,

    /// How many nodes found the group; drawn from the seed otherwise.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=7))]
    nodes: Option<u64>,

    /// What clients do: register, list-append, bank, predicate or long-fork; one of the first three
    /// is drawn from the seed otherwise.
    #[arg(long, value_parser = clients)]
    workload: Option<Clients>,

    /// Which faults there may be: all, none, or names with commas between, which are all there.
    #[arg(long)]
    faults: Option<FaultSet>,

    /// How long faults happen in each world, in simulated milliseconds.
    #[arg(long, value_name = "MS")]
    length_ms: Option<u64>,

    /// What runs on the nodes: the replica of the database, or Raft with a table and nothing else.
    #[arg(long, value_enum, default_value_t = NodeKind::Replica)]
    node: NodeKind,

    /// Run one set-up, as a failure prints it, and show its whole trace.
    #[arg(long, value_name = "SEED[:OPTIONS]")]
    replay: Option<Setup>,
}

/// What runs on the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum NodeKind {
    Replica,
    Raft,
}

/// What clients do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Clients {
    /// A workload that is part of the set-up.
    Kind(WorkloadKind),
    Predicate,
    LongFork,
}

/// What the worlds of a run have in common beside their set-ups.
#[derive(Debug, Clone, Copy)]
struct Worlds {
    node: NodeKind,
    clients: Option<Clients>,
}

impl Worlds {
    /// Returns the workload and its name, if the set-up cannot name it.
    fn workload(self) -> Option<(&'static dyn Workload, &'static str)> {
        match self.clients? {
            Clients::Kind(_) => None,
            Clients::Predicate => Some((&PredicateWorkload, "predicate")),
            Clients::LongFork => Some((&LongForkWorkload, "long-fork")),
        }
    }

    fn run(self, setup: &Setup) -> Outcome {
        match (self.workload(), self.node) {
            (Some((workload, _)), _) => world::run_with::<ClusterNode>(setup, workload),
            (None, NodeKind::Replica) => world::run::<ClusterNode>(setup),
            (None, NodeKind::Raft) => world::run::<RaftNode>(setup),
        }
    }

    fn shrink(self, outcome: &Outcome) -> Outcome {
        match (self.workload(), self.node) {
            (Some((workload, _)), _) => world::shrink_with::<ClusterNode>(outcome, workload),
            (None, NodeKind::Replica) => world::shrink::<ClusterNode>(outcome),
            (None, NodeKind::Raft) => world::shrink::<RaftNode>(outcome),
        }
    }

    /// Returns the flag that selects these worlds.
    fn flag(self) -> String {
        match (self.workload(), self.node) {
            (Some((_, name)), _) => format!("--workload {name} "),
            (None, NodeKind::Replica) => String::new(),
            (None, NodeKind::Raft) => "--node raft ".to_string(),
        }
    }
}

/// Maximum number of trace lines shown for a failure: the end is the most useful part.
const SHOWN_LINES_MAX: usize = 200;

pub(crate) fn run(context: &mut Context, args: Args) -> Result {
    let worlds = Worlds { node: args.node, clients: args.workload };
    if let (Some((_, name)), NodeKind::Raft) = (worlds.workload(), args.node) {
        return Err(Failure::usage(format!("{name} needs shards: leave out --node raft")));
    }
    if let Some(setup) = args.replay {
        let outcome = worlds.run(&Setup { keeps_trace: true, ..setup });
        let output = &mut context.output;
        let shown = output.line(LEGEND).and_then(|()| output.bytes(outcome.trace.as_bytes()));
        return finish(context, worlds, &outcome).and(shown);
    }
    let (first, end) = match (args.seeds, args.minutes) {
        (Some((first, end)), _) => (first, end),
        (None, Some(_)) => (args.seed, u64::MAX),
        (None, None) => (args.seed, args.seed.saturating_add(1)),
    };
    let until = args.minutes.map(|minutes| Duration::from_secs(minutes * 60));
    let (begun, mut totals, mut runs) = (Instant::now(), Totals::default(), 0);
    let bar = progress::message();
    for seed in first..end {
        if runs > 0 && until.is_some_and(|until| begun.elapsed() >= until) {
            break;
        }
        let mut setup = Setup::new(seed);
        setup.nodes = args.nodes.map(|nodes| nodes as usize);
        if let Some(Clients::Kind(kind)) = args.workload {
            setup.workload = Some(kind);
        }
        setup.length_ms = args.length_ms.unwrap_or(setup.length_ms);
        if let Some(faults) = args.faults {
            (setup.faults, setup.faults_always) = (faults, faults != FaultSet::ALL);
        }
        let outcome = worlds.run(&setup);
        runs += 1;
        totals.add(&outcome.totals);
        if outcome.violation.is_some() {
            bar.set_message(format!("seed {seed} fails; looking for a smaller run"));
            let small = worlds.shrink(&outcome);
            bar.finish_and_clear();
            return failed(context, worlds, seed, &small);
        }
        bar.set_message(format!("seed {seed}"));
    }
    bar.finish_and_clear();
    show(context, runs, &totals, begun.elapsed())
}

fn failed(context: &mut Context, worlds: Worlds, seed: u64, small: &Outcome) -> Result {
    let lines: Vec<&str> = small.trace.lines().collect();
    let shown = lines.len().saturating_sub(SHOWN_LINES_MAX);
    if !context.output.is_json() {
        let before = (shown > 0).then(|| format!("... {shown} lines before"));
        let mut all = [LEGEND].into_iter().chain(before.as_deref()).chain(lines[shown..].to_vec());
        let _ = all.try_for_each(|line| context.output.line(line));
    }
    finish(context, worlds, small).map_err(|failure| failure.at(format!("seed {seed}")))
}

/// Fails if there is a violation, also if the output is closed.
fn finish(context: &mut Context, worlds: Worlds, outcome: &Outcome) -> Result {
    let Some(violation) = &outcome.violation else { return Ok(()) };
    if context.output.is_json() {
        let _ = context.output.json(&json!({
            "seed": outcome.setup.seed,
            "seed_text": outcome.setup.seed.to_string(),
            "replay": outcome.setup.to_string(),
            "invariant": violation.name,
            "detail": violation.detail,
        }));
    }
    let _ = context.output.flush();
    let (flag, replay) = (worlds.flag(), &outcome.setup);
    Err(Failure::new(format!("{violation}; holm sim {flag}--replay {replay} shows how")))
}

fn show(context: &mut Context, runs: u64, totals: &Totals, took: Duration) -> Result {
    let simulated = totals.micros as f64 / 1e6;
    let seconds = took.as_secs_f64().max(1e-9);
    let output = &mut context.output;
    if output.is_json() {
        return output.json(&json!({
            "seeds": runs,
            "simulated_hours": simulated / 3600.0,
            "times_real_time": simulated / seconds,
            "steps": totals.steps,
            "steps_per_second": totals.steps as f64 / seconds,
            "events": totals.events,
            "crashes": totals.crashes,
            "elections": totals.elections,
            "committed": totals.committed,
            "answered": totals.answered,
            "violations": 0,
        }));
    }
    output.line(&pairs([
        ("seeds", grouped(runs)),
        (
            "simulated",
            format!("{:.1} hours, {:.0} times real time", simulated / 3600.0, simulated / seconds),
        ),
        (
            "steps",
            format!("{}, {:.0} a second", grouped(totals.steps), totals.steps as f64 / seconds),
        ),
        ("crashes", grouped(totals.crashes)),
        ("elections", grouped(totals.elections)),
        ("committed", count(totals.committed, "entry")),
        ("answered", format!("{} of clients", count(totals.answered, "operation"))),
        ("violations", "0".to_string()),
    ]))
}

fn clients(text: &str) -> std::result::Result<Clients, String> {
    match text {
        "predicate" => Ok(Clients::Predicate),
        "long-fork" => Ok(Clients::LongFork),
        _ => text.parse().map(Clients::Kind).map_err(|known| known + ", predicate, long-fork"),
    }
}

fn seeds(text: &str) -> std::result::Result<(u64, u64), String> {
    let wrong = || format!("'{text}' is no range of seeds, such as 0..1000");
    let (first, end) = text.split_once("..").ok_or_else(wrong)?;
    let (first, end) = (first.parse().map_err(|_| wrong())?, end.parse().map_err(|_| wrong())?);
    if first < end { Ok((first, end)) } else { Err(wrong()) }
}
