//! The way of a transaction into the order: it is validated against the commits since its read
//! timestamp, gets the next timestamp and is appended to the log.
//!
//! A few remembered commits are compared inside the critical section. For more, or for forgotten
//! ones, the stored versions are looked up outside of it, and only the rest is compared inside.

use std::sync::Arc;

use base::{KeyspaceId, Timestamp, key};
use bytes::Bytes;
use storage::memtable::Memtable;
use storage::sync::{AtomicBool, Mutex, Ordering, lock};

use super::{Commit, Listed, Order, Part, Promise, Sequencer, log_failed};
use crate::eval::{Footprint, Newer, Verdict, evaluate, evaluate_load};
use crate::locks::TransactionId;
use crate::log::Appended;
use crate::{Conflict, Error, KeyspaceName, Result, Touched, WriteSet};

/// Number of commits that are checked inside the critical section. If there are more, the
/// transaction is validated by the index first. A check costs a few nanoseconds, so this bounds the
/// section to about a microsecond.
const CHECKED_INSIDE_MAX: usize = if cfg!(shuttle) { 1 } else { 256 };

/// The same if outlines rule out nearly all commits, which costs a nanosecond each.
const PASSED_INSIDE_MAX: usize = if cfg!(shuttle) { 1 } else { 1024 };

/// Looks at the stored versions during which more was committed than is remembered, before other
/// commits wait for the next one. A large transaction would never commit beside steady writers.
const OVERTAKEN_MAX: u32 = 2;

/// A request to commit.
pub(crate) struct Request<'a> {
    pub(crate) read_ts: Timestamp,
    /// The commit gets a later timestamp than this.
    pub(crate) after: Timestamp,
    pub(crate) footprint: Footprint<'a>,
    pub(crate) writes: Arc<WriteSet>,
    pub(crate) label: Option<Arc<str>>,
    pub(crate) needs_sync: bool,
    pub(crate) owner: Option<TransactionId>,
    /// The part that is promised and not committed, whose writes these are not yet.
    pub(crate) promise: Option<Arc<Part>>,
}

/// The result of a request.
pub(crate) enum Placed {
    /// The commit, and the memtable that the caller inserts the versions into, unless the log does
    /// so.
    Ordered(Arc<Commit>, Option<Arc<Memtable>>),
    /// The part was promised before, at this timestamp, and that is known to last.
    Promised(Timestamp),
    /// It depends on whether another transaction commits, whose part is promised.
    Blocked(crate::TxnId),
}

impl Sequencer {
    /// Orders a transaction: validates it against all commits since its read timestamp, assigns the
    /// next commit timestamp and appends it to the log.
    ///
    /// `look` checks the footprint against the stored versions. It is called outside the critical
    /// section, and only if there is much to check. `append` is called inside, with the previous
    /// timestamp and the commit's own.
    ///
    /// # Errors
    /// `Conflict`; errors of `look` and `append`. Nothing was written then.
    pub(crate) fn commit(
        &self,
        request: Request<'_>,
        wall_ms: u64,
        look: impl Fn() -> Result<Option<Newer>>,
        append: impl FnOnce(Timestamp, Timestamp) -> storage::Result<Appended>,
    ) -> Result<Placed> {
        let is_small = request.footprint.is_small();
        let inside_max = if is_small { PASSED_INSIDE_MAX } else { CHECKED_INSIDE_MAX };
        let mut validated = request.read_ts;
        let (mut looks, mut paused) = (0, None);
        let mut order = loop {
            let order = if paused.is_some() { lock(&self.order) } else { self.lock_unpaused() };
            if request.footprint.is_free() {
                break order;
            }
            let is_short = order.commits.len() - order.since(validated) <= inside_max;
            let is_remembered = validated >= order.floor || cfg!(mutant = "forgets_old_winners");
            if is_remembered && (is_short || looks > 0) {
                break order;
            }
            drop(order);
            if looks == OVERTAKEN_MAX {
                paused = Some(self.pause());
            }
            // Everything visible now is stored, so if `look` finds no conflict, the transaction is
            // valid up to this timestamp.
            let through = self.visible();
            if let Some(Newer { key, touched, ts }) = look()? {
                return Err(self.conflict(request.read_ts, &key, touched, ts));
            }
            (validated, looks) = (validated.max(through), looks + 1);
        };
        if let Some(Newer { key, touched, ts }) =
            order.taken_back(request.read_ts, request.footprint)
        {
            drop(order);
            return Err(self.conflict(request.read_ts, &key, touched, ts));
        }
        if let Some(known) = request.promise.as_ref().and_then(|part| order.promised(part)) {
            return Ok(known);
        }
        if !request.footprint.is_free() {
            let since = order.since(validated);
            let end = match cfg!(mutant = "ignores_what_is_in_flight") {
                true => order.shown.max(since),
                false => order.commits.len(),
            };
            let may_conflict = request.footprint.may_conflict();
            let all = order.commits.range(since..end);
            for Listed { commit: winner, .. } in all.filter(|listed| may_conflict(&listed.outline))
            {
                // What ended a promise was read, if its versions were old enough for that.
                if winner.version <= request.read_ts {
                    continue;
                }
                if let Verdict::Conflict { key, touched } = winner.verdict(request.footprint) {
                    // What is not visible yet may still be lost, whatever version it writes.
                    let is_hidden = winner.ts > self.visible();
                    let ts = if is_hidden { winner.ts } else { winner.version };
                    drop(order);
                    return Err(self.conflict(request.read_ts, &key, touched, ts));
                }
            }
        }
        let blocker = order.promises.blocker(request.footprint);
        if blocker.is_some() {
            order.promises.keep_turn_of(request.footprint.writes);
        }
        let writer = || order.promises.writer_before(request.promise.as_ref()?);
        if let Some(by) = blocker.or_else(writer) {
            order.promises.want_of(&by);
            // After a failure no promise ends, so nothing may wait for that.
            return if order.failed { Err(log_failed()) } else { Ok(Placed::Blocked(by)) };
        }
        let wall = Timestamp::from_parts(wall_ms, 0);
        let ts = order.last.max(request.after).next().max(wall);
        let Appended { begin, end, memtable } = append(order.last, ts)?;
        order.issue(ts);
        if let Some(part) = request.promise {
            order.promises.add(Promise { since: ts, part });
            self.promised.store(order.promises.len(), Ordering::SeqCst);
        }
        let commit = Arc::new(Commit {
            ts,
            version: ts,
            begin,
            end,
            writes: request.writes,
            loaded: None,
            label: request.label,
            needs_sync: request.needs_sync || memtable.is_none(),
            owner: request.owner,
            ends: None,
            // The log inserts the versions before it confirms the commit.
            applied: AtomicBool::new(memtable.is_none()),
            is_polled: AtomicBool::new(false),
            waker: Mutex::new(None),
        });
        order.commits.push_back(Listed::new(commit.clone()));
        let forgotten = order.make_room();
        drop(order);
        drop((paused, forgotten));
        Ok(Placed::Ordered(commit, memtable))
    }

    /// Returns the newest commit that conflicts with a footprint and is not visible yet.
    pub(crate) fn hidden_conflict(&self, footprint: Footprint<'_>) -> Option<Timestamp> {
        let order = lock(&self.order);
        let mut hidden = order.commits.range(order.shown..);
        Some(hidden.rfind(|listed| listed.commit.verdict(footprint) != Verdict::Free)?.ts)
    }

    /// Returns a part of a footprint that a crash may have taken back since it was read.
    pub(crate) fn taken_back(&self, read_ts: Timestamp, footprint: Footprint<'_>) -> Option<Newer> {
        lock(&self.order).taken_back(read_ts, footprint)
    }

    /// Describes a conflict with the commit at `ts`.
    pub(crate) fn conflict(
        &self,
        read_ts: Timestamp,
        key: &Bytes,
        touched: Touched,
        ts: Timestamp,
    ) -> Error {
        let (id, _) = key::decode(key).unwrap_or((KeyspaceId::CATALOGUE, key));
        let touched = match touched {
            Touched::Scanned(range) => Touched::Scanned(key::user_range(&range)),
            touched => touched,
        };
        Error::Conflict(Box::new(Conflict {
            keyspace: KeyspaceName { id, name: None },
            key: key::user_key(key),
            touched,
            winner: self.label_of(ts),
            winner_ts: ts,
            read_ts,
        }))
    }

    /// Returns the label of a commit, if it has one and is remembered.
    pub(crate) fn label_of(&self, ts: Timestamp) -> Option<Arc<str>> {
        let order = lock(&self.order);
        let found = order.commits.binary_search_by_key(&ts, |commit| commit.ts);
        let ends_here = || order.commits.iter().rposition(|listed| listed.commit.version == ts);
        order.commits[found.ok().or_else(ends_here)?].commit.label.clone()
    }
}

impl Commit {
    /// Decides whether a transaction that has not seen this commit may follow it.
    fn verdict(&self, footprint: Footprint<'_>) -> Verdict {
        match &self.loaded {
            None => evaluate(footprint, &self.writes),
            Some(range) => evaluate_load(footprint, range),
        }
    }
}

impl Order {
    pub(super) fn taken_back(&self, read_ts: Timestamp, footprint: Footprint<'_>) -> Option<Newer> {
        let ts = self.first.filter(|first| self.recovered < read_ts && read_ts < *first)?;
        match evaluate_load(footprint, &key::all_data()) {
            Verdict::Conflict { key, touched } => Some(Newer { key, touched, ts }),
            Verdict::Free => None,
        }
    }

    /// Returns the index of the first commit after a timestamp.
    pub(super) fn since(&self, ts: Timestamp) -> usize {
        // Most transactions are short, so the commit is near the end. Otherwise it is searched for.
        let recent = self.commits.iter().rev().take(CHECKED_INSIDE_MAX / 16);
        let steps = recent.take_while(|commit| commit.ts > ts).count();
        if steps < CHECKED_INSIDE_MAX / 16 {
            return self.commits.len() - steps;
        }
        self.commits.partition_point(|commit| commit.ts <= ts)
    }
}
