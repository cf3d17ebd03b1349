//! `holm import`.
//!
//! There are two ways, with the same result. If the keyspace is empty, all records are imported at
//! once: they are sorted, on disk if there are many ([`sort`]), and loaded as tables, which become
//! visible with one commit. An interrupted import leaves nothing.
//!
//! ```text
//!   input ─► sorter ─► bulk load ─► one commit, durable
//!   ───── a crash anywhere: nothing was imported ─────
//! ```
//!
//! If the keyspace has rows, or with `--batches`, records are committed in batches without waiting
//! for the disk. One sync at the end makes them durable. Each batch also writes a note with the
//! position in the input, to a keyspace of its own and in the same transaction. After a crash, the
//! records therefore match the note, whatever was lost:
//!
//! ```text
//!   batch 1 + note "to line 1000"   batch 2 + note "to line 2000"   batch 3, note removed   sync
//!   ─────────────────────── after a crash anywhere, --continue resumes at the position of the note
//! ```

mod delimited;
mod etcd;
mod header;
mod keys;
mod note;
mod objects;
mod record;
mod rows;
mod sink;
mod skipping;
mod sort;
mod source;
mod stop;

use std::path::{Path, PathBuf};

use base::quantity::Size;
use holm::{Durability, KeyRange};
use indicatif::ProgressBar;
use serde_json::json;

use self::delimited::Delimited;
use self::header::Header;
use self::keys::Met;
pub(super) use self::note::NOTES_KEYSPACE;
use self::note::{Note, Notes};
use self::objects::Objects;
use self::record::{Item, Shape};
use self::rows::Quotes;
use self::sink::{Bulk, Distinct, Sink};
use self::source::Source;
use self::stop::{Stop, bad_line};
use super::Context;
use crate::exit::{Code, Failure, Result, say};
use crate::file_format::{FileFormat, is_standard};
use crate::form::shown;
use crate::paths;
use crate::progress;
use crate::store::{Batch, Keyspace, Manner, Span, Store};
use crate::table::{count, grouped};

/// Puts the records of a file into a keyspace.
///
/// JSON and CSV files as `holm export` writes them are taken as they are. With --key, records of
/// any shape are: the key is that field, and the value is --value's field or else the whole record,
/// for JSON as it stands, for CSV as a JSON object of its columns. A field inside another one is
/// named with a dot, as in `address.city`.
///
/// JSON objects may stand on lines, in an array, or go over several lines. The columns of CSV may
/// be separated by commas, semicolons, tabs or vertical bars. The file is text in UTF-8 or UTF-16,
/// and may be packed with gzip.
///
/// Nothing is promised before the closing line; it says that all records are durable. Into an empty
/// keyspace of a directory, all records are imported at once or, if it is interrupted, none. On a
/// server, with --batches, and into a keyspace that is hashed or has rows, they come bit by bit,
/// and an import that was interrupted goes on where it was with --continue, once the part of the
/// input before that place was found to be the same. Of records with equal keys the last one stays,
/// and the closing line counts the others. Imports can run beside each other, and the later write
/// of a key stays: end one that hangs before you continue it.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The file; `-` is standard input.
    #[arg(value_parser = paths::parser(), required_unless_present = "from")]
    file: Option<PathBuf>,

    /// Takes over the keys of an etcd instead, for clients of `holm start --etcd`:
    /// `etcd://HOST:PORT`, with the variables of `etcdctl` for certificates and users, or the file
    /// of a snapshot.
    #[arg(long, value_name = "SOURCE", conflicts_with_all = FILE_FLAGS)]
    from: Option<String>,

    /// Its format; otherwise its name tells.
    #[arg(long, value_enum)]
    format: Option<FileFormat>,

    /// The field that is the key.
    #[arg(long, value_name = "FIELD")]
    key: Option<String>,

    /// The field that is the value; otherwise the whole record.
    #[arg(long, value_name = "FIELD", requires = "key")]
    value: Option<String>,

    /// What quotes mean in CSV; otherwise `csv`, and a file with tabs is refused where `text` seems
    /// to be meant.
    #[arg(long, value_enum)]
    quotes: Option<Quotes>,

    /// Passes over lines that hold no record, after saying which; otherwise the first one ends it.
    /// What is wrong with the whole file ends it all the same.
    #[arg(long)]
    skip_bad: bool,

    /// Commits records as they come, also into an empty keyspace: slower, and can be continued.
    #[arg(long)]
    batches: bool,

    /// Goes on with an import that was interrupted.
    #[arg(long = "continue")]
    continues: bool,

    /// The folder for temporary files when there is more to sort than memory takes; otherwise the
    /// database's own.
    #[arg(long, value_name = "DIR", value_parser = paths::parser())]
    tmp: Option<PathBuf>,

    /// The memory for sorting; otherwise a quarter of --memory.
    #[arg(long, value_name = "SIZE")]
    sort_memory: Option<Size>,
}

/// Flags that are about a file of records.
const FILE_FLAGS: [&str; 10] = [
    "file",
    "format",
    "key",
    "value",
    "quotes",
    "skip_bad",
    "batches",
    "continues",
    "tmp",
    "sort_memory",
];

/// Share of the memory budget used for sorting, as a divisor. The caches of the database are empty
/// during that time.
const SORT_MEMORY_DIVISOR: usize = 4;

/// Number of records after which the progress bar is updated.
const BAR_RECORDS: u64 = 4096;

/// Number of invalid lines before the first record that are named: the input may have no record.
const BAD_FIRST_MAX: u64 = 1000;

/// The parser of the records.
enum Records {
    Json(Objects),
    Csv(Delimited),
}

impl Records {
    fn next(&mut self, source: &mut Source) -> Result<Option<Item>> {
        match self {
            Records::Json(objects) => objects.next(source),
            Records::Csv(rows) => rows.next(source),
        }
    }
}

pub(crate) fn run(context: &mut Context, args: Args) -> Result {
    let file = match (args.file, &args.from) {
        (Some(file), _) => file,
        (None, Some(from)) => return etcd::run(context, from),
        (None, None) => return Err(Failure::usage("name a file")),
    };
    // Opened first, so that an unreadable file leaves no new database behind.
    let mut source = Source::open(&file)?;
    let (format, delimiter) = FileFormat::of_input(args.format, &file)?;
    let db = context.target.open_or_create()?;
    db.check_replaceable(&context.target.keyspace)?;
    let found = db.find_keyspace(&context.target.keyspace)?;
    let shape = Shape { key: args.key, value: args.value, quotes: args.quotes };
    let notes = Notes::new(&db, &context.target.keyspace, &file)?;
    if !notes.are_kept() {
        say(
            "this import cannot be continued if it is interrupted: the user may not store how far \
             it is",
        );
    }
    let mut note = Note::new(format, &shape);
    if args.continues
        && let Some(earlier) = notes.read()?
    {
        // Notes of older versions name no key.
        let first = earlier.first_key.as_deref().map_or(KeyRange::all(), KeyRange::point);
        if earlier.records > 0 && found.map_or(Ok(true), |it| is_known_empty(&db, &it, first))? {
            say("rows of the interrupted import are gone: this one begins anew");
        } else {
            note = earlier.continued(&note, &file)?;
            source.pass_over(note.place)?;
        }
    } else if args.continues {
        say("no interrupted import of this file into this keyspace is known: it begins anew");
    }
    let already = note.records;
    let is_new = already == 0 && note.place.offset == 0 && !args.batches;
    let mut records = match format {
        FileFormat::Jsonl => Records::Json(Objects::new(shape, note.around)),
        FileFormat::Csv => {
            let header = match note.header.take() {
                Some(header) => header,
                None => Header::find(&mut source, &shape, delimiter)?,
            };
            note.header = Some(header.clone());
            note.place = source.place();
            Records::Csv(Delimited::new(&source, header, &shape, already == 0)?)
        }
    };
    // An input that is refused at once leaves no new keyspace behind.
    let is_assumed = args.format.is_none() && is_standard(&file);
    let first = records.next(&mut source)?;
    if let Some(Item { line, record: Err(fault) }) = &first
        && already == 0
        && !(args.skip_bad && fault.can_be_passed())
    {
        return Err(Stop { is_assumed, ..Stop::default() }.refusal(&file, *line, fault));
    }
    let keyspace = context.target.keyspace_to_write(&db)?;
    let memory = context.target.memory_bytes;
    let sort_bytes = args.sort_memory.map_or(memory / SORT_MEMORY_DIVISOR, |size| size.0);
    // The directory of a server is on another machine.
    let folder = args.tmp.or_else(|| context.target.directory().ok());
    let folder = folder.unwrap_or_else(std::env::temp_dir);
    // Bulk loading writes tables into the database's directory, so it does not work with a server.
    // Its rows have to be in the order of the engine's keys, as those of hashed keyspaces are not.
    let sink = if let (Store::Directory(local), Keyspace::Directory(into)) = (&db, &keyspace)
        && into.buckets().is_none()
        && is_new
        && is_known_empty(&db, &keyspace, KeyRange::all())?
    {
        Sink::Bulk(Box::new(Bulk::new(local, into, &folder, sort_bytes)))
    } else {
        Sink::Batches(
            Box::new(Batch::new(&db, keyspace, "import")),
            Distinct::new(&folder, sort_bytes),
        )
    };
    let bar = progress::bytes(source.progress().0);
    let path = &file;
    let spaced = Met::default();
    let skip_bad = args.skip_bad;
    let mut import =
        Import { sink, notes, note, committed: already, path, skip_bad, spaced, bar, is_assumed };
    import.run(&mut source, records, first)?;
    let imported = import.finish(&db, already)?;
    report(context, &imported, already)
}

/// Returns true if a range has no rows; false, too, if the user may only write it.
fn is_known_empty(db: &Store, keyspace: &Keyspace, range: KeyRange) -> Result<bool> {
    let first = Span { limit: Some(1), ..Span::of_range(range) };
    match db.snapshot().and_then(|now| now.rows(keyspace, &first).next().transpose()) {
        Err(holm::Error::Denied(_)) => Ok(false),
        row => Ok(row?.is_none()),
    }
}

/// The result of an import.
struct Imported {
    note: Note,
    /// Number of records that were replaced by a later one with the same key.
    replaced: u64,
}

fn report(context: &mut Context, imported: &Imported, already: u64) -> Result {
    let Imported { note, replaced } = imported;
    if context.output.is_json() {
        return context.output.json(&json!({
            "records": note.records,
            "continued_after": already,
            "bad": note.bad,
            "keyspace": context.target.keyspace,
            "replaced": replaced,
        }));
    }
    let (keyspace, records) = (&context.target.keyspace, note.records - replaced);
    let mut line = format!("imported {} into {keyspace}", count(records, "record"));
    if already > 0 {
        line.push_str(&format!(", {} of them before it was interrupted", grouped(already)));
    }
    line.push_str(&keys::replaced(*replaced));
    if note.bad > 0 {
        line.push_str(&format!(", passed over {}", count(note.bad, "bad line")));
    }
    context.output.line(&line)
}

/// A running import.
struct Import<'a> {
    sink: Sink<'a>,
    notes: Notes<'a>,
    /// The position of the import, including records that the sink still holds.
    note: Note,
    /// The number of records that are in the database.
    committed: u64,
    path: &'a Path,
    skip_bad: bool,
    /// Keys that begin or end with a space.
    spaced: Met,
    bar: ProgressBar,
    /// Whether the format is an assumption, since neither a flag nor the file name gave it.
    is_assumed: bool,
}

impl Import<'_> {
    fn run(&mut self, source: &mut Source, mut records: Records, first: Option<Item>) -> Result {
        let mut next = first;
        while let Some(item) = next {
            match item.record {
                Ok(record) => {
                    if self.note.has_key() && keys::is_spaced(&record.0) {
                        self.spaced.on(item.line);
                    }
                    if self.note.records == 0 {
                        self.note.first_key = Some(record.0.clone());
                    }
                    self.note.records += 1;
                    self.sink.push(record)?;
                }
                Err(fault) if self.skip_bad && fault.can_be_passed() => {
                    self.note.bad += 1;
                    if self.note.records > 0 || self.note.bad <= BAD_FIRST_MAX {
                        self.bar.suspend(|| say(&bad_line(self.path, item.line, fault.what())));
                    }
                }
                Err(fault) => {
                    // The records before the line are committed if possible, so that it is enough
                    // to correct the line and continue.
                    self.commit()?;
                    self.bar.finish_and_clear();
                    return Err(self.stop().refusal(self.path, item.line, &fault));
                }
            }
            self.note.place = source.place();
            if let Records::Json(objects) = &records {
                self.note.around = objects.around();
            }
            if self.sink.is_full() {
                self.commit()?;
            }
            if (self.note.records + self.note.bad).is_multiple_of(BAR_RECORDS) {
                self.bar.set_position(source.progress().1);
            }
            next = records.next(source).map_err(|failure| self.after_failed_read(failure))?;
        }
        self.bar.finish_and_clear();
        if self.note.records == 0 && self.note.bad > 0 {
            let lines = count(self.note.bad, "line");
            return Err(Failure::new(format!(
                "{}: {lines} without a record, and none with one: nothing was imported",
                shown(self.path)
            )));
        }
        if let Records::Csv(rows) = &records {
            let (one, many) = (
                "repeats the header and was passed over",
                "repeat the header and were passed over",
            );
            self.remark(rows.headers.told("line", one, many));
            let (one, many) = (
                "has no key or repeats the header, and was stored",
                "have no key or repeat the header, and were stored",
            );
            let advice = "unless that is data, delete the empty key or the key `key`";
            self.remark(rows.doubtful.told("line", one, many).map(|it| format!("{it}: {advice}")));
        }
        let (one, many) = ("begins or ends with a space", "begin or end with a space");
        self.remark(self.spaced.told("key", one, many));
        Ok(())
    }

    /// Adds to an error of the input what is left of it in the database. A checksum stands at the
    /// end of its file, so that may be wrong.
    fn after_failed_read(&self, failure: Failure) -> Failure {
        match self.committed {
            0 => failure,
            records => failure.and(&format!(
                "; {} imported so far, which damage may have changed: import the whole file again",
                count(records, "record")
            )),
        }
    }

    fn remark(&self, what: Option<String>) {
        if let Some(what) = what {
            say(&format!("{}: {what}", shown(self.path)));
        }
    }

    /// Commits the batch and the note, if the import uses batches.
    fn commit(&mut self) -> Result {
        match &mut self.sink {
            Sink::Batches(batch, _) => {
                // Without notes, the last commit may be empty, and would not sync earlier ones.
                // And a server could lose a batch in a crash, and take the next ones afterwards.
                let durability = match self.notes.are_kept() && batch.is_local() {
                    true => Durability::Buffered,
                    false => Durability::Sync,
                };
                let done = batch.commit(durability, |txn| self.notes.write(txn, &self.note));
                done.map_err(|it| after_failed_commit(it, &self.notes, self.committed))?;
                self.committed = self.note.records;
                Ok(())
            }
            Sink::Bulk(_) => Ok(()),
        }
    }

    /// Imports the remaining records, removes the note, and makes everything durable.
    fn finish(self, db: &Store, already: u64) -> Result<Imported> {
        let read = self.note.records - already;
        let stay = match self.sink {
            Sink::Batches(mut batch, keys) => {
                let done = batch.commit(Durability::Sync, |txn| self.notes.remove(txn));
                done.map_err(|it| after_failed_commit(it, &self.notes, self.committed))?;
                self.notes.check_nothing_is_lost()?;
                keys.finish().unwrap_or(read)
            }
            Sink::Bulk(bulk) => {
                let bar = progress::rows(Some(self.note.records));
                let rows = bulk.finish(&bar)?;
                bar.finish_and_clear();
                // Left by an earlier import in batches that was abandoned.
                if self.notes.read().is_ok_and(|note| note.is_some()) {
                    let mut txn = db.begin(Manner::of("import"));
                    self.notes.remove(&mut txn)?;
                    txn.commit()?;
                }
                rows
            }
        };
        Ok(Imported { note: self.note, replaced: read.saturating_sub(stay) })
    }

    fn stop(&self) -> Stop {
        let kept = if matches!(self.sink, Sink::Bulk(_)) { 0 } else { self.note.records };
        let (has_records, is_assumed) = (self.note.records > 0, self.is_assumed);
        Stop { kept, can_continue: kept > 0 && self.notes.are_kept(), has_records, is_assumed }
    }
}

/// Says how an import goes on that has lost its server.
fn after_failed_commit(failure: Failure, notes: &Notes, committed: u64) -> Failure {
    if !failure.is_code(Code::NotConnected) || committed == 0 {
        return failure;
    }
    let next = if notes.are_kept() { "go on with --continue" } else { "run it again" };
    failure.and(&format!(
        "; the import has ended after at least {}: {next}",
        count(committed, "record")
    ))
}
