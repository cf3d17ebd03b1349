//! A live table: an open file with its metadata from the manifest.

use std::sync::{Arc, OnceLock};

use base::Timestamp;
use bytes::Bytes;

use crate::Result;
use crate::directory::FileId;
use crate::iterator::LiveCursor;
use crate::manifest::TableMeta;
use crate::open_files::Graveyard;
use crate::sync::{AtomicU64, Ordering};
use crate::table::{Located, Table};

/// A table of a version.
pub struct LiveTable {
    /// The manifest's metadata of the table.
    pub meta: Arc<TableMeta>,
    /// Shared when the table moves to another level.
    table: Table,
    /// See [`LiveTable::cost_readers`].
    reader_cost: AtomicU64,
    /// Its large values in groups of neighbours: the first key of each, and their bytes. Found when
    /// the table is first measured.
    pub(crate) apart: OnceLock<Vec<(Bytes, u64)>>,
    /// See [`crate::compaction::TreeShape::hidden_bytes`].
    pub(crate) hidden_bytes: OnceLock<u64>,
}

impl LiveTable {
    /// Combines an open table with its metadata.
    pub fn new(meta: TableMeta, table: Table) -> LiveTable {
        LiveTable {
            meta: Arc::new(meta),
            table,
            reader_cost: AtomicU64::new(0),
            apart: OnceLock::new(),
            hidden_bytes: OnceLock::new(),
        }
    }

    /// Counts time that a reader only spent because this table lies above others. The unit is the
    /// time in which a compaction reads a byte, some ten nanoseconds.
    pub(crate) fn cost_readers(&self, cost: u64) {
        self.reader_cost.fetch_add(cost, Ordering::Relaxed);
    }

    /// Returns the sum of these costs since the table was opened or moved.
    pub(crate) fn reader_cost(&self) -> u64 {
        self.reader_cost.load(Ordering::Relaxed)
    }

    /// Returns the same file with another level or run.
    pub(crate) fn moved(&self, meta: TableMeta) -> LiveTable {
        LiveTable {
            hidden_bytes: self.hidden_bytes.clone(),
            ..LiveTable::new(meta, self.table.clone())
        }
    }

    /// Moves the file to the graveyard once no reader has it any more.
    pub(crate) fn mark_obsolete(&self, graveyard: &Arc<Graveyard>) {
        self.table.mark_obsolete(FileId::table(self.meta.number), graveyard);
    }

    /// Returns the table. Its entries may lack their timestamp: see [`TableMeta::ts_override`].
    pub fn table(&self) -> &Table {
        &self.table
    }

    /// Returns a cursor that must be positioned first.
    pub fn cursor(&self) -> LiveCursor {
        LiveCursor::new(self.table.cursor(), self.meta.ts_override)
    }

    /// Returns a cursor that reads most of the table once, `read_bytes` at a time.
    pub fn sequential_cursor(&self, read_bytes: usize) -> LiveCursor {
        LiveCursor::new(self.table.sequential_cursor(read_bytes), self.meta.ts_override)
    }

    /// Returns the newest version of a key, with this hash, at or before a timestamp.
    ///
    /// # Errors
    /// As [`Table::get`].
    pub fn get(&self, key: &[u8], hash: u64, ts: Timestamp) -> Result<Option<Located>> {
        match self.meta.ts_override {
            None => self.get_stored(key, hash, ts),
            Some(own) if own > ts => Ok(None),
            Some(own) => {
                let found = self.get_stored(key, hash, Timestamp::MAX)?;
                Ok(found.map(|found| Located { ts: own, ..found }))
            }
        }
    }

    fn get_stored(&self, key: &[u8], hash: u64, ts: Timestamp) -> Result<Option<Located>> {
        self.table.get(key, hash, ts)
    }
}

impl std::fmt::Debug for LiveTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.meta.fmt(f)
    }
}
