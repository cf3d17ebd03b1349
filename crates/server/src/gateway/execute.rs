//! Operations that touch several shards, in one round trip of the client.
//!
//! ```text
//!   a timestamp ──► the steps, one after the other: reads at it, writes kept here ──► commit in
//!                                                                                     all shards
//! ```
//!
//! A conflict ends the transaction: its client tries again under another name. Then the keys are
//! locked first, or one that others write all the time would make it lose for ever. For its
//! ranges it gets [`Precedence`].
//!
//! # Invariants
//! * The memory for the answer is reserved before the commit. What fails afterwards is no refusal:
//!   the answer to a repeated request is made again then, and may have to be asked for once more.

mod scan;

use std::collections::HashMap;

use base::{KeyRange, KeyspaceId, Timestamp};
use bytes::Bytes;
use futures_util::StreamExt;
use holm::{Error, KeyspaceName};
use node::WideCommit;
use prost::Message;
use protocol::anchor::{of_operations, to_wire};
use protocol::error::{from_status, to_status};
use protocol::v1::database_server::Database;
use protocol::v1::operation::Action;
use protocol::{check_items, check_scan_limit, v1};
use tonic::{Code, Response, Status};
use transaction::check::{add_to_counter, check_label};
use transaction::{Direction, ReadSet, WriteSet};

use self::scan::{Row, StepScan, Written};
use super::calls::{not_reserved, range_of};
use super::held::{Held, Which};
use super::map::Touched;
use super::several::{engine_key, keys_of, label, too_wide};
use super::{Gateway, Head, Shard};
use crate::admission::Permit;
use crate::observe::Operation;
use crate::precedence::Precedence;
use crate::service::{
    ANSWER_BYTES_MAX, Answer, Answered, Call, Needs, answer_lost, is_blind, txn_id as named,
};

/// Number of steps whose keys are read together, so that not each costs a round between nodes.
const STEPS_AHEAD: usize = 256;

/// Number of steps and rows after which other calls get the thread. Reads of shards that this node
/// leads wait for nothing.
const TURN_ITEMS: u64 = 256;

/// As how many of those a scan counts by itself, since it may look into many shards and buckets.
const SCAN_ITEMS: u64 = 32;

/// Larger values are kept only while memory is spare, because the answer needs some for them, too.
const BYTES_AHEAD_MAX: usize = 1 << 20;

/// Fewer keys are read one by one: single reads share a stream between the nodes, which is cheaper.
const READS_AHEAD_MIN: usize = 8;

/// The state of the steps.
struct Steps<'g> {
    gateway: &'g Gateway,
    head: Head,
    read_ts: Timestamp,
    reads: ReadSet,
    writes: WriteSet,
    /// `None` if no step scans.
    written: Option<Written>,
    answer: Answer,
    /// The memory reserved for rows that are not in the answer.
    rooms: Vec<Permit>,
    /// The values that the next steps read, by the engine's keys, and their memory.
    ahead: Option<(HashMap<Bytes, Option<Bytes>>, Permit)>,
}

/// The results of the steps, and the position of a failed check.
struct Executed {
    results: Vec<v1::OperationResult>,
    failed_check: Option<u32>,
    answer: Answer,
}

impl Executed {
    /// Returns the answer with these results, whose memory stays reserved for the call.
    fn answer(self, ts: Timestamp, call: &mut Call) -> Response<v1::ExecuteResponse> {
        let Executed { results, failed_check, answer } = self;
        call.keep(answer);
        Response::new(v1::ExecuteResponse {
            commit_ts: ts.raw(),
            results,
            failed_check,
            pause_ms: 0,
        })
    }
}

impl Gateway {
    /// Returns the shards that operations may touch.
    pub(super) async fn touched_by(&self, operations: &[v1::Operation]) -> Answered<Vec<&Shard>> {
        // The steps check their bounds: behind a check that fails, none is wrong.
        let keys = |range: Option<&v1::KeyRange>| {
            let v1::KeyRange { start, end } = range.cloned().unwrap_or_default();
            KeyRange { start, end }
        };
        let mut touched = Touched::new(&self.map);
        let mut keyspace = None;
        for operation in operations {
            not_reserved(&operation.keyspace)?;
            let id = match keyspace {
                Some(last) if operation.keyspace.is_empty() => last,
                _ => self.keyspace(&operation.keyspace).await?,
            };
            keyspace = Some(id);
            match &operation.action {
                Some(Action::Get(key) | Action::Delete(key)) => touched.key(id, key)?,
                Some(Action::Check(check)) => touched.key(id, &check.key)?,
                Some(Action::Put(write)) => touched.key(id, &write.key)?,
                Some(Action::Add(add)) => touched.key(id, &add.key)?,
                Some(Action::Scan(scan)) => touched.range(id, &keys(scan.range.as_ref()))?,
                Some(Action::DeleteRange(range)) => touched.range(id, &keys(Some(range)))?,
                None => {}
            }
        }
        // The record lies beside this key, even if it begins an empty range.
        if let Some((keyspace, key)) = of_operations(operations) {
            touched.key(self.keyspace(keyspace).await?, key)?;
        }
        touched.all()
    }

    /// Runs operations that touch these shards.
    pub(super) async fn execute_in(
        &self,
        shards: &[&Shard],
        head: &Head,
        asked: v1::ExecuteRequest,
    ) -> Answered<Response<v1::ExecuteResponse>> {
        let (asked, mut call) = self.admit(head, Operation::Execute, Needs::New, asked)?;
        call.label.clone_from(&asked.label);
        call.items = asked.operations.len() as u64;
        call.note_operations(&asked.operations);
        let answer = self.execute_admitted(shards, head, asked, &mut call).await;
        call.end_with(answer)
    }

    async fn execute_admitted(
        &self,
        shards: &[&Shard],
        head: &Head,
        asked: v1::ExecuteRequest,
        call: &mut Call,
    ) -> Answered<Response<v1::ExecuteResponse>> {
        check_items("operations", asked.operations.len()).map_err(|error| to_status(&error))?;
        let written = of_operations(&asked.operations);
        let writes_any = written.is_some();
        let anchor = self.anchor(asked.id.as_ref(), asked.anchored, written).await?;
        // A scan may end in the first of its shards.
        let is_scan = |it: &v1::Operation| matches!(it.action, Some(Action::Scan(_)));
        let touches_all = writes_any && !asked.operations.iter().any(is_scan);
        if touches_all {
            self.check_ways(shards)?;
        }
        if let Some(refusal) = too_wide(shards.len()).filter(|_| touches_all) {
            return self.refuse(head, &asked, refusal, call).await;
        }
        let mut precedence = Precedence::new(&self.host, asked.precedence);
        match asked.precedence.is_some() && writes_any {
            true => Box::pin(precedence.take(&asked.operations)).await,
            false => call.give_way(&self.host, &asked).await.map_err(|error| to_status(&error))?,
        }
        // Before the reads, which would be outdated by the holders. After a deadlock it goes on
        // without locks: operations do not end with one.
        let mut held = Held::new(self, asked.id, &asked.label, false);
        let has_reads = !asked.operations.iter().all(is_blind);
        let may_have_lost = !asked.is_first && has_reads && asked.id.is_some() && writes_any;
        let keys = || (self.named_keys(&asked.operations, may_have_lost), asked.encoded_len());
        let which = if may_have_lost { Which::All } else { Which::Held };
        held.lock(which, shards, head, keys).await?;
        // With shards that have changed during a wait it would fail, and lose its place in line.
        let newer = held.newer_gateway();
        let (gateway, shards) = match &newer {
            Some(newer) => (&**newer, &newer.touched_by(&asked.operations).await?[..]),
            None => (self, shards),
        };
        let read_ts = match asked.id.filter(|_| !has_reads) {
            // The shard with its record asks for the time.
            Some(id) => Timestamp::from_raw(id.start),
            None => gateway.now(head).await?,
        };
        let (executed, reads, writes) = match gateway.steps(head, &asked.operations, read_ts).await
        {
            Ok(done) if !done.2.is_empty() && done.0.failed_check.is_none() => done,
            // If it has committed before, it may have met its own writes.
            ended => {
                return match gateway.committed_before(head, &asked).await? {
                    Some(ts) => gateway.answer_again(head, &asked.operations, ts, call).await,
                    None => Ok(ended?.0.answer(read_ts, call)),
                };
            }
        };
        if !touches_all || newer.is_some() {
            let touched = gateway.shards_with(&reads, &writes, anchor.as_ref())?;
            if let Some(refusal) = too_wide(touched.len()) {
                drop(executed);
                return gateway.refuse(head, &asked, refusal, call).await;
            }
            gateway.check_ways(&touched)?;
        }
        check_label(Some(&asked.label)).map_err(|error| to_status(&error))?;
        let id = named(asked.id).map_err(|error| to_status(&error))?;
        let is_range = |it: &v1::Operation| matches!(it.action, Some(Action::DeleteRange(_)));
        if asked.operations.iter().any(is_range) {
            held.lock(Which::Held, shards, head, || keys_of(&reads, &writes)).await?;
        }
        let commit = WideCommit {
            id,
            read_ts,
            // Its timestamp was asked for during this call.
            after: Timestamp::ZERO,
            is_blind: reads.is_empty(),
            is_first: asked.is_first,
            label: label(asked.label),
            anchor: anchor.clone(),
            reads,
            writes,
        };
        let pause_ms = gateway.pause_ms(&commit.writes);
        let ts = match gateway.drive(commit, shards).await? {
            Ok(ts) => ts,
            Err(failed) => {
                let status = failed.status();
                if status.code() == Code::Aborted {
                    precedence.keep();
                }
                return Err(status);
            }
        };
        drop((held, precedence));
        // An earlier attempt may be the one that has committed, even later, and have read more.
        let has_result = |it: &v1::Operation| {
            !matches!(it.action, Some(Action::Put(_) | Action::Delete(_) | Action::Check(_)))
        };
        let is_unsure = !asked.is_first && asked.operations.iter().any(has_result);
        let mut answer = if ts <= read_ts || is_unsure {
            drop(executed);
            gateway.answer_again(head, &asked.operations, ts, call).await?
        } else {
            executed.answer(ts, call)
        };
        answer.get_mut().pause_ms = pause_ms;
        Ok(gateway.point_to(anchor, answer))
    }

    /// Refuses operations, unless an earlier attempt has committed them.
    async fn refuse(
        &self,
        head: &Head,
        asked: &v1::ExecuteRequest,
        refusal: Status,
        call: &mut Call,
    ) -> Answered<Response<v1::ExecuteResponse>> {
        let ts = self.committed_before(head, asked).await?.ok_or(refusal)?;
        self.answer_again(head, &asked.operations, ts, call).await
    }

    /// Returns the engine's keys that operations write, or also read, but for those of ranges.
    fn named_keys(&self, operations: &[v1::Operation], with_read: bool) -> Vec<Bytes> {
        let mut keyspace = None;
        let keys = operations.iter().filter_map(|operation| {
            if !operation.keyspace.is_empty() {
                keyspace = self.names.find(&operation.keyspace);
            }
            match operation.action.as_ref()? {
                Action::Put(v1::Write { key, .. })
                | Action::Add(v1::Add { key, .. })
                | Action::Delete(key) => Some(keyspace?.encode(key).into()),
                Action::Get(key) | Action::Check(v1::Check { key, .. }) if with_read => {
                    Some(keyspace?.encode(key).into())
                }
                _ => None,
            }
        });
        keys.collect()
    }

    /// Answers with what a committed transaction saw: the state just before its commit.
    async fn answer_again(
        &self,
        head: &Head,
        operations: &[v1::Operation],
        ts: Timestamp,
        call: &mut Call,
    ) -> Answered<Response<v1::ExecuteResponse>> {
        match self.steps(head, operations, ts.prev()).await {
            Ok((executed, ..)) => Ok(Executed { failed_check: None, ..executed }.answer(ts, call)),
            Err(status) => Err(has_committed(&status, ts)),
        }
    }

    /// Returns when an earlier attempt of these operations has committed, if one has.
    async fn committed_before(
        &self,
        head: &Head,
        asked: &v1::ExecuteRequest,
    ) -> Answered<Option<Timestamp>> {
        let written = of_operations(&asked.operations);
        let (Some(id), Some(written)) = (asked.id, written) else { return Ok(None) };
        let asked = v1::TransactionStatusRequest {
            id: Some(id),
            anchor: asked.anchored.then(|| to_wire(written)),
            ..Default::default()
        };
        let ended = self.transaction_status(head.with(asked)).await?.into_inner();
        Ok(Some(Timestamp::from_raw(ended.commit_ts)).filter(|ts| *ts > Timestamp::ZERO))
    }

    /// Runs the operations on the state at a timestamp. Returns also what they have read and
    /// written.
    async fn steps(
        &self,
        head: &Head,
        operations: &[v1::Operation],
        read_ts: Timestamp,
    ) -> Answered<(Executed, ReadSet, WriteSet)> {
        let (reads, writes) = (ReadSet::default(), WriteSet::default());
        let mut steps = Steps {
            gateway: self,
            head: head.clone(),
            read_ts,
            reads,
            writes,
            written: operations
                .iter()
                .filter_map(|it| it.action.as_ref())
                .any(scans)
                .then(Written::default),
            answer: Answer::new(&self.host.semaphores.response_bytes),
            rooms: Vec::new(),
            ahead: None,
        };
        let (mut results, mut failed_check) = (Vec::with_capacity(operations.len()), None);
        let (mut keyspace, mut items) = ("", 0);
        for (position, operation) in operations.iter().enumerate() {
            if !operation.keyspace.is_empty() {
                keyspace = &operation.keyspace;
            }
            if position.is_multiple_of(STEPS_AHEAD) {
                let next = &operations[position..operations.len().min(position + STEPS_AHEAD)];
                steps.ahead = None;
                steps.ahead = steps.read_ahead(keyspace, next).await;
            }
            let Some(action) = &operation.action else {
                let what = format!("operation {position} says nothing that this server knows");
                return Err(to_status(&Error::Invalid(what)));
            };
            if items >= TURN_ITEMS {
                items = 0;
                tokio::task::yield_now().await;
            }
            let (result, has_failed) = steps.step(keyspace, action).await?;
            items += if scans(action) {
                SCAN_ITEMS + result.rows.len() as u64 + result.count
            } else {
                1
            };
            results.push(result);
            if has_failed {
                failed_check = Some(position as u32);
                break;
            }
        }
        let Steps { reads, writes, answer, .. } = steps;
        Ok((Executed { results, failed_check, answer }, reads, writes))
    }
}

fn scans(action: &Action) -> bool {
    matches!(action, Action::Scan(_) | Action::DeleteRange(_))
}

/// Returns the status of a transaction that has committed, and whose answer could not be made.
fn has_committed(status: &Status, ts: Timestamp) -> Status {
    let cause = from_status(status, "");
    match cause {
        // The client asks again, as after a lost answer.
        Error::Busy { .. } | Error::Unreachable { .. } => {
            let cause = status.message();
            Status::unavailable(format!("committed at {ts}, ask again for the answer: {cause}"))
        }
        cause => to_status(&answer_lost(ts, &cause)),
    }
}

impl Steps<'_> {
    /// Reads the keys of some steps in one call. If that fails, each step reads its own and reports
    /// the error: a check may end them before.
    async fn read_ahead<'o>(
        &self,
        mut keyspace: &'o str,
        operations: &'o [v1::Operation],
    ) -> Option<(HashMap<Bytes, Option<Bytes>>, Permit)> {
        let (mut sets, mut engine_keys) = (Vec::<v1::Keys>::new(), Vec::new());
        for operation in operations {
            if !operation.keyspace.is_empty() {
                keyspace = &operation.keyspace;
            }
            let Some(
                Action::Get(key)
                | Action::Check(v1::Check { key, .. })
                | Action::Add(v1::Add { key, .. }),
            ) = &operation.action
            else {
                continue;
            };
            engine_keys.push(self.gateway.names.find(keyspace)?.encode(key).into());
            match sets.last_mut().filter(|set| set.keyspace == keyspace) {
                Some(set) => set.keys.push(key.clone()),
                None => sets.push(v1::Keys { keyspace: keyspace.into(), keys: vec![key.clone()] }),
            }
        }
        if engine_keys.len() < READS_AHEAD_MIN {
            return None;
        }
        let asked = v1::BatchGetRequest { route: None, keys: sets, read_ts: self.read_ts.raw() };
        let values = self.gateway.batch_get(self.head.with(asked)).await.ok()?.into_inner().values;
        let bytes = values.iter().filter_map(|it| it.value.as_ref()).map(Bytes::len).sum();
        let memory = &self.gateway.host.semaphores.response_bytes;
        let room = match bytes {
            ..=BYTES_AHEAD_MAX => memory.enter(bytes).ok()?,
            _ => memory.enter_if_spare(bytes)?,
        };
        Some((engine_keys.into_iter().zip(values.into_iter().map(|it| it.value)).collect(), room))
    }

    /// Returns the result of a step, and whether it is a failed check.
    async fn step(
        &mut self,
        keyspace: &str,
        action: &Action,
    ) -> Answered<(v1::OperationResult, bool)> {
        let id = self.gateway.keyspace(keyspace).await?;
        let mut result = v1::OperationResult::default();
        let mut bytes = 0;
        match action {
            Action::Check(v1::Check { key, expected }) => {
                let value = self.get(keyspace, id, key).await?;
                if value != *expected {
                    self.add(value.as_ref().map_or(0, Bytes::len))?;
                    result.value = value;
                    return Ok((result, true));
                }
            }
            Action::Get(key) => {
                result.value = self.get(keyspace, id, key).await?;
                bytes = result.value.as_ref().map_or(0, Bytes::len);
            }
            Action::Put(v1::Write { key, value }) => self.write(id, key, value.clone())?,
            Action::Delete(key) => self.write(id, key, None)?,
            Action::Add(v1::Add { key, delta }) => {
                let old = self.get(keyspace, id, key).await?;
                let sum = add_to_counter(old.as_deref(), *delta).map_err(|what| {
                    let name = KeyspaceName { id, name: Some(keyspace.into()) };
                    to_status(&Error::WrongValue { keyspace: name, key: key.clone(), what })
                })?;
                self.write(id, key, Some(sum.to_string().into()))?;
                result.sum = sum;
            }
            Action::Scan(v1::ScanStep { range, limit, reverse }) => {
                check_scan_limit(*limit).map_err(|error| to_status(&error))?;
                let range = range_of(range.as_ref())?;
                let others = self.rooms.len();
                let rows =
                    self.rows(keyspace, id, range, (*reverse, false), *limit as usize).await?;
                rows.iter().try_for_each(|(key, value)| self.add(key.len() + value.len()))?;
                self.rooms.truncate(others);
                result.rows = rows
                    .into_iter()
                    .map(|(key, value)| v1::Row { key, value, ..Default::default() })
                    .collect();
            }
            Action::DeleteRange(range) => {
                let range = range_of(Some(range))?;
                let rows = self.rows(keyspace, id, range, (false, true), usize::MAX).await?;
                result.count = rows.len() as u64;
                rows.iter().try_for_each(|(key, _)| self.write(id, key, None))?;
            }
        }
        self.add(bytes)?;
        Ok((result, false))
    }

    fn written(&mut self) -> &mut Written {
        self.written.as_mut().expect("it is kept for a batch that scans")
    }

    /// Reserves memory for a part of the answer.
    fn add(&mut self, bytes: usize) -> Answered<()> {
        self.answer.add(bytes).map_err(|error| to_status(&error))
    }

    fn write(&mut self, id: KeyspaceId, key: &[u8], value: Option<Bytes>) -> Answered<()> {
        if let Some(written) = &mut self.written {
            written.note(id, key, value.as_ref());
        }
        let key = engine_key(id, key, value.as_ref())?;
        self.writes.write(key, value).map_err(|error| to_status(&error))
    }

    async fn get(
        &mut self,
        keyspace: &str,
        id: KeyspaceId,
        key: &Bytes,
    ) -> Answered<Option<Bytes>> {
        let engine_key = engine_key(id, key, None)?;
        if let Some(own) = self.writes.get(&engine_key) {
            return Ok(own.clone());
        }
        if let Some(value) = self.ahead.as_ref().and_then(|(values, _)| values.get(&engine_key)) {
            let value = value.clone();
            self.reads.add_point(engine_key);
            return Ok(value);
        }
        let asked = v1::GetRequest {
            keyspace: keyspace.to_string(),
            key: key.clone(),
            read_ts: self.read_ts.raw(),
            ..Default::default()
        };
        let found = self.gateway.get(self.head.with(asked)).await?.into_inner();
        self.reads.add_point(engine_key);
        Ok(found.value)
    }

    /// Returns the first rows of a range, with the writes of earlier steps.
    async fn rows(
        &mut self,
        keyspace: &str,
        id: KeyspaceId,
        range: KeyRange,
        (reverse, keys_only): (bool, bool),
        limit: usize,
    ) -> Answered<Vec<Row>> {
        let direction = if reverse { Direction::Reverse } else { Direction::Forward };
        let mut scan = StepScan::new(id, range, (direction, limit), self.written());
        let mut bytes = 0;
        // More would be refused as "busy", and sent again. These are enough to be too large.
        while bytes <= ANSWER_BYTES_MAX
            && let Some((KeyRange { start, end }, page)) = scan.next_page()
        {
            let asked = v1::ScanRequest {
                keyspace: keyspace.to_string(),
                range: Some(v1::KeyRange { start, end }),
                read_ts: self.read_ts.raw(),
                reverse,
                limit: if page == usize::MAX { 0 } else { page as u64 },
                keys_only,
                ..Default::default()
            };
            let mut batches = self.gateway.scan(self.head.with(asked)).await?.into_inner();
            let (mut rows, mut count, mut last) = (Vec::new(), 0, None);
            while last.is_none()
                && let Some(mut batch) = batches.next().await.transpose()?
            {
                count += batch.rows.len();
                let reached = batch.rows.last().map(|row| row.key.clone());
                let writes = &self.writes;
                batch
                    .rows
                    .retain(|row| writes.is_empty() || !writes.contains(&id.encode(&row.key)));
                let more = batch.rows.iter().map(|row| row.key.len() + row.value.len()).sum();
                let room = self.gateway.host.semaphores.response_bytes.enter(more);
                self.rooms.push(room.map_err(|error| to_status(&error))?);
                bytes += more;
                rows.extend(batch.rows.into_iter().map(|row| (row.key, row.value)));
                let has_enough = count >= page || rows.len() >= scan.wanted();
                last = reached.filter(|_| has_enough || bytes > ANSWER_BYTES_MAX);
            }
            scan.add_page(rows, last.as_ref(), self.written());
        }
        let (rows, read) = scan.end();
        self.reads.add_scanned(id, &read);
        Ok(rows)
    }
}
