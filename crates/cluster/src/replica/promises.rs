//! Parts of transactions that write in several groups: this group's promises to commit them.
//!
//! ```text
//!   Promise ─► checked as a commit ─► in the log ─► Promised since 70
//!                                                   the transaction commits elsewhere, at 75
//!   End at 75 ─► in the log ─► versions of 75       or: aborted, and nothing is written
//! ```
//!
//! [`crate::node`] drives a transaction through its groups. If that ends in the middle, the leader
//! of each group finds out by itself how the transaction has ended: it asks for the record. If the
//! group with the record has only promised its part, too, its leader asks the others to confirm
//! theirs. A group that has no promise then refuses the part for good.
//!
//! That question may abort a transaction that is only slow, so it comes late. Before, the leader
//! asks once in a way that aborts nothing, whether the record is there already: nothing else tells
//! it of a promise that a repeated commit has made after the end.
//!
//! The group with the record remembers which transactions have parts elsewhere, and its leader ends
//! the promises. Only then may the record expire: a promise that still asks for it was made too
//! late.
//!
//! # Invariants
//! * A promise ends only as the record of its transaction says, and with its writes only if the
//!   record lists its part: a program may commit something else under the same name.
//! * No promise is made under a name that the group with the record would take for a future one,
//!   and refuse to tell of.
//! * A transaction is unfinished until all its promises have ended, whatever happens to its record.
//! * Another group hears that a name has expired only after this group's log says so.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::{KeyRange, Timestamp};
use bytes::Bytes;
use raft::Ticks;
use transaction::{Error, Part, Promise, ReadSet, Shard, WriteSet, record};

use super::commits::{Answer, Taken};
use super::{Replica, release_if_empty};
use crate::codec::committed_at;
use crate::command::{Body, Command, Write};
use crate::node::Output;
use crate::request::{Commit, Response};
use crate::state::{Outcome, TxnId, Unfinished};
use crate::version::{ONE_ROUND, PROMISES};

/// A promise whose transaction should have ended.
#[derive(Debug, Clone)]
pub(crate) struct Overdue {
    pub(crate) txn: TxnId,
    /// The timestamp of the promise.
    pub(crate) since: Timestamp,
    /// A key of each part in other groups, if this one has the record.
    pub(crate) others: Option<Vec<Bytes>>,
    /// The key beside which its outcome is recorded, if it is not in the first group.
    pub(crate) anchor: Option<Bytes>,
    /// False if it is too early to abort it: the record is only looked for.
    pub(crate) may_abort: bool,
}

/// The end of a promise in another group, of a transaction that has committed here.
#[derive(Debug, Clone)]
pub(crate) struct Ending {
    pub(crate) txn: TxnId,
    pub(crate) ts: Timestamp,
    /// A key of the promised part, and its position among those.
    pub(crate) key: Bytes,
    pub(crate) part: usize,
}

/// What a leader knows of promises.
#[derive(Debug, Default)]
pub(super) struct Known {
    promises: BTreeMap<TxnId, Watched>,
    /// About how long the slowest of the last promises took to end.
    lasted_ticks: u64,
    /// Large transactions that were announced, and until when each is not late.
    allowed: BTreeMap<TxnId, Ticks>,
    /// The parts that have not ended of each unfinished transaction.
    parts: BTreeMap<TxnId, BTreeSet<usize>>,
    /// Transactions that are refused, and perhaps not yet in the log.
    refusing: BTreeSet<TxnId>,
    /// Transactions whose parts have all ended, and since when the first of them has waited to be
    /// forgotten.
    finished: Vec<TxnId>,
    finished_since: Ticks,
    /// Until then it makes no promises, because it is to be split.
    splits_until: Ticks,
}

/// A promise of the group.
#[derive(Debug)]
struct Watched {
    /// Since when the leader has known of it, or has last asked how it ended.
    since: Ticks,
    /// It has asked for the record at least once.
    has_asked: bool,
    /// How often it has found it late.
    times_late: u8,
    /// It is no part of a commit. So its age says nothing about the time that commits need.
    is_left_over: bool,
}

impl Watched {
    /// Returns when the promise is late, given what was allowed for its size, and the usual time.
    fn late_at(&self, allowed: Option<&Ticks>, patience: u64) -> Ticks {
        allowed.map_or(self.since, |until| self.since.max(*until)).after(patience)
    }
}

impl Known {
    /// Releases the memory of empty lists.
    pub(super) fn shrink_to_fit(&mut self) {
        release_if_empty(&mut self.promises);
        release_if_empty(&mut self.allowed);
        release_if_empty(&mut self.parts);
        self.finished.shrink_to_fit();
    }
}

/// The longest time for a transaction to end before others ask for it, in election timeouts.
const PATIENCE_MAX: u64 = 8;

/// The early question for the record of a promise waits at least this part of an election timeout.
const EARLY_DIVISOR: u64 = 8;

/// Number of finished transactions that are forgotten together, without waiting for more.
const FINISHED_MAX: usize = 64;

/// Election timeouts after which fewer are forgotten, if the group has no other entry meanwhile.
const FINISHED_TIMEOUTS: u64 = 4;

/// How far the name of a part may be ahead of the group, in milliseconds. Beyond that the group
/// asks for the time first.
const AHEAD_MS_MAX: u64 = 1000;

/// Returns true if the name of a part may be from the future, for a group that has reached
/// `visible`.
pub(super) fn is_far_ahead(part: &Commit, visible: Timestamp) -> bool {
    part.txn.start.wall_ms() > visible.wall_ms() + AHEAD_MS_MAX
}

impl Replica {
    /// Gives the shard of a new leader the promises of earlier ones.
    pub(super) fn take_promises_over(&mut self, shard: &Shard) {
        let is_kept = |_: &&(Timestamp, Arc<Commit>)| !cfg!(mutant = "forgets_promises");
        let kept = self.state.promises.values().filter(is_kept);
        let promises =
            kept.map(|(since, part)| Promise { since: *since, part: Arc::new(part_of(part)) });
        shard.adopt(promises, &self.waker);
        self.known = Known::default();
    }

    pub(super) fn promise(&self, shard: &Arc<Shard>, part: &Commit) -> transaction::Result<Taken> {
        // Groups get a new version one after the other.
        if self.state.version < PROMISES || self.known.splits_until > self.now {
            return Ok(self.busy().into());
        }
        let Some(log) = self.leader_log() else { return Ok(self.not_leader().into()) };
        let is_refused =
            || self.state.refused.has(&part.txn) || self.known.refusing.contains(&part.txn);
        if part.is_at_once && is_refused() {
            return Ok(Response::Ended(Some(Outcome::Aborted)).into());
        }
        let has_record = !part.promised.is_empty();
        if !has_record && is_far_ahead(part, shard.visible()) {
            return Err(Error::InTheFuture { asked: part.txn.start, newest: shard.visible() });
        }
        if has_record && self.state.version < ONE_ROUND {
            return Ok(self.busy().into());
        }
        if has_record && let Some(ended) = self.ended(shard, &part.txn, part.anchor.as_deref())? {
            return Ok(ended);
        }
        let mut txn = match self.begin_for(shard, part, None)? {
            Ok(txn) => txn,
            Err(refusal) => return Ok(Response::Refused(refusal).into()),
        };
        if has_record {
            txn.set_promised(Timestamp::ZERO, &part.promised);
        }
        let append = |ts, part: &Part| log.append_promise(ts, part);
        let anchor = part.anchor.clone();
        let pending = txn.promise(part.txn, anchor, part.is_at_once, self.stamp_ms(), append)?;
        Ok(pending.map_or(Taken::Blocked, |pending| Taken::Ordered(Answer::Promised, pending)))
    }

    /// Tells whether the group has promised the part of a transaction with a key. If not, it never
    /// will, but for an attempt in two rounds.
    pub(super) fn confirm_promise(
        &mut self,
        shard: &Arc<Shard>,
        txn: &TxnId,
        key: &Bytes,
    ) -> transaction::Result<Taken> {
        if self.state.version < ONE_ROUND {
            return Ok(self.busy().into());
        }
        // After a merge, the promise may be one of another part.
        let promise = shard.promise_of(txn);
        match promise.filter(|(it, _)| it.part.is_at_once && it.part.has_key(key)) {
            Some((Promise { since, .. }, true)) => return Ok(Response::Promised { since }.into()),
            Some((_, false)) => return Ok(Taken::Blocked),
            None => {}
        }
        if self.state.refused.has(txn) || cfg!(mutant = "refuses_for_a_moment") {
            return Ok(Response::Ended(Some(Outcome::Aborted)).into());
        }
        let Some(log) = self.leader_log() else { return Ok(self.not_leader().into()) };
        let refused = shard.order(self.stamp_ms(), |ts| log.append_refusal(ts, *txn))?;
        self.known.refusing.insert(*txn);
        Ok(Taken::Ordered(Answer::Aborted, refused))
    }

    /// Tells whether a transaction whose record is here has committed with a part among some keys.
    /// Of one that has not committed it tells nothing.
    pub(super) fn had_part(
        &self,
        shard: &Shard,
        txn: &TxnId,
        anchor: Option<&[u8]>,
        keys: &KeyRange,
    ) -> transaction::Result<Response> {
        let known = self.state.unfinished.get(txn).map(|it| (it.ts, it.keys.clone()));
        let known = known.map_or_else(|| shard.parts_of(txn, anchor), |known| Ok(Some(known)))?;
        Ok(Response::Ended(known.map(|(ts, parts)| {
            let is_listed = parts.iter().any(|key| keys.contains(key));
            if is_listed { Outcome::Committed(ts) } else { Outcome::Aborted }
        })))
    }

    /// Returns the timestamp of the group's promise for a transaction, the anchor, and the range
    /// of the part's keys. The group itself may have got more keys since.
    pub(crate) fn promised(&self, txn: &TxnId) -> Option<(Timestamp, Option<Bytes>, KeyRange)> {
        let (since, part) = self.state.promises.get(txn)?;
        let written = || part.writes.first().into_iter().chain(part.writes.last());
        let keys = || written().map(|(key, _)| key).chain(&part.points);
        let ends = keys().min().into_iter().chain(keys().max()).map(|key| KeyRange::point(key));
        let hull = ends.chain(part.ranges.iter().cloned()).reduce(|a, b| KeyRange {
            start: a.start.min(b.start),
            end: a.end.zip(b.end).map(|(a, b)| a.max(b)),
        });
        Some((*since, part.anchor.clone(), hull.unwrap_or_else(|| self.state.keys.clone())))
    }

    /// Ends the promise of a transaction if it has the record.
    pub(super) fn end_record(
        &self,
        shard: &Arc<Shard>,
        txn: &TxnId,
        outcome: Outcome,
    ) -> transaction::Result<Taken> {
        let promise = shard.promise_of(txn);
        let first = promise.as_ref().and_then(|(it, _)| it.part.writes.iter().next());
        match first.and_then(|(key, _)| record::txn_of(key)) {
            Some(_) => self.end_promise(shard, txn, outcome),
            None => Ok(Response::Done.into()),
        }
    }

    /// Records that something waits for the end of a transaction.
    pub(crate) fn want_end(&self, txn: &TxnId) {
        self.shard().iter().for_each(|shard| shard.want_ends(|promise| promise.part.txn == *txn));
    }

    /// Returns the promised parts for whose ends something waits, each of them once.
    pub(crate) fn take_wanted(&self) -> Vec<Arc<Part>> {
        let shard = self.shard().filter(|shard| shard.has_promises());
        shard.map(|shard| shard.take_wanted()).unwrap_or_default()
    }

    /// Records that a refusal is in the state.
    pub(super) fn has_refused(&mut self, txn: &TxnId) {
        self.known.refusing.remove(txn);
    }

    /// Ends the promise of the part of a transaction that has some of these keys.
    pub(super) fn end_part(
        &self,
        shard: &Arc<Shard>,
        txn: &TxnId,
        outcome: Outcome,
        keys: &KeyRange,
    ) -> transaction::Result<Taken> {
        // The request may come again after a merge has brought the promise of another attempt. That
        // one ends once its leader has asked the record about it.
        let is_other = |(promise, _): (Promise, bool)| {
            let writes = &promise.part.writes;
            !writes.is_empty() && writes.key_in(keys).is_none()
        };
        if outcome != Outcome::Aborted && shard.promise_of(txn).is_some_and(is_other) {
            return Ok(self.busy().into());
        }
        self.end_promise(shard, txn, outcome)
    }

    fn end_promise(
        &self,
        shard: &Arc<Shard>,
        txn: &TxnId,
        outcome: Outcome,
    ) -> transaction::Result<Taken> {
        let Some(log) = self.leader_log() else { return Ok(self.not_leader().into()) };
        let at = committed_at(outcome);
        let append = |ts| log.append_end(ts, *txn, at);
        let pending = match shard.end_promise(txn, at, append)? {
            Some(pending) => pending,
            // Another leader may know of the promise. The entry shows that there is none.
            None => shard.order(self.stamp_ms(), append)?,
        };
        Ok(Taken::Ordered(Answer::Done, pending))
    }

    /// Returns true if the group can be split. A promise has one end, so it must not have two
    /// halves: if there are any, new ones have to wait for a while. Not for a large transaction
    /// that may still take long, nor for one that does not end although that was asked for.
    pub(super) fn is_free_of_promises(&mut self) -> bool {
        let is_free = !self.shard().is_some_and(|shard| shard.has_promises());
        let usual = self.options.raft.election_timeout_ticks;
        let takes_long = |(txn, until): (&TxnId, &Ticks)| {
            *until > self.now.after(PATIENCE_MAX * usual) && self.state.promises.contains_key(txn)
        };
        let is_stuck = self.known.promises.values().any(|watched| watched.times_late > 1);
        if !is_free && !is_stuck && !self.known.allowed.iter().any(takes_long) {
            self.known.splits_until = self.now.after(usual);
        }
        is_free
    }

    /// Returns true if a promise may still end with writes to these keys at or below a timestamp.
    pub(super) fn is_unsettled(&self, keys: &KeyRange, ts: Timestamp) -> bool {
        self.state.promises.values().any(|(since, part)| {
            let is_open = *since <= ts && !cfg!(mutant = "reads_past_promises");
            let first = || part.writes.partition_point(|(key, _)| *key < keys.start);
            is_open && part.writes.get(first()).is_some_and(|(key, _)| keys.contains(key))
        })
    }

    /// Returns the promises whose transactions should have ended, each once in a while, and those
    /// that others cannot wait for.
    pub(crate) fn overdue(&mut self, out: &mut Vec<Output>) -> Vec<Overdue> {
        if self.leading.is_none()
            || self.state.promises.is_empty() && self.known.promises.is_empty()
        {
            self.known.promises.clear();
            return Vec::new();
        }
        let (now, patience, early_ticks) = (self.now, self.patience(), self.early_ticks());
        let shard = self.shard().cloned();
        let hurried = shard.as_ref().map(|shard| shard.take_hurried()).unwrap_or_default();
        let (promises, lasted) = (&self.state.promises, &mut self.known.lasted_ticks);
        self.known.promises.retain(|txn, watched| {
            let is_open = promises.contains_key(txn);
            if !is_open && !watched.is_left_over {
                *lasted = (now.0 - watched.since.0).max(*lasted - *lasted / 8);
            }
            is_open
        });
        let (mut overdue, mut is_any_late) = (Vec::new(), false);
        for (txn, (since, part)) in promises {
            let new = Watched { since: now, has_asked: false, times_late: 0, is_left_over: false };
            let watched = self.known.promises.entry(*txn).or_insert(new);
            let is_late = watched.late_at(self.known.allowed.get(txn), patience) <= now;
            let may_abort = is_late || hurried.contains(txn);
            if !may_abort && (watched.has_asked || now < watched.since.after(early_ticks)) {
                continue;
            }
            watched.has_asked = true;
            if is_late {
                shard.iter().for_each(|shard| shard.note_late(txn));
                watched.times_late = watched.times_late.saturating_add(1);
                (watched.since, *lasted, is_any_late) = (now, patience.max(*lasted), true);
            }
            let others = elsewhere(&part.writes).map(|(_, _, keys)| keys);
            if may_abort || others.is_none() {
                let (txn, since, anchor) = (*txn, *since, part.anchor.clone());
                overdue.push(Overdue { txn, since, others, anchor, may_abort });
            }
        }
        if is_any_late {
            self.refuse_blocked(out);
        }
        overdue
    }

    /// Gives a large transaction some election timeouts more, from now on.
    pub(crate) fn allow_for(&mut self, txn: TxnId, timeouts: u64) {
        let (now, patience) = (self.now, self.patience());
        self.known.allowed.retain(|_, until| until.after(patience) > now);
        let until = now.after(timeouts * self.options.raft.election_timeout_ticks);
        self.known.allowed.insert(txn, until);
    }

    /// Returns true if a promise, or a large one that was announced, can still become late.
    pub(crate) fn expects_ends(&self) -> bool {
        !self.known.promises.is_empty() || self.known.allowed.values().any(|it| *it > self.now)
    }

    /// Gives those more time.
    pub(crate) fn put_ends_off(&mut self, ticks: u64) {
        self.known.allowed.values_mut().for_each(|until| *until = until.after(ticks));
        // The early question aborts nothing.
        for watched in self.known.promises.values_mut().filter(|it| it.has_asked) {
            watched.since = watched.since.after(ticks).min(self.now);
        }
    }

    /// Records what the record says of a promise.
    pub(crate) fn note_outcome(&mut self, txn: &TxnId, outcome: Outcome) {
        if let Some(watched) = self.known.promises.get_mut(txn)
            && let Some((since, _)) = self.state.promises.get(txn)
        {
            watched.is_left_over = committed_at(outcome).is_none_or(|ts| ts < *since);
        }
    }

    /// Returns when a promise is overdue next.
    pub(super) fn overdue_at(&self) -> Option<Ticks> {
        let (patience, early_ticks) = (self.patience(), self.early_ticks());
        let due = |(txn, it): (&TxnId, &Watched)| match it.has_asked {
            true => it.late_at(self.known.allowed.get(txn), patience),
            false => it.since.after(early_ticks),
        };
        let first = self.known.promises.iter().map(due).min();
        let is_waiting = !self.known.finished.is_empty() && !self.has_last_entry();
        let forgets = is_waiting.then(|| self.forgets_at(FINISHED_TIMEOUTS));
        first.into_iter().chain(forgets).min().filter(|_| self.leading.is_some())
    }

    /// Returns when the first of the finished transactions has waited for some election timeouts.
    fn forgets_at(&self, timeouts: u64) -> Ticks {
        self.known.finished_since.after(timeouts * self.options.raft.election_timeout_ticks)
    }

    /// Records that a transaction has parts in other groups, if its record says so.
    pub(super) fn note_unfinished(&mut self, ts: Timestamp, writes: &[Write]) {
        if let Some((txn, anchor, keys)) = elsewhere(writes) {
            self.state.unfinished.insert(txn, Unfinished { ts, anchor, keys });
        }
    }

    /// Forgets a transaction that the group has forgotten.
    pub(super) fn forget_transaction(&mut self, txn: &TxnId) {
        self.state.unfinished.remove(txn);
        self.known.parts.remove(txn);
    }

    /// Returns the promises in other groups that this leader is to end now.
    pub(crate) fn take_endings(&mut self) -> Vec<Ending> {
        if self.leading.is_none() || self.state.unfinished.is_empty() {
            return Vec::new();
        }
        let mut endings = Vec::new();
        for (txn, Unfinished { ts, keys, .. }) in &self.state.unfinished {
            if let Entry::Vacant(new) = self.known.parts.entry(*txn) {
                new.insert((0..keys.len()).collect());
                let ending = |(part, key): (usize, &Bytes)| Ending {
                    txn: *txn,
                    ts: *ts,
                    key: key.clone(),
                    part,
                };
                endings.extend(keys.iter().enumerate().map(ending));
            }
        }
        endings
    }

    /// Records that a promise in another group has ended.
    pub(crate) fn has_ended(&mut self, txn: &TxnId, part: usize) {
        let Some(parts) = self.known.parts.get_mut(txn) else { return };
        if parts.remove(&part) && parts.is_empty() {
            if self.known.finished.is_empty() {
                self.known.finished_since = self.now;
            }
            self.known.finished.push(*txn);
        }
    }

    /// Has the group forget the transactions whose parts have all ended.
    pub(super) fn finish_transactions(&mut self) {
        let known = &self.known;
        // An entry that is written and sent alone costs several times as much as one beside others.
        let timeouts = if self.has_just_proposed() { 1 } else { FINISHED_TIMEOUTS };
        let is_due = self.forgets_at(timeouts) <= self.now;
        if known.finished.is_empty() || !is_due && known.finished.len() < FINISHED_MAX {
            return;
        }
        let (epoch, term) = (self.state.epoch, self.raft.term());
        let txns = std::mem::take(&mut self.known.finished);
        let command = Command { epoch, term, body: Body::Finished(txns.clone()) }.encode();
        if self.propose(vec![command]).is_none() {
            (self.known.finished, self.known.finished_since) = (txns, self.now);
        }
    }

    /// Returns when the early question for the record of a promise is due: after others have ended,
    /// so that a busy cluster gets no more to do.
    fn early_ticks(&self) -> u64 {
        let least = self.options.raft.election_timeout_ticks / EARLY_DIVISOR;
        (least + self.known.lasted_ticks).min(self.patience())
    }

    /// Returns how long a transaction may take between its first promise and its end, before others
    /// ask for it. Those that are asked may abort it: so where disks are slow, more time is given.
    fn patience(&self) -> u64 {
        let usual = self.options.raft.election_timeout_ticks;
        if self.known.splits_until > self.now {
            // Others wait for the last promise, too.
            return usual;
        }
        (usual + 2 * self.known.lasted_ticks).min(PATIENCE_MAX * usual)
    }
}

/// Returns the transaction whose record is among some writes, if it has parts in other groups: its
/// name, the anchor, and a key of each part.
fn elsewhere(writes: &[Write]) -> Option<(TxnId, Bytes, Vec<Bytes>)> {
    // Records lie before all data.
    let (key, Some(value)) = writes.first()? else { return None };
    let txn = record::txn_of(key)?;
    let (anchor, keys) = record::parts_elsewhere(value)?;
    // The whole entry is not to be kept for them.
    let keys = keys.iter().map(|key| Bytes::copy_from_slice(key)).collect();
    Some((txn, Bytes::copy_from_slice(&anchor), keys))
}

fn part_of(part: &Commit) -> Part {
    let (mut reads, mut writes) = (ReadSet::default(), WriteSet::default());
    part.points.iter().for_each(|key| reads.add_point(key.clone()));
    part.ranges.iter().for_each(|range| reads.add_range(range.clone()));
    for (key, value) in &part.writes {
        // They were within the limits when the promise was made.
        writes.write(key.clone(), value.clone()).expect("a promise is no larger than a commit");
    }
    Part {
        txn: part.txn,
        anchor: part.anchor.clone(),
        is_at_once: part.is_at_once,
        label: part.label.clone(),
        reads,
        writes: Arc::new(writes),
    }
}
