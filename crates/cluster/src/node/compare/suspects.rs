//! Nodes with a wrong replica or a damaged table are taken out, once they can be spared.
//!
//! Such a node ends for good, and another one with a new id takes its place. A mistake that
//! concerned several nodes must not erase them all. So the leader of the first group decides, and
//! needs two reports with nothing else going on in between: the same leader, the same members, all
//! of them there, and no other suspect. And each shard of the node must have a majority without it.
//! A node that has met a damaged table reports itself.
//!
//! A new copy repeats that of its leader, right or wrong, and can then outvote the last sound one.
//! So while a difference lasts, a report counts only if the first one has named the same node.

use std::collections::{BTreeMap, BTreeSet};

use raft::{Config, LogIndex, ReplicaId, Role, Term, Ticks};

use super::DOUBT_SHARE;
use super::messages::{encode_differs, encode_leave};
use crate::ids::node_of;
use crate::node::{Node, Output, TIME};
use crate::options::FIRST_GROUP;
use crate::replica::Replica;

/// Maximum number of entries that a node may lack while another one is taken out.
const LAG_MAX: u64 = 256;

/// Time for which a report of damage counts, in election timeouts: several more come in it.
const DAMAGE_TIMEOUTS: u64 = 40;

/// Takes the place of a group in the report of a node that has a damaged file.
pub const DAMAGED: u64 = 0;

/// What a node has reported, and what was reported to it.
#[derive(Default)]
pub(in crate::node) struct Suspects {
    current: Option<Suspect>,
    /// The damage that this node has reported.
    damage: Option<String>,
    /// When nodes have last reported damage to this one.
    damaged: BTreeMap<ReplicaId, Ticks>,
    /// What was reported to this node: by group, the node with the wrong replica, and when.
    reports: BTreeMap<u64, (Option<ReplicaId>, Ticks)>,
}

/// A node that was reported to the leader of the first group.
struct Suspect {
    node: ReplicaId,
    /// The term, and the index of the configuration.
    at: (Term, LogIndex),
    since: Ticks,
    /// Another group than the first would have no majority without it.
    is_needed: bool,
}

/// The side of each node.
impl Node {
    /// Asks for this node to be taken out, because a read has met a damaged file. Call it
    /// every few seconds from then on: the node goes on until it can be spared.
    pub fn report_damage(&mut self, now: Ticks, what: &str, out: &mut Vec<Output>) {
        self.now = self.now.max(now);
        self.suspects.damage = Some(what.to_string());
        self.report(Some(self.options.id), DAMAGED, out);
    }

    /// Reports a difference to the leader of the first group, with the node that has the wrong
    /// replica, if that is known. The other voters get it, too: one of them leads next. A
    /// difference goes to all nodes, because each must know what was first said of it.
    pub(super) fn report(&mut self, node: Option<ReplicaId>, group: u64, out: &mut Vec<Output>) {
        let Some(first) = self.replica(FIRST_GROUP) else { return };
        let Config { voters, learners, .. } = first.config();
        let learners = learners.iter().filter(|_| group != DAMAGED);
        let mut all =
            BTreeSet::from_iter(voters.iter().chain(learners).copied().chain(first.leader()));
        all.remove(&self.options.id);
        let was_undecided = self.is_undecided(group);
        self.take_report(node, group, out);
        let verdicts = match self.is_undecided(group) {
            false => &[node][..],
            // Those that know the first verdict need this one. Others must not begin with it.
            true if node.is_some() && !was_undecided => &[None, node],
            true => &[None],
        };
        for bytes in verdicts.iter().map(|node| encode_differs(*node, group)) {
            out.extend(all.iter().map(|to| Output::send(TIME, *to, bytes.clone())));
        }
    }

    /// Returns the report on a group, unless it is old or names a node that has left.
    fn report_on(&self, group: u64) -> Option<(Option<ReplicaId>, Ticks)> {
        let (node, at) = *self.suspects.reports.get(&group)?;
        let is_member =
            |it| self.replica(FIRST_GROUP).is_some_and(|first| first.config().contains(it));
        let is_recent = at.after(2 * self.comparison.every) > self.now;
        (is_recent && node.is_none_or(is_member)).then_some((node, at))
    }

    /// Returns true if the replicas of a group differ, and it is unknown which one is right.
    fn is_undecided(&self, group: u64) -> bool {
        self.report_on(group).is_some_and(|(node, _)| node.is_none())
    }

    /// Has the report on a group hold for another one, which gets keys of it.
    pub(in crate::node) fn pass_report_on(&mut self, from: u64, to: u64) {
        let Some((node, at)) = self.report_on(from) else { return };
        let (other, other_at) = self.report_on(to).unwrap_or((node, at));
        self.suspects.reports.insert(to, (node.filter(|_| other == node), at.max(other_at)));
    }

    /// Ends this node for good, because one of its replicas is wrong.
    pub(super) fn leave(&mut self, group: u64) {
        // The leader may have joined since the difference was found.
        if self.is_undecided(group) {
            return;
        }
        self.is_damaged = true;
        let differs = || {
            format!(
                "its copy of shard {group} differs from those of most other nodes, and no checksum \
                 shows it"
            )
        };
        self.fail(
            self.suspects.damage.clone().filter(|_| group == DAMAGED).unwrap_or_else(differs),
        );
    }
}

/// The side of the leader of the first group.
impl Node {
    /// Returns the groups whose replicas differ, and the node with the wrong one, if it is known.
    /// Only the leader of the first group answers.
    pub fn differences(&self) -> impl Iterator<Item = (u64, Option<ReplicaId>)> {
        // The next round has either found the difference again by then, or not.
        let kept = self.comparison.every + self.comparison.every / 4;
        let first = self.replica(FIRST_GROUP).filter(|first| first.role() == Role::Leader);
        let is_member = move |node: &ReplicaId| first.is_some_and(|it| it.config().contains(*node));
        let reports = self.suspects.reports.iter().filter(move |(_, (node, at))| {
            first.is_some() && at.after(kept) > self.now && node.as_ref().is_none_or(is_member)
        });
        let damaged = self.damaged().filter(is_member).map(|node| (DAMAGED, Some(node)));
        reports.map(|(group, (node, _))| (*group, *node)).chain(damaged)
    }

    /// Asks whether other groups than the first need the node that is about to be taken out, if
    /// there is one. This node has no replicas of most of them, so its driver has to do this often.
    pub fn weigh_suspect(&mut self, is_needed: impl FnOnce(ReplicaId) -> bool) {
        if let Some(suspect) = &mut self.suspects.current {
            suspect.is_needed = is_needed(suspect.node);
        }
    }

    /// Returns the nodes that have reported damage lately.
    fn damaged(&self) -> impl Iterator<Item = ReplicaId> {
        let lasts = DAMAGE_TIMEOUTS * self.options.raft.election_timeout_ticks;
        let reports = self.suspects.damaged.iter();
        reports.filter(move |(_, at)| at.after(lasts) > self.now).map(|(node, _)| *node)
    }

    pub(super) fn take_report(
        &mut self,
        node: Option<ReplicaId>,
        group: u64,
        out: &mut Vec<Output>,
    ) {
        if let (Some(node), DAMAGED) = (node, group) {
            self.suspects.damaged.insert(node, self.now);
            return self.suspect(node, group, out);
        }
        let (now, every) = (self.now, self.comparison.every);
        self.suspects.reports.retain(|_, (_, at)| at.after(2 * every) > now);
        let named = match self.report_on(group) {
            // A report without a node, as when an answer is missing, contradicts none.
            Some((first, _)) => first.filter(|first| node.is_none_or(|node| node == *first)),
            None => node,
        };
        self.suspects.reports.insert(group, (named, now));
        if let Some(node) = node.and(named) {
            self.suspect(node, group, out);
        }
    }

    /// Takes out a node with a wrong replica, if it is the second report and the node can be
    /// spared.
    fn suspect(&mut self, node: ReplicaId, group: u64, out: &mut Vec<Output>) {
        let Some(first) = self.replicas.get(&FIRST_GROUP).filter(|first| first.is_ready()) else {
            return;
        };
        let at = (first.term(), first.raft().current_config().0);
        let pause = self.comparison.every / DOUBT_SHARE;
        let mut is_spared = self.can_spare(first, node);
        // After that, what was reported has gone away.
        let lasts = 2 * pause + DAMAGE_TIMEOUTS * self.options.raft.election_timeout_ticks;
        self.suspects.current.take_if(|known| known.since.after(lasts) <= self.now);
        match &mut self.suspects.current {
            Some(known) if known.node == node && known.at == at => {
                // Another group may have reported it just now.
                if known.since.after(pause / 2) > self.now {
                    return;
                }
                known.since = self.now;
                is_spared &= !known.is_needed;
            }
            Some(known) if known.node != node && known.since.after(2 * pause) > self.now => return,
            suspect => {
                *suspect = Some(Suspect { node, at, since: self.now, is_needed: false });
                return;
            }
        }
        if !is_spared {
            out.push(Output::Trace(format!("node {node} differs, and cannot be spared now")));
        } else if node == self.options.id {
            self.leave(group);
        } else {
            out.push(Output::send(TIME, node, encode_leave(group)));
        }
    }

    /// Returns true if all other nodes are there, and go on without this one.
    fn can_spare(&self, first: &Replica, node: ReplicaId) -> bool {
        let config = first.raft().current_config().1;
        let needed = first.raft().caught_up_at(LAG_MAX, self.now);
        let mut others = first.raft().others().filter(|other| node_of(other.id) != node);
        // The successor would get its data from that one, which could end it as well.
        !self.damaged().any(|other| other != node && config.contains(other))
            && !config.is_joint()
            && config.voters.iter().filter(|it| **it != node).count() >= 2
            && others.all(|other| self.is_there(first, &other) && other.matched >= needed)
    }
}
