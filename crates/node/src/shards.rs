//! What a server asks of the shards of its node: the newest timestamp, splits and merges.

use std::sync::Arc;
use std::time::Duration;

use base::Timestamp;
use bytes::Bytes;
use cluster::{FIRST_GROUP, Refusal, Request, Response};
use placement::NodeId;
use transaction::Shard;

use crate::error::{Error, Result};
use crate::mailbox::Event;
use crate::running::Node;

/// The time within which a shard is split, or has another leader.
const CHANGE_TIME: Duration = Duration::from_secs(5);

/// Pause before a change is requested again.
const AGAIN: Duration = Duration::from_millis(20);

/// For how long an answer with the time serves further reads. Shards date their commits by it, so
/// it must not be much behind the clock.
const RECENT_TICKS: u64 = 10;

/// Returns true if the leader of a shard has a lease, and no commit is under way.
fn is_calm(led: &Shard) -> bool {
    led.log().is_newest() && led.visible() == led.last_issued()
}

/// Lets an issued timestamp pass. Returns true if reads at it give what they will always give.
fn make_sure(led: &Shard, ts: Timestamp) -> bool {
    led.pass(ts);
    led.visible() >= ts && led.log().is_newest()
}

impl Node {
    /// Asks for the time of the cluster: everything that was acknowledged before is at or below it.
    /// `answer` gets `None` if only the replica of the first shard can tell. It is called on any
    /// thread, and must not block.
    pub fn time(&self, answer: impl FnOnce(Option<Timestamp>) + Send + 'static) {
        self.shared.ask_time(Box::new(answer));
    }

    /// Asks for a timestamp at which everything is visible that was acknowledged before, on any
    /// shard. `answer` gets `None` if this node does not lead the given one, whose transactions run
    /// on `led`. It is called on any thread, and must not block.
    pub fn newest(
        &self,
        shard: u64,
        led: &Arc<Shard>,
        answer: impl FnOnce(Option<Timestamp>) + Send + 'static,
    ) {
        let mailbox = self.shared.mailbox.clone();
        let ask_replica = move |answer: Box<dyn FnOnce(Option<Timestamp>) + Send>| {
            let answer = Box::new(|response| {
                answer(match response {
                    Response::Begun { read_ts } => Some(read_ts),
                    _ => None,
                });
            });
            mailbox.put(Event::Request { group: shard, request: Request::Begin, answer });
        };
        if !is_calm(led) {
            return ask_replica(Box::new(answer));
        }
        let led = led.clone();
        self.shared.ask_time(Box::new(move |ts| match ts.filter(|ts| make_sure(&led, *ts)) {
            Some(ts) => answer(Some(ts)),
            None => ask_replica(Box::new(answer)),
        }));
    }

    /// Returns a timestamp from `ts` on at which a shard of this node can be read, if that takes no
    /// message: the node has just heard such a time, and has the shard's lease.
    pub fn reach_at_once(&self, led: &Shard, ts: Timestamp) -> Option<Timestamp> {
        let heard = self.shared.recent_time(RECENT_TICKS)?;
        (ts <= heard && is_calm(led) && make_sure(led, heard)).then_some(heard)
    }

    /// Has everything pass on a shard of this node that was acknowledged before, on any shard:
    /// later commits there get later timestamps. `answer` gets that time, or `None` if it is not
    /// known, under the conditions of [`Node::newest`]. Unlike there, the shard may have another
    /// leader by now, which a commit finds out.
    pub fn pass_newest(
        &self,
        led: &Arc<Shard>,
        answer: impl FnOnce(Option<Timestamp>) + Send + 'static,
    ) {
        let led = led.clone();
        self.shared.ask_time(Box::new(move |ts| {
            ts.iter().for_each(|ts| led.pass(*ts));
            answer(ts);
        }));
    }

    /// Gives the keys of a shard from `at` on to a new one. Returns once that is decided; false if
    /// this node does not lead the shard, or not any more.
    ///
    /// # Errors
    /// `Refused` if the new one cannot begin there.
    pub fn split(&self, shard: u64, new: u64, at: &Bytes) -> Result<bool> {
        let refused = |what: &str| Err(Error::Refused(what.to_string()));
        let until = self.shared.clock.passed_ms() + CHANGE_TIME.as_millis() as u64;
        loop {
            let request = Request::Split { group: new, at: at.clone() };
            return match self.ask_group(shard, request, CHANGE_TIME) {
                Some(Response::Done) => Ok(true),
                // Another change is under way.
                Some(Response::Busy { .. }) if self.shared.clock.passed_ms() < until => {
                    self.shared.clock.pause(AGAIN);
                    continue;
                }
                Some(Response::Busy { .. }) => refused(
                    "the shard is being changed already, or a commit in it waits for another \
                     shard: ask again, and see `holm cluster`",
                ),
                Some(Response::Refused(Refusal::OtherGroup)) => {
                    refused("a shard begins with this key already, or did a moment ago: ask again")
                }
                Some(Response::Refused(_)) => {
                    refused("a node of the cluster runs a program without shards: upgrade it first")
                }
                _ => Ok(false),
            };
        }
    }

    /// Has the shard that begins with a key be absorbed by the one before it. Returns true once
    /// that has begun, and false if it cannot begin now: a copy is behind, or another change is
    /// under way. Any node can do this.
    ///
    /// # Errors
    /// `Refused` if the shards cannot be merged as they are.
    pub fn merge(&self, before: u64, at: &Bytes) -> Result<bool> {
        let refused = |what: String| Err(Error::Refused(what));
        match self.ask_group(FIRST_GROUP, Request::Merge { at: at.clone() }, CHANGE_TIME) {
            Some(Response::Done) => Ok(true),
            // Other shards are so only until a move has ended.
            Some(Response::Refused(refusal @ Refusal::OtherNodes)) if before == FIRST_GROUP => {
                refused(refusal.to_string())
            }
            Some(Response::Refused(Refusal::Unsupported)) => refused(
                "a node of the cluster runs a program that merges no shards: upgrade it first"
                    .into(),
            ),
            _ => Ok(false),
        }
    }

    /// Has other nodes lead some shards, as far as they are ready.
    pub fn hand_over_shards(&self, shards: Vec<u64>) {
        self.shared.mailbox.put(Event::HandOver { groups: shards });
    }

    /// As [`Node::hand_over_to`], for an operator: that node also leads on if it is distant.
    ///
    /// # Errors
    /// The same.
    pub fn choose_leader(&self, wanted: Option<NodeId>) -> Result<()> {
        let status = self.status();
        let mut voters = status.members.iter().filter(|it| it.is_voter);
        if wanted.is_none()
            && status.leader == Some(status.node)
            && voters.clone().count() > 1
            && voters.all(|it| it.is_damaged != (it.node == status.node))
        {
            let what = "all other nodes that vote have damaged files, and would hand the \
                        leadership back at once: do what `holm cluster` says";
            return Err(Error::Refused(what.into()));
        }
        if let Some(node) = wanted.filter(|_| status.leader == Some(status.node)) {
            self.shared.placement().choose(node, status.term + u64::from(node != status.node));
        }
        self.hand_over_to(wanted)
    }

    /// Tells the other nodes that this one is about to stop: they give it no shards to lead.
    pub fn begin_to_stop(&self) {
        self.shared.placement().set_stopping();
    }

    /// Sets whether this node turns clients away. If so, other nodes lead its shards, unless
    /// they are no better off. Called again and again, because it may win an election.
    pub fn set_closed(&self, is_closed: bool) {
        self.shared.placement().set_closed(is_closed);
        if !is_closed {
            return;
        }
        let status = self.status();
        let heirs = status.members.iter().filter(|member| {
            member.is_voter && member.answers() && !self.shared.placement().is_unfit(member.node)
        });
        if status.leader == Some(status.node)
            && let Some(heir) = heirs.min_by_key(|member| member.behind)
        {
            // The next call tries again.
            let _ = self.hand_over_to(Some(heir.node));
        }
    }
}
