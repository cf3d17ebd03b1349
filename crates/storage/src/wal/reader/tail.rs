//! Making the end of a log that was read fit for new records.
//!
//! What lies before the end becomes durable. What lies beyond it is removed or overwritten with
//! zeros: otherwise new records could end just where an old one begins, which would then be read as
//! part of the log.

use std::ops::Range;
use std::path::Path;

use env::{AlignedBuffer, Disk, OpenMode, WRITE_ALIGN};

use super::{Recovered, SegmentSummary};
use crate::wal::Lsn;
use crate::wal::segment::{SEGMENT_HEADER_BYTES, segment_name};
use crate::{Error, Result};

/// Bytes that are written again at once. A segment may be longer than the memory of an opening.
const PIECE_BYTES: usize = 4 << 20;

/// Removes the segments beyond the end of the log, durably. The last goes first: a gap is damage.
pub(in crate::wal) fn remove_torn_segments(
    disk: &dyn Disk,
    folder: &Path,
    log: &Recovered,
) -> Result<()> {
    let sync = || disk.sync_dir(folder).map_err(Error::io(folder, "sync"));
    // Also without any: a process may have died between a removal and its sync.
    sync()?;
    log.torn_segments.iter().rev().try_for_each(|path| {
        disk.remove(path).map_err(Error::io(path, "remove"))?;
        sync()
    })
}

/// Overwrites the remains of torn writes beyond the end of the log with zeros.
///
/// # Durability
/// The zeros are durable when this returns.
pub(in crate::wal) fn wipe_remains(disk: &dyn Disk, recovered: &Recovered) -> Result<()> {
    let Some(last) = recovered.segments.last() else { return Ok(()) };
    let from = recovered.end.next.0 - last.base.0 + SEGMENT_HEADER_BYTES;
    wipe(disk, &last.path, from..recovered.end.remains_end, last.file_bytes)?;
    let Some(next) = recovered.end.goes_on_in else { return Ok(()) };
    let path = last.path.with_file_name(segment_name(next.number));
    wipe(disk, &path, SEGMENT_HEADER_BYTES..recovered.end.next_remains_end, next.file_bytes)
}

/// Overwrites some bytes of a file with zeros, durably, up to the end of their block.
fn wipe(disk: &dyn Disk, path: &Path, remains: Range<u64>, file_bytes: u64) -> Result<()> {
    let until = remains.end.next_multiple_of(WRITE_ALIGN as u64).min(file_bytes);
    let file = disk.open(path, OpenMode::Write).map_err(Error::io(path, "open"))?;
    if until > remains.start {
        let zeros = vec![0; (until - remains.start) as usize];
        file.write_at(&zeros, remains.start).map_err(Error::io(path, "write"))?;
    }
    // Also without remains: a process may have died between its zeros and their sync.
    file.sync().map_err(Error::io(path, "sync"))
}

/// Writes the end of the log again, from the position above which no later record vouches for it.
///
/// These bytes were read, but may not be on the disk: a process that died, or whose write failed,
/// can leave them only in the system's memory. The next record will vouch for them. A sync is not
/// enough, because after a failed sync a system no longer knows that the page is unwritten. Writing
/// the same bytes in place is safe.
///
/// # Durability
/// Everything that was read is durable when this returns.
pub(in crate::wal) fn make_durable(disk: &dyn Disk, recovered: &Recovered) -> Result<()> {
    let mut segments = recovered.cached().chain(recovered.segments.last());
    segments.try_for_each(|segment| write_again(disk, segment, recovered.end.vouched))
}

fn write_again(disk: &dyn Disk, segment: &SegmentSummary, vouched: Lsn) -> Result<()> {
    let offset_of = |lsn: Lsn| lsn.0 - segment.base.0 + SEGMENT_HEADER_BYTES;
    let align = WRITE_ALIGN as u64;
    // If no record vouches for this segment, its header may not be durable either.
    let from = match vouched > segment.base {
        true => offset_of(vouched) / align * align,
        false => 0,
    };
    let until = offset_of(segment.end).next_multiple_of(align);
    if from >= until {
        return Ok(());
    }
    let file = disk
        .open(&segment.path, OpenMode::WriteDurable)
        .map_err(Error::io(&segment.path, "open"))?;
    for from in (from..until).step_by(PIECE_BYTES) {
        let mut bytes = vec![0; (until - from).min(PIECE_BYTES as u64) as usize];
        let read = file.read_at(&mut bytes, from).map_err(Error::io(&segment.path, "read"))?;
        let mut buffer = AlignedBuffer::with_capacity(bytes.len());
        buffer.extend_from_slice(&bytes[..read]);
        buffer.pad_to(bytes.len());
        file.write_durable(&buffer, from).map_err(Error::io(&segment.path, "write"))?;
    }
    Ok(())
}
