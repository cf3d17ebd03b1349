//! The gRPC service `holm.v1.Database`: passes each method to its implementation.

use std::sync::atomic::Ordering;
use std::time::Duration;

use protocol::v1::database_server::Database;
use protocol::v1::*;
use tokio_stream::Empty;
use tonic::{Request, Response, Status, Streaming};

use super::scanning::{LEAVE_OUT, Rows};
use super::watching::{Changes, EAGER};
use super::{Needs, Service, is_blind};
use crate::observe::Operation;
use crate::route::elsewhere;

#[tonic::async_trait]
impl Database for Service {
    async fn hello(
        &self,
        request: Request<HelloRequest>,
    ) -> Result<Response<HelloResponse>, Status> {
        let (_, call) = self.enter(Operation::Hello, Needs::Old, request)?;
        self.end(call, Ok(self.introduce())).await
    }

    async fn open_keyspace(
        &self,
        request: Request<OpenKeyspaceRequest>,
    ) -> Result<Response<Keyspace>, Status> {
        // During shutdown, a running transaction may still open an existing keyspace.
        let is_there = self.db.find_keyspace(&request.get_ref().name).is_some();
        let needs = if is_there { Needs::Old } else { Needs::New };
        let (request, mut call) = self.enter(Operation::OpenKeyspace, needs, request)?;
        let answer = self.find_or_create(request, &mut call).await;
        self.end(call, answer).await
    }

    async fn list_keyspaces(
        &self,
        request: Request<ListKeyspacesRequest>,
    ) -> Result<Response<ListKeyspacesResponse>, Status> {
        let (_, call) = self.enter(Operation::ListKeyspaces, Needs::Old, request)?;
        self.end(call, Ok(self.list())).await
    }

    async fn begin(
        &self,
        request: Request<BeginRequest>,
    ) -> Result<Response<BeginResponse>, Status> {
        let (request, mut call) = self.enter(Operation::Begin, Needs::New, request)?;
        call.check_route(request.route.as_ref())?;
        self.host.counts.begins.fetch_add(1, Ordering::Relaxed);
        let moment = match request.age_ms {
            None => Ok(self.db.now()),
            Some(age_ms) => {
                self.db.ago(Duration::from_millis(age_ms)).map(|snapshot| snapshot.timestamp())
            }
        };
        let age_ms = request.age_ms;
        self.end(call, moment.map(|moment| BeginResponse { read_ts: moment.raw(), age_ms })).await
    }

    async fn get(&self, request: Request<GetRequest>) -> Result<Response<GetResponse>, Status> {
        let needs = beginning(request.get_ref().read_ts);
        let (request, mut call) = self.enter(Operation::Get, needs, request)?;
        call.check_route(request.route.as_ref())?;
        let answer = self.read_one(request, &mut call).await;
        self.end(call, answer).await
    }

    async fn batch_get(
        &self,
        request: Request<BatchGetRequest>,
    ) -> Result<Response<BatchGetResponse>, Status> {
        let needs = beginning(request.get_ref().read_ts);
        let (request, mut call) = self.enter(Operation::BatchGet, needs, request)?;
        call.check_route(request.route.as_ref())?;
        let answer = self.read_many(request, &mut call).await;
        self.end(call, answer).await
    }

    type ScanStream = Rows;

    async fn scan(&self, request: Request<ScanRequest>) -> Result<Response<Rows>, Status> {
        let needs = beginning(request.get_ref().read_ts);
        let is_merged = request.metadata().contains_key(EAGER);
        let leave_out = request.metadata().get(LEAVE_OUT);
        let value_bytes_max = leave_out.and_then(|bytes| bytes.to_str().ok()?.parse().ok());
        let (request, mut call) = self.enter(Operation::Scan, needs, request)?;
        if is_merged {
            // The node that merges the rows counts the call.
            call.is_counted_elsewhere();
        }
        call.check_route(request.route.as_ref())?;
        match self.read_rows(&request, value_bytes_max) {
            Ok(_) if call.needs == Needs::New && self.db.confirm_newest().await.is_err() => {
                call.end_unknown()
            }
            Ok(rows) => {
                let guard = self.host.users.guard_scan(&call.caller, request);
                Ok(Response::new(rows.for_call(call, guard)))
            }
            Err(error) => self.end(call, Err(error)).await,
        }
    }

    async fn commit(
        &self,
        request: Request<CommitRequest>,
    ) -> Result<Response<CommitResponse>, Status> {
        let (request, mut call) = self.enter(Operation::Commit, Needs::Old, request)?;
        call.check_route(request.route.as_ref())?;
        let (id, client) = (request.id, request.id.map_or(0, |id| id.home));
        let begun = match Box::pin(self.prepare(&request, &mut call)).await {
            Ok(()) => self.begin_commit(request, &mut call),
            Err(error) => Err(error),
        };
        let answer = match begun {
            Ok(begun) => self.finish_commit(begun, client, &mut call).await,
            Err(error) => Err(error),
        };
        self.end(call, answer).await.map_err(|status| self.with_cycle(status, id))
    }

    async fn execute(
        &self,
        request: Request<ExecuteRequest>,
    ) -> Result<Response<ExecuteResponse>, Status> {
        let users = self.host.users.before();
        let (request, mut call) = self.enter(Operation::Execute, Needs::New, request)?;
        call.check_route(request.route.as_ref())?;
        call.note_operations(&request.operations);
        let has_reads = !request.operations.iter().all(is_blind);
        let answer = self.run(request, &mut call).await;
        let narrowed = self.host.users.check_not_narrowed(&call.caller, &users);
        let answer = self.end(call, answer).await;
        if has_reads { narrowed.and(answer) } else { answer }
    }

    async fn check(
        &self,
        request: Request<CheckRequest>,
    ) -> Result<Response<CheckResponse>, Status> {
        let (request, mut call) = self.enter(Operation::Check, Needs::Old, request)?;
        call.check_route(request.route.as_ref())?;
        self.end(call, self.look_for_conflict(&request)).await
    }

    async fn lock_keys(
        &self,
        request: Request<LockKeysRequest>,
    ) -> Result<Response<LockKeysResponse>, Status> {
        let needs = beginning(request.get_ref().read_ts);
        let users = self.host.users.before();
        let (request, mut call) = self.enter(Operation::LockKeys, needs, request)?;
        call.check_route(request.route.as_ref())?;
        let id = request.id;
        let answer = self.lock(request, &mut call).await;
        let narrowed = self.host.users.check_not_narrowed(&call.caller, &users);
        let answer = match answer {
            Err(holm::Error::Finished) if self.sessions.are_closed() => {
                call.end_elsewhere(&self.db)
            }
            answer => self.end(call, answer).await.map_err(|status| self.with_cycle(status, id)),
        };
        narrowed.and(answer)
    }

    async fn keep_alive(
        &self,
        request: Request<KeepAliveRequest>,
    ) -> Result<Response<KeepAliveResponse>, Status> {
        let (request, mut call) = self.enter(Operation::KeepAlive, Needs::Old, request)?;
        call.check_route(request.route.as_ref())?;
        self.end(call, self.keep(&request)).await
    }

    async fn rollback(
        &self,
        request: Request<RollbackRequest>,
    ) -> Result<Response<RollbackResponse>, Status> {
        let (request, mut call) = self.enter(Operation::Rollback, Needs::Old, request)?;
        call.check_route(request.route.as_ref())?;
        self.end(call, self.forget(&request)).await
    }

    async fn transaction_status(
        &self,
        request: Request<TransactionStatusRequest>,
    ) -> Result<Response<TransactionStatusResponse>, Status> {
        let (request, mut call) = self.enter(Operation::TransactionStatus, Needs::Old, request)?;
        call.check_route(request.route.as_ref())?;
        let answer = self.tell_outcome(request, &mut call).await;
        self.end(call, answer).await
    }

    type WatchStream = Changes;

    async fn watch(&self, request: Request<WatchRequest>) -> Result<Response<Changes>, Status> {
        let merged = request.metadata().get(EAGER);
        let merged =
            merged.map(|shards| shards.to_str().ok()?.parse().ok()).map(Option::unwrap_or_default);
        let reached = request.extensions().get().cloned();
        let (request, mut call) = self.enter(Operation::Watch, Needs::New, request)?;
        call.check_route(request.route.as_ref())?;
        let followed = self.follow(&request, merged, reached);
        // "Now", and a timestamp or a keyspace that is not known, hold only at the leader.
        if (request.after == 0 || followed.is_err()) && self.db.confirm_newest().await.is_err() {
            return call.end_unknown();
        }
        match followed {
            Ok(changes) => {
                if merged.is_some() {
                    // The node that merges the feeds counts the call.
                    call.is_counted_elsewhere();
                }
                let guard = self.host.users.guard(&call.caller, request);
                Ok(Response::new(changes.for_call(call, guard)))
            }
            Err(status) => {
                call.code = Some(status.code());
                Err(status)
            }
        }
    }

    async fn set_hold(
        &self,
        request: Request<SetHoldRequest>,
    ) -> Result<Response<SetHoldResponse>, Status> {
        // A backup ends with this call, and a server that stops waits for its snapshot.
        let (request, mut call) = self.enter(Operation::SetHold, Needs::Old, request)?;
        call.check_route(request.route.as_ref())?;
        let answer = self.write_hold(request, &mut call).await;
        self.end(call, answer).await
    }

    async fn release_hold(
        &self,
        request: Request<ReleaseHoldRequest>,
    ) -> Result<Response<ReleaseHoldResponse>, Status> {
        let (request, mut call) = self.enter(Operation::ReleaseHold, Needs::Old, request)?;
        call.check_route(request.route.as_ref())?;
        let answer = self.remove_hold(request, &mut call).await;
        self.end(call, answer).await
    }

    async fn list_holds(
        &self,
        request: Request<ListHoldsRequest>,
    ) -> Result<Response<ListHoldsResponse>, Status> {
        let (request, mut call) = self.enter(Operation::ListHolds, Needs::Old, request)?;
        call.check_route(request.route.as_ref())?;
        self.end(call, Ok(self.list_held())).await
    }

    type CallsStream = Empty<Result<CallsResponse, Status>>;

    /// [`crate::calls`] answers streams of calls first, unless the node has just begun to lead.
    async fn calls(
        &self,
        _request: Request<Streaming<CallsRequest>>,
    ) -> Result<Response<Self::CallsStream>, Status> {
        Err(elsewhere())
    }

    async fn sync(&self, request: Request<SyncRequest>) -> Result<Response<SyncResponse>, Status> {
        let (request, mut call) = self.enter(Operation::Sync, Needs::Old, request)?;
        call.check_route(request.route.as_ref())?;
        let db = self.db.clone();
        let synced = self.sync_log(&mut call, move || db.sync()).await;
        self.end(call, synced.map(|()| SyncResponse {})).await
    }
}

/// A read without a timestamp begins a transaction.
fn beginning(read_ts: u64) -> Needs {
    if read_ts == 0 { Needs::New } else { Needs::Old }
}
