//! The events of a commit, found by their keys: one request may delete the keys of thousands of
//! watches.

use std::ops::Deref;

use super::Event;
use crate::span::Span;

/// Events in the order of their revisions.
pub(crate) struct Events {
    all: Vec<Event>,
    /// Their numbers, in the order of the keys.
    by_key: Vec<usize>,
}

impl Events {
    pub(crate) fn new(mut all: Vec<Event>) -> Events {
        all.sort_by_key(|event| (event.row.mod_revision, event.order));
        let mut by_key: Vec<_> = (0..all.len()).collect();
        by_key.sort_unstable_by_key(|number| &all[*number].row.key);
        Events { all, by_key }
    }

    /// Returns the numbers of those with some keys.
    pub(crate) fn within(&self, span: &Span) -> &[usize] {
        let key = |number: &usize| &self.all[*number].row.key;
        let rest = &self.by_key[self.by_key.partition_point(|it| *key(it) < span.start)..];
        &rest[..rest.partition_point(|it| span.contains(key(it)))]
    }

    /// Returns the first key from one on.
    pub(crate) fn first_from(&self, from: &[u8]) -> Option<&[u8]> {
        let key = |number: &usize| &self.all[*number].row.key[..];
        self.by_key.get(self.by_key.partition_point(|it| key(it) < from)).map(key)
    }

    /// Returns those with some keys.
    pub(crate) fn in_order<'e>(&'e self, span: &Span) -> std::vec::IntoIter<&'e Event> {
        let mut numbers = self.within(span).to_vec();
        numbers.sort_unstable();
        Vec::from_iter(numbers.into_iter().map(|number| &self.all[number])).into_iter()
    }
}

impl Deref for Events {
    type Target = [Event];

    fn deref(&self) -> &[Event] {
        &self.all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_span_finds_its_events_in_their_order() {
        let events = Events::new(["d", "b", "f", "bb", "e"].map(Event::put).into());
        let bounds = ["", "\0", "a", "b", "bb", "c", "e", "f", "g"].map(str::as_bytes);
        for span in bounds.iter().flat_map(|key| bounds.map(|end| Span::new(key, end))) {
            let expected = events.iter().map(|it| &it.row.key).filter(|key| span.contains(key));
            assert!(events.in_order(&span).map(|it| &it.row.key).eq(expected), "{span:?}");
        }
    }
}
