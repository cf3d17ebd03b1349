//! Commits and their outcomes.
//!
//! A commit is ordered on the thread that has the call. The log write, and locks of others on its
//! keys, are awaited as futures.
//!
//! # Invariants
//! * A transaction commits at most once, however often and from wherever it is sent, because the
//!   log records its id with it ([`holm::TransactionBuilder::id`]).
//! * Once ordered, it commits whether or not its client still waits for the answer.

use std::time::Duration;

use base::Timestamp;
use bytes::Bytes;
use holm::{
    Durability, Error, Outcome, PendingCommit, Result, Transaction, TransactionBuilder, TryCommit,
    TxnId,
};
use protocol::anchor::of_writes;
use protocol::lifetimes::{self, LIFETIMES};
use protocol::{check_items, v1};

use super::load::engine_key;
use super::reading::key_range;
use super::{Call, Service, anchor, millis, txn_id};
use crate::admission::Permit;
use crate::connection::stay;
use crate::disk_waits::in_place;
use crate::observe::Stage;

/// Interval at which a write that waits for a flush looks again, and how long it does: by then
/// another node may lead.
const FLUSH_PAUSE: Duration = Duration::from_millis(20);
const FLUSH_WAIT_MAX: Duration = Duration::from_secs(2);

/// The state of a transaction that was sent to be committed.
pub(super) enum BegunCommit {
    /// Ordered. The client should pause for this long before its next commit.
    Ordered(PendingCommit, Duration),
    /// Delayed, because the client was asked to pause and this is the rest of its pause.
    Early(Waiting, Duration),
    /// Other transactions hold locks on the keys to write.
    Blocked(Waiting),
}

/// A waiting transaction, with its reserved memory.
pub(super) struct Waiting {
    txn: Box<Transaction>,
    _room: Permit,
}

/// Returns true if a commit depends on what its transaction has read.
///
/// # Errors
/// `Invalid` if it does not say when that was.
pub(crate) fn has_read(request: &v1::CommitRequest) -> Result<bool> {
    let has_read = request.has_read || !request.reads.is_empty();
    if has_read && request.read_ts == 0 {
        let what = "the transaction has read, but not when: fill in `read_ts`";
        return Err(Error::Invalid(what.into()));
    }
    Ok(has_read)
}

impl Service {
    /// Gives way to batches with precedence, and creates the keyspace with the lifetimes of keys if
    /// a transaction sets the first one. That waits for the log.
    pub(super) async fn prepare(&self, request: &v1::CommitRequest, call: &mut Call) -> Result<()> {
        if !request.has_locks {
            call.give_way(&self.host, request).await?;
        }
        let sets_lifetimes = request.writes.iter().any(|set| set.keyspace == LIFETIMES);
        if sets_lifetimes && self.db.lifetime_rows().is_none() {
            let db = self.db.clone();
            self.run_blocking(call, move || db.lifetimes_id()).await?;
        }
        Ok(())
    }

    /// Orders a client's transaction if that is possible without waiting, as it nearly always is.
    /// This keeps the transaction out of the future of the call, which stays small.
    pub(super) fn begin_commit(
        &self,
        request: v1::CommitRequest,
        call: &mut Call,
    ) -> Result<BegunCommit> {
        let client = request.id.map_or(0, |id| id.home);
        let txn = self.gather(request, call)?;
        match self.pause_left(client) {
            Some(left) => Ok(BegunCommit::Early(self.hold_back(Box::new(txn))?, left)),
            None => self.order(txn, client, call),
        }
    }

    /// Waits until a transaction is ordered and acknowledged.
    pub(super) async fn finish_commit(
        &self,
        mut begun: BegunCommit,
        client: u64,
        call: &mut Call,
    ) -> Result<v1::CommitResponse> {
        let (commit, pause) = loop {
            match begun {
                BegunCommit::Ordered(commit, pause) => break (commit, pause),
                BegunCommit::Early(waiting, left) => {
                    self.hold_up(left, call).await?;
                    begun = self.order(*waiting.txn, client, call)?;
                }
                BegunCommit::Blocked(Waiting { mut txn, _room }) => {
                    self.wait_for_locks(call, &mut txn, Transaction::poll_written_locks).await?;
                    begun = self.order(*txn, client, call)?;
                }
            }
        };
        let commit_ts = self.acknowledge(commit, call).await?;
        Ok(v1::CommitResponse { commit_ts: commit_ts.raw(), pause_ms: millis(pause) })
    }

    /// Builds the transaction from a client's request.
    fn gather(&self, request: v1::CommitRequest, call: &mut Call) -> Result<Transaction> {
        let id = txn_id(request.id)?;
        let read_ts = Timestamp::from_raw(request.read_ts);
        let has_read = has_read(&request)?;
        let durability = durability(request.durability);
        let anchor = anchor(&self.db, request.anchored, of_writes(&request.writes))?;
        // The transaction may hold locks. They are only valid at the read timestamp of the request.
        let locked = self.sessions.end(&id).filter(|txn| txn.read_timestamp() == read_ts);
        let mut txn = match locked {
            Some(mut txn) => {
                txn.set_anchor(anchor.as_ref());
                *txn
            }
            None => {
                let builder = self.transaction(Some(id), &request.label).anchor(anchor.as_ref());
                // A transaction that has not read anything can start at the timestamp of its id, so
                // that an earlier attempt since then is found. After a crash, commits up to that
                // timestamp may be lost.
                // A lifetime is for the row that is there now, which may be newer than the id.
                let blind = || match request.writes.iter().any(|set| set.keyspace == LIFETIMES) {
                    true => self.db.now(),
                    false => id.start.min(self.db.now()),
                };
                builder.begin_at(if has_read { read_ts } else { blind() })?
            }
        };
        if let Some(durability) = durability {
            txn.set_durability(durability);
        }
        self.note_reads(&mut txn, &request.reads, request.has_read)?;
        self.load.note(|| self.written_key(of_writes(&request.writes)));
        for set in request.writes.iter().filter(|set| set.keyspace != LIFETIMES) {
            let keyspace = self.keyspace(&set.keyspace)?;
            call.items += set.writes.len() as u64;
            for v1::Write { key, value } in &set.writes {
                call.bytes_in += (key.len() + value.as_ref().map_or(0, |value| value.len())) as u64;
                match value {
                    Some(value) => txn.put(&keyspace, key, value)?,
                    None => txn.delete(&keyspace, key)?,
                }
            }
        }
        for set in request.writes.iter().filter(|set| set.keyspace == LIFETIMES) {
            self.set_lifetimes(&mut txn, &set.writes)?;
        }
        call.label = request.label;
        Ok(txn)
    }

    /// Returns the engine's key of a key that a call writes.
    pub(super) fn written_key(&self, written: Option<(&str, &Bytes)>) -> Option<Bytes> {
        let (keyspace, key) = written?;
        Some(engine_key(&self.keyspace(keyspace).ok()?, key))
    }

    fn set_lifetimes(&self, txn: &mut Transaction, rows: &[v1::Write]) -> Result<()> {
        for v1::Write { key, value } in rows {
            let Some(value) = value else { continue };
            let (keyspace, key) = lifetimes::named_key(key)?;
            let (keyspace, lifetime) = (self.keyspace(keyspace)?, lifetimes::from_text(value)?);
            txn.set_lifetime(&keyspace, key, lifetime)?;
        }
        Ok(())
    }

    /// Returns a builder with the id and label of the client's transaction.
    pub(super) fn transaction(&self, id: Option<TxnId>, label: &str) -> TransactionBuilder {
        let mut builder = self.db.transaction();
        if let Some(id) = id {
            builder = builder.id(id);
        }
        if !label.is_empty() {
            builder = builder.label(label);
        }
        builder
    }

    /// Adds the client's reads to the transaction.
    pub(super) fn note_reads(
        &self,
        txn: &mut Transaction,
        reads: &[v1::ReadSet],
        has_unlisted: bool,
    ) -> Result<()> {
        if has_unlisted {
            txn.note_unlisted();
        }
        for read in reads {
            let keyspace = self.keyspace(&read.keyspace)?;
            read.keys.iter().for_each(|key| txn.note_read(&keyspace, key));
            for range in &read.ranges {
                txn.note_scanned(&keyspace, key_range(Some(range))?);
            }
        }
        Ok(())
    }

    /// Fails if a transaction of a client can commit no more writes.
    pub(super) fn look_for_conflict(
        &self,
        request: &v1::CheckRequest,
    ) -> Result<v1::CheckResponse> {
        let count = request.written.iter().map(|keys| keys.keys.len()).sum();
        check_items("keys", count)?;
        let begun = self.transaction(None, "").begin_at(Timestamp::from_raw(request.read_ts));
        let mut txn = match begun {
            // Nothing can be newer here.
            Err(Error::InTheFuture { .. }) => return Ok(v1::CheckResponse::default()),
            begun => begun?,
        };
        self.note_reads(&mut txn, &request.reads, request.has_read)?;
        let through_ts = request.through_ts;
        if through_ts != 0 {
            // Fails if commits may still get that timestamp.
            self.snapshot(through_ts)?;
            return txn.check_reads().map(|()| v1::CheckResponse { through_ts });
        }
        for v1::Keys { keyspace, keys } in &request.written {
            let keyspace = self.keyspace(keyspace)?;
            keys.iter().try_for_each(|key| txn.delete(&keyspace, key))?;
        }
        txn.check().map(|()| v1::CheckResponse::default())
    }

    fn order(&self, txn: Transaction, client: u64, call: &mut Call) -> Result<BegunCommit> {
        call.clock.turn(Stage::Order);
        Ok(match txn.try_order()? {
            TryCommit::Pending { commit, pause } => {
                self.throttle.ask(client, pause);
                BegunCommit::Ordered(commit, pause)
            }
            TryCommit::Blocked(txn) => BegunCommit::Blocked(self.hold_back(txn)?),
        })
    }

    /// Reserves memory for a transaction that has to wait.
    fn hold_back(&self, txn: Box<Transaction>) -> Result<Waiting> {
        let _room = self.host.semaphores.enter_transaction(txn.memory_bytes())?;
        Ok(Waiting { txn, _room })
    }

    /// Delays a client that was asked to pause and did not.
    ///
    /// # Errors
    /// `Busy` if too many writes are delayed already.
    pub(super) async fn rest(&self, client: u64, call: &mut Call) -> Result<()> {
        match self.pause_left(client) {
            Some(left) => self.hold_up(left, call).await,
            None => Ok(()),
        }
    }

    /// Returns how long a write of a client has to wait at least, if it has to.
    fn pause_left(&self, client: u64) -> Option<Duration> {
        self.throttle.left(client).or_else(|| self.db.stops_writes().then_some(FLUSH_PAUSE))
    }

    /// Delays a write for the rest of its client's pause, and while flushes are far behind.
    ///
    /// # Errors
    /// `Busy` if too many writes are delayed already, or no flush ends.
    async fn hold_up(&self, left: Duration, call: &mut Call) -> Result<()> {
        let place = self.host.semaphores.throttled.enter(1).map_err(|busy| match busy {
            Error::Busy { what, .. } => Error::Busy { what, retry_after: left },
            other => other,
        })?;
        call.clock.turn(Stage::Queue);
        tokio::time::sleep(left).await;
        let began = tokio::time::Instant::now();
        while self.db.stops_writes() {
            if began.elapsed() >= FLUSH_WAIT_MAX {
                let what = "the disk does not keep up with the writes: write less, or check it";
                return Err(Error::Busy { what: what.into(), retry_after: FLUSH_PAUSE });
            }
            tokio::time::sleep(FLUSH_PAUSE).await;
        }
        call.clock.turn(Stage::Work);
        drop(place);
        Ok(())
    }

    /// Waits until a commit is durable as requested, and visible.
    pub(super) async fn acknowledge(
        &self,
        commit: PendingCommit,
        call: &mut Call,
    ) -> Result<Timestamp> {
        call.clock.turn(Stage::Log);
        // Only an entry that the others have taken shows that this node still led.
        let is_in_log = commit.log_end().is_some() && !commit.is_repetition();
        let commit_ts = if commit.is_done() {
            // It wrote nothing, and needs no other thread.
            commit.await
        } else if self.db.commits_alone() && self.is_alone() {
            // There is no other commit to share the write with. Passing it to another thread and
            // being woken takes as long as the write itself. Other calls of the connection wait
            // meanwhile, which they must not for other nodes.
            in_place(|| commit.wait())
        } else {
            self.db.bring_to_disk();
            stay();
            commit.await
        };
        call.clock.turn(Stage::Work);
        call.has_committed = is_in_log && commit_ts.is_ok();
        commit_ts
    }

    pub(super) async fn tell_outcome(
        &self,
        request: v1::TransactionStatusRequest,
        call: &mut Call,
    ) -> Result<v1::TransactionStatusResponse> {
        let id = txn_id(request.id)?;
        let beside = request.anchor.as_ref().map(|anchor| (&*anchor.keyspace, &anchor.key));
        let anchor = anchor(&self.db, true, beside)?;
        self.db.decided_beside(id, anchor.as_ref()).await;
        let mut record = self.db.outcome_beside(id, anchor.as_ref())?;
        // An abort is on disk already, but a commit may not be.
        if request.settle && record != Some(Outcome::Aborted) {
            // First, because the call may be dropped.
            drop(self.sessions.end(&id));
            let db = self.db.clone();
            let settling = move || db.settle_beside(id, anchor.as_ref());
            record = Some(self.run_blocking(call, settling).await?);
        }
        if record.is_some() {
            // Other transactions may wait for the locks of a finished one.
            drop(self.sessions.end(&id));
        }
        use v1::transaction_status_response::State;
        let (state, commit_ts) = match record {
            None => (State::Open, Timestamp::ZERO),
            Some(Outcome::Committed(ts)) => (State::Committed, ts),
            Some(Outcome::Aborted) => (State::Aborted, Timestamp::ZERO),
        };
        Ok(v1::TransactionStatusResponse { state: state.into(), commit_ts: commit_ts.raw() })
    }
}

/// Parses a durability; `None` is the database's default. An unknown value, from a newer client, is
/// treated as `Sync`.
pub(super) fn durability(wire: i32) -> Option<Durability> {
    match v1::Durability::try_from(wire) {
        Ok(v1::Durability::Default) => None,
        Ok(v1::Durability::Buffered) => Some(Durability::Buffered),
        Ok(v1::Durability::None) => Some(Durability::None),
        Ok(v1::Durability::Sync) | Err(_) => Some(Durability::Sync),
    }
}
