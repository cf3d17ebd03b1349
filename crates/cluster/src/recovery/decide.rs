//! What becomes of each group: a function of what the survivors have.
//!
//! ```text
//!   group 2: 1 2 3      node 1: log up to 7.41   ┐  2 of 5 cannot elect a leader:
//!            4 5        node 2: log up to 7.40   ┘  node 1 is the only voter, node 2 learns
//!   group 3: 1 2 4      1 and 2 can elect one       it is whole, and is not touched
//!   group 4: 3 4 5      nothing is left             its keys are lost
//! ```

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};

use base::{KeyRange, Timestamp, key};
use raft::{Config, Outcome, ReplicaId, Term};

use super::{Copy, Plan};
use crate::options::FIRST_GROUP;

/// How far the forced term lies above the terms that survivors know. The lost replicas may have
/// used more of them, one for each election.
const TERMS_AHEAD: u64 = 1_000_000;

/// Numbers of nodes that are left out at least, because the lost nodes may have let in others that
/// no survivor knows. The next one follows a multiple of ten.
const NODES_AHEAD: u64 = 6;

/// A group, as the survivors have it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    /// Its number; 0 if no survivor knows it.
    pub number: u64,
    /// Its keys.
    pub keys: KeyRange,
    /// The nodes that had it.
    pub nodes: Vec<ReplicaId>,
    /// What becomes of it.
    pub fate: Fate,
}

/// What becomes of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fate {
    /// Enough of its replicas are left to elect a leader. Nothing is done.
    Whole,
    /// One replica becomes the only voter.
    Forced(Forced),
    /// None of its replicas is left.
    Lost,
    /// The survivors have it from before it was split or absorbed, and the other group, which has
    /// the later data of the same keys, goes on.
    Outdated {
        /// The other group.
        by: u64,
    },
}

/// How a group goes on with one voter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Forced {
    /// The node of the replica.
    pub node: ReplicaId,
    /// The term in which it leads.
    pub term: Term,
    /// The members from then on.
    pub config: Config,
    /// No survivor has seen a later timestamp.
    pub time: Timestamp,
    /// The keyspaces of which survivors have keys. The first group gives each of them a name, if
    /// that is lost: otherwise its number would be given to another one, which would begin with
    /// these keys.
    pub keyspaces: Vec<u32>,
    /// Those of which a survivor knows the name, in case this replica cannot read its names.
    pub named: Vec<u32>,
    /// Its epoch. It goes on without a split or merge at the end of its log that leads beyond it.
    pub epoch: u64,
}

impl Group {
    /// Returns how the group goes on, if it is forced.
    pub fn forced(&self) -> Option<&Forced> {
        match &self.fate {
            Fate::Forced(forced) => Some(forced),
            _ => None,
        }
    }
}

impl Plan {
    /// Returns what becomes of each group, in the order of their keys.
    pub fn decide(&self) -> Vec<Group> {
        let newest = self.newest();
        let outdated =
            outdated(newest.iter().map(|(number, (_, copy))| (*number, *copy)).collect());
        let mut groups: Vec<_> = newest
            .iter()
            .map(|(number, (node, copy))| {
                let nodes = copy.members();
                let fate = match outdated.get(number) {
                    _ if self.is_led(*number) || self.can_elect(*number) => Fate::Whole,
                    Some(by) => Fate::Outdated { by: *by },
                    None => Fate::Forced(self.force(*number, *node, copy)),
                };
                Group { number: *number, keys: copy.keys.clone(), nodes, fate }
            })
            .collect();
        groups.extend(gaps(groups.iter().map(|group| &group.keys)));
        groups.sort_by(|a, b| (&a.keys.start, a.number).cmp(&(&b.keys.start, b.number)));
        groups
    }

    /// Returns the keys that no group will ever have again, in order: none unless the plan gives
    /// their nodes up, and none if it replaces them.
    pub fn lost_keys(&self) -> Vec<KeyRange> {
        match !self.goes_on_without_lost() || self.replacement().is_some() {
            true => Vec::new(),
            false => self.keys_without_group(),
        }
    }

    /// Returns the keys that no group has that goes on, nor gets by a merge in its log.
    pub(super) fn keys_without_group(&self) -> Vec<KeyRange> {
        let mut groups = self.decide();
        groups.retain(|group| {
            matches!(group.fate, Fate::Whole | Fate::Forced(_)) || self.is_absorbed_later(group)
        });
        let copies = groups.iter().flat_map(|group| self.copies(group.number));
        let keys = copies.flat_map(|(_, copy)| [&copy.keys, &copy.keys_left]);
        gaps(keys.filter(|keys| !keys.is_empty())).into_iter().map(|gap| gap.keys).collect()
    }

    /// Returns the nodes whose copies from before a split still have keys that count as lost. No
    /// group can go on with those, and the plan may erase them.
    pub fn with_older_copies(&self) -> Vec<ReplicaId> {
        let erased = self.replacement().map(|it| it.outdated).unwrap_or_default();
        let (mut groups, lost) = (self.decide(), self.keys_without_group());
        // A node takes a group for absorbed once another one has its first key.
        let is_covered = |Group { keys, .. }: &Group| {
            lost.iter().any(|it| it.overlaps(keys))
                && !lost.iter().any(|it| it.contains(&keys.start))
        };
        groups.retain(|it| it.fate == Fate::Lost || erased.contains(&it.number) || is_covered(it));
        let nodes = groups.iter().flat_map(|group| self.older_copies(group)).map(|(node, _)| node);
        nodes.collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Returns the replicas that have keys of a lost or outdated group, and their nodes.
    pub(super) fn older_copies(&self, group: &Group) -> Vec<(ReplicaId, &Copy)> {
        let mut found: Vec<_> = match group.fate {
            Fate::Lost => {
                let all = self.survivors.iter();
                all.flat_map(|it| it.copies.values().map(|copy| (it.node, copy))).collect()
            }
            _ => self.copies(group.number).collect(),
        };
        found.retain(|(_, copy)| copy.has_data && copy.keys.overlaps(&group.keys));
        found
    }

    /// Returns true if another group absorbs this one by an entry that it has not applied. A later
    /// entry may split some of the keys off again.
    pub(super) fn is_absorbed_later(&self, group: &Group) -> bool {
        let Fate::Outdated { by } = group.fate else { return false };
        self.copies(by).any(|(_, copy)| {
            copy.keys.end.as_ref() == Some(&group.keys.start)
                && copy.keys_left.overlaps(&group.keys)
        })
    }

    /// Returns the surviving replica with the newest log of each group, and its node.
    pub(super) fn newest(&self) -> BTreeMap<u64, (ReplicaId, &Copy)> {
        let numbers: BTreeSet<u64> =
            self.survivors.iter().flat_map(|survey| survey.copies.keys().copied()).collect();
        numbers.into_iter().filter_map(|number| Some((number, self.newest_of(number)?))).collect()
    }

    /// Returns the newest copy of a group, and its node.
    pub(super) fn newest_of(&self, number: u64) -> Option<(ReplicaId, &Copy)> {
        let copies = self.copies(number).filter(|(_, copy)| copy.has_data);
        copies.max_by_key(|(node, copy)| (copy.last, Reverse(*node)))
    }

    /// Returns the surviving replicas of a group, and their nodes.
    pub(super) fn copies(&self, number: u64) -> impl Iterator<Item = (ReplicaId, &Copy)> {
        let survivors = self.survivors.iter();
        survivors.filter_map(move |it| it.copies.get(&number).map(|copy| (it.node, copy)))
    }

    /// Returns true if no leader has been lost just now: each group that has one could elect it
    /// again. Otherwise look again after an election timeout.
    pub fn is_settled(&self) -> bool {
        self.newest().keys().all(|number| !self.is_led(*number) || self.can_elect(*number))
    }

    /// Returns true if each group that can elect a leader has one, and its copies have the same
    /// keys. A copy that has missed a split still claims the other part, which may be lost.
    pub fn has_caught_up(&self) -> bool {
        self.newest().into_iter().all(|(number, (_, newest))| {
            let mut copies = self.copies(number).filter(|(_, copy)| copy.has_data);
            !self.can_elect(number)
                || self.is_led(number) && copies.all(|(_, copy)| copy.keys == newest.keys)
        })
    }

    fn is_led(&self, number: u64) -> bool {
        self.copies(number).any(|(_, copy)| copy.is_led)
    }

    /// Returns true if some survivor would be elected by the others: a replica votes only for one
    /// whose log is as new as its own.
    pub(super) fn can_elect(&self, number: u64) -> bool {
        self.copies(number).any(|(_, candidate)| {
            let answer = |id: ReplicaId| {
                let voter = self.copies(number).find(|(_, copy)| copy.replica == id);
                Some(voter.is_some_and(|(_, voter)| voter.last <= candidate.last))
            };
            let may_stand = candidate.has_data && candidate.config.is_voter(candidate.replica);
            may_stand && candidate.config.outcome(answer) == Outcome::Won
        })
    }

    fn force(&self, number: u64, node: ReplicaId, newest: &Copy) -> Forced {
        let copies = || self.copies(number).map(|(_, copy)| copy);
        let term = copies().map(|copy| copy.term.0).max().unwrap_or_default();
        let is_member = |id: &ReplicaId| number == FIRST_GROUP || newest.config.contains(*id);
        // One that was removed may lack the groups that this one has absorbed since.
        let is_other = |id: &ReplicaId| *id != newest.replica && is_member(id);
        let learners = copies().map(|copy| copy.replica).filter(is_other);
        let learners: Vec<u64> = learners.map(|id| id.0).collect();
        let known = copies().map(|copy| copy.config.highest_id.max(copy.replica));
        let gone = self.survivors.iter().filter_map(|survey| survey.gone.get(&number).copied());
        let highest = known.chain(gone).max().unwrap_or_default();
        let mut config = Config::new(&[newest.replica.0], &learners);
        config.highest_id = match number {
            FIRST_GROUP => {
                let nodes = self.survivors.iter().map(|survey| survey.node);
                let highest = nodes.chain(self.lost.keys().copied()).chain([highest]).max();
                ReplicaId((highest.unwrap_or_default().0 + NODES_AHEAD).next_multiple_of(10))
            }
            _ => highest,
        };
        let time = self.survivors.iter().map(|survey| survey.time).max().unwrap_or_default();
        let keyspaces: BTreeSet<_> =
            self.survivors.iter().flat_map(|survey| survey.keyspaces.iter().copied()).collect();
        let (term, keyspaces) = (Term(term + TERMS_AHEAD), keyspaces.into_iter().collect());
        let named = self.survivors.iter().flat_map(|survey| survey.names.keys().copied());
        let named = Vec::from_iter(named.collect::<BTreeSet<_>>());
        Forced { node, term, config, time, keyspaces, named, epoch: newest.epoch }
    }
}

/// Returns the groups that lack a split by which another one got some of their keys, and the first
/// such group.
fn outdated(mut copies: Vec<(u64, &Copy)>) -> BTreeMap<u64, u64> {
    copies.retain(|(_, copy)| !copy.keys_left.is_empty());
    copies.sort_by_key(|(_, copy)| &copy.keys_left.start);
    // Those that reach up to the current one: nearly always none.
    let (mut open, mut outdated) = (Vec::<(u64, &Copy)>::new(), BTreeMap::new());
    for (number, copy) in copies {
        open.retain(|(_, before)| before.keys_left.overlaps(&copy.keys_left));
        for (other, before) in &open {
            let (old, by) = match before.epoch.cmp(&copy.epoch) {
                Ordering::Less => (*other, number),
                Ordering::Greater => (number, *other),
                Ordering::Equal => continue,
            };
            outdated.entry(old).and_modify(|known: &mut u64| *known = by.min(*known)).or_insert(by);
        }
        open.push((number, copy));
    }
    outdated
}

/// Returns the ranges of keys that no group has.
fn gaps<'k>(groups: impl Iterator<Item = &'k KeyRange>) -> Vec<Group> {
    let mut ranges: Vec<_> = groups.collect();
    ranges.sort_by(|a, b| a.start.cmp(&b.start));
    let all = key::all_data();
    let (mut lost, mut next) = (Vec::new(), Some(all.start));
    for range in ranges {
        let Some(from) = next.clone() else { break };
        if range.start > from {
            lost.push(KeyRange { start: from.clone(), end: Some(range.start.clone()) });
        }
        next = range.end.clone().map(|end| end.max(from));
    }
    lost.extend(next.map(|from| KeyRange { start: from, end: all.end }));
    lost.retain(|range| !range.is_empty());
    let lost = lost.into_iter();
    lost.map(|keys| Group { number: 0, keys, nodes: Vec::new(), fate: Fate::Lost }).collect()
}
