//! The calls that a shard answers, at this node or at another.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use base::{KeyRange, KeyspaceId, Timestamp};
use futures_util::StreamExt;
use futures_util::stream::{BoxStream, once};
use protocol::lifetimes::{LIFETIMES, is_blocked_name, read_keyspace};
use protocol::local::until_deposed;
use protocol::v1::database_server::Database;
use protocol::v1::*;
use tonic::{Request, Response};

use super::own_copy::Reading;
use super::{Gateway, Head};
use crate::route::Leader;
use crate::service::{Answered, Place, Service, is_blind, key_range};

/// A scan of so many rows is not worth a question for a copy.
const FEW_ROWS: u64 = 100;

pub(super) type Later<'s, T> = Pin<Box<dyn Future<Output = T> + Send + 's>>;

/// An answer of many messages.
pub(super) type Messages<M> = BoxStream<'static, Answered<M>>;

/// Turns a connection that breaks between two messages into an error of the protocol.
fn explained<M: 'static>(all: Messages<M>, from: Arc<Leader>, place: Place) -> Messages<M> {
    all.map(move |next| next.map_err(|status| from.explain_for(place, &status))).boxed()
}

/// How far a shard has to be before it answers.
pub(super) enum Moment {
    /// It does not matter.
    Any,
    /// Everything acknowledged before, on any shard, is in its past.
    Newest,
    /// As `Newest`, for a commit that has read nothing: it finds out itself whether the shard still
    /// has the same leader, so no majority has to be asked for that.
    Later,
    /// As `Newest`, unless this timestamp can be read already: then an idle shard is not woken.
    Past(Timestamp),
    /// A timestamp can be read.
    At(Timestamp),
}

/// A request that one shard answers.
pub(super) trait Asked: Clone + Send + Sync + 'static {
    type Answer: Send + 'static;

    /// The name of its operation in metrics.
    const METHOD: &str;

    /// True if no copy may answer it, however old its timestamp is, as when it leaves state behind.
    const NEEDS_LEADER: bool = false;

    /// Prepares the answer of another node for the caller.
    fn pass_on(answer: Self::Answer, _: &Gateway, _: &Arc<Leader>, _: Place) -> Self::Answer {
        answer
    }

    /// Returns its field for the shard, if it has one.
    fn route(&mut self) -> Option<&mut Option<Route>>;

    /// Returns the keyspaces that it names.
    fn keyspaces(&self) -> Vec<&str> {
        Vec::new()
    }

    fn moment(&self) -> Moment;

    /// Returns the engine's keys that it reads at its timestamp.
    fn reads(&self, _id_of: &dyn Fn(&str) -> Option<KeyspaceId>) -> Vec<KeyRange> {
        Vec::new()
    }

    /// Has a read of the newest state read at this timestamp; returns false if it is no such read.
    fn read_at(&mut self, _newest: Timestamp) -> bool {
        false
    }

    /// Returns the timestamp whose changes it asks for, if it does.
    fn since(&self) -> Option<u64> {
        None
    }

    /// Returns true if the answer may be larger than what it costs to find a copy for it.
    fn is_large(&self) -> bool {
        false
    }

    /// Ends an answer of many messages with the copy that they are read from.
    fn while_whole(answer: Self::Answer, _reading: Reading) -> Self::Answer {
        answer
    }

    fn here(service: &Service, request: Request<Self>) -> Later<'_, Reply<Self>>;

    /// Forwards the request to the node that leads its shard.
    fn there<'l>(leader: &'l Leader, head: &'l Head, message: Self) -> Later<'l, Reply<Self>>;
}

type Reply<M> = Answered<Response<<M as Asked>::Answer>>;

/// Returns the moment of a read, where 0 is the newest state.
fn moment(read_ts: u64) -> Moment {
    match read_ts {
        0 => Moment::Newest,
        ts => Moment::At(Timestamp::from_raw(ts)),
    }
}

/// Implements a read of some keyspaces at the timestamp of the request.
macro_rules! reads {
    ($request:ident, $id_of:ident => $keyspaces:expr, $ranges:expr) => {
        fn reads(&self, $id_of: &dyn Fn(&str) -> Option<KeyspaceId>) -> Vec<KeyRange> {
            let $request = self;
            $ranges
        }

        fn keyspaces(&self) -> Vec<&str> {
            let $request = self;
            $keyspaces
        }

        fn moment(&self) -> Moment {
            moment(self.read_ts)
        }

        fn read_at(&mut self, newest: Timestamp) -> bool {
            self.read_ts = newest.raw();
            true
        }
    };
}

/// Implements the way to a method with one message as its answer.
macro_rules! one_answer {
    ($method:ident, $answer:ident) => {
        one_answer_here!($method, $answer);

        const METHOD: &str = stringify!($method);

        fn there<'l>(leader: &'l Leader, head: &'l Head, message: Self) -> Later<'l, Reply<Self>> {
            let (mut client, request) = (leader.client(), head.forwarding(message));
            Box::pin(async move { client.$method(request).await })
        }
    };
}

/// The same for requests that share a stream between nodes.
macro_rules! small_answer {
    ($method:ident, $answer:ident) => {
        one_answer_here!($method, $answer);

        const METHOD: &str = stringify!($method);

        fn there<'l>(leader: &'l Leader, _: &'l Head, message: Self) -> Later<'l, Reply<Self>> {
            Box::pin(leader.ask(message))
        }
    };
}

macro_rules! one_answer_here {
    ($method:ident, $answer:ident) => {
        type Answer = $answer;

        fn here(service: &Service, request: Request<Self>) -> Later<'_, Reply<Self>> {
            Database::$method(service, request)
        }
    };
}

/// Implements the way to another node for a method with a stream of messages as its answer.
macro_rules! many_answers_there {
    ($method:ident) => {
        const METHOD: &str = stringify!($method);

        fn there<'l>(leader: &'l Leader, head: &'l Head, message: Self) -> Later<'l, Reply<Self>> {
            let (mut client, request) = (leader.stream_client(), head.forwarding(message));
            Box::pin(async move { Ok(client.$method(request).await?.map(StreamExt::boxed)) })
        }
    };
}

macro_rules! routed {
    () => {
        fn route(&mut self) -> Option<&mut Option<Route>> {
            Some(&mut self.route)
        }
    };
}

/// Requests that are about no key of a client.
macro_rules! plain {
    ($($request:ident $answer:ident $method:ident $moment:ident),* $(,)?) => {$(
        impl Asked for $request {
            one_answer!($method, $answer);
            routed!();

            fn moment(&self) -> Moment {
                Moment::$moment
            }
        }
    )*};
}

plain! {
    RollbackRequest RollbackResponse rollback Any,
    SetHoldRequest SetHoldResponse set_hold Newest,
    ReleaseHoldRequest ReleaseHoldResponse release_hold Newest,
    ListHoldsRequest ListHoldsResponse list_holds Any,
    SyncRequest SyncResponse sync Any,
}

/// Requests to the server as a whole, which name no shard.
macro_rules! of_first {
    ($($request:ident $answer:ident $method:ident),* $(,)?) => {$(
        impl Asked for $request {
            one_answer!($method, $answer);

            fn route(&mut self) -> Option<&mut Option<Route>> {
                None
            }

            fn moment(&self) -> Moment {
                Moment::Any
            }
        }
    )*};
}

of_first! {
    HelloRequest HelloResponse hello,
    OpenKeyspaceRequest Keyspace open_keyspace,
    ListKeyspacesRequest ListKeyspacesResponse list_keyspaces,
}

impl Asked for KeepAliveRequest {
    one_answer!(keep_alive, KeepAliveResponse);
    routed!();

    /// It comes each second, and should wake no idle shard.
    fn moment(&self) -> Moment {
        let read = self.transactions.iter().map(|live| live.read_ts);
        // Zero stands for the newest.
        let last = read.map(|ts| if ts == 0 { Timestamp::MAX } else { Timestamp::from_raw(ts) });
        last.max().map_or(Moment::Any, Moment::Past)
    }
}

impl Asked for BeginRequest {
    small_answer!(begin, BeginResponse);
    routed!();

    fn moment(&self) -> Moment {
        Moment::Newest
    }
}

impl Asked for GetRequest {
    small_answer!(get, GetResponse);
    routed!();
    // The empty key there is the clock of lifetimes, and needs no keyspace.
    reads!(asked, id_of => match asked.keyspace == LIFETIMES && asked.key.is_empty() {
        true => Vec::new(),
        false => vec![read_keyspace(&asked.keyspace).0],
    }, {
        let id = id_of(read_keyspace(&asked.keyspace).0);
        let id = id.filter(|_| !is_blocked_name(&asked.keyspace));
        id.map(|id| KeyRange::point(&id.encode(&asked.key))).into_iter().collect()
    });
}

impl Asked for BatchGetRequest {
    small_answer!(batch_get, BatchGetResponse);
    routed!();
    reads!(asked, id_of => asked.keys.iter().map(|keys| &*keys.keyspace).collect(), {
        let keys = asked.keys.iter().filter_map(|set| Some((id_of(&set.keyspace)?, &set.keys)));
        keys.flat_map(|(id, keys)| keys.iter().map(move |key| KeyRange::point(&id.encode(key))))
            .collect()
    });
}

impl Asked for ScanRequest {
    type Answer = Messages<ScanResponse>;

    fn since(&self) -> Option<u64> {
        self.since
    }

    fn is_large(&self) -> bool {
        self.limit == 0 || self.limit > FEW_ROWS
    }

    fn while_whole(answer: Self::Answer, reading: Reading) -> Self::Answer {
        let end = reading.clone();
        // Without the rows there would be no more batches, and no error.
        let end = once(async move { end.check(Ok(ScanResponse::default())) });
        let end = end.filter_map(async |checked| checked.is_err().then_some(checked));
        answer.map(move |batch| reading.check(batch)).chain(end).boxed()
    }

    many_answers_there!(scan);
    routed!();

    fn pass_on(rows: Self::Answer, _: &Gateway, from: &Arc<Leader>, place: Place) -> Self::Answer {
        explained(rows, from.clone(), place)
    }

    fn here(service: &Service, request: Request<Self>) -> Later<'_, Reply<Self>> {
        Box::pin(async move { Ok(service.scan(request).await?.map(StreamExt::boxed)) })
    }
    reads!(asked, id_of => vec![&asked.keyspace], {
        let range = key_range(asked.range.as_ref()).ok();
        let id = id_of(&asked.keyspace);
        id.zip(range).map_or_else(Vec::new, |(id, range)| id.ranges(&range).collect())
    });
}

impl Asked for WatchRequest {
    type Answer = Messages<WatchResponse>;

    many_answers_there!(watch);
    routed!();

    /// Ends the watch when that node leads no more. A frozen one cannot say so itself.
    fn pass_on(
        changes: Self::Answer,
        gateway: &Gateway,
        from: &Arc<Leader>,
        place: Place,
    ) -> Self::Answer {
        let (host, address) = (gateway.host.clone(), from.address().to_string());
        let leads = move || host.gateway().is_none_or(|now| now.leader_at(&address).is_some());
        explained(changes, from.clone(), place).take_until(until_deposed(leads)).boxed()
    }

    /// Ends the watch when another node leads the shard, so that the client resumes it there.
    fn here(service: &Service, request: Request<Self>) -> Later<'_, Reply<Self>> {
        let mut is_current = service.is_current();
        let moved = async move {
            // Fails if the service is gone.
            let _ = is_current.wait_for(|is_current| !is_current).await;
        };
        Box::pin(async move {
            Ok(service.watch(request).await?.map(|changes| changes.take_until(moved).boxed()))
        })
    }

    fn keyspaces(&self) -> Vec<&str> {
        vec![&self.keyspace]
    }

    fn moment(&self) -> Moment {
        moment(self.after)
    }
}

impl Asked for CommitRequest {
    small_answer!(commit, CommitResponse);
    routed!();

    fn keyspaces(&self) -> Vec<&str> {
        let read = self.reads.iter().map(|set| &*set.keyspace);
        read.chain(self.writes.iter().map(|set| &*set.keyspace)).collect()
    }

    /// A commit gets a later timestamp than everything acknowledged before its transaction began.
    /// The start of its name may come from another shard, and be later than its reads.
    fn moment(&self) -> Moment {
        match self.read_ts {
            0 if self.reads.is_empty() => Moment::Later,
            0 => Moment::Newest,
            ts => moment(ts.max(self.id.map_or(0, |id| id.start))),
        }
    }
}

impl Asked for ExecuteRequest {
    small_answer!(execute, ExecuteResponse);
    routed!();

    fn keyspaces(&self) -> Vec<&str> {
        let named = self.operations.iter().map(|operation| &*operation.keyspace);
        named.filter(|name| !name.is_empty()).collect()
    }

    fn moment(&self) -> Moment {
        match !self.operations.is_empty() && self.operations.iter().all(is_blind) {
            true => Moment::Later,
            false => Moment::Newest,
        }
    }
}

impl Asked for LockKeysRequest {
    const NEEDS_LEADER: bool = true;

    one_answer!(lock_keys, LockKeysResponse);
    routed!();

    fn keyspaces(&self) -> Vec<&str> {
        let read = self.reads.iter().map(|set| &*set.keyspace);
        let ranged = self.ranges.iter().map(|range| &*range.keyspace);
        read.chain(ranged).chain(self.keys.iter().map(|keys| &*keys.keyspace)).collect()
    }

    fn moment(&self) -> Moment {
        moment(self.read_ts)
    }

    /// So it waits for promises before it has any lock, and only as long as its caller does.
    fn reads(&self, id_of: &dyn Fn(&str) -> Option<KeyspaceId>) -> Vec<KeyRange> {
        points(&self.keys, id_of)
    }
}

impl Asked for CheckRequest {
    /// Only a leader refuses reads that a recovery may have lost.
    const NEEDS_LEADER: bool = true;

    one_answer!(check, CheckResponse);
    routed!();

    fn keyspaces(&self) -> Vec<&str> {
        let read = self.reads.iter().map(|set| &*set.keyspace);
        read.chain(self.written.iter().map(|set| &*set.keyspace)).collect()
    }

    /// Without `through_ts` the newest: a commit that was acknowledged may still be a promise here.
    fn moment(&self) -> Moment {
        moment(self.through_ts)
    }

    fn reads(&self, id_of: &dyn Fn(&str) -> Option<KeyspaceId>) -> Vec<KeyRange> {
        let mut all = Vec::new();
        for (id, set) in self.reads.iter().filter_map(|set| Some((id_of(&set.keyspace)?, set))) {
            all.extend(set.keys.iter().map(|key| KeyRange::point(&id.encode(key))));
            let ranges = set.ranges.iter().filter_map(|range| key_range(Some(range)).ok());
            all.extend(ranges.map(|range| id.range(&range)));
        }
        all.extend(points(&self.written, id_of));
        all
    }
}

/// Returns the engine's keys as ranges.
fn points(sets: &[Keys], id_of: &dyn Fn(&str) -> Option<KeyspaceId>) -> Vec<KeyRange> {
    let sets = sets.iter().filter_map(|set| Some((id_of(&set.keyspace)?, &set.keys)));
    let keys = sets.flat_map(|(id, keys)| keys.iter().map(move |key| id.encode(key)));
    keys.map(|key| KeyRange::point(&key)).collect()
}

impl Asked for TransactionStatusRequest {
    one_answer!(transaction_status, TransactionStatusResponse);
    routed!();

    fn keyspaces(&self) -> Vec<&str> {
        self.anchor.iter().map(|anchor| &*anchor.keyspace).collect()
    }

    fn moment(&self) -> Moment {
        Moment::Newest
    }
}
