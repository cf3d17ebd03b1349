//! The text of the input in pieces, with the current position.
//!
//! ```text
//!   ──── processed: line, checksum ─────┬──── ahead: read, not processed ─────┬──── not read ────
//!                                     place
//! ```
//!
//! A parser looks at the text ahead, reads more if a record does not end in it, and advances to the
//! end of the record. Memory therefore holds one record, or a piece of the input if records are
//! small.

use std::cmp::max;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use crate::exit::{Failure, Result};
use crate::form::shown;
use crate::text_input::encoding::GUESS_BYTES_MAX;
use crate::text_input::{TextInput, refuse};

/// Number of bytes per read. Room for more would be filled with zeros for each piece that a pipe
/// gives, in a time that grows with the square of a record's length.
const PIECE_BYTES: usize = 64 << 10;

/// A position in the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Place {
    /// Number of bytes before it.
    pub(super) offset: u64,
    /// The CRC-32C of those bytes.
    pub(super) crc: u32,
    /// The line, counted from 1.
    pub(super) line: u64,
}

/// The input.
pub(super) struct Source {
    text: TextInput,
    path: PathBuf,
    place: Place,
    /// The offset at which the line began.
    line_begin: u64,
    is_after_return: bool,
    /// Whether the processed text contains non-ASCII characters in UTF-8.
    is_utf8: bool,
    buffer: Vec<u8>,
    /// Number of bytes of the buffer that were processed.
    passed: usize,
    is_ended: bool,
}

impl Place {
    pub(super) const START: Place = Place { offset: 0, crc: 0, line: 1 };
}

impl Source {
    pub(super) fn open(path: &Path) -> Result<Source> {
        Ok(Source::new(TextInput::open(path)?, path))
    }

    fn new(text: TextInput, path: &Path) -> Source {
        Source {
            text,
            path: path.to_path_buf(),
            place: Place::START,
            line_begin: 0,
            is_after_return: false,
            is_utf8: false,
            buffer: Vec::new(),
            passed: 0,
            is_ended: false,
        }
    }

    pub(super) fn place(&self) -> Place {
        self.place
    }

    /// Returns true if the processed text has shown that the file is UTF-8.
    pub(super) fn is_utf8(&self) -> bool {
        self.is_utf8
    }

    /// Returns true if more has to be read behind a byte that is not UTF-8, to tell whether the
    /// file is.
    pub(super) fn lacks_sample(&self, at: usize) -> bool {
        !self.is_utf8 && !self.is_ended && self.ahead().len() < at + GUESS_BYTES_MAX
    }

    /// Returns the column of the position in bytes, counted from 1.
    pub(super) fn column(&self) -> usize {
        usize::try_from(self.place.offset - self.line_begin).unwrap_or(usize::MAX - 1) + 1
    }

    /// Returns the error for an invalid line.
    pub(super) fn refuse(&self, line: u64, what: &str) -> Failure {
        Failure::new(format!("{}: line {line}: {what}", shown(&self.path)))
    }

    /// Returns the size of the input if it is a file, and the number of bytes read.
    pub(super) fn progress(&self) -> (Option<u64>, u64) {
        (self.text.total, self.text.taken())
    }

    /// Returns the text that was read but not processed.
    pub(super) fn ahead(&self) -> &[u8] {
        &self.buffer[self.passed..]
    }

    /// Returns true if no text follows what is ahead.
    pub(super) fn is_ended(&self) -> bool {
        self.is_ended
    }

    /// Reads more, so that about twice as much text is ahead. A long record is then parsed again a
    /// few times, and not for each piece. Returns false at the end of the input.
    pub(super) fn read_more(&mut self) -> Result<bool> {
        self.buffer.drain(..self.passed);
        self.passed = 0;
        let before = self.buffer.len();
        let wanted = before + max(before, 1);
        while self.buffer.len() < wanted && !self.is_ended {
            let length = self.buffer.len();
            self.buffer.resize(length + PIECE_BYTES, 0);
            let read = match self.text.read(&mut self.buffer[length..]) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(0),
                Ok(0) => {
                    self.is_ended = true;
                    Ok(0)
                }
                read => read,
            };
            self.buffer.truncate(length + *read.as_ref().unwrap_or(&0));
            read.map_err(|error| refuse(&self.path, &error))?;
        }
        Ok(self.buffer.len() > before)
    }

    /// Advances the position by some of the bytes ahead.
    pub(super) fn advance(&mut self, bytes: usize) {
        let passed = &self.buffer[self.passed..self.passed + bytes];
        self.place.crc = crc32c::crc32c_append(self.place.crc, passed);
        self.is_utf8 = self.is_utf8 || !passed.is_ascii() && str::from_utf8(passed).is_ok();
        for (index, &byte) in passed.iter().enumerate() {
            let is_end = matches!(byte, b'\n' | b'\r');
            // A carriage return followed by a line feed is one line end.
            if is_end && !(byte == b'\n' && self.is_after_return) {
                self.place.line += 1;
            }
            if is_end {
                self.line_begin = self.place.offset + index as u64 + 1;
            }
            self.is_after_return = byte == b'\r';
        }
        self.place.offset += bytes as u64;
        self.passed += bytes;
    }

    /// Advances to the position of an interrupted import.
    ///
    /// # Errors
    /// If the text before that position differs from what that import read.
    pub(super) fn pass_over(&mut self, to: Place) -> Result {
        while self.place.offset < to.offset && (!self.ahead().is_empty() || self.read_more()?) {
            let left = usize::try_from(to.offset - self.place.offset).unwrap_or(usize::MAX);
            self.advance(left.min(self.ahead().len()));
        }
        if (self.place.offset, self.place.crc) == (to.offset, to.crc) {
            return Ok(());
        }
        Err(Failure::new(format!(
            "{}: its first {} bytes are not those whose import was interrupted: import it from the \
             start, without --continue",
            shown(&self.path),
            to.offset
        )))
    }
}

/// Returns the number of line ends in a text.
pub(super) fn line_ends(text: &[u8]) -> u64 {
    let feeds = text.iter().filter(|&&byte| byte == b'\n').count();
    let returns = text.iter().filter(|&&byte| byte == b'\r').count();
    let pairs = if returns == 0 { 0 } else { text.windows(2).filter(|it| it == b"\r\n").count() };
    (feeds + returns - pairs) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Gives 64 KiB at most, as a pipe does, and panics if it is offered much more room.
    struct Pipe(io::Take<io::Repeat>);

    impl Read for Pipe {
        fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
            assert!(room.len() <= 128 << 10, "{} bytes were cleared for one piece", room.len());
            let piece = room.len().min(64 << 10);
            self.0.read(&mut room[..piece])
        }
    }

    #[test]
    fn the_work_for_a_piece_does_not_grow_with_its_record() {
        let text = TextInput::new(Pipe(io::repeat(b'x').take(2 << 20)), None).unwrap();
        let (mut source, mut reads) = (Source::new(text, Path::new("-")), 0);
        while source.read_more().unwrap() {
            reads += 1;
        }
        assert_eq!(source.ahead().len(), 2 << 20);
        assert!(reads < 25, "it would be parsed {reads} times");
    }
}
