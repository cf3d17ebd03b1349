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

mod leader;
mod reach;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use http::HeaderMap;
use protocol::error::{kind_of, status};
use protocol::v1;
use protocol::v1::admin_server::AdminServer;
use protocol::v1::database_server::DatabaseServer;
use protocol::v1::error::Kind;
use tokio::sync::watch;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::Service as _;

pub(crate) use self::leader::{Leader, STREAM_AHEAD_BYTES, connect_error};
use crate::gateway::Gateway;
use crate::service::Service;

/// How long a call waits for a leader. An election takes less than a second.
const LEADER_TIME: Duration = Duration::from_secs(3);

/// Marks calls that another node has forwarded.
pub(crate) const HANDED_ON: &str = "holm-handed-on";

/// Its value if the node has not looked into the call: all fields are as its client has set them.
pub(crate) const UNREAD: &str = "unread";

/// The beginning of the paths of the calls about keys.
const DATABASE: &str = "/holm.v1.Database/";

/// The current destination of calls.
pub(crate) struct Route {
    now: ArcSwap<Served>,
    changes: watch::Sender<()>,
    /// The plan of a recovery whose hold this node is about to set; 0 if none.
    pub(crate) noted_plan: AtomicU64,
    pub(crate) shard_numbers: crate::cluster::Numbers,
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

    /// Returns the other node at an address, if it leads the database or one of its shards.
    pub(crate) fn leader_at(&self, address: &str) -> Option<&Arc<Leader>> {
        match self {
            Served::Here(_) | Served::Away(None) => None,
            Served::Away(Some(leader)) => Some(leader).filter(|it| it.address() == address),
            Served::Split(split) => split.gateway.leader_at(address),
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

impl Here {
    pub(crate) fn new(service: Arc<Service>) -> Here {
        Here {
            database: with_limits(DatabaseServer::from_arc(service.clone())),
            admin: AdminServer::from_arc(service.clone()),
            service,
        }
    }
}

impl Route {
    pub(crate) fn new(served: Served) -> Route {
        Route {
            now: ArcSwap::from_pointee(served),
            changes: watch::Sender::new(()),
            noted_plan: AtomicU64::new(0),
            shard_numbers: Default::default(),
        }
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

    /// Looks for something after each change of the route, for a limited time.
    pub(crate) async fn until<T>(
        &self,
        at_most: Duration,
        look: impl Fn() -> Option<T>,
    ) -> Option<T> {
        let mut changes = self.changes.subscribe();
        let found = async { while look().is_none() && changes.changed().await.is_ok() {} };
        _ = tokio::time::timeout(at_most, found).await;
        look()
    }

    /// Forwards a call to the leader; waits for one during an election.
    ///
    /// # Errors
    /// If no leader has answered.
    pub(crate) async fn hand_on(
        &self,
        request: http::Request<Body>,
        serve: impl AsyncFnOnce(&Here, http::Request<Body>) -> http::Response<Body>,
    ) -> Result<http::Response<Body>, Status> {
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
                Ok(answer)
            }
            Ok(Served::Here(here)) => Ok(serve(here, request).await),
            // Other calls, such as a checkpoint, go on at a node that leads no more.
            Ok(Served::Away(Some(leader))) if !was_handed_on && path.starts_with(DATABASE) => {
                let leads = |address: &str| self.now().leader_at(address).is_some();
                let told = if path.ends_with("/Hello") { of_greeting } else { |status| status };
                leader.while_leading(leads, leader.answer(request)).await.map_err(told)?
            }
            Ok(Served::Away(Some(leader))) if !was_handed_on => leader.answer(request).await,
            Ok(Served::Away(_)) => {
                Err(no_leader("another node leads the cluster now: ask again".into()))
            }
            Err(_) => {
                let what = "no node leads the cluster: most of those that vote have to be there; \
                            `holm cluster` says what is missing";
                Err(no_leader(what.into()))
            }
        }
    }
}

/// Returns the refusal of a stream of calls at a node that does not lead.
pub(crate) fn elsewhere() -> Status {
    no_leader("another node leads the cluster: make calls by themselves here".into())
}

/// Returns the status of a greeting that was passed on. One that is lost has changed nothing, and a
/// client takes a server that loses greetings for another service.
pub(crate) fn of_greeting(failed: Status) -> Status {
    match failed.code() == Code::Unavailable && kind_of(&failed).is_none() {
        true => no_leader(failed.message().into()),
        false => failed,
    }
}

/// Returns a status after which the client retries, here or elsewhere: nothing was done.
pub(crate) fn no_leader(what: String) -> Status {
    let unknown = v1::NotLeader { shard: 0, leader: String::new() };
    status(Code::Unavailable, what, Kind::NotLeader(unknown))
}
