//! Where in a table keys lie, as far as its indexes tell.

use base::{KeyRange, Timestamp};

use super::block_cache::Fill;
use super::position::Position;
use super::reader::Table;
use crate::Result;

/// How finely a table is divided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Parts {
    /// By its top index, which is in memory.
    Partitions,
    /// By the indexes of its partitions.
    Blocks,
}

impl Table {
    /// Returns how many bytes of the file are before a key, to the block.
    ///
    /// # Errors
    /// As [`Table::get`].
    pub(crate) fn bytes_before(&self, key: &[u8]) -> Result<u64> {
        let inner = &*self.inner;
        let target = Position::new(key, Timestamp::MAX);
        let Some(partition) = inner.partitions.get(inner.top.lower_bound(target)) else {
            return Ok(inner.bytes);
        };
        let metadata = inner.metadata(partition, Fill::Yes)?;
        let block = metadata.handle(metadata.separators.lower_bound(target));
        Ok(block.map_or(partition.handle.filter.offset, |block| block.offset))
    }

    /// Calls `take` for the parts of the table that may have keys of a range: with a key at or
    /// after all of each and before the next one, and its length in the file.
    ///
    /// # Errors
    /// As [`Table::get`].
    pub(crate) fn visit_parts(
        &self,
        range: &KeyRange,
        parts: Parts,
        mut take: impl FnMut(&[u8], u64),
    ) -> Result<()> {
        let inner = &*self.inner;
        let start = Position::new(&range.start, Timestamp::MAX);
        let end = range.end.as_ref().map(|end| Position::new(end, Timestamp::MAX));
        let partitions = inner.partitions.iter().enumerate();
        for (at, partition) in partitions.skip(inner.top.lower_bound(start)) {
            if parts == Parts::Partitions {
                let first = at.checked_sub(1).and_then(|before| inner.partitions.get(before));
                let first = first.map_or(0, |before| before.handle.index.end());
                take(inner.top.get(at).key, partition.handle.index.end() - first);
            } else {
                let metadata = inner.metadata(partition, Fill::Yes)?;
                let blocks = metadata.handles().iter().enumerate();
                for (at, block) in blocks.skip(metadata.separators.lower_bound(start)) {
                    let separator = metadata.separators.get(at);
                    take(separator.key, block.stored_len() as u64);
                    if end.is_some_and(|end| separator >= end) {
                        break;
                    }
                }
            }
            if end.is_some_and(|end| inner.top.get(at) >= end) {
                break;
            }
        }
        Ok(())
    }
}
