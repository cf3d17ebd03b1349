//! What the leader of a shard makes of each request: the core of the protocol.
//!
//! It decides against the state that the shard will have once everything proposed is applied.
//! [`super::shard`] holds each answer back until that is so. All of this is in memory: the next
//! leader begins with the log, a fresh time and no locks.

use super::Ts;
use super::keys::{KEYS, Key, Keys};
use super::message::{Name, Out, Outcome, Part, Request, Response};
use super::mutant::Mutant;
use super::state::{Entry, State};

#[derive(Debug)]
pub(super) struct Leader {
    /// The state with all proposed entries.
    pub(super) state: State,
    /// The highest timestamp that was given to an entry, or has passed. Later entries are above it.
    last: Ts,
    /// The client that holds the lock of each key.
    pub(super) locks: [Option<usize>; KEYS],
    /// Entries that the shard has not taken into its log yet.
    pub(super) proposed: Vec<(Ts, Entry)>,
}

impl Leader {
    pub(super) fn new(state: State) -> Leader {
        Leader { last: state.last_ts, state, locks: [None; KEYS], proposed: Vec::new() }
    }

    /// Lets a timestamp pass, so that nothing new appears at or below it: the read fence.
    pub(super) fn pass(&mut self, ts: Ts) {
        self.last = self.last.max(ts);
    }

    /// Returns the timestamp that the entry gets.
    pub(super) fn propose(&mut self, entry: Entry, out: &Out) -> Ts {
        self.last += 1;
        self.state.apply(self.last, entry, out.mutant);
        self.proposed.push((self.last, entry));
        self.last
    }

    /// Returns `None` if the request has to wait for the end of a promise, or for a lock.
    pub(super) fn evaluate(&mut self, request: Request, out: &mut Out) -> Option<Response> {
        match request {
            Request::Read { keys, ts } => self.read(keys & self.state.keys, ts, out),
            Request::Lock { client, key, reads, ts } => self.lock(client, key, reads, ts, out),
            Request::Unlock { client } => {
                self.locks.iter_mut().for_each(|lock| _ = lock.take_if(|by| *by == client));
                Some(Response::Done)
            }
            Request::Commit { part, after } => self.commit(part, after, out),
            Request::Promise(part) => self.promise(part, out),
            Request::Confirm { name, key } => Some(self.confirm(name, key, out)),
            Request::Decide { name, .. } if !self.has_promised_record(name) => Some(Response::Done),
            Request::Decide { name, outcome } | Request::End { name, outcome } => {
                if let Outcome::Committed(ts) = outcome {
                    self.pass(ts);
                }
                self.propose(Entry::End(name, outcome), out);
                Some(Response::Done)
            }
            Request::Settle { name } => self.settle(name, out),
            Request::Finished { name } => {
                self.propose(Entry::Finished(name), out);
                Some(Response::Done)
            }
            Request::Time { .. } | Request::Drive { .. } | Request::Close { .. } => {
                unreachable!("another actor handles {request:?}")
            }
        }
    }

    fn read(&mut self, keys: Keys, ts: Ts, out: &mut Out) -> Option<Response> {
        self.pass(ts);
        if let Some(too_old) = self.too_old(ts).filter(|_| !out.is(Mutant::ReadsBelowWatermark)) {
            return Some(too_old);
        }
        if self.state.is_unsettled(keys, ts) && !out.is(Mutant::ReadsPastPromises) {
            return None;
        }
        Some(Response::Rows(self.state.rows(keys, ts)))
    }

    /// Locks a key and reads its newest version. If that is above `ts`, the whole transaction moves
    /// forward, which needs all its reads to be in this shard, and unchanged.
    fn lock(
        &mut self,
        client: usize,
        key: Key,
        reads: Keys,
        ts: Ts,
        out: &mut Out,
    ) -> Option<Response> {
        self.pass(ts);
        if *self.locks[key].get_or_insert(client) != client {
            out.count("waits for a lock");
            return None;
        }
        let key = Keys::one(key);
        if self.state.is_unsettled(key, Ts::MAX) {
            return None;
        }
        if !self.state.has_changed(key, ts) {
            return self.read(key, ts, out);
        }
        if self.state.is_unsettled(reads, self.last) {
            return None;
        }
        let is_all_here = self.state.keys.covers(reads) || out.is(Mutant::LockMovesAllReads);
        if !is_all_here || self.state.has_changed(reads, ts) {
            return Some(Response::Conflict);
        }
        out.count("read timestamps moved by a lock");
        self.read(key, self.last, out)
    }

    fn commit(&mut self, part: Part, after: Ts, out: &mut Out) -> Option<Response> {
        if let Some(refusal) = self.admit(&part, out) {
            return Some(refusal);
        }
        if let Some(ended) = self.record(part.name, out)
            && !out.is(Mutant::CommitIgnoresRecord)
        {
            return Some(ended);
        }
        // Only a commit in one shard waits for locks. A wide one may hold promises elsewhere.
        let is_locked = |key: Key| self.locks[key].is_some_and(|by| by != part.name.client);
        if part.others.is_empty() && part.writes.iter().any(is_locked) {
            return None;
        }
        if self.conflicts(&part, out) {
            return Some(Response::Conflict);
        }
        if self.has_promised_record(part.name) || self.is_blocked(&part, out) {
            return None;
        }
        self.pass(after);
        Some(Response::Ended(Outcome::Committed(self.propose(Entry::Commit(part), out))))
    }

    fn promise(&mut self, part: Part, out: &mut Out) -> Option<Response> {
        if part.is_at_once && self.state.refused.contains(&part.name) {
            out.count("promises that came after their refusal");
            return Some(Response::Ended(Outcome::Aborted));
        }
        if let Some(ended) = part.has_record().then(|| self.ended(part.name, out)).flatten() {
            return Some(ended);
        }
        if let Some(refusal) = self.admit(&part, out) {
            return Some(refusal);
        }
        if let Some((since, known)) = self.state.promises.get(&part.name) {
            // A promise for two rounds does not count for one: `confirm` would not report it.
            let is_enough = known.is_at_once || !part.is_at_once;
            return is_enough.then_some(Response::Promised { since: *since });
        }
        if self.conflicts(&part, out) {
            return Some(Response::Conflict);
        }
        if self.is_blocked(&part, out) {
            return None;
        }
        Some(Response::Promised { since: self.propose(Entry::Promise(part), out) })
    }

    fn confirm(&mut self, name: Name, key: Key, out: &mut Out) -> Response {
        match self.state.promises.get(&name) {
            Some((since, part)) if part.is_at_once && part.keys().has(key) => {
                return Response::Promised { since: *since };
            }
            _ if out.is(Mutant::RefusesForAMoment) => {}
            _ => _ = self.propose(Entry::Refuse(name), out),
        }
        Response::Ended(Outcome::Aborted)
    }

    fn settle(&mut self, name: Name, out: &mut Out) -> Option<Response> {
        // The client may have been told "committed" already. The end of the promise will show.
        if self.has_promised_record(name) {
            return None;
        }
        self.ended(name, out).or_else(|| {
            self.propose(Entry::Abort(name), out);
            Some(Response::Ended(Outcome::Aborted))
        })
    }

    /// Lets the timestamps of a part pass. Returns why the shard cannot check it, if it cannot.
    fn admit(&mut self, part: &Part, out: &mut Out) -> Option<Response> {
        if !self.state.keys.covers(part.keys()) {
            out.count("parts that met a split");
            return Some(Response::OtherShard);
        }
        if part.read_ts.is_some() || part.has_record() {
            self.pass(part.name.start.max(part.read_ts.unwrap_or(0)));
        }
        self.too_old(part.read_ts.unwrap_or(part.name.start))
    }

    /// Returns true if a key that the part has read or writes was written since its snapshot.
    fn conflicts(&self, part: &Part, out: &mut Out) -> bool {
        let Some(read_ts) = part.read_ts else { return false };
        let has_changed = |key: Key| self.state.has_changed(Keys::one(key), read_ts);
        let is_phantom = |key: Key| has_changed(key) && self.state.version(key, read_ts) == 0;
        let only_scanned = part.range - part.points - part.writes;
        let (phantoms, rows): (Vec<Key>, Vec<Key>) =
            part.keys().iter().partition(|key| only_scanned.has(*key) && is_phantom(*key));
        if !phantoms.is_empty() && !out.is(Mutant::ChecksRowsOnly) {
            out.count("phantoms");
            return true;
        }
        rows.into_iter().any(has_changed)
    }

    /// Returns true if the part writes what a promise has read, or touches what a promise writes.
    fn is_blocked(&self, part: &Part, out: &mut Out) -> bool {
        self.state.promises.values().any(|(_, promised)| {
            if promised.range.meets(part.writes) && !out.is(Mutant::PromisesAllowPhantoms) {
                out.count("writes that waited for a promised range");
                return true;
            }
            promised.points.meets(part.writes) || promised.writes.meets(part.keys())
        })
    }

    fn has_promised_record(&self, name: Name) -> bool {
        self.state.promises.get(&name).is_some_and(|(_, part)| part.has_record())
    }

    /// As [`Leader::record`], but a commit does not expire while it is unfinished.
    fn ended(&self, name: Name, out: &mut Out) -> Option<Response> {
        match self.state.unfinished.get(&name) {
            Some(unfinished) if !out.is(Mutant::CollectsUnfinished) => {
                if name.start < self.state.watermark {
                    out.count("unfinished commits below the watermark");
                }
                Some(Response::Ended(Outcome::Committed(unfinished.ts)))
            }
            _ => self.record(name, out),
        }
    }

    /// Returns the outcome of a transaction, or that it has expired; `None` if it has not ended.
    fn record(&self, name: Name, out: &Out) -> Option<Response> {
        let expired = self.too_old(name.start).filter(|_| !out.is(Mutant::ExpiredIsAborted));
        expired.or(self.state.records.get(&name).copied().map(Response::Ended))
    }

    fn too_old(&self, ts: Ts) -> Option<Response> {
        let oldest = self.state.watermark;
        (ts < oldest).then_some(Response::TooOld { oldest })
    }
}
