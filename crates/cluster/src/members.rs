//! The voters of a group: how its leader changes them by itself as nodes come and go.
//!
//! ```text
//!   nodes   voters     learners
//!   1       1
//!   2       1          2              two voters would need each other, and survive nothing
//!   3       1 2 3                     as soon as 2 and 3 have caught up
//!   4       1 2 3      4              takes the place of a voter that does not come back
//! ```
//!
//! # Invariants
//! * The number of voters stays odd, unless an operator has removed one.
//! * A node becomes a voter only when it has all committed entries.
//! * The voters change only while the new ones answer: a change is in force once it is begun, so
//!   without them the group could neither finish it nor take it back.
//!
//! # Not here
//! How the change takes place, through a joint configuration: [`raft`] does it.

use raft::{Config, ReplicaId};

use crate::ids::node_of;

/// The leader's view of another replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Member {
    /// Its id.
    pub id: ReplicaId,
    /// It has nearly all of the log, and answers.
    pub is_ready: bool,
    /// It will not come back: another replica has its address, or an operator removed it.
    pub is_gone: bool,
    /// Another group needs its node, so it stays as a learner even if it is gone.
    pub is_needed: bool,
    /// Its disk has been full for a while. It gets no vote, and gives its own to one that is ready.
    pub is_full: bool,
}

/// Returns the voters and learners that a group should have, if they differ from the current ones.
/// `wanted` is the number of voters, if there are enough replicas.
pub fn next_members(
    config: &Config,
    others: &[Member],
    wanted: usize,
) -> Option<(Vec<ReplicaId>, Vec<ReplicaId>)> {
    if config.is_joint() {
        return None;
    }
    let known = |id: ReplicaId| others.iter().find(|member| member.id == id);
    let is_gone = |id: &ReplicaId| known(*id).is_some_and(|member| member.is_gone);
    let is_ready = |id: &ReplicaId| known(*id).is_some_and(|member| member.is_ready);
    let mut voters = config.voters.clone();
    let mut learners: Vec<_> = config.learners.iter().copied().filter(|id| !is_gone(id)).collect();
    let is_full = |id: &ReplicaId| known(*id).is_some_and(|member| member.is_full);
    let is_spare = |id: &ReplicaId| is_ready(id) && !is_full(id);
    let mut spares: Vec<_> = learners.iter().copied().filter(is_spare).collect();
    for voter in voters.iter_mut().filter(|id| is_gone(id)) {
        if !spares.is_empty() {
            *voter = spares.remove(0);
        }
    }
    for voter in voters.iter_mut().filter(|id| is_full(id) && !is_gone(id)) {
        if !spares.is_empty() {
            learners.push(std::mem::replace(voter, spares.remove(0)));
        }
    }
    while voters.len() < wanted {
        // Two at a time, or a single one that makes the number odd again.
        let missing = if voters.len().is_multiple_of(2) { 1 } else { 2 };
        if spares.len() < missing || voters.len() + missing > wanted {
            break;
        }
        voters.extend(spares.drain(..missing));
    }
    if voters.len() > wanted {
        // The leader is not among the others. It stays, with those that could commit at once.
        let rank = |id: &ReplicaId| (known(*id).is_some(), !is_ready(id), *id);
        let mut ranked = voters.clone();
        ranked.sort_by_key(rank);
        if ranked[..wanted].iter().all(|id| is_ready(id) || known(*id).is_none()) {
            learners.extend(ranked.split_off(wanted));
            voters = ranked;
        }
    }
    voters.sort_unstable();
    learners.extend(others.iter().filter(|it| it.is_gone && it.is_needed).map(|it| it.id));
    learners.sort_unstable();
    learners.dedup();
    learners.retain(|id| !voters.contains(id));
    (voters != config.voters || learners != config.learners).then_some((voters, learners))
}

/// Returns true if a group can make these nodes its voters: most of them answer, and each that has
/// no vote yet.
pub fn may_vote(config: &Config, nodes: &[ReplicaId], answers: impl Fn(ReplicaId) -> bool) -> bool {
    let votes = |node: &ReplicaId| config.voters.iter().any(|id| node_of(*id) == *node);
    let silent: Vec<_> = nodes.iter().copied().filter(|node| !answers(*node)).collect();
    let is_same = nodes.len() == config.voters.len() && nodes.iter().all(votes);
    is_same || 2 * silent.len() < nodes.len() && silent.iter().all(votes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, is_ready: bool) -> Member {
        Member { id: ReplicaId(id), is_ready, is_gone: false, is_needed: false, is_full: false }
    }

    /// One more failure stopped the cluster, while a node with space stood by.
    #[test]
    fn a_full_node_gives_its_vote_away_and_gets_none() {
        let next = |full: &[u64]| {
            let others =
                [2, 3, 4].map(|id| Member { is_full: full.contains(&id), ..member(id, true) });
            next_members(&Config::new(&[1, 2, 3], &[4]), &others, 3)
        };
        assert_eq!(next(&[2]), Some(([1, 3, 4].map(ReplicaId).to_vec(), vec![ReplicaId(2)])));
        assert_eq!((next(&[4]), next(&[2, 4])), (None, None));
    }

    #[test]
    fn voters_change_only_if_most_of_them_answer_and_all_new_ones() {
        let may = |nodes: &[u64], silent: &[u64]| {
            let nodes: Vec<_> = nodes.iter().copied().map(ReplicaId).collect();
            may_vote(&Config::new(&[1, 2, 3, 4], &[5]), &nodes, |it| !silent.contains(&it.0))
        };
        assert!(may(&[1, 2, 3], &[3, 4, 5]) && may(&[1, 2, 5], &[2]));
        assert!(!may(&[1, 2, 3], &[2, 3]) && !may(&[1, 2], &[2]));
        assert!(!may(&[1, 2, 5], &[5]));
        assert!(may(&[1, 2, 3, 4], &[2, 3, 4]), "only the learners change");
    }

    #[test]
    fn a_node_that_is_gone_stays_as_a_learner_while_it_is_needed() {
        let next = |config: &Config, is_needed| {
            let gone = Member { is_gone: true, is_needed, ..member(3, false) };
            let next = next_members(config, &[member(2, true), gone, member(4, true)], 3);
            next.map(|(voters, learners)| (voters.len(), learners))
        };
        let (before, after) = (Config::new(&[1, 2, 3], &[4]), Config::new(&[1, 2, 4], &[3]));
        assert_eq!(next(&before, true), Some((3, vec![ReplicaId(3)])));
        assert_eq!(next(&after, true), None);
        assert_eq!(next(&after, false), Some((3, vec![])));
    }

    #[test]
    fn voters_come_in_pairs_and_take_the_places_of_those_that_are_gone() {
        let check = |voters: &[u64], learners: &[u64], ready: &[u64], gone: &[u64], expected| {
            let config = Config::new(voters, learners);
            let member = |id: &ReplicaId| Member {
                id: *id,
                is_ready: ready.contains(&id.0),
                is_gone: gone.contains(&id.0),
                is_needed: false,
                is_full: false,
            };
            let others: Vec<_> = config.members().iter().map(member).collect();
            let next = next_members(&config, &others, 3);
            let shown = next.map_or("as it is".to_string(), |(voters, learners)| {
                let ids = |ids: Vec<ReplicaId>| ids.iter().map(|id| id.0).collect::<Vec<_>>();
                format!("{:?} {:?}", ids(voters), ids(learners))
            });
            assert_eq!(shown, expected, "{voters:?} {learners:?}, ready {ready:?}, gone {gone:?}");
        };
        check(&[1], &[], &[1], &[], "as it is");
        check(&[1], &[2], &[1, 2], &[], "as it is");
        check(&[1], &[2, 3], &[1, 2], &[], "as it is");
        check(&[1], &[2, 3], &[1, 2, 3], &[], "[1, 2, 3] []");
        check(&[1], &[2, 3, 4], &[1, 2, 3], &[2], "[1] [3, 4]");
        check(&[1, 2, 3], &[4, 5], &[1, 2, 3, 4, 5], &[], "as it is");
        check(&[1, 2, 3], &[4], &[1, 2], &[3], "as it is");
        check(&[1, 2, 3], &[4], &[1, 2, 4], &[3], "[1, 2, 4] []");
        check(&[1, 2], &[4], &[1, 2, 4], &[], "[1, 2, 4] []");
    }

    #[test]
    fn five_vote_when_that_is_wanted() {
        let config = Config::new(&[1, 2, 3], &[4, 5]);
        let others: Vec<_> = (1..=5).map(|id| member(id, true)).collect();
        let (voters, learners) = next_members(&config, &others, 5).unwrap();
        assert_eq!((voters.len(), learners.len()), (5, 0));
        assert_eq!(next_members(&config, &others[..4], 5), None);
    }

    #[test]
    fn the_leader_and_two_that_are_ready_stay_when_three_are_wanted_again() {
        let config = Config::new(&[1, 2, 3, 4, 5], &[6]);
        let next = |ready: &[u64]| {
            next_members(&config, &[1, 2, 3, 4, 6].map(|id| member(id, ready.contains(&id))), 3)
        };
        let expected = Config::new(&[2, 3, 5], &[1, 4, 6]);
        assert_eq!(next(&[2, 3, 4, 6]), Some((expected.voters, expected.learners)));
        assert_eq!(next(&[2, 6]), None);
    }
}
