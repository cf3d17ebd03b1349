//! Exclusive locks for `get_for_update` and `lock_range`, and deadlock detection.
//!
//! Locks keep transactions that will write a hot key from wasting work on it. Correctness does not
//! depend on them: every commit is validated, whatever was locked.
//!
//! ```text
//!   T1 ──waits for──► k2 ──held by──► T2 ──waits for──► k1 ──held by──► T1     a cycle
//! ```
//!
//! Each transaction waits for at most one key, and each key has one holder, so the arrows from a
//! new waiter form a single path. If the path comes back, the youngest transaction on it is the
//! victim. A waiter that closes no cycle can only become part of one when another transaction
//! starts to wait, and then that one's path is followed. Age is the timestamp of a transaction's
//! first attempt: one that is run again grows older and is not chosen for ever.
//!
//! # Invariants
//! * A key has one holder, and waiters only while it has one.
//! * A transaction that waits holds its other locks and waits for nothing else.

mod claims;
mod ranges;
mod waiters;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use base::Timestamp;
use bytes::Bytes;
use storage::sync::{Mutex, lock};

use self::claims::Claims;
pub(crate) use self::ranges::Claim;
use self::waiters::Waiters;
use crate::record::TxnId;

/// Number of deadlocks that are remembered.
const DEADLOCKS_MAX: usize = 16;

/// Identifies one attempt of a transaction within this process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TransactionId(pub u64);

/// The state of a request for a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Acquired {
    /// The lock is held now.
    Granted,
    /// Another transaction holds the lock; this one is in line.
    Waiting,
    /// The request closed a cycle, and this transaction is the youngest in it.
    Deadlock {
        /// Number of transactions in the cycle.
        parties: usize,
    },
}

/// The holders and waiters of locks: values in, values out.
#[derive(Default, Debug)]
pub struct LockTable {
    locks: BTreeMap<Bytes, Lock>,
    parties: HashMap<TransactionId, Party>,
    claims: Claims,
    /// The cycle that the last request has closed, from the victim on, and the keys that these
    /// transactions wait for. Each has the key of the one before it.
    closed: Option<Vec<(TransactionId, Bytes)>>,
}

#[derive(Debug)]
struct Lock {
    holder: TransactionId,
    waiters: VecDeque<TransactionId>,
    /// True if the holder has not asked for it, but has claimed its range.
    is_lent: bool,
}

#[derive(Debug)]
struct Party {
    age: Timestamp,
    held: Vec<Bytes>,
    /// Held keys that were found inside claims of others, at most one for each claim. Without them,
    /// each further key of such a range would take a search of all held ones.
    inside: Vec<Bytes>,
    waits_for: Option<Bytes>,
    /// The claims with lower numbers were made before it began to wait.
    after_claims: u64,
    /// Set when this transaction was chosen to break a cycle: the number of transactions in it.
    victim_of: Option<usize>,
}

impl LockTable {
    /// Requests a key's lock. The second value is the victim to wake, if the request closed a cycle
    /// in which another transaction is the youngest.
    pub fn acquire(
        &mut self,
        id: TransactionId,
        age: Timestamp,
        key: &Bytes,
    ) -> (Acquired, Option<TransactionId>) {
        self.party(id, age);
        self.apply_claims(id, key);
        let Some(lock) = self.locks.get_mut(key) else {
            self.party(id, age).held.push(key.clone());
            self.locks
                .insert(key.clone(), Lock { holder: id, waiters: VecDeque::new(), is_lent: false });
            return (Acquired::Granted, None);
        };
        if lock.holder == id {
            return (Acquired::Granted, None);
        }
        lock.waiters.push_back(id);
        let after_claims = self.claims.next_number();
        let party = self.party(id, age);
        (party.waits_for, party.after_claims) = (Some(key.clone()), after_claims);
        let mut circle = self.circle_through(id);
        let age = |at: &usize| (self.age_of(circle[*at]), circle[*at]);
        let Some(youngest) = (0..circle.len()).max_by_key(age) else {
            return (Acquired::Waiting, None);
        };
        circle.rotate_left(youngest);
        let victim = circle[0];
        let wait = |id: &TransactionId| Some((*id, self.parties.get(id)?.waits_for.clone()?));
        self.closed = Some(circle.iter().filter_map(wait).collect());
        if victim == id {
            self.cancel(id);
            return (Acquired::Deadlock { parties: circle.len() }, None);
        }
        if let Some(party) = self.parties.get_mut(&victim) {
            party.victim_of = Some(circle.len());
        }
        (Acquired::Waiting, Some(victim))
    }

    /// Returns what is kept of a transaction, which may be new.
    fn party(&mut self, id: TransactionId, age: Timestamp) -> &mut Party {
        let fresh = || Party {
            age,
            held: Vec::new(),
            inside: Vec::new(),
            waits_for: None,
            after_claims: 0,
            victim_of: None,
        };
        self.parties.entry(id).or_insert_with(fresh)
    }

    /// Returns the state of a waiting transaction's request.
    pub fn poll(&mut self, id: TransactionId) -> Acquired {
        let Some(party) = self.parties.get(&id) else { return Acquired::Granted };
        if let Some(parties) = party.victim_of {
            self.cancel(id);
            return Acquired::Deadlock { parties };
        }
        if party.waits_for.is_some() { Acquired::Waiting } else { Acquired::Granted }
    }

    /// Returns true if a transaction is in line, or was chosen to break a cycle.
    fn is_in_line(&self, id: TransactionId) -> bool {
        self.parties
            .get(&id)
            .is_some_and(|party| party.waits_for.is_some() || party.victim_of.is_some())
    }

    /// Releases all locks of a transaction; returns the transactions that hold one of them now.
    pub fn release(&mut self, id: TransactionId) -> Vec<TransactionId> {
        self.cancel(id);
        let Some(party) = self.parties.remove(&id) else { return Vec::new() };
        self.claims.remove(id, |_| true);
        self.pass_on(party.held)
    }

    /// Gives locks to the next in their lines, and returns those. A claim may come before them.
    fn pass_on(&mut self, keys: Vec<Bytes>) -> Vec<TransactionId> {
        let mut granted = Vec::new();
        for key in keys {
            let Some(mut lock) = self.locks.remove(&key) else { continue };
            let Some(next) = self.next_holder(&key, &lock.waiters) else { continue };
            let place = lock.waiters.iter().position(|waiter| *waiter == next);
            (lock.holder, lock.is_lent) = (next, place.is_none());
            granted.extend(place.and_then(|place| lock.waiters.remove(place)));
            if let Some(party) = self.parties.get_mut(&next) {
                party.waits_for.take_if(|_| !lock.is_lent);
                party.held.push(key.clone());
            }
            self.locks.insert(key, lock);
        }
        granted
    }

    /// Returns the holder of a key's lock.
    pub fn holder(&self, key: &[u8]) -> Option<TransactionId> {
        self.locks.get(key).map(|lock| lock.holder)
    }

    /// Returns true if no lock is held.
    pub fn is_empty(&self) -> bool {
        self.locks.is_empty()
    }

    /// Withdraws a transaction's request.
    fn cancel(&mut self, id: TransactionId) {
        let Some(party) = self.parties.get_mut(&id) else { return };
        party.victim_of = None;
        let Some(key) = party.waits_for.take() else { return };
        if let Some(lock) = self.locks.get_mut(&key) {
            lock.waiters.retain(|waiter| *waiter != id);
        }
    }

    fn age_of(&self, id: TransactionId) -> Timestamp {
        self.parties.get(&id).map_or(Timestamp::ZERO, |party| party.age)
    }

    /// Returns the transactions on the cycle through `id`; none if its path ends. A victim that has
    /// not left yet ends the path, because its cycle is already broken.
    fn circle_through(&self, id: TransactionId) -> Vec<TransactionId> {
        let mut path = vec![id];
        let mut at = id;
        loop {
            let next = self
                .parties
                .get(&at)
                .filter(|party| party.victim_of.is_none())
                .and_then(|party| self.locks.get(party.waits_for.as_ref()?))
                .map(|lock| lock.holder);
            match next {
                None => return Vec::new(),
                Some(next) if next == id => return path,
                // A cycle further on does not go through `id`; it was found when it closed.
                Some(_) if path.len() > self.parties.len() => return Vec::new(),
                Some(next) => {
                    path.push(next);
                    at = next;
                }
            }
        }
    }

    /// Asserts the invariants at the head of this file.
    pub fn check_invariants(&self) {
        for (key, lock) in &self.locks {
            let holds =
                self.parties.get(&lock.holder).is_some_and(|party| party.held.contains(key));
            assert!(holds, "the holder of {key:?} does not know it");
            let has_claim = self.claims.of(lock.holder).next().is_some();
            assert!(!lock.is_lent || has_claim, "{key:?} is lent without a claim");
            for waiter in &lock.waiters {
                let party = self.parties.get(waiter);
                let waits = party.is_some_and(|party| party.waits_for.as_ref() == Some(key));
                assert!(waits, "a waiter of {key:?} does not know it");
            }
        }
    }
}

/// Ends waits for locks from outside ([`Locks::interrupt`]). Clones share one signal.
#[derive(Debug, Clone, Default)]
pub struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    /// Returns true once the waits have been ended.
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// Why a lock was not taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refused {
    /// There is a cycle, and this transaction is the youngest in it.
    Deadlock {
        /// Number of transactions in the cycle.
        parties: usize,
    },
    /// The wait was ended by an [`Interrupt`].
    Interrupted,
}

/// A transaction that holds locks or waits for one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Locker {
    /// Its name, if the program or a client has given it one.
    pub id: Option<TxnId>,
    /// Its label.
    pub label: Option<Arc<str>>,
    /// The timestamp of its first attempt.
    pub age: Timestamp,
}

/// What a transaction has to do with locks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Locking {
    /// The transaction.
    pub who: Locker,
    /// Number of locks that it holds.
    pub held: usize,
    /// The engine's key whose lock it waits for, and the transaction that holds that.
    pub waits_for: Option<(Bytes, Locker)>,
}

/// A deadlock that was resolved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Deadlock {
    /// Counts the deadlocks of a shard, from 1.
    pub number: u64,
    /// The cycle: each transaction waits for a lock of the next one. The first was ended.
    pub cycle: Vec<Locking>,
}

/// A lock table for threads and tasks that wait.
#[derive(Default)]
pub struct Locks {
    table: Mutex<LockTable>,
    waiters: Waiters,
    /// Those that have asked for a lock. Locked after the table, as `waiters`.
    lockers: Mutex<HashMap<TransactionId, Locker>>,
    /// The last deadlocks, the oldest first. Locked after `lockers`.
    deadlocks: Mutex<VecDeque<Deadlock>>,
}

impl Locks {
    /// Takes a key's lock, after the transactions that asked earlier.
    ///
    /// # Errors
    /// Why the lock was not taken. Other locks stay held.
    pub fn acquire(
        &self,
        id: TransactionId,
        age: Timestamp,
        key: &Bytes,
        interrupt: Option<&Interrupt>,
    ) -> std::result::Result<(), Refused> {
        let mut table = lock(&self.table);
        let (mut acquired, victim) = table.acquire(id, age, key);
        self.note_deadlock(&mut table);
        self.waiters.wake(victim.as_slice());
        loop {
            match acquired {
                Acquired::Granted => return Ok(()),
                Acquired::Deadlock { parties } => return Err(Refused::Deadlock { parties }),
                // `interrupt` takes the table's lock before it wakes us, so this cannot miss it.
                Acquired::Waiting if interrupt.is_some_and(Interrupt::is_set) => {
                    table.cancel(id);
                    return Err(Refused::Interrupted);
                }
                Acquired::Waiting => {
                    table = self.waiters.sleep(id, interrupt, table);
                    acquired = table.poll(id);
                }
            }
        }
    }

    /// As [`Locks::acquire`], for a task, which is woken when the answer may have changed. Until
    /// there is one, the transaction must not ask for another key.
    pub fn poll_acquire(
        &self,
        id: TransactionId,
        age: Timestamp,
        key: &Bytes,
        cx: &mut Context<'_>,
    ) -> Poll<std::result::Result<(), Refused>> {
        let mut table = lock(&self.table);
        let (acquired, victim) = match table.is_in_line(id) {
            true => (table.poll(id), None),
            false => table.acquire(id, age, key),
        };
        self.note_deadlock(&mut table);
        self.waiters.wake(victim.as_slice());
        match acquired {
            Acquired::Granted => Poll::Ready(Ok(())),
            Acquired::Deadlock { parties } => Poll::Ready(Err(Refused::Deadlock { parties })),
            Acquired::Waiting => {
                self.waiters.add_task(id, cx.waker());
                Poll::Pending
            }
        }
    }

    /// Records who a transaction is, before it asks for its first lock.
    pub fn introduce(&self, id: TransactionId, locker: Locker) {
        lock(&self.lockers).insert(id, locker);
    }

    /// Remembers the cycle that a request has closed, if it has.
    fn note_deadlock(&self, table: &mut LockTable) {
        let Some(cycle) = table.closed.take() else { return };
        let lockers = lock(&self.lockers);
        let known = |id: &TransactionId| lockers.get(id).cloned().unwrap_or_default();
        let holders = cycle.iter().cycle().skip(1);
        let cycle = cycle.iter().zip(holders).map(|((id, key), (holder, _))| Locking {
            who: known(id),
            held: table.parties.get(id).map_or(0, |party| party.held.len()),
            waits_for: Some((key.clone(), known(holder))),
        });
        let cycle = cycle.collect();
        let mut deadlocks = lock(&self.deadlocks);
        let number = deadlocks.back().map_or(0, |last| last.number) + 1;
        if deadlocks.len() == DEADLOCKS_MAX {
            deadlocks.pop_front();
        }
        deadlocks.push_back(Deadlock { number, cycle });
    }

    /// Returns the last deadlocks, the oldest first.
    pub fn deadlocks(&self) -> Vec<Deadlock> {
        lock(&self.deadlocks).iter().cloned().collect()
    }

    /// Returns the transactions that hold locks or wait for one.
    pub fn all(&self) -> Vec<Locking> {
        self.listed(|_| true)
    }

    /// Returns the transactions that wait for a lock. The search for deadlocks asks often.
    pub fn waiting(&self) -> Vec<Locking> {
        let mut waiting = self.listed(|party| party.waits_for.is_some());
        waiting.retain(|it| it.waits_for.is_some());
        waiting
    }

    fn listed(&self, is_wanted: impl Fn(&Party) -> bool) -> Vec<Locking> {
        let table = lock(&self.table);
        let lockers = lock(&self.lockers);
        let known = |id: &TransactionId| lockers.get(id).cloned().unwrap_or_default();
        let all = table.parties.iter().filter(|(_, party)| is_wanted(party)).map(|(id, party)| {
            let wanted = party.waits_for.clone().filter(|_| party.victim_of.is_none());
            let waits_for =
                wanted.and_then(|key| Some((known(&table.locks.get(&key)?.holder), key)));
            let waits_for = waits_for.map(|(holder, key)| (key, holder));
            Locking { who: known(id), held: party.held.len(), waits_for }
        });
        all.collect()
    }

    /// Takes a transaction out of the line. Locks that it holds stay held.
    pub fn leave_line(&self, id: TransactionId) {
        let mut table = lock(&self.table);
        table.cancel(id);
        self.waiters.wake(&table.give_claim_up(id));
        self.waiters.remove(id);
    }

    /// Ends the lock waits of all transactions that have this interrupt, for good.
    pub fn interrupt(&self, interrupt: &Interrupt) {
        interrupt.0.store(true, Ordering::Release);
        drop(lock(&self.table));
        self.waiters.wake_interrupted();
    }

    /// Releases all locks of a transaction.
    pub fn release(&self, id: TransactionId) {
        let granted = lock(&self.table).release(id);
        self.waiters.wake(&granted);
        self.waiters.remove(id);
        lock(&self.lockers).remove(&id);
    }

    pub(crate) fn is_held(&self, key: &[u8]) -> bool {
        lock(&self.table).owner(None, key).is_some()
    }

    /// Returns true if another transaction holds the key's lock.
    pub fn held_by_other(&self, id: TransactionId, key: &[u8]) -> bool {
        lock(&self.table).owner(Some(id), key).is_some_and(|holder| holder != id)
    }

    /// The same for a transaction that is known by its name only.
    pub fn held_by_other_than(&self, name: &TxnId, key: &[u8]) -> bool {
        let mut table = lock(&self.table);
        let is_it =
            |holder| lock(&self.lockers).get(&holder).is_some_and(|it| it.id == Some(*name));
        table.owner(None, key).is_some_and(|holder| !is_it(holder))
    }

    /// Returns true if no lock is held.
    pub fn is_empty(&self) -> bool {
        lock(&self.table).is_empty()
    }

    /// Releases the memory that is kept for more locks.
    pub(crate) fn shrink_to_fit(&self) {
        lock(&self.table).parties.shrink_to_fit();
        self.waiters.shrink_to_fit();
        lock(&self.lockers).shrink_to_fit();
    }

    /// Returns the transaction that another one waits for.
    #[cfg(all(test, not(shuttle)))]
    pub(crate) fn waits_for(&self, id: TransactionId) -> Option<TransactionId> {
        let table = lock(&self.table);
        let party = table.parties.get(&id).filter(|party| party.victim_of.is_none())?;
        table.holder(party.waits_for.as_ref()?)
    }

    /// Asserts the invariants of the table.
    #[cfg(all(test, not(shuttle)))]
    pub(crate) fn check_invariants(&self) {
        lock(&self.table).check_invariants();
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use super::*;

    const T1: TransactionId = TransactionId(1);
    const T2: TransactionId = TransactionId(2);
    const T3: TransactionId = TransactionId(3);

    fn key(name: &'static str) -> Bytes {
        Bytes::from_static(name.as_bytes())
    }

    /// Requests a lock, with an age equal to the transaction's number.
    fn ask(table: &mut LockTable, id: TransactionId, name: &'static str) -> Acquired {
        let (acquired, _) = table.acquire(id, Timestamp::from_raw(id.0), &key(name));
        table.check_invariants();
        acquired
    }

    #[test]
    fn a_lock_passes_to_the_first_in_line() {
        let mut table = LockTable::default();
        assert_eq!(ask(&mut table, T1, "k"), Acquired::Granted);
        assert_eq!(ask(&mut table, T1, "k"), Acquired::Granted);
        assert_eq!(ask(&mut table, T2, "k"), Acquired::Waiting);
        assert_eq!(ask(&mut table, T3, "k"), Acquired::Waiting);
        assert_eq!(table.release(T1), [T2]);
        assert_eq!((table.poll(T2), table.poll(T3)), (Acquired::Granted, Acquired::Waiting));
        assert_eq!(table.release(T2), [T3]);
        assert_eq!(table.release(T3), []);
        assert!(table.is_empty());
    }

    #[test]
    fn the_youngest_in_a_circle_of_two_is_the_victim_whoever_closes_it() {
        let mut table = LockTable::default();
        ask(&mut table, T1, "a");
        ask(&mut table, T2, "b");
        assert_eq!(ask(&mut table, T1, "b"), Acquired::Waiting);
        assert_eq!(ask(&mut table, T2, "a"), Acquired::Deadlock { parties: 2 });
        assert_eq!(table.release(T2), [T1]);

        let mut table = LockTable::default();
        ask(&mut table, T1, "a");
        ask(&mut table, T2, "b");
        assert_eq!(ask(&mut table, T2, "a"), Acquired::Waiting);
        let (acquired, victim) = table.acquire(T1, Timestamp::from_raw(1), &key("b"));
        assert_eq!((acquired, victim), (Acquired::Waiting, Some(T2)));
        assert_eq!(table.poll(T2), Acquired::Deadlock { parties: 2 });
        table.release(T2);
        assert_eq!(table.poll(T1), Acquired::Granted);
    }

    #[test]
    fn circles_of_three_to_six_are_found_and_lines_are_not() {
        for parties in 3..=6u64 {
            let names = ["a", "b", "c", "d", "e", "f"];
            let mut table = LockTable::default();
            for n in 0..parties {
                ask(&mut table, TransactionId(n + 1), names[n as usize]);
            }
            for n in 0..parties - 1 {
                let next = names[n as usize + 1];
                assert_eq!(ask(&mut table, TransactionId(n + 1), next), Acquired::Waiting);
            }
            let last = ask(&mut table, TransactionId(parties), "a");
            assert_eq!(last, Acquired::Deadlock { parties: parties as usize });
        }
    }

    #[test]
    fn whoever_is_interrupted_leaves_the_line() {
        let locks = Locks::default();
        let age = Timestamp::from_raw(1);
        let interrupt = Interrupt::default();
        locks.acquire(T1, age, &key("a"), None).unwrap();
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| locks.acquire(T2, age, &key("a"), Some(&interrupt)));
            while locks.waits_for(T2).is_none() {
                std::thread::yield_now();
            }
            locks.interrupt(&interrupt);
            assert_eq!(waiting.join().unwrap(), Err(Refused::Interrupted));
        });
        locks.check_invariants();
        locks.release(T2);
        locks.release(T1);
        assert!(locks.is_empty());
        // A free lock is taken despite the interrupt, because no wait is needed.
        assert_eq!(locks.acquire(T2, age, &key("a"), Some(&interrupt)), Ok(()));
    }

    #[test]
    fn a_task_is_woken_by_its_lock_or_to_break_a_circle() {
        struct Woken(AtomicBool);
        impl std::task::Wake for Woken {
            fn wake(self: Arc<Self>) {
                self.0.store(true, Ordering::Relaxed);
            }
        }
        let (locks, woken) = (Locks::default(), Arc::new(Woken(AtomicBool::new(false))));
        let was_woken = || woken.0.swap(false, Ordering::Relaxed);
        let waker = woken.clone().into();
        let poll = |id: TransactionId, name| {
            let age = Timestamp::from_raw(id.0);
            locks.poll_acquire(id, age, &key(name), &mut Context::from_waker(&waker))
        };
        assert_eq!(poll(T1, "a"), Poll::Ready(Ok(())));
        assert_eq!((poll(T2, "a"), poll(T3, "a")), (Poll::Pending, Poll::Pending));
        assert_eq!(poll(T2, "a"), Poll::Pending);
        locks.leave_line(T2);
        assert!(!was_woken());
        locks.release(T1);
        assert!(was_woken());
        assert_eq!(poll(T3, "a"), Poll::Ready(Ok(())));

        assert_eq!((poll(T2, "b"), poll(T3, "b")), (Poll::Ready(Ok(())), Poll::Pending));
        assert_eq!(poll(T2, "a"), Poll::Pending);
        assert!(was_woken());
        assert_eq!(poll(T3, "b"), Poll::Ready(Err(Refused::Deadlock { parties: 2 })));
        locks.check_invariants();
        locks.release(T3);
        assert_eq!(poll(T2, "a"), Poll::Ready(Ok(())));
        locks.release(T2);
        assert!(locks.is_empty() && locks.waiters.is_empty());
    }

    #[test]
    fn an_older_attempt_survives_by_its_age() {
        let mut table = LockTable::default();
        let old = Timestamp::from_raw(1);
        let young = Timestamp::from_raw(9);
        table.acquire(T2, old, &key("a"));
        table.acquire(T1, young, &key("b"));
        table.acquire(T1, young, &key("a"));
        let (acquired, victim) = table.acquire(T2, old, &key("b"));
        assert_eq!((acquired, victim), (Acquired::Waiting, Some(T1)));
    }
}
