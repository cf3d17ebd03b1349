//! A world without random faults and without clients of its own: for scripts, and for tests that
//! stop a disk at each of its operations.
//!
//! The judge checks each step. Wall clocks stand at zero, so that timestamps only count.

use bytes::Bytes;
use env::{CrashMode, SimDisk};

use super::clock::Time;
use super::faults::FaultSet;
use super::judge::Violation;
use super::node::{Node, NodeId, NodeInput};
use super::run::{Event, World};
use super::setup::Setup;
use super::workload::WorkloadKind;

/// A cluster that a test controls directly.
pub struct Stage<N: Node> {
    world: World<N>,
}

impl<N: Node> Stage<N> {
    /// Returns the founders of a group, not yet started.
    pub fn new(seed: u64, nodes: usize, config: N::Config) -> Stage<N> {
        let setup =
            Setup { clients: 0, faults: FaultSet::NONE, nodes: Some(nodes), ..Setup::new(seed) };
        let workload = WorkloadKind::Register.make();
        let mut world = World::with_config(&setup, &*workload, nodes, config);
        world.machines.iter_mut().for_each(|machine| machine.has_no_wall = true);
        Stage { world }
    }

    /// Adds a node that is not one of the founders, not yet started.
    pub fn add(&mut self) -> NodeId {
        let id = self.world.add_machine();
        self.world.machines[at(id)].has_no_wall = true;
        id
    }

    /// Starts a node, unless it is running.
    pub fn start(&mut self, node: NodeId) {
        if self.world.machines[at(node)].node.is_none() {
            self.world.start(at(node));
        }
    }

    /// Returns the time of the world.
    pub fn now(&self) -> Time {
        self.world.now
    }

    /// Processes the next event. If there is none before `until`, advances the time to it and
    /// returns false.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn play(&mut self, until: Time) -> bool {
        self.world.run_one(until).unwrap_or_else(|violation: Violation| panic!("{violation}"))
    }

    /// Sends a tick to a node, after it was changed directly.
    pub fn tick(&mut self, node: NodeId) {
        self.world.step_in(at(node), 0, NodeInput::Tick);
    }

    /// Sends a request to a node. Each request needs its own id.
    pub fn ask(&mut self, node: NodeId, id: u64, bytes: Bytes) {
        let event = Event::Request { node: at(node), id, bytes };
        self.world.queue.push(self.world.now.after(1), event);
    }

    /// Has one of several groups of a node take a request at once. The first group is 0.
    pub fn ask_group(&mut self, node: NodeId, group: usize, id: u64, bytes: Bytes) {
        self.world.step_in(at(node), group, NodeInput::Request { id, bytes });
    }

    /// Returns the replies since the last call.
    pub fn take_replies(&mut self) -> Vec<(u64, Bytes)> {
        std::mem::take(&mut self.world.replies)
    }

    /// Returns the ids of all nodes.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + use<N> {
        (1..=self.world.machines.len() as u64).map(raft::ReplicaId)
    }

    /// Returns a node, if it is running.
    pub fn node(&self, node: NodeId) -> Option<&N> {
        self.world.machines[at(node)].node.as_ref()
    }

    /// Returns a node, if it is running, so that a test can change it directly.
    pub fn node_mut(&mut self, node: NodeId) -> Option<&mut N> {
        self.world.machines[at(node)].node.as_mut()
    }

    /// Returns the disk of a node.
    pub fn disk(&self, node: NodeId) -> &SimDisk {
        &self.world.machines[at(node)].disk
    }

    /// Makes the power of a node fail at an operation of its disk, counted from now. The node
    /// restarts by itself.
    pub fn stop_disk_after(&mut self, node: NodeId, operations: u64) {
        self.world.machines[at(node)].arm_stop(operations);
    }

    /// Sets the approximate time of a write to the disk of a node, in microseconds.
    pub fn slow_disk(&mut self, node: NodeId, micros: u64) {
        self.world.machines[at(node)].set_sync_time(micros);
    }

    /// Cancels a stop that has not happened yet.
    pub fn heal_disk(&mut self, node: NodeId) {
        let machine = &mut self.world.machines[at(node)];
        machine.disk.heal();
        machine.is_stop_armed = false;
    }

    /// Ends a node like a power failure does. `mode` decides what the disk keeps; `None` draws it.
    pub fn crash(&mut self, node: NodeId, mode: Option<CrashMode>) {
        let now = self.world.now;
        self.world.machines[at(node)].crash(now, mode);
    }

    /// Cuts the link from one node to another.
    pub fn cut(&mut self, from: NodeId, to: NodeId) {
        self.world.network.cut(at(from), at(to));
    }

    /// Delays what one node sends to another from now on, by microseconds.
    pub fn delay(&mut self, from: NodeId, to: NodeId, micros: u32) {
        self.world.network.slow_link(at(from), at(to), micros);
    }

    /// Heals all links.
    pub fn join(&mut self) {
        self.world.network.heal();
    }
}

fn at(node: NodeId) -> usize {
    node.0 as usize - 1
}
