//! Which links between running nodes are broken. The nodes at both ends lead no shards, and keep
//! their copies.
//!
//! ```text
//!   1 ──✗── 2      node 3 leads. So all copies stay whole, a shard can move to any node,
//!    ╲     ╱       and both ends get the time and can pass calls on
//!       3
//! ```
//!
//! Each node announces which others it does not hear. If a third one hears them, they run. A node
//! that has lost most of its links is as good as away, and the other ends go on leading.
//!
//! # Invariants
//! * Each node decides for itself whether it leads, and says so. The nodes hear different things,
//!   and would hand shards to and fro.
//! * Only nodes that know the same members judge links: one that is behind tells a new one nothing.

use std::collections::BTreeMap;

use raft::Ticks;

use super::{PLAN_MS, Placement, SILENT_MS};
use crate::addresses::NodeId;
use crate::facts::LinkFacts;
use crate::links::BrokenLinks;

/// Time for which a link seems broken before it counts. The only node that still heard a dead one
/// may have died, too, and its word holds until it is missed.
const LASTING_MS: u64 = SILENT_MS + PLAN_MS;

/// The two ends of a link, in order.
type Link = [NodeId; 2];

/// The links that seem broken, and since when. Those that have for long enough are in the layout.
#[derive(Debug, Default)]
pub(super) struct Links {
    seem_broken_since: BTreeMap<Link, Ticks>,
}

impl Links {
    /// Returns true if a link between some voters seems broken, and none of those that answer
    /// reaches a majority. They could not elect a leader.
    pub(super) fn divide(&self, voters: &[NodeId], answers: impl Fn(NodeId) -> bool) -> bool {
        let links = voters.iter().flat_map(|one| voters.iter().map(|other| [*one, *other]));
        let broken: BrokenLinks =
            links.filter(|link| self.seem_broken_since.contains_key(link)).collect();
        let there = Vec::from_iter(voters.iter().copied().filter(|node| answers(*node)));
        broken.ends().next().is_some() && 2 * broken.votes(&there) <= voters.len()
    }
}

impl Placement {
    /// Returns the links that have been broken for some seconds.
    pub fn broken_links(&self) -> &BrokenLinks {
        &self.layout.broken
    }

    /// Returns true if a node wants others to lead, because of a broken link.
    pub fn is_at_broken_link(&self, node: NodeId) -> bool {
        self.links_of(node).is_some_and(|links| links.is_end)
    }

    fn links_of(&self, node: NodeId) -> Option<&LinkFacts> {
        self.facts_of(node)?.links.as_ref()
    }

    /// Finds the broken links. `newest` is the highest number that a member has got.
    pub(super) fn look_at_links(&mut self, newest: NodeId, now: Ticks) {
        let is_behind =
            |node| node != self.own && self.links_of(node).is_some_and(|it| it.newest < newest);
        let unheard = self.layout.nodes.iter().filter(|(node, it)| !it.is_up || is_behind(**node));
        let unheard = unheard.map(|(node, _)| *node).collect();
        let was_end = self.is_at_broken_link(self.own);
        self.facts.links = Some(LinkFacts { unheard, newest, is_end: was_end });
        let (links, running) = self.silent_links(newest);
        let since = |link| self.links.seem_broken_since.get(&link).copied().unwrap_or(now);
        let since: BTreeMap<_, _> = links.into_iter().map(|link| (link, since(link))).collect();
        let lasting = since.iter().filter(|(_, since)| since.after(self.ticks(LASTING_MS)) <= now);
        let broken: BrokenLinks = lasting.map(|(link, _)| *link).collect();
        for node in broken.of(self.own).filter(|it| self.layout.reaches(self.own, &[*it])) {
            let what = "that node runs, and messages between it and this one get lost";
            tracing::warn!(event = "link_broken", node = node.0, "{what}: check the network");
        }
        let is_away = |node| 2 * broken.of(node).count() >= running;
        // An older program would give the shards back, again and again.
        let do_all_tell = self.told().all(|(_, it)| it.links.is_some() || it.usage.is_none());
        let is_end = broken.of(self.own).any(|other| is_away(self.own) || !is_away(other))
            && do_all_tell
            && !cfg!(mutant = "leads_over_broken_links");
        self.is_new |= is_end != was_end;
        self.facts.links.iter_mut().for_each(|links| links.is_end = is_end);
        (self.links.seem_broken_since, self.layout.broken) = (since, broken);
    }

    /// Returns the links between running nodes on which nothing arrives in some direction, and the
    /// number of nodes that run.
    fn silent_links(&self, newest: NodeId) -> (Vec<Link>, usize) {
        let (mut witnesses, mut missed) = (0, BTreeMap::<NodeId, Vec<NodeId>>::new());
        let told = self.told().filter_map(|(by, it)| Some((by, it.links.as_ref()?)));
        for (by, LinkFacts { unheard, .. }) in told.filter(|(_, it)| it.newest == newest) {
            witnesses += 1;
            for node in unheard.iter().filter(|node| self.layout.nodes.contains_key(node)) {
                missed.entry(*node).or_default().push(by);
            }
        }
        let away = missed.extract_if(.., |_, by| by.len() >= witnesses).count();
        let links = missed
            .iter()
            .flat_map(|(node, by)| by.iter().map(move |by| [*by.min(node), *by.max(node)]));
        (links.collect(), self.layout.nodes.len() - away)
    }
}

#[cfg(test)]
mod tests {
    use raft::Config;

    use super::*;
    use crate::addresses::Addresses;
    use crate::links::SAID_MAX;
    use crate::links::tests::broken;
    use crate::plan::{Reason, replaced};
    use crate::usage::Usage;

    /// Nodes that announce themselves to each other.
    struct Cluster {
        nodes: Vec<Placement>,
        now: Ticks,
        /// The node with an older program.
        older: Option<NodeId>,
        /// The one that does not know the last node.
        behind: Option<NodeId>,
    }

    impl Cluster {
        fn of(count: u64) -> Cluster {
            let mut nodes =
                Vec::from_iter((1..=count).map(|id| Placement::new(NodeId(id), "", 3, 1)));
            nodes.iter_mut().for_each(|node| node.set_usage(Usage::default(), Ticks(0)));
            let mut cluster = Cluster { nodes, now: Ticks(0), older: None, behind: None };
            cluster.run(3, |_| false);
            cluster
        }

        /// Lets seconds pass, in which messages from some nodes to others are lost.
        fn run(&mut self, seconds: u64, is_lost: impl Fn([u64; 2]) -> bool) -> &Cluster {
            let count = self.nodes.len() as u64;
            for _ in 0..seconds {
                self.now = self.now.after(1000);
                for at in 0..self.nodes.len() {
                    let node = &mut self.nodes[at];
                    let known = count - u64::from(self.behind == Some(node.own));
                    let first = Config::new(&Vec::from_iter(1..=known), &[]);
                    node.look_at_nodes(&first, &Addresses::default(), self.now);
                    node.facts.links.take_if(|_| self.older == Some(node.own));
                    let (from, bytes) = (node.own, node.encode());
                    let others = self.nodes.iter_mut().filter(|to| to.own != from);
                    for to in others.filter(|to| !is_lost([from.0, to.own.0])) {
                        to.hear(from, &bytes, self.now);
                    }
                }
            }
            self
        }

        /// Returns the nodes that are to lead nothing. All that hear one have to agree with it.
        fn unfit(&self) -> Vec<u64> {
            let unfit = self.nodes.iter().filter(|node| {
                let is_unfit = node.is_unfit(node.own);
                let mut hearing = self.nodes.iter().filter(|it| it.is_up(node.own));
                assert!(hearing.all(|it| it.is_unfit(node.own) == is_unfit), "{}", node.own);
                is_unfit
            });
            unfit.map(|node| node.own.0).collect()
        }

        fn said(&self) -> Vec<String> {
            let said = self.nodes[0].broken_links().advice();
            said.iter().map(|it| it.split(", although").next().unwrap().to_string()).collect()
        }
    }

    #[test]
    fn the_copies_that_a_node_asks_for_count_behind_a_broken_link() {
        let mut cluster = Cluster::of(3);
        cluster.nodes[2].facts.copies = 5;
        cluster.run(1, |_| false);
        assert_eq!(cluster.run(30, |link| link == [3, 1]).nodes[0].layout.copies, 5);
        assert_eq!(cluster.run(30, |link| link.contains(&3)).nodes[0].layout.copies, 3);
    }

    #[test]
    fn both_ends_of_a_broken_link_lead_nothing_until_it_works_again() {
        for lost in [&[[1, 3]][..], &[[3, 1]], &[[1, 3], [3, 1]]] {
            for mut cluster in [3, 5].map(Cluster::of) {
                assert_eq!(cluster.run(9, |link| lost.contains(&link)).unfit(), []);
                assert_eq!(cluster.run(4, |link| lost.contains(&link)).unfit(), [1, 3]);
                assert_eq!(cluster.said(), ["node 1 has no working link with node 3"]);
                assert_eq!(cluster.nodes[1].broken_links(), &broken(&[[1, 3]]));
                assert_eq!(cluster.run(3, |_| false).unfit(), []);
                assert!(cluster.said().is_empty());
            }
        }
    }

    /// The leader gave its own vote away, and the shard stopped.
    #[test]
    fn no_shard_moves_to_a_dead_node_and_the_two_ends_of_a_link_that_seems_broken() {
        let is_kept = |lost: [u64; 2], dead: u64| {
            let mut cluster = Cluster::of(5);
            cluster.run(7, |link| link == lost || link.contains(&dead));
            let voters = [1, 3, 5].map(NodeId);
            let plan = replaced(&voters, NodeId(1), NodeId(2), Reason::Order);
            cluster.nodes[0].still(plan, &voters).is_some()
        };
        assert_eq!(
            [is_kept([5, 2], 3), is_kept([5, 2], 4), is_kept([5, 4], 3)],
            [false, true, true]
        );
    }

    #[test]
    fn nodes_that_die_one_after_the_other_and_come_back_break_no_link() {
        for later in 0..8 {
            let mut cluster = Cluster::of(4);
            for second in 0..40 {
                let is_dead = |node| second < 25 && (node == 2 || node == 3 && second >= later);
                cluster.run(1, |link| link.into_iter().any(is_dead));
                assert!(
                    cluster.nodes.iter().all(|it| it.broken_links() == &broken(&[])),
                    "{second}"
                );
            }
        }
    }

    #[test]
    fn a_node_without_most_of_its_links_does_not_keep_the_others_from_leading() {
        let mut cluster = Cluster::of(5);
        assert_eq!(cluster.run(13, |link| link.contains(&5) && !link.contains(&1)).unfit(), [5]);
        assert_eq!(cluster.said(), ["node 5 has no working link with nodes 2, 3 and 4"]);
    }

    #[test]
    fn a_node_that_has_not_learnt_of_a_new_one_breaks_no_link() {
        for is_new_one_dead in [false, true] {
            let mut cluster = Cluster { behind: Some(NodeId(3)), ..Cluster::of(4) };
            cluster.run(20, |link| link == [3, 4] || is_new_one_dead && link.contains(&4));
            assert!(cluster.nodes.iter().all(|node| node.broken_links() == &broken(&[])));
        }
    }

    #[test]
    fn all_agree_with_a_node_that_does_not_hear_the_older_program() {
        let mut cluster = Cluster { older: Some(NodeId(2)), ..Cluster::of(3) };
        assert_eq!(cluster.run(13, |[from, to]| from + to == 3).unfit(), [1]);
    }

    #[test]
    fn the_third_zone_leads_if_two_do_not_reach_each_other() {
        let mut cluster = Cluster::of(21);
        cluster.run(13, |[from, to]| from % 3 + to % 3 == 3);
        assert_eq!(cluster.unfit(), Vec::from_iter((1..=21).filter(|node| node % 3 > 0)));
        assert_eq!(cluster.said().len(), SAID_MAX);
    }

    #[test]
    fn beside_an_older_program_a_broken_link_is_only_named() {
        let mut cluster = Cluster { older: Some(NodeId(4)), ..Cluster::of(4) };
        cluster.run(13, |link| link == [1, 2]);
        assert_eq!((cluster.nodes[0].is_unfit(NodeId(1)), cluster.said().len()), (false, 1));
    }
}
