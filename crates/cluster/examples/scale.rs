//! What a transaction costs in clusters of different sizes: many nodes with their shards in one
//! thread, on simulated disks and a simulated network.
//!
//! ```text
//! cargo run --release -p holm-cluster --example scale             3, 30 and 300 nodes
//! cargo run --release -p holm-cluster --example scale -- 3 100    others
//! ```
//!
//! Each node has twelve copies of shards and leads four of them. Each second 100 transactions for
//! each node read and write a key of a random shard, every tenth of them one in another shard, too.
//! The time is that of the processor, for all replicas together: network and threads are not in it.

#![expect(clippy::disallowed_methods, reason = "a measurement needs a clock")]

use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::{KeyRange, KeyspaceId, Timestamp};
use bytes::Bytes;
use cluster::{
    Commit, FIRST_GROUP, Input, Isolation, Node, Output, ReplicaOptions, Request, Response, TxnId,
    VERSION, node_of,
};
use env::{SeededRandom, SimDisk};
use raft::{ReplicaId, Ticks};

/// Shards that each node leads.
const SHARDS: usize = 4;

/// Nodes with a copy of each shard.
const COPIES: usize = 3;

/// Transactions per node and second.
const RATE: u64 = 100;

/// One in so many transactions writes in two shards.
const WIDE: u64 = 10;

const SECOND: u64 = 1_000_000;
const MS: u64 = 1_000;

/// The time of a message, and that of a write to the disk, in microseconds.
const MESSAGE: u64 = 100;
const WRITE: u64 = 300;

/// Interval at which nodes look whether tables are to be written.
const BACKGROUND: u64 = 50 * MS;

/// Measured time.
const MEASURED: u64 = 5 * SECOND;

fn main() {
    let sizes = std::env::args().skip(1).map(|word| word.parse().expect("a number of nodes"));
    let mut sizes: Vec<usize> = sizes.collect();
    if sizes.is_empty() {
        sizes = vec![3, 30, 300];
    }
    println!(
        "{:>6} {:>7} {:>13} {:>8} {:>12} {:>15} {:>14}",
        "nodes",
        "shards",
        "transactions",
        "cpu/txn",
        "messages/txn",
        "messages/node/s",
        "first leader"
    );
    let most = sizes.iter().copied().max().unwrap_or_default();
    for size in sizes {
        // As many clusters as it takes for the same number of nodes: otherwise the small ones would
        // fit into the caches of the processor.
        let mut worlds: Vec<World> = (0..most / size.max(1)).map(|_| World::new(size)).collect();
        for world in &mut worlds {
            world.spread();
            world.tell_leaders();
            world.begin_all();
        }
        run(&mut worlds, SECOND);
        worlds.iter_mut().for_each(World::begin_to_count);
        run(&mut worlds, MEASURED);
        report(size, &worlds);
    }
}

fn run(worlds: &mut [World], time: u64) {
    for _ in 0..time / MS {
        worlds.iter_mut().for_each(|world| world.run_for(MS));
    }
}

fn report(size: usize, worlds: &[World]) {
    let done: u64 = worlds.iter().map(|world| world.committed).sum();
    let refused: u64 = worlds.iter().map(|world| world.refused).sum();
    let hosts = || worlds.iter().flat_map(|world| &world.hosts);
    let worked: Duration = hosts().map(|host| host.worked).sum();
    // Each was counted at both ends.
    let messages = hosts().map(|host| host.messages).sum::<u64>() / 2;
    let first = worlds.iter().map(|world| {
        world.leader(FIRST_GROUP).map_or(Duration::ZERO, |leader| world.hosts[leader].worked)
    });
    let first = first.sum::<Duration>() / worlds.len().max(1) as u32;
    let seconds = (MEASURED / SECOND) as f64;
    println!(
        "{size:>6} {:>7} {done:>13} {:>5.0} us {:>12.1} {:>15.0} {:>12.1} %",
        worlds.first().map_or(0, |world| world.shards.len() + 1),
        worked.as_secs_f64() * 1e6 / done as f64,
        messages as f64 / done as f64,
        messages as f64 / hosts().count() as f64 / seconds,
        first.as_secs_f64() / seconds * 100.0,
    );
    if refused > 0 {
        println!("       {refused} were refused");
    }
}

/// What happens to a node.
struct Event {
    at: u64,
    /// Events of the same moment happen in the order in which they were caused.
    number: u64,
    node: usize,
    what: What,
}

enum What {
    Timer,
    /// The node looks whether tables are to be written.
    Background,
    Input(Box<Input>),
    /// A new transaction, of which this node is to lead the first shard.
    Begin,
}

impl PartialEq for Event {
    fn eq(&self, other: &Event) -> bool {
        self.number == other.number
    }
}

impl Eq for Event {}

impl PartialOrd for Event {
    fn partial_cmp(&self, other: &Event) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Event {
    fn cmp(&self, other: &Event) -> std::cmp::Ordering {
        (other.at, other.number).cmp(&(self.at, self.number))
    }
}

struct Host {
    node: Node,
    timer_at: Option<u64>,
    /// Messages that it has sent and got.
    messages: u64,
    worked: Duration,
}

/// A transaction that waits for an answer.
struct Running {
    keys: Vec<Bytes>,
}

struct World {
    now: u64,
    events: BinaryHeap<Event>,
    caused: u64,
    hosts: Vec<Host>,
    random: SeededRandom,
    /// The groups without the first, and the first key of each.
    shards: Vec<(u64, Bytes)>,
    running: BTreeMap<u64, Running>,
    next: u64,
    /// The answer to a request of [`World::ask`].
    answer: Option<(u64, Response)>,
    committed: u64,
    refused: u64,
}

fn first_key(shard: usize) -> Bytes {
    KeyspaceId(1).encode(&(shard as u32).to_be_bytes()).into()
}

impl World {
    fn new(size: usize) -> World {
        let members: Vec<u64> = (1..=size.min(COPIES) as u64).collect();
        let hosts = (1..=size as u64).map(|id| {
            let small = ReplicaOptions::small(ReplicaId(id), &members, 7 + id);
            let mut options = ReplicaOptions::new(ReplicaId(id), &members, 7 + id);
            options.memory = storage::MemoryOptions::of_budget(8 << 20);
            (options.wal, options.compaction) = (small.wal, small.compaction);
            options.has_inline_background = false;
            options.raft.election_timeout_ticks = 250;
            options.raft.heartbeat_ticks = 50;
            options.raft.quiet_after_ticks = 1;
            let disk = Arc::new(SimDisk::new());
            let node = Node::open(disk, "node".as_ref(), options, Ticks(0));
            let node = node.expect("its disk is empty");
            Host { node, timer_at: None, messages: 0, worked: Duration::ZERO }
        });
        let mut world = World {
            now: 0,
            events: BinaryHeap::new(),
            caused: 0,
            hosts: hosts.collect(),
            random: SeededRandom::new(1),
            shards: Vec::new(),
            running: BTreeMap::new(),
            next: 1,
            answer: None,
            committed: 0,
            refused: 0,
        };
        for node in 0..size {
            world.push(0, node, What::Timer);
            world.push(0, node, What::Background);
        }
        world
    }

    fn push(&mut self, after: u64, node: usize, what: What) {
        self.caused += 1;
        self.events.push(Event { at: self.now + after, number: self.caused, node, what });
    }

    fn run_for(&mut self, time: u64) {
        let until = self.now + time;
        while self.events.peek().is_some_and(|event| event.at <= until) {
            self.run_one();
        }
        self.now = until;
    }

    fn run_one(&mut self) {
        let Some(Event { at, node, what, .. }) = self.events.pop() else { return };
        self.now = at;
        let input = match what {
            What::Timer => {
                self.hosts[node].timer_at = None;
                Input::Timer
            }
            What::Input(input) => *input,
            What::Begin => return self.begin(node),
            What::Background => {
                let Host { node: replicas, .. } = &mut self.hosts[node];
                if replicas.wants_background() {
                    replicas.background(Ticks(self.now / MS), &mut Vec::new());
                }
                return self.push(BACKGROUND, node, What::Background);
            }
        };
        self.step(node, input);
    }

    fn step(&mut self, at: usize, input: Input) {
        let host = &mut self.hosts[at];
        host.messages += u64::from(matches!(input, Input::Message { .. }));
        let began = Instant::now();
        host.node.set_wall_clock(self.now / MS);
        let mut out = Vec::new();
        let now = Ticks(self.now / MS);
        host.node.step(now, input, &mut out);
        if let Some(read) = host.node.begin_chunk() {
            host.node.end_chunk(now, &read, read.run(), &mut out);
        }
        host.worked += began.elapsed();
        if let Some(what) = host.node.failure() {
            panic!("node {}: {what}", at + 1);
        }
        if let Some(due) = host.node.next_deadline().map(|due| (due.0 * MS).max(self.now + 1))
            && host.timer_at.is_none_or(|known| due < known)
        {
            host.timer_at = Some(due);
            self.push(due - self.now, at, What::Timer);
        }
        for output in out {
            match output {
                Output::Send { group, to, bytes, .. } => {
                    self.hosts[at].messages += 1;
                    let from = ReplicaId(at as u64 + 1);
                    let message = Input::Message { group, from, bytes };
                    self.push(MESSAGE, to.0 as usize - 1, What::Input(Box::new(message)));
                }
                Output::Disk { ticket } => {
                    let done = Input::DiskDone { ticket, result: Ok(()) };
                    self.push(WRITE, at, What::Input(Box::new(done)));
                }
                Output::Reply { id, response } => self.answered(at, id, response),
                Output::Trace(_)
                | Output::Trouble(_)
                | Output::SnapshotRepeated(_)
                | Output::Damage(_)
                | Output::Difference(_) => {}
            }
        }
    }

    fn leader(&self, group: u64) -> Option<usize> {
        let leads = |host: &Host| host.node.replica(group).is_some_and(|it| it.shard().is_some());
        self.hosts.iter().position(leads)
    }

    /// Has the leader of a group do something, as often as it takes.
    fn ask(&mut self, group: u64, request: &Request) {
        loop {
            if let Some(leader) = self.leader(group) {
                let id = self.next;
                self.next += 1;
                self.answer = None;
                self.step(leader, Input::Request { group, id, request: request.clone() });
                let until = self.now + SECOND;
                while self.now < until && self.answer.as_ref().is_none_or(|(of, _)| *of != id) {
                    self.run_one();
                }
                if matches!(self.answer, Some((_, Response::Done))) {
                    return;
                }
            }
            self.run_for(MS);
        }
    }

    fn tell_versions(&mut self) {
        for host in &mut self.hosts {
            let groups: Vec<u64> = host.node.groups().collect();
            groups.into_iter().for_each(|group| host.node.set_members_version(group, VERSION));
        }
    }

    /// Splits the data into shards, and brings each to its nodes.
    fn spread(&mut self) {
        let size = self.hosts.len();
        while self.leader(FIRST_GROUP).is_none_or(|leader| {
            self.hosts[leader].node.replica(FIRST_GROUP).is_some_and(|it| it.version() < VERSION)
        }) {
            self.tell_versions();
            self.run_for(50 * MS);
        }
        let mut last = FIRST_GROUP;
        for shard in 0..SHARDS * size {
            let (group, at) = (FIRST_GROUP + 1 + shard as u64, first_key(shard));
            self.ask(last, &Request::Split { group, at: at.clone() });
            self.shards.push((group, at));
            last = group;
        }
        self.tell_versions();
        let ids = |nodes: &mut dyn Iterator<Item = usize>| {
            nodes.map(|node| ReplicaId(node as u64 + 1)).collect::<Vec<_>>()
        };
        if size > COPIES {
            let (voters, learners) = (ids(&mut (0..COPIES)), ids(&mut (COPIES..size)));
            self.ask(FIRST_GROUP, &Request::Change { voters, learners });
        }
        let nodes_of = |shard: usize| ids(&mut (0..COPIES.min(size)).map(|it| (shard + it) % size));
        let groups: Vec<u64> = self.shards.iter().map(|(group, _)| *group).collect();
        if size > COPIES {
            let first = ids(&mut (0..COPIES));
            for (shard, group) in groups.iter().enumerate() {
                let mut learners = nodes_of(shard);
                learners.retain(|node| !first.contains(node));
                self.ask(*group, &Request::Change { voters: first.clone(), learners });
            }
            for (shard, group) in groups.iter().enumerate() {
                let voters = nodes_of(shard);
                while !self.have_all(*group, &voters) {
                    self.run_for(MS);
                }
                self.ask(*group, &Request::Change { voters, learners: Vec::new() });
            }
        }
        self.tell_versions();
        self.run_for(SECOND);
        for (shard, group) in groups.iter().enumerate() {
            let to = shard % size;
            while let leader = self.leader(*group)
                && leader != Some(to)
            {
                let request = Request::Transfer(ReplicaId(to as u64 + 1));
                let input = Input::Request { group: *group, id: 0, request };
                leader.iter().for_each(|leader| self.step(*leader, input.clone()));
                self.run_for(5 * MS);
            }
        }
    }

    /// Begins the transactions of each node.
    fn begin_all(&mut self) {
        for node in 0..self.hosts.len() {
            let first = self.random.below(SECOND / RATE);
            self.push(first, node, What::Begin);
        }
    }

    /// Tells the nodes who leads which shard, as their drivers do.
    fn tell_leaders(&mut self) {
        let told = self.shards.iter().enumerate().map(|(shard, (_, first))| {
            (first.clone(), ReplicaId((shard % self.hosts.len()) as u64 + 1))
        });
        let told: Vec<_> = told.collect();
        self.hosts.iter_mut().for_each(|host| host.node.learn_leaders(told.clone()));
    }

    /// Returns true if these nodes have all of a group's data.
    fn have_all(&self, group: u64, nodes: &[ReplicaId]) -> bool {
        let Some(leader) = self.leader(group) else { return false };
        let Some(replica) = self.hosts[leader].node.replica(group) else { return false };
        let has_all = |node: &ReplicaId| {
            let mut others = replica.raft().others();
            node_of(replica.replica_id()) == *node
                || others.any(|it| node_of(it.id) == *node && it.matched >= replica.commit_index())
        };
        nodes.iter().all(has_all)
    }

    fn begin(&mut self, node: usize) {
        self.push(SECOND / RATE, node, What::Begin);
        let number = self.next as u32;
        let own = node + self.hosts.len() * self.random.below(SHARDS as u64) as usize;
        let mut shards = vec![own];
        if self.random.below(WIDE) == 0 {
            shards.push(self.random.below(self.shards.len() as u64) as usize);
            shards.dedup();
        }
        let in_shard = |shard: &usize| {
            let key = [(*shard as u32).to_be_bytes(), number.to_be_bytes()].concat();
            Bytes::from(KeyspaceId(1).encode(&key))
        };
        let id = self.next;
        self.next += 1;
        self.running.insert(id, Running { keys: shards.iter().map(in_shard).collect() });
        let group = self.shards[own].0;
        self.step(node, Input::Request { group, id, request: Request::Begin });
    }

    fn answered(&mut self, node: usize, id: u64, response: Response) {
        let Some(Running { keys }) = self.running.remove(&id) else {
            self.answer = Some((id, response));
            return;
        };
        match response {
            Response::Begun { read_ts } => self.commit(node, id, read_ts, keys),
            Response::Committed { .. } => self.committed += 1,
            _ => self.refused += 1,
        }
    }

    fn commit(&mut self, node: usize, id: u64, read_ts: Timestamp, keys: Vec<Bytes>) {
        let of = self.shards.partition_point(|(_, first)| *first <= keys[0]) - 1;
        let group = self.shards[of].0;
        let value = Bytes::from_static(&[7; 100]);
        let whole = Commit {
            txn: TxnId { start: read_ts, home: 1, nonce: id },
            read_ts,
            anchor: Some(keys[0].clone()),
            label: None,
            after: Timestamp::ZERO,
            promised: Vec::new(),
            is_at_once: false,
            isolation: Isolation::Serializable,
            is_blind: false,
            points: keys.clone(),
            ranges: Vec::new(),
            writes: keys.iter().map(|key| (key.clone(), Some(value.clone()))).collect(),
        };
        let request = match &keys[..] {
            [_] => Request::Commit(whole),
            keys => {
                let part = |key: &Bytes| whole.part_in(&KeyRange::point(key)).expect("it writes");
                Request::CommitAtOnce(keys.iter().map(part).collect())
            }
        };
        self.running.insert(id, Running { keys });
        // The client's way to the node and back.
        let request = Input::Request { group, id, request };
        self.push(2 * MESSAGE, node, What::Input(Box::new(request)));
    }

    /// Forgets what was counted so far.
    fn begin_to_count(&mut self) {
        (self.committed, self.refused) = (0, 0);
        for host in &mut self.hosts {
            (host.messages, host.worked) = (0, Duration::ZERO);
        }
    }
}
