//! Tables that have keys inside and outside of the ranges that a snapshot replaces.
//!
//! ```text
//!   ranges             [d      k)
//!   tables      [a   c][d  h][i    p]     the last one has keys on both sides of k
//!   divided     [a   c][d  h][ij][k p]    by any thread, beforehand: nothing reads differently
//!   replaced    [a   c]          [k p]    whole tables: one edit of the manifest
//! ```
//!
//! A compaction may join them again before the ranges are replaced. What is not divided then is
//! rewritten at that moment ([`super::snapshot`]), which only takes longer.

use std::ops::ControlFlow;
use std::sync::Arc;

use base::{KeyRange, Timestamp, range};
use bytes::Bytes;

use super::Engine;
use super::flush::Written;
use crate::Result;
use crate::compaction::{self, Failed, Plan, RISEN_PART, Reason};
use crate::iterator::Cursor;
use crate::manifest::TableMeta;
use crate::version::{LiveTable, Version};

impl Engine {
    /// Divides the tables that have keys inside and outside of `ranges`, which are disjoint and
    /// ascending, so that replacing these takes no time. A table that is being compacted stays as
    /// it is.
    ///
    /// # Errors
    /// `Damaged` if a table is corrupt, `DiskFull`, the system's errors: nothing has changed.
    pub fn divide(&self, ranges: &[KeyRange]) -> Result<()> {
        let cuts = ranges.iter().flat_map(|range| [Some(&range.start), range.end.as_ref()]);
        let cuts: Vec<_> = cuts.flatten().cloned().collect();
        let version = self.version();
        for table in version.tables() {
            let meta = &table.meta;
            let divides = |key: &&Bytes| *meta.first_key() < **key && **key <= *meta.last_key();
            if !cuts.iter().any(|key| divides(&key)) || !has_any(table, ranges)? {
                continue;
            }
            let plan =
                Plan { cut_keys: cuts.clone(), ..self.plan_to_keep(meta, vec![KeyRange::all()]) };
            if !self.begin_compaction(&plan) {
                continue;
            }
            let watermark = self.pins.watermark();
            // Not with the reserve of a full disk: this only saves time.
            let done = self.merge(&plan, &version, watermark, |_| self.give_way(&plan));
            self.end_compaction(&plan);
            done?;
        }
        Ok(())
    }

    /// Returns the tables that have keys in `ranges`. Writes their keys outside of `ranges` to new
    /// tables, and adds those to `written`.
    pub(super) fn cut_out(
        &self,
        version: &Version,
        ranges: &[KeyRange],
        written: &mut Written,
    ) -> Result<Vec<u64>> {
        let rest = rest_of(ranges);
        let mut removed = Vec::new();
        for table in version.tables() {
            if !has_any(table, ranges)? {
                continue;
            }
            let meta = &table.meta;
            removed.push(meta.number);
            let keys = KeyRange::new(meta.first_key().clone(), range::successor(meta.last_key()));
            let kept: Vec<_> = rest.iter().filter(|range| range.overlaps(&keys)).cloned().collect();
            if kept.is_empty() {
                continue;
            }
            let options = self.tables.run_options(Timestamp::ZERO);
            let plan = self.plan_to_keep(meta, kept);
            let create = |kind| self.tables.create(kind);
            let go_on = |_| ControlFlow::Continue(());
            let done = compaction::run(&plan, version, &options, create, go_on);
            let done = done.map_err(|Failed { error, created }| {
                self.tables.discard(created);
                error.expect("it is not told to stop")
            })?;
            written.0.added.extend(done.edit.added.iter().cloned());
            written.0.added_values.extend(done.edit.added_values.iter().copied());
            let opened = self.tables.open_written(&done.edit, |_| true)?;
            written.1.tables.extend(opened.tables);
            written.1.values.extend(opened.values);
        }
        Ok(removed)
    }

    /// Returns the plan that rewrites the ranges `kept` of a table, on the same level and in the
    /// same run.
    fn plan_to_keep(&self, meta: &Arc<TableMeta>, kept: Vec<KeyRange>) -> Plan {
        let keys = (meta.first_key().clone(), meta.last_key().clone());
        let cut_bytes = self.tables.grown(&self.compaction).table_bytes;
        Plan {
            tree: meta.tree,
            reason: Reason::Garbage,
            inputs: vec![meta.clone()],
            above: Vec::new(),
            // Keeps tombstones, because they may delete versions in other tables.
            beneath: vec![keys.clone()],
            keys,
            level: meta.level,
            target_level: meta.level,
            target_run: meta.run,
            ranges: kept,
            cut_bytes,
            risen_bytes_min: cut_bytes / RISEN_PART,
            cut_keys: Vec::new(),
            grandparents: Vec::new(),
            grandparent_bytes_max: u64::MAX,
            worn: Vec::new(),
            is_coldest: false,
        }
    }
}

/// Returns true if a table has a key in one of the ranges. Its first and its last key may lie on
/// both sides of a range without any key in between.
fn has_any(table: &LiveTable, ranges: &[KeyRange]) -> Result<bool> {
    let meta = &table.meta;
    let keys = KeyRange::new(meta.first_key().clone(), range::successor(meta.last_key()));
    for range in ranges.iter().filter(|range| range.overlaps(&keys)) {
        let has_end = range.contains(meta.first_key()) || range.contains(meta.last_key());
        let mut cursor = table.cursor();
        if has_end
            || cursor.seek(&range.start, Timestamp::MAX)?
                && cursor.entry().is_some_and(|entry| range.contains(entry.key))
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the complement of `ranges`, which are disjoint and ascending.
fn rest_of(ranges: &[KeyRange]) -> Vec<KeyRange> {
    let mut rest = Vec::new();
    let mut start = Some(Bytes::new());
    for range in ranges {
        if let Some(start) = start {
            rest.push(KeyRange::new(start, range.start.clone()));
        }
        start = range.end.clone();
    }
    rest.extend(start.map(|start| KeyRange { start, end: None }));
    rest.retain(|range| !range.is_empty());
    rest
}

#[cfg(test)]
mod tests {
    use env::SimDisk;

    use super::*;
    use crate::engine::replicated::tests::{get, open, put};

    #[test]
    fn divided_tables_have_no_keys_on_both_sides() {
        let disk = SimDisk::new();
        let (engine, _) = open(&disk);
        let flush = |keys: &[&str], ts| {
            keys.iter().for_each(|key| put(&engine, key, ts));
            engine.seal_applied(Timestamp::from_raw(ts), engine.log_next());
            engine.flush_next(Timestamp::MAX).unwrap();
        };
        flush(&["a", "c", "e", "g"], 3);
        flush(&["a", "z"], 4);
        flush(&["d", "k"], 5);
        let ranges = [KeyRange::new("b", "d"), KeyRange::new("e", "f")];
        let state = || ["a", "c", "d", "e", "g", "k", "z"].map(|key| get(&engine, key).unwrap());
        let before = state();
        engine.divide(&ranges).unwrap();
        assert_eq!(state(), before);
        let tables = |engine: &Engine| {
            let view = engine.view.load();
            let keys = view.version.tables().map(|table| {
                let text = |key: &Bytes| String::from_utf8(key.to_vec()).unwrap();
                text(table.meta.first_key()) + &text(table.meta.last_key())
            });
            let mut keys: Vec<String> = keys.collect();
            keys.sort_unstable();
            keys
        };
        // The second and the third one have no key in the ranges, and stay as they are.
        assert_eq!(tables(&engine), ["aa", "az", "cc", "dk", "ee", "gg"]);
        let nothing = engine.begin_snapshot().unwrap();
        nothing.install(&ranges, Timestamp::from_raw(5), Timestamp::ZERO).unwrap();
        assert_eq!(tables(&engine), ["aa", "az", "dk", "gg"]);
        assert_eq!((get(&engine, "c"), get(&engine, "e")), (None, None));
    }

    #[test]
    fn a_table_that_has_sunk_is_not_written_where_it_was() {
        let (engine, _) = open(&SimDisk::new());
        put(&engine, "a", 3);
        engine.seal_applied(Timestamp::from_raw(3), engine.log_next());
        engine.flush_next(Timestamp::MAX).unwrap();
        let view = engine.view.load_full();
        let meta = view.version.tables().next().unwrap().meta.clone();
        let before = Arc::new(TableMeta { level: meta.level + 1, ..TableMeta::clone(&meta) });
        let plan = |meta| engine.plan_to_keep(meta, vec![KeyRange::all()]);
        assert!(!engine.begin_compaction(&plan(&before)));
        assert!(engine.begin_compaction(&plan(&meta)));
    }
}
