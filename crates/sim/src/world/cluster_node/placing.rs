//! Connects the placement of a server ([`placement`]) to the world: announcements, measures and the
//! orders of an operator.
//!
//! The groups of a world have little data and cost no processor time. So each has a size and a load
//! that follow from its number, and these are what its leader announces.

use std::collections::BTreeMap;

use bytes::Bytes;
use cluster::{FIRST_GROUP, Replica, Request, node_of};
use env::SeededRandom;
use placement::{
    ALL_PROCESSORS, Action, Addresses, NodeId, Place, Placement, Placer, Room, ShardUsage,
    ShardView, Usage, decode_addresses, encode_addresses,
};
use raft::{ReplicaId, Ticks};

use super::{ANNOUNCED_GROUP, ClusterNode, number_of};
use crate::world::clock::{MS, Time};
use crate::world::node::{NodeOutput, Promise};

/// Microseconds of the world in a millisecond of the placement. It runs four times as fast as on a
/// server, as elections there are four times as fast as here.
const TICKS_PER_MS: u64 = MS / 4;

/// Interval of the regular work.
const LOOK_TICKS: u64 = 100 * MS;

/// Interval of measures: five seconds of a server.
const MEASURE_TICKS: u64 = 5000 * TICKS_PER_MS;

/// A node that has been silent for so long must not get a vote.
const SILENT_TICKS: u64 = 700 * MS;

/// The placement of one process.
pub(super) struct Placing {
    placer: Placer,
    placement: Placement,
    /// Only their times matter: a node is drained until it starts again.
    addresses: Addresses,
    look_at: Ticks,
    measure_at: Ticks,
    /// When the last message of each other node has arrived.
    pub(super) heard: BTreeMap<ReplicaId, Ticks>,
    /// The replicas have news.
    pub(super) has_news: bool,
}

impl Placing {
    pub(super) fn new(
        node: &cluster::Node,
        raft: &raft::Options,
        started: Time,
        copies: usize,
        zone: Option<u64>,
    ) -> Placing {
        let zone = zone.map(|zone| format!("z{zone}")).unwrap_or_default();
        let own = NodeId(node.id().0);
        let mut addresses = Addresses::default();
        addresses.learn(own, Place { address: own.to_string(), since_ms: 1 + started.0 });
        Placing {
            placer: Placer::new(raft),
            placement: Placement::new(own, &zone, copies, TICKS_PER_MS),
            addresses,
            look_at: Ticks(0),
            measure_at: Ticks(0),
            heard: BTreeMap::new(),
            has_news: true,
        }
    }

    pub(super) fn next_deadline(&self) -> Ticks {
        self.look_at
    }

    pub(super) fn shards(&self) -> &[ShardView] {
        self.placer.shards()
    }

    pub(super) fn is_drained(&self, node: ReplicaId) -> bool {
        self.placement.is_drained(NodeId(node.0))
    }

    pub(super) fn hear(&mut self, from: ReplicaId, bytes: &[u8], now: Ticks) {
        decode_addresses(bytes).map(|addresses| self.addresses.learn_all(&addresses));
        self.placer.hear(&mut self.placement, NodeId(from.0), bytes, now);
    }

    pub(super) fn drain(&mut self, node: ReplicaId) {
        self.placement.drain(NodeId(node.0), &self.addresses);
    }

    /// Has a copy of some shard move: to a node of the shard before it if there is one, as a server
    /// does before it merges them, or else to `other`.
    pub(super) fn move_any(&mut self, other: ReplicaId, random: &mut SeededRandom, now: Ticks) {
        let shards = self.placer.shards();
        if shards.len() < 2 {
            return;
        }
        let at = 1 + random.below(shards.len() as u64 - 1) as usize;
        let (before, shard) = (&shards[at - 1], &shards[at]);
        let only_in = |one: &ShardView, other: &ShardView| {
            let mut nodes = one.voters.iter().map(|(node, _)| *node);
            nodes.find(|node| other.voters.iter().all(|(voter, _)| voter != node))
        };
        let from = only_in(shard, before).or(shard.leader);
        let to = only_in(before, shard).unwrap_or(NodeId(other.0));
        // An order that is refused changes nothing.
        from.map(|from| self.placement.move_shard(shard.group, (from, to), now));
    }

    fn look(&mut self, node: &mut cluster::Node, now: Ticks) -> Vec<Action> {
        let mut actions = Vec::new();
        if std::mem::take(&mut self.has_news) || self.placer.has_news() {
            self.placer.look_at_shards(node, &mut self.placement, now, &mut actions);
        }
        let Some(first) = node.replica(FIRST_GROUP).filter(|_| now >= self.look_at) else {
            return actions;
        };
        self.look_at = now.after(LOOK_TICKS);
        let first = first.raft().current_config().1.clone();
        if now >= self.measure_at {
            self.measure_at = now.after(MEASURE_TICKS);
            let has_zone = !self.placement.zone_of(NodeId(node.id().0)).is_empty();
            self.placement.set_usage(usage_of(node, has_zone), now);
            let is_short = node.engine().is_short_of_space();
            self.placement.set_room(if is_short { Room::Little } else { Room::Enough });
            // Servers tell them when they connect.
            let bytes = encode_addresses(&self.addresses);
            let others = first.members().into_iter().filter(|id| *id != node.id());
            actions
                .extend(others.map(|to| Action::Send { to: NodeId(to.0), bytes: bytes.clone() }));
        }
        if self.placer.is_due(now) {
            let known = (&*first, &self.addresses);
            self.placer.place(node, &mut self.placement, known, now, &mut actions);
        }
        actions.iter().for_each(|action| self.check_votes(node, action, now));
        actions
    }

    /// Ends the world if a node is to get a vote although it may be long dead.
    fn check_votes(&self, node: &cluster::Node, action: &Action, now: Ticks) {
        let Action::Ask { group, request: Request::Change { voters, .. } } = action else { return };
        let Some(replica) = node.replica(*group) else { return };
        let before = &replica.raft().current_config().1.voters;
        for new in voters.iter().filter(|it| before.iter().all(|id| node_of(*id) != **it)) {
            let is_heard = self.heard.get(new).is_some_and(|at| at.after(SILENT_TICKS) > now);
            assert!(
                is_heard || *new == node.id(),
                "silent node {new} gets a vote in group {group}"
            );
        }
    }
}

/// Returns the measures of a node. A third of the groups have a load, and disks have three sizes.
fn usage_of(node: &cluster::Node, has_zone: bool) -> Usage {
    let led = node.groups().filter(|group| node.replica(*group).is_some_and(Replica::is_ready));
    let measured = led.map(|group| {
        let mut random = SeededRandom::new(group);
        let bytes = random.below(256 << 20);
        let processors = if random.chance(330) { random.below(ALL_PROCESSORS / 3) } else { 0 };
        // Small ones move several at once.
        let bytes = if random.chance(400) { bytes >> 7 } else { bytes };
        (group, ShardUsage { bytes, calls_per_s: processors / 100, processors, hot_key: "".into() })
    });
    let shards: BTreeMap<_, _> = measured.collect();
    let processors = shards.values().map(|shard| shard.processors).sum::<u64>().min(ALL_PROCESSORS);
    // A node that is alone in its zone needs room for all groups.
    let unit = if has_zone { 8 << 30 } else { 1 << 30 };
    Usage { capacity_bytes: (2 + node.id().0 % 3) * unit, cores: 4, processors, shards }
}

impl ClusterNode {
    /// Does the work of the placement, if this node has one.
    pub(super) fn place(&mut self, now: Ticks, out: &mut Vec<(usize, NodeOutput)>) {
        let Some(placing) = &mut self.placing else { return };
        for action in placing.look(&mut self.node, now) {
            match action {
                Action::Send { to, bytes } => {
                    let bytes = Bytes::from([&[self.version as u8], &bytes[..]].concat());
                    let (to, promise) = (ReplicaId(to.0), Promise::Nothing);
                    out.push((ANNOUNCED_GROUP, NodeOutput::Send { to, bytes, promise }));
                }
                Action::Wake { group } => self.drive(now, cluster::Input::Wake { group }),
                Action::Ask { group, request } => {
                    let input = self.request(number_of(group), request);
                    self.drive(now, input);
                }
            }
        }
        self.settle(now, out);
    }

    /// Returns the node that is said to lead the group with a key.
    pub(super) fn announced_leader(&self, key: &[u8]) -> Option<ReplicaId> {
        let shard =
            self.placing.as_ref()?.shards().iter().find(|shard| shard.keys.contains(key))?;
        shard.leader.map(|node| ReplicaId(node.0)).filter(|node| *node != self.node.id())
    }
}
