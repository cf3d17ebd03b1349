//! Recovery of groups that have lost most of their replicas for good.
//!
//! ```text
//!   every surviving node ── Survey ──► Plan ──► decide: the fate of each group
//!                                       │
//!     1. every survivor accepts the plan, if its state is still the surveyed one. From then on it
//!        takes no message of the lost nodes, and no other plan that was made before
//!     2. in each group without a majority, the survivor with the newest log becomes the only voter
//!        (`Node::force`), and the others learn from it. What waits for keys that are lost with all
//!        their replicas is aborted (`Node::give_keys_up`), or empty groups take their place
//!        (`Node::replace_lost`)
//! ```
//!
//! A plan is what was seen, and nothing else. Each node decides anew what follows from it, so all
//! of them come to the same.
//!
//! # Why one leader at most
//! * No group that is recovered can elect a leader by itself: `decide` counts, for each survivor,
//!   the votes that it would get. The lost nodes cannot add any after step 1.
//! * A survivor is in one plan at a time, and step 2 needs all of them. Two plans that share a
//!   survivor are never both carried out, unless the second one has seen what the first one did.
//! * A node notes durably that it begins step 2. The lost nodes are then lost in each later plan,
//!   even if they answer: they may have groups whose keys a forced one has, too.
//! * The new leader has every entry that a survivor knows to be committed, because it has the
//!   newest log of them (Raft §5.4.3).
//!
//! # Not here
//! Who asks the nodes, and how a node remembers the plan that it has accepted.

mod codec;
mod decide;
mod explain;
mod replace;
#[cfg(test)]
mod tests;
mod undone;

use std::collections::{BTreeMap, BTreeSet};

use base::{KeyRange, Timestamp};
use raft::{Config, Position, ReplicaId, Term};

pub use self::decide::{Fate, Forced, Group};
pub use self::replace::{FIRST_REPLACEMENT, Replacement};
pub use self::undone::Reshaping;
use crate::ids::node_of;
use crate::options::FIRST_GROUP;

/// What a surviving node has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Survey {
    /// The node.
    pub node: ReplicaId,
    /// The plan that it has accepted last; 0 if none.
    pub accepted: u64,
    /// The nodes that it has given up with that plan.
    pub refuses: Vec<ReplicaId>,
    /// Those of them without which it has begun to carry out a plan. No later plan takes them back.
    pub for_good: Vec<ReplicaId>,
    /// No timestamp that it has seen is later, nor is its clock.
    pub time: Timestamp,
    /// Its replicas, by group.
    pub copies: BTreeMap<u64, Copy>,
    /// The groups that it has left, and its last replica in each.
    pub gone: BTreeMap<u64, ReplicaId>,
    /// Names of the keyspaces.
    pub names: BTreeMap<u32, String>,
    /// The keyspaces of which it has keys.
    pub keyspaces: Vec<u32>,
}

/// The replica of a group on a surviving node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Copy {
    /// Its id.
    pub replica: ReplicaId,
    /// False if it waits for its first snapshot.
    pub has_data: bool,
    /// True if it leads, or hears from a leader.
    pub is_led: bool,
    /// True if its node knows of a file that is damaged or cannot be read. Only people are told: no
    /// decision depends on it, because older programs do not see it and must decide alike.
    pub is_damaged: bool,
    /// The keys of the group.
    pub keys: KeyRange,
    /// The keys that are left to the group after all splits in the log.
    pub keys_left: KeyRange,
    /// Rises with each split.
    pub epoch: u64,
    /// Its term.
    pub term: Term,
    /// The end of its log.
    pub last: Position,
    /// The members of the group at the end of its log; none without data.
    pub config: Config,
    /// It has each commit of the group up to this timestamp: that of its newest one, or of the
    /// first entry whose sequel it lacks.
    pub complete_until: Timestamp,
    /// Number of transactions over several groups that have not ended here.
    pub unfinished: u64,
    /// The split or merge with which its log ends, if that may not be committed. Only in a survey.
    pub reshaping: Option<Reshaping>,
    /// True if that never took place. Only in a plan, and only for people, because older programs
    /// drop it. What decides are the keys that are left and the epoch, which are those before it.
    pub is_undone: bool,
}

impl Copy {
    /// Returns the nodes of the group.
    fn members(&self) -> Vec<ReplicaId> {
        let mut nodes: Vec<_> = self.config.members().into_iter().map(node_of).collect();
        nodes.sort_unstable();
        nodes
    }

    /// Returns true if nothing has happened to the replica since a survey.
    fn is_unchanged(&self, since: &Copy) -> bool {
        !self.is_led
            && self.replica == since.replica
            && self.has_data == since.has_data
            && (self.term, self.last) == (since.term, since.last)
            && self.config == since.config
    }
}

/// A plan: what the survivors have, and which nodes are given up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The database of the cluster.
    pub database: [u8; 16],
    /// When it was made, in milliseconds since the Unix epoch.
    pub made_ms: u64,
    /// The nodes that did not answer, and their addresses. They never come back with their data.
    pub lost: BTreeMap<ReplicaId, String>,
    /// The surviving nodes.
    pub survivors: Vec<Survey>,
    /// True if the operator wants empty groups in place of keys that are lost.
    pub replaces_lost: bool,
}

/// What the acceptance of a plan by a node comes to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Acceptance {
    /// The node has accepted this plan before.
    Known,
    /// It can accept the plan.
    New,
}

impl Plan {
    /// Makes a plan from what the nodes have that answer. `known` are the addresses of all nodes,
    /// by their numbers.
    pub fn new(
        database: [u8; 16],
        made_ms: u64,
        known: &BTreeMap<u64, String>,
        mut survivors: Vec<Survey>,
    ) -> Plan {
        // The word of a node that was given up itself does not count.
        let named: BTreeSet<_> = survivors.iter().flat_map(|it| &it.for_good).collect();
        let trusted = survivors.iter().filter(|survey| !named.contains(&survey.node));
        let for_good: BTreeSet<_> = trusted.flat_map(|it| it.for_good.clone()).collect();
        survivors.retain(|survey| !for_good.contains(&survey.node));
        let lost = BTreeMap::new();
        let mut plan = Plan { database, made_ms, lost, survivors, replaces_lost: false };
        plan.undo_contradicted();
        let newest = plan.newest();
        let members = newest.values().flat_map(|(_, copy)| copy.members());
        let nodes: BTreeSet<_> = members.chain(known.keys().map(|node| ReplicaId(*node))).collect();
        let is_lost = |node: &ReplicaId| plan.survivors.iter().all(|survey| survey.node != *node);
        let address = |node: ReplicaId| {
            let known = known.get(&node.0).cloned();
            (node, known.unwrap_or_else(|| "an unknown address".into()))
        };
        plan.lost = nodes.into_iter().filter(is_lost).map(address).collect();
        plan
    }

    /// Returns the same plan for what the survivors have now.
    fn with(&self, now: Vec<Survey>) -> Plan {
        let mut plan = Plan { lost: self.lost.clone(), survivors: now, ..*self };
        plan.undo_contradicted();
        plan
    }

    /// Returns the nodes that never come back with their data once the plan is accepted: none if it
    /// only ends an earlier one that was not carried out.
    pub fn given_up(&self) -> Vec<ReplicaId> {
        let mut lost: Vec<_> = self.lost.keys().copied().collect();
        if !self.goes_on_without_lost() {
            // Those that an earlier plan has not come to remove.
            let first = self.newest().remove(&FIRST_GROUP).filter(|_| !self.leaves_outdated());
            let members = first.map(|(_, copy)| copy.members()).unwrap_or_default();
            lost.retain(|node| self.was_given_up(*node) && members.contains(node));
        }
        lost
    }

    /// Returns true if an earlier plan has given a node up, and was carried out at least in part.
    pub fn was_given_up(&self, node: ReplicaId) -> bool {
        self.survivors.iter().any(|survey| survey.for_good.contains(&node))
    }

    /// Returns true if the plan does something that the lost nodes could contradict.
    fn goes_on_without_lost(&self) -> bool {
        let is_forced = self.decide().iter().any(|group| group.forced().is_some());
        // A survivor of the other plan that does not answer now may have acted on it.
        let is_refused = |node| self.survivors.iter().any(|survey| survey.refuses.contains(node));
        let is_unsure = self.ends_another() && !self.lost.keys().all(is_refused);
        is_forced || is_unsure || self.has_stranded() || self.replacement().is_some()
    }

    fn names(&self, node: ReplicaId) -> bool {
        self.lost.contains_key(&node) || self.survivors.iter().any(|survey| survey.node == node)
    }

    /// Returns the nodes that a survivor refuses once it has accepted the plan. Those of earlier
    /// plans stay among them, unless they are still members and nothing was carried out.
    pub fn refused_after(&self, survey: &Survey) -> Vec<ReplicaId> {
        let earlier = survey
            .refuses
            .iter()
            .copied()
            .filter(|node| !self.names(*node) || self.was_given_up(*node));
        Vec::from_iter(earlier.chain(self.given_up()).collect::<BTreeSet<_>>())
    }

    /// Returns true if survivors are left with a group that still needs the lost nodes, and cannot
    /// go on.
    pub fn leaves_outdated(&self) -> bool {
        let erased = self.replacement().map(|it| it.outdated).unwrap_or_default();
        self.decide().iter().any(|group| self.is_dead_end(group) && !erased.contains(&group.number))
    }

    /// Returns true if a group is outdated, and not because another one absorbs it.
    fn is_dead_end(&self, group: &Group) -> bool {
        let Fate::Outdated { by } = group.fate else { return false };
        let has_all = |(_, other): &(_, &Copy)| other.keys_left.covers(&group.keys);
        !(self.newest().get(&by).is_some_and(has_all) || self.is_absorbed_later(group))
    }

    /// Returns true if transactions may wait for keys that no group has any more.
    fn has_stranded(&self) -> bool {
        let mut copies = self.newest().into_values();
        copies.any(|(_, copy)| copy.unfinished > 0) && !self.keys_without_group().is_empty()
    }

    /// Returns true if some survivors refuse others, because of a plan that not all have accepted.
    fn ends_another(&self) -> bool {
        let refused = self.survivors.iter().flat_map(|survey| &survey.refuses);
        refused.into_iter().any(|node| self.survivors.iter().any(|survey| survey.node == *node))
    }

    /// Returns whether a node can accept the plan, given what it has now.
    ///
    /// # Errors
    /// A sentence that says what has changed since the plan was made.
    pub fn accept(&self, now: &Survey) -> Result<Acceptance, String> {
        let node = now.node;
        let Some(then) = self.survivors.iter().find(|survey| survey.node == node) else {
            return Err(format!("node {node} is not in the plan: it did not answer then"));
        };
        if now.accepted == self.id() {
            return Ok(Acceptance::Known);
        }
        if now.accepted != then.accepted || now.for_good != then.for_good {
            return Err(format!("node {node} has accepted another plan since this one was made"));
        }
        // It was not asked, and may have keys that seem lost.
        let nodes =
            |it: &Survey| it.copies.get(&FIRST_GROUP).map(Copy::members).unwrap_or_default();
        let before = nodes(then);
        if let Some(new) = nodes(now).iter().find(|it| !before.contains(it) && !self.names(**it)) {
            return Err(format!("node {new} has joined the cluster since the plan was made"));
        }
        for group in self.decide().iter().filter(|group| group.forced().is_some()) {
            let number = group.number;
            let [then, now] = [then, now].map(|survey| survey.copies.get(&number));
            match (then, now) {
                (None, None) => {}
                (Some(then), Some(now)) if now.is_unchanged(then) => {}
                (_, Some(now)) if now.is_led => {
                    return Err(format!("shard {number} has a leader again"));
                }
                _ => return Err(format!("shard {number} has changed on node {node}")),
            }
        }
        let mut lost = self.lost_keys();
        lost.extend(self.replacement().into_iter().flat_map(|it| it.groups).map(|(_, keys)| keys));
        for (number, copy) in &now.copies {
            let is_new = copy.is_led || then.copies.get(number).is_none_or(|it| !it.has_data);
            if is_new && lost.iter().any(|keys| keys.overlaps(&copy.keys)) {
                return Err(format!("shard {number} on node {node} has keys that seemed lost"));
            }
        }
        Ok(Acceptance::New)
    }

    /// Returns true if more keys are lost by now than the plan says, given what the survivors have.
    pub fn loses_more(&self, now: Vec<Survey>) -> bool {
        let said = self.keys_without_group();
        let lost = self.with(now).keys_without_group();
        lost.iter().any(|keys| !said.iter().any(|said| said.covers(keys)))
    }

    /// Returns what is still to come, given what the survivors have after the plan was carried out.
    pub fn waits_for(&self, now: &[Survey]) -> Option<String> {
        let forced = self.decide().iter().find_map(|group| {
            let (number, node) = (group.number, group.forced()?.node);
            let survey = now.iter().find(|survey| survey.node == node);
            match survey.and_then(|survey| survey.copies.get(&number)) {
                // The group before it has gone on with a merge.
                None if survey.is_some_and(|survey| survey.gone.contains_key(&number)) => None,
                Some(copy) if copy.is_led && copy.keys == copy.keys_left => None,
                _ => Some(format!("shard {number} has no leader yet")),
            }
        });
        forced.or_else(|| self.replacement()?.waits_for(now))
    }

    /// Returns a group that needs another plan, given what the survivors have after this one. It
    /// was split off by an entry that no survivor had applied, and has the lost nodes as members.
    pub fn leaves_over(&self, now: Vec<Survey>) -> Option<u64> {
        let (known, mut forced) = (self.newest(), self.decide());
        forced.retain(|group| group.forced().is_some() || self.is_absorbed_later(group));
        let next = self.with(now).decide();
        let is_new = |group: &Group| {
            group.forced().is_some()
                && !known.contains_key(&group.number)
                && forced.iter().any(|parent| parent.keys.contains(&group.keys.start))
        };
        next.into_iter().find(is_new).map(|group| group.number)
    }
}
