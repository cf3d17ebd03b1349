//! The files with the rows.
//!
//! ```text
//!    0         8        9       10      12
//!   +----------+--------+-------+-------+---------------------------------------- - -
//!   | HOLMPART | format | flags | 0     | Zstandard frame; sealed if flags & 1 (`key`)
//!   +----------+--------+-------+-------+---------------------------------------- - -
//!
//!   contents, record by record; lengths and numbers are varints, (…) has its length in front
//!     1 (keyspace)                        the following records are in this one
//!     2 (key) (value) timestamp           a row was written
//!     3 (key) timestamp                   a row was deleted
//!     4 (key) until timestamp             a row got a lifetime, which ends at `until`, in
//!                                         milliseconds since 1970
//! ```
//!
//! A timestamp is the difference to the one before, as 2n, or 2n - 1 below zero; the first is that
//! to 0. In the files of a set all lifetimes come before the rows, with the timestamps of those.

use base::Timestamp;
use base::codec::{Reader, put_bytes, put_varint};
use bytes::Bytes;

use crate::error::{Error, Result};
use crate::key::Key;

const MAGIC: &[u8; 8] = b"HOLMPART";

/// The format that is written, and the newest that is read.
const FORMAT: u8 = 1;

const SEALED: u8 = 1;

const HEAD_BYTES: usize = 12;

/// Compresses about 300 MB a second on one core.
const LEVEL: i32 = 3;

/// What a file can hold at most once it is unpacked: many times the largest row.
pub(crate) const CONTENTS_BYTES_MAX: u64 = 4 << 30;

/// One record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Record {
    Keyspace(String),
    Row { key: Bytes, value: Option<Bytes>, ts: Timestamp },
    Lifetime { key: Bytes, until_ms: u64, ts: Timestamp },
}

/// Records that are being gathered.
#[derive(Default, Clone)]
pub(crate) struct Contents {
    pub(crate) bytes: Vec<u8>,
    pub(crate) rows: u64,
    keyspace: Option<String>,
    last: u64,
}

impl Contents {
    /// Begins with a record of this keyspace, unless the last one was in it.
    fn enter(&mut self, keyspace: &str) {
        if self.keyspace.as_deref() != Some(keyspace) {
            self.keyspace = Some(keyspace.to_string());
            self.bytes.push(1);
            put_bytes(&mut self.bytes, keyspace.as_bytes());
        }
    }

    fn put_ts(&mut self, ts: Timestamp) {
        let ts = ts.raw();
        let step = ts.wrapping_sub(std::mem::replace(&mut self.last, ts)) as i64;
        put_varint(&mut self.bytes, (step << 1 ^ step >> 63) as u64);
    }

    pub(crate) fn row(&mut self, keyspace: &str, key: &[u8], value: Option<&[u8]>, ts: Timestamp) {
        self.enter(keyspace);
        self.rows += 1;
        self.bytes.push(if value.is_some() { 2 } else { 3 });
        put_bytes(&mut self.bytes, key);
        if let Some(value) = value {
            put_bytes(&mut self.bytes, value);
        }
        self.put_ts(ts);
    }

    pub(crate) fn lifetime(&mut self, keyspace: &str, key: &[u8], until_ms: u64, ts: Timestamp) {
        self.enter(keyspace);
        self.bytes.push(4);
        put_bytes(&mut self.bytes, key);
        put_varint(&mut self.bytes, until_ms);
        self.put_ts(ts);
    }

    /// Returns the file.
    pub(crate) fn pack(&self, name: &str, key: Option<&Key>) -> Result<Vec<u8>> {
        let failed = |error: std::io::Error| Error::Invalid(format!("{name}: {error}"));
        let packed = zstd::bulk::compress(&self.bytes, LEVEL).map_err(failed)?;
        let (flags, packed) = match key {
            Some(key) => (SEALED, key.seal(name, packed)?),
            None => (0, packed),
        };
        let mut file = Vec::with_capacity(HEAD_BYTES + packed.len());
        file.extend_from_slice(MAGIC);
        file.extend_from_slice(&[FORMAT, flags, 0, 0]);
        file.extend_from_slice(&packed);
        Ok(file)
    }
}

/// Returns the records of a file. `unpacked` is their length as it was noted when it was written.
pub(crate) fn unpack(
    place: &str,
    name: &str,
    file: &[u8],
    unpacked: u64,
    key: Option<&Key>,
) -> Result<Records> {
    let damaged = |what: &str| Error::Damaged { place: place.into(), what: what.into() };
    let Some((head, packed)) = file.split_at_checked(HEAD_BYTES) else {
        return Err(damaged("it is cut short"));
    };
    if &head[..8] != MAGIC {
        return Err(damaged("it does not begin as a part of a backup does"));
    }
    if head[8] > FORMAT {
        return Err(Error::Invalid(format!(
            "{place}: a newer program has written it, in format {}: use that one",
            head[8]
        )));
    }
    let opened;
    let packed = match (head[9] & SEALED != 0, key) {
        (false, _) => packed,
        (true, None) => return Err(Error::Invalid(format!("{place}: a key is needed to read it"))),
        (true, Some(key)) => {
            let found = key.open(name, packed);
            opened = found.ok_or_else(|| damaged("its key is another one, or it was changed"))?;
            &opened
        }
    };
    if unpacked > CONTENTS_BYTES_MAX {
        return Err(damaged("it says that it has more than any file can hold"));
    }
    let contents = zstd::bulk::decompress(packed, unpacked as usize);
    let contents = contents.map_err(|error| damaged(&error.to_string()))?;
    if contents.len() as u64 != unpacked {
        return Err(damaged("its contents are shorter than they were"));
    }
    Ok(Records { contents: contents.into(), at: 0, last: 0, place: place.into() })
}

/// The records of a file.
pub(crate) struct Records {
    contents: Bytes,
    at: usize,
    last: u64,
    place: String,
}

impl Records {
    fn read(&mut self) -> std::result::Result<Record, base::codec::Truncated> {
        let rest = self.contents.slice(self.at..);
        let mut reader = Reader::new(&rest);
        let kind = reader.u8()?;
        let first = reader.bytes()?;
        let first = rest.slice_ref(first);
        let record = match kind {
            1 => Record::Keyspace(String::from_utf8_lossy(&first).into_owned()),
            2 | 3 => {
                let value = if kind == 2 { Some(rest.slice_ref(reader.bytes()?)) } else { None };
                Record::Row { key: first, value, ts: self.read_ts(&mut reader)? }
            }
            4 => {
                let until_ms = reader.varint()?;
                Record::Lifetime { key: first, until_ms, ts: self.read_ts(&mut reader)? }
            }
            _ => return Err(base::codec::Truncated),
        };
        self.at = self.contents.len() - reader.rest().len();
        Ok(record)
    }

    fn read_ts(
        &mut self,
        reader: &mut Reader<'_>,
    ) -> std::result::Result<Timestamp, base::codec::Truncated> {
        let step = reader.varint()?;
        let step = (step >> 1) as i64 ^ -((step & 1) as i64);
        self.last = self.last.wrapping_add(step as u64);
        Ok(Timestamp::from_raw(self.last))
    }
}

impl Iterator for Records {
    type Item = Result<Record>;

    fn next(&mut self) -> Option<Result<Record>> {
        if self.at == self.contents.len() {
            return None;
        }
        let record = self.read();
        if record.is_err() {
            self.at = self.contents.len();
        }
        let (place, what) = (self.place.clone(), "a record is none".to_string());
        Some(record.map_err(|_| Error::Damaged { place, what }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written() -> (Contents, Vec<Record>) {
        let ts = Timestamp::from_raw;
        let mut contents = Contents::default();
        contents.lifetime("a", b"k", 7000, ts(90));
        contents.row("a", b"k", Some(b"value"), ts(90));
        contents.row("a", b"l", None, ts(70));
        contents.row("b", b"", Some(b""), ts(u64::MAX));
        contents.row("b", &[0xff; 300], Some(&[7; 70_000]), ts(1));
        let row = |key: &[u8], value: Option<&[u8]>, raw| Record::Row {
            key: Bytes::copy_from_slice(key),
            value: value.map(Bytes::copy_from_slice),
            ts: ts(raw),
        };
        let expected = vec![
            Record::Keyspace("a".into()),
            Record::Lifetime { key: "k".into(), until_ms: 7000, ts: ts(90) },
            row(b"k", Some(b"value"), 90),
            row(b"l", None, 70),
            Record::Keyspace("b".into()),
            row(b"", Some(b""), u64::MAX),
            row(&[0xff; 300], Some(&[7; 70_000]), 1),
        ];
        (contents, expected)
    }

    #[test]
    fn records_are_read_as_they_were_written() {
        let (contents, expected) = written();
        let len = contents.bytes.len() as u64;
        let key = Key::parse(&"0a".repeat(32)).unwrap();
        for key in [None, Some(&key)] {
            let file = contents.pack("p", key).unwrap();
            let read = unpack("there", "p", &file, len, key).unwrap();
            assert_eq!(read.collect::<Result<Vec<_>>>().unwrap(), expected);
        }
        let sealed = contents.pack("p", Some(&key)).unwrap();
        let refused = unpack("there", "p", &sealed, len, None).err().unwrap();
        assert!(refused.to_string().contains("a key is needed"));
    }

    #[test]
    fn a_damaged_file_is_an_error_and_no_panic() {
        let (contents, _) = written();
        let (file, len) = (contents.pack("p", None).unwrap(), contents.bytes.len() as u64);
        for at in 0..file.len() {
            let mut changed = file.clone();
            changed[at] ^= 0x41;
            for damaged in [&changed[..], &file[..at]] {
                if let Ok(records) = unpack("there", "p", damaged, len, None) {
                    _ = records.collect::<Result<Vec<_>>>();
                }
            }
        }
        for at in 0..contents.bytes.len().min(2000) {
            let bytes = Bytes::copy_from_slice(&contents.bytes[..at]);
            _ = Records { contents: bytes, at: 0, last: 0, place: "there".into() }.count();
        }
        assert!(unpack("there", "p", &file, u64::MAX, None).is_err());
        assert!(unpack("there", "p", &file, len + 1, None).is_err());
    }
}
