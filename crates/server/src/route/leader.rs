//! The way to another node, which leads the cluster or some of its shards.

use std::error::Error as _;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::{HeaderName, HeaderValue};
use hyper_util::client::legacy::connect::HttpConnector;
use node::Hosts;
use protocol::connect::FailTogether;
use protocol::local::until_deposed;
use protocol::small::{Alone, Answered, SmallCalls};
use protocol::v1::cluster_client::ClusterClient;
use protocol::v1::database_client::DatabaseClient;
use protocol::{OTHER_DATABASE, v1};
use tls::rustls::ClientConfig;
use tls::{NODE_NAME, NodeCerts, Pem};
use tonic::body::Body;
use tonic::metadata::MetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{ConnectError, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;
use tower::Service as _;

use super::reach::Reach;
use super::{HANDED_ON, LEADER_TIME, UNREAD, no_leader};
use crate::http_call::too_late;
use crate::identity::{NODE, Peer, Users, not_local, unknown};
use crate::service::Place;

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
pub(crate) const STREAM_AHEAD_BYTES: u32 = 256 << 10;

/// The methods that are answered by rows or changes.
const STREAMS: [&str; 3] = ["/Scan", "/Watch", "/Feed"];

/// Contains the leader's address, for clients.
const LEADER: HeaderName = HeaderName::from_static(protocol::LEADER);

/// Contains the id of the database that a call is meant for.
const DATABASE: HeaderName = HeaderName::from_static(protocol::DATABASE);

/// The way to the node that leads.
pub(crate) struct Leader {
    address: String,
    /// The address, for clients.
    header: HeaderValue,
    certs: Option<Arc<NodeCerts>>,
    connections: ArcSwap<Connections>,
    mark: Mark,
    reach: Arc<Reach>,
    hosts: Arc<Hosts>,
}

/// The connections to another node. Each is opened by the first call that needs it.
struct Connections {
    channel: Channel,
    /// For rows and changes.
    streams: Channel,
    small: SmallCalls<Marked>,
    /// The certificates for them, which may end before the connections do.
    tls: Option<Arc<ClientConfig>>,
    /// Where they go in place of a name.
    socket: Option<SocketAddr>,
    /// The [changes](Hosts::changes) after which that was last found right.
    followed: AtomicU64,
}

impl Connections {
    /// Returns `None` for an invalid address.
    fn new(
        address: &str,
        socket: Option<SocketAddr>,
        certs: Option<&NodeCerts>,
        mark: &Mark,
    ) -> Option<Connections> {
        let address = socket.map_or_else(|| address.to_string(), |socket| socket.to_string());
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
        Some(Connections {
            channel,
            streams,
            small,
            tls: client,
            socket,
            followed: AtomicU64::new(0),
        })
    }
}

/// Marks a call as forwarded, with the proof that a node sends it.
#[derive(Clone)]
pub(crate) struct Mark {
    users: Arc<Users>,
    /// The id of the database: a server of another one may have the leader's address by now.
    database: HeaderValue,
}

impl Interceptor for Mark {
    fn call(&mut self, mut request: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
        let metadata = request.metadata_mut();
        metadata.insert(HANDED_ON, MetadataValue::from_static("1"));
        metadata.as_mut().insert(DATABASE, self.database.clone());
        let proof = self.users.proof().and_then(|it| MetadataValue::try_from(it.as_bytes()).ok());
        if let Some(proof) = proof {
            metadata.insert(NODE, proof);
        }
        Ok(request)
    }
}

/// The way to another node.
pub(crate) type Marked = InterceptedService<Channel, Mark>;

fn client_on(channel: &Channel, mark: &Mark) -> DatabaseClient<Marked> {
    DatabaseClient::with_interceptor(channel.clone(), mark.clone())
        .max_decoding_message_size(usize::MAX)
        .max_encoding_message_size(usize::MAX)
}

impl Leader {
    /// Returns the node at an address, which is connected to on the first call; `None` for an
    /// invalid address.
    pub(crate) fn new(
        address: &str,
        database: [u8; 16],
        certs: Option<&Arc<NodeCerts>>,
        users: &Arc<Users>,
    ) -> Option<Leader> {
        let header = HeaderValue::from_str(address).ok()?;
        let database = format!("{:032x}", u128::from_be_bytes(database)).try_into().ok()?;
        let mark = Mark { users: users.clone(), database };
        let (address, certs) = (address.to_string(), certs.cloned());
        let connections = Connections::new(&address, None, certs.as_deref(), &mark)?;
        let connections = ArcSwap::from_pointee(connections);
        let reach = Reach::new(&address);
        Some(Leader { address, header, certs, connections, mark, reach, hosts: Arc::default() })
    }

    /// Has it connect to where the node of a name has been found.
    pub(crate) fn among(self, hosts: Arc<Hosts>) -> Leader {
        Leader { hosts, ..self }
    }

    /// Returns the address for nodes and clients.
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Has it found out whether the node still answers, because a call is slow or has failed.
    pub(crate) fn doubt(self: &Arc<Leader>) {
        let leader = Arc::downgrade(self);
        self.reach.doubt(move || {
            let channel = leader.upgrade()?.connections().channel.clone();
            Some(async move {
                let checked = HealthClient::new(channel).check(HealthCheckRequest::default()).await;
                // A refusal is an answer, too.
                checked.err().is_none_or(|status| status.source().is_none())
            })
        });
    }

    /// Returns true while the node does not answer this one.
    pub(crate) fn is_lost(&self) -> bool {
        self.reach.is_lost()
    }

    /// Returns why a call is not sent then. `other` may reach the node.
    pub(crate) fn refusal(&self, other: Option<&Leader>) -> String {
        let through = other.map(|other| format!("{}{}", protocol::THROUGH, other.address));
        let (address, through) = (&self.address, through.unwrap_or_default());
        format!(
            "the last known leader, at {address}, does not answer this node and may have lost its \
             majority (see `holm cluster`){through}"
        )
    }

    /// Returns the connections, new ones if the certificates have been renewed or the node has been
    /// found elsewhere.
    fn connections(&self) -> Guard<Arc<Connections>> {
        let (now, changes) = (self.connections.load(), self.hosts.changes());
        let is_current = |certs: &Arc<NodeCerts>| {
            now.tls.as_ref().is_some_and(|tls| Arc::ptr_eq(tls, &certs.client()))
        };
        let has_certs = self.certs.as_ref().is_none_or(is_current);
        if has_certs && now.followed.load(Ordering::Relaxed) == changes {
            return now;
        }
        let socket = self.hosts.socket_of(&self.address);
        let certs = self.certs.as_deref();
        let is_due = !has_certs || socket != now.socket;
        match is_due.then(|| Connections::new(&self.address, socket, certs, &self.mark)).flatten() {
            Some(new) => {
                self.connections.store(Arc::new(Connections { followed: changes.into(), ..new }))
            }
            None => now.followed.store(changes, Ordering::Relaxed),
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
        self: &Arc<Leader>,
        leads: impl Fn(&str) -> bool,
        answer: impl Future<Output = A>,
    ) -> Result<A, Status> {
        let address = &self.address;
        let leads = || {
            self.doubt();
            leads(address)
        };
        tokio::select! {
            biased;
            answer = answer => Ok(answer),
            // As if the connection had broken: the call may have happened.
            () = until_deposed(leads) => {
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
        asked: v1::TransactionsRequest,
    ) -> Result<v1::TransactionsResponse, Status> {
        let mut client = self.cluster();
        let answer = client.transactions(v1::TransactionsRequest { here: true, ..asked }).await;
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

    /// Watches some shards that the node leads.
    pub(crate) async fn feed(
        &self,
        request: tonic::Request<v1::FeedRequest>,
    ) -> Result<tonic::Response<tonic::Streaming<v1::WatchResponse>>, Status> {
        let streams = self.connections().streams.clone();
        let client = ClusterClient::with_interceptor(streams, self.mark.clone());
        client.max_decoding_message_size(usize::MAX).feed(request).await
    }

    /// Has the node, which leads the cluster, remove one that a recovery has given up.
    pub(crate) async fn remove(&self, node: u64) -> Result<(), Status> {
        let mut client = self.cluster();
        client
            .remove(v1::RemoveRequest { node, gives_shards_up: true })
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
            None if status.message() == OTHER_DATABASE => self.has_gone(),
            None => {
                let details = Bytes::copy_from_slice(status.details());
                Status::with_details(status.code(), status.message(), details)
            }
        }
    }

    /// As [`Leader::explain`], and names the shard if its leader has not answered.
    pub(crate) fn explain_for(self: &Arc<Leader>, place: Place, status: &Status) -> Status {
        let said = self.explain(status);
        if status.source().is_none() {
            return said;
        }
        self.doubt();
        let what = format!("shard {}: {}", place.shard, said.message());
        Status::with_details(said.code(), what, Bytes::copy_from_slice(said.details()))
    }

    /// Forwards a call as it is.
    pub(super) async fn answer(
        &self,
        mut request: http::Request<Body>,
    ) -> Result<http::Response<Body>, Status> {
        if self.is_lost() {
            return Err(no_leader(self.refusal(None)));
        }
        let is_stream = STREAMS.iter().any(|method| request.uri().path().ends_with(method));
        let is_greeting = request.uri().path().ends_with("/Hello");
        let mut channel = {
            let connections = self.connections();
            if is_stream { connections.streams.clone() } else { connections.channel.clone() }
        };
        request.headers_mut().insert(HANDED_ON, HeaderValue::from_static(UNREAD));
        request.headers_mut().insert(DATABASE, self.mark.database.clone());
        self.name_user(&mut request)?;
        let ready = std::future::poll_fn(|cx| channel.poll_ready(cx)).await;
        let answered = match ready {
            Ok(()) => channel.call(request).await,
            Err(error) => Err(error),
        };
        let mut answer = answered.map_err(|error| match self.failed(&error) {
            failed if is_greeting => super::of_greeting(failed),
            failed => failed,
        })?;
        if Status::from_header_map(answer.headers())
            .is_some_and(|it| it.message() == OTHER_DATABASE)
        {
            return Err(self.has_gone());
        }
        answer.headers_mut().insert(LEADER, self.header.clone());
        Ok(answer)
    }

    /// Gives a call the token of the user that the client's certificate names, because the leader
    /// sees neither the certificate nor where the client is.
    ///
    /// # Errors
    /// If the leader would refuse the call for that.
    fn name_user(&self, request: &mut http::Request<Body>) -> Result<(), Status> {
        let users = &self.mark.users;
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

    /// Returns the status for a call that the new owner of the address has refused. Passed on, that
    /// refusal would be about this node, and a client would not wait for the next leader.
    fn has_gone(&self) -> Status {
        no_leader(format!(
            "a server of another database has the leader's address, {}: ask again, and see \
             `holm cluster`",
            self.address
        ))
    }

    /// Returns the status for a call that the leader did not answer. If the call was not sent, the
    /// status says that a retry is safe.
    fn failed(&self, error: &(dyn std::error::Error + 'static)) -> Status {
        let address = &self.address;
        if let Some(error) = connect_error(error) {
            return no_leader(format!("the leader at {address} cannot be reached: {error}"));
        }
        // The channel keeps to the deadline of a forwarded call, too.
        if std::iter::successors(Some(error), |it| (*it).source())
            .any(|it| it.is::<tonic::TimeoutExpired>())
        {
            return too_late();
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

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use protocol::error::kind_of;
    use tokio::time::{Instant, sleep};
    use tonic::Code;

    use super::*;
    use crate::{Server, ServerOptions};

    impl Leader {
        /// Returns a port that takes connections and says nothing, and the way to it.
        pub(crate) fn silent() -> (TcpListener, Arc<Leader>) {
            let port = TcpListener::bind("127.0.0.1:0").unwrap();
            let address = port.local_addr().unwrap().to_string();
            (port, Arc::new(Leader::new(&address, [0; 16], None, &Arc::default()).unwrap()))
        }
    }

    /// A shard had lost its majority, and a node of another cluster got the address of its last
    /// leader. Reads and writes went to that cluster.
    #[tokio::test]
    async fn a_server_of_another_database_takes_no_forwarded_call() {
        let disk = Arc::new(env::SimDisk::new());
        let environment = holm::Environment { disk, ..holm::Environment::system() };
        let db = holm::Options::new().open_in(environment, "db").unwrap();
        let (own, options) = (db.id(), ServerOptions::new().address(([127, 0, 0, 1], 0).into()));
        let running = Server::start(db, options).await.unwrap();
        for database in [own, [7; 16]] {
            let address = running.address().to_string();
            let leader = Leader::new(&address, database, None, &Arc::default()).unwrap();
            let alone = leader.client().begin(v1::BeginRequest::default()).await.err();
            let small = leader.ask(v1::BeginRequest::default()).await.err();
            let asked = http::Request::post("/holm.v1.Database/Begin").body(Body::empty());
            let whole = leader.answer(asked.unwrap()).await.err();
            let [alone, small] = [alone, small].map(|it| it.map(|status| leader.explain(&status)));
            let is_refused = |it: Option<Status>| {
                it.is_some_and(|status| {
                    status.message() == leader.has_gone().message()
                        && matches!(kind_of(&status), Some(v1::error::Kind::NotLeader(_)))
                })
            };
            assert_eq!([alone, small, whole].map(is_refused), [database != own; 3]);
        }
    }

    /// After one stale answer of a resolver, calls went to another node until the leader changed.
    #[tokio::test]
    async fn calls_go_to_where_the_node_of_a_name_was_found() {
        let start = async |seed| {
            let disk = Arc::new(env::SimDisk::new());
            let environment = holm::Environment { disk, seed, ..holm::Environment::system() };
            let db = holm::Options::new().open_in(environment, "db").unwrap();
            let options = ServerOptions::new().address(([127, 0, 0, 1], 0).into());
            (db.id(), Server::start(db, options).await.unwrap())
        };
        let ((database, right), (_, wrong)) = (start(1).await, start(2).await);
        let (name, hosts) = ("db1.invalid:4656", Arc::new(Hosts::default()));
        let leader = Leader::new(name, database, None, &Arc::default()).unwrap();
        let leader = leader.among(hosts.clone());
        for (server, is_right) in [(&wrong, false), (&right, true), (&wrong, false)] {
            hosts.note(name, server.address());
            assert_eq!(leader.ask(v1::BeginRequest::default()).await.is_ok(), is_right);
        }
    }

    /// Behind a proxy whose node had failed, a new client gave up after a second, and said that the
    /// server does not speak Holm's protocol.
    #[tokio::test]
    async fn a_greeting_whose_connection_breaks_is_told_to_look_for_the_leader() {
        let proxy = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = proxy.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            while let Ok((connection, _)) = proxy.accept().await {
                let _ = connection.readable().await;
            }
        });
        for (method, may_be_repeated) in [("Hello", true), ("Commit", false)] {
            let leader = Leader::new(&address, [0; 16], None, &Arc::default()).unwrap();
            let asked = http::Request::post(format!("/holm.v1.Database/{method}"));
            let failed = leader.answer(asked.body(Body::empty()).unwrap()).await.unwrap_err();
            assert!(failed.message().contains("broke"), "{failed:?}");
            let kind = protocol::error::kind_of(&failed);
            assert_eq!(matches!(kind, Some(v1::error::Kind::NotLeader(_))), may_be_repeated);
        }
    }

    /// Each call, and each greeting of its client, waited for the pings of a new connection.
    #[tokio::test(start_paused = true)]
    async fn after_a_call_has_waited_in_vain_the_next_is_refused_at_once() {
        let (_silent, leader) = Leader::silent();
        leader.while_leading(|_| true, sleep(Duration::from_secs(3))).await.unwrap();
        let (start, asked) = (Instant::now(), http::Request::new(Body::empty()));
        let refused = leader.answer(asked).await.unwrap_err();
        assert!(refused.message().ends_with("majority (see `holm cluster`)"), "{refused:?}");
        assert_eq!(start.elapsed(), Duration::ZERO);
    }

    /// Calls waited for the pings to a frozen leader, long after another node had been elected.
    #[tokio::test(start_paused = true)]
    async fn a_forwarded_call_waits_as_long_as_its_node_leads() {
        let (_silent, leader) = Leader::silent();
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
