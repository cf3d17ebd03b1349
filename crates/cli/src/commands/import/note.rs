//! The position of an import, stored in the database beside the imported records.

use std::fs;
use std::path::Path;

use clap::ValueEnum;
use holm::{Durability, Error, Timestamp};
use serde_json::{Value, json};

use super::header::Header;
use super::objects::Around;
use super::record::Shape;
use super::rows::{Dialect, Quotes};
use super::source::Place;
use crate::exit::{Failure, Result};
use crate::file_format::{FileFormat, is_standard};
use crate::form::{from_base64, shown, to_base64};
use crate::store::{Keyspace, Manner, Store, Transaction};

/// The keyspace of the notes. Its prefix is reserved for keyspaces of the program itself.
pub(crate) const NOTES_KEYSPACE: &str = "holm.imports";

/// The position and state of an import.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Note {
    /// The position in the input up to which everything was processed.
    pub(super) place: Place,
    /// What is around it in a file of JSON.
    pub(super) around: Around,
    /// Number of imported records.
    pub(super) records: u64,
    /// The key of the first one. Without that row, the import is not continued.
    pub(super) first_key: Option<Vec<u8>>,
    /// Number of skipped lines.
    pub(super) bad: u64,
    /// The format of a CSV file, as found in its first lines.
    pub(super) header: Option<Header>,
    /// The options that determine how lines are parsed. A continued import must use the same.
    format: String,
    shape: Shape,
}

impl Note {
    /// Returns the note of a new import.
    pub(super) fn new(format: FileFormat, shape: &Shape) -> Note {
        Note {
            place: Place::START,
            around: Around::default(),
            records: 0,
            first_key: None,
            bad: 0,
            header: None,
            format: format.name().to_string(),
            shape: shape.clone(),
        }
    }

    /// Returns the note from which an import continues.
    ///
    /// # Errors
    /// If the options would parse lines differently than before.
    pub(super) fn continued(self, asked: &Note, path: &Path) -> Result<Note> {
        // With `--quotes csv` they mean the same as without the option.
        let shape = Shape { quotes: asked.shape.quotes, ..self.shape.clone() };
        let is_alike = shape == asked.shape && shape.has_quotes() == self.shape.has_quotes();
        if self.format == asked.format && is_alike {
            return Ok(Note { shape, ..self });
        }
        let mut options = format!("--format {}", self.format);
        for (name, field) in [(" --key ", &self.shape.key), (" --value ", &self.shape.value)] {
            options.extend(field.iter().flat_map(|it| [name.into(), base::text::shell_word(it)]));
        }
        options.extend(self.shape.quotes.iter().flat_map(|quotes| [" --quotes ", quotes.name()]));
        Err(Failure::usage(format!(
            "{}: its import was begun with {options}: continue it with the same, or begin again \
             without --continue",
            shown(path)
        )))
    }

    /// Returns true if the user chose the field with the key.
    pub(super) fn has_key(&self) -> bool {
        self.shape.key.is_some()
    }

    fn encode(&self) -> Value {
        let dialect = self.header.as_ref().map_or(Dialect::COMMAS, |header| header.dialect);
        json!({
            "offset": self.place.offset,
            "crc32c": self.place.crc,
            "line": self.place.line,
            "arrays": self.around.arrays,
            "shares_line": self.around.shares_line,
            "records": self.records,
            "first_key_b64": self.first_key.as_deref().map(to_base64),
            "bad": self.bad,
            "columns": self.header.as_ref().map_or(&[][..], |header| &header.columns),
            "delimiter": char::from(dialect.delimiter).to_string(),
            "spaced": dialect.is_spaced,
            "format": self.format,
            "key": self.shape.key,
            "value": self.shape.value,
            "quotes": self.shape.quotes.map(Quotes::name),
        })
    }

    fn decode(bytes: &[u8]) -> Option<Note> {
        let note: Value = serde_json::from_slice(bytes).ok()?;
        let number = |name: &str| note.get(name)?.as_u64();
        let text = |name: &str| Some(note.get(name)?.as_str()?.to_string());
        let columns = note.get("columns")?.as_array()?.iter();
        let columns: Vec<String> =
            columns.map(|it| it.as_str().map(str::to_string)).collect::<Option<_>>()?;
        // Notes of older versions have no delimiter, since all fields were separated by commas.
        let delimiter = text("delimiter").and_then(|it| it.bytes().next()).unwrap_or(b',');
        let is_spaced = note.get("spaced").and_then(Value::as_bool).unwrap_or(false);
        let quotes = text("quotes").and_then(|it| Quotes::from_str(&it, false).ok());
        let shape = Shape { key: text("key"), value: text("value"), quotes };
        let dialect = Dialect { delimiter, is_spaced, has_quotes: shape.has_quotes() };
        let place = Place {
            offset: number("offset")?,
            crc: u32::try_from(number("crc32c")?).ok()?,
            line: number("line")?,
        };
        let shares_line = note.get("shares_line").and_then(Value::as_bool).unwrap_or(false);
        Some(Note {
            place,
            around: Around { arrays: number("arrays").unwrap_or(0), shares_line },
            records: number("records")?,
            first_key: text("first_key_b64").and_then(|key| from_base64(&key).ok()),
            bad: number("bad")?,
            header: (!columns.is_empty()).then_some(Header { dialect, columns }),
            format: text("format")?,
            shape,
        })
    }
}

/// The place where the note of an import is stored.
pub(super) struct Notes<'a> {
    db: &'a Store,
    /// `None` if the user has no right to write notes.
    keyspace: Option<Keyspace>,
    key: String,
    /// When this run has begun.
    began: Timestamp,
}

impl<'a> Notes<'a> {
    /// Opens the note for importing one file into one keyspace.
    pub(super) fn new(db: &'a Store, into: &str, path: &Path) -> Result<Notes<'a>> {
        let name = match is_standard(path) {
            true => "-".to_string(),
            // The canonical path identifies the file however it is named. The pipe of another
            // program has none.
            false => {
                let whole = fs::canonicalize(path).unwrap_or_else(|_| path.to_path_buf());
                whole.to_str().map_or_else(|| shown(&whole), str::to_string)
            }
        };
        // The key is unambiguous, because names of keyspaces contain no slash.
        let key = format!("{into}/{name}");
        let keyspace = match writable(db, &key) {
            Err(Error::Denied(_)) => None,
            keyspace => Some(keyspace?),
        };
        Ok(Notes { db, keyspace, key, began: db.now()? })
    }

    /// Returns true if notes are stored, so that the import can be continued.
    pub(super) fn are_kept(&self) -> bool {
        self.keyspace.is_some()
    }

    pub(super) fn read(&self) -> Result<Option<Note>> {
        let Some(keyspace) = &self.keyspace else { return Ok(None) };
        let found = self.db.snapshot()?.get_versioned(keyspace, self.key.as_bytes())?;
        let Some((written, bytes)) = found else { return Ok(None) };
        // Notes of older versions say neither where nor when their run has begun.
        let run: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        if run["database"].as_str().is_some_and(|id| id != self.db.id().to_string()) {
            crate::exit::say(
                "the last import was into the database of which this is a copy: that one cannot be \
                 continued",
            );
            return Ok(None);
        }
        if self.is_recovered_since(run["began"].as_u64().map_or(written, Timestamp::from_raw))? {
            crate::exit::say(
                "the database was recovered or repaired, and may have lost rows of the last \
                 import: that one cannot be continued",
            );
            return Ok(None);
        }
        let note = Note::decode(&bytes).ok_or_else(|| {
            Failure::new(format!(
                "the note in {NOTES_KEYSPACE} of how far this import came cannot be read: import \
                 from the start, without --continue"
            ))
        })?;
        Ok(Some(note))
    }

    pub(super) fn write(&self, txn: &mut Transaction, note: &Note) -> Result {
        let Some(keyspace) = &self.keyspace else { return Ok(()) };
        let mut note = note.encode();
        note["database"] = self.db.id().to_string().into();
        note["began"] = self.began.raw().into();
        Ok(txn.put(keyspace, self.key.as_bytes(), note.to_string().as_bytes())?)
    }

    /// Fails if rows may be lost that this run has written.
    pub(super) fn check_nothing_is_lost(&self) -> Result {
        match self.is_recovered_since(self.began)? {
            false => Ok(()),
            true => Err(Failure::new(
                "the cluster was recovered meanwhile, and may have lost rows of this import: run \
                 it again",
            )),
        }
    }

    /// The rows may be in other shards than the note.
    fn is_recovered_since(&self, moment: Timestamp) -> Result<bool> {
        let holds = self.db.holds()?;
        Ok(holds.iter().any(|it| base::key::is_hold_of_loss(&it.name) && it.from > moment))
    }

    pub(super) fn remove(&self, txn: &mut Transaction) -> Result {
        let Some(keyspace) = &self.keyspace else { return Ok(()) };
        Ok(txn.delete(keyspace, self.key.as_bytes())?)
    }
}

/// Returns the keyspace of the notes, if the user may write a note with this key there.
fn writable(db: &Store, key: &str) -> holm::Result<Keyspace> {
    let keyspace = db.keyspace(NOTES_KEYSPACE)?;
    if matches!(db, Store::Server(_)) {
        // Rights are checked by the commit. No file has a zero byte in its name, so there is no
        // such note.
        let durability = Some(Durability::Buffered);
        let mut txn = db.begin(Manner { durability, ..Manner::of("import") });
        txn.delete(&keyspace, format!("{key}\0").as_bytes())?;
        txn.commit()?;
    }
    Ok(keyspace)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_can_be_read_back() {
        let shape = Shape { key: Some("id".to_string()), value: None, quotes: Some(Quotes::Csv) };
        let mut note = Note::new(FileFormat::Csv, &shape);
        let columns = vec!["id".to_string(), "name".to_string()];
        note.header = Some(Header { dialect: Dialect::of(b';'), columns });
        note.first_key = Some(vec![0xff, 0]);
        note.place = Place { offset: 1 << 40, crc: u32::MAX, line: 7 };
        assert_eq!(Note::decode(note.encode().to_string().as_bytes()), Some(note.clone()));
        assert_eq!(Note::decode(b"{}"), None);

        let released = br#"{"offset":9,"crc32c":5,"line":2,"records":0,"bad":0,"columns":["id"],
            "format":"csv","key":"id","value":null}"#;
        let found = Note::decode(released).unwrap().header.unwrap();
        assert_eq!((found.dialect, &found.columns[..]), (Dialect::COMMAS, &["id".to_string()][..]));

        let other = Note::new(FileFormat::Jsonl, &Shape { key: None, value: None, quotes: None });
        let failure = note.continued(&other, Path::new("a")).unwrap_err();
        assert!(failure.message().contains("--format csv --key id --quotes csv:"), "{failure:?}");
    }
}
