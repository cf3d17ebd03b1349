//! A leader refuses commits that add data while no majority of its group has room.
//!
//! A full follower logs what it is sent with the space of its reserve, until that is used up. The
//! next commit would then wait for ever, and behind it reads, and the deletes that could make room.
//! So the reserves of the others are spent like the leader's own.

use raft::ReplicaId;
use storage::sync::{AtomicBool, Mutex, Ordering, lock};
use storage::{Error, Result};

use super::Replica;
use crate::ids::node_of;

/// The full nodes without which a group cannot commit, as transactions see them.
#[derive(Default)]
pub(super) struct FullVoters {
    are_needed: AtomicBool,
    nodes: Mutex<Vec<ReplicaId>>,
}

impl FullVoters {
    pub(super) fn are_needed(&self) -> bool {
        self.are_needed.load(Ordering::Relaxed)
    }

    fn set(&self, nodes: Vec<ReplicaId>) {
        let mut known = lock(&self.nodes);
        self.are_needed.store(!nodes.is_empty(), Ordering::Relaxed);
        *known = nodes;
    }

    /// Fails if there are such nodes, and a commit adds data. They stand in the place of a file.
    pub(super) fn check(&self, grows: impl FnOnce() -> bool) -> Result<()> {
        if !self.are_needed() || !grows() {
            return Ok(());
        }
        let names = Vec::from_iter(lock(&self.nodes).iter().map(|node| format!("node {}", node.0)));
        if names.is_empty() {
            Ok(())
        } else {
            Err(Error::DiskFull { path: names.join(", ").into() })
        }
    }
}

impl Replica {
    /// Tells the transactions of a leader whether its commits need a node that is full.
    pub(super) fn note_full_voters(&self) {
        let Some(voters) = self.leader_log().map(|log| &log.full_voters) else { return };
        if self.full_nodes.is_empty() && !voters.are_needed() {
            return;
        }
        let config = self.raft.current_config().1;
        // This node knows of its own disk sooner.
        let is_full = |id| match id == self.id {
            true => self.engine.is_short_of_space(),
            false => self.full_nodes.contains(&node_of(id)),
        };
        let has_room = |id| !is_full(id) && (id == self.id || self.answers(id));
        let is_needed = config.reached_by_quorum(|id| has_room(id).into()) == 0;
        let full = config.members().into_iter().filter(|id| config.is_voter(*id) && is_full(*id));
        voters.set(full.filter(|_| is_needed).map(node_of).collect());
    }
}
