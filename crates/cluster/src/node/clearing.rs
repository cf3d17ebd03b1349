//! Before the keys of a group are replaced or erased as a whole, other threads do what takes long.
//!
//! ```text
//!   replicas' thread     seal ──► …                ──► …                    ──► one edit of the
//!                                                                               manifest
//!   flush                    memtables to tables
//!   writes of tables                                tables divided at the keys' ends
//! ```
//!
//! The memtables may have old rows of those keys, and the splits and merges that have made the
//! group what it is: after a crash, the log would repeat them over the new rows. What comes while
//! the other threads work is rarely of that kind. If it is, it is flushed at the end.
//!
//! A driver without such threads does everything at once.

use std::ops::Bound;
use std::sync::Arc;

use base::KeyRange;
use raft::Ticks;
use storage::Engine;

use super::{Node, Output};
use crate::replica::{ChunkWrite, Replica};

/// What has been done so that the keys of a group can be replaced.
pub(super) struct Clearing {
    ranges: Vec<KeyRange>,
    /// The number of flushes after which the memtables of that time are in tables.
    flushes: u64,
    /// The number of splits and merges before that.
    reshapes: u64,
    stage: Stage,
}

#[derive(PartialEq)]
enum Stage {
    Flushing,
    Dividing,
    Done,
}

/// Tables to be written for groups whose keys are replaced: work for any thread.
pub struct TableWrite(Work);

enum Work {
    Chunks(Box<ChunkWrite>),
    Divide { engine: Arc<Engine>, group: u64, ranges: Vec<KeyRange> },
}

impl TableWrite {
    /// Returns true if the keys of a group are replaced after it, which stops running compactions
    /// and adds tables.
    pub fn replaces_keys(&self) -> bool {
        matches!(self.0, Work::Divide { .. })
    }

    /// Writes the tables. Then call [`Node::end_write`], which also handles a failure.
    pub fn run(&mut self) {
        match &mut self.0 {
            Work::Chunks(write) => write.run(),
            Work::Divide { engine, ranges, .. } => {
                // What is not divided is rewritten later, and reports the error.
                let _ = engine.divide(ranges);
            }
        }
    }
}

impl std::fmt::Debug for TableWrite {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let group = match &self.0 {
            Work::Chunks(write) => write.group,
            Work::Divide { group, .. } => *group,
        };
        f.debug_struct("TableWrite").field("group", &group).finish_non_exhaustive()
    }
}

impl Node {
    /// From now on the driver writes the tables of groups whose keys are replaced, on another
    /// thread: [`Node::begin_write`].
    pub fn write_tables_beside(&mut self) {
        self.writes_beside = true;
    }

    /// Begins the next write of tables, for another thread; none if none is due, or one is under
    /// way.
    pub fn begin_write(&mut self) -> Option<TableWrite> {
        if self.is_writing || !self.writes_beside || self.failure.is_some() {
            return None;
        }
        let write = self.next_divide().or_else(|| {
            while let Some(group) = self.next_receiver() {
                let replica = self.replicas.get_mut(&group);
                if let Some(write) = replica.and_then(Replica::next_write) {
                    return Some(TableWrite(Work::Chunks(Box::new(write))));
                }
            }
            None
        });
        self.is_writing = write.is_some();
        write
    }

    /// Takes the groups that have chunks in turn: one of them may always have more.
    fn next_receiver(&mut self) -> Option<u64> {
        let receivers = &mut self.agenda.receivers;
        let later = receivers.range((Bound::Excluded(self.written_last), Bound::Unbounded)).next();
        self.written_last = *later.or(receivers.first())?;
        receivers.take(&self.written_last)
    }

    /// Records that tables were written.
    pub fn end_write(&mut self, now: Ticks, write: TableWrite, out: &mut Vec<Output>) {
        self.now = self.now.max(now);
        self.is_writing = false;
        match write.0 {
            Work::Chunks(write) => {
                if let Some(replica) = self.touch(write.group) {
                    replica.was_written(*write, out);
                }
            }
            Work::Divide { group, .. } => {
                self.clearing.get_mut(&group).into_iter().for_each(|it| it.stage = Stage::Done);
                self.touch(group);
            }
        }
        self.finish(out);
    }

    /// Writes the chunks that a replica has received, for a driver without threads.
    pub(super) fn write_chunks(&mut self, out: &mut Vec<Output>) -> bool {
        let mut is_any = false;
        for at in 0..self.touched.len() {
            let Some(replica) = self.replicas.get_mut(&self.touched[at]) else { continue };
            if let Some(mut write) = replica.next_write() {
                write.run();
                replica.was_written(write, out);
                is_any = true;
            }
        }
        is_any
    }

    /// Returns true if the keys of a group can be replaced now; otherwise other threads work on
    /// that, and the group is touched when they are done.
    ///
    /// # Errors
    /// Those of the disk.
    pub(super) fn clear(
        &mut self,
        group: u64,
        ranges: &[KeyRange],
        out: &mut Vec<Output>,
    ) -> storage::Result<bool> {
        if self.writes_beside {
            let Some(clearing) = self.clearing.remove(&group) else {
                self.seal();
                let flushes = self.flushes + self.seals.len() as u64;
                let (ranges, reshapes) = (ranges.to_vec(), self.reshapes);
                let clearing = Clearing { ranges, flushes, reshapes, stage: Stage::Flushing };
                self.clearing.insert(group, clearing);
                return Ok(false);
            };
            let is_in_memory = ranges.iter().any(|range| self.engine.has_in_memory(range));
            if clearing.reshapes == self.reshapes && !is_in_memory {
                return Ok(true);
            }
        }
        self.flush_applied(out)?;
        // A node that has failed flushes nothing.
        Ok(self.failure.is_none())
    }

    /// Gives the snapshots up that wait for a flush, because it has failed: they may take the space
    /// that it needs.
    pub(super) fn stop_clearing(&mut self) {
        let waiting = self.clearing.extract_if(.., |_, it| it.stage == Stage::Flushing);
        let waiting: Vec<u64> = waiting.map(|(group, _)| group).collect();
        for group in waiting {
            if let Some(replica) = self.touch(group)
                && let Some(arrived) = replica.take_arrived()
            {
                replica.spoil_snapshot(arrived.id);
            }
        }
    }

    /// Returns true if other threads work on a group's keys, or on a flush for which the replicas'
    /// thread would have to wait.
    pub(super) fn is_clearing(&self, group: u64) -> bool {
        let is_busy = |clearing: &Clearing| clearing.stage != Stage::Done || self.is_flushing;
        self.clearing.get(&group).is_some_and(is_busy)
    }

    /// Has the groups go on that have waited for the end of such a flush.
    pub(super) fn touch_cleared(&mut self) {
        let cleared = self.clearing.iter().filter(|(_, it)| it.stage == Stage::Done);
        for group in cleared.map(|(group, _)| *group).collect::<Vec<_>>() {
            self.touch(group);
        }
    }

    /// Returns true if a group waits for a flush: [`Node::begin_flush`] has it at once.
    pub fn awaits_flush(&self) -> bool {
        let mut all = self.clearing.values();
        all.any(|it| it.stage == Stage::Flushing && it.flushes > self.flushes)
    }

    fn next_divide(&mut self) -> Option<TableWrite> {
        let flushes = self.flushes;
        let mut all = self.clearing.iter_mut();
        let is_due = |it: &Clearing| it.stage == Stage::Flushing && it.flushes <= flushes;
        let (group, clearing) = all.find(|(_, it)| is_due(it))?;
        clearing.stage = Stage::Dividing;
        let (group, ranges) = (*group, clearing.ranges.clone());
        Some(TableWrite(Work::Divide { engine: self.engine.clone(), group, ranges }))
    }
}
