//! What the replica's thread tells the rest of the program: who leads, the shards, and the status.

use std::collections::{BTreeSet, HashMap};

use cluster::{FIRST_GROUP, node_of};
use placement::{Addresses, NodeId};
use raft::{Config, ReplicaId, Ticks};

use super::Driver;
use crate::Leadership;
use crate::no_link::NoLink;
use crate::status::{MemberStatus, Status};

/// Time after the last change of the shards at which freed memory goes back to the system: each
/// change makes all lists of shards anew, and many changes leave long buffers.
const TRIM_TICKS: u64 = 5000;

/// Time without a message after which a node knows no leader. One without a vote has no election
/// timeout that would say so.
const LED_TICKS: u64 = 3000;

impl Driver {
    /// Returns the leader of the first shard, if there is one as far as this node can tell.
    fn leader(&self) -> Option<NodeId> {
        let first = self.replica();
        let is_heard = || first.heard_at().after(LED_TICKS) > self.shared.now();
        // Each direction has its own connection.
        let is_reached = |it: &ReplicaId| is_heard() && !self.outgoing.is_unreachable(NodeId(it.0));
        first.leader().filter(|it| *it == first.id() || is_reached(it)).map(|it| NodeId(it.0))
    }

    /// Calls `on_leadership` if the leader has changed.
    pub(super) fn tell_leadership(&mut self) {
        let leadership = match (self.replica().shard(), self.leader()) {
            (Some(shard), _) => Leadership::Here(shard.clone()),
            (None, Some(leader)) if leader != self.shared.node => Leadership::At(leader),
            _ => Leadership::Unknown,
        };
        self.shared.set_term(self.replica().term().0);
        if leadership != self.leadership {
            // Who takes the first shard for the whole database must have heard of no other.
            self.tell_shards();
            self.shared.set_teller(self.node.teller().cloned());
            self.shared.set_first_leader(self.replica().leader().map(|id| NodeId(id.0)));
            self.leadership = leadership.clone();
            (self.options.on_leadership)(leadership);
        }
    }

    /// Calls `on_shards` if the shards or their leaders have changed, and tells the other nodes of
    /// those that this one leads.
    pub(super) fn tell_shards(&mut self) {
        if !self.node.take_news() && !self.placer.has_news() {
            return;
        }
        let (now, mut actions) = (self.shared.now(), Vec::new());
        let mut placement = self.shared.placement();
        let is_new = self.placer.look_at_shards(&mut self.node, &mut placement, now, &mut actions);
        drop(placement);
        self.act(actions);
        self.lists_at = self.shared.now().after(self.placer.pause_ms());
        if !is_new {
            self.has_other_partners = true;
            return;
        }
        self.weakest = None;
        self.trims_at = Some(now.after(TRIM_TICKS));
        self.look_at_partners(now);
        (self.options.on_shards)(self.placer.shards().clone());
    }

    /// Finds the nodes that have shards together with this one. One that is left out would miss
    /// this node, and wake those shards again and again.
    pub(super) fn look_at_partners(&mut self, now: Ticks) {
        self.has_other_partners = false;
        let replicas = self.node.replicas().filter(|(group, _)| *group != FIRST_GROUP);
        let mut members = BTreeSet::new();
        for config in replicas.map(|(_, it)| it.raft().current_config().1) {
            let ids = config.voters.iter().chain(&config.outgoing).chain(&config.learners);
            members.extend(ids.map(|id| NodeId(node_of(*id).0)));
        }
        self.presence.set_shards(self.placer.shards(), members, now);
    }

    /// Returns the nodes that the newest configuration lacks, and the applied one has.
    pub(super) fn leaving(&self, config: &Config) -> Vec<NodeId> {
        let applied = self.replica().config().members().into_iter();
        applied.filter(|id| !config.contains(*id)).map(|id| NodeId(id.0)).collect()
    }

    pub(super) fn tell_status(&mut self, config: &Config, addresses: &Addresses, now: Ticks) {
        let last = self.replica().raft().last().index;
        let others: HashMap<_, _> =
            self.replica().raft().others().map(|other| (other.id, other)).collect();
        let placement = self.shared.placement();
        let members = config.members().into_iter().map(|id| {
            let (node, other) = (NodeId(id.0), others.get(&id));
            let is_here = id == self.replica().id();
            MemberStatus {
                node,
                address: addresses.of(node).map(|place| place.address.clone()),
                is_voter: config.is_voter(id),
                is_drained: placement.is_drained(node),
                is_full: placement.is_full(node),
                slow_disk_ms: placement.slow_disk_ms(node),
                complaint: placement.complaint_of(node).cloned(),
                is_unsteady: placement.is_unsteady(node),
                is_damaged: placement.is_damaged(node),
                damaged_alone_in: placement.left_to_damaged(node),
                zone: placement.zone_of(node).to_string(),
                behind: other.map_or(0, |other| last.0.saturating_sub(other.matched.0)),
                has_answered: is_here || other.is_some_and(|other| other.has_answered),
                silent_ms: match other {
                    Some(other) => now.0.saturating_sub(other.heard_at.0),
                    None => placement.silent_ms(node, self.presence.seen(node), now).unwrap_or(0),
                },
                alive_at_ms: other.map_or(now.0, |other| other.alive_at.map_or(0, |at| at.0)),
                gets_snapshot: other.is_some_and(|other| other.gets_snapshot),
                failure: match self.given_up.contains(&node) {
                    // No connection to it is tried any more.
                    true => Some(NoLink::given_up()),
                    false => self.outgoing.failure(node).filter(|_| !is_here),
                },
            }
        });
        let (leader, term, members) = (self.leader(), self.replica().term().0, members.collect());
        let (copies, broken_links) = (placement.copies_for(0), placement.broken_links().clone());
        drop(placement);
        let (node, highest) = (self.shared.node, NodeId(config.highest_id.0));
        let version = self.replica().version();
        let before = self.shared.version();
        if version > before && before > 0 {
            tracing::info!(event = "cluster_version", version, "all nodes run a newer program");
        }
        let nodes: Vec<_> = config.members().iter().map(|id| NodeId(id.0)).collect();
        let find = || self.placer.weakest(&self.shared.placement(), &nodes, now);
        let weakest = self.weakest.get_or_insert_with(find).clone();
        let differences = self.node.differences();
        let differences = differences.map(|(shard, at)| (shard, at.map(|at| NodeId(at.0))));
        let (applied, commit) = (self.replica().applied().index, self.replica().known_commit());
        let is_behind = self.lag.is_behind(applied, commit, now);
        let joint = if config.is_joint() { config } else { self.replica().config() };
        self.shared.set_status(Status {
            node,
            leader,
            term,
            version,
            highest,
            members,
            broken_links,
            is_changing: self.replica().config() != config,
            leaving: self.leaving(config),
            former_voters: joint.outgoing.iter().map(|id| NodeId(id.0)).collect(),
            weakest,
            differences: differences.collect(),
            compared_parts: self.node.compared_parts(),
            commit_rounds: self.node.commit_rounds(),
            disk_problem: self.disk_problem(),
            has_data: self.replica().has_data(),
            copies,
            is_behind,
            newest: self.newest,
        });
    }
}
