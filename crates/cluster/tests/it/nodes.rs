//! Nodes that run by themselves: messages arrive in order, and disks write at once.
//!
//! The judge of `holm-sim` holds groups to the rules of majorities, which a recovery sets aside.

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::Arc;

use base::{KeyspaceId, Timestamp};
use bytes::Bytes;
use cluster::recovery::{Acceptance, Forced, Plan, Survey};
use cluster::{
    CALLS, Commit, FIRST_GROUP, Input, Isolation, Node, Output, Replica, ReplicaOptions, Request,
    Response, TxnId, VERSION,
};
use env::{CrashMode, Disk, SimDisk};
use raft::{ReplicaId, Term, Ticks};

pub(crate) const SECOND: u64 = FIRST_GROUP + 1;

/// Wall time of the tests, in milliseconds.
pub(crate) const WALL_MS: u64 = 1_766_300_000_000;

const TICK: u64 = 5;

pub(crate) fn key(name: &str) -> Bytes {
    Bytes::from(KeyspaceId(1).encode(name.as_bytes()))
}

/// Returns the options of a node, given the members and a seed.
type Options = fn(ReplicaId, &[u64], u64) -> ReplicaOptions;

pub(crate) struct Nodes {
    options: Options,
    pub(crate) disks: BTreeMap<u64, Arc<SimDisk>>,
    pub(crate) up: BTreeMap<u64, Node>,
    /// The plan that each node has accepted, and the nodes whose messages it ignores since.
    pub(crate) accepted: BTreeMap<u64, (u64, Vec<u64>)>,
    pub(crate) wire: VecDeque<(u64, ReplicaId, ReplicaId, Bytes)>,
    /// Calls with more bytes than this are held back, and all messages for these nodes.
    pub(crate) held_above: usize,
    pub(crate) held_for: Vec<u64>,
    pub(crate) held: Vec<(u64, ReplicaId, ReplicaId, Bytes)>,
    pub(crate) replies: BTreeMap<u64, Response>,
    pub(crate) leaders: BTreeMap<(u64, Term), ReplicaId>,
    pub(crate) now: u64,
    pub(crate) asked: u64,
}

impl Nodes {
    pub(crate) fn new(count: u64) -> Nodes {
        Nodes::with(count, ReplicaOptions::small)
    }

    fn with(count: u64, options: Options) -> Nodes {
        let mut nodes = Nodes {
            options,
            disks: BTreeMap::new(),
            up: BTreeMap::new(),
            accepted: BTreeMap::new(),
            wire: VecDeque::new(),
            held_above: usize::MAX,
            held_for: Vec::new(),
            held: Vec::new(),
            replies: BTreeMap::new(),
            leaders: BTreeMap::new(),
            now: 1,
            asked: 0,
        };
        let members: Vec<u64> = (1..=count).collect();
        members.iter().for_each(|id| nodes.start(*id, &members));
        nodes
    }

    pub(crate) fn start(&mut self, id: u64, members: &[u64]) {
        let disk = self.disks.entry(id).or_default().clone();
        let mut options = (self.options)(ReplicaId(id), members, 5);
        options.raft = raft::Options {
            seed: id,
            election_timeout_ticks: 100,
            heartbeat_ticks: 20,
            ..options.raft
        };
        let disk: Arc<dyn Disk> = disk;
        let mut node = Node::open(disk, Path::new("db"), options, Ticks(self.now)).unwrap();
        node.set_wall_clock(WALL_MS);
        self.up.insert(id, node);
    }

    /// Loses a node for good.
    pub(crate) fn lose(&mut self, id: u64) {
        self.up.remove(&id);
        self.disks.remove(&id);
    }

    /// Restarts a node after a power failure.
    pub(crate) fn crash(&mut self, id: u64) {
        self.up.remove(&id);
        let disk = self.disks[&id].crash(CrashMode::LoseUnsynced);
        self.disks.insert(id, Arc::new(disk));
        self.start(id, &[]);
    }

    pub(crate) fn step(&mut self, id: u64, input: Input) {
        let now = Ticks(self.now);
        let Some(node) = self.up.get_mut(&id) else { return };
        let mut out = Vec::new();
        node.step(now, input, &mut out);
        self.handle(id, out);
    }

    pub(crate) fn handle(&mut self, id: u64, mut out: Vec<Output>) {
        let now = Ticks(self.now);
        while !out.is_empty() {
            for output in std::mem::take(&mut out) {
                match output {
                    Output::Send { group, to, bytes, .. } => {
                        let is_long = group == CALLS && bytes.len() > self.held_above;
                        match is_long || self.held_for.contains(&to.0) {
                            true => self.held.push((group, ReplicaId(id), to, bytes)),
                            false => self.wire.push_back((group, ReplicaId(id), to, bytes)),
                        }
                    }
                    Output::Disk { ticket } => {
                        let done = Input::DiskDone { ticket, result: Ok(()) };
                        self.up.get_mut(&id).unwrap().step(now, done, &mut out);
                    }
                    Output::Reply { id, response } => _ = self.replies.insert(id, response),
                    Output::Trace(_)
                    | Output::Trouble(_)
                    | Output::SnapshotRepeated(_)
                    | Output::Damage(_) => {}
                    Output::Difference(difference) => panic!("{difference:?}"),
                }
            }
        }
        let node = &self.up[&id];
        assert_eq!(node.failure(), None, "node {id}");
        node.check_invariants();
        for group in node.groups() {
            let replica = node.replica(group).unwrap();
            if replica.role() == raft::Role::Leader {
                let leader = self.leaders.entry((group, replica.term())).or_insert(ReplicaId(id));
                assert_eq!(*leader, ReplicaId(id), "a term has one leader");
            }
        }
    }

    /// Lets some time pass.
    pub(crate) fn run(&mut self, ticks: u64) {
        for _ in 0..ticks / TICK {
            self.now += TICK;
            let ids: Vec<u64> = self.up.keys().copied().collect();
            for id in ids {
                let versions = self.up.get_mut(&id).unwrap();
                let groups: Vec<_> = versions.groups().collect();
                groups.into_iter().for_each(|it| versions.set_members_version(it, VERSION));
                self.step(id, Input::Timer);
            }
            for _ in 0..self.wire.len() {
                let (group, from, to, bytes) = self.wire.pop_front().unwrap();
                let ignores = self.accepted.get(&to.0).is_some_and(|(_, it)| it.contains(&from.0));
                if !ignores {
                    self.step(to.0, Input::Message { group, from, bytes });
                }
            }
        }
    }

    /// Runs until a group has a leader that serves.
    pub(crate) fn leader(&mut self, group: u64) -> u64 {
        for _ in 0..1000 {
            let leads = |node: &Node| node.replica(group).is_some_and(|it| it.shard().is_some());
            if let Some((id, _)) = self.up.iter().find(|(_, node)| leads(node)) {
                return *id;
            }
            self.run(TICK);
        }
        panic!("group {group} has no leader");
    }

    pub(crate) fn ask(&mut self, group: u64, request: Request) -> Response {
        let at = self.leader(group);
        self.asked += 1;
        let id = self.asked;
        self.step(at, Input::Request { group, id, request });
        for _ in 0..400 {
            if let Some(response) = self.replies.remove(&id) {
                return response;
            }
            self.run(TICK);
        }
        panic!("no answer from group {group}");
    }

    /// Writes a key; returns the timestamp.
    pub(crate) fn put(&mut self, group: u64, name: &str, value: &'static str) -> Timestamp {
        let commit = self.writing(group, name, value);
        match self.ask(group, Request::Commit(commit)) {
            Response::Committed { ts } => ts,
            other => panic!("{other:?}"),
        }
    }

    /// Begins a transaction that writes a key.
    pub(crate) fn writing(&mut self, group: u64, name: &str, value: &'static str) -> Commit {
        let Response::Begun { read_ts } = self.ask(group, Request::Begin) else { panic!() };
        Commit {
            txn: TxnId { start: read_ts, home: 7, nonce: self.asked },
            read_ts,
            anchor: Some(key(name)),
            label: None,
            after: Timestamp::ZERO,
            promised: Vec::new(),
            isolation: Isolation::Serializable,
            is_blind: false,
            is_at_once: false,
            points: Vec::new(),
            ranges: Vec::new(),
            writes: vec![(key(name), Some(Bytes::from(value)))],
        }
    }

    /// Gives a request to the leader of a group, and loses all nodes but one as soon as that one
    /// `has` enough.
    pub(crate) fn lose_others(
        &mut self,
        group: u64,
        request: Request,
        has: impl Fn(&Node) -> bool,
    ) -> u64 {
        let leader = self.leader(group);
        let left = leader % self.up.len() as u64 + 1;
        self.step(leader, Input::Request { group, id: 0, request });
        while !has(&self.up[&left]) {
            self.run(TICK);
        }
        let lost: Vec<u64> = self.up.keys().copied().filter(|id| *id != left).collect();
        lost.into_iter().for_each(|id| self.lose(id));
        self.wire.clear();
        self.run(1000);
        left
    }

    pub(crate) fn get(&mut self, group: u64, name: &str) -> Option<Bytes> {
        let leader = self.leader(group);
        let replica = self.up[&leader].replica(group);
        let snapshot = replica.and_then(Replica::shard).unwrap().snapshot();
        snapshot.get(&key(name)).unwrap()
    }

    /// Makes a plan from what all running nodes have, or only some of them.
    pub(crate) fn plan(&mut self, lost: &[u64], made_ms: u64) -> Plan {
        let survivors = self.up.iter_mut().filter(|(id, _)| !lost.contains(id));
        let accepted = &self.accepted;
        let survivors = survivors.map(|(id, node)| {
            let (plan, refuses) = accepted.get(id).cloned().unwrap_or_default();
            let refuses = refuses.into_iter().map(ReplicaId).collect();
            let survey = node.survey(Ticks(self.now), plan, refuses);
            Survey::decode(&survey.encode(), &survey.encode_reshapings()).unwrap()
        });
        let known = lost.iter().map(|id| (*id, String::new())).collect();
        Plan::new([1; 16], made_ms, &known, survivors.collect())
    }

    pub(crate) fn accept(&mut self, id: u64, plan: &Plan) -> Result<(), String> {
        let accepted = self.accepted.get(&id).map_or(0, |(plan, _)| *plan);
        let node = self.up.get_mut(&id).unwrap();
        let now = node.survey(Ticks(self.now), accepted, Vec::new());
        if plan.accept(&now)? == Acceptance::New {
            let lost = plan.given_up().iter().map(|id| id.0).collect();
            self.accepted.insert(id, (plan.id(), lost));
        }
        Ok(())
    }

    pub(crate) fn force(&mut self, group: u64, forced: &Forced) {
        let (id, mut out) = (forced.node.0, Vec::new());
        let node = self.up.get_mut(&id).unwrap();
        node.force(Ticks(self.now), group, forced, &mut out).unwrap();
        self.handle(id, out);
    }

    pub(crate) fn apply(&mut self, plan: &Plan) {
        let plan = &Plan::parse(&plan.to_text()).unwrap();
        let survivors = plan.survivors.iter().map(|survey| survey.node.0);
        survivors.for_each(|id| self.accept(id, plan).unwrap());
        self.up.values_mut().for_each(|node| node.give_keys_up(plan.lost_keys()));
        for group in plan.decide() {
            if let Some(forced) = group.forced() {
                self.force(group.number, forced);
            }
        }
        let Some(replacement) = plan.replacement() else { return };
        for id in self.up.keys().copied().collect::<Vec<_>>() {
            let (node, mut out) = (self.up.get_mut(&id).unwrap(), Vec::new());
            node.replace_lost(Ticks(self.now), &replacement, &mut out).unwrap();
            self.handle(id, out);
        }
    }

    /// Gives a group to these nodes. Those that are new learn first.
    pub(crate) fn move_to(&mut self, group: u64, nodes: &[u64]) {
        let leader = self.leader(group);
        let now = self.up[&leader].replica(group).unwrap().config().voters.clone();
        let now: Vec<_> = now.into_iter().map(cluster::node_of).collect();
        let voters: Vec<_> = nodes.iter().copied().map(ReplicaId).collect();
        let learners: Vec<_> = voters.iter().copied().filter(|it| !now.contains(it)).collect();
        let learn = (!learners.is_empty()).then_some(Request::Change { voters: now, learners });
        for change in learn.into_iter().chain([Request::Change { voters, learners: vec![] }]) {
            assert_eq!(self.ask(group, change), Response::Done);
            self.run(3000);
        }
    }

    /// Makes a plan that replaces lost keys.
    pub(crate) fn replacing(&mut self, lost: &[u64]) -> Plan {
        Plan { replaces_lost: true, ..self.plan(lost, WALL_MS) }
    }

    /// Compares all replicas that have applied the same.
    pub(crate) fn compare(&self) {
        let mut states = BTreeMap::new();
        for node in self.up.values() {
            for group in node.groups() {
                let replica = node.replica(group).unwrap();
                let Some(hash) = replica.state_hash().unwrap() else { continue };
                let at = (group, replica.applied().index);
                assert_eq!(*states.entry(at).or_insert(hash), hash, "after {at:?}");
            }
        }
    }
}

/// Returns five nodes with two groups: that of the keys before "m", and that of the others.
pub(crate) fn five() -> Nodes {
    five_with(ReplicaOptions::small)
}

/// The same with other options.
pub(crate) fn five_with(options: Options) -> Nodes {
    let mut nodes = Nodes::with(5, options);
    nodes.leader(FIRST_GROUP);
    nodes.run(500);
    nodes.put(FIRST_GROUP, "a", "1");
    let split = Request::Split { group: SECOND, at: key("m") };
    assert_eq!(nodes.ask(FIRST_GROUP, split), Response::Done);
    // Transactions in the new group begin after the split.
    nodes.put(FIRST_GROUP, "a", "1");
    nodes.put(SECOND, "z", "1");
    nodes.run(100);
    nodes
}
