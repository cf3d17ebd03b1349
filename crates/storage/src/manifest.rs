//! The manifest: the list of live tables, and the position from which the log is still needed.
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
//!
//! # Rewritten whole, switched by a rename
//! Each edit writes the whole new state to `MANIFEST.tmp`, syncs it, renames it over `MANIFEST` and
//! syncs the folder.
//!
//! ```text
//!   create MANIFEST.tmp ── write ── sync ── rename ── sync folder ── apply returns
//!   <────────── a crash here: the old state ─────><─ old or new ─><─ the new state
//! ```
//!
//! The file was synced before it got the name `MANIFEST`, so it is never torn: **every bad byte in
//! it is damage**, and there is no tail to reason about. The usual alternative, a log of edits with
//! an atomic pointer to it (LevelDB's `CURRENT`), has to distinguish a torn last edit, which may be
//! cut off, from bit rot in an acknowledged one, which may not. That is not always possible,
//! because nothing after the last edit vouches for it. The price: a table costs some hundred bytes,
//! so with ten thousand tables each edit writes one megabyte. Tables get longer, up to a limit,
//! before that outweighs a flush (`compaction/growth.rs`). Should that not be enough, edits can be
//! appended behind this same interface.
//!
//! # Invariants
//! * A table is named only after its file and its folder are durable: see [`Manifest::apply`].
//! * Timestamps, the log start and the next file number never decrease; no number is used twice.
//! * Each table belongs to tree 0 or to a listed tree.
//! * A value file is listed if and only if a table uses it.
//!
//! # Not here
//! Removal of files that are no longer named ([`crate::directory`] lists them); which tables a
//! level may hold (see [`crate::compaction`]).

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::codec::{self, Reader, Truncated};
use base::{Timestamp, checksum, text};
use bytes::Bytes;
use env::{Disk, OpenMode};

use crate::directory::{DatabaseId, FileId, Replacement};
use crate::table::{Table, TableBounds, TableSummary};
use crate::values::{ValueUse, ValuesMeta};
use crate::version::{LEVELS, Style, TreeId};
use crate::{Error, Result};

/// Name of the manifest in the directory of a database.
pub const MANIFEST_NAME: &str = "MANIFEST";

/// The format version that is written, and the newest that can be read.
const FORMAT_VERSION: u32 = 3;

const MAGIC: [u8; 8] = *b"\x89HOLMM\r\n";

/// Magic, version, length and checksum.
const HEADER_BYTES: usize = 20;

static NO_KEY: Bytes = Bytes::new();

/// The manifest's entry of one table.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TableMeta {
    /// The number in its file name.
    pub number: u64,
    /// Length of the file.
    pub bytes: u64,
    /// Number of entries, tombstones included.
    pub entries: u64,
    /// Number of tombstones.
    pub tombstones: u64,
    /// Level in the tree; 0 is the newest.
    pub level: u8,
    /// The range of its keys and timestamps; `None` if it has no entries. With `ts_override`, both
    /// timestamps are that one.
    pub bounds: Option<TableBounds>,
    /// The tree it is part of.
    pub tree: TreeId,
    /// Tables of level 0 with the same run number form one sorted run; the run with the larger
    /// number is newer. Below level 0 it has no meaning.
    pub run: u64,
    /// Number of distinct user keys: the other entries are old versions.
    pub distinct_keys: u64,
    /// Bytes of keys and inline values, before compression.
    pub raw_bytes: u64,
    /// The commit timestamp of all its entries, if they were written with timestamp zero because it
    /// was not known yet, as in a bulk load.
    pub ts_override: Option<Timestamp>,
    /// Its values in value files, in ascending order of file numbers.
    pub values: Vec<ValueUse>,
}

impl TableMeta {
    /// Returns about how many bytes the table takes in the manifest.
    pub(crate) fn name_bytes(&self) -> u64 {
        const NUMBERS_BYTES: usize = 50;
        const USE_BYTES: usize = 8;
        let keys = self.bounds.as_ref().map_or(0, |it| it.first_key.len() + it.last_key.len());
        (NUMBERS_BYTES + keys + USE_BYTES * self.values.len()) as u64
    }

    /// Returns the entry of a new table, in tree 0, and at level 0 in a run of its own.
    pub fn new(number: u64, level: u8, summary: &TableSummary) -> TableMeta {
        let properties = &summary.properties;
        TableMeta {
            number,
            bytes: summary.bytes,
            entries: properties.entries,
            tombstones: properties.tombstones,
            level,
            bounds: properties.bounds.clone(),
            tree: TreeId::DEFAULT,
            run: number,
            distinct_keys: properties.distinct_keys,
            raw_bytes: properties.key_bytes + properties.value_bytes,
            ts_override: None,
            values: properties.values.clone(),
        }
    }

    /// Puts the table into a tree and a run.
    #[must_use]
    pub fn placed(self, tree: TreeId, run: u64) -> TableMeta {
        TableMeta { tree, run, ..self }
    }

    /// Sets the commit timestamp of all entries, which were written with timestamp zero.
    #[must_use]
    pub fn committed_at(mut self, ts: Timestamp) -> TableMeta {
        self.ts_override = Some(ts);
        if let Some(bounds) = &mut self.bounds {
            (bounds.ts_min, bounds.ts_max) = (ts, ts);
        }
        self
    }

    /// Returns the number of entries that are old versions of their keys or tombstones: a
    /// compaction to the last level drops them once the watermark has passed the table.
    pub fn garbage_entries(&self) -> u64 {
        self.entries.saturating_sub(self.distinct_keys).saturating_add(self.tombstones)
    }

    /// Returns the bytes in value files that the table refers to.
    pub fn apart_bytes(&self) -> u64 {
        self.values.iter().map(|of| of.bytes).sum()
    }

    /// Returns the newest timestamp; zero if there are no entries.
    pub fn ts_max(&self) -> Timestamp {
        self.bounds.as_ref().map_or(Timestamp::ZERO, |bounds| bounds.ts_max)
    }

    /// Returns the oldest timestamp; the maximum if there are no entries.
    pub fn ts_min(&self) -> Timestamp {
        self.bounds.as_ref().map_or(Timestamp::MAX, |bounds| bounds.ts_min)
    }

    /// Returns the smallest key; empty if there are no entries.
    pub fn first_key(&self) -> &Bytes {
        self.bounds.as_ref().map_or(&NO_KEY, |bounds| &bounds.first_key)
    }

    /// Returns the largest key; empty if there are no entries.
    pub fn last_key(&self) -> &Bytes {
        self.bounds.as_ref().map_or(&NO_KEY, |bounds| &bounds.last_key)
    }

    /// Returns true if the table may contain a key from `first` to `last`, both included.
    pub fn overlaps(&self, first: &[u8], last: &[u8]) -> bool {
        self.bounds.as_ref().is_some_and(|b| &b.first_key[..] <= last && &b.last_key[..] >= first)
    }

    /// Checks that an open table is the one that the manifest names, and not another valid table
    /// that got its name, for example from an older copy.
    ///
    /// # Errors
    /// [`Error::Damaged`] if it differs in length, counts or bounds.
    pub fn check(&self, table: &Table) -> Result<()> {
        let summary = TableSummary { bytes: table.bytes(), properties: table.properties().clone() };
        let mut found = TableMeta {
            // Not stored in the table, or in format 1 not in the manifest.
            tree: self.tree,
            run: self.run,
            distinct_keys: self.distinct_keys,
            raw_bytes: self.raw_bytes,
            ..TableMeta::new(self.number, self.level, &summary)
        };
        if let Some(ts) = self.ts_override
            && found.ts_min() == Timestamp::ZERO
            && found.ts_max() == Timestamp::ZERO
        {
            found = found.committed_at(ts);
        }
        if found == *self {
            return Ok(());
        }
        let what = format!("this is {found}, and the manifest names {self}");
        Err(Error::damaged(table.path(), 0, what))
    }
}

/// The live state of a database directory.
///
/// # Invariants
/// * Each table's number is below `next_file_number`, and is its key in the map.
/// * Timestamps in tables are not above `last_ts`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManifestState {
    /// The live tables by number.
    pub tables: BTreeMap<u64, TableMeta>,
    /// The value files that the tables refer to, by number.
    pub values: BTreeMap<u64, ValuesMeta>,
    /// The compaction styles of all trees except tree 0, which is leveled.
    pub styles: BTreeMap<TreeId, Style>,
    /// All commits up to this one are in tables.
    pub checkpoint_ts: Timestamp,
    /// The log position at which replay begins.
    pub log_start: u64,
    /// The index that the log had reached: the next record gets a higher one, even if no record is
    /// left.
    pub log_index: u64,
    /// The number of the next new file, or run.
    pub next_file_number: u64,
    /// Reads before this timestamp are rejected, because versions they need may be gone.
    pub gc_watermark: Timestamp,
    /// Timestamps up to this one must not be assigned again.
    pub last_ts: Timestamp,
}

impl Default for ManifestState {
    fn default() -> ManifestState {
        ManifestState {
            tables: BTreeMap::new(),
            values: BTreeMap::new(),
            styles: BTreeMap::new(),
            checkpoint_ts: Timestamp::ZERO,
            log_start: 0,
            log_index: 0,
            // Zero stands for "no file".
            next_file_number: 1,
            gc_watermark: Timestamp::ZERO,
            last_ts: Timestamp::ZERO,
        }
    }
}

/// A change of the state. `None` and empty lists change nothing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Edit {
    /// Tables that become live.
    pub added: Vec<TableMeta>,
    /// Numbers of tables that are no longer live. A table that is also in `added` only changes its
    /// place.
    pub removed: Vec<u64>,
    /// New value files that added tables refer to. Value files without references are removed
    /// automatically.
    pub added_values: Vec<ValuesMeta>,
    /// New trees, and trees that change their style.
    pub styles: Vec<(TreeId, Style)>,
    /// See [`ManifestState::checkpoint_ts`].
    pub checkpoint_ts: Option<Timestamp>,
    /// See [`ManifestState::log_start`].
    pub log_start: Option<u64>,
    /// See [`ManifestState::log_index`].
    pub log_index: Option<u64>,
    /// See [`ManifestState::next_file_number`]; it always rises above all added tables and their
    /// runs.
    pub next_file_number: Option<u64>,
    /// See [`ManifestState::gc_watermark`].
    pub gc_watermark: Option<Timestamp>,
    /// See [`ManifestState::last_ts`]; it always rises to the newest timestamp of all added tables.
    pub last_ts: Option<Timestamp>,
}

impl Edit {
    /// Returns the files added by the edit, including tables that only change their place.
    pub fn added_files(&self) -> impl Iterator<Item = FileId> {
        let tables = self.added.iter().map(|meta| FileId::table(meta.number));
        tables.chain(self.added_values.iter().map(|meta| FileId::values(meta.number)))
    }
}

impl ManifestState {
    /// Changes the state.
    ///
    /// # Panics
    /// If the edit removes a table that is not live, adds one that is, or decreases a value that
    /// may only rise; if a table refers to a missing value file.
    pub fn apply(&mut self, edit: &Edit) {
        self.styles.extend(edit.styles.iter().copied());
        for number in &edit.removed {
            let removed = self.tables.remove(number);
            assert!(removed.is_some(), "an edit removes table {number}, which is not live");
        }
        for table in &edit.added {
            // Runs and files share one numbering, and a run may have the highest number.
            let last_number = table.number.max(table.run);
            self.next_file_number = self.next_file_number.max(last_number.saturating_add(1));
            if let Some(bounds) = &table.bounds {
                self.last_ts = self.last_ts.max(bounds.ts_max);
            }
            let old = self.tables.insert(table.number, table.clone());
            assert!(old.is_none(), "an edit adds table {}, which is live", table.number);
        }
        for values in &edit.added_values {
            self.next_file_number = self.next_file_number.max(values.number.saturating_add(1));
            let old = self.values.insert(values.number, *values);
            assert!(old.is_none(), "an edit adds value file {}, which is live", values.number);
        }
        let used = self.used_values();
        self.values.retain(|number, _| used.contains(number));
        let is_there = used.iter().all(|number| self.values.contains_key(number));
        assert!(is_there, "an edit leaves a table without its value file");
        raise(&mut self.checkpoint_ts, edit.checkpoint_ts, "the checkpoint timestamp");
        raise(&mut self.log_start, edit.log_start, "the log start");
        raise(&mut self.log_index, edit.log_index, "the log index");
        raise(&mut self.gc_watermark, edit.gc_watermark, "the garbage watermark");
        // These two may have risen above already.
        self.next_file_number = self.next_file_number.max(edit.next_file_number.unwrap_or(0));
        self.last_ts = self.last_ts.max(edit.last_ts.unwrap_or(Timestamp::ZERO));
        debug_assert_eq!(self.check_invariants(), Ok(()));
    }

    /// Returns the numbers of the value files that tables refer to.
    fn used_values(&self) -> BTreeSet<u64> {
        self.tables.values().flat_map(|table| &table.values).map(|of| of.file).collect()
    }

    /// Returns the files of all tables and values.
    pub fn files(&self) -> impl Iterator<Item = FileId> {
        let tables = self.tables.keys().copied().map(FileId::table);
        tables.chain(self.values.keys().copied().map(FileId::values))
    }

    /// Checks the invariants.
    ///
    /// # Errors
    /// A description of the violated invariant.
    pub fn check_invariants(&self) -> std::result::Result<(), String> {
        let used = self.used_values();
        if let Some(number) = used.iter().find(|number| !self.values.contains_key(number)) {
            return Err(format!("a table refers to value file {number}, which is not listed"));
        }
        for (&number, values) in &self.values {
            if number != values.number || number >= self.next_file_number {
                return Err(format!(
                    "value file {number} is listed as {}, below file {}",
                    values.number, self.next_file_number
                ));
            }
            if !used.contains(&number) || self.tables.contains_key(&number) {
                return Err(format!("value file {number} is used by no table, or is one"));
            }
        }
        for (&number, table) in &self.tables {
            if number != table.number || number >= self.next_file_number {
                return Err(format!(
                    "table {number} is listed as {}, below file {}",
                    table.number, self.next_file_number
                ));
            }
            let ts_max = table.ts_max();
            if ts_max > self.last_ts {
                return Err(format!("table {number} ends at {ts_max}, after {}", self.last_ts));
            }
            if usize::from(table.level) >= LEVELS {
                return Err(format!("table {number} is at level {}", table.level));
            }
            if table.tree != TreeId::DEFAULT && !self.styles.contains_key(&table.tree) {
                return Err(format!("table {number} is of {}, which is not listed", table.tree));
            }
            if table.bounds.is_none() != (table.entries == 0) {
                return Err(format!("table {number} has entries without bounds, or the reverse"));
            }
        }
        Ok(())
    }

    fn encode(&self, id: DatabaseId) -> Vec<u8> {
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

fn raise<T: PartialOrd + Copy + std::fmt::Display>(old: &mut T, new: Option<T>, what: &str) {
    if let Some(new) = new {
        assert!(new >= *old, "an edit takes {what} back from {old} to {new}");
        *old = new;
    }
}

/// The manifest of an open database.
pub struct Manifest {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    id: DatabaseId,
    state: ManifestState,
    /// An earlier switch failed, and it is unknown which of two states is on disk.
    is_uncertain: bool,
}

impl Manifest {
    /// Writes the manifest of a new database, replacing any other.
    ///
    /// # Durability
    /// The empty state is durable once this returns.
    ///
    /// # Errors
    /// [`Error::DiskFull`] and [`Error::Io`] when the file cannot be written.
    pub fn create(disk: Arc<dyn Disk>, directory: &Path, id: DatabaseId) -> Result<Manifest> {
        Manifest::replace(disk, directory, id, ManifestState::default())
    }

    /// Atomically writes a manifest with `state`, replacing any other.
    ///
    /// # Durability
    /// The state is durable once this returns; a crash before leaves the old manifest or the new.
    ///
    /// # Errors
    /// As [`Manifest::create`].
    pub(crate) fn replace(
        disk: Arc<dyn Disk>,
        directory: &Path,
        id: DatabaseId,
        state: ManifestState,
    ) -> Result<Manifest> {
        Replacement::write(&*disk, directory, MANIFEST_NAME, &state.encode(id))?.switch()?;
        let directory = directory.to_path_buf();
        Ok(Manifest { disk, directory, id, state, is_uncertain: false })
    }

    /// Reads the manifest of a database.
    ///
    /// # Errors
    /// [`Error::Damaged`] if it is missing, damaged, or another database's; [`Error::NewerFormat`]
    /// if a newer program wrote it; [`Error::Io`] if it cannot be read.
    pub fn open(disk: Arc<dyn Disk>, directory: &Path, id: DatabaseId) -> Result<Manifest> {
        let (state, found_id) = Manifest::read(&*disk, directory)?;
        if found_id != id {
            let what = format!("it belongs to database {found_id}, and this is database {id}");
            return Err(Error::damaged(&directory.join(MANIFEST_NAME), HEADER_BYTES as u64, what));
        }
        let directory = directory.to_path_buf();
        Ok(Manifest { disk, directory, id, state, is_uncertain: false })
    }

    /// Reads a manifest without opening the database, for tools.
    ///
    /// # Errors
    /// As [`Manifest::open`], except that it may belong to any database.
    pub fn read(disk: &dyn Disk, directory: &Path) -> Result<(ManifestState, DatabaseId)> {
        Manifest::read_file(disk, directory.join(MANIFEST_NAME))
    }

    /// The same for a file of any name.
    ///
    /// # Errors
    /// As [`Manifest::read`].
    pub fn read_file(disk: &dyn Disk, path: PathBuf) -> Result<(ManifestState, DatabaseId)> {
        let file = match disk.open(&path, OpenMode::Read) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Err(Error::damaged(&path, 0, "the manifest is missing"));
            }
            opened => opened.map_err(Error::io(&path, "open"))?,
        };
        let bytes = file.read_all().map_err(Error::io(&path, "read"))?;
        decode(&bytes).map_err(|bad| match bad {
            Bad::Newer(found) => Error::NewerFormat { path, found, known: FORMAT_VERSION },
            Bad::Damaged(offset, what) => Error::damaged(&path, offset as u64, what),
        })
    }

    /// Returns the current state.
    pub fn state(&self) -> &ManifestState {
        &self.state
    }

    /// Returns true if the state on disk is known, because the last switch did not fail.
    pub fn is_certain(&self) -> bool {
        !self.is_uncertain
    }

    /// Changes the state. The files of added tables must be durable, their names included, before;
    /// the files of removed tables may be deleted after.
    ///
    /// # Durability
    /// The new state is durable once this returns.
    ///
    /// # Errors
    /// [`Error::DiskFull`] and [`Error::Io`] when it cannot be written. The state is then the old
    /// one, and this or another edit can be tried. If the failure was in the very last steps, a
    /// crash may leave either state on disk until an edit succeeds: while [`Manifest::is_certain`]
    /// returns false, **no table of either state may be deleted**. The next edit writes and syncs a
    /// whole new file, so it does not depend on the result of this one.
    ///
    /// # Panics
    /// As [`ManifestState::apply`].
    pub fn apply(&mut self, edit: &Edit) -> Result<()> {
        let mut state = self.state.clone();
        state.apply(edit);
        let bytes = state.encode(self.id);
        let replacement = Replacement::write(&*self.disk, &self.directory, MANIFEST_NAME, &bytes)?;
        self.is_uncertain = true;
        replacement.switch()?;
        self.is_uncertain = false;
        self.state = state;
        Ok(())
    }
}

/// The reason why a manifest cannot be used.
enum Bad {
    Damaged(usize, String),
    Newer(u32),
}

fn decode(bytes: &[u8]) -> std::result::Result<(ManifestState, DatabaseId), Bad> {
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
) -> std::result::Result<(ManifestState, DatabaseId), Truncated> {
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

fn decode_table(
    reader: &mut Reader<'_>,
    version: u32,
) -> std::result::Result<TableMeta, Truncated> {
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

fn decode_flag(reader: &mut Reader<'_>) -> std::result::Result<bool, Truncated> {
    match reader.varint()? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(Truncated),
    }
}

impl std::fmt::Display for TableMeta {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let TableMeta { number, bytes, entries, level, tree, .. } = self;
        write!(f, "table {number}")?;
        if *tree != TreeId::DEFAULT {
            write!(f, " of {tree}")?;
        }
        write!(f, " level {level}: {bytes} bytes, {entries} entries")?;
        match &self.bounds {
            Some(bounds) => {
                let (first, last) = (
                    text::escape_short(&bounds.first_key, 32),
                    text::escape_short(&bounds.last_key, 32),
                );
                write!(f, ", {first}..={last} @{}..=@{}", bounds.ts_min, bounds.ts_max)
            }
            None => Ok(()),
        }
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

#[cfg(test)]
mod tests;
