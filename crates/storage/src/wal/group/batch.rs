//! Records that are written together.

use std::sync::Arc;

use env::{AlignedBuffer, WRITE_ALIGN};

use crate::wal::Lsn;
use crate::wal::segment::{Segment, encode_segment_header};
use crate::{Error, Result};

/// Maximum size of a buffer that is kept for another batch, in bytes; larger ones are freed.
/// Commits that are not synced are written when they have a little more than half of this.
const SPARE_BUFFER_BYTES_MAX: usize = 2 << 20;

/// A new buffer has room for as many bytes as the last batch had, up to this: what commits that are
/// not synced may be ahead of the disk.
const EXPECTED_BYTES_MAX: usize = 4 << 20;

/// Records that will be written together.
pub(super) struct Batch {
    pub(super) pieces: Vec<Piece>,
    /// False while the pieces only repeat bytes that are already on disk.
    pub(super) dirty: bool,
}

/// The part of a batch that goes to one segment.
pub(super) struct Piece {
    pub(super) segment: Arc<Segment>,
    /// Offset of the buffer in the file; a multiple of the alignment.
    pub(super) offset: u64,
    pub(super) buffer: AlignedBuffer,
}

impl Batch {
    /// Returns a batch that continues a segment at a file offset; reads the block that contains the
    /// offset.
    pub(super) fn resuming(segment: &Arc<Segment>, file_offset: u64) -> Result<Batch> {
        let offset = file_offset - file_offset % WRITE_ALIGN as u64;
        let mut tail = vec![0; (file_offset - offset) as usize];
        let read = segment.file.read_at(&mut tail, offset);
        read.map_err(Error::io(&segment.path, "read"))?;
        let mut buffer = AlignedBuffer::with_capacity(WRITE_ALIGN);
        buffer.extend_from_slice(&tail);
        let pieces = vec![Piece { segment: segment.clone(), offset, buffer }];
        Ok(Batch { pieces, dirty: false })
    }

    /// Returns a batch that begins a segment: the header is written with the first records.
    pub(super) fn beginning(
        segment: &Arc<Segment>,
        base: Lsn,
        database_id: [u8; 16],
        spare: Option<AlignedBuffer>,
    ) -> Batch {
        let mut buffer = spare.unwrap_or_default();
        buffer.clear();
        let Segment { number, file_bytes, .. } = **segment;
        buffer.extend_from_slice(&encode_segment_header(number, base, database_id, file_bytes));
        Batch { pieces: vec![Piece { segment: segment.clone(), offset: 0, buffer }], dirty: false }
    }

    /// Returns the batch after this one, which repeats the last, half-filled block.
    pub(super) fn successor(&mut self, spare: Option<AlignedBuffer>) -> Batch {
        let last = self.last_piece();
        let whole = last.buffer.len() - last.buffer.len() % WRITE_ALIGN;
        // Growing would copy it again and again, under the lock of commits.
        let expected = last.buffer.len().min(EXPECTED_BYTES_MAX);
        let mut buffer = spare.unwrap_or_else(|| AlignedBuffer::with_capacity(expected));
        buffer.clear();
        buffer.extend_from_slice(&last.buffer.as_slice()[whole..]);
        let segment = last.segment.clone();
        let offset = last.offset + whole as u64;
        Batch { pieces: vec![Piece { segment, offset, buffer }], dirty: false }
    }

    /// Returns true if the batch contains a segment's header, without which the segment's records
    /// cannot be read.
    pub(super) fn begins_segment(&self) -> bool {
        self.pieces.len() > 1 || self.pieces.iter().any(|piece| piece.offset == 0)
    }

    pub(super) fn last_piece(&mut self) -> &mut Piece {
        let last = self.pieces.len() - 1;
        &mut self.pieces[last]
    }

    /// Writes all pieces in order, each durable before the next; returns the bytes written.
    pub(super) fn write(&mut self) -> Result<u64> {
        let mut bytes = 0;
        for Piece { segment, offset, buffer } in &mut self.pieces {
            buffer.pad_to(buffer.len().next_multiple_of(WRITE_ALIGN));
            let written = match cfg!(mutant = "log_is_not_synced") {
                true => segment.file.write_at(buffer.as_slice(), *offset),
                false => segment.file.write_durable(buffer, *offset),
            };
            written.map_err(Error::io(&segment.path, "write"))?;
            bytes += buffer.len() as u64;
        }
        Ok(bytes)
    }

    /// Returns the longest buffer, for a later batch: a short one grows by copies, under the lock
    /// of commits.
    pub(super) fn into_spare_buffer(self) -> Option<AlignedBuffer> {
        let buffers = self.pieces.into_iter().map(|piece| piece.buffer);
        buffers
            .filter(|buffer| buffer.len() <= SPARE_BUFFER_BYTES_MAX)
            .max_by_key(AlignedBuffer::len)
    }
}
