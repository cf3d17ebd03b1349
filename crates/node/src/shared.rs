//! The state that all threads of a node share.
//!
//! # Invariants
//! * The thread of the replicas does not wait for the disk: it changes addresses in memory, and
//!   other threads write them to the file NODE. Only a recovery is written there, because it has to
//!   be durable before the next message.
//! * What others may rely on is durable before they learn of it: a node is answered after
//!   [`Shared::save`].

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use base::Timestamp;
use bytes::Bytes;
use cluster::{Teller, ToldTime};
use env::{Clock, Disk};
use placement::{Addresses, NodeId, Place, Placement};
use raft::Ticks;
use tls::NodeCerts;

use crate::callers::Callers;
use crate::error::Result;
use crate::hosts::Hosts;
use crate::identity::{Identity, Recovery};
use crate::locks::LockedShards;
use crate::mailbox::{Event, Mailbox};
use crate::marks::Mark;
use crate::outgoing::Peers;
use crate::round_trips::RoundTrips;
use crate::running::Options;
use crate::status::Status;
use crate::time::Questions;
use crate::twins::Refusals;
use crate::wire::{Frame, Hello};
use crate::witness::Witness;

pub(crate) struct Shared {
    pub(crate) node: NodeId,
    pub(crate) database: [u8; 16],
    pub(crate) place: Place,
    pub(crate) mailbox: Arc<Mailbox>,
    pub(crate) clock: Arc<dyn Clock>,
    /// None for connections without TLS.
    pub(crate) certs: Option<Arc<NodeCerts>>,
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    identity: Mutex<Identity>,
    /// Locked while the file NODE is written, and before `identity`.
    saved: Mutex<Saved>,
    status: Mutex<Status>,
    placement: Mutex<Placement>,
    /// The connections to other nodes.
    pub(crate) peers: Peers,
    /// Those from other nodes.
    pub(crate) callers: Callers,
    pub(crate) hosts: Arc<Hosts>,
    pub(crate) refusals: Mutex<Refusals>,
    pub(crate) witness: Witness,
    pub(crate) round_trips: Mutex<RoundTrips>,
    /// Tells other nodes the time of the cluster, while this one leads the first shard.
    teller: Mutex<Option<Arc<Teller>>>,
    first_leader: AtomicU64,
    /// The term of the first shard. That of the status may be half a second old.
    term: AtomicU64,
    /// The time that the cluster has reached by the answers to other threads than the replicas'.
    reached: AtomicU64,
    /// The time in the last of those answers, and when that came.
    told: Mutex<(Timestamp, Ticks)>,
    /// Questions for that time.
    pub(crate) questions: Questions,
    pub(crate) locked: LockedShards,
}

/// The content of the file NODE.
enum Saved {
    Identity(Identity),
    /// A write has failed.
    Unknown,
    /// This node has ended, and the file belongs to the next one in the directory.
    Over,
}

impl Shared {
    pub(crate) fn new(
        identity: Identity,
        place: Place,
        witness: Witness,
        options: &Options,
    ) -> Arc<Shared> {
        let Options { disk, clock, certs, directory, zone, voters, .. } = options.clone();
        let placement = Placement::new(identity.node, &zone, voters, 1);
        let questions = clock.wall_ms() << 20;
        let callers = Callers::new(Ticks(clock.passed_ms()));
        Arc::new(Shared {
            node: identity.node,
            database: identity.database,
            place,
            mailbox: Arc::default(),
            clock,
            certs,
            disk,
            directory,
            status: Mutex::new(Status {
                node: identity.node,
                leader: None,
                term: 0,
                version: 0,
                highest: NodeId(0),
                members: Vec::new(),
                broken_links: placement::BrokenLinks::default(),
                is_changing: false,
                copies: 0,
                is_behind: false,
                leaving: Vec::new(),
                former_voters: Vec::new(),
                weakest: None,
                differences: Vec::new(),
                compared_parts: [0; 3],
                commit_rounds: [0; 2],
                disk_problem: None,
                has_data: false,
                newest: Timestamp::ZERO,
            }),
            saved: Mutex::new(Saved::Identity(identity.clone())),
            identity: Mutex::new(identity),
            placement: Mutex::new(placement),
            peers: Peers::default(),
            callers,
            hosts: Arc::default(),
            refusals: Mutex::default(),
            witness,
            round_trips: Mutex::default(),
            teller: Mutex::default(),
            first_leader: AtomicU64::new(0),
            term: AtomicU64::new(0),
            reached: AtomicU64::new(0),
            told: Mutex::default(),
            questions: Questions::after(questions),
            locked: LockedShards::default(),
        })
    }

    fn identity(&self) -> MutexGuard<'_, Identity> {
        self.identity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns true unless the calling thread holds the identity. Others do so for a moment only.
    #[cfg(test)]
    pub(crate) fn is_free(&self) -> bool {
        (0..10_000).any(|_| {
            self.clock.pause(std::time::Duration::from_millis(1));
            self.identity.try_lock().is_ok()
        })
    }

    /// Returns the time for the protocol: it goes on while the machine is suspended.
    pub(crate) fn now(&self) -> Ticks {
        Ticks(self.clock.passed_ms())
    }

    pub(crate) fn addresses(&self) -> Addresses {
        self.identity().addresses.clone()
    }

    pub(crate) fn address_of(&self, node: NodeId) -> Option<String> {
        self.identity().addresses.of(node).map(|place| place.address.clone())
    }

    /// Adds addresses that other nodes know; returns true if any was new. They are durable after
    /// [`Shared::save`].
    pub(crate) fn learn(&self, addresses: &Addresses) -> bool {
        self.identity().addresses.learn_all(addresses)
    }

    /// Returns the latest announcement of this node's own address.
    pub(crate) fn own_place(&self) -> Place {
        let known = self.identity().addresses.of(self.node).cloned();
        known.filter(|it| self.is_at(it)).unwrap_or_else(|| self.place.clone())
    }

    /// Returns false for a place that a [twin](crate::twins) has announced.
    fn is_at(&self, place: &Place) -> bool {
        self.place.address.is_empty() || self.place.address == place.address
    }

    /// Adds an address that a node is known to have now.
    pub(crate) fn claim(&self, node: NodeId, place: Place) {
        self.identity().addresses.claim(node, place);
    }

    /// Takes this node's address back if it has come to count as that of another, or another as
    /// its own; returns true then.
    pub(crate) fn claim_again(&self) -> bool {
        let addresses = &mut self.identity().addresses;
        let is_lost = addresses.of(self.node).is_none_or(|it| !self.is_at(it))
            && !self.place.address.is_empty();
        if is_lost {
            addresses.claim(self.node, self.place.clone());
        }
        is_lost
    }

    /// Removes the addresses of nodes that have left the cluster; returns those nodes.
    pub(crate) fn forget_others(&self, is_member: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        let addresses = &mut self.identity().addresses;
        let left =
            addresses.with_empty().map(|(node, _)| node).filter(|node| !is_member(*node)).collect();
        addresses.retain(is_member);
        left
    }

    fn saved(&self) -> MutexGuard<'_, Saved> {
        self.saved.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes the file NODE if it lacks something. Waits for the disk.
    pub(crate) fn save(&self) {
        let mut saved = self.saved();
        // Taken after the lock, so that an older list never replaces a newer one.
        let identity = self.identity().clone();
        let is_due = match &*saved {
            Saved::Identity(known) => *known != identity,
            Saved::Unknown => true,
            Saved::Over => false,
        };
        if is_due && let Err(error) = self.write(&mut saved, identity) {
            // Other nodes send them again after the next start.
            tracing::warn!(event = "addresses_not_saved", %error, "cannot write the file NODE");
        }
    }

    fn write(&self, saved: &mut Saved, identity: Identity) -> Result<()> {
        *saved = Saved::Unknown;
        identity.write(&*self.disk, &self.directory)?;
        *saved = Saved::Identity(identity);
        Ok(())
    }

    /// Leaves the file NODE to the next node in the directory. Threads of connections may outlast
    /// this one.
    pub(crate) fn end_saving(&self) {
        *self.saved() = Saved::Over;
    }

    /// Returns the last recovery of the cluster that this node knows.
    pub(crate) fn recovery(&self) -> Option<Recovery> {
        self.identity().recovery.clone()
    }

    /// Stops this node because another one says so, unless the cluster was recovered without that
    /// one: what it knows does not count any more.
    pub(crate) fn give_up(&self, what: String, by: NodeId) {
        if !self.has_given_up(by) {
            self.mailbox.put(Event::GivenUp(what));
        }
    }

    fn has_given_up(&self, node: NodeId) -> bool {
        self.recovery().is_some_and(|recovery| recovery.lost.contains(&node))
    }

    /// Remembers a recovery, durably.
    pub(crate) fn set_recovery(&self, recovery: Recovery) -> Result<()> {
        let mut saved = self.saved();
        let next = Identity { recovery: Some(recovery.clone()), ..self.identity().clone() };
        self.write(&mut saved, next)?;
        self.identity().recovery = Some(recovery);
        Ok(())
    }

    pub(crate) fn set_teller(&self, teller: Option<Arc<Teller>>) {
        *self.teller.lock().unwrap_or_else(PoisonError::into_inner) = teller;
    }

    fn teller(&self) -> Option<Arc<Teller>> {
        self.teller.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the time of the cluster, if this node issues it.
    pub(crate) fn tell_time(&self) -> Option<Timestamp> {
        Some(self.heard_time(self.teller()?.tell(Timestamp::ZERO, self.clock.wall_ms())?))
    }

    /// Keeps what an answer says for the thread of the replicas; returns the time.
    pub(crate) fn heard_time(&self, time: ToldTime) -> Timestamp {
        self.reached.fetch_max(time.reached.raw(), Ordering::Relaxed);
        *self.told.lock().unwrap_or_else(PoisonError::into_inner) = (time.ts, self.now());
        time.ts
    }

    /// Returns the time in the last answer, if that has come within so many ticks.
    pub(crate) fn recent_time(&self, ticks: u64) -> Option<Timestamp> {
        let (ts, heard_at) = *self.told.lock().unwrap_or_else(PoisonError::into_inner);
        (self.now() < heard_at.after(ticks)).then_some(ts)
    }

    pub(crate) fn take_reached(&self) -> Timestamp {
        Timestamp::from_raw(self.reached.swap(0, Ordering::Relaxed))
    }

    /// Answers a question of another node for the time; `None` if the message is none, or only the
    /// replica's thread can answer.
    pub(crate) fn answer_time(&self, message: &[u8]) -> Option<Bytes> {
        self.teller()?.answer(message, self.clock.wall_ms())
    }

    pub(crate) fn term(&self) -> u64 {
        self.term.load(Ordering::Relaxed)
    }

    pub(crate) fn set_term(&self, term: u64) {
        self.term.store(term, Ordering::Relaxed);
    }

    pub(crate) fn set_first_leader(&self, leader: Option<NodeId>) {
        self.first_leader.store(leader.map_or(0, |leader| leader.0), Ordering::Relaxed);
    }

    /// Returns the node that leads the first shard, as far as this one knows.
    pub(crate) fn first_leader(&self) -> Option<NodeId> {
        Some(NodeId(self.first_leader.load(Ordering::Relaxed))).filter(|leader| leader.0 > 0)
    }

    pub(crate) fn status(&self) -> Status {
        self.status.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the cluster version.
    pub(crate) fn version(&self) -> u64 {
        self.status.lock().unwrap_or_else(PoisonError::into_inner).version
    }

    pub(crate) fn misses_a_shard(&self) -> bool {
        let status = self.status.lock().unwrap_or_else(PoisonError::into_inner);
        status.weakest.as_ref().is_some_and(|weakest| weakest.stopped > 0)
    }

    pub(crate) fn set_status(&self, status: Status) {
        *self.status.lock().unwrap_or_else(PoisonError::into_inner) = status;
    }

    /// Returns where shards are and go. The replica's thread waits for it, so it must not be kept.
    pub(crate) fn placement(&self) -> MutexGuard<'_, Placement> {
        self.placement.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Introduces this node to another one.
    pub(crate) fn hello(&self, to: Option<NodeId>) -> Frame {
        let seen = to.and_then(|node| self.witness.of(node));
        Frame::Hello(Hello { seen, ..Hello::of(self.database, self.node, to, self.own_place()) })
    }

    /// Takes what another node has seen of this one's log. Returns true, and stops this node, if
    /// that is more than there is. A recovery may have begun from an older copy, so the nodes that
    /// it has given up do not count.
    pub(crate) fn is_older_than(&self, seen: Option<Mark>, witness: NodeId) -> bool {
        let verdict = self.witness.judge(witness, seen.filter(|_| !self.has_given_up(witness)));
        verdict.map_err(|error| self.mailbox.put(Event::Forgotten(error.to_string()))).is_err()
    }
}
