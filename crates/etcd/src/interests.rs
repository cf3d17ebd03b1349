//! Which watches a change concerns: only their streams are woken, however many others there are.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use crate::feed::Events;
use crate::span::Span;

/// The keys of all watches of this server.
#[derive(Default)]
pub(crate) struct Interests(Mutex<Table>);

#[derive(Default)]
struct Table {
    last: u64,
    /// Watches of single keys.
    keys: HashMap<Vec<u8>, HashMap<u64, Arc<Notify>>>,
    ranges: HashMap<u64, (Span, Arc<Notify>)>,
}

/// The keys of one watch, until it is dropped.
pub(crate) struct Interest {
    all: Arc<Interests>,
    number: u64,
    span: Span,
}

impl Interests {
    /// Wakes a stream from now on when one of these keys changes.
    pub(crate) fn add(self: &Arc<Interests>, span: &Span, wake: &Arc<Notify>) -> Interest {
        let mut table = self.lock();
        table.last += 1;
        let (number, wake) = (table.last, wake.clone());
        match span.is_single() {
            true => _ = table.keys.entry(span.start.clone()).or_default().insert(number, wake),
            false => _ = table.ranges.insert(number, (span.clone(), wake)),
        }
        Interest { all: self.clone(), number, span: span.clone() }
    }

    /// Wakes the streams with watches of these keys.
    pub(crate) fn wake(&self, events: &Events) {
        let table = self.lock();
        for event in events.iter() {
            let single = table.keys.get(&event.row.key);
            single.into_iter().flatten().for_each(|(_, wake)| wake.notify_one());
        }
        for (span, wake) in table.ranges.values() {
            if !events.within(span).is_empty() {
                wake.notify_one();
            }
        }
    }

    /// Wakes all streams.
    pub(crate) fn wake_all(&self) {
        let table = self.lock();
        table.keys.values().flatten().for_each(|(_, wake)| wake.notify_one());
        table.ranges.values().for_each(|(_, wake)| wake.notify_one());
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Interest {
    fn drop(&mut self) {
        let mut table = self.all.lock();
        if !self.span.is_single() {
            table.ranges.remove(&self.number);
        } else if let Some(watches) = table.keys.get_mut(&self.span.start) {
            watches.remove(&self.number);
            if watches.is_empty() {
                table.keys.remove(&self.span.start);
            }
        }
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
            let wake = Arc::<Notify>::default();
            let span = Span::new(key.as_bytes(), end.as_bytes());
            (all.add(&span, &wake), wake)
        };
        let watches = [watch("b", ""), watch("a", "c"), watch("c", "\0"), watch("b", "")];
        let woken = |key: &str| {
            all.wake(&Events::new(vec![Event::put(key)]));
            let is_woken = |(_, wake): &(Interest, Arc<Notify>)| wake.notified().now_or_never();
            watches.iter().map(|watch| is_woken(watch).is_some()).collect::<Vec<_>>()
        };
        assert_eq!(woken("b"), [true, true, false, true]);
        assert_eq!(woken("a"), [false, true, false, false]);
        assert_eq!(woken("x"), [false, false, true, false]);
        drop(watches);
        let table = all.lock();
        assert!(table.keys.is_empty() && table.ranges.is_empty());
    }
}
