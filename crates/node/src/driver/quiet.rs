//! Quiet shards: they are woken when one of their nodes is gone ([`crate::presence`]).

use bytes::Bytes;
use cluster::{Input, Replica, node_of};
use placement::{ANNOUNCED, NodeId};
use raft::{Raft, ReplicaId, Role, Ticks};

use super::Driver;
use crate::presence;

/// Interval at which quiet shards are woken while a node is silent that does not lead them. Their
/// leader hears it, or another one would lead: this is for what two nodes know differently. Also
/// while a leader misses a replica, whose node may have got none of its messages.
const WAKE_AGAIN_TICKS: u64 = 5000;

impl Driver {
    /// Tells the other nodes that this one is there, and has quiet shards wait for heartbeats again
    /// if one of their nodes is not.
    pub(super) fn look_for_others(&mut self, now: Ticks) {
        let others = self.presence.take_untold(now);
        if others.is_empty() {
            return;
        }
        for other in others {
            self.outgoing.send(other, ANNOUNCED, Bytes::from_static(presence::HERE));
        }
        let silent = self.presence.silent(now);
        // Leaders may have gone on without one that is back.
        let (before, is_back) = (self.silent.iter(), |node: &&NodeId| !silent.contains(node));
        let back: Vec<NodeId> = before.filter(is_back).copied().collect();
        if !back.is_empty() {
            self.end_quiet_with(&back, true, now);
        }
        let is_new = silent.iter().any(|node| !self.silent.contains(node));
        let for_all = is_new || now >= self.woken_at.after(WAKE_AGAIN_TICKS);
        if for_all {
            self.woken_at = now;
            self.wake_where(now, Raft::misses_one);
        }
        if !silent.is_empty() {
            self.end_quiet_with(&silent, for_all, now);
        }
        self.silent = silent;
    }

    /// Has the leaders of quiet shards send heartbeats again, and the others expect them, if one of
    /// these nodes has a replica. Unless it is `for_all`, only replicas whose leader is among them:
    /// a leader that has missed a node for a while goes on without it.
    pub(super) fn end_quiet_with(&mut self, nodes: &[NodeId], for_all: bool, now: Ticks) {
        let is_one = |id: ReplicaId| nodes.contains(&NodeId(node_of(id).0));
        self.wake_where(now, |raft| {
            let is_led = || raft.role() == Role::Leader;
            let is_needed = for_all || !is_led() && raft.leader().is_none_or(is_one);
            is_needed && raft.current_config().1.members().into_iter().any(is_one)
        });
    }

    /// Wakes some of the quiet replicas.
    fn wake_where(&mut self, now: Ticks, is_it: impl Fn(&Raft) -> bool) {
        let is_quiet = |group: &u64| {
            let raft = self.node.replica(*group).map(Replica::raft);
            raft.is_some_and(|raft| raft.is_quiet() && is_it(raft))
        };
        let quiet: Vec<u64> = self.node.groups().filter(is_quiet).collect();
        if !quiet.is_empty() {
            let wakes = quiet.into_iter().map(|group| Input::Wake { group });
            self.node.step_all(now, wakes, &mut self.out);
        }
    }
}
