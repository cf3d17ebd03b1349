//! Clients: ordinary asynchronous code that the world runs one step at a time.
//!
//! ```text
//!   program                 client                       world
//!     │ db.read(keys).await    │ Call { to, bytes } ────────►│ network ─► node
//!     │                        │                             │
//!     │                        │ ◄──── Reply, or TimedOut ───│ network ◄─ node
//!     │ ◄── Ok(Snapshot)       │   (retries at another node, if that is safe)
//! ```
//!
//! Client connections lose and delay messages but do not duplicate them, like TCP. A request
//! without a response may have been executed, so reads are retried and commits are not; unless
//! nodes remember commit names. Then a commit is retried until its outcome is known. Now and then
//! it is sent once more after that, also with other writes, or a read is repeated at another node,
//! and both responses have to be the same.

mod ranges;
mod sent;

use std::cell::{Ref, RefCell};
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use env::SeededRandom;
use raft::LogIndex;

pub(crate) use self::sent::Sent;
use super::clock::{MS, SECOND, Time};
use super::node::NodeId;
use super::request::{ReplicaRequest, Reply, Request, Write};
use crate::history::Recorder;

/// Request timeouts of clients, in microseconds: from less than an election to several. Clients
/// with a short one reach a new leader early, while the others still wait for the old one.
const PATIENCES_MICROS: [u64; 3] = [600 * MS, 1500 * MS, 4 * SECOND];

/// Maximum number of attempts of an operation that certainly had no effect.
const TRIES_MAX: u32 = 30;

/// One in this many responses is compared with a second one.
const COMPARED: u64 = 8;

/// A key that no workload writes, behind all of theirs.
const STRAY: &str = "~stray";

/// Maximum number of clients. The remainder of a request's or name's number by it is the client.
pub(crate) const CLIENTS_MAX: u64 = 256;

/// The code of a client.
pub type Program = Pin<Box<dyn Future<Output = ()>>>;

/// The values of some keys at one timestamp.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// The timestamp. [`Client::commit`] needs it to detect conflicts.
    pub read_ts: u64,
    /// The values, in the order of the requested keys.
    pub values: Vec<Option<Bytes>>,
}

/// The reason why an operation has no result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// No effect: a key that was read has been written since.
    Conflict,
    /// No effect, after several attempts.
    NotDone,
    /// The commit took effect, or will, or never does.
    Unknown,
}

/// A client's connection to the cluster. Clones share it.
#[derive(Clone)]
pub struct Client {
    state: Rc<RefCell<State>>,
}

struct State {
    number: u64,
    now: Time,
    random: SeededRandom,
    recorder: Rc<Recorder>,
    nodes: Vec<NodeId>,
    /// The node for the next request.
    target: NodeId,
    /// Position in `nodes` of the last node that was picked without a hint.
    turn: usize,
    is_closing: bool,
    done: u64,
    /// The last name given to a commit, if nodes remember names.
    name: Option<u64>,
    /// The keys may be in several groups, whose leaders are at different nodes.
    has_splits: bool,
    /// The highest timestamp seen.
    seen_ts: u64,
    /// Its commits, in a world with watchers.
    sent: Option<Vec<Sent>>,
    ask: Option<Ask>,
    answer: Option<Answer>,
}

/// A request of a client to the world.
#[derive(Debug)]
pub(crate) enum Ask {
    Call { to: NodeId, bytes: Bytes },
    Sleep { micros: u64 },
}

/// The world's response to an [`Ask`].
#[derive(Debug)]
pub(crate) enum Answer {
    Reply(Bytes),
    TimedOut,
}

/// The methods for programs.
impl Client {
    /// Returns the number of the client, from 1.
    pub fn number(&self) -> u64 {
        self.state.borrow().number
    }

    /// Returns the time of the world, for measurements only.
    pub fn now(&self) -> Time {
        self.state.borrow().now
    }

    /// Returns a random number below `end`, which must not be zero, from the seed.
    pub fn random(&self, end: u64) -> u64 {
        self.state.borrow_mut().random.below(end)
    }

    /// Returns the recorder of the history, which is checked at the end.
    pub fn recorder(&self) -> Ref<'_, Recorder> {
        Ref::map(self.state.borrow(), |state| &*state.recorder)
    }

    /// Returns true once the world is calm and about to end. The program should then end, perhaps
    /// after a last read.
    pub fn is_closing(&self) -> bool {
        self.state.borrow().is_closing
    }

    /// Sleeps, in the time of the world.
    pub async fn sleep(&self, time: Duration) {
        let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        self.ask(Ask::Sleep { micros }).await;
    }

    /// Reads keys at one timestamp, which is not older than this call.
    ///
    /// # Errors
    /// [`Failure::NotDone`].
    pub async fn read(&self, keys: &[&str]) -> Result<Snapshot, Failure> {
        let keys: Vec<_> = keys.iter().map(|key| Bytes::copy_from_slice(key.as_bytes())).collect();
        if self.state.borrow().has_splits && keys.len() > 1 {
            return self.read_apart(keys).await;
        }
        match self.call(&Request::Read { keys: keys.clone() }, true).await {
            Ok(Reply::Values { read_ts, values }) => {
                self.saw(read_ts);
                let snapshot = Snapshot { read_ts, values };
                if self.compares() {
                    self.read_elsewhere(keys, &snapshot).await;
                }
                Ok(snapshot)
            }
            _ => Err(Failure::NotDone),
        }
    }

    /// Reads one key after the other, because each may be at another node: all at the timestamp of
    /// the first.
    async fn read_apart(&self, keys: Vec<Bytes>) -> Result<Snapshot, Failure> {
        let first = Request::Read { keys: vec![keys[0].clone()] };
        let Ok(Reply::Values { read_ts, mut values }) = self.call(&first, true).await else {
            return Err(Failure::NotDone);
        };
        self.saw(read_ts);
        for key in &keys[1..] {
            let request = ReplicaRequest::ReadAt { read_ts, keys: vec![key.clone()] };
            let mut bytes = Vec::with_capacity(64);
            request.encode(&mut bytes);
            match self.call_bytes(bytes.into(), true).await {
                Ok(Reply::Values { values: one, .. }) => values.extend(one),
                _ => return Err(Failure::NotDone),
            }
        }
        let snapshot = Snapshot { read_ts, values };
        if self.compares() {
            self.read_elsewhere(keys, &snapshot).await;
        }
        Ok(snapshot)
    }

    /// Returns true if nodes remember names, and this response is to be compared with a second one.
    fn compares(&self) -> bool {
        self.state.borrow().name.is_some() && self.random(COMPARED) == 0
    }

    fn saw(&self, ts: u64) {
        let state = &mut *self.state.borrow_mut();
        state.seen_ts = state.seen_ts.max(ts);
    }

    /// Repeats a read at a random node, and compares the values.
    async fn read_elsewhere(&self, keys: Vec<Bytes>, first: &Snapshot) {
        let to = {
            let state = &mut *self.state.borrow_mut();
            state.nodes[state.random.below(state.nodes.len() as u64) as usize]
        };
        let request = ReplicaRequest::ReadAt { read_ts: first.read_ts, keys };
        if let Reply::Values { values, .. } = self.ask_replica(to, &request).await {
            let read_ts = first.read_ts;
            assert_eq!(values, first.values, "n{to} has other values as of {read_ts}");
        }
    }

    async fn ask_replica(&self, to: NodeId, request: &ReplicaRequest) -> Reply {
        let mut bytes = Vec::with_capacity(64);
        request.encode(&mut bytes);
        match self.ask(Ask::Call { to, bytes: bytes.into() }).await {
            Answer::Reply(bytes) => Reply::decode(&bytes).unwrap_or(Reply::Unknown),
            Answer::TimedOut => Reply::Unknown,
        }
    }

    /// Writes, unless a key in `reads` was written after `read_ts`. Returns the commit timestamp.
    ///
    /// # Errors
    /// Any [`Failure`].
    pub async fn commit(
        &self,
        read_ts: u64,
        reads: &[&str],
        writes: &[(&str, Option<&[u8]>)],
    ) -> Result<u64, Failure> {
        let reads = reads.iter().map(|key| Bytes::copy_from_slice(key.as_bytes())).collect();
        self.noted(owned(writes), |writes| self.send_commit(read_ts, reads, writes)).await
    }

    async fn send_commit(
        &self,
        read_ts: u64,
        reads: Vec<Bytes>,
        writes: Vec<Write>,
    ) -> Result<u64, Failure> {
        if let Some((name, read_ts)) = self.next_name(read_ts) {
            let request =
                ReplicaRequest::Commit { name, is_repeated: false, read_ts, reads, writes };
            return self.commit_by_name(request).await;
        }
        match self.call(&Request::Commit { read_ts, reads, writes }, false).await? {
            Reply::Committed { commit_ts } => Ok(commit_ts),
            Reply::Conflict => Err(Failure::Conflict),
            _ => Err(Failure::Unknown),
        }
    }

    /// Returns a new commit name, and a read timestamp that the cluster has already reached.
    fn next_name(&self, read_ts: u64) -> Option<(u64, u64)> {
        let state = &mut *self.state.borrow_mut();
        let name = state.name.as_mut()?;
        *name += CLIENTS_MAX;
        let read_ts = if read_ts > 0 { read_ts } else { state.seen_ts };
        (read_ts > 0).then_some((*name, read_ts))
    }

    /// Retries a commit until its outcome is known.
    async fn commit_by_name(&self, mut request: ReplicaRequest) -> Result<u64, Failure> {
        let mut is_doubtful = false;
        for _ in 0..TRIES_MAX {
            let to = self.state.borrow().target;
            let next = match self.ask_replica(to, &request).await {
                Reply::Committed { commit_ts } => {
                    self.state.borrow_mut().done += 1;
                    self.saw(commit_ts);
                    if self.compares() {
                        self.ask_again(request, commit_ts).await;
                    }
                    return Ok(commit_ts);
                }
                Reply::Conflict => {
                    self.state.borrow_mut().done += 1;
                    return Err(Failure::Conflict);
                }
                Reply::NotLeader { leader } => leader,
                Reply::Busy => Some(to),
                Reply::Values { .. } | Reply::Unknown => {
                    is_doubtful = true;
                    request = self.after_doubt(request);
                    None
                }
            };
            self.look_elsewhere(next);
            let micros = 10 * MS + self.random(200 * MS);
            self.ask(Ask::Sleep { micros }).await;
        }
        Err(if is_doubtful { Failure::Unknown } else { Failure::NotDone })
    }

    /// Returns the next request after a lost response: the same commit again, or a query of its
    /// outcome.
    fn after_doubt(&self, request: ReplicaRequest) -> ReplicaRequest {
        match request {
            ReplicaRequest::Commit { name, read_ts, ref writes, .. }
            | ReplicaRequest::CommitScanned { name, read_ts, ref writes, .. }
                if self.random(2) == 0 =>
            {
                let key = writes.iter().map(|(key, _)| key).min().cloned();
                ReplicaRequest::SettleAt { name, read_ts, key: key.unwrap_or_default() }
            }
            other => other.repeated(),
        }
    }

    /// Repeats a commit that has taken effect: the timestamp has to be the same, and nothing more
    /// may be written.
    async fn ask_again(&self, request: ReplicaRequest, commit_ts: u64) {
        let (to, has_splits) = (self.state.borrow().target, self.state.borrow().has_splits);
        let other = with_other_writes(&request).filter(|_| has_splits);
        let is_other = other.is_some();
        match self.ask_replica(to, &other.unwrap_or(request).repeated()).await {
            Reply::Committed { commit_ts: again } => {
                assert_eq!(again, commit_ts, "a commit took place twice");
            }
            Reply::Conflict => panic!("a commit at {commit_ts} is said not to have taken place"),
            _ => {}
        }
        if is_other && let Ok(Snapshot { values, .. }) = self.read(&[STRAY]).await {
            assert_eq!(values, [None], "a second commit under a name was written in part");
        }
    }

    async fn call(&self, request: &Request, is_harmless: bool) -> Result<Reply, Failure> {
        let mut bytes = Vec::with_capacity(64);
        request.encode(&mut bytes);
        self.call_bytes(bytes.into(), is_harmless).await
    }

    async fn call_bytes(&self, bytes: Bytes, is_harmless: bool) -> Result<Reply, Failure> {
        for _ in 0..TRIES_MAX {
            let to = self.state.borrow().target;
            let reply = match self.ask(Ask::Call { to, bytes: bytes.clone() }).await {
                Answer::Reply(bytes) => Reply::decode(&bytes).unwrap_or(Reply::Unknown),
                Answer::TimedOut => Reply::Unknown,
            };
            let next = match reply {
                Reply::NotLeader { leader } => leader,
                Reply::Busy => Some(to),
                Reply::Unknown if is_harmless => None,
                Reply::Unknown => {
                    self.look_elsewhere(None);
                    return Err(Failure::Unknown);
                }
                Reply::Values { .. } | Reply::Committed { .. } | Reply::Conflict => {
                    self.state.borrow_mut().done += 1;
                    return Ok(reply);
                }
            };
            self.look_elsewhere(next);
            let micros = 10 * MS + self.random(200 * MS);
            self.ask(Ask::Sleep { micros }).await;
        }
        Err(Failure::NotDone)
    }

    fn look_elsewhere(&self, next: Option<NodeId>) {
        let state = &mut *self.state.borrow_mut();
        if let Some(next) = next.filter(|next| state.nodes.contains(next)) {
            state.target = next;
            return;
        }
        // Goes through all nodes in turn, regardless of hints. Picking at random could miss the
        // only node that can answer for a long time, and continuing from the last hint could
        // alternate forever between two removed nodes.
        state.turn += 1;
        state.target = state.nodes[state.turn % state.nodes.len()];
    }

    fn ask(&self, ask: Ask) -> Asked<'_> {
        self.state.borrow_mut().ask = Some(ask);
        Asked(&self.state)
    }
}

/// Returns another commit under the same name, for every other name: that of a program which has
/// forgotten its first one. The key with the record stays, and one at the end of all keys is new.
fn with_other_writes(request: &ReplicaRequest) -> Option<ReplicaRequest> {
    let &ReplicaRequest::Commit { name, read_ts, ref writes, .. } = request else { return None };
    let anchor = writes.iter().map(|(key, _)| key).min()?.clone();
    let writes = [anchor, STRAY.into()].map(|key| (key, Some(Bytes::from("stray")))).into();
    let other =
        ReplicaRequest::Commit { name, is_repeated: true, read_ts, reads: Vec::new(), writes };
    (name / CLIENTS_MAX).is_multiple_of(2).then_some(other)
}

fn owned(writes: &[(&str, Option<&[u8]>)]) -> Vec<Write> {
    let copy = Bytes::copy_from_slice;
    writes.iter().map(|(key, value)| (copy(key.as_bytes()), value.map(copy))).collect()
}

/// Waits for the response of the world.
struct Asked<'a>(&'a RefCell<State>);

impl Future for Asked<'_> {
    type Output = Answer;

    fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Answer> {
        // No waker is needed, because the world polls once the answer is there.
        self.0.borrow_mut().answer.take().map_or(Poll::Pending, Poll::Ready)
    }
}

/// A client and its program, as seen by the world.
pub(crate) struct Session {
    client: Client,
    /// The group that it sends its requests to.
    pub(crate) group: usize,
    program: Option<Program>,
    /// The number of the request, or of the sleep, that it waits for.
    pub(crate) waits_for: u64,
    pub(crate) asked_at: Time,
    /// The commit index when its request reached a node.
    pub(crate) committed: LogIndex,
    /// Its request timeout.
    pub(crate) patience_micros: u64,
}

impl Session {
    pub(crate) fn new(
        group: usize,
        number: u64,
        mut random: SeededRandom,
        recorder: Rc<Recorder>,
        nodes: Vec<NodeId>,
        program: impl FnOnce(Client) -> Program,
    ) -> Session {
        let target = nodes[number as usize % nodes.len()];
        let patience_micros = PATIENCES_MICROS[random.below(3) as usize];
        let state = State {
            number,
            now: Time(0),
            random,
            recorder,
            nodes,
            target,
            turn: number as usize,
            is_closing: false,
            done: 0,
            name: None,
            has_splits: false,
            seen_ts: 0,
            sent: None,
            ask: None,
            answer: None,
        };
        let client = Client { state: Rc::new(RefCell::new(state)) };
        let program = Some(program(client.clone()));
        Session {
            client,
            group,
            program,
            waits_for: 0,
            asked_at: Time(0),
            committed: LogIndex(0),
            patience_micros,
        }
    }

    /// Enables commit names for the client. `number` is its own, below [`CLIENTS_MAX`].
    pub(crate) fn give_names(&mut self, number: u64) {
        self.client.state.borrow_mut().name = Some(number);
    }

    /// Has the client read keys one by one, because they may be in several groups.
    pub(crate) fn expect_splits(&mut self) {
        self.client.state.borrow_mut().has_splits = true;
    }

    /// Runs the program until its next request; returns `None` if it has ended.
    pub(crate) fn resume(&mut self, now: Time, answer: Option<Answer>) -> Option<Ask> {
        let mut state = self.client.state.borrow_mut();
        (state.now, state.answer) = (now, answer);
        drop(state);
        let program = self.program.as_mut()?;
        if program.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready() {
            self.program = None;
            return None;
        }
        let ask = self.client.state.borrow_mut().ask.take();
        Some(ask.expect("a program of a world waits for nothing but its client"))
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.program.is_none()
    }

    /// Returns the number of operations answered.
    pub(crate) fn done(&self) -> u64 {
        self.client.state.borrow().done
    }

    pub(crate) fn close(&self) {
        self.client.state.borrow_mut().is_closing = true;
    }

    pub(crate) fn learn_of(&self, node: NodeId) {
        self.client.state.borrow_mut().nodes.push(node);
    }

    /// Removes a node that was given up. In a real cluster, the operator informs the clients.
    pub(crate) fn forget(&self, node: NodeId) {
        let state = &mut *self.client.state.borrow_mut();
        if state.nodes.len() > 1 {
            state.nodes.retain(|other| *other != node);
        }
    }
}
