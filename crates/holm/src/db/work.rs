//! The work of the background: the log, flushes, compactions and checks. [`crate::background`]
//! decides when.

use std::ops::ControlFlow;
use std::sync::atomic::Ordering;
use std::sync::{PoisonError, RwLock};
use std::time::Duration;

use base::Timestamp;
use storage::compaction::Progress;
use storage::{ByHand, Compacted};
use transaction::{Error, Result};

use super::Inner;

/// Bytes that a closing database may read for compactions, unless it has too many runs.
const CLOSING_BYTES: u64 = 32 << 20;

/// Half of the shortest retention of a server. A shorter one does not bring more syncs.
const SYNC_EVERY_MIN: Duration = Duration::from_secs(30);

impl Inner {
    /// Writes commits to the disk if no thread waits for them, and prepares the log's next segment.
    pub(crate) fn log_work(&self) {
        let engine = self.shard.engine();
        // If that fails, the next writer that needs the segment tries again and reports it.
        let prepare = || _ = engine.prepare_segment();
        let wants_segment = || engine.wants_segment(engine.log_next());
        if self.environment.has_background && !self.wants_interval() && wants_segment() {
            // A fast writer fills the segment during one write, so another thread does that.
            if self.has_pending() || self.unwritten.load(Ordering::Acquire) {
                self.log_signal.work();
            }
            prepare();
        }
        if self.pending.swap(false, Ordering::AcqRel) | self.unsynced.swap(false, Ordering::AcqRel)
        {
            // A failure ends the log; the next commit reports it.
            let _ = self.shard.sync();
        }
        if self.unwritten.swap(false, Ordering::AcqRel) {
            let _ = self.shard.write_log_to(engine.log_next());
        }
        if wants_segment() {
            prepare();
        }
    }

    /// Collects versions past the retention, then flushes the memtables that are ready, so that no
    /// unreadable version is written to a table.
    pub(crate) fn flush_work(&self) {
        if self.owns_engine {
            self.shard.look_after_disk();
        }
        self.collect();
        if !self.owns_engine {
            return;
        }
        let engine = self.shard.engine();
        if engine.wants_flush() && self.shard.log().failure().is_none() {
            // The error is shown by `stats`. The next run tries again, and the log continues
            // meanwhile.
            let _ = self.note_flush(self.shard.flush_sealed().map(|has_flushed| {
                if has_flushed && engine.wants_flush() {
                    self.flush_signal.work();
                }
            }));
            self.wake_compaction(0);
        }
        self.reader_work();
        // Without a background, this is only done while no commit waits for the disk.
        let may_flush = self.environment.has_background || self.shard.is_settled();
        if may_flush && self.shard.log().failure().is_none() {
            // A table that cannot be read is reported when it is compacted.
            let keeps_space = engine.keeps_deleted_space(self.shard.visible()).unwrap_or(false);
            if keeps_space {
                let _ = self.note_flush(self.shard.flush());
                engine.give_log_back();
                self.wake_compaction(0);
            }
        }
        if engine.balance_caches() {
            env::heap::trim();
        }
        // A failure costs only space, and the next run tries again.
        if may_flush && engine.shorten_log().unwrap_or(false) {
            let _ = self.note_flush(self.shard.flush());
        }
        if engine.rest() {
            self.wake_compaction(0);
        }
    }

    /// Returns true if a memtable waits, and the last flush has failed.
    pub(crate) fn has_flush_failed(&self) -> bool {
        let error = self.flush_error.read().unwrap_or_else(PoisonError::into_inner);
        error.is_some() && self.owns_engine && self.shard.engine().wants_flush()
    }

    /// Gives up the versions past the retention that nothing holds.
    fn collect(&self) {
        self.has_collected.store(true, Ordering::Relaxed);
        // This also detects changes of the system's clock.
        let keep_from = self.keep_from().min(self.shard.visible());
        self.save_clock();
        self.sync_old_commits();
        self.holds.collect(keep_from, self.clock.hold_ms(), |keep_from| {
            self.shard.collect(keep_from);
        });
    }

    /// Makes commits durable before the retention has passed them. The manifest records how far
    /// that is, and after a crash that moment would count as present although it is lost.
    fn sync_old_commits(&self) {
        let every = (self.options.retention / 2).max(SYNC_EVERY_MIN);
        let (log, now_ms) = (self.shard.log(), self.environment.clock.passed_ms());
        let since =
            Duration::from_millis(now_ms.saturating_sub(self.synced_ms.load(Ordering::Relaxed)));
        if self.owns_engine && since >= every {
            // A failure ends the log, or it waits for space: the next commit reports either.
            if log.end() <= log.confirmed() || self.shard.sync().is_ok() {
                self.synced_ms.store(now_ms, Ordering::Relaxed);
            }
        }
    }

    /// Compacts if this opening has added runs to too many, and was too short for the background.
    /// A database that is always opened so would grow without end.
    pub(super) fn closing_work(&self) {
        let engine = self.shard.engine();
        if engine.excess_runs() <= self.excess_runs || engine.stats().compactions > 0 {
            return;
        }
        self.collect();
        loop {
            let (done, is_needed) = (engine.stats(), engine.excess_runs() > 0);
            let before = done.compaction_read_bytes + done.moved_value_bytes;
            let pace = |now: Progress| match is_needed || before + now.read_bytes < CLOSING_BYTES {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            };
            // A failure changes nothing, and the next opening tries again.
            let Ok(Compacted::Something) = engine.compact_next(self.stamp_ms(), pace) else {
                return;
            };
        }
    }

    /// Adapts tables and caches to what is read. Has that done again soon while there are scans.
    pub(crate) fn reader_work(&self) {
        let engine = self.shard.engine();
        if engine.costs_readers() {
            self.wake_compaction(0);
        }
        let scans = engine.scans();
        if self.scans_seen.swap(scans, Ordering::Relaxed) != scans {
            engine.follow_reads();
            self.reader_signal.work();
        }
    }

    /// Records the newest commit; returns the oldest timestamp to keep.
    pub(crate) fn keep_from(&self) -> Timestamp {
        let mut past = self.past.lock().unwrap_or_else(PoisonError::into_inner);
        let (newest, retention) = (self.shard.visible(), self.options.retention);
        let (from, passed_ms) = self.clock.find(newest, retention);
        past.keep_from(newest, from.timestamp, passed_ms, retention)
    }

    /// Saves changes of the system's clock in the catalogue. If that fails, the next run tries
    /// again.
    pub(super) fn save_clock(&self) {
        if !self.options.is_read_only && self.shard.log().failure().is_none() {
            let _ = self.clock.save(&self.shard);
        }
    }

    /// Runs the most urgent compaction; false if there is none, or if it could not be done now.
    pub(crate) fn compact_work(&self) -> bool {
        // Otherwise the compactions of short openings would keep every version.
        if !self.has_collected.load(Ordering::Relaxed) {
            self.collect();
        }
        let engine = self.shard.engine();
        let mut done_bytes = 0;
        let pace = |progress: Progress| {
            let rest = engine.compaction_rest(progress.read_since(&mut done_bytes));
            if !rest.is_zero() && !self.is_stopping.load(Ordering::Relaxed) {
                self.environment.clock.pause(rest);
            }
            self.stop_or_go()
        };
        let compacted = engine.compact_next(self.stamp_ms(), pace);
        matches!(self.note_compaction(compacted.map_err(Error::from)), Ok(Compacted::Something))
    }

    /// Wakes the compaction thread with this number, if there is one.
    pub(crate) fn wake_compaction(&self, number: usize) {
        if let Some(signal) = self.compact_signals.get(number) {
            signal.work();
        }
    }

    /// Checks tables that were not read for a long time, a little at a time.
    pub(crate) fn scrub_work(&self) {
        let Some(scrubber) = &self.scrubber else { return };
        let now_ms = self.environment.clock.passed_ms();
        scrubber.turn(self.shard.engine(), now_ms, |error| _ = self.note_damage(&error.into()));
    }

    pub(super) fn stop_or_go(&self) -> ControlFlow<()> {
        match self.is_stopping.load(Ordering::Relaxed) {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    }

    /// Compacts until nothing is due, or it is stopped.
    pub(super) fn compact_all(&self) -> Result<Compacted> {
        let now_ms = self.stamp_ms();
        loop {
            match self.note_compaction(self.compact_next(now_ms))? {
                Compacted::Something => {}
                last => return Ok(last),
            }
        }
    }

    pub(super) fn compact_by_hand(&self, begun: ByHand) -> Result<Compacted> {
        let done = self.shard.engine().compact_by_hand(begun, |_| self.stop_or_go());
        self.note_compaction(done.map_err(Error::from))
    }

    fn compact_next(&self, now_ms: u64) -> Result<Compacted> {
        // A node compacts by itself, but for what is asked for by hand.
        if !self.owns_engine {
            return Ok(Compacted::Nothing);
        }
        Ok(self.shard.engine().compact_next(now_ms, |_| self.stop_or_go())?)
    }

    /// Records the error of a flush, for `stats`; success clears it.
    pub(super) fn note_flush(&self, done: Result<()>) -> Result<()> {
        note(&self.flush_error, done.as_ref().err());
        done
    }

    /// The same for a compaction. Damage stays, because the next ones leave that table out.
    fn note_compaction(&self, done: Result<Compacted>) -> Result<Compacted> {
        let error = done.as_ref().err();
        note(&self.compaction_error, error);
        error.inspect(|error| _ = self.note_damage(error));
        done
    }

    /// Records an error if it is damage, and returns true then.
    pub(crate) fn note_damage(&self, error: &Error) -> bool {
        let Some(damage @ storage::Error::Damaged { .. }) = error.as_storage() else {
            return false;
        };
        self.shard.engine().mark_damaged(damage);
        note(&self.damage, Some(error));
        true
    }
}

fn note(noted: &RwLock<Option<String>>, error: Option<&Error>) {
    *noted.write().unwrap_or_else(PoisonError::into_inner) = error.map(ToString::to_string);
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use std::sync::Arc;

    use env::{ManualClock, SimDisk};

    use crate::{Environment, Error, Options};

    fn environment(disk: &Arc<SimDisk>, clock: &Arc<ManualClock>) -> Environment {
        Environment { disk: disk.clone(), clock: clock.clone(), seed: 1, has_background: false }
    }

    #[test]
    fn the_first_compaction_of_an_opening_keeps_only_the_retention() {
        let clock = Arc::new(ManualClock::new(1_000_000));
        let disk = Arc::new(SimDisk::new());
        let environment =
            Environment { disk, clock: clock.clone(), seed: 1, has_background: false };
        let open = || Options::new().open_in(environment.clone(), "db").unwrap();
        let db = open();
        let rows = db.keyspace("rows").unwrap();
        let [old, _] = ["1", "2"].map(|value| db.put(&rows, "k", value).unwrap());
        db.close().unwrap();
        clock.advance(3_600_000);
        let db = open();
        db.inner().compact_work();
        assert!(db.stats().engine.oldest_readable > old);
        assert!(matches!(db.at(old), Err(Error::TooOld { .. })));
    }

    /// It counted for good, so a server was not ready until it was restarted.
    #[test]
    fn a_check_of_a_table_that_fails_is_reported_only_until_it_succeeds() {
        let (disk, clock) = (Arc::new(SimDisk::new()), Arc::new(ManualClock::new(1000)));
        let environment = environment(&disk, &clock);
        let db = Options::new().open_in(environment, "db").unwrap();
        db.put(&db.keyspace("rows").unwrap(), "k", "1").unwrap();
        db.flush().unwrap();
        clock.advance(24 * 3_600_000);
        disk.count_reads(true);
        disk.fail_from(disk.operations(), std::io::ErrorKind::Other);
        for is_failing in [true, true, false] {
            if !is_failing {
                disk.heal();
            }
            db.inner().scrub_work();
            assert_eq!(db.stats().damage.is_some(), is_failing);
            clock.advance(60_000);
        }
    }

    /// Each opening began with the oldest table, so the newer ones of much data were never checked.
    /// And while tables were written, the check never came back to the old ones.
    #[test]
    fn a_round_of_checks_goes_on_after_restarts_and_ends_beside_new_tables() {
        use env::Disk;
        let (disk, clock) = (Arc::new(SimDisk::new()), Arc::new(ManualClock::new(1000)));
        let open = || Options::new().open_in(environment(&disk, &clock), "db").unwrap();
        let files = |suffix| {
            let names = disk.list(std::path::Path::new("db/tables")).unwrap();
            let mut names = Vec::from_iter(names.into_iter().filter(|it| it.ends_with(suffix)));
            names.sort();
            names
        };
        let add_table = |db: &crate::Db| {
            db.put(&db.keyspace("rows").unwrap(), "k", "1").unwrap();
            db.flush().unwrap();
        };
        (0..2).for_each(|_| add_table(&open()));
        let number = |name: &String| name.trim_end_matches(".table").parse::<u64>().unwrap();
        let tables = Vec::from_iter(files(".table").iter().map(number));
        let until = tables[1..].last().unwrap();
        for table in &tables {
            let db = open();
            clock.advance(3_600_000);
            db.inner().scrub_work();
            let expected = (table < until).then(|| format!("{table}-{until}.checked"));
            assert_eq!(files(".checked"), Vec::from_iter(expected), "{tables:?}");
            add_table(&db);
        }
    }

    /// A restart made a server seem well for an hour, or for days with much data.
    #[test]
    fn damage_is_reported_after_a_restart_until_the_table_is_sound_or_gone() {
        use env::Disk;
        let (disk, clock) = (Arc::new(SimDisk::new()), Arc::new(ManualClock::new(1000)));
        let environment = environment(&disk, &clock);
        let open = |options: Options| options.open_in(environment.clone(), "db").unwrap();
        let folder = std::path::Path::new("db/tables");
        let marks = || disk.list(folder).unwrap().iter().filter(|it| it.ends_with("ged")).count();
        let db = open(Options::new());
        let rows = db.keyspace("rows").unwrap();
        (0..200).for_each(|key| _ = db.put(&rows, format!("{key}"), [key; 200]).unwrap());
        db.flush().unwrap();
        let tables = disk.list(folder).unwrap().into_iter().map(|name| folder.join(name));
        let bytes = |path: &std::path::PathBuf| disk.read_file(path).unwrap().len() as u64;
        let table = tables.max_by_key(bytes).unwrap();
        let flip = || disk.flip_bit(&table, bytes(&table) / 3, 1).unwrap();
        flip();
        clock.advance(3_600_000);
        (0..3).for_each(|_| db.inner().scrub_work());
        let found = db.stats().damage.unwrap();
        db.close().unwrap();

        let db = open(Options::new());
        assert!(db.stats().damage.unwrap().contains("an earlier opening found damage"));
        db.inner().scrub_work();
        assert_eq!(db.stats().damage, Some(found));
        db.checkpoint("copy").unwrap();
        let copy = Options::new().open_in(environment.clone(), "copy").unwrap();
        assert!(copy.stats().damage.is_some(), "a checkpoint has the same files");
        db.close().unwrap();

        flip();
        for (options, left) in [(Options::new().read_only(), 1), (Options::new(), 0)] {
            let db = open(options);
            db.inner().scrub_work();
            assert_eq!((db.stats().damage, marks()), (None, left));
        }
        disk.write_file(folder.join("0000009999.damaged"), b"").unwrap();
        assert_eq!((open(Options::new()).stats().damage, marks()), (None, 0));
    }

    #[test]
    fn an_opening_without_a_retention_keeps_that_of_the_last_one() {
        let (disk, clock) = (Arc::new(SimDisk::new()), Arc::new(ManualClock::new(1_000_000)));
        let environment =
            Environment { disk, clock: clock.clone(), seed: 1, has_background: false };
        let open = |options: Options, path| options.open_in(environment.clone(), path).unwrap();
        let minutes = |count: u64| std::time::Duration::from_secs(60 * count);
        let db = open(Options::new().retention(minutes(600)), "db");
        let rows = db.keyspace("rows").unwrap();
        let [old, _] = ["1", "2"].map(|value| db.put(&rows, "k", value).unwrap());
        db.checkpoint("copy").unwrap();
        db.close().unwrap();
        clock.advance(3_600_000);
        open(Options::new().retention(minutes(1)).read_only(), "db").close().unwrap();
        for path in ["db", "copy"] {
            let db = open(Options::new(), path);
            db.compact().unwrap();
            let rows = db.keyspace("rows").unwrap();
            assert_eq!(db.at(old).unwrap().get(&rows, "k").unwrap().unwrap(), "1");
        }
        open(Options::new().retention(minutes(1)), "db").close().unwrap();
        assert_eq!(open(Options::new(), "db").retention(), minutes(10));
    }
}
