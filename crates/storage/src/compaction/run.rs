//! Carries out a plan: merges the inputs, drops the garbage, writes the outputs.

use std::cmp::Ordering;
use std::ops::ControlFlow;
use std::sync::Arc;

use super::Plan;
use super::garbage::{Fate, Rule};
use super::rising::Rising;
use crate::directory::{FileId, FileKind, NewFile};
use crate::iterator::{Cursor, Merge, RunCursor};
use crate::manifest::{Edit, TableMeta};
use crate::table::{TableBuilder, TableOptions, TableSummary};
use crate::values::{ValueHandle, ValueWriter, ValuesMeta};
use crate::version::{LiveTable, Run, ValueFiles, Version, arrange};
use crate::{Error, Stored};
use base::order::compare;
use base::{KeyRange, Timestamp};
use bytes::Bytes;

/// Bytes between two calls of `progress`: small enough to stop within some milliseconds, large
/// enough that the calls cost nothing measurable.
pub const PROGRESS_BYTES: u64 = 256 << 10;

/// Smallest read of an input, in bytes, however many inputs there are: a system call costs little
/// beside processing that much.
const READ_BYTES_MIN: usize = 32 << 10;

/// The settings of a run beside its plan.
#[derive(Debug, Clone)]
pub struct RunOptions {
    /// No reader is, or will be, before this timestamp.
    pub watermark: Timestamp,
    /// The options of output tables.
    pub table: TableOptions,
    /// Other options for outputs that hold the oldest data, if any.
    pub coldest_table: Option<TableOptions>,
    /// Whether records of transaction outcomes are dropped below the watermark.
    pub expires_records: bool,
    /// Approximate memory for reading all inputs, in bytes.
    pub read_bytes: usize,
    /// Bytes read or written between two calls of `progress`: [`PROGRESS_BYTES`].
    pub progress_bytes: u64,
}

/// The progress of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Progress {
    /// Bytes of keys and values read; of values in value files only those that were moved.
    pub read_bytes: u64,
    /// Bytes in the output files, tables and values.
    pub written_bytes: u64,
}

impl Progress {
    /// Returns the bytes read since the last call, for which `last` keeps the total. A compaction
    /// for which the disk had no space begins again, and so does its progress.
    pub fn read_since(self, last: &mut u64) -> u64 {
        let before = std::mem::replace(last, self.read_bytes);
        self.read_bytes.saturating_sub(before)
    }
}

/// The result of a run.
#[derive(Debug, Clone)]
pub struct Done {
    /// Removes the inputs and adds the outputs. Their contents are durable; their names are once
    /// the folder is synced.
    pub edit: Edit,
    /// Bytes read and written.
    pub progress: Progress,
    /// Versions read.
    pub entries_read: u64,
    /// Versions kept.
    pub entries_written: u64,
    /// Bytes of values moved out of worn files.
    pub moved_value_bytes: u64,
}

/// The result of a run that failed or was stopped.
#[derive(Debug)]
pub struct Failed {
    /// The error; `None` if `progress` stopped the run.
    pub error: Option<Error>,
    /// All files that the run created: they can be removed.
    pub created: Vec<FileId>,
}

/// Merges the tables of a plan.
///
/// `create` makes a file for each output, tables and values; `progress` is called now and then, may
/// block, and can stop the run.
///
/// # Errors
/// [`Failed`] if a table cannot be read or written, or the run was stopped: nothing has changed.
///
/// # Panics
/// If an input is not live in the version.
pub fn run(
    plan: &Plan,
    version: &Version,
    options: &RunOptions,
    create: impl FnMut(FileKind) -> crate::Result<NewFile>,
    progress: impl FnMut(Progress) -> ControlFlow<()>,
) -> Result<Done, Failed> {
    let tree = version.tree(plan.tree).expect("the tree of a plan is in the version");
    let find = |meta: &Arc<TableMeta>| -> Arc<LiveTable> {
        let mut tables = tree.tables();
        let found = tables.find(|table| table.meta.number == meta.number);
        Arc::clone(found.expect("the inputs of a plan are live until it is done"))
    };
    let merged = |tables: &[Arc<TableMeta>]| {
        let tables: Vec<Arc<LiveTable>> = tables.iter().map(find).collect();
        let runs: Vec<_> = arrange(tables, |table| &table.meta).into_iter().flatten().collect();
        let read_bytes = (options.read_bytes / runs.len().max(1)).max(READ_BYTES_MIN);
        let cursor = |tables| RunCursor::sequential(Run::new(tables), read_bytes);
        Merge::new(runs.into_iter().map(cursor).collect())
    };
    let raw_bytes = plan.inputs.iter().map(|table| table.raw_bytes).sum();
    let total = Total::Bytes { raw_bytes, bytes: plan.input_bytes() };
    let above = (!plan.above.is_empty()).then(|| Above {
        cursor: merged(&plan.above),
        is_sought: false,
        watermark: options.watermark,
    });
    let source = Source { total, values: version.values(), above };
    write_from(plan, merged(&plan.inputs), source, options, create, progress)
}

/// The tables of [`Plan::above`].
struct Above {
    cursor: Merge<RunCursor>,
    is_sought: bool,
    watermark: Timestamp,
}

impl Above {
    /// Returns true if they have a newer version up to the watermark. Keys must come in order.
    fn hides(&mut self, key: &[u8], ts: Timestamp) -> crate::Result<bool> {
        if !std::mem::replace(&mut self.is_sought, true) {
            self.cursor.seek(key, Timestamp::MAX)?;
        }
        while let Some(entry) = self.cursor.entry() {
            match compare(entry.key, key) {
                Ordering::Less => _ = self.cursor.next()?,
                Ordering::Equal if entry.ts > self.watermark => _ = self.cursor.next()?,
                order => return Ok(order.is_eq() && entry.ts > ts),
            }
        }
        Ok(false)
    }
}

/// What a run reads beside the versions that it writes.
struct Source<'a> {
    total: Total,
    values: &'a ValueFiles,
    above: Option<Above>,
}

/// Writes the versions of a cursor, all with inline values, as the outputs of a plan: a flush.
///
/// # Errors
/// As [`run`].
pub fn write(
    plan: &Plan,
    cursor: impl Cursor,
    options: &RunOptions,
    create: impl FnMut(FileKind) -> crate::Result<NewFile>,
    progress: impl FnMut(Progress) -> ControlFlow<()>,
) -> Result<Done, Failed> {
    write_keys(plan, cursor, usize::MAX, options, create, progress)
}

/// Like [`write()`], for a cursor with at most so many keys. The last table is not tiny then: one
/// would wait in level 0 for others, and be merged with them instead of moved. Only the end of
/// rising keys may leave such a one.
pub(crate) fn write_keys(
    plan: &Plan,
    cursor: impl Cursor,
    keys_max: usize,
    options: &RunOptions,
    create: impl FnMut(FileKind) -> crate::Result<NewFile>,
    progress: impl FnMut(Progress) -> ControlFlow<()>,
) -> Result<Done, Failed> {
    let (total, values) = (Total::Keys(keys_max as u64), &ValueFiles::default());
    write_from(plan, cursor, Source { total, values, above: None }, options, create, progress)
}

/// What a run reads in all.
enum Total {
    /// Bytes of keys and values, and of the tables that have them.
    Bytes {
        raw_bytes: u64,
        bytes: u64,
    },
    Keys(u64),
}

fn write_from(
    plan: &Plan,
    mut cursor: impl Cursor,
    Source { total, values, above }: Source<'_>,
    options: &RunOptions,
    create: impl FnMut(FileKind) -> crate::Result<NewFile>,
    progress: impl FnMut(Progress) -> ControlFlow<()>,
) -> Result<Done, Failed> {
    let table = match &options.coldest_table {
        Some(coldest) if plan.is_coldest => coldest,
        _ => &options.table,
    };
    let mut writer = Writer {
        plan,
        options: table,
        create,
        progress,
        values,
        above,
        apart: ValueWriter::new(table.clone()),
        moved_value_bytes: 0,
        rule: Rule::new(options.watermark).with_expiring_records(options.expires_records),
        builder: None,
        progress_bytes: options.progress_bytes,
        created: Vec::new(),
        added: Vec::new(),
        told: Progress::default(),
        now: Progress::default(),
        finished_bytes: 0,
        total,
        keys_written: 0,
        entries_read: 0,
        entries_written: 0,
        beneath: &plan.beneath,
        cut_keys: &plan.cut_keys,
        grandparents: &plan.grandparents,
        grandparent_bytes: 0,
        rising: Rising::default(),
    };
    let mut written = Ok(());
    for range in &plan.ranges {
        written = written.and_then(|()| writer.write_range(&mut cursor, range));
    }
    let finished = written.and_then(|()| writer.finish());
    match finished {
        Ok(added_values) => Ok(Done {
            edit: Edit {
                removed: plan.inputs.iter().map(|table| table.number).collect(),
                added: writer.added,
                added_values,
                ..Edit::default()
            },
            progress: writer.now,
            entries_read: writer.entries_read,
            entries_written: writer.entries_written,
            moved_value_bytes: writer.moved_value_bytes,
        }),
        Err(stop) => Err(Failed {
            error: match stop {
                Stop::Failed(error) => Some(error),
                Stop::Told => None,
            },
            created: writer.created,
        }),
    }
}

/// The reason why a run ends early.
enum Stop {
    Failed(Error),
    Told,
}

impl From<Error> for Stop {
    fn from(error: Error) -> Stop {
        Stop::Failed(error)
    }
}

struct Writer<'a, F, P> {
    plan: &'a Plan,
    options: &'a TableOptions,
    create: F,
    progress: P,
    progress_bytes: u64,
    /// Source and destination of values that are moved.
    values: &'a ValueFiles,
    apart: ValueWriter,
    moved_value_bytes: u64,
    rule: Rule,
    above: Option<Above>,
    builder: Option<(u64, TableBuilder)>,
    created: Vec<FileId>,
    added: Vec<TableMeta>,
    told: Progress,
    now: Progress,
    finished_bytes: u64,
    total: Total,
    keys_written: u64,
    entries_read: u64,
    entries_written: u64,
    /// The parts of these lists of the plan that are not behind the current key.
    beneath: &'a [(Bytes, Bytes)],
    cut_keys: &'a [Bytes],
    grandparents: &'a [(Bytes, u64)],
    /// Bytes of the grandparents that the current table has passed.
    grandparent_bytes: u64,
    rising: Rising,
}

impl<F, P> Writer<'_, F, P>
where
    F: FnMut(FileKind) -> crate::Result<NewFile>,
    P: FnMut(Progress) -> ControlFlow<()>,
{
    fn write_range(&mut self, cursor: &mut impl Cursor, range: &KeyRange) -> Result<(), Stop> {
        let mut is_valid = cursor.seek(&range.start, Timestamp::MAX)?;
        while is_valid {
            let Some(entry) = cursor.entry() else {
                break;
            };
            if range.end.as_ref().is_some_and(|end| entry.key >= &end[..]) {
                break;
            }
            let inline = entry.value.as_inline().map_or(0, <[u8]>::len);
            self.entries_read += 1;
            self.now.read_bytes += (entry.key.len() + inline) as u64;
            let beneath = &mut self.beneath;
            let fate = self.rule.judge(entry.key, entry.ts, entry.value, |key| {
                while let [(_, last), rest @ ..] = *beneath
                    && &last[..] < key
                {
                    *beneath = rest;
                }
                beneath.first().is_some_and(|(first, _)| &first[..] <= key)
            });
            let is_hidden = match &mut self.above {
                Some(above) => above.hides(entry.key, entry.ts)?,
                None => false,
            };
            if fate == Fate::Keep && !is_hidden {
                self.entries_written += 1;
                let last = self.builder.as_ref().and_then(|(_, builder)| builder.last_key());
                if last.is_none_or(|last| compare(entry.key, last).is_ne()) {
                    self.begin_key(entry.key, entry.ts)?;
                }
                let value = self.placed(entry.key, entry.value)?;
                let (_, builder) = self.builder.as_mut().expect("a key begins with a table open");
                builder.add(entry.key, entry.ts, value)?;
                let bytes = self.finished_bytes + builder.bytes();
                self.now.written_bytes = bytes + self.apart.bytes();
            }
            let moved = |now: u64, told: u64| now - told >= self.progress_bytes;
            if moved(self.now.read_bytes, self.told.read_bytes)
                || moved(self.now.written_bytes, self.told.written_bytes)
            {
                self.told = self.now;
                if (self.progress)(self.now).is_break() {
                    return Err(Stop::Told);
                }
            }
            is_valid = cursor.next()?;
        }
        Ok(())
    }

    /// Returns a value as the output stores it: in a value file if it is large, and not in a worn
    /// one.
    fn placed<'v>(&mut self, key: &[u8], value: Stored<'v>) -> Result<Stored<'v>, Stop> {
        let Writer { create, created, apart, .. } = self;
        let create = || {
            let file = create(FileKind::Values)?;
            created.push(FileId::values(file.number));
            Ok(file)
        };
        match value {
            Stored::Put(bytes) if apart.is_apart(key, bytes) => {
                Ok(Stored::Apart(apart.put(key, bytes, create)?))
            }
            Stored::Apart(handle) if self.plan.worn.binary_search(&handle.file).is_ok() => {
                let ValueHandle { value_bytes, record_bytes, .. } = handle;
                let record = self.values.record(key, handle)?;
                self.now.read_bytes += u64::from(record_bytes);
                self.moved_value_bytes += u64::from(record_bytes);
                Ok(Stored::Apart(apart.put_record(&record, value_bytes, create)?))
            }
            _ => Ok(value),
        }
    }

    /// Finishes the open files and returns the value files.
    fn finish(&mut self) -> Result<Vec<ValuesMeta>, Stop> {
        // Finish the values first: recovery may find a table by its file, and then expects its
        // values.
        let added_values = self.apart.finish()?;
        self.finish_table()?;
        Ok(added_values)
    }

    /// Finishes the table before a new key if it should be cut there, and opens one if none is.
    fn begin_key(&mut self, key: &[u8], ts: Timestamp) -> Result<(), Stop> {
        let mut is_cut = false;
        while let [cut, rest @ ..] = self.cut_keys
            && compare(cut, key).is_le()
        {
            self.cut_keys = rest;
            is_cut = true;
        }
        while let [(last, bytes), rest @ ..] = self.grandparents
            && compare(last, key).is_lt()
        {
            self.grandparents = rest;
            self.grandparent_bytes += bytes;
        }
        if let Some((_, builder)) = &self.builder {
            let len = builder.bytes();
            // Do not leave a tiny table at the end.
            let cut_bytes = self.plan.cut_bytes;
            is_cut |=
                len >= cut_bytes && (len >= 2 * cut_bytes || self.bytes_left(len) >= cut_bytes / 4);
            // Not for very small tables, because each costs a sync.
            is_cut |= self.grandparent_bytes > self.plan.grandparent_bytes_max
                && len >= self.plan.cut_bytes / 8;
            let risen = self.rising.ends_at(key, ts, self.finished_bytes + len);
            is_cut |= risen.is_some_and(|bytes| bytes >= self.plan.risen_bytes_min);
            if is_cut {
                self.finish_table()?;
            }
        }
        if self.builder.is_none() {
            let NewFile { number, file, path } = (self.create)(FileKind::Table)?;
            self.created.push(FileId::table(number));
            self.builder = Some((number, TableBuilder::new(file, &path, self.options.clone())));
            self.grandparent_bytes = 0;
        }
        self.keys_written += 1;
        Ok(())
    }

    /// Returns approximately how many bytes are still to be written, if the open table has `len`.
    fn bytes_left(&self, len: u64) -> u64 {
        let (left, bytes, of) = match self.total {
            Total::Bytes { raw_bytes, bytes } => {
                (raw_bytes.saturating_sub(self.now.read_bytes), bytes, raw_bytes)
            }
            Total::Keys(keys) => {
                let left = keys.saturating_sub(self.keys_written);
                (left, self.finished_bytes + len, self.keys_written)
            }
        };
        // Tables of earlier programs do not say how many bytes they have.
        let bytes = (u128::from(left) * u128::from(bytes)).checked_div(u128::from(of));
        bytes.and_then(|bytes| u64::try_from(bytes).ok()).unwrap_or(u64::MAX)
    }

    fn finish_table(&mut self) -> Result<(), Stop> {
        let Some((number, builder)) = self.builder.take() else {
            return Ok(());
        };
        let summary: TableSummary = builder.finish()?;
        self.finished_bytes += summary.bytes;
        self.now.written_bytes = self.finished_bytes + self.apart.bytes();
        let meta = TableMeta::new(number, self.plan.target_level, &summary);
        self.added.push(meta.placed(self.plan.tree, self.plan.target_run));
        Ok(())
    }
}
