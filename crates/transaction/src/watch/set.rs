//! The watches of a shard, found by the keys of commits. All other commits wait meanwhile, so a
//! commit must not be compared with each of a thousand watches.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use base::buckets::prefix_len;
use base::{KeyRange, RangeIndex, key};

use super::WatchQueue;
use crate::WriteSet;

/// A search takes about as long as so many watches take to pass over a commit.
const SEARCH_COST: usize = if cfg!(test) { 1 } else { 8 };

/// The queues of watches.
#[derive(Default)]
pub(crate) struct WatchSet {
    all: BTreeMap<u64, Arc<WatchQueue>>,
    by_key: RangeIndex,
    /// Those of a part of a hashed keyspace.
    by_user_key: RangeIndex,
    /// The sum of their [`further_buckets`]. To ask such a watch may take a search in each bucket.
    buckets: usize,
    /// The number of watches at which it looks for those without a reader.
    trim_at: usize,
}

impl WatchSet {
    pub(crate) fn add(&mut self, watch: Arc<WatchQueue>) {
        if self.all.len() >= self.trim_at {
            self.trim();
        }
        let number = self.all.last_key_value().map_or(0, |(last, _)| last + 1);
        let (index, range) = self.place_of(&watch);
        index.insert(number, range.clone());
        self.buckets += further_buckets(&watch);
        self.all.insert(number, watch);
    }

    fn place_of<'w>(&mut self, watch: &'w WatchQueue) -> (&mut RangeIndex, &'w KeyRange) {
        match watch.user_keys.as_ref().filter(|keys| **keys != KeyRange::all()) {
            Some(keys) => (&mut self.by_user_key, keys),
            None => (&mut self.by_key, &watch.range),
        }
    }

    /// Returns all that have a reader.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &WatchQueue> {
        self.all.values().map(|watch| &**watch).filter(|watch| !watch.is_gone())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Forgets those without a reader.
    pub(crate) fn trim(&mut self) {
        let gone = self.all.iter().filter(|(_, watch)| watch.is_gone());
        for (number, watch) in Vec::from_iter(gone.map(|(number, it)| (*number, it.clone()))) {
            let (index, range) = self.place_of(&watch);
            index.remove(number, range);
            self.buckets -= further_buckets(&watch);
            self.all.remove(&number);
        }
        self.trim_at = 2 * self.all.len();
    }

    /// Visits each watch once that has one of the written keys, and perhaps others.
    pub(crate) fn visit<'w>(
        &self,
        writes: impl Iterator<Item = &'w WriteSet>,
        visit: impl FnMut(&WatchQueue),
    ) {
        let Some(found) = self.find(writes) else { return self.iter().for_each(visit) };
        found.iter().map(|it| &*self.all[it]).filter(|watch| !watch.is_gone()).for_each(visit);
    }

    /// Returns the watches that may have a written key; `None` if it is quicker to ask all.
    fn find<'w>(&self, writes: impl Iterator<Item = &'w WriteSet>) -> Option<Vec<u64>> {
        let mut found = Vec::new();
        for writes in writes {
            let user_keys = if self.by_user_key.is_empty() { 0 } else { writes.len() };
            let asking_all = self.all.len() + SEARCH_COST * self.buckets;
            if SEARCH_COST * (1 + user_keys) + found.len() >= asking_all {
                return None;
            }
            let first_from = |from: &[u8]| Some(&writes.first(Bound::Included(from), None)?.0[..]);
            self.by_key.find(first_from, |number| found.push(number));
            let keys = writes.iter().take(user_keys).map(|(key, _)| &key[prefix_len(key)..]);
            let mut keys = Vec::from_iter(keys);
            keys.sort_unstable();
            let first_from = |from: &[u8]| keys.get(keys.partition_point(|it| *it < from)).copied();
            self.by_user_key.find(first_from, |number| found.push(number));
        }
        found.sort_unstable();
        found.dedup();
        Some(found)
    }
}

/// Returns in how many buckets after the first a watch of a part of a hashed keyspace lies.
fn further_buckets(watch: &WatchQueue) -> usize {
    let part = watch.user_keys.as_ref().filter(|keys| **keys != KeyRange::all());
    let place = key::decode(&watch.range.start).zip(part);
    place.map_or(0, |((id, _), keys)| id.ranges(keys).len().saturating_sub(1))
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use base::{KeyspaceId, Timestamp};
    use env::{SeededRandom, SimDisk};
    use storage::sync::Ordering;

    use super::*;
    use crate::Room;

    /// Each searched each bucket, while all other commits waited.
    #[test]
    fn a_large_commit_in_a_hashed_keyspace_passes_over_narrow_watches() {
        let pin = Arc::new(crate::tests::engine(&SimDisk::new()).pin_at(Timestamp::ZERO).unwrap());
        let (id, mut set) = (KeyspaceId::hashed(3, 64).unwrap(), WatchSet::default());
        for keys in (0..100).map(|key| KeyRange::prefix(&[0, key][..])) {
            let watch = WatchQueue::new(id.range(&keys), Some(keys), pin.clone(), Room::whole());
            set.add(Arc::new(watch));
        }
        let (mut writes, mut visits) = (WriteSet::default(), 0);
        let keys = (0..200).map(|key| [1, key]).chain([[0, 7]]);
        keys.for_each(|key| writes.write(id.encode(&key).into(), None).unwrap());
        set.visit([&writes].into_iter(), |_| visits += 1);
        assert_eq!(visits, 1);
    }

    #[test]
    fn a_commit_visits_its_watches_once_and_few_others() {
        let pin = Arc::new(crate::tests::engine(&SimDisk::new()).pin_at(Timestamp::ZERO).unwrap());
        let keyspaces = [KeyspaceId(1), KeyspaceId(2), KeyspaceId::hashed(3, 4).unwrap()];
        let (random, mut set) = (&mut SeededRandom::new(1), WatchSet::default());
        let (mut watches, mut visits, mut all) = (Vec::<Arc<WatchQueue>>::new(), 0, 0);
        for _ in 0..3000 {
            let (id, first) = (keyspaces[random.below(3) as usize], random.below(200) as u8);
            let last = first + random.below(6) as u8;
            match random.below(100) {
                0..12 => {
                    let start = if random.chance(30) { vec![] } else { vec![first] };
                    let end = random.chance(950).then(|| vec![last].into());
                    let keys = KeyRange { start: start.into(), end };
                    let (range, keys) = (id.range(&keys), id.buckets().map(|_| keys));
                    let watch = Arc::new(WatchQueue::new(range, keys, pin.clone(), Room::whole()));
                    set.add(watch.clone());
                    watches.push(watch);
                }
                12..16 if !watches.is_empty() => {
                    let gone = watches.swap_remove(usize::from(first) % watches.len());
                    gone.is_gone.store(true, Ordering::Release);
                }
                16 => set.trim(),
                _ => {
                    let (mut writes, mut seen) = (WriteSet::default(), Vec::new());
                    for key in first..=last {
                        writes.write(id.encode(&[key]).into(), None).unwrap();
                    }
                    set.visit([&writes].into_iter(), |watch| {
                        assert!(!watch.is_gone());
                        seen.push(std::ptr::from_ref(watch));
                    });
                    for watch in &watches {
                        let least = usize::from(writes.iter().any(|(key, _)| watch.contains(key)));
                        let times = seen.iter().filter(|it| **it == Arc::as_ptr(watch)).count();
                        assert!((least..=1).contains(&times));
                    }
                    (visits, all) = (visits + seen.len(), all + watches.len());
                }
            }
        }
        assert!(5 * visits < all, "{visits} visits of {all}");
    }
}
