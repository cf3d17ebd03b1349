//! Locks and elections: keys with leases, of which the oldest one wins.

mod observer;
mod queue;
#[cfg(test)]
mod tests;
mod waiting;

use std::time::Duration;

use tokio::sync::mpsc;
use tonic::{Request, Response, Status};

pub(crate) use self::queue::Queues;
pub use self::waiting::Waiters;
use crate::login::Caller;
use crate::proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use crate::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op,
};
use crate::proto::mvccpb::KeyValue;
use crate::proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse, election_server,
};
use crate::proto::v3lockpb::{
    LockRequest, LockResponse, UnlockRequest, UnlockResponse, lock_server,
};
use crate::services::{Api, spawn_stream};
use crate::turn::{Ask, Reply};
use crate::{refusal, validate};

/// The pause after a failure.
const AGAIN_AFTER: Duration = Duration::from_millis(200);

type Answer<T> = Result<Response<T>, Status>;

/// Returns the end of all keys with a prefix.
fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return end;
        }
    }
    vec![0]
}

/// Returns the request for the oldest key of a lock or an election.
fn oldest_of(name: &[u8]) -> RangeRequest {
    let prefix = [name, b"/"].concat();
    RangeRequest {
        range_end: prefix_end(&prefix),
        key: prefix,
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..RangeRequest::default()
    }
}

fn is_created(key: &[u8], revision: i64) -> Compare {
    Compare {
        key: key.to_vec(),
        target: CompareTarget::Create.into(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Compare::default()
    }
}

pub(crate) fn operation(request: request_op::Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

impl Api {
    /// Returns the oldest key of a lock or an election, and the revision at which it was that.
    async fn holder(
        &self,
        caller: &Caller,
        name: &[u8],
    ) -> Result<Option<(KeyValue, i64)>, Status> {
        let found = self.read(caller, &oldest_of(name)).await?;
        let revision = found.header.map_or(0, |header| header.revision);
        Ok(found.kvs.into_iter().next().map(|holder| (holder, revision)))
    }

    async fn give_up(&self, caller: Caller, key: Vec<u8>) -> Result<i64, Status> {
        let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
        validate::length(&delete)?;
        validate::delete(&delete)?;
        match self.writer.ask(caller, Ask::Delete(delete)).await? {
            Reply::Delete(done) => Ok(done.header.map_or(0, |header| header.revision)),
            _ => Ok(0),
        }
    }

    /// Changes the key of a leader, and not that of a later term with the same lease. Returns
    /// whether it has, and the revision.
    async fn change_leader(
        &self,
        caller: Caller,
        leader: Option<LeaderKey>,
        change: impl FnOnce(LeaderKey) -> request_op::Request,
    ) -> Result<(bool, i64), Status> {
        let leader =
            leader.ok_or_else(|| Status::invalid_argument("\"leader\" field must be provided"))?;
        let txn = TxnRequest {
            compare: vec![is_created(&leader.key, leader.rev)],
            success: vec![operation(change(leader))],
            failure: Vec::new(),
        };
        validate::length(&txn)?;
        validate::txn(&txn)?;
        let Reply::Txn(done) = self.writer.ask(caller, Ask::Txn(txn)).await? else {
            return Err(refusal::STOPPED.into());
        };
        Ok((done.succeeded, done.header.map_or(0, |header| header.revision)))
    }
}

/// Returns a number for a lease.
pub(crate) fn new_id() -> i64 {
    use std::hash::{BuildHasher, RandomState};
    // A new state has new random keys.
    ((RandomState::new().hash_one(0) >> 1) as i64).max(1)
}

#[tonic::async_trait]
impl lock_server::Lock for Api {
    async fn lock(&self, request: Request<LockRequest>) -> Answer<LockResponse> {
        let caller = Caller::of(&request);
        let LockRequest { name, lease } = request.into_inner();
        let mut queued = self.take_part(caller, &name, lease, b"").await?;
        let (revision, _) = queued.wait_for_turn().await?;
        let header = Some(self.header(revision));
        Ok(Response::new(LockResponse { header, key: queued.part.key.clone() }))
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> Answer<UnlockResponse> {
        let revision = self.give_up(Caller::of(&request), request.into_inner().key).await?;
        Ok(Response::new(UnlockResponse { header: Some(self.header(revision)) }))
    }
}

#[tonic::async_trait]
impl election_server::Election for Api {
    type ObserveStream = tokio_stream::wrappers::ReceiverStream<Result<LeaderResponse, Status>>;

    async fn campaign(&self, request: Request<CampaignRequest>) -> Answer<CampaignResponse> {
        let caller = Caller::of(&request);
        let CampaignRequest { name, lease, value } = request.into_inner();
        let mut queued = self.take_part(caller, &name, lease, &value).await?;
        let (revision, rev) = queued.wait_for_turn().await?;
        let header = Some(self.header(revision));
        let leader =
            Some(LeaderKey { name, key: queued.part.key.clone(), rev, lease: queued.part.lease });
        Ok(Response::new(CampaignResponse { header, leader }))
    }

    async fn proclaim(&self, request: Request<ProclaimRequest>) -> Answer<ProclaimResponse> {
        let caller = Caller::of(&request);
        let ProclaimRequest { leader, value } = request.into_inner();
        let put = |LeaderKey { key, lease, .. }| {
            // Without a lease the key would lead for ever.
            let ignore_lease = lease == 0;
            let put = PutRequest { key, value, lease, ignore_lease, ..PutRequest::default() };
            request_op::Request::RequestPut(put)
        };
        let (leads, revision) = self.change_leader(caller, leader, put).await?;
        if !leads {
            return Err(Status::unknown("election: not leader"));
        }
        Ok(Response::new(ProclaimResponse { header: Some(self.header(revision)) }))
    }

    async fn leader(&self, request: Request<LeaderRequest>) -> Answer<LeaderResponse> {
        let holder = self.holder(&Caller::of(&request), &request.get_ref().name).await?;
        let (kv, revision) = holder.ok_or_else(|| Status::unknown("election: no leader"))?;
        Ok(Response::new(LeaderResponse { header: Some(self.header(revision)), kv: Some(kv) }))
    }

    async fn observe(&self, request: Request<LeaderRequest>) -> Answer<Self::ObserveStream> {
        let (api, caller) = (self.clone(), Caller::of(&request));
        let (lost, name) = (self.contact.lost_for(&request), request.into_inner().name);
        let (out, stream) = mpsc::channel(4);
        spawn_stream(out.clone(), lost, async move {
            if let Err(refusal) = api.send_leaders(&caller, &name, &out).await {
                let _ = out.send(Err(refusal)).await;
            }
        });
        Ok(Response::new(tokio_stream::wrappers::ReceiverStream::new(stream)))
    }

    async fn resign(&self, request: Request<ResignRequest>) -> Answer<ResignResponse> {
        let caller = Caller::of(&request);
        let delete = |LeaderKey { key, .. }| {
            let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
            request_op::Request::RequestDeleteRange(delete)
        };
        let (_, revision) = self.change_leader(caller, request.into_inner().leader, delete).await?;
        Ok(Response::new(ResignResponse { header: Some(self.header(revision)) }))
    }
}
