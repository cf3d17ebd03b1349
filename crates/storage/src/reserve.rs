//! Reserved disk space that is released when the disk is full.
//!
//! On a full disk the database could not even shrink: a delete needs room in the log, a compaction
//! writes new tables before the old ones are removed, and on a copy-on-write file system even
//! overwriting needs new space. So a database keeps a file without data, and removes it when the
//! first of these fails:
//!
//! ```text
//!   RESERVE is there ──── no space for a delete, a flush, a compaction, ───► released: commits
//!        ▲                opening, or overwriting the log                    that add are rejected
//!        └─────────────── there is space for it, and some more ◄─────────────┘
//! ```
//!
//! The file is filled with bytes that do not compress, because some file systems store zeros
//! without taking space. It is not synced: after a crash it may be shorter, hollow or missing, and
//! is written again.
//!
//! # Room for a flush
//! Deletes reach the tables only behind all earlier writes. If one memtable of those does not fit,
//! no delete ever frees anything. So on a disk that is getting tight the file has the length of a
//! flush and a half. Where that would be too much of the disk, memtables are sealed early instead.
//!
//! # Not here
//! Rejecting commits: [`crate::engine`] and [`crate::wal`] check [`Reserve::is_given_up`].

use std::path::PathBuf;
use std::sync::Arc;

use env::{Disk, OpenMode};

use crate::sync::{AtomicBool, AtomicU64, Mutex, Ordering, lock};

/// Name of the file in the directory of a database.
pub(crate) const RESERVE_NAME: &str = "RESERVE";

/// Minimum length of the file, in bytes: some short segments of the log, a manifest and a small
/// table.
const BYTES_MIN: u64 = 256 << 10;

/// Length of the file as a share of the live tables, as a divisor: deletes spread over a database
/// rewrite about this much of it at a time.
const SHARE_OF_TABLES: u64 = 4;

/// The same for large values, and the limit of their part, in memtables. They seldom compress, so
/// a flush takes a whole one, and the file may have only half of the length that is wanted.
const SHARE_OF_VALUES: u64 = 16;
const MEMTABLES_OF_VALUES: u64 = 3;

/// The file is extended only if this many times the added length is free.
const ROOM_FACTOR: u64 = 2;

/// A disk is tight if fewer memtables than these fit on it. Another program takes a second or more
/// to fill that, and the reserve is looked after so often.
const TIGHT_MEMTABLES: u64 = 64;

/// The room for a flush takes at most this share of what the database can have on a tight disk,
/// and of its data on any other, as divisors.
const SHARE_IF_TIGHT: u64 = 4;
const SHARE_OF_DATA: u64 = 16;

/// Longest table that the reserve is sized for, in bytes. Only options set by hand exceed it.
const TABLE_BYTES_MAX: u64 = 64 << 20;

/// Places at which a file that was found is read.
const PLACES: u64 = 4;

/// Bytes per write.
const CHUNK_BYTES: u64 = 256 << 10;

/// The reserve of an open database.
pub(crate) struct Reserve {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// Maximum length without large values, in bytes: that of a memtable.
    bytes_max: u64,
    /// The longest table that a compaction may write, in bytes; the maximum is at least that.
    longest_table_bytes: AtomicU64,
    /// The length that is wanted for a flush, in bytes.
    flush_bytes: AtomicU64,
    /// The size of a memtable that is sure to be flushed, in bytes; the maximum unless it is short.
    memtable_bytes_max: AtomicU64,
    /// Current length, in bytes.
    bytes: Mutex<u64>,
    /// The length with which it comes back after it was given up.
    bytes_back: AtomicU64,
    is_given_up: AtomicBool,
    is_used: AtomicBool,
    /// True if a write has failed although the disk says that it has room, as under a quota.
    is_room_wrong: AtomicBool,
    /// True if little more than a flush fitted on the disk at the last look.
    is_nearly_full: AtomicBool,
    /// True if the room for a flush could not be written, since the file was last made.
    cannot_grow: AtomicBool,
    /// The number of operations under way that may need its space.
    users: AtomicU64,
}

impl Reserve {
    /// Finds the file that an earlier process left. If it is missing, it counts as given up until
    /// [`Reserve::restore`] creates it.
    pub(crate) fn find(disk: Arc<dyn Disk>, folder: &std::path::Path, bytes_max: u64) -> Reserve {
        let path = folder.join(RESERVE_NAME);
        let mut bytes = disk.open(&path, OpenMode::Read).and_then(|file| file.len()).unwrap_or(0);
        if bytes >= BYTES_MIN && is_hollow(&*disk, &path, bytes) && disk.remove(&path).is_ok() {
            bytes = 0;
        }
        let bytes_max = bytes_max.max(BYTES_MIN);
        let is_given_up = AtomicBool::new(bytes < BYTES_MIN);
        let users = AtomicU64::new(0);
        let (bytes_back, is_used) = (AtomicU64::new(BYTES_MIN), AtomicBool::new(false));
        Reserve {
            disk,
            path,
            bytes_max,
            longest_table_bytes: AtomicU64::new(0),
            flush_bytes: AtomicU64::new(0),
            memtable_bytes_max: AtomicU64::new(u64::MAX),
            bytes: Mutex::new(bytes),
            bytes_back,
            is_given_up,
            is_used,
            is_room_wrong: AtomicBool::new(false),
            is_nearly_full: AtomicBool::new(false),
            cannot_grow: AtomicBool::new(false),
            users,
        }
    }

    /// Returns true after the disk was found full, until there is space for the reserve again.
    pub(crate) fn is_given_up(&self) -> bool {
        self.is_given_up.load(Ordering::Relaxed)
    }

    /// Returns true while compactions have to save space. That begins when the reserve is given up,
    /// and ends once it is back after a flush, or the disk has room for a second copy of all data.
    pub(crate) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }

    /// Returns true if compactions that free space come first. Commits can be refused although the
    /// reserve was never given up: the log does not get its space.
    pub(crate) fn wants_space(&self) -> bool {
        self.is_given_up() || self.is_used() || self.is_nearly_full.load(Ordering::Relaxed)
    }

    /// Runs an operation that may need the space of the reserve.
    pub(crate) fn while_needed<T>(&self, run: impl FnOnce() -> T) -> T {
        self.users.fetch_add(1, Ordering::Relaxed);
        let done = run();
        self.users.fetch_sub(1, Ordering::Relaxed);
        done
    }

    /// Releases the space. Returns true if that freed any: then the failed operation is worth
    /// trying again.
    pub(crate) fn give_up(&self) -> bool {
        let mut bytes = lock(&self.bytes);
        self.is_given_up.store(true, Ordering::Relaxed);
        self.is_used.store(true, Ordering::Relaxed);
        if *bytes > 0 {
            self.bytes_back.store(BYTES_MIN.max(*bytes), Ordering::Relaxed);
        }
        // If the file cannot be removed, the next opening finds it again.
        std::mem::take(&mut *bytes) > 0 && self.disk.remove(&self.path).is_ok()
    }

    /// Creates the reserve again after it was given up, if there is space; returns true if it
    /// exists. It gets its former length, so that commits cannot take the space of a flush.
    pub(crate) fn restore(&self) -> bool {
        let mut bytes = lock(&self.bytes);
        let wanted = self.bytes_back.load(Ordering::Relaxed);
        // It must not take its space back from a flush that it was given up for.
        let needed = if self.users.load(Ordering::Relaxed) > 0 { wanted } else { 0 };
        if self.is_given_up() && self.has_room(wanted + needed + BYTES_MIN) {
            match self.write(&mut bytes, wanted) {
                true => {
                    self.is_given_up.store(false, Ordering::Relaxed);
                    self.cannot_grow.store(false, Ordering::Relaxed);
                }
                false => {
                    self.is_room_wrong.store(true, Ordering::Relaxed);
                    // The next attempts have to be cheap.
                    self.bytes_back.store(BYTES_MIN, Ordering::Relaxed);
                }
            }
        }
        !self.is_given_up()
    }

    /// As [`Reserve::restore`], for a database that was just opened. If the file is missing, its
    /// former length is not known: it gets the least that it has beside this much data.
    pub(crate) fn restore_after_opening(&self, table_bytes: u64, value_bytes: u64) {
        if self.is_given_up() {
            let least = self.wanted(table_bytes, value_bytes) / 2;
            let least = least.max(self.flush_bytes.load(Ordering::Relaxed));
            self.bytes_back.fetch_max(least, Ordering::Relaxed);
            self.is_used.store(true, Ordering::Relaxed);
            self.look(table_bytes, value_bytes);
        }
    }

    /// As [`Reserve::restore`], with the bytes that tables and large values have by now.
    pub(crate) fn look(&self, table_bytes: u64, value_bytes: u64) -> bool {
        self.bytes_back.fetch_min(self.wanted(table_bytes, value_bytes), Ordering::Relaxed);
        let is_there = self.restore();
        let may_end = is_there && self.is_used() && !self.is_room_wrong.load(Ordering::Relaxed);
        if may_end && self.has_room(table_bytes + value_bytes) {
            self.is_used.store(false, Ordering::Relaxed);
        }
        is_there
    }

    pub(crate) fn set_longest_table(&self, bytes: u64) {
        self.longest_table_bytes.store(bytes.min(TABLE_BYTES_MAX), Ordering::Relaxed);
    }

    fn wanted(&self, table_bytes: u64, value_bytes: u64) -> u64 {
        let most = self.bytes_max.max(self.longest_table_bytes.load(Ordering::Relaxed));
        let for_data = (table_bytes / SHARE_OF_TABLES).clamp(BYTES_MIN, most)
            + (value_bytes / SHARE_OF_VALUES).min(MEMTABLES_OF_VALUES * self.bytes_max);
        for_data.max(self.flush_bytes.load(Ordering::Relaxed))
    }

    /// Keeps room for the flush of a memtable, in a database of `data_bytes` with its log.
    pub(crate) fn keep_room_for_flush(&self, memtable_bytes: u64, data_bytes: u64) {
        let mut bytes = lock(&self.bytes);
        let tight = self.free_bytes().filter(|free| free / TIGHT_MEMTABLES < memtable_bytes);
        let affordable = match tight {
            Some(free) => (free + *bytes + data_bytes) / SHARE_IF_TIGHT,
            None => data_bytes / SHARE_OF_DATA,
        };
        let whole = memtable_bytes.saturating_add(memtable_bytes / 2);
        let wanted = whole.min(affordable);
        self.flush_bytes.store(wanted, Ordering::Relaxed);
        let is_nearly_full = tight.is_some_and(|free| free / 2 < whole);
        self.is_nearly_full.store(is_nearly_full, Ordering::Relaxed);
        if self.is_given_up() {
            return;
        }
        let is_due = if wanted == whole { wanted > *bytes } else { wanted > *bytes + *bytes / 8 };
        // Under a quota, each attempt would take all the space for a moment.
        if is_due
            && !self.cannot_grow.load(Ordering::Relaxed)
            && self.has_room((wanted - *bytes) * ROOM_FACTOR)
            && !self.write(&mut bytes, wanted)
        {
            self.cannot_grow.store(true, Ordering::Relaxed);
        }
        let is_tight = tight.is_some() || self.cannot_grow.load(Ordering::Relaxed);
        let most = if is_tight && *bytes < whole { *bytes / 3 * 2 } else { u64::MAX };
        self.memtable_bytes_max.store(most, Ordering::Relaxed);
    }

    /// Returns the size at which a memtable has to be sealed, so that its flush fits in the file.
    pub(crate) fn memtable_bytes_max(&self) -> u64 {
        self.memtable_bytes_max.load(Ordering::Relaxed)
    }

    fn free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes(self.path.parent().unwrap_or(&self.path)).ok().flatten()
    }

    /// Returns true if the longest table can be written again, and the manifest with it.
    pub(crate) fn has_room_for_table(&self) -> bool {
        self.has_room(self.longest_table_bytes.load(Ordering::Relaxed) / 4 * 5)
    }

    /// Returns true unless the disk says that it has fewer bytes free.
    fn has_room(&self, bytes: u64) -> bool {
        self.free_bytes().is_none_or(|free| free >= bytes)
    }

    /// Adapts the length of the reserve to the tables and the large values. Small changes are
    /// ignored, because writing the file costs as much as a table.
    pub(crate) fn fit_to(&self, table_bytes: u64, value_bytes: u64) {
        if !self.look(table_bytes, value_bytes) {
            return;
        }
        let wanted = self.wanted(table_bytes, value_bytes);
        let mut bytes = lock(&self.bytes);
        if wanted / 2 >= *bytes && self.has_room((wanted - *bytes) * ROOM_FACTOR) {
            self.write(&mut bytes, wanted);
        }
        self.cut(&mut bytes, wanted);
        if wanted / 2 < *bytes {
            self.is_used.store(false, Ordering::Relaxed);
            self.is_room_wrong.store(false, Ordering::Relaxed);
        }
    }

    /// As [`Reserve::fit_to`], but only ever shortens it, and concludes nothing about the disk.
    pub(crate) fn shrink_to(&self, table_bytes: u64, value_bytes: u64) {
        self.cut(&mut lock(&self.bytes), self.wanted(table_bytes, value_bytes));
    }

    fn cut(&self, bytes: &mut u64, wanted: u64) {
        let open = || self.disk.open(&self.path, OpenMode::Write);
        if wanted <= *bytes / 4 && open().and_then(|file| file.set_len(wanted)).is_ok() {
            *bytes = wanted;
        }
    }

    /// Extends the file to `wanted` bytes. Errors are ignored, and leave the file as it was: it is
    /// only a precaution.
    fn write(&self, bytes: &mut u64, wanted: u64) -> bool {
        let mode = if *bytes == 0 { OpenMode::CreateNew } else { OpenMode::Write };
        if *bytes == 0 {
            // A crash may have left one that is too short.
            let _ = self.disk.remove(&self.path);
        }
        let Ok(file) = self.disk.open(&self.path, mode) else { return false };
        let chunk = incompressible(CHUNK_BYTES.min(wanted));
        let mut at = *bytes;
        while at < wanted {
            let len = (wanted - at).min(CHUNK_BYTES) as usize;
            if file.write_at(&chunk[..len], at).is_err() {
                let _ = match *bytes {
                    0 => self.disk.remove(&self.path),
                    before => file.set_len(before),
                };
                return false;
            }
            at += len as u64;
        }
        *bytes = wanted;
        true
    }
}

/// Returns true if a file has zeros at one of some places: a crash has kept its length, and not its
/// space. One that cannot be read counts as whole.
fn is_hollow(disk: &dyn Disk, path: &std::path::Path, bytes: u64) -> bool {
    let Ok(file) = disk.open(path, OpenMode::Read) else { return false };
    (1..=PLACES).any(|place| {
        let mut word = [1; 8];
        let at = bytes / PLACES * place - word.len() as u64;
        file.read_at(&mut word, at).is_ok() && word == [0; 8]
    })
}

/// Returns bytes that do not compress.
fn incompressible(len: u64) -> Vec<u8> {
    let mut bytes = vec![0; len as usize];
    let mut state: u64 = 0x9E37_79B9_7F4A_7C15;
    for word in bytes.chunks_mut(8) {
        // Xorshift: enough for a compressor.
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        word.copy_from_slice(&state.to_le_bytes()[..word.len()]);
    }
    bytes
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use env::SimDisk;

    use super::*;

    const MIB: u64 = 1 << 20;

    fn on(disk: &SimDisk) -> Reserve {
        disk.create_dir_all(Path::new("db")).unwrap();
        Reserve::find(Arc::new(disk.clone()), Path::new("db"), 16 * MIB)
    }

    #[test]
    fn it_grows_and_shrinks_with_the_tables() {
        let disk = SimDisk::new();
        let reserve = on(&disk);
        for (table_bytes, wanted) in [
            (0, BYTES_MIN),
            (MIB, BYTES_MIN),
            (4 * MIB, MIB),
            (5 * MIB, MIB),
            (900 * MIB, 16 * MIB),
            (20 * MIB, 16 * MIB),
            (16 * MIB, 4 * MIB),
        ] {
            reserve.fit_to(table_bytes, 0);
            assert_eq!(disk.allocated_bytes(), wanted, "{table_bytes} bytes of tables");
        }
        assert!(!on(&disk).is_given_up(), "the next program finds it");
    }

    #[test]
    fn it_holds_a_flush_if_the_disk_is_tight_or_the_database_large() {
        for (capacity, data_bytes, length, memtable_bytes_max) in [
            (u64::MAX, MIB, BYTES_MIN, u64::MAX),
            (u64::MAX, 900 * MIB, 24 * MIB, u64::MAX),
            (900 * MIB, 0, 24 * MIB, u64::MAX),
            (24 * MIB, 0, 6 * MIB, 4 * MIB),
        ] {
            let disk = SimDisk::new();
            disk.set_capacity_bytes(capacity);
            let reserve = on(&disk);
            reserve.restore();
            reserve.keep_room_for_flush(16 * MIB, data_bytes);
            reserve.shrink_to(0, 0);
            assert_eq!(disk.allocated_bytes(), length, "{capacity}");
            assert_eq!(reserve.memtable_bytes_max(), memtable_bytes_max);
        }
    }

    /// It counted as there, and giving it up freed nothing.
    #[test]
    fn one_that_a_crash_has_left_hollow_is_made_anew() {
        let disk = SimDisk::new();
        assert!(on(&disk).restore());
        let file = disk.open(&Path::new("db").join(RESERVE_NAME), OpenMode::Write).unwrap();
        file.set_len(MIB).unwrap();
        let reserve = on(&disk);
        assert!(reserve.is_given_up() && reserve.restore());
        assert!(!on(&disk).is_given_up());
    }

    #[test]
    fn it_comes_back_whole_and_not_at_the_cost_of_a_flush() {
        let disk = SimDisk::new();
        let reserve = on(&disk);
        reserve.fit_to(16 * MIB, 0);
        disk.set_capacity_bytes(5 * MIB);
        assert!(reserve.while_needed(|| reserve.give_up() && !reserve.restore()));
        assert!(reserve.look(16 * MIB, 0) && reserve.is_used());
        assert_eq!(disk.allocated_bytes(), 4 * MIB);
        // Most of the data is gone, and others have taken the space.
        reserve.give_up();
        disk.set_capacity_bytes(2 * MIB);
        assert!(!reserve.look(16 * MIB, 0));
        assert!(reserve.look(MIB, 0) && !reserve.is_used());
    }

    #[test]
    fn after_a_restart_on_a_full_disk_it_does_not_come_back_short() {
        let disk = SimDisk::new();
        let reserve = on(&disk);
        reserve.fit_to(16 * MIB, 0);
        reserve.give_up();
        disk.set_capacity_bytes(MIB);
        let reserve = on(&disk);
        reserve.restore_after_opening(16 * MIB, 0);
        assert!(reserve.is_given_up() && !reserve.look(16 * MIB, 0));
        disk.set_capacity_bytes(3 * MIB);
        assert!(reserve.look(16 * MIB, 0) && reserve.is_used());
        assert_eq!(disk.allocated_bytes(), 2 * MIB);
        reserve.give_up();
        let reserve = on(&disk);
        reserve.restore_after_opening(16 * MIB, 0);
        assert!(!reserve.is_given_up() && reserve.is_used(), "compactions go on saving space");
    }

    #[test]
    fn it_is_given_up_once_and_made_again_when_there_is_space() {
        let disk = SimDisk::new();
        let reserve = on(&disk);
        assert!(reserve.is_given_up(), "there is none yet");
        assert!(reserve.restore());
        disk.set_capacity_bytes(BYTES_MIN);
        assert!(reserve.give_up());
        assert!(!reserve.give_up(), "nothing more can be had");
        assert_eq!(disk.allocated_bytes(), 0);
        assert!(!reserve.restore(), "the space is needed for something else");
        assert!(on(&disk).is_given_up(), "the next program does not take it either");
        disk.set_capacity_bytes(16 * BYTES_MIN);
        assert!(reserve.restore());
        assert_eq!(disk.allocated_bytes(), BYTES_MIN);
    }
}
