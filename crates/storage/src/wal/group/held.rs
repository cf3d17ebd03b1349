//! Records of groups that wait in memory, because the log has no place for them.
//!
//! A replica asks for room before it accepts anything. But some records follow from what is decided
//! already, as those of a committed split do, and cannot be refused. If no segment can be made for
//! them, or the end of the log is not cleaned up yet, they are held:
//!
//! ```text
//!   active segment                            made once there is space
//!  +--------+---------+ - - - - - - - - +    + - - - -+ - - - - - - -+
//!  | header | records | names the next  |    | header | held records |
//!  +--------+---------+ - - - - - - - - +    + - - - -+ - - - - - - -+
//! ```
//!
//! They always begin a segment, so their positions are known at once. To the replicas this is a
//! write that waits for space ([`super::space`]).
//!
//! # Invariant
//! While a record is held, none is appended and no batch is taken.

use base::checksum;

use super::{Appended, NEXT_RECORD_BYTES, Queue, Wal};
use crate::Error;
use crate::sync::{MutexGuard, lock, wait};
use crate::wal::Lsn;
use crate::wal::record::{RecordKind, record_bytes};

/// The held records, in order.
#[derive(Default)]
pub(super) struct Held {
    records: Vec<(Appended, Vec<u8>)>,
    /// Their length in the log.
    bytes: u64,
}

impl Held {
    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }
}

impl Queue {
    /// Returns the position behind the last record, held ones included.
    pub(super) fn end(&self) -> Lsn {
        let held = &self.unwritten.held;
        let names_next = !held.is_empty() && self.has_room_for(NEXT_RECORD_BYTES);
        Lsn(self.next.0 + if names_next { NEXT_RECORD_BYTES } else { 0 } + held.bytes)
    }
}

impl Wal {
    /// Holds a record that [`Wal::append_of_group`] has refused for lack of space, and returns the
    /// position where it will end.
    pub(crate) fn hold_of_group(
        &self,
        kind: RecordKind,
        group: u64,
        term: u64,
        index: u64,
        payload: &[u8],
    ) -> Lsn {
        let mut queue = lock(&self.queue);
        let held = &mut queue.unwritten.held;
        held.records.push((Appended::Replicated { kind, group, term, index }, payload.to_vec()));
        held.bytes += record_bytes(payload.len());
        let end = queue.end();
        // The next leader may now return an error without writing, and leave the others asleep.
        super::wake_all(queue);
        end
    }

    /// Appends the held records, if a segment can be made for them now.
    pub(super) fn append_held<'q>(
        &self,
        mut queue: MutexGuard<'q, Queue>,
    ) -> MutexGuard<'q, Queue> {
        while queue.preparing && !queue.unwritten.held.is_empty() {
            // The thread that prepares it may have panicked.
            if queue.failed.is_some() {
                return queue;
            }
            queue = wait(&self.preparation, queue);
        }
        if queue.unwritten.held.is_empty() {
            return queue;
        }
        let bytes = queue.unwritten.held.bytes + NEXT_RECORD_BYTES;
        match self.or_with_reserve(|| self.roll(&mut queue, bytes)) {
            Ok(()) => {
                for (what, payload) in std::mem::take(&mut queue.unwritten.held).records {
                    queue.push_record(what, &payload, checksum::of(&[&payload]), self.durable());
                }
            }
            Err(Error::DiskFull { .. }) => {}
            Err(error) => queue.failed = Some(error.to_string()),
        }
        queue
    }
}
