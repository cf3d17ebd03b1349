//! Reads the intact entries of a damaged table, in order, block by block, for `holm repair`.
//!
//! It uses the indexes but not the filters, so a damaged filter loses no entry. Data blocks of a
//! partition with a damaged index cannot be found, because only the index has their positions.

use std::collections::VecDeque;
use std::io;

use bytes::Bytes;

use super::block::{BlockCursor, Handle};
use super::block_cache::Fill;
use super::cursor::Entry;
use super::data::{DataBlock, DataCursor};
use super::index::decode_handle;
use super::position::Position;
use super::reader::{Table, at};
use crate::{Error, Result};

/// The keys before and after missing entries; `None` is the beginning or end of the table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Gap {
    pub(crate) after: Option<Bytes>,
    pub(crate) before: Option<Bytes>,
}

/// A walk over the entries of all intact blocks.
pub(crate) struct WholeEntries {
    table: Table,
    /// The next partition, and the remaining blocks of the current one.
    partition: usize,
    handles: VecDeque<Handle>,
    cursor: Option<DataCursor>,
    /// The encoded position of the last entry returned.
    last: Vec<u8>,
    /// The key before a gap whose end was not found yet.
    open_gap: Option<Option<Bytes>>,
    gaps: Vec<Gap>,
    damages: Vec<String>,
}

impl WholeEntries {
    /// Returns a walk before the first entry.
    pub(crate) fn new(table: Table) -> WholeEntries {
        WholeEntries {
            table,
            partition: 0,
            handles: VecDeque::new(),
            cursor: None,
            last: Vec::new(),
            open_gap: None,
            gaps: Vec::new(),
            damages: Vec::new(),
        }
    }

    /// Goes to the next entry; returns false if there is none.
    ///
    /// # Errors
    /// If reading fails for another reason than damage, for example a newer format.
    pub(crate) fn next(&mut self) -> Result<bool> {
        loop {
            if !self.step()? {
                if let Some(after) = self.open_gap.take() {
                    self.gaps.push(Gap { after, before: None });
                }
                return Ok(false);
            }
            let Some(cursor) = &self.cursor else { continue };
            let position = cursor.position();
            // Every reader relies on the order, and checksums do not guarantee it.
            if Position::decode(&self.last).is_some_and(|last| last >= position) {
                self.note("an entry is out of order".to_string());
                self.cursor = None;
                continue;
            }
            if let Some(after) = self.open_gap.take() {
                self.gaps.push(Gap { after, before: Some(Bytes::copy_from_slice(position.key)) });
            }
            self.last.clear();
            position.encode(&mut self.last);
            return Ok(true);
        }
    }

    /// Returns the current entry.
    pub(crate) fn entry(&self) -> Option<Entry<'_>> {
        self.cursor.as_ref().map(|cursor| {
            let position = cursor.position();
            Entry { key: position.key, ts: position.ts(), value: cursor.value() }
        })
    }

    /// Returns the damages found so far, and the keys around missing entries.
    pub(crate) fn into_findings(self) -> (Vec<String>, Vec<Gap>) {
        (self.damages, self.gaps)
    }

    /// Moves to the next entry of the current block, or to the first of the next intact one.
    fn step(&mut self) -> Result<bool> {
        if let Some(cursor) = &mut self.cursor {
            match cursor.next() {
                Ok(true) => return Ok(true),
                Ok(false) => {}
                Err(flaw) => self.note(flaw.what.to_string()),
            }
            self.cursor = None;
        }
        while let Some(handle) = self.next_handle()? {
            let inner = &*self.table.inner;
            let entered = try_hard(|| inner.read_data_block(handle, Fill::No));
            let entered = entered.and_then(|block: DataBlock| {
                let mut cursor = DataCursor::new(block);
                let moved = cursor.seek_first().map_err(at(inner.path(), handle.offset))?;
                Ok(moved.then_some(cursor))
            });
            self.cursor = self.tolerate(entered)?.flatten();
            if self.cursor.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn next_handle(&mut self) -> Result<Option<Handle>> {
        loop {
            if let Some(handle) = self.handles.pop_front() {
                return Ok(Some(handle));
            }
            let inner = &*self.table.inner;
            let Some(partition) = inner.partitions.get(self.partition) else { return Ok(None) };
            self.partition += 1;
            let index = partition.handle.index;
            let mut handles = VecDeque::new();
            let read = try_hard(|| inner.index_block(index)).and_then(|block| {
                let mut cursor = BlockCursor::new(block);
                let flaw = at(inner.path(), index.offset);
                let mut is_valid = cursor.seek_first().map_err(&flaw)?;
                while is_valid {
                    let value = cursor.value().as_put().unwrap_or_default();
                    let handle = decode_handle(value).ok().filter(|it| it.end() <= index.offset);
                    let what = "it points to a block that is outside of its partition";
                    handles.push_back(
                        handle.ok_or_else(|| Error::damaged(inner.path(), index.offset, what))?,
                    );
                    is_valid = cursor.next().map_err(&flaw)?;
                }
                Ok(())
            });
            self.tolerate(read)?;
            self.handles = handles;
        }
    }

    /// Records damage, and I/O errors that come from the disk, instead of failing.
    fn tolerate<T>(&mut self, read: Result<T>) -> Result<Option<T>> {
        match read {
            Ok(value) => Ok(Some(value)),
            Err(error) if is_damage(&error) => {
                self.note(error.to_string());
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    fn note(&mut self, what: String) {
        self.damages.push(what);
        let last = Position::decode(&self.last).map(|last| Bytes::copy_from_slice(last.key));
        self.open_gap.get_or_insert(last);
    }
}

/// How often something is read before it counts as lost.
const READS_MAX: u32 = 3;

/// Repeats a read that the disk has failed: what cannot be read is given up for good.
pub(crate) fn try_hard<T>(read: impl Fn() -> Result<T>) -> Result<T> {
    (1..READS_MAX).fold(read(), |last, _| match last {
        Err(Error::Io { .. }) => read(),
        last => last,
    })
}

/// Returns true for damage, and for I/O errors that come from the disk.
pub(crate) fn is_damage(error: &Error) -> bool {
    match error {
        Error::Damaged { .. } => true,
        Error::Io { source, .. } => {
            !matches!(source.kind(), io::ErrorKind::Unsupported | io::ErrorKind::PermissionDenied)
        }
        _ => false,
    }
}
