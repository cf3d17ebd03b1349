//! Nodes whose network and disks have no faults and take no time.

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::Arc;

use base::Timestamp;
use bytes::Bytes;
use cluster::{
    Difference, FIRST_GROUP, Input, Node, NodeOptions, Output, ReplicaOptions, Request, Response,
    VERSION,
};
use env::SimDisk;
use raft::{ReplicaId, Ticks};
use transaction::Shard;

pub(crate) struct Nodes {
    pub(crate) nodes: Vec<Node>,
    pub(crate) disks: Vec<SimDisk>,
    pub(crate) now: u64,
    pub(crate) found: Vec<Difference>,
    pub(crate) replies: BTreeMap<u64, Response>,
    /// For each node: the number of writes of its log, and of messages to it that could not wait.
    pub(crate) writes: Vec<usize>,
    pub(crate) urgent: Vec<usize>,
    /// The number of messages of each group.
    pub(crate) sent: BTreeMap<u64, usize>,
    /// Loses messages: by the node that gets one, and whether it may wait.
    pub(crate) loses: Box<dyn Fn(usize, bool) -> bool>,
    /// Nodes that get no messages of a group.
    pub(crate) deaf: Vec<(usize, u64)>,
    /// A node whose writes of the log do not end.
    pub(crate) stalled: Option<usize>,
}

impl Nodes {
    /// Returns nodes that have a leader. `set` changes their options.
    pub(crate) fn open(count: u64, set: impl Fn(NodeOptions) -> NodeOptions) -> Nodes {
        let members: Vec<u64> = (1..=count).collect();
        let disks: Vec<SimDisk> = members.iter().map(|_| SimDisk::new()).collect();
        let open = |id: &u64| {
            let disk = Arc::new(disks[*id as usize - 1].clone());
            let options = set(ReplicaOptions::small(ReplicaId(*id), &members, *id).into());
            Node::open(disk, Path::new("node"), options, Ticks(0)).unwrap()
        };
        let (nodes, replies) = (members.iter().map(open).collect(), BTreeMap::new());
        let (writes, urgent) = (vec![0; members.len()], vec![0; members.len()]);
        let (loses, found, deaf) = (Box::new(|_, _| false), Vec::new(), Vec::new());
        let (now, stalled, sent) = (0, None, BTreeMap::new());
        let mut nodes =
            Nodes { nodes, disks, now, found, replies, writes, urgent, sent, loses, deaf, stalled };
        nodes.run(10_000);
        nodes
    }

    /// Splits the first group: the new ones begin at these keys, which fall.
    pub(crate) fn split(&mut self, keys: impl IntoIterator<Item = Bytes>) {
        self.nodes.iter_mut().for_each(|node| node.set_members_version(FIRST_GROUP, VERSION));
        self.run(1000);
        for (group, at) in (FIRST_GROUP + 1..).zip(keys) {
            assert_eq!(self.call(FIRST_GROUP, Request::Split { group, at }), Some(Response::Done));
            self.run(5000);
        }
    }

    pub(crate) fn run(&mut self, ticks: u64) {
        let until = self.now + ticks;
        while self.now < until {
            self.now = until.min(self.now + 50);
            self.give((0..self.nodes.len()).map(|at| (at, Input::Timer)).collect());
        }
    }

    /// Gives inputs to nodes, and all that follow from them. Those that wait for a node together
    /// are one step, as in a server.
    pub(crate) fn give(&mut self, mut inputs: VecDeque<(usize, Input)>) {
        let mut out = Vec::new();
        while let Some(&(at, _)) = inputs.front() {
            let (own, others): (VecDeque<_>, _) = inputs.into_iter().partition(|it| it.0 == at);
            inputs = others;
            self.nodes[at].step_all(Ticks(self.now), own.into_iter().map(|it| it.1), &mut out);
            for output in out.drain(..) {
                match output {
                    Output::Send { group, to, bytes, may_wait } => {
                        let to = to.0 as usize - 1;
                        *self.sent.entry(group).or_default() += 1;
                        self.urgent[to] += usize::from(!may_wait);
                        let message = Input::Message { group, from: self.nodes[at].id(), bytes };
                        let is_lost =
                            (self.loses)(to, may_wait) || self.deaf.contains(&(to, group));
                        inputs.extend((!is_lost).then_some((to, message)));
                    }
                    Output::Disk { .. } if self.stalled == Some(at) => {}
                    Output::Disk { ticket } => {
                        self.writes[at] += 1;
                        inputs.push_back((at, Input::DiskDone { ticket, result: Ok(()) }));
                    }
                    Output::Difference(found) => self.found.push(found),
                    Output::Reply { id, response } => _ = self.replies.insert(id, response),
                    Output::Trace(_)
                    | Output::Trouble(_)
                    | Output::SnapshotRepeated(_)
                    | Output::Damage(_) => {}
                }
            }
        }
    }

    /// Begins to count writes and messages anew.
    pub(crate) fn count_anew(&mut self) {
        self.writes.fill(0);
        self.urgent.fill(0);
        self.sent.clear();
    }

    /// Returns the node that leads the first group.
    pub(crate) fn leader(&self) -> usize {
        self.leader_of(FIRST_GROUP)
    }

    pub(crate) fn leader_of(&self, group: u64) -> usize {
        let leads = |node: &Node| {
            node.failure().is_none() && node.replica(group).unwrap().shard().is_some()
        };
        self.nodes.iter().position(leads).expect("a node leads")
    }

    /// Returns what the leader of a group answers without any time passing.
    pub(crate) fn call(&mut self, group: u64, request: Request) -> Option<Response> {
        self.give([(self.leader_of(group), Input::Request { group, id: 1, request })].into());
        self.replies.remove(&1)
    }

    pub(crate) fn begin(&mut self) -> Timestamp {
        match self.call(FIRST_GROUP, Request::Begin) {
            Some(Response::Begun { read_ts }) => read_ts,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn shard(&self, group: u64) -> Arc<Shard> {
        self.nodes[self.leader_of(group)].replica(group).unwrap().shard().unwrap().clone()
    }
}
