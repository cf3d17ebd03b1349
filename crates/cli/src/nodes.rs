//! Runs the nodes of a cluster as child processes, for the demo and for tests.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use bench::Started;
use holm_client::{Admin, ClusterStatus};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::exit::{Failure, Result};
use crate::form::shown;

/// Interval of polling the status of a cluster.
const POLL_EVERY: Duration = Duration::from_millis(20);

/// Interval at which nodes with faults compare their data.
const COMPARE_EVERY: &str = "4s";

/// The options of a node.
#[derive(Debug, Clone, Default)]
pub(crate) struct Start {
    pub(crate) directory: PathBuf,
    /// The value of `--listen`.
    pub(crate) listen: String,
    /// The value of `--advertise`.
    pub(crate) advertise: Option<String>,
    /// The value of `--replicas`.
    pub(crate) replicas: u32,
    /// The value of `--join`.
    pub(crate) join: Vec<String>,
    /// Another program to run instead of this one.
    pub(crate) program: Option<PathBuf>,
    /// Whether faults of its disk and clock can be switched on. Such a node compares its data with
    /// the others every few seconds.
    pub(crate) has_faults: bool,
    /// Whether it serves the API of etcd, at any port.
    pub(crate) has_etcd: bool,
}

/// A running node, which is killed on drop.
pub(crate) struct NodeProcess {
    child: Started,
    /// The address it listens on, HOST:PORT.
    pub(crate) address: String,
    /// Where it serves the API of etcd.
    pub(crate) etcd: Option<String>,
}

impl NodeProcess {
    /// Starts a node, and waits until clients can connect. Its log is a file beside the directory.
    pub(crate) fn start(start: &Start) -> Result<NodeProcess> {
        let failure = |error| Failure::of_io("this program", "start again", &error);
        let path = start.directory.with_extension("log");
        let log = File::options().create(true).append(true).open(&path).map_err(failure)?;
        let own = || std::env::current_exe().map_err(failure);
        let mut command = Command::new(start.program.clone().map_or_else(own, Ok)?);
        bench::keep_apart(&mut command);
        // These nodes are killed, and must have all that they have acknowledged.
        command.env_remove("HOLM_DURABILITY");
        command.arg("--db").arg(&start.directory);
        command.args(["start", "--admin", "127.0.0.1:0", "-o", "json", "--log", "json"]);
        command.args(["--listen", &start.listen, "--replicas", &start.replicas.to_string()]);
        if let Some(advertise) = &start.advertise {
            command.args(["--advertise", advertise]);
        }
        if start.has_etcd {
            command.args(["--etcd", "127.0.0.1:0"]);
        }
        if !start.join.is_empty() {
            command.args(["--join", &start.join.join(",")]);
        }
        if start.has_faults {
            command.args(["--faults", "--compare", COMPARE_EVERY]);
        }
        let stdin = if start.has_faults { Stdio::piped() } else { Stdio::null() };
        command.stdin(stdin).stdout(Stdio::piped()).stderr(log);
        static AT_SIGNALS: OnceLock<bool> = OnceLock::new();
        // Otherwise the nodes would outlive this program.
        AT_SIGNALS.get_or_init(|| bench::remove_at_signals().is_ok());
        let mut child = Started::new(&mut command).map_err(failure)?;
        let mut line = String::new();
        if let Some(stdout) = child.0.stdout.take() {
            BufReader::new(stdout).read_line(&mut line).map_err(failure)?;
        }
        let greeting: Value = serde_json::from_str(&line).unwrap_or_default();
        let address = greeting["db"].as_str().and_then(|url| url.strip_prefix("holm://"));
        let etcd = greeting["etcd"].as_str().map(str::to_string);
        match address.map(str::to_string) {
            Some(address) => Ok(NodeProcess { child, address, etcd }),
            None => Err(Failure::new(format!("a node did not start: see {}", shown(path)))),
        }
    }

    /// Returns the number of its process.
    pub(crate) fn id(&self) -> u32 {
        self.child.0.id()
    }

    /// Switches a fault of the node's disk or clock on, or all of them off with `heal`.
    pub(crate) fn switch_faults(&mut self, line: &str) {
        // An error means that the node has ended, and the next one starts without faults.
        if let Some(stdin) = &mut self.child.0.stdin {
            let _ = writeln!(stdin, "{line}").and_then(|()| stdin.flush());
        }
    }

    /// Kills the node with SIGKILL.
    pub(crate) fn kill(&mut self) {
        // An error means that the node has already ended.
        let _ = (self.child.0.kill(), self.child.0.wait());
    }

    /// Stops the node with SIGTERM, and waits for its end.
    pub(crate) fn stop(&mut self) {
        self.signal(Signal::TERM);
        let _ = self.child.0.wait();
    }

    /// Suspends the node, or lets it continue.
    pub(crate) fn suspend(&self, is_suspended: bool) {
        self.signal(if is_suspended { Signal::STOP } else { Signal::CONT });
    }

    fn signal(&self, signal: Signal) {
        if let Some(pid) = Pid::from_raw(self.id() as i32) {
            let _ = kill_process(pid, signal);
        }
    }
}

/// Waits until a cluster can lose `can_lose` nodes; returns its status. Asks the addresses in turn.
///
/// # Errors
/// If that takes longer than `at_most`.
pub(crate) async fn wait_until_whole(
    addresses: &[String],
    can_lose: u32,
    at_most: Duration,
) -> Result<ClusterStatus> {
    let until = Instant::now() + at_most;
    let mut last = String::new();
    while Instant::now() < until {
        for address in addresses {
            let status = async { Admin::new(&format!("holm://{address}"))?.cluster().await };
            match tokio::time::timeout(Duration::from_secs(1), status).await {
                Ok(Ok(status)) if status.leader > 0 && status.can_lose >= can_lose => {
                    return Ok(status);
                }
                Ok(Ok(status)) => last = status.advice.join("; "),
                Ok(Err(error)) => last = error.to_string(),
                Err(_) => last = format!("{address} does not answer"),
            }
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
    Err(Failure::new(format!("the cluster is not whole after {at_most:?}: {last}")))
}
