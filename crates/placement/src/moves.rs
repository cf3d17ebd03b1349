//! Carries out the placement of shards: the plans that are under way.
//!
//! ```text
//!   all nodes ══ zone, usage, drained nodes, plans ═► Layout ─► plan.rs ─► Plan
//!                                                                     │ the leader of the shard
//!   learners get the data ◄── Change ─────────────────────────────────┤
//!   they show that they are still there ◄── Wake ─────────────────────┤
//!   they vote, and the others leave, in one step ◄── Change ──────────┘
//! ```
//!
//! Nothing of this is on disk. Where a shard is stands in the configuration of its group, and there
//! it stays, so that is also the memory of an operator's move. A plan is announced until it is
//! carried out, and the next leader of the shard takes it over. A plan of an operator is announced
//! until it is [released](release), so that the load does not move the shard again; after a restart
//! of all nodes it may.

mod damage;
pub(crate) mod disks;
mod distance;
mod links;
mod nodes;
mod old_orders;
mod release;
mod unsteady;

use std::collections::{BTreeMap, BTreeSet};

use cluster::members::may_vote;
use cluster::{FIRST_GROUP, Replica, Request, node_of};
use raft::{Config, ReplicaId, Ticks};

use crate::addresses::{Addresses, NodeId};
use crate::facts::Facts;
use crate::leaders::LAG_MAX;
use crate::losses::has_gap;
use crate::placer::Action;
use crate::plan::{Candidate, Layout, Next, Placed, Plan, Reason, Relief};
use crate::view::ShardView;

/// Time without a message after which a node gets no copies. Nodes announce themselves every
/// second, and a restart takes less than this.
const SILENT_MS: u64 = 5000;

/// Interval at which leaders look for a reason to move a shard: that of the announcements.
const PLAN_MS: u64 = 1000;

/// Time for which a plan of a node that does not lead the shard is announced: enough for its leader
/// to hear of it, or for the next leader.
const HELD_MS: u64 = 10_000;

/// Time for which a node is busy before it gives work away, and again after that: three measures.
const BUSY_MS: u64 = 15_000;

/// The voters and learners of shards for which no node has room now. That is so for all shards on
/// the same nodes, and finding it out takes a pass over all shards.
type Waiting = BTreeSet<[Vec<NodeId>; 2]>;

/// What another node has announced.
#[derive(Debug, Default)]
struct Heard {
    at: Ticks,
    /// None from a program that does not announce plans.
    facts: Option<Facts>,
}

/// The placement of shards, as one node knows it.
pub struct Placement {
    own: NodeId,
    ticks_per_ms: u64,
    facts: Facts,
    /// When the node stops to announce a plan, unless it leads the shard.
    held_until: BTreeMap<u64, Ticks>,
    /// The orders that were carried out for shards that this node leads. They count again if a
    /// later plan fails.
    placed: BTreeMap<u64, Plan>,
    /// When the node stops to announce the release of a shard.
    released_until: BTreeMap<u64, Ticks>,
    heard: BTreeMap<NodeId, Heard>,
    slow: BTreeMap<NodeId, disks::Slow>,
    unsteady: BTreeSet<NodeId>,
    distant: BTreeSet<NodeId>,
    links: links::Links,
    layout: Layout,
    /// The moves that even out the load, as they were a moment ago. One is begun only if it still
    /// is among them, because other leaders may have just begun some.
    proposed: Vec<(u64, Plan)>,
    planned_at: Ticks,
    /// The time of the last call of [`Placement::next`].
    looked_at: Ticks,
    /// This node was suspended, and takes no orders until then.
    catches_up_until: Option<Ticks>,
    /// The drains that all nodes which answer knew of when the layout was made.
    known_drains: BTreeMap<NodeId, u64>,
    /// The shards have changed since the layout was made.
    is_stale: bool,
    /// Their measures have.
    has_new_usage: bool,
    started_at: Option<Ticks>,
    /// Since when this node has been busy without giving work away.
    busy_since: Option<Ticks>,
    /// Why this node hands its shards over. Its facts say the same for all three.
    is_stopping: bool,
    is_closed: bool,
    steps_back_until: Option<Ticks>,
    /// The number of checks that have found this node full while its volume had room.
    wrong_rooms: u8,
    /// This node is full only because it cannot write tables.
    has_full_memory: bool,
    is_new: bool,
}

impl Placement {
    /// Returns that of a node which has just started. `copies` is the number that it asks for of
    /// each shard. All times are in the ticks of the replicas.
    pub fn new(own: NodeId, zone: &str, copies: usize, ticks_per_ms: u64) -> Placement {
        Placement {
            own,
            ticks_per_ms,
            facts: Facts {
                zone: zone.to_string(),
                copies: copies as u8,
                judges_links: true,
                knows_complaints: true,
                ..Facts::default()
            },
            held_until: BTreeMap::new(),
            placed: BTreeMap::new(),
            released_until: BTreeMap::new(),
            heard: BTreeMap::new(),
            slow: BTreeMap::new(),
            unsteady: BTreeSet::new(),
            distant: BTreeSet::new(),
            links: links::Links::default(),
            layout: Layout { copies, ..Layout::default() },
            proposed: Vec::new(),
            planned_at: Ticks(0),
            looked_at: Ticks(0),
            catches_up_until: None,
            known_drains: BTreeMap::new(),
            is_stale: true,
            has_new_usage: false,
            started_at: None,
            busy_since: None,
            is_stopping: false,
            is_closed: false,
            steps_back_until: None,
            wrong_rooms: 0,
            has_full_memory: false,
            is_new: false,
        }
    }

    pub(crate) fn ticks(&self, ms: u64) -> u64 {
        ms * self.ticks_per_ms
    }

    /// Returns the cluster as it was a moment ago.
    pub(crate) fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Has the layout be made anew, because the shards have changed.
    pub(crate) fn change(&mut self) {
        self.is_stale = true;
    }

    /// Returns true if the other nodes have to be told at once.
    pub(crate) fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.is_new)
    }

    /// Has the leader of a shard carry a plan out.
    pub(crate) fn order(&mut self, group: u64, plan: Plan, now: Ticks) {
        let plan = Plan { newest: self.mark_at_leader(group, &plan), ..plan };
        self.facts.released.remove(&group);
        let known = self.facts.plans.get(&group);
        self.is_new |= known != Some(&plan);
        self.is_stale |= known != Some(&plan);
        self.hold(group, plan, now);
    }

    fn hold(&mut self, group: u64, plan: Plan, now: Ticks) {
        self.facts.plans.insert(group, plan);
        self.held_until.insert(group, now.after(self.ticks(HELD_MS)));
    }

    /// Returns requests to the groups that this node leads, which bring them to the nodes where
    /// they belong. `all` are the shards of the cluster, and `first` the configuration of the
    /// first.
    pub(crate) fn next(
        &mut self,
        node: &cluster::Node,
        first: &Config,
        all: &[ShardView],
        addresses: &Addresses,
        now: Ticks,
    ) -> Vec<Action> {
        self.drop_old_orders(now);
        self.drop_released_orders(now);
        // Groups that were woken then have answered since. This node may have been suspended.
        let oldest = Ticks(now.0.saturating_sub(self.ticks(2 * PLAN_MS)));
        let looked_at = std::mem::replace(&mut self.looked_at, now).max(oldest);
        let led = |group: u64| node.replica(group).filter(|replica| replica.is_ready());
        let is_due = now >= self.planned_at.after(self.ticks(PLAN_MS));
        let is_stale = std::mem::take(&mut self.is_stale);
        if is_stale || is_due {
            // Plans end with time, and with their nodes.
            let heard = self.heard.values().flat_map(|it| &it.facts);
            let has_plans = heard.chain([&self.facts]).any(|facts| !facts.plans.is_empty());
            self.look_at_nodes(first, addresses, now);
            if std::mem::take(&mut self.has_new_usage) || is_stale || has_plans {
                let config = |group| Some(&**led(group)?.raft().current_config().1);
                self.drop_undone_orders(config);
                self.look_at_shards(all, |group| led(group).is_some(), now);
                self.mark_orders(config);
            }
        }
        let (mut balance, mut requests) = (Vec::new(), Vec::new());
        if is_due {
            self.planned_at = now;
            match self.relief(now) {
                Some(Relief::Lead(given)) => {
                    let transfer = |(group, to): (u64, NodeId)| {
                        let what = "this node is busy, and another one leads the shard";
                        tracing::info!(event = "shard_given", shard = group, to = to.0, "{what}");
                        Action::Ask { group, request: Request::Transfer(ReplicaId(to.0)) }
                    };
                    requests.extend(given.into_iter().map(transfer));
                }
                Some(Relief::Copy(group, plan)) => balance.push((group, plan)),
                None => {}
            }
            balance.extend(self.balance(now));
        }
        let mut waiting = Waiting::new();
        let is_everywhere = first.members().len() <= self.layout.copies;
        let [voters, learners] = [&first.voters, &first.learners].map(|ids| sorted(ids));
        let others = node.replicas().filter(|(group, _)| *group != FIRST_GROUP);
        for (group, replica) in others.filter(|(_, replica)| replica.is_ready()) {
            let config = replica.raft().current_config().1;
            // This node's copy of the first group may be behind, and lack nodes that have joined.
            let is_ahead = config.voters.iter().any(|id| node_of(*id) > first.highest_id);
            if config.is_joint() || first.is_joint() || is_ahead {
                continue;
            }
            let next = if is_everywhere {
                let [voters, learners] =
                    self.layout.like_first([&voters, &learners], &sorted(&config.voters));
                self.next_members(replica, &voters, &learners, now)
            } else {
                // A learner may be that of an order which is about to be repeated.
                if is_due && self.catches_up_until.is_none() {
                    self.decide(group, config, &balance, &mut waiting, now);
                }
                let plan = self.facts.plans.get(&group);
                plan.and_then(|plan| self.next_members(replica, &plan.nodes, &[], now))
            };
            let Some([voters, learners]) = next else { continue };
            let is_up =
                |id: ReplicaId| self.layout.nodes.get(&NodeId(id.0)).is_some_and(|it| it.is_up);
            // Nodes count as up for seconds after their end.
            let is_known = |it: &ReplicaId| {
                let is_reached = is_up(*it) && self.layout.reaches(self.own, &[NodeId(it.0)]);
                !is_reached || replica.has_answer_of(*it, looked_at)
            };
            // A shard that drops spare copies is in no hurry, and should keep those that live.
            let has_choice = self.facts.plans.get(&group).is_some_and(Plan::drops_spares);
            let may_drop = !has_choice || voters.iter().all(is_known);
            if may_drop && self.may_vote(replica, &voters, looked_at)
                || cfg!(mutant = "trusts_old_answers")
            {
                requests.push(Action::Ask { group, request: Request::Change { voters, learners } });
            } else if replica.raft().is_quiet()
                // A node whose link from here is broken counts as up, and never answers.
                && (is_due || !replica.raft().misses_one())
                && may_vote(config, &voters, is_up)
            {
                requests.push(Action::Wake { group });
            }
        }
        requests
    }

    /// Returns the next voters and learners of a group on its way to other nodes; `None` if it is
    /// there, or has to wait. A replica that lacks more than [`LAG_MAX`] entries learns before it
    /// votes.
    fn next_members(
        &self,
        replica: &Replica,
        wanted: &[NodeId],
        standing_by: &[NodeId],
        now: Ticks,
    ) -> Option<[Vec<ReplicaId>; 2]> {
        let config = replica.raft().current_config().1;
        let (voters, mut learners) = (sorted(&config.voters), sorted(&config.learners));
        if voters == wanted && learners == standing_by {
            return None;
        }
        let ids = |nodes: &[NodeId]| nodes.iter().map(|node| ReplicaId(node.0)).collect();
        let known = [&voters[..], &learners].concat();
        let new = wanted.iter().chain(standing_by).filter(|node| !known.contains(node));
        let new: Vec<_> = new.copied().collect();
        if !new.is_empty() {
            learners.extend(new);
            return Some([ids(&voters), ids(&learners)]);
        }
        let enough = replica.raft().caught_up_at(LAG_MAX, now);
        let has_data = |node: &NodeId| {
            let is_it = |id: ReplicaId| node_of(id).0 == node.0;
            let mut others = replica.raft().others();
            voters.contains(node)
                || is_it(replica.id())
                || others.any(|it| is_it(it.id) && it.matched >= enough && !it.gets_snapshot)
        };
        if wanted.iter().all(has_data) {
            return Some([ids(wanted), ids(standing_by)]);
        }
        // The others may never get the data from a damaged leader. With a vote, its heir can lead.
        let heir = self.heir(replica, wanted.iter().copied().filter(has_data))?;
        learners.retain(|node| *node != heir);
        Some([ids(&[self.own, heir]), ids(&learners)])
    }

    /// Returns true if a group can make these nodes its voters, by their answers since some time.
    pub fn may_vote(&self, leader: &Replica, voters: &[ReplicaId], since: Ticks) -> bool {
        let answers = |node| leader.has_answer_of(node, since);
        may_vote(leader.raft().current_config().1, voters, answers)
            && !self.links.divide(&sorted(voters), |node| answers(ReplicaId(node.0)))
    }

    /// Returns the next voters and learners of the first shard, if its votes can be in more zones.
    /// `ready` are nodes that have all of its data.
    pub fn vote_in_zones(&self, config: &Config, ready: &[NodeId]) -> Option<[Vec<ReplicaId>; 2]> {
        let voters = sorted(&config.voters);
        let spares = ready.iter().filter(|node| !voters.contains(node)).copied().collect();
        let other = self.layout.other_zone(FIRST_GROUP, &voters, spares, Some(self.own));
        let (from, to) = other.filter(|_| !config.is_joint())?;
        let exchanged = |ids: &[ReplicaId], gone: NodeId, new: NodeId| {
            let stay = ids.iter().copied().filter(|id| id.0 != gone.0);
            stay.chain([ReplicaId(new.0)]).collect()
        };
        Some([exchanged(&config.voters, from, to), exchanged(&config.learners, to, from)])
    }

    fn look_at_shards(&mut self, all: &[ShardView], leads: impl Fn(u64) -> bool, now: Ticks) {
        let mut heard: BTreeMap<u64, Vec<Plan>> = BTreeMap::new();
        let others =
            self.heard.values().filter(|heard| heard.at.after(self.ticks(SILENT_MS)) > now);
        for (group, plan) in others.filter_map(|it| it.facts.as_ref()).flat_map(|it| &it.plans) {
            heard.entry(*group).or_default().push(plan.clone());
        }
        self.layout.has_gap = has_gap(all);
        // Plans are judged by the shards of the last look.
        let shards = all.iter().filter(|view| view.group != FIRST_GROUP).map(|view| {
            let voters: Vec<_> = view.voters.iter().map(|(node, _)| *node).collect();
            let missing = view.voters.iter().filter(|(_, is_ready)| !is_ready);
            let missing = missing.map(|(node, _)| *node).collect();
            let heard = heard.remove(&view.group).unwrap_or_default();
            let plan = self.plan_of(view.group, &voters, heard, leads(view.group), now);
            let told = view.leader.and_then(|leader| self.facts_of(leader)?.usage.as_ref());
            // A new leader has not measured it yet.
            let usage = told.and_then(|told| told.shards.get(&view.group).cloned());
            let usage = usage.or_else(|| self.layout.shards.get(&view.group)?.usage.clone());
            (view.group, Placed { voters, leader: view.leader, missing, plan, usage })
        });
        // A tree that is made at once has full nodes. One by one, a third would stay empty.
        self.layout.shards = shards.collect();
        self.close_heard_orders();
        self.facts.plans.retain(|group, _| self.layout.shards.contains_key(group));
        self.placed.retain(|group, _| self.layout.shards.contains_key(group));
        self.held_until.retain(|group, _| self.facts.plans.contains_key(group));
    }

    /// Returns the plan of a shard, if there is one that can still be carried out: its own, or one
    /// of those that other nodes have announced.
    fn plan_of(
        &mut self,
        group: u64,
        voters: &[NodeId],
        heard: Vec<Plan>,
        leads: bool,
        now: Ticks,
    ) -> Option<Plan> {
        let held = self.held_until.get(&group).is_some_and(|until| leads || *until > now);
        let own = self.facts.plans.remove(&group).filter(|_| held);
        let placed = self.placed.remove(&group).filter(|plan| leads && plan.nodes == voters);
        let own = own.and_then(|plan| self.still(plan, voters)).or_else(|| placed.clone());
        let done = own.as_ref().filter(|plan| plan.why == Reason::Order && plan.is_done());
        self.placed.extend(done.cloned().or(placed).map(|plan| (group, plan)));
        let heard = heard.into_iter().filter_map(|plan| self.still(plan, voters));
        let mut heard = heard.filter(|plan| !self.is_released(group, plan));
        let other = match &own {
            None => heard.next(),
            // An operator has the last word.
            Some(own) if !own.is_open_order() => heard.find(Plan::is_open_order),
            Some(_) => None,
        };
        match (own, other) {
            (_, Some(other)) if leads => self.hold(group, other, now),
            (Some(own), None) if leads => self.hold(group, own, now),
            (Some(own), _) => _ = self.facts.plans.insert(group, own),
            (None, other) => return other,
        }
        self.facts.plans.get(&group).cloned()
    }

    /// Returns what is left of a plan for a shard that has these voters now.
    fn still(&self, mut plan: Plan, voters: &[NodeId]) -> Option<Plan> {
        if voters == plan.nodes {
            // Only an operator's is kept from now on.
            plan.was.clone_from(&plan.nodes);
            plan.newest = None;
            return Some(plan).filter(|plan| plan.why == Reason::Order);
        }
        let is_usable =
            |node: NodeId| self.layout.nodes.get(&node).is_some_and(Candidate::is_usable);
        // Also those that have lost their vote since the plan was made.
        let awaited = plan.nodes.iter().copied().filter(|node| !voters.contains(node));
        let are_usable = awaited.clone().chain(plan.new_nodes()).all(is_usable);
        let is_up = |node: &&NodeId| self.layout.nodes.get(node).is_some_and(|it| it.is_up);
        // Otherwise the change of the voters would never be committed, nor anything after it.
        let has_majority = 2 * plan.nodes.iter().filter(is_up).count() > plan.nodes.len()
            && !self.links.divide(&plan.nodes, |node| is_up(&&node));
        let has_room = !awaited.clone().any(|node| self.layout.has_better_target(&plan, node));
        // It would keep its nodes from other moves.
        let is_stalled = !self.layout.can_commit(voters)
            && (plan.why == Reason::Load
                || plan.why == Reason::Room && !self.layout.lets_full_shards_move());
        let keeps_worse = plan.drops_spares()
            && !plan.nodes.iter().all(|node| is_up(&node))
            && plan.was.iter().any(|node| !plan.nodes.contains(node) && is_usable(*node));
        let keeps_too_few = plan.drops_spares() && plan.nodes.len() < self.layout.copies;
        let may_be_old = plan.is_open_order() && self.catches_up_until.is_some();
        let is_possible = plan.is_alive(voters)
            && !may_be_old
            && !is_stalled
            && !keeps_too_few
            && !keeps_worse
            && (are_usable && has_majority && has_room || cfg!(mutant = "keeps_void_plans"));
        is_possible.then_some(plan)
    }

    /// Returns how this node gives work away, if it has been busy for long.
    fn relief(&mut self, now: Ticks) -> Option<Relief> {
        self.busy_since.filter(|since| since.after(self.ticks(BUSY_MS)) <= now)?;
        self.busy_since = Some(now);
        self.layout.relief(self.own)
    }

    /// Returns the moves for the balance that were due a moment ago, too: other leaders may have
    /// begun some since.
    fn balance(&mut self, now: Ticks) -> Vec<(u64, Plan)> {
        let started_at = *self.started_at.get_or_insert(now);
        // A node that has just started does not know all shards. Programs that measure nothing have
        // other aims, and would move shards back.
        let mut nodes = self.layout.nodes.iter().filter(|(_, node)| node.is_up);
        let is_ready = started_at.after(self.ticks(SILENT_MS)) <= now
            && !self.layout.is_everywhere()
            && nodes.all(|(_, node)| node.processors.is_some());
        let due = if is_ready { self.layout.balance() } else { Vec::new() };
        let before = std::mem::replace(&mut self.proposed, due.clone());
        due.into_iter().filter(|next| before.contains(next)).collect()
    }

    /// Begins to move a shard that this node leads, if there is a reason.
    fn decide(
        &mut self,
        group: u64,
        config: &Config,
        balance: &[(u64, Plan)],
        waiting: &mut Waiting,
        now: Ticks,
    ) {
        let known = self.facts.plans.get(&group);
        if known.is_some_and(|plan| !plan.is_done()) {
            return;
        }
        let copies_data = |plan: &Plan| plan.why != Reason::First && !plan.is_done();
        let moving = self.facts.plans.iter().filter(|(_, plan)| copies_data(plan));
        let is_busy = !self.layout.may_move_beside(group, moving.map(|(group, _)| *group));
        // A new shard has its data on all nodes.
        if is_busy && config.learners.is_empty() {
            return;
        }
        let members = [&config.voters, &config.learners].map(|ids| sorted(ids));
        // One voter too many may be left of a move, and two of a higher number of copies.
        let has = config.voters.len();
        let may_be_wanted = has > self.layout.copies + 1 && self.copies_for(has) == has;
        if may_be_wanted || waiting.contains(&members) {
            return;
        }
        let [voters, learners] = &members;
        let is_next = |(of, plan): &&(u64, Plan)| *of == group && plan.was == *voters;
        let next = match self.layout.next(group, voters, learners) {
            Next::Go(plan) => Some(plan),
            Next::Stay => balance.iter().find(is_next).map(|(_, plan)| plan.clone()),
            Next::Wait | Next::Stuck(_) => {
                waiting.insert(members);
                return;
            }
        };
        let is_placed = known.is_some();
        let next = next.filter(|plan| {
            !is_placed || !matches!(plan.why, Reason::Zone | Reason::Load | Reason::Room)
        });
        let next = next.filter(|plan| plan.is_done() || self.still(plan.clone(), voters).is_some());
        if let Some(plan) = next.filter(|plan| !is_busy || !copies_data(plan)) {
            tracing::info!(
                event = "shard_moves",
                shard = group,
                why = ?plan.why,
                from = ?voters.iter().map(|node| node.0).collect::<Vec<_>>(),
                to = ?plan.nodes.iter().map(|node| node.0).collect::<Vec<_>>(),
                "the shard goes to other nodes",
            );
            self.is_new = true;
            self.hold(group, plan, now);
        }
    }
}

/// Returns the nodes of some replicas.
fn sorted(ids: &[ReplicaId]) -> Vec<NodeId> {
    let mut nodes: Vec<_> = ids.iter().map(|id| NodeId(node_of(*id).0)).collect();
    nodes.sort_unstable();
    nodes
}

#[cfg(test)]
mod tests;
