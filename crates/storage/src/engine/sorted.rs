//! Tables written from sorted versions, without a memtable.

use std::sync::Arc;

use base::Timestamp;

use super::Engine;
use crate::directory::{FileId, FileKind, NewFile};
use crate::manifest::{Edit, TableMeta};
use crate::table::TableBuilder;
use crate::value::Stored;
use crate::values::ValueWriter;
use crate::version::{Opened, TreeId};
use crate::{Result, Value};

/// Writes versions to new tables of one run, which are not part of the database yet. Removes them
/// if dropped before its end.
pub(super) struct SortedWriter {
    engine: Arc<Engine>,
    /// The run of the tables; without one, each is a run.
    run: Option<u64>,
    /// For the properties of the tables of a bulk load.
    pub(super) loaded_after: Timestamp,
    /// The length of the next table, and that of all before it.
    table_bytes: u64,
    written_bytes: u64,
    builder: Option<(u64, TreeId, TableBuilder)>,
    apart: ValueWriter,
    written: Vec<TableMeta>,
    created: Vec<FileId>,
}

impl SortedWriter {
    pub(super) fn new(engine: &Arc<Engine>, run: Option<u64>) -> SortedWriter {
        SortedWriter {
            engine: engine.clone(),
            run,
            loaded_after: Timestamp::ZERO,
            table_bytes: engine.tables.grown(&engine.compaction).table_bytes,
            written_bytes: 0,
            builder: None,
            apart: ValueWriter::new(engine.tables.run_options(Timestamp::ZERO).table),
            written: Vec::new(),
            created: Vec::new(),
        }
    }

    /// Returns the key that was added last; empty if there was none.
    pub(super) fn last_key(&self) -> &[u8] {
        self.builder.as_ref().and_then(|(.., builder)| builder.last_key()).unwrap_or_default()
    }

    /// Adds a version of a key that belongs to a tree. Keys must not descend, and the versions of a
    /// key must, from the newest to the oldest.
    ///
    /// # Errors
    /// The system's errors, `DiskFull` among them: nothing more can be added then.
    pub(super) fn add(
        &mut self,
        tree: TreeId,
        key: &[u8],
        ts: Timestamp,
        value: Value<'_>,
    ) -> Result<()> {
        let SortedWriter { engine, builder, apart, created, table_bytes, loaded_after, .. } = self;
        let ends_here = |(_, of, builder): &(u64, TreeId, TableBuilder)| {
            let is_full = *of != tree || builder.bytes() >= *table_bytes;
            is_full && builder.last_key() != Some(key)
        };
        if builder.as_ref().is_some_and(ends_here) {
            self.finish_table()?;
            self.written_bytes += self.written.last().map_or(0, |table| table.bytes);
            let grown = self.engine.tables.grown_by(&self.engine.compaction, self.written_bytes);
            self.table_bytes = grown.table_bytes;
            return self.add(tree, key, ts, value);
        }
        let mut create = |kind| {
            let file = engine.tables.create(kind)?;
            created.push(FileId { kind, number: file.number });
            Ok::<_, crate::Error>(file)
        };
        let (_, _, builder) = match builder {
            Some(builder) => builder,
            None => {
                let NewFile { number, file, path } = create(FileKind::Table)?;
                let options = engine.tables.run_options(Timestamp::ZERO).table;
                let new = TableBuilder::new(file, &path, options).loaded_after(*loaded_after);
                builder.insert((number, tree, new))
            }
        };
        let value = match value {
            Value::Put(value) if apart.is_apart(key, value) => {
                Stored::Apart(apart.put(key, value, || create(FileKind::Values))?)
            }
            Value::Put(value) => Stored::Put(value),
            Value::Tombstone => Stored::Tombstone,
        };
        builder.add(key, ts, value)
    }

    /// Completes the tables and makes them durable. Returns the edit that adds them, on level 0.
    ///
    /// # Errors
    /// The system's errors, `DiskFull` among them: all files are removed then.
    pub(super) fn finish(mut self) -> Result<(Edit, Opened)> {
        // Finish the values first: recovery may find a table by its file, and then expects its
        // values.
        let added_values = self.apart.finish()?;
        self.finish_table()?;
        let added = std::mem::take(&mut self.written);
        let written = Edit { added, added_values, ..Edit::default() };
        let opened = self.engine.tables.open_written(&written, |_| true)?;
        // From here on the caller removes the files.
        self.created.clear();
        Ok((written, opened))
    }

    fn finish_table(&mut self) -> Result<()> {
        if let Some((number, tree, builder)) = self.builder.take() {
            let summary = builder.finish()?;
            let run = self.run.unwrap_or(number);
            self.written.push(TableMeta::new(number, 0, &summary).placed(tree, run));
        }
        Ok(())
    }
}

impl Drop for SortedWriter {
    fn drop(&mut self) {
        self.engine.tables.discard(self.created.drain(..));
    }
}
