//! Calls from the same process, for other APIs on top of the server: they need no connection.
//!
//! ```text
//!   client ──► [`LocalCalls`] ──► the database here, or the gateway to its shards
//!                    └─ another node has the database, a leader is out of reach, or there are
//!                       users: over a connection
//! ```
//!
//! # Invariants
//! * A shutdown ends these calls when it ends connections, whatever their callers do.

use std::future::{poll_fn, ready};
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt};
use http::{Extensions, HeaderMap};
use node::NodeId;
use protocol::calls::to_failure;
use protocol::error::to_status;
use protocol::local::{Later, LocalServer, Messages, Opened};
use protocol::v1::database_server::Database;
use protocol::v1::numbered_answer::Answer;
use protocol::v1::numbered_call::Call;
use protocol::v1::{LedShard, NotTaken, ScanRequest, ScanResponse, WatchRequest, WatchResponse};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status};

use crate::calls::answer;
use crate::connection::Phase;
use crate::health::Health;
use crate::host::Host;
use crate::http_call::panicked;
use crate::last_state::{Copies, LastState};
use crate::relay::{Relayed, TakeRelayed, to_leader};
use crate::route::{Route, Served, elsewhere};
use crate::server::Running;
use crate::service::{Service, going_down};
use crate::stop::Stop;

/// The messages of a service, or the reason why there are none.
type Source<M> = Result<BoxStream<'static, Result<M, Status>>, Status>;

/// Messages of a stream that may wait for their reader.
const MESSAGES_AHEAD: usize = 4;

/// The way from this process to its server, whatever that serves. Clones lead to the same one.
#[derive(Clone)]
pub struct LocalCalls {
    target: Arc<Mutex<Option<Target>>>,
    health: Arc<Health>,
    relayed: Arc<Relayed>,
    last_work: Arc<Mutex<Vec<Later<()>>>>,
}

/// The server, while it runs.
struct Target {
    host: Weak<Host>,
    route: Weak<Route>,
    phase: watch::Receiver<Phase>,
    node: u64,
    copies: Option<Copies>,
}

/// A call that has arrived.
struct Arrived {
    host: Arc<Host>,
    route: Arc<Route>,
    phase: watch::Receiver<Phase>,
}

impl LocalCalls {
    pub(crate) fn new(health: Arc<Health>) -> LocalCalls {
        LocalCalls {
            target: Arc::default(),
            health,
            relayed: Arc::default(),
            last_work: Arc::default(),
        }
    }

    /// Has some short work done when the process is told to end, while calls are still answered.
    pub fn before_stop(&self, work: Later<()>) {
        self.last_work.lock().unwrap_or_else(PoisonError::into_inner).push(work);
    }

    pub(crate) async fn do_last_work(&self) {
        let work = self.last_work.lock().unwrap_or_else(PoisonError::into_inner).split_off(0);
        futures_util::future::join_all(work).await;
    }

    /// Has the status of the server warn that some work of this process fails, or no longer.
    pub fn set_failure(&self, work: &'static str, why: Option<String>) {
        self.health.set_failure(work, why);
    }

    /// Returns how often the users or their rights have changed; `None` unless the server runs.
    pub fn changes_of_users(&self) -> Option<u64> {
        let target = self.target.lock().unwrap_or_else(PoisonError::into_inner);
        Some(target.as_ref()?.host.upgrade()?.users.changes())
    }

    /// Returns true if the server is known to have no users.
    pub fn lacks_users(&self) -> bool {
        // With users, no call enters here.
        self.enter().is_some_and(|it| it.host.users.check_are_known().is_ok())
    }

    #[cfg(test)]
    pub(crate) fn host(&self) -> Arc<Host> {
        self.enter().unwrap().host
    }

    /// Returns the number of this node in its cluster; 0 while it is in none.
    pub fn node(&self) -> u64 {
        self.target.lock().unwrap_or_else(PoisonError::into_inner).as_ref().map_or(0, |it| it.node)
    }

    /// Returns the address at which the other nodes reach this one; none while it is in no cluster.
    pub fn address(&self) -> Option<String> {
        self.running_node().map(|node| node.address().to_string())
    }

    /// Returns the last plan of a recovery that this node has accepted; 0 if none.
    pub fn last_recovery(&self) -> u64 {
        self.running_node().map_or(0, |node| node.last_recovery())
    }

    /// Returns the term of the first shard as this node knows it; 0 while it is in no cluster.
    pub fn term(&self) -> u64 {
        self.running_node().map_or(0, |node| node.term())
    }

    /// Returns true if all servers of the database understand a commit of the etcd API with several
    /// puts of a key.
    pub fn allows_etcd_overwrites(&self) -> bool {
        let target = self.target.lock().unwrap_or_else(PoisonError::into_inner);
        let is_alone = target.as_ref().is_some_and(|target| target.copies.is_none());
        drop(target);
        is_alone || self.running_node().is_some_and(|node| node.allows_etcd_overwrites())
    }

    fn running_node(&self) -> Option<Arc<node::Node>> {
        let target = self.target.lock().unwrap_or_else(PoisonError::into_inner);
        target.as_ref()?.copies.as_ref()?.node.upgrade()
    }

    fn route(&self) -> Option<Arc<Route>> {
        self.target.lock().unwrap_or_else(PoisonError::into_inner).as_ref()?.route.upgrade()
    }

    /// Returns true if this node knows that another one leads the cluster.
    pub fn leads_elsewhere(&self) -> bool {
        self.route().is_some_and(|route| route.leader().is_some())
    }

    /// Passes requests to what [takes](LocalCalls::take_relayed) them at the leader of the cluster.
    /// Returns an answer for each, or none at all if nothing was done.
    ///
    /// # Errors
    /// If the answers were lost. The requests may have been carried out.
    pub async fn relay(&self, requests: Vec<Bytes>) -> Result<Vec<Bytes>, Status> {
        let Some(route) = self.route() else { return Ok(Vec::new()) };
        to_leader(&route, requests).await
    }

    /// Has a function answer what other nodes relay to this one from now on, or none. Waits until
    /// the earlier function has answered all that it was given.
    pub async fn take_relayed(&self, take: Option<TakeRelayed>) {
        self.relayed.turn_to(take).await;
    }

    /// Returns true if the database is in several shards.
    pub fn has_shards(&self) -> bool {
        self.route().is_some_and(|route| match &**route.now() {
            Served::Split(split) => split.gateway.shards().len() > 1,
            _ => false,
        })
    }

    /// Returns the last state that this node has of some keyspaces, given by name and number.
    /// `None` if it is in no cluster, has no copy of one shard with all of them, or calls need a
    /// user.
    pub async fn last_state(&self, keyspaces: &[(String, u32)]) -> Option<LastState> {
        self.enter()?;
        let copies =
            self.target.lock().unwrap_or_else(PoisonError::into_inner).as_ref()?.copies.clone();
        copies?.last_state(keyspaces).await
    }

    /// Leads to a server from now on, which is the node with this number, or none.
    pub(crate) fn lead_to(&self, running: &Running, node: Option<(NodeId, Copies)>) {
        let (host, route, phase) = (running.host(), running.route(), running.phase());
        if let Some(host) = host.upgrade() {
            host.relayed.get_or_init(|| self.relayed.clone());
        }
        let (node, copies) = node.unzip();
        let target = Target { host, route, phase, node: node.map_or(0, |node| node.0), copies };
        *self.target.lock().unwrap_or_else(PoisonError::into_inner) = Some(target);
    }

    /// Returns what is needed for a call, unless that has to name its user.
    fn enter(&self) -> Option<Arrived> {
        let target = self.target.lock().unwrap_or_else(PoisonError::into_inner);
        let Target { host, route, phase, .. } = target.as_ref()?;
        let (host, route, phase) = (host.upgrade()?, route.upgrade()?, phase.clone());
        (!host.users.are_there()).then_some(Arrived { host, route, phase })
    }
}

/// Calls with many answers, each named as in the service.
macro_rules! streams {
    ($($call:ident($request:ty) -> $message:ty, $path:literal;)*) => {$(
        fn $call(&self, request: $request) -> Later<Opened<$message>> {
            fn open<S: Database>(service: &Arc<S>, request: $request) -> Later<Source<$message>> {
                let service = service.clone();
                Box::pin(async move {
                    Ok(service.$call(Request::new(request)).await?.into_inner().boxed())
                })
            }
            let Some(arrived) = self.enter() else { return refuse() };
            let (opening, service) = match &**arrived.route.now() {
                Served::Here(here) => (open(&here.service, request), Some(here.service.clone())),
                Served::Split(split) => (open(&split.gateway, request), None),
                Served::Away(_) => return refuse(),
            };
            arrived.pass_on($path, service.as_deref(), opening)
        }
    )*};
}

impl LocalServer for LocalCalls {
    fn is_open(&self) -> bool {
        self.enter().is_some_and(|arrived| match &**arrived.route.now() {
            Served::Here(_) => true,
            // Otherwise another node may do better.
            Served::Split(split) => split.gateway.reaches_all(),
            Served::Away(_) => false,
        })
    }

    fn leads(&self, address: &str) -> bool {
        let Some(route) = self.route() else { return true };
        route.now().leader_at(address).is_some_and(|it| !it.is_lost())
    }

    fn doubt(&self, address: &str) {
        // The connection of the call takes the same way as this node's.
        let Some(route) = self.route() else { return };
        route.now().leader_at(address).into_iter().for_each(|it| it.doubt());
    }

    fn ask(&self, call: Call) -> Later<(Answer, Option<LedShard>)> {
        let not_taken = || Box::pin(ready((Answer::NotTaken(NotTaken {}), None)));
        let Some(Arrived { host, route, mut phase }) = self.enter() else { return not_taken() };
        let open = host.open_call();
        if let Err(busy) = open.check() {
            return Box::pin(ready((Answer::Failure(to_failure(&to_status(&busy))), None)));
        }
        let head = (HeaderMap::new(), Extensions::new());
        let answering = match &**route.now() {
            Served::Here(here) => answer(&here.service, call, head),
            Served::Split(split) => answer(&split.gateway, call, head),
            Served::Away(_) => return not_taken(),
        };
        Box::pin(async move {
            let _open = open;
            tokio::select! {
                biased;
                answered = AssertUnwindSafe(answering).catch_unwind() => match answered {
                    Ok((answer, _, shard)) => (answer, shard),
                    Err(_) => (Answer::Failure(to_failure(&panicked())), None),
                },
                // As if a connection had broken: the call may have happened.
                _ = phase.wait_for(|phase| *phase == Phase::Gone) => {
                    let broke = Status::unavailable("the server has ended the call");
                    (Answer::Failure(to_failure(&broke)), None)
                }
            }
        })
    }

    streams! {
        watch(WatchRequest) -> WatchResponse, "/holm.v1.Database/Watch";
        scan(ScanRequest) -> ScanResponse, "/holm.v1.Database/Scan";
    }
}

/// Refuses a call that has to go elsewhere.
fn refuse<M: Send + 'static>() -> Later<Opened<M>> {
    Box::pin(ready(Err(elsewhere())))
}

impl Arrived {
    /// Passes the messages of a stream to its reader, from a task that a shutdown can end while the
    /// reader does something else.
    fn pass_on<M: Send + 'static>(
        self,
        path: &str,
        service: Option<&Service>,
        opening: Later<Source<M>>,
    ) -> Later<Opened<M>> {
        let Arrived { host, route: _, mut phase } = self;
        let open = host.open_call();
        if let Err(busy) = open.check() {
            return Box::pin(ready(Err(to_status(&busy))));
        }
        let mut stop = Stop::new(path, &host, service);
        drop(host);
        Box::pin(async move {
            let mut messages = tokio::select! {
                biased;
                opened = opening => opened?,
                _ = phase.wait_for(|phase| *phase == Phase::Gone) => return Err(going_down()),
            };
            // An open stream is no call in progress: a commit beside it counts as alone.
            drop(open);
            let (sender, receiver) = mpsc::channel(MESSAGES_AHEAD);
            tokio::spawn(async move {
                let sending = async {
                    while let Some(message) = messages.next().await {
                        if sender.send(message).await.is_err() {
                            return;
                        }
                    }
                };
                let is_over = tokio::select! {
                    () = sending => false,
                    () = sender.closed() => false,
                    () = poll_fn(|cx| stop.poll(None, cx)) => true,
                    _ = phase.wait_for(|phase| *phase == Phase::Gone) => true,
                };
                // The reader may take its time, and the server must not wait for it.
                drop((messages, stop));
                if is_over {
                    let _ = sender.send(Err(going_down())).await;
                }
            });
            Ok(Box::pin(ReceiverStream::new(receiver)) as Messages<M>)
        })
    }
}
