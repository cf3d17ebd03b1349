//! Logs that longer ones have replaced. They stay for a while: a reader whose requests take seconds
//! would find each log gone by the time it asks for it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use crate::backups::Backups;
use crate::error::Result;
use crate::set::{Kind, Set};

/// For how long one stays, and how many do at most.
const KEPT_FOR: Duration = Duration::from_secs(60);
const KEPT_MAX: usize = 12;

/// Time that a backup which stops spends on deleting them.
const REMOVAL_TIME: Duration = Duration::from_secs(3);

/// Those that a backup which goes on has still to delete, the oldest first.
#[derive(Default)]
pub(crate) struct Replaced(VecDeque<(Instant, Set)>);

impl Replaced {
    /// Takes those that an earlier program has `left`. One stays if the longer log lacks a file.
    pub(crate) async fn take_over(backups: &Backups, sets: &[Set], left: Vec<Set>) -> Result<Self> {
        let mut replaced = Replaced::default();
        if !left.is_empty() {
            let is_whole = backups.look_at_parts().await?;
            let whole = sets.iter().filter(|set| set.kind == Kind::Log && is_whole(set));
            let covered = BTreeSet::from_iter(whole.map(|set| set.from));
            let spare = left.into_iter().filter(|set| covered.contains(&set.from));
            spare.for_each(|set| replaced.add(set));
        }
        Ok(replaced)
    }

    /// Deletes them at once. The backup is whole without that, and pruning deletes the rest.
    pub(crate) async fn remove_all(&self, backups: &Backups) {
        let removals = Vec::from_iter(self.0.iter().map(|(_, set)| backups.remove(set)));
        let _ = tokio::time::timeout(REMOVAL_TIME, join_all(removals)).await;
    }

    pub(crate) fn add(&mut self, set: Set) {
        self.0.push_back((Instant::now(), set));
    }

    /// Returns the next one to delete.
    pub(crate) fn take_due(&mut self) -> Option<Set> {
        let is_due = self.0.len() > KEPT_MAX || self.0.front()?.0.elapsed() >= KEPT_FOR;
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
        let mut due = |added| {
            (0..added).for_each(|_| replaced.add(set(Kind::Log, 1, 2)));
            std::iter::from_fn(|| replaced.take_due()).count()
        };
        assert_eq!(due(KEPT_MAX + 2), 2);
        tokio::time::advance(KEPT_FOR).await;
        assert_eq!([due(1), due(0)], [KEPT_MAX, 0]);
    }

    #[tokio::test]
    async fn one_that_was_left_stays_if_the_longer_log_lacks_a_file() {
        let folder = tempfile::tempdir().unwrap();
        let backups = Backups::open_or_create(folder.path().to_str().unwrap(), None).await.unwrap();
        let mut longer = [set(Kind::Log, 1, 3)];
        let part = backups.write_part("parts/a".into(), Default::default()).await.unwrap();
        longer[0].parts = vec![part];
        let taken = async || {
            let left = vec![set(Kind::Log, 1, 2)];
            Replaced::take_over(&backups, &longer, left).await.unwrap().0.len()
        };
        assert_eq!(taken().await, 1);
        backups.place.delete("parts/a").await.unwrap();
        assert_eq!(taken().await, 0);
    }
}
