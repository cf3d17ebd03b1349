//! The size of a range of keys, and the key that halves it, as far as the indexes of tables tell.
//! A table with many large values is read once, to see whose those are: one block can refer to
//! hundreds.

use std::cmp::Reverse;
use std::sync::Arc;

use base::range::border;
use base::{KeyRange, KeyspaceId, Timestamp, key};
use bytes::Bytes;

use super::Engine;
use crate::Result;
use crate::iterator::{Cursor, LiveCursor};
use crate::table::Parts;
use crate::value::Stored;
use crate::version::LiveTable;

/// With fewer partitions than this a range is divided by blocks.
const PARTITIONS_MIN: usize = 64;

/// With fewer blocks than this, rows are counted.
const BLOCKS_MIN: usize = 16;

/// About so many groups of large values are remembered of a table, and more if each would be
/// larger than this: a size can be wrong by one group at each end.
const GROUPS: u64 = 256;
const GROUP_BYTES_MAX: u64 = 1 << 20;

/// Bytes that are read at a time of a whole table.
const READ_BYTES: usize = 256 << 10;

impl Engine {
    /// Returns about how many bytes the tables have for a range, with the values that they refer to
    /// and old versions. What is in memory does not count.
    ///
    /// # Errors
    /// Disk errors: indexes may have to be read.
    pub fn bytes_in(&self, range: &KeyRange) -> Result<u64> {
        let view = self.view.load_full();
        let mut bytes = 0;
        for table in view.version.overlapping(range) {
            bytes += bytes_of(table, range)?;
        }
        Ok(bytes)
    }

    /// Returns a key of a range with about half of the bytes before it; `None` if there are too few
    /// keys. Of a long key it returns only the beginning that sets it apart.
    ///
    /// # Errors
    /// Disk errors.
    pub fn middle(&self, range: &KeyRange) -> Result<Option<Bytes>> {
        let view = self.view.load_full();
        let tables: Vec<_> = view.version.overlapping(range).collect();
        let mut parts = parts(&tables, range, Parts::Partitions)?;
        if parts.len() < PARTITIONS_MIN {
            parts = self::parts(&tables, range, Parts::Blocks)?;
        }
        for (number, table) in tables.iter().enumerate() {
            let part = |(end, bytes)| Part { end, bytes, table: number };
            parts.extend(groups_in(table, range).unwrap_or_default().iter().cloned().map(part));
        }
        if parts.len() >= BLOCKS_MIN
            && let Some(part) = halving(&mut parts)
        {
            // What separates two blocks need not be a row's key.
            let mut cursor = tables[part.table].cursor();
            cursor.seek(&part.end, Timestamp::MAX)?;
            let found = cursor.entry().map(|entry| Bytes::copy_from_slice(entry.key));
            if let Some(found) = found.filter(|key| *key > range.start && range.contains(key)) {
                return shortened(found, &tables, range).map(Some);
            }
        }
        let sized = tables.iter().map(|table| Ok((bytes_of(table, range)?, *table)));
        let mut sized = sized.collect::<Result<Vec<_>>>()?;
        sized.sort_by_key(|(bytes, _)| Reverse(*bytes));
        for (_, table) in sized {
            if let Some(key) = middle_row(table, range)? {
                return shortened(key, &tables, range).map(Some);
            }
        }
        Ok(None)
    }
}

/// A part of a table.
struct Part {
    /// At or after its last key, and before the next part. The first key of a group of values.
    end: Bytes,
    bytes: u64,
    /// The number of its table.
    table: usize,
}

fn bytes_of(table: &LiveTable, range: &KeyRange) -> Result<u64> {
    let (own, meta) = (own_bytes(table, range)?, &table.meta);
    let is_inside = range.contains(meta.first_key()) && range.contains(meta.last_key());
    if !is_inside && let Some(groups) = groups_in(table, range) {
        return Ok(own + groups.iter().map(|(_, bytes)| bytes).sum::<u64>());
    }
    // Otherwise values are taken to be spread as the rows are.
    let values = u128::from(meta.apart_bytes()) * u128::from(own) / u128::from(meta.bytes.max(1));
    Ok(own + values as u64)
}

/// Returns the groups of large values that begin in a range; `None` if such values are the lesser
/// part of the table, or it cannot be read: for ever, if it is damaged.
fn groups_in<'t>(table: &'t LiveTable, range: &KeyRange) -> Option<&'t [(Bytes, u64)]> {
    if table.meta.apart_bytes() <= table.meta.bytes {
        return None;
    }
    let read = || match groups_of_values(table) {
        Ok(all) => Some(table.apart.get_or_init(|| all)),
        Err(crate::Error::Damaged { .. }) => Some(table.apart.get_or_init(Vec::new)),
        Err(_) => None,
    };
    let all = table.apart.get().or_else(read).filter(|all| !all.is_empty())?;
    let rest = &all[all.partition_point(|(first, _)| *first < range.start)..];
    Some(&rest[..rest.partition_point(|(first, _)| range.contains(first))])
}

fn keyspace_of(key: &[u8]) -> Option<KeyspaceId> {
    key::decode(key).map(|(id, _)| id)
}

/// Reads a table for [`LiveTable::apart`].
fn groups_of_values(table: &LiveTable) -> Result<Vec<(Bytes, u64)>> {
    let (mut cursor, mut all) = (table.sequential_cursor(READ_BYTES), Vec::<(Bytes, u64)>::new());
    let group_bytes = (table.meta.apart_bytes() / GROUPS).min(GROUP_BYTES_MAX);
    cursor.seek(b"", Timestamp::MAX)?;
    while let Some(entry) = cursor.entry() {
        if let Stored::Apart(handle) = entry.value {
            let (bytes, keyspace) = (u64::from(handle.record_bytes), keyspace_of(entry.key));
            match all.last_mut() {
                Some((first, sum)) if *sum < group_bytes && keyspace_of(first) == keyspace => {
                    *sum += bytes;
                }
                _ => all.push((Bytes::copy_from_slice(entry.key), bytes)),
            }
        }
        cursor.next()?;
    }
    Ok(all)
}

/// Returns the bytes of a range in the file of a table.
fn own_bytes(table: &LiveTable, range: &KeyRange) -> Result<u64> {
    let (meta, table) = (&table.meta, table.table());
    let Some(bounds) = &meta.bounds else { return Ok(0) };
    let start = if bounds.first_key < range.start { table.bytes_before(&range.start)? } else { 0 };
    let end = match &range.end {
        Some(end) if bounds.last_key >= *end => table.bytes_before(end)?,
        _ => meta.bytes,
    };
    Ok(end.saturating_sub(start))
}

fn parts(tables: &[&Arc<LiveTable>], range: &KeyRange, parts: Parts) -> Result<Vec<Part>> {
    let mut all = Vec::new();
    for (number, table) in tables.iter().enumerate() {
        let with_values = match own_bytes(table, range)? {
            0 => 1.0,
            _ if groups_in(table, range).is_some() => 1.0,
            own => bytes_of(table, range)? as f64 / own as f64,
        };
        table.table().visit_parts(range, parts, |end, bytes| {
            let bytes = (bytes as f64 * with_values) as u64;
            all.push(Part { end: Bytes::copy_from_slice(end), bytes, table: number });
        })?;
    }
    Ok(all)
}

/// Sorts parts, and returns the one whose end has about half of their bytes before it; `None` if
/// that would be the last one.
fn halving(parts: &mut [Part]) -> Option<&Part> {
    parts.sort_unstable_by(|a, b| a.end.cmp(&b.end));
    let half = parts.iter().map(|part| part.bytes).sum::<u64>() / 2;
    let mut before = 0;
    let found = parts.iter().find(|part| {
        before += part.bytes;
        before >= half
    })?;
    (found.end < parts.last()?.end).then_some(found)
}

/// Cuts a long key so that it stays in the range, and behind the keys that tables have before it.
fn shortened(key: Bytes, tables: &[&Arc<LiveTable>], range: &KeyRange) -> Result<Bytes> {
    let mut bytes = border(&range.start, &key).len();
    for table in tables {
        if bytes == key.len() {
            break;
        }
        let mut cursor = table.cursor();
        cursor.seek_before(&key, Timestamp::MAX)?;
        bytes = bytes.max(cursor.entry().map_or(0, |before| border(before.key, &key).len()));
    }
    Ok(Bytes::copy_from_slice(&key[..bytes]))
}

/// Returns the middle one of the keys that a table has in a range. A large value counts as a row
/// for each of its bytes.
fn middle_row(table: &LiveTable, range: &KeyRange) -> Result<Option<Bytes>> {
    let weigh = |cursor: &LiveCursor| {
        cursor.entry().filter(|it| range.contains(it.key)).map(|entry| match entry.value {
            Stored::Apart(handle) => u64::from(handle.record_bytes),
            _ => 1,
        })
    };
    // Twice over its keys, so that only one is kept.
    let (mut cursor, mut total, mut before) = (table.cursor(), 0, 0);
    cursor.seek(&range.start, Timestamp::MAX)?;
    while let Some(weight) = weigh(&cursor) {
        total += weight;
        cursor.next()?;
    }
    cursor.seek(&range.start, Timestamp::MAX)?;
    while let Some((weight, entry)) = weigh(&cursor).zip(cursor.entry()) {
        if before > 0 && 2 * before + weight >= total && entry.key > &range.start[..] {
            return Ok(Some(Bytes::copy_from_slice(entry.key)));
        }
        before += weight;
        cursor.next()?;
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_bytes_are_before_the_key_that_is_found() {
        let check = |parts: &[(&'static str, u64)], expected| {
            let part =
                |&(end, bytes): &(&'static str, u64)| Part { end: end.into(), bytes, table: 0 };
            let mut parts: Vec<_> = parts.iter().map(part).collect();
            assert_eq!(halving(&mut parts).map(|part| &part.end[..]), expected);
        };
        let run = [("c", 100), ("f", 100), ("i", 100), ("l", 100)];
        check(&run, Some(b"f"));
        check(&run[1..], Some(b"i"));
        check(&[("b", 250), ("f", 150)], Some(b"b"));
        // An upper run over all keys moves nothing.
        check(&[&run[..], &[("g", 10), ("k", 10)]].concat(), Some(b"g"));
        check(&[("b", 100), ("f", 250)], None);
        check(&run[..1], None);
        check(&[], None);
    }
}
