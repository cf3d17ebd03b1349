//! The services of the protocol, on top of the parts that do the work. Those of keys and watches
//! are here.

mod leases;
mod operators;

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::stream::BoxStream;
use holm_client::{Database, Result, Snapshot};
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::accounts::Right;
use crate::chunks::chunks;
use crate::compaction;
use crate::contact::{Contact, probe};
use crate::feed::Feed;
use crate::leases::Leases;
use crate::locks::{Queues, Waiters};
use crate::login::Caller;
use crate::proto::etcdserverpb::{self as pb, ResponseHeader};
use crate::reattach::finish_recovery;
use crate::recovery::Recoveries;
use crate::refusal::{self, failed};
use crate::relay;
use crate::row::Head;
use crate::span::Span;
use crate::stale::{Read, is_serializable};
use crate::store::Store;
use crate::turn::{Ask, Reply};
use crate::validate;
use crate::view::only_reads;
use crate::watch::{self, Watchers};
use crate::writer::Writer;
use crate::{Member, Server};

/// Answers that may wait for a slow client of a stream.
const STREAM_BUFFER: usize = 64;

/// Kilobytes of large requests that are carried out at once.
const REQUEST_KB_MAX: usize = 256 << 10;

/// How often a server looks whether it is one of a cluster by now, or that was recovered.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// How long a server that starts waits for the keys and leases of a restored database to match.
const MATCH_TIME: Duration = Duration::from_secs(5);

/// The longest pause between attempts to finish a recovery, each of which may read all rows.
const PAUSE_MAX: Duration = Duration::from_secs(120);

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
    /// The places of watches that read the past.
    pub(crate) replays: Semaphore,
    pub(crate) store: Store,
    pub(crate) writer: Writer,
    pub(crate) feed: Feed,
    pub(crate) leases: Leases,
    pub(crate) queues: Queues,
    pub(crate) waiters: Waiters,
    pub(crate) contact: Contact,
    /// The id of this node; zero until it is one of a cluster.
    node: AtomicU64,
    cluster_id: u64,
    pub(crate) server: Option<Server>,
}

impl Api {
    /// Opens the keyspaces, and begins to follow them.
    pub(crate) async fn open(db: Database, member: Member, server: Option<Server>) -> Result<Api> {
        let is_older = db.find_keyspace("etcd").await?.is_some();
        let mut store = Store::open(db).await?;
        if let Some(server) = &server {
            store.recoveries = Some(Recoveries::new(server.recovery.clone()));
            store.allows_overwrites = server.allows_overwrites.clone();
            store.tell_guarded = server.tell_guarded.clone();
            store.tell_importing = server.tell_importing.clone();
            let node = server.node.clone();
            store.is_shared = Arc::new(move || node() != 0);
        }
        let jumps = is_older && (store.was_served().await? || store.doubt_import().await?);
        store.note_recovery(jumps).await?;
        // A full disk needs this API, for the compaction that makes room.
        let is_listed = match store.join(&member).await {
            Err(error) if error.is_disk_full() => false,
            joined => joined.map(|()| true)?,
        };
        let writer = match &server {
            Some(server) => {
                let writer = Writer::start_in_line(store.clone(), server.has_shards.clone());
                writer.among(server.peers.clone(), store.rivals.clone())
            }
            None => Writer::start(store.clone()),
        };
        let feed = Feed::default();
        let (leases, renewals) = Leases::open(&store).await?;
        // Nothing can fail any more.
        if let Some(server) = &server {
            server.peers.take_relayed(relay::taker(writer.clone())).await;
        }
        let (read_from, told) = (store.clone(), feed.clone());
        let contact = Contact::start(move || probe(read_from.clone(), told.clone()));
        tokio::spawn(compaction::resume(store.clone()));
        let has_shards = server.as_ref().map(|server| server.has_shards.clone());
        let has_shards = has_shards.unwrap_or_else(|| Arc::new(|| false));
        leases.start(store.clone(), renewals, writer.clone(), &contact, has_shards);
        tokio::spawn(feed.clone().follow(store.clone()));
        let cluster_id = store.db.id() as u64;
        let request_kb = Arc::new(Semaphore::new(REQUEST_KB_MAX));
        let node = AtomicU64::new(member.id);
        let api = Api(Arc::new(Parts {
            request_kb,
            replays: Semaphore::new(crate::watch::REPLAYS_MAX),
            store,
            writer,
            feed,
            leases,
            queues: Queues::default(),
            waiters: server.as_ref().map(|server| server.waiters.clone()).unwrap_or_default(),
            contact,
            node,
            cluster_id,
            server,
        }));
        if api.server.is_some() {
            // Otherwise clients would give up leases that are about to be granted anew. What fails
            // or takes long is done in the background.
            let _ =
                tokio::time::timeout(MATCH_TIME, finish_recovery(&api.store, &api.writer)).await;
            tokio::spawn(api.clone().follow_cluster(member, is_listed));
        }
        Ok(api)
    }

    /// Lists this node anew once it is one of a cluster, which gives it an id, and after each
    /// recovery, which may have lost the list, and leaves more to mend.
    async fn follow_cluster(self, mut member: Member, is_listed: bool) {
        let (mut listed, mut pause) = (is_listed.then_some((member.id, 0)), LOOK_EVERY);
        while let Some(server) = &self.server {
            tokio::time::sleep(pause).await;
            let wanted = (server.member)();
            let now @ (id, _) = (wanted.id, (server.recovery)());
            if id != 0 && wanted != member {
                (member, listed) = (wanted, None);
            }
            let is_due = listed.is_none_or(|listed| id != 0 && now != listed);
            if is_due && self.store.join(&member).await.is_ok() {
                self.node.store(member.id, Ordering::Relaxed);
                listed = Some(now);
            }
            if !self.store.is_unmatched() {
                continue;
            }
            match finish_recovery(&self.store, &self.writer).await {
                Ok(()) => pause = LOOK_EVERY,
                Err(status) => {
                    let what = "keys and leases cannot be matched yet, so some keys may outlive \
                                their leases: if this goes on, look at `holm cluster shards`";
                    tracing::warn!(event = "etcd_leases_wait", error = status.message(), "{what}");
                    pause = (2 * pause).min(PAUSE_MAX);
                }
            }
        }
    }

    /// Returns the header of an answer.
    pub(crate) fn header(&self, revision: i64) -> ResponseHeader {
        let node = self.node.load(Ordering::Relaxed);
        let (cluster_id, member_id) = (self.cluster_id, member_id(node));
        let raft_term = self.server.as_ref().map_or(0, |server| (server.term)()).max(1);
        ResponseHeader { cluster_id, member_id, revision, raft_term }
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
        let response = if is_serializable(request) {
            self.read_any(caller, request).await?
        } else {
            let now = self.store.db.snapshot().await.map_err(|error| failed(&error))?;
            request.read_in(&self.store, &now, caller).await?
        };
        Ok(pb::TxnResponse { header: self.full(response.header), ..response })
    }

    /// Returns the newest state, if a caller has these rights in it.
    pub(crate) async fn now(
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
}

/// Serves a stream in a task of its own while its client is there, and ends it with a refusal once
/// its leader is `lost`.
pub(crate) fn spawn_stream<T: Send + 'static>(
    out: mpsc::Sender<std::result::Result<T, Status>>,
    lost: impl Future<Output = ()> + Send + 'static,
    serve: impl Future<Output = ()> + Send + 'static,
) {
    tokio::spawn(async move {
        tokio::select! {
            () = serve => {}
            () = out.closed() => {}
            () = lost => drop(out.send(Err(refusal::NO_LEADER.into())).await),
        }
    });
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

    type RangeStreamStream =
        BoxStream<'static, std::result::Result<pb::RangeStreamResponse, Status>>;

    async fn range_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Answer<Self::RangeStreamStream> {
        let (caller, lost) = (Caller::of(&request), self.contact.lost_for(&request));
        let request = request.into_inner();
        validate::range(&request)?;
        chunks(self.clone(), caller, request, lost).map(Response::new)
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
        let revision = compaction::compact(&self.store, &self.writer, caller, compacted).await?;
        Ok(Response::new(pb::CompactionResponse { header: Some(self.header(revision)) }))
    }
}

impl Api {
    /// Begins a stream of watches, and returns its answers.
    pub(crate) fn watch(
        &self,
        request: Request<Streaming<pb::WatchRequest>>,
    ) -> mpsc::Receiver<std::result::Result<watch::Answer, Status>> {
        let (out, stream) = mpsc::channel(STREAM_BUFFER);
        let (api, caller, sender) = (self.clone(), Caller::of(&request), out.clone());
        let lost = self.contact.lost_for(&request);
        spawn_stream(out, lost, async move {
            let _listener = api.feed.listen().await;
            Watchers::new(api, caller, sender).run(request.into_inner()).await;
        });
        stream
    }
}

#[cfg(test)]
pub(crate) mod tests;
