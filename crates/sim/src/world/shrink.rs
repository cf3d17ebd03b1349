//! Reduces a run that fails: fewer faults, less time, fewer clients and nodes.
//!
//! Each step is a new run, which may take a completely different course. It is kept if it violates
//! the same invariant.

use super::faults::FaultSet;
use super::node::Node;
use super::outcome::Outcome;
use super::setup::Setup;
use super::workload::{Workload, WorkloadKind};

/// Maximum number of runs, so that the result arrives in acceptable time.
const RUNS_MAX: u32 = 200;

/// Returns the smallest run found that violates the same invariant, with its trace.
pub fn shrink<N: Node>(failed: &Outcome) -> Outcome {
    if failed.violation.is_none() {
        return failed.clone();
    }
    let workload = WorkloadKind::of(&failed.setup);
    let mut shrunk = failed.clone();
    shrunk.setup.workload = Some(workload);
    shrink_with::<N>(&shrunk, &*workload.make())
}

/// As [`shrink`], for a run with your own workload.
pub fn shrink_with<N: Node>(failed: &Outcome, workload: &dyn Workload) -> Outcome {
    let Some(name) = failed.violation.as_ref().map(|violation| violation.name) else {
        return failed.clone();
    };
    let mut runs = 0;
    let mut fails = |setup: &Setup| {
        runs += 1;
        let outcome = (runs < RUNS_MAX).then(|| super::run_with::<N>(setup, workload))?;
        let is_same = outcome.violation.as_ref().is_some_and(|found| found.name == name);
        is_same.then_some(outcome)
    };
    let mut best = failed.clone();
    // From here on the faults are listed explicitly, so that removing one does not change the
    // others.
    let named = Setup { faults: failed.present, faults_always: true, ..failed.setup.clone() };
    if let Some(outcome) = fails(&named) {
        best = outcome;
    }
    loop {
        let before = best.setup.clone();
        for smaller in smaller(&before, best.totals.micros, name) {
            if let Some(outcome) = fails(&smaller) {
                best = outcome;
                break;
            }
        }
        if best.setup == before {
            break;
        }
    }
    // Repeat the smallest failing run with its trace, even if the budget is used up.
    super::run_with::<N>(&Setup { keeps_trace: true, ..best.setup }, workload)
}

/// Returns set-ups that are a little smaller. Those that make the run easier to understand come
/// first, because a run cut to the moment of its failure has no time left to fail with fewer
/// clients.
fn smaller(setup: &Setup, failed_micros: u64, name: &str) -> Vec<Setup> {
    let mut smaller = Vec::new();
    if setup.faults_always {
        if setup.faults != FaultSet::NONE {
            smaller.push(Setup { faults: FaultSet::NONE, ..setup.clone() });
        }
        for fault in setup.faults.iter() {
            smaller.push(Setup { faults: setup.faults.without(fault), ..setup.clone() });
        }
    }
    for clients in [1, setup.clients / 2, setup.clients - setup.clients.min(1)] {
        if (1..setup.clients).contains(&clients) {
            smaller.push(Setup { clients, ..setup.clone() });
        }
    }
    if setup.nodes != Some(3) {
        smaller.push(Setup { nodes: Some(3), ..setup.clone() });
    }
    // If it failed before the faults ended, they can end soon after the failure.
    let failed_ms = (failed_micros / 1000 + 1).min(setup.length_ms);
    for length_ms in [failed_ms / 2, failed_ms * 9 / 10, failed_ms] {
        if length_ms < setup.length_ms {
            smaller.push(Setup { length_ms, ..setup.clone() });
        }
    }
    // A world without time to recover violates "life", which would be another failure.
    for calm_ms in [setup.calm_ms / 2, setup.calm_ms * 9 / 10] {
        if name != "life" && calm_ms < setup.calm_ms {
            smaller.push(Setup { calm_ms, ..setup.clone() });
        }
    }
    smaller
}
