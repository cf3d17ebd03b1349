//! Worlds whose nodes place their groups themselves: what an operator does there, and the check
//! that the placement comes to rest.
//!
//! ```text
//!   faults, splits, merges, joins, deaths, drains, moves ─► calm ─► clients end ─► rest
//! ```
//!
//! At rest each group has three or five voters and no learner, on nodes that are members, alive
//! and not drained, and as evenly in the zones as those nodes allow. No other node has a replica of
//! it, and neither members nor leaders change any more.
//! The check reads the configurations of the groups, not the plans of the nodes.
//!
//! In some worlds a link then breaks for good, and a node is drained. All of that has to hold
//! again, with leaders that reach all their replicas.

use std::collections::BTreeSet;
use std::fmt;

use env::SeededRandom;
use raft::{Config, LogIndex, ReplicaId, Term};

use super::clock::SECOND;
use super::faults::stream;
use super::judge::{Verdict, Violation, machine_of};
use super::machine::End;
use super::node::{Node, NodeId, Order};
use super::run::{World, of_group};
use super::trace::Who;

/// Time without a change that counts as rest: longer than a busy node waits before it gives work
/// away.
const REST_MICROS: u64 = 6 * SECOND;

/// Time in which the placement has to come to rest. Each leader moves one group at a time.
const PLACED_MICROS: u64 = 120 * SECOND;

/// The longest outage of a zone: long enough for moves to begin and end without it.
const ZONE_DOWN_MICROS: u64 = 15 * SECOND;

/// The copies and zones of a world.
#[derive(Debug, Clone, Copy)]
pub(super) struct Layout {
    pub(super) copies: usize,
    /// The number of zones, and the seed that gives each machine one. Their sizes differ.
    zones: Option<(u64, u64)>,
    /// The operator moves copies. These stay where they are put, so their zones are not checked.
    has_moves: bool,
    /// The seed that chooses a link to break at the end.
    last_link: Option<u64>,
}

impl Layout {
    pub(super) fn draw(seed: u64) -> Layout {
        // In this stream, the seeds that tests keep have the layout with which they failed.
        let mut random = stream(seed, 100_079);
        let copies = if random.chance(250) { 5 } else { 3 };
        let zones = random.chance(500).then(|| (2 + random.below(3), random.next_u64()));
        let has_moves = zones.is_none() || random.chance(250);
        Layout {
            copies,
            zones,
            has_moves,
            last_link: random.chance(330).then(|| random.next_u64()),
        }
    }

    pub(super) fn zone_of(self, machine: usize) -> Option<u64> {
        self.zones.map(|(zones, seed)| SeededRandom::new(seed ^ machine as u64).below(zones))
    }

    /// Returns a usable machine without a copy whose zone has at least two fewer than another.
    fn in_thin_zone(self, voters: &BTreeSet<usize>, usable: &BTreeSet<usize>) -> Option<usize> {
        let copies_beside =
            |at: &usize| voters.iter().filter(|it| self.zone_of(**it) == self.zone_of(*at)).count();
        let most = voters.iter().map(copies_beside).max()?;
        usable.difference(voters).copied().find(|at| copies_beside(at) + 2 <= most)
    }
}

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} copies of their groups", self.copies)?;
        self.zones.map_or(Ok(()), |(zones, _)| write!(f, " in {zones} zones"))
    }
}

impl<N: Node> World<N> {
    pub(super) fn order(&mut self, index: usize, order: Order) {
        let machine = &mut self.machines[index];
        let local = machine.clock.shows(self.now);
        if let Some(node) = machine.node.as_mut() {
            node.order(local, order);
        }
    }

    pub(super) fn zone_of(&self, machine: usize) -> Option<u64> {
        self.layout?.zone_of(machine)
    }

    /// Has the power fail at all machines in the zone of one. They come back at about one time.
    pub(super) fn fail_zone_of(&mut self, one: usize, random: &mut SeededRandom) {
        self.trace.line(self.now, Who::Node(one), || "= its zone fails".to_owned());
        let down = random.below(ZONE_DOWN_MICROS);
        for at in 0..self.machines.len() {
            if self.zone_of(at) == self.zone_of(one) {
                self.end(at, End::Power, down + random.below(SECOND));
            }
        }
    }

    /// Has some node be drained, or some copy move.
    pub(super) fn operate(&mut self, random: &mut SeededRandom) {
        let count = self.machines.len() as u64;
        let (at, node) = (random.below(count) as usize, ReplicaId(1 + random.below(count)));
        let order = match random.chance(250) {
            true => Order::Drain(node),
            false if self.layout.is_some_and(|layout| !layout.has_moves) => return,
            false => Order::Move { to: node, seed: random.next_u64() },
        };
        self.trace.line(self.now, Who::Node(at), || format!("-> {order:?}"));
        self.order(at, order);
    }

    /// Checks that the placement comes to rest, in some worlds also with a broken link.
    pub(super) fn judge_placement(&mut self, layout: Layout) -> Verdict {
        self.come_to_rest(layout, &[])?;
        let mut usable = Vec::from_iter(self.usable());
        // Two voters are no majority without their link.
        let can_go_on =
            usable.len() >= 3 && self.config_of(0).is_some_and(|it| it.voters.len() > 2);
        let Some(seed) = layout.last_link.filter(|_| can_go_on) else { return Ok(()) };
        let (mut random, has_spare) = (SeededRandom::new(seed), usable.len() > layout.copies);
        let [one, other, third] =
            [(); 3].map(|()| usable.swap_remove(random.below(usable.len() as u64) as usize));
        for (from, to) in
            [(one, other), (other, one)].into_iter().take(1 + random.below(2) as usize)
        {
            self.trace
                .line(self.now, Who::Node(from), || format!("= its link to n{} breaks", to + 1));
            self.network.cut(from, to);
        }
        if has_spare {
            self.order(third, Order::Drain(ReplicaId(third as u64 + 1)));
        }
        self.come_to_rest(layout, &[one, other])?;
        self.network.heal();
        self.come_to_rest(layout, &[])
    }

    /// Runs until the groups are where they belong, and stay there. `ends` have a broken link.
    fn come_to_rest(&mut self, layout: Layout, ends: &[usize]) -> Verdict {
        let until = self.now.after(PLACED_MICROS);
        loop {
            (0..self.machines.len()).for_each(|index| self.order(index, Order::Rest));
            let before = self.last_changes();
            self.run_until(self.now.after(REST_MICROS))?;
            let moving = self.last_changes().into_iter().find(|now| !before.contains(now));
            let moving = moving.map(|(group, _)| format!("changes go on{}", of_group(group)));
            match self.misplaced(layout).or_else(|| self.led_by(ends)).or(moving) {
                None => return Ok(()),
                Some(what) if self.now >= until => return Err(Violation::new("placement", what)),
                Some(_) => {}
            }
        }
    }

    /// Returns the term of each group, and the entry with its members.
    fn last_changes(&self) -> Vec<(usize, Option<(Term, LogIndex)>)> {
        let of = |group: usize| {
            let raft = self.machines[self.leader(group)?].node.as_ref()?.raft_in(group)?;
            Some((raft.term(), raft.current_config().0))
        };
        self.judges.keys().map(|group| (*group, of(*group))).collect()
    }

    fn config_of(&self, group: usize) -> Option<&Config> {
        let node = self.machines[self.leader(group)?].node.as_ref()?;
        Some(node.raft_in(group)?.current_config().1)
    }

    /// Returns the members that run and are not drained.
    fn usable(&self) -> BTreeSet<usize> {
        let mut members = self.config_of(0).map(|it| machines(&it.members())).unwrap_or_default();
        members.retain(|at| self.machines[*at].node.as_ref().is_some_and(|it| !it.is_drained()));
        members
    }

    /// Describes a group that one of some machines leads, although another could.
    fn led_by(&self, ends: &[usize]) -> Option<String> {
        let usable = self.usable();
        self.judges.keys().find_map(|group| {
            let leader = self.leader(*group).filter(|leader| ends.contains(leader))?;
            let voters = machines(&self.config_of(*group)?.voters);
            let has_heir = voters.intersection(&usable).any(|at| !ends.contains(at));
            has_heir
                .then(|| format!("n{} leads with a broken link{}", leader + 1, of_group(*group)))
        })
    }

    /// Describes a group that is not where it belongs.
    fn misplaced(&self, layout: Layout) -> Option<String> {
        let Some(first) = self.config_of(0) else { return Some("there is no leader".into()) };
        let members = machines(&first.members());
        let node = |at: usize| self.machines[at].node.as_ref();
        let usable = self.usable();
        for group in self.judges.keys().copied().filter(|group| *group != 0) {
            let of = of_group(group);
            let Some(config) = self.config_of(group) else { return Some(format!("no leader{of}")) };
            let (voters, learners) = (machines(&config.voters), machines(&config.learners));
            let is_right = match members.len() <= layout.copies {
                true => {
                    [&voters, &learners] == [&machines(&first.voters), &machines(&first.learners)]
                }
                // The operator is told to add a node.
                false if usable.len() < layout.copies => true,
                false => {
                    voters.len() == layout.copies
                        && voters.is_subset(&usable)
                        && learners.is_empty()
                }
            };
            if !is_right || config.is_joint() {
                let (voters, learners, usable) = (shown(&voters), shown(&learners), shown(&usable));
                return Some(format!("voters {voters}, learners {learners}, usable {usable}{of}"));
            }
            let has_choice = usable.len() > layout.copies && !layout.has_moves;
            if let Some(at) = layout.in_thin_zone(&voters, &usable).filter(|_| has_choice) {
                let zones: Vec<_> = voters.iter().filter_map(|it| layout.zone_of(*it)).collect();
                let (voters, node) = (shown(&voters), at + 1);
                return Some(format!("voters {voters} in zones {zones:?} leave n{node} out{of}"));
            }
        }
        members.into_iter().find_map(|at| {
            let is_member = |config: &Config| machines(&config.members()).contains(&at);
            // No node could tell a replica without data that its group was absorbed.
            let has_data =
                |group: &usize| node(at).is_some_and(|it| it.applied_in(*group).index.0 > 0);
            let groups = self.groups_at(at).into_iter();
            let groups =
                groups.filter(|group| has_data(group) || !self.owners.has_absorbed(*group));
            let mut left = groups.filter(|group| !self.config_of(*group).is_some_and(is_member));
            Some(format!("n{} keeps a replica that it has lost{}", at + 1, of_group(left.next()?)))
        })
    }
}

fn machines(ids: &[NodeId]) -> BTreeSet<usize> {
    ids.iter().map(|id| machine_of(*id)).collect()
}

fn shown(machines: &BTreeSet<usize>) -> String {
    format!("{:?}", machines.iter().map(|at| at + 1).collect::<Vec<_>>())
}
