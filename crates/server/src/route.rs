//! Routing of calls: to this node, or to the one that leads the cluster.
//!
//! ```text
//!   a call ──► this node has the database ──► Service
//!          ├─► another one leads ──► the same call, there ──► its answer, as it is
//!          ├─► none leads ──► wait for one, for a while
//!          └─► the database is split ──► Gateway: a shard for each key
//! ```
//!
//! A client therefore needs only one reachable address. A call is forwarded once: if a node gets a
//! forwarded call and does not lead, it refuses it, and the client repeats it.

use std::collections::HashSet;
use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderName, HeaderValue};
use hyper_util::client::legacy::connect::HttpConnector;
use protocol::connect::FailTogether;
use protocol::error::status;
use protocol::local::until_deposed;
use protocol::small::{Alone, Answered, SmallCalls};
use protocol::v1;
use protocol::v1::admin_server::AdminServer;
use protocol::v1::cluster_client::ClusterClient;
use protocol::v1::database_client::DatabaseClient;
use protocol::v1::database_server::DatabaseServer;
use protocol::v1::error::Kind;
use tls::rustls::ClientConfig;
use tls::{NODE_NAME, NodeCerts, Pem};
use tokio::sync::watch;
use tonic::body::Body;
use tonic::metadata::MetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, ConnectError, Status};
use tower::Service as _;

use crate::gateway::Gateway;
use crate::identity::{NODE, Peer, Users, not_local, unknown};
use crate::service::{Place, Service};

/// How long a call waits for a leader. An election takes less than a second.
const LEADER_TIME: Duration = Duration::from_secs(3);

/// How long a forwarded call may take to arrive.
const CALL_TIME: Duration = Duration::from_secs(60);

/// Time limit for connecting to the leader.
const CONNECT_TIME: Duration = Duration::from_secs(1);

/// The same for the handshake of TLS: a frozen process still accepts connections.
const HANDSHAKE_TIME: Duration = Duration::from_secs(4);

/// Interval of pings to a silent leader, and the time limit for the answer.
const PING_EVERY: Duration = Duration::from_secs(2);

/// Flow control windows for the leader's answers, in bytes: for all of them, and for one.
const CONNECTION_AHEAD_BYTES: u32 = 64 << 20;
const ANSWER_AHEAD_BYTES: u32 = 4 << 20;

/// The same for rows and changes, which clients may leave unread for long. They have a connection
/// of their own, with room for thousands of them, so that they never hold up other answers.
const STREAMS_AHEAD_BYTES: u32 = (1 << 31) - 1;
const STREAM_AHEAD_BYTES: u32 = 256 << 10;

/// Marks calls that another node has forwarded.
pub(crate) const HANDED_ON: &str = "holm-handed-on";

/// The beginning of the paths of the calls about keys.
const DATABASE: &str = "/holm.v1.Database/";

/// The methods that are answered by rows or changes.
const STREAMS: [&str; 2] = ["/Scan", "/Watch"];

/// Contains the leader's address, for clients.
const LEADER: HeaderName = HeaderName::from_static(protocol::LEADER);

/// The current destination of calls.
pub(crate) struct Route {
    now: ArcSwap<Served>,
    changes: watch::Sender<()>,
}

/// The place where the database is served.
pub(crate) enum Served {
    /// This server.
    Here(Here),
    /// The node that leads the cluster; `None` during an election.
    Away(Option<Arc<Leader>>),
    /// Several nodes, each with some of the shards.
    Split(Box<Split>),
}

/// A database in several shards.
pub(crate) struct Split {
    /// Where the first shard is, whose leader answers everything that is not about keys. Never
    /// `Split`.
    pub(crate) first: Served,
    pub(crate) gateway: Arc<Gateway>,
    database: DatabaseServer<Gateway>,
}

impl Split {
    pub(crate) fn new(first: Served, gateway: Gateway) -> Split {
        let gateway = Arc::new(gateway);
        gateway.host.turn_to(&gateway);
        let database = with_limits(DatabaseServer::from_arc(gateway.clone()));
        Split { first, gateway, database }
    }
}

impl Served {
    /// Returns the place of the first shard.
    fn first(&self) -> &Served {
        match self {
            Served::Split(split) => &split.first,
            whole => whole,
        }
    }

    /// Returns where calls of a method are answered: those about keys at all shards, others at the
    /// first.
    fn of(&self, path: &str) -> &Served {
        if path.starts_with(DATABASE) { self } else { self.first() }
    }

    /// Returns true if the other node at an address leads the database, or one of its shards.
    pub(crate) fn is_led_at(&self, address: &str) -> bool {
        match self {
            Served::Here(_) | Served::Away(None) => false,
            Served::Away(Some(leader)) => leader.address == address,
            Served::Split(split) => split.gateway.is_led_at(address),
        }
    }

    /// Returns the services of this node.
    fn services(&self) -> Vec<Arc<Service>> {
        match self {
            Served::Here(here) => vec![here.service.clone()],
            Served::Away(_) => Vec::new(),
            Served::Split(split) => split.gateway.services().collect(),
        }
    }
}

fn client_on(channel: &Channel, mark: &Mark) -> DatabaseClient<Marked> {
    DatabaseClient::with_interceptor(channel.clone(), mark.clone())
        .max_decoding_message_size(usize::MAX)
        .max_encoding_message_size(usize::MAX)
}

fn with_limits<S>(server: DatabaseServer<S>) -> DatabaseServer<S> {
    let message_bytes = protocol::MESSAGE_BYTES_MAX;
    server.max_decoding_message_size(message_bytes).max_encoding_message_size(usize::MAX)
}

/// The database of this server, with its generated services.
#[derive(Clone)]
pub(crate) struct Here {
    pub(crate) service: Arc<Service>,
    pub(crate) database: DatabaseServer<Service>,
    pub(crate) admin: AdminServer<Service>,
}

/// The way to the node that leads.
pub(crate) struct Leader {
    address: String,
    /// The address, for clients.
    header: HeaderValue,
    certs: Option<Arc<NodeCerts>>,
    connections: ArcSwap<Connections>,
    mark: Mark,
}

/// The connections to another node. Each is opened by the first call that needs it.
struct Connections {
    channel: Channel,
    /// For rows and changes.
    streams: Channel,
    small: SmallCalls<Marked>,
    /// The certificates for them, which may end before the connections do.
    tls: Option<Arc<ClientConfig>>,
}

impl Connections {
    /// Returns `None` for an invalid address.
    fn new(address: &str, certs: Option<&NodeCerts>, mark: &Mark) -> Option<Connections> {
        let scheme = if certs.is_some() { "https" } else { "http" };
        let mut endpoint = Endpoint::from_shared(format!("{scheme}://{address}")).ok()?;
        // If they are renewed in between, the next call notices.
        let client = certs.map(NodeCerts::client);
        if let Some(certs) = certs {
            let Pem { authority, certificate, key } = certs.pem();
            let tls = ClientTlsConfig::new()
                .ca_certificate(Certificate::from_pem(authority))
                .identity(Identity::from_pem(certificate, key))
                .domain_name(NODE_NAME)
                .timeout(HANDSHAKE_TIME);
            endpoint = endpoint.tls_config(tls).ok()?;
        }
        let endpoint = endpoint
            .initial_connection_window_size(CONNECTION_AHEAD_BYTES)
            .initial_stream_window_size(ANSWER_AHEAD_BYTES)
            .http2_keep_alive_interval(PING_EVERY)
            .keep_alive_timeout(PING_EVERY);
        let mut connector = HttpConnector::new();
        connector.enforce_http(false);
        connector.set_nodelay(true);
        connector.set_connect_timeout(Some(CONNECT_TIME));
        let channel = endpoint.connect_with_connector_lazy(FailTogether::new(connector.clone()));
        let streams = endpoint
            .initial_connection_window_size(STREAMS_AHEAD_BYTES)
            .initial_stream_window_size(STREAM_AHEAD_BYTES)
            .connect_with_connector_lazy(FailTogether::new(connector));
        let small = SmallCalls::new(client_on(&channel, mark));
        Some(Connections { channel, streams, small, tls: client })
    }
}

/// Marks a call as forwarded, with the proof that a node sends it.
#[derive(Clone)]
pub(crate) struct Mark(Arc<Users>);

impl Interceptor for Mark {
    fn call(&mut self, mut request: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
        let metadata = request.metadata_mut();
        metadata.insert(HANDED_ON, MetadataValue::from_static("1"));
        let proof = self.0.proof().and_then(|it| MetadataValue::try_from(it.as_bytes()).ok());
        if let Some(proof) = proof {
            metadata.insert(NODE, proof);
        }
        Ok(request)
    }
}

/// The way to another node.
pub(crate) type Marked = InterceptedService<Channel, Mark>;

impl Leader {
    /// Returns the address for nodes and clients.
    pub(crate) fn address(&self) -> &str {
        &self.address
    }
}

impl Here {
    pub(crate) fn new(service: Arc<Service>) -> Here {
        Here {
            database: with_limits(DatabaseServer::from_arc(service.clone())),
            admin: AdminServer::from_arc(service.clone()),
            service,
        }
    }
}

impl Leader {
    /// Returns the node at an address, which is connected to on the first call; `None` for an
    /// invalid address.
    pub(crate) fn new(
        address: &str,
        certs: Option<&Arc<NodeCerts>>,
        users: &Arc<Users>,
    ) -> Option<Leader> {
        let header = HeaderValue::from_str(address).ok()?;
        let (address, certs, mark) = (address.to_string(), certs.cloned(), Mark(users.clone()));
        let connections = Connections::new(&address, certs.as_deref(), &mark)?;
        let connections = ArcSwap::from_pointee(connections);
        Some(Leader { address, header, certs, connections, mark })
    }

    /// Returns the connections, new ones if the certificates have been renewed.
    fn connections(&self) -> Guard<Arc<Connections>> {
        let now = self.connections.load();
        let Some(certs) = &self.certs else { return now };
        if now.tls.as_ref().is_some_and(|tls| Arc::ptr_eq(tls, &certs.client())) {
            return now;
        }
        if let Some(new) = Connections::new(&self.address, Some(certs), &self.mark) {
            self.connections.store(Arc::new(new));
        }
        self.connections.load()
    }

    /// Returns a client for single calls.
    pub(crate) fn client(&self) -> DatabaseClient<Marked> {
        client_on(&self.connections().channel, &self.mark)
    }

    /// Returns a client for calls that are answered by a stream.
    pub(crate) fn stream_client(&self) -> DatabaseClient<Marked> {
        client_on(&self.connections().streams, &self.mark)
    }

    /// Returns a client for calls about the cluster.
    pub(crate) fn cluster(&self) -> ClusterClient<Marked> {
        ClusterClient::with_interceptor(self.connections().channel.clone(), self.mark.clone())
            .max_decoding_message_size(usize::MAX)
    }

    /// Waits for the answer to a forwarded call, until the node `leads` no more.
    pub(crate) async fn while_leading<A>(
        &self,
        leads: impl Fn(&str) -> bool,
        answer: impl Future<Output = A>,
    ) -> Result<A, Status> {
        let address = &self.address;
        tokio::select! {
            biased;
            answer = answer => Ok(answer),
            // As if the connection had broken: the call may have happened.
            () = until_deposed(|| leads(address)) => {
                Err(Status::unavailable(format!("{address} does not answer, and leads no more")))
            }
        }
    }

    /// Forwards a small call.
    pub(crate) fn ask<Q: Alone>(
        &self,
        request: Q,
    ) -> impl Future<Output = Answered<Q::Answer>> + Send + use<Q> {
        self.connections().small.ask(&self.address, request)
    }

    /// Has the node split a shard that it leads.
    pub(crate) async fn split(&self, request: v1::SplitRequest) -> Result<(), Status> {
        let mut client = self.cluster();
        client.split(request).await.map(drop).map_err(|status| self.explain(&status))
    }

    /// Returns the transactions that the node knows, and its last deadlocks if they are wanted.
    pub(crate) async fn running(
        &self,
        deadlocks: bool,
    ) -> Result<v1::TransactionsResponse, Status> {
        let mut client = self.cluster();
        let answer = client.transactions(v1::TransactionsRequest { here: true, deadlocks }).await;
        answer.map(tonic::Response::into_inner).map_err(|status| self.explain(&status))
    }

    /// Returns the shards that the node leads.
    pub(crate) async fn shards(&self) -> Result<Vec<v1::Shard>, Status> {
        let mut client = self.cluster();
        let answer = client.shards(v1::ShardsRequest { here: true }).await;
        answer.map(|answer| answer.into_inner().shards).map_err(|it| self.explain(&it))
    }

    /// Returns the state of the cluster, which the node leads.
    pub(crate) async fn members(&self) -> Result<v1::MembersResponse, Status> {
        let answer = self.cluster().members(v1::MembersRequest {}).await;
        answer.map(tonic::Response::into_inner).map_err(|it| self.explain(&it))
    }

    /// Returns all shards, whichever nodes lead them.
    pub(crate) async fn all_shards(&self) -> Result<Vec<v1::Shard>, Status> {
        let answer = self.cluster().shards(v1::ShardsRequest { here: false }).await;
        answer.map(|answer| answer.into_inner().shards).map_err(|it| self.explain(&it))
    }

    /// Asks the node, which leads a shard, with which entry its rows at a timestamp are complete.
    pub(crate) async fn close(
        &self,
        request: v1::CloseRequest,
    ) -> Result<v1::CloseResponse, Status> {
        let mut client = self.cluster();
        client.close(request).await.map(tonic::Response::into_inner)
    }

    /// Has the node, which leads the cluster, remove another one.
    pub(crate) async fn remove(&self, node: u64) -> Result<(), Status> {
        let mut client = self.cluster();
        client
            .remove(v1::RemoveRequest { node })
            .await
            .map(drop)
            .map_err(|status| self.explain(&status))
    }

    /// Has the node do its part in a recovery.
    pub(crate) async fn recover(
        &self,
        request: v1::RecoverNodeRequest,
    ) -> Result<v1::RecoverNodeResponse, Status> {
        let mut client = self.cluster();
        client.recover_node(request).await.map(tonic::Response::into_inner)
    }

    /// Returns the status of a call of [`Leader::client`] for its caller.
    pub(crate) fn explain(&self, status: &Status) -> Status {
        match status.source() {
            Some(error) => self.failed(error),
            None => {
                let details = Bytes::copy_from_slice(status.details());
                Status::with_details(status.code(), status.message(), details)
            }
        }
    }

    /// As [`Leader::explain`], and names the shard if its leader has not answered.
    pub(crate) fn explain_for(&self, place: Place, status: &Status) -> Status {
        let said = self.explain(status);
        if status.source().is_none() {
            return said;
        }
        let what = format!("shard {}: {}", place.shard, said.message());
        Status::with_details(said.code(), what, Bytes::copy_from_slice(said.details()))
    }

    async fn answer(&self, mut request: http::Request<Body>) -> http::Response<Body> {
        let is_stream = STREAMS.iter().any(|method| request.uri().path().ends_with(method));
        let mut channel = {
            let connections = self.connections();
            if is_stream { connections.streams.clone() } else { connections.channel.clone() }
        };
        request.headers_mut().insert(HANDED_ON, HeaderValue::from_static("1"));
        if let Err(refusal) = self.name_user(&mut request) {
            return refusal.into_http();
        }
        let ready = std::future::poll_fn(|cx| channel.poll_ready(cx)).await;
        let answered = match ready {
            Ok(()) => channel.call(request).await,
            Err(error) => Err(error),
        };
        match answered {
            Ok(mut answer) => {
                answer.headers_mut().insert(LEADER, self.header.clone());
                answer
            }
            Err(error) => self.failed(&error).into_http(),
        }
    }

    /// Gives a call the token of the user that the client's certificate names, because the leader
    /// sees neither the certificate nor where the client is.
    ///
    /// # Errors
    /// If the leader would refuse the call for that.
    fn name_user(&self, request: &mut http::Request<Body>) -> Result<(), Status> {
        let Mark(users) = &self.mark;
        let is_local = request.extensions().get::<Peer>().is_none_or(|peer| peer.is_local);
        if !users.are_there() {
            let adds_user = request.uri().path().ends_with("/ChangeUser");
            return if adds_user && !is_local { Err(not_local()) } else { Ok(()) };
        }
        let is_free = request.uri().path().ends_with("/Hello");
        let name = request.extensions().get::<Peer>().and_then(|peer| peer.name.clone());
        // A watch ends with its token, and this client has no way to get another.
        let lasting = match request.uri().path().ends_with("/Watch") {
            true => Duration::from_secs(u32::MAX.into()),
            false => LEADER_TIME + CALL_TIME,
        };
        if let Some(name) = name.filter(|_| !request.headers().contains_key(AUTHORIZATION))
            && let Some(token) = users.token(&name, lasting)
            && let Ok(token) = HeaderValue::from_str(&format!("Bearer {token}"))
        {
            request.headers_mut().insert(AUTHORIZATION, token);
        }
        match is_free || request.headers().contains_key(AUTHORIZATION) {
            true => Ok(()),
            false => Err(unknown()),
        }
    }

    /// Returns the status for a call that the leader did not answer. If the call was not sent, the
    /// status says that a retry is safe.
    fn failed(&self, error: &(dyn std::error::Error + 'static)) -> Status {
        let address = &self.address;
        if let Some(error) = connect_error(error) {
            return no_leader(format!("the leader at {address} cannot be reached: {error}"));
        }
        Status::unavailable(format!("the connection to the leader at {address} broke: {error}"))
    }
}

/// Returns why there was no connection, if that is the cause of an error: nothing was sent then.
pub(crate) fn connect_error<'e>(
    error: &'e (dyn std::error::Error + 'static),
) -> Option<&'e ConnectError> {
    std::iter::successors(Some(error), |error| (*error).source()).find_map(|it| it.downcast_ref())
}

impl Route {
    pub(crate) fn new(served: Served) -> Route {
        Route { now: ArcSwap::from_pointee(served), changes: watch::Sender::new(()) }
    }

    pub(crate) fn now(&self) -> Guard<Arc<Served>> {
        self.now.load()
    }

    /// Returns true if a call can be forwarded to a known leader.
    pub(crate) fn leads_elsewhere(&self, headers: &HeaderMap) -> bool {
        matches!(self.now.load().first(), Served::Away(Some(_))) && !headers.contains_key(HANDED_ON)
    }

    /// Returns the node that leads, if it is another one.
    pub(crate) fn leader(&self) -> Option<Arc<Leader>> {
        match self.now.load().first() {
            Served::Away(leader) => leader.clone(),
            _ => None,
        }
    }

    /// Returns the service of this node, if it has the database, or its first shard.
    pub(crate) fn service(&self) -> Option<Arc<Service>> {
        match self.now.load().first() {
            Served::Here(here) => Some(here.service.clone()),
            _ => None,
        }
    }

    /// Returns the services of all shards that this node leads.
    pub(crate) fn services(&self) -> Vec<Arc<Service>> {
        self.now.load().services()
    }

    /// Routes calls elsewhere from now on. Returns the services that are out of use.
    pub(crate) fn turn_to(&self, served: Served) -> Vec<Arc<Service>> {
        let kept: HashSet<_> = served.services().iter().map(Arc::as_ptr).collect();
        let before = self.now.swap(Arc::new(served));
        self.changes.send_replace(());
        let mut gone = before.services();
        gone.retain(|service| !kept.contains(&Arc::as_ptr(service)));
        gone
    }

    /// Forwards a call to the leader; waits for one during an election.
    pub(crate) async fn hand_on(
        &self,
        request: http::Request<Body>,
        serve: impl AsyncFnOnce(&Here, http::Request<Body>) -> http::Response<Body>,
    ) -> http::Response<Body> {
        let mut changes = self.changes.subscribe();
        let was_handed_on = request.headers().contains_key(HANDED_ON);
        let path = &request.uri().path().to_string();
        let found = async {
            loop {
                let now = self.now.load_full();
                if let Served::Away(None) = now.of(path) {
                    // Fails if the server is dropped, which also ends the call.
                    _ = changes.changed().await;
                } else {
                    return now;
                }
            }
        };
        match tokio::time::timeout(LEADER_TIME, found).await.as_ref().map(|now| now.of(path)) {
            Ok(Served::Split(split)) => {
                let Ok(answer) = split.database.clone().call(request).await;
                answer
            }
            Ok(Served::Here(here)) => serve(here, request).await,
            // Other calls, such as a checkpoint, go on at a node that leads no more.
            Ok(Served::Away(Some(leader))) if !was_handed_on && path.starts_with(DATABASE) => {
                let leads = |address: &str| self.now().is_led_at(address);
                let answered = leader.while_leading(leads, leader.answer(request)).await;
                answered.unwrap_or_else(Status::into_http)
            }
            Ok(Served::Away(Some(leader))) if !was_handed_on => leader.answer(request).await,
            Ok(Served::Away(_)) => {
                no_leader("another node leads the cluster now: ask again".into()).into_http()
            }
            Err(_) => {
                let what = "no node leads the cluster: most of those that vote have to be there";
                no_leader(what.into()).into_http()
            }
        }
    }
}

/// Returns the refusal of a stream of calls at a node that does not lead.
pub(crate) fn elsewhere() -> Status {
    no_leader("another node leads the cluster: make calls by themselves here".into())
}

/// Returns a status after which the client retries, here or elsewhere: nothing was done.
pub(crate) fn no_leader(what: String) -> Status {
    let unknown = v1::NotLeader { shard: 0, leader: String::new() };
    status(Code::Unavailable, what, Kind::NotLeader(unknown))
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    /// Calls waited for the pings to a frozen leader, long after another node had been elected.
    #[tokio::test(start_paused = true)]
    async fn a_forwarded_call_waits_as_long_as_its_node_leads() {
        let leader = Leader::new("127.0.0.1:1", None, &Arc::default()).unwrap();
        let wait = async |unled_ms: std::ops::Range<u128>| {
            let start = Instant::now();
            let leads = |_: &str| !unled_ms.contains(&start.elapsed().as_millis());
            let answer = leader.while_leading(leads, sleep(Duration::from_secs(9))).await;
            (answer.map_err(|status| status.code()), start.elapsed().as_millis())
        };
        assert_eq!(wait(0..0).await, (Ok(()), 9000));
        assert_eq!(wait(1000..1250).await, (Ok(()), 9000), "it was elected again");
        assert_eq!(wait(1000..9000).await, (Err(Code::Unavailable), 1500));
    }
}
