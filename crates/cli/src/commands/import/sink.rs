//! The destinations of records, and the count of distinct keys.

use std::path::Path;

use holm::{BulkLoad, Db, Keyspace};
use indicatif::ProgressBar;

use super::record::Record;
use super::sort::Sorter;
use crate::exit::Result;
use crate::store::Batch;

/// Number of rows after which the progress bar is updated.
const BAR_ROWS: u64 = 4096;

/// The destination of records.
pub(super) enum Sink<'a> {
    /// Transactions, while the records are read.
    Batches(Box<Batch<'a>>, Distinct),
    /// An empty keyspace, all at once.
    Bulk(Box<Bulk>),
}

impl Sink<'_> {
    pub(super) fn push(&mut self, (key, value): Record) -> Result {
        match self {
            Sink::Batches(batch, keys) => {
                keys.push(&key);
                batch.push(key, value);
                Ok(())
            }
            Sink::Bulk(bulk) => bulk.sorter.push(key, value),
        }
    }

    /// Returns true if the records should be committed before more are added.
    pub(super) fn is_full(&self) -> bool {
        match self {
            Sink::Batches(batch, _) => batch.is_full(),
            Sink::Bulk(_) => false,
        }
    }
}

/// A bulk load, with the sorter of its rows.
pub(super) struct Bulk {
    load: BulkLoad,
    sorter: Sorter,
}

impl Bulk {
    pub(super) fn new(db: &Db, keyspace: &Keyspace, folder: &Path, bytes: usize) -> Bulk {
        Bulk { load: db.bulk_load(keyspace), sorter: Sorter::new(folder, bytes) }
    }

    /// Loads all records durably; returns the number of rows.
    pub(super) fn finish(self, bar: &ProgressBar) -> Result<u64> {
        let Bulk { mut load, sorter } = self;
        sorter.finish(|key, value| {
            load.add(key, value)?;
            if load.rows().is_multiple_of(BAR_ROWS) {
                bar.set_position(load.rows());
            }
            Ok(())
        })?;
        let rows = load.rows();
        load.finish()?;
        Ok(rows)
    }
}

/// Counts the distinct keys of records that are committed in batches, on disk if there are many.
pub(super) struct Distinct {
    /// `None` after an error, since a missing count is no reason to stop the import.
    keys: Option<Sorter>,
}

impl Distinct {
    pub(super) fn new(folder: &Path, bytes: usize) -> Distinct {
        Distinct { keys: Some(Sorter::new(folder, bytes)) }
    }

    fn push(&mut self, key: &[u8]) {
        let pushed = self.keys.as_mut().map(|keys| keys.push(key.to_vec(), Vec::new()));
        if pushed.is_some_and(|pushed| pushed.is_err()) {
            self.keys = None;
        }
    }

    /// Returns the number of keys, if it is known.
    pub(super) fn finish(self) -> Option<u64> {
        let mut count = 0;
        let counted = self.keys?.finish(|_, _| {
            count += 1;
            Ok(())
        });
        counted.ok().map(|()| count)
    }
}
