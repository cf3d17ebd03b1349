//! The bytes of a manifest.
//!
//! ```text
//!  0               8          12         16         20
//!  +---------------+----------+----------+----------+- - - - - - - - - - - - - - - -+
//!  | magic         | version  | length   | crc32c   | body, of that length          |
//!  +---------------+----------+----------+----------+- - - - - - - - - - - - - - - -+
//!                        '----------'--- the checksum covers these and the body
//!
//!  body    | database id, 16 bytes | checkpoint ts | log start | log index | next file number |
//!          | gc watermark ts | last ts | count of trees | trees … | count of tables | tables … |
//!          | count of value files | value files … |
//!
//!  tree    | number | style: 0 leveled, 1 tiered |
//!
//!  table   | number | bytes | entries | tombstones | level | has bounds: 0 or 1 |
//!          | oldest ts | newest ts | first key | last key |      only with bounds
//!          | tree | run | distinct keys | raw bytes |
//!          | has its timestamp here: 0 or 1 | timestamp |        only with 1
//!          | count of uses | value file | values | bytes of records | …
//!
//!  values  | number | bytes | values | bytes of values |
//! ```
//!
//! All numbers of the body are varints, keys are length-prefixed bytes. Trees, tables, value files
//! and the uses of a table are in ascending order of their numbers. Format 1 had no trees, and a
//! table had only the first two lines: its only table was the checkpoint of everything, which is
//! read as a run of level 0 of tree 0. Format 2 had neither value files nor uses of them.

use std::collections::BTreeMap;

use base::codec::{self, Reader, Truncated};
use base::{Timestamp, checksum};
use bytes::Bytes;

use super::{ManifestState, TableMeta};
use crate::directory::DatabaseId;
use crate::table::TableBounds;
use crate::values::{ValueUse, ValuesMeta};
use crate::version::{Style, TreeId};

/// The format version that is written, and the newest that can be read.
pub(super) const FORMAT_VERSION: u32 = 3;

pub(super) const MAGIC: [u8; 8] = *b"\x89HOLMM\r\n";

/// Magic, version, length and checksum.
pub(super) const HEADER_BYTES: usize = 20;

impl ManifestState {
    pub(super) fn encode(&self, id: DatabaseId) -> Vec<u8> {
        let mut body = id.0.to_vec();
        for number in [
            self.checkpoint_ts.raw(),
            self.log_start,
            self.log_index,
            self.next_file_number,
            self.gc_watermark.raw(),
            self.last_ts.raw(),
            self.styles.len() as u64,
        ] {
            codec::put_varint(&mut body, number);
        }
        for (tree, style) in &self.styles {
            codec::put_varint(&mut body, tree.0.into());
            codec::put_varint(&mut body, (*style == Style::Tiered).into());
        }
        codec::put_varint(&mut body, self.tables.len() as u64);
        for table in self.tables.values() {
            for number in [
                table.number,
                table.bytes,
                table.entries,
                table.tombstones,
                table.level.into(),
                table.bounds.is_some().into(),
            ] {
                codec::put_varint(&mut body, number);
            }
            if let Some(bounds) = &table.bounds {
                codec::put_varint(&mut body, bounds.ts_min.raw());
                codec::put_varint(&mut body, bounds.ts_max.raw());
                codec::put_bytes(&mut body, &bounds.first_key);
                codec::put_bytes(&mut body, &bounds.last_key);
            }
            for number in [
                table.tree.0.into(),
                table.run,
                table.distinct_keys,
                table.raw_bytes,
                table.ts_override.is_some().into(),
            ] {
                codec::put_varint(&mut body, number);
            }
            if let Some(ts) = table.ts_override {
                codec::put_varint(&mut body, ts.raw());
            }
            ValueUse::encode_all(&table.values, &mut body);
        }
        codec::put_varint(&mut body, self.values.len() as u64);
        for ValuesMeta { number, bytes, values, value_bytes } in self.values.values() {
            for number in [number, bytes, values, value_bytes] {
                codec::put_varint(&mut body, *number);
            }
        }
        let mut out = MAGIC.to_vec();
        codec::put_u32(&mut out, FORMAT_VERSION);
        codec::put_u32(&mut out, u32::try_from(body.len()).expect("a manifest stays below 4 GiB"));
        let crc = checksum::of(&[&out[MAGIC.len()..], &body]);
        codec::put_u32(&mut out, crc);
        out.extend_from_slice(&body);
        out
    }
}

/// The reason why a manifest cannot be used.
pub(super) enum Bad {
    Damaged(usize, String),
    Newer(u32),
}

pub(super) fn decode(bytes: &[u8]) -> Result<(ManifestState, DatabaseId), Bad> {
    let damaged = |offset: usize, what: &str| Bad::Damaged(offset, what.to_owned());
    let short = |_: Truncated| damaged(bytes.len(), "the manifest is cut short");
    let mut reader = Reader::new(bytes);
    let magic = reader.take(MAGIC.len()).map_err(short)?;
    if magic != MAGIC {
        return Err(damaged(0, "the file does not begin as a manifest"));
    }
    let covered = reader.rest();
    let (version, len) = (reader.u32().map_err(short)?, reader.u32().map_err(short)?);
    let crc = reader.u32().map_err(short)?;
    let body = reader.rest();
    if body.len() != len as usize {
        let what = format!("the manifest says it has {len} bytes, and {} are there", body.len());
        return Err(damaged(12, &what));
    }
    let covered = covered.get(..8).unwrap_or_default();
    if checksum::of(&[covered, body]) != crc {
        return Err(damaged(16, "the checksum of the manifest does not match"));
    }
    if version > FORMAT_VERSION {
        return Err(Bad::Newer(version));
    }
    let mut reader = Reader::new(body);
    let decoded = decode_body(&mut reader, version);
    let offset = bytes.len() - reader.rest().len();
    let (state, id) =
        decoded.map_err(|_| damaged(offset, "a value in the manifest is cut short"))?;
    if version == 0 || !reader.is_empty() {
        return Err(damaged(offset, "the manifest has bytes that mean nothing"));
    }
    state.check_invariants().map_err(|what| damaged(HEADER_BYTES, &what))?;
    Ok((state, id))
}

fn decode_body(
    reader: &mut Reader<'_>,
    version: u32,
) -> Result<(ManifestState, DatabaseId), Truncated> {
    let id = DatabaseId(*reader.take(16)?.first_chunk().ok_or(Truncated)?);
    let mut state = ManifestState {
        tables: BTreeMap::new(),
        values: BTreeMap::new(),
        styles: BTreeMap::new(),
        checkpoint_ts: Timestamp::from_raw(reader.varint()?),
        log_start: reader.varint()?,
        log_index: reader.varint()?,
        next_file_number: reader.varint()?,
        gc_watermark: Timestamp::from_raw(reader.varint()?),
        last_ts: Timestamp::from_raw(reader.varint()?),
    };
    // Numbers out of order are reported as truncation, for lack of a better error: the checksum
    // matched, but this program never writes them.
    let trees = if version == 1 { 0 } else { reader.varint()? };
    for _ in 0..trees {
        let tree = TreeId(u32::try_from(reader.varint()?).map_err(|_| Truncated)?);
        let style = match reader.varint()? {
            0 => Style::Leveled,
            1 => Style::Tiered,
            _ => return Err(Truncated),
        };
        if state.styles.last_key_value().is_some_and(|(&last, _)| last >= tree) {
            return Err(Truncated);
        }
        state.styles.insert(tree, style);
    }
    for _ in 0..reader.varint()? {
        let table = decode_table(reader, version)?;
        if state.tables.last_key_value().is_some_and(|(&last, _)| last >= table.number) {
            return Err(Truncated);
        }
        state.tables.insert(table.number, table);
    }
    let values = if version < 3 { 0 } else { reader.varint()? };
    for _ in 0..values {
        let values = ValuesMeta {
            number: reader.varint()?,
            bytes: reader.varint()?,
            values: reader.varint()?,
            value_bytes: reader.varint()?,
        };
        if state.values.last_key_value().is_some_and(|(&last, _)| last >= values.number) {
            return Err(Truncated);
        }
        state.values.insert(values.number, values);
    }
    Ok((state, id))
}

fn decode_table(reader: &mut Reader<'_>, version: u32) -> Result<TableMeta, Truncated> {
    let mut table = TableMeta {
        number: reader.varint()?,
        bytes: reader.varint()?,
        entries: reader.varint()?,
        tombstones: reader.varint()?,
        level: u8::try_from(reader.varint()?).map_err(|_| Truncated)?,
        ..TableMeta::default()
    };
    if decode_flag(reader)? {
        table.bounds = Some(TableBounds {
            ts_min: Timestamp::from_raw(reader.varint()?),
            ts_max: Timestamp::from_raw(reader.varint()?),
            first_key: Bytes::copy_from_slice(reader.bytes()?),
            last_key: Bytes::copy_from_slice(reader.bytes()?),
        });
    }
    if version == 1 {
        // Format 1 does not store these; the values are chosen so that nothing counts as garbage.
        (table.run, table.distinct_keys) = (table.number, table.entries);
        table.raw_bytes = table.bytes;
        return Ok(table);
    }
    table.tree = TreeId(u32::try_from(reader.varint()?).map_err(|_| Truncated)?);
    table.run = reader.varint()?;
    table.distinct_keys = reader.varint()?;
    table.raw_bytes = reader.varint()?;
    if decode_flag(reader)? {
        table.ts_override = Some(Timestamp::from_raw(reader.varint()?));
    }
    if version >= 3 {
        table.values = ValueUse::decode_all(reader)?;
    }
    Ok(table)
}

fn decode_flag(reader: &mut Reader<'_>) -> Result<bool, Truncated> {
    match reader.varint()? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(Truncated),
    }
}

/// Fuzz target: decodes the bytes as a manifest, then again with the correct length and checksum.
#[cfg(any(test, fuzzing))]
pub fn fuzz_manifest(bytes: &[u8]) {
    let _ = decode(bytes);
    let mut bytes = bytes.to_vec();
    if let Some((header, body)) = bytes.split_at_mut_checked(HEADER_BYTES) {
        header[..8].copy_from_slice(&MAGIC);
        header[12..16].copy_from_slice(&(body.len() as u32).to_le_bytes());
        let crc = checksum::of(&[&header[8..16], body]);
        header[16..].copy_from_slice(&crc.to_le_bytes());
        if let Ok((state, id)) = decode(&bytes) {
            let again = decode(&state.encode(id)).ok();
            assert_eq!(again, Some((state, id)), "what was decoded is encoded to mean the same");
        }
    }
}
