//! Nodes that leave the cluster, or give their votes away. Neither may stop a shard.

use std::sync::PoisonError;
use std::sync::mpsc::channel;
use std::time::Duration;

use cluster::{Request, Response};
use placement::{LAG_MAX, NodeId};
use raft::ReplicaId;

use crate::error::{Error, Result};
use crate::mailbox::Event;
use crate::running::Node;
use crate::status::{MemberStatus, Status};

/// Time within which the shards have leaders after a failure, and those have told of them.
const TOLD_TIME: Duration = Duration::from_secs(3);

/// Pause before a change of the members is tried again, while another one is under way.
const PAUSE: Duration = Duration::from_millis(20);

/// The voters and the learners of the first shard.
type Members = (Vec<NodeId>, Vec<NodeId>);

impl Node {
    /// Removes a node from the cluster, for good. Returns once that is decided. A shard none of
    /// whose nodes answers keeps it, unless the caller `gives_shards_up`: they may be restarting.
    ///
    /// # Errors
    /// `Refused` if there is no such node, or a shard would have no majority or only damaged copies
    /// without it; `Unsettled` if this node does not lead.
    pub fn remove(&self, node: NodeId, gives_shards_up: bool, at_most: Duration) -> Result<()> {
        self.await_answers();
        self.remove_now(node, gives_shards_up, at_most)
    }

    /// As [`Node::remove`], by what is known of the other nodes now.
    pub(crate) fn remove_now(
        &self,
        node: NodeId,
        gives_shards_up: bool,
        at_most: Duration,
    ) -> Result<()> {
        let is_gone = || self.status().members.iter().all(|it| it.node != node);
        let needs_if = |status: &Status, gives_up: bool| {
            let is_lost = |it| is_lost(status, it, gives_up);
            self.shared.placement().needs(node, |it| stands_in(status, it, node), is_lost)
        };
        let needs = |status: &Status| needs_if(status, gives_shards_up);
        let is_one_of_two = |status: &Status| {
            let is_pair =
                status.members.len() == 2 && status.members.iter().all(MemberStatus::answers);
            let is_member = status.members.iter().any(|it| it.node == node);
            let is_whole = self.shared.placement().is_whole();
            is_pair && is_member && is_whole && needs(status).is_some()
        };
        self.wait_until(TOLD_TIME, || {
            let status = self.status();
            let may_leave = without(&status, node).is_ok() && needs(&status).is_none();
            is_gone() || may_leave || is_one_of_two(&status)
        });
        let status = self.status();
        if !gives_shards_up && without(&status, node).is_ok() && !is_gone() {
            self.check_sound_copies_stay(&status, node)?;
        }
        let stands_by = is_one_of_two(&status);
        if stands_by {
            if status.leader == Some(node) {
                return Err(Error::Refused(match without(&status, node) {
                    Ok(_) => format!("node {node} leads: run `holm cluster lead` first"),
                    // The other one has no vote, so it cannot lead.
                    Err(why) => why,
                }));
            }
            // One of two copies. No node could take it, so it cannot be drained.
            self.stand_by(node, at_most).map_err(|error| half_way(node, error))?;
            self.wait_until(at_most, || needs(&self.status()).is_none());
        }
        let checked = |status: &Status| {
            let members = without(status, node)?;
            // Again: the first check is left out while there is another reason to refuse.
            if !gives_shards_up {
                self.check_sound_copies_stay(status, node).map_err(|error| error.to_string())?;
            }
            needs(status).map_or(Ok(members), |why| {
                if needs_if(status, true).is_none() {
                    return Err(format!(
                        "node {node} cannot leave now: {why}. Start the nodes that are away. If \
                         they are lost for good, `holm cluster recover plan` says what can be \
                         saved, and `holm cluster remove {node} --lose-shards` gives the rest up"
                    ));
                }
                Err(format!(
                    "node {node} cannot leave now: {why}. Ask again once `holm cluster` finds \
                     nothing to do, or after `holm cluster drain {node}`; if machines are lost for \
                     good, `holm cluster recover plan`"
                ))
            })
        };
        // That of a voter is decided once it shows, because a joint change has come before it.
        let votes = self.status().members.iter().any(|it| it.node == node && it.is_voter);
        let is_decided = || {
            let status = self.status();
            status.members.iter().all(|it| it.node != node) && (votes || !status.is_changing)
        };
        let removed = self.change_members(node, at_most, checked, is_decided);
        removed.map_err(|error| if stands_by { half_way(node, error) } else { error })
    }

    /// Refuses the removal of a node that would leave a shard with damaged copies only.
    fn check_sound_copies_stay(&self, status: &Status, node: NodeId) -> Result<()> {
        let has_first = |it: &&MemberStatus| {
            it.is_voter
                || !it.gets_snapshot && (it.node == node || it.answers() && it.behind <= LAG_MAX)
        };
        let first = status.members.iter().filter(has_first).map(|it| it.node);
        let shard = self.shared.placement().left_damaged(node, &Vec::from_iter(first));
        shard.map_or(Ok(()), |shard| {
            Err(Error::Refused(format!(
                "node {node} cannot leave now: all other nodes with shard {shard} have damaged \
                 files, or cannot read them. Start it if it is away, and do what `holm cluster` \
                 says. If it is lost for good, `holm cluster remove {node} --lose-shards` gives \
                 the damaged rows up"
            )))
        })
    }

    /// Waits until each member has answered anew, or counts as silent. One that has just died
    /// would still count as a copy that stays, and its last answers may be under way for long.
    fn await_answers(&self) {
        let since = self.shared.now().0;
        let is_known = |member: &MemberStatus| member.alive_at_ms > since || !member.answers();
        self.wait_until(TOLD_TIME, || self.status().members.iter().all(is_known));
    }

    /// Takes the votes of a node away while it still answers, and gives them to no other.
    fn stand_by(&self, node: NodeId, at_most: Duration) -> Result<()> {
        let standing_by = |status: &Status| {
            let (voters, mut learners) = without(status, node)?;
            learners.push(node);
            // Or it would get its vote back at once.
            self.shared.placement().drain(node, &self.shared.addresses());
            Ok((voters, learners))
        };
        let is_done = || self.status().members.iter().all(|it| it.node != node || !it.is_voter);
        self.change_members(node, at_most, standing_by, is_done)
    }

    /// Gives the vote of a node to a learner, so that the node can be away for long while the
    /// cluster survives as many failures as before. Returns once that is decided.
    ///
    /// # Errors
    /// `Refused` if no learner can vote instead; `Unsettled` if this node does not lead, or has
    /// just handed the leadership over because it is the one to be drained.
    pub fn drain(&self, node: NodeId, at_most: Duration) -> Result<()> {
        // Or this node could be given the vote of another one that is drained at the same time.
        let _alone = self.draining.lock().unwrap_or_else(PoisonError::into_inner);
        let votes = |status: &Status| {
            status.members.iter().any(|member| member.node == node && member.is_voter)
        };
        if self.status().members.iter().any(|it| it.node == node) && !votes(&self.status()) {
            self.shared.placement().drain(node, &self.shared.addresses());
            return Ok(());
        }
        self.await_answers();
        let exchanged = |status: &Status| {
            let spares = status.members.iter().filter(|member| {
                !member.is_voter
                    && !self.shared.placement().is_drained(member.node)
                    && member.answers()
                    && !member.gets_snapshot
            });
            let stay = status.members.iter().filter(|it| it.is_voter && it.node != node);
            let stay: Vec<_> = stay.map(|it| it.node).collect();
            let rank = |it: &&MemberStatus| {
                (status.broken_links.between(it.node, &stay), it.behind, it.silent_ms)
            };
            let (full, spares): (Vec<_>, Vec<_>) =
                spares.partition(|it| it.is_full || it.is_stalled());
            let Some(spare) = spares.into_iter().min_by_key(rank) else {
                if let Some(MemberStatus { node: spare, is_full, .. }) = full.first() {
                    let what = match is_full {
                        true => "is full: give it space first",
                        false => "hangs: mend that first, or add a node",
                    };
                    return Err(format!(
                        "node {spare} would have to vote in place of node {node}, and its disk \
                         {what}"
                    ));
                }
                // Then a shard may have no majority without this node.
                let mut silent = status.members.iter().filter(|it| !it.answers() && !it.is_drained);
                if let Some(silent) = silent.find(|it| it.node != node) {
                    return Err(format!(
                        "no node stands by that could vote in place of node {node}, and node {} \
                         does not answer: start that again first",
                        silent.node
                    ));
                }
                let drained = status.members.iter().find(|it| it.is_drained && it.node != node);
                let mend = drained.map_or("start one with `holm start --join`".into(), |it| {
                    format!("restart node {}, which is drained", it.node)
                });
                return Err(format!(
                    "no node stands by that could vote in place of node {node}: {mend}; or stop \
                     node {node} as it is, and start it again soon"
                ));
            };
            let ids = |is_voter: bool| {
                let members = status.members.iter().map(|member| match member.node {
                    it if it == node => (it, false),
                    it if it == spare.node => (it, true),
                    it => (it, member.is_voter),
                });
                members.filter(|(_, votes)| *votes == is_voter).map(|(it, _)| it).collect()
            };
            Ok((ids(true), ids(false)))
        };
        // A leader that has just taken over has not heard from the learners yet.
        self.wait_until(TOLD_TIME, || {
            let status = self.status();
            let has_learners = status.members.iter().any(|it| !it.is_voter);
            status.leader != Some(status.node) || !has_learners || exchanged(&status).is_ok()
        });
        if node == self.id() {
            let status = self.status();
            if status.leader == Some(node) {
                exchanged(&status).map_err(Error::Refused)?;
                self.shared.placement().step_back(self.shared.now());
            }
            return self.hand_over_to(None).and(Err(Error::not_leading()));
        }
        let drained = |status: &Status| {
            let members = exchanged(status)?;
            // Or it would get its vote back at once, for the sake of its zone.
            self.shared.placement().drain(node, &self.shared.addresses());
            Ok(members)
        };
        self.change_members(node, at_most, drained, || !votes(&self.status()))
    }

    /// Changes the voters and learners because of one node. `next` returns the new ones, or why
    /// not.
    fn change_members(
        &self,
        node: NodeId,
        at_most: Duration,
        next: impl Fn(&Status) -> std::result::Result<Members, String>,
        is_done: impl Fn() -> bool,
    ) -> Result<()> {
        let refused = |what: String| Err(Error::Refused(what));
        let until = self.shared.clock.passed_ms() + at_most.as_millis() as u64;
        loop {
            let status = self.status();
            if status.leader != Some(status.node) {
                return Err(Error::not_leading());
            }
            if !status.members.iter().any(|member| member.node == node) {
                if status.leaving.contains(&node) {
                    // `Admin::remove` takes the words "there is no node" for a finished removal.
                    return Err(Error::Unsettled(format!("the removal of node {node} has begun")));
                }
                let known: Vec<_> = status.members.iter().map(|it| it.node.to_string()).collect();
                return refused(format!("there is no node {node}: there are {}", known.join(", ")));
            }
            // The last leader may have begun it.
            if is_done() {
                return Ok(());
            }
            let members = next(&status).map_err(Error::Refused)?;
            match self.ask_to_change(&status, members, at_most) {
                Some(Response::Done) => {
                    // The next leader may not have the change.
                    let has_ended = || self.status().leader != Some(status.node);
                    let left = until.saturating_sub(self.shared.clock.passed_ms());
                    self.wait_until(Duration::from_millis(left), || is_done() || has_ended());
                    return match () {
                        () if is_done() => Ok(()),
                        () if has_ended() => Err(Error::not_leading()),
                        () => {
                            refused(format!("the change of node {node} has begun and takes long"))
                        }
                    };
                }
                // Another change is under way, or not in the status yet.
                Some(Response::Busy { .. }) if self.shared.clock.passed_ms() < until => {
                    self.shared.clock.pause(PAUSE);
                }
                Some(Response::Refused(why)) => return refused(why.to_string()),
                _ => return Err(Error::not_leading()),
            }
        }
    }

    /// Asks for other members than those of a status. The answer is `Busy` if that is out of date.
    pub(crate) fn ask_to_change(
        &self,
        status: &Status,
        (voters, learners): Members,
        at_most: Duration,
    ) -> Option<Response> {
        let replicas = |nodes: Vec<NodeId>| nodes.iter().map(|it| ReplicaId(it.0)).collect();
        let request = Request::Change { voters: replicas(voters), learners: replicas(learners) };
        let seen = status.members.iter().map(|member| (member.node, member.is_voter)).collect();
        let (answers, answered) = channel();
        // The caller may have stopped waiting.
        let answer = Box::new(move |response| _ = answers.send(response));
        self.shared.mailbox.put(Event::Change { seen, request, answer });
        answered.recv_timeout(at_most).ok()
    }
}

/// Adds to a refusal that the removal of one of two nodes has begun all the same.
fn half_way(node: NodeId, error: Error) -> Error {
    let Error::Refused(what) = error else { return error };
    Error::Refused(format!(
        "{what}. Node {node} may be drained already: ask again to remove it, or restart it to \
         keep it"
    ))
}

/// Returns true if a node is a member, and answers.
fn answers(status: &Status, node: NodeId) -> bool {
    status.members.iter().any(|member| member.node == node && member.answers())
}

/// Returns true if a node can keep shards going when another one leaves. One whose disk is full
/// or hangs cannot, but counts if that one is no better: to take that out makes nothing worse.
pub(crate) fn stands_in(status: &Status, node: NodeId, leaving: NodeId) -> bool {
    // A disk that seems to hang may only be behind with its flushes, so a full one is worse.
    let trouble = |node| match status.members.iter().find(|it| it.node == node && it.answers()) {
        None => 3,
        Some(member) if member.is_full => 2,
        Some(member) => u8::from(member.is_stalled()),
    };
    answers(status, node) && trouble(node) <= trouble(leaving)
}

/// Returns true if a node is no member, or there is no connection to it and that `is_enough`.
fn is_lost(status: &Status, node: NodeId, is_enough: bool) -> bool {
    status.members.iter().all(|member| member.node != node || is_enough && member.failure.is_some())
}

/// Returns the voters and the learners without a node.
pub(crate) fn without(status: &Status, node: NodeId) -> std::result::Result<Members, String> {
    let ids = |is_voter| {
        let members = status.members.iter();
        let members = members.filter(move |it| it.is_voter == is_voter && it.node != node);
        members.map(|member| member.node).collect::<Vec<_>>()
    };
    let voters = ids(true);
    let (there, away): (Vec<NodeId>, Vec<_>) = voters.iter().partition(|it| answers(status, **it));
    // Such a voter answers, and commits have to wait for it.
    let is_held_up = |it: &&MemberStatus| it.is_full || it.is_stalled() || it.gets_snapshot;
    let answering = status.members.iter().filter(|it| it.is_voter && it.answers());
    let (held_up, working): (Vec<_>, Vec<_>) = answering.partition(is_held_up);
    // To take out a node that does not work makes nothing worse.
    let is_needed =
        working.iter().any(|it| it.node == node) && 2 * (working.len() - 1) <= voters.len();
    match away.first() {
        _ if voters.is_empty() => Err(format!(
            "node {node} is the only one that has all the data: start others with `holm start \
             --join` until three nodes vote"
        )),
        Some(other) if 2 * away.len() >= voters.len() => Err(format!(
            "the cluster would stop without node {node}, because node {other} does not answer: \
             start that one again, or remove it first"
        )),
        _ if 2 * status.broken_links.votes(&there) <= voters.len() => Err(format!(
            "the cluster could stop without node {node}, because a link between other nodes is \
             broken: mend that first; `holm cluster` names it"
        )),
        _ if is_needed => Err(format!(
            "the cluster would stop without node {node}, because node {} takes no commits now: \
             mend that one as `holm cluster` says, or remove it first",
            held_up[0].node
        )),
        _ => Ok((voters, ids(false))),
    }
}
