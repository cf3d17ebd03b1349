//! Transactions that read and write in several groups: this node drives them through their groups.
//!
//! ```text
//!   this node                      group with the anchor         other groups
//!     │ Promise ──────────────────► checked; in the log, with ──► checked; in the log
//!     │                             a key of each part            nothing else may touch this now
//!     │ ◄──────────────── since 71 ─┤ ◄──────── since 70, 72 ─────┤    ◄── all: this decides
//!   answered: committed at 72
//!     │ Decide: at 72 ────────────► writes and record
//!                                   │ End at 72 ────────────────► the versions of 72
//! ```
//!
//! All groups have the same commit timestamp, which is later than everything that was read in any
//! of them before its promise. What a group has promised stays as it was read until the end. So the
//! transaction takes place at that timestamp, as if there were one group.
//!
//! # What can fail
//! Any message may get lost, and any node may stop, this one too. Then the leader of the group with
//! the anchor asks the others for their promises. If all have one, the transaction has committed,
//! at the timestamp that this node would have answered. A group without one refuses it for good,
//! and the transaction is aborted. The others wait for the record; if there is none, and no promise
//! of one, they write it: "aborted".
//!
//! # Two rounds
//! A client that gets no answer sends the transaction again, under the same name and to any node.
//! Then two nodes drive it, and neither knows what the other has answered. So only the first
//! request takes one round. The others have all groups promise but that with the anchor, which
//! commits after them, if there is no record yet:
//!
//! ```text
//!     │ Promise ────────────────────────────────────────────────► checked; in the log
//!     │ ◄──────────────────────────────────────── since 70, 72 ─┤
//!     │ Commit after 72 ──────────► checked; writes and record     ◄── this decides
//!     │ ◄──────────────────── 75 ─┤ End at 75 ──────────────────► the versions of 75
//! ```
//!
//! # Invariants
//! * The groups learn how a transaction has ended from its record only.
//! * "Not committed" is answered only if it can never commit under this name. "Nothing was done"
//!   may be answered to an attempt in two rounds, if some group has not promised its part.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use base::{KeyRange, Timestamp, key};
use bytes::Bytes;
use raft::Ticks;

use super::calls::{Awaited, Purpose};
use super::large::{has_room_for_record, timeouts_of};
use super::{Node, Output};
use crate::options::FIRST_GROUP;
use crate::refusal::Refusal;
use crate::replica::{Ending, Overdue};
use crate::request::{Commit, Request, Response};
use crate::state::{Outcome, TxnId};
use crate::version::ONE_ROUND;

/// Election timeouts after which a small transaction is given up: its client may send it again.
const PATIENCE: u64 = 12;

/// The transactions that this node drives.
#[derive(Default)]
pub(super) struct Commits {
    next: u64,
    open: BTreeMap<u64, Open>,
    /// Their numbers by their names. A name may have several attempts.
    by_name: BTreeSet<(TxnId, u64)>,
    /// Transactions with their record in a group of this node, which finds out how they end.
    in_doubt: BTreeMap<(u64, TxnId), Promised>,
    /// Number of those that have committed after one round, and after more.
    rounds: [u64; 2],
    /// When their timeouts were last made longer.
    pub(super) stretched_at: Ticks,
}

/// After how many rounds a transaction is answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rounds {
    One,
    Two,
}

/// What is known of the promises of a transaction: how many are missing, and the latest timestamp.
#[derive(Debug, Clone, Copy)]
struct Promised {
    missing: usize,
    since: Timestamp,
}

impl Promised {
    /// Adds a promise. Returns the timestamp of the last one if that makes all.
    fn add(&mut self, since: Timestamp) -> Option<Timestamp> {
        self.missing -= 1;
        self.since = self.since.max(since);
        (self.missing == 0).then_some(self.since)
    }
}

struct Open {
    /// The request to answer.
    id: u64,
    /// The first one is in the group with the record.
    parts: Vec<Commit>,
    rounds: Rounds,
    /// Some answer may be to a request that arrived twice.
    is_unsure: bool,
    step: Step,
    /// Election timeouts that it may take more than a small one.
    longer: u64,
    /// When it is given up.
    until: Ticks,
    /// The earliest time of its next announcement to all groups.
    announces_from: Ticks,
    /// A part was repeated before that time, so the announcement is due then.
    owes_announcement: bool,
}

enum Step {
    /// Waits for promises.
    Promises(Promised),
    /// The group with the anchor was asked to commit.
    Decision,
    /// The record was asked for. If there is none, the transaction is aborted, with this answer.
    Record(Response),
}

impl Commits {
    pub(super) fn next_deadline(&self) -> Option<Ticks> {
        let owed = |open: &Open| open.owes_announcement.then_some(open.announces_from);
        self.open.values().flat_map(|open| owed(open).into_iter().chain([open.until])).min()
    }

    /// Returns the transactions whose announcement to all groups was put off until now.
    pub(super) fn owed_announcements(&self, now: Ticks) -> Vec<u64> {
        let is_due = |open: &Open| open.owes_announcement && open.announces_from <= now;
        self.open.iter().filter(|(_, open)| is_due(open)).map(|(number, _)| *number).collect()
    }

    /// Gives all transactions up later.
    pub(super) fn put_off(&mut self, ticks: u64) {
        self.open.values_mut().for_each(|open| open.until = open.until.after(ticks));
    }

    /// Returns the election timeouts that a transaction may take more than a small one.
    pub(super) fn longer_of(&self, number: u64) -> u64 {
        self.open.get(&number).map_or(0, |open| open.longer)
    }

    /// Returns the name of a large transaction, and a key of each group to announce it to now.
    /// Within `ticks` of the last announcement to all groups, that is only the `repeated` key.
    pub(super) fn take_announced(
        &mut self,
        number: u64,
        repeated: Option<&Bytes>,
        (now, ticks): (Ticks, u64),
    ) -> Option<(TxnId, Vec<Bytes>)> {
        let open = self.open.get_mut(&number).filter(|open| open.longer > 0)?;
        let (first, others) = open.parts.split_first()?;
        open.owes_announcement = now < open.announces_from;
        if open.owes_announcement {
            return Some((first.txn, Vec::from_iter(repeated.cloned())));
        }
        open.announces_from = now.after(ticks);
        let keys = others.iter().filter_map(a_key_of).chain([record_key(first.anchor.as_ref())]);
        Some((first.txn, keys.collect()))
    }
}

/// Returns a key of the group with the record that has an anchor, or none.
pub(super) fn record_key(anchor: Option<&Bytes>) -> Bytes {
    anchor.cloned().unwrap_or_else(|| key::all_data().start)
}

impl Node {
    /// Returns how many transactions in several groups this node has answered as committed after
    /// one round, and after more.
    pub fn commit_rounds(&self) -> [u64; 2] {
        self.commits.rounds
    }

    /// Returns a group whose answer is missing for a transaction that this node commits.
    pub fn awaited_by(&self, txn: &TxnId) -> Option<Awaited> {
        let (_, number) = self.commits.by_name.range((*txn, 0)..=(*txn, u64::MAX)).next_back()?;
        self.calls.awaited_by(*number)
    }

    /// Commits a transaction that has parts in several groups.
    pub(super) fn commit_all(
        &mut self,
        id: u64,
        parts: Vec<Commit>,
        rounds: Rounds,
        out: &mut Vec<Output>,
    ) {
        let keys: Option<Vec<_>> = parts.iter().skip(1).map(a_key_of).collect();
        let Some(keys) = keys.filter(|_| !parts.is_empty()) else {
            let response = Response::Refused(Refusal::Unsupported);
            return out.push(Output::Reply { id, response });
        };
        let version = self.replica(FIRST_GROUP).map_or(0, |first| first.version());
        let can_take_one =
            version >= ONE_ROUND && !keys.is_empty() && has_room_for_record(&parts[0], &keys);
        let rounds = if can_take_one { rounds } else { Rounds::Two };
        let is_at_once = rounds == Rounds::One;
        let others = parts[1..].iter().map(|part| Commit { is_at_once, ..part.clone() });
        let mut asked: Vec<_> = keys.iter().cloned().zip(others).collect();
        let (mut partner, mut waits_for_time) = (None, false);
        if rounds == Rounds::One {
            let first = Commit { promised: keys, is_at_once, ..parts[0].clone() };
            let key = record_key(first.anchor.as_ref());
            let own = self.options.id;
            if let Some((group, _)) = self.leader_here(&key).filter(|(_, node)| *node == own) {
                waits_for_time = first.is_blind && group != FIRST_GROUP;
                if let ([(other, _)], true) = (&asked[..], self.commits.open.is_empty()) {
                    partner = self.leader_here(other).map(|(_, node)| node).filter(|it| *it != own);
                }
            }
            asked.push((key, first));
        }
        self.pairs.set_partner(partner, self.now);
        let number = self.commits.next;
        self.commits.next += 1;
        let (longer, seen) = (timeouts_of(&parts), parts[0].after);
        // A large part is repeated only after that time, and may need it again.
        let patience = PATIENCE + 2 * longer;
        let until = self.now.after(patience * self.options.raft.election_timeout_ticks);
        let step = Step::Promises(Promised { missing: asked.len(), since: Timestamp::ZERO });
        self.commits.by_name.insert((parts[0].txn, number));
        let open = Open {
            id,
            parts,
            rounds,
            is_unsure: false,
            step,
            longer,
            until,
            announces_from: Ticks(0),
            owes_announcement: false,
        };
        self.commits.open.insert(number, open);
        self.announce(number, None, out);
        if asked.is_empty() {
            return self.decide(number, seen, out);
        }
        // If the part with the record waits for the time here, so do the others of this node: then
        // they are in the same write of the log.
        let purpose = Purpose::Commit { txn: number, waits_for_time };
        for (key, part) in asked {
            self.call(key, Request::Promise(part), purpose, out);
        }
    }

    /// Asks the group with the anchor to commit: all others have promised to.
    fn decide(&mut self, number: u64, after: Timestamp, out: &mut Vec<Output>) {
        let Some(open) = self.commits.open.get_mut(&number) else { return };
        open.step = Step::Decision;
        let promised = open.parts[1..].iter().filter_map(a_key_of).collect();
        let commit = Commit { after, promised, ..open.parts[0].clone() };
        let key = record_key(commit.anchor.as_ref());
        self.call(
            key,
            Request::Commit(commit),
            Purpose::Commit { txn: number, waits_for_time: false },
            out,
        );
    }

    /// Answers a transaction that has committed, because all groups have promised their parts.
    fn commit_at(&mut self, number: u64, ts: Timestamp, out: &mut Vec<Output>) {
        self.end_first(number, Outcome::Committed(ts), out);
        let is_unsure = self.commits.open.get(&number).is_some_and(|open| open.is_unsure);
        if is_unsure {
            // It may have ended before, and a part may have been promised again since.
            return self.ask_record(number, Response::Ended(Some(Outcome::Aborted)), out);
        }
        self.answer_commit(number, Response::Committed { ts }, out);
    }

    /// Has the group with the anchor end its promise, if it was asked for one.
    fn end_first(&mut self, number: u64, outcome: Outcome, out: &mut Vec<Output>) {
        let Some(open) = self.commits.open.get(&number) else { return };
        if open.rounds == Rounds::One && matches!(open.step, Step::Promises(_)) {
            let (txn, key) = (open.parts[0].txn, record_key(open.parts[0].anchor.as_ref()));
            self.call(key, Request::Decide { txn, outcome }, Purpose::Notice, out);
        }
    }

    /// Has the record say that the transaction is aborted, unless it has committed.
    fn abort(&mut self, number: u64, answer: Response, out: &mut Vec<Output>) {
        self.end_first(number, Outcome::Aborted, out);
        self.ask_record(number, answer, out);
    }

    fn ask_record(&mut self, number: u64, answer: Response, out: &mut Vec<Output>) {
        self.calls.forget(number);
        self.pairs.set_partner(None, self.now);
        let first = self.replica(FIRST_GROUP).and_then(|first| first.anchored_after());
        let Some(open) = self.commits.open.get_mut(&number) else { return };
        open.step = Step::Record(answer);
        let Commit { txn, anchor, .. } = &open.parts[0];
        // What began before the first split has its record in the first group, wherever the anchor
        // is now.
        let anchor = anchor.clone().filter(|_| first.is_none_or(|first| txn.start > first));
        let key = record_key(anchor.as_ref());
        let status = Request::Status { txn: *txn, anchor, abort_if_absent: true };
        self.call(key, status, Purpose::Commit { txn: number, waits_for_time: false }, out);
    }

    /// Handles the answer of a group about its part. `is_repeated` if the question may have arrived
    /// twice.
    pub(super) fn part_answered(
        &mut self,
        number: u64,
        response: Response,
        is_repeated: bool,
        out: &mut Vec<Output>,
    ) {
        let Some(open) = self.commits.open.get_mut(&number) else { return };
        open.is_unsure |= is_repeated;
        match (&mut open.step, response) {
            (Step::Promises(promised), Response::Promised { since }) => {
                match (promised.add(since), open.rounds) {
                    (None, _) => {}
                    (Some(last), Rounds::One) => self.commit_at(number, last, out),
                    (Some(last), Rounds::Two) => self.decide(number, last, out),
                }
            }
            // Its keys have just moved to another group. Nothing was committed.
            (Step::Promises(_), Response::Refused(Refusal::OtherGroup)) => match open.rounds {
                Rounds::Two => _ = self.answer_commit(number, not_now(true), out),
                // Not "nothing was done": the same request could come again, and be acknowledged
                // before the end of this attempt reaches its promise.
                Rounds::One => self.abort(number, Response::Ended(Some(Outcome::Aborted)), out),
            },
            // The request may have been sent twice, and have committed just before.
            (Step::Decision | Step::Record(_), Response::Refused(Refusal::OtherGroup)) => {
                self.answer_commit(number, not_now(false), out);
            }
            // The group that has decided ends the promises.
            (Step::Decision, committed @ Response::Committed { .. }) => {
                self.answer_commit(number, committed, out);
            }
            (Step::Record(_), Response::Ended(Some(Outcome::Committed(ts)))) => {
                // Perhaps another attempt with this name was faster, and had other parts.
                self.answer_commit(number, Response::Committed { ts }, out);
            }
            (Step::Record(answer), Response::Ended(Some(Outcome::Aborted))) => {
                let answer = answer.clone();
                self.abort_all(number, answer, out);
            }
            (Step::Decision, aborted @ Response::Ended(Some(Outcome::Aborted))) => {
                self.abort_all(number, aborted, out);
            }
            // It began too long ago to commit. An earlier attempt may have been in time; or this
            // one, if a question may have arrived twice.
            (Step::Record(_), refused) => {
                let answer = if open.is_unsure { not_now(false) } else { refused };
                self.answer_commit(number, answer, out);
            }
            (Step::Promises(_) | Step::Decision, refused) if cfg!(mutant = "aborts_in_doubt") => {
                self.end_first(number, Outcome::Aborted, out);
                self.abort_all(number, refused, out);
            }
            (Step::Promises(_) | Step::Decision, refused) => self.abort(number, refused, out),
        }
    }

    /// Answers an aborted transaction, and tells the groups that have promised their parts.
    fn abort_all(&mut self, number: u64, answer: Response, out: &mut Vec<Output>) {
        let Some(open) = self.answer_commit(number, answer, out) else { return };
        let outcome = Outcome::Aborted;
        for part in &open.parts[1..] {
            if let Some(key) = a_key_of(part) {
                let end = Request::End { txn: part.txn, outcome, keys: KeyRange::point(&key) };
                self.call(key, end, Purpose::Notice, out);
            }
        }
    }

    fn answer_commit(
        &mut self,
        number: u64,
        response: Response,
        out: &mut Vec<Output>,
    ) -> Option<Open> {
        self.calls.forget(number);
        let open = self.commits.open.remove(&number)?;
        self.commits.by_name.remove(&(open.parts[0].txn, number));
        self.pairs.set_partner(None, self.now);
        if let Response::Committed { .. } = response {
            self.commits.rounds[usize::from(!matches!(open.step, Step::Promises(_)))] += 1;
        }
        out.push(Output::Reply { id: open.id, response });
        Some(open)
    }

    /// Answers the transactions that take too long.
    pub(super) fn give_commits_up(&mut self, out: &mut Vec<Output>) {
        let now = self.now;
        let late = self.commits.open.iter().filter(|(_, open)| open.until <= now);
        let is_harmless =
            |open: &Open| matches!(open.step, Step::Promises(_)) && open.rounds == Rounds::Two;
        let late: Vec<_> = late.map(|(number, open)| (*number, is_harmless(open))).collect();
        for (number, is_harmless) in late {
            // Others may wait for its keys.
            self.end_first(number, Outcome::Aborted, out);
            self.answer_commit(number, not_now(is_harmless), out);
        }
    }

    /// Asks how transactions have ended whose promises last too long, and ends the promises of
    /// those that have committed here. Returns true if there were any.
    pub(super) fn follow_promises(&mut self, out: &mut Vec<Output>) -> bool {
        let mut overdue = Vec::new();
        for group in &self.touched {
            if let Some(replica) = self.replicas.get_mut(group) {
                overdue.extend(replica.overdue(out).into_iter().map(|promise| (*group, promise)));
            }
        }
        let mut endings = Vec::new();
        for group in &self.touched {
            if let Some(replica) = self.replicas.get_mut(group) {
                endings.extend(replica.take_endings().into_iter().map(|ending| (*group, ending)));
            }
        }
        let is_any = !overdue.is_empty() || !endings.is_empty();
        for (group, Ending { txn, ts, key, part }) in endings {
            let (outcome, keys) = (Outcome::Committed(ts), KeyRange::point(&key));
            let end = Request::End { txn, outcome, keys };
            self.call(key, end, Purpose::Ending { group, txn, part }, out);
        }
        overdue.retain(|(group, promise)| !self.calls.asks_for(*group, &promise.txn));
        for (group, Overdue { txn, since, others, anchor, may_abort }) in overdue {
            match others {
                Some(keys) => self.ask_others(group, txn, since, keys, out),
                None => {
                    let key = record_key(anchor.as_ref());
                    let purpose = match may_abort {
                        true => Purpose::Outcome { group, txn },
                        false => Purpose::OutcomeSoFar { group, txn },
                    };
                    let status = Request::Status { txn, anchor, abort_if_absent: may_abort };
                    self.call(key, status, purpose, out);
                }
            }
        }
        is_any
    }

    /// Asks whether all other parts of a transaction are promised. `since` is the promise of the
    /// group with the record.
    fn ask_others(
        &mut self,
        group: u64,
        txn: TxnId,
        since: Timestamp,
        keys: Vec<Bytes>,
        out: &mut Vec<Output>,
    ) {
        let Entry::Vacant(new) = self.commits.in_doubt.entry((group, txn)) else { return };
        new.insert(Promised { missing: keys.len(), since });
        for key in keys {
            self.call(
                key.clone(),
                Request::Confirm { txn, key },
                Purpose::Confirm { group, txn },
                out,
            );
        }
    }

    /// Handles what another group says of its promise, and ends the transaction once that is clear.
    pub(super) fn confirmed(
        &mut self,
        group: u64,
        txn: TxnId,
        response: Response,
        out: &mut Vec<Output>,
    ) {
        let Some(promised) = self.commits.in_doubt.get_mut(&(group, txn)) else { return };
        let outcome = match response {
            Response::Promised { since } => match promised.add(since) {
                Some(last) => Some(Outcome::Committed(last)),
                None => return,
            },
            Response::Ended(_) => Some(Outcome::Aborted),
            // The next time that the promise is overdue, all are asked again.
            other => {
                out.push(Output::Trace(format!("a part of {txn:?} is in doubt: {other:?}")));
                None
            }
        };
        self.commits.in_doubt.remove(&(group, txn));
        self.calls.forget_confirmations(group, &txn);
        if let Some(outcome) = outcome {
            self.notify_replica(group, Request::Decide { txn, outcome }, out);
        }
    }

    /// Ends the promise of a group of this node, as the record has told.
    pub(super) fn end_as_told(
        &mut self,
        group: u64,
        txn: TxnId,
        (outcome, keys): (Outcome, KeyRange),
        out: &mut Vec<Output>,
    ) {
        if let Some(replica) = self.touch(group) {
            replica.note_outcome(&txn, outcome);
        }
        self.notify_replica(group, Request::End { txn, outcome, keys }, out);
    }

    /// Ends the promise of a group of this node if its record was found early. No other answer
    /// counts: "too old" need not be in the log.
    pub(super) fn end_if_recorded(
        &mut self,
        group: u64,
        txn: TxnId,
        response: Response,
        out: &mut Vec<Output>,
    ) {
        if let Response::Ended(Some(_)) = response {
            self.end_here(group, txn, response, out);
        }
    }

    /// Ends the promise of a group of this node, whose transaction has ended.
    pub(super) fn end_here(
        &mut self,
        group: u64,
        txn: TxnId,
        response: Response,
        out: &mut Vec<Output>,
    ) {
        let Some(replica) = self.replica(group) else { return };
        let Some((since, anchor, keys)) = replica.promised(&txn) else { return };
        match response {
            // The part may be of an attempt that has not committed. If the other node is too old to
            // answer, it still ends the parts of the one that has.
            Response::Ended(Some(Outcome::Committed(ts)))
                if ts >= since && !cfg!(mutant = "commits_other_attempts") =>
            {
                let key = record_key(anchor.as_ref());
                let request = Request::HadPart { txn, anchor, keys };
                self.call(key, request, Purpose::Part { group, txn }, out);
            }
            Response::Ended(Some(outcome)) => self.end_as_told(group, txn, (outcome, keys), out),
            // It is not unfinished, and can never commit any more. If it has committed, this
            // promise was made again by a late message.
            Response::Refused(Refusal::TooOld { .. }) => {
                let outcome = Outcome::Aborted;
                self.notify_replica(group, Request::End { txn, outcome, keys }, out);
            }
            other => {
                let what = format!("it is not known how {txn:?} has ended: {other:?}");
                out.push(Output::Trace(what));
            }
        }
    }
}

/// The answer if a transaction was not driven to its end. `is_harmless` if nothing was done.
fn not_now(is_harmless: bool) -> Response {
    match is_harmless {
        true => Response::NotLeader { hint: None },
        false => Response::Unknown { hint: None },
    }
}

/// Returns a key by which the group of a part is found.
fn a_key_of(part: &Commit) -> Option<Bytes> {
    let written = part.writes.first().map(|(key, _)| key);
    let read = || part.points.first().or(part.ranges.first().map(|range| &range.start));
    written.or_else(read).cloned()
}
