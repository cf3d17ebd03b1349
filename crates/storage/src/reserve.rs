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
//! # Not here
//! Rejecting commits: [`crate::engine`] and [`crate::wal`] check [`Reserve::is_given_up`].

mod file;
mod length;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use env::Disk;

use self::file::Filler;
use self::length::{BYTES_MIN, FlushRoom, Sizes};
use crate::sync::{AtomicBool, AtomicU64, Mutex, Ordering, lock};

/// Name of the file in the directory of a database.
pub(crate) const RESERVE_NAME: &str = "RESERVE";

/// The file is extended only if this many times the added length is free.
const ROOM_FACTOR: u64 = 2;

/// Longest table that the reserve is sized for, in bytes. Only options set by hand exceed it.
const TABLE_BYTES_MAX: u64 = 64 << 20;

/// The reserve of an open database.
pub(crate) struct Reserve {
    disk: Arc<dyn Disk>,
    folder: PathBuf,
    memtable_bytes: u64,
    /// Locked while the file is written. So what commits read is apart from it.
    state: Mutex<State>,
    shown: Shown,
    /// The longest table that a compaction may write, in bytes.
    longest_table_bytes: AtomicU64,
    /// The number of operations under way that may need its space.
    users: AtomicU64,
}

struct State {
    file: Filler,
    /// The length that is wanted for a flush.
    flush_bytes: u64,
    /// The length with which the file comes back after it was given up.
    bytes_back: u64,
    /// True if a write has failed although the disk says that it has room, as under a quota.
    is_room_wrong: bool,
    /// True if the room for a flush could not be written, since the file was last made.
    cannot_grow: bool,
}

/// Changed under the lock of the state, and read without it.
struct Shown {
    is_given_up: AtomicBool,
    is_used: AtomicBool,
    is_nearly_full: AtomicBool,
    memtable_bytes_max: AtomicU64,
}

impl Reserve {
    /// Finds the file that an earlier process left. If it is missing, it counts as given up until
    /// [`Reserve::restore_after_opening`] creates it.
    pub(crate) fn find(disk: Arc<dyn Disk>, folder: &Path, memtable_bytes: u64) -> Reserve {
        let file = Filler::find(disk.clone(), folder.join(RESERVE_NAME));
        Reserve {
            disk,
            folder: folder.to_path_buf(),
            memtable_bytes,
            shown: Shown {
                is_given_up: AtomicBool::new(file.bytes() < BYTES_MIN),
                is_used: AtomicBool::new(false),
                is_nearly_full: AtomicBool::new(false),
                memtable_bytes_max: AtomicU64::new(u64::MAX),
            },
            state: Mutex::new(State {
                file,
                flush_bytes: 0,
                bytes_back: BYTES_MIN,
                is_room_wrong: false,
                cannot_grow: false,
            }),
            longest_table_bytes: AtomicU64::new(0),
            users: AtomicU64::new(0),
        }
    }

    /// Returns true after the disk was found full, until there is space for the reserve again.
    pub(crate) fn is_given_up(&self) -> bool {
        self.shown.is_given_up.load(Ordering::Relaxed)
    }

    /// Returns true while compactions have to save space. That begins when the reserve is given up,
    /// and ends once it is back after a flush, or the disk has room for a second copy of all data.
    pub(crate) fn is_used(&self) -> bool {
        self.shown.is_used.load(Ordering::Relaxed)
    }

    /// Returns true if compactions that free space come first. Commits can be refused although the
    /// reserve was never given up: the log does not get its space.
    pub(crate) fn wants_space(&self) -> bool {
        self.is_given_up() || self.is_used() || self.shown.is_nearly_full.load(Ordering::Relaxed)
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
        let mut state = lock(&self.state);
        self.shown.is_given_up.store(true, Ordering::Relaxed);
        self.shown.is_used.store(true, Ordering::Relaxed);
        if state.file.bytes() > 0 {
            state.bytes_back = BYTES_MIN.max(state.file.bytes());
        }
        state.file.remove()
    }

    /// As [`Reserve::look`], for a database that was just opened. If the file is missing, its
    /// former length is not known: it gets the least that it has beside this much data.
    pub(crate) fn restore_after_opening(&self, table_bytes: u64, value_bytes: u64) {
        let state = &mut *lock(&self.state);
        if self.is_given_up() {
            let wanted = self.wanted(state, table_bytes, value_bytes);
            state.bytes_back = state.bytes_back.max(wanted / 2).max(state.flush_bytes);
            self.shown.is_used.store(true, Ordering::Relaxed);
            self.restore(state, table_bytes, value_bytes);
        }
    }

    /// Creates the reserve again after it was given up, if there is space; returns true if it
    /// exists. It gets its former length, so that commits cannot take the space of a flush, unless
    /// the bytes that tables and large values have by now need less.
    pub(crate) fn look(&self, table_bytes: u64, value_bytes: u64) -> bool {
        self.restore(&mut lock(&self.state), table_bytes, value_bytes)
    }

    fn restore(&self, state: &mut State, table_bytes: u64, value_bytes: u64) -> bool {
        state.bytes_back = state.bytes_back.min(self.wanted(state, table_bytes, value_bytes));
        if self.is_given_up() {
            // It must not take its space back from a flush that it was given up for.
            let needed = if self.users.load(Ordering::Relaxed) > 0 { state.bytes_back } else { 0 };
            if !self.has_room(state.bytes_back + needed + BYTES_MIN) {
                return false;
            }
            if !state.file.extend(state.bytes_back) {
                // The next attempts have to be cheap.
                (state.is_room_wrong, state.bytes_back) = (true, BYTES_MIN);
                return false;
            }
            state.cannot_grow = false;
            self.shown.is_given_up.store(false, Ordering::Relaxed);
        }
        if self.is_used() && !state.is_room_wrong && self.has_room(table_bytes + value_bytes) {
            self.shown.is_used.store(false, Ordering::Relaxed);
        }
        true
    }

    pub(crate) fn set_longest_table(&self, bytes: u64) {
        self.longest_table_bytes.store(bytes.min(TABLE_BYTES_MAX), Ordering::Relaxed);
    }

    fn wanted(&self, state: &State, tables: u64, values: u64) -> u64 {
        let longest_table = self.longest_table_bytes.load(Ordering::Relaxed);
        let sizes = Sizes { memtable: self.memtable_bytes, longest_table, tables, values };
        sizes.wanted().max(state.flush_bytes)
    }

    /// Keeps room for the flush of a memtable, in a database of `data_bytes` with its log.
    pub(crate) fn keep_room_for_flush(&self, memtable_bytes: u64, data_bytes: u64) {
        let mut state = lock(&self.state);
        let (has, free) = (state.file.bytes(), self.free_bytes());
        let room = FlushRoom::of(memtable_bytes, data_bytes, has, free);
        state.flush_bytes = room.wanted;
        self.shown.is_nearly_full.store(room.is_nearly_full, Ordering::Relaxed);
        if self.is_given_up() {
            // Deletes go on, and their flush has to fit. An earlier opening with smaller memtables
            // has left too little room for a whole one.
            let most = free.map_or(u64::MAX, |free| (free / 2).max(BYTES_MIN));
            self.shown.memtable_bytes_max.fetch_min(most, Ordering::Relaxed);
            return;
        }
        // Under a quota, each attempt would take all the space for a moment.
        if room.is_lacked_by(has) && !state.cannot_grow && self.has_room_to_add(room.wanted - has) {
            state.cannot_grow = !state.file.extend(room.wanted);
        }
        let most = room.memtable_max(state.file.bytes(), state.cannot_grow);
        self.shown.memtable_bytes_max.store(most, Ordering::Relaxed);
    }

    /// Returns the size at which a memtable has to be sealed, so that its flush fits in the file.
    pub(crate) fn memtable_bytes_max(&self) -> u64 {
        self.shown.memtable_bytes_max.load(Ordering::Relaxed)
    }

    fn free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes(&self.folder).ok().flatten()
    }

    /// Returns the bytes that a merge can write, with those of the reserve, as the disk tells.
    pub(crate) fn room_bytes(&self) -> u64 {
        let state = lock(&self.state);
        self.free_bytes().unwrap_or(0).saturating_add(state.file.bytes())
    }

    /// Returns true if the longest table can be written again, and the manifest with it.
    pub(crate) fn has_room_for_table(&self) -> bool {
        self.has_room(self.longest_table_bytes.load(Ordering::Relaxed) / 4 * 5)
    }

    /// Returns true unless the disk says that it has fewer bytes free.
    fn has_room(&self, bytes: u64) -> bool {
        self.free_bytes().is_none_or(|free| free >= bytes)
    }

    fn has_room_to_add(&self, bytes: u64) -> bool {
        self.has_room(bytes * ROOM_FACTOR)
    }

    /// Adapts the length of the reserve to the tables and the large values. Small changes are
    /// ignored, because writing the file costs as much as a table.
    pub(crate) fn fit_to(&self, table_bytes: u64, value_bytes: u64) {
        let state = &mut *lock(&self.state);
        if !self.restore(state, table_bytes, value_bytes) {
            return;
        }
        let (wanted, has) = (self.wanted(state, table_bytes, value_bytes), state.file.bytes());
        if wanted / 2 >= has && self.has_room_to_add(wanted - has) {
            state.file.extend(wanted);
        }
        state.file.cut(wanted);
        if wanted / 2 < state.file.bytes() {
            self.shown.is_used.store(false, Ordering::Relaxed);
            state.is_room_wrong = false;
        }
    }

    /// As [`Reserve::fit_to`], but only ever shortens it, and concludes nothing about the disk.
    pub(crate) fn shrink_to(&self, table_bytes: u64, value_bytes: u64) {
        let state = &mut *lock(&self.state);
        let wanted = self.wanted(state, table_bytes, value_bytes);
        state.file.cut(wanted);
    }
}

#[cfg(test)]
mod tests;
