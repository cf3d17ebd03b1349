//! A group on the stage of `holm-sim`, asked in the requests of the replica.

use bytes::Bytes;
use cluster::{FIRST_GROUP, Replica, ReplicaOptions, Request, Response};
use env::CrashMode;
use holm_sim::world::cluster_node::ClusterNodeConfig;
use holm_sim::world::{ClusterNode, Stage};
use raft::ReplicaId;

/// Length of a tick of the tests, in microseconds of the world.
pub(crate) const TICK_MICROS: u64 = 10_000;

/// The election timeout of all replicas, in ticks of the tests.
pub(crate) const ELECTION_TICKS: u64 = 100;

pub(crate) struct Group {
    pub(crate) stage: Stage<ClusterNode>,
    pub(crate) replies: Vec<(u64, Response)>,
    /// The traces of the replicas.
    pub(crate) trace: Vec<String>,
    next: u64,
}

pub(crate) fn options() -> ReplicaOptions {
    let mut options = ReplicaOptions::small(ReplicaId(1), &[], 0);
    options.raft.election_timeout_ticks = ELECTION_TICKS * TICK_MICROS;
    options.raft.heartbeat_ticks = 20 * TICK_MICROS;
    options.raft.snapshot_retry_ticks = 60 * TICK_MICROS;
    options
}

impl Group {
    pub(crate) fn new(count: usize, seed: u64, options: ReplicaOptions) -> Group {
        let mut group = Group::unstarted(count, seed, options);
        group.ids().into_iter().for_each(|id| group.start(id));
        group
    }

    /// Returns a group whose nodes are still to be started.
    pub(crate) fn unstarted(count: usize, seed: u64, options: ReplicaOptions) -> Group {
        let config = ClusterNodeConfig {
            options,
            gc_entries: 0,
            groups: 1,
            has_splits: false,
            has_upgrades: false,
            flush_micros: 0,
        };
        let stage = Stage::new(seed, count, config);
        Group { stage, replies: Vec::new(), trace: Vec::new(), next: 0 }
    }

    pub(crate) fn ids(&self) -> Vec<ReplicaId> {
        self.stage.nodes().collect()
    }

    pub(crate) fn others(&self, id: ReplicaId) -> Vec<ReplicaId> {
        self.stage.nodes().filter(|other| *other != id).collect()
    }

    pub(crate) fn add(&mut self) {
        let id = self.stage.add();
        self.start(id);
    }

    pub(crate) fn start(&mut self, id: ReplicaId) {
        self.stage.start(id);
        self.listen(id);
    }

    pub(crate) fn crash(&mut self, id: ReplicaId, mode: Option<CrashMode>) {
        self.stage.crash(id, mode);
    }

    /// Loses all messages to and from a replica.
    pub(crate) fn isolate(&mut self, id: ReplicaId) {
        for other in self.others(id) {
            self.stage.cut(id, other);
            self.stage.cut(other, id);
        }
    }

    pub(crate) fn replica(&self, id: ReplicaId) -> Option<&Replica> {
        self.stage.node(id)?.node().replica(FIRST_GROUP)
    }

    /// Collects the traces of a replica.
    fn listen(&mut self, id: ReplicaId) {
        let Some(node) = self.stage.node_mut(id) else { return };
        self.trace.extend(node.take_traces().into_iter().map(|line| format!("{id}: {line}")));
    }

    fn play(&mut self, until: holm_sim::world::Time) -> bool {
        let is_more = self.stage.play(until);
        self.ids().into_iter().for_each(|id| self.listen(id));
        let replies = self.stage.take_replies().into_iter();
        self.replies.extend(replies.map(|(id, bytes)| {
            (id, cluster::codec::decode_response(&bytes).expect("a replica makes sense"))
        }));
        is_more
    }

    /// Runs until something has happened.
    pub(crate) fn step(&mut self) {
        let until = self.stage.now().after(40 * ELECTION_TICKS * TICK_MICROS);
        assert!(self.play(until), "nothing happens any more");
    }

    pub(crate) fn run(&mut self, ticks: u64) {
        let until = self.stage.now().after(ticks * TICK_MICROS);
        while self.play(until) {}
    }

    pub(crate) fn leader(&self) -> Option<ReplicaId> {
        let term = |id: &ReplicaId| {
            self.replica(*id).filter(|replica| replica.is_ready()).map(Replica::term)
        };
        self.ids().into_iter().filter(|id| term(id).is_some()).max_by_key(term)
    }

    /// Runs until there is a leader that serves.
    pub(crate) fn elect(&mut self) -> ReplicaId {
        let until = self.stage.now().after(40 * ELECTION_TICKS * TICK_MICROS);
        loop {
            if let Some(leader) = self.leader() {
                return leader;
            }
            assert!(self.play(until), "no leader within 40 election timeouts");
        }
    }

    /// Sends a request to a node; the answer will be among the replies.
    pub(crate) fn ask(&mut self, id: ReplicaId, request: &Request) -> u64 {
        self.ask_group(id, FIRST_GROUP, request)
    }

    pub(crate) fn ask_group(&mut self, id: ReplicaId, group: u64, request: &Request) -> u64 {
        self.next += 1;
        let bytes = [&[0], &cluster::codec::encode_request(request)[..]].concat();
        let at = (group - FIRST_GROUP) as usize;
        self.stage.ask_group(id, at, self.next, Bytes::from(bytes));
        self.next
    }

    /// Sends a request to a node and runs until the answer is there; none if it does not come.
    pub(crate) fn call(&mut self, id: ReplicaId, request: &Request) -> Option<Response> {
        self.call_group(id, FIRST_GROUP, request)
    }

    /// As [`Group::call`], for the node's replica of another group.
    pub(crate) fn call_group(
        &mut self,
        id: ReplicaId,
        group: u64,
        request: &Request,
    ) -> Option<Response> {
        let asked = self.ask_group(id, group, request);
        let until = self.stage.now().after(10 * ELECTION_TICKS * TICK_MICROS);
        loop {
            if let Some(found) = self.replies.iter().position(|(of, _)| *of == asked) {
                return Some(self.replies.remove(found).1);
            }
            if !self.play(until) {
                return None;
            }
        }
    }

    /// Writes what a replica has applied to tables, and merges them.
    pub(crate) fn flush(&mut self, id: ReplicaId) {
        if let Some(node) = self.stage.node_mut(id) {
            let (node, mut out) = (node.node_mut(), Vec::new());
            // A disk may have stopped.
            let _ = node.flush(&mut out);
            while node.background(raft::Ticks(0), &mut out) {}
            self.stage.tick(id);
        }
    }

    /// Compares the states of replicas that have applied the same.
    pub(crate) fn compare_states(&self) {
        let replicas = self.ids().into_iter().filter_map(|id| self.replica(id));
        let mut states = std::collections::BTreeMap::new();
        for replica in replicas {
            let index = replica.applied().index;
            let Some(hash) = replica.state_hash().unwrap() else { continue };
            assert_eq!(*states.entry(index).or_insert(hash), hash, "I-S2: after entry {index}");
        }
    }
}
