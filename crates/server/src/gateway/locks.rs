//! Locks of transactions that read or write in several shards.
//!
//! Each shard has the locks of its own keys, and finds deadlocks among those. The others are found
//! by the nodes at which calls wait ([`super::waits`]).
//!
//! If a locked key has changed, its shard moves the read timestamp forward. The shards with the
//! other reads then confirm that those are the same at the new timestamp, or it is a conflict.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use base::{KeyspaceId, Timestamp};
use bytes::Bytes;
use futures_util::future::join_all;
use holm::{Conflict, Error, KeyspaceName, Touched, TxnId};
use protocol::error::{kind_of, to_status, with_cycle};
use protocol::ids;
use protocol::v1::database_server::Database;
use protocol::v1::error::Kind;
use protocol::v1::{
    Anchor, CheckRequest, KeepAliveRequest, KeepAliveResponse, Keys, LockKeysRequest,
    LockKeysResponse, LockedRange, MaybeValue, ReadSet, RollbackRequest, RunningTransaction,
    Waiter,
};
use tokio::time::{Instant, sleep};
use tonic::{Code, Response, Status};
use transaction::check::check_locked_ranges;

use super::calls::range_of;
use super::several::txn_id;
use super::waits::Circle;
use super::{At, Gateway, Head, Led, Shard, Share, unless_silent, waits};
use crate::service::{Answer, Answered, check_report, moved};
use crate::sessions::Ended;

/// The transactions that have taken locks, and when they took the last one: if they commit in
/// several shards, the locks have to be released there. A shard releases those of a lost client by
/// itself.
#[derive(Default)]
pub(crate) struct Lockers {
    known: Mutex<HashMap<TxnId, Instant>>,
    /// Transactions that were rolled back, for the shards that were not told: they had no locks.
    rolled_back: Mutex<Ended>,
    /// By transaction: the shards of this node in which a lock call is running. It may have no
    /// session yet.
    locking: Mutex<HashMap<TxnId, Vec<u64>>>,
    pub(super) search: waits::Search,
}

/// A lock call that is running in a shard of this node.
struct Locking<'l> {
    lockers: &'l Lockers,
    id: TxnId,
    shard: u64,
}

impl Drop for Locking<'_> {
    fn drop(&mut self) {
        let mut all = self.lockers.locking();
        let Entry::Occupied(mut shards) = all.entry(self.id) else { return };
        // A repeated call is in the list twice.
        if let Some(own) = shards.get().iter().position(|shard| *shard == self.shard) {
            shards.get_mut().swap_remove(own);
        }
        if shards.get().is_empty() {
            shards.remove();
        }
    }
}

impl Lockers {
    fn note(&self, id: TxnId, kept_for: Duration) {
        let now = Instant::now();
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if known.len() >= known.capacity() {
            known.retain(|_, at| now.duration_since(*at) < kept_for);
        }
        known.insert(id, now);
    }

    pub(super) fn rolled_back(&self) -> MutexGuard<'_, Ended> {
        self.rolled_back.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn locking(&self) -> MutexGuard<'_, HashMap<TxnId, Vec<u64>>> {
        self.locking.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn begin_locking(&self, id: TxnId, shard: u64) -> Locking<'_> {
        self.locking().entry(id).or_default().push(shard);
        Locking { lockers: self, id, shard }
    }

    /// Returns the shards in which a transaction has a lock call running.
    pub(super) fn locking_in(&self, id: &TxnId) -> Vec<u64> {
        self.locking().get(id).cloned().unwrap_or_default()
    }

    fn remove(&self, id: &TxnId) -> bool {
        self.known.lock().unwrap_or_else(PoisonError::into_inner).remove(id).is_some()
    }
}

/// A key to lock: its position in the request, its keyspace, and the key.
type Wanted<'a> = (usize, &'a str, &'a Bytes);

fn rollback(TxnId { start, home, nonce }: TxnId) -> RollbackRequest {
    let id = Some(protocol::v1::TxnId { start: start.raw(), home, nonce });
    RollbackRequest { id, ..Default::default() }
}

/// Leases after which it is forgotten that a transaction has taken a lock.
const LEASES: u32 = 3;

/// Pauses before a shard is told again to release locks. After that, they end with their lease.
const ROLLBACK_PAUSES: [Duration; 3] =
    [Duration::from_millis(20), Duration::from_millis(200), Duration::from_secs(1)];

/// A commit whose call has no answer yet. If the call is dropped, the locks of its transaction end,
/// as at a single server: its client may never send a rollback.
pub(super) struct Unanswered<'g> {
    gateway: &'g Gateway,
    id: TxnId,
}

impl<'g> Unanswered<'g> {
    pub(super) fn new(gateway: &'g Gateway, id: Option<protocol::v1::TxnId>) -> Unanswered<'g> {
        Unanswered { gateway, id: txn_id(id) }
    }

    /// Leaves the locks to the answer.
    pub(super) fn end(self) {
        std::mem::forget(self);
    }
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        // Without a runtime, the process ends.
        if tokio::runtime::Handle::try_current().is_ok() {
            self.gateway.release(self.id);
        }
    }
}

impl Gateway {
    /// Remembers that a transaction takes locks.
    pub(super) fn note_locks(&self, id: Option<protocol::v1::TxnId>) {
        self.lockers.note(txn_id(id), LEASES * self.host.limits.lease);
    }

    /// Renews the leases of transactions. All shards but the first only have locks to keep, and get
    /// only their own transactions.
    pub(super) async fn keep_in_shards(
        &self,
        head: &Head,
        asked: KeepAliveRequest,
    ) -> Answered<KeepAliveResponse> {
        // Here, too: a shard that gets a part would accept it.
        check_report(&asked).map_err(|error| to_status(&error))?;
        let all = asked.transactions.clone();
        let positions = all.iter().map(|live| txn_id(live.id)).zip(0..).collect();
        let mut parts = HashMap::new();
        let share_of = |led: &Led| {
            if led.place.shard == node::FIRST_SHARD {
                return Some(Share::Whole);
            }
            let own = Some(led.service.sessions.kept_of(&positions)).filter(|it| !it.is_empty())?;
            let transactions = own.iter().map(|at| all[*at]).collect();
            parts.insert(led.place.shard, own);
            Some(Share::Part(KeepAliveRequest { transactions, ..Default::default() }))
        };
        let mut is_alive = vec![true; all.len()];
        for (shard, answer) in self.ask_any(head, asked, false, share_of).await? {
            let part = shard.and_then(|shard| parts.get(&shard));
            let ended = answer.is_alive.iter().enumerate().filter(|(_, is_alive)| !**is_alive);
            for at in ended.filter_map(|(at, _)| part.map_or(Some(at), |it| it.get(at).copied())) {
                is_alive.get_mut(at).into_iter().for_each(|is_alive| *is_alive = false);
            }
        }
        Ok(KeepAliveResponse { is_alive })
    }

    /// Tells the other nodes that lead shards of a precedence. One that misses it costs time.
    pub(crate) async fn tell_leaders(&self, told: LockKeysRequest) {
        let others = self.other_leaders().into_iter();
        join_all(others.map(|it| unless_silent(it, Head::default(), told.clone()))).await;
    }

    /// Answers a call that locks ranges. A node that forwards it names the shard.
    pub(super) async fn lock_ranges(
        &self,
        head: &Head,
        asked: LockKeysRequest,
    ) -> Answered<Response<LockKeysResponse>> {
        check_locked_ranges(asked.ranges.len()).map_err(|error| to_status(&error))?;
        self.note_locks(asked.id);
        match asked.route.filter(|route| route.shard != 0 && head.was_forwarded()) {
            Some(route) => {
                self.lock_in(self.numbered(route.shard).ok_or_else(moved)?, head, asked).await
            }
            None => self.lock_in_several(head, asked).await,
        }
    }

    /// Returns the positions of the shards in which a range is locked.
    async fn shards_to_lock(&self, locked: &LockedRange) -> Answered<Range<usize>> {
        let id = self.keyspace(&locked.keyspace).await?;
        let keys = range_of(locked.range.as_ref())?;
        // Any shard can give the timestamp.
        if keys.is_empty() { Ok(0..1) } else { self.map.within(&id.range(&keys)) }
    }

    /// Locks keys for a transaction that has read or locked something in another shard.
    pub(super) async fn lock_in_several(
        &self,
        head: &Head,
        asked: LockKeysRequest,
    ) -> Answered<Response<LockKeysResponse>> {
        let mut ranges = Vec::new();
        for locked in &asked.ranges {
            ranges.push((self.shards_to_lock(locked).await?, locked));
        }
        let ranged: BTreeSet<_> = ranges.iter().flat_map(|(shards, _)| shards.clone()).collect();
        // One call for each shard: a second one with the same number would count as late.
        let mut parts: Vec<(usize, Vec<Wanted<'_>>)> =
            ranged.into_iter().map(|at| (at, Vec::new())).collect();
        let mut part_of: HashMap<_, _> = parts.iter().map(|(at, _)| *at).zip(0..).collect();
        let mut count = 0;
        for Keys { keyspace, keys } in &asked.keys {
            let keyspace_id = self.keyspace(keyspace).await?;
            for key in keys {
                let at = self.map.find(&keyspace_id.encode(key))?;
                let known = *part_of.entry(at).or_insert_with(|| {
                    parts.push((at, Vec::new()));
                    parts.len() - 1
                });
                parts[known].1.push((count, &**keyspace, key));
                count += 1;
            }
        }
        let mut answer = LockKeysResponse { read_ts: asked.read_ts, values: Vec::new() };
        answer.values.resize(count, MaybeValue::default());
        // The values from one shard would be outdated if the next one moved the timestamp.
        let (may_move, mut has_locked) = (parts.len() == 1 || count == 0, false);
        let common = LockKeysRequest {
            keys: Vec::new(),
            ranges: Vec::new(),
            reads: Vec::new(),
            label: asked.label.clone(),
            ..asked
        };
        let mut reads = self.reads_by_shard(&asked.reads).await?;
        let mut whole = Answer::new(&self.host.semaphores.response_bytes);
        for (at, keys) in parts {
            let reads = reads.remove(&at).unwrap_or_default();
            let key = |(_, keyspace, key): &Wanted<'_>| Keys {
                keyspace: keyspace.to_string(),
                keys: vec![Bytes::clone(key)],
            };
            let here = ranges.iter().filter(|(shards, _)| shards.contains(&at));
            let part = LockKeysRequest {
                ranges: here.map(|(_, locked)| LockedRange::clone(locked)).collect(),
                keys: keys.iter().map(key).collect(),
                reads,
                has_read: asked.has_read || !may_move,
                has_locks: asked.has_locks || has_locked,
                read_ts: answer.read_ts,
                ..common.clone()
            };
            let locked = self.lock_in(&self.shards()[at], head, part).await;
            let locked = locked.map_err(|status| match status.code() {
                // Other shards have locked their keys: the client begins again, as after a lost
                // answer.
                Code::Unavailable | Code::ResourceExhausted if has_locked => moved(),
                _ => status,
            });
            let LockKeysResponse { read_ts, values } = locked?.into_inner();
            has_locked = true;
            answer.read_ts = read_ts;
            for ((position, ..), value) in keys.into_iter().zip(values) {
                whole.add(value.value.as_ref().map_or(0, Bytes::len)).map_err(
                    |error| match error {
                        Error::Busy { .. } => moved(),
                        error => to_status(&error),
                    },
                )?;
                answer.values[position] = value;
            }
        }
        if asked.read_ts != 0 && answer.read_ts > asked.read_ts {
            self.confirm_reads(head, &asked, answer.read_ts).await?;
        }
        Ok(Response::new(answer))
    }

    /// Makes sure that what a transaction has read is the same at a later timestamp.
    async fn confirm_reads(
        &self,
        head: &Head,
        asked: &LockKeysRequest,
        through_ts: u64,
    ) -> Answered<()> {
        if asked.reads.is_empty() {
            return Ok(());
        }
        let (read_ts, reads) = (asked.read_ts, asked.reads.clone());
        let check = CheckRequest { read_ts, reads, through_ts, ..Default::default() };
        // The keys are locked, so after any other failure the client has to begin again.
        for answer in self.check_in_shards(head, &check).await.map_err(|_| moved())? {
            let ended = match answer {
                Ok(answer) if answer.get_ref().through_ts == through_ts => continue,
                // An older program.
                Ok(_) => to_status(&self.changed(asked, through_ts).await?),
                Err(status) if matches!(status.code(), Code::Aborted | Code::OutOfRange) => status,
                Err(_) => return Err(moved()),
            };
            self.release(txn_id(asked.id));
            return Err(ended);
        }
        Ok(())
    }

    /// Returns the conflict of a transaction whose key to lock has changed.
    async fn changed(&self, asked: &LockKeysRequest, newest: u64) -> Answered<Error> {
        let Keys { keyspace, keys } = asked.keys.first().cloned().unwrap_or_default();
        let id = self.keyspace(&keyspace).await?;
        Ok(Error::Conflict(Box::new(Conflict {
            keyspace: KeyspaceName { id, name: Some(keyspace.into()) },
            key: keys.into_iter().next().unwrap_or_default(),
            touched: Touched::Read,
            winner: None,
            winner_ts: Timestamp::from_raw(newest),
            read_ts: Timestamp::from_raw(asked.read_ts),
        })))
    }

    /// Locks keys of one shard.
    pub(super) async fn lock_in(
        &self,
        shard: &Shard,
        head: &Head,
        asked: LockKeysRequest,
    ) -> Answered<Response<LockKeysResponse>> {
        let id = txn_id(asked.id);
        let is_here = matches!(shard.at, At::Here(_));
        // First, so that a rollback is either known here, or told to the shard.
        let _locking = is_here.then(|| self.lockers.begin_locking(id, shard.place.shard));
        if is_here {
            self.node.note_locks(shard.place.shard);
            if !asked.may_reuse_id && self.lockers.rolled_back().has(&id) {
                return Err(to_status(&Error::Finished));
            }
        }
        match self.unless_deadlock(shard, id, self.ask(shard, head, asked)).await {
            Ok(locked) => locked,
            Err(circle) => {
                self.release(id);
                Err(self.resolved(circle).await)
            }
        }
    }

    /// Reports a deadlock; returns the status for its first transaction, which has to end.
    pub(super) async fn resolved(&self, circle: Circle) -> Status {
        let parties = circle.len();
        let wait = circle.first().and_then(|first| first.waits.clone()?.key);
        let waiter = |it: &RunningTransaction| Waiter { label: it.label.clone(), shard: it.shard };
        let cycle = circle.iter().map(waiter).collect();
        self.host.deadlocks.add(circle);
        self.host.counts.deadlocks.fetch_add(1, Ordering::Relaxed);
        let Anchor { keyspace, key } = wait.unwrap_or_default();
        let id = self.keyspace(&keyspace).await.unwrap_or(KeyspaceId::CATALOGUE);
        let keyspace = KeyspaceName { id, name: Some(keyspace.into()) };
        with_cycle(to_status(&Error::Deadlock { keyspace, key, parties }), || cycle)
    }

    /// Returns the parts of a read set by the positions of their shards. A range is in none, unless
    /// one shard has all of it.
    async fn reads_by_shard(&self, reads: &[ReadSet]) -> Answered<HashMap<usize, Vec<ReadSet>>> {
        let mut parts = HashMap::<_, Vec<_>>::new();
        for ReadSet { keyspace, keys, ranges } in reads {
            let (id, mut sets) = (self.keyspace(keyspace).await?, HashMap::<_, ReadSet>::new());
            for key in keys {
                if let Ok(at) = self.map.find(&id.encode(key)) {
                    sets.entry(at).or_default().keys.push(key.clone());
                }
            }
            for range in ranges {
                let shards = range_of(Some(range)).and_then(|it| self.map.within(&id.range(&it)));
                if let Some(shards) = shards.ok().filter(|shards| shards.len() == 1) {
                    sets.entry(shards.start).or_default().ranges.push(range.clone());
                }
            }
            for (at, set) in sets {
                parts.entry(at).or_default().push(ReadSet { keyspace: keyspace.clone(), ..set });
            }
        }
        Ok(parts)
    }

    /// Releases the locks of a transaction in all shards, if it has taken any.
    pub(super) fn release(&self, id: TxnId) {
        if self.lockers.remove(&id) {
            let gateway = self.clone();
            // If a call fails, the locks end with their lease.
            tokio::spawn(async move { gateway.rollback(Head::default().with(rollback(id))).await });
        }
    }

    /// The same after a commit that will never be taken, as a single server does. It may have
    /// reached none of its shards.
    pub(super) fn release_if_refused(&self, id: Option<protocol::v1::TxnId>, refusal: &Status) {
        if let Some(Kind::Invalid(_) | Kind::TooLarge(_) | Kind::NoSuchKeyspace(_)) =
            kind_of(refusal)
        {
            self.note_locks(id);
            self.release(txn_id(id));
        }
    }

    /// The same in some shards. A commit reads or writes all keys that it has locked.
    pub(super) fn release_in<'s>(&self, shards: impl Iterator<Item = &'s Shard>, id: TxnId) {
        if self.lockers.remove(&id) {
            self.roll_back_in(shards.map(|shard| shard.place.shard).collect(), id);
        }
    }

    /// Has the shards with these numbers release the locks of a transaction, in the background.
    pub(super) fn roll_back_in(&self, numbers: HashSet<u64>, id: TxnId) {
        let mut gateway = self.clone();
        // The next attempt under a name that a program has chosen may have locks by then.
        let pauses = if ids::is_of_client(id.home) { &ROLLBACK_PAUSES[..] } else { &[] };
        tokio::spawn(async move {
            let mut left = gateway.try_roll_back_in(numbers, id).await;
            for pause in pauses {
                if left.is_empty() {
                    break;
                }
                sleep(*pause).await;
                gateway = gateway.host.gateway().map_or(gateway.clone(), |now| (*now).clone());
                left = gateway.try_roll_back_in(left, id).await;
            }
        });
    }

    /// Returns the shards that have not answered.
    async fn try_roll_back_in(&self, numbers: HashSet<u64>, id: TxnId) -> HashSet<u64> {
        let (head, asked) = (Head::default(), rollback(id));
        let shards: Vec<_> = numbers.iter().filter_map(|shard| self.numbered(*shard)).collect();
        let answers = join_all(shards.iter().map(|shard| self.ask(shard, &head, asked))).await;
        let failed = shards.iter().zip(answers).filter(|(_, answer)| answer.is_err());
        failed.map(|(shard, _)| shard.place.shard).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_call_is_known_until_it_ends() {
        let lockers = Lockers::default();
        let [id, other] = [1, 2].map(|nonce| TxnId { start: Timestamp::ZERO, home: 1, nonce });
        let [first, repeated, elsewhere] = [7, 7, 9].map(|shard| lockers.begin_locking(id, shard));
        assert_eq!((lockers.locking_in(&id), lockers.locking_in(&other)), (vec![7, 7, 9], vec![]));
        drop((first, elsewhere));
        assert_eq!(lockers.locking_in(&id), [7]);
        drop(repeated);
        assert!(lockers.locking().is_empty());
    }
}
