//! A call that waits for a lock or an election: it puts its key, waits until the key before it is
//! deleted, and deletes its own if it ends without the turn.

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{sleep, timeout, timeout_at};
use tonic::{Code, Status};

use super::queue::{LOOK_EVERY, Order, Queue};
use super::{AGAIN_AFTER, is_created, new_id, oldest_of, operation};
use crate::accounts::Right;
use crate::login::Caller;
use crate::proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use crate::proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, TxnRequest, request_op};
use crate::services::Api;
use crate::span::Span;
use crate::turn::{Ask, Reply};
use crate::{refusal, validate};

/// How often the key of a caller that has given up is tried to be deleted: for an hour or more.
const LEAVING_ATTEMPTS: u32 = 720;

/// The length of a lease for callers that bring none, in seconds.
const OWN_LEASE: i64 = 60;

/// The calls that wait for locks and elections at a server. Clones share them.
#[derive(Clone, Default)]
pub struct Waiters(watch::Sender<bool>);

impl Waiters {
    /// Ends these calls and later ones, and waits until their keys are deleted. A key that stayed
    /// would get the lock without its client's knowledge.
    pub async fn end(&self) {
        self.0.send_replace(true);
        self.0.closed().await;
    }
}

/// The key with which a caller takes part.
#[derive(Clone)]
pub(super) struct Part {
    api: Api,
    caller: Caller,
    queue: Arc<Queue>,
    pub(super) key: Vec<u8>,
    pub(super) lease: i64,
    /// The revision of the caller's put. Another call with the same lease has the same key.
    claim: i64,
    /// That of the put before, if the key was there.
    claim_before: Option<i64>,
    /// [`Waiters::end`] waits until this is dropped.
    is_stopping: watch::Receiver<bool>,
}

/// A key that waits for its turn, and is deleted if its caller does not wait any more.
pub(super) struct Queued {
    pub(super) part: Part,
    has_turn: bool,
}

impl Api {
    /// Takes part: puts a key for this lease. Its create revision stays if it is there already.
    pub(super) async fn take_part(
        &self,
        caller: Caller,
        name: &[u8],
        lease: i64,
        value: &[u8],
    ) -> Result<Queued, Status> {
        let is_stopping = self.waiters.0.subscribe();
        if *is_stopping.borrow() {
            return Err(refusal::STOPPED.into());
        }
        let (is_own, lease) = (lease == 0, if lease == 0 { new_id() } else { lease });
        let sign = if lease < 0 { "-" } else { "" };
        let key = [name, format!("/{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat();
        let (value, own) = (value.to_vec(), key.clone());
        // With `prev_kv` the caller needs the right to read, too.
        let put = PutRequest { key: own, value, lease, prev_kv: true, ..PutRequest::default() };
        validate::length(&put)?;
        if caller.is_named() {
            // A caller that waits learns when other keys of the queue are deleted.
            let queue = oldest_of(name);
            self.now(&caller, &[(Right::Read, Span::new(&queue.key, &queue.range_end))]).await?;
        }
        if is_own {
            self.writer.ask(caller.clone(), Ask::Grant { id: lease, ttl: OWN_LEASE }).await?;
        }
        let (api, queue) = (self.clone(), self.queues.of(name));
        let waits = Arc::new(());
        let client = Some(Arc::downgrade(&waits));
        // In a task, so that the key also goes if the caller gives up during the put.
        let queued = tokio::spawn(async move {
            let reply = api.writer.ask_for(client, caller.clone(), Ask::Put(put)).await?;
            let Reply::Put(done) = reply else { return Err(refusal::STOPPED.into()) };
            let claim = done.header.map_or(0, |header| header.revision);
            let claim_before = done.prev_kv.map(|row| row.mod_revision);
            Ok(Queued {
                part: Part { api, caller, queue, key, lease, claim, claim_before, is_stopping },
                has_turn: false,
            })
        });
        queued.await.map_err(|_| refusal::STOPPED)?
    }
}

impl Queued {
    /// Waits until the key is the oldest one; returns the revision then, and when it was created.
    pub(super) async fn wait_for_turn(&mut self) -> Result<(i64, i64), Status> {
        let mut is_stopping = self.part.is_stopping.clone();
        let turn = tokio::select! {
            turn = self.part.turn() => turn,
            _ = is_stopping.wait_for(|it| *it) => Err(refusal::STOPPED.into()),
        };
        self.has_turn = turn.is_ok();
        turn
    }
}

impl Part {
    async fn turn(&self) -> Result<(i64, i64), Status> {
        let mut listener = None;
        loop {
            let (revision, before) = match self.order().await {
                Ok(order) => match order.up_to(&self.key) {
                    [] => return Err(Status::unknown("mutex: session is expired")),
                    [own] => return Ok((order.revision, own.create_revision)),
                    [.., before, _] => (order.revision, before.key.clone()),
                },
                // It keeps its place while there is no leader.
                Err(status) if status.code() == Code::Unavailable => {
                    _ = timeout_at(self.queue.next_look(), self.api.contact.period().changed())
                        .await;
                    continue;
                }
                Err(status) => return Err(status),
            };
            if listener.is_none() {
                // Only now, because a lock that is free needs no feed.
                listener = Some(self.api.feed.listen().await);
                if self.api.feed.after(revision).is_none() {
                    continue;
                }
            }
            _ = timeout_at(self.queue.next_look(), self.deletion(&before, revision)).await;
        }
    }

    /// Returns the order of the queue. A caller that has waited may have lost its rights meanwhile,
    /// so they are checked again when it has the turn.
    async fn order(&self) -> Result<Arc<Order>, Status> {
        let order = self.queue.read(&self.api).await?;
        let has_waited = order.revision > self.claim;
        if has_waited && order.up_to(&self.key).len() == 1 {
            self.api.now(&self.caller, &[(Right::Write, Span::new(&self.key, b""))]).await?;
        }
        Ok(order)
    }

    /// Waits until this key or the one before it may have been deleted after a revision.
    async fn deletion(&self, before: &[u8], mut seen: i64) {
        let (feed, wake) = (&self.api.feed, Arc::default());
        let keys = [before, &self.key].map(|key| Span::new(key, b""));
        let _interests = keys.each_ref().map(|key| feed.interests.add(key, &wake));
        loop {
            seen = keys.iter().map(|key| feed.pass_quiet(key, seen)).fold(i64::MAX, i64::min);
            let Some(commits) = feed.after(seen) else { return sleep(AGAIN_AFTER).await };
            for commit in commits {
                if keys.iter().any(|key| commit.events.in_order(key).any(|it| it.is_delete)) {
                    return;
                }
                seen = commit.last;
            }
            wake.notified().await;
        }
    }

    /// Deletes a key whose caller does not wait any more, unless another call with the same lease
    /// may have got the turn with it. `is_abandoned` says that none has. Returns false if the
    /// holder has changed meanwhile.
    async fn leave(&self, is_abandoned: bool) -> Result<bool, Status> {
        let (key, claim) = (self.key.clone(), self.claim);
        let order = self.queue.read(&self.api).await?;
        // Otherwise it is deleted only while another one has the turn.
        let stays = match order.up_to(&key) {
            [.., own] if is_abandoned => own,
            [] | [_] => return Ok(true),
            [holder, ..] => holder,
        };
        let is_unchanged = Compare {
            key: key.clone(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(claim)),
            ..Compare::default()
        };
        let only_if = |compare, request| TxnRequest {
            compare: vec![compare],
            success: vec![operation(request)],
            failure: Vec::new(),
        };
        let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
        let delete = only_if(is_unchanged, request_op::Request::RequestDeleteRange(delete));
        let is_there = is_created(&stays.key, stays.create_revision);
        let txn = only_if(is_there, request_op::Request::RequestTxn(delete));
        let reply = self.api.writer.ask(Caller::Server, Ask::Txn(txn)).await?;
        Ok(matches!(reply, Reply::Txn(done) if done.succeeded))
    }
}

impl Drop for Queued {
    fn drop(&mut self) {
        let (Ok(runtime), false) = (Handle::try_current(), self.has_turn) else { return };
        let mut part = self.part.clone();
        let is_abandoned = part.queue.give_up(&part.key, part.claim, part.claim_before);
        runtime.spawn(async move {
            // The caller may have given up for an outage that is not over.
            for _ in 0..LEAVING_ATTEMPTS {
                match part.leave(is_abandoned).await {
                    Ok(false) => {}
                    Err(status) if status.code() == Code::Unavailable => {
                        sleep(AGAIN_AFTER).await;
                        // A server that stops has only seconds.
                        _ = timeout(LOOK_EVERY, part.is_stopping.wait_for(|it| *it)).await;
                    }
                    _ => return,
                }
            }
        });
    }
}
