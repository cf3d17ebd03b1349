//! The file SEEN of a cluster node: lines of text and their checksum. Crates above write the lines.

use std::io::ErrorKind;

use env::OpenMode;

use super::names::SEEN_NAME;
use super::{Directory, Replacement, with_checksum, without_checksum};
use crate::{Error, Result};

impl Directory {
    /// Returns the lines of SEEN, if there is such a file.
    ///
    /// # Errors
    /// `Damaged`; the system's errors.
    pub fn seen(&self) -> Result<Option<String>> {
        let path = self.path().join(SEEN_NAME);
        let bytes = match self.disk().open(&path, OpenMode::Read).and_then(|file| file.read_all()) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            bytes => bytes.map_err(Error::io(&path, "read"))?,
        };
        let damaged = || Error::damaged(&path, 0, "its checksum does not match");
        Ok(Some(without_checksum(&bytes).ok_or_else(damaged)?.to_string()))
    }

    /// Replaces these lines, durably.
    ///
    /// # Errors
    /// [`Error::DiskFull`] and [`Error::Io`]; the file has the old lines then, or the new ones.
    pub fn set_seen(&self, lines: &str) -> Result<()> {
        let text = with_checksum(lines);
        Replacement::write(&**self.disk(), self.path(), SEEN_NAME, text.as_bytes())?.switch()
    }
}
