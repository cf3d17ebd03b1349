//! Merges of groups, as a node sees them: it asks for the leader of a frozen group, and ends the
//! replica of one that was absorbed.
//!
//! ```text
//!   entry 90 of group 2: absorbs group 9, whose last entry is 40
//!     replica of 9    applies its log up to 40, and ends: its keys belong to the replica of 2
//!     memtable        the id of that replica, in place of its state; that of 2 before the flush
//! ```
//!
//! # Recovery
//! Both rows are in one flush. If the node stops before it, the replica of 9 is there again after
//! the restart, until that of 2 has applied the entry again.
//!
//! # A node that was away
//! A snapshot may bring it past the merge. The replica of the absorbed group then ends with the
//! snapshot that has its first key, or by [`Node::leave_absorbed`] if that key is on other nodes.
//!
//! # Invariants
//! * A replica has all entries of its group when it is absorbed, and no data moves.
//! * It ends otherwise only if no replica here will apply the merge, and none is installed that
//!   would.

use std::collections::BTreeMap;

use base::Timestamp;
use bytes::Bytes;
use raft::Ticks;
use storage::Value;

use super::calls::Purpose;
use super::{Node, Output};
use crate::log::GroupLog;
use crate::options::FIRST_GROUP;
use crate::refusal::Refusal;
use crate::replica::{Absorbed, Replica, nodes_of};
use crate::request::Response;
use crate::state::{Kept, ReplicaState, state_key};

/// Election timeouts for which snapshots from before a merge are refused. Leaders end such
/// snapshots with the merge, so only one that was under way can come, and no connection is that
/// slow. Not for ever, since a recovery may bring a group back to before the merge.
const SKIPPED_TIMEOUTS: u64 = 1000;

/// A merge that this node will not apply, because the replica of the absorbed group has ended.
pub(super) struct Skipped {
    /// The first key and the epoch of that replica.
    start: Bytes,
    epoch: u64,
    until: Ticks,
}

impl Node {
    /// Returns why the group before a group cannot absorb it, as far as this node knows.
    pub(super) fn refuses_merge(&self, group: u64) -> Option<Refusal> {
        let right = self.replica(group)?;
        let at = &right.keys().start;
        let left = self.replicas.values().find(|left| left.keys().end.as_ref() == Some(at));
        let are_alike = |left: &Replica| nodes_of(left.config()) == nodes_of(right.config());
        (!left.is_some_and(are_alike)).then_some(Refusal::OtherNodes)
    }

    /// Ends the replica of a group that was absorbed while this node was away, if the group that
    /// has its keys now is on other nodes. Those know nothing of the first one any more, so this
    /// replica would wait for them for ever, and keep its keys from getting another replica here.
    /// Returns false if it has to stay for now.
    pub fn leave_absorbed(&mut self, group: u64) -> bool {
        let right = self.replica(group).filter(|it| group != FIRST_GROUP && !it.is_removed());
        let Some(right) = right.filter(|right| !self.is_to_be_absorbed(right, |_| false)) else {
            return false;
        };
        self.note_skipped(right.keys().start.clone(), right.epoch());
        self.touch(group).into_iter().for_each(Replica::was_removed);
        self.agenda.stir(group);
        true
    }

    /// Returns true if the replica before that of an absorbed group still has to absorb it, as its
    /// own log will say. Groups that `are_replaced` by a snapshot apply nothing of that log.
    pub(super) fn is_to_be_absorbed(
        &self,
        right: &Replica,
        are_replaced: impl Fn(u64) -> bool,
    ) -> bool {
        let start = &right.keys().start;
        self.replicas.last_with(|key| key < &start[..]).is_some_and(|(group, left)| {
            left.keys().end.as_ref() == Some(start)
                && !left.has_passed_merge_of(right.epoch())
                && !are_replaced(group)
        })
    }

    /// Records that the replica of an absorbed group ends, though no replica here has absorbed it.
    pub(super) fn note_skipped(&mut self, start: Bytes, epoch: u64) {
        let until = self.now.after(SKIPPED_TIMEOUTS * self.options.raft.election_timeout_ticks);
        self.skipped.retain(|merge| merge.until > self.now);
        self.skipped.push(Skipped { start, epoch, until });
    }

    /// Returns true if the log behind a state has a merge that cannot be applied here any more.
    pub(super) fn is_before_skipped(&self, state: &ReplicaState) -> bool {
        let mut merges = self.skipped.iter().filter(|merge| merge.until > self.now);
        merges.any(|Skipped { start, epoch, .. }| match state.keys.end.as_ref() == Some(start) {
            true => state.border.since <= *epoch,
            // From before the absorbed group was even split off.
            false => state.keys.contains(start) && state.epoch <= *epoch,
        })
    }

    /// Asks what becomes of the frozen groups that this node leads. Returns true if there were any.
    pub(super) fn follow_merges(&mut self, out: &mut Vec<Output>) -> bool {
        let mut questions = Vec::new();
        for group in &self.touched {
            if let Some(replica) = self.replicas.get_mut(group)
                && let Some((frozen, request)) = replica.ask_for_fate()
            {
                questions.push((*group, replica.keys().start.clone(), frozen, request));
            }
        }
        let is_any = !questions.is_empty();
        for (group, key, frozen, request) in questions {
            self.call(key, request, Purpose::Merge { group, frozen }, out);
        }
        is_any
    }

    /// Handles the answer to such a question.
    pub(super) fn fate_came(
        &mut self,
        group: u64,
        frozen: Timestamp,
        response: &Response,
        out: &mut Vec<Output>,
    ) {
        if let Some(replica) = self.touch(group) {
            replica.learn_fate(frozen, response, out);
        }
    }

    /// Ends the replica of a group that the group `left` has absorbed. `logs` is as for a split.
    pub(super) fn absorb(
        &mut self,
        left: u64,
        absorbed: &Absorbed,
        logs: &mut BTreeMap<u64, GroupLog>,
        out: &mut Vec<Output>,
    ) {
        let Absorbed { group, upto } = *absorbed;
        if let Err(what) = self.try_absorb(left, absorbed, logs, out) {
            return self
                .fail(format!("group {group} cannot be absorbed up to entry {upto}: {what}"));
        }
        self.pass_report_on(group, left);
        out.push(Output::Trace(format!("group {left} has absorbed group {group}")));
        if let Some(left) = self.touch(left) {
            left.was_reshaped(out);
        }
    }

    fn try_absorb(
        &mut self,
        left: u64,
        Absorbed { group, upto }: &Absorbed,
        logs: &mut BTreeMap<u64, GroupLog>,
        out: &mut Vec<Output>,
    ) -> Result<(), String> {
        loop {
            let replica = self.touch(*group).ok_or("it has no replica here")?;
            // It may have been split before, or have absorbed a group itself.
            if let Some(offspring) = replica.take_offspring() {
                self.split_off(*group, offspring, logs, out);
                continue;
            }
            if let Some(absorbed) = replica.take_absorbed() {
                self.absorb(*group, &absorbed, logs, out);
                continue;
            }
            let applied = replica.applied().index;
            if applied >= *upto {
                break;
            }
            replica.is_committed(*upto, out);
            if replica.applied().index == applied {
                let failure = replica.failure().map(str::to_string);
                // It had them when the merge was decided, so a restart does not help.
                self.is_damaged |= failure.is_none();
                return Err(failure.unwrap_or_else(|| "entries are missing".into()));
            }
        }
        let Some(mut right) = self.replicas.remove(group) else { return Ok(()) };
        right.end_copy();
        // An earlier memtable may be flushed first, and release the log before it. And from here on
        // the log says that the merge was committed.
        let left = self.replicas.get_mut(&left);
        let noted = right.append_hard_state().and(left.map_or(Ok(()), Replica::append_hard_state));
        noted.map_err(|error| self.blame_disk(&error))?;
        let (key, row) = (state_key(*group), Kept::encode_gone(right.replica_id()));
        let ts = Timestamp::from_raw(right.applied().index.next().0);
        self.newest = self.newest.max(ts);
        self.engine.put_applied(ts, [(&key[..], Value::Put(&row))].into_iter());
        self.gone.insert(*group, right.replica_id());
        right.close(out);
        Ok(())
    }
}
