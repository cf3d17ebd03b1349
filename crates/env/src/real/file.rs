//! An open file of the real disk.
//!
//! # Two descriptors for durable writes
//! `pwrite` with `O_DIRECT | O_DSYNC` over space that was written before is one device write with
//! "force unit access" and no journal commit, whereas `pwrite` and `fdatasync` are a write and a
//! flush of the whole device cache: 11,200 a second by one thread, and 10,000. Reads use the
//! buffered descriptor: the kernel drops the cached pages of a range that is written directly. Some
//! file systems reject direct writes, at open or at the first write; then `pwrite` and `fdatasync`
//! are used instead.
//!
//! # Invariants
//! * A failed sync is never retried: the kernel may have dropped the pages it could not write and
//!   report success next time (PostgreSQL's "fsyncgate", 2018).
//! * A direct write falls back to the buffered descriptor only after `EINVAL`, which the kernel
//!   returns before anything is written.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::UNIX_EPOCH;

use rustix::fs::OFlags;

use super::Place;
use crate::disk::{AlignedBuffer, File, FileIdentity, OpenMode, WRITE_ALIGN};
use crate::file_size;
use crate::mapped::Mapping;

/// A hint to the system about later reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Advice {
    /// Small reads at random positions.
    Random,
    /// Reads of these bytes soon.
    Soon,
}

/// Gives the system a hint about later reads. Errors are ignored, because reads work either way.
#[cfg(target_os = "linux")]
fn advise(file: &fs::File, offset: u64, len: u64, advice: Advice) {
    let advice = match advice {
        Advice::Random => rustix::fs::Advice::Random,
        Advice::Soon => rustix::fs::Advice::WillNeed,
    };
    let _ = rustix::fs::fadvise(file, offset, std::num::NonZeroU64::new(len), advice);
}

#[cfg(not(target_os = "linux"))]
fn advise(_file: &fs::File, _offset: u64, _len: u64, _advice: Advice) {}

pub(super) struct RealFile {
    buffered: fs::File,
    /// Only for [`OpenMode::ReadRandom`] on a [`MappingDisk`].
    mapping: Option<Mapping>,
    /// Only for [`OpenMode::WriteDurable`], and only if the file system supports direct writes.
    direct: Option<DirectFile>,
    /// Held from a durable write that is not direct to its sync. The system reports a failure once
    /// for each descriptor, so the sync of another thread could take it.
    syncing: Mutex<()>,
}

impl RealFile {
    /// Opens a file. With `maps`, one for random reads is also mapped into memory.
    pub(super) fn open(place: Place<'_>, mode: OpenMode, maps: bool) -> io::Result<RealFile> {
        let flags = match mode {
            OpenMode::Read | OpenMode::ReadRandom => OFlags::RDONLY,
            OpenMode::Write | OpenMode::WriteDurable => OFlags::RDWR,
            OpenMode::CreateNew => OFlags::RDWR | OFlags::CREATE | OFlags::EXCL,
        };
        let buffered = place.open_with(flags)?;
        let direct = match mode {
            OpenMode::WriteDurable => DirectFile::open(place)?,
            OpenMode::Read | OpenMode::ReadRandom | OpenMode::Write | OpenMode::CreateNew => None,
        };
        if mode == OpenMode::ReadRandom {
            advise(&buffered, 0, 0, Advice::Random);
        }
        let is_mapped = maps && mode == OpenMode::ReadRandom;
        let mapping = is_mapped.then(|| Mapping::of(&buffered)).flatten();
        Ok(RealFile { buffered, mapping, direct, syncing: Mutex::default() })
    }
}

impl File for RealFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        // A mapping does not tell whether a read will wait for the disk.
        let mapping = self.mapping.as_ref().filter(|_| crate::waiting::may_wait());
        if mapping.is_some_and(|mapping| mapping.copy_to(buf, offset)) {
            return Ok(buf.len());
        }
        let mut read = 0;
        while read < buf.len() {
            match crate::waiting::read_at(&self.buffered, &mut buf[read..], offset + read as u64) {
                Ok(0) => break,
                Ok(bytes) => read += bytes,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(read)
    }

    fn will_read(&self, offset: u64, len: u64) {
        advise(&self.buffered, offset, len, Advice::Soon);
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        file_size::check(offset + bytes.len() as u64)?;
        // Continues after short and interrupted writes by itself.
        self.buffered.write_all_at(bytes, offset)
    }

    #[cfg(target_os = "linux")]
    #[expect(unsafe_code, reason = "neither the standard library nor rustix has this call")]
    fn will_sync(&self, offset: u64, len: u64) {
        // The last page is written to again, which would have to wait for the disk.
        let end = (offset + len) / WRITE_ALIGN as u64 * WRITE_ALIGN as u64;
        let Some(len @ 1..) = end.checked_sub(offset) else { return };
        let file = std::os::fd::AsRawFd::as_raw_fd(&self.buffered);
        // SAFETY: the descriptor is open, and the call touches no memory of the process.
        unsafe { libc::sync_file_range(file, offset as _, len as _, libc::SYNC_FILE_RANGE_WRITE) };
    }

    fn sync(&self) -> io::Result<()> {
        self.buffered.sync_data()
    }

    fn write_durable(&self, buffer: &AlignedBuffer, offset: u64) -> io::Result<()> {
        buffer.assert_aligned_at(offset);
        file_size::check(offset + buffer.as_slice().len() as u64)?;
        if let Some(direct) = &self.direct
            && direct.write_all_at(buffer.as_slice(), offset)? == DirectWrite::Durable
        {
            return Ok(());
        }
        let _syncing = self.syncing.lock().unwrap_or_else(PoisonError::into_inner);
        self.write_at(buffer.as_slice(), offset)?;
        self.sync()
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.buffered.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        file_size::check(len)?;
        self.buffered.set_len(len)
    }

    fn identity(&self) -> io::Result<Option<FileIdentity>> {
        let found = self.buffered.metadata()?;
        // Not every file system stores the creation time. An inode number alone may be reused by a
        // file that is created after this one was removed.
        let born = found.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let born_ns = born.map_or(0, |born| born.as_nanos() as u64);
        Ok(Some(FileIdentity { inode: found.ino(), born_ns }))
    }

    fn is_foreign(&self) -> bool {
        self.buffered.metadata().is_ok_and(|it| it.uid() != rustix::process::geteuid().as_raw())
    }
}

/// A descriptor whose writes bypass the page cache and return when they are durable.
#[cfg_attr(
    not(target_os = "linux"),
    allow(dead_code, reason = "opened on Linux only; the code that asks for it is one for all")
)]
struct DirectFile {
    file: fs::File,
    /// Set by the first write that the file system rejects; direct writes are not tried again.
    is_refused: AtomicBool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DirectWrite {
    Durable,
    /// Nothing was written.
    Refused,
}

impl DirectFile {
    /// Opens the second descriptor; `None` if the file system does not support direct writes.
    #[cfg(target_os = "linux")]
    fn open(place: Place<'_>) -> io::Result<Option<DirectFile>> {
        match place.open_with(OFlags::WRONLY | OFlags::DIRECT | OFlags::DSYNC) {
            Ok(file) => Ok(Some(DirectFile { file, is_refused: AtomicBool::new(false) })),
            Err(error) if is_refusal(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Other systems have other flags with other meanings; `fdatasync` works everywhere.
    #[cfg(not(target_os = "linux"))]
    fn open(_place: Place<'_>) -> io::Result<Option<DirectFile>> {
        Ok(None)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<DirectWrite> {
        if self.is_refused.load(Ordering::Relaxed) {
            return Ok(DirectWrite::Refused);
        }
        let mut written = 0;
        while written < bytes.len() {
            match self.file.write_at(&bytes[written..], offset + written as u64) {
                // A short write may end inside a block. The next write must be aligned, so that
                // block is written again. Less than a block is no progress.
                Ok(count) if count < WRITE_ALIGN => return Err(ErrorKind::WriteZero.into()),
                Ok(count) => written += count - count % WRITE_ALIGN,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if written == 0 && is_refusal(&error) => {
                    self.is_refused.store(true, Ordering::Relaxed);
                    return Ok(DirectWrite::Refused);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(DirectWrite::Durable)
    }
}

/// Returns true for the errors of file systems that do not support direct I/O.
fn is_refusal(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported)
}

#[cfg(test)]
mod tests {
    use std::fs::OpenOptions;

    use super::*;
    use crate::tests::TempFolder;

    fn write_durable_and_read(file: &RealFile, byte: u8) {
        let mut buffer = AlignedBuffer::default();
        buffer.extend_from_slice(&[byte; 2 * WRITE_ALIGN]);
        file.write_durable(&buffer, WRITE_ALIGN as u64).unwrap();
        assert_eq!(file.read_all().unwrap()[WRITE_ALIGN..], [byte; 2 * WRITE_ALIGN]);
    }

    #[test]
    fn a_file_system_that_refuses_direct_writes_gets_the_others() {
        let folder = TempFolder::new();
        let path = folder.path.join("a");
        let mut options = OpenOptions::new();
        let buffered = options.read(true).write(true).create_new(true).open(&path).unwrap();
        let mut file =
            RealFile { buffered, mapping: None, direct: None, syncing: Mutex::default() };
        write_durable_and_read(&file, 1);
        let direct =
            DirectFile { file: fs::File::open(&path).unwrap(), is_refused: AtomicBool::new(true) };
        file.direct = Some(direct);
        write_durable_and_read(&file, 2);
    }

    #[test]
    fn a_direct_write_that_fails_is_not_tried_another_way() {
        let folder = TempFolder::new();
        let path = folder.path.join("a");
        let buffered = fs::File::create_new(&path).unwrap();
        // Opened for reading, so each write to it fails, but not because it is direct.
        let direct =
            DirectFile { file: fs::File::open(&path).unwrap(), is_refused: AtomicBool::new(false) };
        let file =
            RealFile { buffered, mapping: None, direct: Some(direct), syncing: Mutex::default() };
        let mut buffer = AlignedBuffer::default();
        buffer.pad_to(WRITE_ALIGN);
        assert!(file.write_durable(&buffer, 0).is_err());
        assert_eq!(file.len().unwrap(), 0);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_refused_direct_write_is_remembered() {
        let folder = TempFolder::new();
        let path = folder.path.join("a");
        fs::write(&path, b"").unwrap();
        let Some(direct) = DirectFile::open(Place::of(&path, &[])).unwrap() else { return };
        let mut buffer = AlignedBuffer::default();
        buffer.pad_to(2 * WRITE_ALIGN);
        // Most file systems reject memory at an odd address; some accept it.
        let unaligned = &buffer.as_slice()[1..=WRITE_ALIGN];
        let outcome = direct.write_all_at(unaligned, 0).unwrap();
        assert_eq!(direct.is_refused.load(Ordering::Relaxed), outcome == DirectWrite::Refused);
        assert_eq!(direct.write_all_at(buffer.as_slice(), 0).unwrap(), outcome);
    }
}
