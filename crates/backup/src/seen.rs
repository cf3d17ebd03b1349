//! What a backup that goes on knows of its place. It runs for months, and meanwhile files may be
//! deleted, or a copy of the database may begin to write there, too.

use std::collections::BTreeMap;

use base::Timestamp;
use holm_client::Database;

use crate::backups::{Backups, SETS};
use crate::chain::is_copy;
use crate::error::{Error, Result};
use crate::set::{Set, gap};

/// Files that an object store lists with one request. With more sets, not each log has a look.
const LISTED_AT_ONCE: usize = 1000;

/// Looks in a row that find the set of a copy, after which the backup ends. One may be wrong: two
/// programs that back up one database can move its hold in the wrong order, until the next log.
const DOUBTS_MAX: u32 = 3;

/// Looks after which the first file of the place is read again, though no set has come or gone.
const LOOKS_PER_CHECK: u32 = 12;

pub(crate) struct Seen {
    /// The sets that are expected, by the names of their files.
    sets: BTreeMap<String, Set>,
    /// Logs since the last look.
    passed: usize,
    /// The last looks that have found the set of a copy.
    doubts: u32,
    /// Looks since the first file was read.
    unchecked: u32,
}

fn name_of(set: &Set) -> String {
    format!("{}.json", set.id)
}

impl Seen {
    pub(crate) fn of(sets: &[Set]) -> Seen {
        let sets = sets.iter().map(|set| (name_of(set), set.clone())).collect();
        Seen { sets, passed: 0, doubts: 0, unchecked: 0 }
    }

    /// Records that this program has written a set.
    pub(crate) fn add(&mut self, set: &Set) {
        let mut set = set.clone();
        // A list of its own for each log would be most of the memory.
        let newest = self.sets.values().next_back().map(|it| &it.keyspaces);
        if let Some(same) = newest.filter(|it| **it == set.keyspaces) {
            set.keyspaces = same.clone();
        }
        self.sets.insert(name_of(&set), set);
    }

    /// Records that it has deleted one.
    pub(crate) fn remove(&mut self, set: &Set) {
        self.sets.remove(&name_of(set));
    }

    /// Looks for sets that have come or gone, before a log is written that follows those `through`
    /// a timestamp. Returns true if the newest one may be of a copy: then no restore should begin
    /// with it.
    ///
    /// # Errors
    /// `Invalid` if the place is no longer for this database; `Place` if a set is missing.
    pub(crate) async fn look(
        &mut self,
        backups: &Backups,
        db: &Database,
        through: Timestamp,
    ) -> Result<bool> {
        if self.passed < self.sets.len() / LISTED_AT_ONCE {
            self.passed += 1;
            return Ok(false);
        }
        let is_foreign = self.finds_copy(backups, db, through).await?;
        (self.passed, self.doubts) = (0, if is_foreign { self.doubts + 1 } else { 0 });
        match self.doubts < DOUBTS_MAX {
            true => Ok(is_foreign),
            false => Err(backups.refusal_of_copy()),
        }
    }

    async fn finds_copy(
        &mut self,
        backups: &Backups,
        db: &Database,
        through: Timestamp,
    ) -> Result<bool> {
        let names = backups.place.description_names(SETS).await?;
        let is_as_expected = names.iter().eq(self.sets.keys());
        self.unchecked += 1;
        if !is_as_expected || self.unchecked >= LOOKS_PER_CHECK {
            backups.check_is_there().await?;
            self.unchecked = 0;
        }
        if is_as_expected {
            return Ok(false);
        }
        self.sets.retain(|name, _| names.contains(name));
        for name in names {
            if !self.sets.contains_key(&name)
                && let Some(set) = backups.read(&format!("{SETS}/{name}")).await?
            {
                self.sets.insert(name, set);
            }
        }
        let mut sets: Vec<Set> = self.sets.values().cloned().collect();
        if gap(&sets).is_some() || sets.iter().all(|set| set.through < through) {
            // Another program may just have replaced its log.
            sets = backups.sets().await?;
        }
        let missing = |what| Err(Error::Place { place: backups.place.full(SETS), what });
        match (sets.iter().max_by_key(|set| set.through), gap(&sets)) {
            (None, _) => missing("the sets are gone".into()),
            (_, Some(what)) => missing(what),
            (Some(newest), None) if newest.through < through => {
                missing("the newest sets are gone, so a full backup follows".into())
            }
            (Some(newest), None) => is_copy(db, backups.held(db).await?.as_ref(), newest).await,
        }
    }
}
