//! One file of the log: its name, its header, and how it is prepared and reused.
//!
//! ```text
//!  0            8      12     16       24       32                48       56
//!  +------------+------+------+--------+--------+-----------------+--------+---- - -
//!  | "holm wal" | crc  | form | number | base   | database id     | length | zeros to 4096
//!  +------------+------+------+--------+--------+-----------------+--------+---- - -
//! ```
//!
//! `crc` is the CRC-32C of bytes 12 to 56, `form` the format version of the log, `base` the
//! position in the stream of the first byte after the header, `length` that of the whole file in
//! bytes: it was durable before the header was written, so a shorter file has been cut. The header
//! is written together with the first records, so a segment that was prepared and not used has
//! none: its first block has zeros, or the header of the segment that the file was before. The
//! header fits one sector, so it is written completely or not at all.
//!
//! A header is written once all earlier segments are durable. If a cached log writes it sooner, it
//! has "unsynced" in bytes 56 to 64. A program that does not know this reads such a log, too, but
//! takes what a loss of power has torn for damage. Any other header gets "in cache" there before
//! records behind it are written without a sync. Either mark tells a repair that a hole in the
//! segment need not be damage.

use std::io;
use std::path::{Path, PathBuf};

use base::checksum;
use base::codec::{Reader, Truncated};
use env::{AlignedBuffer, Disk, File, OpenMode, WRITE_ALIGN};

use super::Lsn;
use crate::sync::{AtomicBool, Ordering};
use crate::{Error, Result};

/// Bytes before the first record: one aligned write.
pub(super) const SEGMENT_HEADER_BYTES: u64 = WRITE_ALIGN as u64;

const MAGIC: &[u8; 8] = b"holm wal";
const FORMAT: u32 = 1;
const FIELDS_END: usize = 56;
const EARLY: &[u8; 8] = b"unsynced";
const CACHED: &[u8; 8] = b"in cache";

/// Zeros are written in pieces of this size, in bytes: large enough for the disk's full speed.
const ZERO_CHUNK_BYTES: usize = 256 << 10;

/// Zeros that are synced at once beside commits, in bytes: 17 ms of a disk that takes 125 MB/s. A
/// whole segment would take half a second there, at all replicas at the same time.
const ZERO_STEP_BYTES: u64 = 2 << 20;

/// Returns the file name of a segment.
pub fn segment_name(number: u64) -> String {
    format!("{number:010}.wal")
}

/// Returns the number in a segment's file name; `None` if it is not one.
pub fn segment_number(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".wal")?;
    let number = digits.parse().ok()?;
    (segment_name(number) == name).then_some(number)
}

/// An open segment file.
pub(super) struct Segment {
    pub(super) number: u64,
    pub(super) path: PathBuf,
    pub(super) file: Box<dyn File>,
    /// The length of the file in bytes.
    pub(super) file_bytes: u64,
    /// True once the header is known to have one of the marks of a cached log.
    is_marked: AtomicBool,
}

/// The state of a segment according to its first block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HeaderState {
    /// The segment holds the stream from `base` on; its file was created with `file_bytes` bytes.
    /// If it was begun early, those before it may not be durable. A cached one may have holes.
    Used { base: Lsn, file_bytes: u64, is_early: bool, is_cached: bool },
    /// The segment was prepared and never used.
    Unused,
}

impl Segment {
    /// Creates a segment file full of zeros.
    ///
    /// # Durability
    /// The file, its length and its name survive a crash once this returns.
    pub(super) fn create(
        disk: &dyn Disk,
        folder: &Path,
        number: u64,
        bytes: u64,
    ) -> Result<Segment> {
        Segment::create_beside(disk, folder, number, bytes, |_| false)
    }

    /// The same beside commits, which wait while the disk takes zeros. So those are synced in
    /// steps, whenever `has_time` returns true for the bytes that are written so far.
    pub(super) fn create_beside(
        disk: &dyn Disk,
        folder: &Path,
        number: u64,
        bytes: u64,
        has_time: impl Fn(u64) -> bool,
    ) -> Result<Segment> {
        let path = folder.join(segment_name(number));
        // Half a segment is useless, and on a full disk its space is needed.
        create_zeroed(disk, &path, bytes, has_time).inspect_err(|_| _ = disk.remove(&path))?;
        disk.sync_dir(folder).map_err(Error::io(folder, "sync"))?;
        Segment::open(disk, folder, number)
    }

    /// Renames an old segment file to become this segment, durably.
    pub(super) fn reuse(
        disk: &dyn Disk,
        folder: &Path,
        number: u64,
        old: &Path,
    ) -> Result<Segment> {
        disk.rename(old, &folder.join(segment_name(number))).map_err(Error::io(old, "rename"))?;
        disk.sync_dir(folder).map_err(Error::io(folder, "sync"))?;
        Segment::open(disk, folder, number)
    }

    /// Opens a segment file for durable writes.
    pub(super) fn open(disk: &dyn Disk, folder: &Path, number: u64) -> Result<Segment> {
        let path = folder.join(segment_name(number));
        let file = disk.open(&path, OpenMode::WriteDurable).map_err(Error::io(&path, "open"))?;
        let file_bytes = file.len().map_err(Error::io(&path, "read the length of"))?;
        Ok(Segment { number, path, file, file_bytes, is_marked: AtomicBool::new(false) })
    }

    /// Notes in the header, which is written, that records behind it may be only in the cache.
    ///
    /// # Durability
    /// The mark survives a crash once this returns.
    pub(super) fn mark_cached(&self) -> Result<()> {
        if self.is_marked.load(Ordering::Relaxed) {
            return Ok(());
        }
        let mut header = [0; FIELDS_END + CACHED.len()];
        self.file.read_at(&mut header, 0).map_err(Error::io(&self.path, "read"))?;
        if !is_marked(&header) {
            let mut block = AlignedBuffer::with_capacity(WRITE_ALIGN);
            block.extend_from_slice(&header[..FIELDS_END]);
            block.extend_from_slice(CACHED);
            block.pad_to(WRITE_ALIGN);
            self.file.write_durable(&block, 0).map_err(Error::io(&self.path, "write"))?;
        }
        self.is_marked.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Returns the bytes of the stream that fit into the file.
    pub(super) fn capacity(&self) -> u64 {
        self.file_bytes.saturating_sub(SEGMENT_HEADER_BYTES)
    }
}

fn create_zeroed(
    disk: &dyn Disk,
    path: &Path,
    file_bytes: u64,
    has_time: impl Fn(u64) -> bool,
) -> Result<()> {
    // A file of this name is left from a failed preparation, because segments in use have lower
    // numbers.
    if disk.exists(path).map_err(Error::io(path, "look for"))? {
        disk.remove(path).map_err(Error::io(path, "remove"))?;
    }
    let file = disk.open(path, OpenMode::CreateNew).map_err(Error::io(path, "create"))?;
    let zeros = vec![0; ZERO_CHUNK_BYTES.min(file_bytes as usize)];
    let mut offset = 0_u64;
    while offset < file_bytes {
        if offset > 0 && offset.is_multiple_of(ZERO_STEP_BYTES) && has_time(offset) {
            file.sync().map_err(Error::io(path, "sync"))?;
        }
        let len = zeros.len().min((file_bytes - offset) as usize);
        file.write_at(&zeros[..len], offset).map_err(Error::io(path, "extend"))?;
        offset += len as u64;
    }
    file.sync().map_err(Error::io(path, "sync"))
}

/// Returns a segment's header block.
pub(super) fn encode_segment_header(
    number: u64,
    base: Lsn,
    database_id: [u8; 16],
    file_bytes: u64,
) -> Vec<u8> {
    let mut block = Vec::with_capacity(WRITE_ALIGN);
    block.extend_from_slice(MAGIC);
    block.extend_from_slice(&[0; 4]);
    block.extend_from_slice(&FORMAT.to_le_bytes());
    block.extend_from_slice(&number.to_le_bytes());
    block.extend_from_slice(&base.0.to_le_bytes());
    block.extend_from_slice(&database_id);
    block.extend_from_slice(&file_bytes.to_le_bytes());
    let crc = checksum::of(&[&block[12..FIELDS_END]]);
    block[8..12].copy_from_slice(&crc.to_le_bytes());
    block.resize(WRITE_ALIGN, 0);
    block
}

/// Notes in a header block that earlier segments may not be durable.
pub(super) fn mark_early(block: &mut [u8]) {
    block[FIELDS_END..][..EARLY.len()].copy_from_slice(EARLY);
}

fn is_marked(header: &[u8]) -> bool {
    header[FIELDS_END..] == *EARLY || header[FIELDS_END..] == *CACHED
}

/// Reads the header of the segment called `number`.
///
/// # Errors
/// `Damaged` if it is neither this segment's, nor an earlier one's, nor zeros; or if it belongs to
/// another database or a newer format.
pub(super) fn read_segment_header(
    file: &dyn File,
    path: &Path,
    number: u64,
    database_id: [u8; 16],
) -> Result<HeaderState> {
    let mut bytes = [0; FIELDS_END + EARLY.len()];
    let read = file.read_at(&mut bytes, 0).map_err(Error::io(path, "read"))?;
    if bytes[..FIELDS_END].iter().all(|&byte| byte == 0) {
        return Ok(HeaderState::Unused);
    }
    decode_segment_header(&bytes[..read], number, database_id)
        .map_err(|what| Error::damaged(path, 0, what))
}

fn decode_segment_header(
    bytes: &[u8],
    number: u64,
    database_id: [u8; 16],
) -> std::result::Result<HeaderState, String> {
    let fields = |bytes| -> std::result::Result<_, Truncated> {
        let mut reader = Reader::new(bytes);
        let magic = reader.take(8)?;
        let (crc, form, found, base) = (reader.u32()?, reader.u32()?, reader.u64()?, reader.u64()?);
        Ok((magic, crc, form, found, base, reader.take(16)?, reader.u64()?))
    };
    let (magic, crc, form, found, base, id, file_bytes) =
        fields(bytes).map_err(|_| "the segment's header is cut short".to_string())?;
    if magic != MAGIC || crc != checksum::of(&[&bytes[12..FIELDS_END]]) {
        return Err("the segment's header has a bad checksum".into());
    }
    if form != FORMAT {
        return Err(format!("the log has format {form}, this program reads {FORMAT}"));
    }
    if id != database_id {
        return Err("the segment belongs to another database".into());
    }
    let is_early = bytes[FIELDS_END..] == *EARLY;
    match found.cmp(&number) {
        std::cmp::Ordering::Equal => Ok(HeaderState::Used {
            base: Lsn(base),
            file_bytes,
            is_early,
            is_cached: is_marked(bytes),
        }),
        // The file was segment `found`, was renamed to become this one, and has not been used
        // since.
        std::cmp::Ordering::Less => Ok(HeaderState::Unused),
        std::cmp::Ordering::Greater => Err(format!("the header is that of segment {found}")),
    }
}

/// Returns the position where a segment begins, if its header is valid, whatever database it
/// belongs to.
pub(super) fn sound_base(file: &dyn File, number: u64) -> io::Result<Option<Lsn>> {
    let mut bytes = [0; FIELDS_END];
    let read = file.read_at(&mut bytes, 0)?;
    let id = bytes[32..48].try_into().unwrap_or_default();
    match decode_segment_header(&bytes[..read], number, id) {
        Ok(HeaderState::Used { base, .. }) => Ok(Some(base)),
        _ => Ok(None),
    }
}

/// Returns the segment numbers in a folder, ascending.
pub(super) fn list_segments(disk: &dyn Disk, folder: &Path) -> Result<Vec<u64>> {
    let names = match disk.list(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        names => names.map_err(Error::io(folder, "list"))?,
    };
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| segment_number(name)).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// Returns the numbers and lengths of the segment files in a folder, ascending.
pub(crate) fn list_segment_files(disk: &dyn Disk, folder: &Path) -> Result<Vec<(u64, u64)>> {
    let length = |number| {
        let path = folder.join(segment_name(number));
        let file = disk.open(&path, OpenMode::Read).map_err(Error::io(&path, "open"))?;
        Ok((number, file.len().map_err(Error::io(&path, "read the length of"))?))
    };
    list_segments(disk, folder)?.into_iter().map(length).collect()
}

/// Begins a new log with segment `number`, which holds the stream from `base` on.
///
/// # Durability
/// The segment and its header survive a crash once this returns.
pub(crate) fn begin_at(
    disk: &dyn Disk,
    folder: &Path,
    database_id: [u8; 16],
    number: u64,
    base: Lsn,
) -> Result<()> {
    /// The same as the first segment of a new database, in bytes.
    const FILE_BYTES: u64 = 1 << 20;
    let segment = Segment::create(disk, folder, number, FILE_BYTES)?;
    let header = encode_segment_header(number, base, database_id, FILE_BYTES);
    segment.file.write_at(&header, 0).map_err(Error::io(&segment.path, "write"))?;
    segment.file.sync().map_err(Error::io(&segment.path, "sync"))
}
