//! Leading: proposals, what counts as committed, heartbeats, and when to stop.
//!
//! ```text
//!                     1  2  3  4  5  6      the leader's log, term 4; its own disk has 4
//!   leader   terms    1  1  2  4  4  4
//!   durable here      ─────────┘
//!   durable at B      ──────────────┘       two of three have 4, and it is of term 4:
//!   durable at C      ─────┘                1 to 4 are committed, with what lies before
//! ```
//!
//! # Invariants
//! * Only an entry of its own term is committed by counting (Raft §5.4.2, figure 8); those before
//!   it are committed with it.
//! * Only voters count, so a leader that is being removed does not count itself.
//! * A leader that hears from no quorum for an election timeout stops leading (check-quorum; thesis
//!   §6.2), so that clients go elsewhere and its heartbeats do not keep a majority from an
//!   election. A distant replica gets the time of its last answer on top.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::reads::PendingRead;
use super::{Raft, Role};
use crate::progress::{Feeding, Progress};
use crate::{
    Body, Config, Entry, LogIndex, Message, Output, Payload, Position, ReadMode, Refusal,
    ReplicaId, Term, Ticks,
};

/// Election timeouts without an answer after which a replica counts as gone.
const GONE_TIMEOUTS: u64 = 2;

/// Election timeouts for which the silence between a leader at work and its group is excused.
const BORNE_TIMEOUTS_MAX: u64 = 40;

/// The state of a replica while it leads.
#[derive(Debug, Clone, Default)]
pub(super) struct Leading {
    /// The other replicas, sorted by id.
    pub(super) progress: Vec<Progress>,
    /// The index of the empty entry that begins its term.
    pub(super) begins_at: LogIndex,
    pub(super) heartbeat_due: Ticks,
    /// The number of the newest heartbeat round.
    pub(super) round: u64,
    /// True if the other replicas fall quiet with that round.
    pub(super) rests_with_round: bool,
    /// Reads that wait for a round, oldest first.
    pub(super) reads: VecDeque<PendingRead>,
    /// Reads that wait for the first commit of this leader.
    pub(super) early_reads: Vec<(u64, ReadMode)>,
    /// The target of a transfer of the leadership, and when the attempt ends.
    pub(super) transfer: Option<(ReplicaId, Ticks)>,
    /// Set once a replica was asked to take over, because voters may then ignore their promise. The
    /// message may arrive late.
    pub(super) is_lease_void: bool,
    pub(super) uncommitted_bytes: usize,
    /// When the group last had work.
    pub(super) busy_at: Ticks,
    /// Until then it misses no answers.
    pub(super) excused_until: Ticks,
    /// The commit index at two recent moments, a heartbeat or more apart; the later one first.
    pub(super) committed: [Option<(Ticks, LogIndex)>; 2],
}

impl Leading {
    /// Adds and removes other replicas as the configuration says.
    pub(super) fn reconcile(&mut self, me: ReplicaId, config: &Config, last: LogIndex, now: Ticks) {
        self.progress.retain(|progress| config.contains(progress.id));
        for id in config.members().into_iter().filter(|id| *id != me) {
            if let Err(at) = self.progress.binary_search_by_key(&id, |progress| progress.id) {
                self.progress.insert(at, Progress::new(id, last.next(), now));
            }
        }
    }

    /// Releases the memory that is kept for more reads and replicas.
    pub(super) fn shrink_to_fit(&mut self) {
        self.progress.iter_mut().for_each(Progress::shrink_to_fit);
        self.progress.shrink_to_fit();
        self.reads.shrink_to_fit();
        self.early_reads.shrink_to_fit();
    }

    pub(super) fn find(&mut self, id: ReplicaId) -> Option<&mut Progress> {
        let at = self.progress.binary_search_by_key(&id, |progress| progress.id).ok()?;
        self.progress.get_mut(at)
    }

    pub(super) fn get(&self, id: ReplicaId) -> Option<&Progress> {
        let at = self.progress.binary_search_by_key(&id, |progress| progress.id).ok()?;
        self.progress.get(at)
    }

    /// Fails all reads that wait for this leader.
    pub(super) fn resign(self, leader: Option<ReplicaId>, out: &mut Vec<Output>) {
        let reason = Refusal::NotLeader { leader };
        let early = self.early_reads.iter().map(|(id, _)| *id);
        for id in self.reads.iter().map(|read| read.id).chain(early) {
            out.push(Output::ReadFailed { id, reason });
        }
    }
}

impl Raft {
    /// Begins to lead.
    pub(super) fn lead(&mut self, out: &mut Vec<Output>) {
        self.role = Role::Leader;
        self.leader = Some(self.id);
        self.is_quiet = false;
        let last = self.log.last_index();
        let uncommitted = self.log.from(self.commit.next()).map(Entry::bytes).sum();
        self.leading = Leading {
            begins_at: last.next(),
            uncommitted_bytes: uncommitted,
            busy_at: self.now,
            ..Leading::default()
        };
        let config = Arc::clone(self.config());
        self.leading.reconcile(self.id, &config, last, self.now);
        self.late_elections = 0;
        for progress in &mut self.leading.progress {
            // The first answers may take as long as the votes.
            let took = self.now.0 - self.waits_since.0;
            progress.answered_in(took, &self.options);
        }
        // Raft §8: the commit of this entry shows what else in the log is committed.
        self.append(Payload::Empty);
        self.broadcast_heartbeat(false, out);
        self.count_acknowledgements(out);
    }

    fn append(&mut self, payload: Payload) -> LogIndex {
        let (term, index) = (self.hard_state.term, self.log.last_index().next());
        let entry = Entry { term, index, payload };
        self.leading.uncommitted_bytes += entry.bytes();
        self.leading.busy_at = self.now;
        self.log.append(term, entry);
        index
    }

    pub(super) fn propose(&mut self, commands: Vec<Bytes>, expected: Term, out: &mut Vec<Output>) {
        let bytes: usize = commands.iter().map(|c| c.len() + Entry::OVERHEAD_BYTES).sum();
        let leading = &self.leading;
        let max = self.options.uncommitted_bytes_max;
        let reason = match () {
            () if self.role != Role::Leader => self.not_leader(),
            // Commands of another term were prepared on another history.
            () if expected != self.hard_state.term && !cfg!(mutant = "ignores_expected_term") => {
                Refusal::OtherTerm(self.hard_state.term)
            }
            // Thesis §3.10: the target must be able to catch up.
            () if leading.transfer.is_some() => Refusal::Transferring,
            // A proposal above the limit is still accepted when nothing else is uncommitted.
            () if leading.uncommitted_bytes > 0 && leading.uncommitted_bytes + bytes > max => {
                Refusal::Overloaded
            }
            () => {
                self.rouse();
                for command in commands {
                    self.append(Payload::Command(command));
                }
                self.count_acknowledgements(out);
                return;
            }
        };
        out.push(Output::Dropped { commands, reason });
    }

    /// Appends a configuration; it is in force from this moment on (Raft §6).
    pub(super) fn append_config(&mut self, config: Config, out: &mut Vec<Output>) {
        let config = Arc::new(config);
        let index = self.append(Payload::Config(Arc::clone(&config)));
        if !cfg!(mutant = "config_applies_at_commit") {
            self.configs.push(index, config);
            self.config_changed(out);
        }
        self.count_acknowledgements(out);
    }

    pub(super) fn acknowledged(
        &mut self,
        from: ReplicaId,
        matched: LogIndex,
        out: &mut Vec<Output>,
    ) {
        let (now, base) = (self.now, self.log.base().index);
        if matched > self.log.last_index() {
            // A replica cannot have more of this leader's log than the leader.
            return;
        }
        let Some(progress) = self.leading.find(from) else { return };
        progress.heard_at = now;
        let is_news = progress.acknowledged(matched);
        match &progress.feeding {
            Feeding::Probe { asked } if is_news || matched >= progress.next.previous() => {
                // The logs agree at the probed index, so the entries in the probe are being written
                // there, and are not sent again.
                let is_there = matched >= progress.next.previous();
                let asked = asked.filter(|(end, _)| is_there && *end > matched);
                progress.next = progress.matched.next();
                progress.replicate();
                if let Some((end, bytes)) = asked {
                    progress.sent(end, bytes);
                }
            }
            // The replica has reached the log, by the snapshot or without it; or it has the
            // snapshot, but the log was compacted further meanwhile: then the next snapshot is due.
            Feeding::Snapshot(transfer) if matched >= base || transfer.is_within(matched) => {
                progress.next = progress.matched.next();
                progress.replicate();
            }
            _ => {}
        }
        if is_news {
            self.count_acknowledgements(out);
            self.hand_over_if_ready(out);
        }
    }

    pub(super) fn rejected(&mut self, from: ReplicaId, previous: LogIndex, hint: Position) {
        let (now, base) = (self.now, self.log.base());
        // The last index at which the logs can agree: beyond it this log has only newer terms than
        // the other one has there (Raft §5.3).
        let place = if hint.index < base.index {
            hint.index
        } else {
            self.log.last_with_term_at_most(hint.term, hint.index)
        };
        // The entries at which the logs could agree are compacted: a snapshot is needed.
        let is_below = place == base.index && base.term > hint.term;
        let next = if is_below { base.index } else { place.next() };
        let Some(progress) = self.leading.find(from) else { return };
        progress.heard_at = now;
        let is_old = match progress.feeding {
            Feeding::Snapshot(_) => true,
            Feeding::Replicate => previous <= progress.matched,
            Feeding::Probe { .. } => previous != progress.next.previous(),
        };
        if !is_old {
            progress.probe(next);
        }
    }

    pub(super) fn heard_of(
        &mut self,
        from: ReplicaId,
        round: u64,
        sent: Ticks,
        out: &mut Vec<Output>,
    ) {
        let now = self.now;
        // The answer to an earlier heartbeat does not show that something is lost.
        let is_due = |since: Ticks, ticks: u64| now >= since.after(ticks) && sent >= since;
        let heartbeat_ticks = self.options.heartbeat_ticks;
        let snapshot_ticks = self.options.snapshot_retry_ticks;
        // A round that has not begun has no answers.
        let is_answer = round <= self.leading.round;
        let Some(progress) = self.leading.find(from).filter(|_| is_answer) else { return };
        progress.heard_at = now;
        // An answer that a newer one has overtaken says nothing of the distance.
        if progress.acked_sent < Some(sent) {
            progress.answered_in(now.0.saturating_sub(sent.0), &self.options);
            progress.acked_at = now;
        }
        progress.acked_round = progress.acked_round.max(round);
        progress.acked_sent = progress.acked_sent.max(Some(sent));
        let (is_behind, sent_at) = (progress.next.previous() > progress.matched, progress.sent_at);
        match &mut progress.feeding {
            // The replica is alive, so the probe or its answer is lost.
            Feeding::Probe { asked } => {
                *asked = asked.filter(|_| !is_due(sent_at, heartbeat_ticks));
            }
            // Entries in flight may be lost too. An empty message asks whether they arrived; if
            // not, the answer is a rejection.
            Feeding::Replicate if is_behind && is_due(sent_at, heartbeat_ticks) => {
                self.ask_where(from, out);
            }
            Feeding::Replicate => {}
            // While the driver has not begun, the replica may get the state in another way.
            Feeding::Snapshot(transfer) if transfer.meta.is_none() && transfer.awaits_driver => {
                let (previous, commit) = (self.log.base(), self.commit);
                if previous.index.0 > 0 && is_due(sent_at, self.options.election_timeout_ticks) {
                    progress.sent_at = now;
                    self.send(from, Body::Append { previous, commit, entries: Vec::new() }, out);
                }
            }
            Feeding::Snapshot(transfer) => {
                if !transfer.awaits_driver && is_due(sent_at, snapshot_ticks) {
                    self.ask_driver_again(from, out);
                }
            }
        }
        // The message to the target may have been lost.
        if self.leading.transfer.is_some_and(|(to, _)| to == from) {
            self.hand_over_if_ready(out);
        }
        self.serve_reads(out);
        self.rest_again();
    }

    /// Commits entries that a quorum has (Raft §5.3, §5.4.2), and continues what waits for them.
    pub(super) fn count_acknowledgements(&mut self, out: &mut Vec<Output>) {
        let (me, durable, leading) = (self.id, self.log.durable(), &self.leading);
        let own = if cfg!(mutant = "leader_counts_itself_early") {
            self.log.last_index()
        } else {
            durable
        };
        let value = |id: ReplicaId| match leading.get(id) {
            Some(progress) => progress.matched.0,
            None if id == me => own.0,
            None => 0,
        };
        let mut reached = self.config().reached_by_quorum(value);
        if cfg!(mutant = "counts_acks_of_learners") {
            let mut all: Vec<u64> = self.config().members().into_iter().map(value).collect();
            all.sort_unstable_by(|a, b| b.cmp(a));
            let majority = self.config().voters.len() / 2;
            reached = reached.max(all.get(majority).copied().unwrap_or(0));
        }
        let reached = LogIndex(reached.min(self.log.last_index().0));
        let is_own = self.log.term_at(reached) == Some(self.hard_state.term)
            || cfg!(mutant = "commits_old_terms_by_counting");
        if reached <= self.commit || !is_own {
            return;
        }
        self.commit_to(reached, out);
        self.leading.busy_at = self.now;
        let [last, _] = self.leading.committed;
        if last.is_none_or(|(at, _)| at.after(self.options.heartbeat_ticks) <= self.now) {
            self.leading.committed = [Some((self.now, reached)), last];
        }
        if cfg!(mutant = "config_applies_at_commit") {
            self.apply_committed_config(out);
        }
        self.admit_early_reads(out);
        self.continue_change(out);
        // The change may have removed those whose answers they wait for.
        self.serve_reads(out);
    }

    /// Returns true if an entry of this leader's term is committed as soon as one other replica has
    /// acknowledged it ([`Raft::has_acknowledged`]), whether this leader hears of that or not.
    pub fn lacks_only(&self, other: ReplicaId, index: LogIndex) -> bool {
        let has = |id| u64::from(id == other || id == self.id && self.log.durable() >= index);
        self.role == Role::Leader
            && self.log.term_at(index) == Some(self.hard_state.term)
            && self.config().reached_by_quorum(has) == 1
    }

    /// Applies configurations at their commit, as etcd does. Only a mutant uses it.
    fn apply_committed_config(&mut self, out: &mut Vec<Output>) {
        let newest = self.configs.newest().0;
        let found = self.log.from(newest.next()).take_while(|e| e.index <= self.commit);
        let found: Vec<_> = found
            .filter_map(|entry| match &entry.payload {
                Payload::Config(config) => Some((entry.index, config.clone())),
                _ => None,
            })
            .collect();
        for (index, config) in found {
            self.configs.push(index, config);
            self.config_changed(out);
        }
    }

    pub(super) fn tick_leader(&mut self, out: &mut Vec<Output>) {
        if let Some((_, until)) = self.leading.transfer
            && self.now >= until
        {
            self.leading.transfer = None;
            out.push(Output::Refused(Refusal::TransferTimedOut));
        }
        // It may be cut off, and at work again and again.
        let is_excused =
            self.now < self.leading.excused_until && self.hears_quorum(BORNE_TIMEOUTS_MAX);
        if !is_excused && !self.hears_quorum(1) && !cfg!(mutant = "leads_without_quorum") {
            return self.step_down(self.hard_state.term, None, out);
        }
        if self.now >= self.leading.heartbeat_due {
            let patience = GONE_TIMEOUTS * self.options.election_timeout_ticks;
            for progress in &mut self.leading.progress {
                progress.is_gone |=
                    !is_excused && self.now >= progress.missed_since().after(patience);
            }
            let is_quiet = self.has_nothing_to_do();
            self.broadcast_heartbeat(is_quiet, out);
            self.is_quiet = is_quiet;
        }
    }

    /// Tells the others of a new commit index. If that was all there was to do, the group falls
    /// quiet with it. Returns false if something else is to be sent.
    pub(super) fn rest(&mut self, out: &mut Vec<Output>) -> bool {
        let is_untold =
            |progress: &Progress| !progress.is_gone && progress.told_commit < self.commit;
        let rests = self.rests_at_once()
            && self.options.tells_commit_at_once
            && self.leading.progress.iter().any(is_untold)
            && self.has_nothing_to_do();
        if rests {
            self.broadcast_heartbeat(true, out);
            self.is_quiet = true;
        }
        rests
    }

    /// Falls quiet again after a round that only reads needed.
    fn rest_again(&mut self) {
        let round = self.leading.round;
        let has_acked = |progress: &Progress| progress.is_gone || progress.acked_round == round;
        let has_all = self.leading.rests_with_round && self.leading.progress.iter().all(has_acked);
        self.is_quiet |= has_all && self.rests_at_once() && self.has_nothing_to_do();
    }

    /// Returns true if the group need not be idle for a while before it falls quiet.
    pub(super) fn rests_at_once(&self) -> bool {
        (1..=self.options.heartbeat_ticks).contains(&self.options.quiet_after_ticks)
    }

    /// Counts the replicas that have answered the last heartbeat as heard now. For a driver that
    /// has put this leader's tick off: they were not asked meanwhile. Leases do not depend on it.
    pub fn excuse_silence(&mut self, now: Ticks) {
        let round = self.leading.round;
        for progress in self.leading.progress.iter_mut().filter(|it| it.acked_round == round) {
            progress.heard_at = now;
        }
    }

    /// Excuses for an election timeout the silence that follows if the driver of a replica is at
    /// work for long, perhaps of this one. A leader goes on leading, and its followers start no
    /// election. Leases do not depend on it.
    pub fn bear_with(&mut self, replica: ReplicaId, now: Ticks) {
        let timeout = self.options.election_timeout_ticks;
        if self.role == Role::Leader && replica == self.id {
            self.leading.excused_until = now.after(timeout);
        } else if let Some(progress) = self.leading.find(replica) {
            progress.heard_at = now;
        } else if self.leader() == Some(replica) {
            // It may lead no more, and be at work again and again.
            let latest = self.waits_since.after(BORNE_TIMEOUTS_MAX * timeout);
            self.put_election_off(now.after(timeout).min(latest));
        }
    }

    /// Returns the index that a replica needs to count as caught up with this leader: it lacks at
    /// most `lag_max` entries, or only those of the last one or two heartbeats. A replica that is
    /// far away always lacks those, however many they are.
    pub fn caught_up_at(&self, lag_max: u64, now: Ticks) -> LogIndex {
        let timeout = self.options.election_timeout_ticks;
        let recent = self.leading.committed.iter().flatten().filter(|it| now < it.0.after(timeout));
        let by_count = self.commit.0.saturating_sub(lag_max);
        LogIndex(recent.fold(by_count, |least, (_, index)| least.min(index.0)).max(1))
    }

    /// Returns true if a majority was heard within so many election timeouts.
    fn hears_quorum(&self, timeouts: u64) -> bool {
        let (me, now, leading) = (self.id, self.now, &self.leading);
        let heard = self.config().reached_by_quorum(|id| match leading.get(id) {
            Some(progress) => progress.missed_since().0,
            None if id == me => now.0,
            None => 0,
        });
        now < Ticks(heard).after(timeouts * self.options.election_timeout_ticks)
    }

    /// Sends a heartbeat to each other replica, which begins a new round.
    pub(super) fn broadcast_heartbeat(&mut self, is_quiet: bool, out: &mut Vec<Output>) {
        self.leading.round += 1;
        self.leading.rests_with_round = is_quiet;
        self.leading.heartbeat_due = self.now.after(self.options.heartbeat_ticks);
        let (round, sent) = (self.leading.round, self.now);
        for progress in &mut self.leading.progress {
            // No further than the logs are known to agree: later entries may be another leader's.
            let commit = if cfg!(mutant = "heartbeat_tells_all_commits") {
                self.commit
            } else {
                self.commit.min(progress.matched)
            };
            progress.told_commit = progress.told_commit.max(commit);
            // One that is gone has to miss the leader when it is back.
            let is_quiet = is_quiet && !progress.is_gone;
            let body = Body::Heartbeat { commit, round, sent, is_quiet };
            let (from, to, term) = (self.id, progress.id, self.hard_state.term);
            out.push(Output::Send(Message { from, to, term, body }));
        }
    }

    /// Returns true if the group can fall quiet: all replicas have the whole log, and there was no
    /// work for a while.
    ///
    /// A quiet group sends nothing. Liveness is checked once per pair of nodes and not for each
    /// group (CockroachDB does so too); the driver sends [`crate::Input::Wake`] when a node fails.
    fn has_nothing_to_do(&self) -> bool {
        let after = self.options.quiet_after_ticks;
        let is_idle = self.rests_at_once() || self.now >= self.leading.busy_at.after(after);
        after > 0 && is_idle && self.leading.reads.is_empty() && self.is_at_rest()
    }

    /// Returns true if all replicas have the whole log, and nothing has to be sent to them.
    pub(super) fn is_at_rest(&self) -> bool {
        let last = self.log.last_index();
        let has_all = |progress: &Progress| progress.is_gone || progress.matched == last;
        self.is_nearly_at_rest() && self.leading.progress.iter().all(has_all)
    }

    /// Returns true if only the last answers of replicas are missing until the group is at rest.
    pub(super) fn is_nearly_at_rest(&self) -> bool {
        let (leading, last) = (&self.leading, self.log.last_index());
        let is_near = |progress: &Progress| {
            // One that is back misses the leader, and wakes it by asking around.
            progress.is_gone
                || progress.feeding == Feeding::Replicate
                    && progress.next > last
                    // Otherwise it may be down since then, and would miss the quiet.
                    && (progress.acked_round == leading.round
                        || progress.answers_from_afar(self.options.heartbeat_ticks, self.now))
        };
        self.may_fall_quiet
            && self.commit == last
            && self.log.durable() == last
            && leading.early_reads.is_empty()
            && leading.transfer.is_none()
            && !self.config().is_joint()
            && leading.progress.iter().all(is_near)
    }

    /// Goes on with a replica that was gone and has answered.
    pub(super) fn welcome_back(&mut self, id: ReplicaId) {
        if self.leading.find(id).is_some_and(|it| std::mem::take(&mut it.is_gone)) {
            self.rouse();
        }
    }

    /// Leaves quiet, and has the others leave it.
    pub(super) fn wake_leader(&mut self, out: &mut Vec<Output>) {
        self.rouse();
        self.broadcast_heartbeat(false, out);
    }

    /// Leaves quiet for work that the others learn of by itself. They have one election timeout to
    /// answer.
    pub(super) fn rouse(&mut self) {
        if std::mem::take(&mut self.is_quiet) {
            for progress in self.leading.progress.iter_mut().filter(|it| !it.is_gone) {
                progress.wake(self.now, &self.options);
            }
            self.leading.busy_at = self.now;
            self.leading.heartbeat_due = self.now.after(self.options.heartbeat_ticks);
        }
    }
}
