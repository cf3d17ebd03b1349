//! What the replicas' thread does for [`crate::witness`]: it tells marks, and holds shards back.

use bytes::Bytes;
use cluster::FIRST_GROUP;
use placement::{ANNOUNCED, NodeId};
use raft::codec::decode_message;
use raft::{ReplicaId, Ticks};

use super::Driver;
use crate::witness::TELL_TICKS;

/// The last mark that was told.
#[derive(Default)]
pub(super) struct Told {
    /// `None` if some node may lack it.
    pub(super) position: Option<u64>,
    next_at: Ticks,
}

impl Driver {
    /// Returns true if a message has to be dropped. That is so for all shards but the first, until
    /// this node has heard a leader or reached most voters of the first shard: those would know if
    /// its directory were an older copy. No new leader could serve without them anyway.
    pub(super) fn holds_back(&mut self, group: u64, bytes: &Bytes) -> bool {
        if self.is_vouched_for || group != FIRST_GROUP && self.node.replica(group).is_none() {
            return false;
        }
        let is_reached =
            |id: ReplicaId| id == self.node.id() || self.shared.peers.is_linked(NodeId(id.0));
        let voters = self.replica().raft().current_config().1;
        self.is_vouched_for = voters.reached_by_quorum(|id| is_reached(id).into()) > 0
            || decode_message(bytes).is_ok_and(|message| message.body.is_from_leader());
        !self.is_vouched_for && group != FIRST_GROUP
    }

    pub(super) fn tell_mark_if_due(&mut self, now: Ticks) {
        if now >= self.mark.next_at {
            self.tell_mark(now);
        }
    }

    /// Tells the mark if it is a new one.
    pub(super) fn tell_mark(&mut self, now: Ticks) {
        let Some(position) = self.node.engine().log_synced().map(|it| it.0) else { return };
        if self.mark.position != Some(position)
            && let Some(message) = self.shared.witness.message(position)
        {
            self.mark = Told { position: Some(position), next_at: now.after(TELL_TICKS) };
            self.shared.peers.send_to_all(ANNOUNCED, &message);
        }
    }
}
