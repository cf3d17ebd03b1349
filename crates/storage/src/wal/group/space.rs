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

use super::{Batch, Queue, Taken, Wal};
use crate::reserve::Reserve;
use crate::sync::{MutexGuard, lock};
use crate::wal::reader::{Recovered, make_durable, wipe_remains};
use crate::{Error, Result};

/// Batches that could not be written for lack of space.
#[derive(Default)]
pub(super) struct Unwritten {
    batches: Vec<Taken>,
    /// The end of the log as it was read, if opening could not clean it up.
    end: Option<Box<Recovered>>,
}

impl Unwritten {
    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty() && self.end.is_none()
    }

    pub(super) fn add(&mut self, taken: Taken) {
        self.batches.push(taken);
    }

    pub(super) fn with_end(end: Recovered) -> Unwritten {
        Unwritten { batches: Vec::new(), end: Some(Box::new(end)) }
    }
}

impl Queue {
    /// Fails if earlier records are still waiting for space on the disk.
    pub(super) fn check_space(&self) -> Result<()> {
        match self.unwritten.is_empty() {
            true => Ok(()),
            false => Err(Error::DiskFull { path: self.active.path.clone() }),
        }
    }

    /// Fails if the end of the log still has to be cleaned up, which would wipe new records.
    pub(super) fn check_end(&self) -> Result<()> {
        self.unwritten.end.as_ref().map_or(Ok(()), |_| self.check_space())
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
        !lock(&self.queue).unwritten.is_empty()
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

    /// Returns true if only records that make the database smaller are accepted.
    pub(super) fn is_short_of_space(&self) -> bool {
        self.reserve.as_ref().is_some_and(|reserve| reserve.is_given_up())
    }

    /// Writes a batch, and if the disk is full once more with the space of the reserve.
    pub(super) fn write_batch(&self, batch: &mut Batch) -> Result<u64> {
        match batch.write() {
            Err(Error::DiskFull { .. }) if self.reserve.as_ref().is_some_and(|r| r.give_up()) => {
                batch.write()
            }
            written => written,
        }
    }

    /// Tries again to write the batches that are waiting for space.
    pub(super) fn write_again(&self, mut queue: MutexGuard<'_, Queue>, on_durable: &dyn Fn()) {
        // Under the lock, because a record that another thread appends would be wiped with the
        // rest.
        if let Some(end) = &queue.unwritten.end {
            match tidy_up(&*self.disk, end) {
                Ok(()) => queue.unwritten.end = None,
                Err(Error::DiskFull { .. }) => return,
                Err(error) => {
                    queue.failed = Some(error.to_string());
                    return;
                }
            }
        }
        let batches = std::mem::take(&mut queue.unwritten.batches);
        drop(queue);
        for mut taken in batches {
            let written = self.write_batch(&mut taken.batch);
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
