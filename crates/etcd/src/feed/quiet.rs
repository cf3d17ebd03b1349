//! Finds the kept commits that change no key of a watch, a block of them at a time.
//!
//! Otherwise each watch that begins at an old revision would look at every commit since, and
//! thousands do when their clients connect again.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::Commit;
use crate::span::Span;

/// Commits of a block.
const BLOCK: usize = 128;

/// Maximum events of an indexed block. Larger blocks are searched commit by commit.
const EVENTS_MAX: usize = 32 * BLOCK;

/// Commits that one call passes at most, because it holds the lock of the feed.
const PASSED_MAX: usize = 32 * BLOCK;

type Commits = VecDeque<(Arc<Commit>, usize)>;

/// The indexes of blocks, made when a watch first needs them.
#[derive(Default)]
pub(super) struct Blocks {
    /// The number of commits that were given up.
    dropped: usize,
    /// By the number of their first commit.
    indexes: BTreeMap<usize, Option<Index>>,
}

/// Each key of a block once, in order: the places of a commit in the block and of its event.
type Index = Vec<(u16, u16)>;

impl Blocks {
    /// Records that the oldest commit was given up.
    pub(super) fn drop_oldest(&mut self) {
        self.indexes.remove(&self.dropped);
        self.dropped += 1;
    }

    /// Returns a revision up to which no commit after `after` changes a key of `span`.
    pub(super) fn quiet_until(&mut self, commits: &Commits, span: &Span, after: i64) -> i64 {
        let first = commits.partition_point(|(commit, _)| commit.last <= after);
        let mut at = first;
        while at < commits.len().min(first + PASSED_MAX) {
            if self.is_quiet_block(commits, at, span) {
                at += BLOCK;
            } else if commits[at].0.events.within(span).is_empty() {
                at += 1;
            } else {
                break;
            }
        }
        if at == first { after } else { commits[at - 1].0.last }
    }

    /// Returns true if a complete block starts at `at`, and changes no key of `span`.
    fn is_quiet_block(&mut self, commits: &Commits, at: usize, span: &Span) -> bool {
        if !(self.dropped + at).is_multiple_of(BLOCK) || at + BLOCK > commits.len() {
            return false;
        }
        let events = |commit: u16| &commits[at + usize::from(commit)].0.events;
        let key = |&(commit, event): &(u16, u16)| &events(commit)[usize::from(event)].row.key;
        let index = self.indexes.entry(self.dropped + at).or_insert_with(|| {
            let counts = (0..BLOCK as u16).map(|commit| (commit, events(commit).len()));
            if counts.clone().map(|(_, count)| count).sum::<usize>() > EVENTS_MAX {
                return None;
            }
            let all =
                counts.flat_map(|(commit, count)| (0..count as u16).map(move |n| (commit, n)));
            let mut index = Vec::from_iter(all);
            index.sort_unstable_by_key(key);
            index.dedup_by_key(|it| key(it));
            Some(index)
        });
        index.as_ref().is_some_and(|index| {
            let next = index.get(index.partition_point(|it| *key(it) < span.start));
            next.is_none_or(|it| !span.contains(key(it)))
        })
    }
}

#[cfg(test)]
mod tests {
    use env::random::SeededRandom;

    use super::super::{Event, Events};
    use super::*;

    #[test]
    fn it_ends_before_the_next_change_of_the_keys() {
        let random = &mut SeededRandom::new(1);
        let (mut commits, mut blocks) = (Commits::new(), Blocks::default());
        let key = |random: &mut SeededRandom| format!("{:03}", random.below(900));
        for last in 1..3000 {
            let count = if last == 1500 { EVENTS_MAX } else { 1 + last as usize % 2 };
            let events = Events::new((0..count).map(|_| Event::put(&key(random))).collect());
            commits.push_back((Arc::new(Commit::new(events, last, base::Timestamp::ZERO, 0)), 0));
            if commits.len() > 1000 {
                commits.pop_front();
                blocks.drop_oldest();
            }
            let start = key(random);
            let end = if random.chance(500) { String::new() } else { format!("{start}9") };
            let span = Span::new(start.as_bytes(), end.as_bytes());
            let after = last - random.below(commits.len() as u64 + 1) as i64;
            let mut later = commits.iter().map(|(it, _)| it).filter(|it| it.last > after);
            let next = later.find(|it| !it.events.within(&span).is_empty());
            let expected = next.map_or(last, |it| it.last - 1);
            assert_eq!(blocks.quiet_until(&commits, &span, after), expected);
        }
        assert!((1..=1000 / BLOCK + 1).contains(&blocks.indexes.len()));
    }
}
