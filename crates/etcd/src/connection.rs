//! Connections: gRPC and JSON on one port, as clients of etcd expect.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{HeaderMap, Request, Response, header};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustix::net::sockopt;
use tls::NodeCerts;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tonic::body::Body;
use tonic::codegen::Service;
use tracing::warn;

use crate::http2::{self, REQUEST_BYTES_MAX};
use crate::proto::etcdserverpb::auth_server::AuthServer;
use crate::proto::etcdserverpb::cluster_server::ClusterServer;
use crate::proto::etcdserverpb::kv_server::KvServer;
use crate::proto::etcdserverpb::lease_server::LeaseServer;
use crate::proto::etcdserverpb::maintenance_server::MaintenanceServer;
use crate::proto::v3electionpb::election_server::ElectionServer;
use crate::proto::v3lockpb::lock_server::LockServer;
use crate::services::Api;
use crate::watch::body;
use crate::{health, json};

/// How long a client may take to say who it is.
pub(crate) const PATIENCE: Duration = Duration::from_secs(10);

/// How long a connection of HTTP/1 may be idle.
const IDLE: Duration = Duration::from_secs(600);

/// Keep-alive probes of TCP. They begin after as long as they take: a minute in all.
const PROBES: u32 = 3;
const PROBE_EVERY: Duration = Duration::from_secs(10);

/// The beginning of HTTP/2, which no request of HTTP/1 has.
const HTTP2: &[u8] = b"PRI";

/// The client of a connection.
#[derive(Debug, Clone, Default)]
pub(crate) struct Peer {
    /// The name in its certificate.
    pub(crate) name: Option<Arc<str>>,
}

/// How connections are encrypted.
#[derive(Clone)]
pub struct Tls {
    /// The certificates of the server.
    pub certs: Arc<NodeCerts>,
    /// True if clients without a certificate are refused.
    pub requires_client_certs: bool,
}

/// The connections of clients. Clones share them.
#[derive(Clone, Default)]
pub struct Connections(watch::Sender<bool>);

impl Connections {
    /// Closes all of them, and later ones at once. Clients take that as "unavailable", and go to
    /// another server. A call whose task is dropped first would end as cancelled or as a success,
    /// and the client of Go does not resume such a watch.
    pub async fn close(&self) {
        self.0.send_replace(true);
        self.0.closed().await;
    }

    /// Serves one in a task of its own.
    fn spawn(&self, serving: impl Future<Output = ()> + Send + 'static) {
        let mut closing = self.0.subscribe();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                Ok(_) = closing.wait_for(|is_closing| *is_closing) => {}
                () = serving => {}
            }
        });
    }
}

/// Accepts connections until the process ends.
pub(crate) async fn accept(
    listener: TcpListener,
    api: Api,
    tls: Option<Tls>,
    connections_max: usize,
) {
    let connections = Arc::new(Semaphore::new(connections_max.min(Semaphore::MAX_PERMITS)));
    let open = api.server.as_ref().map(|server| server.connections.clone()).unwrap_or_default();
    let mut is_full = false;
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            // No more files can be opened, for example.
            Err(error) => {
                if !std::mem::replace(&mut is_full, true) {
                    warn!(event = "etcd_connections_refused", %error, "none can be taken now");
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let Ok(permit) = connections.clone().try_acquire_owned() else {
            // Only the first of a series is logged.
            if !std::mem::replace(&mut is_full, true) {
                warn!(
                    event = "etcd_connections_refused",
                    connections_max,
                    "too many are open: let clients share theirs, or raise the limit on open files"
                );
            }
            continue;
        };
        is_full = false;
        let serving = welcome(stream, api.clone(), tls.clone());
        open.spawn(async move {
            let _permit = permit;
            serving.await;
        });
    }
}

async fn welcome(stream: TcpStream, api: Api, tls: Option<Tls>) {
    let _ = stream.set_nodelay(true);
    // HTTP/1 has no pings, and nothing is sent for a quiet watch whose client has vanished.
    let _ = sockopt::set_socket_keepalive(&stream, true);
    let _ = sockopt::set_tcp_keepidle(&stream, PROBES * PROBE_EVERY);
    let _ = sockopt::set_tcp_keepintvl(&stream, PROBE_EVERY);
    let _ = sockopt::set_tcp_keepcnt(&stream, PROBES);
    let Some(Tls { certs, requires_client_certs }) = tls else {
        let Ok(Ok(is_http2)) = timeout(PATIENCE, speaks_http2(&stream)).await else { return };
        return match is_http2 {
            true => http2::serve(stream, api, Peer::default()).await,
            false => {
                let is_probe = is_single_get(&stream).await;
                serve_http1(stream, api, Peer::default(), is_probe).await
            }
        };
    };
    let config = if requires_client_certs { certs.server() } else { certs.server_for_all() };
    let mut config = (*config).clone();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let Ok(from) = stream.peer_addr() else { return };
    let accepting = TlsAcceptor::from(Arc::new(config)).accept(stream);
    let stream = match timeout(PATIENCE, accepting).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return log_refusal(from, &error),
        Err(_) => return,
    };
    let (_, connection) = stream.get_ref();
    let name = tls::last_client_name(connection.peer_certificates()).map(Arc::from);
    match connection.alpn_protocol() {
        Some(b"h2") => http2::serve(stream, api, Peer { name }).await,
        _ => serve_http1(stream, api, Peer { name }, false).await,
    }
}

fn log_refusal(from: SocketAddr, error: &std::io::Error) {
    static REFUSALS: tls::Refusals = tls::Refusals::new();
    if let Some(error) = tls::refusal_of_client(error)
        && let Some(left_out) = REFUSALS.count(Instant::now())
    {
        warn!(event = "etcd_handshake_failed", %from, error, left_out, "no connection by TLS");
    }
}

/// Returns true if a client begins with HTTP/2.
async fn speaks_http2(stream: &TcpStream) -> std::io::Result<bool> {
    let mut first = [0; HTTP2.len()];
    loop {
        let len = stream.peek(&mut first).await?;
        if len == HTTP2.len() || first[..len] != HTTP2[..len] || len == 0 {
            return Ok(first == HTTP2);
        }
        // The rest is on its way.
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Returns true if a connection, which has begun, is for one GET only.
async fn is_single_get(stream: &TcpStream) -> bool {
    let mut head = [0; 1024];
    let len = stream.peek(&mut head).await.unwrap_or(0);
    let head = String::from_utf8_lossy(&head[..len]).to_ascii_lowercase();
    let is_old = head.contains(" http/1.0") && !head.contains("keep-alive");
    head.starts_with("get ") && (is_old || head.contains("connection: close"))
}

/// A probe is answered even if its client has ended its side of the connection, as `nc` does. Other
/// requests end then, so that no lock goes to a client that has left.
async fn serve_http1(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    api: Api,
    peer: Peer,
    is_probe: bool,
) {
    let answer = service_fn(move |mut request: Request<Incoming>| {
        let api = api.clone();
        request.extensions_mut().insert(peer.clone());
        async move { Ok::<_, !>(answer(&api, request.map(Body::new)).await) }
    });
    let mut builder = hyper::server::conn::http1::Builder::new();
    // The time between two requests counts, too.
    builder.timer(TokioTimer::new()).header_read_timeout(IDLE);
    builder.half_close(is_probe).keep_alive(!is_probe);
    // An error is a client that has left.
    let _ = builder.serve_connection(TokioIo::new(stream), answer).await;
}

/// Answers a request of either form.
pub(crate) async fn answer(api: &Api, request: Request<Body>) -> Response<Body> {
    match is_grpc(request.headers()) {
        true => call(api, request).await,
        false => json::answer(api, request).await,
    }
}

/// A request of a web page does not count as gRPC, whatever it says: the gateway refuses it.
pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    let content =
        headers.get(header::CONTENT_TYPE).filter(|_| !headers.contains_key(header::ORIGIN));
    content.is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"))
}

/// Hands a gRPC call to its service.
pub(crate) async fn call(api: &Api, request: Request<Body>) -> Response<Body> {
    if let Err(status) = api.contact.admit(request.headers()) {
        return status.into_http();
    }
    let service = request.uri().path().split('/').nth(1).unwrap_or_default().to_string();
    macro_rules! serve {
        ($server:ident) => {{
            let mut server = $server::new(api.clone()).max_decoding_message_size(REQUEST_BYTES_MAX);
            let Ok(response) = server.call(request).await;
            response
        }};
    }
    match &service[..] {
        "etcdserverpb.KV" => serve!(KvServer),
        "etcdserverpb.Watch" => body::serve(api, request),
        "etcdserverpb.Lease" => serve!(LeaseServer),
        "etcdserverpb.Cluster" => serve!(ClusterServer),
        "etcdserverpb.Maintenance" => serve!(MaintenanceServer),
        "etcdserverpb.Auth" => serve!(AuthServer),
        "v3lockpb.Lock" => serve!(LockServer),
        "v3electionpb.Election" => serve!(ElectionServer),
        "grpc.health.v1.Health" => {
            let Ok(response) = health::GRPC.clone().call(request).await;
            response
        }
        _ => tonic::Status::unimplemented(format!("unknown service {service}")).into_http(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A server that stopped ended one watch in a hundred for good.
    #[tokio::test]
    async fn all_connections_are_gone_once_they_are_closed() {
        let (connections, socket) = (Connections::default(), Arc::new(()));
        for _ in 0..2 {
            let held = socket.clone();
            connections.spawn(async move {
                let _held = held;
                std::future::pending().await
            });
            tokio::task::yield_now().await;
            connections.close().await;
            assert_eq!(Arc::strong_count(&socket), 1);
        }
    }

    /// With that type of content, a page got past the refusal of the gateway.
    #[test]
    fn a_web_page_makes_no_call_of_grpc() {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, "application/grpc".parse().unwrap());
        assert!(is_grpc(&headers));
        headers.insert(header::ORIGIN, "http://page.example".parse().unwrap());
        assert!(!is_grpc(&headers));
    }
}
