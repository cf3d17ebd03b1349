//! A node: the replicas of all groups that it has, on one engine with one log.
//!
//! ```text
//!            Timer    Message    Request    DiskDone
//!              │         │          │          │
//!   ┌──────────▼─────────▼──────────▼──────────▼─────────────────────────────────────────────┐
//!   │ step    replica of group 2    replica of group 3    …                                  │
//!   │            │ entries, votes      │                                                     │
//!   │            ▼                     ▼                                                     │
//!   │         one log: what a step has appended is written together ──► Disk {ticket} ─────► │
//!   │         one memtable: what is applied ──► one flush                                    │
//!   └──────────┬──────────────────────────────────────────┬──────────────────────────────────┘
//!            Send                                       Reply
//! ```
//!
//! # What is on the disk
//! ```text
//!   log       of each group: hard states, entries, truncations, snapshot positions  [`crate::log`]
//!   tables    the effects of a prefix of each group's log, and the states that say which prefixes
//!             these are, in one memtable, so in one flush                         [`crate::state`]
//! ```
//! Recovery takes the states from the tables and the rest from the log. Entries that are only in
//! the log are not applied: the protocol finds out which of them are committed.
//!
//! # Invariants
//! * I-S1: the applied index of a group is durable if and only if the effects are: the states are
//!   put into the memtable just before it is sealed.
//! * The log keeps each entry that is not in tables, and the last hard state of each group: that is
//!   written again before its record is released.
//! * Garbage is what lies below the watermark of the cluster, which the first group has: each node
//!   has a replica of that one.
//!
//! # What can fail
//! A failed write or sync of the log stops the node until it is opened again ([`Node::failure`]),
//! because only that shows what is on the disk. So does an entry that cannot be applied. A write
//! that finds no space waits for some. A flush or compaction that fails is tried again; if memory
//! runs out meanwhile, commits are answered with `Busy`.
//!
//! Damage that keeps the node from opening, applying or flushing ends it ([`Node::is_damaged`]): it
//! may have lost entries that it acknowledged, and a voter that forgets can lose commits. Its
//! directory is erased, and a node with a new id takes its place. A table that only a read finds
//! damaged does so once the node can be spared ([`Output::Damage`]): until then its vote and its
//! log may be all that keeps a group alive.
//!
//! # Not here
//! Threads, clocks, sockets.

mod agenda;
mod background;
mod begin;
mod calls;
mod clearing;
mod commits;
mod compare;
mod copies;
mod detours;
mod early;
mod elections;
mod ends;
mod erasing;
mod groups;
mod io;
mod large;
mod memory;
mod merges;
mod open;
mod pairs;
mod recovery;
mod replicas;
mod sending;
mod snapshots;
mod time;
mod writes;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::Waker;

use base::{KeyRange, Timestamp};
use raft::{ReplicaId, Ticks};
use storage::Engine;

use self::agenda::Agenda;
pub use self::background::Flush;
use self::background::Seal;
pub use self::calls::{Awaited, CALLS};
use self::calls::{Calls, Purpose};
use self::clearing::Clearing;
pub use self::clearing::TableWrite;
use self::commits::{Commits, Rounds};
use self::compare::{Comparison, Suspects};
pub use self::compare::{DAMAGED, Difference, DigestRead};
pub use self::detours::origin_of;
use self::early::EarlyAnswers;
use self::elections::Elections;
use self::ends::Ends;
pub use self::io::{Input, Output};
use self::pairs::Pairs;
use self::replicas::Replicas;
use self::time::Questions;
pub use self::time::{TIME, ask_time, told_time};
use self::writes::PendingWrite;
use crate::options::{FIRST_GROUP, ReplicaOptions};
use crate::refusal::Refusal;
use crate::replica::{LeaseClock, Replica, Teller};
use crate::request::{Request, Response};
use crate::support::{self, Support};

/// Election timeouts after which idle replicas give the memory of their buffers back. Most groups
/// fall idle after each commit, and would allocate it all again for the next one.
const IDLE_TIMEOUTS: u64 = 4;

/// A node with its replicas.
pub struct Node {
    options: Arc<ReplicaOptions>,
    version_max: u64,
    engine: Arc<Engine>,
    replicas: Replicas,
    agenda: Agenda,
    /// The groups that the node has left, and the last replica that it had of each.
    gone: BTreeMap<u64, ReplicaId>,
    /// Messages for groups that the node does not know yet, the newest first.
    early: VecDeque<groups::Early>,
    /// Merges that a snapshot or a removal has made impossible here.
    skipped: Vec<merges::Skipped>,
    /// When the node looks for rows that belong to no replica, if there may be any.
    strays_at: Option<Ticks>,
    /// The keys that a recovery has given up.
    lost_keys: Vec<KeyRange>,
    elections: Elections,
    time: Questions,
    calls: Calls,
    commits: Commits,
    ends: Ends,
    pairs: Pairs,
    early_answers: EarlyAnswers,
    comparison: Comparison,
    suspects: Suspects,
    waker: Waker,
    clock: Option<LeaseClock>,
    support: Arc<Support>,
    /// The nodes whose disks are known to be full.
    full_nodes: Arc<[ReplicaId]>,
    damaged_nodes: Arc<[ReplicaId]>,
    opened_at: Ticks,
    now: Ticks,
    wall_ms: u64,
    /// The groups with replicas that had an input during this step.
    touched: Vec<u64>,
    /// Something has changed for [`Node::take_news`].
    has_news: bool,
    writes: VecDeque<PendingWrite>,
    next_ticket: u64,
    /// When the node looks whether there is space, if those writes wait for some.
    space_at: Option<Ticks>,
    /// Sealed memtables that are not in tables yet.
    seals: VecDeque<Seal>,
    /// A flush runs on another thread.
    is_flushing: bool,
    /// A chunk of a snapshot is being read.
    is_reading: bool,
    sending: sending::Sending,
    /// The driver writes tables on another thread, and whether it does now.
    writes_beside: bool,
    is_writing: bool,
    /// The group whose snapshot was written to last.
    written_last: u64,
    /// The groups whose keys are about to be replaced.
    clearing: BTreeMap<u64, Clearing>,
    /// Number of memtables that were flushed, and of groups that were split or absorbed.
    flushes: u64,
    reshapes: u64,
    /// After a failure in the background, steps do no background work until then.
    rests_until: Ticks,
    /// When a step next looks whether the log has failed.
    looks_at_log: Ticks,
    /// Erasing pauses until then, after it met a damaged table.
    erases_at: Ticks,
    /// The watermark that the engine has.
    collected: Timestamp,
    /// No version that was ever written here is newer.
    newest: Timestamp,
    failure: Option<String>,
    is_damaged: bool,
    /// A call to the disk has failed since the node was opened.
    has_disk_failed: bool,
}

impl Node {
    /// Processes one input and appends the outputs.
    pub fn step(&mut self, now: Ticks, input: Input, out: &mut Vec<Output>) {
        self.step_all(now, [input], out);
    }

    /// Processes inputs that have come at the same time. What follows from them for the whole node
    /// is done once: one write of the log, and one question for the time.
    pub fn step_all(
        &mut self,
        now: Ticks,
        inputs: impl IntoIterator<Item = Input>,
        out: &mut Vec<Output>,
    ) {
        self.now = self.now.max(now);
        for input in inputs {
            if self.failure.is_none() {
                let before = self.touched.len().saturating_sub(1);
                self.take(input, out);
                // The next one may be for a group that a split has just made.
                let mut touched = self.touched[before..].iter();
                let is_reshaped =
                    |group| self.replicas.get(group).is_some_and(Replica::is_reshaped);
                if touched.any(is_reshaped) {
                    self.reshape(out);
                }
            } else if let Input::Request { id, .. } = input {
                let response = Response::Unknown { hint: None };
                out.push(Output::Reply { id, response });
            }
        }
        self.finish(out);
        if self.options.has_inline_background && self.failure.is_none() {
            if self.engine.is_short_of_space() {
                self.engine.look_after_disk(&|| ());
            }
            if self.wants_background() && self.rests_until <= now {
                self.background(now, out);
            }
        }
        self.look_at_log();
    }

    fn take(&mut self, input: Input, out: &mut Vec<Output>) {
        match input {
            Input::Timer => {
                self.tick(out);
                self.compare(out);
                self.look_for_space(out);
            }
            Input::Message { group: TIME, from, bytes } if compare::is_about(&bytes) => {
                self.receive_comparison(from, &bytes, out);
            }
            Input::Message { group: TIME, from, bytes } if support::is_about(&bytes) => {
                let answer = self.support.receive(from, &bytes, self.now);
                out.extend(answer.map(|bytes| Output::send_later(TIME, from, bytes)));
            }
            Input::Message { group: TIME, from, bytes } => self.receive_time(from, &bytes, out),
            Input::Message { group: CALLS, from, bytes } => self.receive_call(from, &bytes, out),
            Input::Message { group, from, bytes } => self.receive(group, from, &bytes, out),
            Input::DiskDone { ticket, result } => self.disk_done(ticket, result, out),
            Input::Request { id, request: Request::CommitAll(parts), .. } => {
                self.commit_all(id, parts, Rounds::Two, out);
            }
            Input::Request { id, request: Request::CommitAtOnce(parts), .. } => {
                self.commit_all(id, parts, Rounds::One, out);
            }
            Input::Request { id, request: Request::Merge { at }, .. } => {
                self.call(at.clone(), Request::Merge { at }, Purpose::Order { id }, out);
            }
            Input::Request { id, request: Request::Split { group, .. }, .. }
                if self.gone.contains_key(&group) =>
            {
                // It was merged since: this is an old request, or a number that was lost.
                let response = Response::Refused(Refusal::OtherGroup);
                out.push(Output::Reply { id, response });
            }
            Input::Request { group, id, request } => match self.touch(group) {
                Some(replica) => replica.request(id, request, out),
                None => {
                    let response = Response::NotLeader { hint: None };
                    out.push(Output::Reply { id, response });
                }
            },
            Input::Wake { group } => {
                if let Some(replica) = self.touch(group) {
                    replica.wake(out);
                }
            }
        }
    }

    /// Returns the replica of a group, with its time set, for an input.
    fn touch(&mut self, group: u64) -> Option<&mut Replica> {
        let replica = self.replicas.get_mut(&group)?;
        replica.set_time(self.now, self.wall_ms);
        if self.touched.last() != Some(&group) {
            self.touched.push(group);
        }
        Some(replica)
    }

    /// Handles the timeouts of the replicas, and what threads have asked of their leaders.
    fn tick(&mut self, out: &mut Vec<Output>) {
        let interval = self.options.raft.heartbeat_ticks.max(1);
        let others = self.agenda.take_due(self.now, interval).into_iter();
        self.elections.pass(self.now, interval);
        for group in [FIRST_GROUP].into_iter().chain(others.filter(|group| *group != FIRST_GROUP)) {
            // All others need the first group.
            if let Some(replica) = self.replicas.get_mut(&group).filter(|_| group != FIRST_GROUP)
                && replica.wants_election(self.now)
                && let Some(until) = self.elections.wait(group, interval)
            {
                replica.put_election_off(until);
                self.agenda.pass_turn_on();
            }
            let has_waited = self.agenda.has_waited(group);
            if let Some(replica) = self.touch(group) {
                if has_waited {
                    replica.excuse_silence();
                }
                replica.tick(out);
            }
        }
        self.repeat_calls(out);
        for number in self.commits.owed_announcements(self.now) {
            self.announce(number, None, out);
        }
        self.give_commits_up(out);
        let interval = IDLE_TIMEOUTS * self.options.raft.election_timeout_ticks;
        for group in self.agenda.take_idle(self.now, interval) {
            self.replicas.get_mut(&group).into_iter().for_each(Replica::release_buffers);
        }
    }

    /// Gives an input to all replicas.
    fn each(&mut self, mut take: impl FnMut(&mut Replica)) {
        self.touched.clear();
        for (group, replica) in self.replicas.iter_mut() {
            replica.set_time(self.now, self.wall_ms);
            take(replica);
            self.touched.push(*group);
        }
    }

    /// Does the work of the whole node that follows from the inputs of its replicas.
    fn finish(&mut self, out: &mut Vec<Output>) {
        self.touched.sort_unstable();
        self.touched.dedup();
        while self.failure.is_none()
            && (self.serve_replicas(out)
                || self.keep_time(out)
                || self.serve_calls(out)
                || self.follow_early(out)
                || self.follow_promises(out)
                || self.follow_merges(out)
                || self.follow_ends(out)
                || self.erase_strays(out))
        {}
        let questions = self.support.take_questions(self.now).into_iter();
        out.extend(questions.map(|(to, bytes)| Output::send_later(TIME, to, bytes)));
        self.answer_early(out);
        self.serve_partner_first(out);
        self.write_log(out);
        self.engine.set_groups(self.replicas.len());
        self.collect();
        self.note_timeouts();
        self.note_senders();
        #[cfg(debug_assertions)]
        self.check_invariants();
        self.touched.clear();
    }

    /// Records when the replicas of this step have something to do next, and whether their groups
    /// have changed.
    fn note_timeouts(&mut self) {
        for group in &self.touched {
            let Some(replica) = self.replicas.get_mut(group) else {
                self.agenda.set(*group, None);
                self.has_news = true;
                continue;
            };
            self.agenda.set(*group, replica.next_deadline());
            if replica.has_news() {
                self.has_news = true;
                self.replicas.look_at_order(*group);
            }
        }
    }

    /// Returns what [`Node::take_news`] would.
    pub fn has_news(&self) -> bool {
        self.has_news
    }

    /// Returns true if a replica has come or gone since the last call, or one has another leader,
    /// other members or other keys.
    pub fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.has_news)
    }

    /// Returns true if there may be more to do.
    fn serve_replicas(&mut self, out: &mut Vec<Output>) -> bool {
        if self.reshape(out) {
            // What follows may hold another split: nothing may be flushed before that, either.
            return true;
        }
        let mut is_more = false;
        for at in 0..self.touched.len() {
            let group = self.touched[at];
            let is_clearing = self.is_clearing(group);
            let Some(replica) = self.replicas.get_mut(&group) else { continue };
            if let Some(what) = replica.failure() {
                self.is_damaged |= replica.is_damaged();
                self.failure.get_or_insert(what.to_string());
                return false;
            }
            if !is_clearing
                && replica.is_removed()
                && self.rests_until.max(self.erases_at) <= self.now
            {
                self.remove_replica(group, out);
                is_more = true;
            } else if !is_clearing && let Some(arrived) = replica.take_arrived() {
                self.install(group, arrived, out);
                is_more = true;
            } else if let Some(position) = replica.take_flush_request() {
                self.flush_for(group, position, out);
                is_more = true;
            }
        }
        is_more
            || !self.writes_beside && self.write_chunks(out)
            || self.options.has_inline_background && (self.read_chunk(out) || self.read_digest(out))
    }

    /// Does what follows from splits and merges that were applied. Nothing may be flushed before
    /// that. Returns true if there were any.
    fn reshape(&mut self, out: &mut Vec<Output>) -> bool {
        let mut is_any = false;
        for at in 0..self.touched.len() {
            let group = self.touched[at];
            let Some(replica) = self.replicas.get_mut(&group) else { continue };
            if let Some(offspring) = replica.take_offspring() {
                self.split_off(group, offspring, &mut BTreeMap::new(), out);
            } else if let Some(absorbed) = replica.take_absorbed() {
                self.absorb(group, &absorbed, &mut BTreeMap::new(), out);
            } else {
                continue;
            }
            self.reshapes += 1;
            is_any = true;
        }
        is_any
    }

    /// Raises the watermark of the engine to that of the cluster.
    fn collect(&mut self) {
        let watermark = self.replicas.get(&FIRST_GROUP).map(Replica::gc_timestamp);
        if let Some(watermark) = watermark.filter(|watermark| *watermark > self.collected) {
            self.collected = watermark;
            self.engine.collect(watermark);
        }
    }

    /// Stops the node until it is opened again.
    fn fail(&mut self, what: String) {
        self.failure.get_or_insert(what);
    }

    /// Returns the text of an error that the node is about to stop for.
    fn blame_disk(&mut self, error: &storage::Error) -> String {
        self.look_for_damage(error);
        error.to_string()
    }

    /// Stops the node for good if an error reports damage on the disk.
    fn look_for_damage(&mut self, error: &storage::Error) {
        self.has_disk_failed = true;
        if matches!(error, storage::Error::Damaged { .. }) {
            self.is_damaged = true;
            self.fail(error.to_string());
        }
    }

    /// Sets the time of the wall clock. It makes timestamps readable for people, and orders
    /// nothing.
    pub fn set_wall_clock(&mut self, wall_ms: u64) {
        self.wall_ms = wall_ms;
    }

    /// Sets the waker for transactions on a leader's shard that need a step of this node, with
    /// [`Input::Timer`]. Must be called before the first step.
    pub fn set_waker(&mut self, waker: &Waker) {
        self.waker = waker.clone();
        for (group, replica) in self.replicas.iter_mut() {
            replica.set_waker(self.agenda.waker(*group, waker));
        }
    }

    /// Sets the clock by which threads that read on a leader's shard check its lease. It must be
    /// the clock that gives steps their time. Without it those threads ask the replica. Must be
    /// called before the first step.
    pub fn set_clock(&mut self, clock: &LeaseClock) {
        self.clock = Some(clock.clone());
        self.each(|replica| replica.set_clock(clock.clone()));
    }

    /// Sets the nodes whose disks are full. No replica leaves the leadership to one of them.
    pub fn set_full_nodes(&mut self, nodes: &[ReplicaId]) {
        if *self.full_nodes != *nodes {
            self.full_nodes = nodes.into();
            for (_, replica) in self.replicas.iter_mut() {
                replica.set_full_nodes(self.full_nodes.clone());
            }
        }
    }

    /// Sets the nodes that have damaged files. A leader that cannot read prefers other heirs.
    pub fn set_damaged_nodes(&mut self, nodes: &[ReplicaId]) {
        if *self.damaged_nodes != *nodes {
            self.damaged_nodes = nodes.into();
            for (_, replica) in self.replicas.iter_mut() {
                replica.set_damaged_nodes(self.damaged_nodes.clone());
            }
        }
    }

    /// Sets the newest cluster version that the programs of all members of a group understand. If
    /// the group is led here and has an older one, it gets the next.
    pub fn set_members_version(&mut self, group: u64, version: u64) {
        if let Some(replica) = self.replicas.get_mut(&group) {
            replica.set_members_version(version);
        }
    }

    /// As [`Node::set_members_version`], for all groups.
    pub fn set_all_members_version(&mut self, version: u64) {
        self.replicas.iter_mut().for_each(|(_, replica)| replica.set_members_version(version));
    }

    /// Returns when [`Input::Timer`] is due next; none if no timeout is running.
    pub fn next_deadline(&self) -> Option<Ticks> {
        if self.failure.is_some() {
            return None;
        }
        let own = [
            self.agenda.next(),
            self.time_deadline(),
            self.calls.next_deadline(),
            self.commits.next_deadline(),
            self.ends.next_deadline(),
            self.pairs.next_deadline(),
            self.compare_deadline(),
            self.support.next_deadline(),
            self.space_at,
        ];
        own.into_iter().flatten().min()
    }

    /// Returns its id.
    pub fn id(&self) -> ReplicaId {
        self.options.id
    }

    /// Returns the groups of its replicas, in order.
    pub fn groups(&self) -> impl Iterator<Item = u64> {
        self.replicas.keys().copied()
    }

    /// Returns its replicas and their groups, in order.
    pub fn replicas(&self) -> impl Iterator<Item = (u64, &Replica)> {
        self.replicas.iter().map(|(group, replica)| (*group, replica))
    }

    /// Returns a number that rises whenever a replica is made or may change.
    pub fn changes(&self) -> u64 {
        self.replicas.changes()
    }

    /// Returns the groups whose replicas may have changed since [`Node::changes`] returned a
    /// number, in order. For zero these are all.
    pub fn changed_since(&self, changes: u64) -> impl Iterator<Item = u64> {
        self.replicas.changed_since(changes)
    }

    /// Returns its replica of a group.
    pub fn replica(&self, group: u64) -> Option<&Replica> {
        self.replicas.get(&group)
    }

    /// Returns until when it may read a group without asking other nodes.
    pub fn lease_until(&self, group: u64) -> Option<Ticks> {
        self.replica(group)?.lease_until(self.now)
    }

    /// Returns what answers questions for the time on any thread, if this node leads the first
    /// group.
    pub fn teller(&self) -> Option<&Arc<Teller>> {
        self.replica(FIRST_GROUP)?.teller()
    }

    /// Returns its storage engine.
    pub fn engine(&self) -> &Arc<Engine> {
        &self.engine
    }

    /// Returns why the node has stopped, if it has. It does nothing until it is opened again.
    pub fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// Returns true if the failure is damage: opening the node again does not help. Erase its
    /// directory, and let a node with a new id take its place.
    pub fn is_damaged(&self) -> bool {
        self.is_damaged
    }

    /// Returns true if the failure is that other nodes have lost commits which this one has.
    /// Opening it again does not help, and its directory must be kept.
    pub fn is_contradicted(&self) -> bool {
        self.replicas.values().any(|replica| replica.is_contradicted)
    }

    /// Reads everything that the node has on the disk. Damage ends the node ([`Node::failure`]).
    ///
    /// # Errors
    /// The damage, or a failure of the disk.
    pub fn verify(&mut self) -> storage::Result<()> {
        let verified = self.engine.verify();
        if let Err(error) = &verified {
            self.look_for_damage(error);
        }
        verified.map(|_| ())
    }

    /// # Panics
    /// If an invariant of the node or its replicas does not hold.
    pub fn check_invariants(&self) {
        if self.failure.is_some() {
            return;
        }
        let touched = self.touched.iter().filter_map(|group| self.replicas.get(group));
        touched.for_each(Replica::check_invariants);
        for (group, replica) in self.replicas.iter() {
            assert_eq!(self.agenda.timeout(*group), replica.next_deadline(), "group {group}");
        }
        self.replicas.check_order();
        let tickets = self.writes.iter().map(|write| write.ticket);
        assert!(tickets.is_sorted(), "writes are in order");
        let mut keys: Vec<_> = self.replicas.values().map(Replica::keys).collect();
        keys.retain(|keys| !keys.is_empty());
        keys.sort_by(|a, b| a.start.cmp(&b.start));
        let are_apart = keys.windows(2).all(|pair| !pair[0].overlaps(pair[1]));
        assert!(are_apart, "each key has at most one replica on a node: {keys:?}");
    }
}
