//! `holm cluster-test`, hidden: a cluster of real processes with a faulty network between them, and
//! clients whose histories are checked.
//!
//! ```text
//!   clients ──► proxy of node 1 ──► node 1 ──► proxies of nodes 2 and 3 ──► …
//!                 ▲
//!   faults: kill, suspend, drain and stop, erase a node; cut or delay connections by source and
//!           target; fill or slow down a disk, set a clock, split, merge or move a shard;
//!           replace a leader behind its back; damage files; put an older directory back
//! ```
//!
//! The verdict does not depend on time: a history is strictly serializable or not, and after the
//! faults of a round the cluster has to become whole again.

mod broken_link;
mod clients;
mod damage;
mod etcd;
pub(crate) mod faults;
mod fill;
mod full_disks;
mod hardships;
mod lasting;
mod line;
mod native;
mod network;
mod put_back;
mod shards;
mod sockets;
mod upgrades;
mod watches;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use base::quantity::{self, Size};
use env::SeededRandom;
use holm_client::{Admin, Database};
use serde_json::json;
use tokio::time::sleep;

use self::clients::{Counts, Workload};
use self::etcd::Addresses;
use self::hardships::Hardship;
use self::network::Network;
use super::Context;
use crate::exit::{Failure, Result, say};
use crate::form::shown;
use crate::nodes::{NodeProcess, Start, wait_until_whole};
use crate::paths;
use crate::store;
use crate::table::{grouped, pairs};

/// Injects faults into a cluster of real processes and checks what its clients saw.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// How long, in minutes. The last round is finished.
    #[arg(long, default_value_t = 2.0)]
    minutes: f64,

    /// Number of nodes: 3 or 5.
    #[arg(long, default_value_t = 3, value_parser = odd)]
    nodes: u32,

    /// Number of nodes that have a copy of each shard; all if it is not given.
    #[arg(long, value_parser = odd)]
    replicas: Option<u32>,

    /// Seed of the faults and transactions.
    #[arg(long, default_value_t = 1)]
    seed: u64,

    /// An older program. The nodes begin with it and are then stopped and started with this one,
    /// under load, before the faults begin.
    #[arg(long, value_name = "PROGRAM", value_parser = paths::parser())]
    from: Option<PathBuf>,

    /// The faults come during the upgrade: the nodes get this program one by one, in the course
    /// of the test.
    #[arg(long, requires = "from", conflicts_with = "fill")]
    mixed: bool,

    /// Lets the clients use the API of etcd, which every node serves.
    #[arg(long, conflicts_with_all = ["from", "fill"])]
    etcd: bool,

    /// Each round also has slow disks, or a slow or lossy network, at one node or at all.
    #[arg(long, conflicts_with = "fill")]
    slow: bool,

    /// In each round, the link between two nodes is broken beside the other faults.
    #[arg(long, conflicts_with_all = ["fill", "slow"])]
    broken_link: bool,

    /// In each round, files of one node or of two are damaged beside the other faults.
    #[arg(long, conflicts_with_all = ["fill", "slow", "broken_link", "from"])]
    damage: bool,

    /// After the faults of each round, a node is put back to a copy of its directory from before.
    #[arg(long, conflicts_with_all = ["fill", "slow", "broken_link", "from", "damage"])]
    put_back: bool,

    /// In place of faults for some time: fill the cluster with at least so much data, as 10GiB,
    /// replace two nodes meanwhile, and read everything back.
    #[arg(long, value_name = "SIZE", value_parser = quantity::memory)]
    fill: Option<Size>,

    /// The directory to work in, which must not exist; otherwise a new one here.
    #[arg(long, value_parser = paths::parser())]
    dir: Option<PathBuf>,
}

fn odd(text: &str) -> std::result::Result<u32, String> {
    text.parse().ok().filter(|nodes| [3, 5].contains(nodes)).ok_or_else(|| "3 or 5".to_string())
}

/// Faults in a round. Then the cluster has to become whole, and the histories are checked.
const FAULTS_PER_ROUND: u32 = 8;

/// The kinds of faults in which the other nodes have to commit without one, or one link.
const NEED_ALL_LINKS: [u64; 4] = [6, 17, 18, 19];

/// The same and full disks, for which too few nodes may be left while one gets its data anew.
const NEED_ALL_NODES: [u64; 6] = [6, 11, 17, 18, 19, 21];

/// The kind of fault that erases a node. A copy of its directory would be refused as removed.
const ERASES: [u64; 1] = [6];

/// Maximum time between two faults, in milliseconds.
const PAUSE_MS_MAX: u64 = 600;

/// Maximum duration of a fault that ends, in milliseconds.
const FAULT_MS_MAX: u64 = 1500;

const YEAR_MS: u64 = 365 * 24 * 3600 * 1000;

/// Maximum time for the cluster to become whole again after the faults of a round.
const WHOLE_TIME: Duration = Duration::from_secs(90);

pub(crate) fn run(context: &mut Context, args: Args) -> Result {
    if !(0.0..=1e6).contains(&args.minutes) {
        return Err(Failure::usage("--minutes: 0 to a million are wanted"));
    }
    if args.replicas.is_some_and(|replicas| replicas > args.nodes) {
        return Err(Failure::usage("--replicas: there are not so many --nodes"));
    }
    let directory = crate::work_directory::create(args.dir.as_deref(), "cluster-test")?;
    let runtime = store::runtime()?;
    let began = Instant::now();
    let failed = |_: &Failure| {
        say(&format!("seed {} failed; {} is kept", args.seed, shown(&directory)));
    };
    if let Some(size) = args.fill {
        let filled = runtime.block_on(async {
            let (mut cluster, db) = start(&args, &directory).await?;
            let lines = fill::fill(&mut cluster, &db, size.0 as u64, args.seed).await?;
            cluster.look_at_logs().map(|()| lines)
        });
        let lines = filled.inspect_err(failed)?;
        context.output.line(&pairs(lines))?;
        return std::fs::remove_dir_all(&directory).map_err(Failure::io(&directory, "remove"));
    }
    let counts = runtime.block_on(test(&args, &directory)).inspect_err(failed)?;
    let seconds = began.elapsed().as_secs();
    let Counts { rounds, faults, committed, across, aborted, unknown, watched, damaged, .. } =
        counts;
    if context.output.is_json() {
        context.output.json(&json!({
            "rounds": rounds, "faults": faults, "committed": committed, "aborted": aborted,
            "across_shards": across, "unknown": unknown, "watched": watched, "seconds": seconds,
            "damaged_nodes": damaged, "refused_for_space": counts.refused,
        }))?;
    } else {
        context.output.line(&pairs([
            ("rounds", grouped(rounds)),
            ("faults", grouped(faults)),
            ("damaged nodes", grouped(damaged)),
            ("committed", grouped(committed)),
            ("  across shards", grouped(across)),
            ("aborted", grouped(aborted)),
            ("  for a full disk", grouped(counts.refused)),
            ("outcome unknown", grouped(unknown)),
            ("told by watches", grouped(watched)),
            ("strictly serializable", "yes".to_string()),
        ]))?;
    }
    std::fs::remove_dir_all(&directory).map_err(Failure::io(&directory, "remove"))
}

/// The nodes, and the network between them.
struct Cluster {
    directory: PathBuf,
    network: Arc<Network>,
    nodes: Vec<NodeProcess>,
    random: SeededRandom,
    can_lose: u32,
    replicas: u32,
    /// Counts directories: an erased node gets a new one.
    directories: Vec<u32>,
    /// The older program of each node, until it runs this one.
    from: Vec<Option<PathBuf>>,
    /// Whether disks and clocks can fail, and nodes compare their data all the time.
    has_faults: bool,
    /// Where the nodes serve the API of etcd, if the clients use that.
    etcd: Option<Addresses>,
    hardship: Hardship,
    /// Whether nodes get older copies of their directories.
    puts_back: bool,
}

async fn start(args: &Args, directory: &Path) -> Result<(Cluster, Database)> {
    let count = args.nodes as usize;
    let replicas = args.replicas.unwrap_or(args.nodes);
    let mut cluster = Cluster {
        directory: directory.to_path_buf(),
        network: Network::start(count).map_err(Failure::io(directory, "open ports for"))?,
        nodes: Vec::new(),
        random: SeededRandom::new(args.seed),
        can_lose: (replicas - 1) / 2,
        replicas,
        directories: vec![0; count],
        from: vec![args.from.clone(); count],
        has_faults: args.fill.is_none(),
        hardship: Hardship::default(),
        puts_back: args.put_back,
        etcd: args.etcd.then(|| Arc::new(Mutex::new(vec![String::new(); count]))),
    };
    for at in 0..count {
        let node = cluster.start(at)?;
        cluster.nodes.push(node);
    }
    cluster.whole().await?;
    let db = open(&cluster.network.addresses).await?;
    Ok((cluster, db))
}

/// Opens the database with more patience than any fault needs.
async fn open(addresses: &[String]) -> holm_client::Result<Database> {
    let url = format!("holm://{}", addresses.join(","));
    holm_client::Options::new().timeout(Duration::from_secs(120)).open(&url).await
}

async fn test(args: &Args, directory: &Path) -> Result<Counts> {
    let (mut cluster, db) = start(args, directory).await?;
    let until = Instant::now() + Duration::from_secs_f64(args.minutes * 60.0);
    let mut counts = Counts::default();
    if args.mixed {
        cluster.upgrade_among_faults(args, &db, &mut counts).await?;
    } else if args.from.is_some() {
        cluster.upgrade(&db, &mut counts).await?;
    }
    if args.damage {
        cluster.write_kept_rows(&db).await?;
    }
    while counts.rounds == 0 || Instant::now() < until {
        cluster.round(args, &db, &mut counts).await?;
    }
    if args.damage && counts.damaged == 0 {
        return Err(Failure::new("no table had the rows to damage, so nothing was tested"));
    }
    match counts.has_written {
        true => Ok(counts),
        false => Err(Failure::new("no write was acknowledged, so nothing was tested")),
    }
}

impl Cluster {
    fn start(&self, at: usize) -> Result<NodeProcess> {
        let addresses = &self.network.addresses;
        let node = NodeProcess::start(&Start {
            directory: self.directory_of(at),
            // The port changes with each start. The other nodes use the address of its proxy.
            listen: "127.0.0.1:0".into(),
            advertise: Some(addresses[at].clone()),
            replicas: self.replicas,
            join: if self.nodes.is_empty() { Vec::new() } else { addresses.clone() },
            program: self.from[at].clone(),
            has_faults: self.has_faults && self.from[at].is_none(),
            has_etcd: self.etcd.is_some(),
        })?;
        self.network.set_target(at, &node.address, node.id());
        if let (Some(addresses), Some(address)) = (&self.etcd, &node.etcd) {
            let mut addresses = addresses.lock().unwrap_or_else(PoisonError::into_inner);
            addresses[at].clone_from(address);
        }
        Ok(node)
    }

    async fn whole(&self) -> Result {
        self.whole_within(WHOLE_TIME).await
    }

    async fn whole_within(&self, at_most: Duration) -> Result {
        let addresses = &self.network.addresses;
        wait_until_whole(addresses, self.can_lose, at_most).await.map(|_| ())
    }

    /// Kills a node and removes its data; waits until a new one has taken its place and its data.
    async fn erase(&mut self, at: usize, at_most: Duration) -> Result {
        let began = Instant::now();
        let number = self.number_of(at, began + at_most, |_| true).await?;
        self.start_empty(at)?;
        // Until then, the copies of the old one may still count.
        self.number_of(at, began + at_most, |new| new != number).await?;
        self.whole_within(at_most).await
    }

    /// Kills a node, removes its data, and starts a new one in its place.
    fn start_empty(&mut self, at: usize) -> Result {
        self.nodes[at].kill();
        let old = self.directory_of(at);
        std::fs::remove_dir_all(&old).map_err(Failure::io(&old, "remove"))?;
        self.directories[at] += 1;
        self.nodes[at] = self.start(at)?;
        Ok(())
    }

    /// Waits until all other nodes know one member at the address of a node, and its number is
    /// wanted; returns that.
    async fn number_of(
        &self,
        at: usize,
        until: Instant,
        is_wanted: impl Fn(u64) -> bool,
    ) -> Result<u64> {
        let (addresses, mut number) = (&self.network.addresses, 0);
        for other in self.others(at) {
            let admin = Admin::new(&format!("holm://{}", addresses[other]))?;
            number = loop {
                let mut members = admin.cluster().await.map(|it| it.members).unwrap_or_default();
                members.retain(|member| member.address == addresses[at]);
                match &members[..] {
                    [member] if is_wanted(member.node) => break member.node,
                    _ if Instant::now() < until => sleep(Duration::from_millis(50)).await,
                    _ => {
                        let what = format!(
                            "node {} has these members in the place of node {}",
                            other + 1,
                            at + 1
                        );
                        return Err(Failure::new(format!("{what}: {members:?}")));
                    }
                }
            };
        }
        Ok(number)
    }

    fn others(&self, at: usize) -> Vec<usize> {
        (0..self.nodes.len()).filter(|other| *other != at).collect()
    }

    fn directory_of(&self, at: usize) -> PathBuf {
        self.directory.join(format!("node{}-{}", at + 1, self.directories[at]))
    }

    /// Runs clients while faults happen, then checks their histories.
    async fn round(&mut self, args: &Args, db: &Database, counts: &mut Counts) -> Result {
        let seed = self.random.next_u64();
        self.make_room().await?;
        let mut workload = match &self.etcd {
            Some(addresses) => Workload::start_etcd(addresses, counts.rounds, seed),
            None => Workload::start(db, &self.network.addresses, counts.rounds, seed).await?,
        };
        // Some rounds are left to one shard, the first two among them.
        if counts.rounds % 10 >= 2 {
            self.split(counts.rounds, &workload.border).await?;
        }
        let large = match args.slow {
            true => Some(self.begin_hardship(db, &workload, counts.rounds, args.seed).await?),
            false => None,
        };
        let broken = match args.broken_link {
            true => Some(self.begin_broken_link(&mut workload).await?),
            false => None,
        };
        let mut damage = None;
        if args.damage {
            let (begun, nodes) =
                self.begin_damage(db, args.seed.wrapping_add(counts.rounds)).await?;
            (damage, counts.damaged) = (Some(begun), counts.damaged + nodes);
        }
        let copied = args.put_back.then(|| self.copy_a_node()).transpose()?;
        let left_out: &[u64] = match () {
            () if args.put_back => &ERASES,
            () if args.damage => &NEED_ALL_NODES,
            () if args.broken_link => &NEED_ALL_LINKS,
            () => &[],
        };
        for _ in 0..FAULTS_PER_ROUND {
            self.fault(counts.rounds, &mut workload, left_out).await?;
            self.heal_nodes();
            counts.faults += 1;
            sleep(Duration::from_millis(self.random.below(PAUSE_MS_MAX))).await;
        }
        self.network.heal();
        if let Some(broken) = broken {
            self.end_broken_link(&mut workload, broken).await?;
        }
        if let Some(large) = large {
            self.end_hardship(&mut workload, large).await?;
        }
        if let Some(damage) = damage {
            self.end_damage(db, damage).await?;
        }
        if let Some(at) = copied {
            self.put_back(at, args.seed.wrapping_add(counts.rounds)).await?;
            counts.faults += 1;
        }
        self.whole().await?;
        workload.end(counts).await?;
        self.look_at_logs()
    }

    /// Fails at what no fault explains: nodes have had different data, one has panicked or taken
    /// its directory for an older copy, or the database has refused a call of the API of etcd.
    fn look_at_logs(&self) -> Result {
        let logs = std::fs::read_dir(&self.directory);
        let logs = logs.map_err(Failure::io(&self.directory, "read"))?;
        for path in logs.flatten().map(|log| log.path()) {
            if path.extension().is_none_or(|extension| extension != "log") {
                continue;
            }
            let log = std::fs::read(&path).map_err(Failure::io(&path, "read"))?;
            let log = String::from_utf8_lossy(&log);
            let bugs = ["replica_differs", "replicas_differ", "etcd_call_failed", "\"panicked\""];
            let is_bug = |line: &&str| {
                bugs.iter().any(|it| line.contains(it))
                    || !self.puts_back && line.contains("is older than node")
            };
            if let Some(line) = log.lines().find(is_bug) {
                return Err(Failure::new(format!("{}: {line}", shown(&path))));
            }
        }
        Ok(())
    }

    async fn fault(&mut self, round: u64, workload: &mut Workload, left_out: &[u64]) -> Result {
        let at = self.random.below(self.nodes.len() as u64) as usize;
        let lasting = Duration::from_millis(self.random.below(FAULT_MS_MAX));
        let kinds = Vec::from_iter((0..=21).filter(|kind| !left_out.contains(kind)));
        let kind = kinds[self.random.below(kinds.len() as u64) as usize];
        tracing_line(&format!("fault {kind} of node {} for {lasting:?}", at + 1));
        match kind {
            0..=2 => {
                self.nodes[at].kill();
                sleep(lasting).await;
                self.nodes[at] = self.start(at)?;
            }
            3 | 4 => {
                self.nodes[at].suspend(true);
                sleep(lasting).await;
                self.nodes[at].suspend(false);
            }
            5 => {
                self.drain(at, lasting).await;
                self.nodes[at].stop();
                self.nodes[at] = self.start(at)?;
            }
            // Without its data, the node comes back as a new one. No other node may fail meanwhile.
            6 => {
                self.network.heal();
                let paused = self.has_thin_lines().then(|| self.set_hardship(Hardship::default()));
                self.whole().await?;
                self.erase(at, WHOLE_TIME).await?;
                if let Some(hardship) = paused {
                    self.set_hardship(hardship);
                }
            }
            7 | 8 => {
                self.network.isolate(at, self.random.below(3), self.random.chance(500));
                sleep(lasting).await;
                self.network.heal();
            }
            9 => {
                self.network.delay(at, Duration::from_millis(self.random.below(40)));
                sleep(lasting).await;
                self.network.heal();
            }
            13 => self.split(round, &workload.border).await?,
            14 => self.merge(&workload.border, lasting).await,
            15 | 16 => self.move_shard(lasting).await,
            17 | 18 => self.replace_leader(workload, lasting).await?,
            19 => self.break_link(workload, lasting).await?,
            20 => self.hang_connections(workload).await?,
            11 => {
                self.fill_disk(at, &workload.space);
                sleep(lasting).await;
            }
            21 => self.fill_most_disks(workload, at, lasting).await?,
            _ => {
                let fault = match kind {
                    10 => format!("slow {}", self.random.below(300)),
                    // Up to ten years in either direction.
                    _ => format!(
                        "clock {}",
                        self.random.below(20 * YEAR_MS) as i64 - 10 * YEAR_MS as i64
                    ),
                };
                self.nodes[at].switch_faults(&fault);
                sleep(lasting).await;
            }
        }
        Ok(())
    }
}

/// Writes a line with the time to standard error, to compare with the logs of the nodes.
fn tracing_line(line: &str) {
    if std::env::var_os("HOLM_TRACE").is_some() {
        let _ = writeln!(std::io::stderr(), "{} {line}", humantime());
    }
}

fn humantime() -> String {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let since = since.unwrap_or_default();
    let seconds = since.as_secs() % 86_400;
    let (hours, minutes) = (seconds / 3600, seconds / 60 % 60);
    format!("{hours:02}:{minutes:02}:{:02}.{:03}", seconds % 60, since.subsec_millis())
}
