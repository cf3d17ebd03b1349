//! The regular work of one node for the placement: what it announces, and what it asks of the
//! groups that it leads.
//!
//! ```text
//!   its replicas ──┐                        ┌─► announcements: after each change, and every second
//!                  ├─► all shards ─► place ─┼─► Change: a step of a plan
//!   announcements ─┘                        └─► Transfer: a leadership, to a node with fewer
//! ```

use std::sync::Arc;

use bytes::Bytes;
use cluster::{FIRST_GROUP, Node, Replica, Request};
use raft::{Config, ReplicaId, Role, Ticks};

use crate::addresses::{Addresses, NodeId};
use crate::announced::{self, Announced};
use crate::leaders::{self, Handicap, Ready, heirs, leaders_to_move, leads_more, offers};
use crate::losses::{Unled, Weakest, weakest};
use crate::moves::Placement;
use crate::moves::disks::STALLED_MS;
use crate::view::ShardView;

/// Time between two leaderships that a node gives to others, so that each is known before the next
/// is chosen.
const BALANCE_MS: u64 = 1000;

/// The same once this node has handed shards over: the load, or its end, was the reason.
const HANDED_OVER_MS: u64 = 60_000;

/// Interval at which the other nodes are told of the shards that this one leads.
const ANNOUNCE_MS: u64 = 1000;

/// Interval at which replicas without a vote ask whether they were removed.
const ASK_REMOVED_MS: u64 = 10_000;

/// Time without a leader after which a shard counts as stopped: an election, and two announcements.
const UNLED_MS: u64 = 3000;

/// Election timeouts without the time of the cluster after which a node says so, and after which it
/// gives its shards to others. If the first shard has stopped, they have said the same by then.
const CUT_OFF_TIMEOUTS: [u64; 2] = [8, 12];

/// With more shards the regular work for them is done less often, so that it takes no larger part
/// of the time: with a thousand, twice a second.
const SHARDS_PER_MS: u64 = 2;

/// The same for the list of all shards, which is made anew after each change: with a thousand, at
/// most fifty times a second.
const LISTED_PER_MS: u64 = 50;

/// What a driver does for a [`Placer`].
#[derive(Debug)]
pub enum Action {
    /// Send a message for the group [`crate::ANNOUNCED`]. It may get lost.
    Send {
        /// The node that gets it.
        to: NodeId,
        /// The message.
        bytes: Bytes,
    },
    /// Give a request to a replica of this node. Nothing waits for the answer.
    Ask {
        /// Its group.
        group: u64,
        /// The request.
        request: Request,
    },
    /// Have a quiet replica of this node send heartbeats.
    Wake {
        /// Its group.
        group: u64,
    },
}

/// The shards of the cluster as one node knows them, and its part in placing them.
pub struct Placer {
    /// A replica that was not heard for so long cannot take over.
    silent_ticks: u64,
    cut_off_ticks: [u64; 2],
    /// Since when this node has known no leader of the first shard.
    leaderless_since: Option<Ticks>,
    /// Since when it has led that shard from afar.
    far_since: Option<Ticks>,
    /// The shards of this node's replicas, as they were last told; empty while there is one.
    own: Vec<ShardView>,
    announced: Announced,
    all: Arc<[ShardView]>,
    unled: Unled,
    /// See [`Placer::set_silent`].
    silent: Vec<NodeId>,
    announced_at: Ticks,
    /// When this node last gave a leadership to another.
    balanced_at: Ticks,
    /// When the regular work is due.
    due_at: Ticks,
    /// Whether this node was full when the others were last told.
    was_full: bool,
    /// Another one has become full since the replicas were last told.
    is_other_newly_full: bool,
    asked_removed_at: Ticks,
}

impl Placer {
    /// Returns one that knows no shards yet, for replicas with these options.
    pub fn new(options: &raft::Options) -> Placer {
        Placer {
            silent_ticks: 2 * options.election_timeout_ticks,
            cut_off_ticks: CUT_OFF_TIMEOUTS.map(|count| count * options.election_timeout_ticks),
            leaderless_since: None,
            far_since: None,
            own: Vec::new(),
            announced: Announced::default(),
            all: Arc::default(),
            unled: Unled::default(),
            silent: Vec::new(),
            announced_at: Ticks(0),
            balanced_at: Ticks(0),
            due_at: Ticks(0),
            was_full: false,
            is_other_newly_full: false,
            asked_removed_at: Ticks(0),
        }
    }

    /// Returns all shards that are known, in the order of their keys; none while there is one.
    pub fn shards(&self) -> &Arc<[ShardView]> {
        &self.all
    }

    /// Takes a message of another node for the group [`crate::ANNOUNCED`].
    pub fn hear(&mut self, placement: &mut Placement, from: NodeId, bytes: &[u8], now: Ticks) {
        self.announced.hear(from, bytes);
        let was_full = placement.is_full(from);
        placement.hear(from, bytes, now);
        self.is_other_newly_full |= !was_full && placement.is_full(from);
    }

    /// Sets the nodes that have fallen silent, which quiet shards learn only later. They are given
    /// no shards: one that has died soon leads the fewest, and commits wait during each attempt.
    pub fn set_silent(&mut self, nodes: Vec<NodeId>) {
        self.silent = nodes;
    }

    /// Forgets the shards of which some nodes have told, because those were given up or removed.
    pub fn forget(&mut self, nodes: &[NodeId]) {
        self.announced.forget(nodes);
    }

    /// Returns true if [`Placer::look_at_shards`] has to be called although the replicas have no
    /// news.
    pub fn has_news(&self) -> bool {
        self.announced.is_new
    }

    /// Returns for how long the next call of [`Placer::look_at_shards`] should wait. It must not
    /// wait beyond one of [`Placer::place`], which would announce what is no longer true.
    pub fn pause_ms(&self) -> u64 {
        self.all.len() as u64 / LISTED_PER_MS
    }

    /// Takes the shards from the replicas and from what was heard. Returns true if they have
    /// changed.
    pub fn look_at_shards(
        &mut self,
        node: &mut Node,
        placement: &mut Placement,
        now: Ticks,
        out: &mut Vec<Action>,
    ) -> bool {
        let replicas = || node.replicas();
        let count = replicas().count();
        let is_same = count == self.own.len()
            && self.own.iter().zip(replicas()).all(|(known, (at, it))| known.is_of(at, it));
        // This node may have a replica of the first shard only.
        let is_whole =
            self.own.is_empty() && count == 1 && replicas().all(|(_, it)| it.epoch() == 1);
        if (is_same || is_whole) && !self.announced.is_new {
            return false;
        }
        let own = replicas().map(|(group, replica)| ShardView::of(group, replica)).collect();
        let before = std::mem::replace(&mut self.own, own);
        self.announced.keep_departed(before, &self.own, now.after(placement.ticks(UNLED_MS)));
        self.look_at_voters(node, now);
        if !is_same {
            placement.drop_old_orders(now);
            self.announce(node, placement, now, out);
        }
        let before = std::mem::replace(&mut self.all, self.announced.merge(&self.own).into());
        self.unled.look_at(&before, &self.all, now);
        for group in announced::left_behind(&self.own, &self.all, NodeId(node.id().0)) {
            if node.leave_absorbed(group) {
                tracing::info!(event = "absorbed", shard = group, "the shard was merged meanwhile");
            }
        }
        let leaders = self.all.iter().filter_map(|it| Some((it.keys.start.clone(), it.leader?.0)));
        node.learn_leaders(leaders.map(|(start, node)| (start, ReplicaId(node))).collect());
        placement.change();
        true
    }

    /// Returns true if it is time for [`Placer::place`].
    pub fn is_due(&self, now: Ticks) -> bool {
        now >= self.due_at
    }

    /// Returns true if [`Placer::place`] must not wait, and makes it due: a node has become full.
    /// Until its leaders know that, their commits use up the reserve that deletes need.
    pub fn is_urgent(&mut self, node: &Node, now: Ticks) -> bool {
        let is_urgent =
            self.is_other_newly_full || !self.was_full && node.engine().is_out_of_room();
        if is_urgent {
            self.due_at = now;
        }
        is_urgent
    }

    /// Has the shards that this node leads be on the nodes where they belong, and gives some to
    /// others that lead fewer. `first` is the configuration of the first shard.
    pub fn place(
        &mut self,
        node: &mut Node,
        placement: &mut Placement,
        (first, addresses): (&Config, &Addresses),
        now: Ticks,
        out: &mut Vec<Action>,
    ) {
        let pause_ms = (self.own.len() as u64 / SHARDS_PER_MS).min(ANNOUNCE_MS);
        self.due_at = now.after(placement.ticks(pause_ms));
        (self.was_full, self.is_other_newly_full) = (node.engine().is_out_of_room(), false);
        placement.set_full(self.was_full);
        placement.set_memory_full(self.was_full && !node.engine().is_short_of_space());
        let full = placement.layout().nodes.keys().filter(|it| placement.is_full(**it));
        node.set_full_nodes(&Vec::from_iter(full.map(|it| ReplicaId(it.0))));
        let damaged = placement.layout().nodes.keys().filter(|it| placement.is_damaged(**it));
        node.set_damaged_nodes(&Vec::from_iter(damaged.map(|it| ReplicaId(it.0))));
        // Where each node has each shard, those without a vote stand by.
        let is_due = now >= self.asked_removed_at.after(placement.ticks(ASK_REMOVED_MS));
        if is_due && !placement.layout().is_everywhere() {
            self.asked_removed_at = now;
            self.ask_if_removed(node);
        }
        self.announced.forget_departed(now);
        self.announced.look_at_unclaimed(&self.own, placement.ticks(UNLED_MS), now);
        let has_changed = self.look_at_voters(node, now);
        self.announced.is_new |= has_changed;
        let requests = placement.next(node, first, &self.all, addresses, now);
        node.weigh_suspect(|suspect| placement.needs_suspect(NodeId(suspect.0)));
        let [is_cut_off, gives_up] = self.look_at_time(node, now);
        placement.set_cut_off(is_cut_off);
        let is_new = placement.take_news();
        if has_changed || is_new || now >= self.announced_at.after(placement.ticks(ANNOUNCE_MS)) {
            self.announce(node, placement, now, out);
        }
        out.extend(requests);
        let own = NodeId(node.id().0);
        let is_slow = placement.is_slow(own);
        if gives_up || is_slow || placement.handicap(own) == Handicap::Distant {
            // Also just after a handover.
            self.balanced_at = self.balanced_at.min(now);
        }
        if now < self.balanced_at.after(placement.ticks(BALANCE_MS)) {
            return;
        }
        let is_far = self.is_far_first_leader(node, placement, now);
        let handicap = |node| match node == own && gives_up || self.silent.contains(&node) {
            true => Handicap::Unable,
            false => placement.handicap(node),
        };
        let is_better = |to: &NodeId| handicap(*to) < handicap(own) && !placement.is_full(*to);
        if let Some(first) = node.replica(FIRST_GROUP).filter(|it| it.is_ready())
            && (is_slow || is_far || placement.is_damaged(own))
            && let Some(to) =
                heirs(first, self.ready(now)).filter(is_better).min_by_key(|to| handicap(*to))
        {
            self.balanced_at = now;
            let request = Request::Transfer(ReplicaId(to.0));
            out.push(Action::Ask { group: FIRST_GROUP, request });
        }
        let counts = leaders::led(&self.all);
        let mut nodes = placement.layout().nodes.keys();
        let gives_all = handicap(own) > Handicap::None;
        let takes = |to: &NodeId| leads_more(&counts, own, *to) && handicap(*to) == Handicap::None;
        if !gives_all && !nodes.any(takes) {
            return;
        }
        // Without the time, a new leader never gets ready.
        let leads = |it: &Replica| it.is_ready() || gives_up && it.role() == Role::Leader;
        let led = node.replicas().filter(|(_, replica)| leads(replica));
        let offers = offers(own, led, self.ready(now), placement.layout(), handicap);
        for (group, to) in leaders_to_move(own, counts, offers, gives_all) {
            self.balanced_at = now;
            out.push(Action::Ask { group, request: Request::Transfer(ReplicaId(to.0)) });
        }
    }

    /// Returns true if this node leads the first shard from afar, and no operator wants that. The
    /// news of a choice may come a little later than the leadership.
    fn is_far_first_leader(&mut self, node: &Node, placement: &mut Placement, now: Ticks) -> bool {
        let is_distant = placement.handicap(NodeId(node.id().0)) == Handicap::Distant;
        let first = node.replica(FIRST_GROUP).filter(|it| it.is_ready());
        let is_far = first.is_some_and(|it| !placement.is_chosen(it.term().0)) && is_distant;
        self.far_since = is_far.then(|| self.far_since.unwrap_or(now));
        self.far_since.is_some_and(|since| now >= since.after(placement.ticks(2 * ANNOUNCE_MS)))
    }

    /// Returns whether this node has been without the time for each of [`CUT_OFF_TIMEOUTS`]. If
    /// only its link to the first leader is broken, its shards keep their leaders and stand still.
    fn look_at_time(&mut self, node: &Node, now: Ticks) -> [bool; 2] {
        // A replica without a vote keeps its leader, however long that is silent.
        let is_silent = |first: &Replica| {
            first.role() != Role::Leader && now >= first.heard_at().after(self.silent_ticks)
        };
        let first = node.replica(FIRST_GROUP);
        let is_leaderless = first.is_some_and(|it| it.leader().is_none() || is_silent(it));
        self.leaderless_since = is_leaderless.then(|| self.leaderless_since.unwrap_or(now));
        let since = self.leaderless_since.into_iter().chain(node.lacks_time_since()).min();
        self.cut_off_ticks.map(|ticks| since.is_some_and(|since| now >= since.after(ticks)))
    }

    /// Has other nodes lead some shards, as far as they are ready.
    pub fn hand_over(
        &mut self,
        node: &Node,
        placement: &Placement,
        groups: &[u64],
        now: Ticks,
        out: &mut Vec<Action>,
    ) {
        let mut led = leaders::led(&self.all);
        for &group in groups {
            let Some(replica) = node.replica(group) else { continue };
            let heirs = heirs(replica, self.ready(now)).filter(|to| !placement.cannot_lead(*to));
            let is_full = |to: &NodeId| placement.layout().is_fuller(*to, NodeId(node.id().0));
            let rank = |to: &NodeId| {
                (
                    self.silent.contains(to),
                    placement.is_unfit(*to),
                    is_full(to),
                    placement.handicap(*to),
                    led.get(to).copied(),
                )
            };
            let Some(to) = heirs.min_by_key(rank) else {
                continue;
            };
            *led.entry(to).or_default() += 1;
            self.balanced_at = now.after(placement.ticks(HANDED_OVER_MS));
            out.push(Action::Ask { group, request: Request::Transfer(ReplicaId(to.0)) });
        }
    }

    /// Returns the shard that can lose the fewest of these nodes; `None` if there is one shard.
    pub fn weakest(&self, placement: &Placement, nodes: &[NodeId], now: Ticks) -> Option<Weakest> {
        let known = &placement.layout().nodes;
        // The ends of a broken link run, and the leader of a shard knows whether it has them.
        let ends: Vec<_> = placement.broken_links().ends().collect();
        let is_up =
            |node: &NodeId| known.get(node).is_none_or(|it| it.is_up) || ends.contains(node);
        // Few, and it is asked for each copy of each shard.
        let absent: Vec<_> = nodes.iter().copied().filter(|node| !is_up(node)).collect();
        let is_full =
            |node| placement.is_full(node) || placement.slow_disk_ms(node) == Some(STALLED_MS);
        let full: Vec<_> = nodes.iter().copied().filter(|node| is_full(*node)).collect();
        let is_there = |node| nodes.contains(&node) && !absent.contains(&node);
        let is_full = |node| full.contains(&node);
        let known = weakest(&self.all, &self.unled, placement.layout(), is_there, is_full);
        let unled = self.unled.lasting(placement.ticks(UNLED_MS), now);
        let stopped = known.iter().chain(&unled).map(|shard| shard.stopped).sum();
        // The known one first, because it names the nodes to start.
        let weakest = known.into_iter().chain(unled).min_by_key(|shard| shard.has_majority)?;
        Some(Weakest { stopped, ..weakest })
    }

    /// Finds the replicas whose shards have moved on while this node was away.
    fn ask_if_removed(&self, node: &mut Node) {
        let own = NodeId(node.id().0);
        for group in self.own.iter().map(|view| view.group) {
            if let Some(leader) = self.announced.leader_without(group, own) {
                node.ask_if_removed(group, ReplicaId(leader.0));
            }
        }
    }

    fn ready(&self, now: Ticks) -> Ready {
        Ready { now, silent_ticks: self.silent_ticks }
    }

    /// Looks which nodes have the shards that this one leads; returns true if that has changed.
    fn look_at_voters(&mut self, node: &Node, now: Ticks) -> bool {
        let ready = self.ready(now);
        let mut has_changed = false;
        for view in self.own.iter_mut().filter(|view| view.shard.is_some()) {
            let voters = node.replica(view.group).map(|it| leaders::voters(it, ready));
            let voters = voters.unwrap_or_default();
            has_changed |= voters != view.voters;
            view.voters = voters;
        }
        has_changed
    }

    /// Tells all other nodes of the shards that this one leads, and what their leaders need to know
    /// of it.
    fn announce(&mut self, node: &Node, placement: &Placement, now: Ticks, out: &mut Vec<Action>) {
        self.announced_at = now;
        let led = self.own.iter().filter(|view| view.shard.is_some());
        let shards = (!self.own.is_empty()).then(|| announced::encode(led));
        let facts = placement.encode();
        let members = node.replica(FIRST_GROUP).map(|it| it.raft().current_config().1.members());
        for other in members.into_iter().flatten().filter(|other| *other != node.id()) {
            let send = |bytes: &Bytes| Action::Send { to: NodeId(other.0), bytes: bytes.clone() };
            out.extend(shards.iter().chain([&facts]).map(send));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use cluster::ReplicaOptions;
    use env::SimDisk;

    use super::*;

    /// The news waited for the regular work, at both nodes.
    #[test]
    fn a_node_that_has_become_full_is_urgent_once() {
        let (disk, now) = (SimDisk::new(), Ticks(0));
        let options = ReplicaOptions::small(ReplicaId(1), &[1, 2], 1);
        let mut placer = Placer::new(&options.raft);
        let mut node = Node::open(Arc::new(disk.clone()), "node".as_ref(), options, now).unwrap();
        let [mut own, mut other] = [1, 2].map(|id| Placement::new(NodeId(id), "", 3, 1));
        other.set_settings(&[]);
        let (config, addresses) = (Config::new(&[1, 2], &[]), Addresses::default());
        let mut urgent_times = |node: &mut Node, heard: &[u8]| {
            let mut times = 0;
            for _ in 0..3 {
                placer.hear(&mut own, NodeId(2), heard, now);
                times += usize::from(placer.is_urgent(node, now) && placer.is_due(now));
                placer.place(node, &mut own, (&config, &addresses), now, &mut Vec::new());
            }
            times
        };
        assert_eq!(urgent_times(&mut node, &other.encode()), 0);
        other.set_full(true);
        assert_eq!(urgent_times(&mut node, &other.encode()), 1);
        disk.set_capacity_bytes(0);
        assert!(!node.engine().has_log_room(1, 64 << 20));
        assert_eq!(urgent_times(&mut node, &other.encode()), 1);
    }
}
