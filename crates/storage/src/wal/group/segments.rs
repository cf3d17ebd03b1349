//! The life of the log's files.
//!
//! ```text
//!   zeros ──► prepared ──► active ──► older ──► released by a flush ──► removed
//!                ▲                                 │                       ▲ when calm
//!                └──────────── renamed ───────── spare ────────────────────┘
//! ```
//!
//! A new segment is written twice, first with zeros. So a database under load keeps as many spares
//! as its log may need. Space that is only allocated (`fallocate`) was measured instead: durable
//! writes into it took a quarter longer. An idle database goes on in a short segment, so that the
//! long one can be released.

use std::sync::Arc;

use base::{Timestamp, checksum};
use env::WRITE_ALIGN;

use super::{Appended, Batch, NEXT_RECORD_BYTES, Queue, Wal};
use crate::sync::{Ordering, lock};
use crate::wal::record::{self, RecordKind};
use crate::wal::segment::{SEGMENT_HEADER_BYTES, Segment};
use crate::wal::{Lsn, SegmentSummary};
use crate::{Error, Result};

/// Length of a segment created while the disk is full, in bytes.
const SCARCE_SEGMENT_BYTES: u64 = 64 << 10;

/// Where memtables are sealed early for lack of space, one takes at least so many segments.
const SEGMENTS_IF_TIGHT: u64 = 2;

/// An idle log leaves a segment that is at least so many times as long as the shortest. A shorter
/// one is not worth a flush.
const LONG_FACTOR: u64 = 4;

impl Wal {
    /// Begins the next segment, with room for a record of `bytes`.
    pub(super) fn roll(&self, queue: &mut Queue, bytes: u64) -> Result<()> {
        let segment = match queue.prepared.take() {
            Some(prepared) if prepared.capacity() >= bytes => prepared,
            unfit => {
                // The background did not keep up, or the record is longer than a normal segment.
                // No spare is taken here: `Engine::verify` may be reading the files by their names.
                let number = queue.active.number + 1;
                if let Some(unfit) = unfit {
                    let path = unfit.path.clone();
                    self.disk.remove(&path).map_err(Error::io(&path, "remove"))?;
                }
                let bytes = (SEGMENT_HEADER_BYTES + bytes).next_multiple_of(WRITE_ALIGN as u64);
                let bytes = bytes.max(self.next_segment_bytes(queue));
                Segment::create(&*self.disk, &self.folder, number, bytes)?
            }
        };
        // A segment written by an earlier version may have no room left for this record.
        if queue.has_room_for(NEXT_RECORD_BYTES) {
            let next = record::encode_next(segment.number, segment.file_bytes);
            let crc = checksum::of(&[&next]);
            let what = Appended::Embedded { kind: RecordKind::Next, timestamp: Timestamp::ZERO };
            queue.push_record(what, &next, crc, self.durable());
        }
        let base = queue.next;
        let old = std::mem::replace(&mut queue.active, Arc::new(segment));
        queue.older.push_back(SegmentSummary {
            number: old.number,
            base: queue.active_base,
            end: base,
            file_bytes: old.file_bytes,
            path: old.path.clone(),
        });
        queue.active_base = base;
        queue.stats.segments += 1;
        self.prepare_at.store(queue.prepare_at(), Ordering::Relaxed);
        let spare =
            if queue.filling.dirty { None } else { queue.filling.pieces.pop().map(|p| p.buffer) };
        let mut begun = Batch::beginning(&queue.active, base, self.database_id, spare);
        queue.filling.pieces.append(&mut begun.pieces);
        Ok(())
    }

    fn next_segment_bytes(&self, queue: &Queue) -> u64 {
        if self.is_short_of_space() {
            return SCARCE_SEGMENT_BYTES.min(self.options.segment_bytes_min);
        }
        let twice = queue.active.file_bytes.saturating_mul(2);
        let usual = twice.clamp(self.options.segment_bytes_min, self.options.segment_bytes_max);
        usual.min(self.affordable_bytes())
    }

    /// Returns the longest segment that the disk can afford. On a small one, a segment of the usual
    /// length would keep the room in which deleted rows are swept.
    fn affordable_bytes(&self) -> u64 {
        let memtable = self.reserve.as_ref().map_or(u64::MAX, |it| it.memtable_bytes_max());
        (memtable / SEGMENTS_IF_TIGHT).max(SCARCE_SEGMENT_BYTES) / SCARCE_SEGMENT_BYTES
            * SCARCE_SEGMENT_BYTES
    }

    /// Returns true if the next segment should be prepared now that the log has reached `position`.
    pub fn wants_segment(&self, position: Lsn) -> bool {
        position.0 >= self.prepare_at.load(Ordering::Relaxed)
    }

    /// Prepares the next segment in the background, so that no writer has to wait for it. Does
    /// nothing if none is needed.
    ///
    /// # Errors
    /// The system's errors, `DiskFull` among them; the log continues in its active segment.
    pub fn prepare_segment(&self) -> Result<()> {
        let (number, bytes, spare) = {
            let mut queue = lock(&self.queue);
            let takes_space = queue.spares.is_empty();
            if queue.preparing
                || !queue.wants_segment()
                || (takes_space && self.is_short_of_space())
            {
                return Ok(());
            }
            (queue.preparing, queue.awaits_segment) = (true, false);
            self.prepare_at.store(u64::MAX, Ordering::Relaxed);
            let spare = queue.spares.pop();
            (queue.active.number + 1, self.next_segment_bytes(&queue), spare)
        };
        let has_time = |done| lock(&self.queue).has_time(done, bytes);
        let segment = match spare {
            Some((old, _)) => Segment::reuse(&*self.disk, &self.folder, number, &old),
            None => Segment::create_beside(&*self.disk, &self.folder, number, bytes, has_time),
        };
        let mut queue = lock(&self.queue);
        queue.preparing = false;
        self.preparation.notify_all();
        queue.prepared = Some(segment?);
        Ok(())
    }

    /// Goes on in a segment of the shortest length if the active or the prepared one is long, and
    /// returns true then. A flush of everything releases the active one afterwards.
    ///
    /// # Errors
    /// The system's errors, `DiskFull` among them; the log continues in its active segment.
    pub(crate) fn shorten(&self) -> Result<bool> {
        let bytes = self.options.segment_bytes_min;
        let is_usable = |queue: &Queue| queue.failed.is_none() && queue.unwritten.is_empty();
        let number = {
            let mut queue = lock(&self.queue);
            let prepared_bytes = queue.prepared.as_ref().map_or(0, |it| it.file_bytes);
            let is_long = queue.active.file_bytes.max(prepared_bytes) / LONG_FACTOR >= bytes;
            if !is_long || queue.preparing || !is_usable(&queue) {
                return Ok(false);
            }
            // The file of a prepared one is replaced. No record names it yet.
            (queue.preparing, queue.prepared) = (true, None);
            queue.active.number + 1
        };
        let segment = Segment::create(&*self.disk, &self.folder, number, bytes);
        let mut queue = lock(&self.queue);
        queue.preparing = false;
        self.preparation.notify_all();
        queue.prepared = Some(segment?);
        if !is_usable(&queue) {
            return Ok(false);
        }
        self.roll(&mut queue, 0)?;
        // The header of a segment is written with its first record.
        let what = Appended::Embedded { kind: RecordKind::Fill, timestamp: Timestamp::ZERO };
        queue.push_record(what, &[], checksum::of(&[]), self.durable());
        Ok(true)
    }

    /// Releases the segments that end at or below a position, because a checkpoint covers them.
    /// Some are kept for reuse, the rest is deleted.
    ///
    /// # Errors
    /// The system's errors; the segments are kept then, and the next call tries again.
    pub fn release_before(&self, position: Lsn) -> Result<()> {
        loop {
            let path = {
                let mut queue = lock(&self.queue);
                // Keep the segment until the next one has durable records: only its header says
                // where the stream continues, and that is written with its first records.
                let durable = self.durable();
                let Some(oldest) = queue.older.front() else { return Ok(()) };
                let may_be_cached = !queue.is_tidy() && queue.older.len() <= 2;
                if oldest.end > position || oldest.end >= durable || may_be_cached {
                    return Ok(());
                }
                let oldest = oldest.clone();
                // A spare that ends exactly at the start of replay would hide the loss of the next
                // segment: it looks like a log that has not gone on.
                if queue.spares.len() < self.options.spares_max
                    && oldest.end < position
                    && oldest.file_bytes >= self.next_segment_bytes(&queue)
                    && oldest.file_bytes / 2 <= self.affordable_bytes()
                {
                    queue.forget_oldest();
                    queue.spares.push((oldest.path, oldest.file_bytes));
                    continue;
                }
                oldest.path
            };
            self.disk.remove(&path).map_err(Error::io(&path, "remove"))?;
            lock(&self.queue).forget_oldest();
        }
    }

    /// Returns the durable position, and the number of the segment in which it lies. Later files
    /// may come and go, and get their headers in any order.
    pub(crate) fn durable_end(&self) -> (Lsn, u64) {
        let (queue, durable) = (lock(&self.queue), self.durable());
        let older = queue.older.iter().find(|segment| segment.end >= durable);
        (durable, older.map_or(queue.active.number, |segment| segment.number))
    }

    /// Returns the number of spare segments.
    pub(crate) fn spares(&self) -> usize {
        lock(&self.queue).spares.len()
    }

    /// Removes spare segments until so many are left; returns true if there were more.
    pub(crate) fn remove_spares(&self, kept: usize) -> bool {
        let mut queue = lock(&self.queue);
        let kept = kept.min(queue.spares.len());
        let removed = queue.spares.split_off(kept);
        drop(queue);
        // The next opening removes what is left after a failure.
        removed.iter().for_each(|(path, _)| _ = self.disk.remove(path));
        !removed.is_empty()
    }
}

impl Queue {
    fn forget_oldest(&mut self) {
        self.older.pop_front();
        self.stats.segments -= 1;
    }

    fn wants_segment(&self) -> bool {
        self.prepared.is_none() && self.failed.is_none() && self.next.0 > self.prepare_at()
    }

    /// Returns true if a new segment of some bytes, of which so many are `done`, is ahead of the
    /// writers. It is begun once the active one is half full, and due at three quarters.
    fn has_time(&self, done: u64, bytes: u64) -> bool {
        let filled = (self.next.0 - self.active_base.0) as f64 / self.active.capacity() as f64;
        !self.awaits_segment && filled < 0.5 + 0.25 * done as f64 / bytes as f64
    }

    /// Returns the position from which the next segment is wanted. A new one takes space, so it
    /// waits until the active one is half full. A spare does not, and a fast writer needs it soon.
    ///
    /// An opening removes a prepared segment. So it also fills a quarter of the room that it has
    /// found first, or each single command could write a whole segment.
    pub(super) fn prepare_at(&self) -> u64 {
        let (base, capacity) = (self.active_base.0, self.active.capacity());
        if !self.spares.is_empty() {
            return base;
        }
        let from = self.opened_at.0.max(base);
        (base + capacity / 2).max(from + (base + capacity).saturating_sub(from) / 4)
    }
}
