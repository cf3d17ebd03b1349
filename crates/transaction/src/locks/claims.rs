//! The locked ranges of a shard, found by a key in them or by their holder.

use std::collections::{BTreeMap, BTreeSet};

use base::{KeyspaceId, RangeIndex, key};

use super::TransactionId;
use super::ranges::{Claim, Stage};

/// Claims with numbers that rise.
#[derive(Default)]
pub(super) struct Claims {
    all: BTreeMap<u64, (Claim, Stage)>,
    by_holder: BTreeSet<(TransactionId, u64)>,
    by_key: BTreeMap<KeyspaceId, RangeIndex>,
    /// The number of the next one.
    next: u64,
}

impl std::fmt::Debug for Claims {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.all.fmt(f)
    }
}

impl Claims {
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Returns the number that the next claim gets.
    pub(super) fn next_number(&self) -> u64 {
        self.next
    }

    /// Returns the stage of a claim, which is added as waiting if it is new.
    pub(super) fn stage_of(&mut self, claim: &Claim) -> &mut Stage {
        let known = self.numbers_of(claim.holder).find(|number| self.all[number].0 == *claim);
        let number = known.unwrap_or(self.next);
        let (_, stage) = self.all.entry(number).or_insert_with(|| {
            self.next += 1;
            self.by_holder.insert((claim.holder, number));
            self.by_key.entry(claim.keyspace).or_default().insert(number, claim.keys.clone());
            (claim.clone(), Stage::Waiting)
        });
        stage
    }

    /// Removes the claims of a transaction that are in some stages. Returns true if there were any.
    pub(super) fn remove(&mut self, holder: TransactionId, is_it: impl Fn(Stage) -> bool) -> bool {
        let ended = Vec::from_iter(self.numbers_of(holder).filter(|it| is_it(self.all[it].1)));
        for (number, (claim, _)) in ended.iter().filter_map(|it| self.all.remove_entry(it)) {
            self.by_holder.remove(&(holder, number));
            let index = self.by_key.entry(claim.keyspace).or_default();
            index.remove(number, &claim.keys);
            if index.is_empty() {
                self.by_key.remove(&claim.keyspace);
            }
        }
        if self.is_empty() {
            // An emptied map keeps memory.
            *self = Claims { next: self.next, ..Claims::default() };
        }
        !ended.is_empty()
    }

    /// Returns the claims of a transaction.
    pub(super) fn of(&self, holder: TransactionId) -> impl Iterator<Item = &Claim> {
        self.numbers_of(holder).map(|number| &self.all[&number].0)
    }

    /// Returns the claims below a number that have an engine's key, the oldest first.
    pub(super) fn with_key(&self, key: &[u8], below: u64) -> impl Iterator<Item = &Claim> {
        let mut found = Vec::new();
        if let Some((keyspace, key)) = key::decode(key)
            && let Some(index) = self.by_key.get(&keyspace)
        {
            index.find(|from| (key >= from).then_some(key), |number| found.push(number));
        }
        found.retain(|number| *number < below);
        found.sort_unstable();
        found.into_iter().map(|number| &self.all[&number].0)
    }

    fn numbers_of(&self, holder: TransactionId) -> impl Iterator<Item = u64> {
        self.by_holder.range((holder, 0)..=(holder, u64::MAX)).map(|(_, number)| *number)
    }
}

#[cfg(test)]
mod tests {
    use base::KeyRange;
    use env::SeededRandom;

    use super::*;

    #[test]
    fn claims_are_found_as_in_a_list() {
        let (mut claims, mut list) = (Claims::default(), Vec::<(Claim, Stage)>::new());
        let mut random = SeededRandom::new(1);
        for _ in 0..2000 {
            let [holder, keyspace, from, length, step] = [4, 2, 5, 3, 6].map(|n| random.below(n));
            let (holder, keyspace) = (TransactionId(holder), KeyspaceId(keyspace as u32));
            let keys = KeyRange::new(vec![from as u8], vec![(from + length + 1) as u8]);
            let claim = Claim { holder, keyspace, keys };
            let (key, stage) =
                (claim.first_key(), [Stage::Waiting, Stage::Granted][step as usize % 2]);
            if step < 2 {
                let ended = list.extract_if(.., |it| it.0.holder == holder && it.1 == stage);
                assert_eq!(claims.remove(holder, |it| it == stage), ended.count() > 0);
            } else {
                *claims.stage_of(&claim) = stage;
                match list.iter_mut().find(|it| it.0 == claim) {
                    Some(known) => known.1 = stage,
                    None => list.push((claim, stage)),
                }
            }
            let listed = || list.iter().map(|(claim, _)| claim);
            assert!(claims.with_key(&key, u64::MAX).eq(listed().filter(|it| it.covers(&key))));
            assert!(claims.of(holder).eq(listed().filter(|it| it.holder == holder)));
        }
    }
}
