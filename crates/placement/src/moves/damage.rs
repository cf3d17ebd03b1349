//! A damaged node that is the only voter of a group, as in a cluster of two or after a recovery.
//!
//! No other node can lead, and new ones cannot get the damaged rows from it. So a sound learner
//! that has caught up gets a vote. The damaged copy stays, because that one may have damage, too.

use cluster::{Replica, node_of};
use raft::{Config, ReplicaId};

use super::{Placement, sorted};
use crate::addresses::NodeId;
use crate::plan::Room;

impl Placement {
    /// Returns the next voters and learners of the first shard, if this node is to give the only
    /// vote away. `ready` are nodes that have nearly all of the log.
    pub fn pass_vote_on(&self, first: &Replica, ready: &[NodeId]) -> Option<[Vec<ReplicaId>; 2]> {
        let heir = ReplicaId(self.heir(first, ready.iter().copied())?.0);
        let mut learners = first.raft().current_config().1.members();
        learners.retain(|id| *id != heir);
        Some([vec![heir], learners])
    }

    /// Returns a shard other than the first in which only this node votes, if it is damaged.
    pub fn left_to_damaged(&self, node: NodeId) -> Option<u64> {
        let mut shards = self.is_damaged(node).then(|| self.layout.shards.iter())?;
        shards.find(|(_, shard)| shard.voters == [node]).map(|(group, _)| *group)
    }

    /// Returns the learner that is to vote, among those that are `ready`.
    pub(super) fn heir(
        &self,
        leader: &Replica,
        ready: impl Iterator<Item = NodeId>,
    ) -> Option<NodeId> {
        // A change is in force once it is begun. With one that needs a snapshot, it may never end.
        let has_data = |node: &NodeId| {
            leader.raft().others().any(|it| node_of(it.id).0 == node.0 && it.matched.0 > 0)
        };
        self.heir_in(leader.raft().current_config().1, ready.filter(has_data))
    }

    fn heir_in(&self, config: &Config, mut ready: impl Iterator<Item = NodeId>) -> Option<NodeId> {
        if !self.facts.is_damaged || config.is_joint() || sorted(&config.voters) != [self.own] {
            return None;
        }
        ready.find(|node| {
            self.layout.nodes.get(node).is_some_and(|it| it.is_usable() && it.room < Room::Full)
                && !self.complaint_of(*node).is_some_and(|it| it.is_unfit)
                && !self.cannot_lead(*node)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::first_of;
    use super::*;
    use crate::facts::{Complaint, LinkFacts};

    #[test]
    fn only_a_damaged_sole_voter_has_an_heir_and_that_is_sound() {
        let heir = |voters: &[u64], damaged: &[u64], change: fn(&mut Placement)| {
            let placement = first_of(3, |it| {
                it.facts.is_damaged = damaged.contains(&it.own.0);
                (it.own == NodeId(2)).then(|| change(it));
            });
            let ready = [2, 3].map(NodeId).into_iter();
            placement.heir_in(&Config::new(voters, &[]), ready).map(|node| node.0)
        };
        assert_eq!(heir(&[1], &[1], |_| {}), Some(2));
        assert_eq!(heir(&[1], &[], |_| {}), None);
        assert_eq!(heir(&[1, 2, 3], &[1], |_| {}), None);
        assert_eq!(heir(&[1], &[1, 2], |_| {}), Some(3));
        assert_eq!(heir(&[1], &[1, 2, 3], |_| {}), None);
        assert_eq!(heir(&[1], &[1], |it| it.set_full(true)), Some(3));
        assert_eq!(heir(&[1], &[1], Placement::set_stopping), Some(3));
        let cannot_read = |it: &mut Placement| {
            it.facts.links =
                Some(LinkFacts { unheard: Vec::new(), newest: NodeId(3), is_end: false });
            it.set_complaint(Some(Complaint { what: "a read has failed".into(), is_unfit: true }));
        };
        assert_eq!(heir(&[1], &[1], cannot_read), Some(3));
    }
}
