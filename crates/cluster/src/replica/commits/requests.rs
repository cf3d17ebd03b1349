//! Requests to a leader: what its shard makes of them.

use std::sync::Arc;

use base::{Timestamp, key};
use bytes::Bytes;
use raft::Role;
use transaction::{CommitLog, Durability, Error, Shard, Transaction, TransactionOptions};

use super::{Answer, Leading, Replica, Taken};
use crate::command::Body;
use crate::node::Output;
use crate::options::FIRST_GROUP;
use crate::refusal::Refusal;
use crate::replica::promises::is_far_ahead;
use crate::request::{Commit, Request, Response};
use crate::state::{Outcome, TxnId};
use crate::version::{FULL_PARTS, PROMISES, SPLITS};

impl Replica {
    /// Handles a request that only a leader can answer.
    pub(in crate::replica) fn for_leader(
        &mut self,
        id: u64,
        request: Request,
        out: &mut Vec<Output>,
    ) {
        // A transaction that has read has a fresh timestamp. For any other, the group with the
        // record has to ask.
        let needs_time = match &request {
            Request::Commit(commit) => commit.is_blind,
            Request::Promise(part) => part.is_blind && !part.promised.is_empty(),
            _ => false,
        };
        self.admit(id, request, needs_time, out);
    }

    /// Handles a promise once the time has come, whether it needs that or not.
    pub(crate) fn request_with_time(&mut self, id: u64, request: Request, out: &mut Vec<Output>) {
        self.admit(id, request, true, out);
        self.settle(out);
    }

    fn admit(&mut self, id: u64, request: Request, needs_time: bool, out: &mut Vec<Output>) {
        if self.raft.role() != Role::Leader {
            let response = self.not_leader();
            return out.push(Output::Reply { id, response });
        }
        // Others may wait for the end of a transaction.
        let is_end = matches!(
            request,
            Request::End { .. }
                | Request::Decide { .. }
                | Request::Status { .. }
                | Request::Confirm { .. }
                | Request::HadPart { .. }
        );
        let is_full = self.waiting() >= self.options.requests_max && !is_end;
        let writes = matches!(request, Request::Commit(_) | Request::Promise(_));
        let lacks_memory = self.engine.no_room().is_some() || writes && self.engine.is_overfull();
        if is_full || lacks_memory || self.waits_already(&request) {
            let response = self.busy();
            return out.push(Output::Reply { id, response });
        }
        if self.leading.is_none() {
            return self.queue.push_back((id, request));
        }
        if needs_time && self.group != FIRST_GROUP {
            return self.wait_for_time(id, request);
        }
        self.order_at(id, request, out);
    }

    /// Handles a request about a transaction, once the group has reached the timestamps that the
    /// transaction has from elsewhere; any other at once.
    pub(in crate::replica) fn order_at(
        &mut self,
        id: u64,
        request: Request,
        out: &mut Vec<Output>,
    ) {
        let visible = self.leading.as_deref().map(Leading::visible);
        // An idle group falls behind the watermark, where no transaction can begin.
        let is_idle = visible.is_some_and(|visible| visible < self.engine.oldest_readable());
        let start = match &request {
            // The promises of the others are later than what its client has seen.
            Request::Commit(last) if !last.is_blind && !last.promised.is_empty() => {
                last.read_ts.max(last.txn.start)
            }
            Request::Promise(part) | Request::Commit(part) if !part.is_blind => {
                part.read_ts.max(part.txn.start).max(part.after)
            }
            Request::Promise(part)
                if part.promised.is_empty()
                    && !is_idle
                    && !visible.is_some_and(|visible| is_far_ahead(part, visible)) =>
            {
                Timestamp::ZERO
            }
            Request::Commit(Commit { txn, .. })
            | Request::Promise(Commit { txn, .. })
            | Request::Status { txn, abort_if_absent: true, .. } => txn.start,
            Request::Status { txn, .. } if is_idle => txn.start,
            _ => Timestamp::ZERO,
        };
        let is_behind = visible.is_some_and(|visible| start > visible);
        match is_behind.then(|| self.read_ahead(id, start, request.clone(), out)) {
            // It is being made sure of.
            Some(None) => {}
            // A later leader may have issued it: only one that still leads can refuse it.
            Some(Some(_)) if self.group == FIRST_GROUP && self.has_others() => {
                self.make_sure(self.known_time(), id, request, out);
            }
            _ => self.order_for(id, request, out),
        }
    }

    /// Handles a request of a leader, which has a fresh timestamp if it needs one.
    pub(in crate::replica) fn order_for(
        &mut self,
        id: u64,
        request: Request,
        out: &mut Vec<Output>,
    ) {
        let Some(shard) = self.shard().cloned() else {
            return out.push(Output::Reply { id, response: self.not_leader() });
        };
        let taken = match &request {
            Request::Commit(commit) => self.commit(&shard, commit),
            Request::Promise(part) => self.promise(&shard, part),
            Request::Confirm { txn, key } => self.confirm_promise(&shard, txn, key),
            Request::HadPart { txn, anchor, keys } => {
                self.had_part(&shard, txn, anchor.as_deref(), keys).map(Taken::from)
            }
            Request::End { txn, outcome, keys } => self.end_part(&shard, txn, *outcome, keys),
            Request::Decide { txn, outcome } => self.end_record(&shard, txn, *outcome),
            Request::Status { txn, anchor, abort_if_absent } => {
                match self.status(&shard, txn, anchor.as_deref(), *abort_if_absent) {
                    Err(Error::TooOld { asked, .. })
                        if *abort_if_absent && asked == txn.start && asked >= self.state.gc_ts =>
                    {
                        self.expire(txn)
                    }
                    taken => taken,
                }
            }
            Request::SetGc(_) if self.group != FIRST_GROUP => {
                Ok(Response::Refused(Refusal::Unsupported).into())
            }
            Request::SetGc(gc_ts) if *gc_ts > self.state.last_ts => {
                let refusal = Refusal::InTheFuture { asked: *gc_ts, newest: self.state.last_ts };
                Ok(Response::Refused(refusal).into())
            }
            Request::SetGc(gc_ts) => self.order_gc(*gc_ts),
            // The answer to this very request was lost.
            Request::Split { group, at }
                if (*group, at) == (self.group, &self.state.keys.start) =>
            {
                Ok(Response::Done.into())
            }
            Request::Split { .. } | Request::Merge { .. } if !self.is_free_of_promises() => {
                Ok(self.busy().into())
            }
            Request::Split { group, at } => self.order_split(*group, at),
            Request::Merge { at } => self.order_freeze(&shard, at),
            Request::Absorb { group, right, after, is_wanted } => {
                self.order_fate(&shard, (*group, right), *after, *is_wanted)
            }
            _ => Ok(Response::Refused(Refusal::Unsupported).into()),
        };
        let taken = taken.unwrap_or_else(|error| self.refusal(&request, error, out).into());
        let not_leader = self.not_leader();
        // A promise that still waits is not wanted any more.
        let is_late = |waiting: &Request| match (&request, waiting) {
            (Request::End { txn, .. }, Request::Promise(part)) => part.txn == *txn,
            (Request::Decide { txn, .. }, Request::Promise(part)) => {
                part.txn == *txn && !part.promised.is_empty()
            }
            _ => false,
        };
        let mut late = Vec::new();
        if matches!(request, Request::End { .. } | Request::Decide { .. }) {
            late = self.take_waiting(is_late);
        }
        let Some(leading) = &mut self.leading else { return };
        leading.blocked.requests.retain(|(_, id, waiting)| {
            let is_late = is_late(waiting);
            late.extend(is_late.then_some(*id));
            !is_late
        });
        out.extend(late.into_iter().map(|id| Output::Reply { id, response: not_leader.clone() }));
        match taken {
            Taken::Answered(response) => out.push(Output::Reply { id, response }),
            Taken::Ordered(answer, pending) if pending.is_done() => {
                out.push(Output::Reply { id, response: answer.of(&pending) });
            }
            Taken::Ordered(answer, pending) => leading.ordered.push_back((id, answer, pending)),
            Taken::Blocked => {
                leading.blocked.requests.push_back((leading.shard.last_issued(), id, request));
            }
        }
    }

    fn commit(&self, shard: &Arc<Shard>, commit: &Commit) -> transaction::Result<Taken> {
        let anchor = commit.anchor.as_ref();
        if !anchor.is_none_or(|anchor| self.state.keys.contains(anchor)) {
            return Ok(Response::Refused(Refusal::OtherGroup).into());
        }
        if let Some(refusal) = self.refuses_name(&commit.txn, commit.anchor.as_deref()) {
            return Ok(Response::Refused(refusal).into());
        }
        let id = (!cfg!(mutant = "forgets_duplicates")).then_some(commit.txn);
        let mut txn = match self.begin_for(shard, commit, id)? {
            Ok(txn) => txn,
            Err(refusal) => return Ok(Response::Refused(refusal).into()),
        };
        if !commit.promised.is_empty() {
            if self.state.version < PROMISES {
                // It gets the version soon, as the first group has it.
                return Ok(self.busy().into());
            }
            txn.set_promised(commit.after, &commit.promised);
        }
        self.order(txn, Answer::Committed)
    }

    /// Returns the transaction for a request, with its reads and writes, or why it has none here.
    pub(in crate::replica) fn begin_for(
        &self,
        shard: &Arc<Shard>,
        commit: &Commit,
        id: Option<TxnId>,
    ) -> transaction::Result<Result<Transaction, Refusal>> {
        if commit.writes.iter().any(|(key, _)| key::decode(key).is_none()) {
            return Ok(Err(Refusal::NoDataKey));
        }
        let mut keys = commit.writes.iter().map(|(key, _)| key).chain(&commit.points);
        let own = &self.state.keys;
        if !keys.all(|key| own.contains(key)) || !commit.ranges.iter().all(|it| own.covers(it)) {
            return Ok(Err(Refusal::OtherGroup));
        }
        let options = TransactionOptions {
            id,
            anchor: commit.anchor.clone(),
            label: commit.label.clone(),
            isolation: commit.isolation,
            durability: Durability::Sync,
            // The client's own locks belong to another transaction here.
            ignores_locks: true,
            ..TransactionOptions::default()
        };
        // A transaction that has read nothing can begin at any time.
        let read_ts = match commit.is_blind {
            true => commit.read_ts.min(shard.visible()),
            false => commit.read_ts,
        };
        let mut txn = shard.begin_at(options, read_ts)?;
        if !cfg!(mutant = "checks_no_conflicts") {
            commit.points.iter().for_each(|key| txn.note_read(key.clone()));
            commit.ranges.iter().for_each(|range| txn.note_scanned(range.clone()));
            if !commit.is_blind {
                txn.note_untracked();
            }
        }
        for (key, value) in &commit.writes {
            match value {
                Some(value) => txn.put(key.clone(), value.clone())?,
                None => txn.delete(key.clone())?,
            }
        }
        Ok(Ok(txn))
    }

    /// Returns why the outcome of a transaction cannot be recorded here, if it cannot. Records
    /// without an anchor are in the first group only.
    fn refuses_name(&self, txn: &TxnId, anchor: Option<&[u8]>) -> Option<Refusal> {
        if self.group == FIRST_GROUP {
            return None;
        }
        match (anchor, self.state.anchored_after) {
            (None, _) => Some(Refusal::NoAnchor),
            (_, Some(after)) if txn.start <= after => {
                Some(Refusal::TooOld { asked: txn.start, oldest: after.next() })
            }
            _ => None,
        }
    }

    fn status(
        &self,
        shard: &Arc<Shard>,
        txn: &TxnId,
        anchor: Option<&[u8]>,
        abort_if_absent: bool,
    ) -> transaction::Result<Taken> {
        // The record comes with the end of the promise. The client may know already that the
        // transaction has committed, however long ago that was.
        if shard.has_promised_record(txn, anchor) {
            if !abort_if_absent {
                self.want_end(txn);
                return Ok(self.busy().into());
            }
            shard.hurry(txn);
            return Ok(Taken::Blocked);
        }
        match self.ended(shard, txn, anchor)? {
            Some(known) => Ok(known),
            None if abort_if_absent => self.order(shard.abort_of(txn, anchor)?, Answer::Aborted),
            None => Ok(Response::Ended(None).into()),
        }
    }

    /// Raises the group's own watermark past the start of a transaction, which lies below that of
    /// this node, and has the request wait for that. Other groups abort their parts after "too
    /// old", so it has to hold at the next leader, too, whose node may know a lower watermark.
    fn expire(&self, txn: &TxnId) -> transaction::Result<Taken> {
        Ok(match self.order_gc(txn.start.next())? {
            Taken::Ordered(..) => Taken::Blocked,
            other => other,
        })
    }

    /// Returns how a transaction has ended whose outcome is recorded here, or why that cannot be
    /// said; `None` if it has not ended.
    pub(in crate::replica) fn ended(
        &self,
        shard: &Arc<Shard>,
        txn: &TxnId,
        anchor: Option<&[u8]>,
    ) -> transaction::Result<Option<Taken>> {
        let answered = |response: Response| Ok(Some(response.into()));
        if !anchor.is_none_or(|anchor| self.state.keys.contains(anchor)) {
            return answered(Response::Refused(Refusal::OtherGroup));
        }
        if shard.is_committing(txn, anchor) {
            return Ok(Some(Taken::Blocked));
        }
        if let Some(unfinished) = self.state.unfinished.get(txn)
            && !cfg!(mutant = "collects_unfinished_records")
        {
            return answered(Response::Ended(Some(Outcome::Committed(unfinished.ts))));
        }
        if let Some(refusal) = self.refuses_name(txn, anchor) {
            return answered(Response::Refused(refusal));
        }
        match shard.record(txn, anchor)? {
            Some(record) => answered(Response::Ended(Some(record))),
            None => Ok(None),
        }
    }

    pub(in crate::replica) fn order(
        &self,
        txn: Transaction,
        answer: Answer,
    ) -> transaction::Result<Taken> {
        let pending = txn.commit_unless_blocked(self.stamp_ms())?;
        Ok(pending.map_or(Taken::Blocked, |pending| Taken::Ordered(answer, pending)))
    }

    pub(super) fn order_gc(&self, gc_ts: Timestamp) -> transaction::Result<Taken> {
        let Some(Leading { shard, log, .. }) = self.leading.as_deref() else {
            return Ok(self.not_leader().into());
        };
        let pending = shard.order(self.stamp_ms(), |ts| log.append_gc(gc_ts, ts))?;
        Ok(Taken::Ordered(Answer::Done, pending))
    }

    /// Gives the keys from `at` on to a new group.
    fn order_split(&self, group: u64, at: &Bytes) -> transaction::Result<Taken> {
        let Some(Leading { shard, log, .. }) = self.leading.as_deref() else {
            return Ok(self.not_leader().into());
        };
        let keys = &self.state.keys;
        let refusal = match () {
            () if self.state.version < SPLITS => Refusal::Unsupported,
            () if group <= FIRST_GROUP => Refusal::Unsupported,
            () if key::decode(at).is_none() => Refusal::NoDataKey,
            () if at == &keys.start => Refusal::OtherGroup,
            // It was split a moment ago, and the sender does not know yet.
            () if !keys.contains(at) => return Ok(Response::NotLeader { hint: None }.into()),
            () => {
                let (index, config) = self.raft.current_config();
                if log.is_closed() || config.is_joint() || index > self.state.applied.index {
                    return Ok(self.busy().into());
                }
                let split = |ts| log.append_last(ts, Body::Split { ts, group, at: at.clone() });
                return Ok(Taken::Ordered(Answer::Done, shard.order(self.stamp_ms(), split)?));
            }
        };
        Ok(Response::Refused(refusal).into())
    }

    /// Returns true while a split or a merge is under way, which no other change of the group may
    /// join.
    pub(in crate::replica) fn is_reshaping(&self) -> bool {
        self.state.frozen.is_some()
            || self.leading.as_ref().is_some_and(|leading| leading.log.is_closed())
    }

    /// Returns the time for the timestamp of a commit. The ceiling limits it, in case the clock is
    /// far ahead. Only the first group reads a clock.
    pub(in crate::replica) fn stamp_ms(&self) -> u64 {
        let is_first = self.group == FIRST_GROUP;
        if is_first { self.wall_ms.min(self.state.ceiling.wall_ms()) } else { 0 }
    }

    /// Returns the answer to a request that the shard has refused.
    fn refusal(&mut self, request: &Request, error: Error, out: &mut Vec<Output>) -> Response {
        match &error {
            Error::Conflict(conflict) => {
                let key = conflict.keyspace.id.encode(&conflict.key).into();
                let winner = conflict.winner.clone();
                Response::Conflict { key, ts: conflict.winner_ts, winner }
            }
            Error::GivenUp => Response::Ended(Some(Outcome::Aborted)),
            Error::MemoryFull { .. } => self.busy(),
            Error::Storage(storage) if matches!(**storage, storage::Error::DiskFull { .. }) => {
                // While a part waits, the promises of the others block their keys.
                let is_part = matches!(request, Request::Promise(_))
                    || matches!(request, Request::Commit(commit) if !commit.promised.is_empty());
                let may_move = self.leader_log().is_none_or(|log| log.may_move());
                match is_part && !may_move && self.state.version >= FULL_PARTS {
                    true => Response::Refused(Refusal::DiskFull { group: self.group }),
                    false => self.busy(),
                }
            }
            // Only reads use the disk here, and those come before anything is ordered.
            Error::Storage(storage)
                if matches!(
                    **storage,
                    storage::Error::Damaged { .. } | storage::Error::Io { .. }
                ) =>
            {
                self.could_not_read(storage, out);
                out.push(Output::Trouble(format!("shard {}: {storage}", self.group)));
                Response::Unknown { hint: None }
            }
            Error::Storage(storage) => {
                self.look_for_damage(storage);
                self.fail(error.to_string());
                Response::Unknown { hint: None }
            }
            _ => Response::Refused(Refusal::of(&error)),
        }
    }
}
