//! Finding where replay can begin, for a repair that has no manifest to say so.

use std::ops::Range;
use std::path::Path;

use base::Timestamp;
use env::{Disk, OpenMode};

use super::Recovered;
use super::files::{Used, list_used};
use crate::wal::segment::{list_segments, segment_name, sound_base};
use crate::wal::{Lsn, RecordKind, record};
use crate::{Error, Result};

/// Returns the position where the newest contiguous sequence of segments begins; zero if there is
/// none. Used when the manifest is lost: segments before a gap must have been released.
pub(crate) fn oldest_position(disk: &dyn Disk, folder: &Path) -> Result<Lsn> {
    let mut oldest = Lsn(0);
    let mut follows = None;
    for number in list_segments(disk, folder)? {
        let path = folder.join(segment_name(number));
        let file = disk.open(&path, OpenMode::Read).map_err(Error::io(&path, "open"))?;
        if let Some(base) = sound_base(&*file, number).map_err(Error::io(&path, "read"))? {
            if follows != Some(number) {
                oldest = base;
            }
            follows = Some(number + 1);
        }
    }
    Ok(oldest)
}

/// Returns the position up to which the files of the segments reach; zero if there is none.
pub(crate) fn reach(disk: &dyn Disk, folder: &Path, id: [u8; 16]) -> Result<Lsn> {
    let (used, _) = list_used(disk, folder, id, None, &mut Recovered::default())?;
    Ok(used.iter().map(Used::reach).max().unwrap_or(Lsn(0)))
}

/// Returns the damage of the segments before a position whose headers cannot be read. Only a
/// manifest could tell whether they were released.
pub(crate) fn unreadable_before(
    disk: &dyn Disk,
    folder: &Path,
    id: [u8; 16],
    start: Lsn,
) -> Result<Vec<Error>> {
    let (used, damaged) = list_used(disk, folder, id, None, &mut Recovered::default())?;
    let first = used.iter().rfind(|segment| segment.base <= start).map_or(0, |it| it.number);
    let before = damaged.into_iter().filter(|(number, _)| *number < first);
    Ok(before.map(|(_, damage)| damage.into_error()).collect())
}

/// Returns where to begin instead of the oldest position if the log was cached, and has holes where
/// tables have its records: at the first of those that lead without a gap to the last durable one.
pub(crate) fn behind_holes(
    disk: &dyn Disk,
    folder: &Path,
    id: [u8; 16],
    oldest: Lsn,
) -> Result<Lsn> {
    let (mut used, _) = list_used(disk, folder, id, None, &mut Recovered::default())?;
    used.retain(|segment| segment.base >= oldest);
    if !used.iter().any(|segment| segment.is_cached) {
        return Ok(oldest);
    }
    let (stretches, durable) = stretches(&used, oldest)?;
    let last = stretches.iter().find(|it| it.span.start <= durable && durable <= it.span.end);
    Ok(last.map_or(durable, |last| last.span.start))
}

/// Returns where the log goes on behind damage that is older than the tables, from `start` on.
/// Damage counts as older if the next commit is at or below `in_tables`.
pub(crate) fn behind_flushed_damage(
    disk: &dyn Disk,
    folder: &Path,
    id: [u8; 16],
    start: Lsn,
    in_tables: Timestamp,
) -> Result<Vec<Lsn>> {
    let (used, _) = list_used(disk, folder, id, None, &mut Recovered::default())?;
    let first = used.iter().rposition(|segment| segment.base <= start).unwrap_or(0);
    let (stretches, _) = stretches(&used[first..], start)?;
    let flushed = stretches.iter().filter(|it| it.first_ts.is_some_and(|ts| ts <= in_tables));
    Ok(flushed.map(|it| it.span.start).filter(|lsn| *lsn > start).collect())
}

/// Whole records without a gap between them.
struct Stretch {
    span: Range<Lsn>,
    /// The timestamp of its first commit.
    first_ts: Option<Timestamp>,
}

/// Returns the stretches of some segments, and up to where their records say that the log was
/// durable; at least `durable`.
fn stretches(used: &[Used], mut durable: Lsn) -> Result<(Vec<Stretch>, Lsn)> {
    let mut stretches = Vec::<Stretch>::new();
    for segment in used {
        let (mut window, mut lsn) = (segment.window(), segment.base);
        while let Some((found, _)) = window.find_header(lsn)? {
            lsn = found;
            let Some((record, taken)) = window.record_at(lsn)? else {
                lsn.0 += record::ALIGN;
                continue;
            };
            durable = durable.max(record.synced);
            let before = stretches.pop_if(|last| last.span.end == lsn);
            let (start, first_ts) = before.map_or((lsn, None), |it| (it.span.start, it.first_ts));
            let ts = (record.kind == RecordKind::Entry).then_some(record.timestamp);
            lsn.0 += taken;
            stretches.push(Stretch { span: start..lsn, first_ts: first_ts.or(ts) });
        }
    }
    Ok((stretches, durable))
}
