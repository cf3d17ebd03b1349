//! How many nodes the shards can lose, and whether they can do without a certain one.

use std::collections::BTreeMap;

use base::key;
use raft::Ticks;

use crate::addresses::NodeId;
use crate::explain::{names, say_place};
use crate::plan::{Layout, is_stuck};
use crate::view::ShardView;

/// Stands for the shards of which nothing is known but that their keys are in no other.
pub const UNKNOWN_SHARD: u64 = 0;

/// A shard of which not all nodes may be there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Weakest {
    /// Its number, or [`UNKNOWN_SHARD`].
    pub shard: u64,
    /// How many nodes, whichever they are, can fail before it stops or has no sound copy.
    pub can_lose: usize,
    /// False if it has stopped already.
    pub has_majority: bool,
    /// The nodes that should have it, and lack data, room or a link, are damaged, or do not answer.
    /// Empty without a majority if it is not known which nodes those are.
    pub missing: Vec<NodeId>,
    /// Number of shards that have stopped, with this one.
    pub stopped: usize,
}

impl Weakest {
    fn unled(shard: u64, stopped: usize) -> Weakest {
        Weakest { shard, can_lose: 0, has_majority: false, missing: Vec::new(), stopped }
    }
}

/// The shards for which no leader has spoken, and since when. That is so for a moment after each
/// change of leaders, and for good if a shard had lost its majority before this node started.
#[derive(Default)]
pub(crate) struct Unled {
    since: BTreeMap<u64, Ticks>,
    /// The last known voters for their keys: a shard that lacks a copy still does in an election.
    voters: BTreeMap<u64, Vec<(NodeId, bool)>>,
}

impl Unled {
    /// Takes the shards as they were known and as they are now, in the order of their keys.
    pub(crate) fn look_at(&mut self, before: &[ShardView], all: &[ShardView], now: Ticks) {
        let unled = all.iter().filter(|view| view.voters.is_empty());
        let voters = unled.clone().filter_map(|ShardView { group, keys, .. }| {
            let was = before[..before.partition_point(|it| it.keys.start <= keys.start)].last()?;
            was.keys.overlaps(keys).then(|| (*group, self.voters_of(was).to_vec()))
        });
        self.voters = voters.collect();
        let unled = unled.map(|view| view.group).chain(has_gap(all).then_some(UNKNOWN_SHARD));
        self.since = unled.map(|it| (it, self.since.get(&it).copied().unwrap_or(now))).collect();
    }

    fn voters_of<'v>(&'v self, view: &'v ShardView) -> &'v [(NodeId, bool)] {
        self.voters.get(&view.group).unwrap_or(&view.voters)
    }

    /// Returns a shard that has been without a leader for so long.
    pub(crate) fn lasting(&self, ticks: u64, now: Ticks) -> Option<Weakest> {
        let mut lasting = self.since.iter().filter(|(_, since)| since.after(ticks) <= now);
        let (stopped, (&shard, _)) = (lasting.clone().count(), lasting.next_back()?);
        Some(Weakest::unled(shard, stopped))
    }
}

/// Returns true if some keys are in none of these shards, which are in order. None stand for one
/// shard with all keys.
pub(crate) fn has_gap(all: &[ShardView]) -> bool {
    let ends = all.last().and_then(|last| last.keys.end.as_ref());
    all.windows(2).any(|pair| pair[0].keys.end.as_ref() != Some(&pair[1].keys.start))
        || ends.is_some_and(|end| Some(end) != key::all_data().end.as_ref())
}

/// Returns the shard that can lose the fewest nodes; `None` if there is one shard only. `is_there`
/// tells whether a node of the cluster answers: a leader that is gone has not told of its own end.
/// A node that `is_full` votes, but stands in for no other when commits need its disk.
/// Whether a shard without a leader has stopped, [`Unled::lasting`] says.
pub(crate) fn weakest(
    all: &[ShardView],
    unled: &Unled,
    layout: &Layout,
    is_there: impl Fn(NodeId) -> bool,
    is_full: impl Fn(NodeId) -> bool,
) -> Option<Weakest> {
    let known = all.iter().filter(|view| !unled.voters_of(view).is_empty());
    let mut stopped = 0;
    let all = known.map(|view| {
        let voters = unled.voters_of(view);
        let is_ready = |(node, is_ready): &&(NodeId, bool)| *is_ready && is_there(*node);
        let ready = Vec::from_iter(voters.iter().filter(is_ready).map(|(node, _)| *node));
        let majority = voters.len() / 2 + 1;
        let lacking = voters.len() - layout.broken.votes(&ready);
        let is_unled = view.leader.is_none() || is_stuck(view.leader, lacking, &is_there);
        if ready.len() >= majority && !view.voters.is_empty() && is_unled {
            stopped += 1;
            return Weakest::unled(view.group, stopped);
        }
        let with_room = Vec::from_iter(ready.iter().copied().filter(|node| !is_full(*node)));
        let spare_votes = layout.broken.can_lose(&with_room, majority);
        let is_damaged = |node| layout.nodes.get(&node).is_some_and(|it| it.is_damaged);
        let sound = ready.iter().filter(|node| !is_damaged(**node)).count();
        let can_lose = spare_votes.min(sound.saturating_sub(1));
        let is_weak = |node| {
            is_full(node)
                || can_lose < spare_votes && is_damaged(node)
                || layout.broken.between(node, &ready) > 0
        };
        let has_majority = ready.len() >= majority || view.voters.is_empty();
        let is_missing = |it: &&(NodeId, bool)| !is_ready(it) || has_majority && is_weak(it.0);
        let missing = voters.iter().filter(is_missing).map(|(node, _)| *node);
        stopped += usize::from(!has_majority);
        Weakest { can_lose, has_majority, shard: view.group, missing: missing.collect(), stopped }
    });
    let weakest = all.min_by_key(|shard| (shard.has_majority, shard.can_lose, shard.shard))?;
    Some(Weakest { stopped, ..weakest })
}

/// Says which shard would be left without a majority if a node were gone, or of which that is not
/// known; `None` if all go on. The first shard is not among them.
///
/// A shard whose copies are all gone does not need a node that is away: no recovery helps it, and
/// the other shards have to get their copies back. A node that is only slow is neither there nor
/// gone.
pub(crate) fn needs(
    layout: &Layout,
    node: NodeId,
    is_there: impl Fn(NodeId) -> bool,
    is_gone: impl Fn(NodeId) -> bool,
) -> Option<String> {
    if layout.has_gap && !is_gone(node) {
        return Some("no node says that it leads some of the keys".into());
    }
    layout.shards.iter().find_map(|(group, shard)| {
        if shard.voters.is_empty() {
            return Some(say_place(*group, &[], None));
        }
        let is_left = |it: &&NodeId| **it != node && !shard.missing.contains(it) && is_there(**it);
        if let Some(plan) = shard.plan.as_ref().filter(|plan| plan.nodes.contains(&node))
            && !shard.voters.contains(&node)
            && is_there(node)
            && 2 * plan.nodes.iter().filter(is_left).count() <= plan.nodes.len()
        {
            return Some(format!("shard {group} is on its way to {}", names(&plan.nodes)));
        }
        let left = Vec::from_iter(shard.voters.iter().filter(is_left).copied());
        let (linked, left) = (layout.broken.votes(&left), left.len());
        let needed = shard.voters.len() / 2 + 1;
        // These could elect a leader. So the shard may have moved while this node was cut off.
        let is_led = shard.leader.is_some_and(&is_there);
        if linked >= needed && !is_led && !shard.voters.contains(&node) && !is_gone(node) {
            return Some(format!(
                "shard {group} has no leader although most of its last known nodes answer, so it \
                 may have moved to this one. An election ends within seconds, so ask again first"
            ));
        }
        if left >= needed && shard.voters.contains(&node) && linked < needed {
            return Some(format!("a link between the other nodes of shard {group} is broken"));
        }
        if left >= needed && shard.voters.contains(&node) && layout.is_stuck(shard, &is_there) {
            return Some(format!("shard {group} has no leader, and may need it to get one"));
        }
        let has_copy = shard.voters.iter().any(|it| !is_gone(*it));
        (shard.voters.contains(&node) && left < needed && has_copy).then(|| {
            let nodes = names(&shard.voters);
            format!("shard {group} needs {needed} of {nodes}, and would have {left} with its data")
        })
    })
}

#[cfg(test)]
mod tests {
    use base::KeyRange;
    use bytes::Bytes;

    use super::*;
    use crate::links::tests::broken;
    use crate::plan::{Candidate, Placed, Plan, Reason};

    fn view(group: u64, start: &'static str, end: Option<&'static str>, votes: bool) -> ShardView {
        ShardView {
            group,
            keys: KeyRange { start: start.into(), end: end.map(Bytes::from) },
            epoch: 2,
            anchored_after: None,
            term: 1,
            leader: votes.then_some(NodeId(1)),
            voters: if votes { vec![(NodeId(1), true)] } else { Vec::new() },
            shard: None,
        }
    }

    #[test]
    fn a_shard_or_keys_without_a_leader_count_as_stopped_after_a_while() {
        let mut unled = Unled::default();
        let mut look = |all: &[ShardView], now| {
            unled.look_at(&[], all, Ticks(now));
            unled.lasting(100, Ticks(now)).map(|weakest| weakest.shard)
        };
        let first = || view(2, "", Some("h"), true);
        let unclear = [first(), view(7, "h", None, false)];
        assert_eq!([0, 99, 100].map(|now| look(&unclear, now)), [None, None, Some(7)]);
        assert_eq!(look(&[first(), view(7, "h", None, true)], 200), None);
        assert_eq!(look(&unclear, 300), None, "the time begins anew");
        assert_eq!(look(&[first(), view(8, "q", None, true)], 400), None);
        assert_eq!(look(&[first()], 500), Some(UNKNOWN_SHARD));
        assert_eq!(look(&[], 900), None);
    }

    /// For that moment the status said that a node could be lost.
    #[test]
    fn a_shard_still_lacks_a_copy_while_its_leader_changes_or_it_is_split() {
        let on = |count, view| ShardView {
            voters: (1..=count).map(|node| (NodeId(node), true)).collect(),
            ..view
        };
        let (mut unled, mut before) = (Unled::default(), Vec::new());
        let mut can_lose = |others: &[ShardView]| {
            let all = [&[on(3, view(2, "", Some("h"), true))], others].concat();
            unled.look_at(&before, &all, Ticks(0));
            before = all;
            weakest(&before, &unled, &Layout::default(), |_| true, |_| false).unwrap().can_lose
        };
        let whole = |count| [on(count, view(7, "h", None, true))];
        assert_eq!([3, 0, 2, 0, 0].map(|count| can_lose(&whole(count))), [1, 1, 0, 0, 0]);
        assert_eq!(can_lose(&[on(3, view(7, "h", Some("q"), true)), view(8, "q", None, false)]), 0);
        assert_eq!(can_lose(&whole(3)), 1);
    }

    /// On its way from nodes 1, 2 and 3 to 1, 4 and 5. The advice was to wait.
    #[test]
    fn a_shard_without_a_leader_has_stopped_although_most_of_its_nodes_are_there() {
        let stopped = |leader: Option<u64>, away: &[u64]| {
            let voters = (1..=5).map(|node| (NodeId(node), true)).collect();
            let all = [ShardView { voters, leader: leader.map(NodeId), ..view(7, "", None, true) }];
            let (unled, layout) = Default::default();
            weakest(&all, &unled, &layout, |it| !away.contains(&it.0), |_| false).unwrap().stopped
        };
        assert_eq!([stopped(None, &[4, 5]), stopped(Some(1), &[1, 4])], [1, 1]);
        assert_eq!([stopped(Some(1), &[2, 4]), stopped(Some(1), &[1])], [0, 0]);
    }

    /// The status said that a node could be lost, and the leader could be removed.
    #[test]
    fn a_shard_needs_its_leader_while_the_link_between_the_others_is_broken() {
        let check = |[one, other]: [u64; 2], away: u64| {
            let nodes = [1, 2, 3].map(NodeId);
            let all = [ShardView {
                voters: nodes.map(|it| (it, true)).into(),
                ..view(7, "", None, true)
            }];
            let shard = Placed { voters: nodes.into(), leader: all[0].leader, ..Placed::default() };
            let broken = broken(&[[one, other]]);
            let layout = Layout { broken, shards: [(7, shard)].into(), ..Layout::default() };
            let is_there = |node: NodeId| node.0 != away;
            let found = weakest(&all, &Unled::default(), &layout, is_there, |_| false).unwrap();
            assert_eq!(layout.is_stuck(&layout.shards[&7], is_there), !found.has_majority);
            let is_needed = |node| needs(&layout, NodeId(node), is_there, |_| false).is_some();
            (found.can_lose, found.stopped, [1, 3].map(is_needed))
        };
        assert_eq!(check([2, 3], 9), (0, 0, [true, false]));
        assert_eq!(check([2, 3], 1), (0, 1, [true, true]));
        assert_eq!(check([2, 4], 9), (1, 0, [false, false]));
        assert_eq!(check([2, 4], 1), (0, 0, [false, true]));
    }

    /// A leader of the first shard that had been cut off let the shard's new nodes be removed.
    #[test]
    fn a_shard_may_be_anywhere_if_its_last_known_nodes_answer_and_none_leads_it() {
        let is_needed = |leader: Option<u64>, there: u64, is_given_up: bool| {
            let (voters, leader) = ([4, 5, 6].map(NodeId).into(), leader.map(NodeId));
            let shard = Placed { voters, leader, ..Placed::default() };
            let layout = Layout { shards: [(7, shard)].into(), ..Layout::default() };
            needs(&layout, NodeId(9), |it| it.0 <= there, |it| is_given_up && it.0 > 6).is_some()
        };
        assert!(is_needed(None, 6, false) && !is_needed(None, 6, true));
        assert!(is_needed(Some(6), 5, false), "its last leader was stopped afterwards");
        assert!(!is_needed(Some(4), 6, false) && !is_needed(None, 4, false));
    }

    #[test]
    fn a_node_with_a_full_disk_is_no_spare_and_stops_no_shard() {
        let voters = [1, 2, 3].map(|node| (NodeId(node), true)).to_vec();
        let all = [ShardView { voters, ..view(7, "", None, true) }];
        let check = |full: u64| {
            let (unled, layout) = Default::default();
            let found = weakest(&all, &unled, &layout, |_| true, |node| node.0 <= full).unwrap();
            (found.can_lose, found.stopped)
        };
        assert_eq!([0, 1, 3].map(check), [(1, 0), (0, 0), (0, 0)]);
    }

    #[test]
    fn one_sound_copy_has_to_be_left() {
        let check = |voters: u64, damaged: u64| {
            let voters = Vec::from_iter((1..=voters).map(|node| (NodeId(node), true)));
            let all = [ShardView { voters, ..view(7, "", None, true) }];
            let node = |id| (NodeId(id), Candidate { is_damaged: true, ..Candidate::default() });
            let layout = Layout { nodes: (1..=damaged).map(node).collect(), ..Layout::default() };
            let found = weakest(&all, &Unled::default(), &layout, |_| true, |_| false).unwrap();
            (found.can_lose, found.missing.len())
        };
        assert_eq!([check(3, 1), check(3, 2), check(5, 2)], [(1, 0), (0, 2), (2, 0)]);
        assert_eq!(check(1, 1), (0, 0), "what it lacks is more copies");
    }

    #[test]
    fn a_node_is_needed_until_most_others_of_each_of_its_shards_have_the_data() {
        let ids = |nodes: &[u64]| nodes.iter().copied().map(NodeId).collect::<Vec<_>>();
        let is_needed = |voters: &[u64], missing: &[u64], gone: u64| {
            let shard = Placed { voters: ids(voters), missing: ids(missing), ..Placed::default() };
            let layout = Layout { shards: [(7, shard)].into(), ..Layout::default() };
            needs(&layout, NodeId(1), |node| node.0 != gone, |node| node.0 == gone).is_some()
        };
        assert!(!is_needed(&[1, 2, 3], &[], 9));
        assert!(!is_needed(&[1, 2, 3], &[1], 1), "it is away already");
        assert!(!is_needed(&[2, 3, 4], &[2, 3], 9), "it has no copy");
        assert!(is_needed(&[1, 2, 3], &[2], 9));
        assert!(is_needed(&[1, 2, 3], &[], 2));
        assert!(is_needed(&[1, 2], &[], 9));
        assert!(is_needed(&[], &[], 9));
        assert!(!is_needed(&[1], &[], 1), "all its copies are gone");
        let with_gap = Layout { has_gap: true, ..Layout::default() };
        assert!(needs(&with_gap, NodeId(1), |_| true, |_| false).is_some());
        assert!(needs(&with_gap, NodeId(1), |_| false, |_| true).is_none());
    }

    #[test]
    fn a_shard_that_has_stopped_in_a_change_needs_the_nodes_that_are_away() {
        let is_needed = |leader: Option<u64>| {
            let (voters, leader) = ((1..=5).map(NodeId).collect(), leader.map(NodeId));
            let shard = Placed { voters, leader, ..Placed::default() };
            let layout = Layout { shards: [(7, shard)].into(), ..Layout::default() };
            needs(&layout, NodeId(4), |node| node.0 < 4, |_| false).is_some()
        };
        assert_eq!([None, Some(5), Some(1)].map(is_needed), [true, true, false]);
    }

    /// It got its vote a moment after it was removed.
    #[test]
    fn a_node_is_needed_by_a_shard_that_is_on_its_way_there() {
        let [was, nodes] = [[2, 3, 4], [2, 4, 5]].map(|nodes| nodes.map(NodeId).to_vec());
        let plan = Some(Plan { was: was.clone(), nodes, why: Reason::Order, newest: None });
        let shard = Placed { voters: was, plan, leader: Some(NodeId(4)), ..Placed::default() };
        let layout = Layout { shards: [(7, shard)].into(), ..Layout::default() };
        let is_needed = |away| needs(&layout, NodeId(5), |it| it.0 != away, |_| false).is_some();
        assert_eq!([2, 3, 5].map(is_needed), [true, false, false]);
    }

    #[test]
    fn the_last_copy_of_a_shard_is_needed_while_its_node_is_slow() {
        let shard = Placed { voters: [1, 4, 5].map(NodeId).into(), ..Placed::default() };
        let layout = Layout { shards: [(7, shard)].into(), ..Layout::default() };
        assert!(needs(&layout, NodeId(1), |_| false, |node| node.0 != 1).is_some());
    }
}
