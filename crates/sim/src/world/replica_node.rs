//! The old name of [`ClusterNode`], from when a node had one replica; kept for compatibility.

use bytes::Bytes;
use cluster::ReplicaOptions;
use env::SeededRandom;
use raft::{LogIndex, Raft};

use super::clock::Time;
use super::cluster_node::{ClusterNode, ClusterNodeConfig};
use super::node::{Applied, Host, Node, NodeInput, NodeOutput};

/// The configuration of the nodes in a world.
#[derive(Debug, Clone)]
pub struct ReplicaNodeConfig {
    /// Options of each replica. The unit of time is the microsecond; ids and seed are replaced for
    /// each node.
    pub options: ReplicaOptions,
    /// Number of entries after which a leader raises the watermark, to the end of the log at the
    /// previous raise. Zero disables it.
    pub gc_entries: u64,
}

/// A node with one replica of the database.
#[deprecated(note = "use ClusterNode: its nodes can have several groups")]
pub struct ReplicaNode(ClusterNode);

#[allow(deprecated)]
impl Node for ReplicaNode {
    type Config = ReplicaNodeConfig;

    fn draw_config(random: &mut SeededRandom) -> ReplicaNodeConfig {
        let ClusterNodeConfig { options, gc_entries, .. } = ClusterNode::draw_config(random);
        ReplicaNodeConfig { options, gc_entries }
    }

    fn open(config: &ReplicaNodeConfig, host: &Host, now: Time) -> Result<ReplicaNode, String> {
        let ReplicaNodeConfig { options, gc_entries } = config.clone();
        let config = ClusterNodeConfig {
            options,
            gc_entries,
            groups: 1,
            has_splits: false,
            has_upgrades: false,
            flush_micros: 0,
        };
        ClusterNode::open(&config, host, now).map(ReplicaNode)
    }

    fn step(&mut self, now: Time, input: NodeInput, out: &mut Vec<NodeOutput>) {
        self.0.step(now, input, out);
    }

    fn next_deadline(&self) -> Option<Time> {
        self.0.next_deadline()
    }

    fn raft(&self) -> &Raft {
        self.0.raft()
    }

    fn applied(&self) -> Applied {
        self.0.applied()
    }

    fn durable_applied(&self) -> LogIndex {
        self.0.durable_applied()
    }

    fn check(&self) -> Result<(), String> {
        self.0.check()
    }

    fn scrub(&mut self) -> Result<(), String> {
        self.0.scrub()
    }

    fn log_durable(&self) -> u64 {
        self.0.log_durable()
    }

    fn describe(bytes: &Bytes) -> String {
        ClusterNode::describe(bytes)
    }
}
