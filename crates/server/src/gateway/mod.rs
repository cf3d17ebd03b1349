//! Calls to a database that is split into shards.
//!
//! ```text
//!   a call ──► the shard of its keys ──► led here ──► Service of the shard
//!                 │                      led by another node ──► the same call, there
//!                 └─ several ──► reads: a part for each shard, all at one timestamp
//!                                a commit: its parts, driven by the nodes (`several`)
//! ```
//!
//! A node knows from its own replicas, and from what others announce, where a key is and who leads
//! there. That may be outdated. So each call names its shard and the epoch, and only the leader of
//! exactly that shard answers it, or a read a complete copy of the shard ([`own_copy`]).
//!
//! # Invariants
//! * A shard is read at a timestamp only once it is sure that the state at that timestamp will
//!   never change: its leader has seen to that ([`Led::reach`]), or has applied a later commit.
//! * What is read at a timestamp does not depend any more on how transactions end that write in
//!   several shards ([`Led::settle`]).
//! * A call is forwarded once: a node that cannot answer a forwarded call refuses it, and the
//!   client repeats it.

mod asked;
mod calls;
mod checks;
mod copy;
mod dating;
mod execute;
mod feeds;
mod held;
mod keeping;
mod lifetimes;
mod locks;
mod lost;
mod map;
mod merged;
mod names;
mod one;
mod own_copy;
mod rows;
mod several;
mod waits;

use std::error::Error as _;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::vec::IntoIter;

use base::{KeyspaceId, Timestamp};
use futures_util::future::join_all;
use futures_util::stream::{self, Buffered, Iter};
use futures_util::{FutureExt, StreamExt};
use holm::Error;
use http::header::{AUTHORIZATION, CONTENT_LENGTH};
use node::{Node, NodeId};
use protocol::error::{from_status, in_shard, kind_of, to_status};
use protocol::v1;
use protocol::v1::error::Kind;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Extensions, Request, Response, Status};

use self::asked::{Asked, Moment};
pub(crate) use self::copy::{Copying, copy_to};
pub(crate) use self::feeds::NodeFeeds;
pub(crate) use self::lifetimes::Ending;
pub(crate) use self::locks::Lockers;
pub(crate) use self::lost::Gaps;
use self::map::Map;
pub(crate) use self::map::{At, Shard};
pub(crate) use self::names::Names;
pub(crate) use self::own_copy::{OpenCopy, OwnCopy};
use crate::host::Host;
use crate::identity::{Asks, Caller};
use crate::observe::Operation;
use crate::route::{HANDED_ON, Leader, no_leader};
use crate::service::{Answered, Place, Service, going_down, moved};

/// Number of shards that one call asks at once. Each may have to be woken, or need one of the
/// threads of a node that wait for the disk.
const ASKED_AT_ONCE: usize = 64;

/// Time after which a call for all nodes is answered without one of them. The last leader of a
/// shard that has lost its majority counts as its leader for as long as that lasts.
const SILENT_AFTER: Duration = Duration::from_millis(250);

/// Time after which the call to that node is given up.
const UNAWAITED_TIME: Duration = Duration::from_secs(5);

/// The shards of the database as this node sees them, and the way to each. Made anew with each
/// change; clones are handles to the same.
#[derive(Clone)]
pub(crate) struct Gateway {
    node: Arc<Node>,
    pub(crate) host: Arc<Host>,
    map: Arc<Map>,
    names: Arc<Names>,
    lockers: Arc<Lockers>,
    /// The first split. Transactions that began later have the records of their outcomes beside a
    /// key, if their clients name one; all others in the first shard.
    split_at: Timestamp,
}

/// A shard that this node leads.
pub(crate) struct Led {
    pub(crate) service: Arc<Service>,
    shard: Arc<transaction::Shard>,
    place: Place,
    /// Reads at or below this timestamp give what they will always give.
    sure: AtomicU64,
}

/// What one shard gets of a message in [`Gateway::ask_any`].
enum Share<M> {
    Whole,
    Part(M),
}

/// What comes with a message: the headers of the call, and the data of its connection.
#[derive(Clone)]
struct Head {
    metadata: MetadataMap,
    connection: Extensions,
    /// The caller, whose rights were checked.
    caller: Caller,
}

/// For calls that the node makes by itself.
impl Default for Head {
    fn default() -> Head {
        let mut connection = Extensions::default();
        connection.insert(Caller::Node);
        Head { metadata: MetadataMap::default(), connection, caller: Caller::Node }
    }
}

impl Head {
    /// Returns true if another node has forwarded the call.
    fn was_forwarded(&self) -> bool {
        self.metadata.contains_key(HANDED_ON)
    }

    fn with<M>(&self, message: M) -> Request<M> {
        Request::from_parts(self.metadata.clone(), self.connection.clone(), message)
    }

    fn forwarding<M>(&self, message: M) -> Request<M> {
        let mut request =
            Request::from_parts(self.metadata.clone(), Extensions::default(), message);
        let metadata = request.metadata_mut();
        metadata.insert(HANDED_ON, MetadataValue::from_static("1"));
        // This node vouches for the caller.
        metadata.remove(AUTHORIZATION.as_str());
        // It is of the client's message.
        metadata.remove(CONTENT_LENGTH.as_str());
        request
    }
}

impl Led {
    pub(crate) fn new(service: Arc<Service>, shard: Arc<transaction::Shard>, place: Place) -> Led {
        Led { service, shard, place, sure: AtomicU64::new(0) }
    }

    /// Returns the newest timestamp of which this node was sure while it led.
    pub(crate) fn sure(&self) -> Timestamp {
        Timestamp::from_raw(self.sure.load(Ordering::Relaxed))
    }

    /// Waits until it is decided what a request reads at a timestamp.
    async fn settle(&self, message: &impl Asked, ts: Timestamp) -> Answered<()> {
        if !self.shard.has_promises() {
            return Ok(());
        }
        let id_of = |name: &str| self.service.db.id_of(name).map(KeyspaceId);
        let ranges = message.reads(&id_of);
        let settled = poll_fn(|cx| self.shard.poll_settled(&ranges, ts, cx)).await;
        settled.map_err(|_| moved())
    }

    /// Makes sure that everything acknowledged before, on any shard, is at or below a timestamp
    /// that can be read here; returns that timestamp.
    async fn reach_newest(&self, node: &Node) -> Answered<Timestamp> {
        let (tell, told) = oneshot::channel();
        // The caller may have stopped waiting.
        node.newest(self.place.shard, &self.shard, move |ts| _ = tell.send(ts));
        let Some(newest) = told.await.ok().flatten() else {
            return Err(no_leader("this node does not lead the shard any more".into()));
        };
        self.note_sure(newest);
        Ok(newest)
    }

    fn note_sure(&self, ts: Timestamp) {
        self.service.db.learn_time(ts);
        self.sure.fetch_max(ts.raw(), Ordering::Relaxed);
    }

    /// Makes sure that later commits here get later timestamps than everything acknowledged before,
    /// on any shard.
    async fn pass_newest(&self, node: &Node) -> Answered<()> {
        let (tell, told) = oneshot::channel();
        node.pass_newest(&self.shard, move |ts| _ = tell.send(ts));
        match told.await.ok().flatten() {
            Some(newest) => self.service.db.learn_time(newest),
            None => _ = self.reach_newest(node).await?,
        }
        match self.service.db.has_moved() {
            // Nothing was written, so the client need not ask for an outcome.
            true => Err(no_leader("this node does not lead the shard any more".into())),
            false => Ok(()),
        }
    }

    /// Makes sure that a timestamp can be read here.
    async fn reach(&self, ts: Timestamp, node: &Node) -> Answered<()> {
        if ts.raw() <= self.sure.load(Ordering::Relaxed) {
            return Ok(());
        }
        if let Some(sure) = node.reach_at_once(&self.shard, ts) {
            self.note_sure(sure);
            return Ok(());
        }
        // The timestamp may come from another shard. All that were issued are at or below this.
        let newest = self.reach_newest(node).await?;
        match ts <= newest {
            true => Ok(()),
            false => Err(to_status(&Error::InTheFuture { asked: ts, newest })),
        }
    }
}

/// Returns the answers of many shards in their order, and asks only some of them at once.
fn in_turns<F: Future>(asked: impl Iterator<Item = F>) -> Buffered<Iter<IntoIter<F>>> {
    // With the closures of the iterator in it, the compiler could not tell that a caller is `Send`.
    let asked: Vec<_> = asked.collect();
    stream::iter(asked).buffered(ASKED_AT_ONCE)
}

/// Has another node answer a call; `None` if it takes long. The call then goes on for a while.
async fn unless_silent<M: Asked>(
    leader: Arc<Leader>,
    head: Head,
    message: M,
) -> Option<Answered<Response<M::Answer>>> {
    let asked = tokio::spawn(async move {
        let answer = timeout(UNAWAITED_TIME, M::there(&leader, &head, message)).await.ok()?;
        Some(answer.map_err(|status| leader.explain(&status)))
    });
    timeout(SILENT_AFTER, asked).await.ok()?.ok()?
}

/// Returns true if a shard has got a call, and does not take it.
fn is_refusal(status: &Status) -> bool {
    matches!(kind_of(status), Some(Kind::Invalid(_) | Kind::Busy(_)))
}

/// Returns the refusal of a call for a shard without a leader.
fn not_led(shard: u64) -> Status {
    no_leader(format!("no node leads shard {shard} now: ask again, and see `holm cluster`"))
}

/// Says in a refusal which shard has a conflict, too much to do, or no space.
fn named(status: Status, place: Place, node: NodeId) -> Status {
    let at = format!("shard {} at node {node}", place.shard);
    let named = match from_status(&status, "") {
        Error::Busy { what, retry_after } => {
            Error::Busy { what: format!("{at}: {what}"), retry_after }
        }
        Error::MemoryFull { used, budget, cause } => {
            Error::MemoryFull { used, budget, cause: format!("{at}: {cause}") }
        }
        _ => return in_shard(status, place.shard),
    };
    to_status(&named)
}

impl Gateway {
    pub(crate) fn new(
        node: Arc<Node>,
        host: Arc<Host>,
        shards: Vec<Shard>,
        (names, lockers): (Arc<Names>, Arc<Lockers>),
        split_at: Timestamp,
    ) -> Gateway {
        let map = Arc::new(Map::new(shards));
        host.gaps.follow(|| map.gaps());
        Gateway { node, host, map, names, lockers, split_at }
    }

    /// Checks the caller's rights for everything that a call touches, before anything happens. The
    /// shards need not do so again.
    fn enter<M: Asks>(&self, operation: Operation, request: Request<M>) -> Answered<(Head, M)> {
        let (metadata, mut connection, message) = request.into_parts();
        let users = &self.host.users;
        let caller = users.admit(operation, metadata.as_ref(), &connection, &message);
        let first_leader = || Some(self.map.first().ok()?.way()?.address());
        // Its refusal may be out of date, too. A client greets before it learns of other nodes.
        let known = caller.as_ref().unwrap_or(&Caller::Unknown);
        let is_current = match operation {
            Operation::Hello => Ok(()),
            _ => users.check_are_current(known, first_leader),
        };
        let caller = is_current.and(caller);
        let caller = caller.inspect_err(|status| self.host.tell_refused(operation, status))?;
        connection.insert(Caller::Node);
        Ok((Head { metadata, connection, caller }, message))
    }

    /// Returns the shards in the order of their keys.
    pub(crate) fn shards(&self) -> &[Shard] {
        self.map.shards()
    }

    /// Returns the shard that has an engine key.
    pub(crate) fn find(&self, key: &[u8]) -> Answered<&Shard> {
        Ok(&self.shards()[self.map.find(key)?])
    }

    /// Returns the shard with a number.
    pub(crate) fn numbered(&self, shard: u64) -> Option<&Shard> {
        Some(&self.shards()[self.map.position(shard)?])
    }

    /// Returns the shard with a number, if there is one; all shards for 0.
    fn named(&self, shard: u64) -> &[Shard] {
        match shard {
            0 => self.shards(),
            _ => self.numbered(shard).map_or(&[], std::slice::from_ref),
        }
    }

    /// Returns the services of the shards that this node leads.
    pub(crate) fn services(&self) -> impl Iterator<Item = Arc<Service>> {
        self.shards().iter().filter_map(|shard| match &shard.at {
            At::Here(led) => Some(led.service.clone()),
            _ => None,
        })
    }

    /// Returns the other nodes that lead shards.
    pub(crate) fn other_leaders(&self) -> Vec<Arc<Leader>> {
        self.map.other_leaders().to_vec()
    }

    /// Returns the other node at an address, if it leads a shard.
    pub(crate) fn leader_at(&self, address: &str) -> Option<&Arc<Leader>> {
        self.map.other_leaders().iter().find(|leader| leader.address() == address)
    }

    /// Returns false if one of those nodes does not answer this one, or the first shard has none.
    pub(crate) fn reaches_all(&self) -> bool {
        self.map.first().is_ok_and(|first| !matches!(first.at, At::Nowhere))
            && !self.map.other_leaders().iter().any(|leader| leader.is_lost())
    }

    /// Waits for the answer of another node, until that leads no shard any more.
    async fn await_leader<A>(
        &self,
        leader: &Arc<Leader>,
        answer: impl Future<Output = Answered<A>>,
    ) -> Answered<A> {
        let leads = |at: &str| self.host.gateway().is_none_or(|now| now.leader_at(at).is_some());
        leader.while_leading(leads, answer).await?
    }

    /// Has a shard answer a call, here or at the node that leads it.
    async fn ask<M: Asked>(
        &self,
        shard: &Shard,
        head: &Head,
        mut message: M,
    ) -> Answered<Response<M::Answer>> {
        if let Some(route) = message.route()
            && route.as_ref().is_none_or(|route| route.shard == 0)
        {
            let Place { shard, epoch } = shard.place;
            *route = Some(v1::Route { shard, epoch });
        }
        if let Moment::At(ts) = message.moment()
            && !M::NEEDS_LEADER
            && !head.was_forwarded()
            && let Some(answer) = self.read_here(shard, head, &message, ts).await
        {
            return Ok(answer);
        }
        // What a shard answers is counted there.
        let unanswered = |status: Status| {
            let operation = Operation::ALL.iter().find(|it| it.name() == M::METHOD);
            operation.inspect(|operation| self.host.tell_refused(**operation, &status));
            status
        };
        match &shard.at {
            At::Here(led) => self.answer(led, head, message).await,
            At::There(leader) if !head.was_forwarded() => {
                self.map.check_way(shard).map_err(unanswered)?;
                let asked = M::there(leader, head, message);
                let answered = self.await_leader(leader, async { Ok(asked.await) }).await;
                let mut answer = answered.map_err(unanswered)?.map_err(|status| {
                    let said = leader.explain_for(shard.place, &status);
                    if status.source().is_some() { unanswered(said) } else { said }
                })?;
                shard.tell_leader(&mut answer);
                Ok(answer.map(|answer| M::pass_on(answer, self, leader, shard.place)))
            }
            At::There(_) => {
                Err(unanswered(no_leader("another node leads the shard now: ask again".into())))
            }
            At::Nowhere => {
                // The node that has forwarded a call may have no broken link.
                let has_broken_link = || !head.was_forwarded() && self.node.has_broken_link();
                self.map.check_is_led(shard, has_broken_link).map_err(unanswered)?;
                Err(unanswered(not_led(shard.place.shard)))
            }
        }
    }

    /// Refuses a commit in several shards if this node cannot reach the leader of one.
    fn check_ways(&self, shards: &[&Shard]) -> Answered<()> {
        self.map.check_ways(shards)?;
        shards.iter().try_for_each(|it| self.map.check_is_led(it, || self.node.has_broken_link()))
    }

    /// Answers a call to a shard that this node leads.
    async fn answer<M: Asked>(
        &self,
        led: &Led,
        head: &Head,
        mut message: M,
    ) -> Answered<Response<M::Answer>> {
        for name in message.keyspaces() {
            let known = led.service.db.id_of(name);
            if known.is_none() || self.names.were_forgotten() {
                let id = self.keyspace(name).await?;
                if known != Some(id.0) {
                    led.service.db.learn_keyspace(name, id.0);
                }
            }
        }
        match message.moment() {
            Moment::Any => {}
            Moment::Past(ts) if ts <= led.sure() => {}
            Moment::Past(_) => _ = led.reach_newest(&self.node).await?,
            Moment::Later => led.pass_newest(&self.node).await?,
            Moment::At(ts) => {
                led.reach(ts, &self.node).await?;
                led.settle(&message, ts).await?;
            }
            Moment::Newest => {
                let newest = led.reach_newest(&self.node).await?;
                // The service only sees a read at a timestamp, which it answers until it stops.
                if message.read_at(newest) && self.host.health.is_draining() {
                    return Err(going_down());
                }
                led.settle(&message, newest).await?;
            }
        }
        let answered = M::here(&led.service, head.with(message)).await;
        answered.map_err(|status| named(status, led.place, self.node.id()))
    }

    /// Has the first shard answer a call that is about no key.
    async fn ask_first<M: Asked>(&self, head: &Head, message: M) -> Answered<Response<M::Answer>> {
        self.ask(self.map.first()?, head, message).await
    }

    /// Has all shards answer a call, or the one that the call names.
    async fn ask_all<M: Asked>(
        &self,
        head: &Head,
        mut message: M,
    ) -> impl Iterator<Item = Answered<M::Answer>> {
        let named = message.route().and_then(|route| route.as_ref()).map_or(0, |it| it.shard);
        let asked = self.named(named).iter().map(|shard| self.ask(shard, head, message.clone()));
        let answers: Vec<_> = in_turns(asked).collect().await;
        answers.into_iter().map(|answer| answer.map(Response::into_inner))
    }

    /// As [`Gateway::ask_all`], for a call that does not need all of them: a shard without a leader
    /// must not hold up the others. Each node gets it once, and gives each shard that it leads what
    /// `share_of` returns. The answers of those come with the numbers of their shards. Without any
    /// answer, a shard without a leader makes it fail, unless it `skips_unled`. A refusal of the
    /// request itself, or for lack of room, always does.
    async fn ask_any<M: Asked>(
        &self,
        head: &Head,
        mut message: M,
        skips_unled: bool,
        mut share_of: impl FnMut(&Led) -> Option<Share<M>>,
    ) -> Answered<Vec<(Option<u64>, M::Answer)>> {
        // Earlier programs send a call for each shard.
        let named = message.route().and_then(|route| route.as_ref()).map_or(0, |it| it.shard);
        let (mut has_unled, mut asked) = (skips_unled, Vec::new());
        for shard in self.named(named) {
            let part = match &shard.at {
                _ if named != 0 => Some(Share::Whole),
                At::Here(led) => share_of(led),
                At::There(_) => None,
                // All of these fail alike, so only the first is asked.
                At::Nowhere => (!std::mem::replace(&mut has_unled, true)).then_some(Share::Whole),
            };
            let part = match part {
                Some(Share::Whole) => message.clone(),
                Some(Share::Part(part)) => part,
                None => continue,
            };
            let number = Some(shard.place.shard);
            asked.push(self.ask(shard, head, part).map(move |answer| (number, answer)));
        }
        let here = join_all(asked);
        let is_for_all = named == 0 && !head.was_forwarded();
        let others = if is_for_all { self.other_leaders() } else { Vec::new() };
        let there = others.into_iter().map(|it| unless_silent(it, head.clone(), message.clone()));
        let there = join_all(there);
        let (here, there) = tokio::join!(here, there);
        let (mut answers, mut failed) = (Vec::new(), None);
        let there = there.into_iter().flatten().map(|answer| (None, answer));
        for (shard, answer) in here.into_iter().chain(there) {
            match answer {
                Ok(answer) => answers.push((shard, answer.into_inner())),
                Err(status) if is_refusal(&status) => return Err(status),
                Err(status) => failed = Some(status),
            }
        }
        match failed {
            Some(status) if answers.is_empty() => Err(status),
            _ => Ok(answers),
        }
    }

    /// Returns a timestamp at which everything is visible that was acknowledged before, on any
    /// shard.
    async fn now(&self, head: &Head) -> Answered<Timestamp> {
        let (tell, told) = oneshot::channel();
        // The caller may have stopped waiting.
        self.node.time(move |ts| _ = tell.send(ts));
        if let Ok(Some(ts)) = told.await {
            return Ok(ts);
        }
        let begun = self.ask_first(head, v1::BeginRequest::default()).await?;
        Ok(Timestamp::from_raw(begun.into_inner().read_ts))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Calls of `curl` broke the stream to the shard's leader.
    #[test]
    fn a_call_is_forwarded_without_the_length_of_another_message() {
        let mut head = Head::default();
        for name in ["content-length", "grpc-timeout"] {
            head.metadata.insert(name, MetadataValue::from_static("5"));
        }
        let forwarded = head.forwarding(());
        assert!(!forwarded.metadata().contains_key("content-length"));
        assert!(forwarded.metadata().contains_key("grpc-timeout"));
    }

    #[test]
    fn a_refusal_says_which_shard_is_full_or_slow() {
        let place = Place { shard: 7, epoch: 1 };
        let said = |error: Error| {
            let status = named(to_status(&error), place, NodeId(3));
            from_status(&status, "").to_string()
        };
        let busy = Error::Busy { what: "200 calls".into(), retry_after: Duration::from_millis(9) };
        assert!(said(busy).contains("(shard 7 at node 3: 200 calls)"));
        let cause = "no space left on device".to_string();
        let full = said(Error::MemoryFull { used: 9, budget: 9, cause });
        assert!(full.contains("(shard 7 at node 3: no space left on device)"), "{full}");
        let other = Error::Finished;
        assert_eq!(said(other.clone()), from_status(&to_status(&other), "").to_string());
    }
}
