//! The recovery of shards that have lost most of their nodes: what one node does for it.
//!
//! ```text
//!   the node that is asked        each surviving node
//!     │ Look ─────────────────────► what its replicas have                      nothing changes
//!     │ Accept {plan} ────────────► still the same? ─► the file NODE            durable
//!     │ CarryOut {plan} ──────────► accepted? ─► the file NODE: for good         durable
//!                                                forces the shards that it is to lead,
//!                                                begins empty ones in place of lost keys
//! ```
//!
//! [`cluster::recovery`] says why that is safe. All of it happens on the replica's thread, so no
//! message comes between the look at a replica and what follows from it.

use std::sync::mpsc::channel;
use std::time::Duration;

use cluster::Output;
use cluster::recovery::{Acceptance, Plan, Survey};
use placement::NodeId;
use raft::{ReplicaId, Ticks};

use crate::error::{Error, Result};
use crate::identity::Recovery;
use crate::mailbox::Event;
use crate::no_link::{Found, NoLink};
use crate::running::Node;
use crate::shared::Shared;

/// Time limit for a step: it writes a small file at most.
const STEP_TIME: Duration = Duration::from_secs(10);

/// A step of a recovery, at one node.
#[derive(Debug, Clone)]
pub enum Step {
    /// Says what the node has.
    Look,
    /// Accepts a plan: the node refuses the lost nodes, and all other plans made before.
    Accept(Plan),
    /// Makes the node's replicas the only voters of the shards that it is to lead. All survivors
    /// have accepted the plan.
    CarryOut(Plan),
}

impl Node {
    /// Takes a step of a recovery; returns what the node has afterwards.
    ///
    /// # Errors
    /// `Refused` if something has changed since the plan was made.
    pub fn recover(&self, step: Step) -> Result<Survey> {
        let (answers, answered) = channel();
        let answer = Box::new(move |answer| {
            // The caller may have stopped waiting.
            let _ = answers.send(answer);
        });
        self.shared.mailbox.put(Event::Recover { step, answer });
        match answered.recv_timeout(STEP_TIME) {
            Ok(answer) => answer.map_err(Error::Refused),
            Err(_) => Err(Error::Refused(format!("node {} does not answer in time", self.id()))),
        }
    }

    /// Returns the last plan that it has accepted, or that a node had when it joined; 0 if none.
    pub fn last_recovery(&self) -> u64 {
        self.shared.recovery().map_or(0, |recovery| recovery.plan)
    }

    /// Returns the nodes without which it has begun to carry out a plan.
    pub fn given_up_for_good(&self) -> Vec<NodeId> {
        self.shared.recovery().unwrap_or_default().for_good
    }

    /// Returns the address of a node and why there is no connection to it, if a program is there:
    /// one with other certificates, one that hangs, or one that waits to join, as after damage.
    pub fn sign_of_life(&self, node: NodeId) -> Option<String> {
        let is_absent = |it: &NoLink| {
            matches!(it.found, Found::Nothing | Found::NoAddress | Found::OtherDatabase)
        };
        self.shared.peers.failure(node).filter(|it| !is_absent(it)).map(|it| it.what)
    }

    /// Returns true if the connection to another node is open.
    pub fn is_linked(&self, node: NodeId) -> bool {
        self.shared.peers.is_linked(node)
    }

    /// Returns true if another node has sent to this one in the last seconds, and is still
    /// connected.
    pub fn hears(&self, node: NodeId) -> bool {
        self.shared.callers.is_heard(node, self.shared.now())
    }

    /// Returns the time of its wall clock, in milliseconds since the Unix epoch.
    pub fn wall_ms(&self) -> u64 {
        self.shared.clock.wall_ms()
    }

    /// Returns the addresses of all nodes that this one knows.
    pub fn addresses(&self) -> Vec<(NodeId, String)> {
        let known = self.shared.addresses();
        known.iter().map(|(node, place)| (node, place.address.clone())).collect()
    }
}

/// Takes a step, on the replica's thread. `is_damaged` is true if a file is, or cannot be read.
pub(crate) fn take(
    step: Step,
    node: &mut cluster::Node,
    shared: &Shared,
    is_damaged: bool,
    now: Ticks,
    out: &mut Vec<Output>,
) -> std::result::Result<Survey, String> {
    let known = shared.recovery().unwrap_or_default();
    let look = |node: &mut cluster::Node| {
        let Recovery { plan, lost, for_good } = shared.recovery().unwrap_or_default();
        let ids = |nodes: &[NodeId]| nodes.iter().map(|node| ReplicaId(node.0)).collect();
        let mut survey = node.survey(now, plan, ids(&lost));
        survey.copies.values_mut().for_each(|copy| copy.is_damaged = is_damaged);
        Survey { for_good: ids(&for_good), ..survey }
    };
    match step {
        Step::Look => {}
        Step::Accept(plan) => {
            if plan.database != shared.database {
                return Err("the plan is for another cluster".into());
            }
            let now = look(node);
            if plan.accept(&now)? == Acceptance::New {
                check_lost_stayed_away(&plan, shared)?;
                let lost = plan.refused_after(&now).iter().map(|node| NodeId(node.0)).collect();
                let recovery = Recovery { plan: plan.id(), lost, ..known };
                shared.set_recovery(recovery).map_err(|error| error.to_string())?;
                // Before any node begins an empty shard: this one would go on answering for it.
                if plan.replaces_lost {
                    node.give_keys_up(Vec::new());
                }
                tracing::warn!(event = "recovery", plan = plan.id(), "a plan was accepted");
            }
        }
        Step::CarryOut(plan) => {
            if known.plan != plan.id() {
                return Err(format!("node {} has not accepted this plan", shared.node));
            }
            if known.for_good != known.lost {
                let recovery = Recovery { for_good: known.lost.clone(), ..known };
                shared.set_recovery(recovery).map_err(|error| error.to_string())?;
            }
            node.give_keys_up(plan.lost_keys());
            for group in plan.decide() {
                if let Some(forced) = group.forced().filter(|it| it.node == node.id()) {
                    let (shard, term) = (group.number, forced.term.0);
                    let is_new = node.replica(shard).is_some_and(|it| it.term() < forced.term);
                    node.force(now, shard, forced, out)
                        .map_err(|what| format!("shard {shard}: {what}"))?;
                    if is_new {
                        tracing::warn!(
                            event = "shard_recovered",
                            shard,
                            term,
                            "this node leads it"
                        );
                    }
                }
            }
            if let Some(replacement) = plan.replacement() {
                node.replace_lost(now, &replacement, out)
                    .map_err(|what| format!("no empty shard can begin: {what}"))?;
            }
        }
    }
    Ok(look(node))
}

/// Refuses to replace keys that may have had commits since the plan was made: the past of the empty
/// shards would begin before those. No log of a survivor shows them.
fn check_lost_stayed_away(plan: &Plan, shared: &Shared) -> std::result::Result<(), String> {
    let (own, now, wall_ms) = (shared.node, shared.now(), shared.clock.wall_ms());
    let then = plan.survivors.iter().find(|it| it.node.0 == own.0);
    let Some(then) = then.filter(|_| plan.replacement().is_some()) else { return Ok(()) };
    let is_later =
        |at: Ticks| wall_ms.saturating_sub(now.0.saturating_sub(at.0)) > then.time.wall_ms();
    if is_later(shared.callers.since()) {
        return Err(format!("node {own} has started since the plan was made"));
    }
    let mut lost = plan.lost.keys().filter(|node| !then.refuses.contains(node));
    match lost.find(|node| shared.callers.last_heard(NodeId(node.0)).is_some_and(is_later)) {
        Some(node) => Err(format!("node {node} has been back since the plan was made")),
        None => Ok(()),
    }
}
