//! What an operator asks of the placement, and why that may not be possible.
//!
//! Any node takes an order and announces it. The leader of the shard carries it out. So nothing is
//! lost if the leader changes: the operator repeats the order until it is carried out.

use cluster::FIRST_GROUP;
use raft::Ticks;

use crate::addresses::NodeId;
use crate::explain::{explain, names, say_place, say_stopped, say_under_way};
use crate::losses::UNKNOWN_SHARD;
use crate::losses::needs;
use crate::moves::Placement;
use crate::plan::{Layout, Next, Placed, Plan, Reason, replaced};

impl Placement {
    /// Returns true if this node has heard of a shard besides the first.
    pub fn knows(&self, shard: u64) -> bool {
        self.layout().shards.contains_key(&shard)
    }

    /// Returns true if a node was heard of late.
    pub fn is_up(&self, node: NodeId) -> bool {
        self.layout().nodes.get(&node).is_some_and(|node| node.is_up)
    }

    /// Returns true if no leader has told yet on which nodes a shard is.
    pub fn is_unclear(&self, shard: u64) -> bool {
        is_unclear(self.layout(), shard)
    }

    /// Has a copy of a shard move from one node to another. Returns true once it is there; until
    /// then the order has to be repeated.
    ///
    /// # Errors
    /// A sentence, if the shard is not on the first node, or the second one cannot take it.
    pub fn move_shard(
        &mut self,
        shard: u64,
        (from, to): (NodeId, NodeId),
        now: Ticks,
    ) -> Result<bool, String> {
        // A node that has just started has not heard of all shards.
        let is_missed = self.layout().has_gap && shard != FIRST_GROUP && !self.knows(shard);
        if self.drop_old_orders(now) || is_missed || self.is_unclear(shard) {
            return Ok(false);
        }
        let plan = order(self.layout(), shard, from, to, |leader| self.knows_plans(leader))?;
        if plan.is_some() && (self.is_full(to) || self.layout().hangs(to)) {
            let is_open = self.layout().shards.get(&shard).and_then(|it| it.plan.as_ref());
            let later = match is_open.is_some_and(Plan::is_open_order) {
                true => "; the move has begun, and may go on then",
                false => "",
            };
            let what = if self.is_full(to) { "is full: give it space" } else { "hangs: mend it" };
            return Err(format!("the disk of node {to} {what}{later}"));
        }
        Ok(plan.map(|plan| self.order(shard, plan, now)).is_none())
    }

    /// Says why a shard is where it is, and what keeps it from moving: one sentence each.
    pub fn explain(&self, shard: u64) -> Vec<String> {
        explain(self.layout(), shard)
    }

    /// Returns the shards of which a node has a vote, or the leadership, or may have.
    /// [`UNKNOWN_SHARD`] stands for keys of no known shard.
    pub fn left_on(&self, node: NodeId) -> Vec<u64> {
        left_on(self.layout(), node)
    }

    /// Says which shard would be left without a majority if a node were gone, or of which that is
    /// not known; `None` if all but the first go on. `is_there` tells whether a node answers,
    /// `is_gone` whether it cannot be reached.
    pub fn needs(
        &self,
        node: NodeId,
        is_there: impl Fn(NodeId) -> bool,
        is_gone: impl Fn(NodeId) -> bool,
    ) -> Option<String> {
        needs(self.layout(), node, is_there, is_gone)
    }

    /// Returns true if a node that is damaged, or differs, has to keep its data for now: a shard
    /// needs it, or another node may be unable to read its own. Announced damage counts here, too,
    /// because a leader that has just started has not got all reports yet.
    pub(crate) fn needs_suspect(&self, suspect: NodeId) -> bool {
        let nodes = &self.layout().nodes;
        let is_up = |node| nodes.get(&node).is_some_and(|it| it.is_up);
        self.needs(suspect, is_up, |node| !is_up(node)).is_some()
            || nodes.keys().filter(|node| **node != suspect).any(|node| self.has_failed(*node))
    }

    /// Returns the least number of whole copies that a shard is known to have on sound nodes that
    /// answer, and that `count`. `first` are the nodes with all data of the first shard.
    pub fn fewest_copies(&self, first: &[NodeId], counts: impl Fn(NodeId) -> bool) -> usize {
        let layout = self.layout();
        let is_there = |node: &&NodeId| {
            layout.nodes.get(node).is_some_and(|it| it.is_up)
                && !self.has_failed(**node)
                && counts(**node)
        };
        let kept = |shard: &Placed| {
            shard.voters.iter().filter(is_there).filter(|it| !shard.missing.contains(it)).count()
        };
        let of_first = if layout.has_gap { 0 } else { first.iter().filter(is_there).count() };
        layout.shards.values().map(kept).fold(of_first, usize::min)
    }

    /// Returns true if a node has said that it has a damaged file.
    pub fn is_damaged(&self, node: NodeId) -> bool {
        self.layout().nodes.get(&node).is_some_and(|it| it.is_damaged)
    }

    /// Returns true if a node is damaged, or says that it cannot read.
    fn has_failed(&self, node: NodeId) -> bool {
        self.is_damaged(node) || self.complaint_of(node).is_some_and(|it| it.is_unfit)
    }

    /// Returns a shard whose other copies would all be on nodes that are damaged, or cannot read,
    /// without this one. `first` are the nodes that have the first shard.
    pub fn left_damaged(&self, node: NodeId, first: &[NodeId]) -> Option<u64> {
        let is_spoiled = |voters: &[NodeId], missing: &[NodeId]| {
            let left = voters.iter().filter(|it| **it != node && !missing.contains(it));
            voters.contains(&node)
                && left.clone().next().is_some()
                && left.clone().all(|it| self.has_failed(*it))
        };
        let other = self.layout().shards.iter().find(|(_, it)| is_spoiled(&it.voters, &it.missing));
        is_spoiled(first, &[]).then_some(cluster::FIRST_GROUP).or(other.map(|(group, _)| *group))
    }

    /// Returns true if all shards are known, and all their voters have the data.
    pub fn is_whole(&self) -> bool {
        let mut shards = self.layout().shards.values();
        !self.layout().has_gap && shards.all(|it| !it.voters.is_empty() && it.missing.is_empty())
    }

    /// Says why a shard cannot leave a drained node, if no other can take it.
    pub fn blocker(&self, shard: u64) -> Option<String> {
        blocker(self.layout(), shard)
    }

    /// Returns what keeps drained nodes from being empty, one sentence for each.
    pub fn not_empty(&self) -> Vec<String> {
        let layout = self.layout();
        let drained = layout.nodes.iter().filter(|(_, node)| node.is_drained);
        let said = drained.filter_map(|(node, _)| {
            let mut left = left_on(layout, *node);
            left.retain(|shard| *shard != UNKNOWN_SHARD && !is_unclear(layout, *shard));
            let first = left.first()?;
            let count = left.len();
            Some(left.iter().find_map(|shard| blocker(layout, *shard)).unwrap_or_else(|| {
                format!(
                    "node {node} is drained, and still has {count} of the shards: `holm cluster \
                     explain {first}` says what one of them waits for. If the node is to stay, \
                     restart it"
                )
            }))
        });
        said.collect()
    }
}

/// Returns the plan for an operator's order; `None` if it is carried out.
fn order(
    layout: &Layout,
    shard: u64,
    from: NodeId,
    to: NodeId,
    knows_plans: impl Fn(NodeId) -> bool,
) -> Result<Option<Plan>, String> {
    if shard == FIRST_GROUP {
        return Err(format!("shard {shard} is on all nodes, and does not move"));
    }
    let Some(placed) = layout.shards.get(&shard) else {
        return Err(format!("shard {shard} is not known any more: ask again"));
    };
    let voters = &placed.voters;
    let ordered = placed.plan.as_ref().filter(|it| it.is_open_order());
    let is_as_wanted = |nodes: &[NodeId]| nodes.contains(&to) && !nodes.contains(&from);
    if is_as_wanted(voters) && ordered.is_none_or(|plan| is_as_wanted(&plan.nodes)) {
        return Ok(None);
    }
    if let Some(away) = layout.away_of_stopped(placed) {
        let later = ordered.map(|it| format!("; its move to {} may go on then", names(&it.nodes)));
        return Err(say_stopped(shard, placed, &away) + &later.unwrap_or_default());
    }
    if let Some(plan) = ordered {
        // While the group changes, it has both nodes.
        return match is_as_wanted(&plan.nodes) && plan.was.contains(&from) {
            true => Ok(Some(plan.clone())),
            false => Err(say_under_way(shard, plan)),
        };
    }
    if layout.is_everywhere() {
        return Err(format!("shard {shard} is on all nodes: there is none to move it to"));
    }
    if !voters.contains(&from) {
        return Err(format!("shard {shard} is not on node {from}: it is on {}", names(voters)));
    }
    if voters.contains(&to) {
        return Err(format!("shard {shard} is on node {to} already"));
    }
    match layout.nodes.get(&to) {
        None => return Err(format!("there is no node {to}")),
        Some(node) if !node.is_up => return Err(format!("node {to} does not answer")),
        Some(node) if node.is_drained => {
            return Err(format!("node {to} is drained: start it again first"));
        }
        Some(node) if node.is_damaged => {
            return Err(format!("node {to} has a damaged file: wait until it has its data anew"));
        }
        Some(_) => {}
    }
    match placed.leader {
        Some(leader) if !knows_plans(leader) => Err(format!(
            "node {leader}, which leads shard {shard}, runs an older program: upgrade it first"
        )),
        _ => Ok(Some(replaced(voters, from, to, Reason::Order))),
    }
}

/// That is so after each change of leaders.
fn is_unclear(layout: &Layout, shard: u64) -> bool {
    layout.shards.get(&shard).is_some_and(|placed| placed.voters.is_empty())
}

fn left_on(layout: &Layout, node: NodeId) -> Vec<u64> {
    let has = layout.shards.iter().filter(|(group, shard)| {
        shard.voters.contains(&node) || shard.leader == Some(node) || is_unclear(layout, **group)
    });
    has.map(|(group, _)| *group).chain(layout.has_gap.then_some(UNKNOWN_SHARD)).collect()
}

fn blocker(layout: &Layout, shard: u64) -> Option<String> {
    if shard == UNKNOWN_SHARD {
        let what = "no node says that it leads some of the keys, so any node may have them: start \
                    the nodes that are away, or see `holm cluster recover plan`";
        return layout.has_gap.then(|| what.into());
    }
    let placed = layout.shards.get(&shard)?;
    if placed.voters.is_empty() {
        return Some(say_place(shard, &[], None));
    }
    if let Some(away) = layout.away_of_stopped(placed) {
        return Some(say_stopped(shard, placed, &away));
    }
    let is_stuck = !layout.is_everywhere()
        && matches!(layout.next(shard, &placed.voters, &[]), Next::Stuck(_));
    is_stuck
        .then(|| explain(layout, shard).swap_remove(1))
        .map(|why| format!("shard {shard}: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{Candidate, Placed};

    /// Five nodes, of which 4 is silent and 5 is drained, and shard 7 on three of them.
    fn layout(plan: Option<Plan>) -> Layout {
        let node = |id| {
            let candidate =
                Candidate { is_up: id != 4, is_drained: id == 5, ..Candidate::default() };
            (NodeId(id), candidate)
        };
        let voters = [1, 2, 3].map(NodeId).to_vec();
        let shard = Placed { voters, leader: Some(NodeId(1)), plan, ..Placed::default() };
        let nodes = (1..=6).map(node).collect();
        Layout { copies: 3, nodes, shards: [(7, shard)].into(), ..Layout::default() }
    }

    #[test]
    fn an_order_that_cannot_be_carried_out_is_refused_with_the_reason() {
        let check = |shard, [from, to]: [u64; 2], expected: &str| {
            let ordered = order(&layout(None), shard, NodeId(from), NodeId(to), |_| true);
            let said = match ordered {
                Ok(None) => "done".to_string(),
                Ok(Some(plan)) => names(&plan.nodes),
                Err(error) => error,
            };
            assert!(said.contains(expected), "{said}");
        };
        check(7, [1, 6], "nodes 2, 3 and 6");
        check(7, [6, 1], "done");
        check(7, [1, 2], "is on node 2 already");
        check(7, [6, 5], "is not on node 6: it is on nodes 1, 2 and 3");
        check(7, [1, 4], "node 4 does not answer");
        check(7, [1, 5], "node 5 is drained");
        let mut damaged = layout(None);
        damaged.nodes.entry(NodeId(6)).and_modify(|node| node.is_damaged = true);
        let refused = order(&damaged, 7, NodeId(1), NodeId(6), |_| true).unwrap_err();
        assert!(refused.contains("node 6 has a damaged file"), "{refused}");
        check(7, [1, 9], "there is no node 9");
        check(FIRST_GROUP, [1, 6], "is on all nodes");
        let old = order(&layout(None), 7, NodeId(1), NodeId(6), |_| false);
        assert!(old.unwrap_err().contains("upgrade it first"));
    }

    #[test]
    fn a_shard_without_a_majority_is_not_waited_for_whatever_its_last_leader_has_told() {
        let mut layout = layout(None);
        layout.nodes.get_mut(&NodeId(1)).unwrap().is_up = false;
        assert!(order(&layout, 7, NodeId(1), NodeId(6), |_| true).is_ok());
        layout.nodes.remove(&NodeId(3));
        let refused = order(&layout, 7, NodeId(1), NodeId(6), |_| true).unwrap_err();
        assert!(refused.contains("does not answer without nodes 1 and 3"), "{refused}");
        assert_eq!(blocker(&layout, 7), Some(refused.clone()));
        assert_eq!(explain(&layout, 7), [refused]);
    }

    #[test]
    fn a_node_is_not_empty_while_a_new_leader_has_not_told_who_votes() {
        let mut layout = layout(None);
        assert_eq!(left_on(&layout, NodeId(2)), [7]);
        assert_eq!(left_on(&layout, NodeId(6)), []);
        let with_gap = Layout { has_gap: true, ..Layout::default() };
        assert_eq!(left_on(&with_gap, NodeId(6)), [UNKNOWN_SHARD]);
        assert!(blocker(&with_gap, UNKNOWN_SHARD).is_some());
        layout.shards.get_mut(&7).unwrap().voters.clear();
        assert_eq!(left_on(&layout, NodeId(2)), [7]);
        let why = blocker(&layout, 7).unwrap();
        assert!(why.contains("no node says that it leads shard 7"), "{why}");
    }

    #[test]
    fn an_order_is_repeated_until_it_is_carried_out_and_no_other_comes_between() {
        let voters = [1, 2, 3].map(NodeId);
        let plan = replaced(&voters, NodeId(1), NodeId(6), Reason::Order);
        let ordered =
            |from, to| order(&layout(Some(plan.clone())), 7, NodeId(from), NodeId(to), |_| true);
        assert_eq!(ordered(1, 6).unwrap(), Some(plan.clone()));
        assert!(ordered(6, 1).unwrap_err().contains("on its way"), "it does not stay on node 1");
        assert!(ordered(2, 6).unwrap_err().contains("on its way to nodes 2, 3 and 6"));
    }
}
