//! A transaction in groups that two nodes lead: each of them writes its log once, and the third
//! replica a moment later.
//!
//! ```text
//!   this node, leads a     Promise b, entry a ──┐            ┌─► writes a and b ── has b ──►
//!   partner, leads b                            └─► entry b ─┘   writes a and b ── has a ──►
//!   third node                                                   a and b, with later entries
//! ```
//!
//! The two entries reach each node one after the other, and the second would wait for the write of
//! the first. So the node that drives the transaction holds its write back until it has both. And
//! the transaction needs these two nodes anyway, which are a majority of three: the entries may
//! wait before they go to the third one.
//!
//! A node that drives several transactions at once has nothing to gain, since its entries share
//! writes already.
//!
//! # Invariants
//! * A write or a message is only late, as with a slow disk or network, and not for long. So
//!   nothing but speed depends on this.

use raft::{ReplicaId, Ticks};

use super::{Node, Output};
use crate::ids::node_of;
use crate::replica::Replica;

/// What a node knows of such transactions.
pub(super) struct Pairs {
    /// For how long after its begin a transaction is treated so; zero: not at all.
    wait_ticks: u64,
    own: Option<Pair>,
    /// The nodes that have asked for a promise in this step.
    callers: Vec<ReplicaId>,
    /// The ticket of the last write, while that is held back.
    held: Option<u64>,
}

/// The only transaction that this node drives, while it waits for its promises.
struct Pair {
    /// The node that leads the other group.
    partner: ReplicaId,
    /// An entry of that node has come.
    has_entry: bool,
    until: Ticks,
}

impl Pairs {
    pub(super) fn new(wait_ticks: u64) -> Pairs {
        Pairs { wait_ticks, own: None, callers: Vec::new(), held: None }
    }

    pub(super) fn next_deadline(&self) -> Option<Ticks> {
        self.held.and(self.own.as_ref()).map(|pair| pair.until)
    }

    /// Records that the only transaction has begun, with the node that leads its other group.
    /// `None` if it has ended, or if there are more.
    pub(super) fn set_partner(&mut self, partner: Option<ReplicaId>, now: Ticks) {
        let until = now.after(self.wait_ticks);
        self.own = partner.map(|partner| Pair { partner, has_entry: false, until });
    }

    /// Returns true if such transactions are treated in a way of their own.
    pub(super) fn is_used(&self) -> bool {
        self.wait_ticks > 0
    }

    /// Records that a node asks for a promise.
    pub(super) fn add_caller(&mut self, node: ReplicaId) {
        if !self.callers.contains(&node) {
            self.callers.push(node);
        }
    }
}

/// Returns true if a leader and its replica on another node are a majority of all that vote.
fn is_majority_with(leader: &Replica, node: ReplicaId) -> bool {
    let config = leader.raft().current_config().1;
    let mut others = leader.raft().others();
    config.voters.len() == 3
        && !config.is_joint()
        && others.any(|it| node_of(it.id) == node && config.is_voter(it.id) && !it.gets_snapshot)
}

impl Node {
    /// Lets the entries of this step wait that do not go to the partner.
    pub(super) fn serve_partner_first(&mut self, out: &mut [Output]) {
        let Pairs { own, callers, .. } = &mut self.pairs;
        own.take_if(|pair| pair.until <= self.now);
        let mut partners = own.iter().map(|pair| pair.partner).chain(callers.drain(..));
        let (Some(partner), None) = (partners.next(), partners.next()) else { return };
        for output in out {
            if let Output::Send { group, to, may_wait, .. } = output
                && *to != partner
                && let Some(leader) = self.replicas.get(group).filter(|it| it.has_just_proposed())
            {
                *may_wait |= is_majority_with(leader, partner) && !leader.raft().has_reads();
            }
        }
    }

    /// Has the driver write the log, unless another entry is about to come. `new` is the ticket of
    /// this step, if it has appended something.
    pub(super) fn write_together(&mut self, new: Option<u64>, out: &mut Vec<Output>) {
        let Some(ticket) = new.or(self.pairs.held.take()) else { return };
        let (own, lacks_time) = (self.options.id, self.time_deadline().is_some());
        let groups = self.writes.back().filter(|_| new.is_some()).map(|write| &write.groups);
        let replicas = groups.into_iter().flatten().filter_map(|group| self.replicas.get(group));
        let leaders = replicas.map(Replica::leader);
        let waits = self.pairs.own.as_mut().is_some_and(|pair| {
            pair.has_entry |= leaders.clone().any(|leader| leader == Some(pair.partner));
            // Entries of any other leader are of other transactions.
            let is_alone = leaders.flatten().all(|leader| leader == own || leader == pair.partner);
            // This node's own entry comes with the time.
            is_alone && (!pair.has_entry || lacks_time)
        });
        self.pairs.held = waits.then_some(ticket);
        if !waits {
            out.push(Output::Disk { ticket });
        }
    }
}
