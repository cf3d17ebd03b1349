//! The replica's thread, the only one that steps the replicas of the node.
//!
//! ```text
//!   other nodes ──► ┌─────────┐     ┌─────────────────┐ ──► other nodes
//!   transactions ─► │ mailbox │ ──► │ Node::step      │ ──► log, tables: threads of their own
//!   disk ─────────► └─────────┘     └─────────────────┘ ──► leadership: Options::on_leadership
//!                        all waiting events, then the timer
//! ```
//!
//! Commits that arrive during a step or a write of the log are sent and written together
//! afterwards: one message to each node, one write.
//!
//! The threads that bring messages and ends of writes could step the replicas themselves, and save
//! the hand-off. On two cores that gave a lone client 10 to 14 % more puts in one shard, and 64
//! clients none. With 100 shards, 8 clients lost a quarter.

mod complaints;
mod disk_pace;
mod lag;
mod marks;
mod members;
mod pace;
mod quiet;
mod telling;
mod troubles;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use base::Timestamp;
use cluster::{CALLS, FIRST_GROUP, Input, Output, Replica, Request, Response, VERSION, origin_of};
use placement::{ANNOUNCED, Action, Addresses, NodeId, Placer, Weakest, decode_addresses};
use raft::{Config, ReplicaId, Ticks};

use self::pace::Chunks;
use self::quiet::Wakes;
use self::troubles::Troubles;
use crate::differences;
use crate::disk::DiskThreads;
use crate::long_steps::{AT_WORK, LongSteps};
use crate::mailbox::{Answer, Event};
use crate::outgoing::Outgoing;
use crate::presence::{self, Presence};
use crate::seeking::Seeking;
use crate::shared::Shared;
use crate::wire::Frame;
use crate::{Cause, Leadership, Options, recovery};

/// Interval at which the leader checks the set of voters, and the node's status is refreshed.
const LOOK_TICKS: u64 = 50;

/// Interval at which the memtable and the log's segment are checked for being full. Short enough
/// that a fast disk fills only a small part of either in between.
const ROOM_TICKS: u64 = 5;

/// Interval at which the memtable is searched for deletions that would free much space.
const DELETED_TICKS: u64 = 5000;

/// Least interval at which the replicas learn of nodes at work, because that visits all of them.
const BEAR_TICKS: u64 = 25;

/// Pause before a failed flush is repeated.
const FLUSH_PAUSE_TICKS: u64 = 1000;

/// Maximum sleep of the thread.
const SLEEP_MAX: Duration = Duration::from_millis(500);

pub(crate) struct Driver {
    shared: Arc<Shared>,
    options: Options,
    node: cluster::Node,
    /// Inputs for the next step.
    inputs: Vec<Input>,
    outgoing: Outgoing,
    _seeking: Seeking,
    disk: DiskThreads,
    out: Vec<Output>,
    answers: HashMap<u64, Answer<Response>>,
    requests: u64,
    joining: Vec<Joining>,
    asked_to_erase: members::Asked,
    /// The members whose addresses newer nodes have, and those whose disks are full.
    taken: members::Lasting,
    full: members::Lasting,
    /// The voters that this node, as the leader, has sent all addresses to, and those addresses.
    told: Option<(Vec<ReplicaId>, Addresses)>,
    /// The cluster version that the program of each other node understands.
    versions: HashMap<NodeId, u64>,
    leadership: Leadership,
    placer: Placer,
    /// Which of the nodes are there that have shards together with this one.
    presence: Presence,
    wakes: Wakes,
    /// The nodes that have just said that they are in a long step; perhaps this one.
    at_work: BTreeSet<ReplicaId>,
    borne_at: Ticks,
    /// The list of shards is not made anew before this.
    lists_at: Ticks,
    /// A shard may have other learners, of which the list says nothing.
    has_other_partners: bool,
    /// The shard that can lose the fewest nodes; `None` if that has to be found out again.
    weakest: Option<Option<Weakest>>,
    looked_at: Ticks,
    made_room_at: Ticks,
    deleted_at: Ticks,
    /// When the heap is trimmed, if the shards have changed.
    trims_at: Option<Ticks>,
    flush_after: Ticks,
    chunks: Chunks,
    troubles: Troubles,
    lag: lag::Lag,
    /// Nodes that were given up: what they send is ignored.
    given_up: Vec<NodeId>,
    /// Why this node has to stop, by the word of another.
    is_over: Option<Failed>,
    mark: marks::Told,
    /// See [`Driver::holds_back`].
    is_vouched_for: bool,
    /// The newest commit in its copies, a moment ago.
    newest: Timestamp,
}

/// A node that is being made a learner.
struct Joining {
    node: NodeId,
    /// The term in which it was proposed.
    term: raft::Term,
    answer: Answer<Frame>,
}

impl Driver {
    pub(crate) fn new(
        shared: Arc<Shared>,
        options: Options,
        mut node: cluster::Node,
    ) -> std::io::Result<Driver> {
        node.write_tables_beside();
        node.set_waker(&shared.mailbox.clone().into());
        let clock = shared.clone();
        node.set_clock(&(Arc::new(move || clock.now()) as _));
        let presence = Presence::new(shared.node, &options.raft);
        let placer = Placer::new(&options.raft);
        Ok(Driver {
            disk: DiskThreads::start(&shared, node.engine())?,
            outgoing: Outgoing::new(shared.clone()),
            _seeking: Seeking::start(&shared, &options.seeds)?,
            given_up: shared.recovery().map(|recovery| recovery.lost).unwrap_or_default(),
            is_over: None,
            mark: marks::Told::default(),
            is_vouched_for: false,
            newest: Timestamp::ZERO,
            shared,
            options,
            node,
            inputs: Vec::new(),
            out: Vec::new(),
            answers: HashMap::new(),
            requests: 0,
            joining: Vec::new(),
            asked_to_erase: members::Asked::default(),
            taken: members::Lasting::default(),
            full: members::Lasting::default(),
            told: None,
            versions: HashMap::new(),
            leadership: Leadership::Unknown,
            placer,
            presence,
            wakes: Wakes::default(),
            at_work: BTreeSet::new(),
            borne_at: Ticks(0),
            lists_at: Ticks(0),
            has_other_partners: false,
            weakest: None,
            looked_at: Ticks(0),
            made_room_at: Ticks(0),
            deleted_at: Ticks(0),
            trims_at: None,
            flush_after: Ticks(0),
            chunks: Chunks::default(),
            troubles: Troubles::default(),
            lag: lag::Lag::default(),
        })
    }

    /// Drives the replica until the node is stopped, or the replica has failed; returns the
    /// failure.
    pub(crate) fn run(mut self) -> Option<Failed> {
        let shared = self.shared.clone();
        shared.mailbox.take_over();
        let mut events = Vec::new();
        let long_steps = LongSteps::watch(&shared, self.options.raft.heartbeat_ticks);
        loop {
            shared.mailbox.take(&mut events);
            let now = shared.now();
            long_steps.iter().for_each(|steps| steps.set(Some(now)));
            self.node.set_wall_clock(shared.clock.wall_ms());
            self.node.learn_time(shared.take_reached());
            for event in events.drain(..) {
                self.take(event, now);
            }
            if !self.at_work.is_empty() && now >= self.borne_at.after(BEAR_TICKS) {
                self.borne_at = now;
                let nodes = Vec::from_iter(std::mem::take(&mut self.at_work));
                self.node.bear_with(now, &nodes, &mut self.out);
            }
            // Transactions wake this thread to have their commits replicated.
            self.inputs.push(Input::Timer);
            self.step(now);
            self.look_for_others(now);
            if now >= self.chunks.after
                && let Some(read) = self.node.begin_chunk()
            {
                self.chunks.began = now;
                self.disk.read(read);
            }
            if let Some(write) = self.node.begin_write() {
                self.disk.receive(write);
            }
            if let Some(read) = self.node.begin_digest() {
                self.disk.digest(read);
            }
            self.carry_out(now);
            if let Some(failed) = self.failure() {
                return Some(failed);
            }
            if now >= self.lists_at {
                self.tell_shards();
            }
            self.tell_leadership();
            if self.node.awaits_flush() || now >= self.made_room_at.after(ROOM_TICKS) {
                self.made_room_at = now;
                self.make_room(now);
            }
            if self.placer.is_urgent(&self.node, now) || now >= self.looked_at.after(LOOK_TICKS) {
                self.looked_at = now;
                shared.give_up_lost_question(now);
                shared.look_at_locks(&self.node, now);
                self.report_damage(now);
                self.look_at_disk(now);
                self.look(now);
                self.tell_mark_if_due(now);
            }
            if shared.mailbox.is_over() {
                self.tell_mark(now);
                self.outgoing.hurry();
                self.outgoing.flush(now);
                return None;
            }
            let unsent = self.outgoing.flush(now);
            long_steps.iter().for_each(|steps| steps.set(None));
            shared.mailbox.sleep(self.time_to_sleep(unsent, now));
        }
    }

    fn failure(&mut self) -> Option<Failed> {
        if let Some(failed) = self.is_over.take() {
            return Some(failed);
        }
        let what = self.node.failure()?.to_string();
        let cause = match () {
            () if self.node.is_contradicted() => Cause::GivenUp,
            () if self.node.is_damaged() => Cause::Damage,
            () => Cause::Failure,
        };
        Some(Failed { what, cause })
    }

    fn time_to_sleep(&self, unsent: Option<Ticks>, looked_at: Ticks) -> Duration {
        if !(self.inputs.is_empty() && self.out.is_empty()) {
            return Duration::ZERO;
        }
        let now = self.shared.now();
        let chunk = Some(self.chunks.after).filter(|after| *after > looked_at);
        let listed = (self.node.has_news() || self.placer.has_news()).then_some(self.lists_at);
        let others = self.presence.next_deadline();
        let due = [self.node.next_deadline(), others, chunk, unsent, listed];
        let due = due.into_iter().flatten().min();
        let due = due.map(|due| due.0.saturating_sub(now.0));
        let due = due.map_or(SLEEP_MAX, Duration::from_millis);
        due.min(SLEEP_MAX)
    }

    fn take(&mut self, event: Event, now: Ticks) {
        if let Event::Message { from, bytes, .. } = &event
            && !self.given_up.contains(&NodeId(from.0))
        {
            self.presence.hear(NodeId(from.0), bytes, now);
        }
        match event {
            Event::Message { from, .. } if self.given_up.contains(&NodeId(from.0)) => {}
            Event::Message { group: CALLS, bytes, .. }
                if origin_of(&bytes).is_some_and(|it| self.given_up.contains(&NodeId(it.0))) => {}
            Event::Message { group: ANNOUNCED, bytes, .. } if bytes == presence::HERE => {}
            Event::Message { group: ANNOUNCED, from, bytes } if bytes == AT_WORK => {
                self.at_work.insert(from);
            }
            Event::Message { group: ANNOUNCED, bytes, .. }
                if self.shared.locked.hear(&bytes, now) => {}
            Event::Message { group: ANNOUNCED, from, bytes }
                if self.shared.witness.hear(NodeId(from.0), &bytes) => {}
            Event::Message { group: ANNOUNCED, from, bytes } => {
                if let Some(addresses) = decode_addresses(&bytes)
                    && self.shared.learn(&addresses)
                {
                    self.disk.save_identity();
                }
                self.placer.hear(&mut self.shared.placement(), NodeId(from.0), &bytes, now);
            }
            Event::Message { group, from, bytes } => {
                if !self.holds_back(group, &bytes) {
                    self.inputs.push(Input::Message { group, from, bytes });
                }
            }
            Event::Near { node, version, seeks } => {
                self.versions.insert(node, version);
                self.outgoing.is_near(node);
                if !seeks {
                    self.step(now);
                    // It may have started again, and not know what is committed.
                    self.end_quiet_with(&[node], now);
                }
            }
            Event::Linked(node) => {
                (self.told, self.mark.position) = (None, None);
                self.step(now);
                self.end_quiet_with(&[node], now);
            }
            Event::Written { ticket, result } => {
                self.troubles.pace.end(ticket, now);
                self.inputs.push(Input::DiskDone { ticket, result });
            }
            Event::Flushed(result) => {
                if let Err(error) = &result {
                    tracing::warn!(event = "not_flushed", %error, "tables could not be written");
                    self.flush_after = now.after(FLUSH_PAUSE_TICKS);
                }
                // All nodes may be full at once, and still answer reads.
                let failure = result.as_ref().err().filter(|error| !error.is_disk_full());
                self.troubles.unflushed = failure.map(ToString::to_string);
                self.step(now);
                self.node.end_flush(now, result, &mut self.out);
                self.disk.compact();
            }
            Event::Read(read, chunk) => {
                self.step(now);
                self.node.end_chunk(now, &read, chunk, &mut self.out);
                self.chunks.end(self.node.engine().log_next().0, read.is_repair(), now);
            }
            Event::WroteTables(write) => {
                self.step(now);
                let replaces_keys = write.replaces_keys();
                self.node.end_write(now, write, &mut self.out);
                if replaces_keys {
                    self.disk.compact();
                }
            }
            Event::Digested(read, digest) => {
                self.step(now);
                self.node.end_digest(now, &read, digest, &mut self.out);
            }
            Event::Request { group, request, answer } => {
                let id = self.next_request();
                self.answers.insert(id, answer);
                self.ask(group, id, request);
            }
            Event::Change { seen, request, answer } => {
                self.change_from(&seen, request, answer, now)
            }
            Event::Damaged(what) => self.troubles.add_damage(what, now),
            Event::Doubted(what) => self.troubles.doubt = what,
            Event::Uncompacted(what) => self.troubles.add_retried(&what, now),
            Event::Unfit(what) => self.troubles.add_unfit(what, now),
            Event::HandOver { groups } => {
                let mut actions = Vec::new();
                let placement = self.shared.placement();
                self.placer.hand_over(&self.node, &placement, &groups, now, &mut actions);
                drop(placement);
                self.act(actions);
            }
            Event::Recover { step, answer } => {
                // A plan needs the shards that are whole to catch up.
                self.is_vouched_for = true;
                self.step(now);
                let (is_damaged, out) = (self.troubles.may_lack_rows(), &mut self.out);
                let taken =
                    recovery::take(step, &mut self.node, &self.shared, is_damaged, now, out);
                let recovery = self.shared.recovery();
                self.given_up = recovery.map(|recovery| recovery.lost).unwrap_or_default();
                // Before the answer: from then on they must not be told the time, either.
                self.outgoing.end(&self.given_up);
                self.placer.forget(&self.given_up);
                answer(taken);
            }
            Event::Look(look) => {
                self.step(now);
                look(&mut self.node);
                // A read at another node may be about to wait for the news of a commit.
                self.outgoing.hurry();
            }
            Event::GivenUp(what) => self.is_over = Some(Failed { what, cause: Cause::GivenUp }),
            Event::Forgotten(what) => {
                self.is_over.get_or_insert(Failed { what, cause: Cause::Damage });
            }
            Event::Join { hello, answer } => self.join(*hello, answer, now),
        }
    }

    fn ask(&mut self, group: u64, id: u64, request: Request) {
        self.inputs.push(Input::Request { group, id, request });
    }

    /// Gives the node the inputs that have come.
    fn step(&mut self, now: Ticks) {
        self.node.step_all(now, self.inputs.drain(..), &mut self.out);
    }

    /// Returns the replica of the first group.
    fn replica(&self) -> &Replica {
        self.node.replica(FIRST_GROUP).expect("a node is opened with a replica of the first group")
    }

    fn next_request(&mut self) -> u64 {
        self.requests += 1;
        self.requests
    }

    /// Carries out the outputs of the replica.
    fn carry_out(&mut self, now: Ticks) {
        let mut ticket = None;
        for output in self.out.drain(..) {
            match output {
                Output::Send { group, to, bytes, may_wait } => {
                    self.outgoing.add(NodeId(to.0), group, bytes, may_wait);
                }
                Output::Disk { ticket: due } => ticket = ticket.max(Some(due)),
                Output::Reply { id, response } => {
                    if let Some(answer) = self.answers.remove(&id) {
                        answer(response);
                    }
                }
                Output::Trace(what) => tracing::debug!(event = "replica", what),
                Output::Trouble(what) => self.troubles.log(&what, now),
                Output::SnapshotRepeated(shard) => tracing::warn!(
                    event = "snapshot_repeated",
                    shard,
                    "commits wait for it if they are more than can be kept meanwhile: more \
                     --memory keeps more"
                ),
                Output::Damage(what) => self.troubles.add_damage(what, now),
                Output::Difference(found) => differences::log(&found),
            }
        }
        self.outgoing.flush(now);
        if let Some(ticket) = ticket
            && let Some(write) = self.node.log_work(ticket)
        {
            self.troubles.pace.ask(ticket, now);
            self.disk.write_log(ticket, write);
        }
    }

    /// Gives the disk threads the work that makes room for later writes.
    fn make_room(&mut self, now: Ticks) {
        let engine = self.node.engine();
        if engine.wants_segment(engine.log_next()) {
            self.disk.prepare_segment();
        }
        if now >= self.deleted_at.after(DELETED_TICKS) {
            self.deleted_at = now;
            self.disk.look_for_deleted_space(self.node.newest_write());
        }
        if self.trims_at.take_if(|at| *at <= now).is_some() {
            self.inputs.shrink_to_fit();
            self.out.shrink_to_fit();
            self.disk.trim_heap();
        }
        if now >= self.flush_after
            && let Some(flush) = self.node.begin_flush()
        {
            self.disk.flush(flush);
        }
    }

    fn act(&mut self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Send { to, bytes } => self.outgoing.send(to, ANNOUNCED, bytes),
                Action::Wake { group } => self.inputs.push(Input::Wake { group }),
                Action::Ask { group, request } => {
                    let id = self.next_request();
                    self.ask(group, id, request);
                }
            }
        }
    }

    /// Does the regular work: connections, joining nodes, versions, members and status.
    fn look(&mut self, now: Ticks) {
        let config = self.replica().raft().current_config().1.clone();
        let mut nodes: Vec<_> = config.members().iter().map(|id| NodeId(id.0)).collect();
        // A node with a higher number may have joined in an entry that is not here yet.
        let highest = NodeId(config.highest_id.0);
        // A removal that is not committed may be taken back, and that node may lead by then.
        let leaving = self.leaving(&config);
        if config.contains(self.replica().id()) {
            let is_kept = |node| nodes.contains(&node) || leaving.contains(&node) || node > highest;
            self.shared.witness.forget(is_kept);
            let left = self.shared.forget_others(is_kept);
            if !left.is_empty() {
                // A shard that was lost with them is never announced again.
                self.placer.forget(&left);
                self.disk.save_identity();
            }
            self.keep_address(&nodes);
        }
        let addresses = self.shared.addresses();
        // A new replica does not know the members yet, and one that was away lacks the latest. One
        // of those may lead, and needs an answer before it sends the entries that name it.
        let is_new = !config.contains(self.replica().id());
        nodes.extend(addresses.iter().map(|(node, _)| node).filter(|it| is_new || *it > highest));
        nodes.extend(leaving);
        nodes.retain(|node| !self.given_up.contains(node));
        self.outgoing.keep(&nodes);
        self.look_at_links(&config, now);
        self.admit(&addresses);
        self.tell_addresses();
        let is_time = self.placer.is_due(now);
        self.tell_versions(&config, is_time);
        if self.replica().is_ready() {
            self.change_members(&config, &addresses, now);
        }
        if is_time {
            self.tell_shards();
            if self.has_other_partners {
                self.look_at_partners(now);
            }
            (self.weakest, self.newest) = (None, self.node.newest_write());
            let (mut placement, mut actions) = (self.shared.placement(), Vec::new());
            self.placer.place(
                &mut self.node,
                &mut placement,
                (&config, &addresses),
                now,
                &mut actions,
            );
            drop(placement);
            self.act(actions);
        }
        self.tell_status(&config, &addresses, now);
    }

    /// Tells the placement which nodes are unsteady, and how distant this one is.
    fn look_at_links(&mut self, first: &Config, now: Ticks) {
        self.presence.set_voters(first.voters.iter().map(|id| NodeId(id.0)).collect(), now);
        if let Some(unsteady) = self.presence.unsteady(now) {
            let distance = self.shared.measure_distance(&self.presence.others());
            let mut placement = self.shared.placement();
            placement.set_unsteady(unsteady);
            placement.set_distance_ms(distance);
        }
    }

    /// Sets the newest cluster version that the programs of all members understand, for the first
    /// shard or for all.
    fn tell_versions(&mut self, config: &Config, for_all: bool) {
        let others = config.members().into_iter().filter(|id| *id != self.node.id());
        // A node that has not connected yet may run an old program.
        let known = others.map(|id| self.versions.get(&NodeId(id.0)).copied().unwrap_or(1));
        let version = known.min().unwrap_or(VERSION);
        match for_all {
            true => self.node.set_all_members_version(version),
            false => self.node.set_members_version(FIRST_GROUP, version),
        }
    }
}

/// Also after a panic.
impl Drop for Driver {
    fn drop(&mut self) {
        // They keep the data open, and the node may be started again in this process.
        self.shared.set_teller(None);
        self.shared.questions.end_all();
        self.shared.mailbox.close();
        (self.options.on_leadership)(Leadership::Unknown);
    }
}

/// Why a replica has stopped.
#[derive(Debug)]
pub(crate) struct Failed {
    pub(crate) what: String,
    pub(crate) cause: Cause,
}
