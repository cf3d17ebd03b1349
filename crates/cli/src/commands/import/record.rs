//! A record of the input: the choice of key and value, and possible errors.

use base::text::escape_short;
use holm::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

use super::rows::Quotes;
use crate::form::from_base64;
use crate::text_input::encoding::NotUtf8;

/// A key and its value.
pub(super) type Record = (Vec<u8>, Vec<u8>);

/// Maximum size of a record in the input, in bytes: the largest key and value with every byte as
/// `\u00NN`, and some room for other fields. Longer records are not held in memory.
pub(super) const RECORD_BYTES_MAX: usize = 6 * (VALUE_BYTES_MAX + KEY_BYTES_MAX) + (4 << 20);

/// Maximum number of names in a message, and the maximum length of a name in characters.
const NAMES_MAX: usize = 10;
const NAME_CHARS_MAX: usize = 40;

/// A record and its position.
#[derive(Debug)]
pub(super) struct Item {
    /// The line of its beginning or of its error, counted from 1.
    pub(super) line: u64,
    pub(super) record: Result<Record, Fault>,
}

impl Item {
    /// Attributes an error of this record to the end of the input.
    pub(super) fn cut(mut self) -> Item {
        if let Err(Fault::Record(what)) = self.record {
            self.record = Err(Fault::Cut(what));
        }
        self
    }
}

/// Why a record could not be read, and how much of the input is affected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Fault {
    /// Only this record is invalid, and it can be skipped.
    Record(String),
    /// The input ends in the middle of the record.
    Cut(String),
    /// The beginning of the next record cannot be found, so further records would be lost.
    Rest(String),
    /// The whole file has another format than assumed; the text says what to do.
    File(String),
}

impl Fault {
    pub(super) fn what(&self) -> &str {
        let (Fault::Record(what) | Fault::Cut(what) | Fault::Rest(what) | Fault::File(what)) = self;
        what
    }

    /// Returns true if no other record is lost when this one is passed over.
    pub(super) fn can_be_passed(&self) -> bool {
        matches!(self, Fault::Record(_) | Fault::Cut(_))
    }

    /// Adds words to its sentence.
    pub(super) fn and(mut self, more: &str) -> Fault {
        let (Fault::Record(what) | Fault::Cut(what) | Fault::Rest(what) | Fault::File(what)) =
            &mut self;
        what.push_str(more);
        self
    }
}

/// A damaged character only affects its record.
impl From<NotUtf8> for Fault {
    fn from(NotUtf8 { what, is_whole }: NotUtf8) -> Fault {
        if is_whole { Fault::File(what) } else { Fault::Record(what) }
    }
}

/// An error that is given as text only affects one record.
impl From<String> for Fault {
    fn from(what: String) -> Fault {
        Fault::Record(what)
    }
}

/// The fields with key and value. Without `key`, the format is that of an export.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Shape {
    pub(super) key: Option<String>,
    pub(super) value: Option<String>,
    /// What quotes mean in CSV, if the user has said so.
    pub(super) quotes: Option<Quotes>,
}

impl Shape {
    /// Returns true unless quotes in CSV are text.
    pub(super) fn has_quotes(&self) -> bool {
        self.quotes != Some(Quotes::Text)
    }
}

/// Rejects records that the database would reject, so that they count as invalid lines.
pub(super) fn within_limits((key, value): Record) -> Result<Record, Fault> {
    let check = |what: &str, bytes: usize, limit: usize| match bytes > limit {
        true => Err(format!("the {what} has {bytes} bytes, {limit} are allowed")),
        false => Ok(()),
    };
    check("key", key.len(), KEY_BYTES_MAX)?;
    check("value", value.len(), VALUE_BYTES_MAX)?;
    Ok((key, value))
}

/// Returns the bytes of a field that is given as text or in base64.
pub(super) fn either(
    name: &str,
    text: Option<Vec<u8>>,
    base64: Option<String>,
) -> Result<Vec<u8>, String> {
    match (text, base64) {
        (Some(text), None) => Ok(text),
        (None, Some(base64)) => from_base64(&base64).map_err(|what| format!("{name}_b64: {what}")),
        (None, None) => Err(format!(
            "it has neither {name:?} nor \"{name}_b64\": name the fields with --key and --value"
        )),
        (Some(_), Some(_)) => Err(format!("it has both {name:?} and \"{name}_b64\"")),
    }
}

/// Returns the error for a file with more columns or fields than key and value, if no option says
/// what to do with them.
pub(super) fn one_more(kind: &str, name: &str) -> String {
    format!(
        "there is also a {kind} {name:?}: --key key keeps whole records, --key key --value value \
         these two"
    )
}

/// Lists the names of fields for a message, limited to a readable number.
pub(super) fn listed<'a>(names: impl ExactSizeIterator<Item = &'a String>) -> String {
    let more = if names.len() > NAMES_MAX { ", …" } else { "" };
    let names = names.take(NAMES_MAX).map(|name| escape_short(name.as_bytes(), NAME_CHARS_MAX));
    format!("{}{more}", names.collect::<Vec<_>>().join(", "))
}
