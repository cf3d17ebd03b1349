//! The process around a server: from its configuration to its exit code.
//!
//! ```text
//!   listen ─► open the directory ─► READY ─► … ─► SIGTERM or SIGINT ─► readiness fails, STOPPING
//!                                                     │                running transactions end,
//!                                    a second one:    │                for the time of `drain`
//!                                    exit at once ◄───┴──────────────► flush everything, exit 0
//!
//!   alone       the directory is a database like any other          [`alone`]
//!     │ another node wants to join: closed, made the first node of a cluster
//!     ▼
//!   clustered   a replica has the directory                         [`clustered`]
//! ```
//!
//! Clients that connect while the directory is being opened wait for an answer until it is open.

mod alone;
mod clustered;
mod following;
mod handing_over;
#[cfg(test)]
mod one_node;
mod opening;
mod released;
mod shards;

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{env, io};

use ::env::Disk;
use holm::Environment;
use node::{Identity, Listening};
use thiserror::Error;
use tls::{ClientCerts, NodeCerts};
use tokio::sync::oneshot;
use tokio::time::MissedTickBehavior;

use crate::Signals;
use crate::console::Console;
use crate::health::{Health, JOINING};
use crate::local::LocalCalls;
use crate::options::{Access, FOR_EVER};
use crate::pages::{AdminPages, Figures};
use crate::server::{Running, StartError};
use crate::settings::{self, Config};
use crate::telemetry::Telemetry;
use crate::{Limits, ServerOptions, http, logging, notify, system};

#[expect(deprecated)]
pub use released::{ProcessError, run};

/// Interval of the checks for renewed certificate files.
const RENEW_EVERY: Duration = Duration::from_secs(5);

/// The exit code after a second signal: running transactions were cut off.
const EXIT_AT_ONCE: i32 = 1;

const NOT_JOINED: &str = "--join was ignored, because the directory has a database. To join a \
    cluster, start with an empty directory. If others are to join this server, nothing needs doing";

/// The addresses of a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Addresses {
    /// For clients.
    pub listen: SocketAddr,
    /// For administrators, over HTTP.
    pub admin: SocketAddr,
}

/// Why a server failed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RunError {
    /// The database cannot be opened, or cannot be closed in order.
    #[error(transparent)]
    Database(#[from] holm::Error),
    /// The node of a cluster cannot start, or cannot join.
    #[error(transparent)]
    Node(#[from] node::Error),
    /// The certificates cannot be used.
    #[error(transparent)]
    Certs(#[from] tls::Error),
    /// Clients cannot be served.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The server cannot listen on the admin address.
    #[error("cannot listen on {address}: {cause}; choose another one with --admin, or port 0")]
    Admin {
        /// The configured address.
        address: SocketAddr,
        /// The error of the system.
        cause: io::Error,
    },
    /// The system refuses threads or signals.
    #[error("the system does not let the server run: {0}")]
    System(#[from] io::Error),
}

/// Serves a directory until the process gets a signal to stop. Calls `announce` once clients can
/// connect, with the way for calls from this process.
///
/// # Errors
/// If the server cannot start, or if commits with a lower durability could not be written at the
/// end.
pub fn run_with_calls(
    config: &Config,
    environment: Environment,
    announce: impl FnOnce(Addresses, LocalCalls),
) -> Result<(), RunError> {
    logging::begin(config.log)?;
    let ended = run_logged(config, environment, announce);
    logging::flush();
    ended
}

fn run_logged(
    config: &Config,
    environment: Environment,
    announce: impl FnOnce(Addresses, LocalCalls),
) -> Result<(), RunError> {
    for (name, meant) in settings::misspelt(env::vars_os()) {
        tracing::warn!(event = "misspelt_variable", name, meant, "a variable sets nothing");
    }
    // Before the directory is opened, so that an address in use leaves no new database behind.
    let ports = Ports::bind(config)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .thread_name("holm-server")
        .on_thread_start(crate::disk_waits::prepare_thread)
        .enable_all()
        .build()?;
    let served = runtime.block_on(serve(config, environment, ports, Limits::default(), announce));
    runtime.shutdown_timeout(LOOKUP_TIME);
    served
}

/// How long a stop waits for a thread that may be looking a name up, which cannot be interrupted.
/// A node that joins waits twice, and Docker kills after ten seconds.
const LOOKUP_TIME: std::time::Duration = std::time::Duration::from_secs(4);

/// The listening sockets of a server.
struct Ports {
    listen: TcpListener,
    admin: TcpListener,
}

impl Ports {
    fn bind(config: &Config) -> Result<Ports, RunError> {
        let bind = |address| {
            let listener = TcpListener::bind(address)?;
            // The runtime requires it.
            listener.set_nonblocking(true).map(|()| listener)
        };
        let (address, admin) = (config.listen, config.admin);
        Ok(Ports {
            listen: bind(address).map_err(|cause| StartError::Listen { address, cause })?,
            admin: bind(admin).map_err(|cause| RunError::Admin { address: admin, cause })?,
        })
    }
}

/// State of the process, whatever it serves.
struct Process<'c, A> {
    config: &'c Config,
    environment: Environment,
    /// `None` once the server stops.
    listener: Option<TcpListener>,
    addresses: Addresses,
    options: ServerOptions,
    access: Access,
    health: Arc<Health>,
    telemetry: Arc<Telemetry>,
    figures: Arc<Figures>,
    console: Arc<Console>,
    signals: Signals,
    local: LocalCalls,
    /// Called when clients can connect for the first time.
    announce: Option<A>,
}

/// Whether a node that waits to join may found a cluster instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CanFound {
    Yes,
    /// The node belongs to a cluster already.
    No,
}

/// Why a directory is no longer served.
enum Ended {
    /// The process got a signal to stop.
    Stopped,
    /// Another node wants to join: this one becomes the first of a cluster, at this address.
    Wanted(String),
}

async fn serve<A: FnOnce(Addresses, LocalCalls)>(
    config: &Config,
    environment: Environment,
    ports: Ports,
    limits: Limits,
    announce: A,
) -> Result<(), RunError> {
    let signals = Signals::new()?;
    let addresses =
        Addresses { listen: ports.listen.local_addr()?, admin: ports.admin.local_addr()? };
    let health = Arc::new(Health::new());
    health.set_starting(true);
    let certs = config.certs.as_deref().map(NodeCerts::open).transpose()?.map(Arc::new);
    let mut telemetry = Telemetry::new(config.slow, health.clone(), certs.clone());
    telemetry.serves_etcd = config.etcd.is_some();
    // The work that needs them says so if they cannot be read.
    let own_client =
        config.certs.as_deref().filter(|_| config.etcd.is_some() || !config.backup.is_empty());
    telemetry.own_client = own_client.and_then(|folder| ClientCerts::open(folder).ok());
    let telemetry = Arc::new(telemetry);
    let mut options = ServerOptions::new().address(config.listen).observer(telemetry.clone());
    options.advertised = config.advertise.clone();
    let access = Access { certs: certs.clone(), users: Arc::default() };
    options.limits = limits;
    if let Some(certs) = certs.clone() {
        tokio::spawn(renew(certs));
    }
    let sockets = Sockets::within(system::open_files_max());
    options.limits.connections = options.limits.connections.min(sockets.clients);
    tokio::spawn(return_memory(config.memory_bytes as u64));
    let figures = Arc::<Figures>::default();
    let (seen, users) = ((telemetry.clone(), health.clone()), access.users.clone());
    let console = Arc::new(Console::new(seen, figures.clone(), users, certs.is_some()));
    let pages =
        AdminPages::new(telemetry.clone(), health.clone(), figures.clone(), console.clone());
    let _admin = look_after(ports.admin, pages, certs, sockets.admin)?;
    if let Some(every) = notify::watchdog_period() {
        tokio::spawn(report_alive(health.clone(), every));
    }
    let mut process = Process {
        config,
        environment,
        listener: Some(ports.listen),
        addresses,
        options,
        access,
        local: LocalCalls::new(health.clone()),
        health,
        telemetry,
        figures,
        console,
        signals,
        announce: Some(announce),
    };
    process.serve().await?;
    process.telemetry.slow.tell_left_out();
    tracing::info!(event = "stopped", "everything is on disk");
    Ok(())
}

impl<A: FnOnce(Addresses, LocalCalls)> Process<'_, A> {
    /// Serves the directory as a single database or as a replica, until the process gets a signal.
    async fn serve(&mut self) -> Result<(), RunError> {
        let directory = &self.config.db;
        if Identity::read(self.disk(), directory)?.is_some() {
            return self.serve_clustered().await;
        }
        if !self.config.join.is_empty() {
            if !self.disk().exists(&directory.join("FORMAT"))? {
                return match self.join(self.config.join.clone(), CanFound::Yes).await? {
                    Some(_) => self.serve_clustered().await,
                    None => Ok(()),
                };
            }
            tracing::warn!(
                event = "not_joined",
                directory = %directory.display(),
                "the directory has a database, which is served; only an empty one can join",
            );
            self.health.set_failure(JOINING, Some(NOT_JOINED.into()));
        }
        match self.serve_alone().await? {
            Ended::Stopped => Ok(()),
            Ended::Wanted(address) => {
                self.health.set_failure(JOINING, None);
                self.found(address).await?;
                self.serve_clustered().await
            }
        }
    }

    fn disk(&self) -> &dyn Disk {
        &*self.environment.disk
    }

    /// Returns the server's address, for other nodes.
    fn listening(&self) -> Listening {
        let Config { advertise, .. } = self.config;
        Listening { listen: self.addresses.listen, advertised: advertise.clone() }
    }

    fn tokio_listener(&self) -> io::Result<tokio::net::TcpListener> {
        let listener = self.listener.as_ref().ok_or(io::ErrorKind::NotConnected)?;
        tokio::net::TcpListener::from_std(listener.try_clone()?)
    }

    /// Announces that clients can connect.
    fn tell_started(&mut self) {
        self.health.set_starting(false);
        let Some(announce) = self.announce.take() else { return };
        tracing::info!(
            event = "started",
            version = env!("CARGO_PKG_VERSION"),
            listen = %self.addresses.listen,
            admin = %self.addresses.admin,
            "clients are served",
        );
        announce(self.addresses, self.local.clone());
        notify::tell(notify::State::Ready);
    }

    /// Announces that the server is stopping. Returns the deadline for running transactions.
    fn begin_to_stop(&mut self, running: &Running, signal: &str) -> tokio::time::Instant {
        // Begins first, so that a program that reacts to the announcement finds the server
        // draining.
        running.begin_draining();
        notify::tell(notify::State::Stopping);
        tracing::info!(event = "stopping", signal, "running transactions are waited for");
        // Once the server takes no connections, they must be refused: clients then go elsewhere.
        self.listener = None;
        tokio::time::Instant::now() + self.config.drain.min(FOR_EVER)
    }

    /// Waits for a step of the shutdown, or ends the process on a second signal.
    async fn unless_told_twice<T>(&mut self, step: impl Future<Output = T>) -> T {
        tokio::select! {
            done = step => done,
            signal = self.signals.next() => {
                // Everything acknowledged as durable is on disk.
                tracing::warn!(event = "stopped_at_once", signal, "told twice: ending now");
                logging::flush();
                std::process::exit(EXIT_AT_ONCE);
            }
        }
    }
}

/// Loads renewed certificates, for ever.
async fn renew(certs: Arc<NodeCerts>) {
    if let Some(error) = certs.refusal() {
        let what = "other nodes will not take it, and clients may not";
        tracing::warn!(event = "certificate_refused", %error, "{what}");
    }
    let mut ticks = tokio::time::interval(RENEW_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        ticks.tick().await;
        match certs.refresh() {
            Ok(false) => {}
            Ok(true) if certs.has_only_new_authorities() => tracing::warn!(
                event = "certificates_renewed",
                "new ones are in use, of another authority: clients and other nodes cannot \
                 connect until they have that, too"
            ),
            Ok(true) => tracing::info!(event = "certificates_renewed", "new ones are in use"),
            // The files may be in the middle of being replaced.
            Err(error) => {
                tracing::warn!(event = "certificates_not_renewed", %error, "the old ones stay");
            }
        }
    }
}

/// Returns free memory to the system while the process is above its budget, for ever. What a burst
/// of calls has taken would stay with the heap.
async fn return_memory(budget_bytes: u64) {
    const EVERY: Duration = Duration::from_secs(30);
    loop {
        tokio::time::sleep(EVERY).await;
        if system::resident_bytes() > budget_bytes {
            let _ = run_blocking(::env::heap::trim).await;
        }
    }
}

/// Runs work that blocks on the disk or on other machines.
async fn run_blocking<R: Send + 'static>(
    work: impl FnOnce() -> R + Send + 'static,
) -> Result<R, RunError> {
    tokio::task::spawn_blocking(work).await.map_err(|failed| io::Error::other(failed).into())
}

/// Limits on connections, so that there are always descriptors left for files.
struct Sockets {
    clients: usize,
    admin: usize,
}

impl Sockets {
    /// Divides the process's limit of open files. Half of it is for tables and value files of the
    /// database; an eighth is left for the log, files being written, and the rest.
    fn within(open_files_max: usize) -> Sockets {
        let sixteenth = (open_files_max / 16).max(1);
        Sockets { clients: 5 * sixteenth, admin: sixteenth.min(http::CONNECTIONS_MAX) }
    }
}

/// Reports to the service manager's watchdog for as long as the process is live.
async fn report_alive(health: Arc<Health>, every: Duration) {
    let mut ticks = tokio::time::interval(every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        ticks.tick().await;
        if health.judge(Instant::now()).is_live {
            notify::tell(notify::State::Alive);
        }
    }
}

/// Serves the admin pages until the returned sender is dropped. They have their own thread, so that
/// liveness checks do not wait while the server is busy.
fn look_after(
    listener: TcpListener,
    pages: AdminPages,
    certs: Option<Arc<NodeCerts>>,
    connections_max: usize,
) -> io::Result<oneshot::Sender<()>> {
    let (alive, over) = oneshot::channel();
    let serve = async move {
        let listener = tokio::net::TcpListener::from_std(listener)?;
        tokio::select! {
            () = http::serve(listener, Arc::new(pages), certs, connections_max) => {}
            _ = over => {}
        }
        Ok::<(), io::Error>(())
    };
    // The thread first: without one the runtime would be dropped here, in a task, which panics.
    let (give, given) = std::sync::mpsc::channel::<tokio::runtime::Runtime>();
    std::thread::Builder::new().name("holm-admin".into()).spawn(move || {
        let Ok(runtime) = given.recv() else { return };
        if let Err(error) = runtime.block_on(serve) {
            tracing::error!(event = "admin_failed", %error, "the admin port is not served");
        }
    })?;
    let _ = give.send(tokio::runtime::Builder::new_current_thread().enable_all().build()?);
    Ok(alive)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_files_to_the_database() {
        let check = |open_files_max, clients, admin| {
            let sockets = Sockets::within(open_files_max);
            assert_eq!((sockets.clients, sockets.admin), (clients, admin), "of {open_files_max}");
        };
        check(256, 80, 16);
        check(1024, 320, 64);
        check(65_536, 20_480, 64);
        check(3, 5, 1);
    }
}
