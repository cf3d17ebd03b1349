//! Transactions for which the server keeps state: locks, or the versions that they read.
//!
//! ```text
//!   LockKeys ──► busy ──► locked ──┬── Commit, Rollback ──► (gone)
//!                 ▲  └── failed ───┤
//!                 └── LockKeys ────┤
//!   KeepAlive ─────────► pinned ───┴── no call for a lease ──► over, or ── leases later ──► (gone)
//!                          ▲                                   silent if pinned
//!                          └────────── KeepAlive ────────────────┘
//! ```
//!
//! If a client vanishes, its transactions end after a lease without a message, and their locks are
//! released. The server remembers for a while that they have ended, so that it can tell the client
//! if it still sends a KeepAlive. What they read is kept for that while, since it blocks no call:
//! an export of hours must not fail for ten seconds without a network.
//!
//! A lock call may arrive after its client has moved on, because it was delayed or sent twice. It
//! would lock keys until the lease expires, while others queue for them. The lock calls of a
//! transaction are therefore numbered, and the server remembers the last number after the
//! transaction has ended. That does not hold for names that programs choose: their next attempt
//! begins with the first number again.
//!
//! # Invariants
//! * A transaction is either here or with the call that works on it. After the call it only comes
//!   back if the transaction was not ended meanwhile.

mod behind;

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use holm::{Db, Error, KeptPast, Result, Timestamp, Transaction, TxnId};
use tokio::time::Instant;

use self::behind::Behind;
use crate::admission::{Permit, Semaphore};

/// How long the server remembers that a transaction has expired, in leases.
const REMEMBERED_LEASES: u32 = 6;

/// Number of ended transactions that are remembered, for as long. A lock call that arrives even
/// later holds its locks for a lease. Each takes about 100 bytes.
const ENDED_MAX: usize = 16 << 10;

/// All sessions.
pub(crate) struct Sessions {
    by_id: Mutex<HashMap<TxnId, Session>>,
    /// Locked after `by_id`, if both are.
    ended: Mutex<Ended>,
    behind: Mutex<Behind>,
    lease: Duration,
    semaphore: Arc<Semaphore>,
    /// Set when all sessions were ended because the server stops.
    is_closed: AtomicBool,
}

/// The last lock call of transactions that have ended.
#[derive(Default)]
pub(crate) struct Ended {
    calls: HashMap<TxnId, u32>,
    /// When they have ended, the oldest first.
    order: VecDeque<(TxnId, Instant)>,
}

impl Ended {
    pub(crate) fn has(&self, id: &TxnId) -> bool {
        self.calls.contains_key(id)
    }

    pub(crate) fn add(&mut self, id: TxnId, call: u32) {
        match self.calls.entry(id) {
            Entry::Occupied(mut known) => {
                let call = call.max(*known.get());
                known.insert(call);
            }
            Entry::Vacant(new) => {
                new.insert(call);
                self.order.push_back((id, Instant::now()));
                if self.order.len() > ENDED_MAX
                    && let Some((oldest, _)) = self.order.pop_front()
                {
                    self.calls.remove(&oldest);
                }
            }
        }
    }

    /// Forgets the old ones, and gives their memory back: a node may lead thousands of shards.
    fn forget(&mut self, is_old: impl Fn(Instant) -> bool) {
        while let Some((id, _)) = self.order.pop_front_if(|(_, ended)| is_old(*ended)) {
            self.calls.remove(&id);
        }
        self.calls.shrink_to(2 * self.calls.len());
        self.order.shrink_to(2 * self.order.len());
    }
}

/// The number of a lock call, set by the client.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LockCall {
    /// 0 if the client does not number its calls.
    pub(crate) number: u32,
    /// Whether to release all locks first, because the client lost an answer.
    pub(crate) anew: bool,
    /// Earlier calls with this id may have been those of another attempt.
    pub(crate) may_reuse_id: bool,
    /// For a session that this call creates, if it is shorter than that of the server.
    pub(crate) lease: Option<Duration>,
}

struct Session {
    kept: Kept,
    /// The last lock call of the transaction.
    call: u32,
    /// How long it lasts without a message.
    lease: Duration,
    /// When the session expires, or is removed.
    until: Instant,
    /// Memory reserved for the state of a transaction with locks.
    memory: Option<Permit>,
    /// Keeps what the transaction reads, from its first KeepAlive on.
    past: Option<KeptPast>,
    _pass: Permit,
}

enum Kept {
    /// The transaction holds locks.
    Locked(Box<Transaction>),
    /// The transaction only reads.
    Pinned,
    /// It only reads, and its lease has expired. Its client may come back.
    Silent,
    /// A call with this number works on the transaction.
    Busy(u64),
    /// Its locks have expired. If its client is back, it goes on reading, and needs its past.
    Over { is_back: bool },
}

/// A transaction that a call works on. Its locks end if it is not put back.
pub(crate) struct Taken {
    sessions: Arc<Sessions>,
    id: TxnId,
    number: u64,
    call: u32,
    /// The transaction, if it held locks already.
    pub(crate) locked: Option<Box<Transaction>>,
}

impl Taken {
    /// Puts a transaction back with its locks, and the memory reserved for its state.
    ///
    /// # Errors
    /// `Finished` if the transaction was ended meanwhile; `Busy` if its state has grown beyond the
    /// memory limit. Its locks are released in both cases.
    pub(crate) fn put_back(self, txn: Box<Transaction>, mut memory: Permit) -> Result<()> {
        let more = txn.memory_bytes().saturating_sub(memory.amount());
        memory.grow(more)?;
        match self.sessions.lock().get_mut(&self.id) {
            Some(session) if session.is_taken_by(self.number) => {
                session.kept = Kept::Locked(txn);
                session.memory = Some(memory);
                session.renew();
                Ok(())
            }
            _ => Err(Error::Finished),
        }
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        let mut by_id = self.sessions.lock();
        let session = by_id.get_mut(&self.id).filter(|session| session.is_taken_by(self.number));
        let Some(session) = session else { return };
        if session.past.is_some() {
            // The program may only have given the wait up. What is collected once is gone.
            (session.kept, session.memory) = (Kept::Silent, None);
            session.until = Instant::now() + self.sessions.lease * REMEMBERED_LEASES;
        } else {
            by_id.remove(&self.id);
        }
        self.sessions.ended().add(self.id, self.call);
    }
}

impl Session {
    fn new(kept: Kept, lease: Duration, pass: Permit) -> Session {
        let until = Instant::now() + lease;
        Session { kept, call: 0, lease, until, memory: None, past: None, _pass: pass }
    }

    fn renew(&mut self) {
        self.until = Instant::now() + self.lease;
    }

    fn has_expired(&self) -> bool {
        matches!(self.kept, Kept::Over { .. } | Kept::Silent)
    }

    fn is_taken_by(&self, number: u64) -> bool {
        matches!(self.kept, Kept::Busy(by) if by == number)
    }
}

impl Sessions {
    pub(crate) fn new(lease: Duration, limit: usize) -> Sessions {
        let semaphore = Semaphore::new("transactions with locks or kept alive", limit);
        let (by_id, ended, behind, is_closed) = Default::default();
        Sessions { by_id, ended, behind, lease, semaphore, is_closed }
    }

    /// Takes a transaction out of its session to lock more keys, and creates the session if needed.
    ///
    /// # Errors
    /// `Finished` if the transaction has ended, or if a later call arrived before this one;
    /// `Invalid` if another call works on the transaction; `Busy`.
    pub(crate) fn take(
        self: &Arc<Sessions>,
        id: TxnId,
        number: u64,
        call: LockCall,
    ) -> Result<Taken> {
        let is_overtaken = |by: u32| {
            !call.may_reuse_id && call.number <= by && (call.number != 0 || by == u32::MAX)
        };
        let mut given_up = None;
        let mut by_id = self.lock();
        // No commit, rollback or lease would end its locks any more.
        if self.are_closed() {
            return Err(Error::Finished);
        }
        let locked = match by_id.entry(id) {
            Entry::Vacant(vacant) => {
                if self.ended().calls.get(&id).is_some_and(|by| is_overtaken(*by)) {
                    return Err(Error::Finished);
                }
                let lease = call.lease.map_or(self.lease, |asked| asked.min(self.lease));
                let session = Session::new(Kept::Busy(number), lease, self.semaphore.enter(1)?);
                vacant.insert(session).call = call.number;
                None
            }
            Entry::Occupied(mut occupied) => {
                let session = occupied.get_mut();
                if is_overtaken(session.call) {
                    return Err(Error::Finished);
                }
                match session.kept {
                    Kept::Over { .. } | Kept::Busy(_) if call.may_reuse_id => {
                        // That may be an earlier attempt. The client asks for all its locks again.
                        if !call.anew {
                            return Err(Error::Finished);
                        }
                    }
                    Kept::Over { .. } => return Err(Error::Finished),
                    Kept::Busy(_) if !call.anew => {
                        let what = "two calls lock keys for one transaction: let them do so one \
                                    after the other";
                        return Err(Error::Invalid(what.into()));
                    }
                    // The call that works on it gets an error when it puts the transaction back.
                    Kept::Busy(_) | Kept::Locked(_) | Kept::Pinned | Kept::Silent => {}
                }
                session.call = call.number;
                match std::mem::replace(&mut session.kept, Kept::Busy(number)) {
                    Kept::Locked(txn) if !call.anew => Some(txn),
                    kept => {
                        given_up = Some(kept);
                        None
                    }
                }
            }
        };
        drop(by_id);
        drop(given_up);
        Ok(Taken { sessions: self.clone(), id, number, call: call.number, locked })
    }

    /// Ends a transaction; returns it if it holds locks.
    pub(crate) fn end(&self, id: &TxnId) -> Option<Box<Transaction>> {
        let mut by_id = self.lock();
        // The common case, without any locks on the server.
        if by_id.is_empty() {
            return None;
        }
        let session = by_id.remove(id)?;
        self.ended().add(*id, u32::MAX);
        match session.kept {
            Kept::Locked(txn) => Some(txn),
            _ => None,
        }
    }

    /// Returns true if anything is kept for a transaction.
    pub(crate) fn has(&self, id: &TxnId) -> bool {
        self.lock().contains_key(id)
    }

    /// Returns the positions of those among some transactions for which anything is kept.
    pub(crate) fn kept_of(&self, positions: &HashMap<TxnId, usize>) -> Vec<usize> {
        let by_id = self.lock();
        match by_id.len() < positions.len() {
            true => by_id.keys().filter_map(|id| positions.get(id).copied()).collect(),
            false => {
                let kept = positions.iter().filter(|(id, _)| by_id.contains_key(id));
                kept.map(|(_, position)| *position).collect()
            }
        }
    }

    /// Rolls back a transaction, even if its lock call has not arrived yet.
    pub(crate) fn roll_back(&self, id: &TxnId) {
        let ended = self.end(id);
        self.ended().add(*id, u32::MAX);
        drop(ended);
    }

    /// Renews the lease of a transaction; `pin` keeps what it reads, if that is not done yet.
    /// Returns false if the transaction has ended.
    pub(crate) fn is_alive(
        &self,
        id: TxnId,
        pin: impl FnOnce() -> Result<KeptPast>,
    ) -> Result<bool> {
        match self.lock().entry(id) {
            Entry::Occupied(mut occupied) => {
                let session = occupied.get_mut();
                match session.kept {
                    Kept::Over { .. } => {
                        session.kept = Kept::Over { is_back: true };
                        return Ok(false);
                    }
                    Kept::Silent => session.kept = Kept::Pinned,
                    _ => {}
                }
                session.renew();
                if session.past.is_none() {
                    // Its locks last even if its past is gone.
                    session.past = pin().ok();
                }
                Ok(true)
            }
            Entry::Vacant(vacant) => {
                let pass = self.semaphore.enter(1)?;
                let Ok(past) = pin() else { return Ok(false) };
                let session = vacant.insert(Session::new(Kept::Pinned, self.lease, pass));
                session.past = Some(past);
                // It may have ended while this message was on its way.
                session.call = self.ended().calls.get(&id).copied().unwrap_or(0);
                Ok(true)
            }
        }
    }

    /// Returns the transactions without locks whose versions are kept, and from where on.
    pub(crate) fn reading(&self) -> Vec<(TxnId, Timestamp)> {
        let by_id = self.lock();
        let reading = by_id.iter().filter_map(|(id, session)| match &session.kept {
            Kept::Pinned | Kept::Silent => Some((*id, session.past.as_ref()?.timestamp())),
            _ => None,
        });
        reading.collect()
    }

    /// Returns the number of sessions that have not expired.
    pub(crate) fn open(&self) -> usize {
        self.lock().values().filter(|session| !session.has_expired()).count()
    }

    /// Returns true once all sessions were ended because the server stops. A transaction whose
    /// locks are gone then can take them again at the next server.
    pub(crate) fn are_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Ends all sessions, because the server stops.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        // Locks of transactions are released without holding the mutex.
        let all = std::mem::take(&mut *self.lock());
        drop(all);
        *self.behind() = Behind::default();
    }

    /// Ends the sessions whose lease has expired.
    pub(crate) fn give_up(&self, now: Instant) {
        self.behind().pass(now, self.lease);
        let mut given_up = Vec::new();
        let mut by_id = self.lock();
        by_id.retain(|_, session| {
            if session.until > now || matches!(session.kept, Kept::Busy(_)) {
                return true;
            }
            session.until = now + self.lease * REMEMBERED_LEASES;
            let reads = matches!(session.kept, Kept::Pinned | Kept::Over { is_back: true });
            let goes = session.has_expired() && !reads;
            let next = if reads { Kept::Silent } else { Kept::Over { is_back: false } };
            let kept = std::mem::replace(&mut session.kept, next);
            given_up.push((kept, session.memory.take(), session.past.take_if(|_| goes)));
            !goes
        });
        // A node may lead thousands of shards, and each has had a session at some time.
        let room = 2 * by_id.len();
        by_id.shrink_to(room);
        drop(by_id);
        self.ended().forget(|ended| ended + self.lease * REMEMBERED_LEASES <= now);
        // This wakes the transactions that wait for the locks.
        drop(given_up);
    }

    /// Keeps the past for watches at these positions, for a lease at least.
    pub(crate) fn keep_watches(&self, db: &Db, positions: &[u64]) {
        let mut behind = self.behind();
        if !self.are_closed() {
            behind.keep(db, positions);
        }
    }

    #[cfg(test)]
    pub(crate) fn kept_for_watches(&self) -> Option<Timestamp> {
        self.behind().kept()
    }

    fn behind(&self) -> MutexGuard<'_, Behind> {
        self.behind.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn ended(&self) -> MutexGuard<'_, Ended> {
        self.ended.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<TxnId, Session>> {
        self.by_id.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A call that came just after a split took a lock, and others waited for it for ever.
    #[tokio::test]
    async fn no_session_begins_after_all_were_ended() {
        let sessions = Arc::new(Sessions::new(Duration::from_secs(10), 10));
        let call = LockCall { number: 1, anew: false, may_reuse_id: false, lease: None };
        let take = |nonce| sessions.take(TxnId { start: Timestamp::ZERO, home: 1, nonce }, 1, call);
        assert!(take(1).is_ok());
        sessions.close();
        assert!(matches!(take(2), Err(Error::Finished)));
    }

    /// Each shard kept up to two megabytes for as long as its node led it.
    #[tokio::test(start_paused = true)]
    async fn transactions_that_have_ended_are_forgotten() {
        let lease = Duration::from_secs(10);
        let sessions = Sessions::new(lease, 10);
        let id = |nonce| TxnId { start: Timestamp::ZERO, home: 1, nonce };
        (0..1000).for_each(|nonce| sessions.roll_back(&id(nonce)));
        sessions.give_up(Instant::now() + lease * (REMEMBERED_LEASES - 1));
        assert!(sessions.ended().has(&id(0)));
        sessions.give_up(Instant::now() + lease * REMEMBERED_LEASES);
        let ended = sessions.ended();
        assert_eq!((ended.calls.capacity(), ended.order.capacity()), (0, 0));
    }
}
