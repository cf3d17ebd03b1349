//! Requests of this node to the leaders of groups, here or at other nodes.
//!
//! ```text
//!   a request about a key ──► this node's replica of its group knows the leader ──► that node
//!                             it has none: the driver has told who leads               │
//!                             that is wrong: one node after the other                  │
//!      answer ◄────────────── "not leader, but 3": there ◄─────────────────────────────┘
//!
//!   message   | 1 | id | key, with its length | request |      | 2 | id | response |
//!             | 3 | 0 | key, with its length | transaction |   a reminder ([`super::ends`])
//!             | 4 | id | …                                     an early answer ([`super::early`])
//!             | 5 or 6 | node | message |                      a detour ([`super::detours`])
//!             | 7 | timeouts | key, with its length | transaction |        ([`super::large`])
//! ```
//!
//! A request that gets no answer is sent again. So only those are sent that may arrive twice.
//! Messages have the number [`CALLS`] in place of a group, and [`crate::codec`] has their contents.

use std::collections::{BTreeMap, BTreeSet};

use base::codec::{Reader, put_bytes, put_varint};
use base::{KeyRange, Timestamp};
use bytes::Bytes;
use raft::{ReplicaId, Ticks};

use super::detours::{PASS_ON, PASSED_ON, Way, pass_on};
use super::early::Asked;
use super::large::Underway;
use super::{Node, Output};
use crate::codec::{
    decode_request, decode_response, decode_txn, encode_request, encode_response, put_txn,
};
use crate::ids::node_of;
use crate::options::FIRST_GROUP;
use crate::request::{Request, Response};
use crate::state::{Outcome, TxnId};

/// Takes the place of a group in requests of nodes to each other.
pub const CALLS: u64 = u64::MAX;

const ASK: u8 = 1;
const ANSWER: u8 = 2;
const REMINDER: u8 = 3;
pub(super) const EARLY: u8 = 4;
pub(super) const ANNOUNCEMENT: u8 = 7;

/// Marks the ids of requests that the node itself has given to its replicas, for another node and
/// for itself.
const FOR_OTHERS: u64 = 1 << 63;
const OWN: u64 = 1 << 62;

/// What the answer is for.
#[derive(Debug, Clone, Copy)]
pub(super) enum Purpose {
    /// A part of a transaction that this node commits. A promise of a group of this node may have
    /// to wait for a fresh timestamp that it does not need itself.
    Commit { txn: u64, waits_for_time: bool },
    /// A group of this node wants to know how a transaction has ended.
    Outcome { group: u64, txn: TxnId },
    /// The same, without aborting one that has not ended.
    OutcomeSoFar { group: u64, txn: TxnId },
    /// It has committed: the group wants to know whether with the part that is promised here.
    Part { group: u64, txn: TxnId },
    /// A group of this node has the record of a transaction, and wants to know whether all parts of
    /// that are promised.
    Confirm { group: u64, txn: TxnId },
    /// A transaction has committed in a group of this node, and this part of it is to end.
    Ending { group: u64, txn: TxnId, part: usize },
    /// A group of this node was frozen at a timestamp, and wants to know what becomes of it.
    Merge { group: u64, frozen: Timestamp },
    /// A request of this node's driver, which gets whatever the leader answers.
    Order { id: u64 },
    /// It is good to know that it has arrived.
    Notice,
}

/// The transaction by which a request is found.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    /// One that this node commits, by its number.
    Commit(u64),
    Named(TxnId),
}

impl Purpose {
    /// Returns `None` for requests that are only found by their ids.
    fn subject(&self) -> Option<Subject> {
        match *self {
            Purpose::Commit { txn, .. } => Some(Subject::Commit(txn)),
            Purpose::Outcome { txn, .. }
            | Purpose::Part { txn, .. }
            | Purpose::Confirm { txn, .. }
            | Purpose::Ending { txn, .. } => Some(Subject::Named(txn)),
            Purpose::OutcomeSoFar { .. }
            | Purpose::Merge { .. }
            | Purpose::Order { .. }
            | Purpose::Notice => None,
        }
    }
}

#[derive(Default)]
pub(super) struct Calls {
    /// Begins at a random number, so that no answer to an earlier process is taken for one to this.
    next: u64,
    open: BTreeMap<u64, Open>,
    /// An index of `open` by transaction, because thousands are open during a stall.
    by_subject: BTreeSet<(Subject, u64)>,
    /// The nodes that wait for answers of this node's replicas, and their numbers.
    served: BTreeMap<u64, (Way, u64)>,
    /// True once there was any.
    is_used: bool,
    /// The first keys of all groups, in order, and the nodes that lead them, as the driver knows.
    leaders: Vec<(Bytes, ReplicaId)>,
}

struct Open {
    key: Bytes,
    request: Request,
    purpose: Purpose,
    /// The node to ask, if it is known.
    to: Option<ReplicaId>,
    tries: u32,
    /// Tries without a known leader. Counted apart, so that each node has its turn.
    guesses: u32,
    /// It was sent again because there was no answer: it may have arrived twice.
    is_repeated: bool,
    /// There was an answer since it was last sent.
    was_answered: bool,
    /// An answer has failed to come, so it is also sent by a detour.
    takes_detour: bool,
    /// The last answer was that the group cannot take it now.
    is_busy: bool,
    /// It was sent as a message that may wait.
    may_wait: bool,
    /// When it is sent again, unless it is still underway.
    due: Ticks,
    underway: Option<Underway>,
}

/// A group that a transaction waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Awaited {
    /// One of its keys.
    pub key: Bytes,
    /// True if its leader has answered that it cannot take the request now.
    pub is_busy: bool,
}

/// How often a notice is sent at most: a leader that misses it finds out by itself.
const NOTICES_MAX: u32 = 3;

/// How often an order is sent at most: its driver decides whether to go on.
const ORDERS_MAX: u32 = 8;

/// Number of open requests that make the pause before a repetition longer by its usual length. If
/// many are open, answers are late without being lost.
const OPEN_PER_PAUSE: usize = 256;

impl Calls {
    pub(super) fn new(seed: u64) -> Calls {
        // Not 0: answers with that number are to notices, and belong to no request.
        Calls { next: (seed >> 3) + 1, ..Calls::default() }
    }

    /// Returns a pause before a request is sent again, longer if many are open.
    fn stretch(&self, ticks: u64) -> u64 {
        ticks * (1 + self.open.len() / OPEN_PER_PAUSE) as u64
    }

    /// Takes the parts of transactions for lost later.
    pub(super) fn put_parts_off(&mut self, ticks: u64) {
        for underway in self.open.values_mut().filter_map(|open| open.underway.as_mut()) {
            underway.until = underway.until.after(ticks);
        }
    }

    /// Returns true if a request still waits for its answer.
    pub(super) fn is_open(&self, id: u64) -> bool {
        self.open.contains_key(&id)
    }

    /// Returns when a request is sent again.
    pub(super) fn next_deadline(&self) -> Option<Ticks> {
        self.open.values().map(|open| open.due).min()
    }

    /// Returns the node that leads the group for a request about a key, as the driver has told.
    fn told_leader(&self, key: &[u8], request: &Request) -> Option<ReplicaId> {
        let is_left = |(start, _): &(Bytes, ReplicaId)| match request {
            // That is for the group before the one that begins there.
            Request::Absorb { .. } => start < key,
            _ => start <= key,
        };
        let count = self.leaders.partition_point(is_left);
        self.leaders.get(count.checked_sub(1)?).map(|(_, leader)| *leader)
    }

    fn add(&mut self, open: Open) -> u64 {
        let id = self.next;
        self.next += 1;
        self.by_subject.extend(open.purpose.subject().map(|subject| (subject, id)));
        self.open.insert(id, open);
        id
    }

    fn remove(&mut self, id: u64) -> Option<Open> {
        let open = self.open.remove(&id)?;
        if let Some(subject) = open.purpose.subject() {
            self.by_subject.remove(&(subject, id));
        }
        debug_assert!(self.by_subject.len() <= self.open.len());
        Some(open)
    }

    /// Returns the open requests about a subject, in the order of their ids.
    fn about(&self, subject: Subject) -> impl Iterator<Item = (u64, &Open)> {
        let ids = self.by_subject.range((subject, 0)..=(subject, u64::MAX));
        ids.filter_map(|(_, id)| Some((*id, self.open.get(id)?)))
    }

    /// Returns the ids of some of those.
    fn ids_about(&self, subject: Subject, is_wanted: impl Fn(&Open) -> bool) -> Vec<u64> {
        self.about(subject).filter(|(_, open)| is_wanted(open)).map(|(id, _)| id).collect()
    }

    /// Returns true if a group waits for the outcome of a transaction already.
    pub(super) fn asks_for(&self, group: u64, txn: &TxnId) -> bool {
        self.about(Subject::Named(*txn)).any(|(_, open)| match open.purpose {
            Purpose::Outcome { group: by, .. } | Purpose::Part { group: by, .. } => by == group,
            _ => false,
        })
    }

    /// Forgets the questions whether the parts of a transaction are promised.
    pub(super) fn forget_confirmations(&mut self, of: u64, txn: &TxnId) {
        let is_one =
            |open: &Open| matches!(open.purpose, Purpose::Confirm { group, .. } if group == of);
        for id in self.ids_about(Subject::Named(*txn), is_one) {
            self.remove(id);
        }
    }

    /// Returns a group that has not answered a request of a transaction; a busy one, if one is.
    pub(super) fn awaited_by(&self, txn: u64) -> Option<Awaited> {
        let (_, open) = self.about(Subject::Commit(txn)).min_by_key(|(_, open)| !open.is_busy)?;
        Some(Awaited { key: open.key.clone(), is_busy: open.is_busy })
    }

    /// Forgets the requests of a transaction.
    pub(super) fn forget(&mut self, txn: u64) {
        for id in self.ids_about(Subject::Commit(txn), |_| true) {
            self.remove(id);
        }
    }
}

impl Node {
    /// Sends a request to the leader of the group that has a key.
    pub(super) fn call(
        &mut self,
        key: Bytes,
        request: Request,
        purpose: Purpose,
        out: &mut Vec<Output>,
    ) {
        let open = Open {
            key,
            request,
            purpose,
            to: None,
            tries: 0,
            guesses: 0,
            is_repeated: false,
            was_answered: false,
            takes_detour: false,
            is_busy: false,
            may_wait: false,
            due: self.now,
            underway: None,
        };
        let id = self.calls.add(open);
        self.send_call(id, out);
    }

    fn send_call(&mut self, id: u64, out: &mut Vec<Output>) {
        let Some(mut open) = self.calls.open.remove(&id) else { return };
        // Requests that are dropped here are not in `by_subject`.
        match open.purpose {
            Purpose::Notice | Purpose::OutcomeSoFar { .. } if open.tries >= NOTICES_MAX => return,
            Purpose::Order { id } if open.tries >= ORDERS_MAX => {
                return out.push(Output::Reply { id, response: Response::Unknown { hint: None } });
            }
            _ => {}
        }
        (open.tries, open.was_answered) = (open.tries + 1, false);
        let usual = self.options.raft.election_timeout_ticks;
        open.due = self.now.after(self.calls.stretch(usual));
        let here = self.group_for(&open.key, &open.request);
        let is_led = || here.and_then(|group| self.replica(group)?.leader()).is_some();
        if let Some(response) = self.answer_as_lost(&open.key, &open.request).filter(|_| !is_led())
        {
            self.calls.open.insert(id, open);
            self.calls.is_used = true;
            return out.push(Output::Reply { id: OWN | id, response });
        }
        // The replica here may not know yet that the leader is gone.
        let is_trusted = !open.tries.is_multiple_of(3);
        let leader = || self.leader_for(here, &open.key, &open.request);
        let known = open.to.take().or_else(|| leader().filter(|_| is_trusted));
        open.guesses += u32::from(known.is_none());
        let to = known.unwrap_or_else(|| self.any_node(open.guesses));
        if let Purpose::Commit { txn, .. } = open.purpose
            && let Request::Promise(_) | Request::Commit(_) = open.request
        {
            if open.underway.is_some_and(|lost| lost.until <= self.now || lost.to != to) {
                self.announce(txn, Some(&open.key), out);
            }
            // Also a small part: it may wait behind a large one for the same node.
            let timeouts = self.commits.longer_of(txn);
            open.underway =
                Some(Underway { to, timeouts, until: open.due.after(timeouts * usual) });
        }
        if to == self.options.id {
            let (group, request) = (here.unwrap_or_default(), open.request.clone());
            let waits = matches!(open.purpose, Purpose::Commit { waits_for_time: true, .. });
            self.calls.open.insert(id, open);
            if waits && let Some(replica) = self.touch(group) {
                replica.request_with_time(OWN | id, request, out);
                self.calls.is_used = true;
                return;
            }
            return self.ask_replica(group, OWN | id, request, out);
        }
        let mut bytes = vec![ASK];
        put_varint(&mut bytes, id);
        put_bytes(&mut bytes, &open.key);
        bytes.extend_from_slice(&encode_request(&open.request));
        let is_end = matches!(open.purpose, Purpose::Ending { .. }) && open.tries == 1;
        open.may_wait = is_end && self.ends.is_calm(self.now);
        if let Some(detour) = self.detour_to(to).filter(|_| open.takes_detour) {
            out.push(detour.send(bytes.clone(), false));
        }
        out.push(Way { node: to, over: None }.send(bytes, open.may_wait));
        self.calls.open.insert(id, open);
    }

    /// Returns the group with a key and the node that leads it, if this node has a replica of it.
    pub(super) fn leader_here(&self, key: &[u8]) -> Option<(u64, ReplicaId)> {
        let group = self.group_for(key, &Request::Begin)?;
        Some((group, self.replica(group)?.leader()?))
    }

    /// Returns the node that leads the group for a request, which is `here` if this node has it.
    fn leader_for(&self, here: Option<u64>, key: &[u8], request: &Request) -> Option<ReplicaId> {
        // If the group has moved away, the replica here knows no leader.
        let leader = here.and_then(|group| self.replica(group)?.leader());
        leader.map(node_of).or_else(|| self.calls.told_leader(key, request))
    }

    /// Tells the leader of the group with a key that something waits for the end of a transaction.
    /// This is sent once, and has no answer.
    pub(super) fn remind(&mut self, key: &[u8], txn: TxnId, out: &mut Vec<Output>) {
        if !self.tell_leader(key, (REMINDER, 0), txn, out) {
            self.take_reminder(key, txn, out);
        }
    }

    /// Sends a message of some kind about a transaction, if another node is known to lead the group
    /// with a key. Returns true if one is.
    pub(super) fn tell_leader(
        &self,
        key: &[u8],
        (kind, number): (u8, u64),
        txn: TxnId,
        out: &mut Vec<Output>,
    ) -> bool {
        let leader = self.leader_for(self.group_for(key, &Request::Begin), key, &Request::Begin);
        let Some(to) = leader.filter(|to| *to != self.options.id) else { return false };
        let mut bytes = vec![kind];
        put_varint(&mut bytes, number);
        put_bytes(&mut bytes, key);
        put_txn(&mut bytes, &txn);
        out.push(Output::send(CALLS, to, bytes.into()));
        true
    }

    fn take_reminder(&mut self, key: &[u8], txn: TxnId, out: &mut Vec<Output>) {
        self.ends.note_wanted(self.now);
        // Its end may be waiting for another message to go with.
        let is_end = |open: &Open| open.may_wait && matches!(open.purpose, Purpose::Ending { .. });
        let waiting = self.calls.ids_about(Subject::Named(txn), is_end);
        waiting.into_iter().for_each(|id| self.send_call(id, out));
        let group = self.group_for(key, &Request::Begin);
        if let Some(replica) = group.and_then(|group| self.touch(group)) {
            replica.want_end(&txn);
        }
    }

    /// Takes the first keys of all groups of the cluster, in order, and the nodes that lead them.
    /// Nothing relies on them: they save questions to other nodes.
    pub fn learn_leaders(&mut self, leaders: Vec<(Bytes, ReplicaId)>) {
        self.calls.leaders = leaders;
    }

    fn ask_replica(&mut self, group: u64, id: u64, request: Request, out: &mut Vec<Output>) {
        self.calls.is_used = true;
        if let Request::Merge { .. } = request
            && let Some(refusal) = self.refuses_merge(group)
        {
            return out.push(Output::Reply { id, response: Response::Refused(refusal) });
        }
        if self.can_postpone(group, &request) {
            return self.postpone_end(group, id, request);
        }
        if let Request::Decide { outcome: Outcome::Committed(_), .. } = request {
            self.ends.note_wanted(self.now);
        }
        self.ask_now(group, id, request, out);
    }

    pub(super) fn ask_now(&mut self, group: u64, id: u64, request: Request, out: &mut Vec<Output>) {
        match self.touch(group) {
            Some(replica) => replica.request(id, request, out),
            None => out.push(Output::Reply { id, response: Response::NotLeader { hint: None } }),
        }
    }

    /// Gives a request to a replica of this node. Nothing waits for the answer.
    pub(super) fn notify_replica(&mut self, group: u64, request: Request, out: &mut Vec<Output>) {
        self.ask_replica(group, OWN, request, out);
    }

    /// Returns the group for a request about a key, if this node has a replica of it: the one with
    /// the key, or before the key if the one that begins there may be absorbed.
    pub(super) fn group_for(&self, key: &[u8], request: &Request) -> Option<u64> {
        let is_before = matches!(request, Request::Absorb { .. });
        let (group, replica) =
            self.replicas.last_with(|start| if is_before { start < key } else { start <= key })?;
        let keys = replica.keys();
        (keys.contains(key) || is_before && keys.end.as_deref() == Some(key)).then_some(group)
    }

    /// Returns one node after the other.
    fn any_node(&self, turn: u32) -> ReplicaId {
        let first = self.replica(FIRST_GROUP).map(|first| first.config().members());
        let nodes = first.unwrap_or_default();
        match nodes.len() {
            0 => self.options.id,
            len => node_of(nodes[(self.options.id.0 as usize + turn as usize) % len]),
        }
    }

    /// Handles a message of another node.
    pub(super) fn receive_call(&mut self, from: ReplicaId, bytes: &Bytes, out: &mut Vec<Output>) {
        self.receive_by(Way { node: from, over: None }, bytes, out);
    }

    fn receive_by(&mut self, way: Way, bytes: &Bytes, out: &mut Vec<Output>) {
        let (mut reader, from) = (Reader::new(bytes), way.node);
        let (Ok(kind), Ok(id)) = (reader.u8(), reader.varint()) else { return };
        match kind {
            PASS_ON if way.over.is_none() => out.push(pass_on(from, ReplicaId(id), reader.rest())),
            PASSED_ON if way.over.is_none() => {
                let way = Way { node: ReplicaId(id), over: Some(from) };
                self.receive_by(way, &bytes.slice_ref(reader.rest()), out);
            }
            ASK => {
                let Ok(key) = reader.bytes() else { return };
                // A newer program may ask for something else. It gets no answer.
                let Ok(mut request) = decode_request(&bytes.slice_ref(reader.rest())) else {
                    return;
                };
                if let Request::End { keys, .. } = &mut request {
                    *keys = KeyRange::point(key);
                }
                let Some(group) = self.group_for(key, &request) else {
                    let hint = self.calls.told_leader(key, &request);
                    let hint = hint.filter(|leader| *leader != self.options.id);
                    return answer_call(way, id, &Response::NotLeader { hint }, false, out);
                };
                let number = self.calls.next;
                self.calls.next += 1;
                if matches!(request, Request::Promise(_)) && self.pairs.is_used() {
                    self.pairs.add_caller(from);
                    let request = FOR_OTHERS | number;
                    self.early_answers.asked = Some(Asked { group, request, from, call: id });
                }
                self.calls.served.insert(number, (way, id));
                self.ask_replica(group, FOR_OTHERS | number, request, out);
            }
            ANSWER => {
                if let Ok(response) = decode_response(&bytes.slice_ref(reader.rest())) {
                    self.called(id, response, out);
                }
            }
            EARLY => self.hear_early(id, &mut reader),
            REMINDER | ANNOUNCEMENT => {
                if let Ok(key) = reader.bytes()
                    && let Ok(txn) = decode_txn(&bytes.slice_ref(reader.rest()))
                {
                    match kind {
                        REMINDER => self.take_reminder(key, txn, out),
                        _ => self.take_announcement(key, txn, id),
                    }
                }
            }
            _ => out.push(Output::Trace(format!("node {from} asks for something unknown"))),
        }
    }

    /// Passes on the answers of this node's replicas to requests of nodes. Returns true if there
    /// was one.
    pub(super) fn serve_calls(&mut self, out: &mut Vec<Output>) -> bool {
        if !self.calls.is_used {
            return false;
        }
        let is_of_node =
            |output: &mut Output| matches!(output, Output::Reply { id, .. } if *id >= OWN);
        let answers: Vec<_> = out.extract_if(.., is_of_node).collect();
        let is_more = !answers.is_empty();
        for answer in answers {
            let Output::Reply { id, response } = answer else { continue };
            if id & FOR_OTHERS == 0 {
                self.called(id & !OWN, response, out);
            } else if let Some((to, call)) = self.calls.served.remove(&(id & !FOR_OTHERS)) {
                // Nearly always the answer to the end of a promise; otherwise to a step of a merge.
                let may_wait = response == Response::Done || self.was_answered_early(id);
                answer_call(to, call, &response, may_wait, out);
            }
        }
        is_more
    }

    /// Handles the answer to a request of this node.
    pub(super) fn called(&mut self, id: u64, response: Response, out: &mut Vec<Output>) {
        let pause = self.calls.stretch(self.options.raft.heartbeat_ticks.max(1));
        let Some(open) = self.calls.open.get_mut(&id) else { return };
        open.was_answered = true;
        open.is_busy = matches!(response, Response::Busy { .. });
        match response {
            Response::NotLeader { hint: Some(to) } if open.tries % 4 > 0 => {
                open.to = Some(node_of(to));
                self.send_call(id, out);
            }
            Response::NotLeader { .. } | Response::Busy { .. } | Response::Unknown { .. }
                if !matches!(open.purpose, Purpose::Order { .. }) =>
            {
                // Each try of a large part keeps both nodes busy for a while.
                let longer = open.underway.map_or(0, |underway| underway.timeouts);
                open.due = self.now.after(pause + pause * (longer / 4));
            }
            response => {
                let Some(Open { purpose, request, is_repeated, .. }) = self.calls.remove(id) else {
                    return;
                };
                match purpose {
                    Purpose::Commit { txn, .. } => {
                        self.part_answered(txn, response, is_repeated, out);
                    }
                    Purpose::Confirm { group, txn } => self.confirmed(group, txn, response, out),
                    Purpose::Outcome { group, txn } => self.end_here(group, txn, response, out),
                    Purpose::OutcomeSoFar { group, txn } => {
                        self.end_if_recorded(group, txn, response, out)
                    }
                    Purpose::Part { group, txn } => {
                        if let Response::Ended(Some(outcome)) = response
                            && let Request::HadPart { keys, .. } = request
                        {
                            self.end_as_told(group, txn, (outcome, keys), out);
                        }
                    }
                    Purpose::Ending { group, txn, part } => {
                        if let Some(replica) = self.touch(group) {
                            replica.has_ended(&txn, part);
                        }
                    }
                    Purpose::Merge { group, frozen } => {
                        self.fate_came(group, frozen, &response, out);
                    }
                    Purpose::Order { id } => out.push(Output::Reply { id, response }),
                    Purpose::Notice => {}
                }
            }
        }
    }

    /// Sends the requests again that are due.
    pub(super) fn repeat_calls(&mut self, out: &mut Vec<Output>) {
        let now = self.now;
        let due = self.calls.open.iter().filter(|(_, open)| open.due <= now);
        let due: Vec<_> = due.map(|(id, open)| (*id, self.is_underway(open))).collect();
        for (id, is_underway) in due {
            let Some(open) = self.calls.open.get_mut(&id) else { continue };
            if is_underway {
                open.due = now.after(self.options.raft.election_timeout_ticks);
                continue;
            }
            open.is_repeated = true;
            // Not the parts of a commit: they may be large, and its client can ask another node.
            let is_part = matches!(open.purpose, Purpose::Commit { .. });
            open.takes_detour |= !open.was_answered && !is_part;
            self.send_call(id, out);
        }
    }

    fn is_underway(&self, open: &Open) -> bool {
        let Some(underway) = open.underway.filter(|_| !open.was_answered) else { return false };
        let here = self.group_for(&open.key, &open.request);
        underway.may_arrive(self.leader_for(here, &open.key, &open.request), self.now)
    }
}

fn answer_call(to: Way, id: u64, response: &Response, may_wait: bool, out: &mut Vec<Output>) {
    let mut bytes = vec![ANSWER];
    put_varint(&mut bytes, id);
    bytes.extend_from_slice(&encode_response(response));
    out.push(to.send(bytes, may_wait));
}
