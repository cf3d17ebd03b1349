//! Which watches a change concerns: only their streams are woken, however many others there are.
//!
//! Nor does a stream read the changes that have not woken it: its [`Bell`] knows up to which
//! revision there was none for it.

use std::collections::HashMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use base::{KeyRange, RangeIndex};
use tokio::sync::Notify;

use crate::feed::Events;
use crate::span::Span;

/// The keys of all watches of this server.
#[derive(Default)]
pub(crate) struct Interests(Mutex<Table>);

#[derive(Default)]
struct Table {
    last: u64,
    bells: HashMap<u64, Arc<Bell>>,
    keys: RangeIndex,
    /// The bells have rung for the changes up to this revision.
    revision: i64,
}

/// Wakes a stream.
pub(crate) struct Bell {
    notify: Notify,
    /// The revision after which it has first rung; the highest number if it has not.
    rung_after: AtomicI64,
}

impl Default for Bell {
    fn default() -> Bell {
        Bell { notify: Notify::new(), rung_after: i64::MAX.into() }
    }
}

impl Bell {
    /// Has the stream read the changes after a revision, which is the last of its commit.
    pub(crate) fn ring(&self, after: i64) {
        self.rung_after.fetch_min(after, Ordering::Relaxed);
        self.notify.notify_one();
    }

    pub(crate) async fn notified(&self) {
        self.notify.notified().await;
    }
}

/// The keys of one watch, until it is dropped.
pub(crate) struct Interest {
    all: Arc<Interests>,
    /// No other one has it.
    pub(crate) number: u64,
    pub(crate) keys: KeyRange,
}

impl Interests {
    /// Wakes a stream from now on when one of these keys changes.
    pub(crate) fn add(self: &Arc<Interests>, span: &Span, wake: &Arc<Bell>) -> Interest {
        let mut table = self.lock();
        table.last += 1;
        let (number, keys) = (table.last, span.keys());
        table.bells.insert(number, wake.clone());
        table.keys.insert(number, keys.clone());
        Interest { all: self.clone(), number, keys }
    }

    /// Wakes the streams with watches of the next commit, which ends with a revision.
    pub(crate) fn wake(&self, events: &Events, last: i64) {
        let mut table = self.lock();
        let before = std::mem::replace(&mut table.revision, last);
        table.keys.find(|key| events.first_from(key), |number| table.bells[&number].ring(before));
    }

    /// Wakes all streams, because the changes up to a revision are not known.
    pub(crate) fn leave_out(&self, last: i64) {
        let mut table = self.lock();
        let before = std::mem::replace(&mut table.revision, last);
        table.bells.values().for_each(|bell| bell.ring(before));
    }

    /// Wakes all streams without a change for them.
    pub(crate) fn wake_all(&self) {
        self.lock().bells.values().for_each(|bell| bell.notify.notify_one());
    }

    /// Returns the revision up to which a bell has not rung since the last call.
    pub(crate) fn take_quiet(&self, bell: &Bell) -> i64 {
        let table = self.lock();
        table.revision.min(bell.rung_after.swap(i64::MAX, Ordering::Relaxed))
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Interest {
    fn drop(&mut self) {
        let mut table = self.all.lock();
        table.bells.remove(&self.number);
        table.keys.remove(self.number, &self.keys);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::feed::Event;

    #[test]
    fn a_change_wakes_those_who_watch_its_key() {
        let all = Arc::<Interests>::default();
        let watch = |key: &str, end: &str| {
            let wake = Arc::<Bell>::default();
            let span = Span::new(key.as_bytes(), end.as_bytes());
            (all.add(&span, &wake), wake)
        };
        let watches = [watch("b", ""), watch("a", "c"), watch("c", "\0"), watch("b", "")];
        let woken = |key: &str, last| {
            all.wake(&Events::new(vec![Event::put(key)]), last);
            let is_woken = |(_, wake): &(Interest, Arc<Bell>)| wake.notified().now_or_never();
            watches.iter().map(|watch| is_woken(watch).is_some()).collect::<Vec<_>>()
        };
        assert_eq!(woken("b", 2), [true, true, false, true]);
        assert_eq!(woken("a", 3), [false, true, false, false]);
        assert_eq!(woken("x", 4), [false, false, true, false]);
        let quiet = || watches.each_ref().map(|(_, bell)| all.take_quiet(bell));
        assert_eq!([quiet(), quiet()], [[0, 0, 3, 0], [4; 4]]);
        all.leave_out(9);
        assert_eq!([quiet(), quiet()], [[4; 4], [9; 4]]);
        drop(watches);
        let table = all.lock();
        assert!(table.keys.is_empty() && table.bells.is_empty());
    }
}
