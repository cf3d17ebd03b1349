//! The services of the protocol, on top of the parts that do the work.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use holm_client::{Database, Result, Snapshot};
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::accounts::Right;
use crate::contact::Contact;
use crate::feed::Feed;
use crate::leases::Leases;
use crate::locks::new_id;
use crate::login::Caller;
use crate::proto::etcdserverpb::{self as pb, ResponseHeader};
use crate::refusal::{self, failed, missing};
use crate::row::{Head, Node};
use crate::snapshot;
use crate::span::Span;
use crate::store::Store;
use crate::turn::admission::each_need_of_txn;
use crate::turn::{Ask, Reply};
use crate::validate;
use crate::view::only_reads;
use crate::watch::Watchers;
use crate::writer::Writer;
use crate::{Member, Server, VERSION};

/// Answers that may wait for a slow client of a stream.
const STREAM_BUFFER: usize = 64;

/// Kilobytes of large requests that are carried out at once.
const REQUEST_KB_MAX: usize = 256 << 10;

/// Renewals of one stream that are carried out together.
const RENEWALS_MAX: usize = 256;

/// How often a single server looks whether it is one of a cluster by now.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// Attempts to give up the past before a compacted revision, and the pause between them.
const ATTEMPTS: u32 = 60;
const AGAIN_AFTER: Duration = Duration::from_secs(1);

type Answer<T> = std::result::Result<Response<T>, Status>;
type Stream<T> = ReceiverStream<std::result::Result<T, Status>>;

/// All services. Clones share everything.
#[derive(Clone)]
pub(crate) struct Api(Arc<Parts>);

impl Deref for Api {
    type Target = Parts;

    fn deref(&self) -> &Parts {
        &self.0
    }
}

/// What the services work with.
pub(crate) struct Parts {
    /// Kilobytes of large requests.
    pub(crate) request_kb: Arc<Semaphore>,
    pub(crate) store: Store,
    pub(crate) writer: Writer,
    pub(crate) feed: Feed,
    leases: Leases,
    pub(crate) contact: Contact,
    /// The id of this node; zero until it is one of a cluster.
    node: AtomicU64,
    cluster_id: u64,
    pub(crate) server: Option<Server>,
}

impl Api {
    /// Opens the keyspaces, and begins to follow them.
    pub(crate) async fn open(db: Database, member: Member, server: Option<Server>) -> Result<Api> {
        let store = Store::open(db).await?;
        store.join(&member).await?;
        let writer = match &server {
            Some(server) => Writer::start_in_line(store.clone(), server.has_shards.clone()),
            None => Writer::start(store.clone()),
        };
        let (feed, changes) = Feed::start(&store).await?;
        let (leases, renewals) = Leases::open(&store).await?;
        // Nothing can fail any more.
        let read_from = store.clone();
        let contact = Contact::start(move || {
            let store = read_from.clone();
            async move { async { store.head(&store.db.snapshot().await?).await }.await.is_ok() }
        });
        leases.start(store.clone(), renewals, writer.clone(), &contact);
        tokio::spawn(feed.clone().follow(store.clone(), changes));
        let cluster_id = store.db.id() as u64;
        let request_kb = Arc::new(Semaphore::new(REQUEST_KB_MAX));
        let node = AtomicU64::new(member.id);
        let api = Api(Arc::new(Parts {
            request_kb,
            store,
            writer,
            feed,
            leases,
            contact,
            node,
            cluster_id,
            server,
        }));
        if member.id == 0 && api.server.is_some() {
            tokio::spawn(api.clone().join_later(member));
        }
        Ok(api)
    }

    /// Lists this node anew once it is one of a cluster, which gives it an id.
    async fn join_later(self, member: Member) {
        while let Some(server) = &self.server {
            tokio::time::sleep(LOOK_EVERY).await;
            let id = (server.node)();
            if id == 0 {
                continue;
            }
            let member = Member { id, name: format!("holm-{id}"), ..member.clone() };
            if self.store.join(&member).await.is_ok() {
                self.node.store(id, Ordering::Relaxed);
                return;
            }
        }
    }

    /// Returns the header of an answer.
    pub(crate) fn header(&self, revision: i64) -> ResponseHeader {
        let node = self.node.load(Ordering::Relaxed);
        let (cluster_id, member_id) = (self.cluster_id, member_id(node));
        ResponseHeader { cluster_id, member_id, revision, raft_term: 1 }
    }

    fn full(&self, header: Option<ResponseHeader>) -> Option<ResponseHeader> {
        Some(self.header(header.map_or(0, |header| header.revision)))
    }

    /// Returns the newest revision.
    pub(crate) async fn head(&self) -> std::result::Result<Head, Status> {
        let head = async { self.store.head(&self.store.db.snapshot().await?).await };
        head.await.map_err(|error| failed(&error))
    }

    /// Answers a range from the newest state, or from an earlier one.
    pub(crate) async fn read(
        &self,
        caller: &Caller,
        request: &pb::RangeRequest,
    ) -> std::result::Result<pb::RangeResponse, Status> {
        if request.serializable {
            return self.read_any(caller, request).await;
        }
        let keys = [(Right::Read, Span::new(&request.key, &request.range_end))];
        if request.range_end.is_empty() && request.revision <= 0 {
            let looked_up = self.store.look_up(request).await;
            let (head, response) = looked_up.map_err(|error| failed(&error))?;
            self.admit(caller, head, &keys).await?;
            return Ok(response);
        }
        let (now, head) = self.now(caller, &keys).await?;
        self.store.range(&now, head, request).await
    }

    /// Carries out a transaction that only reads.
    async fn view(
        &self,
        caller: &Caller,
        request: &pb::TxnRequest,
    ) -> std::result::Result<pb::TxnResponse, Status> {
        let mut keys = Vec::new();
        each_need_of_txn(request, &mut |right, span| keys.push((right, span)));
        let (now, head) = self.now(caller, &keys).await?;
        let response = self.store.view(&now, head, request).await?;
        Ok(pb::TxnResponse { header: Some(self.header(head.revision)), ..response })
    }

    /// Returns the newest state, if a caller may read these keys in it.
    async fn now(
        &self,
        caller: &Caller,
        keys: &[(Right, Span)],
    ) -> std::result::Result<(Snapshot, Head), Status> {
        let now = self.store.db.snapshot().await.map_err(|error| failed(&error))?;
        let head = self.store.admit_in(&now, caller, keys).await?;
        Ok((now, head))
    }

    /// Returns the bytes that the database takes on disk, if there is a server to ask.
    pub(crate) async fn size(&self) -> std::result::Result<u64, Status> {
        let Some(Server { admin, .. }) = &self.server else { return Ok(0) };
        let status = admin.status().await.map_err(|error| failed(&error))?;
        Ok(status.table_bytes + status.log_bytes)
    }

    /// Returns the members, and the id of the one that leads.
    async fn members(&self) -> std::result::Result<(Vec<pb::Member>, u64), Status> {
        let nodes = async { self.store.nodes(&self.store.db.snapshot().await?).await };
        let mut nodes = nodes.await.map_err(|error| failed(&error))?;
        let mut leader = 0;
        if let Some(Server { admin, .. }) = &self.server
            && let Ok(cluster) = admin.cluster().await
            && !cluster.members.is_empty()
        {
            // Others have left the cluster.
            nodes.retain(|(id, _)| cluster.members.iter().any(|member| member.node == *id));
            leader = cluster.leader;
        }
        // The leader may not serve this API. Every member answers every request, so it is enough
        // that all of them name the same one: the first.
        let listed = nodes.iter().map(|(id, _)| *id);
        let leader = listed.clone().find(|id| *id == leader).or(listed.min()).map_or(0, member_id);
        let member = |(id, node): (u64, Node)| pb::Member {
            id: member_id(id),
            name: node.name,
            peer_ur_ls: vec![node.peer],
            client_ur_ls: vec![node.client],
            is_learner: false,
        };
        Ok((nodes.into_iter().map(member).collect(), leader))
    }
}

/// Gives up the past before a compacted revision. Should that never succeed, the next compaction
/// does it.
async fn forget(store: Store, revision: i64) {
    for attempt in 1..=ATTEMPTS {
        match store.forget_before(revision).await {
            Ok(()) => return,
            Err(_) if attempt < ATTEMPTS => tokio::time::sleep(AGAIN_AFTER).await,
            Err(error) => {
                let what = "old revisions stay until the next compaction";
                tracing::warn!(event = "etcd_not_compacted", revision, %error, "{what}");
            }
        }
    }
}

/// Serves a stream in a task of its own, and ends it with a refusal once its leader is `lost`.
fn spawn_stream<T: Send + 'static>(
    out: mpsc::Sender<std::result::Result<T, Status>>,
    lost: impl Future<Output = ()> + Send + 'static,
    serve: impl Future<Output = ()> + Send + 'static,
) {
    tokio::spawn(async move {
        tokio::select! {
            () = serve => {}
            () = lost => drop(out.send(Err(refusal::NO_LEADER.into())).await),
        }
    });
}

fn reads_of(keys: &[Vec<u8>]) -> Vec<(Right, Span)> {
    keys.iter().map(|key| (Right::Read, Span::new(key, b""))).collect()
}

fn everything(right: Right) -> [(Right, Span); 1] {
    [(right, Span::new(b"\0", b"\0"))]
}

/// Returns the id that clients see: zero stands for none.
fn member_id(node: u64) -> u64 {
    node.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

#[tonic::async_trait]
impl pb::kv_server::Kv for Api {
    async fn range(&self, request: Request<pb::RangeRequest>) -> Answer<pb::RangeResponse> {
        let caller = Caller::of(&request);
        let request = request.into_inner();
        validate::range(&request)?;
        let response = self.read(&caller, &request).await?;
        Ok(Response::new(pb::RangeResponse { header: self.full(response.header), ..response }))
    }

    async fn put(&self, request: Request<pb::PutRequest>) -> Answer<pb::PutResponse> {
        let caller = Caller::of(&request);
        let request = request.into_inner();
        validate::length(&request)?;
        validate::put(&request)?;
        match self.writer.ask(caller, Ask::Put(request)).await? {
            Reply::Put(done) => {
                Ok(Response::new(pb::PutResponse { header: self.full(done.header), ..done }))
            }
            _ => Err(refusal::STOPPED.into()),
        }
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Answer<pb::DeleteRangeResponse> {
        let caller = Caller::of(&request);
        let request = request.into_inner();
        validate::length(&request)?;
        validate::delete(&request)?;
        match self.writer.ask(caller, Ask::Delete(request)).await? {
            Reply::Delete(done) => Ok(Response::new(pb::DeleteRangeResponse {
                header: self.full(done.header),
                ..done
            })),
            _ => Err(refusal::STOPPED.into()),
        }
    }

    async fn txn(&self, request: Request<pb::TxnRequest>) -> Answer<pb::TxnResponse> {
        let caller = Caller::of(&request);
        let request = request.into_inner();
        validate::length(&request)?;
        validate::txn(&request)?;
        if only_reads(&request) {
            return self.view(&caller, &request).await.map(Response::new);
        }
        match self.writer.ask(caller, Ask::Txn(request)).await? {
            Reply::Txn(done) => {
                Ok(Response::new(pb::TxnResponse { header: self.full(done.header), ..done }))
            }
            _ => Err(refusal::STOPPED.into()),
        }
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Answer<pb::CompactionResponse> {
        let (caller, compacted) = (Caller::of(&request), request.get_ref().revision);
        let Reply::Done(revision) = self.writer.ask(caller, Ask::Compact(compacted)).await? else {
            return Err(refusal::STOPPED.into());
        };
        tokio::spawn(forget(self.store.clone(), compacted));
        Ok(Response::new(pb::CompactionResponse { header: Some(self.header(revision)) }))
    }
}

#[tonic::async_trait]
impl pb::watch_server::Watch for Api {
    type WatchStream = Stream<pb::WatchResponse>;

    async fn watch(
        &self,
        request: Request<Streaming<pb::WatchRequest>>,
    ) -> Answer<Self::WatchStream> {
        let (out, stream) = mpsc::channel(STREAM_BUFFER);
        let watchers = Watchers::new(self.clone(), Caller::of(&request), out.clone());
        let lost = self.contact.lost_for(&request);
        spawn_stream(out, lost, watchers.run(request.into_inner()));
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

#[tonic::async_trait]
impl pb::lease_server::Lease for Api {
    type LeaseKeepAliveStream = Stream<pb::LeaseKeepAliveResponse>;

    async fn lease_grant(
        &self,
        request: Request<pb::LeaseGrantRequest>,
    ) -> Answer<pb::LeaseGrantResponse> {
        let caller = Caller::of(&request);
        let pb::LeaseGrantRequest { ttl, id } = request.into_inner();
        let id = if id == 0 { new_id() } else { id };
        match self.writer.ask(caller, Ask::Grant { id, ttl }).await? {
            Reply::Lease(revision, Some(lease)) => {
                let (header, error) = (Some(self.header(revision)), String::new());
                Ok(Response::new(pb::LeaseGrantResponse { header, id, ttl: lease.ttl, error }))
            }
            _ => Err(refusal::STOPPED.into()),
        }
    }

    async fn lease_revoke(
        &self,
        request: Request<pb::LeaseRevokeRequest>,
    ) -> Answer<pb::LeaseRevokeResponse> {
        match self.writer.ask(Caller::of(&request), Ask::Revoke(request.get_ref().id)).await? {
            Reply::Done(revision) => {
                Ok(Response::new(pb::LeaseRevokeResponse { header: Some(self.header(revision)) }))
            }
            _ => Err(refusal::STOPPED.into()),
        }
    }

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Answer<Self::LeaseKeepAliveStream> {
        let (out, stream) = mpsc::channel(STREAM_BUFFER);
        let (api, caller) = (self.clone(), Caller::of(&request));
        let renew = move |request: std::result::Result<pb::LeaseKeepAliveRequest, Status>| {
            let (api, caller) = (api.clone(), caller.clone());
            async move {
                let id = request?.id;
                let (revision, ttl) = match api.writer.renew(caller, id).await? {
                    // A lease that is not there has no time.
                    Reply::Lease(revision, lease) => (revision, lease.map_or(0, |it| it.ttl)),
                    _ => (0, 0),
                };
                Ok(pb::LeaseKeepAliveResponse { header: Some(api.header(revision)), id, ttl })
            }
        };
        // Clients renew all their leases on one stream.
        let lost = self.contact.lost_for(&request);
        let mut answers = request.into_inner().map(renew).buffered(RENEWALS_MAX);
        spawn_stream(out.clone(), lost, async move {
            while let Some(answer) = answers.next().await {
                let is_over = answer.is_err();
                if out.send(answer).await.is_err() || is_over {
                    return;
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Answer<pb::LeaseTimeToLiveResponse> {
        let caller = Caller::of(&request);
        let pb::LeaseTimeToLiveRequest { id, keys } = request.into_inner();
        let look = async {
            let now = self.store.db.snapshot().await?;
            let lease = self.store.lease(&now, id).await?;
            let keys = match lease.is_some() && keys {
                true => self.store.keys_of(&now, id).await?,
                false => Vec::new(),
            };
            Ok((self.store.head(&now).await?, lease, keys))
        };
        let (head, lease, keys) = look.await.map_err(|error: holm_client::Error| failed(&error))?;
        self.admit(&caller, head, &reads_of(&keys)).await?;
        let ttl = lease.map_or(-1, |lease| self.leases.left(id).unwrap_or(lease.ttl));
        let (header, granted_ttl) =
            (Some(self.header(head.revision)), lease.map_or(0, |it| it.ttl));
        Ok(Response::new(pb::LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys }))
    }

    async fn lease_leases(
        &self,
        request: Request<pb::LeaseLeasesRequest>,
    ) -> Answer<pb::LeaseLeasesResponse> {
        let caller = Caller::of(&request);
        let (now, head) = self.now(&caller, &[]).await?;
        let leases = self.store.leases(&now).await.map_err(|error| failed(&error))?;
        if self.admit(&caller, head, &everything(Right::Read)).await.is_err() {
            for (id, _) in &leases {
                let keys = self.store.keys_of(&now, *id).await.map_err(|error| failed(&error))?;
                self.admit(&caller, head, &reads_of(&keys)).await?;
            }
        }
        let leases = leases.into_iter().map(|(id, _)| pb::LeaseStatus { id }).collect();
        Ok(Response::new(pb::LeaseLeasesResponse {
            header: Some(self.header(head.revision)),
            leases,
        }))
    }
}

/// What to do instead of changing members here.
const MEMBERS: &str = "nodes join with `holm start --join`, and leave with `holm cluster remove`";

#[tonic::async_trait]
impl pb::cluster_server::Cluster for Api {
    async fn member_add(&self, _: Request<pb::MemberAddRequest>) -> Answer<pb::MemberAddResponse> {
        Err(missing(MEMBERS))
    }

    async fn member_remove(
        &self,
        _: Request<pb::MemberRemoveRequest>,
    ) -> Answer<pb::MemberRemoveResponse> {
        Err(missing(MEMBERS))
    }

    async fn member_update(
        &self,
        _: Request<pb::MemberUpdateRequest>,
    ) -> Answer<pb::MemberUpdateResponse> {
        Err(missing(MEMBERS))
    }

    async fn member_list(
        &self,
        request: Request<pb::MemberListRequest>,
    ) -> Answer<pb::MemberListResponse> {
        self.now(&Caller::of(&request), &[]).await?;
        let (header, (members, _)) = (Some(self.header(0)), self.members().await?);
        Ok(Response::new(pb::MemberListResponse { header, members }))
    }

    async fn member_promote(
        &self,
        _: Request<pb::MemberPromoteRequest>,
    ) -> Answer<pb::MemberPromoteResponse> {
        Err(missing(MEMBERS))
    }
}

#[tonic::async_trait]
impl pb::maintenance_server::Maintenance for Api {
    type SnapshotStream = Stream<pb::SnapshotResponse>;

    /// There is no quota, so there is never an alarm.
    async fn alarm(&self, request: Request<pb::AlarmRequest>) -> Answer<pb::AlarmResponse> {
        let only_asks = request.get_ref().action() == pb::alarm_request::AlarmAction::Get;
        let needs = if only_asks { &[][..] } else { &everything(Right::Write) };
        let (_, head) = self.now(&Caller::of(&request), needs).await?;
        let header = Some(self.header(head.revision));
        Ok(Response::new(pb::AlarmResponse { header, alarms: Vec::new() }))
    }

    async fn status(&self, request: Request<pb::StatusRequest>) -> Answer<pb::StatusResponse> {
        let (_, head) = self.now(&Caller::of(&request), &[]).await?;
        let header = self.header(head.revision);
        let index = header.revision.max(0) as u64;
        let size = self.size().await? as i64;
        let (_, leader) = self.members().await?;
        Ok(Response::new(pb::StatusResponse {
            header: Some(header),
            version: VERSION.to_string(),
            leader,
            raft_index: index,
            raft_term: header.raft_term,
            raft_applied_index: index,
            db_size: size,
            db_size_in_use: size,
            storage_version: "3.5.0".to_string(),
            ..pb::StatusResponse::default()
        }))
    }

    /// There is nothing to do: the database does this by itself.
    async fn defragment(
        &self,
        _: Request<pb::DefragmentRequest>,
    ) -> Answer<pb::DefragmentResponse> {
        Ok(Response::new(pb::DefragmentResponse { header: Some(self.header(0)) }))
    }

    async fn hash(&self, _: Request<pb::HashRequest>) -> Answer<pb::HashResponse> {
        Err(missing("nodes compare their data by themselves: `holm cluster` tells"))
    }

    async fn hash_kv(&self, _: Request<pb::HashKvRequest>) -> Answer<pb::HashKvResponse> {
        Err(missing("nodes compare their data by themselves: `holm cluster` tells"))
    }

    async fn snapshot(
        &self,
        request: Request<pb::SnapshotRequest>,
    ) -> Answer<Self::SnapshotStream> {
        self.admit(&Caller::of(&request), self.head().await?, &everything(Right::Read)).await?;
        let (out, stream) = mpsc::channel(STREAM_BUFFER);
        tokio::spawn(snapshot::send(self.clone(), out));
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn move_leader(
        &self,
        _: Request<pb::MoveLeaderRequest>,
    ) -> Answer<pb::MoveLeaderResponse> {
        Err(missing("use `holm cluster lead`"))
    }

    async fn downgrade(&self, _: Request<pb::DowngradeRequest>) -> Answer<pb::DowngradeResponse> {
        Err(missing("start the earlier program"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::etcdserverpb::compare::{CompareResult, TargetUnion};
    use crate::proto::etcdserverpb::kv_server::Kv;
    use crate::proto::etcdserverpb::maintenance_server::Maintenance;
    use crate::proto::etcdserverpb::request_op;

    async fn open(db: Database, id: u64) -> Api {
        let (name, url) = (format!("holm-{id}"), format!("http://{id}:2379"));
        let member = Member { id, name, peer: url.clone(), client: url };
        Api::open(db, member, None).await.unwrap()
    }

    fn op(request: request_op::Request) -> pb::RequestOp {
        pb::RequestOp { request: Some(request) }
    }

    #[tokio::test]
    async fn a_transaction_that_only_reads_needs_no_writer() {
        let directory = tempfile::tempdir().unwrap();
        let db = Database::open(directory.path().to_str().unwrap()).await.unwrap();
        let mut api = open(db, 1).await;
        for key in ["a", "b", "c", "a"] {
            let put = pb::PutRequest { key: key.into(), value: key.into(), ..Default::default() };
            api.put(Request::new(put)).await.unwrap();
        }
        let range = |key: &str, end: &str| pb::RangeRequest {
            key: key.into(),
            range_end: end.into(),
            ..pb::RangeRequest::default()
        };
        let all = || range("a", "z");
        let ranges = [
            range("a", ""),
            range("none", ""),
            range("z", "a"),
            all(),
            pb::RangeRequest { limit: 1, ..all() },
            pb::RangeRequest { count_only: true, ..all() },
            pb::RangeRequest { revision: 3, ..all() },
            pb::RangeRequest { revision: 5, sort_order: 2, sort_target: 3, ..all() },
        ];
        let reads = || ranges.iter().cloned().map(|it| op(request_op::Request::RequestRange(it)));
        let compare = |key: &str, end: &str, version| pb::Compare {
            key: key.into(),
            range_end: end.into(),
            result: CompareResult::Greater.into(),
            target_union: Some(TargetUnion::Version(version)),
            ..pb::Compare::default()
        };
        let txn = |compare| pb::TxnRequest {
            compare: vec![compare],
            success: reads().collect(),
            failure: reads().take(2).collect(),
        };
        let inner = |compare| op(request_op::Request::RequestTxn(txn(compare)));
        let future = pb::RangeRequest { revision: 99, ..all() };
        let txns = [
            pb::TxnRequest::default(),
            txn(compare("a", "", 1)),
            txn(compare("none", "", 0)),
            txn(compare("none", "", -1)),
            txn(compare("a", "z", 0)),
            txn(compare("a", "z", 1)),
            pb::TxnRequest {
                success: vec![inner(compare("b", "", 0)), inner(compare("b", "", 1))],
                ..txn(compare("a", "", 0))
            },
            pb::TxnRequest {
                success: vec![op(request_op::Request::RequestRange(future))],
                ..pb::TxnRequest::default()
            },
        ];
        let mut expected = Vec::new();
        for txn in &txns {
            expected.push(match api.writer.ask(Caller::Server, Ask::Txn(txn.clone())).await {
                Ok(Reply::Txn(done)) => {
                    Ok(pb::TxnResponse { header: api.full(done.header), ..done })
                }
                other => Err(other.unwrap_err().to_string()),
            });
        }
        Arc::get_mut(&mut api.0).unwrap().writer = Writer::stopped();
        for (txn, expected) in txns.into_iter().zip(expected) {
            let answer = api.txn(Request::new(txn.clone())).await;
            let answer = answer.map(Response::into_inner).map_err(|status| status.to_string());
            assert_eq!(answer, expected, "{txn:?}");
        }
    }

    /// Such streams stayed open and silent, so their clients never went to another node.
    #[tokio::test]
    async fn streams_that_require_a_leader_end_without_one() {
        use http_body_util::{BodyExt, StreamBody};
        let directory = tempfile::tempdir().unwrap();
        let db = Database::open(directory.path().to_str().unwrap()).await.unwrap();
        let mut api = open(db, 1).await;
        tokio::time::pause();
        Arc::get_mut(&mut api.0).unwrap().contact = Contact::start(std::future::pending);
        for method in ["Watch/Watch", "Lease/LeaseKeepAlive"] {
            for (required, expected) in [("true", Some("etcdserver: no leader")), ("", None)] {
                type Frame = std::result::Result<http_body::Frame<bytes::Bytes>, Status>;
                let silent = StreamBody::new(futures_util::stream::pending::<Frame>());
                let request = http::Request::post(format!("/etcdserverpb.{method}"));
                let request = request.header("hasleader", required);
                let request = request.body(tonic::body::Body::new(silent)).unwrap();
                let answer = crate::connection::call(&api, request).await.into_body().collect();
                let ended = tokio::time::timeout(Duration::from_secs(10), answer).await.ok();
                let status = ended.and_then(|it| Status::from_header_map(it.unwrap().trailers()?));
                assert_eq!(status.as_ref().map(Status::message), expected, "{method}");
            }
        }
    }

    #[tokio::test]
    async fn all_members_name_the_same_leader() {
        let directory = tempfile::tempdir().unwrap();
        let db = Database::open(directory.path().to_str().unwrap()).await.unwrap();
        let apis = [open(db.clone(), 1).await, open(db.clone(), 2).await, open(db, 3).await];
        let mut leaders = Vec::new();
        for api in &apis {
            let status = api.status(Request::new(pb::StatusRequest {})).await.unwrap();
            leaders.push(status.into_inner().leader);
        }
        assert_eq!(leaders, [member_id(1); 3]);
    }
}
