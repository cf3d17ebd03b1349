//! Finds the sets of a place while the newest log is replaced every few seconds.
//!
//! A listing is not of one moment. It can pass the name of the new log before that is written, and
//! reach the old one after it is deleted: then nothing shows that a log is missing. Each log has a
//! later name than the last, so this cannot happen in a store that lists in order. Directories do
//! not, and older programs chose random names. So a second listing always has to confirm the first.

use std::collections::{BTreeMap, BTreeSet};

use base::Timestamp;

use crate::set::Set;

/// Known descriptions that a backup reads again.
const READ_AGAIN: usize = if cfg!(test) { 2 } else { 200 };

/// What the listings so far have shown.
#[derive(Default)]
pub(crate) struct Listings {
    /// By the names of their files, which never change.
    pub(crate) sets: BTreeMap<String, Set>,
    /// The files of the last listing that were not found.
    gone: BTreeSet<String>,
    /// True if none of them was new.
    was_whole: bool,
}

impl Listings {
    /// Begins with sets that need not be read, if they are still listed.
    pub(crate) fn knowing(sets: BTreeMap<String, Set>) -> Listings {
        Listings { sets, ..Listings::default() }
    }

    /// Takes a listing whose files have been read, unless they were gone. Returns true if
    /// [`Listings::sets`] has all that were there before the first listing, or later ones for them.
    pub(crate) fn confirm(&mut self, names: &BTreeSet<String>) -> bool {
        let newest = self.newest();
        self.sets.retain(|name, _| names.contains(name));
        let gone =
            BTreeSet::from_iter(names.iter().filter(|it| !self.sets.contains_key(*it)).cloned());
        // What is listed again was not replaced: it may have been moved to a folder below.
        let is_whole = gone.is_subset(&self.gone);
        self.gone = gone;
        std::mem::replace(&mut self.was_whole, is_whole) && is_whole && self.newest() >= newest
    }

    fn newest(&self) -> Option<Timestamp> {
        self.sets.values().map(|set| set.through).max()
    }
}

/// The sets that the last backup has found. With a backup each minute, a month leaves tens of
/// thousands of descriptions: too many to read each time.
#[derive(Default)]
pub(crate) struct Remembered {
    pub(crate) sets: BTreeMap<String, Set>,
    /// The name from which on descriptions are read again next.
    turn: String,
}

impl Remembered {
    /// Takes the sets out, but for some that are read again, so that damage is noticed in time.
    pub(crate) fn take(&mut self) -> BTreeMap<String, Set> {
        let mut sets = std::mem::take(&mut self.sets);
        let turn = std::mem::take(&mut self.turn);
        let in_turn = sets.range(turn.clone()..).chain(sets.range(..turn));
        let mut names = in_turn.map(|(name, _)| name.clone());
        let again = Vec::from_iter(names.by_ref().take(READ_AGAIN));
        self.turn = names.next().unwrap_or_default();
        again.iter().for_each(|name| _ = sets.remove(name));
        sets
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::set::Kind;
    use crate::set::tests::set;

    /// Each file is the end of its set, or above 9 if it is gone before it is read.
    fn confirmed(listings: &[&'static [u64]]) -> Option<&'static [u64]> {
        let mut known = Listings::default();
        listings.iter().copied().find(|ends| {
            let read = ends.iter().filter(|end| **end <= 9);
            known.sets.extend(read.map(|end| (end.to_string(), set(Kind::Log, 0, *end))));
            known.confirm(&ends.iter().map(u64::to_string).collect())
        })
    }

    #[test]
    fn remembered_sets_are_read_again_in_turn() {
        let mut remembered = Remembered::default();
        let mut left_of = |names: &str| {
            remembered.sets = names.chars().map(|it| (it.into(), set(Kind::Log, 0, 1))).collect();
            String::from_iter(remembered.take().into_keys())
        };
        let left = ["abcde", "abcde", "abcde", "acde", "ab"].map(&mut left_of);
        assert_eq!(left, ["cde", "abe", "bcd", "ae", ""]);
    }

    /// A restore ended well, without all that was in the newest log.
    #[test]
    fn a_listing_that_lacks_the_newest_log_is_not_believed() {
        assert_eq!(confirmed(&[&[1], &[1, 5]]).unwrap(), [1, 5]);
        assert_eq!(confirmed(&[&[1, 5], &[1], &[1, 6]]).unwrap(), [1, 6]);
        assert_eq!(confirmed(&[&[1, 10], &[1], &[1, 6]]).unwrap(), [1, 6]);
        assert_eq!(confirmed(&[&[1, 5], &[1, 10], &[1, 11], &[1, 12]]), None);
    }

    #[test]
    fn a_log_may_be_replaced_between_listings_or_be_deleted_for_good() {
        assert_eq!(confirmed(&[&[1, 5], &[1, 6]]).unwrap(), [1, 6]);
        assert_eq!(confirmed(&[&[1, 5], &[1], &[1]]).unwrap(), [1]);
        assert!(confirmed(&[&[1, 10], &[1, 10], &[1, 10]]).is_some());
    }
}
