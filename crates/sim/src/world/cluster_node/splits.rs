//! The splits and merges that simulated leaders begin by themselves.
//!
//! Which worlds have what depends on options that do not matter here, because released programs
//! make whole configurations.

use bytes::Bytes;
use cluster::{FIRST_GROUP, Input};
use raft::Ticks;

use super::{ClusterNode, ClusterNodeConfig, keyspace_of};
use crate::world::node::Node;

/// Maximum number of groups of which a node has a replica before it splits none any more.
pub(super) const GROUPS_MAX: usize = 16;

/// The same in most worlds, which are several times as fast.
const FEW_GROUPS: usize = 5;

/// Keys at which groups are split, in any keyspace: between any two keys of each workload.
const KEYS: [&str; 16] =
    ["", "a2", "l2", "r1", "r2", "r4", "a0", "a1", "a3", "a4", "l0", "l1", "l3", "r0", "r3", "s"];

/// The number of those that worlds with few groups use.
const FEW_KEYS: usize = 6;

/// Returns true for half of the worlds with splits.
pub(super) fn has_merges(config: &ClusterNodeConfig) -> bool {
    config.has_splits && config.options.log_entries_kept.is_multiple_of(2)
}

/// Returns true for a quarter of the worlds with splits.
pub(super) fn has_many_groups(config: &ClusterNodeConfig) -> bool {
    config.has_splits && config.options.chunk_bytes.is_multiple_of(4)
}

impl ClusterNode {
    /// Splits a group that this node leads, now and then.
    pub(super) fn split(&mut self, now: Ticks) {
        let groups = self.groups_here();
        let (groups_max, keys, permille) = match self.has_many_groups {
            true => (GROUPS_MAX, &KEYS[..], 600),
            false => (FEW_GROUPS, &KEYS[..FEW_KEYS], 150),
        };
        if !self.has_splits || groups.len() >= groups_max || !self.random.chance(permille) {
            return;
        }
        let drawn = groups[self.random.below(groups.len() as u64) as usize];
        let keyspace = keyspace_of(self.random.below(self.keyspaces as u64) as usize);
        let key = keys[self.random.below(keys.len() as u64) as usize];
        let at = Bytes::from(keyspace.encode(key.as_bytes()));
        // Among many, the group that was drawn rarely has the key.
        let has_key = |group: &usize| self.replica(*group).keys().contains(&at);
        let owner = groups.iter().copied().find(has_key).filter(|_| self.has_many_groups);
        if let Some(input) = self.split_at(owner.unwrap_or(drawn), at) {
            self.drive(now, input);
        }
    }

    /// Returns the input that splits a group, if this node can do that at this key.
    pub(super) fn split_at(&mut self, group: usize, at: Bytes) -> Option<Input> {
        let replica = self.replica(group);
        (replica.is_ready() && replica.keys().contains(&at) && replica.keys().start != at).then(
            || {
                let new = FIRST_GROUP + 1 + self.random.below(1 << 40);
                self.request(group, cluster::Request::Split { group: new, at })
            },
        )
    }

    /// Has a group that this node leads absorbed by the one before it, now and then.
    pub(super) fn merge(&mut self, now: Ticks) {
        if !self.has_merges || !self.random.chance(150) {
            return;
        }
        let groups = self.groups_here();
        let group = groups[self.random.below(groups.len() as u64) as usize];
        let replica = self.replica(group);
        if replica.is_ready() {
            let at = replica.keys().start.clone();
            let input = self.request(group, cluster::Request::Merge { at });
            self.drive(now, input);
        }
    }
}
