//! The live value files, and how many bytes of each are in use.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::Graveyard;
use crate::directory::FileId;
use crate::manifest::TableMeta;
use crate::table::{BlockCache, Place};
use crate::values::{Record, ValueHandle, ValueUse, ValuesFile, ValuesMeta};
use crate::{Error, Result, Stored};

/// Largest value that the block cache holds, in bytes. A longer one takes a while to copy even from
/// the cache, and would evict a hundred blocks.
const CACHED_BYTES_MAX: u32 = 64 << 10;

/// A value file of a version.
pub struct LiveValues {
    file: ValuesFile,
    cache: Option<Arc<BlockCache>>,
}

impl LiveValues {
    /// Returns an open file as part of a version.
    pub fn new(file: ValuesFile, cache: Option<Arc<BlockCache>>) -> LiveValues {
        LiveValues { file, cache }
    }

    /// Returns the file's metadata.
    pub fn meta(&self) -> ValuesMeta {
        self.file.meta()
    }

    fn read(&self, key: &[u8], handle: ValueHandle) -> Result<Bytes> {
        let is_small = handle.value_bytes <= CACHED_BYTES_MAX;
        let Some(cache) = self.cache.as_ref().filter(|_| is_small) else {
            return self.file.read(key, handle);
        };
        if let Some(value) = cache.value(handle.file, handle.offset) {
            return Ok(value);
        }
        let value = self.file.read(key, handle)?;
        cache.insert_value(handle, &value);
        Ok(value)
    }
}

/// The value files of a version, in the order of their numbers.
#[derive(Clone, Default)]
pub struct ValueFiles {
    files: Vec<Arc<LiveValues>>,
    /// By the numbers of the files. With random keys each table refers to nearly each file, so an
    /// edit changes these sums, and does not add them up anew.
    used: BTreeMap<u64, Used>,
}

/// How many tables refer to a value file, and to how many of its bytes.
#[derive(Clone, Copy, Default, PartialEq)]
struct Used {
    tables: u64,
    bytes: u64,
}

impl ValueFiles {
    /// Returns the files.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<LiveValues>> {
        self.files.iter()
    }

    /// Returns the bytes of a file that tables refer to.
    pub(crate) fn live_bytes(&self, file: u64) -> u64 {
        self.used.get(&file).map_or(0, |used| used.bytes)
    }

    /// Returns the same for all files together.
    pub(crate) fn all_live_bytes(&self) -> u64 {
        self.used.values().map(|used| used.bytes).sum()
    }

    /// Returns the value of a key from the form in a table; `None` for a tombstone.
    ///
    /// # Errors
    /// As [`ValuesFile::read`].
    pub fn fetch(&self, key: &[u8], place: Place) -> Result<Option<Bytes>> {
        match place {
            Place::Inline(value) => Ok(Some(value)),
            Place::Apart(handle) => self.read(key, handle).map(Some),
            Place::Tombstone => Ok(None),
        }
    }

    /// Calls `take` with the value behind a table's entry; with `None` for a tombstone.
    ///
    /// # Errors
    /// As [`ValuesFile::read`].
    #[inline]
    pub fn with_value<T>(
        &self,
        key: &[u8],
        stored: Stored<'_>,
        take: impl FnOnce(Option<&[u8]>) -> T,
    ) -> Result<T> {
        match stored {
            Stored::Put(value) => Ok(take(Some(value))),
            Stored::Apart(handle) => Ok(take(Some(&self.read(key, handle)?))),
            Stored::Tombstone => Ok(take(None)),
        }
    }

    /// Reads a value.
    ///
    /// # Errors
    /// As [`ValuesFile::read`].
    pub fn read(&self, key: &[u8], handle: ValueHandle) -> Result<Bytes> {
        self.find(handle)?.read(key, handle)
    }

    /// Reads the stored form of a value, so that a compaction can copy it.
    ///
    /// # Errors
    /// As [`ValuesFile::read`].
    pub(crate) fn record(&self, key: &[u8], handle: ValueHandle) -> Result<Record> {
        self.find(handle)?.file.record(key, handle)
    }

    fn find(&self, handle: ValueHandle) -> Result<&LiveValues> {
        let found = self.files.binary_search_by_key(&handle.file, |file| file.meta().number);
        let missing = |_| {
            // The manifest lists every file that the tables' properties name, but this entry names
            // another.
            let path = FileId::values(handle.file).name();
            Error::damaged(path.as_ref(), handle.offset, "a table refers to a value file in vain")
        };
        found.map(|at| &*self.files[at]).map_err(missing)
    }

    /// Returns the files, old and new, that are referred to once some tables have replaced others.
    pub(super) fn next<'t>(
        &self,
        opened: Vec<LiveValues>,
        removed: impl Iterator<Item = &'t TableMeta>,
        added: impl Iterator<Item = &'t TableMeta>,
    ) -> ValueFiles {
        let mut used = self.used.clone();
        // The sums wrap, because a manifest may claim any lengths.
        for of in added.flat_map(|table| &table.values) {
            let Used { tables, bytes } = used.entry(of.file).or_default();
            (*tables, *bytes) = (*tables + 1, bytes.wrapping_add(of.bytes));
        }
        for of in removed.flat_map(|table| &table.values) {
            let Used { tables, bytes } = used.get_mut(&of.file).expect("its table was added");
            (*tables, *bytes) = (*tables - 1, bytes.wrapping_sub(of.bytes));
        }
        used.retain(|_, used| used.tables > 0);
        let new = opened.into_iter().map(Arc::new);
        let mut files: Vec<_> = self.files.iter().cloned().chain(new).collect();
        files.retain(|file| used.contains_key(&file.meta().number));
        files.sort_by_key(|file| file.meta().number);
        ValueFiles { files, used }
    }

    /// Returns true if the sums are those of these tables.
    pub(super) fn are_used_by<'t>(&self, tables: impl Iterator<Item = &'t TableMeta>) -> bool {
        ValueFiles::default().next(Vec::new(), std::iter::empty(), tables).used == self.used
    }

    /// Marks the files that `kept` does not have: each moves to the graveyard once no reader has it
    /// any more.
    pub(super) fn mark_obsolete_but(&self, kept: &ValueFiles, graveyard: &Arc<Graveyard>) {
        for file in &self.files {
            let number = file.meta().number;
            if kept.files.binary_search_by_key(&number, |kept| kept.meta().number).is_err() {
                file.file.mark_obsolete(graveyard);
            }
        }
    }
}

/// Returns the references of tables to value files, in the order of the files.
pub fn uses_of<'t>(tables: impl Iterator<Item = &'t TableMeta>) -> Vec<ValueUse> {
    let mut uses = BTreeMap::<u64, ValueUse>::new();
    for more in tables.flat_map(|table| &table.values) {
        let of =
            uses.entry(more.file).or_insert(ValueUse { file: more.file, ..ValueUse::default() });
        of.values = of.values.saturating_add(more.values);
        of.bytes = of.bytes.saturating_add(more.bytes);
    }
    uses.into_values().collect()
}
