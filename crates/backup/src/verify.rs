//! Checks of the backups in one place: that no set is missing, and no file has changed.

use std::collections::BTreeSet;

use base::text;
use futures_util::{StreamExt, stream};

use crate::backups::{AT_ONCE, ATTEMPTS, Backups, SETS};
use crate::error::{Error, Result};
use crate::part::Record;
use crate::set::{Set, gap, lead, stranded};
use crate::time;

/// What [`Backups::verify`] has read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Checked {
    /// Number of sets.
    pub sets: u64,
    /// Number of files with rows.
    pub parts: u64,
    /// Number of rows.
    pub rows: u64,
    /// Bytes read.
    pub bytes: u64,
}

impl Backups {
    /// Fails if the newest set cannot be restored, because an earlier one is missing.
    pub(crate) fn check_chain(&self, sets: &[Set]) -> Result<()> {
        let damaged = |what| Err(Error::Damaged { place: self.place.full(SETS), what });
        gap(sets).map_or(Ok(()), damaged)
    }

    /// Checks that a full backup leads to each of these sets, which are sorted by their ends.
    ///
    /// # Errors
    /// `Damaged` if a set is missing on which another one builds; errors of the place.
    pub async fn check_chains(&self, sets: &[Set]) -> Result<()> {
        self.check_chain(sets)?;
        let mut stranded = stranded(sets);
        if !stranded.is_empty() {
            // A listing beside a pruning may have a set that was deleted, and lack the one before.
            let names = self.place.description_names(SETS).await?;
            stranded.retain(|set| names.contains(&format!("{}.json", set.id)));
        }
        let Some(first) = stranded.first() else { return Ok(()) };
        let what = format!(
            "the backup up to {} is missing, so {} after it cannot be restored: bring its files \
             back, or wait until `holm backup prune` deletes the rest. The newest moment can be \
             restored",
            time::show(first.from),
            text::count(stranded.len() as u64, "backup")
        );
        Err(Error::Damaged { place: self.place.full(SETS), what })
    }

    /// Reads everything back and compares it with what was noted when it was written.
    ///
    /// # Errors
    /// `Damaged` for the first file that is not as it was, or as [`Backups::check_chains`];
    /// `Invalid` if there is no backup; errors of the place.
    pub async fn verify(&self, mut progress: impl FnMut(&Checked)) -> Result<Checked> {
        let (mut checked, mut read) = (Checked::default(), BTreeSet::new());
        'listing: for _ in 0..ATTEMPTS {
            let sets = self.sets().await?;
            self.check_chain(&sets)?;
            lead(&sets, None)?;
            for set in &sets {
                if read.contains(&set.id) {
                    continue;
                }
                match self.verify_set(set, checked.clone(), &mut progress).await {
                    // The log that has replaced it has its rows.
                    Err(_) if self.is_gone(&set.id).await? => continue 'listing,
                    Ok(more) => checked = more,
                    Err(error) => {
                        let advice = "later backups may build on it: unless a full one has come \
                                      since, make one with `holm backup --full`";
                        return Err(error.advising(advice));
                    }
                }
                read.insert(set.id.clone());
            }
            return self.check_chains(&sets).await.map(|()| checked);
        }
        Err(self.changes_too_fast())
    }

    /// Reads one set back, and adds it to what is checked.
    async fn verify_set(
        &self,
        set: &Set,
        mut checked: Checked,
        progress: &mut impl FnMut(&Checked),
    ) -> Result<Checked> {
        checked.sets += 1;
        let mut reads = stream::iter(set.parts.clone())
            .map(|part| async move { (self.records(&part).await, part) })
            .buffered(AT_ONCE / 2);
        while let Some((records, part)) = reads.next().await {
            let mut rows = 0;
            for record in records? {
                rows += u64::from(matches!(record?, Record::Row { .. }));
            }
            if rows != part.rows {
                let what = format!("it has {rows} rows, and {} were noted", part.rows);
                return Err(Error::Damaged { place: self.place.full(&part.name), what });
            }
            checked.parts += 1;
            checked.rows += rows;
            checked.bytes += part.bytes;
            progress(&checked);
        }
        Ok(checked)
    }
}
