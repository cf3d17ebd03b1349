//! The traits of the disk.

use std::io;
use std::path::Path;
use std::sync::Arc;

/// Offsets, lengths and memory of a [`File::write_durable`] are multiples of this, in bytes. 4 KiB
/// is the page size and at least the block size of every disk that direct writes are made to.
/// Smaller writes would gain nothing: durable writes of 512 bytes, 4 KiB and 16 KiB take the same
/// time within 3 %.
pub const WRITE_ALIGN: usize = 4096;

/// The unit that a disk writes completely or not at all, in bytes. Torn writes tear between
/// sectors.
pub const SECTOR_BYTES: usize = 512;

/// How a file is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// Reading only; the file must exist.
    Read,
    /// Like `Read`, for small reads at random positions: on the real disk the system then reads
    /// only the requested bytes, without read-ahead. Before sequential reads, call
    /// [`File::will_read`].
    ReadRandom,
    /// Reading and writing; the file must exist.
    Write,
    /// Reading and writing; the file must not exist and is created.
    CreateNew,
    /// Like `Write`, and prepared for [`File::write_durable`]: on the real disk such writes bypass
    /// the page cache where the file system allows it.
    WriteDurable,
}

/// A folder tree on a disk. Names are durable once [`Disk::sync_dir`] of their folder returned.
pub trait Disk: Send + Sync + 'static {
    /// Opens a file.
    ///
    /// # Errors
    /// `NotFound` or `AlreadyExists`, depending on the mode; any other error of the system.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>>;

    /// Creates a folder and its parents; does nothing if it exists.
    ///
    /// # Durability
    /// The entries of all created folders are synced before this returns.
    ///
    /// # Errors
    /// Any error of the system.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Returns the names in a folder, sorted.
    ///
    /// # Errors
    /// `NotFound` if there is no such folder.
    fn list(&self, path: &Path) -> io::Result<Vec<String>>;

    /// Returns true if a file or folder with this name exists.
    ///
    /// # Errors
    /// Any error of the system, except that it does not exist.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// Renames a file atomically, replacing an existing file with the new name.
    ///
    /// # Errors
    /// `NotFound` if there is no file of the old name.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Gives a file a second name, on the same disk. Both names are equivalent: the file exists
    /// until the last one is removed.
    ///
    /// # Errors
    /// `NotFound` if the first name does not exist, `AlreadyExists` if the second one does;
    /// `CrossesDevices`, or any other error of the system, where hard links are not possible.
    fn hard_link(&self, existing: &Path, new: &Path) -> io::Result<()>;

    /// Removes a name of a file, and the file with its last name.
    ///
    /// # Errors
    /// `NotFound` if there is no such file.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Makes the names in a folder durable: creations, renames and removals.
    ///
    /// # Errors
    /// Any error of the system. It is then unknown which names are durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;

    /// Takes the exclusive lock of a file, which is created if necessary, and writes `owner` into
    /// it for people to read. The lock ends with the guard or the process.
    ///
    /// # Errors
    /// `WouldBlock` if another process, or this one, holds it.
    fn lock(&self, path: &Path, owner: &str) -> io::Result<Box<dyn LockGuard>>;

    /// Takes a shared lock of a file, which prevents exclusive locks by [`Disk::lock`]. Nothing is
    /// written.
    ///
    /// # Errors
    /// `NotFound` if there is no such file; `WouldBlock` if it is locked exclusively.
    fn lock_shared(&self, path: &Path) -> io::Result<Box<dyn LockGuard>>;

    /// Returns this disk with a fixed folder: paths that begin with `path` lead into the folder
    /// that is there now, even if it is moved or replaced later, or the program changes its working
    /// directory. `None` where paths cannot change their meaning.
    ///
    /// # Errors
    /// `NotFound` if there is no such folder.
    fn hold_folder(&self, path: &Path) -> io::Result<Option<Arc<dyn Disk>>> {
        let _ = path;
        Ok(None)
    }

    /// Returns false if the path of a held folder now leads to another folder, or to none.
    ///
    /// # Errors
    /// Any error of the system.
    fn is_in_place(&self, path: &Path) -> io::Result<bool> {
        let _ = path;
        Ok(true)
    }

    /// Returns the free space in the file system of a folder, in bytes; `None` if it is unknown.
    ///
    /// # Errors
    /// `NotFound` if there is no such folder.
    fn free_bytes(&self, path: &Path) -> io::Result<Option<u64>> {
        let _ = path;
        Ok(None)
    }

    /// Asks the file system to overwrite files in place if they are created in this folder from now
    /// on, because overwriting then works even on a full disk. A hint.
    fn prefer_overwriting(&self, path: &Path) {
        let _ = path;
    }
}

/// Distinguishes a file from every copy of it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FileIdentity {
    /// The inode number.
    pub inode: u64,
    /// The time of its creation, in nanoseconds since 1970; zero if the file system does not store
    /// it.
    pub born_ns: u64,
}

/// Holds a file lock until dropped.
pub trait LockGuard: Send + Sync {}

/// An open file. All methods take `&self`: positions are explicit and several threads may read and
/// write different parts.
#[expect(clippy::len_without_is_empty, reason = "no caller needs it")]
pub trait File: Send + Sync {
    /// Reads up to `buf.len()` bytes at an offset; fewer only at the end of the file.
    ///
    /// # Errors
    /// Any error of the system.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Announces reads of these bytes, so that the system can fetch them in advance. It is a hint,
    /// which changes no result and cannot fail.
    fn will_read(&self, offset: u64, len: u64) {
        let _ = (offset, len);
    }

    /// Writes all bytes at an offset, growing the file if necessary.
    ///
    /// # Errors
    /// Any error of the system. Any part may have been written then.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Announces a sync of these bytes, so that the disk can write them while the next ones are
    /// made. It is a hint, which promises nothing: a failure is reported by the sync.
    fn will_sync(&self, offset: u64, len: u64) {
        let _ = (offset, len);
    }

    /// Makes all bytes written so far durable, and the length that is needed to read them.
    ///
    /// # Errors
    /// Any error of the system. It is then unknown which bytes are durable, and another sync proves
    /// nothing: the kernel may have dropped the dirty pages and cleared the error.
    fn sync(&self) -> io::Result<()>;

    /// Writes all bytes at an offset and returns when they are durable. Equivalent to `write_at`
    /// and `sync` of those bytes, but in one call to the disk where it supports that.
    ///
    /// `buffer` and `offset` are aligned to [`WRITE_ALIGN`]. Meant for space that was written
    /// before: only there it costs a single device write.
    ///
    /// # Errors
    /// Like [`File::sync`].
    ///
    /// # Panics
    /// If the length of `buffer` or `offset` is not aligned.
    fn write_durable(&self, buffer: &AlignedBuffer, offset: u64) -> io::Result<()>;

    /// Returns the length in bytes.
    ///
    /// # Errors
    /// Any error of the system.
    fn len(&self) -> io::Result<u64>;

    /// Cuts or extends the file with zeros.
    ///
    /// # Errors
    /// Any error of the system.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Returns the identity of this file, if the disk supports it.
    ///
    /// # Errors
    /// Any error of the system.
    fn identity(&self) -> io::Result<Option<FileIdentity>> {
        Ok(None)
    }

    /// Returns true if the file is known to belong to another user than this process.
    fn is_foreign(&self) -> bool {
        false
    }

    /// Reads the whole file.
    ///
    /// # Errors
    /// Any error of the system.
    fn read_all(&self) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; usize::try_from(self.len()?).map_err(io::Error::other)?];
        let read = self.read_at(&mut bytes, 0)?;
        bytes.truncate(read);
        Ok(bytes)
    }
}

/// A growing byte buffer whose first byte lies at an address that is a multiple of
/// [`WRITE_ALIGN`], as direct disk writes require.
#[derive(Default)]
pub struct AlignedBuffer {
    /// The bytes from `start` on, after some padding.
    memory: Vec<u8>,
    /// Distance from the allocation to the first aligned address in it.
    start: usize,
}

impl AlignedBuffer {
    /// Returns an empty buffer with room for `capacity` bytes.
    pub fn with_capacity(capacity: usize) -> AlignedBuffer {
        let mut memory = Vec::with_capacity(capacity + WRITE_ALIGN);
        let start = padding_of(memory.as_ptr());
        memory.resize(start, 0);
        AlignedBuffer { memory, start }
    }

    /// Returns the number of bytes.
    pub fn len(&self) -> usize {
        self.memory.len() - self.start
    }

    /// Returns true if there are none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the bytes.
    pub fn as_slice(&self) -> &[u8] {
        &self.memory[self.start..]
    }

    /// Returns the bytes for writing.
    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..]
    }

    /// Appends bytes.
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        self.reserve(bytes.len());
        self.memory.extend_from_slice(bytes);
    }

    /// Appends zeros up to a length; a longer buffer stays as it is.
    pub fn pad_to(&mut self, len: usize) {
        if len > self.len() {
            self.reserve(len - self.len());
            self.memory.resize(self.start + len, 0);
        }
    }

    /// Cuts the bytes after a length.
    pub fn truncate(&mut self, len: usize) {
        self.memory.truncate(self.start + len);
    }

    /// Removes all bytes and keeps the memory.
    pub fn clear(&mut self) {
        self.truncate(0);
    }

    /// Asserts the alignment that [`File::write_durable`] requires. The address is always aligned.
    pub(crate) fn assert_aligned_at(&self, offset: u64) {
        let (len, align) = (self.len(), WRITE_ALIGN);
        assert!(len.is_multiple_of(align), "{len} bytes are not a multiple of {align}");
        assert!(
            offset.is_multiple_of(align as u64),
            "offset {offset} is not a multiple of {align}"
        );
    }

    /// Makes room, moving to a new aligned allocation if the old one is full: letting the `Vec`
    /// grow by itself would keep the padding and lose the alignment.
    fn reserve(&mut self, additional: usize) {
        if self.memory.capacity() - self.memory.len() >= additional {
            return;
        }
        let capacity = (self.len() + additional).max(2 * self.len()).max(WRITE_ALIGN);
        let mut grown = AlignedBuffer::with_capacity(capacity);
        grown.memory.extend_from_slice(self.as_slice());
        *self = grown;
    }
}

fn padding_of(address: *const u8) -> usize {
    address.addr().next_multiple_of(WRITE_ALIGN) - address.addr()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_stays_aligned_while_it_grows() {
        let mut buffer = AlignedBuffer::default();
        for round in 0..2000 {
            buffer.extend_from_slice(&[round as u8; 37]);
            assert_eq!(buffer.as_slice().as_ptr().addr() % WRITE_ALIGN, 0);
        }
        assert_eq!(buffer.len(), 2000 * 37);
        assert!((0..2000).all(|round| buffer.as_slice()[round * 37] == round as u8));
        buffer.pad_to(buffer.len().next_multiple_of(WRITE_ALIGN));
        assert_eq!(buffer.as_slice().as_ptr().addr() % WRITE_ALIGN, 0);
    }
}
