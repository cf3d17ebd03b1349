//! What a backup that goes on knows of its place. It runs for months, and meanwhile files may be
//! deleted, or a copy of the database may begin to write there, too.

use std::collections::BTreeSet;
use std::time::Instant;

use holm_client::Database;

use crate::backups::{Backups, SETS};
use crate::error::{Error, Result};
use crate::set::{Set, gap};

/// The time between two looks, as a multiple of what the last one took: there may be many sets.
const PAUSE_FACTOR: u32 = 20;

pub(crate) struct Seen {
    /// The files of the sets that are expected.
    names: BTreeSet<String>,
    next_look: Instant,
}

fn name_of(set: &Set) -> String {
    format!("{}.json", set.id)
}

impl Seen {
    pub(crate) fn of(sets: &[Set]) -> Seen {
        Seen { names: sets.iter().map(name_of).collect(), next_look: Instant::now() }
    }

    /// Records that this program has written a set, perhaps in place of another.
    pub(crate) fn replace(&mut self, before: Option<&Set>, set: &Set) {
        before.into_iter().for_each(|before| _ = self.names.remove(&name_of(before)));
        self.names.insert(name_of(set));
    }

    /// Reads the sets again if others have come or gone.
    ///
    /// # Errors
    /// `Invalid` if the place is no longer for this database; `Place` if a full backup is needed.
    pub(crate) async fn look(&mut self, backups: &Backups, db: &Database) -> Result<()> {
        let began = Instant::now();
        if began < self.next_look {
            return Ok(());
        }
        let files = backups.place.list(SETS).await?;
        self.next_look = began + began.elapsed() * PAUSE_FACTOR;
        if files.into_iter().map(|file| file.name).collect::<BTreeSet<_>>() == self.names {
            return Ok(());
        }
        let sets = backups.sets().await?;
        backups.since(db, &sets).await?;
        let is_empty = sets.is_empty().then(|| "the sets are gone".to_string());
        if let Some(what) = gap(&sets).or(is_empty) {
            return Err(Error::Place { place: backups.place.full(SETS), what });
        }
        self.names = Seen::of(&sets).names;
        Ok(())
    }
}
