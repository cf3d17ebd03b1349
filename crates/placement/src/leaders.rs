//! Which of the nodes that have a shard leads it.
//!
//! [`crate::plan`] decides which nodes those are.

use std::collections::{BTreeMap, BTreeSet};

use cluster::{FIRST_GROUP, Replica, node_of};
use raft::Ticks;

use crate::addresses::NodeId;
use crate::plan::{GIVEN_AT_ONCE, Layout};
use crate::view::ShardView;

/// Maximum lag, in entries, of a replica that can get a vote or take over. It receives them while
/// that is done. Those of the last moment do not count.
pub const LAG_MAX: u64 = 256;

/// With many shards, a node gives more than [`GIVEN_AT_ONCE`] away at once: one of so many.
const GIVEN_SHARE: usize = 50;

/// What speaks against a node as a leader. It gives its shards to those with less.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Handicap {
    /// Nothing.
    None,
    /// It is far from the others.
    Distant,
    /// Its disk is slow, it falls silent again and again, or one of its links is broken.
    Slow,
    /// It is drained, damaged, stalled or cut off, or turns clients away.
    Unable,
}

/// When a replica counts as ready to take over.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ready {
    pub(crate) now: Ticks,
    /// It was heard within this time.
    pub(crate) silent_ticks: u64,
}

/// Returns the voters of a group that this node leads, and whether each has the data and answers.
/// Those that are just being added stand in for no other yet, and are only named if they fail.
pub(crate) fn voters(replica: &Replica, ready: Ready) -> Vec<(NodeId, bool)> {
    let Ready { now, silent_ticks } = ready;
    let enough = replica.raft().caught_up_at(LAG_MAX, now);
    let config = replica.raft().current_config().1;
    let joint = if config.is_joint() { config } else { replica.config() };
    let grows = joint.is_joint() && joint.outgoing.iter().all(|id| joint.voters.contains(id));
    let counts = |id| !grows || joint.outgoing.contains(&id);
    let others = replica.raft().others().filter(|other| config.is_voter(other.id));
    let others = others.filter_map(|other| {
        let answers = replica.raft().hears(other.id, silent_ticks, now);
        let is_ready = other.matched >= enough && answers && !other.gets_snapshot;
        (counts(other.id) || !is_ready).then_some((NodeId(node_of(other.id).0), is_ready))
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

/// Returns true if a node leads so many more shards than another that it should give it one.
pub(crate) fn leads_more(led: &BTreeMap<NodeId, usize>, node: NodeId, other: NodeId) -> bool {
    let count = |node| led.get(&node).copied().unwrap_or(0);
    count(node) >= count(other) + 2
}

/// Returns the other voters of a group that can take it over.
pub(crate) fn heirs(replica: &Replica, ready: Ready) -> impl Iterator<Item = NodeId> + use<> {
    let own = NodeId(node_of(replica.replica_id()).0);
    let others = voters(replica, ready).into_iter().filter(move |(node, _)| *node != own);
    others.filter_map(|(node, is_ready)| is_ready.then_some(node))
}

/// For each node, the shards that it could take over from this one: their work, and their groups.
pub(crate) type Offers = BTreeMap<NodeId, Vec<(u64, u64)>>;

/// Returns which of these replicas, which lead, other nodes could take over. Not those that the
/// other node would give back because it is busy or full, unless this one is unfit.
pub(crate) fn offers<'r>(
    own: NodeId,
    replicas: impl Iterator<Item = (u64, &'r Replica)>,
    ready: Ready,
    layout: &Layout,
    handicap: impl Fn(NodeId) -> Handicap,
) -> Offers {
    // Another leader would send the snapshot from its beginning, if it can read it at all.
    let sends_snapshot = |replica: &Replica| {
        let (raft, Ready { now, silent_ticks }) = (replica.raft(), ready);
        raft.others().any(|other| other.gets_snapshot && raft.hears(other.id, silent_ticks, now))
    };
    let (mut offers, must_give) = (Offers::new(), handicap(own) >= Handicap::Slow);
    for (group, replica) in replicas {
        // The first group stays: its leader issues the time, and all others ask it.
        if group == FIRST_GROUP || !must_give && sends_snapshot(replica) {
            continue;
        }
        let work = layout.shards.get(&group).map_or(0, |shard| shard.processors());
        let heirs: Vec<_> = heirs(replica, ready).map(|to| (handicap(to), to)).collect();
        let least = heirs.iter().map(|(handicap, _)| *handicap).min();
        let least = least.filter(|least| *least == Handicap::None || *least < handicap(own));
        for (_, to) in heirs.into_iter().filter(|(handicap, _)| Some(*handicap) == least) {
            let is_worse = || layout.is_fuller(to, own) || layout.would_overload(group, to);
            if must_give || !is_worse() {
                offers.entry(to).or_default().push((work, group));
            }
        }
    }
    offers
}

/// Returns shards to give to other nodes, and those nodes: while this one leads at least two more
/// than another, or if it `must_give` all away. Shards with little work go first.
pub(crate) fn leaders_to_move(
    own: NodeId,
    before: BTreeMap<NodeId, usize>,
    mut offers: Offers,
    must_give: bool,
) -> Vec<(u64, NodeId)> {
    let count = |node: NodeId| before.get(&node).copied().unwrap_or(0);
    // Others that lead more than a node give to it at the same time.
    let share = |to: NodeId| {
        let givers = before.values().filter(|led| **led > count(to) + 1).count();
        (count(own).saturating_sub(count(to)) / givers.max(1)).max(1)
    };
    offers.retain(|to, _| must_give || leads_more(&before, own, *to));
    // The next one last.
    offers.values_mut().for_each(|shards| shards.sort_unstable_by(|a, b| b.cmp(a)));
    let mut takers: Vec<_> = offers.into_iter().map(|(to, it)| (to, count(to), it)).collect();
    let at_once = GIVEN_AT_ONCE.max(before.values().sum::<usize>() / GIVEN_SHARE);
    let (mut moves, mut given) = (Vec::new(), BTreeSet::new());
    while moves.len() < at_once {
        let left = count(own).saturating_sub(moves.len());
        takers.retain_mut(|(to, led, shards)| {
            while shards.pop_if(|(_, group)| given.contains(group)).is_some() {}
            !shards.is_empty() && (must_give || left >= *led + 2 && *led < count(*to) + share(*to))
        });
        let next = takers.iter_mut().min_by_key(|(_, led, shards)| (*led, shards.last().copied()));
        let Some((to, led, shards)) = next else { break };
        let Some((_, group)) = shards.pop() else { break };
        *led += 1;
        given.insert(group);
        moves.push((group, *to));
    }
    moves
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::sync::Arc;

    use cluster::{Input, Node, Output, ReplicaOptions};
    use env::SimDisk;
    use raft::ReplicaId;

    use super::*;
    use crate::plan::{Candidate, Room};

    /// Returns how many shards node 1 gives to each of the others, which could take any.
    fn given(led: [usize; 3], must_give: bool) -> [usize; 2] {
        let shards: Vec<_> = (0..led[0] as u64).map(|group| (0, group)).collect();
        let offers = [2, 3].map(|to| (NodeId(to), shards.clone())).into();
        let led = (1..).map(NodeId).zip(led).collect();
        let moves = leaders_to_move(NodeId(1), led, offers, must_give);
        let groups: BTreeSet<_> = moves.iter().map(|(group, _)| group).collect();
        assert_eq!(groups.len(), moves.len(), "each goes to one node");
        [2, 3].map(|node| moves.iter().filter(|(_, to)| to.0 == node).count())
    }

    #[test]
    fn a_node_gives_until_it_leads_at_most_one_more_than_the_others() {
        assert_eq!(given([4, 3, 3], false), [0, 0]);
        assert_eq!(given([9, 0, 0], false), [3, 3]);
        assert_eq!(given([6, 6, 0], false), [0, 3], "the second node gives as many");
        assert_eq!(given([4, 3, 5], true), [3, 1]);
    }

    #[test]
    fn with_more_shards_more_are_given_at_once() {
        assert_eq!(given([300, 0, 0], false), [8, 8]);
        assert_eq!(given([10_000, 0, 0], false), [100, 100]);
    }

    #[test]
    fn shards_with_little_work_go_first() {
        let offers = [(NodeId(2), vec![(90, 5), (10, 6), (50, 7)])].into();
        let moves = leaders_to_move(NodeId(1), [(NodeId(1), 4)].into(), offers, false);
        assert_eq!(moves, [(6, NodeId(2)), (7, NodeId(2))]);
    }

    /// Returns the leader of three nodes once both others can take over, and the time.
    fn leader_of_three() -> (Node, Ready) {
        let mut nodes = Vec::from([1, 2, 3].map(|id| {
            let options = ReplicaOptions::small(ReplicaId(id), &[1, 2, 3], 7);
            Node::open(Arc::new(SimDisk::new()), "node".as_ref(), options, Ticks(0)).unwrap()
        }));
        let mut outputs = Vec::new();
        for now in (1..100_000).map(Ticks) {
            let mut inputs: VecDeque<_> = (0..3).map(|at| (at, Input::Timer)).collect();
            while let Some((at, input)) = inputs.pop_front() {
                let from = nodes[at].id();
                nodes[at].step(now, input, &mut outputs);
                inputs.extend(outputs.drain(..).filter_map(|output| match output {
                    Output::Send { group, to, bytes, .. } => {
                        Some((to.0 as usize - 1, Input::Message { group, from, bytes }))
                    }
                    Output::Disk { ticket } => {
                        Some((at, Input::DiskDone { ticket, result: Ok(()) }))
                    }
                    _ => None,
                }));
            }
            let ready = Ready { now, silent_ticks: 1000 };
            let has_heirs =
                |node: &Node| heirs(node.replica(FIRST_GROUP).unwrap(), ready).count() == 2;
            if let Some(at) = nodes.iter().position(has_heirs) {
                return (nodes.swap_remove(at), ready);
            }
        }
        panic!("no node leads");
    }

    #[test]
    fn a_shard_is_offered_to_those_with_the_least_handicap_if_that_is_a_gain() {
        use Handicap::{Distant, None, Slow, Unable};
        let (leader, ready) = leader_of_three();
        let (own, replica) = (NodeId(leader.id().0), leader.replica(FIRST_GROUP).unwrap());
        let nodes: Vec<_> = [own].into_iter().chain(heirs(replica, ready)).collect();
        let at = |node| nodes.iter().position(|it| *it == node).unwrap();
        let takers = |handicaps: [Handicap; 3]| {
            let (led, layout) = ([(7, replica)].into_iter(), Layout::default());
            let offers = offers(own, led, ready, &layout, |node| handicaps[at(node)]);
            offers.into_keys().map(at).collect::<Vec<_>>()
        };
        assert_eq!(takers([None, None, Distant]), [1]);
        assert_eq!(takers([Slow, Distant, None]), [2]);
        assert_eq!(takers([Unable, Distant, Slow]), [1]);
        assert_eq!(takers([Unable, Unable, Slow]), [2]);
        for stays in [[None, Distant, Slow], [Distant, Distant, Slow], [Unable; 3]] {
            assert_eq!(takers(stays), [], "{stays:?}");
        }
    }

    #[test]
    fn a_full_node_is_offered_shards_only_by_a_leader_that_is_full_or_unfit() {
        let (leader, ready) = leader_of_three();
        let (own, replica) = (NodeId(leader.id().0), leader.replica(FIRST_GROUP).unwrap());
        let others: Vec<_> = heirs(replica, ready).collect();
        let takers = |full: &[NodeId], is_unfit: bool| {
            let node = |node: &NodeId| {
                let room = if full.contains(node) { Room::Little } else { Room::Enough };
                (*node, Candidate { is_up: true, room, ..Candidate::default() })
            };
            let nodes = others.iter().chain([&own]).map(node).collect();
            let layout = Layout { copies: 3, nodes, ..Layout::default() };
            // Under another number, because the first group is never offered.
            let led = [(7, replica)].into_iter();
            let handicap =
                |node| if is_unfit && node == own { Handicap::Slow } else { Handicap::None };
            let offers = offers(own, led, ready, &layout, handicap);
            offers.into_keys().collect::<Vec<_>>()
        };
        assert_eq!(takers(&[], false), others);
        assert_eq!(takers(&[others[0]], false), [others[1]]);
        assert_eq!(takers(&[others[0], own], false), others);
        assert_eq!(takers(&others, true), others);
    }
}
