//! Merges all tables into one sorted run, when there is no manifest with their arrangement.
//!
//! ```text
//!   tables by their first keys    [a      f][c   k][g  m]          [p        z]
//!   open at once                     1 .. 2 .. 3 .. 2 .. 1 .. 0 ..    1
//!   the run                       [a     e][f     j][k   m]        [p   t][u z]
//! ```
//!
//! A table is opened when the merge reaches its first key and closed at its end, so memory holds
//! only as many blocks as tables overlap in one key.

use std::sync::Arc;

use base::Timestamp;
use env::{Disk, OpenMode};

use super::Limits;
use super::tables::NewTables;
use super::values::{Saver, Values};
use crate::Result;
use crate::compaction::garbage::{Fate, Rule};
use crate::manifest::{Edit, TableMeta};
use crate::open_files::DataFile;
use crate::table::{Entry, Table, TableBuilder, TableContext, WholeEntries};
use crate::version::LEVELS;

/// Writes the intact entries of the tables to new ones of the last level. Of each key only the
/// version visible at the watermark is kept, because older timestamps can no longer be read.
/// Also returns how many entries were intact.
pub(super) fn into_one_run(
    disk: &Arc<dyn Disk>,
    new: &mut NewTables<'_>,
    tables: &[TableMeta],
    values: &Values,
    watermark: Timestamp,
    limits: Limits,
) -> Result<(Edit, u64)> {
    let mut waiting: Vec<&TableMeta> = tables.iter().filter(|it| it.bounds.is_some()).collect();
    // The table with the smallest key is last, and is opened next.
    waiting.sort_by(|a, b| b.first_key().cmp(a.first_key()));
    let mut open: Vec<Source> = Vec::new();
    let mut writer = RunWriter {
        rule: Rule::new(watermark),
        table_bytes: limits.table_bytes,
        builder: None,
        saver: Saver::new(values),
        added: Vec::new(),
    };
    let mut last: Option<(Vec<u8>, Timestamp)> = None;
    let mut intact = 0;
    loop {
        let mut first = first_of(&open);
        while let Some(next) = waiting.last()
            && first.is_none_or(|at| open[at].entry().is_some_and(|it| it.key >= next.first_key()))
        {
            let file = DataFile::open(disk, &new.path(next.number), OpenMode::ReadRandom)?;
            let table = Table::read_from(file, TableContext::default())?;
            let mut source =
                Source { entries: WholeEntries::new(table), ts_override: next.ts_override };
            waiting.pop();
            if source.entries.next()? {
                open.push(source);
            }
            first = first_of(&open);
        }
        let Some(at) = first else { break };
        if let Some(entry) = open[at].entry() {
            // Two tables may hold the same version, and one of them refer to a value that is lost.
            let is_new = last.as_ref().is_none_or(|(key, ts)| key != entry.key || *ts != entry.ts);
            if is_new && writer.add(new, entry)? {
                last = Some((entry.key.to_vec(), entry.ts));
                intact += 1;
            } else if !is_new && !values.is_lost(entry.key, entry.value) {
                intact += 1;
            }
        }
        if !open[at].entries.next()? {
            open.swap_remove(at);
        }
    }
    writer.finish_table()?;
    let mut added_values: Vec<_> = values.whole().collect();
    added_values.extend(writer.saver.finish()?);
    // Files without references are left out when the edit is applied.
    Ok((Edit { added: writer.added, added_values, ..Edit::default() }, intact))
}

/// An open table, positioned on an entry.
struct Source {
    entries: WholeEntries,
    ts_override: Option<Timestamp>,
}

impl Source {
    fn entry(&self) -> Option<Entry<'_>> {
        let entry = self.entries.entry()?;
        Some(Entry { ts: self.ts_override.unwrap_or(entry.ts), ..entry })
    }
}

/// Returns the index of the source with the first entry, by a linear search, because few are open.
fn first_of(open: &[Source]) -> Option<usize> {
    let position = |at: &usize| {
        let entry = open[*at].entry();
        entry.map(|entry| (entry.key, std::cmp::Reverse(entry.ts)))
    };
    (0..open.len()).min_by(|a, b| position(a).cmp(&position(b)))
}

struct RunWriter<'v> {
    rule: Rule,
    table_bytes: u64,
    builder: Option<(u64, TableBuilder)>,
    saver: Saver<'v>,
    added: Vec<TableMeta>,
}

impl RunWriter<'_> {
    /// Returns false if the value of the entry is lost.
    fn add(&mut self, new: &mut NewTables<'_>, entry: Entry<'_>) -> Result<bool> {
        let Some(value) = self.saver.save(new, entry.key, entry.value)? else { return Ok(false) };
        // All tables are merged, so no older version lies beneath.
        if self.rule.judge(entry.key, entry.ts, entry.value, |_| false) == Fate::Drop {
            return Ok(true);
        }
        // Only one version of each key is kept, so a table may end after any of them.
        if self.builder.as_ref().is_some_and(|(_, it)| it.bytes() >= self.table_bytes) {
            self.finish_table()?;
        }
        if self.builder.is_none() {
            self.builder = Some(new.begin_table()?);
        }
        let (_, builder) = self.builder.as_mut().expect("a table is open");
        builder.add(entry.key, entry.ts, value).map(|()| true)
    }

    fn finish_table(&mut self) -> Result<()> {
        if let Some((number, builder)) = self.builder.take() {
            let last_level = (LEVELS - 1) as u8;
            self.added.push(TableMeta::new(number, last_level, &builder.finish()?));
        }
        Ok(())
    }
}
