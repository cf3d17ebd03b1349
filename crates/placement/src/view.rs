//! A shard, as a node knows it from its own replica or from the leader ([`crate::announced`]).

use std::fmt;
use std::sync::Arc;

use base::{KeyRange, Timestamp};
use cluster::Replica;
use transaction::Shard;

use crate::addresses::NodeId;

/// A shard and its leader.
#[derive(Clone)]
pub struct ShardView {
    /// The number of its group.
    pub group: u64,
    /// The engine's keys of its data.
    pub keys: KeyRange,
    /// Rises with each change of its keys.
    pub epoch: u64,
    /// Transactions that began later have the records of their outcomes beside a key.
    pub anchored_after: Option<Timestamp>,
    /// The term of that leader.
    pub term: u64,
    /// The node that leads it, if known.
    pub leader: Option<NodeId>,
    /// The nodes that vote in its group, and whether each has the data and answers. Empty if only
    /// the leader knows.
    pub voters: Vec<(NodeId, bool)>,
    /// Transactions run on this, if this node leads.
    pub shard: Option<Arc<Shard>>,
}

impl ShardView {
    pub(crate) fn of(group: u64, replica: &Replica) -> ShardView {
        ShardView {
            group,
            keys: replica.keys().clone(),
            epoch: replica.epoch(),
            term: replica.term().0,
            anchored_after: replica.anchored_after(),
            leader: replica.leader().map(|leader| NodeId(leader.0)),
            voters: Vec::new(),
            shard: replica.shard().cloned(),
        }
    }

    /// Returns true if the replica still is as it was.
    pub(crate) fn is_of(&self, group: u64, replica: &Replica) -> bool {
        let is_same = match (&self.shard, replica.shard()) {
            (Some(known), Some(shard)) => Arc::ptr_eq(known, shard),
            (None, None) => true,
            _ => false,
        };
        let leader = replica.leader().map(|leader| NodeId(leader.0));
        (self.group, self.epoch, self.leader) == (group, replica.epoch(), leader) && is_same
    }
}

impl fmt::Debug for ShardView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ShardView { group, keys, epoch, leader, .. } = self;
        write!(f, "shard {group} of epoch {epoch} with {keys:?} at {leader:?}")
    }
}
