//! The watches of a stream that the feed serves, found by their keys.
//!
//! A change is only shown to those that it may concern, so thousands of idle watches of single keys
//! cost it nothing. [`Watcher::next`] of the others stays behind until they leave.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use super::Watcher;
use crate::feed::Commit;

/// Watches by their ids.
#[derive(Default)]
pub(super) struct Current {
    all: BTreeMap<i64, Watcher>,
    of_keys: HashMap<Vec<u8>, BTreeSet<i64>>,
    of_ranges: BTreeSet<i64>,
}

impl Current {
    pub(super) fn all(&self) -> &BTreeMap<i64, Watcher> {
        &self.all
    }

    pub(super) fn get_mut(&mut self, id: i64) -> Option<&mut Watcher> {
        self.all.get_mut(&id)
    }

    pub(super) fn insert(&mut self, watcher: Watcher) {
        match watcher.span.is_single() {
            true => self.of_keys.entry(watcher.span.start.clone()).or_default().insert(watcher.id),
            false => self.of_ranges.insert(watcher.id),
        };
        self.all.insert(watcher.id, watcher);
    }

    /// Returns false if there is no such watch.
    pub(super) fn remove(&mut self, id: i64) -> bool {
        let Some(Watcher { span, .. }) = self.all.remove(&id) else { return false };
        self.of_ranges.remove(&id);
        if self.of_keys.get_mut(&span.start).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
            self.of_keys.remove(&span.start);
        }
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
        let keys =
            commits.iter().flat_map(|commit| commit.events.iter()).map(|event| &event.row.key);
        let of_ranges = self.of_ranges.iter().filter(|id| {
            let span = &self.all[id].span;
            commits.iter().any(|commit| !commit.events.within(span).is_empty())
        });
        keys.filter_map(|key| self.of_keys.get(key)).flatten().chain(of_ranges).copied().collect()
    }
}
