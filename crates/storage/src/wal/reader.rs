//! Reading the log back: finding its end, and telling a torn tail from damage.
//!
//! ```text
//!   last segment in use:
//!   | record | record | record | ?????? | zeros … | record (synced up to S) | …
//!                              ^ X                 '- found by looking at every eighth byte
//! ```
//!
//! Records are read in order until one at X is incomplete. If `S > X` for any valid record beyond
//! X, the bytes at X were durable once: damage. A file shorter than its header says is damage, too.
//! Otherwise X is the end: beyond it are the remains of writes that were never synced.
//!
//! A full segment ends with a record that names the next one, whose file was durable by then, at
//! its full length. So a newest segment that is missing completely is detected as well. If it is
//! there without a header, all of it lies beyond X.
//!
//! In a cached log X may lie in an earlier segment, if all later ones were begun early. They lie
//! beyond X then, and are removed.

mod files;
pub(super) mod salvage;
pub(super) mod tail;
pub(super) mod window;

use std::path::{Path, PathBuf};

use base::Timestamp;
use env::{Disk, OpenMode};

use self::files::{Used, cut_at_damage, list_used};
use self::window::{Beyond, Window};
use super::Lsn;
use super::record::{self, EMBEDDED_GROUP, NextSegment, Record, RecordKind};
use super::segment::{SEGMENT_HEADER_BYTES, list_segment_files, segment_name};
use crate::{Error, Result};

/// The result of reading the log.
#[derive(Debug, Clone, Default)]
pub struct Recovered {
    /// Number of records visited.
    pub records: u64,
    /// The end of the log, where it continues.
    pub end: LogEnd,
    /// All segments in use, in order, including those below the start.
    pub segments: Vec<SegmentSummary>,
    /// Numbers of the files that can be removed: those that were prepared and are empty, and those
    /// below the start whose header is damaged.
    pub unused: Vec<u64>,
    /// Segments that were begun and lie beyond the end, in order.
    torn_segments: Vec<PathBuf>,
    /// Bytes of torn records beyond the end.
    pub torn_bytes: u64,
    /// True if the log ends with the mark of a clean close.
    pub closed: bool,
}

impl Recovered {
    /// Returns the segments before the last that may be only in the system's cache.
    pub(super) fn cached(&self) -> impl Iterator<Item = &SegmentSummary> {
        let earlier = &self.segments[..self.segments.len().saturating_sub(1)];
        earlier.iter().filter(|segment| segment.end > self.end.vouched)
    }
}

/// The end of the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogEnd {
    /// The position of the next record.
    pub next: Lsn,
    /// The index of the last record of the embedded group that was read; `None` if none was.
    pub last_index: Option<u64>,
    /// The timestamp of the last record that was read.
    pub last_timestamp: Timestamp,
    /// Everything below this position was durable: a record that was read vouches for it.
    vouched: Lsn,
    /// The offset in the last segment's file where the remains of unsynced records end, in bytes;
    /// zero if there are none.
    remains_end: u64,
    /// The same in the segment after it, if that was named and has no header.
    next_remains_end: u64,
    /// Set if the last record that was read names the segment after its own.
    pub(super) goes_on_in: Option<NextSegment>,
}

/// One segment in use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentSummary {
    /// The number in its name.
    pub number: u64,
    /// The position in the stream where it begins.
    pub base: Lsn,
    /// The position where it ends; for the last one, the end of the log.
    pub end: Lsn,
    /// The length of the file, in bytes.
    pub file_bytes: u64,
    /// The file.
    pub path: PathBuf,
}

/// A place where the log is damaged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DamagedSpan {
    /// The position in the stream; zero if a header or a whole file is damaged.
    pub(crate) lsn: Lsn,
    pub(crate) path: PathBuf,
    pub(crate) offset: u64,
    pub(crate) what: String,
}

impl DamagedSpan {
    pub(crate) fn into_error(self) -> Error {
        Error::Damaged { path: self.path, offset: self.offset, what: self.what }
    }
}

/// Reads all records from `start` on, in order. Writes nothing.
///
/// # Errors
/// `Damaged` as the module's header says; the system's errors; those of `visit`.
pub fn read_log(
    disk: &dyn Disk,
    folder: &Path,
    database_id: [u8; 16],
    start: Lsn,
    visit: impl FnMut(Record<'_>) -> Result<()>,
) -> Result<Recovered> {
    let (recovered, damage) = read_log_through_damage(disk, folder, database_id, start, visit)?;
    let damage = damage.filter(|_| !cfg!(mutant = "takes_damage_for_the_end"));
    damage.map_or(Ok(recovered), |damage| Err(damage.into_error()))
}

/// Returns the segments of the log, up to the first damaged one.
///
/// # Errors
/// The system's errors.
pub fn readable_segments(
    disk: &dyn Disk,
    folder: &Path,
    database_id: [u8; 16],
    start: Lsn,
) -> Result<Vec<SegmentSummary>> {
    let (mut read, _) = read_log_through_damage(disk, folder, database_id, start, |_| Ok(()))?;
    let last = read.segments.last_mut();
    last.into_iter().for_each(|last| last.end = last.end.max(read.end.next));
    Ok(read.segments)
}

/// As [`read_log`], but damage ends the reading instead of failing it, and is returned. The visited
/// records are the longest undamaged prefix of the log.
///
/// # Errors
/// The system's errors, and those of `visit`.
pub(crate) fn read_log_through_damage(
    disk: &dyn Disk,
    folder: &Path,
    database_id: [u8; 16],
    start: Lsn,
    visit: impl FnMut(Record<'_>) -> Result<()>,
) -> Result<(Recovered, Option<DamagedSpan>)> {
    read_part(disk, folder, database_id, Part { start, ..Part::default() }, visit)
}

/// The part of a log that is read.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Part {
    pub(crate) start: Lsn,
    /// The last segment to look at, if a writer may be changing later ones.
    pub(crate) last: Option<u64>,
    /// True if no manifest names the start. Indexes may jump forward then: after a crash the log
    /// continues from the manifest's index, which may count records that were lost.
    pub(crate) may_jump: bool,
}

/// As [`read_log_through_damage`], for a part of the log.
pub(crate) fn read_part(
    disk: &dyn Disk,
    folder: &Path,
    database_id: [u8; 16],
    part: Part,
    mut visit: impl FnMut(Record<'_>) -> Result<()>,
) -> Result<(Recovered, Option<DamagedSpan>)> {
    let Part { start, last, .. } = part;
    let end = LogEnd { next: start, vouched: start, ..LogEnd::default() };
    let mut recovered = Recovered { end, ..Recovered::default() };
    let (mut used, damaged) = list_used(disk, folder, database_id, last, &mut recovered)?;
    let unreadable = cut_at_damage(&mut used, damaged, folder, part, &mut recovered)?;
    for (position, segment) in used.iter().enumerate() {
        let next_base = used.get(position + 1).map(|next| next.base);
        recovered.segments.push(SegmentSummary {
            number: segment.number,
            base: segment.base,
            end: next_base.unwrap_or(segment.base),
            file_bytes: segment.file_bytes,
            path: segment.path.clone(),
        });
        if next_base.is_some_and(|next| next <= start) {
            continue;
        }
        let later = &used[position + 1..];
        let damage = read_segment(segment, later, part, &mut recovered, &mut visit)?;
        if damage.is_some() {
            return Ok((recovered, damage));
        }
        if !recovered.torn_segments.is_empty() {
            break;
        }
    }
    let damage = match unreadable {
        None if last.is_none() => check_next(disk, folder, &mut recovered)?,
        unreadable => unreadable,
    };
    Ok((recovered, damage))
}

/// Checks that the segment named by the last record exists, if it names one, and has not lost a
/// header that was durable.
fn check_next(
    disk: &dyn Disk,
    folder: &Path,
    recovered: &mut Recovered,
) -> Result<Option<DamagedSpan>> {
    let Some(next) = recovered.end.goes_on_in else { return Ok(None) };
    let path = folder.join(segment_name(next.number));
    let left = list_segment_files(disk, folder)?.into_iter().find(|(n, _)| *n == next.number);
    let what = match left {
        Some((_, bytes)) if bytes >= next.file_bytes => {
            let file = disk.open(&path, OpenMode::Read).map_err(Error::io(&path, "open"))?;
            let base = recovered.end.next;
            let Beyond { voucher, end } =
                Window::new(&*file, &path, base, bytes).find_beyond(base)?;
            let Some(voucher) = voucher else {
                if end > base {
                    recovered.torn_bytes += end.0 - base.0;
                    recovered.end.next_remains_end = end.0 - base.0 + SEGMENT_HEADER_BYTES;
                }
                return Ok(None);
            };
            format!("the header is gone, and a record at position {voucher} says it was synced")
        }
        Some((_, bytes)) => {
            format!("the file was cut: {bytes} of {} bytes are left", next.file_bytes)
        }
        None => format!("segment {} goes on in it, and it is missing", next.number - 1),
    };
    Ok(Some(DamagedSpan { lsn: recovered.end.next, path, offset: 0, what }))
}

/// Reads one segment's records from `start` on. `later` has those after it.
fn read_segment(
    segment: &Used,
    later: &[Used],
    Part { start, may_jump, .. }: Part,
    recovered: &mut Recovered,
    visit: &mut impl FnMut(Record<'_>) -> Result<()>,
) -> Result<Option<DamagedSpan>> {
    let mut window = segment.window();
    let offset_of = |lsn: Lsn| (lsn.0 - segment.base.0 + SEGMENT_HEADER_BYTES) as usize;
    let damage = |lsn: Lsn, what: String| {
        let offset = offset_of(lsn) as u64;
        Some(DamagedSpan { lsn, path: segment.path.clone(), offset, what })
    };

    // This segment was begun, even if a crash has left no record in it.
    recovered.end.goes_on_in = None;
    if !segment.is_early {
        recovered.end.vouched = recovered.end.vouched.max(segment.base);
    }
    let next_base = later.first().map(|next| next.base);
    let mut lsn = start.max(segment.base);
    while next_base.is_none_or(|next| lsn < next) {
        let Some((record, taken)) = window.record_at(lsn)? else { break };
        // Replicated groups overwrite entries, so only their replicas can check the order.
        let is_embedded = record.group == EMBEDDED_GROUP;
        if let Some(last) = recovered.end.last_index.filter(|_| is_embedded)
            && Some(record.index) != last.checked_add(u64::from(record.kind == RecordKind::Entry))
            && !(may_jump && record.index > last)
        {
            return Ok(damage(lsn, format!("index {} follows {last}", record.index)));
        }
        visit(record)?;
        recovered.records += 1;
        recovered.closed = record.kind == RecordKind::Close;
        recovered.end.goes_on_in = match record.kind {
            RecordKind::Next => record::decode_next(record.payload)
                .filter(|next| segment.number.checked_add(1) == Some(next.number)),
            _ => None,
        };
        if is_embedded {
            recovered.end.last_index = Some(record.index);
        }
        recovered.end.vouched = recovered.end.vouched.max(record.synced);
        recovered.end.last_timestamp = recovered.end.last_timestamp.max(record.timestamp);
        lsn = Lsn(lsn.0 + taken);
        recovered.end.next = lsn;
    }
    recovered.end.next = lsn;
    if let Some(summary) = recovered.segments.last_mut() {
        summary.end = lsn;
    }

    if next_base == Some(lsn) {
        return Ok(None);
    }
    if later.iter().any(|it| !it.is_early) {
        // That one was begun only after all of this one was durable.
        return Ok(damage(lsn, "a record that the next segment vouches for is not whole".into()));
    }
    let beyond = window.find_beyond(lsn)?;
    let mut all = beyond;
    for segment in later {
        let more = segment.window().find_beyond(lsn)?;
        all = Beyond { voucher: all.voucher.or(more.voucher), end: all.end.max(more.end) };
    }
    if let Some(voucher) = all.voucher {
        return Ok(damage(
            lsn,
            format!("a record is not whole, and one at position {voucher} says it was synced"),
        ));
    }
    // A crash does not shorten a file. The missing part may have contained records, and nothing
    // else would show their loss.
    if segment.file_bytes < segment.made_bytes {
        let (left, made) = (segment.file_bytes, segment.made_bytes);
        return Ok(damage(lsn, format!("the file was cut: {left} of {made} bytes are left")));
    }
    recovered.torn_segments = later.iter().map(|it| it.path.clone()).collect();
    recovered.torn_bytes = all.end.0 - lsn.0;
    recovered.end.remains_end = if beyond.end > lsn { offset_of(beyond.end) as u64 } else { 0 };
    Ok(None)
}
