//! Logs that longer ones have replaced. They stay for a while: a reader whose requests take seconds
//! would find each log gone by the time it asks for it.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use crate::set::{Kind, Set};

/// For how long one stays, and how many do at most.
const KEPT_FOR: Duration = Duration::from_secs(60);
const KEPT_MAX: usize = 12;

/// Those that a backup which goes on has still to delete, the oldest first.
#[derive(Default)]
pub(crate) struct Replaced(VecDeque<(Instant, Set)>);

impl Replaced {
    pub(crate) fn add(&mut self, set: Set) {
        self.0.push_back((Instant::now(), set));
    }

    /// Returns the next one to delete. After the last log, that is any.
    pub(crate) fn take_due(&mut self, is_last: bool) -> Option<Set> {
        let is_due = is_last || self.0.len() > KEPT_MAX || self.0.front()?.0.elapsed() >= KEPT_FOR;
        is_due.then(|| self.0.pop_front())?.map(|(_, set)| set)
    }
}

/// Takes sets that are sorted by their ends. Returns those that count, and the replaced logs.
pub(crate) fn split_off_replaced(sets: Vec<Set>) -> (Vec<Set>, Vec<Set>) {
    let mut ends = BTreeMap::new();
    ends.extend(sets.iter().filter(|set| set.kind == Kind::Log).map(|set| (set.from, set.through)));
    sets.into_iter().partition(|set| set.kind != Kind::Log || ends[&set.from] == set.through)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::set::tests::set;

    #[test]
    fn only_a_longer_log_with_the_same_beginning_replaces_one() {
        let sets = [
            (Kind::Changes, 1, 2),
            (Kind::Log, 1, 3),
            (Kind::Log, 1, 4),
            (Kind::Changes, 1, 5),
            (Kind::Log, 4, 6),
        ];
        let sets = sets.map(|(kind, from, through)| set(kind, from, through));
        let (counted, replaced) = split_off_replaced(sets.to_vec());
        assert_eq!((counted.len(), replaced[0].through), (4, sets[1].through));
    }

    #[tokio::test(start_paused = true)]
    async fn some_stay_for_some_time() {
        let mut replaced = Replaced::default();
        let mut due = |added, is_last| {
            (0..added).for_each(|_| replaced.add(set(Kind::Log, 1, 2)));
            std::iter::from_fn(|| replaced.take_due(is_last)).count()
        };
        assert_eq!(due(KEPT_MAX + 2, false), 2);
        tokio::time::advance(KEPT_FOR).await;
        assert_eq!([due(1, false), due(0, true)], [KEPT_MAX, 1]);
    }
}
