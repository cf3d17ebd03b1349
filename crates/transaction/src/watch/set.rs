//! The watches of a shard, found by the keys of commits. All other commits wait meanwhile, so a
//! commit must not be compared with each of a thousand watches.
//!
//! ```text
//!   [ in the index, until it is made anew | newer ones, which get every commit ]
//! ```

use std::sync::Arc;

use base::KeyRange;
use base::buckets::prefix_len;

use super::WatchQueue;
use super::ranges::Ranges;
use crate::WriteSet;

/// A search takes about as long as so many watches take to pass over a commit. So does making the
/// index, for each watch in it.
const SEARCH_COST: usize = if cfg!(test) { 1 } else { 8 };

/// The queues of watches.
#[derive(Default)]
pub(crate) struct WatchSet {
    all: Vec<Arc<WatchQueue>>,
    index: Option<Box<Index>>,
    /// Visits since the index was made that a new one may have saved.
    wasted: usize,
}

struct Index {
    /// The number of watches in it.
    len: usize,
    by_key: Ranges,
    /// Those of a part of a hashed keyspace.
    by_user_key: Ranges,
}

impl WatchSet {
    pub(crate) fn add(&mut self, watch: Arc<WatchQueue>) {
        self.all.push(watch);
    }

    /// Returns all that have a reader.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<WatchQueue>> {
        self.all.iter().filter(|watch| !watch.is_gone())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Forgets those without a reader.
    pub(crate) fn trim(&mut self) {
        let before = self.all.len();
        self.all.retain(|watch| !watch.is_gone());
        if self.all.len() < before {
            self.index = None;
        }
    }

    /// Visits each watch once that has one of the written keys, and perhaps others. Without
    /// `writes` it visits all.
    pub(crate) fn visit<'w>(
        &mut self,
        writes: Option<impl Iterator<Item = &'w WriteSet>>,
        mut visit: impl FnMut(&WatchQueue),
    ) {
        if self.wasted > SEARCH_COST * self.all.len() {
            self.trim();
            self.index = (self.all.len() > SEARCH_COST).then(|| Box::new(Index::of(&self.all)));
            self.wasted = 0;
        }
        let indexed = self.index.as_ref().map_or(0, |index| index.len);
        let found = self.index.as_ref().and_then(|index| index.find(writes?));
        let rest = if found.is_some() { indexed } else { 0 }..self.all.len();
        for number in found.into_iter().flatten().chain(rest) {
            let is_gone = self.all[number].is_gone();
            self.wasted += usize::from(is_gone || number >= indexed);
            if !is_gone {
                visit(&self.all[number]);
            }
        }
    }
}

impl Index {
    fn of(watches: &[Arc<WatchQueue>]) -> Index {
        let (mut keys, mut user_keys) = (Vec::new(), Vec::new());
        for (number, watch) in watches.iter().enumerate() {
            match watch.user_keys.as_ref().filter(|keys| **keys != KeyRange::all()) {
                Some(some) => user_keys.push((number, some.clone())),
                None => keys.push((number, watch.range.clone())),
            }
        }
        Index { len: watches.len(), by_key: Ranges::new(keys), by_user_key: Ranges::new(user_keys) }
    }

    /// Returns the watches that may have a written key; `None` if it is quicker to ask all.
    fn find<'w>(&self, writes: impl Iterator<Item = &'w WriteSet>) -> Option<Vec<usize>> {
        let (mut found, mut cost, mut cost_of_all) = (Vec::new(), 0, 0);
        for writes in writes {
            cost += SEARCH_COST * writes.len();
            cost_of_all += self.len;
            for (key, _) in writes.iter() {
                if cost + found.len() > cost_of_all {
                    return None;
                }
                self.by_key.find(key, &mut found);
                self.by_user_key.find(&key[prefix_len(key)..], &mut found);
            }
        }
        found.sort_unstable();
        found.dedup();
        Some(found)
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use base::{KeyspaceId, Timestamp};
    use env::{SeededRandom, SimDisk};
    use storage::sync::Ordering;

    use super::*;
    use crate::Room;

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
                    set.visit(Some([&writes].into_iter()), |watch| {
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
