//! Which nodes are much further from the others than most. Nearer ones lead, unless an operator
//! has chosen a distant one for the first shard: its clients may be there.

use super::Placement;
use crate::addresses::NodeId;

/// The round trips of a distant node take at least so much longer, and twice as long.
const FURTHER_MS: u64 = 15;

impl Placement {
    /// Sets the round trip to the nodes that a commit of this one waits for. Small changes are not
    /// announced, so that no leader goes to and fro with them.
    pub fn set_distance_ms(&mut self, ms: Option<u64>) {
        let both = self.facts.distance_ms.zip(ms);
        if both.is_none_or(|(told, ms)| told.abs_diff(ms) > 2 + told / 8) {
            self.is_new |= std::mem::replace(&mut self.facts.distance_ms, ms) != ms;
        }
    }

    /// Records that an operator wants a node to lead the first shard, which it will in this term.
    pub fn choose(&mut self, node: NodeId, term: u64) {
        (self.facts.chosen, self.is_new) = (Some((term, node)), true);
    }

    /// Returns true if an operator has chosen this node for a term. It announces that from then on,
    /// because the node that was asked may forget it.
    pub(crate) fn is_chosen(&mut self, term: u64) -> bool {
        let chosen = Some((term, self.own));
        if self.heard.values().flat_map(|it| &it.facts).any(|facts| facts.chosen == chosen) {
            self.facts.chosen = chosen;
        }
        self.facts.chosen == chosen
    }

    pub(super) fn look_at_distances(&mut self) {
        let told = self.told().filter_map(|(node, facts)| Some((facts.distance_ms?, node)));
        let mut told: Vec<_> = told.collect();
        told.sort_unstable();
        let usual = told.get(told.len() / 2).map_or(0, |(ms, _)| *ms);
        told.retain(|(ms, _)| *ms >= usual.saturating_add(FURTHER_MS.max(usual)));
        for &(round_trip_ms, node) in told.iter().filter(|it| !self.distant.contains(&it.1)) {
            let what = "a node is far from the others, and nearer ones lead";
            tracing::info!(event = "node_distant", node = node.0, round_trip_ms, "{what}");
        }
        self.distant = told.into_iter().map(|(_, node)| node).collect();
    }
}

#[cfg(test)]
mod tests {
    use raft::{Config, Ticks};

    use super::*;
    use crate::leaders::Handicap;
    use crate::moves::tests::first_of;

    fn distant(ms: &[u64]) -> Vec<u64> {
        let count = ms.len() as u64;
        let first = first_of(count, |it| it.set_distance_ms(Some(ms[it.own.0 as usize - 1])));
        (1..=count).filter(|id| first.handicap(NodeId(*id)) == Handicap::Distant).collect()
    }

    #[test]
    fn a_node_is_distant_only_beside_most_others() {
        assert_eq!(distant(&[0, 0, 80]), [3]);
        assert_eq!(distant(&[40, 1, 1, 2, 40]), [1, 5]);
        for alike in [&[0, 0, 10][..], &[60, 60, 110], &[1, 80], &[1, 1, 80, 80, 80]] {
            assert_eq!(distant(alike), [], "{alike:?}");
        }
    }

    #[test]
    fn a_node_stays_distant_while_it_restarts_but_not_beside_an_older_program() {
        let mut first = first_of(3, |it| it.set_distance_ms(Some(it.own.0 / 3 * 80)));
        let handicaps = [true, false].map(|judges_links| {
            let restarted = first_of(1, |it| it.facts.judges_links = judges_links);
            first.hear(NodeId(3), &restarted.encode(), Ticks(0));
            first.look_at_nodes(&Config::new(&[1, 2, 3], &[]), &Default::default(), Ticks(0));
            first.handicap(NodeId(3))
        });
        assert_eq!(handicaps, [Handicap::Distant, Handicap::None]);
    }

    #[test]
    fn a_distance_at_the_border_does_not_waver() {
        let mut node = first_of(1, |_| {});
        let told = [14, 16, 13, 20].map(|ms| {
            node.set_distance_ms(Some(ms));
            node.facts.distance_ms.unwrap()
        });
        assert_eq!(told, [14, 14, 14, 20]);
    }

    #[test]
    fn a_choice_holds_for_one_node_and_term_also_if_the_node_that_was_asked_forgets_it() {
        let choices = [(NodeId(1), 2), (NodeId(1), 5), (NodeId(2), 6)];
        let mut first = first_of(3, |it| {
            let (node, term) = choices[it.own.0 as usize - 1];
            it.choose(node, term);
        });
        assert_eq!([4, 5, 6].map(|term| first.is_chosen(term)), [false, true, false]);
        first.heard.clear();
        assert!(first.is_chosen(5));
    }
}
