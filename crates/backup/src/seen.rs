//! What a backup that goes on knows of its place. It runs for months, and meanwhile files may be
//! deleted, or a copy of the database may begin to write there, too.

use std::collections::BTreeSet;
use std::time::Instant;

use holm_client::Database;

use crate::backups::{Backups, SETS};
use crate::chain::is_copy;
use crate::error::{Error, Result};
use crate::set::{Set, gap};

/// The time between two looks, as a multiple of what the last one took: there may be many sets.
const PAUSE_FACTOR: u32 = 20;

/// Looks in a row that find the set of a copy, after which the backup ends. One may be wrong: two
/// programs that back up one database can move its hold in the wrong order, until the next log.
const DOUBTS_MAX: u32 = 3;

pub(crate) struct Seen {
    /// The files of the sets that are expected.
    names: BTreeSet<String>,
    next_look: Instant,
    /// The last looks that have found the set of a copy.
    doubts: u32,
}

fn name_of(set: &Set) -> String {
    format!("{}.json", set.id)
}

impl Seen {
    pub(crate) fn of(sets: &[Set]) -> Seen {
        Seen { names: sets.iter().map(name_of).collect(), next_look: Instant::now(), doubts: 0 }
    }

    /// Records that this program has written a set, perhaps in place of another.
    pub(crate) fn replace(&mut self, before: Option<&Set>, set: &Set) {
        before.into_iter().for_each(|before| _ = self.names.remove(&name_of(before)));
        self.names.insert(name_of(set));
    }

    /// Reads the sets again if others have come or gone. Returns true if the newest one may be of a
    /// copy: then no restore should begin with it.
    ///
    /// # Errors
    /// `Invalid` if the place is no longer for this database; `Place` if a set is missing.
    pub(crate) async fn look(&mut self, backups: &Backups, db: &Database) -> Result<bool> {
        let began = Instant::now();
        if began < self.next_look {
            return Ok(false);
        }
        let is_foreign = self.finds_copy(backups, db).await?;
        self.next_look = began + began.elapsed() * PAUSE_FACTOR;
        self.doubts = if is_foreign { self.doubts + 1 } else { 0 };
        match self.doubts < DOUBTS_MAX {
            true => Ok(is_foreign),
            false => Err(backups.refusal_of_copy()),
        }
    }

    async fn finds_copy(&mut self, backups: &Backups, db: &Database) -> Result<bool> {
        let files = backups.place.list(SETS).await?;
        if files.into_iter().map(|file| file.name).collect::<BTreeSet<_>>() == self.names {
            return Ok(false);
        }
        backups.check_is_there().await?;
        let sets = backups.sets().await?;
        let missing = |what| Err(Error::Place { place: backups.place.full(SETS), what });
        let Some(newest) = sets.last() else { return missing("the sets are gone".into()) };
        if let Some(what) = gap(&sets) {
            return missing(what);
        }
        self.names = Seen::of(&sets).names;
        is_copy(db, backups.held(db).await?.as_ref(), newest).await
    }
}
