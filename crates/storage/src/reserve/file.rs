//! The file of the reserve.
//!
//! It is filled with bytes that do not compress, because some file systems store zeros
//! without taking space. It is not synced: after a crash it may be shorter, hollow or missing, and
//! is written again.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use env::{Disk, OpenMode};

use super::length::BYTES_MIN;

/// Places at which a file that was found is read.
const PLACES: u64 = 4;

/// Bytes per write.
const CHUNK_BYTES: u64 = 256 << 10;

/// The file, if it has a length. Errors leave it as it was: it is only a precaution.
pub(super) struct Filler {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    bytes: u64,
}

impl Filler {
    /// Finds the file that an earlier process left.
    pub(super) fn find(disk: Arc<dyn Disk>, path: PathBuf) -> Filler {
        let mut bytes = disk.open(&path, OpenMode::Read).and_then(|file| file.len()).unwrap_or(0);
        if bytes >= BYTES_MIN && is_hollow(&*disk, &path, bytes) && disk.remove(&path).is_ok() {
            bytes = 0;
        }
        Filler { disk, path, bytes }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns true if that freed space. If it cannot be removed, the next opening finds it again.
    pub(super) fn remove(&mut self) -> bool {
        std::mem::take(&mut self.bytes) > 0 && self.disk.remove(&self.path).is_ok()
    }

    /// Shortens it, if it is four times as long as `wanted`.
    pub(super) fn cut(&mut self, wanted: u64) {
        let open = || self.disk.open(&self.path, OpenMode::Write);
        if wanted <= self.bytes / 4 && open().and_then(|file| file.set_len(wanted)).is_ok() {
            self.bytes = wanted;
        }
    }

    /// Returns true if it has `wanted` bytes now.
    pub(super) fn extend(&mut self, wanted: u64) -> bool {
        let mode = if self.bytes == 0 { OpenMode::CreateNew } else { OpenMode::Write };
        if self.bytes == 0 {
            // A crash may have left one that is too short.
            let _ = self.disk.remove(&self.path);
        }
        let Ok(file) = self.disk.open(&self.path, mode) else { return false };
        let chunk = incompressible(CHUNK_BYTES.min(wanted));
        let mut at = self.bytes;
        while at < wanted {
            let len = (wanted - at).min(CHUNK_BYTES) as usize;
            if file.write_at(&chunk[..len], at).is_err() {
                let _ = match self.bytes {
                    0 => self.disk.remove(&self.path),
                    before => file.set_len(before),
                };
                return false;
            }
            at += len as u64;
        }
        self.bytes = wanted;
        true
    }
}

/// Returns true if a file has zeros at one of some places: a crash has kept its length, and not its
/// space. One that cannot be read counts as whole.
fn is_hollow(disk: &dyn Disk, path: &Path, bytes: u64) -> bool {
    let Ok(file) = disk.open(path, OpenMode::Read) else { return false };
    (1..=PLACES).any(|place| {
        let mut word = [1; 8];
        let at = bytes / PLACES * place - word.len() as u64;
        file.read_at(&mut word, at).is_ok() && word == [0; 8]
    })
}

/// Returns bytes that do not compress.
fn incompressible(len: u64) -> Vec<u8> {
    let mut bytes = vec![0; len as usize];
    let mut state: u64 = 0x9E37_79B9_7F4A_7C15;
    for word in bytes.chunks_mut(8) {
        // Xorshift: enough for a compressor.
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        word.copy_from_slice(&state.to_le_bytes()[..word.len()]);
    }
    bytes
}
