//! Periodic checks of the world: the internal invariants of each node, leases, and liveness.

use raft::Role;

use super::clock::{MS, SECOND, Time};
use super::judge::{Judge, Verdict, Violation, has_quorum, machine_of};
use super::machine::Machine;
use super::network::NODES_MAX;
use super::node::{Node, NodeId, NodeInput};
use super::run::{Event, World, of_group};
use super::trace::Who;

/// Interval of the checks of all nodes, in microseconds.
pub(super) const WATCH_MICROS: u64 = 500 * MS;

/// A leader that has received nothing from a quorum for this long, at this many checks in a row,
/// should have stepped down. The repetition is needed after a quiet phase or a pause, because a
/// leader starts to listen only then.
const LONELY_MICROS: u64 = 3 * SECOND / 2;
const LONELY_LOOKS: u32 = 8;

/// Number of looks after which quiet groups are woken again whose nodes are not all there.
const WAKE_LOOKS: u64 = 10;

/// Time that a new group has to elect a leader and to bring its data to all members.
const NEW_MICROS: u64 = 10 * SECOND;

impl<N: Node> World<N> {
    /// After the faults: each group has a leader, each client an answer, and each member the whole
    /// log.
    pub(super) fn judge_life(&mut self, done: &[u64], calm_since: Time) -> Verdict {
        for (index, (session, before)) in self.sessions.iter().zip(done).enumerate() {
            let is_answered = session.done() > *before || session.has_ended();
            if !is_answered {
                let detail = format!("client {} got no answer since {calm_since}", index + 1);
                return Err(Violation::new("life", detail));
            }
        }
        let is_old = |judge: &Judge| {
            judge.began_at == Time(0) || judge.began_at.after(NEW_MICROS) < self.now
        };
        let mut groups = self.judges.iter().filter(|(_, judge)| is_old(judge));
        groups.try_for_each(|(group, _)| self.judge_life_of(*group))
    }

    fn judge_life_of(&self, group: usize) -> Verdict {
        let Some(leader) = self.leader(group) else {
            let of = of_group(group);
            let detail = format!("there is no leader after the faults{of}");
            return Err(Violation::new("life", detail));
        };
        let raft_at = |machine: &Machine<N>| machine.node.as_ref()?.raft_in(group).cloned();
        let raft = raft_at(&self.machines[leader]).expect("the leader runs");
        // The latest entries may still be on their way.
        let committed = raft.commit_index().0.saturating_sub(100);
        for id in raft.current_config().1.members() {
            let machine = &self.machines[machine_of(id)];
            let node = machine.node.as_ref().filter(|node| node.raft_in(group).is_some());
            let applied = node.map(|node| node.applied_in(group).index.0);
            if !machine.is_dead && applied.is_none_or(|applied| applied < committed) {
                let of = of_group(group);
                let detail = format!("n{id} has applied {applied:?} of {committed}{of}");
                return Err(Violation::new("life", detail));
            }
        }
        Ok(())
    }

    pub(super) fn judge_step(&mut self, index: usize) -> Verdict {
        let (nodes, now) = (self.machines.len(), self.now);
        let Some(node) = self.machines[index].node.as_mut() else { return Ok(()) };
        let changed = node.take_changed();
        let keys = changed.iter().filter_map(|group| Some((*group, node.keys_in(*group)?)));
        for group in self.owners.note(keys)? {
            self.judges.remove(&group);
            self.trace.line(now, Who::World, || format!("= group {group} was absorbed"));
        }
        for group in changed {
            if self.owners.has_absorbed(group) {
                continue;
            }
            let Some(node) = self.machines[index].node.as_ref() else { return Ok(()) };
            let Some(raft) = node.raft_in(group) else { continue };
            let judge = self.judges.entry(group).or_insert_with(|| {
                Judge::of_split(nodes, now, raft.base(), raft.current_config().1)
            });
            let had = judge.elections;
            judge.stepped(index, raft, node.applied_in(group))?;
            if judge.elections > had {
                let term = raft.term();
                let of = of_group(group);
                self.trace
                    .line(self.now, Who::Node(index), || format!("= leads in term {term}{of}"));
            }
            self.judge_leases(index, group)?;
        }
        Ok(())
    }

    /// I-R6: at most one node has a lease that is valid now by its own clock. A paused node counts,
    /// because it does not notice the pause.
    fn judge_leases(&self, index: usize, group: usize) -> Verdict {
        let holds = |machine: &Machine<N>| {
            let until = machine.node.as_ref().and_then(|node| node.lease_in(group));
            until.is_some_and(|until| machine.clock.shows(self.now).0 < until.0)
        };
        if !holds(&self.machines[index]) {
            return Ok(());
        }
        let others = self.machines.iter().enumerate().filter(|(at, _)| *at != index);
        match others.into_iter().find(|(_, machine)| holds(machine)) {
            None => Ok(()),
            Some((at, _)) => {
                let detail = format!("n{} and n{} have leases", index + 1, at + 1);
                Err(Violation::new("I-R6", detail))
            }
        }
    }

    /// Node-level liveness: wakes replicas that are quiet although their leader is gone. Also
    /// checks the internal invariants of each node.
    pub(super) fn watch(&mut self) {
        self.queue.push(self.now.after(WATCH_MICROS), Event::Watch);
        for index in 0..self.machines.len() {
            let Some(node) = self.machines[index].node.as_ref() else { continue };
            if let Err(error) = node.check() {
                self.violation.get_or_insert(Violation::new("node", error));
            }
            let groups = node.groups_here();
            let is_lonely = groups.iter().any(|group| self.leads_nobody(index, *group));
            let machine = &mut self.machines[index];
            machine.lonely = if is_lonely { machine.lonely + 1 } else { 0 };
            if machine.lonely >= LONELY_LOOKS {
                let detail = format!("n{} leads and hears no quorum", index + 1);
                self.violation.get_or_insert(Violation::new("life", detail));
            }
            self.look_for_others(index, &groups);
        }
    }

    /// Wakes quiet replicas as the driver of a node does: once if one of their nodes is gone, has
    /// started again or is back, and now and then; and at each look if it is that of the leader.
    fn look_for_others(&mut self, index: usize, groups: &[usize]) {
        let meets = |(other, machine): (usize, &Machine<N>)| {
            let runs = machine.node.is_some() && machine.paused_until <= self.now;
            (other == index || runs && self.network.hears(index, other)).then_some(machine.life)
        };
        let mut met = [None; NODES_MAX];
        for (known, machine) in met.iter_mut().zip(self.machines.iter().enumerate()) {
            *known = meets(machine);
        }
        let before = std::mem::replace(&mut self.machines[index].met, met);
        let for_all = (self.now.0 / WATCH_MICROS).is_multiple_of(WAKE_LOOKS);
        for group in groups {
            let raft = self.machines[index].node.as_ref().and_then(|node| node.raft_in(*group));
            let Some(raft) = raft.filter(|raft| raft.is_quiet()) else { continue };
            let is_silent = |id: NodeId| met[machine_of(id)].is_none();
            let has_changed = |id: NodeId| met[machine_of(id)] != before[machine_of(id)];
            let is_led = raft.role() == Role::Leader;
            let wakes = !is_led && raft.leader().is_none_or(is_silent)
                || for_all && raft.misses_one()
                || raft
                    .current_config()
                    .1
                    .members()
                    .into_iter()
                    .any(|id| has_changed(id) || for_all && is_silent(id));
            if wakes {
                self.step_in(index, *group, NodeInput::Wake);
            }
        }
    }

    /// Returns true if a node leads without a quorum for long, and could know it (thesis §6.2:
    /// clients would wait for it in vain).
    fn leads_nobody(&self, index: usize, group: usize) -> bool {
        let machine = &self.machines[index];
        let raft = machine.node.as_ref().and_then(|node| node.raft_in(group));
        let Some(raft) = raft.filter(|raft| raft.role() == Role::Leader) else { return false };
        let hears = |id: NodeId| {
            id == raft.id() || machine.heard[machine_of(id)].after(LONELY_MICROS) > self.now
        };
        let is_awake = machine.paused_until <= self.now && !raft.is_quiet();
        is_awake && !has_quorum(raft.current_config().1, hears)
    }
}
