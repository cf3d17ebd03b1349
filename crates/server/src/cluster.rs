//! The gRPC service for cluster administration.

mod ages;
mod busy;
mod console;
mod description;
mod growth;
mod lifetimes;
mod login;
mod measured;
mod merges;
mod numbers;
mod outages;
mod recovered;
mod recovery;
mod shards;
mod small;
mod usage;
mod watches;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::stream::BoxStream;
use node::{Node, NodeId};
use protocol::error::to_status;
use protocol::v1;
use protocol::v1::cluster_server::Cluster;
use tokio::sync::{mpsc, oneshot};
use tonic::{Request, Response, Status};

pub(crate) use self::ages::tell_ages;
pub(crate) use self::description::leader_of;
use self::description::{alone, describe};
pub(crate) use self::growth::{Limits, split_the_large};
pub(crate) use self::lifetimes::end_lifetimes;
use self::login::log_in;
pub(crate) use self::numbers::Numbers;
pub(crate) use self::outages::{log_outages, stopped_shards};
use self::recovery::Recovery;
pub(crate) use self::small::merge_the_small;
pub(crate) use self::watches::move_watches;
use crate::deadlocks::keep_last;
use crate::health::JOINING;
use crate::host::Host;
use crate::observe::Operation;
use crate::relay;
use crate::route::{HANDED_ON, Route, Served, UNREAD, no_leader};

/// The refusal of an operator's call while the first shard has no leader.
const NOT_LED: &str = "no node leads the cluster: `holm cluster` says what to do";

/// Time limit for a change of the cluster.
const CHANGE_TIME: Duration = Duration::from_secs(10);

/// The server's role in a cluster.
#[derive(Clone)]
pub(crate) enum Part {
    /// A standalone server.
    Alone,
    /// The server waits for a node that lets it join.
    Joining(Joining),
    /// A node of a cluster.
    Node(Arc<Node>),
}

/// How a server waits for a node that lets it join.
#[derive(Clone)]
pub(crate) struct Joining {
    /// A message on this channel makes it found a cluster instead. It replies what keeps it from
    /// that, if anything.
    pub(crate) found: mpsc::UnboundedSender<oneshot::Sender<Option<node::Doubt>>>,
    /// The address of a member of a cluster that has answered.
    pub(crate) member: Arc<OnceLock<String>>,
}

/// The service `holm.v1.Cluster`.
pub(crate) struct ClusterCalls {
    pub(crate) host: Arc<Host>,
    pub(crate) part: Part,
    pub(crate) route: Arc<Route>,
}

type Answered<T> = Result<Response<T>, Status>;

impl ClusterCalls {
    /// Returns the state of the cluster as this server knows it.
    fn members_here(&self) -> v1::MembersResponse {
        match &self.part {
            Part::Node(node) => {
                let mut described = describe(&node.status());
                described.advice.extend(node.not_empty());
                described.advice.extend(node.disagreements());
                // Only the status of the leader has it, and the leader answers here.
                let backup = self.host.health.failure("backup");
                described.advice.extend(backup.map(|why| format!("at node {}, {why}", node.id())));
                described
            }
            Part::Alone => {
                let mut described = alone(&self.host.address);
                described.advice.splice(..0, self.host.health.failure(JOINING));
                described
            }
            Part::Joining(joining) => {
                let advice = match joining.member.get() {
                    Some(member) => format!(
                        "{member} belongs to a cluster, which this node joins once most of its \
                         nodes are there: see `holm cluster` there"
                    ),
                    None => "this node waits for one that lets it join: if there is none yet, \
                             `holm cluster init` makes this one the first"
                        .to_string(),
                };
                v1::MembersResponse { advice: vec![advice], ..Default::default() }
            }
        }
    }

    /// Returns the refusal of a call that only a node of a cluster can answer.
    fn no_node(&self) -> Status {
        let advice = match self.part {
            Part::Joining(_) => self.members_here().advice.concat(),
            _ => "start another one with --join, and it becomes the first".into(),
        };
        to_status(&holm::Error::Invalid(format!("this server is no node of a cluster: {advice}")))
    }

    /// Returns all shards, or those that this node leads.
    async fn list_shards(&self, here: bool) -> Vec<v1::Shard> {
        let Part::Node(node) = &self.part else { return Vec::new() };
        let names = shards::names(&self.route, here).await;
        let mut shards = shards::list(&self.route, node, &names);
        if here {
            shards.retain(|shard| shard.leader == node.id().0);
        }
        measured::add(&self.route, node, &mut shards, here).await;
        if !here {
            let members = describe(&node.status()).members;
            shards.iter_mut().for_each(|shard| shard.leader = leader_of(shard, &members));
        }
        shards
    }

    /// Returns the transactions of all shards, or those that this node knows.
    async fn list_transactions(
        &self,
        asked: v1::TransactionsRequest,
    ) -> Result<v1::TransactionsResponse, Status> {
        let v1::TransactionsRequest { here, deadlocks, only_waiting } = asked;
        let now = Arc::clone(&self.route.now());
        let transactions = match &*now {
            Served::Here(it) => it.service.running(only_waiting),
            Served::Split(split) if here => split.gateway.running_here(only_waiting),
            Served::Split(split) => return Ok(split.gateway.running(deadlocks).await),
            Served::Away(Some(leader)) if !here => return leader.running(asked).await,
            Served::Away(_) => Vec::new(),
        };
        let deadlocks = if deadlocks { self.host.deadlocks.last() } else { Vec::new() };
        let mut answer = v1::TransactionsResponse { transactions, deadlocks };
        keep_last(&mut answer);
        Ok(answer)
    }

    fn recovery(&self) -> Result<Recovery, Status> {
        let Part::Node(node) = &self.part else { return Err(self.no_node()) };
        let (certs, users) = (self.host.certs.clone(), self.host.users.clone());
        Ok(Recovery { node: node.clone(), certs, users, route: self.route.clone() })
    }

    /// Runs work that waits for other nodes.
    async fn with_node<R: Send + 'static>(
        &self,
        work: impl FnOnce(&Node) -> node::Result<R> + Send + 'static,
    ) -> Result<R, Status> {
        let Part::Node(node) = &self.part else { return Err(self.no_node()) };
        let asked = node.clone();
        let done = tokio::task::spawn_blocking(move || work(&asked)).await;
        let done = done.map_err(|failed| Status::internal(failed.to_string()))?;
        done.map_err(|error| match error {
            node::Error::Unsettled(_) if node.status().leader.is_none() => {
                no_leader(NOT_LED.into())
            }
            node::Error::Unsettled(_) => no_leader(error.to_string()),
            _ => to_status(&holm::Error::Invalid(error.to_string())),
        })
    }
}

#[tonic::async_trait]
impl Cluster for ClusterCalls {
    async fn members(&self, request: Request<v1::MembersRequest>) -> Answered<v1::MembersResponse> {
        self.host.admit(Operation::Members, request)?;
        Ok(Response::new(self.members_here()))
    }

    async fn login(&self, request: Request<v1::LoginRequest>) -> Answered<v1::LoginResponse> {
        let request = self.host.admit(Operation::Login, request)?;
        log_in(&self.host, request).await.map(Response::new)
    }

    async fn found(&self, request: Request<v1::FoundRequest>) -> Answered<v1::FoundResponse> {
        self.host.admit(Operation::Found, request)?;
        if let Part::Joining(Joining { found, member }) = &self.part {
            if let Some(member) = member.get() {
                let what = format!(
                    "{member} belongs to a cluster, which this node joins once most of its nodes \
                     are there: see `holm cluster` there. A second cluster would begin empty"
                );
                return Err(to_status(&holm::Error::Invalid(what)));
            }
            let (reply, may) = oneshot::channel();
            // It fails if the server belongs to a cluster already.
            if found.send(reply).is_ok() {
                let what = match may.await {
                    Ok(None) => return Ok(Response::new(v1::FoundResponse {})),
                    Ok(Some(node::Doubt::NoAddress(name))) => &format!(
                        "{name} has no address at this node, and may have a cluster already: run \
                         `holm cluster init` again once it has one, or start this node without \
                         that name in --join"
                    ),
                    Ok(Some(node::Doubt::AnotherFounds)) => {
                        "another node has founded a cluster, was told to, or takes connections \
                         and does not answer: `holm cluster` shows a cluster soon. If it does not, \
                         run `holm cluster init` again"
                    }
                    Err(_) => "the node has ended before it founded a cluster: its log says why",
                };
                return Err(to_status(&holm::Error::Invalid(what.into())));
            }
        }
        Ok(Response::new(v1::FoundResponse {}))
    }

    async fn lead(&self, request: Request<v1::LeadRequest>) -> Answered<v1::LeadResponse> {
        let v1::LeadRequest { node } = self.host.admit(Operation::Lead, request)?;
        let wanted = (node > 0).then_some(NodeId(node));
        self.with_node(move |node| node.choose_leader(wanted)).await?;
        Ok(Response::new(v1::LeadResponse {}))
    }

    async fn drain(&self, request: Request<v1::DrainRequest>) -> Answered<v1::DrainResponse> {
        let v1::DrainRequest { node } = self.host.admit(Operation::Drain, request)?;
        let drain = move |leader: &Node| {
            leader.drain(NodeId(node), CHANGE_TIME)?;
            leader.empty(NodeId(node), CHANGE_TIME)
        };
        let shards = self.with_node(drain).await?;
        Ok(Response::new(v1::DrainResponse { shards }))
    }

    async fn remove(&self, request: Request<v1::RemoveRequest>) -> Answered<v1::RemoveResponse> {
        let v1::RemoveRequest { node, gives_shards_up } =
            self.host.admit(Operation::Remove, request)?;
        self.with_node(move |it| it.remove(NodeId(node), gives_shards_up, CHANGE_TIME)).await?;
        Ok(Response::new(v1::RemoveResponse {}))
    }

    async fn shards(&self, request: Request<v1::ShardsRequest>) -> Answered<v1::ShardsResponse> {
        let v1::ShardsRequest { here } = self.host.admit(Operation::Shards, request)?;
        Ok(Response::new(v1::ShardsResponse { shards: self.list_shards(here).await }))
    }

    async fn split(&self, request: Request<v1::SplitRequest>) -> Answered<v1::SplitResponse> {
        let is_of_node = request.metadata().get(HANDED_ON).is_some_and(|how| how != UNREAD);
        let request = self.host.admit(Operation::Split, request)?;
        if request.shard > 0 && !is_of_node {
            return Err(shards::wrong_number(request.shard));
        }
        let Part::Node(node) = &self.part else { return Err(self.no_node()) };
        let shard = shards::split(&self.route, node, request).await?;
        Ok(Response::new(v1::SplitResponse { shard }))
    }

    async fn merge(&self, request: Request<v1::MergeRequest>) -> Answered<v1::MergeResponse> {
        let v1::MergeRequest { shard, next } = self.host.admit(Operation::Merge, request)?;
        let Part::Node(node) = &self.part else { return Err(self.no_node()) };
        let is_done = merges::merge(&self.route, node, shard, next).await?;
        Ok(Response::new(v1::MergeResponse { is_done }))
    }

    async fn r#move(&self, request: Request<v1::MoveRequest>) -> Answered<v1::MoveResponse> {
        let v1::MoveRequest { shard, from, to } = self.host.admit(Operation::Move, request)?;
        let [from, to] = [from, to].map(NodeId);
        let route = Arc::downgrade(&self.route);
        // Both on the thread, since the move goes on if the client leaves.
        let work = move |node: &Node| {
            let is_done = match node.move_shard(shard, from, to, CHANGE_TIME) {
                // It may have begun. The caller asks the next leader.
                Err(node::Error::Unsettled(_)) => return Ok(Ok(false)),
                moved => moved?,
            };
            let first = route.upgrade().and_then(|route| route.service());
            let kept = first.map_or(Ok(()), |first| shards::keep_apart(&first.db, shard));
            Ok(kept.map(|()| is_done))
        };
        let is_done = self.with_node(work).await??;
        Ok(Response::new(v1::MoveResponse { is_done }))
    }

    async fn release_shard(
        &self,
        request: Request<v1::ReleaseShardRequest>,
    ) -> Answered<v1::ReleaseShardResponse> {
        let v1::ReleaseShardRequest { shard } =
            self.host.admit(Operation::ReleaseShard, request)?;
        self.with_node(move |node| node.release_shard(shard)).await?;
        Ok(Response::new(v1::ReleaseShardResponse {}))
    }

    async fn explain(&self, request: Request<v1::ExplainRequest>) -> Answered<v1::ExplainResponse> {
        let v1::ExplainRequest { shard } = self.host.admit(Operation::Explain, request)?;
        let sentences = self.with_node(move |node| node.explain_shard(shard)).await?;
        Ok(Response::new(v1::ExplainResponse { sentences }))
    }

    async fn transactions(
        &self,
        request: Request<v1::TransactionsRequest>,
    ) -> Answered<v1::TransactionsResponse> {
        let asked = self.host.admit(Operation::Transactions, request)?;
        self.list_transactions(asked).await.map(Response::new)
    }

    async fn close(&self, request: Request<v1::CloseRequest>) -> Answered<v1::CloseResponse> {
        let request = self.host.admit(Operation::Close, request)?;
        match &*Arc::clone(&self.route.now()) {
            Served::Split(split) => split.gateway.close(request).await.map(Response::new),
            _ => Err(no_leader("the database has one shard here".into())),
        }
    }

    type FeedStream = BoxStream<'static, Result<v1::WatchResponse, Status>>;

    async fn feed(&self, request: Request<v1::FeedRequest>) -> Answered<Self::FeedStream> {
        if let Some(gateway) = self.host.gateway() {
            return gateway.serve_feed(request).await;
        }
        self.host.admit(Operation::Watch, request)?;
        Err(no_leader("the database has one shard here".into()))
    }

    async fn advance_feed(
        &self,
        request: Request<v1::AdvanceFeedRequest>,
    ) -> Answered<v1::AdvanceFeedResponse> {
        let v1::AdvanceFeedRequest { feed, ts } = self.host.admit(Operation::Watch, request)?;
        self.host.feeds.advance(feed, ts);
        Ok(Response::new(v1::AdvanceFeedResponse {}))
    }

    async fn plan_recovery(
        &self,
        request: Request<v1::PlanRecoveryRequest>,
    ) -> Answered<v1::PlanRecoveryResponse> {
        self.host.admit(Operation::PlanRecovery, request)?;
        let plan = self.recovery()?.plan().await?.to_text();
        Ok(Response::new(v1::PlanRecoveryResponse { plan }))
    }

    async fn recover(&self, request: Request<v1::RecoverRequest>) -> Answered<v1::RecoverResponse> {
        let request = self.host.admit(Operation::Recover, request)?;
        self.recovery()?.apply(&request.plan, request.erase_older_copies).await?;
        Ok(Response::new(v1::RecoverResponse {}))
    }

    async fn recover_node(
        &self,
        request: Request<v1::RecoverNodeRequest>,
    ) -> Answered<v1::RecoverNodeResponse> {
        let request = self.host.admit(Operation::RecoverNode, request)?;
        let Ok(recovery) = self.recovery() else {
            return Err(Status::not_found("this server is no node of a cluster"));
        };
        let found = recovery.step_here(&request).await?;
        let (survey, reshapings) = (found.encode().into(), found.encode_reshapings().into());
        Ok(Response::new(v1::RecoverNodeResponse { survey, reshapings }))
    }

    async fn relay(&self, request: Request<v1::RelayRequest>) -> Answered<v1::RelayResponse> {
        let asked = self.host.admit(Operation::Relay, request)?;
        relay::answer(&self.host, asked).await.map_err(|error| to_status(&error))
    }
}
