//! The server as a whole: it binds a database to an address, answers calls, and shuts down.
//!
//! ```text
//!   start ──► serving ── drain ──► no new transactions ──► connections close ──► closed
//!                                  running ones end        calls are cut off
//!                                  └── until none is left, or the time limit is over ───┘
//! ```
//!
//! Clients hold the transactions; see [`Service::has_transactions`] for what the server knows of
//! them.

use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use holm::Db;
use protocol::v1::StatusResponse;
use protocol::v1::cluster_server::ClusterServer;
use thiserror::Error;
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tonic_health::pb::health_server::HealthServer;

use crate::admission::Semaphore;
use crate::cluster::{ClusterCalls, Part};
use crate::connection::{Phase, TakeNode, refuse, serve};
use crate::health::{GrpcHealth, Health};
use crate::host::Host;
use crate::http_call::{CLUSTER, Dispatch, other};
use crate::options::{Access, Holding, ServerOptions};
use crate::route::{Here, Route, Served};
use crate::service::{Place, Service};

/// Interval at which shutdown checks whether transactions are still running.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Share of the connection limit that is kept free by closing idle connections.
const SPARE_SHARE: usize = 16;

/// Number of connections refused at the same time with a reason; further ones are just closed.
const REFUSALS_MAX: usize = 16;

/// Pause of the listener when the system has no descriptor or memory for another connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Why a server cannot start.
#[derive(Debug, Error)]
pub enum StartError {
    /// The server cannot listen on the address, or must not because it cannot read the users.
    #[error("cannot listen on {address}: {cause}{}", advice(cause))]
    Listen {
        /// The configured address.
        address: SocketAddr,
        /// The error of the system; of the kind `InvalidData` if it is about the users.
        cause: io::Error,
    },
    /// The reflection service could not be built.
    #[error("cannot describe the server's methods: {0}")]
    Reflection(#[from] tonic_reflection::server::Error),
}

fn advice(cause: &io::Error) -> &'static str {
    match cause.kind() {
        // The error of the database has its own.
        io::ErrorKind::InvalidData => "",
        _ => "; choose another address, or port 0 for a free one",
    }
}

/// Starts servers.
#[derive(Debug)]
pub struct Server;

impl Server {
    /// Serves a database on an address, from tasks of the current runtime, until the returned
    /// handle is drained or dropped.
    ///
    /// # Errors
    /// `Listen` if the address is in use or does not belong to this machine, and if the users
    /// cannot be read.
    pub async fn start(db: Db, options: ServerOptions) -> Result<Running, StartError> {
        Server::start_with(db, options, Access::default()).await
    }

    /// As [`Server::start`], with users and certificates that the caller also has.
    pub(crate) async fn start_with(
        db: Db,
        options: ServerOptions,
        access: Access,
    ) -> Result<Running, StartError> {
        let fail = |cause| StartError::Listen { address: options.address, cause };
        access.users.learn_from(&db).map_err(|error| {
            let what = format!("the users cannot be read, so everyone would be let in: {error}");
            fail(io::Error::new(io::ErrorKind::InvalidData, what))
        })?;
        let listener = TcpListener::bind(options.address).await.map_err(fail)?;
        let health = Arc::new(Health::new());
        let running = Server::listen(listener, options, access, health, Part::Alone, None)?;
        running.serve(db);
        Ok(running)
    }

    /// Accepts clients before there is a database: calls wait until this node or another one has
    /// it. `health` answers their health checks, `nodes` receives the connections of other nodes.
    pub(crate) fn listen(
        listener: TcpListener,
        mut options: ServerOptions,
        access: Access,
        health: Arc<Health>,
        part: Part,
        nodes: Option<TakeNode>,
    ) -> Result<Running, StartError> {
        options.limits = options.limits.within_bounds();
        let fail = |cause| StartError::Listen { address: options.address, cause };
        let address = listener.local_addr().map_err(fail)?;
        let advertised = options.advertised.clone().unwrap_or_else(|| address.to_string());
        let (host, gone) = Host::new(&options, access, advertised, health.clone());
        if let Part::Node(node) = &part {
            host.node.get_or_init(|| Arc::downgrade(node));
        }
        let reflection = || {
            tonic_reflection::server::Builder::configure()
                .register_encoded_file_descriptor_set(protocol::DESCRIPTORS)
                .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        };
        let route = Arc::new(Route::new(Served::Away(None)));
        let calls = Arc::new(ClusterCalls { host: host.clone(), part, route: route.clone() });
        // The plan of a recovery has each copy of each shard.
        let cluster = ClusterServer::from_arc(calls.clone())
            .max_decoding_message_size(protocol::MESSAGE_BYTES_MAX);
        let others = Arc::new([
            (CLUSTER, other(cluster)),
            ("grpc.health.v1.Health", other(HealthServer::new(GrpcHealth(health)))),
            ("grpc.reflection.v1.ServerReflection", other(reflection().build_v1()?)),
            ("grpc.reflection.v1alpha.ServerReflection", other(reflection().build_v1alpha()?)),
        ]);
        let dispatch = Dispatch { host: host.clone(), route: route.clone(), others };
        let (phase, phases) = watch::channel(Phase::Serving);
        let accepting = tokio::spawn(accept(listener, dispatch, nodes, phases));
        let tasks = Tasks(Mutex::new(vec![accepting, tokio::spawn(host.look_after())]));
        // Not aborted with those: while the server ends, calls may wait for locks to expire.
        tokio::spawn(Service::look_after(Arc::downgrade(&host)));
        let calls = Arc::downgrade(&calls);
        Ok(Running { address, host, route, calls, phase, gone, tasks })
    }
}

/// A running server. Dropping it closes all connections.
pub struct Running {
    address: SocketAddr,
    host: Arc<Host>,
    route: Arc<Route>,
    calls: Weak<ClusterCalls>,
    phase: watch::Sender<Phase>,
    /// Resolves when the last call has ended.
    gone: oneshot::Receiver<()>,
    tasks: Tasks,
}

/// Background tasks, aborted on drop.
struct Tasks(Mutex<Vec<JoinHandle<()>>>);

impl Drop for Tasks {
    fn drop(&mut self) {
        self.0.get_mut().unwrap_or_else(PoisonError::into_inner).iter().for_each(JoinHandle::abort);
    }
}

impl Running {
    /// Runs a task until the server is closed. The closing would wait for one that has a route,
    /// which may in turn wait for other nodes without end.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.0.lock().unwrap_or_else(PoisonError::into_inner).push(tokio::spawn(task));
    }

    /// Returns the address that the server listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the status of `Admin.Status`. On a node that does not lead its cluster, it only has
    /// the values of the process.
    pub fn status(&self) -> StatusResponse {
        self.route.service().map(|service| service.report()).unwrap_or_default()
    }

    /// Returns the resources held for clients.
    pub fn holding(&self) -> Holding {
        let sessions = self.route.service().map_or(0, |service| service.sessions.open());
        Holding { sessions, ..self.host.holding() }
    }

    /// Returns how many calls wait for locks of other transactions.
    pub fn lock_waits(&self) -> usize {
        self.host.semaphores.lock_waits.inside()
    }

    /// Returns the route of calls, as a weak reference.
    pub(crate) fn route(&self) -> Weak<Route> {
        Arc::downgrade(&self.route)
    }

    /// Returns what answers questions about the cluster, as a weak reference.
    pub(crate) fn calls(&self) -> Weak<ClusterCalls> {
        self.calls.clone()
    }

    /// Returns true if the database has several shards.
    pub(crate) fn is_split(&self) -> bool {
        matches!(&**self.route.now(), Served::Split(_))
    }

    /// Returns the state shared by all connections, as a weak reference.
    pub(crate) fn host(&self) -> Weak<Host> {
        Arc::downgrade(&self.host)
    }

    /// Returns how far a shutdown is, as a channel that reports changes.
    pub(crate) fn phase(&self) -> watch::Receiver<Phase> {
        self.phase.subscribe()
    }

    /// Serves a database from now on.
    pub(crate) fn serve(&self, db: Db) {
        let service = Service::new(db, Place::WHOLE, self.host.clone());
        if let Err(error) = service.learn_users() {
            tracing::error!(event = "users_unknown", %error, "the users cannot be read");
        }
        self.turn_to(Served::Here(Here::new(service)));
    }

    /// Routes calls elsewhere from now on.
    pub(crate) fn turn_to(&self, served: Served) {
        self.route.turn_to(served).iter().for_each(|service| service.retire());
    }

    /// Returns whether the server accepts new work, as a channel that reports changes.
    pub fn readiness(&self) -> watch::Receiver<bool> {
        self.host.health.accepts()
    }

    /// Accepts no new transactions from now on, and reports that to health checks.
    pub(crate) fn begin_draining(&self) {
        self.host.health.begin_draining();
    }

    /// Shuts the server down in order. It accepts no new transactions from now on. Running ones get
    /// until `limit` to end; then all connections are closed, and the database is flushed and
    /// closed. If the flush fails, as on a full disk, that is logged, and the next start takes
    /// longer.
    ///
    /// # Errors
    /// As [`Db::close`]. All commits acknowledged as durable are safe.
    pub async fn drain(self, limit: Duration) -> holm::Result<()> {
        let deadline = Instant::now() + limit.min(crate::options::FOR_EVER);
        self.begin_draining();
        self.until_idle(deadline).await;
        self.close(deadline).await
    }

    /// Waits until no transaction is running, or until a deadline.
    pub(crate) async fn until_idle(&self, deadline: Instant) {
        let is_busy = || match self.route.service() {
            Some(service) => service.has_transactions(),
            None => self.host.is_answering(),
        };
        while Instant::now() < deadline && is_busy() {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// Closes the connections, by force at a deadline, and then the database.
    pub(crate) async fn close(self, deadline: Instant) -> holm::Result<()> {
        self.phase.send_replace(Phase::Leaving);
        let db = self.route.service().map(|service| {
            service.sessions.close();
            service.db.clone()
        });
        let Running { host, route, phase, mut gone, tasks, .. } = self;
        drop((host, route, tasks));
        if tokio::time::timeout_at(deadline, &mut gone).await.is_err() {
            phase.send_replace(Phase::Gone);
            // Always succeeds, because dropping the host sends on the channel.
            let _ = gone.await;
        }
        let Some(db) = db else { return Ok(()) };
        let closed = tokio::task::spawn_blocking(move || {
            // Recovery need not replay what is in tables, so a flush saves time at the next start.
            // No promise depends on it, because the log has everything.
            if let Err(error) = db.flush() {
                tracing::warn!(
                    event = "not_flushed",
                    %error,
                    "tables could not be written; the next start reads from the log what they lack",
                );
            }
            db.close()
        });
        closed.await.unwrap_or_else(|failed| {
            Err(holm::Error::Server { what: format!("closing the database failed: {failed}") })
        })
    }

    /// Shuts the server down at once, like [`Running::drain`] after its time limit.
    ///
    /// # Errors
    /// As [`Running::drain`].
    pub async fn shutdown(self) -> holm::Result<()> {
        self.drain(Duration::ZERO).await
    }
}

async fn accept(
    listener: TcpListener,
    dispatch: Dispatch,
    nodes: Option<TakeNode>,
    mut phases: watch::Receiver<Phase>,
) {
    let host = dispatch.host.clone();
    let limits = Arc::new(host.limits.clone());
    let connections = &host.semaphores.connections;
    let spare = limits.connections.div_ceil(SPARE_SHARE);
    let refusals = Semaphore::new("refusals", REFUSALS_MAX);
    let mut is_refusing = false;
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = phases.wait_for(|phase| *phase != Phase::Serving) => return,
        };
        let stream = match accepted {
            Ok((stream, _)) => stream,
            Err(error) => {
                log_refusal(&mut is_refusing, &error);
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let pass = connections.enter(1);
        if connections.inside() + spare > limits.connections {
            host.connections.close_idlest();
        } else {
            is_refusing = false;
        }
        match pass {
            Ok(pass) => {
                let opened = host.connections.open();
                let (dispatch, limits, nodes) = (dispatch.clone(), limits.clone(), nodes.clone());
                tokio::spawn(serve(stream, dispatch, limits, nodes, phases.clone(), opened, pass));
            }
            Err(busy) => {
                log_refusal(&mut is_refusing, &busy);
                if let Ok(pass) = refusals.enter(1) {
                    let (certs, nodes) = (host.certs.clone(), nodes.clone());
                    tokio::spawn(refuse(stream, certs, nodes, busy.to_string(), pass));
                }
            }
        }
    }
}

/// Logs the first of a series of refused connections, and not each of them.
fn log_refusal(is_refusing: &mut bool, why: &dyn Display) {
    if !std::mem::replace(is_refusing, true) {
        tracing::warn!(event = "connections_refused", %why, "new connections are refused");
    }
}
