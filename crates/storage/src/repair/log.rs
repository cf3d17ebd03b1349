//! Repairs the log: reads it up to its damage to report what it holds, then writes that to tables.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use base::Timestamp;
use env::Disk;

use super::tables::NewTables;
use super::{Limits, RepairPlan};
use crate::compaction::{self, CompactionOptions, Failed, PROGRESS_BYTES, RunOptions, Shape};
use crate::directory::DatabaseId;
use crate::engine::{each_write, refuse_replicated};
use crate::manifest::Edit;
use crate::memtable::{Memtable, Replay, Tombstones};
use crate::table::TableOptions;
use crate::wal::{self, Lsn, RecordKind};
use crate::{Error, Result};

/// A log, and the position where its replacement begins.
pub(super) struct Log {
    folder: PathBuf,
    id: DatabaseId,
    /// Each but the last ends at damage.
    parts: Vec<wal::Part>,
    /// The index of the last record that is kept.
    pub(super) last_index: u64,
    /// A position beyond every record ever written.
    pub(super) new_start: Lsn,
    new_segment: u64,
    /// The timestamps of the first and the last commit that are kept.
    pub(super) first_ts: Option<Timestamp>,
    pub(super) last_ts: Option<Timestamp>,
    /// Commits may be lost with a part of it.
    pub(super) is_cut: bool,
}

impl Log {
    /// Reads the log from a position on, after the record `index` if a manifest names that, and
    /// reports in the plan what is kept and what is lost. After damage it goes on at the `later`
    /// positions.
    pub(super) fn read(
        disk: &dyn Disk,
        folder: PathBuf,
        id: DatabaseId,
        (start, later): (Lsn, &[Lsn]),
        index: Option<u64>,
        plan: &mut RepairPlan,
    ) -> Result<Log> {
        let (mut last_index, mut first_ts, mut last_ts) = (index.unwrap_or(0), None, None);
        let part = |start: &Lsn| wal::Part { start: *start, last: None, may_jump: index.is_none() };
        let parts = Vec::from_iter([start].iter().chain(later).map(part));
        let (mut recovered, mut damage) = (wal::Recovered::default(), None);
        for part in &parts {
            (recovered, damage) = wal::read_part(disk, &folder, id.0, *part, |record| {
                refuse_replicated(&folder, &record)?;
                plan.last_ts = plan.last_ts.max(record.timestamp);
                last_index = record.index;
                if record.kind == RecordKind::Entry {
                    plan.kept_transactions += 1;
                    first_ts.get_or_insert(record.timestamp);
                    last_ts = Some(record.timestamp);
                }
                each_write(&folder, &record, |_, _| plan.kept_versions += 1)
            })?;
            plan.damages.extend(damage.clone().map(|damage| damage.into_error().to_string()));
        }
        let segments = wal::list_segment_files(disk, &folder)?;
        // Files without a header are no log.
        let is_missing = recovered.segments.is_empty() && start == Lsn(0);
        let is_cut = damage.is_some() || is_missing && plan.is_needed();
        if is_cut {
            plan.losses.push(format!(
                "the log after position {}: the transactions after timestamp {}; how many they \
                 were cannot be told",
                recovered.end.next, plan.last_ts
            ));
        }
        let bytes: u64 = segments.iter().map(|(_, bytes)| bytes).sum();
        let known = recovered.segments.last().map_or(start, |last| last.end.max(start));
        // No position may be used twice: not in a segment whose header cannot be read, nor in the
        // part of a file that was cut off.
        let reach = wal::reach(disk, &folder, id.0)?;
        let beyond = (known.max(recovered.end.next).0 + bytes).max(reach.0 + 1);
        let new_start = Lsn(beyond.next_multiple_of(8)).max(wal::FIRST);
        let new_segment = segments.last().map_or(1, |(number, _)| number + 1);
        Ok(Log { folder, id, parts, last_index, new_start, new_segment, first_ts, last_ts, is_cut })
    }

    /// Writes the intact records to tables of level 0, a memtable at a time.
    pub(super) fn write(
        &self,
        new: &mut NewTables<'_>,
        shape: &Shape,
        limits: Limits,
    ) -> Result<Edit> {
        let mut writer =
            LogWriter { shape, limits, replay: None, unlooked_bytes: 0, edit: Edit::default() };
        let disk = new.disk;
        for part in &self.parts {
            wal::read_part(disk, &self.folder, self.id.0, *part, |record| {
                writer.make_room(new, record.payload.len())?;
                let replay = writer.replay.get_or_insert_with(new_replay);
                each_write(&self.folder, &record, |key, value| {
                    replay.insert(key, record.timestamp, value);
                })
            })?;
        }
        writer.flush(new)?;
        Ok(writer.edit)
    }

    /// Creates an empty log, and removes the old one.
    pub(super) fn begin_anew(&self, disk: &dyn Disk) -> Result<()> {
        begin_anew(disk, &self.folder, self.id, self.new_segment, self.new_start)
    }
}

/// Creates an empty log whose first segment has a number, and removes the earlier segments.
pub(super) fn begin_anew(
    disk: &dyn Disk,
    folder: &Path,
    id: DatabaseId,
    first: u64,
    start: Lsn,
) -> Result<()> {
    let old = wal::list_segment_files(disk, folder)?;
    wal::begin_at(disk, folder, id.0, first, start)?;
    for (number, _) in old.into_iter().filter(|(number, _)| *number < first) {
        let path = folder.join(wal::segment_name(number));
        disk.remove(&path).map_err(Error::io(&path, "remove"))?;
    }
    disk.sync_dir(folder).map_err(Error::io(folder, "sync"))
}

fn new_replay() -> Replay {
    // The hash only spreads keys here; an attacker cannot choose keys for it.
    Memtable::new(0, Tombstones::Kept).replay()
}

/// Writes records of the log to tables.
struct LogWriter<'a> {
    shape: &'a Shape,
    limits: Limits,
    replay: Option<Replay>,
    /// Bytes of records since the size of the memtable was last computed, which costs a little.
    unlooked_bytes: usize,
    edit: Edit,
}

impl LogWriter<'_> {
    fn make_room(&mut self, new: &mut NewTables<'_>, bytes: usize) -> Result<()> {
        self.unlooked_bytes += bytes;
        if self.unlooked_bytes < self.limits.memtable_bytes / 8 {
            return Ok(());
        }
        self.unlooked_bytes = 0;
        match &self.replay {
            Some(replay) if replay.memory_bytes() >= self.limits.memtable_bytes => self.flush(new),
            _ => Ok(()),
        }
    }

    fn flush(&mut self, new: &mut NewTables<'_>) -> Result<()> {
        let Some(replay) = self.replay.take() else { return Ok(()) };
        let memtable = replay.finish();
        // Nothing counts as garbage: the shape lacks the tables of earlier records, whose rows a
        // tombstone may hide.
        let pin = memtable.pin_reader(Timestamp::ZERO);
        let options = RunOptions {
            watermark: Timestamp::ZERO,
            table: TableOptions::default(),
            coldest_table: None,
            expires_records: false,
            read_bytes: 0,
            progress_bytes: PROGRESS_BYTES,
        };
        let sizes = CompactionOptions::for_flush_bytes(self.limits.memtable_bytes as u64);
        for tree in &self.shape.trees {
            let run = new.new_number();
            let plan = compaction::flush_plan(self.shape, tree.id, run, &sizes);
            let go_on = |_| ControlFlow::Continue(());
            let done =
                compaction::write(&plan, pin.cursor(), &options, |kind| new.create(kind), go_on);
            let done = done.map_err(|Failed { error, .. }| {
                // Its half-written files become orphans.
                error.expect("a repair is not told to stop")
            })?;
            self.edit.added.extend(done.edit.added);
            self.edit.added_values.extend(done.edit.added_values);
        }
        Ok(())
    }
}
