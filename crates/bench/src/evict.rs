//! Prevents the page cache from answering the reads of a cold cell.
//!
//! Stores that read with system calls have their own cache, within their memory budget; pages that
//! the kernel caches in addition would make cold reads look warm. So the files of the store are
//! dropped from the page cache regularly:
//!
//! ```text
//!   tick         tick         tick        every 10 ms: at 20 000 reads a second, 200 pages
//!     |--reads-----|--reads-----|-- -     come and go between two of them
//!   drop all     drop all     drop all
//! ```
//!
//! Engines that map their file have no other cache than these pages, and may keep as many as their
//! memory budget: if more are resident, an eighth of the file is dropped, another one each time.
//!
//! # Not here
//! Limiting the memory of the whole process, which needs special permissions.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

use crate::store::Result;
use crate::usage::resident_file_bytes;

/// Ticks between two listings of the files: stores that only read open few new ones.
const TICKS_PER_LISTING: u32 = 50;

/// Number of parts in which a mapped file is dropped.
const PARTS: u64 = 8;

/// Keeps the files of one directory out of the page cache.
pub(crate) struct Evictor {
    dir: PathBuf,
    files: Vec<File>,
    mapped_bytes_max: u64,
    /// Resident size of mapped files before the store was opened: the program itself.
    resident_before: u64,
    ticks: u32,
    next_part: u64,
}

impl Evictor {
    /// Begins by dropping everything from the cache. `mapped_bytes_max` is the part of a mapped
    /// file that may stay.
    pub(crate) fn new(dir: &Path, mapped_bytes_max: usize) -> Result<Evictor> {
        let mut evictor = Evictor {
            dir: dir.to_path_buf(),
            files: Vec::new(),
            mapped_bytes_max: mapped_bytes_max as u64,
            resident_before: resident_file_bytes().unwrap_or(0),
            ticks: 0,
            next_part: 0,
        };
        evictor.list()?;
        // A dirty page cannot be dropped.
        evictor.files.iter().try_for_each(File::sync_all)?;
        evictor.drop_pages();
        Ok(evictor)
    }

    /// Drops the pages cached since the last time.
    pub(crate) fn tick(&mut self) -> Result<()> {
        self.ticks += 1;
        if self.ticks.is_multiple_of(TICKS_PER_LISTING) {
            self.list()?;
        }
        let resident = resident_file_bytes().unwrap_or(0).saturating_sub(self.resident_before);
        if resident > self.mapped_bytes_max {
            unmap_part(&self.dir, self.next_part)?;
            self.next_part = (self.next_part + 1) % PARTS;
        }
        self.drop_pages();
        Ok(())
    }

    /// Drops pages that are not mapped; mapped pages stay.
    fn drop_pages(&self) {
        for file in &self.files {
            // If the kernel ignores the advice, cold reads are warm; the figures for the disk's
            // reads show that.
            let _ = posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
        }
    }

    fn list(&mut self) -> Result<()> {
        self.files.clear();
        open_all(&self.dir, &mut self.files)
    }
}

fn open_all(dir: &Path, files: &mut Vec<File>) -> Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let Ok(metadata) = entry.metadata() else { continue };
        if metadata.is_dir() {
            open_all(&entry.path(), files)?;
        } else if metadata.is_file() {
            // It may have been deleted since.
            files.extend(File::open(entry.path()));
        }
    }
    Ok(())
}

/// Removes one part of each mapped file below a directory from this process's page tables, so that
/// the page cache may drop it.
#[expect(unsafe_code, reason = "pages of a mapping can only be given back by address")]
fn unmap_part(dir: &Path, part: u64) -> Result<()> {
    for Mapping { path, start, end } in shared_mappings(dir)? {
        // A mapping may be far longer than the file's data, which begins at its start.
        let Ok(metadata) = fs::metadata(path) else { continue };
        let part_bytes = (metadata.blocks() * 512 / PARTS).next_multiple_of(PAGE_BYTES);
        let from = (start + part * part_bytes).min(end);
        let until = (from + part_bytes).min(end);
        // SAFETY: the range lies in a shared mapping of a file, where this advice loses nothing:
        // the pages stay in the page cache, changed ones too, and come back when they are touched.
        // Mapping stores, which are the only ones with such a mapping, keep it until they close,
        // and they close after the last tick.
        let _ = unsafe {
            nix::libc::madvise(
                from as *mut nix::libc::c_void,
                (until - from) as usize,
                nix::libc::MADV_DONTNEED,
            )
        };
    }
    Ok(())
}

/// The page size of all machines used so far; with larger pages the advice would fail without harm.
const PAGE_BYTES: u64 = 4096;

/// Shorter mappings hold no data worth evicting.
const DATA_MAPPING_BYTES_MIN: u64 = 1 << 20;

/// A file in this process's memory, shared with the page cache.
struct Mapping {
    path: PathBuf,
    start: u64,
    end: u64,
}

/// Returns the mappings of data files below a directory: mappings from the file's start on, except
/// short ones, which are locks and indexes.
fn shared_mappings(dir: &Path) -> Result<Vec<Mapping>> {
    let dir = fs::canonicalize(dir)?;
    let maps = fs::read_to_string("/proc/self/maps")?;
    // proc(5): address, permissions, offset, device, inode, path.
    let mappings = maps.lines().filter_map(|line| {
        let fields: Vec<&str> = line.splitn(6, ' ').collect();
        let [address, permissions, offset, _, _, path] = fields.as_slice() else { return None };
        let (start, end) = address.split_once('-')?;
        let start = u64::from_str_radix(start, 16).ok()?;
        let end = u64::from_str_radix(end, 16).ok()?;
        let is_data = permissions.ends_with('s')
            && offset.chars().all(|digit| digit == '0')
            && end - start >= DATA_MAPPING_BYTES_MIN;
        let path = PathBuf::from(path.trim_start());
        (is_data && path.starts_with(&dir)).then_some(Mapping { path, start, end })
    });
    Ok(mappings.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_a_directory_are_evicted_and_stay_readable() {
        let dir = std::env::temp_dir().join(format!("holm-bench-evict-{}", std::process::id()));
        fs::create_dir_all(dir.join("below")).unwrap();
        fs::write(dir.join("below/file"), vec![7; 100_000]).unwrap();
        let mut evictor = Evictor::new(&dir, 1 << 20).unwrap();
        assert_eq!(evictor.files.len(), 1);
        for _ in 0..TICKS_PER_LISTING {
            evictor.tick().unwrap();
        }
        let read = fs::read(dir.join("below/file"));
        fs::remove_dir_all(&dir).unwrap();
        assert_eq!(read.unwrap(), vec![7; 100_000]);
    }
}
