//! Group commit by leader and followers: the queue of the log. The drawing is in [`super`].
//!
//! ```text
//!        append (short, under the lock)             lead (some at a time, without the lock)
//!   record ──► filling batch ────── taken by ──────► write_durable, ──► durable, once
//!              [piece][piece]       a leader         piece by piece     all before are
//! ```
//!
//! A batch is a list of pieces, one for each segment it touches; nearly always there is one. A
//! piece begins on an aligned offset, so its first block repeats the bytes of the last block that
//! was written, with the new records after them. Rewriting the same bytes in place is safe, because
//! a disk writes whole sectors, but not while the previous write is still running: the older of the
//! two could reach the disk last. So batches to be written in parallel end with a record that fills
//! their last block, and share none.
//!
//! Writes that fail on a full disk are handled in [`space`], and records without a place in
//! [`held`]; [`segments`] has the files come and go. [`cached`] has writes without a sync.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;

use base::{Timestamp, checksum};
use env::Disk;

use super::reader::Recovered;
use super::reader::tail::remove_torn_segments;
use super::record::{self, EMBEDDED_GROUP, RecordKind};
use super::segment::{SEGMENT_HEADER_BYTES, Segment};
use super::{Lsn, segment_name};
use crate::reserve::Reserve;
use crate::sync::{
    AtomicU64, Condvar, Mutex, MutexGuard, Ordering, current_thread, lock, park, scheduler_time,
    wait,
};
use crate::{Error, Result};

mod batch;
mod cached;
mod company;
mod gate;
mod gather;
mod held;
mod queue;
mod segments;
mod space;

use batch::Batch;
use cached::Manner;
use company::Company;
use gather::Losses;
use queue::{Queue, WRITES_MAX};
use space::Unwritten;

/// The layout of the log's files.
#[derive(Debug, Clone)]
pub struct WalOptions {
    /// Length of the first segment of a new database, in bytes. Small, so that a small database
    /// stays small; each further segment is twice as long as the one before.
    pub segment_bytes_min: u64,
    /// Length at which segments stop growing, in bytes. Longer ones are rolled less often, shorter
    /// ones give space back sooner.
    pub segment_bytes_max: u64,
    /// Maximum number of released segments kept for reuse. A flush releases several at once. Each
    /// kept segment takes space, and each new one costs writing its length in zeros.
    pub spares_max: usize,
}

impl Default for WalOptions {
    fn default() -> WalOptions {
        WalOptions { segment_bytes_min: 1 << 20, segment_bytes_max: 64 << 20, spares_max: 1 }
    }
}

/// Counts since the log was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WalStats {
    /// Records appended.
    pub records: u64,
    /// Bytes of records appended.
    pub bytes: u64,
    /// Durable writes made: each is one sync.
    pub syncs: u64,
    /// Bytes written to the disk, repeated blocks included.
    pub bytes_written: u64,
    /// Segments in use.
    pub segments: u64,
}

/// The log, open for appending. Shared by all threads.
pub struct Wal {
    disk: Arc<dyn Disk>,
    folder: PathBuf,
    database_id: [u8; 16],
    options: WalOptions,
    queue: Mutex<Queue>,
    /// Notified when the background has prepared the next segment.
    preparation: Condvar,
    /// Everything in the stream below this position is on disk.
    durable: AtomicU64,
    /// Whether records may stay in the system's cache, and the end of the last ones that did.
    may_cache: bool,
    cached: AtomicU64,
    /// Held by the thread that writes them. It is taken before the queue.
    caching: Mutex<()>,
    /// The position from which the next segment is wanted; `u64::MAX` once it is being prepared.
    prepare_at: AtomicU64,
    /// Space that is given up when the disk is full.
    reserve: Option<Arc<Reserve>>,
}

/// The kind of an appended record, and its index.
enum Appended {
    /// A record of the embedded database: the log counts its entries.
    Embedded { kind: RecordKind, timestamp: Timestamp },
    /// A record of a replicated group, which assigns its own indexes.
    Replicated { kind: RecordKind, group: u64, term: u64, index: u64 },
}

/// The space that a record may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Space {
    /// Free space, only while the reserve is kept.
    Own,
    /// Also the space released by the reserve, after it was given up.
    Reserve,
}

/// A batch that is being written, and the position where it ends.
pub(super) struct Taken {
    until: Lsn,
    batch: Batch,
    manner: Manner,
}

/// The position where the stream begins. Not zero, because that stands for a log that was never
/// begun.
pub(crate) const FIRST: Lsn = Lsn(record::ALIGN);

/// Bytes kept free in each segment for the record that names the next one.
const NEXT_RECORD_BYTES: u64 = record::record_bytes(record::NEXT_BYTES);

impl Wal {
    /// Opens the log for appending at the end that was found by reading it, and removes the remains
    /// of torn writes.
    ///
    /// A log that does not exist yet is created, durably. `last_index` is that of the last record,
    /// even if a checkpoint has since released it.
    ///
    /// # Errors
    /// The system's errors.
    pub fn open(
        disk: Arc<dyn Disk>,
        folder: PathBuf,
        database_id: [u8; 16],
        options: WalOptions,
        recovered: &Recovered,
        last_index: u64,
    ) -> Result<Wal> {
        remove_torn_segments(&*disk, &folder, recovered)?;
        cached::sync_recovered(&*disk, recovered)?;
        let unwritten = match space::tidy_up(&*disk, recovered) {
            // The log can be read as it is. Nothing is appended until the cleanup has succeeded.
            Err(Error::DiskFull { .. }) => Unwritten::with_end(recovered.clone()),
            tidied => tidied.map(|()| Unwritten::default())?,
        };
        let next = recovered.end.next.max(FIRST);
        let goes_on_in = recovered.end.goes_on_in.map(|next| next.number);
        for &number in &recovered.unused {
            // Keep the segment that the last record names.
            if Some(number) == goes_on_in {
                continue;
            }
            let path = folder.join(segment_name(number));
            disk.remove(&path).map_err(Error::io(&path, "remove"))?;
        }
        let (active, active_base, filling) = match recovered.segments.last() {
            Some(_) if goes_on_in.is_some() => {
                let number = goes_on_in.unwrap_or_default();
                let segment = Arc::new(Segment::open(&*disk, &folder, number)?);
                let batch = Batch::beginning(&segment, next, database_id, None);
                (segment, next, batch)
            }
            Some(last) => {
                let segment = Arc::new(Segment::open(&*disk, &folder, last.number)?);
                let batch = Batch::resuming(&segment, next.0 - last.base.0 + SEGMENT_HEADER_BYTES)?;
                (segment, last.base, batch)
            }
            None => {
                let bytes = options.segment_bytes_min;
                let segment = Arc::new(Segment::create(&*disk, &folder, 1, bytes)?);
                let mut batch = Batch::beginning(&segment, next, database_id, None);
                // Written at once: from now on a missing log means that it was lost.
                batch.write()?;
                let batch = batch.successor(None);
                (segment, next, batch)
            }
        };
        let older_len = match goes_on_in {
            Some(_) => recovered.segments.len(),
            None => recovered.segments.len().saturating_sub(1),
        };
        let older: VecDeque<_> = recovered.segments[..older_len].iter().cloned().collect();
        let stats = WalStats { segments: older.len() as u64 + 1, ..WalStats::default() };
        let queue = Queue {
            next,
            last_index,
            is_marked: recovered.closed,
            filling,
            sleeping: Vec::new(),
            gates: Vec::new(),
            leading: false,
            writes: VecDeque::new(),
            alone: None,
            cached: Vec::new(),
            crowded: 0,
            commits: 0,
            commits_taken: 0,
            served_last: 0,
            losses: Losses::default(),
            company: Company::default(),
            failed: None,
            unwritten,
            active,
            active_base,
            opened_at: next,
            prepared: None,
            preparing: false,
            awaits_segment: false,
            older,
            spares: Vec::new(),
            spare_buffers: Vec::new(),
            stats,
        };
        let prepare_at = AtomicU64::new(queue.prepare_at());
        let wal = Wal {
            disk,
            folder,
            database_id,
            options,
            queue: Mutex::new(queue),
            preparation: Condvar::new(),
            durable: AtomicU64::new(next.0),
            may_cache: false,
            cached: AtomicU64::new(0),
            caching: Mutex::new(()),
            prepare_at,
            reserve: None,
        };
        if recovered.cached().next().is_some() {
            wal.vouch(&|| ());
        }
        Ok(wal)
    }

    /// Appends one entry and returns the position where it ends. The caller appends in the order of
    /// timestamps. `payload_crc` is [`base::checksum::of`] the payload, computed before any lock is
    /// taken.
    ///
    /// # Errors
    /// `DiskFull` if a new segment is needed and there is no space for it: nothing was appended,
    /// and the call can be repeated. `LogFailed` once a write has failed.
    ///
    /// # Durability
    /// None until [`Wal::sync_to`] the returned position.
    pub fn append(&self, timestamp: Timestamp, payload: &[u8], payload_crc: u32) -> Result<Lsn> {
        let what = Appended::Embedded { kind: RecordKind::Entry, timestamp };
        self.append_record(what, payload, payload_crc, Space::Own)
    }

    /// As [`Wal::append`], but can also use the space of the reserve after it was given up. For
    /// transactions that make the database smaller.
    ///
    /// # Errors
    /// As [`Wal::append`].
    pub(crate) fn append_from_reserve(
        &self,
        timestamp: Timestamp,
        payload: &[u8],
        payload_crc: u32,
    ) -> Result<Lsn> {
        let what = Appended::Embedded { kind: RecordKind::Entry, timestamp };
        self.append_record(what, payload, payload_crc, Space::Reserve)
    }

    /// Appends a record of a replicated group and returns the position where it ends.
    ///
    /// # Errors
    /// As [`Wal::append`].
    ///
    /// # Durability
    /// None until [`Wal::sync_to`] the returned position.
    ///
    /// # Panics
    /// If the group is that of the embedded database, whose indexes the log itself assigns.
    pub fn append_of_group(
        &self,
        kind: RecordKind,
        group: u64,
        term: u64,
        index: u64,
        payload: &[u8],
    ) -> Result<Lsn> {
        assert_ne!(group, EMBEDDED_GROUP, "the embedded group's records are appended as such");
        let what = Appended::Replicated { kind, group, term, index };
        self.append_record(what, payload, checksum::of(&[payload]), Space::Reserve)
    }

    fn append_record(
        &self,
        what: Appended,
        payload: &[u8],
        payload_crc: u32,
        space: Space,
    ) -> Result<Lsn> {
        let queue = lock(&self.queue);
        if let Some(cause) = &queue.failed {
            return Err(Error::LogFailed { cause: cause.clone() });
        }
        match what {
            Appended::Embedded { .. } => queue.check_space()?,
            Appended::Replicated { .. } => queue.check_end()?,
        }
        if space == Space::Own && self.is_short_of_space() {
            return Err(Error::DiskFull { path: queue.active.path.clone() });
        }
        let bytes = record::record_bytes(payload.len());
        let mut queue = self.make_room_in(queue, bytes)?;
        let durable = self.durable();
        Ok(queue.push_record(what, payload, payload_crc, durable))
    }

    /// Makes room in the log for the next records, of at most `bytes` bytes in total.
    ///
    /// # Errors
    /// `DiskFull`, `LogFailed`; the system's errors.
    pub fn make_room(&self, bytes: u64) -> Result<()> {
        let queue = lock(&self.queue);
        queue.check_space()?;
        self.make_room_in(queue, bytes).map(|_| ())
    }

    fn make_room_in<'q>(
        &self,
        mut queue: MutexGuard<'q, Queue>,
        bytes: u64,
    ) -> Result<MutexGuard<'q, Queue>> {
        while !queue.has_room_for(bytes + NEXT_RECORD_BYTES) {
            // Wait for the segment that is being prepared, rather than create it twice.
            if queue.preparing {
                // The thread that prepares it may have panicked.
                if let Some(cause) = queue.failed.clone() {
                    return Err(Error::LogFailed { cause });
                }
                queue.awaits_segment = true;
                queue = wait(&self.preparation, queue);
            } else {
                self.roll(&mut queue, bytes + NEXT_RECORD_BYTES)?;
            }
        }
        Ok(queue)
    }

    /// Blocks until the stream is durable up to a position: writes the batch itself if no other
    /// thread does.
    ///
    /// # Errors
    /// `LogFailed` if a write or sync failed: records that were not durable before will never be
    /// reported durable. `Unconfirmed` while the disk is full.
    ///
    /// # Durability
    /// Everything appended below `position` survives a crash once this returns.
    pub fn sync_to(&self, position: Lsn) -> Result<()> {
        self.sync_to_then(position, &|| ())
    }

    /// As [`Wal::sync_to`]; the leader calls `on_durable` after each write, once for all followers
    /// and before they are woken.
    ///
    /// # Errors
    /// As [`Wal::sync_to`].
    pub fn sync_to_then(&self, position: Lsn, on_durable: &dyn Fn()) -> Result<()> {
        let (mut is_listed, mut has_tried_again, mut is_new) = (false, false, true);
        loop {
            if self.durable() >= position {
                return Ok(());
            }
            let mut queue = lock(&self.queue);
            // Checked again under the lock, under which `finish` collects the threads to wake.
            if self.durable() >= position {
                return Ok(());
            }
            if let Some(cause) = &queue.failed {
                return Err(Error::LogFailed { cause: cause.clone() });
            }
            if !queue.unwritten.is_empty() {
                if has_tried_again {
                    return Err(Error::Unconfirmed { path: queue.active.path.clone() });
                }
                has_tried_again = true;
                self.write_again(queue, on_durable);
                continue;
            }
            if std::mem::take(&mut is_new) && position > queue.taken() {
                queue.company.join();
            }
            // If our record is already being written, do not lead another write.
            if position > queue.taken() && queue.takes_leader() {
                self.lead(queue, on_durable);
                continue;
            }
            // A thread that was listed may have to lead for a gate, so it never waits at one.
            if !is_listed && let Some(gate) = queue.gate_for(position) {
                drop(queue);
                gate.wait();
                continue;
            }
            // This thread is no longer on the list if it was woken to lead, but another one led
            // first.
            if !is_listed || !queue.lists_current_thread() {
                queue.sleeping.push((position, current_thread()));
                is_listed = true;
            }
            drop(queue);
            park();
        }
    }

    /// Takes the filling batch, writes it, and wakes the threads that waited for it.
    fn lead<'a>(&'a self, mut queue: MutexGuard<'a, Queue>, on_durable: &dyn Fn()) {
        queue.leading = true;
        let mut queue = self.await_company(self.gather(queue));
        queue.leading = false;
        // Meanwhile a write may have failed, or a record may have begun a segment, which has to
        // wait for the writes under way. Their end wakes a leader.
        if queue.failed.is_some() || !queue.unwritten.is_empty() || !queue.takes_leader() {
            return;
        }
        let (mut taken, threads) = (queue.take(self.durable()), queue.company.begin_write());
        drop(queue);
        if cfg!(mutant = "reports_before_the_write") {
            self.durable.store(taken.until.0, Ordering::Release);
        }
        let began = scheduler_time();
        let written = self.write_batch(&mut taken);
        let took = scheduler_time().saturating_sub(began);
        lock(&self.queue).company.end_write(threads, took);
        let was_long = matches!(&taken.manner, Manner::Synced(segments) if segments.len() > 1);
        self.finish(taken, written, on_durable);
        if was_long {
            self.vouch(on_durable);
        }
    }

    /// Records the result of a write, and wakes the threads that waited for it.
    fn finish(&self, taken: Taken, written: Result<u64>, on_durable: &dyn Fn()) {
        let mut queue = lock(&self.queue);
        match written {
            Ok(bytes) => {
                let is_synced = !matches!(taken.manner, Manner::Cached);
                let reached = if is_synced { &self.durable } else { &self.cached };
                // After a failure nothing is reported durable, even if it is.
                if let Some(end) = queue.wrote(taken.until).filter(|_| queue.failed.is_none()) {
                    reached.store(end.0, Ordering::Release);
                }
                queue.stats.syncs += u64::from(is_synced);
                queue.stats.bytes_written += bytes;
                if queue.spare_buffers.len() < WRITES_MAX {
                    queue.spare_buffers.extend(taken.batch.into_spare_buffer());
                }
            }
            Err(Error::DiskFull { .. }) => queue.unwritten.add(taken),
            Err(_) if cfg!(mutant = "tries_a_failed_write_again") => queue.unwritten.add(taken),
            Err(Error::LogFailed { cause }) => queue.failed = Some(cause),
            Err(error) => queue.failed = Some(error.to_string()),
        }
        let ends = queue.failed.is_some() || !queue.unwritten.is_empty();
        let durable = self.durable();
        let served: Vec<_> =
            queue.sleeping.extract_if(.., |(position, _)| ends || *position <= durable).collect();
        let gates: Vec<_> =
            queue.gates.extract_if(.., |(position, _)| ends || *position <= durable).collect();
        let next_leader = queue.next_leader();
        drop(queue);
        // Wake the next leader first, so that the disk is busy while this thread finishes.
        if let Some((_, next_leader)) = next_leader {
            next_leader.unpark();
        }
        on_durable();
        gates.into_iter().for_each(|(_, gate)| gate.open());
        served.into_iter().for_each(|(_, follower)| follower.unpark());
    }

    /// Takes a batch as a leader would, if one could now. The test decides when it is written.
    #[cfg(test)]
    pub(super) fn try_take(&self) -> Option<Taken> {
        let mut queue = lock(&self.queue);
        queue.takes_leader().then(|| queue.take(self.durable()))
    }

    #[cfg(test)]
    pub(super) fn write(&self, mut taken: Taken) {
        let written = taken.write();
        self.finish(taken, written, &|| ());
    }

    /// Makes everything durable and appends the mark of a clean close, unless the log ends with one
    /// that the next opening will read: it reads from `replayed_from` on.
    ///
    /// A full disk may have no room for the mark. The next opening then takes this for a crash, but
    /// finds everything.
    ///
    /// # Errors
    /// As [`Wal::sync_to`]; the system's errors.
    pub fn close(&self, replayed_from: Lsn) -> Result<()> {
        let is_marked = {
            let queue = lock(&self.queue);
            queue.is_marked && queue.next > replayed_from
        };
        if is_marked {
            return self.sync_to(self.next());
        }
        // The mark vouches only for what is durable before it.
        self.sync_to(self.written())?;
        let what = Appended::Embedded { kind: RecordKind::Close, timestamp: Timestamp::ZERO };
        let end = match self.append_record(what, &[], checksum::of(&[]), Space::Reserve) {
            Err(Error::DiskFull { .. }) => self.next(),
            marked => marked?,
        };
        self.sync_to(end)
    }

    /// Returns the position up to which everything is on disk.
    pub fn durable(&self) -> Lsn {
        Lsn(self.durable.load(Ordering::Acquire))
    }

    /// Returns the position of the oldest record that is kept, or of the next one if there is none.
    pub fn start(&self) -> Lsn {
        let queue = lock(&self.queue);
        queue.older.front().map_or(queue.active_base, |oldest| oldest.base)
    }

    /// Returns the position of the next record.
    pub fn next(&self) -> Lsn {
        lock(&self.queue).end()
    }

    /// Returns the index of the last record.
    pub fn last_index(&self) -> u64 {
        lock(&self.queue).last_index
    }

    /// Returns the counts since the log was opened.
    pub fn stats(&self) -> WalStats {
        lock(&self.queue).stats
    }

    /// Makes the log fail: nothing is appended or reported durable from now on.
    pub fn fail(&self, cause: &Error) {
        self.fail_for(&cause.to_string());
    }

    pub(crate) fn fail_for(&self, cause: &str) {
        let mut queue = lock(&self.queue);
        queue.failed.get_or_insert_with(|| cause.to_string());
        wake_all(queue);
        self.preparation.notify_all();
    }

    /// Returns the error that made the log fail, if any.
    pub fn failure(&self) -> Option<String> {
        lock(&self.queue).failed.clone()
    }
}

/// Has all waiting threads look at the queue again.
fn wake_all(mut queue: MutexGuard<'_, Queue>) {
    let sleeping = std::mem::take(&mut queue.sleeping);
    let gates = std::mem::take(&mut queue.gates);
    drop(queue);
    gates.into_iter().for_each(|(_, gate)| gate.open());
    sleeping.into_iter().for_each(|(_, thread)| thread.unpark());
}
