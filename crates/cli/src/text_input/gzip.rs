//! Unpacks gzip data as the program `gzip` does: one member after the other, and zeros at the end
//! are ignored. Tapes and block devices fill files up with those.

use std::io::{self, BufRead, BufReader, Read};

use flate2::bufread::GzDecoder;

use super::invalid;

/// A gzip reader with understandable error messages.
pub(super) struct Unpacked<R> {
    /// `None` after the last member.
    member: Option<GzDecoder<BufReader<R>>>,
}

impl<R: Read> Unpacked<R> {
    pub(super) fn new(packed: R) -> Unpacked<R> {
        Unpacked { member: Some(GzDecoder::new(BufReader::with_capacity(32 << 10, packed))) }
    }

    fn unpack(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = &mut self.member {
            let read = member.read(buffer)?;
            if read > 0 || buffer.is_empty() {
                return Ok(read);
            }
            let has_more = skip_zeros(member.get_mut())?;
            let rest = self.member.take().filter(|_| has_more).map(GzDecoder::into_inner);
            self.member = rest.map(GzDecoder::new);
        }
        Ok(0)
    }
}

/// Returns true if another byte follows the zeros.
fn skip_zeros(packed: &mut impl BufRead) -> io::Result<bool> {
    loop {
        let ahead = packed.fill_buf()?;
        match ahead.iter().take_while(|byte| **byte == 0).count() {
            0 => return Ok(!ahead.is_empty()),
            zeros => packed.consume(zeros),
        }
    }
}

impl<R: Read> Read for Unpacked<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.unpack(buffer).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => {
                invalid("its gzip data ends too early: the file is cut off, so copy it again")
            }
            io::ErrorKind::InvalidInput | io::ErrorKind::InvalidData => {
                invalid(format!("its gzip data is damaged ({error}): copy the file again"))
            }
            _ => error,
        })
    }
}
