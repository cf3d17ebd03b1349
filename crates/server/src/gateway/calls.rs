//! The gRPC service `holm.v1.Database` for all shards: finds those of each call.

use std::collections::BTreeMap;
use std::ops::Range;

use base::range::successor;
use base::{KeyRange, KeyspaceId, Timestamp};
use futures_util::{StreamExt, TryStreamExt};
use holm::Error;
use protocol::anchor::of_writes;
use protocol::error::to_status;
use protocol::ids;
use protocol::lifetimes::{LIFETIMES, read_keyspace};
use protocol::v1::database_server::Database;
use protocol::v1::*;
use tokio_stream::Empty;
use tonic::{Request, Response, Status, Streaming};

use super::asked::Messages;
use super::locks::Unanswered;
use super::map::Touched;
use super::rows::{Parts, part};
use super::several::txn_id;
use super::{Gateway, Head, Led, Shard, Share, in_turns};
use crate::observe::Operation;
use crate::route::{elsewhere, no_leader, of_greeting};
use crate::service::{Answer, Answered, is_blind, key_range};

impl Gateway {
    /// Has one shard or several commit a transaction.
    async fn commit_in_shards(
        &self,
        head: &Head,
        mut asked: CommitRequest,
    ) -> Answered<Response<CommitResponse>> {
        if !asked.anchored && asked.writes.iter().any(|set| !set.writes.is_empty()) {
            self.check_is_no_repetition(asked.id.as_ref(), asked.route)?;
        }
        let is_lifetimes = |set: &WriteSet| set.keyspace == LIFETIMES;
        if asked.writes.iter().any(is_lifetimes) {
            self.write_lifetimes(head, &mut asked).await?;
        }
        // An absent key gets no lifetime.
        let has_lifetimes = asked.writes.iter().any(is_lifetimes);
        let written = asked.writes.iter().flat_map(|WriteSet { keyspace, writes }| {
            writes.iter().map(|write| (&**keyspace, &write.key[..]))
        });
        let shards = self.touched(&asked.reads, written.collect()).await?.all()?;
        match shards[..] {
            // A shard takes the rows of lifetimes as part of such a commit only.
            [shard]
                if !has_lifetimes
                    && self.records_in(shard, asked.id.as_ref(), asked.anchored)? =>
            {
                self.date_in_one(shard, &asked).await?;
                match asked.anchored {
                    true => self.commit_in_one(shard, head, asked).await,
                    // Programs that know no anchors may use the name again after a deadlock.
                    false => self.ask_or_give_way(shard, head, asked.id, asked).await,
                }
            }
            _ if asked.read_ts != 0 && !has_lifetimes && of_writes(&asked.writes).is_none() => {
                self.commit_reads(&shards, head, asked).await
            }
            _ => self.commit_in(&shards, head, asked).await,
        }
    }

    /// Returns the rows of a scan, from one shard or from several.
    async fn scan_shards(
        &self,
        head: super::Head,
        mut asked: ScanRequest,
    ) -> Result<Response<Messages<ScanResponse>>, Status> {
        if asked.since.is_some() {
            // They have no effect then.
            (asked.limit, asked.reverse) = (0, false);
        }
        let id = self.keyspace(&asked.keyspace).await?;
        let range = range_of(asked.range.as_ref())?;
        // Not passed on: each shard has all keys of its part.
        let skips =
            std::mem::take(&mut asked.skip_lost) && asked.since.is_none() && !range.is_empty();
        let (mut keys, mut shards) = match skips {
            true => (id.range(&range), self.left_of(&id.range(&range))?),
            false => self.ranged(id, asked.range.as_ref(), asked.route.as_ref())?,
        };
        let behind = asked.behind.as_ref().filter(|_| asked.since.is_some());
        if let Some(behind) = behind.filter(|_| shards.len() > 1) {
            keys.start = keys.start.max(successor(&id.encode(behind)));
            shards = if keys.is_empty() {
                shards.end - 1..shards.end
            } else {
                self.map.within(&keys)?
            };
        }
        if shards.len() == 1 && !skips {
            return self.ask(&self.shards()[shards.start], &head, asked).await;
        }
        if asked.read_ts == 0 {
            asked.read_ts = self.now(&head).await?.raw();
        }
        let needed = [asked.read_ts].into_iter().chain(asked.since.filter(|it| *it > 0)).collect();
        let rows = if id.buckets().is_some() && asked.since.is_some() {
            // Each shard knows which buckets it has.
            let range = asked.range.clone().unwrap_or_default();
            let parts = Box::new(shards.map(move |at| (at, range.clone())));
            self.rows(head, asked, parts)
        } else if id.buckets().is_some() || shards.is_empty() {
            // Of no shards, too, this makes an answer with the read timestamp.
            self.merged(&head, asked, shards).await?
        } else {
            let map = self.map.clone();
            let parts = shards.map(move |at| (at, part(&keys, &map.shards()[at].keys)));
            let parts: Parts = if asked.reverse { Box::new(parts.rev()) } else { Box::new(parts) };
            self.rows(head, asked, parts)
        };
        Ok(Response::new(self.keeping(needed, rows)))
    }

    /// Locks keys and ranges in the shards that have them.
    async fn lock(
        &self,
        head: &Head,
        asked: LockKeysRequest,
    ) -> Answered<Response<LockKeysResponse>> {
        asked.keys.iter().try_for_each(|set| not_reserved(&set.keyspace))?;
        if asked.is_precedence {
            let heard = self.host.precedences.hear(&asked);
            return heard.map(Response::new).map_err(|error| to_status(&error));
        }
        if !asked.ranges.is_empty() {
            check_keys(&asked.keys)?;
            asked.ranges.iter().try_for_each(|it| not_reserved(&it.keyspace))?;
            return self.lock_ranges(head, asked).await;
        }
        let locked = asked
            .keys
            .iter()
            .flat_map(|Keys { keyspace, keys }| keys.iter().map(|key| (&**keyspace, &key[..])));
        let shards = self.touched(&asked.reads, locked.collect()).await?.all()?;
        // Before a commit, a node asks so about all its keys in a shard, however many.
        if let ([shard], true) = (&shards[..], asked.only_held) {
            return self.lock_held(shard, head, asked).await;
        }
        check_keys(&asked.keys)?;
        self.note_locks(asked.id);
        match shards[..] {
            [shard] => self.lock_in(shard, head, asked).await,
            _ => self.lock_in_several(head, asked).await,
        }
    }

    /// Returns the shards that a transaction touches.
    pub(super) async fn touched(
        &self,
        reads: &[ReadSet],
        written: Vec<(&str, &[u8])>,
    ) -> Answered<Touched<'_>> {
        let mut touched = Touched::new(&self.map);
        for ReadSet { keyspace, keys, ranges } in reads {
            let id = self.keyspace(keyspace).await?;
            keys.iter().try_for_each(|key| touched.key(id, key))?;
            for range in ranges {
                touched.range(id, &range_of(Some(range))?)?;
            }
        }
        let mut last = None;
        for (keyspace, key) in written {
            let id = match last {
                Some((name, id)) if name == keyspace => id,
                _ => self.keyspace(keyspace).await?,
            };
            last = Some((keyspace, id));
            touched.key(id, key)?;
        }
        Ok(touched)
    }

    /// Returns the engine's keys of a range, and the shards that have them. An empty range does not
    /// tell them, nor does one of a hashed keyspace: a node that forwards a call names the shard.
    fn ranged(
        &self,
        id: KeyspaceId,
        range: Option<&protocol::v1::KeyRange>,
        route: Option<&Route>,
    ) -> Answered<(KeyRange, Range<usize>)> {
        let range = range_of(range)?;
        let keys = id.range(&range);
        let is_for_any = id.buckets().is_some() || range.is_empty();
        let shards = match route.filter(|route| route.shard > 0 && is_for_any) {
            Some(route) => {
                let named = self.map.position(route.shard);
                let at =
                    named.ok_or_else(|| no_leader("the shard is not known here yet".into()))?;
                at..at + 1
            }
            None if range.is_empty() => 0..1,
            None => self.map.within(&keys)?,
        };
        Ok((keys, shards))
    }

    /// Returns true if the outcome of a transaction is recorded beside a key that it writes, and
    /// not in the first shard. So it is if its client will ask for it with that key, and if it
    /// cannot have committed before the first split.
    pub(super) fn is_anchored(&self, id: Option<&TxnId>, is_anchored: bool) -> bool {
        is_anchored && id.is_none_or(|id| Timestamp::from_raw(id.start) > self.split_at)
    }

    /// Refuses writes without an anchor under a name that a client library has made, and told with
    /// `OutcomeUnknown`. They would look for the first attempt in the first shard, and miss it.
    fn check_is_no_repetition(&self, id: Option<&TxnId>, route: Option<Route>) -> Answered<()> {
        let is_of_client = id.is_some_and(|id| ids::is_of_client(id.home));
        // With a route it comes from a node that has checked it.
        if is_of_client && self.is_anchored(id, true) && route.is_none_or(|it| it.shard == 0) {
            let what = "the outcome of a transaction with this name is recorded beside a key that \
                        it wrote: settle it through the client that ran it, and use a new name";
            return Err(to_status(&Error::Invalid(what.into())));
        }
        Ok(())
    }

    /// Returns true if the outcome of a transaction that only touches this shard is recorded in it.
    fn records_in(&self, shard: &Shard, id: Option<&TxnId>, is_anchored: bool) -> Answered<bool> {
        let is_first = shard.place == self.map.first()?.place;
        Ok(is_first || id.is_none() || self.is_anchored(id, is_anchored))
    }
}

#[tonic::async_trait]
impl Database for Gateway {
    async fn hello(
        &self,
        request: Request<HelloRequest>,
    ) -> Result<Response<HelloResponse>, Status> {
        let (head, asked) = self.enter(Operation::Hello, request)?;
        let answer = self.ask_first(&head, asked).await.map_err(of_greeting)?;
        // Every node answers for all shards, so none is better to talk to.
        Ok(answer.map(|hello| HelloResponse { nodes: vec![self.host.address.clone()], ..hello }))
    }

    async fn open_keyspace(
        &self,
        request: Request<OpenKeyspaceRequest>,
    ) -> Result<Response<Keyspace>, Status> {
        let (head, asked) = self.enter(Operation::OpenKeyspace, request)?;
        if asked.create
            && self.host.users.are_there()
            && !self.host.users.may_write_all(&head.caller, &asked.name)
            && let Err(failure) = self.keyspace(&asked.name).await
        {
            // Without a leader it is not known whether there is one, and the client tries again.
            if failure.code() != tonic::Code::NotFound {
                return Err(failure);
            }
            self.host.users.may_create(&head.caller, &asked.name).map_err(|it| to_status(&it))?;
        }
        self.ask_first(&head, asked).await
    }

    async fn list_keyspaces(
        &self,
        request: Request<ListKeyspacesRequest>,
    ) -> Result<Response<ListKeyspacesResponse>, Status> {
        let (head, asked) = self.enter(Operation::ListKeyspaces, request)?;
        self.ask_first(&head, asked).await
    }

    async fn begin(
        &self,
        request: Request<BeginRequest>,
    ) -> Result<Response<BeginResponse>, Status> {
        let (head, asked) = self.enter(Operation::Begin, request)?;
        self.ask_first(&head, asked).await
    }

    async fn get(&self, request: Request<GetRequest>) -> Result<Response<GetResponse>, Status> {
        let (head, asked) = self.enter(Operation::Get, request)?;
        if asked.keyspace == LIFETIMES {
            return self.read_lifetime(&head, asked).await;
        }
        let id = self.keyspace(read_keyspace(&asked.keyspace).0).await?;
        let shard = &self.shards()[self.map.find(&id.encode(&asked.key))?];
        self.ask(shard, &head, asked).await
    }

    async fn batch_get(
        &self,
        request: Request<BatchGetRequest>,
    ) -> Result<Response<BatchGetResponse>, Status> {
        let (head, mut asked) = self.enter(Operation::BatchGet, request)?;
        check_keys(&asked.keys)?;
        // For each shard its part of the keys, and their positions among all.
        let mut parts: BTreeMap<usize, (Vec<Keys>, Vec<usize>)> = BTreeMap::new();
        let mut count = 0;
        for Keys { keyspace, keys } in &asked.keys {
            let id = self.keyspace(keyspace).await?;
            for key in keys {
                let (part, positions) = parts.entry(self.map.find(&id.encode(key))?).or_default();
                if part.last().is_none_or(|last| last.keyspace != *keyspace) {
                    part.push(Keys { keyspace: keyspace.clone(), keys: Vec::new() });
                }
                part.last_mut().expect("it was just added").keys.push(key.clone());
                positions.push(count);
                count += 1;
            }
        }
        if parts.len() <= 1 {
            let shard = parts.keys().next().map_or(self.map.first(), |at| Ok(&self.shards()[*at]));
            return self.ask(shard?, &head, asked).await;
        }
        if asked.read_ts == 0 {
            asked.read_ts = self.now(&head).await?.raw();
        }
        let read_ts = asked.read_ts;
        let answers = parts.iter().map(|(at, (keys, _))| {
            let part = BatchGetRequest { keys: keys.clone(), read_ts, route: asked.route };
            self.ask(&self.shards()[*at], &head, part)
        });
        let mut answers = std::pin::pin!(in_turns(answers));
        let mut values = vec![MaybeValue::default(); count];
        let mut whole = Answer::new(&self.host.semaphores.response_bytes);
        for (_, positions) in parts.values() {
            let Some(answer) = answers.try_next().await? else { break };
            for (value, position) in answer.into_inner().values.into_iter().zip(positions) {
                let bytes = value.value.as_ref().map_or(0, |value| value.len());
                whole.add(bytes).map_err(|error| to_status(&error))?;
                values[*position] = value;
            }
        }
        Ok(Response::new(BatchGetResponse { values, read_ts }))
    }

    type ScanStream = Messages<ScanResponse>;

    async fn scan(
        &self,
        request: Request<ScanRequest>,
    ) -> Result<Response<Self::ScanStream>, Status> {
        let (head, asked) = self.enter(Operation::Scan, request)?;
        let guard = self.host.users.guard_scan(&head.caller, asked.clone());
        let rows = self.scan_shards(head, asked).await?;
        Ok(rows.map(|rows| rows.map(move |next| guard.check().and(next)).boxed()))
    }

    async fn commit(
        &self,
        request: Request<CommitRequest>,
    ) -> Result<Response<CommitResponse>, Status> {
        let (head, asked) = self.enter(Operation::Commit, request)?;
        let locker = asked.has_locks.then_some(asked.id).filter(|_| !head.was_forwarded());
        let answer = self.commit_in_shards(&head, asked).await;
        if let (Some(id), Err(refusal)) = (locker, &answer) {
            self.release_if_refused(id, refusal);
        }
        answer
    }

    async fn execute(
        &self,
        request: Request<ExecuteRequest>,
    ) -> Result<Response<ExecuteResponse>, Status> {
        let users = self.host.users.before();
        let (head, mut asked) = self.enter(Operation::Execute, request)?;
        // The shards do not learn who calls.
        if !crate::precedence::may_precede(&self.host.users, &head.caller, &asked) {
            (asked.forgoes_precedence, asked.precedence) = (true, None);
        }
        if !asked.anchored && protocol::anchor::of_operations(&asked.operations).is_some() {
            self.check_is_no_repetition(asked.id.as_ref(), asked.route)?;
        }
        let shards = self.touched_by(&asked.operations).await?;
        let has_reads = !asked.operations.iter().all(is_blind);
        let answer = match shards[..] {
            [shard] if self.records_in(shard, asked.id.as_ref(), asked.anchored)? => {
                self.execute_in_one(shard, &head, asked).await
            }
            _ => {
                let unanswered = Unanswered::new(self, asked.id);
                let answer = self.execute_in(&shards, &head, asked).await;
                unanswered.end();
                answer
            }
        };
        if has_reads {
            self.host.users.check_not_narrowed(&head.caller, &users)?;
        }
        answer
    }

    async fn check(
        &self,
        request: Request<CheckRequest>,
    ) -> Result<Response<CheckResponse>, Status> {
        let (head, asked) = self.enter(Operation::Check, request)?;
        check_keys(&asked.written)?;
        let answers = self.check_in_shards(&head, &asked).await?;
        let answers = answers.into_iter().collect::<Result<Vec<_>, _>>()?;
        let through_ts = answers.iter().map(|answer| answer.get_ref().through_ts).min();
        Ok(Response::new(CheckResponse { through_ts: through_ts.unwrap_or_default() }))
    }

    async fn lock_keys(
        &self,
        request: Request<LockKeysRequest>,
    ) -> Result<Response<LockKeysResponse>, Status> {
        let users = self.host.users.before();
        let (head, asked) = self.enter(Operation::LockKeys, request)?;
        let answer = self.lock(&head, asked).await;
        self.host.users.check_not_narrowed(&head.caller, &users).and(answer)
    }

    async fn keep_alive(
        &self,
        request: Request<KeepAliveRequest>,
    ) -> Result<Response<KeepAliveResponse>, Status> {
        let (head, asked) = self.enter(Operation::KeepAlive, request)?;
        self.keep_in_shards(&head, asked).await.map(Response::new)
    }

    async fn rollback(
        &self,
        request: Request<RollbackRequest>,
    ) -> Result<Response<RollbackResponse>, Status> {
        let (head, asked) = self.enter(Operation::Rollback, request)?;
        // The name is kept for lock calls that come late: once, and not by a thousand shards.
        let id = txn_id(asked.id);
        if asked.route.is_none_or(|route| route.shard == 0) {
            self.lockers.rolled_back().add(id, u32::MAX);
        }
        // Read before the sessions: a lock call that is no longer listed has created its session.
        let locking = self.lockers.locking_in(&id);
        let is_its =
            |led: &Led| locking.contains(&led.place.shard) || led.service.sessions.has(&id);
        // The locks of a shard end with its leader; those at a new one that is not known here end
        // with their lease. But a node that leads no shard may be cut off.
        let leads = self.shards().iter().any(|shard| matches!(shard.at, super::At::Here(_)));
        self.ask_any(&head, asked, leads, |led| is_its(led).then_some(Share::Whole)).await?;
        Ok(Response::new(RollbackResponse {}))
    }

    async fn transaction_status(
        &self,
        request: Request<TransactionStatusRequest>,
    ) -> Result<Response<TransactionStatusResponse>, Status> {
        let (head, asked) = self.enter(Operation::TransactionStatus, request)?;
        let id = asked.id.unwrap_or_default();
        let is_anchored = Timestamp::from_raw(id.start) > self.split_at;
        let anchor = asked.anchor.as_ref().filter(|_| is_anchored);
        if anchor.is_none() && is_anchored && ids::is_of_client(id.home) {
            let what = "the outcome of this transaction is recorded beside a key that it wrote: \
                        ask through the client that ran it, or read such a key";
            return Err(to_status(&Error::Invalid(what.into())));
        }
        let anchor = anchor.map(|anchor| (&*anchor.keyspace, &anchor.key[..]));
        let shard = self.touched(&[], anchor.into_iter().collect()).await?.only()?;
        if asked.settle {
            // First, because the call may be dropped. Other nodes may have taken the locks.
            if !head.was_forwarded() {
                self.note_locks(Some(id));
            }
            self.release(txn_id(Some(id)));
        }
        let answer = self.ask(shard, &head, asked).await?;
        if answer.get_ref().state() != transaction_status_response::State::Open {
            // Other transactions may wait for the locks of a finished one, in any shard.
            self.release(txn_id(Some(id)));
        }
        Ok(answer)
    }

    type WatchStream = Messages<WatchResponse>;

    async fn watch(
        &self,
        request: Request<WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let (head, asked) = self.enter(Operation::Watch, request)?;
        let id = self.keyspace(&asked.keyspace).await?;
        let guard = self.host.users.guard(&head.caller, asked.clone());
        let (keys, shards) = self.ranged(id, asked.range.as_ref(), asked.route.as_ref())?;
        let feed = match &self.shards()[shards.clone()] {
            // A shard alone tells of its own commits, and not how far the others are.
            [shard] if asked.progress_ms == 0 => self.ask(shard, &head, asked).await?,
            _ => Response::new(self.feeds(&head, asked, shards, &keys).await?),
        };
        let may = move |next| guard.check().and(next);
        Ok(feed.map(|changes| changes.map(may).boxed()))
    }

    async fn set_hold(
        &self,
        request: Request<SetHoldRequest>,
    ) -> Result<Response<SetHoldResponse>, Status> {
        let (head, asked) = self.enter(Operation::SetHold, request)?;
        self.ask_first(&head, asked).await
    }

    async fn release_hold(
        &self,
        request: Request<ReleaseHoldRequest>,
    ) -> Result<Response<ReleaseHoldResponse>, Status> {
        let (head, asked) = self.enter(Operation::ReleaseHold, request)?;
        self.ask_first(&head, asked).await
    }

    async fn list_holds(
        &self,
        request: Request<ListHoldsRequest>,
    ) -> Result<Response<ListHoldsResponse>, Status> {
        let (head, asked) = self.enter(Operation::ListHolds, request)?;
        self.ask_first(&head, asked).await
    }

    type CallsStream = Empty<Result<CallsResponse, Status>>;

    async fn calls(
        &self,
        _request: Request<Streaming<CallsRequest>>,
    ) -> Result<Response<Self::CallsStream>, Status> {
        Err(elsewhere())
    }

    async fn sync(&self, request: Request<SyncRequest>) -> Result<Response<SyncResponse>, Status> {
        let (head, asked) = self.enter(Operation::Sync, request)?;
        self.ask_all(&head, asked).await.try_for_each(|synced| synced.map(drop))?;
        Ok(Response::new(SyncResponse {}))
    }
}

/// Parses a range, where `None` is all keys.
pub(super) fn range_of(range: Option<&protocol::v1::KeyRange>) -> Answered<KeyRange> {
    key_range(range).map_err(|error| to_status(&error))
}

/// Refuses a call with too many keys, although the part of each shard may be allowed.
fn check_keys(sets: &[Keys]) -> Answered<()> {
    let count = sets.iter().map(|set| set.keys.len()).sum();
    protocol::check_items("keys", count).map_err(|error| to_status(&error))
}

/// Refuses the keyspace with lifetimes, whose rows clients only name in commits.
pub(super) fn not_reserved(keyspace: &str) -> Answered<()> {
    match keyspace == LIFETIMES {
        true => Err(to_status(&Error::NoSuchKeyspace { name: keyspace.to_string() })),
        false => Ok(()),
    }
}
