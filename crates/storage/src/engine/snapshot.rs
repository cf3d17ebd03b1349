//! A snapshot: the state of a replicated group, received from another node. It replaces the old
//! state atomically.
//!
//! ```text
//!   1  rows come in key order, and are written to tables that are not live   ── synced, with names
//!   2  tables with keys inside and outside of the group: the outside ones are rewritten, unless
//!      they were divided beforehand                                            [`super::divide`]
//!   3  the manifest names the new tables instead of the old ones             ── one rename
//!   4  a view with those tables
//!
//!   before   [a   c][d      k][l  p]          the group has f..m
//!   after    [a   c][d e]     [m  p]          and its snapshot  [f i][j k]
//! ```
//! A crash before 3 leaves the old state, and files that the next opening removes; one after it
//! leaves the new state. There is nothing in between.
//!
//! # Invariants
//! * Keys outside of the group read the same before and after, at every timestamp.

use std::sync::Arc;

use base::order::compare;
use base::{KeyRange, Timestamp};

use super::Engine;
use super::flush::Written;
use super::sorted::SortedWriter;
use super::view::View;
use crate::Result;
use crate::Value;
use crate::manifest::{Edit, ManifestState};
use crate::sync::{Ordering, lock};
use crate::version::Version;

/// Maximum number of runs in a snapshot: one, and one more for each key that is out of order.
const RUNS_MAX: u64 = 1 << 20;

/// A snapshot that is being received. It is not part of the database before
/// [`IncomingSnapshot::install`], and its files are removed if that is not called.
pub struct IncomingSnapshot {
    engine: Arc<Engine>,
    /// The database's trees without their tables, which determine the layout of the snapshot.
    empty: Version,
    writing: Option<SortedWriter>,
    next_run: u64,
    written: Written,
    is_installed: bool,
}

impl Engine {
    /// Begins to receive a snapshot of a group's state.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn begin_snapshot(self: &Arc<Self>) -> Result<IncomingSnapshot> {
        let styles = lock(&self.manifest).state().styles.clone();
        let state = ManifestState { styles, ..ManifestState::default() };
        let graveyard = self.tables.graveyard.clone();
        let tables = &self.tables;
        let empty = Version::open(
            &state,
            graveyard,
            |meta| tables.open(meta),
            |meta| tables.open_values(meta),
        )?;
        Ok(IncomingSnapshot {
            engine: self.clone(),
            empty,
            writing: None,
            next_run: tables.new_numbers(RUNS_MAX),
            written: Written::default(),
            is_installed: false,
        })
    }

    /// Returns false if the state on the disk is unknown after a failed write; reopening the
    /// directory finds out.
    pub fn is_certain(&self) -> bool {
        lock(&self.manifest).is_certain()
    }

    fn install(
        &self,
        snapshot: &mut IncomingSnapshot,
        ranges: &[KeyRange],
        last: Timestamp,
        floor: Timestamp,
    ) -> Result<()> {
        let _flushing = lock(&self.flushing);
        let _held = self.hold_compactions(ranges);
        let replaces_all = ranges == [KeyRange::all()];
        let mut removed = self.cut_out(&self.version(), ranges, &mut snapshot.written)?;
        let mut manifest = lock(&self.manifest);
        // It has the same tables in the ranges. Others may have been compacted meanwhile.
        let old = self.version();
        let state = manifest.state();
        if replaces_all {
            removed = state.tables.keys().copied().collect();
        }
        let edit = Edit {
            added: snapshot.written.0.added.clone(),
            added_values: snapshot.written.0.added_values.clone(),
            removed,
            // Commits to other ranges may still be in memtables.
            checkpoint_ts: replaces_all.then(|| last.max(state.checkpoint_ts)),
            log_index: Some(state.log_index),
            gc_watermark: Some(floor.max(state.gc_watermark)),
            last_ts: Some(last),
            ..Edit::default()
        };
        let applied = manifest.apply(&edit);
        // If the state on disk is uncertain, it may name the tables: they must not be removed.
        snapshot.is_installed = applied.is_ok() || !manifest.is_certain();
        applied?;
        // Reads below the snapshot's floor would no longer return the same.
        self.pins.raise_floor(floor);
        let _closed = self.rows.invalidate([]);
        self.rows.clear();
        let opened = std::mem::take(&mut snapshot.written.1);
        let version = Arc::new(old.apply(&edit, opened));
        let after = version.clone();
        self.tables.account(&version);
        {
            let _install = lock(&self.install);
            let view = if replaces_all {
                self.active_start.store(self.wal.next().0, Ordering::Relaxed);
                View { active: Arc::new(self.new_memtable()), sealed: Vec::new(), version }
            } else {
                self.view.load_full().with_version(version)
            };
            self.view.store(Arc::new(view));
        }
        ranges.iter().for_each(|range| self.gaps.forget(range));
        old.mark_obsolete(&edit, &after);
        drop(old);
        self.tables.remove_obsolete();
        Ok(())
    }
}

impl IncomingSnapshot {
    /// Adds a version. The versions of a key must follow each other, from the newest to the oldest.
    /// Keys should be ascending: with each that is not, another run of tables begins.
    ///
    /// # Errors
    /// Those of the disk, `DiskFull` among them: the snapshot cannot be installed then.
    pub fn add(&mut self, key: &[u8], ts: Timestamp, value: Value<'_>) -> Result<()> {
        if self.writing.as_ref().is_some_and(|writing| compare(key, writing.last_key()).is_lt()) {
            self.write_out()?;
        }
        let writing = self.writing.get_or_insert_with(|| {
            let run = self.next_run;
            self.next_run -= 1;
            SortedWriter::new(&self.engine, Some(run))
        });
        writing.add(self.empty.tree_of(key).id, key, ts, value)
    }

    /// Completes the tables of what was added, so that [`IncomingSnapshot::install`] has nothing
    /// more to write.
    ///
    /// # Errors
    /// Those of the disk, `DiskFull` among them: the snapshot cannot be installed then.
    pub fn write_out(&mut self) -> Result<()> {
        let Some(writing) = self.writing.take() else { return Ok(()) };
        let (edit, opened) = writing.finish()?;
        self.written.0.added.extend(edit.added);
        self.written.0.added_values.extend(edit.added_values);
        self.written.1.tables.extend(opened.tables);
        self.written.1.values.extend(opened.values);
        Ok(())
    }

    /// Replaces everything in some key ranges by the snapshot. The ranges are disjoint and
    /// ascending. Unless they cover all keys, no memtable may contain one of their keys, and none
    /// may be written meanwhile. `last` is the newest timestamp of the state. `floor` is the oldest
    /// at which anything can be read afterwards, if it is later than before.
    ///
    /// # Errors
    /// Those of the disk: the old state is unchanged if that [`is certain`](Engine::is_certain).
    ///
    /// # Durability
    /// The new state survives a crash once this returns. A crash before that leaves either the old
    /// or the new state, complete.
    pub fn install(mut self, ranges: &[KeyRange], last: Timestamp, floor: Timestamp) -> Result<()> {
        self.write_out()?;
        let engine = self.engine.clone();
        engine.install(&mut self, ranges, last, floor)
    }
}

impl Drop for IncomingSnapshot {
    fn drop(&mut self) {
        if !self.is_installed {
            self.engine.tables.discard(self.written.0.added_files());
        }
    }
}

impl std::fmt::Debug for IncomingSnapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("IncomingSnapshot")
            .field("tables", &self.written.0.added.len())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::ops::ControlFlow;
    use std::slice::from_ref;

    use env::{CrashMode, SimDisk};

    use super::*;
    use crate::engine::replicated::tests::{get, open, put};
    use crate::memtable::Direction;
    use crate::wal::RecordKind;
    use crate::{Compacted, Visit};

    /// Fills the engine with flushed tables, and one key in memory.
    fn filled(engine: &Arc<Engine>, keys: &[&str]) {
        engine.append_record(RecordKind::HardState, 2, 1, 0, &[1]).unwrap();
        keys.iter().for_each(|key| put(engine, key, 3));
        engine.seal_applied(Timestamp::from_raw(3), engine.log_next());
        engine.flush_next(Timestamp::MAX).unwrap();
        put(engine, "memory", 4);
    }

    fn snapshot(engine: &Arc<Engine>, rows: &[(&str, u64, Value<'_>)]) -> IncomingSnapshot {
        let mut snapshot = engine.begin_snapshot().unwrap();
        for (key, ts, value) in rows {
            snapshot.add(key.as_bytes(), Timestamp::from_raw(*ts), *value).unwrap();
        }
        snapshot
    }

    #[test]
    fn a_snapshot_replaces_everything_or_nothing() {
        let disk = SimDisk::new();
        let (engine, _) = open(&disk);
        filled(&engine, &["old"]);
        let rows =
            [("a", 9, Value::Tombstone), ("a", 7, Value::Put(b"1")), ("new", 8, Value::Put(b"2"))];
        drop(snapshot(&engine, &rows));
        assert_eq!((get(&engine, "old"), get(&engine, "memory")), (Some(3), Some(4)));
        let (last, floor) = (Timestamp::from_raw(9), Timestamp::from_raw(2));
        snapshot(&engine, &rows).install(&[KeyRange::all()], last, floor).unwrap();
        let check = |engine: &Arc<Engine>| {
            assert_eq!((get(engine, "old"), get(engine, "memory")), (None, None));
            assert_eq!((get(engine, "a"), get(engine, "new")), (None, Some(8)));
            let pin = engine.pin_at(Timestamp::from_raw(7)).unwrap();
            assert!(pin.get(b"a").unwrap().is_some(), "the past of a snapshot can be read");
        };
        check(&engine);
        drop(engine);
        check(&open(&disk.crash(CrashMode::LoseUnsynced)).0);
    }

    #[test]
    fn a_key_may_have_more_past_than_fits_into_memory() {
        let (engine, _) = open(&SimDisk::new());
        let memtable_bytes = engine.memory.memtable_bytes;
        let newest = 4 * memtable_bytes as u64 / 1000;
        let mut snapshot = engine.begin_snapshot().unwrap();
        for ts in (1..=newest).rev() {
            snapshot.add(b"key", Timestamp::from_raw(ts), Value::Put(&[7; 1000])).unwrap();
        }
        let last = Timestamp::from_raw(newest);
        snapshot.install(&[KeyRange::all()], last, Timestamp::ZERO).unwrap();
        let check = || {
            for ts in 1..=newest {
                let pin = engine.pin_at(Timestamp::from_raw(ts)).unwrap();
                assert_eq!(pin.get(b"key").unwrap().unwrap().0.raw(), ts);
            }
        };
        check();
        put(&engine, "key", newest + 1);
        engine.seal_applied(Timestamp::from_raw(newest + 1), engine.log_next());
        engine.flush_next(Timestamp::MAX).unwrap();
        assert_eq!(get(&engine, "key"), Some(newest + 1));
        while engine.compact_next(0, |_| ControlFlow::Continue(())).unwrap() == Compacted::Something
        {
        }
        check();
    }

    #[test]
    fn a_snapshot_of_some_ranges_leaves_the_rest() {
        let disk = SimDisk::new();
        let (engine, _) = open(&disk);
        filled(&engine, &["a", "b", "c", "d", "e", "f", "x", "y"]);
        // The group has b to d, and x; its snapshot has a key less and one more.
        let ranges = [KeyRange::new("b", "e"), KeyRange::new("x", "y")];
        let rows = [("b", 9, Value::Put(b"1")), ("dd", 8, Value::Put(b"2"))];
        let operations = disk.operations();
        let last = Timestamp::from_raw(9);
        snapshot(&engine, &rows).install(&ranges, last, Timestamp::ZERO).unwrap();
        let used = disk.operations() - operations;
        let state = |engine: &Arc<Engine>| {
            let keys = ["a", "b", "c", "d", "dd", "e", "f", "x", "y"];
            keys.map(|key| get(engine, key).unwrap_or(0))
        };
        let (before, after) = ([3, 3, 3, 3, 0, 3, 3, 3, 3], [3, 9, 0, 0, 8, 3, 3, 0, 3]);
        assert_eq!(state(&engine), after);
        assert_eq!(get(&engine, "memory"), Some(4), "others stay in memory");
        assert!(engine.pin_at(Timestamp::from_raw(3)).is_ok(), "the past of others can be read");
        drop(engine);
        assert_eq!(state(&open(&disk.crash(CrashMode::LoseUnsynced)).0), after);
        // A crash during the installation leaves the old or the new state.
        for operation in 0..used {
            let disk = SimDisk::new();
            let (engine, _) = open(&disk);
            filled(&engine, &["a", "b", "c", "d", "e", "f", "x", "y"]);
            disk.stop_at(disk.operations() + operation);
            let installed = engine.begin_snapshot().and_then(|mut snapshot| {
                snapshot.add(b"b", last, Value::Put(b"1"))?;
                snapshot.add(b"dd", Timestamp::from_raw(8), Value::Put(b"2"))?;
                snapshot.install(&ranges, last, Timestamp::ZERO)
            });
            drop(engine);
            let found = state(&open(&disk.crash(CrashMode::LoseUnsynced)).0);
            let is_whole = found == after || found == before && installed.is_err();
            assert!(is_whole, "a crash at operation {operation}: {found:?}");
        }
    }

    #[test]
    fn scans_find_its_rows_where_they_have_seen_a_gap() {
        let (engine, _) = open(&SimDisk::new());
        let (range, last) = (KeyRange::new("a", "z"), Timestamp::from_raw(9));
        let install = |rows: &[(&str, u64, Value<'_>)]| {
            snapshot(&engine, rows).install(from_ref(&range), last, Timestamp::ZERO).unwrap();
            let (pin, mut count) = (engine.pin_at(last).unwrap(), 0);
            let visited = pin.rows(range.clone(), Direction::Forward).visit(|_, _, _| {
                count += 1;
                Visit::Next
            });
            visited.map(|_| count).unwrap()
        };
        let keys = Vec::from_iter((0..200).map(|n| format!("k{n:03}")));
        let deleted = Vec::from_iter(keys.iter().map(|key| (&key[..], 5, Value::Tombstone)));
        assert_eq!(install(&deleted), 0);
        assert_eq!(install(&[("k100", 7, Value::Put(b"1"))]), 1);
    }

    /// Returns an engine in which a merge of keys that begin with `k` is due.
    fn due_for_a_merge(disk: &SimDisk) -> Arc<Engine> {
        let (engine, _) = open(disk);
        let mut random = env::SeededRandom::new(1);
        for ts in 1..=2 * engine.compaction.l0_runs_max as u64 {
            // Enough for the merge to report its progress.
            let value = Vec::from_iter((0..1000).map(|_| random.below(256) as u8));
            let keys = Vec::from_iter((0..100).map(|n| format!("k{n:02}")));
            let rows = keys.iter().map(|key| (key.as_bytes(), Value::Put(&value)));
            engine.put_applied(Timestamp::from_raw(ts), rows);
            engine.seal_applied(Timestamp::from_raw(ts), engine.log_next());
            engine.flush_next(Timestamp::MAX).unwrap();
        }
        engine
    }

    #[test]
    fn a_compaction_of_other_keys_goes_on() {
        let disk = SimDisk::new();
        let engine = due_for_a_merge(&disk);
        let newest = get(&engine, "k07");
        let last = Timestamp::from_raw(99);
        // The table of the snapshot begins before the keys of the merge, and ends behind them.
        let ranges = [KeyRange::new("a", "k"), KeyRange::new("l", "z")];
        let rows = [("b", 98, Value::Put(b"1")), ("m", 99, Value::Put(b"2"))];
        let mut incoming = Some(snapshot(&engine, &rows));
        let compacted = engine.compact_next(0, |_| {
            if let Some(incoming) = incoming.take() {
                incoming.install(&ranges, last, Timestamp::ZERO).unwrap();
            }
            ControlFlow::Continue(())
        });
        assert!(incoming.is_none() && compacted.unwrap() == Compacted::Something);
        let state = |engine: &Arc<Engine>| ["b", "k07", "m"].map(|key| get(engine, key));
        assert_eq!(state(&engine), [Some(98), newest, Some(99)]);
        drop(engine);
        let (engine, _) = open(&disk.crash(CrashMode::LoseUnsynced));
        assert_eq!(state(&engine), [Some(98), newest, Some(99)]);
    }

    #[test]
    fn a_compaction_does_not_bring_replaced_keys_back() {
        let engine = due_for_a_merge(&SimDisk::new());
        let (range, last) = (KeyRange::new("k01", "l"), Timestamp::from_raw(99));
        let mut nothing = Some(snapshot(&engine, &[]));
        std::thread::scope(|scope| {
            let compacted = engine.compact_next(0, |_| {
                if let Some(nothing) = nothing.take() {
                    scope.spawn(|| nothing.install(from_ref(&range), last, Timestamp::ZERO));
                    while !engine.holds_compactions.load(Ordering::Acquire) {
                        std::thread::yield_now();
                    }
                }
                ControlFlow::Continue(())
            });
            compacted.unwrap();
        });
        assert!(nothing.is_none());
        assert_eq!((get(&engine, "k00").is_some(), get(&engine, "k01")), (true, None));
    }

    /// Tables of one run may not overlap.
    #[test]
    fn the_versions_of_a_key_stay_in_one_table() {
        let (engine, _) = open(&SimDisk::new());
        let mut random = env::SeededRandom::new(1);
        let value = Vec::from_iter((0..1000).map(|_| random.below(256) as u8));
        let versions = (1..=8 * engine.compaction.table_bytes / 1000).rev();
        let mut rows = Vec::from_iter(versions.map(|ts| ("a", ts, Value::Put(&value))));
        rows.push(("b", 1, Value::Put(&value)));
        let mut snapshot = snapshot(&engine, &rows);
        snapshot.write_out().unwrap();
        let keys = snapshot.written.0.added.iter().map(|it| [it.first_key(), it.last_key()]);
        assert_eq!(Vec::from_iter(keys), [["a", "a"], ["b", "b"]]);
    }
}
