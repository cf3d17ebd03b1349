//! Load on servers: many concurrent clients, against any server with an address.
//!
//! ```text
//!   --start holm,etcd,redis      starts each server, on this disk, for the whole run
//!   --target holm://host:port    uses a running server; a directory is Holm without a network
//!
//!   for each run:  for each cell:  for each target, beginning with another one each run:
//!                                  warm up -> measure: rates, latencies, processor time
//! ```
//!
//! A closed loop (the default) sends a client's next operation when the previous one is answered:
//! it measures the maximum throughput of a server. An open loop (`--rate`) sends at fixed times,
//! regardless of the server, and measures latency from the time at which an operation was due, so a
//! stall counts for all operations due in it (Gil Tene's "coordinated omission").
//!
//! Servers share the machine with the clients here, so a rate includes the cost of both. The
//! server's processor time for each operation is measured separately by the kernel.

mod adaptor;
mod client;
mod drive;
mod embedded;
mod etcd;
mod holm;
mod http;
mod mysql;
mod postgres;
mod redis;
mod servers;
mod sql;

use std::collections::BTreeMap;
use std::io::{IsTerminal, stderr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use crate::figures::{Figures, median};
use crate::json::Json;
use crate::load::adaptor::Address;
use crate::load::client::Client;
use crate::load::drive::Plan;
use crate::load::etcd::Watches;
use crate::load::servers::{Api, Server, Start};
use crate::options::seconds;
use crate::remark;
use crate::store::Result;
use crate::table::{Table, rate, ratio, time};

/// Drives servers with many concurrent clients.
#[derive(Clone, Debug, clap::Args)]
pub struct Load {
    /// Servers to start for this run, comma-separated, each on a new directory under `--dir`:
    /// `holm`, `holm-tls`, `etcd`, `redis`, clusters as `holm:3` and `etcd:3`, and `holm:3/100`
    /// with the keys in 100 shards. Each program has to be in the `PATH`.
    #[arg(long, value_delimiter = ',')]
    start: Vec<Start>,

    /// The protocol for servers of Holm that are started.
    #[arg(long, value_enum, default_value = "own")]
    api: Api,

    /// Connects to all nodes of a started cluster in turn, as clients of etcd do, and not to its
    /// leader alone: only for the API of etcd.
    #[arg(long)]
    all_nodes: bool,

    /// Watches that are open meanwhile, each of one record: only for the API of etcd.
    #[arg(long, default_value_t = 0)]
    watches: u32,

    /// Servers that are already running: `holm://host:port`, `etcd://host:port`,
    /// `redis://host:port`, `postgres://host:port` and `mysql://host:port` for `transfer`, or a
    /// directory, which is opened by this process.
    #[arg(long, value_delimiter = ',')]
    target: Vec<Address>,

    /// Operations to run, comma-separated: `put`, `get`, `txn-N` (one transaction that writes N
    /// keys), `append` (new keys, each behind the last one), `append-N` (the same in a keyspace
    /// that is hashed into N buckets), `transfer` (from one of two accounts to the other),
    /// `ycsb-a` to `ycsb-f`, and `ycsb-a-N` (N operations of the mix a, b, e or f in each
    /// transaction).
    #[arg(long, value_delimiter = ',', default_value = "put,get")]
    work: Vec<Work>,

    /// Numbers of concurrent clients, comma-separated, 1 to 1024.
    #[arg(long, value_delimiter = ',', default_value = "1,64")]
    clients: Vec<u32>,

    /// Connections that the clients share; by default one for each client, and 64 at most.
    #[arg(long)]
    connections: Option<u32>,

    /// Operations per second of all clients together, in an open loop; 0.001 to 1000000.
    #[arg(long)]
    rate: Option<f64>,

    /// Bytes of a value.
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,

    /// Records that are loaded before the measurement, and that keys are drawn from.
    #[arg(long, default_value_t = 10_000)]
    records: u64,

    /// Measured time of each cell. Operations due in it are awaited for up to ten more seconds.
    #[arg(long, default_value_t = 5.0, value_parser = seconds)]
    seconds: f64,

    /// Time before the measured one.
    #[arg(long, default_value_t = 1.0, value_parser = seconds)]
    warm_up: f64,

    /// Number of repetitions of everything; the table shows medians.
    #[arg(long, default_value_t = 3)]
    runs: u32,

    /// Directory for the data of the started servers.
    #[arg(long, default_value = ".")]
    dir: PathBuf,

    /// File for all results.
    #[arg(long)]
    json: Option<PathBuf>,

    /// Seed of keys and values.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// Maximum number of clients: each is a task, and all of them share one thread.
const CLIENTS_MAX: u32 = 1024;

/// Maximum length of a value, which each client holds in memory. Servers have limits of their own.
const VALUE_BYTES_MAX: usize = 1 << 30;

/// Rates of an open loop: from an operation in a quarter of an hour to more than one thread can
/// send.
const RATES: RangeInclusive<f64> = 1e-3..=1e6;

/// Default maximum of connections: with more, their own cost dominates the measurement.
const CONNECTIONS: u32 = 64;

/// The operation that a client repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Work {
    /// Writes a key, durably.
    Put,
    /// Reads a key's newest value.
    Get,
    /// Writes this many keys in one transaction, durably.
    Txn(u32),
    /// Writes new keys, each behind the last one, durably; in a keyspace of so many buckets if that
    /// is not 0.
    Append(u32),
    /// Reads the balances of two accounts and writes both, in one serializable transaction.
    Transfer,
    /// One of YCSB's mixes, by its letter.
    Ycsb(char),
    /// So many operations of such a mix in each transaction.
    YcsbTxn(char, u32),
}

impl FromStr for Work {
    type Err = String;

    fn from_str(word: &str) -> std::result::Result<Work, String> {
        let unknown = || format!("no work is called {word:?}: put, get, txn-10, append, ycsb-a");
        match word.split_once('-') {
            None if word == "put" => Ok(Work::Put),
            None if word == "get" => Ok(Work::Get),
            None if word == "append" => Ok(Work::Append(0)),
            None if word == "transfer" => Ok(Work::Transfer),
            Some(("append", buckets)) => match buckets.parse() {
                Ok(buckets @ 2..=1024) => Ok(Work::Append(buckets)),
                _ => Err(format!("{word:?}: a keyspace has 2 to 1024 buckets")),
            },
            Some(("txn", keys)) => match keys.parse() {
                Ok(keys @ 1..=1000) => Ok(Work::Txn(keys)),
                _ => Err(format!("{word:?}: a transaction here writes 1 to 1000 keys")),
            },
            Some(("ycsb", rest)) if let Some((letter, count)) = rest.split_once('-') => {
                match (letter.parse(), count.parse()) {
                    (Ok(letter @ ('a' | 'b' | 'e' | 'f')), Ok(count @ 1..=1000)) => {
                        Ok(Work::YcsbTxn(letter, count))
                    }
                    _ => Err(format!("{word:?}: it takes a, b, e or f, and 1 to 1000 operations")),
                }
            }
            Some(("ycsb", letter)) if letter.len() == 1 && "abcdef".contains(letter) => {
                Ok(Work::Ycsb(letter.chars().next().unwrap_or('a')))
            }
            _ => Err(unknown()),
        }
    }
}

impl Work {
    /// Returns the number of buckets of the keyspace that it needs; 0 for the common one.
    fn buckets(self) -> u32 {
        if let Work::Append(buckets) = self { buckets } else { 0 }
    }
}

impl std::fmt::Display for Work {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Work::Put => f.write_str("put"),
            Work::Get => f.write_str("get"),
            Work::Txn(keys) => write!(f, "txn-{keys}"),
            Work::Append(0) => f.write_str("append"),
            Work::Append(buckets) => write!(f, "append-{buckets}"),
            Work::Transfer => f.write_str("transfer"),
            Work::Ycsb(letter) => write!(f, "ycsb-{letter}"),
            Work::YcsbTxn(letter, count) => write!(f, "ycsb-{letter}-{count}"),
        }
    }
}

/// One measurement: the work and the number of clients.
type Cell = (Work, u32);

impl Load {
    /// Measures and prints; returns whether everything could be measured.
    ///
    /// # Errors
    /// A server that does not start, wrong options.
    pub(crate) fn run(&self, is_json: bool) -> Result<bool> {
        if self.clients.iter().any(|clients| !(1..=CLIENTS_MAX).contains(clients)) {
            return Err(format!("1 to {CLIENTS_MAX} clients").into());
        }
        if self.value_bytes > VALUE_BYTES_MAX {
            return Err(format!("--value-bytes: it takes {VALUE_BYTES_MAX} at most").into());
        }
        if let Some(rate) = self.rate.filter(|rate| !RATES.contains(rate)) {
            let (least, most) = (RATES.start(), RATES.end());
            return Err(format!("--rate {rate}: it takes {least} to {most} a second").into());
        }
        if let Some(at) =
            (1..self.start.len()).find(|at| self.start[..*at].contains(&self.start[*at]))
        {
            return Err(format!(
                "server {} of --start is one of those before it: name each once",
                at + 1
            )
            .into());
        }
        crate::leftovers::remove_at_signals()?;
        // One thread, because the rest of the machine is for the server.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let mut servers: Vec<Server> = Vec::new();
        for kind in &self.start {
            servers.push(Server::start(*kind, self.api, self.all_nodes, &self.dir)?);
        }
        servers.extend(self.target.iter().cloned().map(Server::there));
        if servers.is_empty() {
            return Err("nothing to drive: --start holm, or --target holm://host:port".into());
        }
        let mut samples: BTreeMap<(Cell, usize), Vec<Figures>> = BTreeMap::new();
        let mut is_whole = true;
        for run in 0..self.runs {
            for work in &self.work {
                for &clients in &self.clients {
                    for turn in 0..servers.len() {
                        let number = (turn + run as usize) % servers.len();
                        let server = &servers[number];
                        let plan = self.plan(*work, clients);
                        let name = format!("run {} {work}/{clients} {}", run + 1, server.name());
                        match runtime.block_on(measure(server, &plan, &name)) {
                            Ok(figures) => {
                                remark(format_args!("{name}: {}/s\n", rate(figures.rate())));
                                let cell = ((*work, clients), number);
                                samples.entry(cell).or_default().push(figures);
                            }
                            Err(error) => {
                                is_whole = false;
                                remark(format_args!("{name}: failed: {error}\n"));
                            }
                        }
                    }
                }
            }
        }
        self.report(&servers, &samples, is_json)?;
        Ok(is_whole)
    }

    fn plan(&self, work: Work, clients: u32) -> Plan {
        Plan {
            work,
            clients,
            connections: self.connections.unwrap_or(CONNECTIONS).clamp(1, clients),
            rate: self.rate,
            value_bytes: self.value_bytes,
            records: self.records.max(2),
            warm_up: Duration::from_secs_f64(self.warm_up.max(0.0)),
            measured: Duration::from_secs_f64(self.seconds.max(0.1)),
            seed: self.seed,
            watches: self.watches,
        }
    }

    fn report(
        &self,
        servers: &[Server],
        samples: &BTreeMap<(Cell, usize), Vec<Figures>>,
        is_json: bool,
    ) -> Result<()> {
        let median_of = |cell, server, name| {
            let samples = samples.get(&(cell, server))?;
            median(samples.iter().filter_map(|figures| figures.get(name)))
        };
        let mut titles = vec!["", "ops/s", "of first", "p50", "p95", "p99", "p99.9", "max"];
        titles.extend(["server cpu/op", "of first", "written/op", "errors"]);
        let mut table = Table::new(&titles);
        let mut cells: Vec<Cell> = samples.keys().map(|(cell, _)| *cell).collect();
        cells.dedup();
        for &cell in &cells {
            for (number, server) in servers.iter().enumerate() {
                let get = |name| median_of(cell, number, name);
                let Some(ops) = get("ops_per_s") else { continue };
                let cpu = get("server_cpu_us_per_op");
                let of_first = |name: &'static str| {
                    let first = median_of(cell, 0, name).filter(|&first| first > 0.0)?;
                    Some(ratio(get(name)? / first))
                };
                let mut row = vec![format!("{}/{} {}", cell.0, cell.1, server.name()), rate(ops)];
                row.push(of_first("ops_per_s").unwrap_or_default());
                for name in ["p50_us", "p95_us", "p99_us", "p999_us", "max_us"] {
                    row.push(get(name).map(time).unwrap_or_default());
                }
                row.push(cpu.map(time).unwrap_or_default());
                row.push(of_first("server_cpu_us_per_op").unwrap_or_default());
                let written = get("server_written_bytes_per_op");
                row.push(written.map(|bytes| format!("{bytes:.0} B")).unwrap_or_default());
                // Of all runs: a median would hide those of one.
                let runs = samples.get(&(cell, number)).into_iter().flatten();
                let errors: f64 = runs.filter_map(|figures| figures.get("errors")).sum();
                row.push(format!("{errors:.0}"));
                table.row(row);
            }
        }
        let json = || {
            let samples = samples.iter().flat_map(|((cell, server), runs)| {
                runs.iter().map(|figures| {
                    let mut fields = vec![
                        ("cell".to_owned(), Json::from(&*format!("{}/{}", cell.0, cell.1))),
                        ("server".to_owned(), Json::from(&*servers[*server].name())),
                    ];
                    fields.extend(figures.fields());
                    Json::Object(fields)
                })
            });
            Json::object([("load", Json::List(samples.collect()))])
        };
        if let Some(path) = &self.json {
            std::fs::write(path, format!("{}\n", json()))?;
        }
        match is_json {
            true => crate::say(&json().to_string().replace('\n', "")),
            false => crate::say(&table.to_string()),
        }
    }
}

/// Measures one cell. Meanwhile, a terminal shows the progress.
async fn measure(server: &Server, plan: &Plan, name: &str) -> Result<Figures> {
    let addresses = server.addresses();
    let clients = Client::open_all(&addresses, &server.leaders, plan).await?;
    let watches = Watches::open(&addresses, plan).await?;
    let is_terminal = stderr().is_terminal();
    let place = name.to_owned();
    let tell = move |line: &str| {
        if is_terminal {
            // Without line wrapping, so that the next line can replace this one.
            remark(format_args!("{CLEAR_LINE}\x1b[?7l{place}: {line}\x1b[?7h"));
        }
    };
    let figures = drive::measure(clients, plan, || server.usage(), tell).await;
    if is_terminal {
        remark(format_args!("{CLEAR_LINE}"));
    }
    if let Some(events) = watches.events() {
        remark(format_args!("{name}: {events} events for {} watches\n", plan.watches));
    }
    figures
}

/// Clears the current line of a terminal.
const CLEAR_LINE: &str = "\r\x1b[K";
