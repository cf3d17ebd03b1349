//! Quiet shards: they are woken when one of their nodes is gone, or back ([`crate::presence`]).
//!
//! ```text
//!   in each interval of heartbeats at most WOKEN_AT_ONCE, in this order:
//!     followers of that node     they elect another leader
//!     leaders                    their heartbeats wake the others
//!     other followers            unless they have heard of their group meanwhile
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use cluster::{Input, Replica, node_of};
use placement::{ANNOUNCED, NodeId};
use raft::{Raft, ReplicaId, Role, Ticks};

use super::Driver;
use crate::presence;

/// Interval at which quiet shards are woken while a node is silent that does not lead them. Their
/// leader hears it, or another one would lead: this is for what two nodes know differently. Also
/// while a leader misses a replica, whose node may have got none of its messages.
const WAKE_AGAIN_TICKS: u64 = 5000;

/// The same for each shard, if that is longer.
const WAKE_AGAIN_TICKS_EACH: u64 = 5;

/// Replicas that are woken in one interval of heartbeats. Until they are quiet again, each costs
/// the thread some messages in every such interval.
const WOKEN_AT_ONCE: usize = 100;

/// Why a replica is woken; the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Why {
    LacksLeader,
    Leads,
    Follows,
}

/// The quiet replicas that are to be woken.
#[derive(Default)]
pub(super) struct Wakes {
    /// A follower that has heard of its group after that time is left alone.
    waiting: BTreeMap<(Why, u64), Ticks>,
    /// Some wait because a node has connected, and not only because one is silent.
    has_connected: bool,
    /// How many were woken in this interval of heartbeats.
    woken: usize,
    /// The nodes that were not heard of late.
    silent: Vec<NodeId>,
    /// When all quiet shards with those were last looked for, and those that they lead.
    all_at: Ticks,
    led_at: Ticks,
}

impl Wakes {
    /// Returns the groups to wake now. `heard_at` is `None` for one that is not quiet any more.
    fn take(&mut self, heard_at: impl Fn(u64) -> Option<Ticks>) -> Vec<u64> {
        let mut groups = Vec::new();
        while self.woken < WOKEN_AT_ONCE
            && let Some(((why, group), since)) = self.waiting.pop_first()
        {
            if heard_at(group).is_some_and(|heard| why != Why::Follows || heard <= since) {
                self.woken += 1;
                groups.push(group);
            }
        }
        groups
    }
}

impl Driver {
    /// Tells the other nodes that this one is there, and has quiet shards wait for heartbeats again
    /// if one of their nodes is not.
    pub(super) fn look_for_others(&mut self, now: Ticks) {
        let others = self.presence.take_untold(now);
        if others.is_empty() {
            return;
        }
        for other in others {
            self.outgoing.send(other, ANNOUNCED, Bytes::from_static(presence::HERE));
        }
        let silent = self.presence.silent(now);
        self.placer.set_silent(silent.clone());
        let before = std::mem::replace(&mut self.wakes.silent, silent.clone());
        self.wakes.has_connected &= !self.wakes.waiting.is_empty();
        if before.iter().any(|node| !silent.contains(node)) {
            if silent.is_empty() && !self.wakes.has_connected {
                // It was only slow, and more work would make it slower.
                self.wakes.waiting.clear();
            }
            // Leaders may have gone on without one that is back.
            self.wake_later(now, |raft| raft.misses_one().then_some(Why::Leads));
        }
        let gone: Vec<_> = silent.iter().copied().filter(|node| !before.contains(node)).collect();
        if !gone.is_empty() {
            self.wake_later(now, |raft| why_with(raft, &gone));
        }
        let every = WAKE_AGAIN_TICKS.max(WAKE_AGAIN_TICKS_EACH * self.placer.shards().len() as u64);
        if now >= self.wakes.all_at.after(every) {
            self.wakes.all_at = now;
            // A leader that is there has woken its followers in its own round.
            let since = Ticks(now.0.saturating_sub(2 * every));
            self.wake_later(since, |raft| {
                why_with(raft, &silent).or(raft.misses_one().then_some(Why::Leads))
            });
        }
        // The last message of a leader may have made a replica quiet again.
        if !silent.is_empty() && now >= self.wakes.led_at.after(5 * self.placer.pause_ms()) {
            self.wakes.led_at = now;
            self.wake_later(now, |raft| why_with(raft, &silent).filter(|it| *it < Why::Leads));
        }
        self.wakes.woken = 0;
        self.wake_next(now);
    }

    /// Has the leaders of quiet shards send heartbeats again, and the others expect them, if one of
    /// these nodes has a replica.
    pub(super) fn end_quiet_with(&mut self, nodes: &[NodeId], now: Ticks) {
        self.wakes.has_connected = true;
        self.wake_later(now, |raft| why_with(raft, nodes));
        self.wake_next(now);
    }

    /// Has some of the quiet replicas wait for their turn.
    fn wake_later(&mut self, since: Ticks, why: impl Fn(&Raft) -> Option<Why>) {
        for (group, replica) in self.node.replicas().filter(|(_, it)| it.raft().is_quiet()) {
            if let Some(why) = why(replica.raft()) {
                let known = self.wakes.waiting.entry((why, group)).or_default();
                *known = since.max(*known);
            }
        }
    }

    fn wake_next(&mut self, now: Ticks) {
        let quiet = |group| self.node.replica(group).filter(|it| it.raft().is_quiet());
        let groups = self.wakes.take(|group| quiet(group).map(Replica::heard_at));
        if !groups.is_empty() {
            let wakes = groups.into_iter().map(|group| Input::Wake { group });
            self.node.step_all(now, wakes, &mut self.out);
        }
    }
}

/// Returns why a replica is woken for some nodes; `None` if none of them is in its group.
fn why_with(raft: &Raft, nodes: &[NodeId]) -> Option<Why> {
    let is_one = |id: &ReplicaId| nodes.contains(&NodeId(node_of(*id).0));
    let config = raft.current_config().1;
    config.voters.iter().chain(&config.outgoing).chain(&config.learners).find(|id| is_one(id))?;
    Some(match raft.role() {
        Role::Leader => Why::Leads,
        _ if raft.leader().as_ref().is_none_or(is_one) => Why::LacksLeader,
        _ => Why::Follows,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_urgent_are_woken_first_and_some_in_each_interval() {
        let mut wakes = Wakes::default();
        let why = |group| [Why::Follows, Why::Leads, Why::LacksLeader][group as usize / 80];
        wakes.waiting.extend((0..240).map(|group| ((why(group), group), Ticks(10))));
        // All but the first two have heard of their groups since, and one is not quiet any more.
        let heard_at = |group| (group != 160).then_some(Ticks(if group < 2 { 10 } else { 11 }));
        assert_eq!(wakes.take(heard_at), (161..240).chain(80..101).collect::<Vec<_>>());
        assert_eq!(wakes.take(heard_at), []);
        wakes.woken = 0;
        assert_eq!(wakes.take(heard_at), (101..160).chain(0..2).collect::<Vec<_>>());
        assert!(wakes.waiting.is_empty());
    }
}
