//! A bulk load: sorted input is written to tables directly, and all of them become part of the
//! database at once.
//!
//! ```text
//!   add, add, add …  ─► tables, with timestamp zero       not part of the database
//!   finish           ─► synced, their names synced
//!   add_bulk at T    ─► one edit of the manifest: {tables, timestamp T}, and a view with them
//! ```
//!
//! A bulk load needs no log, no memtable, and no compaction if no other tables overlap its keys:
//! each byte is written once. The commit timestamp is not known while the tables are written, so
//! the manifest stores it, for all of their entries. The tables have the timestamp of the last
//! flush before them, for a repair without the manifest.
//!
//! A crash before the edit leaves files that the next opening removes; after it, all rows are
//! there.
//!
//! # What the caller promises
//! When the tables are added, all earlier commits are in tables, too: newer versions of a key must
//! not lie below older ones, and a checkpoint takes nothing but tables. Versions and tombstones of
//! their keys in existing tables are always below the added tables.

use std::sync::Arc;

use base::{KeyRange, Timestamp};
use bytes::Bytes;

use super::Engine;
use super::sorted::SortedWriter;
use crate::compaction::{self, Shape};
use crate::manifest::{Edit, TableMeta};
use crate::sync::{Ordering, lock};
use crate::version::Opened;
use crate::{Error, Result, Value};

/// Writes the tables of a bulk load. Removes them if dropped without [`BulkWriter::finish`].
pub struct BulkWriter {
    engine: Arc<Engine>,
    tables: SortedWriter,
    first_key: Bytes,
    rows: u64,
}

/// Complete, durable tables that are not part of the database yet. Removed if dropped before that.
pub struct BulkTables {
    engine: Arc<Engine>,
    /// The edit that adds the tables, still without timestamp and level.
    written: Edit,
    opened: Opened,
    /// The smallest and the largest key.
    keys: (Bytes, Bytes),
    rows: u64,
    is_added: bool,
}

impl Engine {
    /// Begins a bulk load.
    pub fn bulk_write(self: &Arc<Self>) -> BulkWriter {
        BulkWriter {
            engine: self.clone(),
            tables: SortedWriter::new(self, None),
            first_key: Bytes::new(),
            rows: 0,
        }
    }

    /// Returns true if a memtable has any version of a key of the range.
    pub fn has_in_memory(&self, range: &KeyRange) -> bool {
        self.view.load().memtables().any(|memtable| {
            let pin = memtable.pin_writer();
            pin.newest_in_range(&range.start, range.end.as_deref(), Timestamp::ZERO).is_some()
        })
    }

    /// Adds the tables of a bulk load, with `ts` as the commit timestamp of all rows; the head of
    /// this file says what the caller promises.
    ///
    /// # Errors
    /// The system's errors, `DiskFull` among them, and `ReadOnly`: nothing was added then.
    /// After `LogFailed`, the next opening may find all of the tables.
    ///
    /// # Durability
    /// What was added survives a crash once this returns.
    pub fn add_bulk(&self, bulk: &mut BulkTables, ts: Timestamp) -> Result<()> {
        self.check_writable()?;
        // Locked so that no compaction is chosen from the old view, which could move tables to the
        // level where these go.
        let compactions = lock(&self.compacting);
        let mut manifest = lock(&self.manifest);
        if let Some(cause) = self.wal.failure() {
            return Err(Error::LogFailed { cause });
        }
        let version = self.view.load().version.clone();
        let shape = Shape::from(&*version);
        let run = self.tables.new_number();
        let place = |meta: &TableMeta| {
            let keys = (meta.first_key().clone(), meta.last_key().clone());
            let level = compaction::bulk_level(&shape, meta.tree, &keys, compactions.busy());
            TableMeta { level, ..meta.clone().placed(meta.tree, run).committed_at(ts) }
        };
        let mut added: Vec<TableMeta> = bulk.written.added.iter().map(place).collect();
        if added.iter().any(|meta| meta.level == 0) {
            // All pieces form one run on level 0, so that the versions of a key are in one place.
            added.iter_mut().for_each(|meta| meta.level = 0);
        }
        let edit = Edit {
            added,
            added_values: bulk.written.added_values.clone(),
            checkpoint_ts: Some(ts),
            log_index: Some(self.wal.last_index().max(manifest.state().log_index)),
            ..Edit::default()
        };
        if let Err(error) = manifest.apply(&edit) {
            // The file may name the tables all the same, so the old state is written again.
            if manifest.is_certain() || manifest.apply(&Edit::default()).is_ok() {
                return Err(error);
            }
            // The next opening decides. Until then no commit may rely on the absence of the rows.
            bulk.is_added = true;
            self.wal.fail(&error);
            return Err(Error::LogFailed { cause: error.to_string() });
        }
        bulk.is_added = true;
        // The cache of hot rows may contain tombstones of the added keys.
        let _closed = self.rows.invalidate([]);
        self.rows.clear();
        let opened = std::mem::take(&mut bulk.opened);
        let version = Arc::new(version.apply(&edit, opened));
        self.tables.account(&version);
        let _install = lock(&self.install);
        let view = self.view.load_full();
        self.view.store(Arc::new(view.with_version(version)));
        self.gaps.forget(&bulk.range());
        self.counters.bulk_rows.fetch_add(bulk.rows, Ordering::Relaxed);
        Ok(())
    }
}

impl BulkWriter {
    /// Adds a row. Keys must be strictly ascending.
    ///
    /// # Errors
    /// The system's errors, `DiskFull` among them; the load cannot be finished then.
    ///
    /// # Panics
    /// If the keys are not strictly ascending.
    pub fn add(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        let is_next = self.rows == 0 || self.tables.last_key() < key;
        assert!(is_next, "the keys of a bulk load rise");
        if self.rows == 0 {
            self.tables.loaded_after = lock(&self.engine.manifest).state().checkpoint_ts;
        }
        let tree = self.engine.view.load().version.tree_of(key).id;
        self.tables.add(tree, key, Timestamp::ZERO, Value::Put(value))?;
        if self.rows == 0 {
            self.first_key = Bytes::copy_from_slice(key);
        }
        self.rows += 1;
        Ok(())
    }

    /// Returns the rows added so far.
    pub fn rows(&self) -> u64 {
        self.rows
    }

    /// Completes the tables and makes them durable. They are not part of the database yet.
    ///
    /// # Errors
    /// The system's errors, `DiskFull` among them: all files are removed then.
    pub fn finish(self) -> Result<BulkTables> {
        let keys = (self.first_key, Bytes::copy_from_slice(self.tables.last_key()));
        let (written, opened) = self.tables.finish()?;
        let (engine, rows) = (self.engine, self.rows);
        Ok(BulkTables { engine, written, opened, keys, rows, is_added: false })
    }
}

impl BulkTables {
    /// Returns the number of rows.
    pub fn rows(&self) -> u64 {
        self.rows
    }

    /// Returns the range from the smallest key to the largest, both included.
    pub fn range(&self) -> KeyRange {
        KeyRange::from(&self.keys.0..=&self.keys.1)
    }
}

impl Drop for BulkTables {
    fn drop(&mut self) {
        if !self.is_added {
            self.engine.tables.discard(self.written.added_files());
        }
    }
}
