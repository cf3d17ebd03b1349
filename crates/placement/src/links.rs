//! What some nodes can do together while links between them are broken.
//!
//! A leader needs a link to most voters, and those need none to each other. So five copies with one
//! broken link can still lose any two nodes, and three can lose none.
//!
//! # Not here
//! How broken links are found: [`crate::moves`].

use std::collections::{BTreeMap, BTreeSet};

use crate::addresses::NodeId;
use crate::explain::names;

/// Maximum number of sentences about broken links. Between two zones there may be hundreds.
pub(crate) const SAID_MAX: usize = 5;

/// Maximum number of nodes of which all subsets are tried. More count as stopping each other.
const TRIED_MAX: usize = 7;

/// Pairs of running nodes between which messages get lost.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BrokenLinks(BTreeMap<NodeId, BTreeSet<NodeId>>);

impl FromIterator<[NodeId; 2]> for BrokenLinks {
    fn from_iter<I: IntoIterator<Item = [NodeId; 2]>>(links: I) -> BrokenLinks {
        let mut all = BrokenLinks::default();
        for [one, other] in links {
            all.0.entry(one).or_default().insert(other);
            all.0.entry(other).or_default().insert(one);
        }
        all
    }
}

impl BrokenLinks {
    /// Returns the nodes that have one.
    pub fn ends(&self) -> impl Iterator<Item = NodeId> {
        self.0.keys().copied()
    }

    /// Returns the nodes that one does not reach, in order.
    pub(crate) fn of(&self, node: NodeId) -> impl Iterator<Item = NodeId> {
        self.0.get(&node).into_iter().flatten().copied()
    }

    /// Returns how many of some nodes one does not reach.
    pub fn between(&self, node: NodeId, others: &[NodeId]) -> usize {
        self.0.get(&node).map_or(0, |lost| others.iter().filter(|it| lost.contains(it)).count())
    }

    /// Returns the most votes that one of some nodes can get from them, with its own.
    pub fn votes(&self, nodes: &[NodeId]) -> usize {
        nodes.len() - nodes.iter().map(|node| self.between(*node, nodes)).min().unwrap_or(0)
    }

    /// Returns how many of some nodes can fail, whichever they are, while one of the rest still
    /// gets the votes that are `needed`. If more than seven have a broken link, it may say too few.
    pub fn can_lose(&self, nodes: &[NodeId], needed: usize) -> usize {
        // A node that reaches all others can lead any that are enough in number.
        let ends = Vec::from_iter(nodes.iter().filter(|it| self.between(**it, nodes) > 0));
        let subset = |bits: u32| {
            Vec::from_iter((0..ends.len()).filter(|at| bits >> at & 1 == 1).map(|at| *ends[at]))
        };
        let most_stopped = if ends.len() > TRIED_MAX {
            ends.len()
        } else {
            let enough = (0..1u32 << ends.len()).filter(|it| it.count_ones() as usize >= needed);
            let stopped = enough.map(subset).filter(|left| self.votes(left) < needed);
            stopped.map(|left| left.len()).max().unwrap_or(0)
        };
        nodes.len().saturating_sub(needed.max(most_stopped + 1))
    }

    /// Says which they are and what to do, in a few sentences.
    pub fn advice(&self) -> Vec<String> {
        let mut nodes: Vec<_> = self.0.iter().collect();
        nodes.sort_by_key(|(_, others)| std::cmp::Reverse(others.len()));
        let mut named = BTreeSet::new();
        let said = nodes.into_iter().filter_map(|(node, others)| {
            named.insert(*node);
            let others: Vec<_> = others.difference(&named).copied().collect();
            (!others.is_empty()).then(|| {
                format!(
                    "node {node} has no working link with {}, although they run: check the routes, \
                     firewalls and host names between them, in both directions",
                    names(&others)
                )
            })
        });
        said.take(SAID_MAX).collect()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn broken(links: &[[u64; 2]]) -> BrokenLinks {
        links.iter().map(|link| link.map(NodeId)).collect()
    }

    fn can_lose(count: u64, links: &[[u64; 2]]) -> usize {
        broken(links).can_lose(&Vec::from_iter((1..=count).map(NodeId)), count as usize / 2 + 1)
    }

    #[test]
    fn one_broken_link_costs_three_copies_their_spare_and_five_nothing() {
        assert_eq!([1, 3, 5].map(|count| can_lose(count, &[])), [0, 1, 2]);
        assert_eq!([1, 3, 5].map(|count| can_lose(count, &[[1, 2]])), [0, 0, 2]);
        assert_eq!(can_lose(5, &[[1, 2], [1, 3]]), 1);
        assert_eq!(can_lose(9, &[[1, 2], [3, 4], [5, 6], [7, 8]]), 0, "too many to try");
    }

    #[test]
    fn with_any_broken_links_of_five_nodes_the_count_is_what_trying_all_failures_gives() {
        let pairs = Vec::from_iter((1..=5).flat_map(|b| (1..b).map(move |a| [a, b])));
        for chosen in 0..1 << pairs.len() {
            let links = (0..pairs.len()).filter(|at| chosen >> at & 1 == 1).map(|at| pairs[at]);
            let links: Vec<[u64; 2]> = links.collect();
            let stops = |dead: &u32| {
                let alive = || (1..=5).filter(|node| dead >> (node - 1) & 1 == 0);
                let works = |a: u64, b: u64| !links.contains(&[a.min(b), a.max(b)]);
                alive().all(|leader| alive().filter(|it| works(leader, *it)).count() < 3)
            };
            let fewest = (0..32).filter(stops).map(u32::count_ones).min().unwrap() as usize;
            assert_eq!(can_lose(5, &links), fewest.saturating_sub(1), "{links:?}");
        }
    }
}
