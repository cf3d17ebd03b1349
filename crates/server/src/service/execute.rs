//! Whole transactions in one round trip.
//!
//! ```text
//!   committed already? ──yes──► the same steps just before its commit ──► the same answer
//!     │ no
//!     ▼
//!   steps ──► commit ──► answer
//!     ▲          │ conflict
//!     └──────────┘   from the third attempt on, the keys in conflict are locked first
//! ```
//!
//! An attempt that is long, or that has locked keys, runs on a thread of its own.
//!
//! # Invariants
//! * A repetition writes nothing and gets the answer of the first: it reads the state just before
//!   the commit, which is what a serializable transaction saw.

use std::future::poll_fn;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use base::{KeyspaceId, Timestamp};
use bytes::Bytes;
use holm::{
    Anchor, Db, Error, Interrupt, KeyRange, Keyspace, Outcome, PendingCommit, Result, Transaction,
    TransactionBuilder, TryCommit, TxnId,
};
use protocol::anchor::of_operations;
use protocol::v1::operation::Action;
use protocol::v1::{Check, Write};
use protocol::{check_items, check_scan_limit, v1};
use transaction::Retry;

use super::reading::{Answer, key_range};
use super::writing::durability;
use super::{Call, ITEMS_AT_ONCE, ITEMS_ON_THREAD, Service, anchor, find_keyspace, millis, txn_id};
use crate::admission::Semaphore;
use crate::disk_waits::in_place;
use crate::observe::{Clock, Stage};
use crate::precedence::{Precedence, may_precede};

/// The result of the steps.
struct Executed {
    results: Vec<v1::OperationResult>,
    failed_check: Option<u32>,
    answer: Answer,
}

/// The result of an attempt.
enum Attempt {
    /// The transaction is ordered, or had nothing to write.
    Ordered(Executed, PendingCommit, Duration),
    /// Other transactions hold locks on the keys to write.
    Blocked(Executed, Box<Transaction>),
    /// A check failed at this read timestamp.
    Failed(Executed, Timestamp),
    /// The transaction had already committed, at this timestamp.
    Known(Timestamp),
}

/// A transaction that is retried until it commits.
struct Trial {
    db: Db,
    builder: TransactionBuilder,
    id: Option<TxnId>,
    anchor: Option<Anchor>,
    operations: Vec<v1::Operation>,
    /// True if the operations read nothing.
    is_blind: bool,
    retry: Retry,
    /// The limit on memory for large answers.
    semaphore: Arc<Semaphore>,
    /// Set when the client has gone, if the attempt runs on a thread of its own.
    interrupt: Option<Interrupt>,
}

/// An attempt that has begun.
enum Begun {
    Running(Box<Transaction>),
    /// The transaction had already committed, at this timestamp.
    Known(Timestamp),
}

impl Service {
    pub(super) async fn run(
        &self,
        request: v1::ExecuteRequest,
        call: &mut Call,
    ) -> Result<v1::ExecuteResponse> {
        check_items("operations", request.operations.len())?;
        let precedes = may_precede(&self.host.users, &call.caller, &request);
        // It may have been in several shards until a moment ago, and would wait for itself.
        if request.precedence.is_none() || !precedes {
            call.give_way(&self.host, &request).await?;
        }
        let items =
            items_of(&request.operations, |name| KeyspaceId(self.db.id_of(name)?).buckets());
        // The writer of the API of etcd is a task of its own already. Its next batch would wait
        // until the answers to the last one are sent.
        if items > ITEMS_AT_ONCE && (call.has_connection || !request.operations.iter().any(writes))
        {
            call.leave().await;
        }
        self.load.note(|| self.written_key(of_operations(&request.operations)));
        let is_named = request.id.is_some() || request.operations.iter().any(writes);
        let id = is_named.then(|| txn_id(request.id)).transpose()?;
        let anchor = anchor(&self.db, request.anchored, of_operations(&request.operations))?;
        // It would wait for the locks that were taken under its id.
        drop(id.and_then(|id| self.sessions.end(&id)));
        let mut builder = self.transaction(id, &request.label).anchor(anchor.as_ref());
        if let Some(durability) = durability(request.durability) {
            builder = builder.durability(durability);
        }
        call.items = request.operations.len() as u64;
        let bytes = request.operations.iter().map(bytes_of).sum::<usize>();
        call.bytes_in = bytes as u64;
        // The operations are kept until the transaction has committed.
        let _room = self.hold(bytes + size_of_val(&request.operations[..]))?;
        call.label = request.label;
        let db = self.db.clone();
        let operations = request.operations;
        let is_blind = operations.iter().all(is_blind);
        let trial = Trial {
            db,
            builder,
            id,
            anchor,
            operations,
            is_blind,
            retry: Retry::default(),
            semaphore: self.host.semaphores.response_bytes.clone(),
            interrupt: None,
        };

        let client = id.map_or(0, |id| id.home);
        if is_named {
            self.rest(client, call).await?;
        }
        let precedence = Precedence::new(&self.host, request.id.filter(|_| precedes));
        let (attempt, trial) = self.try_until_ordered(trial, precedence, items, call).await?;
        let (outcome, commit_ts, pause) = match attempt {
            Attempt::Ordered(outcome, commit, pause) => {
                let is_repetition = commit.is_repetition();
                self.throttle.ask(client, pause);
                let commit_ts = self.acknowledge(commit, call).await?;
                let outcome = match is_repetition {
                    true => self.answer_again(trial, items, commit_ts, call).await?,
                    false => outcome,
                };
                (outcome, commit_ts, pause)
            }
            Attempt::Failed(outcome, read_ts) => (outcome, read_ts, Duration::ZERO),
            Attempt::Blocked(..) => unreachable!("its locks were waited for"),
            Attempt::Known(commit_ts) => {
                in_place(|| self.db.sync_repeated(commit_ts, durability(request.durability)))?;
                (self.answer_again(trial, items, commit_ts, call).await?, commit_ts, Duration::ZERO)
            }
        };
        call.keep(outcome.answer);
        Ok(v1::ExecuteResponse {
            commit_ts: commit_ts.raw(),
            results: outcome.results,
            failed_check: outcome.failed_check,
            pause_ms: millis(pause),
        })
    }

    /// Retries until the transaction is ordered, queueing for keys that others want as well.
    async fn try_until_ordered(
        &self,
        mut trial: Trial,
        mut precedence: Precedence<'_>,
        items: usize,
        call: &mut Call,
    ) -> Result<(Attempt, Trial)> {
        loop {
            let attempt;
            (attempt, trial) = self.try_once(trial, items, call).await?;
            match attempt {
                Ok(attempt) => return Ok((attempt, trial)),
                Err(error) => {
                    let pause = trial.retry.failed(error, below)?;
                    if trial.retry.needs_precedence() {
                        Box::pin(precedence.take(&trial.operations)).await;
                    }
                    if !pause.is_zero() {
                        call.clock.turn(Stage::Queue);
                        tokio::time::sleep(pause).await;
                        call.clock.turn(Stage::Work);
                    }
                }
            }
        }
    }

    /// Makes one attempt. Its error is returned as a value, because it may lead to a retry.
    ///
    /// # Errors
    /// `Busy`.
    async fn try_once(
        &self,
        mut trial: Trial,
        items: usize,
        call: &mut Call,
    ) -> Result<(Result<Attempt>, Trial)> {
        let mut txn = match trial.begin() {
            Ok(Begun::Running(txn)) => txn,
            Ok(Begun::Known(ts)) => return Ok((Ok(Attempt::Known(ts)), trial)),
            Err(error) => return Ok((Err(error), trial)),
        };
        if txn.may_be_unsettled() {
            let ranges = trial.ranges()?;
            call.clock.turn(Stage::Locks);
            let settled = poll_fn(|cx| txn.poll_settled(&ranges, cx)).await;
            call.clock.turn(Stage::Work);
            settled?;
        }
        let keys = trial.keys_to_lock();
        for (keyspace, key) in &keys {
            let lock =
                |txn: &mut Transaction, cx: &mut Context<'_>| txn.poll_lock(keyspace, key, cx);
            match self.wait_for_locks(call, &mut txn, lock).await {
                Ok(()) => {}
                Err(busy @ Error::Busy { .. }) => return Err(busy),
                Err(error) => return Ok((Err(error), trial)),
            }
        }
        let attempt = if keys.is_empty() && items <= ITEMS_ON_THREAD {
            trial.attempt(txn, &[], &mut call.clock)
        } else {
            let pass = self.host.semaphores.waiting_threads.enter(1)?;
            let attempt;
            (attempt, trial) = self
                .for_client(pass, call, move |interrupt| {
                    txn.set_interrupt(interrupt.clone());
                    trial.interrupt = Some(interrupt);
                    // The call counts all of this as work.
                    let attempt = trial.attempt(txn, &keys, &mut Clock::start(false));
                    if matches!(&attempt, Ok(Attempt::Ordered(_, it, _)) if !it.is_done()) {
                        // The call may have been dropped, and would never do that.
                        trial.db.bring_to_disk();
                    }
                    Ok((attempt, trial))
                })
                .await?;
            attempt
        };
        let Ok(Attempt::Blocked(outcome, txn)) = attempt else { return Ok((attempt, trial)) };
        Ok((self.order_blocked(outcome, txn, call).await, trial))
    }

    /// Orders a transaction once it has the locks on the keys that it writes.
    async fn order_blocked(
        &self,
        outcome: Executed,
        mut txn: Box<Transaction>,
        call: &mut Call,
    ) -> Result<Attempt> {
        loop {
            self.wait_for_locks(call, &mut txn, Transaction::poll_written_locks).await?;
            match txn.try_order()? {
                TryCommit::Pending { commit, pause } => {
                    return Ok(Attempt::Ordered(outcome, commit, pause));
                }
                TryCommit::Blocked(blocked) => txn = blocked,
            }
        }
    }

    /// Returns what a committed transaction saw.
    ///
    /// # Errors
    /// `Server`: the only error that says that the transaction has committed, and allows a retry.
    async fn answer_again(
        &self,
        trial: Trial,
        items: usize,
        commit_ts: Timestamp,
        call: &mut Call,
    ) -> Result<Executed> {
        let outcome = match items > ITEMS_ON_THREAD {
            true => self.run_blocking(call, move || trial.replay(commit_ts)).await,
            false => trial.replay(commit_ts),
        };
        outcome.map_err(|cause| answer_lost(commit_ts, &cause))
    }
}

/// Returns the error of a transaction that has committed, and whose answer cannot be made again.
pub(crate) fn answer_lost(commit_ts: Timestamp, cause: &Error) -> Error {
    let what = format!(
        "the transaction had committed at {commit_ts}, and what it saw cannot be read again: \
         {cause}"
    );
    Error::Server { what }
}

impl Trial {
    /// Begins an attempt.
    fn begin(&mut self) -> Result<Begun> {
        let mut builder = self.builder.clone();
        if let Some(age) = self.retry.age() {
            builder = builder.age(age);
        }
        let txn = match self.id {
            // A transaction that reads nothing can start at the timestamp of its id. An earlier
            // attempt that has committed since then is found as a conflict at the commit.
            Some(id) if self.is_blind => builder.begin_at(id.start.min(self.db.now()))?,
            _ => builder.begin(),
        };
        self.retry.began(txn.read_timestamp().max(self.id.map_or(Timestamp::ZERO, |id| id.start)));
        // Commits under this id until now are found here; later ones are a conflict.
        let id = self.id.filter(|_| !self.is_blind);
        match id.map(|id| self.db.outcome_beside(id, self.anchor.as_ref())).transpose()?.flatten() {
            Some(Outcome::Committed(ts)) => Ok(Begun::Known(ts)),
            Some(Outcome::Aborted) => Err(Error::GivenUp),
            None => Ok(Begun::Running(Box::new(txn))),
        }
    }

    /// Returns what the operations read.
    fn ranges(&self) -> Result<Vec<(Keyspace, KeyRange)>> {
        let (mut ranges, mut keyspace) = (Vec::new(), "");
        for operation in &self.operations {
            if !operation.keyspace.is_empty() {
                keyspace = &operation.keyspace;
            }
            let range = match &operation.action {
                Some(Action::Check(Check { key, .. }) | Action::Get(key)) => KeyRange::point(key),
                Some(Action::Add(add)) => KeyRange::point(&add.key),
                Some(Action::Scan(scan)) => key_range(scan.range.as_ref())?,
                Some(Action::DeleteRange(range)) => key_range(Some(range))?,
                Some(Action::Put(_) | Action::Delete(_)) | None => continue,
            };
            ranges.push((find_keyspace(&self.db, keyspace)?, range));
        }
        Ok(ranges)
    }

    /// Returns the keys that the next attempt has to lock before its steps, in this order. Those of
    /// internal keyspaces, which also conflict, cannot be locked.
    fn keys_to_lock(&self) -> Vec<(Keyspace, Bytes)> {
        let keys = self.retry.keys_to_lock().into_iter().filter_map(|(keyspace, key)| {
            Some((self.db.find_keyspace(keyspace.name.as_deref()?)?, key.clone()))
        });
        keys.collect()
    }

    /// Runs the steps and orders the transaction. `locked` are the keys whose locks it already
    /// holds.
    fn attempt(
        &self,
        mut txn: Box<Transaction>,
        locked: &[(Keyspace, Bytes)],
        clock: &mut Clock,
    ) -> Result<Attempt> {
        clock.turn(Stage::Work);
        for (keyspace, key) in locked {
            txn.get_for_update(keyspace, key)?;
        }
        // The locks may have moved the read timestamp forward.
        if !locked.is_empty() && txn.may_be_unsettled() {
            txn.wait_settled(&self.ranges()?)?;
        }
        // Also behind the commit of an earlier attempt, whose writes the steps would see.
        if let Some(id) = self.id.filter(|_| !locked.is_empty())
            && let Some(Outcome::Committed(ts)) =
                self.db.outcome_beside(id, self.anchor.as_ref())?
        {
            return Ok(Attempt::Known(ts));
        }
        let outcome = self.steps(&mut txn)?;
        if outcome.failed_check.is_some() {
            return Ok(Attempt::Failed(outcome, txn.read_timestamp()));
        }
        if self.operations.iter().any(writes) {
            clock.turn(Stage::Order);
        }
        Ok(match txn.try_order()? {
            TryCommit::Pending { commit, pause } => Attempt::Ordered(outcome, commit, pause),
            TryCommit::Blocked(txn) => Attempt::Blocked(outcome, txn),
        })
    }

    /// Returns what a committed transaction saw.
    fn replay(&self, commit_ts: Timestamp) -> Result<Executed> {
        let mut txn = self.db.transaction().begin_at(commit_ts.prev())?;
        self.steps(&mut txn)
    }

    fn is_in_vain(&self) -> bool {
        self.interrupt.as_ref().is_some_and(Interrupt::is_set)
    }

    fn steps(&self, txn: &mut Transaction) -> Result<Executed> {
        let results = Vec::with_capacity(self.operations.len());
        let answer = Answer::new(&self.semaphore);
        let mut outcome = Executed { results, failed_check: None, answer };
        let mut keyspace: Option<Keyspace> = None;
        for (position, operation) in self.operations.iter().enumerate() {
            let keyspace = match &mut keyspace {
                Some(before) if operation.keyspace.is_empty() => before,
                other => other.insert(find_keyspace(&self.db, &operation.keyspace)?),
            };
            let Some(action) = &operation.action else {
                let what = format!("operation {position} says nothing that this server knows");
                return Err(Error::Invalid(what));
            };
            let result = self.step(txn, keyspace, action, &mut outcome.answer)?;
            let has_failed = matches!(result, Step::Failed(_));
            let (Step::Done(result) | Step::Failed(result)) = result;
            outcome.results.push(result);
            if has_failed {
                outcome.failed_check = Some(position as u32);
                break;
            }
        }
        Ok(outcome)
    }

    fn step(
        &self,
        txn: &mut Transaction,
        keyspace: &Keyspace,
        action: &Action,
        answer: &mut Answer,
    ) -> Result<Step> {
        if self.is_in_vain() {
            return Err(Error::Finished);
        }
        let mut result = v1::OperationResult::default();
        let mut bytes = 0;
        match action {
            Action::Check(v1::Check { key, expected }) => {
                let value = txn.get(keyspace, key)?;
                if value != *expected {
                    answer.add(value.as_ref().map_or(0, Bytes::len))?;
                    result.value = value;
                    return Ok(Step::Failed(result));
                }
            }
            Action::Get(key) => {
                result.value = txn.get(keyspace, key)?;
                bytes = result.value.as_ref().map_or(0, Bytes::len);
            }
            Action::Put(v1::Write { key, value: Some(value) }) => txn.put(keyspace, key, value)?,
            Action::Put(v1::Write { key, value: None }) | Action::Delete(key) => {
                txn.delete(keyspace, key)?;
            }
            Action::Add(v1::Add { key, delta }) => result.sum = txn.add(keyspace, key, *delta)?,
            Action::Scan(v1::ScanStep { range, limit, reverse }) => {
                check_scan_limit(*limit)?;
                let rows = txn.scan(keyspace, key_range(range.as_ref())?);
                let rows = if *reverse { rows.reverse() } else { rows };
                for row in rows.limit(*limit as usize) {
                    if self.is_in_vain() {
                        return Err(Error::Finished);
                    }
                    let (key, value) = row?.into_parts();
                    answer.add(key.len() + value.len())?;
                    result.rows.push(v1::Row { key, value, ..Default::default() });
                }
            }
            Action::DeleteRange(range) => {
                result.count = txn.delete_range(keyspace, key_range(Some(range))?)?;
            }
        }
        answer.add(bytes)?;
        Ok(Step::Done(result))
    }
}

/// Returns a random number below `n`. The standard library seeds its hash maps from the system's
/// entropy.
fn below(n: u64) -> u64 {
    RandomState::new().hash_one(n) % n
}

/// The result of one step.
enum Step {
    Done(v1::OperationResult),
    /// A failed check, with the actual value of the key.
    Failed(v1::OperationResult),
}

/// Returns the size of an operation's keys and values.
fn bytes_of(operation: &v1::Operation) -> usize {
    let of_range = |it: &v1::KeyRange| it.start.len() + it.end.as_ref().map_or(0, Bytes::len);
    match &operation.action {
        Some(Action::Get(key) | Action::Delete(key)) => key.len(),
        Some(Action::Put(Write { key, value }) | Action::Check(Check { key, expected: value })) => {
            key.len() + value.as_ref().map_or(0, Bytes::len)
        }
        Some(Action::Add(add)) => add.key.len(),
        Some(Action::Scan(scan)) => scan.range.as_ref().map_or(0, of_range),
        Some(Action::DeleteRange(range)) => of_range(range),
        None => 0,
    }
}

/// Returns the number of keys or rows that operations may touch. A scan of a hashed keyspace also
/// looks for the first row in each bucket, whatever its limit.
fn items_of(operations: &[v1::Operation], buckets_of: impl Fn(&str) -> Option<u32>) -> usize {
    let mut keyspace = "";
    let items = operations.iter().map(|operation| {
        if !operation.keyspace.is_empty() {
            keyspace = &operation.keyspace;
        }
        match &operation.action {
            Some(Action::Scan(scan)) => {
                scan.limit as usize + buckets_of(keyspace).unwrap_or(0) as usize
            }
            Some(Action::DeleteRange(_)) => usize::MAX,
            _ => 1,
        }
    });
    items.fold(0, usize::saturating_add)
}

/// Returns true if an operation writes without reading.
pub(crate) fn is_blind(operation: &v1::Operation) -> bool {
    matches!(operation.action, Some(Action::Put(_) | Action::Delete(_)))
}

fn writes(operation: &v1::Operation) -> bool {
    match operation.action {
        None | Some(Action::Check(_) | Action::Get(_) | Action::Scan(_)) => false,
        Some(Action::Put(_) | Action::Delete(_) | Action::Add(_) | Action::DeleteRange(_)) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A batch of 1,024 such scans kept a thread from its connections for seconds.
    #[test]
    fn a_scan_counts_for_each_bucket() {
        let scan = |keyspace: &str| {
            let action = Action::Scan(v1::ScanStep { limit: 1, ..Default::default() });
            v1::Operation { keyspace: keyspace.into(), action: Some(action) }
        };
        let operations = ["ordered", "", "hashed", ""].map(scan);
        assert_eq!(items_of(&operations, |name| (name == "hashed").then_some(64)), 4 + 2 * 64);
    }
}
