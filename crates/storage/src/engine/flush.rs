//! A flush: the oldest sealed memtable becomes tables of level 0.
//!
//! ```text
//!   1  the log is written up to the end of the memtable's records
//!   2  its versions are written to new tables,          ── synced, and their names
//!      large values to value files
//!   3  the manifest names them, and begins replay after the memtable's records
//!   4  its keys leave the cache of hot rows
//!   5  a view with the tables and without the memtable
//!   6  the log segments before that are reused
//! ```
//!
//! A crash before 3 leaves files that the next opening removes, and the log still has everything;
//! after 3 the tables have it. A failure before 3 changes nothing, so the flush can be tried again.
//!
//! # What is written
//! All versions that a reader at or above the current watermark can see. A tombstone that every
//! reader sees is omitted if no table below can contain its key.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use base::{KeyRange, Timestamp};

use super::Engine;
use super::store::TableStore;
use super::view::Sealed;
use crate::Result;
use crate::compaction::{self, CompactionOptions, Failed, Shape};
use crate::manifest::Edit;
use crate::memtable::Memtable;
use crate::sync::{Ordering, lock};
use crate::version::{Opened, Version};

/// Files that were written and are not in the manifest yet: the edit that adds them, and the open
/// files.
pub(super) type Written = (Edit, Opened);

impl Engine {
    /// Flushes the oldest sealed memtable, if everything in it is visible; returns false if there
    /// was none, or the database is open for reading only.
    ///
    /// # Errors
    /// The system's errors, `DiskFull` among them: nothing has changed then.
    ///
    /// # Durability
    /// Flushed commits survive a crash, even those committed without durability.
    pub fn flush_next(&self, visible: Timestamp) -> Result<bool> {
        self.flush_if(|oldest| oldest.seal_ts <= visible)
    }

    /// Returns the timestamp that has to be visible for all sealed memtables to be flushed.
    pub fn newest_seal(&self) -> Option<Timestamp> {
        self.view.load().sealed.first().map(|newest| newest.seal_ts)
    }

    /// Waits for the flush that is under way, and does the next one if writes are still stopped.
    ///
    /// # Errors
    /// As [`Engine::flush_next`].
    pub fn flush_if_stopped(&self, visible: Timestamp) -> Result<bool> {
        self.flush_if(|oldest| oldest.seal_ts <= visible && self.stops_writes())
    }

    /// Flushes the oldest sealed memtable if `may` allows it.
    pub(super) fn flush_if(&self, may: impl Fn(&Sealed) -> bool) -> Result<bool> {
        if self.is_read_only {
            return Ok(false);
        }
        let _flushing = {
            let _next = lock(&self.flushes_next);
            lock(&self.flushing)
        };
        let flushed = self.with_all_space(|| self.flush_oldest(&may)).and_then(|has_flushed| {
            self.tables.remove_obsolete();
            // Apart from the flush: tried again, that would take the next memtable, too.
            self.with_reserve(|| self.release_log())?;
            if has_flushed {
                self.sized_reserve().fit_to(self.tables.live_bytes(), self.apart_bytes());
                self.keep_room_for_flush();
            }
            Ok(has_flushed)
        });
        *lock(&self.flush_error) = flushed.as_ref().err().map(ToString::to_string);
        flushed
    }

    fn flush_oldest(&self, may: &dyn Fn(&Sealed) -> bool) -> Result<bool> {
        let view = self.view.load_full();
        let Some(oldest) = view.sealed.last().filter(|oldest| may(oldest)) else {
            return Ok(false);
        };
        // Otherwise a crash could leave a log without the position at which replay begins.
        self.wal.sync_recovered()?;
        self.wal.write_to(oldest.log_end)?;
        let watermark = self.pins.watermark();
        let written = write_memtable(
            &self.tables,
            &self.compaction,
            &view.version,
            &oldest.memtable,
            watermark,
            self.tables.new_number(),
        )?;
        // Another thread may have taken more versions out of the memtable meanwhile.
        self.name_flushed(oldest, written, self.pins.watermark())?;
        self.debt_hint.store(self.debt_bytes(), Ordering::Relaxed);
        Ok(true)
    }

    /// Releases the segments that are not needed any more, and those that could not be released
    /// before.
    fn release_log(&self) -> Result<()> {
        let _files = lock(&self.files);
        self.wal.release_before(self.log_start())
    }

    /// Steps 3 to 5.
    fn name_flushed(
        &self,
        oldest: &Arc<Sealed>,
        written: Written,
        watermark: Timestamp,
    ) -> Result<()> {
        let (written, opened) = written;
        let mut manifest = lock(&self.manifest);
        let edit = Edit {
            // A bulk load may have been added since the seal.
            checkpoint_ts: Some(oldest.seal_ts.max(manifest.state().checkpoint_ts)),
            log_start: Some(oldest.log_end.0),
            // A crash may have lost the newest records; the index must not decrease.
            log_index: Some(self.wal.last_index().max(manifest.state().log_index)),
            // A compaction that began later, with a higher watermark, may have ended already.
            gc_watermark: Some(watermark.max(manifest.state().gc_watermark)),
            last_ts: Some(oldest.seal_ts.max(watermark)),
            ..written
        };
        if let Err(error) = manifest.apply(&edit) {
            if manifest.is_certain() {
                self.tables.discard(edit.added_files());
            }
            return Err(error);
        }
        self.log_start.store(oldest.log_end.0, Ordering::Relaxed);
        self.wal.cover(oldest.log_end);
        let tables: u64 = edit.added.iter().map(|meta| meta.bytes).sum();
        let bytes = tables + edit.added_values.iter().map(|meta| meta.bytes).sum::<u64>();
        self.counters.flushes.fetch_add(1, Ordering::Relaxed);
        self.counters.flushed_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.counters.wrote(edit.added.iter());
        // Invalidated before the memtable leaves the view.
        let pin = oldest.memtable.pin_writer();
        let keys = pin.versions(&KeyRange::all());
        let _closed = self.rows.invalidate(keys.map(|history| history.key));
        let version = Arc::new(self.view.load().version.apply(&edit, opened));
        self.tables.account(&version);
        let _install = lock(&self.install);
        let view = self.view.load_full();
        self.view.store(Arc::new(view.flushed(version)));
        Ok(())
    }
}

/// Writes a memtable to tables and value files, and makes them and their names durable. `run` is
/// the number of the tables' run.
pub(super) fn write_memtable(
    store: &TableStore,
    compaction: &CompactionOptions,
    version: &Version,
    memtable: &Memtable,
    watermark: Timestamp,
    run: u64,
) -> Result<Written> {
    let pin = memtable.pin_reader(watermark);
    let options = store.run_options(watermark);
    let (shape, compaction) = (Shape::from(version), &store.grown(compaction));
    // Removed after a failure: half-written tables take space, which may be what is missing.
    let mut created = Vec::new();
    let mut edit = Edit::default();
    let mut cut_keys = BTreeMap::new();
    for tree in version.trees() {
        let plan = compaction::flush_plan(&shape, tree.id, run, compaction);
        let create = |kind| store.create(kind);
        match compaction::write_keys(&plan, pin.cursor(), memtable.len(), &options, create, |_| {
            ControlFlow::Continue(())
        }) {
            Ok(done) => {
                created.extend(done.edit.added_files());
                edit.added.extend(done.edit.added);
                edit.added_values.extend(done.edit.added_values);
                cut_keys.insert(tree.id, plan.cut_keys);
            }
            Err(Failed { error, created: half }) => {
                created.extend(half);
                store.discard(created);
                return Err(error.expect("a flush is not told to stop"));
            }
        }
    }
    match store.open_written(&edit, |_| true) {
        Ok(opened) => Ok((edit, Opened { cut_keys, ..opened })),
        Err(error) => {
            store.discard(created);
            Err(error)
        }
    }
}
