//! Starts servers for a run, each on a new directory of the same disk, and stops them after it. A
//! cluster consists of several processes, and clients connect to its leader.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::str::FromStr;
use std::time::{Duration, Instant};

use clap::ValueEnum;

use super::adaptor::Address;
use super::holm::Leaders;
use crate::leftovers::{Scratch, Started, keep_apart};
use crate::store::Result;

/// Maximum time until a server listens.
const START_MAX: Duration = Duration::from_secs(20);

/// The servers that can be started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Kind {
    /// `holm start`: this program, or `holm` if this is another one.
    Holm,
    /// The same, with TLS to its clients.
    HolmTls,
    /// `etcd`.
    Etcd,
    /// `redis-server`, with `appendfsync always`.
    Redis,
}

/// The protocol that clients use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Api {
    /// The server's own.
    #[default]
    Own,
    /// That of etcd, which Holm serves as well.
    Etcd,
}

/// Maximum time until the shards of a cluster are led by all of its nodes.
const SPREAD_MAX: Duration = Duration::from_secs(120);

/// Maximum number of shards.
const SHARDS_MAX: u32 = 10_000;

/// A server to start: `holm`, `holm:3` for a cluster of three nodes, or `holm:3/100` for one with
/// the keys in 100 shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Start {
    kind: Kind,
    nodes: usize,
    shards: u32,
}

impl FromStr for Start {
    type Err = String;

    fn from_str(text: &str) -> std::result::Result<Start, String> {
        let (name, nodes) = text.split_once(':').unwrap_or((text, "1"));
        let kind = Kind::from_str(name, false);
        let kind =
            kind.map_err(|_| format!("{name:?}: there are holm, holm-tls, etcd and redis"))?;
        let (nodes, shards) = nodes.split_once('/').unwrap_or((nodes, "1"));
        let can_split = kind == Kind::Holm && nodes != "1";
        let shards = shards
            .parse()
            .ok()
            .filter(|shards| *shards == 1 || can_split && (2..=SHARDS_MAX).contains(shards));
        let shards = shards.ok_or_else(|| {
            format!("{text:?}: clusters of holm can have 1 to {SHARDS_MAX} shards")
        })?;
        match nodes.parse() {
            Ok(nodes @ (1 | 3 | 5)) if nodes == 1 || matches!(kind, Kind::Holm | Kind::Etcd) => {
                Ok(Start { kind, nodes, shards })
            }
            _ => Err(format!("{text:?}: holm and etcd can have 3 or 5 nodes")),
        }
    }
}

/// The resources used by the processes of a server.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    pub(crate) cpu: Duration,
    /// Bytes written to disks.
    pub(crate) written: u64,
}

/// A server to measure.
pub(crate) struct Server {
    pub(crate) address: Address,
    /// The other nodes, if clients use all of them.
    others: Vec<Address>,
    pub(crate) leaders: Leaders,
    name: String,
    /// The processes started by this run, and their folder, which is dropped after them.
    started: Option<(Vec<Started>, Scratch)>,
}

impl Server {
    /// Uses a server that is already running.
    pub(crate) fn there(address: Address) -> Server {
        let name = match &address {
            Address::Holm(host) | Address::Encrypted(host, _) => format!("holm://{host}"),
            Address::Etcd(host) => format!("etcd://{host}"),
            Address::Redis(host) => format!("redis://{host}"),
            Address::Postgres(host) => format!("postgres://{host}"),
            Address::Mysql(host) => format!("mysql://{host}"),
            Address::Directory(path) => path.display().to_string(),
        };
        Server { address, others: Vec::new(), leaders: Leaders::default(), name, started: None }
    }

    /// Starts a server and waits until it responds. With `all_nodes`, clients of the API of etcd
    /// are to use each node, and not the leader alone.
    pub(crate) fn start(start: Start, api: Api, all_nodes: bool, dir: &Path) -> Result<Server> {
        let Start { kind, nodes, shards } = start;
        let is_etcd = api == Api::Etcd && kind == Kind::Holm;
        let name = match kind {
            Kind::Holm => "holm",
            Kind::HolmTls => "holm-tls",
            Kind::Etcd => "etcd",
            Kind::Redis => "redis",
        };
        let name = if nodes == 1 { name.to_string() } else { format!("{name}:{nodes}") };
        let name = if shards == 1 { name } else { format!("{name}/{shards}") };
        let folder = name.replace([':', '/'], "-");
        let scratch = Scratch::new(dir, &format!("holm-load-{folder}"))?;
        let data = scratch.path().to_path_buf();
        let mut ports = free_ports(3 * nodes)?.into_iter();
        let mut take = || ports.by_ref().take(nodes).collect::<Vec<String>>();
        let (hosts, others) = (take(), take());
        let of_api = if is_etcd { take() } else { Vec::new() };
        let address = match kind {
            Kind::Holm if is_etcd => Address::Etcd(of_api[0].clone()),
            Kind::Holm => Address::Holm(hosts[0].clone()),
            Kind::HolmTls => {
                let certs = data.join("certs");
                for task in [&["ca"][..], &["node", "127.0.0.1"]] {
                    let made =
                        holm()?.arg("--certs").arg(&certs).arg("cert").args(task).output()?;
                    if !made.status.success() {
                        return Err(String::from_utf8_lossy(&made.stderr).into());
                    }
                }
                Address::Encrypted(hosts[0].clone(), certs)
            }
            Kind::Etcd => Address::Etcd(hosts[0].clone()),
            Kind::Redis => Address::Redis(hosts[0].clone()),
        };
        let started = Some((Vec::new(), scratch));
        let mut server =
            Server { address, others: Vec::new(), leaders: Leaders::default(), name, started };
        for node in 0..nodes {
            let mut command = command(kind, &data, node, &hosts, &others)?;
            if let Some(host) = of_api.get(node) {
                command.args(["--etcd", host]);
            }
            let log = File::create(data.join(format!("log{node}")))?;
            command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
            let program = command.get_program().to_string_lossy().into_owned();
            let child = Started::new(&mut command);
            let child = child.map_err(|error| format!("cannot start {program}: {error}"))?;
            if let Some((children, _)) = &mut server.started {
                children.push(child);
            }
            // The nodes of etcd listen only once there is a majority.
            if kind != Kind::Etcd || node + 1 == nodes {
                server.wait_for(&hosts[node], &data.join(format!("log{node}")))?;
            }
        }
        if nodes > 1 {
            let leader = match kind {
                Kind::Holm => holm_leader(&hosts, nodes)?,
                _ => etcd_leader(&hosts)?,
            };
            if shards > 1 {
                split(&leader, shards, nodes)?;
            }
            server.address = match kind {
                Kind::Holm if is_etcd => {
                    let node = hosts.iter().position(|host| *host == leader).unwrap_or_default();
                    Address::Etcd(of_api[node].clone())
                }
                Kind::Holm => Address::Holm(leader),
                _ => Address::Etcd(leader),
            };
            if all_nodes && matches!(server.address, Address::Etcd(_)) {
                let all = if is_etcd { of_api } else { hosts }.into_iter().map(Address::Etcd);
                server.others = all.filter(|node| *node != server.address).collect();
            }
        }
        Ok(server)
    }

    /// Waits until a process listens.
    fn wait_for(&mut self, host: &str, log: &Path) -> Result<()> {
        let began = Instant::now();
        while TcpStream::connect(host).is_err() {
            let last = self.started.as_mut().and_then(|(children, _)| children.last_mut());
            let ended = last.and_then(|child| child.0.try_wait().ok()?);
            if ended.is_some() || began.elapsed() > START_MAX {
                let said = fs::read_to_string(log).unwrap_or_default();
                return Err(
                    format!("{} does not listen at {host}: {}", self.name, said.trim()).into()
                );
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    /// Returns the addresses that connections are made to, in turn.
    pub(crate) fn addresses(&self) -> Vec<Address> {
        std::iter::once(&self.address).chain(&self.others).cloned().collect()
    }

    pub(crate) fn name(&self) -> String {
        self.name.clone()
    }

    /// Returns the resources used by all nodes of the server, if this run started it.
    pub(crate) fn usage(&self) -> Option<Usage> {
        let (children, _) = self.started.as_ref()?;
        let mut sum = Usage::default();
        for Started(child) in children {
            let of = |file: &str| fs::read_to_string(format!("/proc/{}/{file}", child.id())).ok();
            let stat = of("stat")?;
            // proc(5): the name may contain spaces, but the fields after its closing bracket do
            // not; utime and stime are the 14th and 15th fields, in ticks of a hundredth of a
            // second on every Linux.
            let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
            let ticks = |index: usize| fields.get(index)?.parse::<u64>().ok();
            sum.cpu += Duration::from_millis(10 * (ticks(11)? + ticks(12)?));
            let io = of("io").unwrap_or_default();
            let written = io.lines().find_map(|line| line.strip_prefix("write_bytes: "));
            sum.written += written.and_then(|bytes| bytes.parse::<u64>().ok()).unwrap_or(0);
        }
        Some(sum)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // A program that counts its branches, as in `scripts/build-trained`, saves that at its end.
        if let Some((nodes, _)) = &mut self.started
            && std::env::var_os("LLVM_PROFILE_FILE").is_some()
        {
            nodes.drain(..).for_each(|mut node| node.stop());
        }
    }
}

/// Returns the program `holm`: this one, if it is that.
fn holm() -> Result<Command> {
    let own = std::env::current_exe()?;
    let is_holm = own.file_name().is_some_and(|name| name == "holm");
    let mut command = Command::new(if is_holm { own } else { "holm".into() });
    keep_apart(&mut command);
    Ok(command)
}

/// Returns the command that starts a node. `hosts` are the addresses for clients, `others` those
/// for administration or for other nodes.
fn command(
    kind: Kind,
    data: &Path,
    node: usize,
    hosts: &[String],
    others: &[String],
) -> Result<Command> {
    let (host, other) = (&hosts[node], &others[node]);
    let directory = data.join(format!("db{node}"));
    Ok(match kind {
        Kind::Holm | Kind::HolmTls => {
            let mut command = holm()?;
            command.arg("--db").arg(directory);
            if kind == Kind::HolmTls {
                command.arg("--certs").arg(data.join("certs"));
            }
            command.args(["start", "--listen", host, "--admin", other]);
            if node > 0 {
                command.args(["--join", &hosts[0]]);
            }
            command
        }
        Kind::Etcd => {
            let mut command = Command::new("etcd");
            command.arg("--data-dir").arg(directory).args(["--name", &format!("n{node}")]);
            let (client, peer) = (format!("http://{host}"), format!("http://{other}"));
            command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
            command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
            let all = others.iter().enumerate();
            let all: Vec<_> = all.map(|(node, other)| format!("n{node}=http://{other}")).collect();
            command.args(["--initial-cluster", &all.join(",")]);
            // 8 GB, the maximum: a run must not end for lack of space.
            command.args(["--quota-backend-bytes", "8589934592", "--log-level", "error"]);
            command
        }
        Kind::Redis => {
            let port = host.rsplit(':').next().unwrap_or_default();
            let mut command = Command::new("redis-server");
            command.arg("--dir").arg(data).args(["--port", port]);
            command.args(["--bind", "127.0.0.1", "--save", ""]);
            command.args(["--appendonly", "yes", "--appendfsync", "always"]);
            command
        }
    })
}

/// Waits until all nodes have joined and one can be lost; returns the address of the leader.
fn holm_leader(hosts: &[String], nodes: usize) -> Result<String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let began = Instant::now();
    loop {
        let status = runtime.block_on(async {
            holm_client::Admin::new(&format!("holm://{}", hosts[0]))?.cluster().await
        });
        if let Ok(status) = status
            && (status.members.len(), status.can_lose) == (nodes, 1)
            && let Some(leader) = status.members.iter().find(|it| it.node == status.leader)
        {
            return Ok(leader.address.clone());
        }
        if began.elapsed() > START_MAX {
            return Err("the nodes of holm do not come to be a cluster".into());
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Splits the keys into shards of equal size, and waits until all nodes lead some, if there are
/// enough.
fn split(leader: &str, shards: u32, nodes: usize) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let url = format!("holm://{leader}");
        holm_client::Database::open(&url).await?.keyspace("default").await?;
        let admin = holm_client::Admin::new(&url)?;
        // From the end, so that each split is one of the first shard, which is led here.
        for number in (1..shards).rev() {
            let key = (u64::MAX / u64::from(shards) * u64::from(number)).to_be_bytes();
            admin.split_shard("default", key).await?;
        }
        let began = Instant::now();
        loop {
            let mut led = std::collections::BTreeMap::<_, u32>::new();
            for shard in admin.shards().await? {
                *led.entry(shard.leader).or_default() += 1;
            }
            let (most, least) = (led.values().max(), led.values().min());
            if led.len() == nodes.min(shards as usize)
                && most.zip(least).is_some_and(|(most, least)| most - least < 3)
            {
                return Ok(());
            }
            if began.elapsed() > SPREAD_MAX {
                return Err(format!("the nodes do not share the shards: {led:?}").into());
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    })
}

/// Returns the address of the leader.
fn etcd_leader(hosts: &[String]) -> Result<String> {
    let began = Instant::now();
    while began.elapsed() < START_MAX {
        for host in hosts {
            // It may not respond yet.
            let Ok(answer) = etcd_status(host) else { continue };
            let id = |name: &str| answer.split_once(name)?.1.split('"').nth(1);
            if id("\"member_id\"")
                .is_some_and(|id| answer.contains(&format!("\"leader\":\"{id}\"")))
            {
                return Ok(host.clone());
            }
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    Err("no node of etcd leads".into())
}

fn etcd_status(host: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(host)?;
    let request = "POST /v3/maintenance/status HTTP/1.1\r\nhost: etcd\r\n\
                   connection: close\r\ncontent-length: 2\r\n\r\n{}";
    stream.write_all(request.as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

/// Returns addresses with different free ports. If another process takes one before the server
/// does, the server reports that, and the run ends.
fn free_ports(count: usize) -> Result<Vec<String>> {
    // All are taken at the same time, or the system might give one of them twice.
    let all = (0..count).map(|_| TcpListener::bind("127.0.0.1:0"));
    let all = all.collect::<std::io::Result<Vec<TcpListener>>>()?;
    all.iter().map(|port| Ok(port.local_addr()?.to_string())).collect()
}
