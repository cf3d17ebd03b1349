//! A client with one transaction: it reads, locks, and commits exactly once.
//!
//! ```text
//!   commit ─► no answer ─► the same name again ─► refused ─► settle ─► committed, aborted,
//!               │                                              ▲       or expired: unknown
//!               '─► three times ───────────────────────────────'
//! ```
//!
//! A refusal speaks for its own attempt only. So after an attempt without an answer, the client
//! settles: it asks for the record, and has "aborted" written if there is none.

use super::keys::{KEYS, Key, Keys};
use super::message::{Address, Calls, Name, Out, Outcome, Part, Request, Response, Rows};
use super::mutant::Mutant;
use super::watch::Fact;
use super::{Choices, Ts};

/// Number of attempts under one name, before the client settles it.
const ATTEMPTS_MAX: u8 = 3;

/// Number of new names for a transaction that was given up, or whose name was too old.
const RENAMES_MAX: u8 = 2;

/// What a transaction does, in this order.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Plan {
    points: Keys,
    range: Keys,
    /// The keys for `get_for_update`.
    locks: Keys,
    writes: Keys,
    reads_at_followers: bool,
    /// It only reads, at a timestamp that it has got earlier.
    is_stale: bool,
    /// `--commit two-phase`.
    has_two_rounds: bool,
}

impl Plan {
    pub(super) fn choose(choices: &mut Choices) -> Plan {
        let mut some = |count_max: usize| {
            let count = 1 + choices.below(count_max);
            (0..count).fold(Keys::NONE, |keys, _| keys | Keys::one(choices.below(KEYS)))
        };
        let (points, locks, writes) = (some(2), some(2), some(3) | some(1));
        let start = choices.below(KEYS - 1);
        let range = Keys::range(start..KEYS.min(start + 2 + choices.below(3)));
        let plan = Plan {
            reads_at_followers: choices.chance(1, 3),
            has_two_rounds: choices.chance(1, 5),
            ..Plan::default()
        };
        match choices.below(8) {
            0..=2 => Plan { writes, ..plan },
            3 => Plan { points, writes, ..plan },
            4 => Plan { range, writes, ..plan },
            5 => Plan { locks, writes, ..plan },
            6 => Plan { points, locks, writes: locks, ..plan },
            _ => Plan { points, range, is_stale: choices.chance(1, 3), ..plan },
        }
    }

    fn reads(&self) -> Keys {
        self.points | self.range | self.locks
    }
}

#[derive(Debug)]
pub(super) struct Client {
    plan: Plan,
    step: Step,
    name: Name,
    read_ts: Ts,
    /// The keys that it has read so far, and those among them that it has locked.
    read: Keys,
    locked: Keys,
    /// Number of attempts under this name.
    attempts: u8,
    /// One of them may have happened without an answer.
    is_in_doubt: bool,
    calls: Calls,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Beginning,
    Reading,
    Locking(Key),
    Committing,
    /// If the record says "aborted", this refusal is final.
    Settling(Response),
    Done,
}

impl Client {
    /// `heard` is a timestamp that the client has heard at some time before it begins.
    pub(super) fn new(client: usize, plan: Plan, heard: Ts) -> Client {
        Client {
            plan,
            step: Step::Beginning,
            name: Name { start: heard, client, nonce: 0 },
            read_ts: heard,
            read: Keys::NONE,
            locked: Keys::NONE,
            attempts: 0,
            is_in_doubt: false,
            calls: Calls::default(),
        }
    }

    pub(super) fn is_done(&self) -> bool {
        matches!(self.step, Step::Done)
    }

    pub(super) fn begin(&mut self, shards: &[Keys], out: &mut Out) {
        let Plan { writes, is_stale, .. } = self.plan;
        out.facts.push(Fact::Began { client: self.name.client, writes, is_stale });
        if is_stale || self.plan.reads().is_empty() {
            return self.go_on(shards, out);
        }
        self.calls.call(Address::Oracle, Request::Time { at_least: 0 }, out);
    }

    pub(super) fn response(&mut self, id: u32, response: Response, shards: &[Keys], out: &mut Out) {
        if self.calls.end(id).is_none() {
            return;
        }
        match (self.step, response) {
            (Step::Beginning, Response::Time(ts)) => {
                (self.name.start, self.read_ts) = (ts, ts);
                self.go_on(shards, out);
            }
            (Step::Reading | Step::Locking(_), Response::Rows(rows)) => {
                self.take(rows, out);
                self.go_on(shards, out);
            }
            (Step::Committing | Step::Settling(_), Response::Ended(Outcome::Committed(ts))) => {
                if self.is_in_doubt {
                    out.count("commits learned after a lost answer");
                }
                out.facts.push(Fact::Acknowledged { name: self.name, ts });
                self.end(out);
            }
            (Step::Committing, Response::NotDone | Response::OtherShard) => {
                self.commit(shards, out)
            }
            (Step::Committing, Response::Unknown) => self.time_out(shards, out),
            (Step::Committing, refusal) if self.is_in_doubt && !out.is(Mutant::NeverSettles) => {
                self.settle(refusal, out);
            }
            (Step::Committing, refusal)
            | (Step::Settling(refusal), Response::Ended(Outcome::Aborted)) => {
                self.failed(refusal, shards, out);
            }
            (Step::Settling(_), _) => {
                out.count("outcomes that had expired");
                self.end(out);
            }
            // A read was too old, or a lock has met a conflict.
            _ => self.end(out),
        }
    }

    pub(super) fn time_out(&mut self, shards: &[Keys], out: &mut Out) {
        match self.step {
            Step::Committing => {
                self.is_in_doubt = true;
                self.commit(shards, out);
            }
            Step::Reading => {
                self.plan.reads_at_followers = false;
                self.go_on(shards, out);
            }
            _ => self.calls.repeat(out),
        }
    }

    fn take(&mut self, rows: Rows, out: &mut Out) {
        out.facts.push(Fact::Read { client: self.name.client, rows });
        (self.read, self.read_ts) = (self.read | rows.keys, rows.ts);
        if let Step::Locking(key) = self.step {
            self.locked = self.locked | Keys::one(key);
        }
    }

    /// Takes the next step of the plan. A range is read shard by shard.
    fn go_on(&mut self, shards: &[Keys], out: &mut Out) {
        let Plan { points, range, locks, writes, reads_at_followers, .. } = self.plan;
        let (keys, ts, client) = ((points | range) - self.read, self.read_ts, self.name.client);
        self.calls.forget();
        if !keys.is_empty() {
            self.step = Step::Reading;
            let replica = if reads_at_followers { Address::Follower } else { Address::Leader };
            self.calls.call(replica(keys.first()), Request::Read { keys, ts }, out);
        } else if let Some(key) = (locks - self.locked).iter().next() {
            self.step = Step::Locking(key);
            let lock = Request::Lock { client, key, reads: self.read, ts };
            self.calls.call(Address::Leader(key), lock, out);
        } else if writes.is_empty() {
            out.facts.push(Fact::Acknowledged { name: self.name, ts });
            self.end(out);
        } else {
            self.commit(shards, out);
        }
    }

    fn commit(&mut self, shards: &[Keys], out: &mut Out) {
        if self.attempts == ATTEMPTS_MAX {
            return self.settle(Response::Ended(Outcome::Aborted), out);
        }
        let Plan { points, range, locks, writes, has_two_rounds, .. } = self.plan;
        let whole = Part {
            name: self.name,
            anchor: writes.first(),
            read_ts: (!self.read.is_empty()).then_some(self.read_ts),
            points: if out.is(Mutant::TrustsLocks) { points } else { points | locks },
            range,
            writes,
            others: Keys::NONE,
            is_at_once: false,
        };
        let is_first = self.attempts == 0 && !has_two_rounds;
        (self.step, self.attempts) = (Step::Committing, self.attempts + 1);
        self.calls.forget();
        if shards.iter().any(|keys| keys.covers(whole.keys())) {
            let commit = Request::Commit { part: whole, after: 0 };
            self.calls.call(Address::Leader(whole.anchor), commit, out);
        } else {
            self.calls.call(Address::Node, Request::Drive { whole, is_first }, out);
        }
    }

    fn settle(&mut self, refusal: Response, out: &mut Out) {
        out.count("names settled by their client");
        self.step = Step::Settling(refusal);
        self.calls.forget();
        let anchor = self.plan.writes.first();
        self.calls.call(Address::Leader(anchor), Request::Settle { name: self.name }, out);
    }

    /// Handles a final refusal. Unless it is a conflict, the same commit is sent under a new name.
    fn failed(&mut self, refusal: Response, shards: &[Keys], out: &mut Out) {
        out.facts.push(Fact::Failed { name: self.name });
        match refusal {
            _ if self.name.nonce == RENAMES_MAX => return self.end(out),
            Response::TooOld { oldest } => self.name.start = self.name.start.max(oldest),
            Response::Ended(_) if self.locked.is_empty() => self.plan.has_two_rounds = true,
            _ => return self.end(out),
        }
        out.count("new names");
        (self.name.nonce, self.attempts, self.is_in_doubt) = (self.name.nonce + 1, 0, false);
        self.commit(shards, out);
    }

    fn end(&mut self, out: &mut Out) {
        for key in self.plan.locks.iter() {
            out.send(Address::Leader(key), Request::Unlock { client: self.name.client });
        }
        self.crash();
    }

    pub(super) fn crash(&mut self) {
        self.step = Step::Done;
        self.calls.forget();
    }
}
