//! What an operator asks of the shards: to move one, to explain one, to empty a node.
//!
//! Any node takes an order and announces it. The leader of the shard carries it out. So nothing is
//! lost if the leader changes: the command repeats its order until it is carried out.

use std::time::Duration;

use cluster::FIRST_GROUP;

use crate::addresses::NodeId;
use crate::error::{Error, Result};
use crate::explain::{explain, names, place};
use crate::plan::{Layout, Next, Reason, replaced};
use crate::running::Node;

/// Time in which a node hears of a shard that is new.
const KNOWN_TIME: Duration = Duration::from_secs(2);

/// Pause between two looks at a change under way.
const PAUSE: Duration = Duration::from_millis(50);

impl Node {
    /// Moves a copy of a shard from one node to another: that one gets the data, votes, and then
    /// the first one leaves. Returns true once that is so, and false if it takes longer than
    /// `at_most`: ask again then.
    ///
    /// # Errors
    /// `Refused` if there is no such shard, it is not on the first node, or the second one cannot
    /// take it.
    pub fn move_shard(
        &self,
        shard: u64,
        from: NodeId,
        to: NodeId,
        at_most: Duration,
    ) -> Result<bool> {
        self.wait_for_shard(shard)?;
        let done = self.until(at_most, || {
            let mut placement = self.shared.placement();
            if is_unclear(placement.layout(), shard) {
                return Ok(None);
            }
            let is_known = |leader| placement.knows_plans(leader);
            let Some(plan) = order(placement.layout(), shard, from, to, is_known)? else {
                return Ok(Some(true));
            };
            placement.order(shard, plan, self.shared.now());
            Ok(None)
        })?;
        match is_unclear(self.shared.placement().layout(), shard) {
            true => Err(Error::Refused(place(shard, &[], None))),
            false => Ok(done.unwrap_or(false)),
        }
    }

    /// Says why a shard is where it is, which node leads it, and what keeps it from moving: one
    /// sentence each.
    ///
    /// # Errors
    /// `Refused` if there is no such shard.
    pub fn explain_shard(&self, shard: u64) -> Result<Vec<String>> {
        if shard == FIRST_GROUP {
            let status = self.status();
            let voters = status.members.iter().filter(|member| member.is_voter);
            let voters: Vec<_> = voters.map(|member| member.node).collect();
            let what = "it has the names of keyspaces and the time of the cluster, so all other \
                        nodes have a copy of it, too, and it does not move";
            return Ok(vec![place(shard, &voters, status.leader), what.to_string()]);
        }
        self.wait_for_shard(shard)?;
        Ok(explain(self.shared.placement().layout(), shard))
    }

    /// Waits until a shard is known that may have been split off a moment ago.
    fn wait_for_shard(&self, shard: u64) -> Result<()> {
        let is_known = || {
            let is_known = self.shared.placement().layout().shards.contains_key(&shard);
            Ok((is_known || shard == FIRST_GROUP).then_some(()))
        };
        let no_shard = || {
            Error::Refused(format!("there is no shard {shard}: `holm cluster shards` lists them"))
        };
        self.until(KNOWN_TIME, is_known)?.ok_or_else(no_shard)
    }

    /// Empties a node of the votes and leaderships of all shards but the first, until it starts
    /// again. Returns the shards that it still has after `at_most`: ask again then.
    ///
    /// # Errors
    /// `Refused` with a shard that no other node can take.
    pub fn empty(&self, node: NodeId, at_most: Duration) -> Result<Vec<u64>> {
        self.shared.placement().drain(node, &self.shared.addresses());
        let left = || left_on(self.shared.placement().layout(), node);
        let is_empty = self.until(at_most, || Ok(left().is_empty().then_some(())))?.is_some();
        if is_empty {
            return Ok(Vec::new());
        }
        let placement = self.shared.placement();
        let left = left_on(placement.layout(), node);
        match left.iter().find_map(|shard| blocker(placement.layout(), *shard)) {
            Some(what) => Err(Error::Refused(what)),
            None => Ok(left),
        }
    }

    /// Returns what keeps drained nodes from being empty, one sentence for each.
    pub fn not_empty(&self) -> Vec<String> {
        let placement = self.shared.placement();
        let layout = placement.layout();
        let drained = layout.nodes.iter().filter(|(_, node)| node.is_drained);
        let said = drained.filter_map(|(node, _)| {
            let mut left = left_on(layout, *node);
            left.retain(|shard| !is_unclear(layout, *shard));
            let first = left.first()?;
            let count = left.len();
            Some(left.iter().find_map(|shard| blocker(layout, *shard)).unwrap_or_else(|| {
                format!(
                    "node {node} is drained, and still has {count} of the shards: `holm cluster \
                     explain {first}` says what one of them waits for"
                )
            }))
        });
        said.collect()
    }

    /// Looks again and again until there is something, for a limited time.
    fn until<T>(
        &self,
        at_most: Duration,
        look: impl Fn() -> Result<Option<T>>,
    ) -> Result<Option<T>> {
        let clock = &self.shared.clock;
        let until = clock.passed_ms() + at_most.as_millis() as u64;
        loop {
            let found = look()?;
            if found.is_some() || clock.passed_ms() >= until {
                return Ok(found);
            }
            clock.pause(PAUSE);
        }
    }
}

/// Returns the plan for an operator's order; `None` if it is carried out.
fn order(
    layout: &Layout,
    shard: u64,
    from: NodeId,
    to: NodeId,
    knows_plans: impl Fn(NodeId) -> bool,
) -> Result<Option<crate::plan::Plan>> {
    let refused = |what: String| Err(Error::Refused(what));
    if shard == FIRST_GROUP {
        return refused(format!("shard {shard} is on all nodes, and does not move"));
    }
    let Some(placed) = layout.shards.get(&shard) else {
        return refused(format!("shard {shard} is not known any more: ask again"));
    };
    let voters = &placed.voters;
    if voters.contains(&to) && !voters.contains(&from) {
        return Ok(None);
    }
    if let Some(plan) = placed.plan.as_ref().filter(|it| it.why == Reason::Order && !it.is_done()) {
        // While the group changes, it has both nodes.
        let is_same = plan.nodes.contains(&to) && !plan.nodes.contains(&from);
        return match is_same && plan.was.contains(&from) {
            true => Ok(Some(plan.clone())),
            false => refused(format!(
                "shard {shard} is on its way to {}: ask again when it is there",
                names(&plan.nodes)
            )),
        };
    }
    if layout.is_everywhere() {
        return refused(format!("shard {shard} is on all nodes: there is none to move it to"));
    }
    if !voters.contains(&from) {
        return refused(format!("shard {shard} is not on node {from}: it is on {}", names(voters)));
    }
    if voters.contains(&to) {
        return refused(format!("shard {shard} is on node {to} already"));
    }
    match layout.nodes.get(&to) {
        None => return refused(format!("there is no node {to}")),
        Some(node) if !node.is_up => return refused(format!("node {to} does not answer")),
        Some(node) if node.is_drained => {
            return refused(format!("node {to} is drained: start it again first"));
        }
        Some(_) => {}
    }
    match placed.leader {
        Some(leader) if !knows_plans(leader) => refused(format!(
            "node {leader}, which leads shard {shard}, runs an older program: upgrade it first"
        )),
        _ => Ok(Some(replaced(voters, from, to, Reason::Order))),
    }
}

/// Returns true if no leader has told yet on which nodes a shard is, as after each change of
/// leaders.
fn is_unclear(layout: &Layout, shard: u64) -> bool {
    layout.shards.get(&shard).is_some_and(|placed| placed.voters.is_empty())
}

/// Returns the shards of which a node has a vote, or the leadership, or may have.
fn left_on(layout: &Layout, node: NodeId) -> Vec<u64> {
    let has = layout.shards.iter().filter(|(group, shard)| {
        shard.voters.contains(&node) || shard.leader == Some(node) || is_unclear(layout, **group)
    });
    has.map(|(group, _)| *group).collect()
}

/// Says why a shard cannot leave a drained node, if no other can take it.
fn blocker(layout: &Layout, shard: u64) -> Option<String> {
    let placed = layout.shards.get(&shard)?;
    if placed.voters.is_empty() {
        return Some(place(shard, &[], None));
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
    fn layout(plan: Option<crate::plan::Plan>) -> Layout {
        let node = |id| {
            let candidate =
                Candidate { is_up: id != 4, is_drained: id == 5, ..Candidate::default() };
            (NodeId(id), candidate)
        };
        let voters = [1, 2, 3].map(NodeId).to_vec();
        let shard = Placed { voters, leader: Some(NodeId(1)), plan, ..Placed::default() };
        let nodes = (1..=6).map(node).collect();
        Layout { copies: 3, nodes, shards: [(7, shard)].into() }
    }

    #[test]
    fn an_order_that_cannot_be_carried_out_is_refused_with_the_reason() {
        let check = |shard, [from, to]: [u64; 2], expected: &str| {
            let ordered = order(&layout(None), shard, NodeId(from), NodeId(to), |_| true);
            let said = match ordered {
                Ok(None) => "done".to_string(),
                Ok(Some(plan)) => names(&plan.nodes),
                Err(error) => error.to_string(),
            };
            assert!(said.contains(expected), "{said}");
        };
        check(7, [1, 6], "nodes 2, 3 and 6");
        check(7, [6, 1], "done");
        check(7, [1, 2], "is on node 2 already");
        check(7, [6, 5], "is not on node 6: it is on nodes 1, 2 and 3");
        check(7, [1, 4], "node 4 does not answer");
        check(7, [1, 5], "node 5 is drained");
        check(7, [1, 9], "there is no node 9");
        check(FIRST_GROUP, [1, 6], "is on all nodes");
        let old = order(&layout(None), 7, NodeId(1), NodeId(6), |_| false);
        assert!(old.unwrap_err().to_string().contains("upgrade it first"));
    }

    #[test]
    fn a_node_is_not_empty_while_a_new_leader_has_not_told_who_votes() {
        let mut layout = layout(None);
        assert_eq!(left_on(&layout, NodeId(2)), [7]);
        assert_eq!(left_on(&layout, NodeId(6)), []);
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
        assert!(ordered(2, 6).unwrap_err().to_string().contains("on its way to nodes 2, 3 and 6"));
    }
}
