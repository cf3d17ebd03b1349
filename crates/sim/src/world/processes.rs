//! The processes of the nodes: they start, end, and are given up.

use super::clock::{MS, SECOND};
use super::judge::{Violation, log_has_lasted};
use super::machine::{End, Machine};
use super::node::{Host, Node, NodeInput, Order};
use super::run::{Event, World};
use super::trace::Who;

impl<N: Node> World<N> {
    /// The process ended itself.
    pub(super) fn stopped(&mut self, index: usize, reason: &str) {
        self.trace.line(self.now, Who::Node(index), || format!("= ends: {reason}"));
        if self.machines[index].is_rotten {
            return self.give_up(index, reason);
        }
        let Machine { is_write_bad, is_full, .. } = self.machines[index];
        if !is_write_bad && (!is_full || N::waits_for_space()) {
            let detail = format!("n{} ended without a fault of its disk: {reason}", index + 1);
            self.violation.get_or_insert(Violation::new("node", detail));
        }
        let micros = self.machines[index].random.below(SECOND);
        // It has completed all writes it could before it ended.
        self.machines[index].asked = None;
        self.end(index, End::Kill, micros);
    }

    /// Ends a process, and schedules its restart.
    pub(crate) fn end(&mut self, index: usize, end: End, micros: u64) {
        let now = self.now;
        let machine = &mut self.machines[index];
        if machine.node.is_none() {
            return;
        }
        self.totals.crashes += 1;
        self.trace.line(now, Who::Node(index), || format!("= {end:?}"));
        machine.end(end, now);
        self.queue.push(now.after(micros), Event::Start { node: index });
    }

    pub(crate) fn start(&mut self, index: usize) {
        let now = self.now;
        let machine = &mut self.machines[index];
        if machine.is_dead {
            return;
        }
        machine.set_wall(now);
        machine.life += 1;
        let host = Host {
            id: raft::ReplicaId(index as u64 + 1),
            founders: self.founders.clone(),
            disk: machine.shared_disk(),
            wall: machine.wall.clone(),
            seed: machine.random.next_u64(),
        };
        match N::open(&self.node_config, &host, machine.clock.shows(now)) {
            Ok(mut node) => {
                let mut judges = self.judges.iter_mut();
                let verdict = judges.try_for_each(|(group, judge)| match node.raft_in(*group) {
                    Some(raft) => judge.opened(index, raft, node.applied_in(*group)),
                    None => judge.opened_without(index),
                });
                let verdict = verdict.and(log_has_lasted(machine.log_durable, node.log_durable()));
                let was_rotten = std::mem::take(&mut machine.is_rotten);
                let scrubbed = if was_rotten { node.scrub() } else { Ok(()) };
                machine.node = Some(node);
                if let Err(damage) = scrubbed {
                    return self.give_up(index, &damage);
                }
                match verdict {
                    // No mark covers the last write, so rot there cannot be distinguished from a
                    // torn write.
                    Err(violation) if was_rotten => self.give_up(index, &violation.to_string()),
                    Err(violation) => {
                        self.violation.get_or_insert(violation);
                    }
                    Ok(()) => {
                        let (last, state) = {
                            let raft = self.machines[index].node.as_ref().map(Node::raft);
                            raft.map_or_else(Default::default, |raft| {
                                (raft.last(), raft.hard_state())
                            })
                        };
                        self.trace.line(now, Who::Node(index), || {
                            format!(
                                "= starts in term {} with a log up to {} of term {}",
                                state.term, last.index, last.term
                            )
                        });
                        if let Some(layout) = self.layout {
                            let (copies, zone) = (layout.copies, layout.zone_of(index));
                            self.order(index, Order::Place { started: now, copies, zone });
                        }
                        for group in self.groups_at(index) {
                            self.step_in(index, group, NodeInput::Wake);
                        }
                    }
                }
            }
            Err(error) if machine.is_rotten => self.give_up(index, &error),
            Err(error) if machine.is_stop_armed || machine.may_fail() => {
                self.trace.line(now, Who::Node(index), || format!("= does not start: {error}"));
                let machine = &mut self.machines[index];
                if machine.disk.is_stopped() {
                    machine.crash(now, None);
                } else {
                    machine.disk.heal();
                    machine.is_write_bad = false;
                }
                self.queue.push(now.after(500 * MS), Event::Start { node: index });
            }
            Err(error) => {
                let detail = format!("n{} does not open: {error}", index + 1);
                self.violation.get_or_insert(Violation::new("I-S5", detail));
            }
        }
    }

    /// Returns the groups of which a node has a replica, if it runs.
    pub(crate) fn groups_at(&self, index: usize) -> Vec<usize> {
        self.machines[index].node.as_ref().map(Node::groups_here).unwrap_or_default()
    }

    /// A node whose disk lost data must not send messages again.
    fn give_up(&mut self, index: usize, why: &str) {
        self.trace.line(self.now, Who::Node(index), || format!("= is given up: {why}"));
        self.totals.given_up += 1;
        self.sessions.iter().for_each(|session| session.forget(raft::ReplicaId(index as u64 + 1)));
        let machine = &mut self.machines[index];
        machine.is_dead = true;
        machine.node = None;
        machine.life += 1;
    }
}
