//! Reading a segment piece by piece. It may be longer than all the memory of the opening that
//! reads it, because an earlier one had more.

use std::path::Path;

use env::File;

use crate::wal::Lsn;
use crate::wal::record::{self, HEADER_BYTES, Header, Record};
use crate::wal::segment::SEGMENT_HEADER_BYTES;
use crate::{Error, Result};

/// Bytes that are read at once, unless a record is longer. They stay in the processor's cache.
pub(in crate::wal) const WINDOW_BYTES: usize = 256 << 10;

/// The part of a segment that was read last.
pub(super) struct Window<'a> {
    file: &'a dyn File,
    path: &'a Path,
    /// The positions in the stream where the segment begins, and where its file ends.
    base: Lsn,
    end: Lsn,
    /// The position of the first of `bytes`.
    from: Lsn,
    bytes: Vec<u8>,
}

/// The remains beyond the end of the log.
#[derive(Clone, Copy)]
pub(super) struct Beyond {
    /// A later record that vouches for the position, if there is one.
    pub(super) voucher: Option<Lsn>,
    /// The end of the last valid record header with its payload.
    pub(super) end: Lsn,
}

impl<'a> Window<'a> {
    pub(super) fn new(file: &'a dyn File, path: &'a Path, base: Lsn, file_bytes: u64) -> Self {
        let end = Lsn(base.0.saturating_add(file_bytes.saturating_sub(SEGMENT_HEADER_BYTES)));
        Window { file, path, base, end, from: base, bytes: Vec::new() }
    }

    /// Returns the bytes from a position on: at least `wanted` of them, if the file has so many.
    fn bytes_at(&mut self, lsn: Lsn, wanted: usize) -> Result<&[u8]> {
        let left = self.end.0.saturating_sub(lsn.0);
        let until = lsn.0 + left.min(wanted as u64);
        if lsn < self.from || until > self.from.0 + self.bytes.len() as u64 {
            self.bytes.resize(left.min(wanted.max(WINDOW_BYTES) as u64) as usize, 0);
            let offset = lsn.0 - self.base.0 + SEGMENT_HEADER_BYTES;
            let read = self.file.read_at(&mut self.bytes, offset);
            self.bytes.truncate(read.map_err(Error::io(self.path, "read"))?);
            self.from = lsn;
        }
        Ok(&self.bytes[(lsn.0 - self.from.0) as usize..])
    }

    /// Returns the record at a position with the bytes that it takes, if a whole one is there.
    pub(super) fn record_at(&mut self, lsn: Lsn) -> Result<Option<(Record<'_>, u64)>> {
        let Some(header) = record::decode_header(lsn, self.bytes_at(lsn, HEADER_BYTES)?) else {
            return Ok(None);
        };
        let bytes = self.bytes_at(lsn, HEADER_BYTES.saturating_add(header.payload_len))?;
        Ok(record::decode_behind(lsn, header, bytes))
    }

    /// Returns the first valid header of a record at or after a position.
    pub(super) fn find_header(&mut self, mut lsn: Lsn) -> Result<Option<(Lsn, Header)>> {
        loop {
            let mut bytes = self.bytes_at(lsn, HEADER_BYTES)?;
            if bytes.len() < HEADER_BYTES {
                return Ok(None);
            }
            while bytes.len() >= HEADER_BYTES {
                if let Some(header) = record::decode_header(lsn, bytes) {
                    return Ok(Some((lsn, header)));
                }
                bytes = &bytes[record::ALIGN as usize..];
                lsn.0 += record::ALIGN;
            }
        }
    }

    /// Searches for records after the incomplete one at `end`, which may lie in an earlier segment.
    pub(super) fn find_beyond(&mut self, end: Lsn) -> Result<Beyond> {
        let (mut beyond, mut from) = (Beyond { voucher: None, end }, end.max(self.base));
        while let Some((lsn, header)) = self.find_header(from)? {
            if header.synced > end {
                beyond.voucher.get_or_insert(lsn);
            }
            let until = Lsn(lsn.0.saturating_add(record::record_bytes(header.payload_len)));
            beyond.end = beyond.end.max(until.min(self.end));
            from = Lsn(lsn.0 + record::ALIGN);
        }
        Ok(beyond)
    }
}
