//! Reads: choosing the timestamp, and reading at it.
//!
//! ```text
//!   Begin ─► leader: lease or heartbeats ─► index ─► applied ─► read_ts := last applied timestamp
//!   Get, Scan at read_ts ─► any replica: applied so far? ─► the engine at read_ts
//!                                          no: waits a while
//! ```
//!
//! Only the choice of the timestamp needs a leader. The state at or below the last applied
//! timestamp changes only by the ends of promises. So for other keys every replica that has applied
//! so much gives the same answer, also one that is cut off.
//!
//! That is all while there is one group. With several, a transaction reads at a timestamp of the
//! whole cluster, which may be ahead of what a group has applied: [`super::time`].

use std::collections::BTreeMap;

use base::{KeyRange, Timestamp};
use bytes::Bytes;
use raft::{LogIndex, Role, Ticks};
use storage::Visit;
use storage::memtable::Direction;

use super::{Replica, release_if_empty};
use crate::node::Output;
use crate::options::FIRST_GROUP;
use crate::refusal::Refusal;
use crate::request::{Request, Response};

/// Approximate maximum size of the answer to a scan, in bytes.
const SCAN_BYTES_MAX: usize = 1 << 20;

/// Waiting reads.
#[derive(Debug, Default)]
pub(super) struct Reads {
    next: u64,
    /// Reads that wait for the protocol, and their requests.
    asked: BTreeMap<u64, u64>,
    /// Reads that wait until their index is applied.
    indexed: Vec<(LogIndex, u64)>,
    /// Reads that wait until their timestamp is applied, and the end of the wait.
    timed: Vec<(Ticks, Timestamp, u64, Request)>,
}

impl Reads {
    /// Releases the memory of empty queues.
    pub(super) fn shrink_to_fit(&mut self) {
        release_if_empty(&mut self.asked);
        self.indexed.shrink_to_fit();
        self.timed.shrink_to_fit();
    }

    pub(super) fn len(&self) -> usize {
        self.asked.len() + self.indexed.len() + self.timed.len()
    }

    pub(super) fn next_id(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    /// Returns the request of a read that the protocol has answered.
    pub(super) fn take(&mut self, id: u64) -> Option<u64> {
        self.asked.remove(&id)
    }

    pub(super) fn next_deadline(&self) -> Option<Ticks> {
        self.timed.iter().map(|(until, ..)| *until).min()
    }
}

impl Replica {
    pub(super) fn begin(&mut self, id: u64, out: &mut Vec<Output>) {
        if cfg!(mutant = "believes_to_lead") && self.raft.role() == Role::Leader {
            let response = Response::Begun { read_ts: self.state.last_ts };
            return out.push(Output::Reply { id, response });
        }
        if self.waiting() >= self.options.requests_max {
            let response = self.busy();
            return out.push(Output::Reply { id, response });
        }
        if self.group != FIRST_GROUP {
            if self.raft.role() != Role::Leader {
                return out.push(Output::Reply { id, response: self.not_leader() });
            }
            return self.wait_for_time(id, Request::Begin);
        }
        let read = self.reads.next_id();
        self.reads.asked.insert(read, id);
        self.confirm_leadership(read);
    }

    pub(super) fn read_ok(&mut self, id: u64, index: LogIndex, out: &mut Vec<Output>) {
        match self.reads.take(id) {
            Some(request) => {
                self.reads.indexed.push((index, request));
                self.serve_reads(out);
            }
            None if self.confirm_time(id, out) => {}
            None => self.end_round(id, true),
        }
    }

    /// Answers the reads that need not wait any longer.
    pub(super) fn serve_reads(&mut self, out: &mut Vec<Output>) {
        // Committed entries are applied in the same step, so nothing waits here yet; but nothing
        // relies on that.
        let (applied, last_ts) = (self.state.applied.index, self.state.last_ts);
        // With several groups, a new leader must know how far the others may be.
        let knows_time = self.leading.is_some() || !self.has_others();
        let is_ready = |(index, _): &mut (LogIndex, u64)| *index <= applied && knows_time;
        let ready: Vec<_> = self.reads.indexed.extract_if(.., is_ready).collect();
        for (_, id) in ready {
            if !self.begin_ahead(id, out) {
                out.push(Output::Reply { id, response: Response::Begun { read_ts: last_ts } });
            }
        }
        let ready: Vec<_> = self.reads.timed.extract_if(.., |(_, ts, ..)| *ts <= last_ts).collect();
        for (until, read_ts, id, request) in ready {
            if self.is_undecided(&request, read_ts) {
                self.reads.timed.push((until, read_ts, id, request));
            } else {
                self.read_at(id, read_ts, request, out);
            }
        }
    }

    /// Refuses all reads that wait, because the replica ends.
    pub(super) fn refuse_reads(&mut self, out: &mut Vec<Output>) {
        let response = self.not_leader();
        let Reads { asked, indexed, timed, .. } = std::mem::take(&mut self.reads);
        let asked = asked.into_values().chain(indexed.into_iter().map(|(_, id)| id));
        for id in asked.chain(timed.into_iter().map(|(_, _, id, _)| id)) {
            out.push(Output::Reply { id, response: response.clone() });
        }
    }

    /// Ends reads that have waited too long, with a hint to the leader.
    pub(super) fn expire_reads(&mut self, out: &mut Vec<Output>) {
        let now = self.now;
        let hint = self.hint();
        for (_, _, id, _) in self.reads.timed.extract_if(.., |(until, ..)| *until <= now) {
            out.push(Output::Reply { id, response: Response::NotLeader { hint } });
        }
    }

    pub(super) fn read_at(
        &mut self,
        id: u64,
        read_ts: Timestamp,
        request: Request,
        out: &mut Vec<Output>,
    ) {
        if !self.is_sure(read_ts) {
            let Some(request) = self.read_ahead(id, read_ts, request, out) else { return };
            let response = if self.waiting() >= self.options.requests_max {
                self.busy()
            } else {
                let until = self.now.after(self.options.raft.election_timeout_ticks);
                return self.reads.timed.push((until, read_ts, id, request));
            };
            return out.push(Output::Reply { id, response });
        }
        if read_ts < self.state.gc_ts {
            let oldest = self.state.gc_ts;
            let refusal = Refusal::TooOld { asked: read_ts, oldest };
            return out.push(Output::Reply { id, response: Response::Refused(refusal) });
        }
        if self.is_undecided(&request, read_ts) {
            if let (Some(shard), Some(keys)) = (self.shard(), keys_of(&request)) {
                shard.want_ends(|promise| promise.may_write(std::slice::from_ref(&keys), read_ts));
            }
            let until = self.now.after(self.options.raft.election_timeout_ticks);
            return self.reads.timed.push((until, read_ts, id, request));
        }
        let response = match self.read(read_ts, &request) {
            Ok(response) => response,
            Err(error) => {
                self.could_not_read(&error, out);
                // Other replicas may have the data.
                Response::NotLeader { hint: None }
            }
        };
        out.push(Output::Reply { id, response });
    }

    /// Returns true if a transaction may turn out to have written before `read_ts` what the request
    /// reads.
    fn is_undecided(&self, request: &Request, read_ts: Timestamp) -> bool {
        keys_of(request).is_some_and(|keys| self.is_unsettled(&keys, read_ts))
    }

    fn read(&self, read_ts: Timestamp, request: &Request) -> storage::Result<Response> {
        let pin = match self.engine.pin_at(read_ts) {
            Ok(pin) => pin,
            Err(too_old) => {
                let refusal = Refusal::TooOld { asked: read_ts, oldest: too_old.floor };
                return Ok(Response::Refused(refusal));
            }
        };
        let keys = &self.state.keys;
        match request {
            Request::Get { key: start, .. }
            | Request::Scan { range: KeyRange { start, .. }, .. }
                if !keys.contains(start) || base::key::decode(start).is_none() =>
            {
                Ok(Response::Refused(match base::key::decode(start) {
                    Some(_) => Refusal::OtherGroup,
                    None => Refusal::NoDataKey,
                }))
            }
            Request::Get { key, .. } => Ok(Response::Value(pin.get(key)?)),
            Request::Scan { range, limit, .. } => {
                let end = match (&range.end, &keys.end) {
                    (Some(end), Some(last)) => Some(end.min(last)),
                    (end, last) => end.as_ref().or(last.as_ref()),
                };
                let range = KeyRange { start: range.start.clone(), end: end.cloned() };
                let (mut rows, mut bytes) = (Vec::new(), 0);
                let limit = (*limit).max(1) as usize;
                let mut scan = pin.rows(range, Direction::Forward);
                let is_complete = scan.visit(|key, ts, value| {
                    bytes += key.len() + value.len();
                    rows.push((Bytes::copy_from_slice(key), ts, Bytes::copy_from_slice(value)));
                    match rows.len() < limit && bytes < SCAN_BYTES_MAX {
                        true => Visit::Next,
                        false => Visit::Stop,
                    }
                })?;
                Ok(Response::Rows { rows, is_complete })
            }
            _ => Ok(Response::Refused(Refusal::Unsupported)),
        }
    }
}

/// Returns the keys that a request reads.
fn keys_of(request: &Request) -> Option<KeyRange> {
    match request {
        Request::Get { key, .. } => Some(KeyRange::point(key)),
        Request::Scan { range, .. } => Some(range.clone()),
        _ => None,
    }
}
