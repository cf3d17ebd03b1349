//! The watches of a stream that the feed serves, found by their keys.
//!
//! A change is only shown to those that it may concern, so thousands of idle watches cost it
//! nothing. [`Watcher::next`] of the others stays behind until they leave.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use base::RangeIndex;

use super::Watcher;
use crate::feed::Commit;

/// Watches by their ids.
#[derive(Default)]
pub(super) struct Current {
    all: BTreeMap<i64, Watcher>,
    /// By the numbers of their interests.
    ids: HashMap<u64, i64>,
    keys: RangeIndex,
}

impl Current {
    pub(super) fn all(&self) -> &BTreeMap<i64, Watcher> {
        &self.all
    }

    pub(super) fn get_mut(&mut self, id: i64) -> Option<&mut Watcher> {
        self.all.get_mut(&id)
    }

    pub(super) fn insert(&mut self, watcher: Watcher) {
        self.ids.insert(watcher.interest.number, watcher.id);
        self.keys.insert(watcher.interest.number, watcher.interest.keys.clone());
        self.all.insert(watcher.id, watcher);
    }

    /// Returns false if there is no such watch.
    pub(super) fn remove(&mut self, id: i64) -> bool {
        let Some(Watcher { interest, .. }) = self.all.remove(&id) else { return false };
        self.ids.remove(&interest.number);
        self.keys.remove(interest.number, &interest.keys);
        true
    }

    /// Removes all watches. They were served up to `seen`, in the history after `replaced`.
    pub(super) fn take(&mut self, seen: i64, replaced: i64) -> Vec<Watcher> {
        let mut all: Vec<_> = std::mem::take(self).all.into_values().collect();
        for watcher in all.iter_mut().filter(|it| it.replaced == replaced) {
            watcher.next = watcher.next.max(seen + 1);
        }
        all
    }

    /// Returns the ids of the watches that have a key which some commits change.
    pub(super) fn concerned(&self, commits: &[Arc<Commit>]) -> BTreeSet<i64> {
        let mut ids = BTreeSet::new();
        for commit in commits {
            self.keys.find(|key| commit.events.first_from(key), |it| _ = ids.insert(self.ids[&it]));
        }
        ids
    }
}
