//! Commits in several shards. The nodes drive them among themselves ([`node::WideCommit`]).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use base::limits::{KEY_BYTES_MAX, TRANSACTION_SHARDS_MAX};
use base::{KeyRange, KeyspaceId, Timestamp};
use bytes::Bytes;
use futures_util::TryStreamExt;
use holm::{Conflict, Error, TxnId};
use node::{Awaited, WideCommit, WideOutcome};
use protocol::anchor::of_writes;
use protocol::error::{in_shard, to_status};
use protocol::v1;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::{Response, Status};
use transaction::check::{check_key, check_label, check_value};
use transaction::{ReadSet, WriteSet};

use super::calls::range_of;
use super::held::{Held, Which};
use super::locks::Unanswered;
use super::map::{Touched, several_shards};
use super::one::anchor_of;
use super::{Gateway, Head, Shard};
use crate::identity::Asks;
use crate::observe::Operation;
use crate::route::no_leader;
use crate::service::{Answered, Call, Needs, Place, has_read, millis, moved, txn_id as named};

/// Stands for several shards: no shard has this number.
const SEVERAL: Place = Place { shard: 0, epoch: 0 };

/// Time after which it is looked up what a commit waits for: a little before others give it up.
const SLOW: Duration = Duration::from_millis(200);

/// Time in which a shard has to show that it has a leader, while some shard has none.
const ANSWER_TIME: Duration = Duration::from_secs(2);

/// Why a transaction will never commit.
pub(super) struct Failed {
    pub(super) error: Error,
    /// The shard of its conflict; 0 if there is none.
    shard: u64,
}

impl Failed {
    /// Ends the call with the error.
    pub(super) fn status(&self) -> Status {
        in_shard(to_status(&self.error), self.shard)
    }
}

/// Says why a commit was not done in time, from the shard that it has waited for.
fn not_done(awaited: Option<(&Shard, bool)>) -> String {
    let what = match awaited {
        Some((Shard { place, leader, .. }, true)) => {
            format!("shard {} at node {leader} is overloaded or has a full disk", place.shard)
        }
        Some((shard, false)) => format!("shard {} does not answer", shard.place.shard),
        None => "a shard has no leader, is overloaded or has a full disk".to_string(),
    };
    format!("{what}: ask again, and see `holm cluster shards`")
}

/// Tests have few shards.
const SHARDS_MAX: usize = if cfg!(test) { 3 } else { TRANSACTION_SHARDS_MAX };

/// Returns the refusal of a transaction that writes, if it touches too many shards.
pub(super) fn too_wide(shards: usize) -> Option<Status> {
    (shards > SHARDS_MAX).then(|| {
        to_status(&Error::Invalid(format!(
            "the transaction touches {shards} shards, {SHARDS_MAX} are allowed if it writes: \
             read the range in a snapshot, or go through it in several transactions"
        )))
    })
}

/// Returns the engine's keys that a transaction writes, and its memory in bytes.
pub(super) fn keys_of(reads: &ReadSet, writes: &WriteSet) -> (Vec<Bytes>, usize) {
    let keys = writes.entries().map(|(key, _)| key.clone()).collect();
    (keys, reads.memory_bytes() + writes.memory_bytes())
}

impl Gateway {
    /// Has a call pass the checks that every call passes.
    pub(super) fn admit<M: Asks>(
        &self,
        head: &Head,
        operation: Operation,
        needs: Needs,
        message: M,
    ) -> Answered<(M, Call)> {
        Call::admit(&self.host, SEVERAL, operation, needs, head.with(message))
    }

    /// Returns the key beside which the outcome of a transaction is recorded; `None` if that is in
    /// the first shard. `written` is the first key that it writes.
    pub(super) async fn anchor(
        &self,
        id: Option<&v1::TxnId>,
        is_anchored: bool,
        written: Option<(&str, &Bytes)>,
    ) -> Answered<Option<Bytes>> {
        match written.filter(|_| self.is_anchored(id, is_anchored)) {
            Some((keyspace, key)) => Ok(Some(self.keyspace(keyspace).await?.encode(key).into())),
            None => Ok(None),
        }
    }

    /// Commits a transaction that touches these shards.
    pub(super) async fn commit_in(
        &self,
        shards: &[&Shard],
        head: &Head,
        asked: v1::CommitRequest,
    ) -> Answered<Response<v1::CommitResponse>> {
        let (asked, mut call) = self.admit(head, Operation::Commit, Needs::Old, asked)?;
        call.label.clone_from(&asked.label);
        let unanswered = Unanswered::new(self, asked.id);
        let answer = self.commit_admitted(shards, head, asked, &mut call).await;
        unanswered.end();
        call.end_with(answer)
    }

    /// Commits a transaction that has only read, in these shards: at its read timestamp.
    pub(super) async fn commit_reads(
        &self,
        shards: &[&Shard],
        head: &Head,
        asked: v1::CommitRequest,
    ) -> Answered<Response<v1::CommitResponse>> {
        let (asked, call) = self.admit(head, Operation::Commit, Needs::Old, asked)?;
        let answer = async {
            let id = named(asked.id).map_err(|error| to_status(&error))?;
            has_read(&asked).map_err(|error| to_status(&error))?;
            if asked.has_locks {
                // Other nodes may have taken them.
                self.note_locks(asked.id);
            }
            let (asked, newest) = (Timestamp::from_raw(asked.read_ts), self.now(head).await?);
            if asked > newest {
                return Err(to_status(&Error::InTheFuture { asked, newest }));
            }
            self.release_in(shards.iter().copied(), id);
            Ok(Response::new(v1::CommitResponse { commit_ts: asked.raw(), pause_ms: 0 }))
        };
        call.end_with(answer.await)
    }

    async fn commit_admitted(
        &self,
        shards: &[&Shard],
        head: &Head,
        asked: v1::CommitRequest,
        call: &mut Call,
    ) -> Answered<Response<v1::CommitResponse>> {
        named(asked.id).map_err(|error| to_status(&error))?;
        self.check_ways(shards)?;
        let anchor = self.anchor(asked.id.as_ref(), asked.anchored, of_writes(&asked.writes));
        let anchor = anchor.await?;
        if asked.has_locks {
            // Other nodes may have taken them.
            self.note_locks(asked.id);
        } else {
            call.give_way(&self.host, &asked).await.map_err(|error| to_status(&error))?;
        }
        let (id, named_anchor) = (asked.id, anchor_of(&asked));
        if let Some(refusal) = too_wide(shards.len()) {
            // An earlier attempt may have committed, before some of these shards were split.
            return self.settle(head, id, named_anchor).await?.ok_or(refusal);
        }
        let mut held = Held::new(self, id, &asked.label, asked.has_locks);
        let commit = self.gather(asked, anchor.clone(), call).await?;
        let written = || keys_of(&commit.reads, &commit.writes);
        if let Some(deadlock) = held.lock(Which::Held, shards, head, written).await? {
            // An earlier request may have committed it, or be about to.
            return self.settle(head, id, named_anchor).await?.ok_or(deadlock);
        }
        self.date_in_several(shards, &commit).await?;
        let pause_ms = self.pause_ms(&commit.writes);
        match self.drive(commit, shards).await? {
            Ok(ts) => {
                let answer = v1::CommitResponse { commit_ts: ts.raw(), pause_ms };
                Ok(self.point_to(anchor, Response::new(answer)))
            }
            Err(failed) => Err(failed.status()),
        }
    }

    /// Returns how long the client of a commit is to pause. This node's storage stands for that of
    /// the others.
    pub(super) fn pause_ms(&self, writes: &WriteSet) -> u32 {
        millis(self.node.write_delay(writes.memory_bytes()))
    }

    /// Says in an answer who leads the shard with an anchor. That node drives such a transaction
    /// with three messages less.
    pub(super) fn point_to<A>(
        &self,
        anchor: Option<Bytes>,
        mut answer: Response<A>,
    ) -> Response<A> {
        if let Some(Ok(shard)) = anchor.map(|anchor| self.find(&anchor)) {
            shard.tell_leader(&mut answer);
        }
        answer
    }

    /// Has the nodes commit a transaction. Returns its timestamp, or why it never will commit.
    ///
    /// # Errors
    /// A status after which the client asks again, or for the outcome.
    pub(super) async fn drive(
        &self,
        commit: WideCommit,
        shards: &[&Shard],
    ) -> Answered<Result<Timestamp, Failed>> {
        if self.node.knows_no_version() {
            return Err(no_leader("this node has just joined: ask again".into()));
        }
        if !self.node.commits_widely() {
            return Err(several_shards(shards));
        }
        let bytes = commit.reads.memory_bytes() + commit.writes.memory_bytes();
        let room = self.host.semaphores.enter_transaction(bytes);
        let room = room.map_err(|error| to_status(&error))?;
        if self.node.misses_a_shard() {
            Box::pin(self.check_all_answer(&commit)).await?;
        }
        let keys: Vec<KeyRange> = shards.iter().map(|shard| shard.keys.clone()).collect();
        let ((tell, mut told), id) = (oneshot::channel(), commit.id);
        self.node.commit_widely(commit, &keys, move |outcome| {
            // The caller may have stopped waiting, while the commit kept its memory.
            drop(room);
            _ = tell.send(outcome);
        });
        let mut awaited = None;
        let outcome = loop {
            match timeout(SLOW, &mut told).await {
                Ok(outcome) => break outcome.unwrap_or(WideOutcome::Unknown),
                Err(_) => {
                    self.map.doubt_ways(shards);
                    awaited = self.awaited_by(id).await.or(awaited);
                }
            }
        };
        if !matches!(outcome, WideOutcome::NotDone) {
            self.release_in(shards.iter().copied(), id);
        }
        match outcome {
            WideOutcome::Committed(ts) => {
                // A shard counts those that have no other part.
                self.host.counts.commits.fetch_add((shards.len() > 1).into(), Ordering::Relaxed);
                Ok(Ok(ts))
            }
            WideOutcome::Failed(error) => {
                let is_conflict = error.as_conflict().is_some();
                self.host.counts.conflicts.fetch_add(is_conflict.into(), Ordering::Relaxed);
                let shard = error.as_conflict().and_then(|conflict| match conflict {
                    Conflict { winner_ts, read_ts, .. } if winner_ts == read_ts => {
                        awaited.map(|(shard, _)| shard)
                    }
                    Conflict { keyspace, key, .. } => self.find(&keyspace.id.encode(key)).ok(),
                });
                let shard = shard.map_or(0, |shard| shard.place.shard);
                Ok(Err(Failed { error: error.with_names(|id| self.names.name_of(id)), shard }))
            }
            WideOutcome::NotDone => Err(no_leader(not_done(awaited))),
            WideOutcome::Unknown if awaited.is_none() => Err(moved()),
            // Without details, since it may commit yet.
            WideOutcome::Unknown => Err(Status::unavailable(not_done(awaited))),
        }
    }

    /// Refuses a commit unless each of its shards answers now. What the others promised would block
    /// their keys and watches until a stopped one is back.
    async fn check_all_answer(&self, commit: &WideCommit) -> Answered<()> {
        // The time comes from the first shard, so that need not be asked again.
        let now = self.now(&Head::default()).await?;
        let shards = self.shards_with(&commit.reads, &commit.writes, commit.anchor.as_ref())?;
        let others = shards.into_iter().filter(|shard| shard.place.shard != node::FIRST_SHARD);
        let asked = others.map(|shard| async move {
            match timeout(ANSWER_TIME, self.pass(shard, now)).await {
                Ok(Ok(())) => Ok(()),
                _ => Err(no_leader(not_done(Some((shard, false))))),
            }
        });
        super::in_turns(asked).try_collect().await
    }

    /// Returns the shards with the reads, the writes and the anchor of a transaction.
    pub(super) fn shards_with(
        &self,
        reads: &ReadSet,
        writes: &WriteSet,
        anchor: Option<&Bytes>,
    ) -> Answered<Vec<&Shard>> {
        let mut touched = Touched::new(&self.map);
        for key in reads.points() {
            touched.engine_key(key)?;
        }
        for key in writes.entries().map(|(key, _)| key).chain(anchor) {
            touched.engine_key(key)?;
        }
        for range in reads.ranges() {
            touched.engine_range(range)?;
        }
        touched.all()
    }

    /// Returns a shard whose answer is missing for a commit, and whether that says it is busy.
    async fn awaited_by(&self, id: TxnId) -> Option<(&Shard, bool)> {
        let (tell, told) = oneshot::channel();
        self.node.awaited_by(id, move |awaited| _ = tell.send(awaited));
        let Awaited { key, is_busy } = told.await.ok()??;
        Some((self.find(&key).ok()?, is_busy))
    }

    /// Builds the transaction from a client's request.
    async fn gather(
        &self,
        asked: v1::CommitRequest,
        anchor: Option<Bytes>,
        call: &mut Call,
    ) -> Answered<WideCommit> {
        let id = txn_id(asked.id);
        let has_read = has_read(&asked).map_err(|error| to_status(&error))?;
        check_label(Some(&asked.label)).map_err(|error| to_status(&error))?;
        let mut commit = WideCommit {
            id,
            read_ts: if has_read { Timestamp::from_raw(asked.read_ts) } else { id.start },
            after: Timestamp::from_raw(asked.after_ts),
            is_blind: !has_read,
            is_first: asked.is_first,
            label: label(asked.label),
            anchor,
            ..WideCommit::default()
        };
        for v1::ReadSet { keyspace, keys, ranges } in asked.reads {
            let id = self.keyspace(&keyspace).await?;
            // A longer key cannot change, and would go through the logs of the shards.
            let keys = keys.iter().filter(|key| key.len() <= KEY_BYTES_MAX);
            keys.for_each(|key| commit.reads.add_point(id.encode(key).into()));
            for range in &ranges {
                commit.reads.add_scanned(id, &range_of(Some(range))?);
            }
        }
        for v1::WriteSet { keyspace, writes } in asked.writes {
            let id = self.keyspace(&keyspace).await?;
            call.items += writes.len() as u64;
            for v1::Write { key, value } in writes {
                let key = engine_key(id, &key, value.as_ref())?;
                call.bytes_in += (key.len() + value.as_ref().map_or(0, Bytes::len)) as u64;
                commit.writes.write(key, value).map_err(|error| to_status(&error))?;
            }
        }
        Ok(commit)
    }
}

/// Returns the engine's key, if it and the value have allowed sizes.
pub(super) fn engine_key(id: KeyspaceId, key: &[u8], value: Option<&Bytes>) -> Answered<Bytes> {
    let key = Bytes::from(id.encode(key));
    let checked = check_key(&key).and_then(|()| check_value(value.map_or(0, Bytes::len)));
    checked.map(|()| key).map_err(|error| to_status(&error))
}

pub(super) fn txn_id(id: Option<v1::TxnId>) -> TxnId {
    let v1::TxnId { start, home, nonce } = id.unwrap_or_default();
    TxnId { start: Timestamp::from_raw(start), home, nonce }
}

pub(super) fn label(label: String) -> Option<Arc<str>> {
    Some(label).filter(|label| !label.is_empty()).map(Into::into)
}
