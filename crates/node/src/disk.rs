//! Threads for the disk work of a replica, so that the replica answers and keeps its leadership
//! while a write takes long.
//!
//! ```text
//!   holm-log      the log: everything appended since the last write, in one
//!   holm-flush    memtables to tables, the log's next segment, the files NODE and SEEN
//!   holm-compact  tables into fewer tables; the check of all tables
//!   holm-snapshots   snapshots for other nodes, digests of rows: from tables, more slowly while
//!                    clients write
//!   holm-receive     snapshots of other nodes, to tables
//! ```

use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use base::Timestamp;
use cluster::{ChunkRead, DigestRead, Flush, TableWrite};
use storage::compaction::Progress;
use storage::{Compacted, Engine, LogWrite, Scrubber};

use crate::mailbox::Event;
use crate::shared::Shared;
use crate::witness::SAVE_TICKS;

/// Interval of the search for compactions that become due without a flush.
const COMPACT_EVERY: Duration = Duration::from_secs(5);

/// Least time between two turns of the check of all tables, however often flushes wake the thread.
const SCRUB_PAUSE_TICKS: u64 = 4000;

/// Interval at which a full disk is checked for space, and the caches are balanced.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Maximum bytes read for other nodes in a second while clients write: they need the disk and the
/// network, too.
const SHARED_BYTES_PER_SECOND: u64 = 64 << 20;

/// Clients write if the log grows by more than this part of what is read meanwhile. An idle node
/// logs something now and then, too.
const IDLE_PART: u64 = 16;

/// Work for the thread that flushes.
enum Work {
    Flush(Flush),
    /// Prepares the log's next segment.
    Segment,
    /// Writes the file NODE.
    Identity,
    /// Has the memtable sealed if its deletions would free much space. The newest write has this
    /// timestamp.
    DeletedSpace(Timestamp),
    /// Gives freed memory back to the system.
    Trim,
}

/// Work for the thread that reads for other nodes.
enum Read {
    Chunk(ChunkRead),
    Digest(DigestRead),
}

/// The threads and their queues.
pub(crate) struct DiskThreads {
    log: Arc<LogSlot>,
    work: Option<Sender<Work>>,
    /// The log's next segment is being prepared.
    prepares_segment: Arc<AtomicBool>,
    compact: Option<Sender<()>>,
    read: Option<Sender<Read>>,
    receive: Option<Sender<TableWrite>>,
    is_over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

/// The write that is due next. A later one includes the earlier ones.
#[derive(Default)]
struct LogSlot {
    due: Mutex<Due>,
    changed: Condvar,
}

#[derive(Default)]
struct Due {
    write: Option<(u64, LogWrite)>,
    is_over: bool,
}

impl DiskThreads {
    pub(crate) fn start(
        shared: &Arc<Shared>,
        engine: &Arc<Engine>,
    ) -> std::io::Result<DiskThreads> {
        let (log, is_over) = (Arc::<LogSlot>::default(), Arc::<AtomicBool>::default());
        let (work, work_due) = channel::<Work>();
        let prepares_segment = Arc::<AtomicBool>::default();
        let (compact, compactions_due) = channel::<()>();
        let (read, reads_due) = channel::<Read>();
        let (receive, writes_due) = channel::<TableWrite>();
        let spawn = |name: &str, work: Box<dyn FnOnce() + Send>| {
            let mailbox = shared.mailbox.clone();
            std::thread::Builder::new().name(name.into()).spawn(move || {
                if catch_unwind(AssertUnwindSafe(work)).is_err() {
                    // The replicas would wait for its work for ever.
                    let panic =
                        |_: &mut cluster::Node| panic!("a thread for the disk has panicked");
                    mailbox.put(Event::Look(Box::new(panic)));
                }
            })
        };
        let mut threads = DiskThreads {
            log: log.clone(),
            work: Some(work),
            prepares_segment: prepares_segment.clone(),
            compact: Some(compact),
            read: Some(read),
            receive: Some(receive),
            is_over: is_over.clone(),
            threads: Vec::new(),
        };
        let mailbox = shared.mailbox.clone();
        let write = move || {
            while let Some((ticket, write)) = log.next() {
                let result = match write.run() {
                    // The node sees that, too, and waits for space.
                    Ok(()) | Err(storage::Error::Unconfirmed { .. }) => Ok(()),
                    Err(error) => Err(error.to_string()),
                };
                mailbox.put(Event::Written { ticket, result });
            }
        };
        threads.threads.push(spawn("holm-log", Box::new(write))?);
        let (flushing, flushed) = (shared.clone(), engine.clone());
        let flush = move || {
            let (mut looked, mut saved) = (flushing.now(), flushing.now());
            loop {
                if saved.after(SAVE_TICKS) <= flushing.now() {
                    saved = flushing.now();
                    flushing.witness.save(&flushed);
                }
                // Also between flushes that follow each other closely: or the engine would take
                // itself for idle, and leave the memory of its memtables to the caches.
                if looked.after(LOOK_EVERY.as_millis() as u64) <= flushing.now() {
                    looked = flushing.now();
                    flushed.look_after_disk(&|| ());
                    flushed.rest();
                    if flushed.balance_caches() {
                        env::heap::trim();
                    }
                }
                match work_due.recv_timeout(LOOK_EVERY) {
                    Ok(Work::Flush(flush)) => {
                        flushing.mailbox.put(Event::Flushed(flush.run()));
                    }
                    Ok(Work::DeletedSpace(newest)) => {
                        // A table that cannot be read is reported when it is compacted.
                        if flushed.keeps_deleted_space(newest).unwrap_or(false) {
                            flushing.mailbox.put(Event::Look(Box::new(cluster::Node::seal)));
                        }
                    }
                    Ok(Work::Trim) => env::heap::trim(),
                    Ok(Work::Identity) => flushing.save(),
                    Ok(Work::Segment) => {
                        // If that fails, the next writer that needs the segment tries again, and
                        // reports it.
                        let _ = flushed.prepare_segment();
                        prepares_segment.store(false, Ordering::Release);
                    }
                    Err(RecvTimeoutError::Timeout) => {}
                    Err(RecvTimeoutError::Disconnected) => return flushing.witness.save(&flushed),
                }
            }
        };
        threads.threads.push(spawn("holm-flush", Box::new(flush))?);
        let (snapshots, read_from) = (shared.clone(), engine.clone());
        let read = move || {
            let mut log_end = read_from.log_next().0;
            while let Ok(read) = reads_due.recv() {
                let (event, bytes) = match read {
                    Read::Chunk(read) => {
                        let (chunk, bytes) = (read.run(), read.bytes() as u64);
                        (Event::Read(read, chunk), bytes)
                    }
                    Read::Digest(read) => {
                        let digest = read.run();
                        let bytes = digest.as_ref().map_or(0, cluster::Digest::bytes);
                        (Event::Digested(read, digest), bytes)
                    }
                };
                snapshots.mailbox.put(event);
                let before = std::mem::replace(&mut log_end, read_from.log_next().0);
                if log_end.saturating_sub(before) > bytes / IDLE_PART {
                    let micros = bytes * 1_000_000 / SHARED_BYTES_PER_SECOND;
                    snapshots.clock.pause(Duration::from_micros(micros));
                }
            }
        };
        threads.threads.push(spawn("holm-snapshots", Box::new(read))?);
        let mailbox = shared.mailbox.clone();
        let receive = move || {
            while let Ok(mut write) = writes_due.recv() {
                write.run();
                mailbox.put(Event::WroteTables(write));
            }
        };
        threads.threads.push(spawn("holm-receive", Box::new(receive))?);
        let (shared, engine) = (shared.clone(), engine.clone());
        let scrubber = Scrubber::new(&engine, shared.now().0);
        // Before the node tells of itself: it must not pass for sound while a mark is checked.
        let mut told = scrubber.doubt();
        shared.mailbox.put(Event::Doubted(told.clone()));
        let compact = move || {
            let mut scrubs_at = shared.now();
            while !is_over.load(Ordering::Acquire) {
                if scrubs_at <= shared.now() {
                    scrubs_at = shared.now().after(SCRUB_PAUSE_TICKS);
                    scrubber.turn(&engine, shared.now().0, |error| shared.look_for_damage(&error));
                    if told != scrubber.doubt() {
                        told = scrubber.doubt();
                        shared.mailbox.put(Event::Doubted(told.clone()));
                    }
                }
                if compact_next(&shared, &engine, &is_over) {
                    continue;
                }
                match compactions_due.recv_timeout(COMPACT_EVERY) {
                    Ok(()) => compactions_due.try_iter().for_each(drop),
                    Err(RecvTimeoutError::Timeout) => {}
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            }
        };
        threads.threads.push(spawn("holm-compact", Box::new(compact))?);
        Ok(threads)
    }

    pub(crate) fn write_log(&self, ticket: u64, write: LogWrite) {
        self.log.due.lock().unwrap_or_else(PoisonError::into_inner).write = Some((ticket, write));
        self.log.changed.notify_one();
    }

    pub(crate) fn flush(&self, flush: Flush) {
        self.put(Work::Flush(flush));
    }

    /// Asks for the log's next segment to be prepared.
    pub(crate) fn prepare_segment(&self) {
        if !self.prepares_segment.swap(true, Ordering::AcqRel) {
            self.put(Work::Segment);
        }
    }

    /// Has the file NODE written, because addresses have changed.
    pub(crate) fn save_identity(&self) {
        self.put(Work::Identity);
    }

    /// Has a quiet node give back the space of deleted rows: it may not fill its memtable for long.
    pub(crate) fn look_for_deleted_space(&self, newest_write: Timestamp) {
        self.put(Work::DeletedSpace(newest_write));
    }

    pub(crate) fn trim_heap(&self) {
        self.put(Work::Trim);
    }

    fn put(&self, work: Work) {
        // The threads live as long as `self`.
        let _ = self.work.as_ref().map(|queue| queue.send(work));
    }

    /// Reads a chunk of a snapshot.
    pub(crate) fn read(&self, read: ChunkRead) {
        let _ = self.read.as_ref().map(|queue| queue.send(Read::Chunk(read)));
    }

    /// Reads the digest of some rows.
    pub(crate) fn digest(&self, read: DigestRead) {
        let _ = self.read.as_ref().map(|queue| queue.send(Read::Digest(read)));
    }

    /// Writes tables of a snapshot that comes in.
    pub(crate) fn receive(&self, write: TableWrite) {
        let _ = self.receive.as_ref().map(|queue| queue.send(write));
    }

    /// Wakes the thread that compacts, because there may be something to do.
    pub(crate) fn compact(&self) {
        let _ = self.compact.as_ref().map(|compact| compact.send(()));
    }
}

impl Drop for DiskThreads {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Release);
        self.log.due.lock().unwrap_or_else(PoisonError::into_inner).is_over = true;
        self.log.changed.notify_all();
        (self.work, self.compact) = (None, None);
        (self.read, self.receive) = (None, None);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

impl LogSlot {
    /// Waits for a write that is due; none when the thread must end.
    fn next(&self) -> Option<(u64, LogWrite)> {
        let due = self.due.lock().unwrap_or_else(PoisonError::into_inner);
        let is_idle = |due: &mut Due| due.write.is_none() && !due.is_over;
        let due = self.changed.wait_while(due, is_idle);
        due.unwrap_or_else(PoisonError::into_inner).write.take()
    }
}

/// Runs the compaction that is most needed; false if there is none, or it has failed.
fn compact_next(shared: &Shared, engine: &Engine, is_over: &AtomicBool) -> bool {
    let mut done_bytes = 0;
    let pace = |progress: Progress| {
        let rest = engine.compaction_rest(progress.read_since(&mut done_bytes));
        if !rest.is_zero() && !is_over.load(Ordering::Acquire) {
            shared.clock.pause(rest);
        }
        match is_over.load(Ordering::Acquire) {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    };
    match engine.compact_next(shared.clock.wall_ms(), pace) {
        Ok(compacted) => compacted == Compacted::Something,
        Err(error) => {
            let what = error.to_string();
            let what = storage::without_advice(&what);
            tracing::warn!(event = "not_compacted", error = what, "tables could not be compacted");
            // Damage and a full disk are told in their own ways.
            if matches!(error, storage::Error::Io { .. }) {
                shared.mailbox.put(Event::Uncompacted(what.to_string()));
            }
            engine.mark_damaged(&error);
            shared.look_for_damage(&error);
            false
        }
    }
}
