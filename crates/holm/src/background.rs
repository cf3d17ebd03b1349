//! The background threads of a database.
//!
//! ```text
//!   holm-log      pending commits, the Buffered interval, the log's next segment; a few threads,
//!                 since a disk writes several batches about as soon as one
//!   holm-flush    memtables that are full, versions past the retention
//!   holm-lifetimes  keys whose lifetime has passed
//!   holm-readers  what scans need of caches and compactions
//!   holm-compact  tables into fewer tables; a few threads of them
//! ```
//!
//! They are separate because a compaction takes seconds and a flush part of one, and a commit must
//! not wait for either. Committers never wait for these threads: a thread that waits for a commit
//! writes it to the disk itself, and a thread that writes faster than data is flushed is slowed
//! down.
//!
//! After a panic in one of them the database takes no more writes, as after a failed log. It would
//! otherwise go on without flushes or compactions, and pass its probes until its memory is full.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::db::Inner;

/// Longest time between collections of versions past the retention. A collection costs as much as
/// there is to collect, so this only bounds how long memory is held in vain.
const COLLECT_EVERY: Duration = Duration::from_secs(1);

/// Longest rest after a flush that has failed. Commits may be refused for that long after the disk
/// works again.
const FLUSH_REST_MAX: Duration = Duration::from_secs(5);

/// Longest time between searches for compactions that are due by age alone, without a signal.
const COMPACT_EVERY: Duration = Duration::from_secs(5);

/// Time between two looks at what scans need, while there are any. Until then they may take three
/// times as long.
const READERS_EVERY: Duration = Duration::from_millis(100);

/// Maximum number of compactions at once. Each keeps a processor busy, and the program needs some.
const COMPACTION_THREADS_MAX: usize = 4;

/// Threads that write polled commits to the disk.
const LOG_THREADS: usize = 4;

/// Returns the rest after a flush that has failed. Each commit asks for it again, and each attempt
/// may write a whole memtable, so the rest grows with the time that it took.
fn rest_after_failure(took_ms: u64) -> Duration {
    Duration::from_millis(took_ms.saturating_mul(50)).min(FLUSH_REST_MAX)
}

/// Returns the number of compaction threads: half of the processors.
pub(crate) fn compaction_threads() -> usize {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    (processors / 2).clamp(1, COMPACTION_THREADS_MAX)
}

/// Requests to a background thread.
#[derive(Default)]
struct Told {
    work: bool,
    stop: bool,
}

/// Wakes a background thread.
#[derive(Default)]
pub(crate) struct Signal {
    told: Mutex<Told>,
    changed: Condvar,
}

impl Signal {
    /// Requests work.
    pub(crate) fn work(&self) {
        let mut told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        if !told.work {
            told.work = true;
            self.changed.notify_one();
        }
    }

    fn stop(&self) {
        self.told.lock().unwrap_or_else(PoisonError::into_inner).stop = true;
        self.changed.notify_all();
    }

    /// Waits for work, at most for the given time; false if the thread must end.
    fn wait(&self, at_most: Option<Duration>) -> bool {
        let mut told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        while !told.work && !told.stop {
            let Some(at_most) = at_most else {
                told = self.changed.wait(told).unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            let waited = self.changed.wait_timeout(told, at_most);
            let (guard, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
            told = guard;
            if timeout.timed_out() {
                break;
            }
        }
        told.work = false;
        !told.stop
    }
}

/// The threads of one database.
#[derive(Default)]
pub(crate) struct Background {
    threads: Mutex<Vec<(Arc<Signal>, JoinHandle<()>)>>,
}

impl Background {
    pub(crate) fn start(&self, db: &Arc<Inner>) -> std::io::Result<()> {
        // Each is registered at once: if the system refuses the next one, these still end.
        let mut threads = self.threads.lock().unwrap_or_else(PoisonError::into_inner);
        let interval = db.options.buffered_interval;
        let flush =
            spawn("holm-flush", &db.flush_signal, db, Some(COLLECT_EVERY), |db, signal| {
                // Commits in a full memtable may not be on disk yet, and their committers may never
                // wait for them.
                if db.owns_engine && db.shard.engine().wants_flush() {
                    let _ = if db.options.is_log_cached {
                        db.shard.show_sealed()
                    } else {
                        db.shard.sync()
                    };
                }
                let begun_ms = db.environment.clock.passed_ms();
                db.flush_work();
                if db.has_flush_failed() {
                    let took_ms = db.environment.clock.passed_ms().saturating_sub(begun_ms);
                    signal.rest(rest_after_failure(took_ms));
                }
            })?;
        threads.push((db.flush_signal.clone(), flush));
        let signal = &db.lifetimes.signal;
        let lifetimes = spawn("holm-lifetimes", signal, db, None, |db, signal| {
            if let Some(pause) = db.end_some()
                && signal.pause(pause)
            {
                signal.work();
            }
        })?;
        threads.push((db.lifetimes.signal.clone(), lifetimes));
        if !db.owns_engine {
            return Ok(());
        }
        for _ in 0..LOG_THREADS {
            let log = spawn("holm-log", &db.log_signal, db, None, move |db, signal| {
                // During the interval, commits gather that no thread waits for.
                if db.wants_interval() && !db.has_pending() && !signal.pause(interval) {
                    return;
                }
                db.log_work();
            })?;
            threads.push((db.log_signal.clone(), log));
        }
        let readers = spawn("holm-readers", &db.reader_signal, db, None, |db, signal| {
            if signal.pause(READERS_EVERY) {
                db.reader_work();
            }
        })?;
        threads.push((db.reader_signal.clone(), readers));
        db.reader_signal.work();
        for number in 0..compaction_threads() {
            let signal = &db.compact_signals[number % db.compact_signals.len()];
            let thread = spawn("holm-compact", signal, db, Some(COMPACT_EVERY), move |db, _| {
                while !db.is_stopping.load(Ordering::Relaxed) && db.compact_work() {
                    // There may be enough work for another thread.
                    db.wake_compaction(number + 1);
                }
                if number == 0 {
                    db.scrub_work();
                }
            })?;
            threads.push((signal.clone(), thread));
        }
        Ok(())
    }

    /// Ends the threads and waits for them.
    pub(crate) fn stop(&self) {
        let threads: Vec<_> =
            self.threads.lock().unwrap_or_else(PoisonError::into_inner).drain(..).collect();
        for (signal, _) in &threads {
            signal.stop();
        }
        for (_, thread) in threads {
            let _ = thread.join();
        }
    }
}

impl Signal {
    /// Sleeps until the time is over or a request arrives; false if the thread must end.
    fn pause(&self, how_long: Duration) -> bool {
        let told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        let waited =
            self.changed.wait_timeout_while(told, how_long, |told| !told.stop && !told.work);
        let (told, _) = waited.unwrap_or_else(PoisonError::into_inner);
        !told.stop
    }

    /// Sleeps until the time is over or the thread must end. Requests wait meanwhile.
    fn rest(&self, how_long: Duration) {
        let told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        drop(self.changed.wait_timeout_while(told, how_long, |told| !told.stop));
    }
}

fn spawn(
    name: &'static str,
    signal: &Arc<Signal>,
    db: &Arc<Inner>,
    every: Option<Duration>,
    work: impl Fn(&Arc<Inner>, &Signal) + Send + 'static,
) -> std::io::Result<JoinHandle<()>> {
    // The threads do not keep the database open: closing it ends them first.
    let (signal, db) = (signal.clone(), db.clone());
    std::thread::Builder::new().name(name.to_string()).spawn(move || {
        while signal.wait(every) {
            if let Err(panic) = catch_unwind(AssertUnwindSafe(|| work(&db, &signal))) {
                db.shard.engine().fail_log(&format!("the thread {name} has panicked"));
                db.shard.end();
                resume_unwind(panic);
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use env::{ManualClock, SimDisk};

    use super::*;
    use crate::{Environment, Options};

    /// It slept on, and a watch did not get the end of a later lifetime until the next read.
    #[test]
    fn a_reader_that_ends_lifetimes_tells_their_thread_of_the_next_one() {
        let (disk, clock) = (Arc::new(SimDisk::new()), Arc::new(ManualClock::new(1000)));
        let environment =
            Environment { disk, clock: clock.clone(), seed: 1, has_background: false };
        let db = Options::new().open_in(environment, "db").unwrap();
        let (rows, mut txn) = (db.keyspace("rows").unwrap(), db.begin());
        for (key, seconds) in [("first", 1), ("next", 60)] {
            txn.put(&rows, key, "1").unwrap();
            txn.set_lifetime(&rows, key, Duration::from_secs(seconds)).unwrap();
        }
        txn.commit().unwrap();
        let was_told =
            || std::mem::take(&mut db.inner().lifetimes.signal.told.lock().unwrap().work);
        assert!(was_told());
        clock.advance(2000);
        assert_eq!(db.get(&rows, "first").unwrap(), None);
        assert!(was_told());
    }

    /// Commits went on until the memory was full, and the probes of a server found it alive.
    #[test]
    fn a_panic_of_a_thread_ends_all_writes() {
        let (disk, clock) = (Arc::new(SimDisk::new()), Arc::new(ManualClock::new(1000)));
        let environment = Environment { disk, clock, seed: 1, has_background: false };
        let db = Options::new().open_in(environment, "db").unwrap();
        let (rows, signal) = (db.keyspace("rows").unwrap(), Arc::<Signal>::default());
        db.put(&rows, "k", "1").unwrap();
        let mut watch = db.watch(&rows, .., crate::WatchFrom::Now).unwrap();
        signal.work();
        let thread = spawn("holm-flush", &signal, db.inner(), None, |_, _| panic!("a mistake"));
        assert!(thread.unwrap().join().is_err());
        assert!(watch.try_next().is_err(), "it would wait for ever");
        let refused = db.put(&rows, "k", "2").unwrap_err().to_string();
        assert!(refused.contains("the thread holm-flush has panicked"), "{refused}");
        assert_eq!(db.get(&rows, "k").unwrap().unwrap(), "1");
    }
}
