//! Workloads: the programs of the clients, and the checks of their histories.

mod bank;
mod list_append;
mod long_fork;
mod predicate;
mod register;

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use super::client::{Client, Failure, Program};
use super::faults::stream;
use super::judge::Violation;
use super::setup::Setup;
use crate::checker::Report;
use crate::history::{History, Outcome, TransactionId};

pub use bank::BankWorkload;
pub use list_append::ListAppendWorkload;
pub use long_fork::LongForkWorkload;
pub use predicate::PredicateWorkload;
pub use register::RegisterWorkload;

/// A program for each client, and a check of the recorded history.
pub trait Workload {
    /// Returns the program of a client. It ends once [`Client::is_closing`].
    fn client(&self, client: Client) -> Program;

    /// Checks the history.
    ///
    /// # Errors
    /// The violation found.
    fn check(&self, history: &History) -> Result<(), Violation>;
}

/// The workloads that a set-up can name. [`run_with`](super::run_with) takes the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkloadKind {
    /// See [`RegisterWorkload`].
    Register,
    /// See [`ListAppendWorkload`].
    ListAppend,
    /// See [`BankWorkload`].
    Bank,
    /// Registers whose clients do not declare their reads and so lose updates, which is not a fault
    /// of the cluster. Shows what a failure looks like; never drawn from a seed.
    Careless,
}

const KINDS: [WorkloadKind; 4] =
    [WorkloadKind::Register, WorkloadKind::ListAppend, WorkloadKind::Bank, WorkloadKind::Careless];

impl WorkloadKind {
    /// Returns the workload of a set-up.
    pub(crate) fn of(setup: &Setup) -> WorkloadKind {
        let drawn = stream(setup.seed, 102).below(KINDS.len() as u64 - 1) as usize;
        setup.workload.unwrap_or(KINDS[drawn])
    }

    pub(crate) fn make(self) -> Box<dyn Workload> {
        match self {
            WorkloadKind::Register => Box::new(RegisterWorkload::default()),
            WorkloadKind::ListAppend => Box::new(ListAppendWorkload),
            WorkloadKind::Bank => Box::new(BankWorkload),
            WorkloadKind::Careless => Box::new(RegisterWorkload { is_careless: true }),
        }
    }

    fn name(self) -> &'static str {
        match self {
            WorkloadKind::Register => "register",
            WorkloadKind::ListAppend => "list-append",
            WorkloadKind::Bank => "bank",
            WorkloadKind::Careless => "careless",
        }
    }
}

impl fmt::Display for WorkloadKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for WorkloadKind {
    type Err = String;

    fn from_str(text: &str) -> Result<WorkloadKind, String> {
        let found = KINDS.into_iter().find(|kind| kind.name() == text);
        found.ok_or_else(|| {
            let names = KINDS.map(WorkloadKind::name).join(", ");
            format!("there is no workload '{text}'; there are: {names}")
        })
    }
}

/// Returns true if a client should only read this time. One in four clients hardly writes, so it
/// stays with a node that still answers reads but can no longer commit.
fn only_looks(client: &Client) -> bool {
    client.number() % 4 == 3 && client.random(5) > 0
}

/// Waits for a random time between two transactions.
async fn think(client: &Client) {
    let millis = client.random(200);
    client.sleep(Duration::from_millis(millis)).await;
}

/// Now and then asks for a split between the keys that begin with a letter and a hexadecimal digit.
async fn split_sometimes(client: &Client, letter: char) {
    if client.random(4) == 0 {
        client.split(&format!("{letter}{:x}", client.random(16))).await;
    }
}

/// Records the outcome of a transaction. After an unknown outcome the client continues as a new
/// session, because the transaction may still take effect.
fn record(client: &Client, session: &mut u64, txn: TransactionId, result: Result<u64, Failure>) {
    let recorder = client.recorder();
    match result {
        Ok(commit_ts) => {
            recorder.commit_ts(txn, commit_ts);
            recorder.end(txn, Outcome::Committed);
        }
        Err(Failure::Conflict | Failure::NotDone) => recorder.end(txn, Outcome::Aborted),
        Err(Failure::Unknown) => {
            recorder.end(txn, Outcome::Unknown);
            *session += 1000;
        }
    }
}

fn verdict(report: &Report) -> Result<(), Violation> {
    match report.is_valid() {
        true => Ok(()),
        false => Err(Violation::new("history", report.to_string())),
    }
}
