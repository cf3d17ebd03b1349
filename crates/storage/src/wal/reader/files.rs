//! Which files make up the log, by their headers.
//!
//! Files below the segment with the start are not needed, whatever is in them. From there on, the
//! first segment that is missing or has a damaged header ends the log like a damaged record.
//!
//! A spare segment keeps its header. So the newest one that begins below the start need not be the
//! one with the start: that may be lost.

use std::path::{Path, PathBuf};

use env::{Disk, File, OpenMode};

use super::window::Window;
use super::{DamagedSpan, Part, Recovered};
use crate::wal::segment::{
    HeaderState, SEGMENT_HEADER_BYTES, list_segments, read_segment_header, segment_name,
};
use crate::wal::{Lsn, RecordKind, record};
use crate::{Error, Result};

/// A segment in use, before its records are read.
pub(super) struct Used {
    pub(super) number: u64,
    pub(super) base: Lsn,
    pub(super) path: PathBuf,
    pub(super) file: Box<dyn File>,
    pub(super) file_bytes: u64,
    /// The length of the file when the segment was begun, in bytes.
    pub(super) made_bytes: u64,
    /// True if it was begun before those before it were durable.
    pub(super) is_early: bool,
    /// True if some of its records went to the system's cache without a sync.
    pub(super) is_cached: bool,
}

impl Used {
    pub(super) fn window(&self) -> Window<'_> {
        Window::new(&*self.file, &self.path, self.base, self.file_bytes)
    }

    /// Returns the position at the end of the file, or where that was before it was cut.
    pub(super) fn reach(&self) -> Lsn {
        let bytes = self.file_bytes.max(self.made_bytes).saturating_sub(SEGMENT_HEADER_BYTES);
        Lsn(self.base.0.saturating_add(bytes))
    }

    /// Returns true if the log has left this segment below a position. Reads all of it if no record
    /// is at that position.
    fn ends_below(&self, position: Lsn) -> Result<bool> {
        if position > self.reach() {
            return Ok(true);
        }
        let mut window = self.window();
        // Records may follow the one that names the next segment, if an opening began behind it. In
        // a cached log they may be lost, although tables have them.
        if self.is_cached || self.is_early || window.record_at(position)?.is_some() {
            return Ok(false);
        }
        let (mut end, mut is_left) = (self.base, false);
        while let Some((lsn, header)) = window.find_header(end)? {
            end = Lsn(lsn.0.saturating_add(record::record_bytes(header.payload_len)));
            is_left = header.kind == RecordKind::Next;
            if end >= position {
                return Ok(false);
            }
        }
        Ok(is_left)
    }
}

/// The number of a segment with a damaged header, and the damage.
type DamagedHeader = (u64, DamagedSpan);

/// Divides the files of the log into used ones, those with a damaged header, and prepared ones.
/// Those after the number `last` are left out.
pub(super) fn list_used(
    disk: &dyn Disk,
    folder: &Path,
    database_id: [u8; 16],
    last: Option<u64>,
    recovered: &mut Recovered,
) -> Result<(Vec<Used>, Vec<DamagedHeader>)> {
    let (mut used, mut damaged) = (Vec::new(), Vec::new());
    // The newest first: a writer may begin two meanwhile, and the first would seem to be missing.
    let numbers = list_segments(disk, folder)?.into_iter().rev();
    for number in numbers.filter(|number| last.is_none_or(|last| *number <= last)) {
        let path = folder.join(segment_name(number));
        let file = disk.open(&path, OpenMode::Read).map_err(Error::io(&path, "open"))?;
        let file_bytes = file.len().map_err(Error::io(&path, "read the length of"))?;
        match read_segment_header(&*file, &path, number, database_id) {
            Ok(HeaderState::Unused) => recovered.unused.push(number),
            Ok(HeaderState::Used { base, file_bytes: made_bytes, is_early, is_cached }) => used
                .push(Used {
                    number,
                    base,
                    path,
                    file,
                    file_bytes,
                    made_bytes,
                    is_early,
                    is_cached,
                }),
            Err(Error::Damaged { path, offset, what }) => {
                damaged.push((number, DamagedSpan { lsn: Lsn(0), path, offset, what }));
            }
            Err(error) => return Err(error),
        }
    }
    used.reverse();
    damaged.reverse();
    recovered.unused.reverse();
    Ok((used, damaged))
}

/// Removes from the list the first segment that cannot be read although it is needed, and all after
/// it. Returns what is wrong with it.
pub(super) fn cut_at_damage(
    used: &mut Vec<Used>,
    damaged: Vec<DamagedHeader>,
    folder: &Path,
    Part { start, last, .. }: Part,
    recovered: &mut Recovered,
) -> Result<Option<DamagedSpan>> {
    // Segments before this one end at or below the start.
    let mut first = used.iter().rposition(|segment| segment.base <= start);
    let first_number = first.map_or(0, |first| used[first].number);
    let (needed, unneeded): (Vec<_>, Vec<_>) =
        damaged.into_iter().partition(|(number, _)| *number > first_number);
    recovered.unused.extend(unneeded.into_iter().map(|(number, _)| number));
    let header = needed.into_iter().next().map(|(number, damage)| {
        used.retain(|segment| segment.number < number);
        damage
    });
    // With later segments, that is a gap. Beside a writer, the start may be in one left out.
    if let Some(newest) = first.filter(|first| first + 1 == used.len() && last.is_none())
        && used[newest].ends_below(start)?
    {
        first = None;
    }
    // The log may have been created, and the manifest not updated yet.
    let is_new = start == Lsn(0) && used.first().is_none_or(|first| first.number == 1);
    if first.is_none() && !is_new {
        let what = format!("the segment with position {start} is missing");
        let missing = DamagedSpan { lsn: Lsn(0), path: folder.to_path_buf(), offset: 0, what };
        let header = header.filter(|_| used.iter().all(|segment| segment.base <= start));
        used.clear();
        return Ok(Some(header.unwrap_or(missing)));
    }
    let from = first.unwrap_or(0);
    let Some((at, what)) = find_gap(&used[from..]) else { return Ok(header) };
    let path = used[from + at].path.clone();
    used.truncate(from + at);
    Ok(Some(DamagedSpan { lsn: Lsn(0), path, offset: 0, what }))
}

/// Returns the first segment that does not continue the one before it, and why.
fn find_gap(used: &[Used]) -> Option<(usize, String)> {
    used.windows(2).enumerate().find_map(|(at, pair)| {
        let [before, after] = pair else { return None };
        let what = if after.number != before.number + 1 {
            format!("segment {} is missing before it", after.number - 1)
        } else if after.base < before.base || after.base.0 - before.base.0 > before.file_bytes {
            format!("it does not follow segment {}", before.number)
        } else {
            return None;
        };
        Some((at + 1, what))
    })
}
