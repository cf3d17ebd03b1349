//! Merges: a group is absorbed by the one before it, which has the same nodes.
//!
//! ```text
//!   right group: Freeze ─► all replicas have that ──► Absorb? ─────────► left group
//!                          one lacks it for long ───► keep it? ────────►   its log decides: Absorb
//!                Thaw ◄────────────────────────────── kept ◄────────────   or Thaw, whichever is
//!                (its replicas end) ◄──────────────── absorbed ◄────────   first
//! ```
//!
//! The leader of the frozen group drives this, and the next one begins anew. While the group is
//! frozen it has no shard, so requests wait as they do for a new leader.
//!
//! # What goes along
//! | of the right group | |
//! |---|---|
//! | rows, outcomes | they stay where they are: outcomes are sorted by their anchor |
//! | promises | none: a group is frozen when they have ended, and new ones wait |
//! | unfinished transactions | the left group ends their parts in other groups |
//! | reads | its leader asks for the time when the group is frozen; the left group commits later |
//! | locks, feeds of watches | end with the shard, as when another replica leads |
//! | watermark | the later one counts |
//! | what it knows of its right neighbour | the left group knows it now |
//!
//! # Invariants
//! * A frozen group goes on only if the log of the left one says that it was not absorbed. A thaw
//!   by time-out would lose what both have acknowledged.
//! * Each replica of the right group has all its entries before the left one absorbs it.

use std::sync::Arc;

use base::Timestamp;
use bytes::Bytes;
use raft::{Config, LogIndex, ReplicaId, Ticks};
use transaction::Shard;

use super::Replica;
use super::commits::{Answer, Taken};
use crate::command::{Body, Command};
use crate::ids::node_of;
use crate::node::Output;
use crate::options::FIRST_GROUP;
use crate::refusal::Refusal;
use crate::request::{Request, Response};
use crate::state::{Fate, ReplicaState};
use crate::version::MERGES;

/// Election timeouts that all replicas have to get the last entries of a frozen group.
const PATIENCE: u64 = 2;

/// A group that was absorbed by the entry that was applied last, for the node to end its replica.
pub(crate) struct Absorbed {
    pub(crate) group: u64,
    /// The last entry of its log that counts. All replicas have it.
    pub(crate) upto: LogIndex,
}

/// What the leader of a frozen group knows of the merge.
#[derive(Debug)]
pub(super) struct Merging {
    since: Ticks,
    /// The group was not read at a later timestamp than this.
    read_upto: Timestamp,
    step: Step,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// Some replicas may lack entries.
    Waits,
    /// The left group was asked.
    Asked,
    /// It does not absorb this one.
    Kept,
    /// The entry is proposed by which this one goes on.
    Thaws,
}

/// The side of the right group.
impl Replica {
    /// Returns true if the next group, in this epoch, is not absorbed any more by what this replica
    /// still has to apply.
    pub(crate) fn has_passed_merge_of(&self, epoch: u64) -> bool {
        epoch < self.state.border.since
    }

    /// Freezes the group, for the one before it to absorb it.
    pub(super) fn order_freeze(
        &self,
        shard: &Arc<Shard>,
        at: &Bytes,
    ) -> transaction::Result<Taken> {
        if self.state.keys.start != at {
            return Ok(Response::Refused(Refusal::OtherGroup).into());
        }
        if self.state.version < MERGES || self.group == FIRST_GROUP {
            return Ok(Response::Refused(Refusal::Unsupported).into());
        }
        // A replica that is behind or gone would only make clients wait for nothing.
        let lag = LogIndex(self.raft.commit_index().0.saturating_sub(self.lag_max()));
        let patience = self.options.raft.election_timeout_ticks;
        let is_near = |other: raft::Other| {
            other.matched >= lag && self.raft.hears(other.id, patience + 1, self.now)
        };
        let are_near = self.raft.others().all(is_near);
        let Some(log) = self.leader_log().filter(|_| are_near && !self.is_changing()) else {
            return Ok(self.busy().into());
        };
        let freeze = |ts| log.append_last(ts, Body::Freeze { ts });
        Ok(Taken::Ordered(Answer::Done, shard.order(self.stamp_ms(), freeze)?))
    }

    fn lag_max(&self) -> u64 {
        self.options.raft.promotion_lag_max
    }

    /// Begins to settle the merge of a frozen group. It was not read later than at `read_upto`.
    pub(super) fn lead_frozen(&mut self, read_upto: Timestamp) {
        let since = self.now;
        let merging = self.merging.get_or_insert(Merging { since, read_upto, step: Step::Waits });
        let Some(frozen) = self.state.frozen.filter(|_| merging.step == Step::Kept) else { return };
        let body = Body::Thaw { ts: Timestamp::ZERO, group: self.group, frozen };
        let command = Command { epoch: self.state.epoch, term: self.raft.term(), body }.encode();
        // If the protocol refuses it now, the next step tries again.
        if self.propose(vec![command]).is_some()
            && let Some(merging) = &mut self.merging
        {
            merging.step = Step::Thaws;
        }
    }

    /// Returns the question to the group before this one, if it is due, and when this one was
    /// frozen.
    pub(crate) fn ask_for_fate(&mut self) -> Option<(Timestamp, Request)> {
        let applied = self.state.applied.index;
        // Its own disk may be the slowest.
        let has_all = self.raft.durable_index() >= applied
            && self.raft.matched().all(|(_, matched)| matched >= applied)
            || cfg!(mutant = "absorbs_before_all_have_it");
        let is_late = self.merge_deadline().is_some_and(|due| due <= self.now);
        let merging = self.merging.as_mut().filter(|merging| merging.step == Step::Waits)?;
        if is_late && cfg!(mutant = "thaws_by_time_out") {
            merging.step = Step::Kept;
            return None;
        }
        if !has_all && !is_late {
            return None;
        }
        merging.step = Step::Asked;
        let after = merging.read_upto;
        let after = if cfg!(mutant = "merges_without_fence") { Timestamp::ZERO } else { after };
        let (group, right) = (self.group, self.state.encode().into());
        let request = Request::Absorb { group, right, after, is_wanted: has_all };
        Some((self.state.frozen?, request))
    }

    /// Returns when the leader of a frozen group waits no longer for all replicas.
    pub(super) fn merge_deadline(&self) -> Option<Ticks> {
        let merging = self.merging.as_ref().filter(|merging| merging.step == Step::Waits)?;
        Some(merging.since.after(PATIENCE * self.options.raft.election_timeout_ticks))
    }

    /// Handles the answer of the group before this one, about the merge of this time.
    pub(crate) fn learn_fate(&mut self, of: Timestamp, response: &Response, out: &mut Vec<Output>) {
        // If it was absorbed, the node learns that from the log of the other group.
        if self.state.frozen == Some(of)
            && matches!(response, Response::Ended(_))
            && let Some(merging) = &mut self.merging
        {
            merging.step = Step::Kept;
            self.settle(out);
        }
    }

    /// Applies entries that the log of another group shows to be committed.
    pub(crate) fn is_committed(&mut self, index: LogIndex, out: &mut Vec<Output>) {
        self.raft_step(raft::Input::Committed(index));
        self.settle(out);
        // After a restart they may be known to be committed, and not be applied yet.
        self.apply_to(self.raft.commit_index(), out);
    }
}

/// The side of the left group.
impl Replica {
    /// Decides what becomes of the next group, which is frozen.
    pub(super) fn order_fate(
        &self,
        shard: &Arc<Shard>,
        (group, right): (u64, &Bytes),
        after: Timestamp,
        is_wanted: bool,
    ) -> transaction::Result<Taken> {
        let Ok(right) = ReplicaState::decode(right) else {
            return Ok(Response::Refused(Refusal::Unsupported).into());
        };
        match self.state.fate_of(&right) {
            Fate::Absorbed => return Ok(Response::Done.into()),
            Fate::Kept => return Ok(Answer::Aborted.at(Timestamp::ZERO).into()),
            Fate::Unknown => return Ok(Response::NotLeader { hint: None }.into()),
            Fate::Open => {}
        }
        let is_able = self.state.version >= MERGES && !self.is_changing();
        let (Some(log), Some(frozen)) = (self.leader_log().filter(|_| is_able), right.frozen)
        else {
            return Ok(self.busy().into());
        };
        let are_alike = nodes_of(&self.state.config) == nodes_of(&right.config)
            && right.version <= self.state.version;
        shard.pass(after.max(right.last_ts));
        let (answer, pending) = if is_wanted && are_alike {
            let right = Box::new(right);
            let absorb = |ts| log.append_last(ts, Body::Absorb { ts, group, right });
            (Answer::Done, shard.order(self.stamp_ms(), absorb)?)
        } else {
            let thaw = |ts| log.append_last(ts, Body::Thaw { ts, group, frozen });
            (Answer::Aborted, shard.order(self.stamp_ms(), thaw)?)
        };
        Ok(Taken::Ordered(answer, pending))
    }

    /// Returns true if the members or the keys of the group are about to change.
    pub(super) fn is_changing(&self) -> bool {
        let (index, config) = self.raft.current_config();
        self.is_reshaping() || config.is_joint() || index > self.state.applied.index
    }

    /// Returns the group that was absorbed by the entry that was applied last.
    pub(crate) fn take_absorbed(&mut self) -> Option<Absorbed> {
        self.absorbed.take()
    }
}

/// Returns the nodes of a group, in order.
pub(crate) fn nodes_of(config: &Config) -> Vec<ReplicaId> {
    let mut nodes: Vec<_> = config.members().into_iter().map(node_of).collect();
    nodes.sort_unstable();
    nodes
}
