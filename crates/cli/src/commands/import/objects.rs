//! Records from JSON: a stream of objects, with any separators.
//!
//! ```text
//!   {"id":1}⏎{"id":2}⏎        [{"id":1},{"id":2}]        {⏎  "id": 1⏎}⏎{⏎  "id": 2⏎}
//!   JSON Lines                an array                   records over several lines
//! ```
//!
//! Line ends of any kind, commas, brackets and byte-order marks between objects are ignored. All
//! these files are therefore one format, and only one object is held in memory.
//!
//! After an invalid object, [`super::skipping`] finds the next one.

use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::keys;
use super::record::{
    Fault, Item, RECORD_BYTES_MAX, Record, Shape, either, listed, one_more, within_limits,
};
use super::skipping::{Brackets, Passed, SEPARATORS, line_length, matched, pass_over_record};
use super::source::{Source, line_ends};
use crate::exit::Result;
use crate::file_format::CSV_COLUMNS;
use crate::text_input::{BYTE_ORDER_MARK, encoding};

/// Fields that `holm get -o json` prints besides key and value. An import ignores them.
const FIELDS_LEFT_OUT: [&str; 2] = ["timestamp", "timestamp_text"];

/// How often the input may be parsed for invalid records, on average.
const PARSES_MAX: u64 = 32;

pub(super) struct Objects {
    shape: Shape,
    /// Number of open arrays around the records.
    arrays: u64,
    /// Whether there was other text before the record on its line.
    shares_line: bool,
    /// Whether text was skipped that may have had the end of an array.
    has_skipped: bool,
    /// The line of the last invalid record that was skipped without its closing brace, and whether
    /// it has left a list open, too.
    left_open: Option<(u64, bool)>,
    /// Bytes that were parsed for invalid records. Each one that ends in `[` takes in all the next.
    parsed_in_vain: u64,
}

/// What is around a place between objects, for an import that goes on there.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct Around {
    pub(super) arrays: u64,
    pub(super) shares_line: bool,
}

/// The content of the text ahead.
enum Read {
    /// A complete object, with its length in bytes.
    Object(usize, std::result::Result<Record, Fault>),
    /// Something other than an object, and the place of the error: line and column relative to the
    /// current position, from 1.
    Other(usize, usize, String),
    /// The beginning of an object.
    Beginning,
}

impl Objects {
    /// Begins at a place that is inside of these.
    pub(super) fn new(shape: Shape, Around { arrays, shares_line }: Around) -> Objects {
        Objects {
            shape,
            arrays,
            shares_line,
            has_skipped: false,
            left_open: None,
            parsed_in_vain: 0,
        }
    }

    /// Returns what is around the next object.
    pub(super) fn around(&self) -> Around {
        Around { arrays: self.arrays, shares_line: self.shares_line }
    }

    pub(super) fn next(&mut self, source: &mut Source) -> Result<Option<Item>> {
        if !self.go_to_object(source)? {
            let is_cut = std::mem::take(&mut self.arrays) > 0 && !self.has_skipped;
            let what = "the file ends, and the array around its records does not: it seems to be \
                        cut off";
            let record = Err(Fault::Cut(what.to_string()));
            return Ok(is_cut.then(|| Item { line: source.place().line, record }));
        }
        // `go_to_object` passes over the brackets of arrays, so this is a line of a log.
        if source.ahead().starts_with(b"[") {
            return self.skip(source, source.place().line, "this is not a JSON object".into());
        }
        if let Some(item) = self.end_of_left_open(source.ahead()) {
            return Ok(Some(item));
        }
        loop {
            match read(source.ahead(), &self.shape) {
                Read::Object(length, record) => {
                    let behind = &source.ahead()[length..];
                    if let Some(item) = self.end_of_left_open(behind) {
                        return Ok(Some(item));
                    }
                    // A field has one value. In a list, the missing comma may be the fault.
                    let has_next = behind.trim_ascii_start().starts_with(b"{");
                    self.left_open.take_if(|(_, has_list)| has_next && !*has_list);
                    let line = source.place().line;
                    source.advance(length);
                    self.shares_line = !go_to_line_end(source);
                    return Ok(Some(Item { line, record }));
                }
                Read::Other(line, column, what) => return self.other(source, line, column, &what),
                Read::Beginning if source.ahead().len() > RECORD_BYTES_MAX => {
                    let what = format!("it has more than {RECORD_BYTES_MAX} bytes");
                    return self.bad(source, source.place().line, what, source.ahead().len());
                }
                Read::Beginning => {
                    if !source.read_more()? {
                        let what = "the file ends inside this record: it seems to be cut off";
                        let (line, parsed) = (source.place().line, source.ahead().len());
                        let item = self.bad(source, line, what.to_string(), parsed)?;
                        self.has_skipped = true;
                        return Ok(item.map(Item::cut));
                    }
                }
            }
        }
    }

    /// Returns an error if a text goes on with a record that was skipped: with its next field, or
    /// with the brace that it has lacked.
    fn end_of_left_open(&self, text: &[u8]) -> Option<Item> {
        let (line, _) = self.left_open?;
        let mut rest = text.iter().filter(|byte| !b" \t\r\n]".contains(byte));
        rest.next().filter(|it| **it == b'}' || **it == b',' && rest.next() == Some(&b'"'))?;
        let what = "this record has objects inside that cannot be told from other records";
        Some(Item { line, record: Err(Fault::Rest(what.to_string())) })
    }

    /// Skips the text between objects; returns false at the end of the input.
    fn go_to_object(&mut self, source: &mut Source) -> Result<bool> {
        let mark = BYTE_ORDER_MARK.as_bytes();
        loop {
            let ahead = source.ahead();
            let Some(&byte) = ahead.first() else {
                if source.read_more()? {
                    continue;
                }
                return Ok(false);
            };
            let length = match byte {
                b'[' => {
                    if self.arrays == 0 && !self.shares_line && is_at_tag(source)? {
                        return Ok(true);
                    }
                    self.arrays += 1;
                    self.shares_line = true;
                    1
                }
                b']' => {
                    self.arrays = self.arrays.saturating_sub(1);
                    1
                }
                b'\n' | b'\r' => {
                    self.shares_line = false;
                    1
                }
                _ if SEPARATORS.contains(&byte) => 1,
                _ if ahead.starts_with(mark) => mark.len(),
                _ if mark.starts_with(ahead) && source.read_more()? => continue,
                _ => return Ok(true),
            };
            source.advance(length);
        }
    }

    /// Reports the error at a position without a valid object. `line` and `column` are those of the
    /// parser, relative to that position.
    fn other(
        &mut self,
        source: &mut Source,
        line: usize,
        column: usize,
        what: &str,
    ) -> Result<Option<Item>> {
        // A line may be the whole file, so it is not read for each object that ends in it.
        let length = match matched(source.ahead()) {
            Some(length) => length,
            None => read_line(source)?,
        };
        let (ahead, place) = (source.ahead(), source.place());
        let wrong = offset_of(ahead, line, column);
        // The encoding is checked first, since it may cause the other errors and concerns the whole
        // file.
        let seen = (wrong + 1).max(length).min(ahead.len());
        if let Err(error) = std::str::from_utf8(&ahead[..seen])
            && (error.error_len().is_some() || source.is_ended())
        {
            let line = place.line + line_ends(&ahead[..error.valid_up_to()]);
            while source.lacks_sample(error.valid_up_to()) && source.read_more()? {}
            return match encoding::refusal(source.ahead(), source.is_utf8()).into() {
                Fault::Record(what) => self.bad(source, line, what, wrong),
                fault => Ok(Some(Item { line, record: Err(fault) })),
            };
        }
        if !ahead.starts_with(b"{") {
            return self.bad(source, place.line, "this is not a JSON object".to_string(), 0);
        }
        let indent = source.column();
        let ends_line = matches!(ahead.get(wrong + 1), Some(b'\n' | b'\r'));
        let (line, what) = match column {
            _ if what.starts_with("control character") && ends_line => {
                (line, "the line ends inside a string".to_string())
            }
            // The next object begins inside this one.
            _ if line > 1 && column <= indent && ahead.get(wrong) == Some(&b'{') => {
                (1, "this object is not closed".to_string())
            }
            _ if line == 1 => (1, format!("column {}: {what}", indent - 1 + column)),
            _ => (line, format!("column {column}: {what}")),
        };
        self.bad(source, place.line + line as u64 - 1, what, wrong)
    }

    /// Skips an invalid record, up to where the next one may begin. So many bytes were `parsed`.
    fn bad(
        &mut self,
        source: &mut Source,
        line: u64,
        what: String,
        parsed: usize,
    ) -> Result<Option<Item>> {
        self.parsed_in_vain += parsed as u64;
        if self.parsed_in_vain > PARSES_MAX * (source.place().offset + parsed as u64) {
            return Ok(Some(Item { line, record: Err(Fault::Rest(what)) }));
        }
        let text = source.ahead();
        if let Some(length) = matched(text) {
            source.advance(length);
            self.shares_line = true;
            return Ok(Some(Item { line, record: Err(Fault::Record(what)) }));
        }
        if self.shares_line && text[1..line_length(text).max(1)].contains(&b'{') {
            return Ok(Some(Item { line, record: Err(Fault::Rest(what)) }));
        }
        self.skip(source, line, what)
    }

    /// Skips an invalid record by lines.
    fn skip(&mut self, source: &mut Source, line: u64, what: String) -> Result<Option<Item>> {
        let mut seen = Brackets::default();
        let passed = pass_over_record(source, &mut seen)?;
        self.shares_line = passed == Passed::ToItsEnd;
        self.has_skipped |= passed != Passed::ToItsEnd && seen.has_end_of_list && self.arrays > 0;
        self.left_open =
            (passed == Passed::Open).then_some((line, seen.lists > 0)).or(self.left_open);
        let fault = if passed == Passed::Others { Fault::Rest(what) } else { Fault::Record(what) };
        Ok(Some(Item { line, record: Err(fault) }))
    }
}

/// Returns true at a tag such as `[INFO]` or `[2027-01-09 12:00]`, with which lines of logs begin.
fn is_at_tag(source: &mut Source) -> Result<bool> {
    const TAG_BYTES_MAX: usize = 256;
    loop {
        let rest = &source.ahead()[1..];
        match rest.iter().take(TAG_BYTES_MAX).position(|byte| b"[]{}\"\r\n".contains(byte)) {
            Some(end) => return Ok(rest[end] == b']' && !rest[..end].trim_ascii().is_empty()),
            None if rest.len() < TAG_BYTES_MAX && source.read_more()? => {}
            None => return Ok(false),
        }
    }
}

/// Parses the object at the beginning of a text.
fn read(text: &[u8], shape: &Shape) -> Read {
    if !text.starts_with(b"{") {
        return Read::Other(1, 1, String::new());
    }
    let mut values = serde_json::Deserializer::from_slice(text).into_iter::<Fields>();
    match values.next() {
        Some(Ok(fields)) => {
            let length = values.byte_offset();
            match std::str::from_utf8(&text[..length]) {
                Ok(text) => Read::Object(length, record_of(text, &fields, shape)),
                Err(_) => Read::Object(length, Err(encoding::refusal(text, false).into())),
            }
        }
        Some(Err(error)) if !error.is_eof() && !ends_in_number(text, &error) => {
            Read::Other(error.line(), error.column(), without_place(&error))
        }
        _ => Read::Beginning,
    }
}

/// Returns true if all that is wrong is a missing digit at the end, as in `1.`. The parser calls
/// that an invalid number, and not the end of its input.
fn ends_in_number(text: &[u8], error: &serde_json::Error) -> bool {
    let is_at_end = || offset_of(text, error.line().max(1), error.column()) + 1 >= text.len();
    matches!(text.last(), Some(b'-' | b'+' | b'.' | b'e' | b'E'))
        && without_place(error).starts_with("invalid number")
        && is_at_end()
}

/// Moves to the next line if the rest of this one is blank, so that a continued import starts at
/// the beginning of a line. Returns whether it did.
fn go_to_line_end(source: &mut Source) -> bool {
    let ahead = source.ahead();
    let blanks = ahead.iter().take_while(|byte| matches!(byte, b' ' | b'\t')).count();
    let length = match &ahead[blanks..] {
        [b'\r', b'\n', ..] => blanks + 2,
        [b'\n' | b'\r', ..] => blanks + 1,
        _ => return false,
    };
    source.advance(length);
    true
}

/// Reads the rest of the line, limited to the maximum size of a record. Returns its length.
fn read_line(source: &mut Source) -> Result<usize> {
    while line_length(source.ahead()) == source.ahead().len()
        && source.ahead().len() <= RECORD_BYTES_MAX
        && source.read_more()?
    {}
    Ok(line_length(source.ahead()))
}

/// Returns the byte offset of a line and a column, both counted from 1.
fn offset_of(text: &[u8], line: usize, column: usize) -> usize {
    let lines = text.split_inclusive(|byte| *byte == b'\n').take(line - 1);
    lines.map(<[u8]>::len).sum::<usize>() + column.saturating_sub(1)
}

/// The fields of an object in their order, including duplicate names.
struct Fields<'a>(Vec<(String, &'a RawValue)>);

impl<'de: 'a, 'a> Deserialize<'de> for Fields<'a> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> std::result::Result<Fields<'a>, D::Error> {
        struct All;
        impl<'de> Visitor<'de> for All {
            type Value = Fields<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(
                self,
                mut map: A,
            ) -> std::result::Result<Fields<'de>, A::Error> {
                let mut fields = Vec::new();
                while let Some(field) = map.next_entry()? {
                    fields.push(field);
                }
                Ok(Fields(fields))
            }
        }
        from.deserialize_map(All)
    }
}

impl<'a> Fields<'a> {
    /// Returns the field with a name.
    ///
    /// # Errors
    /// If there are two, since JSON parsers differ in which one they take.
    fn get(&self, name: &str) -> std::result::Result<Option<&'a RawValue>, String> {
        let mut found = self.0.iter().filter(|(known, _)| known == name);
        match (found.next(), found.next()) {
            (Some(_), Some(_)) => Err(format!("it has two fields {name:?}")),
            (found, _) => Ok(found.map(|(_, value)| *value)),
        }
    }
}

fn record_of(text: &str, fields: &Fields, shape: &Shape) -> std::result::Result<Record, Fault> {
    let Some(key) = &shape.key else {
        let text = |name: &str| fields.get(name)?.map(|it| string(name, it)).transpose();
        let bytes = |name: &str| Ok::<_, String>(text(name)?.map(String::into_bytes));
        let key = either("key", bytes("key")?, text("key_b64")?)?;
        let value = either("value", bytes("value")?, text("value_b64")?)?;
        let is_known = |name: &str| CSV_COLUMNS.contains(&name) || FIELDS_LEFT_OUT.contains(&name);
        return match fields.0.iter().find(|(name, _)| !is_known(name)) {
            Some((name, _)) => Err(Fault::File(one_more("field", name))),
            None => within_limits((key, value)),
        };
    };
    let name = key;
    let key = key_text(name, find(fields, name)?)?;
    keys::check(name, &key)?;
    let value = match &shape.value {
        None => text.to_string(),
        Some(value) => match find(fields, value)?.get() {
            text if text.starts_with('"') => parse(text)?,
            other => other.to_string(),
        },
    };
    within_limits((key.into_bytes(), value.into_bytes()))
}

fn parse<'a, T: Deserialize<'a>>(text: &'a str) -> std::result::Result<T, String> {
    serde_json::from_str(text).map_err(|error| without_place(&error))
}

fn without_place(error: &serde_json::Error) -> String {
    let what = error.to_string();
    what.split(" at line ").next().unwrap_or_default().to_string()
}

/// Returns the field with a name or, if there is none, the field at a path with dots.
fn find<'a>(fields: &Fields<'a>, path: &str) -> std::result::Result<&'a RawValue, String> {
    if let Some(found) = fields.get(path)? {
        return Ok(found);
    }
    // Tries the shortest outer name first, so that names that contain dots are found as well.
    for (dot, _) in path.match_indices('.') {
        if let Some(outer) = fields.get(&path[..dot])?
            && outer.get().starts_with('{')
            && let Ok(found) = find(&parse(outer.get())?, &path[dot + 1..])
        {
            return Ok(found);
        }
    }
    let names = listed(fields.0.iter().map(|(name, _)| name));
    let what = format!("it has no field {path:?}, but {names}");
    // Some services respond with one object that contains all records in an array.
    let holds_records = |(_, value): &&(String, &RawValue)| {
        value.get().strip_prefix('[').is_some_and(|inside| inside.trim_start().starts_with('{'))
    };
    Err(match fields.0.iter().find(holds_records) {
        Some((name, _)) if name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') => {
            format!("{what}: if the records are in {name}, take them out with `jq -c '.{name}[]'`")
        }
        _ => what,
    })
}

fn key_text(name: &str, value: &RawValue) -> std::result::Result<String, String> {
    match value.get() {
        text if text.starts_with('"') => string(name, value),
        "null" => Err(format!("its field {name:?} is null: a key is wanted")),
        text if text.starts_with(['{', '[']) => Err(format!(
            "its field {name:?} is not one value: a field inside it is named with a dot"
        )),
        // Keeps the number as written, so that 1.0 and 1 stay two keys and nothing is rounded.
        plain => Ok(plain.to_string()),
    }
}

fn string(name: &str, value: &RawValue) -> std::result::Result<String, String> {
    if !value.get().starts_with('"') {
        return Err(format!(
            "its field {name:?} is not a string: `--key key --value value` takes any value"
        ));
    }
    parse(value.get())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(
        line: &str,
        key: Option<&str>,
        value: Option<&str>,
        expected: std::result::Result<(&str, &str), &str>,
    ) {
        let shape =
            Shape { key: key.map(str::to_string), value: value.map(str::to_string), quotes: None };
        let found = match read(line.as_bytes(), &shape) {
            Read::Object(_, record) => record,
            Read::Other(_, column, what) => Err(Fault::Record(format!("column {column}: {what}"))),
            Read::Beginning => panic!("{line} does not end"),
        };
        match (found, expected) {
            (Ok((key, value)), Ok(expected)) => {
                let text = |bytes: Vec<u8>| base::text::escape(&bytes);
                assert_eq!((text(key), text(value)), (expected.0.into(), expected.1.into()));
            }
            (Err(Fault::Record(what) | Fault::Rest(what) | Fault::File(what)), Err(part)) => {
                assert!(what.contains(part), "{what}");
            }
            (found, expected) => panic!("{line}: {found:?}, not {expected:?}"),
        }
    }

    /// A record was refused if a read happened to end inside one of its numbers.
    #[test]
    fn an_object_can_be_cut_anywhere() {
        let shape = Shape { key: Some("id".into()), value: None, quotes: None };
        let text = r#"{"id": -1.5e+3, "é😀\ud83d\ude00\n": [0.25E-2, true, false, null, -0],
            "b": {"c\u00e9": "é😀\ud83d\ude00\\", "d": -12.5, "e": [], "f": {}} }"#;
        for len in 1..text.len() {
            assert!(matches!(read(&text.as_bytes()[..len], &shape), Read::Beginning), "{len}");
        }
        assert!(matches!(read(text.as_bytes(), &shape), Read::Object(_, Ok(_))));
        check(r#"{"id": 1.x, "b": -"#, Some("id"), None, Err("invalid number"));
    }

    #[test]
    fn an_exported_line_is_taken_as_it_is() {
        check(r#"{"key":"a","value":"\u00e9"}"#, None, None, Ok(("a", "é")));
        check(r#"{"value_b64":"/w==","key_b64":""}"#, None, None, Ok(("", r"\xff")));
        check(r#"{"key":"a"}"#, None, None, Err("value_b64"));
        check(r#"{"key":"a","key_b64":"","value":""}"#, None, None, Err("both"));
        check(r#"{"key":"a","value":7}"#, None, None, Err("not a string"));
        check(r#"{"key":"a","value_b64":"?"}"#, None, None, Err("base64"));
        check(r#"{"key":"a",}"#, None, None, Err("column 12"));
    }

    #[test]
    fn a_record_of_any_shape_has_a_key() {
        let line = r#"{"id": 1.0, "a": {"b": "x", "c.d": {"e": [1, 2]}}, "a.b": "y", "n": null}"#;
        check(line, Some("id"), None, Ok(("1.0", line)));
        check(line, Some("a.b"), None, Ok(("y", line)));
        check(line, Some("id"), Some("a.c.d.e"), Ok(("1.0", "[1, 2]")));
        check(line, Some("a.c.d.e"), None, Err("not one value"));
        check(line, Some("n"), None, Err("null"));
        check(line, Some("n"), Some("n"), Err("null"));
        check(line, Some("id"), Some("n"), Ok(("1.0", "null")));
        check(line, Some("a.z"), None, Err("no field \"a.z\""));
    }
}
