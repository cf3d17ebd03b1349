//! The gRPC service for cluster administration.

mod busy;
mod console;
mod growth;
mod lifetimes;
mod login;
mod measured;
mod merges;
mod recovery;
mod shards;
mod small;
mod usage;
mod watches;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use node::{MemberStatus, Node, NodeId, Status as NodeStatus, UNKNOWN_SHARD, Weakest};
use protocol::error::to_status;
use protocol::v1;
use protocol::v1::cluster_server::Cluster;
use tokio::sync::mpsc;
use tonic::{Request, Response, Status};

pub(crate) use self::growth::{Limits, split_the_large};
pub(crate) use self::lifetimes::end_lifetimes;
use self::login::log_in;
use self::recovery::Recovery;
pub(crate) use self::small::merge_the_small;
pub(crate) use self::watches::move_watches;
use crate::deadlocks::keep_last;
use crate::host::Host;
use crate::identity::Asks;
use crate::observe::Operation;
use crate::route::{Route, Served, no_leader};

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
    /// A message on this channel makes it found a cluster instead.
    pub(crate) found: mpsc::UnboundedSender<()>,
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
    /// Checks the caller's permission before anything happens, and returns the message.
    fn enter<M: Asks>(&self, operation: Operation, request: Request<M>) -> Result<M, Status> {
        let (metadata, connection, message) = request.into_parts();
        let users = &self.host.users;
        let caller = users.admit(operation, metadata.as_ref(), &connection, &message);
        caller.inspect_err(|status| self.host.tell_refused(operation, status))?;
        Ok(message)
    }

    /// Returns the state of the cluster as this server knows it.
    fn members_here(&self) -> v1::MembersResponse {
        match &self.part {
            Part::Node(node) => {
                let mut described = describe(&node.status());
                described.advice.extend(node.not_empty());
                described
            }
            Part::Alone => alone(&self.host.address),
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

    /// Returns all shards, or those that this node leads.
    async fn list_shards(&self, here: bool) -> Vec<v1::Shard> {
        let Part::Node(node) = &self.part else { return Vec::new() };
        let names = shards::names(&self.route, here).await;
        let mut shards = shards::list(&self.route, node, &names);
        if here {
            shards.retain(|shard| shard.leader == node.id().0);
        }
        measured::add(&self.route, node, &mut shards, here).await;
        shards
    }

    /// Returns the transactions of all shards, or those that this node knows.
    async fn list_transactions(
        &self,
        asked: v1::TransactionsRequest,
    ) -> Result<v1::TransactionsResponse, Status> {
        let v1::TransactionsRequest { here, deadlocks } = asked;
        let now = Arc::clone(&self.route.now());
        let transactions = match &*now {
            Served::Here(it) => it.service.running(),
            Served::Split(split) if here => split.gateway.running_here(),
            Served::Split(split) => return Ok(split.gateway.running(deadlocks).await),
            Served::Away(Some(leader)) if !here => return leader.running(deadlocks).await,
            Served::Away(_) => Vec::new(),
        };
        let deadlocks = if deadlocks { self.host.deadlocks.last() } else { Vec::new() };
        let mut answer = v1::TransactionsResponse { transactions, deadlocks };
        keep_last(&mut answer);
        Ok(answer)
    }

    fn recovery(&self) -> Result<Recovery, Status> {
        let Part::Node(node) = &self.part else { return Err(no_node()) };
        let (certs, users) = (self.host.certs.clone(), self.host.users.clone());
        Ok(Recovery { node: node.clone(), certs, users })
    }

    /// Runs work that waits for other nodes.
    async fn with_node<R: Send + 'static>(
        &self,
        work: impl FnOnce(&Node) -> node::Result<R> + Send + 'static,
    ) -> Result<R, Status> {
        let Part::Node(node) = &self.part else { return Err(no_node()) };
        let node = node.clone();
        let done = tokio::task::spawn_blocking(move || work(&node)).await;
        let done = done.map_err(|failed| Status::internal(failed.to_string()))?;
        done.map_err(|error| match error {
            node::Error::Unsettled(_) => no_leader(error.to_string()),
            _ => to_status(&holm::Error::Invalid(error.to_string())),
        })
    }
}

#[tonic::async_trait]
impl Cluster for ClusterCalls {
    async fn members(&self, request: Request<v1::MembersRequest>) -> Answered<v1::MembersResponse> {
        self.enter(Operation::Members, request)?;
        Ok(Response::new(self.members_here()))
    }

    async fn login(&self, request: Request<v1::LoginRequest>) -> Answered<v1::LoginResponse> {
        let request = self.enter(Operation::Login, request)?;
        log_in(&self.host, request).await.map(Response::new)
    }

    async fn found(&self, request: Request<v1::FoundRequest>) -> Answered<v1::FoundResponse> {
        self.enter(Operation::Found, request)?;
        if let Part::Joining(Joining { found, member }) = &self.part {
            if let Some(member) = member.get() {
                let what = format!(
                    "{member} belongs to a cluster, which this node joins once most of its nodes \
                     are there: see `holm cluster` there. A second cluster would begin empty"
                );
                return Err(to_status(&holm::Error::Invalid(what)));
            }
            // The send fails if the server has joined a cluster meanwhile.
            let _ = found.send(());
        }
        Ok(Response::new(v1::FoundResponse {}))
    }

    async fn lead(&self, request: Request<v1::LeadRequest>) -> Answered<v1::LeadResponse> {
        let v1::LeadRequest { node } = self.enter(Operation::Lead, request)?;
        let wanted = (node > 0).then_some(NodeId(node));
        self.with_node(move |node| node.hand_over_to(wanted)).await?;
        Ok(Response::new(v1::LeadResponse {}))
    }

    async fn drain(&self, request: Request<v1::DrainRequest>) -> Answered<v1::DrainResponse> {
        let v1::DrainRequest { node } = self.enter(Operation::Drain, request)?;
        let drain = move |leader: &Node| {
            leader.drain(NodeId(node), CHANGE_TIME)?;
            leader.empty(NodeId(node), CHANGE_TIME)
        };
        let shards = self.with_node(drain).await?;
        Ok(Response::new(v1::DrainResponse { shards }))
    }

    async fn remove(&self, request: Request<v1::RemoveRequest>) -> Answered<v1::RemoveResponse> {
        let v1::RemoveRequest { node } = self.enter(Operation::Remove, request)?;
        self.with_node(move |leader| leader.remove(NodeId(node), CHANGE_TIME)).await?;
        Ok(Response::new(v1::RemoveResponse {}))
    }

    async fn shards(&self, request: Request<v1::ShardsRequest>) -> Answered<v1::ShardsResponse> {
        let v1::ShardsRequest { here } = self.enter(Operation::Shards, request)?;
        Ok(Response::new(v1::ShardsResponse { shards: self.list_shards(here).await }))
    }

    async fn split(&self, request: Request<v1::SplitRequest>) -> Answered<v1::SplitResponse> {
        let request = self.enter(Operation::Split, request)?;
        let Part::Node(node) = &self.part else { return Err(no_node()) };
        let shard = shards::split(&self.route, node, request).await?;
        Ok(Response::new(v1::SplitResponse { shard }))
    }

    async fn merge(&self, request: Request<v1::MergeRequest>) -> Answered<v1::MergeResponse> {
        let v1::MergeRequest { shard, next } = self.enter(Operation::Merge, request)?;
        let Part::Node(node) = &self.part else { return Err(no_node()) };
        let is_done = merges::merge(&self.route, node, shard, next).await?;
        Ok(Response::new(v1::MergeResponse { is_done }))
    }

    async fn r#move(&self, request: Request<v1::MoveRequest>) -> Answered<v1::MoveResponse> {
        let v1::MoveRequest { shard, from, to } = self.enter(Operation::Move, request)?;
        let [from, to] = [from, to].map(NodeId);
        let is_done =
            self.with_node(move |node| node.move_shard(shard, from, to, CHANGE_TIME)).await?;
        Ok(Response::new(v1::MoveResponse { is_done }))
    }

    async fn explain(&self, request: Request<v1::ExplainRequest>) -> Answered<v1::ExplainResponse> {
        let v1::ExplainRequest { shard } = self.enter(Operation::Explain, request)?;
        let sentences = self.with_node(move |node| node.explain_shard(shard)).await?;
        Ok(Response::new(v1::ExplainResponse { sentences }))
    }

    async fn transactions(
        &self,
        request: Request<v1::TransactionsRequest>,
    ) -> Answered<v1::TransactionsResponse> {
        let asked = self.enter(Operation::Transactions, request)?;
        self.list_transactions(asked).await.map(Response::new)
    }

    async fn close(&self, request: Request<v1::CloseRequest>) -> Answered<v1::CloseResponse> {
        let request = self.enter(Operation::Close, request)?;
        match &*Arc::clone(&self.route.now()) {
            Served::Split(split) => split.gateway.close(request).await.map(Response::new),
            _ => Err(no_leader("the database has one shard here".into())),
        }
    }

    async fn plan_recovery(
        &self,
        request: Request<v1::PlanRecoveryRequest>,
    ) -> Answered<v1::PlanRecoveryResponse> {
        self.enter(Operation::PlanRecovery, request)?;
        let plan = self.recovery()?.plan().await?.to_text();
        Ok(Response::new(v1::PlanRecoveryResponse { plan }))
    }

    async fn recover(&self, request: Request<v1::RecoverRequest>) -> Answered<v1::RecoverResponse> {
        let v1::RecoverRequest { plan } = self.enter(Operation::Recover, request)?;
        self.recovery()?.apply(&plan).await?;
        Ok(Response::new(v1::RecoverResponse {}))
    }

    async fn recover_node(
        &self,
        request: Request<v1::RecoverNodeRequest>,
    ) -> Answered<v1::RecoverNodeResponse> {
        let request = self.enter(Operation::RecoverNode, request)?;
        let Ok(recovery) = self.recovery() else {
            return Err(Status::not_found("this server is no node of a cluster"));
        };
        let survey = recovery.step_here(&request).await?.encode().into();
        Ok(Response::new(v1::RecoverNodeResponse { survey }))
    }
}

fn no_node() -> Status {
    let what = "this server is no node of a cluster: start another one with --join, and it becomes \
                the first";
    to_status(&holm::Error::Invalid(what.into()))
}

/// Describes a standalone server as a cluster of one.
fn alone(address: &str) -> v1::MembersResponse {
    let advice = format!(
        "this server is by itself: `holm start --join {address}` on two other machines makes a \
         cluster that can lose one of them"
    );
    let address = address.to_string();
    let member = v1::Member { address, votes: true, is_there: true, ..v1::Member::default() };
    v1::MembersResponse { members: vec![member], advice: vec![advice], ..Default::default() }
}

/// Describes a cluster from the view of one of its nodes.
pub(crate) fn describe(status: &NodeStatus) -> v1::MembersResponse {
    let leads = status.leader == Some(status.node);
    let is_there = |member: &MemberStatus| member.answers() || !leads && member.failure.is_none();
    let voters = status.members.iter().filter(|member| member.is_voter);
    let (votes, there) = voters
        .fold((0, 0), |(votes, there), member| (votes + 1, there + usize::from(is_there(member))));
    let members = status.members.iter().map(|member| v1::Member {
        node: member.node.0,
        address: member.address.clone().unwrap_or_default(),
        votes: member.is_voter,
        is_there: is_there(member),
        silent_ms: if is_there(member) { 0 } else { member.silent_ms },
        behind: member.behind,
        gets_data: member.gets_snapshot,
        problem: member.failure.clone().unwrap_or_default(),
    });
    let lacks_data = |it: &&MemberStatus| it.is_voter && it.gets_snapshot && is_there(it);
    let lacking = status.members.iter().filter(lacks_data);
    let can_lose = (there - lacking.clone().count()).saturating_sub(votes / 2 + 1);
    let mut advice = advice(status, votes, there, is_there);
    advice.extend(lacking.map(|MemberStatus { node, .. }| {
        format!("node {node} gets the data: wait until it has them, before another node stops")
    }));
    let weakest = status.weakest.as_ref();
    let weakest = weakest.filter(|weakest| weakest.can_lose < can_lose || !weakest.has_majority);
    if let Some(Weakest { shard, missing, has_majority, .. }) = weakest {
        let nodes: Vec<_> = missing.iter().map(NodeId::to_string).collect();
        let nodes = nodes.join(" and ");
        match has_majority {
            true => advice.push(format!(
                "shard {shard} is not whole at node {nodes} yet: wait until it has the data, \
                 before another node stops"
            )),
            false if missing.is_empty() => advice.insert(0, without_leader(*shard)),
            false => advice.insert(
                0,
                format!(
                    "shard {shard} does not answer, because most of its nodes are away: start node \
                     {nodes} again; if the machines are lost for good, `holm cluster recover plan`"
                ),
            ),
        }
    }
    advice.extend(status.differences.iter().map(|(shard, node)| match node {
        Some(node) if *shard == node::DAMAGED => format!(
            "node {node} has a damaged file: it gets its data anew by itself, once all other nodes \
             are there and can spare it"
        ),
        Some(node) => format!(
            "node {node} has other data in shard {shard} than most: it gets them anew by itself, \
             once all other nodes are there"
        ),
        None => format!(
            "nodes have different data in shard {shard}, and it is unknown which are right: keep a \
             copy of each directory before a node is removed"
        ),
    }));
    v1::MembersResponse {
        node: status.node.0,
        leader: status.leader.map_or(0, |leader| leader.0),
        members: members.collect(),
        can_lose: weakest.map_or(can_lose, |weakest| weakest.can_lose) as u32,
        advice,
        version: status.version,
    }
}

/// Says what to do about a shard whose nodes are not known.
fn without_leader(shard: u64) -> String {
    let what = match shard {
        UNKNOWN_SHARD => "some of the keys".to_string(),
        _ => format!("shard {shard}"),
    };
    format!(
        "no node leads {what}: start the nodes that are away; if their machines are lost for good, \
         `holm cluster recover plan`"
    )
}

/// Returns recommended actions.
fn advice(
    status: &NodeStatus,
    votes: usize,
    there: usize,
    is_there: impl Fn(&MemberStatus) -> bool,
) -> Vec<String> {
    let mut advice = Vec::new();
    if there < votes / 2 + 1 {
        advice.push(format!(
            "{there} of the {votes} nodes that vote answer, and commits need {}: start the others; \
             if their machines are lost for good, `holm cluster recover plan`",
            votes / 2 + 1
        ));
    }
    for member in status.members.iter().filter(|member| !is_there(member)) {
        let (node, address) =
            (member.node, member.address.as_deref().unwrap_or("an unknown address"));
        advice.push(format!(
            "node {node} at {address} does not answer: start it again; if its machine is lost, \
             start a new node with --join, and then run `holm cluster remove {node}`"
        ));
    }
    if votes < 3 {
        let missing = 3usize.saturating_sub(status.members.len());
        advice.push(match missing {
            0 => "the other nodes vote as soon as they have all the data".to_string(),
            1 => "one more node makes a cluster that can lose one: `holm start --join`".to_string(),
            _ => format!(
                "{missing} more nodes make a cluster that can lose one: `holm start --join`"
            ),
        });
    }
    advice
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The time of silence that stands for a node that gets a snapshot.
    const GETS_DATA: u64 = 1;

    fn check(silent: &[u64], votes: &[bool], can_lose: u32, advice: &[&str]) {
        let member = |(at, (silent_ms, is_voter)): (usize, (&u64, &bool))| MemberStatus {
            node: NodeId(at as u64 + 1),
            address: Some(format!("db{}:4656", at + 1)),
            is_voter: *is_voter,
            behind: 0,
            has_answered: true,
            silent_ms: *silent_ms,
            gets_snapshot: *silent_ms == GETS_DATA,
            failure: None,
        };
        let members = silent.iter().zip(votes).enumerate().map(member).collect();
        let (node, leader) = (NodeId(1), Some(NodeId(1)));
        let described = describe(&NodeStatus {
            commit_rounds: [0; 2],
            disk_problem: None,
            node,
            leader,
            term: 4,
            version: 2,
            highest: NodeId(9),
            members,
            weakest: None,
            differences: Vec::new(),
        });
        assert_eq!(described.can_lose, can_lose, "{described:?}");
        assert_eq!(described.advice.len(), advice.len(), "{:?}", described.advice);
        for (said, part) in described.advice.iter().zip(advice) {
            assert!(said.contains(part), "{said}");
        }
    }

    #[test]
    fn it_is_said_what_can_be_lost_and_what_to_do() {
        check(&[0], &[true], 0, &["2 more nodes"]);
        check(&[0, 0], &[true, false], 0, &["one more node"]);
        check(&[0, 0, 0], &[true, false, false], 0, &["as soon as they have all the data"]);
        check(&[0, 10, 20], &[true; 3], 1, &[]);
        check(&[0, GETS_DATA, 20], &[true; 3], 0, &["node 2 gets the data"]);
        check(&[0, 10, 90_000], &[true; 3], 0, &["node 3 at db3:4656 does not answer"]);
        check(&[0, 0, 0, 0, 9000], &[true; 5], 1, &["node 5"]);
    }
}
