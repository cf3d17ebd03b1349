//! One replica: its state, and the one function through which everything happens to it.
//!
//! ```text
//!                     no leader for a while          a majority would        a majority has
//!   ┌──────────┐                 ┌──────────────┐        ┌───────────┐           ┌────────┐
//!   │ Follower │────────────────►│ PreCandidate │───────►│ Candidate │──────────►│ Leader │
//!   └──────────┘                 └──────────────┘        └───────────┘           └────────┘
//!        ▲   TimeoutNow ────────────────────────────────────►│                       │
//!        └───────────────────────────────────────────────────┴───────────────────────┘
//!              a leader of this term, or a newer term; the leader: no quorum answers
//! ```
//!
//! # Invariants
//! * The term never falls, and within a term the vote is given once (Raft §5.2).
//! * `base ≤ commit ≤ last`; what is committed is never removed (§5.4).
//! * A vote, an acknowledgement and the leader's own share of a quorum cover only what is durable
//!   here.
//!
//! # Where it departs from the paper
//! * A candidate asks for votes only when its own vote is durable, and with it its log. Otherwise
//!   it could crash, forget the end of its log, stand again *in the same term*, and be elected by
//!   answers that were given to the longer log.
//! * The leader's own disk counts in the quorum like any other and may be the slowest one (thesis
//!   §10.2.1).
//! * Nothing depends on the order in which the driver handles outputs, except that writes are in
//!   order.
//!
//! # Not here
//! The meaning of commands, the place of bytes, the identity of nodes, and the id of the group.

mod check;
mod election;
mod feed;
mod follower;
mod force;
mod leader;
mod lease;
mod membership;
mod reads;
mod recovery;
mod snapshots;

use std::sync::Arc;

pub use lease::Answers;
pub use recovery::{Recovered, RecoveryError};

use crate::config::Configs;
use crate::log::Log;
use crate::progress::Feeding;
use crate::types::Random;
use crate::{
    Body, Config, HardState, Input, LogIndex, Message, Options, Output, Position, Refusal,
    ReplicaId, SnapshotMeta, Stamp, Term, Ticks,
};
use follower::Following;
use leader::Leading;

/// How often the time for an election is doubled, if votes do not come in time.
const DOUBLINGS_MAX: u8 = 4;

/// The role of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Takes entries from a leader, or waits for one. Learners are always followers.
    Follower,
    /// Asks whether it would be elected (thesis §9.6).
    PreCandidate,
    /// Asks for votes (Raft §5.2).
    Candidate,
    /// Leads the group.
    Leader,
}

/// The leader's view of another replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Other {
    /// Its id.
    pub id: ReplicaId,
    /// The index up to which its log is known to be durable.
    pub matched: LogIndex,
    /// When its last message arrived, or when this leader first listed it.
    pub heard_at: Ticks,
    /// When the newest heartbeat that it has answered was sent: it was alive after that.
    pub alive_at: Option<Ticks>,
    /// True if it has answered this leader.
    pub has_answered: bool,
    /// True if it needs entries that the log no longer has, and so gets a snapshot.
    pub gets_snapshot: bool,
}

/// A replica of one group. The documentation of the crate shows how it is driven.
#[derive(Debug, Clone)]
pub struct Raft {
    id: ReplicaId,
    options: Options,
    random: Random,
    now: Ticks,

    hard_state: HardState,
    /// The hard state last given to the driver to write, and the durable one.
    handed_state: HardState,
    durable_state: HardState,
    log: Log,
    configs: Configs,
    commit: LogIndex,
    applied: LogIndex,

    role: Role,
    leader: Option<ReplicaId>,
    /// Until then no vote is given: a leader's lease may rely on that (thesis §4.2.3, §6.4.1).
    promised_until: Ticks,
    /// When this replica starts an election, or gives one up, and since when it waits for that.
    deadline: Ticks,
    waits_since: Ticks,
    /// Its elections that have timed out since it last knew a leader.
    late_elections: u8,
    /// The group is idle, and this replica expects no heartbeats.
    is_quiet: bool,
    /// As a leader, this replica lets an idle group fall quiet.
    may_fall_quiet: bool,
    /// Replicas that were added later get a snapshot, even if the log still has all entries.
    needs_state: bool,
    ballot: Ballot,
    votes: Vec<(ReplicaId, bool)>,
    following: Following,
    leading: Leading,

    /// The role, term and leader last announced to the driver.
    announced: (Role, Term, Option<ReplicaId>),
}

/// What to send as soon as the hard state is durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ballot {
    Nothing,
    /// The vote of this replica.
    Grant(ReplicaId),
    /// Requests for the votes of others.
    Request {
        is_transfer: bool,
    },
}

impl Raft {
    /// Processes one input, at a moment of this replica's clock, and appends the outputs.
    ///
    /// If the clock steps back, time stands still here.
    ///
    /// # Panics
    /// If other replicas broke a promise, so that a committed entry would have to be removed.
    pub fn step(&mut self, now: Ticks, input: Input, out: &mut Vec<Output>) {
        self.now = self.now.max(now);
        match input {
            Input::Tick => self.tick(out),
            Input::Message(message) => self.receive(message, out),
            Input::Propose { commands, expected_term } => {
                self.propose(commands, expected_term, out);
            }
            Input::Persisted(stamp) => self.persisted(stamp, out),
            Input::Applied(index) => self.applied = self.applied.max(index.min(self.commit)),
            Input::Committed(index) => self.commit_to(index.min(self.log.last_index()), out),
            Input::Read { id, mode } => self.read(id, mode, out),
            Input::Transfer(to) => self.transfer(to, out),
            Input::Change { voters, learners, expected_term } => {
                self.change(voters, learners, expected_term, out);
            }
            Input::Retire(id) => self.retire(id, out),
            Input::Campaign => self.campaign_if_free(out),
            Input::Wake => self.wake_with_leader(None, out),
            Input::Compact(upto) => self.compact(upto),
            Input::SnapshotChunk { to, meta, offset, data, is_last } => {
                self.send_chunk(to, meta, offset, data, is_last, out);
            }
            Input::SnapshotFailed(to) => self.snapshot_failed(to),
            Input::SnapshotDone { id, is_installed } => self.snapshot_done(id, is_installed, out),
            Input::Adopt(meta) => self.adopt(meta, out),
            Input::Force { term, config, without, commands } => {
                self.force(term, config, without, commands, out);
            }
        }
        self.finish(out);
    }

    /// Returns when [`Input::Tick`] is due next; none if no timeout is running.
    pub fn next_deadline(&self) -> Option<Ticks> {
        match self.role {
            _ if self.is_quiet => None,
            Role::Leader => Some(self.leading.heartbeat_due),
            _ if self.may_stand() => Some(self.deadline),
            _ => None,
        }
    }

    /// Sends entries to the other replicas, hands over new writes, and announces changes.
    fn finish(&mut self, out: &mut Vec<Output>) {
        if self.role == Role::Leader && !self.rest(out) {
            self.feed_all(out);
        }
        self.write(out);
        if cfg!(mutant = "promises_before_disk") {
            self.durable_state = self.hard_state;
            self.log.covered_by_snapshot(self.log.last_index());
            self.settle(out);
            self.write(out);
        }
        let role = (self.role, self.hard_state.term, self.leader);
        if role != self.announced {
            self.announced = role;
            let (role, term, leader) = role;
            out.push(Output::RoleChanged { role, term, leader });
        }
        #[cfg(debug_assertions)]
        self.check_invariants();
    }

    /// Hands over everything new since the last write, as one write.
    fn write(&mut self, out: &mut Vec<Output>) {
        let changed = self.handed_state != self.hard_state;
        let unwritten = self.log.take_unwritten();
        if !changed && unwritten.is_none() {
            return;
        }
        self.handed_state = self.hard_state;
        let (cut_from, entries) = unwritten.unwrap_or_default();
        let hard_state = changed.then_some(self.hard_state);
        let stamp = Stamp {
            hard_state: self.hard_state,
            accepted_term: self.log.accepted_term(),
            index: self.log.last_index(),
        };
        out.push(Output::Append { cut_from, entries, hard_state, stamp });
    }

    fn persisted(&mut self, stamp: Stamp, out: &mut Vec<Output>) {
        // Both parts only grow, so an old stamp adds nothing.
        let is_known = self.handed_state.covers(&stamp.hard_state);
        if is_known && stamp.hard_state.covers(&self.durable_state) {
            self.durable_state = stamp.hard_state;
        }
        self.log.persisted(stamp.accepted_term, stamp.index);
        self.settle(out);
    }

    /// Sends or counts what waited for durable writes.
    fn settle(&mut self, out: &mut Vec<Output>) {
        self.settle_ballot(out);
        match self.role {
            Role::Leader => self.count_acknowledgements(out),
            _ => self.settle_acknowledgement(out),
        }
    }

    fn tick(&mut self, out: &mut Vec<Output>) {
        match self.role {
            _ if self.is_quiet => {}
            Role::Leader => self.tick_leader(out),
            _ if self.now < self.deadline || !self.may_stand() => {}
            // Its own disk is slow, and another election would only make it slower.
            _ if self.ballot != Ballot::Nothing => self.draw_deadline(),
            Role::Candidate => {
                self.late_elections = DOUBLINGS_MAX.min(self.late_elections + 1);
                self.ask_around(out);
            }
            _ => self.ask_around(out),
        }
    }

    fn receive(&mut self, message: Message, out: &mut Vec<Output>) {
        let Message { from, to, term, body } = message;
        if to != self.id || from == self.id {
            return;
        }
        // These two concern a term that has not begun, and do not begin it.
        match body {
            Body::PreVote { last } => return self.answer_pre_vote(from, term, last, out),
            Body::PreVoteReply { asked, is_granted } => {
                return self.count_pre_vote(from, term, asked, is_granted, out);
            }
            Body::Removed => return,
            _ => {}
        }
        let is_from_leader = body.is_from_leader();
        if term < self.hard_state.term {
            // A leader that was cut off learns that its term is over (it would get nothing else
            // from this replica, and a replica in a newer term could not join it), a candidate that
            // it has lost.
            match body {
                _ if is_from_leader => self.send(from, Body::Stale, out),
                Body::Vote { .. } => self.send(from, Body::VoteReply { is_granted: false }, out),
                _ => {}
            }
            return;
        }
        if term > self.hard_state.term {
            if let Body::Vote { is_transfer: false, .. } = body
                && self.is_promised()
            {
                // Thesis §4.2.3: a candidate that disturbs a leader gets no vote, and its term is
                // ignored.
                return;
            }
            // Raft §5.1.
            self.step_down(term, is_from_leader.then_some(from), out);
        }
        if self.role == Role::Leader {
            self.welcome_back(from);
        }
        match body {
            Body::Append { previous, commit, entries } => {
                self.accept(from, previous, commit, entries, out);
            }
            Body::Heartbeat { commit, round, sent, is_quiet } => {
                self.answer_heartbeat(from, commit, round, sent, is_quiet, out);
            }
            Body::Snapshot { meta, offset, data, is_last } => {
                self.accept_chunk(from, meta, offset, data, is_last, out);
            }
            Body::TimeoutNow => self.take_over(out),
            Body::Vote { last, is_transfer } => self.answer_vote(from, last, is_transfer, out),
            Body::VoteReply { is_granted } => self.count_vote(from, is_granted, out),
            _ if self.role != Role::Leader => {}
            Body::AppendReply { matched } => self.acknowledged(from, matched, out),
            Body::AppendReject { previous, hint } => self.rejected(from, previous, hint),
            Body::HeartbeatReply { round, sent } => self.heard_of(from, round, sent, out),
            Body::SnapshotReply { id, offset } => self.chunk_arrived(from, id, offset, out),
            // Handled above; `Stale` has only its term to say.
            Body::PreVote { .. } | Body::PreVoteReply { .. } | Body::Stale | Body::Removed => {}
        }
    }

    fn send(&self, to: ReplicaId, body: Body, out: &mut Vec<Output>) {
        let message = Message { from: self.id, to, term: self.hard_state.term, body };
        out.push(Output::Send(message));
    }

    /// Becomes a follower, in a newer term or in this one.
    fn step_down(&mut self, term: Term, leader: Option<ReplicaId>, out: &mut Vec<Output>) {
        if term > self.hard_state.term {
            self.hard_state = HardState { term, vote: None };
            self.ballot = Ballot::Nothing;
            self.following.enter_term(self.commit);
        } else if matches!(self.ballot, Ballot::Request { .. }) {
            self.ballot = Ballot::Nothing;
        }
        if self.role == Role::Leader {
            let leading = std::mem::take(&mut self.leading);
            leading.resign(leader, out);
        }
        self.role = Role::Follower;
        self.leader = leader;
        self.is_quiet = false;
        self.draw_deadline();
    }

    /// Advances the commit index. The caller knows that a quorum has the entries.
    fn commit_to(&mut self, index: LogIndex, out: &mut Vec<Output>) {
        if index > self.commit {
            if self.role == Role::Leader {
                let newly = self.log.from(self.commit.next());
                let newly = newly.take_while(|entry| entry.index <= index);
                let bytes: usize = newly.map(crate::Entry::bytes).sum();
                self.leading.uncommitted_bytes =
                    self.leading.uncommitted_bytes.saturating_sub(bytes);
            }
            self.commit = index;
            out.push(Output::Commit(index));
        }
    }

    fn compact(&mut self, upto: LogIndex) {
        // Unapplied entries stay, because their effects are nowhere else yet.
        let upto = upto.min(self.applied);
        if upto > self.log.base().index {
            self.log.compact(upto);
            self.configs.compact(upto);
        }
    }

    fn wake(&mut self, out: &mut Vec<Output>) {
        match self.role {
            _ if !self.is_quiet => {}
            Role::Leader => self.wake_leader(out),
            _ => {
                self.is_quiet = false;
                self.draw_deadline();
            }
        }
    }

    /// Draws a random time to wait for a leader, or for an election (Raft §5.2).
    fn draw_deadline(&mut self) {
        let doublings = if self.role == Role::Candidate { self.late_elections } else { 0 };
        let least = self.options.election_timeout_ticks.saturating_mul(1 << doublings);
        self.waits_since = self.now;
        self.deadline = self.now.after(least + self.random.below(least.max(1)));
    }

    fn config(&self) -> &Arc<Config> {
        self.configs.newest().1
    }

    /// Announces the configuration in force, and updates the leader's list of replicas.
    fn config_changed(&mut self, out: &mut Vec<Output>) {
        let (index, config) = self.configs.newest();
        out.push(Output::ConfigChanged { index, config: Arc::clone(config) });
        if self.role == Role::Leader {
            self.leading.reconcile(self.id, config, self.log.last_index(), self.now);
        }
    }
}

/// Read access to the state of a replica.
impl Raft {
    /// Returns its id.
    pub fn id(&self) -> ReplicaId {
        self.id
    }

    /// Returns its role.
    pub fn role(&self) -> Role {
        self.role
    }

    /// Returns its term.
    pub fn term(&self) -> Term {
        self.hard_state.term
    }

    /// Returns the term and the vote in it.
    pub fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// Returns the leader, as far as this replica knows.
    pub fn leader(&self) -> Option<ReplicaId> {
        self.leader
    }

    /// Returns true if it leads, or has a leader that it has heard within an election timeout, or
    /// that is only quiet.
    pub fn is_led(&self, now: Ticks) -> bool {
        let is_there = || self.is_quiet || now < self.promised_until;
        self.role == Role::Leader || self.leader.is_some() && is_there()
    }

    /// Returns the commit index.
    pub fn commit_index(&self) -> LogIndex {
        self.commit
    }

    /// Returns the index up to which the log is durable.
    pub fn durable_index(&self) -> LogIndex {
        self.log.durable()
    }

    /// Returns the end of the log.
    pub fn last(&self) -> Position {
        self.log.last()
    }

    /// Returns the entry before the first one in memory.
    pub fn base(&self) -> Position {
        self.log.base()
    }

    /// Returns an entry, if it is in memory.
    pub fn entry(&self, index: LogIndex) -> Option<&crate::Entry> {
        self.log.entry(index)
    }

    /// Returns the configuration in force and its index.
    pub fn current_config(&self) -> (LogIndex, &Arc<Config>) {
        self.configs.newest()
    }

    /// Returns true if the group is idle and this replica expects no heartbeats.
    pub fn is_quiet(&self) -> bool {
        self.is_quiet
    }

    /// Releases the memory that is kept for more entries and messages.
    pub fn shrink_to_fit(&mut self) {
        self.log.shrink_to_fit();
        self.votes.shrink_to_fit();
        self.leading.shrink_to_fit();
    }

    /// Sets whether the group may fall quiet while this replica leads it: only once the drivers of
    /// all members notice by themselves when its node is gone. By default it may.
    pub fn set_may_fall_quiet(&mut self, may_fall_quiet: bool) {
        self.may_fall_quiet = may_fall_quiet;
    }

    /// Describes a snapshot of the state after an index was applied, under an id that the driver
    /// chooses. None if that index is not committed or no longer in the log.
    pub fn snapshot_meta(&self, index: LogIndex, id: u64) -> Option<SnapshotMeta> {
        let term = self.log.term_at(index).filter(|_| index <= self.commit)?;
        let (config_index, config) = self.configs.at(index);
        let position = Position { term, index };
        Some(SnapshotMeta { position, config: Arc::clone(config), config_index, id })
    }

    /// Returns, for a leader, the index up to which the log of each other replica is known to be
    /// durable. The driver keeps the entries behind it from compaction, while it can afford to.
    pub fn matched(&self) -> impl Iterator<Item = (ReplicaId, LogIndex)> {
        self.leading.progress.iter().map(|progress| (progress.id, progress.matched))
    }

    /// Returns true if this leader has heard another replica within some ticks, or if the group is
    /// quiet and that one was there when it fell quiet.
    pub fn hears(&self, other: ReplicaId, within_ticks: u64, now: Ticks) -> bool {
        let is_late = |since: Ticks| since.after(within_ticks) <= now;
        let progress = self.leading.get(other);
        progress.is_some_and(|it| !is_late(it.missed_since()) || self.is_quiet && !it.is_gone)
    }

    /// Returns true if another replica has answered a heartbeat of this leader since some time, or
    /// in the interval before it. In a quiet group none does.
    pub fn has_answer_of(&self, other: ReplicaId, since: Ticks) -> bool {
        let progress = self.leading.get(other).filter(|it| it.acked_sent.is_some());
        progress.is_some_and(|it| it.acked_at.after(self.options.heartbeat_ticks) >= since)
    }

    /// Returns true if this leader goes on without a replica that has not answered for long. If
    /// that was never made, it cannot miss a quiet leader: the driver wakes the group now and then.
    pub fn misses_one(&self) -> bool {
        self.leading.progress.iter().any(|progress| progress.is_gone)
    }

    /// Returns the leader's view of each other replica.
    pub fn others(&self) -> impl Iterator<Item = Other> {
        let others = self.leading.progress.iter();
        others.map(|progress| Other {
            id: progress.id,
            matched: progress.matched,
            heard_at: progress.heard_at,
            alive_at: progress.acked_sent,
            has_answered: progress.acked_round > 0,
            gets_snapshot: matches!(progress.feeding, Feeding::Snapshot(_)),
        })
    }

    fn not_leader(&self) -> Refusal {
        Refusal::NotLeader { leader: self.leader.filter(|leader| *leader != self.id) }
    }
}
