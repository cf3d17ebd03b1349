//! Recovery of shards that have lost most of their nodes: the node that an operator asks speaks to
//! all others.
//!
//! ```text
//!   PlanRecovery   every known node: what have you got? ─► those that answer survive
//!                  every survivor: do you hear others? ─► then those are not lost
//!   Recover        every survivor: is all as it was?    ─► accept the plan, one by one
//!                  the lost nodes: are you really away? Does a survivor hear you?
//!                  all have accepted                    ─► carry it out
//!                  the first shard was whole            ─► its leader removes the lost nodes
//! ```
//!
//! Each call may end anywhere, and be repeated at any node: what was done stays done.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use holm::Error;
use node::{Node, NodeId, RecoveryPlan as Plan, RecoveryStep as Step, Survey};
use protocol::error::to_status;
use protocol::v1::RecoverNodeRequest;
use tls::NodeCerts;
use tonic::{Code, Status};

use super::{CHANGE_TIME, recovered};
use crate::identity::Users;
use crate::route::{Leader, Route};

/// Time limit for the answer of a node.
const ANSWER_TIME: Duration = Duration::from_secs(5);

/// Time in which nodes notice that a leader is lost, or elect one: several election timeouts.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// Time in which a node notices that its connection to a dead one has ended. Until then that one
/// seems to answer, and to be unable to take part.
const UNLINK_TIME: Duration = Duration::from_millis(500);

/// Pause between two looks whether the shards have leaders.
const PAUSE: Duration = Duration::from_millis(50);

/// What a plan says beside a node at whose address a program is.
const MAY_LIVE: &str = "If that is the node, DO NOT APPLY this plan";

pub(super) struct Recovery {
    pub(super) node: Arc<Node>,
    pub(super) certs: Option<Arc<NodeCerts>>,
    pub(super) users: Arc<Users>,
    pub(super) route: Arc<Route>,
}

impl Recovery {
    /// Makes a plan from what the nodes have that answer.
    pub(super) async fn plan(&self) -> Result<Plan, Status> {
        let began = tokio::time::Instant::now();
        loop {
            let waited = began.elapsed();
            match self.look().await {
                Ok(plan) if plan.is_settled() && plan.has_caught_up() || waited >= SETTLE_TIME => {
                    return Ok(plan);
                }
                Err(refusal) if waited >= UNLINK_TIME => return Err(refusal),
                _ => tokio::time::sleep(PAUSE).await,
            }
        }
    }

    async fn look(&self) -> Result<Plan, Status> {
        let (known, given_up) = (self.node.addresses(), self.node.given_up_for_good());
        let nodes: Vec<_> =
            known.iter().map(|(node, _)| *node).filter(|it| !given_up.contains(it)).collect();
        let mut survivors = Vec::new();
        for (node, survey) in self.ask_all(&nodes, &self.request()).await {
            match survey {
                Ok(survey) => survivors.push(survey),
                Err(Absence::Unable(what)) => {
                    return Err(refused(format!(
                        "node {node} answers, and cannot take part: {what}. Stop it only if its \
                         data are to be given up"
                    )));
                }
                Err(hangs @ Absence::Hangs { .. }) => {
                    return Err(refused(format!(
                        "node {node}: {hangs}. Resume or restart it; stop it only if its data are \
                         to be given up"
                    )));
                }
                Err(Absence::Away(_)) => {}
            }
        }
        // No reason to refuse: another program may have got the address of a lost node. After the
        // calls, because a program that hangs is only noticed after seconds.
        let describe = |(node, address): (NodeId, String)| match self.node.sign_of_life(node) {
            Some(what) => (node.0, format!("{what}. {MAY_LIVE}")),
            None => (node.0, address),
        };
        let known: BTreeMap<_, _> = known.into_iter().map(describe).collect();
        let plan = Plan::new(self.node.database(), self.node.wall_ms(), &known, survivors);
        // Among the survivors, if two parts of the cluster have given each other up.
        let own = plan.lost.keys().copied().filter(|it| it.0 == self.node.id().0);
        let kept: Vec<_> = own.chain(plan.survivors.iter().map(|it| it.node)).collect();
        if let Some(node) = kept.into_iter().find(|it| plan.was_given_up(*it)) {
            return Err(refused(format!(
                "an earlier plan has given node {node} up: stop the nodes that are not to go on, \
                 and ask one of the others"
            )));
        }
        self.check_none_is_heard(&plan).await?;
        Ok(plan)
    }

    /// Refuses a plan that gives up a node which this one does not reach, and a survivor hears. It
    /// may be part of a majority that goes on committing.
    async fn check_none_is_heard(&self, plan: &Plan) -> Result<(), Status> {
        let lost = plan.lost.keys().map(|node| node.0).collect();
        let survivors: Vec<_> = plan.survivors.iter().map(|it| NodeId(it.node.0)).collect();
        let request = RecoverNodeRequest { lost, ..self.request() };
        for (node, answer) in self.ask_all(&survivors, &request).await {
            answer.map_err(|what| refused(format!("node {node}: {what}")))?;
        }
        Ok(())
    }

    /// Applies a plan; returns once each of its shards has a leader.
    pub(super) async fn apply(&self, text: &str, may_erase: bool) -> Result<(), Status> {
        let plan = Plan::parse(text).map_err(refused)?;
        if plan.database != self.node.database() {
            return Err(refused("this plan is for another cluster".into()));
        }
        if !plan.has_work() {
            return Err(refused("this plan has nothing to recover".into()));
        }
        if let Some(node) = plan.with_older_copies().first().filter(|_| !may_erase) {
            return Err(refused(format!(
                "node {node} has an older copy of lost keys, which this plan may erase: save it as \
                 the plan says, then apply that with --erase-older-copies"
            )));
        }
        let again = |what: String| refused(format!("{what}: make a new plan"));
        let survivors: Vec<_> = plan.survivors.iter().map(|it| NodeId(it.node.0)).collect();
        let mut surveys = Vec::new();
        for (node, survey) in self.ask_all(&survivors, &self.request()).await {
            let survey = survey.map_err(|what| again(format!("node {node}: {what}")))?;
            plan.accept(&survey).map_err(again)?;
            surveys.push(survey);
        }
        // Also if all have accepted: until one of them has acted, a new plan keeps such a node.
        let is_gone = |node| surveys.iter().any(|survey| survey.for_good.contains(node));
        let lost = plan.lost.keys().filter(|node| !is_gone(*node));
        let lost: Vec<_> = lost.map(|node| NodeId(node.0)).collect();
        let is_there = |survey: &Result<_, _>| !matches!(survey, Err(Absence::Away(_)));
        let back = self.ask_all(&lost, &self.request()).await;
        if let Some((node, _)) = back.iter().find(|(_, survey)| is_there(survey)) {
            return Err(again(format!("node {node} is back, and may have more")));
        }
        let unwarned = plan.lost.iter().filter(|(_, said)| !said.contains(MAY_LIVE));
        let mut unwarned = unwarned.map(|(node, _)| NodeId(node.0)).filter(|it| lost.contains(it));
        if let Some((node, what)) = unwarned.find_map(|it| Some((it, self.node.sign_of_life(it)?)))
        {
            return Err(again(format!("node {node} may be back: {what}")));
        }
        self.check_none_is_heard(&plan).await?;
        let is_new = surveys.iter().any(|survey| survey.accepted != plan.id());
        if is_new && plan.loses_more(surveys) {
            return Err(again("more keys seem lost than the plan says".into()));
        }
        // One after the other, so that of two plans at once the first node lets one pass.
        let accept = RecoverNodeRequest { plan: text.to_string(), ..self.request() };
        for node in &survivors {
            self.ask(*node, &accept).await.map_err(|what| again(what.to_string()))?;
        }
        let carry_out = RecoverNodeRequest { is_accepted: true, ..accept };
        let given_up: Vec<_> = plan.given_up().iter().map(|node| NodeId(node.0)).collect();
        let until = tokio::time::Instant::now() + CHANGE_TIME;
        let surveys = loop {
            let mut surveys = Vec::new();
            for (node, survey) in self.ask_all(&survivors, &carry_out).await {
                surveys.push(survey.map_err(|what| {
                    refused(format!(
                        "node {node}: {what}. The plan is carried out in part: once that node \
                         runs, apply it again; if it is lost, too, make a new plan"
                    ))
                })?);
            }
            let mut waits_for = plan.waits_for(&surveys);
            // The lost nodes cannot be removed while such a shard needs them.
            let are_needed =
                || plan.leaves_outdated() || plan.leaves_over(surveys.clone()).is_some();
            if waits_for.is_none() && !are_needed() {
                waits_for = self.remove(&given_up).await;
            }
            match waits_for {
                None => break surveys,
                Some(what) if tokio::time::Instant::now() >= until => {
                    return Err(refused(format!(
                        "{what}: apply the plan again, or make a new one if more nodes were lost \
                         since"
                    )));
                }
                Some(_) => tokio::time::sleep(PAUSE).await,
            }
        };
        plan.leaves_over(surveys).map_or(Ok(()), |shard| {
            Err(again(format!("the plan is carried out, but shard {shard} was split off by that")))
        })
    }

    /// Removes one of the lost nodes from the first shard, if that was not recovered and still has
    /// some. Returns what is to be done then.
    async fn remove(&self, lost: &[NodeId]) -> Option<String> {
        let status = self.node.status();
        let is_member = |lost: &&NodeId| status.members.iter().any(|it| it.node == **lost);
        let (node, left) = (self.node.clone(), *lost.iter().find(is_member)?);
        // Another change may be under way, or the node just removed.
        let removed = match status.leader {
            Some(leader) if leader == status.node => {
                let removed = blocking(move || node.remove(left, true, CHANGE_TIME)).await;
                removed.map_err(|status| status.message().to_string()).flatten()
            }
            Some(leader) => match self.way_to(leader) {
                Some(leader) => {
                    let removed = leader.remove(left.0).await;
                    removed.map_err(|status| status.message().to_string())
                }
                None => Err(format!("the address of node {leader} is not known")),
            },
            None => Err("the first shard has no leader".into()),
        };
        let what = removed.err().map_or(String::new(), |what| format!(": {what}"));
        Some(format!("node {left} is still a member of the cluster{what}"))
    }

    fn way_to(&self, node: NodeId) -> Option<Leader> {
        let address = self.node.address_of(node)?;
        Leader::new(&address, self.node.database(), self.certs.as_ref(), &self.users)
    }

    /// Returns the request for what a node has.
    fn request(&self) -> RecoverNodeRequest {
        let database = self.node.database().to_vec().into();
        RecoverNodeRequest { database, ..RecoverNodeRequest::default() }
    }

    /// Asks nodes at the same time.
    async fn ask_all(
        &self,
        nodes: &[NodeId],
        request: &RecoverNodeRequest,
    ) -> Vec<(NodeId, Result<Survey, Absence>)> {
        join_all(nodes.iter().map(async |node| (*node, self.ask(*node, request).await))).await
    }

    /// Has a node do its part; returns what it has then.
    async fn ask(&self, node: NodeId, request: &RecoverNodeRequest) -> Result<Survey, Absence> {
        match self.call(node, request).await {
            Err(Absence::Away(what)) if self.node.is_linked(node) => {
                let mut members = self.node.status().members.into_iter();
                Err(match members.find(|it| it.node == node && !it.may_answer()) {
                    Some(silent) => Absence::Hangs { seconds: silent.silent_ms / 1000 },
                    // In an outage, waiting clients may have all its connections.
                    None => Absence::Unable(format!(
                        "its connection for the log is open, but a call fails ({what}); stop its \
                         clients, or ask again in a few seconds"
                    )),
                })
            }
            answer => answer,
        }
    }

    async fn call(&self, node: NodeId, request: &RecoverNodeRequest) -> Result<Survey, Absence> {
        if node == self.node.id() {
            return Ok(self.step_here(request).await?);
        }
        let away = |what: &str| Absence::Away(what.to_string());
        let other = self.way_to(node).ok_or_else(|| away("its address is not known"))?;
        let answer = tokio::time::timeout(ANSWER_TIME, other.recover(request.clone())).await;
        let answer = answer.map_err(|_| away("it does not answer in time"))??;
        let survey = Survey::decode(&answer.survey, &answer.reshapings).map_err(Absence::Unable)?;
        match survey.node.0 == node.0 {
            true => Ok(survey),
            false => Err(away("another node has its address")),
        }
    }

    /// Does this node's part.
    pub(super) async fn step_here(&self, request: &RecoverNodeRequest) -> Result<Survey, Status> {
        if request.database != self.node.database()[..] {
            return Err(Status::not_found("this is a node of another cluster"));
        }
        let given_up = self.node.given_up_for_good();
        let mut lost = request.lost.iter().map(|node| NodeId(*node));
        if let Some(node) = lost.find(|it| self.node.hears(*it) && !given_up.contains(it)) {
            return Err(refused(format!(
                "it hears node {node}, so that one runs and is only out of reach: mend the \
                 network, or ask another node. Stop node {node} only if its data are to be given up"
            )));
        }
        let step = match (&*request.plan, request.is_accepted) {
            ("", _) => Step::Look,
            (text, false) => Step::Accept(Plan::parse(text).map_err(refused)?),
            (text, true) => Step::CarryOut(Plan::parse(text).map_err(refused)?),
        };
        if let Step::CarryOut(plan) = &step
            && plan.id() == self.node.last_recovery()
        {
            recovered::note(&self.route, plan);
        }
        let node = self.node.clone();
        blocking(move || node.recover(step)).await?.map_err(refused)
    }
}

/// Why a node takes no part.
#[derive(Debug, thiserror::Error)]
enum Absence {
    /// It does not answer, or has no part in the cluster.
    #[error("{0}")]
    Away(String),
    /// It is there, so it must not be given up.
    #[error("{0}")]
    Unable(String),
    /// Nor must one whose process is still there.
    #[error("it hangs or is suspended: its connection is open, and silent for {seconds} s")]
    Hangs { seconds: u64 },
}

impl From<Status> for Absence {
    fn from(status: Status) -> Absence {
        let what = status.message().to_string();
        // A status with a source comes from the connection, and not from the node.
        match status.code() {
            Code::NotFound | Code::Unavailable => Absence::Away(what),
            _ if status.source().is_some() => Absence::Away(what),
            _ => Absence::Unable(what),
        }
    }
}

async fn blocking<R: Send + 'static>(
    work: impl FnOnce() -> node::Result<R> + Send + 'static,
) -> Result<Result<R, String>, Status> {
    let done = tokio::task::spawn_blocking(work).await;
    let done = done.map_err(|failed| Status::internal(failed.to_string()))?;
    Ok(done.map_err(|error| error.to_string()))
}

fn refused(what: String) -> Status {
    to_status(&Error::Invalid(what))
}
