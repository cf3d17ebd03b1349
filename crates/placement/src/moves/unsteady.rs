//! Which nodes fall silent again and again: they lose packets, lack processors or keep crashing.
//! They lead no shards, and keep their copies.
//!
//! Such a node looks well most of the time, and may not remember the rest. So each node announces
//! which others it finds unsteady. One witness may only have a bad link to it.

use std::collections::{BTreeMap, BTreeSet};

use super::Placement;
use crate::addresses::NodeId;

const WITNESSES: usize = 2;

impl Placement {
    /// Sets the nodes that this one hears much less steadily than most.
    pub fn set_unsteady(&mut self, nodes: Vec<NodeId>) {
        self.is_new |= self.facts.unsteady != nodes;
        self.facts.unsteady = nodes;
    }

    /// Returns true if a node falls silent again and again. That is never so for half of them.
    pub fn is_unsteady(&self, node: NodeId) -> bool {
        self.unsteady.contains(&node)
    }

    pub(super) fn count_witnesses(&mut self) {
        let (nodes, mut counts) = (&self.layout.nodes, BTreeMap::<NodeId, usize>::new());
        let named = self.told().flat_map(|(_, facts)| &facts.unsteady);
        for named in named.filter(|it| nodes.contains_key(it)) {
            *counts.entry(*named).or_default() += 1;
        }
        counts.retain(|_, count| *count >= WITNESSES);
        let are_few = 2 * counts.len() < nodes.len();
        self.unsteady = if are_few { counts.into_keys().collect() } else { BTreeSet::new() };
    }
}

#[cfg(test)]
mod tests {
    use raft::{Config, Ticks};

    use super::*;
    use crate::addresses::Addresses;
    use crate::moves::tests::first_of;

    /// Returns the nodes that the first one takes for unfit, some time after each has named some.
    fn unfit(named: [&[u64]; 3], after_ms: u64) -> Vec<u64> {
        let named = |by: NodeId| named[by.0 as usize - 1].iter().copied().map(NodeId).collect();
        let mut first = first_of(3, |it| it.set_unsteady(named(it.own)));
        let config = Config::new(&[1, 2, 3], &[]);
        first.look_at_nodes(&config, &Addresses::default(), Ticks(after_ms));
        let gets_no_work = |id| first.layout.nodes[&NodeId(id)].is_unfit;
        assert!((2..=3).all(|id| gets_no_work(id) == first.is_unfit(NodeId(id))));
        (1..=3).filter(|id| first.is_unfit(NodeId(*id))).collect()
    }

    #[test]
    fn it_takes_two_witnesses_that_answer_and_most_nodes_stay_fit() {
        assert_eq!(unfit([&[3], &[3], &[1]], 1), [3]);
        assert_eq!(unfit([&[], &[1], &[1]], 1), [1]);
        assert_eq!(unfit([&[3], &[], &[1]], 1), [], "one bad link");
        assert_eq!(unfit([&[3], &[3], &[]], 6000), []);
        assert_eq!(unfit([&[2, 3], &[3], &[2]], 1), []);
    }
}
