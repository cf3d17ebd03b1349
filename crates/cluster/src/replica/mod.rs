//! The replica of a group on a node: the protocol, the state of the group, and the rules of
//! transactions, joined.
//!
//! ```text
//!   Message ─► raft::Raft ── Append ──► the node's log
//!   Request ─►    │    │
//!                 │    └─ Commit ─────► apply ──► the node's memtable ──► waiters answered
//!                 └────── Send ─────────────────────────────────────────────────────────►
//! ```
//!
//! # The life of a replicated commit
//! ```text
//!   client            leader                                        followers
//!     │ Commit ──────► transaction::Shard: conflict check, name, ts │
//!     │                proposed in the term in which it was checked │
//!     │                ├─ Append ─► log ─► Disk ── synced ─┐        │
//!     │                ├─ Send ────────────────────────────┼───────►│ log ─► Disk ── synced
//!     │                │                                   │        │
//!     │                │◄────────── a quorum is durable ───┴────────┤ AppendReply
//!     │                apply: versions, record                      │
//!     │ ◄── Committed ─┤                                            │
//!     │                └─ Send: the commit index ──────────────────►│ apply: the same
//! ```
//!
//! # Invariants
//! * Commits are in the log in the order of their timestamps. So a replica that has applied a
//!   commit has applied every one with a smaller timestamp, and reads at or below the last applied
//!   timestamp always give the same result: they take no locks, and meet nothing that is in flight.
//! * I-S2: replicas that have applied the same index have the same state. Applying depends on
//!   nothing but the state and the command.
//! * I-S3: a (key, timestamp) is written once: the timestamps of commands rise with their index.
//! * A transaction ends once: its record is written with its effects, and every later request under
//!   its name is answered with the record.
//! * A leader serves once an entry of its own term is applied, and proposes commits only below the
//!   ceiling that is applied.
//!
//! # Not here
//! What all replicas of a node share: the disk, and its failures ([`crate::node`]).

mod apply;
mod bad_disk;
mod changes;
mod chunk;
mod commits;
mod copies;
mod digest;
mod full_voters;
mod inspect;
mod leader_log;
mod lease;
mod log;
mod merges;
mod pace;
mod pause;
mod promises;
mod reads;
mod receiving;
mod recovery;
mod snapshots;
mod teller;
mod time;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::Waker;

use base::Timestamp;
use bytes::Bytes;
use raft::{
    Body, HardState, LogIndex, Raft, Recovered, ReplicaId, Role, SnapshotMeta, Term, Ticks,
};
use storage::Engine;
use storage::wal::Lsn;

use crate::ids::{node_of, replica_on};
use crate::log::GroupLog;
use crate::node::Output;
use crate::options::{FIRST_GROUP, ReplicaOptions};
use crate::refusal::Refusal;
use crate::request::{Request, Response};
use crate::state::ReplicaState;
use crate::support::{Binding, Support};
use crate::version::QUIET;
pub(crate) use changes::Offspring;
pub(crate) use commits::EarlyPromise;
use commits::Leading;
pub use copies::RowCopy;
pub use digest::Digest;
pub(crate) use digest::{Part, PartRead};
pub(crate) use lease::LeaseClock;
use log::Write;
use merges::Merging;
pub(crate) use merges::{Absorbed, nodes_of};
pub(crate) use promises::{Ending, Overdue};
use reads::Reads;
pub(crate) use receiving::Arrived;
pub(crate) use receiving::ChunkWrite;
use receiving::{Incoming, Spoiled};
use snapshots::Outgoing;
pub use snapshots::{Chunk, ChunkRead};
pub use teller::{Teller, ToldTime};
use time::Time;

/// Size of most messages, in bytes: those without a long entry.
const MESSAGE_BYTES: usize = 128;

/// The replica of one group. It belongs to a [`crate::Node`], which gives it its inputs.
pub struct Replica {
    id: ReplicaId,
    group: u64,
    options: Arc<ReplicaOptions>,
    /// The newest cluster version that this program understands.
    version_max: u64,
    engine: Arc<Engine>,
    raft: Raft,
    now: Ticks,
    wall_ms: u64,
    state: ReplicaState,
    /// The newest timestamp of a transaction, or a later one if none was applied since the opening.
    last_write_ts: Timestamp,
    /// The last watermark that was applied has left records below it.
    has_expired_records: bool,
    /// The effects of entries up to here are in tables.
    flushed: LogIndex,
    /// Entries up to here are in tables, or in sealed memtables. None if not even the state is,
    /// because the replica is new.
    sealed: Option<LogIndex>,
    /// The positions of the records of unapplied entries.
    positions: VecDeque<(LogIndex, Lsn)>,
    /// The hard state that was appended last, and its position.
    hard_state: HardState,
    hard_state_at: Lsn,
    /// Appended writes that may not be durable yet.
    writes: VecDeque<Write>,
    /// Outputs of the protocol that are still to be handled.
    raft_out: Vec<raft::Output>,
    /// Empty: its memory is for the next outputs.
    raft_spare: Vec<raft::Output>,
    /// The term in which this replica leads.
    leads_in: Option<Term>,
    leading: Option<Box<Leading>>,
    /// The last timestamp that this leader has issued, if a split has ended its log and it goes on
    /// in the same term.
    leads_on: Option<Timestamp>,
    /// The new group of the split that was applied last, until the node has made its replica.
    offspring: Option<Box<Offspring>>,
    /// The group that was absorbed last, until the node has ended its replica.
    absorbed: Option<Absorbed>,
    /// The merge that this leader of a frozen group settles.
    merging: Option<Merging>,
    /// A command was applied that ends the leader's log.
    ends_log: bool,
    /// Accounts of users have changed since the applied index was saved.
    has_new_accounts: bool,
    /// The group goes on without this replica, for good.
    is_removed: bool,
    /// The node to ask whether that is so.
    asks_node: Option<ReplicaId>,
    /// The epoch, the term, the leader, and the number of this one's leadership if it serves, at
    /// the last call of [`Replica::has_news`].
    told: Option<(u64, Term, Option<ReplicaId>, Option<u64>)>,
    /// The entry of its configuration then.
    told_config: LogIndex,
    /// How often it has begun to lead, each time with another shard for transactions.
    leaderships: u64,
    /// When the last message arrived.
    heard_at: Ticks,
    /// Since when the other replicas have been ahead of this leader's disk.
    slow_since: Option<Ticks>,
    /// When this replica handed the leadership on because its disk was full.
    was_full_at: Option<Ticks>,
    /// The nodes whose disks are known to be full.
    full_nodes: Arc<[ReplicaId]>,
    damaged_nodes: Arc<[ReplicaId]>,
    /// A read of this leader has failed, and when it last handed the leadership on for that.
    is_unreadable: bool,
    was_unreadable_at: Option<Ticks>,
    /// The newest cluster version that all members understand.
    members_version: u64,
    /// Asks the driver for a step, for transactions of the leader's shard.
    waker: Waker,
    clock: Option<LeaseClock>,
    support: Arc<Support>,
    /// The support of this node on which the lease of the last leader may rest.
    binding: Option<Binding>,
    /// Requests that wait for this leader to be ready.
    queue: VecDeque<(u64, Request)>,
    reads: Reads,
    time: Time,
    known: promises::Known,
    outgoing: Vec<Outgoing>,
    put_off: Option<Box<snapshots::PutOff>>,
    pace: Option<Box<pace::Pace>>,
    /// Number of snapshots that were begun.
    snapshots: u64,
    /// The rows, once another thread has read them.
    copy: Option<RowCopy>,
    /// The entry with which the rows at a timestamp are complete.
    closed: (LogIndex, Timestamp),
    /// Number of snapshots that have begun to arrive.
    attempts: u64,
    /// These are large, and there is rarely one.
    incoming: Option<Box<Incoming>>,
    arrived: Option<Box<Arrived>>,
    spoiled: Option<Spoiled>,
    /// After snapshots that had no room, and after those that could not be written for any reason.
    no_room: pause::Pause,
    unwritten: pause::Pause,
    unread: Option<Box<snapshots::Unread>>,
    failure: Option<String>,
    is_damaged: bool,
    /// The failure is that a leader lacks committed entries.
    pub(crate) is_contradicted: bool,
    /// A call to the disk has failed since the replica was opened.
    pub(crate) has_disk_failed: bool,
    /// The commit index that a leader has sent last, even if its entries were dropped.
    told_commit: LogIndex,
    /// The cluster version that this program does not understand, if that is the failure.
    newer_version: Option<u64>,
}

/// The interface for the node.
impl Replica {
    /// Creates a replica from a state in tables and from the log behind that state.
    ///
    /// # Errors
    /// If no replica can have left these.
    pub(crate) fn open(
        (engine, support): (&Arc<Engine>, &Arc<Support>),
        (id, group): (ReplicaId, u64),
        options: Arc<ReplicaOptions>,
        version_max: u64,
        state: ReplicaState,
        log: GroupLog,
        now: Ticks,
    ) -> Result<Replica, String> {
        let hard_state = match log.hard_state {
            Some(hard_state) => hard_state,
            // It elected itself, in the term after the one in which the group began.
            None if state.has_just_begun(id) => {
                HardState { term: state.applied.term.next(), vote: Some(id) }
            }
            None if state.applied.index.0 > 0 => {
                return Err("the log has forgotten its vote".into());
            }
            None => HardState::default(),
        };
        let snapshot = SnapshotMeta {
            position: state.applied,
            config: state.config.clone(),
            config_index: state.config_index,
            id: 0,
        };
        let is_applied = |index: LogIndex| index <= state.applied.index;
        let positions = log.entries.iter().map(|(entry, begin)| (entry.index, *begin));
        let positions: VecDeque<_> = positions.filter(|(index, _)| !is_applied(*index)).collect();
        let recovered = Recovered {
            hard_state,
            commit: log.commit.max(state.applied.index),
            snapshot,
            entries: log.entries.into_iter().map(|(entry, _)| entry).collect(),
        };
        // A seed for each group: with the same one, one node would lead them all.
        let seed = options.seed ^ (group - FIRST_GROUP).wrapping_mul(0x9e37_79b9_7f4a_0000);
        let raft_options = raft::Options { seed, ..options.raft.clone() };
        let raft = Raft::new(id, raft_options, recovered, now);
        let mut raft = raft.map_err(|error| error.to_string())?;
        // Until it is known that the programs of all members can cope with it.
        raft.set_may_fall_quiet(false);
        // A merge needs the replica of the absorbed group.
        raft.sends_state_first();
        // Entries that do not continue the state are dropped; the protocol's next write says so.
        let has_log = raft.last().index > raft.base().index;
        Ok(Replica {
            id,
            group,
            engine: engine.clone(),
            now,
            wall_ms: 0,
            has_expired_records: false,
            flushed: state.applied.index,
            sealed: Some(state.applied.index),
            positions: if has_log { positions } else { VecDeque::new() },
            hard_state: raft.hard_state(),
            hard_state_at: log.hard_state_at,
            writes: VecDeque::new(),
            raft_out: Vec::new(),
            raft_spare: Vec::new(),
            leads_in: None,
            leading: None,
            leads_on: None,
            offspring: None,
            absorbed: None,
            merging: None,
            ends_log: false,
            has_new_accounts: false,
            is_removed: false,
            asks_node: None,
            told: None,
            told_config: LogIndex(0),
            leaderships: 0,
            heard_at: now,
            slow_since: None,
            was_full_at: None,
            full_nodes: Arc::default(),
            damaged_nodes: Arc::default(),
            is_unreadable: false,
            was_unreadable_at: None,
            members_version: 1,
            waker: Waker::noop().clone(),
            clock: None,
            support: support.clone(),
            binding: None,
            queue: VecDeque::new(),
            reads: Reads::default(),
            time: Time::default(),
            known: promises::Known::default(),
            outgoing: Vec::new(),
            put_off: None,
            pace: None,
            snapshots: 0,
            copy: None,
            closed: (LogIndex(0), Timestamp::ZERO),
            attempts: 0,
            incoming: None,
            arrived: None,
            spoiled: None,
            no_room: pause::Pause::default(),
            unwritten: pause::Pause::default(),
            unread: None,
            failure: None,
            is_damaged: false,
            is_contradicted: false,
            has_disk_failed: false,
            told_commit: LogIndex(0),
            newer_version: None,
            raft,
            last_write_ts: state.last_ts,
            state,
            options,
            version_max,
        })
    }

    /// Applies the entries that are known to be committed: the first thing to do after the opening.
    pub(crate) fn apply_recovered(&mut self) {
        self.apply_to(self.raft.commit_index(), &mut Vec::new());
    }

    /// Releases the memory of empty buffers: the group may stay idle for long, and be one of many.
    pub(crate) fn release_buffers(&mut self) {
        self.raft.shrink_to_fit();
        self.positions.shrink_to_fit();
        self.writes.shrink_to_fit();
        self.raft_out.shrink_to_fit();
        self.raft_spare.shrink_to_fit();
        self.queue.shrink_to_fit();
        self.outgoing.shrink_to_fit();
        self.reads.shrink_to_fit();
        self.time.shrink_to_fit();
        self.known.shrink_to_fit();
        self.leading.iter_mut().for_each(|leading| leading.shrink_to_fit());
        release_if_empty(&mut self.state.promises);
        release_if_empty(&mut self.state.unfinished);
    }

    /// Sets the time, before anything else of a step.
    pub(crate) fn set_time(&mut self, now: Ticks, wall_ms: u64) {
        self.now = self.now.max(now);
        self.wall_ms = wall_ms;
    }

    pub(crate) fn set_waker(&mut self, waker: Waker) {
        self.waker = waker;
    }

    pub(crate) fn set_clock(&mut self, clock: LeaseClock) {
        self.clock = Some(clock);
    }

    pub(crate) fn set_members_version(&mut self, version: u64) {
        self.members_version = version.min(self.version_max);
        // Some members may not have been heard since this process has started. But a group only
        // gets a version that all of them understand.
        let version = self.members_version.max(self.state.version);
        // The first group never falls quiet: by its heartbeats the leader knows which nodes are
        // there.
        let may_fall_quiet = self.group != FIRST_GROUP && version >= QUIET;
        self.raft.set_may_fall_quiet(may_fall_quiet);
    }

    /// Returns when [`Replica::tick`] is due next; none if no timeout is running.
    pub(crate) fn next_deadline(&self) -> Option<Ticks> {
        let snapshot = self.spoiled.map(|spoiled| spoiled.until);
        let deadlines = [
            self.raft.next_deadline(),
            self.reads.next_deadline(),
            snapshot,
            self.incoming_deadline(),
            self.asks_at(),
            self.overdue_at(),
            self.merge_deadline(),
            self.receivers_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Returns true if the group has other keys, members or another leader than at the last call.
    pub(crate) fn has_news(&mut self) -> bool {
        let leading = self.leading.as_ref().map(|_| self.leaderships);
        let now = (self.state.epoch, self.raft.term(), self.raft.leader(), leading);
        let config = self.raft.current_config().0;
        let has_other_members = std::mem::replace(&mut self.told_config, config) != config;
        self.told.replace(now) != Some(now) || has_other_members
    }

    /// Handles the timeouts that are due.
    pub(crate) fn tick(&mut self, out: &mut Vec<Output>) {
        self.raft_step(raft::Input::Tick);
        self.expire_reads(out);
        self.ask_if_removed(out);
        self.give_snapshot_up();
        self.drop_abandoned_snapshot();
        self.release_snapshots();
        self.settle(out);
    }

    /// Returns when the last message of another replica arrived.
    pub fn heard_at(&self) -> Ticks {
        self.heard_at
    }

    /// Restarts the timeouts, because the node of the leader seems to be down.
    pub(crate) fn wake(&mut self, out: &mut Vec<Output>) {
        self.raft_step(raft::Input::Wake);
        self.settle(out);
    }

    /// Handles a message of another node.
    pub(crate) fn receive(&mut self, from: ReplicaId, bytes: &Bytes, out: &mut Vec<Output>) {
        self.heard_at = self.now;
        let (before, commit) = (out.len(), self.raft.commit_index());
        let mut is_bare = false;
        match raft::codec::decode_message(bytes).inspect(|message| self.note_commit(message)) {
            Ok(message) if self.is_about_removal(&message, out) => {}
            Ok(message) if self.has_forgotten(&message) => {
                self.is_damaged = true;
                self.fail(format!(
                    "its log of shard {} lacks entries that it has acknowledged: the directory is \
                     an older copy, or the disk has lost what it had written",
                    self.group
                ));
            }
            Ok(message) if self.is_contradicted_by(&message) => {
                self.is_contradicted = true;
                self.fail(format!(
                    "the leader of shard {} lacks commits that this node has: most other nodes \
                     were started from older copies of their directories, or their disks have \
                     lost what they had written. Keep this directory: it may be the only one with \
                     those commits",
                    self.group
                ));
            }
            Ok(message) if self.lacks_room_for(&message, bytes.len()) => {
                if matches!(message.body, Body::Snapshot { .. }) {
                    self.drop_unfinished_snapshot();
                }
                out.push(Output::Trouble(Output::DROPPED.into()));
            }
            Ok(message) if node_of(message.from) == from => {
                is_bare = match &message.body {
                    Body::Append { entries, .. } => entries.is_empty(),
                    // Reads may wait for the answer to any other heartbeat.
                    body => matches!(body, Body::Heartbeat { is_quiet: true, .. }),
                };
                self.raft_step(raft::Input::Message(message))
            }
            Ok(message) => {
                let claims = message.from;
                out.push(Output::Trace(format!("node {from} says that it is replica {claims}")));
            }
            // The frame was damaged on its way, or is from a newer program: it counts as lost.
            Err(error) => out.push(Output::Trace(format!("from replica {from}: {error}"))),
        }
        let is_news = is_bare && self.raft.commit_index() > commit;
        self.settle(out);
        // The leader does not wait for the answer to the news of a commit.
        for output in out[before..].iter_mut().filter(|_| is_news) {
            if let Output::Send { may_wait, .. } = output {
                *may_wait = true;
            }
        }
    }

    /// Handles a request.
    pub(crate) fn request(&mut self, id: u64, request: Request, out: &mut Vec<Output>) {
        match request {
            Request::Begin => self.begin(id, out),
            Request::Get { read_ts, .. } | Request::Scan { read_ts, .. } => {
                self.read_at(id, read_ts, request, out);
            }
            Request::Transfer(to) => {
                let to = replica_on(to, self.raft.current_config().1).unwrap_or(to);
                self.raft_step(raft::Input::Transfer(to));
                self.answer_asked(id, out);
            }
            Request::Change { .. } if self.is_reshaping() => {
                out.push(Output::Reply { id, response: self.busy() });
            }
            Request::Change { voters, learners } => {
                let [voters, learners] = [voters, learners].map(|nodes| self.replicas_on(nodes));
                let expected_term = self.raft.term();
                self.raft_step(raft::Input::Change { voters, learners, expected_term });
                self.answer_asked(id, out);
            }
            request => self.for_leader(id, request, out),
        }
        self.settle(out);
    }
}

/// The outputs of the protocol.
impl Replica {
    /// Answers a request that the protocol has just accepted or refused.
    fn answer_asked(&mut self, id: u64, out: &mut Vec<Output>) {
        let refused = self.raft_out.iter().rposition(|o| matches!(o, raft::Output::Refused(_)));
        let response = match refused.map(|at| self.raft_out.remove(at)) {
            Some(raft::Output::Refused(reason)) => self.refused(reason),
            _ => Response::Done,
        };
        out.push(Output::Reply { id, response });
    }

    fn refused(&self, reason: raft::Refusal) -> Response {
        use raft::Refusal as Reason;
        let refusal = match reason {
            Reason::NotLeader { leader } => {
                return Response::NotLeader { hint: leader.map(node_of) };
            }
            Reason::OtherTerm(_) => return Response::NotLeader { hint: None },
            Reason::Transferring
            | Reason::Overloaded
            | Reason::ChangeUnfinished
            | Reason::TransferTimedOut => return self.busy(),
            Reason::NotAVoter => Refusal::NotAVoter,
            Reason::NotCaughtUp => Refusal::NotCaughtUp,
            Reason::IdUsed => Refusal::IdUsed,
            Reason::BadConfig(_) => Refusal::BadConfig,
        };
        Response::Refused(refusal)
    }

    fn busy(&self) -> Response {
        Response::Busy { retry_after_ticks: self.options.raft.heartbeat_ticks.max(1) }
    }

    fn not_leader(&self) -> Response {
        Response::NotLeader { hint: self.hint() }
    }

    /// Returns the node of the leader, if it is known and another one.
    fn hint(&self) -> Option<ReplicaId> {
        self.raft.leader().filter(|leader| *leader != self.id).map(node_of)
    }

    fn raft_step(&mut self, input: raft::Input) {
        self.follow_support(&input);
        self.raft.step(self.now, input, &mut self.raft_out);
    }

    /// Handles the outputs of the protocol, until there are no more.
    fn settle(&mut self, out: &mut Vec<Output>) {
        while self.failure.is_none() {
            if self.raft_out.is_empty() {
                self.lead(out);
                if self.raft_out.is_empty() {
                    // A node without a leader checks logins, too, and must not go back to old ones.
                    if std::mem::take(&mut self.has_new_accounts) {
                        self.save_applied();
                    }
                    return self.renew_lease();
                }
            }
            let spare = std::mem::take(&mut self.raft_spare);
            let mut outputs = std::mem::replace(&mut self.raft_out, spare);
            // Writes first: anything else that becomes durable on the way must not be ahead of
            // them.
            for output in outputs.extract_if(.., |o| matches!(o, raft::Output::Append { .. })) {
                self.append(output);
            }
            for output in outputs.drain(..) {
                self.carry_out(output, out);
            }
            self.raft_spare = outputs;
        }
    }

    fn carry_out(&mut self, output: raft::Output, out: &mut Vec<Output>) {
        match output {
            raft::Output::Append { .. } => {}
            raft::Output::Send(message) if self.keeps_reply(&message) => {}
            raft::Output::Send(message) => self.post(&message, out),
            raft::Output::Commit(index) => self.apply_to(index, out),
            raft::Output::ReadOk { id, index } => self.read_ok(id, index, out),
            raft::Output::ReadFailed { id, reason } => match self.reads.take(id) {
                Some(request) => {
                    let response = self.refused(reason);
                    out.push(Output::Reply { id: request, response });
                }
                None if self.lose_time(id, out) => {}
                None => self.end_round(id, false),
            },
            raft::Output::RoleChanged { role, term, leader } => {
                let leader =
                    leader.map_or("no replica".into(), |leader| format!("replica {leader}"));
                out.push(Output::Trace(format!("{role:?} in term {term}, {leader} leads")));
                self.role_changed(role, term, out);
            }
            // The state has the applied configuration; the protocol knows the others.
            raft::Output::ConfigChanged { .. } => {}
            // Handled where they are requested; only a transfer may time out later.
            raft::Output::Dropped { .. } => {}
            raft::Output::Refused(reason) => out.push(Output::Trace(reason.to_string())),
            raft::Output::ReadSnapshot { to, id, offset } => {
                self.send_snapshot(to, id, offset, out)
            }
            raft::Output::InstallSnapshot { meta, offset, data, is_last } => {
                self.take_chunk(meta, offset, data, is_last);
            }
        }
    }

    fn post(&self, message: &raft::Message, out: &mut Vec<Output>) {
        let mut bytes = Vec::with_capacity(MESSAGE_BYTES);
        raft::codec::encode_message(message, &mut bytes);
        let (group, to) = (self.group, node_of(message.to));
        let may_wait = match &message.body {
            Body::Append { entries, .. } => entries.is_empty(),
            Body::Heartbeat { is_quiet, .. } => *is_quiet && !self.raft.has_reads(),
            _ => false,
        };
        out.push(Output::Send { group, to, bytes: Bytes::from(bytes), may_wait });
    }

    fn role_changed(&mut self, role: Role, term: Term, out: &mut Vec<Output>) {
        let leads_in = (role == Role::Leader).then_some(term);
        if self.leads_in == leads_in {
            return;
        }
        self.leads_in = leads_in;
        self.outgoing.clear();
        self.stop_leading(out);
    }

    /// Stops the replica until its node is opened again.
    fn fail(&mut self, what: String) {
        self.failure.get_or_insert(what);
    }

    /// Stops the replica for good if an error reports damage on the disk.
    fn look_for_damage(&mut self, error: &storage::Error) {
        self.has_disk_failed = true;
        if matches!(error, storage::Error::Damaged { .. }) {
            self.is_damaged = true;
            self.fail(error.to_string());
        }
    }

    /// Returns why this replica, and so its node, has stopped, if it has.
    pub(crate) fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// Returns the cluster version that this program does not understand, if it has met one.
    pub(crate) fn newer_version(&self) -> Option<u64> {
        self.newer_version
    }

    /// Returns true if the failure is damage.
    pub(crate) fn is_damaged(&self) -> bool {
        self.is_damaged
    }
}

/// A tree that has become empty keeps a leaf with room for eleven entries.
fn release_if_empty<K, V>(tree: &mut BTreeMap<K, V>) {
    if tree.is_empty() {
        *tree = BTreeMap::new();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_has_room_for_many_replicas() {
        assert!(size_of::<Replica>() <= 2300, "{} bytes", size_of::<Replica>());
    }
}
