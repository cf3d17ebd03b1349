//! The write-ahead log. A commit is durable here before its effects are visible.
//!
//! One log serves the whole node. Each record carries its group and its index in that group, so
//! that the same log holds the entries of every Raft group; the embedded database is a group of
//! one. There is no other log: what is in the memtable and not yet in a table is replayed from
//! here.
//!
//! # The stream and its segments
//!
//! The log is one endless stream of bytes; a position in it is an [`Lsn`]. The stream is cut into
//! files, the segments, which are filled with zeros before they are used: a write into space that
//! was written before changes no file-system metadata, and costs one device write.
//!
//! ```text
//!   0000000007.wal            0000000008.wal                        0000000009.wal
//!  +--------+----------------+--------+-----------+ - - - - - - - + + - - - - - - - +
//!  | header | records        | header | records   | zeros, or old | | prepared, not |
//!  | base=A |                | base=B |           | content       | | in use        |
//!  +--------+----------------+--------+-----------+ - - - - - - - + + - - - - - - - +
//!           A                B        B           next             '- no valid header
//! ```
//!
//! Segment 8 begins in the stream where segment 7 ended, and only after all of 7 is durable. The
//! last record of 7 names 8, whose file exists by then: otherwise a log whose newest file is lost
//! would read as one that ends there. A segment that a checkpoint covers is reused: it is renamed
//! to become the next one, with its old content in it. The checksum of each record covers its
//! position in the stream, so old content is never taken for a record.
//!
//! # Group commit
//!
//! ```text
//!  thread 1   append ─ lead: write 1 ──────────────┐ done
//!  thread 2      append ─ wait ────────────────────┼─ lead: write 2,3 ───────┐ done
//!  thread 3          append ─ wait ────────────────┼───────── wait ──────────┤ done
//!  thread 4                                        │  append ─ lead: write 4 ┼────┐ done
//!  the batch  [1]   [2]   [2 3]                    [4]                       []
//! ```
//!
//! Committers append to the filling batch. The first that finds the batch ready to be written
//! becomes the leader: it takes the batch, writes and syncs it in one call, and wakes the threads
//! whose records are now durable, and one from the next batch as the next leader. The log has no
//! thread, and a single committer writes at once. Under load each write carries all records queued
//! up before it, and the next commits of the threads just woken: the leader lets them run first,
//! and on a quick disk waits a moment for them.
//!
//! After a committer had to wait for a write that did not contain its record, a few writes run in
//! parallel: a disk answers several as soon as one. They may end in any order; a position is
//! reported durable once everything before it is on the disk, too.
//!
//! # Invariants
//! * Indexes rise without gaps within one group; timestamps rise strictly.
//! * No position is reported durable before all writes that cover it and everything below have
//!   returned.
//! * Concurrent writes share no block, and none of them begins a segment.
//! * After a failed write or sync nothing is reported durable ever again, and no record is
//!   accepted.
//! * A record never crosses a segment's end; one that is longer gets a longer segment.
//!
//! # A torn tail is not damage
//! After the last sync, bytes may reach the disk in any order, so a crash can leave a bad record
//! anywhere beyond it. Those records were never acknowledged, and recovery cuts them off. A bad
//! record *below* a position that a later record or segment calls synced was acknowledged: that is
//! damage, and the log refuses to open. Damage of the very last records, with no later record to
//! vouch for them, cannot be told from a torn tail; so a clean close appends a record that vouches
//! for all before it.
//!
//! # A cached log
//! On request, records that no commit waits for stay in the system's cache, and a segment may begin
//! before the last is durable: see `group/cached.rs`.
//!
//! # Not here
//! The encoding of payloads ([`crate::batch`]). There is no compression and no background thread.

#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod group;
mod reader;
mod record;
mod segment;

#[cfg(test)]
mod tests;

pub(crate) use group::FIRST;
pub use group::{Wal, WalOptions, WalStats};
pub(crate) use reader::salvage::{
    behind_flushed_damage, behind_holes, oldest_position, reach, unreadable_before,
};
pub use reader::{LogEnd, Recovered, SegmentSummary, read_log, readable_segments};
pub(crate) use reader::{Part, read_part};
pub(crate) use record::record_bytes;
pub use record::{EMBEDDED_GROUP, Record, RecordKind};
pub(crate) use segment::{begin_at, list_segment_files};
pub use segment::{segment_name, segment_number};

use std::fmt;

/// A position in the log's stream of bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Lsn(pub u64);

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "lsn {}", self.0)
    }
}
