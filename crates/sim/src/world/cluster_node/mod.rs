//! The node that a server runs: [`cluster::Node`], with the real log, engine and conflict check on
//! the simulated disk. This module only connects it to the world.
//!
//! ```text
//!   Request::Read          ─► Begin ─► Begun(ts) ─► Get, Get … at ts ─► Values
//!   Request::Commit        ─► Commit, with a unique name
//!   ReplicaRequest::Commit ─► Commit, with the name that the client has given it
//!   ReplicaRequest::SettleAt ─► Status: committed, or aborted for good
//!   ReplicaRequest::ReadAt ─► Get, Get … at a timestamp, at any replica
//!   ReplicaRequest::ScanAt ─► Scan, of the part in one group
//!   a request of the replica itself, after a zero byte ─► that request ─► its response
//!   now and then           ─► SetGc: old versions are removed
//!   a watcher              ─► the feeds of the shards that the node leads (`feeds`)
//! ```
//!
//! # Several groups
//! In half of the worlds there are one to three keyspaces, each with its own clients, and all begin
//! in one group. Leaders split their groups now and then, between the keyspaces and within them. In
//! half of these worlds they also merge neighbours. Members of the new groups are replaced, leave
//! and come back. The node that gets a commit to several groups drives it.
//!
//! # Placement
//! In half of the worlds with several groups, the nodes also place them as servers do: they
//! announce what they lead, keep three copies of each group, and even out data, load and leaders.
//! A commit is then split by the announced groups, which may be out of date.
//!
//! # Comparisons
//! In a part of the worlds, leaders compare the replicas of their groups. There is no fault that
//! changes a row without breaking a checksum, so a difference is a violation: [`Node::check`]
//! reports it.
//!
//! # Upgrades
//! In some of the worlds with one group, all nodes begin with the program of cluster version 1. A
//! node may switch to the newer program when it restarts, and never goes back.

mod background;
mod feeds;
mod placing;
mod requests;
mod splits;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use base::{KeyRange, KeyspaceId, Timestamp};
use bytes::{Buf, Bytes};
use cluster::{
    CALLS, ChunkRead, DigestRead, FIRST_GROUP, Flush, Input, NodeOptions, Output, Replica,
    ReplicaOptions, TIME, TableWrite, VERSION, node_of,
};
use env::{Clock, Disk, ManualClock, OpenMode, SeededRandom};
use placement::ANNOUNCED;
use raft::{LogIndex, Raft, ReadMode, ReplicaId, Role, Ticks};

use self::feeds::Feeds;
pub(crate) use self::feeds::Told;
use self::placing::Placing;
use super::clock::{MS, SECOND, Time};
use super::node::{Applied, Host, Node, NodeInput, NodeOutput, Order, Promise, draw_quiet};

/// The state is hashed at multiples of this number of entries, because hashing reads all of it.
const HASHED_ENTRIES: u64 = 64;

/// Number of entries logged or applied before the node is asked again for background work, because
/// the check takes longer than an entry.
const RESTED_ENTRIES: u64 = 4;

/// Interval at which a node with a full disk or full memory looks whether there is room again, in
/// microseconds.
const LOOK_MICROS: u64 = 1_000_000;

/// The file whose existence marks the new program, in worlds with upgrades.
const PROGRAM: &str = "program";

/// The configuration of the nodes in a world.
#[derive(Debug, Clone)]
pub struct ClusterNodeConfig {
    /// Options of each replica. The unit of time is the microsecond; ids and seed are replaced for
    /// each node. The seed chooses how often replicas are compared; zero: never.
    pub options: ReplicaOptions,
    /// Number of entries after which a leader raises the watermark, to the end of the log at the
    /// previous raise. Zero disables it.
    pub gc_entries: u64,
    /// Number of keyspaces, each with its own clients.
    pub groups: usize,
    /// Leaders split their groups.
    pub has_splits: bool,
    /// Nodes begin with an old program, and may switch to the new one when they restart.
    pub has_upgrades: bool,
    /// Maximum time of a flush, in microseconds. The node continues meanwhile, as with a background
    /// thread. Zero: flushes block the node.
    pub flush_micros: u64,
}

/// An open client request.
enum Call {
    /// Waits for a read timestamp.
    Begin {
        keys: Vec<Bytes>,
    },
    /// Waits for the next value; `values` holds the ones read so far.
    Get {
        keys: Vec<Bytes>,
        read_ts: Timestamp,
        values: Vec<Option<Bytes>>,
    },
    /// Waits for rows before `end`, which the group had in this epoch.
    Scan {
        group: usize,
        epoch: u64,
        read_ts: Timestamp,
        end: Bytes,
    },
    Commit {
        is_repeated: bool,
    },
    /// Waits for the newest timestamp, for a feed.
    Reach {
        feed: u64,
    },
    /// A request of the replica itself.
    Own,
    /// A request of this module: no client waits for the response.
    Order,
}

/// The group number of messages about the time, in the world.
pub(crate) const TIME_GROUP: usize = usize::MAX;

/// The same for announcements of the placement.
pub(crate) const ANNOUNCED_GROUP: usize = usize::MAX - 1;

/// A node with replicas of the database.
pub struct ClusterNode {
    node: cluster::Node,
    /// The cluster version that this node's program supports, and the versions of the other nodes.
    version: u64,
    versions: BTreeMap<ReplicaId, u64>,
    /// [`cluster::Node::changes`] when its replicas were last told those, and last judged.
    told_versions: u64,
    judged: u64,
    wall: ManualClock,
    /// The last entry applied, and its timestamp, when the watermark was last raised.
    collected: (LogIndex, Timestamp),
    /// The last hash of each group, and the entry after which it was computed.
    hashed: RefCell<BTreeMap<usize, (LogIndex, Option<u64>)>>,
    keyspaces: usize,
    has_splits: bool,
    has_merges: bool,
    has_many_groups: bool,
    raft_options: raft::Options,
    placing: Option<Placing>,
    feeds: Feeds,
    /// Open client requests, by the request number within the node: the set of clients, the request
    /// number in the world, and the state of the request.
    calls: BTreeMap<u64, (usize, u64, Call)>,
    next_call: u64,
    outputs: Vec<Output>,
    /// The addresses of the shards that transactions of its groups run on.
    led: Vec<usize>,
    /// The traces of the node, once [`ClusterNode::take_traces`] was called.
    traces: Option<Vec<String>>,
    has_stopped: bool,
    has_put_work_off: bool,
    /// A flush that runs in the background, and when it ends.
    flushing: Option<(Ticks, Flush)>,
    /// A snapshot chunk that is read in the background, and when the read ends.
    reading: Option<(Ticks, ChunkRead)>,
    /// Tables that are written in the background, and when the write ends.
    writing: Option<(Ticks, TableWrite)>,
    /// A digest that is read in the background, and when the read ends.
    comparing: Option<(Ticks, DigestRead)>,
    /// Replicas that differ.
    difference: Option<cluster::Difference>,
    looked_at: Ticks,
    flush_micros: u64,
    random: SeededRandom,
    /// Number of entries applied and logged when there was last no background work.
    rested: u64,
    gc_entries: u64,
}

impl Node for ClusterNode {
    type Config = ClusterNodeConfig;

    fn draw_config(random: &mut SeededRandom) -> ClusterNodeConfig {
        let mut options = ReplicaOptions::small(ReplicaId(1), &[], 0);
        options.raft.election_timeout_ticks = SECOND;
        options.raft.heartbeat_ticks = 100 * MS;
        options.raft.snapshot_retry_ticks = SECOND;
        options.raft.promotion_lag_max = 100;
        options.raft.quiet_after_ticks = draw_quiet(random);
        options.read_mode = if random.chance(600) { ReadMode::Lease } else { ReadMode::Quorum };
        options.log_entries_kept = 1 + random.below(60);
        options.chunk_bytes = 200 + random.below(4000) as usize;
        // An empty memtable takes 32 KiB. With hardly more, it is flushed after a few entries:
        // worth testing, but several times as expensive as everything else.
        let is_tiny = random.chance(20);
        options.memory.memtable_bytes =
            if is_tiny { 33 << 10 } else { (36 << 10) + random.below(60 << 10) as usize };
        options.log_bytes_max = (8 << 10) + random.below(88 << 10);
        // Background work runs between steps, so that the judge sees entries before they are
        // removed.
        options.has_inline_background = false;
        let gc_entries = if random.chance(500) { 10 + random.below(100) } else { 0 };
        let has_splits = !random.chance(500);
        let groups = if has_splits { 1 + random.below(3) as usize } else { 1 };
        let has_upgrades = !has_splits && random.chance(400);
        let flush_micros = if random.chance(500) { 1 + random.below(SECOND) } else { 0 };
        options.seed = if random.chance(300) { random.next_u64() } else { 0 };
        ClusterNodeConfig { options, gc_entries, groups, has_splits, has_upgrades, flush_micros }
    }

    fn open(config: &ClusterNodeConfig, host: &Host, now: Time) -> Result<ClusterNode, String> {
        let mut options = config.options.clone();
        options.id = host.id;
        options.members = host.founders.iter().copied().map(ReplicaId).collect();
        options.seed = host.seed;
        options.raft.seed = host.seed;
        // A cluster of the new version accepts no node with an old program, so nodes that are added
        // later have the new one.
        let version = match config.has_upgrades && host.founders.contains(&host.id.0) {
            true => program_of(&*host.disk, host.seed).map_err(|error| error.to_string())?,
            false => VERSION,
        };
        let compare_ticks = match config.options.seed {
            0 => 0,
            seed => SECOND / 5 + seed % (5 * SECOND),
        };
        let postpone_ticks = match config.has_splits {
            true => [0, 5 * MS, 20 * MS, 200 * MS][(host.seed >> 8) as usize % 4],
            false => 0,
        };
        let options =
            NodeOptions { replicas: options, version_max: version, compare_ticks, postpone_ticks };
        let opened =
            cluster::Node::open(host.disk.clone(), Path::new("replica"), options, Ticks(now.0));
        let mut node = opened.map_err(|error| error.to_string())?;
        if config.flush_micros > 0 {
            node.write_tables_beside();
        }
        Ok(ClusterNode {
            node,
            version,
            versions: BTreeMap::new(),
            told_versions: 0,
            judged: 0,
            wall: host.wall.clone(),
            collected: Default::default(),
            hashed: RefCell::default(),
            keyspaces: config.groups,
            has_splits: config.has_splits,
            has_merges: splits::has_merges(config),
            has_many_groups: splits::has_many_groups(config),
            raft_options: config.options.raft.clone(),
            placing: None,
            feeds: Feeds::default(),
            calls: BTreeMap::new(),
            next_call: 1,
            outputs: Vec::new(),
            led: Vec::new(),
            traces: None,
            has_stopped: false,
            has_put_work_off: false,
            flushing: None,
            reading: None,
            writing: None,
            comparing: None,
            difference: None,
            looked_at: Ticks(0),
            flush_micros: config.flush_micros,
            random: SeededRandom::new(host.seed ^ 2),
            rested: 0,
            gc_entries: config.gc_entries,
        })
    }

    fn step(&mut self, now: Time, input: NodeInput, out: &mut Vec<NodeOutput>) {
        let mut outputs = Vec::new();
        self.step_in(0, now, input, &mut outputs);
        out.extend(outputs.into_iter().map(|(_, output)| output));
    }

    fn next_deadline(&self) -> Option<Time> {
        let read = self.reading.as_ref().map(|(due, _)| *due);
        let read = read.into_iter().chain(self.comparing.as_ref().map(|(due, _)| *due));
        let read = read.chain(self.writing.as_ref().map(|(due, _)| *due));
        let flush = self.flushing.as_ref().filter(|_| self.node.awaits_flush());
        let read = read.chain(flush.map(|(due, _)| *due));
        let read = read.chain(self.placing.as_ref().map(Placing::next_deadline));
        self.node.next_deadline().into_iter().chain(read).min().map(|ticks| Time(ticks.0))
    }

    fn raft(&self) -> &Raft {
        self.raft_of(0)
    }

    fn applied(&self) -> Applied {
        self.applied_in(0)
    }

    fn durable_applied(&self) -> LogIndex {
        self.durable_applied_in(0)
    }

    fn groups(config: &ClusterNodeConfig) -> usize {
        config.groups
    }

    fn has_splits(config: &ClusterNodeConfig) -> bool {
        config.has_splits
    }

    fn can_place(config: &ClusterNodeConfig) -> bool {
        config.has_splits
    }

    fn order(&mut self, now: Time, order: Order) {
        match (order, &mut self.placing) {
            (Order::Place { started, copies, zone }, placing) => {
                *placing =
                    Some(Placing::new(&self.node, &self.raft_options, started, copies, zone));
            }
            (Order::Drain(node), Some(placing)) => placing.drain(node),
            (Order::Move { to, seed }, Some(placing)) => {
                placing.move_any(to, &mut SeededRandom::new(seed), Ticks(now.0));
            }
            (Order::Rest, _) => (self.has_splits, self.has_merges) = (false, false),
            (_, None) => {}
        }
    }

    fn is_drained(&self) -> bool {
        self.placing.as_ref().is_some_and(|placing| placing.is_drained(self.node.id()))
    }

    fn take_remarks(&mut self) -> Vec<String> {
        self.take_traces()
    }

    fn groups_here(&self) -> Vec<usize> {
        self.node.groups().map(number_of).collect()
    }

    fn raft_in(&self, group: usize) -> Option<&Raft> {
        self.node.replica(group_id(group)).map(Replica::raft)
    }

    fn lease_in(&self, group: usize) -> Option<Ticks> {
        self.node.lease_until(group_id(group))
    }

    fn waits_for_space() -> bool {
        true
    }

    fn has_put_work_off(&self) -> bool {
        self.has_put_work_off
    }

    fn remembers_names(_: &ClusterNodeConfig) -> bool {
        true
    }

    fn step_in(
        &mut self,
        group: usize,
        now: Time,
        input: NodeInput,
        out: &mut Vec<(usize, NodeOutput)>,
    ) {
        let ticks = Ticks(now.0);
        self.node.set_wall_clock(self.wall.wall_ms());
        let reached = |replica: &Replica| replica.applied().index.0 + replica.raft().last().index.0;
        let reached: u64 = self.node.replicas().map(|(_, replica)| reached(replica)).sum();
        let engine = self.node.engine();
        let is_stuck = engine.is_out_of_room();
        if is_stuck && self.looked_at.after(LOOK_MICROS) <= ticks {
            self.looked_at = ticks;
            engine.look_after_disk(&|| ());
            self.work_in_background(ticks, out);
        } else if reached.abs_diff(self.rested) >= RESTED_ENTRIES {
            if self.flush_micros > 0 && self.node.wants_flush() {
                self.flush_beside(ticks);
                self.settle(ticks, out);
            } else if self.node.wants_background() {
                self.work_in_background(ticks, out);
            } else {
                self.rested = reached;
                self.collect(ticks);
                self.split(ticks);
                self.merge(ticks);
            }
        }
        let id = group_id(group);
        let input = match input {
            NodeInput::Tick => Some(Input::Timer),
            NodeInput::Message { from, mut bytes } => {
                // The first byte is the version of the sender's program.
                self.hear_version(from, u64::from(bytes.try_get_u8().unwrap_or(1)));
                self.placing.iter_mut().for_each(|placing| _ = placing.heard.insert(from, ticks));
                match self.placing.as_mut().filter(|_| id == ANNOUNCED) {
                    Some(placing) => {
                        placing.hear(from, &bytes, ticks);
                        None
                    }
                    None => Some(Input::Message { group: id, from, bytes }),
                }
            }
            NodeInput::DiskWork(ticket) => {
                let failure = self.node.log_work(ticket).and_then(|work| work.run().err());
                self.has_put_work_off =
                    failure.is_some() && self.node.engine().log_waits_for_space();
                if let Some(error) = failure.filter(|_| !self.has_put_work_off) {
                    self.stop(error.to_string(), out);
                }
                self.has_put_work_off.then_some(Input::DiskDone { ticket, result: Ok(()) })
            }
            NodeInput::DiskDone(ticket) => Some(Input::DiskDone { ticket, result: Ok(()) }),
            NodeInput::Request { id, bytes } => Some(self.admit(group, id, &bytes, out)),
            NodeInput::Transfer(to) => Some(self.request(group, cluster::Request::Transfer(to))),
            NodeInput::Change { voters, learners } => {
                Some(self.request(group, cluster::Request::Change { voters, learners }))
            }
            NodeInput::Wake => Some(Input::Wake { group: id }),
        };
        if let Some(input) = input {
            self.drive(ticks, input);
        }
        self.reach_for_feeds(ticks);
        self.settle(ticks, out);
        self.place(ticks, out);
        self.read_beside(ticks, out);
        self.write_beside(ticks, out);
        self.compare_beside(ticks, out);
        if let Some(failure) = self.node.failure() {
            let failure = failure.to_string();
            self.stop(failure, out);
        }
    }

    fn raft_of(&self, group: usize) -> &Raft {
        self.replica(group).raft()
    }

    fn applied_in(&self, group: usize) -> Applied {
        let replica = self.replica(group);
        let index = replica.applied().index;
        if !index.0.is_multiple_of(HASHED_ENTRIES) || index.0 == 0 {
            return Applied { index, digest: None };
        }
        let mut all = self.hashed.borrow_mut();
        let hashed = all.entry(group).or_default();
        if hashed.0 != index {
            // A stopped disk cannot be read.
            *hashed = (index, replica.state_hash().unwrap_or_default());
        }
        Applied { index, digest: hashed.1 }
    }

    fn durable_applied_in(&self, group: usize) -> LogIndex {
        self.replica(group).flushed_index()
    }

    fn take_changed(&mut self) -> Vec<usize> {
        let judged = std::mem::replace(&mut self.judged, self.node.changes());
        self.node.changed_since(judged).map(number_of).collect()
    }

    fn keys_in(&self, group: usize) -> Option<(u64, &KeyRange)> {
        let replica = self.node.replica(group_id(group))?;
        // In the first epoch there is one group.
        (replica.epoch() > 1 && !replica.is_blank()).then(|| (replica.epoch(), replica.keys()))
    }

    fn as_cluster_node(&mut self) -> Option<&mut ClusterNode> {
        Some(self)
    }

    fn check(&self) -> Result<(), String> {
        let replicas = self.node.groups().filter_map(|group| self.node.replica(group));
        replicas.for_each(Replica::check_invariants);
        self.node.check_invariants();
        match &self.difference {
            Some(found) => Err(format!("replicas with the same entries differ: {found:?}")),
            None => Ok(()),
        }
    }

    fn scrub(&mut self) -> Result<(), String> {
        self.node.verify().map_err(|error| error.to_string())
    }

    fn log_durable(&self) -> u64 {
        self.node.engine().log_durable().0
    }

    fn describe(bytes: &Bytes) -> String {
        super::raft_node::RaftNode::describe(&bytes.slice(1.min(bytes.len())..))
    }
}

/// Returns the group that has a number in the world, from 0.
fn group_id(group: usize) -> u64 {
    match group {
        TIME_GROUP => TIME,
        ANNOUNCED_GROUP => ANNOUNCED,
        _ => FIRST_GROUP + group as u64,
    }
}

fn number_of(group: u64) -> usize {
    if group == TIME { TIME_GROUP } else { (group - FIRST_GROUP) as usize }
}

pub(super) fn keyspace_of(set: usize) -> KeyspaceId {
    KeyspaceId(set as u32 + 1)
}

/// Returns the version of the program that a node runs from now on: the old one, or the new one
/// after an upgrade at a restart. It never goes back.
fn program_of(disk: &dyn Disk, seed: u64) -> std::io::Result<u64> {
    let path = Path::new(PROGRAM);
    if disk.exists(path)? {
        // An earlier start may have created the file and failed before its name was durable.
        disk.sync_dir(Path::new(""))?;
        return Ok(VERSION);
    }
    if disk.exists(Path::new("replica"))? && SeededRandom::new(seed ^ 1).chance(400) {
        disk.open(path, OpenMode::CreateNew)?;
        disk.sync_dir(Path::new(""))?;
        return Ok(VERSION);
    }
    Ok(VERSION - 1)
}

impl ClusterNode {
    /// Returns the node that the server runs.
    pub fn node(&self) -> &cluster::Node {
        &self.node
    }

    /// Returns the node that the server runs, for direct changes.
    pub fn node_mut(&mut self) -> &mut cluster::Node {
        &mut self.node
    }

    /// Returns the traces of the node since the last call. The first call only enables them.
    pub fn take_traces(&mut self) -> Vec<String> {
        self.traces.replace(Vec::new()).unwrap_or_default()
    }

    fn replica(&self, group: usize) -> &Replica {
        self.node.replica(group_id(group)).expect("a node is opened with all its replicas")
    }

    /// Learns the version of another node's program. Passes the lowest one of all members of each
    /// group to the node; 1 for members not heard from.
    fn hear_version(&mut self, from: ReplicaId, version: u64) {
        let is_known = self.versions.insert(from, version) == Some(version);
        let since = if is_known { self.told_versions } else { 0 };
        for group in self.node.changed_since(since).collect::<Vec<_>>() {
            let (_, config) = self.replica(number_of(group)).raft().current_config();
            let members = config.voters.iter().chain(&config.outgoing).chain(&config.learners);
            let others = members.copied().map(node_of).filter(|id| *id != self.node.id());
            let known = others.map(|id| self.versions.get(&id).copied().unwrap_or(1));
            let version = known.min().unwrap_or(VERSION);
            self.node.set_members_version(group, version);
        }
        self.told_versions = self.node.changes();
    }

    /// Raises the watermark, if this node leads the first group and enough entries were applied.
    fn collect(&mut self, now: Ticks) {
        let (index, newest) = self.collected;
        let replica = self.replica(0);
        let applied = replica.applied().index;
        let is_due = self.gc_entries > 0 && applied.0 >= index.0 + self.gc_entries;
        if is_due && replica.role() == Role::Leader {
            self.collected = (applied, replica.last_timestamp());
            let input = self.request(0, cluster::Request::SetGc(newest));
            self.drive(now, input);
        }
    }

    /// Returns the group of some keys, as far as this node knows. `Err` if they are in several.
    fn group_of<'k>(&self, mut keys: impl Iterator<Item = &'k Bytes>) -> Result<Option<usize>, ()> {
        let Some(first) = keys.next() else { return Ok(Some(0)) };
        let has = |group: &u64, key: &Bytes| {
            self.node.replica(*group).is_some_and(|replica| replica.keys().contains(key))
        };
        let Some(group) = self.node.groups().find(|group| has(group, first)) else {
            return Ok(None);
        };
        if keys.all(|key| has(&group, key)) { Ok(Some(number_of(group))) } else { Err(()) }
    }

    fn drive(&mut self, now: Ticks, input: Input) {
        let mut outputs = std::mem::take(&mut self.outputs);
        self.node.step(now, input, &mut outputs);
        self.outputs = outputs;
        self.hear_news();
    }

    /// Learns of the shards that transactions run on as the driver of a real node does, and checks
    /// that this is enough.
    fn hear_news(&mut self) {
        let has_news = self.node.take_news();
        let led = self.node.replicas().filter_map(|(_, it)| Some(Arc::as_ptr(it.shard()?).addr()));
        if has_news {
            self.led = led.collect();
            self.placing.iter_mut().for_each(|placing| placing.has_news = true);
        } else {
            assert!(led.eq(self.led.iter().copied()), "a node has another shard without telling");
        }
    }

    /// Carries out the outputs of the node, including those that they lead to.
    fn settle(&mut self, now: Ticks, out: &mut Vec<(usize, NodeOutput)>) {
        while !self.outputs.is_empty() {
            let mut outputs = std::mem::take(&mut self.outputs);
            for output in outputs.drain(..) {
                match output {
                    Output::Send { group, to, bytes, .. } => {
                        let message = raft::codec::decode_message(&bytes).ok();
                        let message = message.filter(|_| ![TIME, CALLS].contains(&group));
                        let promise = message.as_ref().map_or(Promise::Nothing, Promise::of);
                        let bytes = Bytes::from([&[self.version as u8], &bytes[..]].concat());
                        out.push((number_of(group), NodeOutput::Send { to, bytes, promise }));
                    }
                    Output::Disk { ticket } => out.push((0, NodeOutput::Disk(ticket))),
                    Output::Difference(found) => self.difference = Some(found),
                    Output::SnapshotRepeated(_) => {}
                    Output::Trace(line) | Output::Trouble(line) | Output::Damage(line) => {
                        if let Some(traces) = &mut self.traces {
                            traces.push(line);
                        }
                    }
                    Output::Reply { id, response } => {
                        if let Some((group, of, call)) = self.calls.remove(&id) {
                            self.answered(now, (group, of), call, response, out);
                        }
                    }
                }
            }
            if self.outputs.is_empty() {
                self.outputs = outputs;
            }
        }
    }

    fn stop(&mut self, reason: String, out: &mut Vec<(usize, NodeOutput)>) {
        if !self.has_stopped {
            self.has_stopped = true;
            out.push((0, NodeOutput::Stop(reason)));
        }
    }

    /// Returns the input for a request to a group, on behalf of a request of the world.
    fn call(
        &mut self,
        of: (usize, u64),
        group: usize,
        call: Call,
        request: cluster::Request,
    ) -> Input {
        let id = self.next_call;
        self.next_call += 1;
        self.calls.insert(id, (of.0, of.1, call));
        Input::Request { group: group_id(group), id, request }
    }

    fn request(&mut self, group: usize, request: cluster::Request) -> Input {
        self.call((group, 0), group, Call::Order, request)
    }
}
