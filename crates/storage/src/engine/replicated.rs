//! The engine below a replica of a group: entries are in the log long before they are applied, and
//! some of them never are.
//!
//! ```text
//!             flushed            applied        committed          end
//!   log   ───────┴──────────────────┴───────────────┴───────────────┘
//!          tables │ memtables        │ in the log only: not readable; its end may be
//!                                      replaced by another leader's entries
//! ```
//!
//! The embedded database appends and applies in one step, in one order. A replica does it in two:
//! [`Engine::append_record`] when an entry is accepted, [`Engine::put_applied`] when it is
//! committed. So the engine cannot derive the end of a memtable from its log: the caller that seals
//! the memtable passes the position from which the log is still needed ([`Engine::seal_applied`]).
//!
//! # Invariants
//! * A sealed memtable holds the effects of a complete prefix of the log. The caller's own records
//!   about that prefix are put into it just before, so that they become durable together.
//! * The versions of a key are inserted in ascending order of timestamps.
//!
//! # Not here
//! Which entries are committed, and what they mean. The state received from another replica:
//! [`super::snapshot`].

use std::path::Path;
use std::sync::Arc;

use base::Timestamp;
use env::Disk;

use super::memory::MEMTABLES;
use super::recovery::{self, Recovery};
use super::{Engine, EngineOptions};
use crate::Result;
use crate::Value;
use crate::memtable::Memtable;
use crate::sync::{Ordering, lock};
use crate::wal::{self, Lsn, Record, RecordKind};

/// Log records to be made durable: work for the disk, which may run on any thread.
#[derive(Clone)]
pub struct LogWrite {
    engine: Arc<Engine>,
    end: Lsn,
}

impl LogWrite {
    /// Blocks until all of them are durable.
    ///
    /// # Errors
    /// `LogFailed`, or the error that made the log fail now. `Unconfirmed` on a full disk.
    ///
    /// # Durability
    /// Everything appended before this was created survives a crash once this returns.
    pub fn run(&self) -> Result<()> {
        self.engine.wal.sync_to(self.end)
    }
}

impl std::fmt::Debug for LogWrite {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LogWrite").field("end", &self.end).finish_non_exhaustive()
    }
}

impl Engine {
    /// Opens or creates the directory of a replica. Its log is passed to `visit`, record by record
    /// from where the tables end, and is not applied.
    ///
    /// # Errors
    /// As [`Engine::open`], and those of `visit`.
    pub fn open_replicated(
        disk: Arc<dyn Disk>,
        path: &Path,
        options: EngineOptions,
        visit: &mut dyn FnMut(&Record<'_>) -> Result<()>,
    ) -> Result<(Engine, Recovery)> {
        recovery::open(disk, path, options, Some(visit), recovery::Full::Kept)
            .inspect(|(engine, _)| engine.restore_reserve())
    }

    /// Appends a record of a replicated group to the log; returns where it begins.
    ///
    /// # Errors
    /// As [`crate::wal::Wal::append_of_group`].
    ///
    /// # Durability
    /// None until a [`LogWrite`] that was taken afterwards has run.
    pub fn append_record(
        &self,
        kind: RecordKind,
        group: u64,
        term: u64,
        index: u64,
        payload: &[u8],
    ) -> Result<Lsn> {
        let append = || self.wal.append_of_group(kind, group, term, index, payload);
        Ok(self.note_appended(self.with_reserve(append)?, payload))
    }

    /// As [`Engine::append_record`], for a record that cannot be refused. On a full disk it waits
    /// in memory, and nothing becomes durable until there is space.
    ///
    /// # Errors
    /// As [`Engine::append_record`], except for `DiskFull`.
    pub fn append_decided(
        &self,
        kind: RecordKind,
        group: u64,
        term: u64,
        index: u64,
        payload: &[u8],
    ) -> Result<Lsn> {
        match self.append_record(kind, group, term, index, payload) {
            Err(crate::Error::DiskFull { .. }) => {
                let end = self.wal.hold_of_group(kind, group, term, index, payload);
                Ok(self.note_appended(end, payload))
            }
            appended => appended,
        }
    }

    /// Records where the log ends now; returns where its last record begins.
    fn note_appended(&self, end: Lsn, payload: &[u8]) -> Lsn {
        self.log_next.store(end.0, Ordering::Relaxed);
        Lsn(end.0 - wal::record_bytes(payload.len()))
    }

    /// Returns the work that makes everything appended so far durable.
    pub fn log_write(self: &Arc<Self>) -> LogWrite {
        LogWrite { engine: self.clone(), end: self.wal.next() }
    }

    /// Flushes the oldest sealed memtable, unless the log from `needed` on would then be released;
    /// returns false if there was none. [`Engine::flush_next`] says more.
    ///
    /// # Errors
    /// As [`Engine::flush_next`].
    pub fn flush_applied(&self, needed: Lsn) -> Result<bool> {
        self.flush_if(|oldest| oldest.log_end <= needed)
    }

    /// Puts the effects of a committed entry into the active memtable.
    pub fn put_applied<'w>(
        &self,
        ts: Timestamp,
        writes: impl Iterator<Item = (&'w [u8], Value<'w>)> + Clone,
    ) {
        self.view.load().active.pin_writer().insert_all(ts, writes.clone());
        self.counters.applied.fetch_add(writes.clone().take(1).count() as u64, Ordering::Relaxed);
        self.note_writes(writes);
    }

    /// Counts bytes of keys and values that a replicated group has committed.
    pub fn count_committed(&self, bytes: usize) {
        self.counters.user_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Returns the number of sealed memtables still to be flushed. A flush can return an error
    /// although it took place, if it could not release log segments.
    pub fn sealed_memtables(&self) -> usize {
        self.view.load().sealed.len()
    }

    /// Returns true if flushes are so far behind that memtables take a whole one more than their
    /// share of the memory.
    pub fn is_overfull(&self) -> bool {
        let view = self.view.load();
        let bytes = || view.memtables().map(Memtable::memory_bytes).sum::<usize>();
        view.sealed.len() >= MEMTABLES && bytes() > (MEMTABLES + 1) * self.memory.memtable_bytes
    }

    /// Returns true if much of the memory is log that waits for the disk. Each group has its own
    /// window of entries in flight, so nothing else bounds their sum.
    pub fn is_log_behind(&self) -> bool {
        /// Bytes that may always wait: a good disk takes a moment for them.
        const WAITING_BYTES_MIN: usize = 16 << 20;
        let most = WAITING_BYTES_MIN.max(self.memory.budget_bytes / 8);
        self.log_next().0.saturating_sub(self.log_durable().0) > most as u64
    }

    /// Returns true if the active memtable should be sealed; `needed` is the log position of the
    /// first entry that is not applied.
    pub fn wants_seal(&self, needed: Lsn) -> bool {
        let view = self.view.load();
        let log_bytes = needed.0.saturating_sub(self.active_start.load(Ordering::Relaxed));
        view.active.memory_bytes() >= self.seal_bytes() || log_bytes >= self.log_bytes_max
    }

    /// Seals the active memtable, which holds complete entries. `last` is the newest timestamp in
    /// it, `needed` the log position of the first entry that is in no memtable.
    pub fn seal_applied(&self, last: Timestamp, needed: Lsn) {
        let _install = lock(&self.install);
        let view = self.view.load_full();
        self.active_start.store(needed.0, Ordering::Relaxed);
        self.view.store(Arc::new(view.seal(self.new_memtable(), last, needed)));
        self.counters.sealed.fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
pub(super) mod tests {
    use env::{CrashMode, SimDisk};

    use super::*;
    use crate::Error;
    use crate::compaction::CompactionOptions;
    use crate::engine::MemoryOptions;
    use crate::table::TableOptions;
    use crate::wal::WalOptions;

    const GROUP: u64 = 2;

    fn options() -> EngineOptions {
        EngineOptions {
            create: true,
            owner: "test".into(),
            new_id: [7; 16],
            hash_seed: 1,
            wal: WalOptions {
                segment_bytes_min: 8 << 10,
                segment_bytes_max: 8 << 10,
                spares_max: 1,
            },
            table: TableOptions::default(),
            memory: MemoryOptions::of_budget(1 << 20),
            compaction: CompactionOptions::for_flush_bytes(1 << 20),
            log_bytes_max: 1 << 20,
        }
    }

    /// Opens the engine; returns the kinds and indexes in its log.
    pub(in crate::engine) fn open(disk: &SimDisk) -> (Arc<Engine>, Vec<(RecordKind, u64)>) {
        let mut found = Vec::new();
        let disk = Arc::new(disk.clone());
        let engine = Engine::open_replicated(disk, Path::new("db"), options(), &mut |record| {
            found.push((record.kind, record.index));
            Ok(())
        });
        (Arc::new(engine.unwrap().0), found)
    }

    fn append(engine: &Engine, kind: RecordKind, index: u64) -> Lsn {
        engine.append_record(kind, GROUP, 1, index, &[index as u8; 900]).unwrap()
    }

    pub(in crate::engine) fn put(engine: &Engine, key: &str, ts: u64) {
        let row = (key.as_bytes(), Value::Put(b"value"));
        engine.put_applied(Timestamp::from_raw(ts), [row].into_iter());
    }

    pub(in crate::engine) fn get(engine: &Arc<Engine>, key: &str) -> Option<u64> {
        let pin = engine.pin_newest(|| Timestamp::MAX);
        pin.get(key.as_bytes()).unwrap().map(|(ts, _)| ts.raw())
    }

    #[test]
    fn only_what_was_applied_is_flushed_and_the_log_is_kept_from_there() {
        let disk = SimDisk::new();
        let (engine, _) = open(&disk);
        let begins: Vec<Lsn> =
            (1..=20).map(|index| append(&engine, RecordKind::Entry, index)).collect();
        (1..=12).for_each(|index| put(&engine, &format!("k{index:02}"), index));
        engine.seal_applied(Timestamp::from_raw(12), begins[12]);
        put(&engine, "k13", 13);
        assert!(engine.flush_next(Timestamp::MAX).unwrap());
        drop(engine);
        let disk = disk.crash(CrashMode::LoseUnsynced);
        let (engine, mut found) = open(&disk);
        found.retain(|(kind, _)| *kind != RecordKind::Next);
        assert_eq!(found, (13..=20).map(|index| (RecordKind::Entry, index)).collect::<Vec<_>>());
        assert_eq!((get(&engine, "k12"), get(&engine, "k13")), (Some(12), None));
    }

    /// With `is_untidy`, the engine is opened on the full disk, and cannot clean its log up.
    #[test]
    fn decided_records_wait_for_space_and_then_are_where_they_were_said_to_be() {
        for (is_untidy, count) in [(false, 40), (true, 1), (true, 40)] {
            let disk = SimDisk::new();
            let (mut engine, _) = open(&disk);
            append(&engine, RecordKind::Entry, 1);
            engine.log_write().run().unwrap();
            disk.set_capacity_bytes(0);
            if is_untidy {
                drop(engine);
                disk.set_copy_on_write(true);
                engine = open(&disk).0;
            }
            let decided = |index| {
                engine.append_decided(RecordKind::Entry, GROUP, 1, index, &[7; 900]).unwrap()
            };
            let begins: Vec<Lsn> = (2..=count + 1).map(decided).collect();
            let write = engine.log_write();
            assert!(matches!(write.run(), Err(Error::Unconfirmed { .. })));
            assert!(engine.log_waits_for_space() && !engine.has_log_room_for_election());
            let refused = engine.append_record(RecordKind::HardState, GROUP, 1, 0, &[]);
            assert!(matches!(refused, Err(Error::DiskFull { .. })), "it would overtake them");

            disk.set_capacity_bytes(u64::MAX);
            write.run().unwrap();
            assert_eq!(engine.log_next(), write.end);
            // The log is read from the last of them on.
            put(&engine, "key", 1);
            engine.seal_applied(Timestamp::from_raw(1), *begins.last().unwrap());
            let entries = |disk: &SimDisk| {
                let found = open(&disk.crash(CrashMode::LoseUnsynced)).1.into_iter();
                let found = found.filter(|(kind, _)| *kind == RecordKind::Entry);
                found.map(|(_, index)| index).collect::<Vec<_>>()
            };
            assert_eq!(entries(&disk), (1..=count + 1).collect::<Vec<_>>());
            assert!(engine.flush_next(Timestamp::MAX).unwrap());
            assert_eq!(entries(&disk), [count + 1]);
        }
    }

    /// The manifest named a position that the log would not reach after a loss of power.
    #[test]
    fn a_flush_makes_the_log_durable_that_the_opening_could_not() {
        let disk = SimDisk::new();
        let (engine, _) = open(&disk);
        append(&engine, RecordKind::Entry, 1);
        engine.log_write().run().unwrap();
        drop(engine);
        disk.set_copy_on_write(true);
        disk.set_capacity_bytes(0);
        let (engine, _) = open(&disk);
        put(&engine, "key", 1);
        engine.seal_applied(Timestamp::from_raw(1), engine.log_next());
        assert!(engine.wal.waits_for_space());
        disk.set_capacity_bytes(u64::MAX);
        assert!(engine.flush_next(Timestamp::MAX).unwrap());
        assert!(!engine.wal.waits_for_space());
    }

    #[test]
    fn the_embedded_database_refuses_the_log_of_a_replica() {
        let disk = SimDisk::new();
        let (engine, _) = open(&disk);
        append(&engine, RecordKind::Entry, 1);
        engine.log_write().run().unwrap();
        engine.close().unwrap();
        drop(engine);
        let opened = Engine::open(Arc::new(disk), Path::new("db"), options());
        let Err(error) = opened else { panic!("it opens") };
        assert!(matches!(error, Error::NotADatabase { .. }), "{error}");
    }
}
