//! A cached log: records that no commit waits for go to the system's cache, without a sync.
//!
//! ```text
//!   ──── in tables, or synced ────┬──── in the system's cache ────┬──── filling batch ────►
//!                              durable                         written
//!        survives a loss of power      survives the process
//! ```
//!
//! Under load a flush has them in tables before the system writes them, and their segment is
//! overwritten in the cache. So the disk gets each byte once, where it would get it twice.
//!
//! # Invariants
//! * While there are such records, one write runs at a time. The next one that is to be durable
//!   syncs all their segments, and the log fails if that fails: their buffers are gone.
//! * The header of a segment is durable before anything follows it, so the position at which replay
//!   begins is always found. It says that it does not vouch for the segments before it.
//! * Below that position, the log on the disk may have holes, but only in marked segments.

use std::sync::Arc;

use base::{Timestamp, checksum};
use env::{AlignedBuffer, Disk, OpenMode, WRITE_ALIGN};

use super::batch::{Batch, Piece};
use super::{Appended, Queue, Space, Taken, Wal, wake_all};
use crate::sync::{Ordering, lock};
use crate::wal::segment::{Segment, mark_early};
use crate::wal::{Lsn, RecordKind, Recovered};
use crate::{Error, Result};

/// How a batch is written.
pub(super) enum Manner {
    /// Durably, by itself.
    Direct,
    /// To the system's cache.
    Cached,
    /// There, too. Then these segments are synced: its own, and those with earlier records there.
    Synced(Vec<Arc<Segment>>),
}

impl Wal {
    /// Lets [`Wal::write_to`] leave records in the system's cache.
    pub(crate) fn allow_cache(&mut self) {
        self.may_cache = true;
    }

    /// Returns the position up to which everything survives the end of the process.
    pub(crate) fn written(&self) -> Lsn {
        self.durable().max(Lsn(self.cached.load(Ordering::Acquire)))
    }

    /// Blocks until the stream up to a position survives the end of the process. Only a cached log
    /// does less for that than [`Wal::sync_to`], whose errors it has.
    pub(crate) fn write_to(&self, position: Lsn) -> Result<()> {
        if !self.may_cache {
            return self.sync_to(position);
        }
        if self.written() >= position {
            return Ok(());
        }
        // Also held during a sync, or two callers would keep finding each other's under way.
        let _turn = lock(&self.caching);
        let mut queue = lock(&self.queue);
        if self.written() >= position {
            return Ok(());
        }
        if queue.is_quiet() && !self.is_short_of_space() {
            let mut taken = queue.take_cached(self.durable());
            drop(queue);
            let written = self.write_batch(&mut taken);
            self.finish(taken, written, &|| ());
        } else {
            drop(queue);
        }
        // It joins the commits that wait for the disk, or reports why the write has failed.
        if self.written() >= position { Ok(()) } else { self.sync_to(position) }
    }

    /// Writes a record that vouches for all that is durable, after several segments have become so
    /// at once: damage anywhere in them would pass for a torn tail. The next commit reports errors.
    pub(super) fn vouch(&self, on_durable: &dyn Fn()) {
        let what = Appended::Embedded { kind: RecordKind::Fill, timestamp: Timestamp::ZERO };
        let end = self.append_record(what, &[], checksum::of(&[]), Space::Reserve);
        let _ = end.and_then(|end| self.sync_to_then(end, on_durable));
    }

    /// Records that replay durably begins at a position, which is written: tables have the rest.
    pub(crate) fn cover(&self, position: Lsn) {
        let mut queue = lock(&self.queue);
        if position > self.durable() && queue.failed.is_none() {
            self.durable.store(position.0, Ordering::Release);
            queue.cached.retain(|(_, until)| *until > position);
            // A thread that was woken to lead may have no reason to any more.
            wake_all(queue);
        }
    }
}

/// Syncs what a killed process has left in the cache. It is also written again, but a full disk
/// may put that off, and the log counts as durable meanwhile.
pub(super) fn sync_recovered(disk: &dyn Disk, recovered: &Recovered) -> Result<()> {
    let last = recovered.cached().next().and(recovered.segments.last());
    recovered.cached().chain(last).try_for_each(|segment| {
        let file = disk.open(&segment.path, OpenMode::Write);
        file.and_then(|file| file.sync()).map_err(Error::io(&segment.path, "sync"))
    })
}

impl Queue {
    /// Returns true if there are records, and no thread writes or waits for any.
    fn is_quiet(&self) -> bool {
        let is_sound = self.failed.is_none() && self.unwritten.is_empty();
        let is_idle = !self.leading && self.writes.is_empty() && self.sleeping.is_empty();
        is_sound && is_idle && self.filling.dirty
    }

    /// Takes the filling batch, for the system's cache.
    fn take_cached(&mut self, durable: Lsn) -> Taken {
        let mut taken = self.take_direct(durable);
        self.note_cached(&taken);
        taken.manner = Manner::Cached;
        taken
    }

    /// Takes the filling batch, to be made durable with all that is before it.
    pub(super) fn take(&mut self, durable: Lsn) -> Taken {
        let mut taken = self.take_direct(durable);
        if !self.cached.is_empty() {
            self.note_cached(&taken);
            taken.manner = Manner::Synced(self.cached.drain(..).map(|(it, _)| it).collect());
        }
        taken
    }

    fn note_cached(&mut self, taken: &Taken) {
        self.alone = Some(taken.until);
        for Piece { segment, .. } in &taken.batch.pieces {
            self.cached.pop_if(|(last, _)| last.number == segment.number);
            self.cached.push((segment.clone(), taken.until));
        }
    }
}

impl Taken {
    /// Writes the batch; returns the bytes written.
    pub(super) fn write(&mut self) -> Result<u64> {
        let synced = match &self.manner {
            Manner::Direct => return self.batch.write(),
            Manner::Cached => &[][..],
            Manner::Synced(segments) => segments,
        };
        let bytes = self.batch.write_cached()?;
        for segment in synced {
            // Not `DiskFull`, after which a write is tried again.
            let cause = |error| format!("{}: cannot sync: {error}", segment.path.display());
            segment.file.sync().map_err(|error| Error::LogFailed { cause: cause(error) })?;
        }
        Ok(bytes)
    }
}

impl Batch {
    /// Writes all pieces in order; only the headers of segments durably.
    fn write_cached(&mut self) -> Result<u64> {
        let mut bytes = 0;
        for Piece { segment, offset, buffer } in &mut self.pieces {
            buffer.pad_to(buffer.len().next_multiple_of(WRITE_ALIGN));
            let failed = || Error::io(&segment.path, "write");
            let (header, records) =
                buffer.as_slice().split_at(if *offset == 0 { WRITE_ALIGN } else { 0 });
            if !header.is_empty() {
                let mut block = AlignedBuffer::with_capacity(WRITE_ALIGN);
                block.extend_from_slice(header);
                mark_early(block.as_mut_slice());
                segment.file.write_durable(&block, 0).map_err(failed())?;
            } else {
                segment.mark_cached()?;
            }
            segment.file.write_at(records, *offset + header.len() as u64).map_err(failed())?;
            bytes += buffer.len() as u64;
        }
        Ok(bytes)
    }
}
