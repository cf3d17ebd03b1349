//! What an operator asks of the shards: to move, release or explain one, to empty a node.
//! [`placement`] decides; these calls repeat the order and wait.

use std::time::Duration;

use cluster::FIRST_GROUP;
use placement::{NodeId, say_place};

use crate::error::{Error, Result};
use crate::running::Node;

/// Time in which a node hears of a shard that is new.
const KNOWN_TIME: Duration = Duration::from_secs(2);

/// Time for which a move waits for a node that counts as silent, or has just joined.
const BACK_TIME: Duration = Duration::from_secs(5);

/// Time in which each node has heard of a drain or a release and said so, or counts as silent.
const TOLD_TIME: Duration = Duration::from_secs(7);

/// Pause between two looks at a change under way.
const PAUSE: Duration = Duration::from_millis(50);

impl Node {
    /// Moves a copy of a shard from one node to another: that one gets the data, votes, and then
    /// the first one leaves. Returns true once that is so, and false if it takes longer than
    /// `at_most`: ask again then.
    ///
    /// # Errors
    /// `Refused` if there is no such shard, it is not on the first node, or the second one cannot
    /// take it. `Unsettled` if this node has led the cluster, and does not any more.
    pub fn move_shard(
        &self,
        shard: u64,
        from: NodeId,
        to: NodeId,
        at_most: Duration,
    ) -> Result<bool> {
        let leads = || self.status().leader == Some(self.id());
        let has_led = leads();
        self.wait_for_shard(shard)?;
        // One that was removed may be that of an order that is repeated.
        if from.0 == 0 || from > self.status().highest {
            let what = format!("there is no node {from}: `holm cluster` lists the nodes");
            return Err(Error::Refused(what));
        }
        let is_no_member = || self.status().members.iter().all(|member| member.node != to);
        let done = self.until(at_most, || {
            self.comes_true(BACK_TIME, || self.is_up(to) || is_no_member());
            if has_led && !leads() {
                // The next leader may get other orders.
                self.shared.placement().withdraw_order(shard, self.shared.now());
                return Err(Error::not_leading());
            }
            let moved = self.shared.placement().move_shard(shard, (from, to), self.shared.now());
            Ok(moved.map_err(Error::Refused)?.then_some(true))
        })?;
        let is_clear = || !self.shared.placement().is_unclear(shard);
        match done.is_none() && !self.comes_true(KNOWN_TIME, is_clear) {
            true => Err(Error::Refused(say_place(shard, &[], None))),
            false => Ok(done.is_some()),
        }
    }

    /// Lets the cluster move a shard again that was moved by [`Node::move_shard`].
    ///
    /// # Errors
    /// `Refused` if there is no such shard, it still moves, has no leader, or the release is not
    /// confirmed.
    pub fn release_shard(&self, shard: u64) -> Result<()> {
        self.wait_for_shard(shard)?;
        match self.comes_true(TOLD_TIME, || self.try_release_shard(shard).is_ok()) {
            true => Ok(()),
            false => self.try_release_shard(shard),
        }
    }

    /// The same without waiting: repeat it until it succeeds.
    ///
    /// # Errors
    /// As [`Node::release_shard`].
    pub fn try_release_shard(&self, shard: u64) -> Result<()> {
        self.shared.placement().release_shard(shard, self.shared.now()).map_err(Error::Refused)
    }

    /// Returns true if a node was heard of late.
    pub fn is_up(&self, node: NodeId) -> bool {
        self.shared.placement().is_up(node)
    }

    /// Returns true if some shard seems to have no majority.
    pub fn misses_a_shard(&self) -> bool {
        self.shared.misses_a_shard()
    }

    /// Says why a shard is where it is, which node leads it, and what keeps it from moving: one
    /// sentence each.
    ///
    /// # Errors
    /// `Refused` if there is no such shard.
    pub fn explain_shard(&self, shard: u64) -> Result<Vec<String>> {
        if shard == FIRST_GROUP {
            let status = self.status();
            let voters = status.members.iter().filter(|member| member.is_voter);
            let (voters, zones): (Vec<_>, Vec<_>) = voters.map(|it| (it.node, &*it.zone)).unzip();
            let what = "it has the names of keyspaces and the time of the cluster, so all other \
                        nodes have a copy of it, too, and it does not move";
            let said = [say_place(shard, &voters, status.leader), what.to_string()];
            return Ok(said.into_iter().chain(placement::say_needed_zone(&zones)).collect());
        }
        self.wait_for_shard(shard)?;
        Ok(self.shared.placement().explain(shard))
    }

    /// Waits until a shard is known that may have been split off a moment ago.
    fn wait_for_shard(&self, shard: u64) -> Result<()> {
        let is_known = || shard == FIRST_GROUP || self.shared.placement().knows(shard);
        if self.comes_true(KNOWN_TIME, is_known) {
            return Ok(());
        }
        Err(Error::Refused(match self.shared.placement().blocker(placement::UNKNOWN_SHARD) {
            Some(gap) => format!("this node knows no shard {shard}, and {gap}"),
            None => format!("there is no shard {shard}: `holm cluster shards` lists them"),
        }))
    }

    /// Empties a node of the votes and leaderships of all shards but the first, until it starts
    /// again. Returns the shards that it still has after `at_most`: ask again then.
    ///
    /// # Errors
    /// `Refused` with a shard that no other node can take, if the drain is not confirmed, or if a
    /// restart of the node ends it.
    pub fn empty(&self, node: NodeId, at_most: Duration) -> Result<Vec<u64>> {
        self.shared.placement().drain(node, &self.shared.addresses());
        let refused = |why: &str| {
            let state = "stays drained until it is restarted, but is not empty yet";
            Err(Error::Refused(format!("node {node} {state}: {why}")))
        };
        if !self.comes_true(TOLD_TIME, || self.shared.placement().is_drain_known(node)) {
            return refused(
                "not all nodes have confirmed the drain: ask again, and see `holm cluster`",
            );
        }
        // A node that was removed meanwhile is not drained either.
        let has_restarted =
            || !self.shared.placement().is_drained(node) && self.address_of(node).is_some();
        let left = || self.shared.placement().left_on(node);
        let has_ended = self.comes_true(at_most, || has_restarted() || left().is_empty());
        let blocker = || {
            let placement = self.shared.placement();
            placement.left_on(node).into_iter().find_map(|shard| placement.blocker(shard))
        };
        // No node speaks for a shard while its leader changes, and a drain changes many.
        let has_passed = has_ended || self.comes_true(KNOWN_TIME, || blocker().is_none());
        if has_restarted() {
            return Err(Error::Refused(format!(
                "node {node} was restarted, which ends its drain: `holm cluster drain {node}` \
                 begins another"
            )));
        }
        match blocker().filter(|_| !has_passed) {
            Some(what) => refused(&what),
            None if has_ended => Ok(Vec::new()),
            None => Ok(left()),
        }
    }

    /// Returns what keeps drained nodes from being empty, one sentence for each.
    pub fn not_empty(&self) -> Vec<String> {
        self.shared.placement().not_empty()
    }

    /// Returns true as soon as something is so, and false after a limited time.
    fn comes_true(&self, at_most: Duration, is_so: impl Fn() -> bool) -> bool {
        matches!(self.until(at_most, || Ok(is_so().then_some(()))), Ok(Some(())))
    }

    /// Looks again and again until there is something, for a limited time.
    fn until<T>(
        &self,
        at_most: Duration,
        look: impl Fn() -> Result<Option<T>>,
    ) -> Result<Option<T>> {
        let clock = &self.shared.clock;
        let until = clock.passed_ms() + at_most.as_millis() as u64;
        loop {
            let found = look()?;
            if found.is_some() || clock.passed_ms() >= until {
                return Ok(found);
            }
            clock.pause(PAUSE);
        }
    }
}
