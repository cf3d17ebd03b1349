//! Locks of ranges, for transactions that scan what others keep writing.
//!
//! A claim stands for the locks of all free keys in a range. When another transaction asks for one
//! of them, that lock is lent to the claimant first. So every wait is for a key, and deadlocks are
//! found as ever. A transaction that has a lock inside the range is not held up by the claim.
//! Others that ask after the claim also wait for it if the key is held and then released: each
//! would be inside then, and workers that go from key to key could hold the claimant up for ever.
//!
//! ```text
//!   lock the first key ──► claim the range ──► lock each key that others hold there, in order
//! ```
//!
//! Of two ranges that overlap, one has the first key of the other, so they take turns.

use std::collections::VecDeque;
use std::iter::successors;

use base::{KeyRange, KeyspaceId, key};
use bytes::Bytes;
use storage::sync::lock;

use super::{Lock, LockTable, Locks, TransactionId};

/// A range that a transaction locks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Claim {
    pub(crate) holder: TransactionId,
    pub(crate) keyspace: KeyspaceId,
    /// The user's keys, whatever their bucket.
    pub(crate) keys: KeyRange,
}

/// Whether the holder of a claim still waits for keys in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Waiting,
    Granted,
}

impl Claim {
    /// Returns the engine's key that `lock_range` locks first.
    pub(crate) fn first_key(&self) -> Bytes {
        self.keyspace.encode(&self.keys.start).into()
    }

    pub(super) fn covers(&self, key: &[u8]) -> bool {
        key::decode(key).is_some_and(|(id, key)| id == self.keyspace && self.keys.contains(key))
    }
}

impl LockTable {
    /// Returns the holder of a key, or else the claimant that a transaction would wait for. `asker`
    /// is `None` if it is not known here.
    pub(super) fn owner(
        &mut self,
        asker: Option<TransactionId>,
        key: &[u8],
    ) -> Option<TransactionId> {
        self.holder(key).or_else(|| self.claimant(asker, key, u64::MAX))
    }

    /// Returns the claimant that holds a transaction up, of the claims below a number.
    fn claimant(
        &mut self,
        asker: Option<TransactionId>,
        key: &[u8],
        below: u64,
    ) -> Option<TransactionId> {
        let is_lent = |key: &Bytes| self.locks.get(key).is_some_and(|lock| lock.is_lent);
        let mut is_inside = |claim: &Claim| {
            let Some(party) = asker.and_then(|id| self.parties.get_mut(&id)) else { return false };
            if party.inside.iter().rev().any(|key| claim.covers(key)) {
                return true;
            }
            // A key that is not lent stays held until the transaction ends.
            let found = party.held.iter().rev().find(|key| claim.covers(key) && !is_lent(key));
            party.inside.extend(found.cloned());
            found.is_some()
        };
        let mut claims = self.claims.with_key(key, below);
        Some(claims.find(|it| Some(it.holder) != asker && !is_inside(it))?.holder)
    }

    /// Lends a free key to the claimant of its range, before another transaction asks for it. A
    /// lent one goes to a transaction that no claim holds up.
    pub(super) fn apply_claims(&mut self, asker: TransactionId, key: &Bytes) {
        if self.claims.is_empty() {
            return;
        }
        let holder = match (self.claimant(Some(asker), key, u64::MAX), self.locks.get_mut(key)) {
            (Some(holder), None) => {
                let lent = Lock { holder, waiters: VecDeque::new(), is_lent: true };
                self.locks.insert(key.clone(), lent);
                holder
            }
            (claimant, Some(lock))
                if lock.is_lent && (claimant.is_none() || lock.holder == asker) =>
            {
                lock.is_lent = false;
                let before = std::mem::replace(&mut lock.holder, asker);
                self.parties.entry(before).and_modify(|it| it.held.retain(|held| held != key));
                asker
            }
            _ => return,
        };
        self.parties.entry(holder).and_modify(|party| party.held.push(key.clone()));
    }

    /// Returns who gets a released key: one of its line, or a claimant to which it is lent. `None`
    /// if the line is empty.
    pub(super) fn next_holder(
        &mut self,
        key: &Bytes,
        line: &VecDeque<TransactionId>,
    ) -> Option<TransactionId> {
        let first = *line.front()?;
        let mut held_up_by = |id| {
            let earlier = self.parties.get(&id)?.after_claims;
            self.claimant(Some(id), key, earlier)
        };
        let Some(claimant) = held_up_by(first) else { return Some(first) };
        if let Some(free) = line.iter().find(|id| held_up_by(**id).is_none()) {
            return Some(*free);
        }
        // If the claimant waits for one of the line, through any others, that would be a cycle.
        let wanted = |id: &TransactionId| self.parties.get(id)?.waits_for.as_ref();
        let path = successors(Some(claimant), |id| self.holder(wanted(id)?));
        path.take(self.parties.len()).find(|id| wanted(id) == Some(key)).or(Some(claimant))
    }

    /// Ends the claim that a transaction waits with; returns those that get a key lent for it.
    pub(super) fn give_claim_up(&mut self, id: TransactionId) -> Vec<TransactionId> {
        let has_ended = self.claims.remove(id, |stage| stage == Stage::Waiting);
        let Some(party) = self.parties.get_mut(&id).filter(|_| has_ended) else {
            return Vec::new();
        };
        let is_over = |key: &mut Bytes| {
            self.locks.get(key).is_some_and(|lock| lock.is_lent)
                && !self.claims.of(id).any(|claim| claim.covers(key))
        };
        let keys = party.held.extract_if(.., is_over).collect();
        self.pass_on(keys)
    }
}

impl Locks {
    /// Returns how many claims a transaction has with this one.
    pub(crate) fn claims_with(&self, claim: &Claim) -> usize {
        1 + lock(&self.table).claims.of(claim.holder).filter(|it| *it != claim).count()
    }

    /// Makes a claim whose holder has the first key, unless it is there. Returns the next key that
    /// the holder has to wait for.
    pub(crate) fn claim(&self, claim: &Claim) -> Option<Bytes> {
        let buckets = Vec::from_iter(claim.keyspace.ranges(&claim.keys));
        let mut table = lock(&self.table);
        let inside = buckets.iter().filter_map(|bucket| {
            let from = table.locks.range(bucket.start.clone()..);
            let mut locks = from.take_while(|(key, _)| bucket.contains(key));
            Some(locks.find(|(_, lock)| lock.holder != claim.holder)?.0)
        });
        // The order in which programs lock that avoid deadlocks.
        let next = inside.min_by_key(|key| key::decode(key)).cloned();
        let stage = if next.is_some() { Stage::Waiting } else { Stage::Granted };
        match table.claims.stage_of(claim) {
            Stage::Granted => return None,
            known => *known = stage,
        }
        next
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use base::Timestamp;

    use super::*;
    use crate::locks::Acquired;

    /// The claimant waits for that transaction, so it would be a deadlock otherwise.
    #[test]
    fn a_transaction_with_a_lock_inside_gets_a_key_that_was_only_lent() {
        let (locks, keyspace) = (Locks::default(), KeyspaceId(1));
        let [inside, holder, outside] = [1, 2, 3].map(TransactionId);
        let key = |name: &str| Bytes::from(keyspace.encode(name.as_bytes()));
        let ask = |id, name| lock(&locks.table).acquire(id, Timestamp::ZERO, &key(name)).0;
        ask(inside, "e");
        ask(holder, "b");
        assert_eq!(locks.claim(&Claim { holder, keyspace, keys: ("b"..).into() }), Some(key("e")));
        assert_eq!((ask(holder, "e"), ask(outside, "f")), (Acquired::Waiting, Acquired::Waiting));
        assert_eq!(ask(inside, "f"), Acquired::Granted);
        assert_eq!(locks.waits_for(outside), Some(inside));
        // The held keys are searched only once.
        assert_eq!((ask(inside, "a"), ask(inside, "g")), (Acquired::Granted, Acquired::Granted));
        assert_eq!(lock(&locks.table).parties[&inside].inside, [key("e")]);
        for id in [holder, inside, outside] {
            locks.check_invariants();
            locks.release(id);
        }
        assert!(locks.is_empty());
    }

    struct Bed(Locks);

    impl Bed {
        fn key(name: &str) -> Bytes {
            KeyspaceId(1).encode(name.as_bytes()).into()
        }

        fn ask(&self, id: u64, name: &str) -> Acquired {
            lock(&self.0.table).acquire(TransactionId(id), Timestamp::ZERO, &Bed::key(name)).0
        }

        /// Returns true if the range is granted; otherwise the claimant waits for its next key.
        fn claim(&self, id: u64, from: &'static str, to: &'static str) -> bool {
            assert_eq!(self.ask(id, from), Acquired::Granted);
            let (holder, keys) = (TransactionId(id), (from..to).into());
            let next = self.0.claim(&Claim { holder, keyspace: KeyspaceId(1), keys });
            next.inspect(|key| _ = lock(&self.0.table).acquire(holder, Timestamp::ZERO, key))
                .is_none()
        }

        fn end(&self, id: u64) {
            self.0.release(TransactionId(id));
            self.0.check_invariants();
        }

        fn waits_for(&self, id: u64) -> Option<u64> {
            self.0.waits_for(TransactionId(id)).map(|holder| holder.0)
        }
    }

    /// Each newcomer got a key from the one before it, and with it the right to the next.
    #[test]
    fn a_released_key_lets_no_newcomer_into_a_claimed_range() {
        let bed = Bed(Locks::default());
        bed.ask(1, "j");
        assert!(!bed.claim(9, "b", "z"));
        assert_eq!((bed.ask(1, "k"), bed.ask(2, "k")), (Acquired::Granted, Acquired::Waiting));
        bed.end(1);
        assert_eq!(bed.waits_for(2), Some(9));
        assert!(bed.claim(9, "b", "z"));
        bed.end(9);
        assert_eq!(lock(&bed.0.table).holder(&Bed::key("k")), Some(TransactionId(2)));
    }

    #[test]
    fn it_goes_to_one_for_which_the_claimant_waits() {
        let bed = Bed(Locks::default());
        [(1, "k"), (2, "c"), (3, "a")].into_iter().for_each(|(id, name)| _ = bed.ask(id, name));
        assert!(!bed.claim(9, "b", "z"));
        [(4, "k"), (3, "k"), (2, "a")].into_iter().for_each(|(id, name)| _ = bed.ask(id, name));
        bed.end(1);
        assert_eq!([9, 2, 3, 4].map(|id| bed.waits_for(id)), [Some(2), Some(3), None, Some(3)]);
    }

    /// It may have a key of the range in another shard, for which the claimant would wait next.
    #[test]
    fn one_that_has_asked_before_the_claim_keeps_its_place() {
        let bed = Bed(Locks::default());
        assert_eq!((bed.ask(1, "k"), bed.ask(2, "k")), (Acquired::Granted, Acquired::Waiting));
        assert!(!bed.claim(9, "b", "z"));
        bed.end(1);
        assert_eq!(bed.waits_for(9), Some(2));
    }

    /// The writer got into the range that was granted.
    #[test]
    fn a_key_that_was_lent_for_one_claim_is_lent_for_the_next() {
        let bed = Bed(Locks::default());
        bed.ask(1, "e");
        assert!(!bed.claim(9, "a", "z") && bed.claim(1, "m", "p"));
        assert_eq!((bed.ask(2, "n"), bed.waits_for(2)), (Acquired::Waiting, Some(9)));
        bed.end(9);
        assert_eq!(bed.waits_for(2), Some(1));
    }
}
