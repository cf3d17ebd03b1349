//! Early answers: the node that drives a transaction sees for itself that a promise is committed.
//!
//! ```text
//!   this node, has a replica of b              leader of b
//!     │ Promise ──────────────────────────────► │
//!     │ ◄──────────────────────────── entry 12 ─┤ writes it
//!     │ writes it                               │
//!     │ ◄────── since 70, once you have entry 12┤
//!   promised                                    │
//!     │ has entry 12 ─────────────────────────► │ committed; the usual answer, which may wait
//!
//!   message   | 4 | id | group | replica | term | index | since |     varints
//! ```
//!
//! Two of three replicas are a majority, and these two nodes have one each. The usual answer would
//! come two messages later. A leader does this only for the last promise that it was asked for:
//! with many transactions the processors set the pace, and not the messages.
//!
//! # Invariants
//! * An early promise counts only if the leader could count its entry as committed, had it heard
//!   this node. So each later leader has the promise.
//! * The time of the cluster has reached the promise. So whatever begins after the transaction is
//!   answered waits at that leader until the entry is applied.
//! * The usual answer is sent all the same. Earlier programs ignore the early one, so during an
//!   upgrade a lone transaction may take a few milliseconds more.

use base::Timestamp;
use base::codec::{Reader, put_varint};
use bytes::Bytes;
use raft::{LogIndex, Position, ReplicaId, Term};

use super::calls::{CALLS, EARLY};
use super::{Node, Output};
use crate::replica::EarlyPromise;
use crate::request::Response;

/// The promises that a node follows.
#[derive(Default)]
pub(super) struct EarlyAnswers {
    /// The one that another node has asked for last, until it is told.
    pub(super) asked: Option<Asked>,
    /// The one that was told last, and the id of its request.
    told: Option<(u64, EarlyPromise)>,
    /// Those that were heard and do not hold yet, with the numbers of this node's calls.
    heard: Vec<(u64, EarlyPromise)>,
}

/// A request of another node for a promise.
#[derive(Clone, Copy)]
pub(super) struct Asked {
    pub(super) group: u64,
    /// The id that the replica has got.
    pub(super) request: u64,
    /// The node, and the number of its call.
    pub(super) from: ReplicaId,
    pub(super) call: u64,
}

impl Node {
    /// Tells the promise that was asked for last, if only the node that has asked is missing.
    pub(super) fn answer_early(&mut self, out: &mut Vec<Output>) {
        let is_due = |asked: &Asked| self.failure.is_none() && self.touched.contains(&asked.group);
        let asked = self.early_answers.asked.filter(is_due);
        let Some(Asked { group, request, from, call }) = asked else { return };
        if let Some(promise) = self.replica(group).and_then(|it| it.early_promise(request, from)) {
            (self.early_answers.asked, self.early_answers.told) = (None, Some((request, promise)));
            out.push(Output::send(CALLS, from, encode(call, &promise)));
        }
    }

    /// Returns true if a request has had an early answer, and its node has the entry.
    pub(super) fn was_answered_early(&self, id: u64) -> bool {
        let told = self.early_answers.told.filter(|(request, _)| *request == id);
        told.is_some_and(|(_, EarlyPromise { group, replica, entry, .. })| {
            let mut matched = self.replica(group).into_iter().flat_map(|it| it.raft().matched());
            matched.any(|(other, matched)| other == replica && matched >= entry.index)
        })
    }

    /// Takes the rest of an early answer to a call of this node.
    pub(super) fn hear_early(&mut self, call: u64, reader: &mut Reader<'_>) {
        self.early_answers.heard.extend(decode(reader).map(|promise| (call, promise)));
    }

    /// Takes a promise that holds now for the answer to its call. Returns true if there was one.
    pub(super) fn follow_early(&mut self, out: &mut Vec<Output>) -> bool {
        let (heard, replicas) = (&mut self.early_answers.heard, &self.replicas);
        heard.retain(|(call, _)| self.calls.is_open(*call));
        let holds = |(_, promise): &(u64, EarlyPromise)| {
            replicas.get(&promise.group).is_some_and(|replica| replica.completes(promise))
        };
        let Some(at) = heard.iter().position(holds) else { return false };
        let (call, EarlyPromise { since, .. }) = heard.swap_remove(at);
        self.called(call, Response::Promised { since }, out);
        true
    }
}

fn encode(call: u64, promise: &EarlyPromise) -> Bytes {
    let EarlyPromise { group, replica, entry, since } = promise;
    let mut bytes = vec![EARLY];
    for number in [call, *group, replica.0, entry.term.0, entry.index.0, since.raw()] {
        put_varint(&mut bytes, number);
    }
    bytes.into()
}

fn decode(reader: &mut Reader<'_>) -> Option<EarlyPromise> {
    let mut next = || reader.varint().ok();
    let (group, replica) = (next()?, ReplicaId(next()?));
    let entry = Position { term: Term(next()?), index: LogIndex(next()?) };
    Some(EarlyPromise { group, replica, entry, since: Timestamp::from_raw(next()?) })
}
