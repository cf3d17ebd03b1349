//! The members of the cluster: nodes that join, and which of them vote in the first shard.

use std::collections::{BTreeMap, BTreeSet};

use cluster::members::{Member, next_members};
use cluster::{FEW_LEARNERS, FIRST_GROUP, MANY_LEARNERS, Output, Request, Response};
use placement::{ANNOUNCED, Addresses, LAG_MAX, NodeId, Place, encode_addresses};
use raft::{Config, LEARNERS_MAX, ReplicaId, Role, Ticks};

use super::{Driver, Joining, LOOK_TICKS};
use crate::mailbox::Answer;
use crate::wire::{Frame, Hello};

/// Election timeouts after which a node whose disk is full gives its vote away. A flush may make
/// room before.
const FULL_TIMEOUTS: u64 = 40;

/// Copies that each shard needs elsewhere before a damaged node erases its own. A single one may
/// have damage that no read has met yet.
const COPIES_TO_ERASE: usize = 2;

/// Such a copy counts only if its node has answered within this time.
const ANSWER_TICKS: u64 = 5000;

/// How long the request of a damaged node is remembered. The next one comes late if that node also
/// asks others that hang.
const ASKED_TICKS: u64 = 120_000;

/// When damaged nodes have first and last asked to join again, by address.
#[derive(Default)]
pub(super) struct Asked(BTreeMap<String, (Ticks, Ticks)>);

impl Asked {
    /// Records a request; returns the time after which other nodes must have answered.
    fn note(&mut self, address: &str, now: Ticks) -> Ticks {
        self.0.retain(|_, (_, last)| last.after(ASKED_TICKS) > now);
        let (first, last) = self.0.entry(address.into()).or_insert((now, now));
        *last = now;
        Ticks(first.0.max(now.0.saturating_sub(ANSWER_TICKS)))
    }
}

/// Since when a condition, such as a full disk, has held for each node.
#[derive(Default)]
pub(super) struct Lasting(BTreeMap<NodeId, Ticks>);

impl Lasting {
    /// Sets the nodes for which the condition holds now.
    fn set(&mut self, nodes: impl Iterator<Item = NodeId>, now: Ticks) {
        let since = |node| self.0.get(&node).copied().unwrap_or(now);
        self.0 = nodes.map(|node| (node, since(node))).collect();
    }

    fn has_lasted(&self, node: NodeId, ticks: u64, now: Ticks) -> bool {
        self.0.get(&node).is_some_and(|since| since.after(ticks) <= now)
    }
}

impl Driver {
    /// Adds a node that wants to join as a learner. If it has files, it erases them then.
    pub(super) fn join(&mut self, hello: Hello, answer: Answer<Frame>, now: Ticks) {
        let Hello { place, version, database, was, .. } = hello;
        let needed = self.replica().version();
        if version < needed {
            return answer(Frame::Refused(format!(
                "the cluster has version {needed}, and the program of this node knows versions up \
                 to {version}: start it with a newer program"
            )));
        }
        let later = |what: &str, ask| Frame::Later { what: what.to_string(), ask };
        if !self.replica().is_ready() {
            let leader = self.replica().leader().filter(|leader| *leader != self.replica().id());
            let ask = leader.and_then(|leader| {
                let place = self.shared.addresses().of(NodeId(leader.0)).cloned();
                place.map(|place| place.address)
            });
            let what = match &ask {
                Some(address) => {
                    format!("only the leader adds nodes: this node has to reach {address}")
                }
                None => "no node leads the cluster at the moment".into(),
            };
            return answer(later(&what, ask));
        }
        if was.zip(self.shared.recovery()).is_some_and(|(node, last)| last.lost.contains(&node)) {
            let what = "this node was given up in a recovery, and its damaged files may have \
                        commits that the cluster lacks: move its directory away and start it with \
                        --join";
            return answer(Frame::GivenUp { what: what.into(), by: self.shared.node });
        }
        if database.is_some() && self.copies_beside(&place, was, now) < COPIES_TO_ERASE {
            let what = "some shard does not have two sound copies on nodes that answer, so the \
                        damaged files may be all that is left of some rows: start the other \
                        nodes; or move this directory away, keep it until `holm cluster` finds \
                        nothing to do, and start this node with --join. If all others run, add a \
                        node, and take this one out with `holm cluster remove`";
            return answer(later(what, None));
        }
        let config = self.replica().raft().current_config().1.clone();
        // Each node has a copy of the first shard, and most of them do not vote.
        let learners_max = if needed < MANY_LEARNERS { FEW_LEARNERS } else { LEARNERS_MAX };
        if config.learners.len() >= learners_max {
            let nodes = config.members().len();
            let what_to_do = match needed < MANY_LEARNERS {
                true => "start all of them with a newer program first",
                false => "remove one with `holm cluster remove` first",
            };
            return answer(Frame::Refused(format!(
                "the cluster has {nodes} nodes, and takes no more: {what_to_do}"
            )));
        }
        let node = NodeId(config.highest_id.0 + 1);
        let mut learners = config.learners.clone();
        learners.push(ReplicaId(node.0));
        if !self.change(config.voters.clone(), learners, now) {
            return answer(later("another node is joining, or leaving", None));
        }
        tracing::info!(event = "node_joins", node = node.0, address = place.address);
        self.asked_to_erase.0.remove(&place.address);
        self.shared.claim(node, place);
        // On its way before the entry with the new member, which is still in `out`.
        self.tell_addresses();
        self.joining.push(Joining { node, term: self.replica().term(), answer });
    }

    /// Returns the least number of sound copies that a shard has beside those of a node that joins
    /// again. Only nodes count that have answered since it first asked: one that has just ended,
    /// perhaps with damage of the same cause, still seems to be there.
    fn copies_beside(&mut self, place: &Place, was: Option<NodeId>, now: Ticks) -> usize {
        let since = self.asked_to_erase.note(&place.address, now);
        let (addresses, raft) = (self.shared.addresses(), self.replica().raft());
        let alive = raft.others().filter(|it| it.alive_at.is_some_and(|at| at > since));
        let alive: BTreeSet<_> = alive.map(|it| it.id).chain([self.node.id()]).collect();
        let is_other = |node: NodeId| {
            alive.contains(&ReplicaId(node.0))
                && Some(node) != was
                && addresses.of(node).is_none_or(|it| it.address != place.address)
        };
        let enough = raft.caught_up_at(LAG_MAX, now);
        let whole = raft.others().filter(|it| !it.gets_snapshot && it.matched.0 > 0);
        let whole = whole.filter(|it| it.matched >= enough);
        let first = whole.map(|it| it.id).chain([self.node.id()]).map(|id| NodeId(id.0));
        self.shared.placement().fewest_copies(&Vec::from_iter(first), is_other)
    }

    /// Tells the addresses of all nodes to those that vote, if something has changed. One of them
    /// leads next. If a joining node never gets its number, it asks again, and only its address
    /// says that the member with the first number is gone.
    pub(super) fn tell_addresses(&mut self) {
        if self.replica().role() != Role::Leader {
            self.told = None;
            return;
        }
        let config = self.replica().raft().current_config().1;
        let mut voters = config.members();
        voters.retain(|id| config.is_voter(*id) && *id != self.node.id());
        let now = Some((voters, self.shared.addresses()));
        if self.told != now
            && let Some((voters, addresses)) = &now
        {
            let bytes = encode_addresses(addresses);
            for voter in voters {
                self.outgoing.send(NodeId(voter.0), ANNOUNCED, bytes.clone());
            }
            self.told = now;
        }
    }

    /// Announces this node's address again if the others may think that it has none.
    pub(super) fn keep_address(&mut self, others: &[NodeId]) {
        if self.shared.claim_again() {
            self.disk.save_identity();
            let bytes = encode_addresses(&self.shared.addresses());
            others.iter().for_each(|node| self.outgoing.send(*node, ANNOUNCED, bytes.clone()));
        }
    }

    /// Answers the joining nodes that are committed as learners now.
    pub(super) fn admit(&mut self, addresses: &Addresses) {
        let config = self.replica().config().clone();
        let led = (self.replica().role() == Role::Leader).then_some(self.replica().term());
        let is_over = |joining: &mut Joining| {
            led != Some(joining.term) || config.contains(ReplicaId(joining.node.0))
        };
        for Joining { node, term, answer } in self.joining.extract_if(.., is_over) {
            // A later leader may have given that number to another node.
            let frame = match led == Some(term) {
                true => Frame::Joined {
                    node,
                    database: self.shared.database,
                    voters: config.voters.iter().map(|id| id.0).collect(),
                    addresses: addresses.clone(),
                    recovery: self.shared.recovery(),
                },
                false => Frame::Later { what: "the leader has changed".into(), ask: None },
            };
            answer(frame);
        }
    }

    /// Changes the voters if nodes were added, lost or replaced.
    pub(super) fn change_members(&mut self, config: &Config, addresses: &Addresses, now: Ticks) {
        let members = config.members().into_iter().map(|id| NodeId(id.0));
        let votes = |node: NodeId| config.is_voter(ReplicaId(node.0));
        self.taken.set(members.filter(|node| seems_gone(*node, votes(*node), addresses)), now);
        let members = config.members().into_iter().map(|id| NodeId(id.0));
        let full = Vec::from_iter(members.filter(|node| self.shared.placement().is_full(*node)));
        self.full.set(full.iter().copied(), now);
        let full_ticks = FULL_TIMEOUTS * self.options.raft.election_timeout_ticks;
        let has_enough = self.replica().raft().caught_up_at(LAG_MAX, now);
        let silent_ticks = 2 * self.options.raft.election_timeout_ticks;
        let answers = |heard_at: Ticks| heard_at.after(silent_ticks) > now;
        let is_there = |node: NodeId| {
            let mut others = self.replica().raft().others();
            node == self.shared.node || others.any(|it| it.id.0 == node.0 && answers(it.heard_at))
        };
        // The nodes that have the first shard, if one that is gone has it, too.
        let with_first = |gone: ReplicaId| {
            let has_it = self
                .replica()
                .raft()
                .others()
                .filter(|it| it.id == gone || !it.gets_snapshot && it.matched >= has_enough);
            Vec::from_iter(has_it.map(|it| NodeId(it.id.0)).chain([self.shared.node]))
        };
        let others = self.replica().raft().others().map(|other| {
            let (node, placement) = (NodeId(other.id.0), self.shared.placement());
            // Claims are ordered by the nodes' clocks. One that answers is about to claim again.
            // The wait shows which nodes have died together with it: they are silent by then.
            let is_taken = self.taken.has_lasted(node, silent_ticks, now);
            let is_gone = is_taken && !answers(other.heard_at);
            Member {
                id: other.id,
                is_ready: other.matched >= has_enough
                    && !other.gets_snapshot
                    && !placement.is_drained(node)
                    && (config.is_voter(other.id)
                        || !addresses.is_taken(node) && !full.contains(&node))
                    && answers(other.heard_at),
                is_gone,
                // Its machine may have been started without its volume, which still has the data.
                is_needed: is_gone
                    && (placement.needs(node, is_there, |_| false).is_some()
                        || placement.left_damaged(node, &with_first(other.id)).is_some()),
                is_full: self.full.has_lasted(node, full_ticks, now),
            }
        });
        let others: Vec<_> = others.collect();
        // Drained, so that all other shards go on without it.
        for needed in others.iter().filter(|it| it.is_needed) {
            self.shared.placement().drain(NodeId(needed.id.0), addresses);
        }
        let ready = others.iter().filter(|it| it.is_ready).map(|it| NodeId(it.id.0));
        let ready: Vec<_> = ready.collect();
        let wanted = self.shared.placement().copies_for(config.voters.len());
        let next = next_members(config, &others, wanted);
        let next = next.or_else(|| {
            let placement = self.shared.placement();
            let next = placement.pass_vote_on(self.replica(), &ready);
            next.or_else(|| placement.vote_in_zones(config, &ready)).map(Into::into)
        });
        let since = Ticks(now.0.saturating_sub(LOOK_TICKS));
        let next = next.filter(|it| self.shared.placement().may_vote(self.replica(), &it.0, since));
        if let Some((voters, learners)) = next
            && self.change(voters.clone(), learners, now)
        {
            let voters: Vec<_> = voters.iter().map(|id| id.0).collect();
            tracing::info!(event = "voters", ?voters, "the data is replicated on these nodes");
        }
    }

    /// Begins an operator's change, if the members are still those `seen`. It names all of them, so
    /// it would undo any change since.
    pub(super) fn change_from(
        &mut self,
        seen: &[(NodeId, bool)],
        request: Request,
        answer: Answer<Response>,
        now: Ticks,
    ) {
        self.step(now);
        let config = self.replica().raft().current_config().1;
        let members = config.members().into_iter().map(|id| (NodeId(id.0), config.is_voter(id)));
        if !members.eq(seen.iter().copied()) {
            return answer(Response::Busy { retry_after_ticks: LOOK_TICKS });
        }
        let id = self.next_request();
        self.answers.insert(id, answer);
        self.ask(FIRST_GROUP, id, request);
        self.step(now);
    }

    /// Begins a change of the members; returns false if that is not possible now.
    fn change(&mut self, voters: Vec<ReplicaId>, learners: Vec<ReplicaId>, now: Ticks) -> bool {
        let id = self.next_request();
        self.ask(FIRST_GROUP, id, Request::Change { voters, learners });
        self.step(now);
        let is_answer =
            |output: &mut Output| matches!(output, Output::Reply { id: of, .. } if *of == id);
        let answer = self.out.extract_if(.., is_answer).next();
        matches!(answer, Some(Output::Reply { response: Response::Done, .. }))
    }
}

/// Returns true if a later node has the address of a member, or if that never got its number: its
/// leader crashed before it had saved the address, and so before it answered.
fn seems_gone(node: NodeId, votes: bool, addresses: &Addresses) -> bool {
    // One that has only lost its address to another member has an empty one.
    addresses.is_taken(node) || !votes && addresses.with_empty().all(|(it, _)| it != node)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It counted as one that had never joined, and was removed.
    #[test]
    fn a_stopped_node_without_a_vote_stays_when_another_member_gets_its_address() {
        let mut addresses = Addresses::default();
        for (node, address, since_ms) in [(4, "a:1", 1), (5, "b:1", 2), (5, "a:1", 3)] {
            addresses.learn(NodeId(node), Place { address: address.into(), since_ms });
        }
        assert_eq!(addresses.of(NodeId(4)), None);
        assert!(!seems_gone(NodeId(4), false, &addresses));
        assert!(seems_gone(NodeId(6), false, &addresses), "it never joined");
        assert!(!seems_gone(NodeId(6), true, &addresses));
        addresses.learn(NodeId(7), Place { address: "a:1".into(), since_ms: 4 });
        assert!(seems_gone(NodeId(5), true, &addresses), "a new node has its place");
    }

    #[test]
    fn the_time_for_which_an_address_is_taken_begins_anew_after_a_claim() {
        let mut taken = Lasting::default();
        let mut look = |nodes: &[u64], now| {
            taken.set(nodes.iter().map(|node| NodeId(*node)), Ticks(now));
            [4, 5].map(|node| taken.has_lasted(NodeId(node), 500, Ticks(now)))
        };
        assert_eq!(look(&[4], 100), [false, false]);
        assert_eq!(look(&[4, 5], 599), [false, false]);
        assert_eq!(look(&[4, 5], 600), [true, false]);
        assert_eq!(look(&[5], 1099), [false, true]);
        assert_eq!(look(&[4, 5], 1100), [false, true]);
    }

    /// Beside a node that hung, each request counted as the first, and no answer was new enough.
    #[test]
    fn a_node_that_asks_seldom_is_remembered() {
        let mut asked = Asked::default();
        let since = [20, 21, 31, 41, 300].map(|second| asked.note("a", Ticks(second * 1000)).0);
        assert_eq!(since, [20_000, 20_000, 26_000, 36_000, 300_000]);
        assert_eq!(asked.note("b", Ticks(301_000)), Ticks(301_000));
    }
}
