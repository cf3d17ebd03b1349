//! The gRPC service for administration.

use std::sync::{Arc, Weak};
use std::time::Duration;

use base::{KeyspaceId, Timestamp, quantity};
use holm::{Db, Error, KeyspaceOptions, Result};
use protocol::lifetimes::LIFETIMES;
use protocol::v1;
use protocol::v1::admin_server::Admin;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Response, Status};

use super::{Answered, Call, Needs, Service, find_keyspace, millis};
use crate::gateway::copy_to;
use crate::identity::describe;
use crate::observe::Operation;
use crate::route::no_leader;

/// A copy of several shards takes as much memory again as its node may, but no more than this.
const COPY_MEMORY_BYTES_MAX: usize = 256 << 20;

#[tonic::async_trait]
impl Admin for Service {
    async fn status(
        &self,
        request: Request<v1::StatusRequest>,
    ) -> Answered<Response<v1::StatusResponse>> {
        let (_, call) = self.enter(Operation::Status, Needs::Old, request)?;
        let mut response = call.end(Ok(self.report()))?;
        for notice in self.notices() {
            let notice = MetadataValue::from_bytes(notice.as_bytes());
            response.metadata_mut().append_bin(protocol::NOTICE, notice);
        }
        Ok(response)
    }

    async fn flush(
        &self,
        request: Request<v1::FlushRequest>,
    ) -> Answered<Response<v1::FlushResponse>> {
        let (_, mut call) = self.enter(Operation::Flush, Needs::Old, request)?;
        let db = self.db.clone();
        let flushed = self.run_blocking(&mut call, move || db.flush()).await;
        self.end_work(call, flushed.map(|()| v1::FlushResponse {}))
    }

    async fn compact(
        &self,
        request: Request<v1::CompactRequest>,
    ) -> Answered<Response<v1::CompactResponse>> {
        let (_, mut call) = self.enter(Operation::Compact, Needs::New, request)?;
        let turn = &self.host.semaphores.compacting;
        let compacted = self.read_files(&mut call, turn, Db::compact).await;
        self.end_work(call, compacted.map(|()| v1::CompactResponse {}))
    }

    async fn verify(
        &self,
        request: Request<v1::VerifyRequest>,
    ) -> Answered<Response<v1::VerifyResponse>> {
        let (_, mut call) = self.enter(Operation::Verify, Needs::New, request)?;
        let turn = &self.host.semaphores.verifying;
        let verified = self.read_files(&mut call, turn, Db::verify).await;
        self.end_work(call, verified.map(|verified| to_verified(&verified)))
    }

    async fn checkpoint(
        &self,
        request: Request<v1::CheckpointRequest>,
    ) -> Answered<Response<v1::CheckpointResponse>> {
        let (request, call) = self.enter(Operation::Checkpoint, Needs::New, request)?;
        let mut call = self.confirmed(call).await?;
        // It goes on to its end, or to a clean failure, if the client leaves: so it logs itself.
        let directory = request.directory;
        let made = match self.db.is_part() {
            true => {
                let memory_bytes = self.db.stats().engine.memory_budget_bytes;
                let options = holm::Options::new().retention(self.db.retention());
                let options = options.memory(memory_bytes.min(COPY_MEMORY_BYTES_MAX));
                let copy = copy_to(self.host.clone(), directory.clone().into(), options);
                let copying =
                    tokio::spawn(async move { copy.await.inspect(|it| log_copy(&directory, it)) });
                match copying.await.map_err(|error| Status::internal(error.to_string())).flatten() {
                    Ok(made) => Ok(made),
                    Err(status) => return call.end_with(Err(status)),
                }
            }
            false => {
                let db = self.db.clone();
                let copy = move || db.checkpoint(&directory).inspect(|it| log_copy(&directory, it));
                self.run_blocking(&mut call, copy).await
            }
        };
        // A copy of several shards is made of rows that were read.
        let may_be_damaged = !self.db.is_part() && self.knows_damage();
        self.end_work(
            call,
            made.map(|made| v1::CheckpointResponse {
                ts: made.timestamp.raw(),
                tables: made.tables,
                value_files: made.value_files,
                bytes: made.bytes,
                may_be_damaged,
            }),
        )
    }

    async fn change_user(
        &self,
        request: Request<v1::ChangeUserRequest>,
    ) -> Answered<Response<v1::ChangeUserResponse>> {
        let (request, call) = self.enter(Operation::ChangeUser, Needs::New, request)?;
        let mut call = self.confirmed(call).await?;
        let answer = self.change_account(request, &mut call).await;
        if answer.is_err() && self.db.confirm_newest().await.is_err() {
            // The next leader may commit it.
            return call.end_unknown();
        }
        call.end(answer)
    }

    async fn create_token(
        &self,
        request: Request<v1::CreateTokenRequest>,
    ) -> Answered<Response<v1::CreateTokenResponse>> {
        let (request, call) = self.enter(Operation::CreateToken, Needs::New, request)?;
        let call = self.confirmed(call).await?;
        let token = self.host.users.token(&request.user, Duration::from_millis(request.lasting_ms));
        let none = || Error::Invalid(format!("there is no user {:?}", request.user));
        call.end(token.ok_or_else(none).map(|token| v1::CreateTokenResponse { token }))
    }

    async fn list_users(
        &self,
        request: Request<v1::ListUsersRequest>,
    ) -> Answered<Response<v1::ListUsersResponse>> {
        let (_, call) = self.enter(Operation::ListUsers, Needs::Old, request)?;
        let call = self.confirmed(call).await?;
        call.end(self.db.accounts().map(|accounts| describe(&accounts)))
    }
}

impl Service {
    /// Ends a call that has worked on the files. If the shard has ended here meanwhile, its error
    /// would blame the disk.
    fn end_work<M>(&self, call: Call, answer: Result<M>) -> Answered<Response<M>> {
        match answer {
            Err(_) if self.db.has_moved() => call.end_elsewhere(&self.db),
            answer => call.end(answer),
        }
    }

    fn knows_damage(&self) -> bool {
        match self.host.node.get().and_then(Weak::upgrade) {
            Some(node) => {
                node.status().members.iter().any(|it| it.node == node.id() && it.is_damaged)
            }
            None => self.db.stats().damage.is_some(),
        }
    }

    /// Runs work that may find damage. The node learns of that even if the client has left.
    async fn read_files<R: Send + 'static>(
        &self,
        call: &mut Call,
        turn: &Arc<tokio::sync::Mutex<()>>,
        work: fn(&Db) -> Result<R>,
    ) -> Result<R> {
        let turn = turn.clone().lock_owned().await;
        let (db, host) = (self.db.clone(), Arc::downgrade(&self.host));
        let read = move || {
            let _turn = turn;
            let mut done = work(&db);
            host.upgrade().inspect(|host| host.look_for_damage(&mut done));
            done
        };
        self.run_blocking(call, read).await
    }

    /// Makes sure that this node has the newest state, before work that is not to be done twice.
    async fn confirmed(&self, mut call: Call) -> Answered<Call> {
        if self.db.confirm_newest().await.is_err() {
            call.code = Some(Code::Unavailable);
            return Err(no_leader("another node may lead the cluster now: ask again".into()));
        }
        Ok(call)
    }

    pub(super) fn introduce(&self) -> v1::HelloResponse {
        v1::HelloResponse {
            version: env!("CARGO_PKG_VERSION").into(),
            database_id: self.db.id().to_vec().into(),
            now: self.db.now().raw(),
            nodes: vec![self.host.address.clone()],
            key_bytes_max: holm::limits::KEY_BYTES_MAX as u64,
            value_bytes_max: holm::limits::VALUE_BYTES_MAX as u64,
            transaction_bytes_max: holm::limits::TRANSACTION_BYTES_MAX as u64,
            lock_lease_ms: millis(self.host.limits.lease),
            retention_ms: self.db.retention().as_millis().try_into().unwrap_or(u64::MAX),
        }
    }

    pub(super) async fn find_or_create(
        &self,
        request: v1::OpenKeyspaceRequest,
        call: &mut Call,
    ) -> Result<v1::Keyspace> {
        if request.name == LIFETIMES {
            return self.open_lifetimes(request, call).await;
        }
        let found = match find_keyspace(&self.db, &request.name) {
            Err(Error::NoSuchKeyspace { .. }) if request.create => {
                self.host.users.may_create(&call.caller, &request.name)?;
                let db = self.db.clone();
                self.run_blocking(call, move || {
                    let options = KeyspaceOptions::new();
                    let options = if request.tiered { options.tiered() } else { options };
                    let options = match request.buckets {
                        0 => options,
                        buckets => options.hashed(buckets),
                    };
                    db.keyspace_with(&request.name, options)
                })
                .await
            }
            found => found,
        }?;
        let created_ts = self.db.created(&found)?.map_or(0, Timestamp::raw);
        Ok(v1::Keyspace { created_ts, ..to_wire(&found) })
    }

    /// Opens the keyspace with the lifetimes of keys, for another node: in a split database, the
    /// nodes write its rows.
    async fn open_lifetimes(
        &self,
        request: v1::OpenKeyspaceRequest,
        call: &mut Call,
    ) -> Result<v1::Keyspace> {
        let name = request.name;
        let id = match self.db.id_of(&name) {
            Some(id) => id,
            None if request.create => {
                self.host.users.may_create(&call.caller, &name)?;
                let db = self.db.clone();
                self.run_blocking(call, move || db.lifetimes_id()).await?
            }
            None => return Err(Error::NoSuchKeyspace { name }),
        };
        Ok(v1::Keyspace { name, id, ..Default::default() })
    }

    pub(crate) fn list(&self) -> v1::ListKeyspacesResponse {
        v1::ListKeyspacesResponse { keyspaces: self.db.keyspaces().iter().map(to_wire).collect() }
    }

    /// Returns the status of the server.
    pub(crate) fn report(&self) -> v1::StatusResponse {
        self.count();
        let stats = self.db.stats();
        let mut status = self.host.report(&stats, self.db.path());
        status.open_transactions = match self.host.gateway() {
            Some(gateway) => gateway.services().map(|it| it.sessions.open() as u32).sum(),
            None => self.sessions.open() as u32,
        };
        self.host.complete(&mut status);
        status
    }

    /// Returns what an operator should know of the clock. That is no problem of the server, because
    /// all calls work: a machine that was suspended would otherwise fail its health check for good.
    pub(crate) fn notices(&self) -> Vec<String> {
        let mut notices = Vec::new();
        let ahead = self.db.clock_ahead();
        if ahead >= AHEAD_SHOWN_MIN {
            let ahead = quantity::show(ahead);
            let behind = format!("timestamps are {ahead} ahead of the system's clock");
            notices.push(match self.host.node.get() {
                None => format!("{behind}, which was set back"),
                Some(_) => format!(
                    "{behind}: a new leader begins up to 3s ahead, which passes by itself; if \
                     leaders have not changed lately, compare the clocks of the nodes"
                ),
            });
        }
        let forward = self.db.clock_set_forward();
        if forward >= FORWARD_SHOWN_MIN {
            notices.push(format!(
                "the system's clock was set forward by {}, and holds and lifetimes may last that \
                 much longer: if it is right now, start this server again",
                quantity::show(Duration::from_secs(forward.as_secs()))
            ));
        }
        notices
    }
}

/// Minimum lead of the timestamps over the clock that is reported. Time servers correct smaller
/// ones, and a new leader of a cluster begins up to three seconds ahead.
const AHEAD_SHOWN_MIN: Duration = Duration::from_secs(5);

/// Minimum jump of the clock that is reported. Smaller ones matter little to holds and lifetimes.
const FORWARD_SHOWN_MIN: Duration = Duration::from_secs(60);

fn to_wire(keyspace: &holm::Keyspace) -> v1::Keyspace {
    protocol::keyspaces::to_wire(KeyspaceId(keyspace.id()), keyspace.name())
}

pub(crate) fn to_verified(verified: &holm::Verified) -> v1::VerifyResponse {
    v1::VerifyResponse {
        bytes: verified.table_bytes,
        tables: verified.tables,
        versions: verified.versions,
        value_files: verified.value_files,
        value_file_bytes: verified.value_file_bytes,
        log_records: verified.log_records,
        log_segments: verified.log_segments,
    }
}

fn log_copy(directory: &str, made: &holm::Checkpoint) {
    let moment = made.timestamp.to_string();
    tracing::info!(event = "checkpoint", directory, moment, "a copy was made here");
}
