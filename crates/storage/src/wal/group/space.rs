//! The log on a full disk.
//!
//! On most file systems writing to the log never fails for lack of space: a segment has its space
//! before it is used, and a record that needs another segment is rejected before it is appended.
//! But a copy-on-write file system needs new space to overwrite, too. Then records that were
//! already appended may find none:
//!
//! ```text
//!   write fails ──► reserve given up, written again ────────► fails ──► the batch waits here
//!                                     │                                    │ tried again by each
//!                                     ▼                                    ▼ call that needs it
//!                                  durable ◄─────────────────────── written, once there is space
//! ```
//!
//! Writing a batch again at the same place is safe, because it repeats everything that is not known
//! to be durable. This also holds after a failed sync, which may have dropped the data it should
//! have written.
//!
//! Until then no commit is appended, and those waiting for these records get
//! [`Error::Unconfirmed`]: the records become durable once there is space, or are lost with the
//! process. Records of replicated groups still are, as behind a slow write: a replica has asked for
//! room before, and cannot take back what it has decided since.

use std::sync::Arc;

use super::held::Held;
use super::{Queue, Taken, Wal};
use crate::reserve::Reserve;
use crate::sync::{MutexGuard, lock};
use crate::wal::reader::Recovered;
use crate::wal::reader::tail::{make_durable, wipe_remains};
use crate::{Error, Result};

/// Batches that could not be written for lack of space.
#[derive(Default)]
pub(super) struct Unwritten {
    batches: Vec<Taken>,
    /// The end of the log as it was read, if opening could not clean it up.
    end: Option<Box<Recovered>>,
    pub(super) held: Held,
}

impl Unwritten {
    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty() && self.end.is_none() && self.held.is_empty()
    }

    pub(super) fn add(&mut self, taken: Taken) {
        self.batches.push(taken);
    }

    pub(super) fn with_end(end: Recovered) -> Unwritten {
        Unwritten { end: Some(Box::new(end)), ..Unwritten::default() }
    }
}

impl Queue {
    /// Returns true if the log that the opening found is durable.
    pub(super) fn is_tidy(&self) -> bool {
        self.unwritten.end.is_none()
    }

    /// Fails if earlier records are still waiting for space on the disk, or the log has failed
    /// while they did: space does not help then.
    pub(super) fn check_space(&self) -> Result<()> {
        match &self.failed {
            _ if self.unwritten.is_empty() => Ok(()),
            Some(cause) => Err(Error::LogFailed { cause: cause.clone() }),
            None => Err(Error::DiskFull { path: self.active.path.clone() }),
        }
    }

    /// Fails if the end of the log still has to be cleaned up, which would wipe new records, or if
    /// held records have to come first.
    pub(super) fn check_end(&self) -> Result<()> {
        match self.is_tidy() && self.unwritten.held.is_empty() {
            true => Ok(()),
            false => self.check_space(),
        }
    }
}

impl Wal {
    /// Sets the reserve, which is given up when there is no space to overwrite. While it is given
    /// up, only records that make the database smaller are accepted.
    pub(crate) fn with_reserve(self, reserve: Arc<Reserve>) -> Wal {
        Wal { reserve: Some(reserve), ..self }
    }

    /// Returns true if records wait for space on the disk.
    pub fn waits_for_space(&self) -> bool {
        lock(&self.queue).check_space().is_err_and(|error| error.is_disk_full())
    }

    /// As [`Wal::make_room`], for records of groups that may wait behind others for space.
    pub(crate) fn make_room_behind(&self, bytes: u64) -> Result<()> {
        let queue = lock(&self.queue);
        queue.check_end()?;
        self.make_room_in(queue, bytes).map(|_| ())
    }

    /// Tries to write the batches that are waiting for space; `on_durable` as for
    /// [`Wal::sync_to_then`].
    pub fn write_unwritten(&self, on_durable: &dyn Fn()) {
        let queue = lock(&self.queue);
        if !queue.unwritten.is_empty() {
            self.write_again(queue, on_durable);
        }
    }

    /// As [`Wal::durable`]; `None` while that counts bytes which the opening had no space to sync.
    pub(crate) fn synced(&self) -> Option<crate::wal::Lsn> {
        lock(&self.queue).is_tidy().then(|| self.durable())
    }

    /// Makes the log that the opening found durable, if it had no space for that. Until then
    /// [`Wal::durable`] counts it, though it may only be in the system's cache.
    pub(crate) fn sync_recovered(&self) -> Result<()> {
        let mut queue = lock(&self.queue);
        match self.tidy_up_end(&mut queue) {
            true => Ok(()),
            false => queue.check_space(),
        }
    }

    /// Cleans the end of the log up, if that is still to be done; returns true if it is clean.
    /// Under the lock, because a record that another thread appends would be wiped with the rest.
    fn tidy_up_end(&self, queue: &mut Queue) -> bool {
        if let Some(end) = queue.unwritten.end.as_ref().filter(|_| queue.failed.is_none()) {
            match tidy_up(&*self.disk, end) {
                Ok(()) => queue.unwritten.end = None,
                Err(Error::DiskFull { .. }) => {}
                Err(error) => queue.failed = Some(error.to_string()),
            }
        }
        queue.is_tidy()
    }

    /// Returns true if only records that make the database smaller are accepted.
    pub(super) fn is_short_of_space(&self) -> bool {
        self.reserve.as_ref().is_some_and(|reserve| reserve.is_given_up())
    }

    pub(super) fn write_batch(&self, taken: &mut Taken) -> Result<u64> {
        self.or_with_reserve(|| taken.write())
    }

    /// Runs `f`, and if the disk is full once more with the space of the reserve.
    pub(super) fn or_with_reserve<T>(&self, mut f: impl FnMut() -> Result<T>) -> Result<T> {
        match f() {
            Err(Error::DiskFull { .. }) if self.reserve.as_ref().is_some_and(|r| r.give_up()) => {
                f()
            }
            done => done,
        }
    }

    /// Tries again to write the batches that are waiting for space.
    pub(super) fn write_again(&self, mut queue: MutexGuard<'_, Queue>, on_durable: &dyn Fn()) {
        if !self.tidy_up_end(&mut queue) {
            return;
        }
        let mut queue = self.append_held(queue);
        let batches = std::mem::take(&mut queue.unwritten.batches);
        drop(queue);
        for mut taken in batches {
            let written = self.write_batch(&mut taken);
            self.finish(taken, written, on_durable);
        }
    }
}

/// Wipes the remains of torn writes beyond the end of the log, and makes everything before it
/// durable.
pub(super) fn tidy_up(disk: &dyn env::Disk, recovered: &Recovered) -> Result<()> {
    wipe_remains(disk, recovered)?;
    make_durable(disk, recovered)
}
