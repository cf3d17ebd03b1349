//! Promises: what a transaction over several shards has read and wants to write in this one, until
//! it is known how it ended.
//!
//! ```text
//!   order of commits    c4    promise    c6    c7    end    c9
//!                             from 5 on              at 8
//!   versions            4                 6     7     ▲      9      and those of the promise at 7:
//!                                                     │              the transaction's timestamp,
//!   told to watches     4     ─ ─ ─ ─ ─ wait ─ ─ ─ ─ ─┘ 6, 7, 7      the same on all shards
//! ```
//!
//! The shard has checked the part, and promises that it can still commit, at the timestamp of the
//! promise or any later one. So until the end no other transaction may write what the part has
//! read, or touch what it writes: such a transaction is blocked. So is a read of the written keys
//! at such a timestamp, since the transaction may turn out to be older.
//!
//! The shard with the record may promise its part, too. Its writes have the record then, and what
//! ends the promise writes the record.
//!
//! While a writer is blocked, promises of younger readers of its key wait behind it.
//!
//! Everything else goes on. Only watches of the written keys wait, because they tell commits in the
//! order of their versions.
//!
//! # Invariants
//! * A transaction has at most one promise here.
//! * The versions of an end are newer than all others of their keys.
//! * An end below the promise writes nothing: the promise was made again by a late message.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use base::{KeyRange, Timestamp};
use bytes::Bytes;
use storage::sync::{AtomicBool, Mutex, Ordering, lock, wait};

use super::{Commit, Listed, Order, Placed, Sequencer, log_failed};
use crate::eval::{Footprint, Verdict, evaluate};
use crate::log::Appended;
use crate::watch::WatchQueue;
use crate::{Error, Interrupt, ReadSet, Result, TxnId, WriteSet};

/// The most keys of waiting writers for which one promise keeps new ones away.
const WRITTEN_NEXT_MAX: usize = 16;

/// What a transaction over several shards has read and wants to write in one of them.
#[derive(Debug, Default)]
pub struct Part {
    /// The transaction.
    pub txn: TxnId,
    /// The key, perhaps of another shard, beside which its outcome is recorded; `None` if the
    /// record is in the first shard.
    pub anchor: Option<Bytes>,
    /// The transaction commits as soon as all its parts are promised like this.
    pub is_at_once: bool,
    /// The transaction's label.
    pub label: Option<Arc<str>>,
    /// What it has read here.
    pub reads: ReadSet,
    /// What it wants to write here.
    pub writes: Arc<WriteSet>,
}

impl Part {
    /// Returns true if it reads or writes a key.
    pub fn has_key(&self, key: &Bytes) -> bool {
        let is_read = || self.reads.contains_point(key) || self.reads.range_of(key).is_some();
        self.writes.contains(key) || is_read()
    }

    /// Returns true if it reads and writes the same as another part of the transaction.
    fn is_like(&self, other: &Part) -> bool {
        self.writes.entries().eq(other.writes.entries())
            && self.reads.points().eq(other.reads.points())
            && self.reads.ranges() == other.reads.ranges()
    }
}

/// A part that the shard will commit if the transaction does.
#[derive(Debug, Clone)]
pub struct Promise {
    /// The transaction commits at this timestamp or a later one.
    pub since: Timestamp,
    /// The part.
    pub part: Arc<Part>,
}

impl Promise {
    /// Returns true if the transaction may write a key of these ranges at or below a timestamp.
    pub fn may_write(&self, ranges: &[KeyRange], ts: Timestamp) -> bool {
        self.since <= ts && ranges.iter().any(|range| self.part.writes.key_in(range).is_some())
    }

    /// Returns true if another transaction has to wait.
    fn blocks(&self, other: Footprint<'_>) -> bool {
        let Part { reads, writes, .. } = &*self.part;
        let own = Footprint { reads, writes, blind: false, record: None };
        if let Verdict::Conflict { key, .. } = evaluate(own, other.writes)
            && !(cfg!(mutant = "promises_allow_phantoms") && reads.range_of(&key).is_some())
        {
            return true;
        }
        let none = WriteSet::default();
        let read = Footprint { writes: &none, blind: false, record: None, ..other };
        matches!(evaluate(read, writes), Verdict::Conflict { .. })
    }
}

/// The promises of a shard, and what waits for them.
#[derive(Default)]
pub(super) struct Promises {
    open: Vec<Open>,
    /// Tasks that wait for the end of a promise.
    waiting: Vec<Waker>,
    /// True if an awaited promise has ended.
    has_woken: bool,
    /// Woken when the end of a promise is first wanted.
    driver: Option<Waker>,
}

struct Open {
    promise: Promise,
    /// Its end has a place in the order.
    is_ending: bool,
    urgency: Urgency,
    /// A commit in this shard alone waits for its end.
    is_awaited: bool,
    demand: Demand,
    /// Keys that waiting transactions want to write; `None` once it is late, and may never end.
    written_next: Option<Vec<Bytes>>,
}

/// Whether anything waits for the end of a promise. Until then, that end is in no hurry.
#[derive(PartialEq, Eq)]
enum Demand {
    None,
    New,
    /// The caller of [`Sequencer::take_wanted`] knows.
    Taken,
}

/// Whether the transaction of a promise is to be decided without the node that drives it.
#[derive(PartialEq, Eq)]
enum Urgency {
    Usual,
    Hurried,
    /// The caller of [`Sequencer::take_hurried`] has it decided.
    Taken,
}

impl Promises {
    pub(super) fn len(&self) -> u64 {
        self.open.len() as u64
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub(super) fn add(&mut self, promise: Promise) {
        self.open.push(Open {
            promise,
            is_ending: false,
            urgency: Urgency::Usual,
            is_awaited: false,
            demand: Demand::None,
            written_next: Some(Vec::new()),
        });
    }

    /// Records that something waits for the ends of some promises. Returns false if there are none.
    fn want(&mut self, is_it: impl Fn(&Promise) -> bool) -> bool {
        let mut is_any = false;
        for open in self.open.iter_mut().filter(|open| is_it(&open.promise)) {
            is_any = true;
            if open.demand == Demand::None && !open.is_ending {
                open.demand = Demand::New;
                self.driver.iter().for_each(Waker::wake_by_ref);
            }
        }
        is_any
    }

    pub(super) fn want_of(&mut self, txn: &TxnId) -> bool {
        self.want(|promise| promise.part.txn == *txn)
    }

    /// Returns a transaction whose promise another one has to wait for. That may be its own, from
    /// an attempt before the shard was merged with another one: the parts of one attempt have no
    /// key in common.
    pub(super) fn blocker(&self, footprint: Footprint<'_>) -> Option<TxnId> {
        if cfg!(mutant = "promises_block_nothing") {
            return None;
        }
        let blocking = self.open.iter().find(|open| open.promise.blocks(footprint));
        blocking.map(|open| open.promise.part.txn)
    }

    /// Records that a transaction waits to write keys that promises have read. Those would never
    /// end all at once if new ones could read the keys meanwhile.
    pub(super) fn keep_turn_of(&mut self, writes: &WriteSet) {
        let none = WriteSet::default();
        let read = |open: &Open| {
            let reads = &open.promise.part.reads;
            match evaluate(Footprint { reads, writes: &none, blind: false, record: None }, writes) {
                Verdict::Conflict { key, .. } => Some(key),
                Verdict::Free => None,
            }
        };
        let found: Vec<_> = self.open.iter().map(read).collect();
        let keys: BTreeSet<_> = found.iter().flatten().collect();
        for (open, _) in self.open.iter_mut().zip(&found).filter(|(_, key)| key.is_some()) {
            let Some(known) = &mut open.written_next else { continue };
            for key in keys.iter().take(WRITTEN_NEXT_MAX) {
                if known.len() < WRITTEN_NEXT_MAX && !known.contains(key) {
                    // A copy, because the key may be a part of a large message.
                    known.push(Bytes::copy_from_slice(key));
                }
            }
        }
    }

    /// Returns a transaction behind whose promise a writer waits that goes before a new promise.
    /// Only an older one: a younger one would be given up, although the two do not conflict.
    pub(super) fn writer_before(&self, part: &Part) -> Option<TxnId> {
        let is_before = |open: &&Open| {
            let mut keys = open.written_next.iter().flatten();
            open.promise.part.txn < part.txn && keys.any(|key| part.has_key(key))
        };
        self.open.iter().find(is_before).map(|open| open.promise.part.txn)
    }

    pub(super) fn take_waiting(&mut self) -> Vec<Waker> {
        std::mem::take(&mut self.waiting)
    }

    /// Returns the timestamp up to which no promise can write a key of a watch any more, if that is
    /// below the visible one.
    pub(super) fn safe(&self, watch: &WatchQueue, visible: Timestamp) -> Option<Timestamp> {
        watch.safe_from(self.open.iter().map(|open| &open.promise), visible)
    }
}

impl Order {
    /// Returns the earlier promise of a transaction. If that is one of another part, from before
    /// the shard was merged with the one that had it or from an attempt with other writes, this
    /// part has to wait until it ends; also if this one would commit the transaction at once, and
    /// the earlier one does not.
    pub(super) fn promised(&self, part: &Part) -> Option<Placed> {
        let mut open = self.promises.open.iter();
        let known = open.find(|open| open.promise.part.txn == part.txn)?;
        let since = known.promise.since;
        let is_enough = known.promise.part.is_at_once || !part.is_at_once;
        let is_same = known.promise.part.is_like(part) && is_enough
            || cfg!(mutant = "takes_one_promise_for_another");
        let hidden = self.commits.range(self.shown..).find(|listed| listed.ts == since);
        Some(match hidden {
            _ if known.is_ending || !is_same => Placed::Blocked(part.txn),
            Some(hidden) => Placed::Ordered(hidden.commit.clone(), None),
            None => Placed::Promised(since),
        })
    }

    /// Returns the timestamp up to which a watch may tell everything, and has its reader woken
    /// when a promise that holds it there ends.
    pub(super) fn told(&self, watch: &WatchQueue, visible: Timestamp) -> Timestamp {
        let safe = self.promises.safe(watch, visible);
        watch.set_safe(safe);
        safe.unwrap_or(visible)
    }
}

impl Sequencer {
    /// Takes over promises of an earlier leader of the shard, before the first commit. `driver` is
    /// woken when [`Sequencer::take_wanted`] has something new.
    pub(crate) fn adopt(&self, promises: impl Iterator<Item = Promise>, driver: &Waker) {
        let mut order = lock(&self.order);
        order.promises.driver = Some(driver.clone());
        promises.for_each(|promise| order.promises.add(promise));
        self.promised.store(order.promises.len(), Ordering::SeqCst);
    }

    /// Orders the end of a promise: its writes get the timestamp `at`, or never take place. Returns
    /// `None` if there is no such promise, or it is ending already.
    ///
    /// A transaction that commits does so after all its promises, or with the last of them. If `at`
    /// is before this one, the promise was made again by a late message, when everything was done:
    /// its writes are there.
    ///
    /// # Errors
    /// Errors of `append`; nothing was written then.
    pub(crate) fn end_promise(
        &self,
        txn: &TxnId,
        at: Option<Timestamp>,
        append: impl FnOnce(Timestamp) -> storage::Result<Appended>,
    ) -> Result<Option<Arc<Commit>>> {
        let mut order = self.lock_unpaused();
        let open = &mut order.promises.open;
        let known = open.iter().position(|open| open.promise.part.txn == *txn);
        let Some(known) = known.filter(|known| !open[*known].is_ending) else { return Ok(None) };
        let Promise { since, part } = open[known].promise.clone();
        let ts = order.last.max(at.unwrap_or_default()).next();
        let Appended { begin, end, .. } = append(ts)?;
        order.issue(ts);
        order.promises.open[known].is_ending = true;
        let at = at.filter(|at| *at >= since);
        let commit = Arc::new(Commit {
            ts,
            version: at.unwrap_or(ts),
            begin,
            end,
            writes: at.map(|_| part.writes.clone()).unwrap_or_default(),
            loaded: None,
            label: part.label.clone(),
            needs_sync: true,
            owner: None,
            ends: Some(*txn),
            applied: AtomicBool::new(true),
            is_polled: AtomicBool::new(false),
            waker: Mutex::new(None),
        });
        order.commits.push_back(Listed::new(commit.clone()));
        Ok(Some(commit))
    }

    /// Ends the promises of the commits that have just become visible, from position `before` on.
    /// If one has ended, returns their writes, and the tasks that waited for a promise.
    pub(super) fn end_shown(
        &self,
        order: &mut Order,
        before: usize,
    ) -> Option<(Vec<Arc<WriteSet>>, Vec<Waker>)> {
        let Order { promises, commits, shown, .. } = order;
        if promises.is_empty() {
            return None;
        }
        let mut ends = commits.range(before..*shown).filter_map(|it| it.commit.ends).peekable();
        ends.peek()?;
        let mut writes = Vec::new();
        for ended in ends {
            for open in promises.open.extract_if(.., |open| open.promise.part.txn == ended) {
                promises.has_woken |= open.is_awaited;
                writes.push(open.promise.part.writes.clone());
            }
        }
        self.promised.store(promises.len(), Ordering::SeqCst);
        self.moved.notify_all();
        Some((writes, promises.take_waiting()))
    }

    /// Returns the promise of a transaction, and whether that is visible.
    pub(crate) fn promise_of(&self, txn: &TxnId) -> Option<(Promise, bool)> {
        let order = lock(&self.order);
        let mut open = order.promises.open.iter().map(|open| &open.promise);
        let promise = open.find(|promise| promise.part.txn == *txn)?.clone();
        let is_visible = promise.since <= self.visible();
        Some((promise, is_visible))
    }

    /// Records that a commit in this shard alone waits for the promise of a transaction.
    pub(crate) fn await_promise(&self, txn: &TxnId) {
        for open in &mut lock(&self.order).promises.open {
            open.is_awaited |= open.promise.part.txn == *txn;
        }
    }

    /// Returns true if such a promise has ended since the last call.
    pub(crate) fn take_woken(&self) -> bool {
        std::mem::take(&mut lock(&self.order).promises.has_woken)
    }

    /// Marks the promise of a transaction that is to be decided at once.
    pub(crate) fn hurry(&self, txn: &TxnId) {
        let promises = &mut lock(&self.order).promises;
        promises.want_of(txn);
        for open in &mut promises.open {
            if open.promise.part.txn == *txn && open.urgency == Urgency::Usual {
                open.urgency = Urgency::Hurried;
            }
        }
    }

    /// Returns those transactions, each once, when its promise is visible.
    pub(crate) fn take_hurried(&self) -> Vec<TxnId> {
        let (mut hurried, visible) = (Vec::new(), self.visible());
        for open in &mut lock(&self.order).promises.open {
            if open.urgency == Urgency::Hurried && !open.is_ending && open.promise.since <= visible
            {
                open.urgency = Urgency::Taken;
                hurried.push(open.promise.part.txn);
            }
        }
        hurried
    }

    /// Records that a promise is late: new ones wait no longer for the writers behind it.
    pub(crate) fn note_late(&self, txn: &TxnId) {
        let mut order = lock(&self.order);
        let late = order.promises.open.iter_mut().filter(|open| open.promise.part.txn == *txn);
        late.for_each(|open| open.written_next = None);
        // Those that still wait come back. The wakers of the others would keep their memory.
        let waiting = order.promises.take_waiting();
        drop(order);
        waiting.into_iter().for_each(Waker::wake);
    }

    /// Returns the promises that are late.
    pub(crate) fn late_promises(&self) -> Vec<Promise> {
        let order = lock(&self.order);
        let late = order.promises.open.iter().filter(|open| open.written_next.is_none());
        late.map(|open| open.promise.clone()).collect()
    }

    /// Records that something waits for the ends of some promises.
    pub(crate) fn want_ends(&self, is_it: impl Fn(&Promise) -> bool) {
        lock(&self.order).promises.want(is_it);
    }

    /// Returns the parts for whose ends something waits, each once. A watch may wait for any.
    pub(crate) fn take_wanted(&self) -> Vec<Arc<Part>> {
        let mut order = lock(&self.order);
        let is_watched = order.watches.iter().next().is_some();
        let is_new = |open: &&mut Open| match open.demand {
            Demand::None => is_watched,
            Demand::New => true,
            Demand::Taken => false,
        };
        let take = |open: &mut Open| {
            open.demand = Demand::Taken;
            open.promise.part.clone()
        };
        order.promises.open.iter_mut().filter(is_new).map(take).collect()
    }

    /// Returns true if a transaction has a promise here for whose end nothing waits.
    pub(crate) fn can_end_later(&self, txn: &TxnId) -> bool {
        let is_calm = |open: &Open| open.demand == Demand::None && !open.is_ending;
        let order = lock(&self.order);
        order.promises.open.iter().any(|open| open.promise.part.txn == *txn && is_calm(open))
    }

    /// Returns true if there is a promise.
    pub(crate) fn has_promises(&self) -> bool {
        self.promised.load(Ordering::SeqCst) > 0
    }

    /// Polls until no promise can end with writes to these ranges at or below a timestamp. It must
    /// have been visible before the call.
    ///
    /// # Errors
    /// `LogFailed` if the log has failed meanwhile.
    pub(crate) fn poll_settled(
        &self,
        ranges: &[KeyRange],
        ts: Timestamp,
        cx: &mut Context<'_>,
    ) -> Poll<Result<()>> {
        if !self.has_promises() {
            return Poll::Ready(Ok(()));
        }
        let mut order = lock(&self.order);
        if !order.promises.want(|promise| promise.may_write(ranges, ts)) {
            return Poll::Ready(Ok(()));
        }
        if order.failed {
            return Poll::Ready(Err(log_failed()));
        }
        order.promises.waiting.push(cx.waker().clone());
        Poll::Pending
    }

    /// As [`Sequencer::poll_settled`], for a thread that may wait.
    ///
    /// # Errors
    /// As [`Sequencer::wait_ended`].
    pub(crate) fn wait_settled(
        &self,
        ranges: &[KeyRange],
        ts: Timestamp,
        interrupt: Option<&Interrupt>,
    ) -> Result<()> {
        self.wait_for_ends(|promise| promise.may_write(ranges, ts), interrupt)
    }

    /// Waits until a transaction has no promise here.
    ///
    /// # Errors
    /// `LogFailed` if the log has failed meanwhile; `Finished` if the wait was interrupted.
    pub(crate) fn wait_ended(&self, txn: TxnId, interrupt: Option<&Interrupt>) -> Result<()> {
        self.wait_for_ends(|promise| promise.part.txn == txn, interrupt)
    }

    fn wait_for_ends(
        &self,
        is_it: impl Fn(&Promise) -> bool,
        interrupt: Option<&Interrupt>,
    ) -> Result<()> {
        if !self.has_promises() {
            return Ok(());
        }
        let mut order = lock(&self.order);
        while order.promises.want(&is_it) {
            if order.failed {
                return Err(log_failed());
            }
            // A promise lasts as long as another shard of its transaction is stopped.
            if interrupt.is_some_and(Interrupt::is_set) {
                return Err(Error::Finished);
            }
            order = wait(&self.moved, order);
        }
        Ok(())
    }

    /// Has the threads that wait for promises look at their interrupts.
    pub(crate) fn wake_interrupted(&self) {
        // A thread that has not seen its interrupt holds the lock until it sleeps.
        drop(lock(&self.order));
        self.moved.notify_all();
    }

    /// Polls until a transaction has no promise here.
    pub(crate) fn poll_ended(&self, txn: TxnId, cx: &mut Context<'_>) -> Poll<()> {
        let mut order = lock(&self.order);
        if !order.promises.want_of(&txn) || order.failed {
            return Poll::Ready(());
        }
        order.promises.waiting.push(cx.waker().clone());
        Poll::Pending
    }
}
