//! Injects faults: each kind has its own random stream and its own schedule.
//!
//! A fault that is not allowed now (a second disk may not rot before the first is replaced, say) is
//! skipped until its next turn.

use env::SeededRandom;
use raft::{Raft, Role};

use super::clock::{DRIFT_PPM_MAX, MS, SECOND, Time};
use super::cluster_node::TIME_GROUP;
use super::faults::Fault;
use super::judge::machine_of;
use super::machine::{End, Machine};
use super::network::NODES_MAX;
use super::node::{Node, NodeId, NodeInput};
use super::run::{Event, World, of_group};
use super::trace::Who;

/// How often the operator checks for nodes that were given up and need a replacement, in
/// microseconds.
const MEND_MICROS: u64 = SECOND;

/// Maximum number of voters after membership changes.
const VOTERS_MAX: usize = 7;

/// Draws the rate of a clock: microseconds counted in a second of the world.
pub(crate) fn draw_rate(random: &mut SeededRandom, intensity: u64) -> u64 {
    // An error of some ten millionths is normal and not a fault.
    let off = 50 + (DRIFT_PPM_MAX - 50) * intensity / 1000;
    SECOND - off + random.below(2 * off + 1)
}

impl<N: Node> World<N> {
    pub(crate) fn schedule_faults(&mut self) {
        for fault in self.intensities.present().iter() {
            self.schedule_fault(fault);
        }
        self.queue.push(Time(MEND_MICROS), Event::Mend);
    }

    fn schedule_fault(&mut self, fault: Fault) {
        let happens_by_itself =
            matches!(fault, Fault::Loss | Fault::Duplicate | Fault::Reorder | Fault::SlowDisk);
        if !happens_by_itself {
            let seconds = 21 - 20 * self.intensities.of(fault) / 1000;
            let after = 300 * MS + self.chances[fault as usize].below(seconds * SECOND);
            self.queue.push(self.now.after(after), Event::Fault(fault));
        }
    }

    pub(crate) fn fault(&mut self, fault: Fault) {
        if self.is_calm {
            return;
        }
        let mut random = self.chances[fault as usize].clone();
        self.make(fault, &mut random);
        self.chances[fault as usize] = random;
        self.schedule_fault(fault);
    }

    fn make(&mut self, fault: Fault, random: &mut SeededRandom) {
        let count = self.machines.len();
        let node = self.victim(random);
        let now = self.now;
        match fault {
            Fault::Loss | Fault::Duplicate | Fault::Reorder | Fault::SlowDisk => {}
            Fault::SlowLink => {
                self.network.slow_links(count, random);
                self.trace.line(now, Who::World, || "= some links are slow".to_owned());
            }
            Fault::Partition if self.cuts_groups && random.chance(800) => self.cut_group(random),
            Fault::Partition => {
                let what = self.network.partition(count, node, random);
                self.trace.line(now, Who::World, || format!("= partition: {what}"));
                self.queue.push(now.after(200 * MS + random.below(9 * SECOND)), Event::Heal);
            }
            Fault::Kill => self.end(node, End::Kill, random.below(3 * SECOND)),
            Fault::Power => {
                let within = random.below(12);
                if self.machines[node].node.is_some() && within > 4 {
                    self.machines[node].arm_stop(within - 4);
                } else {
                    self.end(node, End::Power, random.below(3 * SECOND));
                }
            }
            Fault::Blackout if self.zone_of(node).is_some() && random.chance(600) => {
                self.fail_zone_of(node, random)
            }
            Fault::Blackout => {
                for node in 0..count {
                    self.end(node, End::Power, random.below(2 * SECOND));
                }
            }
            Fault::Pause => {
                let until = now.after(random.below(4 * SECOND));
                self.machines[node].paused_until = until;
                self.trace.line(now, Who::Node(node), || format!("= stands still until {until}"));
            }
            Fault::Drift => {
                let rate = draw_rate(random, self.intensities.of(Fault::Drift));
                self.machines[node].clock.set_rate(now, rate);
            }
            Fault::WallJump => {
                // Ten years back to thirty forward, like a mistyped date.
                let year_ms = 365 * 24 * 3600 * 1000;
                let jump = random.below(40 * year_ms) as i64 - 10 * year_ms as i64;
                let is_small = random.chance(500);
                self.machines[node].wall_offset_ms = if is_small { jump >> 24 } else { jump };
            }
            Fault::BadWrite => {
                self.machines[node].arm_bad_write(random.below(5));
                self.trace.line(now, Who::Node(node), || "= a write will fail".to_owned());
            }
            Fault::FullDisk => {
                let (free_bytes, after) = (4096 * random.below(3), random.below(5 * SECOND));
                let copies_on_write = after.is_multiple_of(3);
                self.machines[node].fill_disk(free_bytes, copies_on_write);
                let also = if copies_on_write { ", and overwriting takes space" } else { "" };
                self.trace
                    .line(now, Who::Node(node), || format!("= its disk is nearly full{also}"));
                self.queue.push(now.after(after), Event::FreeDisk { node });
            }
            Fault::Rot => {
                if self.may_lose_a_disk() {
                    let bits = self.machines[node].rot();
                    self.trace
                        .line(now, Who::Node(node), || format!("= {bits} bits of its disk rot"));
                    if random.chance(500) {
                        self.end(node, End::Kill, random.below(SECOND));
                    } else {
                        // Until then it may read rotted data.
                        let life = self.machines[node].life;
                        let at = now.after(random.below(5 * SECOND));
                        self.queue.push(at, Event::Scrub { node, life });
                    }
                }
            }
            Fault::Membership if self.layout.is_some() && random.chance(400) => {
                self.operate(random)
            }
            // Nodes join, and the others give them copies.
            Fault::Membership if self.layout.is_some() && random.chance(500) => {
                self.change(0, random)
            }
            Fault::Membership => {
                let group = self.any_group(random);
                self.change(group, random);
            }
            Fault::Transfer => {
                let group = self.any_group(random);
                if random.chance(200) {
                    // A node starts an election on its own.
                    let id = raft::ReplicaId(node as u64 + 1);
                    return self.step_in(node, group, NodeInput::Transfer(id));
                }
                if let Some(leader) = self.leader(group) {
                    let to = raft::ReplicaId(random.below(count as u64) + 1);
                    self.trace.line(now, Who::Node(leader), || format!("-> transfer to n{to}"));
                    self.step_in(leader, group, NodeInput::Transfer(to));
                    if self.intensities.of(Fault::Partition) > 0 && random.chance(400) {
                        // The worst case for a lease: the old leader does not learn of the new one.
                        self.network.deafen(leader);
                        self.queue.push(now.after(random.below(5 * SECOND)), Event::Heal);
                    }
                }
            }
        }
    }

    /// Partitions one group, or the messages about the time and the support, while the nodes go on
    /// hearing each other.
    ///
    /// A quiet group is chosen if there is one, and its followers are woken. That is the worst case
    /// for a lease: they elect another leader, while their nodes go on supporting the old one.
    fn cut_group(&mut self, random: &mut SeededRandom) {
        let is_quiet = |group: &usize| {
            let node = self.leader(*group).and_then(|at| self.machines[at].node.as_ref());
            node.and_then(|node| node.raft_in(*group)).is_some_and(Raft::is_quiet)
        };
        let quiet: Vec<_> = self.judges.keys().copied().filter(is_quiet).collect();
        let group = match quiet.len() as u64 {
            _ if random.chance(150) => TIME_GROUP,
            0 => self.any_group(random),
            count => quiet[random.below(count) as usize],
        };
        let (count, now) = (self.machines.len(), self.now);
        let leader = self.leader(group);
        let one = leader.unwrap_or_else(|| self.victim(random));
        let what = self.network.partition(count, one, random);
        self.network.narrow(group);
        self.trace.line(now, Who::World, || {
            format!("= partition of the messages of one group{}: {what}", of_group(group))
        });
        self.queue.push(now.after(200 * MS + random.below(9 * SECOND)), Event::Heal);
        for node in (0..count).filter(|node| leader.is_some_and(|leader| leader != *node)) {
            if self.machines[node].paused_until <= now {
                self.step_in(node, group, NodeInput::Wake);
            }
        }
    }

    /// Draws the node for a fault. Half of the faults hit the leader, because most rules of the
    /// protocol exist to survive the loss of a leader.
    fn victim(&self, random: &mut SeededRandom) -> usize {
        let any = random.below(self.machines.len() as u64) as usize;
        let is_aimed = random.chance(500);
        self.leader(self.any_group(random)).filter(|_| is_aimed).unwrap_or(any)
    }

    fn any_group(&self, random: &mut SeededRandom) -> usize {
        let count = self.judges.len() as u64;
        let at = if count == 1 { 0 } else { random.below(count) as usize };
        self.judges.keys().nth(at).copied().unwrap_or(0)
    }

    /// Makes the power fail at some nodes that have just voted: a vote is lost most easily then,
    /// and there may be another candidate in that term.
    pub(crate) fn strike_after_vote(&mut self, node: usize) {
        let strength = self.intensities.of(Fault::Power);
        let random = &mut self.chances[Fault::Power as usize];
        if !self.is_calm && strength > 0 && random.chance(20 + strength / 5) {
            let at = self.now.after(random.below(5 * MS));
            let life = self.machines[node].life;
            self.queue.push(at, Event::Strike { node, life });
        }
    }

    /// Returns the running leader of a group with the newest term.
    pub(crate) fn leader(&self, group: usize) -> Option<usize> {
        let running = self.machines.iter().enumerate();
        let rafts =
            running.filter_map(|(at, machine)| Some((at, machine.node.as_ref()?.raft_in(group)?)));
        let leaders = rafts.filter(|(_, raft)| raft.role() == Role::Leader);
        leaders.max_by_key(|(_, raft)| raft.term()).map(|(at, _)| at)
    }

    /// A disk may be lost for good if the other nodes are a majority by themselves, in every
    /// configuration that is in force or may come into force.
    fn may_lose_a_disk(&self) -> bool {
        self.judges.keys().all(|group| self.may_lose_a_disk_of(*group))
    }

    fn may_lose_a_disk_of(&self, group: usize) -> bool {
        // All nodes have a replica of the first group, and only some of each other one.
        let config_at = |machine: &Machine<N>| {
            let node = machine.node.as_ref().filter(|_| !machine.is_rotten && !machine.is_dead);
            node.and_then(|node| Some(node.raft_in(group)?.current_config().1.clone()))
        };
        let leader = self.leader(group).and_then(|leader| config_at(&self.machines[leader]));
        let Some(members) = leader.map(|config| config.members()) else { return false };
        let is_member = |at: usize| group == 0 || members.iter().any(|id| machine_of(*id) == at);
        let machines = self.machines.iter().enumerate().filter(|(at, _)| is_member(*at));
        let mut configs = machines.map(|(_, machine)| config_at(machine));
        let Some(Some(first)) = configs.next() else { return false };
        let are_same = configs.all(|config| config.as_ref() == Some(&first));
        are_same && !first.is_joint() && first.voters.len() >= 3
    }

    /// Changes the membership at random. The protocol rejects invalid changes.
    fn change(&mut self, group: usize, random: &mut SeededRandom) {
        if self.machines.iter().any(|machine| machine.is_rotten) {
            // The other nodes have to be a majority without the rotten one.
            return;
        }
        let Some(leader) = self.leader(group) else { return };
        let Some(node) = self.machines[leader].node.as_ref() else { return };
        let Some(raft) = node.raft_in(group) else { return };
        let config = raft.current_config().1;
        if config.members().iter().any(|id| self.machines[machine_of(*id)].is_dead) {
            return;
        }
        // Every node keeps its replica of the first group, if there are others.
        let keeps_all = self.has_splits && group == 0;
        let (mut voters, mut learners) = (config.voters.clone(), config.learners.clone());
        let highest = config.highest_id;
        for _ in 0..1 + random.below(2) {
            match random.below(4) {
                0 => {
                    let new = self.new_member(group, &[&voters[..], &learners].concat(), highest);
                    learners.extend(new.filter(|id| !learners.contains(id)));
                }
                1 if !learners.is_empty() && voters.len() < VOTERS_MAX => {
                    voters.append(&mut learners);
                }
                2 if voters.len() > 1 => {
                    let id = voters.remove(random.below(voters.len() as u64) as usize);
                    if random.chance(400) || keeps_all {
                        learners.push(id);
                    }
                }
                3 if !learners.is_empty() && !keeps_all => {
                    learners.remove(random.below(learners.len() as u64) as usize);
                }
                _ => {}
            }
        }
        let rest = voters.split_off(voters.len().min(VOTERS_MAX));
        learners.extend(rest.into_iter().filter(|_| keeps_all));
        self.ask_for_change(group, leader, voters, learners);
    }

    fn ask_for_change(
        &mut self,
        group: usize,
        leader: usize,
        voters: Vec<NodeId>,
        learners: Vec<NodeId>,
    ) {
        let node_of = |ids: Vec<NodeId>| -> Vec<NodeId> {
            ids.into_iter().map(|id| raft::ReplicaId(machine_of(id) as u64 + 1)).collect()
        };
        let (voters, learners) = (node_of(voters), node_of(learners));
        self.trace.line(self.now, Who::Node(leader), || {
            format!("-> change to voters {} learners {}", ids(&voters), ids(&learners))
        });
        self.step_in(leader, group, NodeInput::Change { voters, learners });
    }

    /// Returns a node that can become a member of a group.
    fn new_member(&mut self, group: usize, members: &[NodeId], highest: NodeId) -> Option<NodeId> {
        if group == 0 || !self.has_splits {
            return self.new_node(highest);
        }
        // Nodes may come back to the other groups, where they get new replicas.
        let first = self.machines[self.leader(0)?].node.as_ref()?.raft().current_config().1;
        let is_member =
            |id: &NodeId| members.iter().any(|member| machine_of(*member) == machine_of(*id));
        first
            .members()
            .into_iter()
            .find(|id| !is_member(id) && !self.machines[machine_of(*id)].is_dead)
    }

    /// Returns a node that was never a member: an existing one, or a new machine.
    fn new_node(&mut self, highest: NodeId) -> Option<NodeId> {
        let count = self.machines.len();
        let waiting = (highest.0 as usize..count).find(|at| self.machines[*at].node.is_some());
        match waiting {
            Some(at) => Some(raft::ReplicaId(at as u64 + 1)),
            None if count < NODES_MAX => {
                let id = self.add_machine();
                self.start(count);
                Some(id)
            }
            None => None,
        }
    }

    /// Acts as the operator: replaces nodes that were given up.
    pub(crate) fn mend(&mut self) {
        self.queue.push(self.now.after(MEND_MICROS), Event::Mend);
        let is_left_to_nodes = |group: &usize| self.layout.is_some() && *group != 0;
        let groups: Vec<_> =
            self.judges.keys().copied().filter(|it| !is_left_to_nodes(it)).collect();
        groups.into_iter().for_each(|group| self.mend_group(group));
    }

    fn mend_group(&mut self, group: usize) {
        let Some(leader) = self.leader(group) else { return };
        let Some(node) = self.machines[leader].node.as_ref() else { return };
        let Some(raft) = node.raft_in(group) else { return };
        let config = raft.current_config().1.clone();
        let lives = |id: &NodeId| !self.machines[machine_of(*id)].is_dead;
        if config.is_joint() || config.members().iter().all(lives) {
            return;
        }
        let mut voters: Vec<_> = config.voters.iter().copied().filter(lives).collect();
        let mut learners: Vec<_> = config.learners.iter().copied().filter(lives).collect();
        let round = self.now.0 / MEND_MICROS;
        if learners.is_empty() {
            // Added as a learner first, so that it can catch up. The dead node is removed when this
            // one votes, or at once if there is no other.
            learners.extend(self.new_member(group, &config.members(), config.highest_id));
            if !learners.is_empty() || !self.has_splits {
                voters = config.voters.clone();
            }
        } else if !round.is_multiple_of(4) {
            voters.append(&mut learners);
        }
        self.ask_for_change(group, leader, voters, learners);
    }
}

fn ids(ids: &[NodeId]) -> String {
    let ids: Vec<_> = ids.iter().map(|id| format!("n{id}")).collect();
    if ids.is_empty() { "none".to_owned() } else { ids.join(" ") }
}
