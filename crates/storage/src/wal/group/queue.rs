//! What the lock of the log guards, and the choice of the next batch and its leader. No I/O.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;

use base::{Timestamp, checksum};
use env::{AlignedBuffer, WRITE_ALIGN};

use super::batch::Batch;
use super::cached::Manner;
use super::gate::Gate;
use super::space::Unwritten;
use super::{Appended, NEXT_RECORD_BYTES, Taken, WalStats};
use crate::sync::{Thread, current_thread};
use crate::wal::Lsn;
use crate::wal::reader::SegmentSummary;
use crate::wal::record::{self, EMBEDDED_GROUP, RecordKind};
use crate::wal::segment::Segment;

/// Maximum number of concurrent writes. A disk answers several about as soon as one; more than a
/// few only make the batches smaller. A slow one made 296 writes a second with one at a time, 1,547
/// with two and 8,174 with four.
pub(super) const WRITES_MAX: usize = 4;

/// Number of batches padded to a full block after a writer had to wait, so that they can be written
/// in parallel. Limited, because padding wastes space when there is a single writer.
const CROWDED_WRITES: u32 = 16;

pub(super) struct Queue {
    /// The position of the next record.
    pub(super) next: Lsn,
    /// The index of the last record.
    pub(super) last_index: u64,
    /// True if the last record is the mark of a clean close.
    pub(super) is_marked: bool,
    /// The batch to which records are appended.
    pub(super) filling: Batch,
    /// Threads waiting until the log is durable up to a position. Each can be woken to lead.
    pub(super) sleeping: Vec<(Lsn, Thread)>,
    /// Where the other threads of their batches wait. Each gate has the position of a thread that
    /// is at no gate, and sees to it that the batch is written.
    pub(super) gates: Vec<(Lsn, Arc<Gate>)>,
    /// True while a leader is about to take the filling batch.
    pub(super) leading: bool,
    /// Writes that were begun and are not reported durable, in order: the position where each ends,
    /// and whether it has returned.
    pub(super) writes: VecDeque<(Lsn, bool)>,
    /// The end of a write that must run alone, because the next batch repeats its last block.
    pub(super) alone: Option<Lsn>,
    /// Segments with records that are only in the system's cache, and where those end at most.
    pub(super) cached: Vec<(Arc<Segment>, Lsn)>,
    /// Number of coming batches to be padded to a full block, so that others can be written in
    /// parallel.
    pub(super) crowded: u32,
    /// Number of commits so far: records whose writers wait, and return with the next one. Records
    /// of replicated groups do not count.
    pub(super) commits: u64,
    /// Number of commits in batches taken so far, and in the last batch.
    pub(super) commits_taken: u64,
    pub(super) served_last: u64,
    pub(super) losses: super::Losses,
    pub(super) company: super::Company,
    /// The error that made the log fail, if any.
    pub(super) failed: Option<String>,
    /// Batches waiting for space on the disk.
    pub(super) unwritten: Unwritten,
    /// The segment to which records are appended.
    pub(super) active: Arc<Segment>,
    /// The position in the stream where the active segment's records begin.
    pub(super) active_base: Lsn,
    /// The position at which the log was opened.
    pub(super) opened_at: Lsn,
    /// The next segment, prepared ahead.
    pub(super) prepared: Option<Segment>,
    /// True while the background prepares the next segment.
    pub(super) preparing: bool,
    /// A writer has had to wait for that.
    pub(super) awaits_segment: bool,
    /// Older segments that are still needed.
    pub(super) older: VecDeque<SegmentSummary>,
    /// Segments released by a checkpoint, kept for reuse.
    pub(super) spares: Vec<(PathBuf, u64)>,
    /// Buffers of finished writes, reused by the next batches.
    pub(super) spare_buffers: Vec<AlignedBuffer>,
    pub(super) stats: WalStats,
}

impl Queue {
    /// Returns true if the calling thread should write the filling batch now.
    pub(super) fn takes_leader(&mut self) -> bool {
        if self.leading || (!self.filling.dirty && self.cached.is_empty()) {
            return false;
        }
        let under_way = self.writes.iter().filter(|(_, is_done)| !is_done).count();
        if under_way > 0 && self.alone.is_some() {
            self.crowded = CROWDED_WRITES;
        }
        match self.alone.is_some() || self.filling.begins_segment() {
            true => under_way == 0,
            false => under_way < WRITES_MAX,
        }
    }

    /// Returns the end of the last batch that was taken and is not durable; zero if there is none.
    pub(super) fn taken(&self) -> Lsn {
        self.writes.back().map_or(Lsn(0), |(end, _)| *end)
    }

    /// Takes the filling batch, to be written durably by itself.
    pub(super) fn take_direct(&mut self, durable: Lsn) -> Taken {
        if cfg!(any(debug_assertions, shuttle)) && self.filling.begins_segment() {
            assert!(self.writes.iter().all(|(_, is_done)| *is_done), "a segment is begun alone");
        }
        self.separate(durable);
        let until = self.next;
        self.writes.push_back((until, false));
        self.served_last = self.commits - self.commits_taken;
        self.commits_taken = self.commits;
        let spare = self.spare_buffers.pop();
        let successor = self.filling.successor(spare);
        let batch = std::mem::replace(&mut self.filling, successor);
        Taken { until, batch, manner: Manner::Direct }
    }

    /// Removes a thread from the list whose record is in the filling batch, if that can be written
    /// now.
    pub(super) fn next_leader(&mut self) -> Option<(Lsn, Thread)> {
        if !self.takes_leader() {
            return None;
        }
        let taken = self.taken();
        let at = self.sleeping.iter().rposition(|(position, _)| *position > taken)?;
        Some(self.sleeping.swap_remove(at))
    }

    /// Returns the gate of the filling batch, if a position is in that, and another thread waits
    /// for it already.
    pub(super) fn gate_for(&mut self, position: Lsn) -> Option<Arc<Gate>> {
        let (taken, next) = (self.taken(), self.next);
        let is_filling = |position: Lsn| taken < position && position <= next;
        if !is_filling(position) {
            return None;
        }
        if !self.gates.last().is_some_and(|(of, _)| is_filling(*of)) {
            let (of, _) = self.sleeping.iter().rfind(|(of, _)| is_filling(*of))?;
            self.gates.push((*of, Arc::default()));
        }
        self.gates.last().map(|(_, gate)| gate.clone())
    }

    /// Decides, when the filling batch is taken, whether others can be written in parallel.
    fn separate(&mut self, durable: Lsn) {
        let begins_segment = self.filling.begins_segment();
        // The mark of a clean close must stay the last record.
        if self.crowded > 0 && !begins_segment && !self.is_marked {
            self.crowded -= 1;
            self.fill_block(durable);
        }
        let is_whole = self.filling.last_piece().buffer.len().is_multiple_of(WRITE_ALIGN);
        self.alone = (begins_segment || !is_whole).then_some(self.next);
    }

    /// Appends a record that ends at the end of a block, if the segment has room for it.
    fn fill_block(&mut self, durable: Lsn) {
        let len = self.filling.last_piece().buffer.len();
        let room = len.next_multiple_of(WRITE_ALIGN) - len;
        let bytes = match room {
            0 => return,
            room if room < record::HEADER_BYTES => room + WRITE_ALIGN,
            room => room,
        };
        if self.has_room_for(bytes as u64 + NEXT_RECORD_BYTES) {
            let zeros = vec![0; bytes - record::HEADER_BYTES];
            let what = Appended::Embedded { kind: RecordKind::Fill, timestamp: Timestamp::ZERO };
            self.push_record(what, &zeros, checksum::of(&[&zeros]), durable);
        }
    }

    /// Marks a write as finished; returns the new durable position if it has changed.
    pub(super) fn wrote(&mut self, until: Lsn) -> Option<Lsn> {
        if self.alone == Some(until) {
            self.alone = None;
        }
        if let Some((_, is_done)) = self.writes.iter_mut().find(|(end, _)| *end == until) {
            *is_done = true;
        }
        let mut durable = None;
        while let Some((end, _)) = self.writes.pop_front_if(|(_, is_done)| *is_done) {
            durable = Some(end);
        }
        durable
    }

    pub(super) fn lists_current_thread(&self) -> bool {
        let id = current_thread().id();
        self.sleeping.iter().any(|(_, thread)| thread.id() == id)
    }

    pub(super) fn has_room_for(&self, bytes: u64) -> bool {
        self.next.0 + bytes <= self.active_base.0 + self.active.capacity()
    }

    /// Adds a record to the filling batch, which must have room for it; returns the position where
    /// it ends.
    pub(super) fn push_record(
        &mut self,
        what: Appended,
        payload: &[u8],
        payload_crc: u32,
        durable: Lsn,
    ) -> Lsn {
        let (kind, group, term, index, timestamp) = match what {
            Appended::Embedded { kind, timestamp } => {
                let index = self.last_index + u64::from(kind == RecordKind::Entry);
                self.last_index = index;
                self.commits += u64::from(kind == RecordKind::Entry);
                (kind, EMBEDDED_GROUP, 1, index, timestamp)
            }
            Appended::Replicated { kind, group, term, index } => {
                (kind, group, term, index, Timestamp::ZERO)
            }
        };
        let bytes = record::record_bytes(payload.len());
        let header = record::encode_header(
            self.next,
            kind,
            group,
            term,
            index,
            durable,
            timestamp,
            payload.len(),
            payload_crc,
        );
        let piece = self.filling.last_piece();
        let piece_end = piece.buffer.len() + bytes as usize;
        piece.buffer.extend_from_slice(&header);
        piece.buffer.extend_from_slice(payload);
        piece.buffer.pad_to(piece_end);
        self.filling.dirty = true;
        self.is_marked = kind == RecordKind::Close;
        self.next = Lsn(self.next.0 + bytes);
        self.stats.records += u64::from(!matches!(kind, RecordKind::Next | RecordKind::Fill));
        self.stats.bytes += bytes;
        self.next
    }
}
