//! Commits at the leader: its shard orders them, and the commands in the shard's log are proposed.
//!
//! ```text
//!   Request::Commit ─► transaction::Shard ─► LeaderLog ─► raft ─► applied ─► visible ─► answered
//!                      conflict check,
//!                      timestamp, record
//! ```
//!
//! A proposed commit may be lost, if the leadership ends. So a request that conflicts with one is
//! answered only after that one is applied: "conflict" must stay true, whatever copies of the
//! request are still on their way.
//!
//! A split or a merge ends the leader's log and its shard, as the end of a leadership does. The
//! replica leads on with new ones.
//!
//! # Invariants
//! * Commands are proposed in the order of their timestamps, in the term in which they were
//!   checked, and none above the applied ceiling.
//! * The shard begins above everything that an earlier leader has issued, once everything that it
//!   acknowledged is applied here: above the applied ceiling in the first group, above the time of
//!   the cluster in the others ([`super::time`]).

mod blocked;
mod early;
mod requests;

use std::collections::VecDeque;
use std::sync::Arc;

use base::{Timestamp, key};
use bytes::Bytes;
use raft::{LogIndex, ReadMode, Role};
use transaction::{PendingCommit, Shard};

use self::blocked::Blocked;
pub(crate) use self::early::EarlyPromise;
use super::leader_log::LeaderLog;
use super::lease::Lease;
use super::log::Write;
use super::{Replica, Teller};
use crate::ceiling::Ceiling;
use crate::command::{Body, Command};
use crate::node::Output;
use crate::options::FIRST_GROUP;
use crate::request::Response;
use crate::state::Outcome;
use crate::version::PIECES;

/// Bytes of waiting commits that are proposed at once, before the current write of the log ends.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// Number of pieces of long commands that are on their way at a time. While one is written, the
/// next is sent, and other groups wait for two at most.
const PIECES_MAX: usize = 2;

/// Time after which commits no longer wait for a write of the log, because the other replicas can
/// commit without this disk.
const SLOW_WRITE_TICKS: u64 = 10;

/// The state of a replica while it leads.
pub(super) struct Leading {
    /// The timestamp above which its commits begin.
    began_at: Timestamp,
    log: Arc<LeaderLog>,
    shard: Arc<Shard>,
    ceiling: Ceiling,
    /// Tells the time, if this is the first group.
    pub(super) teller: Option<Arc<Teller>>,
    /// The indexes of proposed commands of the shard, until they are applied.
    in_flight: VecDeque<LogIndex>,
    /// The indexes of pieces of long commands, without the last ones, until they are applied.
    pieces: VecDeque<LogIndex>,
    /// Rounds that confirm that this replica leads: the ids of reads, and their tickets.
    rounds: VecDeque<(u64, u64)>,
    /// Requests with a commit that is in order, by timestamp.
    ordered: VecDeque<(u64, Answer, PendingCommit)>,
    blocked: Blocked,
    /// The position up to which a thread wants everything in tables, and the last entry for that.
    flush: Option<(u64, LogIndex)>,
    /// The cluster version that was proposed last.
    proposed_version: u64,
    /// The timestamp of the last watermark that was ordered.
    watermark_at: Timestamp,
}

impl Leading {
    /// Releases the memory of empty queues.
    pub(super) fn shrink_to_fit(&mut self) {
        self.in_flight.shrink_to_fit();
        self.pieces.shrink_to_fit();
        self.rounds.shrink_to_fit();
        self.ordered.shrink_to_fit();
        self.blocked.requests.shrink_to_fit();
        self.log.shrink_to_fit();
        self.shard.shrink_to_fit();
    }

    /// Returns true if commits wait until the cluster's time has reached their timestamps.
    pub(super) fn awaits_time(&self) -> bool {
        self.awaited_time().is_some()
    }

    /// Returns the time that they wait for.
    pub(super) fn awaited_time(&self) -> Option<Timestamp> {
        self.log.awaited_time()
    }

    pub(super) fn set_time(&self, time: Timestamp) {
        self.log.set_time(time);
    }

    /// Lets a timestamp pass that was issued elsewhere.
    pub(super) fn pass(&self, ts: Timestamp) {
        self.shard.pass(ts);
    }

    pub(super) fn visible(&self) -> Timestamp {
        self.shard.visible()
    }

    /// Wakes the threads that wait for the log or for a commit.
    fn end(&self, cause: &str) {
        self.teller.iter().for_each(|teller| teller.end());
        self.log.end_leadership(cause.into());
        self.shard.end();
    }
}

/// Threads may still wait for a leader whose node has failed or is stopped.
impl Drop for Replica {
    fn drop(&mut self) {
        if let Some(leading) = &self.leading {
            leading.end("this node has stopped");
        }
    }
}

/// The answer to a request when its commit is visible.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Answer {
    Committed,
    Promised,
    Aborted,
    Done,
}

/// The result of a request to the leader.
pub(super) enum Taken {
    Answered(Response),
    Ordered(Answer, PendingCommit),
    Blocked,
}

impl From<Response> for Taken {
    fn from(response: Response) -> Taken {
        Taken::Answered(response)
    }
}

impl Replica {
    /// Returns true if this replica leads and may serve: an entry of its own term is applied, so it
    /// knows everything that any earlier leader acknowledged.
    pub fn is_ready(&self) -> bool {
        self.raft.role() == Role::Leader
            && (self.state.applied.term == self.raft.term()
                || cfg!(mutant = "serves_before_own_entry"))
    }

    /// Returns what tells the time of the cluster, if this replica leads the first group.
    pub(crate) fn teller(&self) -> Option<&Arc<Teller>> {
        self.leading.as_ref()?.teller.as_ref()
    }

    /// Returns the shard of the group, if this replica leads it. Its commits are proposed in the
    /// next step.
    pub fn shard(&self) -> Option<&Arc<Shard>> {
        self.leading.as_ref().map(|leading| &leading.shard)
    }

    /// Does the regular work of a leader: serves as soon as it may, keeps the ceiling ahead, and
    /// proposes the commits that its shard has ordered.
    pub(super) fn lead(&mut self, out: &mut Vec<Output>) {
        if !self.is_ready() {
            return;
        }
        if self.leading.is_none() {
            let Some(last) = self.starts_after() else { return };
            if self.state.frozen.is_some() {
                return self.lead_frozen(last);
            }
            self.begin_to_lead(last);
            self.note_room();
            for (id, request) in std::mem::take(&mut self.queue) {
                self.for_leader(id, request, out);
            }
            self.serve_reads(out);
        }
        // Nothing may follow a split that was decided before it is applied.
        if !self.leading.as_ref().is_some_and(|leading| leading.log.is_complete()) {
            self.raise_ceiling();
            self.raise_watermark();
            self.raise_version();
            self.leave_if_slow();
            self.leave_if_full();
            self.leave_if_unreadable();
            self.propose_commits();
        }
        if !self.has_last_entry() {
            // After the commits, which would wait for the write of this entry.
            self.finish_transactions();
        }
        self.begin_round();
    }

    /// Returns true if this leader has proposed a split or a merge, which no entry may follow.
    pub(super) fn has_last_entry(&self) -> bool {
        self.leading.as_ref().is_some_and(|leading| leading.log.is_complete())
    }

    /// Records whether another replica could lead, for transactions.
    pub(super) fn note_heir(&self, is_there: bool) {
        if let Some(leading) = &self.leading {
            leading.log.set_has_heir(is_there);
        }
    }

    pub(super) fn leader_log(&self) -> Option<&LeaderLog> {
        self.leading.as_ref().map(|leading| &*leading.log)
    }

    /// Asks the protocol whether this replica still leads, if a thread waits for that.
    fn begin_round(&mut self) {
        let Some(leading) = &mut self.leading else { return };
        if let Some(ticket) = leading.log.begin_reads() {
            let id = self.reads.next_id();
            leading.rounds.push_back((id, ticket));
            self.confirm_leadership(id);
        }
    }

    /// Ends a round, if the read belongs to one.
    pub(super) fn end_round(&mut self, id: u64, is_leader: bool) {
        let Some(leading) = &mut self.leading else { return };
        if let Some(at) = leading.rounds.iter().position(|(of, _)| *of == id)
            && let Some((_, ticket)) = leading.rounds.remove(at)
        {
            leading.log.end_reads(ticket, is_leader);
        }
    }

    /// Returns the position up to which a thread wants everything in tables.
    pub(crate) fn take_flush_request(&mut self) -> Option<u64> {
        self.leading.as_ref()?.log.wants_flush()
    }

    /// Makes a thread wait for the memtables that are sealed now.
    pub(crate) fn wait_for_flush(&mut self, position: u64) {
        let sealed = self.sealed.unwrap_or(self.flushed);
        if let Some(leading) = &mut self.leading {
            leading.flush = Some((position, sealed));
        }
    }

    /// Answers the thread that waits for a flush, if the flush is done or has failed.
    pub(crate) fn answer_flushed(&mut self, error: &mut Option<storage::Error>) {
        let Some(leading) = &mut self.leading else { return };
        if let Some((position, index)) = leading.flush
            && (error.is_some() || index <= self.flushed)
        {
            leading.flush = None;
            leading.log.was_flushed(position, error.take().map_or(Ok(()), Err));
        }
    }

    fn begin_to_lead(&mut self, last: Timestamp) {
        let decided_in = (self.state.epoch, self.raft.term());
        let keys = Some(&self.state.keys).filter(|keys| **keys != key::all_data()).cloned();
        let clock = self.clock.clone().filter(|_| self.options.read_mode == ReadMode::Lease);
        let (gap, waker) = (self.state.gap, self.waker.clone());
        let lease = Lease::new((self.group != FIRST_GROUP).then(|| self.support.clone()), clock);
        let log = LeaderLog::new(&self.engine, decided_in, keys, gap, waker, lease);
        // Records below it may be gone, so none of their transactions may commit again.
        log.set_oldest(self.state.gc_ts);
        log.set_version(self.state.version, self.state.anchored_after);
        if self.group == FIRST_GROUP {
            log.set_time(Timestamp::MAX);
        }
        let shard = Shard::with_log(self.engine.clone(), log.clone(), last);
        self.take_promises_over(&shard);
        self.leaderships += 1;
        let teller = (self.group == FIRST_GROUP).then(|| {
            Teller::new(log.clone(), shard.clone(), self.known_time(), self.state.ceiling)
        });
        self.leading = Some(Box::new(Leading {
            shard,
            teller,
            began_at: last,
            log,
            ceiling: Ceiling::new(self.state.ceiling),
            in_flight: VecDeque::new(),
            pieces: VecDeque::new(),
            rounds: VecDeque::new(),
            ordered: VecDeque::new(),
            blocked: Blocked::default(),
            flush: None,
            proposed_version: self.state.version,
            watermark_at: Timestamp::ZERO,
        }));
    }

    /// Updates the end of the lease and the watermark for the threads that read.
    pub(super) fn renew_lease(&self) {
        if let Some(leading) = &self.leading {
            leading.log.set_oldest(self.state.gc_ts);
            leading.log.set_version(self.state.version, self.state.anchored_after);
            leading.log.lease.update(&self.raft);
        }
    }

    /// Gives the group the next cluster version, if all members understand it.
    fn raise_version(&mut self) {
        let (epoch, term) = (self.state.epoch, self.raft.term());
        let next = self.state.version + 1;
        let is_due = |leading: &Leading| leading.proposed_version < next;
        if next <= self.members_version && self.leading.as_deref().is_some_and(is_due) {
            let command = Command { epoch, term, body: Body::Version(next) }.encode();
            if self.propose(vec![command]).is_some()
                && let Some(leading) = &mut self.leading
            {
                leading.proposed_version = next;
            }
        }
    }

    /// Keeps the ceiling ahead. Only the first group has one, because the others get their time
    /// from it.
    fn raise_ceiling(&mut self) {
        if self.group != FIRST_GROUP {
            return;
        }
        let (epoch, term, asked) = (self.state.epoch, self.raft.term(), self.asked_time());
        let Some(leading) = &mut self.leading else { return };
        let last = leading.shard.last_issued().max(asked);
        let Some(ts) = leading.ceiling.raise(last, self.wall_ms) else { return };
        let command = Command { epoch, term, body: Body::Ceiling { ts } }.encode();
        if self.propose(vec![command]).is_none()
            && let Some(leading) = &mut self.leading
        {
            leading.ceiling.refused();
        }
    }

    /// Proposes the watermark that was requested from the shard, if it is due. The caller knows
    /// what clients may still read, also those of an earlier leader.
    fn raise_watermark(&mut self) {
        // The first group has the watermark of the cluster.
        let Some(leading) = self.leading.as_ref().filter(|_| self.group == FIRST_GROUP) else {
            return;
        };
        // Commits of other groups only show in the time that was told to them.
        let (newest, last_write) = match self.has_others() {
            true => (leading.visible(), self.last_write_ts.max(self.known_time())),
            false => (self.state.last_ts, self.last_write_ts),
        };
        let keep_from = leading.log.keep_from().min(newest);
        let gc_ts = self.state.gc_ts;
        // A watermark has a timestamp, too. If nothing was written since the last one, each would
        // only cause the next, for ever.
        let rises = keep_from > gc_ts && last_write > gc_ts;
        // One entry removes a limited number of records, so the same watermark comes again.
        let is_due = rises || self.has_expired_records;
        if !is_due || leading.watermark_at > leading.visible() {
            return;
        }
        // If the log has ended, the next leader gets the request again.
        let ordered = self.order_gc(if rises { keep_from } else { gc_ts });
        if let (Ok(Taken::Ordered(_, pending)), Some(leading)) = (ordered, &mut self.leading) {
            leading.watermark_at = pending.ts();
        }
    }

    fn propose_commits(&mut self) {
        let Some(leading) = &self.leading else { return };
        // Commits that arrive during a write of the log go into the next one together: one message
        // to each replica and one write there, instead of one for each commit.
        let slow = |write: &Write| write.since.after(SLOW_WRITE_TICKS) <= self.now;
        if self.writes.front().is_none_or(slow) || leading.log.waiting_bytes() >= BATCH_BYTES_MAX {
            self.propose_waiting();
        }
    }

    /// Has the commits that wait go with the entries of this step, if the group has no earlier ones
    /// that are being written.
    pub(crate) fn join_write(&mut self, out: &mut Vec<Output>) {
        if self.writes.front().is_some_and(Write::is_new) {
            self.propose_waiting();
            self.settle(out);
        }
    }

    fn propose_waiting(&mut self) {
        let Some(leading) = self.leading.as_ref().filter(|_| !self.is_ahead_of_snapshot()) else {
            return;
        };
        let is_first = self.group == FIRST_GROUP;
        let ceiling = if is_first { self.state.ceiling } else { Timestamp::MAX };
        let has_pieces = self.state.version >= PIECES;
        let bytes_max = if has_pieces { self.options.chunk_bytes } else { usize::MAX };
        let room = PIECES_MAX.saturating_sub(leading.pieces.len());
        let mut proposal = leading.log.to_propose(ceiling, bytes_max, room);
        let entries = std::mem::take(&mut proposal.entries);
        // If the protocol refuses them now, the next step tries again.
        if !entries.is_empty()
            && let Some(first) = self.propose(entries)
            && let Some(leading) = &mut self.leading
        {
            leading.log.was_proposed(&proposal);
            for (index, is_end) in (first.0..).map(LogIndex).zip(proposal.ends) {
                let proposed = if is_end { &mut leading.in_flight } else { &mut leading.pieces };
                proposed.push_back(index);
            }
        }
    }

    /// Proposes commands in this term. Returns the index of the first one; none if the protocol
    /// refuses them for now.
    pub(super) fn propose(&mut self, commands: Vec<Bytes>) -> Option<LogIndex> {
        let (count, bytes) = (commands.len(), commands.iter().map(Bytes::len).sum());
        if !self.engine.has_log_room(count, bytes) {
            // They are tried again with each heartbeat, so the group must not stay quiet.
            self.raft_step(raft::Input::Wake);
            return None;
        }
        let (expected_term, before) = (self.raft.term(), self.raft_out.len());
        let first = self.raft.last().index.next();
        self.raft_step(raft::Input::Propose { commands, expected_term });
        // Taken out, because an output that is left makes the leader try again at once.
        let is_dropped = |output: &mut raft::Output| matches!(output, raft::Output::Dropped { .. });
        let dropped = self.raft_out.extract_if(before.., is_dropped).count();
        if dropped > 0 {
            return None;
        }
        self.pace_entries(bytes + count * super::log::KEPT_ENTRY_BYTES);
        Some(first)
    }

    /// Records that an entry was applied. This leader may have proposed it.
    pub(super) fn was_applied(&mut self, index: LogIndex) {
        let Some(leading) = &mut self.leading else { return };
        leading.ceiling.applied(self.state.ceiling);
        if let Some(teller) = &leading.teller {
            teller.set_ceiling(self.state.ceiling);
        }
        leading.pieces.pop_front_if(|piece| *piece == index);
        if leading.in_flight.front() == Some(&index) {
            leading.in_flight.pop_front();
            leading.log.was_applied();
        }
    }

    /// Answers the requests with commits that are visible now.
    pub(super) fn answer_visible(&mut self, out: &mut Vec<Output>) {
        let Some(leading) = &mut self.leading else { return };
        leading.shard.publish();
        while let Some((id, answer, pending)) =
            leading.ordered.pop_front_if(|(.., pending)| pending.is_done())
        {
            out.push(Output::Reply { id, response: answer.of(&pending) });
        }
        self.retry_blocked(out);
        self.serve_openings(out);
        self.answer_questions();
    }

    /// Ends the leadership. Proposed commits may take place or not: the next leader will know.
    pub(crate) fn stop_leading(&mut self, out: &mut Vec<Output>) {
        let hint = self.hint();
        for (id, _) in std::mem::take(&mut self.queue) {
            out.push(Output::Reply { id, response: Response::NotLeader { hint } });
        }
        self.forget_time(out);
        (self.leads_on, self.merging, self.is_unreadable) = (None, None, false);
        let Some(leading) = self.leading.take() else { return };
        leading.end("another replica leads the group, or it was split");
        let proposed = leading.log.proposed();
        for (id, _, pending) in leading.ordered {
            let response = match pending.log_end() {
                Some(end) if end > proposed => Response::NotLeader { hint },
                _ => Response::Unknown { hint },
            };
            out.push(Output::Reply { id, response });
        }
        for (_, id, _) in leading.blocked.requests {
            out.push(Output::Reply { id, response: Response::NotLeader { hint } });
        }
    }

    /// Returns how many requests wait for something.
    pub(super) fn waiting(&self) -> usize {
        let leading = self.leading.as_ref();
        let at_leader =
            leading.map_or(0, |leading| leading.ordered.len() + leading.blocked.requests.len());
        at_leader + self.queue.len() + self.reads.len() + self.time.len()
    }

    /// # Panics
    /// If an invariant of the header does not hold.
    pub(super) fn check_leading(&self) {
        let Some(leading) = &self.leading else { return };
        let (applied, proposed) = (leading.log.applied(), leading.log.proposed().0);
        assert_eq!(applied + leading.in_flight.len() as u64, proposed, "each has its entry");
        let indexes = leading.in_flight.iter();
        assert!(indexes.is_sorted(), "commands are proposed in order");
        // The next leader starts there, and clients may have begun at what was visible.
        let bound = self.state.ceiling.max(leading.began_at);
        let is_bounded = self.group != FIRST_GROUP || leading.visible() <= bound;
        assert!(is_bounded, "nothing above the ceiling is visible");
    }
}

impl Answer {
    fn of(self, pending: &PendingCommit) -> Response {
        self.at(pending.ts())
    }

    pub(super) fn at(self, ts: Timestamp) -> Response {
        match self {
            Answer::Committed => Response::Committed { ts },
            Answer::Promised => Response::Promised { since: ts },
            Answer::Aborted => Response::Ended(Some(Outcome::Aborted)),
            Answer::Done => Response::Done,
        }
    }
}
