//! What the actors send to each other. The names are those of `cluster::Request`.
//!
//! The network loses and delays messages, and does not duplicate them. Senders repeat their
//! requests ([`Calls`]), so a sender knows whether a request may have arrived twice.

use super::Ts;
use super::keys::{KEYS, Key, Keys};
use super::mutant::Mutant;
use super::watch::Fact;

/// The name under which a transaction commits at most once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name {
    /// A timestamp from before the first attempt. The record expires when the watermark passes it.
    pub(super) start: Ts,
    pub(super) client: usize,
    /// Counts the names of the client's transaction.
    pub(super) nonce: u8,
}

/// How a transaction has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Committed(Ts),
    Aborted,
}

/// A transaction, or what it has read and writes in one shard.
#[derive(Clone, Copy, Debug)]
pub(super) struct Part {
    pub(super) name: Name,
    /// The key beside which the outcome is recorded: the first one that is written.
    pub(super) anchor: Key,
    /// `None` if the transaction is blind: it has read nothing, in any shard.
    pub(super) read_ts: Option<Ts>,
    pub(super) points: Keys,
    pub(super) range: Keys,
    pub(super) writes: Keys,
    /// In the part with the record: a key of each other part.
    pub(super) others: Keys,
    /// The transaction commits as soon as all its parts are promised like this.
    pub(super) is_at_once: bool,
}

impl Part {
    pub(super) fn keys(&self) -> Keys {
        self.points | self.range | self.writes
    }

    pub(super) fn has_record(&self) -> bool {
        self.writes.has(self.anchor)
    }

    /// Returns the part for a shard with these keys.
    pub(super) fn within(&self, keys: Keys) -> Part {
        let Part { points, range, writes, .. } = *self;
        Part { points: points & keys, range: range & keys, writes: writes & keys, ..*self }
    }
}

/// The rows that a read has found. A value is the timestamp of its version; 0 means no row.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rows {
    pub(super) keys: Keys,
    pub(super) ts: Ts,
    pub(super) versions: [Ts; KEYS],
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Request {
    /// To the oracle: the time, which has to reach `at_least` first.
    Time { at_least: Ts },
    /// To any node: commit a transaction in several shards.
    Drive { whole: Part, is_first: bool },
    /// Read those of the keys that the shard has.
    Read { keys: Keys, ts: Ts },
    /// From a follower: with which entry are the rows at `ts` complete?
    Close { ts: Ts },
    /// `get_for_update`, by a transaction that has read `reads` at `ts`.
    Lock { client: usize, key: Key, reads: Keys, ts: Ts },
    /// Release the locks of a client.
    Unlock { client: usize },
    /// Commit the part with the record, later than `after`. All other parts are promised.
    Commit { part: Part, after: Ts },
    /// Check a part, and keep it able to commit until its end.
    Promise(Part),
    /// Is the part with this key promised? If not, refuse it for good.
    Confirm { name: Name, key: Key },
    /// End the promise with the record, if it is still there.
    Decide { name: Name, outcome: Outcome },
    /// End another promise, as the record says.
    End { name: Name, outcome: Outcome },
    /// Return the record. If there is none, write "aborted".
    Settle { name: Name },
    /// All parts have ended, so the record may expire.
    Finished { name: Name },
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Response {
    Time(Ts),
    Rows(Rows),
    Closed {
        index: usize,
        ts: Ts,
    },
    Promised {
        since: Ts,
    },
    Ended(Outcome),
    Done,
    Conflict,
    /// The timestamp or the name is below the watermark.
    TooOld {
        oldest: Ts,
    },
    /// The shard was split, and lacks some of the keys.
    OtherShard,
    /// From a driver: this attempt has not committed, and will not.
    NotDone,
    /// From a driver: this attempt may have committed, or may do so yet.
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Address {
    Oracle,
    /// Any node. It makes a driver for the request.
    Node,
    /// The leader of the shard that has the key when the message arrives.
    Leader(Key),
    /// A follower of that shard.
    Follower(Key),
    Client(usize),
    Driver(usize),
    Recovery(usize),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Body {
    Request(Request),
    Response(Response),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Message {
    pub(super) from: Address,
    pub(super) to: Address,
    /// The number of the call, in the request and in its response.
    pub(super) id: u32,
    pub(super) body: Body,
}

/// Where the response to a request goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Caller(pub(super) Address, pub(super) u32);

/// The outputs of an actor's step, and the bug that is planted in this run.
#[derive(Debug)]
pub(super) struct Out {
    /// The actor that takes the step.
    pub(super) me: Address,
    pub(super) mutant: Option<Mutant>,
    pub(super) messages: Vec<Message>,
    pub(super) facts: Vec<Fact>,
    /// Numbers the calls of all actors.
    pub(super) last_id: u32,
}

impl Out {
    pub(super) fn is(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    /// Sends a request once. Returns the number of the call.
    pub(super) fn send(&mut self, to: Address, request: Request) -> u32 {
        self.last_id += 1;
        self.push(to, self.last_id, Body::Request(request));
        self.last_id
    }

    pub(super) fn reply(&mut self, Caller(to, id): Caller, response: Response) {
        self.push(to, id, Body::Response(response));
    }

    /// Counts an event for the tally.
    pub(super) fn count(&mut self, event: &'static str) {
        self.facts.push(Fact::Event(event));
    }

    fn push(&mut self, to: Address, id: u32, body: Body) {
        self.messages.push(Message { from: self.me, to, id, body });
    }
}

/// The requests of an actor that have no response yet.
#[derive(Debug, Default)]
pub(super) struct Calls(Vec<Call>);

#[derive(Debug)]
pub(super) struct Call {
    id: u32,
    to: Address,
    request: Request,
    /// The request may have arrived twice.
    pub(super) is_repeated: bool,
}

impl Calls {
    pub(super) fn call(&mut self, to: Address, request: Request, out: &mut Out) {
        self.0.push(Call { id: out.send(to, request), to, request, is_repeated: false });
    }

    pub(super) fn repeat(&mut self, out: &mut Out) {
        for call in &mut self.0 {
            call.is_repeated = true;
            out.push(call.to, call.id, Body::Request(call.request));
        }
    }

    /// Ends the call that a response belongs to; `None` if it has ended already.
    pub(super) fn end(&mut self, id: u32) -> Option<Call> {
        let at = self.0.iter().position(|call| call.id == id)?;
        Some(self.0.remove(at))
    }

    pub(super) fn forget(&mut self) {
        self.0.clear();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
