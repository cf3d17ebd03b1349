//! Which of the nodes that have a shard leads it.
//!
//! [`crate::plan`] decides which nodes those are.

use std::collections::BTreeMap;

use cluster::{FIRST_GROUP, Replica, node_of};
use raft::{LogIndex, ReplicaId, Ticks};

use crate::addresses::NodeId;
use crate::plan::{GIVEN_AT_ONCE, Layout};
use crate::view::ShardView;

/// Maximum lag, in entries, of a replica that can get a vote or take over. It receives them while
/// that is done.
pub const LAG_MAX: u64 = 256;

/// When a replica counts as ready to take over.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ready {
    pub(crate) now: Ticks,
    /// It was heard within this time.
    pub(crate) silent_ticks: u64,
}

/// Returns the voters of a group that this node leads, and whether each has the data and answers.
pub(crate) fn voters(replica: &Replica, ready: Ready) -> Vec<(NodeId, bool)> {
    let Ready { now, silent_ticks } = ready;
    let enough = LogIndex(replica.commit_index().0.saturating_sub(LAG_MAX).max(1));
    let config = replica.raft().current_config().1;
    let others = replica.raft().others().filter(|other| config.is_voter(other.id)).map(|other| {
        let answers = replica.raft().hears(other.id, silent_ticks, now);
        let is_ready = other.matched >= enough && answers;
        (NodeId(node_of(other.id).0), is_ready && !other.gets_snapshot)
    });
    let own = replica.replica_id();
    let own = config.is_voter(own).then(|| (NodeId(node_of(own).0), true));
    let mut voters: Vec<_> = own.into_iter().chain(others).collect();
    voters.sort_unstable();
    voters
}

/// Returns how many shards each node leads.
pub(crate) fn led(all: &[ShardView]) -> BTreeMap<NodeId, usize> {
    let mut led = BTreeMap::new();
    for leader in all.iter().filter_map(|view| view.leader) {
        *led.entry(leader).or_default() += 1;
    }
    led
}

/// Returns the voter of a group that can take it over and leads the fewest shards, and how many
/// those are.
pub(crate) fn heir(
    replica: &Replica,
    led: &BTreeMap<NodeId, usize>,
    ready: Ready,
    is_excluded: impl Fn(NodeId) -> bool,
) -> Option<(ReplicaId, usize)> {
    let own = NodeId(node_of(replica.replica_id()).0);
    let others = voters(replica, ready)
        .into_iter()
        .filter(|(node, is_ready)| *is_ready && *node != own && !is_excluded(*node));
    let counted = others.map(|(node, _)| (led.get(&node).copied().unwrap_or(0), node));
    counted.min().map(|(count, node)| (ReplicaId(node.0), count))
}

/// Returns shards to give to other nodes, and those nodes: while this one leads at least two more
/// than another, or if it is drained or damaged. Shards with little work go first, and none that
/// the other node would give back because it is busy.
pub(crate) fn leaders_to_move<'r>(
    own: NodeId,
    all: &[ShardView],
    replicas: impl Iterator<Item = (u64, &'r Replica)>,
    ready: Ready,
    layout: &Layout,
    is_unfit: impl Fn(NodeId) -> bool,
) -> Vec<(u64, ReplicaId)> {
    let mut led = led(all);
    let before = led.clone();
    let count = |node: NodeId| before.get(&node).copied().unwrap_or(0);
    // Others that lead more than a node give to it at the same time.
    let share = |to: NodeId| {
        let givers = before.values().filter(|led| **led > count(to) + 1).count();
        (count(own).saturating_sub(count(to)) / givers.max(1)).max(1)
    };
    // The first group stays: its leader issues the time, and all others ask it.
    let replicas = replicas.filter(|(group, _)| *group != FIRST_GROUP);
    // Another leader would send the snapshot from its beginning, if it can read it at all.
    let sends_snapshot = |replica: &Replica| {
        let (raft, Ready { now, silent_ticks }) = (replica.raft(), ready);
        raft.others().any(|other| other.gets_snapshot && raft.hears(other.id, silent_ticks, now))
    };
    let mut replicas: Vec<_> =
        replicas.filter(|(_, replica)| is_unfit(own) || !sends_snapshot(replica)).collect();
    let mut moves = Vec::new();
    while moves.len() < GIVEN_AT_ONCE {
        let heirs = replicas.iter().filter_map(|(group, replica)| {
            let is_excluded =
                |to| is_unfit(to) || !is_unfit(own) && layout.would_overload(*group, to);
            let (node, others) = heir(replica, &led, ready, is_excluded)?;
            let work = layout.shards.get(group).map_or(0, |shard| shard.processors());
            let to = NodeId(node_of(node).0);
            let has_share = others >= count(to) + share(to) && !is_unfit(own);
            (!has_share).then_some((others, work, *group, node))
        });
        let count = led.get(&own).copied().unwrap_or(0);
        let next = heirs.min().filter(|(others, ..)| count >= others + 2 || is_unfit(own));
        let Some((others, _, group, to)) = next else { break };
        led.insert(own, count.saturating_sub(1));
        led.insert(NodeId(to.0), others + 1);
        replicas.retain(|(of, _)| *of != group);
        moves.push((group, to));
    }
    moves
}
