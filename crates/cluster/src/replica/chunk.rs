//! The bytes of a chunk of a snapshot.
//!
//! ```text
//!   chunk   +--------+-----------+---------------+---------------+- - -+---------+
//!           | format | state len | state         | rows: varint  | row | crc32c  |
//!           |  1     |           | (first chunk) |               |     | of all  |
//!           +--------+-----------+---------------+---------------+- - -+---------+
//!             2: the oldest timestamp that can be read follows, a varint; from version 4 on
//!   row     | key len | key | timestamp | kind: 1 put, 2 deleted | value len | value (put) |
//! ```
//!
//! Rows are written straight into the chunk and read in place, so that none needs an allocation.

use base::codec::{Reader, Truncated, put_bytes, put_u32, put_varint};
use base::{Timestamp, checksum};
use bytes::Bytes;
use storage::Value;

use crate::state::ReplicaState;

/// The formats without and with the oldest timestamp.
const FORMATS: [u8; 2] = [1, 2];

/// The kinds of rows.
const PUT: u8 = 1;
const DELETED: u8 = 2;

/// Length of the longest varint, in bytes.
const VARINT_BYTES_MAX: usize = 10;

/// Most bytes of keys and values for which room is made in advance.
const EXPECTED_BYTES_MAX: usize = 4 << 20;

/// A version of a key.
pub(super) type Row<'a> = (&'a [u8], Timestamp, Value<'a>);

/// Writes a chunk.
pub(super) struct ChunkBuilder {
    /// What stands before the number of rows.
    head: Vec<u8>,
    /// Room for the head and that number, and then the rows.
    bytes: Vec<u8>,
    rows: u64,
}

impl ChunkBuilder {
    /// Begins a chunk whose keys and values will have about `expected` bytes.
    pub(super) fn new(state: &[u8], floor: Option<Timestamp>, expected: usize) -> ChunkBuilder {
        let mut head = vec![FORMATS[usize::from(floor.is_some())]];
        floor.iter().for_each(|floor| put_varint(&mut head, floor.raw()));
        put_bytes(&mut head, state);
        let room = head.len() + VARINT_BYTES_MAX;
        // A quarter more for lengths and timestamps.
        let mut bytes = Vec::with_capacity(room + expected.min(EXPECTED_BYTES_MAX) / 4 * 5);
        bytes.resize(room, 0);
        ChunkBuilder { head, bytes, rows: 0 }
    }

    pub(super) fn add(&mut self, (key, ts, value): Row<'_>) {
        self.rows += 1;
        put_bytes(&mut self.bytes, key);
        put_varint(&mut self.bytes, ts.raw());
        match value.as_put() {
            Some(value) => {
                self.bytes.push(PUT);
                put_bytes(&mut self.bytes, value);
            }
            None => self.bytes.push(DELETED),
        }
    }

    pub(super) fn finish(self) -> Bytes {
        let ChunkBuilder { mut head, mut bytes, rows } = self;
        let room = head.len() + VARINT_BYTES_MAX;
        put_varint(&mut head, rows);
        let start = room - head.len();
        bytes[start..room].copy_from_slice(&head);
        let crc = checksum::of(&[&bytes[start..]]);
        put_u32(&mut bytes, crc);
        // Hundreds of small shards may be on their way at once.
        bytes.shrink_to(2 * bytes.len());
        Bytes::from(bytes).slice(start..)
    }
}

/// Reads a chunk whose checksum is right.
pub(super) struct ChunkReader<'a> {
    /// The state, if it is the first chunk.
    pub(super) state: Option<ReplicaState>,
    /// The oldest timestamp that can be read.
    pub(super) floor: Timestamp,
    rows_left: u64,
    reader: Reader<'a>,
}

impl<'a> ChunkReader<'a> {
    pub(super) fn open(bytes: &'a [u8]) -> Result<ChunkReader<'a>, String> {
        let (body, crc) = bytes.split_at(bytes.len().saturating_sub(4));
        if Reader::new(crc).u32().map_err(cut)? != checksum::of(&[body]) {
            return Err("the chunk has a bad checksum".into());
        }
        let mut reader = Reader::new(body);
        let format = reader.u8().map_err(cut)?;
        if !FORMATS.contains(&format) {
            return Err(format!("the chunk has format {format}, this program reads 1 and 2"));
        }
        let floor = if format == FORMATS[1] { reader.varint().map_err(cut)? } else { 0 };
        let state = reader.bytes().map_err(cut)?;
        let state = if state.is_empty() { None } else { Some(ReplicaState::decode(state)?) };
        let rows_left = reader.varint().map_err(cut)?;
        Ok(ChunkReader { state, floor: Timestamp::from_raw(floor), rows_left, reader })
    }

    /// Returns the next row; none after the last.
    pub(super) fn next_row(&mut self) -> Result<Option<Row<'a>>, String> {
        let Some(rows_left) = self.rows_left.checked_sub(1) else { return Ok(None) };
        self.rows_left = rows_left;
        let key = self.reader.bytes().map_err(cut)?;
        let ts = Timestamp::from_raw(self.reader.varint().map_err(cut)?);
        let value = match self.reader.u8().map_err(cut)? {
            PUT => Value::Put(self.reader.bytes().map_err(cut)?),
            DELETED => Value::Tombstone,
            kind => return Err(format!("a row has the unknown kind {kind}")),
        };
        Ok(Some((key, ts, value)))
    }
}

fn cut(_: Truncated) -> String {
    "the chunk is cut short".into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROWS: [Row<'static>; 2] = [
        (b"a", Timestamp::from_raw(9), Value::Tombstone),
        (b"a", Timestamp::from_raw(3), Value::Put(b"old")),
    ];

    fn chunk(floor: Option<Timestamp>, rows: &[Row<'_>]) -> Bytes {
        let mut builder = ChunkBuilder::new(&[], floor, 100);
        rows.iter().for_each(|row| builder.add(*row));
        builder.finish()
    }

    fn read(chunk: &[u8]) -> Result<(Timestamp, Vec<Row<'_>>), String> {
        let mut reader = ChunkReader::open(chunk)?;
        let rows = std::iter::from_fn(|| reader.next_row().transpose()).collect::<Result<_, _>>();
        Ok((reader.floor, rows?))
    }

    #[test]
    fn a_chunk_has_the_bytes_that_other_versions_expect() {
        let mut expected = b"\x02\x05\x00\x02\x01a\x09\x02\x01a\x03\x01\x03old".to_vec();
        let crc = checksum::of(&[&expected]);
        put_u32(&mut expected, crc);
        assert_eq!(chunk(Some(Timestamp::from_raw(5)), &ROWS), expected);
    }

    #[test]
    fn any_number_of_rows_comes_back() {
        for count in [0, 1, 127, 128, 20_000] {
            let rows: Vec<_> = ROWS.into_iter().cycle().take(count).collect();
            assert_eq!(read(&chunk(None, &rows)), Ok((Timestamp::ZERO, rows)));
        }
    }

    #[test]
    fn no_bit_of_a_chunk_can_change() {
        let floor = Timestamp::from_raw(5);
        let chunk = chunk(Some(floor), &ROWS);
        assert_eq!(read(&chunk), Ok((floor, ROWS.to_vec())));
        for at in 0..chunk.len() {
            let mut bad = chunk.to_vec();
            bad[at] ^= 4;
            assert!(read(&bad).is_err(), "byte {at}");
            assert!(read(&chunk[..at]).is_err(), "cut at {at}");
        }
    }
}
